"""What local users say, from the question to the published run."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import pytest

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.events import (
    Answer,
    Deliver,
    Persist,
    Persisted,
    PersistFailed,
    Refuse,
)
from gossipchat.chat.incoming import read_line
from gossipchat.chat.outgoing import LONE, MOST_SHARES, TokenBucket
from gossipchat.effects import Publish, RunsArrived, Started, StartTimer, TimerFired
from gossipchat.log.entry import Entry
from gossipchat.log.run import check
from gossipchat.types import EntryId, Reference
from tests.pure.chat.builders import (
    ANN,
    BOB,
    World,
    at,
    bobs_run,
    chat,
    key_of,
    refer,
    say,
    tip_of,
)


def texts(batch: Persist) -> list[str]:
    return [row.text for stored in batch.runs for row in stored.lines]


def test_nothing_leaves_or_is_answered_before_it_is_on_disk() -> None:
    """Promise 3: what is shown as sent is on disk."""
    ann = chat()
    (asked,) = ann.handle(say("hello"), at(0))
    assert isinstance(asked, Persist)
    assert asked.own
    effects = ann.handle(Persisted(asked.number, 41), at(0.001))
    kinds = [type(effect) for effect in effects]
    assert kinds == [Publish, Answer, Deliver]
    shown = effects[2]
    assert isinstance(shown, Deliver)
    assert [(line.n, line.kind, line.text) for line in shown.lines] == [
        (41, "open", ""),
        (42, "say", "hello"),
    ]


def test_the_answer_is_the_id_that_the_published_run_carries() -> None:
    """An epoch begins with `open`, so the first thing said is number 2."""
    ann = World(chat())
    ann.feed(say("hello", ask=5))
    (answer,) = [e for e in ann.effects if isinstance(e, Answer)]
    (publish,) = [e for e in ann.effects if isinstance(e, Publish)]
    assert (answer.ask, answer.id) == (5, (key_of(ANN), 7, 2))
    assert check(publish.run) == publish.tip
    assert Entry.decode(publish.run.contents[0]).kind == "open"


def test_what_is_said_while_the_disk_is_busy_is_the_next_batch() -> None:
    """One own batch is with the writer at a time (group commit)."""
    ann = chat()
    (first,) = ann.handle(say("one"), at(0))
    assert isinstance(first, Persist)
    assert ann.handle(say("two"), at(0)) == []
    assert ann.handle(say("three"), at(0)) == []
    *_, second = ann.handle(Persisted(first.number, 1), at(0))
    assert isinstance(second, Persist)
    assert texts(second) == ["two", "three"]


def test_saying_the_same_twice_is_two_messages() -> None:
    """ "ok" said twice is shown twice (promise 4)."""
    ann = World(chat())
    ann.feed(say("ok", ask=1))
    ann.feed(say("ok", ask=2))
    ids = {e.id for e in ann.effects if isinstance(e, Answer)}
    assert len(ids) == 2


def test_the_same_token_again_gives_the_first_id_and_says_nothing() -> None:
    """A script that repeats itself after a doubt says it once."""
    ann = World(chat())
    ann.feed(say("ok", ask=1, token="t"))
    again = ann.feed(say("ok", ask=2, token="t"))
    (first,) = [e for e in ann.effects if isinstance(e, Answer) and e.ask == 1]
    assert again == [Answer(2, first.id)]


def test_a_token_that_is_still_being_written_is_answered_with_it() -> None:
    """Two at the same instant are one."""
    ann = chat()
    (batch,) = ann.handle(say("ok", ask=1, token="t"), at(0))
    assert ann.handle(say("ok", ask=2, token="t"), at(0)) == []
    assert isinstance(batch, Persist)
    answers = ann.handle(Persisted(batch.number, 1), at(0))[1:3]
    first, second = answers
    assert isinstance(first, Answer)
    assert isinstance(second, Answer)
    assert (first.ask, second.ask) == (1, 2)
    assert first.id == second.id


def test_a_batch_that_cannot_be_written_is_refused_with_all_that_waits() -> None:
    """The tip is taken back: no id is lost or used twice."""
    ann = World(chat())
    (batch,) = ann.chat.handle(say("one", ask=1), at(0))
    ann.chat.handle(say("two", ask=2), at(0))
    assert isinstance(batch, Persist)
    refused = ann.chat.handle(PersistFailed(batch.number, "disk full"), at(0))
    assert refused == [Refuse(1, "disk full"), Refuse(2, "disk full")]
    ann.feed(say("three", ask=3))
    (answer,) = [e for e in ann.effects if isinstance(e, Answer)]
    assert answer.id.seq == 2  # behind a new `open`, as if nothing had been


def test_a_token_that_was_refused_may_be_tried_again() -> None:
    """Refused means: it was not said."""
    ann = World(chat())
    (batch,) = ann.chat.handle(say("one", ask=1, token="t"), at(0))
    ann.chat.handle(say("one", ask=2, token="t"), at(0))
    assert isinstance(batch, Persist)
    refused = ann.chat.handle(PersistFailed(batch.number, "no"), at(0))
    assert {e.ask for e in refused if isinstance(e, Refuse)} == {1, 2}
    assert any(isinstance(e, Answer) for e in ann.feed(say("one", ask=3, token="t")))


def test_an_author_seals_at_once_when_idle_and_every_100_ms_when_it_speaks_fast() -> (
    None
):
    """The bucket holds seal_burst; then one batch an interval holds all. The seal of
    a single message takes a little less from it."""
    ann = World(chat(ChatConfig(seal_burst=3)))
    for number in range(3):
        assert any(isinstance(e, Publish) for e in ann.feed(say(f"{number}")))
    waits = ann.feed(say("fourth"))
    assert [type(effect) for effect in waits] == [StartTimer]
    (timer,) = waits
    assert isinstance(timer, StartTimer)
    assert timer.delay == pytest.approx(0.1 * (1 - 3 * (1 - LONE)))
    assert ann.feed(say("fifth"), 0.03) == []
    due = ann.feed(TimerFired(timer.key), timer.delay)
    (batch,) = [effect for effect in due if isinstance(effect, Persist)]
    assert texts(batch) == ["fourth", "fifth"]


def test_a_burst_is_cut_into_runs_that_keep_their_bounds() -> None:
    """256 entries and 256 KiB a run at most, and every id once."""
    config = ChatConfig(seal_burst=1000, say_rate=0)
    ann = World(chat(config))
    (first,) = ann.chat.handle(say("x" * 8000, ask=0), at(0))
    for ask in range(1, 300):
        ann.chat.handle(say("x" * 8000, ask=ask), at(0))
    assert isinstance(first, Persist)
    ann.feed(Persisted(first.number, 1))
    answers = {e.ask: e.id for e in ann.effects if isinstance(e, Answer)}
    assert {ask: found.seq for ask, found in answers.items()} == {
        ask: ask + 2 for ask in range(300)
    }


@pytest.mark.parametrize(
    ("asked", "reason"),
    [
        (say("", ask=1), "empty"),
        (say("x" * 8193, ask=1), "8193 bytes"),
        (say("hi", ask=1, room="a b"), "no space"),
        (say("hi", ask=1, nick="a b"), "nick"),
        (say("hi", ask=1, nick="x" * 33), "1 to 32"),
        (say("hi", ask=1, kind="open"), "nothing that can be said"),
        (say("hi", ask=1, token=""), "token"),
        (say("\0", ask=1), "NUL"),
        (say("\udc80", ask=1), "Unicode"),
    ],
)
def test_a_mistake_is_refused_with_a_sentence(asked: object, reason: str) -> None:
    """Nothing has changed; the text says what is wrong."""
    (refused,) = chat().handle(asked, at(0))  # type: ignore[arg-type]
    assert isinstance(refused, Refuse)
    assert reason in refused.why


@pytest.mark.parametrize("text", ["", " ", "\n"])
def test_a_topic_may_be_empty(text: str) -> None:
    """Then the room has none; that is said like any other."""
    (asked,) = chat().handle(say(text, ask=1, kind="topic"), at(0))
    assert isinstance(asked, Persist)
    assert texts(asked) == ["", ""]


def test_too_much_at_once_is_refused() -> None:
    """Nothing grows without bound while the disk is slow."""
    ann = chat(ChatConfig(max_pending=2))
    ann.handle(say("with the writer"), at(0))
    assert ann.handle(say("a"), at(0)) == []
    assert ann.handle(say("b"), at(0)) == []
    (refused,) = ann.handle(say("c"), at(0))
    assert isinstance(refused, Refuse)


def test_an_answer_sorts_after_what_it_answers_whatever_the_clocks_say() -> None:
    """The hybrid clock is moved by everything read (promise 4)."""
    ann = World(chat())
    bob = bobs_run("from the future", wall_ms=at(3600).wall_ms)
    ann.feed(RunsArrived((bob,), (tip_of(bob),)))
    ann.feed(say("answer"))
    *_, own = [e for e in ann.effects if isinstance(e, Persist)]
    assert own.runs[0].lines[-1].hlc > Entry.decode(bob.contents[0]).hlc


def test_the_first_thing_said_in_a_room_names_what_was_seen_there() -> None:
    """`after` names the heads of the room; the chain says the rest."""
    ann = World(chat())
    bob = bobs_run("a question")
    ann.feed(RunsArrived((bob,), (tip_of(bob),)))
    ann.feed(say("an answer"))
    ann.feed(say("and more"))
    published = [e.run for e in ann.effects if isinstance(e, Publish)]
    afters = [Entry.decode(run.contents[-1]).after for run in published]
    assert afters == [((key_of(BOB), 9, 1),), ()]


# --- How often an author seals: alone, and while others seal too.


INTERVAL = 0.1


def seals_a_second(authors: int, seconds: int = 60) -> float:
    """Of all *authors* together, each of whom has always something to say."""
    paces = [TokenBucket(20, INTERVAL) for _ in range(authors)]
    made = 0
    for tick in range(seconds * 100):
        now = tick / 100
        for pace in paces:
            if pace.wait(now) == 0:
                pace.spend(now)
                made += tick >= seconds * 50
                for other in paces:
                    if other is not pace:
                        other.others_spent(1, now)
    return made / (seconds / 2)


def test_after_a_quiet_time_a_burst_is_sealed_at_once() -> None:
    """Then one an interval."""
    pace = TokenBucket(3, INTERVAL)
    for _ in range(3):
        assert pace.wait(7.0) == 0
        pace.spend(7.0)
    assert pace.wait(7.0) == pytest.approx(INTERVAL)
    assert pace.wait(7.0 + INTERVAL) == 0


def test_who_speaks_as_often_as_it_may_seal_waits_for_none() -> None:
    """Single messages, 10 a second give or take 30 ms, the burst long spent: after a
    few of them each is sealed at once."""
    pace = TokenBucket(20, INTERVAL)
    for _ in range(20):
        pace.spend(0.0)
    chance = Random(1)
    waited = []
    for number in range(300):
        now = number * INTERVAL + chance.uniform(-0.03, 0.03)
        waited.append(pace.wait(now))
        pace.spend(now + waited[-1], LONE)
    assert sum(waited[:20]) > 0
    assert sum(waited[20:]) == 0


def test_one_author_has_the_pace_that_is_set() -> None:
    """Nobody else speaks."""
    assert seals_a_second(1) == pytest.approx(1 / INTERVAL, rel=0.05)


@pytest.mark.parametrize(("authors", "most"), [(16, 42), (24, 52)])
def test_many_authors_share_a_pace(authors: int, most: float) -> None:
    """Together they seal with the root of their number, not with their number."""
    assert most - 14 < seals_a_second(authors) < most


def test_a_flood_of_others_slows_us_so_much_and_no_more() -> None:
    """Six intervals, whatever comes."""
    pace = TokenBucket(1, INTERVAL)
    pace.spend(0.0)
    pace.others_spent(100_000, 0.0)
    assert pace.wait(0.0) == pytest.approx(MOST_SHARES * INTERVAL)


def test_others_are_forgotten_when_they_fall_silent() -> None:
    """Within a few seconds."""
    pace = TokenBucket(1, INTERVAL)
    pace.others_spent(50, 0.0)
    pace.spend(20.0)
    assert pace.wait(20.0) == pytest.approx(INTERVAL, rel=0.001)


# --- Edits, redactions, reactions, and how fast one user may speak.


TARGET = EntryId(key_of(BOB), 9, 1)


@pytest.mark.parametrize(
    ("kind", "text"),
    [("edit", "better"), ("redact", ""), ("react", "\N{OK HAND SIGN}")],
)
def test_a_reference_names_its_target_in_the_signed_body(kind: str, text: str) -> None:
    """And on the line that is shown."""
    ann = World(chat())
    ann.feed(refer(kind, text, TARGET))
    (publish,) = [e for e in ann.effects if isinstance(e, Publish)]
    entry = Entry.decode(publish.run.contents[-1])
    meant = read_line(publish.run.feed, 2, entry, None)
    assert (entry.kind, meant.text, meant.target) == (kind, text, Reference(TARGET, 5))
    (shown,) = [e for e in ann.effects if isinstance(e, Deliver)]
    assert shown.lines[-1].target == Reference(TARGET, 5)


@pytest.mark.parametrize(
    ("kind", "text", "reason"),
    [
        ("edit", "", "empty"),
        ("react", "", "no emoji"),
        ("react", "two words", "no emoji"),
        ("react", "x" * 33, "no emoji"),
    ],
)
def test_a_reference_that_says_nothing_is_refused(
    kind: str, text: str, reason: str
) -> None:
    """In a sentence."""
    (refused,) = chat().handle(refer(kind, text, TARGET), at(0))
    assert isinstance(refused, Refuse)
    assert reason in refused.why


def test_a_target_belongs_to_a_reference_alone() -> None:
    """Neither without the other."""
    for asked in (say("x", kind="edit"), refer("say", "x", TARGET)):
        (refused,) = chat().handle(asked, at(0))
        assert isinstance(refused, Refuse)


def test_a_user_may_say_twenty_at_once_and_then_five_a_second() -> None:
    """The next is refused, with the time after which it would be taken."""
    ann = World(chat())
    for number in range(20):
        assert not refusals(ann.feed(say(f"{number}")))
    (refused,) = refusals(ann.feed(say("one more")))
    assert refused.retry_after == pytest.approx(0.2)
    assert "too fast" in refused.why
    assert not refusals(ann.feed(say("one more", ask=1), 0.2))
    assert refusals(ann.feed(say("and more", ask=2), 0.2))


def test_each_nick_has_a_bucket_of_its_own() -> None:
    """Case does not make another user."""
    ann = World(chat(ChatConfig(say_burst=1)))
    assert not refusals(ann.feed(say("one", nick="ann")))
    assert not refusals(ann.feed(say("two", nick="zoe")))
    assert refusals(ann.feed(say("three", nick="ANN")))


def test_a_token_that_is_known_costs_nothing() -> None:
    """Who repeats itself says nothing."""
    ann = World(chat(ChatConfig(say_burst=1)))
    ann.feed(say("one", ask=1, token="t"))
    assert any(isinstance(e, Answer) for e in ann.feed(say("one", ask=2, token="t")))


def test_the_limit_can_be_turned_off() -> None:
    """say_rate = 0."""
    ann = World(chat(ChatConfig(say_burst=1, say_rate=0)))
    assert not any(refusals(ann.feed(say(f"{n}"))) for n in range(50))


def test_a_node_that_has_never_spoken_says_who_it_is() -> None:
    """So that others can write to it; one that has, has."""
    ann = World(chat())
    ann.feed(Started())
    (batch,) = [e for e in ann.effects if isinstance(e, Persist)]
    assert [row.kind for row in batch.runs[0].lines] == ["open"]
    spoken = World(chat(last=(1, 2, bytes(32))))
    assert spoken.feed(Started()) == []


def refusals(effects: Sequence[object]) -> list[Refuse]:
    return [e for e in effects if isinstance(e, Refuse)]
