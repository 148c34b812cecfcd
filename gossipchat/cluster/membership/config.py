"""Settings for failure detection, gossip and partition recovery."""

from dataclasses import dataclass, field

from gossipchat.base.errors import ConfigError
from gossipchat.base.stability import Stable

DAY = 86_400.0


@dataclass(frozen=True, slots=True)
class MembershipConfig:
    """
    Settings for membership. All durations are in seconds.

    Settings shared with memberlist default to its LAN profile, so that gossipchat nodes
    and Serf agents agree on timing. ``wan()`` and ``local()`` return the other two
    profiles.
    """

    probe_interval: Stable[float] = field(default=1.0, metadata={"least": 0.01})
    """Seconds between probes. Each probe costs one ping and one ack."""

    probe_timeout: float = field(default=0.5, metadata={"least": 0.001})
    """Minimum seconds to wait for a Serf agent's ack before sending indirect pings.
    Must be less than ``probe_interval``."""

    indirect_checks: int = field(default=3, metadata={"least": 0})
    """Number of members that are asked to ping an unresponsive member on this node's
    behalf. Each indirect ping costs up to four packets."""

    tcp_pings: bool = field(default=True, metadata={"least": False})
    """Also ping unresponsive members over TCP, so that a member is not declared dead
    just because its UDP traffic is blocked."""

    tcp_timeout: float = field(default=10.0, metadata={"least": 0.1})
    """Seconds to wait for a push/pull that is making no progress."""

    suspicion_mult: int = field(default=4, metadata={"least": 1})
    """Multiplier for the minimum suspicion timeout. In a cluster of n members, that
    timeout is this value * max(1, log10 n) * ``probe_interval``."""

    suspicion_max_mult: int = 6
    """Factor by which the suspicion timeout exceeds its minimum as long as no other
    member confirms the suspicion. Set it to 1 for a fixed timeout."""

    verification_window: float = field(default=1.5, metadata={"least": 0.9})
    """Seconds that a suspect has to respond to its verifiers before they declare it
    dead, unless it is paused. The window is longer for a member on a slow path."""

    pause_limit: float = field(default=10.0, metadata={"least": 0})
    """Seconds for which a process can be paused before it is declared dead, provided
    that its host still accepts connections. The limit is at least twice the minimum
    suspicion timeout. Set it to 0 to treat a paused process like a vanished host."""

    max_verifications: int = 16
    """Maximum number of suspicions that this node verifies at the same time. The others
    wait for their turn."""

    gossip_interval: float = field(default=0.2, metadata={"least": 0.01})
    """Seconds between rounds of gossip. Nothing is sent while there are no updates."""

    gossip_nodes: int = field(default=3, metadata={"least": 1})
    """Number of random members that receive a packet in each round of gossip."""

    gossip_to_the_dead: float = 30.0
    """Seconds for which a dead member stays in the SWIM table. The name is
    memberlist's, which also gossips to the member for that long."""

    retransmit_mult: int = field(default=4, metadata={"least": 1})
    """Multiplier for retransmissions. In a cluster of n members, each update is sent
    this value * ceil(log10(n + 1)) times. Higher values tolerate more packet loss."""

    push_pull_interval: float = field(default=30.0, metadata={"least": 0.1})
    """Seconds between full state exchanges with a random member. The interval is scaled
    up in clusters of more than 32 members."""

    reconnect_interval: Stable[float] = field(default=30.0, metadata={"least": 0.1})
    """Seconds between attempts to reconnect to a dead member over TCP, as in Serf."""

    reap_interval: float = 15.0
    """Seconds between checks for dead or departed members that are due to be removed
    from the member list."""

    dead_timeout: Stable[float] = field(default=DAY, metadata={"least": 1})
    """Seconds for which a dead member stays in the member list."""

    left_timeout: Stable[float] = field(default=DAY, metadata={"least": 1})
    """Seconds for which a member that has left stays in the member list."""

    persist_interval: float = DAY / 4
    """Seconds between updates of each live member's last-seen time on disk."""

    leave_linger: float = 0.4
    """Seconds for which this node keeps acking pings after it announces that it has
    left, so that it is not suspected while the announcement spreads."""

    max_members: Stable[int] = field(default=10_000, metadata={"least": 2})
    """Maximum size of the member list. A full list makes room by forgetting the members
    that died or left first. The list's memory is also limited, to 3.9 kB times this
    setting or to 32 MiB, whichever is larger."""

    query_size_limit: int = field(default=1024, metadata={"least": 1})
    """Maximum bytes in an encoded query that this node sends, as in Serf. Gossip
    carries only a query that fits in a packet."""

    query_response_size_limit: int = field(default=1024, metadata={"least": 1})
    """Maximum bytes in this node's encoded response to a query, as in Serf."""

    max_intents: int = 1024
    """Maximum number of join and leave intents that are buffered for members that this
    node does not know yet."""

    max_relays: int = 512
    """Maximum number of indirect pings that this node relays at the same time. Further
    requests are dropped."""

    def __post_init__(self) -> None:
        """Reject combinations of settings that cannot work."""
        if self.probe_timeout >= self.probe_interval:
            problem = f"must be less than probe_interval ({self.probe_interval})"
            raise ConfigError("membership.probe_timeout", self.probe_timeout, problem)

    @classmethod
    def wan(cls) -> "MembershipConfig":
        """Return the settings of Serf's WAN profile, which probes less often."""
        return cls(
            probe_interval=5.0,
            probe_timeout=3.0,
            tcp_timeout=30.0,
            suspicion_mult=6,
            gossip_interval=0.5,
            gossip_nodes=4,
            gossip_to_the_dead=60.0,
            leave_linger=1.0,
            push_pull_interval=60.0,
        )

    @classmethod
    def local(cls) -> "MembershipConfig":
        """Return settings for a cluster that runs on a single host, over loopback."""
        return cls(
            probe_timeout=0.2,
            tcp_timeout=1.0,
            indirect_checks=1,
            suspicion_mult=3,
            gossip_interval=0.1,
            gossip_to_the_dead=15.0,
            push_pull_interval=15.0,
            retransmit_mult=2,
        )
