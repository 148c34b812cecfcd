"""
Inject faults into the demo's cluster, and measure how long the nodes take to react.

The demo observes each node through its API socket, like any other client. Everything
that it displays about members and messages is what the nodes themselves report.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial

from msgspec import Struct

from gossipchat.api import schema
from gossipchat.apps.demo.nodes import DemoCluster, DemoNode, ProcessState
from gossipchat.base.errors import NodeStoppedError, RefusedError
from gossipchat.base.wording import join_with_and, pluralize
from gossipchat.client.connection import Client, connect

ROOM = "lobby"

MAX_MESSAGES = 100
"""Number of recent messages that are fetched from each node."""

STARTUP_POLL_INTERVAL = 0.05
"""Seconds between checks of whether a node has finished starting."""

PARENTS_POLL_INTERVAL = 0.25
"""Seconds between requests for a node's parents, whose changes no stream reports."""

HIGHLIGHT_SECONDS = 1.5
"""How long a message counts as new after it arrives at a node."""

ABSENT_STATUSES = ("dead", "left", None)
"""The statuses of an unreachable member. None means that it is not listed at all."""

TIMESTAMP_WIDTH = 11


class NodeView:
    """
    The member list and the messages that one node reports.

    Attributes:
        members: The status of each member, by name.
        linked: The members to which the node has a link, or None until it has said.
        parents: The neighbor through which the node gets each member's messages.
        messages: The most recent messages in the room, in history order.
        partitions: The notices that the node has shown after partitions, by ID.
    """

    def __init__(self, client: Client) -> None:
        self.client = client
        self.members: dict[str, str] = {}
        self.linked: tuple[str, ...] | None = None
        self.parents: dict[str, str | None] = {}
        self._status_request = client.send(schema.WatchStatusRequest())
        self._parents_request: int | None = None
        self._parents_due_at = 0.0
        self.messages: list[schema.Message] = []
        self.is_current = False
        """Whether the room is unchanged since its history was last requested."""
        self._arrival_times: dict[str, float] = {}
        self._members_request = client.send(schema.MembersRequest(follow=True))
        self._tail_request = client.send(
            schema.TailRequest(room=ROOM, since=0, follow=True, unordered=True)
        )
        self.partitions: dict[int, schema.PartitionInfo] = {}
        self._partitions_request = client.send(schema.PartitionsRequest(follow=True))
        self._history_request: int | None = None
        self._partial_history: list[schema.Message] = []
        self._request_history()

    def is_new(self, message: schema.Message) -> bool:
        """Return whether a message arrived recently enough to be highlighted."""
        age = time.monotonic() - self._arrival_times[message.id]
        return age < HIGHLIGHT_SECONDS

    def lacks_link_to(self, name: str) -> bool:
        """Return whether the node lists a member as alive, but has no link to it."""
        is_alive = self.members.get(name) == "alive"
        return is_alive and self.linked is not None and name not in self.linked

    def detour_from(self, name: str) -> str | None:
        """Return the neighbor that forwards the messages of a member without a link."""
        parent = self.parents.get(name)
        return parent if self.lacks_link_to(name) and parent != name else None

    def poll_parents(self) -> None:
        """Request the node's parents, unless they were requested very recently."""
        now = time.monotonic()
        if self._parents_request is None and now >= self._parents_due_at:
            self._parents_due_at = now + PARENTS_POLL_INTERVAL
            self._parents_request = self.client.send(schema.MembersRequest())

    def read(self) -> None:
        """
        Process the responses that have arrived from the node.

        Raises:
            NodeStoppedError: The node has closed the connection.
            GossipChatError: The node rejected a request.
        """
        for response in self.client.receive():
            item = response.unwrap()
            request_id = response.request_id
            if request_id == self._members_request and item:
                self.members[item.name] = item.status
            elif request_id == self._status_request and item:
                self.linked = item.linked
            elif request_id == self._parents_request:
                self._handle_parent(item)
            elif request_id == self._partitions_request and item:
                self.partitions[item.id] = item
            elif request_id == self._tail_request:
                self._handle_room_change()
            elif request_id == self._history_request and item:
                self._partial_history.append(item)
            elif request_id == self._history_request:
                self._finish_history()

    def _handle_parent(self, member: schema.MemberInfo | None) -> None:
        if member is None:
            self._parents_request = None
        else:
            self.parents[member.name] = member.parent

    def _handle_room_change(self) -> None:
        # A late message can belong in the middle of the history, so fetch it again.
        self.is_current = False
        if self._history_request is None:
            self._request_history()

    def _request_history(self) -> None:
        self.is_current = True
        self._partial_history = []
        self._history_request = self.client.send(
            schema.HistoryRequest(room=ROOM, limit=MAX_MESSAGES)
        )

    def _finish_history(self) -> None:
        self.messages = self._partial_history
        self._history_request = None
        now = time.monotonic()
        self._arrival_times = {
            message.id: self._arrival_times.get(message.id, now)
            for message in self.messages
        }
        if not self.is_current:
            self._request_history()


class TimelineKind(Enum):
    """The kinds of entries in the demo's timeline."""

    ACTION = auto()
    """Something that was done to the cluster, such as killing a node."""
    NOTE = auto()
    """An observation, such as how long the cluster took to react."""
    ROUTE = auto()
    """The way that messages take around a cut connection."""
    CHAT = auto()
    """A chat message, as it was sent or as a node prints it."""


class TimelineEntry(Struct, frozen=True):
    """One entry in the timeline, which is the demo's log of events."""

    elapsed: float
    """Seconds since the demo started."""
    text: str
    kind: TimelineKind


def format_entry(entry: TimelineEntry) -> str:
    """Format a timeline entry as one line. Chat messages have no timestamp."""
    if entry.kind is TimelineKind.CHAT:
        return " " * TIMESTAMP_WIDTH + entry.text
    marker = ">" if entry.kind is TimelineKind.ACTION else " "
    return f"{entry.elapsed:6.1f} s {marker} {entry.text}"


class Expectation(Struct, frozen=True):
    """A condition that the demo waits for, such as the delivery of a message."""

    description: str
    is_met: Callable[[], bool]


class Experiment:
    """
    Perform actions on a cluster, and report when they have had the expected effect.

    The caller must call ``poll`` regularly.

    Args:
        cluster: The cluster, whose nodes have not been started yet.
        on_entry: Called with each new timeline entry.

    Attributes:
        views: The view of each node that the demo is connected to, by node name.
        pending: The expectations from the last action that have not been met yet. They
            are checked in order.
    """

    def __init__(
        self, cluster: DemoCluster, on_entry: Callable[[TimelineEntry], None]
    ) -> None:
        self.cluster = cluster
        self.nodes = cluster.nodes
        self.views: dict[str, NodeView] = {}
        self.pending: list[Expectation] = []
        self._on_entry = on_entry
        self._started_at = time.monotonic()
        self._last_action_at = self._started_at
        # The nodes that were started and not killed since. Their exit is unexpected.
        self._launched: set[str] = set()
        self._reported_partition = 0

    @property
    def is_partitioned(self) -> bool:
        """Whether the network is currently partitioned."""
        return len({node.side for node in self.nodes}) > 1

    @property
    def cut_nodes(self) -> list[DemoNode]:
        """The two nodes whose connection is cut, if any."""
        return [node for node in self.nodes if node.cut_from is not None]

    def neighbor_of(self, node: DemoNode) -> DemoNode | None:
        """Return the first node to which a node has a working link, if there is one."""
        view = self.views.get(node.name)
        if view is None or not view.linked or not node.is_running:
            return None
        for other in self._running_nodes():
            if other.name in view.linked and other.side == node.side:
                return other
        return None

    def describe_cut(self) -> list[str]:
        """Describe what each end of the cut connection reports about the other."""
        lines = []
        for node in self._running_nodes():
            view = self.views.get(node.name)
            if view and node.cut_from and view.lacks_link_to(node.cut_from.name):
                other = node.cut_from.name
                line = f"{node.name} has no link to {other}"
                if detour := view.detour_from(other):
                    line += f", and gets {other}'s messages through {detour}"
                lines.append(line)
        return lines

    def report(self, text: str, kind: TimelineKind = TimelineKind.NOTE) -> None:
        """Add an entry to the timeline."""
        elapsed = time.monotonic() - self._started_at
        self._on_entry(TimelineEntry(elapsed=elapsed, text=text, kind=kind))

    # Actions

    def start_all(self) -> None:
        """Start every node."""
        for node in self.nodes:
            self._launch(node)
        names = join_with_and([node.name for node in self.nodes])
        self._record_action(
            f"Starting {names}",
            Expectation("All nodes see each other", self.membership_has_converged),
        )

    def restart(self, node: DemoNode) -> None:
        """Restart a node that has exited."""
        self._launch(node)
        self._record_recovery(f"Restarting {node.name}", node)

    def kill(self, node: DemoNode) -> None:
        """Kill a node without giving it a chance to leave the cluster."""
        self._launched.discard(node.name)
        node.kill()
        self._disconnect(node.name)
        self._record_failure(f"Killing {node.name} with SIGKILL")

    def freeze(self, node: DemoNode) -> None:
        """Pause a node's process."""
        node.freeze()
        self._record_action(
            f"Freezing {node.name}",
            Expectation(
                f"The other nodes see that {node.name} is not responding",
                partial(self._is_missed_by_all, node),
            ),
            Expectation(
                f"The other nodes have stopped waiting for {node.name}",
                self.membership_has_converged,
            ),
        )

    def resume(self, node: DemoNode) -> None:
        """Resume a frozen node."""
        node.resume()
        self._record_recovery(f"Resuming {node.name}", node)

    def partition(self, *sides: Sequence[DemoNode]) -> None:
        """Partition the network into the given groups of nodes."""
        self.cluster.partition(*sides)
        groups = " | ".join(" ".join(node.name for node in side) for side in sides)
        self._record_action(
            f"Partitioning the network: {groups}",
            Expectation(
                "Both sides have detected the partition", self.membership_has_converged
            ),
        )

    def heal(self) -> None:
        """Remove the partition."""
        self.cluster.heal()
        self._record_action(
            "Healing the partition",
            Expectation("All nodes see each other", self.membership_has_converged),
            Expectation("All nodes have the same history", self.histories_match),
        )

    def cut(self, first: DemoNode, second: DemoNode) -> None:
        """Cut the connection between two nodes."""
        for view in self.views.values():
            view.parents.clear()  # They were last requested during an earlier cut.
        self.cluster.cut(first, second)
        if self._can_reach(first, second):
            outcome = Expectation(
                f"{first.name} and {second.name} have no link, but both stay alive",
                lambda: len(self.describe_cut()) == 2,
            )
        else:
            outcome = Expectation(
                "No other node connects them", self.membership_has_converged
            )
        self._record_action(
            f"Cutting the connection between {first.name} and {second.name}", outcome
        )

    def reconnect(self) -> None:
        """Restore the connection that was cut."""
        names = join_with_and([node.name for node in self.cut_nodes])
        self.cluster.reconnect()
        self._record_action(f"Restoring the connection between {names}")

    def restore_all(self) -> None:
        """Resume frozen nodes, restart killed nodes, and repair the network."""
        if self.cut_nodes:
            self.reconnect()
        for node in self.nodes:
            if node.state is ProcessState.FROZEN:
                self.resume(node)
        for node in self.nodes:
            if node.state is ProcessState.EXITED:
                self.restart(node)
        if self.is_partitioned:
            self.heal()

    def send_message(self, node: DemoNode, text: str) -> None:
        """Send a chat message from a node. This has no effect unless the node is up."""
        view = self.views.get(node.name)
        if node.is_running and view is not None:
            with suppress(NodeStoppedError):  # The next poll notices the exit.
                view.client.send(schema.SayRequest(room=ROOM, text=text))
                self.report(f"{node.name}: {text}", TimelineKind.CHAT)

    def _report_partition(self) -> None:
        """Quote the first node's notice about a partition. Each has its own."""
        name = self.nodes[0].name
        view = self.views.get(name)
        if (
            view is not None
            and max(view.partitions, default=0) > self._reported_partition
        ):
            self._reported_partition = max(view.partitions)
            partition = view.partitions[self._reported_partition]
            self.report(f"{name} is told: {partition.text}")
            delayed = pluralize(partition.messages, "delayed message")
            self.report(f"{name} can catch up on {delayed}")

    def _launch(self, node: DemoNode) -> None:
        self._launched.add(node.name)
        self.cluster.start(node)

    def _record_failure(self, description: str) -> None:
        self._record_action(
            description,
            Expectation(
                "The other nodes have detected the failure",
                self.membership_has_converged,
            ),
        )

    def _record_recovery(self, description: str, node: DemoNode) -> None:
        self._record_action(
            description,
            Expectation(f"{node.name} has rejoined", self.membership_has_converged),
            Expectation(
                f"{node.name} has caught up on missed messages", self.histories_match
            ),
        )

    def _record_action(self, description: str, *expectations: Expectation) -> None:
        self._last_action_at = time.monotonic()
        self.report(description, TimelineKind.ACTION)
        self.pending = list(expectations)

    # Conditions

    def membership_has_converged(self) -> bool:
        """Return whether each running node reports the right status for every node."""
        return all(
            self._has_correct_status(observer, member)
            for observer in self._running_nodes()
            for member in self.nodes
        )

    def _is_missed_by_all(self, node: DemoNode) -> bool:
        views = [self.views.get(observer.name) for observer in self._running_nodes()]
        return all(view and view.members.get(node.name) != "alive" for view in views)

    def histories_match(self) -> bool:
        """
        Return whether message histories are identical on each side of the partition.

        If the network is not partitioned, all running nodes are compared.
        """
        history_by_side: dict[int, list[str]] = {}
        for node in self._running_nodes():
            view = self.views.get(node.name)
            if view is None or not view.is_current:
                return False
            ids = [message.id for message in view.messages]
            if history_by_side.setdefault(node.side, ids) != ids:
                return False
        return True

    def delivered(self, sender: DemoNode, text: str) -> Expectation:
        """
        Return an expectation that is met once a message has been delivered.

        The message must arrive at every running node that its sender can reach.
        """

        def is_met() -> bool:
            return all(
                self._has_message(node, text)
                for node in self._running_nodes()
                if node.side == sender.side
            )

        return Expectation(f"The message from {sender.name} is delivered", is_met)

    def settled(self) -> Expectation:
        """Return an expectation that is met once no other expectations are pending."""
        description = self.pending[0].description if self.pending else ""
        return Expectation(description, lambda: not self.pending)

    def pause(self, seconds: float) -> Expectation:
        """Return an expectation that is met after a delay."""
        deadline = time.monotonic() + seconds
        return Expectation("The pause is over", lambda: time.monotonic() >= deadline)

    def _running_nodes(self) -> list[DemoNode]:
        return [node for node in self.nodes if node.is_running]

    def _can_reach(self, observer: DemoNode, member: DemoNode) -> bool:
        side = [node for node in self._running_nodes() if node.side == observer.side]
        has_path = observer.cut_from is not member or len(side) > 2
        return member in side and has_path

    def _has_correct_status(self, observer: DemoNode, member: DemoNode) -> bool:
        view = self.views.get(observer.name)
        if view is None:
            return False
        status = view.members.get(member.name)
        is_reachable = self._can_reach(observer, member)
        return status == "alive" if is_reachable else status in ABSENT_STATUSES

    def _has_message(self, node: DemoNode, text: str) -> bool:
        view = self.views.get(node.name)
        if view is None:
            return False
        return any(message.text == text for message in view.messages)

    # Observing the nodes

    def poll(self, timeout: float) -> None:
        """
        Read updates from the nodes, and report the expectations that are now met.

        Args:
            timeout: The maximum number of seconds to wait for an update.

        Raises:
            RefusedError: A node failed to start.
        """
        self._report_partition()
        for node in self.nodes:
            if node.state is ProcessState.EXITED and node.name in self._launched:
                self._handle_unexpected_exit(node)
            elif node.is_running and node.name not in self.views:
                timeout = min(timeout, STARTUP_POLL_INTERVAL)
                if node.has_started:
                    self._connect(node)
        self._poll_parents()
        self._read_views(timeout)
        while self.pending and self.pending[0].is_met():
            expectation = self.pending.pop(0)
            duration = time.monotonic() - self._last_action_at
            self.report(f"{expectation.description} ({duration:.1f} s)")

    def _poll_parents(self) -> None:
        for node in self.cut_nodes:
            if node.is_running and node.name in self.views:
                with suppress(NodeStoppedError):  # Reading notices the exit.
                    self.views[node.name].poll_parents()

    def _read_views(self, timeout: float) -> None:
        clients = [view.client for view in self.views.values()]
        readable, _, _ = select.select(clients, [], [], timeout)
        for name, view in list(self.views.items()):
            if view.client in readable or view.client.has_buffered_responses:
                try:
                    view.read()
                except NodeStoppedError:
                    self._disconnect(name)

    def _connect(self, node: DemoNode) -> None:
        try:
            view = NodeView(connect(node.data_dir))
        except RefusedError:
            return  # The node has exited or stalled since it started.
        self.views[node.name] = view

    def _disconnect(self, name: str) -> None:
        view = self.views.pop(name, None)
        if view is not None:
            view.client.close()

    def _handle_unexpected_exit(self, node: DemoNode) -> None:
        """Handle a node that failed to start or was killed from outside the demo."""
        self._launched.discard(node.name)
        self._disconnect(node.name)
        if not node.has_started:
            raise RefusedError(f"{node.name} failed to start: {node.exit_reason()}")
        self._record_failure(f"{node.name} has exited")
