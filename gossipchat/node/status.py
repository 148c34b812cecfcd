"""How a node is doing: its status, the warnings in it, and those who follow it."""

from collections.abc import Callable
from operator import attrgetter

from msgspec import Struct, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from gossipchat.effects import MemberForgotten, Warned, WarningOver
from gossipchat.membership.events import MemberChanged, PacketRefused, Status
from gossipchat.node.calls import Deadline, Stop, Watchers, deferred
from gossipchat.node.log_events import COPIED_KEY, StoreSetAside
from gossipchat.node.seeds import SeedAnswered, SeedSilent, SeedUnresolved
from gossipchat.node.upkeep import CheckFailed, SaidMuch
from gossipchat.replication.events import ForkSeen
from gossipchat.types import AuthorKey, Durations, NodeName

MAX_TROUBLES = 100
"""Of what members are warned of, and of hosts that send nonsense: so many each."""
UNREADABLE_FOR = 60.0
"""Seconds without another unreadable packet of a host after which that is over: four
tries of a node that looks for its seeds."""
LOOK_EVERY, LOOK_SOON = 1.0, 0.1
"""Seconds to the next look at a status that is watched; and when something happened."""
ANOTHER_KEY = (
    "it is sealed with a key that is not in our ring, so one of the two has an old or a"
    " wrong keyring.json"
)


class Trouble(Struct, frozen=True):
    """Something a person should know of *member* (None: of this node itself)."""

    member: NodeName | None
    what: str


class NodeStatus(Struct, frozen=True):
    """How this node is doing."""

    members: dict[Status, int]
    cut: tuple[NodeName, ...]
    """Members that are dead as seen from here."""
    linked: tuple[NodeName, ...]
    """Members that there is a link to now."""
    warnings: tuple[Trouble, ...]
    uptime_s: float
    counts: dict[str, int] = field(default_factory=dict)
    """What happened so many times since the start, by name; a handful of names."""
    entries: int = 0
    behind: dict[AuthorKey, int] = field(default_factory=dict)
    """Entries known to exist that are not here yet, by author."""
    store_ok: bool = True
    store_bytes: int = 0
    refused_name: NodeName | None = None
    """This node's own name, while another member has it; it goes on under another."""
    is_leaving: bool = False
    started_ms: int = 0
    """Wall time of the start."""
    health_score: int = 0
    """How much this node doubts itself (Lifeguard); 0 is healthy."""
    traffic: dict[str, int] = field(default_factory=dict)
    """Packets, their bytes, streams and frames since the start, by name."""
    probes: Durations = Durations()
    """From ping to ack."""
    commits: Durations = Durations()
    """Until a batch of entries was on disk."""

    @property
    def links(self) -> int:
        """How many members there is a link to."""
        return len(self.linked)

    @property
    def whole(self) -> bool:
        """Whether every known member is alive and nothing is missing."""
        return not self.cut and not self.behind and self.store_ok


class Troubles:
    """The warnings of the status: each thing once, for as long as it goes on."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._own: dict[object, str] = {}
        self._of_seeds: dict[str, str] = {}
        self._of_members: dict[tuple[NodeName, str], str] = {}
        self._unreadable: dict[str, tuple[float, str]] = {}
        """Hosts, when they last sent what can't be read, and why it can't."""

    def note(self, happening: object) -> None:
        """Remember *happening*, if it begins or ends a trouble."""
        match happening:
            case Warned(member, what, kind):
                key = member, kind or what
                if len(self._of_members) < MAX_TROUBLES or key in self._of_members:
                    self._of_members[key] = what
            case WarningOver(member, kind):
                self._of_members.pop((member, kind), None)
            case MemberChanged(member) if member.status is Status.LEFT:
                self.note(MemberForgotten(member.name))
            case MemberForgotten(name):
                for key in [one for one in self._of_members if one[0] == name]:
                    del self._of_members[key]
            case ForkSeen(own=True):
                self._own[ForkSeen] = COPIED_KEY
            case SeedUnresolved(seed, why) | SeedSilent(seed, why):
                self._of_seeds[seed] = f"no contact with the seed {seed}: {why}"
            case SeedAnswered(seed):
                self._of_seeds.pop(seed, None)
            case StoreSetAside():
                self._own[StoreSetAside] = str(happening)
            case CheckFailed(why):
                self._own[CheckFailed] = why
            case SaidMuch(0):
                self._own.pop(SaidMuch, None)
            case SaidMuch(said, most):
                self._own[SaidMuch] = (
                    f"this node has said {said / 2**20:.0f} MiB today: others keep the"
                    f" newest {most / 2**20:.0f} MiB of that, unless author_bytes_a_day"
                    " in their settings is more"
                )
            case PacketRefused((host, _), why, another_key):
                if host in self._unreadable or len(self._hosts()) < MAX_TROUBLES:
                    why = ANOTHER_KEY if another_key else why
                    what = f"what {host} sends can't be read: {why}"
                    self._unreadable[host] = self._now(), what

    def list(self, *now: str) -> tuple[Trouble, ...]:
        """All that goes on; *now*: what else is wrong with this node."""
        own = (*now, *self._own.values(), *self._of_seeds.values())
        return (
            *(Trouble(None, what) for what in own),
            *(Trouble(name, what) for (name, _), what in self._of_members.items()),
            *(Trouble(None, what) for _, what in self._hosts().values()),
        )

    def _hosts(self) -> dict[str, tuple[float, str]]:
        oldest = self._now() - UNREADABLE_FOR
        self._unreadable = {h: u for h, u in self._unreadable.items() if u[0] >= oldest}
        return self._unreadable


class StatusWatch:
    """Tells of changes. A *look* asks the disk, so there is none without watchers."""

    def __init__(
        self, reactor: IReactorTime, look: Callable[[], Deferred[NodeStatus]]
    ) -> None:
        self._look = look
        self._next = Deadline(reactor, self._tell)
        self._watchers: Watchers[NodeStatus] = Watchers(self._next.cancel)
        self._is_looking = False

    def add(self, watcher: Callable[[NodeStatus], None]) -> Stop:
        told = None

        def tell_if_changed(status: NodeStatus) -> None:
            nonlocal told
            before, told = told, _for_people(status)
            if told != before:
                watcher(status)

        stop = self._watchers.add(tell_if_changed)
        self._next.within(0)
        return stop

    def look(self, within: float = LOOK_SOON) -> None:
        if self._watchers:
            self._next.within(within)

    @deferred
    async def _tell(self) -> None:
        if self._is_looking:
            return self.look()
        self._is_looking = True
        try:
            self._watchers.tell(await self._look())
        finally:
            self._is_looking = False
        self.look(LOOK_EVERY)


_for_people = attrgetter(
    *("members", "cut", "linked", "warnings", "behind", "store_ok", "refused_name"),
    "is_leaving",
)
"""A status without the numbers that change all the time."""
