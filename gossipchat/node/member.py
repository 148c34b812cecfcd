"""
A member that runs: what is opened in which order, started, and closed again.

``open`` takes the folder, the database and the port, and makes the peer of what they
hold; ``start`` lets it look for the others; ``leave`` says goodbye; ``close`` closes
all, the last thing first.

``gossipchat node`` is this with a process of its own around it (``service``), a member
of the library is this inside of somebody else's program (``cluster``).
"""

from __future__ import annotations

import os
import secrets
import socket
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from random import Random, SystemRandom
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat import __version__
from gossipchat.chat.events import Line
from gossipchat.chat.messages import AuthorIntroduction
from gossipchat.effects import LeaveAsked, Started
from gossipchat.errors import NoAddress, Refused
from gossipchat.log.feed import Author, Feed
from gossipchat.membership.events import (
    AddressChanged,
    JoinAsked,
    Joined,
    JoinFailed,
    LeaveDone,
    NameChanged,
    Remembered,
    StreamReceived,
)
from gossipchat.membership.identity import (
    GUEST,
    KIND_TAG,
    MEMBER,
    TAG,
    identity_tag,
    second_name,
)
from gossipchat.membership.machine import Membership
from gossipchat.membership.members import LocalNode
from gossipchat.net.addresses import advertised, is_own, resolve, route_to
from gossipchat.net.connections import TransportEvent
from gossipchat.net.discovery import Discovery
from gossipchat.net.transport import Transport, wall_ms
from gossipchat.node.data_dir import DATABASE, DataDir, Identity
from gossipchat.node.driver import Driver
from gossipchat.node.keys import KeyKeeper
from gossipchat.node.log_events import EventLog, StoreSetAside
from gossipchat.node.member_file import MemberFile
from gossipchat.node.seeds import OwnAddress, Seeds, watch_bound_address
from gossipchat.node.settings import NO_FOLDER, NodeSettings, is_loopback
from gossipchat.node.upkeep import (
    ClockWarnings,
    check_database,
    take_over_damaged,
    trim_database,
)
from gossipchat.peer import Peer
from gossipchat.replication.machine import Replication
from gossipchat.store.opening import StoredState
from gossipchat.store.repair import salvage
from gossipchat.types import Address, AuthorKey, NodeName, split_host_port
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.memberlist import PushPull

log = Logger()

LONGEST_LEAVE = 4.0
"""Seconds that the news of our leaving may take; a stop takes 5 in all."""

JOIN_GRACE = 0.5
"""Seconds that a goodbye waits for joins under way: who is just taking us in must not
be left to find that we have failed."""

Job = Callable[[], Coroutine[Any, Any, None]]


class RunningMember:
    """
    The member that *settings* describe.

    Args:
        told: takes every happening and every line; the log has them already.
        crashed: is called when nothing goes on any more; ``close`` follows.
        keyring: the cluster's keys, if not from a file; changes are not kept then.
    """

    def __init__(
        self,
        settings: NodeSettings,
        reactor: Any,
        told: Callable[[object], None],
        crashed: Callable[[], None],
        keyring: KeyRing | None = None,
    ) -> None:
        self._settings = settings
        self._reactor = reactor
        self._told = told
        self._crashed = crashed
        self._keyring = keyring
        self._event_log = EventLog(reactor.seconds)
        self._closers: list[Callable[[], Any]] = []
        """What closes all that is open, in the order in which it was opened."""
        self._aside: StoreSetAside | None = None
        self._jobs: list[Job] = []
        """What goes on beside the peer from the start on."""
        self._finders: list[Seeds | Discovery] = []
        """What looks for the others, from the start until the leave."""
        self._joining: dict[Address, list[Deferred[str | None]]] = {}
        """Whom we have asked, and who waits for that: for why there was no answer, or
        None."""
        self._goodbye: IDelayedCall | None = None
        self._waiting_to_leave: list[Deferred[None]] = []
        self._left = False
        self.driver = Driver(reactor, wall_ms, self._happened, self._fail)

    def open(
        self, listen: Address, advertise: Address | None, may_be_offline: bool = False
    ) -> None:
        """
        Open all that a member needs; blocks for a moment. Others know nothing of it
        before ``start``. Raises GossipChatError with a sentence; ``close`` then, too.

        One that *may_be_offline* starts though the machine has no address yet.
        """
        settings, feed = self._settings, self.driver.feed

        folder = DataDir(settings.data)
        if settings.data == NO_FOLDER:
            identity = Identity.new()
        else:
            folder.open()
            self._closers.append(folder.close)
            identity = folder.identity()
        keyring, keyring_file = self._keyring, None
        if keyring is None:
            keyring = folder.keyring(settings.keyring)
            keyring_file = settings.keyring_file

        self.keyring = keyring
        """The cluster's keys, shared by all who use them; None: there are none."""

        memory: Store | MemberFile
        if settings.no_chat:
            kept_in = None if settings.data == NO_FOLDER else settings.data
            memory = MemberFile(self._reactor, kept_in)
            stored = memory.open()
            self._closers.append(memory.close)
        else:
            from gossipchat.store.store import Store  # others are spared its memory

            memory = self.store = Store(settings.data / DATABASE, self._store_failed)
            stored = self.store.open(own=identity.key)
            self._closers.append(lambda: self._in_thread(self.store.close))

        self.transport = Transport(
            self._reactor,
            identity.signing,
            keyring,
            settings.label.encode(),
            self._received,
            settings.of_table("net"),
            wall_ms=wall_ms,
            has_log=not settings.no_chat,
        )
        self.newest: int = stored.last_n
        """The last arrival number when it was opened."""
        bound = self.transport.start(listen)
        self._closers.append(self.transport.stop)
        try:
            address = advertised(bound, advertise)
        except NoAddress as why:
            if not may_be_offline:
                raise
            log.warn("starting offline: {why}", why=str(why))
            address = bound._replace(host="127.0.0.1")
        is_known = advertise is not None or address == bound
        self._own_address = OwnAddress(address, is_known, route_to, self._moved)

        budget = self.transport.packet_budget
        self.peer = make_peer(settings, identity, address, stored, budget)
        name = self.transport.name = self.peer.membership.name
        keys = KeyKeeper(
            keyring, keyring_file, self._in_thread, self.transport.keys_changed
        )
        self.driver.connect(self.peer, self.transport, memory, keys)
        self._closers += [keys.idle, self.driver.stop]

        self._clocks = ClockWarnings(name, self.peer.name_of, feed, self._happened)
        self._seeds = Seeds(
            self._reactor,
            SystemRandom(),
            settings.seeds,
            [one.address for one in stored.members if one.name != name],
            partial(resolve, self._reactor),
            self.join,
            self.peer.membership.lives_at,
            self._happened,
        )
        self._finders.append(self._seeds)
        if keyring is not None and settings.discovers:
            discovery = Discovery(
                self._reactor,
                SystemRandom(),
                keyring,
                settings.label.encode(),
                identity.key,
                bound,
                address if is_known else None,
                self.peer.membership.living_keys,
                self.join,
            )
            self._finders.append(discovery)
        elif settings.discover:
            raise Refused(
                "members discover each other by their key, and there is none: make one"
                " with `gossipchat keygen --write` and copy it to every node"
            )
        self._closers += [finder.stop for finder in self._finders]
        if not settings.no_chat:
            self._plan_jobs(stored)
        if not is_known:
            guess = partial(advertised, bound)
            self._jobs.append(
                partial(self._own_address.watch, self._reactor, is_own, guess)
            )
        elif not is_loopback(bound.host):
            self._plan(watch_bound_address, name, bound, is_own, self._happened)

    def _plan_jobs(self, stored: StoredState) -> None:
        store, peer, feed = self.store, self.peer, self.driver.feed
        self._plan(check_database, store, stored.last_n, feed, self._happened)
        config = self._settings.of_table("store")
        self._plan(trim_database, store, config, wall_ms, feed, self._happened)
        if stored.salvage_from is not None:
            read = partial(salvage, stored.salvage_from)
            holds = peer.replication.holds
            self._plan(take_over_damaged, store, read, holds, feed)
        if stored.aside is not None:
            self._aside = StoreSetAside(stored.aside, stored.is_unread, stored.is_old)

    def _plan(self, job: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> None:
        self._jobs.append(partial(job, self._reactor, *args))

    def start(self) -> None:
        """Be a member, and look for the others. The reactor runs."""
        self.driver.feed(Started())
        for finder in self._finders:
            finder.start()
        for job in self._jobs:
            running = Deferred.fromCoroutine(job())
            running.addErrback(_job_ended)
            self._closers.append(running.cancel)
        if self._aside is not None:
            self._happened(self._aside)

    def join(self, address: Address) -> None:
        """Ask whoever is at *address* to let us join, once."""
        self._own_address.ask(address.host)
        self._joining.setdefault(address, [])
        self.driver.feed(JoinAsked(address))

    async def join_any(self, seeds: Sequence[str]) -> int:
        """
        Ask all of *seeds* (``HOST:PORT``) to let us join, once; how many addresses have
        answered. Raises Refused when none did, UsageError for what is no address.
        """
        addresses: dict[Address, None] = {}
        for host, port in list(map(split_host_port, seeds)):
            addresses.update(dict.fromkeys(await resolve(self._reactor, host, port)))
        answers: list[Deferred[str | None]] = []
        for address in addresses:
            answers.append(Deferred())
            self._joining.setdefault(address, []).append(answers[-1])
            self.join(address)
        problems = [why for answer in answers if (why := await answer) is not None]
        if len(problems) == len(answers):
            raise Refused(f"nobody let us join: {'; '.join(problems)}")
        return len(answers) - len(problems)

    def leave(self) -> Deferred[None]:
        """Tell the others; fires when the news is out, or after LONGEST_LEAVE."""
        told: Deferred[None] = Deferred()
        if self._left:
            told.callback(None)
            return told
        self._waiting_to_leave.append(told)
        if len(self._waiting_to_leave) == 1:
            for finder in self._finders:
                finder.stop()
            late = self._reactor.callLater(LONGEST_LEAVE, self._has_left)
            told.addCallback(lambda _: (late.active() and late.cancel()) or None)
            grace = JOIN_GRACE if self._joining else 0.0
            self._goodbye = self._reactor.callLater(grace, self._say_goodbye)
        return told

    @property
    def address(self) -> Address:
        """What others are told."""
        return self._own_address.address

    async def close(self) -> None:
        """Close what is open, last things first; what fails keeps nothing else open."""
        while self._closers:
            try:
                await maybeDeferred(self._closers.pop())
            except Exception:
                log.failure("something could not be closed")
        for address in list(self._joining):
            self._join_settled(address, "this member is gone")

    # --- what happens meanwhile ---------------------------------------------

    def _happened(self, happening: object) -> None:
        if isinstance(happening, Line):  # there may be thousands a second
            self._told(happening)
            return
        self._event_log.write(happening)
        self._clocks.note(happening)
        match happening:
            case Joined(address):
                self._own_address.met(address.host)
                self._seeds.joined(address)
                self._join_settled(address, None)
            case JoinFailed(address, why):
                self._seeds.failed(address, why)
                self._join_settled(address, why)
            case NameChanged(name):
                self.transport.name = name
            case LeaveDone():
                self._has_left()
        self._told(happening)

    def _received(self, event: TransportEvent) -> None:
        if isinstance(event, StreamReceived) and isinstance(event.message, PushPull):
            self._own_address.met(event.source.host)  # so that our answer has it
        self.driver.received(event)

    def _moved(self, address: Address) -> None:
        log.info("others are told that this node is at {address} now", address=address)
        self.driver.feed(AddressChanged(address))

    def _join_settled(self, address: Address, why: str | None) -> None:
        for answer in self._joining.pop(address, ()):
            answer.callback(why)
        if self._goodbye is not None and not self._joining:
            self._goodbye.reset(0)

    def _say_goodbye(self) -> None:
        self._goodbye = None
        self.driver.feed(LeaveAsked())

    def _has_left(self) -> None:
        """There is nothing to tell the others, or it is told."""
        self._left = True
        if self._goodbye is not None:
            self._goodbye.cancel()
            self._goodbye = None
        waiting, self._waiting_to_leave = self._waiting_to_leave, []
        for told in waiting:
            told.callback(None)

    def _fail(self) -> None:
        self._has_left()  # there is nobody left who could tell it
        self._crashed()

    def _store_failed(self, problem: BaseException) -> None:
        """On one of its threads, which ends: nobody would be answered any more."""

        def end() -> None:
            log.failure("the database stopped working", failure=Failure(problem))
            self._fail()

        self._reactor.callFromThread(end)

    def _in_thread(self, work: Callable[[], None]) -> Deferred[None]:
        return deferToThreadPool(self._reactor, self._reactor.getThreadPool(), work)


def _job_ended(why: Failure) -> None:
    if not why.check(CancelledError):
        log.failure("the upkeep of the database failed", failure=why)


def make_peer(
    settings: NodeSettings,
    identity: Identity,
    address: Address,
    stored: StoredState,
    packet_budget: int,
) -> Peer:
    """
    The peer that lives at *address* and remembers what is *stored*.

    *packet_budget*: bytes that a datagram has for messages.
    """
    chance = Random(secrets.randbits(64))
    name = node_name(settings, identity.key)
    label, now_ms = settings.label.encode(), wall_ms()
    tags = {**settings.tags, TAG: identity_tag(identity.signing, name, label)}
    if settings.no_chat:
        is_guest = settings.name is None and settings.data == NO_FOLDER
        tags[KIND_TAG] = GUEST if is_guest else MEMBER
    second = second_name(name, identity.key)
    membership = Membership(
        LocalNode.restored(
            name,
            address,
            identity.key,
            tags,
            stored.counters,
            (second, identity_tag(identity.signing, second, label)),
            now_ms,
        ),
        settings.of_table("membership"),
        chance,
        label=label,
        budget=packet_budget,
        remembered=[
            Remembered(
                m.name, m.address, m.key, max(0, now_ms - m.wall_ms) / 1000, m.left
            )
            for m in stored.members
            if m.name != name
        ],
    )
    config = settings.of_table("replication")
    if settings.no_chat:
        links = Replication(identity.key, config, chance, {}, has_log=False)
        return Peer(membership, links, None)
    from gossipchat.chat.machine import Chat  # others are spared its memory

    # fresh random bits at each start: an id that was used can't come again,
    # whatever became of the disk meanwhile
    author = Author(identity.signing, secrets.randbits(64))
    # a feed of which retention has let go of all keeps its floor
    feeds = {
        feed: Feed(
            feed,
            stored.feeds.get(feed, ()),
            stored.floors.get(feed, 0),
            stored.signed.get(feed),
        )
        for feed in dict.fromkeys([*stored.feeds, *stored.floors])
    }
    replication = Replication(identity.key, config, chance, feeds, author)
    chat = Chat(
        author,
        AuthorIntroduction(
            name,
            _last_own(stored, identity.key),
            __version__,
            settings.nick,
        ),
        settings.of_table("chat"),
        stored.rooms,
        stored.highest_hlc,
        highest_own=stored.highest_own,
        known=stored.known,
        next_due_ms=stored.next_due_ms,
        rules=stored.rules,
        records=stored.records,
        room_names=stored.room_names,
        is_unsettled=stored.is_unsettled,
        chance=os.urandom,
        log=replication,
    )
    return Peer(membership, replication, chat)


def node_name(settings: NodeSettings, key: AuthorKey) -> NodeName:
    """The name of ``--name``, or HOST-xxxx with the first hex digits of the id."""
    if settings.name is not None:
        return NodeName(settings.name)
    host = socket.gethostname().partition(".")[0]
    plain = "".join(c if c.isascii() and c.isalnum() else "-" for c in host).strip("-")
    return NodeName(f"{plain or 'node'}-{key.hex()[:4]}")


def _last_own(stored: StoredState, key: AuthorKey) -> tuple[int, int, bytes] | None:
    """(epoch, seq, hash) of the last entry that this node knows of itself."""
    own = [(feed, held) for feed, held in stored.feeds.items() if feed.author == key]
    if not own:
        return None
    feed, held = own[-1]
    return feed.epoch, held[-1].last, held[-1].tip
