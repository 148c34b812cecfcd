"""
Whole peers in virtual time: the driver of the same machines that ship.

CONTRIBUTING.md has an example. Packets, streams and frames are really encoded and
decoded; crypto is real. Not modelled: the processor's time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from random import Random
from typing import TYPE_CHECKING, TypeVar, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.chat import events as chat
from gossipchat.chat.config import ChatConfig
from gossipchat.chat.machine import Chat
from gossipchat.chat.messages import AuthorIntroduction
from gossipchat.effects import (
    Answered,
    Count,
    Declined,
    HandlingFailed,
    LeaveAsked,
    Moment,
    Notify,
    Rename,
    Stalled,
    Started,
    StartTimer,
    TimerFired,
)
from gossipchat.errors import DecodeError, UsageError
from gossipchat.log.feed import Author
from gossipchat.membership import events as membership
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import Status
from gossipchat.membership.identity import KIND_TAG, TAG, identity_tag, second_name
from gossipchat.membership.machine import Membership
from gossipchat.membership.members import LocalNode
from gossipchat.membership.push_pull import newest_digest
from gossipchat.peer import Effect, Event, Peer
from gossipchat.replication import events as replication
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import DialFailed
from gossipchat.replication.machine import Replication
from gossipchat.types import Address, AuthorKey, EntryId, NodeName
from gossipchat.wire.keyring import KeyRing, format_key
from gossipchat.wire.memberlist import Message
from gossipchat.wire.packets import Packets
from gossipchat.wire.streams import StreamReader, encode_stream
from tests.sim.cables import Cables
from tests.sim.disk import Disk, FragileDisk
from tests.sim.heap import Heap
from tests.sim.network import (
    Call,
    Host,
    Network,
    Outcome,
    Program,
    Reply,
    Traffic,
    Weather,
)

if TYPE_CHECKING:
    from tests.sim.promises import Witness

Happening = TypeVar("Happening")

FIRST_WAIT = 0.5
"""Seconds until a seed that has not answered is asked again; then twice that."""


class World:
    """Machines and the network between them; a run is its seed."""

    def __init__(
        self,
        seed: int,
        weather: Weather | None = None,
        membership_config: MembershipConfig | None = None,
        replication_config: ReplicationConfig | None = None,
        chat_config: ChatConfig | None = None,
        species: Species | None = None,
        disks: type[Disk] = Disk,
        *,
        network: Network | None = None,
        keys: tuple[bytes, ...] = (),
        label: bytes = b"",
    ) -> None:
        """
        Args:
            disks: what machines have; who is to lose power has ``FragileDisk``.
            network: one that is shared with others; else a new one with *weather*.
            keys: the key ring file of each machine; none: the cluster is open.
        """
        self.seed = seed
        self.network = network or Network(Heap(seed), weather)
        self.heap = self.network.heap
        self.species, self.disks = species or Species(), disks
        self.cables = self.species.cables(self.network)
        self.members_only = False
        """Nodes that start have no links, logs and chat, as with other protocols."""
        self.keys, self.label = keys, label
        self.packets = Packets(None, label)
        self.nodes: dict[str, Node] = {}
        self.happenings: list[tuple[float, str, object]] = []
        self.watch: Witness | None = None
        self.listen: Callable[[Node, Effect], None] | None = None
        """Is told of all that nodes want done."""
        self.membership_config = membership_config or MembershipConfig()
        self.replication_config = replication_config or ReplicationConfig()
        self.chat_config = chat_config or ChatConfig(say_rate=0)
        self.dials: set[Dial] = set()
        """Those under way: one to a peer, as in the transport."""
        self._by_address: dict[Address, Node] = {}
        self._blind: Node | None = None

    # --- the script -----------------------------------------------------------

    def start(
        self,
        name: str,
        seeds: Sequence[str] = (),
        silent: bool = False,
        tags: Mapping[str, str] | None = None,
    ) -> Node:
        """
        Start (or start again) the node *name*; it asks *seeds* and whom it knew.

        *silent*: even a new one says nothing, not who it is, before its users do.
        """
        node = self.nodes.get(name) or self.add(name, name)
        node.tags |= tags or {}
        self._by_address[node.address] = node
        node.start(silent)
        asked = [self.nodes[seed].address for seed in seeds]
        remembered = [member.address for member in node.disk.members.values()]
        self._seek(node, asked, remembered, FIRST_WAIT)
        return node

    def add(self, name: str, place: str, secret: str = "") -> Node:
        """
        A machine at *place*, not started yet, whose node calls itself *name*.

        *secret*: what its key is made of, if not of its name.
        """
        secret = f"{self.seed}/{secret or name}"
        self.nodes[place] = Node(self, name, len(self.nodes) + 1, secret, place)
        return self.nodes[place]

    def _seek(
        self, node: Node, seeds: list[Address], remembered: list[Address], wait: float
    ) -> None:
        """Ask seeds for ever, whom it knew until one lives (``node.seeds``)."""
        members = node.running.membership.members()
        known = {
            node.address,
            *(m.address for m in members if m.status is Status.ALIVE),
        }
        wanted = [*seeds, *(remembered if len(known) == 1 else [])]
        for address in wanted:
            if address not in known:
                node.feed(membership.JoinAsked(address))
        if wanted:
            again = partial(self._seek, node, seeds, remembered, min(15.0, 2 * wait))
            node.after(wait, again)

    def run_twice(self, name: str, place: str) -> Node:
        """
        Start a copy of *name*'s disk, its key on it, on a machine of its own.

        From then on *place* is what that machine is called in a script; to the others
        both are *name*.
        """
        self.add(name, place).disk = deepcopy(self.nodes[name].disk)
        return self.start(place)

    def start_all(self, count: int) -> list[str]:
        """Start ``n0`` … with ``n0`` as everybody's seed, 0.1 s apart."""
        names = [f"n{number}" for number in range(count)]
        for name in names:
            self.start(name, names[:1] if name != names[0] else ())
            self.run(0.1)
        return names

    def start_settled(self, count: int) -> list[str]:
        """
        Start ``n0`` … all at once, as if they had known each other for long and never
        spoken: for what comes later among hundreds. Links grow as ever.
        """
        names = [f"n{number}" for number in range(count)]
        introduce([self.start(name, silent=True) for name in names], self.heap.now)
        return names

    def crash(self, name: str) -> None:
        """kill -9: what was not yet on disk is lost."""
        self.nodes[name].host.kill()

    def lose_power(self, name: str) -> None:
        """The machine goes off: what its disk had not yet synced may be lost too."""
        node = self.nodes[name]
        node.host.vanish()
        if isinstance(node.disk, FragileDisk):
            node.disk = node.disk.after_power_cut(self.heap.chance)

    def pause(self, name: str) -> None:
        """
        The process stands still: timers are late, and what comes in waits in the
        kernel's buffer, in which there is room for some 250 datagrams.
        """
        self.nodes[name].host.pause()

    def resume(self, name: str) -> None:
        """It goes on; nothing happens if it never stood still."""
        self.nodes[name].host.resume()

    def leave(self, name: str) -> None:
        """Ask the node to leave gracefully, wait for it, end it."""
        node = self.nodes[name]
        node.feed(LeaveAsked())
        self.wait(lambda: node.left, 5)
        self.crash(name)

    def say(
        self, name: str, text: str, ask: Hashable = None, room: str = "lobby"
    ) -> None:
        """*text* in *room*, by the user of *name*."""
        ask = text if ask is None else ask
        self.nodes[name].feed(chat.SayAsked(ask, "say", room, name, text))

    def cut(self, side: Iterable[str], other: Iterable[str]) -> None:
        """Nothing passes between the two sides any more."""
        self.network.cut(list(side), list(other))

    def cut_one_way(self, source: str, target: str) -> None:
        """Nothing gets from *source* to *target* any more; the other way it does."""
        self.network.cut_one_way(source, target)

    def reject(self, side: Iterable[str], other: Iterable[str]) -> None:
        """A firewall between the two sides: who dials is refused at once."""
        self.network.reject(list(side), list(other))

    def heal(self) -> None:
        """All cuts and firewalls end."""
        self.network.heal()

    def run(self, seconds: float) -> None:
        """Let time pass."""
        self.heap.run_until(self.heap.now + seconds)

    def wait(self, condition: Callable[[], bool], limit: float) -> bool:
        """Let time pass until *condition* holds, *limit* seconds at most."""
        return self.heap.run_until_true(condition, self.heap.now + limit)

    # --- what is true -----------------------------------------------------------

    @property
    def living(self) -> list[Node]:
        """The nodes that have a peer now."""
        return [node for node in self.nodes.values() if node.alive]

    def all_hold(self, status: Status, *names: str) -> bool:
        """Whether every living node holds those of *names* to be *status*."""
        return all(node.holds(name) is status for node in self.living for name in names)

    def all_see_all(self) -> bool:
        """Every living node holds every living one alive, and no dead one."""
        expected = {node.name for node in self.living}

        def sees(node: Node) -> bool:
            seen = node.statuses().items()
            return {n for n, status in seen if status is Status.ALIVE} == expected

        if self._blind is not None and self._blind.alive and not sees(self._blind):
            return False  # who did not see them last time is asked first
        self._blind = next((node for node in self.living if not sees(node)), None)
        return self._blind is None

    def agree(self) -> bool:
        """All living nodes hold the same entries."""
        histories = [node.history() for node in self.living]
        return all(history == histories[0] for history in histories)

    def told(
        self, kind: type[Happening], since: float = 0.0
    ) -> list[tuple[float, str, Happening]]:
        """When, and to whom, something of this *kind* has happened."""
        return [
            (at, who, what)
            for at, who, what in self.happenings
            if at >= since and isinstance(what, kind)
        ]

    def sent(self) -> Traffic:
        """By all machines, so far."""
        hosts = [node.host for node in self.nodes.values()]
        return Traffic.of(hosts, self.cables.total_bytes)

    def node_at(self, address: Address) -> Node | None:
        """The machine that has *address*, with or without a peer."""
        return self._by_address.get(address)


EPOCH_MS = 1_790_000_000_000
"""The wall clock of the world at virtual second 0."""

SOON = 1e-9
"""Seconds between two commits, at least: they keep their order."""

KEY_FILE_TIME = 0.02
"""Seconds that a change of the key ring file takes."""

DIAL_AGAIN, DIAL_TRIES = 1.0, 4
"""Seconds until a dial is repeated, as by TCP; how often, until it has failed
(``net.config``: 5 s)."""

Dial = tuple[AuthorKey, int, AuthorKey]
"""Who dials, in which of its lives, and whom."""


Outcomes = Answered | membership.QueryHeard


class Node(Program):
    """
    A machine: its disk stays, its peer comes and goes.

    It carries the peer's effects out in virtual time, as ``node.driver`` does on
    sockets and disks.
    """

    def __init__(
        self, world: World, name: str, number: int, secret: str, place: str
    ) -> None:
        """*secret*: what the node's key is made of."""
        self.world = world
        self.name = NodeName(name)
        self.place = place
        self.address = Address(
            f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}", 7946
        )
        seed = sha256(secret.encode()).digest()
        self.signing = Ed25519PrivateKey.from_private_bytes(seed)
        self.key = AuthorKey(self.signing.public_key().public_bytes_raw())
        self.tags: dict[str, str] = {}
        self.host = Host(world.network, self.place)
        self.host.on_end = self._ended
        self.disk = world.disks()
        self.key_file = world.keys
        self.keyring: KeyRing | None = None
        self.packets = world.packets
        self.peer: Peer | None = None
        self.shown: list[chat.Line] = []
        """Every line that was ever shown here, in all lives."""
        self.answers: dict[Hashable, EntryId] = {}
        self.refusals: dict[Hashable, str] = {}
        self.outcomes: list[Outcomes] = []
        """What came of requests to membership, the oldest first."""
        self.counts: Counter[str] = Counter()
        self.left = False
        self.author: Author | None = None
        """Who writes here in this life."""
        self.twin: Author | None = None
        """Who will write in the next one, as if this were a clone of its memory."""
        self.wall_ahead_ms = 0
        """By how much its wall clock is wrong."""
        self._disk_free_at = 0.0

    @property
    def alive(self) -> bool:
        return self.peer is not None

    @property
    def has_log(self) -> bool:
        """Whether it keeps what is said; the tag ``KIND_TAG`` says that it does not."""
        return KIND_TAG not in self.tags

    @property
    def running(self) -> Peer:
        """Its peer, for who knows that there is one."""
        assert self.peer is not None, f"{self.place} is down"
        return self.peer

    def holds(self, name: str) -> Status | None:
        """Whether this node holds the member *name* to be alive, dead …"""
        member = self.member(name)
        return member.status if member else None

    def member(self, name: str) -> membership.Member | None:
        """What this node knows of the member *name*."""
        return self.peer.membership.member(NodeName(name)) if self.peer else None

    def statuses(self) -> dict[str, Status]:
        """What this node holds true of each member."""
        if self.peer is None:
            return {}
        members = self.peer.membership.state.members  # as ``members()``, for a thousand
        return {entry.name: entry.status for entry in members}

    def history(self) -> list[tuple[EntryId, str]]:
        """What it shows of all rooms, in the one order."""
        spoken = [line for line in self.disk.lines if line.room is not None]
        return sorted((line.id, line.text) for line in spoken)

    @property
    def moment(self) -> Moment:
        """Now, by both its clocks."""
        now = self.world.heap.now
        return Moment(now, EPOCH_MS + self.wall_ahead_ms + int(now * 1000))

    # --- its process ------------------------------------------------------------

    def start(self, silent: bool = False) -> None:
        """A process starts on what the disk has; see ``World.start``."""
        world = self.world
        if self.key_file:
            self.keyring = KeyRing(self.key_file)
            self.packets = Packets(self.keyring, world.label)
        peer = self._new_peer(silent)
        self.host.run(self)
        self.peer, self.left = peer, False
        if world.watch is not None:
            world.watch.began(self)
        self.feed(Started())

    def _new_peer(self, silent: bool) -> Peer:
        world, species, disk = self.world, self.world.species, self.disk
        chance = Random(world.heap.chance.getrandbits(64))
        tags = {TAG: identity_tag(self.signing, self.name, world.label), **self.tags}
        second = second_name(self.name, self.key)
        proof = identity_tag(self.signing, second, world.label)
        spare, wall_ms = (second, proof), self.moment.wall_ms
        me = LocalNode(
            self.name, self.address, self.key, tags, disk.counters, spare, wall_ms
        )
        begin_membership = partial(
            species.membership,
            me,
            world.membership_config,
            chance,
            world.label,
            self.packets.budget,
            disk.remembered(),
        )
        if world.members_only:
            return MembersOnly(begin_membership())
        if not self.has_log:
            config = world.replication_config
            links = species.replication(self.key, config, chance, {}, has_log=False)
            return Peer(begin_membership(), links, None)
        last = disk.last_own(self.key)
        opening = AuthorIntroduction(self.name, last, "sim", self.name)
        author = self.twin or species.author(self.signing, chance.getrandbits(64))
        self.author, self.twin = author, None
        logs = species.replication(
            self.key, world.replication_config, chance, disk.feeds(), author
        )
        members = begin_membership()
        stored = chat.StoredChat(
            rooms=disk.newest,
            highest_hlc=disk.highest_hlc,
            openings=disk.openings(),
            users=disk.users(),
            next_due_ms=disk.next_due_ms,
            rules=tuple(disk.rules),
        )
        chatting = species.chat(
            author, opening, world.chat_config, stored, chance.randbytes, log=logs
        )
        chatting._own_feed.introduces &= not silent
        return Peer(members, logs, chatting)

    def _ended(self, off: bool) -> None:
        """Its process is gone without a word; *off*: the whole machine is."""
        self.peer = None
        self._disk_free_at = 0.0
        self.world.cables.break_all_of(self, off)

    def feed(self, event: Event) -> None:
        """
        Let the peer handle *event*; nothing happens while there is none.

        While it stands still *event* waits: for what comes over links and from users
        is read after the late timers (datagrams and streams: see ``Host``).
        """
        if self.host.paused:
            later = partial(self.after, 0.0, partial(self.feed, event))
            self.host.when_awake(later)
        elif self.peer is not None:
            self.carry_out(self.peer.handle(event, self.moment))

    def after(self, delay: float, do: Callable[[], object]) -> None:
        """Call *do* in *delay* seconds, unless this life has ended by then."""
        self.host.after(delay, do)

    # --- what its host brings -------------------------------------------------

    def read(self, source: Host, datagram: tuple[Address, bytes]) -> None:
        sender, packed = datagram
        try:
            messages = self.packets.unpack(packed).messages
        except DecodeError as problem:
            self._refuse(sender, problem)
        else:
            self.feed(membership.PacketReceived(sender, messages))

    def asked(self, source: Host, message: tuple[Address, bytes], reply: Reply) -> None:
        """A stream's opening, with who sent it; no answer: it is closed."""
        answers: list[bytes] = []

        def answer(told: Message) -> None:
            answers.append(self._packed(told, answer=True))
            reply(answers[-1], len(answers[-1]))

        sender, packed = message
        try:
            opening = self._unpacked(packed, answer=False)
        except DecodeError as problem:
            self._refuse(sender, problem)
        else:
            self.feed(membership.StreamReceived(answer, sender, opening))
        if not answers:
            reply(Outcome.CLOSED, 0)

    def _refuse(self, sender: Address, problem: DecodeError) -> None:
        sealed = problem.where == "encryption"
        self.feed(membership.PacketRefused(sender, str(problem), sealed))

    def resumed(self, gap: float) -> None:
        """It stood still for *gap* seconds; its sockets are empty now."""
        self.feed(Stalled(gap))

    # --- what its peer wants --------------------------------------------------

    def carry_out(self, effects: Iterable[Effect]) -> None:
        """Do what the peer wants, in order."""
        for effect in effects:
            self._do(effect)

    def _do(self, effect: Effect) -> None:
        world = self.world
        if world.listen is not None:
            world.listen(self, effect)
        match effect:
            case StartTimer(key, delay):
                self.after(delay, partial(self.feed, TimerFired(key)))
            case Notify(happening):
                self._notice(happening)
            case Count(what, by):
                self.counts[what] += by
            case membership.SendPacket(to, parts, crc):
                if target := world.node_at(to):
                    datagram = self.packets.pack(parts, crc)
                    self.host.send(target.host, (self.address, datagram), len(datagram))
            case membership.OpenStream():
                self._open_stream(effect)
            case membership.AnswerStream(answer, message) if callable(answer):
                answer(message)
            case membership.CheckKey():
                self._prove(effect)
            case membership.KeyTask():
                self.after(KEY_FILE_TIME, partial(self._change_keys, effect))
            case membership.RememberMember():
                self.disk.remember(replace(effect, wall_ms=self.moment.wall_ms))
            case membership.ForgetMember() | membership.RememberCounter():
                self.disk.remember(effect)
            case replication.Dial(peer, address):
                self._dial(peer, world.node_at(address))
            case replication.SendFrames(link, frames):
                world.cables.send(link, frames)
            case replication.EndLink(link, reason):
                world.cables.end(link, reason)
            case replication.Load(link, feed, first, last, most):
                found = self.disk.load(feed, first, last, most)
                loaded = replication.Loaded(link, feed, first, last, found)
                self.after(self.disk.takes, partial(self.feed, loaded))
            case Rename():
                self._on_disk(partial(self.disk.rename, effect))
            case chat.Persist():
                self._on_disk(partial(self._commit, effect))
            case chat.Reveal():
                self._on_disk(lambda: self.feed(self.disk.reveal(effect)))
            case chat.Deliver(lines):
                if world.watch is not None:
                    world.watch.shown(self, lines)
                self.shown += lines
            case Answered(ask, EntryId() as entry_id):
                if world.watch is not None:
                    world.watch.answered(self, ask, entry_id)
                self.answers[ask] = entry_id
            case Declined(ask, why):
                if world.watch is not None:
                    world.watch.refused(self, ask, why)
                self.refusals[ask] = why
            case Answered() | membership.QueryHeard():
                self.outcomes.append(effect)

    def _notice(self, happening: object) -> None:
        if isinstance(happening, HandlingFailed):
            raise happening.problem  # a run is there to find it
        world = self.world
        self.left = self.left or isinstance(happening, membership.LeaveDone)
        world.happenings.append((world.heap.now, self.name, happening))
        if world.watch is not None:
            world.watch.noticed(self, happening)

    def _commit(self, batch: chat.Persist) -> None:
        why = self.disk.trouble or "another branch is in its place"
        self.feed(self.disk.commit(batch) or chat.PersistFailed(batch.number, why))

    def _on_disk(self, do: Callable[[], object]) -> None:
        """*do* when the disk is there, after all that it was asked before."""
        now = self.world.heap.now
        self._disk_free_at = max(self._disk_free_at + SOON, now + self.disk.takes)
        self.after(self._disk_free_at - now, do)

    def _change_keys(self, task: membership.KeyTask) -> None:
        ring, key = self.keyring, task.key or b""
        if ring is None:
            self.feed(membership.KeyTaskDone(task.task, False, "there is no key ring"))
            return
        try:
            if task.operation != "list":
                getattr(ring, task.operation)(key)
        except UsageError as mistake:
            self.feed(membership.KeyTaskDone(task.task, False, str(mistake)))
            return
        self.key_file = ring.keys
        keys = tuple(map(format_key, ring.keys))
        self.feed(membership.KeyTaskDone(task.task, True, "", keys, keys[0]))

    # --- what it sends ----------------------------------------------------------

    def _open_stream(self, opened: membership.OpenStream) -> None:
        """Ask one question over a stream, and get its answer."""
        target = self.world.node_at(opened.to)
        packed = self._packed(opened.message, answer=False)
        called, done = target.host if target else None, partial(self._hang_up, opened)
        Call(
            self.host, called, (self.address, packed), len(packed), opened.timeout, done
        )

    def _hang_up(self, opened: membership.OpenStream, got: object) -> None:
        why = got.value if isinstance(got, Outcome) else str(got)
        if isinstance(got, bytes):
            try:
                answer = self._unpacked(got, answer=True)
            except DecodeError as problem:
                why = str(problem)
            else:
                self.feed(membership.StreamAnswered(opened.stream, answer))
                return
        refused = got is Outcome.REFUSED
        self.feed(membership.StreamFailed(opened.stream, why, refused))

    def _packed(self, message: Message, answer: bool) -> bytes:
        return encode_stream(message, self.keyring, self.world.label, answer)

    def _unpacked(self, packed: bytes, answer: bool) -> Message:
        reader = StreamReader(self.keyring, self.world.label, answer)
        reader.feed(packed)
        return reader.finish()

    def _prove(self, asked: membership.CheckKey) -> None:
        """Find out whether whoever is at that address has that key."""
        target = self.world.node_at(asked.address)
        proven = (
            target is not None
            and target.alive
            and not target.host.paused
            and target.key == asked.key
            and self.world.network.may_open(self.place, target.place)
        )
        told = membership.KeyChecked(asked.key, asked.address, proven)
        self.after(3 * self.world.network.delay(), partial(self.feed, told))

    def _dial(self, peer: AuthorKey, target: Node | None) -> None:
        """
        Open a link to *target*, if that has the key *peer*. Nothing comes of it while
        another dial to that peer is under way.
        """
        dial = (self.key, self.host.life, peer)
        if dial not in self.world.dials:
            self.world.dials.add(dial)
            self._try(dial, target, DIAL_TRIES)

    def _try(self, dial: Dial, target: Node | None, left: int) -> None:
        delay = 3 * self.world.network.delay()
        self.after(delay, partial(self._arrive, dial, target, left))

    def _arrive(self, dial: Dial, target: Node | None, left: int) -> None:
        """The dial got there, or did not."""
        peer, network = dial[2], self.world.network
        reached = (
            target is not None
            and target.host.up
            and not target.host.paused
            and network.may_open(self.place, target.place)
        )
        why = ""
        if target is None or target.key != peer or (reached and target.peer is None):
            why = "nothing listens there"
        elif network.rejects(self.place, target.place):
            why = "it was refused"
        elif not reached and left:
            self.after(DIAL_AGAIN, partial(self._try, dial, target, left - 1))
            return
        elif not reached:
            why = "it timed out"
        self.world.dials.discard(dial)
        if why or target is None:
            self.feed(DialFailed(peer, why))
        else:
            self.world.cables.connect(self, target)


@dataclass(frozen=True, slots=True)
class Species:
    """
    Classes by which a world makes its peers and the links between them.

    A test hands in a subclass with one rule broken, to see that the promises
    (``sim.disasters``) notice.
    """

    membership: type[Membership] = Membership
    replication: type[Replication] = Replication
    chat: type[Chat] = Chat
    author: type[Author] = Author
    cables: type[Cables] = Cables


class MembersOnly(Peer):
    """Membership without links, logs and chat."""

    def __init__(self, membership: Membership) -> None:
        self.membership = membership

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """What follows from *event*; there is nobody to hand anything on to."""
        return [*self.membership.handle(cast(membership.Event, event), moment.now)]


def introduce(nodes: Sequence[Node], now: float) -> None:
    """
    Let all of *nodes*, which have just started, hold all alive since *now*.

    As if each had been introduced to each, all had been told, and the last ack of each
    had said so: nobody has anything to tell. Disks, links and chat know all as well.
    """
    peers = [node.running for node in nodes]
    states = [peer.membership.state for peer in peers]
    records = [state.members.us for state in states]
    for state in states:
        for other in records:
            if other is not state.members.us:
                copy = replace(other, changed=now, stored=now, in_table=False)
                state.members.put_in_table(copy)
        state.broadcasts.claims.drop(state.us.name)
    for state in states:
        digest = newest_digest(state)
        for entry in state.members:
            entry.digest, entry.acked = digest, now
    facts = [membership.RememberMember(us.name, us.address, us.key) for us in records]
    members = [us.as_member() for us in records]
    for node, peer in zip(nodes, peers, strict=True):
        for fact, member in zip(facts, members, strict=True):
            if member.name != node.name:
                node.disk.remember(fact)
                if not isinstance(peer, MembersOnly):
                    node.carry_out(peer._tell_of_member(member, node.moment))
