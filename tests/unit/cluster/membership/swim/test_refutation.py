"""Tests for refuting claims about this node."""

import pytest

from gossipchat.base.warnings import NETWORK_SETUP
from gossipchat.cluster.effects import Notify, WarningCleared
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core.diagnosis import OWN_DEATHS
from gossipchat.cluster.membership.core.members import MAX_INCARNATION, LocalNode
from gossipchat.cluster.membership.events import PersistCounter
from gossipchat.cluster.membership.swim.refutation import INCARNATION_RESERVE
from gossipchat.cluster.wire.memberlist import Alive, Message, Ping, State
from gossipchat.cluster.wire.serf import encode_tags
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import (
    BOB,
    EVE,
    ME,
    Harness,
    alive,
    dead,
    suspect,
)

MY_META = encode_tags(b.MY_TAGS)


def my_alive(incarnation: int, meta: bytes = MY_META, vsn: str = "152255") -> Alive:
    return alive(ME, incarnation, meta, vsn=b.versions(vsn), address=b.MY_ADDRESS)


def repeatedly_listed_as(state: State, times: int, interval: float) -> Harness:
    """Start a node, and send it push/pulls claiming that its own state is ``state``."""
    node = Harness(auto_ack=True).start(BOB)
    for _ in range(times):
        node.advance(interval)
        node.receive_push_pull(b.listed(ME, state, node.member(ME).incarnation))
    return node


@pytest.mark.parametrize(
    ("claim", "expected_incarnation"),
    [
        pytest.param(suspect(ME, 7), 8, id="suspect"),
        pytest.param(dead(ME, 1), 2, id="dead"),
        pytest.param(dead(ME, 1, by=ME), 2, id="forged-leave"),
        pytest.param(my_alive(1, meta=b""), 2, id="wrong-tags"),
        pytest.param(my_alive(2, meta=b""), 3, id="newer-with-wrong-tags"),
        pytest.param(my_alive(1, vsn="152254"), 2, id="wrong-versions"),
        pytest.param(my_alive(1), 1, id="correct"),
        pytest.param(my_alive(0, meta=b""), 1, id="outdated-alive"),
        pytest.param(dead(ME, 0), 1, id="outdated-dead"),
    ],
)
def test_false_report_about_this_node_is_refuted_unless_outdated(
    claim: Message, expected_incarnation: int
) -> None:
    """The new incarnation is persisted first, and then piggybacked on the ack."""
    node = Harness(b.quiet_config()).start()
    node.membership.state.saved_incarnation = 1  # The reserve is used up.

    effects = node.receive(Ping(7, ME), claim)

    refuted = expected_incarnation > 1
    assert effects.sent(Alive) == [my_alive(expected_incarnation)]
    first = next(each for each in effects if not isinstance(each, Notify))
    saved = PersistCounter("incarnation", expected_incarnation + INCARNATION_RESERVE)
    assert (first == saved) == refuted
    assert node.membership.state.health_score == (1 if refuted else 0)


def test_refutation_is_resent_directly_to_a_live_accuser_that_missed_it() -> None:
    """
    The node resends the refutation only after it has finished gossiping it, and at most
    twice per second.
    """
    node = Harness(b.quiet_config(), auto_ack=True).start(EVE, "gone")
    assert not node.receive(suspect(ME), suspect(ME), dead("gone", by="gone")).sent(
        Alive
    )
    outdated_claims = [dead(ME, by=name) for name in (EVE, EVE, ME, "gone", "unknown")]
    refutation = (b.address_of(EVE), my_alive(2))

    for delay, expected in [(10, [refutation]), (0.4, []), (0.11, [refutation])]:
        node.advance(delay)
        assert node.receive(*outdated_claims).all_sent() == expected


def test_refutation_is_resent_to_each_of_several_simultaneous_accusers() -> None:
    node = b.idle_node(BOB, EVE)
    node.receive(suspect(ME))
    node.advance(10)

    effects = node.receive(dead(ME, by=BOB), dead(ME, by=EVE))

    assert effects.sent(Alive, to=BOB) == effects.sent(Alive, to=EVE) == [my_alive(2)]


def test_node_survives_an_attack_that_exhausts_its_incarnation_number() -> None:
    """The node keeps probing. A restart resets its incarnation to 1."""
    node = Harness().start(BOB)
    node.receive(suspect(ME, MAX_INCARNATION), dead(ME, MAX_INCARNATION))

    assert node.advance(5).sent(Ping)

    counters = {"incarnation": MAX_INCARNATION}
    restarted = Harness(local=LocalNode(ME, b.MY_ADDRESS, b.MY_KEY, counters=counters))
    assert restarted.start().incarnation(ME) == 1


def test_address_change_is_announced_with_a_new_incarnation() -> None:
    node = Harness(b.quiet_config()).start(BOB)
    node.membership.state.saved_incarnation = 1  # The reserve is used up.
    new_address = b.address_of("elsewhere")

    effects = node.handle(events.AddressChanged(new_address))

    assert PersistCounter("incarnation", 2 + INCARNATION_RESERVE) in effects
    (change,) = effects.notified(events.MemberChanged)
    assert change.reason == "moved"
    claims = [claim for claim in node.advance(1).sent(Alive) if claim.node == ME]
    assert {(claim.address, claim.incarnation) for claim in claims} == {
        (new_address, 2)
    }

    # A newer claim that still has the old address is overridden without a warning.
    node.receive(my_alive(7, meta=b.signed_meta(ME, b.MY_PRIVATE_KEY)))
    assert not node.advance(1).warnings()
    assert node.incarnation(ME) == 8

    assert node.handle(events.AddressChanged(new_address)) == []


def test_address_change_resets_the_local_health_score() -> None:
    node = Harness(b.quiet_config()).start(BOB)
    node.receive(suspect(ME))
    assert node.membership.state.health_score == 1

    node.handle(events.AddressChanged(b.address_of("elsewhere")))

    assert node.membership.state.health_score == 0


@pytest.mark.parametrize("has_returned", [False, True])
def test_deaths_during_losses_of_contact_in_both_directions_cause_no_warning(
    has_returned: bool,
) -> None:
    """With bad Wi-Fi at either end, each of two members declares the other dead."""
    node = Harness(auto_ack=True).start(BOB)

    for incarnation in range(1, 5):
        node.advance(6)
        node.receive(dead(BOB, incarnation, by=ME))
        if has_returned:
            node.receive(alive(BOB, incarnation + 1))
        node.receive(dead(ME, node.member(ME).incarnation))
        node.receive(alive(BOB, incarnation + 1))

    assert not node.effects.warnings()


def test_overloaded_node_does_not_blame_its_address_for_being_declared_dead() -> None:
    node = b.idle_node(BOB)

    for _ in range(5):
        node.advance(15)
        node.handle(events.FellBehind(seconds=1, discards=True))
        node.receive(dead(ME, node.member(ME).incarnation))

    assert not node.effects.warnings()


def test_several_reports_of_a_death_after_one_reconnection_cause_no_warning() -> None:
    node = repeatedly_listed_as(State.DEAD, times=5, interval=0.5)

    assert not node.effects.warnings()


@pytest.mark.full
@pytest.mark.promise("names")
def test_node_that_is_repeatedly_declared_dead_warns_about_its_advertised_address() -> (
    None
):
    # Occasional deaths and frequent suspicions have other causes, such as pauses.
    for node in (
        repeatedly_listed_as(State.DEAD, times=2, interval=15),
        repeatedly_listed_as(State.DEAD, times=5, interval=90),
        repeatedly_listed_as(State.SUSPECT, times=5, interval=15),
    ):
        assert not node.effects.warnings()
        assert not node.advance(180).notified(WarningCleared)

    node = repeatedly_listed_as(State.DEAD, times=5, interval=15)

    (warning,) = node.effects.warnings()
    assert str(b.MY_ADDRESS) in warning
    assert node.advance(180).notified(WarningCleared) == [
        WarningCleared(ME, NETWORK_SETUP, OWN_DEATHS)
    ]
