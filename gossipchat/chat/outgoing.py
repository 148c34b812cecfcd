"""
What is said here, from the user's words to a signed batch and its answer.

Words are checked and wait; all that waits is signed together as one run of the own
feed, which gives each message its id. One run at a time is on its way to the disk; what
is said meanwhile is the next. Only when it is on disk does it leave the node, and does
`say` answer. A run that can't be written gives its ids back (nobody has seen them), and
all that waits is refused with it.
"""

from __future__ import annotations

from base64 import b64decode
from collections import OrderedDict, deque
from collections.abc import Hashable, Iterable
from math import exp
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.directory import Directory
from gossipchat.chat.events import Answer, Line, Refuse, SayAsked, StoredRun
from gossipchat.chat.incoming import Heads
from gossipchat.chat.messages import (
    CAST,
    PRIVATE,
    REFERRING,
    ROOM_CHANGE,
    ROOM_KEY,
    ROOM_LINE,
    SPOKEN,
    TAGS_ALONE,
    AuthorIntroduction,
    cast_body,
    checked_emoji,
    checked_nick,
    checked_tags,
    checked_text,
    checked_token,
    opening_body,
    private_text,
    sealed_text,
    spoken_body,
)
from gossipchat.chat.private import PrivateCipher
from gossipchat.chat.room_actions import ACTIONS, Body, RoomActions
from gossipchat.chat.rules import KINDS
from gossipchat.errors import Refused, UsageError
from gossipchat.log.clock import HybridClock
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author
from gossipchat.log.run import MAX_RUN_ENTRIES, Run
from gossipchat.types import (
    AuthorKey,
    EntryId,
    Reference,
    RoomName,
    is_blank,
    private_name,
    room_name,
)

MAX_BATCH_BODY_BYTES = 160 * 1024
"""Bodies in one run: with their bookkeeping it stays below the 256 KiB of a run."""

MAX_BATCH_KEY_BYTES = 4096
"""Keys of private rooms in one run: sealing for some 50 nodes takes milliseconds."""

ACTION = "action"
"""In the place of a kind: what it is made of is decided when its turn has come."""

LONE = 0.8
"""What the signature of a single message takes from the bucket: who speaks as often as
it may sign gains a little with each, so it is not fast, and does not wait for ever."""


class Utterance(NamedTuple):
    """One thing said, checked, waiting for its id."""

    ask: Hashable
    kind: str
    """Of the entry, which is ``private`` for all that is encrypted."""
    body: bytes
    line: Line
    """As it is shown; its number and times follow."""
    asked: SayAsked | None = None
    """In a private room, as long as *body* is not sealed."""


class OwnFeed:
    """
    What this process says: a feed of its own, in an epoch of its own.

    Args:
        author: signs it.
        opening: what its first entry tells of this node.
        cipher: encrypts private messages; None: nothing private can be said here.
    """

    def __init__(
        self,
        author: Author,
        opening: AuthorIntroduction,
        config: ChatConfig,
        clock: HybridClock,
        heads: Heads,
        directory: Directory,
        cipher: PrivateCipher | None,
        rooms: RoomActions,
    ) -> None:
        self._rooms = rooms
        self._author = author
        self._opening = opening
        self._config = config
        self._clock = clock
        self._heads = heads
        self._directory = directory
        self._cipher = cipher
        self._pace = TokenBucket(config.seal_burst, config.seal_interval)
        self._users: OrderedDict[str, TokenBucket] = OrderedDict()
        """How fast each local user speaks; who spoke longest ago is forgotten first."""
        self._introduces = False
        """The first entry is to be written though nobody has said anything."""
        self._waiting: deque[Utterance] = deque()
        self._writing: list[Utterance] = []
        """What the run holds that is on its way to the disk."""
        self._run: Run | None = None
        """That run."""
        self._clock_before = 0
        self._tokens: OrderedDict[str, EntryId] = OrderedDict()
        self._same_token: dict[str, list[Hashable]] = {}
        """Who else has asked to say what waits with this token."""

    def introduce(self) -> None:
        """Say who we are, before anything else is said."""
        self._introduces = self._author.next_seq == 1

    def take(self, asked: SayAsked, now: float) -> list[Answer | Refuse]:
        """Let *asked* wait, or answer it at once (a known token, a mistake)."""
        try:
            said = self._checked(asked)
        except UsageError as mistake:
            return [Refuse(asked.ask, str(mistake))]
        token = said.line.token
        if token is not None:
            if token in self._tokens:
                return [Answer(asked.ask, self._tokens[token])]
            if token in self._same_token:
                self._same_token[token].append(asked.ask)
                return []
        if len(self._waiting) >= self._config.max_pending:
            why = f"{len(self._waiting)} messages already wait for the disk: try again"
            return [Refuse(asked.ask, why)]
        nick, rate = said.line.nick, self._config.say_rate
        # a room that is made again invites all at once; that has its own bound
        is_paced = rate and (
            said.kind != ACTION or asked.kind not in ("invite", "leave")
        )
        wait = self._user_wait(nick, now) if is_paced else 0.0
        if wait > 0:
            why = (
                f"{nick} speaks too fast: {rate:g} messages a second are taken, and"
                f" {self._config.say_burst} after a pause; try again in {wait:.1f} s"
            )
            return [Refuse(asked.ask, why, wait)]
        if token is not None:
            self._same_token[token] = []
        self._waiting.append(said)
        return []

    def add(self, bodies: Iterable[Body]) -> None:
        """Let entries wait that nobody has asked for."""
        self._waiting.extend(map(_unasked, bodies))

    def _user_wait(self, nick: str, now: float) -> float:
        """
        Seconds until *nick* may say one more; 0: now, and it counts.

        What is too fast is refused, never queued: every node stores every message.
        """
        folded = nick.casefold()
        bucket = self._users.get(folded)
        if bucket is None:
            interval = 1 / self._config.say_rate
            bucket = self._users[folded] = TokenBucket(self._config.say_burst, interval)
            if len(self._users) > self._config.max_nicks:
                self._users.popitem(last=False)
        self._users.move_to_end(folded)
        wait = bucket.wait(now)
        if wait == 0:
            bucket.spend(now)
        return wait

    def others_signed(self, runs: int, now: float) -> None:
        """So many *runs* of others came: the more they are, the rarer are ours."""
        self._pace.others_spent(runs, now)

    def wait(self, now: float) -> float | None:
        """Seconds until a run may be signed; None: there is nothing to do."""
        if self._run is not None or not (self._waiting or self._introduces):
            return None
        return self._pace.wait(now)

    def sign(self, now: float, wall_ms: int) -> tuple[StoredRun | None, list[Refuse]]:
        """The next run, on its way to the disk from now on; and what is refused."""
        self._writing, refused = self._next_said(wall_ms)
        if not self._writing and not self._introduces:
            return None, refused
        self._pace.spend(now, LONE if len(self._writing) == 1 else 1.0)
        entries: list[Entry] = []
        lines: list[Line] = []
        first, self._clock_before = self._author.next_seq, self._clock.value
        if first == 1:
            hlc, body = self._clock.tick(wall_ms), opening_body(self._opening)
            entries.append(Entry(hlc, wall_ms, (), "open", body))
            name = self._opening.name
            id = EntryId(*self._author.feed, 1)
            lines.append(Line.of(id, entries[0], None, name, "open", ""))
        self._introduces = False
        answered: set[RoomName] = set()  # the chain orders the rest of the run
        for said in self._writing:
            room = said.line.room
            after: list[EntryId] = []
            if room is not None and room not in answered:
                after = self._heads.seen_by(*self._author.feed, room)
                answered.add(room)
            hlc, seq = self._clock.tick(wall_ms), first + len(entries)
            entries.append(Entry(hlc, wall_ms, tuple(after), said.kind, said.body))
            id = EntryId(*self._author.feed, seq)
            lines.append(replace(said.line, id=id, hlc=hlc, wall_ms=wall_ms))
        self._run = self._author.compose(entries)
        return StoredRun(self._run, self._author.tip, tuple(lines)), refused

    def _next_said(self, wall_ms: int) -> tuple[list[Utterance], list[Refuse]]:
        """
        A change of a private room counts when it is on disk: so what may depend on it,
        or it on what was said before, waits for the next run.
        """
        said: list[Utterance] = []
        refused: list[Refuse] = []
        size, key_bytes, has_change = 0, 0, False
        while self._waiting and len(said) < MAX_RUN_ENTRIES - 1:
            one = self._waiting[0]
            size += len(one.body)
            if said and (size > MAX_BATCH_BODY_BYTES or one.kind == ACTION):
                break
            if one.asked is None:
                said.append(self._waiting.popleft())
                has_change |= one.kind == ROOM_CHANGE
                continue
            is_full = key_bytes > MAX_BATCH_KEY_BYTES or len(said) > MAX_RUN_ENTRIES - 3
            if has_change or is_full:
                break
            self._waiting.popleft()
            try:
                if one.kind == ACTION:
                    self._waiting.extendleft(reversed(self._steps(one.asked, wall_ms)))
                    continue
                seq = max(self._author.next_seq, 2) + len(said)  # 1 is the opening
                id = EntryId(*self._author.feed, seq)
                bodies = self._rooms.seal(one.asked, one.body, id)
            except UsageError as mistake:
                refused += self._refusals(one, str(mistake))
                continue
            if bodies[0][0] == ROOM_KEY:
                key_bytes += len(bodies[0][1])
                said += map(_unasked, bodies[:-1])
                self.add(self._rooms.repeated(one.asked.room))
            said.append(Utterance(one.ask, *bodies[-1], one.line))
        return said, refused

    def _steps(self, asked: SayAsked, wall_ms: int) -> list[Utterance]:
        """What an action in a private room consists of; the last step answers it."""
        *steps, last = (
            _to_seal(replace(step, ask=None, token=None))
            if isinstance(step, SayAsked)
            else _unasked(step)
            for step in self._rooms.plan(asked, wall_ms)
        )
        line = replace(last.line, token=asked.token)
        return [*steps, last._replace(ask=asked.ask, line=line)]

    def _refusals(self, said: Utterance, why: str) -> list[Refuse]:
        asks = [said.ask, *self._same_token.pop(said.line.token or "", [])]
        return [Refuse(ask, why) for ask in asks if ask is not None]

    def written(self) -> list[Answer]:
        """The run is on disk: `say` is answered, with the id of each message."""
        run = self._taken_run()
        answers: list[Answer] = []
        for seq, said in enumerate(self._writing, run.last + 1 - len(self._writing)):
            id, token = EntryId(*run.feed, seq), said.line.token
            if said.ask is not None:
                answers.append(Answer(said.ask, id))
            if token is not None:
                answers += [Answer(ask, id) for ask in self._same_token.pop(token, [])]
                self._tokens[token] = id
                if len(self._tokens) > self._config.max_tokens:
                    self._tokens.popitem(last=False)
        return answers

    def not_written(self, why: str) -> list[Refuse]:
        """The run is not on disk: its ids go back, all that waits is refused."""
        self._author.take_back(self._taken_run())
        self._clock.take_back(self._clock_before)
        refused = [*self._writing, *self._waiting]
        self._waiting.clear()
        self._rooms.not_written()
        return [one for said in refused for one in self._refusals(said, why)]

    def _taken_run(self) -> Run:
        run, self._run = self._run, None
        assert run is not None, "no run was on its way to the disk"  # noqa: S101
        return run

    # --- what may be said, and the body that says it ------------------------------

    def _checked(self, asked: SayAsked) -> Utterance:
        """*asked* with its body. Raises UsageError with what is wrong with it."""
        if asked.kind == CAST:
            return self._cast(asked)
        nick, token = checked_nick(asked.nick), checked_token(asked.token)
        is_action = asked.room.startswith("&") and asked.kind in ACTIONS
        text = (
            "" if is_action and asked.kind not in KINDS else self._checked_text(asked)
        )
        if asked.room.startswith("&"):
            tags = checked_tags(asked.tags)
            said = _to_seal(replace(asked, nick=nick, text=text, tags=tags))
            return said._replace(kind=ACTION) if is_action else said
        if asked.room.startswith("@"):
            return self._private(asked, nick, text, token)
        room, kind = room_name(asked.room), asked.kind
        tags = checked_tags(asked.tags)
        body = spoken_body(room, nick, text, token, asked.target, tags)
        line = _line(room, nick, kind, text, token, asked.target, tags=tags)
        return Utterance(asked.ask, kind, body, line)

    def _cast(self, asked: SayAsked) -> Utterance:
        """Its topic is in the place of the room, its payload, base64, of the text."""
        topic, payload = asked.room, b64decode(asked.text)
        size = len(topic.encode()) + len(payload)
        if size > self._config.max_text_bytes:
            raise UsageError(
                f"topic and payload have {size} bytes; at most"
                f" {self._config.max_text_bytes} can be told at once"
            )
        line = _line(None, topic, CAST, asked.text)
        return Utterance(asked.ask, CAST, cast_body(topic, payload), line)

    def _checked_text(self, asked: SayAsked) -> str:
        if asked.kind in KINDS:
            return checked_text(asked.text, self._config.max_text_bytes)
        if asked.kind not in (*SPOKEN, *REFERRING, TAGS_ALONE):
            raise UsageError(f"{asked.kind!r} is nothing that can be said in a room")
        if (asked.kind in REFERRING) != (asked.target is not None):
            raise UsageError(f"{asked.kind}: which message is meant?")
        if asked.kind in ("redact", "hide", TAGS_ALONE) and is_blank(asked.text):
            return ""
        if asked.kind == "react":
            return checked_emoji(asked.text)
        if asked.kind == "topic" and is_blank(asked.text):
            return ""  # from now on there is none
        return checked_text(asked.text, self._config.max_text_bytes)

    def _private(
        self, asked: SayAsked, nick: str, text: str, token: str | None
    ) -> Utterance:
        place = self._directory.spelled_out(private_name(asked.room))
        if asked.kind == "topic":
            raise UsageError(f"{place}: a private conversation has no topic")
        if self._cipher is None:
            raise Refused("this node has no key for private messages")
        if asked.peer is None:
            to = self._directory.find(place)
        else:
            to = self._directory.addressee(asked.peer, place)
        self._directory.wrote(to.author)
        name, target = place[1:].partition("@")[0], asked.target
        tags = checked_tags(asked.tags)
        plain = private_text(asked.kind, nick, name, text, token, target, tags)
        body = self._cipher.encrypt(to.author, to.x25519, plain)
        kind = PRIVATE if asked.kind == "say" else asked.kind
        room = RoomName("@" + name)
        line = _line(room, nick, kind, text, token, target, to.author, name, tags)
        return Utterance(asked.ask, PRIVATE, body, line)


def _to_seal(asked: SayAsked) -> Utterance:
    """A line of a private room; who joins one makes a key, and says nothing."""
    nick, kind, text, tags = asked.nick, asked.kind, asked.text, asked.tags
    if kind == "join":
        line = _line(None, "?", ROOM_KEY, "", asked.token)
        return Utterance(asked.ask, ROOM_KEY, b"", line, asked)
    plain = sealed_text(kind, nick, text, asked.token, asked.target, tags)
    room = RoomName(asked.room)
    line = _line(room, nick, kind, text, asked.token, asked.target, tags=tags)
    return Utterance(asked.ask, ROOM_LINE, plain, line, asked)


def _unasked(body: Body) -> Utterance:
    return Utterance(None, *body, _line(None, "?", body[0], ""))


_UNSIGNED = EntryId(AuthorKey(b""), 0, 0)


def _line(
    room: RoomName | None,
    nick: str,
    kind: str,
    text: str,
    token: str | None = None,
    target: Reference | None = None,
    peer: AuthorKey | None = None,
    to: str = "",
    tags: str = "",
) -> Line:
    return Line(
        *(0, _UNSIGNED, room, nick, kind, text, 0, 0, False, target),
        token=token,
        peer=peer,
        to=to,
        tags=tags,
    )


# --- How often something may be done: at once after a quiet time, seldom when it is
# done all the time.


SHARED = 1.0
"""For each run of others in an interval ours grows by so much of what is set. A run
costs a node as much as thirty entries."""

MOST_SHARES = 6.0
"""The interval grows to so many times what is set: a flood of others' runs may slow
our own, but not stop them."""

MEMORY = 1.0
"""Seconds over which others' runs are averaged."""


class TokenBucket:
    """
    A bucket of *burst* tokens, refilled by one every *interval* seconds.

    For the runs that a node signs the interval grows with the rate at which others sign
    theirs, since every node checks all signatures: where 16 authors speak fast they
    make about 35 runs a second together, not 160 (it grows with the root of their
    number). The burst shrinks with the square of that.
    """

    def __init__(self, burst: int, interval: float) -> None:
        self._burst = burst
        self._interval = interval
        self._level = float(burst)
        self._filled_at = 0.0
        self._others = 0.0
        """Runs of others lately, fading with MEMORY: about the rate of them."""
        self._others_at = 0.0

    def others_spent(self, tokens: int, now: float) -> None:
        """Others have spent so many *tokens* of their own buckets."""
        self._fill(now)
        self._others = self._others_rate(now) + tokens / MEMORY
        self._others_at = now

    def wait(self, now: float) -> float:
        """Seconds until there is a token; 0: there is one."""
        self._fill(now)
        lacking = max(0.0, 1 - self._level)
        return lacking * self._interval * self._shares(now)

    def spend(self, now: float, tokens: float = 1.0) -> None:
        """Take *tokens* out."""
        self._fill(now)
        self._level -= tokens

    def _others_rate(self, now: float) -> float:
        return self._others * exp(-max(0.0, now - self._others_at) / MEMORY)

    def _shares(self, now: float) -> float:
        return min(MOST_SHARES, 1 + SHARED * self._others_rate(now) * self._interval)

    def _fill(self, now: float) -> None:
        if self._interval == 0:
            self._level = float(self._burst)
            return
        shares = self._shares(now)
        gained = (now - self._filled_at) / (self._interval * shares)
        # a hair above, so that waiting for exactly wait() seconds is enough
        most = max(1.0, self._burst / shares**2)
        self._level = min(most, self._level + gained + 1e-9)
        self._filled_at = now
