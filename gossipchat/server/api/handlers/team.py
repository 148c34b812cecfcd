"""Handle the requests that describe the team and change its roster."""

from collections.abc import Callable

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError, UnknownPersonError, UsageError
from gossipchat.base.system.iso_times import iso_time, parse_iso_time
from gossipchat.chat.data_files import RECOVERY_KEY_FILE
from gossipchat.chat.node.machines import is_server
from gossipchat.chat.node.services.team.add_server import add_server
from gossipchat.chat.node.services.team.cluster_kind import admission_mode_of
from gossipchat.chat.node.services.team.servers import Server
from gossipchat.chat.node.services.team.team_admin import (
    DescribedChange,
    PendingReview,
    TeamAdmin,
)
from gossipchat.chat.storage.messages.written_since import WrittenSince
from gossipchat.chat.team.person import Person, PersonKind, Role, ServerChanged
from gossipchat.chat.team.roster.edits import RosterEdit
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster.member.async_utils import Unsubscribe
from gossipchat.cluster.member.state_files import read_file
from gossipchat.cluster.membership.events import Member
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.handlers.webhooks import webhooks_added_from
from gossipchat.server.api.streams import ItemStream, Listing, call_all

HANDLERS = Handlers()

TEAM_ID_DIGITS = 12


def team_info(caller: Caller) -> schema.TeamInfo:
    """
    Return the team's name, the caller's role and related details for an API client.
    """
    node = caller.node
    admin = node.team_admin
    if admin is None:
        return schema.TeamInfo(
            mode=admission_mode_of(node.member), is_server=node.member.settings.server
        )
    roster = admin.roster
    entry = roster.people.get(caller.person.id)
    is_owner = caller.access >= schema.Access.OWNER
    return schema.TeamInfo(
        mode=admission_mode_of(node.member),
        # Do not reveal the full team ID. It is the secret that keeps strangers from
        # opening a link.
        id=roster.team.id.hex()[:TEAM_ID_DIGITS],
        name=roster.name,
        role=caller.person.role,
        is_primary_device=entry is not None and entry.primary == node.member.key,
        is_removed=node.member.key not in roster.devices,
        recovery_key_path=admin.stored_recovery_key() if is_owner else None,
        void_changes=tuple(map(_change_info, admin.void_changes() if is_owner else ())),
        leaving=tuple(admin.leaving()),
        servers=tuple(_server_info(caller, each) for each in node.servers.all()),
        is_server=caller.person.kind is PersonKind.SERVER,
    )


@HANDLERS.register
async def _recovery_key(
    caller: Caller, request: schema.RecoveryKeyRequest
) -> schema.RecoveryKeyFile:
    caller.require_own_computer("get the recovery key", "team")
    files = caller.member.files
    data_dir = caller.member.settings.data
    content = await files.run(read_file, data_dir, RECOVERY_KEY_FILE, bytes)
    if content is None:
        raise RefusedError("the recovery key is not on this computer")
    if request.delete:
        await files.write(RECOVERY_KEY_FILE, None)
    return schema.RecoveryKeyFile(text=content.decode(errors="replace"))


@HANDLERS.register
def _team(caller: Caller, request: schema.TeamRequest) -> ItemStream:
    node = caller.node

    def watch(watcher: Callable[[None], None]) -> Unsubscribe:
        def handle_member(member: Member) -> None:
            if is_server(node.member.peer, member):
                watcher(None)

        if node.team_admin is None:
            return lambda: None
        return call_all(
            node.team_admin.watch(watcher),
            node.people.watch(ServerChanged, lambda _: watcher(None)),
            node.member.members.watch(handle_member),
        )

    return Listing(
        lambda: [None],
        lambda _: team_info(caller),
        watch=watch if request.follow else None,
        key=lambda _: None,
    )


@HANDLERS.register
def _servers(caller: Caller, request: schema.ServersRequest) -> ItemStream:
    return Listing(caller.node.servers.all, lambda server: _server_info(caller, server))


@HANDLERS.register
async def _add_server(
    caller: Caller, request: schema.AddServerRequest
) -> schema.ServerInfo:
    caller.require_own_computer("add a server", "server add")
    id = await add_server(caller.member, request.code)
    return _server_info(caller, caller.node.servers.find(id))


def _server_info(caller: Caller, server: Server) -> schema.ServerInfo:
    is_admin = caller.person.role in (Role.OWNER, Role.ADMIN)
    announced = caller.node.people.table.devices.version_of(server.key)
    return schema.ServerInfo(
        id=server.id,
        name=server.name,
        device=server.key.hex(),
        online=server.is_online,
        address=server.address,
        web_url=server.web_url,
        warnings=server.warnings if is_admin else (),
        is_local=server.is_local,
        version=None if announced is None else announced.version,
    )


@HANDLERS.register
async def _remove(caller: Caller, request: schema.RemoveRequest) -> schema.RosterReview:
    admin = _admin(caller)
    removal = _removal(caller, request)
    if not request.preview:
        return await _edit(
            caller,
            removal,
            request.keep,
            request.recovery_key,
            out_of_date=request.out_of_date,
        )
    pending = await admin.preview_removal(removal, request.keep, request.recovery_key)
    review = _review_info(pending)
    if not pending.webhook_devices:
        return review
    listing = await webhooks_added_from(caller, pending.webhook_devices)
    consequences = (*review.consequences, *listing.warnings)
    return replace(review, webhooks=listing.webhooks, consequences=consequences)


def _removal(caller: Caller, request: schema.RemoveRequest) -> RosterEdit:
    admin = _admin(caller)
    if request.keep_sign_ins and request.device is None:
        raise UsageError("sign-ins can be kept only if a single device is removed")
    if request.server:
        server = caller.node.servers.find(request.user, exact=True)
        return RosterEdit(person=server.id, is_removal=True)
    try:
        person = caller.resolve_person(request.user)
    except UnknownPersonError as exc:
        # A thief can change the nick before anyone removes the device.
        raise UnknownPersonError(
            f"{exc}; if the nick has changed, find the person by their devices"
            " (see `gossipchat people`)"
        ) from None
    _roster_person(caller, request.user)
    if request.device is not None:
        device = admin.find_device(person.id, request.device)
        if admin.roster.devices.get(device) != person.id:
            raise RefusedError(f"{request.device} has already been removed")
        return RosterEdit(
            person=person.id,
            unlink=frozenset([device]),
            keeps_sign_ins=request.keep_sign_ins,
        )
    if person.id == caller.node.people.owner:
        raise RefusedError("to remove yourself, leave (`gossipchat team leave`)")
    return RosterEdit(person=person.id, is_removal=True, handle=person.handle)


@HANDLERS.register
async def _hide_from(
    caller: Caller, request: schema.HideFromRequest
) -> schema.HiddenCount:
    if caller.person.role not in (Role.OWNER, Role.ADMIN):
        raise RefusedError("only a team's admins can hide a person's messages")
    query = _written_since(caller, request)
    count = 0
    dated_earlier = 0
    async for page in caller.view.history.written_since(query):
        if not request.preview:
            await caller.view.sending.hide_all([found.message.id for found in page])
        count += len(page)
        dated_earlier += sum(found.wall_ms < query.since_ms for found in page)
    return schema.HiddenCount(count=count, dated_earlier=dated_earlier)


def _written_since(caller: Caller, request: schema.HideFromRequest) -> WrittenSince:
    people = caller.node.people.table
    person = caller.resolve_person(request.user)
    devices = (*people.devices.of(person.id), *people.devices.former_of(person.id))
    if request.device is not None:
        devices = (_admin(caller).find_device(person.id, request.device),)
    return WrittenSince(
        devices=devices,
        # Whoever has a device can write as any number of bots on it.
        sender=person.id if person.kind is PersonKind.BOT else None,
        since_ms=parse_iso_time(request.since),
    )


@HANDLERS.register
async def _role(caller: Caller, request: schema.RoleRequest) -> schema.RosterReview:
    if request.role is Role.OWNER:
        raise UsageError("to hand over the ownership, use `gossipchat team owner`")
    person = _roster_person(caller, request.user)
    if person.role is request.role:
        return schema.RosterReview(is_done=True)
    edit = RosterEdit(person=person.id, role=TeamRank[request.role.name])
    return await _edit(caller, edit, request.keep, out_of_date=request.out_of_date)


@HANDLERS.register
async def _primary_device(
    caller: Caller, request: schema.PrimaryDeviceRequest
) -> schema.RosterReview:
    person = _roster_person(caller, request.user or caller.node.people.owner).id
    device = _admin(caller).find_device(person, request.device)
    if device == _admin(caller).roster.people[person].primary:
        return schema.RosterReview(is_done=True)
    edit = RosterEdit(person=person, primary=device)
    return await _edit(
        caller,
        edit,
        request.keep,
        request.recovery_key,
        out_of_date=request.out_of_date,
    )


@HANDLERS.register
async def _owner(caller: Caller, request: schema.OwnerRequest) -> schema.RosterReview:
    node = caller.node
    _admin(caller)
    # Do not require the person to be on the roster. Someone who stole the owner's
    # laptop may have removed the intended new owner.
    person = caller.resolve_person(request.user)
    is_local = person.id == node.people.owner
    if person.role is Role.OWNER and not is_local:
        raise RefusedError(
            f"{person.nick} is already the owner; to recover from the loss of a laptop,"
            " run this on another of their devices"
        )
    edit = RosterEdit(
        person=person.id,
        role=TeamRank.OWNER,
        primary=node.member.key if is_local else None,
    )
    return await _edit(
        caller,
        edit,
        request.keep,
        request.recovery_key,
        out_of_date=request.out_of_date,
    )


@HANDLERS.register
async def _repeat_change(
    caller: Caller, request: schema.RepeatChangeRequest
) -> schema.RosterReview:
    edit = _admin(caller).edit_to_repeat(request.change)
    return await _edit(caller, edit, request.keep, out_of_date=request.out_of_date)


@HANDLERS.register
async def _dismiss_change(
    caller: Caller, request: schema.DismissChangeRequest
) -> schema.Done:
    await _admin(caller).dismiss(request.change)
    return schema.Done()


def _admin(caller: Caller) -> TeamAdmin:
    admin = caller.node.team_admin
    if admin is None:
        raise RefusedError(
            "this node is not in a team, so there are no roles and nobody can be"
            " removed; to lock a host out of a shared-key cluster, copy a new"
            " keyring.json to every other host and restart their nodes"
        )
    return admin


def _roster_person(caller: Caller, reference: str) -> Person:
    roster = _admin(caller).roster
    person = caller.resolve_person(reference)
    if person.id in roster.people:
        return person
    if person.is_removed or not person.devices:
        raise RefusedError(f"{person.nick} is not in the team")
    host = caller.node.people.device_label(person.devices[0])
    raise RefusedError(
        f"{person.nick} is a bot of {host}, with no device or role; to remove"
        f" a bot, run `gossipchat account remove {person.nick}` on that computer"
    )


async def _edit(
    caller: Caller,
    edit: RosterEdit,
    keep: tuple[str, ...] | None,
    recovery_key: str | None = None,
    *,
    out_of_date: bool,
) -> schema.RosterReview:
    admin = _admin(caller)
    pending = await admin.edit(edit, keep, recovery_key, out_of_date=out_of_date)
    return _review_info(pending)


def _review_info(pending: PendingReview | None) -> schema.RosterReview:
    if pending is None:
        return schema.RosterReview(is_done=True)
    return schema.RosterReview(
        is_done=False,
        changes=tuple(map(_change_info, pending.changes)),
        warning=pending.warning,
        consequences=pending.consequences,
        sign_ins=pending.sign_ins,
        out_of_date=pending.out_of_date,
    )


def _change_info(change: DescribedChange) -> schema.RosterChangeInfo:
    return schema.RosterChangeInfo(
        id=change.statement.id.hex(),
        text=change.text,
        person=change.statement.body.person,
        signing_key=change.statement.signer.hex(),
        details=change.details,
        arrived=None if change.arrived_ms is None else iso_time(change.arrived_ms),
    )
