"""Follow the keys of the key-value store for one reader, at that reader's pace."""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from queue import SimpleQueue

from msgspec import Struct
from twisted.internet.interfaces import IReactorTime

from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.member.async_utils import CoalescedCall, Unsubscribe
from gossipchat.cluster.wire.frames import FOREVER, Row

PAGE_SIZE = 64
"""Number of changes that a reader gets at a time. They take at most 2 MB."""

MAX_PASSING_KEYS = 10_000
"""Number of keys that came and went unread, and whose end a reader is still told."""

KeysWatcher = Callable[[list[str]], None]


class KeyChange(Struct, frozen=True):
    """
    The new state of a key in the key-value store.

    Attributes:
        key: The key.
        value: Its value, or None if it was deleted, has expired or has lost its owner.
            The remaining attributes are then None too.
        writer: The name that the writing member had at the time.
        written_ms: The writer's clock at the write, in Unix milliseconds.
        expires_ms: When the value expires, or None if it is permanent or owned.
    """

    key: str
    value: bytes | None
    writer: str | None = None
    written_ms: int | None = None
    expires_ms: int | None = None


def describe_key(key: str, row: Row | None) -> KeyChange:
    """Return the state of a key, given its row if that can be read."""
    if row is None:
        return KeyChange(key=key, value=None)
    has_ttl = row.expires_ms != FOREVER and not row.is_owned
    return KeyChange(
        key=key,
        value=row.value,
        writer=row.writer,
        written_ms=row.written_ms,
        expires_ms=row.expires_ms if has_ttl else None,
    )


class PrefixWatchers:
    """
    Report changed keys to the watchers of their prefixes, and visit no others.

    Any thread may subscribe and unsubscribe, even in a finalizer, where a lock could
    deadlock. Those calls are therefore queued, and only the reactor changes the tables.
    """

    def __init__(self) -> None:
        self._updates: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._numbers = count()
        self._by_prefix: dict[str, dict[KeysWatcher, int]] = {}
        """The watchers of each prefix, numbered in order of subscription."""
        self._lengths: Counter[int] = Counter()
        """The number of watchers for each length of prefix."""

    def add(self, prefix: str, watcher: KeysWatcher) -> None:
        """Subscribe a watcher to the keys under a prefix."""
        self._updates.put(partial(self._insert, prefix, watcher))

    def remove(self, prefix: str, watcher: KeysWatcher) -> None:
        """Unsubscribe a watcher, if it is subscribed."""
        self._updates.put(partial(self._remove, prefix, watcher))

    def apply_updates(self) -> None:
        """Carry out the queued calls. Call this on the reactor."""
        while not self._updates.empty():
            self._updates.get()()

    def notify(self, keys: Iterable[str]) -> None:
        """Call each watcher that has changed keys, in order of subscription."""
        self.apply_updates()
        matches: defaultdict[tuple[int, KeysWatcher], list[str]] = defaultdict(list)
        for key in keys:
            for prefix in {key[:length] for length in self._lengths}:
                for watcher, number in self._by_prefix.get(prefix, {}).items():
                    matches[number, watcher].append(key)
        for (_, watcher), its_keys in sorted(matches.items()):
            watcher(its_keys)

    def _insert(self, prefix: str, watcher: KeysWatcher) -> None:
        self._by_prefix.setdefault(prefix, {})[watcher] = next(self._numbers)
        self._lengths[len(prefix)] += 1

    def _remove(self, prefix: str, watcher: KeysWatcher) -> None:
        watchers = self._by_prefix.get(prefix, {})
        if watchers.pop(watcher, None) is None:
            return
        if not watchers:
            del self._by_prefix[prefix]
        self._lengths -= Counter([len(prefix)])


class KeyWatch:
    """
    Give one reader the current values under a prefix, and then their changes.

    Only the names of the changed keys wait for the reader. Each value is looked up when
    the reader asks for more, so a slow reader skips to the latest and cannot overflow.

    Args:
        table: The rows.
        changes: Reports the keys whose values have changed.
        prefix: What the keys must start with.
        reactor: The reactor on which the reader is called.
    """

    def __init__(
        self,
        table: Table,
        changes: PrefixWatchers,
        prefix: str,
        reactor: IReactorTime,
    ) -> None:
        self._table = table
        self._changes = changes
        self._prefix = prefix
        self._reader: Callable[[KeyChange], None] | None = None
        self._pending: OrderedDict[str, None] = OrderedDict()
        self._present: set[str] = set()
        """The keys that the reader believes to have a value."""
        self._has_started = False
        self._is_wanted = False
        self._on_finished: Callable[[], None] | None = None
        # The reader may write to the store, so it is never called from inside an event.
        self._delivery = CoalescedCall(reactor, self._deliver)

    def add(self, reader: Callable[[KeyChange], None]) -> Unsubscribe:
        """Set the function that receives the changes. Any thread may call this."""
        self._reader = reader
        self._changes.add(self._prefix, self._note_changes)
        return self._unsubscribe

    def request_more(self) -> None:
        """Pass on a few changes as soon as there are any. Call this on the reactor."""
        if not self._has_started:
            self._has_started = True
            # Without this, ended watches would pile up while nothing is written.
            self._changes.apply_updates()
            current = self._table.keys_under(self._prefix)
            self._pending = OrderedDict.fromkeys([*current, *self._pending])
        self._is_wanted = True
        self._schedule()

    def finish(self, on_finished: Callable[[], None]) -> None:
        """
        Ignore further changes, and call a function once the reader has had the rest.

        The rest includes the current values. Call this on the reactor.
        """
        self._on_finished = on_finished
        self._schedule()

    def _unsubscribe(self) -> None:
        self._reader = None
        self._changes.remove(self._prefix, self._note_changes)

    def _note_changes(self, keys: Iterable[str]) -> None:
        if self._on_finished is not None:
            return
        for key in keys:
            self._pending[key] = None
        needed = len(self._table.live) + len(self._present)
        if len(self._pending) > 2 * needed + MAX_PASSING_KEYS:
            # A reader that has never heard of a key loses nothing by missing its end.
            self._pending = OrderedDict.fromkeys(
                key
                for key in self._pending
                if key in self._table.live or key in self._present
            )
        self._schedule()

    def _schedule(self) -> None:
        if self._is_wanted and (self._pending or self._on_finished is not None):
            self._delivery.schedule(0)

    def _deliver(self) -> None:
        page: list[KeyChange] = []
        while self._pending and len(page) < PAGE_SIZE:
            key, _ = self._pending.popitem(last=False)
            row = self._table.reported(key)
            if row is None:
                self._present.discard(key)
            else:
                self._present.add(key)
            page.append(describe_key(key, row))
        if page:
            self._is_wanted = False
        for change in page:
            if (reader := self._reader) is not None:
                reader(change)
        if self._on_finished is not None and not self._pending:
            self._on_finished()


class StoreReader:
    """The reads of a table, which any thread may make. A subclass reports changes."""

    def __init__(self, table: Table, reactor: IReactorTime) -> None:
        self._table = table
        self._watch_reactor = reactor
        self._changes = PrefixWatchers()

    def get(self, key: str) -> bytes | None:
        """Return a key's value, or None if it has none."""
        row = self._table.read(key, wall_ms())
        return None if row is None else row.value

    def items(self, prefix: str) -> list[tuple[str, bytes]]:
        """Return the keys that start with a prefix, in order, and their values."""
        rows = self._table.read_prefix(prefix, wall_ms())
        return [(row.key, row.value) for row in rows if row.value is not None]

    def watch(self, prefix: str) -> KeyWatch:
        """Return a source of the values under a prefix, and then of their changes."""
        return KeyWatch(self._table, self._changes, prefix, self._watch_reactor)
