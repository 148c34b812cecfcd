"""Tests for the deploy benchmark: how it counts, and short real runs."""

import pytest

from bench.deploy import evaluate, measure_deploy, measure_kill, measure_probes
from bench.harness.deploy_programs import Callback, Request
from bench.harness.deployment import Size
from bench.harness.systems import GOSSIPCHAT

TINY = Size(workers=2, keys=50)

FIRST_GAIN = Callback(start=-2, end=-1, gained=["a", "b"], lost=[])


def reply(key: str, start: float, end: float, value: int) -> Request:
    return Request(key=key, start=start, end=end, value=value, error=None)


def test_excess_wait_excludes_only_the_union_of_the_callbacks_for_that_key() -> None:
    callbacks = [
        Callback(start=9, end=12, gained=[], lost=["a"]),
        Callback(start=11, end=13, gained=["a"], lost=[]),
        Callback(start=13, end=19, gained=["b"], lost=[]),
        Callback(start=19, end=25, gained=[], lost=["a"]),
    ]

    outcome = evaluate([reply("a", 10, 20, value=1)], callbacks, {"a": 1})

    assert outcome.longest_excess_wait == 6
    assert not outcome.meets_target(TINY)
    assert outcome.meets_target(Size(workers=32, keys=10_000))


def test_lost_and_doubled_counts_of_different_keys_do_not_cancel_out() -> None:
    requests = [
        reply("a", 0, 1, value=1),
        reply("a", 2, 3, value=1),
        reply("b", 0, 1, value=2),
    ]

    outcome = evaluate(requests, [FIRST_GAIN], {"a": 1, "b": 2})

    assert (outcome.lost, outcome.doubled, outcome.backward) == (1, 1, 1)


def test_overlapping_and_failed_requests_are_not_miscounts() -> None:
    requests = [
        reply("a", 1, 2, value=2),
        reply("a", 0, 3, value=1),
        Request(key="a", start=4, end=5, value=None, error="RequestLostError"),
    ]

    outcome = evaluate(requests, [FIRST_GAIN], {"a": 3})

    assert (outcome.lost, outcome.doubled, outcome.backward) == (0, 0, 0)
    assert outcome.errors == {"RequestLostError": 1}


@pytest.mark.processes
def test_short_deploy_sends_requests_throughout() -> None:
    outcome = measure_deploy(GOSSIPCHAT, TINY, order="start-first", rate=100)

    assert outcome.requests > 100


@pytest.mark.processes
@pytest.mark.soak
def test_killed_workers_keys_are_gained_after_the_kill() -> None:
    assert measure_kill(GOSSIPCHAT, Size(workers=3, keys=50)) > 0


@pytest.mark.processes
@pytest.mark.soak
def test_probes_are_counted_while_a_worker_comes_and_goes() -> None:
    metrics = measure_probes(GOSSIPCHAT, TINY, visits=1)

    assert metrics["gossipchat_probe_duration_seconds_count"] > 0
