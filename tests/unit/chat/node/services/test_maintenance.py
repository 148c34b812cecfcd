"""Tests for the background jobs that trim and salvage the database."""

from pathlib import Path
from typing import Any, cast
from unittest.mock import MagicMock

import pytest
from twisted.internet.defer import CancelledError, Deferred

from gossipchat.base.errors import StorageError
from gossipchat.base.types import EntryId
from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
from gossipchat.chat.node.services.durable_log.maintenance import (
    FIRST_CHECK_DELAY,
    GROWTH_CHECK_INTERVAL,
    LOG_CHECK_INTERVAL,
    MAX_LOG_BYTES,
    MAX_SALVAGE_ROUNDS,
    SALVAGE_ROUND_PAUSE,
    STEP_PAUSE,
    UPTIME_INTERVAL,
    StorageMaintenance,
    shorten_log,
)
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.cluster.log.feed import Segment
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.membership.events import PersistCounter
from gossipchat.cluster.replication.events import (
    CorruptionFound,
    Salvaged,
    UptimeCounted,
)
from gossipchat.server.data_files import LOG_FILE
from testbed.inline import inline_files
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam
from tests.unit.chat.node.builders import Reactor, logging_failures
from tests.unit.chat.storage.builders import make_author, make_entry

MIB = 2**20
AUTHOR = make_author()
BATCHES = [AUTHOR.compose([make_entry()]) for _ in range(4)]


class Harness(Reactor):
    """
    A fake reactor and database that answers each job with scripted results.

    Attributes:
        fed: The events passed to the peer, and ``"salvage ended"`` when that happens.
    """

    def __init__(self, *results: object) -> None:
        super().__init__()
        self.results = list(results)
        self.fed: list[Any] = []
        self.ok = True
        self.is_outpaced = False
        self.growth = 0
        self.trimmer = self
        database: Any = self
        self.maintenance = StorageMaintenance(
            reactor=cast(INodeReactor, self),
            storage=database,
            feed=self.fed.append,
        )

    def start(self, job: Any) -> Deferred[Any]:
        """Start a job and advance the clock to its first step."""
        running = Deferred.fromCoroutine(job)
        self.advance(FIRST_CHECK_DELAY)
        return running

    def read(self, query: Any, on_result: Any) -> None:
        on_result(self.results.pop(0))

    def write(self, change: Any, on_result: Any) -> None:
        on_result(self.results.pop(0))

    def trim(self, wall_ms: int, on_result: Any) -> None:
        on_result(self.results.pop(0))

    def remember(self, facts: list[object]) -> None:
        self.fed += facts

    def end_recovery(self) -> None:
        self.fed.append("salvage ended")


def test_retention_job_keeps_running_after_a_failure() -> None:
    harness = Harness(StorageError(), False)
    config = RetentionConfig()
    harness.start(harness.maintenance.trim(config))

    harness.advance(config.trim_interval)

    assert harness.results == []


def test_retention_job_does_not_pause_while_entries_arrive_faster_than_they_go() -> (
    None
):
    harness = Harness(True, True, True, False)
    harness.is_outpaced = True

    harness.start(harness.maintenance.trim(RetentionConfig()))

    assert harness.results == []


def test_size_is_checked_ahead_of_time_only_after_much_has_arrived() -> None:
    harness = Harness(False, False)
    harness.start(harness.maintenance.trim(RetentionConfig(max_bytes=100 * MIB)))
    harness.growth = MIB
    harness.pump([GROWTH_CHECK_INTERVAL] * 60)
    assert harness.results == [False]

    harness.growth = 20 * MIB
    harness.advance(GROWTH_CHECK_INTERVAL)

    assert harness.results == []


def test_uptime_continues_from_earlier_runs_and_is_persisted() -> None:
    harness = Harness()
    harness.start(harness.maintenance.count_uptime(1000))

    harness.advance(UPTIME_INTERVAL)

    total = 1000 + UPTIME_INTERVAL
    saved = PersistCounter(what="uptime", value=total)
    assert harness.fed == [UptimeCounted(1000), saved, UptimeCounted(total)]


def test_retention_job_repeats_until_nothing_is_deleted_and_can_be_canceled() -> None:
    harness = Harness(True, True, False, "not before the next interval")
    job = harness.start(harness.maintenance.trim(RetentionConfig()))

    harness.pump([STEP_PAUSE] * 9)
    assert harness.results == ["not before the next interval"]

    job.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert harness.getDelayedCalls() == []


@pytest.mark.parametrize(
    ("peer_accepts", "expected_rounds"), [(True, 1), (False, MAX_SALVAGE_ROUNDS)]
)
def test_salvage_retries_missing_batches_for_a_limited_number_of_rounds(
    peer_accepts: bool, expected_rounds: int
) -> None:
    """
    The node already has every second batch, so only the others are offered.

    Salvage ends early once the peer accepts the batches, and pauses while the disk is
    failing.
    """
    offers = [Salvaged((batch.encoded,)) for batch in BATCHES[::2]]

    def holds(entry_id: EntryId) -> bool:
        return entry_id.seq % 2 == 0 or (peer_accepts and harness.fed == offers)

    passes = min(expected_rounds + 1, MAX_SALVAGE_ROUNDS)
    harness = Harness(*[BATCHES[:2], BATCHES[2:], None] * passes, None)
    harness.ok = False
    harness.start(harness.maintenance.salvage(Path(), holds))
    harness.pump([SALVAGE_ROUND_PAUSE] * 3)
    assert harness.fed == []

    harness.ok = True
    harness.pump([SALVAGE_ROUND_PAUSE] * 30)
    assert harness.fed == [*offers * expected_rounds, "salvage ended"]


def test_salvage_of_a_corrupt_database_recovers_a_batch_from_another_fork_branch() -> (
    None
):
    """The node already has a different batch with the same sequence numbers."""
    forked_batch = make_author().compose([make_entry("different text")])
    harness = Harness(BATCHES, [forked_batch], None)

    harness.start(harness.maintenance.salvage(Path(), holds=lambda _: True))
    harness.pump([STEP_PAUSE] * 3)

    assert harness.fed == [Salvaged((forked_batch.encoded,))]


def test_long_log_file_keeps_its_newest_lines_and_can_still_be_appended_to(
    tmp_path: Path,
) -> None:
    path = tmp_path / "node.log"
    shorten_log(path)
    with path.open("a") as output:
        output.writelines(f"line {number}\n" for number in range(50_000))
        output.flush()
        shorten_log(path)
        output.write("line 50000\n")

    assert path.stat().st_size < MAX_LOG_BYTES / 2
    numbers = [int(line[5:]) for line in path.read_text().splitlines()]
    assert numbers == list(range(numbers[0], 50_001))


def test_running_node_counts_its_uptime_and_limits_its_log_file() -> None:
    node = InlineTeam(TeamBuilder.of("anna"))["anna"]
    node.driver.recorded = []
    path = node.member.settings.data / LOG_FILE
    node.member.resources.start_jobs()

    path.write_bytes(b"\n" * MAX_LOG_BYTES)
    node.clock.advance(LOG_CHECK_INTERVAL)
    assert path.stat().st_size == MAX_LOG_BYTES
    path.write_bytes(b"\n" * (MAX_LOG_BYTES + 1))
    node.clock.advance(UPTIME_INTERVAL)
    assert path.stat().st_size < MAX_LOG_BYTES / 2

    node.member.resources.cancel_jobs()
    assert UptimeCounted(UPTIME_INTERVAL) in node.driver.recorded


def test_log_job_keeps_running_after_a_failure() -> None:
    harness = Harness(StorageError(), None)
    harness.start(harness.maintenance.limit_log(Path()))

    harness.pump([LOG_CHECK_INTERVAL] * 2)

    assert harness.results == []


def test_salvage_of_arrival_times_continues_after_a_failed_write() -> None:
    no_batches = None
    rows = [("a row",)]
    harness = Harness(no_batches, rows, StorageError(), rows, "written", None)

    harness.start(harness.maintenance.salvage(Path(), holds=lambda _: True))
    harness.pump([STEP_PAUSE] * 3)

    assert harness.results == []
    assert harness.fed == ["salvage ended"]


def test_corrupt_batch_is_reported_to_the_peer() -> None:
    harness = Harness()
    corruption = CorruptionFound(BATCHES[0].feed, Segment.of(BATCHES[0]))

    harness.maintenance.report_corruption(corruption)

    assert harness.fed == [corruption]


def test_member_fails_if_a_thread_of_its_database_crashes(tmp_path: Path) -> None:
    transport = MagicMock(reactor=Reactor(), key=AUTHOR.feed.author)
    member = MagicMock()
    storage = ChatStorage(MemberSettings(tmp_path))
    storage.open(transport, inline_files(tmp_path))
    storage.connect(member)

    def crash(result: object) -> None:
        raise ZeroDivisionError

    with logging_failures(ZeroDivisionError):
        storage.database.read(lambda reader: None, crash)
        storage.database.close()  # This waits for the threads.

    member.fail.assert_called_once()
