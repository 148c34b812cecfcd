"""
What is to be told, and how often: queues that ride on packets until all is stale.

Order and counts are memberlist's (its ``TransmitLimitedQueue``); budgets are exact to
the byte: a packet is never longer than asked.
"""

from bisect import bisect_left, insort
from collections.abc import Sequence
from math import ceil, log10
from typing import NamedTuple

from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import BroadcastQueued
from gossipchat.membership.members import Members
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import Alive, Dead, Suspect, decode, encode
from gossipchat.wire.packets import MAX_PARTS

COMPOUND_BYTES = 2
"""A compound's own cost: its type and its count."""
LENGTH_BYTES = 2
"""Each part's cost in a compound beside itself."""
MAX_QUEUE = 4096
"""Messages waiting in each queue; those sent most often go first."""


class Broadcast(NamedTuple):
    """An encoded message on its way; they sort in the order in which they are sent."""

    sends: int
    minus_length: int
    minus_serial: int
    body: bytes
    about: NodeName | None


class BroadcastQueue:
    """
    Messages by how often they were sent; those sent least go first.

    Among equals the longest that fits goes first, then the newest. Messages about
    the same member replace each other, others never do. At most *limit* wait.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._waiting: list[Broadcast] = []
        self._by_name: dict[NodeName, Broadcast] = {}
        self._serial = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def __repr__(self) -> str:
        return f"Queue({self._waiting})"

    def put(self, body: bytes, about: NodeName | None = None) -> None:
        """Tell *body*, instead of what waits *about* the same member."""
        self._serial += 1
        self.drop(about)
        self._add(Broadcast(0, -len(body), -self._serial, body, about))
        if len(self._waiting) > self._limit:
            self._remove(self._waiting[-1])

    def drop(self, about: NodeName | None) -> None:
        """Tell no more of what waits *about* that member."""
        if about in self._by_name:
            self._remove(self._by_name[about])

    def drop_suspicions(self) -> None:
        """Tell no more of suspicions, and of deaths that others declared."""
        for item in list(self._waiting):
            told = decode(item.body)
            if type(told) is Suspect or (type(told) is Dead and told.node != told.by):
                self._remove(item)

    def tells(self, about: NodeName) -> bool:
        """Whether a message about that member has still to be sent."""
        return about in self._by_name

    def take(self, room: int, max_messages: int, max_transmits: int) -> list[bytes]:
        """
        At most *most* messages that cost at most *room* bytes, lengths included.

        Each counts as sent once; what was sent *quota* times is done.
        """
        chosen: list[Broadcast] = []
        spot = 0
        while len(chosen) < max_messages and spot < len(self._waiting):
            item = self._waiting[spot]
            if LENGTH_BYTES + len(item.body) <= room:
                room -= LENGTH_BYTES + len(item.body)
                chosen.append(item)
                self._remove(item)
            else:  # skip all that were sent as often and are too long
                spot = bisect_left(self._waiting, (item.sends, LENGTH_BYTES - room))
        for item in chosen:
            if item.sends + 1 < max_transmits:
                self._add(Broadcast(item.sends + 1, *item[1:]))
        return [item.body for item in chosen]

    def _add(self, item: Broadcast) -> None:
        insort(self._waiting, item)
        if item.about is not None:
            self._by_name[item.about] = item

    def _remove(self, item: Broadcast) -> None:
        del self._waiting[bisect_left(self._waiting, item)]
        if item.about is not None:
            del self._by_name[item.about]


class Broadcasts:
    """
    All that is to be told: claims first, then Serf's intents, queries and events.

    *budget*: bytes of a packet that are left for parts, after label and encryption.
    Whoever puts something in returns the ``Queued`` that it gets, or nobody gossips.
    """

    def __init__(self, config: MembershipConfig, members: Members, budget: int) -> None:
        self._mult = config.retransmit_mult
        self._members = members
        self._budget = budget
        self.longest = self._room([b""])
        """Bytes of the longest message that one packet takes."""
        self.claims = BroadcastQueue(max(MAX_QUEUE, config.max_members))
        self.intents = BroadcastQueue(MAX_QUEUE)
        self.queries = BroadcastQueue(MAX_QUEUE)
        self.events = BroadcastQueue(MAX_QUEUE)
        self.claimed = 0
        """How many claims were ever told here: one for each change of a member."""
        self._in_order = (self.claims, self.intents, self.queries, self.events)

    def __bool__(self) -> bool:
        """Whether anything waits to be told."""
        return any(self._in_order)

    def __repr__(self) -> str:
        return f"Broadcasts{self._in_order}"

    def fits(self, *parts: bytes) -> bool:
        """Whether one packet takes all *parts*."""
        return self._room(parts) >= 0

    def claim(
        self, claim: Alive | Suspect | Dead, urgent: bool = False
    ) -> BroadcastQueued:
        """Tell *claim* instead of older ones of its member; at once, if *urgent*."""
        self.claimed += 1
        self.put(self.claims, encode(claim), claim.node)
        return BroadcastQueued(claim.node, urgent)

    def put(
        self, queue: BroadcastQueue, body: bytes, about: NodeName | None = None
    ) -> list[BroadcastQueued]:
        """Tell *body* by *queue*, unless no packet could ever take it."""
        if not self.fits(body):
            return []
        queue.put(body, about)
        return [BroadcastQueued()]

    def fill(self, *first: bytes) -> tuple[bytes, ...]:
        """The parts of one packet: *first*, and as much of the queues as still fits."""
        parts = [*first]
        for queue in filter(None, self._in_order):
            # each message is sent often enough to reach all, with a margin
            quota = self._mult * ceil(log10(len(self._members) + 1))
            parts += queue.take(self._room(parts), MAX_PARTS - len(parts), quota)
        return tuple(parts)

    def _room(self, parts: Sequence[bytes]) -> int:
        used = COMPOUND_BYTES + LENGTH_BYTES * len(parts) + sum(map(len, parts))
        return self._budget - used
