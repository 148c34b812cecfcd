"""A harness that runs one membership state machine, and builders for its input."""

from dataclasses import replace
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Any, Self, TypeVar, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.cluster.effects import (
    Count,
    HandlingFailed,
    LinkMade,
    Notify,
    SendOverLinks,
    Stalled,
    Started,
    StartTimer,
    TimerFired,
    WarningRaised,
)
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import DAY, MembershipConfig
from gossipchat.cluster.membership.core.members import LocalNode
from gossipchat.cluster.membership.core.state import GUARD_SEQ_NO
from gossipchat.cluster.membership.events import OpenStream, Status
from gossipchat.cluster.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.frames import (
    ClaimKind,
    Claims,
    MembershipFrame,
    ShortClaim,
)
from gossipchat.cluster.wire.memberlist import (
    Alive,
    NodeState,
    PushPull,
    UserMessage,
    Vsn,
)
from gossipchat.cluster.wire.serf import (
    SerfMessage,
    decode_serf,
    encode_serf,
    encode_tags,
)

LAN_CONFIG = MembershipConfig()

ME = NodeName("me")
"""The name of the node under test."""
BOB = NodeName("bob")
EVE = NodeName("eve")

MY_ADDRESS = Address("10.0.0.1", 7946)
MY_PRIVATE_KEY = Ed25519PrivateKey.from_private_bytes(b"m" * 32)
MY_KEY = AuthorKey(MY_PRIVATE_KEY.public_key().public_bytes_raw())
MY_TAGS = {"role": "test"}

T = TypeVar("T")


def quiet_config(
    base: MembershipConfig = LAN_CONFIG, **overrides: Any
) -> MembershipConfig:
    """Turn off periodic push/pulls, reconnects and reaping, to keep traffic simple."""
    quiet = replace(
        base, push_pull_interval=DAY, reconnect_interval=DAY, reap_interval=DAY
    )
    return replace(quiet, **overrides)


def private_key_of(name: str) -> Ed25519PrivateKey:
    """Derive a deterministic private key from a member's name."""
    return Ed25519PrivateKey.from_private_bytes(name.encode().ljust(32, b"."))


def key_of(name: str) -> AuthorKey:
    """Return the public key that corresponds to ``private_key_of(name)``."""
    return AuthorKey(private_key_of(name).public_key().public_bytes_raw())


def address_of(name: str) -> Address:
    """Derive a deterministic address from a member's name."""
    number = sum(name.encode()) * 31 + len(name)
    return Address(f"10.1.{number // 250 % 250}.{number % 250 + 1}", 7946)


def signed_meta(name: str, private_key: Ed25519PrivateKey | None = None) -> bytes:
    """Build metadata with a valid identity tag, by default for the member's own key."""
    tag = identity_tag(private_key or private_key_of(name), NodeName(name), b"")
    return encode_tags({IDENTITY_TAG: tag})


def numbered_names(size: int) -> list[NodeName]:
    """Return the names n0, n1, n2 and so on."""
    return [NodeName(f"n{number}") for number in range(size)]


def versions(digits: str) -> Vsn:
    """
    Parse six digits as a ``Vsn``.

    They are the minimum, maximum and current versions of memberlist's protocol,
    followed by the same three for Serf's.
    """
    return cast(Vsn, tuple(map(int, digits)))


def local_node(last_seen_ltime: int | None = 0) -> LocalNode:
    """
    Describe the node under test.

    Args:
        last_seen_ltime: The Lamport time of the newest user event and query that the
            node saw before it restarted, or None if it has never run before.
    """
    counters = {}
    if last_seen_ltime is not None:
        counters = {"event-heard": last_seen_ltime, "query-heard": last_seen_ltime}
    return LocalNode(ME, MY_ADDRESS, MY_KEY, tags=dict(MY_TAGS), counters=counters)


def alive(
    name: str,
    incarnation: int = 1,
    meta: bytes = b"",
    vsn: Vsn = memberlist.OUR_VSN,
    address: Address | None = None,
) -> Alive:
    """Build an alive message. Without ``meta``, the member looks like a Serf agent."""
    return Alive(
        incarnation=incarnation,
        node=NodeName(name),
        address=address or address_of(name),
        meta=meta,
        vsn=vsn,
    )


def signed_alive(name: str, incarnation: int = 1) -> Alive:
    """Build an alive message for a gossipchat node, which has an identity tag."""
    return alive(name, incarnation, meta=signed_meta(name))


def suspect(name: str, incarnation: int = 1, by: str = EVE) -> memberlist.Suspect:
    return memberlist.Suspect(incarnation, node=NodeName(name), by=NodeName(by))


def dead(name: str, incarnation: int = 1, by: str = EVE) -> memberlist.Dead:
    """Build a dead message. If ``by`` is the member itself, it is a leave message."""
    return memberlist.Dead(incarnation, node=NodeName(name), by=NodeName(by))


def short_claims(
    kind: ClaimKind, *names: str, incarnation: int = 1, by: str = EVE
) -> Claims:
    """Build a frame that accuses each of the given members."""
    claims = (
        ShortClaim(kind, NodeName(name), incarnation, by=NodeName(by)) for name in names
    )
    return Claims(short_claims=tuple(claims))


def listed(
    name: str,
    state: memberlist.State = memberlist.State.ALIVE,
    incarnation: int = 1,
    meta: bytes = b"",
    vsn: str = "152255",
) -> NodeState:
    """Build one member's entry for the member list in a push/pull."""
    return NodeState(
        name=NodeName(name),
        address=MY_ADDRESS if name == ME else address_of(name),
        meta=meta,
        incarnation=incarnation,
        state=state,
        vsn=versions(vsn),
    )


def stored(name: str, left: bool = False) -> events.PersistMember:
    """Build the record of a member that was on disk when the node started."""
    return events.PersistMember(NodeName(name), address_of(name), left=left)


def serf(message: SerfMessage) -> UserMessage:
    """Wrap a Serf message in a memberlist user message."""
    return UserMessage(encode_serf(message))


class Effects(list[events.Effect]):
    """A list of effects, with helper methods for filtering them in assertions."""

    def of(self, kind: type[T]) -> list[T]:
        """Return the effects of the given type."""
        return [effect for effect in self if isinstance(effect, kind)]

    def notified(self, kind: type[T]) -> list[T]:
        """Return the notifications of the given type."""
        notifications = [effect.event for effect in self.of(Notify)]
        reported = [
            each
            for event in notifications
            for each in (
                event.changes if isinstance(event, MembersChanged) else [event]
            )
        ]
        return [event for event in reported if isinstance(event, kind)]

    def forgotten(self) -> list[str]:
        """Return the names that were removed from the member list."""
        return [change.name for change in self.notified(events.MemberForgotten)]

    def status_changes(self) -> list[tuple[str, Status]]:
        """Return the name and new status from each ``MemberChanged`` notification."""
        changes = self.notified(events.MemberChanged)
        return [(change.member.name, change.member.status) for change in changes]

    def warnings(self) -> list[str]:
        """Return the text of each warning that was raised."""
        return [warning.message for warning in self.notified(WarningRaised)]

    def counters(self) -> list[str]:
        """Return the name of each counter that was incremented."""
        return [effect.name for effect in self.of(Count)]

    def all_sent(self) -> list[tuple[Address, memberlist.Message]]:
        """Return every message that was sent over UDP, with its destination."""
        return [
            (packet.to, memberlist.decode(part))
            for packet in self.of(events.SendPacket)
            for part in packet.parts
        ]

    def destinations(self) -> list[Address]:
        """Return the destination of every message that was sent over UDP."""
        return [address for address, _ in self.all_sent()]

    def sent(self, kind: type[T], to: str | None = None) -> list[T]:
        """
        Return the UDP messages of a type, optionally only those to one member.

        Pings that only name the recipient of gossip are left out.
        """
        return [
            message
            for address, message in self.all_sent()
            if isinstance(message, kind) and (to is None or address == address_of(to))
            if not (
                isinstance(message, memberlist.Ping) and message.seq_no == GUARD_SEQ_NO
            )
        ]

    def serf_sent(self, kind: type[T]) -> list[T]:
        """Return the Serf messages of the given type that were sent over UDP."""
        messages = [decode_serf(wrapper.body) for wrapper in self.sent(UserMessage)]
        return [message for message in messages if isinstance(message, kind)]

    def frames(self, kind: type[T]) -> list[T]:
        """Return the frames of the given type that were sent over links."""
        frames = [effect.frame for effect in self.of(SendOverLinks)]
        return [frame for frame in frames if isinstance(frame, kind)]

    def flooded(self, to: str) -> list[tuple[ClaimKind, str, int]]:
        """Return the kind, name and incarnation of each short claim sent to a peer."""
        return [
            (claim.kind, claim.name, claim.incarnation)
            for effect in self.of(SendOverLinks)
            if key_of(to) in effect.to and isinstance(effect.frame, Claims)
            for claim in effect.frame.short_claims
        ]

    def push_pulls(self) -> list[tuple[OpenStream, PushPull]]:
        """Return the stream and the request of each push/pull that was started."""
        return [
            (opened, opened.message)
            for opened in self.of(OpenStream)
            if isinstance(opened.message, PushPull)
        ]


class Harness:
    """
    One membership state machine with a fake clock, which records all of its effects.

    Args:
        config: The membership settings.
        local: The description of the node. The default is ``local_node()``.
        stored_members: The members that were on disk at startup.
        budget: The bytes available for messages in a packet.
        seed: The seed for the node's random number generator.
        auto_ack: Whether the node's UDP pings are acked immediately.
        roster: The roster of the node's team, if it is in one.
    """

    def __init__(
        self,
        config: MembershipConfig = LAN_CONFIG,
        *,
        local: LocalNode | None = None,
        stored_members: tuple[events.PersistMember, ...] = (),
        budget: int = 1400,
        seed: int = 0,
        auto_ack: bool = False,
        roster: TeamRoster | None = None,
    ) -> None:
        self.now = 100.0
        self.effects = Effects()
        self.ack_payloads: dict[Address, bytes] = {}
        """The payload to include in the automatic acks from each address."""
        self.unresponsive: set[Address] = set()
        """The addresses that do not ack, even if ``auto_ack`` is set."""
        self.membership = Membership(
            local or local_node(),
            config,
            Random(seed),
            budget=budget,
            stored_members=stored_members,
            roster=roster,
        )
        self._auto_ack = auto_ack
        self._timers: list[tuple[float, int, object]] = []
        self._timer_ids = count()

    def start(self, *agents: str, synced: bool = True) -> Self:
        """
        Start the node, introduce some Serf agents and clear the recorded effects.

        Args:
            *agents: The names of the agents.
            synced: Whether the node acts as if it has had its first push/pull, with an
                agent that had seen no events or queries.
        """
        self.handle(Started())
        if synced:
            serf_layer = self.membership.state.serf
            serf_layer.events.sync(cutoff=0)
            serf_layer.queries.sync(cutoff=0)
            serf_layer.has_synced_with_agent = True
        self.receive(*(alive(name) for name in agents))
        self.effects.clear()
        return self

    def add_nodes(self, *names: str) -> Self:
        """Introduce some gossipchat nodes and clear the recorded effects."""
        self.receive(*(signed_alive(name) for name in names))
        self.effects.clear()
        return self

    def link_to(self, *names: str) -> Self:
        """Open links to some members and clear the recorded effects."""
        for name in names:
            self.handle(LinkMade(key_of(name)))
        self.effects.clear()
        return self

    def handle(self, event: events.Event) -> Effects:
        """Deliver an event to the node, and return its immediate effects."""
        effects = Effects(self.membership.handle(event, self.now))
        for failure in effects.notified(HandlingFailed):
            raise failure.exc
        for timer in effects.of(StartTimer):
            due = self.now + timer.delay
            heappush(self._timers, (due, next(self._timer_ids), timer.key))
        self.effects += effects
        if self._auto_ack:
            self._ack_pings(effects)
        return effects

    def receive(
        self, *messages: memberlist.Message, source: Address | None = None
    ) -> Effects:
        """Deliver messages in a single packet, which by default comes from Bob."""
        return self.handle(events.PacketReceived(source or address_of(BOB), messages))

    def receive_push_pull(self, *nodes: NodeState, user_state: bytes = b"") -> Effects:
        """Deliver a push/pull request from Bob."""
        request = PushPull(join=False, nodes=nodes, user_state=user_state)
        return self.handle(events.StreamReceived("stream", address_of(BOB), request))

    def receive_frame(self, peer: AuthorKey, frame: MembershipFrame) -> Effects:
        """Deliver a frame over the link from a peer."""
        return self.handle(events.MembershipFrameReceived(peer, frame))

    def advance(self, seconds: float) -> Effects:
        """Advance the clock, and return the effects of the timers that fire."""
        first = len(self.effects)
        end = self.now + seconds
        while self._timers and self._timers[0][0] <= end + 1e-9:
            self.fire_next_timer()
        self.now = end
        return Effects(self.effects[first:])

    def stall(self, seconds: float) -> Effects:
        """Let time pass without firing any timers, and then report the stall."""
        self.now += seconds
        return self.handle(Stalled(seconds))

    def fire_next_timer(self) -> Effects:
        """Advance the clock to the next timer, and return its immediate effects."""
        due, _, key = heappop(self._timers)
        self.now = max(self.now, due)
        return self.handle(TimerFired(key))

    def advance_until_sent(self, kind: type[T]) -> T:
        """Advance the clock until a message of this type is sent, and return it."""
        for _ in range(999):
            messages = self.fire_next_timer().sent(kind)
            if messages:
                return messages[0]
        raise AssertionError(f"the node never sent a {kind.__name__}")

    def advance_until(self, name: str, status: Status, limit: float) -> float:
        """Advance the clock until a member has a status. Return the elapsed time."""
        start = self.now
        while self.status(name) is not status and self._timers:
            self.advance(max(0.0, self._timers[0][0] - self.now))
            assert self.now - start <= limit, f"{name} is still {self.status(name)}"
        return self.now - start

    def member(self, name: str) -> events.Member:
        """Return a member, which must be known."""
        member = self.membership.member(NodeName(name))
        assert member is not None
        return member

    def status(self, name: str) -> Status | None:
        """Return a member's status, or None if the member is unknown."""
        member = self.membership.member(NodeName(name))
        return member.status if member is not None else None

    def status_after(self, seconds: float, name: str) -> Status | None:
        """Advance the clock, then return a member's status."""
        self.advance(seconds)
        return self.status(name)

    def incarnation(self, name: str) -> int | None:
        """Return a member's incarnation, or None if the member is unknown."""
        member = self.membership.member(NodeName(name))
        return member.incarnation if member is not None else None

    def _ack_pings(self, effects: Effects) -> None:
        for address, message in effects.all_sent():
            if (
                isinstance(message, memberlist.Ping)
                and address not in self.unresponsive
            ):
                ack = memberlist.Ack(message.seq_no, self.ack_payloads.get(address))
                self.receive(ack, source=address)


def idle_node(*agents: str, config: MembershipConfig = LAN_CONFIG) -> Harness:
    """Start a node whose pings are acked, and wait until it has nothing to gossip."""
    node = Harness(quiet_config(config), auto_ack=True).start(*agents)
    node.advance(12)
    node.effects.clear()
    return node
