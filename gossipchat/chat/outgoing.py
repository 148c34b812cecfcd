"""
Turn the requests of local users into signed, persisted batches.

Each message is validated and queued. The queued messages are signed together as one
batch of the local feed, which gives each of them its ID. Only one batch is written at a
time, and messages sent in the meantime form the next batch.

A batch is published, and its requests complete, only after it is on disk. If the write
fails, every queued request is rejected. The batch's IDs are then reused, which is safe
because no other node has seen them.
"""

from base64 import b64decode
from collections import deque
from collections.abc import Iterable
from math import exp, inf
from typing import NamedTuple

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat import types
from gossipchat.chat import messages
from gossipchat.chat.events import ChatMessage, SayRequest, StoredBatch
from gossipchat.chat.messages import (
    BROADCAST,
    PRIVATE,
    ROOM_CHANGE,
    ROOM_KEY,
    ROOM_MESSAGE,
)
from gossipchat.chat.private_rooms import records_in
from gossipchat.chat.room_actions import ACTIONS, Body, RoomActions
from gossipchat.chat.rules import RULE_KINDS
from gossipchat.chat.state import ChatState
from gossipchat.effects import RequestCompleted, RequestRejected
from gossipchat.errors import RateLimitError, RefusedError, UsageError
from gossipchat.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.log.entry import Entry
from gossipchat.types import (
    EntryId,
    RoomName,
    direct_conversation_name,
    is_blank,
    room_name,
)

MAX_BATCH_BODY_BYTES = 160 * 1024
"""Maximum total size of a batch's bodies. With overhead, it stays below 256 KiB."""

MAX_BATCH_KEY_BYTES = 4096
"""Size of room keys above which a batch is closed. Wrapping a key for about 50 nodes
takes milliseconds."""

MAX_RATE_LIMITED_USERS = 10_000
"""Maximum number of users for whom a send rate is tracked."""

ACTION, UNENCRYPTED = "action", "unencrypted"
"""Placeholder kinds for requests in a private room. The real entries are created at
signing time, for the members that the room has then."""

SINGLE_MESSAGE_COST = 0.8
"""Tokens spent on a batch of one message. It is less than one, so that a sender at
exactly the signing rate gradually refills the bucket and stops being delayed."""

MAX_SLOWDOWN = 6.0
"""Maximum factor by which other nodes' batches can slow down our signing."""


class PendingEntry(NamedTuple):
    """A validated message that is waiting for its ID."""

    kind: str
    """The entry kind, which is ``private`` or ``sealed`` for any encrypted message."""
    body: bytes
    request: SayRequest
    """The request to complete, which also holds the message as it is shown locally."""


class LocalFeed:
    """
    The feed that this process writes, and the queue of messages waiting to enter it.
    """

    def __init__(self, state: ChatState, rooms: RoomActions) -> None:
        self._state, self._rooms = state, rooms
        self._author, self._config = state.author, state.config
        self.signing_limiter = TokenBucket(
            state.config.signing_burst, state.config.signing_interval
        )
        """Limits how often a batch is signed."""
        self.needs_introduction = state.introduction.last is None
        """Whether to write the ``open`` entry even if there is no message to send."""
        self._waiting: deque[PendingEntry] = deque()
        self._writing: list[PendingEntry] = []
        """The entries of the batch that is being written."""
        self._clock_before = 0
        self._user_limiters = types.BoundedDict[str, TokenBucket](
            MAX_RATE_LIMITED_USERS
        )
        """The rate limiter of each local user. The least recently active is evicted."""

    def enqueue(self, request: SayRequest) -> None:
        """
        Validate a request and queue it for signing.

        Raises:
            UsageError: The request is invalid.
            RefusedError: The queue is full, or the recipient cannot be resolved.
            RateLimitError: The user is sending too fast.
        """
        pending = (
            self._prepare_broadcast(request)
            if request.kind == BROADCAST
            else self._prepare_message(request)
        )
        if (waiting := len(self._waiting)) >= self._config.max_pending:
            raise RefusedError(
                f"{waiting} messages are already waiting to be saved; try again later"
            )
        # Recreating a room invites all members in one burst, and membership changes
        # have a limit of their own.
        is_exempt = pending.kind == ACTION and request.kind in ("invite", "leave")
        if self._config.say_rate and not is_exempt:
            self._check_rate_limit(pending.request.nick, self._state.now)
        self._waiting.append(pending)

    def enqueue_bodies(self, bodies: Iterable[Body]) -> None:
        """Queue entries that the node generates itself, without a user's request."""
        self._waiting.extend(map(_internal_entry, bodies))

    def signing_delay(self) -> float:
        """
        Return the seconds until the next batch can be signed, or infinity if idle.
        """
        is_due = not self._writing and (self._waiting or self.needs_introduction)
        return self.signing_limiter.time_until_token(self._state.now) if is_due else inf

    def sign(self) -> tuple[StoredBatch | None, list[RequestRejected]]:
        """
        Sign the next batch, which the caller must then persist.

        Returns:
            The batch, or None if there is nothing to sign, and the rejections of any
                requests that turned out to be invalid.
        """
        state = self._state
        state.correct_clock()
        pending, rejections = self._next_entries()
        feed, first = self._author.feed, self._author.next_seq
        introduces, self.needs_introduction = (
            self.needs_introduction and first == 1,
            False,
        )
        if not pending and not introduces:
            return None, rejections
        self.signing_limiter.spend(
            state.now, SINGLE_MESSAGE_COST if len(pending) == 1 else 1.0
        )
        if first == 1:
            introduction = messages.INTRODUCTION, msgpack.encode(state.introduction)
            pending.insert(0, _internal_entry(introduction, state.introduction.name))
        self._writing, self._clock_before = pending, state.clock.value
        entries, chat_messages = [], []
        # Only a room's first entry needs references. The hash chain orders the rest.
        referenced_rooms: set[str] = set()
        for seq, (kind, body, request) in enumerate(pending, first):
            if kind not in messages.ENTRY_KINDS:
                raise ValueError(f"entry kind {kind!r} is missing from ENTRY_KINDS")
            room = RoomName(request.room)
            after = (
                ()
                if room in referenced_rooms
                else state.heads.dependencies_for(feed, room)
            )
            referenced_rooms.add(room)
            entries.append(Entry(state.tick(), state.wall_ms, after, kind, body))
            chat_messages.append(
                _message_for(EntryId(*feed, seq), entries[-1], request)
            )
        batch = self._author.compose(entries)
        return StoredBatch(batch, tuple(chat_messages), records_in(batch)), rejections

    def handle_write_done(self, batch: Batch) -> list[RequestCompleted]:
        """Complete the requests in a persisted batch, each with its message's ID."""
        requests = enumerate(
            [pending.request.request_id for pending in self._writing], batch.first
        )
        self._writing = []
        return [
            RequestCompleted(request_id, EntryId(*batch.feed, seq))
            for seq, request_id in requests
            if request_id is not None
        ]

    def handle_write_failed(self, batch: Batch, reason: str) -> list[RequestRejected]:
        """Roll back a batch that failed to persist, and reject every queued request."""
        self._author.roll_back(batch)
        self._state.clock.roll_back(self._clock_before)
        self._rooms.handle_write_failed()
        request_ids = [
            pending.request.request_id for pending in (*self._writing, *self._waiting)
        ]
        self._writing, self._waiting = [], deque()
        return [
            RequestRejected(request_id, reason)
            for request_id in request_ids
            if request_id is not None
        ]

    def _next_entries(self) -> tuple[list[PendingEntry], list[RequestRejected]]:
        """
        Dequeue the entries for the next batch, and return them with any rejections.

        A change to a private room takes effect only once it is on disk. An entry that
        may depend on such a change therefore waits for the next batch, and so does a
        change that may depend on earlier entries.
        """
        entries: list[PendingEntry] = []
        rejections: list[RequestRejected] = []
        size, key_bytes, has_change = 0, 0, False
        while self._waiting and len(entries) < MAX_BATCH_ENTRIES - 1:
            kind, body, request = pending = self._waiting[0]
            size += len(body)
            if entries and (size > MAX_BATCH_BODY_BYTES or kind == ACTION):
                break
            is_full = (
                key_bytes > MAX_BATCH_KEY_BYTES or len(entries) > MAX_BATCH_ENTRIES - 3
            )
            if kind == UNENCRYPTED and (has_change or is_full):
                break
            self._waiting.popleft()
            try:
                if kind == ACTION:
                    steps = map(_entry_for_step, self._rooms.plan(request))
                    self._waiting.extendleft(reversed(_attach_request(request, *steps)))
                elif kind == UNENCRYPTED:
                    encrypted = self._encrypt(pending, len(entries))
                    key_bytes += sum(
                        len(entry.body) for entry in encrypted if entry.kind == ROOM_KEY
                    )
                    entries += encrypted
                else:
                    has_change |= kind == ROOM_CHANGE
                    entries.append(pending)
            except UsageError as exc:
                rejections.append(RequestRejected(request.request_id, str(exc)))
        return entries, rejections

    def _encrypt(self, pending: PendingEntry, position: int) -> list[PendingEntry]:
        """
        Encrypt the entry at ``position`` in the next batch, after a new key if needed.
        """
        # Entry 1 is always the introduction.
        seq = max(self._author.next_seq, 2) + position
        id = EntryId(*self._author.feed, seq)
        *key, last = bodies = self._rooms.encrypt(pending.request, pending.body, id)
        if bodies[0][0] == ROOM_KEY:
            self.enqueue_bodies(self._rooms.changes_to_republish(pending.request.room))
        if last[0] != ROOM_MESSAGE:
            return _attach_request(pending.request, _internal_entry(last))
        return [*map(_internal_entry, key), PendingEntry(*last, pending.request)]

    # --- Validation and encoding ------------------------------------------------------

    def _check_rate_limit(self, nick: str, now: float) -> None:
        """
        Reject, rather than queue, excess messages, since every node stores them all.
        """
        rate, burst = self._config.say_rate, self._config.say_burst
        bucket = self._user_limiters.get(nick.casefold()) or TokenBucket(
            burst, 1 / rate
        )
        self._user_limiters.put(nick.casefold(), bucket)
        if wait := bucket.time_until_token(now):
            reason = f"the limit is {rate:g} messages per second, in bursts of {burst}"
            reason = f"{nick} is sending too fast: {reason}; try again in {wait:.1f} s"
            raise RateLimitError(reason, wait)
        bucket.spend(now)

    def _prepare_message(self, request: SayRequest) -> PendingEntry:
        nick, kind = messages.validate_nick(request.nick), request.kind
        messages.validate_token_and_tags(request.token, request.tags)
        is_action = request.room.startswith("&") and kind in ACTIONS
        text = (
            "" if is_action and kind not in RULE_KINDS else self._validate_text(request)
        )
        if request.room.startswith("@"):
            return self._prepare_direct_message(replace(request, nick=nick, text=text))
        request = replace(request, nick=nick, text=text, peer=None)
        if request.room.startswith("&"):
            return PendingEntry(
                ACTION if is_action else UNENCRYPTED, _room_plaintext(request), request
            )
        room = room_name(request.room)
        return PendingEntry(
            kind, _encode_body(request, room), replace(request, room=room)
        )

    def _validate_text(self, request: SayRequest) -> str:
        kind = request.kind
        if kind not in messages.ROOM_KINDS:
            raise UsageError(f"invalid message kind {kind!r}")
        if (kind in messages.REFERRING_KINDS) != (request.target is not None):
            problem = "cannot have" if request.target else "needs"
            raise UsageError(f"a message of kind {kind!r} {problem} a target message")
        if kind in messages.OPTIONAL_TEXT_KINDS and is_blank(request.text):
            return ""
        if kind == "react":
            return messages.validate_emoji(request.text)
        return messages.validate_text(request.text, self._config.max_text_bytes)

    def _prepare_direct_message(self, request: SayRequest) -> PendingEntry:
        directory = self._state.directory
        conversation = directory.expand_nick_suffix(
            direct_conversation_name(request.room)
        )
        if request.kind == "topic":
            raise UsageError(f"cannot set a topic in a direct message ({conversation})")
        to, name = (
            request.peer or directory.resolve(conversation),
            conversation.split("@")[1],
        )
        body = self._rooms.cipher.encrypt(
            to, _encode_body(request, kind=request.kind, peer=name)
        )
        directory.record_direct_message(to)
        kind = PRIVATE if request.kind == "say" else request.kind
        shown = replace(request, kind=kind, room="@" + name, peer=to)
        return PendingEntry(PRIVATE, body, shown)

    def _prepare_broadcast(self, request: SayRequest) -> PendingEntry:
        """
        Encode a broadcast. Its topic is in ``room`` and its base64 payload in ``text``.
        """
        topic, payload = request.room, b64decode(request.text)
        size, limit = len(topic.encode()) + len(payload), self._config.max_text_bytes
        if size > limit:
            raise UsageError(
                f"topic and payload are too long: {size} bytes (at most {limit})"
            )
        body = msgpack.encode(messages.BroadcastBody(topic, payload))
        return PendingEntry(
            BROADCAST,
            body,
            SayRequest(request.request_id, BROADCAST, "", topic, request.text),
        )


def _encode_body(
    request: SayRequest, room: str = "", kind: str = "say", peer: str = ""
) -> bytes:
    id, hlc = request.target or (None, None)
    fields = request.nick, request.text, request.token, request.tags, id, hlc, room
    return msgpack.encode(messages.MessageBody(*fields, kind, peer))


def _room_plaintext(request: SayRequest) -> bytes:
    """Encode a private room message. A join has no plaintext: it only creates a key."""
    return b"" if request.kind == "join" else _encode_body(request, kind=request.kind)


def _internal_entry(body: Body, nick: str = "?") -> PendingEntry:
    return PendingEntry(*body, SayRequest(None, body[0], "", nick, ""))


def _entry_for_step(step: Body | SayRequest) -> PendingEntry:
    if not isinstance(step, SayRequest):
        return _internal_entry(step)
    step = replace(step, request_id=None, token=None)
    return PendingEntry(UNENCRYPTED, _room_plaintext(step), step)


def _attach_request(request: SayRequest, *steps: PendingEntry) -> list[PendingEntry]:
    """Attach a request to the last of its steps, so that the last step completes it."""
    shown = replace(
        steps[-1].request, request_id=request.request_id, token=request.token
    )
    return [*steps[:-1], steps[-1]._replace(request=shown)]


def _message_for(id: EntryId, entry: Entry, request: SayRequest) -> ChatMessage:
    fields = RoomName(request.room) or None, request.nick, request.kind, request.text
    message = ChatMessage(
        0, id, *fields, entry.wall_ms, 0, False, request.target, hlc=entry.hlc
    )
    to = request.room[1:] if request.peer else ""
    return replace(
        message, peer=request.peer, to=to, tags=request.tags, token=request.token
    )


class TokenBucket:
    """
    A bucket of ``burst`` tokens that gains one token every ``interval`` seconds.

    Every node verifies every signature, so the bucket for signing slows down as other
    nodes sign more. The total rate then grows with the square root of the number of
    authors: 16 busy authors sign about 35 batches per second instead of 160. The burst
    size is divided by the square of the slowdown.
    """

    def __init__(self, burst: int, interval: float) -> None:
        self._burst, self._interval = burst, interval
        self._level = float(burst)
        self._remote_rate = 0.0
        """Other nodes' batches per second, as a count that decays over about a
        second."""
        self._filled_at = 0.0

    def record_remote_spending(self, tokens: int, now: float) -> None:
        """Record that other nodes have spent tokens from their own buckets."""
        self.time_until_token(now)
        self._remote_rate += tokens

    def spend(self, now: float, tokens: float = 1.0) -> None:
        """Remove tokens from the bucket."""
        self.time_until_token(now)
        self._level -= tokens

    def time_until_token(self, now: float) -> float:
        """
        Refill the bucket, and return the seconds until it has a token (0 if it does).
        """
        passed, self._filled_at = now - self._filled_at, now
        self._remote_rate *= exp(-max(0.0, passed))
        shares = min(MAX_SLOWDOWN, 1 + self._remote_rate * self._interval)
        interval = self._interval * shares
        # Add a tiny margin, so that waiting exactly the returned time is enough.
        gained = passed / interval + 1e-9 if interval else self._burst
        self._level = min(max(1.0, self._burst / shares**2), self._level + gained)
        return max(0.0, 1 - self._level) * interval
