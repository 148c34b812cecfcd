"""What both ends of the lines agree on; a client needs no more, and no Twisted."""

from typing import Any

from gossipchat.errors import (
    GossipChatError,
    RateLimitError,
    RefusedError,
    StoreError,
    UnsupportedError,
    UsageError,
)

API_VERSION = 1
"""Of the lines; both sides must speak the same."""

JsonObject = dict[str, Any]
"""A JSON object, as docs/reference/api.md has them."""

ERROR_KINDS: dict[str, type[GossipChatError]] = {
    "unknown": UnsupportedError,
    "rate_limited": RateLimitError,
    "refused": RefusedError,
    "usage": UsageError,
    "store": StoreError,
    "internal": GossipChatError,
}
"""What is wrong, in the node's words and in Python's; narrower kinds first."""
