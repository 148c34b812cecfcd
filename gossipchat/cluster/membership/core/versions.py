"""Check that a member's versions of memberlist's and Serf's protocols suit ours."""

from functools import lru_cache
from typing import NamedTuple

from gossipchat.cluster.wire.memberlist import OUR_VSN, Vsn

PROTOCOL_LAYERS = {"protocol": 0, "delegate protocol": 3}
"""The two protocols that a ``Vsn`` describes, and the offset of each one's fields. The
first is memberlist's protocol, and the delegate protocol is Serf's."""


class VersionRange(NamedTuple):
    """The versions of one protocol that a member supports, and the one that it uses."""

    minimum: int
    maximum: int
    current: int


def version_range(vsn: Vsn, layer: str) -> VersionRange:
    """Extract one protocol's version range from memberlist's ``Vsn`` field."""
    offset = PROTOCOL_LAYERS[layer]
    return VersionRange(
        minimum=vsn[offset], maximum=vsn[offset + 1], current=vsn[offset + 2]
    )


@lru_cache(maxsize=256)
def find_version_problem(vsn: Vsn) -> str | None:
    """
    Describe why a member with these versions cannot join, or return None if it can.

    If our list contained even one such member, Serf agents would reject every push/pull
    with this node.
    """
    if vsn[0] == 0:
        return "it advertises no protocol version"
    for layer in PROTOCOL_LAYERS:
        minimum, maximum, current = version_range(vsn, layer)
        ours = version_range(OUR_VSN, layer)
        if not (minimum <= current <= maximum and minimum <= ours.current <= maximum):
            return (
                f"it supports {layer} versions {minimum} to {maximum} and uses"
                f" {current}, which is incompatible with our version {ours.current}"
            )
        if not ours.minimum <= current <= ours.maximum:
            return (
                f"it uses {layer} version {current}, but this node supports only"
                f" versions {ours.minimum} to {ours.maximum}"
            )
    return None
