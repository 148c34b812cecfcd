"""One way to a member: a connection to the member itself, or to a relay."""

from msgspec import Struct

from gossipchat.base.types import AuthorKey


class TransferPath(Struct, eq=False, kw_only=True):
    """
    An ordered stream of messages to and from a member.

    A path never changes its connection, and never reopens. A request and its reply use
    one path, so its loss tells exactly which requests are affected.
    """

    peer: AuthorKey
    connection: int
    relay: AuthorKey | None = None
    heard_at: float
    """When a message last arrived."""
    probed_at: float
    approved_at: float = 0.0
    """When the relay was last one that may speak for the peer."""
    doubted_at: float | None = None
    """When a silent path was probed for a waiting request, until a message arrives."""
    is_open: bool = True
    carries_requests: bool | None = None
    """Whether the peer and the relay both know requests, or None until the greeting."""
    takes_eager_requests: bool = False
    is_held: bool = False
    """Whether requests are in progress, so that the path must not be closed as idle."""
    sent_bytes: int = 0
    """The bytes of requests and replies that have been queued for a relay."""
    probed_bytes: int = 0
    """The value of ``sent_bytes`` in the last ``PathProbe``."""
    confirmed_bytes: int = 0
    """The value in the last ``PathProbeAck``."""
