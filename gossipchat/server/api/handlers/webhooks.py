"""Handle the requests that manage webhooks, on this node and on the team's others."""

from collections.abc import Iterable, Set
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.api.releases import Feature, lacks
from gossipchat.base.errors import (
    ConfirmationNeededError,
    GossipChatError,
    RefusedError,
    StorageError,
)
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.base.wording import join_with_and
from gossipchat.chat.model.bodies import Invitation
from gossipchat.chat.model.conversation import PrivateRoom, Room, is_group
from gossipchat.chat.model.room_view import RoomMember
from gossipchat.chat.node.services.alerts.team_webhooks import KnownWebhook
from gossipchat.chat.node.services.alerts.webhooks import (
    IS_MISSING,
    URL_PATH,
    AddWebhook,
    Destination,
    ListWebhooks,
    RemoveWebhook,
    WebhookAdded,
    WebhookList,
    find_private_room,
    no_such_webhook,
)
from gossipchat.chat.team.person import Role
from gossipchat.cluster.member.async_utils import poll_until
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.dispatch import Handlers

HANDLERS = Handlers()

REPLICATION_TIMEOUT = 10.0
"""Seconds to wait for a server's new bot to become known, and then to join its room."""

NOT_AN_ADMIN = "Only admins can list or remove the webhooks of other nodes."


class _Host(NamedTuple):
    """A node that can have webhooks."""

    key: AuthorKey
    name: str
    public_url: str | None = None
    """The address at which other computers reach its web UI, if they can."""


class _Survey(NamedTuple):
    """The answers of some nodes to the question of which webhooks they have."""

    lists: dict[_Host, WebhookList]
    failures: dict[_Host, str]
    """For each node that has not answered, a sentence that says why."""


@HANDLERS.register
async def _add_webhook(
    caller: Caller, request: schema.AddWebhookRequest
) -> schema.NewWebhook:
    if caller.is_remote:
        # The webhook would outlast the session of a stolen phone.
        raise RefusedError(
            "you can add a webhook only from the computer that runs gossipchat; use the"
            " web UI there (or `gossipchat webhook add`)"
        )
    room = caller.view.names.resolve_room(request.room)
    host = _this_node(caller)
    if request.server is not None:
        server = caller.node.servers.find(request.server)
        host = _Host(key=server.key, name=server.name, public_url=server.web_url)
    destination = _destination(caller, room)
    if destination.private_id and not request.confirm:
        raise ConfirmationNeededError(
            f"the webhook becomes a member of {room.name}, so whoever controls"
            f" {host.name} can read new messages there"
        )

    if not isinstance(room, PrivateRoom):
        # An alert with @here would notify nobody in a room that has no members.
        await caller.view.sidebar.open(room)
    ask = caller.node.host_requests.ask
    added = await ask(host.key, AddWebhook(destination=destination, nick=request.nick))
    if isinstance(room, PrivateRoom):
        try:
            await _invite(caller, room, added.webhook.bot)
        except GossipChatError:
            with suppress(GossipChatError):
                await ask(host.key, RemoveWebhook(id=added.webhook.id))
            raise
    return _describe_added(caller, host, room, added)


@HANDLERS.register
async def _webhooks(
    caller: Caller, request: schema.WebhooksRequest
) -> schema.WebhookListing:
    wanted = (
        None
        if request.room is None
        else caller.view.names.resolve_room(request.room).name
    )
    survey = await _ask(caller, _hosts(caller, wanted))
    webhooks = [
        info
        for _, info in _visible(caller, survey)
        if wanted is None or info.room == wanted
    ]
    warnings = _warnings(caller, survey, wanted)
    return schema.WebhookListing(webhooks=tuple(webhooks), warnings=tuple(warnings))


@HANDLERS.register
async def _remove_webhook(
    caller: Caller, request: schema.RemoveWebhookRequest
) -> schema.WebhookRemoved:
    removal = RemoveWebhook(id=request.webhook)
    ask = caller.node.host_requests.ask
    if request.webhook in caller.node.webhooks.credentials():
        await ask(caller.node.member.key, removal)
        return schema.WebhookRemoved()
    survey = await _ask(caller, _hosts(caller))
    for host, info in _visible(caller, survey):
        if info.id != request.webhook:
            continue
        if host in survey.lists:
            await ask(host.key, removal)
            return schema.WebhookRemoved()
        _require_obeys_orders(caller, host)
        await caller.node.webhooks.team.order_removal(host.key, info.id)
        text = f"The webhook {_pending(host, info).problem}."
        return schema.WebhookRemoved(is_pending=True, text=text)
    # An earlier attempt may have removed the webhook without saving that.
    for host, listed in survey.lists.items():
        if listed.unsaved:
            raise StorageError(f"on {host.name}: {escape_invisible(listed.unsaved)}")
    warnings = _warnings(caller, survey)
    raise RefusedError(warnings[0]) if warnings else no_such_webhook(request.webhook)


async def webhooks_added_from(
    caller: Caller, devices: Set[AuthorKey]
) -> schema.WebhookListing:
    """List the webhooks that some devices have added to the team's servers."""
    survey = await _ask(caller, _servers(caller) if _is_admin(caller) else [])
    webhooks = []
    for host, listed in survey.lists.items():
        added = tuple(
            each for each in listed.webhooks if each.creator_device in devices
        )
        webhooks += _describe(caller, host, replace(listed, webhooks=added, missing=()))
    warnings = survey.failures.values() if _is_admin(caller) else [NOT_AN_ADMIN]
    return schema.WebhookListing(webhooks=tuple(webhooks), warnings=tuple(warnings))


def archive_warning(caller: Caller, room: Room) -> str:
    """Say whose alerts a room refuses once it is archived, if it has any webhooks."""
    team = caller.node.webhooks.team
    hosts = {each.host for each in team.all()}
    known = [each for host in hosts for each in team.active_on(host)]
    if isinstance(room, PrivateRoom):
        details = caller.view.rooms.describe_private(room)
        members = {each.person for each in details.members} if details else set()
        bots = {each.bot for each in known if not each.room} & members
    else:
        bots = {each.bot for each in known if each.room == room.name}
    if not bots:
        return ""
    nicks = join_with_and(sorted(caller.node.people.table.get(id).nick for id in bots))
    return (
        f"Webhooks post to {room.name} as {nicks}. While it is archived, their alerts"
        " are refused, and nobody gets them."
    )


def _is_admin(caller: Caller) -> bool:
    return caller.person.role in (Role.OWNER, Role.ADMIN)


def _this_node(caller: Caller) -> _Host:
    member = caller.node.member
    access = caller.node.web_access
    public_url = caller.node.web_url if access and access.is_open else None
    name = caller.node.people.device_label(member.key)
    return _Host(key=member.key, name=name, public_url=public_url)


def _servers(caller: Caller) -> list[_Host]:
    return [_Host(key=each.key, name=each.name) for each in caller.node.servers.all()]


def _hosts(caller: Caller, room: str | None = None) -> list[_Host]:
    """Return the nodes whose webhooks for a room, or for any, the caller may manage."""
    own = _this_node(caller)
    if not _is_admin(caller):
        return [own]
    computers = [
        _Host(key=each.host, name=caller.node.people.device_label(each.host))
        for each in caller.node.webhooks.team.all()
        if each.room and room in (None, each.room)
    ]
    by_key: dict[AuthorKey, _Host] = {}
    for host in (own, *_servers(caller), *computers):
        by_key.setdefault(host.key, host)
    return list(by_key.values())


async def _ask(caller: Caller, hosts: Iterable[_Host]) -> _Survey:
    survey = _Survey(lists={}, failures={})
    requests = caller.node.host_requests
    for host in hosts:
        unknown = f"The webhooks of {host.name} are unknown"
        if host.key != caller.member.key and not requests.is_online(host.key):
            survey.failures[host] = f"{unknown}, because it is unreachable."
            continue
        try:
            survey.lists[host] = await requests.ask(host.key, ListWebhooks())
        except RefusedError as exc:
            survey.failures[host] = f"{unknown}: {exc}."
    return survey


def _warnings(caller: Caller, survey: _Survey, room: str | None = None) -> list[str]:
    """Say where a room, or any, may have webhooks that ``_visible`` leaves out."""
    known = caller.node.webhooks.team.all()
    servers = {each.key for each in _servers(caller)}
    if not _is_admin(caller):
        others = servers.union(each.host for each in known) - {caller.member.key}
        return [NOT_AN_ADMIN] if others and caller.person.role else []
    if room is not None and room.startswith("#"):
        return []
    incomplete = servers.intersection(each.host for each in known if not each.room)
    return [
        f"The private rooms' webhooks on {host.name} are unknown, because it does not"
        " answer."
        for host in survey.failures
        if host.key in incomplete
    ]


def _visible(caller: Caller, survey: _Survey) -> list[tuple[_Host, schema.WebhookInfo]]:
    """Return what the hosts have answered, or else what they last announced."""
    team = caller.node.webhooks.team
    trusted = {caller.member.key, *(each.key for each in _servers(caller))}
    by_host = {}
    for host, listed in survey.lists.items():
        # A private room's webhook on someone's own computer is not an admin's business.
        shown = listed if host.key in trusted else _only_public(listed)
        by_host[host] = _describe(caller, host, shown)
    for host in survey.failures:
        announced = (each for each in team.all() if each.host == host.key and each.room)
        by_host[host] = [
            _describe_unreachable(caller, host, each) for each in announced
        ]
    visible = []
    for host, infos in by_host.items():
        ids = [info.id for info in infos]
        ordered = team.find_ordered(host.key, ids, by=team.admin_devices())
        for info in infos:
            is_ordered = info.id in ordered
            visible.append((host, _pending(host, info) if is_ordered else info))
    return visible


def _only_public(listed: WebhookList) -> WebhookList:
    return replace(
        listed,
        webhooks=tuple(each for each in listed.webhooks if each.destination.name),
        missing=tuple(each for each in listed.missing if each.room),
    )


def _describe_unreachable(
    caller: Caller, host: _Host, webhook: KnownWebhook
) -> schema.WebhookInfo:
    return schema.WebhookInfo(
        id=webhook.id,
        room=webhook.room,
        nick=caller.node.people.table.get(webhook.bot).nick,
        node=host.name,
        problem=f"is unreachable, and can post again when {host.name} is back",
    )


def _pending(host: _Host, info: schema.WebhookInfo) -> schema.WebhookInfo:
    problem = (
        f"has been removed, and stops as soon as {host.name} reconnects to the team."
        " Alerts that it accepts before then still arrive"
    )
    return replace(info, problem=problem, is_removal_pending=True)


def _require_obeys_orders(caller: Caller, host: _Host) -> None:
    announced = caller.node.people.table.devices.version_of(host.key)
    if announced is not None and lacks(announced.version, Feature.WEBHOOK_ORDERS):
        raise RefusedError(
            f"{host.name} is unreachable, and runs {announced.version}, which"
            " cannot be told later; try again when it is online, or remove it from the"
            " team"
        )


def _describe(
    caller: Caller, host: _Host, listed: WebhookList
) -> list[schema.WebhookInfo]:
    people = caller.node.people
    missing = [
        schema.WebhookInfo(
            id=webhook.id,
            room=webhook.room or None,
            nick=people.table.get(webhook.bot).nick,
            node=host.name,
            problem=IS_MISSING,
        )
        for webhook in listed.missing
    ]
    return missing + [
        schema.WebhookInfo(
            id=webhook.id,
            room=_name_of(caller, webhook.destination),
            nick=people.table.get(webhook.bot).nick,
            node=host.name,
            created=iso_time(webhook.created_ms),
            created_by=people.table.get(webhook.creator).nick,
            refused=listed.refused.get(webhook.id, 0),
            problem=listed.problems.get(webhook.id, ""),
        )
        for webhook in listed.webhooks
    ]


def _name_of(caller: Caller, destination: Destination) -> str | None:
    if not destination.private_id:
        return destination.name
    found = find_private_room(caller.view, destination)
    return None if found is None else found.room.name


def _describe_added(
    caller: Caller, host: _Host, room: Room, added: WebhookAdded
) -> schema.NewWebhook:
    """Choose the likelier of a new webhook's addresses, and mention the other."""
    text = f"Anyone who has this URL can post to {room.name}. It is shown only once."
    # The local address needs neither a certificate nor a network.
    url = added.local_url
    if host.public_url is None:
        text += f" It works only on {host.name} itself."
    elif host.public_url != url and host.key == caller.node.member.key:
        text += f" On other computers, replace its start with {host.public_url}"
    elif host.public_url != url:
        url = host.public_url
        text += f" On {host.name} itself, it can also start with {added.local_url}"
    return schema.NewWebhook(
        id=added.webhook.id, url=f"{url}{URL_PATH}{added.secret}", text=text
    )


def _destination(caller: Caller, room: Room) -> Destination:
    if not isinstance(room, PrivateRoom):
        return Destination(name=room.name)
    details = caller.view.rooms.describe_private(room)
    if is_group(room):
        raise RefusedError("a group cannot have a webhook; create a private room")
    if details is None or not caller.view.rooms.is_admin(room):
        raise RefusedError(f"only an admin of {room.name} can add a webhook to it")
    return Destination(private_id=details.id)


async def _invite(caller: Caller, room: PrivateRoom, bot: PersonId) -> None:
    """Invite a webhook's bot without history, and wait until it can post."""

    def membership() -> list[RoomMember]:
        details = caller.view.rooms.describe_private(room)
        members = () if details is None else details.members
        return [member for member in members if member.person == bot]

    wait_for = partial(poll_until, caller.member.reactor, seconds=REPLICATION_TIMEOUT)
    await wait_for(lambda: bool(caller.node.people.table.devices.of(bot)))
    if not membership():
        await caller.view.sending.send(room, Invitation(person=bot))
    await caller.node.webhooks.accept_invitations()
    await wait_for(lambda: all(each.has_joined for each in membership()))
