"""Following: each item once, in order, and no faster than it is read."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.api.streams import MAX_QUEUED_MESSAGES, PAGE_SIZE, Tail
from gossipchat.chat.events import ChatMessage
from gossipchat.errors import StoreError
from gossipchat.membership.events import Status
from tests.fakes import FakeNode
from tests.unit.api.builders import (
    InMemoryClient,
    node_with_messages,
    numbered_texts,
    texts,
)


def test_following_alone_brings_only_what_comes() -> None:
    """The past is another question."""
    node = node_with_messages("before")
    talker = InMemoryClient(node)
    assert talker.request(1, "tail", follow=True) == []
    node.receive_message("lobby", "bob", "after")
    assert texts(talker.receive()) == ["after"]


def test_following_with_last_begins_with_those() -> None:
    """What a terminal shows: some past, then what comes."""
    node = node_with_messages(*numbered_texts(5))
    talker = InMemoryClient(node)
    assert texts(talker.request(1, "tail", follow=True, last=2)) == ["line 3", "line 4"]
    node.receive_message("lobby", "bob", "after")
    assert texts(talker.receive()) == ["after"]


def test_a_stream_ends_when_it_is_stopped() -> None:
    """And lets go of the node."""
    node = FakeNode()
    talker = InMemoryClient(node)
    talker.request(1, "tail", follow=True)
    got = talker.request(2, "stop", stream=1)
    assert got == [{"id": 1, "end": True}, {"id": 2, "ok": {"stopped": True}}]
    assert node.watchers == 0
    assert talker.request(3, "stop", stream=1)[0]["ok"] == {"stopped": False}


def test_a_client_that_goes_leaves_nothing_behind() -> None:
    """Whatever it followed."""
    node = FakeNode()
    talker = InMemoryClient(node)
    talker.request(1, "tail", follow=True)
    talker.request(2, "members", follow=True)
    talker.disconnect()
    assert node.watchers == 0


def test_a_17th_stream_is_refused() -> None:
    """With what to do instead."""
    talker = InMemoryClient(FakeNode())
    for number in range(16):
        assert talker.request(number, "tail", follow=True) == []
    (answer,) = talker.request(16, "tail", follow=True)
    assert answer["error"]["kind"] == "refused"
    assert "stop one" in answer["error"]["text"]


def test_members_follow_tells_each_change_with_its_time() -> None:
    """First all, without a time."""
    node = FakeNode()
    talker = InMemoryClient(node)
    (alice,) = talker.request(1, "members", follow=True)
    assert "time" not in alice["item"]
    node.update_member(FakeNode.member("bob"))
    node.update_member(FakeNode.member("bob", Status.DEAD))
    news = [message["item"] for message in talker.receive()]
    assert [one["status"] for one in news] == ["alive", "dead"]
    assert news[0]["time"] == "2023-11-14T22:13:20.000Z"


def test_a_client_that_does_not_read_gets_the_latest_of_each_member() -> None:
    """Never a queue of all that happened."""
    node = FakeNode()
    talker = InMemoryClient(node)
    talker.request(1, "members", follow=True)
    talker.pause_reading()
    for status in (Status.ALIVE, Status.SUSPECT, Status.DEAD) * 100:
        node.update_member(FakeNode.member("bob", status))
    assert talker.receive() == []
    assert [m["item"]["status"] for m in talker.resume_reading()] == ["dead"]


def test_a_client_that_does_not_read_misses_no_line() -> None:
    """What didn't fit into memory is read from the store when it reads again."""
    node = FakeNode()
    talker = InMemoryClient(node)
    talker.request(1, "tail", follow=True)
    talker.pause_reading()
    for text in numbered_texts(4 * MAX_QUEUED_MESSAGES):
        node.receive_message("lobby", "bob", text)
    assert talker.receive() == []
    assert texts(talker.resume_reading()) == numbered_texts(4 * MAX_QUEUED_MESSAGES)


def test_what_comes_late_comes_as_it_stands_by_then() -> None:
    """It may have been taken back before it came here."""

    class LateNode(FakeNode):
        def messages(
            self, room: str | None, since: int | None, limit: int
        ) -> Deferred[list[ChatMessage]]:
            found = super().messages(room, since, limit)
            return found.addCallback(
                lambda lines: [replace(one, text="", redacted=True) for one in lines]
            )

    node = LateNode()
    talker = InMemoryClient(node)
    talker.request(1, "tail", follow=True)
    node.receive_message("lobby", "bob", "now")
    node.receive_message("lobby", "bob", "my password", late=True)
    node.receive_message("lobby", "bob", "my passport", kind="edit")
    assert texts(talker.receive()) == ["now", "", ""]


def test_a_store_that_fails_ends_the_stream_with_the_reason() -> None:
    """And lets go of the node."""

    class BrokenNode(FakeNode):
        def messages(
            self, room: str | None, since: int | None, limit: int
        ) -> Deferred[list[ChatMessage]]:
            raise StoreError("the disk is gone")

    node = BrokenNode()
    (answer,) = InMemoryClient(node).request(1, "tail", since=0, follow=True)
    assert answer["error"] == {"kind": "store", "text": "the disk is gone"}
    assert node.watchers == 0


# --- the law ----------------------------------------------------------------


class SlowStore(FakeNode):
    """A node whose store answers when it is told to, with what it has by then."""

    def __init__(self) -> None:
        super().__init__()
        self._asked: list[tuple[Deferred[list[ChatMessage]], Any]] = []

    def messages(
        self, room: str | None, since: int | None, limit: int
    ) -> Deferred[list[ChatMessage]]:
        fires: Deferred[list[ChatMessage]] = Deferred()
        self._asked.append((fires, (room, since, limit)))
        return fires

    def answer(self) -> bool:
        """Answer the oldest question; whether there was one."""
        if not self._asked:
            return False
        fires, asked = self._asked.pop(0)
        super().messages(*asked).chainDeferred(fires)
        return True


class Reader:
    """Takes what a tail has, or leaves it."""

    def __init__(self, tail: Tail) -> None:
        self.reads = True
        self.numbers: list[int] = []
        self.tail = tail
        tail.start(self.read)

    def read(self) -> None:
        while self.reads and (item := self.tail.take()):
            self.numbers.append(item["n"])


STEPS = st.lists(
    st.one_of(
        st.integers(1, MAX_QUEUED_MESSAGES + 1),
        st.sampled_from(["busy", "reads", "page"]),
    ),
    max_size=12,
)


@given(STEPS, st.integers(0, 300), st.none() | st.integers(0, 300), st.integers(0, 40))
def test_a_follower_gets_each_line_once_in_order(
    steps: list[int | str], before: int, since: int | None, last: int
) -> None:
    """However lines, pages, and a client that stops reading fall together."""
    node = SlowStore()
    for _ in range(before):
        node.receive_message("lobby", "bob", "x")
    tail = Tail(node, None, since, last, follow=True)
    reader = Reader(tail)
    for step in steps:
        match step:
            case "busy":
                reader.reads = False
            case "reads":
                reader.reads = True
                reader.read()
            case "page":
                node.answer()
            case int(count):
                for _ in range(count):
                    node.receive_message("lobby", "bob", "x")
        assert tail.queued_count <= MAX_QUEUED_MESSAGES + PAGE_SIZE
    reader.reads = True
    reader.read()
    while node.answer():
        pass
    tail.stop()
    assert node.watchers == 0
    expected = [line.n for line in node.stored_messages]
    if since is not None:
        assert reader.numbers == [n for n in expected if n > since]
    elif last == 0:
        assert reader.numbers == [n for n in expected if n > before]
    else:  # the last ones as of when the store answered, and all after them
        assert reader.numbers == expected[len(expected) - len(reader.numbers) :]
        assert len(reader.numbers) >= min(last, len(expected))
