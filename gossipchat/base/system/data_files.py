"""
Declare how a file of a data directory is treated, and the files of a member.

Higher layers declare their own files, and ``gossipchat.server.data_files`` collects all
of them. ``gossipchat.cluster.member.state_files`` reads and writes the small files.

A declaration can be used as a relative path: ``data_dir / IDENTITY_FILE``.
"""

import os
from collections.abc import Iterator
from enum import Enum
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

TEAM_DIRECTORY = "team"
"""The directory whose presence makes a node part of a team."""

SWITCH_DIRECTORY = "switch"
"""The directory that holds the files of a restore or a change of team, until all of
them have been moved into place."""


class IfDamaged(Enum):
    """What a node does if one of its files exists, but cannot be read."""

    STOP = "stop"
    """Refuse to start, or to do what needs the file, until the owner has acted."""
    WARN = "warn"
    """Run without the contents, and warn the owner."""
    REBUILD = "rebuild"
    """Run without the contents, which the node or its clients supply again."""


class DataFile(Struct, frozen=True, kw_only=True):
    """A file in a data directory, or a family of such files."""

    name: str
    """The path within the directory. In the name of a family, ``*`` varies."""
    contents: str
    """A description in Markdown, for the reference page."""
    is_secret: bool
    """Whether the file has keys or private text. All files are created private, but a
    secret one is also made private again after it was copied with loose permissions."""
    is_backed_up: bool
    belongs_to_identity: bool
    """Whether the file is moved aside when the node joins or leaves a team."""
    if_damaged: IfDamaged
    loss: str = ""
    """What happens without the file, as a clause that can follow "without it,"."""
    is_essential: bool = False
    """Whether a backup is refused if its copy of the file is damaged."""

    def __fspath__(self) -> str:
        """Return the path within the data directory."""
        return self.name

    def named(self, part: str) -> "DataFile":
        """Return one file of a family."""
        return replace(self, name=self.name.replace("*", part))

    def find(self, data_dir: Path) -> Iterator[Path]:
        """Yield the existing files that this declaration describes."""
        return (path for path in data_dir.glob(self.name) if not path.is_dir())


def is_switch_pending(data_dir: Path) -> bool:
    """Return whether the files of a restore or a change of team are not in place."""
    return os.path.isdir(data_dir / SWITCH_DIRECTORY)


def describe_unusable(data_dir: Path, exc: OSError) -> str:
    """Say why a data directory cannot be created or written to, and what to do."""
    # For an existing node, another directory would mean a new identity and no messages.
    has_node = os.path.exists(data_dir / IDENTITY_FILE)
    advice = "make it and its disk writable" if has_node else "choose another"
    return f"cannot use the data directory {data_dir}: {exc.strerror}; {advice}"


IDENTITY_FILE = DataFile(
    name="identity.json",
    contents=(
        'The node\'s private keys for signing and for decrypting: `{"ed25519",'
        ' "x25519"}`.'
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.STOP,
    loss="the node starts with a new identity, unless it is in a team",
    is_essential=True,
)

KEYRING_FILE = DataFile(
    name="keyring.json",
    contents="The cluster's keys in Serf's format, with the primary key first.",
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=False,
    if_damaged=IfDamaged.STOP,
    loss="the node does not start until it is given the key",
    is_essential=True,
)

HAD_KEY_FILE = DataFile(
    name="had-key",
    contents=(
        "`key` or `team`, if the node last ran with a shared key or in a team. It then"
        " [does not start without that](node-options.md#a-protected-node-stays-closed)."
        " Any other content counts as `key`."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
    loss="a node that is started without its key or team can be joined by anyone",
    is_essential=True,
)

KEY_VALUE_FILE = DataFile(
    name="kv.db",
    contents=(
        "The rows of the [key-value store](#the-key-value-store). It is created when"
        " the first one arrives."
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.WARN,
    loss="the node fetches the key-value store from other members again",
)

KEY_VALUE_SIDE_FILES = DataFile(
    name="kv.db?*",
    contents="SQLite's `-wal` and `-shm` files, and damaged files that were set aside.",
    is_secret=True,
    is_backed_up=False,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
)

MEMBERS_FILE = DataFile(
    name="members.json",
    contents=(
        "The known members and the counters of a node that runs without chat and"
        ' therefore has no database: `{"members", "counters"}`. With chat, the members'
        " through which to rejoin if the database is lost."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
    loss="the node may need a seed to find its cluster",
)

HOMES_FILE = DataFile(
    name="homes.json",
    contents=(
        "The local IP addresses at which a node without a key [admits new"
        " hosts](node-options.md#a-node-without-a-key), as a list, oldest first."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
    loss="the node admits new hosts only once it has reached a seed or a member",
)

OUTAGES_FILE = DataFile(
    name="outages.json",
    contents=(
        'The record that `gossipchat cluster outages` lists: `{"outages",'
        ' "is_running"}`. A running node updates its modification time once a minute,'
        " which tells the next run until when the other members were seen."
    ),
    is_secret=False,
    is_backed_up=False,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
)

LOCK_FILE = DataFile(
    name="lock",
    contents="Locked while a node or a restore uses the directory.",
    is_secret=False,
    is_backed_up=False,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
)
