"""
Test that two members with a common neighbor work as if they reached each other.

``OPERATIONS`` lists everything that one member can do to another. A new kind of request
or packet must be added to one of them, or be declared in ``WITHOUT_DETOUR``.
"""

from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import NamedTuple, get_args

import pytest
from msgspec.structs import replace

from gossipchat.base.types import NodeName, relayed_address
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.protocol.core.events import (
    LocalTyping,
    PersonTyping,
    ReceiptChanged,
)
from gossipchat.chat.room_names import room_name
from gossipchat.cluster.effects import Notify, RequestCompleted
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core.detours import handle_helper_ack
from gossipchat.cluster.membership.core.state import HelperPing
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.routing import events as routing
from gossipchat.cluster.routing.machine import Routing
from gossipchat.cluster.routing.transfers import TransferRoutes
from gossipchat.cluster.transfers.events import DialTransfer
from gossipchat.cluster.wire import datagrams, frames, memberlist, serf
from testbed.simulator.cluster import Components, SimulatedCluster, SimulatedNode
from testbed.simulator.partial_scenarios import SEARCH_TIME, check_detours
from testbed.simulator.requests import Handler
from testbed.simulator.shapes import SHAPES, blocked_routes, middle_of
from tests.simulation.builders import delivered_texts, members_reported_as
from tests.simulation.cluster.files import contents, fetches

pytestmark = [pytest.mark.full, pytest.mark.promise("partitions")]

KEY = b"k" * 32
NEW_KEY = b"n" * 32


class Cut(NamedTuple):
    """A cluster in which ``near`` reaches ``far`` only through others."""

    cluster: SimulatedCluster
    near: SimulatedNode
    far: SimulatedNode
    middle: SimulatedNode

    def wait_for(self, condition: Callable[[], bool], timeout: float = 10) -> None:
        assert self.cluster.run_until(condition, timeout)

    def request(self, request: events.ClientRequest) -> object:
        """Let ``near`` make a request, and return the result."""
        responses = self.near.responses
        responses.clear()
        self.near.handle(request)
        self.wait_for(lambda: RequestCompleted in map(type, responses))
        completed = responses[-1]
        assert isinstance(completed, RequestCompleted)
        return completed.result

    def notified(self, node: SimulatedNode, kind: type[object]) -> list[object]:
        notifications = self.cluster.notifications_of(kind)
        return [event for _, name, event in notifications if name == node.name]

    def detoured_packets(self) -> int:
        nodes = self.cluster.nodes.values()
        return sum(node.counters["routing.detoured"] for node in nodes)


def cut(
    shape: str, size: int, *, with_chat: bool = False, seconds: float = SEARCH_TIME
) -> Cut:
    cluster = SimulatedCluster(seed=0, keys=(KEY,))
    cluster.kv_config = KvConfig()
    names = cluster.start_converged(size, with_chat=with_chat)
    cluster.run(5)
    cluster.on_effect = answer_query
    cluster.block(blocked_routes(shape, names, Random(0)))
    cluster.run(seconds)
    nodes = list(cluster.nodes.values())
    return Cut(cluster, near=nodes[0], far=nodes[-1], middle=middle_of(nodes))


def answer_query(node: SimulatedNode, effect: Effect) -> None:
    if isinstance(effect, Notify) and isinstance(effect.event, events.QueryReceived):
        response = events.LocalQueryResponse(effect.event.query, node.name.encode())
        node.call_later(0.01, partial(node.handle, response))


# --- The operations -------------------------------------------------------------------


def stay_alive(cut: Cut) -> None:
    cut.cluster.run(30)
    assert not members_reported_as(cut.cluster, Status.DEAD)


def refute_a_suspicion(cut: Cut) -> None:
    member = cut.near.member(cut.far.name)
    assert member is not None
    suspicion = memberlist.Suspect(member.incarnation, member.name, by=cut.near.name)
    cut.near.handle(events.PacketReceived(cut.middle.address, (suspicion,)))
    assert cut.near.status_of(member.name) is Status.SUSPECT
    cut.wait_for(lambda: cut.cluster.all_consider(Status.ALIVE, member.name))
    assert not members_reported_as(cut.cluster, Status.DEAD)


def query_by_name(cut: Cut) -> None:
    for _ in range(5):
        request = events.QueryRequest(1, "load", b"", names=(cut.far.name,))
        assert cut.request(request) == events.QueryResult(acks=0, responses=1)
    assert len(cut.notified(cut.far, events.QueryReceived)) == 5


def query_everybody(cut: Cut) -> None:
    size = len(cut.cluster.nodes)
    for acks in (False, True):
        result = cut.request(events.QueryRequest(1, "load", b"", acks=acks))
        assert result == events.QueryResult(acks=size if acks else 0, responses=size)
    assert len(cut.notified(cut.far, events.QueryReceived)) == 2


def query_by_tag(cut: Cut) -> None:
    cut.far.handle(events.TagsRequest(1, {"role": "db"}))
    request = events.QueryRequest(1, "load", b"", tags=(("role", "db"),), acks=True)
    assert cut.request(request) == events.QueryResult(acks=1, responses=1)


def rotate_the_key(cut: Cut) -> None:
    steps = [("install", NEW_KEY), ("use", NEW_KEY), ("remove", KEY), ("list", None)]
    for operation, key in steps:
        result = cut.request(events.KeysRequest(1, operation, key))
        assert isinstance(result, events.KeysResult)
        assert (result.answered, result.problems) == (len(cut.cluster.nodes), {})
    assert cut.far.key_file == (NEW_KEY,)


def check_reachability(cut: Cut) -> None:
    """The test reports the direct paths, so here the cut must show."""
    result = cut.request(events.ReachabilityRequest(1))
    assert isinstance(result, events.Reachability)
    assert cut.far.name in result.unresponsive
    assert cut.middle.name in result.acked
    assert result.indirect == result.unresponsive


def send_events(cut: Cut) -> None:
    for number in range(5):
        cut.request(events.UserEventRequest(1, f"deploy {number}", b""))
    cut.wait_for(lambda: len(cut.notified(cut.far, events.UserEventReceived)) == 5, 60)


def set_a_tag(cut: Cut) -> None:
    cut.request(events.TagsRequest(1, {"role": "db"}))
    cut.wait_for(lambda: "role" in getattr(cut.far.member(cut.near.name), "tags", ()))


def leave_and_return(cut: Cut) -> None:
    cut.cluster.leave(cut.far.name)
    cut.wait_for(lambda: cut.cluster.all_consider(Status.LEFT, cut.far.name))
    cut.cluster.start(cut.far.name, seeds=[cut.middle.name])
    cut.wait_for(cut.cluster.membership_converged)
    stay_alive(cut)


def crash(cut: Cut) -> None:
    cut.cluster.crash(cut.far.name)
    cut.wait_for(lambda: cut.cluster.all_consider(Status.DEAD, cut.far.name), 5)
    assert members_reported_as(cut.cluster, Status.DEAD) == {cut.far.name}


def vanish(cut: Cut) -> None:
    cut.cluster.lose_power(cut.far.name)
    cut.wait_for(lambda: cut.cluster.all_consider(Status.DEAD, cut.far.name), 6)
    assert members_reported_as(cut.cluster, Status.DEAD) == {cut.far.name}


def send_a_message(cut: Cut) -> None:
    cut.cluster.say(cut.near.name, "hello")
    cut.wait_for(lambda: delivered_texts(cut.far) == ["hello"])
    cut.cluster.run(3)
    change = cut.notified(cut.near, ReceiptChanged)[-1]
    assert isinstance(change, ReceiptChanged)
    assert set(change.receipt.have) == set(cut.cluster.nodes)


def start_typing(cut: Cut) -> None:
    for node in (cut.near, cut.far):
        cut.cluster.say(node.name, "hello")
    cut.cluster.run(5)
    cut.near.handle(LocalTyping(cut.near.owner, PublicRoom(room_name("lobby"))))
    cut.wait_for(lambda: bool(cut.notified(cut.far, PersonTyping)))


def share_a_file(cut: Cut) -> None:
    assert fetches(cut.far, cut.near.files.upload(contents()), timeout=30)


def send_requests(cut: Cut) -> None:
    """The last request names no member, and only the far one has a handler."""
    payloads = [b"small", bytes(200_000)]
    for caller, target in [(cut.near, cut.far), (cut.far, cut.near)]:
        requests = caller.requests
        target.requests.handlers = {target.name: Handler()}
        tokens = [
            requests.call(target.name, each, member=target.name) for each in payloads
        ]
        tokens.append(requests.call(target.name, b"any"))
        cut.wait_for(partial(set(tokens).issubset, requests.results))
        assert [requests.results[each].value for each in tokens] == [*payloads, b"any"]
        assert len(target.requests.started) == len(tokens)


def write_a_row(cut: Cut) -> None:
    cut.near.store.write("key", b"value")
    cut.wait_for(lambda: cut.far.store.values() == {"key": b"value"})
    cut.wait_for(lambda: cut.near.store.is_flushed)


def report_a_full_disk(cut: Cut) -> None:
    cut.far.disk.is_full = True
    cut.cluster.say(cut.near.name, "hello")
    blockages = cut.near.running_peer.replication.health.blockages
    cut.wait_for(lambda: [each.name for each in blockages()] == [cut.far.name], 120)


OPERATIONS: dict[Callable[[Cut], None], tuple[type, ...]] = {
    stay_alive: (memberlist.Ping, memberlist.Ack, frames.Routed),
    refute_a_suspicion: (memberlist.Suspect, memberlist.Alive),
    query_by_name: (events.QueryRequest, serf.Query, serf.QueryResponse),
    query_everybody: (),
    query_by_tag: (),
    rotate_the_key: (events.KeysRequest, serf.KeyRequest, serf.KeyResponse),
    check_reachability: (events.ReachabilityRequest,),
    send_events: (events.UserEventRequest, serf.UserEventMessage),
    set_a_tag: (events.TagsRequest,),
    leave_and_return: (serf.LeaveIntent, serf.JoinIntent),
    crash: (),
    vanish: (memberlist.Dead,),
    send_a_message: (datagrams.ReceiptDatagram, datagrams.ReceiptQueryDatagram),
    start_typing: (datagrams.TypingDatagram,),
    share_a_file: (datagrams.TransferCall,),
    send_requests: (),
    write_a_row: (datagrams.LatestWrite,),
    report_a_full_disk: (datagrams.DeliveryQuestion, datagrams.DeliveryAnswer),
}
"""Each operation, and the kinds of request and packet that it stands for."""

WITHOUT_DETOUR: dict[type, str] = {
    memberlist.IndirectPing: "goes to a neighbor, and is how a detour is found",
    memberlist.Nack: "comes from a neighbor",
    memberlist.PushPull: "needs a stream, so its partner is a neighbor",
    memberlist.Err: "answers on a stream",
    serf.SerfState: "is part of a push/pull",
    serf.Relay: "is a hint: a further copy of a response",
    serf.ConflictMember: "is a vote, which counts only from the voter's own address",
    datagrams.DialBack: "is a hint: any other link will do",
    datagrams.ReachabilityReply: "answers on a stream",
    frames.LinkQuery: "goes to a relay",
    frames.LinkReport: "comes from a relay",
    frames.UnknownFrame: "is never sent",
}
"""The kinds of packet on which nothing depends across a cut, and why."""


def kinds_in(*unions: object) -> Iterator[type]:
    envelopes = (memberlist.UserMessage, datagrams.DatagramMessage)
    return (
        kind for union in unions for kind in get_args(union) if kind not in envelopes
    )


def test_every_kind_of_request_and_packet_is_covered_or_declared() -> None:
    covered = {kind for kinds in OPERATIONS.values() for kind in kinds}
    existing = kinds_in(
        events.ClientRequest, memberlist.Message, serf.SerfMessage, datagrams.Datagram
    )

    assert set(existing) == covered | WITHOUT_DETOUR.keys()


@pytest.mark.parametrize(("shape", "size"), [("link", 4), ("bridge", 7)])
@pytest.mark.parametrize("operation", OPERATIONS, ids=lambda each: each.__name__)
def test_operation_works_across_a_cut(
    operation: Callable[[Cut], None], shape: str, size: int
) -> None:
    operation(cut(shape, size, with_chat=True, seconds=15))


@pytest.mark.parametrize(
    "operation",
    # To return, a member must join through a seed, which cannot be behind NAT.
    [each for each in OPERATIONS if each is not leave_and_return],
    ids=lambda each: each.__name__,
)
def test_operation_works_if_the_only_common_neighbor_is_behind_nat(
    operation: Callable[[Cut], None],
) -> None:
    cluster = SimulatedCluster(seed=0, keys=(KEY,))
    cluster.kv_config = KvConfig()
    near, far = (cluster.nodes[name] for name in cluster.start_all(2))
    cluster.start("laptop", [near.name], site=cluster.add_site("home"))
    cluster.run(20)
    cluster.on_effect = answer_query

    cluster.partition([near.name], [far.name])
    cluster.run(15)

    operation(Cut(cluster, near, far, middle=cluster.nodes["laptop"]))


# --- Finding, replacing and ending a detour -------------------------------------------


@pytest.mark.parametrize("shape", SHAPES)
def test_shape_is_masked_among_twenty_members(shape: str) -> None:
    cluster = cut(shape, 20, seconds=0).cluster

    assert check_detours(cluster, cluster.running_nodes) == []
    assert not members_reported_as(cluster, Status.DEAD)


@pytest.mark.parametrize(
    ("shape", "size"), [("link", 40), ("one-way", 25), ("spur", 25)]
)
def test_request_takes_a_detour_that_only_its_caller_has_had_to_find(
    shape: str, size: int
) -> None:
    """The connection from before the cut is dead, and must not be used."""
    cluster = SimulatedCluster(seed=0)
    names = cluster.start_converged(size, with_chat=False)
    near, far = cluster.nodes[names[0]], cluster.nodes[names[-1]]
    far.requests.handlers["echo"] = Handler()
    near.requests.call("echo", b"before", member=far.name)
    cluster.run(1)
    cluster.block(blocked_routes(shape, names, Random(0)))
    routes = TransferRoutes(near.running_peer.routing.state)
    assert cluster.run_until(lambda: routes.is_detoured(far.key), timeout=120)

    near.requests.call("echo", b"after", member=far.name)
    cluster.run(10)

    assert [each.value for each in near.requests.results.values()] == [
        b"before",
        b"after",
    ]


def test_request_finds_a_detour_that_no_probe_has_found_yet() -> None:
    send_requests(cut("link", 40, seconds=0))


@pytest.mark.parametrize(("was_connected", "limit"), [(False, 1), (True, 2)])
def test_first_request_across_a_cut_does_not_wait_for_the_path_check(
    was_connected: bool, limit: float
) -> None:
    cluster = SimulatedCluster(seed=0)
    near, *_, far = map(cluster.nodes.__getitem__, cluster.start_converged(8))
    far.requests.handlers["echo"] = Handler()
    if was_connected:
        near.requests.call("echo", b"before", member=far.name)
    cluster.run(5)
    cluster.partition([near.name], [far.name])

    token = near.requests.call("echo", b"after", member=far.name)

    assert cluster.run_until(lambda: token in near.requests.results, limit)
    assert near.requests.results[token].value == b"after"
    assert not members_reported_as(cluster, Status.DEAD)


def test_file_crosses_a_cut_that_is_new() -> None:
    share_a_file(cut("link", 8, with_chat=True, seconds=0))


def test_slow_dial_on_a_satellite_link_involves_no_other_member() -> None:
    cluster = SimulatedCluster(seed=0)
    near, *_, far = map(cluster.nodes.__getitem__, cluster.start_converged(4))
    far.requests.handlers["echo"] = Handler()
    cluster.network.set_delay(far.name, 0.3)
    cluster.run(60)
    effects: list[Effect] = []
    cluster.on_effect = lambda node, effect: effects.append(effect)

    token = near.requests.call("echo", b"x", member=far.name)
    cluster.run(10)

    assert near.requests.results[token].value == b"x"
    assert {each.peer for each in effects if type(each) is DialTransfer} == {far.key}
    packets = [each for each in effects if isinstance(each, events.SendPacket)]
    parts = [part for packet in packets for part in packet.parts]
    kinds = {type(memberlist.decode(part)) for part in parts}
    assert memberlist.Ping in kinds
    assert memberlist.IndirectPing not in kinds


def test_checker_notices_packets_that_take_no_detour() -> None:
    class NeverForwards(Routing):
        def handle(self, event: routing.Event, now: float) -> list[routing.Effect]:
            if isinstance(event, events.SendPacket):
                event = replace(event, path=events.Path.DIRECT)
            return super().handle(event, now)

    cluster = SimulatedCluster(seed=0, components=Components(routing=NeverForwards))
    names = cluster.start_converged(5, with_chat=False)
    cluster.block(blocked_routes("bridge", names, Random(0)))

    violations = check_detours(cluster, cluster.running_nodes)

    assert "n0 got no ack of its query from n4" in str(violations)


@pytest.mark.parametrize("shape", ["link", "one-way", "spur"])
def test_query_finds_a_detour_that_no_probe_has_found_yet(shape: str) -> None:
    query_by_name(cut(shape, 25, seconds=0))


def test_query_to_everybody_from_a_spur_also_reaches_its_only_neighbor() -> None:
    cluster, near, far, middle = cut("spur", 17)

    for _ in range(3):
        query_everybody(Cut(cluster, near=far, far=near, middle=middle))
        cluster.notifications.clear()


def test_slow_member_in_the_middle_is_not_overloaded_into_verdicts() -> None:
    bridge = cut("bridge", 17, seconds=0)
    bridge.cluster.limit_cpu(bridge.middle.name, 0.08)

    stay_alive(bridge)


def test_busy_member_in_the_middle_drops_packets_instead_of_queueing_them() -> None:
    """A backlog on its links would make every later ack late as well."""
    bridge = cut("bridge", 25, seconds=0)
    bridge.cluster.limit_cpu(bridge.middle.name, 0.1)
    bridge.cluster.run(SEARCH_TIME)
    settled_at = bridge.cluster.scheduler.now

    bridge.cluster.run(15)

    assert not members_reported_as(bridge.cluster, Status.DEAD, since=settled_at)


def test_member_that_cuts_its_own_path_cannot_relay_files_in_anothers_name() -> None:
    _, near, attacker, middle = cut("link", 4, with_chat=True, seconds=15)
    routes = TransferRoutes(near.running_peer.routing.state)
    assert routes.relays_to(attacker.key)

    forged = events.Detour(origin=middle.key, helper=attacker.key)
    near.handle(events.PacketReceived(relayed_address(middle.key), (), forged))

    assert routes.relays_to(middle.key) == []


def test_file_leaves_a_spur_that_has_more_cut_paths_than_it_checks() -> None:
    cluster, _, spur, middle = cut("spur", 19, with_chat=True, seconds=60)
    listed = spur.running_peer.membership.state.members.detoured.values()
    unchecked = next(member for member in listed if not member.is_indirect)

    share_a_file(Cut(cluster, spur, cluster.nodes[unchecked.name], middle))


def test_row_reaches_every_member_of_a_star_beyond_the_hubs_limit_on_links() -> None:
    star = cut("star", 24)

    star.near.store.write("key", b"value")

    nodes = star.cluster.running_nodes
    star.wait_for(lambda: all(node.store.values() for node in nodes))


def test_second_member_in_the_middle_takes_over_from_the_first() -> None:
    cluster, near, far, first = cut("link", 18, seconds=0)
    names = list(cluster.nodes)
    second = cluster.nodes["n8"]
    cluster.partition(names[:8], names[10:])
    cluster.partition([second.name], names[10:])
    cluster.run(SEARCH_TIME)
    cluster.heal()
    cluster.partition(names[:8], names[10:])

    cluster.lose_power(first.name)
    cluster.run(5)

    query_by_name(Cut(cluster, near, far, second))
    assert check_detours(cluster, cluster.running_nodes) == []
    assert members_reported_as(cluster, Status.DEAD) == {first.name}


def test_loss_of_the_only_member_in_the_middle_is_an_ordinary_partition() -> None:
    bridge = cut("bridge", 17)
    nodes = list(bridge.cluster.nodes.values())
    sides = (nodes[:8], nodes[9:])

    def is_detected() -> bool:
        return all(
            node.running_peer.membership.state.members.live_count == len(side)
            for side in sides
            for node in side
        )

    bridge.cluster.lose_power(bridge.middle.name)
    bridge.wait_for(is_detected, 8)
    bridge.cluster.heal()
    bridge.wait_for(bridge.cluster.membership_converged, 3)


def test_star_is_whole_again_soon_after_its_hub_has_left_and_returned() -> None:
    cluster, near, _, hub = star = cut("star", 13)
    cluster.leave(hub.name)
    cluster.run(10)

    cluster.start(hub.name, seeds=[near.name])

    star.wait_for(cluster.membership_converged, 20)


def test_query_to_everybody_replaces_helpers_that_no_longer_reach_anybody() -> None:
    bridge = cut("bridge", 32)
    names = list(bridge.cluster.nodes)
    names[1], names[16] = names[16], names[1]
    bridge.cluster.heal()
    bridge.cluster.block(blocked_routes("bridge", names, Random(0)))
    bridge.cluster.run(SEARCH_TIME)

    query_everybody(bridge)


def test_detours_carry_nothing_before_a_cut_and_soon_after_its_repair() -> None:
    bridge = cut("bridge", 32, seconds=0)
    assert bridge.detoured_packets() == 0
    bridge.cluster.run(SEARCH_TIME)

    bridge.cluster.heal()
    bridge.cluster.run(20)
    sent = bridge.detoured_packets()
    bridge.cluster.run(20)

    assert bridge.detoured_packets() == sent > 0


def test_gossipchat_node_replaces_a_serf_agent_as_the_helper() -> None:
    cluster = SimulatedCluster(seed=0)
    names = [f"n{number}" for number in range(7)]
    for name in names:
        cluster.add_node(name, name).is_serf_agent = name in names[2:6]
        cluster.start(name, names[:1] if name != "n0" else [])
    cluster.network.set_delay("n1", 0.005)
    cluster.on_effect = answer_query
    cluster.run(10)

    cluster.partition(["n0"], ["n6"])
    cluster.run(60)

    nodes = cluster.nodes
    query_by_name(Cut(cluster, nodes["n0"], nodes["n6"], nodes["n1"]))


def test_reachable_member_replaces_a_member_behind_nat_as_the_helper() -> None:
    cluster = SimulatedCluster(seed=0)
    near, far, middle = (cluster.nodes[name] for name in cluster.start_all(3))
    cluster.start("laptop", [near.name], site=cluster.add_site("home"))
    cluster.network.set_delay(middle.name, 0.005)
    cluster.run(20)

    cluster.partition([near.name], [far.name])
    cluster.run(SEARCH_TIME)

    helpers = set()
    for _ in range(20):
        cluster.run(1)
        helper = near.running_peer.membership.state.members.detoured[far.name].helper
        helpers.add(helper.name if helper else None)
    assert helpers == {middle.name}


@pytest.mark.parametrize(("asker", "target"), [("n0", "laptop"), ("laptop", "n0")])
def test_later_ack_that_may_have_passed_a_relay_does_not_replace_the_helper(
    asker: str, target: NodeName
) -> None:
    """The later helper reached the laptop in two hops, and could not forward to it."""
    cluster = SimulatedCluster(seed=0)
    cluster.start_all(2)
    for name in ("laptop", "neighbor"):
        cluster.start(name, ["n0"], site=cluster.add_site(f"home of {name}"))
    cluster.run(10)
    state = cluster.nodes[asker].running_peer.membership.state
    members = {str(member.name): member for member in state.members.live()}

    for helper, is_first in (("neighbor", True), ("n1", False)):
        ping = HelperPing(name=target, helper=members[helper], seq_no=0)
        handle_helper_ack(state, ping, cluster.scheduler.now, is_first=is_first)

    assert members[target].helper is members["neighbor"]


def test_operation_on_keys_names_a_member_that_did_not_respond() -> None:
    link = cut("link", 4, seconds=0)
    link.cluster.pause(link.middle.name)

    result = link.request(events.KeysRequest(1, "list"))

    assert isinstance(result, events.KeysResult)
    assert result.problems == {NodeName(link.middle.name): "did not respond"}
