"""
The plain mode of the terminal UI, for pipes and screen readers.

Output is only ever appended. On a terminal, the prompt and the text being typed stay on
the last line, and messages are printed above them. On a pipe or with ``TERM=dumb``,
there is no prompt and no escape sequences are written.
"""

from __future__ import annotations

import codecs
import os
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import NamedTuple, Self

from gossipchat.api.lookalikes import VI_QUIT_COMMANDS
from gossipchat.apps.tui.code_lines import CodeJoiner
from gossipchat.apps.tui.notices import notice
from gossipchat.apps.tui.outbox import now_ms
from gossipchat.apps.tui.plain_session import PlainSession
from gossipchat.apps.tui.session import (
    COMMAND_TIMEOUT,
    NEWLINE_SYMBOL,
    QUIT_COMMANDS,
    ChatSession,
)
from gossipchat.apps.tui.transfers import TRANSFER_POLL_INTERVAL
from gossipchat.apps.tui.unsent import UnsentText
from gossipchat.base.errors import NodeNotRunningError, NodeStoppedError, RefusedError
from gossipchat.base.system.streams import (
    SelectableInput,
    single_key_input,
    wait_for_io,
)
from gossipchat.base.system.text_input import LineDecoder
from gossipchat.chat.model.typed_code import open_fence
from gossipchat.client.connection import (
    PING_INTERVAL,
    RECONNECT_INTERVAL,
    RECONNECT_TIMEOUT,
    Client,
)
from gossipchat.client.formatting.messages import TAB_WIDTH
from gossipchat.client.formatting.text import display_width, escape_controls
from gossipchat.client.terminal import (
    fit_to_terminal,
    is_dumb_terminal,
    terminal_size,
    without_autowrap,
)

ERASE_LINE = "\r\x1b[K"
ENABLE_BRACKETED_PASTE = "\x1b[?2004h"
DISABLE_BRACKETED_PASTE = "\x1b[?2004l"
BEGIN_PASTE = "\x1b[200~"
END_PASTE = "\x1b[201~"
ESCAPE = "\x1b"
DELETE = "\x7f"
CTRL_D = "\x04"
CTRL_U = "\x15"
CTRL_W = "\x17"

HISTORY_STEPS = {"\x1b[A": -1, "\x1bOA": -1, "\x1b[B": 1, "\x1bOB": 1}
"""The escape sequences of Up and Down, with their directions in the input history."""

TRANSFER_COMMANDS = ("/upload", "/download")

MAX_REFUSALS = 2
"""Number of refused input lines at which the remaining queued lines are no longer sent.
After a failed ``/join``, the node refuses one message, but it would post the next in
the wrong conversation."""

READ_SIZE = 4096

MAX_ESCAPE_LENGTH = 16
"""Number of characters after which an unterminated escape sequence is abandoned."""

MAX_QUEUED_LINES = 1000
"""Number of queued input lines at which reading pauses until the node catches up."""

QUIT_TIMEOUT = 10.0
"""Seconds to wait for pending requests to complete before exiting."""


def run_plain(
    client: Client, restart_node: Callable[[], None], unsent: UnsentText
) -> None:
    """
    Run the plain mode until the user quits or the input ends.

    Args:
        client: The connection to the node.
        restart_node: Called after each failed attempt to reconnect.
        unsent: Receives the text that has not been sent when the UI exits.
    """
    nick = client.hello.nick
    node_name = client.hello.name
    welcome = f"You are {nick} on {node_name}. Type /help for commands or :q to quit."
    terminal = PlainTerminal()
    app = PlainApp(client, terminal)

    def run_ui() -> None:
        with terminal:
            saved = unsent.take_saved() if terminal.is_interactive else []
            terminal.print_lines([notice(welcome), *saved])
            _run_with_reconnects(app, restart_node)

    unsent.report_after(run_ui, app.abandon)


def _run_with_reconnects(app: PlainApp, restart_node: Callable[[], None]) -> None:
    while True:
        try:
            app.run()
            return
        except NodeStoppedError:
            if not app.reconnect(restart_node):
                return


class _QueuedLine(NamedTuple):
    text: str
    written_ms: int | None
    """None for a script's line, which counts as written when its turn comes."""
    problem: str | None


class PlainApp:
    """
    The plain mode's event loop, which connects a terminal to a session.

    On a capable terminal, keys go to a ``LineEditor``. Otherwise the input arrives as
    complete lines, which are queued so that each command finishes before the next line
    is handled.
    """

    def __init__(self, client: Client, terminal: PlainTerminal) -> None:
        self._client = client
        self._terminal = terminal
        self._session = PlainSession(
            client.send_dated, since=client.latest_message_number()
        )
        self._session.transfers.connect = client.connect_again
        self._session.start()
        self._editor = LineEditor(self._session) if terminal.can_edit else None
        self._input_queue: deque[_QueuedLine] = deque()
        self._lines = LineDecoder()
        self._code = CodeJoiner()
        self._at_eof = False
        self._retry_at: float | None = None
        self._ping_at = time.monotonic() + PING_INTERVAL
        terminal.prompt = self._session.prompt

    def abandon(self) -> list[str]:
        """Cancel any transfers, and list them and the text that has not been sent."""
        canceled = self._session.transfers.cancel_all()
        unclosed = [notice(f"Unsent: {block.text}") for block in self._code.flush()]
        unsent = self._session.describe_unsent() + self._discard_queue() + unclosed
        return canceled + unsent

    def run(self) -> None:
        """
        Run until the user quits or the input ends, then wait for pending requests.

        Raises:
            NodeStoppedError: The connection was lost. Call ``reconnect``, and then call
                this method again.
            RefusedError: The node refused scripted input, so the script must stop.
        """
        while not self._session.quit_requested:
            if self._at_eof and not self._has_unfinished_input:
                break
            self._run_once(timeout=None)

        deadline = time.monotonic() + QUIT_TIMEOUT
        while self._session.pending_count:
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                break
            self._run_once(timeout=remaining)

    @property
    def _has_unfinished_input(self) -> bool:
        session = self._session
        if self._input_queue or session.typeahead or session.transfers.is_active:
            return True
        # The last line of a script may be about to start a transfer.
        return any(
            each.text.startswith(TRANSFER_COMMANDS) for each in session.outbox.queue
        )

    def reconnect(self, restart_node: Callable[[], None]) -> bool:
        """
        Wait for the node to restart, queuing any input in the meantime.

        Returns:
            True if the session was resumed, or False if the user quit first.

        Raises:
            NodeNotRunningError: The node did not restart within ``RECONNECT_TIMEOUT``.
        """
        deadline = time.monotonic() + RECONNECT_TIMEOUT
        self._session.handle_disconnect()
        self._refresh()
        while not (self._session.quit_requested or self._is_quit_queued()):
            try:
                self._client.reconnect()
            except (NodeNotRunningError, NodeStoppedError):
                if time.monotonic() > deadline:
                    raise
                restart_node()
                self._read_input(self._poll(RECONNECT_INTERVAL, include_node=False))
            else:
                self._session.resume(self._client.hello)
                self._refresh()
                return True
        return False

    def _run_once(self, timeout: float | None) -> None:
        """Wait for input, a response or a retry that is due, and handle it."""
        if self._retry_at is not None:
            until_retry = max(0.0, self._retry_at - time.monotonic())
            timeout = until_retry if timeout is None else min(until_retry, timeout)
        if self._session.typeahead:
            timeout = min(timeout or COMMAND_TIMEOUT, COMMAND_TIMEOUT)
        elif self._session.transfers.is_active:
            timeout = TRANSFER_POLL_INTERVAL
        readable = self._poll(PING_INTERVAL if timeout is None else timeout)
        self._session.poll_transfers()
        if not readable and self._session.typeahead:
            self._session.stop_waiting()
        if self._client.fileno() in readable:
            self._read_responses()
        self._read_input(readable)
        self._ping_if_due()
        self._retry_if_due()
        self._handle_queued_lines()
        self._refresh()

    def _handle_queued_lines(self) -> None:
        session = self._session
        if self._editor is not None:
            return
        while not (session.quit_requested or session.pending_count):
            if session.refusal_count >= MAX_REFUSALS:
                self._stop_typeahead()
            # A script's next line may depend on the transfer, or quit and cancel it.
            is_waiting = session.transfers.is_active and not self._terminal.has_keyboard
            if is_waiting or not self._input_queue:
                break
            line = self._input_queue.popleft()
            if line.problem is None:
                session.handle_input(line.text, written_ms=line.written_ms)
            else:
                self._refuse_unreadable(line)
        if self._is_quit_queued():
            session.quit_requested = True

    def _refuse_unreadable(self, line: _QueuedLine) -> None:
        self._session.show(notice(f"Unsent: {line.text}"))
        if not self._terminal.has_keyboard:
            self._refresh()
            raise RefusedError(f"a line was not sent: {line.problem}")
        self._session.show(notice(f"That line was not sent: {line.problem}"))
        self._stop_typeahead()

    def _stop_typeahead(self) -> None:
        """
        Discard the lines that were queued behind a failed command.

        They may have been meant for another room.
        """
        if self._input_queue and self._input_queue[0].text.strip() in QUIT_COMMANDS:
            return
        if self._terminal.has_keyboard:
            # The terminal delivers one line per read, so more may be waiting.
            while not self._at_eof and (readable := self._poll(0, include_node=False)):
                self._read_input(readable)
            # The user will have seen the error before they type anything else.
            self._session.refusal_count = 0
            if self._is_quit_queued():
                self._session.quit_requested = True
            for line in self._discard_queue():
                self._session.show(line)
        else:
            self._refresh()
            raise RefusedError(
                "the remaining input was not sent, because it may have been meant for"
                " another room; correct the command that failed"
            )

    def _discard_queue(self) -> list[str]:
        """Empty the input queue, and return a notice for each line that it held."""
        lines = [
            line.text
            for line in self._input_queue
            if line.text.strip() not in QUIT_COMMANDS
        ]
        self._input_queue.clear()
        return [notice(f"Unsent: {line}") for line in lines]

    def _ping_if_due(self) -> None:
        if time.monotonic() >= self._ping_at:
            self._ping_at = time.monotonic() + PING_INTERVAL
            self._session.set_responding(self._client.ping())

    def _retry_if_due(self) -> None:
        if self._retry_at is None:
            if self._session.outbox.retry_after is not None:
                self._retry_at = time.monotonic() + self._session.outbox.retry_after
        elif time.monotonic() >= self._retry_at:
            self._retry_at = None
            self._session.outbox.retry()

    def _is_quit_queued(self) -> bool:
        """
        Return whether an interactive user has typed ``:q`` after other queued input.

        The command takes effect immediately, so that the user does not have to wait for
        a long paste to be sent or for the node to restart.
        """
        if not self._terminal.is_interactive or not self._input_queue:
            return False
        return self._input_queue[-1].text.strip() in VI_QUIT_COMMANDS

    def _read_responses(self) -> None:
        for response in self._client.receive():
            self._session.set_responding(True)
            self._session.handle_response(response)

    def _read_input(self, readable: set[int]) -> None:
        if self._terminal.fileno() not in readable:
            return
        data = self._terminal.read()
        self._at_eof = not data
        if data and self._terminal.is_interactive:
            self._session.handle_key_press(*terminal_size(sys.stdout))
        if self._editor is not None:
            self._editor.feed(data)
            self._refresh()
            return
        written_ms = now_ms() if self._terminal.has_keyboard else None
        inputs = self._code.feed(self._lines.feed(data))
        if self._at_eof:
            inputs += self._code.flush()
        self._input_queue.extend(
            _QueuedLine(line.text, written_ms, line.problem) for line in inputs
        )

    def _refresh(self) -> None:
        """Apply any keys that were waiting, and print the session's output."""
        if self._editor is not None:
            self._editor.apply_typeahead()
            self._at_eof = self._at_eof or self._editor.at_eof
        self._terminal.prompt = self._session.prompt
        self._terminal.input_text = self._session.draft.text
        self._terminal.print_lines(self._session.take_output())

    def _poll(self, timeout: float | None, *, include_node: bool = True) -> set[int]:
        """Wait for the terminal or the node, and return the readable descriptors."""
        readers = [self._client.fileno()] if include_node else []
        if not self._at_eof and len(self._input_queue) < MAX_QUEUED_LINES:
            readers.append(self._terminal.fileno())

        if include_node and self._client.has_buffered_responses:
            # These responses have already left the socket, so polling cannot see them.
            readable, _ = wait_for_io(readers, timeout=0)
            return {self._client.fileno()} | readable
        readable, _ = wait_for_io(readers, timeout=timeout)
        return readable


class PlainTerminal:
    """
    Standard input and output, with an input line if they are a capable terminal.

    Use this as a context manager, which restores the terminal's settings on exit.

    Attributes:
        has_keyboard: Whether standard input is a terminal.
        is_interactive: Whether both standard input and output are terminals.
        can_edit: Whether the terminal sends single keys and can redraw the input line.
        prompt: The text to display before the line that is being typed.
        input_text: The line that is being typed.
    """

    def __init__(self) -> None:
        self._stdin_fd = sys.stdin.fileno()
        self.has_keyboard = os.isatty(self._stdin_fd)
        self.is_interactive = self.has_keyboard and sys.stdout.isatty()
        self.can_edit = self.is_interactive and not is_dumb_terminal()
        self.prompt = ""
        self.input_text = ""
        self._input = SelectableInput(self._stdin_fd)
        self._saved_settings = ExitStack()

    def __enter__(self) -> Self:
        if self.can_edit:
            self._saved_settings.enter_context(single_key_input(self._stdin_fd))
            self._write(ENABLE_BRACKETED_PASTE)
        return self

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        self._saved_settings.close()
        if self.can_edit and exc_type is not BrokenPipeError:
            self._write(ERASE_LINE + DISABLE_BRACKETED_PASTE)

    def fileno(self) -> int:
        """Return the descriptor to poll before calling ``read``."""
        return self._input.fileno()

    def print_lines(self, lines: Iterable[str]) -> None:
        """Print lines above the prompt."""
        text = "".join(f"{fit_to_terminal(sys.stdout, line)}\n" for line in lines)
        if self.can_edit:
            self._write(ERASE_LINE + text + self._input_line())
        elif text:
            self._write(text)

    def read(self) -> bytes:
        """Read the available input. The result is empty at the end of the input."""
        try:
            return self._input.read(READ_SIZE)
        except OSError:
            return b""  # The terminal has been closed.

    def _input_line(self) -> str:
        """Return the prompt, followed by as much of the typed text as fits."""
        columns = terminal_size(sys.stdout)[0] - display_width(self.prompt) - 1
        text = self.input_text.replace("\n", NEWLINE_SYMBOL).expandtabs(TAB_WIDTH)
        visible_text = truncate_left(escape_controls(text), columns)
        return without_autowrap(self.prompt + visible_text)

    def _write(self, text: str) -> None:
        sys.stdout.write(text)
        sys.stdout.flush()


class LineEditor:
    """
    A minimal line editor that applies keystrokes to a session's current draft.

    It supports Enter, Backspace, Ctrl-U (erase the line), Ctrl-W (erase a word), Ctrl-D
    (end of input), Up, Down and bracketed paste. Other escape sequences are ignored.

    Attributes:
        at_eof: Whether Ctrl-D has been pressed on an empty line.
    """

    def __init__(self, session: ChatSession) -> None:
        self._session = session
        session.has_input_history = True
        self.at_eof = False
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._escape_sequence = ""
        self._pasted: list[str] | None = None
        """The characters of the paste that is in progress, if there is one."""

    def feed(self, data: bytes) -> None:
        """Process bytes from the terminal."""
        keys = map(self._decode_key, self._decoder.decode(data))
        self._session.typeahead.extend(key for key in keys if key is not None)
        self.apply_typeahead()

    def apply_typeahead(self) -> None:
        """Apply the buffered keys, stopping after any key that submits a command."""
        session = self._session
        while session.typeahead and session.awaited is None:
            key = session.typeahead.popleft()
            if self._pasted is not None:
                self._paste(key, self._pasted)
            elif key in ("\r", "\n") and open_fence(session.draft.text):
                session.draft.text += "\n"
            elif key in ("\r", "\n") and not session.quit_requested:
                session.submit_draft()
            else:
                self._edit(key)

    def _edit(self, key: str) -> None:
        draft = self._session.draft
        if key == BEGIN_PASTE:
            self._pasted = []
        elif key in HISTORY_STEPS:
            draft.recall(HISTORY_STEPS[key])
        elif key in (DELETE, "\b"):
            draft.text = draft.text[:-1]
        elif key == CTRL_U:
            draft.text = ""
        elif key == CTRL_W:
            earlier_words = draft.text.rstrip().rpartition(" ")[0]
            draft.text = f"{earlier_words} " if earlier_words else ""
        elif key == CTRL_D:
            self.at_eof = self.at_eof or not draft.text
        elif _is_text(key):
            draft.text += key

    def _paste(self, key: str, pasted: list[str]) -> None:
        """Collect a paste. Nothing is sent until the user presses Enter."""
        if key == END_PASTE:
            self._session.draft.text += "".join(pasted)
            self._pasted = None
        elif key in ("\r", "\n"):
            pasted.append("\n")
        elif _is_text(key):
            pasted.append(key)

    def _decode_key(self, character: str) -> str | None:
        """
        Decode one input character, and return the key if it is now complete.

        Return None in the middle of an escape sequence. A sequence is either ESC and a
        letter, or ``ESC [`` or ``ESC O`` followed by parameters and a final byte.
        """
        if character == ESCAPE:
            self._escape_sequence = ESCAPE
            return None
        sequence = self._escape_sequence + character
        self._escape_sequence = ""
        if not sequence.startswith(ESCAPE):
            return character
        if len(sequence) == 2 and not (character.isalpha() or character == "["):
            # Esc was pressed on its own. Dropping the next key could turn a command
            # into a message.
            return character

        is_introducer = sequence[1:] in ("[", "O", "[O")
        is_complete = not is_introducer and character >= "@"
        if is_complete or len(sequence) > MAX_ESCAPE_LENGTH:
            return sequence
        self._escape_sequence = sequence
        return None


def truncate_left(text: str, columns: int) -> str:
    """Return the longest suffix of the text that fits in the given width."""
    width = 0
    for index in reversed(range(len(text))):
        width += display_width(text[index])
        if width > columns:
            return text[index + 1 :]
    return text


def _is_text(key: str) -> bool:
    """Return whether a keystroke is text. Tab counts, so that code can be pasted."""
    return len(key) == 1 and key != DELETE and (key >= " " or key == "\t")
