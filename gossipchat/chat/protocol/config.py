"""Settings for the chat layer."""

from dataclasses import dataclass, field

from gossipchat.base.errors import ConfigError
from gossipchat.base.stability import Stable
from gossipchat.chat.model.entries import MAX_TEXT_BYTES
from gossipchat.cluster.log.feed import REGISTER_ENTRIES, REGISTERS


@dataclass(frozen=True)
class ChatConfig:
    """Chat settings. Sizes are in bytes and durations are in seconds."""

    max_text_bytes: Stable[int] = field(default=MAX_TEXT_BYTES, metadata={"least": 1})
    """Maximum size of a message's text, at most 30000. Every node stores every message,
    so this affects the disk usage of the whole cluster."""

    max_pending: int = 10_000
    """Maximum number of local messages that wait to be signed and written to disk.
    Further messages are rejected."""

    reply_wait: float = 4.0
    """Seconds for which a reply is held back if the message that it answers is missing.
    The wait is longer during backfill. Set to 0 to show replies as they arrive."""

    say_rate: Stable[float] = field(default=5.0, metadata={"least": 0})
    """Sustained number of messages per second that each local person can send. Set to
    0 for no limit."""

    say_burst: Stable[int] = field(default=20, metadata={"least": 1})
    """Number of messages that a person can send in a burst after an idle period."""

    alert_interval: float = 5.0
    """Seconds between a webhook's alerts once its burst is used up. A sender that is
    stuck in a loop then needs about a year to use up a team's allowance."""

    alert_burst: int = 3000
    """Number of alerts that a webhook can post in a burst. ``say_rate = 0`` turns this
    limit off too."""

    user_grace: float = field(default=30.0, metadata={"least": 0})
    """Seconds for which the people on a dead node keep their presence."""

    server_grace: float = field(default=60.0, metadata={"least": 0})
    """Seconds for which a server must be unreachable before this node notifies its
    people. It should be longer than a restart."""

    speaker_linger: float = 600.0
    """Seconds for which a person who sends a message without having a client open is
    listed as online. Set to 0 to never list such people."""

    max_local_users: int = field(default=500, metadata={"least": 1})
    """Maximum number of people who can be online on this node, at most 1024."""

    def __post_init__(self) -> None:
        if self.max_text_bytes > MAX_TEXT_BYTES:
            reason = f"must be at most {MAX_TEXT_BYTES}, the most that nodes accept"
            raise ConfigError("chat.max_text_bytes", self.max_text_bytes, reason)
        limit = len(REGISTERS) * REGISTER_ENTRIES
        if self.max_local_users > limit:
            reason = f"must be at most {limit}, the most users a node can announce"
            raise ConfigError("chat.max_local_users", self.max_local_users, reason)
