"""
Keep track of the copies of the store that a starting member has heard of.

Every row that a starting member needs comes from a member that is loaded, or from one
that started with rows of its own. Members that have not loaded tell each other which of
those *copies* exist, and which they have in full. News of a copy thus travels ahead of
its rows, over any number of links.

Naming the copy matters. If members said only that they lack something, a slow member or
a stream of newcomers would hold up those that already have everything.

The same list carries the *doubts* of restarted members (see ``doubts``), so that 1.0.0
nodes wait for those too, and pass them on.
"""

from collections.abc import Iterable
from functools import reduce
from operator import xor

from msgspec.structs import replace

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.kv.doubts import is_doubt
from gossipchat.cluster.kv.fetching import unpack_hashes
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.log.entry import MAX_ORDER_KEY
from gossipchat.cluster.wire.frames import MAX_COPIES, StoreCopy, Summary


class KnownCopies:
    """
    The copies that one member knows of. Those with the same rows count as one.

    Attributes:
        newest: The ``MAX_COPIES`` copies with the latest writes. Every member drops the
            same ones, so none waits for a copy that the others no longer mention.
    """

    def __init__(self, local_key: AuthorKey) -> None:
        self.newest: tuple[StoreCopy, ...] = ()
        self._local_key = local_key

    def awaited_holders(self) -> tuple[AuthorKey, ...]:
        """Return the members that have offered copies which this one lacks."""
        holders = (each.awaited_from for each in self.newest)
        return tuple(dict.fromkeys(filter(None, holders)))

    def open_doubts(self) -> list[StoreCopy]:
        """Return the doubts that nobody is known to have settled."""
        return [each for each in self.newest if is_doubt(each) and each.awaited_from]

    def add_doubt(self, doubt: StoreCopy) -> None:
        """Learn of a doubt, which stays settled if it has been."""
        self._merge([doubt])

    def settle(self, doubt: StoreCopy) -> None:
        """Stop waiting because of a doubt."""
        self._merge([replace(doubt, awaited_from=None)])

    def forget_copies(self) -> None:
        """Keep only the doubts, because a loaded member lacks no copy."""
        self.newest = tuple(filter(is_doubt, self.newest))

    def add_own(self, table: Table) -> None:
        """Count the rows that this member has before its first link as a copy."""
        if len(table):
            own = StoreCopy(
                hash=reduce(xor, table.hashes),
                order_key=max(row.order_key for row in table),
                awaited_from=None,
            )
            self._merge([own])

    def note_offered(self, peer: AuthorKey, summary: Summary) -> None:
        """Learn of the copies that a neighbor has, or is waiting for."""
        self._merge(
            replace(each, awaited_from=each.awaited_from or peer)
            for each in summary.copies
            if each.awaited_from or not is_doubt(each)
        )
        # Any loaded member ends the wait, so news of a second one would be wasted.
        awaits_loaded_member = any(
            each.awaited_from and each.order_key == MAX_ORDER_KEY
            for each in self.newest
        )
        if summary.is_loaded and summary.hashes and not awaits_loaded_member:
            loaded = StoreCopy(
                hash=reduce(xor, unpack_hashes(summary.hashes)),
                order_key=MAX_ORDER_KEY,
                awaited_from=peer,
            )
            self._merge([loaded])

    def note_fetched(self, summary: Summary) -> None:
        """Note that every row that a neighbor had at its summary has arrived."""
        self._merge(each for each in summary.copies if each.awaited_from is None)

    def _merge(self, copies: Iterable[StoreCopy]) -> None:
        by_hash = {each.hash: each for each in self.newest}
        for copy in copies:
            known = by_hash.get(copy.hash, copy)
            # What this member offered before a restart is on its disk, or is gone.
            is_ours = copy.awaited_from == self._local_key and not is_doubt(copy)
            is_held = copy.awaited_from is None or is_ours
            by_hash[copy.hash] = StoreCopy(
                hash=copy.hash,
                order_key=max(known.order_key, copy.order_key),
                awaited_from=None if is_held else known.awaited_from,
            )
        ranked = sorted(by_hash.values(), key=lambda each: (each.order_key, each.hash))
        self.newest = tuple(ranked[-MAX_COPIES:])
