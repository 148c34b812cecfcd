"""Retention settings, which control how much history a node keeps."""

from dataclasses import dataclass, field

from gossipchat.base.errors import ConfigError
from gossipchat.base.stability import Stable

MIN_MAX_BYTES = 4_000_000
"""The lowest size limit. A single batch can take up more than 1 MB of the database."""


@dataclass(frozen=True)
class RetentionConfig:
    """The retention limits. Durations are in seconds and sizes in bytes."""

    max_age: Stable[float] = field(default=0, metadata={"least": 0})
    """Seconds after its arrival at which this node deletes a message. Other nodes keep
    their copies. 0 keeps messages forever."""

    max_bytes: Stable[int] = field(default=0, metadata={"least": 0})
    """Target size of the database in bytes, which does not include attachments. It must
    be at least 4000000, or 0 for no limit. If the database is larger at a check, the
    node deletes the oldest messages."""

    trim_interval: float = field(default=600.0, metadata={"least": 0.01})
    """Seconds between checks of `max_age` and `max_bytes`. A check comes sooner once
    about a tenth of `max_bytes` has arrived."""

    def __post_init__(self) -> None:
        if 0 < self.max_bytes < MIN_MAX_BYTES:
            reason = f"must be at least {MIN_MAX_BYTES}, or 0 for no limit"
            raise ConfigError("retention.max_bytes", self.max_bytes, reason)
