"""A node's status, as both the library and the client API report it."""

from msgspec import field
from msgspec.structs import replace

from gossipchat.base.memory import MemoryUsage
from gossipchat.base.stability import Provisional, Stable
from gossipchat.base.types import NodeName, Result
from gossipchat.base.warnings import WarningSeverity as WarningSeverity


class StorageStatus(Result, frozen=True, kw_only=True):
    """The health and size of the node's database."""

    ok: bool = True
    """Whether writes succeed."""
    bytes: int = 0


class FilesUsage(Result, frozen=True, kw_only=True):
    """The disk usage of attachments, including thumbnails and partial downloads."""

    count: int = 0
    bytes: int = 0
    limit: int = 0
    evictions: int = 0
    """The number of files that have been deleted to make room since startup."""


class MemoryStatus(Result, frozen=True, kw_only=True):
    """How much memory one part of the node uses, compared with its limit."""

    bytes: int
    limit: int
    overflows: int
    """The number of items that were evicted or refused."""
    largest: str | None
    """The member or IP address that was last refused for using too much."""

    @classmethod
    def of(cls, usage: MemoryUsage) -> "MemoryStatus":
        """Describe a cache or a cap."""
        return cls(
            bytes=usage.used,
            limit=usage.limit,
            overflows=usage.overflows,
            largest=None if usage.largest is None else str(usage.largest),
        )


class StatusWarning(Result, frozen=True, kw_only=True):
    """Something that is wrong. docs/reference/warnings.md explains each ``code``."""

    code: Stable[str]
    severity: Stable[WarningSeverity]
    since_ms: Stable[int]
    """When the problem began, or was first noticed, in Unix milliseconds."""
    member: Stable[NodeName | None] = None
    """The member concerned, or None if the warning is not about a single member."""
    members: Stable[tuple[NodeName, ...]] = ()
    """The members concerned, if there are several."""
    name_count: int = 0
    """The number of people and servers that a warning about several absences names.
    A person can have several of the ``members``, or only a phone that one hosts."""
    id: Stable[str]
    """Identifies the warning for as long as it lasts, even if its text changes."""
    summary: str
    """What is wrong, without final punctuation. ``text`` starts with it."""
    text: Stable[str]
    """What is wrong and what has stopped. It is not escaped."""
    advice: Stable[str]
    """What to do."""
    rooms: tuple[str, ...] = ()
    """The names of the rooms whose alerts cannot arrive."""
    is_room_only: bool = False
    """Whether a client that shows one room should leave this out in other rooms."""
    is_quiet: bool = False
    """Whether a screen should list this without a banner."""
    is_separation: bool = False
    """Whether this node is cut off from ``members``, although they may be running."""

    @property
    def is_critical(self) -> bool:
        """Whether the warning makes the node unhealthy."""
        return self.severity is WarningSeverity.CRITICAL

    @property
    def is_outage(self) -> bool:
        """Whether messages may be missing, even if the node counts as healthy."""
        return self.is_critical or (self.code == "went_offline" and not self.is_quiet)

    @property
    def detail(self) -> str:
        """The part of ``text`` that follows the summary."""
        return self.text.removeprefix(self.summary)[1:].strip()

    @property
    def line(self) -> str:
        """The text with a label, as a terminal shows it."""
        label = "Note" if self.severity is WarningSeverity.INFO else "Warning"
        return f"{label}: {self.text}"

    def is_shown_in(self, room: str | None) -> bool:
        """Return whether to show this in a room or, for None, in a view of them all."""
        return not self.is_room_only or room is None or room in self.rooms


class TeamStatus(Result, frozen=True, kw_only=True):
    """The state of the node's roster and cluster key."""

    removed: bool
    """Whether this device has been removed from the team."""
    key: str
    """A fingerprint of the cluster key in use. It does not reveal the key."""
    roster: str
    """A fingerprint of the roster's statements."""
    devices: int


class CheckStatus(Result, frozen=True, kw_only=True):
    """The state of a check."""

    is_passing: Provisional[bool]
    """Whether the node advertises the check's tag."""
    problem: Provisional[str] = ""
    """How a failing check last failed, with the end of its output."""


class BackfillProgress(Result, frozen=True, kw_only=True):
    """The node's progress in fetching older history, measured in log entries."""

    received: int
    remaining: int
    """An estimate, which can grow as the node learns the length of more logs."""
    percent: int
    """The progress from 0 to 99, which never decreases during a backfill."""


class NodeStatus(Result, frozen=True, kw_only=True):
    """The node's health and its view of the cluster."""

    name: Stable[str]
    refused_name: str | None = None
    """The name that the node asked for, if another member already has it."""
    id: Stable[str]
    members: Stable[dict[str, int]]
    """The number of members with each status, including this node."""
    is_leaving: bool = False
    """Whether the node is leaving the cluster."""
    healthy: Stable[bool] = False
    """Whether none of the ``warnings`` is critical."""
    unreachable: Stable[tuple[str, ...]] = ()
    """The members that this node considers dead."""
    relayed: bool = False
    """Whether this node cannot accept connections, and therefore uses relays."""
    relays: tuple[str, ...] = ()
    """The relays to which this node has a link."""
    relay_clients: int = 0
    """The number of relayed members that have a link to this node."""
    proxy: str | None = None
    """The proxy's HOST:PORT, if the latest connection to a public address used it."""
    links: int = 0
    linked: tuple[str, ...] = ()
    """The members with which this node replicates directly. ``links`` counts them."""
    entries: int = 0
    """The number of log entries that this node has."""
    behind: dict[str, int] = field(default_factory=dict)
    """The number of entries that have not arrived yet, by the ID of their node."""
    backfill: BackfillProgress | None = None
    """The progress of backfill, or None if no other node is delivering history."""
    storage: StorageStatus = StorageStatus()
    files: FilesUsage = FilesUsage()
    memory: dict[str, MemoryStatus] = field(default_factory=dict)
    warnings: Stable[tuple[StatusWarning, ...]] = ()
    """Everything that is wrong, the most important first."""
    frontends: Stable[dict[str, str]] = field(default_factory=dict)
    """The addresses of ``socket``, ``irc``, ``web`` and ``metrics``, where enabled. A
    1.x release may add others."""
    checks: Provisional[dict[str, CheckStatus]] = field(default_factory=dict)
    """The node's checks, by tag. A failing check does not make the node unhealthy."""
    started_ms: int = 0
    """When the node started, in Unix milliseconds."""
    uptime_s: float
    counts: dict[str, int] = field(default_factory=dict)
    """Counters since the node started, such as ``batches.accepted``."""
    team: TeamStatus | None = None
    """None outside a team. Nodes that are in contact have the same fingerprints."""

    def with_warnings(self, warnings: tuple[StatusWarning, ...]) -> "NodeStatus":
        """Return a copy with a list of warnings, and the ``healthy`` that follows."""
        is_healthy = not any(each.is_critical for each in warnings)
        return replace(self, warnings=warnings, healthy=is_healthy)
