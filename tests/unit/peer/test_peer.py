"""What three stand-ins for the machines say to each other through the peer."""

from collections.abc import Callable
from functools import partial
from typing import Any, cast
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from gossipchat import effects as shared
from gossipchat.effects import (
    BatchesArrived,
    Count,
    MemberIdentified,
    Moment,
    Notify,
    Started,
)
from gossipchat.membership import events
from gossipchat.membership.events import Member, PacketReceived, SendPacket, Status
from gossipchat.peer import Peer
from gossipchat.replication.events import FrameReceived, FramesReceived
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire import datagrams
from gossipchat.wire.datagrams import DatagramMessage, SendDatagram
from gossipchat.wire.frames import Digest, Heal, UnknownFrame
from gossipchat.wire.memberlist import Ack, encode

ME, BEN, EVE = (AuthorKey(bytes([n]) * 32) for n in range(3))
HERE, THERE = Address("127.0.0.1", 7946), Address("127.0.0.2", 7946)
TOLD = datagrams.DigestDatagram(b"d" * 32)
BEN_LIVES = Member(NodeName("ben"), HERE, Status.ALIVE, 1, BEN)
NOW = Moment(0.0, 0)


class Stage:
    """A peer of stand-ins, and what each of them has heard."""

    def __init__(self, **answers: Callable[[Any], list[Any]]) -> None:
        self.heard: Any = {"membership": [], "replication": [], "chat": []}
        self._news: list[object] = []
        answers.setdefault("membership", lambda event: self._news)

        def handle(name: str, event: object, now: object) -> list[object]:
            self.heard[name].append(event)
            return answers[name](event) if name in answers else []

        self.peer = Peer(
            *(Mock(local_key=ME, handle=partial(handle, n)) for n in self.heard)
        )

    def members(self, *changed: Member | NodeName) -> None:
        """Membership tells of each; of a mere name that it is forgotten."""
        for one in changed:
            told: object = shared.MemberForgotten(cast(NodeName, one))
            if isinstance(one, Member):
                told = events.MemberChanged(one, None)
            self._news = [Notify(told)]
            self.peer.handle(events.JoinClusterRequest(HERE), NOW)
        self._news = []


@pytest.mark.parametrize(
    ("changed", "is_sent"),
    [
        ([BEN_LIVES, replace(BEN_LIVES, address=THERE, status=Status.DEAD)], True),
        ([BEN_LIVES, replace(BEN_LIVES, key=None)], False),
        ([BEN_LIVES, "ben"], False),
        ([], False),
    ],
)
def test_a_datagram_goes_to_where_the_key_is_now(changed: Any, is_sent: bool) -> None:
    stage = Stage(replication=lambda event: [SendDatagram(BEN, TOLD)])
    stage.members(*changed)
    packet = SendPacket(THERE, (encode(DatagramMessage(ME, TOLD)),))
    (effect,) = stage.peer.handle(FrameReceived(1, UnknownFrame(99)), NOW)
    assert effect == (packet if is_sent else Count("datagrams.unaddressed"))


def test_a_packet_is_divided_among_the_machines() -> None:
    """What comes from nobody we know, or is of no kind we know, is counted."""
    stage = Stage()
    stage.members(BEN_LIVES)
    unknown = DatagramMessage(BEN, UnknownFrame(9))
    own = DatagramMessage(BEN, TOLD), DatagramMessage(EVE, TOLD), unknown
    dropped = stage.peer.handle(PacketReceived(HERE, (Ack(1), *own)), NOW)
    assert [type(each) for each in dropped] == [Count, Count]
    assert stage.heard["membership"][-1] == PacketReceived(HERE, (Ack(1),))
    assert stage.heard["replication"][1:] == [DatagramMessage(BEN, TOLD)]


def test_a_key_goes_by_the_name_that_lives() -> None:
    """A node that was given another name is dead, and later forgotten, under the one of
    before; it is reached all the same."""
    stage = Stage()
    ben2 = Member(NodeName("ben2"), THERE, Status.ALIVE, 2, BEN)
    stage.members(BEN_LIVES, ben2)
    for status in (Status.SUSPECT, Status.DEAD, Status.LEFT):
        stage.members(replace(BEN_LIVES, status=status))
        assert stage.heard["chat"][-1] == MemberIdentified(ben2.name, BEN, THERE)
    stage.members(BEN_LIVES.name)
    assert stage.peer.name_of(BEN) == ben2.name
    stage.members(ben2.name)
    assert stage.peer.name_of(BEN) is None


def test_of_two_that_share_a_key_the_other_takes_over() -> None:
    """When one dies; and of two dead ones the last."""
    stage = Stage()
    copy = Member(NodeName("copy"), THERE, Status.ALIVE, 2, BEN)
    stage.members(BEN_LIVES, copy, replace(copy, status=Status.DEAD))
    assert stage.peer.name_of(BEN) == BEN_LIVES.name
    stage.members(replace(BEN_LIVES, status=Status.LEFT))
    left = MemberIdentified(BEN_LIVES.name, BEN, HERE, reachable=False, left=True)
    assert stage.heard["replication"][-1] == left


def test_what_breaks_a_machine_takes_no_other_frame_with_it() -> None:
    """Two break membership or chat; all else is said, and each break is told."""
    good, bad = Heal(()), Heal(((BEN_LIVES.name, 1),))
    arrived = BatchesArrived(())
    stage = Stage(
        membership=lambda event: [Count(f"healed {1 // (event.frame == good)}")],
        replication=lambda event: [Count("before"), arrived, Count("after")],
        chat=lambda event: [1 / 0],
    )
    frames = [FrameReceived(1, frame) for frame in (good, bad, good)]
    frames.append(FrameReceived(2, Digest(bytes(32))))
    effects = stage.peer.handle(FramesReceived(tuple(frames)), NOW)
    broke: Any = [one.event for one in effects if isinstance(one, Notify)]
    assert [one.item for one in broke] == [frames[1], arrived]
    counted = [one.name for one in effects if isinstance(one, Count)]
    assert counted == ["healed 1", "healed 1", "before", "after"]


def test_chat_hears_at_the_start_of_the_dead_that_have_chat() -> None:
    """Else what is said after a restart would be shown as if everybody had it."""
    stage = Stage()
    dead = replace(BEN_LIVES, status=Status.DEAD)
    eve = replace(dead, name=NodeName("eve"), key=EVE)
    left = replace(dead, name=NodeName("carl"), status=Status.LEFT)
    machines: Any = stage.peer
    machines.membership.members = lambda: [dead, eve, left]
    machines.chat.directory.has_chat = lambda key: key == BEN
    stage.peer.handle(Started(), NOW)
    named = MemberIdentified(NodeName("ben"), BEN, HERE, reachable=False)
    assert stage.heard["chat"] == [Started(), named]
