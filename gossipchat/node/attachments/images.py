"""
Run ``image_worker`` on an uploaded image. The methods block, so use a thread.

The image travels through pipes in pieces. Its plaintext therefore never reaches the
disk, and the node's memory does not depend on its size.
"""

import subprocess
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import IO, Annotated, Literal, cast

import msgspec
from msgspec import Meta, Struct

from gossipchat.chat.model.attachments import MAX_IMAGE_PIXELS, MAX_THUMBNAIL_BYTES
from gossipchat.errors import RefusedError
from gossipchat.files.reference import CHUNK_BYTES, MAX_FILE_BYTES
from gossipchat.system.platforms import TIMEOUT_STATUS

MAX_IMAGE_BYTES = 128 << 20
"""Size of the largest image that is decoded."""

SEND_ORIGINAL_HINT = "to send it unchanged, with any metadata, send it as the original"

_MAX_REPORT_BYTES = 1024
_Dimension = Annotated[int, Meta(ge=0, le=MAX_IMAGE_PIXELS)]


class ImageReport(Struct, frozen=True, kw_only=True):
    """
    The result of decoding an image in the child process: its sizes, or an error.

    The child writes it as JSON on the first line of its output.
    """

    error: Literal["bomb", "corrupt", None] = None
    width: _Dimension = 0
    height: _Dimension = 0
    thumbnail_bytes: Annotated[int, Meta(ge=0, le=MAX_THUMBNAIL_BYTES)] = 0
    image_bytes: Annotated[int, Meta(ge=0, le=MAX_FILE_BYTES)] = 0
    """The size of the image without its metadata, or 0 if that was not requested."""


class UnreadableImageError(RefusedError):
    """An image could not be decoded, but could still be sent as an ordinary file."""


class ImageProcess:
    """
    A child process that makes an image's thumbnail and strips its metadata.

    Always call ``close`` afterward.

    Args:
        media_type: One of ``IMAGE_TYPES``.
        is_original: Whether the user sends the image unchanged, in which case the
            process only makes the thumbnail.
    """

    def __init__(self, media_type: str, *, is_original: bool) -> None:
        self._command = [
            sys.executable,
            "-P",  # Modules next to the script must not shadow the standard library.
            str(Path(__file__).with_name("image_worker.py")),
            media_type.removeprefix("image/").upper(),
            str(MAX_IMAGE_PIXELS),
            str(MAX_THUMBNAIL_BYTES),
            "original" if is_original else "strip",
        ]
        self._child: subprocess.Popen[bytes] | None = None

    def decode(self, pieces: Iterable[bytes]) -> ImageReport:
        """
        Start the child, pass it the image, and wait for its report.

        Raises:
            RefusedError: The image is a decompression bomb.
            UnreadableImageError: The image is corrupt, or the child has failed.
        """
        try:
            child = subprocess.Popen(  # noqa: S603
                self._command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
            )
        except OSError as exc:
            raise _unreadable(f"cannot start the decoder ({exc.strerror})") from exc
        self._child = child
        # The child may have exited, for which the error depends on the system.
        with suppress(OSError), cast(IO[bytes], child.stdin) as pipe:
            pipe.writelines(pieces)
        line = self._output.readline(_MAX_REPORT_BYTES)
        try:
            report = msgspec.json.decode(line, type=ImageReport)
        except msgspec.DecodeError:
            raise self._failure() from None
        if report.error == "bomb":
            raise RefusedError(
                "the image is too large to display safely (the limit is"
                f" {MAX_IMAGE_PIXELS // 10**6} megapixels, and less for each frame of"
                " a long animation); scale it down, or put it in a zip archive"
            )
        if report.error is not None:
            raise _unreadable("it is corrupt or incomplete")
        return report

    def copy(self, size: int, write: Callable[[bytes], None]) -> None:
        """Pass the next ``size`` bytes of the child's output to a function."""
        while size:
            piece = self._output.read(min(size, CHUNK_BYTES))
            if not piece:
                raise self._failure()
            write(piece)
            size -= len(piece)

    def kill(self) -> None:
        """Kill the child process without blocking, so that blocked calls return."""
        if self._child is not None:
            self._child.kill()

    def close(self) -> None:
        """Kill the child process, wait for it to exit, and close its output pipe."""
        if self._child is not None:
            self._child.kill()
            self._child.wait()
            self._output.close()

    @property
    def _output(self) -> IO[bytes]:
        return cast(IO[bytes], cast(subprocess.Popen[bytes], self._child).stdout)

    def _failure(self) -> UnreadableImageError:
        self.close()
        if self._child is not None and self._child.returncode == TIMEOUT_STATUS:
            return _unreadable("decoding it takes too long")
        return _unreadable("the decoder has crashed, or Pillow is not installed")


def _unreadable(reason: str) -> UnreadableImageError:
    return UnreadableImageError(
        f"cannot read the image: {reason}; {SEND_ORIGINAL_HINT}"
    )
