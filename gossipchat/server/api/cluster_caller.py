"""The client at the other end of a connection, as far as membership is concerned."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from msgspec.structs import replace

from gossipchat.api.requests.base import Access
from gossipchat.base.errors import RefusedError
from gossipchat.base.outages import WarningNotice
from gossipchat.base.status import NodeStatus
from gossipchat.cluster.member.async_utils import Unsubscribe
from gossipchat.cluster.member.monitoring.notices import PAUSE, Notices
from gossipchat.cluster.member.monitoring.warning_list import WarningReader
from gossipchat.cluster.member.running import RunningMember

if TYPE_CHECKING:
    from gossipchat.chat.node.services.team.enrollment import Enrollment
    from gossipchat.chat.node.services.team.invites import InviteManager
    from gossipchat.chat.team.person import Person


class InviteServices(Protocol):
    """What the requests about invites need."""

    invites: InviteManager
    enrollment: Enrollment


class ClusterCaller:
    """
    A client on the local socket of a node without chat. ``Caller`` adds chat.

    Args:
        member: The member that carries out the requests.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
        invite_services: Returns the services for the requests about invites.

    Attributes:
        stop_stream: Stops the stream with the given request ID, and returns whether it
            existed. The connection sets this.
        resume_stream: Resumes the stream with the given request ID, if it is paused.
            The connection sets this too.
        session: The ID of the session that the client signed in with, if any.
    """

    stop_stream: Callable[[int], bool]
    resume_stream: Callable[[int], None]
    session: str | None = None

    def __init__(
        self,
        member: RunningMember,
        wall_ms: Callable[[], int],
        invite_services: Callable[[], InviteServices],
    ) -> None:
        self.member = member
        self.wall_ms = wall_ms
        self.invite_services = invite_services

    @property
    def node_description(self) -> str:
        """What this client calls the node, at the start of a sentence."""
        return "This device"

    def note_written(self, token: str, written_ms: int) -> None:
        """Note when the message with a token was written. Only chat has messages."""

    @property
    def access(self) -> Access:
        """The connection's access level, which determines the requests it may send."""
        return Access.LOCAL

    @property
    def is_remote(self) -> bool:
        """Whether the client signed in from another device, such as a phone."""
        return False

    @property
    def first_n(self) -> int:
        """Zero, because a node without chat has no arrival numbers."""
        return 0

    @property
    def start_command(self) -> str | None:
        """None, because only a browser needs to be told how to start the node."""
        return None

    @property
    def person(self) -> Person | None:
        """The person that the connection acts as, if the node has people."""
        return None

    def visible_status(self, status: NodeStatus) -> NodeStatus:
        """Return a status that has just been computed, as this client may see it."""
        if self.access < Access.OWNER:
            # The output of the operator's commands is not for the people on a server.
            status = replace(status, checks={})
        return status.with_warnings(self.member.warnings.latest(self._warning_reader()))

    def watch_notices(self, watcher: Callable[[WarningNotice], None]) -> Unsubscribe:
        """Call a watcher with the lines about the warnings that this client may see."""
        member = self.member
        notices = Notices(member.outages.tracker, member.warnings)

        def report(_: None = None) -> None:
            listed = member.warnings.latest(self._warning_reader())
            for notice in notices.update(listed, member.reactor.seconds()):
                watcher(notice)

        member.warnings.problems()
        report()
        member.warnings.check_soon(PAUSE)
        return member.warnings.followers.add(report)

    def _warning_reader(self) -> WarningReader:
        return WarningReader(is_owner=self.access >= Access.OWNER)

    def require(self, access: Access, action: str) -> None:
        """Raise ``RefusedError`` unless the connection has the rights for an action."""
        if self.access >= access:
            return
        if access is Access.OWNER:
            raise RefusedError(f"only the owner of this node can {action}")
        raise RefusedError(f"only the command line on the node's host can {action}")

    def close(self) -> None:
        """Release what the client has used, because it has disconnected."""
