"""
Declare the files of the daemon, its frontends and the commands, and list all files.

The contents of a backup, the files that a new identity replaces and the table in
docs/reference/storage-format.md are derived from that list.
"""

from gossipchat.base.system import data_files as member_files
from gossipchat.base.system.data_files import DataFile, IfDamaged


def all_data_files() -> list[DataFile]:
    """Return the declarations of the member, the chat and this module, in order."""
    # A node without chat needs this module, but must not load the chat.
    from gossipchat.chat import data_files as chat_files

    modules = (vars(member_files), vars(chat_files), globals())
    values = (value for names in modules for value in names.values())
    return [value for value in values if isinstance(value, DataFile)]


# --- The daemon -----------------------------------------------------------------------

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

# --- The frontends --------------------------------------------------------------------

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

# --- The commands ---------------------------------------------------------------------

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

SCHEDULED_TASK_FILE = DataFile(
    name="autostart.xml",
    contents="On Windows, the definition of the scheduled task.",
    is_secret=False,
    is_backed_up=False,
    belongs_to_identity=False,
    if_damaged=IfDamaged.REBUILD,
)
