"""Tests of the rules by which problems become warnings."""

import pytest
from twisted.internet.task import Clock

from gossipchat.api.warnings import all_warning_kinds
from gossipchat.base import warnings
from gossipchat.base.warnings import (
    Audience,
    Problem,
    WarningKind,
    WarningSeverity,
)
from gossipchat.chat.warnings import PARTITION, SERVER_UNREACHABLE
from gossipchat.cluster.member.monitoring.flapping import FLAP_COUNT
from gossipchat.cluster.member.monitoring.warning_list import (
    CHECK_INTERVAL,
    IDLE_CHECK_INTERVAL,
    SETTLING_TIME,
    WarningChange,
    WarningList,
    WarningReader,
)

KINDS = all_warning_kinds()


class Harness(Clock):
    """A running list with one source, which returns ``problems``."""

    def __init__(self) -> None:
        super().__init__()
        self.problems: list[Problem] = []
        self.changes: list[WarningChange] = []
        self.warnings = WarningList(self, lambda: round(self.seconds() * 1000))
        self.warnings.add_source(self.problems.copy)
        self.warnings.changes.add(self.changes.append)
        self.warnings.start()

    def wait(self, seconds: float) -> None:
        """Let time pass while the computer is awake."""
        self.warnings.problems()
        self.pump([1] * int(seconds))

    def codes(self) -> list[str]:
        return [warning.code for warning in self.warnings.list()]


@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_warning_that_makes_a_node_unhealthy_is_shown_to_everyone(
    kind: WarningKind,
) -> None:
    assert (
        kind.severity is not WarningSeverity.CRITICAL
        or kind.audience is Audience.EVERYONE
    )


def test_phone_is_never_advised_to_run_a_command() -> None:
    phone = WarningReader(is_owner=True, remote_host="hub")

    advice = {code: phone.advice_for(kind) for code, kind in KINDS.items()}

    assert not [code for code, text in advice.items() if "`" in text or "--" in text]
    assert "hub" in advice["storage_failing"]


def test_warning_waits_for_its_delay_but_dates_from_when_it_was_found() -> None:
    harness = Harness()
    harness.advance(3)
    harness.problems.append(SERVER_UNREACHABLE.problem("gone"))
    assert harness.codes() == []

    harness.wait(SERVER_UNREACHABLE.delay)

    (warning,) = harness.warnings.list()
    assert warning.since_ms == 3000


def test_consequence_is_hidden_by_its_cause_and_then_gets_time_to_end_too() -> None:
    harness = Harness()
    harness.problems += [warnings.NO_RELAY.problem(""), PARTITION.problem("")]
    harness.wait(2 * warnings.NO_RELAY.delay)
    assert harness.codes() == ["partition"]

    harness.problems.pop()
    assert harness.codes() == []

    harness.wait(warnings.NO_RELAY.delay)
    assert harness.codes() == ["no_relay"]


def test_sleep_does_not_count_toward_a_delay_and_does_not_end_a_warning() -> None:
    harness = Harness()
    harness.problems.append(SERVER_UNREACHABLE.problem(""))
    harness.wait(2)

    harness.advance(3600)
    assert harness.codes() == []
    harness.wait(SERVER_UNREACHABLE.delay)
    assert harness.codes() == ["server_unreachable"]

    harness.advance(3600)
    assert harness.codes() == ["server_unreachable"]


def test_warning_that_takes_over_a_failure_is_shown_without_a_gap() -> None:
    harness = Harness()
    harness.problems.append(PARTITION.problem("", parts=("hub",)))
    harness.wait(60)

    harness.problems[:] = [SERVER_UNREACHABLE.problem("", parts=("hub",))]

    assert harness.codes() == ["server_unreachable"]


def test_lost_alerts_come_before_other_critical_warnings() -> None:
    harness = Harness()
    harness.problems += [
        warnings.CLOCKS_DISAGREE.problem(""),
        warnings.STORAGE_FAILING.problem(""),
        warnings.MESSAGES_REFUSED.problem("", rooms=("#ops",)),
    ]

    assert harness.codes() == ["messages_refused", "storage_failing", "clocks_disagree"]


def test_problem_on_an_idle_node_is_reported_without_a_client() -> None:
    harness = Harness()
    harness.advance(0)
    harness.problems.append(warnings.STORAGE_FAILING.problem("full"))

    harness.pump([IDLE_CHECK_INTERVAL, SETTLING_TIME])

    assert [each.warning.code for each in harness.changes] == ["storage_failing"]


def test_changes_are_reported_without_a_client_and_leave_out_brief_problems() -> None:
    harness = Harness()
    harness.problems.append(warnings.NOT_JOINED.problem("no answer yet"))
    harness.advance(0)
    harness.problems[:] = [warnings.STORAGE_FAILING.problem("full")]
    harness.pump([SETTLING_TIME, SETTLING_TIME, CHECK_INTERVAL])
    harness.problems.clear()
    harness.advance(CHECK_INTERVAL)

    reported = [(each.warning.code, each.has_ended) for each in harness.changes]
    assert reported == [("storage_failing", False), ("storage_failing", True)]


@pytest.mark.parametrize(
    ("kind", "is_held"),
    [(warnings.MEMBER_CANNOT_STORE, True), (warnings.STORAGE_FAILING, False)],
)
def test_problem_that_keeps_returning_stays_listed_if_its_kind_asks_for_that(
    kind: WarningKind, is_held: bool
) -> None:
    harness = Harness()

    for _ in range(FLAP_COUNT):
        harness.problems.append(kind.problem("the disk is full"))
        harness.wait(5)
        harness.problems.clear()
        harness.wait(5)

    assert harness.codes() == ([kind.code] if is_held else [])
