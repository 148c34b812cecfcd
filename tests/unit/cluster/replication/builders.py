"""Builders for authors, batches and frames, and a harness for the state machine."""

from collections.abc import Hashable, Iterable
from random import Random
from typing import Any, NamedTuple, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.base.types import Address, AuthorKey, FeedId
from gossipchat.cluster.effects import (
    BatchesArrived,
    DeviceRoster,
    Started,
    StartTimer,
    TimerFired,
)
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author, Feed
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import (
    Drained,
    Effect,
    Event,
    FrameReceived,
    LinkOpened,
    SendFrames,
)
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.wire.frames import (
    Batches,
    Digest,
    FeedRanges,
    Frame,
    Have,
    Lack,
    Want,
)
from testbed.member_list import ManualMemberList, listed

EffectT = TypeVar("EffectT")


def key(number: int) -> AuthorKey:
    """Return a fake identity key. Keys sort in the same order as their numbers."""
    return AuthorKey(bytes([number]) * 32)


def feed_of(number: int, epoch: int = 1) -> FeedId:
    """Return a feed ID with a fake author key, which cannot sign any batches."""
    return FeedId(key(number), epoch)


def author(number: int, epoch: int = 1) -> Author:
    """Return an author with a real key pair that is derived from the number."""
    return Author(_private_key(number), epoch)


def _private_key(number: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32)


LOCAL_KEY = key(100)
MEMBER_ADDRESS = Address("127.0.0.1", 7946)
FEED = author(1).feed


def next_batch(writer: Author, entries: int = 1, size: int = 20) -> Batch:
    """Append a batch to an author's feed. ``size`` is the length of each body."""
    body = bytes(size)
    return writer.compose(
        [
            Entry(order_key=order_key, wall_ms=0, kind="say", body=body)
            for order_key in range(entries)
        ]
    )


def make_batches(
    number: int, count: int, entries: int = 1, size: int = 20
) -> list[Batch]:
    """Return the first ``count`` batches of the author with the given number."""
    writer = author(number)
    return [next_batch(writer, entries, size) for _ in range(count)]


def arrived_live(*batches: Batch) -> BatchesArrived:
    """Return the effect for batches that were broadcast, rather than backfilled."""
    return BatchesArrived(batches, live=frozenset(batch.tip for batch in batches))


def batches_frame(*batches: Batch) -> Batches:
    return Batches(tuple(batch.encoded for batch in batches))


def have(first: int, last: int, *, fresh: bool = False, feed: FeedId = FEED) -> Have:
    return Have(feeds=(FeedRanges.of(feed, ((first, last),)),), fresh=fresh)


def want(first: int, last: int, *, urgent: bool = False, feed: FeedId = FEED) -> Want:
    return Want(feeds=(FeedRanges.of(feed, ((first, last),)),), urgent=urgent)


def lack(first: int, last: int, *, feed: FeedId = FEED) -> Lack:
    return Lack(feeds=(FeedRanges.of(feed, ((first, last),)),))


class _Timer(NamedTuple):
    fires_at: float
    key: Hashable


class ReplicationHarness:
    """
    Drive a ``Replication`` with a fake clock, and record its effects.

    Methods that deliver an event return the effects of that event.

    Attributes:
        core: The state machine under test.
        effects: All effects since the list was last cleared.
        now: The current time. Changing it directly does not fire any timers.
    """

    def __init__(
        self,
        *links: int,
        feeds: Iterable[Feed] = (),
        roster: DeviceRoster | None = None,
        has_log: bool = True,
        **settings: Any,
    ) -> None:
        """Start a node with the given idle links, stored feeds and settings."""
        self.now = 1000.0
        self.member_list = ManualMemberList(LOCAL_KEY)
        self.core = Replication(
            local_key=LOCAL_KEY,
            config=ReplicationConfig(**settings),
            rng=Random(1),
            feeds={feed.id: feed for feed in feeds},
            has_log=has_log,
            members=self.member_list.view,
            roster=roster,
        )
        self.effects: list[Effect] = []
        self._timers: list[_Timer] = []
        self.handle(Started())
        for link in links:
            self.open_link(link)
        self.effects.clear()

    def handle(self, event: Event) -> list[Effect]:
        effects = self.core.handle(event, self.now)
        self.effects += effects
        for effect in effects:
            if isinstance(effect, StartTimer):
                self._timers.append(_Timer(self.now + effect.delay, effect.key))
        return effects

    def open_link(
        self, link: int, *, dialed: bool = True, has_log: bool = True
    ) -> None:
        """Open a link to the peer ``key(link)``, whose inventory matches ours."""
        self.handle(LinkOpened(link, peer=key(link), dialed=dialed, has_log=has_log))
        self.drain(link)
        self.receive(link, Digest(self.core.state.inventory.digest()))

    def update_members(
        self,
        *members: int | AuthorKey,
        is_live: bool = True,
        has_log: bool = True,
        address: Address = MEMBER_ADDRESS,
    ) -> list[Effect]:
        """Report members, given as keys or key numbers, as alive or dead."""
        effects: list[Effect] = []
        for member in members:
            peer = key(member) if isinstance(member, int) else member
            status = Status.ALIVE if is_live else Status.DEAD
            record = listed(peer.hex(), peer, status, address=address, has_log=has_log)
            effects += self.handle(self.member_list.apply(record, now=self.now))
        return effects

    def receive(self, link: int, frame: Frame) -> list[Effect]:
        return self.handle(FrameReceived(link, frame))

    def receive_batches(self, link: int, *batches: Batch) -> list[Effect]:
        return self.receive(link, batches_frame(*batches))

    def receive_singly(self, link: int, *batches: Batch) -> None:
        """Receive each batch in a frame of its own, so that none is part of a run."""
        for batch in batches:
            self.receive_batches(link, batch)

    def drain(self, link: int) -> list[Effect]:
        """
        Report that a link's write buffer has drained, so that the node can send more.
        """
        return self.handle(Drained(link))

    def drain_all(self) -> list[tuple[int, Frame]]:
        """
        Drain every link until nothing is left to send, then clear ``effects``.

        Returns:
            Each frame sent since ``effects`` was last cleared, with its link. Tips and
            timestamps are removed from ``Have`` frames, for comparison with ``have``.
        """
        sent = []
        # Draining a link can append more effects, which this loop then reaches.
        for effect in self.effects:
            if isinstance(effect, SendFrames):
                sent += [(effect.link, _strip_tips(frame)) for frame in effect.frames]
                self.drain(effect.link)
        self.effects.clear()
        return sent

    def advance(self, seconds: float) -> list[Effect]:
        """Advance the clock, firing each timer that expires."""
        end = self.now + seconds
        effects: list[Effect] = []
        while True:
            timer = min(self._timers, key=lambda timer: timer.fires_at)
            if timer.fires_at > end:
                break
            self._timers.remove(timer)
            self.now = max(self.now, timer.fires_at)
            effects += self.handle(TimerFired(timer.key))
        self.now = end
        return effects

    def effects_of(self, cls: type[EffectT]) -> list[EffectT]:
        return [effect for effect in self.effects if isinstance(effect, cls)]

    def frames_sent(self, link: int) -> list[Frame]:
        sends = [send for send in self.effects_of(SendFrames) if send.link == link]
        return [frame for send in sends for frame in send.frames]

    def batches_sent(self, link: int) -> list[Batch]:
        return [
            Batch.parse(encoded)
            for frame in self.frames_sent(link)
            if isinstance(frame, Batches)
            for encoded in frame.batches
        ]


def _strip_tips(frame: Frame) -> Frame:
    if not isinstance(frame, Have):
        return frame
    return replace(
        frame, feeds=tuple(replace(item, tip=b"", order_key=0) for item in frame.feeds)
    )
