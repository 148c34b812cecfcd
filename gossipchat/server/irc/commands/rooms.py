"""The commands about rooms."""

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.chat.room_names import any_room_name
from gossipchat.chat.team.person import PersonKind
from gossipchat.server.irc.client import IrcClient
from gossipchat.server.irc.commands.history import send_backlog
from gossipchat.server.irc.output import STATUS_NICK
from gossipchat.server.irc.protocol import IrcRequest, Numeric, is_channel

AUTOJOIN_PERIOD = 15.0
"""Seconds after connecting in which a JOIN probably was not typed by the person."""


async def join(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``JOIN <channel>``, which also accepts or creates a private room."""
    name = _room_named(request.params[0])
    if name in client.channels.joined:
        return
    was_invited = False
    if name.startswith("&"):
        room = await _find_private_room(client, name)
        was_invited = room is not None and room.state is schema.MembershipState.INVITED
        actual_name = room.room if room else await _create_private_room(client, name)
        if actual_name != name:
            text = "Forwarding to another channel"
            client.output.numeric(Numeric.ERR_LINKCHANNEL, name, actual_name, text)
        name = actual_name
    else:
        await _refuse_automatic_rejoin(client, name)

    await client.api.request(schema.JoinRequest(room=name))
    channel = await client.channels.look_up(name)
    if channel.closed_because is not None:
        raise RefusedError(channel.closed_because)
    client.channels.show(channel)
    if was_invited:
        await send_backlog(client, name)
    if name.startswith("#"):
        await _warn_of_private_namesake(client, name)


async def part(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``PART <channel>``, which leaves a public room on all devices."""
    name = _room_named(request.params[0])
    if name not in client.channels.joined:
        client.output.numeric(
            Numeric.ERR_NOTONCHANNEL, name, "You are not in that room"
        )
        return
    await client.api.request(schema.PartRequest(room=name))
    if name.startswith("&"):
        # Closing a window must not do what only a new invitation could undo.
        client.channels.close(name, f"You are still a member; {_how_to_leave(name)}")
    else:
        await client.channels.refresh(name)


async def names(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``NAMES <channel>``, which includes the members who are offline."""
    name = _room_named(request.params[0])
    channels = client.channels
    channels.send_names(channels.joined.get(name) or await channels.look_up(name))


async def topic(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``TOPIC <channel> [text]``."""
    name = _room_named(request.params[0])
    if len(request.params) > 1:
        await client.api.request(schema.TopicRequest(room=name, text=request.params[1]))
        await client.channels.refresh(name, source=client.people.own_source)
        return
    room = await client.api.request(schema.RoomRequest(room=name))
    if room.topic:
        client.output.numeric(Numeric.RPL_TOPIC, name, room.topic)
    else:
        client.output.numeric(Numeric.RPL_NOTOPIC, name, "No topic is set")


async def list_rooms(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``LIST``, whose filters are ignored."""
    for room in await client.api.fetch(schema.RoomsRequest()):
        await client.output.pace()
        client.output.numeric(Numeric.RPL_LIST, room.room, str(room.users), room.topic)
    client.output.numeric(Numeric.RPL_LISTEND, "End of /LIST")


async def invite(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``INVITE <nick> <channel> [history]``."""
    nick, channel, *options = request.params
    name = _room_named(channel)
    await client.api.request(
        schema.InviteToRequest(room=name, user=nick, history=options == ["history"])
    )
    client.output.numeric(Numeric.RPL_INVITING, nick, name)


async def kick(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``KICK <channel> <nick> [reason]``, for a private room."""
    channel, nick, *reason = request.params
    await client.api.request(
        schema.KickRequest(room=_room_named(channel), user=nick, text=" ".join(reason))
    )


async def mode(client: IrcClient, request: IrcRequest) -> None:
    """
    Handle ``MODE <target> [changes]``.

    There are no modes, but clients ask for them and wait for the answers.
    """
    reply = client.output.numeric
    target, *changes = request.params
    if not is_channel(target):
        reply(Numeric.RPL_UMODEIS, "+")
    elif not changes:
        reply(Numeric.RPL_CHANNELMODEIS, target, "+")
    elif changes in (["b"], ["+b"]):
        reply(Numeric.RPL_ENDOFBANLIST, target, "End of channel ban list")
    else:
        letter = changes[0].lstrip("+-")[:1]
        reply(Numeric.ERR_UNKNOWNMODE, letter, "is unknown mode char to me")


def _room_named(channel: str) -> str:
    # The API would take a bare name for a public room.
    if not is_channel(channel):
        raise UsageError("the name of a channel starts with # or &")
    return any_room_name(channel)


async def _refuse_automatic_rejoin(client: IrcClient, name: str) -> None:
    """Keep a client that reconnects from undoing a leave on another device."""
    age = client.gateway.reactor.seconds() - client.connected_at
    own = client.people.get(client.people.own_id)
    is_bot = own is not None and own.kind is PersonKind.BOT
    if is_bot or age > AUTOJOIN_PERIOD or name in client.channels.closed:
        return
    room = await client.api.request(schema.RoomRequest(room=name))
    if room.has_left:
        client.channels.closed.add(name)
        # Irssi replaces the text of the numeric with its own.
        client.output.notice(f"You have left {name}. To return: /join {name}")
        raise RefusedError("You have left the room")


def _how_to_leave(room: str) -> str:
    return f"to leave for good: /msg {STATUS_NICK} leave-private {room}"


async def _find_private_room(
    client: IrcClient, name: str
) -> schema.PrivateRoomInfo | None:
    """Find a room, which has a suffix if its name was already taken on this node."""
    rooms = await client.api.fetch(schema.PrivateRoomsRequest())
    exact = [room for room in rooms if room.room == name]
    # Anyone can send an invitation, so accepting one takes the room's exact name.
    suffixed = [
        room
        for room in rooms
        if room.room.startswith(f"{name}~")
        and room.state is schema.MembershipState.JOINED
    ]
    return next(iter(exact or suffixed), None)


async def _warn_of_private_namesake(client: IrcClient, name: str) -> None:
    """Warn a person who may have typed ``/join family``, to which clients add ``#``."""
    private = await _find_private_room(client, f"&{name[1:]}")
    if private is not None:
        client.output.notice(
            f"{name} is public, so everyone can read it. For the private room:"
            f" /join {private.room}",
            name,
        )


async def _create_private_room(client: IrcClient, name: str) -> str:
    created = await client.api.request(
        schema.CreateRoomRequest(room=name, private=True)
    )
    return created.room
