"""Test that members warn when messages are stuck between them, and only then."""

from collections.abc import Iterable
from itertools import permutations

import pytest

from gossipchat.chat.protocol.core.events import Receipt, ReceiptRequest
from gossipchat.cluster.effects import RequestCompleted
from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership.events import SendPacket, Status
from gossipchat.cluster.membership.identity import KIND_TAG, MEMBER_KIND
from gossipchat.cluster.membership.member_list import MembersChanged, NodeChange
from gossipchat.cluster.replication.events import AlertHostsChanged, LinkFault
from gossipchat.cluster.replication.health import Blockage
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.datagrams import DatagramMessage
from gossipchat.cluster.wire.frames import Batches
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.delivery_scenarios import LONG_TEXT, TUNNEL_LIMIT
from testbed.simulator.network import NetworkConditions
from testbed.simulator.teams import SimulatedTeam
from tests.simulation.builders import all_delivered, seeds, send_messages, start_cluster
from tests.simulation.cluster.relays import start_team

pytestmark = pytest.mark.full


def blockages(node: SimulatedNode) -> list[Blockage]:
    return node.running_peer.replication.health.blockages()


def warned(cluster: SimulatedCluster) -> dict[str, set[str]]:
    """Return the members that each node names, if it names any."""
    return {
        node.hostname: {each.name for each in blockages(node)}
        for node in cluster.running_nodes
        if blockages(node)
    }


def forbid_warnings(cluster: SimulatedCluster) -> None:
    """Fail the test as soon as any node warns."""
    assert warned(cluster) == {}
    cluster.scheduler.call_later(0.5, lambda: forbid_warnings(cluster))


def block(cluster: SimulatedCluster, name: str, max_bytes: int = 0) -> None:
    cluster.limit_tcp([name], cluster.nodes.keys() - {name}, max_bytes)


def delete_everything(node: SimulatedNode) -> None:
    while node.disk.batches():
        node.handle(node.disk.trim(node.disk.batches()[-1]))


def naming_each_other(name: str, others: Iterable[str]) -> dict[str, set[str]]:
    others = set(others) - {name}
    return {name: others} | {other: {name} for other in others}


# --- Warnings -------------------------------------------------------------------------


@seeds(3)
@pytest.mark.parametrize("size", [3, pytest.param(16, marks=pytest.mark.soak)])
@pytest.mark.parametrize("sender", ["n0", "n2"])
@pytest.mark.parametrize(
    ("max_bytes", "fault"),
    [(0, LinkFault.NO_CONNECTION), (TUNNEL_LIMIT, LinkFault.STALLED)],
)
def test_both_sides_report_a_stuck_message_and_its_cause_until_it_arrives(
    seed: int, size: int, sender: str, max_bytes: int, fault: LinkFault
) -> None:
    cluster = start_cluster(seed, size)
    cluster.run(20)
    block(cluster, "n2", max_bytes)
    cluster.say(sender, LONG_TEXT)
    cluster.run(29)
    assert warned(cluster) == {}

    cluster.run(31)
    assert warned(cluster) == naming_each_other("n2", cluster.nodes)
    for node in cluster.running_nodes:
        has_message = (node.name == "n2") == (sender == "n2")
        assert {each.is_outgoing for each in blockages(node)} == {has_message}
        assert {each.is_incoming for each in blockages(node)} == {not has_message}
        assert max(each.fault for each in blockages(node)) is fault

    cluster.heal()
    cluster.run(25)
    assert all_delivered(cluster, 1)
    assert warned(cluster) == {}


@pytest.mark.parametrize("sender", ["n0", "n2"])
def test_short_messages_do_not_hide_that_a_long_one_is_stuck(sender: str) -> None:
    cluster = start_cluster(0, 3)
    cluster.run(20)
    block(cluster, "n2", TUNNEL_LIMIT)
    cluster.say(sender, LONG_TEXT)
    send_messages(cluster, ["n0", "n1", "n2"], count=10, interval=2)
    assert warned(cluster) == naming_each_other("n2", cluster.nodes)


def test_gap_is_reported_although_the_newest_entry_has_arrived() -> None:
    cluster = start_cluster(0, 2)
    cluster.links.tamper = lambda source, target, frame: (
        None
        if isinstance(frame, Batches) and b"lost" in b"".join(frame.batches)
        else frame
    )
    for text in ("lost", "newest"):
        cluster.say("n0", text)
        cluster.run(0.5)
    cluster.run(59)
    assert [text for _, text in cluster.nodes["n1"].history()] == ["newest"]
    assert warned(cluster) == naming_each_other("n0", ["n1"])


def test_stuck_message_is_reported_after_its_author_has_left() -> None:
    cluster = start_cluster(0, 3)
    block(cluster, "n2")
    cluster.say("n0", "goodbye")
    cluster.run(1)
    cluster.leave("n0")
    cluster.run(59)
    assert warned(cluster) == naming_each_other("n2", ["n1"])


def test_member_with_a_full_disk_says_that_it_cannot_store() -> None:
    cluster = start_cluster(0, 3)
    cluster.run(5)
    cluster.nodes["n2"].disk.is_full = True
    send_messages(cluster, ["n0"], count=30, interval=2, length=3000)
    assert warned(cluster) == naming_each_other("n2", cluster.nodes)
    assert not blockages(cluster.nodes["n1"])[0].can_store


def test_member_that_restarts_with_an_older_disk_is_asked_again() -> None:
    cluster = start_cluster(0, 2)
    cluster.run(5)
    backup = cluster.nodes["n1"].disk.copy_files()
    cluster.say("n0", LONG_TEXT)
    cluster.run(30)
    block(cluster, "n1", TUNNEL_LIMIT)
    cluster.crash("n1")
    cluster.nodes["n1"].disk = backup
    cluster.start("n1")
    cluster.run(60)
    assert warned(cluster) == naming_each_other("n0", ["n1"])


def test_warning_ends_when_the_other_member_is_gone() -> None:
    cluster = start_cluster(0, 2)
    block(cluster, "n1")
    cluster.say("n0", "hello")
    cluster.run(60)
    assert len(warned(cluster)) == 2
    cluster.lose_power("n1")
    cluster.run(20)
    assert warned(cluster) == {}


@pytest.mark.parametrize("sender", ["n0", "n7"])
@pytest.mark.parametrize(
    ("has_webhook", "size", "deadline"),
    [
        (True, 32, 60),
        pytest.param(False, 32, 90 + 32, marks=pytest.mark.soak),
        pytest.param(True, 96, 60, marks=pytest.mark.soak),
        pytest.param(False, 96, 90 + 96, marks=pytest.mark.soak),
    ],
)
def test_large_cluster_reports_a_blocked_member_within_the_documented_time(
    sender: str, has_webhook: bool, size: int, deadline: float
) -> None:
    cluster = SimulatedCluster(0)
    names = cluster.start_converged(size)
    hosts = frozenset([cluster.nodes["n7"].key] if has_webhook else [])
    for node in cluster.running_nodes:
        node.handle(AlertHostsChanged(hosts))
    cluster.run(3)
    block(cluster, "n7")
    cluster.say(sender, "the database is down")
    cluster.run(deadline)
    assert warned(cluster) == naming_each_other("n7", names)


def start_two_sites(size: int, *, has_chat_between: bool) -> SimulatedCluster:
    """Start two sites of some size, which reach only ``seed`` and not each other."""
    cluster = SimulatedCluster(0)
    cluster.start("seed", tags={} if has_chat_between else {KIND_TAG: MEMBER_KIND})
    for name in (*site("east", size), *site("west", size)):
        cluster.start(name, ["seed"])
        cluster.run(0.1)
    cluster.run(20)
    cluster.partition(site("east", size), site("west", size))
    return cluster


def site(name: str, size: int) -> list[str]:
    return [f"{name}{number}" for number in range(size)]


@pytest.mark.parametrize("size", [1, 3])
def test_sites_that_only_a_member_without_chat_joins_name_each_other(size: int) -> None:
    cluster = start_two_sites(size, has_chat_between=False)
    east = site("east", size)
    west = site("west", size)
    cluster.say("east0", "hello")
    cluster.run(60)
    # Suspicions come and go, because most third members cannot forward a ping.
    for node, other in permutations(cluster.running_nodes, 2):
        assert node.status_of(other.name) in (Status.ALIVE, Status.SUSPECT)
    assert warned(cluster) == {
        name: set(west if name in east else east) for name in (*east, *west)
    }
    cluster.heal()
    cluster.run(25)
    assert warned(cluster) == {}


def test_sender_warns_if_the_member_between_forwards_only_pings() -> None:
    """A Serf agent forwards no questions, so the only evidence is silence."""
    cluster = start_two_sites(1, has_chat_between=False)
    # Like an agent, the member between knows no route to the recipient.
    routing = cluster.nodes["seed"].running_peer.routing
    unlisted = NodeChange(
        cluster.nodes["west0"].key, None, is_live=False, is_status_only=False
    )
    routing.state.members.update(
        MembersChanged(changes=(), updates=(), nodes=[unlisted])
    )
    cluster.say("east0", "hello")
    cluster.run(60)
    assert warned(cluster) == {"east0": {"west0"}}


@pytest.mark.parametrize("can_reconnect", [False, True])
def test_member_without_udp_reports_that_large_packets_are_dropped(
    can_reconnect: bool,
) -> None:
    """Pings pass over TCP. The questions share a link with the stuck message."""
    cluster = start_cluster(0, 3)
    cluster.network.set_udp_blocked("n2")
    cluster.run(30)
    block(cluster, "n2", TUNNEL_LIMIT if can_reconnect else 500)
    cluster.say("n0", LONG_TEXT)
    cluster.run(60)
    assert warned(cluster) == naming_each_other("n2", cluster.nodes)


def test_messages_that_expire_while_they_are_stuck_are_reported() -> None:
    """No message is kept for long enough to be stuck for 30 seconds by itself."""
    cluster = start_cluster(0, 2)
    sender = cluster.nodes["n0"]
    block(cluster, "n1")
    for _ in range(6):
        earlier = sender.disk.batches()
        cluster.say("n0", "hello", request_id=object())
        cluster.run(5)
        own = [batch for batch in earlier if batch.feed.author == sender.key]
        sender.handle(sender.disk.trim(own[-1]))
        cluster.run(5)
    assert warned(cluster) == naming_each_other("n0", ["n1"])


# --- No false warnings ----------------------------------------------------------------


def test_idle_cluster_sends_no_questions() -> None:
    cluster = start_cluster(0, 4)
    cluster.say("n0", "hello")
    cluster.run(35)

    def check_effect(node: SimulatedNode, effect: Effect) -> None:
        if isinstance(effect, SendPacket):
            for part in effect.parts:
                assert not isinstance(memberlist.decode(part), DatagramMessage)

    cluster.on_effect = check_effect
    cluster.run(45)


def test_entries_that_retention_has_deleted_cause_no_warning() -> None:
    cluster = start_cluster(0, 3)
    forbid_warnings(cluster)
    send_messages(cluster, ["n0", "n1"], count=3, interval=0.5)
    node = cluster.nodes["n2"]
    delete_everything(node)
    cluster.run(60)
    assert node.history() == []


@pytest.mark.parametrize("has_written_since", [False, True])
def test_entries_that_the_only_relay_has_deleted_cause_no_warning(
    has_written_since: bool,
) -> None:
    cluster = start_team(0, relay_count=1)
    forbid_warnings(cluster)
    cluster.say("ann", "from last year")
    cluster.run(1)
    delete_everything(cluster.nodes["relay0"])
    newcomer = cluster.start("cleo", ["relay0"], site=cluster.add_site("third home"))
    if has_written_since:
        cluster.say("ann", "welcome")
    cluster.run(75)
    assert [text for _, text in newcomer.history()] == ["welcome"] * has_written_since


def team_whose_newcomer_lacks_an_expired_message() -> SimulatedCluster:
    cluster = start_team(0, relay_count=1)
    cluster.say("ann", "from last year")
    cluster.run(1)
    delete_everything(cluster.nodes["relay0"])
    cluster.start("cleo", ["relay0"], site=cluster.add_site("third home"))
    return cluster


def test_newcomer_confirms_new_messages_although_older_ones_have_expired() -> None:
    cluster = team_whose_newcomer_lacks_an_expired_message()
    cluster.run(3)
    cluster.say("ann", "welcome")
    cluster.run(3)
    ann = cluster.nodes["ann"]
    for text, is_expected in (("welcome", True), ("from last year", False)):
        ann.handle(ReceiptRequest(request_id=text, id=ann.sent_ids[text], room=None))
        cluster.run(2)
        response = ann.responses[-1]
        assert isinstance(response, RequestCompleted)
        assert isinstance(response.result, Receipt)
        assert ("cleo" in response.result.have) == is_expected


@pytest.mark.full
def test_newcomer_who_lacks_expired_entries_blames_only_the_blocked_member() -> None:
    cluster = team_whose_newcomer_lacks_an_expired_message()
    cluster.run(60)

    block(cluster, "bob", TUNNEL_LIMIT)
    cluster.say("bob", LONG_TEXT)
    cluster.run(20)
    cluster.say("ann", "good morning")
    cluster.run(70)

    assert warned(cluster)["cleo"] == {"bob"}


def test_entries_that_expired_between_two_sites_cause_no_warning_at_either() -> None:
    cluster = start_two_sites(4, has_chat_between=True)
    forbid_warnings(cluster)
    for name in site("west", 4):
        cluster.crash(name)
    cluster.say("east0", "from last year")
    cluster.run(10)
    delete_everything(cluster.nodes["seed"])
    for name in site("west", 4):
        cluster.start(name)
    cluster.run(90)
    assert cluster.nodes["west0"].history() == []


@pytest.mark.parametrize("size", [1, 4])
def test_sites_that_a_member_with_chat_joins_cause_no_warning(size: int) -> None:
    cluster = start_two_sites(size, has_chat_between=True)
    forbid_warnings(cluster)
    send_messages(cluster, ["east0", "west0"], count=4, interval=10)
    assert all_delivered(cluster, 8)


def test_burst_on_a_slow_uplink_causes_no_warning() -> None:
    cluster = start_team(0, relay_count=1)
    forbid_warnings(cluster)
    cluster.links.bandwidth_limits["bob"] = 8_000
    send_messages(cluster, ["bob"], count=300, interval=0.01, length=3000)
    cluster.run(75)
    assert 100 < len(cluster.nodes["ann"].history()) < 300


def test_entries_that_a_removal_has_discarded_cause_no_warning() -> None:
    cluster = SimulatedCluster(0)
    team = SimulatedTeam(cluster)
    team.start_all(3)
    cluster.run(5)
    forbid_warnings(cluster)
    cluster.partition(["n0"], ["n1", "n2"])
    cluster.say("n2", "after the removal")
    team.remove("n2")
    cluster.run(2)
    cluster.heal()
    cluster.run(70)
    assert len(cluster.nodes["n1"].disk.discarded_messages) == 1


def test_blocked_links_cause_no_warning_while_others_carry_the_messages() -> None:
    cluster = start_cluster(0, 4)
    forbid_warnings(cluster)
    cluster.limit_tcp(["n0"], ["n2", "n3"], 0)
    cluster.limit_tcp(["n1"], ["n3"], 0)
    send_messages(cluster, ["n0", "n3"], count=6, interval=6)
    assert all_delivered(cluster, 12)


def test_members_with_no_link_between_their_groups_dial_instead_of_warning() -> None:
    """Only one pair can connect across, and the overlay may never choose it."""
    cluster = start_cluster(0, 12)
    east = [f"n{number}" for number in range(6)]
    west = [f"n{number}" for number in range(6, 12)]
    cluster.run(5)
    linked = cluster.nodes["n0"].running_peer.replication.links()
    bridge = next(name for name in west if cluster.nodes[name].key not in linked)
    cluster.limit_tcp(east[1:], west, 0)
    cluster.limit_tcp(["n0"], set(west) - {bridge}, 0)
    cluster.say("n1", "hello")
    cluster.run(75)
    assert all_delivered(cluster, 1)
    assert warned(cluster) == {}


@seeds(3)
@pytest.mark.parametrize("size", [2, 8])
@pytest.mark.parametrize("fault", ["pause", "sleep"])
def test_pauses_and_sleep_cause_no_warning(seed: int, size: int, fault: str) -> None:
    cluster = start_cluster(seed, size)
    forbid_warnings(cluster)
    for seconds in (3, 8, 8, 8, 8, 25, 40, 120):
        getattr(cluster, fault)("n1")
        cluster.say("n0", LONG_TEXT)
        cluster.run(seconds)
        cluster.resume("n1")
        cluster.run(3)
    cluster.run(45)


@seeds(3)
def test_partition_and_crash_are_left_to_membership(seed: int) -> None:
    cluster = start_cluster(seed, 6)
    forbid_warnings(cluster)
    cluster.partition(["n0"], ["n1", "n2", "n3", "n4", "n5"])
    cluster.lose_power("n5")
    send_messages(cluster, ["n0", "n1"], count=6, interval=5)
    cluster.heal()
    cluster.run(45)


@seeds(3)
@pytest.mark.parametrize(("delay", "loss"), [(0.32, 0.05), (0.6, 0.1), (0.01, 0.3)])
def test_satellite_and_lossy_links_cause_no_warning(
    seed: int, delay: float, loss: float
) -> None:
    cluster = start_cluster(seed, 3)
    forbid_warnings(cluster)
    cluster.network.set_delay("n2", delay)
    cluster.network.set_packet_loss("n2", inbound=loss, outbound=loss)
    send_messages(cluster, ["n0", "n2"], count=60, interval=1.5)


@seeds(3)
def test_slow_link_with_a_large_backlog_causes_no_warning(seed: int) -> None:
    cluster = SimulatedCluster(seed, NetworkConditions.uniform(0.1, 0.01))
    forbid_warnings(cluster)
    cluster.start("n0")
    cluster.start("n2", ["n0"])
    cluster.say("n2", "the oldest message, which waits behind all others")
    send_messages(cluster, ["n0"], count=400, interval=0.1, length=3000)
    cluster.links.bandwidth_limits["n1"] = 4_000
    newcomer = cluster.start("n1", ["n0"])
    cluster.run(120)
    assert 0 < len(newcomer.history()) < 400


@seeds(3)
def test_busy_host_causes_no_warning(seed: int) -> None:
    cluster = start_cluster(seed, 4)
    forbid_warnings(cluster)
    cluster.limit_cpu("n1", 0.02, max_wait=2.0)
    send_messages(cluster, ["n0", "n1"], count=60, interval=1)


@seeds(3)
def test_members_behind_nat_cause_no_warning(seed: int) -> None:
    """Bob's network lets him reach only one relay, and Ann's router keeps rebooting."""
    cluster = start_team(seed)
    forbid_warnings(cluster)
    cluster.network.add_stateful_firewall("bob", "relay1")
    cluster.forget_mappings(cluster.sites["other home"])
    for _ in range(4):
        cluster.forget_mappings(cluster.sites["home"])
        send_messages(cluster, ["ann", "bob", "relay1"], count=2, interval=5)


def test_members_without_chat_neither_cause_nor_give_a_warning() -> None:
    cluster = SimulatedCluster(0)
    forbid_warnings(cluster)
    cluster.start("n0")
    cluster.start("n1", ["n0"], tags={KIND_TAG: MEMBER_KIND})
    block(cluster, "n1")
    cluster.say("n0", "hello")
    cluster.run(90)
    assert cluster.membership_converged()
