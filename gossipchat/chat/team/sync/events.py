"""The events and effects of the team state machine."""

from collections.abc import Hashable

from msgspec import Struct

from gossipchat.base.types import AuthorKey
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.roster.statements import RosterStatement
from gossipchat.chat.team.stored import TeamRevision
from gossipchat.chat.team.sync.verification import VerificationResult, VerificationTask
from gossipchat.cluster import effects as shared
from gossipchat.cluster.wire.frames import TeamFrame

# --- Events ---------------------------------------------------------------------------


class AddStatementsRequest(Struct, frozen=True, kw_only=True):
    """
    Add roster statements that this node has signed, and send them to the other nodes.

    The request completes with None once the statements are on disk and in the roster.
    If it is rejected, none of them has been added.
    """

    request_id: Hashable
    statements: tuple[RosterStatement, ...]


class OfferStatementsRequest(Struct, frozen=True, kw_only=True):
    """
    Verify and add the roster statements that a peer sent while opening a link.

    A peer sends them, for example, to prove that it belongs to the team.

    The request completes with None once the valid statements are in the roster. It is
    rejected if too many offers are waiting.
    """

    request_id: Hashable
    peer: AuthorKey
    statements: tuple[bytes, ...]


class TeamFrameReceived(Struct, frozen=True, kw_only=True):
    """A frame about the roster or the cluster key has arrived from a linked peer."""

    peer: AuthorKey
    frame: TeamFrame


class StatementsVerified(Struct, frozen=True):
    """A worker thread has verified roster statements, as ``VerifyStatements`` asked."""

    result: VerificationResult
    wall_ms: int = 0
    """The time, which is recorded as the arrival of the new statements."""


class TeamPersisted(Struct, frozen=True):
    """The write of the team's state that ``PersistTeam`` asked for has ended."""

    error: str | None = None
    """Why the write failed, or None if the state is on disk."""


TeamEvent = (
    AddStatementsRequest
    | OfferStatementsRequest
    | TeamFrameReceived
    | StatementsVerified
    | TeamPersisted
)
"""The events that only the team state machine handles."""

Event = (
    TeamEvent | shared.Started | shared.TimerFired | shared.LinkMade | shared.LinkLost
)

# --- Effects --------------------------------------------------------------------------


class VerifyStatements(Struct, frozen=True):
    """Verify roster statements in a worker thread, then send ``StatementsVerified``."""

    task: VerificationTask


class PersistTeam(Struct, frozen=True):
    """
    Write the team's roster and cluster key to disk atomically.

    Only one such write is in progress at a time. It succeeds without writing anything
    if a later revision is already on disk because of ``StageTeam``.
    """

    revision: TeamRevision


class StageTeam(Struct, frozen=True):
    """
    Write the team's state to disk before the next change to the database is committed.

    The roster decides which messages are stored and which are discarded. If the
    database reflected a roster that is not on disk, a restart would discard a new
    device's messages and reveal a removed device's. This effect has no response.
    """

    revision: TeamRevision


class UseKeys(Struct, frozen=True):
    """Replace the contents of the node's keyring."""

    keys: tuple[bytes, ...]
    """The keys that decrypt, starting with the one that encrypts."""
    retired: frozenset[bytes] = frozenset()
    """The subset of ``keys`` that a removed device may know."""

    def __repr__(self) -> str:
        return f"UseKeys({len(self.keys)} keys)"


DriverEffect = VerifyStatements | PersistTeam | StageTeam | UseKeys
Effect = (
    DriverEffect
    | RosterChanged
    | shared.SendOverLinks
    | shared.CloseLink
    | shared.PauseFetching
    | shared.StartTimer
    | shared.Notify
    | shared.Count
    | shared.RequestCompleted
    | shared.RequestRejected
)

# --- Notifications, which are wrapped in Notify ---------------------------------------
