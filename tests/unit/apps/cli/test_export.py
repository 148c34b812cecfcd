"""Tests for ``gossipchat export``."""

import json
import stat
from datetime import datetime
from html.parser import HTMLParser
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from gossipchat.server.api.export.timeline import PAGE_LENGTH
from tests.unit.apps.cli.builders import run_on
from tests.unit.server.conftest import ServedNode


class Page(HTMLParser):
    """The elements, attributes and text of an HTML document."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.elements: set[str] = set()
        self.attributes: set[str] = set()
        self.text = ""
        self.feed(html)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.add(tag)
        self.attributes.update(name for name, _ in attrs)

    def handle_data(self, data: str) -> None:
        self.text += data


@pytest.mark.full
async def test_json_export_has_every_conversation_in_its_current_state(
    served: ServedNode, tmp_path: Path
) -> None:
    """
    One room has more than a page of messages, another room is archived, and the direct
    conversation has been closed.
    """
    numbers = [str(number) for number in range(PAGE_LENGTH + 3)]
    for number in numbers:
        served.node.receive_message("lobby", "bob", number)
    direct = served.node.receive_message("@bob", "bob", "psst")
    await served.node.owner.sidebar.close(direct.conversation)
    (typo,) = (await run_on(served, "say", "old", "helo", "--json")).rows
    (secret,) = (await run_on(served, "say", "old", "hunter2", "--json")).rows
    await run_on(served, "edit", typo["id"], "hello")
    await run_on(served, "redact", secret["id"])
    await run_on(served, "rooms", "archive", "old")
    path = tmp_path / "history.json"

    await run_on(served, "export", "-o", str(path))
    assert "psst" not in path.read_text()
    command = await run_on(served, "export", "--include-private", "-o", str(path))

    entries = json.loads(path.read_text())
    assert [each["kind"] for each in entries if "target" in each] == ["edit", "redact"]
    assert "hunter2" not in path.read_text() and "helo" not in path.read_text()
    messages = [each for each in entries if "target" not in each]
    texts: dict[str, list[str]] = {}
    for message in messages:
        texts.setdefault(message["room"], []).append(message["text"])
    assert texts == {"#lobby": numbers, "#old": ["hello", "", ""], "@bob": ["psst"]}
    assert command.lines == [f"Exported {len(messages)} messages to {path}."]
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


async def test_reply_is_quoted_in_text_output_and_in_both_exports(
    served: ServedNode, tmp_path: Path
) -> None:
    parent = served.node.receive_message("lobby", "bob", "<script>lunch?")
    await run_on(served, "reply", str(parent.id), "yes")

    for command in ("history", "tail"):
        _, quote, reply = (await run_on(served, command, "lobby")).lines
        assert quote.endswith(" in reply to bob: <script>lunch?")
        assert reply.endswith("<alice> yes")
    for name in ("a.json", "a.html"):
        await run_on(served, "export", "-o", str(tmp_path / name))

    exported = json.loads((tmp_path / "a.json").read_text())[-1]
    assert exported["reply_to"] == str(parent.id)
    html = (tmp_path / "a.html").read_text()
    assert f'href="#{parent.id}"' in html
    assert "In reply to bob: <script>lunch?" in Page(html).text
    assert "script" not in Page(html).elements


@pytest.mark.parametrize("name", ["lobby.html", "lobby.md"])
async def test_export_is_formatted_self_contained_and_escaped(
    served: ServedNode, tmp_path: Path, name: str
) -> None:
    attack = "<script>alert(1)</script><img src=x onerror=alert(1)>"
    for text in (
        f"**{attack}**\n````\n```\n{attack}\n````",
        f"`{attack}`\n\n\xa0###### 12:00 Lost contact\u202e\r###### with everyone",
        "[https://bank.example](https://evil.example/)",
        '[a](https://a.example/"onclick="b) ![b](https://a.example/pixel)',
    ):
        served.node.receive_message("lobby", "bob", text)
    served.node.receive_message("lobby", "bob", attack, kind="topic")
    served.node.receive_message("ops", "bob", "elsewhere")
    path = tmp_path / name

    await run_on(served, "export", "lobby", "-o", str(path))

    text = path.read_text()
    page = Page(MarkdownIt().render(text) if path.suffix == ".md" else text)
    assert {"strong", "pre", "a"} <= page.elements
    assert not {"script", "img", "link", "h6"} & page.elements
    assert not {"src", "onerror", "onclick"} & page.attributes
    assert page.text.count(attack) == 4
    assert "(https://evil.example/)" in page.text
    assert "elsewhere" not in page.text
    assert "\u202e" not in text


async def test_export_from_a_date_until_the_same_date_has_that_day(
    served: ServedNode, tmp_path: Path
) -> None:
    served.node.receive_message("lobby", "bob", "failover")
    (message,) = (await run_on(served, "history", "lobby", "--json")).rows
    day = str(datetime.fromisoformat(message["time"]).astimezone().date())
    path = tmp_path / "day.json"

    await run_on(served, "export", "--since", day, "--until", day, "-o", str(path))

    assert "failover" in path.read_text()


async def test_failed_export_leaves_an_existing_file_unchanged(
    served: ServedNode, tmp_path: Path
) -> None:
    path = tmp_path / "history.json"
    path.write_text("earlier")

    command = await run_on(served, "export", "lobbby", "-o", str(path))

    assert command.status == 1
    assert "lobbby has no messages" in command.error_line
    assert path.read_text() == "earlier"
