"""Tests for the warning about members that use an unknown cluster key."""

import pytest

from gossipchat.base.types import Address
from gossipchat.cluster.membership.core.diagnosis import (
    MAX_KEY_WARNINGS,
    UNKNOWN_KEY_WINDOW,
    WARNING_THRESHOLD,
)
from gossipchat.cluster.membership.events import PacketRejected
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, Harness


def receive_undecryptable(node: Harness, source: Address, count: int) -> None:
    for _ in range(count):
        node.handle(PacketRejected(source, "", unknown_key=True))
        node.now += 1


@pytest.mark.parametrize(
    ("pause", "warnings"), [(UNKNOWN_KEY_WINDOW - 10, 1), (UNKNOWN_KEY_WINDOW, 0)]
)
def test_undecryptable_packets_cause_a_warning_only_if_they_are_close_in_time(
    pause: float, warnings: int
) -> None:
    node = Harness(b.quiet_config()).start(BOB)

    receive_undecryptable(node, b.address_of(BOB), WARNING_THRESHOLD - 1)
    node.now += pause
    receive_undecryptable(node, b.address_of(BOB), 1)

    assert len(node.effects.warnings()) == warnings


def test_number_of_warnings_about_unknown_keys_is_limited() -> None:
    node = Harness(b.quiet_config()).start()

    for number, name in enumerate(b.numbered_names(MAX_KEY_WARNINGS + 1)):
        address = Address(f"10.2.{number // 200}.{number % 200 + 1}", 7946)
        node.receive(b.alive(name, address=address))
        receive_undecryptable(node, address, WARNING_THRESHOLD)

    assert len(node.effects.warnings()) == MAX_KEY_WARNINGS
