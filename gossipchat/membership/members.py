"""
The member list, and which claim about a member wins.

``Members`` is the list, ``MemberRecord`` one row of it. ``supersedes`` and ``leaps``
compare a claim with what is held: they only decide, ``updates`` acts on it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum
from functools import lru_cache
from hashlib import blake2b
from itertools import islice
from random import Random

from msgspec import Struct, field

from gossipchat.membership.events import Member, Remembered, Status
from gossipchat.membership.suspicion import Suspicion
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.memberlist import (
    OUR_VSN,
    Alive,
    NodeState,
    State,
    Vsn,
)
from gossipchat.wire.serf import Coordinate, encode_tags

FEW = 16
"""Below this many members, a random choice looks at each instead of drawing."""


MOST_DRAWS = 64
"""Random members that are looked at; if too few of them fit, each is."""


MOST_SEEN = 256
"""Members on the ring that are looked at for some with an identity: among thousands of
agents there may be hardly any."""


class SerfStatus(Enum):
    """Where Serf, which knows intents, sees a member; the numbers are its wire's."""

    ALIVE = 1
    LEAVING = 2
    LEFT = 3
    FAILED = 4


@lru_cache(maxsize=16_384)
def place_of(name: str) -> int:
    """A fair place for *name* among 2^64, the same on every node."""
    spelled = name.encode("utf-8", "surrogateescape")
    return int.from_bytes(blake2b(spelled, digest_size=8).digest())


class MemberRecord(Struct):
    """One member as the rules see and change it; others see ``Member``."""

    name: NodeName
    address: Address
    meta: bytes = b""
    vsn: Vsn = OUR_VSN
    incarnation: int = 0
    state: State = State.DEAD
    changed: float = 0.0
    """When *state* last changed."""
    tags: Mapping[str, str] = field(default_factory=dict)
    key: AuthorKey | None = None
    rtt: float | None = None
    coordinate: Coordinate | None = None
    """Where it is in Serf's network space, as its last ack said."""
    acked: float = float("-inf")
    """When its last ack to a probe of ours came."""
    digest: bytes = b""
    """The digest of all members it knows that this ack brought (``push_pull``)."""
    rtts: tuple[float, ...] = ()
    """The last few round trips that moved our own coordinate."""
    suspicion: Suspicion | None = None
    serf_status: SerfStatus = SerfStatus.FAILED
    status_ltime: int = 0
    """Lamport time of the newest intent about it."""
    listed: bool = False
    """Whether SWIM's table has it; otherwise it is only remembered, as dead."""
    met: float = float("-inf")
    """When it was first heard of, in this life of ours."""
    stored: float = 0.0
    """When ``RememberMember`` was last said of it."""
    node_state: NodeState | None = None
    """What ``as_node_state`` said last."""
    ended: bool = False
    """Its death is proven (see ``death``)."""
    named_above: int = 0
    """The incarnation that a ``Heal`` last told it to beat (see ``heal``)."""
    named_at: float = float("-inf")
    """When that was."""
    place: int = 0
    """Where its name falls on the ring of all names, 0 to 2^64 - 1."""

    def __post_init__(self) -> None:
        self.place = place_of(self.name)

    @property
    def lives(self) -> bool:
        """Whether it is alive or suspected, rather than dead or left."""
        return self.state <= State.SUSPECT

    @property
    def status(self) -> Status:
        """
        As people are told: one that is about to leave is alive until it has.

        Its own goodbye counts as leaving even where its intent got lost; Serf calls
        that failed until the intent comes after all, and so does ``serf_status``.
        """
        if self.state is State.ALIVE:
            return Status.ALIVE
        if self.state is State.SUSPECT:
            return Status.SUSPECT
        left = self.state is State.LEFT or self.serf_status is SerfStatus.LEFT
        return Status.LEFT if left else Status.DEAD

    @property
    def takes_checksums(self) -> bool:
        return self.vsn[1] >= 5

    def as_member(self) -> Member:
        """As people and faces are told of it."""
        return Member(
            self.name,
            self.address,
            self.status,
            self.incarnation,
            self.key,
            dict(self.tags),
            self.rtt,
            self.changed,
            self.ended,
        )

    def as_node_state(self) -> NodeState:
        """For push/pulls, which tell of all members each time: made once."""
        made = self.node_state
        if (
            made is None
            or made.incarnation != self.incarnation
            or made.state is not self.state
            or made.address is not self.address
            or made.meta is not self.meta
            or made.vsn is not self.vsn
        ):
            made = self.node_state = NodeState(
                self.name,
                self.address,
                self.meta,
                self.incarnation,
                self.state,
                self.vsn,
            )
        return made

    def as_alive(self) -> Alive:
        """The claim that it lives, as gossip tells it."""
        return Alive(self.incarnation, self.name, self.address, self.meta, self.vsn)

    def holds(self, node: NodeState) -> bool:
        """Whether *node*, alive in a push/pull, says nothing that is not held."""
        return (
            self.listed
            and self.incarnation >= node.incarnation
            and self.address == node.address
            and self.vsn == node.vsn
        )

    @classmethod
    def of(cls, me: LocalNode) -> MemberRecord:
        """This node as a member among members."""
        return cls(
            me.name,
            me.address,
            meta=encode_tags(me.tags),
            incarnation=me.incarnation,
            state=State.ALIVE,
            tags=dict(me.tags),
            key=me.key,
            serf_status=SerfStatus.ALIVE,
        )

    @classmethod
    def remembered(cls, member: Remembered, now: float) -> MemberRecord:
        """As the disk kept it: dead until heard of."""
        silent_since = now - member.silent_for
        return cls(
            member.name,
            member.address,
            changed=silent_since,
            key=member.key,
            serf_status=SerfStatus.LEFT if member.left else SerfStatus.FAILED,
            stored=silent_since,
        )


class Members:
    """
    All members by name, this node included, and whose turn it is to be probed.

    *Listed* members are SWIM's: counted, probed, exchanged. The others are dead
    for so long that SWIM has forgotten them, and are remembered for Serf's day.
    """

    def __init__(self, us: MemberRecord, chance: Random) -> None:
        self.us = us
        self._chance = chance
        self._all = {us.name: us}
        self._in_turn = [us]
        self._next = 0
        self._alive = [us]
        """The ring: who is alive and no suspect, by the places of their names."""
        self._soon: dict[NodeName, None] = {}
        self.answered = deque[MemberRecord](maxlen=4)
        """Whose acks to our probes came last."""
        us.listed = True

    def __len__(self) -> int:
        """How many are listed: the n of all formulas."""
        return len(self._in_turn)

    def __iter__(self) -> Iterator[MemberRecord]:
        """All, listed or remembered, in the order they came."""
        return iter(self._all.values())

    def __repr__(self) -> str:
        return f"Members({list(self._all.values())})"

    @property
    def count(self) -> int:
        """All, listed or remembered."""
        return len(self._all)

    @property
    def count_alive(self) -> int:
        """Those that are alive and no suspects, and this node."""
        return len(self._alive)

    def listed(self) -> Iterator[MemberRecord]:
        """SWIM's, the dead of the last half minute included."""
        return (entry for entry in self._all.values() if entry.listed)

    def others(self) -> Iterator[MemberRecord]:
        """All but this node."""
        return (entry for entry in self._all.values() if entry is not self.us)

    def get(self, name: NodeName) -> MemberRecord | None:
        """Listed or remembered."""
        return self._all.get(name)

    def named(self, names: Iterable[NodeName]) -> list[MemberRecord]:
        """Those of *names* that are known, in that order."""
        return [self._all[name] for name in names if name in self._all]

    def rename_us(self, name: NodeName) -> None:
        """This node is called *name* now; nobody else is."""
        self.forget(name)
        del self._all[self.us.name]
        us = self.us
        us.name, us.place = name, place_of(name)
        us.node_state = None
        self._all[name] = us
        self._alive.sort(key=_place)

    def remember(self, entry: MemberRecord) -> None:
        """Keep one that is not listed."""
        self._all[entry.name] = entry

    def list_anew(self, entry: MemberRecord) -> None:
        """
        Count and probe *entry* from now on.

        It gets a random turn; one that is over in this pass waits for the next, and
        nobody who had a turn gets a second one.
        """
        self._all[entry.name] = entry
        if entry.state is State.ALIVE:
            self.take_off_ring(entry)
            insort(self._alive, entry, key=_place)
        if entry.listed:
            return
        entry.listed = True
        spot = self._chance.randrange(len(self._in_turn) + 1)
        self._in_turn.insert(spot, entry)
        if spot < self._next:
            self._next += 1

    def take_off_ring(self, entry: MemberRecord) -> None:
        """*entry* is suspected, or dead."""
        spot = bisect_left(self._alive, entry.place, key=_place)
        if spot < len(self._alive) and self._alive[spot].name == entry.name:
            del self._alive[spot]

    def forget(self, name: NodeName) -> None:
        """Keep nothing of *name*."""
        entry = self._all.pop(name, None)
        if entry is not None:
            self.take_off_ring(entry)
        if entry is not None and entry.listed:
            entry.listed = False
            spot = self._in_turn.index(entry)
            del self._in_turn[spot]
            if spot < self._next:
                self._next -= 1

    def probe_soon(self, name: NodeName) -> None:
        """Let *name* have the next turn, beside the one it has in this pass."""
        if len(self._soon) < FEW:
            self._soon[name] = None

    def next_to_probe(self, dead_before: float) -> MemberRecord | None:
        """
        The next living member in turn; None when there is none but us.

        Each pass visits each member once, in a new random order (SWIM, section 4.3).
        At its end, members dead since before *dead_before* are unlisted.
        """
        while self._soon:
            name = next(iter(self._soon))
            del self._soon[name]
            soon = self._all.get(name)
            if soon is not None and soon.listed and soon.lives:
                return soon
        for _ in range(2 * len(self._in_turn) + 1):
            if self._next >= len(self._in_turn):
                self._shuffle(dead_before)
            entry = self._in_turn[self._next]
            self._next += 1
            if entry.lives and entry is not self.us:
                return entry
        return None

    def successor(self) -> MemberRecord | None:
        """The next one after us on the ring; None: we are alone on it."""
        entry = next(self._after(self.us.place))
        return entry if entry is not self.us else None

    def predecessor(self) -> MemberRecord | None:
        """Whose successor we are; None also for an agent, which knows no ring."""
        entry = self._alive[bisect_left(self._alive, self.us.place, key=_place) - 1]
        return entry if entry is not self.us and entry.key is not None else None

    def in_charge_of(self, place: int, but: MemberRecord) -> Iterator[MemberRecord]:
        """
        The members with an identity that follow *place* on the ring, without *but*.

        So all find the same few for a task, without asking (consistent hashing).
        """
        for entry in islice(self._after(place), MOST_SEEN):
            if (
                entry.key is not None
                and entry.state is State.ALIVE
                and entry is not but
            ):
                yield entry

    def _after(self, place: int) -> Iterator[MemberRecord]:
        first = bisect_right(self._alive, place, key=_place)
        return (self._alive[spot] for spot in range(first - len(self._alive), first))

    def choose(
        self, wanted: int, fits: Callable[[MemberRecord], bool]
    ) -> list[MemberRecord]:
        """Up to *wanted* random listed members that *fit*, this node never."""
        return self._choose(self._in_turn, wanted, fits)

    def choose_alive(
        self, wanted: int, fits: Callable[[MemberRecord], bool] = lambda entry: True
    ) -> list[MemberRecord]:
        """The same of those that are alive and not suspected."""
        return self._choose(
            self._alive,
            wanted,
            lambda entry: entry.state is State.ALIVE and fits(entry),
        )

    def _choose(
        self,
        members: list[MemberRecord],
        wanted: int,
        fits: Callable[[MemberRecord], bool],
    ) -> list[MemberRecord]:
        """Draw from all; if too few of those fit, look at each of *members*."""
        chosen: list[MemberRecord] = []
        if len(self._in_turn) > FEW and len(self._in_turn) >= 4 * wanted:
            for _ in range(MOST_DRAWS):
                entry = self._chance.choice(self._in_turn)
                if entry is not self.us and entry not in chosen and fits(entry):
                    chosen.append(entry)
                    if len(chosen) == wanted:
                        return chosen
        fitting = [one for one in members if one is not self.us and fits(one)]
        return self._chance.sample(fitting, min(wanted, len(fitting)))

    def _shuffle(self, dead_before: float) -> None:
        for entry in self._in_turn:
            entry.listed = (
                entry.lives or entry is self.us or entry.changed > dead_before
            )
        self._in_turn = [entry for entry in self._in_turn if entry.listed]
        self._chance.shuffle(self._in_turn)
        self._next = 0


def _place(entry: MemberRecord) -> int:
    return entry.place


# --- Which claim wins: a plain order, (incarnation, state), so that claims may come in
# any order and more than once.


MAX_LEAP = 1_000_000
"""No member is suspected that often; who claims so would exhaust its 32 bits."""

MAX_FIRST_INCARNATION = 2**31
"""What is believed of a member never heard of: it must have room to refute."""

LAST_INCARNATION = 2**32 - 1
"""What fits the wire. No member gets there by itself: who is suspected once a second
needs a century."""


def supersedes(incarnation: int, state: State, held: MemberRecord) -> bool:
    """
    Whether a claim wins: by a higher incarnation, or by a worse state at the same one.

    This is the order of SWIM, section 4.2, except that there "dead" beats every
    incarnation. Here, as in memberlist, a newer "alive" beats it.
    """
    return (incarnation, state) > (held.incarnation, held.state)


def leaps(incarnation: int, held: int) -> bool:
    """Whether nobody can honestly have got from *held* to *incarnation*."""
    return incarnation > held + MAX_LEAP


# --- Who this node is among the members.


class LocalNode(Struct, frozen=True):
    """This node as it starts. The counters begin above all that it ever used."""

    name: NodeName
    address: Address
    """Where others reach us, UDP and TCP."""
    key: AuthorKey
    tags: dict[str, str] = field(default_factory=dict)
    """All of them, ``gc`` (see ``identity``) included."""
    second: tuple[NodeName, str] | None = None
    """What it is called while another member has its name, and the ``gc`` for that."""
    incarnation: int = 1
    """1 on a fresh node; one above the stored one at every later start."""
    clock: int = 1
    event_clock: int = 1
    event_heard: int | None = None
    """The newest time of which this node has heard user events; None: it is new."""
    query_heard: int | None = None
    """The same of queries."""
    started_ms: int = 0
    """The time at which it starts, by the clock on the wall."""

    def reached_at(self, address: Address) -> Address:
        """*address* as it is meant: port 0 is the one that all use, ours."""
        return address if address.port else Address(address.host, self.address.port)

    @classmethod
    def restored(
        cls,
        name: NodeName,
        address: Address,
        key: AuthorKey,
        tags: dict[str, str],
        counters: Mapping[str, int],
        second: tuple[NodeName, str] | None = None,
        started_ms: int = 0,
    ) -> LocalNode:
        """
        With what ``RememberCounter`` kept (*what* -> value), raised by one each.

        An incarnation to which only an enemy can have driven us begins anew: newcomers
        would not believe it, and those who held it forget it with us.
        """
        incarnation = counters.get("incarnation", 0) + 1
        return cls(
            name,
            address,
            key,
            tags,
            second,
            incarnation=incarnation if incarnation <= MAX_FIRST_INCARNATION else 1,
            clock=counters.get("clock", 0) + 1,
            event_clock=counters.get("event-clock", 0) + 1,
            event_heard=counters.get("event-heard"),
            query_heard=counters.get("query-heard"),
            started_ms=started_ms,
        )
