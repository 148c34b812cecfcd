"""
The member list, whose turn it is, and which claim wins.
"""

from __future__ import annotations

from random import Random

import pytest

from gossipchat.membership.admission import vsn_fault
from gossipchat.membership.events import Status
from gossipchat.membership.members import (
    MAX_LEAP,
    MemberRecord,
    Members,
)
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.memberlist import OUR_VSN, Alive, Dead, State, Suspect, Vsn
from tests.pure.membership.builders import (
    BOB,
    ME,
    MY_ADDRESS,
    STATES,
    Driven,
    address_of,
    alive,
    counted,
    dead,
    suspect,
)


def living(name: str) -> MemberRecord:
    return MemberRecord(NodeName(name), Address("10.0.0.2", 1), state=State.ALIVE)


def table(size: int, seed: int = 0) -> Members:
    """This node and *size* others."""
    members = Members(MemberRecord(ME, MY_ADDRESS, state=State.ALIVE), Random(seed))
    for number in range(size):
        members.list_anew(living(f"m{number}"))
    return members


def turns(members: Members, length: int) -> list[str]:
    visited = [members.next_to_probe(0.0) for _ in range(length)]
    return [str(entry.name) for entry in visited if entry is not None]


@pytest.mark.parametrize("seed", range(5))
def test_each_pass_visits_each_member_once(seed: int) -> None:
    """SWIM, 4.3: so the wait for a turn has a bound."""
    members = table(7, seed)
    first, second = turns(members, 7), turns(members, 7)
    assert sorted(first) == sorted(second) == [f"m{number}" for number in range(7)]
    assert first != second


@pytest.mark.parametrize("seed", range(20))
def test_a_newcomer_disturbs_no_turns(seed: int) -> None:
    """Whoever had a turn in this pass gets no second one for its sake."""
    members = table(6, seed)
    turns(members, 6)
    before = turns(members, 3)
    members.list_anew(living("new"))
    rest = turns(members, 3)
    assert not set(before) & set(rest)


def test_newcomers_land_anywhere() -> None:
    """At random places, or a wave of them would be probed last by all."""
    places = set()
    for seed in range(40):
        members = table(4, seed)
        members.list_anew(living("new"))
        places.add(turns(members, 5).index("new"))
    assert places == set(range(5))


def test_nobody_to_probe() -> None:
    """Alone, or among the dead."""
    members = table(0)
    assert members.next_to_probe(0.0) is None
    members.list_anew(MemberRecord(NodeName("gone"), MY_ADDRESS, changed=5.0))
    assert members.next_to_probe(0.0) is None


def test_the_long_dead_are_unlisted_when_the_pass_ends() -> None:
    """But remembered: Serf lists them for a day."""
    members = table(2)
    for name, state in (("m0", State.DEAD), ("m1", State.LEFT)):
        entry = members.get(NodeName(name))
        assert entry is not None
        entry.state, entry.changed = state, 10.0
    assert members.next_to_probe(dead_before=9.0) is None
    assert len(members) == 3
    assert members.next_to_probe(dead_before=10.0) is None
    assert (len(members), members.count) == (1, 3)


def test_forgetting_keeps_the_turns_in_step() -> None:
    """Members before and behind the next turn may go."""
    members = table(5)
    had = turns(members, 3)
    members.forget(NodeName(had[0]))
    members.forget(NodeName(had[0]))
    assert not set(turns(members, 2)) & set(had)


@pytest.mark.parametrize("size", [3, 5, 40, 200])
def test_a_choice_is_fair_and_has_no_repeats(size: int) -> None:
    """Small tables are looked through, large ones drawn from; both evenly."""
    members = table(size)
    hits = dict.fromkeys((f"m{number}" for number in range(size)), 0)
    for _ in range(300):
        chosen = [str(entry.name) for entry in members.choose(3, lambda _: True)]
        assert len(set(chosen)) == 3
        for name in chosen:
            hits[name] += 1
    assert max(hits.values()) < 300 * 3 / size * 2 + 8


@pytest.mark.parametrize("size", [3, 100])
def test_a_choice_takes_only_who_fits(size: int) -> None:
    """And fewer than wanted when there are no more."""
    members = table(size)
    fitting = {NodeName("m0"), NodeName("m2")}
    chosen = members.choose(5, lambda entry: entry.name in fitting)
    assert {entry.name for entry in chosen} == fitting
    assert members.choose(5, lambda entry: entry.name == ME) == []


@pytest.mark.parametrize("name", ["me-91c0", "other"])
def test_the_ring_is_in_the_order_of_the_hashes_whatever_we_are_called(
    name: str,
) -> None:
    members = table(40)
    members.rename_us(NodeName(name))
    ring = sorted(members, key=lambda one: (one.place - members.us.place) % 2**64)
    for entry in ring:
        entry.key = AuthorKey(bytes(32))
    assert (members.successor(), members.predecessor()) == (ring[1], ring[-1])
    assert list(members.in_charge_of(ring[-1].place, but=ring[-1])) == ring[:-1]


def test_when_thousands_fall_silent_few_are_looked_at_for_one_that_lives() -> None:
    """Or each of them would cost a walk over all."""
    members = table(2000)
    for entry in list(members)[3:]:
        entry.state = State.SUSPECT
        members.take_off_ring(entry)
    looked_at: list[str] = []

    def fits(entry: MemberRecord) -> bool:
        looked_at.append(entry.name)
        return True

    chosen = members.choose_alive(4, fits)
    assert {entry.name for entry in chosen} == {"m0", "m1"} == set(looked_at)


# --- Which word wins.


def claim(state: State, incarnation: int) -> Alive | Suspect | Dead:
    goodbye = dead(BOB, incarnation, by=BOB)
    told = alive(BOB, incarnation), suspect(BOB, incarnation), dead(BOB, incarnation)
    return (*told, goodbye)[state]


@pytest.mark.parametrize("held", STATES)
@pytest.mark.parametrize("told", STATES)
def test_the_greater_claim_wins(held: State, told: State) -> None:
    """By (incarnation, state); but none leaps, and no suspicion wakes the dead."""
    for incarnation in (4, 5, 6, 5 + MAX_LEAP, 6 + MAX_LEAP):
        node = Driven().start()
        node.hear(alive(BOB, 5), claim(held, 5))
        leaps = "dropped.leap" in counted(node.hear(claim(told, incarnation)))
        assert leaps == (incarnation > 5 + MAX_LEAP)
        ignored = leaps or (told is State.SUSPECT and held >= State.DEAD)
        number, state = (5, held) if ignored else max((5, held), (incarnation, told))
        assert (node.incarnation(BOB), node.status(BOB)) == (number, Status[state.name])


@pytest.mark.parametrize("held", STATES)
@pytest.mark.parametrize("incarnation", [1, 5, 6])
@pytest.mark.parametrize("host", ["10.9.9.9", f"::ffff:{address_of(BOB).host}"])
def test_no_claim_alone_moves_a_name(held: State, incarnation: int, host: str) -> None:
    """Its last address is asked; the v4-mapped form of an address is another one."""
    node = Driven().start()
    node.hear(alive(BOB, 5), claim(held, 5))
    effects = node.hear(alive(BOB, incarnation, address=Address(host, 7946)))
    assert counted(effects) == ["names.asked"]
    assert not node.membership.lives_at(Address(host, 7946))


@pytest.mark.parametrize(
    ("first", "taken"), [(0, False), (1, True), (5_000_000, True), (2**32 - 1, False)]
)
def test_a_new_member_begins_at_one_and_has_room_to_refute(
    first: int, taken: bool
) -> None:
    node = Driven().start()
    node.hear(alive(BOB, first))
    assert node.incarnation(BOB) == (first if taken else None)


@pytest.mark.parametrize(
    "vsn",
    [
        OUR_VSN,
        (1, 5, 2, 2, 5, 4),  # Consul and other users of Serf's library
        (1, 5, 5, 2, 5, 5),
        (2, 2, 2, 5, 5, 5),
    ],
)
def test_who_speaks_our_versions_is_welcome(vsn: Vsn) -> None:
    """Each may be ahead of the other within what both understand."""
    assert vsn_fault(vsn) is None


@pytest.mark.parametrize(
    "vsn",
    [
        (0, 5, 2, 2, 5, 5),
        (1, 0, 2, 2, 5, 5),
        (3, 2, 2, 2, 5, 5),
        (1, 5, 6, 2, 5, 5),
        (1, 5, 2, 0, 0, 0),  # a memberlist without Serf
        (1, 5, 2, 2, 4, 4),
        (1, 5, 2, 2, 5, 0),
        (0, 0, 0, 0, 0, 0),
    ],
)
def test_who_would_fail_every_exchange_is_left_out(vsn: Vsn) -> None:
    """One such entry in our table, and no push/pull of ours succeeds any more."""
    assert vsn_fault(vsn) is not None
