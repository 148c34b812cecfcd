"""What others said, from the checked run to the line on the screen."""

from typing import Any

import pytest
from msgspec import msgpack

from gossipchat import effects
from gossipchat.chat import events
from gossipchat.log.entry import Entry
from gossipchat.log.feed import NEWEST_FIRST_ENTRIES, Author
from gossipchat.wire.datagrams import (
    DatagramMessage,
    ReceiptDatagram,
    ReceiptQueryDatagram,
    SendDatagram,
)
from tests.unit.chat.builders import BOB, CARL, WALL, World, only, run_of, say

HOUR_MS = 3600 * 1000
SOON = WALL + 24 * HOUR_MS + 5000
"""Five seconds too far ahead."""
DUE = SOON - 23 * HOUR_MS

_BOB, _CARL = Author(BOB, 9), Author(CARL, 9)
RUNS = {"question": run_of(_BOB, "question")}
RUNS["answer"] = run_of(_CARL, "answer", RUNS["question"])
RUNS["more"] = run_of(_CARL, "more")
RUNS["why"] = run_of(_BOB, "why", RUNS["answer"])
RUNS["other"] = run_of(Author(CARL, 1), "other")
RUNS["both"] = run_of(Author(CARL, 2), "both", RUNS["question"], RUNS["other"])
RUNS["new"] = run_of(Author(BOB, 1), "new", wall_ms=WALL + 60_000)
TOMORROW = run_of(Author(BOB, 2), "tomorrow", wall_ms=SOON)


def screen(world: World) -> str:
    """A star marks a gap."""
    return " ".join(line.text + "*" * line.gap for line in world.lines)


def next_ms(world: World) -> int:
    """By the hybrid clock: when the next own line is said."""
    world.feed(say("mine"))
    return world.lines[-1].hlc >> 16


def test_a_line_is_shown_once_it_is_on_disk_or_else_handed_back() -> None:
    ann, run = World(), RUNS["question"]
    assert ann.fail(ann.begin(run)) == [effects.BatchesNotPersisted((run,))]
    batch, ann.next_n = ann.begin(run), 41
    assert not batch.is_local
    assert effects.BatchesPersisted((run,)) in ann.write(batch)
    assert [(x.n, x.id.seq, x.nick) for x in ann.lines] == [(41, 1, "bob")]


@pytest.mark.parametrize(("seconds", "late"), [(100, True), (5, False)])
def test_only_an_old_line_above_a_shown_one_is_late(seconds: int, late: bool) -> None:
    ann = World()
    ann.feed(say("now"), after=seconds)
    ann.bring(RUNS["question"])
    assert ann.lines[-1].late is late


@pytest.mark.parametrize("kind", ["say", "x-future", "x-cast", "private", "sealed"])
def test_an_entry_that_makes_no_sense_is_kept_and_shows_nothing(kind: str) -> None:
    deep, huge = b"\x81\xa1x" + b"\x91" * 30_000, b"\x81\xa6target\xdd\xff\xff\xff\xff"
    odd = (b"", b"\xc1", b"\x80", b"\x91\x01", b"\x81\xa4room\xa3a b", deep, huge)
    ann, bob = World(), Author(BOB, 1)
    for body in (*odd, b"\x81\xa4text\xa1\xff"):
        ann.bring(bob.compose([Entry(1, WALL, (), kind, body)]))
    assert [(line.room, line.text) for line in ann.lines] == [(None, "")] * 8


@pytest.mark.parametrize(("kind", "text"), [("say", "hi"), ("x-cast", "aGk=")])
def test_a_later_version_may_add_keys_and_omit_empty_ones(kind: str, text: str) -> None:
    body = msgpack.encode({"text": "hi", "payload": b"hi", "mood": [{1: 2}]})
    (ann := World()).bring(Author(BOB, 1).compose([Entry(1, WALL, (), kind, body)]))
    assert screen(ann) == text


def test_a_run_that_can_not_be_read_takes_no_other_with_it() -> None:
    ann = World()
    runs: Any = RUNS["question"], None, RUNS["other"]
    (told,) = only(effects.Notify, ann.feed(effects.BatchesArrived(runs)))
    assert isinstance(told.event, effects.HandlingFailed)
    assert screen(ann) == "question other"


@pytest.mark.parametrize(
    ("comes", "shown"),
    [
        ("answer", ""),
        ("answer question", "question answer"),
        ("answer+question", "question answer"),
        ("answer 2s question", "answer* question"),
        ("answer more question", "question answer more"),
        ("why answer question", "question answer why"),
        ("question more answer", "question answer more"),
        ("more 2s", "more*"),
        ("answer both why", "answer*"),  # more than may wait
        ("new answer", "new answer*"),  # what was said long ago does not wait
        ("new more answer", "new answer* more"),  # but for a piece on another link
        ("new answer+question", "new question answer"),
        ("both full:question other question", "other question both"),
        ("why full:question 2s", "why*"),
        # disaster 1798180188479: a wrong clock made new lines look old
        ("new question full:answer more answer", "new question answer more"),
    ],
)
def test_an_answer_waits_for_its_question_but_not_long(comes: str, shown: str) -> None:
    """Those with a + come in one frame; at ``full:`` the disk fails."""
    ann = World(max_held_batches=2)
    for step in comes.split():
        if step == "2s":
            assert ann.wait() and ann.now == 2
        elif step.startswith("full:"):
            ann.fail(ann.begin(RUNS[step[5:]]))
        else:
            ann.bring(*(RUNS[name] for name in step.split("+")))
    assert screen(ann) == shown
    assert [line.n for line in ann.lines] == list(range(1, ann.next_n))


@pytest.mark.parametrize("count", [NEWEST_FIRST_ENTRIES + 1, 1000])
def test_the_newest_of_a_long_past_do_not_wait_for_the_rest(count: int) -> None:
    ann, bob = World(), Author(BOB, 9)
    ann.bring(RUNS["new"])
    ann.bring(*[run_of(bob, "old") for _ in range(count)][-NEWEST_FIRST_ENTRIES:])
    assert screen(ann) == "new" + " old" * NEWEST_FIRST_ENTRIES


@pytest.mark.parametrize(("lost", "then"), [("question", "answer"), ("answer", "more")])
def test_what_was_right_behind_a_failed_batch_is_marked(lost: str, then: str) -> None:
    ann = World(causal_wait=0)
    first, second = ann.begin(RUNS[lost]), ann.begin(RUNS[then])
    ann.fail(first)
    ann.write(second)
    assert screen(ann) == then + "*"


def test_old_lines_that_the_disk_failed_at_come_again_in_their_order() -> None:
    ann, bob = World(), Author(BOB, 9)
    first, second = run_of(bob, "first"), run_of(bob, "second")
    ann.bring(Author(BOB, 8).compose([Entry(WALL + 60_000 << 16, WALL, (), "x", b"")]))
    for batch in (ann.begin(first), ann.begin(second)):
        ann.fail(batch)
    ann.bring(second)
    ann.bring(first)
    assert [line.text for line in ann.lines[1:]] == ["first", "second"]


def test_no_receipt_is_given_for_what_waits_for_its_question_or_the_disk() -> None:
    ann, feed = World(), RUNS["answer"].feed
    asked = DatagramMessage(feed.author, ReceiptQueryDatagram(feed, 1))
    ann.bring(RUNS["answer"])
    told = ann.feed(asked)
    batch = ann.begin(RUNS["question"])
    told += ann.feed(asked) + ann.write(batch) + ann.feed(asked)
    ends = [one.datagram for one in only(SendDatagram, told)]
    assert ends == [ReceiptDatagram(feed, end) for end in (0, 0, 1)]


def test_what_is_remembered_of_made_up_feeds_is_bounded() -> None:
    ann = World(max_held_batches=2)
    for epoch in range(5):
        ann.fail(ann.begin(run_of(Author(BOB, epoch), "hi")))
    assert len(ann.chat._buffer._failed_writes) == 2
    bob, body = Author(BOB, 9), msgpack.encode({"name": "x" * 30_000})
    ann.bring(bob.compose([Entry(1, WALL, (), "open", body)]))
    assert len(ann.chat.directory.node_name(bob.feed.author)) <= 512


def test_what_is_dated_a_day_ahead_is_kept_and_shown_in_its_time() -> None:
    """Only then it moves the clock, which is looked at once a minute meanwhile."""
    ann = World()
    batch = ann.begin(TOMORROW)
    (line,) = batch.batches[0].messages
    assert only(effects.BatchesPersisted, ann.write(batch))
    assert (line.due_ms, screen(ann), next_ms(ann)) == (DUE, "", WALL)
    assert not any(only(events.Reveal, ann.wait()) for _ in range(60))
    assert ann.wait() == [events.Reveal(DUE, DUE)]
    ann.feed(events.Revealed((line,), None))
    assert (screen(ann), next_ms(ann)) == ("mine tomorrow", SOON)


def test_what_is_due_is_found_at_the_next_start() -> None:
    ann = World(stored={"next_due_ms": WALL + 3000})
    ann.feed(effects.Started())
    assert ann.wait() == [events.Reveal(WALL + 3000, WALL + 3000)]


def test_the_neighbours_clocks_count_be_they_compared_before_or_after() -> None:
    before, after = World(), World()
    before.feed(events.ClocksCompared(10_000))
    for world in (before, after):
        world.bring(TOMORROW)
    assert screen(before) == "tomorrow"
    assert after.feed(events.ClocksCompared(DUE - WALL - 1)) == []
    assert after.feed(events.ClocksCompared(DUE - WALL)) == [events.Reveal(DUE, WALL)]


@pytest.mark.parametrize("ahead_ms", [HOUR_MS, 24 * HOUR_MS - 200])
def test_a_line_moves_the_clock_unless_it_is_nearly_a_day_ahead(ahead_ms: int) -> None:
    ann = World()
    ann.bring(run_of(Author(BOB, 1), "hi", wall_ms=WALL + ahead_ms))
    assert next_ms(ann) == WALL + (HOUR_MS if ahead_ms == HOUR_MS else 0)
    question, answer = ann.lines
    assert (question.hlc < answer.hlc) == (ahead_ms == HOUR_MS)


@pytest.mark.parametrize("compared", [True, False])
def test_a_clock_that_was_ahead_and_is_set_holds_nothing_back(compared: bool) -> None:
    ann = World(stored={"highest_local_hlc": WALL + 9600 * HOUR_MS << 16})
    if compared:
        ann.feed(events.ClocksCompared(0))
    assert next_ms(ann) == WALL
