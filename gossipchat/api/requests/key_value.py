"""
The requests about the key-value store, and their results.

They are provisional in 1.0, so none is marked as stable. docs/reference/api.md
describes them.
"""

from gossipchat.api.requests.base import (
    Access,
    Done,
    Result,
    SingleRequest,
    StreamRequest,
)


class KeyValueInfo(Result, frozen=True, kw_only=True):
    """A key of the key-value store, and its value."""

    key: str
    value: bytes | None
    """The value, or None if the key has none. The other fields are then None too."""
    writer: str | None
    """The name that the writing member had at the time."""
    written_ms: int | None
    """The writer's clock at the write, in Unix milliseconds."""
    expires_ms: int | None
    """When the value expires, or None if it is permanent or owned."""


class KvGetRequest(
    SingleRequest[KeyValueInfo], frozen=True, kw_only=True, tag="kv_get"
):
    """Return a key's value."""

    access = Access.LOCAL

    key: str
    stale: bool = False
    """Whether to use this node's copy at once, without waiting until it is loaded."""


class KvPutRequest(SingleRequest[Done], frozen=True, kw_only=True, tag="kv_put"):
    """Set a key's value, and respond once the write is on this node's disk."""

    access = Access.LOCAL

    key: str
    value: bytes
    ttl: float | None = None
    """Seconds after which the value expires."""
    owned: bool = False
    """Whether the value lives as long as this run of the node."""
    stale: bool = False


class KvDeleteRequest(SingleRequest[Done], frozen=True, kw_only=True, tag="kv_delete"):
    """Delete a key, and respond once the deletion is on this node's disk."""

    access = Access.LOCAL

    key: str
    stale: bool = False


class KvListRequest(
    StreamRequest[KeyValueInfo], frozen=True, kw_only=True, tag="kv_list"
):
    """List the keys that start with a prefix, in order, and their values."""

    access = Access.LOCAL

    prefix: str = ""
    stale: bool = False


class KvWatchRequest(
    StreamRequest[KeyValueInfo], frozen=True, kw_only=True, tag="kv_watch"
):
    """
    Stream the current values under a prefix, and then their changes.

    A slow reader may skip a key's intermediate values, but always gets the last.
    """

    access = Access.LOCAL

    prefix: str = ""
    stale: bool = False
