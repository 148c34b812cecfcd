"""The member list, its records, and the description of the local node."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from enum import Enum
from hashlib import blake2b
from itertools import chain, islice, takewhile
from operator import attrgetter
from random import Random
from typing import Any, NamedTuple
from zlib import crc32

from msgspec import Struct, field

from gossipchat.base.memory import MIB, MemoryCap, text_size
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.membership.core.suspicion_timeout import Suspicion
from gossipchat.cluster.membership.core.workload import NEVER
from gossipchat.cluster.membership.events import (
    Member,
    MemberChanged,
    SendPacket,
    Status,
)
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG
from gossipchat.cluster.membership.member_list import MemberList, preferred
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.memberlist import (
    NO_NAME,
    OUR_VSN,
    Alive,
    NodeState,
    State,
    UserMessage,
    Vsn,
)
from gossipchat.cluster.wire.serf import (
    Coordinate,
    LeaveIntent,
    encode_serf,
    encode_tags,
)

SMALL_TABLE_SIZE = 16
"""Largest member table that ``Members.choose`` scans instead of sampling at random."""

MAX_RANDOM_DRAWS = 64
"""Number of random draws after which ``Members.choose`` falls back to a full scan."""

MAX_EXTRA_PROBES = 16
"""Maximum number of members that can be waiting for an out-of-turn probe."""

MAX_RING_SCAN = 256
"""Maximum number of ring positions that are searched for members with an identity. This
bounds the cost in a cluster that consists mostly of Serf agents."""


MAX_INCARNATION = 2**32 - 1
"""Largest incarnation that the wire format allows."""

CHECKSUM_PROTOCOL = 5
"""First version of the memberlist protocol that supports packet checksums."""

MEMBER_BYTES = 2900
"""Approximate memory that all state machines together use for one member."""

TAG_BYTES = 200
"""Approximate memory for each of a member's decoded tags."""

MIN_LIST_BYTES = 32 * MIB
LIST_BYTES_PER_MEMBER = 3900
"""The member list's memory limit is this value times ``max_members``, but at least
``MIN_LIST_BYTES``."""

DIGEST_BYTES = 4
"""Size of a digest of members. It need not resist forgery, because a forged digest can
only delay a push/pull."""

_by_position = attrgetter("position")
_by_time = attrgetter("changed_at")


class DeadMember(NamedTuple):
    """A dead member that can be pinged. Instances sort by time of death."""

    died_at: float
    name: NodeName
    address: Address
    has_crashed: bool
    known_for: float
    """Seconds from when this node first learned of the member until its death."""
    is_ephemeral: bool


class SerfStatus(Enum):
    """
    A member's status in Serf, which takes join and leave intents into account.

    The values are those of Serf's wire format.
    """

    ALIVE = 1
    LEAVING = 2
    LEFT = 3
    FAILED = 4


def ring_position(name: str) -> int:
    """Hash a name to a 64-bit position on the ring. All nodes get the same result."""
    encoded = name.encode("utf-8", "surrogateescape")
    return int.from_bytes(blake2b(encoded, digest_size=8).digest())


def digest_term(text: str) -> int:
    """Hash a text to an integer. A digest is the XOR of such hashes."""
    encoded = text.encode("utf-8", "surrogateescape")
    return int.from_bytes(blake2b(encoded, digest_size=DIGEST_BYTES).digest())


def member_size(name: NodeName, meta: bytes, tags: Mapping[str, str]) -> int:
    """Estimate the memory that a member takes."""
    return MEMBER_BYTES + 2 * (text_size(name) + len(meta)) + TAG_BYTES * len(tags)


class LocalNode(Struct, frozen=True):
    """The description of this node that membership needs at startup."""

    name: NodeName
    address: Address
    """The address that this node advertises, for both UDP and TCP."""
    key: AuthorKey
    tags: dict[str, str] = field(default_factory=dict)
    """All of this node's tags, including the identity tag ``gc``."""
    counters: Mapping[str, int] = field(default_factory=dict)
    """The values that ``PersistCounter`` stored before the last restart."""
    fallback: tuple[NodeName, str] | None = None
    """The name to use while another member has ours, and the identity tag for it."""
    started_ms: int = 0
    """The wall-clock time at startup, in Unix milliseconds."""
    replay_events: bool = False
    """Whether to deliver user events that were sent before this node joined."""

    def with_default_port(self, address: Address) -> Address:
        """Replace port 0 in an address with this node's port, as memberlist does."""
        if address.port:
            return address
        return Address(host=address.host, port=self.address.port)


class MemberRecord(Struct, eq=False):
    """
    The mutable record of one member. Code outside this package sees ``Member`` instead.

    A record has three related fields. ``state`` is SWIM's view of the member,
    ``serf_status`` adds whether the member intended to leave, and ``status`` combines
    the two for display.
    """

    name: NodeName
    address: Address
    meta: bytes = b""
    vsn: Vsn = OUR_VSN
    incarnation: int = 0
    state: State = State.DEAD
    changed_at: float = 0.0
    """When ``state`` last changed."""
    tags: Mapping[str, str] = field(default_factory=dict)
    key: AuthorKey | None = None
    rtt: float | None = None
    path_rtts: tuple[float, ...] = ()
    """The last few round-trip times that determine timeouts (see ``round_trips``)."""
    coordinate: Coordinate | None = None
    """The network coordinate from the member's most recent ack."""
    acked_at: float = NEVER
    """When the member last acked one of our probes directly."""
    heard_at: float = NEVER
    """When the member last joined or returned, or was sent a probe that it acked."""
    answered_at: float = NEVER
    """When the member last acked any of our pings directly."""
    helper: MemberRecord | None = None
    """The member that last reached this one when this node could not (see ``detours``).
    Change it with ``Members.set_helper``."""
    is_indirect: bool = False
    """Whether a path check has found that the member answers only through others."""
    digest: bytes = b""
    """The digest of the member's own member list, from its most recent ack."""
    rtts: tuple[float, ...] = ()
    """The last few round-trip times that were used to update our coordinate."""
    suspicion: Suspicion | None = None
    serf_status: SerfStatus = SerfStatus.FAILED
    """Change another member's with ``Members.set_serf_status``."""
    status_ltime: int = 0
    """The Lamport time of the newest join or leave intent about the member."""
    is_rejoining: bool = False
    """Whether the member is still listed as left, but its newest intent is a join."""
    in_table: bool = False
    """Whether the member is in the SWIM table (see ``Members``)."""
    first_seen_at: float = NEVER
    """When this node first learned of the member, or ``NEVER`` if it did so before the
    last restart."""
    persisted_at: float = 0.0
    """When the member was last written to disk."""
    crash_confirmed: bool = False
    """Whether the member's process is known to have exited (see ``crash_check``)."""
    hung_up_at: float = NEVER
    """When the member's host last hung up on our link (see ``LinkEnded``)."""
    hung_up_incarnation: int = 0
    """The incarnation that the member had then."""
    accused_by: NodeName = NO_NAME
    """The member whose claim made this one suspect, dead or left."""
    refuted_at: float = NEVER
    """When the member last turned out to be running after it had fallen silent."""
    spread_at: float = NEVER
    """When this node last passed on a claim about the member's current state."""
    position: int = 0
    """The member's position on the ring, derived from its name."""
    live_term: int = 0
    """The value that the member contributes to ``Members.live_digest`` by XOR."""
    dead_term: int = 0
    """The value that the member contributes to ``Members.dead_digest`` by XOR."""
    checksum: int = -1
    """A CRC-32 of ``address``, ``meta`` and ``vsn``, or -1 until they are all known.
    Change those fields with ``set_record``, which keeps it up to date."""

    def __post_init__(self) -> None:
        """Compute the ring position."""
        self.position = ring_position(self.name)

    @classmethod
    def from_local_node(cls, node: LocalNode) -> MemberRecord:
        """
        Create this node's own record, with the next incarnation after its last run.
        """
        previous = node.counters.get("incarnation", 0)
        record = cls(
            name=node.name,
            address=node.address,
            incarnation=previous % MAX_INCARNATION + 1,
            state=State.ALIVE,
            tags=dict(node.tags),
            key=node.key,
            serf_status=SerfStatus.ALIVE,
        )
        record.set_record(node.address, encode_tags(node.tags), OUR_VSN)
        return record

    @property
    def is_live(self) -> bool:
        """Whether the member is alive or suspect, as opposed to dead or left."""
        return self.state <= State.SUSPECT

    @property
    def is_leaving(self) -> bool:
        """Whether the member has sent a leave intent, but has not left yet."""
        return self.serf_status is SerfStatus.LEAVING

    @property
    def is_restored(self) -> bool:
        """Whether the member is known only from disk, without most of its tags."""
        return self.incarnation == 0

    @property
    def has_log(self) -> bool:
        """Whether the member stores logs, as far as its tags tell."""
        return KIND_TAG not in self.tags

    @property
    def is_ephemeral(self) -> bool:
        """Whether the member has no data directory."""
        return self.tags.get(KIND_TAG) == EPHEMERAL_KIND

    @property
    def is_paused(self) -> bool:
        """Whether the member is a suspect whose process is paused (see ``pause``)."""
        return self.suspicion is not None and self.suspicion.paused_until is not None

    @property
    def needs_verification(self) -> bool:
        """Whether a suspicion of the member is verified, and not just timed out."""
        return self.key is not None

    @property
    def has_exited(self) -> bool:
        """Whether a suspect's host hung up on us, and then refused a connection."""
        if self.suspicion is None or not self.suspicion.was_refused:
            return False
        is_same_process = self.incarnation == self.hung_up_incarnation
        return is_same_process and self.hung_up_at > self.heard_at

    @property
    def may_be_partitioned(self) -> bool:
        """Whether the member has fallen silent, and this node does not know why."""
        if self.crash_confirmed or self.is_paused or self.is_leaving:
            return False
        return self.status in (Status.SUSPECT, Status.DEAD)

    @property
    def status(self) -> Status:
        """
        The status that users see.

        A member that is about to leave is still shown as alive. A member that sent its
        own leave message is shown as left even if its leave intent was lost, whereas
        Serf and ``serf_status`` consider it failed until the intent arrives.
        """
        if self.state is State.ALIVE:
            return Status.ALIVE
        if self.state is State.SUSPECT:
            return Status.SUSPECT
        if self.state is State.LEFT or self.serf_status is SerfStatus.LEFT:
            return Status.LEFT
        return Status.DEAD

    @property
    def max_protocol(self) -> int:
        """The highest version of the memberlist protocol that the member supports."""
        return self.vsn[1]

    @property
    def supports_checksums(self) -> bool:
        """Whether the member accepts packets that start with a checksum."""
        return self.max_protocol >= CHECKSUM_PROTOCOL

    def set_record(self, address: Address, meta: bytes, vsn: Vsn) -> None:
        """Set everything in an alive message except the name and incarnation."""
        self.address = address
        self.meta = meta
        self.vsn = vsn
        host, port = address
        self.checksum = crc32(host.encode() + port.to_bytes(2) + bytes(vsn) + meta)

    def as_member(self) -> Member:
        """Return an immutable snapshot of the record, for use outside this package."""
        return Member(
            name=self.name,
            address=self.address,
            status=self.status,
            incarnation=self.incarnation,
            key=self.key,
            tags=dict(self.tags),
            rtt=self.rtt,
            changed_at=self.changed_at,
            crash_confirmed=self.crash_confirmed,
            versions=self.vsn,
            is_indirect=self.is_indirect and self.is_live,
        )

    def as_dead_member(self) -> DeadMember:
        """Return what it takes to look for this member after its death."""
        return DeadMember(
            died_at=self.changed_at,
            name=self.name,
            address=self.address,
            has_crashed=self.crash_confirmed,
            known_for=self.changed_at - self.first_seen_at,
            is_ephemeral=self.is_ephemeral,
        )

    def as_alive(self) -> Alive:
        """Build an alive message for the member at its current incarnation."""
        return Alive(
            incarnation=self.incarnation,
            node=self.name,
            address=self.address,
            meta=self.meta,
            vsn=self.vsn,
        )

    def as_node_state(self) -> NodeState:
        """Build the description of the member that is sent in a push/pull."""
        return NodeState(
            name=self.name,
            address=self.address,
            meta=self.meta,
            incarnation=self.incarnation,
            state=self.state,
            vsn=self.vsn,
        )

    def changed_from(self, previous: Member | None, reason: str = "") -> MemberChanged:
        """Return the effect that reports a change, given a snapshot from before it."""
        return MemberChanged(self.as_member(), previous, reason)

    def leave_intent(self) -> UserMessage:
        """Return the leave intent of a member that is leaving."""
        intent = LeaveIntent(ltime=self.status_ltime, node=self.name)
        return UserMessage(encode_serf(intent))

    def packet(self, *messages: memberlist.Message) -> SendPacket:
        """Return an effect that sends messages to the member, with no gossip added."""
        parts = tuple(map(memberlist.encode, messages))
        return SendPacket(to=self.address, parts=parts, crc=self.supports_checksums)

    def has_same_record(self, claim: Alive | NodeState) -> bool:
        """Return whether an alive message differs at most in its incarnation."""
        return (
            not self.is_restored
            and claim.address == self.address
            and claim.meta == self.meta
            and claim.vsn == self.vsn
        )

    def is_up_to_date_with(self, node: NodeState) -> bool:
        """
        Return whether a push/pull lists this member as alive, with no new information.
        """
        return (
            self.in_table
            and node.state is State.ALIVE
            and node.incarnation <= self.incarnation
            and node.address == self.address
            and node.meta == self.meta
            and node.vsn == self.vsn
        )


MemberFilter = Callable[[MemberRecord], bool]


class Members:
    """
    The member list, including this node, along with the probe order and the ring.

    Most members are in the *SWIM table*, the equivalent of memberlist's node list. Only
    those are probed, sent in push/pulls and counted in the cluster size. A member
    leaves the table shortly after it dies, but stays in the list for a day, as it does
    in Serf, or usually for minutes if it is ephemeral (see ``splits``). After that,
    only its address is retained (``MembershipState.last_addresses``).

    Args:
        local: This node's own record.
        rng: The source of randomness for the probe order and for random choices.
        max_members: The setting of that name, which also scales the memory limit.
    """

    def __init__(self, local: MemberRecord, rng: Random, max_members: int) -> None:
        self.memory = MemoryCap[NodeName](
            "members", max(MIN_LIST_BYTES, LIST_BYTES_PER_MEMBER * max_members)
        )
        local.in_table = True
        self.local = local
        self.suspects: dict[NodeName, MemberRecord] = {}
        """The members that are currently suspect, by name."""
        self.dead: dict[NodeName, MemberRecord] = {}
        """The members whose status is dead, in the order of their deaths."""
        self.left: dict[NodeName, MemberRecord] = {}
        """The other members that have left, in the order of their departures."""
        self.agents: dict[NodeName, MemberRecord] = {}
        """The live Serf agents, by name."""
        self.durable: set[NodeName] = set()
        """The names of the other live members that are not ephemeral."""
        self.dead_digest = 0
        """A hash of the names of the dead members, without those that have left."""
        self.detoured: dict[NodeName, MemberRecord] = {}
        """The members that have a helper, by name."""
        self.last_helper: MemberRecord | None = None
        """The helper that last reached any member."""
        self._rng = rng
        self._max_members = max_members
        self._by_key: dict[AuthorKey, list[MemberRecord]] = {}
        self._by_address: dict[Address, list[MemberRecord]] = {}
        self._by_name = {local.name: local}
        self._table = [local]
        """The SWIM table, in probe order."""
        self._probe_index = 0
        self._ring = [local]
        """The alive members, sorted by position. Suspects are not on the ring."""
        self._digest_of_others = 0
        self._extra_probes: dict[NodeName, None] = {}
        self.view = MemberList(
            local,
            by_name=self._by_name,
            by_key=self._by_key,
            by_address=self._by_address,
            agents=self.agents.values(),
            detoured=self.detoured.values(),
        )
        """The list as the other state machines see it."""
        self.on_revised: Callable[[NodeName], None] = _ignore
        """Called when a member's incarnation or round-trip time changes."""

    def __len__(self) -> int:
        """Return the size of the SWIM table, the n in memberlist's formulas."""
        return len(self._table)

    def __iter__(self) -> Iterator[MemberRecord]:
        """Iterate over all members, in or out of the table, in insertion order."""
        return iter(self._by_name.values())

    def __repr__(self) -> str:
        """Show all records, for debugging."""
        return f"Members({list(self._by_name.values())})"

    @property
    def count(self) -> int:
        """The total number of members, including those outside the SWIM table."""
        return len(self._by_name)

    @property
    def live_count(self) -> int:
        """The number of members that are alive or suspect, including this node."""
        return len(self._ring) + len(self.suspects)

    @property
    def live_digest(self) -> int:
        """
        A hash of the records and leave intents of the live members, including ours.

        It is the XOR of one term per member, so a change updates it in constant time.
        """
        local_term = _live_term(self.local) if self.local.is_live else 0
        return self._digest_of_others ^ local_term

    def others(self) -> Iterator[MemberRecord]:
        """Iterate over all members except this node."""
        return (member for member in self._by_name.values() if member is not self.local)

    def live(self) -> Iterator[MemberRecord]:
        """Iterate over the members that are alive or suspect, including this node."""
        ring = (member for member in self._ring if member.is_live)
        return chain(ring, self.suspects.values())

    def lost_since(self, time: float) -> Iterator[MemberRecord]:
        """Iterate over the suspects, and the members that have died since a time."""
        latest_first = reversed(self.dead.values())
        recent = takewhile(lambda member: member.changed_at > time, latest_first)
        return chain(self.suspects.values(), recent)

    def get(self, name: NodeName) -> MemberRecord | None:
        """Return the member with the given name, or None if it is unknown."""
        return self._by_name.get(name)

    def with_key(self, key: AuthorKey) -> MemberRecord | None:
        """Return the other member with a key, if it has been live during this run."""
        member = preferred(self._by_key.get(key, ()))
        return None if member is None or member.is_restored else member

    def set_record(
        self,
        member: MemberRecord,
        claim: Alive,
        *,
        key: AuthorKey | None,
        tags: Mapping[str, str],
    ) -> None:
        """Add another member, or change its record. Call ``set_state`` afterward."""
        if member.name in self._by_name:
            self._unindex(member)
        member.set_record(claim.address, claim.meta, claim.vsn)
        member.key = key
        member.tags = tags
        self._add(member)

    def named(self, names: Iterable[NodeName]) -> list[MemberRecord]:
        """Look up several members in the given order, skipping unknown names."""
        return [self._by_name[name] for name in names if name in self._by_name]

    def rename_local(self, name: NodeName) -> None:
        """Rename this node, and forget any other member that has the new name."""
        self.forget(name)
        del self._by_name[self.local.name]
        self.local.name = name
        self.local.position = ring_position(name)
        self._by_name[name] = self.local
        self._ring.sort(key=_by_position)

    def restore(self, members: Iterable[MemberRecord]) -> None:
        """Add persisted members to the list but not the SWIM table, while they fit."""
        restored = []
        for member in members:
            if member.name not in self._by_name and self.has_room(member.name, b"", {}):
                self._add(member)
                restored.append(member)
        for member in sorted(restored, key=_by_time):
            self._index_by_status(member)

    def has_room(self, name: NodeName, meta: bytes, tags: Mapping[str, str]) -> bool:
        """Return whether a new or updated member fits within the list's limits."""
        if name not in self._by_name and self.count >= self._max_members:
            return False
        growth = member_size(name, meta, tags) - self.memory.size_of(name)
        return growth <= 0 or self.memory.used + growth <= self.memory.limit

    def _add(self, member: MemberRecord) -> None:
        self._by_name[member.name] = member
        self._by_address.setdefault(member.address, []).append(member)
        if member.key is not None:
            self._by_key.setdefault(member.key, []).append(member)
        size = member_size(member.name, member.meta, member.tags)
        self.memory.charge(member.name, size)

    def set_state(
        self, member: MemberRecord, incarnation: int, state: State, now: float
    ) -> None:
        """Set another member's incarnation and state, and add it to the SWIM table."""
        # Switching between dead and left does not reset the time of death.
        if state is not member.state and (member.is_live or state is State.ALIVE):
            member.changed_at = now
        member.incarnation = incarnation
        self.on_revised(member.name)
        member.state = state
        member.suspicion = None
        member.spread_at = NEVER
        self.put_in_table(member)

    def set_incarnation(self, member: MemberRecord, incarnation: int) -> None:
        """Change only the incarnation of another member, which must be alive."""
        member.incarnation = incarnation
        self.on_revised(member.name)
        member.spread_at = NEVER
        self._index_by_status(member)

    def set_serf_status(self, member: MemberRecord, status: SerfStatus) -> None:
        """Change the Serf status of a member that is in the list."""
        member.serf_status = status
        self._index_by_status(member)

    def set_helper(self, member: MemberRecord, helper: MemberRecord | None) -> None:
        """Record the helper that has reached a member, or that none is needed."""
        member.helper = helper
        if helper is None:
            self.detoured.pop(member.name, None)
        else:
            self.detoured[member.name] = member
            self.last_helper = helper

    def forget_helpers(self) -> None:
        """Treat every member as directly reachable again."""
        for member in list(self.detoured.values()):
            self.set_helper(member, None)

    def put_in_table(self, member: MemberRecord) -> None:
        """Add a record to the list and the SWIM table, and index it by its state."""
        if member.name not in self._by_name:
            self._add(member)
        self._remove_from_live(member)
        if member.state is State.ALIVE:
            insort(self._ring, member, key=_by_position)
        if member.state is State.SUSPECT:
            self.suspects[member.name] = member
        if member.key is None and member.is_live and member is not self.local:
            self.agents[member.name] = member
        if not member.is_ephemeral and member.is_live and member is not self.local:
            self.durable.add(member.name)
        self._index_by_status(member)
        if not member.in_table:
            self._add_to_probe_order(member)

    def forget(self, name: NodeName) -> None:
        """Remove a member from the list. Unknown names are ignored."""
        member = self._by_name.pop(name, None)
        self.dead.pop(name, None)
        self.left.pop(name, None)
        self.memory.release(name)
        if member is None:
            return
        self._unindex(member)
        self._set_terms(member, live=0, dead=0)
        for other in list(self.detoured.values()):
            if member in (other, other.helper):
                self.set_helper(other, None)
        if self.last_helper is member:
            self.last_helper = None
        if not member.in_table:
            return
        self._remove_from_live(member)
        member.in_table = False
        index = self._table.index(member)
        del self._table[index]
        if index < self._probe_index:
            self._probe_index -= 1

    def longest_gone(self, other_than: NodeName) -> MemberRecord | None:
        """Return the member that died or left first, or None if there is none."""
        oldest = [*islice(self.dead.values(), 2), *islice(self.left.values(), 2)]
        candidates = (member for member in oldest if member.name != other_than)
        return min(candidates, key=_by_time, default=None)

    def probe_soon(self, name: NodeName) -> None:
        """Schedule an extra probe of a member, ahead of the regular order."""
        if len(self._extra_probes) < MAX_EXTRA_PROBES:
            self._extra_probes[name] = None

    def next_to_probe(self, died_by: float) -> MemberRecord | None:
        """
        Return the next live member to probe, or None if this node is the only one.

        Each pass visits every member once, in a new random order (SWIM, section 4.3).

        Args:
            died_by: Members that died at or before this time are dropped from the table
                at the end of a pass.
        """
        for name in list(self._extra_probes):
            del self._extra_probes[name]
            member = self._by_name.get(name)
            if member is not None and member.is_live and self.can_reach(member):
                return member

        # This is enough steps to finish the current pass and complete another one.
        for _ in range(2 * len(self._table) + 1):
            if self._probe_index >= len(self._table):
                self._start_new_pass(died_by)
            member = self._table[self._probe_index]
            self._probe_index += 1
            if member.is_live and member is not self.local and self.can_reach(member):
                return member
        return None

    def can_reach(self, member: MemberRecord) -> bool:
        """
        Return whether this node can contact a member.

        A node that is reached through a relay cannot contact Serf agents.
        """
        return member.key is not None or not self.local.address.is_relayed

    def ring_neighbor(self, step: int) -> MemberRecord | None:
        """Return our successor (+1) or predecessor (-1) on the ring, if any."""
        if len(self._ring) <= 1:
            return None
        index = bisect_left(self._ring, self.local.position, key=_by_position)
        return self._ring[(index + step) % len(self._ring)]

    def successors(
        self, position: int, count: int, exclude: MemberRecord
    ) -> list[MemberRecord]:
        """
        Return the first ``count`` gossipchat nodes that follow a position on the ring.

        This is consistent hashing: nodes with the same member list assign a task to the
        same members without coordinating.
        """
        ring = self._ring
        first = bisect_right(ring, position, key=_by_position)
        # Starting from a negative index wraps around the end of the ring.
        indexes = range(first - len(ring), first)[:MAX_RING_SCAN]
        candidates = (ring[index] for index in indexes)
        eligible = (
            member
            for member in candidates
            if member.key and member.is_live and member is not exclude
        )
        return list(islice(eligible, count))

    def choose_live(
        self, count: int, where: MemberFilter = lambda member: True
    ) -> list[MemberRecord]:
        """Randomly choose up to ``count`` other live members that pass a filter."""
        # After a wave of departures, the table consists mostly of dead members.
        is_sparse = len(self._table) > SMALL_TABLE_SIZE * self.live_count
        candidates = self.live() if is_sparse else self._table
        return self._choose(
            candidates, count, lambda member: member.is_live and where(member)
        )

    def choose_alive(
        self, count: int, where: MemberFilter = lambda member: True
    ) -> list[MemberRecord]:
        """Randomly choose up to ``count`` other alive members that pass a filter."""
        return self._choose(
            self._ring,
            count,
            lambda member: member.state is State.ALIVE and where(member),
        )

    def _choose(
        self, candidates: Iterable[MemberRecord], count: int, where: MemberFilter
    ) -> list[MemberRecord]:
        """
        Choose members by random sampling, and fall back to a full scan if that fails.
        """
        table = self._table
        if len(table) > SMALL_TABLE_SIZE and len(table) >= 4 * count:
            chosen: list[MemberRecord] = []
            for _ in range(MAX_RANDOM_DRAWS):
                member = self._rng.choice(table)
                is_new = member is not self.local and member not in chosen
                if is_new and self.can_reach(member) and where(member):
                    chosen.append(member)
                    if len(chosen) == count:
                        return chosen
        matching = [
            member
            for member in candidates
            if member is not self.local and self.can_reach(member) and where(member)
        ]
        return self._rng.sample(matching, min(count, len(matching)))

    def _add_to_probe_order(self, member: MemberRecord) -> None:
        """Insert a member at a random point in the probe order."""
        member.in_table = True
        index = self._rng.randrange(len(self._table) + 1)
        self._table.insert(index, member)
        # Keep pointing at the same member, so that none is probed twice in this pass.
        if index < self._probe_index:
            self._probe_index += 1

    def _unindex(self, member: MemberRecord) -> None:
        _remove_from(self._by_address, member.address, member)
        if member.key is not None:
            _remove_from(self._by_key, member.key, member)

    def _index_by_status(self, member: MemberRecord) -> None:
        """Update the digests, ``dead`` and ``left`` after a change to a member."""
        if member is self.local:
            return
        name = member.name
        if member.is_live:
            self.dead.pop(name, None)
            self.left.pop(name, None)
            self._set_terms(member, live=_live_term(member), dead=0)
        elif member.status is Status.DEAD:
            self.left.pop(name, None)
            self.dead[name] = member
            self._set_terms(member, live=0, dead=digest_term(name))
        else:
            self.dead.pop(name, None)
            self.left[name] = member
            self._set_terms(member, live=0, dead=0)

    def _set_terms(self, member: MemberRecord, *, live: int, dead: int) -> None:
        self._digest_of_others ^= member.live_term ^ live
        self.dead_digest ^= member.dead_term ^ dead
        member.live_term = live
        member.dead_term = dead

    def _remove_from_live(self, member: MemberRecord) -> None:
        self.suspects.pop(member.name, None)
        self.agents.pop(member.name, None)
        self.durable.discard(member.name)
        index = bisect_left(self._ring, member.position, key=_by_position)
        if index < len(self._ring) and self._ring[index].name == member.name:
            del self._ring[index]

    def _start_new_pass(self, died_by: float) -> None:
        for member in self._table:
            member.in_table = (
                member.is_live or member is self.local or member.changed_at > died_by
            )
        self._table = [member for member in self._table if member.in_table]
        self._rng.shuffle(self._table)
        self._probe_index = 0


def _remove_from(
    index: dict[Any, list[MemberRecord]], value: Hashable, member: MemberRecord
) -> None:
    index[value].remove(member)
    if not index[value]:
        del index[value]


def _live_term(member: MemberRecord) -> int:
    # Two runs of a member can have the same incarnation, so the record counts too.
    return digest_term(
        f"{member.incarnation} {member.name} {member.checksum} {member.is_leaving:d}"
    )


def _ignore(name: NodeName) -> None:
    pass
