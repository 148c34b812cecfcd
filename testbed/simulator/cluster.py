"""
Run a cluster of gossipchat nodes in virtual time.

``SimulatedNode`` drives the same state machines as a real node, but performs their
effects on a simulated network and disk. Packets, streams and frames are encoded and
decoded as usual, and the cryptography is real. Handling an event takes no virtual time
unless ``limit_cpu`` is called. See docs/explanation/testing.md for an example.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from random import Random
from typing import Any, Protocol, TypeVar, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, RefusedError, UsageError
from gossipchat.base.types import (
    Address,
    AuthorKey,
    EntryId,
    NodeName,
    PersonId,
    clamp_wall_ms,
)
from gossipchat.chat.files.events import ReplicasChanged
from gossipchat.chat.files.machine import FileTransfers
from gossipchat.chat.model.bodies import Say, SendableBody
from gossipchat.chat.model.conversation import Conversation, PublicRoom
from gossipchat.chat.model.entries import AuthorIntroduction
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.machines import chat_part, files_part, find_team
from gossipchat.chat.node.team_peer import TeamPeer
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core import events as chat
from gossipchat.chat.protocol.machine import Chat
from gossipchat.chat.room_names import room_name
from gossipchat.chat.team.admission.events import DialSeed
from gossipchat.chat.team.identity.statements import PersistPeople
from gossipchat.chat.team.person import OWNER, person_id
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.stored import StoredTeam, TeamRevision
from gossipchat.chat.team.sync import events as team_events
from gossipchat.chat.team.sync.machine import TeamMachine
from gossipchat.cluster.effects import (
    Count,
    HandlingFailed,
    LeaveRequest,
    Moment,
    Notify,
    Rename,
    RequestCompleted,
    RequestRejected,
    Stalled,
    Started,
    StartTimer,
    TimerFired,
)
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.member.peer import Effect, Event, Peer, transfers_part
from gossipchat.cluster.membership import events as membership
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.members import LocalNode
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.extensions.push_pull import current_digest
from gossipchat.cluster.membership.identity import (
    IDENTITY_TAG,
    KIND_TAG,
    MEMBER_KIND,
    RUN_BITS,
    RUN_TAG,
    fallback_name,
    identity_tag,
    run_tag,
    with_route,
)
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.replication import events as replication
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import SeedNotReached
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.routing.events import Reachable, SendIfRoom
from gossipchat.cluster.routing.machine import Routing
from gossipchat.cluster.routing.transfers import TransferRoutes
from gossipchat.cluster.transfers.events import DialTransfer, TransferDialFailed
from gossipchat.cluster.transfers.machine import Transfers
from gossipchat.cluster.wire.keyring import KeyRing, format_key
from gossipchat.cluster.wire.memberlist import BUSY, Err, Message, PushPull
from gossipchat.cluster.wire.packets import PacketCodec
from gossipchat.cluster.wire.streams import StreamReader, encode_stream
from testbed.simulator.agents import SerfAgent
from testbed.simulator.cpu import Cpu
from testbed.simulator.disk import SimulatedDisk, StoredRules
from testbed.simulator.encryption import encryption_key_for, seal_with
from testbed.simulator.files import SimulatedFiles
from testbed.simulator.handover import SimulatedKeys
from testbed.simulator.host import Host, Process, Reply, Traffic
from testbed.simulator.joining import SimulatedJoins
from testbed.simulator.key_value import SimulatedStore
from testbed.simulator.links import SimulatedLinks
from testbed.simulator.network import Network, NetworkConditions
from testbed.simulator.requests import SimulatedRequests
from testbed.simulator.scheduler import Scheduler
from testbed.simulator.silent_start import SilentChat
from testbed.simulator.sites import PORT, Site
from testbed.simulator.streams import StreamError, send_request
from testbed.simulator.work import work_for_effect, work_for_event

EPOCH_MS = 1_790_000_000_000
"""The wall-clock time at virtual second 0, in Unix milliseconds."""

DIAL_RETRY_DELAY = 1.0
"""Seconds between attempts to connect to a host that does not respond."""

MAX_DIAL_RETRIES = 4
"""Retries before a dial fails, which approximates the real five-second timeout."""

HANDSHAKE_DELAYS = 3
"""Duration of a link handshake, as a multiple of the one-way delay."""

ADDRESS_CHECK_DELAY = 2.0
"""Seconds until a node notices that its host has a new address. This is the worst case
of the periodic check in ``gossipchat.cluster.member.seeds``."""

KEY_FILE_LATENCY = 0.02
"""Seconds that an operation on the keyring file takes."""

VERIFY_LATENCY = 0.005
"""Seconds that the worker thread takes to verify and evaluate roster statements."""

MIN_WRITE_INTERVAL = 1e-9
"""Minimum seconds between two disk writes, which keeps them in order."""

EventT = TypeVar("EventT")


@dataclass(frozen=True, slots=True)
class Components:
    """
    The classes from which a cluster builds its nodes and links.

    Mutation tests substitute a subclass that has a deliberate bug, to confirm that
    ``testbed.simulator.invariants`` detects it.
    """

    membership: type[Membership] = Membership
    replication: type[Replication] = Replication
    chat: type[Chat] = Chat
    routing: type[Routing] = Routing
    team: type[TeamMachine] = TeamMachine
    author: type[Author] = Author
    links: type[SimulatedLinks] = SimulatedLinks


class Observer(Protocol):
    """Callbacks for everything that the users of a node can see."""

    def node_started(self, node: SimulatedNode) -> None:
        """Observe the start of a node's process."""

    def messages_delivered(
        self, node: SimulatedNode, messages: tuple[ChatMessage, ...]
    ) -> None:
        """Observe the delivery of messages to a node's users."""

    def messages_streamed(
        self, node: SimulatedNode, messages: tuple[ChatMessage, ...]
    ) -> None:
        """Observe the messages that are appended to a node's live streams."""

    def send_acknowledged(
        self, node: SimulatedNode, request_id: Hashable, entry_id: EntryId
    ) -> None:
        """Observe a node's confirmation that a message was sent."""

    def send_refused(
        self, node: SimulatedNode, request_id: Hashable, reason: str
    ) -> None:
        """Observe a node's rejection of a request."""

    def notified(self, node: SimulatedNode, event: object) -> None:
        """Observe a notification that a node's state machines have emitted."""


class SimulatedCluster:
    """
    A set of simulated nodes and the network that connects them.

    The methods identify a node by its hostname. This is the same as its member name,
    unless the node was created with ``add_node`` or ``start_clone``.

    Args:
        seed: The random seed. The same seed and calls always give the same result.
        conditions: The latency and loss of the network.
        membership_config: The membership settings of every node.
        replication_config: The replication settings of every node.
        chat_config: The chat settings of every node. By default, users are not rate
            limited.
        components: Replacements for the state machines or the links.
        network: An existing network to use, in which case ``conditions`` is ignored.
        keys: The initial keyring of every node. Without keys, packets are unencrypted.
        label: The memberlist label of every node.

    Attributes:
        nodes: All nodes by hostname, including those that are not running.
        sites: The private networks by name. All other hosts have public addresses.
        notifications: The time, node name and event of every ``Notify`` effect so far.
            The changes in a ``MembersChanged`` are listed one by one.
        membership_only: If set, nodes start with only membership. This
            is used for comparisons with other membership protocols.
        kv_config: If set, nodes outside a team start with a key-value store.
        observer: If set, is told about everything that users can see.
        on_effect: If set, is called with each effect before a node performs it.
        on_action: If set, is called with a description of each action, such as
            ``"crash n2"``, before the action is performed.
    """

    def __init__(
        self,
        seed: int,
        conditions: NetworkConditions | None = None,
        membership_config: MembershipConfig | None = None,
        replication_config: ReplicationConfig | None = None,
        chat_config: ChatConfig | None = None,
        components: Components | None = None,
        *,
        network: Network | None = None,
        keys: tuple[bytes, ...] = (),
        label: bytes = b"",
    ) -> None:
        self.seed = seed
        self.membership_config = membership_config or MembershipConfig()
        self.replication_config = replication_config or ReplicationConfig()
        self.chat_config = chat_config or ChatConfig(say_rate=0)
        self.components = components or Components()
        self.keys = keys
        self.label = label
        self.membership_only = False
        self.kv_config: KvConfig | None = None
        self.grace: float | None = None
        """The ``grace`` of the nodes that start, or None for nodes without handover."""

        self.network = network or Network(Scheduler(seed), conditions)
        self.scheduler = self.network.scheduler
        self.links = self.components.links(self.network)
        self.packets = PacketCodec(None, label)
        self.nodes: dict[str, SimulatedNode] = {}
        self.sites: dict[str, Site] = {}
        self.notifications: list[tuple[float, str, object]] = []

        self.observer: Observer | None = None
        self.on_effect: Callable[[SimulatedNode, Effect], None] | None = None
        self.on_action: Callable[[str], None] | None = None

        # Each item is the dialer's key, its process generation and the peer's key.
        self.pending_dials: set[tuple[AuthorKey, int, AuthorKey]] = set()
        self._nodes_by_address: dict[tuple[Site | None, Address], SimulatedNode] = {}
        self._sites_by_public_host: dict[str, Site] = {}
        self._last_unconverged: SimulatedNode | None = None

    # --- Starting nodes ---------------------------------------------------------------

    def add_site(self, name: str, **settings: Any) -> Site:
        """Create a private network, with the given attributes of ``Site``."""
        site = Site(name, public_host=_nth_router(len(self.sites) + 1), **settings)
        self.sites[name] = site
        self._sites_by_public_host[site.public_host] = site
        return site

    def start(
        self,
        name: str,
        seeds: Sequence[str] = (),
        *,
        silent: bool = False,
        tags: Mapping[str, str] | None = None,
        site: Site | None = None,
    ) -> SimulatedNode:
        """
        Start or restart a node, creating it first if necessary.

        Args:
            name: The node's hostname.
            seeds: The hostnames of the nodes to join through. The node also tries the
                members that are stored on its disk.
            silent: Whether a new node should postpone its introduction and its owner's
                name until it sends its first message.
            tags: Tags to add to the node.
            site: The private network to put the host on. By default, a new host gets a
                public address and an existing one stays where it is.
        """
        self.record_action("start", name, *seeds)
        node = self.nodes.get(name) or self.add_node(name, hostname=name)
        node.tags |= tags or {}
        if site is not None:
            self._attach(node, site)
        self._nodes_by_address[node.site, node.address] = node
        node.store.set_seeds({self.nodes[seed].address for seed in seeds})
        node.start(silent=silent)
        node.joins.start([self.nodes[seed].address for seed in seeds])
        return node

    def add_node(self, name: str, hostname: str, secret: str = "") -> SimulatedNode:
        """
        Create a node on a new host without starting it.

        Args:
            name: The node's member name.
            hostname: The name of its host, which must be unique.
            secret: The string from which the node's identity key is derived. This
                defaults to the name, so nodes with the same name share a key.
        """
        node = SimulatedNode(
            self,
            name=name,
            hostname=hostname,
            address=_nth_address(len(self.nodes) + 1),
            secret=f"{self.seed}/{secret or name}",
        )
        self.nodes[hostname] = node
        return node

    def start_clone(self, name: str, hostname: str) -> SimulatedNode:
        """Start a node on a new host with a copy of another node's key and disk."""
        clone = self.add_node(name, hostname)
        clone.disk = self.nodes[name].disk.copy_files()
        clone.store.disk = self.nodes[name].store.disk.copy()
        return self.start(hostname)

    def start_all(self, count: int) -> list[str]:
        """
        Start nodes named ``n0``, ``n1`` and so on, 0.1 seconds apart.

        Returns:
            The names of the nodes. All of them join through ``n0``.
        """
        names = [f"n{number}" for number in range(count)]
        for name in names:
            self.start(name, seeds=() if name == "n0" else ["n0"])
            self.run(0.1)
        return names

    def start_converged(self, count: int, *, with_chat: bool = True) -> list[str]:
        """
        Start nodes named ``n0``, ``n1`` and so on that already know each other.

        This skips the join phase, which is slow to simulate with hundreds of nodes. The
        logs start out empty, and the nodes open their links as usual.

        Returns:
            The names of the nodes.
        """
        names = [f"n{number}" for number in range(count)]
        tags = {} if with_chat else {KIND_TAG: MEMBER_KIND}
        nodes = [self.start(name, silent=True, tags=tags) for name in names]
        _fill_member_lists(nodes, self.scheduler.now)
        _announce_members(nodes)
        return names

    # --- Actions and faults -----------------------------------------------------------

    def say(
        self, name: str, text: str, request_id: Hashable = None, room: str = "lobby"
    ) -> None:
        """
        Send a chat message from a node's owner to a public room.

        The outcome is recorded in the node's ``sent_ids`` or ``refusals``, under the
        request ID. If no request ID is given, the text is used.
        """
        self.record_action("say", name, text)
        self.nodes[name].send(
            PublicRoom(room_name(room)),
            Say(text=text),
            request_id=text if request_id is None else request_id,
        )

    def leave(self, name: str) -> None:
        """Make a node leave gracefully, and kill it when it is done or after 5 s."""
        self.record_action("leave", name)
        node = self.nodes[name]
        node.handle(LeaveRequest())
        self.run_until(lambda: node.has_left, timeout=5)
        self.crash(name)

    def crash(self, name: str) -> None:
        """Kill a node's process, as SIGKILL does. Writes in progress are lost."""
        self.record_action("crash", name)
        self.nodes[name].host.kill()

    def lose_power(self, name: str) -> None:
        """Turn off a node's host. Writes in progress are lost."""
        self.record_action("lose_power", name)
        self.nodes[name].host.power_off()

    def pause(self, name: str) -> None:
        """Pause a node's process. Its kernel buffers up to 256 datagrams meanwhile."""
        self.record_action("pause", name)
        self.nodes[name].host.pause()

    def resume(self, name: str) -> None:
        """Resume a node's process if it is paused, and wake its host if it sleeps."""
        self.record_action("resume", name)
        self.network.set_asleep(name, is_asleep=False)
        self.nodes[name].host.resume()

    def limit_cpu(self, name: str, share: float, *, max_wait: float = 0.0) -> Cpu:
        """
        Make a node's work take time from now on, and count that work.

        Args:
            name: The node's hostname.
            share: The fraction of one core that the node can use. With 128 busy nodes
                on two cores, this is 1/64.
            max_wait: The maximum seconds for which other programs keep the node waiting
                each time that it wakes up.
        """
        self.record_action("limit_cpu", name, f"{share:g}", f"{max_wait:g}")
        node = self.nodes[name]
        if node.cpu is None:
            node.cpu = Cpu(
                node.host, on_stall=node.report_stall, on_backlog=node.handle
            )
        node.cpu.share = share
        node.cpu.max_wait = max_wait
        return node.cpu

    def sleep(self, name: str) -> None:
        """Suspend a whole host until ``resume``. Even its kernel stops responding."""
        self.record_action("sleep", name)
        self.network.set_asleep(name, is_asleep=True)
        self.nodes[name].host.pause()

    def move(self, name: str, site: Site | None) -> None:
        """
        Move a host to a private network, or to its public address if given None.

        The host's connections stop carrying data, but are not closed. The node is
        notified only if its address changes. The address can stay the same, because
        different sites use the same private addresses.
        """
        self.record_action("move", name, site.name if site else "public")
        node = self.nodes[name]
        self._attach(node, site)
        node.call_later(ADDRESS_CHECK_DELAY, node.check_address)

    def set_uplink(self, site: Site, *, is_online: bool) -> None:
        """
        Disconnect a private network from the rest of the network, or reconnect it.
        """
        self.record_action("uplink", site.name, "up" if is_online else "down")
        site.is_online = is_online

    def forget_mappings(self, site: Site) -> None:
        """Make a NAT router drop all of its mappings, without notifying anyone."""
        self.record_action("forget_mappings", site.name)
        site.forget_mappings(self.scheduler.now)

    def partition(self, side: Iterable[str], other: Iterable[str]) -> None:
        """Silently drop all traffic between two groups of nodes."""
        side = list(side)
        other = list(other)
        self.record_action("partition", "+".join(side), "+".join(other))
        self.network.partition(side, other)

    def partition_one_way(self, source: str, target: str) -> None:
        """Silently drop all traffic from one node to another, but not the reverse."""
        self.record_action("partition_one_way", source, target)
        self.network.partition_one_way(source, target)

    def block(self, routes: Sequence[tuple[str, str]]) -> None:
        """Silently drop all traffic on some routes, such as those of ``shapes``."""
        self.record_action(
            "block", *(f"{source}>{target}" for source, target in routes)
        )
        self.network.block(routes)

    def drop_inbound(self, name: str) -> None:
        """Silently drop all traffic to a node, which can still send."""
        self.record_action("drop_inbound", name)
        self.network.drop_inbound(name, sources=self.nodes.keys() - {name})

    def reject(self, side: Iterable[str], other: Iterable[str]) -> None:
        """Partition two groups of nodes with a firewall that refuses connections."""
        side = list(side)
        other = list(other)
        self.record_action("reject", "+".join(side), "+".join(other))
        self.network.reject(side, other)

    def limit_tcp(
        self, side: Iterable[str], other: Iterable[str], max_bytes: int
    ) -> None:
        """Drop the larger TCP writes, or with 0 all TCP, between two groups."""
        side = list(side)
        other = list(other)
        self.limit_tcp_one_way(side, other, max_bytes)
        self.limit_tcp_one_way(other, side, max_bytes)

    def limit_tcp_one_way(
        self, sources: Sequence[str], targets: Sequence[str], max_bytes: int
    ) -> None:
        """Drop the larger TCP writes from some nodes to others, but not the reverse."""
        words = ("+".join(sources), "+".join(targets), str(max_bytes))
        self.record_action("limit_tcp", *words)
        self.network.limit_tcp(sources, targets, max_bytes)

    def heal(self) -> None:
        """Remove all partitions and firewalls."""
        self.record_action("heal")
        self.network.heal()

    def _attach(self, node: SimulatedNode, site: Site | None) -> None:
        self._nodes_by_address.pop((node.site, node.address), None)
        self.network.attach(node.hostname, site)
        node.address = site.lease(node.hostname) if site else node.public_address
        self._nodes_by_address[site, node.address] = node

    def record_action(self, *words: str) -> None:
        """
        Pass a description of a simulated action to the ``on_action`` callback, if set.
        """
        if self.on_action is not None:
            self.on_action(" ".join(words))

    # --- Advancing time ---------------------------------------------------------------

    def run(self, seconds: float) -> None:
        """Run the simulation for the given number of virtual seconds."""
        self.scheduler.run_until(self.scheduler.now + seconds)

    def run_until(self, condition: Callable[[], bool], timeout: float) -> bool:
        """
        Run the simulation until a condition is true.

        Returns:
            Whether the condition became true within ``timeout`` virtual seconds.
        """
        return self.scheduler.run_until_true(condition, self.scheduler.now + timeout)

    # --- Inspecting the cluster -------------------------------------------------------

    @property
    def running_nodes(self) -> list[SimulatedNode]:
        """The nodes whose processes exist, including any that are paused."""
        return [node for node in self.nodes.values() if node.is_running]

    @property
    def chat_nodes(self) -> list[SimulatedNode]:
        """The running nodes that replicate the log."""
        return [node for node in self.running_nodes if node.has_log]

    def all_consider(self, status: Status, *names: str) -> bool:
        """Return whether every running node lists the named members with a status."""
        return all(
            node.status_of(name) is status
            for node in self.running_nodes
            for name in names
        )

    def membership_converged(self) -> bool:
        """Return whether each running node lists exactly the running nodes as alive."""
        running = self.running_nodes
        expected = {node.name for node in running}
        # This is often polled after every event. The node that failed the previous
        # check is likely to fail again, so checking it first saves most of the work.
        previous = self._last_unconverged
        if previous and previous.is_running and previous.alive_members() != expected:
            return False
        unconverged = (node for node in running if node.alive_members() != expected)
        self._last_unconverged = next(unconverged, None)
        return self._last_unconverged is None

    def histories_match(self) -> bool:
        """Return whether all running nodes have stored the same messages."""
        histories = [node.history() for node in self.running_nodes]
        return all(history == histories[0] for history in histories)

    def notifications_of(
        self, kind: type[EventT], since: float = 0.0
    ) -> list[tuple[float, str, EventT]]:
        """Return the time, node name and event of each notification of a given type."""
        return [
            (time, name, event)
            for time, name, event in self.notifications
            if time >= since and isinstance(event, kind)
        ]

    def traffic(self) -> Traffic:
        """Return the total traffic that all nodes have sent so far."""
        hosts = [node.host for node in self.nodes.values()]
        return Traffic.of(hosts, self.links.total_bytes)

    def node_at(
        self, address: Address, site: Site | None = None
    ) -> SimulatedNode | None:
        """
        Return the node that has an address, even if the node is not running.

        The address is looked up on the private network ``site`` first, and then among
        the public addresses.
        """
        nodes = self._nodes_by_address
        return nodes.get((site, address)) or nodes.get((None, address))

    def route_datagram(
        self, sender: SimulatedNode, to: Address
    ) -> tuple[Address, SimulatedNode] | None:
        """
        Pass a datagram through the routers on its path.

        Returns:
            Its source address on arrival and its recipient, or None if it is dropped.
        """
        site = sender.site
        target = self._nodes_by_address.get((site, to))
        if target is not None:
            return sender.address, target
        now = self.scheduler.now
        source = site.send_datagram(sender.address, to, now) if site else sender.address
        if source is None:
            return None
        target_site = self._sites_by_public_host.get(to.host)
        address = target_site.admit_datagram(to, source, now) if target_site else to
        target = self.node_at(address, target_site) if address else None
        return None if target is None else (source, target)


class SimulatedNode(Process):
    """
    A gossipchat node together with its host and disk.

    This is the simulator's counterpart to ``gossipchat.cluster.member.driver``: it
    passes events to a ``Peer`` and performs the effects that come back. Each restart
    creates a new ``Peer`` from the contents of the disk. All other attributes survive
    restarts.

    Attributes:
        name: The member name, which other nodes may share.
        hostname: The unique name of the node's host.
        address: The host's current address, which is private if it is at a site.
        public_address: The address that the host has when it is not at a site.
        reachable: The node's ``--reachable`` setting.
        is_serf_agent: Whether the node starts as a stand-in for a Serf agent.
        key: The public identity key.
        cpu: The host's CPU, or None if the node's work takes no time.
        files: The node's attachments, and its transfer connections.
        requests: The node's calls and handlers.
        store: The node's key-value store.
        joins: The current process's attempts to join the cluster.
        key_file: The contents of the keyring file, which is loaded at startup.
        team_file: The stored state of the node's team, or None if it has no team.
        clock_offset_ms: How far the host's wall clock is ahead of the true time.
        peer: The state machines, or None if the node is not running.
        author: The writer of the current process's feed.
        has_left: Whether the current process has finished leaving the cluster.
        delivered: Every message that the node has delivered to its users.
        sent_ids: The entry ID of each acknowledged message, by request ID.
        refusals: The reason for each rejected request, by request ID.
        responses: The responses to all other requests, oldest first.
        counters: The totals of the node's ``Count`` effects.
        lists_received: The number of member lists that have arrived on streams.
    """

    def __init__(
        self,
        cluster: SimulatedCluster,
        *,
        name: str,
        hostname: str,
        address: Address,
        secret: str,
    ) -> None:
        self.cluster = cluster
        self.name = NodeName(name)
        self.hostname = hostname
        self.address = address
        self.public_address = address
        self.reachable = Reachable.AUTO
        self.is_serf_agent = False
        key_bytes = sha256(secret.encode()).digest()
        self.set_identity(Ed25519PrivateKey.from_private_bytes(key_bytes))
        self.tags: dict[str, str] = {}

        self.host = Host(cluster.network, hostname)
        self.host.on_exit = self._process_exited
        self.cpu: Cpu | None = None
        self.disk = SimulatedDisk()
        self.files = SimulatedFiles(self, cluster.links)
        self.requests = SimulatedRequests(self)
        self.store = SimulatedStore(self)
        self.keys = SimulatedKeys(self)
        self.joins = SimulatedJoins(self, self.cluster.seed)
        self.key_file = cluster.keys
        self.team_file: StoredTeam | None = None
        self.clock_offset_ms = 0

        self.keyring: KeyRing | None = None
        self.packets = cluster.packets
        self.peer: Peer | None = None
        self.author: Author | None = None
        self.has_left = False

        self.delivered: list[ChatMessage] = []
        self.streamed: list[ChatMessage] = []
        """The messages that a live stream on this node has delivered, in order."""
        self._news_read_up_to = 0
        self.sent_ids: dict[Hashable, EntryId] = {}
        self.refusals: dict[Hashable, str] = {}
        self.responses: list[RequestCompleted | membership.QueryReplyReceived] = []
        self.counters: Counter[str] = Counter()
        self.lists_received = 0

        self._disk_busy_until = 0.0
        self._transfer_handshakes: set[DialTransfer] = set()
        self._staged_team: TeamRevision | None = None
        self._saved_team_number = 0
        self._effect_handlers: dict[type, Callable[[Any], None]] = {
            StartTimer: self._start_timer,
            Count: self._count,
            Notify: self._notify,
            RequestCompleted: self._complete_request,
            RequestRejected: self._reject_request,
            Rename: self._rename,
            membership.SendPacket: self._send_packet,
            membership.OpenStream: self._open_stream,
            membership.RespondOnStream: self._respond_on_stream,
            membership.CheckIdentity: self._check_identity,
            membership.KeyTask: self._start_key_task,
            membership.PersistMember: self._persist_member,
            membership.ForgetMember: self._write_membership_state,
            membership.PersistCounter: self._write_membership_state,
            membership.QueryReplyReceived: self._record_query_reply,
            replication.Dial: self._dial,
            DialSeed: self._dial_seed,
            replication.SendFrames: self._send_frames,
            SendIfRoom: self._send_if_room,
            replication.EndLink: self._close_link,
            replication.Load: self._load,
            chat.Persist: self._persist,
            PersistPeople: self._persist_people,
            chat.Reveal: self._reveal,
            chat.ReleaseNews: self._release_news,
            chat.DeliverNews: self._deliver_news,
            chat.ApplyRemoval: self._apply_removal,
            chat.JudgeActions: self._judge_actions,
            chat.Deliver: self._deliver,
            team_events.VerifyStatements: self._verify_statements,
            team_events.PersistTeam: self._persist_team,
            team_events.StageTeam: self._stage_team,
            team_events.UseKeys: self._use_keys,
            DialTransfer: self._dial_transfer,
            **self.files.handlers,
            **self.requests.effect_handlers,
            **self.store.handlers,
            **self.keys.handlers,
        }

    def set_identity(self, signing_key: Ed25519PrivateKey) -> None:
        """Replace the node's identity key. The node must not be running."""
        self.signing_key = signing_key
        self.key = AuthorKey(signing_key.public_key().public_bytes_raw())

    # --- Inspecting the node ----------------------------------------------------------

    @property
    def is_running(self) -> bool:
        """Whether the node's process exists. It may be paused."""
        return self.peer is not None

    @property
    def site(self) -> Site | None:
        """The private network that the host is on, if any."""
        return self.cluster.network.site_of(self.hostname)

    @property
    def advertised_address(self) -> Address:
        """The address under which a running node lists itself as a member."""
        return self.running_peer.membership.state.local.address

    @property
    def bytes_sent(self) -> int:
        """The payload bytes sent so far in packets, streams and links together."""
        link_bytes = self.cluster.links.bytes_sent[self.hostname]
        return self.host.bytes_sent + self.host.stream_bytes + link_bytes

    @property
    def has_log(self) -> bool:
        """Whether the node replicates the log. Nodes without chat do not."""
        return KIND_TAG not in self.tags

    @property
    def running_peer(self) -> Peer:
        """The state machines of a node that is known to be running."""
        assert self.peer is not None, f"{self.hostname} is not running"
        return self.peer

    @property
    def team(self) -> TeamMachine:
        """This node's team state machine. The node must be running and in a team."""
        team = find_team(self.running_peer)
        assert team is not None, f"{self.hostname} is not in a team"
        return team

    @property
    def moment(self) -> Moment:
        """The current time on the host's monotonic clock and wall clock."""
        now = self.cluster.scheduler.now
        wall_ms = EPOCH_MS + self.clock_offset_ms + int(now * 1000)
        return Moment(now, clamp_wall_ms(wall_ms))

    def member(self, name: str) -> membership.Member | None:
        """Look up a member in this node's member list."""
        if self.peer is None:
            return None
        return self.peer.membership.member(NodeName(name))

    def status_of(self, name: str) -> Status | None:
        """Return a member's status according to this node, or None if it is unknown."""
        member = self.member(name)
        return None if member is None else member.status

    def statuses(self) -> dict[str, Status]:
        """Return the status of every member according to this node."""
        if self.peer is None:
            return {}
        # ``Membership.members`` builds a snapshot of each record, which is too slow
        # with a thousand members.
        records = self.peer.membership.state.members
        return {record.name: record.status for record in records}

    def alive_members(self) -> set[str]:
        """Return the names of the members that this node considers alive."""
        statuses = self.statuses()
        return {name for name, status in statuses.items() if status is Status.ALIVE}

    @property
    def owner(self) -> PersonId:
        """The person who runs this node."""
        return self.team_file.person if self.team_file else person_id(self.key, OWNER)

    def send(
        self, conversation: Conversation, body: SendableBody, request_id: Hashable
    ) -> None:
        """
        Send a message as the node's owner.

        The outcome is recorded in ``sent_ids`` or ``refusals``, under the request ID.
        """
        request = chat.SendRequest(
            request_id=request_id,
            sender=self.owner,
            conversation=conversation,
            body=body,
        )
        self.handle(request)

    def history(self) -> list[tuple[EntryId, str]]:
        """Return the ID and text of the stored messages in all rooms, sorted by ID."""
        return sorted((message.id, message.text) for message in self.disk.messages)

    # --- Process lifecycle ------------------------------------------------------------

    def start(self, *, silent: bool = False) -> None:
        """Start a new process. ``SimulatedCluster.start`` also joins the cluster."""
        self.disk.reopen()
        self._transfer_handshakes.clear()
        team = self._create_team()
        keys = team.keys if team else self.key_file
        if keys:
            self.keyring = KeyRing(keys)
            self.packets = PacketCodec(self.keyring, self.cluster.label)
        peer = self._create_peer(team, silent=silent)
        self.host.run(self)
        self.cluster.network.set_asleep(self.hostname, is_asleep=False)
        self.cluster.links.power_restored(self)
        self.cluster.links.power_restored(self.files)
        self.peer = peer
        self.joins = SimulatedJoins(self, self.cluster.seed)
        if self.cluster.kv_config is not None and team is None:
            self.store.start(peer, self.cluster.kv_config)
        if self.cluster.grace is not None:
            self.keys.start(peer, self.cluster.grace, Random(self.hostname))
        self.has_left = False
        if self.cluster.observer is not None:
            self.cluster.observer.node_started(self)
        self.handle(Started())
        self.files.restore()

    def _create_team(self) -> TeamMachine | None:
        if self.team_file is None:
            return None
        rng = Random(f"{self.cluster.seed}/{self.hostname}/{self.host.generation}/team")
        return self.cluster.components.team(
            self.signing_key, self.team_file, random_bytes=rng.randbytes
        )

    def _create_peer(self, team: TeamMachine | None, *, silent: bool) -> Peer:
        # The state machines share one generator, so the order in which they are created
        # affects what every seed does.
        cluster = self.cluster
        components = cluster.components
        config = cluster.replication_config
        rng = Random(cluster.scheduler.rng.getrandbits(64))
        if self.is_serf_agent:
            agent = SerfAgent.like(self._create_membership(rng, self.address))
            return MembershipOnlyPeer(agent)
        if cluster.membership_only:
            return MembershipOnlyPeer(self._create_membership(rng, self.address))
        roster = team.roster if team else None
        routing = components.routing(
            key=self.key,
            local_address=self.address,
            setting=self.reachable,
            rng=Random(f"{cluster.seed}/{self.hostname}/{self.host.generation}"),
            counters=self.disk.counters,
            has_log=self.has_log,
            roster=roster,
        )
        machine = self._create_membership(
            rng, routing.address, routing.route_tag, roster
        )
        members = machine.view
        combine = Peer if team is None else partial(TeamPeer, team)
        transfers = Transfers(TransferRoutes(routing.state), secret=bytes(32))
        seed = f"{cluster.seed}/{self.hostname}/{self.host.generation}/requests"
        requests = self.requests.start(machine, transfers, Random(seed))
        parts = (requests, transfers_part(transfers))
        if not self.has_log:
            replicator = components.replication(
                self.key, config, rng, {}, has_log=False, members=members, roster=roster
            )
            return combine(machine, replicator, routing, parts)

        epoch = rng.getrandbits(64)
        author = components.author(self.signing_key, epoch, resume=self.disk.local_end)
        self.author = author
        feeds = self.disk.feeds()
        replicator = components.replication(
            self.key,
            config,
            rng,
            feeds,
            author,
            members=members,
            roster=roster,
            history=self.disk.news.history_ends(),
            learned_floors=self.disk.news.learned_floors(),
        )
        chat = self._create_chat(author, replicator, rng, team, silent=silent)
        files = FileTransfers(TransferRoutes(routing.state), transfers)
        chat_parts = (chat_part(chat), files_part(files))
        return combine(machine, replicator, routing, (*parts, *chat_parts))

    def _create_membership(
        self,
        rng: Random,
        address: Address,
        route: str = "",
        roster: TeamRoster | None = None,
    ) -> Membership:
        cluster = self.cluster
        identity = identity_tag(self.signing_key, self.name, cluster.label)
        fallback = fallback_name(self.name, self.key)
        fallback_identity = identity_tag(self.signing_key, fallback, cluster.label)
        run = Random(f"{self.hostname} {self.host.generation}").getrandbits(RUN_BITS)
        tags = {IDENTITY_TAG: identity, RUN_TAG: run_tag(run), **self.tags}
        local_node = LocalNode(
            name=self.name,
            address=address,
            key=self.key,
            tags=with_route(tags, route),
            counters=self.disk.counters,
            fallback=(fallback, fallback_identity),
            started_ms=self.moment.wall_ms,
        )
        return cluster.components.membership(
            local_node,
            cluster.membership_config,
            rng,
            cluster.label,
            self.packets.budget,
            self.disk.stored_members(),
            roster=roster,
        )

    def _create_chat(
        self,
        author: Author,
        replication: Replication,
        rng: Random,
        team: TeamMachine | None,
        *,
        silent: bool,
    ) -> Chat:
        disk = self.disk
        introduction = AuthorIntroduction(name=self.name, program="sim")
        stored = chat.StoredChat(
            highest_order_key=disk.highest_order_key,
            people=tuple(disk.people.values()),
            restricted_devices=tuple(disk.restricted_devices),
            has_due_messages=bool(disk.due_messages),
            has_held_replies=bool(disk.held_replies),
            room_source=StoredRules(disk.counting_actions),
            has_due_actions=bool(disk.actions),
            has_waiting_news=disk.news.has_waiting,
            history=disk.news.history_ends(),
            is_fetching_history=disk.news.is_fetching_history,
        )
        config = self.cluster.chat_config
        machine = self.cluster.components.chat(
            author,
            introduction,
            config,
            stored,
            rng.randbytes,
            log=replication.log,
            members=replication.state.members,
            encryption_key=encryption_key_for(self.signing_key),
            roster=team.roster if team else None,
            person=team.person if team else None,
            seal=partial(seal_with, rng.randbytes),
        )
        return cast(Chat, SilentChat(machine)) if silent else machine

    def _process_exited(self, powered_off: bool) -> None:
        self.peer = None
        self._news_read_up_to = 0
        if self.cpu is not None:
            self.cpu.process_exited()
        self._disk_busy_until = 0.0
        self._staged_team = None
        self._saved_team_number = 0
        self.cluster.links.drop_links_of(self, powered_off=powered_off)
        self.cluster.links.drop_links_of(self.files, powered_off=powered_off)

    def call_later(self, delay: float, callback: Callable[[], object]) -> None:
        """Start a timer that is canceled if the current process exits."""
        self.host.call_later(delay, callback)

    # --- Events -----------------------------------------------------------------------

    def handle(self, event: Event) -> None:
        """
        Pass an event to the state machines and perform the resulting effects.

        The event is dropped if the node is not running. If the node is paused, the
        event is handled after it resumes and its overdue timers have fired. If its CPU
        is limited, the event waits for its turn.
        """
        if self.host.paused:
            handle_soon = partial(self.call_later, 0.0, partial(self.handle, event))
            self.host.call_when_running(handle_soon)
        elif self.peer is None:
            return
        elif self.cpu is None or isinstance(event, replication.Drained):
            # The real driver learns that a link has room as part of writing to it.
            self.perform(self.peer.handle(event, self.moment))
        elif self.cpu.is_executing:
            self.cpu.charge(work_for_event(event))
            self.perform(self.peer.handle(event, self.moment))
        else:
            self.cpu.add_input(partial(self.handle, event))

    def datagram_received(self, source: Host, datagram: tuple[Address, bytes]) -> None:
        """Decode a UDP packet and pass its messages to the state machines."""
        sender, data = datagram
        if self.cpu is None:
            self._read_datagram(sender, data)
        else:
            self.cpu.add_datagram(partial(self._read_datagram, sender, data), len(data))

    def _read_datagram(self, sender: Address, data: bytes) -> None:
        try:
            messages = self.packets.unpack(data).messages
        except DecodeError as exc:
            self._report_invalid_input(sender, exc)
        else:
            self.handle(membership.PacketReceived(sender, messages))

    def stream_received(
        self, source: Host, message: tuple[Address, bytes], reply: Reply
    ) -> None:
        """Handle a stream request, and close the stream if there is no response."""
        if self.cpu is None:
            self._read_stream(message, reply)
        else:
            self.cpu.add_input(partial(self._read_stream, message, reply))

    def _read_stream(self, message: tuple[Address, bytes], reply: Reply) -> None:
        has_responded = False

        def respond(response: Message) -> None:
            nonlocal has_responded
            has_responded = True
            encoded = self._encode_stream(response, is_response=True)
            reply(encoded, len(encoded))

        sender, data = message
        try:
            request = self._decode_stream(data, is_response=False)
        except DecodeError as exc:
            self._report_invalid_input(sender, exc)
        else:
            is_join = isinstance(request, PushPull) and request.join
            if is_join and not self.joins.admit_newcomer():
                respond(Err(error=BUSY))
                return
            # The stream's ID is opaque to the state machine, which passes it back in
            # ``RespondOnStream``. The callback can therefore serve as the ID.
            self.handle(membership.StreamReceived(respond, sender, request))
        if not has_responded:
            reply(StreamError.CLOSED, 0)

    def resumed(self, gap: float) -> None:
        """Tell the state machines that the process was paused for ``gap`` seconds."""
        # With a limited CPU, the first late timer reveals the pause, as on a real node.
        if self.cpu is None:
            self.report_stall(gap)

    def report_stall(self, gap: float) -> None:
        """Tell the state machines that the process did not run for ``gap`` seconds."""
        self.handle(Stalled(gap))

    def check_address(self) -> None:
        """
        Tell the state machines the host's address, which they ignore if unchanged.
        """
        self.handle(membership.AddressChanged(self.address))

    def _report_invalid_input(self, sender: Address, exc: DecodeError) -> None:
        unknown_key = exc.where == "encryption"
        self.handle(
            membership.PacketRejected(sender, str(exc), unknown_key=unknown_key)
        )

    # --- Effects ----------------------------------------------------------------------

    def perform(self, effects: Iterable[Effect]) -> None:
        """Perform effects in order, ignoring any that the simulator does not model."""
        for effect in effects:
            if self.cluster.on_effect is not None:
                self.cluster.on_effect(self, effect)
            if self.cpu is not None:
                self.cpu.charge(work_for_effect(effect))
            handler = self._effect_handlers.get(type(effect))
            if handler is not None:
                handler(effect)

    def _start_timer(self, effect: StartTimer) -> None:
        due = self.cluster.scheduler.now + effect.delay
        self.call_later(effect.delay, partial(self._timer_expired, effect.key, due))

    def _timer_expired(self, key: Hashable, due: float) -> None:
        if self.cpu is None:
            self.handle(TimerFired(key))
        else:
            self.cpu.add_timer(partial(self.handle, TimerFired(key)), due)

    def _count(self, effect: Count) -> None:
        self.counters[effect.name] += effect.amount

    def _notify(self, effect: Notify) -> None:
        event = effect.event
        if isinstance(event, HandlingFailed):
            # A real node logs the exception and continues, but a test should fail.
            raise event.exc
        if isinstance(event, membership.LeaveDone):
            self.has_left = True
        elif isinstance(event, ReplicasChanged):
            self.files.replicas[event.file] = event.replicas
        elif isinstance(event, membership.Joined | membership.JoinFailed):
            self.joins.join_finished(event)
            self.store.seed_tried(event.address)
        cluster = self.cluster
        for each in event.changes if isinstance(event, MembersChanged) else [event]:
            cluster.notifications.append((cluster.scheduler.now, self.name, each))
            if cluster.observer is not None:
                cluster.observer.notified(self, each)

    def _deliver(self, effect: chat.Deliver) -> None:
        if self.cluster.observer is not None:
            self.cluster.observer.messages_delivered(self, effect.messages)
        self.delivered += effect.messages

    def _deliver_news(self, effect: chat.DeliverNews) -> None:
        if effect.first_number <= self._news_read_up_to:
            return  # Like a real stream, this one has read ahead of a slow event.
        messages = effect.messages
        if messages is None:
            messages = self.disk.read_news(effect.first_number)
            self._news_read_up_to = len(self.disk.news.stream)
        if self.cluster.observer is not None:
            self.cluster.observer.messages_streamed(self, messages)
        self.streamed += messages

    def _complete_request(self, effect: RequestCompleted) -> None:
        result = effect.result
        if not isinstance(result, EntryId):
            self.responses.append(effect)
            return
        if self.cluster.observer is not None:
            self.cluster.observer.send_acknowledged(self, effect.request_id, result)
        self.sent_ids[effect.request_id] = result

    def _reject_request(self, effect: RequestRejected) -> None:
        if self.cluster.observer is not None:
            self.cluster.observer.send_refused(self, effect.request_id, effect.reason)
        self.refusals[effect.request_id] = effect.reason

    def _record_query_reply(self, effect: membership.QueryReplyReceived) -> None:
        self.responses.append(effect)

    # --- Effects on the disk ----------------------------------------------------------

    def _persist_member(self, effect: membership.PersistMember) -> None:
        self.disk.remember(replace(effect, wall_ms=self.moment.wall_ms))

    def _write_membership_state(
        self, effect: membership.ForgetMember | membership.PersistCounter
    ) -> None:
        self.disk.remember(effect)

    def _persist_people(self, effect: PersistPeople) -> None:
        self._queue_write(partial(self.disk.remember, effect))

    def _load(self, effect: replication.Load) -> None:
        batches = self.disk.load(
            effect.feed, effect.first, effect.last, effect.max_bytes
        )
        loaded = replication.Loaded(
            link=effect.link,
            feed=effect.feed,
            first=effect.first,
            last=effect.last,
            batches=batches,
        )
        self.call_later(self.disk.latency, partial(self.handle, loaded))

    def _persist(self, effect: chat.Persist) -> None:
        def commit() -> None:
            reason = self.disk.write_error or "a batch conflicts with another branch"
            result = self.disk.commit(effect)
            self.handle(result or chat.PersistFailed(effect.number, reason))
            if self.disk.erased_batches:
                originals = tuple(self.disk.erased_batches)
                self.disk.erased_batches.clear()
                self.handle(replication.BatchesErased(originals))

        self._queue_write(commit)

    def _rename(self, effect: Rename) -> None:
        self._queue_write(partial(self.disk.rename, effect))

    def _reveal(self, effect: chat.Reveal) -> None:
        self._queue_write(lambda: self.handle(self.disk.reveal(effect)))

    def _release_news(self, effect: chat.ReleaseNews) -> None:
        self._queue_write(lambda: self.handle(self.disk.release_news(effect)))

    def _apply_removal(self, effect: chat.ApplyRemoval) -> None:
        self._queue_write(lambda: self.handle(self.disk.apply_removal(effect)))

    def _judge_actions(self, effect: chat.JudgeActions) -> None:
        self._queue_write(lambda: self.handle(self.disk.judge_actions(effect)))

    def _queue_write(self, write: Callable[[], object]) -> None:
        """Run a write after the disk's latency, and after all earlier writes."""
        now = self.cluster.scheduler.now
        self._disk_busy_until = max(
            self._disk_busy_until + MIN_WRITE_INTERVAL, now + self.disk.latency
        )
        self.call_later(self._disk_busy_until - now, partial(self._run_write, write))

    def _run_write(self, write: Callable[[], object]) -> None:
        if self._staged_team is not None:
            self._save_team(self._staged_team)
        write()

    def _start_key_task(self, task: membership.KeyTask) -> None:
        self.call_later(KEY_FILE_LATENCY, lambda: self.handle(self._run_key_task(task)))

    def _run_key_task(self, task: membership.KeyTask) -> membership.KeyTaskDone:
        """Apply a keyring operation and save the result to the keyring file."""
        keyring = self.keyring
        if keyring is None:
            message = "this node has no keyring"
            return membership.KeyTaskDone(task.task, ok=False, message=message)
        if task.operation != "list":
            try:
                getattr(keyring, task.operation)(task.key or b"")
            except (RefusedError, UsageError) as exc:
                return membership.KeyTaskDone(task.task, ok=False, message=str(exc))
        self.key_file = keyring.keys
        keys = tuple(map(format_key, keyring.keys))
        return membership.KeyTaskDone(
            task.task, ok=True, message="", keys=keys, primary=keys[0]
        )

    # --- Effects of the team ----------------------------------------------------------

    def _verify_statements(self, effect: team_events.VerifyStatements) -> None:
        verified = team_events.StatementsVerified(effect.task.run())
        self.call_later(VERIFY_LATENCY, partial(self.handle, verified))

    def _persist_team(self, effect: team_events.PersistTeam) -> None:
        def write() -> None:
            self._save_team(effect.revision)
            self.handle(team_events.TeamPersisted(self.disk.write_error or None))

        self.call_later(self.disk.latency, write)

    def _stage_team(self, effect: team_events.StageTeam) -> None:
        self._staged_team = effect.revision

    def _save_team(self, revision: TeamRevision) -> None:
        if not self.disk.write_error and revision.number > self._saved_team_number:
            self.team_file = revision.stored
            self._saved_team_number = revision.number

    def _use_keys(self, effect: team_events.UseKeys) -> None:
        assert self.keyring is not None
        self.keyring.retired = effect.retired
        self.keyring.replace(effect.keys)

    # --- Effects on packets and streams -----------------------------------------------

    def _send_packet(self, effect: membership.SendPacket) -> None:
        route = self.cluster.route_datagram(self, effect.to)
        if route is not None:
            source, target = route
            data = self.packets.pack(effect.parts, effect.crc)
            self.host.send(target.host, (source, data), len(data))

    def _open_stream(self, effect: membership.OpenStream) -> None:
        target = self.cluster.node_at(effect.to, self.site)
        source = self.address
        if self.site is not None and target is not None and target.site is None:
            source = self.site.public_address_of(source)
        data = self._encode_stream(effect.message, is_response=False)
        send_request(
            self.host,
            None if target is None else target.host,
            (source, data),
            size=len(data),
            timeout=effect.timeout,
            callback=partial(self._stream_finished, effect),
        )

    def _stream_finished(self, effect: membership.OpenStream, result: object) -> None:
        stream = effect.stream
        if isinstance(result, StreamError):
            failure = membership.StreamFailed(
                stream,
                result.value,
                refused=result is StreamError.REFUSED,
                silent=result is StreamError.SILENT,
            )
            self.handle(failure)
            return
        assert isinstance(result, bytes)
        try:
            response = self._decode_stream(result, is_response=True)
        except DecodeError as exc:
            self.handle(membership.StreamFailed(stream, str(exc), refused=False))
        else:
            self.handle(membership.StreamResponseReceived(stream, response))

    def _respond_on_stream(self, effect: membership.RespondOnStream) -> None:
        if callable(effect.stream):
            effect.stream(effect.message)

    def _encode_stream(self, message: Message, *, is_response: bool) -> bytes:
        label = self.cluster.label
        return encode_stream(message, self.keyring, label, is_response=is_response)

    def _decode_stream(self, data: bytes, *, is_response: bool) -> Message:
        reader = StreamReader(self.keyring, self.cluster.label, is_response=is_response)
        reader.feed(data)
        message = reader.finish()
        self.lists_received += isinstance(message, PushPull)
        return message

    # --- Effects on links -------------------------------------------------------------

    def _send_frames(self, effect: replication.SendFrames) -> None:
        self.cluster.links.send(effect.link, effect.frames)

    def _send_if_room(self, effect: SendIfRoom) -> None:
        self.cluster.links.send_if_room(effect.link, effect.frame)

    def _close_link(self, effect: replication.EndLink) -> None:
        self.cluster.links.close(effect.link, effect.reason)

    def _check_identity(self, effect: membership.CheckIdentity) -> None:
        """
        Simulate a handshake, and report if the node at an address has the expected key.
        """
        target = self.cluster.node_at(effect.address, self.site)
        found = (
            target is not None
            and target.is_running
            and target.key == effect.key
            and self._can_reach(target)
        )
        result = membership.IdentityChecked(effect.key, effect.address, found=found)
        self._after_handshake(partial(self.handle, result))

    def _dial(self, effect: replication.Dial) -> None:
        """Open a link to a peer, unless a dial to that peer is already in progress."""
        dial = (self.key, self.host.generation, effect.peer)
        if dial not in self.cluster.pending_dials:
            self.cluster.pending_dials.add(dial)
            self._attempt_dial(effect, MAX_DIAL_RETRIES)

    def _attempt_dial(self, dial: replication.Dial, retries_left: int) -> None:
        self._after_handshake(partial(self._finish_dial, dial, retries_left))

    def _finish_dial(self, dial: replication.Dial, retries_left: int) -> None:
        peer = dial.peer
        target = self.cluster.node_at(dial.address, self.site)
        if target and self.cluster.network.rejects(self.hostname, target.hostname):
            self._fail_dial(peer, "connection refused")
        elif target is None or not self._can_reach(target):
            if retries_left:
                retry = partial(self._attempt_dial, dial, retries_left - 1)
                self.call_later(DIAL_RETRY_DELAY, retry)
            else:
                self._fail_dial(peer, "connection timed out")
        elif not target.is_running or target.key != peer:
            self._fail_dial(peer, "the peer is not listening")
        else:
            self._clear_pending_dial(peer)
            self.cluster.links.connect(self, target)

    def _dial_seed(self, dial: DialSeed, retries_left: int = MAX_DIAL_RETRIES) -> None:
        self._after_handshake(partial(self._finish_seed_dial, dial, retries_left))

    def _finish_seed_dial(self, dial: DialSeed, retries_left: int) -> None:
        address = dial.address
        target = self.cluster.node_at(address, self.site)
        if target is self:
            self.handle(SeedNotReached(address=address, reason="self", is_local=True))
        elif target is None or not self._can_reach(target):
            if retries_left:
                retry = partial(self._dial_seed, dial, retries_left - 1)
                self.call_later(DIAL_RETRY_DELAY, retry)
            else:
                self.handle(SeedNotReached(address=address, reason="timed out"))
        elif not target.is_running:
            self.handle(SeedNotReached(address=address, reason="connection refused"))
        else:
            self.cluster.links.connect(self, target, seed=address)

    def _dial_transfer(self, dial: DialTransfer) -> None:
        # As on a real node, a second dial would replace the first one's connection.
        if dial not in self._transfer_handshakes:
            self._transfer_handshakes.add(dial)
            self._after_handshake(partial(self._finish_transfer_dial, dial))

    def _finish_transfer_dial(
        self, dial: DialTransfer, retries_left: int = MAX_DIAL_RETRIES
    ) -> None:
        target = self.cluster.node_at(dial.address, self.site)
        if target is not None and not self._can_reach(target):
            target = None
        if target is None and retries_left:
            retry = partial(self._finish_transfer_dial, dial, retries_left - 1)
            self.call_later(DIAL_RETRY_DELAY, retry)
            return
        self._transfer_handshakes.remove(dial)
        if target is None or not target.is_running or target.key != dial.peer:
            self.handle(TransferDialFailed(dial.peer))
        else:
            self.cluster.links.connect(self.files, target.files)

    def _fail_dial(self, peer: AuthorKey, reason: str) -> None:
        self._clear_pending_dial(peer)
        self.handle(replication.DialFailed(peer, reason))

    def _clear_pending_dial(self, peer: AuthorKey) -> None:
        self.cluster.pending_dials.discard((self.key, self.host.generation, peer))

    def _after_handshake(self, callback: Callable[[], object]) -> None:
        self.call_later(
            HANDSHAKE_DELAYS * self.cluster.network.sample_delay(), callback
        )

    def _can_reach(self, target: SimulatedNode) -> bool:
        """
        Return whether the target's host would respond to a connection attempt.

        A refused connection counts as a response.
        """
        if not target.host.is_up or target.host.paused:
            return False
        return self.cluster.network.can_connect(self.hostname, target.hostname)


class MembershipOnlyPeer(Peer):
    """A ``Peer`` that runs only the membership state machine."""

    def __init__(self, membership: Membership) -> None:
        self.membership = membership
        self.machines = {}

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """Pass an event to the membership state machine and return its effects."""
        return [*self.membership.handle(cast(membership.Event, event), moment.now)]


def _nth_address(number: int) -> Address:
    """Return an address from a range that is reserved for tests but is not private."""
    return Address(f"198.18.{number >> 8}.{number & 255}", PORT)


def _nth_router(number: int) -> str:
    return f"198.19.{number >> 8}.{number & 255}"


def _fill_member_lists(nodes: Sequence[SimulatedNode], now: float) -> None:
    """
    Put newly started nodes into the state that they would reach after converging.

    Each node lists all of the others as alive, has nothing left to gossip, and has just
    received an ack with a matching digest from every member.
    """
    states = [node.running_peer.membership.state for node in nodes]
    records = [state.local for state in states]
    for state in states:
        for record in records:
            if record is not state.local:
                copy = replace(record, changed_at=now, persisted_at=now, in_table=False)
                state.members.put_in_table(copy)
        state.broadcasts.claims.drop(state.local.name)
        state.serf.events.sync(cutoff=0)
        state.serf.queries.sync(cutoff=0)
    for state in states:
        digest = current_digest(state)
        for record in state.members:
            record.digest = digest
            record.acked_at = now


def _announce_members(nodes: Sequence[SimulatedNode]) -> None:
    """Add all other members to each node's disk, and notify its state machines."""
    records = [node.running_peer.membership.state.local for node in nodes]
    members = [record.as_member() for record in records]
    changes = [membership.MemberChanged(member, previous=None) for member in members]
    writes = [
        membership.PersistMember(member.name, member.address, member.key)
        for member in members
    ]
    for node in nodes:
        peer = node.running_peer
        for write in writes:
            if write.name != node.name:
                node.disk.remember(write)
        if not isinstance(peer, MembershipOnlyPeer):
            others = [each for each in changes if each.member.name != node.name]
            report = peer.membership.view.report(others)
            node.perform(peer.notify(report, node.moment))
