"""
Join, leave, list and moderate rooms.

The node enforces the rules of a room, so that they apply in every frontend. These
handlers translate a command into a request to the node, and a refusal into a numeric.
"""

from collections.abc import Iterator
from itertools import zip_longest

from gossipchat.errors import GossipChatError, NotAdmittedError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.client import MAX_REASON_CHARACTERS, Response
from gossipchat.frontends.irc.commands.targets import (
    MAX_ECHOED_CHARACTERS,
    is_hidden,
    latest_message,
    parse_room,
    require_joined_room,
    require_member,
    room_exists,
)
from gossipchat.frontends.irc.commands.writes import (
    change_room,
    entry_writer,
    write_and_echo,
    write_entry,
)
from gossipchat.frontends.irc.protocol import Reply, is_number
from gossipchat.frontends.irc.read_markers import READ_MARKER_CAPABILITY
from gossipchat.frontends.irc.rendering import render_join
from gossipchat.frontends.irc.replay import replay_room
from gossipchat.node.api import Room, casefold_name, matches, user_id

MAX_NAMES_BYTES = 380
"""Size at which a list of names is continued on a new line."""

JOIN_ERRORS = {"b": "474", "i": "473", "k": "475", "l": "471"}
"""The numeric for each channel mode that can prevent a join."""

ROOM_ACTIVITY_KINDS = ("say", "emote", "notice", "topic", "mode", "kick", "invite")
"""The kinds of message which show that a room has been used before."""


# --- JOIN and PART --------------------------------------------------------------------


async def join(call: Call) -> None:
    """Handle ``JOIN <channels> [<keys>]``. ``JOIN 0`` leaves every channel."""
    if call.params[0] == "0":
        for room in list(call.user.rooms):
            _leave(call, room, reason="")
        return
    channels = call.params[0].split(",")
    keys = call.param(1).split(",")
    for channel, key in zip_longest(channels, keys, fillvalue=""):
        if channel:
            await _join_channel(call, channel, key)


def part(call: Call) -> None:
    """Handle ``PART <channels> [<reason>]``."""
    for channel in call.params[0].split(","):
        room = require_joined_room(call, channel)
        if room is not None:
            _leave(call, room, reason=call.param(1))


async def send_room_state(call: Call, room: str) -> None:
    """Send the topic, read marker and names that follow a client's own JOIN."""
    await _send_topic(call, room, is_requested=False)
    if READ_MARKER_CAPABILITY in call.client.capabilities:
        call.add(call.network.read_markers.render(call.user, room, target=room))
    if "no-implicit-names" not in call.client.capabilities:
        await _send_names(call, room)
        call.reply("366", room, "End of /NAMES list")


async def _join_channel(call: Call, channel: str, key: str) -> None:
    room = parse_room(channel)
    if room is None:
        call.reply("403", channel[:MAX_ECHOED_CHARACTERS], "No such channel")
        return
    if room in call.user.rooms:
        return

    if room.startswith("&"):
        if not await _accept_invite_or_create(call, room):
            return
    elif not room_exists(call, room):
        await _create_public_room(call, room)
    if call.client.is_closed:
        return

    try:
        call.user.session.join(room, key or None)
    except NotAdmittedError as exc:
        call.reply(JOIN_ERRORS[exc.mode], room, str(exc))
    except GossipChatError as exc:
        call.reply("405", room, str(exc))  # ERR_TOOMANYCHANNELS
    else:
        call.directory.subscribe(call.user, room)
        await _announce_join(call, room)


async def _announce_join(call: Call, room: str) -> None:
    """Open the room in each of the user's clients, and replay what each has missed."""
    network = call.network
    user = call.user
    calls = [call] + [
        Call(network, call.request, Response(client, is_requested=False))
        for client in user.clients
        if client is not call.client
    ]
    # Take the positions before the first await, because live delivery has started.
    missed = [
        network.delivery.missed(client_call.client, room) for client_call in calls
    ]
    for client_call in calls:
        client = client_call.client
        reply = render_join(call.directory, client, call.source, user.profile, room)
        if client_call is call:
            call.add(reply)
        else:
            client.send_now(reply)

    listed_view = None
    for client_call, missed_range in zip(calls, missed, strict=True):
        await send_room_state(client_call, room)
        if room.startswith("&") and listed_view is None:
            listed_view = call.directory.private_view(user, room)
        await replay_room(client_call, room, missed_range)
    if listed_view is not None and room in user.rooms:
        network.private_rooms.handle_joined(user, listed_view)


async def _accept_invite_or_create(call: Call, room: str) -> bool:
    """
    Accept an invite to a private room, or create the room if it is unknown here.

    Returns:
        Whether to go on with the join. If not, the client has been sent the reason.
    """
    if not call.user.is_authenticated:
        call.reply("473", room, "You must log in to an account to use private channels")
        return False
    node = call.node
    nick = call.user.session.nick
    view = call.directory.private_view(call.user, room)
    try:
        if view is not None and view.state == "invited":
            await write_entry(call, room, "join")
        elif view is None and room not in node.private_rooms(None):
            await call.network.retry_if_rate_limited(
                lambda: node.create_private_room(room, nick)
            )
    except GossipChatError as exc:
        call.reply("473", room, str(exc))  # ERR_INVITEONLYCHAN
        return False
    return True


async def _create_public_room(call: Call, room: str) -> None:
    """Make the caller the operator of a room, unless the room already has history."""
    nick = call.user.session.nick
    if await latest_message(call, room, ROOM_ACTIVITY_KINDS) is not None:
        return
    try:
        await write_and_echo(call, entry_writer(call, room, "mode", f"+no {nick}"))
    except GossipChatError as exc:
        call.notice(f"Could not make you the operator of {room}: {exc}")
    else:
        # Let the entry be delivered before the caller subscribes, so that they are not
        # sent a MODE line for it.
        await call.client.wait_for_writes()


def _leave(call: Call, room: str, reason: str) -> None:
    user = call.user
    user.send(Reply(call.source, "PART", [room, reason] if reason else [room]))
    call.directory.unsubscribe(user, room)
    user.private_views.pop(room, None)
    user.session.part(room, reason[:MAX_REASON_CHARACTERS] or None)


# --- NAMES, TOPIC and LIST ------------------------------------------------------------


async def names(call: Call) -> None:
    """Handle ``NAMES [<channels>]``. The default is every visible public room."""
    channels = call.param(0)
    if channels:
        rooms = [parse_room(channel) for channel in channels.split(",")]
    else:
        rooms = [*call.directory.members]
    async for room in call.paced(rooms):
        if room is not None and not is_hidden(call, room):
            await _send_names(call, room)
    call.reply("366", channels or "*", "End of /NAMES list")


async def topic(call: Call) -> None:
    """Handle ``TOPIC <channel> [<text>]``, which shows or sets the topic."""
    room = require_joined_room(call, call.params[0])
    if room is None:
        return
    if len(call.params) == 1:
        await _send_topic(call, room, is_requested=True)
    else:
        await change_room(call, room, "topic", call.params[1])


async def list_(call: Call) -> None:
    """Handle ``LIST [<filters>]``, with filters like ``#a*``, ``!#a*`` and ``>2``."""
    filters = [text for text in call.param(0).split(",") if text]
    call.reply("321", "Channel", "Users  Name")
    async for room in call.paced(await call.node.rooms()):
        if room.name.startswith("&"):
            is_visible = room_exists(call, room.name)
            user_count = room.users
        else:
            is_visible = not is_hidden(call, room.name)
            user_count = len(call.directory.members.get(room.name, ()))
        if is_visible and _passes_filters(room, filters):
            call.reply("322", room.name, str(user_count), room.topic)  # RPL_LIST
    call.reply("323", "End of /LIST")


async def _send_names(call: Call, room: str) -> None:
    """Send the RPL_NAMREPLY lines for a room, without the closing RPL_ENDOFNAMES."""
    visibility = "@" if call.node.rules(room).has("s") else "="
    async for line in call.paced(_names_lines(call, room)):
        call.reply("353", visibility, room, line)


def _names_lines(call: Call, room: str) -> Iterator[str]:
    """Group the names of a room's users into lines."""
    capabilities = call.client.capabilities
    rules = call.node.rules(room)
    line = ""
    for user in call.directory.room_users(room):
        prefixes = rules.ranks(user_id(user))
        name = prefixes if "multi-prefix" in capabilities else prefixes[:1]
        with_host = "userhost-in-names" in capabilities
        name += call.directory.source(user) if with_host else user.nick
        if line and len(line.encode()) + len(name.encode()) > MAX_NAMES_BYTES:
            yield line
            line = ""
        line = f"{line} {name}" if line else name
    if line:
        yield line


async def _send_topic(call: Call, room: str, *, is_requested: bool) -> None:
    message = await latest_message(call, room, ["topic"])
    is_outdated = message is not None and not call.directory.accept_topic(message)
    if is_outdated and not is_requested:
        # The client was sent a newer topic while this one was being read.
        return

    # The topic of a private room may be known only from the invite, without an author.
    private_topic = await call.node.topic(room) if room.startswith("&") else ""
    if private_topic and (message is None or message.text != private_topic):
        call.reply("332", room, private_topic)  # RPL_TOPIC
    elif message is not None and message.text:
        source, _ = call.directory.identify(message.id.author, message.nick)
        call.reply("332", room, message.text)  # RPL_TOPIC
        call.reply("333", room, source, str(message.wall_ms // 1000))
    elif is_requested:
        call.reply("331", room, "No topic is set")


def _passes_filters(room: Room, filters: list[str]) -> bool:
    """
    Return whether a room passes the filters of a LIST command.

    The room must satisfy every user count limit and match no excluded mask. If there
    are ordinary masks, it must also match at least one of them.
    """
    masks = []
    for text in filters:
        operator = text[0]
        operand = text[1:]
        if operator in "<>" and is_number(operand):
            limit = int(operand[:9])
            if not (room.users < limit if operator == "<" else room.users > limit):
                return False
        elif operator == "!" and operand:
            if matches(operand, room.name):
                return False
        else:
            masks.append(text)
    return not masks or any(matches(mask, room.name) for mask in masks)


# --- KICK and INVITE ------------------------------------------------------------------


async def kick(call: Call) -> None:
    """
    Handle ``KICK <channels> <nicks> [<reason>]``.

    To leave a private room permanently, users kick themselves.
    """
    channels = call.params[0].split(",")
    nicks = call.params[1].split(",")
    if len(channels) == 1:
        channels *= len(nicks)
    for channel, nick in zip(channels, nicks, strict=False):
        room = require_joined_room(call, channel)
        if room is None:
            continue
        is_self = casefold_name(nick) == casefold_name(call.client.nick)
        if room.startswith("&") and is_self:
            await change_room(call, room, "leave")
        elif require_member(call, room, nick):
            await change_room(call, room, "kick", f"{nick} {call.param(2)}".strip())


async def invite(call: Call) -> None:
    """
    Handle ``INVITE <nick> <channel> [history]``.

    Without parameters, the command lists the caller's pending invites.
    """
    if not call.params:
        await _list_invites(call)
        return
    if len(call.params) < 2:
        call.reply("461", "INVITE", "Not enough parameters")
        return
    nick, channel = call.params[:2]
    room = parse_room(channel)
    if room is None or room not in call.user.private_views:
        await _invite_to_public_room(call, nick, channel)
        return
    # The node resolves the nick, because the invitee does not have to be online.
    if await change_room(call, room, "invite", " ".join([nick, *call.params[2:3]])):
        call.reply("341", nick, room)  # RPL_INVITING


async def _list_invites(call: Call) -> None:
    rooms = list(call.node.invitations(call.user.id))
    rooms += [
        view.name for view in call.network.private_rooms.pending_invites(call.user)
    ]
    async for room in call.paced(rooms):
        call.reply("336", room)  # RPL_INVITELIST
    call.reply("337", "End of /INVITE list")


async def _invite_to_public_room(call: Call, nick: str, channel: str) -> None:
    invitee = call.directory.find_user(nick)
    if invitee is None:
        call.reply("401", nick, "No such nick")
        return
    room = require_joined_room(call, channel)
    if room is None:
        return
    if call.directory.is_member(room, user_id(invitee)):
        call.reply("443", invitee.nick, room, "is already on channel")
    elif await change_room(call, room, "invite", invitee.nick):
        call.reply("341", invitee.nick, room)  # RPL_INVITING
        if invitee.away is not None:
            call.reply("301", invitee.nick, invitee.away or "away")


COMMANDS = {
    "JOIN": Command(join, min_params=1),
    "PART": Command(part, min_params=1),
    "NAMES": Command(names),
    "TOPIC": Command(topic, min_params=1),
    "LIST": Command(list_),
    "KICK": Command(kick, min_params=2),
    "INVITE": Command(invite),
}
