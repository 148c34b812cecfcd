"""
What others said, from the checked run to the line on the screen.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.events import (
    ClocksCompared,
    Deliver,
    Line,
    Persist,
    Persisted,
    PersistFailed,
    Reveal,
    Revealed,
    Watched,
)
from gossipchat.effects import (
    HandlingFailed,
    Kept,
    Notify,
    NotKept,
    RunsArrived,
    Started,
    StartTimer,
    TimerFired,
)
from gossipchat.log.entry import Entry
from gossipchat.log.run import Run, seal_run
from gossipchat.types import EntryId, FeedId, RoomName
from tests.pure.chat.builders import (
    BOB,
    WALL,
    World,
    at,
    bobs_run,
    carls_run,
    chat,
    key_of,
    say,
    tip_of,
)


def arrived(*runs: object) -> RunsArrived:
    return RunsArrived(runs, tuple(tip_of(run) for run in runs))  # type: ignore[arg-type]


def test_a_line_is_shown_only_once_it_is_on_disk() -> None:
    """Shown first and then killed would be shown twice."""
    ann = chat()
    run = bobs_run("hello")
    effects = ann.handle(arrived(run), at(0))
    assert [type(effect) for effect in effects] == [Persist]
    batch = effects[0]
    assert isinstance(batch, Persist)
    assert not batch.own


def test_lines_come_with_their_arrival_numbers() -> None:
    """n is this node's; id is everybody's."""
    ann = World(chat())
    effects = ann.feed(arrived(bobs_run("one", "two")))
    (shown,) = [e for e in effects if isinstance(e, Deliver)]
    assert [(line.n, line.id.seq, line.nick, line.text) for line in shown.lines] == [
        (1, 1, "bob", "one"),
        (2, 2, "bob", "two"),
    ]


def test_a_run_that_could_not_be_written_is_handed_back() -> None:
    """It is as if it had never come; broadcast asks for it again."""
    ann = chat()
    run = bobs_run("hello")
    (batch,) = ann.handle(arrived(run), at(0))
    assert isinstance(batch, Persist)
    assert ann.handle(PersistFailed(batch.number, "full"), at(0)) == [NotKept((run,))]


def test_an_old_line_that_sorts_before_one_shown_is_late() -> None:
    """Late: before a line already shown, and over 10 s after its own time."""
    ann = World(chat())
    ann.feed(say("now"), 100)
    effects = ann.feed(arrived(bobs_run("from the cut", wall_ms=WALL + 1000)), 100)
    (shown,) = [e for e in effects if isinstance(e, Deliver)]
    assert [line.late for line in shown.lines] == [True]


def test_a_line_that_was_merely_overtaken_is_not_late() -> None:
    """Networks reorder; ten seconds are not worth a mark."""
    ann = World(chat())
    ann.feed(say("now"), 5)
    effects = ann.feed(arrived(bobs_run("a bit before", wall_ms=WALL + 1000)), 5)
    (shown,) = [e for e in effects if isinstance(e, Deliver)]
    assert [line.late for line in shown.lines] == [False]


def test_a_clock_that_is_days_ahead_does_not_move_ours() -> None:
    """More than 24 h ahead is no time to catch up with."""
    ann = World(chat())
    ann.feed(arrived(bobs_run("hi", wall_ms=WALL + 25 * 3600 * 1000)))
    ann.feed(say("mine"))
    *_, own = [e for e in ann.effects if isinstance(e, Persist)]
    assert own.runs[0].lines[-1].hlc >> 16 == WALL


def test_an_entry_that_makes_no_sense_is_kept_and_shows_nothing() -> None:
    """Unknown kinds and bodies are carried like any other."""
    feed = FeedId(key_of(BOB), 9)
    odd = [
        Entry(WALL << 16, WALL, (), "x-future", b"\xc1").encode(),
        Entry((WALL << 16) + 1, WALL, (), "say", b"\x93\x01\x02\x03").encode(),
        Entry((WALL << 16) + 2, WALL, (), "say", b"\x81\xa4room\xa3a b").encode(),
    ]
    run = seal_run(BOB, feed, 1, bytes(32), odd)
    effects = World(chat()).feed(arrived(run))
    (shown,) = [e for e in effects if isinstance(e, Deliver)]
    assert [(line.room, line.text) for line in shown.lines] == [(None, "")] * 3


def test_no_line_is_made_where_nobody_watches() -> None:
    """What is kept is a row; an object costs as much, at every node, for nobody."""
    ann = World(chat())
    ann.feed(Watched(lines=False, receipts=False))
    run = bobs_run("unseen")
    assert Deliver(()) in ann.feed(RunsArrived((run,), (tip_of(run),)))
    ann.feed(Watched(lines=True, receipts=False))
    run = bobs_run("seen", first=2, prev=tip_of(run))
    effects = ann.feed(RunsArrived((run,), (tip_of(run),)))
    (shown,) = [each for each in effects if isinstance(each, Deliver)]
    assert [(line.n, line.text) for line in shown.lines] == [(2, "seen")]


def test_a_run_that_can_not_be_read_takes_no_other_with_it() -> None:
    """A mistake of ours: it is told of; the others are written."""
    ann = chat()
    runs = [bobs_run(text, epoch=epoch) for epoch, text in enumerate("abc", 1)]
    tips = tuple(map(tip_of, runs))
    unreadable: Any = None
    effects = ann.handle(RunsArrived((runs[0], unreadable, runs[2]), tips), at(0))
    (written,) = [one for one in effects if isinstance(one, Persist)]
    assert [stored.run for stored in written.runs] == [runs[0], runs[2]]
    (broke,) = [one.happening for one in effects if isinstance(one, Notify)]
    assert isinstance(broke, HandlingFailed)


# --- An answer waits for its question, but not for long.


QUESTION = EntryId(key_of(BOB), 9, 1)


def runs_arrived(*runs: Run) -> RunsArrived:
    return RunsArrived(runs, tuple(tip_of(run) for run in runs))


class Reader(World):
    """Ann's chat, which holds what it has been brought."""

    def __init__(self, config: ChatConfig | None = None) -> None:
        self.held: set[EntryId] = set()
        super().__init__(chat(config, holds=self.held.__contains__))

    def bring(self, *runs: Run, seconds: float = 0.0) -> list[Line]:
        """*runs* come; the lines that are shown then."""
        for run in runs:
            seqs = range(run.first, run.last + 1)
            self.held |= {EntryId(*run.feed, seq) for seq in seqs}
        return shown(self.feed(runs_arrived(*runs), seconds))


def shown(effects: Sequence[object]) -> list[Line]:
    return [line for e in effects if isinstance(e, Deliver) for line in e.lines]


def texts(lines: list[Line]) -> list[str]:
    return [line.text for line in lines]


def test_an_answer_that_comes_first_is_shown_second() -> None:
    """Arrival numbers say the same: the disk has them in this order, too."""
    ann = Reader()
    assert ann.bring(carls_run("42", after=(QUESTION,))) == []
    lines = ann.bring(bobs_run("how many?"), seconds=1)
    assert [(line.n, line.text, line.gap) for line in lines] == [
        (1, "how many?", False),
        (2, "42", False),
    ]


def test_in_one_frame_the_question_goes_first() -> None:
    """Whichever way round they lie in it."""
    answer, question = carls_run("42", after=(QUESTION,)), bobs_run("how many?")
    assert texts(Reader().bring(answer, question)) == ["how many?", "42"]


def test_after_two_seconds_it_is_shown_alone_and_marked() -> None:
    """The timer is set when the first one begins to wait."""
    ann = Reader()
    ann.bring(carls_run("42", after=(QUESTION,)))
    (timer,) = [e for e in ann.effects if isinstance(e, StartTimer)]
    assert timer.delay == 2.0
    lines = shown(ann.feed(TimerFired(timer.key), 2.0))
    assert [(line.text, line.gap) for line in lines] == [("42", True)]
    assert texts(ann.bring(bobs_run("how many?"), seconds=3)) == ["how many?"]


def test_what_its_author_said_next_waits_behind_it() -> None:
    """An author's own order is never turned round."""
    ann = Reader()
    first = carls_run("42", after=(QUESTION,))
    ann.bring(first)
    assert ann.bring(carls_run("sure", first=2, prev=tip_of(first))) == []
    assert texts(ann.bring(bobs_run("how many?"))) == ["how many?", "42", "sure"]


def test_a_chain_of_answers_follows_its_first_question() -> None:
    """In one go, each after what it answers."""
    ann = Reader()
    answer = carls_run("42", after=(QUESTION,))
    more = EntryId(*answer.feed, 1)
    ann.bring(bobs_run("why?", first=2, prev=tip_of(bobs_run("q")), after=(more,)))
    ann.bring(answer)
    assert texts(ann.bring(bobs_run("q"))) == ["q", "42", "why?"]


def test_what_waits_is_not_yet_on_disk() -> None:
    """A kill loses nothing by it: it comes again."""
    ann = Reader()
    ann.bring(carls_run("42", after=(QUESTION,)))
    assert not any(isinstance(e, Persist | Kept | NotKept) for e in ann.effects)


def test_what_its_author_said_before_is_waited_for_too() -> None:
    """Links race."""
    ann = Reader()
    first = bobs_run("one")
    assert ann.bring(bobs_run("two", first=2, prev=tip_of(first))) == []
    assert texts(ann.bring(first, seconds=1)) == ["one", "two"]


def test_a_line_whose_author_s_last_one_never_came_is_marked() -> None:
    """Its chain says what it comes after, so `after` names nothing."""
    ann = Reader()
    before = carls_run("hm")
    assert ann.bring(carls_run("42", first=2, prev=tip_of(before))) == []
    (timer,) = [e for e in ann.effects if isinstance(e, StartTimer)]
    lines = shown(ann.feed(TimerFired(timer.key), 2.0))
    assert [(line.text, line.gap) for line in lines] == [("42", True)]


def test_what_was_said_long_ago_does_not_wait() -> None:
    """A node that catches up sorts when it is read; but one frame is put right."""
    ann = Reader()
    ann.bring(bobs_run("now", wall_ms=WALL + 60_000, epoch=1))
    question = bobs_run("how many?", epoch=2)
    lines = ann.bring(carls_run("42", after=(EntryId(*question.feed, 1),)))
    assert [(line.text, line.gap) for line in lines] == [("42", True)]
    ann = Reader()
    ann.bring(bobs_run("now", wall_ms=WALL + 60_000, epoch=1))
    answer = carls_run("42", after=(EntryId(*question.feed, 1),))
    assert texts(ann.bring(answer, question)) == ["how many?", "42"]


def test_too_many_do_not_wait() -> None:
    """Above the bound the one that waits longest is shown, marked."""
    ann = Reader(ChatConfig(max_held_runs=2))
    runs = []
    for number in range(3):
        nobody = EntryId(key_of(BOB), 1000 + number, 1)
        runs.append(carls_run(f"{number}", after=(nobody,), epoch=number))
    lines = ann.bring(*runs)
    assert [(line.text, line.gap) for line in lines] == [("0", True)]


def test_lines_never_wait_when_that_is_set() -> None:
    """after_wait = 0."""
    ann = Reader(ChatConfig(after_wait=0))
    assert texts(ann.bring(carls_run("42", after=(QUESTION,)))) == ["42"]


def test_who_waited_waits_on_for_a_question_that_could_not_be_written() -> None:
    """The disk was full when the question went on; both come again, in order."""
    ann = Reader()
    question, before = bobs_run("how many?"), carls_run("hm")
    answer = carls_run("42", first=2, prev=tip_of(before), after=(QUESTION,))
    ann.bring(answer)  # waits for both
    failed = [*ann.chat.handle(runs_arrived(question), at(0.1))]
    (lost,) = [effect for effect in failed if isinstance(effect, Persist)]
    ann.chat.handle(PersistFailed(lost.number, "the disk is full"), at(0.2))
    assert texts(ann.bring(before, seconds=0.3)) == ["hm"]
    assert texts(ann.bring(question, seconds=0.4)) == ["how many?", "42"]


def test_what_was_right_behind_a_question_that_could_not_be_written_is_marked() -> None:
    """Room was made between the two batches: the answer is on disk, alone."""
    ann = Reader()
    ann.held.add(QUESTION)  # on its way to the disk
    question, answer = (
        persisted(ann.chat.handle(runs_arrived(run), at(0.1)))
        for run in (bobs_run("how many?"), carls_run("42", after=(QUESTION,)))
    )
    ann.held.remove(QUESTION)
    ann.chat.handle(PersistFailed(question, "the disk is full"), at(0.2))
    lines = shown(ann.chat.handle(Persisted(answer, 1), at(0.2)))
    assert [(line.text, line.gap) for line in lines] == [("42", True)]


def test_what_follows_a_run_that_could_not_be_written_waits_however_old() -> None:
    """Disaster 1798180188479: somebody's wrong clock made new lines look old."""
    ann = Reader()
    ann.bring(bobs_run("from a clock that is ahead", wall_ms=WALL + 60_000))
    question = carls_run("how many?")
    lost = persisted(ann.chat.handle(runs_arrived(question), at(0)))
    ann.chat.handle(PersistFailed(lost, "the disk is full"), at(0))
    assert ann.bring(carls_run("42", first=2, prev=tip_of(question))) == []
    assert texts(ann.bring(question)) == ["how many?", "42"]


def persisted(effects: Sequence[object]) -> int:
    """The number of the batch that goes to the disk."""
    (batch,) = [effect for effect in effects if isinstance(effect, Persist)]
    return batch.number


# --- What is dated more than a day ahead is kept, and not shown before its time.


DAY_MS = 24 * 3600 * 1000
SOON = WALL + DAY_MS + 5000
"""Five seconds too far ahead."""

DUE = SOON - 23 * 3_600_000
"""When it is shown, and may move the clock."""


def world_with_a_future_line() -> World:
    ann = World(chat())
    run = bobs_run("tomorrow", wall_ms=SOON)
    ann.feed(RunsArrived((run,), (tip_of(run),)))
    return ann


def timers(ann: World) -> list[StartTimer]:
    return [e for e in ann.effects if isinstance(e, StartTimer)]


def test_it_is_stored_and_kept_but_not_shown() -> None:
    """And says when it may be."""
    ann = world_with_a_future_line()
    (batch,) = [e for e in ann.effects if isinstance(e, Persist)]
    assert [row.due_ms for row in batch.runs[0].lines] == [DUE]
    assert any(isinstance(e, Kept) for e in ann.effects)
    assert [e.lines for e in ann.effects if isinstance(e, Deliver)] == [()]


def test_when_its_time_has_come_the_store_is_asked_for_it() -> None:
    """Not before; the clock is looked at again at least once a minute."""
    ann = world_with_a_future_line()
    (timer,) = timers(ann)
    assert timer.delay == 60.0
    again = ann.feed(TimerFired(timer.key), 3)
    assert [type(e) for e in again] == [StartTimer]
    later = (DUE - WALL) / 1000
    assert ann.feed(TimerFired(timer.key), later) == [Reveal(DUE, DUE)]


def test_then_it_is_shown_and_moves_the_clock() -> None:
    """What is said next sorts after it."""
    ann = world_with_a_future_line()
    line = Line(
        7,
        EntryId(key_of(BOB), 9, 1),
        RoomName("#lobby"),
        "bob",
        "say",
        "x",
        0,
        0,
        False,
        hlc=SOON << 16,
    )
    came = Revealed((line,), None)
    assert Deliver((line,)) in ann.feed(came, 5)
    ann.feed(say("hello"), 6)
    *_, own = [e for e in ann.effects if isinstance(e, Persist)]
    assert own.runs[0].lines[-1].hlc > SOON << 16


def test_it_is_found_at_the_next_start() -> None:
    """The disk says when the first one is due."""
    ann = World(chat(next_due_ms=WALL + 3000))
    ann.feed(Started())
    (timer,) = timers(ann)
    assert timer.delay == 3.0


def test_the_neighbours_clocks_count_too() -> None:
    """A node whose own clock is behind believes the median of the others."""
    ann = World(chat())
    ann.feed(ClocksCompared(10_000))
    run = bobs_run("tomorrow", wall_ms=SOON)
    ann.feed(RunsArrived((run,), (tip_of(run),)))
    assert [len(e.lines) for e in ann.effects if isinstance(e, Deliver)] == [1]


def test_what_came_before_they_were_compared_is_shown_then() -> None:
    """The first neighbour brings the past before the second one is linked."""
    ann = world_with_a_future_line()
    assert ann.feed(ClocksCompared(DUE - WALL - 1)) == []
    assert ann.feed(ClocksCompared(DUE - WALL)) == [Reveal(DUE, WALL)]


def test_what_is_dated_nearly_a_day_ahead_moves_no_clock() -> None:
    """Else who is some seconds behind would be shown seconds late what ann says."""
    ann = World(chat())
    run = bobs_run("from tomorrow", wall_ms=WALL + DAY_MS - 200)
    ann.feed(RunsArrived((run,), (tip_of(run),)))
    assert [len(e.lines) for e in ann.effects if isinstance(e, Deliver)] == [1]
    ann.feed(say("hello"), 1)
    *_, own = [e for e in ann.effects if isinstance(e, Persist)]
    assert own.runs[0].lines[-1].hlc >> 16 <= WALL + 1000


@pytest.mark.parametrize("compared", [True, False])
def test_a_clock_that_was_ahead_and_is_set_holds_nothing_back(compared: bool) -> None:
    """What is said from then on is dated right, whether or not others are there."""
    ann = World(chat(highest_own=WALL + 400 * DAY_MS << 16))
    if compared:
        ann.feed(ClocksCompared(0))
    ann.feed(say("hello"), 1)
    *_, own = [e for e in ann.effects if isinstance(e, Persist)]
    assert own.runs[0].lines[-1].hlc >> 16 <= WALL + 1000
