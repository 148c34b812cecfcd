"""Tests for the number and the size of the pages that an export reads."""

import json
from collections.abc import Iterator

import pytest

from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.messages.pages import build_page
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.server.api.export.timeline import PAGE_LENGTH
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient


@pytest.fixture
def pages(monkeypatch: pytest.MonkeyPatch) -> list[list[ChatMessage]]:
    """Record each page of messages that is read."""
    built: list[list[ChatMessage]] = []

    def build(reader: Reader, entries: Iterator[ChatMessage]) -> list[ChatMessage]:
        built.append(build_page(reader, entries))
        return built[-1]

    monkeypatch.setattr(
        "gossipchat.chat.storage.messages.interleaving.build_page", build
    )
    return built


def export(texts: list[str], room_count: int) -> list[str]:
    """Spread messages over rooms, and return the texts in an export of all rooms."""
    node = FakeNode()
    rooms = [f"room{number}" for number in range(room_count)]
    for number, text in enumerate(texts):
        node.receive_message(rooms[number % room_count], "bob", text)
    chunks = InMemoryClient(node).items_of("export", rooms=rooms, format="json")
    document = "".join(chunk.get("text", "") for chunk in chunks)
    return [entry["text"] for entry in json.loads(document)]


def test_export_of_many_rooms_reads_full_pages(pages: list[list[ChatMessage]]) -> None:
    texts = [str(number) for number in range(2 * PAGE_LENGTH)]

    assert export(texts, room_count=40) == texts
    assert [len(page) for page in pages] == [PAGE_LENGTH] * 2


def test_export_keeps_fewer_messages_in_memory_when_they_are_large(
    pages: list[list[ChatMessage]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossipchat.chat.storage.messages.pages.MAX_PAGE_BYTES", 25_000)
    texts = [f"{number} {'x' * 7000}" for number in range(30)]

    assert export(texts, room_count=3) == texts
    (page,) = pages
    assert sum(not message.is_elided for message in page) == 4
