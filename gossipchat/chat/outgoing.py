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
from gossipchat.chat.events import Line, SayAsked, StoredRun
from gossipchat.chat.messages import CAST, PRIVATE, ROOM_CHANGE, ROOM_KEY, ROOM_LINE
from gossipchat.chat.private_rooms import records_in
from gossipchat.chat.room_actions import ACTIONS, Body, RoomActions
from gossipchat.chat.rules import KINDS
from gossipchat.chat.state import ChatState
from gossipchat.effects import Answered, Declined
from gossipchat.errors import Refused, TooFast, UsageError
from gossipchat.log.entry import Entry
from gossipchat.log.run import MAX_RUN_ENTRIES, Run
from gossipchat.types import EntryId, RoomName, is_blank, private_name, room_name

MAX_BATCH_BODY_BYTES = 160 * 1024
"""Bodies in one run: with their bookkeeping it stays below the 256 KiB of a run."""

MAX_BATCH_KEY_BYTES = 4096
"""Keys of private rooms in one run: sealing for some 50 nodes takes milliseconds."""

MAX_REMEMBERED = 10_000
"""Users whose pace is known."""

ACTION, UNSEALED = "action", "unsealed"
"""In the place of a kind, in a private room: its entries are made when its turn has
come, for who is a member then."""

LONE = 0.8
"""What the signature of a single message takes from the bucket: who speaks as often as
it may sign gains a little with each, so it is not fast, and does not wait for ever."""

MOST_SHARES = 6.0
"""A flood of others' runs may slow our own so many times, but not stop them."""


class Utterance(NamedTuple):
    """One thing said, checked, waiting for its id."""

    kind: str
    """Of the entry, which is ``private`` or ``sealed`` for all that is encrypted."""
    body: bytes
    asked: SayAsked
    """As it is shown, and who waits for it."""


class OwnFeed:
    """What this process says, in a feed of its own."""

    def __init__(self, state: ChatState, rooms: RoomActions) -> None:
        self._state, self._rooms = state, rooms
        self._author, self._config = state.author, state.config
        self.pace = TokenBucket(state.config.seal_burst, state.config.seal_interval)
        """How often a run may be signed."""
        self.introduces = state.opening.last is None
        """The first entry is to be written though nobody has said anything."""
        self._waiting: deque[Utterance] = deque()
        self._writing: list[Utterance] = []
        """What the run holds that is on its way to the disk."""
        self._clock_before = 0
        self._users = types.BoundedDict[str, TokenBucket](MAX_REMEMBERED)
        """How fast each local user speaks; who spoke longest ago is forgotten first."""

    def take(self, asked: SayAsked) -> None:
        """Let *asked* wait. Raises UsageError, Refused or TooFast, with a sentence."""
        said = self._cast(asked) if asked.kind == CAST else self._checked(asked)
        if (waiting := len(self._waiting)) >= self._config.max_pending:
            raise Refused(f"{waiting} messages already wait for the disk: try again")
        # a room that is made again invites all at once; that has its own bound
        is_free = said.kind == ACTION and asked.kind in ("invite", "leave")
        if self._config.say_rate and not is_free:
            self._check_pace(said.asked.nick, self._state.now)
        self._waiting.append(said)

    def add(self, bodies: Iterable[Body]) -> None:
        """Let entries wait that nobody has asked for."""
        self._waiting.extend(map(_unasked, bodies))

    def wait(self) -> float:
        """Seconds until a run may be signed; infinite: there is nothing to do."""
        is_due = not self._writing and (self._waiting or self.introduces)
        return self.pace.wait(self._state.now) if is_due else inf

    def sign(self) -> tuple[StoredRun | None, list[Declined]]:
        """The next run, on its way to the disk from now on; and what is refused."""
        state = self._state
        state.set_clock_right()
        said, refused = self._next_said()
        feed, first = self._author.feed, self._author.next_seq
        introduces, self.introduces = self.introduces and first == 1, False
        if not said and not introduces:
            return None, refused
        self.pace.spend(state.now, LONE if len(said) == 1 else 1.0)
        if first == 1:
            opening = "open", msgpack.encode(state.opening)
            said.insert(0, _unasked(opening, state.opening.name))
        self._writing, self._clock_before = said, state.clock.value
        entries, lines = [], []
        answered: set[str] = set()  # the chain orders the rest of the run
        for seq, (kind, body, asked) in enumerate(said, first):
            room = RoomName(asked.room)
            after = () if room in answered else state.heads.seen_by(feed, room)
            answered.add(room)
            entries.append(Entry(state.tick(), state.wall_ms, after, kind, body))
            lines.append(_line(EntryId(*feed, seq), entries[-1], asked))
        run = self._author.compose(entries)
        return StoredRun(run, tuple(lines), records_in(run)), refused

    def written(self, run: Run) -> list[Answered]:
        """*run* is on disk: `say` is answered, with the id of each message."""
        asks = enumerate([one.asked.ask for one in self._writing], run.first)
        self._writing = []
        return [Answered(a, EntryId(*run.feed, n)) for n, a in asks if a is not None]

    def not_written(self, run: Run, why: str) -> list[Declined]:
        """*run* is not on disk: its ids go back, all that waits is refused."""
        self._author.take_back(run)
        self._state.clock.take_back(self._clock_before)
        self._rooms.not_written()
        asks = [one.asked.ask for one in (*self._writing, *self._waiting)]
        self._writing, self._waiting = [], deque()
        return [Declined(ask, why) for ask in asks if ask is not None]

    def _next_said(self) -> tuple[list[Utterance], list[Declined]]:
        """
        A change of a private room counts when it is on disk: so what may depend on it,
        or it on what was said before, waits for the next run.
        """
        said: list[Utterance] = []
        refused: list[Declined] = []
        size, key_bytes, has_change = 0, 0, False
        while self._waiting and len(said) < MAX_RUN_ENTRIES - 1:
            kind, body, asked = one = self._waiting[0]
            size += len(body)
            if said and (size > MAX_BATCH_BODY_BYTES or kind == ACTION):
                break
            is_full = key_bytes > MAX_BATCH_KEY_BYTES or len(said) > MAX_RUN_ENTRIES - 3
            if kind == UNSEALED and (has_change or is_full):
                break
            self._waiting.popleft()
            try:
                if kind == ACTION:
                    steps = map(_step, self._rooms.plan(asked))
                    self._waiting.extendleft(reversed(_answering(asked, *steps)))
                elif kind == UNSEALED:
                    sealed = self._sealed(one, len(said))
                    key_bytes += sum(len(k.body) for k in sealed if k.kind == ROOM_KEY)
                    said += sealed
                else:
                    has_change |= kind == ROOM_CHANGE
                    said.append(one)
            except UsageError as mistake:
                refused.append(Declined(asked.ask, str(mistake)))
        return said, refused

    def _sealed(self, said: Utterance, place: int) -> list[Utterance]:
        """*said* at that *place* of the next run, behind a new key if one is needed."""
        seq = max(self._author.next_seq, 2) + place  # 1 is the opening
        id = EntryId(*self._author.feed, seq)
        *key, last = bodies = self._rooms.seal(said.asked, said.body, id)
        if bodies[0][0] == ROOM_KEY:
            self.add(self._rooms.repeated(said.asked.room))
        if last[0] != ROOM_LINE:
            return _answering(said.asked, _unasked(last))
        return [*map(_unasked, key), Utterance(*last, said.asked)]

    # --- what may be said, and the body that says it ------------------------------

    def _check_pace(self, nick: str, now: float) -> None:
        """What is too fast is refused, not queued: every node stores every message."""
        rate, burst = self._config.say_rate, self._config.say_burst
        bucket = self._users.get(nick.casefold()) or TokenBucket(burst, 1 / rate)
        self._users.put(nick.casefold(), bucket)
        if wait := bucket.wait(now):
            why = f"{rate:g} messages a second are taken, and {burst} after a pause"
            why = f"{nick} speaks too fast: {why}; try again in {wait:.1f} s"
            raise TooFast(why, wait)
        bucket.spend(now)

    def _checked(self, asked: SayAsked) -> Utterance:
        nick, kind = messages.checked_nick(asked.nick), asked.kind
        messages.check_extras(asked.token, asked.tags)
        is_action = asked.room.startswith("&") and kind in ACTIONS
        text = "" if is_action and kind not in KINDS else self._checked_text(asked)
        if asked.room.startswith("@"):
            return self._private(replace(asked, nick=nick, text=text))
        asked = replace(asked, nick=nick, text=text, peer=None)
        if asked.room.startswith("&"):
            return Utterance(ACTION if is_action else UNSEALED, _plain(asked), asked)
        room = room_name(asked.room)
        return Utterance(kind, _body(asked, room), replace(asked, room=room))

    def _checked_text(self, asked: SayAsked) -> str:
        kind = asked.kind
        if kind not in messages.IN_ROOMS:
            raise UsageError(f"{kind!r} is nothing that can be said in a room")
        if (kind in messages.REFERRING) != (asked.target is not None):
            raise UsageError(f"{kind}: which message is meant?")
        if kind in messages.MAY_BE_EMPTY and is_blank(asked.text):
            return ""
        if kind == "react":
            return messages.checked_emoji(asked.text)
        return messages.checked_text(asked.text, self._config.max_text_bytes)

    def _private(self, asked: SayAsked) -> Utterance:
        directory = self._state.directory
        place = directory.spelled_out(private_name(asked.room))
        if asked.kind == "topic":
            raise UsageError(f"{place}: a private conversation has no topic")
        to, name = asked.peer or directory.find(place), place.split("@")[1]
        body = self._rooms.cipher.encrypt(to, _body(asked, kind=asked.kind, peer=name))
        directory.wrote(to)
        kind = PRIVATE if asked.kind == "say" else asked.kind
        shown = replace(asked, kind=kind, room="@" + name, peer=to)
        return Utterance(PRIVATE, body, shown)

    def _cast(self, asked: SayAsked) -> Utterance:
        """Its topic is in the place of the room, its payload, base64, of the text."""
        topic, payload = asked.room, b64decode(asked.text)
        size, most = len(topic.encode()) + len(payload), self._config.max_text_bytes
        if size > most:
            limit = f"at most {most} can be told at once"
            raise UsageError(f"topic and payload have {size} bytes; {limit}")
        body = msgpack.encode(messages.CastBody(topic, payload))
        return Utterance(CAST, body, SayAsked(asked.ask, CAST, "", topic, asked.text))


def _body(asked: SayAsked, room: str = "", kind: str = "say", peer: str = "") -> bytes:
    id, hlc = asked.target or (None, None)
    said = asked.nick, asked.text, asked.token, asked.tags, id, hlc, room
    return msgpack.encode(messages.Said(*said, kind, peer))


def _plain(asked: SayAsked) -> bytes:
    """A line of a private room; who joins one makes a key, and says nothing."""
    return b"" if asked.kind == "join" else _body(asked, kind=asked.kind)


def _unasked(body: Body, nick: str = "?") -> Utterance:
    return Utterance(*body, SayAsked(None, body[0], "", nick, ""))


def _step(step: Body | SayAsked) -> Utterance:
    if not isinstance(step, SayAsked):
        return _unasked(step)
    step = replace(step, ask=None, token=None)
    return Utterance(UNSEALED, _plain(step), step)


def _answering(asked: SayAsked, *steps: Utterance) -> list[Utterance]:
    """*steps*, of which the last one answers *asked*."""
    shown = replace(steps[-1].asked, ask=asked.ask, token=asked.token)
    return [*steps[:-1], steps[-1]._replace(asked=shown)]


def _line(id: EntryId, entry: Entry, asked: SayAsked) -> Line:
    shown = RoomName(asked.room) or None, asked.nick, asked.kind, asked.text
    line = Line(0, id, *shown, entry.wall_ms, 0, False, asked.target, hlc=entry.hlc)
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
        self._others = 0.0
        """Runs of others, each fading within about a second: the rate of them."""
        self._filled_at = 0.0

    def others_spent(self, tokens: int, now: float) -> None:
        """Others have spent so many *tokens* of their own buckets."""
        self.wait(now)
        self._others += tokens

    def spend(self, now: float, tokens: float = 1.0) -> None:
        """Take *tokens* out."""
        self.wait(now)
        self._level -= tokens

    def wait(self, now: float) -> float:
        """Refill it. Seconds until there is a token; 0: there is one."""
        passed, self._filled_at = now - self._filled_at, now
        self._others *= exp(-max(0.0, passed))
        shares = min(MOST_SHARES, 1 + self._others * self._interval)
        interval = self._interval * shares
        # a hair more, so that waiting for exactly wait() seconds is enough
        gained = passed / interval + 1e-9 if interval else self._burst
        self._level = min(max(1.0, self._burst / shares**2), self._level + gained)
        return max(0.0, 1 - self._level) * interval
