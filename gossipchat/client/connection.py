"""
Asks the node that runs on a data directory. Without Twisted, so programs start at once.

    with connect(data_dir) as client:
        said = client.ask("say", room="lobby", text="hello")
        for line in client.stream("tail", follow=True):
            ...
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import select
import socket
import struct
import time
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Self

from gossipchat.api.protocol import API_VERSION, ERROR_KINDS
from gossipchat.api.protocol import JsonObject as JsonObject
from gossipchat.errors import (
    GossipChatError,
    NodeNotRunningError,
    NodeStoppedError,
    RateLimitError,
    RefusedError,
    UsageError,
)

MAX_SOCKET_PATH_BYTES = 107
GREETING_TIMEOUT = 5.0
RESPONSE_TIMEOUT = 60.0
"""Seconds. A node on a sick disk may need long for one write, but not for ever."""

PIECE_BYTES = 65536
RETRY_AFTER = 0.02
RECONNECT_TIMEOUT = 300.0
"""Seconds for which who follows a node waits for it to be started again."""

RECONNECT_INTERVAL = 0.2

PEER = struct.Struct("iII")
"""What Linux tells of a socket's other end: its process, user and group."""


DATA_DIR_ENV_VAR = "GOSSIPCHAT_DATA"
"""In the environment: what ``--data`` says where that is not given."""


def default_data_dir() -> Path:
    """
    Where a user's node keeps what it must not lose: where GOSSIPCHAT_DATA says, or
    among the user's other data (XDG base directories).
    """
    if named := os.environ.get(DATA_DIR_ENV_VAR):
        return Path(os.path.expanduser(named)).absolute()
    given = os.environ.get("XDG_DATA_HOME", "")
    if given.startswith("/"):
        return Path(given) / "gossipchat"
    try:
        home = Path.home()
    except RuntimeError:  # a user without name and HOME, as in a container
        home = Path("/")
    return home / ".local" / "share" / "gossipchat"


def connect(data: Path) -> Client:
    """
    A connection to the node that runs on *data*.

    Raises NodeNotRunningError when none runs there, Refused with a sentence when it does not
    answer within 5 s, speaks another version of these lines, or is another user's than
    the directory.
    """
    path = data / "api.sock"
    if len(os.fsencode(path)) > MAX_SOCKET_PATH_BYTES:
        raise UsageError(
            f"{path} is too long for a socket ({MAX_SOCKET_PATH_BYTES} bytes at most);"
            " choose a shorter --data DIR"
        )
    client = Client(_dialled(path, data), data)
    try:
        client.check_peer_user()
        client.read_greeting()
    except BaseException:
        client.close()
        raise
    return client


class Client:
    """
    A connection. :func:`connect` makes it.

    ``ask`` and ``stream`` are for one request at a time: what arrives for others
    meanwhile is dropped. For several at once use ``send`` and ``received``.
    """

    def __init__(self, sock: socket.socket, data: Path) -> None:
        self._socket = sock
        self._data = data
        self._numbers = itertools.count(1)
        self._whole: deque[JsonObject] = deque()
        self._pieces: list[bytes] = []
        self.hello: JsonObject = {}
        """What the node said of itself: its version, name, id and nick."""
        self.node_pid = 0
        """The node's process, where the system tells."""
        self.output_fd: int | None = None
        """File descriptor that our output goes to. When its reader is gone, waiting
        ends with BrokenPipeError, as writing would."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._socket.close()

    def reconnect(self) -> None:
        """
        Connect to the node that has been started again. Nothing of what was asked
        before will be answered. Raises NodeNotRunningError while there is none.
        """
        self.close()
        self._whole.clear()
        self._pieces.clear()
        self.hello = {}
        self._socket = _dialled(self._data / "api.sock", self._data)
        self.read_greeting()

    def wait_for_node(self, timeout: float = RECONNECT_TIMEOUT) -> None:
        """``reconnect`` as soon as that works. Raises NodeNotRunningError after *within* seconds."""
        deadline = time.monotonic() + timeout
        while True:
            try:
                return self.reconnect()
            except (NodeNotRunningError, NodeStoppedError):
                if time.monotonic() >= deadline:
                    raise
            time.sleep(RECONNECT_INTERVAL)

    def latest_message_number(self) -> int:
        """The number of the last line that is there: what ``since`` begins with."""
        return max((line["n"] for line in self.stream("tail", last=1)), default=0)

    def fileno(self) -> int:
        """For select: readable when something comes. Look at ``unread`` first."""
        return self._socket.fileno()

    @property
    def has_buffered_responses(self) -> bool:
        """Whether messages are here already: ``send`` reads too, lest both sides wait
        for each other."""
        return bool(self._whole)

    def check_peer_user(self) -> None:
        """
        Raises Refused when somebody answers who is neither this user, nor root, nor the
        owner of the directory: they would read what is said. (Linux only.)
        """
        option = getattr(socket, "SO_PEERCRED", None)
        if option is None:
            return
        raw = self._socket.getsockopt(socket.SOL_SOCKET, option, PEER.size)
        self.node_pid, user, _ = PEER.unpack(raw)
        if user not in (0, os.geteuid(), self._data.stat().st_uid):
            raise RefusedError(
                f"what answers on {self._data} belongs to user {user}, who does not own"
                " that directory: see who may write there"
            )

    def read_greeting(self) -> None:
        """Read the node's first line."""
        hello = self._next(GREETING_TIMEOUT)
        if "error" in hello:
            raise error_from_response(hello)
        self.hello = hello
        version = hello.get("v")
        if isinstance(version, int) and version > API_VERSION:
            raise RefusedError(
                f"the node on {self._data} is newer than this command: install"
                f" gossipchat {self.hello.get('gossipchat')} here too"
            )
        if version != API_VERSION:
            raise RefusedError(
                f"the node on {self._data} is older than this command: restart it"
                " with the gossipchat that is installed now"
            )

    def send(self, do: str, **arguments: object) -> int:
        """Ask for *do*; the number under which answers will come."""
        number = next(self._numbers)
        given = {key: value for key, value in arguments.items() if value is not None}
        line = json.dumps({"v": API_VERSION, "id": number, "do": do, **given}) + "\n"
        left = memoryview(line.encode("ascii"))
        while left:
            # reading too: a node takes nothing while its answers are not fetched
            events = self._wait(select.POLLIN | select.POLLOUT, RESPONSE_TIMEOUT)
            if events & ~select.POLLOUT:
                self._read()
            if events & select.POLLOUT:
                left = left[self._sent(left) :]
        return number

    def receive(self) -> list[JsonObject]:
        """
        What has arrived, without waiting when there is something ``unread`` or
        ``fileno`` is readable.

        Raises NodeStoppedError when the node has closed the connection.
        """
        if not self._whole:
            self._read()
        messages = list(self._whole)
        self._whole.clear()
        return messages

    def request(self, do: str, **arguments: object) -> JsonObject:
        """The answer to *do*. Raises the GossipChatError that the node answers with."""
        (message,) = self.wait_for_responses([self.send(do, **arguments)])
        return unwrap_response(message)

    def wait_for_responses(self, numbers: Sequence[int]) -> list[JsonObject]:
        """What the requests under *numbers* are answered with, in that order."""
        found: dict[int, JsonObject] = {}
        while len(found) < len(numbers):
            message = self._next(RESPONSE_TIMEOUT)
            if message.get("id") in numbers:
                found[message["id"]] = message
        return [found[number] for number in numbers]

    def stream(self, do: str, **arguments: object) -> Iterator[JsonObject]:
        """
        The items of *do*, as they come.

        Raises the GossipChatError that the node ends the stream with. Closing the
        iterator early stops the stream.
        """
        number = self.send(do, **arguments)
        try:
            while True:
                message = self._next(None)
                if message.get("id") != number:
                    continue
                if "item" not in message:
                    unwrap_response(message)
                    return
                yield message["item"]
        except GeneratorExit:
            if self._socket.fileno() >= 0:
                with contextlib.suppress(GossipChatError):
                    self.send("stop", stream=number)
            raise

    def _next(self, within: float | None) -> JsonObject:
        """The next message, in at most *within* seconds."""
        deadline = None if within is None else time.monotonic() + within
        while not self._whole:
            left = None if deadline is None else deadline - time.monotonic()
            self._wait(select.POLLIN, left)
            self._read()
        return self._whole.popleft()

    def _wait(self, wanted: int, within: float | None) -> int:
        """Which of the *wanted* events of the socket (or its end) has come."""
        poll = select.poll()
        poll.register(self._socket, wanted)
        if self.output_fd is not None:
            poll.register(self.output_fd, 0)  # tells of its end in any case
        left = None if within is None else max(0.0, within) * 1000
        ready = dict(poll.poll(left))
        if not ready:
            raise _silent(self._data)
        if self.fileno() not in ready:
            raise BrokenPipeError
        return ready[self.fileno()]

    def _sent(self, line: memoryview) -> int:
        try:
            return self._socket.send(line)
        except BlockingIOError:
            return 0
        except OSError:
            raise self._ended() from None

    def _read(self) -> None:
        try:
            piece = self._socket.recv(PIECE_BYTES)
        except BlockingIOError:
            return
        except OSError:
            piece = b""
        if not piece:
            raise self._ended()
        first, *lines = piece.split(b"\n")
        self._pieces.append(first)
        for line in lines:
            self._whole.append(self._parsed(b"".join(self._pieces)))
            self._pieces = [line]

    def _parsed(self, line: bytes) -> JsonObject:
        try:
            message = json.loads(line)
        except ValueError:
            message = None
        if not isinstance(message, dict):
            raise RefusedError(
                f"what answers on {self._data}/api.sock is no gossipchat"
            )
        return message

    def _ended(self) -> NodeStoppedError:
        if not self.hello:
            return NodeStoppedError(
                f"the node on {self._data} runs, but let nobody in: it is ending, or"
                " has no file descriptor left (`ulimit -n`); try again"
            )
        return NodeStoppedError(
            f"the node on {self._data} has stopped; start it again with"
            f" `gossipchat node --data {self._data}`"
        )


def unwrap_response(message: JsonObject) -> JsonObject:
    """What *message* answers. Raises the error that it brings instead."""
    if "error" in message:
        raise error_from_response(message)
    answer = message.get("ok")
    return answer if isinstance(answer, dict) else {}


def error_from_response(message: JsonObject) -> GossipChatError:
    """The error that *message* brings, in the class that says whose fault it is."""
    error = message["error"]
    if error["kind"] == "rate_limited":
        return RateLimitError(error["text"], float(error.get("retry_after", 1.0)))
    return ERROR_KINDS.get(error["kind"], GossipChatError)(error["text"])


def _dialled(path: Path, data: Path) -> socket.socket:
    """A socket that is connected and doesn't block."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    sock.setblocking(False)
    try:
        _dial(sock, path, data)
        return sock
    except PermissionError:
        sock.close()
        raise RefusedError(
            f"{path} is another user's; ask as that user or as a member of the node's"
            " --socket-group, or choose your own --data DIR"
        ) from None
    except OSError:
        sock.close()
        raise NodeNotRunningError(
            f"no node runs on {data}; start one with `gossipchat node --data {data}`"
        ) from None
    except BaseException:
        sock.close()
        raise


def _dial(sock: socket.socket, path: Path, data: Path) -> None:
    """Connect *sock*, trying again while many are waiting to be let in."""
    deadline = time.monotonic() + GREETING_TIMEOUT
    while True:
        try:
            return sock.connect(os.fspath(path))
        except BlockingIOError:
            if time.monotonic() > deadline:
                raise _silent(data) from None
            time.sleep(RETRY_AFTER)


def _silent(data: Path) -> RefusedError:
    return RefusedError(
        f"the node on {data} does not answer: it is frozen or very busy; see its log,"
        " or try again"
    )
