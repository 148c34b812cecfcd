"""What whole peers take over from Serf: events, queries, keys, tags, moves."""

from typing import TypeVar

import pytest

from gossipchat.effects import MemberForgotten, Warned, WarningOver
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import (
    Answered,
    EventAsked,
    ForgetAsked,
    KeysAsked,
    KeysOutcome,
    NameChanged,
    QueryAnswered,
    QueryAsked,
    QueryCame,
    QueryEnd,
    QueryHeard,
    RttAsked,
    Status,
    TagsAsked,
    UserEventHeard,
)
from gossipchat.types import Address
from gossipchat.wire.keyring import format_key
from tests.sim.network import Weather
from tests.sim.world import Node, World
from tests.simulated.builders import cluster
from tests.simulated.seeds import seeds

ALIVE, DEAD = Status.ALIVE, Status.DEAD

each_seed = pytest.mark.parametrize("seed", seeds(5))
few_seeds = pytest.mark.parametrize("seed", seeds(3))

OLD, NEW = bytes(32), b"n" * 32

Happening = TypeVar("Happening")


def heard(world: World, kind: type[Happening]) -> list[tuple[str, Happening]]:
    """Who was told of what, in order."""
    return [
        (str(who), told) for _, who, told in world.happenings if isinstance(told, kind)
    ]


def outcome(world: World, node: Node, ask: object) -> object:
    """What *ask* came to, once it is answered."""

    def answers() -> list[object]:
        found = [answer for answer in node.outcomes if answer.ask == ask]
        return [answer for answer in found if not isinstance(answer, QueryHeard)]

    assert world.wait(lambda: bool(answers()), 30.0)
    (answer,) = answers()
    assert isinstance(answer, Answered), answer
    return answer.outcome


@each_seed
def test_an_event_reaches_all_once_under_loss(seed: int) -> None:
    """10 % of all packets and some twice: gossip, then push/pull for the rest."""
    world = cluster(seed)
    world.network.weather = Weather(loss=0.1, duplication=0.05)
    asker = world.nodes["n2"]
    for number in range(5):
        asker.feed(EventAsked(number, "deploy", b"v%d" % number))
        assert outcome(world, asker, number)
    world.run(60)
    for node in world.nodes.values():
        told = [
            event for who, event in heard(world, UserEventHeard) if who == node.name
        ]
        assert sorted(event.payload for event in told) == [b"v%d" % n for n in range(5)]


@each_seed
def test_a_query_reaches_all_under_loss(seed: int) -> None:
    """10 % of all packets: reminders make up for them, and relays for most answers."""
    world = cluster(seed)
    world.network.weather = Weather(loss=0.1)
    asker = world.nodes["n3"]
    asker.feed(QueryAsked("q", "load", b"", acks=True, relay_factor=2))
    world.run(2.7)
    for who, came in heard(world, QueryCame):
        node = next(node for node in world.nodes.values() if node.name == who)
        node.feed(QueryAnswered(came.query, node.name.encode()))
    assert {who for who, _ in heard(world, QueryCame)} == {*world.nodes}
    end = outcome(world, asker, "q")
    assert isinstance(end, QueryEnd)
    assert min(end.acks, end.responses) >= 7
    replies = [told.reply for told in asker.outcomes if isinstance(told, QueryHeard)]
    answers = [reply for reply in replies if not reply.ack]
    assert len(answers) == end.responses
    assert all(reply.payload == reply.sender.encode() for reply in answers)


@few_seeds
def test_who_is_away_hears_what_was_said_meanwhile_once_it_is_back(seed: int) -> None:
    """
    Across a restart: nothing twice, nothing lost; a newcomer hears no old news.

    Gossip misses somebody in about one run of thirty: a push/pull makes up for it,
    the second one at the latest (every other is with a member that lacks something).
    """
    world = cluster(seed, size=5)
    exchanged = 2 * MembershipConfig.lan().push_pull_interval + 5
    asker = world.nodes["n0"]
    asker.feed(EventAsked(1, "before", b""))
    world.run(5)
    world.crash("n4")
    world.run(20)
    asker.feed(EventAsked(2, "meanwhile", b""))
    world.run(exchanged)
    world.start("n4", ["n1"])
    world.start("new", ["n2"])
    world.run(10)
    asker.feed(EventAsked(3, "after", b""))
    world.run(exchanged)
    told = heard(world, UserEventHeard)
    assert [event.name for who, event in told if who == "n4"] == [
        "before",
        "meanwhile",
        "after",
    ]
    assert [event.name for who, event in told if who == "new"] == ["after"]


@few_seeds
def test_keys_are_rotated_while_a_member_is_down(seed: int) -> None:
    """Install, use, remove: who missed it is out, and said to be, until it has it."""
    world = cluster(seed, keys=(OLD,))
    asker, absent = world.nodes["n0"], world.nodes["n7"]
    world.crash("n7")
    assert world.wait(lambda: world.all_hold(DEAD, "n7"), 40.0)
    for step, key in (("install", NEW), ("use", NEW), ("remove", OLD)):
        asker.feed(KeysAsked(step, step, key))
        done = outcome(world, asker, step)
        assert isinstance(done, KeysOutcome)
        assert (done.members, done.answered, done.problems) == (7, 7, {})
    asker.feed(KeysAsked("list", "list"))
    assert outcome(world, asker, "list") == KeysOutcome(
        format_key(NEW), {format_key(NEW): 7}, 7, 7, {}
    )
    world.start("n7", ["n0"])
    world.run(60)
    assert asker.holds("n7") is DEAD
    assert any(
        warned.member == absent.name and warned.kind == "key"
        for _, warned in heard(world, Warned)
    )
    world.crash("n7")
    absent.key_file = (NEW,)
    world.start("n7", ["n0"])
    assert world.wait(world.all_see_all, 60.0)
    world.run(10)
    assert any(
        over.member == absent.name and over.kind == "key"
        for _, over in heard(world, WarningOver)
    )


@each_seed
def test_changed_tags_are_seen_by_all(seed: int) -> None:
    """Within seconds, under loss; and nobody is accused for it."""
    world = cluster(seed)
    world.network.weather = Weather(loss=0.1)
    node = world.nodes["n5"]
    node.feed(TagsAsked("t", {"role": "web"}))
    outcome(world, node, "t")

    def all_know() -> bool:
        held = [each.member("n5") for each in world.living]
        return all(member and member.tags.get("role") == "web" for member in held)

    assert world.wait(all_know, 10.0)
    held = [each.member("n5") for each in world.living]
    assert {member.key for member in held if member} == {node.key}


@few_seeds
def test_coordinates_tell_round_trips(seed: int) -> None:
    """After minutes, about twice the one-way delay, between any two."""
    world = cluster(seed, size=6)
    world.run(240)
    nodes = [*world.nodes.values()]
    known = [node.member(other.name) for node in nodes for other in nodes]
    measured = [member.rtt for member in known if member and member.rtt]
    typical = sum(measured) / len(measured)
    nodes[0].feed(RttAsked("a", nodes[1].name, nodes[2].name))
    nodes[0].feed(RttAsked("b", nodes[3].name))
    for ask in ("a", "b"):
        seconds = outcome(world, nodes[0], ask)
        assert isinstance(seconds, float)
        assert typical / 3 < seconds < typical * 3


@few_seeds
def test_who_comes_back_at_another_address_is_taken_at_once(seed: int) -> None:
    """It proves its key there; nobody waits for the old address to be forgotten."""
    world = cluster(seed, size=6)
    mover = world.nodes["n2"]
    world.crash("n2")
    world.run(1.0)
    mover.address = Address("10.0.9.9", 7946)
    world.start("n2", ["n0"])

    def all_know() -> bool:
        held = [node.member("n2") for node in world.living]
        return all(member and member.address == mover.address for member in held)

    assert world.wait(all_know, 5.0)
    world.run(30)
    assert world.all_see_all()
    assert not heard(world, NameChanged)


@few_seeds
def test_who_is_forgotten_here_is_forgotten_everywhere(seed: int) -> None:
    """As Serf's force-leave with prune; one that lives would deny it."""
    world = cluster(seed, size=5)
    world.crash("n3")
    assert world.wait(lambda: world.all_hold(DEAD, "n3"), 40.0)
    world.nodes["n0"].feed(ForgetAsked(world.nodes["n3"].name))
    world.run(10)
    assert all(node.holds("n3") is None for node in world.living)
    forgotten = {who for who, _ in heard(world, MemberForgotten)}
    assert forgotten == {node.name for node in world.living}
