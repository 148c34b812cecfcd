"""
The seam at which a program's calls reach its member.

``LocalMember`` runs the member in this process. ``ChildMember`` passes the calls to a
``LocalMember`` in a child process. Nothing above this seam knows which of them it has.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from twisted.internet.defer import Deferred

from gossipchat.cluster.kv.events import Write
from gossipchat.cluster.member.async_utils import Watchers
from gossipchat.cluster.member.changes import UserEvent
from gossipchat.cluster.member.key_value import OnWritten
from gossipchat.cluster.member.kv_watch import StoreReader
from gossipchat.cluster.requests.events import Call, CancelCall
from gossipchat.library.broadcasts.call import BroadcastCall
from gossipchat.library.broadcasts.message import BroadcastMessage
from gossipchat.library.keys.member_view import ProgramView
from gossipchat.library.keys.ownership import KeySource
from gossipchat.library.operations import Operations
from gossipchat.library.queries import TaskSource
from gossipchat.library.stages import BaseLifecycle
from gossipchat.library.subscriptions import PagedSource


class MemberAccess(Protocol):
    """
    A member, as the three kinds of cluster use it.

    The methods that return a Deferred belong on the reactor, and any thread may call
    the others. ``may_block`` says that the caller is about to wait for the result, so
    that the method may wait for it too.
    """

    @property
    def lifecycle(self) -> BaseLifecycle[Any]:
        """Starts and stops the member."""

    @property
    def view(self) -> ProgramView:
        """The member list."""

    @property
    def events(self) -> Watchers[UserEvent]:
        """Notified of each user event."""

    @property
    def tasks(self) -> TaskSource:
        """The requests and queries that have arrived."""

    @property
    def keys(self) -> KeySource:
        """The handover of the keys that the program follows."""

    @property
    def operations(self) -> Operations:
        """The calls that wait, other than those of ``lifecycle``."""

    def catch_up(self) -> Deferred[None]:
        """Wait until the reads reflect what the member has been told so far."""

    def load_store(
        self, seconds: float | None, require: Sequence[str], *, stale: bool
    ) -> Deferred[StoreReader]:
        """Wait until the key-value store is loaded."""

    def queue_write(self, write: Write, on_written: OnWritten) -> None:
        """Have a write to the store made, and a function called with its result."""

    def send_call(self, call: Call) -> Deferred[bytes]:
        """Send a request once the member has joined, and return the reply."""

    def submit_call(self, item: Call | CancelCall, *, may_block: bool = False) -> None:
        """Send or cancel a request of a joined member. Its token gets the result."""

    def queue_broadcasts(self, call: BroadcastCall, *, may_block: bool = False) -> None:
        """Have a call's broadcasts written, and its future finished."""

    def cursor(
        self, since: int | None, *, allow_gap: bool
    ) -> PagedSource[BroadcastMessage]:
        """Return a source of broadcasts, like ``BroadcastLog.cursor``."""

    def report_ended_subscription(self, error: Exception) -> None:
        """Make the member unhealthy until a new subscription replaces a failed one."""
