"""
Declare every file of a data directory, and how it is treated.

The list of files in a backup, the files that a new identity replaces, the response to
damage and the table in docs/reference/storage-format.md are all derived from these
declarations. ``gossipchat.cluster.member.state_files`` reads and writes the small
files.

A declaration can be used as a relative path: ``data_dir / IDENTITY_FILE``.
"""

import os
from collections.abc import Iterator
from enum import Enum
from pathlib import Path, PurePosixPath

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


USER_FILE_SUFFIXES = (".json", ".pem", ".toml", ".txt")
"""The kinds of undeclared file that a backup takes from the top of the directory. The
owner may keep a configuration, a keyring or a certificate there."""


def declaration_of(name: str) -> DataFile | None:
    """Return the first declaration that matches a path within the data directory."""
    path = PurePosixPath("/", name)
    return next((file for file in DATA_FILES if path.match(f"/{file.name}")), None)


def describe_unusable(data_dir: Path, exc: OSError) -> str:
    """Say why a data directory cannot be created or written to, and what to do."""
    # For an existing node, another directory would mean a new identity and no messages.
    has_node = os.path.exists(data_dir / IDENTITY_FILE)
    advice = "make it and its disk writable" if has_node else "choose another"
    return f"cannot use the data directory {data_dir}: {exc.strerror}; {advice}"


# --- Keys and messages ----------------------------------------------------------------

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

ENCRYPT_KEY_FILE = DataFile(
    name="encrypt-key.json",
    contents=(
        "The SHA-256 hash of the latest `encrypt_key` in a Serf agent's configuration,"
        " as a string. It shows whether that key has been changed."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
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

TEAM_STATE_FILE = DataFile(
    name="team/state.msgpack",
    contents=(
        "The state of a [team](../explanation/teams.md), as a msgpack map:"
        ' `{"version": 3, "team": {"recovery_public_key", "person", "statements",'
        ' "keys", "arrivals"}, "checksum"}`. `arrivals` maps statement IDs to the Unix'
        " milliseconds at which they reached this device. The checksum is the SHA-256"
        " of the encoded `team`. A node is in a team if `team/` exists, and then"
        " ignores `keyring.json`."
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.STOP,
    loss="the device needs a new invite",
    is_essential=True,
)

RECOVERY_KEY_FILE = DataFile(
    name="recovery-key.txt",
    contents=(
        "The recovery key of a team that was created here, until its owner moves it"
        " away."
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.STOP,
    loss="the owner's computer cannot be replaced",
    is_essential=True,
)

HOSTED_KEYS_FILE = DataFile(
    name="hosted.json",
    contents=(
        "The private keys of the node's [hosted"
        " devices](../explanation/people.md#hosted-devices): a `version` of 1, and"
        " `devices`, each with its `person`, `identity` and `encryption`."
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.STOP,
    loss="the devices that this node hosts are lost",
    is_essential=True,
)

DATABASE_FILE = DataFile(
    name="gossipchat.db",
    contents="The [database](#the-database) of messages and known members.",
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.WARN,
    loss="the node fetches the messages from other members again",
    is_essential=True,
)

DATABASE_SIDE_FILES = DataFile(
    name="gossipchat.db?*",
    contents=(
        "SQLite's `-wal` and `-shm` files, corrupt databases that were moved aside,"
        " `gossipchat.db.reserve`, which holds 256 KiB for starting on a full disk,"
        " and `gossipchat.db.marker`, an empty file whose inode number and change time"
        " show whether the database was [restored or"
        " copied](../explanation/replication.md#restarts-restores-and-clones)."
    ),
    is_secret=True,
    is_backed_up=False,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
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

ATTACHMENT_FILES = DataFile(
    name="files/*/*",
    contents=(
        "The encrypted [attachments](#attachments) and thumbnails. A backup leaves"
        " out unfinished transfers, and the uploads in `files/drafts/`, which are"
        " deleted at startup."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
    loss="an attachment opens only if another member has a copy",
)

# --- Credentials ----------------------------------------------------------------------

CREDENTIALS_FILE = DataFile(
    name="credentials.json",
    contents=(
        "The hashes of session tokens and IRC passwords (SHA-256), the description of"
        " each session, and the session that created each of them. It also notes IRC"
        " passwords that were revoked because they were sent without TLS, and the"
        " hashes of removed people's tokens. Its `version` is 1."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.STOP,
    loss="every browser and IRC client is signed out",
)

WEBHOOKS_FILE = DataFile(
    name="webhooks.json",
    contents=(
        "Each [webhook](webhooks.md)'s ID, room, bot, creator and creator's device,"
        " and the SHA-256 hash of its secret. Its `version` is 1."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.STOP,
    loss="this node's webhooks stop working",
)

INVITES_FILE = DataFile(
    name="team/invites.json",
    contents=(
        'This device\'s invites, including their secrets: `{"version": 1, "invites"}`.'
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.STOP,
    loss="this device's open invites are canceled",
)

PUSH_FILE = DataFile(
    name="push.json",
    contents=(
        "The sessions' [push subscriptions](../how-to/get-notifications.md): a list"
        ' of `{"session", "person", "endpoint", "p256dh", "auth",'
        ' "shows_private_text", "handled", "id"}`.'
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.WARN,
    loss="phones and browsers get no notifications until they open the web UI again",
)

WEB_CERTIFICATE_FILE = DataFile(
    name="web.pem",
    contents=(
        "The private key and certificate of the web UI, if other devices can reach it."
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=False,
    if_damaged=IfDamaged.STOP,
    loss="the web UI gets a new self-signed certificate",
)

IRC_CERTIFICATE_FILE = DataFile(
    name="irc.pem",
    contents="The private key and certificate of the IRC gateway.",
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=False,
    if_damaged=IfDamaged.STOP,
    loss="the IRC gateway gets a new self-signed certificate",
)

ACME_ACCOUNT_FILE = DataFile(
    name="acme/*/account.pem",
    contents=(
        "On a server, the key of its account with a certificate authority. Each pair"
        " of a name and an authority has a directory."
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
    loss="the server registers a new account",
)

ACME_CERTIFICATE_FILE = DataFile(
    name="acme/*/certificate.pem",
    contents="The server's private key, and the certificate from that authority.",
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
    loss="the server orders a new certificate",
)

ACME_ATTEMPTS_FILE = DataFile(
    name="acme/*/attempts.json",
    contents=(
        "The server's recent orders, so that it stays within the authority's rate"
        " limits."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
)

# --- Settings and choices -------------------------------------------------------------

SAVED_OPTIONS_FILE = DataFile(
    name="options.json",
    contents=(
        'The options saved by creating or joining a team: `{"name"}`. A server saves'
        " its command-line options here, by name."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=False,
    if_damaged=IfDamaged.STOP,
    loss="the node needs its options on the command line again",
)

CHOICES_FILE = DataFile(
    name="conversations/*.choices.json",
    contents=(
        "One local person's mutes, notification settings and open conversations: a"
        " list of `[item, holders]`, where the item is a `choice` as in a"
        " [handover](wire-format.md#handovers). The file is named after the person's"
        " ID, and is deleted with the person."
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.WARN,
    loss="one person's mutes and notification settings are reset",
)

FRONTENDS_FILE = DataFile(
    name="frontends.json",
    contents=(
        'Where clients expect this node: `{"ports", "lan_port", "web_url"}`. These'
        " are each frontend's usual port, the port on which the owner has opened the"
        " web UI to other devices, and the web UI's last address. The node warns if it"
        " cannot keep one of them."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=False,
    if_damaged=IfDamaged.WARN,
    loss=(
        "the web UI and IRC may move to other ports, and phones may have to be"
        " allowed again"
    ),
)

LISTEN_FILE = DataFile(
    name="listen.json",
    contents=(
        "The listen address that a node without `--listen` chose for itself:"
        ' `{"host", "port", "is_established"}`.'
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.WARN,
    loss=(
        "other members may be unable to reach a node that has no `--listen` or `--seed`"
    ),
)

ADVERTISE_FILE = DataFile(
    name="advertise.json",
    contents=(
        "The latest `--advertise` option, as a string. It is used only to warn if the"
        " option is left out, and deleting it ends that warning."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
)

# --- What the node remembers ----------------------------------------------------------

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

CONTACTS_FILE = DataFile(
    name="team/contacts.json",
    contents=(
        "The addresses of members at the time that this device joined, as `[host,"
        " port]` pairs. They are not seeds, because the node would warn forever about"
        " a laptop that has moved."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
)

OWNER_FILE = DataFile(
    name="owner.json",
    contents=(
        "The owner's name, from the time that the node joins or leaves a team until"
        " its new database has the name."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
)

DISMISSED_FILE = DataFile(
    name="team/dismissed.json",
    contents=(
        "The IDs of roster changes that were undone by a concurrent change, and whose"
        " warnings the owner has dismissed."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
    loss="dismissed warnings appear again",
)

NOTIFIED_FILE = DataFile(
    name="notified.json",
    contents="The warnings that this node has already notified its people about.",
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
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

CRASHES_FILE = DataFile(
    name="crashes.json",
    contents=(
        "On a server, the times of its latest restarts after a crash, in Unix"
        ' milliseconds: `{"restarts_ms", "since_ms"}`. Each start writes it, and a'
        " clean stop deletes it."
    ),
    is_secret=False,
    is_backed_up=False,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
)

IRC_POSITIONS_FILE = DataFile(
    name="irc.json",
    contents=(
        "For each IRC session, the arrival number of the last message that its client"
        " has confirmed."
    ),
    is_secret=False,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
    loss="IRC clients do not get the messages that they missed",
)

# --- Files of the commands ------------------------------------------------------------

UNSENT_FILE = DataFile(
    name="unsent.txt",
    contents=(
        "The drafts of a terminal UI whose terminal was closed. The next session"
        " displays and deletes them."
    ),
    is_secret=True,
    is_backed_up=True,
    belongs_to_identity=True,
    if_damaged=IfDamaged.REBUILD,
    loss="the drafts are lost",
)

REDIRECT_FILE = DataFile(
    name="open-web-ui.html",
    contents=(
        "The page through which `gossipchat web` passed its last one-time link to the"
        " browser."
    ),
    is_secret=True,
    is_backed_up=False,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
)

LOG_FILE = DataFile(
    name="node.log",
    contents=(
        "The log of a node that `gossipchat chat` started. When it exceeds 256 KiB,"
        " the node deletes its oldest lines."
    ),
    is_secret=False,
    is_backed_up=False,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
)

SCHEDULED_TASK_FILE = DataFile(
    name="autostart.xml",
    contents="On Windows, the definition of the scheduled task.",
    is_secret=False,
    is_backed_up=False,
    belongs_to_identity=False,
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

API_SOCKET_FILE = DataFile(
    name="api.sock",
    contents="The Unix socket for the [client API](api.md).",
    is_secret=False,
    is_backed_up=False,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
)

API_ENDPOINT_FILE = DataFile(
    name="api.json",
    contents=(
        "On Windows, the [port and secret](api.md#connecting-on-windows) that replace"
        " `api.sock`."
    ),
    is_secret=True,
    is_backed_up=False,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
)

DATA_FILES = [each for each in globals().values() if isinstance(each, DataFile)]
"""All declarations, in the order of the reference page."""
