"""The client API of a node with chat."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.abstract import FileDescriptor
from twisted.python.failure import Failure

from gossipchat.api import schema
from gossipchat.api.protocol import JsonObject
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import PersonId
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.connection import ApiConnection
from gossipchat.server.api.dispatch import HasRights
from gossipchat.server.api.handlers import cluster
from gossipchat.server.api.message_streams import MessageTotals
from gossipchat.server.api.turns import Pacer
from gossipchat.server.api.uploads import IncomingFile, UploadRegistry

UPLOAD_READ_BYTES = 256 * 1024
"""Size of the reads during an upload. Each takes a turn of the reactor."""


class ChatApi:
    """
    Creates the connections for the local socket of a node with chat.

    Args:
        node: The node that carries out the requests.
    """

    def __init__(self, node: ChatNode) -> None:
        self.member = node.member
        self._node = node
        self._totals = MessageTotals("socket_streams")
        self.member.memory_sources.append(self._totals.usage)

    def connect(self, pacer: Pacer) -> ApiConnection:
        """Create the connection for a new client, who acts as the node's owner."""
        return ChatConnection(self._node, wall_ms, pacer, self._totals, person=None)


class ChatConnection(ApiConnection):
    """
    A connection that serves all requests, and carries the content of files too.

    Args:
        node: The node that carries out the requests.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
        pacer: Spreads pipelined requests and long streams over turns of the reactor.
        totals: Limits the memory that queued messages use in all of the frontend's
            streams.
        person: The person who has signed in, or None for the local socket, which acts
            as the node's owner and can also administer the node.
        session: The ID of the session that the person signed in with.
        uploads: A shared registry of uploads, for a frontend that receives their
            content on a separate connection.
    """

    def __init__(
        self,
        node: ChatNode,
        wall_ms: Callable[[], int],
        pacer: Pacer,
        totals: MessageTotals,
        *,
        person: PersonId | None,
        session: str | None = None,
        uploads: UploadRegistry | None = None,
    ) -> None:
        caller = Caller(
            node=node,
            wall_ms=wall_ms,
            totals=totals,
            signed_in=person,
            session=session,
            registry={} if uploads is None else uploads,
        )
        super().__init__(caller, _ChatRequests(), pacer)
        self._incoming: IncomingFile | None = None
        """The upload whose content the client is sending in place of requests."""

    def rawDataReceived(self, data: bytes) -> None:
        """
        Feed raw bytes to the current upload, and resume parsing requests at its end.
        """
        incoming = self._incoming
        if incoming is None:
            return
        rest = incoming.feed(data)
        if self._incoming is not None and not incoming.remaining_bytes:
            self._incoming = None
            self.transport.bufferSize = FileDescriptor.bufferSize
            self.setLineMode(rest)  # type: ignore[no-untyped-call]

    def _request_succeeded(self, result: object, request_id: int) -> None:
        if isinstance(result, IncomingFile):
            self._receive_content(result)
            result = schema.Done()
        super()._request_succeeded(result, request_id)

    def _send_item(self, request_id: int, item: schema.Result) -> int:
        if not isinstance(item, schema.FileData):
            return super()._send_item(request_id, item)
        header_size = self._send({"id": request_id, "bytes": len(item.data)})
        self.transport.write(item.data)
        return header_size + len(item.data)

    def _receive_content(self, incoming: IncomingFile) -> None:
        incoming.start(self._set_waiting_for_disk).addErrback(self._upload_failed)
        if incoming.remaining_bytes:
            self._incoming = incoming
            self.transport.bufferSize = UPLOAD_READ_BYTES
            self.setRawMode()  # type: ignore[no-untyped-call]

    def _set_waiting_for_disk(self, is_waiting: bool) -> None:
        self._is_waiting_for_disk = is_waiting
        self._apply_backpressure()

    def _upload_failed(self, failure: Failure) -> None:
        # The connection stays in raw mode and closes, so that the rest of the file can
        # never be mistaken for requests.
        self._incoming = None
        if not self._disconnected:
            self._send_error(failure, None)
            self.close()


class _ChatRequests:
    """Loads the chat's handlers on demand. Many nodes need none, or only messages."""

    def dispatch(self, caller: HasRights, name: str, fields: JsonObject) -> Any:
        """Carry out a request, and return what its handler returns."""
        if name in cluster.HANDLERS:
            return cluster.HANDLERS.dispatch(caller, name, fields)
        from gossipchat.server.api.handlers import messages

        if name in messages.HANDLERS:
            return messages.HANDLERS.dispatch(caller, name, fields)
        from gossipchat.server.api.chat_handlers import HANDLERS

        return HANDLERS.dispatch(caller, name, fields)
