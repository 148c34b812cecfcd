"""Run the loops of broadcasts briefly, without judging their timings."""

import pytest

from bench.harness.brokers import BROKERS
from bench.harness.systems import GOSSIPCHAT
from bench.real.broadcast_loop import Loop, format_loops, measure_loops

pytestmark = pytest.mark.processes


def test_threads_and_calls_in_flight_are_measured_on_every_system() -> None:
    loops = [Loop(2), Loop(8, is_pipelined=True)]

    results = list(measure_loops([GOSSIPCHAT], loops, seconds=0.2))

    report = format_loops(results)
    brokers = [broker.name for broker in BROKERS if broker.is_installed]
    for name in (GOSSIPCHAT.name, *brokers):
        assert f"| {name}: 2 senders |" in report
        assert f"| {name}: 8 in flight |" in report
    assert all(result.rate > 0 for result in results)
