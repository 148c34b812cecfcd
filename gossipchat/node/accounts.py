"""
Authenticate the browsers and IRC clients that use this node.

There are three ways to sign in, and each one leads to a *session* that its person can
list and revoke:

- A browser exchanges a one-time *sign-in link* for a session token, which it stores.
- An IRC client sends a generated *IRC password*, which is a session token too.
- An IRC client sends the password that an account has chosen. Its session lasts only as
  long as the connection.

Tokens have at least 128 random bits, so a fast hash protects them. Chosen passwords are
hashed with scrypt. Only the hashes are stored, and they are never replicated. The names
of accounts are replicated, and belong to ``node.people``.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable
from enum import StrEnum
from hashlib import scrypt, sha256
from hmac import compare_digest
from pathlib import Path
from typing import Any, Literal, NewType, Protocol

from msgspec import Struct, json
from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredLock
from twisted.logger import Logger

from gossipchat.errors import RefusedError, StoreError, UsageError
from gossipchat.identity.person import AccountId, Person, PersonId, PersonKind
from gossipchat.node.async_utils import Unsubscribe, Watchers, deferred
from gossipchat.node.data_dir import write_json

log = Logger()

SessionId = NewType("SessionId", str)
"""Identifies a session in lists and revocations. It is not a secret."""

CREDENTIALS_FILE = "credentials.json"

MAX_ACCOUNTS = 1000
MAX_PASSWORD_BYTES = 1000
MAX_LABEL_CHARACTERS = 64

MAX_SESSIONS = 20
"""Maximum number of stored sessions of each kind per person. At the limit, a new
session replaces the one that has been unused for the longest time."""

MAX_LINKS = 10
"""Maximum number of unused sign-in links per person. At the limit, a new link replaces
the oldest one."""

LINK_LIFETIME_MS = 60 * 60 * 1000
"""Milliseconds for which a sign-in link is valid, unless the node restarts first."""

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
    is_connected: bool = False


class Login(Struct, frozen=True, kw_only=True):
    """Proof of a valid token or password. Pass it to ``Accounts.open_session``."""

    person: PersonId
    session: SessionId
    password_hash: bytes | None = None
    """The hash of the chosen password that was checked, or None for a token."""


class PeopleRegistry(Protocol):
    """The part of ``node.people`` that accounts need."""

    owner: PersonId

    def get(self, person: PersonId, /) -> Person:
        """Return a person, or a placeholder if the ID is unknown."""

    def all(self) -> Iterable[Person]:
        """Return every known person."""

    def local_account(self, person: PersonId, /) -> AccountId | None:
        """Return a person's account on this node, if they have one."""

    def create(self, kind: PersonKind, handle: str, name: str = "") -> Person:
        """Create a person on this node."""

    def remove(self, person: PersonId, /) -> object:
        """Mark a person on this node as removed."""


class _Password(Struct, frozen=True, kw_only=True):
    handle: str
    """The handle at the time the password was set. It remains valid as a user name, so
    that a rename does not break the saved settings of an IRC client."""
    salt: bytes
    hash: bytes


class _StoredSession(Struct, frozen=True, kw_only=True):
    session: Session
    token_hash: bytes


class _Credentials(Struct, kw_only=True):
    version: Literal[1]
    passwords: dict[PersonId, _Password] = {}
    sessions: list[_StoredSession] = []


class _Link(Struct, frozen=True, kw_only=True):
    person: PersonId
    expires_ms: int


class Accounts:
    """
    The accounts, passwords and sessions of the people who use this node.

    A change takes effect as soon as it has been validated. Its Deferred fires when the
    change is on disk, or fails with ``StoreError``. This class does not check
    permissions, so its callers must.

    Args:
        data_dir: The node's data directory.
        people: The node's people.
        in_thread: Runs a blocking function in a worker thread.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.

    Raises:
        StoreError: The credentials file exists, but cannot be read.
    """

    def __init__(
        self,
        data_dir: Path,
        people: PeopleRegistry,
        in_thread: Callable[..., Deferred[Any]],
        wall_ms: Callable[[], int],
    ) -> None:
        self._path = data_dir / CREDENTIALS_FILE
        self._people = people
        self._in_thread = in_thread
        self._wall_ms = wall_ms
        self._write_lock = DeferredLock()
        self._links: dict[bytes, _Link] = {}
        self._connections: dict[SessionId, Watchers[None]] = {}

        saved = _read_credentials(self._path)
        self._passwords = saved.passwords
        self._sessions = {row.session.id: row.session for row in saved.sessions}
        self._tokens = {row.token_hash: row.session.id for row in saved.sessions}

    # --- Accounts ---------------------------------------------------------------------

    def all(self) -> list[Person]:
        """Return the accounts on this node, without its owner, bots and guests."""
        return [person for person in self._people.all() if self._is_account(person)]

    @deferred
    async def add(
        self, handle: str, password: str | None = None, name: str = ""
    ) -> Person:
        """
        Create an account. If it has no password, its user signs in with one-time links.

        Raises:
            UsageError: The handle, name or password is invalid.
            RefusedError: The handle is taken, or there are too many accounts.
        """
        hashed = None if password is None else await self._hash(handle, password)
        if len(self.all()) >= MAX_ACCOUNTS:
            raise RefusedError(
                f"cannot have more than {MAX_ACCOUNTS} accounts; remove some first"
            )
        person = self._people.create(PersonKind.ACCOUNT, handle, name)
        if hashed is not None:
            self._passwords[person.id] = hashed
            await self._save()
        return person

    @deferred
    async def remove(self, person: PersonId) -> None:
        """Remove an account or a bot, and end its sessions. Its messages remain."""
        described = self._people.get(person)
        is_local = self._people.local_account(person) is not None
        if not is_local or described.kind not in (PersonKind.ACCOUNT, PersonKind.BOT):
            raise RefusedError(f"{described.nick} has no account on this node")
        self._passwords.pop(person, None)
        self._cancel_links(person)
        for session in self.sessions(person):
            self._end(session.id)
        self._people.remove(person)
        await self._save()

    @deferred
    async def set_password(self, person: PersonId, password: str) -> None:
        """Set a person's password, and disconnect the clients that used the old one."""
        hashed = await self._hash(self._people.get(person).handle, password)
        self._require_can_sign_in(person)
        self._passwords[person] = hashed
        with_token = set(self._tokens.values())
        for session in self.sessions(person):
            if session.id not in with_token:
                self._end(session.id)
        await self._save()

    def has_password(self, person: PersonId) -> bool:
        """Return whether a person has chosen a password."""
        return person in self._passwords

    # --- Signing in -------------------------------------------------------------------

    def create_sign_in_link(self, person: PersonId) -> str:
        """Return the secret of a one-time link, which goes in the URL's fragment."""
        self._require_can_sign_in(person)
        unused = [key for key, link in self._links.items() if link.person == person]
        if len(unused) >= MAX_LINKS:
            del self._links[unused[0]]
        secret = secrets.token_urlsafe(16)
        expires_ms = self._wall_ms() + LINK_LIFETIME_MS
        self._links[_hash_token(secret)] = _Link(person=person, expires_ms=expires_ms)
        return secret

    def redeem_link(self, secret: str) -> PersonId | None:
        """
        Consume a sign-in link, and return whom it signs in, or None if it is invalid.
        """
        link = self._links.pop(_hash_token(secret), None)
        if link is None or link.expires_ms <= self._wall_ms():
            return None
        return link.person if self._can_sign_in(link.person) else None

    def create_browser_token(self, person: PersonId, label: str) -> Deferred[str]:
        """Create a session for a browser that has redeemed a link; return its token."""
        return self._create_session(person, SessionKind.BROWSER, label)

    def create_irc_password(self, person: PersonId, label: str) -> Deferred[str]:
        """Create a session for an IRC client, and return its generated password."""
        return self._create_session(person, SessionKind.IRC, label)

    def check_token(self, token: str, kind: SessionKind) -> Login | None:
        """Check a browser's token or a generated IRC password."""
        session_id = self._tokens.get(_hash_token(token))
        if session_id is None:
            return None
        session = self._sessions[session_id]
        if session.kind is not kind or not self._can_sign_in(session.person):
            return None
        return Login(person=session.person, session=session.id)

    @deferred
    async def check_password(self, handle: str, password: str) -> Login | None:
        """
        Check the credentials of an IRC client. The caller must rate-limit the attempts.

        A generated password identifies its person, so the handle is then ignored.
        """
        login = self.check_token(password, SessionKind.IRC)
        if login is not None or len(_encode(password)) > MAX_PASSWORD_BYTES:
            return login
        person = self._find_password_holder(handle)
        if person is None:
            # A quick rejection would tell strangers which accounts exist.
            await self._in_thread(_hash_password, password, bytes(16))
            return None
        expected = self._passwords[person]
        actual = await self._in_thread(_hash_password, password, expected.salt)
        if not compare_digest(actual, expected.hash):
            return None
        return Login(person=person, session=_new_session_id(), password_hash=actual)

    # --- Sessions ---------------------------------------------------------------------

    def open_session(
        self, login: Login, on_end: Callable[[], object], label: str = "IRC client"
    ) -> Unsubscribe:
        """
        Attach a connection to its session.

        Args:
            login: The result of ``check_token`` or ``check_password``.
            on_end: Called if the session is revoked or its account is removed. It must
                stop serving the connection immediately.
            label: Describes the client, if it signed in with a chosen password.

        Returns:
            A function to call when the connection closes.

        Raises:
            RefusedError: The login has been revoked since it was checked.
        """
        if not self._is_current(login):
            raise RefusedError("this session has been signed out")
        if login.session in self._sessions:
            self._record_use(login.session)
        else:
            self._add_session(login.session, login.person, SessionKind.IRC, label)
        if login.session not in self._connections:
            self._connections[login.session] = Watchers(
                on_empty=lambda: self._handle_disconnected(login)
            )
        return self._connections[login.session].add(_ignore_argument(on_end))

    def sessions(self, person: PersonId | None = None) -> list[Session]:
        """Return the sessions of one person, or of everyone, oldest first."""
        return [
            replace(session, is_connected=session.id in self._connections)
            for session in self._sessions.values()
            if person in (None, session.person)
        ]

    @deferred
    async def revoke(self, session_id: str, person: PersonId | None = None) -> None:
        """
        Sign out a session, and disconnect its clients.

        Args:
            session_id: The session's ID.
            person: If given, anyone else's session is treated as unknown.
        """
        session = self._sessions.get(SessionId(session_id))
        if session is None or person not in (None, session.person):
            raise RefusedError(
                f"there is no session {session_id}; `gossipchat sessions` lists them"
            )
        # Whoever found a lost phone may have used it to create a link.
        self._cancel_links(session.person)
        self._end(session.id)
        await self._save()

    def export(self, person: PersonId, data_dir: Path, *, new_id: PersonId) -> None:
        """
        Copy a person's password and sessions to another data directory.

        The copies are stored under the person ID ``new_id``.
        """
        password = self._passwords.get(person)
        sessions = [
            _StoredSession(
                session=replace(self._sessions[session_id], person=new_id),
                token_hash=key,
            )
            for key, session_id in self._tokens.items()
            if self._sessions[session_id].person == person
        ]
        passwords = {} if password is None else {new_id: password}
        credentials = _Credentials(version=1, passwords=passwords, sessions=sessions)
        write_json(data_dir / CREDENTIALS_FILE, credentials, sync=True)

    def flush(self) -> Deferred[None]:
        """Wait for the writes that are in progress."""
        return self._write_lock.run(lambda: None)

    # --- Helpers ----------------------------------------------------------------------

    def _can_sign_in(self, person: PersonId) -> bool:
        if person == self._people.owner:
            # A removed owner still has to sign in to see the removal and to leave.
            return True
        described = self._people.get(person)
        return (
            self._people.local_account(person) is not None
            and described.kind in (PersonKind.OWNER, PersonKind.ACCOUNT)
            and not described.is_removed
        )

    def _require_can_sign_in(self, person: PersonId) -> None:
        if not self._can_sign_in(person):
            nick = self._people.get(person).nick
            raise RefusedError(
                f"{nick} has no account on this node; `gossipchat account add`"
                " creates one"
            )

    def _is_account(self, person: Person) -> bool:
        return person.kind is PersonKind.ACCOUNT and self._can_sign_in(person.id)

    def _is_current(self, login: Login) -> bool:
        if not self._can_sign_in(login.person):
            return False
        if login.password_hash is None:
            return login.session in self._sessions
        password = self._passwords.get(login.person)
        return password is not None and password.hash == login.password_hash

    def _find_password_holder(self, handle: str) -> PersonId | None:
        """
        Look up a person by login name, among those who have set a password.

        The name can be their current handle or nick. If nobody matches, it can also be
        the handle that a person had when they set their password.
        """
        wanted = handle.casefold()
        former_holder = None
        for person_id, password in self._passwords.items():
            if not self._can_sign_in(person_id):
                continue
            person = self._people.get(person_id)
            if wanted in (person.handle.casefold(), person.nick.casefold()):
                return person_id
            if wanted == password.handle.casefold():
                former_holder = person_id
        return former_holder

    async def _hash(self, handle: str, password: str) -> _Password:
        if not 1 <= len(_encode(password)) <= MAX_PASSWORD_BYTES:
            raise UsageError(f"the password must be 1 to {MAX_PASSWORD_BYTES} bytes")
        salt = secrets.token_bytes(16)
        password_hash = await self._in_thread(_hash_password, password, salt)
        return _Password(handle=handle, salt=salt, hash=password_hash)

    def _cancel_links(self, person: PersonId) -> None:
        self._links = {
            key: link for key, link in self._links.items() if link.person != person
        }

    @deferred
    async def _create_session(
        self, person: PersonId, kind: SessionKind, label: str
    ) -> str:
        self._require_can_sign_in(person)
        self._make_room(person, kind)
        # Hex digits survive every IRC client's configuration syntax.
        token = secrets.token_hex(16)
        session_id = _new_session_id()
        self._add_session(session_id, person, kind, label)
        self._tokens[_hash_token(token)] = session_id
        # A full disk must not lock people out of the UI that reports it.
        await self._save_or_log()
        return token

    def _make_room(self, person: PersonId, kind: SessionKind) -> None:
        with_token = set(self._tokens.values())
        stored = [
            session
            for session in self.sessions(person)
            if session.kind is kind and session.id in with_token
        ]
        if len(stored) >= MAX_SESSIONS:
            idlest = min(stored, key=lambda row: (row.is_connected, row.last_used_ms))
            self._end(idlest.id)

    def _add_session(
        self, session_id: SessionId, person: PersonId, kind: SessionKind, label: str
    ) -> None:
        now_ms = self._wall_ms()
        # Clients choose labels, and the owner's terminal prints them.
        printable = "".join(filter(str.isprintable, label[:MAX_LABEL_CHARACTERS]))
        self._sessions[session_id] = Session(
            id=session_id,
            person=person,
            kind=kind,
            label=printable,
            created_ms=now_ms,
            last_used_ms=now_ms,
        )

    def _record_use(self, session_id: SessionId) -> None:
        session = self._sessions[session_id]
        now_ms = self._wall_ms()
        self._sessions[session_id] = replace(session, last_used_ms=now_ms)
        previous_period = session.last_used_ms // LAST_USED_PRECISION_MS
        if now_ms // LAST_USED_PRECISION_MS != previous_period:
            self._save_or_log()

    def _handle_disconnected(self, login: Login) -> None:
        self._connections.pop(login.session, None)
        if login.password_hash is not None:
            self._sessions.pop(login.session, None)
        elif login.session in self._sessions:
            self._record_use(login.session)

    def _end(self, session_id: SessionId) -> None:
        self._sessions.pop(session_id, None)
        self._tokens = {
            key: other for key, other in self._tokens.items() if other != session_id
        }
        connections = self._connections.pop(session_id, None)
        if connections is not None:
            connections.notify(None)

    async def _save(self) -> None:
        async with self._write_lock:
            credentials = _Credentials(
                version=1,
                passwords=dict(self._passwords),
                sessions=[
                    _StoredSession(session=self._sessions[session_id], token_hash=key)
                    for key, session_id in self._tokens.items()
                ],
            )
            await self._in_thread(write_json, self._path, credentials, sync=True)

    @deferred
    async def _save_or_log(self) -> None:
        try:
            await self._save()
        except StoreError as exc:
            log.error("new sessions will not survive a restart: {error}", error=exc)


def _read_credentials(path: Path) -> _Credentials:
    try:
        return json.decode(path.read_bytes(), type=_Credentials)
    except FileNotFoundError:
        return _Credentials(version=1)
    except OSError as exc:
        raise StoreError(f"cannot read {path}: {exc.strerror}") from None
    except ValueError:
        raise StoreError(
            f"{path} is corrupt or from another version of gossipchat; restore it from"
            " a backup, or move it aside, which signs out every browser and IRC client"
        ) from None


def _ignore_argument(callback: Callable[[], object]) -> Callable[[None], None]:
    def watcher(_: None) -> None:
        callback()

    return watcher


def _new_session_id() -> SessionId:
    return SessionId(secrets.token_hex(6))


def _encode(secret: str) -> bytes:
    # JSON and IRC input can contain lone surrogates.
    return secret.encode(errors="surrogatepass")


def _hash_token(token: str) -> bytes:
    return sha256(_encode(token)).digest()


def _hash_password(password: str, salt: bytes) -> bytes:
    # These parameters take 16 MiB of memory and about 50 ms.
    return scrypt(_encode(password), salt=salt, n=2**14, r=8, p=1)
