"""
Keep a restarted member from passing off an old copy as the store.

A member that was down may have missed writes, which are then on another member's disk.
Empty members cannot know of them, so their word must not load it. It raises a *doubt*,
which spreads like news of a copy, and every member that cannot settle it waits too.

Any second member with a saved copy settles a doubt, and so does one that has loaded
from such a member. There are only two doubts, so any number of members can restart
together without crowding out the news of their copies.
"""

from enum import IntEnum
from functools import reduce
from operator import xor

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.log.entry import MAX_ORDER_KEY
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG
from gossipchat.cluster.membership.member_list import ListedMember, MemberList
from gossipchat.cluster.wire.frames import FOREVER, StoreCopy, Summary

DOUBT_ORDER_KEY = MAX_ORDER_KEY - 1
"""Marks a ``StoreCopy`` as a doubt. Its ``hash`` is the ``Grounds`` that settles it,
and ``awaited_from`` is a member that has raised it."""


class Grounds(IntEnum):
    """What a member's copy rests on. A doubt needs as much as its own member has."""

    NONE = 0
    DISK = 1
    """A data directory, which suffices for a store that has no lasting rows."""
    SAVED_ROWS = 2


def is_doubt(copy: StoreCopy) -> bool:
    """Return whether an item of ``Summary.copies`` is a doubt."""
    return copy.order_key == DOUBT_ORDER_KEY


class Backing:
    """
    What one member can say against a doubt, and whom it misses itself.

    Attributes:
        is_backed: Whether it has been loaded with a data directory, or has everything
            from a loaded member that is backed.
        is_borrowed: Whether it came empty to a cluster in doubt, and has not been
            loaded since. What it has saved then proves nothing, even after a restart.
    """

    def __init__(self, members: MemberList, table: Table, *, is_borrowed: bool) -> None:
        self.is_backed = False
        self.is_borrowed = is_borrowed
        self._members = members
        self._table = table
        self._saved = Grounds.NONE
        """What earlier runs have left on this member's disk."""
        self._fetched = Grounds.NONE
        """The most that any neighbor had whose rows have all arrived."""
        self._saved_hash = 0
        self._remembered: set[AuthorKey] = set()
        self._unheard: dict[AuthorKey, None] = {}
        """The members with a disk that earlier runs knew, and that are unheard."""

    def start(self) -> None:
        """Look at the restored members and rows."""
        if self.is_borrowed:
            return
        restored = self._members.nodes()
        self._unheard = {key: None for key, each in restored.items() if _has_disk(each)}
        self._remembered = set(self._unheard)
        self._saved_hash = reduce(xor, self._table.hashes)
        if any(row.horizon_ms == FOREVER for row in self._table):
            self._saved = Grounds.SAVED_ROWS
        elif restored or len(self._table):
            self._saved = Grounds.DISK

    def missing_holders(self) -> tuple[AuthorKey, ...]:
        """Return the members that may have a newer copy, unless they have left."""
        listed = ((key, self._members.with_key(key)) for key in self._unheard)
        return tuple(
            key for key, each in listed if each and each.status is not Status.LEFT
        )

    def own_doubt(self) -> StoreCopy | None:
        """Return the doubt that this member must raise, if any."""
        if not self.missing_holders():
            return None
        return StoreCopy(
            hash=self._saved.value,
            order_key=DOUBT_ORDER_KEY,
            awaited_from=self._members.local.key,
        )

    def note_waiting(self) -> None:
        """Note that this member is waiting because of a doubt."""
        self.is_borrowed |= self._saved is Grounds.NONE

    def note_loaded(self) -> None:
        """Note that this member's store is loaded."""
        self.is_borrowed = False
        self.is_backed |= _has_disk(self._members.local)
        self._unheard.clear()

    def note_offered(self, summary: Summary) -> None:
        """Stop missing anyone if a loaded member was last seen offering our copy."""
        local_key = self._members.local.key
        if any(
            each.hash == self._saved_hash or each.awaited_from == local_key
            for each in summary.copies
            if each.order_key == MAX_ORDER_KEY
        ):
            # Its transfer was cut, and this member can finish it.
            self._unheard.clear()

    def note_fetched(self, peer: AuthorKey, summary: Summary) -> None:
        """Note that every row that a neighbor had at its summary has arrived."""
        # 1.0.0 says nothing, and an upgrade must not wait for want of that.
        is_trusted = summary.is_backed is None and peer in self._unheard
        self._unheard.pop(peer, None)
        if summary.is_loaded and summary.is_backed is not False:
            self.is_backed = True
        elif not is_trusted:
            return
        grounds = Grounds.SAVED_ROWS if summary.hashes else Grounds.DISK
        self._fetched = max(self._fetched, grounds)

    def has_other_copy(self, doubt: StoreCopy) -> bool:
        """Return whether this member's own disk settles another member's doubt."""
        if doubt.awaited_from == self._members.local.key:
            return False
        # An empty copy of the same cluster's store is no worse than any other old one.
        return self._saved >= doubt.hash or doubt.awaited_from in self._remembered

    def is_answered(self, doubt: StoreCopy) -> bool:
        """Return whether a neighbor has settled a doubt, or its reason has gone."""
        is_own = doubt.awaited_from == self._members.local.key
        return self._fetched >= doubt.hash or (is_own and not self.missing_holders())

    def vouches_while_loaded(self, doubt: StoreCopy) -> bool:
        """Return whether the summary of this loaded member settles a doubt."""
        has_enough = bool(len(self._table)) or doubt.hash <= Grounds.DISK
        return self.is_backed and has_enough


def _has_disk(member: ListedMember) -> bool:
    return member.tags.get(KIND_TAG) != EPHEMERAL_KIND
