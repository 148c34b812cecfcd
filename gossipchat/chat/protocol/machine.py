"""
The chat state machine. Every message is persisted before it is shown.

``Chat.handle`` returns the effects of each event. A local message is signed
(``outgoing``) and persisted, and only then acknowledged and published. A remote message
is decoded (``incoming``), persisted, and then shown.

``presence`` tracks who is online, ``receipts`` tracks which nodes have a message,
and ``private_rooms`` tracks who can read each private room. Their shared state is in
``state``.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, get_args

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace

from gossipchat.base.errors import (
    GossipChatError,
    RateLimitError,
    RefusedError,
    StorageError,
    UsageError,
)
from gossipchat.base.memory import MemoryUsage
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.model.authority import is_shown_on_arrival
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.entries import (
    AuthorIntroduction,
    EntryDraft,
    EntryKind,
    revoked_in,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.presence_types import PeopleEdited, SessionsChanged
from gossipchat.chat.model.rules import Rules
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.deletions import blank_erased, erasable_devices
from gossipchat.chat.protocol.core.encryption import NodeCipher
from gossipchat.chat.protocol.core.events import Deliver, Effect, Persist, StoredBatch
from gossipchat.chat.protocol.core.local_devices import LocalDevice
from gossipchat.chat.protocol.core.shared_items import read_room_keys
from gossipchat.chat.protocol.core.state import ChatState, ChatTimer, LogView
from gossipchat.chat.protocol.delivery import incoming
from gossipchat.chat.protocol.delivery.copies import Copies
from gossipchat.chat.protocol.delivery.judging import Judging
from gossipchat.chat.protocol.delivery.moderation import Moderation
from gossipchat.chat.protocol.delivery.news import NewsDelivery
from gossipchat.chat.protocol.delivery.outgoing import LocalFeed
from gossipchat.chat.protocol.delivery.receipts import MAX_TALLIES, Receipts
from gossipchat.chat.protocol.delivery.reply_wait import BACKFILL_WAIT, ReplyWait
from gossipchat.chat.protocol.delivery.typing_hints import TypingHints
from gossipchat.chat.protocol.devices.discarding import Discarding
from gossipchat.chat.protocol.devices.erasing import Erasing
from gossipchat.chat.protocol.devices.linked import LinkedDevices
from gossipchat.chat.protocol.presence.names import Names
from gossipchat.chat.protocol.presence.tracker import PresenceTable
from gossipchat.chat.protocol.private_rooms.known_room import KnownRoom
from gossipchat.chat.protocol.private_rooms.room_access import RoomAccess
from gossipchat.chat.protocol.private_rooms.room_actions import RoomActions
from gossipchat.chat.protocol.private_rooms.room_sharing import RoomSharing
from gossipchat.chat.protocol.private_rooms.room_signer import RoomSigner
from gossipchat.chat.protocol.private_rooms.room_upkeep import RoomUpkeep
from gossipchat.chat.protocol.private_rooms.sender_keys import SenderKeys
from gossipchat.chat.protocol.private_rooms.tracker import PrivateRooms
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.encryption_keys import Seal, SignedEncryptionKey, seal
from gossipchat.chat.team.identity.hosted import HostedKeys
from gossipchat.chat.team.person import PersonChanged
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.cluster import effects
from gossipchat.cluster.effects import Moment, Notify, RequestRejected
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Author, Segment, is_permanent
from gossipchat.cluster.membership.events import NameChanged
from gossipchat.cluster.membership.member_list import MemberList, MembersChanged
from gossipchat.cluster.wire.datagrams import DatagramMessage, TypingDatagram

UNTRACKED_KINDS = (
    EntryKind.INTRODUCTION,
    EntryKind.PERSON,
    EntryKind.HANDOVER,
    EntryKind.FILE,
)
"""Entries whose delivery no user sees. Receipts for them would have every member send a
datagram to each one that joins."""

RECENT_MS = 30_000
"""Messages older than this are acknowledged only if their author asks for a receipt."""

HOLD_CHECK_INTERVAL = 0.25
"""Seconds between checks whether the automatic entries of a start can be signed."""

MIN_REVEAL_DELAY = 1.0
"""Minimum seconds between checks whether the wait for held replies is over."""

MAX_WRITE_BYTES = 256 * 1024
"""Maximum total size of the batches in one ``Persist`` request."""

MAX_WRITE_ENTRIES = 512
"""Maximum number of entries in one ``Persist`` request, which storage writes in one
transaction."""

REREAD_RETRY_DELAY = 5.0
"""Seconds before a reread or the check of a room is retried after a disk error."""

REVEAL_RETRY_DELAY = 5.0
"""Seconds before a ``Reveal`` is retried after a disk error."""

PRIVATE_ROOM_KINDS = (
    EntryKind.ROOM_MESSAGE,
    EntryKind.ROOM_CHANGE,
    EntryKind.ROOM_KEY,
    EntryKind.ROOM_SNAPSHOT,
    EntryKind.ROOM_HISTORY,
)

Handler = Callable[[Any], list[Effect]]


class Chat:
    """
    The sans-I/O state machine for rooms, direct messages, presence and receipts.

    ``random_bytes`` returns the given number of cryptographically random bytes, for
    keys and nonces. ``encryption_key`` is this device's private encryption key, and
    ``seal`` encrypts to other devices' keys. ``hosted`` has the keys of the devices
    that this node hosts. Without ``has_person``, the node announces no owner, so that a
    program does not stay in everyone's list of people. The other arguments are
    described in ``ChatState``.
    """

    EVENTS = events.Event
    """The events that ``Peer`` passes to this state machine."""

    def __init__(
        self,
        author: Author,
        introduction: AuthorIntroduction,
        config: ChatConfig,
        stored: events.StoredChat,
        random_bytes: Callable[[int], bytes],
        *,
        log: LogView,
        members: MemberList,
        encryption_key: X25519PrivateKey,
        roster: TeamRoster | None = None,
        person: PersonId | None = None,
        seal: Seal = seal,
        hosted: Iterable[HostedKeys] = (),
        has_person: bool = True,
    ) -> None:
        state = ChatState(
            author,
            introduction,
            config,
            stored,
            log,
            members=members,
            cipher=NodeCipher(author.feed.author, encryption_key, random_bytes, seal),
            roster=roster,
            person=person,
            encryption_key=SignedEncryptionKey.sign(author.signing_key, encryption_key),
        )
        self._state = state
        self._log = log
        self._has_person = has_person
        self.people = state.people
        self.local_devices = state.devices
        self.discarded = state.discarded
        self.presence = PresenceTable(state)
        self.linked = LinkedDevices(
            state, stored, self._append_entries, self._has_sent_room_keys
        )
        self.handovers = self.linked.of(self.people.owner)
        """The handovers of this node's own device."""
        self._removed_at_start: list[LocalDevice] = []
        for keys in hosted:
            self.linked.add_hosted(keys)
            # A person can have a new device before the old one has been erased.
            self._removed_at_start += self.linked.drop_removed()
        self._erasing = Erasing(state, self._settled_rooms)
        self.private_rooms = PrivateRooms(state, stored, self._handle_room_checked)
        self._room_sharing = RoomSharing(
            state, self.private_rooms, self.linked, self._append_entries
        )
        self.room_access = RoomAccess(state, self.private_rooms)
        self.sender_keys = SenderKeys(state, self.room_access)
        self._room_signer = RoomSigner(state)
        self._room_upkeep = RoomUpkeep(state, self.room_access, self._room_signer)
        self.room_actions = RoomActions(
            state,
            self.private_rooms,
            self.room_access,
            self.sender_keys,
            self._room_signer,
        )
        self.moderation = Moderation(state, self.room_access)
        self._reply_wait = ReplyWait(state)
        self.receipts = Receipts(
            state,
            self._persisted_range,
            self.room_access.member_nodes,
            self._reply_wait,
            Copies(state, stored.counters),
        )
        self._typing = TypingHints(
            state,
            presence=self.presence,
            moderation=self.moderation,
            rooms=self.private_rooms,
            access=self.room_access,
        )
        self._local_feed = LocalFeed(
            state, self.room_access, self.room_actions, self.sender_keys, self.linked
        )
        self._names = Names(state, self._append_entries)
        self._decoder = incoming.BatchDecoder(state, self.private_rooms)
        self.news = NewsDelivery(state, stored)
        self._has_due_messages = stored.has_due_messages
        """Whether any restored messages or released replies wait for a ``Reveal``."""
        self._is_revealing = False
        """Whether a ``Reveal`` is in progress, or is waiting to be retried."""
        self._had_held_replies = stored.has_held_replies
        self._has_started = False
        self._pending_writes: dict[int, Persist] = {}
        """The writes in progress, by number."""
        self._next_write_number = 1
        self._judging = Judging(state, has_due_actions=stored.has_due_actions)
        self._discarding = Discarding(
            state, self._discarded_entries_changed, stored.restricted_devices
        )
        self._handlers = self._build_handlers()

    def handle(self, event: events.Event, moment: Moment) -> list[Effect]:
        """Handle one event and return its effects."""
        self._state.now = moment.now
        self._state.wall_ms = moment.wall_ms
        self._state.clock.advance(moment.now, moment.wall_ms)
        result = self._handlers[type(event)](event)
        # Many events change the table of people, and so do frontends between events.
        # Membership reports before ``Started`` arrives, which would repeat the names.
        if self.people.has_changes and self._has_started:
            return [*result, *self._flush_people()]
        return result

    @property
    def rules(self) -> Rules:
        """The current rules of all rooms."""
        return self._state.rules

    def is_discarded(self, entry: EntryId) -> bool:
        """
        Return whether the removal of its device has discarded an entry.
        """
        return self._state.discarded.has_entry(entry)

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the usage of each of chat's tables."""
        return [
            self.people.records.memory_usage(),
            *self.private_rooms.memory_usage(),
        ]

    def _build_handlers(self) -> dict[type, Handler]:
        return {
            # From local people and programs
            events.SendRequest: self._handle_send,
            events.BroadcastRequest: self._handle_write_request,
            events.BorrowFeed: self._lend_feed,
            events.BroadcastsAppended: self._handle_appended,
            events.ReturnFeed: self._take_back_feed,
            events.RevokeRequest: self._handle_write_request,
            **dict.fromkeys(get_args(events.RoomRequest), self._handle_write_request),
            SessionsChanged: self.presence.handle_sessions_changed,
            PeopleEdited: lambda _: [],  # ``handle`` publishes the changes.
            events.ReceiptRequest: self.receipts.handle_request,
            events.AskForReceipts: lambda _: self.receipts.ask_for_copies(),
            events.ReportExpired: lambda _: self.news.report_expired(),
            events.LossReported: lambda _: [
                *self.receipts.copies.record_reported_loss()
            ],
            events.AcceptLoss: lambda _: [*self.receipts.copies.accept_loss()],
            events.SharePreferences: self.linked.set_preferences,
            events.LocalTyping: self._typing.handle_local,
            events.LocalInput: self._typing.handle_input,
            # From the node
            effects.Started: self._handle_started,
            effects.LeaveRequest: self._handle_leave,
            effects.TimerFired: self._handle_timer,
            RosterChanged: self._handle_roster_changed,
            events.AddHostedDevice: self._handle_hosted_device_added,
            # From storage
            events.Persisted: self._handle_persisted,
            events.PersistFailed: self._handle_persist_failed,
            events.Revealed: self._handle_revealed,
            events.NewsReleased: self.news.handle_released,
            events.NewsExpired: self.news.handle_expired,
            events.RemovalApplied: self._handle_removal_applied,
            events.ActionsJudged: self._handle_actions_judged,
            events.RereadDone: self._handle_reread_done,
            events.RoomKeysFound: self._handle_room_keys_found,
            events.UnsharedKeysFound: self.linked.handle_keys_found,
            events.PrivateDataErased: self._erasing.handle_erased,
            events.MessagesOpened: self._handle_messages_opened,
            # From membership and replication
            MembersChanged: self._handle_members_changed,
            effects.BatchesArrived: self._handle_batches,
            effects.HistoryFound: self.news.handle_history,
            effects.ExpiredElsewhere: self.news.handle_expired_elsewhere,
            effects.FloorLearned: self.news.handle_floor_learned,
            effects.RegisterChanged: self._handle_register_changed,
            effects.Rename: self._handle_rename,
            effects.ValidEntriesChanged: self._discarding.handle_report,
            DatagramMessage: self._handle_datagram,
        }

    # --- The node and other members ---------------------------------------------------

    def _handle_started(self, _: effects.Started) -> list[Effect]:
        self._has_started = True
        self._local_feed.start()
        self.receipts.start()
        if self._had_held_replies:
            self._reply_wait.extend(BACKFILL_WAIT)
        return [
            # The names come first, so that they are signed with the introduction.
            *(self._names.start() if self._has_person else ()),
            *self._flush_people(),
            *self._sign(),
            *self._discarding.start(),
            *self._judging.start(),
            *self.news.start(),
            *self._reveal(),
            *self._erase(self._removed_at_start),
            *self._continue_room_changes(),
            *self.linked.start(),
        ]

    def _handle_leave(self, _: effects.LeaveRequest) -> list[Effect]:
        return self.presence.log_all_out()

    def _handle_timer(self, fired: effects.TimerFired) -> list[Effect]:
        timer = fired.key
        if not isinstance(timer, ChatTimer):
            return []
        self._state.timers.discard(timer)
        return timer.callback(*timer.args)

    def _handle_roster_changed(self, change: RosterChanged) -> list[Effect]:
        self.people.follow(change.roster)
        self._discarding.follow(change.roster)
        self.receipts.forget_removed()
        self.private_rooms.handle_roster_changed()
        return [
            *self.linked.handle_roster_changed(),
            *self._erase(self.linked.drop_removed()),
            *self._room_sharing.handle_roster_changed(),
            *self._judging.follow(change.roster),
            *self._continue_room_changes(),
        ]

    def _handle_members_changed(self, report: MembersChanged) -> list[Effect]:
        for change in report.changes:
            if isinstance(change, NameChanged):
                self.people.devices.set_name(self._state.local_key, change.name)
        for node in report.nodes:
            if node.member is not None and node.member.has_log:
                self.people.devices.set_name(node.key, node.member.name)
        follow_up = self.receipts.handle_members(report.nodes)
        return follow_up + self.presence.handle_members(report)

    def _handle_datagram(self, received: DatagramMessage) -> list[Effect]:
        if isinstance(received.datagram, TypingDatagram):
            return self._typing.handle_datagram(received.sender, received.datagram)
        return self.receipts.handle_datagram(received)

    def _handle_register_changed(self, change: effects.RegisterChanged) -> list[Effect]:
        return self.presence.handle_register(change.feed, change.batch)

    def _handle_rename(self, rename: effects.Rename) -> list[Effect]:
        self._discarding.handle_rename(rename.old.author)
        return self._judging.judge_due()

    def _flush_people(self) -> list[Effect]:
        """
        Persist, publish and report the pending changes to the table of people.

        If a local account has been removed, it also leaves its private rooms.
        """
        result = self._names.flush()
        if any(map(self._is_local_removal, result)):
            self.private_rooms.handle_account_removed()
            result += self._continue_room_changes()
        return result

    def _is_local_removal(self, effect: Effect) -> bool:
        match effect:
            case Notify(PersonChanged(person)):
                return person.is_removed and self._state.local_key in person.devices
        return False

    # --- Local messages ---------------------------------------------------------------

    def _handle_send(self, request: events.SendRequest) -> list[Effect]:
        try:
            self.moderation.authorize(request)
            self._local_feed.enqueue(self.moderation.complete(request))
        except (RefusedError, UsageError) as exc:
            return [_rejection(request, exc)]
        if isinstance(request.conversation, PrivateRoom):
            # Do not publish the sender's name or presence. Both are public, and would
            # reveal who wrote to the private room.
            return self._sign()
        device = self._state.devices.writer_for(request.sender)
        self._local_feed.enqueue_entries(
            self._names.repeat_for(request.sender), device.key
        )
        listed = self.presence.record_speaker(request.sender)
        return [*self._sign(), *listed]

    def _append_entries(
        self, drafts: Iterable[EntryDraft], device: AuthorKey
    ) -> list[Effect]:
        self._local_feed.enqueue_entries(drafts, device)
        return self._sign()

    def _handle_write_request(self, request: events.WriteRequest) -> list[Effect]:
        try:
            self._local_feed.enqueue(request)
        except (RefusedError, UsageError) as exc:
            return [_rejection(request, exc)]
        return self._sign()

    def _sign(self) -> list[Effect]:
        """Sign and persist the queued entries, now or when ``LocalFeed`` is ready."""
        if self._local_feed.is_holding_back():
            return self._state.call_later(HOLD_CHECK_INTERVAL, self._sign_held_entries)
        wait = self._local_feed.signing_delay()
        if wait:
            return self._state.call_later(wait, self._sign)
        stored, rejections = self._local_feed.sign()
        if stored is None:
            return [*rejections]
        if stored.records:
            stored = replace(stored, records=self.private_rooms.receive(stored.records))
        stored = self._with_sent_room_keys(self.linked.with_local_items(stored))
        return [*self._write([stored], is_local=True), *rejections]

    def _sign_held_entries(self) -> list[Effect]:
        """Sign again, on a timer of its own so that a request need not wait for it."""
        return self._sign()

    def _with_sent_room_keys(self, stored: StoredBatch) -> StoredBatch:
        """Annotate a local batch with the room keys that it sends to local devices."""
        author = stored.batch.feed.author
        sent = tuple(
            shared
            for entry in stored.batch.entries()
            if entry.kind == EntryKind.ROOM_HISTORY
            for shared in read_room_keys(
                self.people, self._state.devices, author, entry
            )
        )
        return replace(stored, room_keys=sent) if sent else stored

    def _finish_local_write(self, write: Persist, shown: list[Effect]) -> list[Effect]:
        """Publish a persisted batch, complete its requests and sign the next batch."""
        (stored,) = write.batches
        result: list[Effect] = [effects.Publish(stored.batch)]
        result += self._judging.report_changes(stored.messages)
        result += self._local_feed.handle_write_done(stored.batch)
        result += shown
        # A hosted device may have been removed during the write.
        last_id = stored.batch.feed.entry(stored.batch.last)
        result += self._discard_stragglers([last_id])
        result += self._sign()
        if len(stored.broadcasts) == stored.batch.count:
            result += self.receipts.track_broadcasts(last_id)
        else:
            last_entries = list(_last_entry_by_audience(stored).items())
            for room, id in last_entries[-MAX_TALLIES:]:
                result += self.receipts.track(id, room)
        if stored.messages or stored.broadcasts:
            result += self.receipts.expect_copies()
        return result

    def _lend_feed(self, request: events.BorrowFeed) -> list[Effect]:
        # A person's messages must not wait for the end of a lease.
        lease = None if self._has_person else self._local_feed.lend()
        return [effects.RequestCompleted(request.request_id, lease)]

    def _handle_appended(self, appended: events.BroadcastsAppended) -> list[Effect]:
        *preceding, last = appended.batches
        self._local_feed.handle_appended(last)
        return [
            effects.Publish(last, preceding=tuple(preceding)),
            *self.news.handle_stored(appended.news),
            *self.receipts.track_broadcasts(last.feed.entry(last.last)),
            *self.receipts.expect_copies(),
        ]

    def _take_back_feed(self, _: events.ReturnFeed) -> list[Effect]:
        self._local_feed.take_back()
        return self._sign()

    # --- Remote messages --------------------------------------------------------------

    def _handle_batches(self, arrived: effects.BatchesArrived) -> list[Effect]:
        state = self._state
        result: list[Effect] = []
        arrivals = []
        for batch in arrived.batches:
            try:
                if ids := revoked_in(batch):
                    found = events.RevocationsFound(batch.feed.author, tuple(ids))
                    result.append(Notify(found))
                is_live = batch.tip in arrived.live
                arrival = incoming.receive_batch(
                    state, self.private_rooms, batch, is_live=is_live
                )
            except Exception as exc:  # A bug must not affect the other batches.
                result.append(Notify(effects.HandlingFailed(batch, exc)))
            else:
                arrivals.append(arrival)
        if self.private_rooms.by_name:
            for arrival in arrivals:
                result += self.private_rooms.keys.request_missing(arrival.batch)
        self._decoder.add(arrivals)
        if not state.is_scheduled(self._continue_decoding):
            result += self._decode()
        return result

    def _decode(self) -> list[Effect]:
        """Decode as much as fits in this turn, and persist the finished batches."""
        finished, failures = self._decoder.step()
        result: list[Effect] = [Notify(failure) for failure in failures]
        for group in _group_for_writing(map(self._with_current_feed, finished)):
            result += self._write(group, is_local=False)
        if not self._decoder.is_idle:
            result += self._state.call_later(0, self._continue_decoding)
        return result

    def _continue_decoding(self) -> list[Effect]:
        return self._decode() + self._reread()

    def _with_current_feed(self, stored: StoredBatch) -> StoredBatch:
        """Update a batch's feed ID, which changes if the feed has forked meanwhile."""
        batch = self._log.with_current_feed(stored.batch)
        return stored if batch is stored.batch else replace(stored, batch=batch)

    def _finish_remote_write(self, write: Persist, shown: list[Effect]) -> list[Effect]:
        """Acknowledge and show persisted batches."""
        feeds = dict.fromkeys(
            stored.batch.feed
            for stored in write.batches
            if _deserves_receipt(stored.batch, write.arrived_ms)
        )
        receipts = self.receipts.handle_persisted(feeds)

        result: list[Effect] = [effects.BatchesPersisted(_batches_of(write))]
        result += shown
        if self.people.roster is not None:
            batches = map(self._log.with_current_feed, _batches_of(write))
            result += self._discard_stragglers(
                each.feed.entry(each.last) for each in batches
            )
        return [*result, *self._reveal(), *receipts]

    # --- Entries of devices that have left a team's roster ----------------------------

    def _discarded_entries_changed(self, device: AuthorKey) -> list[Effect]:
        """
        Update private rooms and actions after a device's valid entries have changed.
        """
        self.private_rooms.handle_discarded_entries_changed(device)
        return self._judging.judge_device(device) + self._continue_room_changes()

    def _handle_removal_applied(self, applied: events.RemovalApplied) -> list[Effect]:
        if not applied.failed:
            self._has_due_messages = applied.has_due_messages
        return self._discarding.handle_applied(applied) + self._reveal()

    def _discard_stragglers(self, written: Iterable[EntryId]) -> list[Effect]:
        """
        Discard newly written entries that a removal had already invalidated.

        Such an entry was stored or decrypted only after the device left the team.
        """
        devices = dict.fromkeys(id.author for id in written if self.is_discarded(id))
        return [effect for key in devices for effect in self._discarding.recheck(key)]

    # --- Private rooms ----------------------------------------------------------------

    def _continue_room_changes(self) -> list[Effect]:
        """Check the private rooms that have changed, and act on the results."""
        state = self._state
        rooms = self.private_rooms
        try:
            result = rooms.continue_checks()
        except StorageError:
            return state.call_later(REREAD_RETRY_DELAY, self._retry_room_changes)
        if rooms.can_continue:
            result += state.call_later(0, self._continue_room_changes)
        return [*result, *self._sign(), *self._reread()]

    def _retry_room_changes(self) -> list[Effect]:
        return self._continue_room_changes()

    def _handle_room_checked(self, room: KnownRoom) -> list[Effect]:
        for draft, device in self._room_upkeep.changes_for(room):
            self._local_feed.enqueue_entries([draft], device)
        return self._room_sharing.check(room)

    def _handle_room_keys_found(self, found: events.RoomKeysFound) -> list[Effect]:
        return self._room_sharing.handle_keys_found(found) + self._reread()

    def _reread(self) -> list[Effect]:
        """Ask storage to save the checks of private rooms and decrypt messages."""
        # An entry may have been decoded before its sender's removal. A reread that
        # started before the entry is written would miss it.
        if self._decoder.has_decoded_entries or self._state.is_scheduled(self._reread):
            return []
        is_idle = self._local_feed.is_idle and self._room_sharing.is_idle
        request = self.private_rooms.next_reread(is_idle=is_idle)
        return [] if request is None else [request]

    def _handle_reread_done(self, done: events.RereadDone) -> list[Effect]:
        self.private_rooms.handle_reread_done(done)
        if done.failed:
            return self._state.call_later(REREAD_RETRY_DELAY, self._reread)
        if done.messages:
            self.rules.clear()  # The change that archived a room may now be void.
        shown = self._redeliver(done.messages)
        if done.has_due_actions:
            shown += self._judging.judge_due()
        self._has_due_messages |= done.has_due_messages
        if done.has_held_replies:
            self._reply_wait.extend()
        return [*shown, *self._reveal(), *self._continue_room_changes()]

    # --- Linked devices ---------------------------------------------------------------

    def _apply_handovers(self, write: Persist, done: events.Persisted) -> list[Effect]:
        """
        Apply the keys and preferences that linked devices shared in a persisted write.
        """
        if self.people.roster is None:
            return []
        return self.linked.handle_persisted(write, done)

    def _has_sent_room_keys(self) -> bool:
        return self._room_sharing.is_idle

    def _handle_messages_opened(self, opened: events.MessagesOpened) -> list[Effect]:
        self._has_due_messages |= opened.has_due_messages
        if opened.has_held_replies:
            self._reply_wait.extend()
        return [
            *self._redeliver(opened.messages),
            *self._reveal(),
            *self.linked.handle_messages_opened(opened),
        ]

    def _with_erasable_devices(self, stored: StoredBatch) -> StoredBatch:
        devices = erasable_devices(self.people, stored.batch)
        return stored if devices is None else replace(stored, may_erase=devices)

    # --- Hosted devices ---------------------------------------------------------------

    def _handle_hosted_device_added(
        self, added: events.AddHostedDevice
    ) -> list[Effect]:
        self.linked.add_hosted(added.keys)
        return []

    def _erase(self, removed: list[LocalDevice]) -> list[Effect]:
        """Erase what this node knew for hosted devices that have been removed."""
        if not removed:
            return []
        self.private_rooms.handle_hosted_devices_removed()
        for device in removed:
            self.sender_keys.forget_keys_of(device.person)
        effects = self._erasing.add(removed)
        removed.clear()
        return effects

    def _settled_rooms(self) -> dict[RoomName, bytes] | None:
        rooms = self.private_rooms
        if rooms.is_checking or self._decoder.has_decoded_entries:
            return None
        return {name: summary.id for name, summary in rooms.by_name.items()}

    # --- Persistence ------------------------------------------------------------------

    def _write(self, batches: Sequence[StoredBatch], *, is_local: bool) -> list[Effect]:
        discarded_parents: frozenset[EntryId] = frozenset()
        if self.people.roster is not None:
            batches = [self._with_erasable_devices(stored) for stored in batches]
            is_discarded = self._state.discarded.will_never_arrive
            discarded_parents = frozenset(filter(is_discarded, _parents_in(batches)))
        write = Persist(
            number=self._next_write_number,
            batches=tuple(batches),
            is_local=is_local,
            arrived_ms=self._state.wall_ms,
            highest_order_key=self._state.clock.value,
            discarded_parents=discarded_parents,
            history=self.news.unsaved_history,
        )
        self._next_write_number += 1
        self._pending_writes[write.number] = write
        choices = [] if is_local else self.linked.report_choices(batches)
        return [*self._names.before_write(write), *choices, write]

    def _handle_persisted(self, done: events.Persisted) -> list[Effect]:
        write = self._pending_writes.pop(done.number, None)
        if write is None:
            return []
        if done.held:
            self._reply_wait.extend()
        self._has_due_messages |= done.has_due_replies
        shown = self._deliver_persisted(write, done)
        self.private_rooms.handle_persisted(write, done)
        shown += self._room_sharing.handle_persisted(write)
        shown += self._apply_handovers(write, done)
        if done.has_due_actions:
            shown += self._judging.judge_due()
        finish = (
            self._finish_local_write if write.is_local else self._finish_remote_write
        )
        result = finish(write, shown)
        if done.changed_rooms:
            return result + self._continue_room_changes()
        return result + self._reread()

    def _deliver_persisted(
        self, write: Persist, done: events.Persisted
    ) -> list[Effect]:
        """Deliver the persisted entries, except for remote actions."""
        next_n = done.first_n
        new_messages: list[ChatMessage] = []
        for index, stored in enumerate(map(self._with_current_feed, write.batches)):
            messages = incoming.messages_of(stored, next_n, write.arrived_ms)
            # A removal may have been invalidated while the batch was being written.
            has_withheld_messages = len(messages) < len(stored.messages)
            self._has_due_messages |= has_withheld_messages
            next_n += stored.batch.count
            if index not in done.already_stored:
                new_messages += messages

        shown = [
            replace(message, late=True) if message.n in done.late else message
            for message in blank_erased(new_messages, done.erased)
            if message.n not in done.held
            and is_shown_on_arrival(message, is_local=write.is_local)
        ]
        return [
            Deliver(tuple(shown)),
            *self.news.handle_persisted(write, done.news, shown),
        ]

    def _handle_persist_failed(self, failure: events.PersistFailed) -> list[Effect]:
        write = self._pending_writes.pop(failure.number, None)
        if write is None:
            return []
        batches = _batches_of(write)
        if write.is_local:
            self._names.handle_local_write_failed(batches[0])
            self.private_rooms.repeat_checks()
            self._room_upkeep.handle_write_failed()
            self._room_signer.handle_write_failed()
            rejected = self._local_feed.handle_write_failed(batches[0], failure.reason)
            return [
                *rejected,
                *self.linked.handle_write_failed(),
                *self._room_sharing.handle_write_failed(),
            ]
        return [effects.BatchesNotPersisted(batches)]

    def _persisted_range(self, entry: EntryId) -> Segment | None:
        """Return the part of ``LogView.segment_up_to`` that is already on disk."""
        segment = self._log.segment_up_to(entry)
        if segment is None:
            return None
        unpersisted = self._decoder.waiting()
        for write in self._pending_writes.values():
            unpersisted += _batches_of(write)
        for batch in map(self._log.with_current_feed, unpersisted):
            if (
                batch.feed == entry.feed
                and segment.first <= batch.first <= segment.last
            ):
                segment = replace(segment, last=batch.first - 1, tip=batch.prev)
        return segment if segment.first <= segment.last else None

    # --- Actions ----------------------------------------------------------------------

    def _handle_actions_judged(self, judged: events.ActionsJudged) -> list[Effect]:
        result = self._judging.handle_judged(judged)
        if not judged.failed:
            result += self._redeliver(judged.shown)
        return result

    # --- Held replies and restored messages -------------------------------------------

    def _handle_revealed(self, revealed: events.Revealed) -> list[Effect]:
        if revealed.failed:
            return self._state.call_later(REVEAL_RETRY_DELAY, self._retry_reveal)
        self._is_revealing = False
        self._has_due_messages = revealed.has_due_messages
        if not revealed.has_held_replies:
            self._reply_wait.finish()
        elif not self._reply_wait.is_waiting:
            self._reply_wait.extend()
        return [
            *self._redeliver(revealed.messages),
            *self._reveal(),
            *self.linked.handle_messages(revealed.messages),
        ]

    def _retry_reveal(self) -> list[Effect]:
        self._is_revealing = False
        return self._reveal()

    def _reveal(self) -> list[Effect]:
        """Ask storage for any stored messages that can now be shown."""
        state = self._state
        if self._is_revealing:
            return []
        remaining = self._reply_wait.deadline - state.now
        wait = 0 if self._has_due_messages else remaining
        # A removed device's messages may still have to be marked as discarded.
        if wait > 0 or not self._discarding.is_idle:
            return state.call_later(max(wait, MIN_REVEAL_DELAY), self._reveal)
        self._is_revealing = True
        return [events.Reveal(wall_ms=state.wall_ms, ends_reply_wait=remaining <= 0)]

    def _redeliver(self, messages: tuple[ChatMessage, ...]) -> list[Effect]:
        """Show stored messages that have just become due or been decrypted."""
        shown = tuple(each for each in messages if not self.is_discarded(each.id))
        return [
            Deliver(shown),
            *self._discard_stragglers(each.id for each in messages),
            *self.news.handle_revealed(messages),
        ]


def _rejection(request: events.WriteRequest, exc: GossipChatError) -> RequestRejected:
    retry_after = exc.retry_after if isinstance(exc, RateLimitError) else None
    return RequestRejected(request.request_id, str(exc), retry_after=retry_after)


def _batches_of(write: Persist) -> tuple[Batch, ...]:
    return tuple(stored.batch for stored in write.batches)


def _parents_in(batches: Iterable[StoredBatch]) -> Iterator[EntryId]:
    for stored in batches:
        for message in stored.messages:
            if message.reply_to is not None:
                yield message.reply_to.id


def _deserves_receipt(batch: Batch, arrived_ms: int) -> bool:
    """Return whether to send a batch's author a receipt without being asked for one."""
    entries = batch.entries()
    # An author gets one receipt at a time, and it is for the feed with their messages.
    if is_permanent(batch) or entries[-1].wall_ms < arrived_ms - RECENT_MS:
        return False
    # In a private room, only members send receipts, and only on request.
    unacknowledged = (EntryKind.ROOM_MESSAGE, EntryKind.ROOM_HISTORY, *UNTRACKED_KINDS)
    return any(entry.kind not in unacknowledged for entry in entries)


def _last_entry_by_audience(stored: StoredBatch) -> dict[PrivateRoom | None, EntryId]:
    """
    Return the entries of a local batch for which receipts are tracked.

    Each private room maps to its last message, because only the room's members are
    counted. The key None maps to the last entry that concerns the whole cluster.
    """
    batch = stored.batch
    if is_permanent(batch):
        return {}
    last_entries: dict[PrivateRoom | None, EntryId] = {
        message.conversation: message.id
        for message in stored.messages
        if isinstance(message.conversation, PrivateRoom)
    }
    public_seqs = [
        seq
        for seq, entry in enumerate(batch.entries(), batch.first)
        if entry.kind not in PRIVATE_ROOM_KINDS and entry.kind not in UNTRACKED_KINDS
    ]
    if public_seqs:
        last_entries[None] = batch.feed.entry(public_seqs[-1])
    return last_entries


def _group_for_writing(batches: Iterable[StoredBatch]) -> Iterator[list[StoredBatch]]:
    """Divide batches into groups within the limits for one write, in order."""
    group: list[StoredBatch] = []
    size = 0
    entries = 0
    for stored in batches:
        size += len(stored.batch.encoded)
        entries += stored.batch.count
        if group and (size > MAX_WRITE_BYTES or entries > MAX_WRITE_ENTRIES):
            yield group
            group = []
            size = len(stored.batch.encoded)
            entries = stored.batch.count
        group.append(stored)
    if group:
        yield group
