"""The nodes of a soak run, each with a network namespace, a disk and a clock."""

import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from gossipchat.client.connection import Client, connect
from gossipchat.types import DEFAULT_PORT
from testbed.lab import NO_FRONTENDS, wait_until
from testbed.lab.disks import small_disk
from testbed.lab.invites import UnconfiguredNode
from testbed.lab.nat import NatLab
from testbed.lab.processes import skewed_clock_prefix
from testbed.team_builder import TeamBuilder
from tests.e2e.soak.history import DeviceAdded, Malfunction, Recorder

HOMES = ("home1", "home2")

FOUNDERS = {
    "anna": None,
    "bert": None,
    "carl": None,
    "dora": "home1",
    "emil": "home1",
    "fred": "home2",
}
"""The first devices and their homes. A device without a home has a public address."""

OWNER = "anna"

PERMANENT_DEVICES = ("anna", "bert")
"""These are never removed, so the team always has two relays."""

SEED = "carl"
"""The seed of the other founders, which can be removed like anyone else."""

DISK_SIZE = "256m"

SESSION_TIMEOUT = 50.0
"""Seconds after which a connection is closed. This comes before the client's own
timeout, whose error could not be told from a refusal by the node."""

START_TIMEOUT = 120.0


class PatientNode(UnconfiguredNode):
    """A node that may take long to start, because all the others are busy."""

    def wait_until_up(self) -> None:
        wait_until(self.is_up, f"{self.name} is up", START_TIMEOUT)


@dataclass(eq=False)
class Device:
    """One node in the soak test, together with what the test has recorded about it."""

    name: str
    site: str
    """The host that has the device's public address: its router or itself."""
    node: PatientNode
    clock_file: Path
    person: str = ""
    is_primary: bool = True
    is_removed: bool = False
    is_down: bool = False
    """Whether a fault has killed, stopped or paused the process."""
    resources: ExitStack = field(default_factory=ExitStack)

    @contextmanager
    def session(self, timeout: float = SESSION_TIMEOUT) -> Iterator[Client]:
        """Connect to the node. After the timeout, calls raise ``NodeStoppedError``."""
        with connect(self.node.data_dir, startup_wait=0) as client:
            timer = threading.Timer(timeout, client.interrupt)
            timer.start()
            try:
                yield client
            finally:
                timer.cancel()


class SoakTeam:
    """
    The devices of a run and the network between them.

    Args:
        lab: An empty lab.
        recorder: The run's history.
        product: A directory with a ``gossipchat`` package for the nodes to run instead
            of the installed one.
    """

    def __init__(self, lab: NatLab, recorder: Recorder, product: Path | None) -> None:
        self.lab = lab
        self.recorder = recorder
        self.routers = {home: lab.add_router(home) for home in HOMES}
        self._python_path = [] if product is None else [product]
        self._options = (*NO_FRONTENDS, *lab.config_option("files.min_free_bytes = 0"))
        self._created: list[Device] = []
        self._devices: list[Device] = []
        self._sides: list[list[str]] = []
        self._network_lock = threading.Lock()

    @property
    def devices(self) -> list[Device]:
        """The devices that have joined the team and have not been retired."""
        return list(self._devices)

    @property
    def current_devices(self) -> list[Device]:
        return [device for device in self.devices if not device.is_removed]

    def device(self, name: str) -> Device:
        return next(device for device in self._created if device.name == name)

    def start(self) -> None:
        """Start the founding devices."""
        builder = TeamBuilder.of(*FOUNDERS)
        seed_option = f"--seed={self.lab.host_of(SEED)}:{DEFAULT_PORT}"
        # A node that has neither a seed nor an invite listens on loopback by default.
        listen_option = f"--listen=0.0.0.0:{DEFAULT_PORT}"
        for name, home in FOUNDERS.items():
            option = listen_option if name == SEED else seed_option
            device = self.create_device(name, home, option)
            builder.install(name, device.node.data_dir)
            device.node.launch()
        for name in FOUNDERS:
            self.device(name).node.wait_until_up()
            self.add(self.device(name), builder.person(name))

    def create_device(self, name: str, home: str | None, *options: str) -> Device:
        """Create a host with an empty disk, without starting its node."""
        with self._network_lock:
            if home is not None:
                self.lab.place(name, self.routers[home])
            elif self._sides:
                # Otherwise the new host would connect the sides of the partition.
                self._sides[0].append(name)
                self.lab.partition(*self._sides)
            node = PatientNode(self.lab, name, (*self._options, *options))
        clock_file = self.lab.home / f"{name}.clock"
        self.lab.command_prefixes[name] = skewed_clock_prefix(
            clock_file, 0, python_path=self._python_path
        )
        device = Device(name=name, site=home or name, node=node, clock_file=clock_file)
        device.resources.enter_context(small_disk(node.data_dir, DISK_SIZE))
        self._created.append(device)
        return device

    def add(self, device: Device, person: str) -> None:
        """Record that a running device is in the team."""
        device.person = person
        self.recorder.record(
            DeviceAdded(
                at=self.recorder.now(),
                device=device.name,
                person=person,
                is_behind_nat=device.site in HOMES,
            )
        )
        self._devices.append(device)

    def retire(self, device: Device) -> None:
        """Switch a removed device off for good."""
        self._devices.remove(device)
        device.node.kill()
        device.resources.close()

    def partition(self, sides: Sequence[Sequence[str]]) -> None:
        """Partition the hosts and home networks. Unlisted ones join the first side."""
        with self._network_lock:
            listed = {site for side in sides for site in side}
            unlisted = {device.site for device in self._created} | set(HOMES)
            self._sides = [list(side) for side in sides]
            self._sides[0] += sorted(unlisted - listed)
            self.lab.partition(*self._sides)

    def heal(self) -> None:
        with self._network_lock:
            self._sides = []
            self.lab.heal()

    def report_malfunction(self, device: str, description: str) -> None:
        self.recorder.record(
            Malfunction(at=self.recorder.now(), device=device, description=description)
        )

    def close(self) -> None:
        """Unmount the disks. Closing the lab ends the processes."""
        for device in self._created:
            device.resources.close()
