"""Carry out the RPC commands of a client that has authenticated."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import cache, partial
from itertools import count
from typing import Any, NamedTuple

from twisted.python.failure import Failure

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import GossipChatError, RefusedError, UsageError
from gossipchat.base.log_levels import log_level
from gossipchat.cluster.member.async_utils import Unsubscribe
from gossipchat.cluster.member.changes import (
    MEMBER_EVENTS,
    Change,
    MemberReaped,
    UserEvent,
)
from gossipchat.cluster.member.monitoring.log_events import LogLine
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member, QueryReceived, QueryReply
from gossipchat.cluster.membership.serf.patterns import search_regex
from gossipchat.cluster.membership.serf.queries import PING_QUERY
from gossipchat.cluster.wire.keyring import parse_key
from gossipchat.server.api.turns import Pacer
from gossipchat.server.config.event_filters import is_event_type, matches_event
from gossipchat.server.config.settings import settings_of
from gossipchat.server.node_info import describe_node
from gossipchat.server.serf_rpc import protocol
from gossipchat.server.serf_rpc.output import RpcOutput
from gossipchat.server.serf_rpc.protocol import RpcRequest, encode_response

MAX_STREAMS = 32
"""Maximum number of event streams on one connection."""

MAX_PENDING_QUERIES = 256
"""Number of recent queries that a client can still respond to."""

NANOSECONDS_PER_SECOND = 1e9

_SERF_LOG_LEVELS = {"error": "ERR", "critical": "ERR"}

Response = Iterable[bytes]


class RpcSession:
    """
    Runs the Serf RPC commands of one client, and tracks its open event streams.

    Args:
        node: The local node.
        output: Receives the records of the streams.
        pacer: Spreads long responses over turns of the reactor.
        now: Returns the reactor's time in seconds.
    """

    def __init__(
        self,
        node: RunningMember,
        output: RpcOutput,
        pacer: Pacer,
        now: Callable[[], float],
    ) -> None:
        self._node = node
        self._output = output
        self._pacer = pacer
        self._now = now
        self._streams: dict[int, Unsubscribe] = {}
        self._monitor_seq: int | None = None
        self._query_ids = count(1)
        self._queries = BoundedDict[int, QueryReceived](MAX_PENDING_QUERIES)

    async def run(self, request: RpcRequest) -> Response:
        """Execute a Serf RPC request, and return its encoded response."""
        command = COMMANDS[request.command]
        try:
            return await command.run(self, request)
        except GossipChatError as exc:
            # Clients read the body even after an error.
            return [encode_response(request.seq, command.empty_response, str(exc))]

    def close(self) -> None:
        """Stop all streams."""
        while self._streams:
            _, unsubscribe = self._streams.popitem()
            unsubscribe()

    # --- Members ----------------------------------------------------------------------

    async def _members(self, request: RpcRequest) -> Response:
        wanted = request.body or protocol.MemberFilterBody()

        @cache
        def matches(expression: str, value: str) -> bool:
            return search_regex(f"^{expression}$", value)[0]

        members = []
        for name in self._node.members.names():
            member = self._node.members.named(name)
            if member is None:
                continue
            for expression, value in _conditions(wanted, member):
                await self._pacer.step()
                if not matches(expression, value):
                    break
            else:
                members.append(member)
            await self._pacer.step()
        return protocol.encode_member_list(request.seq, members)

    async def _join(self, request: RpcRequest) -> Response:
        if request.body.replay and not self._node.settings.replay:
            raise RefusedError("to replay events, start the node with --replay")
        joined = await self._node.joining.join_any(request.body.existing)
        return [encode_response(request.seq, {"Num": joined})]

    async def _leave(self, request: RpcRequest) -> Response:
        await self._node.leave()
        return [encode_response(request.seq)]

    async def _force_leave(self, request: RpcRequest) -> Response:
        self._node.members.force_leave(request.body.node, prune=request.body.prune)
        return [encode_response(request.seq)]

    async def _tags(self, request: RpcRequest) -> Response:
        body: protocol.TagsBody = request.body
        dropped = [tag for tag in body.delete_tags if tag not in body.tags]
        await self._node.members.set_tags(body.tags, dropped)
        return [encode_response(request.seq)]

    async def _get_coordinate(self, request: RpcRequest) -> Response:
        coordinate = self._node.members.coordinate_of(request.body.node)
        fields: dict[str, object] = {}
        if coordinate is not None:
            fields = {
                "Vec": coordinate.vec,
                "Error": coordinate.error,
                "Adjustment": coordinate.adjustment,
                "Height": coordinate.height,
            }
        body = {"Coord": fields, "Ok": coordinate is not None}
        return [encode_response(request.seq, body)]

    async def _stats(self, request: RpcRequest) -> Response:
        info = describe_node(self._node)
        info["event_handlers"] = {
            event_type if ":" in event_type else f"{event_type}:": handler.command
            for handler in settings_of(self._node).event_handlers
            for event_type in handler.types
        }
        body = {
            section: {name: _as_go_text(value) for name, value in values.items()}
            for section, values in info.items()
        }
        return [encode_response(request.seq, body)]

    async def _keys(self, request: RpcRequest) -> Response:
        operation = request.command.partition("-")[0]
        key = None if request.body is None else parse_key(request.body.key)
        # Serf's clients have no way to confirm a change, and Serf never asks.
        result = await self._node.cluster_keys.request(operation, key, force=True)
        error = ""
        if result.problems:
            error = f"{len(result.problems)}/{result.members} nodes reported failure"
        elif result.answered < result.members:
            error = f"{result.answered}/{result.members} nodes reported success"
        body = {
            "Messages": result.problems,
            "Keys": result.keys if key is None else None,
            "NumNodes": result.members,
            "NumErr": len(result.problems),
            "NumResp": result.answered,
        }
        return [encode_response(request.seq, body, error)]

    # --- Events and queries -----------------------------------------------------------

    async def _event(self, request: RpcRequest) -> Response:
        body: protocol.EventBody = request.body
        await self._node.queries.send_event(
            body.name, protocol.to_bytes(body.payload), body.coalesce
        )
        return [encode_response(request.seq)]

    async def _query(self, request: RpcRequest) -> Response:
        body: protocol.QueryBody = request.body
        if body.name == PING_QUERY:
            return await self._ping(request.seq)
        # The local node replies to the query before the RPC response has been queued,
        # so buffer its records until then.
        early_records: list[bytes] = []
        send: Callable[[bytes], object] = early_records.append

        def on_reply(reply: QueryReply) -> None:
            kind = "ack" if reply.ack else "response"
            send(_query_record(request.seq, kind, reply.sender, reply.payload))

        failures: list[Failure] = []
        finished = self._node.queries.send_query(
            body.name,
            protocol.to_bytes(body.payload),
            body.timeout / NANOSECONDS_PER_SECOND or None,
            on_reply,
            body.filter_nodes,
            body.filter_tags,
            acks=body.request_ack,
            relay_factor=body.relay_factor,
        )
        finished.addErrback(failures.append)
        if failures:
            failures[0].raiseException()
        self._output.respond([encode_response(request.seq), *early_records])
        send = self._output.send_record
        # Unlike a reply, this record must not be dropped: the client waits for it.
        done = _query_record(request.seq, "done")
        finished.addCallback(lambda _: self._output.respond([done]))
        return []

    async def _ping(self, seq: int) -> Response:
        acked = (await self._node.members.reachability()).acked
        acks = [_query_record(seq, "ack", name) for name in acked]
        return [encode_response(seq), *acks, _query_record(seq, "done")]

    async def _respond(self, request: RpcRequest) -> Response:
        query = self._queries.pop(request.body.id, None)
        if query is None or self._now() > query.deadline:
            raise RefusedError("No pending queries matching ID")
        self._node.queries.respond(query, protocol.to_bytes(request.body.payload))
        return [encode_response(request.seq)]

    # --- Streams ----------------------------------------------------------------------

    async def _stream(self, request: RpcRequest) -> Response:
        types = tuple(name or "*" for name in request.body.type.split(","))
        if not all(map(is_event_type, types)):
            raise UsageError("Invalid event filter")
        self._require_room_for_stream(request.seq)
        self._output.respond([encode_response(request.seq)])
        send = partial(self._send_event, request.seq, frozenset(types))
        self._streams[request.seq] = self._node.observers.add(send)
        return []

    def _send_event(self, seq: int, types: frozenset[str], event: object) -> None:
        record: dict[str, Any]
        match event:
            case Change(kind, member):
                record = _member_event(MEMBER_EVENTS[kind], member)
            case MemberReaped(member):
                record = _member_event("member-reap", member)
            case UserEvent():
                record = _named_event("user", event.ltime, event.name, event.payload)
                record["Coalesce"] = event.coalesce
            case QueryReceived():
                ltime, _ = event.query
                record = _named_event("query", ltime, event.name, event.payload)
            case _:
                return
        if not matches_event(types, record["Event"], record.get("Name", "")):
            return
        if isinstance(event, QueryReceived):
            record["ID"] = next(self._query_ids)
            self._queries.put(record["ID"], event)
        self._output.send_record(encode_response(seq, record))

    async def _monitor(self, request: RpcRequest) -> Response:
        try:
            level = log_level(request.body.log_level)
        except UsageError:
            name = request.body.log_level.upper()
            raise UsageError(f"Unknown log level: {name}") from None
        if self._monitor_seq in self._streams:
            raise RefusedError("Monitor already exists")
        self._require_room_for_stream(request.seq)
        log = self._node.log
        record = partial(_log_record, request.seq)
        self._output.respond([encode_response(request.seq)])
        self._output.respond(map(record, log.recent(level)))
        self._monitor_seq = request.seq
        self._streams[request.seq] = log.watch(
            level, lambda line: self._output.send_record(record(line))
        )
        return []

    async def _stop(self, request: RpcRequest) -> Response:
        unsubscribe = self._streams.pop(request.body.stop, None)
        if unsubscribe is not None:
            unsubscribe()
        if request.body.stop == self._monitor_seq:
            self._monitor_seq = None
        return [encode_response(request.seq)]

    def _require_room_for_stream(self, seq: int) -> None:
        if seq in self._streams:
            raise RefusedError("Stream with given sequence exists")
        if len(self._streams) >= MAX_STREAMS:
            raise RefusedError(f"a connection can have at most {MAX_STREAMS} streams")


class RpcCommand(NamedTuple):
    """The definition of a Serf RPC command: its handler and its request body's type."""

    run: Callable[[RpcSession, RpcRequest], Awaitable[Response]]
    body_type: type[protocol.RpcBody] | None
    empty_response: object = None
    """The body that accompanies an error, if the command's response has a body."""


COMMANDS = {
    "members": RpcCommand(RpcSession._members, None, {"Members": []}),
    "members-filtered": RpcCommand(
        RpcSession._members, protocol.MemberFilterBody, {"Members": []}
    ),
    "join": RpcCommand(RpcSession._join, protocol.JoinBody, {"Num": 0}),
    "leave": RpcCommand(RpcSession._leave, None),
    "force-leave": RpcCommand(RpcSession._force_leave, protocol.NodeBody),
    "tags": RpcCommand(RpcSession._tags, protocol.TagsBody),
    "get-coordinate": RpcCommand(RpcSession._get_coordinate, protocol.NodeBody, {}),
    "stats": RpcCommand(RpcSession._stats, None, {}),
    "install-key": RpcCommand(RpcSession._keys, protocol.KeyBody, {}),
    "use-key": RpcCommand(RpcSession._keys, protocol.KeyBody, {}),
    "remove-key": RpcCommand(RpcSession._keys, protocol.KeyBody, {}),
    "list-keys": RpcCommand(RpcSession._keys, None, {}),
    "event": RpcCommand(RpcSession._event, protocol.EventBody),
    "query": RpcCommand(RpcSession._query, protocol.QueryBody),
    "respond": RpcCommand(RpcSession._respond, protocol.RespondBody),
    "stream": RpcCommand(RpcSession._stream, protocol.StreamBody),
    "monitor": RpcCommand(RpcSession._monitor, protocol.MonitorBody),
    "stop": RpcCommand(RpcSession._stop, protocol.StopBody),
}
"""Every command except ``handshake`` and ``auth``, which the connection handles."""


def _conditions(
    wanted: protocol.MemberFilterBody, member: Member
) -> list[tuple[str, str]]:
    """
    Return the (regular expression, value) pairs that test a member against a filter.

    The member passes a ``members-filtered`` request if every value matches.
    """
    conditions = [
        (expression, member.tags.get(tag, ""))
        for tag, expression in wanted.tags.items()
    ]
    if wanted.status:
        conditions.append((wanted.status, protocol.STATUS_NAMES[member.status]))
    if wanted.name:
        conditions.append((wanted.name, member.name))
    return conditions


def _as_go_text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _member_event(kind: str, member: Member) -> dict[str, Any]:
    return {"Event": kind, "Members": [protocol.member_record(member)]}


def _named_event(kind: str, ltime: int, name: str, payload: bytes) -> dict[str, Any]:
    return {"Event": kind, "LTime": ltime, "Name": name, "Payload": payload or None}


def _query_record(
    seq: int, kind: str, sender: str = "", payload: bytes | None = None
) -> bytes:
    return encode_response(seq, {"Type": kind, "From": sender, "Payload": payload})


def _log_record(seq: int, line: LogLine) -> bytes:
    date, _, time = line.time.partition("T")
    level = _SERF_LOG_LEVELS.get(line.level, line.level.upper())
    text = f"{date.replace('-', '/')} {time[:8]} [{level}] {line.message}"
    return encode_response(seq, {"Log": text})
