"""
Random fault scenarios in which members share files, most of them from behind NAT.

These add uploads, downloads and corrupt blocks to the faults of ``nat_scenarios``::

    violations = FileScenario(seed=17).run()
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from gossipchat.chat.files.events import REPLICA_COUNT, ReplicasChanged
from gossipchat.chat.files.reference import CHUNK_BYTES, FileRef
from testbed.simulator.invariants import Guarantee, Violation
from testbed.simulator.nat_scenarios import NAT_SCRIPT, NatScenario
from testbed.simulator.scenarios import Action, FaultScenario

FILE_DEADLINE = 180.0
"""Seconds within which a recovered cluster must have distributed every file."""


class FileScenario(NatScenario):
    """
    A ``NatScenario`` that also checks the guarantees about files.

    A member is reported as a replica only if it has the file. Once all faults are
    repaired, every surviving uploader sees its files as *safe* (sufficiently
    replicated), and every node can fetch each file whose uploader has survived. A safe
    file must also outlive its uploader, unless every device with a copy was removed.
    Likewise, a corrupt copy must be repaired unless only removed devices have a good
    one.

    Attributes:
        uploads: The plaintext of each file.
        corrupted: The files of which one copy has been corrupted.
    """

    def __init__(
        self, seed: int, *, script: Mapping[Action, int] | None = None, **settings: Any
    ) -> None:
        super().__init__(seed, script=script or FILE_SCRIPT, **settings)
        self.uploads: dict[FileRef, bytes] = {}
        self.corrupted: set[FileRef] = set()

    def check_recovery(self) -> list[Violation]:
        """
        Run the usual recovery checks, then check that every node can fetch the files.
        """
        violations = super().check_recovery()
        if violations:
            return violations
        now = self.cluster.scheduler.now
        problems = [*self._false_reports(), *self._distribute_files()]
        return [Violation(Guarantee.DURABILITY, problem, now) for problem in problems]

    def is_safe(self, file: FileRef) -> bool:
        """
        Return whether a file's uploader reports that the file has enough replicas.
        """
        nodes = self.cluster.nodes.values()
        return any(n.key == file.uploader and n.files.is_safe(file) for n in nodes)

    def _false_reports(self) -> Iterator[str]:
        nodes = {node.key: node for node in self.cluster.nodes.values()}
        for _, name, change in self.cluster.notifications_of(ReplicasChanged):
            for replica in map(nodes.__getitem__, change.replicas):
                if not replica.files.complete.get(change.file):
                    yield f"{name} wrongly reported {replica.name} as a replica"

    def _missing_copies(self, files: list[FileRef]) -> Iterator[str]:
        # Removals can leave a team with too few devices for any file to be safe.
        has_enough_nodes = len(self.cluster.running_nodes) > REPLICA_COUNT
        for file in files:
            if has_enough_nodes and not self.is_safe(file):
                yield f"the file of {file.size} bytes is not safe"
            for node in self.cluster.running_nodes:
                if not node.files.has(file):
                    yield f"{node.name} lacks the file of {file.size} bytes"

    def _is_beyond_repair(self, file: FileRef) -> bool:
        if file not in self.corrupted:
            return False
        holders = [
            node
            for node in self.cluster.nodes.values()
            if node.files.plaintext(file) == self.uploads[file]
        ]
        survivors = self.cluster.running_nodes
        return bool(holders) and not any(node in survivors for node in holders)

    def _must_survive(self, file: FileRef) -> bool:
        if self._is_beyond_repair(file):
            return False
        survivors = self.cluster.running_nodes
        keys = {node.key for node in survivors}
        if file.uploader in keys:
            return True
        if not self.is_safe(file):
            return False
        nodes = self.cluster.nodes.values()
        uploader = next(node for node in nodes if node.key == file.uploader)
        has_replica = not keys.isdisjoint(uploader.files.replicas[file])
        return has_replica or any(node.files.has(file) for node in survivors)

    def _distribute_files(self) -> Iterator[str]:
        cluster = self.cluster
        nodes = cluster.running_nodes
        files = [file for file in self.uploads if self._must_survive(file)]

        for node in nodes:
            for file in files:
                node.files.want(file)
        deadline = cluster.scheduler.now + FILE_DEADLINE
        while any(self._missing_copies(files)) and cluster.scheduler.now < deadline:
            cluster.run(1)
        yield from self._missing_copies(files)

        for file in files:
            wrong = [n for n in nodes if n.files.plaintext(file) != self.uploads[file]]
            # The copy that was corrupted is only repaired if somebody has read it.
            if len(wrong) > (file in self.corrupted):
                yield f"{[node.name for node in wrong]} have a corrupt copy"


def upload(scenario: FaultScenario) -> None:
    """Upload a file of up to six chunks."""
    assert isinstance(scenario, FileScenario)
    plaintext = scenario.rng.randbytes(scenario.rng.randrange(6 * CHUNK_BYTES))
    scenario.uploads[scenario.random_node().files.upload(plaintext)] = plaintext


def download(scenario: FaultScenario) -> None:
    """Make a node fetch a file."""
    assert isinstance(scenario, FileScenario)
    if scenario.uploads:
        scenario.random_node().files.want(scenario.rng.choice(list(scenario.uploads)))


def corrupt_block(scenario: FaultScenario) -> None:
    """
    Choose a fully replicated file on a random node, and corrupt one of its blocks.
    """
    assert isinstance(scenario, FileScenario)
    storage = scenario.random_node().files
    for file in storage.complete:
        if scenario.is_safe(file) and file not in scenario.corrupted:
            scenario.corrupted.add(file)
            storage.corrupt(file, scenario.rng.randrange(file.block_count))
            return


FILE_SCRIPT: dict[Action, int] = {
    **NAT_SCRIPT,
    upload: 16,
    download: 12,
    corrupt_block: 6,
}
