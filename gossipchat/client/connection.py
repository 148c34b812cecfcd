"""
A blocking client for a node's API socket.

This module does not import Twisted, so that short-lived commands start quickly.

Example::

    with connect(data_dir) as client:
        client.request(schema.SayRequest(room="lobby", text="hello"))
        for message in client.stream(schema.TailRequest(follow=True)):
            print(message.nick, message.text)
"""

from __future__ import annotations

import contextlib
import itertools
import json
import math
import os
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Self, TypeVar

import msgspec

from gossipchat.api import schema
from gossipchat.api.protocol import API_VERSION, ERROR_KINDS
from gossipchat.api.protocol import JsonObject as JsonObject
from gossipchat.base.errors import (
    GossipChatError,
    NodeNotRunningError,
    NodeStartingError,
    NodeStoppedError,
    RateLimitError,
    RefusedError,
    RemoteError,
    RequestLostError,
    UsageError,
)
from gossipchat.base.stability import Stable, stable
from gossipchat.base.system.directories import (
    API_FILE_NAME,
    command_for,
    describe_exposure,
)
from gossipchat.base.system.interrupts import defer_interrupts
from gossipchat.base.system.locks import DATA_DIR_LOCK, is_locked
from gossipchat.base.system.platforms import IS_WINDOWS
from gossipchat.base.system.sockets import MAX_SOCKET_PATH_BYTES, peer_user_id
from gossipchat.base.system.streams import wait_for_io
from gossipchat.client.conversion import convert_result, is_other_kind_of_item

ResultT = TypeVar("ResultT", bound=schema.Result)

MAX_TEXT_BYTES = 30_000
"""The most that any node accepts in a message."""

GREETING_TIMEOUT = 5.0
"""Seconds to wait for the node to accept a connection, and then for its greeting."""

STARTUP_WAIT = 5.0
"""Seconds to wait for a node that is starting."""

RESPONSE_TIMEOUT = 60.0
"""Seconds to wait for a response. This is generous because a single write to a failing
disk can be very slow."""

RECONNECT_TIMEOUT = 300.0
"""Seconds to wait for a node that has stopped to restart."""

PING_INTERVAL = 3.0
"""Seconds between pings. A node that sends nothing for a whole interval after a ping is
reported as not responding."""

RECONNECT_INTERVAL = 0.2
"""Seconds between attempts to reconnect to a node that has stopped."""

BACKLOG_RETRY_INTERVAL = 0.02
"""Seconds between connection attempts while the node's listen backlog is full."""

READ_SIZE = 256 * 1024

WINDOW_BYTES = 1024 * 1024
"""How far the node may send a stream ahead of its reader. This bounds the items that
pile up in memory while the reader waits for the responses to other requests."""

_CONVERSION_LOCK = threading.Lock()
"""msgspec crashes the process if two threads convert to a new type at the same time."""


def connect(
    data_dir: Path | str,
    startup_wait: float = STARTUP_WAIT,
    *,
    is_expected: bool = False,
) -> Client:
    """
    Connect to the node that is running in the given data directory.

    Args:
        data_dir: The node's data directory. A leading ``~`` is expanded.
        startup_wait: Seconds to wait if the node is still starting.
        is_expected: Internal. Whether to wait even if no node has locked the directory.

    Raises:
        NodeNotRunningError: No node is running there.
        NodeStartingError: The node is still starting.
        RefusedError: The node does not respond in time, uses a different API version,
            or runs as an untrusted user.
        UsageError: The path is too long for a Unix socket.
    """
    data_dir = Path(os.path.expanduser(data_dir))
    path = data_dir / API_FILE_NAME
    if not IS_WINDOWS and len(os.fsencode(path)) > MAX_SOCKET_PATH_BYTES:
        raise UsageError(
            f"the socket path {path} is longer than {MAX_SOCKET_PATH_BYTES} bytes;"
            " choose a shorter --data DIR"
        )
    if is_expected:
        _wait_for_launch(data_dir, startup_wait)
    client = Client(_open_socket_once_started(data_dir, startup_wait), data_dir)
    try:
        client.check_peer_user()
        client.read_greeting()
    except BaseException:
        client.close()
        raise
    return client


class ApiResponse(msgspec.Struct, frozen=True, kw_only=True):
    """One response to a request that was sent with ``Client.send``."""

    request_id: Stable[int | None]
    """The ID that ``send`` returned, or None for an error of the whole connection."""
    result: Stable[Any] = None
    """The request's result or an item of its stream, with the type that the request
    table gives. It is None for an error and for the end of a stream."""
    error: Stable[GossipChatError | None] = None
    is_last: Stable[bool] = True
    """False if this is an item of a stream."""

    @stable
    def unwrap(self) -> Any:
        """Return the result, or raise the error."""
        if self.error is not None:
            raise self.error
        return self.result


_Inbox = deque[tuple[JsonObject, Any]]
"""The responses that wait for one reader, each with the type of its result."""


class _Pending(NamedTuple):
    result_type: Any
    inbox: _Inbox


class Client:
    """
    A connection to a node. Use ``connect`` to create one.

    A loop over a ``stream`` can make any other call on the same client. To have several
    requests in flight, use ``send`` and ``next_response``. A client is not thread-safe.

    Attributes:
        hello: The node's greeting, with its name and the person that we act as.
    """

    hello: Stable[schema.Greeting]

    def __init__(self, sock: socket.socket, data_dir: Path) -> None:
        self.output_fd: int | None = None
        """The file descriptor that the caller writes its output to. If this is set and
        the reader of that output exits, a blocked call raises ``BrokenPipeError``."""
        self.closing_error: GossipChatError | None = None
        """The reason that the node has given for closing the connection, if any."""
        self._socket = sock
        self._data_dir = data_dir
        self._request_ids = itertools.count(1)
        self._pending: dict[int, _Pending] = {}
        """The requests whose last response has not been read from the socket."""
        self._is_greeted = False
        self._is_awaiting_pong = False
        self._inbox: _Inbox = deque()
        """The inbox for ``send``, the greeting and errors of the whole connection."""
        self._partial_line: list[bytes] = []
        self._content_id: int | None = None
        self._content_bytes = 0
        """The number of bytes of file content that the node has yet to send for the
        request ``_content_id``."""
        self._upload_sizes: dict[str, int] = {}
        self._unsent_upload_bytes = 0
        """How much of what we send next the node will take for a file's content."""

    def __enter__(self) -> Self:
        """Return the client, which is closed at the end of the ``with`` block."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the connection."""
        self.close()

    @stable
    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def interrupt(self) -> None:
        """Make another thread's calls on this client raise ``NodeStoppedError``."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def connect_again(self) -> Client:
        """Open a second connection to the same node."""
        return connect(self._data_dir, startup_wait=0)

    # --- Requests and streams ---------------------------------------------------------

    @stable
    def request(
        self,
        request: schema.SingleRequest[ResultT],
        timeout: float | None = RESPONSE_TIMEOUT,
    ) -> ResultT:
        """
        Send a request and return its result.

        If the sender has reached its rate limit, this waits and tries again.

        Args:
            request: The request.
            timeout: Seconds to wait for the response, and at most for the rate limit.

        Raises:
            GossipChatError: The node responded with an error, or did not respond.
        """
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while True:
            inbox: _Inbox = deque()
            with self._explaining_disconnect():
                self._send(request, inbox)
                response = self._take(inbox, timeout)
            error = response.error
            if not isinstance(error, RateLimitError):
                result: ResultT = response.unwrap()
                self._track_upload(request, result)
                return result
            if time.monotonic() + error.retry_after > deadline:
                raise error
            time.sleep(error.retry_after)

    @stable
    def stream(
        self,
        request: schema.StreamRequest[ResultT],
        on_status: Callable[[schema.NodeStatus | None], None] | None = None,
    ) -> Generator[ResultT, None, None]:
        """
        Send a request and yield its items as they arrive.

        Closing the iterator early stops the stream on the node.

        Args:
            request: The request.
            on_status: Called with the node's status and each change to it, for as long
                as the stream lasts. It tells a quiet room from a node that is cut off.
                If the node hangs, it gets None, and the status again afterward.

        Raises:
            GossipChatError: The node ended the stream with an error.
        """
        return self.stream_with_notices(request, on_status, None)

    def stream_with_notices(
        self,
        request: schema.StreamRequest[ResultT],
        on_status: Callable[[schema.NodeStatus | None], None] | None,
        on_notice: Callable[[schema.WarningNotice], None] | None,
    ) -> Generator[ResultT, None, None]:
        """Do as ``stream``, and report each warning that begins or ends meanwhile."""
        inbox: _Inbox = deque()
        with contextlib.ExitStack() as streams:
            request_id = streams.enter_context(self._open_stream(request, inbox))
            if on_status:
                watch = schema.WatchStatusRequest()
                streams.enter_context(self._open_stream(watch, inbox))
            if on_notice:
                notices = schema.WatchNoticesRequest()
                streams.enter_context(self._open_stream(notices, inbox))
            status = None
            while True:
                if on_status and self._wait_and_ping(inbox, partial(on_status, None)):
                    on_status(status)
                response = self._receive_one(inbox, timeout=None)
                if response is None:
                    continue
                if response.request_id == request_id:
                    item = response.unwrap()
                    if response.is_last:
                        return
                    yield item
                elif on_status and isinstance(response.result, schema.NodeStatus):
                    status = response.result
                    on_status(status)
                elif on_notice and isinstance(response.result, schema.WarningNotice):
                    on_notice(response.result)

    def merged_streams(
        self, *requests: schema.StreamRequest[Any]
    ) -> Generator[Any, None, None]:
        """Yield the items of several streams as they arrive, until one of them ends."""
        inbox: _Inbox = deque()
        with contextlib.ExitStack() as streams:
            for request in requests:
                streams.enter_context(self._open_stream(request, inbox))
            while True:
                response = self._take(inbox, timeout=None)
                item = response.unwrap()
                if response.is_last:
                    return
                yield item

    @contextlib.contextmanager
    def _open_stream(self, request: schema.Request, inbox: _Inbox) -> Iterator[int]:
        """Start a stream, yield its ID, and stop it afterward unless it has ended."""
        with self._explaining_disconnect():
            request_id = self._send(request, inbox)
            try:
                yield request_id
            finally:
                if self._pending.pop(request_id, None) is not None:
                    self._send_and_forget(schema.StopRequest(stream=request_id))

    @contextlib.contextmanager
    def _explaining_disconnect(self) -> Iterator[None]:
        """Raise the node's reason for closing the connection, if it has given one."""
        try:
            yield
        except NodeStoppedError:
            if self.closing_error is None:
                raise
            raise self.closing_error from None

    def _track_upload(self, request: schema.Request, result: schema.Result) -> None:
        match request, result:
            case schema.UploadRequest(size=size), schema.UploadStarted(upload=upload):
                self._upload_sizes[upload] = size
            case schema.UploadDataRequest(upload=upload), _:
                self._unsent_upload_bytes = self._upload_sizes.pop(upload, 0)

    def _require_complete_upload(self) -> None:
        """Raise an error if the node would take a request for part of a file."""
        if self._unsent_upload_bytes:
            raise UsageError(
                f"the node is waiting for {self._unsent_upload_bytes} more bytes of an"
                " upload; send those first, or use a second connection for other"
                " requests and streams"
            )

    def _wait_and_ping(self, inbox: _Inbox, on_hang: Callable[[], None]) -> bool:
        """Wait for a response in an inbox. Return whether the node hung meanwhile."""
        has_hung = False
        while not inbox:
            readable, _ = wait_for_io(
                [self.fileno()], [], PING_INTERVAL, self.output_fd
            )
            if readable:
                self._read()
            elif not self._ping(inbox) and not has_hung:
                has_hung = True
                on_hang()
        return has_hung

    def ping(self) -> bool:
        """
        Ping the node, unless it has sent nothing since the previous ping.

        Call this every ``PING_INTERVAL`` to notice a node that hangs or is paused.

        Returns:
            Whether the node is responding.
        """
        return self._ping(self._inbox)

    def _ping(self, inbox: _Inbox) -> bool:
        if self._is_awaiting_pong:
            return False
        self._send(schema.VersionRequest(), inbox)
        self._is_awaiting_pong = True
        return True

    def _send_and_forget(self, request: schema.Request) -> None:
        """Send a request about a stream. If that fails, so will the next read."""
        if self._socket.fileno() >= 0:
            with contextlib.suppress(GossipChatError, BrokenPipeError):
                self._send(request, inbox=None)

    @stable
    def latest_message_number(self, *, unordered: bool = False) -> int:
        """Return the ``since`` with which a ``TailRequest`` starts from now on."""
        latest = self.stream(schema.TailRequest(last=1, unordered=unordered))
        return max((message.n for message in latest), default=0)

    # --- Pipelining -------------------------------------------------------------------

    @stable
    def send(self, request: schema.Request, chain: int | None = None) -> int:
        """
        Send a request without waiting, and return its ID.

        Its responses stay in memory until ``next_response`` returns them.

        Args:
            request: The request.
            chain: Once a request fails, the node refuses the later ones that have the
                same chain number. This keeps pipelined messages in order.
        """
        return self._send(request, self._inbox, chain)

    def send_dated(self, request: schema.Request, written_ms: int | None) -> int:
        """
        Like ``send``, but say when the user wrote the request, in Unix milliseconds.

        Only a request that has a token can have such a time.
        """
        return self._send(request, self._inbox, written_ms=written_ms)

    def _send(
        self,
        request: schema.Request,
        inbox: _Inbox | None,
        chain: int | None = None,
        written_ms: int | None = None,
    ) -> int:
        """Send a request whose responses go to an inbox, or are dropped."""
        self._require_complete_upload()
        request_id = next(self._request_ids)
        # A request omits the fields that have their defaults, so a node that is too old
        # to know such a field accepts it.
        fields = {"v": API_VERSION, "id": request_id, **msgspec.to_builtins(request)}
        if chain is not None:
            fields["chain"] = chain
        if written_ms is not None:
            fields["written_ms"] = written_ms
        if isinstance(request, schema.StreamRequest):
            fields["window"] = WINDOW_BYTES
        if inbox is not None:
            self._pending[request_id] = _Pending(request.result_type(), inbox)
        self.send_bytes(json.dumps(fields).encode("ascii") + b"\n")
        return request_id

    def send_bytes(self, data: bytes) -> None:
        """
        Send raw bytes to the node, such as the file content of an upload.

        Until that content is complete, the connection can carry nothing else, so
        requests and streams raise ``UsageError``.
        """
        self._unsent_upload_bytes = max(0, self._unsent_upload_bytes - len(data))
        unsent = memoryview(data)
        while unsent:
            # Read while writing. The node stops reading requests when its responses
            # are not being read, so only writing could deadlock.
            is_readable, is_writable = self._poll(RESPONSE_TIMEOUT, is_writing=True)
            if is_readable:
                self._read()
            if is_writable:
                sent_bytes = self._write(unsent)
                unsent = unsent[sent_bytes:]

    @stable
    def next_response(self) -> ApiResponse:
        """Wait for the next response to any ``send``, however long that takes."""
        return self._take(self._inbox, timeout=None)

    def next_response_within(self, timeout: float) -> ApiResponse:
        """Like ``next_response``, but raise ``RefusedError`` after some seconds."""
        return self._take(self._inbox, timeout)

    def receive(self) -> list[ApiResponse]:
        """
        Return the responses to ``send`` that have arrived so far, without blocking.

        Raises:
            NodeStoppedError: The node has closed the connection.
        """
        if not self._inbox:
            self._read()
        responses = []
        while self._inbox:
            response = self._receive_one(self._inbox, timeout=None)
            if response is not None:
                responses.append(response)
        return responses

    def wait_for_responses(
        self, request_ids: Sequence[int], timeout: float | None = RESPONSE_TIMEOUT
    ) -> list[ApiResponse]:
        """
        Wait for the responses to some calls of ``send``, and return them in order.

        The responses to other calls of ``send`` are discarded in the meantime.
        """
        wanted = set(request_ids)
        responses: dict[int | None, ApiResponse] = {}
        while len(responses) < len(wanted):
            response = self._take(self._inbox, timeout)
            if response.request_id in wanted:
                responses[response.request_id] = response
        return [responses[request_id] for request_id in request_ids]

    def fileno(self) -> int:
        """
        Return the socket's file descriptor, for use with ``select``.

        Check ``has_buffered_responses`` before waiting for it to become readable.
        """
        return self._socket.fileno()

    @property
    def has_buffered_responses(self) -> bool:
        """Whether ``receive`` has work to do although the socket may be empty."""
        return bool(self._inbox)

    # --- Connecting -------------------------------------------------------------------

    @stable
    def reconnect(self, *, allow_new_identity: bool = False) -> None:
        """
        Connect again after the node has restarted. Pending requests are abandoned.

        Args:
            allow_new_identity: Internal. Whether to accept a node that has joined or
                left a team. A caller that would resend messages must not, because they
                were written for other people.

        Raises:
            NodeNotRunningError: The node has not restarted yet.
            RefusedError: The new process fails the checks that ``connect`` makes, or
                has a new identity.
        """
        previous_id = self.hello.id
        self.close()
        self._abandon_requests()
        self._partial_line.clear()
        self._content_bytes = 0
        self._upload_sizes.clear()
        self._unsent_upload_bytes = 0
        self.closing_error = None
        self._is_greeted = False
        self._is_awaiting_pong = False
        self._socket = _open_socket(self._data_dir)
        self.check_peer_user()
        self.read_greeting()
        if self.hello.id != previous_id and not allow_new_identity:
            raise RefusedError(
                "the node has joined or left a team, so its conversations have"
                " changed; run the command again"
            )

    def _abandon_requests(self) -> None:
        """Make open streams end with an error, so that their loops do not hang."""
        error = {"kind": "refused", "text": "the stream ended with its connection"}
        for request_id in list(self._pending):
            self._deliver({"id": request_id, "error": error})
        self._inbox.clear()

    def wait_for_node(
        self, timeout: float = RECONNECT_TIMEOUT, *, allow_new_identity: bool = False
    ) -> None:
        """
        Reconnect as soon as the node has restarted. See ``reconnect``.

        Raises:
            NodeNotRunningError: The node did not restart within ``timeout`` seconds.
        """
        deadline = time.monotonic() + timeout
        while True:
            try:
                return self.reconnect(allow_new_identity=allow_new_identity)
            except (NodeNotRunningError, NodeStoppedError):
                if time.monotonic() >= deadline:
                    raise
            time.sleep(RECONNECT_INTERVAL)

    def check_peer_user(self) -> None:
        """
        Check that the node runs as this user, root or the owner of the data directory.

        Anyone who can write to the directory could replace the socket with their own
        and read our messages. On Windows, the node proves its identity in another way.

        Raises:
            RefusedError: The node runs as any other user.
        """
        if sys.platform == "win32":
            return
        peer_uid = peer_user_id(self._socket)
        if peer_uid not in (None, 0, os.geteuid(), self._data_dir.stat().st_uid):
            raise RefusedError(
                f"the process listening in {self._data_dir} belongs to user {peer_uid},"
                " who does not own that directory; check the directory's permissions"
            )

    def read_greeting(self) -> None:
        """
        Read the node's greeting into ``hello`` and check its API version.

        Raises:
            RefusedError: The node rejected the connection or uses another version.
        """
        greeting, _ = self._next_response(self._inbox, GREETING_TIMEOUT)
        if "error" in greeting:
            raise _error_from_response(greeting)
        version = greeting.get("v")
        if isinstance(version, int) and version > API_VERSION:
            raise RefusedError(
                f"the node in {self._data_dir} is newer than this client; upgrade to"
                f" gossipchat {greeting.get('gossipchat')}"
            )
        if version != API_VERSION:
            raise RefusedError(
                f"the node in {self._data_dir} is older than this client; restart it"
                " with the installed version of gossipchat"
            )
        self.hello = self._convert(greeting, schema.Greeting)
        self._is_greeted = True

    # --- Decoding ---------------------------------------------------------------------

    def _take(self, inbox: _Inbox, timeout: float | None) -> ApiResponse:
        """Wait for an inbox's next response."""
        while True:
            response = self._receive_one(inbox, timeout)
            if response is not None:
                return response

    def _receive_one(self, inbox: _Inbox, timeout: float | None) -> ApiResponse | None:
        """Like ``_take``, but return None after resuming a stream that had paused."""
        response, result_type = self._next_response(inbox, timeout)
        if "paused" in response:
            self._require_complete_upload()
            # The stream's earlier items have all been taken, so there is room for more.
            self._send_and_forget(schema.ResumeRequest(stream=response["id"]))
            return None
        return self._decode(response, result_type)

    def _decode(self, response: JsonObject, result_type: Any) -> ApiResponse:
        request_id = response.get("id")
        if "item" in response:
            item = self._convert(response["item"], result_type)
            return ApiResponse(request_id=request_id, result=item, is_last=False)
        if "error" in response:
            error = _error_from_response(response)
            return ApiResponse(request_id=request_id, error=error)
        if "ok" in response:
            result = self._convert(response["ok"], result_type)
            return ApiResponse(request_id=request_id, result=result)
        return ApiResponse(request_id=request_id)

    def _convert(self, fields: object, result_type: type[ResultT]) -> ResultT:
        try:
            with _CONVERSION_LOCK, defer_interrupts():
                return convert_result(fields, result_type)
        except msgspec.ValidationError as exc:
            raise RefusedError(
                f"cannot read a response from the node in {self._data_dir} ({exc}); if"
                " it runs a newer release, upgrade this client, and otherwise restart"
                " it with the installed version of gossipchat"
            ) from None

    def _is_from_later_release(self, response: JsonObject) -> bool:
        """Return whether a response, or its item, is of a kind that we do not know."""
        if "item" not in response:
            is_known = "paused" in response or _is_last(response)
            return self._is_greeted and not is_known
        pending = self._pending.get(response.get("id", 0))
        if pending is None:
            return False
        return is_other_kind_of_item(response["item"], pending.result_type)

    # --- Socket I/O -------------------------------------------------------------------

    def _next_response(
        self, inbox: _Inbox, timeout: float | None
    ) -> tuple[JsonObject, Any]:
        deadline = None if timeout is None else time.monotonic() + timeout
        while not inbox:
            remaining = None if deadline is None else deadline - time.monotonic()
            self._poll(remaining)
            self._read()
        return inbox.popleft()

    def _deliver(self, response: JsonObject) -> None:
        """Put a response in its request's inbox, unless nobody is waiting for it."""
        request_id = response.get("id")
        if not isinstance(request_id, int):
            self._inbox.append((response, None))  # It is about the whole connection.
            return
        pending = self._pending.get(request_id)
        if pending is None:
            return
        pending.inbox.append((response, pending.result_type))
        if _is_last(response):
            del self._pending[request_id]

    def _poll(
        self, timeout: float | None, *, is_writing: bool = False
    ) -> tuple[bool, bool]:
        """Wait for the socket, and return whether it is readable and writable."""
        readers = [self.fileno()]
        writers = readers if is_writing else []
        readable, writable = wait_for_io(readers, writers, timeout, self.output_fd)
        if not readable and not writable:
            raise _timeout_error(self._data_dir)
        return bool(readable), bool(writable)

    def _write(self, data: memoryview) -> int:
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0
        except OSError:
            self._read()  # The node may have said why it closed the connection.
            raise self._disconnect_error() from None

    def _read(self) -> None:
        try:
            chunk = self._socket.recv(READ_SIZE)
        except BlockingIOError:
            return
        except OSError:
            chunk = b""
        if not chunk:
            raise self._disconnect_error()
        self._is_awaiting_pong = False
        position = 0
        while position < len(chunk):
            if self._content_bytes:
                position = self._take_content(chunk, position)
            else:
                position = self._take_line(chunk, position)

    def _take_line(self, chunk: bytes, start: int) -> int:
        """
        Parse one JSON response line from ``chunk``, or buffer it if it is incomplete.

        Returns the offset of the first byte of ``chunk`` that was not consumed.
        """
        end = chunk.find(b"\n", start)
        if end < 0:
            self._partial_line.append(chunk[start:])
            return len(chunk)
        response = self._parse_response(
            b"".join([*self._partial_line, chunk[start:end]])
        )
        self._partial_line.clear()
        if "error" in response and response.get("id") is None:
            self.closing_error = _error_from_response(response)
        if "bytes" in response:
            self._content_id = response["id"]
            self._content_bytes = response["bytes"]
        elif not self._is_from_later_release(response):
            self._deliver(response)
        return end + 1

    def _take_content(self, chunk: bytes, start: int) -> int:
        """
        Queue the file content in ``chunk`` as a streamed response item.

        Returns the offset of the first byte of ``chunk`` that was not consumed.
        """
        data = chunk[start : start + self._content_bytes]
        self._content_bytes -= len(data)
        self._deliver({"id": self._content_id, "item": {"data": data}})
        return start + len(data)

    def _parse_response(self, line: bytes) -> JsonObject:
        try:
            response = json.loads(line)
        except ValueError:
            response = None
        if not isinstance(response, dict):
            raise RefusedError(
                f"the process listening on {self._data_dir / API_FILE_NAME} is not a"
                " gossipchat node"
            )
        return response

    def _disconnect_error(self) -> NodeStoppedError:
        if not self._is_greeted:
            return NodeStoppedError(
                f"the node in {self._data_dir} closed the connection immediately; it"
                " may be shutting down or out of file descriptors (`ulimit -n`)"
            )
        return NodeStoppedError(
            f"the node in {self._data_dir} has stopped; restart it with"
            f" `{command_for(self._data_dir, 'node')}`"
        )


def _is_last(response: JsonObject) -> bool:
    """Return whether a response is the last one to its request."""
    return not response.keys().isdisjoint(("ok", "end", "error"))


def _error_from_response(response: JsonObject) -> GossipChatError:
    """Convert an error response to an exception of the matching class."""
    error = response["error"]
    if error["kind"] == "rate_limited":
        return RateLimitError(error["text"], float(error.get("retry_after", 1.0)))
    error_class = ERROR_KINDS.get(error["kind"], GossipChatError)
    if issubclass(error_class, RemoteError | RequestLostError):
        return error_class(error["text"], member=error.get("member", ""))
    return error_class(error["text"])


def _wait_for_launch(data_dir: Path, timeout: float) -> None:
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        if (data_dir / API_FILE_NAME).exists() or is_locked(data_dir / DATA_DIR_LOCK):
            return
        time.sleep(BACKLOG_RETRY_INTERVAL)


def _open_socket_once_started(data_dir: Path, startup_wait: float) -> socket.socket:
    deadline = time.monotonic() + startup_wait
    while True:
        try:
            return _open_socket(data_dir)
        except NodeNotRunningError:
            if not is_locked(data_dir / DATA_DIR_LOCK):
                raise
        if time.monotonic() >= deadline:
            raise NodeStartingError(
                f"the node in {data_dir} is still starting, or is embedded in a Python"
                " program and accepts no commands; check its log or try again"
            )
        time.sleep(BACKLOG_RETRY_INTERVAL)


def _open_socket(data_dir: Path) -> socket.socket:
    """Return a non-blocking socket that is connected to the node."""
    try:
        return _connect_socket(data_dir)
    except TimeoutError:
        raise _timeout_error(data_dir) from None
    except PermissionError:
        raise RefusedError(
            f"permission denied for {data_dir / API_FILE_NAME}; run this as the node's"
            " user or as a member of its --socket-group, or use your own --data DIR"
        ) from None
    except OSError:
        raise NodeNotRunningError(
            f"no node is running in {data_dir}; start one with"
            f" `{command_for(data_dir, 'node')}`"
        ) from None


if sys.platform == "win32":

    def _connect_socket(data_dir: Path) -> socket.socket:
        from gossipchat.client.loopback import connect_over_loopback

        # Whoever can write to the directory could have put their own port and secret
        # there, and would then receive our messages.
        exposure = describe_exposure(data_dir)
        if exposure is not None:
            raise RefusedError(exposure)
        # After a crash, the port may belong to a program that never responds.
        if not is_locked(data_dir / DATA_DIR_LOCK):
            raise ConnectionRefusedError
        return connect_over_loopback(data_dir / API_FILE_NAME, GREETING_TIMEOUT)

else:

    def _connect_socket(data_dir: Path) -> socket.socket:
        """Connect to the socket, retrying while the node's listen backlog is full."""
        deadline = time.monotonic() + GREETING_TIMEOUT
        with contextlib.ExitStack() as cleanup:
            sock = cleanup.enter_context(socket.socket(socket.AF_UNIX))
            sock.setblocking(False)
            while time.monotonic() < deadline:
                with contextlib.suppress(BlockingIOError):
                    sock.connect(os.fspath(data_dir / API_FILE_NAME))
                    cleanup.pop_all()
                    return sock
                time.sleep(BACKLOG_RETRY_INTERVAL)
            raise TimeoutError


def _timeout_error(data_dir: Path) -> RefusedError:
    return RefusedError(
        f"the node in {data_dir} is not responding; it may be frozen or overloaded, so"
        " check its log or try again"
    )
