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
    Count,
    HandlingFailed,
    LeaveRequest,
    Moment,
    Notify,
    Rename,
    RequestCompleted,
    RequestRejected,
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
from gossipchat.membership.identity import (
    IDENTITY_TAG,
    KIND_TAG,
    fallback_name,
    identity_tag,
)
from gossipchat.membership.machine import Membership
from gossipchat.membership.members import LocalNode
from gossipchat.membership.push_pull import current_digest
from gossipchat.peer import Effect, Event, Peer
from gossipchat.replication import events as replication
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import DialFailed
from gossipchat.replication.machine import Replication
from gossipchat.types import Address, AuthorKey, EntryId, NodeName
from gossipchat.wire.keyring import KeyRing, format_key
from gossipchat.wire.memberlist import Message
from gossipchat.wire.packets import PacketCodec
from gossipchat.wire.streams import StreamReader, encode_stream
from simulator.disk import SimulatedDisk, WriteBackDisk
from simulator.links import SimulatedLinks
from simulator.network import (
    Host,
    Network,
    NetworkConditions,
    Process,
    Reply,
    StreamError,
    StreamRequest,
    Traffic,
)
from simulator.scheduler import Scheduler

if TYPE_CHECKING:
    from simulator.invariants import InvariantChecker

Happening = TypeVar("Happening")

FIRST_WAIT = 0.5
"""Seconds until a seed that has not answered is asked again; then twice that."""


class SimulatedCluster:
    """Machines and the network between them; a run is its seed."""

    def __init__(
        self,
        seed: int,
        conditions: NetworkConditions | None = None,
        membership_config: MembershipConfig | None = None,
        replication_config: ReplicationConfig | None = None,
        chat_config: ChatConfig | None = None,
        components: Components | None = None,
        disk_class: type[SimulatedDisk] = SimulatedDisk,
        *,
        network: Network | None = None,
        keys: tuple[bytes, ...] = (),
        label: bytes = b"",
    ) -> None:
        """
        Args:
            disks: what machines have; who is to lose power has ``WriteBackDisk``.
            network: one that is shared with others; else a new one with *weather*.
            keys: the key ring file of each machine; none: the cluster is open.
        """
        self.seed = seed
        self.network = network or Network(Scheduler(seed), conditions)
        self.scheduler = self.network.scheduler
        self.components, self.disk_class = components or Components(), disk_class
        self.links = self.components.links(self.network)
        self.membership_only = False
        """Nodes that start have no links, logs and chat, as with other protocols."""
        self.keys, self.label = keys, label
        self.packets = PacketCodec(None, label)
        self.nodes: dict[str, SimulatedNode] = {}
        self.notifications: list[tuple[float, str, object]] = []
        self.observer: InvariantChecker | None = None
        self.on_effect: Callable[[SimulatedNode, Effect], None] | None = None
        """Is told of all that nodes want done."""
        self.membership_config = membership_config or MembershipConfig()
        self.replication_config = replication_config or ReplicationConfig()
        self.chat_config = chat_config or ChatConfig(say_rate=0)
        self.dials: set[Dial] = set()
        """Those under way: one to a peer, as in the transport."""
        self._by_address: dict[Address, SimulatedNode] = {}
        self._blind: SimulatedNode | None = None

    # --- the script -----------------------------------------------------------

    def start(
        self,
        name: str,
        seeds: Sequence[str] = (),
        silent: bool = False,
        tags: Mapping[str, str] | None = None,
    ) -> SimulatedNode:
        """
        Start (or start again) the node *name*; it asks *seeds* and whom it knew.

        *silent*: even a new one says nothing, not who it is, before its users do.
        """
        node = self.nodes.get(name) or self.add_node(name, name)
        node.tags |= tags or {}
        self._by_address[node.address] = node
        node.start(silent)
        asked = [self.nodes[seed].address for seed in seeds]
        remembered = [member.address for member in node.disk.members.values()]
        self._seek(node, asked, remembered, FIRST_WAIT)
        return node

    def add_node(self, name: str, hostname: str, secret: str = "") -> SimulatedNode:
        """
        A machine at *place*, not started yet, whose node calls itself *name*.

        *secret*: what its key is made of, if not of its name.
        """
        secret = f"{self.seed}/{secret or name}"
        self.nodes[hostname] = SimulatedNode(
            self, name, len(self.nodes) + 1, secret, hostname
        )
        return self.nodes[hostname]

    def _seek(
        self,
        node: SimulatedNode,
        seeds: list[Address],
        remembered: list[Address],
        wait: float,
    ) -> None:
        """Ask seeds for ever, whom it knew until one lives (``node.seeds``)."""
        members = node.running_peer.membership.members()
        known = {
            node.address,
            *(m.address for m in members if m.status is Status.ALIVE),
        }
        wanted = [*seeds, *(remembered if len(known) == 1 else [])]
        for address in wanted:
            if address not in known:
                node.handle(membership.JoinClusterRequest(address))
        if wanted:
            again = partial(self._seek, node, seeds, remembered, min(15.0, 2 * wait))
            node.call_later(wait, again)

    def start_clone(self, name: str, hostname: str) -> SimulatedNode:
        """
        Start a copy of *name*'s disk, its key on it, on a machine of its own.

        From then on *place* is what that machine is called in a script; to the others
        both are *name*.
        """
        self.add_node(name, hostname).disk = deepcopy(self.nodes[name].disk)
        return self.start(hostname)

    def start_all(self, count: int) -> list[str]:
        """Start ``n0`` … with ``n0`` as everybody's seed, 0.1 s apart."""
        names = [f"n{number}" for number in range(count)]
        for name in names:
            self.start(name, names[:1] if name != names[0] else ())
            self.run(0.1)
        return names

    def start_converged(self, count: int) -> list[str]:
        """
        Start ``n0`` … all at once, as if they had known each other for long and never
        spoken: for what comes later among hundreds. Links grow as ever.
        """
        names = [f"n{number}" for number in range(count)]
        introduce([self.start(name, silent=True) for name in names], self.scheduler.now)
        return names

    def crash(self, name: str) -> None:
        """kill -9: what was not yet on disk is lost."""
        self.nodes[name].host.kill()

    def lose_power(self, name: str) -> None:
        """The machine goes off: what its disk had not yet synced may be lost too."""
        node = self.nodes[name]
        node.host.power_off()
        if isinstance(node.disk, WriteBackDisk):
            node.disk = node.disk.after_power_loss(self.scheduler.rng)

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
        node.handle(LeaveRequest())
        self.run_until(lambda: node.has_left, 5)
        self.crash(name)

    def say(
        self, name: str, text: str, request_id: Hashable = None, room: str = "lobby"
    ) -> None:
        """*text* in *room*, by the user of *name*."""
        request_id = text if request_id is None else request_id
        self.nodes[name].handle(chat.SayRequest(request_id, "say", room, name, text))

    def partition(self, side: Iterable[str], other: Iterable[str]) -> None:
        """Nothing passes between the two sides any more."""
        self.network.partition(list(side), list(other))

    def partition_one_way(self, source: str, target: str) -> None:
        """Nothing gets from *source* to *target* any more; the other way it does."""
        self.network.partition_one_way(source, target)

    def reject(self, side: Iterable[str], other: Iterable[str]) -> None:
        """A firewall between the two sides: who dials is refused at once."""
        self.network.reject(list(side), list(other))

    def heal(self) -> None:
        """All cuts and firewalls end."""
        self.network.heal()

    def run(self, seconds: float) -> None:
        """Let time pass."""
        self.scheduler.run_until(self.scheduler.now + seconds)

    def run_until(self, condition: Callable[[], bool], timeout: float) -> bool:
        """Let time pass until *condition* holds, *limit* seconds at most."""
        return self.scheduler.run_until_true(condition, self.scheduler.now + timeout)

    # --- what is true -----------------------------------------------------------

    @property
    def running_nodes(self) -> list[SimulatedNode]:
        """The nodes that have a peer now."""
        return [node for node in self.nodes.values() if node.is_running]

    def all_consider(self, status: Status, *names: str) -> bool:
        """Whether every living node holds those of *names* to be *status*."""
        return all(
            node.status_of(name) is status
            for node in self.running_nodes
            for name in names
        )

    def membership_converged(self) -> bool:
        """Every living node holds every living one alive, and no dead one."""
        expected = {node.name for node in self.running_nodes}

        def sees(node: SimulatedNode) -> bool:
            seen = node.statuses().items()
            return {n for n, status in seen if status is Status.ALIVE} == expected

        if self._blind is not None and self._blind.is_running and not sees(self._blind):
            return False  # who did not see them last time is asked first
        self._blind = next(
            (node for node in self.running_nodes if not sees(node)), None
        )
        return self._blind is None

    def histories_match(self) -> bool:
        """All living nodes hold the same entries."""
        histories = [node.history() for node in self.running_nodes]
        return all(history == histories[0] for history in histories)

    def notifications_of(
        self, kind: type[Happening], since: float = 0.0
    ) -> list[tuple[float, str, Happening]]:
        """When, and to whom, something of this *kind* has happened."""
        return [
            (at, who, what)
            for at, who, what in self.notifications
            if at >= since and isinstance(what, kind)
        ]

    def traffic(self) -> Traffic:
        """By all machines, so far."""
        hosts = [node.host for node in self.nodes.values()]
        return Traffic.of(hosts, self.links.total_bytes)

    def node_at(self, address: Address) -> SimulatedNode | None:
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


Outcomes = RequestCompleted | membership.QueryReplyReceived


class SimulatedNode(Process):
    """
    A machine: its disk stays, its peer comes and goes.

    It carries the peer's effects out in virtual time, as ``node.driver`` does on
    sockets and disks.
    """

    def __init__(
        self, world: SimulatedCluster, name: str, number: int, secret: str, place: str
    ) -> None:
        """*secret*: what the node's key is made of."""
        self.cluster = world
        self.name = NodeName(name)
        self.hostname = place
        self.address = Address(
            f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}", 7946
        )
        seed = sha256(secret.encode()).digest()
        self.signing_key = Ed25519PrivateKey.from_private_bytes(seed)
        self.key = AuthorKey(self.signing_key.public_key().public_bytes_raw())
        self.tags: dict[str, str] = {}
        self.host = Host(world.network, self.hostname)
        self.host.on_exit = self._ended
        self.disk = world.disk_class()
        self.key_file = world.keys
        self.keyring: KeyRing | None = None
        self.packets = world.packets
        self.peer: Peer | None = None
        self.delivered: list[chat.ChatMessage] = []
        """Every line that was ever shown here, in all lives."""
        self.sent_ids: dict[Hashable, EntryId] = {}
        self.refusals: dict[Hashable, str] = {}
        self.responses: list[Outcomes] = []
        """What came of requests to membership, the oldest first."""
        self.counters: Counter[str] = Counter()
        self.has_left = False
        self.author: Author | None = None
        """Who writes here in this life."""
        self.cloned_author: Author | None = None
        """Who will write in the next one, as if this were a clone of its memory."""
        self.clock_offset_ms = 0
        """By how much its wall clock is wrong."""
        self._disk_free_at = 0.0

    @property
    def is_running(self) -> bool:
        return self.peer is not None

    @property
    def has_log(self) -> bool:
        """Whether it keeps what is said; the tag ``KIND_TAG`` says that it does not."""
        return KIND_TAG not in self.tags

    @property
    def running_peer(self) -> Peer:
        """Its peer, for who knows that there is one."""
        assert self.peer is not None, f"{self.hostname} is down"
        return self.peer

    def status_of(self, name: str) -> Status | None:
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
        spoken = [line for line in self.disk.messages if line.room is not None]
        return sorted((line.id, line.text) for line in spoken)

    @property
    def moment(self) -> Moment:
        """Now, by both its clocks."""
        now = self.cluster.scheduler.now
        return Moment(now, EPOCH_MS + self.clock_offset_ms + int(now * 1000))

    # --- its process ------------------------------------------------------------

    def start(self, silent: bool = False) -> None:
        """A process starts on what the disk has; see ``World.start``."""
        world = self.cluster
        if self.key_file:
            self.keyring = KeyRing(self.key_file)
            self.packets = PacketCodec(self.keyring, world.label)
        peer = self._new_peer(silent)
        self.host.run(self)
        self.peer, self.has_left = peer, False
        if world.observer is not None:
            world.observer.node_started(self)
        self.handle(Started())

    def _new_peer(self, silent: bool) -> Peer:
        world, species, disk = self.cluster, self.cluster.components, self.disk
        chance = Random(world.scheduler.rng.getrandbits(64))
        tags = {
            IDENTITY_TAG: identity_tag(self.signing_key, self.name, world.label),
            **self.tags,
        }
        second = fallback_name(self.name, self.key)
        proof = identity_tag(self.signing_key, second, world.label)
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
            disk.stored_members(),
        )
        if world.membership_only:
            return MembershipOnlyPeer(begin_membership())
        if not self.has_log:
            config = world.replication_config
            links = species.replication(self.key, config, chance, {}, has_log=False)
            return Peer(begin_membership(), links, None)
        last = disk.last_entry_by(self.key)
        opening = AuthorIntroduction(self.name, last, "sim", self.name)
        author = self.cloned_author or species.author(
            self.signing_key, chance.getrandbits(64)
        )
        self.author, self.cloned_author = author, None
        logs = species.replication(
            self.key, world.replication_config, chance, disk.feeds(), author
        )
        members = begin_membership()
        stored = chat.StoredChat(
            rooms=disk.newest,
            highest_hlc=disk.highest_hlc,
            introductions=disk.introductions(),
            users=disk.users(),
            next_due_ms=disk.next_due_ms,
            rules=tuple(disk.rules),
        )
        chatting = species.chat(
            author, opening, world.chat_config, stored, chance.randbytes, log=logs
        )
        chatting._local_feed.needs_introduction &= not silent
        return Peer(members, logs, chatting)

    def _ended(self, off: bool) -> None:
        """Its process is gone without a word; *off*: the whole machine is."""
        self.peer = None
        self._disk_free_at = 0.0
        self.cluster.links.drop_links_of(self, off)

    def handle(self, event: Event) -> None:
        """
        Let the peer handle *event*; nothing happens while there is none.

        While it stands still *event* waits: for what comes over links and from users
        is read after the late timers (datagrams and streams: see ``Host``).
        """
        if self.host.paused:
            later = partial(self.call_later, 0.0, partial(self.handle, event))
            self.host.call_when_running(later)
        elif self.peer is not None:
            self.perform(self.peer.handle(event, self.moment))

    def call_later(self, delay: float, do: Callable[[], object]) -> None:
        """Call *do* in *delay* seconds, unless this life has ended by then."""
        self.host.call_later(delay, do)

    # --- what its host brings -------------------------------------------------

    def datagram_received(self, source: Host, datagram: tuple[Address, bytes]) -> None:
        sender, packed = datagram
        try:
            messages = self.packets.unpack(packed).messages
        except DecodeError as problem:
            self._refuse(sender, problem)
        else:
            self.handle(membership.PacketReceived(sender, messages))

    def stream_received(
        self, source: Host, message: tuple[Address, bytes], reply: Reply
    ) -> None:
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
            self.handle(membership.StreamReceived(answer, sender, opening))
        if not answers:
            reply(StreamError.CLOSED, 0)

    def _refuse(self, sender: Address, problem: DecodeError) -> None:
        sealed = problem.where == "encryption"
        self.handle(membership.PacketRejected(sender, str(problem), sealed))

    def resumed(self, gap: float) -> None:
        """It stood still for *gap* seconds; its sockets are empty now."""
        self.handle(Stalled(gap))

    # --- what its peer wants --------------------------------------------------

    def perform(self, effects: Iterable[Effect]) -> None:
        """Do what the peer wants, in order."""
        for effect in effects:
            self._do(effect)

    def _do(self, effect: Effect) -> None:
        world = self.cluster
        if world.on_effect is not None:
            world.on_effect(self, effect)
        match effect:
            case StartTimer(key, delay):
                self.call_later(delay, partial(self.handle, TimerFired(key)))
            case Notify(happening):
                self._notice(happening)
            case Count(what, by):
                self.counters[what] += by
            case membership.SendPacket(to, parts, crc):
                if target := world.node_at(to):
                    datagram = self.packets.pack(parts, crc)
                    self.host.send(target.host, (self.address, datagram), len(datagram))
            case membership.OpenStream():
                self._open_stream(effect)
            case membership.RespondOnStream(answer, message) if callable(answer):
                answer(message)
            case membership.CheckIdentity():
                self._prove(effect)
            case membership.KeyTask():
                self.call_later(KEY_FILE_TIME, partial(self._change_keys, effect))
            case membership.PersistMember():
                self.disk.remember(replace(effect, wall_ms=self.moment.wall_ms))
            case membership.ForgetMember() | membership.PersistCounter():
                self.disk.remember(effect)
            case replication.Dial(peer, address):
                self._dial(peer, world.node_at(address))
            case replication.SendFrames(link, frames):
                world.links.send(link, frames)
            case replication.EndLink(link, reason):
                world.links.close(link, reason)
            case replication.Load(link, feed, first, last, most):
                found = self.disk.load(feed, first, last, most)
                loaded = replication.Loaded(link, feed, first, last, found)
                self.call_later(self.disk.latency, partial(self.handle, loaded))
            case Rename():
                self._on_disk(partial(self.disk.rename, effect))
            case chat.Persist():
                self._on_disk(partial(self._commit, effect))
            case chat.Reveal():
                self._on_disk(lambda: self.handle(self.disk.reveal(effect)))
            case chat.Deliver(lines):
                if world.observer is not None:
                    world.observer.messages_delivered(self, lines)
                self.delivered += lines
            case RequestCompleted(ask, EntryId() as entry_id):
                if world.observer is not None:
                    world.observer.send_acknowledged(self, ask, entry_id)
                self.sent_ids[ask] = entry_id
            case RequestRejected(ask, why):
                if world.observer is not None:
                    world.observer.send_refused(self, ask, why)
                self.refusals[ask] = why
            case RequestCompleted() | membership.QueryReplyReceived():
                self.responses.append(effect)

    def _notice(self, happening: object) -> None:
        if isinstance(happening, HandlingFailed):
            raise happening.exc  # a run is there to find it
        world = self.cluster
        self.has_left = self.has_left or isinstance(happening, membership.LeaveDone)
        world.notifications.append((world.scheduler.now, self.name, happening))
        if world.observer is not None:
            world.observer.notified(self, happening)

    def _commit(self, batch: chat.Persist) -> None:
        why = self.disk.write_error or "another branch is in its place"
        self.handle(self.disk.commit(batch) or chat.PersistFailed(batch.number, why))

    def _on_disk(self, do: Callable[[], object]) -> None:
        """*do* when the disk is there, after all that it was asked before."""
        now = self.cluster.scheduler.now
        self._disk_free_at = max(self._disk_free_at + SOON, now + self.disk.latency)
        self.call_later(self._disk_free_at - now, do)

    def _change_keys(self, task: membership.KeyTask) -> None:
        ring, key = self.keyring, task.key or b""
        if ring is None:
            self.handle(
                membership.KeyTaskDone(task.task, False, "there is no key ring")
            )
            return
        try:
            if task.operation != "list":
                getattr(ring, task.operation)(key)
        except UsageError as mistake:
            self.handle(membership.KeyTaskDone(task.task, False, str(mistake)))
            return
        self.key_file = ring.keys
        keys = tuple(map(format_key, ring.keys))
        self.handle(membership.KeyTaskDone(task.task, True, "", keys, keys[0]))

    # --- what it sends ----------------------------------------------------------

    def _open_stream(self, opened: membership.OpenStream) -> None:
        """Ask one question over a stream, and get its answer."""
        target = self.cluster.node_at(opened.to)
        packed = self._packed(opened.message, answer=False)
        called, done = target.host if target else None, partial(self._hang_up, opened)
        StreamRequest(
            self.host, called, (self.address, packed), len(packed), opened.timeout, done
        )

    def _hang_up(self, opened: membership.OpenStream, got: object) -> None:
        why = got.value if isinstance(got, StreamError) else str(got)
        if isinstance(got, bytes):
            try:
                answer = self._unpacked(got, answer=True)
            except DecodeError as problem:
                why = str(problem)
            else:
                self.handle(membership.StreamResponseReceived(opened.stream, answer))
                return
        refused = got is StreamError.REFUSED
        self.handle(membership.StreamFailed(opened.stream, why, refused))

    def _packed(self, message: Message, answer: bool) -> bytes:
        return encode_stream(message, self.keyring, self.cluster.label, answer)

    def _unpacked(self, packed: bytes, answer: bool) -> Message:
        reader = StreamReader(self.keyring, self.cluster.label, answer)
        reader.feed(packed)
        return reader.finish()

    def _prove(self, asked: membership.CheckIdentity) -> None:
        """Find out whether whoever is at that address has that key."""
        target = self.cluster.node_at(asked.address)
        proven = (
            target is not None
            and target.is_running
            and not target.host.paused
            and target.key == asked.key
            and self.cluster.network.can_connect(self.hostname, target.hostname)
        )
        told = membership.IdentityChecked(asked.key, asked.address, proven)
        self.call_later(
            3 * self.cluster.network.sample_delay(), partial(self.handle, told)
        )

    def _dial(self, peer: AuthorKey, target: SimulatedNode | None) -> None:
        """
        Open a link to *target*, if that has the key *peer*. Nothing comes of it while
        another dial to that peer is under way.
        """
        dial = (self.key, self.host.generation, peer)
        if dial not in self.cluster.dials:
            self.cluster.dials.add(dial)
            self._try(dial, target, DIAL_TRIES)

    def _try(self, dial: Dial, target: SimulatedNode | None, left: int) -> None:
        delay = 3 * self.cluster.network.sample_delay()
        self.call_later(delay, partial(self._arrive, dial, target, left))

    def _arrive(self, dial: Dial, target: SimulatedNode | None, left: int) -> None:
        """The dial got there, or did not."""
        peer, network = dial[2], self.cluster.network
        reached = (
            target is not None
            and target.host.is_up
            and not target.host.paused
            and network.can_connect(self.hostname, target.hostname)
        )
        why = ""
        if target is None or target.key != peer or (reached and target.peer is None):
            why = "nothing listens there"
        elif network.rejects(self.hostname, target.hostname):
            why = "it was refused"
        elif not reached and left:
            self.call_later(DIAL_AGAIN, partial(self._try, dial, target, left - 1))
            return
        elif not reached:
            why = "it timed out"
        self.cluster.dials.discard(dial)
        if why or target is None:
            self.handle(DialFailed(peer, why))
        else:
            self.cluster.links.connect(self, target)


@dataclass(frozen=True, slots=True)
class Components:
    """
    Classes by which a world makes its peers and the links between them.

    A test hands in a subclass with one rule broken, to see that the promises
    (``sim.disasters``) notice.
    """

    membership: type[Membership] = Membership
    replication: type[Replication] = Replication
    chat: type[Chat] = Chat
    author: type[Author] = Author
    links: type[SimulatedLinks] = SimulatedLinks


class MembershipOnlyPeer(Peer):
    """Membership without links, logs and chat."""

    def __init__(self, membership: Membership) -> None:
        self.membership = membership

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """What follows from *event*; there is nobody to hand anything on to."""
        return [*self.membership.handle(cast(membership.Event, event), moment.now)]


def introduce(nodes: Sequence[SimulatedNode], now: float) -> None:
    """
    Let all of *nodes*, which have just started, hold all alive since *now*.

    As if each had been introduced to each, all had been told, and the last ack of each
    had said so: nobody has anything to tell. Disks, links and chat know all as well.
    """
    peers = [node.running_peer for node in nodes]
    states = [peer.membership.state for peer in peers]
    records = [state.local for state in states]
    for state in states:
        for other in records:
            if other is not state.local:
                copy = replace(other, changed_at=now, persisted_at=now, in_table=False)
                state.members.put_in_table(copy)
        state.broadcasts.claims.drop(state.local.name)
    for state in states:
        digest = current_digest(state)
        for entry in state.members:
            entry.digest, entry.acked_at = digest, now
    facts = [membership.PersistMember(us.name, us.address, us.key) for us in records]
    members = [us.as_member() for us in records]
    for node, peer in zip(nodes, peers, strict=True):
        for fact, member in zip(facts, members, strict=True):
            if member.name != node.name:
                node.disk.remember(fact)
                if not isinstance(peer, MembershipOnlyPeer):
                    node.perform(peer.report_member(member, node.moment))
