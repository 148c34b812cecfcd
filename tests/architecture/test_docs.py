"""Check that the reference pages cover every option, slash command and format."""

import re
from pathlib import Path
from typing import get_args

import pytest
from msgspec import Struct
from msgspec.structs import fields

from gossipchat.chat.files.messages import PeerMessage
from gossipchat.chat.model.alerts import Alert
from gossipchat.chat.model.attachments import Attachment, Thumbnail
from gossipchat.chat.model.bodies import SendableBody
from gossipchat.chat.model.entries import (
    AuthorIntroduction,
    BroadcastPayload,
    EntryKind,
    MessagePayload,
    Revocation,
)
from gossipchat.chat.model.presence_types import Profile, SessionState
from gossipchat.chat.protocol.core.encryption import RoomKey
from gossipchat.chat.protocol.core.room_roster import RoomChange
from gossipchat.chat.protocol.core.shared_items import ItemKind
from gossipchat.chat.storage.schema import SCHEMA
from gossipchat.chat.team.identity.statements import NameStatement, ServerProfile
from gossipchat.cluster.member import kv_file
from gossipchat.cluster.requests.messages import Item, RequestBatch
from gossipchat.cluster.transfers.messages import PathMessage
from gossipchat.cluster.wire.datagrams import Datagram
from gossipchat.cluster.wire.frames import Frame, UnknownFrame
from gossipchat.server.api.slash.table import COMMANDS
from gossipchat.server.config.settings import NodeSettings
from gossipchat.server.daemon.command_line import NodeOptions
from tools.generate.data_files_page import render_data_files_page
from tools.generate.options_page import render_options_page

DOCS_DIR = Path(__file__).parents[2] / "docs"


def read_page(path: str) -> str:
    return (DOCS_DIR / path).read_text(encoding="utf-8")


def load_example_config(page: str, directory: Path) -> NodeSettings:
    """Parse the TOML example on a page as a node's configuration file."""
    (example,) = re.findall(r"```toml\n(.*?)```", read_page(page), re.DOTALL)
    path = directory / "node.toml"
    path.write_text(example, encoding="utf-8")
    options = NodeOptions()  # type: ignore[no-untyped-call]
    options.parseOptions(["--config", str(path)])  # type: ignore[no-untyped-call]
    return options.settings


def test_table_of_data_files_is_up_to_date() -> None:
    """To update it, run ``make generate``."""
    assert read_page("reference/storage-format.md") == render_data_files_page()


def test_node_options_page_is_up_to_date() -> None:
    """To update it, run ``make generate``."""
    assert read_page("reference/node-options.md") == render_options_page()


def test_example_node_config_is_valid(tmp_path: Path) -> None:
    settings = load_example_config("reference/node-options.md", tmp_path)

    assert settings.listen == ("10.0.0.2", 7946)


def test_example_irc_config_is_accepted(tmp_path: Path) -> None:
    settings = load_example_config("how-to/use-irc.md", tmp_path)

    assert settings.irc == "tcp:6667:interface=0.0.0.0"


@pytest.mark.parametrize("slash_command", [command.name for command in COMMANDS])
def test_slash_command_of_the_terminal_ui_is_documented(slash_command: str) -> None:
    assert slash_command in read_page("reference/terminal.md")


def test_wire_format_page_has_a_row_for_every_type_of_message_and_entry() -> None:
    text = read_page("reference/wire-format.md")
    messages = get_args(
        Frame | Datagram | PeerMessage | PathMessage | RequestBatch | Item
    )
    rows = [
        f"| {message.__struct_config__.tag} | `{message.__name__}` |"
        for message in messages
        if message is not UnknownFrame
    ]
    rows += [f"| `{kind}` |" for kind in (*EntryKind, *ItemKind)]

    assert [row for row in rows if row not in text] == []


DESCRIPTIONS: dict[type[Struct], str] = {
    **{body: f"| `{body.__struct_config__.tag}` |" for body in get_args(SendableBody)},
    MessagePayload: "| Key | Value |",
    Attachment: "A `say` can have an `attachment`",
    Thumbnail: "A thumbnail has",
    Alert: "A `notice` can have an `alert`",
    AuthorIntroduction: "| `open` |",
    BroadcastPayload: "| `broadcast` |",
    NameStatement: "| `person` | `account`",
    Profile: "| `presence` |",
    Revocation: "| `revocation` |",
    RoomChange: "| `room-change` |",
    RoomKey: "| `room-key` |",
    ServerProfile: "| `person` | `account`",
    SessionState: "| `presence` |",
}
"""The start of the row, table or paragraph that describes each struct."""


@pytest.mark.parametrize("struct", DESCRIPTIONS)
def test_wire_format_page_names_every_field_of_a_body(struct: type[Struct]) -> None:
    _, _, section = read_page("reference/wire-format.md").partition("## Entry bodies")
    start = DESCRIPTIONS[struct]
    assert start in section
    end = "\n" if start.startswith("| `") else "\n\n"
    description, _, _ = section[section.index(start) :].partition(end)

    names = [field.encode_name for field in fields(struct)]
    assert [name for name in names if f"`{name}`" not in description] == []


def test_storage_format_page_lists_every_table() -> None:
    text = read_page("reference/storage-format.md")
    tables = re.findall(r"CREATE TABLE (\w+)", SCHEMA + kv_file.SCHEMA)

    assert [table for table in tables if f"`{table}`" not in text] == []
