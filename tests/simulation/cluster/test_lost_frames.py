"""
Test that no exchange on a link depends on a particular frame being delivered.

TCP does not lose frames, but a peer can drop one when it reaches a limit or hits a bug.
The test iterates over the table of frames, so a new kind of frame makes it fail until
the scenario uses that frame.
"""

from typing import get_args

import pytest

from gossipchat.cluster.membership.events import SyncRequest
from gossipchat.cluster.wire import frames
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.teams import SimulatedTeam
from tests.simulation.builders import (
    DEAD,
    delivered_texts,
    members_reported_as,
    start_cluster,
)
from tests.simulation.cluster.files import bystander, contents, fetches
from tests.simulation.cluster.forks import fork_feed, wait_for_convergence
from tests.simulation.cluster.relays import delivers_within, start_team

pytestmark = pytest.mark.full

NOT_SIMULATED = (
    frames.Hello,
    frames.Close,
    frames.Clock,
    frames.LinkAck,
    frames.UnknownFrame,
)
"""``gossipchat.cluster.member.net.links`` handles these frames. It times out the
handshake, treats a missing ``Close`` as a broken link and sends ``Clock`` periodically.
``LinkAck`` stands in for TCP's acknowledgments."""

MEMBERSHIP_KINDS = get_args(frames.MembershipFrame)

ROUTING_KINDS = get_args(frames.RoutingFrame)
"""Only a cluster with relayed members uses these frames."""

TEAM_KINDS = (*get_args(frames.TeamFrame), *get_args(frames.AdmissionFrame))

TRANSFER_KINDS = (frames.TransferSegment, frames.SegmentAck)

INVITE_KINDS = get_args(frames.InviteFrame)
"""Invite frames, which are not simulated. A joining device repeats its request until it
gets a response, so it tolerates lost frames."""

KEY_VALUE_KINDS = get_args(frames.KeyValueFrame)
"""The key-value store never repeats a frame. A link loses frames only by closing, and
the store compares the copies again on the next one."""

OTHER_KINDS = [
    kind
    for kind in get_args(frames.Frame)
    if kind not in (*NOT_SIMULATED, *INVITE_KINDS, *KEY_VALUE_KINDS)
    and kind not in (*MEMBERSHIP_KINDS, *ROUTING_KINDS, *TEAM_KINDS, *TRANSFER_KINDS)
]


class FrameDropper:
    """
    Drop the first frame of a given type that each host sends to each other host.

    After ``reset``, the next such frame is dropped again.
    """

    def __init__(self, kind: type) -> None:
        self._kind = kind
        self._pairs: set[tuple[str, str]] = set()
        self.count = 0

    def __call__(
        self, source: str, target: str, frame: frames.Frame
    ) -> frames.Frame | None:
        if not isinstance(frame, self._kind) or (source, target) in self._pairs:
            return frame
        self._pairs.add((source, target))
        self.count += 1
        return None

    def reset(self) -> None:
        self._pairs.clear()


def assert_converges(cluster: SimulatedCluster, message_count: int) -> None:
    """Wait until all inventories, which include presence, are equal and complete."""

    def inventories_match() -> bool:
        states = [node.running_peer.replication.state for node in cluster.running_nodes]
        if any(node.disk.corrupt_batches for node in cluster.running_nodes):
            return False
        return len({state.inventory.digest() for state in states}) == 1

    wait_for_convergence(cluster)
    assert cluster.run_until(inventories_match, timeout=120)
    for node in cluster.running_nodes:
        assert len(node.history()) == message_count


@pytest.mark.promise("durability")
@pytest.mark.parametrize("kind", OTHER_KINDS, ids=lambda kind: kind.__name__)
def test_cluster_converges_if_the_first_frame_of_any_one_type_is_lost(
    kind: type,
) -> None:
    cluster = start_cluster(seed=0, size=4)
    dropper = FrameDropper(kind)
    cluster.links.tamper = dropper

    fork_feed(cluster, trunk=2, left=6, right=9, after_branch=lambda _: dropper.reset())
    assert_converges(cluster, message_count=17)

    # From here on nobody writes, so only a retry can make up for a lost frame.
    cluster.run(60)
    dropper.reset()
    # Three nodes lose the same batch, so some of their requests cannot be served.
    corruption = cluster.nodes["n1"].disk.corrupt_random_batch(cluster.scheduler.rng)
    for name in ("n1", "n2", "n3"):
        node = cluster.nodes[name]
        node.disk.corrupt_batches |= cluster.nodes["n1"].disk.corrupt_batches
        node.handle(corruption)
    assert_converges(cluster, message_count=17)

    dropper.reset()
    cluster.crash("n3")
    cluster.start("n4", seeds=["n2"])
    assert_converges(cluster, message_count=17)

    assert dropper.count > 0, "the scenario does not use this kind of frame"
    # n0 is left out, because restoring its snapshot made it forget some messages.
    for name in ("n1", "n2", "n4"):
        assert len(delivered_texts(cluster.nodes[name])) == 17


@pytest.mark.parametrize("kind", MEMBERSHIP_KINDS, ids=lambda kind: kind.__name__)
def test_membership_converges_if_the_first_frame_of_any_one_type_is_lost(
    kind: type,
) -> None:
    cluster = start_cluster(seed=1, size=12)
    dropper = FrameDropper(kind)
    cluster.links.tamper = dropper
    names = list(cluster.nodes)
    cluster.run(2)

    cluster.crash(names.pop())
    assert cluster.run_until(cluster.membership_converged, timeout=60)

    cluster.partition(names[:5], names[5:])
    cluster.run(30)
    dropper.reset()
    cluster.heal()

    assert cluster.run_until(cluster.membership_converged, timeout=60)
    assert dropper.count > 0, "the scenario does not use this kind of frame"


@pytest.mark.parametrize("kind", ROUTING_KINDS, ids=lambda kind: kind.__name__)
def test_relayed_members_stay_alive_if_the_first_routing_frame_of_a_kind_is_lost(
    kind: type,
) -> None:
    cluster = start_team(seed=1)
    dropper = FrameDropper(kind)
    cluster.links.tamper = dropper

    # A push/pull needs ``StartPushPull``, and a pause leads to link queries.
    bob = cluster.nodes["bob"]
    cluster.nodes["relay0"].handle(SyncRequest(bob.advertised_address))
    cluster.pause("bob")
    cluster.run(5)
    cluster.resume("bob")
    cluster.run(25)
    assert not members_reported_as(cluster, DEAD)

    # Bob cannot check Amy's new address himself, so he has to ask his relays.
    cluster.partition(["amy"], ["bob"])
    cluster.move("amy", None)
    cluster.run(20)

    assert dropper.count > 0, "the scenario does not use this kind of frame"
    assert cluster.membership_converged()
    assert delivers_within(cluster, 1, "bob")


@pytest.mark.parametrize("kind", TEAM_KINDS, ids=lambda kind: kind.__name__)
def test_team_converges_if_the_first_frame_of_any_one_type_is_lost(kind: type) -> None:
    cluster = SimulatedCluster(1)
    team = SimulatedTeam(cluster)
    team.start_all(4, admins=("n1",))
    assert cluster.run_until(team.has_converged, timeout=20)
    dropper = FrameDropper(kind)
    cluster.links.tamper = dropper

    # Each side makes changes that the other has to ask for, or be shown evidence of.
    cluster.partition(["n0", "n2"], ["n1", "n3"])
    cluster.run(20)
    team.remove("n2")
    team.remove("n3", by="n1")
    cluster.run(5)
    cluster.heal()
    assert cluster.run_until(team.has_converged, timeout=120)
    team.invite("n4")
    cluster.run(1)

    assert cluster.run_until(team.has_converged, timeout=120)
    assert {node.hostname for node in team.members} == {"n0", "n1", "n4"}
    assert dropper.count > 0, "the scenario does not use this kind of frame"


@pytest.mark.parametrize("kind", TRANSFER_KINDS, ids=lambda kind: kind.__name__)
def test_file_arrives_if_the_first_frame_of_any_one_type_is_lost(kind: type) -> None:
    cluster = start_cluster(seed=1, size=4)
    dropper = FrameDropper(kind)
    cluster.links.tamper = dropper
    uploader = cluster.nodes["n0"]

    file = uploader.files.upload(contents())
    assert cluster.run_until(lambda: uploader.files.is_safe(file), timeout=300)

    assert fetches(bystander(cluster, file), file, timeout=300)
    assert dropper.count > 0, "the scenario does not use this kind of frame"
