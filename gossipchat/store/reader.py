"""
What can be asked of the database: pages of a room, single lines, rooms, runs.

``Store.ask`` runs a question on the reading thread. A page is read in two steps: one
query finds the entries in their place (``span``, ``lines``); then ``current`` adds
what others have changed since: edits, redactions and reactions, and targets that got
another id by a fork.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from math import inf
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.chat.events import ChatMessage
from gossipchat.chat.messages import EDITABLE_KINDS, HISTORY_KINDS, REDACTABLE_KINDS
from gossipchat.effects import Gap
from gossipchat.errors import UsageError
from gossipchat.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.log.clock import COUNTER_BITS, MAX_FUTURE_MS
from gossipchat.log.entry import MAX_SEQ
from gossipchat.store import database as sqlite
from gossipchat.store.database import (
    fetch_value,
    pack_reference,
    to_signed,
    to_unsigned,
)
from gossipchat.types import AuthorKey, EntryId, FeedId, Reference, RoomName, batched

MAX_ROOMS = 10_000
"""Rooms that are listed, or known at the start: a hostile member can make hundreds of
thousands a day."""

_LINE = """
    SELECT n, author, epoch, seq, hlc, late, target, gap, peer, signed, addressee, tags,
           name, nick, kind, text, wall, arrived
    FROM entries CROSS JOIN feeds ON feeds.id = feed LEFT JOIN rooms ON rooms.id = room
"""

_FAMILY = """feeds WHERE author = :author AND signed = coalesce(
    (SELECT signed FROM feeds WHERE author = :author AND epoch = :epoch), :epoch
)"""
"""A feed, and all others whose entries had, or have, its ids before a fork."""

NEWEST_FIRST = "ORDER BY hlc DESC, author DESC, epoch DESC, seq DESC"
"""The one order in which every node shows the same lines, backwards."""

OLDEST_FIRST = "ORDER BY hlc, author, epoch, seq"


class DirectConversation(NamedTuple):
    """What two users have written to each other."""

    peer: AuthorKey
    """The node at the other end; our own, if both are here."""
    nick: str
    other_nick: str


_BETWEEN_TWO = """(
    nick = :nick COLLATE NOCASE AND addressee = :other_nick COLLATE NOCASE
    OR nick = :other_nick COLLATE NOCASE AND addressee = :nick COLLATE NOCASE
)"""


class Reader:
    """
    Questions to a read-only connection. Each sees all that was committed before it.

    They raise UsageError when they are asked for what cannot be, sqlite3.Error or
    DecodeError when the disk fails or is damaged; *limit* below 1 brings nothing.
    """

    def __init__(self, database: sqlite3.Connection, path: Path) -> None:
        self.database = database
        self.path = path

    def messages(
        self,
        room: RoomName | None,
        since: int | None,
        limit: int,
        peer: AuthorKey | None = None,
    ) -> list[ChatMessage]:
        """
        In order of arrival: the first *limit* with ``n > since``; without *since*
        the last *limit*. *room* None: those of all rooms, and only those (``line``
        finds what stands in none). *peer*: private ones to and from that node.
        """
        order = "ORDER BY n DESC" if since is None else "AND n > :since ORDER BY n"
        where = f"{in_place(room, peer)} {order}"
        found = self.select(where, limit, room=room, peer=peer, since=since)
        lines = self.apply_amendments(found)
        return lines[::-1] if since is None else lines

    def history(
        self,
        conversation: RoomName | DirectConversation | None,
        after: EntryId | int | None,
        before: EntryId | int | None,
        limit: int,
        from_oldest: bool,
        kinds: Sequence[str] | None,
        peer: AuthorKey | None = None,
    ) -> list[ChatMessage]:
        """
        Lines of *kinds* (None: all) between *after* and *before*, both left out, in the
        one order, oldest first: the first *limit* of them (*oldest*), or the last.

        A bound is an entry, or milliseconds since 1970 by the clocks of the authors;
        None: there is none. Raises UsageError when an entry is not held here.
        """
        if isinstance(conversation, DirectConversation):
            where, values = f"peer = :peer AND {_BETWEEN_TWO}", conversation._asdict()
        else:
            where, values = (
                in_place(conversation, peer),
                {"room": conversation, "peer": peer},
            )
        if kinds is not None:
            words = ", ".join(f"'{kind}'" for kind in kinds if kind.isidentifier())
            where += f" AND kind IN ({words})"
        for bound, sign in ((after, ">"), (before, "<")):
            if isinstance(bound, int):
                # an entry's hybrid time is never before its wall time, so the index
                # helps; a day behind that is no clock that tells the time
                reach = bound if sign == ">" else bound + 2 * MAX_FUTURE_MS
                hlc = to_signed(max(reach, 0) << COUNTER_BITS)
                where += f" AND hlc {sign}= {hlc} AND wall {sign} {bound}"
            elif bound is not None:
                edge = self._held(bound)
                hlc, (author, epoch, seq) = to_signed(edge.hlc), edge.id
                where += f" AND hlc {sign}= {hlc} AND (hlc, author, epoch, seq) {sign}"
                where += f" ({hlc}, x'{author.hex()}', {to_signed(epoch)}, {seq})"
        order = OLDEST_FIRST if from_oldest else NEWEST_FIRST
        lines = self.apply_amendments(self.select(f"{where} {order}", limit, **values))
        return lines if from_oldest else lines[::-1]

    def direct_conversations(self, nick: str) -> list[tuple[DirectConversation, int]]:
        """
        With whom *nick*, a user of this node, has written privately, and the wall time
        of the last line with each; by that time.
        """
        rows = self.database.execute(
            f"""
            SELECT peer, CASE WHEN nick = :nick COLLATE NOCASE
                   THEN addressee ELSE lower(nick) END AS other, max(wall) AS last
            FROM entries WHERE peer IS NOT NULL AND kind IN {EDITABLE_KINDS}
            AND (nick = :nick COLLATE NOCASE OR addressee = :nick COLLATE NOCASE)
            GROUP BY peer, other ORDER BY last LIMIT {MAX_ROOMS}
            """,
            {"nick": nick},
        )
        return [
            (DirectConversation(peer, nick, to), last) for peer, to, last in rows if to
        ]

    def gaps_in(
        self,
        page: Sequence[ChatMessage],
        before: EntryId | None,
        limit: int,
        holes: Iterable[Gap],
        after: EntryId | None = None,
    ) -> list[Gap]:
        """
        Those of *holes* in which lines may stand that belong on *page*, which is what
        ``span`` found for *before*, *limit* and *after*: by their times.
        """

        def time(id: EntryId, unknown: float) -> float:
            found = self._meant(Reference(id)) if id.seq <= MAX_SEQ else []
            return found[0].hlc if found and found[0].id == id else unknown

        is_full = bool(page) and len(page) >= limit
        if after is None:
            oldest = page[0].hlc if is_full else 0
            newest = self._held(before).hlc if before else inf
        else:
            oldest, newest = self._held(after).hlc, page[-1].hlc if is_full else inf
        return [
            hole
            for hole in holes
            if time(EntryId(*hole.feed, hole.last + 1), inf) >= oldest
            and time(EntryId(*hole.feed, hole.first - 1), 0) <= newest
        ]

    def message(self, id: EntryId) -> ChatMessage | None:
        """
        The entry *id*, in a room or not; None: it is not held here.

        Raises UsageError when that was the id of several before a fork.
        """
        return (
            self.apply_amendments([self._held(id)])[0]
            if self._meant(Reference(id))
            else None
        )

    def rooms(self) -> list[tuple[RoomName, str, int | None]]:
        """
        Name, topic (empty: none) and wall time of the last line of each room, by name;
        of more than ``MAX_ROOMS`` the first that were spoken in.
        """
        rows = self.database.execute(
            f"""
            SELECT name,
                (SELECT text FROM entries CROSS JOIN feeds ON feeds.id = feed
                 WHERE room = rooms.id AND kind = 'topic' {NEWEST_FIRST} LIMIT 1),
                (SELECT wall FROM entries CROSS JOIN feeds ON feeds.id = feed
                 WHERE room = rooms.id AND kind IN {HISTORY_KINDS} {NEWEST_FIRST} LIMIT 1)
            FROM rooms WHERE name NOT LIKE '@%' ORDER BY id LIMIT {MAX_ROOMS}
            """
        )
        return sorted((name, topic or "", last_ms) for name, topic, last_ms in rows)

    def unread_counts(
        self,
        read_markers: Mapping[str, int],
        exclude: tuple[AuthorKey, str],
        limit: int,
    ) -> list[tuple[str, int, int]]:
        """
        Of each room and private conversation, by name: how many lines with a greater
        arrival number than its mark somebody else than *but* (author and nick) has
        said, *most* of them at most; and the number of its last line.
        """
        found = []
        shown = f"entries CROSS JOIN feeds ON id = feed WHERE kind IN {HISTORY_KINDS}"
        newest = f"SELECT n FROM {shown} AND room = ? ORDER BY n DESC LIMIT 1"
        count = (
            f"SELECT count(*) FROM (SELECT 1 FROM {shown}"
            " AND room = ? AND n > ? AND (author, nick) != (?, ?) LIMIT ?)"
        )
        rooms = f"SELECT id, name FROM rooms ORDER BY id LIMIT {MAX_ROOMS}"
        for id, name in self.database.execute(rooms).fetchall():
            if last := fetch_value(self.database, newest, id):
                unread = fetch_value(
                    self.database, count, id, read_markers.get(name, 0), *exclude, limit
                )
                found.append((name, unread, last))
        return sorted(found)

    def batches(
        self, feed: FeedId, first: int, last: int, max_bytes: int
    ) -> list[Batch]:
        """
        The runs of *feed* that overlap *first* to *last*, ascending, as many as
        *max_bytes* hold; at least one, if there is any.
        """
        lowest = max(first - MAX_BATCH_ENTRIES + 1, 1)
        rows = self.database.execute(
            """
            SELECT encoded FROM runs JOIN feeds ON feeds.id = runs.feed
            WHERE author = ? AND epoch = ? AND first BETWEEN ? AND ? AND last >= ?
            ORDER BY first
            """,
            (feed.author, to_signed(feed.epoch), lowest, last, first),
        )
        runs: list[Batch] = []
        for (encoded,) in rows:
            max_bytes -= len(encoded)
            if runs and max_bytes < 0:
                break
            runs.append(Batch.parse(encoded).with_feed(feed))
        return runs

    def find_by_token(self, author: AuthorKey, token: str) -> EntryId | None:
        """What *author*, of this node, first said with *token*."""
        where = "token = :token AND author = :author ORDER BY n"
        found = list(self.select(where, 1, token=token, author=author))
        return found[0].id if found else None

    def bytes_on_disk(self) -> int:
        """The size of the database with SQLite's side files."""
        return sum(sqlite.stat(self.path, side).st_size for side in sqlite.SIDE_FILES)

    def select(
        self, where: str, limit: int, /, **values: object
    ) -> Iterator[ChatMessage]:
        """The lines that the SQL *where* picks with *values*, as they were said."""
        query, values["limit"] = f"{_LINE} WHERE {where} LIMIT :limit", max(limit, 0)
        for row in self.database.execute(query, values):
            n, author, epoch, seq, hlc, late, target, gap, peer, signed = row[:10]
            to, tags, room, nick, kind, text, wall_ms, arrived_ms = row[10:]
            id = EntryId(author, to_unsigned(epoch), seq)
            yield ChatMessage(
                *(n, id, room, nick, kind, text, wall_ms, arrived_ms),
                *(
                    bool(late),
                    target and sqlite.unpack_reference(target),
                    bool(gap),
                    peer,
                ),
                fork=signed != epoch,
                hlc=to_unsigned(hlc),
                to=to,
                tags=tags,
            )

    # --- What an id means after a fork.
    #
    # After a fork entries have other ids. Who referred to one before said its id of
    # then and its hybrid time. Branches have the same numbers, so the number and that
    # time together tell which of them was meant.

    def _meant(self, target: Reference) -> list[ChatMessage]:
        """Several, if *target* does not say which it is; none: it is not held here."""
        author, epoch, seq = target.id
        where = f"feed IN (SELECT id FROM {_FAMILY}) AND seq = :seq"
        found = self.select(
            where, MAX_SEQ, author=author, epoch=to_signed(epoch), seq=seq
        )
        lines = [line for line in found if target.hlc in (None, line.hlc)]
        return [line for line in lines if line.id == target.id] or lines

    def _held(self, id: EntryId) -> ChatMessage:
        """Raises UsageError unless exactly one line here has, or had, that *id*."""
        found = self._meant(Reference(id))
        if not found:
            raise UsageError(
                f"{id} is not here (yet): take the id of a line shown here"
            )
        if len(found) > 1:
            choices = " or ".join(str(line.id) for line in found)
            raise UsageError(f"{id} has become several lines by a fork: take {choices}")
        return found[0]

    def _names(self, line: ChatMessage) -> Iterator[bytes]:
        """All that the column ``target`` may call *line*."""
        yield pack_reference(Reference(line.id))
        yield pack_reference(Reference(line.id, line.hlc))
        if line.fork:
            feed = {"author": line.id.author, "epoch": to_signed(line.id.epoch)}
            family = self.database.execute(f"SELECT epoch, signed FROM {_FAMILY}", feed)
            for epoch in chain(*family):
                id = line.id._replace(epoch=to_unsigned(epoch))
                yield pack_reference(Reference(id, line.hlc))

    # --- Edits, redactions and reactions.
    #
    # The rule is the same everywhere: only the user who said a line (same author, same
    # nick, same room) may edit or redact it, and operators of its room may hide it; of
    # several edits the last in the one order counts; a redacted line stays so. All of
    # it can arrive in any order. An edit that counts no more hides its text as the line
    # does: it stands in the room, too.

    def apply_amendments(self, said: Iterable[ChatMessage]) -> list[ChatMessage]:
        """*said* with ``edited``, ``redacted``, ``reactions`` and ``target`` of now."""
        lines = list(said)
        subjects = {line.id: line for line in lines}
        for place, line in enumerate(lines):
            if line.target is None:
                continue
            id, hlc = line.target
            if len(found := self._meant(line.target)) == 1:
                lines[place] = replace(line, target=Reference(found[0].id, hlc))
            else:  # as its own user would have it
                found = [one for one in self._meant(Reference(id)) if one.id == id]
                found.append(replace(line, id=id, hlc=hlc or 0, fork=True))
            if line.kind == "edit":
                subjects.setdefault(found[0].id, found[0])
        about = self._about(subjects.values())
        reacts = (one for one in chain(*about.values()) if one.kind == "react")
        later = self._about(reacts).items()
        undone = {id for id, its in later if any(one.kind == "redact" for one in its)}
        return [_amended(line, about, undone) for line in lines] if about else lines

    def _about(self, lines: Iterable[ChatMessage]) -> dict[EntryId, list[ChatMessage]]:
        """What counts about those of *lines* that anything is about: of most, none."""
        about: dict[EntryId, list[ChatMessage]] = {}
        targets = {name: line for line in lines for name in self._names(line)}
        for some in batched(targets, MAX_AT_ONCE):
            places = ", ".join("?" * len(some))
            query = f"SELECT DISTINCT target FROM entries WHERE target IN ({places})"
            for (target,) in self.database.execute(query, some).fetchall():
                line = targets[target]
                user = {"author": line.id.author, "nick": line.nick, "room": line.room}
                there = "target = :target AND +name = :room AND +peer IS :peer AND "
                user |= {"target": target, "peer": line.peer}
                for which, most in _COUNTED.items():
                    found = self.select(there + which, most, **user)
                    about.setdefault(line.id, []).extend(found)
        return about


MAX_AT_ONCE = 500
"""Lines that one query looks for amendments of."""

MAX_EMOJI = 32
MAX_NICKS = 64
"""Of the reactions to one line, the first in the one order are told."""

MAX_REACTIONS = MAX_EMOJI * MAX_NICKS
"""Of one line that are looked at, the first to arrive: in a day a hostile member can
make some 400,000, and as many edits of its own lines."""

_COUNTED = {
    "kind = 'react' ORDER BY n": MAX_REACTIONS,
    "kind = 'hide'": 1,
    "kind = 'redact' AND author = :author AND nick = :nick": 1,
    f"kind = 'edit' AND author = :author AND nick = :nick {NEWEST_FIRST}": 1,
}
"""What counts of all that is about a line, and how many of each."""


def _amended(
    line: ChatMessage, about: Mapping[EntryId, list[ChatMessage]], undone: set[EntryId]
) -> ChatMessage:
    edited = None
    if line.kind == "edit" and line.target:
        user = line.id.author, line.nick, line.room
        for one in in_order(about.get(line.target.id, ())):
            if one.kind in ("redact", "hide"):
                return replace(line, text="", redacted=True)
            if one.kind == "edit" and (one.id.author, one.nick, one.room) == user:
                edited = None if one.text == line.text else one.text
        return replace(line, edited=edited)
    reactions: dict[str, dict[str, None]] = {}
    for one in in_order(about.get(line.id, ())):
        if one.kind in ("redact", "hide") and line.kind in REDACTABLE_KINDS:
            return replace(line, text="", redacted=True)
        if one.kind == "edit" and line.kind in EDITABLE_KINDS:
            edited = one.text
        elif one.kind == "react" and one.id not in undone:
            reactions.setdefault(one.text, {})[one.nick] = None
    told = [(emoji, tuple(reactions[emoji])[:MAX_NICKS]) for emoji in reactions]
    return replace(line, edited=edited, reactions=tuple(told[:MAX_EMOJI]))


def in_order(lines: Iterable[ChatMessage]) -> list[ChatMessage]:
    """*lines* in the one order, oldest first."""
    return sorted(lines, key=lambda line: (line.hlc, line.id))


def in_place(room: RoomName | None, peer: AuthorKey | None) -> str:
    """SQL that picks the lines of ``:room``, and the private ones with ``:peer``."""
    where = "room = (SELECT id FROM rooms WHERE name = :room)"
    if room is None:
        where = "+room IS NOT NULL"  # the + keeps the planner on n: nearly all have one
    return where if peer is None else f"{where} AND peer = :peer"
