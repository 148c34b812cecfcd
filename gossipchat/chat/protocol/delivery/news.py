"""
Pass news to live streams, and decide how long they wait for a missing entry.

Storage releases each feed's entries in order
(``gossipchat.chat.storage.messages.news_queue``). An entry that a member has offered is
worth waiting for, even if the connection is lost. Any other must not block a stream, so
it is skipped after a few seconds, and is marked if it arrives after all. If retention
has deleted it on other members, the streams also get a notice, whether or not any later
entry is waiting.

Waits are counted in checks, so time for which the node was paused does not count.
"""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.containers import BoundedDict
from gossipchat.base.types import MAX_SEQ, FeedId
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.events import Effect, WaitingFeed
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.delivery.reply_wait import BACKFILL_WAIT
from gossipchat.cluster.effects import (
    MAX_LEARNED_FLOORS,
    ExpiredElsewhere,
    ExpiredEntries,
    ExpiryNoticed,
    ExpiryQuery,
    FloorLearned,
    HistoryEnd,
    HistoryFound,
    Notify,
)
from gossipchat.cluster.log.ranges import span

CHECK_INTERVAL = 0.5
"""Seconds between checks while anything is waiting."""

WAIT = 5.0
"""Seconds for which a stream waits for an entry that no neighbor offers, or for a
message that is stored but not visible."""

OFFERED_WAIT = 300.0
"""Seconds for which a stream waits for an entry that a member has offered. Without a
limit, a member that never returns would block it forever."""

QUERY_INTERVAL = 3 * CHECK_INTERVAL
"""Seconds between queries about an entry that no neighbor offers. Each carries the news
of its expiry one hop further, so several must fit in ``WAIT``."""

MAX_EXPIRING_FEEDS = 1024
"""Number of feeds that are watched for entries that have expired on the neighbors."""


class _Wait(Struct):
    """The time for which something has made no progress."""

    seconds: float = 0.0
    unavailable_seconds: float = 0.0
    """The latest part of that time, in which what is missing was not expected."""
    was_offered: bool = False

    def check(self, *, is_expected: bool) -> bool:
        """Count one check, and return whether the wait is over."""
        self.seconds += CHECK_INTERVAL
        self.unavailable_seconds += CHECK_INTERVAL
        if is_expected:
            self.unavailable_seconds = 0.0
        return self.unavailable_seconds >= WAIT or self.seconds >= OFFERED_WAIT


class NewsDelivery:
    """Ask storage to release waiting news, and report what it has released."""

    def __init__(self, state: ChatState, stored: events.StoredChat) -> None:
        self._state = state
        self._has_work = stored.has_waiting_news
        self._is_resuming = stored.has_waiting_news
        self._request: events.ReleaseNews | None = None
        self._waits: dict[FeedId, tuple[WaitingFeed, _Wait]] = {}
        self._skip: dict[FeedId, int] = {}

        self._expiring: dict[FeedId, float] = {}
        """The seconds for which no neighbor has offered what one has deleted."""
        self._expired: dict[FeedId, ExpiredEntries] = {}
        """What the next request reports."""
        self._reported = BoundedDict[FeedId, int](MAX_EXPIRING_FEEDS)
        """The last expired entry that storage knows of, which saves asking again."""
        self._unsaved_floors = BoundedDict[FeedId, ExpiredEntries](MAX_LEARNED_FLOORS)

        self._unsaved_history: list[HistoryEnd] = []
        self._is_fetching_history = stored.is_fetching_history
        self._lacking_history = dict(
            stored.history if self._is_fetching_history else {}
        )
        """The last sequence number of the history, for feeds that lack some of it."""
        self._history_wait = _Wait()

    def start(self) -> list[Effect]:
        """Resume the work of an earlier run."""
        return self._next_step()

    def handle_history(self, found: HistoryFound) -> list[Effect]:
        """Note which entries are history, for the next write to record."""
        self._unsaved_history += found.ends
        return []

    def handle_floor_learned(self, event: FloorLearned) -> list[Effect]:
        """Save a floor, so that this node can still pass it on after a restart."""
        # If the claim is false, our next entry then has a key that contradicts it.
        self._state.clock.adopt(event.floor.order_key)
        self._unsaved_floors.put(event.floor.feed, event.floor)
        self._has_work = True
        return self._next_step()

    def handle_expired_elsewhere(self, event: ExpiredElsewhere) -> list[Effect]:
        """Give the other neighbors a few seconds to offer what one has deleted."""
        if len(self._expiring) < MAX_EXPIRING_FEEDS:
            self._expiring.setdefault(event.feed, 0.0)
        return self._next_step()

    @property
    def has_unreported_expiry(self) -> bool:
        """Whether storage has yet to learn of entries that have expired elsewhere."""
        for feed in self._expiring:
            expired = self._state.log.expired_elsewhere(feed, self._state.now)
            if expired and expired.last not in (0, self._reported.get(feed)):
                return True
        return bool(self._expired)

    def report_expired(self) -> list[Effect]:
        """Stop waiting for a neighbor to offer what another has deleted."""
        self._lacking_history = {
            feed: last
            for feed, last in self._lacking_history.items()
            if self._may_get_more_history(feed, last)
        }
        if not self._expired:
            self._expiring = dict.fromkeys(self._expiring, WAIT)
            self._check_expiring()
        return self._next_step()

    def handle_expired(self, event: events.NewsExpired) -> list[Effect]:
        """Continue after this node's retention has ended a wait."""
        self._has_work |= event.news.has_waiting
        return _deliveries(event.news, shown=()) + self._next_step()

    @property
    def unsaved_history(self) -> tuple[HistoryEnd, ...]:
        """The value for ``Persist.history``."""
        return tuple(self._unsaved_history)

    def handle_persisted(
        self, write: events.Persist, news: events.News, shown: Sequence[ChatMessage]
    ) -> list[Effect]:
        """Deliver what a write has released. ``shown`` has its visible messages."""
        if write.history:
            saved = set(write.history)
            self._unsaved_history = [
                end for end in self._unsaved_history if end not in saved
            ]
            lacking = self._lacking_history
            for end in write.history:
                lacking[end.feed] = max(end.seq, lacking.get(end.feed, 0))
            self._is_fetching_history = True
        return self.handle_stored(news, shown)

    def handle_stored(
        self, news: events.News, shown: Sequence[ChatMessage] = ()
    ) -> list[Effect]:
        """Like ``handle_persisted``, for a write that has recorded no history."""
        self._has_work |= news.has_waiting
        return _deliveries(news, shown) + self._next_step()

    def handle_revealed(self, messages: Sequence[ChatMessage]) -> list[Effect]:
        """Continue after storage has decided whether some messages are visible."""
        self._has_work |= bool(messages or self._waits)
        return self._next_step()

    def handle_released(self, released: events.NewsReleased) -> list[Effect]:
        """Deliver what a step has released, and start the next one."""
        request = self._request
        self._request = None
        if released.failed or request is None:
            self._has_work = True
            return self._state.call_later(CHECK_INTERVAL, self._check)
        self._has_work |= released.has_more
        for expired in request.expired:
            if expired.feed in released.partly_expired:
                self._expiring[expired.feed] = WAIT
            else:
                self._reported.put(expired.feed, expired.last)
            if self._expired.get(expired.feed) == expired:
                del self._expired[expired.feed]
        for floor in request.learned_floors:
            if self._unsaved_floors.get(floor.feed) == floor:
                del self._unsaved_floors[floor.feed]
        if request.history_ends_at is not None and not released.has_more:
            self._is_fetching_history = bool(self._lacking_history)
        self._waits = {each.feed: self._wait_for(each) for each in released.waiting}
        self._is_resuming = False
        effects = _deliveries(released.news, shown=())
        if released.missed:
            effects.append(Notify(ExpiryNoticed(released.missed)))
        return effects + self._next_step()

    def _wait_for(self, waiting: WaitingFeed) -> tuple[WaitingFeed, _Wait]:
        # Keeping the first report means that newer gaps get a full wait of their own.
        earlier = self._waits.get(waiting.feed)
        if earlier is not None and _is_same_obstacle(earlier[0], waiting):
            return earlier
        # A wait that a restart has interrupted was most likely a long one.
        return waiting, _Wait(was_offered=self._is_resuming)

    def _next_step(self) -> list[Effect]:
        effects: list[Effect] = []
        if self._waits or self._expiring or self._is_fetching_history:
            effects += self._state.call_later(CHECK_INTERVAL, self._check)
        ends_history = self._is_fetching_history and not self._lacking_history
        if self._request is None and (self._has_work or ends_history):
            self._request = events.ReleaseNews(
                skip=self._skip,
                expired=tuple(self._expired.values()),
                learned_floors=tuple(self._unsaved_floors.values()),
                order_key=self._state.clock.value,
                wall_ms=self._state.wall_ms,
                history_ends_at=self._state.clock.value if ends_history else None,
            )
            self._skip = {}
            self._has_work = False
            effects.append(self._request)
        return effects

    def _check(self) -> list[Effect]:
        queries: list[Effect] = []
        for waiting, wait in self._waits.values():
            self._check_feed(waiting, wait)
            if wait.seconds % QUERY_INTERVAL == 0 and self._is_unaccounted_for(waiting):
                queries.append(ExpiryQuery(feed=waiting.feed, seq=waiting.next_seq))
        self._check_expiring()
        if self._lacking_history:
            self._check_history()
        return queries + self._next_step()

    def _is_unaccounted_for(self, waiting: WaitingFeed) -> bool:
        """Return whether no neighbor offers the awaited entry or knows it expired."""
        log = self._state.log
        return (
            waiting.is_next_missing
            and not log.obtainable(waiting.feed).covers(waiting.next_seq)
            and not log.has_expired_elsewhere(waiting.feed.entry(waiting.next_seq))
        )

    def _check_feed(self, waiting: WaitingFeed, wait: _Wait) -> None:
        obtainable = self._state.log.obtainable(waiting.feed)
        expected = waiting.missing.intersection(obtainable)
        is_offered = expected.covers(waiting.next_seq)
        if wait.check(
            is_expected=self._is_expected(waiting, wait, is_offered=is_offered)
        ):
            last = waiting.last_seq
            if expected and not is_offered:
                last = expected.lowest - 1
            expired = self._state.log.expired_elsewhere(waiting.feed, self._state.now)
            if expired:
                self._expiring[waiting.feed] = WAIT
                last = min(last, self._last_to_skip(waiting, expired))
            self._skip[waiting.feed] = last
            self._has_work = True

    def _check_expiring(self) -> None:
        found = []
        for feed in list(self._expiring):
            expired = self._state.log.expired_elsewhere(feed, self._state.now)
            if expired is None or expired.last == self._reported.get(feed):
                del self._expiring[feed]
            elif not expired.last:
                self._expiring[feed] = 0.0
            else:
                self._expiring[feed] += CHECK_INTERVAL
                if not self._has_entries_before_gap(feed):
                    found.append(expired)
        if all(self._expiring[each.feed] < WAIT for each in found):
            return
        # Taking the feeds that are nearly due as well gives one notice for one absence.
        for expired in found:
            if self._expiring[expired.feed] >= WAIT / 2:
                self._expired[expired.feed] = expired
                self._expiring[expired.feed] = 0.0
        self._has_work = True

    def _has_entries_before_gap(self, feed: FeedId) -> bool:
        """Return whether a notice now would overtake entries that precede the gap."""
        if feed not in self._waits or feed in self._skip:
            return False
        waiting, _ = self._waits[feed]
        return not waiting.is_next_missing

    def _last_to_skip(self, waiting: WaitingFeed, expired: ExpiredEntries) -> int:
        """Return how far a feed can be skipped without overtaking a notice."""
        if not waiting.missing:
            return MAX_SEQ
        first, last = waiting.missing[0]
        is_reported = expired.last == self._reported.get(waiting.feed)
        if is_reported or expired.last < first:
            return last
        # Entries may have arrived within the gap since the wait began. Only storage
        # knows of them, so the report has to end this wait.
        return first - 1

    def _is_expected(
        self, waiting: WaitingFeed, wait: _Wait, *, is_offered: bool
    ) -> bool:
        """Return whether the entry that a feed is waiting for will probably come."""
        # The wait after a fork ends only by timing out, so it has to stay short.
        if waiting.next_seq == 0:
            return False
        log = self._state.log
        is_backfilling = self._state.now - log.last_backfill_at < BACKFILL_WAIT
        is_catching_up = is_backfilling and not self._lacking_history
        if not waiting.is_next_missing:
            return is_catching_up  # The message's parent or key may be on its way.
        # A neighbor that is catching up too passes on the newest entries first, and has
        # been offered the others.
        has_expired = log.has_expired_elsewhere(waiting.feed.entry(waiting.next_seq))
        wait.was_offered |= is_offered or (is_catching_up and not has_expired)
        return wait.was_offered

    def _may_get_more_history(self, feed: FeedId, last: int) -> bool:
        """Return whether a feed lacks history that is on offer or has not expired."""
        log = self._state.log
        missing = span(1, last).minus(log.persisted(feed))
        if not missing:
            return False
        if missing.intersection(log.obtainable(feed)):
            return True
        newest = feed.entry(missing.highest)
        return not (log.holds(newest) or log.has_expired_elsewhere(newest))

    def _check_history(self) -> None:
        log = self._state.log
        if self._state.now - log.last_backfill_at < WAIT:
            self._history_wait = _Wait()
        is_offered = False
        for feed, last in list(self._lacking_history.items()):
            missing = span(1, last).minus(log.persisted(feed))
            if not missing:
                del self._lacking_history[feed]
                continue
            # Without a neighbor, the node cannot tell. Waiting then costs little, since
            # messages never wait for history.
            is_unsure = not log.is_caught_up(feed, self._state.now)
            if is_unsure or missing.intersection(log.obtainable(feed)):
                is_offered = True
                break
        if self._history_wait.check(is_expected=is_offered):
            self._lacking_history.clear()
            self._history_wait = _Wait()


def _is_same_obstacle(earlier: WaitingFeed, later: WaitingFeed) -> bool:
    is_same_entry = earlier.next_seq == later.next_seq
    return is_same_entry and earlier.is_next_missing == later.is_next_missing


def _deliveries(news: events.News, shown: Sequence[ChatMessage]) -> list[Effect]:
    effects: list[Effect] = []
    if news.notice_number:
        first = news.notice_number
        effects.append(events.DeliverNews(first_number=first, messages=None))
    if news.messages:
        by_arrival = {message.n: message for message in shown}
        messages = None
        if all(each.n in by_arrival for each in news.messages):
            messages = tuple(
                replace(by_arrival[n], news_number=number, is_overtaken=is_overtaken)
                for n, number, is_overtaken in news.messages
            )
        first = news.messages[0].news_number
        effects.append(events.DeliverNews(first_number=first, messages=messages))
    if news.last_broadcast:
        effects.append(events.DeliverBroadcasts(news.last_broadcast))
    return effects
