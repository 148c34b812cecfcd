"""
A node for testing frontends and clients without a cluster.

    node = FakeNode()
    frontend = MyFrontend(node)
    node.receive_message("#lobby", "bob", "hello")
    node.update_member(FakeNode.make_member("bob", Status.DEAD))
"""

from __future__ import annotations

import atexit
import gc
import os
import shutil
import weakref
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from hashlib import sha256
from itertools import count
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import replace
from twisted.internet.defer import Deferred, execute, fail, succeed
from twisted.internet.interfaces import IReactorTime

from gossipchat.base.errors import GossipChatError, RefusedError
from gossipchat.base.status import MemoryStatus, NodeStatus, StorageStatus
from gossipchat.base.types import Address, AuthorKey, NodeName, PersonId
from gossipchat.base.warnings import Problem
from gossipchat.chat.model.bodies import Emote, Notice, Say, SendableBody, Topic
from gossipchat.chat.model.conversation import Conversation, PublicRoom, parse_room
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.presence_types import SessionsChanged, SessionState
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.node.services.team.enrollment import Enrollment
from gossipchat.chat.node.services.team.invites import InviteManager
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core.events import SendRequest
from gossipchat.chat.protocol.machine import Chat
from gossipchat.chat.room_names import room_name
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.startup import StoredState
from gossipchat.cluster.effects import BatchesArrived, Publish
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.member.async_utils import Unsubscribe, Watchers
from gossipchat.cluster.member.changes import UserEvent
from gossipchat.cluster.member.cluster_keys import ClusterKeys
from gossipchat.cluster.member.health import Health
from gossipchat.cluster.member.members import KnownMembers
from gossipchat.cluster.member.monitoring.status_watch import StatusWatch
from gossipchat.cluster.member.queries import QueryService
from gossipchat.cluster.membership.events import (
    KeysResult,
    Member,
    MemberChanged,
    MemberForgotten,
    QueryReply,
    QueryResult,
    Reachability,
    Status,
)
from gossipchat.cluster.routing.events import Route, RouteKind
from gossipchat.cluster.wire.datagrams import DatagramMessage, SendDatagram
from gossipchat.cluster.wire.keyring import KeyRing, format_key
from gossipchat.server.config.settings import settings_of
from testbed.deferreds import result_of
from testbed.inline import (
    ChatOnlyPeer,
    CompleteLog,
    InlineMember,
    InlineNode,
    InlineReactor,
    InlineStorage,
)
from testbed.team_builder import TeamBuilder

MAX_STORED = 10_000
"""Number of messages and of events that a fake node records for inspection."""

MAX_EVENT_BYTES = 512
EPOCH = 7
RTT_SECONDS = 0.0125

NODES_PER_COLLECTION = 30
"""Discarded nodes keep their files open until they are garbage collected."""

_node_numbers = count(1)
_team_epochs = count(1)

CHAT_CONFIG = ChatConfig(say_rate=0, reply_wait=0, speaker_linger=0)
"""Settings with which every message is sent and shown immediately."""

BODY_TYPES: dict[str, type[Say | Emote | Notice | Topic]] = {
    "say": Say,
    "emote": Emote,
    "notice": Notice,
    "topic": Topic,
}

# Every message is synced to disk, which is much faster on a file system in memory.
_TEMP_DIR = TemporaryDirectory(
    dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None
)
atexit.register(_TEMP_DIR.cleanup)


def identity_of(name: str) -> Ed25519PrivateKey:
    """Derive a node's private key from its name."""
    return Ed25519PrivateKey.from_private_bytes(sha256(name.encode()).digest())


@lru_cache(maxsize=4096)
def key_of(name: str) -> AuthorKey:
    """Derive a node's public key from its name."""
    return AuthorKey(identity_of(name).public_key().public_bytes_raw())


class FakeMember(InlineMember):
    """The simulated members, user events, queries and keys of a ``FakeNode``."""

    members: FakeMembers

    def __init__(self, node: FakeNode, name: str, data_dir: Path) -> None:
        super().__init__(name, data_dir, node.clock)
        self._node = node
        self.members = FakeMembers(node, self)
        self.queries = FakeQueries(node)
        self.cluster_keys = FakeClusterKeys(node)
        self.health = FakeHealth(node)
        self.status_watch = ImmediateStatusWatch(self)
        self.joining = cast(Any, FakeJoining(self.joining.seeds))

    @property
    def address(self) -> Address:
        return self.members.by_name[self.name].address

    def leave(self, would_lose_writes: object = None) -> Deferred[None]:
        self._node.has_left = True
        return succeed(None)


class FakeMembers(KnownMembers):
    def __init__(self, node: FakeNode, member: FakeMember) -> None:
        super().__init__(member)
        self._node = node
        self._member = member
        self.by_name: dict[str, Member] = {member.name: node.make_member(member.name)}
        self.answering: set[str] = set()
        """The members that ack probes. The others are merely listed."""

    def all(self) -> list[Member]:
        return [self.by_name[name] for name in sorted(self.by_name)]

    @property
    def local_tags(self) -> dict[str, str]:
        return self.by_name[self._member.name].tags

    def stats(self) -> dict[str, int]:
        return {"members": len(self.by_name)}

    def lost_peers(self) -> dict[AuthorKey, Member]:
        live = {self._member.key, *(each.key for each in self.live_peers())}
        keyed = {each.key: each for each in self.all() if each.key is not None}
        return {key: each for key, each in keyed.items() if key not in live}

    def live_peers(self) -> Iterator[Member]:
        for each in self.all():
            if each.is_live and each.key not in (None, self._member.key):
                yield each

    def with_key(self, key: AuthorKey) -> Member | None:
        named = [each for each in self.all() if each.key == key]
        return max(named, key=lambda each: each.is_live, default=None)

    def knows_others(self) -> bool:
        return any(name != self._member.name for name in self.by_name)

    def names(self) -> list[NodeName]:
        self._node.member_listings += 1
        return sorted(map(NodeName, self.by_name))

    def named(self, name: str) -> Member | None:
        return self.by_name.get(name)

    def route_to(self, member: Member) -> Route:
        return Route(RouteKind.DIRECT)

    def parent_for(self, member: Member) -> NodeName | None:
        return None

    def changed_ms(self, member: Member) -> int:
        """Interpret ``member.changed_at`` as seconds relative to ``wall_ms``."""
        return self._node.wall_ms + round(member.changed_at * 1000)

    def has_seen_go(self, member: Member) -> bool:
        """Interpret a ``member.changed_at`` of 0 or less as a time of sleep."""
        return member.changed_at > 0

    def has_company(self) -> bool:
        return any(
            each.is_live and each.name != self._member.name for each in self.all()
        )

    def answered_at(self, name: NodeName) -> float:
        return inf if name in self.answering else -inf

    def forget(self, name: str) -> Deferred[None]:
        if name not in self.by_name:
            return fail(RefusedError(f"no member named {name}"))
        if self.by_name[name].status is not Status.DEAD:
            return fail(RefusedError(f"{name} is not dead"))
        forgotten = MemberForgotten(NodeName(name), self.by_name.pop(name))
        self._member.outages.handle([forgotten], self._member.name)
        return succeed(None)

    def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str]
    ) -> Deferred[dict[str, str]]:
        local = self.by_name[self._member.name]
        retained = {key: value for key, value in local.tags.items() if key not in drop}
        self._node.update_member(replace(local, tags={**retained, **put}))
        return succeed(self.by_name[self._member.name].tags)

    def reachability(self) -> Deferred[Reachability]:
        """Report suspect and indirect members as unresponsive, and others as acked."""
        indirect = tuple(each.name for each in self.all() if each.is_indirect)
        alive = self.names_with(Status.ALIVE)
        result = Reachability(
            acked=tuple(name for name in alive if name not in indirect),
            unresponsive=self.names_with(Status.SUSPECT) + indirect,
            indirect=indirect,
        )
        return succeed(result)

    def rtt(self, name: str, other: str | None = None) -> Deferred[float]:
        for member_name in (name, other or self._member.name):
            if member_name not in self.by_name:
                return fail(RefusedError(f"no member named {member_name}"))
        return succeed(RTT_SECONDS)

    def names_with(self, status: Status) -> tuple[NodeName, ...]:
        return tuple(member.name for member in self.all() if member.status is status)


class FakeQueries(QueryService):
    def __init__(self, node: FakeNode) -> None:
        self._node = node
        self._event_watchers = Watchers()

    def send_event(
        self, name: str, payload: bytes, coalesce: bool = True
    ) -> Deferred[UserEvent]:
        if len(name.encode() + payload) > MAX_EVENT_BYTES:
            return fail(RefusedError(f"the event exceeds {MAX_EVENT_BYTES} bytes"))
        return succeed(self._node.receive_event(name, payload))

    def recent_events(self) -> list[UserEvent]:
        return list(self._node.received_events)

    def send_query(
        self,
        name: str,
        payload: bytes,
        timeout: float | None,
        on_reply: Callable[[QueryReply], None],
        names: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
        *,
        acks: bool = True,
        relay_factor: int = 0,
    ) -> Deferred[QueryResult]:
        """Deliver ``replies`` immediately, filtered by name but not by tag."""
        self._node.query_filters.append((tuple(names), dict(tags or {})))
        replies = [
            reply for reply in self._node.replies if not names or reply.sender in names
        ]
        for reply in replies:
            on_reply(reply)
        ack_count = sum(reply.ack for reply in replies)
        return succeed(QueryResult(acks=ack_count, responses=len(replies) - ack_count))


class FakeClusterKeys(ClusterKeys):
    def __init__(self, node: FakeNode) -> None:
        self._node = node

    def request(
        self, operation: str, key: bytes | None = None, *, force: bool = False
    ) -> Deferred[KeysResult]:
        return execute(self._apply_key_operation, operation, key)

    def _apply_key_operation(self, operation: str, key: bytes | None) -> KeysResult:
        if key is not None:
            getattr(self._node.ring, operation)(key)
        return KeysResult(
            primary=format_key(self._node.ring.primary),
            keys={format_key(installed): 1 for installed in self._node.ring.keys},
            members=1,
            answered=1,
            problems={},
        )


class FakeHealth(Health):
    def __init__(self, node: FakeNode) -> None:
        self._node = node

    def status(self) -> Deferred[NodeStatus]:
        member = self._node.member
        names_with = member.members.names_with
        alive = names_with(Status.ALIVE)
        memory = [source() for source in member.memory_sources]
        status = NodeStatus(
            name=member.name,
            id=member.key.hex(),
            frontends=dict(member.frontends),
            checks=dict(member.checks),
            members={status.value: len(names_with(status)) for status in Status},
            unreachable=names_with(Status.DEAD),
            linked=tuple(name for name in alive if name != member.name),
            entries=self._node.stored_messages[-1].n
            if self._node.stored_messages
            else 0,
            storage=StorageStatus(bytes=4096),
            memory={usage.name: MemoryStatus.of(usage) for usage in memory},
            links=len(alive) - 1,
            uptime_s=1.5,
            is_leaving=member.is_leaving,
        )
        return succeed(status.with_warnings(member.warnings.list()))


class ImmediateStatusWatch(StatusWatch):
    def __init__(self, member: FakeMember) -> None:
        super().__init__(member.reactor, member.health.status)
        self._member = member

    def add(
        self,
        watcher: Callable[[NodeStatus], None],
        as_seen: Callable[[NodeStatus], NodeStatus] = lambda status: status,
    ) -> Unsubscribe:
        """Report the status now and whenever a member changes."""

        def report(_: object = None) -> None:
            self._member.health.status().addCallback(as_seen).addCallback(watcher)

        report()
        return self._member.members.watch(report)


class FakeJoining:
    def __init__(self, seeds: object) -> None:
        self.seeds = seeds

    def join_any(self, seeds: Sequence[str]) -> Deferred[int]:
        """Pretend that every seed responds, except for those on port 1."""
        responding = sum(not seed.endswith(":1") for seed in seeds)
        if not responding:
            return fail(RefusedError("no seed responded"))
        return succeed(responding)


class FakeNode(InlineNode):
    """
    A ``ChatNode`` without threads or a network, which responds synchronously.

    Chat, people, accounts and storage are real. Members, user events, queries and
    keys are simulated. The wall time is ``wall_ms``, which changes only when a test
    sets it. Timers, such as the one that updates conversation lists, run when a test
    advances ``clock``.

    Args:
        name: The node's name, from which its key is derived.
        nick: The handle of its owner, or None to leave it at its default.
        reactor: A reactor to use instead of a clock that is advanced by hand.
        config: The chat settings.
        team: The node's team, in which it is the device called ``name``.
    """

    member: FakeMember

    def __init__(
        self,
        name: str = "alice",
        nick: str | None = "alice",
        reactor: IReactorTime | None = None,
        config: ChatConfig = CHAT_CONFIG,
        team: TeamBuilder | None = None,
    ) -> None:
        self._nick = nick
        self._problems: list[Problem] = []
        self._log = CompleteLog()
        self.clock = cast(InlineReactor, reactor or InlineReactor())
        super().__init__(
            FakeMember(self, name, Path(mkdtemp(dir=_TEMP_DIR.name))),
            identity=team.identities[name] if team else identity_of(name),
            config=config,
            roster=team.roster if team else None,
            person=team.person(name) if team else None,
        )
        self.wall_ms = 1_700_000_000_000
        self._cluster: dict[str, FakeNode] = {name: self}
        """This node and those that ``remote`` has connected to it. They share this."""
        self._published: list[Batch] = []
        self._remotes: dict[str, RemotePerson] = {}

        # Attributes that tests use to control the node.
        self.replies: list[QueryReply] = []
        """The replies that every query receives."""
        self.member_listings = 0

        # Attributes that tests inspect.
        self.stored_messages: deque[ChatMessage] = deque(maxlen=MAX_STORED)
        """The messages as they were when they arrived, without later edits."""
        self.received_events: deque[UserEvent] = deque(maxlen=MAX_STORED)
        self.query_filters: deque[tuple[tuple[str, ...], dict[str, str]]] = deque(
            maxlen=99
        )
        """The member names and tag patterns that recent queries were limited to."""
        self.ring = KeyRing([bytes(16)])
        self.restarts = 0
        """The number of times that a real node would have restarted."""
        self.has_left = False

        self._start_chat()
        self.invites = InviteManager(
            self.member, self.revocations, self.people.table.all
        )
        self.enrollment = Enrollment(
            self.member,
            None,
            settings_of(self.member),
            self._count_restart,
            startup_files=lambda needs_ipv6: {},
        )

    def _start_chat(self) -> None:
        if next(_node_numbers) % NODES_PER_COLLECTION == 0:
            gc.collect()
        data_dir = self.member.settings.data
        self._open(data_dir / "messages.db", self._now_ms())
        weakref.finalize(self, _discard, self.database, data_dir)
        # The finalizer holds the database, which therefore must not keep the node
        # alive.
        node = weakref.proxy(self)
        self.database.reader.on_corruption = _ignore
        write_other_files = weakref.WeakMethod(self.database.transactions.before_commit)
        self.database.transactions.before_commit = lambda: _call_if_alive(
            write_other_files
        )
        self.database.scrubber.on_erased = _ignore
        self.database.trimmer.on_news_expired = _ignore
        if self._roster is not None:
            self.database.scrubber.on_erased = lambda erased: node._batches_erased(
                erased
            )
        self.database.trimmer.enforce(RetentionConfig(), on_floor=_ignore)
        self._start()
        self.member.outages.open((), persist_interval=0)
        self.member.outages.start(self.member.members.all())
        self.member.warnings.add_source(self._problems.copy)

    def _make_peer(self, stored: StoredState) -> Any:
        chat = self._make_chat(stored, self._log)
        return ChatOnlyPeer(chat, self._log, self._now_ms, self._transmit)

    def _make_chat(self, stored: StoredState, log: Any) -> Chat:
        chat = super()._make_chat(stored, log)
        if self._nick is not None:
            chat.people.local.name_owner(self._nick)
        return chat

    def _next_epoch(self) -> int:
        """Choose the epoch for a new feed. In a team, no two starts get the same."""
        return next(_team_epochs) if self._roster else EPOCH

    def _now_ms(self) -> int:
        return self.wall_ms

    def _handle_message(self, message: ChatMessage) -> None:
        self.stored_messages.append(message)
        super()._handle_message(message)

    def _transmit(self, effect: Publish | SendDatagram) -> None:
        if isinstance(effect, Publish):
            self._published.append(effect.batch)
        for node in list(self._cluster.values()):
            if isinstance(effect, SendDatagram):
                if node.key == effect.to:
                    node.driver.feed(DatagramMessage(self.key, effect.datagram))
            elif node is not self:
                node.receive_batch(effect.batch)

    def _connect(self, newcomer: FakeNode) -> None:
        """Introduce a node to the others, and exchange everything published so far."""
        others = list(self._cluster.values())
        self._cluster[newcomer.name] = newcomer
        newcomer._cluster = self._cluster
        for other in others:
            for receiver, sender in ((other, newcomer), (newcomer, other)):
                receiver._identify(self.make_member(sender.name))
                for batch in list(sender._published):
                    receiver.receive_batch(batch)

    def _identify(self, member: Member) -> None:
        self.list_member(replace(member, key=key_of(member.name)))

    # --- Helpers for tests ------------------------------------------------------------

    @staticmethod
    def make_member(name: str, status: Status = Status.ALIVE, **tags: str) -> Member:
        """Build a member whose address and key are derived from its name."""
        return Member(
            name=NodeName(name),
            address=Address("127.0.0.1", 1024 + sum(name.encode()) % 60_000),
            status=status,
            incarnation=1,
            key=key_of(name),
            tags=tags,
            rtt=RTT_SECONDS,
        )

    @property
    def watchers(self) -> int:
        """The number of active subscriptions, which should be 0 after cleanup."""
        groups = [
            *self._watching.values(),
            self.member.members._watchers,
            self.member.queries._event_watchers,
            self.member.warnings.followers,
        ]
        # The node itself watches the members for outages and warnings.
        return sum(map(len, groups)) - 2

    @property
    def next_error(self) -> GossipChatError | None:
        """If set, the next message that is sent fails with this error."""
        return self.driver.next_error

    @next_error.setter
    def next_error(self, error: GossipChatError | None) -> None:
        self.driver.next_error = error

    def stop(self) -> None:
        """Simulate a crash by canceling all timers and closing the database."""
        self.driver.stop()
        self.database.close()
        for call in self.clock.getDelayedCalls():
            call.cancel()

    def restart(self) -> None:
        """Crash, and start again from the data directory."""
        self.stop()
        self._start_chat()

    def expire_all(self) -> None:
        """Have retention delete everything that it may, as it would in two days."""
        trimmer = self.database.trimmer
        config = RetentionConfig(max_age=86_400, trim_interval=10**6)
        trimmer.enforce(config, on_floor=_ignore)
        self.wall_ms += 2 * 86_400_000
        trimmer.trim(self.wall_ms, _ignore)

    def remote(self, nick: str, node: str | None = None) -> RemotePerson:
        """
        Return a person on another node, creating the person and the node on first use.

        The first person on a node is its owner, and later ones are its bots. By
        default the node is named after the person. It is not added to ``members``.
        """
        if node is None and nick in self._remotes:
            return self._remotes[nick]
        node_name = node or nick
        if node_name == self.name:
            raise ValueError(f"{node_name} is the name of the local node")
        if node_name not in self._cluster:
            self._connect(FakeNode(node_name, nick))
        home = self._cluster[node_name]
        person = chat_of(home.peer).people.nicks.find_local(nick)
        if person is None:
            person = home.people.create_bot(nick)
        remote = RemotePerson(person.id, home, observer=self)
        self._remotes.setdefault(nick, remote)
        return remote

    def add_user(
        self, nick: str, node: str, *rooms: str, away: str | None = None
    ) -> RemotePerson:
        """Report a remote person as online in exactly the given rooms."""
        person = self.remote(nick, node)
        person.set_presence(*rooms, away=away)
        return person

    def receive_message(
        self, room: str, nick: str, text: str, kind: str = "say"
    ) -> ChatMessage:
        """
        Receive a message from another node. A ``room`` of ``@nick`` makes it direct.
        """
        sender = self.remote(nick)
        conversation: Conversation
        if room.startswith("@"):
            local = (
                chat_of(self.peer).people.nicks.find_local(room[1:])
                or self.owner.person
            )
            conversation = self.view(local.id).names.direct(sender.id)
        else:
            conversation = parse_room(room)
        return sender.send(conversation, BODY_TYPES[kind](text=text))

    def receive_late_message(
        self, room: str, nick: str, text: str, after: ChatMessage
    ) -> ChatMessage:
        """Receive a delayed message that sorts just after an older one."""
        home = self.remote(nick).node
        payload = MessagePayload(body=Say(text=text), room=room_name(room))
        entry = Entry(
            order_key=after.order_key,
            wall_ms=self.wall_ms - 20_000,
            kind=EntryKind.MESSAGE,
            body=msgpack.encode(payload),
        )
        # Equal timestamps are ordered by author and then by epoch.
        if home.key < after.id.author:
            entry = replace(entry, order_key=after.order_key + 1)
        epoch = EPOCH + 1 + len(self._log.feeds_by(home.key))
        self.receive_batch(Author(identity_of(home.name), epoch).compose([entry]))
        return self.stored_messages[-1]

    def receive_batch(self, batch: Batch, *, is_live: bool = False) -> None:
        """Receive another node's batch, as a broadcast or else as backfill."""
        arrived = self._log.add(batch)
        if is_live and isinstance(arrived, BatchesArrived):
            arrived = replace(arrived, live=frozenset([batch.tip]))
        self.driver.feed(arrived)

    def receive_event(self, name: str, payload: bytes = b"") -> UserEvent:
        """Simulate a user event from another member."""
        event = UserEvent(
            ltime=len(self.received_events) + 1,
            name=name,
            payload=payload,
            received_ms=self.wall_ms,
        )
        self.received_events.append(event)
        self.member.queries._event_watchers.notify(event)
        return event

    def update_member(self, member: Member, like: MemberChanged | None = None) -> None:
        """Add or replace a member, with the evidence of a real change if given."""
        previous = self.member.members.by_name.get(member.name)
        change = MemberChanged(member, previous)
        if like is not None:
            change = replace(like, member=member, previous=previous)
        self.member.members.by_name[member.name] = member
        self.member.outages.handle([change], self.name)
        self.member.members._watchers.notify(member)
        self.check_warnings()
        if member.name in self._cluster and member.name != self.name:
            self._identify(member)

    def check_warnings(self) -> None:
        """Give the clients the lines that are due, as a running node does."""
        if self.member.warnings.followers:
            self.member.warnings.problems()
            self.member.warnings.followers.notify(None)

    def wait(self, seconds: int) -> None:
        """Let time pass, and give the clients each line when it is due."""
        for _ in range(seconds):
            self.clock.advance(1)
            self.check_warnings()

    def warn(self, *problems: Problem) -> None:
        """Replace the problems of the previous call, and report the new status."""
        self._problems[:] = problems
        self.update_member(self.member.members.by_name[self.name])

    def _count_restart(self, *, is_alone: bool) -> None:
        self.restarts += 1


class RemotePerson:
    """
    A person on another fake node, whose actions immediately reach the node under test.

    Attributes:
        id: The person's ID.
        node: The node that the person uses.
    """

    def __init__(self, id: PersonId, node: FakeNode, observer: FakeNode) -> None:
        self.id = id
        self.node = node
        self._observer = observer

    @property
    def view(self) -> PersonView:
        """
        The person's ``PersonView``, for editing, deleting and using private rooms.
        """
        self.node.wall_ms = self._observer.wall_ms
        return self.node.view(self.id)

    def send(self, conversation: Conversation, body: SendableBody) -> ChatMessage:
        """
        Send a message body, and return the message as the node under test received it.
        """
        self.node.wall_ms = self._observer.wall_ms
        request = SendRequest(object(), self.id, conversation, body)
        result = result_of(self.node.driver.request(request))
        received = reversed(self._observer.stored_messages)
        # The first node does not get a message that it cannot decrypt.
        sent = self.node.stored_messages[-1]
        return next((message for message in received if message.id == result), sent)

    def rename(self, handle: str, name: str | None = None) -> None:
        self.node.people.rename(self.id, handle=handle, name=name)

    def set_presence(self, *rooms: str, away: str | None = None) -> None:
        """Report this person as online in exactly the given rooms."""
        wanted = [PublicRoom(room_name(room)) for room in rooms]
        for room in self.view.rooms.joined():
            if room not in wanted:
                self.view.sidebar.close(room)
        for room in wanted:
            self.view.sidebar.open(room)
        self._set_sessions([SessionState(away=away)])

    def go_offline(self) -> None:
        self._set_sessions([])

    def _set_sessions(self, sessions: list[SessionState]) -> None:
        self.node.wall_ms = self._observer.wall_ms
        changed = SessionsChanged(person=self.id, sessions=sessions)
        self.node.driver.feed(changed)
        self.node.clock.advance(1)  # Presence is published at a limited rate.


def _ignore(event: object) -> None:
    pass


def _call_if_alive(reference: Callable[[], Callable[[], None] | None]) -> None:
    method = reference()
    if method is not None:
        method()


def _discard(database: InlineStorage, data_dir: Path) -> None:
    database.close()
    shutil.rmtree(data_dir, ignore_errors=True)
