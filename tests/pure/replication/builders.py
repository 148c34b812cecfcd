"""
Authors, runs and machines that tests of replication are made of.
"""

from collections.abc import Hashable, Iterable
from random import Random
from typing import TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.effects import MemberNamed, Started, StartTimer, TimerFired
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author, Feed
from gossipchat.log.run import Run
from gossipchat.replication import events as happened
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import Effect, Event, SendFrames
from gossipchat.replication.machine import Replication
from gossipchat.types import Address, AuthorKey, FeedId, NodeName
from gossipchat.wire.frames import Frame, Have, Holding, Runs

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


def say(writer: Author, entries: int = 1, size: int = 20) -> Run:
    """The next run of *writer*."""
    body = bytes(size)
    return writer.compose(
        [Entry(number, 0, (), "say", body) for number in range(entries)]
    )


def some_runs(number: int, count: int, entries: int = 1, size: int = 20) -> list[Run]:
    """The first *count* runs of author *number*."""
    writer = author(number)
    return [say(writer, entries, size) for _ in range(count)]


def member(number: int, reachable: bool = True) -> MemberNamed:
    """The member that has the key *number* lives, or (not *reachable*) does not."""
    return MemberNamed(NodeName(f"n{number}"), key(number), HERE, reachable)


def down(number: int) -> MemberNamed:
    return member(number, reachable=False)


class Machine:
    """A Replication, and all that it has wanted so far."""

    def __init__(
        self,
        config: ReplicationConfig | None = None,
        feeds: dict[FeedId, Feed] | None = None,
    ) -> None:
        self.now = 1000.0
        self.core = Replication(
            ME, config or ReplicationConfig(), Random(1), feeds or {}
        )
        self.effects: list[Effect] = []
        self._timers: list[tuple[float, Hashable]] = []
        self.feed(Started())

    @classmethod
    def linked(cls, *links: int, config: ReplicationConfig | None = None) -> "Machine":
        """One whose links are open and silent."""
        machine = cls(config)
        for link in links:
            machine.open(link)
        machine.effects.clear()
        return machine

    def feed(self, event: Event) -> list[Effect]:
        """What follows from *event*."""
        effects = self.core.handle(event, self.now)
        self.effects += effects
        timers = [one for one in effects if isinstance(one, StartTimer)]
        self._timers += [(self.now + one.delay, one.key) for one in timers]
        return effects

    def all(self, kind: type[Kind]) -> list[Kind]:
        """The effects of that kind, in order."""
        return [effect for effect in self.effects if isinstance(effect, kind)]

    def open(self, link: int, dialled: bool = True) -> None:
        """A link to peer number *link* opens, and takes our digests."""
        self.feed(happened.LinkOpened(link, key(link), dialled))
        self.feed(happened.Drained(link))

    def up(self, *numbers: int) -> list[Effect]:
        """These members are alive."""
        effects: list[Effect] = []
        for number in numbers:
            effects += self.feed(member(number))
        return effects

    def hear(self, link: int, frame: Frame) -> list[Effect]:
        """*frame* comes over *link*."""
        return self.feed(happened.FrameReceived(link, frame))

    def hear_runs(self, link: int, *runs: Run) -> list[Effect]:
        return self.hear(link, Runs(tuple(run.encoded for run in runs)))

    def drain(self, link: int) -> list[Effect]:
        return self.feed(happened.Drained(link))

    def wait(self, seconds: float) -> list[Effect]:
        """What timers bring about in so much time."""
        end, effects = self.now + seconds, []
        while (due := min(self._timers, key=lambda timer: timer[0]))[0] <= end:
            self._timers.remove(due)
            self.now = max(self.now, due[0])
            effects += self.feed(TimerFired(due[1]))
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
        return frames_to(link, self.effects)


def frames_to(link: int, effects: Iterable[Effect]) -> list[Frame]:
    """The frames in *effects* that go over *link*."""
    return [
        frame
        for effect in effects
        if isinstance(effect, SendFrames) and effect.link == link
        for frame in effect.frames
    ]


def bare(frame: Frame) -> Frame:
    """*frame* without the hashes in its holdings."""
    if not isinstance(frame, Have):
        return frame
    holdings = tuple(replace(each, tip=b"") for each in frame.holdings)
    return replace(frame, holdings=holdings)


def runs_in(frames: Iterable[Frame]) -> list[bytes]:
    """The runs in *frames*."""
    return [run for frame in frames if isinstance(frame, Runs) for run in frame.runs]


def holding(feed: FeedId, *bounds: tuple[int, int]) -> Holding:
    return Holding.of(feed, bounds)
