"""
Presence: who is logged in where, and under what name people know them.

A node tells of its users in registers (``log.feed``), each with an entry for each of up
to 16 users. What people see of all nodes is the ``Roster``. There, what a user here
does is seen at once; other nodes are told once a second.

A user is logged in through one or several sessions, such as a terminal and an IRC
client: the rooms are those of both, and the user is away when both are. Who only spoke
has a session as well, which makes way for anybody who logs in.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta, Struct, field
from msgspec.structs import replace

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.directory import Directory, marked
from gossipchat.chat.events import (
    Effect,
    Kicked,
    SayAsked,
    SessionOpened,
    User,
    UserChanged,
)
from gossipchat.chat.messages import checked_nick, folded
from gossipchat.effects import MemberNamed, Moment, Notify, Publish, StartTimer
from gossipchat.errors import Refused, UsageError
from gossipchat.log.clock import HybridClock, milliseconds
from gossipchat.log.entry import MAX_SEQ, MAX_WALL_MS, Entry
from gossipchat.log.feed import REGISTER_ENTRIES, REGISTERS, Author
from gossipchat.log.run import Run
from gossipchat.types import AuthorKey, FeedId, NodeName, RoomName, room_name

PUBLISH_INTERVAL = 1.0
"""Seconds between two times that others are told."""

TWIN_INTERVAL = 15.0
"""Seconds until a register that somebody else writes is written here once more: two
machines with one identity would else overwrite each other as fast as they can."""

# Together these fit into an entry of a register: who is let in can be told of.
MAX_ACCOUNT_BYTES = 128
MAX_ROOMS = 128
MAX_ROOMS_BYTES = 900
MAX_NOTE_BYTES = 200
"""Of a real name, and of why somebody is away or leaves."""

Key = tuple[AuthorKey, str]
"""A user: author and account."""


class Profile(Struct, frozen=True, omit_defaults=True):
    """A user as their node tells it: the body of an entry of kind ``user``."""

    account: str
    nick: str = ""
    """Empty: they are logged in no longer."""
    claimed: Annotated[int, Meta(ge=0)] = 0
    """When this user first went by this nick (hybrid clock): the earliest keeps it."""
    rooms: Annotated[tuple[RoomName, ...], Meta(max_length=MAX_ROOMS)] = ()
    away: str | None = None
    real: str = ""
    bot: bool = False
    since_ms: Annotated[int, Meta(ge=0, le=2**53)] = 0
    modes: str = ""
    reason: str | None = None
    """What they said when they last left a room, or all. The rest is as in ``User``."""


class SpeakerSession(NamedTuple):
    """The session of somebody who has spoken without being logged in."""

    account: str


class PublishDue(NamedTuple):
    """Timer: what has changed here may be told; and *register*, which a twin writes."""

    register: int | None = None


class GraceOver(NamedTuple):
    """Timer: the node *author*, unreachable since *since*, may be back by now."""

    author: AuthorKey
    since: float


class LingerOver(NamedTuple):
    """Timer: *session*, of somebody who only spoke, may be over."""

    session: SpeakerSession


class NodePresence(Struct):
    """What is known of a node that users are at."""

    name: NodeName
    reachable: bool = True
    since: float = 0.0
    """When it became unreachable."""
    hidden: bool = False
    """It has been so for longer than the grace, or has left."""
    registers: dict[int, dict[str, Profile]] = field(default_factory=dict)
    """What it has told last, by epoch and account."""
    profiles: dict[str, Profile] = field(default_factory=dict)
    """Its users who are logged in."""


class Roster:
    """
    The users of all members, and whose a nick is.

    A nick belongs to the earliest claim, (claimed, author, account); whoever else goes
    by it is shown as ``nick~abcd``, with the first hex digits of their node's key. So
    nodes that hold the same registers show the same, whatever came first.

    *me* and *name* are this node's. *directory* learns who can be written to.
    *registers_of* gives the registers that are held of an author.
    """

    def __init__(
        self,
        me: AuthorKey,
        name: NodeName,
        config: ChatConfig,
        directory: Directory,
        registers_of: Callable[[AuthorKey], Iterable[Run]],
    ) -> None:
        self._me = me
        self._config = config
        self._directory = directory
        self._registers_of = registers_of
        self._nodes = {me: NodePresence(name)}
        self._keys = {name: me}
        self._claims: dict[str, dict[Key, int]] = {}
        self._holders: dict[str, Key] = {}
        """Whose each claimed nick (folded) is."""
        self._shown: dict[Key, User] = {}

    def users(self) -> list[User]:
        """Who is logged in anywhere, by nick and node."""
        users = self._shown.values()
        return sorted(users, key=lambda one: (folded(one.nick), one.node, one.account))

    def users_in(self, room: RoomName) -> list[User]:
        return [user for user in self._shown.values() if room in user.rooms]

    def user(self, author: AuthorKey, account: str) -> User | None:
        """That user, if they are listed."""
        return self._shown.get((author, account))

    def user_called(self, nick: str) -> User | None:
        """Who is shown as *nick*."""
        wanted, users = folded(nick), self._shown.values()
        return next((one for one in users if folded(one.nick) == wanted), None)

    def counts(self) -> dict[RoomName, int]:
        """How many users that can be reached are in each room."""
        users = [user for user in self._shown.values() if user.reachable]
        return Counter(room for user in users for room in user.rooms)

    def shown_nick(self, author: AuthorKey, nick: str) -> str:
        """How *nick* is shown where somebody at *author* goes, or went, by it."""
        holder, _ = self._holders.get(folded(nick), (author, ""))
        return nick if holder == author and "~" not in nick else marked(nick, author)

    def member(self, member: MemberNamed, moment: Moment) -> list[Effect]:
        """*member* is there, has left, or is otherwise than before."""
        key, name = member.key, member.name
        # who was at a node of this name, with another key, is there no more
        effects = self.forget(name) if self._keys.get(name) != key else []
        self._keys[name] = key
        unread = () if key in self._nodes else self._registers_of(key)
        # who is dead when we first hear of it may be so for days: it gets no grace
        node = self._nodes.setdefault(key, NodePresence(name, False, hidden=True))
        if node.reachable and not member.reachable:
            node.since, grace = moment.now, self._config.user_grace
            effects.append(StartTimer(GraceOver(key, node.since), grace))
        node.name, node.reachable = name, member.reachable
        node.hidden = not member.reachable and (node.hidden or member.left)
        for run in unread:
            effects += self._read(run.feed, run)
        return effects + self._show({(key, account): None for account in node.profiles})

    def end_grace(self, author: AuthorKey, since: float) -> list[Effect]:
        """Users of *author* are listed no more, if it is unreachable *since* then."""
        node = self._nodes.get(author)
        if node is None or node.reachable or node.since != since:
            return []
        node.hidden = True
        return self._show({(author, account): None for account in node.profiles})

    def forget(self, name: NodeName) -> list[Effect]:
        """The member *name* is remembered no more: its users go, and their claims."""
        key = self._keys.pop(name, self._me)
        node = self._nodes.get(key)
        if key == self._me or node is None or node.name != name:
            return []  # it may have another name by now
        effects = self._put(key, [Profile(account) for account in node.profiles])
        del self._nodes[key]
        return effects

    def _read(self, feed: FeedId, run: Run | None) -> list[Effect]:
        if feed.author not in self._nodes:
            return []  # it is read when its author is a member
        registers = self._nodes[feed.author].registers
        now = {account: Profile(account) for account in registers.pop(feed.epoch, ())}
        if run:
            registers[feed.epoch] = _profiles_in(run)
            now |= registers[feed.epoch]
        # who has logged in anew may be in two registers until both have come
        for _, told in sorted(registers.items()):
            now |= {name: told[name] for name in told.keys() & now if told[name].nick}
        return self._put(feed.author, now.values())

    def _put(self, author: AuthorKey, profiles: Iterable[Profile]) -> list[Effect]:
        """These users of *author* are so now."""
        known = self._nodes[author].profiles
        nicks: list[str] = []
        touched: dict[Key, str | None] = {}
        for profile in [one for one in profiles if one != known.get(one.account)]:
            key = author, profile.account
            touched[key] = profile.reason
            if was := known.pop(profile.account, None):
                nicks.append(folded(was.nick))
                del self._claims[nicks[-1]][key]
            if profile.nick:
                known[profile.account] = profile
                nicks.append(folded(profile.nick))
                self._claims.setdefault(nicks[-1], {})[key] = profile.claimed
                self._directory.met(author, profile.nick)
        # of all who go by a nick, perhaps thousands, only two can look otherwise now
        for nick in dict.fromkeys(nicks):
            if nick in self._holders:
                touched.setdefault(self._holders.pop(nick))
            if claims := self._claims[nick]:
                self._holders[nick] = min(claims, key=lambda key: (claims[key], key))
                touched.setdefault(self._holders[nick])
            else:
                del self._claims[nick]
        return self._show(touched)

    def _show(self, reasons: dict[Key, str | None]) -> list[Effect]:
        """Look at these users again; each with why they left, if they have."""
        effects: list[Effect] = []
        for key, reason in reasons.items():
            was, now = self._shown.get(key), self._user(*key)
            if now:
                self._shown[key] = now
            elif was:
                now = replace(self._shown.pop(key), here=False)
            if now and now != was:
                if was and not (now.here and set(was.rooms) <= set(now.rooms)):
                    now = replace(now, reason=reason)
                effects.append(Notify(UserChanged(now)))
        return effects

    def _user(self, author: AuthorKey, account: str) -> User | None:
        node = self._nodes[author]
        told = node.profiles.get(account)
        if told is None or node.hidden:
            return None
        nick = told.nick
        if self._holders[folded(nick)] != (author, account) or "~" in nick:
            nick = marked(nick, author)
        return User(
            *(author, account, nick, node.name, told.rooms, told.away, node.reachable),
            real=told.real,
            bot=told.bot,
            since_ms=told.since_ms,
            modes=told.modes,
        )


class Presence(Roster):
    """The roster, and this node's part in it: its sessions and its registers."""

    def __init__(
        self,
        author: Author,
        name: NodeName,
        clock: HybridClock,
        config: ChatConfig,
        directory: Directory,
        registers_of: Callable[[AuthorKey], Iterable[Run]],
    ) -> None:
        super().__init__(author.feed.author, name, config, directory, registers_of)
        self._author = author
        self._clock = clock
        self._most = config.max_local_users
        self._here = self._nodes[self._me].profiles
        self._sessions: dict[str, dict[Hashable, SessionOpened]] = {}
        self._accounts: dict[Hashable, str] = {}
        self._speakers: dict[SpeakerSession, float] = {}
        """When each of them is over, unless that user speaks again."""
        self._earlier: dict[tuple[str, str], int] = {}
        """Since when an account went by a nick (folded) before this node's start."""
        self._changed: dict[str, Profile] = {}
        """What others have yet to hear."""
        self._writers: dict[int, Author] = {}
        self._first_seq = 0
        """Where the numbers of all these begin."""
        self._stale: set[int] = set()
        """Registers of which others hold what this process has not written."""
        self._contested: dict[int, bool] = {}
        """Registers that ever were stale, and whether a timer runs for them."""
        self._published_at = float("-inf")
        self._is_timed = self._has_left = False

    def account_of(self, nick: str) -> str | None:
        """Of the user who is logged in here as *nick*."""
        account = self._called(nick)
        return account if account and self._is_logged_in(account) else None

    def check(self, session: SessionOpened) -> SessionOpened:
        """*session* in proper form. Raises UsageError or Refused when it can't be."""
        session = replace(
            session,
            account=_checked_account(session.account),
            rooms=tuple(dict.fromkeys(map(room_name, session.rooms))),
            away=session.away and _checked_note("why you are away", session.away),
            nick=checked_nick(session.nick),
            real=_checked_note("a real name", session.real),
        )
        self._makes_way(session)
        rooms = {*session.rooms, *self._here.get(session.account, Profile("")).rooms}
        size = sum(len(room.encode()) + 2 for room in rooms)
        if size > MAX_ROOMS_BYTES or len(rooms) > MAX_ROOMS:
            raise UsageError(
                f"you are in too many rooms: {MAX_ROOMS} fit, and {MAX_ROOMS_BYTES}"
                " bytes of names"
            )
        return session

    def log_in(self, session: SessionOpened, moment: Moment) -> list[Effect]:
        """*session* is new, or has changed; nothing happens if it can't be."""
        if self._has_left:
            return []
        try:
            effects = self._end(self._makes_way(session))
        except Refused:
            return []
        account, nick = session.account, session.nick
        user = self._here.get(account, Profile(account))
        if folded(user.nick) != folded(nick):
            now = self._clock.tick(moment.wall_ms)
            claimed = self._earlier.pop((account, folded(nick)), now)
            user = replace(user, claimed=claimed)
        if not self._is_logged_in(account):
            user = replace(user, since_ms=moment.wall_ms)
            self._sessions[account] = {}
            self._accounts.pop(SpeakerSession(account), None)
        self._sessions[account][session.session] = session
        self._accounts[session.session] = account
        effects += self._update(replace(user, nick=nick), session.reason)
        return effects + self._publish(moment)

    def log_out(
        self, session: Hashable, reason: str | None, moment: Moment
    ) -> list[Effect]:
        """*session* has ended; *reason*: what its user said last."""
        return self._end(session, reason) + self._publish(moment)

    def log_all_out(self, moment: Moment) -> list[Effect]:
        """This node leaves: nobody is here any more, and nobody comes."""
        self._has_left = True
        self._sessions.clear()
        self._accounts.clear()
        shown = [one for user in [*self._here.values()] for one in self._update(user)]
        return shown + self._write_registers(moment)

    def kick(
        self, account: str, room: RoomName, reason: str, at_ms: int, moment: Moment
    ) -> list[Effect]:
        """
        *account*, of this node, has to leave *room*, as was said at *at_ms*. Others
        hear of that in a moment: who did it, and why, is on its way to them.
        """
        user = self._here.get(account)
        if user is None or room not in user.rooms or at_ms < user.since_ms:
            return []  # it may be an old one, that came again
        for key, one in self._sessions[account].items():
            rooms = tuple(name for name in one.rooms if name != room)
            self._sessions[account][key] = replace(one, rooms=rooms)
        self._published_at = moment.now
        shown = self._update(user, reason)
        return [Notify(Kicked(account, room)), *shown, *self._publish(moment)]

    def speak(self, said: SayAsked, moment: Moment) -> list[Effect]:
        """Who speaks without being logged in is here for a while."""
        linger, account = self._config.speaker_linger, folded(said.nick)
        if linger <= 0 or self._is_logged_in(account) or self.account_of(said.nick):
            return []
        session = SpeakerSession(account)
        old = self._sessions.get(account, {}).get(session)
        rooms = dict.fromkeys(old.rooms if old else ())
        if not said.room.startswith("@"):
            rooms[room_name(said.room)] = None
        new = SessionOpened(session, account, said.nick, tuple(rooms))
        try:
            effects = [] if new == old else self.log_in(self.check(new), moment)
        except (UsageError, Refused):
            return []
        if session not in self._speakers:
            effects.append(StartTimer(LingerOver(session), linger))
        self._speakers[session] = moment.now + linger
        return effects

    def end_linger(self, session: SpeakerSession, moment: Moment) -> list[Effect]:
        """*session* is over, unless that user has spoken again."""
        left = self._speakers[session] - moment.now
        if left > 0 and session in self._accounts:
            return [StartTimer(LingerOver(session), left)]
        del self._speakers[session]
        return self.log_out(session, None, moment)

    def take(self, feed: FeedId, run: Run | None, moment: Moment) -> list[Effect]:
        """
        The register *feed* holds *run*. One of our own is of a twin, or of before our
        start: it says since when users have had their nicks, and is written anew.
        """
        author, epoch = feed
        if author != self._me or run is None:
            return self._read(feed, run)
        ours = self._writers[epoch].next_seq - 1 if epoch in self._writers else 0
        if self._first_seq <= run.last < ours:
            return []  # from a neighbour that is behind
        effects: list[Effect] = []
        for account, was in _profiles_in(run).items():
            user = self._here.get(account)
            if user and folded(user.nick) == folded(was.nick):
                claimed = min(user.claimed, was.claimed)
                effects += self._update(replace(user, claimed=claimed))
            elif was.nick and len(self._earlier) < 2 * self._most:
                self._earlier.setdefault((account, folded(was.nick)), was.claimed)
        if ours <= run.last < MAX_SEQ // 2:  # a thief of our key may use numbers up
            writer = self._writer(epoch, moment)
            writer.next_seq = max(writer.next_seq, run.last + 1)
            if epoch not in self._contested:
                self._stale.add(epoch)
            elif not self._contested[epoch]:
                effects.append(StartTimer(PublishDue(epoch), TWIN_INTERVAL))
            self._contested[epoch] = epoch in self._contested
        return effects + self._publish(moment)

    def publish_due(self, register: int | None, moment: Moment) -> list[Effect]:
        """What had to wait may be told."""
        if register is None:
            self._is_timed = False
        else:
            self._contested[register] = False
            self._stale.add(register)
        return self._publish(moment)

    def _called(self, nick: str) -> str | None:
        """The account that goes by *nick* here."""
        claims = self._claims.get(folded(nick), ())
        return next((name for author, name in claims if author == self._me), None)

    def _is_logged_in(self, account: str) -> bool:
        """Who only spoke is here without that."""
        return account in self._here and SpeakerSession(account) not in self._accounts

    def _makes_way(self, session: SessionOpened) -> SpeakerSession | None:
        """Who must go for *session* to come, if anybody. Raises Refused."""
        holder = self._called(session.nick)
        if holder and holder != session.account:
            if self._is_logged_in(holder):
                raise Refused(
                    f"{session.nick} is another user of this node: take another nick"
                )
            return SpeakerSession(holder)
        if session.account in self._here or len(self._here) < self._most:
            return None
        speakers = [one for one in self._accounts if isinstance(one, SpeakerSession)]
        if not speakers or isinstance(session.session, SpeakerSession):
            raise Refused(f"{self._most} users are logged in here: no more fit")
        return speakers[0]

    def _end(self, session: Hashable, reason: str | None = None) -> list[Effect]:
        if session not in self._accounts:
            return []
        account = self._accounts.pop(session)
        del self._sessions[account][session]
        if not self._sessions[account]:
            del self._sessions[account]
        return self._update(self._here[account], reason)

    def _update(self, user: Profile, reason: str | None = None) -> list[Effect]:
        """Let *user* be as their sessions say; *reason*: why they left, if so."""
        sessions = self._sessions.get(user.account, {}).values()
        away = [one.away for one in sessions]
        now = replace(
            user if sessions else Profile(user.account),
            rooms=tuple(sorted({room for one in sessions for room in one.rooms})),
            away=away[0] if away and None not in away else None,
            real=next((one.real for one in sessions if one.real), ""),
            bot=any(one.bot for one in sessions),
            modes=_modes("".join(one.modes for one in sessions)),
        )
        if not sessions or not set(user.rooms) <= set(now.rooms):
            now = replace(now, reason=reason and _cut(reason))
        if now != self._here.get(user.account):
            self._changed[user.account] = now
        return self._put(self._me, [now])

    def _publish(self, moment: Moment) -> list[Effect]:
        """Tell others what has changed, now or in a moment."""
        if not (self._changed or self._stale) or self._is_timed or self._has_left:
            return []
        wait = self._published_at + PUBLISH_INTERVAL - moment.now
        if wait <= 0:
            return self._write_registers(moment)
        self._is_timed = True
        return [StartTimer(PublishDue(), wait)]

    def _write_registers(self, moment: Moment) -> list[Effect]:
        """Users stay in their register, and are there once more when they have left."""
        self._published_at = moment.now
        registers, changed = self._nodes[self._me].registers, self._changed
        known = {account for told in registers.values() for account in told}
        new = [one for one in changed.values() if one.nick and one.account not in known]
        effects: list[Effect] = []
        for epoch in REGISTERS:
            before = registers.get(epoch, {})
            told = {name: changed.get(name, one) for name, one in before.items()}
            while new and len(told) < REGISTER_ENTRIES:
                told[new[0].account] = new[0]
                del new[0]
            if told != before or epoch in self._stale:
                registers[epoch] = {name: one for name, one in told.items() if one.nick}
                hlc = self._clock.tick(moment.wall_ms)
                wall_ms = min(max(moment.wall_ms, 0), MAX_WALL_MS)
                bodies = map(msgspec.msgpack.encode, told.values() or [Profile("")])
                entries = [Entry(hlc, wall_ms, (), "user", body) for body in bodies]
                writer = self._writer(epoch, moment)
                effects.append(Publish(writer.compose(entries)))
        self._stale.clear()
        self._changed = {one.account: one for one in new}  # until the gone make room
        return effects + self._publish(moment)

    def _writer(self, epoch: int, moment: Moment) -> Author:
        """Numbers begin at the time, so that they are above those of before a start."""
        if not self._writers:
            self._first_seq = milliseconds(self._clock.tick(moment.wall_ms)) + 2
        if epoch not in self._writers:
            self._writers[epoch] = self._author.of_register(epoch, self._first_seq)
        return self._writers[epoch]


def _profiles_in(run: Run) -> dict[str, Profile]:
    """By account. Any member may seal any bytes: what makes no sense shows nobody."""
    profiles = {}
    for entry in run.entries():
        with suppress(msgspec.DecodeError, ValueError, RecursionError, UsageError):
            told = msgspec.msgpack.decode(entry.body, type=Profile)
            if entry.kind == "user":
                profiles[_checked_account(told.account)] = replace(
                    told,
                    nick=told.nick and checked_nick(told.nick),
                    rooms=tuple(map(room_name, told.rooms)),
                    away=told.away and _cut(told.away),
                    real=_cut(told.real),
                    modes=_modes(told.modes),
                    reason=told.reason and _cut(told.reason),
                )
    return profiles


def _modes(letters: str) -> str:
    return "".join(letter for letter in "io" if letter in letters)


def _checked_account(name: str) -> str:
    if not name or not name.isprintable():
        raise UsageError("an account needs a name, without control characters")
    if len(name.encode()) > MAX_ACCOUNT_BYTES:
        raise UsageError(f"an account's name has at most {MAX_ACCOUNT_BYTES} bytes")
    return name


def _checked_note(what: str, text: str) -> str:
    """*text* in one line. Raises UsageError when it is too long."""
    if (size := len(text.encode())) > MAX_NOTE_BYTES:
        raise UsageError(f"{what}: {size} bytes are too much, {MAX_NOTE_BYTES} fit")
    return _cut(text)


def _cut(text: str) -> str:
    """*text* in one line, of which nobody is told more than fits."""
    line = " ".join(text.replace("\0", " ").splitlines())
    return line.encode()[:MAX_NOTE_BYTES].decode(errors="ignore")
