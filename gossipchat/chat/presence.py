"""
Presence: who is logged in where, and under what name people know them.

A node tells all others of its own users in signed documents, one for each account; the
latest one counts (``LocalUsers``). What people see of all of them is the ``Roster``:
there, what a user here does is seen at once; other nodes are told once a second.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any, NamedTuple

import msgpack
from msgspec import Struct, field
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
from gossipchat.effects import (
    MemberNamed,
    Moment,
    Notify,
    PublishDocuments,
    StartTimer,
)
from gossipchat.errors import Refused, UsageError
from gossipchat.log.clock import HybridClock
from gossipchat.log.document import MAX_ACCOUNT_BYTES, Document
from gossipchat.log.feed import Author
from gossipchat.types import AuthorKey, NodeName, RoomName, room_name


class PublishDue(NamedTuple):
    """Timer: what has changed of the users here may be told."""


class GraceOver(NamedTuple):
    """Timer: the node *author*, unreachable since *since*, may be back by now."""

    author: AuthorKey
    since: float


class LingerOver(NamedTuple):
    """Timer: *session*, of somebody who only spoke, may be over."""

    session: SpeakerSession


class SpeakerSession(NamedTuple):
    """The session of somebody who has spoken without being logged in."""

    account: str


class Presence:
    """
    Users of this node and of all others.

    Args:
        name: this node's.
        directory: learns who can be written to.
        page_of: the documents that are held of an author.
    """

    def __init__(
        self,
        author: Author,
        name: NodeName,
        clock: HybridClock,
        config: ChatConfig,
        directory: Directory,
        page_of: Callable[[AuthorKey], Iterable[Document]],
    ) -> None:
        self._me = author.feed.author
        self._config = config
        self._page_of = page_of
        self._local = LocalUsers(author, clock, config.max_local_users)
        self._roster = Roster(directory)
        self._roster.nodes[self._me] = NodePresence(name)
        self._keys: dict[NodeName, AuthorKey] = {name: self._me}
        self._is_timed = False
        """A ``PublishDue`` is under way."""
        self._speakers: dict[SpeakerSession, float] = {}
        """When each of them is over, unless that user speaks again."""
        self._has_left = False

    def users(self) -> list[User]:
        """Who is logged in anywhere, by nick."""
        return self._roster.users()

    def counts(self) -> dict[RoomName, int]:
        """How many users that can be reached are in each room."""
        return self._roster.counts()

    def shown_nick(self, author: AuthorKey, nick: str) -> str:
        """How *nick* is shown on what somebody at *author* has said."""
        return self._roster.shown_nick(author, nick)

    def users_in(self, room: RoomName) -> list[User]:
        """Who is in *room*."""
        return [user for user in self._roster.shown() if room in user.rooms]

    def user(self, author: AuthorKey, account: str) -> User | None:
        """That user, if they are listed."""
        return self._roster.get((author, account))

    def user_called(self, nick: str) -> User | None:
        """Who is shown as *nick*."""
        wanted = folded(nick)
        users = (one for one in self._roster.shown() if folded(one.nick) == wanted)
        return next(users, None)

    def account_of(self, nick: str) -> str | None:
        """Of the user who is logged in here as *nick*."""
        return self._local.account_of(nick)

    def kick(
        self, account: str, room: RoomName, reason: str, at_ms: int, moment: Moment
    ) -> list[Effect]:
        """
        *account*, of this node, has to leave *room*, as was said at *at_ms*. Others
        hear of that in a moment: who did it, and why, is on its way to them.
        """
        left = self._local.kick(account, room, reason, at_ms)
        if not left:
            return []
        shown: list[Effect] = [
            Notify(Kicked(account, room)),
            *_told(self._roster.put(self._me, left)),
        ]
        if self._is_timed:
            return shown
        self._is_timed = True
        return [*shown, StartTimer(PublishDue(), PUBLISH_INTERVAL)]

    # --- the users here ---------------------------------------------------------

    def check(self, session: SessionOpened) -> SessionOpened:
        """*session* in proper form. Raises UsageError or Refused when it can't be."""
        if not session.account or not session.account.isprintable():
            raise UsageError("an account needs a name, without control characters")
        if len(session.account.encode()) > MAX_ACCOUNT_BYTES:
            raise UsageError(f"an account's name has at most {MAX_ACCOUNT_BYTES} bytes")
        rooms = tuple(dict.fromkeys(room_name(room) for room in session.rooms))
        away = session.away
        if away is not None:
            away = _checked_note("why you are away", away)
        checked = replace(
            session,
            nick=checked_nick(session.nick),
            rooms=rooms,
            away=away,
            real=_checked_note("a real name", session.real),
        )
        self._local.check(checked)
        return checked

    def log_in(self, session: SessionOpened, moment: Moment) -> list[Effect]:
        """*session* is new, or has changed."""
        if self._has_left:
            return []
        return self._changed(self._local.log_in(session, moment.wall_ms), moment)

    def log_out(
        self, session: Hashable, reason: str | None, moment: Moment
    ) -> list[Effect]:
        """*session* has ended; *reason*: what its user said last."""
        return self._changed(self._local.log_out(session, reason), moment)

    def log_all_out(self, moment: Moment) -> list[Effect]:
        """This node leaves: nobody is here any more, and nobody comes."""
        self._has_left = True
        shown = _told(self._roster.put(self._me, self._local.log_all_out()))
        return [*shown, *(self._publish_now(moment) if self._local.changed else [])]

    def speak(self, said: SayAsked, moment: Moment) -> list[Effect]:
        """Who speaks without being logged in is here for a while."""
        linger = self._config.speaker_linger
        if linger <= 0 or self._has_left or self._local.is_logged_in(said.nick):
            return []
        session = SpeakerSession(folded(said.nick))
        old = self._local.session(session)
        rooms = dict.fromkeys(old.rooms if old else ())
        if not said.room.startswith("@"):
            rooms[room_name(said.room)] = None
        now = SessionOpened(session, session.account, said.nick, tuple(rooms))
        try:
            now = now if now == old else self.check(now)
        except (UsageError, Refused):
            return []
        timers: list[Effect] = []
        if session not in self._speakers:
            timers.append(StartTimer(LingerOver(session), linger))
        self._speakers[session] = moment.now + linger
        return [*timers, *(self.log_in(now, moment) if now != old else [])]

    def end_linger(self, session: SpeakerSession, moment: Moment) -> list[Effect]:
        """*session* is over, unless that user has spoken again."""
        left = self._speakers[session] - moment.now
        if left > 0 and self._local.session(session):
            return [StartTimer(LingerOver(session), left)]
        del self._speakers[session]
        return self.log_out(session, None, moment)

    def _changed(self, profiles: Mapping[str, Profile], moment: Moment) -> list[Effect]:
        """Users here are otherwise than before: all others hear of it in a moment."""
        shown = self._roster.put(self._me, profiles)
        return [*_told(shown), *self._publish(moment)]

    def publish_due(self, moment: Moment) -> list[Effect]:
        """What had to wait may be told."""
        self._is_timed = False
        return self._publish(moment)

    def _publish(self, moment: Moment) -> list[Effect]:
        """Tell others of those users who have changed, now or in a moment."""
        if not self._local.changed or self._is_timed or self._has_left:
            return []
        wait = self._local.published_at + PUBLISH_INTERVAL - moment.now
        if wait > 0:
            self._is_timed = True
            return [StartTimer(PublishDue(), wait)]
        return self._publish_now(moment)

    def _publish_now(self, moment: Moment) -> list[Effect]:
        return [PublishDocuments(self._local.publish(moment))]

    # --- the users elsewhere ------------------------------------------------------

    def take(self, documents: Iterable[Document], moment: Moment) -> list[Effect]:
        """*documents* of others are held now, or own ones of another life came."""
        authors: dict[AuthorKey, None] = {}
        changed: list[User] = []
        for document in documents:
            if document.author == self._me:
                claims = self._local.outdo(document, moment.now)
                changed += self._roster.put(self._me, claims)
            else:
                authors[document.author] = None
        for author in authors:
            changed += self._roster.put_page(author, self._page_of(author))
        return [*_told(changed), *self._publish(moment)]

    def member(self, member: MemberNamed, moment: Moment) -> list[Effect]:
        """*member* is there, has left, or is otherwise than before."""
        known = self._roster.nodes.get(member.key)
        node = known or NodePresence(member.name)
        self._roster.nodes[member.key] = node
        replaced = self._replaced(member)
        self._keys[member.name] = member.key
        timers: list[Effect] = []
        if not member.reachable and node.reachable:
            node.since = moment.now
            grace = GraceOver(member.key, moment.now)
            timers.append(StartTimer(grace, self._config.user_grace))
        node.name = member.name
        node.reachable = member.reachable
        if member.reachable:
            node.hidden = False
        elif member.left:
            node.hidden = True
        if known is None:
            changed = self._roster.put_page(member.key, self._page_of(member.key))
        else:
            changed = self._roster.refresh(member.key)
        return [*timers, *_told([*replaced, *changed])]

    def _replaced(self, member: MemberNamed) -> list[User]:
        """Who was at the node that had this name, and another key, is there no more."""
        key = self._keys.get(member.name, member.key)
        node = self._roster.nodes.get(key)
        if key in (member.key, self._me) or node is None or node.name != member.name:
            return []
        return self._roster.forget(key)

    def end_grace(self, author: AuthorKey, since: float) -> list[Effect]:
        """Users of *author* are listed no more, if it is unreachable *since* then."""
        node = self._roster.nodes.get(author)
        if node is None or node.reachable or node.since != since:
            return []
        node.hidden = True
        return _told(self._roster.refresh(author))

    def forget(self, name: NodeName) -> list[Effect]:
        """The member *name* is remembered no more."""
        key = self._keys.pop(name, None)
        if key is None or key == self._me:
            return []
        node = self._roster.nodes.get(key)
        if node is not None and node.name != name:
            return []  # it has another name by now
        return _told(self._roster.forget(key))


def _told(changed: Iterable[User]) -> list[Effect]:
    return [Notify(UserChanged(user)) for user in changed]


# --- The users of all nodes, and whose a nick is.
#
# A nick belongs to the earliest claim among all documents that are held of members,
# (claimed, author, account); whoever else goes by it is shown as ``nick~abcd``, with
# the first four hex digits of their node's key. That is a minimum over what is held:
# nodes that hold the same documents show the same, whatever came first.


Key = tuple[AuthorKey, str]
"""A user: author and account."""

NO_REASONS: Mapping[Key, str | None] = {}


class NodePresence(Struct):
    """What is known of a node that users are at."""

    name: NodeName
    reachable: bool = True
    since: float = 0.0
    """When it became unreachable."""
    hidden: bool = False
    """It has been so for longer than the grace, or has left."""
    page: dict[str, Document] = field(default_factory=dict)
    """What was last read of its users, if it is another than ours."""
    profiles: dict[str, Profile] = field(default_factory=dict)
    """Its users who are logged in."""


class Roster:
    """Nodes, their users, and the claims on nicks."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self.nodes: dict[AuthorKey, NodePresence] = {}
        self._claims: dict[str, dict[Key, int]] = {}
        self._holders: dict[str, Key] = {}
        """Whose each claimed nick is."""
        self._shown: dict[Key, User] = {}

    def get(self, key: Key) -> User | None:
        """That user, if they are shown."""
        return self._shown.get(key)

    def shown(self) -> Iterable[User]:
        """Who is shown, in no order that means anything."""
        return self._shown.values()

    def users(self) -> list[User]:
        """Who is shown, by nick and node."""
        users = self._shown.values()
        return sorted(users, key=lambda one: (folded(one.nick), one.node, one.account))

    def counts(self) -> dict[RoomName, int]:
        """How many reachable users are in each room."""
        users = [user for user in self._shown.values() if user.reachable]
        return Counter(room for user in users for room in user.rooms)

    def shown_nick(self, author: AuthorKey, nick: str) -> str:
        """How *nick* is shown where somebody at *author* goes, or went, by it."""
        holder = self._holders.get(folded(nick))
        own = holder is None or holder[0] == author
        return nick if own and "~" not in nick else marked(nick, author)

    def put_page(self, author: AuthorKey, page: Iterable[Document]) -> list[User]:
        """All that *author* tells of its users now; who is shown otherwise by that."""
        node = self.nodes.get(author)
        if node is None:
            return []
        before, node.page = node.page, {one.account: one for one in page}
        changed = {account: NOBODY for account in before if account not in node.page}
        for account, document in node.page.items():
            if document != before.get(account):
                changed[account] = read_profile(document.body) or NOBODY
        return self.put(author, changed)

    def put(self, author: AuthorKey, profiles: Mapping[str, Profile]) -> list[User]:
        """These users of *author* are so now; who is shown otherwise by that."""
        known = self.nodes[author].profiles
        nicks: dict[str, None] = {}
        for account, profile in profiles.items():
            was = known.pop(account, None)
            if was is not None:
                nicks[folded(was.nick)] = None
                self._claims[folded(was.nick)].pop((author, account), None)
            if profile.here:
                known[account] = profile
                nick = folded(profile.nick)
                nicks[nick] = None
                self._claims.setdefault(nick, {})[author, account] = profile.claimed
                self._directory.met(author, profile.nick)
        reasons = {(author, name): one.reason for name, one in profiles.items()}
        touched = [*reasons]
        for nick in nicks:
            touched += self._settle(nick)
        return self._shown_anew(touched, reasons)

    def _settle(self, nick: str) -> list[Key]:
        """
        See whose *nick* is now; who had it and who has it, if these are two.

        All others who go by it are shown as they were: thousands of claims on one
        nick must not be gone through for each.
        """
        claims = self._claims[nick]
        was = self._holders.pop(nick, None)
        if not claims:
            del self._claims[nick]
            return [] if was is None else [was]
        now = self._holders[nick] = min(claims, key=lambda key: (claims[key], key))
        return [] if was == now else [key for key in (was, now) if key is not None]

    def refresh(self, author: AuthorKey) -> list[User]:
        """Its ``NodePresence`` has changed: who is shown otherwise than before."""
        profiles = self.nodes[author].profiles
        return self._shown_anew((author, account) for account in profiles)

    def forget(self, author: AuthorKey) -> list[User]:
        """*author* is no member any more: its users go, and their claims."""
        changed = self.put_page(author, ())
        self.nodes.pop(author, None)
        return changed

    def _shown_anew(
        self, keys: Iterable[Key], reasons: Mapping[Key, str | None] = NO_REASONS
    ) -> list[User]:
        """Look at *keys* again; *reasons*: why those left who have left a room."""
        changed: list[User] = []
        for key in dict.fromkeys(keys):
            was, now = self._shown.get(key), self._user(key)
            if now is not None:
                self._shown[key] = now
            elif was is not None:
                del self._shown[key]
                now = replace(was, here=False)
            if now is None or now == was:
                continue
            left = was and (not now.here or not set(was.rooms) <= set(now.rooms))
            changed.append(replace(now, reason=reasons.get(key)) if left else now)
        return changed

    def _user(self, key: Key) -> User | None:
        author, account = key
        node = self.nodes[author]
        profile = node.profiles.get(account)
        if profile is None or node.hidden:
            return None
        nick = profile.nick
        if self._holders.get(folded(nick)) != key or "~" in nick:
            nick = marked(nick, author)
        return User(
            author,
            account,
            nick,
            node.name,
            profile.rooms,
            profile.away,
            node.reachable,
            real=profile.real,
            bot=profile.bot,
            since_ms=profile.since_ms,
            modes=profile.modes,
        )


# --- The users of this node, and the documents that tell others of them.
#
# Each is logged in through one or several sessions: a terminal and an IRC client of one
# user are two sessions of one account; the rooms are those of both, and the user is
# away when both are. Who only spoke has a session as well, which makes way for anybody
# who logs in.
#
# In each life of the node the first document makes all of earlier lives void
# everywhere. Ones of an earlier life that others still hold come back to us: they say
# since when a user has gone by a nick, and which birth our next documents must outdo.


PUBLISH_INTERVAL = 1.0
"""Seconds between two batches of documents."""

OUTDO_INTERVAL = 15.0
"""Seconds between two births for the sake of what comes back: two machines with one
identity would else outdo each other for ever, as fast as they can."""


class LocalUser(Struct):
    """An account that is logged in, or was in this life of the node."""

    nick: str
    claimed: int
    """See ``Profile``."""
    since_ms: int
    sessions: dict[Hashable, SessionOpened] = field(default_factory=dict)
    reason: str | None = None

    @property
    def is_logged_in(self) -> bool:
        """Who only spoke is here without that."""
        return any(not isinstance(one, SpeakerSession) for one in self.sessions)

    def profile(self) -> Profile:
        """What others are told."""
        sessions = self.sessions.values()
        away = [one.away for one in sessions if one.away is not None]
        is_away = bool(away) and len(away) == len(sessions)
        return Profile(
            self.nick,
            self.claimed,
            bool(sessions),
            tuple(sorted({room for one in sessions for room in one.rooms})),
            away[0] if is_away else None,
            next((one.real for one in sessions if one.real), ""),
            any(one.bot for one in sessions),
            self.since_ms,
            self.reason,
            _modes("".join(one.modes for one in sessions)),
        )


class LocalUsers:
    """
    Who is logged in here, and who was.

    What changes them returns the new profiles of all who are otherwise than before.
    """

    def __init__(self, author: Author, clock: HybridClock, most: int) -> None:
        self._author = author
        self._clock = clock
        self._most = most
        self._users: dict[str, LocalUser] = {}
        self._account_of: dict[Hashable, str] = {}
        self._here: dict[str, str] = {}
        """The account behind each nick (folded) that is here."""
        self._changed: dict[str, None] = {}
        """Accounts that others must hear of."""
        self._documents: dict[str, Document] = {}
        """What others hear, or will, of the users here."""
        self.published_at = float("-inf")
        self._born: int | None = None
        self._edition = 0
        self._outdone_at = float("-inf")
        self._earlier: dict[str, tuple[str, int]] = {}
        """Of accounts of earlier lives: the nick, and since when it was theirs."""

    @property
    def changed(self) -> bool:
        """Whether there is something that others must hear of."""
        return bool(self._changed)

    def check(self, session: SessionOpened) -> None:
        """Raises Refused or UsageError when *session* can't be."""
        self._room_for(session)
        user = self._users.get(session.account)
        others = {} if user is None else user.sessions
        rooms = {room for one in others.values() for room in one.rooms}
        size = sum(len(room.encode()) + 2 for room in {*rooms, *session.rooms})
        if size > MAX_ROOMS_BYTES or len({*rooms, *session.rooms}) > MAX_ROOMS:
            raise UsageError(
                f"you are in too many rooms: {MAX_ROOMS} fit, and {MAX_ROOMS_BYTES}"
                " bytes of names"
            )

    def _room_for(self, session: SessionOpened) -> str | None:
        """
        The account that only spoke and must go for *session* to come, if one must.

        Raises Refused when *session* can't come.
        """
        account = session.account
        holder = self._here.get(folded(session.nick), account)
        if holder != account:
            if self._users[holder].is_logged_in:
                raise Refused(
                    f"{session.nick} is another user of this node: take another nick"
                )
            return holder
        user = self._users.get(account)
        if (user is not None and user.sessions) or len(self._here) < self._most:
            return None
        if not isinstance(session.session, SpeakerSession):
            for name in self._here.values():
                if not self._users[name].is_logged_in:
                    return name
        raise Refused(f"{self._most} users are logged in here: no more fit")

    def is_logged_in(self, nick: str) -> bool:
        """Whether *nick* is that of a user, or of an account, that is logged in."""
        accounts = (self._here.get(folded(nick)), folded(nick))
        users = [self._users[one] for one in accounts if one in self._users]
        return any(user.is_logged_in for user in users)

    def account_of(self, nick: str) -> str | None:
        """Of the user who is logged in as *nick*."""
        account = self._here.get(folded(nick))
        if account is None or not self._users[account].is_logged_in:
            return None
        return account

    def kick(
        self, account: str, room: RoomName, reason: str, at_ms: int
    ) -> dict[str, Profile]:
        """All sessions of *account* leave *room*, if they were here at *at_ms*."""
        user = self._users.get(account)
        if user is None or not user.sessions or at_ms < user.since_ms:
            return {}  # it may be an old one, that came again
        before = user.profile()
        for key, one in user.sessions.items():
            rooms = tuple(name for name in one.rooms if name != room)
            user.sessions[key] = replace(one, rooms=rooms)
        return self._compared(account, before, reason)

    def session(self, session: Hashable) -> SessionOpened | None:
        """What was last said of *session*, while it lasts."""
        account = self._account_of.get(session)
        return None if account is None else self._users[account].sessions[session]

    def log_in(self, session: SessionOpened, wall_ms: int) -> dict[str, Profile]:
        """*session* is new, or has changed; nothing happens if it can't be."""
        account, nick = session.account, session.nick
        try:
            ending = self._room_for(session)
        except Refused:
            return {}
        changed = {} if ending is None else self.log_out(SpeakerSession(ending), None)
        earlier, claimed = self._earlier.get(account, ("", 0))
        if not earlier or folded(earlier) != folded(nick):
            claimed = self._clock.tick(wall_ms)
        user = self._users.setdefault(account, LocalUser(nick, claimed, wall_ms))
        before = user.profile()
        if folded(user.nick) != folded(nick) or not user.sessions:
            user.claimed = claimed
        if not user.is_logged_in:
            user.since_ms = wall_ms
        if user.sessions:
            del self._here[folded(user.nick)]
        self._here[folded(nick)] = account
        user.nick = nick
        user.sessions[session.session] = replace(session, reason=None)
        if not isinstance(session.session, SpeakerSession):
            user.sessions.pop(SpeakerSession(account), None)
            self._account_of.pop(SpeakerSession(account), None)
        self._account_of[session.session] = account
        return changed | self._compared(account, before, session.reason)

    def log_out(self, session: Hashable, reason: str | None) -> dict[str, Profile]:
        """*session* has ended; *reason*: what its user said last."""
        account = self._account_of.pop(session, None)
        if account is None:
            return {}
        user = self._users[account]
        before = user.profile()
        del user.sessions[session]
        if not user.sessions:
            del self._here[folded(user.nick)]
        return self._compared(account, before, reason)

    def _compared(
        self, account: str, before: Profile, reason: str | None
    ) -> dict[str, Profile]:
        """What *account* is now, if that is not as *before*."""
        user = self._users[account]
        now = user.profile()
        if now == before:
            return {}
        if not now.here or not set(before.rooms) <= set(now.rooms):
            user.reason = None if reason is None else _cut(reason)
        self._changed[account] = None
        return {account: user.profile()}

    def log_all_out(self) -> dict[str, Profile]:
        """All sessions end; those that say so later have ended already."""
        sessions = list(self._account_of)
        changed: dict[str, Profile] = {}
        for session in sessions:
            changed |= self.log_out(session, None)
        return changed

    def publish(self, moment: Moment) -> tuple[Document, ...]:
        """What others must hear of, signed."""
        self.published_at = moment.now
        if (
            self._born is None
            or len({*self._documents, *self._changed}) > 2 * self._most
        ):
            self._begin(self._clock.tick(moment.wall_ms))
        changed, self._changed = self._changed, {}
        documents = []
        for account in changed:
            user = self._users.get(account)
            body = profile_body(NOBODY if user is None else user.profile())
            self._edition = max(self._clock.tick(moment.wall_ms), self._edition + 1)
            document = self._author.document(
                account, self._born or 0, self._edition, body
            )
            self._documents[account] = document
            documents.append(document)
        return tuple(documents)

    def _begin(self, born: int) -> None:
        """Tell all anew under a later birth: what is not told again is void."""
        self._born = max(born, self._born or 0)
        self._documents.clear()
        self._users = {name: one for name, one in self._users.items() if one.sessions}
        self._changed = {**dict.fromkeys(self._users), **self._changed}

    def outdo(self, document: Document, now: float) -> dict[str, Profile]:
        """Somebody holds *document*, which we did not make in this life."""
        profile = read_profile(document.body)
        changed: dict[str, Profile] = {}
        if profile is not None and profile.here:
            changed = self._remember(document.account, profile.nick, profile.claimed)
        known = self._documents.get(document.account)
        if known is not None and document.rank <= known.rank:
            return changed
        if self._born is not None and document.born < self._born:
            return changed  # they will hear what makes it void
        if self._documents and now - self._outdone_at < OUTDO_INTERVAL:
            return changed
        self._outdone_at = now
        self._edition = max(self._edition, document.edition)
        self._begin(document.born + 1)
        if not self._changed:
            self._changed[""] = None  # nobody is here: that voids it, too
        return changed

    def _remember(self, account: str, nick: str, claimed: int) -> dict[str, Profile]:
        """*account* went by *nick* in an earlier life."""
        user = self._users.get(account)
        if user is not None and folded(user.nick) == folded(nick):
            if claimed < user.claimed:
                before, user.claimed = user.profile(), claimed
                return self._compared(account, before, None)
        elif len(self._earlier) < 2 * self._most:
            self._earlier.setdefault(account, (nick, claimed))
        return {}


# --- What a document says of a user: bytes <-> values.
#
#     {nick, claimed, here, rooms: [...], away?, real?, bot?, since, reason?, modes?}
#
# Keys that we do not know are skipped. A document whose body makes no sense shows
# nobody; it is carried like any other. All bounds together stay below the size of a
# document, so whoever was let in can be told of.


MAX_ROOMS = 128
MAX_ROOMS_BYTES = 900
MAX_NOTE_BYTES = 200
"""Of a real name, and of why somebody is away or leaves."""
MAX_CLAIM = 2**63
MAX_SINCE_MS = 2**53


class Profile(Struct, frozen=True):
    """A user as their node tells it."""

    nick: str
    claimed: int
    """When this user first went by this nick (hybrid clock): the earliest keeps it."""
    here: bool = True
    """Logged in; else the document says that they no longer are."""
    rooms: tuple[RoomName, ...] = ()
    away: str | None = None
    """Why they are away; None: they are not."""
    real: str = ""
    """Their real name, if they have told it."""
    bot: bool = False
    since_ms: int = 0
    """Wall time at which they logged in."""
    reason: str | None = None
    """What they said when they last left a room, or all."""
    modes: str = ""
    """See ``User``."""


NOBODY = Profile("?", MAX_CLAIM, here=False)
"""What a document says that only takes the place of others."""


def profile_body(profile: Profile) -> bytes:
    """*profile* as the body of a document."""
    fields = {
        "nick": profile.nick,
        "claimed": profile.claimed,
        "here": profile.here,
        "rooms": list(profile.rooms),
        "away": profile.away,
        "real": profile.real or None,
        "bot": profile.bot or None,
        "since": profile.since_ms,
        "reason": profile.reason,
        "modes": profile.modes or None,
    }
    said = {name: value for name, value in fields.items() if value is not None}
    packed: bytes = msgpack.packb(said)
    return packed


def read_profile(body: bytes) -> Profile | None:
    """What *body* says, if it can be read."""
    try:
        fields: Any = msgpack.unpackb(body, max_array_len=MAX_ROOMS, max_map_len=32)
        return Profile(
            checked_nick(fields["nick"]),
            _number(fields["claimed"], MAX_CLAIM),
            fields["here"] is True,
            tuple(room_name(room) for room in fields["rooms"]),
            _note(fields.get("away")),
            _note(fields.get("real")) or "",
            fields.get("bot") is True,
            _number(fields.get("since", 0), MAX_SINCE_MS),
            _note(fields.get("reason")),
            _modes(fields.get("modes", "")),
        )
    except (ValueError, TypeError, KeyError, AttributeError, UsageError):
        return None


def _modes(letters: str) -> str:
    return "".join(letter for letter in "io" if letter in letters)


def _number(value: object, most: int) -> int:
    if type(value) is not int or not 0 <= value <= most:
        raise ValueError("no number that makes sense")
    return value


def _note(text: object) -> str | None:
    if text is None or isinstance(text, str):
        return None if text is None else _cut(text)
    raise ValueError("no text")


def _checked_note(what: str, text: str) -> str:
    """*text* in one line. Raises UsageError when it is too long."""
    if len(text.encode()) > MAX_NOTE_BYTES:
        raise UsageError(
            f"{what}: {len(text.encode())} bytes are too much, {MAX_NOTE_BYTES} fit"
        )
    return _cut(text)


def _cut(text: str) -> str:
    """*text* in one line, of which nobody is told more than fits."""
    line = " ".join(text.replace("\0", " ").splitlines())
    return line.encode()[:MAX_NOTE_BYTES].decode(errors="ignore")
