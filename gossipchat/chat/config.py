"""The settings of chat."""

from dataclasses import dataclass, field

from gossipchat.errors import ConfigError
from gossipchat.log.feed import REGISTER_ENTRIES, REGISTERS


@dataclass(frozen=True)
class ChatConfig:
    """Sizes in bytes, durations in seconds."""

    max_text_bytes: int = field(default=8192, metadata={"least": 1})
    """The longest message. Every node stores every message."""

    max_pending: int = 10_000
    """Messages that may wait for the disk; the next is refused."""

    signing_burst: int = 20
    """Batches signed at once after a quiet time; every node checks each."""

    signing_interval: float = 0.1
    """Seconds between batches from then on; up to six times that while many talk."""

    causal_wait: float = 2.0
    """Seconds that a new line waits for those that it answers. 0: none."""

    max_held_batches: int = 512
    """Batches that wait so; above it the oldest is shown."""

    say_rate: float = field(default=5.0, metadata={"least": 0})
    """Messages a second that one user may say for long. 0: no limit."""

    say_burst: int = field(default=20, metadata={"least": 1})
    """Messages that one user may say at once after a quiet time."""

    user_grace: float = field(default=30.0, metadata={"least": 0})
    """Seconds for which users of a dead node are listed as unreachable."""

    speaker_linger: float = 600.0
    """Seconds for which who spoke without a login is listed. 0: not at all."""

    max_local_users: int = field(default=500, metadata={"least": 1})
    """Users that may be logged in at this node; 1024 at most."""

    def __post_init__(self) -> None:
        if self.max_text_bytes > 16384:
            limit = "must not be above 16384, or an entry could outgrow its bound"
            raise ConfigError("chat.max_text_bytes", self.max_text_bytes, limit)
        if self.max_local_users > (most := len(REGISTERS) * REGISTER_ENTRIES):
            limit = f"must not be above {most}: a node can't tell others of more"
            raise ConfigError("chat.max_local_users", self.max_local_users, limit)
