"""
A member that runs: what it opens and closes, and what it can be asked about members.

``gossipchat node`` adds chat (``chat_node``) and a process around it (``service``); a
member of the library is this inside of somebody else's program (``cluster``).
"""

import os
import re
import secrets
import socket
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from random import Random
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, execute, maybeDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat import __version__
from gossipchat.chat.events import ChatMessage
from gossipchat.chat.messages import AuthorIntroduction
from gossipchat.effects import (
    LeaveRequest,
    MemberForgotten,
    Started,
    WarningCleared,
    WarningRaised,
)
from gossipchat.errors import (
    AddressUnavailableError,
    GossipChatError,
    RefusedError,
    UsageError,
)
from gossipchat.log.feed import MAX_BRANCHES, Author
from gossipchat.membership import events, identity
from gossipchat.membership.events import KeysResult, Member, QueryReply, Status
from gossipchat.membership.machine import Membership
from gossipchat.membership.members import LocalNode
from gossipchat.membership.serf.queries import MAX_RESPONSE_BYTES
from gossipchat.membership.serf.serf import estimate_rtt
from gossipchat.net.addresses import (
    choose_advertise_address,
    resolve,
    source_address_for,
)
from gossipchat.net.connections import ClockOffsetMeasured, wall_ms
from gossipchat.net.discovery import Discovery
from gossipchat.net.transport import Transport
from gossipchat.node import async_utils, data_dir
from gossipchat.node.async_utils import (
    Signal,
    Unsubscribe,
    Watchers,
    deferred,
    public_api,
)
from gossipchat.node.driver import Driver
from gossipchat.node.log_events import EventLog
from gossipchat.node.seeds import AdvertisedAddress, Seeds, watch_bound_address
from gossipchat.node.settings import NO_DATA_DIR, NodeSettings, check_tags, is_loopback
from gossipchat.node.status import (
    ActiveWarnings,
    ClockWarnings,
    NodeStatus,
    StatusWatch,
)
from gossipchat.peer import Event, Peer
from gossipchat.replication.events import LinkOpened
from gossipchat.replication.machine import Replication
from gossipchat.store.reader import Reader
from gossipchat.store.startup import StoredState
from gossipchat.types import Address, AuthorKey, NodeName, split_host_port
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.memberlist import PushPull
from gossipchat.wire.serf import QueryResponse, encode_serf

log = Logger()
Found = TypeVar("Found")

LIVE_STATUSES = (Status.ALIVE, Status.SUSPECT)
LEAVE_TIMEOUT = 4.0
"""Seconds that the news of our leaving may take; a stop takes 5 in all."""
JOIN_GRACE = 0.5
"""Seconds that a goodbye waits for joins under way: who is just taking us in must not
be left to find that we have failed."""
MAX_EVENTS = 128
"""User events that are remembered, each at most a packet long."""
FEEDS_PER_TURN = 256
"""Looked at in one turn of the reactor for ``status``: some 2 ms."""
MAX_SILENCED = 8
"""So many are named in the status."""
OLDER_VERSION_WARNING = (
    "runs an older gossipchat, so not all that is said passes: upgrade it"
)


class UserEvent(Struct, frozen=True):
    """A Serf user event, of any member, this one included."""

    ltime: int
    """Its Lamport time: of two, the one that was sent later in knowledge of the other
    has the greater."""
    name: str
    payload: bytes
    received_ms: int
    """Wall time at which it came here, in milliseconds since 1970."""


class ChangeKind(Enum):
    """What happened to a member, as Serf tells programs; a suspicion is no news."""

    JOINED = "joined"
    """It is new, or back."""
    FAILED = "failed"
    """It is dead; it may come back."""
    LEFT = "left"
    """It said goodbye, or was told to be gone for good."""
    UPDATED = "updated"
    """It lives on with other tags, or at another address."""


class Change(Struct, frozen=True):
    """What happened to *member*, which is as it is after that."""

    kind: ChangeKind
    member: Member


class MemberReaped(Struct, frozen=True):
    """*member*, of which there was news, is remembered no more."""

    member: Member


class RunningMember:
    """
    The member that *settings* describe: ``open``, ``start``, ``leave``, ``close``.

    Its Deferreds fail with a ``GossipChatError`` whose text is made for people; after a
    ``UsageError``, such as ``Refused``, nothing has happened.

    Args:
        told: takes every happening and every line; the log has them already.
        crashed: is called when nothing goes on any more; ``close`` follows.
        keyring: the cluster's keys, if not from a file; changes are not kept then.
    """

    def __init__(
        self,
        settings: NodeSettings,
        reactor: Any,
        on_event: Callable[[object], None],
        on_crash: Callable[[], None],
        keyring: KeyRing | None = None,
    ) -> None:
        self.settings = settings
        self.keyring = keyring
        """Shared by all who encrypt and decrypt; None: there are no keys."""
        self.has_chat = not settings.no_chat
        self.left: Signal[None] = Signal()
        """The others are told that we leave, or there is nobody left to tell them."""
        self._reactor = reactor
        self._told = on_event
        self._crashed = on_crash
        self._closers: list[Callable[[], Any]] = []
        """What closes all that is open, in the order in which it was opened."""
        self._started: Signal[None] = Signal()
        self._jobs: list[Deferred[None]] = []
        self._is_leaving = False
        self._event_log = EventLog(reactor.seconds)
        self._troubles = ActiveWarnings(reactor.seconds)
        self._status_watch = StatusWatch(reactor, self.status)
        self._member_watchers: Watchers[Member] = Watchers()
        self._event_watchers: Watchers[UserEvent] = Watchers()
        self._events: deque[UserEvent] = deque(maxlen=MAX_EVENTS)
        self._last_news: dict[NodeName, Change] = {}

    # --- start and end ------------------------------------------------------

    def open(
        self, listen: Address, advertise: Address | None, allow_offline: bool = False
    ) -> None:
        """
        Open all that a member needs; blocks for a moment. Others know nothing of it
        before ``start``. Raises GossipChatError with a sentence; ``close`` then, too.

        One that *may_be_offline* starts though the machine has no address yet.
        """
        settings, reactor, folder = self.settings, self._reactor, self.settings.data
        if folder != NO_DATA_DIR:
            self._closers.append(partial(os.close, data_dir.lock_data_dir(folder)))
        own = data_dir.read_identity(folder)
        ring_file = settings.keyring_file if self.keyring is None else None
        if ring_file is not None:
            self.keyring = data_dir.read_keyring(ring_file, settings.keyring is None)
        config, label = settings.config_for("net"), settings.label.encode()
        net = self.transport = Transport(
            reactor, config, self._received, own, self.keyring, label, self.has_chat
        )
        self.key = net.key

        memory: Any
        if self.has_chat:
            from gossipchat.store.store import Store  # others are spared its memory

            broke = partial(reactor.callFromThread, self._store_failed)
            memory = self.store = Store(settings.data / "gossipchat.db", broke)
            stored = self.store.open(local_author=self.key)
            self._closers.append(partial(net.in_thread, self.store.close))
        else:
            memory = data_dir.MemberFile(reactor, folder)
            members, counters = memory.open()
            stored = StoredState({}, members, counters, 0)
            self._closers.append(memory.flush)

        bound = net.start(listen)
        self._closers.append(net.stop)
        try:
            address = choose_advertise_address(bound, advertise)
        except AddressUnavailableError as why:
            if not allow_offline:
                raise
            log.warn("starting offline: {why}", why=str(why))
            address = bound._replace(host="127.0.0.1")
        is_known = advertise is not None or address == bound
        self._own_address = AdvertisedAddress(
            address, is_known, source_address_for, self._moved
        )

        peer = self.peer = make_peer(settings, net, address, stored)
        net.name, changed = self.name, net.links.keys_changed
        keys = data_dir.KeyringManager(self.keyring, ring_file, net.in_thread, changed)
        self.driver = Driver(peer, net, memory, keys, self._happened, self._fail)
        self._closers += [keys.lock.acquire, self.driver.stop, self._end_jobs]
        self._clocks = ClockWarnings(
            self.name, self.peer.name_of, self.driver.feed, self._happened
        )
        self._up_since, self.started_ms = reactor.seconds(), wall_ms()
        self._plan_search(stored, bound, is_known)
        if self.has_chat:
            self._open_chat(stored)

    def _plan_search(self, stored: StoredState, bound: Address, is_known: bool) -> None:
        """How others are found, and our own address unless that *is_known*."""
        settings, keyring, name = self.settings, self.keyring, self.name
        membership, look_up = self.peer.membership, partial(resolve, self._reactor)
        seeds = self._seeds = Seeds(
            self._reactor,
            look_up,
            self._join,
            membership.has_live_member_at,
            self._troubles.local,
        )
        self._closers.append(seeds.stop)
        for seed in settings.seeds:
            self._plan(seeds.keep_trying, *seed)
        remembered = [one.address for one in stored.members if one.name != name]
        self._plan(seeds.try_remembered, remembered)
        if keyring is not None and settings.uses_discovery:
            told, living = self.address if is_known else None, membership.live_keys
            lan = Discovery(self.transport, keyring, bound, told, living, seeds.join)
            self._plan(lan.run)
        elif settings.discover:
            raise RefusedError(
                "members discover each other by their key, and there is none: make one"
                " with `gossipchat keygen --write` and copy it to every node"
            )
        if not is_known:
            guess = partial(choose_advertise_address, bound)
            self._plan(self._own_address.watch, self._reactor, guess)
        elif not is_loopback(bound.host):
            self._plan(watch_bound_address, self._reactor, name, bound, self._happened)

    def _open_chat(self, stored: StoredState) -> None:
        from gossipchat.node.maintenance import StoreMaintenance

        upkeep = StoreMaintenance(
            self._reactor, self.store, self.driver.feed, self._troubles.local
        )
        if stored.recovery_notice:  # the database had to begin anew
            self._troubles.local["aside"] = stored.recovery_notice
            log.error("{what}", what=stored.recovery_notice)
        self._plan(upkeep.check, stored.last_n)
        self._plan(upkeep.trim, self.settings.config_for("store"))
        if stored.salvage_from is not None:
            self._plan(upkeep.salvage, stored.salvage_from, self.peer.replication.holds)

    def _plan(self, job: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> None:
        """Let *job* go on beside the peer, from the start until it leaves or ends."""
        running = self._started.wait().addCallback(lambda _: deferred(job)(*args))
        self._jobs.append(running.addErrback(_job_ended))

    def _end_jobs(self) -> None:
        for job in self._jobs:
            job.cancel()

    def start(self) -> None:
        """Be a member, and look for the others. The reactor runs."""
        self.driver.feed(Started())
        self._started.fire(None)

    @deferred
    async def join_any(self, seeds: Sequence[str]) -> int:
        """
        Ask all of *seeds* (``HOST:PORT``) to let us join, once; how many addresses have
        answered. Raises Refused when none did, UsageError for what is no address.
        """
        addresses: dict[Address, None] = {}
        problems = []
        for host, port in list(map(split_host_port, seeds)):
            try:
                addresses |= dict.fromkeys(await resolve(self._reactor, host, port))
            except AddressUnavailableError as unknown:
                problems.append(str(unknown))
        answers = list(map(self._seeds.join, addresses))
        silent = [why for answer in answers if (why := await answer) is not None]
        if len(silent) == len(answers):
            raise RefusedError(f"nobody let us join: {'; '.join(problems + silent)}")
        return len(answers) - len(silent)

    def leave(self) -> Deferred[None]:
        """
        Tell the others; fires when the news is out, or after LEAVE_TIMEOUT. A node's
        process ends then.
        """
        if not self._is_leaving:
            self._is_leaving = True
            self._end_jobs()
            later, joined = self.transport.call_later, self._seeds.stop(JOIN_GRACE)
            later(LEAVE_TIMEOUT, self.left.fire, None)
            joined.addBoth(lambda _: later(0, self.driver.feed, LeaveRequest()))
        return self.left.wait()

    async def close(self) -> None:
        """Close what is open, last things first; what fails keeps nothing else open."""
        while self._closers:
            with log.failuresHandled("something could not be closed"):
                await maybeDeferred(self._closers.pop())
        self.left.fire(None)

    # --- members ------------------------------------------------------------

    @property
    def name(self) -> NodeName:
        """What this member is called: not its own name while another one has that."""
        return self.peer.membership.name

    @property
    def address(self) -> Address:
        """What others are told."""
        return self._own_address.address

    @property
    def tags(self) -> dict[str, str]:
        us = self.member_named(self.name)
        return us.tags if us else {}

    def members(self) -> list[Member]:
        """Every member known, this one included, by name."""
        return self.peer.membership.members()

    def names(self) -> list[NodeName]:
        """Their names, sorted: who shows thousands asks for each when it is shown."""
        return self.peer.membership.names()

    @public_api
    def member_named(self, name: str) -> Member | None:
        return self.peer.membership.member(NodeName(name))

    @public_api
    def watch_members(self, watcher: Callable[[Member], None]) -> Unsubscribe:
        """Call *watcher* with each member whose status, address or tags changed."""
        return self._member_watchers.add(watcher)

    def changed_ms(self, member: Member) -> int:
        """Wall time at which the status of *member* changed last."""
        return wall_ms() - int((self._reactor.seconds() - member.changed_at) * 1000)

    @public_api
    @deferred
    async def forget(self, name: str) -> None:
        """Forget a dead member, on all nodes."""
        member = self.member_named(name)
        if name == self.name:
            raise RefusedError("a node can't forget itself; `gossipchat leave` ends it")
        if member is None:
            raise RefusedError(
                f"nobody here is called {name}; see `gossipchat members`"
            )
        if (status := member.status) in LIVE_STATUSES:
            raise RefusedError(f"{name} is {status.value}: only the dead are forgotten")
        self.driver.feed(events.ForgetMemberRequest(member.name))

    @public_api
    def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str]
    ) -> Deferred[dict[str, str]]:
        """Change this member's tags, until its next start. Fires with all it has."""
        asked = events.TagsRequest(object(), dict(put), tuple(drop))
        return execute(check_tags, put).addCallback(
            lambda _: self.driver.request(asked)
        )

    @public_api
    def rtt(self, name: str, other: str | None = None) -> Deferred[float]:
        """Seconds from *one* to *other* (None: this member) and back, as estimated."""
        return execute(
            estimate_rtt, self.peer.membership.state, name, other or self.name
        )

    @public_api
    def reachability(self) -> Deferred[events.Reachability]:
        """Ask all members to ack. Fires with who has, and who of the living not."""
        return self.driver.request(events.ReachabilityRequest(object()))

    # --- events, queries and keys -------------------------------------------

    @public_api
    def event(
        self, name: str, payload: bytes, coalesce: bool = True
    ) -> Deferred[UserEvent]:
        """
        Tell all members of a user event. Fires once it is on its way.
        *coalesce*: programs that fall behind may be given the last of that name alone.
        """
        sent = self.driver.request(
            events.UserEventRequest(object(), name, payload, coalesce)
        )
        return sent.addCallback(UserEvent, name, payload, wall_ms())

    def recent_events(self) -> list[UserEvent]:
        """The last user events that came here, oldest first."""
        return list(self._events)

    @public_api
    def watch_events(self, watcher: Callable[[UserEvent], None]) -> Unsubscribe:
        """Call *watcher* with each user event, our own included."""
        return self._event_watchers.add(watcher)

    @public_api
    def query(
        self,
        name: str,
        payload: bytes,
        timeout: float | None,
        on_reply: Callable[[QueryReply], None],
        names: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
    ) -> Deferred[events.QueryResult]:
        """
        Ask all members, or only those of *names* (if there are any) whose *tags* match
        all of these regular expressions (as Go has them). *on_reply* is called with
        each ack and answer until *timeout* seconds are over (None: Serf's default for
        so many members); then it fires.
        """
        filters = tuple(map(NodeName, names)), tuple((tags or {}).items())
        asked = events.QueryRequest(
            object(), name, payload, timeout, *filters, acks=True
        )
        return self.driver.request(asked, on_reply)

    def respond(self, query: events.QueryReceived, payload: bytes) -> None:
        """Answer the query that *came*. Raises UsageError if *payload* is too long."""
        sample = encode_serf(QueryResponse(*query.query, self.name, 0, bytes(256)))
        if len(payload) > (room := MAX_RESPONSE_BYTES - len(sample) + 256):
            raise UsageError(f"an answer has {room} bytes at most")
        self.driver.feed(events.LocalQueryResponse(query.query, payload))

    @public_api
    @deferred
    async def keys(self, operation: str, key: bytes | None = None) -> KeysResult:
        """
        ``list`` the keys of all members (*key* None), or ``install``, ``use`` or
        ``remove`` *key* on all of them. Fires when all have answered or time is over,
        with the keys as they are then.
        """
        if self.keyring is None:
            raise RefusedError(
                "this node has no keys, so its cluster is open: to close it, give every"
                " node one key ring (`gossipchat keygen --write`) and restart them all"
            )
        asked = events.KeysRequest(object(), operation, key)
        done: KeysResult = await self.driver.request(asked)
        if operation != "list":
            with suppress(
                RefusedError
            ):  # it is done, whether or not all say what they have
                held = await self.keys("list")
                return replace(done, primary=held.primary, keys=held.keys)
        return done

    # --- status -------------------------------------------------------------

    @public_api
    @deferred
    async def status(self) -> NodeStatus:
        """How this member is doing."""
        membership, replication = self.peer.membership, self.peer.replication
        behind: Counter[AuthorKey] = Counter()
        store_ok, store_bytes = True, 0
        if self.has_chat:
            feeds = replication.offered_feeds()  # thousands, just after a join
            for first in range(0, len(feeds), FEEDS_PER_TURN):
                if first:
                    await deferLater(self._reactor, 0)
                behind.update(replication.behind(feeds[first : first + FEEDS_PER_TURN]))
            try:
                store_bytes = await self._read(lambda reader: reader.bytes_on_disk())
                store_ok = self.store.ok
            except GossipChatError:
                store_ok = False
        members = membership.statuses()
        linked = map(self.peer.name_of, replication.links())
        return NodeStatus(
            members={**dict.fromkeys(Status, 0), **Counter(members.values())},
            unreachable=tuple(
                sorted(name for name in members if members[name] is Status.DEAD)
            ),
            linked=tuple(sorted(filter(None, linked))),
            warnings=self._troubles.list(*self._troubles_of_log()),
            uptime_s=self._reactor.seconds() - self._up_since,
            counts=dict(sorted(self.driver.counts.items())),
            entries=replication.entries,
            behind=dict(behind),
            store_ok=store_ok,
            store_bytes=store_bytes,
            refused_name=membership.state.names.preferred_name,
            is_leaving=self._is_leaving,
            silent_seeds=tuple(sorted(self._seeds.unreached)),
        )

    def _troubles_of_log(self) -> Iterator[str]:
        if self.has_chat and self.store.failure:
            so = "what is said here is refused, and nothing of others is kept"
            yield f"{self.store.failure}; until then {so}"
        if self.peer.replication.limit_reached:
            yield (
                "more authors (or starts of them) than this node may know have spoken,"
                " and what they say is not taken: raise max_authors, max_unknown_authors and"
                " max_feeds in [replication] of its --config FILE"
            )
        for author in self.peer.replication.blocked_authors[:MAX_SILENCED]:
            name = "this node" if author == self.key else self.peer.name_of(author)
            yield (
                f"so many copies of {name or 'the node ' + author.hex()[:8]} have run"
                f" at once (more than {MAX_BRANCHES} branches of what it said) that"
                " what it says is passed on no longer: give it a new identity"
            )

    def metrics(self) -> Deferred[str]:
        """The status in Prometheus' text format."""
        from gossipchat.node.metrics import metrics_text

        return self.status().addCallback(metrics_text, self)

    def watch_status(self, watcher: Callable[[NodeStatus], None]) -> Unsubscribe:
        """Call *watcher* in a moment, and whenever more than counters has changed."""
        return self._status_watch.add(watcher)

    # --- what happens meanwhile ---------------------------------------------

    def _happened(self, happening: object) -> None:
        if isinstance(happening, ChatMessage):  # there may be thousands a second
            self._told(happening)
            return
        self._event_log.write(happening)
        self._clocks.handle_event(happening)
        self._troubles.handle_event(happening)
        self._status_watch.refresh()
        match happening:
            case events.MemberChanged(member, was):
                if member.status is not was:
                    self.driver.counts[f"members.{member.status.value}"] += 1
                if member.status is Status.ALIVE and member.name != self.name:
                    self._seeds.unreached.clear()
                self._member_watchers.notify(member)
                if news := classify_change(member, self._last_news.get(member.name)):
                    change = self._last_news[member.name] = Change(news, member)
                    self._told(change)
            case MemberForgotten(name) if last := self._last_news.pop(name, None):
                if (
                    last.member.status in LIVE_STATUSES
                ):  # a second name that is given up
                    gone = replace(last.member, status=Status.LEFT)
                    self._told(Change(ChangeKind.LEFT, gone))
                self._told(MemberReaped(last.member))
            case events.UserEventReceived(ltime, event_name, payload):
                event = UserEvent(ltime, event_name, payload, wall_ms())
                self._events.append(event)
                self._event_watchers.notify(event)
                self._told(event)
            case events.Joined(address):
                self._own_address.member_contacted(address.host)
                self._seeds.join_finished(address, None)
            case events.JoinFailed(address, why):
                self._seeds.join_finished(address, why)
            case events.NameChanged(name):
                self.transport.name = name
            case events.LeaveDone():
                self.left.fire(None)
        self._told(happening)

    def _received(self, event: Event | ClockOffsetMeasured) -> None:
        match event:
            case ClockOffsetMeasured():
                return self._happened(event)
            case LinkOpened(peer=key) if name := self.peer.name_of(key):
                older = WarningRaised(name, OLDER_VERSION_WARNING, "version")
                over = WarningCleared(name, "version")
                self._happened(older if event.is_older else over)
            case events.PacketRejected():
                self.driver.counts["dropped.undecodable"] += 1
                self._happened(event)
            case events.StreamReceived(message=PushPull()):
                self._own_address.member_contacted(
                    event.source.host
                )  # so that our answer has it
        self.driver.feed(event)

    def _moved(self, address: Address) -> None:
        log.info("others are told that this node is at {address} now", address=address)
        self.driver.feed(events.AddressChanged(address))

    def _join(self, address: Address) -> None:
        self._own_address.before_join(address.host)
        self.driver.feed(events.JoinClusterRequest(address))

    def _store_failed(self, problem: BaseException) -> None:
        log.failure("the database stopped working", Failure(problem))
        self._fail()

    def _fail(self) -> None:
        self._crashed()
        self.left.fire(None)

    def _read(self, question: Callable[[Reader], Found]) -> Deferred[Found]:
        return async_utils.call_in_worker(self._reactor, self.store.read, question)


def _job_ended(why: Failure) -> None:
    if not why.check(CancelledError):
        log.failure("the upkeep of this node has failed", failure=why)


def classify_change(member: Member, last: Change | None) -> ChangeKind | None:
    """What *member*, as it is now, means to programs that were *last* told that."""
    if member.status not in LIVE_STATUSES:
        gone = ChangeKind.LEFT if member.status is Status.LEFT else ChangeKind.FAILED
        return gone if last and last.kind is not gone else None
    if last is None or last.member.status not in LIVE_STATUSES:
        return ChangeKind.JOINED
    is_same = (last.member.tags, last.member.address) == (member.tags, member.address)
    return None if is_same else ChangeKind.UPDATED


def make_peer(
    settings: NodeSettings, net: Transport, address: Address, stored: StoredState
) -> Peer:
    """The peer that remembers what is *stored*."""
    chance, now_ms = Random(secrets.randbits(64)), wall_ms()
    own, key, label, budget = net.identity, net.key, net.label, net.packets.budget
    host = re.sub("[^A-Za-z0-9]", "-", socket.gethostname().partition(".")[0])
    name = NodeName(settings.name or f"{host.strip('-') or 'node'}-{key.hex()[:4]}")
    tags = dict(settings.tags)
    tags[identity.IDENTITY_TAG] = identity.identity_tag(own, name, label)
    if settings.no_chat:
        is_guest = settings.name is None and settings.data == NO_DATA_DIR
        tags[identity.KIND_TAG] = (
            identity.GUEST_KIND if is_guest else identity.MEMBER_KIND
        )
    second = identity.fallback_name(name, key)
    spare = second, identity.identity_tag(own, second, label)
    me = LocalNode(name, address, key, tags, stored.counters, spare, now_ms)
    config = settings.config_for("membership")
    membership = Membership(me, config, chance, label, budget, stored.members)
    config = settings.config_for("replication")
    if settings.no_chat:
        links = Replication(key, config, chance, {}, has_log=False)
        return Peer(membership, links, None)
    from gossipchat.chat.machine import Chat  # others are spared its memory

    # fresh random bits at each start: an id that was used can't come again,
    # whatever became of the disk meanwhile
    author = Author(own, secrets.randbits(64))
    replication = Replication(key, config, chance, stored.feeds, author)
    last_own = None
    for id, feed in stored.feeds.items():
        if id.author == key and (held := feed.segments):
            last_own = id.epoch, held[-1].last, held[-1].tip
    told = AuthorIntroduction(name, last_own, __version__, settings.nick)
    chat = Chat(
        author, told, settings.config_for("chat"), stored, os.urandom, log=replication
    )
    return Peer(membership, replication, chat)
