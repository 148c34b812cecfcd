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
from typing import IO, Annotated, cast

import msgspec
from msgspec import Meta, Struct

from gossipchat.base.errors import RefusedError
from gossipchat.chat.files.reference import CHUNK_BYTES, MAX_FILE_BYTES
from gossipchat.chat.model.attachments import MAX_IMAGE_PIXELS, MAX_THUMBNAIL_BYTES

MAX_IMAGE_BYTES = 128 << 20
"""Size of the largest image that fits in the child process's memory."""

MIN_PILLOW_VERSION = 13
"""Older releases have vulnerabilities in their decoders. The library reads no images,
so installing gossipchat does not require this release."""

_ENDED_EARLY = "the process that reads it has crashed or timed out"

_MAX_REPORT_BYTES = 1024
_Dimension = Annotated[int, Meta(ge=0, le=MAX_IMAGE_PIXELS)]


class ImageReport(Struct, frozen=True, kw_only=True):
    """The line of JSON that precedes each file in the child process's output."""

    size: Annotated[int, Meta(ge=0, le=MAX_FILE_BYTES)]
    """The size of the file, or 0 if it could not be made."""
    width: _Dimension = 0
    height: _Dimension = 0
    is_damaged: bool = False


class ImageProcessError(RefusedError):
    """The child process could not be started, or has ended early."""


class ImageProcess:
    """
    A child process that strips an image's metadata, and then makes its thumbnail.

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

    def start(self, pieces: Iterable[bytes], size: int) -> None:
        """Start the child and pass it the image, or raise ``ImageProcessError``."""
        if size > MAX_IMAGE_BYTES:
            raise ImageProcessError(f"it is larger than {MAX_IMAGE_BYTES >> 20} MiB")
        _check_pillow_version()
        try:
            child = subprocess.Popen(  # noqa: S603
                self._command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
            )
        except OSError as exc:
            raise ImageProcessError(
                f"no process can be started ({exc.strerror})"
            ) from exc
        self._child = child
        # The child may have exited, for which the error depends on the system.
        with suppress(OSError), cast(IO[bytes], child.stdin) as pipe:
            pipe.writelines(pieces)

    def read_report(self) -> ImageReport:
        """Wait for the child's next file, or raise ``ImageProcessError``."""
        line = self._output.readline(_MAX_REPORT_BYTES)
        try:
            return msgspec.json.decode(line, type=ImageReport)
        except msgspec.DecodeError:
            raise ImageProcessError(_ENDED_EARLY) from None

    def copy(self, size: int, write: Callable[[bytes], None]) -> None:
        """Pass the next ``size`` bytes of the child's output to a function."""
        while size:
            piece = self._output.read(min(size, CHUNK_BYTES))
            if not piece:
                raise ImageProcessError(_ENDED_EARLY)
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


def _check_pillow_version() -> None:
    # The import is slow, and many nodes never process an image.
    from importlib.metadata import version

    installed = version("Pillow")
    if int(installed.partition(".")[0]) < MIN_PILLOW_VERSION:
        raise ImageProcessError(
            f"Pillow {installed} cannot read images safely"
            " (run `pip install -U Pillow`)"
        )
