"""
What Serf's layer remembers: three Lamport clocks, what was heard lately, and the
queries under way. ``SerfLayer``, at the end, holds all of it.
"""

from collections import Counter
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from gossipchat.membership import events
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import Effect, PersistCounter
from gossipchat.membership.members import LocalNode
from gossipchat.types import Address, BoundedDict, NodeName
from gossipchat.wire.memberlist import Alive
from gossipchat.wire.serf import EVENT_SLOTS, Intent, Query

CLOCK_RESERVE = 64
"""Times stored ahead, so that few ticks write. A restart skips as many, and must stay
far below Serf's window of 512, or it would make others' events too old."""
MIN_LTIME_LIMIT = 2**40
"""Times up to this one are always taken: some clocks on the wall are wrong."""
MAX_SLOT_BYTES = 32_768
"""Events of one time: 512 at most, and receivers of our push/pulls take 1,024."""
MAX_SLOT_QUERIES = 64

Item = TypeVar("Item")
Content = tuple[str, bytes | None]
"""An event's name and payload."""
QueryId = tuple[int, int]
"""A query's Lamport time, and its random number."""
MAX_EVENT_BYTES = 4 << 20
"""Recent user events that are kept to be passed on."""


@dataclass
class LamportClock:
    """Order without wall clocks: Lamport, Time, Clocks, and the Ordering of Events."""

    counter: str
    """Its name on disk, so that it does not go back at a start; empty: not kept."""
    value: int
    """The time that our next message gets: which we witness, then, as any."""
    latest: int = MIN_LTIME_LIMIT
    """Whatever bears a later time is dropped (``SerfLayer.set_wall_time``)."""
    stored: int = 0

    def witness(self, seen: int) -> list[Effect]:
        """Somebody was at *seen* already: be later from now on."""
        if self.value <= seen <= self.latest:
            self.value = seen + 1
        # half a block early, for the disk takes its time
        if not self.counter or self.value + CLOCK_RESERVE // 2 <= self.stored:
            return []
        self.stored = self.value + CLOCK_RESERVE
        return [PersistCounter(self.counter, self.stored)]


@dataclass
class LamportRing(Generic[Item]):
    """The events or queries of the last 512 Lamport times, to obey each only once."""

    counter: str
    """The name of ``newest`` on disk, so that our next life obeys nothing twice."""
    newest: int | None
    """Of what went to all; the ring ends here, not at our clock, which somebody may
    have moved alone. None: we are new, and don't know yet what is past."""
    slot_limit: int
    limit: float = float("inf")
    """For the sizes of the items of one time, and of all."""
    size: int = 0
    slots: dict[int, tuple[int, dict[Item, int]]] = field(default_factory=dict)
    """By slot: a time, and its items with their sizes."""

    def __post_init__(self) -> None:
        self.past = self.newest or 0
        """Up to this time, things were said before we came or started."""

    def begin_after(self, past: int) -> list[Effect]:
        """If we are new, leave to others what was said up to the time *past*."""
        if self.newest is not None:
            return []
        self.past = max(0, past)
        return self.advance(self.past)

    def advance(self, ltime: int) -> list[Effect]:
        if self.newest is not None and ltime <= self.newest:
            return []
        self.newest = ltime
        return [PersistCounter(self.counter, ltime)]

    def is_news(self, ltime: int, item: Item) -> bool:
        """Whether it is neither known, nor too old to tell."""
        if self.newest is None or ltime < max(self.past + 1, self.newest - EVENT_SLOTS):
            return False
        held, items = self.slots.get(ltime % EVENT_SLOTS, (0, {}))
        return ltime > held or (ltime == held and item not in items)

    def keep(self, ltime: int, item: Item, size: int = 1) -> bool:
        """Whether the news fits. If not, drop it: a second copy would not be known."""
        held, items = self.slots.get(ltime % EVENT_SLOTS, (0, {}))
        if held < ltime:
            self.size -= sum(items.values())
            items = {}
            self.slots[ltime % EVENT_SLOTS] = (ltime, items)
        if size > min(self.limit - self.size, self.slot_limit - sum(items.values())):
            return False
        items[item] = size
        self.size += size
        return True


@dataclass
class KeyCount:
    """The answers to a key query: how many of *members* have which key."""

    asked: events.KeysRequest
    members: int
    keys: Counter[str] = field(default_factory=Counter)
    primaries: Counter[str] = field(default_factory=Counter)
    problems: dict[NodeName, str] = field(default_factory=dict)


@dataclass
class Poll:
    """The answers about our name: the address that each member holds for it."""

    rival: Alive
    known_before: float
    votes: Counter[Address] = field(default_factory=Counter)
    late_votes: Counter[Address] = field(default_factory=Counter)
    """Of those who came with the rival: where nobody else is, they decide."""


@dataclass
class RunningQuery:
    """One of ours that may still be answered."""

    purpose: events.QueryRequest | events.ReachabilityRequest | KeyCount | Poll
    awaited: dict[NodeName, None]
    """Who should answer and has not, as far as that is known."""
    body: bytes = b""
    acked: set[NodeName] = field(default_factory=set)
    responded: set[NodeName] = field(default_factory=set)


class SerfLayer:
    """Serf's part of ``MembershipState``, from where the last life of *me* ended."""

    def __init__(self, me: LocalNode, config: MembershipConfig) -> None:
        last, limits = me.counters.get, (MAX_SLOT_BYTES, MAX_EVENT_BYTES)
        self.clock = LamportClock("clock", last("clock", 0) + 1)
        """Of intents."""
        self.intents = BoundedDict[NodeName, tuple[Intent, float]](config.max_intents)
        """The newest one of each unknown member, and until when it waits for that."""
        self.event_clock = LamportClock("event-clock", last("event-clock", 0) + 1)
        self.events = LamportRing[Content]("event-heard", last("event-heard"), *limits)
        heard = last("query-heard")
        self.query_clock = LamportClock("", (heard or 0) + 1)
        self.queries = LamportRing[int]("query-heard", heard, MAX_SLOT_QUERIES)
        self.open = BoundedDict[QueryId, tuple[Query, float]](512)
        """Queries that mean us, and until when local programs may answer them."""
        self.running: dict[QueryId, RunningQuery] = {}
        self.key_tasks: dict[object, Query] = {}
        """Queries that wait until the node has changed or listed its keys, by id."""
        self.filter_budget = 0
        """Microseconds left for tag filters in the second ``filter_second``."""
        self.filter_second = self.last_poll = float("-inf")

    def set_wall_time(self, wall_ms: float) -> None:
        """
        No clock gets beyond it, so none is worn out by leaps. It is the same for all:
        whatever one node's clock was moved to, the others take.
        """
        for clock in (self.clock, self.event_clock, self.query_clock):
            clock.latest = max(MIN_LTIME_LIMIT, int(wall_ms))

    def recent_intent(self, name: NodeName, now: float) -> Intent | None:
        intent, until = self.intents.get(name, (None, now))
        return intent if now <= until else None
