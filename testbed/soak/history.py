"""
The record of a soak run, which is a file with one JSON event per line.

Times are seconds since the start of the run, on the test's own monotonic clock. Devices
are identified by name, and people and conversations by the IDs that the API uses.

Every text that a user writes contains a unique *marker*, so the text can be recognized
wherever it appears, even in the raw bytes of a database.
"""

import re
import threading
import time
from enum import StrEnum
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

MARKER_PATTERN = r"mk\d{7}x"


def format_marker(number: int) -> str:
    return f"mk{number:07}x"


def marker_in(text: str) -> str:
    """
    Return the unique token that identifies a test message's text, or "" if it has none.
    """
    match = re.search(MARKER_PATTERN, text)
    return match[0] if match else ""


class Record(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The base class of all records in the soak test's history file."""


class Row(Record, frozen=True, kw_only=True):
    """A message, as a node shows it."""

    id: str
    conversation: str
    sender: str
    sort_key: str
    text: str
    reply_to: str | None = None
    is_deleted: bool = False
    thread: str | None = None
    """The ID of the first message of the thread that this one is in."""
    reply_count: int = 0
    """The size that is shown for the thread that this message starts."""


class Snapshot(Record, frozen=True, kw_only=True):
    """Everything that one device shows and stores at a checkpoint."""

    device: str
    rows: tuple[Row, ...] = ()
    """The history of each conversation, in the order in which the node lists it."""
    threads: dict[str, tuple[str, ...]] = {}
    """For a sample of the threads, the IDs of the replies that opening it shows."""
    unread: tuple[str, ...] = ()
    """The IDs of the unread messages in the timelines of direct conversations."""
    members: dict[str, str] = {}
    """The status of each member."""
    room_members: dict[str, tuple[str, ...]] = {}
    """The people in each private room that the device's person has joined."""
    is_removed: bool = False
    roster: str = ""
    cluster_key: str = ""
    """Fingerprints, from the node's status."""
    receipt: tuple[str, ...] | None = None
    """The members that are said to have the latest public message, if there is one."""
    downloads: dict[str, str] = {}
    """For a sample of the files, by marker: the hash of the content, or an error."""
    safe_files: tuple[str, ...] = ()
    """The markers of the device's uploads that it shows as safe."""
    stored_files: tuple[str, ...] = ()
    """The markers of the files that the device can read and has a copy of."""
    stored_markers: tuple[str, ...] = ()
    """The markers in the raw bytes of the data directory."""
    logged_markers: tuple[str, ...] = ()
    memory_bytes: int = 0
    refusals: tuple[str, ...] = ()
    """The reasons for which the node says that it refuses messages."""
    version: str = ""


class Event(Record, frozen=True, kw_only=True, tag=True):
    """An event that is recorded as one line of the soak test's history file."""

    at: float
    """The time of the event. For a request, this is when the response arrived."""


class RunStarted(Event, frozen=True, kw_only=True):
    seed: int
    is_shared_key: bool = False


class DeviceKind(StrEnum):
    COMPUTER = "computer"
    SERVER = "server"
    PHONE = "phone"
    """A hosted device in a team, or an account in a shared-key cluster."""
    BOT = "bot"
    """The bot of a webhook, which writes but is never asked what it shows."""


class DeviceAdded(Event, frozen=True, kw_only=True):
    """A node, a phone or a bot has become part of the cluster."""

    device: str
    person: str
    is_behind_nat: bool = False
    kind: DeviceKind = DeviceKind.COMPUTER
    host: str = ""
    """The node that acts for a phone or a bot."""
    replaces: str = ""
    """For a reinstalled node, the member name that it has to get back."""


class DevicesRemoved(Event, frozen=True, kw_only=True):
    """
    Some devices were removed from the team.

    In a shared-key cluster, which has no removals, a node was destroyed instead.
    """

    started: float
    by: str
    devices: tuple[str, ...]


class RoomInvitation(Event, frozen=True, kw_only=True):
    """
    A record that a person created a private room or was invited to it.

    This happens at most once for each person and room.
    """

    started: float
    room: str
    person: str
    with_history: bool = False


class RoomKick(Event, frozen=True, kw_only=True):
    started: float
    by: str
    room: str
    person: str


class CredentialIssued(Event, frozen=True, kw_only=True):
    """A phone has signed in and subscribed to notifications, or a bot has a webhook."""

    started: float
    credential: str
    device: str


class CredentialRevoked(Event, frozen=True, kw_only=True):
    """The end of a session or a webhook has been confirmed."""

    started: float
    credential: str


class SessionTried(Event, frozen=True, kw_only=True):
    """A node has accepted or refused the token of a session."""

    started: float
    credential: str
    is_accepted: bool


class Pushed(Event, frozen=True, kw_only=True):
    """The push service has received a notification for a phone."""

    device: str
    credential: str
    allows_private_text: bool = False
    message: str
    """The ID of the latest message that the notification is about."""
    count: int = 1
    text: str = ""
    is_accepted: bool = True


class MarkedRead(Event, frozen=True, kw_only=True):
    """A user is about to report that a message was on their screen."""

    device: str
    marker: str


class WriteKind(StrEnum):
    SAY = "say"
    REPLY = "reply"
    FILE = "file"
    ALERT = "alert"
    EDIT = "edit"
    DELETE = "delete"


class Outcome(StrEnum):
    ACKNOWLEDGED = "acknowledged"
    REFUSED = "refused"
    UNKNOWN = "unknown"
    """The connection broke, so the request may or may not have taken effect."""


class Write(Event, frozen=True, kw_only=True):
    """A user's attempt to send something, including any retries with the same token."""

    started: float
    device: str
    kind: WriteKind
    conversation: str
    marker: str
    text: str = ""
    target: str = ""
    """The marker of the acknowledged message that is answered, edited or deleted."""
    thread: str = ""
    """For a reply in a thread, the marker of the thread's first message."""
    credential: str = ""
    """For an alert, its webhook."""
    digest: str = ""
    """The hash of the attached file."""
    room_members: tuple[str, ...] = ()
    """In a private room, the people that the device listed just before the attempt."""
    outcome: Outcome
    id: str = ""
    error: str = ""


class Shown(Event, frozen=True, kw_only=True):
    """A message has appeared in an unordered ``tail``, as on a screen that sorts."""

    device: str
    row: Row
    is_late: bool = False
    """Whether the node marked the message as out of order."""


class ShownLive(Shown, frozen=True, kw_only=True):
    """A message has appeared in a live stream. Both tails resume after restarts."""


class Downloaded(Event, frozen=True, kw_only=True):
    device: str
    marker: str
    digest: str


class ReceiptChecked(Event, frozen=True, kw_only=True):
    """A record of whether the members listed in a delivery receipt had the message."""

    device: str
    marker: str
    claimed: tuple[str, ...]
    lacking: tuple[str, ...] = ()
    """The members in ``claimed`` that did not have the message afterward."""


class MembersListed(Event, frozen=True, kw_only=True):
    """A user has looked at the member list and the status."""

    started: float
    device: str
    alive: tuple[str, ...]
    cluster_key: str = ""
    name: str = ""
    """The node's own member name."""
    is_healthy: bool = False


class FaultKind(StrEnum):
    KILL = "kill"
    STOP = "stop"
    PAUSE = "pause"
    PARTITION = "partition"
    FULL_DISK = "full disk"
    CLOCK_JUMP = "clock jump"
    ROUTER_REBOOT = "router reboot"


class Fault(Event, frozen=True, kw_only=True):
    """A fault that was in effect from ``started`` until ``at``."""

    started: float
    kind: FaultKind
    device: str = ""
    groups: tuple[tuple[str, ...], ...] = ()
    """The sides of a partition, or one group with the nodes whose clocks are wrong."""
    detail: str = ""


class Malfunction(Event, frozen=True, kw_only=True):
    """A node has exited, logged a traceback, or failed to do something in time."""

    device: str
    description: str


class RecoveryPending(Event, frozen=True, kw_only=True):
    """A record that the team has not recovered yet, so the checkpoint is postponed."""

    reason: str


class Checkpoint(Event, frozen=True, kw_only=True):
    """
    The state of the team after the faults were repaired and it had time to recover.
    """

    snapshots: tuple[Snapshot, ...]
    is_premature: bool = False
    """Whether the run ended without waiting, because a safety rule was violated."""


AnyEvent = (
    RunStarted
    | DeviceAdded
    | DevicesRemoved
    | RoomInvitation
    | RoomKick
    | CredentialIssued
    | CredentialRevoked
    | SessionTried
    | Pushed
    | MarkedRead
    | Write
    | Shown
    | ShownLive
    | Downloaded
    | ReceiptChecked
    | MembersListed
    | Fault
    | Malfunction
    | RecoveryPending
    | Checkpoint
)


class Recorder:
    """Append events to a history file, from any thread."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("wb")
        self._lock = threading.Lock()
        self._events: list[Event] = []
        self._rows: dict[Row, Row] = {}
        self._started = time.monotonic()

    def now(self) -> float:
        return round(time.monotonic() - self._started, 4)

    def record(self, event: Event) -> None:
        with self._lock:
            self._events.append(_share_rows(event, self._rows))
            self._file.write(msgspec.json.encode(event) + b"\n")
            self._file.flush()

    def events(self) -> list[Event]:
        """Return the events that have been recorded so far."""
        with self._lock:
            return list(self._events)

    def close(self) -> None:
        self._file.close()


def load_history(path: Path) -> list[Event]:
    decoder = msgspec.json.Decoder(AnyEvent)
    rows: dict[Row, Row] = {}
    with path.open("rb") as file:
        return [_share_rows(decoder.decode(line), rows) for line in file]


def _share_rows(event: Event, rows: dict[Row, Row]) -> Event:
    """Keep one copy of equal rows. A long run's checkpoints list a million in all."""
    if not isinstance(event, Checkpoint):
        return event
    snapshots = tuple(
        replace(each, rows=tuple(rows.setdefault(row, row) for row in each.rows))
        for each in event.snapshots
    )
    return replace(event, snapshots=snapshots)
