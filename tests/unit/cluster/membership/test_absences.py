"""A node knows when members went only if it was awake at the time."""

import pytest

from gossipchat.cluster.membership.events import Status
from tests.unit.cluster.membership.builders import BOB, Harness, dead

NIGHT = 8 * 3600


def has_seen_bob_go(node: Harness) -> bool:
    assert node.status(BOB) is Status.DEAD
    return node.membership.state.has_seen_go(BOB)


def lose_bob(node: Harness) -> None:
    node.receive(dead(BOB))


def test_death_is_no_longer_first_hand_news_after_a_sleep() -> None:
    node = Harness(auto_ack=True).start(BOB)
    node.advance(1)
    lose_bob(node)
    assert has_seen_bob_go(node)

    node.stall(NIGHT)

    assert not has_seen_bob_go(node)


@pytest.mark.parametrize(("awake", "has_seen"), [(0, False), (5, True)])
def test_member_must_answer_after_a_sleep_to_be_seen_going(
    awake: int, has_seen: bool
) -> None:
    node = Harness(auto_ack=True).start(BOB)
    node.advance(1)
    node.stall(NIGHT)
    if awake:
        node.advance(awake)

    lose_bob(node)

    assert has_seen_bob_go(node) == has_seen
