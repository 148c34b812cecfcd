"""The order of live streams on a simulated disk, decided by the real ``NewsQueue``."""

from collections.abc import Callable, Container, Iterable, Sequence

from gossipchat.base.types import EntryId, FeedId
from gossipchat.chat.protocol.core import events
from gossipchat.chat.storage.messages.news_queue import (
    Item,
    NewsKind,
    NewsQueue,
    ReleasedItem,
    has_waiting_news,
    items_in,
    read_history_ends,
    read_learned_floors,
)
from gossipchat.chat.storage.schema.news import NEWS_QUEUE
from gossipchat.cluster.effects import ExpiredEntries
from testbed.databases import CopyableDatabase


class SimulatedNews:
    """
    A stand-in for ``gossipchat.chat.storage.messages.news.NewsTables``.

    Attributes:
        stream: The released messages. The first has news number 1.
        broadcasts: The released entries that have broadcasts.
        notices: For each notice of expired entries, the length of ``broadcasts`` then.
        history: The messages that were kept out of the stream as history.
        is_fetching_history: Whether the node is still waiting for some of its history.
    """

    def __init__(self, is_withheld: Callable[[EntryId, int], bool]) -> None:
        self.stream: list[ReleasedItem] = []
        self.broadcasts: list[ReleasedItem] = []
        self.notices: list[int] = []
        self.history: list[Item] = []
        self.is_fetching_history = False
        self._database = CopyableDatabase()
        self._database.executescript(NEWS_QUEUE)
        self._queue = NewsQueue(self._database, is_withheld)

    @property
    def has_waiting(self) -> bool:
        """Whether any entry has yet to be released."""
        return has_waiting_news(self._database)

    def history_ends(self) -> dict[FeedId, int]:
        """Return the last sequence number of each feed's history."""
        return read_history_ends(self._database)

    def learned_floors(self) -> tuple[ExpiredEntries, ...]:
        """Return the saved floors of other members."""
        return read_learned_floors(self._database)

    def add(
        self,
        request: events.Persist,
        batches: Sequence[tuple[events.StoredBatch, int]],
        visible: Container[int],
    ) -> events.News:
        """Release or queue new batches, each given with its first arrival number."""
        self._queue.extend_history(request.history)
        self.is_fetching_history |= bool(request.history)
        items = [item for each, n in batches for item in items_in(each, n, visible)]
        result = self._queue.add((each.batch for each, _ in batches), items)
        self.history += result.history
        return self._number(result.released, has_waiting=result.has_waiting)

    def add_revealed(self, items: Iterable[Item]) -> None:
        """Queue messages that have become visible after their batches were stored."""
        self.history += self._queue.add_revealed(items)

    def release(self, request: events.ReleaseNews) -> events.NewsReleased:
        """Release the next few waiting entries."""
        self._queue.save_floors(request.learned_floors)
        missed, partly_expired = self._queue.expire_elsewhere(
            request.expired, joined_key=0, now_key=request.order_key
        )
        if missed:
            self.notices.append(len(self.broadcasts))
        self._queue.skip(request.skip)
        released, has_more = self._queue.release()
        if request.history_ends_at is not None:
            self._queue.close_history(request.history_ends_at)
            self.is_fetching_history = False
        waiting = tuple(self._queue.waiting_feeds())
        news = self._number(released, has_waiting=bool(waiting))
        return events.NewsReleased(
            news=news, waiting=waiting, partly_expired=partly_expired, has_more=has_more
        )

    def _number(
        self, released: list[ReleasedItem], *, has_waiting: bool
    ) -> events.News:
        messages = []
        for each in released:
            if each.item.kind is NewsKind.MESSAGE:
                messages.append(each)
            else:
                self.broadcasts.append(each)
        numbered = tuple(
            events.NumberedMessage(item.n, number, is_overtaken)
            for number, (item, is_overtaken) in enumerate(
                messages, len(self.stream) + 1
            )
        )
        self.stream += messages
        return events.News(messages=numbered, has_waiting=has_waiting)
