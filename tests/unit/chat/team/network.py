"""A test network of team state machines that runs events in a random order."""

from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterable
from functools import partial
from itertools import pairwise
from random import Random

from msgspec.structs import replace

from gossipchat.base.types import AuthorKey
from gossipchat.chat.team.roster.statements import RosterStatement
from gossipchat.chat.team.sync import events
from gossipchat.chat.team.sync.budgets import DEFAULT_LIMITS, StatementLimits
from gossipchat.chat.team.sync.machine import TeamMachine
from gossipchat.cluster import effects
from gossipchat.cluster.wire.frames import (
    LENGTH_BYTES,
    TeamFrame,
    decode_frame,
    encode_frame,
)
from testbed.team_builder import TeamBuilder

MAX_STEPS = 100_000
"""Number of steps after which ``settle`` concludes that the nodes will never rest."""


class Device:
    """A team state machine, with a record of its effects."""

    def __init__(self, network: "TeamNetwork", name: str, machine: TeamMachine) -> None:
        self.network = network
        self.name = name
        self.machine = machine
        self.disk = machine.stored()
        self.disk_error: str | None = None
        self.peers: list[Device] = []
        self.effects: list[events.Effect] = []
        self.counts: Counter[str] = Counter()
        self.outcomes: dict[Hashable, str | None] = {}
        """For each finished request, None or the reason for rejecting it."""

    def handle(self, event: events.Event) -> list[events.Effect]:
        """Handle an event, and queue whatever its effects lead to."""
        produced = self.machine.handle(event, self.network.now)
        self.effects += produced
        for effect in produced:
            self._perform(effect)
        return produced

    def add(self, *statements: RosterStatement) -> Hashable:
        """Submit roster statements as local changes, and return the request's ID."""
        request = events.AddStatementsRequest(
            request_id=object(), statements=statements
        )
        self.handle(request)
        return request.request_id

    def offer(self, statements: Iterable[bytes]) -> Hashable:
        """
        Submit roster statements as if they came from a peer that has not yet proved its
        team membership, and return the request's ID.
        """
        request = events.OfferStatementsRequest(
            request_id=object(), peer=AuthorKey(bytes(32)), statements=tuple(statements)
        )
        self.handle(request)
        return request.request_id

    def receive(self, sender: "Device", frame: TeamFrame) -> list[events.Effect]:
        """Handle a frame from a peer, after a round trip through the wire format."""
        decoded = decode_frame(encode_frame(frame)[LENGTH_BYTES:])
        assert isinstance(decoded, TeamFrame)
        peer = sender.machine.device
        return self.handle(events.TeamFrameReceived(peer=peer, frame=decoded))

    def has(self, statement: RosterStatement) -> bool:
        """Return whether the device stores a statement."""
        return statement.id in self.machine.roster.retained

    def _perform(self, effect: events.Effect) -> None:
        later = self.network.later
        match effect:
            case effects.SendOverLinks(frame, to) if isinstance(frame, TeamFrame):
                for peer in self.peers:
                    if not to or peer.machine.device in to:
                        later((self, peer), partial(peer.receive, self, frame))
            case effects.CloseLink(key):
                (peer,) = (peer for peer in self.peers if peer.machine.device == key)
                self.peers.remove(peer)
                later((self, peer), partial(peer._link_closed, self))
            case events.VerifyStatements(task):
                verified = events.StatementsVerified(task.run())
                later((self, "worker"), partial(self.handle, verified))
            case events.PersistTeam():
                later((self, "disk"), partial(self._write, effect))
            case effects.StartTimer(key, delay):
                self.network.timers.append((self.network.now + delay, self, key))
            case _:
                self._record(effect)

    def _record(self, effect: events.Effect) -> None:
        match effect:
            case effects.Count(name, amount):
                self.counts[name] += amount
            case effects.RequestCompleted(request_id):
                self.outcomes[request_id] = None
            case effects.RequestRejected(request_id, reason):
                self.outcomes[request_id] = reason

    def _link_closed(self, peer: "Device") -> None:
        if peer in self.peers:
            self.peers.remove(peer)
            self.handle(effects.LinkLost(peer.machine.device))

    def _write(self, write: events.PersistTeam) -> None:
        if self.disk_error is None:
            self.disk = write.revision.stored
        self.handle(events.TeamPersisted(self.disk_error))


class TeamNetwork:
    """
    A simulated network of team state machines.

    Events on the same link, disk or worker thread run in order. Otherwise, they are
    interleaved randomly.
    """

    def __init__(
        self, team: TeamBuilder, seed: int = 0, limits: StatementLimits = DEFAULT_LIMITS
    ) -> None:
        self.team = team
        self.rng = Random(seed)
        self.now = 0.0
        self.timers: list[tuple[float, Device, Hashable]] = []
        self._limits = limits
        self._queues: dict[Hashable, deque[Callable[[], object]]] = {}

    def start(
        self, name: str, statements: Iterable[RosterStatement] | None = None
    ) -> Device:
        """Start a device with the given roster statements, or all of the team's."""
        stored = self.team.stored(name)
        if statements is not None:
            encoded = tuple(statement.encoded for statement in statements)
            stored = replace(stored, statements=encoded, keys=())
        identity = self.team.identities[name]
        machine = TeamMachine(identity, stored, self.rng.randbytes, self._limits)
        device = Device(self, name, machine)
        device.handle(effects.Started())
        return device

    def link(self, *chain: Device) -> None:
        """Link each device to the next one."""
        for first, second in pairwise(chain):
            first.peers.append(second)
            second.peers.append(first)
            first.handle(effects.LinkMade(second.machine.device))
            second.handle(effects.LinkMade(first.machine.device))

    def later(self, channel: Hashable, callback: Callable[[], object]) -> None:
        """Queue a callback behind the earlier ones of the same channel."""
        self._queues.setdefault(channel, deque()).append(callback)

    def run(self, seconds: float) -> None:
        """Run all queued callbacks, and the timers that are due within ``seconds``."""
        deadline = self.now + seconds
        for _ in range(MAX_STEPS):
            if self._queues:
                self._run_random_callback()
            elif not self._fire_next_timer(deadline):
                self.now = deadline
                return
        raise AssertionError("the devices never stopped exchanging frames")

    def settle(self) -> None:
        """Run the simulated network until all of its pending work is done."""
        self.run(600)
        assert not self.timers, "the devices are still busy"

    def _run_random_callback(self) -> None:
        channel = self.rng.choice(list(self._queues))
        callback = self._queues[channel].popleft()
        if not self._queues[channel]:
            del self._queues[channel]
        callback()

    def _fire_next_timer(self, deadline: float) -> bool:
        timer = min(self.timers, key=lambda timer: timer[0], default=None)
        if timer is None or timer[0] > deadline:
            return False
        self.timers.remove(timer)
        self.now, device, key = timer
        device.handle(effects.TimerFired(key))
        return True
