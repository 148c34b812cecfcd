"""Test the table's reads by prefix, and that it counts the memory that it keeps."""

import gc
import sys
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.kv.owners import follow_runs
from gossipchat.cluster.kv.rows import merge
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.identity import RUN_TAG, run_tag
from gossipchat.cluster.wire.frames import FOREVER, Row
from testbed.member_list import ManualMemberList, listed
from tests.unit.cluster.kv.builders import START_MS, row

texts = st.text("a/\0\U0010ffff", max_size=3)


@given(st.dictionaries(texts, st.sampled_from([10, 20, FOREVER])), texts)
def test_read_by_prefix_finds_what_a_scan_would(
    expiries: dict[str, int], prefix: str
) -> None:
    table = Table()
    for key, expires_ms in expiries.items():
        table.store(row(key, expires_ms=expires_ms))
    table.purge(10)

    assert [each.key for each in table.read_prefix(prefix, 20)] == [
        key
        for key, expires_ms in sorted(expiries.items())
        if key.startswith(prefix) and expires_ms > 20
    ]


@pytest.mark.full
def test_other_thread_reads_a_prefix_while_earlier_keys_come_and_go() -> None:
    table = Table()
    for key in ("b/1", "b/2", "c"):
        table.store(row(key))

    def read() -> set[tuple[Row, ...]]:
        return {tuple(table.read_prefix("b/", 0)) for _ in range(50_000)}

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor() as pool:
            reading = pool.submit(read)
            while not reading.done():
                table.store(row("a", expires_ms=1))
                table.purge(1)
    finally:
        sys.setswitchinterval(interval)

    assert reading.result() == {(row("b/1"), row("b/2"))}


def test_owned_value_stays_while_its_run_is_listed_under_any_name() -> None:
    table = Table()
    owned = replace(row(), is_owned=True)
    table.store(owned)
    members = ManualMemberList(AuthorKey(bytes(32)))

    def apply(name: str, run: int, status: Status = Status.ALIVE) -> None:
        member = listed(name, AuthorKey(b"w" * 32), status)
        report = members.apply(replace(member, tags={RUN_TAG: run_tag(run)}))
        follow_runs(table, members.view, report)

    apply("web-91c0", owned.run)
    apply("web", owned.run)
    apply("web-91c0", owned.run, Status.LEFT)
    assert table.read("key", 0) == owned

    apply("web", owned.run + 1)
    assert table.read("key", 0) is None


def test_unknown_fields_count_in_the_hashes_and_in_the_size() -> None:
    plain = Table()
    plain.store(row())
    extended = Table()
    extended.store(replace(row(), extension=b"later"))

    assert extended.hashes != plain.hashes
    assert extended.size == plain.size + len(b"later")


HISTORIES = {
    "permanent": [FOREVER],
    "deleted": [FOREVER, 0],
    "renewed": [0, START_MS + 1, START_MS + 2, START_MS + 2],
}
"""The time of expiry of each write of a key, which is 0 for a deletion."""


@pytest.mark.full
@pytest.mark.parametrize("history", HISTORIES)
@pytest.mark.parametrize(
    "stem", ["", "x" * 500, "\N{GRINNING FACE}" + "x" * 500], ids=len
)
@pytest.mark.parametrize("is_owned", [False, True])
def test_size_is_within_a_factor_of_two_of_the_memory(
    history: str, stem: str, is_owned: bool
) -> None:
    runs = range(2**62, 2**62 + 700)
    table = Table()
    for run in runs:
        table.add_run(run)
    gc.collect()  # This empties the free lists, whose objects would not be traced.
    tracemalloc.start()
    try:
        for version, expires_ms in enumerate(HISTORIES[history], 2**62):
            for number, run in enumerate(runs):
                sent = Row(
                    key=f"{stem}{number}",
                    value=b"on" if expires_ms else None,
                    order_key=version,
                    run=run,
                    expires_ms=expires_ms,
                    horizon_ms=max(expires_ms, START_MS),
                    writer="anna" if expires_ms else "",
                    written_ms=START_MS,
                    is_owned=is_owned,
                )
                # As on a link, no two rows share any objects.
                received = msgspec.msgpack.decode(
                    msgspec.msgpack.encode(sent), type=Row
                )
                table.store(merge(table.get(received.key), received))
            table.take_changed()
        memory, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert table.size / 2 < memory < table.size * 2
