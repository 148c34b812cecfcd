"""
Authenticate the browsers and IRC clients that use this node.

Each client has a *session* that its person can list and revoke. A browser exchanges a
one-time *sign-in link* for the session's token, and an IRC client sends the token as
its password.

A session expires after 90 days without use. The methods that create a credential take a
``creator``, which is the ID of the session that asked for it. Revoking that session
also revokes the credential (see ``revocations``).

Session tokens have 128 random bits, so a fast hash protects them. Only the hashes are
stored, and they are never replicated.
"""

from __future__ import annotations

import secrets
import textwrap
from collections import deque
from collections.abc import Callable, Set
from contextlib import suppress
from enum import StrEnum
from hashlib import sha256
from pathlib import Path
from typing import Literal, NamedTuple, NewType

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.types import PersonId
from gossipchat.base.warnings import Problem
from gossipchat.chat.data_files import CREDENTIALS_FILE
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.people.revocations import Revocations
from gossipchat.chat.team.identity.local_names import IS_A_SERVER
from gossipchat.chat.team.joining.typed_text import decode_typed, encode_typed
from gossipchat.chat.team.person import PersonKind
from gossipchat.chat.warnings import PASSWORD_EXPOSED
from gossipchat.cluster.member.async_utils import Unsubscribe, Watchers, deferred
from gossipchat.cluster.member.state_files import StateFiles, read_file

SessionId = NewType("SessionId", str)
"""Identifies a session in lists and revocations. It is not a secret."""


MAX_LABEL_CHARACTERS = 64

MAX_SESSIONS = 20
"""Maximum number of stored sessions of each kind per person. At the limit, a new
session replaces the one that has been unused for the longest time."""

MAX_LINKS = 10
"""Maximum number of unused sign-in links per person. At the limit, a new link replaces
the oldest one."""

LINK_SECRET_BYTES = 11
"""Size of a sign-in link's secret. With its checksum, that makes a code of 24
characters, which can be typed. The code can only be guessed online, within an hour."""

LINK_LIFETIME_MS = 60 * 60 * 1000
"""Milliseconds for which a sign-in link is valid, unless the node restarts first."""

MAX_IDLE_MS = 90 * 24 * 60 * 60 * 1000
"""Milliseconds without use after which a session expires."""

EXPOSURE_WARNING_MS = 7 * 24 * 60 * 60 * 1000
"""Milliseconds for which a person is told that their IRC password was exposed."""

MAX_REMOVED_TOKENS = 256
"""Number of removed people's tokens that are recognized, to tell them what happened."""

RECORD_USE_INTERVAL = 24 * 3600.0
"""Seconds between calls of ``Accounts.record_use_of_connected``."""

LAST_USED_PRECISION_MS = 60 * 60 * 1000
"""How far the stored time of a session's last use may lag. This keeps a client that
reconnects in a loop from causing a write each time."""


class SessionKind(StrEnum):
    """
    Whether a session is for a browser or an IRC client.

    A session's token works only with that kind of client.
    """

    BROWSER = "browser"
    IRC = "irc"


class Session(Struct, frozen=True, kw_only=True):
    """A browser or IRC client that is signed in. Times are in Unix milliseconds."""

    id: SessionId
    person: PersonId
    kind: SessionKind
    label: str
    """A description for the list of sessions, such as "Firefox on Android"."""
    created_ms: int
    last_used_ms: int
    creator: str | None = None
    """The ID of the session or device that this session ends with."""
    has_created_hosted_link: bool = False
    """Whether sessions on a host may end with this one. This node cannot tell if they
    are still in use, so ``MAX_SESSIONS`` does not apply to it."""
    is_local: bool = False
    """Whether the browser signed in on the node's own computer, as did any browser that
    gave it its link."""
    is_connected: bool = False
    is_expired: bool = False


class Login(Struct, frozen=True, kw_only=True):
    """Proof of a valid token. Pass it to ``Accounts.open_session``."""

    person: PersonId
    session: SessionId


class SignInLink(NamedTuple):
    """What a sign-in link grants. Pass it to ``Accounts.create_browser_token``."""

    person: PersonId
    created_ms: int
    creator: str | None
    is_invitation: bool = False
    """Whether the link, like an invite, ends with its creator only until it is used."""


class _ExposedPassword(Struct, frozen=True, kw_only=True):
    """An IRC password that was revoked because a client had sent it in clear text."""

    person: PersonId
    source: str
    """The address from which it came."""
    revoked_ms: int


class _StoredSession(Struct, frozen=True, kw_only=True):
    session: Session
    token_hash: bytes


class _Credentials(Struct, kw_only=True):
    version: Literal[1]
    sessions: list[_StoredSession] = []
    exposed: list[_ExposedPassword] = []
    removed: list[bytes] = []
    """The hashes of the tokens that ended because their person left the team."""


class Accounts:
    """
    The sessions of the people and bots who use this node.

    A change takes effect as soon as it has been validated. Its Deferred fires when the
    change is on disk, or fails with ``StorageError``. This class does not check
    permissions, so its callers must.

    Args:
        files: The node's files.
        people: The node's people.
        revocations: The node's revocations, which this object registers with.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.

    Raises:
        StorageError: The credentials file exists, but cannot be read.
    """

    def __init__(
        self,
        files: StateFiles,
        people: PeopleService,
        revocations: Revocations,
        wall_ms: Callable[[], int],
    ) -> None:
        self._files = files
        self._people = people
        self._wall_ms = wall_ms
        self._revocations = revocations
        self._links: dict[str, SignInLink] = {}
        """The unused links by the hash of their secret. They are never written to disk,
        so no restore can bring one back."""
        self._connections: dict[SessionId, Watchers[None]] = {}

        saved = files.read(CREDENTIALS_FILE, _Credentials) or _Credentials(version=1)
        self._sessions = {row.session.id: row.session for row in saved.sessions}
        self._tokens = {row.token_hash: row.session.id for row in saved.sessions}
        self._exposed = {each.person: each for each in saved.exposed}
        self._removed = deque(saved.removed, maxlen=MAX_REMOVED_TOKENS)
        revocations.add_issuer(self)

    @deferred
    async def remove_bot(self, person: PersonId) -> None:
        """Remove a bot, and end its sessions. Its messages remain."""
        described = self._people.table.get(person)
        is_local = self._people.table.devices.local_account(person) is not None
        if not is_local or described.kind is not PersonKind.BOT:
            # An earlier attempt may have removed the bot without saving that.
            await self._revocations.flush()
            raise RefusedError(f"{described.nick} is not one of this node's bots")
        ids = self._credentials_of(person)
        # The clients are disconnected first, while the person still exists.
        self.discard(set(ids))
        self._people.remove(person)
        # With the person's ID there is always an entry to wait for, and the one that
        # removes the name is written no later.
        await self._revocations.save(self, revoking=[person, *ids])

    # --- Signing in -------------------------------------------------------------------

    def create_sign_in_link(
        self,
        person: PersonId,
        *,
        creator: str | None = None,
        is_invitation: bool = False,
    ) -> str:
        """
        Return a one-time code, which a user can type or a URL's fragment carry.

        The arguments are those of ``SignInLink``.
        """
        self._require_can_sign_in(person)
        self._revocations.require_creator(creator)
        unused = [key for key, link in self._links.items() if link.person == person]
        if len(unused) >= MAX_LINKS:
            del self._links[unused[0]]
        secret = secrets.token_bytes(LINK_SECRET_BYTES)
        self._links[sha256(secret).hexdigest()] = SignInLink(
            person=person,
            created_ms=self._wall_ms(),
            creator=creator,
            is_invitation=is_invitation,
        )
        return "-".join(textwrap.wrap(encode_typed("", secret), 4))

    def redeem_link(self, code: str) -> SignInLink | None:
        """Consume a sign-in link and return it, or return None if it is invalid."""
        try:
            secret = decode_typed("", code)
        except ValueError:
            return None
        link = self._links.pop(sha256(secret).hexdigest(), None)
        if link is None or abs(self._wall_ms() - link.created_ms) >= LINK_LIFETIME_MS:
            return None
        if not self._can_sign_in(link.person):
            return None
        return link._replace(creator=None) if link.is_invitation else link

    @deferred
    async def record_hosted_link(self, session_id: str | None) -> None:
        """
        Record that a host has created a link for a session, before handing it out.

        Raises:
            RefusedError: The session was signed out meanwhile. The host may have heard
                of that before it created the link, so the link must stay secret.
        """
        self._revocations.require_creator(session_id)
        session = self._sessions.get(SessionId(session_id or ""))
        # Only a local session can ask another node. This node knows what others create.
        if session is not None and session.is_local:
            self._sessions[session.id] = replace(session, has_created_hosted_link=True)
            await self._try_to_save(revoking=[])

    def create_browser_token(
        self,
        person: PersonId,
        label: str,
        *,
        creator: str | None = None,
        is_local: bool = False,
    ) -> Deferred[str]:
        """
        Create a session for a browser that has redeemed a link, and return its token.

        ``is_local`` says whether the browser runs on the node's own computer.
        """
        session = self._new_session(person, SessionKind.BROWSER, label, creator)
        # Behind a reverse proxy, whoever holds a link can pretend to be local.
        is_local = is_local and (creator is None or self.is_local(creator))
        return self._issue_token(replace(session, is_local=is_local))

    def create_irc_password(
        self, person: PersonId, label: str, *, creator: str | None = None
    ) -> Deferred[str]:
        """Create a session for an IRC client, and return its generated password."""
        session = self._new_session(person, SessionKind.IRC, label, creator)
        self._exposed.pop(person, None)
        return self._issue_token(session)

    def check_token(self, token: str, kind: SessionKind) -> Login | None:
        """Check a browser's token or a generated IRC password."""
        session_id = self._tokens.get(_hash_token(token))
        if session_id is None or not self.is_valid(session_id):
            return None
        session = self._sessions[session_id]
        if session.kind is not kind:
            return None
        return Login(person=session.person, session=session.id)

    def is_of_removed_person(self, token: str) -> bool:
        """Return whether a token is invalid because its person has left the team."""
        return _hash_token(token) in self._removed

    def has_left_team(self, id: PersonId) -> bool:
        """Return whether a hosted person has been removed from the team."""
        person = self._people.table.get(id)
        # The node's owner can still sign in, and the web UI then tells them.
        is_hosted = person.kind is PersonKind.OWNER and id != self._people.owner
        return is_hosted and person.is_removed

    # --- Sessions ---------------------------------------------------------------------

    def open_session(self, login: Login, on_end: Callable[[], None]) -> Unsubscribe:
        """
        Attach a connection to its session.

        Args:
            login: The result of ``check_token``.
            on_end: Called if the session is revoked or its person is removed. It must
                stop serving the connection immediately.

        Returns:
            A function to call when the connection closes.

        Raises:
            RefusedError: The login has been revoked since it was checked.
        """
        if not self.is_valid(login.session):
            raise RefusedError("this session has been signed out")
        self._record_use(login.session)
        if login.session not in self._connections:
            self._connections[login.session] = Watchers(
                on_empty=lambda: self._handle_disconnected(login)
            )
        return self._connections[login.session].add(lambda _: on_end())

    def sessions(self, person: PersonId | None = None) -> list[Session]:
        """Return the sessions of one person, or of everyone, oldest first."""
        return [
            replace(
                session,
                is_connected=session.id in self._connections,
                is_expired=self._is_expired(session),
            )
            for session in self._sessions.values()
            if person in (None, session.person)
        ]

    def is_valid(self, session_id: str) -> bool:
        """Return whether a session exists and has not expired."""
        session = self._sessions.get(SessionId(session_id))
        return (
            session is not None
            and self._can_sign_in(session.person)
            and not self._is_expired(session)
        )

    def find_session(self, session_id: str) -> Session | None:
        """Return the session with an ID, if there is one."""
        return self._sessions.get(SessionId(session_id))

    def is_local(self, session_id: str) -> bool:
        """Return ``Session.is_local``, or False if there is no such session."""
        session = self._sessions.get(SessionId(session_id))
        return session is not None and session.is_local

    def record_use_of_connected(self) -> None:
        """Keep the sessions that stay connected for months from expiring."""
        for session_id in list(self._connections):
            self._record_use(session_id)

    @deferred
    async def revoke(self, session_id: str, person: PersonId | None = None) -> None:
        """
        Sign out a session, disconnect its clients, and revoke whatever it created.

        Args:
            session_id: The session's ID.
            person: If given, anyone else's session is treated as unknown.
        """
        session = self._sessions.get(SessionId(session_id))
        if session is None or person not in (None, session.person):
            # An earlier attempt may have ended the session without saving that.
            await self._revocations.flush()
            raise RefusedError(
                f"there is no session {session_id} (see `gossipchat sessions`)"
            )
        await self._revocations.revoke([session.id])

    def revoke_exposed(self, login: Login, source: str) -> None:
        """Revoke an IRC password that came from another host without encryption."""
        self._exposed[login.person] = _ExposedPassword(
            person=login.person, source=source, revoked_ms=self._wall_ms()
        )
        self._try_to_save(revoking=[login.session])

    def warnings(self) -> list[Problem]:
        """Tell people of ``revoke_exposed``, until they generate another password."""
        problems = []
        for each in self._exposed.values():
            if abs(self._wall_ms() - each.revoked_ms) >= EXPOSURE_WARNING_MS:
                continue
            person = self._people.table.get(each.person)
            # Only the node's owner can replace a bot's password.
            is_bot = person.kind is PersonKind.BOT
            problem = PASSWORD_EXPOSED.problem(
                f"a client at {each.source} sent the password of {person.nick} without"
                " TLS",
                subject=each.person,
                person=self._people.owner if is_bot else each.person,
                since_ms=each.revoked_ms,
            )
            problems.append(problem)
        return problems

    @deferred
    async def sign_out(self, person: PersonId) -> None:
        """Revoke all of a person's sessions and sign-in links."""
        ids = self._credentials_of(person)
        await (self._revocations.revoke(ids) if ids else self._revocations.flush())

    def export(self, person: PersonId, *, new_id: PersonId) -> object:
        """Return a value for ``credentials.json`` with a person's sessions, renamed."""
        sessions = [
            _StoredSession(
                session=replace(self._sessions[session_id], person=new_id),
                token_hash=key,
            )
            for key, session_id in self._tokens.items()
            if self._sessions[session_id].person == person
        ]
        return _Credentials(version=1, sessions=sessions)

    # --- The Issuer protocol ----------------------------------------------------------

    def credentials(self) -> dict[str, str | None]:
        """Return the creator of each session and unused link."""
        creators = {key: link.creator for key, link in self._links.items()}
        for session in self._sessions.values():
            creators[session.id] = session.creator
        return creators

    def discard(self, ids: Set[str]) -> None:
        """Forget sessions and links, and disconnect the sessions."""
        self._links = {key: link for key, link in self._links.items() if key not in ids}
        self._removed += (
            key
            for key, id in self._tokens.items()
            if id in ids and self.has_left_team(self._sessions[id].person)
        )
        self._tokens = {key: id for key, id in self._tokens.items() if id not in ids}
        ended = [id for id in self._sessions if id in ids]
        for session_id in ended:
            del self._sessions[session_id]
        for session_id in ended:
            connections = self._connections.pop(session_id, None)
            if connections is not None:
                connections.notify(None)

    def write(self) -> Deferred[None]:
        """Durably write ``credentials.json``."""
        credentials = _Credentials(
            version=1,
            sessions=[
                _StoredSession(session=self._sessions[session_id], token_hash=key)
                for key, session_id in self._tokens.items()
            ],
            exposed=list(self._exposed.values()),
            removed=list(self._removed),
        )
        return self._files.write(CREDENTIALS_FILE, credentials)

    # --- Helpers ----------------------------------------------------------------------

    def _credentials_of(self, person: PersonId) -> list[str]:
        ids = [key for key, link in self._links.items() if link.person == person]
        return ids + [session.id for session in self.sessions(person)]

    def _can_sign_in(self, person: PersonId) -> bool:
        if person == self._people.owner:
            # A removed owner still has to sign in to see the removal and to leave.
            return self._people.table.get(person).kind is not PersonKind.SERVER
        described = self._people.table.get(person)
        return (
            self._people.table.devices.local_account(person) is not None
            and not described.is_removed
        )

    def _require_can_sign_in(self, person: PersonId) -> None:
        if not self._can_sign_in(person):
            if self._people.table.get(person).kind is PersonKind.SERVER:
                raise RefusedError(IS_A_SERVER)
            nick = self._people.table.get(person).nick
            raise RefusedError(f"{nick} does not use this node")

    def _is_expired(self, session: Session) -> bool:
        # An expired session is refused but not deleted, so it works again if the clock
        # was wrong. It also stays listed, because revoking it ends what it created.
        return session.id not in self._connections and self._is_long_unused(session)

    def _is_long_unused(self, session: Session) -> bool:
        # A use that a wrong clock dated far ahead must not count for decades.
        return abs(self._wall_ms() - session.last_used_ms) > MAX_IDLE_MS

    def _new_session(
        self, person: PersonId, kind: SessionKind, label: str, creator: str | None
    ) -> Session:
        now_ms = self._wall_ms()
        # Clients choose labels, and the owner's terminal prints them.
        printable = "".join(filter(str.isprintable, label[:MAX_LABEL_CHARACTERS]))
        return Session(
            id=SessionId(secrets.token_hex(6)),
            person=person,
            kind=kind,
            label=printable,
            created_ms=now_ms,
            last_used_ms=now_ms,
            creator=creator,
        )

    @deferred
    async def _issue_token(self, session: Session) -> str:
        self._require_can_sign_in(session.person)
        self._revocations.require_creator(session.creator)
        # Hex digits survive every IRC client's configuration syntax.
        token = secrets.token_hex(16)
        self._sessions[session.id] = session
        self._tokens[_hash_token(token)] = session.id
        await self._try_to_save(revoking=self._displaced_by(session))
        return token

    def _displaced_by(self, new: Session) -> list[str]:
        """Return the session that makes room for a new one, if there are too many."""
        stored = [
            session
            for session in self.sessions(new.person)
            if session.kind is new.kind
            and session.id != new.id
            and not session.has_created_hosted_link
        ]
        if len(stored) < MAX_SESSIONS:
            return []
        # Ending a session that has created others would sign those out too.
        creators = set(self.credentials().values())
        idlest = min(
            stored,
            key=lambda row: (row.is_connected, row.id in creators, row.last_used_ms),
        )
        return [idlest.id]

    def _record_use(self, session_id: SessionId) -> None:
        session = self._sessions[session_id]
        if self._is_long_unused(session):
            # The clock has jumped during the connection, and may yet be corrected.
            return
        now_ms = self._wall_ms()
        self._sessions[session_id] = replace(session, last_used_ms=now_ms)
        previous_period = session.last_used_ms // LAST_USED_PRECISION_MS
        if now_ms // LAST_USED_PRECISION_MS != previous_period:
            self._try_to_save(revoking=[])

    def _handle_disconnected(self, login: Login) -> None:
        self._connections.pop(login.session, None)
        if login.session in self._sessions:
            self._record_use(login.session)

    @deferred
    async def _try_to_save(self, *, revoking: list[str]) -> None:
        # A full disk must not lock people out of the UI that reports it.
        with suppress(StorageError):
            await self._revocations.save(self, revoking=revoking)


def read_sessions(data_dir: Path) -> list[Session]:
    """Return the sessions that a data directory holds, or raise ``StorageError``."""
    saved = read_file(data_dir, CREDENTIALS_FILE, _Credentials)
    return [] if saved is None else [row.session for row in saved.sessions]


def _hash_token(token: str) -> bytes:
    # JSON can contain lone surrogates.
    return sha256(token.encode(errors="surrogatepass")).digest()
