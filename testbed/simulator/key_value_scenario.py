"""
Write to the key-value store through random faults, and check it against a model.

The model shares no code with the store. It knows what programs have asked for and have
been told, and which rows have reached each disk.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from random import Random

from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.cluster.effects import RequestCompleted
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.identity import KIND_TAG, MEMBER_KIND, RUN_TAG
from gossipchat.cluster.wire.frames import FOREVER, Row
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.key_value import StoreDisk

KEYS = [f"key{number}" for number in range(24)]

MAX_BYTES = 22_000
"""A limit that the writes reach. All keys together stay below four times as much."""

SHORT_TTL = 3.0
LONG_TTL = 3600.0
"""Values with the first expire during the faults. Those with the second expire
only by the wrong clocks, or when time is skipped."""

CLOCK_ERRORS_MS = (-86_400_000, -20_000, 20_000, 86_400_000)

SKIPS_MS = (2_400_000, 7_200_000)
"""Times that pass at once for all members. The second is longer than a lease."""

SETTLING_TIME = 60.0
"""Seconds after the last fault by which all copies must agree."""


@dataclass(frozen=True)
class _Write:
    node: SimulatedNode
    process: int
    key: str
    value: bytes | None
    ttl: float | None
    replaced: Row | None
    """The row that the member had when the program wrote."""
    owner: str | None
    """The writer's tag ``gc-run``, if the value is owned."""

    @property
    def is_permanent(self) -> bool:
        return self.ttl is None and self.owner is None

    @property
    def is_writer_running(self) -> bool:
        return self.node.is_running and self.process == self.node.host.generation


def run_key_value_scenario(seed: int, steps: int = 150) -> None:
    """Run one scenario, and raise ``AssertionError`` if the store breaks a rule."""
    scenario = _Scenario(seed)
    for _ in range(steps):
        scenario.step()
    scenario.finish()
    scenario.outlast_leases()


class _Model:
    """What the store's rules demand, given what has happened."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._pending: dict[tuple[str, Hashable], _Write] = {}
        self._acknowledged: list[tuple[_Write, Row]] = []
        self._lost_disks: list[tuple[SimulatedNode, StoreDisk]] = []
        self._owned: dict[bytes | None, _Write] = {}
        """The write of each owned value. No two writes have the same value."""
        cluster.on_effect = self._observe

    def write(
        self,
        node: SimulatedNode,
        key: str,
        value: bytes | None,
        ttl: float | None,
        *,
        is_owned: bool = False,
    ) -> None:
        write = _Write(
            node=node,
            process=node.host.generation,
            key=key,
            value=value,
            ttl=ttl,
            replaced=node.store.machine.table.get(key),
            owner=_listed_run(node, node) if is_owned else None,
        )
        if is_owned:
            self._owned[value] = write
        request_id = node.store.write(key, value, ttl=ttl, is_owned=is_owned)
        self._pending[node.hostname, request_id] = write

    def replace_disk(self, node: SimulatedNode, disk: StoreDisk) -> None:
        self._lost_disks.append((node, node.store.disk))
        node.store.disk = disk

    def _observe(self, node: SimulatedNode, effect: Effect) -> None:
        if not isinstance(effect, RequestCompleted):
            return
        write = self._pending.pop((node.hostname, effect.request_id), None)
        if write is None or isinstance(effect.result[0], RefusedError):
            return
        row = node.store.disk.rows.get(write.key)
        assert row is not None, f"{write} was acknowledged, but is not on disk"
        if write.replaced is not None:
            assert _rank(row) > _rank(write.replaced), f"{write} lost to an earlier one"
        if row.value == write.value:  # Otherwise a later write shared its transaction.
            self._acknowledged.append((write, row))

    def check_flush(self, node: SimulatedNode) -> None:
        """If ``flush`` would return, other members must have stored the writes."""
        if not node.store.is_flushed:
            return
        disks = [(each, each.store.disk) for each in self._cluster.nodes.values()]
        elsewhere = _winners(
            row
            for owner, disk in disks + self._lost_disks
            if owner is not node
            for row in disk.ever_saved
        )
        for write, row in self._acknowledged:
            is_ours = write.node is node and write.process == node.host.generation
            if is_ours and write.key not in self._keys_that_expire():
                stored = elsewhere.get(write.key)
                assert stored and _rank(stored) >= _rank(row), f"{write} has one copy"

    def _keys_that_expire(self) -> set[str]:
        writes = [*self._pending.values(), *(each for each, _ in self._acknowledged)]
        return {write.key for write in writes if not write.is_permanent}

    def check_owned_values(self, node: SimulatedNode) -> None:
        """An unexpired owned value can be read exactly while its run is listed."""
        table = node.store.machine.table
        wall_ms = node.moment.wall_ms
        for row in table:
            write = self._owned.get(row.value)
            if write is not None and row.expires_ms > wall_ms:
                is_listed = _listed_run(node, write.node) == write.owner
                is_shown = table.read(row.key, wall_ms) is not None
                assert is_shown == is_listed, f"{node.hostname} is wrong about {write}"

    def check_registrations(self, values: dict[str, bytes | None]) -> None:
        """A key that only one run writes has a value exactly while that run lives."""
        for write, _ in self._acknowledged:
            if write.key not in KEYS:
                assert (write.key in values) == write.is_writer_running, write

    def _once_settled(self, node: SimulatedNode, row: Row) -> Row:
        """Return an ordinary row that will read as this one, if it is owned."""
        write = self._owned.get(row.value)
        if write is None:
            return row
        if not write.is_writer_running:
            return replace(row, value=None)
        if write.node is node:
            return replace(row, expires_ms=FOREVER, horizon_ms=FOREVER)
        return row

    def expected_values(self, until_ms: int) -> dict[str, set[bytes | None]]:
        """Return what each key may read at a later time, by merging what survives."""
        rows = [
            self._once_settled(node, row)
            for node in self._cluster.nodes.values()
            for row in node.store.machine.table
        ]
        latest = _winners(rows)
        lasting = _winners(row for row in rows if row.horizon_ms > until_ms)
        # A row that is about to be purged hides the others only if it meets them first.
        return {
            key: {_read(latest.get(key), until_ms), _read(lasting.get(key), until_ms)}
            | {_read(row, until_ms) for row in rows if _is_between(row, key, lasting)}
            for key in KEYS
        }

    def check_nothing_came_back(self, values: dict[str, bytes | None]) -> None:
        """A value without a ttl stays gone if any disk has had what replaced it."""
        surviving = {
            _rank(row)
            for node in self._cluster.nodes.values()
            for row in node.store.disk.ever_saved
        }
        permanent = {each.value for each, _ in self._acknowledged if each.is_permanent}
        for write, row in self._acknowledged:
            old = write.replaced and write.replaced.value
            if old and old in permanent and _rank(row) in surviving:
                assert values.get(write.key) != old, f"{write} was undone"


def _listed_run(observer: SimulatedNode, node: SimulatedNode) -> str | None:
    member = observer.member(node.name)
    if member is None or member.status not in (Status.ALIVE, Status.SUSPECT):
        return None
    return member.tags.get(RUN_TAG)


def _rank(row: Row) -> tuple[int, int]:
    return (row.order_key, row.run)


def _winners(rows: Iterable[Row]) -> dict[str, Row]:
    ordered = sorted(rows, key=lambda row: (_rank(row), row.expires_ms))
    return {row.key: row for row in ordered}


def _read(row: Row | None, wall_ms: int) -> bytes | None:
    return row.value if row is not None and row.expires_ms > wall_ms else None


def _is_between(row: Row, key: str, lasting: dict[str, Row]) -> bool:
    return row.key == key and key in lasting and _rank(row) > _rank(lasting[key])


class _Scenario:
    """A mix of members with and without chat, some behind NAT, and their faults."""

    def __init__(self, seed: int) -> None:
        self._rng = Random(seed)
        self._cluster = SimulatedCluster(seed)
        self._cluster.kv_config = KvConfig(max_bytes=MAX_BYTES)
        self._model = _Model(self._cluster)
        self._backups: dict[str, StoreDisk] = {}
        self._serial = 0
        self._skipped_ms = 0
        self._actions: dict[Callable[[SimulatedNode], object], int] = {
            self._put: 30,
            self._put_owned: 6,
            self._register: 4,
            self._skip_time: 1,
            self._delete: 10,
            self._model.check_flush: 10,
            self._partition: 3,
            lambda node: self._cluster.heal(): 2,
            lambda node: self._cluster.crash(node.hostname): 2,
            lambda node: self._cluster.lose_power(node.hostname): 1,
            self._back_up: 2,
            self._restore: 1,
            self._lose_disk: 1,
            self._clone_directory: 1,
            self._set_clock: 2,
            self._fill_disk: 2,
        }

        office = self._cluster.add_site("office")
        for number in range(self._rng.choice([3, 4, 7])):
            has_chat = self._rng.random() < 0.3
            is_behind_nat = number > 1 and self._rng.random() < 0.3
            self._cluster.start(
                f"n{number}",
                seeds=["n0"] if number else [],
                silent=True,
                tags={} if has_chat else {KIND_TAG: MEMBER_KIND},
                site=office if is_behind_nat else None,
            )
        self._nodes = list(self._cluster.nodes.values())
        self._cluster.run(5)

    def step(self) -> None:
        node = self._rng.choice(self._nodes)
        if node.is_running:
            actions = self._actions
            (action,) = self._rng.choices(list(actions), list(actions.values()))
            action(node)
        else:
            self._start(node)
        self._cluster.run(self._rng.choice([0, 0, 0.003, 0.05, 2]))
        for each in self._cluster.running_nodes:
            self._model.check_owned_values(each)

    def finish(self) -> None:
        cluster = self._cluster
        cluster.run(1)
        cluster.heal()
        for node in self._nodes:
            node.clock_offset_ms = self._skipped_ms
            node.store.write_error = None
            if not node.is_running:
                self._start(node)
        end_ms = self._nodes[0].moment.wall_ms + round(SETTLING_TIME * 1000)
        expected = self._model.expected_values(end_ms)
        cluster.run(SETTLING_TIME)

        values = self._nodes[0].store.values()
        for key, allowed in expected.items():
            assert values.get(key) in allowed, f"{key} is not the merge of its rows"
        self._model.check_nothing_came_back(values)
        self._model.check_registrations(values)
        rows = {row.key: row for row in self._nodes[0].store.machine.table}
        for node in self._nodes:
            store = node.store
            assert store.values() == values, f"{node.hostname} has other values"
            assert store.disk.rows == rows, f"{node.hostname} has saved other rows"
            assert store.is_loaded, f"{node.hostname} has not loaded the store"
            assert store.is_flushed, f"{node.hostname} cannot flush"
            assert not store.machine.stuck_since(node.moment.now)

    def outlast_leases(self) -> None:
        """Check that the surviving runs keep their keys as more time passes."""
        for node in self._nodes:
            self._register(node)
        for skip_ms in (0, *SKIPS_MS):
            for node in self._nodes:
                node.clock_offset_ms += skip_ms
            self._cluster.run(3)
            for node in self._nodes:
                self._model.check_registrations(node.store.values())

    def _start(self, node: SimulatedNode) -> None:
        seeds = [name for name in ("n0", "n1") if name != node.hostname]
        self._cluster.start(node.hostname, seeds, silent=True)

    def _put(self, node: SimulatedNode) -> None:
        self._serial += 1
        value = str(self._serial).encode().ljust(self._rng.choice([10, 1500]))
        key = self._rng.choice(KEYS)
        # Some keys never have a ttl, some always, and the rest sometimes.
        ttls: list[list[float | None]] = [
            [None],
            [SHORT_TTL, LONG_TTL],
            [None, SHORT_TTL, LONG_TTL],
        ]
        self._model.write(node, key, value, self._rng.choice(ttls[KEYS.index(key) % 3]))

    def _put_owned(self, node: SimulatedNode) -> None:
        self._own(node, self._rng.choice(KEYS[1::3] + KEYS[2::3]))

    def _register(self, node: SimulatedNode) -> None:
        self._own(node, f"{node.hostname}/{node.host.generation}")

    def _own(self, node: SimulatedNode, key: str) -> None:
        self._serial += 1
        self._model.write(node, key, str(self._serial).encode(), None, is_owned=True)

    def _skip_time(self, node: SimulatedNode) -> None:
        skip_ms = self._rng.choice(SKIPS_MS)
        self._skipped_ms += skip_ms
        for each in self._nodes:
            each.clock_offset_ms += skip_ms

    def _delete(self, node: SimulatedNode) -> None:
        self._model.write(node, self._rng.choice(KEYS), None, None)

    def _partition(self, node: SimulatedNode) -> None:
        names = list(self._cluster.nodes)
        side = self._rng.sample(names, self._rng.randint(1, len(names) - 1))
        self._cluster.partition(side, [name for name in names if name not in side])

    def _back_up(self, node: SimulatedNode) -> None:
        self._backups[node.hostname] = node.store.disk.copy()

    def _restore(self, node: SimulatedNode) -> None:
        self._swap_disk(node, self._backups.get(node.hostname, node.store.disk))

    def _lose_disk(self, node: SimulatedNode) -> None:
        self._swap_disk(node, StoreDisk())

    def _clone_directory(self, node: SimulatedNode) -> None:
        self._swap_disk(node, self._rng.choice(self._nodes).store.disk)

    def _swap_disk(self, node: SimulatedNode, disk: StoreDisk) -> None:
        self._cluster.crash(node.hostname)
        self._model.replace_disk(node, disk.copy())

    def _set_clock(self, node: SimulatedNode) -> None:
        error_ms = self._rng.choice([0, *CLOCK_ERRORS_MS])
        node.clock_offset_ms = self._skipped_ms + error_ms

    def _fill_disk(self, node: SimulatedNode) -> None:
        is_full = node.store.write_error is not None
        node.store.write_error = None if is_full else "the disk is full"
