"""Test that a reader of the key-value store always ends up with the latest values."""

from collections.abc import Callable

from twisted.internet.task import Clock

from gossipchat.cluster.kv.indexes import MAX_KEYS_PER_STEP
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.member.kv_watch import (
    MAX_PASSING_KEYS,
    PAGE_SIZE,
    KeyChange,
    KeyWatch,
    PrefixWatchers,
)
from tests.unit.cluster.kv.builders import row


class Reader:
    def __init__(self, *keys: str, prefix: str = "") -> None:
        self.table = Table()
        self._changes = PrefixWatchers()
        self._clock = Clock()
        self._received: list[KeyChange] = []
        self.put(*keys)
        self._watch = KeyWatch(self.table, self._changes, prefix, self._clock)
        self.unsubscribe = self._watch.add(self._received.append)

    def put(self, *keys: str, value: bytes = b"1") -> None:
        self.table.expire(0)  # Turn back the clock after ``expire_all``.
        for key in keys:
            self.table.store(row(key, value, expires_ms=10))
        self._changes.notify(self.table.take_changed())

    def expire_all(self) -> None:
        while self.table.live:
            self.table.expire(10)
            self.table.purge(10)
            self._changes.notify(self.table.take_changed())

    def read_page(self) -> list[tuple[str, bytes | None]]:
        self._received.clear()
        self._watch.request_more()
        self._clock.advance(0)
        return [(each.key, each.value) for each in self._received]


def test_reader_gets_the_current_values_under_its_prefix_and_then_changes() -> None:
    reader = Reader("a/2", "b", "a/1", prefix="a/")
    assert reader.read_page() == [("a/1", b"1"), ("a/2", b"1")]

    reader.put("a/2", "b", value=b"2")
    reader.put("a/1")
    assert reader.read_page() == [("a/2", b"2")]

    reader.expire_all()
    assert reader.read_page() == [("a/1", None), ("a/2", None)]


def test_slow_reader_gets_a_page_at_a_time_and_skips_to_the_last_value() -> None:
    keys = [f"{number:03}" for number in range(PAGE_SIZE + 1)]
    reader = Reader(*keys)
    assert len(reader.read_page()) == PAGE_SIZE

    reader.put(keys[-1], value=b"2")
    reader.put(keys[-1], value=b"3")

    assert reader.read_page() == [(keys[-1], b"3")]


def test_reader_that_has_stopped_does_not_collect_every_key_that_came_and_went() -> (
    None
):
    reader = Reader("known")
    reader.read_page()
    for batch in range(12):
        reader.put(*(f"{batch}/{number}" for number in range(1000)))
        reader.expire_all()

    changes = []
    while page := reader.read_page():
        changes += page

    assert ("known", None) in changes
    assert len(changes) < MAX_PASSING_KEYS


def test_reader_gets_nothing_after_unsubscribing() -> None:
    reader = Reader("key")

    reader.unsubscribe()

    assert not reader.read_page()


def test_reader_gets_no_expired_value_that_the_table_has_yet_to_hide() -> None:
    reader = Reader(*map(str, range(MAX_KEYS_PER_STEP + 1)))

    reader.table.expire(10)

    assert reader.read_page() == []


def test_change_calls_only_the_watchers_of_its_prefixes_in_their_order() -> None:
    watchers = PrefixWatchers()
    calls: list[tuple[str, list[str]]] = []

    def watch(prefix: str) -> Callable[[], None]:
        def watcher(keys: list[str]) -> None:
            calls.append((prefix, keys))

        watchers.add(prefix, watcher)
        return lambda: watchers.remove(prefix, watcher)

    for prefix in ("a/1", "", "a/", "a/12", *(f"c/{each}" for each in range(100))):
        watch(prefix)
    unsubscribe = watch("a/")
    unsubscribe()
    unsubscribe()

    watchers.notify(["a/2", "b", "a/1"])

    assert calls == [
        ("a/1", ["a/1"]),
        ("", ["a/2", "b", "a/1"]),
        ("a/", ["a/2", "a/1"]),
    ]
