"""Run the benchmark of strangers' greetings on a real server."""

import pytest

from bench.strangers import measure
from testbed.lab.exposed_server import SETUPS
from testbed.network.namespaces import namespaces_unavailable_reason

pytestmark = [
    pytest.mark.processes,
    pytest.mark.soak,
    pytest.mark.usefixtures("restore_signal_handlers"),
]


@pytest.mark.parametrize("setup", SETUPS)
def test_ten_megabytes_of_any_greeting_neither_stall_a_server_nor_fill_its_memory(
    setup: str,
) -> None:
    """Small greetings are limited to four times as many as a port admits at once."""
    if reason := namespaces_unavailable_reason():
        pytest.skip(reason)
    results = measure(setup, size=10_000_000, connections=1000)

    assert [each for each in results if each.stall > 0.5] == []
    assert [each for each in results if each.memory > 100_000_000] == []
