"""Tests for how the false-positive benchmark counts and charts its results."""

from bench.false_positives import Job, scenarios_to_chart
from bench.harness.cluster import StatusChange
from bench.real.false_positives import Tally, count_reports
from simulator.experiments import Alarms


def loss_run(percent: int, false_positives: int) -> tuple[Job, Alarms]:
    job = Job(
        protocol="SWIM", size=6, scenario="loss", level=percent, seed=1, seconds=9
    )
    alarms = Alarms(
        verdicts=2 * false_positives,
        deaths=false_positives,
        raised_by_healthy=0,
        pauses_declared_dead=0,
        pauses_suspected=0,
        pauses=0,
    )
    return job, alarms


def test_chart_omits_scenarios_without_false_positives() -> None:
    results = [loss_run(10, false_positives=0), loss_run(40, false_positives=1)]

    assert scenarios_to_chart(results) == ["loss 40"]


def test_chart_shows_all_scenarios_if_none_had_false_positives() -> None:
    assert scenarios_to_chart([loss_run(10, false_positives=0)]) == ["loss 10"]


def test_false_positive_count_excludes_duplicates_and_deaths_of_faulty_members() -> (
    None
):
    reports = [
        ("alice", "bob", "suspect"),
        ("alice", "bob", "dead"),  # A false positive, raised by a healthy member.
        ("carol", "bob", "dead"),  # A second report of the same death.
        ("carol", "bob", "alive"),
        ("alice", "bob", "alive"),
        ("faulty", "bob", "dead"),  # A new false positive, raised by a faulty member.
        ("alice", "faulty", "suspect"),
        ("alice", "faulty", "dead"),  # Not a false positive.
        ("faulty", "faulty", "dead"),  # A member's report about itself is ignored.
    ]
    changes = [
        StatusChange(time=0.0, observer=observer, subject=subject, status=status)
        for observer, subject, status in reports
    ]

    assert count_reports(changes, faulty={"faulty"}) == Tally(
        suspicions=1,
        false_reports=3,
        false_positives=2,
        raised_by_healthy=1,
        faulty_declared_dead=1,
    )
