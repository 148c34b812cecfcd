"""The settings of the store: how long, and how much, is kept."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class StoreConfig:
    """Sizes in bytes, durations in seconds; 0 stands for no limit."""

    max_age: float = field(default=0, metadata={"least": 0})
    """Seconds after which lines are deleted here; others keep what they like. 0:
    never."""

    max_bytes: int = field(default=0, metadata={"least": 0})
    """Above it those who have said most lose their oldest lines here; the file itself
    never shrinks. 0: no limit."""

    author_bytes_per_day: int = field(default=64 << 20, metadata={"least": 0})
    """What is kept of one author's day; beyond it, its oldest goes."""

    trim_interval: float = field(default=600.0, metadata={"least": 0.01})
    """Seconds from one look for what must go to the next."""
