"""
Turn a time into the cutoff tips of a removal, by the arrival times of stored batches.

A thief can give an entry any date, but cannot choose when it reached this node. Other
nodes have other arrival times, so a removal records only the resulting tips.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Set
from contextlib import suppress
from typing import NamedTuple

from gossipchat.chat.core.discarded import has_lasting_effect
from gossipchat.chat.core.room_roster import RoomChange, RoomStatement
from gossipchat.chat.model.bodies import ModeChanges
from gossipchat.chat.model.entries import EntryKind, try_decode
from gossipchat.chat.model.message import ChatMessage
from gossipchat.errors import DecodeError
from gossipchat.identity.roster.admins import admins_of
from gossipchat.identity.roster.evaluation import TeamRoster
from gossipchat.log.batch import Batch
from gossipchat.log.chains import CutoffTip
from gossipchat.log.entry import MAX_SEQ
from gossipchat.store.database import PREV_HASH, to_signed
from gossipchat.types import AuthorKey


class Rewound(NamedTuple):
    """A device's log as it was on this node at some time."""

    tips: list[CutoffTip]
    discarded: list[int]
    """The arrival numbers of the batches that the tips no longer cover."""
    lasting: list[CutoffTip]
    """On each hash chain, the last of those batches that other nodes still need. Its
    effect cannot be undone, or another cutoff names it."""


class _Run(NamedTuple):
    n: int
    first: int
    last: int
    tip: bytes
    prev: bytes
    arrived_ms: int


def rewind(
    database: sqlite3.Connection,
    roster: TeamRoster,
    device: AuthorKey,
    tips: Iterable[CutoffTip],
    since_ms: int,
) -> Rewound:
    """
    Move each cutoff tip back along its hash chain, to a batch that arrived by a time.

    The batches before that one stay valid even if they arrived later, because the chain
    proves that they already existed. So do the entries that retention has deleted,
    whose arrival times are no longer known.
    """
    feeds: dict[int, _SignedFeed] = {}
    rewound = []
    for tip in tips:
        if tip.epoch not in feeds:
            feeds[tip.epoch] = _SignedFeed(database, device, tip.epoch)
        rewound.append(feeds[tip.epoch].rewind(tip, since_ms))
    attached_tips = [
        tip
        for tip in dict.fromkeys(rewound)
        if tip is not None and not feeds[tip.epoch].discard_if_detached(tip)
    ]
    discarded = sorted(n for feed in feeds.values() for n in feed.discarded)
    named = {tip.hash for tip in _other_cutoffs(database, roster, device)}
    lasting = [tip for feed in feeds.values() for tip in feed.lasting_tips(named)]
    return Rewound(tips=attached_tips, discarded=discarded, lasting=lasting)


def _other_cutoffs(
    database: sqlite3.Connection, roster: TeamRoster, device: AuthorKey
) -> Iterator[CutoffTip]:
    """
    Yield the tips at which a device's appointments and room memberships have ended.

    A node that could not fetch the log up to these would be unable to verify anything
    that the device did before them, including what the removal keeps.
    """
    for appointment in admins_of(roster).values():
        yield from (appointment.cutoffs or {}).get(device, ())
    for (encoded,) in database.execute(
        "SELECT message FROM actions WHERE changes_operators AND verdict > 0"
    ):
        action = try_decode(encoded, ChatMessage)
        if action is not None and isinstance(action.body, ModeChanges):
            yield from action.body.cutoffs.get(device, ())
    for (encoded,) in database.execute(
        "SELECT body FROM room_records WHERE kind = ? AND instr(body, ?)",
        (EntryKind.ROOM_CHANGE, device),
    ):
        change = try_decode(encoded, RoomChange)
        statement = None if change is None else RoomStatement.load(change)
        if statement is not None:
            yield from statement.terms.cutoffs.get(device, ())
            yield from statement.grant.cutoffs.get(device, ())


def read_arrivals(
    database: sqlite3.Connection, numbers: Iterable[int]
) -> Iterator[tuple[Batch, int]]:
    """Yield the intact batches with these arrival numbers, and their arrival times."""
    for n in numbers:
        rows = database.execute("SELECT encoded, arrived FROM runs WHERE n = ?", (n,))
        for encoded, arrived_ms in rows.fetchall():
            with suppress(DecodeError):
                batch = Batch.parse(encoded)
                batch.entries()
                yield batch, arrived_ms


class _SignedFeed:
    """
    The stored batches of one feed, in all of its branches.

    Attributes:
        discarded: The batches that ``rewind`` has passed, by arrival number.
    """

    def __init__(
        self, database: sqlite3.Connection, device: AuthorKey, epoch: int
    ) -> None:
        self._database = database
        self._epoch = epoch
        rows = database.execute(
            "SELECT id, floor FROM feeds WHERE author = ? AND signed = ?",
            (device, to_signed(epoch)),
        ).fetchall()
        self._branches = [feed_row for feed_row, _ in rows]
        self._floor: int = max((floor for _, floor in rows), default=0)
        self.discarded: dict[int, _Run] = {}

    def rewind(self, tip: CutoffTip, since_ms: int) -> CutoffTip | None:
        """Return the last entry up to a tip that had arrived, or None if none had."""
        seq = min(tip.seq, MAX_SEQ)
        hash = tip.hash
        while seq > 0:
            run = self._find(seq, hash)
            if run is None and seq <= self._floor:
                return CutoffTip(epoch=self._epoch, seq=seq, hash=hash)
            run = run or self._last_before(seq)
            if run is None or run.n in self.discarded:
                return None
            if run.arrived_ms <= since_ms:
                return CutoffTip(epoch=self._epoch, seq=run.last, hash=run.tip)
            self.discarded[run.n] = run
            seq = run.first - 1
            hash = run.prev
        return None

    def discard_if_detached(self, tip: CutoffTip) -> bool:
        """
        Discard a tip's chain if it has a gap above a discarded batch, and say so.

        Nodes cannot rule out the entries below a gap. A vandal could otherwise protect
        everything in advance, by sending one batch with a very high sequence number.
        """
        starts = (run.first for run in self.discarded.values())
        lowest = min(starts, default=MAX_SEQ + 1)
        chain: dict[int, _Run] = {}
        seq = tip.seq
        hash = tip.hash
        while seq >= lowest and seq > self._floor:
            run = self._find(seq, hash)
            if run is None:
                self.discarded.update(chain)
                return True
            chain[run.n] = run
            seq = run.first - 1
            hash = run.prev
        return False

    def lasting_tips(self, named: Set[bytes]) -> Iterator[CutoffTip]:
        """Yield ``Rewound.lasting``, given the hashes that other cutoffs name."""
        covered: set[bytes] = set()
        for run in sorted(self.discarded.values(), key=lambda run: -run.last):
            if run.tip in covered:
                covered.add(run.prev)
            elif run.tip in named or self._has_lasting_effect(run):
                covered.add(run.prev)
                yield CutoffTip(epoch=self._epoch, seq=run.last, hash=run.tip)

    def _has_lasting_effect(self, run: _Run) -> bool:
        arrivals = read_arrivals(self._database, [run.n])
        entries = (entry for batch, _ in arrivals for entry in batch.entries())
        return any(map(has_lasting_effect, entries))

    def _find(self, seq: int, hash: bytes) -> _Run | None:
        """Return the batch that ends with an entry, if it is stored."""
        runs = (self._last_up_to(branch, seq) for branch in self._branches)
        return next((run for run in runs if run and run.tip == hash), None)

    def _last_before(self, seq: int) -> _Run | None:
        """Return the batch below a gap."""
        runs = (self._last_up_to(branch, seq - 1) for branch in self._branches)
        return max(filter(None, runs), key=lambda run: run.last, default=None)

    def _last_up_to(self, branch: int, seq: int) -> _Run | None:
        row = self._database.execute(
            f"SELECT n, first, last, tip, {PREV_HASH}, arrived FROM runs"
            " WHERE feed = ?1 AND first <= ?2 AND last <= ?2"
            " ORDER BY first DESC LIMIT 1",
            (branch, seq),
        ).fetchone()
        return None if row is None else _Run._make(row)
