"""
Frames are passed on in turns, and of much that waits no more is read.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from twisted.internet.task import Clock

from gossipchat.errors import DecodeError
from gossipchat.net.connections import DelayedCalls
from gossipchat.net.link_flow import (
    BUSY_RATE,
    BYTES_PER_COST,
    COST_A_TURN,
    LARGE_WRITE,
    MAX_UNDECODED,
    READ_PAUSE,
    WRITE_INTERVAL,
    ReadBuffer,
    ReadScheduler,
    WriteWindow,
)
from gossipchat.types import NodeName
from gossipchat.wire.frames import (
    MAX_FIRST_FRAME_BYTES,
    Close,
    Digest,
    Frame,
    Proof,
    Runs,
    encode_frame,
)

PROOF = Proof(1, bytes(32), NodeName("bob"))
LARGE = Runs((bytes(100_000),))


class Reader:
    """One link's frames as they are passed on, and whether its connection is paused."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.turns = 0
        scheduler = ReadScheduler(
            DelayedCalls(self.clock), self.clock.seconds, self._turn_over
        )
        self.buffer = ReadBuffer(
            scheduler, self._received, self._undecodable, self._pause
        )
        self.received: list[Frame] = []
        self.problems: list[DecodeError] = []
        self.paused = False
        self.on_frame: Callable[[], None] = lambda: None

    def _turn_over(self) -> None:
        self.turns += 1

    def _received(self, frame: Frame) -> None:
        self.received.append(frame)
        if isinstance(frame, Proof):
            self.buffer.open_up()
        self.on_frame()

    def _undecodable(self, problem: DecodeError) -> None:
        self.problems.append(problem)

    def _pause(self, on: bool) -> None:
        self.paused = on

    def feed(self, *frames: Frame) -> None:
        self.buffer.feed(b"".join(map(encode_frame, frames)))

    def all_turns(self) -> None:
        while self.clock.getDelayedCalls():
            turn(self.clock)


def turn(clock: Clock) -> None:
    """One turn of the reactor: what is asked for in it comes in the next."""
    due, clock.calls = clock.calls, []
    for call in due:
        call.func()


@pytest.fixture
def reader() -> Reader:
    """Of a peer that has proven itself."""
    reader = Reader()
    reader.feed(PROOF)
    reader.all_turns()
    reader.received.clear()
    return reader


def numbered(number: int) -> Digest:
    return Digest(number.to_bytes(32))


def test_frames_come_in_order_and_in_few_turns(reader: Reader) -> None:
    """Nothing is passed on from inside the reading; then as many as a turn may have."""
    began = reader.turns
    frames = [numbered(number) for number in range(COST_A_TURN + 1)]
    reader.feed(*frames)
    assert not reader.received
    reader.all_turns()
    assert reader.received == frames
    assert reader.turns - began == 2


def test_nothing_is_read_while_much_waits(reader: Reader) -> None:
    """A flood waits in the peer's buffers, not in ours."""
    frames = [numbered(number) for number in range(MAX_UNDECODED // 32)]
    reader.feed(*frames)
    assert reader.paused
    reader.all_turns()
    assert not reader.paused
    assert reader.received == frames


def test_nothing_is_read_while_paused_unless_it_has_ended(reader: Reader) -> None:
    """What is on its way to be closed must not hang."""
    reader.buffer.pause(True)
    assert reader.paused
    reader.buffer.close()
    assert not reader.paused
    reader.buffer.pause(True)
    assert not reader.paused


def test_a_frame_in_pieces_is_put_together(reader: Reader) -> None:
    """However the network cuts it."""
    data = encode_frame(LARGE)
    for start in range(0, len(data), 1_000):
        reader.buffer.feed(data[start : start + 1_000])
    reader.all_turns()
    assert reader.received == [LARGE]


def test_a_large_frame_right_behind_the_proof_is_welcome() -> None:
    """The limit ends with the proof, whatever came along with it."""
    reader = Reader()
    reader.feed(PROOF, LARGE, numbered(1))
    reader.all_turns()
    assert reader.received == [PROOF, LARGE, numbered(1)]


def test_who_is_unproven_may_not_send_a_large_frame() -> None:
    """4 KiB is all that is read before the proof."""
    reader = Reader()
    reader.buffer.feed((MAX_FIRST_FRAME_BYTES + 1).to_bytes(4))
    reader.all_turns()
    assert not reader.received
    assert len(reader.problems) == 1


def test_nonsense_ends_it(reader: Reader) -> None:
    """What came before it is still passed on, what comes after it is not."""
    reader.feed(numbered(1))
    reader.buffer.feed(b"\x00\x00\x00\x01\xc1")
    reader.feed(numbered(2))
    reader.all_turns()
    assert reader.received == [numbered(1)]
    assert len(reader.problems) == 1
    assert not reader.paused


def test_a_closed_buffer_passes_nothing_on(reader: Reader) -> None:
    """Not even what has come."""
    reader.feed(numbered(1), numbered(2))
    reader.buffer.close()
    reader.all_turns()
    reader.feed(numbered(3))
    assert not reader.received
    assert not reader.paused


def test_whoever_takes_a_frame_may_close_the_buffer(reader: Reader) -> None:
    """A CLOSE frame does."""
    reader.on_frame = reader.buffer.close
    reader.feed(Close("leaving"), numbered(1))
    reader.all_turns()
    assert reader.received == [Close("leaving")]


def test_the_end_comes_after_the_last_frame(reader: Reader) -> None:
    """What arrived before the connection broke is still good."""
    heard_at = []
    reader.feed(*map(numbered, range(3)))
    reader.buffer.finish(lambda: heard_at.append(len(reader.received)))
    reader.all_turns()
    assert heard_at == [3]


def test_the_end_of_an_empty_buffer_comes_in_the_next_turn(reader: Reader) -> None:
    """There is nothing to wait for."""
    ended: list[bool] = []
    reader.buffer.finish(lambda: ended.append(True))
    reader.all_turns()
    assert ended == [True]


@pytest.mark.parametrize(
    "frame",
    [
        Runs((b"run",) * COST_A_TURN),
        Runs((bytes(COST_A_TURN * BYTES_PER_COST),)),
    ],
)
def test_a_frame_with_much_to_check_takes_a_turn(reader: Reader, frame: Frame) -> None:
    """Several in one go would hold up the node."""
    before = reader.turns
    reader.feed(frame, frame, frame)
    reader.all_turns()
    assert reader.turns - before == len(reader.received) == 3


# --- When a link may be given more.


SMALL = 100


class Sender:
    def __init__(self) -> None:
        self.clock = Clock()
        self.drained = 0
        self.window = WriteWindow(
            DelayedCalls(self.clock), self.clock.seconds, self._drained
        )

    def _drained(self) -> None:
        self.drained += 1


def test_after_a_small_write_there_is_room_at_once() -> None:
    """So nothing is told of later."""
    sender = Sender()
    assert sender.window.wrote(SMALL)
    assert not sender.clock.getDelayedCalls()


def test_after_a_large_write_room_is_told_of_in_a_later_turn() -> None:
    """The reactor has other work between two of these."""
    sender = Sender()
    assert not sender.window.wrote(LARGE_WRITE)
    assert sender.drained == 0
    sender.clock.advance(0)
    assert sender.drained == 1


def test_several_sendings_are_told_of_once() -> None:
    """When they were under way together."""
    sender = Sender()
    assert not sender.window.wrote(LARGE_WRITE)
    assert not sender.window.wrote(SMALL)
    sender.clock.advance(0)
    assert sender.drained == 1
    assert not sender.clock.getDelayedCalls()


def test_a_full_transport_is_waited_for() -> None:
    """A slow peer is given no more until it has taken what it got."""
    sender = Sender()
    sender.window.pauseProducing()
    sender.window.wrote(SMALL)
    sender.clock.advance(1)
    assert sender.drained == 0
    sender.window.resumeProducing()
    sender.clock.advance(0)
    assert sender.drained == 1


def test_a_transport_that_fills_up_meanwhile_is_waited_for() -> None:
    """The turn that was asked for before says nothing then."""
    sender = Sender()
    sender.window.wrote(LARGE_WRITE)
    sender.window.pauseProducing()
    sender.window.wrote(SMALL)
    sender.clock.advance(0)
    assert sender.drained == 0
    sender.window.resumeProducing()
    sender.clock.advance(0)
    assert sender.drained == 1


def test_room_that_nobody_waits_for_is_not_told_of() -> None:
    """One for each sending, or fewer."""
    sender = Sender()
    sender.window.pauseProducing()
    sender.window.resumeProducing()
    assert not sender.clock.getDelayedCalls()


def test_a_closed_window_says_nothing() -> None:
    """Not even of what was sent before."""
    sender = Sender()
    sender.window.wrote(LARGE_WRITE)
    sender.window.close()
    sender.clock.advance(0)
    assert sender.drained == 0


def test_small_writes_that_follow_each_other_are_apart() -> None:
    """What comes meanwhile goes in one; the first one never waits."""
    sender = Sender()
    assert sender.window.wrote(SMALL)
    assert not sender.window.wrote(SMALL)
    sender.clock.advance(0)
    assert sender.drained == 0
    sender.clock.advance(WRITE_INTERVAL)
    assert sender.drained == 1


def test_large_writes_and_late_ones_need_not_wait() -> None:
    """History flows as fast as the network takes it."""
    sender = Sender()
    for count in range(1, 10):
        sender.window.wrote(LARGE_WRITE)
        sender.clock.advance(0)
        assert sender.drained == count
    sender.clock.advance(WRITE_INTERVAL)
    assert sender.window.wrote(SMALL)


# --- Frames of all links are passed on together, and rarely while much is said.


SMALL_FRAME = Digest(bytes(32))
ONE_RUN = Runs((b"run",))


class OpenLink:
    """The buffer of a link that is open, and what it has passed on."""

    def __init__(self, scheduler: ReadScheduler) -> None:
        self.received: list[Frame] = []
        self.paused = False
        self.buffer = ReadBuffer(
            scheduler, self.received.append, self._undecodable, self._pause
        )
        self.buffer.open_up()

    def _undecodable(self, problem: DecodeError) -> None:
        raise problem

    def _pause(self, on: bool) -> None:
        self.paused = on


class Node:
    """Two links that are read in turns, and how many frames each turn brought."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.turns: list[int] = []
        self.scheduler = ReadScheduler(
            DelayedCalls(self.clock), self.clock.seconds, self._turn_over
        )
        self.links = [OpenLink(self.scheduler) for _ in range(2)]

    def bring(self, link: OpenLink, *frames: Frame) -> None:
        link.buffer.feed(b"".join(map(encode_frame, frames)))

    def turn(self) -> None:
        turn(self.clock)

    def _turn_over(self) -> None:
        received = sum(len(link.received) for link in self.links)
        self.turns.append(received - sum(self.turns))


@pytest.fixture
def node() -> Node:
    return Node()


def test_what_comes_over_two_links_is_one_turn(node: Node) -> None:
    """A link writes once for it, and so does the disk."""
    for link in node.links:
        node.bring(link, SMALL_FRAME, SMALL_FRAME)
    node.turn()
    assert node.turns == [4]


def test_a_flood_is_cut_into_turns(node: Node) -> None:
    """Signatures take time, and the reactor has other work between any two turns."""
    flood = [Runs((b"run",) * 10)] * 4
    node.bring(node.links[0], *flood)
    for _ in flood:
        node.turn()
    assert node.turns == [2, 2]
    node.bring(node.links[0], *[SMALL_FRAME] * (COST_A_TURN + 1))
    for _ in range(2):
        node.turn()
    assert node.turns[2:] == [COST_A_TURN, 1]


def test_a_flood_on_one_link_waits_behind_the_other(node: Node) -> None:
    """Links take turns, frame by frame."""
    loud, calm = node.links
    node.bring(loud, *[SMALL_FRAME] * 2 * COST_A_TURN)
    node.bring(calm, SMALL_FRAME)
    node.turn()
    assert calm.received
    assert len(loud.received) < 2 * COST_A_TURN


def bring_much(node: Node) -> None:
    """More signatures than BUSY_RATE within a second."""
    for _ in range(int(BUSY_RATE) + 1):
        node.bring(node.links[0], ONE_RUN)
        node.clock.advance(0)


def test_in_calm_talk_nothing_is_paused(node: Node) -> None:
    """Single messages pass at once, however long it goes on and whatever is told."""
    for _ in range(5 * int(BUSY_RATE)):
        for frame in (ONE_RUN, SMALL_FRAME, SMALL_FRAME):
            node.bring(node.links[0], frame)
            node.clock.advance(0)
        assert not node.links[0].paused
        node.clock.advance(1.1 / BUSY_RATE)


def test_while_much_is_said_all_links_are_paused_between_two_turns(node: Node) -> None:
    """What comes meanwhile waits in the kernel, and wakes nobody."""
    bring_much(node)
    assert all(link.paused for link in node.links)
    node.clock.advance(READ_PAUSE)
    assert not any(link.paused for link in node.links)


def test_turns_that_bring_much_need_no_pause(node: Node) -> None:
    """History comes as fast as it can be taken."""
    for _ in range(5 * int(BUSY_RATE)):
        node.bring(node.links[0], *[SMALL_FRAME] * COST_A_TURN)
        node.clock.advance(0)
        assert not node.links[0].paused


def test_a_link_that_opens_meanwhile_is_paused_too(node: Node) -> None:
    """And goes on with all others."""
    bring_much(node)
    new = OpenLink(node.scheduler)
    assert new.paused
    node.clock.advance(READ_PAUSE)
    assert not new.paused


def test_a_clock_that_goes_back_stops_no_reading(node: Node) -> None:
    """A program that brings its own reactor brings Twisted's time of day."""
    node.clock.advance(7200)
    node.bring(node.links[0], ONE_RUN)
    node.turn()
    node.clock.rightNow = 0.0
    node.bring(node.links[0], ONE_RUN)
    node.turn()
    assert node.turns[-2:] == [1, 1]
