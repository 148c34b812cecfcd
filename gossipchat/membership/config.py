"""How eager, patient and frugal we are: memberlist's, Serf's and our figures."""

from dataclasses import dataclass, field

from gossipchat.errors import ConfigError

DAY = 86_400.0


@dataclass(frozen=True, slots=True)
class MembershipConfig:
    """
    The defaults are memberlist's for a local network, so that mixed clusters agree.

    ``wan()`` and ``local()`` are its two other sets. Durations are seconds.
    """

    probe_interval: float = field(default=1.0, metadata={"least": 0.01})
    """Seconds from one probe to the next, for two packets a member each."""

    probe_timeout: float = field(default=0.5, metadata={"least": 0.001})
    """Seconds to wait for an ack before helpers are asked; below ``probe_interval``."""

    indirect_checks: int = field(default=3, metadata={"least": 0})
    """Helpers that ping a silent member for us, for four packets each."""

    tcp_pings: bool = field(default=True, metadata={"least": False})
    """Ping silent members over TCP too: keeps those whose UDP is blocked."""

    tcp_timeout: float = field(default=10.0, metadata={"least": 0.1})
    """Seconds that a push/pull may take."""

    suspicion_mult: int = field(default=4, metadata={"least": 1})
    """A suspect has this * max(1, log10 n) * ``probe_interval`` to refute, at least."""

    suspicion_max_mult: int = 6
    """It has so many times as long while nobody confirms. 1: no longer."""

    ring_probing: bool = True
    """Probe along a ring too, so that nobody waits over two periods for a probe."""

    min_ack_timeout: float = 0.05
    """Helpers are asked after two round trips to a member, not before these seconds."""

    max_ack_timeout: float = 0.3
    """Nor later than these seconds. 0: after ``probe_timeout``, whoever it is."""

    suspect_after: float = 0.5
    """Seconds from a ping to a suspicion, at least. 0: ``probe_interval``."""

    verifier_count: int = 4
    """Members chosen to check a suspect, ten packets each. 0: timers alone."""

    verification_window: float = field(default=1.5, metadata={"least": 0.1})
    """Seconds in which a suspect must answer those who check it; more for members that
    stand still at times."""

    verification_interval: float = 0.2
    """Seconds from one of their pings to the next; three must fail."""

    max_verifications: int = 64
    """Suspects that this node checks for others at a time."""

    urgent_gossip: bool = True
    """Pass a death on as it comes, instead of at the next gossip tick."""

    gossip_interval: float = field(default=0.2, metadata={"least": 0.01})
    """Seconds from one gossip tick to the next, while there is something to tell."""

    gossip_nodes: int = field(default=3, metadata={"least": 1})
    """Members that each gossip tick tells, for a packet each."""

    gossip_to_the_dead: float = 30.0
    """Seconds for which the dead get gossip, so that they can refute."""

    retransmit_mult: int = field(default=4, metadata={"least": 1})
    """News is sent this * log10 n times: more survives more loss."""

    push_pull_interval: float = field(default=30.0, metadata={"least": 0.1})
    """Seconds between full exchanges with a random member; longer above 32 members."""

    reconnect_interval: float = field(default=30.0, metadata={"least": 0.1})
    """Seconds from one connection to a dead member to the next, as Serf's."""

    reap_interval: float = 15.0
    """Seconds from one look for members to be forgotten to the next."""

    reconnect_pings: float = 1.25
    """Pings a period to the dead, by all together: finds the other side of a cut."""

    heal: bool = True
    """After a cut all say at once that they live, instead of refuting one by one."""

    check_deaths: bool = True
    """Ping a member ourselves before we believe others that it is dead."""

    catch_up: bool = True
    """Exchange at once with members whose view of all differs from ours."""

    confirm_crashes: bool = True
    """Look at once whether a process is gone when its link breaks: 0.5 s, not 3."""

    dead_timeout: float = field(default=DAY, metadata={"least": 1})
    """Seconds for which a dead member is listed."""

    left_timeout: float = field(default=DAY, metadata={"least": 1})
    """Seconds for which a member that left is listed."""

    persist_interval: float = DAY / 4
    """Seconds between notes on disk that a member lives."""

    leave_linger: float = 0.4
    """Seconds that we still answer after our goodbye, so that nobody suspects us."""

    max_members: int = field(default=10_000, metadata={"least": 2})
    """Members known, a kilobyte each; new ones take the place of the longest dead."""

    max_intents: int = 1024
    """Joins and leaves of unknown members that are kept."""

    max_relays: int = 512
    """Pings under way for others; further requests are dropped."""

    def __post_init__(self) -> None:
        if self.probe_timeout >= self.probe_interval:
            needs = f"must be below probe_interval ({self.probe_interval})"
            raise ConfigError("membership.probe_timeout", self.probe_timeout, needs)
        least = 3 * self.verification_interval + self.max_ack_timeout
        if self.verification_window < least:
            needs = f"is too short for three pings to fail: {least:.2f} or more"
            raise ConfigError(
                "membership.verification_window", self.verification_window, needs
            )

    @classmethod
    def wan(cls) -> "MembershipConfig":
        """For members that are far apart: patient, and so slower to see a death."""
        return cls(
            probe_interval=5.0,
            probe_timeout=3.0,
            tcp_timeout=30.0,
            suspicion_mult=6,
            min_ack_timeout=0.3,
            max_ack_timeout=1.5,
            suspect_after=3.0,
            verification_window=5.0,
            verification_interval=0.7,
            gossip_interval=0.5,
            gossip_nodes=4,
            gossip_to_the_dead=60.0,
            leave_linger=1.0,
            push_pull_interval=60.0,
        )

    @classmethod
    def local(cls) -> "MembershipConfig":
        """For one machine: loopback only."""
        return cls(
            probe_timeout=0.2,
            tcp_timeout=1.0,
            indirect_checks=1,
            suspicion_mult=3,
            max_ack_timeout=0.15,
            gossip_interval=0.1,
            gossip_to_the_dead=15.0,
            push_pull_interval=15.0,
            retransmit_mult=2,
        )
