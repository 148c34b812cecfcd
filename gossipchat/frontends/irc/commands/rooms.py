"""
Join, leave, list and moderate rooms.

The node enforces the rules of a room, so that they apply in every frontend. These
handlers translate a command into a request to the node, and a refusal into a numeric.
"""

from collections.abc import Iterator
from itertools import zip_longest

from gossipchat.chat.model.bodies import (
    HISTORY_KINDS,
    Invitation,
    Kick,
    MessageKind,
    ModeChange,
    ModeChanges,
    Topic,
)
from gossipchat.chat.model.conversation import (
    FOUNDER_WARNING,
    MEMBERSHIP_NOTICE,
    PrivateRoom,
    PublicRoom,
    Room,
)
from gossipchat.chat.model.masks import matches
from gossipchat.chat.model.room_view import RoomState
from gossipchat.errors import GossipChatError, NotAdmittedError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.client import MAX_REASON_CHARACTERS
from gossipchat.frontends.irc.commands.targets import (
    MAX_ECHOED_CHARACTERS,
    is_unlisted,
    latest_message,
    parse_room,
    require_joined_room,
    require_member,
    require_person,
    room_exists,
    warn_not_confidential,
)
from gossipchat.frontends.irc.commands.writes import (
    change_room,
    retry,
    write_and_echo,
)
from gossipchat.frontends.irc.protocol import Reply, is_number
from gossipchat.frontends.irc.rendering import (
    READ_MARKER_CAPABILITY,
    render_join,
    render_read_marker,
)
from gossipchat.frontends.irc.replay import replay_room
from gossipchat.frontends.irc.users import describe_absence

MAX_NAMES_BYTES = 380
"""Size at which a list of names is continued on a new line."""

JOIN_ERRORS = {"b": "474", "i": "473", "k": "475", "l": "471"}
"""The numeric for each channel mode that can prevent a join."""

ROOM_ACTIVITY_KINDS = (
    *HISTORY_KINDS,
    MessageKind.MODE,
    MessageKind.KICK,
    MessageKind.INVITE,
)
"""The kinds of message which show that a room has been used before."""


# --- JOIN and PART --------------------------------------------------------------------


async def join(call: Call) -> None:
    """Handle ``JOIN <channels> [<keys>]``. ``JOIN 0`` leaves every channel."""
    if call.params[0] == "0":
        for room in list(call.user.rooms):
            await _part_room(call, room, reason="")
        return
    channels = call.params[0].split(",")
    keys = call.param(1).split(",")
    for channel, key in zip_longest(channels, keys, fillvalue=""):
        if channel:
            await _join_channel(call, channel, key)


async def part(call: Call) -> None:
    """Handle ``PART <channels> [<reason>]``."""
    for channel in call.params[0].split(","):
        room = require_joined_room(call, channel)
        if room is not None:
            await _part_room(call, room, reason=call.param(1))


async def continue_(call: Call) -> None:
    """Handle ``CONTINUE <channel>``, for a private room whose founder has left."""
    room = require_joined_room(call, call.params[0])
    if room is None:
        return
    if not isinstance(room, PrivateRoom) or call.user.profile.is_guest:
        reason = "Only private channels can be continued, and not by guests"
        call.fail("CANNOT_CONTINUE", room.name, reason)
        return
    try:
        new_room = await retry(call, lambda: call.view.continue_private_room(room))
    except GossipChatError as exc:
        call.fail("CANNOT_CONTINUE", room.name, str(exc))
    else:
        await _join_channel(call, new_room.name, key="")


async def send_room_state(call: Call, room: Room) -> None:
    """Send the topic, read marker and names that follow a client's own JOIN."""
    await _send_topic(call, room, is_requested=False)
    if READ_MARKER_CAPABILITY in call.client.capabilities:
        wall_ms = await call.view.reading.read_until_ms(room)
        call.add(render_read_marker(call.network.server_name, room.name, wall_ms))
    if "no-implicit-names" not in call.client.capabilities:
        await _send_names(call, room)
        call.reply("366", room.name, "End of /NAMES list")


async def enter_room(call: Call, room: Room, key: str | None = None) -> None:
    """
    Join a room in all of the user's IRC clients, unless they are already in it.

    Raises:
        GossipChatError: The node does not let the user join.
    """
    user = call.user
    if room in user.rooms or call.client not in user.clients:
        return
    user.session.join(room, key)
    call.directory.subscribe(user, room)
    await _announce_join(call, room)


def leave_room(call: Call, room: Room, reason: str = "") -> None:
    """Leave a room in all of the user's IRC clients."""
    user = call.user
    params = [room.name, reason] if reason else [room.name]
    user.send(Reply(call.source, "PART", params))
    call.directory.unsubscribe(user, room)
    if isinstance(room, PrivateRoom):
        call.network.private_rooms.handle_parted(user, room)
    user.session.part(room, reason[:MAX_REASON_CHARACTERS] or None)


async def _part_room(call: Call, room: Room, reason: str) -> None:
    leave_room(call, room, reason)
    await call.view.close(room)


async def _join_channel(call: Call, channel: str, key: str) -> None:
    room = parse_room(channel)
    if room is None:
        call.reply("403", channel[:MAX_ECHOED_CHARACTERS], "No such channel")
        return
    if room in call.user.rooms:
        return
    if isinstance(room, PrivateRoom):
        if not await _accept_invite_or_create(call, room):
            return
    elif not room_exists(call, room) and call.view.may_appoint(room):
        await _create_public_room(call, room)

    try:
        await enter_room(call, room, key or None)
    except NotAdmittedError as exc:
        call.reply(JOIN_ERRORS[exc.mode], room.name, str(exc))
    except GossipChatError as exc:
        call.reply("405", room.name, str(exc))  # ERR_TOOMANYCHANNELS
    else:
        if room in call.user.rooms:
            await call.view.open(room)


async def _announce_join(call: Call, room: Room) -> None:
    """Open the room in each of the user's clients, and replay what each has missed."""
    network = call.network
    user = call.user
    others = [client for client in user.clients if client is not call.client]
    calls = [call, *map(call.for_client, others)]
    # Take the positions before the first await, because live delivery has started.
    missed = [
        network.delivery.missed(client_call.client, room) for client_call in calls
    ]
    for client_call in calls:
        client = client_call.client
        reply = render_join(client, user.profile, room)
        if client_call.response.is_requested:
            client_call.add(reply)
        else:
            client.send_now(reply)

    listed_view = None
    for client_call, missed_range in zip(calls, missed, strict=True):
        await send_room_state(client_call, room)
        if isinstance(room, PrivateRoom) and listed_view is None:
            listed_view = user.private_room(room)
        await replay_room(client_call, room, missed_range)
    if listed_view is not None and room in user.rooms:
        network.private_rooms.handle_joined(user, listed_view)


async def _accept_invite_or_create(call: Call, room: PrivateRoom) -> bool:
    """
    Accept an invite to a private room, or create it if the caller has no such room.

    Returns:
        Whether to go on with the join. If not, the client has been sent the reason.
    """
    view = call.user.private_room(room)
    if view is None and call.user.profile.is_guest:
        call.reply("473", room.name, "Guests cannot create private channels")
        return False
    try:
        if view is None:
            # Clients repeat JOIN on every connection. If a suffix were allowed, a
            # removed member would create another room each time.
            await retry(
                call,
                lambda: call.view.create_private_room(room.name, allow_suffix=False),
            )
            call.notice(f"Created {room.name}. {MEMBERSHIP_NOTICE}")
        elif view.state is RoomState.INVITED:
            await retry(call, lambda: call.view.join_private_room(room))
    except GossipChatError as exc:
        call.reply("473", room.name, str(exc))  # ERR_INVITEONLYCHAN
        return False
    return True


async def _create_public_room(call: Call, room: PublicRoom) -> None:
    """Make the caller the operator of a room, unless the room already has history."""
    if await latest_message(call, room, ROOM_ACTIVITY_KINDS) is not None:
        return
    changes = (
        ModeChange(mode="n", is_set=True),
        ModeChange(mode="o", is_set=True, person=call.user.id),
    )
    body = ModeChanges(changes=changes)
    try:
        await write_and_echo(call, lambda: call.view.send(room, body))
    except GossipChatError as exc:
        call.notice(f"Could not make you the operator of {room.name}: {exc}")
    else:
        # Let the entry be delivered before the caller subscribes, so that they are not
        # sent a MODE line for it.
        await call.client.wait_for_writes()


# --- NAMES, TOPIC and LIST ------------------------------------------------------------


async def names(call: Call) -> None:
    """Handle ``NAMES [<channels>]``. The default is every visible public room."""
    channels = call.param(0)
    rooms: list[Room | None]
    if channels:
        rooms = [parse_room(channel) for channel in channels.split(",")]
    else:
        rooms = [*call.directory.members]
    async for room in call.paced(rooms):
        if room is not None and not is_unlisted(call, room):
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
        await change_room(call, room, Topic(text=call.params[1]))


async def list_(call: Call) -> None:
    """Handle ``LIST [<filters>]``, with filters like ``#a*``, ``!#a*`` and ``>2``."""
    filters = [text for text in call.param(0).split(",") if text]
    call.reply("321", "Channel", "Users  Name")
    async for summary in call.paced(await call.view.rooms()):
        room = summary.room
        if isinstance(room, PrivateRoom):
            is_visible = room_exists(call, room)
            user_count = summary.people
        else:
            is_visible = not is_unlisted(call, room)
            user_count = len(call.directory.members.get(room, ()))
        is_listed = is_visible and not summary.is_archived
        if is_listed and _passes_filters(room, user_count, filters):
            call.reply("322", room.name, str(user_count), summary.topic)  # RPL_LIST
    call.reply("323", "End of /LIST")


async def _send_names(call: Call, room: Room) -> None:
    """Send the RPL_NAMREPLY lines for a room, without the closing RPL_ENDOFNAMES."""
    visibility = "@" if call.view.rules(room).has("s") else "="
    async for line in call.paced(_names_lines(call, room)):
        call.reply("353", visibility, room.name, line)


def _names_lines(call: Call, room: Room) -> Iterator[str]:
    """Group the names of a room's users into lines."""
    capabilities = call.client.capabilities
    rules = call.view.rules(room)
    line = ""
    for user in call.directory.room_users(call.user, room):
        prefixes = rules.ranks(user.id)
        name = prefixes if "multi-prefix" in capabilities else prefixes[:1]
        with_host = "userhost-in-names" in capabilities
        name += user.source if with_host else user.nick
        if line and len(line.encode()) + len(name.encode()) > MAX_NAMES_BYTES:
            yield line
            line = ""
        line = f"{line} {name}" if line else name
    if line:
        yield line


async def _send_topic(call: Call, room: Room, *, is_requested: bool) -> None:
    message = await latest_message(call, room, [MessageKind.TOPIC])
    is_outdated = message is not None and not call.directory.accept_topic(message)
    if is_outdated and not is_requested:
        # The client was sent a newer topic while this one was being read.
        return

    # The topic of a private room may be known only from the invite, without an author.
    private_topic = await call.view.topic(room) if isinstance(room, PrivateRoom) else ""
    if private_topic and (message is None or message.text != private_topic):
        call.reply("332", room.name, private_topic)  # RPL_TOPIC
    elif message is not None and message.text:
        source = call.directory.user(message.sender).source
        call.reply("332", room.name, message.text)  # RPL_TOPIC
        call.reply("333", room.name, source, str(message.wall_ms // 1000))
    elif is_requested:
        call.reply("331", room.name, "No topic is set")


def _passes_filters(room: Room, user_count: int, filters: list[str]) -> bool:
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
            if not (user_count < limit if operator == "<" else user_count > limit):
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
        person = require_member(call, room, nick)
        if isinstance(room, PrivateRoom) and person == call.user.id:
            await _leave_private_room(call, room, reason=call.param(2))
        elif person is not None:
            await change_room(call, room, Kick(person=person, reason=call.param(2)))


async def _leave_private_room(call: Call, room: PrivateRoom, reason: str) -> None:
    view = call.user.private_room(room)
    if view is not None and view.depends_on(call.user.id) and reason != "anyway":
        hint = 'To leave, kick yourself with the reason "anyway".'
        call.reply("482", room.name, f"{FOUNDER_WARNING} {hint}")
        return
    try:
        await retry(call, lambda: call.view.leave_private_room(room))
    except GossipChatError as exc:
        call.reply("482", room.name, str(exc))  # ERR_CHANOPRIVSNEEDED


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
    invitee = require_person(call, nick)
    room = None if invitee is None else require_joined_room(call, channel)
    if invitee is None or room is None:
        return
    is_public = isinstance(room, PublicRoom)
    if isinstance(room, PublicRoom) and call.directory.is_member(room, invitee.id):
        call.reply("443", invitee.nick, room.name, "is already on channel")
        return
    shares_history = not is_public and call.param(2).lower() == "history"
    body = Invitation(person=invitee.id, shares_history=shares_history)
    if not await change_room(call, room, body):
        return
    call.reply("341", invitee.nick, room.name)  # RPL_INVITING
    if away_text := describe_absence(call.directory.user(invitee.id)):
        call.reply("301", invitee.nick, away_text)  # RPL_AWAY
    if is_public and call.view.rules(room).has("i"):
        warn_not_confidential(call, room, "i")


async def _list_invites(call: Call) -> None:
    pending = call.network.private_rooms.pending_invites(call.user)
    rooms: list[Room] = [*call.view.invitations(), *(view.room for view in pending)]
    async for room in call.paced(rooms):
        call.reply("336", room.name)  # RPL_INVITELIST
    call.reply("337", "End of /INVITE list")


COMMANDS = {
    "JOIN": Command(join, min_params=1),
    "PART": Command(part, min_params=1),
    "CONTINUE": Command(continue_, min_params=1),
    "NAMES": Command(names),
    "TOPIC": Command(topic, min_params=1),
    "LIST": Command(list_),
    "KICK": Command(kick, min_params=2),
    "INVITE": Command(invite),
}
