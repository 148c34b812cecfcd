"""Tests of the rules by which problems become warnings."""

import pytest
from msgspec.structs import replace
from twisted.internet.task import Clock

from gossipchat.base import warnings
from gossipchat.base.status import NodeStatus, WarningNotices
from gossipchat.base.types import NodeName
from gossipchat.base.warnings import (
    KINDS,
    Audience,
    Problem,
    WarningKind,
    WarningSeverity,
)
from gossipchat.member.monitoring.flapping import FLAP_COUNT
from gossipchat.member.monitoring.warning_list import (
    CHECK_INTERVAL,
    IDLE_CHECK_INTERVAL,
    SETTLING_TIME,
    WarningChange,
    WarningList,
    WarningReader,
)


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

    def status(self, started_ms: int) -> NodeStatus:
        status = NodeStatus(
            name="anna", id="00", members={}, uptime_s=1, started_ms=started_ms
        )
        return status.with_warnings(self.warnings.list())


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
    harness.problems.append(warnings.SERVER_UNREACHABLE.problem("gone"))
    assert harness.codes() == []

    harness.wait(warnings.SERVER_UNREACHABLE.delay)

    (warning,) = harness.warnings.list()
    assert warning.since_ms == 3000


def test_consequence_is_hidden_by_its_cause_and_then_gets_time_to_end_too() -> None:
    harness = Harness()
    harness.problems += [warnings.NO_RELAY.problem(""), warnings.PARTITION.problem("")]
    harness.wait(2 * warnings.NO_RELAY.delay)
    assert harness.codes() == ["partition"]

    harness.problems.pop()
    assert harness.codes() == []

    harness.wait(warnings.NO_RELAY.delay)
    assert harness.codes() == ["no_relay"]


def test_sleep_does_not_count_toward_a_delay_and_does_not_end_a_warning() -> None:
    harness = Harness()
    harness.problems.append(warnings.SERVER_UNREACHABLE.problem(""))
    harness.wait(2)

    harness.advance(3600)
    assert harness.codes() == []
    harness.wait(warnings.SERVER_UNREACHABLE.delay)
    assert harness.codes() == ["server_unreachable"]

    harness.advance(3600)
    assert harness.codes() == ["server_unreachable"]


def test_warning_that_takes_over_a_failure_is_shown_without_a_gap() -> None:
    harness = Harness()
    harness.problems.append(warnings.PARTITION.problem("", parts=("hub",)))
    harness.wait(60)

    harness.problems[:] = [warnings.SERVER_UNREACHABLE.problem("", parts=("hub",))]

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


def test_restart_of_the_node_does_not_count_as_resolving_its_warnings() -> None:
    harness = Harness()
    notices = WarningNotices()
    harness.problems.append(warnings.STORAGE_FAILING.problem("full"))
    assert notices.update(harness.status(started_ms=1))

    harness.problems.clear()

    assert notices.update(harness.status(started_ms=2)) == []


def lines_for(
    *steps: tuple[float, warnings.WarningKind | None, str],
    only: warnings.WarningKind | None = None,
) -> list[list[str]]:
    """
    Return the lines at some uptimes, at which a warning names some members.

    With ``only``, the client asks for no other kind of warning.
    """
    notices = WarningNotices()
    lines = []
    for uptime, kind, missing in steps:
        harness = Harness()
        members = tuple(map(NodeName, missing.split()))
        if kind is not None:
            problem = kind.problem("", summary=missing, members=members, delay=0)
            harness.problems.append(problem)
        status = harness.status(started_ms=0)
        status = replace(status, uptime_s=uptime, unreachable=members)
        lines.append(notices.update(status, None if only in (None, kind) else []))
    return lines


@pytest.mark.parametrize(
    "kind", [warnings.MEMBERS_DEAD, warnings.SERVER_UNREACHABLE, warnings.PARTITION]
)
@pytest.mark.parametrize("only", [None, warnings.PARTITION])
def test_end_of_a_partition_is_announced_although_some_members_stay_away(
    kind: warnings.WarningKind, only: warnings.WarningKind | None
) -> None:
    lines = lines_for(
        (0, warnings.PARTITION, "a b c"),
        (60, kind, "b c"),
        (70, kind, "b c"),
        (80, kind, "b c"),
        (90, None, ""),
        only=only,
    )

    assert lines == [
        ["Warning: a b c."],
        [],
        ["Partly resolved: a b c.", "Warning: b c."],
        [],
        ["Resolved: b c."],
    ]


def test_client_that_only_shows_partitions_follows_one_that_joins_another_outage() -> (
    None
):
    """One warning names both the member that stays away and one that died otherwise."""
    lines = lines_for(
        (0, warnings.PARTITION, "a b"),
        (60, warnings.MEMBERS_DEAD, "b c"),
        (90, None, ""),
        only=warnings.PARTITION,
    )

    assert lines == [
        ["Warning: a b."],
        ["Partly resolved: a b.", "Warning: b c."],
        ["Resolved: b c."],
    ]


def test_warning_is_not_repeated_to_a_client_that_leaves_out_some_members() -> None:
    """The plain terminal leaves out those whose death has had a line of its own."""
    harness = Harness()
    members = (NodeName("a"), NodeName("b"))
    harness.problems.append(warnings.MEMBERS_DEAD.problem("", members=members))
    both_dead = replace(harness.status(started_ms=0), unreachable=members)
    only_b = replace(both_dead.warnings[0], members=members[1:])
    a_is_back = replace(both_dead, warnings=(only_b,), unreachable=only_b.members)
    notices = WarningNotices()
    assert notices.update(both_dead)
    assert notices.update(a_is_back) == []

    assert notices.update(both_dead, [only_b]) == []


def test_client_that_only_shows_partitions_is_not_told_of_an_unrelated_death() -> None:
    lines = lines_for(
        (0, warnings.PARTITION, "a b"),
        (60, warnings.MEMBERS_DEAD, "c"),
        (80, warnings.MEMBERS_DEAD, "c"),
        (90, None, ""),
        only=warnings.PARTITION,
    )

    assert lines == [["Warning: a b."], ["Resolved: a b."], [], []]


@pytest.mark.parametrize(
    "kind", [warnings.MEMBERS_DEAD, warnings.SERVER_UNREACHABLE, warnings.PARTITION]
)
@pytest.mark.parametrize(
    ("missing", "expected"),
    [
        ("c", ["Resolved: a b.", "Warning: c."]),
        ("b c", ["Partly resolved: a b.", "Warning: b c."]),
        ("a b c", ["Warning: a b c."]),
    ],
)
def test_end_of_a_partition_is_announced_although_another_outage_begins(
    kind: warnings.WarningKind, missing: str, expected: list[str]
) -> None:
    lines = lines_for((0, warnings.PARTITION, "a b"), (60, kind, missing))

    assert lines == [["Warning: a b."], expected]


def test_warning_that_a_partition_may_only_hide_is_not_called_resolved() -> None:
    """A server that has left is not dead, so the status cannot show its return."""
    lines = lines_for(
        (0, warnings.SERVER_UNREACHABLE, "hub"), (60, warnings.PARTITION, "a b")
    )

    assert lines == [["Warning: hub."], ["Warning: a b."]]


def test_members_that_return_one_by_one_get_one_line() -> None:
    lines = lines_for(
        (0, warnings.PARTITION, "a b c"),
        (60, warnings.PARTITION, "b c"),
        (66, warnings.MEMBERS_DEAD, "c"),
        (72, warnings.MEMBERS_DEAD, "c"),
        (73, None, ""),
    )

    assert lines == [["Warning: a b c."], [], [], [], ["Resolved: a b c."]]


OUTAGES = [
    warnings.PARTITION,
    warnings.SERVER_UNREACHABLE,
    warnings.MEMBERS_DEAD,
    warnings.WENT_OFFLINE,
]


@pytest.mark.parametrize("kind", OUTAGES, ids=lambda kind: kind.code)
@pytest.mark.parametrize(
    ("missing", "expected"),
    [
        ([""], ["Resolved: a b."]),
        (["b", ""], ["Resolved: a b."]),
        (["a b", "a b", "a b"], []),
        (["a b", "a b", "a b", ""], ["Resolved: a b."]),
        (["b", "b", "b", "b", "b"], ["Partly resolved: a b. b is still offline."]),
        (
            ["b", "b", "b", "a"],
            ["Partly resolved: a b. b is still offline.", "Resolved: a b."],
        ),
    ],
)
def test_outage_that_outlasts_its_warning_ends_when_its_members_have_returned(
    kind: WarningKind, missing: list[str], expected: list[str]
) -> None:
    """The statuses after the warning's end are five seconds apart."""
    later = [(60 + 5 * step, None, names) for step, names in enumerate(missing)]

    first, *rest = lines_for((0, kind, "a b"), *later)

    assert len(first) == 1
    assert [line for lines in rest for line in lines] == expected


def test_outage_that_a_later_warning_takes_over_is_resolved_only_once() -> None:
    lines = lines_for(
        (0, warnings.PARTITION, "a b"),
        (60, None, "b"),
        (67, warnings.SERVER_UNREACHABLE, "b"),
        (90, None, ""),
    )

    assert lines == [
        ["Warning: a b."],
        [],
        ["Partly resolved: a b.", "Warning: b."],
        ["Resolved: b."],
    ]


@pytest.mark.parametrize(
    ("suspects", "seconds", "is_printed"), [(0, 1, True), (1, 1, False), (1, 11, True)]
)
def test_line_about_a_dead_member_waits_a_little_for_those_that_are_suspected(
    suspects: int, seconds: int, is_printed: bool
) -> None:
    """If they die too, one line about the partition says it all."""
    harness = Harness()
    harness.problems.append(warnings.MEMBERS_DEAD.problem("ben"))
    status = replace(
        harness.status(started_ms=0), members={"suspect": suspects}, uptime_s=seconds
    )

    assert bool(WarningNotices().update(status)) == is_printed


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
