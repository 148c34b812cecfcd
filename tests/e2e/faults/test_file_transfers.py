"""Test file transfers between real nodes. ``bench/files.py`` times them."""

import os
from contextlib import suppress

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.api import schema
from gossipchat.base.errors import UsageError
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.chat.files.messages import FileQuery
from gossipchat.chat.files.reference import FileRef
from gossipchat.client import Client
from gossipchat.client.connection import WINDOW_BYTES
from gossipchat.client.files import upload_file
from gossipchat.cluster.member.net.connections import team_key
from gossipchat.cluster.transfers.messages import encode_message
from gossipchat.cluster.wire import frames
from testbed.lab import Lab, NodeProcess
from testbed.lab.nat import NatLab
from testbed.lab.remote_team import RemoteTeam, Uplink, deliver, wait_for_message
from testbed.team_builder import TeamBuilder
from tests.e2e.hostile.link import LinkClosedError, RawLink

pytestmark = pytest.mark.processes

MIB = 1 << 20


def upload(node: NodeProcess, contents: bytes) -> str:
    path = node.lab.home / "upload.bin"
    path.write_bytes(contents)
    with node.connect() as client:
        return upload_file(client.typed, "lobby", path).id


def download(node: NodeProcess, message_id: str) -> bytes:
    """Fetch a file, retrying for as long as it is unavailable."""
    wait_for_message([node], message_id)
    node.lab.wait_for(
        lambda: node.request("fetch_file", target=message_id)["state"] == "stored",
        f"{node.name} has the file",
        timeout=120,
    )
    path = node.lab.home / f"download-{node.name}.bin"
    node.run_json("download", message_id, "--output", str(path))
    return path.read_bytes()


def wait_until_safe(node: NodeProcess, message_id: str) -> None:
    node.lab.wait_for(
        lambda: node.request("fetch_file", target=message_id)["is_safe"],
        "the file is safe",
        timeout=120,
    )


def test_replicated_file_survives_node_failures_and_corrupt_chunks(lab: Lab) -> None:
    """
    The sender is killed, and a different chunk is corrupted on each of the two
    replicas. One replica repairs its copy from the other, and then serves it alone.
    """
    contents = os.urandom(MIB)
    sender, first, second = lab.cluster("anna", "ben", "cleo")
    message_id = upload(sender, contents)
    wait_until_safe(sender, message_id)
    sender.kill()
    for node, offset in [(first, 100_000), (second, 900_000)]:
        (path,) = node.data_dir.glob("files/*/*.persistent")
        stored = bytearray(path.read_bytes())
        stored[offset] ^= 1
        path.write_bytes(stored)

    assert download(second, message_id) == contents
    first.kill()
    newcomer = lab.start("dora", seeds=[second])

    assert download(newcomer, message_id) == contents
    assert second.counter("files.damaged") == 1
    assert second.counter("dropped.file_block_corrupt") == 0


@pytest.mark.soak
@pytest.mark.parametrize("victim", ["anna", "ben"])
def test_file_transfer_between_real_nodes_resumes_after_one_is_killed(
    lab: Lab, victim: str
) -> None:
    """The file is too large to be replicated, so it moves only on request."""
    contents = os.urandom(256 * MIB)
    sender, receiver = lab.cluster("anna", "ben")
    message_id = upload(sender, contents)
    wait_for_message([receiver], message_id)
    receiver.request("fetch_file", target=message_id)
    lab.wait_for(lambda: receiver.counter("file_bytes.received") > 32 * MIB)

    killed = sender if victim == "anna" else receiver
    killed.kill()
    killed.restart()

    assert download(receiver, message_id) == contents
    resumed = killed.counter("file_bytes.sent") + killed.counter("file_bytes.received")
    assert resumed > 0, "the transfer had finished before the kill"
    if killed is receiver:
        transferred = sender.counter("file_bytes.sent")
    else:
        transferred = receiver.counter("file_bytes.received")
    assert transferred <= len(contents) + 4 * MIB


@pytest.mark.parametrize(
    "uplink", [pytest.param(Uplink.OPEN, marks=pytest.mark.soak), Uplink.PROXY_ONLY]
)
def test_file_crosses_two_nats_through_a_relay_that_stores_nothing(
    internet: NatLab, uplink: Uplink
) -> None:
    contents = os.urandom(2 * MIB)
    team = RemoteTeam.start(internet, uplink)
    team.hub.kill()
    team.hub.options += internet.config_option("files.max_bytes = 0")
    team.hub.start()
    internet.wait_for_all_alive(team.nodes)

    message_id = upload(team.anna, contents)

    wait_until_safe(team.anna, message_id)
    assert download(team.cleo, message_id) == contents
    assert team.hub.counter("transfers.forwarded") > 0
    assert team.hub.counter("file_bytes.received") == 0


@pytest.mark.cold_start
def test_team_node_refuses_a_stranger_and_survives_a_flood_from_a_member(
    lab: Lab,
) -> None:
    team = TeamBuilder("anna")
    team.invite("ben")
    anna, ben = lab.start_team(team)
    query = encode_message(FileQuery(FileRef(AuthorKey(bytes(32)), 1, bytes(32))))
    segment = frames.encode_frame(frames.TransferSegment(bytes(8), (query,) * 8))

    def connect(identity: Ed25519PrivateKey, received: list[frames.Frame]) -> RawLink:
        return RawLink(
            anna.socket_address,
            identity=identity,
            name=NodeName(""),
            cluster_key=team_key(team.roster.team.id, b"link"),
            is_team=True,
            is_transfer=True,
            on_frame=received.append,
        )

    for_stranger: list[frames.Frame] = []
    with connect(Ed25519PrivateKey.generate(), for_stranger) as link:
        with suppress(LinkClosedError):
            link.send(segment)
        link.wait_until_closed()
    assert {type(frame) for frame in for_stranger} <= {frames.Hello, frames.Close}
    assert anna.counter("transfers.refused") == 1

    # The member acknowledges none of the responses.
    memory_before = anna.memory()
    for_member: list[frames.Frame] = []
    with connect(team.identities["ben"], for_member) as link:
        with suppress(LinkClosedError):
            link.send(segment * 2000)
            link.send(frames.encode_frame(frames.Close("done")))
        deliver(ben, [anna])
        link.wait_until_closed()
    assert any(isinstance(frame, frames.TransferSegment) for frame in for_member)
    assert anna.peak_memory() - memory_before < 30_000_000


def test_copying_a_file_over_one_connection_fails_instead_of_hanging(lab: Lab) -> None:
    """The node would take the download's requests for part of the upload."""
    node = lab.start("anna")
    size = 3 * WINDOW_BYTES
    request = schema.DownloadRequest(target=upload(node, os.urandom(size)))

    def copy(client: Client, *, starts_with_download: bool) -> None:
        pieces = client.stream(request)
        first = next(pieces).data if starts_with_download else b""
        start = schema.UploadRequest(room="lobby", name="copy", size=size)
        client.request(schema.UploadDataRequest(upload=client.request(start).upload))
        client.send_bytes(first)
        for piece in pieces:
            client.send_bytes(piece.data)

    for starts_with_download in (False, True):
        with node.connect() as client, pytest.raises(UsageError, match="second conn"):
            copy(client.typed, starts_with_download=starts_with_download)
