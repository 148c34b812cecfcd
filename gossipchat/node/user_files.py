"""
Muted conversations, read marks and IRC accounts.

Each is stored in a small JSON file in the data directory. None of them is replicated.
"""

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from hashlib import scrypt
from hmac import compare_digest
from pathlib import Path

from msgspec import Struct, json
from twisted.internet.interfaces import IReactorTime

from gossipchat.chat.events import ChatMessage
from gossipchat.chat.messages import casefold_name, validate_nick
from gossipchat.errors import RefusedError, StoreError, UsageError
from gossipchat.net.connections import wall_ms
from gossipchat.node.async_utils import Unsubscribe, Watchers
from gossipchat.node.data_dir import DelayedFile, read_json, write_json
from gossipchat.types import BoundedDict, conversation_name

MAX_MUTED = 1000
MAX_ACCOUNTS = 10_000
MAX_PASSWORD_BYTES = 1_000

MAX_READERS = 100
"""Maximum number of accounts with read marks. The least recently active is evicted."""

MAX_ROOMS = 1000
"""Maximum number of read marks per account. The least recently set is evicted."""

SAVE_DELAY = 2.0
"""Seconds for which changes to read marks are collected before being written. Marks
move with every message read, and a lost update only makes messages unread again."""


class MutedConversations:
    """
    The rooms and users whose messages are hidden in the terminal and the web UI.

    A method that raises ``UsageError`` or ``StoreError`` changes nothing.

    Attributes:
        names: Rooms such as ``#logs``, and users by their displayed nick, such as
            ``@bob`` or ``@bob~1a2b``.
    """

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / "muted.json"
        self.names: set[str] = set()
        saved = read_json(self._path, list[str]) or []
        with suppress(UsageError):  # Ignore a file that contains an invalid name.
            self.names = {conversation_name(name) for name in saved}

    def add(self, conversation: str) -> None:
        """Mute a room or user."""
        name = conversation_name(conversation)
        if "@" in name[1:]:
            raise UsageError(
                f"cannot mute {conversation}; use @NICK, with the nick that is shown"
                " next to the user's messages"
            )
        if len(self.names) >= MAX_MUTED:
            raise RefusedError(
                f"cannot mute more than {MAX_MUTED} rooms and users; unmute some first"
            )
        write_json(self._path, sorted(self.names | {name}))
        self.names.add(name)

    def remove(self, conversation: str) -> None:
        """Unmute a room or user, or raise ``RefusedError`` if it is not muted."""
        name = conversation_name(conversation)
        if name not in self.names:
            raise RefusedError(f"{name} is not muted")
        write_json(self._path, sorted(self.names - {name}))
        self.names.remove(name)

    def muted_by(self, message: ChatMessage, display_nick: str) -> str | None:
        """
        Return the muted user or room that hides a message, or None if it is visible.

        Args:
            message: The message.
            display_nick: The nick that is displayed for the message's sender.
        """
        sender = f"@{casefold_name(display_nick)}"
        if sender in self.names:
            return sender
        return message.room if message.room in self.names else None


class ReadMark(Struct, frozen=True):
    """The position up to which an account has read a conversation."""

    account: str
    room: str
    n: int
    """The arrival number of the last message that was read."""


class ReadMarks(DelayedFile):
    """
    The read marks of all accounts, shared so that frontends agree on what is unread.

    Args:
        reactor: The reactor that times delayed writes.
        data_dir: The node's data directory.
        newest: The highest arrival number in the database. A saved mark above it
            belongs to a database that has since been replaced, and is reset.
    """

    def __init__(self, reactor: IReactorTime, data_dir: Path, newest: int) -> None:
        path = data_dir / "read.json"
        super().__init__(reactor, path, self._snapshot)
        self._watchers: Watchers[ReadMark] = Watchers()
        self._marks: BoundedDict[str, BoundedDict[str, int]] = BoundedDict(MAX_READERS)
        saved = read_json(path, dict[str, dict[str, int]]) or {}
        for account, saved_marks in saved.items():
            marks: BoundedDict[str, int] = BoundedDict(MAX_ROOMS)
            for room, n in saved_marks.items():
                marks.put(room, n if n <= newest else 0)
            self._marks.put(account, marks)

    def watch(self, watcher: Callable[[ReadMark], None]) -> Unsubscribe:
        """Call a watcher whenever a read mark advances."""
        return self._watchers.add(watcher)

    def of(self, account: str) -> dict[str, int]:
        """Return an account's read marks, omitting conversations it has never read."""
        return dict(self._marks.get(account, {}))

    def mark_read(self, account: str, conversation: str, n: int) -> int:
        """
        Record that an account has read a conversation up to arrival number ``n``.

        Returns:
            The resulting mark, which can be above ``n`` because marks never move back.

        Raises:
            UsageError: The conversation name is invalid.
        """
        room = conversation_name(conversation)
        marks = self._marks.get(account) or BoundedDict(MAX_ROOMS)
        previous = marks.get(room, 0)
        marks.put(room, max(n, previous))
        self._marks.put(account, marks)
        if n > previous:
            self._watchers.notify(ReadMark(account=account, room=room, n=n))
            self.schedule(SAVE_DELAY)
        return marks[room]

    def _snapshot(self) -> dict[str, dict[str, int]]:
        return {account: dict(marks) for account, marks in self._marks.items()}


class Account(Struct, frozen=True, array_like=True):
    """An IRC account and its salted password hash."""

    name: str
    """The name as it was registered. Names are compared case-insensitively."""
    salt: bytes
    hash: bytes
    created_ms: int
    """The wall-clock time of registration. Earlier messages to this name were meant for
    someone else."""


class Accounts:
    """
    The accounts that IRC clients can log in to on this node.

    Accounts are not replicated, because that would expose the password hashes to every
    node. The file is read on every call, so changes made by ``gossipchat account`` take
    effect immediately.

    All methods block, so a running node calls them in a thread. They raise
    ``StoreError`` if the file cannot be read or written.
    """

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / "accounts.json"

    @property
    def names(self) -> list[str]:
        """The account names, sorted."""
        return sorted(account.name for account in self._read().values())

    def add(self, name: str, password: str) -> None:
        """
        Create an account.

        Raises:
            UsageError: The name or the password is invalid.
            RefusedError: The account already exists, or there are too many accounts.
        """
        validate_nick(name)
        if not 1 <= len(password.encode()) <= MAX_PASSWORD_BYTES:
            raise UsageError(f"the password must be 1 to {MAX_PASSWORD_BYTES} bytes")
        salt = os.urandom(16)
        account = Account(
            name=name,
            salt=salt,
            hash=_hash_password(password, salt),
            created_ms=wall_ms(),
        )
        with self._transaction() as accounts:
            if casefold_name(name) in accounts:
                raise RefusedError(f"an account named {name} already exists")
            if len(accounts) >= MAX_ACCOUNTS:
                raise RefusedError(
                    f"cannot have more than {MAX_ACCOUNTS} accounts; remove some first"
                )
            accounts[casefold_name(name)] = account

    def remove(self, name: str) -> None:
        """Delete an account, or raise ``RefusedError`` if it does not exist."""
        with self._transaction() as accounts:
            if accounts.pop(casefold_name(name), None) is None:
                raise RefusedError(f"there is no account named {name}")

    def check(self, name: str, password: str) -> Account | None:
        """Return the account if the name and password are correct, otherwise None."""
        account = self._read().get(casefold_name(name))
        if len(password.encode()) > MAX_PASSWORD_BYTES:
            return None
        if account is None:
            # A quick rejection would tell strangers which accounts exist.
            _hash_password(password, bytes(16))
            return None
        password_hash = _hash_password(password, account.salt)
        return account if compare_digest(password_hash, account.hash) else None

    @contextmanager
    def _transaction(self) -> Iterator[dict[str, Account]]:
        """Read the accounts under an exclusive lock, and write them back afterward."""
        try:
            # If the path exists but is not a directory, opening the lock file says so.
            with suppress(FileExistsError):
                self._path.parent.mkdir(mode=0o700, parents=True)
            open_private = partial(os.open, mode=0o600)
            lock_path = self._path.with_suffix(".lock")
            with open(lock_path, "a", opener=open_private) as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                accounts = self._read()
                yield accounts
                write_json(self._path, list(accounts.values()), sync=True)
        except OSError as exc:
            raise StoreError(f"cannot write {self._path}: {exc.strerror}") from None

    def _read(self) -> dict[str, Account]:
        try:
            accounts = json.decode(self._path.read_bytes(), type=list[Account])
        except FileNotFoundError:
            return {}
        except (OSError, ValueError) as exc:
            raise StoreError(f"cannot read {self._path}: {exc}") from None
        return {casefold_name(account.name): account for account in accounts}


def _hash_password(password: str, salt: bytes) -> bytes:
    # These parameters take 16 MiB of memory and about 50 ms.
    return scrypt(password.encode(), salt=salt, n=2**14, r=8, p=1)
