"""
All that one node knows of its cluster and has under way, as one value: print it.

The rules are functions on ``MembershipState``, which is at the end of this file.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import InitVar, dataclass, field
from enum import Enum, IntEnum
from random import Random
from typing import Any, Self, TypeVarTuple

from msgspec import Struct
from msgspec import field as part

from gossipchat.effects import Notify, StartTimer, WarningRaised
from gossipchat.membership.broadcasts import Broadcasts
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import Effect
from gossipchat.membership.members import LocalNode, MemberRecord, Members
from gossipchat.membership.pacing import NEVER, Cooldowns, WorkQueue
from gossipchat.membership.serf.coordinates import Coordinates
from gossipchat.membership.serf.state import SerfLayer
from gossipchat.types import (
    Address,
    AuthorKey,
    BoundedDict,
    DurationHistogram,
    NodeName,
)
from gossipchat.wire.memberlist import Alive, Dead, Ping, Suspect

Args = TypeVarTuple("Args")
Rule = Callable[["MembershipState", *Args, float], list[Effect]]
MAX_AWARENESS = 8
"""Periods that a probe may take while this node is slow itself."""


class Callback(Struct, frozen=True):
    """What a timer or a ping is for: ``rule(state, *args, now)`` follows from it."""

    function: Callable[..., list[Effect]]
    args: tuple[object, ...]

    def __repr__(self) -> str:
        return f"{self.function.__name__}{self.args}"


def after(seconds: float, rule: Rule[*Args], *args: *Args) -> StartTimer:
    """Apply *rule* in *seconds*. Nothing cancels that: it may find nothing to do."""
    return StartTimer(Callback(rule, args), seconds)


def on_ack(rule: Rule[*Args], *args: *Args) -> Callback:
    """The purpose of a ping: apply *rule* if it is answered."""
    return Callback(rule, args)


class Check(Struct, eq=False):
    """Pings that are under way to find out whether *name* answers at *address*."""

    name: NodeName
    address: Address
    incarnation: int
    began: float
    pings: int = 0
    answered: bool = False

    @classmethod
    def of(cls, entry: MemberRecord, now: float, **more: Any) -> Self:
        """A check of *entry* as it is known now."""
        return cls(entry.name, entry.address, entry.incarnation, now, **more)


class ProbeRound(Check, kw_only=True):
    """SWIM's probe of one member, which is suspected after *length* seconds."""

    length: float
    seq_no: int = 0
    helpers_asked: bool = False
    nacks_wanted: int = 0
    nacks_heard: int = 0
    next_is_due: bool = False
    """Whether the next round should have begun already."""


class Verification(Check, kw_only=True):
    """What this node, as one of a suspect's quorum, has found out so far."""

    suspected_by: dict[NodeName, None]
    overdue: bool
    """Whether the suspect's time is over, so that nobody else need suspect it."""
    silent_by_tcp: bool = False
    undecided: bool = False
    """Whether the check has had its time without a result, and only pings on slowly."""
    helpers: set[NodeName] = part(default_factory=set)
    """These were asked to ping the suspect for us."""
    pinged: Counter[NodeName] = part(default_factory=Counter)
    """How often we have pinged other members, to see that we are not cut off."""
    reached: set[NodeName] = part(default_factory=set)
    """Those of them that have answered."""
    informed: set[NodeName] = part(default_factory=set)
    """Those that have answered a ping with our suspicion."""


class DeathCheck(Check, kw_only=True):
    """We ping a suspect a last few times before we believe *claim*, that it is dead."""

    claim: Dead
    waits: list[float]
    """Seconds to wait after each ping that is still to be sent."""


class CrashCheck(Check):
    """What we have found out about a member whose process may have ended."""

    nonce: bytes = b""
    """It marks our question to others, and is empty if we only check for another."""
    refused: bool = False
    """Whether our connection was refused."""
    gone: bool = False
    """Whether both pings have had their time, too."""
    askers: dict[AuthorKey, bytes] = part(default_factory=dict)
    """These want to know what we find, each under its nonce."""
    asked: dict[AuthorKey, bool] = part(default_factory=dict)
    """Whom we asked, and whether they have found it gone yet."""


class NameCheckReason(Enum):
    """Why we look whether a name is in use."""

    MEMBER_MOVED = "the name of a member is claimed at another address"
    RIVAL_CLAIM = "our own name is claimed at another address"
    VOTE_LOST = "most members know that rival by our name"
    RECLAIM = "we want our name back"


class NameCheck(Check, kw_only=True):
    """Somebody wants a name by *claim*; we look whether it is in use at *address*."""

    claim: Alive
    wanted: NameCheckReason


class ProbeState(Struct):
    """Whom we probe, and who probes us."""

    round: ProbeRound | None = None
    turns: int = 0
    out_of_turn: NodeName = NodeName("")
    """This member is probed next, whoever's turn it is."""
    relayed: int = 0
    """How many pings for others are under way."""
    predecessor: NodeName | None = None
    """The member before us on the ring has to probe us every other period."""
    predecessor_heard: float = 0.0
    predecessor_missed: int = 0
    acks: deque[tuple[NodeName, float]] = part(default_factory=lambda: deque(maxlen=12))
    """Who answered the last probes directly, and after how many seconds."""
    durations: DurationHistogram = DurationHistogram()
    """How long all answered probes took, for the metrics."""


class PushPullState(Struct):
    """When push/pulls are made, and the digests that say whether they are needed."""

    spared: int = 0
    """How many were left out in a row, because all digests were equal to ours."""
    caught_up: tuple[float, ...] = ()
    """When we made one because gossip had passed over us."""
    second_look: bool = False
    """Whether one more is due in a moment."""
    cached_digest: tuple[bytes, object] = (b"", None)
    """Our digest, and counters that change whenever it may."""
    told: tuple[bytes, float] = (b"", NEVER)
    """The digest that our acks carry, and since when."""
    settled: tuple[bytes, float] = (b"", NEVER)
    """Our digest of a period ago, and since when it has been the same."""


class HealState(Struct):
    """When each step of a heal was last taken, and what is still to be flooded."""

    turns: float = 0.0
    """With each whole one the next of the dead is pinged."""
    began: float = NEVER
    compared: float = NEVER
    raised: float = NEVER
    greeted: Cooldowns = part(default_factory=Cooldowns)
    returned: Cooldowns = part(default_factory=Cooldowns)
    """When dead members were found alive again."""
    names_to_tell: dict[NodeName, AuthorKey | None] = part(default_factory=dict)
    """Who is in the next ``Heal``, and from which link we have that."""
    claims_to_tell: dict[NodeName, AuthorKey | None] = part(default_factory=dict)
    """Who is in the next ``Claims``, and from which link we have that."""
    gathering: bool = False
    """Whether a timer runs that will send both."""


class NameState(Struct):
    """What we know of names that are claimed twice, our own included."""

    checks: dict[tuple[NodeName, Address], NameCheck] = part(default_factory=dict)
    taken: Cooldowns = part(default_factory=Cooldowns)
    """When a check found a name in use, by that name and the claim's address."""
    waiting: BoundedDict[NodeName, tuple[Alive, float]] = part(
        default_factory=BoundedDict
    )
    """Claims of another address, and when they came: tried when that member fails."""
    handshakes: dict[tuple[AuthorKey, Address], Alive] = part(default_factory=dict)
    """These claims wait until TLS shows whether the key is at the address."""
    failed_handshakes: Cooldowns = part(default_factory=Cooldowns)
    rivals: BoundedDict[Address, float] = part(default_factory=BoundedDict)
    """Where else our own name is claimed, and since when we know."""
    silent: Cooldowns = part(default_factory=Cooldowns)
    """When nobody answered to our name at one of those addresses."""
    since: float = NEVER
    """When we last took a name, or came to members who knew another by ours."""
    preferred_name: NodeName | None = None
    """Our own name, while another member has it."""


class Symptoms(Struct):
    """The signs that ``diagnosis`` counts before it warns people."""

    tcp_only: BoundedDict[NodeName, int] = part(default_factory=BoundedDict)
    """How many probes in a row each member has answered over TCP only."""
    unreadable: BoundedDict[str, tuple[int, float]] = part(default_factory=BoundedDict)
    """How many packets of each host were sealed with an unknown key, and since when."""
    other_key: dict[Address, NodeName] = part(default_factory=dict)
    """People were told that these members seal with an unknown key."""
    held_dead: tuple[float, ...] = ()
    """When we last had to refute our own death."""
    unreached: bool = False
    """Whether people were told that others don't seem to reach our address."""
    alone: bool = False
    """Whether people were told that no other member is alive."""


class LeavePhase(IntEnum):
    """Where this node stands between living and gone."""

    STAYING = 0
    SENDING_INTENT = 1
    """Serf's intent is being told."""
    SENDING_LEAVE = 2
    """memberlist's "dead", by our own word, is being told: we no longer deny it."""
    LINGERING = 3
    """We have told it; others pass it on."""
    GONE = 4


@dataclass(slots=True)
class MembershipState:
    """What ``Membership`` is made of; the rules change it in place."""

    local_node: LocalNode
    """Who this node was when it started; ``us`` is what it is now."""
    config: MembershipConfig
    rng: Random
    label: bytes
    budget: InitVar[int]

    local: MemberRecord = field(init=False)
    members: Members = field(init=False)
    last_addresses: BoundedDict[NodeName, tuple[Address, float]] = field(init=False)
    """Where those were who are too long dead to be members, and when they died."""
    links: set[AuthorKey] = field(default_factory=set)
    broadcasts: Broadcasts = field(init=False)
    gossiping: bool = False
    """Whether the timer for the next gossip tick runs."""

    last_seq_no: int = 0
    pings: BoundedDict[int, Check | Callback] = field(init=False)
    """What each ping of ours that may still be answered is for, by its number."""
    health_score: int = 0
    """Lifeguard's local health: the higher, the longer we wait before we suspect."""
    cut_off: bool = False
    """Whether nobody answers us, so that quorum checks spread no suspicions."""
    quorum_checks: dict[NodeName, Verification] = field(default_factory=dict)
    death_checks: dict[NodeName, DeathCheck] = field(default_factory=dict)
    process_checks: dict[NodeName, CrashCheck] = field(default_factory=dict)
    accused_pinged: list[float] = field(default_factory=list)
    """When members were pinged in the last second because others call them dead."""
    lately: Cooldowns = field(default_factory=lambda: Cooldowns(4096))
    """When we last did the things that must not be done too often."""
    warned: Cooldowns = field(default_factory=Cooldowns)

    probing: ProbeState = field(default_factory=ProbeState)
    push_pull: PushPullState = field(default_factory=PushPullState)
    work: WorkQueue = field(default_factory=WorkQueue)
    healing: HealState = field(default_factory=HealState)
    names: NameState = field(default_factory=NameState)
    symptoms: Symptoms = field(default_factory=Symptoms)
    leave_phase: LeavePhase = LeavePhase.STAYING
    coordinates: Coordinates = field(init=False)
    serf: SerfLayer = field(init=False)

    def __post_init__(self, budget: int) -> None:
        self.local = MemberRecord.of(self.local_node)
        self.members = Members(self.local, self.rng)
        self.last_addresses = BoundedDict(self.config.max_members)
        self.broadcasts = Broadcasts(self.config, self.members, budget)
        self.pings = BoundedDict(4096)
        self.coordinates = Coordinates(self.rng)
        self.serf = SerfLayer(self.local_node, self.config)

    @property
    def said_goodbye(self) -> bool:
        """Whether we no longer deny that we are gone."""
        return self.leave_phase >= LeavePhase.SENDING_LEAVE

    def ping(self, name: NodeName, purpose: Check | Callback | None = None) -> Ping:
        """A ping to *name* under a new number, whose ack will serve *purpose*."""
        self.last_seq_no = self.last_seq_no % 0xFFFFFFFF + 1  # 32 bits, as on the wire
        if purpose is not None:
            self.pings.put(self.last_seq_no, purpose)
        return Ping(self.last_seq_no, name, self.local.address, self.local.name)

    def suspicion_of(self, member: MemberRecord | Check) -> Suspect:
        """Our claim that *member* is suspected."""
        return Suspect(member.incarnation, member.name, self.local.name)

    def death_of(self, entry: MemberRecord) -> Dead:
        """Our claim that *entry* is dead; of ourselves it is a goodbye."""
        return Dead(entry.incarnation, entry.name, self.local.name)

    def doubt_ourselves(self, by: int) -> None:
        """Change ``health``. A slow node hears acks late, and would blame others."""
        self.health_score = max(0, min(self.health_score + by, MAX_AWARENESS - 1))

    def warn_once(self, member: NodeName, what: str, kind: str = "") -> list[Effect]:
        """Tell people *what* is wrong with *member*, unless they were told already."""
        is_new = self.warned.allows((member, what))
        return [Notify(WarningRaised(member, what, kind))] if is_new else []
