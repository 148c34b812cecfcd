"""A harness that runs one routing state machine, and builders for its input."""

from collections.abc import Mapping
from hashlib import sha256
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Any, Self, TypeVar

from gossipchat.base.types import Address, AuthorKey, NodeName, relayed_address
from gossipchat.cluster.effects import (
    CloseLink,
    LinkMade,
    Started,
    StartTimer,
    TimerFired,
)
from gossipchat.cluster.membership.events import (
    Member,
    OpenStream,
    SendPacket,
    Status,
    StreamReceived,
    StreamResponseReceived,
)
from gossipchat.cluster.membership.identity import KIND_TAG, MEMBER_KIND, ROUTE_TAG
from gossipchat.cluster.replication.events import Dial, EndLink, LinkEnded, LinkOpened
from gossipchat.cluster.routing.directory import (
    RouteTag,
    address_hash,
    relay_id,
    site_of,
)
from gossipchat.cluster.routing.events import (
    Effect,
    Event,
    PassUp,
    Reachable,
    RoutingFrameReceived,
    SendIfRoom,
)
from gossipchat.cluster.routing.machine import Routing
from gossipchat.cluster.routing.reachability import RELAYED_COUNTER, SITE_COUNTER
from gossipchat.cluster.routing.state import ThisHost
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    ReachabilityReply,
    encode_datagram,
)
from gossipchat.cluster.wire.frames import Keepalive, Routed, RoutingFrame
from gossipchat.cluster.wire.memberlist import NO_NAME, Ack, Ping
from testbed.member_list import ManualMemberList

T = TypeVar("T")

LAN_ADDRESS = Address("192.168.1.10", 7946)
"""The address of the host under test."""

ROUTER = "198.51.100.1"
"""The public address of its router."""

PART = memberlist.encode(Ack(seq_no=7))


def key_of(name: str) -> AuthorKey:
    """Return a key that sorts like the name."""
    return AuthorKey(name.encode().ljust(32, b"\0"))


def name_of(key: AuthorKey) -> str:
    return key.rstrip(b"\0").decode()


def reachable(
    name: str, status: Status = Status.ALIVE, *, has_chat: bool = True
) -> Member:
    """Build a member with a public address."""
    tags = {} if has_chat else {KIND_TAG: MEMBER_KIND}
    digest = sha256(name.encode()).digest()
    address = Address(f"203.0.{digest[0]}.{digest[1]}", 7946)
    return Member(NodeName(name), address, status, 1, key=key_of(name), tags=tags)


def relayed(
    name: str,
    *relays: str,
    lan: Address | None = None,
    router: str = "198.51.100.2",
    status: Status = Status.ALIVE,
) -> Member:
    """Build a member behind NAT. By default, it is not behind our router."""
    ids = tuple(relay_id(key_of(relay)) for relay in relays)
    tag = RouteTag(relays=ids, lan=lan, site=site_of(router)).encode()
    key = key_of(name)
    address = relayed_address(key)
    return Member(NodeName(name), address, status, 1, key=key, tags={ROUTE_TAG: tag})


def serf_agent(name: str) -> Member:
    return Member(NodeName(name), reachable(name).address, Status.ALIVE, 1)


def routed(origin: str, target: str, *parts: bytes, to_relayed: bool = True) -> Routed:
    """
    Build a routed packet.

    It is for the target's relayed address if ``to_relayed`` is true, and for
    ``LAN_ADDRESS`` otherwise.
    """
    address = relayed_address(key_of(target)) if to_relayed else LAN_ADDRESS
    return Routed(
        origin=key_of(origin),
        target=key_of(target),
        serial=1,
        parts=parts or (PART,),
        address_hash=address_hash(address),
    )


class Output(list[Effect]):
    """A list of effects, with methods to pick out the interesting ones."""

    def of(self, kind: type[T]) -> list[T]:
        """Return the effects of one type, including events passed to upper layers."""
        items = [item.event if isinstance(item, PassUp) else item for item in self]
        return [item for item in items if isinstance(item, kind)]

    def dials(self) -> list[str]:
        return [name_of(dial.peer) for dial in self.of(Dial)]


class RoutingHarness:
    """
    Drive a ``Routing`` named "me" with a fake clock, standing in for the overlay.

    Attributes:
        unresponsive: The peers that do not respond to keepalives.
    """

    def __init__(
        self,
        setting: Reachable = Reachable.AUTO,
        counters: Mapping[str, int] | None = None,
        *,
        address: Address = LAN_ADDRESS,
        host: ThisHost | None = None,
    ) -> None:
        self.now = 1000.0
        self.routing = Routing(
            key_of("me"), address, setting, Random(1), counters or {}, host=host
        )
        self.member_list = ManualMemberList(key_of("me"), "me")
        self.routing.follow(self.member_list.view)
        self.unresponsive: set[str] = set()
        self._timers: list[tuple[float, int, Any]] = []
        self._numbers = count(1)
        self._peers: dict[int, str] = {}
        self.handle(Started())

    @classmethod
    def behind_nat(cls, *relays: str) -> Self:
        """Start a relayed node that has links to the given relays."""
        counters = {RELAYED_COUNTER: 1, SITE_COUNTER: site_of(ROUTER)}
        node = cls(Reachable.NO, counters)
        node.learn(*map(reachable, relays))
        node.link(*relays)
        node.advance(1)
        return node

    def handle(self, event: Event) -> Output:
        output = Output(self.routing.handle(event, self.now))
        for effect in list(output):
            match effect:
                case StartTimer(key, delay):
                    heappush(self._timers, (self.now + delay, next(self._numbers), key))
                case PassUp(LinkOpened(peer=peer)):
                    output += self.handle(LinkMade(peer))
                case PassUp(CloseLink(peer, reason)):
                    output += self.handle(EndLink(self.link_to(name_of(peer)), reason))
                case SendIfRoom(link, Keepalive(is_response=False)):
                    if self._peers[link] not in self.unresponsive:
                        self.receive(self._peers[link], Keepalive(is_response=True))
        return output

    def advance(self, seconds: float) -> Output:
        output = Output()
        end = self.now + seconds
        while self._timers and self._timers[0][0] <= end:
            self.now, _, key = heappop(self._timers)
            output += self.handle(TimerFired(key))
        self.now = end
        return output

    def learn(self, *members: Member) -> None:
        for member in members:
            self.handle(self.member_list.apply(member, now=self.now))

    def link(self, *names: str, dialed: bool = True) -> Output:
        output = Output()
        for name in names:
            number = next(self._numbers)
            self._peers[number] = name
            output += self.handle(LinkOpened(number, key_of(name), dialed=dialed))
        return output

    def link_to(self, name: str) -> int:
        return max(number for number, peer in self._peers.items() if peer == name)

    def break_link(self, name: str) -> None:
        self.handle(LinkEnded(self.link_to(name), reason=None))

    def receive(self, name: str, frame: RoutingFrame) -> Output:
        return self.handle(RoutingFrameReceived(key_of(name), frame))

    def send(self, member: Member, *parts: bytes) -> Output:
        return self.handle(SendPacket(member.address, parts or (PART,)))

    def hops(self, output: Output) -> list[str | Address]:
        """Return each destination in order: a frame's peer, or a packet's address."""
        return [
            self._peers[effect.link] if isinstance(effect, SendIfRoom) else effect.to
            for effect in output
            if isinstance(effect, SendIfRoom | SendPacket)
        ]

    def answer_test(
        self,
        request: OpenStream,
        tester: str,
        *,
        connects: bool,
        sees: str = ROUTER,
        is_busy: bool = False,
        is_relayed: bool = False,
        has_relay: bool = True,
    ) -> Output:
        """
        Respond to a request for a reachability test.

        Args:
            request: The request.
            tester: The name of the member that responds.
            connects: Whether its connection to the node arrives.
            sees: The address from which it saw the request come.
            is_busy: Whether it declines to connect.
            is_relayed: Whether it depends on relays itself.
            has_relay: Whether it is then in contact with one.
        """
        assert isinstance(request.message, Ping)
        nonce = request.message.seq_no
        reply = ReachabilityReply(
            sees,
            is_connecting=not is_busy,
            is_relayed=is_relayed,
            has_relay=is_relayed and has_relay,
        )
        payload = encode_datagram(DatagramMessage(key_of(tester), reply))
        output = self.handle(
            StreamResponseReceived(request.stream, Ack(nonce, payload))
        )
        if connects:
            output += self.handle(StreamReceived(1, request.to, Ping(nonce, NO_NAME)))
        return output
