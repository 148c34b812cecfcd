"""
Queues of messages that are waiting to be gossiped or piggybacked on other packets.

The order and the number of transmissions follow memberlist's ``TransmitLimitedQueue``.
Sizes are computed exactly, so a packet never exceeds its budget.
"""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterable, Sequence
from math import ceil, log10
from typing import NamedTuple

from gossipchat.base.memory import MIB, MemoryUsage
from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.members import Members
from gossipchat.cluster.membership.events import BroadcastQueued
from gossipchat.cluster.wire.memberlist import Alive, Dead, Suspect, decode, encode
from gossipchat.cluster.wire.packets import MAX_PARTS

COMPOUND_HEADER_BYTES = 2
"""Size of a compound message's header, which holds its type and its number of parts."""

LENGTH_BYTES = 2
"""Size of the length field that each part adds to a compound message."""

MAX_QUEUE_LENGTH = 4096
"""Maximum number of messages in each queue."""


MAX_CLAIM_BYTES = 3 * MIB
"""Memory limit for the queue of alive, suspect and dead messages."""

MAX_SERF_QUEUE_BYTES = MIB
"""Memory limit for each of the queues of Serf messages."""

BROADCAST_BYTES = 200
"""Approximate memory for a queued message, in addition to its body."""


class QueuedBroadcast(NamedTuple):
    """An encoded message in a gossip queue. Messages sort by sending priority."""

    transmits: int
    negative_length: int
    negative_serial: int
    body: bytes
    about: NodeName | None
    is_local: bool


class BroadcastQueue:
    """
    A priority queue that favors the messages that have been sent the fewest times.

    Ties go to the longest message that fits, and then to the newest.

    Args:
        limit: The maximum number of messages. When the queue overflows, it drops the
            message with the lowest priority.
        max_bytes: A limit on the messages' memory, which is enforced in the same way.

    Attributes:
        used: An estimate of that memory.
        local_bytes: The total length of the messages that were put with ``is_local``.
        overflows: The number of messages that were dropped because of a limit.
    """

    def __init__(self, limit: int, max_bytes: int = MAX_SERF_QUEUE_BYTES) -> None:
        self.max_bytes = max_bytes
        self.used = 0
        self.local_bytes = 0
        self.overflows = 0
        self._limit = limit
        self._items: list[QueuedBroadcast] = []
        self._by_name: dict[NodeName, QueuedBroadcast] = {}
        self._serial = 0

    def __len__(self) -> int:
        """Return the number of queued messages."""
        return len(self._items)

    def __repr__(self) -> str:
        """Show the queued messages, for debugging."""
        return f"BroadcastQueue({self._items})"

    def put(
        self, body: bytes, about: NodeName | None = None, *, is_local: bool = False
    ) -> None:
        """Queue a message, replacing any queued message about the same member."""
        self._serial += 1
        self.drop(about)
        item = QueuedBroadcast(
            transmits=0,
            negative_length=-len(body),
            negative_serial=-self._serial,
            body=body,
            about=about,
            is_local=is_local,
        )
        self._add(item)
        while len(self._items) > self._limit or self.used > self.max_bytes:
            self.overflows += 1
            self._remove(self._items[-1])

    def drop(self, about: NodeName | None) -> None:
        """Discard the queued message about a member, if there is one."""
        if about in self._by_name:
            self._remove(self._by_name[about])

    def drop_suspicions(self) -> None:
        """Discard all suspect and dead messages, except for members' leave messages."""
        for item in list(self._items):
            claim = decode(item.body)
            is_death = isinstance(claim, Dead) and claim.node != claim.by
            if is_death or isinstance(claim, Suspect):
                self._remove(item)

    def has_message_about(self, name: NodeName) -> bool:
        """Return whether a message about the member is still queued."""
        return name in self._by_name

    def take(self, room: int, max_messages: int, max_transmits: int) -> list[bytes]:
        """
        Select the messages for one packet, and increment their transmit counts.

        Args:
            room: The number of bytes available, including each part's length field.
            max_messages: The maximum number of messages to return.
            max_transmits: A message leaves the queue once it has been sent this often.
        """
        chosen: list[QueuedBroadcast] = []
        index = 0
        while len(chosen) < max_messages and index < len(self._items):
            item = self._items[index]
            size = LENGTH_BYTES + len(item.body)
            if size <= room:
                room -= size
                chosen.append(item)
                self._remove(item)
            else:
                # Skip the other messages with this transmit count that are too long.
                max_length = room - LENGTH_BYTES
                index = bisect_left(self._items, (item.transmits, -max_length))
        for item in chosen:
            if item.transmits + 1 < max_transmits:
                self._add(item._replace(transmits=item.transmits + 1))
        return [item.body for item in chosen]

    def _add(self, item: QueuedBroadcast) -> None:
        insort(self._items, item)
        self.used += BROADCAST_BYTES + len(item.body)
        if item.is_local:
            self.local_bytes += len(item.body)
        if item.about is not None:
            self._by_name[item.about] = item

    def _remove(self, item: QueuedBroadcast) -> None:
        del self._items[bisect_left(self._items, item)]
        self.used -= BROADCAST_BYTES + len(item.body)
        if item.is_local:
            self.local_bytes -= len(item.body)
        if item.about is not None:
            del self._by_name[item.about]


class Broadcasts:
    """
    The four gossip queues, in priority order: claims, intents, queries and user events.

    The methods that queue a message return ``BroadcastQueued``. The caller must include
    it in its effects, because that is what starts the gossip timer.

    Args:
        config: The membership settings.
        members: The member list, whose size determines how often messages are sent.
        budget: The bytes available for messages in a packet, after subtracting the
            label and the encryption overhead.
    """

    def __init__(self, config: MembershipConfig, members: Members, budget: int) -> None:
        self._retransmit_mult = config.retransmit_mult
        self._members = members
        self._budget = budget
        self.max_message_bytes = self._room_after([b""])
        """The size of the longest message that fits in a packet."""
        self.claims = BroadcastQueue(
            max(MAX_QUEUE_LENGTH, config.max_members), MAX_CLAIM_BYTES
        )
        self.intents = BroadcastQueue(MAX_QUEUE_LENGTH)
        self.queries = BroadcastQueue(MAX_QUEUE_LENGTH)
        self.events = BroadcastQueue(MAX_QUEUE_LENGTH)
        self._queues = (self.claims, self.intents, self.queries, self.events)
        self._turns = 0

    def __bool__(self) -> bool:
        """Return whether any message is waiting to be sent."""
        return any(self._queues)

    def __repr__(self) -> str:
        """Show all four queues, for debugging."""
        return f"Broadcasts{self._queues}"

    def memory_usage(self) -> MemoryUsage:
        """
        Return the memory usage of all queues together, with no breakdown by sender.
        """
        return MemoryUsage(
            name="gossip_queues",
            used=sum(queue.used for queue in self._queues),
            limit=sum(queue.max_bytes for queue in self._queues),
            overflows=sum(queue.overflows for queue in self._queues),
        )

    def fits(self, *parts: bytes) -> bool:
        """Return whether the encoded messages fit in one packet."""
        return self._room_after(parts) >= 0

    def put_claim(self, claim: Alive | Suspect | Dead) -> BroadcastQueued:
        """Queue an alive, suspect or dead message, replacing any about that member."""
        self.put(self.claims, encode(claim), about=claim.node)
        return BroadcastQueued()

    def put(
        self,
        queue: BroadcastQueue,
        body: bytes,
        about: NodeName | None = None,
        *,
        is_local: bool = False,
    ) -> list[BroadcastQueued]:
        """Add a message to one of the queues, unless it is too long for any packet."""
        if not self.fits(body):
            return []
        queue.put(body, about, is_local=is_local)
        return [BroadcastQueued()]

    def fill(self, *first: bytes) -> tuple[bytes, ...]:
        """Return the given messages, plus as much gossip as fits in the packet."""
        return self._fill(first, self._queues)

    def fill_in_turn(self, *first: bytes) -> tuple[bytes, ...]:
        """
        Fill a packet like ``fill``, but let the queues take turns at choosing first.

        Thousands of claims take minutes to gossip. In memberlist's strict order, a
        query would time out behind them, and events and intents would wait as long.
        """
        waiting = deque(queue for queue in self._queues if queue)
        waiting.rotate(self._turns)
        self._turns += 1
        return self._fill(first, waiting)

    def _fill(
        self, first: Sequence[bytes], queues: Iterable[BroadcastQueue]
    ) -> tuple[bytes, ...]:
        parts = list(first)
        taken = {}
        for queue in filter(None, queues):
            taken[queue] = queue.take(
                room=self._room_after(parts),
                max_messages=MAX_PARTS - len(parts),
                max_transmits=self._max_transmits(),
            )
            parts += taken[queue]
        # The receiver should learn of a member before it reads that member's intent.
        in_order = (body for queue in self._queues for body in taken.get(queue, ()))
        return (*first, *in_order)

    def _max_transmits(self) -> int:
        """Return how many times to send a message so that it reaches all members."""
        return self._retransmit_mult * ceil(log10(len(self._members) + 1))

    def _room_after(self, parts: Sequence[bytes]) -> int:
        overhead = COMPOUND_HEADER_BYTES + LENGTH_BYTES * len(parts)
        return self._budget - overhead - sum(map(len, parts))
