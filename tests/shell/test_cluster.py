"""
`async for` over what comes: in order, bounded, and ended with the member.
"""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from gossipchat.cluster import (
    MAX_ANSWERING,
    Answerers,
    Asked,
    Following,
    News,
)
from gossipchat.errors import FellBehind, UsageError
from gossipchat.membership.events import (
    Member,
    MemberChanged,
    QueryAnswered,
    QueryCame,
    Status,
)
from gossipchat.node.news import NewsFilter
from gossipchat.types import Address, NodeName


def following(limit: int = 3) -> tuple[Following[int], list[object]]:
    """One, and a note of each end."""
    ends: list[object] = []
    return Following(limit, ends.append), ends


def reading(source: Following[int]) -> tuple[list[int], Deferred[Any]]:
    """A reader of *source*: what it got, and what its loop ends with."""
    got: list[int] = []

    async def read() -> None:
        async for thing in source:
            got.append(thing)

    return got, Deferred.fromCoroutine(read())


def failure_of(deferred: Deferred[Any]) -> type[BaseException] | None:
    """The error that *deferred* has fired with; None: none."""
    caught: list[Any] = []
    deferred.addErrback(caught.append)
    return caught[0].type if caught else None


def test_things_come_in_their_order() -> None:
    """Those from before the reader came, and those it waited for."""
    source, _ = following()
    source.put(1)
    source.put(2)
    got, _ = reading(source)
    source.put(3)
    assert got == [1, 2, 3]


def test_a_stop_ends_the_loop_after_what_has_come() -> None:
    """Once."""
    source, ends = following()
    got, loop = reading(source)
    source.put(1)
    source.stop()
    source.stop()
    source.put(2)
    assert (got, loop.called, ends) == ([1], True, [source])


def test_who_falls_behind_gets_what_was_held_and_then_an_error() -> None:
    """Nothing is left out in silence; the source is let go."""
    source, ends = following(limit=3)
    for number in range(10):
        source.put(number)
    got, loop = reading(source)
    assert got == [0, 1, 2]
    assert failure_of(loop) is FellBehind
    assert ends == [source]


def test_two_readers_would_take_from_each_other() -> None:
    """So the second is refused."""
    source, _ = following()
    got, _ = reading(source)
    _, second = reading(source)
    assert failure_of(second) is UsageError
    source.put(1)
    assert got == [1]
    source.stop()


def test_a_reader_that_gives_up_may_be_followed_by_another() -> None:
    """A cancelled wait leaves nothing behind."""
    source, _ = following()
    _, loop = reading(source)
    loop.cancel()
    assert failure_of(loop) is CancelledError
    source.put(1)
    got, _ = reading(source)
    assert got == [1]


@pytest.mark.parametrize("count", [1, 2])
def test_a_reader_may_put_while_it_reads(count: int) -> None:
    """What a callback brings about is read in the same loop."""
    source, _ = following()
    got: list[int] = []

    async def read() -> None:
        async for thing in source:
            got.append(thing)
            if len(got) <= count:
                source.put(thing + 1)

    Deferred.fromCoroutine(read())
    source.put(0)
    assert got == list(range(count + 1))


# --- Joined, failed, left, updated: what befell a member, without the doubts between.


BOB = NodeName("bob")
HOME, AWAY = Address("192.0.2.1", 1), Address("192.0.2.2", 1)
ALIVE, SUSPECT, DEAD, LEFT = Status.ALIVE, Status.SUSPECT, Status.DEAD, Status.LEFT
JOINED, FAILED, GONE, UPDATED = News.JOINED, News.FAILED, News.LEFT, News.UPDATED


def told(*states: Status) -> list[News | None]:
    """What is told of a member that goes through *states*."""
    changes = NewsFilter()
    news: list[News | None] = []
    for status in states:
        change = changes.change(MemberChanged(Member(BOB, HOME, status, 1), None))
        news.append(change.news if change else None)
    return news


@pytest.mark.parametrize(
    ("states", "news"),
    [
        ([ALIVE, SUSPECT, ALIVE], [JOINED, None, None]),
        ([ALIVE, SUSPECT, DEAD, ALIVE], [JOINED, None, FAILED, JOINED]),
        ([ALIVE, LEFT, ALIVE], [JOINED, GONE, JOINED]),
        ([ALIVE, DEAD, DEAD, LEFT], [JOINED, FAILED, None, GONE]),
        ([DEAD, DEAD], [None, None]),
        ([DEAD, ALIVE], [None, JOINED]),
        ([SUSPECT, ALIVE], [JOINED, None]),
    ],
)
def test_suspicion_is_no_news(states: list[Status], news: list[News | None]) -> None:
    """Nor is the death of one who was never here."""
    assert told(*states) == news


def test_new_tags_and_addresses_are_updates() -> None:
    """Each told once, with the member as it is then."""
    changes = NewsFilter()

    def of(address: Address, tags: dict[str, str]) -> News | None:
        member = Member(BOB, address, ALIVE, 1, None, tags)
        change = changes.change(MemberChanged(member, ALIVE))
        assert change is None or change.member is member
        return change.news if change else None

    assert of(HOME, {}) is JOINED
    assert of(HOME, {"a": "1"}) is UPDATED
    assert of(HOME, {"a": "1"}) is None
    assert of(AWAY, {"a": "1"}) is UPDATED
    forgotten = changes.forget(BOB)
    assert forgotten is not None
    assert (forgotten.news, forgotten.member.status) == (GONE, LEFT)
    assert changes.forget(BOB) is None
    assert of(AWAY, {"a": "1"}) is JOINED


# --- Functions of a program answer queries of others.


PING = QueryCame((4, 17), "ping", b"x", NodeName("bob"), 1.0)


def test_the_answer_goes_to_the_query() -> None:
    """With what the function was told."""
    answers: list[QueryAnswered] = []
    answerers = Answerers(answers.append)
    answerers.add("ping", lambda asked: asked.payload + asked.source.encode())
    answerers.answer(PING)
    assert answers == [QueryAnswered((4, 17), b"xbob")]


def test_an_answer_may_take_its_time_or_not_come() -> None:
    """A Deferred, and None."""
    answers: list[QueryAnswered] = []
    answerers = Answerers(answers.append)
    later: Deferred[bytes] = Deferred()
    answerers.add("ping", lambda asked: later)
    answerers.answer(PING)
    answerers.add("none", lambda asked: None)
    answerers.answer(QueryCame((5, 1), "none", b"", NodeName("bob"), 1.0))
    assert answers == []
    later.callback(b"late")
    assert answers == [QueryAnswered((4, 17), b"late")]


def test_a_name_has_one_answerer_until_that_stops() -> None:
    """Serf's own names have none."""
    answers: list[QueryAnswered] = []
    answerers = Answerers(answers.append)
    stop = answerers.add("ping", lambda asked: b"1")
    with pytest.raises(UsageError, match="already"):
        answerers.add("ping", lambda asked: b"2")
    with pytest.raises(UsageError, match="Serf"):
        answerers.add("_serf_ping", lambda asked: b"2")
    stop()
    answerers.answer(PING)
    answerers.add("ping", lambda asked: b"2")
    stop()
    answerers.answer(PING)
    assert answers == [QueryAnswered((4, 17), b"2")]


class AnswererTests(SynchronousTestCase):
    """An answerer is a function of somebody else's."""

    def test_an_answerer_that_raises_is_logged(self) -> None:
        """And asked again the next time."""
        asked: list[Asked] = []

        def stumble(question: Asked) -> bytes:
            asked.append(question)
            raise ValueError(question)

        answerers = Answerers(lambda answer: None)
        answerers.add("ping", stumble)
        answerers.answer(PING)
        answerers.answer(PING)
        assert len(asked) == 2
        logged = self.flushLoggedErrors(ValueError)  # type: ignore[no-untyped-call]
        assert len(logged) == 2


def test_a_flood_of_queries_does_not_pile_up() -> None:
    """Above the bound they stay unanswered."""
    waiting: list[Deferred[bytes]] = []

    def slow(asked: Asked) -> Deferred[bytes]:
        waiting.append(Deferred())
        return waiting[-1]

    answerers = Answerers(lambda answer: None)
    answerers.add("ping", slow)
    for _ in range(MAX_ANSWERING + 10):
        answerers.answer(PING)
    assert len(waiting) == MAX_ANSWERING
    waiting[0].callback(b"")
    answerers.answer(PING)
    assert len(waiting) == MAX_ANSWERING + 1


class WrongAnswerTests(SynchronousTestCase):
    """An answer is bytes."""

    def test_what_is_no_answer_is_logged_and_not_sent(self) -> None:
        """A number would be so many NULs."""
        answers: list[QueryAnswered] = []
        answerers = Answerers(answers.append)
        answerers.add("ping", lambda asked: 5)  # type: ignore[arg-type, return-value]
        answerers.answer(PING)
        logged = self.flushLoggedErrors(UsageError)  # type: ignore[no-untyped-call]
        assert (len(logged), answers) == (1, [])
