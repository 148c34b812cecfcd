"""What local users say, from the question to the published run."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat import effects
from gossipchat.chat import events
from gossipchat.chat.events import OrderKey, Persist
from gossipchat.chat.messages import REFERRING_KINDS, ROOM_KINDS
from gossipchat.chat.outgoing import MAX_SLOWDOWN, SINGLE_MESSAGE_COST, TokenBucket
from gossipchat.effects import RequestCompleted, RequestRejected
from gossipchat.log.feed import Author
from gossipchat.types import EntryId, Reference
from tests.unit.chat.builders import ANN, BOB, World, key_of, only, run_of, say

INTERVAL = 0.1
TARGET = Reference(EntryId(key_of(BOB), 2**64 - 1, 1), 2**64 - 1)


def answers(world: World) -> dict[object, int]:
    return {
        one.request_id: one.result.seq for one in only(RequestCompleted, world.effects)
    }


def test_nothing_leaves_or_is_answered_before_it_is_on_disk() -> None:
    """An epoch begins with `open`, so the first thing said is number 2."""
    ann = World()
    batch = ann.begin(say("hello"))
    run, (publish, answer, _) = batch.batches[0].batch, ann.write(batch)
    assert batch.is_local and publish == effects.Publish(run)
    assert answer == RequestCompleted("hello", EntryId(key_of(ANN), 7, 2))
    assert [(line.n, line.text) for line in ann.lines] == [(2, "hello")]


def test_what_is_said_while_the_disk_is_busy_is_the_next_batch_up_to_a_bound() -> None:
    ann = World(max_pending=2)
    first = ann.begin(say("one"))
    assert ann.feed(say("two")) == ann.feed(say("three")) == []
    assert "already waiting" in ann.refuses("four")
    (second,) = only(Persist, ann.write(first))
    assert [line.text for line in second.batches[0].messages] == ["two", "three"]


def test_a_batch_that_cannot_be_written_is_refused_with_all_that_waits() -> None:
    """Its ids are free again."""
    ann = World()
    batch = ann.begin(say("one"))
    ann.feed(say("two"))
    assert ann.fail(batch) == [RequestRejected(ask, "full") for ask in ("one", "two")]
    assert ann.feed(say("three")) and answers(ann) == {"three": 2}


def test_an_author_signs_at_once_when_idle_and_in_batches_when_fast() -> None:
    ann = World(signing_burst=3)
    at_once = [len(only(effects.Publish, ann.feed(say(text)))) for text in "abcde"]
    assert at_once == [1, 1, 1, 0, 0]
    (batch,) = only(Persist, ann.wait())
    assert [line.text for line in batch.batches[0].messages] == ["d", "e"]
    assert ann.now == pytest.approx(0.1 * (1 - 3 * (1 - SINGLE_MESSAGE_COST)))


@pytest.mark.parametrize("size", [1, 8000])
def test_a_burst_is_cut_into_runs_that_keep_their_bounds(size: int) -> None:
    ann = World(signing_burst=1000, say_rate=0)
    first = ann.begin(say("x", request_id=0))
    ann.feed(*(say("x" * size, request_id=ask) for ask in range(1, 300)))
    ann.write(first)
    assert answers(ann) == {ask: ask + 2 for ask in range(300)}


@pytest.mark.parametrize(
    ("asked", "reason"),
    [
        (say(""), "empty"),
        (say("x" * 8193), "8193 bytes"),
        (say("\0"), "NUL"),
        (say("\udc80"), "Unicode"),
        (say("hi", room="a b"), "cannot contain spaces"),
        (say("hi", nick="a b"), "nick"),
        (say("hi", nick="x" * 33), "1 to 32"),
        (say("hi", "open"), "invalid message kind"),
        *((say("hi", token=token), "token") for token in ("", "x" * 65, "\udc80")),
        (say("hi", tags="x" * 4095), "at most"),
        (say("hi", tags="a\nb"), "line breaks"),
        (say("hi", "edit"), "needs a target"),
        (say("hi", target=TARGET), "cannot have a target"),
        (say("", "edit", target=TARGET), "empty"),
        *(
            (say(x, "react", target=TARGET), "invalid reaction")
            for x in ("", "a b", "x" * 33)
        ),
        (say("hi", room="@zoe"), "no user or node named @zoe"),
        (say("hi", room="@bob@nowhere"), "no user or node named @bob@nowhere"),
        (say("hi", room="@"), "invalid recipient"),
        (say("hi", room="@a\u200b"), "invisible"),
        (say("hi", "topic", "@node"), "cannot set a topic"),
    ],
)
def test_a_mistake_is_refused_with_a_sentence(asked: events.Event, reason: str) -> None:
    (refused,) = World().feed(asked)
    assert isinstance(refused, RequestRejected) and reason in refused.reason


def test_no_invitation_outgrows_an_entry() -> None:
    ann, who = World(max_text_bytes=16384), f"x={key_of(BOB).hex()}/" + "%" * 16000
    ann.feed(say("", "found", "&club"))
    assert "invalid recipient" in ann.refuses(who, "invite", room="&club")


@pytest.mark.parametrize(
    "asked",
    [
        say("x" * 8192, tags="x" * 4094, token="🦆" * 64, nick="🦆" * 32),
        say("better", "edit", target=TARGET),
        say("", "redact", target=TARGET),
        say("\N{OK HAND SIGN}", "react", target=TARGET),
        say("AAEC", "x-cast", "a topic"),
        *(say(text, "topic") for text in ("", " ", "\n")),
    ],
)
def test_others_are_shown_what_the_author_is(asked: events.SayRequest) -> None:
    ann, bob = World(), World(BOB)
    bob.bring(*(one.batch for one in only(effects.Publish, ann.feed(asked))))
    (line,) = bob.lines
    assert [line] == ann.lines
    assert (line.text, line.target) == (asked.text.strip(), asked.target)


WORDS = st.text(st.characters(exclude_categories=["C", "Z"]), min_size=1, max_size=6)
ANYTHING = WORDS | st.text(st.characters(), max_size=3)


@given(st.sampled_from(ROOM_KINDS), st.none() | WORDS, ANYTHING, WORDS, ANYTHING)
def test_whatever_is_taken_here_is_read_the_same_elsewhere(
    kind: str, room: str | None, text: str, nick: str, extra: str
) -> None:
    ann, bob = World(), World(BOB)
    more = {"nick": nick, "token": extra, "tags": extra, "peer": key_of(BOB)}
    target = TARGET if kind in REFERRING_KINDS else None
    asked = say(text, kind, f"#{room}" if room else "@bob", target=target, **more)
    bob.bring(*(one.batch for one in only(effects.Publish, ann.feed(asked))))
    for own, read in zip(ann.lines, bob.lines, strict=True):
        assert own == (read if room else replace(read, room=own.room, peer=own.peer))


def test_the_first_thing_said_in_a_room_names_what_was_seen_there() -> None:
    ann = World()
    ann.bring(run_of(Author(BOB, 9), "a question"))
    published = only(effects.Publish, ann.feed(say("yes")) + ann.feed(say("and more")))
    named = [one.batch.entries()[-1].after for one in published]
    assert named == [((key_of(BOB), 9, 1),), ()]


def test_after_a_start_it_names_the_last_line_of_each_who_spoke_lately() -> None:
    """They may not have known of each other."""
    places = (9, 2), (8, 1), (9, 1)
    last = [OrderKey(9 - age, key_of(BOB), *at) for age, at in enumerate(places)]
    ann = World(stored={"rooms": {"#lobby": last}})
    (published,) = only(effects.Publish, ann.feed(say("yes")))
    assert published.batch.entries()[-1].after == (last[1].id, last[0].id)


def test_each_user_may_say_twenty_at_once_and_then_five_a_second() -> None:
    ann = World()
    assert not any(ann.refuses("hi") for _ in range(20))
    (refused,) = only(RequestRejected, ann.feed(say("hi", nick="ANN")))
    assert refused.retry_after == pytest.approx(0.2)
    assert not ann.refuses("hi", nick="zoe")
    ann.now = 0.2
    assert not ann.refuses("hi")
    assert "too fast" in ann.refuses("hi")


def test_only_a_node_that_has_never_spoken_says_who_it_is_at_its_start() -> None:
    (batch,) = only(Persist, World().feed(effects.Started()))
    assert [line.kind for line in batch.batches[0].messages] == ["open"]
    assert World(stored={"last": (1, 2, bytes(32))}).feed(effects.Started()) == []


@pytest.mark.parametrize(("authors", "rate"), [(1, 10), (16, 35), (24, 45)])
def test_authors_sign_with_the_root_of_their_number(authors: int, rate: int) -> None:
    paces, made = [TokenBucket(20, INTERVAL) for _ in range(authors)], 0
    for now in (tick / 100 for tick in range(6000)):
        for pace in (pace for pace in paces if pace.time_until_token(now) == 0):
            pace.spend(now)
            made += now >= 30
            for other in set(paces) - {pace}:
                other.record_remote_spending(1, now)
    assert made / 30 == pytest.approx(rate, rel=0.15 if authors > 1 else 0.05)


def test_who_speaks_as_often_as_it_may_seal_waits_for_none() -> None:
    """Single messages, 10 a second give or take 30 ms, the burst long spent."""
    pace, chance, waited = TokenBucket(20, INTERVAL), Random(1), []
    pace.spend(0.0, 20)
    for now in (n * INTERVAL + chance.uniform(-0.03, 0.03) for n in range(300)):
        waited.append(pace.time_until_token(now))
        pace.spend(now + waited[-1], SINGLE_MESSAGE_COST)
    assert sum(waited[:20]) > sum(waited[20:]) == 0


def test_a_flood_of_others_slows_us_so_much_and_no_more() -> None:
    """Six intervals, whatever comes; and no longer than it lasts."""
    pace = TokenBucket(1, INTERVAL)
    pace.spend(0.0)
    pace.record_remote_spending(100_000, 0.0)
    assert pace.time_until_token(0.0) == pytest.approx(MAX_SLOWDOWN * INTERVAL)
    pace.spend(30.0)
    assert pace.time_until_token(30.0) == pytest.approx(INTERVAL, rel=0.001)
