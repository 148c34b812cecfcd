"""How a node is doing: its status, the warnings in it, and those who follow it."""

from collections.abc import Callable
from operator import attrgetter

from msgspec import Struct, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from gossipchat.chat.events import ClocksCompared
from gossipchat.effects import LinkLost, MemberForgotten, WarningCleared, WarningRaised
from gossipchat.membership.events import MemberChanged, PacketRejected, Status
from gossipchat.net.connections import ClockOffsetMeasured
from gossipchat.node.async_utils import CoalescedCall, Unsubscribe, Watchers, deferred
from gossipchat.node.log_events import COPIED_KEY_WARNING
from gossipchat.replication.events import ForkSeen
from gossipchat.types import AuthorKey, NodeName

MAX_WARNINGS = 100
"""Of what members are warned of, and of hosts that send nonsense: so many each."""
UNDECODABLE_WARNING_TTL = 60.0
"""Seconds without another unreadable packet of a host after which that is over: four
tries of a node that looks for its seeds."""
STATUS_POLL_INTERVAL, STATUS_REFRESH_DELAY = 1.0, 0.1
"""Seconds to the next look at a status that is watched; and when something happened."""
MAX_CLOCK_ERROR = 10.0
"""Seconds beside the median from which on a clock is named: as late as a line may be
before it is marked as late. Machines that ask a time server are within one."""
ANOTHER_KEY = (
    "it is sealed with a key that is not in our ring, so one of the two has an old or a"
    " wrong keyring.json"
)


class StatusWarning(Struct, frozen=True):
    """Something a person should know of *member* (None: of this node itself)."""

    member: NodeName | None
    text: str


class NodeStatus(Struct, frozen=True):
    """How this node is doing."""

    members: dict[Status, int]
    unreachable: tuple[NodeName, ...]
    """Members that are dead as seen from here."""
    linked: tuple[NodeName, ...]
    """Members that there is a link to now."""
    warnings: tuple[StatusWarning, ...]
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
    silent_seeds: tuple[str, ...] = ()
    """Its seeds, for as long as this node has met no other member since its start."""

    @property
    def healthy(self) -> bool:
        """Whether it has found its cluster, all there live, and nothing is missing."""
        return self.store_ok and not (
            self.unreachable or self.behind or self.silent_seeds
        )


class ActiveWarnings:
    """The warnings of the status: each thing once, for as long as it goes on."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.local: dict[str, str] = {}
        """Of this node itself, by kind: who finds one puts it here, and removes it."""
        self._of_members: dict[tuple[NodeName, str], str] = {}
        self._unreadable: dict[str, tuple[float, str]] = {}
        """Hosts, when they last sent what can't be read, and why it can't."""

    def handle_event(self, happening: object) -> None:
        """Remember *happening*, if it begins or ends a trouble."""
        match happening:
            case WarningRaised(member, what, kind):
                key = member, kind or what
                if len(self._of_members) < MAX_WARNINGS or key in self._of_members:
                    self._of_members[key] = what
            case WarningCleared(member, kind):
                self._of_members.pop((member, kind), None)
            case MemberChanged(member) if member.status is Status.LEFT:
                self.handle_event(MemberForgotten(member.name))
            case MemberForgotten(name):
                for key in [one for one in self._of_members if one[0] == name]:
                    del self._of_members[key]
            case ForkSeen(is_local=True):
                self.local["key"] = COPIED_KEY_WARNING
            case PacketRejected((host, _), why, another_key):
                if host in self._unreadable or len(self._hosts()) < MAX_WARNINGS:
                    why = ANOTHER_KEY if another_key else why
                    what = f"what {host} sends can't be read: {why}"
                    self._unreadable[host] = self._now(), what

    def list(self, *now: str) -> tuple[StatusWarning, ...]:
        """All that goes on; *now*: what else is wrong with this node."""
        return (
            *(StatusWarning(None, what) for what in (*now, *self.local.values())),
            *(
                StatusWarning(name, what)
                for (name, _), what in self._of_members.items()
            ),
            *(StatusWarning(None, what) for _, what in self._hosts().values()),
        )

    def _hosts(self) -> dict[str, tuple[float, str]]:
        oldest = self._now() - UNDECODABLE_WARNING_TTL
        self._unreadable = {h: u for h, u in self._unreadable.items() if u[0] >= oldest}
        return self._unreadable


class ClockWarnings(Struct):
    """
    Says whose clock is wrong: each clock is compared with the median of all of those we
    are connected with.

    A wrong clock loses nothing (the order of what is said doesn't rest on it), but
    lines show wrong times, and what a clock far ahead dates is held back for a day.
    """

    local_name: NodeName
    name_of: Callable[[AuthorKey], NodeName | None]
    feed: Callable[[ClocksCompared], None]
    on_warning: Callable[[WarningRaised | WarningCleared], None]
    _ahead: dict[AuthorKey, float] = field(default_factory=dict)
    _warned: set[NodeName] = field(default_factory=set)
    _median_ms: int | None = None
    """As chat was told; None: nothing, while nobody knows whose clock is right."""

    def handle_event(self, happening: object) -> None:
        """A clock was read, or the connection with its node has ended."""
        match happening:
            case ClockOffsetMeasured(peer, ahead):
                self._ahead[peer] = ahead
                self._compare()
            case LinkLost(peer) if peer in self._ahead:
                del self._ahead[peer]
                self._compare()

    def _compare(self) -> None:
        clocks = sorted([0.0, *self._ahead.values()])
        # of two in the middle the one nearer to ours: a single peer must not move it
        median = min(clocks[(len(clocks) - 1) // 2], clocks[len(clocks) // 2], key=abs)
        off = {self.name_of(key): ahead - median for key, ahead in self._ahead.items()}
        off[self.local_name] = -median
        wrong = {it: by for it, by in off.items() if it and abs(by) > MAX_CLOCK_ERROR}
        # two clocks that don't agree say nothing about the time
        is_pair = len(clocks) == 2
        agree = is_pair and clocks[1] - clocks[0] <= MAX_CLOCK_ERROR
        if agree or len(clocks) > 2 or self._median_ms is not None:
            before, self._median_ms = self._median_ms, round(median * 1000)
            if before != self._median_ms:
                self.feed(ClocksCompared(self._median_ms))
        warned, self._warned = self._warned, set(wrong)
        for name in sorted(warned - self._warned):
            self.on_warning(WarningCleared(name, "clock"))
        for name in sorted(self._warned - warned):
            whose = "this machine's" if name == self.local_name else "its"
            way = "ahead of" if wrong[name] > 0 else "behind"
            cure = "most members' clocks: set it"
            if is_pair:
                cure = "this machine's: set the one that is wrong"
            what = f"{whose} clock is {format_duration(abs(wrong[name]))} {way} {cure}"
            self.on_warning(WarningRaised(name, what, "clock"))


def format_duration(seconds: float) -> str:
    """A span of time as people say it, in its largest unit."""
    for unit, length in ("days", 86_400), ("hours", 3_600), ("minutes", 60):
        if round(seconds) >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} seconds"


class StatusWatch:
    """Tells of changes. A *look* asks the disk, so there is none without watchers."""

    def __init__(
        self, reactor: IReactorTime, look: Callable[[], Deferred[NodeStatus]]
    ) -> None:
        self._look = look
        self._next = CoalescedCall(reactor, self._tell)
        self._watchers: Watchers[NodeStatus] = Watchers(self._next.cancel)
        self._is_looking = False

    def add(self, watcher: Callable[[NodeStatus], None]) -> Unsubscribe:
        told = None

        def tell_if_changed(status: NodeStatus) -> None:
            nonlocal told
            before, told = told, _for_people(status)
            if told != before:
                watcher(status)

        stop = self._watchers.add(tell_if_changed)
        self._next.schedule(0)
        return stop

    def refresh(self, within: float = STATUS_REFRESH_DELAY) -> None:
        if self._watchers:
            self._next.schedule(within)

    @deferred
    async def _tell(self) -> None:
        if self._is_looking:
            return self.refresh()
        self._is_looking = True
        try:
            self._watchers.notify(await self._look())
        finally:
            self._is_looking = False
        self.refresh(STATUS_POLL_INTERVAL)


_for_people = attrgetter(
    *(
        "members",
        "unreachable",
        "linked",
        "warnings",
        "behind",
        "store_ok",
        "refused_name",
    ),
    *("is_leaving", "silent_seeds"),
)
"""A status without the numbers that change all the time."""
