"""
Show the user their unsent text when the UI exits.

If the terminal is already gone, because its window was closed or an SSH connection
dropped, the text is kept in the data directory until the UI is next started.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from gossipchat.base.system.data_files import UNSENT_FILE
from gossipchat.base.system.platforms import open_private
from gossipchat.client.formatting import escape_controls
from gossipchat.client.terminal import write_line


class UnsentText:
    """Reports unsent text when the UI exits, or saves it in the data directory."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / UNSENT_FILE

    def report(self, lines: Sequence[str]) -> None:
        """Print notices, or save them if they cannot be printed."""
        # A closed terminal can end the input first and send the signal a moment later.
        if sys.platform != "win32":
            signal.signal(signal.SIGHUP, signal.SIG_IGN)
        try:
            for line in lines:
                write_line(sys.stdout, line)
        except OSError:
            with open(self._path, "a", encoding="utf-8", opener=open_private) as file:
                file.writelines(f"{line}\n" for line in lines)

    def take_saved(self) -> list[str]:
        """Return the notices that earlier sessions saved, and delete them."""
        lines = []
        with suppress(OSError):
            lines = self._path.read_text("utf-8", "replace").splitlines()
            self._path.unlink()
        return [escape_controls(line) for line in lines]
