"""Tests for the limit on the absences that a node keeps outside a team."""

from msgspec.structs import replace

from gossipchat.base.types import AuthorKey
from gossipchat.chat.node.services.messaging.delays import long_gone
from gossipchat.chat.storage.reading.delays import Absence, AbsenceCause
from gossipchat.cluster.membership.remembered import MAX_DEPARTED


def absence(lost_ms: int) -> Absence:
    return Absence(
        device=AuthorKey(lost_ms.to_bytes(32)),
        cause=AbsenceCause.SILENCE,
        lost_ms=lost_ms,
        unconfirmed_ms=lost_ms,
    )


def test_later_departures_displace_neither_a_reachable_device_nor_an_outage() -> None:
    reachable = replace(absence(1), back_ms=2)
    in_outage = replace(absence(2), outage=1)
    departed = [absence(10 + number) for number in range(MAX_DEPARTED + 1)]

    assert long_gone([reachable, in_outage, *departed]) == [departed[0]]
