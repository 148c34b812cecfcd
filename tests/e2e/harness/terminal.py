"""
A person at a terminal: types into a pty and reads what appears there.
"""

import contextlib
import os
import pty
import re
import select
import subprocess
import termios

from tests.e2e.harness import Lab, NodeProcess

ESCAPES = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\x1b[()][A-Z0-9]|[\r\x07]")


class PtyProcess:
    """One program in a terminal of its own."""

    def __init__(self, lab: Lab, *command: str) -> None:
        self._lab = lab
        self._ours, theirs = pty.openpty()
        termios.tcsetwinsize(theirs, (24, 80))
        self.process = lab.spawn(*command, output=theirs, stdin=theirs)
        os.close(theirs)
        self._seen = b""

    def type(self, line: str) -> None:
        """*line* and Enter."""
        os.write(self._ours, line.encode() + b"\r")

    @property
    def text(self) -> str:
        """All that has appeared, without colours and cursor movements."""
        # A pty whose program has ended reads as an error.
        with contextlib.suppress(OSError):
            while select.select([self._ours], [], [], 0)[0]:
                self._seen += os.read(self._ours, 65536)
        return ESCAPES.sub("", self._seen.decode("utf-8", "replace"))

    def wait_for(self, words: str) -> None:
        """Until *words* have appeared."""
        try:
            self._lab.wait_for(lambda: words in self.text, f"the screen has {words!r}")
        except AssertionError as late:
            raise AssertionError(f"{late}; it has:\n{self.text}") from None

    def wait_for_exit(self) -> int:
        """The program's exit status, as soon as there is one."""

        def has_ended() -> bool:
            _ = self.text  # or it would block on a full pty
            return self.process.poll() is not None

        self._lab.wait_for(has_ended, "the program has ended")
        return self.process.returncode

    def close(self) -> None:
        os.close(self._ours)


class Tmux:
    """`gossipchat chat` with *node*, on a screen of *size*."""

    def __init__(self, lab: Lab, node: NodeProcess, size: tuple[int, int]) -> None:
        self._lab = lab
        self._tmux = ("tmux", "-S", str(lab.home / "tmux"), "-f", "/dev/null")
        columns, rows = map(str, size)
        chat = f"gossipchat chat --data {node.data_dir}; echo left with $?; read wait"
        screen = ("new-session", "-d", "-x", columns, "-y", rows)
        environment = {**lab.environment(), "TERM": "xterm-256color"}
        self._run(*screen, "sh", "-c", chat, environment=environment)

    def _run(self, *words: str, environment: dict[str, str] | None = None) -> str:
        command = [*self._tmux, *words]
        ran = subprocess.run(
            command, capture_output=True, text=True, env=environment, check=True
        )
        return ran.stdout

    def type(self, text: str) -> None:
        """*text* and Enter."""
        self._run("send-keys", "-l", text)
        self.press("Enter")

    def press(self, *keys: str) -> None:
        """*keys*, as tmux calls them."""
        self._run("send-keys", *keys)

    def paste(self, text: str) -> None:
        """As with the mouse."""
        self._run("set-buffer", text)
        self._run("paste-buffer", "-p")

    @property
    def shell_pid(self) -> int:
        """The process whose child the terminal is."""
        return int(self._run("display-message", "-p", "#{pane_pid}"))

    @property
    def rows(self) -> list[str]:
        """What is seen."""
        return self._run("capture-pane", "-p").split("\n")[:-1]

    def wait_for(self, words: str) -> None:
        """Until *words* are seen."""
        self._lab.wait_for(
            lambda: any(words in row for row in self.rows), f"the screen has {words!r}"
        )

    def close(self) -> None:
        self._run("kill-server")
