"""
Run a team in a simulated cluster.

Each change is signed by one node against that node's own roster, as in a real team, so
changes on the two sides of a partition are concurrent. The invite protocol is not
simulated: a new device is simply given the statements that admit it::

    team = SimulatedTeam(SimulatedCluster(seed=17))
    team.start_all(5, admins=["n1"])
    team.remove("n4", by="n1")
    team.cluster.run_until(team.has_converged, timeout=5)
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import cache, partial

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import RosterStatement, TeamRank
from gossipchat.chat.team.stored import StoredTeam
from gossipchat.chat.team.sync.events import AddStatementsRequest
from gossipchat.chat.team.sync.keys import ClusterKey
from gossipchat.cluster.log.chains import TipsByDevice
from gossipchat.cluster.wire.frames import Frame, SignedKey
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.roster_builder import RosterBuilder
from testbed.simulator.sites import Site

OWNER_HOST = "n0"
"""The hostname of the owner's primary device."""

CHANGE_TIMEOUT = 10.0
"""Seconds that ``invite`` and ``link`` wait for the signer's disk."""


class RosterChangeId(Struct, frozen=True):
    """A request ID that identifies a simulated roster change by its statement's ID."""

    statement: bytes


class SimulatedTeam:
    """
    The devices of one team, named by their hostnames.

    The team takes over ``cluster.links.tamper`` to see which keys are sent to whom.

    Attributes:
        builder: Holds the private keys and signs statements.
        keys_seen: For each host, the secret of every key that it has sent or been sent.
        leaks: A description of each key that was sent to a device that the sender knew
            to be off the roster.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        self.builder = RosterBuilder(OWNER_HOST, seed=cluster.seed)
        self.keys_seen: dict[str, set[bytes]] = defaultdict(set)
        self.leaks: list[str] = []
        # Each change, with its signer and the generation of the signer's process.
        self._changes: list[tuple[RosterChangeId, SimulatedNode, int]] = []
        # The same key is sent on every link, and parsing it verifies a signature.
        self._parse_key = cache(partial(ClusterKey.parse, self.builder.team))
        cluster.links.tamper = self._inspect_frame

    def start_all(self, count: int, admins: Collection[str] = ()) -> list[str]:
        """
        Start devices named ``n0``, ``n1`` and so on, each owned by a different person.

        They join through the owner's device, ``n0``, and start without a cluster key.
        """
        names = [f"n{number}" for number in range(count)]
        for name in names[1:]:
            role = TeamRank.ADMIN if name in admins else TeamRank.MEMBER
            self.builder.invite(name, role)
        for name in names:
            stored = self.builder.stored(name, has_key=False)
            self._start_device(name, stored, [] if name == OWNER_HOST else [OWNER_HOST])
            self.cluster.run(0.1)
        return names

    # --- Changing the roster ----------------------------------------------------------
    #
    # These methods raise UsageError if the signer's roster does not allow the change.

    def invite(
        self,
        name: str,
        *,
        by: str = OWNER_HOST,
        role: TeamRank = TeamRank.MEMBER,
        site: Site | None = None,
    ) -> None:
        """
        Add a new person to the roster, and start their device.

        The device is not started if the inviter, ``by``, fails to persist the change.
        """
        statement = self.builder.invite(name, role, by=by, view=self.roster_of(by))
        self._admit(name, by, statement, site)

    def add_server(self, name: str, *, site: Site | None = None) -> None:
        """Make the owner add a server to the roster, and start the server."""
        self._admit(name, OWNER_HOST, self.builder.add_server(name), site)

    def link(self, name: str, *, to: str, site: Site | None = None) -> None:
        """
        Link a new device to an existing person, and start the new device.

        ``to`` is the person's primary device. If it fails to persist the roster change,
        the new device is not started.
        """
        statement = self.builder.link(name, to=to, view=self.roster_of(to))
        self._admit(name, to, statement, site)

    def unlink(self, name: str, *, by: str) -> None:
        """Make the primary device ``by`` remove another device of the same person."""
        view = self.roster_of(by)
        statement = self.builder.unlink(name, by=by, view=view, tips=self._tips(by))
        self._submit(by, statement, "unlink", name)

    def remove(self, name: str, *, by: str = OWNER_HOST) -> None:
        """
        Make the device ``by`` remove the person who owns the device ``name``.

        The person's log entries that ``by`` has already received stay valid.
        """
        view = self.roster_of(by)
        statement = self.builder.remove(name, by=by, view=view, tips=self._tips(by))
        self._submit(by, statement, "remove", name)

    def set_role(self, name: str, role: TeamRank) -> None:
        """Make the team's owner change the role of the person who owns a device."""
        statement = self.builder.set_role(name, role, view=self.roster_of(OWNER_HOST))
        self._submit(OWNER_HOST, statement, f"make_{role.name.lower()}", name)

    def _tips(self, signer: str) -> TipsByDevice:
        node = self.cluster.nodes[signer]
        replication = node.running_peer.replication
        return {
            key: replication.log.cutoff_tips(key) for key in node.team.roster.devices
        }

    def _submit(
        self, signer: str, statement: RosterStatement, action: str, name: str
    ) -> None:
        self.cluster.record_action(action, name, "by", signer)
        node = self.cluster.nodes[signer]
        change = RosterChangeId(statement.id)
        self._changes.append((change, node, node.host.generation))
        node.handle(AddStatementsRequest(request_id=change, statements=(statement,)))

    def _admit(
        self, name: str, signer: str, statement: RosterStatement, site: Site | None
    ) -> None:
        node = self.cluster.nodes[signer]

        def is_added() -> bool:
            return statement.id in node.team.roster.retained

        self._submit(signer, statement, "admit", name)
        self.cluster.run_until(
            lambda: is_added() or RosterChangeId(statement.id) in node.refusals,
            CHANGE_TIMEOUT,
        )
        if is_added():
            stored = replace(
                self.builder.stored(name, has_key=False),
                statements=node.team.evidence_for(self.builder.device(name)),
            )
            # An invite code has the addresses of several members.
            self._start_device(
                name, stored, [*dict.fromkeys([signer, OWNER_HOST])], site
            )

    def _start_device(
        self,
        name: str,
        stored: StoredTeam,
        seeds: Sequence[str],
        site: Site | None = None,
    ) -> None:
        node = self.cluster.add_node(name, hostname=name)
        node.set_identity(self.builder.identities[name])
        node.team_file = stored
        self.cluster.start(name, seeds, site=site)

    # --- Inspecting the team ----------------------------------------------------------

    def roster_of(self, name: str) -> TeamRoster:
        """Return the roster of a running device."""
        return self.cluster.nodes[name].team.roster

    @property
    def members(self) -> list[SimulatedNode]:
        """The running devices that are on the owner's roster."""
        devices = self.roster_of(OWNER_HOST).devices
        return [node for node in self.cluster.running_nodes if node.key in devices]

    @property
    def outsiders(self) -> list[SimulatedNode]:
        """The devices that are not on the owner's roster, running or not."""
        devices = self.roster_of(OWNER_HOST).devices
        return [node for node in self.cluster.nodes.values() if node.key not in devices]

    def has_pending_change(self) -> bool:
        """Return whether any roster change has yet to be persisted by its signer."""
        for change, signer, generation in self._changes:
            if signer.host.generation != generation or change in signer.refusals:
                continue
            if all(response.request_id != change for response in signer.responses):
                return True
        return False

    def has_converged(self) -> bool:
        """
        Return whether all members agree on the roster, the key and the member list.
        """
        return next(self.disagreements(), None) is None

    def disagreements(self) -> Iterator[str]:
        """
        Yield a description of each way in which the team has not yet converged.

        In a converged team, all members have the same roster statements and the same
        cluster key, and no device outside the roster has seen that key. Every member
        also sees all members, and no other nodes, as alive.
        """
        owner = self.cluster.nodes[OWNER_HOST].team
        members = self.members
        names = {node.name for node in members}
        for node in members:
            if node.team.digest != owner.digest:
                yield f"{node.name} and the owner have different statements"
            if node.team.keys[0] != owner.keys[0]:
                yield f"{node.name} and the owner use different keys"
            if node.team.stored().keys != owner.stored().keys:
                yield f"{node.name} and the owner have chosen different keys"
            for name in sorted(node.alive_members() ^ names):
                yield f"{node.name} wrongly lists {name} as {node.status_of(name)}"
        for node in self.outsiders:
            if owner.keys[0] in self.keys_seen[node.hostname]:
                yield f"{node.name} is not on the roster, but has seen the key in use"

    def _inspect_frame(self, source: str, target: str, frame: Frame) -> Frame:
        if isinstance(frame, SignedKey):
            secret = self._parse_key(frame.encoded).secret
            self.keys_seen[source].add(secret)
            self.keys_seen[target].add(secret)
            if self.cluster.nodes[target].key not in self.roster_of(source).devices:
                self.leaks.append(f"{source} sent a key to {target} after its removal")
        return frame
