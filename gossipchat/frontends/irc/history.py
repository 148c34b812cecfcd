"""
What was said before: CHATHISTORY for clients that ask, and lines pushed to the others.

A client without draft/chathistory gets what its user has missed when it comes back to a
room: the last lines that came here since, with their own times. What has been shown to
whom is kept by arrival, so lines that came late, after a split, are not missed either.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from gossipchat.errors import StoreError, UsageError
from gossipchat.frontends.irc.client import Call, Command, IrcClient
from gossipchat.frontends.irc.lines import Speech, iso_time, read_time, speech_of
from gossipchat.frontends.irc.message import Reply
from gossipchat.frontends.irc.network import PRIVATE, IrcUser, Network
from gossipchat.frontends.irc.rooms import room_called
from gossipchat.node.api import (
    ChatMessage,
    DirectConversation,
    EntryId,
    casefold_name,
    read_json,
    write_json,
)

log = Logger()

MAX_LINES = 100
"""Of one answer."""

TALK = ("say", "emote", "notice", "private")
EVENTS = (*TALK, "topic", "mode", "kick", "invite", "react", "tagmsg", "redact")
"""With draft/event-playback."""

Bound = EntryId | int | None


async def chathistory(call: Call) -> None:
    """CHATHISTORY LATEST, BEFORE, AFTER, AROUND, BETWEEN and TARGETS."""
    what, *rest = (call.params[0].upper(), *call.params[1:])
    wants = {
        "LATEST": 3,
        "BEFORE": 3,
        "AFTER": 3,
        "AROUND": 3,
        "BETWEEN": 4,
        "TARGETS": 3,
    }
    if what not in wants:
        call.fail("INVALID_PARAMS", what[:32], "Unknown command")
        return
    if len(rest) < wants[what]:
        call.fail("INVALID_PARAMS", what, "Insufficient parameters")
        return
    *bounds, limit = rest if what == "TARGETS" else rest[1:]
    read = [
        _bound(one) for one in bounds[: wants[what] - (1 if what == "TARGETS" else 2)]
    ]
    fitting = int if what == "TARGETS" else int | EntryId
    is_open = what == "LATEST" and bounds[0] == "*"
    if not is_open and not all(isinstance(one, fitting) for one in read):
        call.fail("INVALID_PARAMS", what, "Want timestamp=… or msgid=…")
        return
    most = int(limit[:6]) if limit.isascii() and limit.isdigit() else 0
    most = min(most, MAX_LINES) or MAX_LINES
    if what == "TARGETS":
        await _targets(call, read, most)
        return
    place = await place_called(call, rest[0])
    if place is None:
        call.fail("INVALID_TARGET", what, rest[0][:64], "You have no history there")
        return
    try:
        lines = await _page(call, what, place, read, most)
    except UsageError as problem:
        call.fail("MESSAGE_ERROR", what, rest[0], str(problem))
        return
    is_last = len(lines) < most
    if isinstance(place, DirectConversation):
        lines = [one for one in lines if one.wall_ms >= call.client.reads_from_ms]
    _send(call, rest[0], lines, is_last=is_last)


def _bound(text: str) -> EntryId | int | None:
    name, _, value = text.partition("=")
    if name == "timestamp":
        return read_time(value)
    if name == "msgid":
        try:
            return EntryId.parse(value)
        except UsageError:
            return None
    return None


async def place_called(call: Call, target: str) -> str | DirectConversation | None:
    """Where that is: a room that the user is in, or a conversation that they had."""
    if target.startswith(("#", "&")):
        room = room_called(target)
        return room if room in call.user.rooms else None
    return await conversation(call.network, call.user, target)


async def conversation(
    network: Network, me: IrcUser, nick: str
) -> DirectConversation | None:
    """What *me* and *nick* have written to each other."""
    own = me.session.nick
    other = network.called(nick)
    if other is not None:
        return DirectConversation(other.author, own, other.nick.partition("~")[0])
    had = await network.node.direct_conversations(own)
    return next(
        (one for one, _ in had if casefold_name(one.other_nick) == casefold_name(nick)),
        None,
    )


async def _page(
    call: Call,
    what: str,
    place: str | DirectConversation,
    bounds: Sequence[Bound],
    most: int,
) -> list[ChatMessage]:
    node = call.network.node
    kinds = EVENTS if "draft/event-playback" in call.client.capabilities else TALK
    first = bounds[0]

    async def span(after: Bound, before: Bound, oldest: bool) -> list[ChatMessage]:
        if isinstance(first, EntryId):
            return await node.span(place, after, before, most, oldest, kinds)
        lines = await node.span(place, after, before, most + MAX_LINES, oldest, kinds)
        times = [line.wall_ms for line in lines]
        size = _page_size(times if oldest else times[::-1], most)
        return lines[:size] if oldest else lines[-size:]

    if what in ("LATEST", "AFTER"):
        return await span(first, None, what == "AFTER")
    if what == "BEFORE":
        return await span(None, first, False)
    if what == "BETWEEN":
        if await _time_of(call, first) <= await _time_of(call, bounds[1]):
            return await span(first, bounds[1], True)
        return await span(bounds[1], first, False)
    # The line in the middle is never fetched by its id: it may be of any other place.
    earlier = await node.span(place, None, first, most // 2 + 1, False, kinds)
    start = earlier[-1].id if earlier else None
    later = await node.span(place, start, None, most, True, kinds)
    return [*earlier[len(earlier) > most // 2 :], *later][:most]


def _page_size(times: Sequence[int], most: int) -> int:
    """
    *most*, or more where the page would end inside a millisecond: a client that goes on
    from its last time would never get the rest of that.
    """
    while most < len(times) and times[most] == times[most - 1]:
        most += 1
    return most


async def _time_of(call: Call, bound: Bound) -> int:
    if bound is None or isinstance(bound, int):
        return (bound or 0) << 16
    line = await call.network.node.message(bound)
    if line is None:
        raise UsageError(f"{bound} is not here")
    return line.hlc


def _send(
    call: Call, target: str, lines: Sequence[ChatMessage], *, is_last: bool
) -> None:
    client, server = call.client, call.network.server
    name = client.next_batch()
    tags = {"draft/chathistory-end": ""} if is_last else {}
    if "batch" in client.capabilities:
        call.add(Reply(server, "BATCH", [f"+{name}", "chathistory", target], tags))
    for line in lines:
        speech = told(call.network, call.user, line)
        if speech is not None:
            speech.send(call.add, client, name)
    if "batch" in client.capabilities:
        call.add(Reply(server, "BATCH", [f"-{name}"]))


def told(network: Network, user: IrcUser, line: ChatMessage) -> Speech | None:
    """*line* as *user* sees it later."""
    if line.redacted:
        return None
    if line.room is None or not line.room.startswith("@"):
        return speech_of(network, line, str(line.room))
    is_own = line.id.author == network.node.key and line.nick == user.session.nick
    to = line.to if is_own else user.session.nick
    _, addressee = network.speaker(line.peer or network.node.key, to)
    return speech_of(network, line, addressee.nick if addressee else to)


async def _targets(call: Call, bounds: Sequence[Bound], most: int) -> None:
    """Rooms and users with which there is talk between two times."""
    low, high = sorted(bound for bound in bounds if isinstance(bound, int))
    network, user = call.network, call.user
    found = []
    for room in user.rooms:
        lines = await network.node.span(room, None, None, 1, False, TALK)
        found += [(line.wall_ms, room) for line in lines]
    for one, last_ms in await network.node.direct_conversations(user.session.nick):
        if last_ms >= call.client.reads_from_ms:
            found.append((last_ms, one.other_nick))
    client, server, name = call.client, network.server, call.client.next_batch()
    some = sorted(one for one in found if low < one[0] < high)
    del some[_page_size([last_ms for last_ms, _ in some], most) :]
    if "batch" in client.capabilities:
        call.add(Reply(server, "BATCH", [f"+{name}", "draft/chathistory-targets"]))
    for last_ms, target in some:
        params = ["TARGETS", target, iso_time(last_ms)]
        call.add(Reply(server, "CHATHISTORY", params, {"batch": name}))
    if "batch" in client.capabilities:
        call.add(Reply(server, "BATCH", [f"-{name}"]))


# --- What is pushed -----------------------------------------------------------

PUSHED = 50
"""Lines of a room that a client gets when it joins."""

MAX_SEEN = 2_000
"""Users of whom it is known what they have seen."""
MAX_SEEN_ROOMS = 256
"""Of each of them."""


class Missed(NamedTuple):
    """The arrival numbers between which a client was not there."""

    after: int
    """0: it has never been."""
    until: int


class Replay:
    """
    What each user of this node has been shown by IRC.

    Args:
        path: where that is kept between two starts; None: nowhere.
    """

    def __init__(self, network: Network, path: Path | None) -> None:
        self._network = network
        self._path = path
        self._seen: dict[str, dict[str, int]] = {}
        """By ``_names``: of each room, the arrival number of the last line shown."""
        self.newest = 0
        """The greatest arrival number so far."""
        self._at_start = 0
        """The same before any client came; the first may be faster than the disk."""
        kept = read_json(path)
        if isinstance(kept, dict):
            self._seen = _numbers(kept.get("seen"))
            network.read_markers.times = _numbers(kept.get("read"))

    def start(self) -> Deferred[None]:
        """Learn where arrival numbers go on."""

        def told(lines: list[ChatMessage]) -> None:
            self._at_start = max((line.n for line in lines), default=0)
            self.newest = max(self.newest, self._at_start)

        return self._network.node.messages(None, None, 1).addCallback(told)

    def note(self, client: IrcClient) -> None:
        """Remember how far *client* has been shown its rooms and private messages."""
        if client.user is None:
            return
        last = self.newest if client.read_until is None else client.read_until
        for name in _names(client):
            seen = self._seen[name] = self._seen.pop(name, {})  # the latest goes last
            for place in (*client.user.rooms, PRIVATE):
                seen.pop(place, None)
                seen[place] = last
            for held, most in ((seen, MAX_SEEN_ROOMS), (self._seen, MAX_SEEN)):
                while len(held) > most:
                    del held[next(iter(held))]

    def missed(self, client: IrcClient, place: str) -> Missed:
        """What *client* lacks of *place*, which it hears from this moment on."""
        seen = (self._seen.get(name, {}).get(place, 0) for name in _names(client))
        return Missed(max(seen), self.newest)

    def keep(self) -> None:
        """Write it down, of those who are here as well: the node may be killed."""
        for user in self._network.own.values():
            for client in user.clients:
                self.note(client)
        if self._path is not None:
            read = self._network.read_markers.times
            try:
                write_json(self._path, {"seen": self._seen, "read": read})
            except StoreError as problem:
                log.warn("what IRC clients have seen is lost: {why}", why=str(problem))

    async def push(self, call: Call, room: str, missed: Missed) -> None:
        """Send what was *missed* in *room*, unless the client asks for that itself."""
        if "draft/chathistory" in call.client.capabilities or "B" in call.user.modes:
            return
        node = self._network.node
        lines = await node.span(room, None, None, PUSHED + 1, False, TALK)
        if missed.after:  # what came after a split stands anywhere in the order
            lines += await node.messages(room, missed.after, 4 * PUSHED)
        self._push(call, room, lines, missed)

    async def push_private(self, call: Call, missed: Missed) -> None:
        """The same of what was written to the user alone."""
        if "draft/chathistory" in call.client.capabilities:
            return
        lines: list[ChatMessage] = []
        node = self._network.node
        for one, _ in (await node.direct_conversations(call.user.session.nick))[
            -PUSHED:
        ]:
            lines += [
                line
                for line in await node.span(one, None, None, PUSHED + 1, False, TALK)
                if line.nick != one.nick and line.wall_ms >= call.client.reads_from_ms
            ]
        self._push(call, call.client.shown_nick, lines, missed)

    def _push(
        self, call: Call, to: str, lines: list[ChatMessage], missed: Missed
    ) -> None:
        until = max(missed.until, self._at_start)
        new = {
            (line.hlc, line.id): line
            for line in lines
            if missed.after < line.n <= until and line.kind in TALK
        }
        if missed.after and len(new) > PUSHED:
            text = (
                f"You missed more than these {PUSHED} lines: see `gossipchat history`"
            )
            call.add(Reply(self._network.server, "NOTICE", [to, text]))
        for place in sorted(new)[-PUSHED:]:
            speech = told(self._network, call.user, new[place])
            if speech is not None:
                speech.send(call.add, call.client)


def _names(client: IrcClient) -> list[str]:
    """
    Under which names *client* may come back: its account, or else its first nick or its
    last one, for clients differ in that.
    """
    last = client.shown_nick.partition("~")[0]
    names = [client.account] if client.account else [client.nick, last]
    return [f"{casefold_name(name)}@{client.device}" for name in names]


def _numbers(found: object) -> dict[str, dict[str, int]]:
    """Of each name some numbers, as far as *found* is that."""
    if not isinstance(found, dict):
        return {}
    return {
        str(name): {str(key): n for key, n in held.items() if type(n) is int}
        for name, held in found.items()
        if isinstance(held, dict)
    }


COMMANDS = {"CHATHISTORY": Command(chathistory, 1, capability="draft/chathistory")}
