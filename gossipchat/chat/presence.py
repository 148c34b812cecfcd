"""
Presence: who is logged in where, and under what name people know them.

A node tells of its users in registers (``log.feed``), each with an entry for each of up
to 16 users. What people see of all nodes is the ``Roster``. There, what a user here
does is seen at once; other nodes are told once a second.

A user is logged in through one or several sessions, such as a terminal and an IRC
client: the rooms are those of both, and the user is away when both are. Who only spoke
is here for a while, too, but makes way for anybody who logs in.
"""

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from math import inf

from msgspec import Struct, field, msgpack
from msgspec.structs import asdict, replace

from gossipchat.chat import events
from gossipchat.chat.directory import disambiguated_nick
from gossipchat.chat.events import MAX_JOINED_ROOMS, Effect, Profile, User
from gossipchat.chat.messages import casefold_name, try_decode, validate_nick
from gossipchat.chat.state import ChatState
from gossipchat.effects import MemberIdentified, Notify, Publish
from gossipchat.errors import RefusedError, UsageError
from gossipchat.log.batch import Batch
from gossipchat.log.clock import milliseconds
from gossipchat.log.entry import MAX_SEQ, MAX_WALL_MS, Entry
from gossipchat.log.feed import REGISTER_ENTRIES, REGISTERS, Author
from gossipchat.types import AuthorKey, FeedId, NodeName, RoomName, room_name

PUBLISH_INTERVAL = 1.0
"""Seconds between two times that others are told."""

CONTESTED_REPUBLISH_INTERVAL = 15.0
"""Seconds until a register that somebody else writes is written here once more: two
machines with one identity would else overwrite each other as fast as they can."""

# Together these fit into an entry of a register: who is let in can be told of.
MAX_ACCOUNT_BYTES = 128
MAX_ROOMS_BYTES = 900
MAX_NOTE_BYTES = 200
"""Of a real name, and of why somebody is away or leaves."""

UserKey = tuple[AuthorKey, str]
"""A user: author and account."""


class NodePresence(Struct):
    """What is known of a node that users are at."""

    name: NodeName
    expires_at: float = inf
    """When its users are listed no more; infinite as long as it is reachable."""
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
    """

    def __init__(self, state: ChatState) -> None:
        self._state, self._local_key = state, state.local_key
        self._nodes = {state.local_key: NodePresence(state.name)}
        self._claims: dict[str, dict[UserKey, int]] = {}
        self._holders: dict[str, UserKey] = {}
        """Whose each claimed nick (folded) is."""
        self._visible: dict[UserKey, User] = {}

    def users(self) -> list[User]:
        """Who is logged in anywhere, by nick and node."""
        users = self._visible.values()
        return sorted(
            users, key=lambda one: (casefold_name(one.nick), one.node, one.account)
        )

    def users_in(self, room: RoomName) -> list[User]:
        return [user for user in self._visible.values() if room in user.rooms]

    def user(self, author: AuthorKey, account: str) -> User | None:
        """That user, if they are listed."""
        return self._visible.get((author, account))

    def user_by_nick(self, nick: str) -> User | None:
        """Who is shown as *nick*."""
        wanted, users = casefold_name(nick), self._visible.values()
        return next((one for one in users if casefold_name(one.nick) == wanted), None)

    def room_sizes(self) -> dict[RoomName, int]:
        """How many users that can be reached are in each room."""
        users = [user for user in self._visible.values() if user.reachable]
        return Counter(room for user in users for room in user.rooms)

    def display_nick(self, author: AuthorKey, nick: str) -> str:
        """How *nick* is shown where somebody at *author* goes, or went, by it."""
        holder, _ = self._holders.get(casefold_name(nick), (author, ""))
        return (
            nick
            if holder == author and "~" not in nick
            else disambiguated_nick(nick, author)
        )

    def handle_member(self, member: MemberIdentified) -> list[Effect]:
        """*member* is there, has left, or is otherwise than before."""
        key, name, state = member.key, member.name, self._state
        known = self._nodes.get(key)
        # who was at a node of this name, with another key, is there no more
        effects = [] if known and known.name == name else self.forget(name)
        # who is dead when we first hear of it may be so for days: it gets no grace
        node = self._nodes.setdefault(key, NodePresence(name, -inf))
        grace = 0.0 if member.left else state.config.user_grace
        node.name = name
        node.expires_at = (
            inf if member.reachable else min(node.expires_at, state.now + grace)
        )
        for run in () if known else state.log.registers_of(key):
            effects += self._read_register(run.feed, run)
        return effects + self._refresh_node(key)

    def _refresh_node(self, author: AuthorKey) -> list[Effect]:
        """Look at all users of *author*: now, and when their grace is over."""
        if (node := self._nodes.get(author)) is None:
            return []
        left = node.expires_at - self._state.now
        again = (
            self._state.call_later(left, self._refresh_node, author) if left > 0 else []
        )
        return again + self._refresh_users(
            {(author, one): None for one in node.profiles}
        )

    def forget(self, name: NodeName) -> list[Effect]:
        """The member *name* is remembered no more: its users go, and their claims."""
        for key, node in self._nodes.items():
            if node.name == name and key != self._local_key:
                gone = self._set_profiles(
                    key, [Profile(account) for account in node.profiles]
                )
                del self._nodes[key]
                return gone
        return []

    def _read_register(self, feed: FeedId, run: Batch | None) -> list[Effect]:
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
        return self._set_profiles(feed.author, now.values())

    def _set_profiles(
        self, author: AuthorKey, profiles: Iterable[Profile]
    ) -> list[Effect]:
        """These users of *author* are so now."""
        known = self._nodes[author].profiles
        nicks: list[str] = []
        touched: dict[UserKey, str | None] = {}
        for profile in [one for one in profiles if one != known.get(one.account)]:
            key = author, profile.account
            touched[key] = profile.reason
            if was := known.pop(profile.account, None):
                nicks.append(casefold_name(was.nick))
                del self._claims[nicks[-1]][key]
            if profile.nick:
                known[profile.account] = profile
                nicks.append(casefold_name(profile.nick))
                self._claims.setdefault(nicks[-1], {})[key] = profile.claimed
                self._state.directory.record_nick(author, profile.nick)
        # of all who go by a nick, perhaps thousands, only two can look otherwise now
        for nick in dict.fromkeys(nicks):
            if nick in self._holders:
                touched.setdefault(self._holders.pop(nick))
            if claims := self._claims[nick]:
                self._holders[nick] = min(claims, key=lambda key: (claims[key], key))
                touched.setdefault(self._holders[nick])
            else:
                del self._claims[nick]
        return self._refresh_users(touched)

    def _refresh_users(self, reasons: dict[UserKey, str | None]) -> list[Effect]:
        """Look at these users again; each with why they left, if they have."""
        effects: list[Effect] = []
        for key, reason in reasons.items():
            was, now = self._visible.get(key), self._build_user(*key)
            if now:
                self._visible[key] = now
            elif was:
                now = replace(self._visible.pop(key), here=False)
            if now and now != was:
                if was and not (now.here and set(was.rooms) <= set(now.rooms)):
                    now = replace(now, reason=reason)
                effects.append(Notify(now))
        return effects

    def _build_user(self, author: AuthorKey, account: str) -> User | None:
        node = self._nodes[author]
        told = node.profiles.get(account)
        if told is None or self._state.now >= node.expires_at:
            return None
        shown = asdict(told) | {"claimed": 0, "reason": None}
        if (
            self._holders[casefold_name(told.nick)] != (author, account)
            or "~" in told.nick
        ):
            shown["nick"] = disambiguated_nick(told.nick, author)
        return User(
            **shown, author=author, node=node.name, reachable=node.expires_at == inf
        )


class Presence(Roster):
    """The roster, and this node's part in it: its users and its registers."""

    def __init__(self, state: ChatState) -> None:
        super().__init__(state)
        self._max_users = state.config.max_local_users
        self._local_profiles = self._nodes[self._local_key].profiles
        self._speakers: dict[str, float] = {}
        """Accounts that only spoke, and when each goes unless it speaks again."""
        self._previous_claims: dict[tuple[str, str], int] = {}
        """Since when an account went by a nick (folded) before this node's start."""
        self._unpublished: dict[str, Profile] = {}
        """What others have yet to hear."""
        self._writers: dict[int, Author] = {}
        self._first_seq = 0
        """Where the numbers of all these begin."""
        self._stale: set[int] = set()
        """Registers of which others hold what this process has not written."""
        self._contested: set[int] = set()
        """Registers that ever were stale."""
        self._published_at = -inf
        self._has_left = False

    def account_of(self, nick: str) -> str | None:
        """Of the user who is logged in here as *nick*."""
        account = self._local_account_for(nick)
        return None if account in self._speakers else account

    def validate_session(self, session: Profile) -> Profile:
        """*session* in proper form. Raises UsageError or Refused when it can't be."""
        session = replace(
            session,
            account=_validate_account(session.account),
            rooms=tuple(dict.fromkeys(map(room_name, session.rooms))),
            away=session.away and _validate_note("the away message", session.away),
            nick=validate_nick(session.nick),
            real=_validate_note("the real name", session.real),
        )
        self._account_to_evict(session)
        rooms = {
            *session.rooms,
            *self._local_profiles.get(session.account, Profile("")).rooms,
        }
        size = sum(len(room.encode()) + 2 for room in rooms)
        if size > MAX_ROOMS_BYTES or len(rooms) > MAX_JOINED_ROOMS:
            raise UsageError(
                f"you are in too many rooms (at most {MAX_JOINED_ROOMS} rooms and"
                f" {MAX_ROOMS_BYTES} bytes of room names)"
            )
        return session

    def handle_sessions_changed(self, changed: events.SessionsChanged) -> list[Effect]:
        """Let a user be as their sessions say; nothing happens if that can't be."""
        account, sessions = changed.account, changed.sessions
        nick = changed.nick or self._local_profiles.get(account, Profile(account)).nick
        if not (sessions and nick):
            return self._update(Profile(account), changed.reason) + self._publish()
        user = Profile(
            account,
            nick,
            rooms=tuple(sorted({room for one in sessions for room in one.rooms})),
            away=None if None in (one.away for one in sessions) else sessions[0].away,
            real=next((one.real for one in sessions if one.real), ""),
            bot=any(one.bot for one in sessions),
            modes=_modes("".join(one.modes for one in sessions)),
        )
        try:
            return self._log_in(user, changed.reason)
        except RefusedError:
            return []

    def log_all_out(self) -> list[Effect]:
        """This node leaves: nobody is here any more, and nobody comes."""
        self._has_left = True
        shown = [
            one
            for name in [*self._local_profiles]
            for one in self._update(Profile(name))
        ]
        return shown + self._write_registers()

    def kick(self, account: str, room: RoomName, why: str, at_ms: int) -> list[Effect]:
        """
        *account*, of this node, has to leave *room*, as was said at *at_ms*. Others
        hear of that in a moment: who did it, and why, is on its way to them.
        """
        user = self._local_profiles.get(account)
        if user is None or room not in user.rooms or at_ms < user.since_ms:
            return []  # it may be an old one, that came again
        self._published_at = self._state.now
        shown = self._update(user.without_room(room), why)
        return [Notify(events.Kicked(account, room)), *shown, *self._publish()]

    def record_speaker(self, said: events.SayRequest) -> list[Effect]:
        """Who speaks without being logged in is here for a while, if they fit."""
        linger, account = self._state.config.speaker_linger, casefold_name(said.nick)
        was = self._local_profiles.get(account, Profile(account))
        fits = (
            account in self._speakers
            if was.nick
            else len(self._local_profiles) < self._max_users
        )
        if linger <= 0 or not fits or self.account_of(said.nick):
            return []
        room = [] if said.room.startswith("@") else [room_name(said.room)]
        user = replace(was, nick=said.nick, rooms=tuple(sorted({*was.rooms, *room})))
        try:
            effects = [] if user == was else self._log_in(self.validate_session(user))
        except UsageError:
            return []
        self._speakers[account] = self._state.now + linger
        return effects + self._expire_speaker(account)

    def _expire_speaker(self, account: str) -> list[Effect]:
        """Who only spoke goes when their time is over."""
        if account not in self._speakers:
            return []
        if (left := self._speakers[account] - self._state.now) > 0:
            return self._state.call_later(left, self._expire_speaker, account)
        return self._update(Profile(account)) + self._publish()

    def handle_register(self, feed: FeedId, run: Batch | None) -> list[Effect]:
        """
        The register *feed* holds *run*. One of our own is of a twin, or of before our
        start: it says since when users have had their nicks, and is written anew.
        """
        author, epoch = feed
        if author != self._local_key or run is None:
            return self._read_register(feed, run)
        ours = self._writers[epoch].next_seq - 1 if epoch in self._writers else 0
        if self._first_seq <= run.last < ours:
            return []  # from a neighbour that is behind
        effects: list[Effect] = []
        for account, was in _profiles_in(run).items():
            user = self._local_profiles.get(account)
            if user and casefold_name(user.nick) == casefold_name(was.nick):
                claimed = min(user.claimed, was.claimed)
                effects += self._update(replace(user, claimed=claimed))
            elif was.nick and len(self._previous_claims) < 2 * self._max_users:
                self._previous_claims.setdefault(
                    (account, casefold_name(was.nick)), was.claimed
                )
        if ours <= run.last < MAX_SEQ // 2:  # a thief of our key may use numbers up
            writer = self._writer(epoch)
            writer.next_seq = max(writer.next_seq, run.last + 1)
            if epoch in self._contested:
                effects += self._state.call_later(
                    CONTESTED_REPUBLISH_INTERVAL, self._publish, epoch
                )
            else:
                self._contested.add(epoch)
                self._stale.add(epoch)
        return effects + self._publish()

    def _local_account_for(self, nick: str) -> str | None:
        """The account that goes by *nick* here."""
        claims = self._claims.get(casefold_name(nick), ())
        return next(
            (name for author, name in claims if author == self._local_key), None
        )

    def _account_to_evict(self, user: Profile) -> str | None:
        """The account that must go for *user* to come, if any. Raises Refused."""
        holder = self._local_account_for(user.nick)
        if holder and holder != user.account:
            if holder not in self._speakers:
                why = "is in use by another user on this node; choose a different nick"
                raise RefusedError(f"{user.nick} {why}")
            return holder
        if (
            user.account in self._local_profiles
            or len(self._local_profiles) < self._max_users
        ):
            return None
        if not self._speakers:
            raise RefusedError(
                f"this node has reached its limit of {self._max_users} users"
            )
        return next(iter(self._speakers))

    def _log_in(self, user: Profile, reason: str | None = None) -> list[Effect]:
        """*user* comes, or has changed. Raises Refused."""
        if self._has_left:
            raise RefusedError("this node is leaving the cluster")
        effects = (
            self._update(Profile(gone))
            if (gone := self._account_to_evict(user))
            else []
        )
        was = self._local_profiles.get(user.account, Profile(user.account))
        claimed, since_ms, nick = was.claimed, was.since_ms, casefold_name(user.nick)
        if nick != casefold_name(was.nick):
            claimed = self._previous_claims.pop(
                (user.account, nick), self._state.tick()
            )
        if self._speakers.pop(user.account, None) is not None or not was.nick:
            since_ms = self._state.wall_ms
        user = replace(user, claimed=claimed, since_ms=since_ms, reason=was.reason)
        return effects + self._update(user, reason) + self._publish()

    def _update(self, user: Profile, reason: str | None = None) -> list[Effect]:
        """*user* is so now; *reason*: why they have left a room or all, if so."""
        was = self._local_profiles.get(user.account, Profile(user.account))
        if user == was:
            return []
        if not user.nick:
            self._speakers.pop(user.account, None)
        if not (user.nick and set(was.rooms) <= set(user.rooms)):
            user = replace(user, reason=reason and _truncate_note(reason))
        self._unpublished[user.account] = user
        return self._set_profiles(self._local_key, [user])

    def _publish(self, *stale: int) -> list[Effect]:
        """Tell others what has changed, and *stale* registers, now or in a moment."""
        self._stale.update(stale)
        if not (self._unpublished or self._stale) or self._has_left:
            return []
        if (wait := self._published_at + PUBLISH_INTERVAL - self._state.now) > 0:
            return self._state.call_later(wait, self._publish)
        return self._write_registers()

    def _write_registers(self) -> list[Effect]:
        """Users stay in their register, and are there once more when they have left."""
        self._published_at = self._state.now
        registers, changed = self._nodes[self._local_key].registers, self._unpublished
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
                hlc = self._state.tick()
                wall_ms = min(max(self._state.wall_ms, 0), MAX_WALL_MS)
                bodies = map(msgpack.encode, told.values() or [Profile("")])
                entries = [Entry(hlc, wall_ms, (), "user", body) for body in bodies]
                effects.append(Publish(self._writer(epoch).compose(entries)))
        self._stale.clear()
        self._unpublished = {
            one.account: one for one in new
        }  # until the gone make room
        return effects + self._publish()

    def _writer(self, epoch: int) -> Author:
        """Numbers begin at the time, so that they are above those of before a start."""
        if not self._writers:
            self._first_seq = milliseconds(self._state.tick()) + 2
        if epoch not in self._writers:
            self._writers[epoch] = self._state.author.for_register(
                epoch, self._first_seq
            )
        return self._writers[epoch]


def _profiles_in(run: Batch) -> dict[str, Profile]:
    """By account. Any member may seal any bytes: what makes no sense shows nobody."""
    profiles = {}
    for entry in run.entries():
        if entry.kind == "user" and (told := try_decode(entry.body, Profile)):
            with suppress(UsageError):
                profiles[_validate_account(told.account)] = replace(
                    told,
                    nick=told.nick and validate_nick(told.nick),
                    rooms=tuple(map(room_name, told.rooms)),
                    away=told.away and _truncate_note(told.away),
                    real=_truncate_note(told.real),
                    modes=_modes(told.modes),
                    reason=told.reason and _truncate_note(told.reason),
                )
    return profiles


def _modes(letters: str) -> str:
    return "".join(letter for letter in "io" if letter in letters)


def _validate_account(name: str) -> str:
    if not name or not name.isprintable():
        raise UsageError(
            "an account name cannot be empty or contain control characters"
        )
    if len(name.encode()) > MAX_ACCOUNT_BYTES:
        raise UsageError(
            f"the account name is too long (at most {MAX_ACCOUNT_BYTES} bytes)"
        )
    return name


def _validate_note(what: str, text: str) -> str:
    """*text* in one line. Raises UsageError when it is too long."""
    if (size := len(text.encode(errors="replace"))) > MAX_NOTE_BYTES:
        raise UsageError(f"{what} is too long: {size} bytes (at most {MAX_NOTE_BYTES})")
    return _truncate_note(text)


def _truncate_note(text: str) -> str:
    """*text* in one line, of which nobody is told more than fits."""
    line = " ".join(text.replace("\0", " ").splitlines())
    return line.encode(errors="replace")[:MAX_NOTE_BYTES].decode(errors="ignore")
