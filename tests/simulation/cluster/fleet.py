"""A fleet of simulated library members, for tests of deploys."""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat import owner_of
from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import LeaveRequest, Notify
from gossipchat.cluster.member.changes import (
    Change,
    ChangeKind,
    ChangeTracker,
    MemberReaped,
)
from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import Member, MemberForgotten, Status
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG, MEMBER_KIND
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.replication.events import SendFrames
from gossipchat.cluster.wire.frames import Claims
from gossipchat.cluster.wire.memberlist import (
    Alive,
    Dead,
    PushPull,
    Suspect,
    UserMessage,
    decode,
)
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.disk import SimulatedDisk
from tests.deploys import AGENT, JOBS, SEED, TIME_LIMIT, WORKER, Fleet, Run, Style, View


class Program:
    """Follows one run of a member, as ``Cluster`` does."""

    def __init__(self, node: SimulatedNode) -> None:
        self.node = node
        self.changes: list[Change] = []
        self._tracker = ChangeTracker(self._record)

    def handle(self, event: object) -> None:
        if isinstance(event, MembersChanged):
            for change in event.changes:
                self._track(change)

    def _track(self, change: events.ListChange) -> None:
        match change:
            case events.MemberChanged(member):
                self._tracker.member_updated(self._as_seen(member))
            case events.LeaveIntentChanged(name) if listed := self.node.member(name):
                self._tracker.member_updated(self._as_seen(listed))
            case MemberForgotten(name):
                self._tracker.member_forgotten(name)

    def view(self) -> View:
        membership = self.node.running_peer.membership
        members = map(self._as_seen, membership.members())
        live = [member for member in members if member.is_live]
        joined: dict[str, str] = {}
        workers = set()
        for change in self.changes:
            member = change.member
            workers.discard(member.name)
            if change.kind is ChangeKind.JOINED:
                joined[member.name] = _run_of(member).key
            if not member.is_live:
                joined.pop(member.name, None)
            elif WORKER.items() <= member.tags.items():
                workers.add(member.name)
        return View(
            name=membership.name,
            live={member.name: _run_of(member) for member in live},
            suspects=[each.name for each in live if each.status is Status.SUSPECT],
            joined=joined,
            owners=[owner_of(job, workers) for job in JOBS if workers],
        )

    def _as_seen(self, member: Member) -> Member:
        membership = self.node.running_peer.membership
        if membership.is_leaving(member.name):
            return replace(member, status=Status.LEFT)
        return member

    def _record(self, change: Change | MemberReaped) -> None:
        if isinstance(change, Change):
            self.changes.append(change)


class SimulatedFleet(Fleet):
    """
    A fleet in a simulated cluster.

    Attributes:
        workers: The node in each slot.
        programs: The program on each host, or the last one that ran there.
    """

    def __init__(self, cluster: SimulatedCluster, style: Style, size: int) -> None:
        super().__init__(style, size)
        self.cluster = cluster
        self.workers: dict[int, SimulatedNode] = {}
        self.programs: dict[str, Program] = {}
        self._rng = Random(f"{cluster.seed}/{style}")
        self._seeds = [SEED]
        cluster.on_effect = self._pass_to_program
        self._start(cluster.add_node(SEED, SEED), {KIND_TAG: MEMBER_KIND}, seeds=[])
        if style.has_agent:
            cluster.add_node(AGENT, AGENT).is_serf_agent = True
            cluster.start(AGENT, seeds=[SEED])
            self._seeds.append(AGENT)

    def restart(self, slots: Sequence[int], killed: frozenset[int]) -> None:
        # A supervisor's signals and the programs' imports take varying times.
        spread = self._rng.choice([0.001, 0.05, 1.0])
        running = {slot: self.workers[slot] for slot in slots if slot in self.workers}
        for slot, node in running.items():
            stop = node.host.kill if slot in killed else partial(self._leave, node)
            node.call_later(self._rng.uniform(0, spread), stop)
        assert self.wait_until(
            lambda: not any(node.is_running for node in running.values())
        )
        self.cluster.run(self._rng.choice([0, 0, 0.5, 3]))
        for slot in slots:
            self.start_worker(slot)
            self.cluster.run(self._rng.uniform(0, spread / len(slots)))

    def drain(self, slots: Sequence[int]) -> list[str]:
        names: list[str] = []
        for slot in slots:
            node = self.workers[slot]
            name = node.running_peer.membership.name
            node.handle(events.AnnounceLeaveRequest())
            self.programs[node.hostname].handle(events.LeaveIntentChanged(name))
            names.append(name)
        self.cluster.run(self._rng.choice([1, 10, 40]))
        return names

    def start_worker(self, slot: int) -> None:
        """Start the next run of a worker."""
        style = self.style
        previous = self.workers.get(slot)
        if previous is not None and style.has_fixed_ports:
            node = previous
        else:
            hostname = f"host{len(self.cluster.nodes)}"
            node = self.cluster.add_node(hostname, hostname)
        if previous is not None and style.has_data:
            node.set_identity(previous.signing_key)
            node.disk = previous.disk.copy_files()
        else:
            key = Ed25519PrivateKey.from_private_bytes(self._rng.randbytes(32))
            node.set_identity(key)
            node.disk = SimulatedDisk()
        node.name = NodeName(f"w{slot}" if style.has_names else node.key.hex()[:8])
        self.workers[slot] = node
        kind = MEMBER_KIND if style.has_data else EPHEMERAL_KIND
        tags = {**WORKER, KIND_TAG: kind, "release": str(self.release)}
        self._start(node, tags, seeds=[self._rng.choice(self._seeds)])

    def views(self) -> list[View]:
        hostnames = [SEED, *(node.hostname for node in self.workers.values())]
        return [self.programs[hostname].view() for hostname in hostnames]

    def wait_until(self, condition: Callable[[], bool]) -> bool:
        deadline = self.cluster.scheduler.now + TIME_LIMIT
        while not condition():
            if self.cluster.scheduler.now >= deadline:
                return False
            self.cluster.run(0.1)
        return True

    def _start(
        self, node: SimulatedNode, tags: dict[str, str], seeds: list[str]
    ) -> None:
        self.programs[node.hostname] = Program(node)
        self.cluster.start(node.hostname, seeds, tags=tags)

    def _leave(self, node: SimulatedNode) -> None:
        node.handle(events.AnnounceLeaveRequest())
        node.call_later(0.001, partial(node.handle, LeaveRequest()))

    def _pass_to_program(self, node: SimulatedNode, effect: Effect) -> None:
        if not isinstance(effect, Notify) or node.is_serf_agent:
            return
        if isinstance(effect.event, events.LeaveDone):
            node.call_later(0, node.host.kill)
        self.programs[node.hostname].handle(effect.event)


class Replayer:
    """Records the claims and intents that members send, to deliver them again later."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._recorded: list[events.Event] = []
        self._next_listener = cluster.on_effect
        cluster.on_effect = self._record

    def replay(self, rng: Random, count: int) -> None:
        """Deliver random packets, frames and member lists, each to a random member."""
        for event in rng.choices(self._recorded, k=count):
            node = rng.choice(self._cluster.running_nodes)
            is_frame = isinstance(event, events.MembershipFrameReceived)
            if not (is_frame and node.is_serf_agent):
                node.handle(event)
            self._cluster.run(rng.choice([0, 0.01, 0.2]))

    def _record(self, node: SimulatedNode, effect: Effect) -> None:
        match effect:
            case events.SendPacket(parts=parts):
                messages = [
                    each
                    for each in map(decode, parts)
                    if isinstance(each, Alive | Suspect | Dead | UserMessage)
                ]
                if messages:
                    packet = events.PacketReceived(node.address, tuple(messages))
                    self._recorded.append(packet)
            case events.OpenStream(message=PushPull() as request):
                stream = events.StreamReceived("replayed", node.address, request)
                self._recorded.append(stream)
            case SendFrames(frames=frames):
                self._recorded += [
                    events.MembershipFrameReceived(node.key, frame)
                    for frame in frames
                    if isinstance(frame, Claims)
                ]
        if self._next_listener is not None:
            self._next_listener(node, effect)


def _run_of(member: Member) -> Run:
    return Run(key=(member.key or b"").hex(), release=member.tags.get("release", ""))
