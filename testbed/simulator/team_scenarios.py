"""
Random fault scenarios in a team whose roster keeps changing.

People are invited, promoted, demoted and removed, and devices are linked and unlinked,
while processes, disks and the network fail. Removed devices keep running::

    violations = TeamScenario(seed=17).run()
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import EntryId, FeedId
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.events import MessagesDiscarded
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster.membership.events import MemberChanged
from testbed.simulator import scenarios
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.disk import Fingerprint
from testbed.simulator.invariants import Guarantee, InvariantChecker, Violation
from testbed.simulator.scenarios import (
    POLL_INTERVAL,
    RECOVERY_TIMEOUT,
    Action,
    FaultScenario,
)
from testbed.simulator.sites import Site
from testbed.simulator.teams import OWNER_HOST, RosterChangeId, SimulatedTeam

MAX_HOSTS = 9
"""Number of hosts at which a scenario stops adding devices."""

TEAM_DEADLINE = 20.0
"""Seconds after all faults end within which the devices must agree on the roster and
key. A device whose only contacts were removed or unreachable waits up to 15 s to retry
its seeds."""


class TeamChecker(InvariantChecker):
    """
    An ``InvariantChecker`` that also checks that removed devices are disconnected.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        super().__init__(cluster)
        self.removed: set[str] = set()
        """The hostnames of the devices that any node has ever considered removed."""

    def _is_undisturbed(self, node: SimulatedNode) -> bool:
        # A relay that has been removed is of no more use than one that has failed.
        return node.hostname not in self.removed and super()._is_undisturbed(node)

    def shared_entries(self, node: SimulatedNode) -> list[tuple[int, EntryId, bytes]]:
        """
        Return the entries on a node's disk that every node must eventually have.

        A removal records the last valid entry in each feed of the removed device. That
        device's later entries are left out.
        """
        roster = node.team.roster
        last_valid: Counter[FeedId] = Counter()
        for (_, device), former in roster.former_devices.items():
            for tip in former.tips:
                feed = FeedId(device, tip.epoch)
                last_valid[feed] = max(last_valid[feed], tip.seq)
        return [
            (order_key, entry, digest)
            for order_key, entry, digest in node.disk.entries()
            if entry.author in roster.devices or entry.seq <= last_valid[entry.feed]
        ]

    def notified(self, node: SimulatedNode, event: object) -> None:
        """
        Check that a node never has a link to a device that is not on the node's roster.
        """
        # A removed device stops responding, and gets no responses either.
        is_expected_verdict = isinstance(event, MemberChanged) and bool(
            self.removed & {node.hostname, event.member.name}
        )
        if not is_expected_verdict:
            super().notified(node, event)
        team = node.team
        allowed = () if team.is_removed else team.roster.devices
        if any(key not in allowed for key in node.running_peer.replication.links()):
            description = f"{node.name} has a link although one of its ends was removed"
            self._report(Guarantee.SECURITY, description)
        if isinstance(event, RosterChanged):
            departed = event.previous.devices.keys() - event.roster.devices.keys()
            hosts = self._cluster.nodes.values()
            self.removed |= {host.hostname for host in hosts if host.key in departed}
        elif isinstance(event, MessagesDiscarded):
            # Users no longer see these messages. If they become valid again, the node
            # has to deliver them again.
            for message in event.messages:
                entry = Fingerprint.of(message)
                self.delivered[node.hostname].pop(entry, None)
                self.streamed[node.hostname].pop(entry, None)
                self._discarded.add(entry)
                self.loaded_at_startup[node.hostname].discard(entry)

    def messages_delivered(
        self, node: SimulatedNode, messages: tuple[ChatMessage, ...]
    ) -> None:
        """
        Run the usual delivery checks, and check that the node has saved its roster.
        """
        super().messages_delivered(node, messages)
        assert node.team_file is not None
        saved = set(node.team_file.statements)
        if messages and not saved.issuperset(node.team.stored().statements):
            description = f"{node.name} stored messages before it saved its roster"
            self._report(Guarantee.CONSISTENT_DELIVERY, description)

    def send_refused(
        self, node: SimulatedNode, request_id: Hashable, reason: str
    ) -> None:
        """
        Report a refused request as a violation, unless the refusal is expected.

        Refusals are expected for roster changes, and for any request on a removed
        device.
        """
        if node.hostname in self.removed or isinstance(request_id, RosterChangeId):
            return
        super().send_refused(node, request_id, reason)


class TeamScenario(FaultScenario):
    """A ``FaultScenario`` in a team with an owner, two admins and some members."""

    def __init__(
        self, seed: int, *, script: Mapping[Action, int] | None = None, **settings: Any
    ) -> None:
        super().__init__(seed, script=script or TEAM_SCRIPT, **settings)
        self.team = SimulatedTeam(self.cluster)
        self.team_checker = TeamChecker(self.cluster)
        self.checker = self.team_checker
        self.cluster.observer = self.checker

    def start_nodes(self, size: int) -> None:
        """Start the team."""
        self.team.start_all(size, admins=["n1", "n2"])

    def start(self, node: SimulatedNode) -> None:
        """
        Restart a node with the owner's host as its seed.

        The node needs a seed because every member that it knows may have been removed.
        """
        seeds = [] if node.hostname == OWNER_HOST else [OWNER_HOST]
        self.cluster.start(node.hostname, seeds)

    def check_recovery(self) -> list[Violation]:
        """
        Check that all devices agree on the roster and the cluster key.

        Then run the usual recovery checks.
        """
        cluster = self.cluster
        started_at = self._now
        while self._now < started_at + RECOVERY_TIMEOUT and not self._has_settled():
            cluster.run(POLL_INTERVAL)
        elapsed = self._now - started_at
        problems = [*self.team.disagreements()]
        if elapsed > TEAM_DEADLINE:
            problems.append(f"the team took {elapsed:.1f} s to settle")
        violations = [
            Violation(Guarantee.PARTITION_RECOVERY, problem, self._now)
            for problem in problems
        ]
        violations += [
            Violation(Guarantee.SECURITY, leak, self._now) for leak in self.team.leaks
        ]

        for node in self.team.outsiders:
            # What a removed device sent is not guaranteed to reach anyone.
            sent = self.checker.acknowledged.values()
            self.checker.lost_entries.update(
                entry for entry in sent if entry.author == node.key
            )
            self.destroyed.add(node.hostname)
            self.kill(node)
        return violations or [
            *super().check_recovery(),
            *self._check_discarded_messages(),
        ]

    def _check_discarded_messages(self) -> Iterator[Violation]:
        for node in self.cluster.running_nodes:
            for entry_id, message in node.disk.discarded_messages.items():
                if entry_id.author in node.team.roster.devices:
                    problem = (
                        f"{node.name} discards {message.text!r} from a valid device"
                    )
                    yield Violation(Guarantee.DURABILITY, problem, self._now)

    def _has_settled(self) -> bool:
        # A change can still be waiting for a slow disk or for a paused process.
        if self.team.has_pending_change() or not self.team.has_converged():
            return False
        return all(
            node.team_file == node.team.stored() for node in self.cluster.running_nodes
        )

    def random_signer(self, rank: TeamRank) -> SimulatedNode | None:
        """
        Choose a running primary device whose person has at least the given rank.

        Each device's rank is taken from its own copy of the roster. The result is None
        if no device qualifies.
        """
        candidates = []
        for node in self.cluster.running_nodes:
            person = node.team.roster.people.get(node.team.person)
            is_able = person and person.primary == node.key and person.role >= rank
            if is_able and not node.host.paused:
                candidates.append(node)
        return self.rng.choice(candidates) if candidates else None

    def random_subordinate(self, signer: SimulatedNode) -> SimulatedNode | None:
        """
        Choose a device of someone with a lower role than the signer's.

        Roles are taken from the signer's copy of the roster.
        """
        roster = signer.team.roster
        rank = roster.people[signer.team.person].role
        candidates = [
            node
            for node in self.cluster.nodes.values()
            if node.key in roster.devices
            and roster.people[roster.devices[node.key]].role < rank
        ]
        return self.rng.choice(candidates) if candidates else None

    def new_hostname(self) -> str | None:
        """Return a name for a new device, or None if the limit on hosts is reached."""
        if len(self.cluster.nodes) >= MAX_HOSTS:
            return None
        return f"n{len(self.team.builder.identities)}"

    def choose_site(self) -> Site | None:
        """Choose a private network for a new device, or None if there are none."""
        sites = list(self.cluster.sites.values())
        return self.rng.choice(sites) if sites else None


def invite(scenario: FaultScenario) -> None:
    """Let the owner or an admin invite a new person."""
    assert isinstance(scenario, TeamScenario)
    signer = scenario.random_signer(TeamRank.ADMIN)
    name = scenario.new_hostname()
    if signer is not None and name is not None:
        scenario.team.invite(name, by=signer.hostname, site=scenario.choose_site())


def link(scenario: FaultScenario) -> None:
    """Make a random person add another device to the team."""
    assert isinstance(scenario, TeamScenario)
    signer = scenario.random_signer(TeamRank.MEMBER)
    name = scenario.new_hostname()
    if signer is not None and name is not None:
        scenario.team.link(name, to=signer.hostname, site=scenario.choose_site())


def unlink(scenario: FaultScenario) -> None:
    """Make a person's primary device unlink another of that person's devices."""
    assert isinstance(scenario, TeamScenario)
    for node in scenario.cluster.running_nodes:
        person = node.team.roster.people.get(node.team.person)
        if person is None or person.primary != node.key or node.host.paused:
            continue
        others = {proof.device for proof in person.devices[1:]}
        for other in scenario.cluster.nodes.values():
            if other.key in others:
                scenario.team.unlink(other.hostname, by=node.hostname)
                return


def remove(scenario: FaultScenario) -> None:
    """Let the owner or an admin remove someone."""
    assert isinstance(scenario, TeamScenario)
    signer = scenario.random_signer(TeamRank.ADMIN)
    target = scenario.random_subordinate(signer) if signer else None
    if signer is not None and target is not None:
        scenario.team.remove(target.hostname, by=signer.hostname)


def change_role(scenario: FaultScenario) -> None:
    """Let the owner promote a member or demote an admin."""
    assert isinstance(scenario, TeamScenario)
    owner = scenario.random_signer(TeamRank.OWNER)
    target = scenario.random_subordinate(owner) if owner else None
    if owner is None or target is None:
        return
    role = owner.team.roster.people[target.owner].role
    new_role = TeamRank.MEMBER if role is TeamRank.ADMIN else TeamRank.ADMIN
    with suppress(RefusedError):  # The person's primary device may have been removed.
        scenario.team.set_role(target.hostname, new_role)


TEAM_SCRIPT: dict[Action, int] = {
    scenarios.say: 6,
    scenarios.crash: 2,
    scenarios.lose_power: 1,
    scenarios.restart: 4,
    scenarios.pause: 1,
    scenarios.partition: 4,
    scenarios.partition_one_way: 1,
    FaultScenario.heal: 2,
    scenarios.fill_disk: 1,
    scenarios.slow_disk: 1,
    FaultScenario.repair_disks: 1,
    invite: 3,
    link: 2,
    unlink: 1,
    remove: 3,
    change_role: 3,
}
"""The weights of a team scenario's actions. Partitions are frequent enough that many
roster changes are concurrent."""
