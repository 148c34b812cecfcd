"""
The devices of an aging team, and the links between them.

A device runs the real chat and replication state machines and the real storage, with
default settings, in its own data directory. Every start builds a new node from that
directory. Threads, sockets, membership and file transfers are left out, and time is
virtual.
"""

from __future__ import annotations

import shutil
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, TypeVar, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.files import events as files
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.storage.engine.database import connect
from gossipchat.chat.storage.log.local_feed import renew_marker
from gossipchat.chat.storage.startup import StoredState
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import public_key_of
from gossipchat.cluster.effects import Moment
from gossipchat.cluster.log.batch import claimed_author
from gossipchat.cluster.member.members import KnownMembers
from gossipchat.cluster.membership.events import Member
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import FrameReceived, LinkEnded, LinkOpened
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.wire.datagrams import SendDatagram
from gossipchat.cluster.wire.frames import (
    Batches,
    Frame,
    Have,
    encode_frame,
    take_frame,
)
from testbed.inline import InlineMember, InlineNode, InlineReactor, LogPeer
from testbed.member_list import ManualMemberList, listed

T = TypeVar("T")
Node = TypeVar("Node", bound="RunningDevice")

REQUEST_TIMEOUT = 120.0
"""Virtual seconds after which a request is considered to hang."""

LINGER_SECONDS = 6.0
"""Virtual seconds for which a device runs after its person is done. This is longer than
a node waits for a neighbor before it writes its automatic entries."""


class Backup(NamedTuple):
    """A copy of a data directory, and what else the device had at the time."""

    directory: Path
    roster: TeamRoster


@dataclass(eq=False)
class Device:
    """What remains of a device while it is switched off."""

    name: str
    nick: str
    person: PersonId
    private_key: bytes
    directory: Path
    roster: TeamRoster
    """The latest roster that the device has seen."""
    backup: Backup | None = None

    @property
    def identity(self) -> Ed25519PrivateKey:
        return Ed25519PrivateKey.from_private_bytes(self.private_key)

    @property
    def key(self) -> AuthorKey:
        return public_key_of(self.identity)

    @property
    def database(self) -> Path:
        return self.directory / "gossipchat.db"

    def back_up(self) -> None:
        copy = self.directory.with_suffix(".backup")
        shutil.copytree(self.directory, copy)
        self.backup = Backup(directory=copy, roster=self.roster)

    def restore(self, *, is_snapshot: bool) -> None:
        """
        Replace the data directory with a copy of the backup.

        The node cannot tell that a snapshot of its whole disk has been restored.
        """
        assert self.backup is not None
        shutil.rmtree(self.directory)
        shutil.copytree(self.backup.directory, self.directory)
        shutil.rmtree(self.backup.directory)
        if is_snapshot:
            with closing(connect(self.database)) as database:
                renew_marker(database, self.database)
        self.roster = self.backup.roster
        self.backup = None

    def discard(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)
        if self.backup is not None:
            shutil.rmtree(self.backup.directory)


class Client(NamedTuple):
    """A person who is using a running device, which can be their host."""

    nick: str
    view: PersonView
    node: RunningDevice


class RunningDevice(InlineNode):
    """
    One run of a device, from its start until it is switched off.

    Attributes:
        authors: The only authors whose logs reach this node, or None for all authors.
    """

    def __init__(
        self, network: Network, device: Device, authors: frozenset[AuthorKey] | None
    ) -> None:
        self.clock = InlineReactor()
        self.network = network
        self.device = device
        self.authors = authors
        self._rng = Random(network.rng.getrandbits(64))

        device.directory.mkdir(mode=0o700, exist_ok=True)
        member = InlineMember(device.name, device.directory, self.clock)
        member.members = _NoMembers(member)
        cast(Any, member.transport).links = self
        super().__init__(
            member,
            identity=device.identity,
            config=member.settings.config_for(ChatConfig),
            roster=device.roster,
            person=device.person,
        )
        self._open(device.database, self.wall_ms)
        self._start()

    @property
    def wall_ms(self) -> int:
        return self.network.wall_ms

    @property
    def client(self) -> Client:
        return Client(self.device.nick, self.owner, self)

    def learn(self, roster: TeamRoster) -> None:
        """Tell the node about the current roster, as a neighbor would."""
        if roster is not self.roster:
            self.device.roster = roster
            super().learn(roster)

    def send(self, link: int, frames: Iterable[Frame]) -> bool:
        self.network.transmit(self, link, frames)
        return True

    def end(self, link: int, reason: str) -> None:
        raise AssertionError(f"{self.name} closed a link to an honest node: {reason}")

    def _next_epoch(self) -> int:
        return self._rng.getrandbits(64)

    def _make_peer(self, stored: StoredState) -> Any:
        replication = Replication(
            self.key,
            self.member.settings.config_for(ReplicationConfig),
            self._rng,
            feeds=stored.feeds,
            author=self.author,
            members=ManualMemberList(self.key).view,  # It must not dial anyone.
            roster=self.roster,
            received=stored.received,
            history=stored.history,
            learned_floors=stored.learned_floors,
        )
        chat = self._make_chat(stored, replication.log)
        chat.people.local.name_owner(self.device.nick, is_default=True)
        return _PeerWithoutTransfers(replication, chat, lambda: self.wall_ms)


class Network:
    """
    The devices that are running, their links and their common virtual time.

    Attributes:
        wall_ms: The time on every device's wall clock.
    """

    def __init__(self, rng: Random, wall_ms: int) -> None:
        self.rng = rng
        self.wall_ms = wall_ms
        self._nodes: list[RunningDevice] = []
        self._links: dict[int, tuple[RunningDevice, RunningDevice]] = {}
        self._link_numbers = count(1)
        self._in_transit: deque[tuple[RunningDevice, int, Frame]] = deque()

    def start(
        self, device: Device, authors: frozenset[AuthorKey] | None = None
    ) -> RunningDevice:
        return self.add(RunningDevice(self, device, authors))

    def add(self, node: Node) -> Node:
        self._nodes.append(node)
        return node

    def stop(self, node: RunningDevice) -> None:
        """Shut a node down, and check that it has neither failed nor refused data."""
        assert node.peer.replication.inventory.refusals() == [], node.name
        for link, pair in list(self._links.items()):
            if node in pair:
                del self._links[link]
                for end in pair:
                    end.driver.feed(LinkEnded(link, reason="leaving"))
        for counter in ("messages.failed", "effects.failed"):
            assert not node.driver.counts[counter], f"{node.name}: {counter}"
        self.wait(Deferred.fromCoroutine(node.member.close()))
        self._nodes.remove(node)

    def link(self, dialer: RunningDevice, listener: RunningDevice) -> None:
        link = next(self._link_numbers)
        self._links[link] = (dialer, listener)
        for local, remote in ((dialer, listener), (listener, dialer)):
            local.list_member(listed(remote.name, remote.key))
            local.driver.feed(LinkOpened(link, remote.key, dialed=local is dialer))

    def transmit(
        self, sender: RunningDevice, link: int, frames: Iterable[Frame]
    ) -> None:
        for receiver in self._links.get(link, ()):
            if receiver is not sender:
                self._in_transit += [(receiver, link, frame) for frame in frames]

    def run(self, seconds: float) -> None:
        """Deliver frames and fire timers for some virtual time."""
        self.run_until(lambda: False, seconds)

    def wait(self, request: Deferred[T]) -> T:
        """Run until a request is complete, and return its result or raise its error."""
        results: list[T | Failure] = []
        request.addBoth(results.append)
        self.run_until(lambda: bool(results), REQUEST_TIMEOUT)
        assert results, "the request was never completed"
        (result,) = results
        if isinstance(result, Failure):
            result.raiseException()
        return result

    def run_until(self, is_done: Callable[[], bool], seconds: float) -> None:
        """Run until a condition holds, but for no more than some virtual time."""
        self._deliver_frames()
        while seconds > 0 and not is_done():
            step = min([seconds, *map(_time_to_next_timer, self._nodes)])
            seconds -= step
            self.wall_ms += round(step * 1000)
            for node in self._nodes:
                node.clock.advance(step)
            self._deliver_frames()

    def _deliver_frames(self) -> None:
        while self._in_transit:
            receiver, link, sent = self._in_transit.popleft()
            authors = receiver.authors
            passed = sent if authors is None else _limit_to(authors, sent)
            if passed is not None and link in self._links:
                # Decoding applies the wire format's size limits.
                frame = take_frame(bytearray(encode_frame(passed)))
                assert frame is not None
                receiver.driver.feed(FrameReceived(link, frame))


def restart_offline(devices: Iterable[Device], wall_ms: int, seed: int) -> None:
    """
    Start and stop each of some devices, without linking it to another.

    This changes only their data directories, so it can run in another process.
    """
    rng = Random(seed)
    for device in devices:
        network = Network(rng, wall_ms)
        node = network.start(device)
        network.run(LINGER_SECONDS)
        network.stop(node)


class _NoMembers(KnownMembers):
    """Lists no members, because the peer does not run SWIM."""

    def all(self) -> list[Member]:
        return []

    def named(self, name: str) -> Member | None:
        return None

    def with_key(self, key: AuthorKey) -> Member | None:
        return None

    def live_peers(self) -> Iterator[Member]:
        return iter(())

    def lost_peers(self) -> dict[AuthorKey, Member]:
        return {}


class _PeerWithoutTransfers(LogPeer):
    """Leaves each attachment on the device that uploaded it."""

    def handle(self, event: Any, moment: Moment) -> list[Any]:
        return [] if isinstance(event, files.Event) else super().handle(event, moment)

    def _route(self, source: str, effect: Any, moment: Moment) -> list[Any]:
        if isinstance(effect, SendDatagram):
            return []  # This network has only links.
        return super()._route(source, effect, moment)


def _time_to_next_timer(node: RunningDevice) -> float:
    due = min((call.getTime() for call in node.clock.calls), default=float("inf"))
    # The minimum keeps rounding from stopping the clock just short of a timer.
    return max(due - node.clock.seconds(), 0.001)


def _limit_to(authors: frozenset[AuthorKey], frame: Frame) -> Frame | None:
    """Remove the logs of all other authors from a frame."""
    if isinstance(frame, Have):
        feeds = tuple(feed for feed in frame.feeds if feed.author in authors)
        return replace(frame, feeds=feeds) if feeds else None
    if isinstance(frame, Batches):
        batches = tuple(
            batch for batch in frame.batches if claimed_author(batch) in authors
        )
        return replace(frame, batches=batches) if batches else None
    return frame
