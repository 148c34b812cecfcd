"""
The features that an earlier release lacks, where the node itself cannot say so.

Prefer to ask the node: it refuses a request or a field that it does not know.
"""

from enum import Enum, auto


class Feature(Enum):
    """A feature whose user must check the other node's version first."""

    REMOTE_CALLS = auto()
    """Sending a client's request. With ``--no-chat``, 1.0.0 would blame the chat."""
    WEBHOOK_ORDERS = auto()
    """Removing a webhook on an order that was written while the node was offline."""
    KEY_OWNER = auto()
    """Finding a key's owner. With ``--no-chat``, an older node would blame the chat."""
    REQUEST_ALL = auto()
    """Listing a request's candidates. An older node would blame the chat too."""


_MISSING = {
    "1.0.0": set(Feature),
    "1.1.0": {Feature.KEY_OWNER, Feature.REQUEST_ALL},
}


def lacks(version: str, feature: Feature) -> bool:
    """Return whether a node's version is known to lack a feature."""
    return feature in _MISSING.get(version, ())
