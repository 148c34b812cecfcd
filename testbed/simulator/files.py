"""
A simulated node's files: in-memory storage, and the connections that carry transfers.

The storage behaves like ``FileStorage`` as far as the transfer state machine can tell.
It has no log, so it accepts any file unless ``refusal`` is set.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import sha256
from typing import Any, Protocol, get_args

from gossipchat.base.types import AuthorKey
from gossipchat.chat.files import events
from gossipchat.chat.files.format import (
    FileEncryptor,
    decrypt_chunk,
    find_missing_chunks,
    read_block,
)
from gossipchat.chat.files.reference import FileRef
from gossipchat.cluster.member.peer import Event
from gossipchat.cluster.replication import events as replication
from gossipchat.cluster.transfers import events as transfers
from testbed.simulator.links import LinkOwner, SimulatedLinks


class FileOwner(LinkOwner, Protocol):
    """The interface that ``SimulatedFiles`` needs from its simulated node."""

    def call_later(self, delay: float, callback: Callable[[], object]) -> None:
        """Start a timer that is canceled if the current process exits."""


class SimulatedFiles:
    """
    In-memory file storage for one simulated node, which survives restarts.

    Attributes:
        contents: The stored form of each complete or partial file.
        complete: For each complete file, True if it is retained and False if cached.
        replicas: For each retained file, the members last reported to have a copy.
        refusal: If set, the reason with which every download is refused.
        latency: The seconds that each operation on the disk takes.
        is_honest: If false, the node serves blocks without verifying them.
        handlers: The function that performs each effect on a file or a connection.
    """

    def __init__(self, node: FileOwner, links: SimulatedLinks) -> None:
        self.contents: dict[FileRef, bytearray] = {}
        self.complete: dict[FileRef, bool] = {}
        self.replicas: dict[FileRef, tuple[AuthorKey, ...]] = {}
        self.refusal = ""
        self.latency = 0.001
        self.is_honest = True
        self.has_log = True
        self._node = node
        self._links = links
        self._evicted: set[FileRef] = set()
        self.handlers: dict[type, Callable[[Any], None]] = {
            **dict.fromkeys(get_args(events.DiskEffect), self._queue_disk_effect),
            transfers.SendTransferFrame: self._send_frame,
            transfers.EndTransfer: self._close,
        }

    # --- What users do and see --------------------------------------------------------

    def upload(self, plaintext: bytes) -> FileRef:
        """Store a new file on the node."""
        encryptor = FileEncryptor(self.key, key=_key_for(len(plaintext)))
        stored = bytearray().join(encryptor.update(plaintext))
        rest, file = encryptor.finish()
        self.contents[file] = stored + rest
        self.complete[file] = True
        self._node.handle(events.FileStored(file, is_persistent=True))
        return file

    def want(self, file: FileRef) -> None:
        """Start downloading a file."""
        self._node.handle(events.FileWanted(file))

    def remove(self, file: FileRef, *, is_evicted: bool = False) -> None:
        """Delete or evict a file."""
        self.contents.pop(file, None)
        self.complete.pop(file, None)
        if is_evicted:
            self._evicted.add(file)
        self._node.handle(events.FileRemoved(file, is_evicted))

    def corrupt(self, file: FileRef, block: int) -> None:
        """Flip a bit of a stored block, without telling the node."""
        offset, _ = file.locate(block)
        self.contents[file][offset] ^= 1

    def has(self, file: FileRef) -> bool:
        """Return whether the node has recorded a file as complete."""
        return file in self.complete

    def is_safe(self, file: FileRef) -> bool:
        """
        Return whether the node reports that a file it uploaded has enough replicas.
        """
        return len(self.replicas.get(file, ())) >= events.REPLICA_COUNT

    def plaintext(self, file: FileRef) -> bytes | None:
        """Return the contents of a file, or None if any block is missing or corrupt."""
        read_at = partial(self._read_at, file)
        chunks = []
        for number in range(file.chunk_count):
            chunk = read_block(file, number, read_at)
            if chunk is None:
                return None
            chunks.append(decrypt_chunk(_key_for(file.size), number, chunk))
        return b"".join(chunks)

    def restore(self) -> None:
        """
        Report each complete file to the node after it starts, as a real node does.
        """
        for file, is_persistent in self.complete.items():
            replicas = self.replicas.get(file, ())
            self._node.handle(events.FileStored(file, is_persistent, replicas))

    # --- File storage -----------------------------------------------------------------

    def _queue_disk_effect(self, effect: events.DiskEffect) -> None:
        def perform() -> None:
            response = self._perform_on_disk(effect)
            if response is not None:
                self._node.handle(response)

        self._node.call_later(self.latency, perform)

    def _perform_on_disk(self, effect: events.DiskEffect) -> events.DiskEvent | None:
        file = effect.file
        read_at = partial(self._read_at, file)
        match effect:
            case events.ReadBlocks() if not self.is_honest:
                places = map(file.locate, effect.numbers)
                unverified = (read_at(length, offset) for offset, length in places)
                return events.BlocksRead(effect, tuple(unverified))
            case events.ReadBlocks():
                blocks = (read_block(file, n, read_at) for n in effect.numbers)
                return events.BlocksRead(effect, tuple(blocks))
            case events.OpenDownload() | events.WriteBlocks() if self.refusal:
                return events.DownloadFailed(file, self.refusal)
            case events.OpenDownload(is_replica=True) if file in self._evicted:
                return events.DownloadFailed(file, "the file was evicted")
            case events.OpenDownload():
                self.contents.setdefault(file, bytearray(file.stored_bytes))
                return events.DownloadOpened(file, find_missing_chunks(file, read_at))
            case events.WriteBlocks() if file in self.contents:
                for number, block in effect.blocks:
                    offset, length = file.locate(number)
                    self.contents[file][offset : offset + length] = block
                return events.BlocksWritten(file)
            case events.FinishDownload() if file in self.contents:
                self.complete[file] = effect.is_replica or file.uploader == self.key
                return events.DownloadFinished(file)
        return None

    def _read_at(self, file: FileRef, length: int, offset: int) -> bytes:
        return bytes(self.contents.get(file, b"")[offset : offset + length])

    # --- Transfer connections, for which this object is the ``LinkOwner`` -------------

    @property
    def key(self) -> AuthorKey:
        """The node's public identity key."""
        return self._node.key

    @property
    def hostname(self) -> str:
        """The name of the node's host."""
        return self._node.hostname

    def handle(self, event: Event) -> None:
        """Convert a simulated link's event to a transfer event for the node."""
        match event:
            case replication.FrameReceived(number, frame):
                self._node.handle(transfers.TransferFramesReceived(number, [frame]))
            case replication.FramesReceived(received):
                frames = [each.frame for each in received]
                number = received[0].link
                self._node.handle(transfers.TransferFramesReceived(number, frames))
            case replication.LinkOpened():
                opened = transfers.TransferOpened(event.link, event.peer, event.dialed)
                self._node.handle(opened)
            case replication.LinkEnded(number):
                self._node.handle(transfers.TransferEnded(number, event.reason))

    def _send_frame(self, effect: transfers.SendTransferFrame) -> None:
        frames = (effect.frame,) if effect.ack is None else (effect.ack, effect.frame)
        self._links.send(effect.connection, frames)

    def _close(self, effect: transfers.EndTransfer) -> None:
        self._links.close(effect.connection, effect.reason)


def _key_for(size: int) -> bytes:
    """
    Derive a file's encryption key from its size, so that every node knows the key.
    """
    return sha256(size.to_bytes(8)).digest()
