"""
`gossipchat chat`: talk through the node that runs on a directory, or start one.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from types import FrameType

from gossipchat.client.connection import Client, connect
from gossipchat.errors import NodeNotRunningError, RefusedError, UsageError

UP_WITHIN = 30.0
"""Seconds. A node with millions of lines on a slow disk looks through them first."""

WRONG_USAGE = 2
"""With which a node ends whose options are wrong."""

LOOK_EVERY = 0.05

ENDS_UNUSED = "GOSSIPCHAT_IDLE_TIMEOUT"
"""Tells a node after how many seconds without a user it ends (``node.process``)."""

UNUSED_FOR = "30"

UNUSED_LOOPS = ("twisted", "tornado", "glib", "trio", "zmq")
"""urwid imports a loop for each of them that is installed, which takes 0.1 s."""


def chat_on(data: Path, options: Sequence[str], plain: bool) -> None:
    """
    Talk until the user leaves, through the node on *data*, or one that is started for
    it with *options*. *plain*: line by line, on whatever terminal. Raises
    GossipChatError with a sentence.
    """
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _end)
    client, look_after = _reached(data, options)
    with client:
        _talk(client, look_after, plain)


def _end(number: int, frame: FrameType | None) -> None:
    """Leave as if asked to: the screen is restored on the way out."""
    signal.signal(number, signal.SIG_IGN)
    raise SystemExit(128 + number)


def _reached(data: Path, options: Sequence[str]) -> tuple[Client, Callable[[], None]]:
    """
    A connection to the node on *data*, or to one that is started for it, and what looks
    after that node while it can't be reached.
    """
    try:
        client = connect(data)
    except NodeNotRunningError:
        node = OwnNode(data, options)
        return node.wait_until_up(), node.look_after
    if options and not _was_started_with(data, client.node_pid, options):
        client.close()
        raise RefusedError(
            f"a node runs on {data} already and can't be given {' '.join(options)}:"
            " leave that out, or choose another --data"
        )
    return client, lambda: None


def _node_command(data: Path, options: Sequence[str]) -> list[str]:
    python = (sys.executable, "-P", "-m", "gossipchat.cli")
    return [*python, "node", "--data", str(data), *options]


def _was_started_with(data: Path, process: int, options: Sequence[str]) -> bool:
    """Whether a terminal started the node *process*, and with the same *options*."""
    try:
        found = Path(f"/proc/{process}/cmdline").read_bytes()
    except OSError:
        return False
    return found.split(b"\0")[:-1] == list(
        map(os.fsencode, _node_command(data, options))
    )


def _talk(client: Client, look_after: Callable[[], None], plain: bool) -> None:
    """Until the user leaves, or there is nothing more to read from them."""
    seen = sys.stdin.isatty() and sys.stdout.isatty()
    if plain or not seen or os.environ.get("TERM", "dumb") == "dumb":
        from gossipchat.tui.plain import talk_in_lines

        return talk_in_lines(client, look_after)
    for loop in UNUSED_LOOPS:
        sys.modules[f"urwid.event_loop.{loop}_loop"] = None  # type: ignore[assignment]
    from gossipchat.tui.display import talk_on_screen  # it takes 0.2 s to import

    talk_on_screen(client, look_after)


class OwnNode:
    """
    A node on *data* that we started; it logs into DIR/node.log.

    It is in a session of its own, and ends when nobody has talked through it for a
    while, whichever terminal was the first or the last, and however that ended.
    """

    def __init__(self, data: Path, options: Sequence[str], stays: bool = False) -> None:
        """*stays*: it does not end when nobody talks."""
        self._ends = {} if stays else {ENDS_UNUSED: UNUSED_FOR}
        self._data = data
        self._path = data / "node.log"
        self._options = options
        self._start()

    def _start(self) -> None:
        data, options = self._data, self._options
        try:
            with contextlib.suppress(FileExistsError):  # the next step tells what it is
                data.mkdir(mode=0o700, parents=True)
            flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
            # whoever made the directory might have linked it to a file of this user's
            log = os.open(self._path, flags | os.O_NOFOLLOW, 0o600)
        except OSError as problem:
            raise RefusedError(
                f"can't use the data directory {data}: {problem.strerror}; choose"
                " another with --data DIR"
            ) from None
        self._begins = os.fstat(log).st_size
        try:
            self._process = subprocess.Popen(  # noqa: S603
                _node_command(data, options),
                stdin=subprocess.DEVNULL,
                env={**self._ends, **os.environ},
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        finally:
            os.close(log)

    def look_after(self) -> None:
        """Start it again if it was killed, or fell; not if somebody has ended it."""
        if self._process.poll():
            self._start()

    def wait_until_up(self) -> Client:
        """
        A connection to it, once it answers.

        Raises Refused, or UsageError for wrong options, with the sentence that it
        ended with.
        """
        try:
            return self._first_answer()
        except BaseException:
            self._process.terminate()
            raise

    def _first_answer(self) -> Client:
        deadline = time.monotonic() + UP_WITHIN
        pause = threading.Event()
        while time.monotonic() < deadline:
            status = self._process.poll()
            if status is not None:
                wrong = UsageError if status == WRONG_USAGE else RefusedError
                raise wrong(self._last_words())
            with contextlib.suppress(NodeNotRunningError):
                return connect(self._data)
            pause.wait(LOOK_EVERY)
        raise RefusedError(
            f"the node on {self._data} isn't up after {UP_WITHIN:.0f} s; its log is"
            f" {self._path}"
        )

    def _last_words(self) -> str:
        try:
            with self._path.open("rb") as log:
                log.seek(self._begins)
                said = log.read().decode("utf-8", "replace").strip()
        except OSError:
            said = ""
        last = said.rpartition("\n")[2].removeprefix("gossipchat: ")
        return last or f"the node ended at once; its log is {self._path}"
