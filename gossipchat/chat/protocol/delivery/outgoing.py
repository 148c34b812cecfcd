"""
Turn the requests of local people into signed, persisted batches.

Each request is validated (see ``drafts``) and queued. The queued entries are signed
together as one batch of the local feed, which gives each of them its ID. Only one batch
is written at a time, and the requests that arrive in the meantime form the next batch
(see ``grouping``).

Entries that must never expire go into the permanent feed instead (see ``log.feed``), in
batches of their own. So do the entries of each hosted device, which has its own feeds.

A batch is published, and its requests complete, only after it is on disk. If the write
fails, every queued request is rejected. The batch's IDs are then reused, which is safe
because no other node has seen them.

Replication decides when to push a published batch, and the requests do not wait for
that (see ``gossipchat.cluster.replication.push_rate``). Until then, the feed can be
lent to a sender of broadcasts (see ``lease``).
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from math import inf

from msgspec import Struct, field, msgpack
from msgspec.structs import replace

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import (
    PermanentRefusalError,
    RateLimitError,
    RefusedError,
    UsageError,
)
from gossipchat.base.memory import MIB
from gossipchat.base.token_bucket import TokenBucket
from gossipchat.base.types import AuthorKey, EntryId, PersonId, Reference
from gossipchat.chat.model.attachments import Attachment
from gossipchat.chat.model.bodies import (
    Action,
    Amendment,
    Edit,
    Hide,
    Invitation,
    Join,
    RoleChange,
    Written,
    alert_of,
    attachment_of,
)
from gossipchat.chat.model.conversation import PrivateRoom, PublicRoom
from gossipchat.chat.model.entries import EntryDraft, EntryKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.spans import Spans
from gossipchat.chat.protocol.core.deletions import DeletionHeaders, DeletionSecrets
from gossipchat.chat.protocol.core.events import (
    BroadcastRequest,
    LeaveRoomRequest,
    RevokeRequest,
    SendRequest,
    StoredBatch,
    WriteRequest,
    records_in,
)
from gossipchat.chat.protocol.core.local_devices import LocalDevice
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.delivery.drafts import (
    Drafter,
    KeylessJoin,
    PackedEntries,
    Pending,
    ReadyEntry,
    Signable,
    UnencryptedMessage,
    UnplannedChange,
    ready_entry,
)
from gossipchat.chat.protocol.delivery.grouping import Grouping
from gossipchat.chat.protocol.delivery.lease import FeedLease
from gossipchat.chat.protocol.private_rooms.room_access import RoomAccess
from gossipchat.chat.protocol.private_rooms.room_actions import (
    Additions,
    RoomActions,
    Step,
)
from gossipchat.chat.protocol.private_rooms.sender_keys import SenderKeys
from gossipchat.cluster.effects import RequestCompleted, RequestRejected
from gossipchat.cluster.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author

MAX_BATCH_BODY_BYTES = 160 * 1024
"""Maximum total size of a batch's bodies. With overhead, it stays below 256 KiB."""

MAX_BATCH_KEY_BYTES = 4096
"""Total size of the new room keys in a batch above which further encrypted messages
wait for the next batch. Wrapping a key for about 50 nodes takes milliseconds."""

MAX_WAITING_BYTES = 16 * MIB
"""Total size of the queued bodies above which further requests are rejected."""

MAX_RATE_LIMITED_PEOPLE = 10_000
"""Maximum number of people for whom a send rate is tracked."""

BYTES_PER_ALERT_TOKEN = 1000
"""A larger alert counts as several, because the limit protects every node's disk."""

MAX_HOLD_AFTER_START = 5.0
"""Seconds after a restart for which automatic entries wait for a neighbor."""

UnlimitedRequest = LeaveRoomRequest | BroadcastRequest | RevokeRequest
"""The requests that ``say_rate`` does not apply to."""

_PERMANENT_KINDS = (
    EntryKind.REVOCATION,
    EntryKind.ROOM_CHANGE,
    EntryKind.ROOM_SNAPSHOT,
)


class _NextBatch(Struct):
    """The entries that have been taken from the queue for the next batch."""

    device: LocalDevice
    entries: list[ReadyEntry] = field(default_factory=list)
    body_bytes: int = 0
    key_bytes: int = 0
    is_permanent: bool = False

    def add(self, entry: ReadyEntry) -> None:
        self.entries.append(entry)
        self.body_bytes += entry.size
        if entry.draft.kind is EntryKind.ROOM_KEY:
            self.key_bytes += entry.size

    def can_take(self, pending: Pending, device: LocalDevice | None) -> bool:
        """
        Return whether a device's queued item can join the batch that is being built.

        A change to a private room takes effect only once it is on disk. A change that
        may depend on earlier entries therefore waits for the next batch. So does any
        message after a change, because the two go into different feeds.
        """
        if not self.entries:
            return True
        if device is not self.device or _must_last(pending) != self.is_permanent:
            return False
        if isinstance(pending, UnplannedChange):
            return False
        if self.body_bytes + pending.size > MAX_BATCH_BODY_BYTES:
            return False
        # One position is reserved for the introduction.
        free_positions = MAX_BATCH_ENTRIES - 1 - len(self.entries)
        if _attachment_in(pending) is not None:
            # The file's record takes the position after the message.
            free_positions -= 1
        if isinstance(pending, ReadyEntry):
            return free_positions >= 1
        if isinstance(pending, PackedEntries):
            return free_positions >= len(pending.entries)
        # An encrypted message may need a new key before it.
        has_room_for_key = free_positions >= 2 and self.key_bytes <= MAX_BATCH_KEY_BYTES
        return has_room_for_key


class LocalFeed:
    """The feeds that this node writes, and the entries that wait to enter them."""

    def __init__(
        self,
        state: ChatState,
        room_access: RoomAccess,
        room_actions: RoomActions,
        sender_keys: SenderKeys,
        secrets: DeletionSecrets,
    ) -> None:
        self._state = state
        self._room_access = room_access
        self._room_actions = room_actions
        self._sender_keys = sender_keys
        self._author = state.author
        self._devices = state.devices
        permanent_feed = state.author.permanent.feed
        state.author.resume_permanent_feed(state.log.feeds_of(permanent_feed))
        self._config = state.config
        self._drafter = Drafter(state)
        self._deletion_headers = DeletionHeaders(
            secrets=secrets,
            log=state.log,
            random_bytes=state.devices.own.cipher.random_bytes,
        )
        self._needs_introduction = not state.log.feeds_by(state.local_key)
        """Whether to write the feed's first entry, which announces this node's name,
        even if there is nothing else to send. A node's first start needs this. So does
        a new permanent or hosted feed, which a restart continues only along with this
        one."""
        self._hold_until = -inf
        self._waiting: deque[Pending] = deque()
        self._waiting_bytes = 0
        self._writing: list[ReadyEntry] = []
        """The entries of the batch that is being written."""
        self._is_lent = False
        self._grouping = Grouping()
        self._send_limiters = BoundedDict[tuple[PersonId, bool], TokenBucket](
            MAX_RATE_LIMITED_PEOPLE
        )
        """The rate limiters by sender, and by whether they are for alerts. The least
        recently active is evicted."""

    def start(self) -> None:
        """
        Begin to hold back automatic entries, if an earlier feed is being continued.

        The disk may have been restored from a snapshot. Writing before a neighbor has
        had the chance to reveal that would fork the feed. A fork loses nothing, so this
        is never worth delaying a person's message.
        """
        if self._author.next_seq > 1:
            self._hold_until = self._state.now + MAX_HOLD_AFTER_START

    @property
    def is_idle(self) -> bool:
        """Whether every queued entry is on disk."""
        return not self._waiting and not self._writing

    def lend(self) -> FeedLease | None:
        """Stop signing and return a lease, if the next batch must wait for a push."""
        state = self._state
        is_ready = self.is_idle and not self._is_lent and self._author.next_seq > 1
        if not is_ready or not state.log.time_until_push(state.now):
            return None
        if not state.log.room_in_next_push:
            return None
        self._is_lent = True
        return FeedLease(state)

    def handle_appended(self, last: Batch) -> None:
        """Continue after the latest batch of the lease."""
        self._author.continue_after(last)
        clock = self._state.clock
        clock.value = max(clock.value, last.entries()[-1].order_key)

    def take_back(self) -> None:
        """Resume signing, because the lease has ended."""
        self._is_lent = False

    def is_holding_back(self) -> bool:
        """Return whether the queued entries wait for a neighbor. See ``start``."""
        state = self._state
        if not self._waiting or state.now >= self._hold_until:
            return False
        device = self._device_of(self._waiting[0]) or self._devices.own
        return not state.log.is_caught_up(device.author.feed, state.now)

    def enqueue(self, request: WriteRequest) -> None:
        """
        Validate a request and queue it for signing.

        Raises:
            UsageError: The request is invalid.
            RefusedError: The queue is full, or the recipient is unavailable.
            RateLimitError: The person is sending too fast.
        """
        count = len(self._waiting)
        if count >= self._config.max_pending or self._waiting_bytes > MAX_WAITING_BYTES:
            raise RefusedError(
                f"{count} messages are already waiting to be saved; try again later"
            )
        # The rate is checked first, because preparing a message can take milliseconds.
        limiter = self._check_rate_limit(request)
        if isinstance(request, SendRequest):
            self._deletion_headers.check(request)
        pending = self._drafter.prepare(request)
        self._push(pending)
        self._hold_until = -inf
        if limiter is not None:
            size_cost = (
                pending.size / BYTES_PER_ALERT_TOKEN if _is_alert(request) else 0
            )
            limiter.spend(self._state.now, max(1.0, size_cost))

    def enqueue_entries(self, drafts: Iterable[EntryDraft], device: AuthorKey) -> None:
        """Queue entries that the node generates for a device, without a request."""
        for draft in drafts:
            self._push(replace(ready_entry(draft), device=device))

    def signing_delay(self) -> float:
        """Return the seconds until a batch should be signed, or infinity if idle."""
        has_work = self._waiting or self._needs_introduction
        if self._writing or self._is_lent or not has_work:
            return inf
        until_push = self._state.log.time_until_push(self._state.now)
        if not until_push or not self._state.log.room_in_next_push:
            return until_push
        return self._grouping.delay(len(self._waiting), self._state.now, until_push)

    def sign(self) -> tuple[StoredBatch | None, list[RequestRejected]]:
        """
        Sign the next batch, which the caller must then persist.

        Returns:
            The batch, or None if there is nothing to sign, and the rejections of any
            requests that turned out to be invalid.
        """
        state = self._state
        taken, rejections = self._take_next_entries()
        ready = taken.entries
        author = taken.device.author
        writer = author.permanent if taken.is_permanent else author
        is_first_batch = writer.next_seq == 1
        must_introduce = self._needs_introduction and is_first_batch
        is_other_feed = writer is not self._author
        self._needs_introduction = is_other_feed and self._author.next_seq == 1
        if not ready and not must_introduce:
            return None, rejections

        self._grouping.handle_signed(len(self._waiting), state.now)
        if is_first_batch:
            introduction = msgpack.encode(state.introduction)
            draft = EntryDraft(EntryKind.INTRODUCTION, introduction)
            ready.insert(0, ready_entry(draft))
        self._writing = ready
        batch = writer.compose(list(self._timestamped(ready, writer)))
        return _stored_batch(batch, ready), rejections

    def handle_write_done(self, batch: Batch) -> list[RequestCompleted]:
        """Complete the requests in a persisted batch, each with its ID or IDs."""
        written = self._writing
        self._writing = []
        completed = list(_completions(batch, written))
        self._grouping.handle_written(
            completed=len(completed), waiting=len(self._waiting), now=self._state.now
        )
        return completed

    def handle_write_failed(self, batch: Batch, reason: str) -> list[RequestRejected]:
        """Roll back a batch that failed to persist, and reject every queued request."""
        self._author.roll_back(batch)
        self._sender_keys.handle_write_failed()
        abandoned = [*self._writing, *self._waiting]
        self._writing = []
        self._waiting.clear()
        self._waiting_bytes = 0
        return [
            RequestRejected(pending.request_id, reason, is_disk_failure=True)
            for pending in abandoned
            if pending.request_id is not None
        ]

    # --- The queue --------------------------------------------------------------------

    def _check_rate_limit(self, request: WriteRequest) -> TokenBucket | None:
        """
        Check the sender's rate limit, and return their token bucket if one applies.

        Raises RateLimitError if the sender is over the limit.

        Excess messages are rejected rather than delayed, since every node stores them.
        """
        rate = self._config.say_rate
        burst = self._config.say_burst
        if not rate or isinstance(request, UnlimitedRequest):
            return None
        if _comes_in_bulk(request):
            return None
        if isinstance(request, SendRequest) and isinstance(request.body, Join):
            # A person joins by writing, even with the last message of a burst.
            return None
        is_alert = _is_alert(request)
        if is_alert:
            rate = 1 / self._config.alert_interval
            burst = self._config.alert_burst
        key = (request.sender, is_alert)
        limiter = self._send_limiters.get(key)
        if limiter is None:
            limiter = TokenBucket(burst=burst, interval=1 / rate)
        self._send_limiters.put(key, limiter)
        wait = limiter.time_until_token(self._state.now)
        if wait:
            nick = self._state.people.get(request.sender).nick
            raise RateLimitError(
                f"{nick} is sending too fast: the limit is {rate:g} messages per"
                f" second, in bursts of {burst}; try again in {wait:.1f} s",
                retry_after=wait,
            )
        return limiter

    def _push(self, pending: Pending) -> None:
        self._waiting.append(pending)
        self._waiting_bytes += pending.size

    def _take_next_entries(self) -> tuple[_NextBatch, list[RequestRejected]]:
        """Dequeue the entries for the next batch, and reject any invalid requests."""
        batch = _NextBatch(device=self._devices.own)
        rejections = []
        while self._waiting:
            pending = self._waiting[0]
            device = self._device_of(pending)
            if not batch.can_take(pending, device):
                break
            self._waiting.popleft()
            self._waiting_bytes -= pending.size
            try:
                if device is None:
                    raise PermanentRefusalError(
                        "this device has been removed from the team"
                    )
                if isinstance(pending, UnplannedChange):
                    rejections += self._expand(pending)
                else:
                    self._add(batch, pending, device)
            except (RefusedError, UsageError) as exc:
                if pending.request_id is not None:
                    rejections.append(
                        RequestRejected.caused_by(pending.request_id, exc)
                    )
        if not batch.entries:
            batch = _NextBatch(device=self._devices.own)
        return batch, rejections

    def _device_of(self, pending: Pending) -> LocalDevice | None:
        """Return the device that signs an item, or None if it has left the roster."""
        own = self._devices.own
        device = own if pending.device is None else self._devices.get(pending.device)
        if device is None or device is own:
            return device
        return (
            device if self._state.people.devices.hosted_device(device.person) else None
        )

    def _add(self, batch: _NextBatch, pending: Signable, device: LocalDevice) -> None:
        batch.device = device
        batch.is_permanent = _must_last(pending)
        for entry in self._finish(pending, device.author, len(batch.entries)):
            batch.add(entry)
        if attachment := _attachment_in(pending):
            record = msgpack.encode(attachment.record())
            batch.add(ready_entry(EntryDraft(EntryKind.FILE, record)))

    def _finish(
        self, pending: Signable, author: Author, position: int
    ) -> list[ReadyEntry]:
        """Turn a queued item into entries, which start at ``position`` in the batch."""
        parent = _parent_of(pending)
        if parent is not None and parent.order_key is None:
            raise UsageError(
                f"cannot reply to {parent.id}: the reference to it lacks the"
                " message's order key"
            )
        if isinstance(pending, ReadyEntry):
            return [pending]
        if isinstance(pending, PackedEntries):
            return pending.entries
        # Entry 1 is always the introduction.
        id = author.feed.entry(max(author.next_seq, 2) + position)
        if isinstance(pending, KeylessJoin):
            return [self._create_key(pending, id)]
        return self._encrypt(pending, id)

    def _expand(self, change: UnplannedChange) -> list[RequestRejected]:
        """
        Replace a queued change to a private room with the entries that carry it out.

        The entries are put at the front of the queue. If the next changes can be made
        along with this one (see ``Additions``), all of their statements come first, so
        that their messages need only one new key.

        Returns:
            The rejections of those further changes.
        """
        additions = Additions()
        plan = self._room_actions.plan(change.request, additions)
        *steps, last = self._prepare_steps(change, plan)
        last_steps = [last]
        rejections = []
        while self._waiting:
            following = self._waiting[0]
            if not isinstance(following, UnplannedChange):
                break
            if not additions.can_take(following.request):
                break
            self._waiting.popleft()
            try:
                plan = self._room_actions.plan(following.request, additions)
                *records, last = self._prepare_steps(following, plan)
            except (RefusedError, UsageError) as exc:
                rejections.append(RequestRejected.caused_by(following.request_id, exc))
            else:
                steps += _packed(records)
                last_steps.append(last)
        steps += last_steps
        self._waiting.extendleft(reversed(steps))
        self._waiting_bytes += sum(step.size for step in steps)
        return rejections

    def _prepare_steps(
        self, change: UnplannedChange, plan: Sequence[Step]
    ) -> list[Pending]:
        steps = [
            replace(self._drafter.prepare_step(step), device=change.device)
            for step in plan
        ]
        # The request completes once its last step is on disk.
        steps[-1] = replace(steps[-1], request_id=change.request_id)
        return steps

    def _create_key(self, join: KeylessJoin, id: EntryId) -> ReadyEntry:
        room = join.request.room
        key = self._sender_keys.new_key(room, join.request.sender, id)
        return replace(ready_entry(key), request_id=join.request_id)

    def _encrypt(self, message: UnencryptedMessage, id: EntryId) -> list[ReadyEntry]:
        """
        Encrypt a room message, and return its entry, preceded by a new key if needed.

        ``id`` is the ID that the first returned entry will get.
        """
        request = message.request
        if isinstance(request.body, Edit):
            self._room_access.require_editable(message.room, request.body.target)
        *keys, encrypted = self._sender_keys.encrypt(
            message.room, request.sender, message.plaintext, id
        )
        last = ReadyEntry(
            request_id=message.request_id,
            size=len(encrypted.body),
            formatting=message.formatting,
            draft=encrypted,
            content=request,
        )
        return [*map(ready_entry, keys), last]

    # --- Signing ----------------------------------------------------------------------

    def _timestamped(
        self, ready: Sequence[ReadyEntry], writer: Author
    ) -> Iterator[Entry]:
        """Yield the log entries, with order keys, times and deletion fields."""
        state = self._state
        feed = writer.feed
        message: Entry | None = None
        for seq, item in enumerate(ready, start=writer.next_seq):
            entry = Entry(
                order_key=state.clock.tick(above=_key_to_exceed(item)),
                wall_ms=state.wall_ms,
                kind=item.draft.kind.value,
                body=item.draft.body,
            )
            if isinstance(item.content, SendRequest):
                entry = self._deletion_headers.complete(
                    entry, feed.entry(seq), item.content
                )
                message = entry
            elif item.draft.kind is EntryKind.FILE and message is not None:
                entry = self._deletion_headers.attach(
                    entry, message, feed.entry(seq - 1)
                )
            yield entry


def _packed(records: Sequence[Pending]) -> Sequence[Pending]:
    """
    Keep the records of one change in one batch, if they fit.

    A crash must not separate an invitation from its snapshots. The person would be a
    member who can neither see the room nor be invited again.
    """
    entries = [each for each in records if isinstance(each, ReadyEntry)]
    size = sum(entry.size for entry in entries)
    if len(entries) < len(records) or not 0 < size <= MAX_BATCH_BODY_BYTES:
        return records
    return [PackedEntries(size=size, device=entries[0].device, entries=entries)]


def _must_last(pending: Pending) -> bool:
    """
    Return whether a queued item belongs in the permanent feed.

    A restored node needs its old revocations, and a newcomer needs a public room's old
    actions (see ``authority``). Every node needs all of a private room's statements
    to compute its members, and an invitee needs the snapshot to learn its name.
    """
    if isinstance(pending, PackedEntries):
        return _must_last(pending.entries[0])
    if not isinstance(pending, ReadyEntry):
        return False
    request = pending.content
    if isinstance(request, SendRequest) and isinstance(request.body, Action):
        return isinstance(request.conversation, PublicRoom)
    return pending.draft.kind in _PERMANENT_KINDS


def _is_alert(request: WriteRequest) -> bool:
    return isinstance(request, SendRequest) and alert_of(request.body) is not None


def _key_to_exceed(item: ReadyEntry) -> int:
    """Return the order key of the message that an entry answers or changes, or 0."""
    target = _parent_of(item)
    request = item.content
    if isinstance(request, SendRequest) and isinstance(request.body, Amendment):
        target = request.body.target
    return 0 if target is None else target.order_key or 0


def _comes_in_bulk(request: WriteRequest) -> bool:
    """
    Return whether one command can send more such requests than ``say_rate`` allows.

    An admin hides all of a vandal's messages at once, and continuing a private room
    repeats its invitations and roles. A room limits those changes itself.
    """
    if not isinstance(request, SendRequest):
        return False
    if isinstance(request.conversation, PrivateRoom):
        return isinstance(request.body, Invitation | RoleChange)
    return isinstance(request.body, Hide)


def _parent_of(pending: Pending) -> Reference | None:
    """Return the message that a queued item replies to, if it is a reply."""
    body = _written_in(pending)
    return None if body is None else body.reply_to


def _attachment_in(pending: Pending) -> Attachment | None:
    body = _written_in(pending)
    return None if body is None else attachment_of(body)


def _written_in(pending: Pending) -> Written | None:
    if isinstance(pending, ReadyEntry):
        request = pending.content
    elif isinstance(pending, UnencryptedMessage):
        request = pending.request
    else:
        return None
    if isinstance(request, SendRequest) and isinstance(request.body, Written):
        return request.body
    return None


def _completions(
    batch: Batch, written: Sequence[ReadyEntry]
) -> Iterator[RequestCompleted]:
    author, epoch = batch.feed
    broadcast_ids: list[BroadcastId] = []
    for seq, entry in enumerate(written, batch.first):
        broadcast_ids += [
            BroadcastId(author=author, epoch=epoch, seq=seq, index=index)
            for index in range(entry.broadcast_count)
        ]
        # Only the last entry of a request names it.
        if entry.request_id is not None:
            result = broadcast_ids if entry.broadcast_count else batch.feed.entry(seq)
            yield RequestCompleted(entry.request_id, result)
            broadcast_ids = []


def _stored_batch(batch: Batch, ready: Sequence[ReadyEntry]) -> StoredBatch:
    """
    Build the ``StoredBatch`` for a batch that this node has signed.

    The messages are taken from the original requests, which avoids decrypting them.
    """
    messages = []
    broadcasts = {}
    pairs = zip(ready, batch.entries(), strict=True)
    for seq, (item, entry) in enumerate(pairs, batch.first):
        id = batch.feed.entry(seq)
        if isinstance(item.content, SendRequest):
            messages.append(_message_for(item.content, item.formatting, id, entry))
        elif item.broadcast_count:
            broadcasts[seq] = item.broadcast_count
    return StoredBatch(
        batch=batch,
        messages=tuple(messages),
        records=records_in(batch),
        broadcasts=broadcasts,
    )


def _message_for(
    request: SendRequest, formatting: Spans | None, id: EntryId, entry: Entry
) -> ChatMessage:
    message = ChatMessage(
        id=id,
        order_key=entry.order_key,
        wall_ms=entry.wall_ms,
        conversation=request.conversation,
        sender=request.sender,
        body=request.body,
        formatting=formatting,
        token=request.token,
        waited_ms=request.waited_ms,
    )
    return message.with_displayed_time(arrived_ms=entry.wall_ms)
