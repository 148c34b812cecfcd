"""Handle the requests that manage webhooks, on this node and on the team's servers."""

from collections.abc import Set
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.api.caller import Caller
from gossipchat.api.dispatch import Handlers
from gossipchat.base.errors import (
    ConfirmationNeededError,
    GossipChatError,
    RefusedError,
    StorageError,
)
from gossipchat.base.types import AuthorKey, escape_invisible
from gossipchat.chat.model.bodies import Invitation
from gossipchat.chat.model.conversation import PrivateRoom, Room, is_group
from gossipchat.chat.model.room_view import RoomMember
from gossipchat.member.async_utils import poll_until
from gossipchat.node.services.alerts.webhooks import (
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
from gossipchat.node.times import iso_time
from gossipchat.team.person import PersonId, Role

HANDLERS = Handlers()

REPLICATION_TIMEOUT = 10.0
"""Seconds to wait for a server's new bot to become known, and then to join its room."""


class _Host(NamedTuple):
    """A node that can have webhooks."""

    key: AuthorKey
    name: str
    public_url: str | None
    """The address at which other computers reach its web UI, if they can."""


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
    lists, warnings = await _ask_all(caller)
    webhooks = [
        info
        for host, listed in lists.items()
        for info in _describe(caller, host, listed)
        if wanted is None or info.room == wanted
    ]
    return schema.WebhookListing(webhooks=tuple(webhooks), warnings=tuple(warnings))


@HANDLERS.register
async def _remove_webhook(
    caller: Caller, request: schema.RemoveWebhookRequest
) -> schema.Done:
    removal = RemoveWebhook(id=request.webhook)
    ask = caller.node.host_requests.ask
    if request.webhook in caller.node.webhooks.credentials():
        await ask(caller.node.member.key, removal)
        return schema.Done()
    lists, warnings = await _ask_all(caller)
    for host, listed in lists.items():
        if any(each.id == request.webhook for each in _describe(caller, host, listed)):
            await ask(host.key, removal)
            return schema.Done()
    # An earlier attempt may have removed the webhook without saving that.
    for host, listed in lists.items():
        if listed.unsaved:
            raise StorageError(f"on {host.name}: {escape_invisible(listed.unsaved)}")
    raise RefusedError(warnings[0]) if warnings else no_such_webhook(request.webhook)


async def webhooks_added_from(
    caller: Caller, devices: Set[AuthorKey]
) -> schema.WebhookListing:
    """List the webhooks that some devices have added to the team's servers."""
    lists, warnings = await _ask_all(caller)
    webhooks = []
    for host, listed in lists.items():
        added = tuple(
            each for each in listed.webhooks if each.creator_device in devices
        )
        webhooks += _describe(caller, host, replace(listed, webhooks=added, missing=()))
    return schema.WebhookListing(webhooks=tuple(webhooks), warnings=tuple(warnings))


def _this_node(caller: Caller) -> _Host:
    member = caller.node.member
    access = caller.node.web_access
    public_url = caller.node.web_url if access and access.is_open else None
    name = caller.node.people.device_label(member.key)
    return _Host(key=member.key, name=name, public_url=public_url)


async def _ask_all(caller: Caller) -> tuple[dict[_Host, WebhookList], list[str]]:
    """Return each host's webhooks, and warnings about the hosts that are missing."""
    hosts = [_this_node(caller)]
    servers = [each for each in caller.node.servers.all() if each.key != hosts[0].key]
    warnings = []
    if caller.person.role in (Role.OWNER, Role.ADMIN):
        hosts += [
            _Host(each.key, each.name, each.web_url)
            for each in servers
            if each.is_online
        ]
        warnings += [
            f"The webhooks of {each.name} are unknown, because it is unreachable."
            for each in servers
            if not each.is_online
        ]
    elif servers:
        warnings.append("Only admins can list or remove the webhooks on a server.")
    lists = {}
    for host in hosts:
        try:
            lists[host] = await caller.node.host_requests.ask(host.key, ListWebhooks())
        except RefusedError as exc:
            warnings.append(f"The webhooks of {host.name} are unknown: {exc}.")
    return lists, warnings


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
