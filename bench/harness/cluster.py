"""Start a cluster of real processes and record what each member reports, and when."""

import os
import secrets
import selectors
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple, Self

from bench.harness.connections import (
    Connection,
    KeyChanged,
    MessageDelivered,
    NodeConnection,
    SendCompleted,
    StatusReported,
    SuspicionRaised,
)
from bench.harness.labs import open_lab
from bench.harness.members import CONNECT_INTERVAL, Member
from bench.harness.missing import describe_missing
from bench.harness.progress import ProgressCallback, ignore_progress
from bench.harness.systems import Access, System
from bench.harness.usage import available_memory
from gossipchat.cluster.wire.keyring import format_key
from testbed.lab.namespaces import NamespaceLab
from testbed.network.config import DEFAULT_NETWORK, NetworkConfig
from testbed.network.packet_filter import PacketFilter
from testbed.team_builder import TeamBuilder

STARTUP_TIMEOUT = 120.0
"""Seconds to wait for a member to start, or for a batch of members to join."""

STARTUP_TIMEOUT_PER_MEMBER = 4.0
"""Seconds to wait for each member of a batch, if that adds up to a longer timeout."""

STARTUP_TIMEOUT_PER_EARLIER_MEMBER = 1.0
"""Additional seconds for each member of the earlier batches. They all handle each join,
on the same CPUs."""

POLL_INTERVAL = 0.1
"""Maximum seconds between two checks of a condition."""

RECENT_SECONDS = 30.0
"""Seconds of status changes that tell a stuck cluster from one that is flapping."""


class StatusChange(NamedTuple):
    """A change in one member's view of another, timed by the monotonic clock."""

    time: float
    observer: str
    subject: str
    status: str


class SendResult(NamedTuple):
    """A member's response to a send request. ``error`` is None on success."""

    time: float
    number: int
    error: str | None


class Delivery(NamedTuple):
    """The delivery of a message at one member, timed by the monotonic clock."""

    time: float
    receiver: str
    text: str


class ProcessCluster:
    """
    A cluster whose members are processes of one system, each on its own host.

    Entering the context starts the members in a lab and waits for them to converge.
    Whereas tests poll, the cluster subscribes to each member's events, which gives
    exact times and costs idle members nothing. It has no background thread: events are
    recorded only while ``watch`` is running.

    Args:
        system: The program that the members run.
        size: The number of members.
        listeners: The number of members whose message deliveries are recorded.
        settings: The contents of a TOML settings file for gossipchat nodes.
        network: The network that connects the members.
        batch_size: The number of members that start together. Each batch waits until
            all earlier members list each other. By default, all members start at once.
        between_batches: Called with the running members before each further batch
            starts. The time that it takes counts toward ``startup_time``.
        report_progress: Called with the number of members that have been started.
        is_connected: Whether the members join each other. If not, each batch waits only
            until its members respond, which shows what starting the processes costs.
    """

    def __init__(
        self,
        system: System,
        size: int,
        *,
        listeners: int = 0,
        settings: str = "",
        network: NetworkConfig = DEFAULT_NETWORK,
        batch_size: int | None = None,
        between_batches: Callable[[Sequence[Member]], None] | None = None,
        report_progress: ProgressCallback = ignore_progress,
        is_connected: bool = True,
    ) -> None:
        self.system = system
        self.size = size
        self.members: list[Member] = []
        self.views: dict[str, dict[str, str]] = {}
        """The latest status of each member, by observer and then by subject."""
        self.changes: list[StatusChange] = []
        self.deliveries: list[Delivery] = []
        self.send_results: list[SendResult] = []
        self.stores: dict[str, dict[str, str]] = {}
        """Each member's copy of the key-value store, after ``watch_keys``."""
        self.startup_time = 0.0
        """Seconds from the start of the first member until the cluster converged."""
        self._network_config = network
        self._listeners = listeners
        self._settings = settings
        self._report_progress = report_progress
        self._batch_size = batch_size or size
        self._between_batches = between_batches
        self._is_connected = is_connected
        self._status_counts: dict[str, Counter[str]] = {}
        """For each observer, the number of other members with each status."""
        self._next_attempt: dict[str, float] = {}
        self._selector = selectors.DefaultSelector()
        self._connections: dict[str, Connection] = {}

    def __enter__(self) -> Self:
        """Start the members, and raise ``RuntimeError`` if they fail to converge."""
        with ExitStack() as stack:
            self._lab = stack.enter_context(open_lab(self._network_config))
            stack.callback(self._disconnect_all)
            self._start_members()
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        """Close the connections and the lab."""
        self._cleanup.close()

    @property
    def counts_traffic(self) -> bool:
        """Whether the members' usage includes their network traffic."""
        return not self._network_config.loopback

    @property
    def names(self) -> list[str]:
        """The names of the members, in the order in which they were started."""
        return [member.name for member in self.members]

    @property
    def regular_members(self) -> list[Member]:
        """
        All members, except the delayed member of a network with a single slow host.
        """
        return [
            member
            for index, member in enumerate(self.members)
            if not self._network_config.is_sole_slow_host(index)
        ]

    @property
    def packet_filter(self) -> PacketFilter:
        """The filter that drops packets between hosts. Loopback has no such filter."""
        assert isinstance(self._lab, NamespaceLab), "namespaces are required"
        return self._lab.network.packet_filter

    def restart(self, member: Member) -> None:
        """Restart a killed member, with another member as its seed."""
        seed = next(other for other in self.members if other is not member)
        member.launch(seed.address)
        self._connect(member)

    def send_message(self, sender: Member, number: int, text: str) -> None:
        """
        Make a member send a message, which is identified by its number in the results.
        """
        self._connections[sender.name].send_message(number, text)

    def watch_keys(self) -> None:
        """Keep ``stores`` up to date from now on. The system must have a store."""
        for name, connection in self._connections.items():
            assert isinstance(connection, NodeConnection)
            self.stores[name] = {}
            connection.watch_keys()

    def watch(self, seconds: float, until: Callable[[], bool] | None = None) -> bool:
        """
        Record events for the given time, or until a condition becomes true.

        Returns:
            Whether the condition became true.
        """
        deadline = time.monotonic() + seconds
        while True:
            if until is not None and until():
                return True
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                return False
            timeout = min(remaining, POLL_INTERVAL) if until else remaining
            ready = self._selector.select(timeout)
            # Use one timestamp, so that the order of reading does not affect timings.
            now = time.monotonic()
            for key, _ in ready:
                self._record_events(key.data, now)

    def is_converged(self) -> bool:
        """Return whether every member considers every other member alive."""
        return all(
            self.count_with_status(member, "alive") == self.size - 1
            for member in self.members
        )

    def describe_divergence(self, members: Sequence[Member]) -> str:
        """Say which members are missing from which lists, and how busy the host is."""
        views = {name: self.views[name] for name in self._connections}
        missing = describe_missing([member.name for member in members], views)
        changes = self.changes_since(time.monotonic() - RECENT_SECONDS)
        load, _, _ = os.getloadavg()
        return (
            f"{missing}; {len(changes)} status changes in the last"
            f" {RECENT_SECONDS:g} s; the host has a load of {load:.0f} and"
            f" {available_memory() / 1e9:.1f} GB of memory available"
        )

    def count_with_status(self, observer: Member, status: str) -> int:
        """Return the number of other members that a member lists with a status."""
        return self._status_counts[observer.name][status]

    def all_report(
        self, observers: Sequence[Member], subjects: Sequence[Member], status: str
    ) -> bool:
        """
        Return whether each observer sees each subject with the given status.

        A member's view of itself is ignored.
        """
        return all(
            self.views[observer.name].get(subject.name) == status
            for observer in observers
            for subject in subjects
            if observer is not subject
        )

    def changes_since(self, start: float) -> list[StatusChange]:
        """Return the status changes recorded at or after the given time."""
        return [change for change in self.changes if change.time >= start]

    def count_death_reports(self, since: float, among: Collection[str]) -> int:
        """Count how often one of the given members declared another of them dead."""
        return sum(
            change.status == "dead"
            and change.subject in among
            and change.observer in among
            and change.observer != change.subject
            for change in self.changes_since(since)
        )

    def _start_members(self) -> None:
        for index in range(self.size):
            member = Member(
                self._lab,
                # The length of a name affects the traffic figures.
                f"bench-member-{index}",
                self.system,
                is_listener=index < self._listeners,
                settings=self._settings,
            )
            self.members.append(member)
        self._install_credentials()
        if self._network_config.static_arp and not self._network_config.loopback:
            hosts = [member.host for member in self.members]
            for host in hosts:
                host.add_neighbors(hosts)

        started_at = time.monotonic()
        seed = self.members[0]
        for first in range(0, self.size, self._batch_size):
            if first > 0 and self._between_batches is not None:
                self._between_batches(self.members[:first])
            running = self.members[: first + self._batch_size]
            for number, member in enumerate(running[first:], first + 1):
                has_seed = self._is_connected and member is not seed
                member.launch(seed.address if has_seed else None)
                self._report_progress(number, self.size)
                if member is seed and self._batch_size < self.size:
                    # Otherwise the first batch would be delayed until it retries.
                    self._connect(seed)
            timeout = self._batch_timeout(earlier_members=first)
            has_converged = partial(self._list_each_other, running)
            if not self.watch(timeout, until=has_converged):
                raise RuntimeError(
                    f"{self.system.name}: the first {len(running)} members had not"
                    f" converged after {timeout:.0f} s:"
                    f" {self.describe_divergence(running)}"
                )
        self.startup_time = time.monotonic() - started_at

    def _install_credentials(self) -> None:
        if self.system.access is Access.SHARED_KEY:
            self._lab.install_key(format_key(secrets.token_bytes(32)), *self.names)
        elif self.system.access is Access.TEAM:
            team = TeamBuilder.of(*self.names)
            for member in self.members:
                team.install(member.name, member.data_dir)

    def _batch_timeout(self, earlier_members: int) -> float:
        timeout = max(STARTUP_TIMEOUT, STARTUP_TIMEOUT_PER_MEMBER * self._batch_size)
        return timeout + STARTUP_TIMEOUT_PER_EARLIER_MEMBER * earlier_members

    def _list_each_other(self, members: Sequence[Member]) -> bool:
        """
        Return whether the given members all consider each other alive.

        This first tries to connect to any member that the harness has not reached yet.
        """
        is_responding = [
            member.name in self._connections or self._try_to_connect(member)
            for member in members
        ]
        expected = len(members) - 1 if self._is_connected else 0
        return all(is_responding) and all(
            self.count_with_status(member, "alive") == expected for member in members
        )

    def _connect(self, member: Member) -> None:
        if not self.watch(STARTUP_TIMEOUT, until=lambda: self._try_to_connect(member)):
            raise RuntimeError(
                f"{self.system.name}: {member.name} did not start within"
                f" {STARTUP_TIMEOUT:g} s"
            )

    def _try_to_connect(self, member: Member) -> bool:
        # A failed attempt is too expensive to repeat after every event.
        now = time.monotonic()
        if now < self._next_attempt.get(member.name, now):
            return False
        self._next_attempt[member.name] = now + CONNECT_INTERVAL
        connection = member.connect()
        if connection is None:
            return False
        self._disconnect(member.name)
        self.views[member.name] = {}
        self._status_counts[member.name] = Counter()
        self._connections[member.name] = connection
        self._selector.register(connection, selectors.EVENT_READ, member.name)
        return True

    def _disconnect_all(self) -> None:
        for name in list(self._connections):
            self._disconnect(name)

    def _disconnect(self, name: str) -> None:
        connection = self._connections.pop(name, None)
        if connection is not None:
            self._selector.unregister(connection)
            connection.close()

    def _record_events(self, name: str, now: float) -> None:
        events = self._connections[name].read()
        if events is None:
            self._disconnect(name)
            return
        for event in events:
            match event:
                case StatusReported(subject, status):
                    self._record_status(StatusChange(now, name, subject, status))
                case SuspicionRaised(subject):
                    self.changes.append(StatusChange(now, name, subject, "suspect"))
                case MessageDelivered(text):
                    self.deliveries.append(Delivery(now, name, text))
                case SendCompleted(number, error):
                    self.send_results.append(SendResult(now, number, error))
                case KeyChanged(key, None):
                    self.stores[name].pop(key, None)
                case KeyChanged(key, str(value)):
                    self.stores[name][key] = value

    def _record_status(self, change: StatusChange) -> None:
        view = self.views[change.observer]
        previous = view.get(change.subject)
        if previous == change.status:
            return
        view[change.subject] = change.status
        self.changes.append(change)
        if change.subject != change.observer:
            counts = self._status_counts[change.observer]
            counts[change.status] += 1
            if previous is not None:
                counts[previous] -= 1


def ip_addresses(members: Sequence[Member]) -> list[str]:
    """Return the IP addresses of the members' hosts."""
    return [member.ip_address for member in members]
