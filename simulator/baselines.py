"""
Models of the protocols that ours is compared with in the arena: SWIM as its paper has
it, and memberlist as Serf runs it.

Nothing is encoded: a packet is a value with a size. The sizes are those of captured
packets of Serf agents with names of eight letters and IPv4 addresses.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from math import ceil, inf, log, log2, log10
from random import Random
from typing import NamedTuple

from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import Status
from simulator.experiments import Harness
from simulator.network import Host, Process, Reply, StreamRequest

ALIVE, SUSPECT, DEAD = Status.ALIVE, Status.SUSPECT, Status.DEAD

CLAIM_BYTES = {ALIVE: 135, SUSPECT: 44, DEAD: 43}
MESSAGE_BYTES = {"ping": 82, "ping-req": 112, "ack": 20, "nack": 13, "gossip": 0}
PACKET, COORDINATE, CHECKSUM = 1400, 132, 5
COMPOUND = 2
"""A compound's own bytes; as many again for each part."""
STATE, STATES = 62, 260
"""Bytes in a push/pull, compressed: of a member, and of Serf's clocks and events."""

# memberlist's settings for a local network, which SWIM gets too; times in seconds.
PERIOD, PROBE_TIMEOUT, STREAM_TIMEOUT, PUSH_PULL_INTERVAL = 1.0, 0.5, 10.0, 30.0
GOSSIP_INTERVAL, GOSSIP_TO_THE_DEAD, GOSSIP_NODES = 0.2, 30.0, 3
HELPERS, RETRANSMIT_MULT, SUSPICION_MAX_MULT, MAX_AWARENESS = 3, 4, 6, 7

FEW = 16
"""Up to this many members a random choice looks at each instead of drawing."""


@dataclass(frozen=True)
class SwimProtocol:
    """SWIM without anybody's improvements (Das, Gupta, Motivala, DSN 2002)."""

    name: str = "SWIM"
    suspicion_mult: float = 5.0
    """Suspects get this many periods times log10 n (at least one)."""
    round_robin: bool = True
    """Whether probes go round (section 4.3); else they go to anybody, and all periods
    begin at the same instants, as in the formulas of section 3.1."""

    def start_members(self, arena: Harness) -> list[SwimModel]:
        known = {name: Claim(ALIVE, name, 1, name) for name in arena.names}
        return [SwimModel(arena, name, known, self) for name in known]


@dataclass(frozen=True)
class MemberlistProtocol:
    """memberlist 0.2 to 0.6 under Serf, each part of Lifeguard with its switch."""

    name: str = "memberlist"
    suspicion_mult: int = 4
    """Lifeguard's α; 5 in its paper."""
    reconnect_interval: float = 30.0
    """Serf's, for members that memberlist has forgotten."""
    lha_probe: bool = True
    """Local health stretches probe rounds, and helpers say nack."""
    lha_suspicion: bool = True
    """Suspicions begin long and shrink with each independent accuser."""
    buddy: bool = True
    """A suspect is told so with each ping."""

    def start_members(self, arena: Harness) -> list[SerfModel]:
        known = {name: Claim(ALIVE, name, 1, name) for name in arena.names}
        return [SerfModel(arena, name, known, self) for name in known]

    def wanted_confirmations(self, members: int) -> int:
        """Accusers beside the first that bring the time down to its least."""
        wanted = self.suspicion_mult - 2
        return wanted if self.lha_suspicion and 0 < wanted <= members - 2 else 0

    def suspicion_timeout(self, members: int, heard: int) -> float:
        """Seconds from the first accusation to death, after *heard* confirmations."""
        scale = int(max(1.0, log10(members)) * 1000) / 1000
        least = self.suspicion_mult * scale * PERIOD
        if not (wanted := self.wanted_confirmations(members)):
            return least
        longest, share = SUSPICION_MAX_MULT * least, log(heard + 1) / log(wanted + 1)
        return max(least, longest - (longest - least) * share)


def lifeguard_variants(alpha: int) -> list[MemberlistProtocol]:
    """The five of Lifeguard's table: without, with each part alone, with all."""
    whole = MemberlistProtocol("Lifeguard", alpha)
    bare = replace(whole, lha_probe=False, lha_suspicion=False, buddy=False)
    return [
        replace(bare, name="SWIM"),
        replace(bare, name="LHA-Probe", lha_probe=True),
        replace(bare, name="LHA-Suspicion", lha_suspicion=True),
        replace(bare, name="Buddy", buddy=True),
        whole,
    ]


class Claim(NamedTuple):
    """*of* is *status* in *incarnation*, says *by*."""

    status: Status
    of: str
    incarnation: int
    by: str


class Packet(NamedTuple):
    """One message, and the claims that ride on it."""

    kind: str
    seq: int
    claims: Sequence[Claim] = ()
    target: str = ""


@dataclass(slots=True)
class Round:
    """One member's turn to be probed."""

    seq: int
    target: str
    ends: float = 0.0
    nacks_wanted: int = 0
    nacks_heard: int = 0
    answered_by_stream: bool = False


class MemberModel(Process):
    """What both protocols have: members, a lap of probes, claims to pass on."""

    reads_sockets_first = (
        False  # after a pause Go's timers fire before its sockets are read
    )

    def __init__(self, arena: Harness, name: str, known: dict[str, Claim]) -> None:
        self.arena, self.scheduler, self.name = arena, arena.scheduler, name
        self.host = Host(arena.network, name)
        self.host.run(self)
        self.rng = Random(arena.scheduler.rng.getrandbits(64))
        self.held = dict(known)
        self.forgotten: set[str] = set()
        self.lap, self.lap_place = list(known), len(known)
        self.numbers = count(1)
        self.round: Round | None = None
        self.relays: dict[int, tuple[str, int]] = {}
        self.queue: dict[str, tuple[int, int, int, Claim]] = {}
        """A claim a member, which sort by times sent, longest and newest first."""

    def status_of(self, name: str) -> Status:
        return self.held[name].status

    def lives(self, name: str) -> bool:
        return self.held[name].status is not DEAD

    @property
    def listed(self) -> int:
        return len(self.held) - len(self.forgotten)

    def believe(self, claim: Claim) -> None:
        if claim.status is not self.status_of(claim.of):
            self.arena.record(self.name, claim.of, claim.status, claim.incarnation)
        self.held[claim.of] = claim
        self.pass_on(claim)

    def pass_on(self, claim: Claim) -> None:
        size = CLAIM_BYTES[claim.status] + COMPOUND
        self.queue[claim.of] = 0, -size, -next(self.numbers), claim

    def our_claim(self, status: Status, of: str) -> Claim:
        return Claim(status, of, self.held[of].incarnation, self.name)

    def running(self, seq: int) -> Round | None:
        return self.round if self.round and self.round.seq == seq else None

    def next_to_probe(self) -> str | None:
        """The next living one in a lap of random order."""
        for _ in range(2 * len(self.lap) + 2):
            if self.lap_place >= len(self.lap):
                self.begin_lap()
            name = self.lap[self.lap_place]
            self.lap_place += 1
            if name != self.name and self.lives(name):
                return name
        return None

    def begin_lap(self) -> None:
        self.rng.shuffle(self.lap)
        self.lap_place = 0

    def choose(
        self, most: int, fits: Callable[[str], bool], but: str = ""
    ) -> list[str]:
        """Up to *most* random members that fit, never this one nor *but*."""
        lap, chosen, never = self.lap, list[str](), (self.name, but)
        for _ in range(3 * len(lap) if len(lap) > FEW else 0):
            name = lap[int(self.rng.random() * len(lap))]
            if name not in chosen and name not in never and fits(name):
                chosen.append(name)
            if len(chosen) == most:
                return chosen
        fitting = [name for name in lap if name not in never and fits(name)]
        return self.rng.sample(fitting, min(most, len(fitting)))

    def send(
        self, kind: str, to: str, seq: int, target: str = "", more: int = 0
    ) -> None:
        """A message of *more* bytes than usual, with the claims that fit beside it."""
        main, claims = MESSAGE_BYTES[kind] + more, []
        size = COMPOUND + (main + COMPOUND if main else 0)
        times = RETRANSMIT_MULT * ceil(log10(self.listed + 1))  # SWIM's λ log n
        for sent, minus_size, age, claim in sorted(self.queue.values()):
            if size - minus_size <= PACKET:
                size -= minus_size
                claims.append(claim)
                self.queue[claim.of] = sent + 1, minus_size, age, claim
                if sent + 1 >= times:
                    del self.queue[claim.of]
        if len(claims) + bool(main) == 1:  # a single part needs no compound
            size -= 2 * COMPOUND
        size += CHECKSUM if kind == "gossip" else 0
        self.host.send(self.arena.hosts[to], Packet(kind, seq, claims, target), size)

    def relay(self, asker: str, asked: Packet) -> int:
        """Ping for somebody else; the number of our ping."""
        seq = next(self.numbers)
        self.relays[seq] = asker, asked.seq
        self.send("ping", asked.target, seq)
        return seq


class SwimModel(MemberModel):
    """Suspicion with a fixed timeout, no gossip of its own; a death is final."""

    def __init__(
        self, arena: Harness, name: str, known: dict[str, Claim], team: SwimProtocol
    ) -> None:
        super().__init__(arena, name, known)
        self.team = team
        self.host.call_later(
            self.rng.random() * PERIOD if team.round_robin else 0, self._probe
        )

    def _probe(self) -> None:
        if self.round is not None:
            self._hear(self.our_claim(SUSPECT, self.round.target))
        self.host.call_later(PERIOD, self._probe)
        if self.team.round_robin:
            target = self.next_to_probe()
        else:
            target = next(iter(self.choose(1, self.lives)), None)
        self.round = Round(next(self.numbers), target) if target else None
        if self.round:
            self.send("ping", self.round.target, self.round.seq)
            self.host.call_later(PROBE_TIMEOUT, partial(self._ask_helpers, self.round))

    def _ask_helpers(self, round: Round) -> None:
        if round is self.round:
            for helper in self.choose(HELPERS, self.lives, round.target):
                self.send("ping-req", helper, round.seq, round.target)

    def datagram_received(self, source: Host, datagram: Packet) -> None:
        for claim in datagram.claims:
            self._hear(claim)
        match datagram.kind:
            case "ping":
                self.send("ack", source.name, datagram.seq)
            case "ping-req":
                seq = self.relay(source.name, datagram)
                self.host.call_later(PERIOD, partial(self.relays.pop, seq, None))
            case "ack" if datagram.seq in self.relays:
                self.send("ack", *self.relays.pop(datagram.seq))
            case "ack" if self.running(datagram.seq):
                self.round = None

    def _hear(self, claim: Claim) -> None:
        """Section 4.2: which claim overrides which."""
        held, suspects = self.held[claim.of], claim.status is SUSPECT
        newer = (claim.incarnation, suspects) > (
            held.incarnation,
            held.status is SUSPECT,
        )
        if claim.of == self.name:
            if suspects and newer:
                self.believe(Claim(ALIVE, self.name, claim.incarnation + 1, self.name))
        elif held.status is not DEAD and (newer or claim.status is DEAD):
            self.believe(claim)
            if suspects:
                patience = (
                    self.team.suspicion_mult * PERIOD * max(1.0, log10(self.listed))
                )
                self.host.call_later(patience, partial(self._patience_over, claim))

    def _patience_over(self, suspicion: Claim) -> None:
        if self.held[suspicion.of] is suspicion:
            self._hear(self.our_claim(DEAD, suspicion.of))


class Suspicion(NamedTuple):
    """One suspect's time; each further accuser makes a new one of it."""

    began: float
    wanted: int
    accusers: tuple[str, ...] = ()


class SerfModel(MemberModel):
    """One Serf agent, which remembers as dead whom its memberlist has forgotten."""

    def __init__(
        self,
        arena: Harness,
        name: str,
        known: dict[str, Claim],
        team: MemberlistProtocol,
    ) -> None:
        super().__init__(arena, name, known)
        self.team = team
        self._suspicions: dict[str, Suspicion] = {}
        self._died: dict[str, float] = {}
        self._awareness = 0
        self._overdue = self._gossiping = False
        draw = self.rng.random
        self._gossip_phase = draw() * GOSSIP_INTERVAL
        self.host.call_later(draw() * PERIOD, self._probe_due)
        self.host.call_later(draw() * self._push_pull_interval(), self._push_pull_due)
        self.host.call_later(draw() * team.reconnect_interval, self._reconnect_due)

    def _is_alive(self, name: str) -> bool:
        return self.held[name].status is ALIVE

    def _lived_lately(self, name: str) -> bool:
        return self._died.get(name, inf) >= self.scheduler.now - GOSSIP_TO_THE_DEAD

    # --- probes ---------------------------------------------------------------

    def begin_lap(self) -> None:
        for name in self._died:
            if not self._lived_lately(name):
                self.forgotten.add(name)
                self.held[name] = Claim(DEAD, name, 0, self.name)
        self.lap = [name for name in self.lap if name not in self.forgotten]
        super().begin_lap()

    def _probe_due(self) -> None:
        self.host.call_later(PERIOD, self._probe_due)
        self._overdue = True
        if self.round is None:
            self._next_round()

    def _next_round(self) -> None:
        target = self.next_to_probe() if self._overdue else None
        self.round, self._overdue = None, False
        if target is None:
            return
        seq, length = next(self.numbers), PERIOD * (self._awareness + 1)
        self.round = Round(seq, target, self.scheduler.now + length)
        if self.team.buddy and self.status_of(target) is SUSPECT:
            ping = Packet("ping", seq, [self.our_claim(SUSPECT, target)])
            size = MESSAGE_BYTES["ping"] + CLAIM_BYTES[SUSPECT] + 3 * COMPOUND
            self.host.send(self.arena.hosts[target], ping, size + CHECKSUM)
        else:
            self.send("ping", target, seq)
        self.host.call_later(PROBE_TIMEOUT, partial(self._ask_helpers, self.round))
        self.host.call_later(length, partial(self._judge, self.round))

    def _ask_helpers(self, round: Round) -> None:
        """Nobody answered yet: others are asked to ping it, and it is, by TCP."""
        if round is not self.round:
            return
        for helper in self.choose(HELPERS, self._is_alive, round.target):
            round.nacks_wanted += self.team.lha_probe
            self.send("ping-req", helper, round.seq, round.target)

        def done(brought: object) -> None:
            round.answered_by_stream = brought == "ack"

        called, wait = self.arena.hosts[round.target], round.ends - self.scheduler.now
        StreamRequest(
            self.host, called, "ping", MESSAGE_BYTES["ping"], max(0.001, wait), done
        )

    def _judge(self, round: Round) -> None:
        if round is not self.round:
            return
        if round.answered_by_stream:
            self._doubt(-1)
        else:
            missing = round.nacks_wanted - round.nacks_heard
            self._doubt(missing if round.nacks_wanted else 1)
            self._hear(self.our_claim(SUSPECT, round.target))
            self._wake_gossip()
        self._next_round()

    def _doubt(self, more: int) -> None:
        if self.team.lha_probe:
            self._awareness = min(MAX_AWARENESS, max(0, self._awareness + more))

    def datagram_received(self, source: Host, datagram: Packet) -> None:
        """The detector's part at once, then what is said of members."""
        match datagram.kind:
            case "ping":
                self.send("ack", source.name, datagram.seq, more=COORDINATE)
            case "ping-req":
                seq = self.relay(source.name, datagram)
                self.host.call_later(PROBE_TIMEOUT, partial(self._nack, seq))
            case "ack" if datagram.seq in self.relays:
                self.send("ack", *self.relays.pop(datagram.seq))
            case "ack" if self.running(datagram.seq):
                self._doubt(-1)
                self._next_round()
            case "nack":
                if round := self.running(datagram.seq):
                    round.nacks_heard += 1
                return
        for claim in datagram.claims:
            self._hear(claim)
        self._wake_gossip()

    def _nack(self, seq: int) -> None:
        asker, its_seq = self.relays.pop(seq, (None, 0))
        if asker is not None and self.team.lha_probe:
            nack = Packet("nack", its_seq)
            self.host.send(self.arena.hosts[asker], nack, MESSAGE_BYTES["nack"])

    # --- what is believed -----------------------------------------------------

    def _hear(self, claim: Claim) -> None:
        status, name, incarnation, _ = claim
        held = self.held[name]
        if incarnation < held.incarnation + (status is ALIVE):  # most are old
            return
        if name == self.name:
            self._doubt(+1)
            self.believe(Claim(ALIVE, name, incarnation + 1, name))
        elif status is ALIVE:
            self._suspicions.pop(name, None)
            self._died.pop(name, None)
            if name in self.forgotten:
                self.forgotten.remove(name)
                self.lap.insert(self.rng.randrange(len(self.lap) + 1), name)
            self.believe(claim)
        elif status is DEAD and held.status is not DEAD:
            self._suspicions.pop(name, None)
            self._died[name] = self.scheduler.now
            self.believe(claim)
        elif held.status is ALIVE:
            self.believe(claim)
            wanted = self.team.wanted_confirmations(self.listed)
            self._accuse(claim, Suspicion(self.scheduler.now, wanted))
        elif held.status is SUSPECT:
            so_far = self._suspicions[name]
            if (
                len(so_far.accusers) <= so_far.wanted
                and claim.by not in so_far.accusers
            ):
                self.pass_on(claim)
                self._accuse(claim, so_far)

    def _accuse(self, claim: Claim, so_far: Suspicion) -> None:
        suspicion = so_far._replace(accusers=(*so_far.accusers, claim.by))
        self._suspicions[claim.of] = suspicion

        def patience_over() -> None:
            if self._suspicions.get(claim.of) is suspicion:
                self._hear(self.our_claim(DEAD, claim.of))

        ends = so_far.began + self.team.suspicion_timeout(
            self.listed, len(so_far.accusers)
        )
        if ends > self.scheduler.now:
            self.host.call_later(ends - self.scheduler.now, patience_over)
        else:
            patience_over()

    # --- gossip and push/pulls ------------------------------------------------

    def _wake_gossip(self) -> None:
        """Ticks are evenly spaced, and skipped while there is nothing to tell."""
        if self.queue and not self._gossiping:
            self._gossiping = True
            gone = (self.scheduler.now - self._gossip_phase) % GOSSIP_INTERVAL
            self.host.call_later(GOSSIP_INTERVAL - gone, self._tick)

    def _tick(self) -> None:
        for name in self.choose(GOSSIP_NODES, self._lived_lately):
            if self.queue:
                self.send("gossip", name, 0)
        self._gossiping = False
        self._wake_gossip()

    def _push_pull_interval(self) -> float:
        """Above 32 members push/pulls get rarer with log2 n."""
        return PUSH_PULL_INTERVAL * (1 + max(0, ceil(log2(self.listed / 32))))

    def _push_pull_due(self) -> None:
        self.host.call_later(self._push_pull_interval(), self._push_pull_due)
        for name in self.choose(1, self._is_alive):
            self._exchange(name)

    def _reconnect_due(self) -> None:
        """Serf: with probability failed / alive, join a random failed member."""
        self.host.call_later(self.team.reconnect_interval, self._reconnect_due)
        failed = [name for name in self.held if not self.lives(name)]
        alive = len(self.held) - len(failed)
        if failed and self.rng.random() < len(failed) / alive:
            self._exchange(self.rng.choice(failed))

    def _exchange(self, name: str) -> None:
        called = self.arena.hosts[name]
        StreamRequest(self.host, called, *self._states(), STREAM_TIMEOUT, self._merge)

    def stream_received(self, source: Host, message: object, reply: Reply) -> None:
        if message == "ping":
            reply("ack", MESSAGE_BYTES["ack"])
        else:
            reply(*self._states())
            self._merge(message)

    def _states(self) -> tuple[list[Claim], int]:
        states = [held for held in self.held.values() if held.of not in self.forgotten]
        return states, STATES + STATE * len(states)

    def _merge(self, states: object) -> None:
        """Deaths are hearsay: they count as a suspicion of our own."""
        if isinstance(states, list):
            for theirs, name, incarnation, _ in states:
                status, held = ALIVE if theirs is ALIVE else SUSPECT, self.held[name]
                if status is not held.status or incarnation != held.incarnation:
                    self._hear(Claim(status, name, incarnation, self.name))
            self._wake_gossip()


def as_memberlist(config: MembershipConfig) -> MembershipConfig:
    """*config* without any rule that memberlist does not have."""
    return replace(
        config,
        ring_probing=False,
        max_ack_timeout=0.0,
        suspect_after=0.0,
        verifier_count=0,
        urgent_gossip=False,
        reconnect_pings=0.0,
        heal=False,
        check_deaths=False,
        catch_up=False,
        confirm_crashes=False,
    )
