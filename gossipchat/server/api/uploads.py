"""Pass the content of an upload from a client's connection to the node's disk."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from enum import Enum, auto
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import PersonId
from gossipchat.chat.node.services.attachments.uploads import Upload

WRITE_BYTES = 512 * 1024
"""Size of each write. One is in progress while the next is being received, so an upload
holds about twice this much memory."""

UploadRegistry = dict[str, "IncomingFile"]
"""A frontend's unfinished uploads by ID. They are shared between connections because a
browser starts an upload on its WebSocket and sends the content over HTTP."""


class _Phase(Enum):
    """The progress of an upload. It can fail in any phase."""

    ANNOUNCED = auto()
    """The client has given the size, and has not started to send the content."""
    RECEIVING = auto()
    """Content is arriving, and no write is in progress."""
    WRITING = auto()
    """A write is in progress, and further content is buffered. Alternates with
    ``RECEIVING``."""
    COMPLETE = auto()
    """All content has been written."""
    FAILED = auto()
    """The upload was canceled or a write failed. Further content is discarded."""


class IncomingFile:
    """
    An upload that a client has started, and whose message has not been sent yet.

    Args:
        upload: The node's side of the upload.
        size: The size that the client has announced.
        person: The uploader.

    Attributes:
        id: The secret with which the client refers to the upload.
        remaining_bytes: The amount of content that the client has yet to send.
    """

    def __init__(self, upload: Upload, size: int, person: PersonId) -> None:
        self.id = secrets.token_urlsafe(16)
        self.upload = upload
        self.person = person
        self.remaining_bytes = size
        self._phase = _Phase.ANNOUNCED
        self._pieces: list[bytes] = []
        self._buffered_bytes = 0
        self._written: Deferred[None] = Deferred()
        self._failure: Failure | None = None
        self._set_paused: Callable[[bool], None] = lambda _: None

    def start(self, set_paused: Callable[[bool], None]) -> Deferred[None]:
        """
        Begin receiving the file's content, which the caller then passes to ``feed``.

        Args:
            set_paused: Called with True while the disk is behind, and with False once
                it has caught up. The connection must not read in between.

        Returns:
            A Deferred that fires when all content is written, or fails if that cannot
            happen any more.

        Raises:
            RefusedError: The client has already started to send the content.
        """
        if self._phase is not _Phase.ANNOUNCED:
            raise RefusedError("the content of this upload has already been sent")
        if self.remaining_bytes:
            self._phase = _Phase.RECEIVING
            self._set_paused = set_paused
        else:
            self._complete()
        return self._written

    def feed(self, data: bytes) -> bytes:
        """
        Consume received bytes as file content, and return any that follow the file.
        """
        piece = data[: self.remaining_bytes]
        self.remaining_bytes -= len(piece)
        if self._is_in_progress:
            self._pieces.append(piece)
            self._buffered_bytes += len(piece)
            self._write_if_due()
        return data[len(piece) :]

    def require_complete(self) -> None:
        """Raise an error if the upload has failed or its content is incomplete."""
        if self._failure is not None:
            self._failure.raiseException()
        if self.remaining_bytes or self._is_in_progress:
            raise UsageError("the file has not been uploaded completely")

    def abort(self, reason: str = "the upload was canceled") -> None:
        """
        Cancel the upload and delete its data, unless the file was already posted.

        Calling this more than once is harmless.
        """
        self._fail(Failure(RefusedError(reason)))

    @property
    def _is_in_progress(self) -> bool:
        return self._phase in (_Phase.RECEIVING, _Phase.WRITING)

    def _write_if_due(self) -> None:
        is_due = self._buffered_bytes >= WRITE_BYTES or not self.remaining_bytes
        if is_due and self._phase is _Phase.WRITING:
            self._set_paused(True)
        elif is_due:
            # Concatenating many tiny pieces one at a time would take quadratic time.
            data = b"".join(self._pieces)
            self._pieces.clear()
            self._buffered_bytes = 0
            self._phase = _Phase.WRITING
            self._set_paused(not self.remaining_bytes)
            self.upload.write(data).addCallbacks(self._handle_written, self._fail)

    def _handle_written(self, _: Any) -> None:
        if self._phase is _Phase.FAILED:
            return
        if self.remaining_bytes or self._pieces:
            self._phase = _Phase.RECEIVING
            self._write_if_due()
        else:
            self._complete()
            self._set_paused(False)

    def _complete(self) -> None:
        self._phase = _Phase.COMPLETE
        self._written.callback(None)

    def _fail(self, failure: Failure) -> None:
        was_in_progress = self._is_in_progress
        self._phase = _Phase.FAILED
        self._failure = self._failure or failure
        self._pieces.clear()
        self.upload.abort()
        if was_in_progress:
            self._written.errback(failure)
