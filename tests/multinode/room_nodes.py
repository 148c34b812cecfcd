"""
Nodes that run chat and replication on real tables, but without a network.

The nodes have no driver. Tests pass batches between them explicitly, and can leave a
write pending or fire the timers one by one, which gives them control of the order.
"""

import os
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import count
from math import inf
from pathlib import Path
from random import Random
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, PersonId, Reference
from gossipchat.chat.model import bodies
from gossipchat.chat.model.conversation import PrivateRoom, Room
from gossipchat.chat.model.entries import AuthorIntroduction, EntryDraft, MessagePayload
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.presence_types import PeopleEdited
from gossipchat.chat.model.room_view import PrivateRoomView, RoomMember
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.room_roster import RoomStatement
from gossipchat.chat.protocol.core.state import ChatTimer
from gossipchat.chat.protocol.delivery.outgoing import MAX_HOLD_AFTER_START
from gossipchat.chat.protocol.devices.handovers import SEND_DELAY
from gossipchat.chat.protocol.machine import HOLD_CHECK_INTERVAL, Chat
from gossipchat.chat.protocol.private_rooms.room_access import RoomAccess
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage import startup
from gossipchat.chat.storage.messages.originals import Keys
from gossipchat.chat.storage.messages.pages import read_history
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.writing import revisions
from gossipchat.chat.storage.writing.batch_writer import rename_feed, write_batches
from gossipchat.chat.storage.writing.facts import write_fact
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.chat.team.identity.statements import PersistPeople
from gossipchat.chat.team.person import AccountId
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster import effects
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author, is_permanent
from gossipchat.cluster.membership.events import Member, MemberForgotten
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import Load, Loaded, Salvaged
from gossipchat.cluster.replication.machine import Replication
from testbed.databases import memory_database
from testbed.member_list import ManualMemberList
from testbed.simulator.encryption import encryption_key_for
from testbed.team_builder import TeamBuilder
from tests.room_statements import entry_of, sign_under
from tests.unit.chat.storage.builders import expire_at

WALL = 1_790_000_000_000
ROOM = PrivateRoom(RoomName("&family"))
CONFIG = ChatConfig(say_rate=0, reply_wait=0, speaker_linger=0)

TICKS = count(1)
"""The source of times, in milliseconds after ``WALL``, and of epochs."""


def signing_key(seed: str) -> Ed25519PrivateKey:
    """Return the key of the node with a handle or seed."""
    return Ed25519PrivateKey.from_private_bytes(seed.encode().ljust(32))


def backdated(draft: EntryDraft) -> Entry:
    """Build an entry that is dated before all honest ones."""
    return Entry(order_key=1, wall_ms=WALL, kind=draft.kind, body=draft.body)


class Node:
    """
    The node of one person.

    Args:
        handle: The owner's handle.
        seed: Determines the node's key. By default, the handle does.
        clock_offset_ms: How far the wall clock is ahead.
        team: The node's team, in which it is the device named ``handle``.
        config: The chat settings.
        is_clock_manual: Whether time passes and timers fire only when the test says so.
            Otherwise, each event takes a millisecond, and short timers fire at once.

    Attributes:
        effects: Every event and effect so far, in order.
        now: The seconds that the test has let pass.
        timers: The time at which each of chat's timers is due, with a manual clock.
        is_disk_full: Whether writes fail.
        failing_requests: The types of background work at which storage fails.
        runs_rereads: Whether rereads are carried out.
        runs_reveals: Whether storage is asked to release held messages.
        key_searches_left: How many more searches for room keys to share get a response.
    """

    def __init__(
        self,
        handle: str,
        seed: str = "",
        clock_offset_ms: int = 0,
        team: TeamBuilder | None = None,
        config: ChatConfig = CONFIG,
        *,
        is_clock_manual: bool = False,
    ) -> None:
        self._is_clock_manual = is_clock_manual
        self._config = config
        self.handle = handle
        self.signing_key = signing_key(seed or handle)
        self.roster = None
        self._person = None
        if team is not None:
            self.signing_key = team.identities[handle]
            self.roster = team.roster
            self._person = team.person(handle)
        self.key = AuthorKey(self.signing_key.public_key().public_bytes_raw())
        self.database = memory_database()
        self.reader = Reader(self.database, Path())
        self.tables = LogTables(self.database, 1, self.key)
        self.effects: list[Any] = []
        self.is_disk_full = False
        self.failing_requests: tuple[type, ...] = ()
        self.now = 0.0
        self._chat_effects: list[events.Effect] = []
        self._pending_writes: list[events.Persist] | None = None
        self.clock_offset_ms = clock_offset_ms
        self.start()

    def __del__(self) -> None:
        self.database.close()

    # --- Running the state machines ---------------------------------------------------

    def start(self, *, continues_feed: bool = True, **stored: Any) -> None:
        """
        Restart as if after a crash, keeping nothing but the database.

        Further arguments replace fields of the ``StoredState`` that is read from it.
        """
        self.runs_rereads = True
        self.runs_reveals = True
        self.runs_judging = True
        self.timers: dict[ChatTimer, float] = {}
        self._effects_at_start = len(self.effects)
        self.key_searches_left = inf
        state = replace(startup.read_state(self.database, WALL, 0), **stored)
        resume = state.local_end if continues_feed else None
        self.author = Author(self.signing_key, next(TICKS), resume=resume)
        self.member_list = ManualMemberList(self.key, self.handle)
        self.replication = Replication(
            self.key,
            ReplicationConfig(push_interval=0),
            Random(1),
            state.feeds,
            self.author,
            roster=self.roster,
            members=self.member_list.view,
        )
        introduction = AuthorIntroduction(name=self.handle)
        self.chat = Chat(
            self.author,
            introduction,
            self._config,
            state,
            os.urandom,
            log=self.replication.log,
            encryption_key=encryption_key_for(self.signing_key),
            roster=self.roster,
            person=self._person,
            members=self.member_list.view,
        )
        keys = Keys(self.chat.people.devices, self.chat.local_devices)
        self.reader.keys = keys
        self.tables.messages.keys = keys
        self.feed(effects.Started())
        if self.roster is not None:
            self.feed(
                *self._validity_reports(self.replication.handle(effects.Started(), 0))
            )

    def end_hold(self) -> None:
        """Let the time pass for which a restarted node holds back automatic entries."""
        self.now += MAX_HOLD_AFTER_START
        self.fire_timers(HOLD_CHECK_INTERVAL)

    def fire_timers(self, delay: float) -> None:
        """Fire the timers that were started with this delay since the last restart."""
        timers = dict.fromkeys(
            each.key
            for each in self.effects[self._effects_at_start :]
            if isinstance(each, effects.StartTimer) and each.delay == delay
        )
        self.feed(*map(effects.TimerFired, timers))

    def follow(self, team: TeamBuilder) -> None:
        """Learn of the latest changes to the team's roster."""
        assert self.roster is not None
        change = RosterChanged(roster=team.roster, previous=self.roster)
        self.roster = change.roster
        self.feed(change, *self.replication.handle(change, 0))

    def _validity_reports(self, replicated: Iterable[Any]) -> list[Any]:
        return [
            each for each in replicated if isinstance(each, effects.ValidEntriesChanged)
        ]

    def feed(self, *first: Any) -> list[events.Effect]:
        """Handle events and everything that they lead to, and return chat's effects."""
        self._chat_effects = []
        waiting = deque(first)
        while waiting:
            item = waiting.popleft()
            self.effects.append(item)
            if type(item) in self.failing_requests:
                waiting.append(events.failure_of(item))
            elif isinstance(item, Member | MemberForgotten):
                waiting += self._carry_out(self.member_list.apply(item))
            else:
                waiting += self._carry_out(item)
        return self._chat_effects

    def advance(self, seconds: float) -> list[events.Effect]:
        """Move a manual clock, fire the timers that are due and return the effects."""
        until = self.now + seconds
        result = []
        while self.timers and min(self.timers.values()) <= until:
            result += self.fire_next_timer()
        self.now = until
        return result

    def fire_next_timer(self) -> list[events.Effect]:
        """Move a manual clock to the next timer, and fire it."""
        key = min(self.timers, key=self.timers.__getitem__)
        self.now = self.timers.pop(key)
        return self.feed(effects.TimerFired(key))

    def _carry_out(self, item: Any) -> Iterable[Any]:
        match item:
            case events.Persist() | events.Reread() | events.Reveal():
                return self._write(item)
            case events.JudgeActions() if not self.runs_judging:
                return []
            case (
                events.ApplyRemoval()
                | events.JudgeActions()
                | events.FindUnsharedKeys()
                | events.OpenMessages()
                | events.ReleaseNews()
            ):
                return [revisions.execute(self.tables, item)]
            case events.FindRoomKeys():
                return self._find_room_keys(item)
            case events.RememberRoom() | PersistPeople():
                write_fact(self.database, item)
            case effects.Rename():
                rename_feed(self.tables, item)
            case (
                Load()
                | effects.Publish()
                | effects.BatchesPersisted()
                | effects.BatchesNotPersisted()
                | Salvaged()
            ):
                # Here, salvaging stands in for the network, so its batches are news.
                replicated = self._replicate(item)
                return [
                    each
                    for each in replicated
                    if not isinstance(each, effects.HistoryFound)
                ]
            case effects.StartTimer():
                return self._start_timer(item)
            case effects.Notify(effects.HandlingFailed(_, exc)):
                raise exc
        return self._pass_to_chat(item) if isinstance(item, events.Event) else []

    def _pass_to_chat(self, event: events.Event) -> Iterable[Any]:
        produced = self.chat.handle(event, self._moment())
        self._chat_effects += produced
        return produced

    def _start_timer(self, timer: effects.StartTimer) -> list[effects.TimerFired]:
        if not self._is_clock_manual:
            is_short = timer.delay in (0, SEND_DELAY)
            return [effects.TimerFired(timer.key)] if is_short else []
        if isinstance(timer.key, ChatTimer):
            self.timers[timer.key] = self.now + timer.delay
        return []

    def _moment(self) -> effects.Moment:
        start_ms = WALL + self.clock_offset_ms
        if self._is_clock_manual:
            return effects.Moment(self.now, start_ms + int(self.now * 1000))
        tick = next(TICKS)
        return effects.Moment(self.now + tick / 1000, start_ms + tick)

    def _write(
        self, request: events.Persist | events.Reread | events.Reveal
    ) -> list[events.Event]:
        if isinstance(request, events.Reveal):
            return (
                [revisions.execute(self.tables, request)] if self.runs_reveals else []
            )
        if isinstance(request, events.Reread):
            return (
                [revisions.execute(self.tables, request)] if self.runs_rereads else []
            )
        if self._pending_writes is not None:
            self._pending_writes.append(request)
            return []
        if self.is_disk_full:
            return [events.PersistFailed(request.number, "the disk is full")]
        return [write_batches(self.tables, request)]

    def _find_room_keys(self, request: events.FindRoomKeys) -> list[events.Event]:
        if self.key_searches_left <= 0:
            return []
        self.key_searches_left -= 1
        return [self.tables.room_keys.find_keys(request)]

    def _replicate(self, item: Any) -> Iterable[Any]:
        match item:
            case Load(link, feed, first, last, max_bytes):
                batches = tuple(self.reader.batches(feed, first, last, max_bytes))
                item = Loaded(link, feed, first, last, batches)
        return self.replication.handle(item, 0)

    def receive(self, batches: Iterable[Batch]) -> None:
        """Receive batches from other nodes, one at a time."""
        for batch in batches:
            self.feed(Salvaged((batch.encoded,)))

    def receive_together(self, *batches: Batch) -> list[events.Effect]:
        """Receive batches as if they were in one frame."""
        return self.feed(Salvaged(tuple(batch.encoded for batch in batches)))

    def begin_writes(
        self, *sources: Batch | events.WriteRequest
    ) -> list[events.Persist]:
        """
        Handle batches or requests one by one, and leave their writes pending.

        Pass each of the returned writes to ``feed`` to carry it out.
        """
        writes: list[events.Persist] = []
        self._pending_writes = writes
        for source in sources:
            if isinstance(source, Batch):
                self.receive([source])
            else:
                self.feed(source)
        self._pending_writes = None
        return writes

    def trim(self) -> None:
        """Let retention delete every batch that it may, then restart the node."""
        expire_at(self.tables, 2 * WALL, max_age=86_400)
        self.tables.row_ids.clear()
        assert all(map(is_permanent, self.batches()))
        self.start()

    # --- People -----------------------------------------------------------------------

    @property
    def owner(self) -> PersonId:
        return self.chat.people.owner

    def person(self, nick: str) -> PersonId:
        return self.chat.people.nicks.resolve(nick).id

    def add_bot(self, handle: str) -> PersonId:
        person = self.chat.people.local.create_bot(
            AccountId(os.urandom(8).hex()), handle
        )
        self.feed(PeopleEdited())
        return person.id

    def remove_account(self, person: PersonId) -> None:
        self.chat.people.local.remove(person)
        self.feed(PeopleEdited())

    def rename(self, person: PersonId, handle: str) -> None:
        self.chat.people.local.rename(person, handle)
        self.feed(PeopleEdited())

    # --- Requests ---------------------------------------------------------------------

    def request(
        self,
        action: str,
        text: str = "",
        room: Room = ROOM,
        sender: PersonId | None = None,
    ) -> events.WriteRequest:
        """Build the request for an action such as ``kick``, by default the owner's."""
        id = object()
        sender = sender or self.owner
        private_room = PrivateRoom(room.name)
        match action:
            case "found":
                return events.CreateRoomRequest(id, sender, room.name)
            case "join":
                return events.JoinRoomRequest(id, sender, private_room)
            case "leave":
                return events.LeaveRoomRequest(id, sender, private_room)
        return events.SendRequest(id, sender, room, self._body(action, text, room))

    def _body(self, action: str, text: str, room: Room) -> bodies.SendableBody:
        nick, _, rest = text.partition(" ")
        match action:
            case "say":
                return bodies.Say(text=text)
            case "topic":
                return bodies.Topic(text=text)
            case "promote" | "demote":
                return bodies.RoleChange(
                    person=self.person(nick), is_admin=action == "promote"
                )
            case "restrict" | "unrestrict":
                return bodies.Restrict(is_restricted=action == "restrict")
            case "invite" if not isinstance(room, PrivateRoom):
                return bodies.Addition(person=self.person(nick))
            case "invite":
                return bodies.Invitation(
                    person=self.person(nick), shares_history=rest == "history"
                )
            case "kick":
                return bodies.Kick(person=self.person(nick), reason=rest)
            case "hide" | "unhide":
                (message,) = self.reader.select("text = :text", 1, text=text)
                action_type = bodies.Hide if action == "hide" else bodies.Unhide
                return action_type(target=Reference(message.id, message.order_key))
            case "archive" | "restore":
                return bodies.Archive(is_archived=action == "archive")
        raise ValueError(f"unknown action {action!r}")

    def perform(
        self,
        action: str,
        text: str = "",
        room: Room = ROOM,
        sender: PersonId | None = None,
    ) -> None:
        """Carry out an action, or raise RefusedError if it is rejected."""
        request = self.request(action, text, room, sender)
        start = len(self.effects)
        self.feed(request)
        (response,) = (
            effect
            for effect in self.effects[start:]
            if isinstance(effect, effects.RequestCompleted | effects.RequestRejected)
            and effect.request_id is request.request_id
        )
        if isinstance(response, effects.RequestRejected):
            raise RefusedError(response.reason)

    # --- What a modified node could write ---------------------------------------------

    def forge(self, *drafts: EntryDraft) -> Batch:
        """Sign a backdated batch, without storing it."""
        return self.author.compose(list(map(backdated, drafts)))

    def statement(
        self,
        about: "Node",
        role: TeamRank | None,
        room: PrivateRoom = ROOM,
        **fields: Any,
    ) -> RoomStatement:
        """
        Sign a statement that changes the role of another node's owner in a room.

        Permissions are not checked, so tests can sign changes that this node's owner is
        not allowed to make. A role of None means a removal.
        """
        roster = self.access.known(room).roster
        holder = fields.pop("holder", roster.local_grants[self.owner])
        decision = roster.decisions.get(about.owner)
        grant_fields = fields.pop("grant_fields", {})
        if decision is not None:
            in_force = roster.roster.in_force[about.owner]
            grant_fields.setdefault("replaces", tuple(each.id for each in in_force))
            if role is None:
                fields.setdefault("invitation", decision.invitation)
        return sign_under(
            self.signing_key,
            holder,
            about.key,
            role,
            person=about.owner,
            grant_fields=grant_fields,
            **fields,
        )

    def change(self, about: "Node", role: TeamRank | None, **fields: Any) -> EntryDraft:
        """Sign a role change without permission checks, and wrap it in a log entry."""
        return entry_of(self.statement(about, role, **fields))

    def encrypted(self, text: str, action: str = "say") -> list[EntryDraft]:
        """Encrypt a message for ``ROOM``, preceded by a new key if one is needed."""
        payload = MessagePayload(
            body=self._body(action, text, ROOM), person=self.chat.people.local.linked_to
        )
        id = self.author.feed.entry(self.author.next_seq)
        keys = self.chat.sender_keys
        return keys.encrypt(ROOM, self.owner, msgpack.encode(payload), id)

    # --- What the node knows ----------------------------------------------------------

    @property
    def access(self) -> RoomAccess:
        return self.chat.room_access

    def batches(self) -> list[Batch]:
        rows = self.database.execute("SELECT encoded FROM batches ORDER BY n")
        return [Batch.parse(encoded) for (encoded,) in rows]

    def messages(
        self, kind: bodies.MessageKind, room: Room = ROOM
    ) -> list[ChatMessage]:
        return read_history(
            self.reader,
            room,
            after=None,
            before=None,
            limit=5000,
            from_oldest=False,
            kinds=[kind],
        )

    def texts(self, room: Room = ROOM) -> list[str]:
        return [message.text for message in self.messages(bodies.MessageKind.SAY, room)]

    @property
    def delivered(self) -> list[ChatMessage]:
        """The messages that were delivered to clients, in order."""
        return [
            message
            for effect in self.effects
            if isinstance(effect, events.Deliver)
            for message in effect.messages
        ]

    def delivered_texts(self) -> list[str]:
        said = (each for each in self.delivered if isinstance(each.body, bodies.Say))
        return [message.text for message in said]

    def view(self) -> PrivateRoomView:
        view = self.access.view(ROOM, self.owner)
        assert view is not None
        return view

    def nicks(self, members: Iterable[RoomMember]) -> str:
        """Return the nicks of some members, sorted and separated by spaces."""
        people = (self.chat.people.get(member.person) for member in members)
        return " ".join(sorted(person.nick for person in people))

    def members(self) -> str:
        return self.nicks(self.view().members)


def sync(*nodes: Node) -> None:
    """Exchange all batches, including those that the nodes write in response."""
    for _ in range(2):
        batches = dict.fromkeys(batch for node in nodes for batch in node.batches())
        for node in nodes:
            node.receive(batches)


def play(script: str, *nodes: Node, room: Room = ROOM) -> None:
    """
    Run steps such as ``ann kick bob``, which are separated by semicolons.

    A step starts with a person's current handle, or a team device's name. The step
    ``sync`` exchanges all batches, and ``ann rename anna`` changes a handle.
    """
    for step in filter(None, script.split("; ")):
        if step == "sync":
            sync(*nodes)
            continue
        handle, _, command = step.partition(" ")
        action, _, text = command.partition(" ")
        node, person = _find_local(handle, nodes)
        if action == "rename":
            node.rename(person, text)
        else:
            node.perform(action, text, room, sender=person)


def _find_local(handle: str, nodes: Sequence[Node]) -> tuple[Node, PersonId]:
    for node in nodes:
        if node.roster is not None and node.handle == handle:
            return node, node.owner
    for node in nodes:
        person = node.chat.people.nicks.find_local(handle)
        if person is not None:
            return node, person.id
    raise LookupError(f"none of the nodes has a person named {handle}")
