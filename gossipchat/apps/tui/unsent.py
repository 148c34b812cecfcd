"""
Show the user their unsent text when the UI exits.

If the terminal is already gone, because its window was closed or an SSH connection
dropped, the text is kept in the data directory until the UI is next started.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from gossipchat.base.system.files import open_private
from gossipchat.client.formatting.text import escape_controls
from gossipchat.client.terminal import write_line
from gossipchat.server.data_files import UNSENT_FILE


class UnsentText:
    """Reports unsent text when the UI exits, or saves it in the data directory."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / UNSENT_FILE

    def report_after(
        self, run_ui: Callable[[], None], describe: Callable[[], Sequence[str]]
    ) -> None:
        """Run the UI and, however it ends, report the notices from ``describe``."""
        was_hung_up = True
        try:
            try:
                run_ui()
            finally:
                # A closed terminal can end the input first and send the signal a moment
                # later. That raises only once, so it cannot interrupt the outer clause.
                was_hung_up = _ignore_hangups()
        finally:
            self._report(describe(), was_hung_up=was_hung_up)

    def _report(self, lines: Sequence[str], *, was_hung_up: bool) -> None:
        """Print notices, and save them if the user may not get to see them."""
        is_unseen = was_hung_up  # A terminal may accept output while it is closing.
        try:
            for line in lines:
                write_line(sys.stdout, line)
        except OSError:
            is_unseen = True
        if lines and is_unseen:
            with open(self._path, "a", encoding="utf-8", opener=open_private) as file:
                file.writelines(f"{line}\n" for line in lines)

    def take_saved(self) -> list[str]:
        """Return the notices that earlier sessions saved, and delete them."""
        lines = []
        with suppress(OSError):
            lines = self._path.read_text("utf-8", "replace").splitlines()
            self._path.unlink()
        return [escape_controls(line) for line in lines]


def _ignore_hangups() -> bool:
    """Ignore SIGHUP, and return whether its handler or ``nohup`` had done so before."""
    if sys.platform == "win32":
        return False
    return signal.signal(signal.SIGHUP, signal.SIG_IGN) is signal.SIG_IGN
