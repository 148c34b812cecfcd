"""
Track who is logged in on each node, and which nick each user is shown with.

A node publishes its users in registers (see ``log.feed``), each of which has one entry
for each of up to 16 users. The ``Roster`` is the combined view of all nodes. A local
user's changes appear in it immediately, and are published at most once a second.

A user can have several sessions, such as a terminal and an IRC client. The user is in
the rooms of all their sessions, and is away only if every session is. A *speaker* is a
user who sent a message without logging in. Speakers are listed for a while, but are
evicted if a user who logs in needs their nick or their slot.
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
"""Minimum seconds between two presence updates to other nodes."""

CONTESTED_REPUBLISH_INTERVAL = 15.0
"""Seconds before we rewrite a register that another process keeps writing. Without the
delay, two hosts with the same identity would overwrite each other nonstop."""

# These limits ensure that the profile of any accepted user fits in a register entry.
MAX_ACCOUNT_BYTES = 128
MAX_ROOMS_BYTES = 900
MAX_NOTE_BYTES = 200
"""Maximum size of a real name, an away message or a reason for leaving."""

UserKey = tuple[AuthorKey, str]
"""A user's author key and account."""


class NodePresence(Struct):
    """The presence state of one node."""

    name: NodeName
    expires_at: float = inf
    """The time at which its users are unlisted, or infinity while it is reachable."""
    registers: dict[int, dict[str, Profile]] = field(default_factory=dict)
    """The profiles that it last published, by epoch and account."""
    profiles: dict[str, Profile] = field(default_factory=dict)
    """Its logged-in users, by account."""


class Roster:
    """
    The users on all nodes, and the holder of each nick.

    A nick belongs to the earliest claim, ordered by (claim time, author, account). Any
    other user with that nick is shown as ``nick~abcd``, where the suffix is the start
    of their node's key. Nodes with the same registers therefore show the same nicks,
    regardless of the order of arrival.
    """

    def __init__(self, state: ChatState) -> None:
        self._state, self._local_key = state, state.local_key
        self._nodes = {state.local_key: NodePresence(state.name)}
        self._claims: dict[str, dict[UserKey, int]] = {}
        self._holders: dict[str, UserKey] = {}
        """The holder of each casefolded nick."""
        self._visible: dict[UserKey, User] = {}

    def users(self) -> list[User]:
        """Return the users on all nodes, sorted by nick and node."""
        users = self._visible.values()
        return sorted(
            users, key=lambda user: (casefold_name(user.nick), user.node, user.account)
        )

    def users_in(self, room: RoomName) -> list[User]:
        """Return the listed users who are in a room, including unreachable ones."""
        return [user for user in self._visible.values() if room in user.rooms]

    def user(self, author: AuthorKey, account: str) -> User | None:
        """Return a user, or None if they are not listed."""
        return self._visible.get((author, account))

    def user_by_nick(self, nick: str) -> User | None:
        """Return the user who is shown with this nick, if any."""
        wanted, users = casefold_name(nick), self._visible.values()
        return next(
            (user for user in users if casefold_name(user.nick) == wanted), None
        )

    def room_sizes(self) -> dict[RoomName, int]:
        """Count the reachable users in each room."""
        users = [user for user in self._visible.values() if user.reachable]
        return Counter(room for user in users for room in user.rooms)

    def display_nick(self, author: AuthorKey, nick: str) -> str:
        """
        Return a nick as it is shown for a current or former user on the given node.
        """
        holder, _ = self._holders.get(casefold_name(nick), (author, ""))
        return (
            nick
            if holder == author and "~" not in nick
            else disambiguated_nick(nick, author)
        )

    def handle_member(self, member: MemberIdentified) -> list[Effect]:
        """Update the roster after a member joins, leaves or changes."""
        key, name, state = member.key, member.name, self._state
        known = self._nodes.get(key)
        # If the name used to belong to another key, that node's users are gone.
        effects = [] if known and known.name == name else self.forget(name)
        # A member that is already dead when we learn of it may have been dead for days,
        # so it gets no grace period.
        node = self._nodes.setdefault(key, NodePresence(name, -inf))
        grace = 0.0 if member.left else state.config.user_grace
        node.name = name
        node.expires_at = (
            inf if member.reachable else min(node.expires_at, state.now + grace)
        )
        for batch in () if known else state.log.registers_of(key):
            effects += self._read_register(batch.feed, batch)
        return effects + self._refresh_node(key)

    def _refresh_node(self, author: AuthorKey) -> list[Effect]:
        """Refresh a node's users now, and again when its grace period ends."""
        if (node := self._nodes.get(author)) is None:
            return []
        remaining = node.expires_at - self._state.now
        timer = (
            self._state.call_later(remaining, self._refresh_node, author)
            if remaining > 0
            else []
        )
        return timer + self._refresh_users(
            {(author, account): None for account in node.profiles}
        )

    def forget(self, name: NodeName) -> list[Effect]:
        """Remove the users of a forgotten member, and release their nicks."""
        for key, node in self._nodes.items():
            if node.name == name and key != self._local_key:
                effects = self._set_profiles(
                    key, [Profile(account) for account in node.profiles]
                )
                del self._nodes[key]
                return effects
        return []

    def _read_register(self, feed: FeedId, batch: Batch | None) -> list[Effect]:
        if feed.author not in self._nodes:
            return []  # The register is read once its author becomes a member.
        registers = self._nodes[feed.author].registers
        updated = {
            account: Profile(account) for account in registers.pop(feed.epoch, ())
        }
        if batch:
            registers[feed.epoch] = _profiles_in(batch)
            updated |= registers[feed.epoch]
        # A user who logged in again can be in two registers until both updates arrive.
        for _, profiles in sorted(registers.items()):
            updated |= {
                name: profiles[name]
                for name in profiles.keys() & updated
                if profiles[name].nick
            }
        return self._set_profiles(feed.author, updated.values())

    def _set_profiles(
        self, author: AuthorKey, profiles: Iterable[Profile]
    ) -> list[Effect]:
        """Apply updated profiles of a node's users, and reassign the affected nicks."""
        known = self._nodes[author].profiles
        nicks: list[str] = []
        affected: dict[UserKey, str | None] = {}
        for profile in [
            candidate
            for candidate in profiles
            if candidate != known.get(candidate.account)
        ]:
            key = author, profile.account
            affected[key] = profile.reason
            if previous := known.pop(profile.account, None):
                nicks.append(casefold_name(previous.nick))
                del self._claims[nicks[-1]][key]
            if profile.nick:
                known[profile.account] = profile
                nicks.append(casefold_name(profile.nick))
                self._claims.setdefault(nicks[-1], {})[key] = profile.claimed
                self._state.directory.record_nick(author, profile.nick)
        # Thousands of users may share a nick, but only its old and new holders change.
        for nick in dict.fromkeys(nicks):
            if nick in self._holders:
                affected.setdefault(self._holders.pop(nick))
            if claims := self._claims[nick]:
                self._holders[nick] = min(claims, key=lambda key: (claims[key], key))
                affected.setdefault(self._holders[nick])
            else:
                del self._claims[nick]
        return self._refresh_users(affected)

    def _refresh_users(self, reasons: dict[UserKey, str | None]) -> list[Effect]:
        """
        Rebuild the given users and report changes. Each maps to a reason for leaving.
        """
        effects: list[Effect] = []
        for key, reason in reasons.items():
            previous, current = self._visible.get(key), self._build_user(*key)
            if current:
                self._visible[key] = current
            elif previous:
                current = replace(self._visible.pop(key), here=False)
            if current and current != previous:
                if previous and not (
                    current.here and set(previous.rooms) <= set(current.rooms)
                ):
                    current = replace(current, reason=reason)
                effects.append(Notify(current))
        return effects

    def _build_user(self, author: AuthorKey, account: str) -> User | None:
        node = self._nodes[author]
        profile = node.profiles.get(account)
        if profile is None or self._state.now >= node.expires_at:
            return None
        fields = asdict(profile) | {"claimed": 0, "reason": None}
        if (
            self._holders[casefold_name(profile.nick)] != (author, account)
            or "~" in profile.nick
        ):
            fields["nick"] = disambiguated_nick(profile.nick, author)
        return User(
            **fields, author=author, node=node.name, reachable=node.expires_at == inf
        )


class Presence(Roster):
    """The roster, plus the local users and the registers that publish them."""

    def __init__(self, state: ChatState) -> None:
        super().__init__(state)
        self._max_users = state.config.max_local_users
        self._local_profiles = self._nodes[self._local_key].profiles
        self._speakers: dict[str, float] = {}
        """The time at which each speaker expires unless they send another message."""
        self._previous_claims: dict[tuple[str, str], int] = {}
        """Claim times from before this node restarted, by account and casefolded
        nick."""
        self._unpublished: dict[str, Profile] = {}
        """Changed profiles that have not been published yet."""
        self._writers: dict[int, Author] = {}
        self._first_seq = 0
        """The sequence number at which this process started writing its registers."""
        self._stale: set[int] = set()
        """Our registers for which other nodes hold a batch from another process."""
        self._contested: set[int] = set()
        """Registers that have been stale at some point."""
        self._published_at = -inf
        self._has_left = False

    def account_of(self, nick: str) -> str | None:
        """
        Return the account of the local user who is logged in with this nick, if any.
        """
        account = self._local_account_for(nick)
        return None if account in self._speakers else account

    def validate_session(self, session: Profile) -> Profile:
        """
        Return a session in normalized form.

        Raises:
            UsageError: A field is invalid, or the user would be in too many rooms.
            RefusedError: Another local user has the nick, or the node is full.
        """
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
        """Merge a user's sessions into one profile. A refused login is ignored."""
        account, sessions = changed.account, changed.sessions
        nick = changed.nick or self._local_profiles.get(account, Profile(account)).nick
        if not (sessions and nick):
            return self._update(Profile(account), changed.reason) + self._publish()
        user = Profile(
            account,
            nick,
            rooms=tuple(
                sorted({room for session in sessions for room in session.rooms})
            ),
            away=None
            if None in (session.away for session in sessions)
            else sessions[0].away,
            real=next((session.real for session in sessions if session.real), ""),
            bot=any(session.bot for session in sessions),
            modes=_modes("".join(session.modes for session in sessions)),
        )
        try:
            return self._log_in(user, changed.reason)
        except RefusedError:
            return []

    def log_all_out(self) -> list[Effect]:
        """
        Log out every user and refuse further logins, because this node is leaving.
        """
        self._has_left = True
        effects = [
            effect
            for name in [*self._local_profiles]
            for effect in self._update(Profile(name))
        ]
        return effects + self._write_registers()

    def kick(
        self, account: str, room: RoomName, reason: str, at_ms: int
    ) -> list[Effect]:
        """
        Remove a local user from a room because of a kick that was sent at ``at_ms``.

        Publishing is delayed, so that other nodes see the kick, with its author and
        reason, before they see the user leave.
        """
        user = self._local_profiles.get(account)
        if user is None or room not in user.rooms or at_ms < user.since_ms:
            return []  # This may be an old kick that was delivered again.
        self._published_at = self._state.now
        effects = self._update(user.without_room(room), reason)
        return [Notify(events.Kicked(account, room)), *effects, *self._publish()]

    def record_speaker(self, request: events.SayRequest) -> list[Effect]:
        """
        List a sender who is not logged in as present for a while, if there is room.
        """
        linger, account = self._state.config.speaker_linger, casefold_name(request.nick)
        previous = self._local_profiles.get(account, Profile(account))
        fits = (
            account in self._speakers
            if previous.nick
            else len(self._local_profiles) < self._max_users
        )
        if linger <= 0 or not fits or self.account_of(request.nick):
            return []
        room = [] if request.room.startswith("@") else [room_name(request.room)]
        user = replace(
            previous, nick=request.nick, rooms=tuple(sorted({*previous.rooms, *room}))
        )
        try:
            effects = (
                [] if user == previous else self._log_in(self.validate_session(user))
            )
        except UsageError:
            return []
        self._speakers[account] = self._state.now + linger
        return effects + self._expire_speaker(account)

    def _expire_speaker(self, account: str) -> list[Effect]:
        """Remove a speaker whose time is up, or schedule the next check."""
        if account not in self._speakers:
            return []
        if (remaining := self._speakers[account] - self._state.now) > 0:
            return self._state.call_later(remaining, self._expire_speaker, account)
        return self._update(Profile(account)) + self._publish()

    def handle_register(self, feed: FeedId, batch: Batch | None) -> list[Effect]:
        """
        Handle a register's new batch, or its removal if ``batch`` is None.

        One of our own registers comes from before a restart, or from another process
        with our identity. We keep the claim times of its nicks and then overwrite it.
        """
        author, epoch = feed
        if author != self._local_key or batch is None:
            return self._read_register(feed, batch)
        last_written = (
            self._writers[epoch].next_seq - 1 if epoch in self._writers else 0
        )
        if self._first_seq <= batch.last < last_written:
            return []  # A neighbor sent us an outdated batch of our own.
        effects: list[Effect] = []
        for account, previous in _profiles_in(batch).items():
            user = self._local_profiles.get(account)
            if user and casefold_name(user.nick) == casefold_name(previous.nick):
                claimed = min(user.claimed, previous.claimed)
                effects += self._update(replace(user, claimed=claimed))
            elif previous.nick and len(self._previous_claims) < 2 * self._max_users:
                self._previous_claims.setdefault(
                    (account, casefold_name(previous.nick)), previous.claimed
                )
        # An attacker with our key could try to exhaust the sequence numbers.
        if last_written <= batch.last < MAX_SEQ // 2:
            writer = self._writer(epoch)
            writer.next_seq = max(writer.next_seq, batch.last + 1)
            if epoch in self._contested:
                effects += self._state.call_later(
                    CONTESTED_REPUBLISH_INTERVAL, self._publish, epoch
                )
            else:
                self._contested.add(epoch)
                self._stale.add(epoch)
        return effects + self._publish()

    def _local_account_for(self, nick: str) -> str | None:
        """Return the local account that uses this nick, including speakers."""
        claims = self._claims.get(casefold_name(nick), ())
        return next(
            (name for author, name in claims if author == self._local_key), None
        )

    def _account_to_evict(self, user: Profile) -> str | None:
        """
        Return the speaker to evict so that a user can log in, if one must be evicted.

        Raises:
            RefusedError: Logged-in users occupy the nick or all of the slots.
        """
        holder = self._local_account_for(user.nick)
        if holder and holder != user.account:
            if holder not in self._speakers:
                reason = (
                    "is in use by another user on this node; choose a different nick"
                )
                raise RefusedError(f"{user.nick} {reason}")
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
        """Add or update a local user, or raise RefusedError."""
        if self._has_left:
            raise RefusedError("this node is leaving the cluster")
        effects = (
            self._update(Profile(evicted))
            if (evicted := self._account_to_evict(user))
            else []
        )
        previous = self._local_profiles.get(user.account, Profile(user.account))
        claimed, since_ms, nick = (
            previous.claimed,
            previous.since_ms,
            casefold_name(user.nick),
        )
        if nick != casefold_name(previous.nick):
            claimed = self._previous_claims.pop(
                (user.account, nick), self._state.tick()
            )
        if self._speakers.pop(user.account, None) is not None or not previous.nick:
            since_ms = self._state.wall_ms
        user = replace(user, claimed=claimed, since_ms=since_ms, reason=previous.reason)
        return effects + self._update(user, reason) + self._publish()

    def _update(self, user: Profile, reason: str | None = None) -> list[Effect]:
        """
        Store a local profile. ``reason`` applies if the user left a room or logged out.
        """
        previous = self._local_profiles.get(user.account, Profile(user.account))
        if user == previous:
            return []
        if not user.nick:
            self._speakers.pop(user.account, None)
        if not (user.nick and set(previous.rooms) <= set(user.rooms)):
            user = replace(user, reason=reason and _truncate_note(reason))
        self._unpublished[user.account] = user
        return self._set_profiles(self._local_key, [user])

    def _publish(self, *stale: int) -> list[Effect]:
        """
        Publish changes and the ``stale`` registers, as soon as the rate limit allows.
        """
        self._stale.update(stale)
        if not (self._unpublished or self._stale) or self._has_left:
            return []
        if (wait := self._published_at + PUBLISH_INTERVAL - self._state.now) > 0:
            return self._state.call_later(wait, self._publish)
        return self._write_registers()

    def _write_registers(self) -> list[Effect]:
        """
        Sign the registers that changed.

        A user stays in the same register, and appears there one last time after logging
        out.
        """
        self._published_at = self._state.now
        registers, changed = self._nodes[self._local_key].registers, self._unpublished
        known = {account for profiles in registers.values() for account in profiles}
        new = [
            profile
            for profile in changed.values()
            if profile.nick and profile.account not in known
        ]
        effects: list[Effect] = []
        for epoch in REGISTERS:
            before = registers.get(epoch, {})
            profiles = {
                name: changed.get(name, profile) for name, profile in before.items()
            }
            while new and len(profiles) < REGISTER_ENTRIES:
                profiles[new[0].account] = new[0]
                del new[0]
            if profiles != before or epoch in self._stale:
                registers[epoch] = {
                    name: profile for name, profile in profiles.items() if profile.nick
                }
                hlc = self._state.tick()
                wall_ms = min(max(self._state.wall_ms, 0), MAX_WALL_MS)
                bodies = map(msgpack.encode, profiles.values() or [Profile("")])
                entries = [Entry(hlc, wall_ms, (), "user", body) for body in bodies]
                effects.append(Publish(self._writer(epoch).compose(entries)))
        self._stale.clear()
        self._unpublished = {
            profile.account: profile for profile in new
        }  # These users wait until a register has a free slot.
        return effects + self._publish()

    def _writer(self, epoch: int) -> Author:
        """
        Return a register's writer. Numbers start at the time, to exceed earlier ones.
        """
        if not self._writers:
            self._first_seq = milliseconds(self._state.tick()) + 2
        if epoch not in self._writers:
            self._writers[epoch] = self._state.author.for_register(
                epoch, self._first_seq
            )
        return self._writers[epoch]


def _profiles_in(batch: Batch) -> dict[str, Profile]:
    """Decode a register's profiles by account, skipping any that are invalid."""
    profiles = {}
    for entry in batch.entries():
        if entry.kind == "user" and (profile := try_decode(entry.body, Profile)):
            with suppress(UsageError):
                profiles[_validate_account(profile.account)] = replace(
                    profile,
                    nick=profile.nick and validate_nick(profile.nick),
                    rooms=tuple(map(room_name, profile.rooms)),
                    away=profile.away and _truncate_note(profile.away),
                    real=_truncate_note(profile.real),
                    modes=_modes(profile.modes),
                    reason=profile.reason and _truncate_note(profile.reason),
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


def _validate_note(label: str, text: str) -> str:
    """Return the text as a single line, or raise UsageError if it is too long."""
    if (size := len(text.encode(errors="replace"))) > MAX_NOTE_BYTES:
        raise UsageError(
            f"{label} is too long: {size} bytes (at most {MAX_NOTE_BYTES})"
        )
    return _truncate_note(text)


def _truncate_note(text: str) -> str:
    """Return the text as a single line of at most ``MAX_NOTE_BYTES``."""
    line = " ".join(text.replace("\0", " ").splitlines())
    return line.encode(errors="replace")[:MAX_NOTE_BYTES].decode(errors="ignore")
