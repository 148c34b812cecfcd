"""Build other versions of the package, and run nodes on them."""

import shutil
import subprocess
from pathlib import Path

import gossipchat
from testbed.lab import Lab

PACKAGE = Path(gossipchat.__file__).parent

LATER_VERSION = "99.0.0"

_WITH_NEW_KEYS = "msgpack = later.msgpack_with(later.extend_maps)"

_ADDITIONS = {
    "cluster/member/net/links/handshake.py": "LINK_VERSION += 1",
    "cluster/wire/frames.py": "encode_frame = later.extend_frames(encode_frame)",
    "cluster/wire/datagrams.py": (
        "encode_datagram = later.extend_datagrams(encode_datagram)"
    ),
    "cluster/kv/rows.py": "new_row = later.extend_rows(new_row)",
    "cluster/member/kv_watch.py": "describe_key = later.show_row_fields(describe_key)",
    "cluster/transfers/messages.py": (
        "encode_message = later.extend_arrays(encode_message)"
    ),
    "chat/protocol/core/encryption.py": "_padded = later.extend_plaintexts(_padded)",
    "cluster/log/feed.py": "Author.compose = later.extend_entries(Author.compose)",
    "chat/team/joining/join_messages.py": (
        "msgpack = later.msgpack_with(later.extend_arrays)"
    ),
    "chat/node/services/team/host_requests.py": _WITH_NEW_KEYS,
    "chat/protocol/private_rooms/room_actions.py": _WITH_NEW_KEYS,
    "chat/protocol/private_rooms/room_signer.py": _WITH_NEW_KEYS,
    "chat/storage/people.py": _WITH_NEW_KEYS,
    "chat/storage/messages/actions.py": _WITH_NEW_KEYS,
    "chat/storage/private_rooms/room_keys.py": _WITH_NEW_KEYS,
    "chat/node/datadir/team_files.py": _WITH_NEW_KEYS,
    "cluster/member/state_files.py": "write_file = later.extend_files(write_file)",
    "server/api/handlers/messages.py": "from gossipchat.chat.model.bodies import Poll",
    "chat/node/services/messaging/sending.py": (
        "from gossipchat.chat.model.bodies import Vote"
    ),
    "server/api/connection.py": (
        "from gossipchat.base.status import StatusWarning\n"
        "_send = later.extend_responses(ApiConnection._send, StatusWarning)\n"
        "ApiConnection._send = _send"
    ),
}
"""The statements that the later version has at the end of each of these modules."""

_NEW_KINDS = """
    POLL = "poll", Trait.IN_HISTORY | _REMOVABLE
    VOTE = "vote", Trait.DELETABLE
    VOID = """

_NEW_BODIES = """
class Poll(_Written, frozen=True, kw_only=True, omit_defaults=False, tag="poll"):
    options: tuple[str, ...] = ("yes", "no")

class Vote(Reaction, frozen=True, kw_only=True, tag="vote"):
    pass

Written = Poll | """

_EDITS = (
    ("chat/model/bodies.py", "\n    VOID = ", _NEW_KINDS),
    ("chat/model/bodies.py", "\nWritten = ", _NEW_BODIES),
    ("chat/model/bodies.py", "\nAmendment = ", "\nAmendment = Vote | "),
    ("server/api/handlers/messages.py", "Emote(", "Poll("),
    (
        "chat/node/services/messaging/sending.py",
        "return Reaction(",
        "return (Vote if emoji == later.VOTE else Reaction)(",
    ),
    ("api/requests/commands.py", 'PINS = "pins"', 'PINS = "gallery"'),
    (
        "chat/storage/schema/bookkeeping.py",
        "CREATE TABLE marks ",
        "CREATE TABLE later (n); CREATE TABLE marks ",
    ),
    ("chat/model/spans.py", 'tag="strikethrough"', 'tag="spoiler"'),
    ("chat/model/alerts.py", 'BOLD = "bold"', 'BOLD = "loud"'),
    ("cluster/routing/directory.py", '{self.site:x}"', '{self.site:x} later"'),
    (
        "cluster/member/net/discovery.py",
        "encrypt(plaintext,",
        'encrypt(plaintext + b"later",',
    ),
    (
        "chat/team/roster/statements.py",
        'MAX_EXTENSION_BYTES)] = b""',
        'MAX_EXTENSION_BYTES)] = b"later"',
    ),
)
"""The modules that the later version changes, with the old and the new text."""


def build_later_version(directory: Path) -> Path:
    """Copy the package into a new directory, and add ``later_features`` to the copy."""
    package = directory / "gossipchat"
    shutil.copytree(PACKAGE, package)
    shutil.copy(Path(__file__).with_name("later_features.py"), package)
    (package / "VERSION").write_text(LATER_VERSION, encoding="ascii")
    for module, old, new in _EDITS:
        text = (package / module).read_text(encoding="utf-8")
        assert text.count(old) == 1, f"{module} must contain {old!r} exactly once"
        (package / module).write_text(text.replace(old, new), encoding="utf-8")
    for module, statement in _ADDITIONS.items():
        with (package / module).open("a", encoding="utf-8") as source:
            source.write(f"import gossipchat.later_features as later\n{statement}\n")
    return directory


def export_revision(revision: str, directory: Path) -> Path:
    """Write the package as it was at a git revision into a new directory."""
    directory.mkdir()
    command = ["git", "-C", str(PACKAGE.parent), "archive", revision, "gossipchat"]
    archive = subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive, check=True)
    return directory


def use_version(lab: Lab, name: str, directory: Path) -> None:
    """Make the named node run the package in ``directory`` from its next start on."""
    # The last ``env`` wins, and any earlier prefix stays in effect.
    prefix = lab.command_prefixes.get(name, ())
    lab.command_prefixes[name] = (*prefix, "env", f"PYTHONPATH={directory}")
