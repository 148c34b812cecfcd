"""
The chat line by line, for pipes and screen readers (``gossipchat chat --plain``).

On a terminal what is being typed stays in the last row, and what comes goes above
it. Elsewhere (a pipe, ``TERM=dumb``) lines are just written and read.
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
from typing import Self

from gossipchat.client.connection import RECONNECT_INTERVAL, RECONNECT_TIMEOUT, Client
from gossipchat.client.formatting import (
    TAB_WIDTH,
    display_width,
    escape_controls,
    wrap_text,
)
from gossipchat.errors import NodeNotRunningError, NodeStoppedError
from gossipchat.tui.commands import LEAVING, Talk

ERASE_ROW = "\r\x1b[K"
PIECE_BYTES = 4096

MAX_ESCAPE = 16
"""Characters; what goes on for longer is no escape sequence."""

MAX_TYPED = 1000
"""Lines that were typed, pasted or piped faster than the node takes them wait here;
behind them no more are read."""

LAST_ANSWERS_WITHIN = 10.0
"""Seconds that leaving waits for what was typed to be said."""


class Screen:
    """Standard input and output. A context: a terminal is restored at its end."""

    def __init__(self) -> None:
        self._keyboard = sys.stdin.fileno()
        self.is_terminal = os.isatty(self._keyboard) and sys.stdout.isatty()
        """Whether somebody types, and sees what comes."""
        known = os.environ.get("TERM", "dumb") != "dumb"
        self._drawing = self.is_terminal and known
        self._saved: list[object] | None = None
        self._typing = Typing()
        self._rest = b""
        self.prompt = ""
        """What stands before the line that is being typed."""
        self.ended = False
        """Nothing more will be typed."""

    def __enter__(self) -> Self:
        if self._drawing:
            self._saved = termios.tcgetattr(self._keyboard)
            tty.setcbreak(self._keyboard, termios.TCSADRAIN)  # keeps what is typed
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        problem: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._saved is not None:
            termios.tcsetattr(self._keyboard, termios.TCSADRAIN, self._saved)  # type: ignore[arg-type]
            self._saved = None
            if kind is not BrokenPipeError:
                self._write(ERASE_ROW)

    def fileno(self) -> int:
        """For select: readable when there is something to ``read``."""
        return self._keyboard

    def show(self, lines: Iterable[str]) -> None:
        """Put *lines* above what is being typed."""
        if self.is_terminal:
            columns = shutil.get_terminal_size().columns
            lines = [wrap_text(line, columns) for line in lines]
        text = "".join(f"{line}\n" for line in lines)
        if self._drawing:
            self._write(ERASE_ROW + text + self._row())
        elif text:
            self._write(text)

    def read(self) -> list[str]:
        """The lines that have been typed to their end; sets ``ended``."""
        try:
            piece = os.read(self._keyboard, PIECE_BYTES)
        except OSError:
            piece = b""  # the terminal is gone
        if not self._drawing:
            return self._read_plain(piece)
        lines = self._typing.keys(piece)
        self.ended = not piece or self._typing.ended
        self._write(ERASE_ROW + self._row())
        return lines

    def _read_plain(self, piece: bytes) -> list[str]:
        *whole, self._rest = (self._rest + piece).split(b"\n")
        if not piece:
            self.ended = True
            whole, self._rest = [self._rest], b""
        return [line.decode("utf-8", "replace") for line in whole]

    def _row(self) -> str:
        """Prompt and text, cut from the left to fit into one row."""
        room = shutil.get_terminal_size().columns - display_width(self.prompt) - 1
        typed = escape_controls(self._typing.text.expandtabs(TAB_WIDTH))
        return self.prompt + tail_of(typed, room)

    def _write(self, text: str) -> None:
        sys.stdout.write(text)
        sys.stdout.flush()


def tail_of(text: str, columns: int) -> str:
    """As much of the end of *text* as fits into *columns* of a screen."""
    start, left = len(text), columns
    while start and (left := left - display_width(text[start - 1])) >= 0:
        start -= 1
    return text[start:]


class Typing:
    """
    What has been typed of a line, from the keys as they come.

    Backspace, Ctrl-U and Ctrl-W take back; Ctrl-D in an empty line ends the input;
    arrows and the like do nothing.
    """

    def __init__(self) -> None:
        self.text = ""
        self.ended = False
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._escape = ""

    def keys(self, typed: bytes) -> list[str]:
        """The lines that *typed* has ended."""
        lines = []
        for key in self._decoder.decode(typed):
            if self._escape or key == "\x1b":
                self._escaped(key)
            elif key in "\r\n":
                lines.append(self.text)
                self.text = ""
            else:
                self._edit(key)
        return lines

    def _edit(self, key: str) -> None:
        match key:
            case "\x7f" | "\b":
                self.text = self.text[:-1]
            case "\x15":
                self.text = ""
            case "\x17":
                self.text = self.text.rstrip().rpartition(" ")[0]
                self.text += " " if self.text else ""
            case "\x04":
                self.ended = self.ended or not self.text
            case _ if key >= " " or key == "\t":  # pasted code has tabs
                self.text += key

    def _escaped(self, key: str) -> None:
        """An escape sequence: ESC, perhaps [ or O, parameters, one last character."""
        self._escape += key
        inner = self._escape[1:]
        whole = inner and inner not in "[O" and "@" <= key <= "~"
        if whole or len(self._escape) > MAX_ESCAPE:
            self._escape = ""


def talk_in_lines(client: Client, look_after: Callable[[], None]) -> None:
    """
    Until the user leaves, or there is nothing more to read from them. *look_after* is
    called while the node can't be reached.
    """
    hello = client.hello
    who = f"-- you are {escape_controls(hello['nick'])} at {escape_controls(hello['name'])}"
    with Screen() as screen:
        window = Window(client, screen)
        screen.show([f"{who}; /help lists what there is, :q leaves"])
        while True:
            try:
                return window.run()
            except NodeStoppedError:
                pass
            screen.show(["-- the node has stopped; this goes on when it runs again"])
            if not window.wait_for_node(look_after):
                return
            screen.show(["-- the node is back"])


class Window:
    """What a user types goes to the node, what the node answers onto the screen."""

    def __init__(self, client: Client, screen: Screen) -> None:
        self._client = client
        self._screen = screen
        hello, since = client.hello, client.latest_message_number()
        me = hello["name"], hello["id"], hello["nick"]
        self._talk = Talk(client.send, *me, since)
        self._typed: deque[str] = deque()
        self._retry_at: float | None = None
        """When something is said again that came too fast."""
        screen.prompt = self._talk.prompt

    def run(self) -> None:
        """Until the user has left, and what was typed before that is said."""
        talk = self._talk
        while not talk.over and (self._typed or not self._screen.ended):
            self._turn(None)
        deadline = time.monotonic() + LAST_ANSWERS_WITHIN
        while talk.unanswered and (left := deadline - time.monotonic()) > 0:
            self._turn(left)

    def wait_for_node(self, look_after: Callable[[], None]) -> bool:
        """Whether it is back. Raises NodeNotRunningError if that takes too long."""
        deadline = time.monotonic() + RECONNECT_TIMEOUT
        while not self._wants_to_leave():
            try:
                self._client.reconnect()
            except (NodeNotRunningError, NodeStoppedError):
                if time.monotonic() > deadline:
                    raise
                look_after()
                self._read(self._ready(RECONNECT_INTERVAL, reads=False))
            else:
                self._talk.resume()
                return True
        return False

    def _turn(self, within: float | None) -> None:
        """Wait until something comes from either side, *within* seconds at most."""
        if self._retry_at is not None:
            left = max(0.0, self._retry_at - time.monotonic())
            within = left if within is None else min(left, within)
        ready = self._ready(within)
        if self._client.fileno() in ready:
            self._show(_answers(self._client, self._talk))
        self._read(ready)
        if self._retry_at is not None and time.monotonic() >= self._retry_at:
            self._retry_at = None
            self._talk.retry()
        elif self._retry_at is None and self._talk.retry_after is not None:
            self._retry_at = time.monotonic() + self._talk.retry_after
        while self._typed and not (self._talk.over or self._talk.unanswered):
            self._show(self._talk.typed(self._typed.popleft()))
        if self._wants_to_leave():
            self._talk.quit()

    def _wants_to_leave(self) -> bool:
        """At a terminal nobody has to wait until all that was pasted is said."""
        last = self._typed[-1].strip() if self._typed else ""
        return self._screen.is_terminal and last in LEAVING

    def _read(self, ready: set[int]) -> None:
        if self._screen.fileno() in ready:
            self._typed.extend(self._screen.read())

    def _show(self, lines: list[str]) -> None:
        self._screen.prompt = self._talk.prompt
        self._screen.show(lines)

    def _ready(self, within: float | None, reads: bool = True) -> set[int]:
        """Which side has something to read, *within* seconds or whenever it does."""
        poll = select.poll()
        if reads:
            poll.register(self._client, select.POLLIN)
        if not self._screen.ended and len(self._typed) < MAX_TYPED:
            poll.register(self._screen, select.POLLIN)
        if reads and self._client.has_buffered_responses:
            return {self._client.fileno(), *(number for number, _ in poll.poll(0))}
        found = poll.poll(None if within is None else within * 1000)
        return {number for number, _ in found}


def _answers(client: Client, talk: Talk) -> list[str]:
    return [line for message in client.receive() for line in talk.answered(message)]
