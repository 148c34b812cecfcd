"""
The complete state of the membership state machine.

``MembershipState``, at the end of the module, holds everything that a node knows about
its cluster and every check that it has in progress. The other modules of this package
consist mostly of functions that update it. Print it when debugging.
"""

from collections import deque
from collections.abc import Callable, Container
from dataclasses import InitVar, dataclass, field
from enum import Enum, IntEnum, auto
from math import inf
from random import Random
from typing import TypeVarTuple

import msgspec
from msgspec import Struct

from gossipchat.base.containers import BoundedDict
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.base.usage import DurationHistogram
from gossipchat.base.warnings import MEMBER_IGNORED, WarningKind
from gossipchat.cluster.effects import Notify, StartTimer, WarningRaised
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.broadcasts import Broadcasts
from gossipchat.cluster.membership.core.coordinates import Coordinates
from gossipchat.cluster.membership.core.heal_phases import HEAL_DURATION, HealProgress
from gossipchat.cluster.membership.core.members import (
    DeadMember,
    LocalNode,
    MemberRecord,
    Members,
)
from gossipchat.cluster.membership.core.packet_loss import PacketLoss
from gossipchat.cluster.membership.core.serf_state import SerfLayer
from gossipchat.cluster.membership.core.splits import Splits
from gossipchat.cluster.membership.core.workload import (
    NEVER,
    Cooldowns,
    Pace,
    WorkQueue,
)
from gossipchat.cluster.membership.events import Effect
from gossipchat.cluster.membership.remembered import MAX_DEPARTED
from gossipchat.cluster.wire.frames import Claims, ShortClaim
from gossipchat.cluster.wire.memberlist import (
    NO_NAME,
    Alive,
    Dead,
    Ping,
    PushPull,
    State,
    Suspect,
    UserMessage,
    encode,
)

Args = TypeVarTuple("Args")
Handler = Callable[["MembershipState", *Args, float], list[Effect]]

FloodItem = ShortClaim | Alive | UserMessage
"""A claim or a Serf intent, in the form in which it travels over links."""

MAX_FLOOD_QUEUE = 4096
"""Maximum number of claims that wait to be sent over the links. Push/pulls repair the
loss of any others."""

MAX_DOUBTFUL_MEMBERS = 64
"""Maximum number of members that wait for a background probe."""

GROUP_SIZE = 5
"""Smallest number of members that count as a group that failed together, as in a
partition. The group corroborates each suspicion, so only the accuser verifies it, and
with fewer indirect pings."""

GROUP_SHARE = 0.01
"""Share of the live members that such a group must also have to change how failures
are detected. Among thousands, a handful of unrelated failures is ordinary."""

LONG_STALL = 10.0
"""Seconds for which a process must have been stopped to distrust its whole member list,
and to start a push/pull when it resumes."""

BACKLOG_PERIOD = 4.0
"""Seconds after a pause during which input may date from that pause. A host that was
asleep gets it only with TCP's next retransmission."""

STALE_LIST_PERIOD = 30.0
"""Seconds after a long stall during which this node distrusts its own member list."""

DETECTION_PERIOD = 10.0
"""Seconds after a death during which the rest of a partition may yet be detected."""

QUIET_PERIOD = 1.5
"""Seconds for which a large heal, a congested relay or a backlog interrupts failure
detection."""

MAX_HEALTH_SCORE = 7
"""Worst local health score. At this score, a probe takes eight times as long."""

MAX_EARLY_CLAIMS = 256
"""Maximum number of alive messages saved from devices that are not on the roster
yet."""

MAX_PENDING_PINGS = 4096
"""Maximum number of unanswered pings for which a late ack is still recognized."""

MAX_COOLDOWNS = 4096
"""Maximum number of rate-limited actions whose last occurrence is remembered."""

GUARD_SEQ_NO = 0xFFFFFFFF
"""The sequence number of a ping that only names its packet's recipient, and whose ack
is ignored. It is the largest that the wire format allows."""

MAX_SEQ_NO = GUARD_SEQ_NO - 1
"""Largest sequence number of any other ping."""

RECENT_ACK_COUNT = 12
"""Number of recent acks whose senders and round-trip times are remembered."""


class Callback(Struct, frozen=True):
    """
    A deferred call to ``function(state, *args, now)``, triggered by a timer or an ack.

    Unlike a closure, a callback can be compared and printed in a simulator trace.
    """

    function: Callable[..., list[Effect]]
    args: tuple[object, ...]

    def __repr__(self) -> str:
        """Format the callback like a function call."""
        return f"{self.function.__name__}{self.args}"


def after(seconds: float, function: Handler[*Args], *args: *Args) -> StartTimer:
    """
    Return an effect that calls ``function(state, *args, now)`` after a delay.

    Timers cannot be canceled, so the function must check that it is still needed.
    """
    return StartTimer(key=Callback(function=function, args=args), delay=seconds)


def on_ack(function: Handler[*Args], *args: *Args) -> Callback:
    """Return a callback for ``MembershipState.ping`` that runs if the ping is acked."""
    return Callback(function=function, args=args)


class Check(Struct, eq=False):
    """A series of pings that tests whether a member responds at an address."""

    name: NodeName
    address: Address
    incarnation: int
    started_at: float
    pings: int = 0
    """Number of attempts so far."""
    answered: bool = False

    def is_known_to(self, member: MemberRecord) -> bool:
        """
        Return whether ``member`` can ping the target of this check.

        A Serf agent cannot ping a target that is reached through a relay.
        """
        return member.key is not None or not self.address.is_relayed


class ProbeRound(Check, kw_only=True):
    """One SWIM probe: a direct ping, followed by indirect and TCP pings if needed."""

    duration: float
    """Seconds from the first ping until the target is suspected."""
    seq_no: int = 0
    has_target_acked: bool = False
    """Whether the target's own ack to any of the pings has arrived over UDP."""
    is_extended: bool = False
    """Whether the indirect pings were repeated because this node stalled."""
    nacks_expected: int = 0
    nacks_received: int = 0
    next_is_due: bool = False
    """Whether the next probe is waiting for this one to finish."""
    is_target_overloaded: bool = False
    """Whether the target's ack over TCP said that it has a backlog of datagrams."""


class ProbePing(Struct, frozen=True, kw_only=True):
    """One of the pings that a probe has sent to its target over UDP."""

    probe: ProbeRound
    number: int
    """The number of pings that the probe had sent before this one."""
    sent_at: float


class Measurement(Check, kw_only=True):
    """Pings that measure a member's round-trip time (see ``round_trips``)."""

    unconfirmed_rtt: float | None
    """An unexpectedly slow sample that this measurement is meant to confirm."""


class PathCheck(Check, kw_only=True):
    """Pings that test the direct path to a member (see ``detours``)."""

    member: MemberRecord


class HelperPing(Struct, frozen=True, kw_only=True):
    """A ping that one helper was asked to send on this node's behalf."""

    name: NodeName
    helper: MemberRecord
    seq_no: int
    """The sequence number of this node's own ping, which the helper's ack answers."""


class Verification(Check, kw_only=True):
    """This node's progress in verifying a suspicion (see ``verification``)."""

    window: float
    """Seconds that the attempts must have waited, in total, before a verdict."""
    interval: float
    """Seconds between attempts."""
    last_search: int
    """The number of the last attempt that asks every member for help."""
    accusers: dict[NodeName, None]
    """The members that suspect the target, as an ordered set."""
    is_corroborated: bool
    """Whether a verdict needs no second accuser, because the suspicion has timed out,
    was followed by a report of death, or is one of many."""
    waited: float = 0.0
    """The sum of the delays after each attempt. Unlike the time on the clock, this does
    not include stalls."""
    tcp_failed: bool = False
    tcp_repeated: bool = False
    """Whether the TCP ping was repeated because this node stalled."""
    is_spread: bool = False
    """Whether this node has told the cluster of its own suspicion."""
    helpers: set[NodeName] = msgspec.field(default_factory=set)
    """The members that have already been asked to ping the suspect."""
    reached: set[NodeName] = msgspec.field(default_factory=set)
    """The other members that have acked a ping that tests our own connectivity."""


class PauseCheck(Check):
    """A TCP ping that tests whether a suspected Serf agent is paused."""


class DeathCheck(Check, kw_only=True):
    """The last few pings to a suspect before this node accepts that it is dead."""

    claim: Dead
    delays: list[float]
    """Seconds to wait after each of the remaining pings."""


class CrashCheck(Check, kw_only=True):
    """This node's progress in confirming that a member's process has exited."""

    window: float
    """Seconds to wait for an ack or a refused connection."""
    nonce: bytes = b""
    """Identifies our request to the witnesses. It is empty if this node is only acting
    as a witness for another node."""
    refused: bool = False
    """Whether the member's host refused our TCP connection."""
    gone: bool = False
    """Whether the connection was refused and both UDP pings have also timed out."""
    requesters: dict[AuthorKey, bytes] = msgspec.field(default_factory=dict)
    """The peers that are waiting for our result, and the nonce that each one sent."""
    witness_timeout: float = 0.0
    """Seconds after the window for which the slowest witness may take to respond."""
    witnesses: dict[AuthorKey, bool] = msgspec.field(default_factory=dict)
    """The peers that we asked, and whether each one has confirmed the crash yet."""


class NameCheckReason(Enum):
    """The reason for checking whether a name is in use at an address."""

    MEMBER_MOVED = auto()
    """Another member's name was claimed at a new address."""
    RIVAL_CLAIM = auto()
    """Our own name was claimed at a different address."""
    VOTE_LOST = auto()
    """The cluster voted that our name belongs to a rival."""
    RECLAIM = auto()
    """We are using our fallback name, and our preferred name may be free again."""


class NameCheck(Check, kw_only=True):
    """A test of whether a disputed name is in use at an address (see ``names``)."""

    claim: Alive
    reason: NameCheckReason
    delays_join: bool = False
    """Whether this node's join intent is waiting for the result."""


AckWaiter = Check | HelperPing | ProbePing | Callback


class ProbeState(Struct):
    """The state of the probes that this node sends, and those it expects to receive."""

    rounds: dict[int, ProbeRound] = msgspec.field(default_factory=dict)
    """The probes in progress, by sequence number."""
    blocking: ProbeRound | None = None
    """The probe that must finish before the next one starts, if any."""
    doubtful: BoundedDict[NodeName, int] = msgspec.field(
        default_factory=lambda: BoundedDict(MAX_DOUBTFUL_MEMBERS)
    )
    """The members that wait for a background probe, each with the incarnation that is
    in doubt."""
    background: dict[NodeName, ProbeRound] = msgspec.field(default_factory=dict)
    """The background probes in progress."""
    interrupted_at: float = NEVER
    """When a large heal, a congested relay or a backlog last interrupted detection."""
    refutation_seen_at: float = NEVER
    """When another member that had fallen silent last turned out to be alive."""
    last_silent: ProbeRound | None = None
    """The latest probe whose TCP ping was accepted but not answered (see ``pause``)."""
    turns: int = 0
    """Number of regular probes so far. Odd turns go to our successor on the ring."""
    priority_target: NodeName = NO_NAME
    """A member to probe next, ahead of the regular order."""
    relays: int = 0
    """Number of indirect pings that this node is relaying for other members."""
    predecessor: NodeName | None = None
    """Our predecessor on the ring, which should probe us every other period."""
    predecessor_seen_at: float = 0.0
    predecessor_misses: int = 0
    recent_acks: deque[NodeName] = msgspec.field(
        default_factory=lambda: deque(maxlen=RECENT_ACK_COUNT)
    )
    """The senders of the latest direct acks to probes, oldest first."""
    recent_rtts: BoundedDict[NodeName, float] = msgspec.field(
        default_factory=lambda: BoundedDict(RECENT_ACK_COUNT)
    )
    """The round-trip times of the members that were measured most recently."""
    measurements: dict[NodeName, Measurement] = msgspec.field(default_factory=dict)
    path_checks: dict[NodeName, PathCheck] = msgspec.field(default_factory=dict)
    unsurveyed: list[MemberRecord] | None = None
    """The members that are yet to be pinged through the latest helper, or None unless
    the path checks show that this node is partly cut off (see ``detours``)."""
    durations: DurationHistogram = DurationHistogram()
    """The durations of all probes that were acked over UDP, for the metrics."""

    @property
    def is_partly_cut_off(self) -> bool:
        """Whether several members have turned out to answer only through others."""
        return self.unsurveyed is not None


class PushPullState(Struct):
    """Recent push/pulls, and the digests that show whether another one is needed."""

    skipped: int = 0
    """Number of consecutive periodic push/pulls skipped because all digests matched."""
    catch_up_times: tuple[float, ...] = ()
    """When this node recently started a push/pull because it had missed an update."""
    is_due_after_stall: bool = False
    """Whether this node has merged no member list since a long stall."""
    resumed_at: float = NEVER
    """When this node last resumed after a stall that others may have noticed."""
    slept_at: float = NEVER
    """When this node last resumed after a stall that was long enough to miss deaths."""
    shared_response: PushPull | None = None
    """The latest large member list that this node has built for a newcomer."""
    is_merging_cluster: bool = False
    """Whether this node is merging a seed's list that is far longer than its own."""
    follow_up_scheduled: bool = False
    """Whether a timer is running for another push/pull after a join."""
    advertised_digest: bytes = b""
    """The digest that our acks currently carry."""
    advertised_at: float = NEVER
    stable_digest: bytes = b""
    """Our digest as of the previous probe period."""
    stable_since: float = NEVER


class ResumptionState(Struct):
    """This node's latest pause, and what it has to confirm (see ``resumption``)."""

    handled_at: float = NEVER
    """When this node last handled an event."""
    period_due_at: float = inf
    """When the timer for the next protocol period should fire."""
    unread_since: float = inf
    """When a stall began, until the input that waited for its end has been read."""
    resumed_at: float = NEVER
    was_long: bool = False
    """Whether the pause lasted for at least ``LONG_STALL``."""
    pings_all: bool = False
    """Whether every member has to be confirmed, which makes it safe to vouch."""
    unconfirmed: set[NodeName] = msgspec.field(default_factory=set)
    """The members that may have died during the pause. Use ``is_unconfirmed``."""
    awaited: dict[Alive, bool] = msgspec.field(default_factory=dict)
    """The claims whose members have just been pinged, and whether each has acked."""

    def may_have_waited(self, now: float, sent_after: float = NEVER) -> bool:
        """Return whether input that was sent after a time may date from the pause."""
        return sent_after < self.resumed_at and now < self.resumed_at + BACKLOG_PERIOD


class HealState(Struct):
    """The phase of partition recovery, and the work that must not be repeated."""

    progress: HealProgress
    turns: float = 0.0
    """Accumulates this node's share of the pings to dead members. One ping is sent each
    time the value reaches a new integer."""
    is_volunteer: bool = False
    """Whether a timer is running after which this node may compare member lists."""
    forwarded: BoundedDict[ShortClaim, None] = msgspec.field(
        default_factory=lambda: BoundedDict(MAX_FLOOD_QUEUE)
    )
    """The claims in the latest heals, of which every link brings a copy."""
    senders: dict[Claims, list[AuthorKey]] = {}
    """The heals that are about to be forwarded, with the peers that have sent each."""
    refuted_at: float = NEVER
    """When this node last incremented its incarnation as part of a heal."""
    greeted: Cooldowns = msgspec.field(default_factory=Cooldowns)
    returned: Cooldowns = msgspec.field(default_factory=Cooldowns)
    """When each formerly dead member came back."""


class FloodState(Struct):
    """The claims that are waiting to be sent over the links."""

    queue: BoundedDict[FloodItem, set[AuthorKey]] = msgspec.field(
        default_factory=lambda: BoundedDict(MAX_FLOOD_QUEUE)
    )
    """Each claim, with the peers that are known to have it."""
    is_scheduled: bool = False
    """Whether a timer is running that will send the queue."""
    received_at: float = NEVER
    """When a peer last sent us claims."""
    accusations_dropped_at: float = NEVER
    """When a heal last made this node stop spreading its earlier accusations."""


class NameState(Struct):
    """
    The name conflicts that this node is resolving, including any over its own name.
    """

    checks: dict[tuple[NodeName, Address], NameCheck] = msgspec.field(
        default_factory=dict
    )
    in_use: Cooldowns = msgspec.field(default_factory=Cooldowns)
    """When a check last found a name in use, by name and claimed address."""
    deferred_claims: BoundedDict[NodeName, tuple[Alive, float]] = msgspec.field(
        default_factory=BoundedDict
    )
    """Claims that a member has moved, with their arrival times. Each is retried if the
    member becomes suspect or dead at its current address."""
    handshakes: dict[tuple[AuthorKey, Address], Alive] = msgspec.field(
        default_factory=dict
    )
    """Claims that are waiting for a TLS handshake to show who is at an address."""
    failed_handshakes: Cooldowns = msgspec.field(default_factory=Cooldowns)
    absent_rivals: Cooldowns = msgspec.field(default_factory=Cooldowns)
    """For each other address that has claimed our name, when a check last found that no
    node there responds to it."""
    claimed_at: float = NEVER
    """When this node last changed its name, or joined a cluster that already had it."""
    preferred_name: NodeName | None = None
    """The name that this node wants back, while it is using its fallback name."""


class Symptoms(Struct):
    """The signs of network problems that ``diagnosis`` has seen, and its warnings."""

    tcp_only_probes: BoundedDict[NodeName, int] = msgspec.field(
        default_factory=BoundedDict
    )
    """Number of consecutive probes that each member acked only over TCP."""
    behind_at: float = NEVER
    """When this node last had a backlog of datagrams."""
    undecryptable: BoundedDict[str, tuple[int, float]] = msgspec.field(
        default_factory=BoundedDict
    )
    """For each host, the number of packets that were encrypted with an unknown key and
    the time when counting began."""
    key_warnings: dict[Address, NodeName] = msgspec.field(default_factory=dict)
    """The members that have an active warning about an unknown key, by address."""
    own_death_times: tuple[float, ...] = ()
    """When this node most recently had to refute its own death."""
    reported_death: int = 0
    """This node's incarnation in the last death that ``DeclaredDead`` reported. Until
    there is one, it is the incarnation at the end of the previous run."""
    address_warning: bool = False
    """Whether the warning that other members cannot reach our address is active."""


class LeavePhase(IntEnum):
    """The phases of a graceful leave, in order."""

    STAYING = 0
    SENDING_INTENT = 1
    """The node is gossiping Serf's leave intent."""
    SENDING_LEAVE = 2
    """The node is gossiping memberlist's leave message, a dead message about itself."""
    LINGERING = 3
    """The node is still acking pings while other members spread the leave message."""
    GONE = 4


@dataclass(slots=True)
class MembershipState:
    """The mutable state behind ``Membership``, which the handlers update in place."""

    local_node: LocalNode
    """This node's name, address and tags at startup. See ``local`` for current
    values."""
    config: MembershipConfig
    rng: Random
    label: bytes
    budget: InitVar[int]
    devices: Container[AuthorKey] | None = None
    """The devices on the team's roster, or None outside a team."""

    local: MemberRecord = field(init=False)
    """This node's own record in the member list."""
    members: Members = field(init=False)
    splits: Splits = field(init=False)
    last_addresses: BoundedDict[NodeName, DeadMember] = field(init=False)
    """The dead members that have been reaped, and are still pinged."""
    reaped_left: BoundedDict[NodeName, None] = field(
        default_factory=lambda: BoundedDict(MAX_DEPARTED)
    )
    """The members with a data directory that were reaped after they had left. They are
    still on disk, and may return."""
    saved_dead: dict[NodeName, DeadMember] = field(default_factory=dict)
    """The dead members that are on disk, whether or not they are still listed."""
    early_claims: BoundedDict[AuthorKey, tuple[Alive, float]] = field(
        default_factory=lambda: BoundedDict(MAX_EARLY_CLAIMS)
    )
    """Alive messages from devices that are not on the roster, with their arrival times.
    The statement that admits such a device may still be on its way."""
    links: dict[AuthorKey, float] = field(default_factory=dict)
    """The peers to which this node has a link, and when each link opened."""
    flood: FloodState = field(default_factory=FloodState)
    broadcasts: Broadcasts = field(init=False)
    gossip_scheduled: bool = False
    """Whether a timer is running for the next round of gossip."""

    last_seq_no: int = 0
    pending_pings: BoundedDict[int, AckWaiter] = field(init=False)
    """The check or callback that is waiting for each ping's ack, by sequence number."""
    health_score: int = 0
    """Lifeguard's local health score. Zero is healthy. A higher score makes this node
    wait longer before it suspects other members."""
    suspicion_deadlines: list[tuple[float, NodeName]] = field(default_factory=list)
    """A heap with each suspect's ``timer_due``, and with entries that are outdated."""
    pace: Pace = field(default_factory=Pace)
    loss: PacketLoss = field(default_factory=PacketLoss)
    saved_incarnation: int = 0
    """The incarnation on disk, above which the next run starts."""
    verifications: dict[NodeName, Verification] = field(default_factory=dict)
    unverified: dict[NodeName, bool] = field(default_factory=dict)
    """The suspects that wait for a verification, and whether each suspicion is
    corroborated."""
    death_checks: dict[NodeName, DeathCheck] = field(default_factory=dict)
    crash_checks: dict[NodeName, CrashCheck] = field(default_factory=dict)
    pause_checks: int = 0
    """Number of ``PauseCheck`` pings in progress."""
    cooldowns: Cooldowns = field(default_factory=lambda: Cooldowns(MAX_COOLDOWNS))
    """When each of various rate-limited actions last happened."""
    warned: Cooldowns = field(default_factory=Cooldowns)
    """The warnings that ``warn_once`` has already issued."""

    probing: ProbeState = field(default_factory=ProbeState)
    push_pull: PushPullState = field(default_factory=PushPullState)
    resumption: ResumptionState = field(default_factory=ResumptionState)
    work: WorkQueue = field(default_factory=WorkQueue)
    healing: HealState = field(init=False)
    names: NameState = field(default_factory=NameState)
    symptoms: Symptoms = field(default_factory=Symptoms)
    leave_phase: LeavePhase = LeavePhase.STAYING
    coordinates: Coordinates = field(init=False)
    serf: SerfLayer = field(init=False)

    def __post_init__(self, budget: int) -> None:
        """Create the components that depend on the constructor's arguments."""
        self.local = MemberRecord.from_local_node(self.local_node)
        self.members = Members(self.local, self.rng, self.config.max_members)
        self.splits = Splits(self.members, self.config.probe_interval)
        self.last_addresses = BoundedDict(self.config.max_members)
        self.broadcasts = Broadcasts(self.config, self.members, budget)
        self.pending_pings = BoundedDict(MAX_PENDING_PINGS)
        self.healing = HealState(progress=HealProgress(self.pace))
        self.coordinates = Coordinates(self.rng)
        self.serf = SerfLayer(self.local_node, self.config)

    @property
    def has_left(self) -> bool:
        """
        Whether this node has announced its departure and stopped refuting suspicions.
        """
        return self.leave_phase >= LeavePhase.SENDING_LEAVE

    @property
    def is_removed(self) -> bool:
        """Whether this node has been removed from its team."""
        return self.devices is not None and self.local.key not in self.devices

    @property
    def group_size(self) -> int:
        """The number of simultaneous failures that are unlikely to be unrelated."""
        return max(GROUP_SIZE, int(GROUP_SHARE * self.members.live_count))

    @property
    def is_group_failure(self) -> bool:
        """Whether so many members are suspect that they probably failed together."""
        return len(self.members.suspects) >= self.group_size

    def is_detecting_partition(self, now: float) -> bool:
        """Return whether a group is falling silent, and others have reported it too."""
        count = 0
        is_reported = False
        for member in self.members.lost_since(now - DETECTION_PERIOD):
            if not member.is_restored and member.may_be_partitioned:
                count += 1
                is_reported |= member.accused_by != self.local.name
                if is_reported and count >= self.group_size:
                    return True
        return False

    def has_stale_list(self, now: float) -> bool:
        """Return whether members may have died unnoticed while this node was asleep."""
        return now < self.push_pull.slept_at + STALE_LIST_PERIOD

    def may_vouch(self, now: float) -> bool:
        """Return whether this node's list is current enough to end a partition with."""
        resumption = self.resumption
        is_unchecked = resumption.may_have_waited(now) and not resumption.pings_all
        return not is_unchecked and not self.has_stale_list(now)

    def is_unconfirmed(self, member: MemberRecord) -> bool:
        """Return whether a member is alive only as far as we knew before a pause."""
        resumption = self.resumption
        if member.name not in resumption.unconfirmed:
            return False
        return member.state is State.ALIVE and member.heard_at < resumption.resumed_at

    def is_reaped(self, name: NodeName) -> bool:
        """Return whether a member is remembered after its time in the list is over."""
        return name in self.last_addresses or name in self.reaped_left

    def has_seen_go(self, name: NodeName) -> bool:
        """Return whether a member died or left since this node started or woke up."""
        member = self.members.get(name)
        if member is None or member.changed_at <= self.serf.started_at:
            return False
        woke_at = self.push_pull.slept_at
        # An ack from before the sleep may have been waiting in a socket's buffer.
        has_answered = member.acked_at > woke_at + self.config.probe_interval
        return has_answered or not self.has_stale_list(member.changed_at)

    def heal_duration(self, now: float) -> float:
        """Return the seconds that a heal may take, given how late this node runs."""
        return HEAL_DURATION * self.pace.slowdown(now)

    def is_quiet(self, now: float) -> bool:
        """Return whether failure detection is interrupted, because acks are late."""
        duration = QUIET_PERIOD * self.pace.slowdown(now)
        return now < self.probing.interrupted_at + duration

    def has_just_returned(self, member: MemberRecord, now: float) -> bool:
        """Return whether a member was listed as dead until a moment ago."""
        return self.healing.returned.happened_within(member.name, HEAL_DURATION, now)

    def address_guard(self, member: MemberRecord, now: float) -> tuple[bytes, ...]:
        """
        Return the messages with which a packet of gossip for a member must begin.

        If a stranger may have the member's address by now, that is a ping with the
        member's name, which makes any other gossipchat node drop the packet.
        """
        if member.state is State.ALIVE and not self.has_stale_list(now):
            return ()
        return (encode(Ping(seq_no=GUARD_SEQ_NO, node=member.name)),)

    def probe_period(self, now: float) -> float:
        """Return the seconds between probes, which grow while this node runs late."""
        return self.config.probe_interval * self.pace.slowdown(now)

    def ping(self, name: NodeName, waiter: AckWaiter | None = None) -> Ping:
        """
        Build a ping with the next sequence number. The caller must send it.

        Args:
            name: The member to ping.
            waiter: The check to update, or the callback to run, if the ping is acked.
        """
        self.last_seq_no = self.last_seq_no % MAX_SEQ_NO + 1
        if waiter is not None:
            self.pending_pings.put(self.last_seq_no, waiter)
        return Ping(
            seq_no=self.last_seq_no,
            node=name,
            source=self.local.address,
            source_node=self.local.name,
        )

    def suspicion_of(self, member: MemberRecord | Check) -> Suspect:
        """Build a suspect message about a member, with this node as the accuser."""
        return Suspect(
            incarnation=member.incarnation, node=member.name, by=self.local.name
        )

    def death_of(self, member: MemberRecord) -> Dead:
        """Build a dead message about a member, or a leave message for this node."""
        return Dead(
            incarnation=member.incarnation, node=member.name, by=self.local.name
        )

    def adjust_health_score(self, delta: int) -> None:
        """
        Add to the local health score, keeping it within its bounds.

        A slow node processes acks late and would wrongly blame healthy members, so
        signs of local trouble raise the score and successful probes lower it.
        """
        self.health_score = max(0, min(self.health_score + delta, MAX_HEALTH_SCORE))

    def warn_once(
        self, member: NodeName, message: str, kind: WarningKind = MEMBER_IGNORED
    ) -> list[Effect]:
        """Warn the user about a member, unless the same warning was already issued."""
        if not self.warned.allows((member, message)):
            return []
        return [Notify(WarningRaised(member=member, message=message, kind=kind))]
