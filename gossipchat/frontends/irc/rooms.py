"""
Commands about rooms: who is in them, what is talked about, and which rules hold.

The rules themselves belong to the node, and all faces obey them: what a client wants is
put into words that the node takes, and what it refuses becomes a numeric.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from gossipchat.errors import GossipChatError, NotAdmittedError, UsageError
from gossipchat.frontends.irc.client import Call, Command, patiently
from gossipchat.frontends.irc.message import IrcRequest, Reply
from gossipchat.frontends.irc.network import IrcUser, Network
from gossipchat.node.api import (
    Room,
    User,
    any_room_name,
    casefold_name,
    matches,
    parse_mode_command,
    user_id,
)

NAMES_BYTES = 380
"""Of names in one line of NAMES."""

NOT_ADMITTED = {"b": "474", "i": "473", "k": "475", "l": "471"}

KINDS = ("say", "emote", "notice", "topic", "mode", "kick", "invite")
"""What makes a room known."""

LISTS = {
    "b": ("367", "368", "End of channel ban list"),
    "e": ("348", "349", "End of channel exception list"),
    "I": ("346", "347", "End of channel invite exception list"),
}

DOORS = {"k": "key", "i": "invitations", "s": "secrecy"}


def room_called(text: str) -> str | None:
    """The room that a client means by *text*; None: that is none."""
    try:
        return any_room_name(text) if text.startswith(("#", "&")) else None
    except UsageError:
        return None


def exists(call: Call, room: str) -> bool:
    """Whether anybody is in *room*, or has ever set a rule there."""
    network = call.network
    if room.startswith("&"):  # for its members alone
        return room in call.user.rooms or bool(network.private.view(call.user, room))
    return room in network.members or network.node.rules(room).created_ms is not None


def is_hidden(network: Network, room: str, user: IrcUser) -> bool:
    """Whether *room* is secret, and *user* not in it."""
    return network.node.rules(room).has("s") and room not in user.rooms


# --- JOIN and PART ------------------------------------------------------------


async def join(call: Call) -> None:
    """JOIN #ROOM,#ROOM KEY,KEY; ``0`` leaves all."""
    if call.params[0] == "0":
        for room in list(call.user.rooms):
            _part(call, room, None)
        return
    keys = call.params[1].split(",") if len(call.params) > 1 else []
    for place, name in enumerate(call.params[0].split(",")):
        if name:
            await _join(call, name, keys[place] if place < len(keys) else None)


async def _join(call: Call, name: str, key: str | None) -> None:
    network, user = call.network, call.user
    room = room_called(name)
    if room is None:
        call.reply("403", name[:64], "No such channel")
        return
    if room in user.rooms:
        return
    if room.startswith("&"):
        if not await _may_enter_private(call, room) or call.client.is_gone:
            return
    elif not exists(call, room):
        await _found(call, room)
        if call.client.is_gone:
            return
    try:
        user.session.join(room, key or None)
    except NotAdmittedError as refusal:
        call.reply(NOT_ADMITTED[refusal.mode], room, str(refusal))
        return
    except GossipChatError as refusal:
        call.reply("405", room, str(refusal))
        return
    network.enter(user, room)
    source = network.source(user.shown)
    others = [one for one in user.clients if one is not call.client]
    calls = [call, *(Call(one, IrcRequest("JOIN", (room,), {})) for one in others)]
    missed = {one: network.replay.missed(one.client, room) for one in calls}
    for one in calls:
        one.add(network.joining(one.client, source, user.shown, room))
    named = None
    for one in calls:
        await show_room(one, room)
        if room.startswith("&"):
            named = named or network.private.view(user, room)
        await network.replay.push(one, room, missed[one])
    if named is not None:
        network.private.entered(user, named)


async def _may_enter_private(call: Call, room: str) -> bool:
    """Take the invitation to *room*, or make it if this node has none of that name."""
    network, nick = call.network, call.user.session.nick
    node, view = network.node, network.private.view(call.user, room)
    try:
        if not call.user.is_proven:
            raise UsageError("Private rooms need an account: connect with one")
        if view is not None and view.state == "invited":
            await patiently(network, lambda: node.say(room, "", "join", nick, None))
        elif view is None and room not in node.private_rooms(None):
            await patiently(network, lambda: node.create_private_room(room, nick))
    except GossipChatError as refusal:
        call.reply("473", room, str(refusal))
        return False
    return True


async def _found(call: Call, room: str) -> None:
    """Who makes a room is its operator: by an entry, so that all nodes know."""
    node, nick = call.network.node, call.user.session.nick
    if await node.span(room, None, None, 1, False, KINDS):
        return  # people have talked there
    try:
        rules = f"+no {nick}"
        await patiently(call.network, lambda: node.say(room, rules, "mode", nick, None))
        await call.network.turn()  # until that is shown, to nobody
    except GossipChatError as problem:
        call.notice(f"{room} has no operator: {problem}")


async def show_room(call: Call, room: str) -> None:
    """What a client is told when it comes into *room*."""
    await tell_topic(call, room, is_asked=False)
    if "draft/read-marker" in call.client.capabilities:
        call.add(call.network.read_markers.reply(call.user, room, room))
    if "no-implicit-names" not in call.client.capabilities:
        tell_names(call, room)


def part(call: Call) -> None:
    """PART #ROOM,#ROOM :WHY."""
    reason = call.params[1] if len(call.params) > 1 else None
    for name in call.params[0].split(","):
        room = room_called(name)
        if room is None or not exists(call, room):
            call.reply("403", name[:64], "No such channel")
        elif room not in call.user.rooms:
            call.reply("442", room, "You're not on that channel")
        else:
            _part(call, room, reason)


def _part(call: Call, room: str, reason: str | None) -> None:
    user = call.user
    params = [room, reason] if reason else [room]
    user.tell(Reply(call.network.source(user.shown), "PART", params))
    call.network.leave(user, room)
    user.told.pop(room, None)
    user.session.part(room, reason[:150] if reason else None)


# --- NAMES, TOPIC and LIST ----------------------------------------------------


def names(call: Call) -> None:
    """NAMES #ROOM,#ROOM; without a room those of all that can be seen."""
    asked = call.params[0] if call.params else ""
    if not asked:
        for room in sorted(call.network.members):
            if not is_hidden(call.network, room, call.user):
                _names_of(call, room)
        call.reply("366", "*", "End of /NAMES list")
        return
    for name in asked.split(","):
        called = room_called(name)
        if called is not None and not is_hidden(call.network, called, call.user):
            _names_of(call, called)
    call.reply("366", asked, "End of /NAMES list")


def tell_names(call: Call, room: str) -> None:
    """Who is in *room*."""
    _names_of(call, room)
    call.reply("366", room, "End of /NAMES list")


def _names_of(call: Call, room: str) -> None:
    rules = call.network.node.rules(room)
    symbol = "@" if rules.has("s") else "="
    row = ""
    for name in _names(call, room):
        if row and len(row.encode()) + len(name.encode()) > NAMES_BYTES:
            call.reply("353", symbol, room, row)
            row = ""
        row = f"{row} {name}" if row else name
    if row:
        call.reply("353", symbol, room, row)


def _names(call: Call, room: str) -> Iterator[str]:
    network, capabilities = call.network, call.client.capabilities
    rules = network.node.rules(room)
    for user in network.in_room(room):
        signs = rules.ranks(user_id(user))
        signs = signs if "multi-prefix" in capabilities else signs[:1]
        has_host = "userhost-in-names" in capabilities
        yield signs + (network.source(user) if has_host else user.nick)


async def topic(call: Call) -> None:
    """TOPIC #ROOM asks for it, TOPIC #ROOM :TEXT sets it."""
    name = call.params[0]
    room = room_called(name)
    if room is None or not exists(call, room):
        call.reply("403", name[:64], "No such channel")
    elif room not in call.user.rooms:
        call.reply("442", room, "You're not on that channel")
    elif len(call.params) == 1:
        await tell_topic(call, room, is_asked=True)
    else:
        await say_rule(call, room, call.params[1], "topic")


async def tell_topic(call: Call, room: str, *, is_asked: bool) -> None:
    """What is talked about in *room*, and who said so."""
    lines = await call.network.node.span(room, None, None, 1, False, ["topic"])
    if lines and not call.network.is_topic(lines[0]) and not is_asked:
        return  # a newer one was told meanwhile
    brought = await call.network.node.topic(room) if room.startswith("&") else ""
    if brought and brought not in [line.text for line in lines]:
        call.reply("332", room, brought)  # by an invitation
    elif lines and lines[0].text:
        (line,) = lines
        source, _ = call.network.speaker(line.id.author, line.nick)
        call.reply("332", room, line.text)
        call.reply("333", room, source, str(line.wall_ms // 1000))
    elif is_asked:
        call.reply("331", room, "No topic is set")


async def list_(call: Call) -> None:
    """LIST, with names, masks (``*an1``, ``!*an1``) or numbers of users (``>2``)."""
    network = call.network
    asked = [one for one in (call.params[0] if call.params else "").split(",") if one]
    call.reply("321", "Channel", "Users  Name")
    for number, room in enumerate(await network.node.rooms(), 1):
        if number % 200 == 0:
            await network.turn()
        if room.name.startswith("&"):
            if exists(call, room.name) and _is_asked(room, asked):
                call.reply("322", room.name, str(room.users), room.topic)
        elif not is_hidden(network, room.name, call.user) and _is_asked(room, asked):
            users = str(len(network.members.get(room.name, ())))
            call.reply("322", room.name, users, room.topic)
    call.reply("323", "End of /LIST")


def _is_asked(room: Room, asked: list[str]) -> bool:
    names = []
    for one in asked:
        if one[0] in "<>" and one[1:].isascii() and one[1:].isdigit():
            limit = int(one[1:][:9])
            if not (room.users < limit if one[0] == "<" else room.users > limit):
                return False
        elif one[0] == "!" and len(one) > 1:
            if matches(one[1:], room.name):
                return False
        else:
            names.append(one)
    return not names or any(matches(one, room.name) for one in names)


# --- MODE ---------------------------------------------------------------------


async def mode(call: Call) -> None:
    """MODE #ROOM or MODE NICK, alone or with changes."""
    name = call.params[0]
    if not name.startswith(("#", "&")):
        _own_mode(call, name)
        return
    room = room_called(name)
    if room is None or not exists(call, room):
        call.reply("403", name[:64], "No such channel")
        return
    if len(call.params) == 1:
        _tell_modes(call, room)
        return
    letters, values = call.params[1], list(call.params[2:])
    if not values and letters.strip("+") in LISTS:
        _tell_list(call, room, letters.strip("+"))
        return
    await _change(call, room, letters, values)


def _tell_modes(call: Call, room: str) -> None:
    rules = call.network.node.rules(room)
    values = []
    for letter in "kl":
        if rules.has(letter):
            is_secret = letter == "k" and room not in call.user.rooms
            values.append("*" if is_secret else str(rules.value(letter)))
    call.reply("324", room, f"+{rules.flags}", *values)
    if rules.created_ms is not None:
        call.reply("329", room, str(rules.created_ms // 1000))


def _tell_list(call: Call, room: str, letter: str) -> None:
    number, end, text = LISTS[letter]
    for one in call.network.node.rules(room).masks(letter):
        call.reply(number, room, str(one.value), one.nick, str(one.wall_ms // 1000))
    call.reply(end, room, text)


async def _change(call: Call, room: str, letters: str, values: list[str]) -> None:
    """What can be done of it; the rest is answered one by one."""
    wanted: list[str] = []
    sign, given = "+", values
    for letter in letters:
        if letter in "+-":
            sign = letter
            continue
        needs = letter in "ovbeI" or (letter in "kl" and sign == "+")
        value = given.pop(0) if given and (needs or letter == "k") else ""
        if letter not in "beIklimnstov":
            call.reply("472", letter, "is unknown mode char to me")
        elif letter in LISTS and not value:
            _tell_list(call, room, letter)
        elif needs and not value:
            call.reply("696", room, letter, "*", "You must specify a value")
        elif not _is_fit(letter, value if needs else ""):
            call.reply("696", room, letter, "*", "That can be no value of this mode")
        elif letter not in "ov" or _is_member(call, room, value):
            wanted.append(f"{sign}{letter} {value if needs else ''}".strip())
    rules = call.network.node.rules(room)
    for one in wanted:
        (change,) = parse_mode_command(one)
        if change.mode in "imnst" and rules.has(change.mode) == change.on:
            wanted = [other for other in wanted if other != one]
    if not wanted:
        return
    marks = "".join(one.partition(" ")[0] for one in wanted)
    given = [one.partition(" ")[2] for one in wanted if " " in one]
    is_set = await say_rule(call, room, " ".join([marks, *given]), "mode")
    doors = ", ".join(what for letter, what in DOORS.items() if f"+{letter}" in marks)
    if is_set and doors:
        note = (
            f"Everybody with a node here can read {room}, {doors} or not; write"
            " secrets privately"
        )
        if "standard-replies" in call.client.capabilities:
            call.add(call.client.standard("NOTE", "MODE", "NOT_SECRET", room, note))
        else:
            call.notice(note)


def _is_fit(letter: str, value: str) -> bool:
    if letter == "l" and value:
        return value.isascii() and value.isdigit() and int(value[:9]) > 0
    return not any(map(str.isspace, value)) and len(value) <= 100


def _is_member(call: Call, room: str, nick: str) -> bool:
    """Whether *nick* is in *room*; the client is told if not."""
    if room.startswith("&"):
        return True  # members need not be here; the node knows them
    user = call.network.called(nick)
    if user is None:
        call.reply("401", nick, "No such nick")
    elif user_id(user) not in call.network.members.get(room, ()):
        call.reply("441", nick, room, "They aren't on that channel")
    else:
        return True
    return False


async def say_rule(call: Call, room: str, text: str, kind: str) -> bool:
    """Say it on the node; whether that was allowed. All in the room are told by it."""
    node, nick = call.network.node, call.user.session.nick
    try:
        say = partial(node.say, room, text, kind, nick, None)
        # what changes the members of a private room is told apart from its lines
        is_line = room[0] == "#" or kind == "topic"
        await (call.record(say) if is_line else patiently(call.network, say))
    except GossipChatError as refusal:
        call.reply("482", room, str(refusal).removeprefix(f"{room}: "))
        return False
    await call.network.turn()  # until all have been told
    return True


USER_MODES = "BiowT"


def _own_mode(call: Call, nick: str) -> None:
    user = call.user
    if casefold_name(nick) != casefold_name(user.shown.nick):
        is_known = call.network.called(nick) is not None
        call.reply(
            *(
                ("502", "Can't change mode for other users")
                if is_known
                else ("401", nick, "No such nick")
            )
        )
        return
    if len(call.params) == 1:
        call.reply("221", "+" + "".join(sorted(user.modes)))
        return
    done, sign, last = "", "+", ""
    for letter in call.params[1]:
        if letter in "+-":
            sign = letter
        elif letter not in USER_MODES:
            call.reply("501", "Unknown MODE flag")
        elif (sign == "+") != (letter in user.modes) and (sign, letter) != ("+", "o"):
            user.set_mode(letter, sign == "+")
            done += letter if sign == last else sign + letter
            last = sign
    if done:
        user.tell(
            Reply(call.network.source(user.shown), "MODE", [user.shown.nick, done])
        )


# --- KICK and INVITE ----------------------------------------------------------


async def kick(call: Call) -> None:
    """KICK #ROOM NICK,NICK :WHY."""
    rooms, nicks = call.params[0].split(","), call.params[1].split(",")
    rooms = rooms * len(nicks) if len(rooms) == 1 else rooms
    why = call.params[2] if len(call.params) > 2 else ""
    for name, nick in zip(rooms, nicks, strict=False):
        room = room_called(name)
        if room is None or not exists(call, room):
            call.reply("403", name[:64], "No such channel")
        elif room not in call.user.rooms:
            call.reply("442", room, "You're not on that channel")
        elif room[0] == "&" and casefold_name(nick) == casefold_name(
            call.user.shown.nick
        ):
            await say_rule(call, room, "", "leave")
        elif _is_member(call, room, nick):
            await say_rule(call, room, f"{nick} {why}".strip(), "kick")


async def invite(call: Call) -> None:
    """INVITE NICK #ROOM; alone it lists where one is invited to."""
    network, user = call.network, call.user
    if not call.params:
        private = [view.name for view in network.private.invitations(user)]
        for room in (*network.node.invitations(user.id), *private):
            call.reply("336", room)
        call.reply("337", "End of /INVITE list")
        return
    if len(call.params) < 2:
        call.reply("461", "INVITE", "Not enough parameters")
        return
    nick, name = call.params[:2]
    to = room_called(name)
    guest: User | None = network.called(nick)
    if to in user.told and to is not None:  # who is not here can be invited, too
        if await say_rule(call, to, " ".join([nick, *call.params[2:3]]), "invite"):
            call.reply("341", nick, to)
    elif guest is None:
        call.reply("401", nick, "No such nick")
    elif to is None or not exists(call, to):
        call.reply("403", name[:64], "No such channel")
    elif to not in user.rooms:
        call.reply("442", to, "You're not on that channel")
    elif user_id(guest) in network.members.get(to, ()):
        call.reply("443", guest.nick, to, "is already on channel")
    elif await say_rule(call, to, guest.nick, "invite"):
        call.reply("341", guest.nick, to)
        if guest.away is not None:
            call.reply("301", guest.nick, guest.away or "away")


COMMANDS = {
    "JOIN": Command(join, 1),
    "PART": Command(part, 1),
    "NAMES": Command(names),
    "TOPIC": Command(topic, 1),
    "LIST": Command(list_),
    "MODE": Command(mode, 1),
    "KICK": Command(kick, 2),
    "INVITE": Command(invite),
}
