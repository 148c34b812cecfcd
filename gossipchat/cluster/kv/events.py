"""The events that the key-value store handles, and the effects that it returns."""

from collections.abc import Hashable, Sequence

from msgspec import Struct

from gossipchat.base.types import AuthorKey
from gossipchat.cluster import effects as shared
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.wire.datagrams import DatagramMessage, SendDatagram
from gossipchat.cluster.wire.frames import KeyValueFrame, Row


class Marks(Struct, frozen=True, kw_only=True):
    """What a member saves beside its rows."""

    order_key: int = 0
    """The highest order key that the member has used or received."""
    unconfirmed_from: int | None = None
    """An order key below which neighbors have confirmed all of the member's writes, or
    None if they have confirmed every one."""
    damaged_copy: str = ""
    """The name of the damaged file that this one has replaced, until the next save."""


class SavedRows(Struct, frozen=True, kw_only=True):
    """What earlier runs have left on disk."""

    rows: tuple[Row, ...] = ()
    marks: Marks = Marks()
    is_borrowed: bool = False
    """The value of the latest ``BorrowingChanged``."""


# --- Events ---------------------------------------------------------------------------


class Write(Struct, frozen=True, kw_only=True):
    """A key's new value, or None to delete it. ``rows.checked_write`` creates it."""

    key: str
    value: bytes | None
    ttl: float | None = None
    """Seconds after which the value expires."""
    is_owned: bool = False


WriteResult = bool | BaseException
"""Whether the key had a value before a write, or the reason why the write failed."""


class WriteRequest(Struct, frozen=True, kw_only=True):
    """
    A request to make some writes in order, and to save them in one transaction.

    It is completed once they are on disk, with a list of each one's ``WriteResult``. If
    the disk fails, the request is rejected as a whole.
    """

    request_id: Hashable
    writes: Sequence[Write]
    writer: str = ""
    """This member's current name."""


class OpenRequest(Struct, frozen=True):
    """A program is waiting for the store to be loaded."""


class FlushRequest(Struct, frozen=True):
    """A program is waiting for a neighbor to store the writes requested so far."""


class FlushExpected(Struct, frozen=True):
    """A program is saving keys, and a ``FlushRequest`` follows within some seconds."""

    seconds: float


class KeyValueFrameReceived(Struct, frozen=True):
    """A neighbor has sent one of the store's frames."""

    peer: AuthorKey
    frame: KeyValueFrame


class SaveFinished(Struct, frozen=True):
    """The driver's response to ``SaveRows``."""

    error: str | None = None
    """A message for the user, if nothing could be saved."""


DriverEvent = OpenRequest | WriteRequest | FlushRequest | FlushExpected | SaveFinished
"""The events that come from the driver, and concern only the store."""

Event = (
    DriverEvent
    | MembersChanged
    | KeyValueFrameReceived
    | DatagramMessage
    | shared.LinkMade
    | shared.LinkLost
    | shared.Started
    | shared.TimerFired
)

# --- Effects --------------------------------------------------------------------------


class SaveRows(Struct, frozen=True, kw_only=True):
    """Change the disk in one transaction. At most one is in progress at a time."""

    purged_until_ms: int
    """First delete the rows whose horizon is at or before this time."""
    rows: tuple[Row, ...]
    """Then replace the rows of these keys."""
    marks: Marks


class KeysChanged(Struct, frozen=True):
    """The readable values of some keys have changed, appeared or disappeared."""

    keys: tuple[str, ...]


class ProgressMade(Struct, frozen=True):
    """The store has been loaded, or a neighbor has confirmed some of our writes."""


class CopiesGivenUp(Struct, frozen=True):
    """Loading no longer waits for the rows that some members had offered."""

    holders: tuple[AuthorKey, ...]


class BorrowingChanged(Struct, frozen=True):
    """Remember for the next run whether the disk only mirrors a copy under doubt."""

    is_borrowed: bool


Effect = (
    SaveRows
    | BorrowingChanged
    | CopiesGivenUp
    | KeysChanged
    | ProgressMade
    | SendDatagram
    | shared.SendOverLinks
    | shared.CloseLink
    | shared.StartTimer
    | shared.RequestCompleted
    | shared.RequestRejected
    | shared.Count
)
