"""
All that one node knows of its cluster and has under way, as one value: print it.

The rules are functions on it, each in the file that one looks for by its name:
``probe``, ``death``, ``heal``, ``gossip``, ``push_pull`` … ``MembershipState`` is at
the end, what its parts keep comes first, in that order.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import InitVar, dataclass, field
from enum import Enum, IntEnum
from random import Random
from typing import Any, Self

from msgspec import Struct
from msgspec import field as part

from gossipchat.membership.broadcasts import Broadcasts
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.diagnosis import Diagnosis
from gossipchat.membership.members import LocalNode, MemberRecord, Members
from gossipchat.membership.pacing import (
    BoundedDict,
    RateLimit,
    RepeatLimit,
    SeenSet,
    WorkQueue,
)
from gossipchat.membership.rtt import RttTimeouts
from gossipchat.membership.serf.coordinates import Coordinates
from gossipchat.membership.serf.state import SerfLayer
from gossipchat.membership.suspicion import LocalHealth
from gossipchat.types import Address, AuthorKey, Durations, NodeName
from gossipchat.wire.memberlist import Alive, Dead, Suspect

NEVER = float("-inf")

# --- probe ----------------------------------------------------------------------------


class ProbeRound(Struct):
    """One member's turn to be probed."""

    seq_no: int
    target: NodeName
    address: Address
    incarnation: int
    started: float
    ends: float
    patient: bool
    """Whether it lasts long enough for helpers that keep memberlist's time."""
    helpers_asked: bool = False
    nacks_wanted: int = 0
    nacks_heard: int = 0
    answered_by_stream: bool = False


class Probing(Struct):
    """Whom we probe, and who probes us."""

    round: ProbeRound | None = None
    overdue: bool = False
    """Whether the next round should have begun while this one runs."""
    out_of_turn: NodeName | None = None
    """Who comes next, whoever's turn it is."""
    turns: int = 0
    relayed: int = 0
    """Pings for others whose time is not over."""
    predecessor: NodeName | None = None
    """The member before us on the ring of names, which has to probe us."""
    predecessor_heard: float = 0.0
    """When it last did."""
    predecessor_missed: int = 0
    """How often in a row it did not."""
    durations: Durations = Durations()
    """From ping to ack, for those who watch this node."""


class RelayedPing(Struct, frozen=True):
    """A ping that we have sent for *asker*, who knows it as *seq_no*."""

    asker: Address
    seq_no: int
    nack: bool


# --- death ----------------------------------------------------------------------------


class Check(Struct, eq=False):
    """
    Pings beside the probes, to find out whether *name* is at *address*.

    Its timers, its pings and its TCP stream refer to the check itself.
    """

    name: NodeName
    address: Address
    incarnation: int
    pings: int = 0
    answered: bool = False
    silent_by_tcp: bool = False

    @classmethod
    def of(cls, entry: MemberRecord, **more: Any) -> Self:
        """A check of *entry* as it is known now."""
        return cls(entry.name, entry.address, entry.incarnation, **more)


class Confirmation(Check, kw_only=True):
    """What this node, one of a suspect's quorum, has found out about it so far."""

    began: float
    overdue: bool
    """Whether the suspicion's time is over, so that nobody else need suspect it."""
    suspected_by: dict[NodeName, None]
    undecided: bool = False
    """Whether it ended without a result; the suspect is only pinged on, slower."""
    helpers: set[NodeName] = part(default_factory=set)
    """Who has been asked to ping it for us."""
    asked: Counter[NodeName] = part(default_factory=Counter)
    """Members beside the suspect that we have pinged, and how often."""
    reached: dict[NodeName, bool] = part(default_factory=dict)
    """Those of them that have answered: they show that we are not cut off ourselves."""


class ConfirmerPing(Struct, frozen=True):
    """A ping to *name*, whose ack shows *confirmation* that we are not cut off."""

    confirmation: Confirmation
    name: NodeName
    told: bool


class DeathCheck(Check, kw_only=True):
    """We ping a suspect a last few times before we believe *claim*, that it is dead."""

    claim: Dead
    waits: list[float]
    """Seconds to wait after each ping that is still to be sent."""


class ProcessTest(Check):
    """What we have found out about a member whose process may be gone."""

    nonce: bytes = b""
    """Of our question to others; empty: we have no hint ourselves, and were asked."""
    gone: bool = False
    """Whether our connection was refused, and both pings had their time."""
    askers: dict[AuthorKey, bytes] = part(default_factory=dict)
    """Who wants to know what we find, with their nonces."""
    asked: dict[AuthorKey, bool] = part(default_factory=dict)
    """Whom we asked, and whether they have found it gone yet."""


# --- push/pull ------------------------------------------------------------------------


class Exchanging(Struct):
    """When push/pulls are made, and what digests tell of their use."""

    spared: int = 0
    """Push/pulls left out in a row, because all digests of late were equal to ours."""
    caught_up: list[float] = part(default_factory=list)
    """When we made one because gossip had passed over us."""
    second_look: bool = False
    """Whether one more is due in a moment."""
    digest: bytes = b""
    """The digest that our acks carry."""
    digest_made: float = NEVER
    """Since when they do."""
    newest_digest: bytes = b""
    newest_digest_of: tuple[int, int, int] | None = None
    """What ``newest_digest`` was made of: it is made anew when this has changed."""
    settled: tuple[bytes, float] = (b"", NEVER)
    """Our digest of a period ago, and since when it has been the same."""


# --- heal -----------------------------------------------------------------------------


class DeadMemberPing(Struct, frozen=True):
    """A ping to a member that is dead to us."""

    name: NodeName
    address: Address
    by_name: bool
    """Whether nobody else there would have answered it."""


class Healing(Struct):
    """What follows after a cut."""

    began: float = NEVER
    """When we last learned that a cut is over."""
    compared: float = NEVER
    """When we, or another, last compared with the other side."""
    raised: float = NEVER
    """When we last raised our incarnation for a heal."""
    greeted: RepeatLimit = part(default_factory=RepeatLimit)
    names_to_tell: dict[NodeName, AuthorKey | None] = part(default_factory=dict)
    """Who is in the next ``Heal``, and from which link we have that."""
    claims_to_tell: dict[NodeName, AuthorKey | None] = part(default_factory=dict)
    """The same for the next ``Claims``."""
    gathering: bool = False
    """Whether a timer runs that will send both."""
    wanted: SeenSet = part(default_factory=SeenSet)
    """Which whole claims we have asked for, and whom."""


# --- this node among the others -------------------------------------------------------


class NameWanted(Enum):
    """Why a name's last address is asked (``names``)."""

    BY_ANOTHER = "a member's name is claimed elsewhere"
    BY_RIVAL = "our own is"
    BY_WINNER = "most hold that one to be us"
    BY_US = "we want our name back"


class NameCheck(Check, kw_only=True):
    """Is the member that *claim* names still at *address*?"""

    wanted: NameWanted
    claim: Alive
    began: float


class Names(Struct):
    """Whose names are looked into, and our own."""

    checks: dict[tuple[NodeName, Address], NameCheck] = part(default_factory=dict)
    answered: BoundedDict[tuple[NodeName, Address], float] = part(
        default_factory=BoundedDict
    )
    """Claims of names whose owners were found alive elsewhere, and when;"""
    waiting: BoundedDict[NodeName, tuple[Alive, float]] = part(
        default_factory=BoundedDict
    )
    """they wait until the owner is not well any more."""
    proofs: dict[tuple[AuthorKey, Address], Alive] = part(default_factory=dict)
    """Claims whose keys are being proven,"""
    unproven: BoundedDict[tuple[AuthorKey, Address], float] = part(
        default_factory=BoundedDict
    )
    """and those that could not be."""
    rivals: BoundedDict[Address, float] = part(default_factory=BoundedDict)
    """Where others have our name, and since when we know."""
    silent: BoundedDict[Address, float] = part(default_factory=BoundedDict)
    """Of these, where nobody answered to it, and when."""
    since: float = NEVER
    """When we last took a name, or came to members who knew another by ours."""
    wanted: NodeName | None = None
    """Our own name, while another member has it."""


class Refuting(Struct):
    """What we need to answer what is said of us."""

    late: RepeatLimit = part(default_factory=RepeatLimit)
    """Who was told that what it says of us is over."""
    held_dead: tuple[float, ...] = ()
    """When others last held us dead, and we refuted it."""


class LeavePhase(IntEnum):
    """Where this node stands between living and gone."""

    STAYING = 0
    LEAVING = 1
    """Serf's intent is being told."""
    SAYING_GOODBYE = 2
    """memberlist's "dead", by our own word, is being told: we no longer deny it."""
    LINGERING = 3
    """We have told it; others pass it on."""
    GONE = 4


# --- all of it ------------------------------------------------------------------------


@dataclass(slots=True)
class MembershipState:
    """What ``Membership`` is made of; the rules change it in place."""

    me: LocalNode
    """Who this node was when it started; ``us`` is what it is."""
    config: MembershipConfig
    chance: Random
    """All randomness comes from here."""
    label: bytes
    """Of the cluster."""
    budget: InitVar[int]
    """Bytes of a packet that are left for parts."""

    us: MemberRecord = field(init=False)
    members: Members = field(init=False)
    broadcasts: Broadcasts = field(init=False)

    last_seq_no: int = 0
    pings: BoundedDict[int, object] = field(default_factory=lambda: BoundedDict(4096))
    """Ours that may be answered, by their numbers, with what an ack will mean."""
    probing: Probing = field(default_factory=Probing)
    rtt: RttTimeouts = field(init=False)
    health: LocalHealth = field(init=False)
    diagnosis: Diagnosis = field(init=False)
    coordinates: Coordinates = field(init=False)

    suspects: dict[NodeName, None] = field(default_factory=dict)
    """In the order in which they were first suspected; some may not be any more."""
    confirmations: dict[NodeName, Confirmation] = field(default_factory=dict)
    process_tests: dict[NodeName, ProcessTest] = field(default_factory=dict)
    death_checks: dict[NodeName, DeathCheck] = field(default_factory=dict)
    returned: BoundedDict[NodeName, float] = field(default_factory=BoundedDict)
    """When dead members were last found alive."""
    asked_lately: RepeatLimit = field(default_factory=RepeatLimit)
    """Members that were pinged because others say that they are dead."""
    asked_now: RateLimit = field(default_factory=RateLimit)
    """How many of them in this second."""

    names: Names = field(default_factory=Names)
    giving_way: list[MemberRecord] = field(default_factory=list)
    """Dead members to be forgotten when the table is full, the longest dead last."""
    giving_way_since: float = NEVER
    """When they were last looked for."""

    gossiping: bool = False
    """Whether gossip ticks."""
    exchanging: Exchanging = field(default_factory=Exchanging)
    work: WorkQueue = field(default_factory=WorkQueue)
    """Push/pulls of others that are being merged, a part at a time."""
    links: dict[AuthorKey, None] = field(default_factory=dict)
    """The peers that we have a link to."""
    forgotten: BoundedDict[NodeName, tuple[Address, float]] = field(init=False)
    """Dead for so long that no list has them: where they were, and since when."""
    untried: list[Address] = field(default_factory=list)
    """Where members of before our start were, until one of them is there."""
    healing: Healing = field(default_factory=Healing)

    cut_off: bool = False
    """Whether nobody answers us, so that we keep our suspicions to ourselves."""
    alone: bool = False
    """Whether people were told that no other member is alive."""
    refuting: Refuting = field(default_factory=Refuting)
    leave_phase: LeavePhase = LeavePhase.STAYING
    warned: SeenSet = field(default_factory=SeenSet)
    """What people were told, and need not be told again."""

    serf: SerfLayer = field(init=False)

    def __post_init__(self, budget: int) -> None:
        me, config = self.me, self.config
        self.us = MemberRecord.of(me)
        self.members = Members(self.us, self.chance)
        self.broadcasts = Broadcasts(config, self.members, budget)
        self.rtt = RttTimeouts(config)
        self.health = LocalHealth(config.max_awareness)
        self.diagnosis = Diagnosis(self.members)
        self.coordinates = Coordinates(self.chance)
        self.forgotten = BoundedDict(config.max_members)
        self.serf = SerfLayer.of(me, config)

    def next_seq_no(self, purpose: object = None) -> int:
        """A number that nothing had before, for a ping whose ack means *purpose*."""
        self.last_seq_no = self.last_seq_no % 0xFFFFFFFF + 1  # 32 bits, as on the wire
        if purpose is not None:
            self.pings.put(self.last_seq_no, purpose)
        return self.last_seq_no

    def suspicion_of(self, entry: MemberRecord) -> Suspect:
        """Our word that *entry* is suspected."""
        return Suspect(entry.incarnation, entry.name, self.us.name)

    def death_of(self, entry: MemberRecord) -> Dead:
        """Our word that *entry* is dead; of ourselves it is a goodbye."""
        return Dead(entry.incarnation, entry.name, self.us.name)

    @property
    def said_goodbye(self) -> bool:
        """Whether we no longer deny that we are gone."""
        return self.leave_phase >= LeavePhase.SAYING_GOODBYE
