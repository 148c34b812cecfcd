"""Settings and shared constants for replication."""

from dataclasses import dataclass, field
from math import ceil, log2

from gossipchat.base.memory import MIB
from gossipchat.cluster.log.feed import PAGE_ENTRIES

FEEDS_PER_FRAME = 256
"""Number of feeds or authors that we list in one frame. Handling this many takes a few
milliseconds."""

MAX_RANGES_PER_FEED = 16
"""Maximum number of ranges per feed that are requested or queued at a time. The others
are requested later."""

LONG_AGO = float("-inf")
"""The initial value of a timestamp for something that has not happened yet."""

TIMER_TOLERANCE = 1e-6
"""Seconds by which a timer can appear to fire early because of rounding."""


@dataclass(frozen=True)
class ReplicationConfig:
    """Replication settings. Sizes are in bytes and durations are in seconds."""

    full_mesh_size: int = 5
    """Largest cluster in which every member links to every other member."""

    min_links: int = field(default=3, metadata={"least": 1})
    """Minimum number of links that a node maintains in a cluster of more than five
    members. With n members, it maintains log2(n) links if that is more."""

    max_relay_links: int = field(default=256, metadata={"least": 1})
    """Maximum number of links that a node accepts from members behind NAT. These do not
    count toward any other limit on links."""

    dial_delay: float = 0.1
    """Seconds for which new members are collected before the node dials any of them."""

    min_link_lifetime: float = 5.0
    """A link that breaks within this many seconds counts as a failed dial."""

    flush_bytes: int = 64 * 1024
    """Bytes of batches written to a link at a time. A higher value makes new messages
    wait longer behind history."""

    cache_bytes: int = field(default=4 * MIB, metadata={"least": 1})
    """Size in bytes of the in-memory cache of recent log entries. Neighbors that are
    nearly up to date are served from this cache instead of from disk."""

    page_entries: int = PAGE_ENTRIES
    """Number of entries in the pages into which backfill divides a feed."""

    max_wanted_feeds: int = 64
    """Maximum number of feeds requested from one neighbor at a time."""

    max_wanted_bytes: int = 4 * MIB
    """Approximate memory that the entries requested from all neighbors will take when
    they arrive. This is a quarter of ``max_pending_bytes``, and allows about 14,000
    short messages per second at a round-trip time of 100 ms."""

    push_burst: int = 20
    """Number of times that the node can push its own batches without delay after an
    idle period."""

    push_interval: float = 0.1
    """Seconds between those pushes once the burst is used up. The interval grows by up
    to six times while many other nodes are sending."""

    announce_delay: float = 0.02
    """Seconds until the first new batch after a quiet period is announced."""

    announce_interval: float = 0.5
    """Minimum seconds between announcements. They are grouped because waking up the
    receiver costs more than handling the frame."""

    max_graft_delay: float = 3.0
    """Maximum seconds to wait for an announced batch before requesting it."""

    max_pending_bytes: int = 16 * MIB
    """Memory for batches that are waiting to be written to disk. When it runs short,
    batches from the busiest authors are dropped and fetched again later."""

    allowance_bytes: int = field(default=8192 * MIB, metadata={"least": 1})
    """In a team, the bytes of history that this node accepts from one person, across
    all of their devices. The default is about seven million messages. The allowance
    grows by a tenth for each year that the node runs. Beyond it, the node pauses
    fetching that person's messages, and `status` names them."""

    max_feeds: int = field(default=50_000, metadata={"least": 1})
    """Maximum number of feeds that this node stores, at about 1 kB of memory each. Each
    device that has ever written normally has one. `status` warns before the limit is
    reached."""

    max_link_ranges: int = 16384
    """Maximum number of ranges that the node tracks for all neighbors together, at
    about 500 bytes each. The same limit applies to the feeds queued for sending. Each
    link gets an equal share."""

    max_register_bytes: int = field(default=10 * MIB, metadata={"least": 1})
    """Memory for the registers in which other nodes publish their users' presence. The
    default is enough for about 3,500 users."""

    def links_for(self, members: int) -> int:
        """Return the target number of links for a cluster size, counting this node."""
        if members <= self.full_mesh_size:
            return members - 1
        return max(self.min_links, ceil(log2(members)))

    def inbound_for(self, members: int) -> int:
        """Return the maximum number of inbound links for a cluster size."""
        return 2 * max(self.min_links, self.links_for(members)) + 4
