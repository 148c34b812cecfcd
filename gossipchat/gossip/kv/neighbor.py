"""What the store knows about one link. A new link to the same peer starts afresh."""

from math import inf
from typing import NamedTuple

from msgspec import Struct, field

from gossipchat.base.types import AuthorKey
from gossipchat.gossip.kv.outbox import RowOutbox
from gossipchat.gossip.wire.frames import Summary

STALL_TIMEOUT = 5.0
"""Seconds without a response after which a neighbor no longer holds up the others."""


class RowsReceipt(NamedTuple):
    """A frame of rows that has arrived, and has yet to be acknowledged."""

    serial: int
    at: float


class KvNeighbor(Struct, kw_only=True, eq=False):
    """The member at the other end of a link."""

    peer: AuthorKey
    outbox: RowOutbox
    responded_at: float
    """When the link opened, we sent a request, or a part of the answer arrived."""
    clock_base_ms: float | None = None
    """The time on the neighbor's wall clock at which our monotonic clock was 0."""

    # What it has, and we may lack.
    summary: Summary | None = None
    """Its latest summary."""
    unfetched: dict[int, int | None] = field(default_factory=dict)
    """The buckets that we have yet to request, each with its hash if that is known."""
    is_answering: bool = False
    """Whether we are waiting for the end of the answer to a request."""
    receipt: RowsReceipt | None = None
    """The latest frame of rows, unless its ack has been sent or awaits a save."""

    # What we have, and it may lack.
    needs_summary: bool = True
    summary_due_at: float = inf
    """When to announce the rows that others have sent us, if fetching goes on."""
    needs_own_writes: bool = True
    """Whether to send it our writes that no neighbor has confirmed."""

    @property
    def has_more(self) -> bool:
        """Whether the neighbor's summary has shown rows that we may still lack."""
        return self.is_answering or bool(self.unfetched)

    def is_stalled(self, now: float) -> bool:
        """Return whether a response that the neighbor may owe us is overdue."""
        return now - self.responded_at >= STALL_TIMEOUT
