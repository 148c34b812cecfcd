"""Declare the files that the chat and its team add to a member's data directory."""

from gossipchat.base.system.data_files import DataFile, IfDamaged

# --- The team -------------------------------------------------------------------------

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

# --- Messages and people --------------------------------------------------------------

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

# --- Alerts ---------------------------------------------------------------------------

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

NOTIFIED_FILE = DataFile(
    name="notified.json",
    contents="The warnings that this node has already notified its people about.",
    is_secret=False,
    is_backed_up=True,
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
