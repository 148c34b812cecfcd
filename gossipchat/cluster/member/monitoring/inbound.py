"""Notice that a node hears nobody, or cannot decode what it hears."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from gossipchat.base import warnings
from gossipchat.base.containers import BoundedDict
from gossipchat.base.types import NodeName
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import list_names
from gossipchat.cluster.membership.events import (
    PacketReceived,
    PacketRejected,
    StreamReceived,
)
from gossipchat.cluster.replication.events import (
    FrameReceived,
    FramesReceived,
    LinkOpened,
)
from gossipchat.cluster.routing.paths import is_delivery_check
from gossipchat.cluster.wire.frames import Routed
from gossipchat.cluster.wire.memberlist import Ping

MAX_UNDECODABLE_HOSTS = 100
"""Maximum number of hosts that are remembered for sending undecodable packets."""

UNDECODABLE_WARNING_TTL = 60.0
"""Seconds after a host's last undecodable packet until its warning is cleared. A node
with the wrong key retries its seeds four times in this period."""

MAX_SILENT_PERIODS = 2.5
"""Probe periods without any incoming packet after which a node is unreachable. A node
normally gets an ack and a ping in each period, and takes about this long to be declared
dead."""

MAX_UNPROBED_PERIODS = 20
"""Probe periods without an incoming ping after which a node is unreachable. Serf agents
choose their probe targets at random, so shorter gaps occur by chance."""

FIRST_CONTACT_TIMEOUT = 2.0
"""Seconds after joining for which the status waits for the first incoming packet."""

WRONG_KEY_REASON = (
    "they are encrypted with a key that is not in this node's keyring, so one of the"
    " two hosts has an outdated or wrong keyring.json"
)


class UndecodablePackets:
    """
    Warn about the hosts that have recently sent packets that cannot be decoded.

    Args:
        now: Returns the current time in seconds.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._last_seen = BoundedDict[tuple[str, bool], float](MAX_UNDECODABLE_HOSTS)
        """When each host last sent one, with or without an unknown key."""

    def record(self, packet: PacketRejected) -> None:
        """Record a packet that was rejected."""
        if not packet.is_stalled:
            self._last_seen.put((packet.source.host, packet.unknown_key), self._now())

    def problems(self) -> Iterator[Problem]:
        """Yield one problem for the hosts with a wrong key, and one for the others."""
        cutoff = self._now() - UNDECODABLE_WARNING_TTL
        hosts_by_reason: dict[str, list[str]] = {}
        for (host, has_wrong_key), last_seen in self._last_seen.items():
            # The packet's own reason quotes the sender, who may be a stranger.
            reason = WRONG_KEY_REASON if has_wrong_key else "the node's log says why"
            if last_seen >= cutoff:
                hosts_by_reason.setdefault(reason, []).append(host)
        for reason, hosts in hosts_by_reason.items():
            yield warnings.PACKETS_UNDECODABLE.problem(
                f"cannot decode packets from {list_names(hosts)}: {reason}",
                subject="key" if reason == WRONG_KEY_REASON else "",
            )


class InboundMonitor:
    """
    Detect that other members cannot reach this node, and so will declare it dead.

    A node with a wrong advertised address, or behind a firewall, can still open
    connections. Every member then looks alive to it, and it may never be told of its
    own death. Members send gossip, pings and even acks to the advertised address, so
    this class looks for evidence that those packets arrive.

    Args:
        now: Returns the current time in seconds.
        probe_interval: The node's probe interval in seconds.
    """

    def __init__(self, now: Callable[[], float], probe_interval: float) -> None:
        self._now = now
        # With a very short period, scheduling delays would look like silence.
        self._period = max(probe_interval, 1.0)
        self._has_peers_since: float | None = None
        self._contacted_at = float("-inf")
        self._probed_at = float("-inf")

    @property
    def is_reachable(self) -> bool:
        """
        Whether members can reach this node, which is assumed if it has no live peers.
        """
        if self._has_peers_since is None:
            return True
        now = self._now()
        # A Serf agent acks pings from a member that it considers dead, but it does not
        # probe that member. Incoming packets alone are therefore not enough.
        unprobed_since = max(self._probed_at, self._has_peers_since)
        return (
            now - self._contacted_at <= MAX_SILENT_PERIODS * self._period
            and now - unprobed_since <= MAX_UNPROBED_PERIODS * self._period
        )

    @property
    def has_been_reached(self) -> bool:
        """Whether any member has used this node's address since it started."""
        return self._contacted_at > float("-inf")

    @property
    def is_awaiting_first_contact(self) -> bool:
        """Whether the node joined too recently to tell if members can reach it."""
        if self._has_peers_since is None or self.is_reachable:
            return False
        return self._now() - self._has_peers_since < FIRST_CONTACT_TIMEOUT

    def set_has_peers(self, has_peers: bool) -> None:
        """Record whether any other member is currently alive or suspect."""
        if not has_peers:
            self._has_peers_since = None
        elif self._has_peers_since is None:
            self._has_peers_since = self._now()

    def handle_network_event(self, event: object, local_name: NodeName) -> None:
        """Record an event if it shows that a member used our advertised address."""
        # A push/pull does not count, because a joining node dials its seed's address as
        # the user typed it.
        match event:
            case PacketReceived(messages=messages):
                self._record_contact(messages, local_name)
            case StreamReceived(message=Ping() as ping):
                self._record_contact([ping], local_name)
            case LinkOpened(dialed=False):
                self._record_contact([], local_name)
            case FrameReceived():
                self._record_routed([event])
            case FramesReceived(frames):
                self._record_routed(frames)

    def _record_routed(self, frames: Iterable[FrameReceived]) -> None:
        # Relayed members, and their relays, may never receive anything over UDP.
        # Checks of delivery prove nothing, because they use any link that is open.
        routed = (each.frame for each in frames if isinstance(each.frame, Routed))
        if not all(map(is_delivery_check, routed)):
            self._contacted_at = self._now()
            self._probed_at = self._contacted_at

    def _record_contact(self, messages: Iterable[object], local_name: NodeName) -> None:
        self._contacted_at = self._now()
        for message in messages:
            if isinstance(message, Ping) and message.node == local_name:
                self._probed_at = self._contacted_at
