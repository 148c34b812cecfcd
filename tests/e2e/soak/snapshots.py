"""Read everything that a device shows and stores, for a checkpoint."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

from gossipchat.api import schema
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.client.connection import Client
from gossipchat.errors import GossipChatError
from tests.e2e.soak.history import MARKER_PATTERN, Snapshot
from tests.e2e.soak.team import Device
from tests.e2e.soak.users import (
    DOWNLOAD_TIMEOUT,
    PUBLIC_ROOMS,
    Outbox,
    download_digest,
    join_private_rooms,
    row_of,
)

DOWNLOAD_COUNT = 4
"""Number of files that each device downloads. If it downloaded all of them, no file
would ever depend on its replicas."""

PAGE_LENGTH = 1000


def take_snapshot(device: Device, outbox: Outbox, seed: float) -> Snapshot:
    """
    Take a snapshot of a device. The seed chooses the files to download.

    Raises:
        GossipChatError: The node does not respond.
    """
    with device.session() as client:
        status = client.request(schema.StatusRequest())
        assert status.team is not None
        members = {
            row.name: row.status for row in client.stream(schema.MembersRequest())
        }
        room_members = {} if device.is_removed else join_private_rooms(client)
        messages = list(_all_messages(client))
        receipt = None if device.is_removed else _latest_receipt(client, messages)

    files = {
        outbox.by_id[message.id].marker: message
        for message in messages
        if message.attachment is not None and message.id in outbox.by_id
    }
    statuses = {
        marker: message.attachment.status
        for marker, message in files.items()
        if message.attachment is not None
    }
    sample = sorted(
        files, key=lambda marker: Random(f"{seed}{device.name}{marker}").random()
    )
    download_count = 0 if device.is_removed else DOWNLOAD_COUNT
    return Snapshot(
        device=device.name,
        rows=tuple(map(row_of, messages)),
        members=members,
        room_members=room_members,
        is_removed=status.team.removed,
        roster=status.team.roster,
        cluster_key=status.team.key,
        receipt=receipt,
        downloads={
            marker: _download(device, files[marker])
            for marker in sample[:download_count]
        },
        safe_files=tuple(
            marker for marker, status in statuses.items() if status.is_safe
        ),
        stored_files=tuple(
            marker
            for marker, status in statuses.items()
            if status.state is schema.Availability.STORED
        ),
        stored_markers=_markers_in(device.node.data_dir.rglob("*")),
        logged_markers=_markers_in([device.node.log]),
        memory_bytes=device.node.peak_memory(),
    )


def _all_messages(client: Client) -> Iterator[schema.Message]:
    for conversation in list(client.stream(schema.ConversationsRequest())):
        room = conversation.id
        request = schema.HistoryRequest(room=room, oldest=True, limit=PAGE_LENGTH)
        while page := list(client.stream(request)):
            yield from (message for message in page if message.kind is MessageKind.SAY)
            after = page[-1].sort_key
            request = schema.HistoryRequest(room=room, after=after, limit=PAGE_LENGTH)


def _latest_receipt(
    client: Client, messages: list[schema.Message]
) -> tuple[str, ...] | None:
    public = [message for message in messages if message.conversation in PUBLIC_ROOMS]
    if not public:
        return None
    return client.request(schema.ReceiptRequest(target=public[-1].id)).have


def _download(device: Device, message: schema.Message) -> str:
    try:
        with device.session(DOWNLOAD_TIMEOUT) as client:
            return download_digest(client, message.id)
    except GossipChatError as exc:
        return f"error: {exc}"


def _markers_in(paths: Iterable[Path]) -> tuple[str, ...]:
    markers: set[bytes] = set()
    for path in paths:
        with suppress(FileNotFoundError):  # The node may have just deleted the file.
            if path.is_file():
                markers.update(re.findall(MARKER_PATTERN.encode(), path.read_bytes()))
    return tuple(sorted(marker.decode() for marker in markers))
