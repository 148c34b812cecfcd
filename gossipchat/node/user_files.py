"""
What a node keeps for its users beside what is said: what is muted, how far each has
read, and their accounts. Each is a small JSON file in the node's *folder*.
"""

import fcntl
import os
import time
from collections.abc import Iterator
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
from gossipchat.node.async_utils import Watchers
from gossipchat.node.data_dir import DelayedFile, read_json, write_json
from gossipchat.types import conversation_name

MAX_MUTED = 1000
MAX_ACCOUNTS = 10_000
MAX_PASSWORD_BYTES = 1_000
MAX_READERS = 100
MAX_ROOMS = 1000
"""With a mark, of one reader; the mark that was set longest ago goes first."""
SAVE_DELAY = 2.0
"""Seconds from a mark to the disk: a mark moves with each line that is read. What a
crash takes is read once more."""


class MutedConversations:
    """
    Rooms (``#logs``) and users (``@bob``, or ``@bob~1a2b`` as they are shown) that
    terminal and page hide. A change that raises UsageError or StoreError is not made.
    """

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / "muted.json"
        self.names: set[str] = set()
        with suppress(UsageError):
            self.names = set(
                map(conversation_name, read_json(self._path, list[str]) or ())
            )

    def add(self, conversation: str) -> None:
        name = conversation_name(conversation)
        if "@" in name[1:]:
            raise UsageError(
                f"{conversation}: mute @NICK, as it stands before their lines"
            )
        if len(self.names) >= MAX_MUTED:
            raise RefusedError(
                f"{MAX_MUTED} rooms and users are muted: unmute some first"
            )
        write_json(self._path, sorted(self.names | {name}))
        self.names.add(name)

    def remove(self, conversation: str) -> None:
        name = conversation_name(conversation)
        if name not in self.names:
            raise RefusedError(f"{name} is not muted")
        write_json(self._path, sorted(self.names - {name}))
        self.names.remove(name)

    def muted_by(self, line: ChatMessage, shown_nick: str) -> str | None:
        """By which name *line* is muted; None: it is not."""
        if (by_nick := f"@{casefold_name(shown_nick)}") in self.names:
            return by_nick
        return line.room if line.room in self.names else None


class ReadMark(Struct, frozen=True):
    """*account* has read *room* up to the line that came here as number *n*."""

    account: str
    room: str
    n: int


class ReadMarks(DelayedFile):
    """
    How far each account has read each room, so that all faces agree on what is new.
    Marks above *newest*, the last arrival number, are of a database that is gone.
    """

    def __init__(self, reactor: IReactorTime, data_dir: Path, newest: int) -> None:
        path = data_dir / "read.json"
        kept = read_json(path, dict[str, dict[str, int]]) or {}
        self._marks: dict[str, dict[str, int]] = {
            account: {room: n if n <= newest else 0 for room, n in marks.items()}
            for account, marks in kept.items()
        }
        super().__init__(reactor, path, self._marks.copy)
        self._watchers: Watchers[ReadMark] = Watchers()
        self.watch = self._watchers.add
        """Calls a watcher with each mark that moves."""

    def of(self, account: str) -> dict[str, int]:
        """The marks of *account* by room; where there is none, nothing was read."""
        return dict(self._marks.get(account, {}))

    def mark_read(self, account: str, conversation: str, n: int) -> int:
        """
        *account* has read *place* up to *n*; what its mark is then, for it never goes
        back. Raises UsageError when *place* is none.
        """
        room = conversation_name(conversation)
        marks = self._marks.pop(account, {})
        known = marks.pop(room, 0)
        marks[room] = max(n, known)
        self._marks[account] = marks  # the latest goes last
        for table, most in (marks, MAX_ROOMS), (self._marks, MAX_READERS):
            if len(table) > most:
                del table[next(iter(table))]
        if n > known:
            self._watchers.notify(ReadMark(account, room, n))
            self.schedule(SAVE_DELAY)
        return marks[room]


class Account(Struct, frozen=True, array_like=True):
    name: str
    """As its user wrote it; upper and lower case are one."""
    salt: bytes
    hash: bytes
    created_ms: int
    """Wall time. What was written to its name before that is not for its user."""


class Accounts:
    """
    Names with passwords, for IRC clients. They never travel: a password's hash would be
    a gift to every node. The file is all there is, so what `gossipchat account` changes
    counts at once. Calls block (a node asks in a thread), and may raise StoreError.
    """

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / "accounts.json"

    @property
    def names(self) -> list[str]:
        return sorted(account.name for account in self._read().values())

    def add(self, name: str, password: str) -> None:
        """Make the account *name*. Raises UsageError, or Refused if there is one."""
        validate_nick(name)
        if not 1 <= len(password.encode()) <= MAX_PASSWORD_BYTES:
            raise UsageError(f"a password has 1 to {MAX_PASSWORD_BYTES} bytes")
        salt = os.urandom(16)
        account = Account(name, salt, _hashed(password, salt), int(time.time() * 1000))
        with self._changing() as known:
            if casefold_name(name) in known:
                raise RefusedError(f"there is an account {name} already")
            if len(known) >= MAX_ACCOUNTS:
                raise RefusedError(
                    f"there are {MAX_ACCOUNTS} accounts: remove some first"
                )
            known[casefold_name(name)] = account

    def remove(self, name: str) -> None:
        """Raises Refused when there is no account *name*."""
        with self._changing() as known:
            if known.pop(casefold_name(name), None) is None:
                raise RefusedError(f"there is no account {name}")

    def check(self, name: str, password: str) -> Account | None:
        """The account *name* if *password* is right."""
        account = self._read().get(casefold_name(name))
        if account is None or len(password.encode()) > MAX_PASSWORD_BYTES:
            return None
        found = _hashed(password, account.salt)
        return account if compare_digest(found, account.hash) else None

    @contextmanager
    def _changing(self) -> Iterator[dict[str, Account]]:
        """Nobody else changes the file meanwhile."""
        try:
            with suppress(FileExistsError):  # what it is then, the next step tells
                self._path.parent.mkdir(mode=0o700, parents=True)
            private = partial(os.open, mode=0o600)
            with open(self._path.with_suffix(".lock"), "a", opener=private) as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                known = self._read()
                yield known
                write_json(self._path, list(known.values()), sync=True)
        except OSError as problem:
            raise StoreError(f"can't write {self._path}: {problem.strerror}") from None

    def _read(self) -> dict[str, Account]:
        try:
            accounts = json.decode(self._path.read_bytes(), type=list[Account])
        except FileNotFoundError:
            return {}
        except (OSError, ValueError) as problem:
            raise StoreError(f"can't read {self._path}: {problem}") from None
        return {casefold_name(account.name): account for account in accounts}


def _hashed(password: str, salt: bytes) -> bytes:
    return scrypt(password.encode(), salt=salt, n=2**14, r=8, p=1)  # 16 MiB, 50 ms
