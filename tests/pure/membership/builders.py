"""What the membership tests are not about: a node under a clock of its own, and its
peers."""

from collections.abc import Iterable
from dataclasses import replace
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import TypeVar, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.effects import (
    Count,
    HandlingFailed,
    Notify,
    SendOverLinks,
    Started,
    StartTimer,
    TimerFired,
    Warned,
)
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import (
    Effect,
    Event,
    Member,
    MemberChanged,
    OpenStream,
    PacketReceived,
    Remembered,
    SendPacket,
    Status,
    StreamReceived,
)
from gossipchat.membership.identity import TAG, identity_tag
from gossipchat.membership.machine import Membership
from gossipchat.membership.members import LocalNode
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.memberlist import (
    OUR_VSN,
    Ack,
    Alive,
    Dead,
    Message,
    NodeState,
    Ping,
    PushPull,
    State,
    Suspect,
    UserMessage,
    Vsn,
    decode,
)
from gossipchat.wire.serf import SerfMessage, decode_serf, encode_serf, encode_tags

LAN = MembershipConfig.lan()
ME = NodeName("me")
MY_ADDRESS = Address("10.0.0.1", 7946)
MY_SECRET = Ed25519PrivateKey.from_private_bytes(b"m" * 32)
BOB = NodeName("bob")
EVE = NodeName("eve")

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
    return encode_tags({TAG: proof})


def alive(
    name: str = BOB,
    incarnation: int = 1,
    meta: bytes = b"",
    vsn: Vsn = OUR_VSN,
    address: Address | None = None,
) -> Alive:
    where = address or address_of(name)
    return Alive(incarnation, NodeName(name), where, meta, vsn)


def suspect(name: str = BOB, incarnation: int = 1, by: str = EVE) -> Suspect:
    return Suspect(incarnation, NodeName(name), NodeName(by))


def dead(name: str = BOB, incarnation: int = 1, by: str = EVE) -> Dead:
    return Dead(incarnation, NodeName(name), NodeName(by))


def listed(
    name: str,
    state: State = State.ALIVE,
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


class Driven:
    """
    One node whose timers fire as its clock is advanced; it records its effects.
    """

    def __init__(
        self,
        config: MembershipConfig | None = None,
        me: LocalNode | None = None,
        remembered: tuple[Remembered, ...] = (),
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
        self.effects: list[Effect] = []
        self.membership = Membership(
            me or myself(),
            config or plainly_detecting(),
            Random(seed),
            budget=budget,
            remembered=remembered,
        )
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

    def feed(self, event: Event) -> list[Effect]:
        """What *event* brings about at once."""
        effects = self.membership.handle(event, self.now)
        for effect in effects:
            if isinstance(effect, Notify) and isinstance(
                effect.happening, HandlingFailed
            ):
                raise effect.happening.problem
            if isinstance(effect, StartTimer):
                due = self.now + effect.delay
                heappush(self._timers, (due, next(self._order), effect.key))
        self.effects += effects
        if self._answered:
            for to, message in sent_to(effects):
                if isinstance(message, Ping) and to not in self.silent:
                    payload = self.payloads.get(to)
                    self.hear(Ack(message.seq_no, payload), source=to)
        return effects

    def hear(self, *messages: Message, source: Address | None = None) -> list[Effect]:
        """A packet brings *messages*."""
        where = source or address_of(BOB)
        return self.feed(PacketReceived(where, messages))

    def push(self, *nodes: NodeState, state: bytes = b"") -> list[Effect]:
        """A push/pull brings *nodes*, and Serf's *state*."""
        theirs = PushPull(False, nodes, state)
        return self.feed(StreamReceived("stream", address_of(BOB), theirs))

    def next_sent(self, kind: type[Effected]) -> Effected:
        """Let time pass until such a message is sent."""
        return next(one for _ in range(999) for one in sent(self.fire_next(), kind))

    def advance(self, seconds: float) -> list[Effect]:
        """Let time pass and timers fire; what they bring about."""
        before, end = len(self.effects), self.now + seconds
        while self._timers and self._timers[0][0] <= end + 1e-9:
            self.fire_next()
        self.now = end
        return self.effects[before:]

    def fire_next(self) -> list[Effect]:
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

    def member(self, name: str) -> Member:
        member = self.membership.member(NodeName(name))
        assert member is not None
        return member

    def status(self, name: str) -> Status | None:
        member = self.membership.member(NodeName(name))
        return member.status if member is not None else None

    def incarnation(self, name: str) -> int | None:
        member = self.membership.member(NodeName(name))
        return member.incarnation if member is not None else None


def idle(*members: str, config: MembershipConfig | None = None) -> Driven:
    """A node that has told all its news, and whose pings are answered."""
    node = Driven(quiet(config), answered=True).start(*members)
    node.advance(12)
    node.effects.clear()
    return node


def of_kind(effects: Iterable[Effect], kind: type[Effected]) -> list[Effected]:
    return [effect for effect in effects if isinstance(effect, kind)]


def notified(effects: Iterable[Effect], kind: type[Effected]) -> list[Effected]:
    """The happenings of that kind."""
    told = [effect.happening for effect in of_kind(effects, Notify)]
    return [happening for happening in told if isinstance(happening, kind)]


def changes(effects: Iterable[Effect]) -> list[tuple[str, Status]]:
    return [
        (str(change.member.name), change.member.status)
        for change in notified(effects, MemberChanged)
    ]


def warnings(effects: Iterable[Effect]) -> list[str]:
    return [warned.what for warned in notified(effects, Warned)]


def counted(effects: Iterable[Effect]) -> list[str]:
    return [effect.what for effect in of_kind(effects, Count)]


def sent(
    effects: Iterable[Effect], kind: type[Effected], to: str = ""
) -> list[Effected]:
    """All messages of that kind in all packets, or in those *to* that member."""
    told = (one for at, one in sent_to(effects) if not to or at == address_of(to))
    return [message for message in told if isinstance(message, kind)]


def framed(effects: Iterable[Effect], kind: type[Effected]) -> list[Effected]:
    told = (one.frame for one in of_kind(effects, SendOverLinks))
    return [frame for frame in told if isinstance(frame, kind)]


def pushed(effects: Iterable[Effect]) -> list[tuple[OpenStream, PushPull]]:
    opened = of_kind(effects, OpenStream)
    return [(one, one.message) for one in opened if isinstance(one.message, PushPull)]


def sent_to(effects: Iterable[Effect]) -> list[tuple[Address, Message]]:
    """Each message in each packet, with where it goes."""
    return [
        (packet.to, decode(part))
        for packet in of_kind(effects, SendPacket)
        for part in packet.parts
    ]


def serf_sent(effects: Iterable[Effect], kind: type[Effected]) -> list[Effected]:
    """All of Serf's messages of that kind in all packets."""
    told = [decode_serf(user.body) for user in sent(effects, UserMessage)]
    return [message for message in told if isinstance(message, kind)]


def plainly_detecting(config: MembershipConfig | None = None) -> MembershipConfig:
    """A failure detector with memberlist's rules alone: what many tests are about."""
    return (config or MembershipConfig.lan()).as_memberlist()


def quiet(config: MembershipConfig | None = None) -> MembershipConfig:
    """Without the rarer timers, for tests that count what is sent."""
    day = 86_400.0
    return replace(
        config or plainly_detecting(),
        push_pull_interval=day,
        reconnect_interval=day,
        reap_interval=day,
    )


ALIVE, SUSPECT, DEAD, LEFT = Status
STATES = (State.ALIVE, State.SUSPECT, State.DEAD, State.LEFT)
