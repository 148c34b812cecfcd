"""
What is to be told, and how often: queues that ride on packets until all is stale.

Order and counts are memberlist's (its ``TransmitLimitedQueue``); budgets are exact to
the byte: a packet is never longer than asked.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Sequence
from math import ceil, log10
from typing import NamedTuple

from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import Queued
from gossipchat.membership.members import Members
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import Dead, Suspect, decode

COMPOUND_BYTES = 2
"""A compound's own cost: its type and its count."""
LENGTH_BYTES = 2
"""Each part's cost in a compound beside itself."""
MAX_PARTS = 127
"""memberlist up to 0.2.3 misreads compounds of more."""


class Broadcast(NamedTuple):
    """An encoded message on its way; they sort in the order in which they are sent."""

    sends: int
    minus_length: int
    minus_serial: int
    body: bytes
    about: NodeName | None


class Queue:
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
        if about in self._by_name:
            self._remove(self._by_name[about])
        self._add(Broadcast(0, -len(body), -self._serial, body, about))
        if len(self._waiting) > self._limit:
            self._remove(self._waiting[-1])

    def drop_where(self, unwanted: Callable[[bytes], bool]) -> None:
        """Tell no more of what is *unwanted*."""
        for item in [one for one in self._waiting if unwanted(one.body)]:
            self._remove(item)

    def tells(self, about: NodeName) -> bool:
        """Whether a message about that member has still to be sent."""
        return about in self._by_name

    def take(self, room: int, most: int, quota: int) -> list[bytes]:
        """
        At most *most* messages that cost at most *room* bytes, lengths included.

        Each counts as sent once; what was sent *quota* times is done.
        """
        chosen: list[Broadcast] = []
        spot = 0
        while len(chosen) < most and spot < len(self._waiting):
            item = self._waiting[spot]
            if LENGTH_BYTES + len(item.body) <= room:
                room -= LENGTH_BYTES + len(item.body)
                chosen.append(item)
                self._remove(item)
            else:  # skip all that were sent as often and are too long
                spot = bisect_left(self._waiting, (item.sends, LENGTH_BYTES - room))
        for item in chosen:
            if item.sends + 1 < quota:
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
        self.claims = Queue(max(config.max_queue, config.max_members))
        self.intents = Queue(config.max_queue)
        self.queries = Queue(config.max_queue)
        self.events = Queue(config.max_queue)
        self.claimed = 0
        """How many claims were ever told here: one for each change of a member."""
        self._in_order = (self.claims, self.intents, self.queries, self.events)

    def __bool__(self) -> bool:
        """Whether anything waits to be told."""
        return any(self._in_order)

    def __repr__(self) -> str:
        return f"Broadcasts{self._in_order}"

    def fits(self, body: bytes) -> bool:
        """Whether a packet can ever take *body*: what does not must not wait."""
        return len(body) <= self.longest

    def fit(self, parts: Sequence[bytes]) -> bool:
        """Whether one packet takes them all."""
        length = sum(LENGTH_BYTES + len(part) for part in parts)
        return COMPOUND_BYTES + length <= self._budget

    @property
    def longest(self) -> int:
        """Bytes of the longest message that one packet takes."""
        return self._budget - COMPOUND_BYTES - LENGTH_BYTES

    def claim(self, about: NodeName, body: bytes, urgent: bool = False) -> Queued:
        """
        Tell the newest about a member instead of what was told before.

        *urgent*: it should not wait for the next tick.
        """
        self.claimed += 1
        if self.fits(body):
            self.claims.put(body, about)
        return Queued(about, urgent)

    def put(
        self, queue: Queue, body: bytes, about: NodeName | None = None
    ) -> list[Queued]:
        """Tell *body* by one of the other queues; not what no packet can ever take."""
        if not self.fits(body):
            return []
        queue.put(body, about)
        return [Queued()]

    def tells(self, about: NodeName) -> bool:
        """Whether something about that member waits to be told."""
        return self.claims.tells(about)

    def drop_suspicions(self) -> None:
        """Tell nobody any more of suspicions, and of deaths that others declared."""
        self.claims.drop_where(_is_against_another)

    def batch(self) -> tuple[bytes, ...]:
        """The parts of one gossip packet; empty when there is nothing to tell."""
        return tuple(self._take(self._budget - COMPOUND_BYTES, MAX_PARTS))

    def riding_on(self, primary: bytes) -> tuple[bytes, ...]:
        """*primary*, and after it what still fits into its packet."""
        room = self._budget - COMPOUND_BYTES - LENGTH_BYTES - len(primary)
        return (primary, *self._take(room, MAX_PARTS - 1))

    def _take(self, room: int, most: int) -> list[bytes]:
        quota = self.quota
        taken: list[bytes] = []
        for queue in self._in_order:
            if queue:
                more = queue.take(room, most, quota)
                room -= sum(LENGTH_BYTES + len(body) for body in more)
                most -= len(more)
                taken += more
        return taken

    @property
    def quota(self) -> int:
        """How often each message is sent: enough to reach all, with a margin."""
        return self._mult * ceil(log10(len(self._members) + 1))


def _is_against_another(body: bytes) -> bool:
    match decode(body):
        case Suspect():
            return True
        case Dead(_, node, by):
            return node != by
        case _:
            return False
