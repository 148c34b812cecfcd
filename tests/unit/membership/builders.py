"""What membership's tests are not about: a node under its own clock, and its peers."""

from dataclasses import replace
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Any, TypeVar, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.effects import (
    Count,
    HandlingFailed,
    Notify,
    SendOverLinks,
    Started,
    StartTimer,
    TimerFired,
    WarningRaised,
)
from gossipchat.membership import events
from gossipchat.membership.config import DAY, MembershipConfig
from gossipchat.membership.events import OpenStream, Status
from gossipchat.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.membership.machine import Membership
from gossipchat.membership.members import LocalNode
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire import memberlist
from gossipchat.wire.memberlist import Alive, NodeState, PushPull, UserMessage, Vsn
from gossipchat.wire.serf import SerfMessage, decode_serf, encode_serf, encode_tags
from simulator.baselines import as_memberlist

LAN = MembershipConfig()
PLAIN = as_memberlist(LAN)
"""With memberlist's rules alone: what many tests are about."""
ME, BOB, EVE = map(NodeName, ("me", "bob", "eve"))
ALIVE, SUSPECT, DEAD, LEFT = Status
MY_ADDRESS = Address("10.0.0.1", 7946)
MY_SECRET = Ed25519PrivateKey.from_private_bytes(b"m" * 32)

Effected = TypeVar("Effected")


def key_of(secret: Ed25519PrivateKey) -> AuthorKey:
    return AuthorKey(secret.public_key().public_bytes_raw())


def secret_of(name: str) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(name.encode().ljust(32, b"."))


def myself(heard: int | None = 0) -> LocalNode:
    """Its last life *heard* events and queries up to that time; None: it is new."""
    counters = {} if heard is None else {"event-heard": heard, "query-heard": heard}
    return LocalNode(ME, MY_ADDRESS, key_of(MY_SECRET), {"role": "test"}, counters)


def address_of(name: str) -> Address:
    """Each name's own, the same in all tests."""
    number = sum(name.encode()) * 31 + len(name)
    return Address(f"10.1.{number // 250 % 250}.{number % 250 + 1}", 7946)


def proven(name: str, secret: Ed25519PrivateKey | None = None) -> bytes:
    """The meta of a member with an identity, by default its own."""
    proof = identity_tag(secret or secret_of(name), NodeName(name), b"")
    return encode_tags({IDENTITY_TAG: proof})


def alive(
    name: str = BOB,
    incarnation: int = 1,
    meta: bytes = b"",
    vsn: Vsn = memberlist.OUR_VSN,
    address: Address | None = None,
) -> Alive:
    where = address or address_of(name)
    return Alive(incarnation, NodeName(name), where, meta, vsn)


def suspect(name: str = BOB, incarnation: int = 1, by: str = EVE) -> memberlist.Suspect:
    return memberlist.Suspect(incarnation, NodeName(name), NodeName(by))


def dead(name: str = BOB, incarnation: int = 1, by: str = EVE) -> memberlist.Dead:
    return memberlist.Dead(incarnation, NodeName(name), NodeName(by))


def listed(
    name: str,
    state: memberlist.State = memberlist.State.ALIVE,
    incarnation: int = 1,
    meta: bytes = b"",
    vsn: str = "152255",
) -> NodeState:
    where = MY_ADDRESS if name == ME else address_of(name)
    return NodeState(NodeName(name), where, meta, incarnation, state, versions(vsn))


def versions(digits: str) -> Vsn:
    return cast(Vsn, tuple(map(int, digits)))


def crowd(size: int) -> list[NodeName]:
    return [NodeName(f"n{number}") for number in range(size)]


def serf(message: SerfMessage) -> UserMessage:
    return UserMessage(encode_serf(message))


class Effects(list[events.Effect]):
    """What a node has brought about."""

    def of(self, kind: type[Effected]) -> list[Effected]:
        return [effect for effect in self if isinstance(effect, kind)]

    def notified(self, kind: type[Effected]) -> list[Effected]:
        """The happenings of that kind."""
        told = [effect.event for effect in self.of(Notify)]
        return [happening for happening in told if isinstance(happening, kind)]

    def changes(self) -> list[tuple[str, Status]]:
        members = (change.member for change in self.notified(events.MemberChanged))
        return [(member.name, member.status) for member in members]

    def warnings(self) -> list[str]:
        return [warned.message for warned in self.notified(WarningRaised)]

    def counted(self) -> list[str]:
        return [effect.name for effect in self.of(Count)]

    def sent(self, kind: type[Effected], to: str = "") -> list[Effected]:
        """All messages of that kind in all packets, or in those *to* that member."""
        told = (one for at, one in self.sent_to() if not to or at == address_of(to))
        return [message for message in told if isinstance(message, kind)]

    def framed(self, kind: type[Effected]) -> list[Effected]:
        told = (one.frame for one in self.of(SendOverLinks))
        return [frame for frame in told if isinstance(frame, kind)]

    def pushed(self) -> list[tuple[OpenStream, PushPull]]:
        opened = self.of(OpenStream)
        return [
            (one, one.message) for one in opened if isinstance(one.message, PushPull)
        ]

    def sent_to(self) -> list[tuple[Address, memberlist.Message]]:
        """Each message in each packet, with where it goes."""
        packets = self.of(events.SendPacket)
        return [
            (one.to, memberlist.decode(part)) for one in packets for part in one.parts
        ]

    def serf_sent(self, kind: type[Effected]) -> list[Effected]:
        """All of Serf's messages of that kind in all packets."""
        told = [decode_serf(user.body) for user in self.sent(UserMessage)]
        return [message for message in told if isinstance(message, kind)]


class Driven:
    """One node whose timers fire as its clock is advanced; it records its effects."""

    def __init__(
        self,
        config: MembershipConfig | None = None,
        me: LocalNode | None = None,
        remembered: tuple[events.PersistMember, ...] = (),
        budget: int = 1400,
        seed: int = 0,
        answered: bool = False,
    ) -> None:
        """*answered*: whoever is pinged answers at once."""
        self.now = 100.0
        self._answered = answered
        self.payloads: dict[Address, bytes] = {}
        """What the acks of whoever is pinged there bring along."""
        self.silent: set[Address] = set()
        """Where nobody answers all the same."""
        self.effects = Effects()
        own = me or myself(), config or PLAIN, Random(seed)
        self.membership = Membership(*own, budget=budget, stored_members=remembered)
        self._timers: list[tuple[float, int, object]] = []
        self._order = count()

    def start(self, *members: str) -> "Driven":
        """Started, and told of *members*; what was effected so far is dropped."""
        self.feed(Started())
        self.hear(*(alive(name) for name in members))
        self.effects.clear()
        return self

    def meet(self, *members: str) -> "Driven":
        """The same for *members* with an identity."""
        self.hear(*(alive(name, meta=proven(name)) for name in members))
        self.effects.clear()
        return self

    def feed(self, event: events.Event) -> Effects:
        """What *event* brings about at once."""
        effects = Effects(self.membership.handle(event, self.now))
        for failed in effects.notified(HandlingFailed):
            raise failed.exc
        for timer in effects.of(StartTimer):
            due = self.now + timer.delay
            heappush(self._timers, (due, next(self._order), timer.key))
        self.effects += effects
        for to, message in effects.sent_to() if self._answered else ():
            if isinstance(message, memberlist.Ping) and to not in self.silent:
                self.hear(
                    memberlist.Ack(message.seq_no, self.payloads.get(to)), source=to
                )
        return effects

    def hear(
        self, *messages: memberlist.Message, source: Address | None = None
    ) -> Effects:
        """A packet brings *messages*."""
        where = source or address_of(BOB)
        return self.feed(events.PacketReceived(where, messages))

    def push(self, *nodes: NodeState, state: bytes = b"") -> Effects:
        """A push/pull brings *nodes*, and Serf's *state*."""
        theirs = PushPull(False, nodes, state)
        return self.feed(events.StreamReceived("stream", address_of(BOB), theirs))

    def next_sent(self, kind: type[Effected]) -> Effected:
        """Let time pass until such a message is sent."""
        return next(one for _ in range(999) for one in self.fire_next().sent(kind))

    def advance(self, seconds: float) -> Effects:
        """Let time pass and timers fire; what they bring about."""
        before, end = len(self.effects), self.now + seconds
        while self._timers and self._timers[0][0] <= end + 1e-9:
            self.fire_next()
        self.now = end
        return Effects(self.effects[before:])

    def fire_next(self) -> Effects:
        """Let time pass until one timer fires; what that brings about at once."""
        self.now, _, key = heappop(self._timers)
        return self.feed(TimerFired(key))

    def advance_until(self, name: str, status: Status, limit: float) -> float:
        """Seconds until *name* is *status*."""
        start = self.now
        while self.status(name) is not status and self._timers:
            self.advance(max(0.0, self._timers[0][0] - self.now))
            assert self.now - start <= limit, f"{name} is still {self.status(name)}"
        return self.now - start

    def member(self, name: str) -> events.Member:
        member = self.membership.member(NodeName(name))
        assert member is not None
        return member

    def status(self, name: str) -> Status | None:
        member = self.membership.member(NodeName(name))
        return member.status if member is not None else None

    def status_after(self, seconds: float, name: str = BOB) -> Status | None:
        self.advance(seconds)
        return self.status(name)

    def incarnation(self, name: str) -> int | None:
        member = self.membership.member(NodeName(name))
        return member.incarnation if member is not None else None


def idle(*members: str, config: MembershipConfig | None = None) -> Driven:
    """A node that has told all its news, and whose pings are answered."""
    node = Driven(quiet(config), answered=True).start(*members)
    node.advance(12)
    node.effects.clear()
    return node


def quiet(config: MembershipConfig | None = None, **changed: Any) -> MembershipConfig:
    """Without the rarer timers, for tests that count what is sent."""
    rare = ("push_pull_interval", "reconnect_interval", "reap_interval")
    return replace(config or PLAIN, **dict.fromkeys(rare, cast(Any, DAY)) | changed)
