"""Retention settings, which control how much history a node keeps."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class StoreConfig:
    """Settings for the store. Durations are in seconds and sizes in bytes."""

    max_age: float = field(default=0, metadata={"least": 0})
    """Seconds after which this node deletes a message. Other nodes keep their copies. 0
    keeps messages forever."""

    max_bytes: int = field(default=0, metadata={"least": 0})
    """Database size above which this node deletes the oldest messages of the authors
    that use the most space. The file itself never shrinks. 0 means no limit."""

    author_bytes_per_day: int = field(default=64 << 20, metadata={"least": 0})
    """Maximum number of bytes stored per author per day. If another author exceeds it,
    this node deletes that author's oldest messages. 0 means no limit."""

    trim_interval: float = field(default=600.0, metadata={"least": 0.01})
    """Seconds between checks for messages that should be deleted."""
