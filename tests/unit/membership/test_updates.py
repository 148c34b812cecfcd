"""Claims as a node hears them: what it believes, tells, keeps on disk, and refutes."""

from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.effects import MemberForgotten, WarningCleared
from gossipchat.membership import events
from gossipchat.membership.config import DAY, MembershipConfig
from gossipchat.membership.events import Status
from gossipchat.membership.members import MAX_INCARNATION_JUMP, LocalNode
from gossipchat.membership.push_pull import current_digest
from gossipchat.membership.refutation import MAX_INCARNATION
from gossipchat.types import Address, AuthorKey
from gossipchat.wire.memberlist import Alive, Dead, Message, Ping, State, Suspect
from gossipchat.wire.serf import JoinIntent, LeaveIntent, encode_tags
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, EVE, ME, Driven, alive, dead, suspect


def claim(state: State, incarnation: int) -> Alive | Suspect | Dead:
    goodbye = dead(BOB, incarnation, by=BOB)
    told = alive(BOB, incarnation), suspect(BOB, incarnation), dead(BOB, incarnation)
    return (*told, goodbye)[state]


@pytest.mark.parametrize("held", State)
@pytest.mark.parametrize("told", State)
def test_the_greater_claim_wins(held: State, told: State) -> None:
    """By (incarnation, state); but none leaps, and no suspicion wakes the dead."""
    for incarnation in (4, 5, 6, 5 + MAX_INCARNATION_JUMP, 6 + MAX_INCARNATION_JUMP):
        node = Driven().start()
        node.hear(alive(BOB, 5), claim(held, 5))
        leaps = (
            "dropped.implausible_incarnation"
            in node.hear(claim(told, incarnation)).counted()
        )
        assert leaps == (incarnation > 5 + MAX_INCARNATION_JUMP)
        ignored = leaps or (told is State.SUSPECT and held >= State.DEAD)
        number, state = (5, held) if ignored else max((5, held), (incarnation, told))
        assert (node.incarnation(BOB), node.status(BOB)) == (number, Status[state.name])


@pytest.mark.parametrize("held", State)
@pytest.mark.parametrize("incarnation", [1, 5, 6])
@pytest.mark.parametrize("host", ["10.9.9.9", f"::ffff:{b.address_of(BOB).host}"])
def test_no_claim_alone_moves_a_name(held: State, incarnation: int, host: str) -> None:
    """Its last address is asked; the v4-mapped form of an address is another one."""
    node = Driven().start()
    node.hear(alive(BOB, 5), claim(held, 5))
    effects = node.hear(alive(BOB, incarnation, address=Address(host, 7946)))
    assert effects.counted() == ["name_checks.started"]
    assert not node.membership.has_live_member_at(Address(host, 7946))


@pytest.mark.parametrize(
    ("first", "taken"), [(0, False), (1, True), (5_000_000, True), (2**32 - 1, False)]
)
def test_a_new_member_begins_at_one_and_has_room_to_refute(
    first: int, taken: bool
) -> None:
    node = Driven().start()
    node.hear(alive(BOB, first))
    assert node.incarnation(BOB) == (first if taken else None)


@given(st.lists(st.tuples(st.sampled_from(State), st.integers(1, 5))), st.randoms())
def test_claims_may_come_in_any_order_when_each_comes_twice(
    said: list[tuple[State, int]], chance: Random
) -> None:
    """Twice, because a suspicion is lost that comes while its member is held dead."""
    heard = [claim(*one) for one in said] + [alive(BOB, number) for _, number in said]
    node = Driven().start(BOB)
    node.hear(*chance.sample(heard, len(heard)), *chance.sample(heard, len(heard)))
    number, state = max([(1, State.ALIVE), *(one[::-1] for one in said)])
    assert (node.incarnation(BOB), node.status(BOB)) == (number, Status[state.name])


@pytest.mark.parametrize(
    ("meta", "key", "dropped"),
    [
        (encode_tags({"role": "web"}), None, []),
        (b.proven(BOB), b.key_of(b.secret_of(BOB)), []),
        (b.proven(EVE), None, ["dropped.identity"]),
        (b"\xff\x93", None, ["dropped.tags"]),
    ],
)
def test_a_new_member_is_shown_kept_and_told(
    meta: bytes, key: AuthorKey | None, dropped: list[str]
) -> None:
    """Whatever is wrong with its tags. Port 0 means the one that all use."""
    node = Driven(b.quiet()).start()
    effects = node.hear(alive(meta=meta, address=b.address_of(BOB)._replace(port=0)))
    assert (effects.changes(), effects.counted()) == ([(BOB, b.ALIVE)], dropped)
    assert len(effects.warnings()) == dropped.count("dropped.identity")
    assert events.PersistMember(BOB, b.address_of(BOB), key) in effects
    assert alive(meta=meta) in node.advance(1).sent(Alive)


def test_people_and_the_disk_are_told_what_concerns_them() -> None:
    node = Driven().start(BOB)
    for heard, shown, stored in [
        (alive(BOB, 2), [], 0),
        (suspect(BOB, 2), [(b.SUSPECT, "suspected by eve")], 0),
        (alive(BOB, 3), [(b.ALIVE, "refuted")], 0),
        (dead(BOB, 3), [(b.DEAD, "declared by eve")], 1),
        (dead(BOB, 3, by=BOB), [(b.LEFT, "")], 1),
        (alive(BOB, 4), [(b.ALIVE, "returned")], 1),
        (alive(BOB, 5, encode_tags({"a": "b"})), [(b.ALIVE, "updated")], 0),
    ]:
        effects = node.hear(heard)  # type: ignore[arg-type]
        told = effects.notified(events.MemberChanged)
        assert [(one.member.status, one.reason) for one in told] == shown
        assert len(effects.of(events.PersistMember)) == stored
    assert node.member(BOB).tags == {"a": "b"}


def test_news_travels_once() -> None:
    """Messages are gossiped on only when they changed something."""
    node = Driven(b.quiet()).start(BOB, EVE)
    node.advance(5.2)  # the news of bob and eve is out
    node.hear(alive(incarnation=1), suspect(EVE, 0, BOB), dead("nobody", 5))
    effects = node.advance(0.35)
    assert not effects.sent(Alive) + effects.sent(Dead)


WELCOME = ["152255", "152254", "155255", "222555"]
UNFIT = ["052255", "102255", "322255", "156255", "166255", "152000", "152244", "152250"]


@pytest.mark.parametrize("digits", WELCOME + UNFIT)
def test_whose_versions_would_fail_every_push_pull_is_left_out(digits: str) -> None:
    node, unfit = Driven().start(), digits in UNFIT
    effects = node.hear(*[alive(vsn=b.versions(digits))] * 2)
    assert node.status(BOB) is (None if unfit else b.ALIVE)
    assert len(effects.warnings()) == unfit


def test_the_list_is_bounded_and_the_longest_dead_give_way() -> None:
    """They are looked for once a second, or each made-up name would cost a search."""
    node = Driven(b.quiet(max_members=4), answered=True).start("a", "b", "c")
    for name in "cb":
        assert node.hear(alive("d")).counted() == ["dropped.member_limit"]
        node.hear(dead(name))
        node.advance(0.5)
    forgotten = node.hear(*map(alive, "def")).notified(MemberForgotten)
    assert [one.name for one in forgotten] == ["c", "b"]
    assert node.membership.names() == ["a", "d", "e", "me"]


def test_forgetting_frees_the_name() -> None:
    """``forget NAME``: then any key will do."""
    node = Driven().start()
    node.hear(alive(meta=b.proven(BOB)), dead())
    effects = node.feed(events.ForgetMemberRequest(BOB))
    assert effects.of(events.ForgetMember) == [events.ForgetMember(BOB)]
    assert effects.notified(MemberForgotten) == [MemberForgotten(BOB)]
    assert events.ForgetMember(EVE) in node.feed(
        events.ForgetMemberRequest(EVE)
    )  # on disk?
    node.hear(alive(meta=b.proven(BOB, b.secret_of(EVE))))
    assert node.status(BOB) is b.ALIVE


def test_the_living_are_not_forgotten() -> None:
    """A slip of the finger must not cost a member its place."""
    node = Driven().start(BOB)
    effects = node.feed(events.ForgetMemberRequest(BOB))
    effects += node.feed(events.ForgetMemberRequest(ME))
    assert effects.of(events.ForgetMember) == []
    assert len(effects.warnings()) == 2
    assert node.status(BOB) is b.ALIVE


@pytest.mark.parametrize(("how", "seconds"), [("dead", 100), ("left", 200)])
def test_after_their_time_the_gone_are_forgotten(how: str, seconds: float) -> None:
    """dead_timeout and left_timeout: a day each, unless set."""
    assert MembershipConfig().dead_timeout == MembershipConfig().left_timeout == DAY
    config = b.quiet(dead_timeout=100.0, left_timeout=200.0, reap_interval=5.0)
    node = Driven(config).start(BOB)
    node.hear(dead(by=BOB if how == "left" else EVE))
    assert node.status_after(seconds - 1) is (b.LEFT if how == "left" else b.DEAD)
    effects = node.advance(7)
    assert effects.notified(MemberForgotten) == [MemberForgotten(BOB)]
    assert node.status(BOB) is None


def test_the_disk_hears_now_and_then_who_lives() -> None:
    """persist_interval; or it would take a long life for a long silence."""
    config = b.quiet(reap_interval=15.0, persist_interval=100.0)
    node = Driven(config, answered=True).start(BOB)
    told = node.advance(1000).of(events.PersistMember)
    assert 8 <= len(told) <= 10
    node.hear(dead())
    assert not node.advance(1000).of(events.PersistMember)


names, numbers = st.sampled_from(b.crowd(12)), st.integers(1, 5)
things = (
    st.builds(alive, names, numbers)
    | st.builds(dead, names, numbers, st.sampled_from(["eve", "n1"]))
    | st.builds(suspect, names, numbers)
    | st.builds(LeaveIntent, numbers, names, st.booleans()).map(b.serf)
    | st.builds(JoinIntent, numbers, names).map(b.serf)
    | st.builds(events.ForgetMemberRequest, names)
    | st.sampled_from([0.3, 2.0, 40.0])
)


@given(st.lists(things, max_size=25))
def test_no_living_member_is_ever_forgotten(happened: list[Any]) -> None:
    """Whatever is full, pruned or reaped. What is counted and cached stays true."""
    config = MembershipConfig(max_members=6, dead_timeout=60.0, left_timeout=60.0)
    known = tuple(events.PersistMember(name, b.address_of(name)) for name in b.crowd(3))
    node = Driven(config, remembered=known, answered=True).start()
    state = node.membership.state
    for what in happened:
        living = {one.name for one in state.members if one.is_live}
        if isinstance(what, float):  # in a while one may die, and then be forgotten
            node.advance(what)
        else:
            node.feed(what) if isinstance(
                what, events.ForgetMemberRequest
            ) else node.hear(what)
            assert living <= set(node.membership.names())
        assert state.members.count <= 6
        assert state.members.live_count == sum(one.is_live for one in state.members)
        cached, state.push_pull.cached_digest = current_digest(state), (b"", None)
        assert cached == current_digest(state)


# --- What is said of this node, and its answer.

MY_META = encode_tags({"role": "test"})


def me_alive(incarnation: int, meta: bytes = MY_META) -> Alive:
    return alive(ME, incarnation, meta, address=b.MY_ADDRESS)


@pytest.mark.parametrize(
    ("word", "incarnation"),
    [
        (suspect(ME, 7), 8),
        (dead(ME, 1), 2),
        (dead(ME, 1, by=ME), 2),
        (me_alive(1, b""), 2),
        (me_alive(2), 3),
        (alive(ME, 1, MY_META, b.versions("152254"), b.MY_ADDRESS), 2),
        (me_alive(1), 1),
        (me_alive(0, b""), 1),
        (dead(ME, 0), 1),
        (suspect(ME, 2**32 - 1), 1),  # a leap would leave no room for the next
    ],
)
def test_what_is_wrong_and_not_over_is_refuted(word: Message, incarnation: int) -> None:
    """Stored first, then told in the ack of the ping that came with it."""
    node = Driven(b.quiet()).start()
    effects = node.hear(Ping(7, ME), word)
    assert effects.sent(Alive) == [me_alive(incarnation)]
    stored = effects[0] == events.PersistCounter("incarnation", incarnation)
    assert stored == node.membership.state.health_score == (incarnation > 1)


def test_who_has_missed_our_refutation_is_told_directly() -> None:
    """Once gossip has ended, twice a second at most, and only a living member."""
    node = Driven(b.quiet(), answered=True).start(EVE, "gone")
    assert not node.hear(suspect(ME), suspect(ME), dead("gone")).sent(Alive)
    for pause, times in ((10, 1), (0.4, 0), (0.11, 1)):
        node.advance(pause)
        effects = node.hear(*(dead(ME, by=by) for by in (EVE, EVE, ME, "gone", "who")))
        assert effects.sent_to() == [(b.address_of(EVE), me_alive(2))] * times


def test_who_wears_our_incarnations_out_stops_nobody() -> None:
    """A leap as far as is believed, again and again: told once, and outlived."""
    node = Driven().start(BOB)
    told = 0
    while (incarnation := node.incarnation(ME) or 0) < MAX_INCARNATION:
        claim = suspect(ME, min(incarnation + MAX_INCARNATION_JUMP, MAX_INCARNATION))
        told += len(node.hear(claim).warnings())
    node.hear(suspect(ME, MAX_INCARNATION), dead(ME, MAX_INCARNATION))
    assert told == 1
    assert node.advance(5).sent(Ping)
    counters = {"incarnation": MAX_INCARNATION}
    again = LocalNode(ME, b.MY_ADDRESS, b.key_of(b.MY_SECRET), {}, counters)
    assert Driven(me=again).start().incarnation(ME) == 1


def test_who_comes_to_another_address_tells_it_under_a_new_incarnation() -> None:
    """And asks for answers there; what is held of us elsewhere is outbid."""
    node = Driven(b.quiet()).start(BOB)
    there = b.address_of("elsewhere")
    effects = node.feed(events.AddressChanged(there))
    assert events.PersistCounter("incarnation", 2) in effects
    (change,) = effects.notified(events.MemberChanged)
    assert change.reason == "moved"
    claims = [one for one in node.advance(1).sent(Alive) if one.node == ME]
    assert {(claim.address, claim.incarnation) for claim in claims} == {(there, 2)}
    old = me_alive(7, b.proven(ME, b.MY_SECRET))
    node.hear(old)
    assert not node.advance(1).warnings()
    assert node.incarnation(ME) == 8
    assert node.feed(events.AddressChanged(there)) == []


def held_dead(pause: float, times: int, held: State = State.DEAD) -> Driven:
    """Told so by push/pulls, with *pause* seconds between them, and refuting it."""
    node = Driven(answered=True).start(BOB)
    for _ in range(times):
        node.advance(pause)
        node.push(b.listed(ME, held, node.incarnation(ME) or 0))
    return node


def test_who_is_held_dead_again_and_again_is_told_which_address_to_look_at() -> None:
    """Now and then is no reason: a process may freeze, and a network may fail."""
    for node in held_dead(15, 2), held_dead(90, 5), held_dead(15, 5, State.SUSPECT):
        assert not node.effects.warnings() and not node.advance(180).notified(
            WarningCleared
        )
    node = held_dead(15, times=5)
    (what,) = node.effects.warnings()
    assert str(b.MY_ADDRESS) in what and "--advertise" in what
    assert node.advance(180).notified(WarningCleared) == [WarningCleared(ME, "address")]
