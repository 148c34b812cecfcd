"""Settings for the key-value store."""

from dataclasses import dataclass, field

from gossipchat.base.memory import MIB
from gossipchat.base.stability import Stable

TOTAL_LIMIT_FACTOR = 2
"""Multiple of ``max_bytes`` that limits a member's own writes if the invisible rows
that will expire are included. Each restart of an owner leaves such rows for an hour."""

HARD_LIMIT_FACTOR = 2 * TOTAL_LIMIT_FACTOR
"""Multiple of ``max_bytes`` up to which a member accepts other members' writes. Two
full sides of a partition could otherwise never merge."""


@dataclass(frozen=True)
class KvConfig:
    """The key-value store's settings."""

    max_bytes: Stable[int] = field(default=32 * MIB, metadata={"least": 1})
    """Bytes of memory for the key-value store, at which this node refuses writes that
    would grow it. Each key counts with its value plus about 700 bytes, and a deleted
    key without its value. Invisible keys that will expire do not count, but all keys
    together can take only twice as much. Use the same limit on every member."""
