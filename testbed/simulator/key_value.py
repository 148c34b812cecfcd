"""The key-value store of a simulated node: its file, and what a program does to it."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Protocol

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.kv import events
from gossipchat.cluster.kv.cluster_view import MemberListView
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.kv.loading import LoadState
from gossipchat.cluster.kv.machine import KeyValue
from gossipchat.cluster.member.peer import Event, Peer, key_value_part
from gossipchat.cluster.membership.identity import run_of
from gossipchat.cluster.wire.frames import Row

SAVE_LATENCY = 0.005
"""Seconds that a transaction takes. It is lost if the process ends before that."""


class _Node(Protocol):
    name: NodeName

    def handle(self, event: Event) -> None: ...

    def call_later(self, delay: float, callback: Callable[[], object]) -> None: ...


@dataclass
class StoreDisk:
    """The contents of a node's ``kv.db``."""

    rows: dict[str, Row] = field(default_factory=dict)
    marks: events.Marks = field(default_factory=events.Marks)
    is_borrowed: bool = False
    ever_saved: set[Row] = field(default_factory=set)
    """Every row that has been in the file. Only checkers look at this."""

    def copy(self) -> StoreDisk:
        """Return a backup."""
        return StoreDisk(
            rows=dict(self.rows),
            marks=self.marks,
            is_borrowed=self.is_borrowed,
            ever_saved=set(self.ever_saved),
        )

    def save(self, change: events.SaveRows) -> None:
        """Commit a transaction."""
        if change.purged_until_ms:
            self.rows = {
                key: row
                for key, row in self.rows.items()
                if row.horizon_ms > change.purged_until_ms
            }
        self.rows.update((row.key, row) for row in change.rows)
        self.ever_saved.update(change.rows)
        self.marks = change.marks


class SimulatedStore:
    """
    The counterpart of ``gossipchat.cluster.member.key_value`` in the simulator.

    Attributes:
        machine: The state machine of the latest process.
        disk: What survives a restart.
        write_error: If set, every transaction fails with this message.
        handlers: The function that performs each of the store's effects.
    """

    machine: KeyValue

    def __init__(self, node: _Node) -> None:
        self.disk = StoreDisk()
        self.write_error: str | None = None
        self.handlers: dict[type, Callable[[Any], None]] = {
            events.SaveRows: self._save,
            events.BorrowingChanged: self._record_borrowing,
        }
        self._node = node
        self._request_numbers = count()
        self._seeds: set[Address] = set()
        self._untried_seeds: set[Address] = set()

    # --- What a program does ----------------------------------------------------------

    def open(self) -> None:
        """Ask for the store, as ``Cluster.kv`` does."""
        self._node.handle(events.OpenRequest())

    @property
    def is_loaded(self) -> bool:
        """Whether ``Cluster.kv`` would return."""
        return self.machine.loading.state is LoadState.LOADED

    @property
    def is_flushed(self) -> bool:
        """Whether ``flush`` would return."""
        return self.machine.is_flushed(self.machine.last_write)

    def values(self) -> dict[str, bytes | None]:
        """Return the values that can be read, by key."""
        return {key: row.value for key, row in self.machine.table.live.items()}

    def write(
        self,
        key: str,
        value: bytes | None,
        *,
        ttl: float | None = None,
        is_owned: bool = False,
    ) -> Hashable:
        """Put a value, or delete a key with None, and return the request's ID."""
        request_id = ("kv", next(self._request_numbers))
        write = events.Write(key=key, value=value, ttl=ttl, is_owned=is_owned)
        self._node.handle(
            events.WriteRequest(
                request_id=request_id, writes=[write], writer=self._node.name
            )
        )
        return request_id

    # --- What the node does -----------------------------------------------------------

    def set_seeds(self, seeds: set[Address]) -> None:
        """Set the seeds of the next process."""
        self._seeds = set(seeds)
        self._untried_seeds = seeds

    def seed_tried(self, address: Address) -> None:
        """Note that a join has succeeded or failed."""
        self._untried_seeds.discard(address)

    def start(self, peer: Peer, config: KvConfig) -> None:
        """Give a new process a store with the contents of the disk."""
        members = peer.membership.state.members
        cluster = MemberListView(
            peer.membership,
            peer.replication,
            is_trying_seeds=lambda: bool(self._untried_seeds),
            is_seed=lambda address: address in self._seeds,
            has_joined=lambda: not self._seeds or members.live_count > 1,
        )
        saved = events.SavedRows(
            rows=tuple(self.disk.rows.values()),
            marks=self.disk.marks,
            is_borrowed=self.disk.is_borrowed,
        )
        run = run_of(members.local.tags)
        assert run is not None
        self.machine = KeyValue(config, run, saved, cluster)
        peer.add(key_value_part(self.machine))

    def _record_borrowing(self, change: events.BorrowingChanged) -> None:
        self.disk.is_borrowed = change.is_borrowed

    def _save(self, change: events.SaveRows) -> None:
        def commit() -> None:
            if self.write_error is None:
                self.disk.save(change)
            self._node.handle(events.SaveFinished(error=self.write_error))

        self._node.call_later(SAVE_LATENCY, commit)
