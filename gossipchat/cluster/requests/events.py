"""The events and effects of the state machine for requests."""

from collections.abc import Hashable, Mapping, Sequence

from msgspec import Struct

from gossipchat.base.errors import GossipChatError, UsageError, short_repr
from gossipchat.base.types import NodeName
from gossipchat.cluster import effects as shared
from gossipchat.cluster.membership.events import QueryReceived, ShareRecords
from gossipchat.cluster.requests.messages import (
    MAX_KEY_BYTES,
    MAX_NAME_CHARACTERS,
    MAX_PAYLOAD_BYTES,
    RequestOutcome,
)
from gossipchat.cluster.transfers.events import Flush, RequestInput

Tags = tuple[tuple[str, str], ...]
"""The tags that a member must have, sorted by name."""

# --- Calling --------------------------------------------------------------------------


class Call(Struct, frozen=True, kw_only=True):
    """
    Send a request. It ends in exactly one ``CallResult``, unless it is canceled.

    Creating an invalid call raises ``UsageError``.
    """

    token: Hashable
    """Identifies the call in its result."""
    name: str
    payload: bytes
    timeout: float
    member: str | None = None
    key: bytes | None = None
    tags: Tags = ()
    retry: bool = False
    callers: tuple[str, ...] = ()
    """The names of the handlers on this member that are waiting for the reply."""
    is_internal: bool = False
    """Whether the call is part of a handover. It may then go to a member that drains,
    is not counted, and ends in an ``InternalInput``."""

    def __post_init__(self) -> None:
        """Check the arguments."""
        if self.member is not None and (self.key is not None or self.tags):
            raise UsageError("a request to a named member cannot have a key or tags")
        if len(self.payload) > MAX_PAYLOAD_BYTES:
            raise UsageError(
                f"the payload has {len(self.payload):,} bytes, but a request can have"
                f" at most {MAX_PAYLOAD_BYTES:,}"
            )
        if self.key is not None and len(self.key) > MAX_KEY_BYTES:
            raise UsageError(
                f"the key has {len(self.key):,} bytes, but that of a request can have"
                f" at most {MAX_KEY_BYTES:,}: use a hash of it"
            )
        if not self.timeout >= 0:
            raise UsageError(f"the timeout is {self.timeout}, but must not be negative")
        if not 0 < len(self.name) <= MAX_NAME_CHARACTERS or not _is_text(self.name):
            raise UsageError(
                f"the request's name is {short_repr(self.name)}, but must be text of"
                f" 1 to {MAX_NAME_CHARACTERS} characters"
            )


class CancelCall(Struct, frozen=True):
    """Stop waiting for a call, if it has not ended."""

    token: Hashable


class CallResult(Struct, frozen=True):
    """The reply to a call, or the exception for its caller."""

    token: Hashable
    value: bytes | GossipChatError
    member: NodeName | None = None
    """The member that replied, or that refused an internal call."""


class CallsFinished(Struct, frozen=True):
    """Pass results to their callers."""

    results: Sequence[CallResult]


# --- Serving --------------------------------------------------------------------------


class Task(Struct, eq=False):
    """One run of a handler, which must be answered with ``TaskFinished``."""

    name: str
    payload: bytes
    source: NodeName
    deadline: float
    """When the caller stops waiting. A cancellation moves this forward, so that a task
    that is still waiting for a thread or an event loop is not started."""
    callers: tuple[str, ...] = ()
    """The names of the handlers on this member that are waiting for the reply."""
    query: QueryReceived | None = None
    """The Serf query, if the task is not for a request."""
    key: bytes | None = None
    owner_tags: Tags | None = None
    """The tags with which this member must own the key, or None if it need not."""


class RunTasks(Struct, frozen=True):
    """Start handlers, all at once."""

    tasks: Sequence[Task]


class TaskFinished(Struct, frozen=True):
    """A handler has ended, or could not be started."""

    task: Task
    outcome: RequestOutcome
    data: bytes = b""
    """The reply, or the result of ``encode_reason``."""


class QueueQuery(Struct, frozen=True):
    """Have a Serf query wait for its turn among the requests for the same handler."""

    query: QueryReceived


class StopServing(Struct, frozen=True):
    """Refuse the requests that are queued, and all later ones."""


class ReviewKeys(Struct, frozen=True):
    """Check the waiting requests again, because their keys may have become ready."""


class InternalInput(Struct, frozen=True):
    """The requests that have arrived for the handover, and the results of its own."""

    tasks: Sequence[Task]
    results: Sequence[CallResult]


Submission = Call | CancelCall | TaskFinished | QueueQuery | StopServing | ReviewKeys


class Submitted(Struct, frozen=True):
    """What the program has done since the last turn. It is sent in few writes."""

    items: Sequence[Submission]


Event = Submitted | RequestInput
Effect = (
    CallsFinished
    | RunTasks
    | InternalInput
    | ShareRecords
    | Flush
    | shared.StartTimer
    | shared.Count
)


def selector(tags: Mapping[str, str] | None) -> Tags:
    """Convert the tags that a target must have to the form that ``Call`` takes."""
    return tuple(sorted(tags.items())) if tags else ()


def _is_text(name: str) -> bool:
    return name.isascii() or name.encode(errors="ignore").decode() == name
