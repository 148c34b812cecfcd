"""Settings for the key-value store."""

from dataclasses import dataclass, field

from gossipchat.base.memory import MIB
from gossipchat.base.stability import Stable

HARD_LIMIT_FACTOR = 4
"""Multiple of ``max_bytes`` up to which a member accepts other members' writes. Two
full sides of a partition could otherwise never merge."""


@dataclass(frozen=True)
class KvConfig:
    """The key-value store's settings."""

    max_bytes: Stable[int] = field(default=32 * MIB, metadata={"least": 1})
    """Bytes of memory for the key-value store, at which this node refuses writes that
    would grow it. Each key counts with its value plus about 700 bytes, and a deleted
    key without its value. Use the same limit on every member."""
