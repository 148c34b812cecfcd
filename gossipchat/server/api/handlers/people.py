"""Handle the requests about people, accounts and sessions."""

from collections.abc import Callable

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.conversation import (
    ConversationId,
    DirectConversation,
    PublicRoom,
)
from gossipchat.chat.model.presence_types import Presence
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.services.team.host import WEB_UI_DISABLED, HostedLink
from gossipchat.chat.node.services.team.hosting import Hosting
from gossipchat.chat.team.joining.inviter import describe_computer
from gossipchat.chat.team.person import Person, PersonChanged, PersonKind
from gossipchat.cluster.member.async_utils import Unsubscribe
from gossipchat.cluster.membership.events import Status
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.handlers.invites import describe_code
from gossipchat.server.api.irc_settings import describe_irc_settings
from gossipchat.server.api.qr import qr_rows
from gossipchat.server.api.streams import ItemStream, Listing, call_all, no_items
from gossipchat.server.config.settings import settings_of

HANDLERS = Handlers()

COMPUTER_CODE_SECONDS = 24 * 3600
"""
Lifetime of the code that links a hosted person's computer, including its approval.
"""

ONE_PERSON_OUTSIDE_A_TEAM = (
    "only a team can host people without a computer; outside a team, each person runs"
    " their own node"
)


def person_info(caller: Caller, person: Person) -> schema.PersonInfo:
    """Describe a person to the caller."""
    reader = caller.person.id
    return replace(
        public_person_info(caller.node, person),
        conversation=DirectConversation.between(reader, person.id).id,
        is_self=person.id == reader,
        is_muted=caller.view.mutes.is_person_muted(person.id),
        do_not_disturb=(
            caller.view.do_not_disturb.describe() if person.id == reader else None
        ),
        has_changed_key=person.is_unconfirmed_by(reader),
        is_new_holder=person.is_new_holder_for(reader),
    )


def public_person_info(node: ChatNode, person: Person) -> schema.PersonInfo:
    """Describe a person, but leave out everything that depends on the reader."""
    people = node.people
    info = schema.PersonInfo(
        id=person.id,
        nick=person.nick,
        handle=person.handle,
        name=person.name,
        kind=person.kind,
        role=person.role,
        conversation=ConversationId(""),
        devices=tuple(_device_info(node, person, key) for key in person.devices),
        host=None if person.kind is PersonKind.BOT else people.host_nick(person),
        is_removed=person.is_removed,
        admin_sign_ins=person.admin_sign_ins,
    )
    presence = people.presence.get(person.id)
    if presence is None:
        return info
    return replace(
        info,
        online=True,
        reachable=presence.reachable,
        node=presence.node,
        away=presence.away,
        since=iso_time(presence.since_ms),
    )


def with_rooms(caller: Caller, info: schema.PersonInfo) -> schema.PersonInfo:
    """Add the public rooms that a person is in, except for archived ones."""
    rules = caller.node.room_service.rules
    rooms = rules.rooms_of(info.id)
    names = (room.name for room in rooms if not rules.for_room(room).is_archived)
    return replace(info, rooms=tuple(names))


@HANDLERS.register
def _people(caller: Caller, request: schema.PeopleRequest) -> ItemStream:
    people = caller.node.people
    caller.member.warnings.problems()  # They say whose devices are cut off.
    if request.online:
        initial = [presence.person for presence in people.presence.all()]
    else:
        initial = [person.id for person in people.table.all()]
        if request.removed:
            initial += [person.id for person in people.table.former()]

    def render(person: PersonId) -> schema.PersonInfo:
        info = person_info(caller, people.table.get(person))
        return with_rooms(caller, info) if request.rooms else info

    def watch(queue: Callable[[PersonId], None]) -> Unsubscribe:
        def handle_person(person: PersonId) -> None:
            if not request.online or people.presence.get(person) is not None:
                queue(person)

        def handle_membership(room: PublicRoom, person: PersonId) -> None:
            if request.rooms:
                handle_person(person)

        return call_all(
            caller.view.rooms.watch_members(handle_membership),
            people.watch(Presence, lambda new: queue(new.person)),
            people.watch(PersonChanged, lambda new: handle_person(new.person.id)),
            caller.view.mutes.watch_people(handle_person),
            caller.view.do_not_disturb.watch(handle_person),
        )

    return Listing(
        lambda: initial,
        render,
        watch=watch if request.follow else None,
        key=lambda person: person,
    )


@HANDLERS.register
def _login(caller: Caller, request: schema.LoginRequest) -> schema.PersonInfo:
    caller.log_in(request.nick)
    caller.time_zone = request.time_zone
    return person_info(caller, caller.person)


@HANDLERS.register
async def nick(caller: Caller, request: schema.NickRequest) -> schema.PersonInfo:
    """Change the caller's handle or display name."""
    if request.nick is None and request.name is None:
        raise UsageError("specify a nick, a name or both")
    person = caller.node.people.rename(caller.person.id, request.nick, request.name)
    await caller.node.storage.flush()
    return person_info(caller, person)


@HANDLERS.register
async def _do_not_disturb(
    caller: Caller, request: schema.DoNotDisturbRequest
) -> schema.DoNotDisturbInfo:
    settings = caller.view.do_not_disturb
    await settings.change(
        request.state,
        request.quiet_hours,
        request.time_zone,
        client_zone=caller.time_zone,
    )
    return settings.describe(caller.time_zone)


@HANDLERS.register
def away(caller: Caller, request: schema.AwayRequest) -> schema.Done:
    """Set or clear the away message of the caller's connection."""
    if caller.online is None:
        raise RefusedError("no user is logged in on this connection; log in first")
    caller.online.away(request.text)
    return schema.Done()


@HANDLERS.register
async def verify(caller: Caller, request: schema.VerifyRequest) -> schema.Verification:
    """
    Return the safety numbers that the caller and another person should compare.

    If the request sets ``accept``, the person's changed key is first marked as trusted.
    """
    people = caller.node.people
    person = people.table.nicks.resolve_for_verification(request.user.removeprefix("@"))
    if request.accept:
        person = people.accept_key(person.id, by=caller.person.id)
        await caller.node.storage.flush()
    return schema.Verification(
        person=person_info(caller, person),
        safety_number=people.table.trust.safety_number(person.id),
        own_safety_number=people.table.trust.safety_number(caller.person.id),
    )


# --- Accounts and sessions ------------------------------------------------------------


@HANDLERS.register
def _accounts(caller: Caller, request: schema.AccountsRequest) -> ItemStream:
    hosting = caller.node.hosting
    people = no_items if hosting is None else hosting.phone_only_people
    return Listing(people, lambda person: _account_info(caller, person))


@HANDLERS.register
async def _add_account(
    caller: Caller, request: schema.AddAccountRequest
) -> schema.AccountInfo:
    hosting = caller.node.hosting
    if hosting is None:
        raise RefusedError(ONE_PERSON_OUTSIDE_A_TEAM)
    # The person would not end with the session of a stolen phone.
    caller.require_own_computer("add a person without a computer", "account add")
    person = await hosting.add_person(request.account, request.name, request.server)
    return _account_info(caller, person)


@HANDLERS.register
async def _remove_account(
    caller: Caller, request: schema.RemoveAccountRequest
) -> schema.Done:
    node = caller.node
    person = node.people.table.get(_account(caller, request.account))
    if node.hosting is not None and person.kind is PersonKind.OWNER:
        await node.hosting.remove_person(person)
    else:
        await node.accounts.remove_bot(person.id)
    return schema.Done()


def list_sessions(
    caller: Caller, request: schema.SessionsRequest
) -> list[schema.SessionInfo]:
    """Return the sessions of the caller or of the requested account."""
    person = caller.node.people.table.get(_account(caller, request.account))
    return [
        schema.SessionInfo(
            id=session.id,
            person=person.id,
            nick=person.nick,
            kind=session.kind.value,
            label=session.label,
            created=iso_time(session.created_ms),
            last_used=iso_time(session.last_used_ms),
            is_connected=session.is_connected,
            is_expired=session.is_expired,
            is_current=session.id == caller.session,
        )
        for session in caller.node.accounts.sessions(person.id)
    ]


@HANDLERS.register
def _sessions(caller: Caller, request: schema.SessionsRequest) -> ItemStream:
    return Listing(lambda: list_sessions(caller, request), lambda session: session)


@HANDLERS.register
async def revoke_session(
    caller: Caller, request: schema.RevokeSessionRequest
) -> schema.Done:
    """Sign out a session. Only the owner can sign out other people."""
    is_owner = caller.access >= schema.Access.OWNER
    only_of = None if is_owner else caller.person.id
    await caller.node.accounts.revoke(request.session, only_of)
    return schema.Done()


@HANDLERS.register
async def _link(caller: Caller, request: schema.LinkRequest) -> schema.SignInLink:
    person = _account(caller, request.account)
    hosting = caller.node.hosting
    if person != caller.person.id:
        if hosting is None:
            raise RefusedError(ONE_PERSON_OUTSIDE_A_TEAM)
        if caller.node.people.table.devices.hosted_device(person) is None:
            caller.require_own_computer("create this link", "web --account NICK")
        link = await hosting.sign_in_other(person, caller.session)
        await caller.node.accounts.record_hosted_link(caller.session)
        return _link_info(link)
    url = caller.node.web_url
    if url is None:
        raise RefusedError(WEB_UI_DISABLED)
    secret = caller.node.accounts.create_sign_in_link(person, creator=caller.session)
    access = caller.node.web_access
    fingerprint = "" if access is None else access.fingerprint
    return _link_info(HostedLink(f"{url}#{secret}", fingerprint))


@HANDLERS.register
async def _autostart(
    caller: Caller, request: schema.AutostartRequest
) -> schema.AutostartInfo:
    caller.require_own_computer("manage autostart", "autostart")
    settings = settings_of(caller.member)

    def apply() -> schema.AutostartInfo:
        # Most nodes never need this module.
        from gossipchat.server.autostart import login_item

        item = login_item(settings.data)
        if request.on:
            item.turn_on(settings.command_line)
        elif request.on is not None:
            item.turn_off()
        return schema.AutostartInfo(
            is_available=item.is_available(), is_on=item.is_on()
        )

    info: schema.AutostartInfo = await caller.member.transport.in_thread(apply)
    return info


@HANDLERS.register
async def _web_access(
    caller: Caller, request: schema.WebAccessRequest
) -> schema.WebAccessInfo:
    access = caller.node.web_access
    if access is None:
        raise RefusedError(WEB_UI_DISABLED)
    if request.open:
        await access.open()
    elif request.open is not None:
        await access.close()
    return schema.WebAccessInfo(
        is_open=access.is_open, is_fixed=access.is_fixed, url=caller.node.web_url or ""
    )


@HANDLERS.register
async def irc_settings(
    caller: Caller, request: schema.IrcSettingsRequest
) -> schema.IrcSettingsInfo:
    """Return the caller's IRC settings, with a new password if requested."""
    node = caller.node
    if node.open_irc_port is None:
        raise RefusedError(
            "this node does not serve IRC clients; restart it with --irc tcp:6667"
        )
    person = caller.view_as(request.nick).person
    if not request.new_password:
        return describe_irc_settings(node, person)
    node.open_irc_port()
    if request.nick is not None:
        await node.people.save(person.id)  # This request may have created the bot.
    password = await node.accounts.create_irc_password(
        person.id, request.label, creator=caller.session
    )
    return describe_irc_settings(node, person, password)


# --- Hosted devices -------------------------------------------------------------------


@HANDLERS.register
async def _phone(caller: Caller, request: schema.PhoneRequest) -> schema.PhoneLink:
    caller.require_own_computer("sign in at a server", "phone")
    hosting = _hosting(caller)
    host, link = await hosting.sign_in_phone(
        request.server,
        caller.session,
        has_agreed=request.agree,
        out_of_date=request.out_of_date,
    )
    await caller.node.accounts.record_hosted_link(caller.session)
    return schema.PhoneLink(
        link=_link_info(link),
        host=caller.node.people.device_label(host),
        has_history=link.has_history,
    )


@HANDLERS.register
async def _end_hosting(
    caller: Caller, request: schema.EndHostingRequest
) -> schema.HostingEnded:
    confirmed = await _hosting(caller).end(request.server)
    name_of = caller.node.people.node_name
    return schema.HostingEnded(
        hosts=tuple(map(name_of, confirmed)),
        unconfirmed=tuple(name_of(host) for host in confirmed if not confirmed[host]),
    )


@HANDLERS.register
async def _sign_out_hosted(
    caller: Caller, request: schema.SignOutHostedRequest
) -> schema.Done:
    await _hosting(caller).sign_out(_account(caller, request.account))
    return schema.Done()


@HANDLERS.register
async def _link_computer(
    caller: Caller, request: schema.LinkComputerRequest
) -> schema.InviteCode:
    person = caller.person.id
    if caller.node.people.table.devices.hosted_device(person) is None:
        raise RefusedError(
            "this is only for hosted people; on your own computer, run `gossipchat"
            " invite --device`"
        )
    invite, code = await caller.node.invites.create(
        seconds=COMPUTER_CODE_SECONDS,
        is_for_device=True,
        creator=caller.session,
        person=person,
    )
    return describe_code(caller, invite, code)


@HANDLERS.register
async def _approve_computer(
    caller: Caller, request: schema.ApproveComputerRequest
) -> schema.WaitingComputer:
    caller.require_own_computer("approve a computer", "account approve")
    hosting = _hosting(caller)
    person = caller.resolve_person(request.account)
    proof = await hosting.waiting_computer(person.id)
    if request.device not in (None, proof.device.hex()):
        raise RefusedError(f"another computer of {person.nick} is waiting now")
    if request.device is not None:
        await hosting.approve_computer(proof)
    return schema.WaitingComputer(
        nick=person.nick,
        device=proof.device.hex(),
        check=describe_computer(proof.device),
    )


def _hosting(caller: Caller) -> Hosting:
    if caller.node.hosting is None:
        raise RefusedError(
            "only a team has servers; to use this node from a phone,"
            ' choose "Sign in on a phone" in the web UI (`gossipchat web`)'
        )
    return caller.node.hosting


def _link_info(link: HostedLink) -> schema.SignInLink:
    return schema.SignInLink(
        url=link.url, qr=qr_rows(link.url), fingerprint=link.fingerprint
    )


# --- Helpers --------------------------------------------------------------------------


def _account(caller: Caller, name: str | None) -> PersonId:
    """
    Return the ID of the named person, or the caller's ID if ``name`` is None.

    Only the node's owner may name someone else.
    """
    if name is None:
        return caller.person.id
    # A local handle is unambiguous here, even if someone on another node claims it.
    person = caller.node.people.table.nicks.find_local(name) or caller.resolve_person(
        name
    )
    if person.id != caller.person.id:
        caller.require(schema.Access.OWNER, "manage another person's account")
    return person.id


def _device_info(local: ChatNode, person: Person, key: AuthorKey) -> schema.DeviceInfo:
    people = local.people
    node = people.table.devices.node_of(key)
    announced = people.table.devices.version_of(key)
    name = people.node_name(key)
    member = local.member.members.named(name)
    if member is not None and member.key != node:
        member = None  # Another device has taken the name.
    is_running = member is not None and member.status in (Status.ALIVE, Status.SUSPECT)
    last_seen = None
    if member is not None and not is_running:
        last_seen = iso_time(local.member.members.changed_ms(member))
    return schema.DeviceInfo(
        id=key.hex(),
        name=people.device_label(key),
        is_primary=key == person.primary_device,
        host=None if node == key else node.hex(),
        is_running=is_running,
        is_cut_off=member is not None and local.member.warnings.is_cut_off(name),
        last_seen=last_seen,
        version=None if announced is None else announced.version,
    )


def _account_info(caller: Caller, person: Person) -> schema.AccountInfo:
    people = caller.node.people
    is_local = people.uses_this_node(person.id)
    return schema.AccountInfo(
        server=None if is_local else people.device_label(person.devices[0]),
        id=person.id,
        nick=person.nick,
        name=person.name,
    )
