"""Fetch history on request (https://ircv3.net/specs/extensions/chathistory)."""

from collections.abc import Sequence
from typing import NamedTuple

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.system.iso_times import iso_time, parse_iso_time
from gossipchat.server.irc.client import IrcClient
from gossipchat.server.irc.protocol import (
    Capability,
    IrcRequest,
    Reply,
    conversation_of,
    is_number,
)

MAX_PAGE_LENGTH = 100
"""Maximum number of messages that a client can request at once."""

BATCH_ID = "history"
"""A client's batches never overlap, so they can all have the same reference."""


class _Bound(NamedTuple):
    """An exclusive bound: either a message's ``sort_key`` or a time."""

    value: str
    is_time: bool = False

    def is_reached(self, message: schema.Message, *, is_forward: bool) -> bool:
        key = message.time if self.is_time else message.sort_key
        return key >= self.value if is_forward else key <= self.value


async def chathistory(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``CHATHISTORY <subcommand> <target> <bound>... <limit>``."""
    subcommand, target, *bounds, count = request.params
    subcommand = subcommand.upper()
    requested = int(count) if is_number(count) else 0
    limit = min(requested, MAX_PAGE_LENGTH) or MAX_PAGE_LENGTH
    try:
        if subcommand == "TARGETS":
            await _send_targets(client, [target, bounds[0]], limit)
            return
        query = _Query(client, conversation_of(target))
        messages = await query.select(subcommand, bounds, limit)
    except RefusedError as exc:
        params = ["CHATHISTORY", "INVALID_TARGET", subcommand, target, str(exc)]
        client.output.send(Reply("FAIL", params))
    except UsageError as exc:
        params = ["CHATHISTORY", "INVALID_PARAMS", subcommand, str(exc)]
        client.output.send(Reply("FAIL", params))
    else:
        _send_batch_line(client, f"+{BATCH_ID}", "chathistory", target)
        for message in messages:
            await client.output.pace()
            client.relay.send_stored(message, BATCH_ID)
        _send_batch_line(client, f"-{BATCH_ID}")


async def send_backlog(client: IrcClient, room: str) -> None:
    """Send what was written in a room before the person accepted its invitation."""
    if Capability.CHATHISTORY in client.output.capabilities:
        return
    messages = await _Query(client, room).select("LATEST", ["*"], MAX_PAGE_LENGTH)
    if len(messages) >= MAX_PAGE_LENGTH:
        text = "For earlier messages, use the web UI or `gossipchat history`."
        client.output.notice(text, room)
    for message in messages:
        await client.output.pace()
        client.relay.send_stored(message)
        client.cursor.mark_shown(message.id)


class _Query:
    """Read the part of a conversation's history that IRC can show."""

    def __init__(self, client: IrcClient, room: str) -> None:
        self._client = client
        self._room = room

    async def select(
        self, subcommand: str, bounds: Sequence[str], limit: int
    ) -> list[schema.Message]:
        """Return the messages that a subcommand selects, oldest first."""
        match subcommand, [await self._parse_bound(text) for text in bounds]:
            case "LATEST", [end]:
                return await self._read(None, end, limit, is_forward=False)
            case "BEFORE", [_Bound() as start]:
                return await self._read(start, None, limit, is_forward=False)
            case "AFTER", [_Bound() as start]:
                return await self._read(start, None, limit, is_forward=True)
            case "AROUND", [_Bound() as middle]:
                return await self._around(middle, limit)
            case "BETWEEN", [_Bound() as start, _Bound() as end]:
                # The bounds come in either order, and the wrong one selects nothing.
                forward = await self._read(start, end, limit, is_forward=True)
                return forward or await self._read(start, end, limit, is_forward=False)
        raise UsageError("unknown subcommand, or wrong number of parameters")

    async def _parse_bound(self, text: str) -> _Bound | None:
        if text == "*":
            return None
        if not text.startswith("msgid="):
            return _Bound(_parse_timestamp(text), is_time=True)
        request = schema.MessageRequest(target=text.removeprefix("msgid="))
        return _Bound((await self._client.api.request(request)).sort_key)

    async def _around(self, middle: _Bound, limit: int) -> list[schema.Message]:
        half = limit // 2
        earlier = await self._read(middle, None, half + 1, is_forward=False)
        start = _Bound(earlier[-half - 1].sort_key) if len(earlier) > half else None
        return await self._read(start, None, limit, is_forward=True)

    async def _read(
        self, start: _Bound | None, end: _Bound | None, limit: int, *, is_forward: bool
    ) -> list[schema.Message]:
        found = await self._walk(start, end, limit, is_forward=is_forward)
        return found if is_forward else found[::-1]

    async def _walk(
        self, start: _Bound | None, end: _Bound | None, limit: int, *, is_forward: bool
    ) -> list[schema.Message]:
        """Collect messages from ``start`` toward ``end``, nearest first."""
        # A client that pages by time continues after the last time that it received,
        # so a page must not end between two messages with the same time.
        keeps_ties = start is None or start.is_time
        max_length = limit + MAX_PAGE_LENGTH if keeps_ties else limit
        found: list[schema.Message] = []
        cursor = None if start is None else start.value
        while page := await self._fetch(cursor, is_forward=is_forward):
            for message in page:
                is_full = len(found) >= limit and message.time != found[-1].time
                is_past_end = end and end.is_reached(message, is_forward=is_forward)
                if is_full or is_past_end or len(found) == max_length:
                    return found
                if self._client.relay.is_in_history(message):
                    found.append(message)
            cursor = page[-1].sort_key
        return found

    async def _fetch(
        self, cursor: str | None, *, is_forward: bool
    ) -> list[schema.Message]:
        # Only ``all`` includes the replies in threads.
        request = schema.HistoryRequest(
            room=self._room,
            after=cursor if is_forward else None,
            before=None if is_forward else cursor,
            oldest=is_forward and cursor is None,
            all=True,
        )
        page = await self._client.api.fetch(request)
        return page if is_forward else page[::-1]


async def _send_targets(client: IrcClient, bounds: Sequence[str], limit: int) -> None:
    """List the conversations whose latest message lies between two times."""
    start, end = map(_parse_timestamp, bounds)
    earliest, latest = sorted((start, end))
    targets = []
    for each in await client.api.fetch(schema.ConversationsRequest()):
        if each.is_joined and each.last and earliest < each.last < latest:
            if each.is_group:
                await client.channels.refresh(each.id)
            name = each.id if each.person is None else each.name.removeprefix("@")
            targets.append((each.last, name))
    # As for BETWEEN, the limit counts from the first time, and the order is ascending.
    nearest = sorted(targets, reverse=start > end)[:limit]
    _send_batch_line(client, f"+{BATCH_ID}", "draft/chathistory-targets")
    for time, name in sorted(nearest):
        client.output.send(_in_batch(Reply("CHATHISTORY", ["TARGETS", name, time])))
    _send_batch_line(client, f"-{BATCH_ID}")


def _parse_timestamp(text: str) -> schema.IsoTime:
    return iso_time(parse_iso_time(text.removeprefix("timestamp=")))


def _in_batch(reply: Reply) -> Reply:
    return reply._replace(tags={**reply.tags, "batch": BATCH_ID})


def _send_batch_line(client: IrcClient, *params: str) -> None:
    if Capability.BATCH in client.output.capabilities:
        client.output.send(Reply("BATCH", params))
