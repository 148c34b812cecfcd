"""Fetch history on request (CHATHISTORY), and get or set read markers (MARKREAD)."""

from collections.abc import Sequence

from gossipchat.api.message_streams import MessageQueue
from gossipchat.chat.model.bodies import (
    WRITTEN_KINDS,
    MessageKind,
)
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.errors import UsageError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.commands.targets import (
    MAX_ECHOED_CHARACTERS,
    find_conversation,
    latest_message,
    parse_target,
)
from gossipchat.frontends.irc.protocol import Reply, is_number
from gossipchat.frontends.irc.rendering import (
    READ_MARKER_CAPABILITY,
    format_time,
    parse_time,
    render_read_marker,
)
from gossipchat.frontends.irc.replay import send_stored_messages
from gossipchat.node.messaging.person_view import PersonView
from gossipchat.node.times import parse_iso_time
from gossipchat.types import EntryId, SortPosition

MAX_PAGE_SIZE = 100
"""Maximum number of messages that a client can request at once."""

EVENT_KINDS = (
    MessageKind.TOPIC,
    MessageKind.MODE,
    MessageKind.KICK,
    MessageKind.REACT,
    MessageKind.TAGMSG,
    MessageKind.REDACT,
)
"""The kinds of message that history includes only with ``draft/event-playback``."""

PARAMETER_COUNTS = {
    "LATEST": 3,
    "BEFORE": 3,
    "AFTER": 3,
    "AROUND": 3,
    "BETWEEN": 4,
    "TARGETS": 3,
}
"""The number of parameters that follow each subcommand of CHATHISTORY."""

INVALID_BOUND = "Expected timestamp=<time> or msgid=<id>"

Bound = EntryId | int | None
"""A message ID, a wall-clock time in milliseconds, or None for an open end."""


async def chathistory(call: Call) -> None:
    """Handle ``CHATHISTORY <subcommand> <target> <bounds> <limit>``."""
    subcommand = call.params[0].upper()
    if subcommand not in PARAMETER_COUNTS:
        call.fail("INVALID_PARAMS", subcommand[:32], "Unknown command")
        return
    if len(call.params) - 1 < PARAMETER_COUNTS[subcommand]:
        call.fail("INVALID_PARAMS", subcommand, "Insufficient parameters")
        return

    requested = int(call.params[-1][:6]) if is_number(call.params[-1]) else 0
    limit = min(requested, MAX_PAGE_SIZE) or MAX_PAGE_SIZE
    if subcommand == "TARGETS":
        await _send_targets(call, limit)
    else:
        await _send_history(call, subcommand, limit)


async def markread(call: Call) -> None:
    """Handle ``MARKREAD <target> [timestamp=<time>]``, which gets or sets a marker."""
    if not call.params:
        call.fail("NEED_MORE_PARAMS", "Missing parameters")
        return
    target = call.params[0]
    conversation = parse_target(call, target)
    if len(call.params) == 1:
        call.add(await _read_marker(call, conversation))
        return
    wall_ms = _parse_timestamp(call.params[1])
    if wall_ms is None or wall_ms < 0:
        text = "Expected timestamp=YYYY-MM-DDThh:mm:ss.sssZ"
        call.fail("INVALID_PARAMS", target, text)
        return
    if conversation is None:
        call.fail("INVALID_PARAMS", target, "No such channel or nick")
        return

    previous_ms = await call.view.reading.read_until_ms(conversation)
    call.user.moving_markers.append(conversation)
    try:
        await call.view.reading.mark_read_until(conversation, wall_ms)
    finally:
        call.user.moving_markers.remove(conversation)
    reply = await _read_marker(call, conversation)
    call.add(reply)
    if await call.view.reading.read_until_ms(conversation) != previous_ms:
        for client in list(call.user.clients):
            is_interested = READ_MARKER_CAPABILITY in client.capabilities
            if is_interested and client is not call.client:
                client.send_now(reply)


async def _read_marker(call: Call, conversation: Conversation | None) -> Reply:
    wall_ms = (
        None
        if conversation is None
        else await call.view.reading.read_until_ms(conversation)
    )
    return render_read_marker(call.network.server_name, call.params[0], wall_ms)


class _HistoryQuery:
    """Read one page of a conversation's history. Pages are ordered oldest first."""

    def __init__(
        self,
        view: PersonView,
        conversation: Conversation,
        kinds: Sequence[MessageKind],
        limit: int,
    ) -> None:
        self._view = view
        self._conversation = conversation
        self._kinds = kinds
        self._limit = limit

    async def run(self, subcommand: str, bounds: Sequence[Bound]) -> list[ChatMessage]:
        """
        Return the messages that a subcommand selects.

        Raises:
            UsageError: One of the bounds is a message that this node does not have.
        """
        start = bounds[0]
        if subcommand == "AROUND":
            return await self._around(start)
        if subcommand == "LATEST":
            return await self._page(start, after=start, before=None, oldest=False)
        if subcommand == "AFTER":
            return await self._page(start, after=start, before=None, oldest=True)
        if subcommand == "BEFORE":
            return await self._page(start, after=None, before=start, oldest=False)

        # BETWEEN takes its bounds in either order, and the wrong order selects nothing.
        end = bounds[1]
        forward = await self._page(start, after=start, before=end, oldest=True)
        return forward or await self._page(start, after=end, before=start, oldest=False)

    async def _page(
        self, start: Bound, *, after: Bound, before: Bound, oldest: bool
    ) -> list[ChatMessage]:
        """
        Read one page of history.

        If ``start`` is a timestamp, the page is extended to include every message that
        has the same timestamp as the message at its far end.
        """
        if isinstance(start, EntryId):
            return await self._read(after, before, self._limit, oldest=oldest)
        limit = self._limit + MAX_PAGE_SIZE
        messages = await self._read(after, before, limit, oldest=oldest)
        times = [message.wall_ms for message in messages]
        if oldest:
            return messages[: _page_size(times, self._limit)]
        return messages[-_page_size(times[::-1], self._limit) :]

    async def _around(self, middle: Bound) -> list[ChatMessage]:
        """
        Read a page of messages centered on ``middle``.

        The earlier half is read first, and the later half continues from its last
        message. The middle message is never fetched by its ID, because that would let a
        client read a message from any other conversation.
        """
        half = self._limit // 2
        earlier = await self._read(None, middle, half + 1, oldest=False)
        last_earlier = earlier[-1].position if earlier else None
        later = await self._read(last_earlier, None, self._limit, oldest=True)
        if len(earlier) > half:
            # The extra message was read only so that there is one to continue from.
            earlier = earlier[1:]
        return [*earlier, *later][: self._limit]

    async def _read(
        self, after: Bound | SortPosition, before: Bound, limit: int, *, oldest: bool
    ) -> list[ChatMessage]:
        return await self._view.span(
            self._conversation,
            after=after,
            before=before,
            limit=limit,
            oldest=oldest,
            kinds=self._kinds,
        )


async def _send_history(call: Call, subcommand: str, limit: int) -> None:
    target = call.params[1]
    bound_texts = call.params[2 : PARAMETER_COUNTS[subcommand]]
    bounds = [_parse_bound(text) for text in bound_texts]
    is_open_ended = subcommand == "LATEST" and bound_texts[0] == "*"
    if None in bounds and not is_open_ended:
        call.fail("INVALID_PARAMS", subcommand, INVALID_BOUND)
        return
    conversation = find_conversation(call, target)
    if conversation is None:
        text = "No history is available for that target"
        call.fail("INVALID_TARGET", subcommand, target[:MAX_ECHOED_CHARACTERS], text)
        return

    kinds: tuple[MessageKind, ...] = WRITTEN_KINDS
    if "draft/event-playback" in call.client.capabilities:
        kinds += EVENT_KINDS
    query = _HistoryQuery(call.view, conversation, kinds, limit)
    try:
        messages = await query.run(subcommand, bounds)
    except UsageError as exc:
        call.fail("MESSAGE_ERROR", subcommand, target, str(exc))
        return

    tags = {"draft/chathistory-end": ""} if len(messages) < limit else {}
    queue = MessageQueue(call.view, call.network.message_totals, messages)
    # The client may take long to read, and only the queue's size is limited.
    del messages
    batch_id = _open_batch(call, ["chathistory", target], tags)
    await send_stored_messages(call, queue, batch_id)
    _close_batch(call, batch_id)


async def _send_targets(call: Call, limit: int) -> None:
    """List the conversations whose latest message lies between two timestamps."""
    first = _parse_timestamp(call.params[1])
    second = _parse_timestamp(call.params[2])
    if first is None or second is None:
        call.fail("INVALID_PARAMS", "TARGETS", "Expected two timestamp=<time> values")
        return

    targets = sorted(
        (wall_ms, target)
        for wall_ms, target in await _latest_activity(call)
        if min(first, second) < wall_ms < max(first, second)
    )
    size = _page_size([wall_ms for wall_ms, _ in targets], limit)
    batch_id = _open_batch(call, ["draft/chathistory-targets"], tags={})
    server_name = call.network.server_name
    async for wall_ms, target in call.paced(targets[:size]):
        params = ["TARGETS", target, format_time(wall_ms)]
        call.add(Reply(server_name, "CHATHISTORY", params, {"batch": batch_id}))
    _close_batch(call, batch_id)


async def _latest_activity(call: Call) -> list[tuple[int, str]]:
    """Return the time of the latest message in each of the caller's conversations."""
    activity: list[tuple[int, str]] = []
    for room in list(call.user.rooms):
        message = await latest_message(call, room, WRITTEN_KINDS)
        if message is not None:
            activity.append((message.wall_ms, room.name))
    for state in await call.view.conversations():
        conversation = state.conversation
        if isinstance(conversation, DirectConversation) and state.last is not None:
            nick = call.directory.nick_of(conversation.other(call.user.id))
            activity.append((parse_iso_time(state.last), nick))
    return activity


def _page_size(times: Sequence[int], limit: int) -> int:
    """
    Return a page size that keeps messages with the same timestamp together.

    The size is at least ``limit``. A client that pages by time continues after the last
    timestamp that it received, so it would never get the remaining messages with that
    timestamp.
    """
    size = limit
    while size < len(times) and times[size] == times[size - 1]:
        size += 1
    return size


def _parse_timestamp(text: str) -> int | None:
    name, _, value = text.partition("=")
    return parse_time(value) if name == "timestamp" else None


def _parse_bound(text: str) -> Bound:
    """Parse ``timestamp=...`` or ``msgid=...``, and return None if it is invalid."""
    name, _, value = text.partition("=")
    if name != "msgid":
        return _parse_timestamp(text)
    try:
        return EntryId.parse(value)
    except UsageError:
        return None


def _open_batch(call: Call, params: list[str], tags: dict[str, str]) -> str:
    batch_id = call.client.new_batch_id()
    if "batch" in call.client.capabilities:
        server_name = call.network.server_name
        opening = Reply(server_name, "BATCH", [f"+{batch_id}", *params], tags)
        call.response.open_batch(opening)
    return batch_id


def _close_batch(call: Call, batch_id: str) -> None:
    if "batch" in call.client.capabilities:
        call.add_from_server("BATCH", f"-{batch_id}")


COMMANDS = {
    "CHATHISTORY": Command(chathistory, min_params=1, capability="draft/chathistory"),
    "MARKREAD": Command(markread, capability=READ_MARKER_CAPABILITY),
}
