"""Tests for telling a relay that is behind from one that keeps up, or has failed."""

import pytest

from gossipchat.cluster.membership.events import OpenStream, RelayCongested
from gossipchat.cluster.routing.events import Reachable, SendIfRoom
from gossipchat.cluster.routing.relay_congestion import MAX_WAIT
from gossipchat.cluster.wire.frames import LinkQuery, LinkReport
from gossipchat.cluster.wire.memberlist import Ping
from tests.unit.cluster.routing.builders import (
    RoutingHarness,
    reachable,
    relayed,
    routed,
)

BOB = relayed("bob", "r1", "r2")


class LateAck:
    """A relayed node whose probe of Bob has reached the stage of the TCP ping."""

    def __init__(self) -> None:
        self.node = RoutingHarness.behind_nat("r1", "r2")
        self.node.learn(BOB)
        self.probe()

    def probe(self) -> None:
        ping = OpenStream("probe", BOB.address, Ping(1, BOB.name), timeout=1.0)
        output = self.node.handle(ping)
        self._queries = dict(
            zip(self.node.hops(output), output.of(SendIfRoom), strict=True)
        )

    def respond(self, relay: str) -> None:
        query = self._queries[relay].frame
        assert isinstance(query, LinkQuery)
        self.node.receive(relay, LinkReport(query.nonce, is_acknowledged=True))

    def wait(self, seconds: float, *, sending: str) -> list[RelayCongested]:
        """Return the reports while some relays keep forwarding other packets."""
        reports = []
        for _ in range(round(seconds * 10)):
            reports += self.node.advance(0.1).of(RelayCongested)
            for relay in sending.split():
                self.node.receive(relay, routed("bob", "me"))
        return reports


@pytest.mark.parametrize(
    ("responding", "sending", "detours"),
    [
        ("r1 r2", "r1 r2", []),
        ("r1", "r1 r2", [True]),
        ("", "r1 r2", [False]),
        ("", "r2", [False]),
        ("r1", "r1", []),
        ("", "", []),
    ],
    ids=[
        "both-keep-up",
        "one-is-behind",
        "both-are-behind",
        "one-is-behind-and-one-has-failed",
        "one-has-failed",
        "both-have-failed",
    ],
)
def test_relay_is_congested_only_if_it_sends_other_frames_but_no_response(
    responding: str, sending: str, detours: list[bool]
) -> None:
    scene = LateAck()
    for relay in responding.split():
        scene.respond(relay)

    reports = scene.wait(0.9, sending=sending)

    assert [report.has_detour for report in reports] == detours


def test_congestion_is_reported_until_the_relays_have_caught_up() -> None:
    scene = LateAck()
    assert len(scene.wait(3, sending="r1 r2")) == 5

    scene.respond("r1")
    scene.respond("r2")

    assert not scene.wait(3, sending="r1 r2")


def test_time_for_which_several_probes_wait_is_counted_once() -> None:
    scene = LateAck()
    scene.node.advance(0.2)
    scene.probe()

    reports = scene.wait(3, sending="r1 r2")

    assert sum(report.seconds for report in reports) == pytest.approx(3, abs=0.3)


def test_lost_query_does_not_stop_failure_detection_forever() -> None:
    scene = LateAck()
    scene.wait(MAX_WAIT, sending="r1 r2")

    assert not scene.wait(3, sending="r1 r2")
    assert not scene.node.routing.state.questions


@pytest.mark.parametrize("has_ended", [True, False])
def test_query_on_an_earlier_link_does_not_make_a_relay_congested(
    has_ended: bool,
) -> None:
    scene = LateAck()
    for relay in ("r1", "r2"):
        if has_ended:
            scene.node.break_link(relay)
        scene.node.link(relay)

    assert not scene.wait(3, sending="r1 r2")
    assert not scene.node.routing.state.questions


@pytest.mark.parametrize(("relay", "queried"), [("me", []), ("r1", ["r2"])])
def test_relay_does_not_wait_for_the_other_relay_of_its_own_client(
    relay: str, queried: list[str]
) -> None:
    node = RoutingHarness(Reachable.YES)
    client = relayed("bob", relay, "r2")
    node.learn(reachable("r2"), client)
    node.link("r2")
    ping = OpenStream("probe", client.address, Ping(1, client.name), timeout=1.0)

    assert node.hops(node.handle(ping)) == queried
