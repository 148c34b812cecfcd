"""What whole peers take over from Serf: events, queries, keys, tags, moves."""

from gossipchat.effects import (
    MemberForgotten,
    RequestCompleted,
    WarningCleared,
    WarningRaised,
)
from gossipchat.membership import events
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.serf.serf import estimate_rtt
from gossipchat.types import Address
from gossipchat.wire.keyring import format_key
from simulator.cluster import SimulatedCluster, SimulatedNode
from simulator.network import NetworkConditions
from tests.simulation.builders import DEAD, owns_its_name, seeds, start_cluster

OLD, NEW = bytes(32), b"n" * 32


def heard(world: SimulatedCluster, name: str) -> list[str]:
    """The user events that came to *name*, in order."""
    told = world.notifications_of(events.UserEventReceived)
    return [event.name for _, who, event in told if who == name]


def outcome(world: SimulatedCluster, node: SimulatedNode, ask: object) -> object:
    """What *ask* came to, once it is answered."""

    def answers() -> list[object]:
        found = [answer for answer in node.responses if answer.request_id == ask]
        return [
            answer
            for answer in found
            if not isinstance(answer, events.QueryReplyReceived)
        ]

    assert world.run_until(lambda: bool(answers()), 30.0)
    (answer,) = answers()
    assert isinstance(answer, RequestCompleted), answer
    return answer.result


@seeds(5)
def test_an_event_reaches_all_once_under_loss(seed: int) -> None:
    """10 % of all packets and some twice: gossip, then push/pull for the rest."""
    world = start_cluster(seed)
    world.network.conditions = NetworkConditions(loss=0.1, duplication=0.05)
    asker = world.nodes["n2"]
    for number in range(5):
        asker.handle(events.UserEventRequest(number, str(number), b"payload"))
        assert outcome(world, asker, number)
    world.run(60)
    assert all(sorted(heard(world, name)) == [*"01234"] for name in world.nodes)


@seeds(5)
def test_a_query_reaches_all_under_loss(seed: int) -> None:
    """10 % of all packets: reminders make up for them, and relays for most answers."""
    world = start_cluster(seed)
    world.network.conditions = NetworkConditions(loss=0.1)
    asker = world.nodes["n3"]
    asker.handle(events.QueryRequest("q", "load", b"", acks=True, relay_factor=2))
    world.run(2.7)
    for _, who, came in world.notifications_of(events.QueryReceived):
        world.nodes[who].handle(events.LocalQueryResponse(came.query, who.encode()))
    assert {who for _, who, _ in world.notifications_of(events.QueryReceived)} == {
        *world.nodes
    }
    end = outcome(world, asker, "q")
    assert isinstance(end, events.QueryResult)
    assert min(end.acks, end.responses) >= 7
    replies = [
        told.reply
        for told in asker.responses
        if isinstance(told, events.QueryReplyReceived)
    ]
    answers = [reply for reply in replies if not reply.ack]
    assert len(answers) == end.responses
    assert all(reply.payload == reply.sender.encode() for reply in answers)


@seeds(3)
def test_who_is_away_hears_what_was_said_meanwhile_once_it_is_back(seed: int) -> None:
    """
    Across a restart: nothing twice, nothing lost; a newcomer hears no old news.

    Gossip misses somebody in about one run of thirty: a push/pull makes up for it,
    the second one at the latest (every other is with a member that lacks something).
    """
    world = start_cluster(seed, size=5)
    exchanged = 2 * MembershipConfig().push_pull_interval + 5
    asker = world.nodes["n0"]
    asker.handle(events.UserEventRequest(1, "before", b""))
    world.run(5)
    world.crash("n4")
    world.run(20)
    asker.handle(events.UserEventRequest(2, "meanwhile", b""))
    world.run(exchanged)
    world.start("n4", ["n1"])
    world.start("new", ["n2"])
    world.run(10)
    asker.handle(events.UserEventRequest(3, "after", b""))
    world.run(exchanged)
    assert heard(world, "n4") == ["before", "meanwhile", "after"]
    assert heard(world, "new") == ["after"]


@seeds(3)
def test_keys_are_rotated_while_a_member_is_down(seed: int) -> None:
    """Install, use, remove: who missed it is out, and said to be, until it has it."""
    world = start_cluster(seed, keys=(OLD,))
    asker, absent = world.nodes["n0"], world.nodes["n7"]
    world.crash("n7")
    assert world.run_until(lambda: world.all_consider(DEAD, "n7"), 40.0)
    for step, key in (("install", NEW), ("use", NEW), ("remove", OLD)):
        asker.handle(events.KeysRequest(step, step, key))
        done = outcome(world, asker, step)
        assert isinstance(done, events.KeysResult)
        assert (done.members, done.answered, done.problems) == (7, 7, {})
    asker.handle(events.KeysRequest("list", "list"))
    assert outcome(world, asker, "list") == events.KeysResult(
        format_key(NEW), {format_key(NEW): 7}, 7, 7, {}
    )
    world.start("n7", ["n0"])
    world.run(60)
    assert asker.status_of("n7") is DEAD
    assert ("n7", "key") in [
        (str(x.member), x.kind) for *_, x in world.notifications_of(WarningRaised)
    ]
    world.crash("n7")
    absent.key_file = (NEW,)
    world.start("n7", ["n0"])
    assert world.run_until(world.membership_converged, 60.0)
    world.run(10)
    assert ("n7", "key") in [
        (str(x.member), x.kind) for *_, x in world.notifications_of(WarningCleared)
    ]


@seeds(5)
def test_changed_tags_are_seen_by_all(seed: int) -> None:
    """Within seconds, under loss; and nobody is accused for it."""
    world = start_cluster(seed)
    world.network.conditions = NetworkConditions(loss=0.1)
    node = world.nodes["n5"]
    node.handle(events.TagsRequest("t", {"role": "web"}))
    outcome(world, node, "t")

    world.run(10)
    for member in (each.member("n5") for each in world.running_nodes):
        assert member and (member.tags["role"], member.key) == ("web", node.key)


@seeds(3)
def test_coordinates_tell_round_trips(seed: int) -> None:
    """After minutes, about twice the one-way delay, between any two."""
    world = start_cluster(seed, size=6)
    world.run(240)
    nodes = [*world.nodes.values()]
    known = [node.member(other.name) for node in nodes for other in nodes]
    measured = [member.rtt for member in known if member and member.rtt]
    typical = sum(measured) / len(measured)
    assert nodes[0].peer
    for one, other in ((nodes[1], nodes[2]), (nodes[3], nodes[0])):
        seconds = estimate_rtt(nodes[0].peer.membership.state, one.name, other.name)
        assert typical / 3 < seconds < typical * 3


@seeds(3)
def test_who_comes_back_at_another_address_is_taken_at_once(seed: int) -> None:
    """It proves its key there; nobody waits for the old address to be forgotten."""
    world = start_cluster(seed, size=6)
    mover = world.nodes["n2"]
    world.crash("n2")
    world.run(1.0)
    mover.address = Address("10.0.9.9", 7946)
    world.start("n2", ["n0"])
    assert world.run_until(lambda: owns_its_name(mover), 5.0)
    world.run(30)
    assert world.membership_converged()
    assert not world.notifications_of(events.NameChanged)


@seeds(3)
def test_who_is_forgotten_here_is_forgotten_everywhere(seed: int) -> None:
    """As Serf's force-leave with prune; one that lives would deny it."""
    world = start_cluster(seed, size=5)
    world.crash("n3")
    assert world.run_until(lambda: world.all_consider(DEAD, "n3"), 40.0)
    world.nodes["n0"].handle(events.ForgetMemberRequest(world.nodes["n3"].name))
    world.run(10)
    assert all(node.status_of("n3") is None for node in world.running_nodes)
    forgotten = {who for _, who, _ in world.notifications_of(MemberForgotten)}
    assert forgotten == {node.name for node in world.running_nodes}
