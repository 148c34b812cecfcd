"""
The data directory: its lock, who this node is, the cluster's keys, and what a member
without a database remembers. docs/reference/storage-format.md lists the files.

What can't be opened or read raises StoreError with a sentence.
"""

import fcntl
import json
import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct, convert
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from gossipchat.errors import StoreError, UsageError
from gossipchat.membership import events
from gossipchat.node.async_utils import CoalescedCall, deferred
from gossipchat.node.settings import NO_DATA_DIR
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire import keyring

log = Logger()

WRITE_DELAY = 1.0
"""Seconds for which changes of members are collected. Counters are written at once:
they keep a command that was obeyed from being obeyed again after a restart."""


def lock_data_dir(path: Path) -> int:
    """Make the directory if need be, and lock it until this descriptor is closed."""
    try:
        with suppress(FileExistsError):  # what it is then, the next step tells
            path.mkdir(mode=0o700, parents=True)
        _check_owner(path)
        lock = os.open(path / "lock", os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as problem:
        raise _unusable(path, problem) from None
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(lock)
        raise StoreError(
            f"{path} is in use: a node runs on it already; stop that one"
            " (`gossipchat leave --data DIR`) or choose another with --data DIR"
        ) from None
    return lock


def _check_owner(path: Path) -> None:
    """
    Who owns the directory, or may write there, can take this node's place. The groups
    of this process are trusted: containers are given their volumes so.
    """
    found = path.stat()
    if found.st_uid not in (0, os.geteuid()):
        raise StoreError(
            f"{path} is another user's (number {found.st_uid}), who could read what is"
            " said here: run the node as that user, give the directory to this one with"
            " `chown`, or choose another with --data DIR"
        )
    is_our_group = found.st_gid in (os.getegid(), *os.getgroups())
    if found.st_mode & (0o002 if is_our_group else 0o022):
        raise StoreError(
            f"other users may write in {path}, and could read what is said here: take"
            f" that from them with `chmod go-w {path}`, or choose another directory"
            " with --data DIR"
        )


def _unusable(path: Path, problem: OSError) -> StoreError:
    why = f"{problem.strerror}; choose another with --data DIR"
    return StoreError(f"can't use the data directory {path}: {why}")


def read_identity(data_dir: Path) -> Ed25519PrivateKey:
    """The node's own key, made at the first call; without a folder at each."""
    if data_dir == NO_DATA_DIR:
        return Ed25519PrivateKey.generate()
    path = data_dir / "identity.json"
    try:
        if not path.exists():
            new = msgspec.json.encode({"ed25519": os.urandom(32)})
            replace_file(path, new + b"\n", sync=True)
        _keep_private(path)
        saved = json.loads(path.read_bytes())
        return Ed25519PrivateKey.from_private_bytes(convert(saved["ed25519"], bytes))
    except OSError as problem:
        raise _unusable(data_dir, problem) from None
    except (ValueError, KeyError, TypeError):
        raise StoreError(
            f"{path} holds no identity: restore it from a backup, or move it away"
            " and this node starts as somebody new"
        ) from None


def read_keyring(path: Path, is_ours: bool) -> keyring.KeyRing:
    """The cluster's keys. Unless the file *has_local_invitation*, others decide who may read it."""
    try:
        if is_ours:
            _keep_private(path)
        listed = msgspec.json.decode(path.read_bytes(), type=list[str])
        return keyring.KeyRing(list(map(keyring.parse_key, listed)))
    except OSError as why:
        raise StoreError(f"can't read the key ring {path}: {why.strerror}") from None
    except (UsageError, ValueError):
        raise StoreError(
            f"{path} is no key ring: want a JSON array of base64 keys of 16, 24"
            " or 32 bytes (`gossipchat keygen --write` makes one)"
        ) from None


class KeyringManager(Struct):
    """
    Changes the cluster's keys, one task after the other. The file comes first: a key
    that is used but not kept would lock the node out of its cluster at its next start.
    """

    ring: keyring.KeyRing | None
    path: Path | None
    """None: the keys live in memory only."""
    in_thread: Callable[..., Deferred[Any]]
    on_change: Callable[[], None]
    lock: DeferredLock = msgspec.field(default_factory=DeferredLock)

    @deferred
    async def perform(self, task: events.KeyTask) -> events.KeyTaskDone:
        """Fires with how it went, once the keys are changed and on disk."""
        ring, why = self.ring, ""
        if ring is None:
            why = "this node has no key ring: its cluster is not encrypted"
            return events.KeyTaskDone(task.task, False, why)
        async with self.lock:
            try:
                if task.operation != "list":
                    await self._change(ring, task.operation, task.key or b"")
            except UsageError as mistake:
                why = str(mistake)
            except OSError as problem:
                why = f"can't write the key ring {self.path}: {problem.strerror}"
            keys = tuple(map(keyring.format_key, ring.keys))
        return events.KeyTaskDone(task.task, not why, why, keys, keys[0])

    async def _change(self, ring: keyring.KeyRing, operation: str, key: bytes) -> None:
        wanted = keyring.KeyRing(ring.keys)
        getattr(wanted, operation)(key)  # install, use or remove
        if wanted.keys != ring.keys:
            if self.path is not None:  # a link to the file stays a link
                text = keyring.format_keyring_file(wanted.keys).encode()
                await self.in_thread(replace_file, self.path.resolve(), text, sync=True)
            getattr(ring, operation)(key)
            self.on_change()


class DelayedFile(CoalescedCall):
    """Keeps what *get* gives then in *path*, ``within`` a time; a fault is logged."""

    def __init__(self, clock: IReactorTime, path: Path, get: Callable[[], Any]) -> None:
        super().__init__(clock, lambda: self._write(path, get()))
        self._is_failing = False

    def flush(self) -> None:
        if self.cancel():
            self._call()

    def _write(self, path: Path, value: object) -> None:
        try:
            write_json(path, value)
            self._is_failing = False
        except StoreError as why:
            if not self._is_failing:
                log.error("{why}", why=str(why))
            self._is_failing = True


class _Known(Struct):
    name: bytes  # it may be no proper text
    host: str
    port: int
    key: AuthorKey | None
    wall_ms: int
    left: bool


class _Kept(Struct):
    members: list[_Known] = []
    counters: dict[str, int] = {}


class MemberFile(DelayedFile):
    """Whom a member without chat knows, and its counters, unless it has no folder."""

    def __init__(self, reactor: IReactorTime, data_dir: Path) -> None:
        path, self._has_folder = data_dir / "members.json", data_dir != NO_DATA_DIR
        if not (kept := read_json(path, _Kept)) and os.path.exists(path):
            log.warn("{path} can't be read, and begins anew", path=str(path))
        kept = kept or _Kept()
        known = {one.name.decode(errors="surrogateescape"): one for one in kept.members}
        self._known, self._counters = known, kept.counters
        super().__init__(reactor, path, lambda: _Kept([*known.values()], kept.counters))

    def open(self) -> tuple[tuple[events.PersistMember, ...], dict[str, int]]:
        """Members, the last one seen first, and counters. Their loss costs a search."""
        members = []
        for name, one in sorted(self._known.items(), key=lambda it: -it[1].wall_ms):
            rest = Address(one.host, one.port), one.key, one.wall_ms, one.left
            members.append(events.PersistMember(NodeName(name), *rest))
        return tuple(members), dict(self._counters)

    def remember(self, changes: Iterable[object]) -> None:
        """As the store's."""
        for change in changes if self._has_folder else ():
            self.schedule(WRITE_DELAY)
            match change:
                case events.PersistMember(name, address, key, wall_ms, left):
                    raw = name.encode(errors="surrogateescape")
                    self._known[name] = _Known(raw, *address, key, wall_ms, left)
                case events.ForgetMember(name):
                    self._known.pop(name, None)
                case events.PersistCounter(what, value):
                    self._counters[what] = value
                    self.flush()


def write_json(path: Path, value: object, sync: bool = False) -> None:
    """Replace *path* by *value*, with *sync* durably. Raises StoreError."""
    try:
        text = msgspec.json.encode(value)
    except UnicodeEncodeError:  # a member's name may be any bytes; this is slower
        text = json.dumps(msgspec.to_builtins(value)).encode()
    try:
        replace_file(path, text, sync)
    except OSError as problem:
        raise StoreError(f"can't write {path}: {problem.strerror}") from None


def read_json(path: Path | None, expected_type: Any = Any) -> Any:
    """What is in *path*; None: nothing, or nothing that is of the type *shape*."""
    try:
        return path and convert(json.loads(path.read_bytes()), expected_type)
    except (OSError, ValueError, RecursionError):
        return None


def replace_file(path: Path, content: bytes, sync: bool = False) -> None:
    """Write it (0600) whole or not at all, with *sync* durably. Raises OSError."""
    beside = path.with_name(path.name + ".new")
    beside.unlink(missing_ok=True)  # it might be a link, or open to others
    with open(beside, "xb", opener=partial(os.open, mode=0o600)) as file:
        file.write(content)
        if sync:
            file.flush()
            os.fsync(file)
    beside.replace(path)
    if sync:
        folder = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)


def _keep_private(path: Path) -> None:
    """It was copied here, perhaps. Where a link leads to, somebody else decides."""
    if path.stat().st_mode & 0o077 and not path.is_symlink():
        with suppress(OSError):  # not ours, but readable: that is how it was meant
            path.chmod(0o600)
