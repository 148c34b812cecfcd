"""
What is said here, from the user's words to a signed batch and its answer.

Words are checked and wait; all that waits is signed together as one run of the own
feed, which gives each message its id. One run at a time is on its way to the disk; what
is said meanwhile is the next. Only when it is on disk does it leave the node, and does
`say` answer. A run that can't be written gives its ids back (nobody has seen them), and
all that waits is refused with it.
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
"""Bodies in one run: with their bookkeeping it stays below the 256 KiB of a run."""

MAX_BATCH_KEY_BYTES = 4096
"""Keys of private rooms in one run: sealing for some 50 nodes takes milliseconds."""

MAX_RATE_LIMITED_USERS = 10_000
"""Users whose pace is known."""

ACTION, UNENCRYPTED = "action", "unsealed"
"""In the place of a kind, in a private room: its entries are made when its turn has
come, for who is a member then."""

SINGLE_MESSAGE_COST = 0.8
"""What the signature of a single message takes from the bucket: who speaks as often as
it may sign gains a little with each, so it is not fast, and does not wait for ever."""

MAX_SLOWDOWN = 6.0
"""A flood of others' runs may slow our own so many times, but not stop them."""


class PendingEntry(NamedTuple):
    """One thing said, checked, waiting for its id."""

    kind: str
    """Of the entry, which is ``private`` or ``sealed`` for all that is encrypted."""
    body: bytes
    request: SayRequest
    """As it is shown, and who waits for it."""


class LocalFeed:
    """What this process says, in a feed of its own."""

    def __init__(self, state: ChatState, rooms: RoomActions) -> None:
        self._state, self._rooms = state, rooms
        self._author, self._config = state.author, state.config
        self.signing_limiter = TokenBucket(
            state.config.signing_burst, state.config.signing_interval
        )
        """How often a run may be signed."""
        self.needs_introduction = state.introduction.last is None
        """The first entry is to be written though nobody has said anything."""
        self._waiting: deque[PendingEntry] = deque()
        self._writing: list[PendingEntry] = []
        """What the run holds that is on its way to the disk."""
        self._clock_before = 0
        self._user_limiters = types.BoundedDict[str, TokenBucket](
            MAX_RATE_LIMITED_USERS
        )
        """How fast each local user speaks; who spoke longest ago is forgotten first."""

    def enqueue(self, asked: SayRequest) -> None:
        """Let *asked* wait. Raises UsageError, Refused or RateLimitError, with a sentence."""
        said = (
            self._prepare_broadcast(asked)
            if asked.kind == BROADCAST
            else self._prepare_message(asked)
        )
        if (waiting := len(self._waiting)) >= self._config.max_pending:
            raise RefusedError(
                f"{waiting} messages are already waiting to be saved; try again later"
            )
        # a room that is made again invites all at once; that has its own bound
        is_free = said.kind == ACTION and asked.kind in ("invite", "leave")
        if self._config.say_rate and not is_free:
            self._check_rate_limit(said.request.nick, self._state.now)
        self._waiting.append(said)

    def enqueue_bodies(self, bodies: Iterable[Body]) -> None:
        """Let entries wait that nobody has asked for."""
        self._waiting.extend(map(_internal_entry, bodies))

    def signing_delay(self) -> float:
        """Seconds until a run may be signed; infinite: there is nothing to do."""
        is_due = not self._writing and (self._waiting or self.needs_introduction)
        return self.signing_limiter.time_until_token(self._state.now) if is_due else inf

    def sign(self) -> tuple[StoredBatch | None, list[RequestRejected]]:
        """The next run, on its way to the disk from now on; and what is refused."""
        state = self._state
        state.correct_clock()
        said, refused = self._next_entries()
        feed, first = self._author.feed, self._author.next_seq
        introduces, self.needs_introduction = (
            self.needs_introduction and first == 1,
            False,
        )
        if not said and not introduces:
            return None, refused
        self.signing_limiter.spend(
            state.now, SINGLE_MESSAGE_COST if len(said) == 1 else 1.0
        )
        if first == 1:
            opening = "open", msgpack.encode(state.introduction)
            said.insert(0, _internal_entry(opening, state.introduction.name))
        self._writing, self._clock_before = said, state.clock.value
        entries, lines = [], []
        answered: set[str] = set()  # the chain orders the rest of the run
        for seq, (kind, body, asked) in enumerate(said, first):
            room = RoomName(asked.room)
            after = () if room in answered else state.heads.dependencies_for(feed, room)
            answered.add(room)
            entries.append(Entry(state.tick(), state.wall_ms, after, kind, body))
            lines.append(_message_for(EntryId(*feed, seq), entries[-1], asked))
        run = self._author.compose(entries)
        return StoredBatch(run, tuple(lines), records_in(run)), refused

    def handle_write_done(self, run: Batch) -> list[RequestCompleted]:
        """*run* is on disk: `say` is answered, with the id of each message."""
        asks = enumerate([one.request.request_id for one in self._writing], run.first)
        self._writing = []
        return [
            RequestCompleted(a, EntryId(*run.feed, n)) for n, a in asks if a is not None
        ]

    def handle_write_failed(self, run: Batch, why: str) -> list[RequestRejected]:
        """*run* is not on disk: its ids go back, all that waits is refused."""
        self._author.roll_back(run)
        self._state.clock.roll_back(self._clock_before)
        self._rooms.handle_write_failed()
        asks = [one.request.request_id for one in (*self._writing, *self._waiting)]
        self._writing, self._waiting = [], deque()
        return [RequestRejected(ask, why) for ask in asks if ask is not None]

    def _next_entries(self) -> tuple[list[PendingEntry], list[RequestRejected]]:
        """
        A change of a private room counts when it is on disk: so what may depend on it,
        or it on what was said before, waits for the next run.
        """
        said: list[PendingEntry] = []
        refused: list[RequestRejected] = []
        size, key_bytes, has_change = 0, 0, False
        while self._waiting and len(said) < MAX_BATCH_ENTRIES - 1:
            kind, body, asked = one = self._waiting[0]
            size += len(body)
            if said and (size > MAX_BATCH_BODY_BYTES or kind == ACTION):
                break
            is_full = (
                key_bytes > MAX_BATCH_KEY_BYTES or len(said) > MAX_BATCH_ENTRIES - 3
            )
            if kind == UNENCRYPTED and (has_change or is_full):
                break
            self._waiting.popleft()
            try:
                if kind == ACTION:
                    steps = map(_entry_for_step, self._rooms.plan(asked))
                    self._waiting.extendleft(reversed(_attach_request(asked, *steps)))
                elif kind == UNENCRYPTED:
                    sealed = self._encrypt(one, len(said))
                    key_bytes += sum(len(k.body) for k in sealed if k.kind == ROOM_KEY)
                    said += sealed
                else:
                    has_change |= kind == ROOM_CHANGE
                    said.append(one)
            except UsageError as mistake:
                refused.append(RequestRejected(asked.request_id, str(mistake)))
        return said, refused

    def _encrypt(self, said: PendingEntry, place: int) -> list[PendingEntry]:
        """*said* at that *place* of the next run, behind a new key if one is needed."""
        seq = max(self._author.next_seq, 2) + place  # 1 is the opening
        id = EntryId(*self._author.feed, seq)
        *key, last = bodies = self._rooms.encrypt(said.request, said.body, id)
        if bodies[0][0] == ROOM_KEY:
            self.enqueue_bodies(self._rooms.changes_to_republish(said.request.room))
        if last[0] != ROOM_MESSAGE:
            return _attach_request(said.request, _internal_entry(last))
        return [*map(_internal_entry, key), PendingEntry(*last, said.request)]

    # --- what may be said, and the body that says it ------------------------------

    def _check_rate_limit(self, nick: str, now: float) -> None:
        """What is too fast is refused, not queued: every node stores every message."""
        rate, burst = self._config.say_rate, self._config.say_burst
        bucket = self._user_limiters.get(nick.casefold()) or TokenBucket(
            burst, 1 / rate
        )
        self._user_limiters.put(nick.casefold(), bucket)
        if wait := bucket.time_until_token(now):
            why = f"the limit is {rate:g} messages per second, in bursts of {burst}"
            why = f"{nick} is sending too fast: {why}; try again in {wait:.1f} s"
            raise RateLimitError(why, wait)
        bucket.spend(now)

    def _prepare_message(self, asked: SayRequest) -> PendingEntry:
        nick, kind = messages.validate_nick(asked.nick), asked.kind
        messages.validate_token_and_tags(asked.token, asked.tags)
        is_action = asked.room.startswith("&") and kind in ACTIONS
        text = (
            "" if is_action and kind not in RULE_KINDS else self._validate_text(asked)
        )
        if asked.room.startswith("@"):
            return self._prepare_direct_message(replace(asked, nick=nick, text=text))
        asked = replace(asked, nick=nick, text=text, peer=None)
        if asked.room.startswith("&"):
            return PendingEntry(
                ACTION if is_action else UNENCRYPTED, _room_plaintext(asked), asked
            )
        room = room_name(asked.room)
        return PendingEntry(kind, _encode_body(asked, room), replace(asked, room=room))

    def _validate_text(self, asked: SayRequest) -> str:
        kind = asked.kind
        if kind not in messages.ROOM_KINDS:
            raise UsageError(f"invalid message kind {kind!r}")
        if (kind in messages.REFERRING_KINDS) != (asked.target is not None):
            problem = "cannot have" if asked.target else "needs"
            raise UsageError(f"a message of kind {kind!r} {problem} a target message")
        if kind in messages.OPTIONAL_TEXT_KINDS and is_blank(asked.text):
            return ""
        if kind == "react":
            return messages.validate_emoji(asked.text)
        return messages.validate_text(asked.text, self._config.max_text_bytes)

    def _prepare_direct_message(self, asked: SayRequest) -> PendingEntry:
        directory = self._state.directory
        place = directory.expand_nick_suffix(direct_conversation_name(asked.room))
        if asked.kind == "topic":
            raise UsageError(f"cannot set a topic in a direct message ({place})")
        to, name = asked.peer or directory.resolve(place), place.split("@")[1]
        body = self._rooms.cipher.encrypt(
            to, _encode_body(asked, kind=asked.kind, peer=name)
        )
        directory.record_direct_message(to)
        kind = PRIVATE if asked.kind == "say" else asked.kind
        shown = replace(asked, kind=kind, room="@" + name, peer=to)
        return PendingEntry(PRIVATE, body, shown)

    def _prepare_broadcast(self, asked: SayRequest) -> PendingEntry:
        """Its topic is in the place of the room, its payload, base64, of the text."""
        topic, payload = asked.room, b64decode(asked.text)
        size, most = len(topic.encode()) + len(payload), self._config.max_text_bytes
        if size > most:
            raise UsageError(
                f"topic and payload are too long: {size} bytes (at most {most})"
            )
        body = msgpack.encode(messages.BroadcastBody(topic, payload))
        return PendingEntry(
            BROADCAST,
            body,
            SayRequest(asked.request_id, BROADCAST, "", topic, asked.text),
        )


def _encode_body(
    asked: SayRequest, room: str = "", kind: str = "say", peer: str = ""
) -> bytes:
    id, hlc = asked.target or (None, None)
    said = asked.nick, asked.text, asked.token, asked.tags, id, hlc, room
    return msgpack.encode(messages.MessageBody(*said, kind, peer))


def _room_plaintext(asked: SayRequest) -> bytes:
    """A line of a private room; who joins one makes a key, and says nothing."""
    return b"" if asked.kind == "join" else _encode_body(asked, kind=asked.kind)


def _internal_entry(body: Body, nick: str = "?") -> PendingEntry:
    return PendingEntry(*body, SayRequest(None, body[0], "", nick, ""))


def _entry_for_step(step: Body | SayRequest) -> PendingEntry:
    if not isinstance(step, SayRequest):
        return _internal_entry(step)
    step = replace(step, request_id=None, token=None)
    return PendingEntry(UNENCRYPTED, _room_plaintext(step), step)


def _attach_request(asked: SayRequest, *steps: PendingEntry) -> list[PendingEntry]:
    """*steps*, of which the last one answers *asked*."""
    shown = replace(steps[-1].request, request_id=asked.request_id, token=asked.token)
    return [*steps[:-1], steps[-1]._replace(request=shown)]


def _message_for(id: EntryId, entry: Entry, asked: SayRequest) -> ChatMessage:
    shown = RoomName(asked.room) or None, asked.nick, asked.kind, asked.text
    line = ChatMessage(
        0, id, *shown, entry.wall_ms, 0, False, asked.target, hlc=entry.hlc
    )
    to = asked.room[1:] if asked.peer else ""
    return replace(line, peer=asked.peer, to=to, tags=asked.tags, token=asked.token)


class TokenBucket:
    """
    A bucket of *burst* tokens, refilled by one every *interval* seconds.

    For the runs that a node signs the interval grows with the rate at which others sign
    theirs, since every node checks all signatures: where 16 authors speak fast they
    make about 35 runs a second together, not 160 (it grows with the root of their
    number). The burst shrinks with the square of that.
    """

    def __init__(self, burst: int, interval: float) -> None:
        self._burst, self._interval = burst, interval
        self._level = float(burst)
        self._remote_rate = 0.0
        """Runs of others, each fading within about a second: the rate of them."""
        self._filled_at = 0.0

    def record_remote_spending(self, tokens: int, now: float) -> None:
        """Others have spent so many *tokens* of their own buckets."""
        self.time_until_token(now)
        self._remote_rate += tokens

    def spend(self, now: float, tokens: float = 1.0) -> None:
        """Take *tokens* out."""
        self.time_until_token(now)
        self._level -= tokens

    def time_until_token(self, now: float) -> float:
        """Refill it. Seconds until there is a token; 0: there is one."""
        passed, self._filled_at = now - self._filled_at, now
        self._remote_rate *= exp(-max(0.0, passed))
        shares = min(MAX_SLOWDOWN, 1 + self._remote_rate * self._interval)
        interval = self._interval * shares
        # a hair more, so that waiting for exactly wait() seconds is enough
        gained = passed / interval + 1e-9 if interval else self._burst
        self._level = min(max(1.0, self._burst / shares**2), self._level + gained)
        return max(0.0, 1 - self._level) * interval
