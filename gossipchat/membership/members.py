"""The member list (``Members``), one row of it (``MemberRecord``), and this node."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum
from functools import lru_cache
from hashlib import blake2b
from itertools import islice
from operator import attrgetter
from random import Random

from msgspec import Struct, field

from gossipchat.effects import Notify
from gossipchat.membership.events import Member, MemberChanged, SendPacket, Status
from gossipchat.membership.pacing import NEVER
from gossipchat.membership.suspicion import Suspicion
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire import memberlist
from gossipchat.wire.memberlist import OUR_VSN, Alive, NodeState, State, Vsn
from gossipchat.wire.serf import Coordinate, encode_tags

FEW = 16
"""Below this many members, a random choice looks at each instead of drawing."""
MOST_DRAWS = 64
"""Random members that are looked at; if too few of them fit, each is."""
MOST_SEEN = 256
"""Members on the ring that are searched for some with an identity among agents."""
MAX_INCARNATION_JUMP = 1_000_000
"""No member is suspected that often; who claims so would exhaust its 32 bits."""
MAX_FIRST_INCARNATION = 2**31
"""What is believed of a member never heard of: it must have room to refute."""

_place = attrgetter("place")


class SerfStatus(Enum):
    """Where Serf, which knows intents, sees a member; the numbers are its wire's."""

    ALIVE = 1
    LEAVING = 2
    LEFT = 3
    FAILED = 4


@lru_cache(maxsize=16_384)
def ring_position(name: str) -> int:
    """A fair place for *name* among 2^64, the same on every node."""
    spelled = name.encode("utf-8", "surrogateescape")
    return int.from_bytes(blake2b(spelled, digest_size=8).digest())


class MemberRecord(Struct, eq=False):
    """
    One member as the rules see and change it; others see ``Member``. *state* is SWIM's
    view of it, *serf_status* adds whether it meant to go, and people see ``status``.
    """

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
    acked: float = NEVER
    """When its last ack to a probe of ours came."""
    digest: bytes = b""
    """The digest of all members it knows that this ack brought (``push_pull``)."""
    rtts: tuple[float, ...] = ()
    """The last few round trips that moved our own coordinate."""
    suspicion: Suspicion | None = None
    serf_status: SerfStatus = SerfStatus.FAILED
    status_ltime: int = 0
    """Lamport time of the newest intent about it."""
    in_table: bool = False
    """Whether SWIM's table has it; otherwise it is only remembered, as dead."""
    met: float = NEVER
    """When it was first heard of; ``NEVER``: before this process started."""
    stored: float = 0.0
    """When ``PersistMember`` was last said of it."""
    ended: bool = False
    """Its death is proven (see ``death``)."""
    must_beat: int = 0
    """The incarnation that a ``Heal`` last told it to beat (see ``heal``)."""
    named_at: float = NEVER
    """When that was."""
    place: int = 0
    """Where its name falls on the ring of all names, 0 to 2^64 - 1."""

    def __post_init__(self) -> None:
        self.place = ring_position(self.name)

    @property
    def is_live(self) -> bool:
        """Whether it is alive or suspected, rather than dead or left."""
        return self.state <= State.SUSPECT

    @property
    def status(self) -> Status:
        """
        As people are told: one that is about to leave is alive until it has.

        Its own goodbye counts as leaving even where its intent got lost; Serf calls
        that failed until the intent comes after all, and so does ``serf_status``.
        """
        if self.is_live:
            return Status.ALIVE if self.state is State.ALIVE else Status.SUSPECT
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

    def as_alive(self) -> Alive:
        """The claim that it lives, as gossip tells it."""
        return Alive(self.incarnation, self.name, self.address, self.meta, self.vsn)

    def show(self, was: Status | None, why: str = "") -> Notify:
        """Tell people that it has changed."""
        return Notify(MemberChanged(self.as_member(), was, why))

    def packet(self, *messages: memberlist.Message) -> SendPacket:
        """Send it *messages* in one packet, without gossip."""
        parts = tuple(map(memberlist.encode, messages))
        return SendPacket(self.address, parts, self.takes_checksums)

    def is_leap(self, incarnation: int) -> bool:
        """Whether it can't honestly have got to *incarnation*."""
        return incarnation > self.incarnation + MAX_INCARNATION_JUMP

    def holds(self, node: NodeState) -> bool:
        """Whether *node*, from a push/pull, is alive and says nothing new."""
        old = node.state is State.ALIVE and node.incarnation <= self.incarnation
        same = self.address == node.address and self.vsn == node.vsn
        return old and same and self.in_table

    @classmethod
    def of(cls, me: LocalNode) -> MemberRecord:
        """
        This node as a member, at an incarnation above its last. One to which only an
        enemy can have driven it begins anew: newcomers would not believe it.
        """
        us = cls(me.name, me.address, encode_tags(me.tags))
        last = me.counters.get("incarnation", 0)
        us.incarnation = last + 1 if last < MAX_FIRST_INCARNATION else 1
        us.state, us.serf_status = State.ALIVE, SerfStatus.ALIVE
        us.tags, us.key = dict(me.tags), me.key
        return us


Fits = Callable[[MemberRecord], bool]


class Members:
    """
    All members by name, this node included, and whose turn it is to be probed.

    Those in SWIM's *table* are counted, probed and exchanged. The others are dead
    for so long that SWIM has forgotten them, and are remembered for Serf's day.
    After that only their addresses are kept (``MembershipState.last_addresses``).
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
        self._long_dead: list[MemberRecord] = []
        self._sorted_dead = NEVER
        self.suspects: dict[NodeName, MemberRecord] = {}
        """All who are suspected."""
        us.in_table = True

    def __len__(self) -> int:
        """How many are in the table: the n of all formulas."""
        return len(self._in_turn)

    def __iter__(self) -> Iterator[MemberRecord]:
        """All, in the table or remembered, in the order they came."""
        return iter(self._all.values())

    def __repr__(self) -> str:
        return f"Members({list(self._all.values())})"

    @property
    def count(self) -> int:
        """All, in the table or remembered."""
        return len(self._all)

    @property
    def live_count(self) -> int:
        """Those that are alive or suspected, and this node."""
        return len(self._alive) + len(self.suspects)

    def others(self) -> Iterator[MemberRecord]:
        """All but this node."""
        return (entry for entry in self._all.values() if entry is not self.us)

    def get(self, name: NodeName) -> MemberRecord | None:
        """In the table or remembered."""
        return self._all.get(name)

    def named(self, names: Iterable[NodeName]) -> list[MemberRecord]:
        """Those of *names* that are known, in that order."""
        return [self._all[name] for name in names if name in self._all]

    def rename_us(self, name: NodeName) -> None:
        """This node is called *name* now; nobody else is."""
        self.forget(name)
        del self._all[self.us.name]
        self.us.name, self.us.place = name, ring_position(name)
        self._all[name] = self.us
        self._alive.sort(key=_place)

    def remember(self, entry: MemberRecord) -> None:
        """Keep a dead member outside the table, unless its name is known already."""
        self._all.setdefault(entry.name, entry)

    def change(
        self, entry: MemberRecord, incarnation: int, state: State, now: float
    ) -> None:
        """Give another member, perhaps a new one, that *incarnation* and *state*."""
        if state is not entry.state and (entry.is_live or state is State.ALIVE):
            entry.changed = now
        entry.incarnation, entry.state, entry.suspicion = incarnation, state, None
        self.put_in_table(entry)

    def put_in_table(self, entry: MemberRecord) -> None:
        """
        Count and probe *entry* from now on. A new one gets a random turn, and nobody
        who had a turn in this pass gets a second one for its sake.
        """
        self._all[entry.name] = entry
        self._take_from_living(entry)
        if entry.state is State.ALIVE:
            insort(self._alive, entry, key=_place)
        elif entry.state is State.SUSPECT:
            self.suspects[entry.name] = entry
        if not entry.in_table:
            entry.in_table, spot = True, self._chance.randrange(len(self._in_turn) + 1)
            self._in_turn.insert(spot, entry)
            self._next += spot < self._next

    def forget(self, name: NodeName) -> None:
        """Keep nothing of *name*."""
        entry = self._all.pop(name, None)
        if entry is not None and entry.in_table:
            self._take_from_living(entry)
            entry.in_table, spot = False, self._in_turn.index(entry)
            del self._in_turn[spot]
            self._next -= spot < self._next

    def _take_from_living(self, entry: MemberRecord) -> None:
        self.suspects.pop(entry.name, None)
        spot = bisect_left(self._alive, entry.place, key=_place)
        if spot < len(self._alive) and self._alive[spot].name == entry.name:
            del self._alive[spot]

    def longest_dead(self, now: float) -> MemberRecord | None:
        """
        Who makes room in a full list. They are sorted once a second at most: a flood of
        made-up names must not have all members looked at for each.
        """
        if not self._long_dead and now >= self._sorted_dead + 1.0:
            dead = (entry for entry in self.others() if not entry.is_live)
            self._long_dead = sorted(dead, key=lambda entry: -entry.changed)
            self._sorted_dead = now
        while self._long_dead:
            entry = self._long_dead.pop()
            if not entry.is_live and self.get(entry.name) is entry:
                return entry
        return None

    def probe_soon(self, name: NodeName) -> None:
        """Give *name* an extra turn: ``next_to_probe`` takes these first."""
        if len(self._soon) < FEW:
            self._soon[name] = None

    def next_to_probe(self, died_by: float) -> MemberRecord | None:
        """
        The next living member in turn; None when there is none but us.

        Each pass visits each member once, in a new random order (SWIM, section 4.3).
        At its end, members that had *died_by* then leave the table.
        """
        for name in list(self._soon):
            del self._soon[name]
            if (soon := self._all.get(name)) and soon.is_live:
                return soon
        for _ in range(2 * len(self._in_turn) + 1):
            if self._next >= len(self._in_turn):
                for one in self._in_turn:
                    one.in_table = (
                        one.is_live or one is self.us or one.changed > died_by
                    )
                self._in_turn = [one for one in self._in_turn if one.in_table]
                self._chance.shuffle(self._in_turn)
                self._next = 0
            entry = self._in_turn[self._next]
            self._next += 1
            if entry.is_live and entry is not self.us:
                return entry
        return None

    def neighbour(self, step: int) -> MemberRecord | None:
        """Our successor (+1) or predecessor (-1) on the ring; None if we are alone."""
        spot = bisect_left(self._alive, self.us.place, key=_place) + step
        return self._alive[spot % len(self._alive)] if len(self._alive) > 1 else None

    def in_charge_of(
        self, place: int, count: int, but: MemberRecord
    ) -> list[MemberRecord]:
        """
        *count* members with an identity that follow *place* on the ring, without *but*.
        So all find the same few for a task, without asking (consistent hashing).
        """
        ring, first = self._alive, bisect_right(self._alive, place, key=_place)
        seen = (ring[spot] for spot in range(first - len(ring), first)[:MOST_SEEN])
        fit = (one for one in seen if one.key and one.is_live and one is not but)
        return list(islice(fit, count))

    def choose(self, wanted: int, fits: Fits) -> list[MemberRecord]:
        """Up to *wanted* random members of the table that *fit*, this node never."""
        return self._choose(self._in_turn, wanted, fits)

    def choose_alive(
        self, wanted: int, fits: Fits = lambda entry: True
    ) -> list[MemberRecord]:
        """The same of those that are alive and not suspected."""
        return self._choose(
            self._alive, wanted, lambda one: one.state is State.ALIVE and fits(one)
        )

    def _choose(
        self, members: list[MemberRecord], wanted: int, fits: Fits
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


class LocalNode(Struct, frozen=True):
    """This node as it starts."""

    name: NodeName
    address: Address
    """Where others reach us, UDP and TCP."""
    key: AuthorKey
    tags: dict[str, str] = field(default_factory=dict)
    """All of them, ``gc`` (see ``identity``) included."""
    counters: Mapping[str, int] = field(default_factory=dict)
    """What ``PersistCounter`` kept in earlier lives; this one begins above them."""
    fallback: tuple[NodeName, str] | None = None
    """What it is called while another member has its name, and the ``gc`` for that."""
    started_ms: int = 0
    """The time at which it starts, by the clock on the wall."""

    def reached_at(self, address: Address) -> Address:
        """*address* as it is meant: port 0 is the one that all use, ours."""
        return address if address.port else Address(address.host, self.address.port)
