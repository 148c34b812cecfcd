"""
The state of the Serf layer: Lamport clocks, recently seen messages and running queries.

``SerfLayer``, at the end of the module, holds all of it.
"""

from collections import Counter, deque
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from gossipchat.base.containers import BoundedDict
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.members import LocalNode
from gossipchat.cluster.membership.core.workload import NEVER
from gossipchat.cluster.membership.events import Effect, PersistCounter
from gossipchat.cluster.wire.memberlist import Alive
from gossipchat.cluster.wire.serf import EVENT_SLOTS, Intent, Query

CLOCK_RESERVE = 64
"""Number of Lamport times that are reserved with each write to disk, so that most ticks
need no write. A restart skips the unused ones. This must stay well below Serf's window
of 512, or the jump would make other members' events look too old."""

MIN_LTIME_LIMIT = 2**40
"""Lamport times up to this value are always accepted, even if the wall clock is
wrong."""

MAX_SLOT_EVENTS = 512
"""Maximum number of user events with the same Lamport time, which is well within the
1,024 that receivers accept in a push/pull."""

MAX_EVENT_BYTES = 1024 * 1024
"""Maximum total size of all buffered user events."""

MAX_SEEN_QUERIES = 32_768
"""Maximum number of query IDs that are remembered. Queries to named members share a
Lamport time for up to a second, so the limit is far above what a node can handle in
that time."""

MAX_INCOMING_QUERIES = 2048
"""Maximum number of incoming queries that can be waiting for a local handler, and of
responses that are kept in case they have to be sent again."""

Item = TypeVar("Item")

EventContent = tuple[str, bytes | None]
"""A user event's name and payload."""

QueryId = tuple[int, int]
"""A query's Lamport time and random ID."""


@dataclass
class LamportClock:
    """
    A logical clock that never goes backward, optionally even across restarts.

    Source: Lamport, "Time, Clocks, and the Ordering of Events in a Distributed System".
    """

    counter: str
    """The name under which the clock is persisted, or empty if it is not persisted."""
    value: int
    """The time for our next message. Witnessing that message advances the clock."""
    limit: int = MIN_LTIME_LIMIT
    """The latest time that is accepted (see ``SerfLayer.set_wall_time``)."""
    persisted: int = 0
    """The value on disk, which is kept ahead of ``value``."""

    def witness(self, ltime: int) -> list[Effect]:
        """Advance the clock past an observed time, and persist it if necessary."""
        if self.value <= ltime <= self.limit:
            self.value = ltime + 1
        # Writes are asynchronous, so renew the reserve when half of it is left.
        if not self.counter or self.value + CLOCK_RESERVE // 2 <= self.persisted:
            return []
        self.persisted = self.value + CLOCK_RESERVE
        return [PersistCounter(what=self.counter, value=self.persisted)]


@dataclass
class LamportRing(Generic[Item]):
    """
    A ring buffer for deduplicating Serf's user events or queries.

    The buffer covers the 512 most recent Lamport times.
    """

    counter: str
    """The name under which ``newest`` is persisted, to prevent replays after a
    restart."""
    newest: int
    """The latest Lamport time of any broadcast event or query. The window ends here and
    not at our clock, because an attacker could advance the clock of this node alone."""
    slot_limit: int
    """The maximum number of items with the same Lamport time."""
    limit: int
    """The maximum total size of all items."""
    size: int = 0
    overflows: int = 0
    """The number of items for which there was no room."""
    slots: dict[int, tuple[int, dict[Item, int]]] = field(default_factory=dict)
    """For each slot, the Lamport time that occupies it and the size of each item."""
    cutoff: int = field(init=False)
    """Items at or before this time are ignored. They predate this node's join or
    restart, or their slots have been evicted."""
    is_synced: bool = False
    """Whether a push/pull has set the cutoff since this node started. Until then, the
    node cannot tell a new item from one that was sent while it was down."""

    def __post_init__(self) -> None:
        """Set the cutoff so that items seen before the last restart are ignored."""
        self.cutoff = self.newest

    def sync(self, cutoff: int) -> list[Effect]:
        """
        Start accepting user events or queries with a Lamport time after ``cutoff``.

        Only the first call has any effect.
        """
        if self.is_synced:
            return []
        self.is_synced = True
        self.cutoff = max(self.cutoff, cutoff)
        return self.advance(self.cutoff)

    def advance(self, ltime: int) -> list[Effect]:
        """Record and persist a Lamport time if it is the newest one seen."""
        if ltime <= self.newest:
            return []
        self.newest = ltime
        return [PersistCounter(what=self.counter, value=ltime)]

    def is_new(self, ltime: int, item: Item) -> bool:
        """Return whether an item is recent enough to track and is not a duplicate."""
        if ltime <= self.cutoff:
            return False
        if ltime < self.newest - EVENT_SLOTS:
            return False
        slot_time, items = self.slots.get(ltime % EVENT_SLOTS, (0, {}))
        return ltime > slot_time or (ltime == slot_time and item not in items)

    def add(self, ltime: int, item: Item, size: int = 1) -> bool:
        """
        Record a new item, and return whether there was room for it.

        Older slots are evicted to make room. If that is not enough, the caller must
        drop the item, because a second copy would not be recognized as a duplicate.
        """
        slot = ltime % EVENT_SLOTS
        slot_time, items = self.slots.get(slot, (0, {}))
        if slot_time < ltime:
            self.size -= sum(items.values())
            items = {}
            self.slots[slot] = (ltime, items)
        if self.size + size > self.limit:
            self._make_room(size, before=ltime)
        if self.size + size > self.limit or len(items) >= self.slot_limit:
            self.overflows += 1
            return False
        items[item] = size
        self.size += size
        return True

    def _make_room(self, size: int, before: int) -> None:
        for ltime in sorted(ltime for ltime, _ in self.slots.values()):
            if ltime >= before or self.size + size <= self.limit:
                return
            _, items = self.slots.pop(ltime % EVENT_SLOTS)
            self.size -= sum(items.values())
            self.cutoff = max(self.cutoff, ltime)


@dataclass
class KeyTally:
    """The responses to a key query so far."""

    request: events.KeysRequest
    members: int
    """The number of members that are expected to respond."""
    keys: Counter[str] = field(default_factory=Counter)
    primaries: Counter[str] = field(default_factory=Counter)
    problems: dict[NodeName, str] = field(default_factory=dict)
    absent: dict[NodeName, NodeName] = field(default_factory=dict)
    """The members that the responses name as absent, each with the first sender."""
    would_change: bool = False
    """In a check, whether the operation would change any member's keys."""
    behind: list[NodeName] = field(default_factory=list)
    """In a check, the members that would refuse the operation."""


@dataclass
class NameVote:
    """The votes in a conflict over our name, counted per address."""

    rival: Alive
    votes: Counter[Address] = field(default_factory=Counter)


@dataclass
class RunningQuery:
    """A query that this node sent and that is still accepting replies."""

    purpose: events.QueryRequest | events.ReachabilityRequest | KeyTally | NameVote
    awaited: dict[NodeName, None]
    """The members that are expected to reply and have not done so, as an ordered
    set."""
    body: bytes = b""
    """The encoded query, as it is sent directly to those members."""
    acked: set[NodeName] = field(default_factory=set)
    responded: set[NodeName] = field(default_factory=set)
    reply_bytes: int = 0
    """The total size of the senders' names and of the payloads so far."""

    @property
    def awaits_responses(self) -> bool:
        """Whether the awaited members must respond, and not only ack."""
        if isinstance(self.purpose, events.QueryRequest):
            return bool(self.purpose.names)
        return isinstance(self.purpose, KeyTally)


class SerfLayer:
    """
    Serf's part of ``MembershipState``.

    Args:
        local_node: Supplies the counters that were persisted before the last restart.
        config: The membership settings.
    """

    def __init__(self, local_node: LocalNode, config: MembershipConfig) -> None:
        counters = local_node.counters

        self.clock = LamportClock(counter="clock", value=counters.get("clock", 0) + 1)
        """The clock for join and leave intents."""
        self.intents = BoundedDict[NodeName, tuple[Intent, float]](config.max_intents)
        """The newest intent about each unknown member, and the time when it expires."""

        self.withheld_tags: dict[str, str] = {}
        """This node's tags that it does not advertise at present."""

        self.event_clock = LamportClock(
            counter="event-clock", value=counters.get("event-clock", 0) + 1
        )
        self.events = LamportRing[EventContent](
            counter="event-heard",
            newest=counters.get("event-heard", 0),
            slot_limit=MAX_SLOT_EVENTS,
            limit=MAX_EVENT_BYTES,
        )
        self.event_sent_at: dict[int, tuple[int, float]] = {}
        """For each slot of ``events``, its Lamport time and the earliest time at which
        one of its events was sent, on this node's monotonic clock."""
        self.waiting_events: deque[events.UserEventRequest] = deque()
        """Local events that wait until the cluster can take them, oldest first."""
        self.event_turnover = 0
        """The number of events that this node has received or missed since it last
        started a push/pull because of them."""
        self.event_repairs_due = 0
        """The number of periodic push/pulls that must not be skipped, because gossip
        may have missed this node with a recent event."""
        self.started_at = 0.0
        """Events that were sent before this time are not delivered."""
        self.has_synced_with_agent = False
        """Whether this node has merged a Serf agent's events since it started."""

        newest_query = counters.get("query-heard", 0)
        self.query_clock = LamportClock(counter="", value=newest_query + 1)
        self.queries = LamportRing[int](
            counter="query-heard",
            newest=newest_query,
            slot_limit=MAX_SEEN_QUERIES,
            limit=MAX_SEEN_QUERIES,
        )
        self.unanswered = BoundedDict[QueryId, tuple[Query, float]](
            MAX_INCOMING_QUERIES
        )
        """Incoming queries that a local handler may still answer, with their
        deadlines."""
        self.replies = BoundedDict[QueryId, tuple[bytes, ...]](MAX_INCOMING_QUERIES)
        """This node's encoded ack and response to each recent query."""
        self.running: dict[QueryId, RunningQuery] = {}
        self.key_tasks: dict[object, Query] = {}
        """Key queries that are waiting for the driver to finish a ``KeyTask``."""

        self.filter_budget = 0
        """Microseconds left for evaluating tag filters in the current second."""
        self.filter_budget_reset_at = NEVER
        self.last_vote_at = NEVER

    def set_wall_time(self, wall_ms: float) -> None:
        """
        Limit the Lamport clocks to the current Unix time in milliseconds.

        A limit stops an attacker from exhausting a clock. Because this limit is about
        the same on every node, a time that one node accepts is also accepted by the
        others.
        """
        for clock in (self.clock, self.event_clock, self.query_clock):
            clock.limit = max(MIN_LTIME_LIMIT, int(wall_ms))

    def recent_intent(self, name: NodeName, now: float) -> Intent | None:
        """Return the buffered intent about an unknown member, unless it has expired."""
        intent, expires_at = self.intents.get(name, (None, now))
        return intent if now <= expires_at else None
