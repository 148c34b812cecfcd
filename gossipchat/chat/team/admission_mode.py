"""The three kinds of cluster that a node can be in."""

from enum import StrEnum


class AdmissionMode(StrEnum):
    """How devices get into this node's cluster."""

    ALONE = "alone"
    """The node has no team, key, seeds or peers. It can create or join a team."""
    TEAM = "team"
    SHARED_KEY = "shared-key"
    """Anyone with the cluster key can join, or anyone at all if there is no key."""
