"""
How the full-screen terminal looks: rows of styled text, made of ``rooms.py``.

Nothing stands to the right of what people wrote, and whatever they wrote, no row but
the first of a line begins where a line begins.
"""

from __future__ import annotations

import zlib
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from datetime import date

from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import (
    LOCK,
    display_width,
    escape_controls,
    format_message,
    format_table,
    format_time,
    wrap_text,
)
from gossipchat.tui.rooms import Drawn, Key, OpenRoom, OpenRooms, RoomEntry, Row
from gossipchat.types import escape_invisible

HOUR = 5
"""Characters of ``12:03``."""

UNBROKEN = 1_000_000
"""Columns of a screen on which nothing needs to be wrapped."""

NICK_STYLES = ("nick1", "nick2", "nick3", "nick4")

NAMED_LOST = 4
"""Members without contact that are named in the bar; of more there is the number."""

HEALTH = ("dead", "suspect", "alive", "left")
"""In the order in which they are listed."""

ALONE = "nobody else is here yet: `gossipchat invite` lets another machine in"

NEW, DAY = -2, -1
"""In the place of a row's number within an entry: a rule above it."""


class RoomWindow:
    """The rows of one room, of which *height* are seen, *columns* wide."""

    def __init__(self, rooms: OpenRooms, columns: int, height: int) -> None:
        self.room = rooms.current
        self._rooms = rooms
        self._height = height
        self._rows: list[Row] = []
        self._places: list[tuple[Key, int]] = []
        """Where each row stands, ascending."""
        self._lay_out(rooms, columns)
        if self.room.wanted is not None:
            at = bisect_right(self._places, (self.room.wanted, 0))
            self._go_to(min(at + height // 2, len(self._rows)))

    def _lay_out(self, rooms: OpenRooms, columns: int) -> None:
        room, today, before = self.room, date.today().isoformat(), None
        is_new_marked = room.read_until is None
        for entry in room.entries:
            drawn = entry.drawn
            if drawn is None or drawn[:2] != (columns, today):
                drawn = entry.drawn = _drawn(entry, rooms, columns, today)
            line = entry.line
            if line and drawn.day != before and (before is not None or drawn.day):
                self._add(entry, DAY, [rule(drawn.day or "today", columns)])
            if line:
                before = drawn.day
            if line and not is_new_marked and line["n"] > (room.read_until or 0):
                is_new_marked = True
                if not rooms.is_own(line):
                    self._add(entry, NEW, [rule("new", columns)])
            is_wanted = entry.key == room.wanted
            self._add(entry, 0, marked(drawn.rows) if is_wanted else drawn.rows)

    def _add(self, entry: RoomEntry, first: int, rows: list[Row]) -> None:
        self._rows += rows
        self._places += [(entry.key, first + n) for n in range(len(rows))]

    @property
    def _end(self) -> int:
        """Behind the last row that is seen."""
        bottom, least = self.room.bottom, min(self._height, len(self._rows))
        if bottom is None:
            return len(self._rows)
        return max(bisect_right(self._places, bottom), least)

    def rows(self) -> list[Row]:
        """What is seen."""
        return self._rows[max(0, self._end - self._height) : self._end]

    def bare(self, most: int) -> list[str]:
        """The last *most* lines that are seen, each in one piece."""
        behind = self._places[self._end - 1][0] if self._end else None
        entries = [one for one in self.room.entries if behind and one.key <= behind]
        return [
            "".join(text for _, text in row)
            for entry in entries[-most:]
            for row in _drawn(entry, self._rooms, UNBROKEN, "").rows
        ]

    @property
    def below(self) -> int:
        """How many rows there are below what is seen."""
        return len(self._rows) - self._end

    @property
    def above(self) -> int:
        """How many rows there are above what is seen."""
        return max(0, self._end - self._height)

    def scroll(self, up: int) -> None:
        """Go *up* by so many rows, or down."""
        self.room.wanted = None
        least = min(self._height, len(self._rows))
        self._go_to(min(max(self._end - up, least), len(self._rows)))

    def show_first_unread(self) -> None:
        """Have the ``new`` rule in the upper half."""
        for key, row in self._places:
            if row == NEW:
                at = bisect_right(self._places, (key, row))
                self._go_to(min(at + self._height * 2 // 3, len(self._rows)))

    def _go_to(self, end: int) -> None:
        is_last = end >= len(self._rows) and not self.room.has_newer
        self.room.bottom = None if is_last or not end else self._places[end - 1]


def _drawn(entry: RoomEntry, rooms: OpenRooms, columns: int, today: str) -> Drawn:
    """How *entry* looks."""
    line = entry.line
    if not line:
        style = "problem" if entry.problem else "note"
        noted = wrap_text(entry.note, columns).split("\n")
        return Drawn(columns, today, "", [[(style, row)] for row in noted])
    when = format_time(line["time"])
    is_private = line["kind"] == "private"
    said = format_message({**line, "kind": "say"} if is_private else line)
    if said is None:
        return Drawn(columns, today, when[: -HOUR - 1], [])
    text = f"{when[-HOUR:]}{said[len(when) :]}"
    reached = f"  {entry.reached}" if entry.reached else ""
    first, *rest = wrap_text(text + reached, columns).split("\n")
    nick = escape_invisible(line.get("display_nick") or line["nick"])
    begin = first.find(nick, HOUR)
    end = begin + len(nick) if begin >= 0 else HOUR
    begin = max(begin, HOUR)
    style = _nick_style(entry, rooms, nick)
    rows: list[Row] = [
        [("time", first[:begin]), (style, first[begin:end]), ("", first[end:])],
        *([("", row)] for row in rest),
    ]
    if reached and rows[-1][-1][1].endswith(reached):
        (_, words) = rows[-1].pop()
        rows[-1] += [("", words.removesuffix(reached)), ("time", reached)]
    return Drawn(columns, today, when[: -HOUR - 1], rows)


def _nick_style(entry: RoomEntry, rooms: OpenRooms, nick: str) -> str:
    if rooms.is_own(entry.line) or not entry.line["id"]:
        return "own"
    if rooms.names_me(entry.line):
        return "call"
    return NICK_STYLES[zlib.crc32(nick.encode()) % len(NICK_STYLES)]


def marked(rows: Iterable[Row]) -> list[Row]:
    """*rows* as what is chosen, or was looked for."""
    return [[("marked", text) for _, text in row] for row in rows]


def rule(word: str, columns: int) -> Row:
    """``──── new ────``"""
    left = (columns - len(word) - 2) // 2
    return [("rule", f"{'─' * left} {word} {'─' * (columns - left - len(word) - 2)}")]


def top_bar(room: OpenRoom) -> Row:
    """The room and its topic."""
    name = escape_controls(room.name) + (
        f" {LOCK} {room.readers}" if room.readers else ""
    )
    return [("bar here", f" {name} "), ("bar", f" {escape_controls(room.topic)}")]


def room_bar(rooms: OpenRooms, state: Row, columns: int) -> Row:
    """
    The rooms by number, with what is unread, then *state*. Where they don't fit, those
    with news stay.
    """
    left = columns - sum(display_width(text) for _, text in state) - len("+200 ")
    items = [(room, _item(rooms, room)) for room in rooms.all.values()]
    kept: list[OpenRoom] = []
    for room, item in sorted(items, key=lambda one: _weight(rooms, one[0])):
        left -= sum(display_width(text) for _, text in item)
        if left < 0:
            break
        kept.append(room)
    row = [piece for room, item in items if room in kept for piece in item]
    if len(kept) < len(items):
        row.append(("bar", f"+{len(items) - len(kept)}"))
    used = sum(display_width(text) for _, text in row) + sum(
        display_width(text) for _, text in state
    )
    return [*row, ("bar", " " * max(1, columns - used - 1)), *state]


def _weight(rooms: OpenRooms, room: OpenRoom) -> tuple[bool, bool, bool, int]:
    """What is to be seen first."""
    return room is not rooms.current, not room.calls, not room.unread, room.number


def _item(rooms: OpenRooms, room: OpenRoom) -> Row:
    name = f" {room.number} {escape_controls(room.name)}"
    style = "bar here" if room is rooms.current else "bar"
    if not room.unread:
        return [(style, f"{name} ")]
    count = f"{room.unread}!" if room.calls else str(room.unread)
    news = "bar call" if room.calls else "bar news"
    return [(style, f"{name} "), (news, count), ("bar", " ")]


def cluster_rows(
    members: Iterable[JsonObject],
    status: JsonObject,
    said: str,
    have: Sequence[str] | None,
) -> list[tuple[str, Row]]:
    """
    *members* as a table under a head, the unwell first, each with its name. *have* are
    those who have the own line of the time *said*; None: that is unknown.
    """
    ordered = sorted(
        members, key=lambda one: (HEALTH.index(one["status"]), one["name"])
    )
    linked = status.get("linked", ())
    rows = []
    for member in ordered:
        name = member["name"]
        health = _health(member, name == status.get("name"), name in linked)
        rtt = "-" if member["rtt_ms"] is None else f"{member['rtt_ms']:.1f} ms"
        has_it = "" if have is None else "has it" if name in have else "not yet"
        rows.append((escape_invisible(name), health, rtt, member["address"], has_it))
    line = "" if have is None else f"LINE OF {said}"
    head, *lines = format_table(("MEMBER", "HEALTH", "RTT", "ADDRESS", line), rows)
    styles = {"dead": "problem", "suspect": "call"}
    return [
        ("", [("time", f" {head}")]),
        *(
            (member["name"], [(styles.get(member["status"], ""), f" {row}")])
            for member, row in zip(ordered, lines, strict=True)
        ),
    ]


def _health(member: JsonObject, is_me: bool, is_linked: bool) -> str:
    since = format_time(member["since"])
    match member["status"]:
        case "alive" if is_me:
            return "this node"
        case "alive":
            return "well, linked" if is_linked else "well"
        case "suspect":
            return "slow to answer"
        case "dead" if member["cause"] == "crashed":
            return f"ended {since}"
        case "dead":
            return f"no contact since {since}"
        case _:
            return f"left {since}"


def missing_lines(status: JsonObject) -> int:
    """Of how many lines the node knows that it lacks them."""
    return sum(status.get("behind", {}).values())


def cluster_title(members: Iterable[JsonObject], status: JsonObject) -> str:
    """``9 members, no contact with 2. 3 links, nothing missing``"""
    states = [member["status"] for member in members]
    here, lost = len(states) - states.count("left"), states.count("dead")
    contact = f"no contact with {lost}" if lost else "all can be reached"
    missing = missing_lines(status)
    if len(states) == 1:
        return ALONE
    lack = _counted(missing, "line") if missing else "nothing"
    links = _counted(status.get("links", 0), "link")
    return f"{_counted(here, 'member')}, {contact}. {links}, {lack} missing"


def _counted(number: int, thing: str) -> str:
    return f"{number} {thing}{'' if number == 1 else 's'}"


def cluster_state(
    names: Sequence[str], lost: Sequence[str], missing: int, columns: int
) -> Row:
    """Whether all members can be reached and nothing is missing; else what is wrong."""
    if missing and not lost:
        return [("bar news", f"{_counted(missing, 'line')} still to come ")]
    if not lost:
        return [("bar", f"whole, {len(names)} here " if len(names) > 1 else "alone ")]
    named = ", ".join(map(escape_invisible, lost[:NAMED_LOST]))
    more = len(lost) - NAMED_LOST
    some = f" and {more} more" if more > 0 else ""
    text = f"no contact: {named}{some} "
    if display_width(text) > columns // 2:
        text = f"no contact with {len(lost)} "
    return [("bar problem", text)]
