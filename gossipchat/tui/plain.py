"""
The plain mode of the terminal UI, for pipes and screen readers.

Output is only ever appended. On a terminal, the prompt and the text being typed stay on
the last line, and messages are printed above them. On a pipe or with ``TERM=dumb``,
there is no prompt and no escape sequences are written.
"""

from __future__ import annotations

import codecs
import os
import select
import shutil
import sys
import termios
import time
import tty
from collections import deque
from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Any, Self

from gossipchat.client.connection import RECONNECT_INTERVAL, RECONNECT_TIMEOUT, Client
from gossipchat.client.formatting import (
    TAB_WIDTH,
    display_width,
    escape_controls,
    wrap_text,
)
from gossipchat.errors import NodeNotRunningError, NodeStoppedError
from gossipchat.tui.commands import VI_QUIT_COMMANDS, ChatSession
from gossipchat.tui.notices import RECONNECTED, RECONNECTING, notice

ERASE_LINE = "\r\x1b[K"
ESCAPE = "\x1b"
DELETE = "\x7f"
CTRL_D = "\x04"
CTRL_U = "\x15"
CTRL_W = "\x17"

READ_SIZE = 4096

MAX_ESCAPE_LENGTH = 16
"""Number of characters after which an unterminated escape sequence is abandoned."""

MAX_QUEUED_LINES = 1000
"""Number of queued input lines at which reading pauses until the node catches up."""

QUIT_TIMEOUT = 10.0
"""Seconds to wait for pending requests to complete before exiting."""


def run_plain(client: Client, restart_node: Callable[[], None]) -> None:
    """
    Run the plain mode until the user quits or the input ends.

    Args:
        client: The connection to the node.
        restart_node: Called after each failed attempt to reconnect.
    """
    nick = client.hello["nick"]
    node_name = client.hello["name"]
    welcome = f"You are {nick} on {node_name}. Type /help for commands or :q to quit."
    with PlainTerminal() as terminal:
        app = PlainApp(client, terminal)
        terminal.print_lines([notice(welcome)])
        while True:
            try:
                app.run()
                return
            except NodeStoppedError:
                terminal.print_lines([notice(RECONNECTING)])
            if not app.reconnect(restart_node):
                return
            terminal.print_lines([notice(RECONNECTED)])


class PlainApp:
    """The plain mode's event loop, which connects a terminal to a ``ChatSession``."""

    def __init__(self, client: Client, terminal: PlainTerminal) -> None:
        self._client = client
        self._terminal = terminal
        self._session = ChatSession(
            client.send, client.hello, since=client.latest_message_number()
        )
        self._input_queue: deque[str] = deque()
        self._retry_at: float | None = None
        terminal.prompt = self._session.prompt

    def run(self) -> None:
        """
        Run until the user quits or the input ends, then wait for pending requests.

        Raises:
            NodeStoppedError: The connection was lost. Call ``reconnect``, and then call
                this method again.
        """
        while not self._session.quit_requested:
            if self._terminal.at_eof and not self._input_queue:
                break
            self._run_once(timeout=None)

        deadline = time.monotonic() + QUIT_TIMEOUT
        while self._session.pending_count:
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                break
            self._run_once(timeout=remaining)

    def reconnect(self, restart_node: Callable[[], None]) -> bool:
        """
        Wait for the node to restart, queuing any input in the meantime.

        Returns:
            True if the session was resumed, or False if the user quit first.

        Raises:
            NodeNotRunningError: The node did not restart within ``RECONNECT_TIMEOUT``.
        """
        deadline = time.monotonic() + RECONNECT_TIMEOUT
        while not self._is_quit_queued():
            try:
                self._client.reconnect()
            except (NodeNotRunningError, NodeStoppedError):
                if time.monotonic() > deadline:
                    raise
                restart_node()
                self._read_input(self._poll(RECONNECT_INTERVAL, include_node=False))
            else:
                self._session.resume()
                return True
        return False

    def _run_once(self, timeout: float | None) -> None:
        """Wait for input, a response or a retry that is due, and handle it."""
        if self._retry_at is not None:
            until_retry = max(0.0, self._retry_at - time.monotonic())
            timeout = until_retry if timeout is None else min(until_retry, timeout)
        readable = self._poll(timeout)
        if self._client.fileno() in readable:
            self._read_responses()
        self._read_input(readable)
        self._retry_if_due()

        session = self._session
        while self._input_queue and not (
            session.quit_requested or session.pending_count
        ):
            self._print(session.handle_input(self._input_queue.popleft()))
        if self._is_quit_queued():
            session.do_quit()

    def _retry_if_due(self) -> None:
        if self._retry_at is None:
            if self._session.retry_after is not None:
                self._retry_at = time.monotonic() + self._session.retry_after
        elif time.monotonic() >= self._retry_at:
            self._retry_at = None
            self._session.retry()

    def _is_quit_queued(self) -> bool:
        """
        Return whether an interactive user has typed ``:q`` after other queued input.

        The command takes effect immediately, so that the user does not have to wait for
        a long paste to be sent or for the node to restart.
        """
        if not self._terminal.is_interactive or not self._input_queue:
            return False
        return self._input_queue[-1].strip() in VI_QUIT_COMMANDS

    def _read_responses(self) -> None:
        lines = []
        for response in self._client.receive():
            lines += self._session.handle_response(response)
        self._print(lines)

    def _read_input(self, readable: set[int]) -> None:
        if self._terminal.fileno() in readable:
            self._input_queue.extend(self._terminal.read_lines())

    def _print(self, lines: list[str]) -> None:
        self._terminal.prompt = self._session.prompt
        self._terminal.print_lines(lines)

    def _poll(self, timeout: float | None, *, include_node: bool = True) -> set[int]:
        """Wait for the terminal or the node, and return the readable descriptors."""
        poller = select.poll()
        if include_node:
            poller.register(self._client, select.POLLIN)
        if not self._terminal.at_eof and len(self._input_queue) < MAX_QUEUED_LINES:
            poller.register(self._terminal, select.POLLIN)

        if include_node and self._client.has_buffered_responses:
            # These responses have already left the socket, so poll cannot see them.
            return {self._client.fileno()} | {fd for fd, _ in poller.poll(0)}
        timeout_ms = None if timeout is None else timeout * 1000
        return {fd for fd, _ in poller.poll(timeout_ms)}


class PlainTerminal:
    """
    Standard input and output, with line editing if they are a capable terminal.

    Use this as a context manager, which restores the terminal's settings on exit.

    Attributes:
        is_interactive: Whether both standard input and output are terminals.
        prompt: The text to display before the line that is being typed.
        at_eof: Whether the input has ended.
    """

    def __init__(self) -> None:
        self._stdin_fd = sys.stdin.fileno()
        self.is_interactive = os.isatty(self._stdin_fd) and sys.stdout.isatty()
        self.prompt = ""
        self.at_eof = False
        is_dumb = os.environ.get("TERM", "dumb") == "dumb"
        self._uses_editor = self.is_interactive and not is_dumb
        self._editor = LineEditor()
        self._saved_settings: list[Any] | None = None
        self._partial_line = b""

    def __enter__(self) -> Self:
        if self._uses_editor:
            self._saved_settings = termios.tcgetattr(self._stdin_fd)
            # The default, TCSAFLUSH, would discard anything that was typed ahead.
            tty.setcbreak(self._stdin_fd, termios.TCSADRAIN)
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._saved_settings is not None:
            termios.tcsetattr(self._stdin_fd, termios.TCSADRAIN, self._saved_settings)
            self._saved_settings = None
            if exc_type is not BrokenPipeError:
                self._write(ERASE_LINE)

    def fileno(self) -> int:
        """Return the descriptor to poll before calling ``read_lines``."""
        return self._stdin_fd

    def print_lines(self, lines: Iterable[str]) -> None:
        """Print lines above the prompt."""
        if self.is_interactive:
            columns = shutil.get_terminal_size().columns
            lines = [wrap_text(line, columns) for line in lines]
        text = "".join(f"{line}\n" for line in lines)
        if self._uses_editor:
            self._write(ERASE_LINE + text + self._input_line())
        elif text:
            self._write(text)

    def read_lines(self) -> list[str]:
        """Read the available input, update ``at_eof`` and return any complete lines."""
        try:
            data = os.read(self._stdin_fd, READ_SIZE)
        except OSError:
            data = b""  # The terminal has been closed.
        if not self._uses_editor:
            return self._split_lines(data)
        lines = self._editor.feed(data)
        self.at_eof = not data or self._editor.at_eof
        self._write(ERASE_LINE + self._input_line())
        return lines

    def _split_lines(self, data: bytes) -> list[str]:
        if data:
            *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        else:
            self.at_eof = True
            lines = [self._partial_line]
            self._partial_line = b""
        return [line.decode("utf-8", "replace") for line in lines]

    def _input_line(self) -> str:
        """Return the prompt, followed by as much of the typed text as fits."""
        columns = shutil.get_terminal_size().columns - display_width(self.prompt) - 1
        text = escape_controls(self._editor.text.expandtabs(TAB_WIDTH))
        return self.prompt + truncate_left(text, columns)

    def _write(self, text: str) -> None:
        sys.stdout.write(text)
        sys.stdout.flush()


class LineEditor:
    """
    A minimal line editor that assembles keystrokes into lines.

    It supports Backspace, Ctrl-U (erase the line), Ctrl-W (erase a word) and Ctrl-D
    (end of input). Arrow keys and other escape sequences are ignored.

    Attributes:
        text: The line that is being typed.
        at_eof: Whether Ctrl-D has been pressed on an empty line.
    """

    def __init__(self) -> None:
        self.text = ""
        self.at_eof = False
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._escape_sequence = ""

    def feed(self, data: bytes) -> list[str]:
        """Process bytes from the terminal and return the lines that they complete."""
        lines = []
        for key in self._decoder.decode(data):
            if self._escape_sequence or key == ESCAPE:
                self._skip_escape_sequence(key)
            elif key in "\r\n":
                lines.append(self.text)
                self.text = ""
            else:
                self._edit(key)
        return lines

    def _edit(self, key: str) -> None:
        if key in (DELETE, "\b"):
            self.text = self.text[:-1]
        elif key == CTRL_U:
            self.text = ""
        elif key == CTRL_W:
            earlier_words = self.text.rstrip().rpartition(" ")[0]
            self.text = f"{earlier_words} " if earlier_words else ""
        elif key == CTRL_D:
            self.at_eof = self.at_eof or not self.text
        elif key >= " " or key == "\t":  # Tabs are kept for the sake of pasted code.
            self.text += key

    def _skip_escape_sequence(self, key: str) -> None:
        """
        Skip an escape sequence: ESC, an optional [ or O, parameters and a final byte.
        """
        self._escape_sequence += key
        is_introducer = self._escape_sequence[1:] in ("", "[", "O", "[O")
        is_complete = not is_introducer and "@" <= key <= "~"
        if is_complete or len(self._escape_sequence) > MAX_ESCAPE_LENGTH:
            self._escape_sequence = ""


def truncate_left(text: str, columns: int) -> str:
    """Return the longest suffix of the text that fits in the given width."""
    width = 0
    for index in reversed(range(len(text))):
        width += display_width(text[index])
        if width > columns:
            return text[index + 1 :]
    return text
