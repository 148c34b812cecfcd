"""Authors, runs and machines that tests of replication are made of."""

from collections.abc import Hashable, Iterable
from random import Random
from typing import Any, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.effects import MemberIdentified, Started, StartTimer, TimerFired
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author, Feed
from gossipchat.replication import events as happened
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import Effect, Event, SendFrames
from gossipchat.replication.machine import Replication
from gossipchat.types import Address, AuthorKey, FeedId, NodeName
from gossipchat.wire.frames import Batches, FeedRanges, Frame, Have, Want

Kind = TypeVar("Kind")

ME = AuthorKey(bytes([100]) * 32)
HERE = Address("127.0.0.1", 7946)


def key(number: int) -> AuthorKey:
    """Keys that sort as their numbers do; ME is number 100."""
    return AuthorKey(bytes([number]) * 32)


def feed_of(number: int, epoch: int = 1) -> FeedId:
    """A feed nobody can sign for."""
    return FeedId(key(number), epoch)


def author(number: int, epoch: int = 1) -> Author:
    """Somebody who can write."""
    signer = Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32)
    return Author(signer, epoch)


FEED = author(1).feed


def next_batch(writer: Author, entries: int = 1, size: int = 20) -> Batch:
    """The next run of *writer*."""
    return writer.compose([Entry(n, 0, (), "say", bytes(size)) for n in range(entries)])


def make_batches(
    number: int, count: int, entries: int = 1, size: int = 20
) -> list[Batch]:
    """The first *count* runs of author *number*."""
    writer = author(number)
    return [next_batch(writer, entries, size) for _ in range(count)]


class ReplicationHarness:
    """A Replication, and all that it has wanted so far."""

    def __init__(self, *links: int, feeds: Iterable[Feed] = (), **limits: Any) -> None:
        """Its *links* are open and silent."""
        self.now, held = 1000.0, {feed.id: feed for feed in feeds}
        self.core = Replication(ME, ReplicationConfig(**limits), Random(1), held)
        self.effects: list[Effect] = []
        self._timers: list[tuple[float, Hashable]] = []
        self.handle(Started())
        for link in links:
            self.open(link)
        self.effects.clear()

    def handle(self, event: Event) -> list[Effect]:
        """What follows from *event*."""
        effects = self.core.handle(event, self.now)
        self.effects += effects
        timers = [one for one in effects if isinstance(one, StartTimer)]
        self._timers += [(self.now + one.delay, one.key) for one in timers]
        return effects

    def effects_of(self, kind: type[Kind]) -> list[Kind]:
        """The effects of that kind, in order."""
        return [effect for effect in self.effects if isinstance(effect, kind)]

    def open(self, link: int, dialed: bool = True) -> None:
        """A link to peer number *link* opens, and takes our digests."""
        self.handle(happened.LinkOpened(link, key(link), dialed))
        self.handle(happened.Drained(link))

    def up(self, *members: int | AuthorKey, is_live: bool = True) -> list[Effect]:
        """These members, by key or its number, are alive; or no more."""
        keys = [key(who) if isinstance(who, int) else who for who in members]
        named = [MemberIdentified(NodeName("n"), who, HERE, is_live) for who in keys]
        return [effect for event in named for effect in self.handle(event)]

    def receive(self, link: int, frame: Frame) -> list[Effect]:
        """*frame* comes over *link*."""
        return self.handle(happened.FrameReceived(link, frame))

    def receive_batches(self, link: int, *runs: Batch) -> list[Effect]:
        return self.receive(link, Batches(tuple(run.encoded for run in runs)))

    def pushed(self, link: int) -> list[Batch]:
        """All runs that went over *link*."""
        frames = [frame for frame in self.sent(link) if isinstance(frame, Batches)]
        return [Batch.parse(run) for frame in frames for run in frame.batches]

    def drain(self, link: int) -> list[Effect]:
        return self.handle(happened.Drained(link))

    def advance(self, seconds: float) -> list[Effect]:
        """What timers bring about in so much time."""
        end, effects = self.now + seconds, []
        while (due := min(self._timers, key=lambda timer: timer[0]))[0] <= end:
            self._timers.remove(due)
            self.now = max(self.now, due[0])
            effects += self.handle(TimerFired(due[1]))
        self.now = end
        return effects

    def flush(self) -> list[tuple[int, Frame]]:
        """Let all links take what is due: all frames so far, which are forgotten."""
        sent = []
        for effect in self.effects:  # grows meanwhile
            if isinstance(effect, SendFrames):
                sent += [(effect.link, bare(frame)) for frame in effect.frames]
                self.drain(effect.link)
        self.effects.clear()
        return sent

    def sent(self, link: int) -> list[Frame]:
        """All frames that went over *link*."""
        batches = [
            one.frames for one in self.effects_of(SendFrames) if one.link == link
        ]
        return [frame for frames in batches for frame in frames]


def bare(frame: Frame) -> Frame:
    """*frame* without the hashes in its holdings."""
    if not isinstance(frame, Have):
        return frame
    holdings = tuple(replace(each, tip=b"") for each in frame.feeds)
    return replace(frame, feeds=holdings)


def have(first: int, last: int, fresh: bool = False, feed: FeedId = FEED) -> Have:
    return Have((FeedRanges.of(feed, ((first, last),)),), fresh)


def want(first: int, last: int, urgent: bool = False, feed: FeedId = FEED) -> Want:
    return Want(have(first, last, feed=feed).feeds, urgent)
