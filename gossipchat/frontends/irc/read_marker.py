"""
How far a user has read (MARKREAD): one mark for all faces of the node.

Clients mark a time, the node an arrival number. What a client marks counts on the page
and in the terminal, too, and the other way round.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from gossipchat.frontends.irc.client import Call, Command
from gossipchat.frontends.irc.lines import iso_time, read_time
from gossipchat.frontends.irc.message import Reply
from gossipchat.frontends.irc.rooms import room_called
from gossipchat.node.api import ChatMessage, ReadMark, casefold_name

if TYPE_CHECKING:
    from gossipchat.frontends.irc.network import IrcUser, Network

CAPABILITY = "draft/read-marker"

MAX_USERS = 1_000
MAX_MARKS = 1_000
"""Of one user."""


class ReadMarkers:
    """The times that users have marked, by account and room or nick."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.times: dict[str, dict[str, int]] = {}
        """Wall times in milliseconds; kept with what clients have seen."""

    def start(self) -> None:
        """Hear of what other faces mark."""
        self._network.watch(self._network.node.read_marks.watch(self._marked))

    def put(self, user: IrcUser, place: str, wall_ms: int) -> bool:
        """Mark *place*, unless it is marked further; whether it was."""
        account = user.id.account
        marks = self.times.pop(account, {})
        self.times[account] = marks  # the latest goes last
        if marks.get(place, -1) >= wall_ms:
            return False
        marks[place] = wall_ms
        for held, most in ((marks, MAX_MARKS), (self.times, MAX_USERS)):
            if len(held) > most:
                del held[next(iter(held))]
        return True

    def reply(self, user: IrcUser, place: str, shown: str) -> Reply:
        """What clients are told of the mark in *place*."""
        wall_ms = self.times.get(user.id.account, {}).get(place)
        told = "*" if wall_ms is None else f"timestamp={iso_time(wall_ms)}"
        return Reply(self._network.server, "MARKREAD", [shown, told])

    def _marked(self, mark: ReadMark) -> None:
        """Another face has marked something."""
        for user in self._network.own.values():
            if user.id.account == mark.account:
                Deferred.fromCoroutine(self._follow(user, mark))

    async def _follow(self, user: IrcUser, mark: ReadMark) -> None:
        lines: list[ChatMessage] = await self._network.node.messages(
            mark.room, mark.n - 1, 1
        )
        place = mark.room.removeprefix("@")
        if lines and lines[0].n == mark.n and self.put(user, place, lines[0].wall_ms):
            user.tell(self.reply(user, place, place), CAPABILITY)


async def markread(call: Call) -> None:
    """MARKREAD TARGET [timestamp=TIME]."""
    if not call.params:
        call.fail("NEED_MORE_PARAMS", "Missing parameters")
        return
    network, user, shown = call.network, call.user, call.params[0]
    markers = network.read_markers
    place = room_called(shown) or casefold_name(shown)
    if len(call.params) == 1:
        call.add(markers.reply(user, place, shown))
        return
    name, _, value = call.params[1].partition("=")
    wall_ms = read_time(value) if name == "timestamp" else None
    if wall_ms is None:
        call.fail("INVALID_PARAMS", shown, "Want timestamp=YYYY-MM-DDThh:mm:ss.sssZ")
        return
    if not markers.put(user, place, wall_ms):
        call.add(markers.reply(user, place, shown))
        return
    user.tell(markers.reply(user, place, shown), CAPABILITY)
    if place.startswith("#") or place in user.rooms:
        read = await network.node.span(place, None, wall_ms + 1, 1, False, ("say",))
        for line in read:
            network.node.read_marks.mark_read(user.id.account, place, line.n)


COMMANDS = {"MARKREAD": Command(markread, capability=CAPABILITY)}
