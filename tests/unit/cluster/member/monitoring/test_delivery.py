"""Tests for the wording of the warning about stuck messages."""

import pytest
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.log.clock import MIN_PLAUSIBLE_WALL_MS
from gossipchat.cluster.member.monitoring.delivery import LIKELY_CAUSES, stuck_messages
from gossipchat.cluster.replication.events import LinkFault
from gossipchat.cluster.replication.health import Blockage

NOW_MS = 1_700_000_000_000


def blockage(name: str, *, is_incoming: bool, fault: LinkFault) -> Blockage:
    return Blockage(
        peer=AuthorKey(name.encode().ljust(32)),
        name=NodeName(name),
        is_incoming=is_incoming,
        is_outgoing=not is_incoming,
        seconds=40 if name == "anna" else 30,
        can_store=True,
        fault=fault,
    )


@pytest.mark.parametrize("fault", LinkFault)
@pytest.mark.parametrize(
    ("from_anna", "from_bert", "summary"),
    [
        (True, True, "Messages from anna and bert are not getting through"),
        (False, False, "Messages are not getting through to anna and bert"),
        (True, False, "Messages are not getting through to or from anna and bert"),
    ],
)
def test_one_warning_gives_the_members_the_direction_and_the_best_known_cause(
    from_anna: bool, from_bert: bool, summary: str, fault: LinkFault
) -> None:
    anna = blockage("anna", is_incoming=from_anna, fault=LinkFault.UNKNOWN)
    bert = blockage("bert", is_incoming=from_bert, fault=fault)

    (problem,) = stuck_messages([anna, bert], wall_ms=NOW_MS)

    assert problem.summary == summary
    assert problem.detail == LIKELY_CAUSES[fault]
    assert problem.alerts_from == (anna.peer, bert.peer)
    assert problem.since_ms == NOW_MS - 40_000


def test_warning_names_a_server_as_people_know_it() -> None:
    hub = blockage("hub-ed2b", is_incoming=True, fault=LinkFault.UNKNOWN)

    (problem,) = stuck_messages([hub], NOW_MS, lambda name: name.removesuffix("-ed2b"))

    assert problem.summary == "Messages from hub are not getting through"
    assert problem.members == ("hub-ed2b",)


def test_member_cannot_date_a_warning_before_1970() -> None:
    ancient = blockage("evil", is_incoming=False, fault=LinkFault.UNKNOWN)
    ancient = replace(ancient, seconds=2**32)

    (problem,) = stuck_messages([ancient], wall_ms=NOW_MS)

    assert problem.since_ms == MIN_PLAUSIBLE_WALL_MS
