"""Describe what a running node has stored, as its client API shows it."""

from collections.abc import Iterable
from hashlib import sha256

from testbed.lab import NodeProcess, Row

# These are the fields that depend only on stored data, and not on who is online.
MESSAGE_FIELDS = (
    "id sender nick kind text sort_key target reply_to edited redacted reactions"
    " thread pinned_by"
)
ATTACHMENT_FIELDS = "name size media_type width height"
CONVERSATION_FIELDS = (
    "id name topic is_joined is_muted is_archived notify unread mentions read"
)
PERSON_FIELDS = "id nick name kind role is_self is_muted is_removed"


def read_contents(node: NodeProcess) -> Row:
    """Return a chat node's conversations, people, files and local settings."""
    conversations = sorted(node.stream("conversations"), key=lambda row: row["id"])
    people = sorted(node.stream("people"), key=lambda row: row["id"])
    (team,) = node.stream("team")
    return {
        "id": node.status()["id"],
        "team": _select(team, "mode id name role is_primary_device is_removed"),
        "people": _select_all(people, PERSON_FIELDS),
        "devices": [_select_all(row["devices"], "id is_primary") for row in people],
        "accounts": _select_all(node.stream("accounts"), "id nick has_password"),
        "sessions": _select_all(node.stream("sessions"), "id person kind label"),
        "invites": _select_all(node.stream("invites"), "id is_for_device"),
        "conversations": _select_all(conversations, CONVERSATION_FIELDS),
        "messages": read_messages(node),
        "private_rooms": _select_all(node.stream("private_rooms"), "room state"),
        "search": sorted(row["id"] for row in node.stream("search", words="harbor")),
        "files": read_files(node),
    }


def read_messages(node: NodeProcess) -> dict[str, list[Row]]:
    """Return the messages of each nonempty conversation, keyed by its name."""
    histories = {
        row["name"]: node.stream("history", room=row["id"], limit=1000, all=True)
        for row in node.stream("conversations")
    }
    return {
        name: _select_all(history, MESSAGE_FIELDS)
        for name, history in sorted(histories.items())
        if history
    }


def read_files(node: NodeProcess) -> dict[str, Row]:
    """Download every attachment, and describe each under the ID of its message."""
    return {
        row["id"]: {
            **_select(row["attachment"], ATTACHMENT_FIELDS),
            "sha256": sha256(download(node, row["id"])).hexdigest(),
        }
        for row in node.stream("files")
    }


def upload(node: NodeProcess, room: str, name: str, content: bytes) -> str:
    """Send a file, and return the ID of its message."""
    path = node.lab.home / name
    path.write_bytes(content)
    return str(node.run_json("upload", room, str(path))[0]["id"])


def download(node: NodeProcess, message_id: str) -> bytes:
    """Return a message's attachment, which the node fetches if necessary."""
    path = node.lab.home / "downloaded"
    path.unlink(missing_ok=True)
    result = node.run_in_process("download", message_id, "-o", str(path))
    assert result.returncode == 0, result
    return path.read_bytes()


def _select(row: Row, fields: str) -> Row:
    return {name: row.get(name) for name in fields.split()}


def _select_all(rows: Iterable[Row], fields: str) -> list[Row]:
    return [_select(row, fields) for row in rows]
