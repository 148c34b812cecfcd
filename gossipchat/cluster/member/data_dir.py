"""
Manage the data directory's lock, the node's identity, its keyring and its member file.

A file that cannot be opened or read causes a ``StorageError`` whose message is suitable
for showing to the user.
"""

import json
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, Self

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec import Meta, Struct
from twisted.internet.defer import Deferred, DeferredLock

from gossipchat.base.errors import (
    GossipChatError,
    RefusedError,
    StorageError,
    UsageError,
)
from gossipchat.base.system.data_files import (
    IDENTITY_FILE,
    MEMBERS_FILE,
    describe_unusable,
)
from gossipchat.base.system.directories import (
    command_for,
    create_private_directory,
    describe_exposure,
)
from gossipchat.base.system.files import open_private, restrict_to_owner
from gossipchat.base.system.locks import DATA_DIR_LOCK, try_lock
from gossipchat.base.system.text_input import read_text
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.state_files import (
    StateFiles,
    read_file,
    rewrite_json_file,
    write_file,
)
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.remembered import MAX_MEMBERS, worth_remembering
from gossipchat.cluster.wire import keyring

WRITE_DELAY = 1.0
"""Seconds for which changes to the member list are collected before being written."""

KV_FILE_COUNTER = "has-kv-file"
"""The counter that shows whether the store has been saved in a file. ``members.json``
has it with and without chat, so that it also outlasts the loss of both databases."""

_DATABASE_COUNTER = "has-database"

_PrivateKey = Annotated[bytes, Meta(min_length=32, max_length=32)]


class Identity(Struct, frozen=True, kw_only=True):
    """A node's private keys, as ``identity.json`` stores them."""

    ed25519: _PrivateKey
    x25519: _PrivateKey

    @classmethod
    def of(cls, key: Ed25519PrivateKey, encryption_key: X25519PrivateKey) -> Self:
        """Encode the keys for signing and for decrypting."""
        return cls(
            ed25519=key.private_bytes_raw(), x25519=encryption_key.private_bytes_raw()
        )


def lock_data_dir(path: Path) -> int:
    """
    Create the data directory if necessary, and lock it against other nodes.

    Returns:
        A file descriptor that holds the lock until it is closed.

    Raises:
        StorageError: The directory is in use, inaccessible or writable by other users.
    """
    try:
        create_private_directory(path)
        exposure = describe_exposure(path)
        if exposure is not None:
            raise StorageError(exposure, option="data")
        lock = open_private(path / DATA_DIR_LOCK, os.O_RDWR | os.O_CREAT)
    except OSError as exc:
        raise StorageError(describe_unusable(path, exc), option="data") from None
    with suppress(OSError):
        if try_lock(lock):
            return lock
    os.close(lock)
    raise StorageError(
        f"{path} is in use by another node; stop that node"
        f" (`{command_for(path, 'stop')}`) or choose another data directory",
        option="data",
    )


def read_identity(data_dir: Path | None) -> Ed25519PrivateKey:
    """
    Load the node's identity key, generating and saving both of its keys on first use.

    A member without a data directory gets a new key every time.
    """
    if data_dir is None:
        return Ed25519PrivateKey.generate()
    return Ed25519PrivateKey.from_private_bytes(_load_identity(data_dir).ed25519)


def read_encryption_key(data_dir: Path | None) -> X25519PrivateKey:
    """Load the node's private encryption key, like ``read_identity``."""
    if data_dir is None:
        return X25519PrivateKey.generate()
    return X25519PrivateKey.from_private_bytes(_load_identity(data_dir).x25519)


def read_keyring(path: Path, is_ours: bool) -> keyring.KeyRing:
    """
    Load the cluster's keys from a file in Serf's keyring format.

    Args:
        path: The keyring file.
        is_ours: Whether the node manages the file. If so, the file is made readable
            only by its owner. Otherwise its permissions are left alone.
    """
    try:
        if is_ours:
            restrict_to_owner(path)
        with open(path, "rb") as file:
            return _parse_keyring(read_text(file, "it"))
    except OSError as exc:
        raise StorageError(f"cannot read the keyring {path}: {exc.strerror}") from None
    except UsageError as exc:
        raise StorageError(
            f"{path} is not a valid keyring; {exc}. Replace it with a copy from"
            " another member (for a new cluster, `gossipchat keygen` creates a key)"
        ) from None


def create_keyring(path: Path, key: bytes) -> None:
    """Durably write a keyring file with one key, or raise ``StorageError``."""
    try:
        _write_keyring(path, [key])
    except OSError as exc:
        raise StorageError(f"cannot write the keyring {path}: {exc.strerror}") from None


def write_tags_file(path: Path, tags: Mapping[str, str]) -> None:
    """Durably save tags in a Serf agent's format, or raise ``StorageError``."""
    try:
        rewrite_json_file(path, json.dumps(tags, indent=2, sort_keys=True))
    except OSError as exc:
        raise StorageError(
            f"the tags have changed only until the next restart, because {path} cannot"
            f" be written: {exc.strerror}"
        ) from None


class KeyringManager(Struct):
    """
    Apply key operations to the keyring, one at a time.

    Each change is written to disk before it takes effect. A node that used a key
    without persisting it would be locked out of its cluster after a restart.
    """

    ring: keyring.KeyRing | None
    """The keys in use, or None if the cluster is not encrypted."""
    path: Path | None
    """The keyring file, or None if the keys exist only in memory."""
    in_thread: Callable[..., Deferred[Any]]
    """Runs a blocking function in a worker thread."""
    on_change: Callable[[], None]
    """Called after the keys have changed."""
    lock: DeferredLock = msgspec.field(default_factory=DeferredLock)
    """Held while an operation is in progress."""

    @deferred
    async def perform(self, task: events.KeyTask) -> events.KeyTaskDone:
        """Perform a key operation, and report its result once it has been persisted."""
        ring = self.ring
        if ring is None:
            return events.KeyTaskDone(
                task=task.task,
                ok=False,
                message="this node has no keyring; its cluster is not encrypted",
            )
        error = ""
        async with self.lock:
            try:
                if task.operation != "list":
                    await self._modify(ring, task)
            except GossipChatError as exc:
                error = str(exc)
            except OSError as exc:
                error = f"cannot write the keyring {self.path}: {exc.strerror}"
            keys = tuple(keyring.format_key(key) for key in ring.keys)
        return events.KeyTaskDone(
            task=task.task, ok=not error, message=error, keys=keys, primary=keys[0]
        )

    async def _modify(self, ring: keyring.KeyRing, task: events.KeyTask) -> None:
        key = task.key or b""
        updated = keyring.KeyRing(ring.keys)
        _apply_key_operation(updated, task.operation, key)
        if updated.keys == ring.keys:
            return
        if self.path is not None:
            await self.in_thread(_write_keyring, self.path, updated.keys)
        _apply_key_operation(ring, task.operation, key)
        self.on_change()


class _SavedMember(Struct):
    name: bytes  # Member names come from the network and need not be valid UTF-8.
    host: str
    port: int
    key: AuthorKey | None
    wall_ms: int
    left: bool
    route: str = ""
    status_ltime: int = 0
    is_ephemeral: bool = False
    is_team_device: bool = False


class _SavedMembership(Struct):
    members: list[_SavedMember] = []
    counters: dict[str, int] = {}


class MemberFile:
    """
    The member list and counters of a node without chat, stored in ``members.json``.

    A member without a data directory does not store them at all.
    """

    _max_members = MAX_MEMBERS

    def __init__(self, files: StateFiles) -> None:
        self._is_stored = files.directory is not None
        self._file = files.mirror(MEMBERS_FILE, self._snapshot)
        saved = files.read(MEMBERS_FILE, _SavedMembership) or _SavedMembership()
        members = map(_load_member, saved.members)
        self._members = {member.name: member for member in members}
        """The members, in the order in which they were first seen."""
        self._counters: dict[str, int] = saved.counters

    def open(self) -> tuple[tuple[events.PersistMember, ...], dict[str, int]]:
        """
        Return the saved members and counters.

        The best members through which to rejoin the cluster come first.
        """
        members = worth_remembering(list(self._members.values()))
        return tuple(members), dict(self._counters)

    def remember(self, changes: Iterable[object]) -> None:
        """Persist changes to members and counters, like ``Storage.remember``."""
        if not self._is_stored:
            return
        for change in changes:
            self._file.changed(delay=WRITE_DELAY)
            match change:
                case events.PersistMember(name):
                    self._members[name] = change
                    # The margin keeps a flood from causing a sort for every member.
                    if len(self._members) > 2 * self._max_members:
                        self._trim()
                case events.ForgetMember(name):
                    self._members.pop(name, None)
                case events.PersistCounter(counter, value):
                    # Counters stop the node from handling an event or query again
                    # after a restart, so their write starts at once.
                    self._counters[counter] = value
                    self._file.try_to_flush()

    def _trim(self) -> None:
        members = list(self._members.values())
        best = worth_remembering(members, self._max_members)
        retained = {member.name for member in best}
        self._members = {
            member.name: member for member in members if member.name in retained
        }

    def _snapshot(self) -> _SavedMembership:
        self._trim()
        members = [_save_member(member) for member in self._members.values()]
        return _SavedMembership(members=members, counters=dict(self._counters))


class SpareMemberFile(MemberFile):
    """The members through which a node with chat rejoins if it loses its database."""

    _max_members = 64

    @property
    def had_database(self) -> bool:
        """Whether an earlier run had a database, which one without chat has not."""
        return _DATABASE_COUNTER in self._counters

    def record_database(self) -> None:
        """Let later runs know that there should be a database."""
        if not self.had_database:
            super().remember([events.PersistCounter(_DATABASE_COUNTER, 1)])

    def remember(self, changes: Iterable[object]) -> None:
        """Persist changes to the members that can be dialed, and to one counter."""
        for change in changes:
            match change:
                case events.PersistMember(name) if change.address.is_relayed:
                    super().remember([events.ForgetMember(name)])
                case events.PersistMember() | events.ForgetMember():
                    super().remember([change])
                case events.PersistCounter(name) if name == KV_FILE_COUNTER:
                    super().remember([change])


def _save_member(member: events.PersistMember) -> _SavedMember:
    return _SavedMember(
        name=member.name.encode(errors="surrogateescape"),
        host=member.address.host,
        port=member.address.port,
        key=member.key,
        wall_ms=member.wall_ms,
        left=member.left,
        route=member.route,
        status_ltime=member.status_ltime,
        is_ephemeral=member.is_ephemeral,
        is_team_device=member.is_team_device,
    )


def _load_member(saved: _SavedMember) -> events.PersistMember:
    return events.PersistMember(
        name=NodeName(saved.name.decode(errors="surrogateescape")),
        address=Address(saved.host, saved.port),
        key=saved.key,
        wall_ms=saved.wall_ms,
        left=saved.left,
        route=saved.route,
        status_ltime=saved.status_ltime,
        is_ephemeral=saved.is_ephemeral,
        is_team_device=saved.is_team_device,
    )


def _load_identity(data_dir: Path) -> Identity:
    identity: Identity | None = read_file(data_dir, IDENTITY_FILE, Identity)
    if identity is None:
        identity = Identity.of(
            Ed25519PrivateKey.generate(), X25519PrivateKey.generate()
        )
        write_file(data_dir, IDENTITY_FILE, identity)
    return identity


def _write_keyring(path: Path, keys: Sequence[bytes]) -> None:
    rewrite_json_file(path, keyring.format_keyring_file(keys))


def _parse_keyring(text: str) -> keyring.KeyRing:
    try:
        encoded_keys = msgspec.json.decode(text, type=list[str])
        return keyring.KeyRing([keyring.parse_key(key) for key in encoded_keys])
    except (RefusedError, UsageError, ValueError) as exc:
        # None of these errors quotes the text.
        raise UsageError(f"expected a JSON array of base64 keys ({exc})") from None


def _apply_key_operation(ring: keyring.KeyRing, operation: str, key: bytes) -> None:
    operations = {"install": ring.install, "use": ring.use, "remove": ring.remove}
    operations[operation](key)
