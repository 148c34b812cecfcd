"""The settings of replication."""

from dataclasses import dataclass, field
from math import ceil, log2

from gossipchat.errors import ConfigError
from gossipchat.log.feed import NEWEST_FIRST_ENTRIES

MIB = 1 << 20

FEEDS_PER_FRAME = 256
"""Feeds, or authors, that are named in one frame: a few milliseconds of work."""

MAX_RANGES_PER_FEED = 16
"""Ranges that are remembered, read or said of one feed. A node holds at most 8, but
what is due to a link may have more gaps."""

LONG_AGO = float("-inf")
TIMER_TOLERANCE = 1e-6
"""Seconds: a timer may come by so much too early."""


@dataclass(frozen=True)
class ReplicationConfig:
    """Sizes in bytes, durations in seconds."""

    full_mesh_size: int = 5
    """Up to so many members everyone links to everyone."""

    min_links: int = field(default=3, metadata={"least": 1})
    """Links that a node seeks in larger clusters; log2 n if that is more."""

    dial_delay: float = 0.1
    """Seconds for which new members are collected before any is dialled."""

    min_link_lifetime: float = 5.0
    """A link that broke within these seconds counts as a failed dial."""

    flush_bytes: int = 64 * 1024
    """Handed to a link at a time. More lets new lines wait behind old ones."""

    cache_bytes: int = field(default=16 * MIB, metadata={"least": 1})
    """Kept in memory for links that are nearly up to date."""

    newest_first: int = NEWEST_FIRST_ENTRIES

    max_wanted_feeds: int = 64
    """Logs asked of one link at a time."""

    max_wanted_bytes: int = 2 * MIB
    """Asked of one link at a time: 20 MiB/s at 100 ms of round trip."""

    announce_delay: float = 0.02
    """Seconds until lazy links hear of what was said after a silence."""

    announce_interval: float = 0.5
    """Seconds between two announcements: waking a node costs more than they say."""

    max_graft_delay: float = 3.0
    """Seconds that what was announced is waited for, at most."""

    max_pending_bytes: int = 32 * MIB
    """Waiting for the disk; above it what comes is dropped, and fetched later."""

    max_authors: int = field(default=4096, metadata={"least": 1})
    """Authors whose entries are taken."""

    max_unknown_authors: int = field(default=3072, metadata={"least": 1})
    """Of these, at most so many that this node never met."""

    max_epochs: int = 16384
    """Starts of one author that are told apart."""

    max_feeds: int = field(default=32768, metadata={"least": 1})
    """Starts of all authors together, half a kilobyte each."""

    max_link_ranges: int = 32768
    """Ranges of logs that all links together are remembered to have, and logs that are
    due to them, half a kilobyte each. Each link has an equal share."""

    max_register_bytes: int = 2 * MIB
    """In the registers of all other nodes: 8,192 users, if they are in few rooms."""

    def links_for(self, members: int) -> int:
        """How many links a node seeks in a cluster of *members*, itself included."""
        if members <= self.full_mesh_size:
            return members - 1
        return max(self.min_links, ceil(log2(members)))

    def inbound_for(self, members: int) -> int:
        """How many links it takes that others dialled."""
        return 2 * max(self.min_links, self.links_for(members)) + 4

    def __post_init__(self) -> None:
        if self.max_authors > self.max_feeds:
            limit = f"must not be above max_feeds ({self.max_feeds})"
            raise ConfigError("replication.max_authors", self.max_authors, limit)
