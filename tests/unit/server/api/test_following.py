"""Tests for streams with ``follow``: ordering, cleanup and slow readers."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed

from gossipchat.api.schema import Done
from gossipchat.base.errors import StorageError
from gossipchat.base.types import AuthorKey, EntryId, PersonId, Reference
from gossipchat.chat.model.bodies import Edit, Say
from gossipchat.chat.model.conversation import Conversation, PublicRoom
from gossipchat.chat.model.message import ChatMessage, Expiries, StreamPosition
from gossipchat.chat.protocol.core.events import DeliverNews
from gossipchat.chat.room_names import RoomName
from gossipchat.cluster.member.async_utils import Unsubscribe, Watchers
from gossipchat.cluster.membership.events import Status
from gossipchat.server.api.connection import MAX_STREAMS
from gossipchat.server.api.message_streams import (
    MAX_QUEUED_MESSAGES,
    PAGE_SIZE,
    ArrivalTail,
    MessageTotals,
    Tail,
)
from tests.fakes import FakeNode
from tests.unit.server.api.builders import (
    InMemoryClient,
    items,
    node_with_messages,
    numbered_texts,
    texts,
)


def test_tail_with_follow_sends_only_new_messages_by_default() -> None:
    node = node_with_messages("before")
    client = InMemoryClient(node)

    assert client.request(1, "tail", follow=True) == []

    node.receive_message("lobby", "bob", "after")
    assert texts(client.receive()) == ["after"]


def test_tail_with_follow_and_last_starts_with_the_latest_messages() -> None:
    node = node_with_messages(*numbered_texts(5))
    client = InMemoryClient(node)

    assert texts(client.request(1, "tail", follow=True, last=2)) == ["line 3", "line 4"]

    node.receive_message("lobby", "bob", "after")
    assert texts(client.receive()) == ["after"]


def test_stop_request_ends_the_stream_and_unsubscribes_from_the_node() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    client.request(1, "tail", follow=True)

    responses = client.request(2, "stop", stream=1)

    assert responses == [{"id": 1, "end": True}, {"id": 2, "ok": {"stopped": True}}]
    assert node.watchers == 0
    assert client.request(3, "stop", stream=1)[0]["ok"] == {"stopped": False}


def test_disconnecting_unsubscribes_all_streams() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    client.request(1, "tail", follow=True)
    client.request(2, "members", follow=True)

    client.disconnect()

    assert node.watchers == 0


def test_request_for_more_than_the_maximum_number_of_open_streams_is_refused() -> None:
    assert MAX_STREAMS == 16  # The limit is documented.
    client = InMemoryClient(FakeNode())
    for request_id in range(MAX_STREAMS):
        assert client.request(request_id, "tail", follow=True) == []

    (response,) = client.request(MAX_STREAMS, "tail", follow=True)

    assert response["error"]["kind"] == "refused"
    assert "stop one" in response["error"]["text"]


def test_streamed_member_changes_have_a_timestamp_but_the_initial_list_does_not() -> (
    None
):
    node = FakeNode()
    client = InMemoryClient(node)
    (alice,) = client.request(1, "members", follow=True)
    assert alice["item"]["time"] is None

    node.update_member(FakeNode.make_member("bob"))
    node.update_member(FakeNode.make_member("bob", Status.DEAD))

    changes = items(client.receive())
    assert [change["status"] for change in changes] == ["alive", "dead"]
    assert changes[0]["time"] == "2023-11-14T22:13:20.000Z"


def test_slow_reader_receives_only_the_latest_state_of_each_member() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    client.request(1, "members", follow=True)
    client.pause_reading()

    for status in (Status.ALIVE, Status.SUSPECT, Status.DEAD) * 100:
        node.update_member(FakeNode.make_member("bob", status))

    assert client.receive() == []
    changes = items(client.resume_reading())
    assert [change["status"] for change in changes] == ["dead"]


@pytest.mark.full
def test_slow_reader_receives_every_message() -> None:
    """Messages that do not fit in the queue are read back from the database."""
    node = FakeNode()
    client = InMemoryClient(node)
    client.request(1, "tail", follow=True)
    client.pause_reading()

    sent = numbered_texts(MAX_QUEUED_MESSAGES + PAGE_SIZE + 1)
    for text in sent:
        node.receive_message("lobby", "bob", text)

    assert client.receive() == []
    assert texts(client.resume_reading()) == sent


# --- Tail, with a database whose reads the test controls ------------------------------

LOBBY_MESSAGE = ChatMessage(
    id=EntryId(author=AuthorKey(bytes(32)), epoch=1, seq=1),
    order_key=0,
    wall_ms=0,
    conversation=PublicRoom(RoomName("#lobby")),
    sender=PersonId("0" * 32),
    body=Say(text="x"),
)


class SlowStorage:
    """A source of messages whose reads complete only when the test allows it."""

    def __init__(self) -> None:
        self.stored: list[ChatMessage] = []
        self.watchers: Watchers[ChatMessage] = Watchers()
        self.pending_reads: list[
            tuple[Deferred[list[ChatMessage]], int | None, int]
        ] = []

    def messages(
        self, conversation: Conversation | None, since: int | None, limit: int
    ) -> Deferred[list[ChatMessage]]:
        result: Deferred[list[ChatMessage]] = Deferred()
        self.pending_reads.append((result, since, limit))
        return result

    def watch_messages(self, watcher: Callable[[ChatMessage], None]) -> Unsubscribe:
        return self.watchers.add(watcher)

    def news(
        self,
        conversation: Conversation | None,
        after: StreamPosition | None,
        limit: int,
    ) -> Deferred[list[ChatMessage]]:
        # Here, each message's news number equals its arrival number.
        since = None if after is None else max(after.n, after.news_number - 1)
        return self.messages(conversation, since, limit)

    def expiries(self, after: StreamPosition) -> Deferred[Expiries]:
        return succeed(Expiries(last_deleted=StreamPosition(0, 0)))

    def watch_news(self, watcher: Callable[[DeliverNews], None]) -> Unsubscribe:
        def notify(message: ChatMessage) -> None:
            has_waited = message.n % 700 == 0
            messages = None if has_waited else (message,)
            watcher(DeliverNews(first_number=message.news_number, messages=messages))

        return self.watchers.add(notify)

    def follow(self, since: int | None, last: int = 0, unordered: bool = False) -> Tail:
        n = since or 0
        start = StreamPosition(0 if unordered else n, n)
        find_start = None if since is None else lambda: succeed(start)
        create = ArrivalTail if unordered else Tail
        return create(
            self,
            MessageTotals("test"),
            None,
            find_start,
            last,
            follow=True,
            render=lambda _: Done(),
            render_notice=lambda _: Done(),
        )

    def complete_read(self) -> bool:
        """Run the oldest pending read now. Return False if there is none."""
        if not self.pending_reads:
            return False
        result, since, limit = self.pending_reads.pop(0)
        page = self.stored[-limit:] if since is None else self.stored[since:][:limit]
        result.callback(page)
        return True

    def receive_messages(self, count: int, like: ChatMessage = LOBBY_MESSAGE) -> None:
        for _ in range(count):
            n = len(self.stored) + 1
            self.stored.append(replace(like, n=n, news_number=n))
            self.watchers.notify(self.stored[-1])


@pytest.mark.parametrize(
    "message",
    [
        replace(LOBBY_MESSAGE, late=True),
        replace(LOBBY_MESSAGE, body=Edit(target=Reference(LOBBY_MESSAGE.id), text="x")),
    ],
)
def test_late_messages_and_edits_are_read_back_from_the_database(
    message: ChatMessage,
) -> None:
    """
    A delayed message or an edit may already have been redacted when it arrives, so the
    stream sends the stored version instead of the one that arrived.
    """
    storage = SlowStorage()
    tail = storage.follow(since=None)
    tail.start(lambda: None)

    storage.receive_messages(1, like=message)
    storage.stored[0] = replace(storage.stored[0], redacted=True)

    assert tail.take_message() is None
    storage.complete_read()
    assert tail.take_message() == storage.stored[0]


def test_store_error_ends_the_stream() -> None:
    storage = SlowStorage()
    tail = storage.follow(since=0)
    TailReader(tail)

    storage.pending_reads[0][0].errback(StorageError("the disk has failed"))

    assert tail.finished
    assert tail.failure is not None
    assert tail.failure.type is StorageError


class TailReader:
    """A consumer of a ``Tail`` that can be paused, and records the arrival numbers."""

    def __init__(self, tail: Tail) -> None:
        self.numbers: list[int] = []
        self._is_paused = False
        self._tail = tail
        tail.start(self._read)

    def pause(self) -> None:
        self._is_paused = True

    def resume(self) -> None:
        self._is_paused = False
        self._read()

    def _read(self) -> None:
        while not self._is_paused and (message := self._tail.take_message()):
            self.numbers.append(message.n)


STEPS = st.lists(
    st.one_of(
        st.integers(1, MAX_QUEUED_MESSAGES + 1),  # This many messages arrive.
        st.sampled_from(["pause", "resume", "complete read"]),
    ),
    max_size=12,
)


@pytest.mark.full
@given(
    steps=STEPS,
    stored_count=st.integers(0, 300),
    since=st.none() | st.integers(0, 300),
    last=st.integers(0, 40),
    unordered=st.booleans(),
)
def test_tail_delivers_each_message_exactly_once_and_in_order(
    steps: list[int | str],
    stored_count: int,
    since: int | None,
    last: int,
    unordered: bool,
) -> None:
    """Arrivals, database reads and client pauses may be interleaved in any order."""
    storage = SlowStorage()
    storage.receive_messages(stored_count)
    tail = storage.follow(since, last, unordered)
    reader = TailReader(tail)

    for step in steps:
        match step:
            case "pause":
                reader.pause()
            case "resume":
                reader.resume()
            case "complete read":
                storage.complete_read()
            case int(count):
                storage.receive_messages(count)
        assert tail.queued_count <= MAX_QUEUED_MESSAGES + PAGE_SIZE
    reader.resume()
    while storage.complete_read():
        pass
    tail.stop()

    assert len(storage.watchers) == 0
    all_numbers = [message.n for message in storage.stored]
    if since is not None:
        assert reader.numbers == [n for n in all_numbers if n > since]
    elif last == 0:
        assert reader.numbers == [n for n in all_numbers if n > stored_count]
    else:
        # The starting point depends on when the first read completed.
        assert reader.numbers == all_numbers[len(all_numbers) - len(reader.numbers) :]
        assert len(reader.numbers) >= min(last, len(all_numbers))
