"""Tests for the requests that carry the raw content of files."""

import json
from base64 import b64encode

import pytest

from gossipchat.chat.node.services.attachments.uploads import IDLE_TIMEOUT
from gossipchat.client.files import safe_file_name
from gossipchat.server.api.handlers.files import MAX_UPLOADS
from gossipchat.server.api.uploads import WRITE_BYTES
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient

REQUEST_LINE = b'{"v":1,"id":9,"do":"say","room":"lobby","text":"smuggled"}\n'


def start_upload(client: InMemoryClient, size: int) -> str:
    upload: str = client.call("upload", room="lobby", name="a", size=size)["upload"]
    client.call("upload_data", upload=upload)
    return upload


def test_uploaded_bytes_are_not_parsed_as_requests_but_the_lines_after_them_are() -> (
    None
):
    client = InMemoryClient(FakeNode())
    upload = start_upload(client, len(REQUEST_LINE))
    send = {"v": 1, "id": 1, "do": "send_file", "upload": upload}

    (response,) = client.send_raw(REQUEST_LINE + json.dumps(send).encode())

    (message,) = client.items_of("history", room="lobby")
    assert message["id"] == response["ok"]["id"]
    assert message["attachment"]["size"] == len(REQUEST_LINE)
    assert "key" not in json.dumps(message["attachment"])


def test_failed_upload_closes_the_connection_without_parsing_later_input() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    start_upload(client, 2 * WRITE_BYTES)
    node.clock.advance(IDLE_TIMEOUT)

    client.feed(bytes(WRITE_BYTES))
    (response,) = client.send_raw(b"\n" + REQUEST_LINE * 10_000)

    assert response["id"] is None and "has ended" in response["error"]["text"]
    assert client.transport.disconnecting
    assert not node.stored_messages


@pytest.mark.promise("files")
def test_video_is_refused_whether_or_not_the_client_shows_its_start() -> None:
    node = FakeNode()
    client = InMemoryClient(node)
    video = b"\0\0\0\x18ftypmp42"
    start = b64encode(video).decode()

    early = client.error("upload", room="lobby", name="a", size=12, start=start)
    for _ in range(MAX_UPLOADS + 1):
        upload = start_upload(client, len(video))
        client.feed(video)
        assert client.error("send_file", upload=upload) == early

    assert "may contain your location" in early
    assert not node.stored_messages


def test_download_ends_when_the_client_closes_its_side() -> None:
    client = InMemoryClient(FakeNode())
    upload = start_upload(client, 1)
    client.feed(b"x")
    target = client.call("send_file", upload=upload)["id"]
    client.pause_reading()
    client.connection.lineReceived(
        json.dumps({"v": 1, "id": 1, "do": "download", "target": target}).encode()
    )

    client.connection.readConnectionLost()

    assert client.transport.disconnecting


def test_upload_is_private_to_its_connection_and_is_discarded_on_disconnect() -> None:
    """
    A person can have only eight uploads at a time, so the test would hit that limit if
    closed connections leaked their uploads.
    """
    node = FakeNode()
    other = InMemoryClient(node)
    for _ in range(20):
        client = InMemoryClient(node)
        upload = start_upload(client, 10)
        client.feed(b"12345")
        assert "no such upload" in other.error("send_file", upload=upload)
        client.disconnect()

    assert other.items_of("files") == []


def test_file_in_a_direct_message_is_hidden_from_other_people_on_the_node() -> None:
    node = FakeNode()
    vera = InMemoryClient(node, person=node.people.create_bot("vera").id)
    node.add_user("bob", "bob", "lobby")
    owner = InMemoryClient(node)
    owner.request(1, "watch_files")

    started = vera.call("upload", room="@bob", name="quetzal", size=0)
    target = vera.call("send_file", **started)["id"]

    assert [message["id"] for message in vera.items_of("files")] == [target]
    assert owner.receive() == []
    assert owner.items_of("files") == []
    for request in ("file", "download", "fetch_file", "cancel_fetch"):
        error = owner.error(request, target=target)
        assert error.replace(target, f"{target}0") == owner.error(
            request, target=f"{target}0"
        )


@pytest.mark.promise("files")
@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("report (final) é.pdf", "report (final) é.pdf"),
        ("../../.ssh/authorized_keys", "_.._.._.ssh_authorized_keys"),
        ("/etc/passwd", "_etc_passwd"),
        ("C:\\x", "C__x"),
        ("notes.txt:hidden", "notes.txt_hidden"),
        ("NUL", "_NUL"),
        ("com1 .tar.gz", "_com1 .tar.gz"),
        (".aux.", "_.aux"),
        ("console.log", "console.log"),
        (".bashrc", "_.bashrc"),
        ("-rf", "_-rf"),
        ("..", "file"),
        ("a\0\n\x1b\u202egnp.exe", "a____gnp.exe"),
        ("2027_" + "港" * 80 + ".pdf", "2027_" + "港" * 80 + ".pdf"),
        ("a" + "é" * 200 + ".tar.gz", "a" + "é" * 123 + ".tar.gz"),
    ],
)
def test_sanitized_file_name_has_no_directory_part_and_is_not_a_hidden_file(
    name: str, expected: str
) -> None:
    assert safe_file_name(name) == expected
