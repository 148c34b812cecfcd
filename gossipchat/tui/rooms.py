"""
The rooms that a full-screen terminal has open: what was said in each, in the one order
that all nodes show, what is unread, and how far one's own lines have got.

It knows no screen; ``rows.py`` says how it looks.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from msgspec import Struct, field

from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import escape_controls
from gossipchat.tui.view import (
    EDITED,
    REACTED,
    NewsNote,
    PendingRequest,
    PendingRequests,
    UsersView,
    place_of_line,
    place_of_user,
    receipt_text,
    user_of,
)

PAGE_LINES = 100
"""Fetched at once, when a room is opened and whenever the user scrolls beyond."""

MAX_LINES = 600
"""Of one room in memory; those farthest from what is looked at are forgotten."""

WITH_KEYS = 10
"""Rooms that Alt-1 to Alt-0 go to."""

MAX_ROOMS = 200
"""Open at once. What is said in others is there when the user goes there."""

MAX_FORMER = 8
"""Earlier nicks in one conversation: the node reads no more rooms at once."""

MAX_UNCONFIRMED = 1000
"""Own lines of which it is followed how far they get."""

SAID_LATER = 1 << 64
"""In the place of a hybrid time: behind all that was said."""

ABOUT_OTHERS = ("edit", "redact", "react", "hide")
"""Kinds that change a line, and are seen there."""

Key = tuple[int, str, int, int, int]
"""
Where something stands in a room: the hybrid time, author, epoch and number of a line,
by which all nodes sort; then 0, or for notes of this terminal their count behind it.
"""


Row = list[tuple[str, str]]
"""One row of a screen: pieces of text, each with the name of its style."""


NOWHERE: Key = (0, "", 0, 0, 0)
"""Before all that was said."""


class Drawn(NamedTuple):
    """An entry's rows on a screen of so many *columns*, seen on the day *today*."""

    columns: int
    today: str
    day: str
    """When it was said; empty: on that day."""
    rows: list[Row]


class RoomEntry(Struct, eq=False):
    """What is shown in a room: somebody's line, or a note of this terminal."""

    key: Key
    line: JsonObject = field(default_factory=dict)
    """Empty for a note."""
    note: str = ""
    problem: bool = False
    """Whether the note is about something that went wrong."""
    reached: str = ""
    """Of an own line: ``…`` while it is written, then who has it: ``7/9``, ``✓``."""
    drawn: Drawn | None = None
    """How it looked last."""


def _key_of(entry: RoomEntry) -> Key:
    return entry.key


class OpenRoom(Struct, eq=False):
    """One room, or a private conversation (``@bert``)."""

    name: str
    number: int
    """By which the user goes there, as long as it is open."""
    entries: list[RoomEntry] = field(default_factory=list)
    topic: str = ""
    readers: int = 0
    """How many can read it, if it is a private room of the user."""
    unread: int = 0
    calls: int = 0
    """Those of the unread that are private or name the user."""
    counted: int = 0
    """The arrival number up to which the node has counted the unread."""
    counted_here: deque[int] = field(default_factory=lambda: deque(maxlen=PAGE_LINES))
    """Arrival numbers of the last unread lines: they may overtake the node's count."""
    peer: str | None = None
    """Of a conversation: the other node."""
    former: tuple[str, ...] = ()
    """Its names before the other one took new nicks; the node has lines under each."""
    newest: int = 0
    """The greatest arrival number of its lines that are known."""
    mark: int = 0
    """The arrival number up to which the user has read, here or in another program."""
    read_until: int | None = None
    """Lines with greater arrival numbers are new to the user; None: none is."""
    is_loaded: bool = False
    has_older: bool = True
    has_newer: bool = False
    """Lines that are not in memory, on either side."""
    bottom: tuple[Key, int] | None = None
    """The last row that is seen: of which entry, and which of its rows. None: the
    newest, whatever comes."""
    wanted: Key | None = None
    """A line that was searched for; it stays in the middle until the user scrolls."""
    draft: str = ""
    """What was being typed when the user went elsewhere."""
    page: PendingRequest | None = None

    def lines(self) -> Iterator[RoomEntry]:
        """What people said, the newest first."""
        return (one for one in reversed(self.entries) if one.line)

    def find(self, key: Key) -> RoomEntry | None:
        """What stands there."""
        at = bisect_left(self.entries, key, key=_key_of)
        found = self.entries[at : at + 1]
        return found[0] if found and found[0].key == key else None

    def put(self, entry: RoomEntry) -> None:
        """Put *entry* where it belongs, in the place of what stood there."""
        at = bisect_left(self.entries, entry.key, key=_key_of)
        is_there = at < len(self.entries) and self.entries[at].key == entry.key
        self.entries[at : at + is_there] = [entry]

    def remove(self, entry: RoomEntry) -> None:
        """Take *entry* out, if it is there."""
        if self.find(entry.key) is entry:
            self.entries.remove(entry)

    def note(self, text: str, problem: bool = False) -> None:
        """Show *text* behind all that was said until now."""
        at = bisect_left(self.entries, (SAID_LATER, "", 0, 0, 0), key=_key_of)
        news = text if isinstance(text, NewsNote) else None
        while news and at and news.is_overtaken_by(self.entries[at - 1].line):
            at -= 1
        last = self.entries[at - 1] if at else RoomEntry(NOWHERE)
        if news and (both := news.together_with(last.note)):
            last.note, last.drawn = both, None
            return
        key = (*last.key[:4], last.key[4] + 1)
        self.put(RoomEntry(key, note=text, problem=problem))


def _urgency(room: OpenRoom) -> tuple[bool, bool, int]:
    return room.name[0] == "@", room.calls > 0, -room.number


class OpenRooms:
    """
    All that are open, in the order of their numbers, and the one that is looked at.

    Args:
        requests: brings what a room lacks.
        users: knows who the user is; their lines are never unread.
    """

    def __init__(self, requests: PendingRequests, users: UsersView) -> None:
        self._users = users
        self.all: dict[str, OpenRoom] = {}
        self.current = OpenRoom("", 0)
        self.is_watched = True
        """Whether somebody looks at the screen, as far as the terminal tells."""
        self.alerts: list[JsonObject] = []
        """Lines that call for the user, who does not see them."""
        self._requests = requests
        self._new_topics = 0
        """How many have come since the node last said which ones count."""
        self._readers: dict[str, int] = {}
        self._left: set[str] = set()
        """Rooms that the user has closed."""
        self._before: list[str] = []
        """Where the user was before they followed the news."""
        self._unconfirmed: dict[tuple[int, int], RoomEntry] = {}
        """Own lines that not everybody has, by epoch and number."""
        self.last_said: RoomEntry | None = None
        """The own line that came last."""
        self._called: dict[str, list[int]] = {}
        """Arrival numbers of earlier lines that name the user, by room."""
        self._count = 0

    # --- going from room to room ----------------------------------------------

    @property
    def me(self) -> tuple[str, str]:
        """The user's node and nick."""
        return self._users.me

    @property
    def room(self) -> str:
        """The name of the room that is looked at."""
        return self.current.name

    def open(self, name: str) -> None:
        """Look into the room *name*."""
        self.leave_alone()
        self.current = room = self.all.get(name) or self._added(name)
        if not room.is_loaded:
            self._load(room)
        self.seen()

    def close(self, name: str) -> None:
        """Have the room *name* no longer among those that are open."""
        room = self.all.pop(name, None)
        if room is None:
            return
        self._requests.drop(room.page)
        self._left.add(name)
        if room is self.current:
            self.current = OpenRoom("", 0)
            self.open(next(iter(self.all), name))

    def _added(self, name: str) -> OpenRoom:
        self._left.discard(name)
        taken = {room.number for room in self.all.values()}
        number = next(n for n in range(1, len(taken) + 2) if n not in taken)
        room = OpenRoom(name, number, readers=self._readers.get(name, 0))
        self.all[name] = room
        self.all = dict(sorted(self.all.items(), key=lambda item: item[1].number))
        return room

    def readers_changed(self, told: JsonObject) -> None:
        """The node has *told* of a private room; it opens unless many are open."""
        name, readers = told["room"], len(told["members"])
        self._readers[name] = readers
        if name in self.all:
            self.all[name].readers = readers
        elif readers and len(self.all) < WITH_KEYS and name not in self._left:
            self._added(name)
        if told["state"] == "invited":
            self._ask_for_topics()

    def user_changed(self, was: JsonObject | None, user: JsonObject) -> None:
        """A conversation follows a new nick; the old one is free for others."""
        name = place_of_user(user)
        if before := self._once_called(_marked_as(name)) or self._once_called(name):
            taken = name, _marked_as(name)
            before.former = tuple(one for one in before.former if one not in taken)
        room = self.all.get(place_of_user(was)) if was else None
        if room is None or room.peer != user["id"] or room.name == name:
            return
        if twin := self.all.pop(name, None):  # a line was faster than the news
            self._requests.drop(twin.page)
            room.unread, room.calls = room.unread + twin.unread, room.calls + twin.calls
            room.newest = max(room.newest, twin.newest)
            self.current = room if twin is self.current else self.current
        room.name, room.former = name, (*room.former, room.name)[-MAX_FORMER:]
        self.all = {one.name: one for one in self.all.values()}
        if room.is_loaded or room is self.current:
            self._load(room)

    def _once_called(self, name: str) -> OpenRoom | None:
        return next((one for one in self.all.values() if name in one.former), None)

    def numbered(self, number: int) -> OpenRoom | None:
        """The room with that number."""
        return next((one for one in self.all.values() if one.number == number), None)

    def next_with_news(self) -> str | None:
        """
        Where something is unread: private lines and mentions first. When all is read,
        where the user was before; None: nowhere else.
        """
        unread = [room for room in self.all.values() if room.unread]
        if unread:
            if not self._before:
                self._before.append(self.room)
            return max(unread, key=_urgency).name
        back = self._before.pop() if self._before else None
        return back if back in self.all and back != self.room else None

    def neighbour(self, step: int) -> str:
        """The room *step* places further, around the ends."""
        names = list(self.all)
        return names[(names.index(self.room) + step) % len(names)]

    def leave_alone(self) -> None:
        """The user looks away: what comes from now on is new to them."""
        room = self.current
        if not room.unread:
            room.read_until = room.newest

    def seen(self) -> None:
        """The user sees the end of the room, if they look."""
        room = self.current
        if not self.is_watched or room.bottom is not None or room.has_newer:
            return
        room.unread = room.calls = 0
        if room.newest > room.mark:
            room.mark = room.newest
            problem = "what you read is not kept"
            for name in (room.name, *room.former):
                self._requests.ask("read", problem, room=_marked_as(name), n=room.mark)

    def called(self, line: JsonObject) -> list[str]:
        """*line*, said before this terminal was started, may name the user."""
        if "muted" not in line and self.names_me(line):
            self._called.setdefault(line["room"], []).append(line["n"])
        return []

    def marked(self, mark: JsonObject) -> list[str]:
        """
        The user has read a room so far, perhaps in another program. At the start the
        node tells all of them, and what is unread.
        """
        name, n = mark["room"], mark["n"]
        room, unread = self.all.get(name), mark.get("unread", 0)
        named = sum(number > n for number in self._called.get(name, ()))
        calls = unread if name[0] == "@" else min(named, unread)
        if room is None:
            if self._once_called(name):
                return []
            if not (unread and (n or calls)) or len(self.all) >= MAX_ROOMS:
                return []
            room = self._added(name)
        if "unread" in mark and not room.former:  # the node counts each nick apart
            room.counted = mark["newest"]
            room.newest = max(room.newest, room.counted)
            unread += sum(
                one > max(room.counted, room.mark) for one in room.counted_here
            )
            room.unread, room.calls = unread, max(calls, min(room.calls, unread))
            room.read_until = n if unread and n else room.read_until
        elif n >= room.newest:
            room.unread = room.calls = 0
        room.mark = max(room.mark, n)
        return []

    # --- what is said -----------------------------------------------------------

    def said(self, line: JsonObject) -> list[str]:
        """*line* was said just now, in any room."""
        name = place_of_line(line)
        if not name or line.get("muted", name) != name:
            return []
        room = self.all.get(name)
        if room is None and (renamed := self._once_called(name)):
            room = renamed if renamed.peer == line.get("peer") else None
        if line["kind"] == "void":
            if room is not None and (shown := room.find(key_of(line))):
                room.remove(shown)
            return []
        if room is None:
            if "muted" in line or not self._opens_itself(line):
                return []
            room = self._added(name)
        room.newest, room.peer = max(room.newest, line["n"]), line.get("peer")
        if line["kind"] in ABOUT_OTHERS:
            self._look_again(room, line.get("target"))
            return []
        if line["kind"] == "topic":
            self._ask_for_topics()
        if room.is_loaded and not room.has_newer:
            self._insert(room, line, is_news=True)
            self._forget(room, keep_newest=room.bottom is None)
        else:  # it comes with a page
            self._replace_written(RoomEntry(key_of(line), line), is_news=True)
        is_news = line["kind"] in EDITED and "muted" not in line
        if is_news and user_of(line) != self.me:
            self._count_unread(room, line)
        return []

    def _ask_for_topics(self) -> None:
        """After a split the topic that comes last need not be the one that counts."""

        def told(room: JsonObject) -> list[str]:
            if room["room"] in self.all:
                self.all[room["room"]].topic = room["topic"]
            return []

        def ended(_: JsonObject) -> list[str]:
            came, self._new_topics = self._new_topics, 0
            if came > 1:
                self._ask_for_topics()
            return []

        self._new_topics += 1
        if self._new_topics == 1:
            self._requests.fetch("rooms", "the topic is unknown", told, ended)

    def _opens_itself(self, line: JsonObject) -> bool:
        """
        Whether the user is to see that something is said in a room that is not open.
        Every node has every room, and some are large: so whoever calls the user is
        shown, and others while there are keys that go to their rooms.
        """
        if self._calls(line):
            return len(self.all) < MAX_ROOMS
        return len(self.all) < WITH_KEYS and line["room"] not in self._left

    def _calls(self, line: JsonObject) -> bool:
        """Whether *line* is for the user: private, or with their name in it."""
        return line["room"][:1] == "@" or self.names_me(line)

    def _insert(self, room: OpenRoom, line: JsonObject, is_news: bool = False) -> None:
        key = key_of(line)
        known = room.find(key)
        entry = RoomEntry(key, line, reached=known.reached if known else "")
        self._replace_written(entry, is_news)
        is_above = bool(room.entries) and room.entries[-1].key > key
        room.put(entry)
        if is_news and known is None and line["late"] and is_above:
            self._tell_late(room)

    def _replace_written(self, entry: RoomEntry, is_news: bool) -> None:
        """If *entry* is an own line, what was shown while it was written goes."""
        place = entry.key[2:4]
        own = self._unconfirmed.get(place)
        if own is not None and entry.line["author"] == self.me[0]:
            entry.reached = own.reached
            self._remove(own)
            self._follow(place, entry)
        elif is_news and user_of(entry.line) == self.me:
            self._follow(place, entry)

    def _tell_late(self, room: OpenRoom) -> None:
        """Say that something came above what was last."""
        last = room.entries[-1]
        count = re.match(r"-- (\d+) lines? came late, above", last.note)
        if count is None:
            room.note("-- 1 line came late, above")
        else:
            last.note = f"-- {int(count[1]) + 1} lines came late, above"
            last.drawn = None

    def _count_unread(self, room: OpenRoom, line: JsonObject) -> None:
        is_read = room is self.current and room.bottom is None and self.is_watched
        calls = self._calls(line)
        if calls and not (room is self.current and self.is_watched):
            self.alerts.append(line)
        if is_read:
            return
        if not room.unread and room.read_until is None:
            room.read_until = line["n"] - 1
        if line["n"] > room.counted:
            room.unread += 1
            room.counted_here.append(line["n"])
        room.calls = min(room.calls + calls, room.unread)

    def is_own(self, line: JsonObject) -> bool:
        """Whether the user said *line*, perhaps under an earlier nick."""
        return user_of(line) in (self.me, *self._users.former)

    def names_me(self, line: JsonObject) -> bool:
        """Whether somebody else says the user's nick."""
        nick = re.escape(self.me[1])
        words = line.get("edited") or line["text"]
        found = re.search(rf"(?<!\w){nick}(?!\w)", words, re.IGNORECASE)
        return found is not None and user_of(line) != self.me

    def _look_again(self, room: OpenRoom, target: str | None) -> None:
        """Something was done to the line *target*: get it as it is now."""
        behind = None
        for entry in room.lines():
            if entry.line["id"] == target:
                self._fetch(room, 1, lambda _: None, before=behind)
                return
            behind = entry.line["id"] or behind

    # --- what is said here ------------------------------------------------------

    def place_to_speak(self) -> str:
        """
        The room that is looked at. If that is ``@bob``, and all its lines are with one
        of several Bobs, the user is taken to the conversation with that one.
        """
        old = self.current
        places = {place_of_line(one.line) for one in old.lines() if one.line["id"]}
        if len(places) == 1 and (exact := places.pop()).startswith(f"{old.name}@"):
            self.open(exact)
            self.close(old.name)
        return self.room

    def writing(self, name: str, kind: str, text: str, time: str) -> RoomEntry:
        """The user says *text*; it is shown at once, at the end."""
        self._count += 1
        key = (SAID_LATER, "", 0, self._count, 0)
        _, nick = self.me
        line = {"room": name, "nick": nick, "kind": kind, "text": text, "time": time}
        entry = RoomEntry(key, {**line, "id": "", "n": 0, "late": False}, reached="…")
        if name in self.all:
            self.all[name].put(entry)
        return entry

    def written(self, entry: RoomEntry, answer: JsonObject) -> None:
        """What was shown as *entry* is on disk."""
        place = int(answer["epoch"]), int(answer["seq"])
        if place in self._unconfirmed:  # the line came first
            self._remove(entry)
        else:
            entry.reached, entry.drawn = "", None
            self._follow(place, entry)

    def _follow(self, place: tuple[int, int], entry: RoomEntry) -> None:
        self.last_said = self._unconfirmed[place] = entry
        if len(self._unconfirmed) > MAX_UNCONFIRMED:
            del self._unconfirmed[next(iter(self._unconfirmed))]

    def not_written(self, entry: RoomEntry) -> None:
        """What was shown as *entry* is refused."""
        self._remove(entry)

    def _remove(self, entry: RoomEntry) -> None:
        name = place_of_line(entry.line)
        if room := self.all.get(name) or self._once_called(name):
            room.remove(entry)

    def reached(self, receipt: JsonObject) -> list[str]:
        """An own line, and with it all that were said before, got so far."""
        _, epoch, seq = receipt["id"].split("/")
        is_alone = receipt["members"] == 1
        text = "only here" if is_alone else receipt_text(receipt)
        has_all = len(receipt["have"]) >= receipt["of"] and not is_alone
        for place, entry in list(self._unconfirmed.items()):
            room = entry.line["room"]
            if receipt.get("room") != (room if room[0] == "&" else None):
                continue  # other nodes were counted
            if place[0] == int(epoch) and place[1] <= int(seq):
                entry.reached, entry.drawn = "✓" if has_all else text, None
                if has_all:
                    del self._unconfirmed[place]
        return []

    @property
    def last_unconfirmed(self) -> str | None:
        """The id of the newest own line that not everybody has."""
        lines = (one.line for one in reversed(self._unconfirmed.values()))
        return next((str(line["id"]) for line in lines if line["id"]), None)

    def last_own(self, author: str, nick: str) -> JsonObject | None:
        """What the user said last here."""
        for line in self._here(EDITED):
            if user_of(line) == (author, nick) and not line.get("redacted"):
                return line
        return None

    def last_of(self, nick: str) -> JsonObject | None:
        """What *nick* said last here, or anybody if that is empty."""
        for line in self._here(REACTED):
            if nick in ("", line["nick"], line.get("display_nick")):
                return line
        return None

    def _here(self, kinds: Sequence[str]) -> Iterator[JsonObject]:
        """Lines of *kinds* in the room that is looked at, the newest first."""
        for entry in self.current.lines():
            if entry.line["id"] and entry.line["kind"] in kinds:
                yield entry.line

    # --- what was said before -----------------------------------------------------

    def load_anew(self) -> None:
        """Somebody was muted, or is no longer: all rooms look different."""
        for room in self.all.values():
            room.is_loaded = False
        self._load(self.current)

    def _load(self, room: OpenRoom) -> None:
        """Fetch the newest page of *room*."""
        self._requests.drop(room.page)
        kept = (SAID_LATER, NOWHERE[0])
        room.entries = [one for one in room.entries if one.key[0] in kept]
        room.is_loaded, room.has_older, room.has_newer = True, True, False
        room.bottom = None
        came = self._older_came(room)

        def first_came(count: int) -> None:
            came(count)
            early = [one for one in room.entries if one.key[:4] == NOWHERE[:4]]
            for entry in early:  # they were told before there was anything
                room.remove(entry)
                room.note(entry.note, entry.problem)

        room.page = self._fetch(room, PAGE_LINES, first_came)

    def load_older(self) -> None:
        """The user comes near the first line in memory."""
        room = self.current
        if not room.has_older or room.page is not None:
            return
        first = next((e.line for e in room.entries if e.line and e.line["id"]), None)
        if first is not None:
            came = self._older_came(room)
            room.page = self._fetch(room, PAGE_LINES, came, before=first["id"])

    def load_newer(self) -> None:
        """The user comes near the last line in memory, and others follow it."""
        room = self.current
        if not room.has_newer or room.page is not None:
            return
        last = next((one.line for one in room.lines() if one.line["id"]), None)

        def came(count: int) -> None:
            room.page = None
            room.has_newer = count >= PAGE_LINES
            self._forget(room, keep_newest=True)

        if last is not None:
            room.page = self._fetch(room, PAGE_LINES, came, after=last["id"])

    def go_to(self, line: JsonObject) -> None:
        """Look at *line*, which may have been said long ago."""
        room, key = self.current, key_of(line)
        if room.find(key) is None:
            self._requests.drop(room.page)
            room.entries, room.has_newer, room.has_older = [], True, True
            room.page = None
            self._insert(room, line)
            self.load_newer()
            room.page = None
            self.load_older()
        room.wanted, room.bottom = key, (key, 0)

    def to_the_end(self) -> None:
        """Look at the newest lines."""
        if self.current.has_newer:
            self._load(self.current)
        self.current.bottom = self.current.wanted = None
        self.seen()

    def _older_came(self, room: OpenRoom) -> Callable[[int], None]:
        def came(count: int) -> None:
            room.page = None
            room.has_older = count >= PAGE_LINES
            self._forget(room, keep_newest=room.bottom is None)

        return came

    def _fetch(
        self,
        room: OpenRoom,
        limit: int,
        came: Callable[[int], None],
        **side: str | None,
    ) -> PendingRequest:
        """Get *limit* lines; *came* is told how many there were."""
        ids: list[str] = []
        is_all_muted = True

        def item(line: JsonObject) -> list[str]:
            nonlocal is_all_muted
            ids.append(line["id"])
            if line.get("muted", room.name) == room.name:
                is_all_muted = False
                room.newest = max(room.newest, line["n"])
                room.peer = room.peer or line.get("peer")
                self._insert(room, line)
            return []

        def end(_: JsonObject) -> list[str]:
            if is_all_muted and len(ids) >= PAGE_LINES:
                on = {"after": ids[-1]} if "after" in side else {"before": ids[0]}
                room.page = self._fetch(room, limit, came, **on)
            else:
                came(len(ids))
            return []

        fields: JsonObject = {
            "room": room.name,
            "limit": limit,
            "display": True,
            **side,
        }
        if room.former:
            fields["extra_rooms"] = room.former
        problem = f"what was said in {escape_controls(room.name)} is missing"
        return self._requests.fetch("history", problem, item, end, **fields)

    def _forget(self, room: OpenRoom, keep_newest: bool) -> None:
        """Keep no more of *room* than is looked at soon."""
        too_many = len(room.entries) - MAX_LINES
        if too_many <= 0:
            return
        if keep_newest:
            del room.entries[:too_many]
            room.has_older = True
            return
        last, _ = room.bottom or (NOWHERE, 0)
        seen = bisect_right(room.entries, last, key=_key_of)
        if len(room.entries) - seen > too_many:
            del room.entries[-too_many:]
            room.has_newer = True


def _marked_as(name: str) -> str:
    """The name by which the node keeps what was read: ``@bob`` for ``@bob@desk``."""
    return "@" + name.split("@")[1] if name[0] == "@" else name


def key_of(line: JsonObject) -> Key:
    """Where *line* stands among all that was said in its room."""
    epoch, seq = int(line["epoch"]), int(line["seq"])
    return int(line["order"], 16), line["author"], epoch, seq, 0
