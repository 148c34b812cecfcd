"""
A team of fake nodes with real replication, chat and stores, but without membership.

The test decides which nodes are linked and when each of them learns of a change to the
roster. Everything runs in the calling thread, on clocks that ``run`` advances.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import combinations, count
from random import Random
from typing import Any

from msgspec import msgpack

from gossipchat.base.containers import batched
from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey
from gossipchat.chat.model.bodies import Say, SendableBody
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.node.services.team.host import DeviceOffer, OfferDevice
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.storage.startup import StoredState
from gossipchat.chat.team.person import OWNER, person_id
from gossipchat.client.connection import JsonObject
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import FrameReceived, LinkEnded, LinkOpened
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    SendDatagram,
    TypingDatagram,
)
from gossipchat.cluster.wire.frames import Batches, Frame
from testbed.inline import LogPeer
from testbed.member_list import ManualMemberList, listed
from testbed.team_builder import TeamBuilder
from tests.fakes import CHAT_CONFIG, FakeNode
from tests.unit.server.api.builders import InMemoryClient

TICK = 0.05
"""Seconds by which the clocks advance between two rounds of delivering frames."""

MAX_RUNS_PER_REQUEST = 10

MAX_FRAMES_PER_TICK = 20_000
"""Number of frames above which the nodes are considered to be in an endless loop."""

STRANGER = AuthorKey(b"s" * 32)
"""The peer that ``InlineTeam.inject`` sends from."""


class TeamNode(FakeNode):
    """
    One device of an ``InlineTeam``. It also acts as its own transport for links.

    Attributes:
        closed_links: The reason for each link that the node has closed.
    """

    def __init__(self, team: InlineTeam, name: str, nick: str | None) -> None:
        self._inline_team = team
        self.closed_links: list[str] = []
        super().__init__(name, nick, config=team.config, team=team.builder)

    @property
    def api(self) -> InMemoryClient:
        """A new client that acts as the node's owner."""
        return InMemoryClient(self)

    def say(self, text: str, room: str = "#lobby") -> str:
        """Send a message as the owner, and return its ID."""
        self.wall_ms += 1
        return str(self.api.call("say", room=room, text=text)["id"])

    def texts(self, room: str = "#lobby") -> list[str]:
        """Return the texts in a room's history."""
        messages = self.api.items_of("history", room=room, limit=1000)
        return [message["text"] for message in messages]

    def restart(self, nick: str | None = None) -> None:
        """Restart the node from its database and roster, without any links."""
        self._inline_team.disconnect(self.name)
        self._nick = nick
        super().restart()

    def send(self, link: int, frames: Iterable[Frame]) -> bool:
        self._inline_team.transmit(self.name, link, frames)
        return True

    def end(self, link: int, reason: str) -> None:
        self.closed_links.append(reason)

    def _send_datagram(self, effect: SendDatagram) -> None:
        """Deliver typing hints to neighbors. Other datagrams are lost."""
        if isinstance(effect.datagram, TypingDatagram):
            for node in self._inline_team.neighbors(self.name):
                if node.key == effect.to:
                    node.driver.feed(DatagramMessage(self.key, effect.datagram))

    def _start(self) -> None:
        self.host_requests.deliver = partial(self._inline_team.deliver, self.name)
        self.driver.add_handlers({SendDatagram: self._send_datagram})
        super()._start()

    @property
    def _host_name(self) -> str:
        return f"{self.name}-host"

    def _next_epoch(self) -> int:
        return next(self._inline_team.epochs)

    def _make_peer(self, stored: StoredState) -> Any:
        team = self._inline_team
        transport: Any = self.member.transport
        transport.links = self
        replication = Replication(
            self.key,
            team.replication_config,
            Random(self.name),
            stored.feeds,
            self.author,
            members=ManualMemberList(self.key).view,  # It must not dial anyone.
            roster=self.roster,
            received=stored.received,
            learned_floors=stored.learned_floors,
        )
        chat = self._make_chat(stored, replication.log)
        if self._nick is None:
            chat.people.local.name_owner("default", is_default=True)
        return LogPeer(replication, chat, self._now_ms)


class InlineTeam:
    """
    The running devices of a team, by name.

    Attributes:
        builder: The keys and statements.
        frame_counts: The number of frames of each type that have been sent.
    """

    def __init__(
        self,
        builder: TeamBuilder,
        config: ChatConfig = CHAT_CONFIG,
        replication_config: ReplicationConfig | None = None,
    ) -> None:
        """Start all devices, and link each of them to all others."""
        self.builder = builder
        self.config = config
        self.replication_config = replication_config or ReplicationConfig(
            push_interval=0
        )
        self.epochs = count(1)
        self.nodes: dict[str, TeamNode] = {}
        self.frame_counts: Counter[type] = Counter()
        self._link_numbers = count(1)
        self._links: dict[int, tuple[str, str]] = {}
        self._in_transit: deque[tuple[str, int, Frame]] = deque()
        for name in builder.identities:
            self.start(name)
        self.connect(*self.nodes)

    def __getitem__(self, name: str) -> TeamNode:
        return self.nodes[name]

    def start(self, name: str, nick: str | None = None) -> TeamNode:
        """Start a device with the team's latest roster and an empty database."""
        self.nodes[name] = TeamNode(self, name, nick)
        return self.nodes[name]

    def ask(self, name: str, do: str, **fields: object) -> JsonObject:
        """Send a request that waits for other nodes, and return the whole response."""
        api = self[name].api
        responses = api.request(1, do, **fields)
        for _ in range(MAX_RUNS_PER_REQUEST):
            if responses:
                break
            self.run()
            responses = api.receive()
        (response,) = responses
        return response

    def connect(self, *names: str) -> None:
        """Link each pair of the devices, and let them exchange their logs."""
        for pair in combinations(sorted(names), 2):
            if pair in self._links.values():
                continue
            link = next(self._link_numbers)
            self._links[link] = pair
            for local, remote in (pair, pair[::-1]):
                key = self.builder.device(remote)
                self[local].list_member(listed(f"{remote}-host", key))
                self[local].driver.feed(LinkOpened(link, key, dialed=local < remote))
        self.run()

    def neighbors(self, name: str) -> list[TeamNode]:
        """Return the devices that have a link to a device."""
        pairs = [pair for pair in self._links.values() if name in pair]
        return [self[end] for pair in pairs for end in pair if end != name]

    def disconnect(self, name: str) -> None:
        """Close all links of a device."""
        for link, pair in list(self._links.items()):
            if name in pair:
                del self._links[link]
                for end in pair:
                    self[end].driver.feed(LinkEnded(link, reason=None))

    def host(self, name: str, *, on: str, to: str | None = None) -> PersonView:
        """
        Add a hosted device to the team, and return its ``PersonView`` on the host.

        The node named ``on`` hosts the device. It belongs to the person named ``to``,
        or else to a new person. All devices learn of the change.
        """
        host = self[on]
        host.web_url = f"https://{on}.example/"
        offers: list[DeviceOffer] = []
        request = OfferDevice(is_for_newcomer=to is None)
        asker = self[to or self.builder.owner]
        asker.host_requests.ask(host.key, request).addCallback(offers.append)
        person = self.builder.person(to) if to else person_id(offers[0].device, OWNER)
        assert host.host is not None
        self.builder.host(name, on=on, to=to, keys=host.host.keys_of(person))
        self.announce(*self.nodes)
        return host.view(person)

    def remove(self, name: str, *, by: str = "anna") -> None:
        """
        Sign a person's removal from the team.

        Only those of the person's entries that the signer's node has received stay
        valid.
        """
        self.builder.remove(name, by=by, view=self[by].roster, tips=self.tips_on(by))

    def tips_on(self, name: str) -> dict[AuthorKey, Any]:
        """Return the last entry that a device has in each feed, grouped by author."""
        replication = self[name].peer.replication
        return {
            key: replication.log.cutoff_tips(key) for key in self[name].roster.devices
        }

    def announce(self, *names: str) -> None:
        """Deliver the team's latest roster to the named devices."""
        roster = self.builder.roster
        for name in names:
            self[name].learn(roster)
        self.run()

    def inject(self, name: str, *batches: Batch, per_frame: int = 1) -> None:
        """Deliver batches to a device over a temporary link."""
        link = next(self._link_numbers)
        driver = self[name].driver
        driver.feed(LinkOpened(link, STRANGER, dialed=False))
        for encoded in batched((batch.encoded for batch in batches), per_frame):
            driver.feed(FrameReceived(link, Batches(encoded)))
        driver.feed(LinkEnded(link, reason=None))
        self.run()

    def thief(self, name: str) -> Author:
        """
        Return an ``Author`` that signs with a device's key, as a thief could. It
        continues the device's feed from its current position.
        """
        original = self[name].author
        thief = Author(self.builder.identities[name], original.feed.epoch)
        thief.next_seq = original.next_seq
        thief.tip = original.tip
        return thief

    async def deliver(
        self, sender: str, host: AuthorKey, payload: bytes
    ) -> bytes | None:
        """Take a host request to a device that the sender is linked to."""
        for name, node in self.nodes.items():
            if (
                node.key == host
                and tuple(sorted((sender, name))) in self._links.values()
            ):
                with suppress(DecodeError):
                    return await node.host_requests.respond(payload)
        return None

    def transmit(self, sender: str, link: int, frames: Iterable[Frame]) -> None:
        for frame in frames:
            self.frame_counts[type(frame)] += 1
            self._in_transit.append((sender, link, frame))

    def run(self, seconds: float = 1.5) -> None:
        """Deliver frames and fire timers, and check that no input has caused a bug."""
        tick = max(TICK, seconds / 200)
        for _ in range(round(seconds / tick)):
            self._deliver_frames()
            for node in self.nodes.values():
                node.wall_ms += round(tick * 1000)
                node.clock.advance(tick)
        self._deliver_frames()
        latest_ms = max(node.wall_ms for node in self.nodes.values())
        for node in self.nodes.values():
            node.wall_ms = latest_ms
            assert not node.driver.counts["messages.failed"]

    def _deliver_frames(self) -> None:
        for _ in range(MAX_FRAMES_PER_TICK):
            if not self._in_transit:
                return
            sender, link, frame = self._in_transit.popleft()
            for name in self._links.get(link, ()):
                if name != sender:
                    self[name].driver.feed(FrameReceived(link, frame))
        raise AssertionError("the nodes never stopped sending frames")


def forge(
    writer: Author, content: str | SendableBody, wall_ms: int, **fields: Any
) -> Batch:
    """Sign a batch with one message in #lobby, without any of a node's checks."""
    body = Say(text=content) if isinstance(content, str) else content
    payload = MessagePayload(body=body, room="#lobby", **fields)
    return forge_entry(writer, EntryKind.MESSAGE, msgpack.encode(payload), wall_ms)


def forge_entry(writer: Author, kind: EntryKind, body: bytes, wall_ms: int) -> Batch:
    """Sign a batch with one arbitrary entry."""
    order_key = (wall_ms << 16) + writer.next_seq
    entry = Entry(order_key=order_key, wall_ms=wall_ms, kind=kind, body=body)
    return writer.compose([entry])
