"""
Replay missed messages to a client when it connects or joins a room.

Clients with ``draft/chathistory`` get no replay, because they request history
themselves. Replayed messages keep their original timestamps.
"""

from contextlib import closing

from twisted.internet.defer import Deferred

from gossipchat.api.message_streams import MessageQueue
from gossipchat.chat.model.bodies import WRITTEN_KINDS
from gossipchat.chat.model.conversation import Conversation, DirectConversation, Room
from gossipchat.chat.model.message import ChatMessage, StreamPosition
from gossipchat.frontends.irc.call import Call
from gossipchat.frontends.irc.delivery import MissedRange
from gossipchat.frontends.irc.relay import is_for
from gossipchat.frontends.irc.rendering import render_message

MAX_REPLAYED = 50
"""Maximum number of messages replayed for a room, or for all direct messages."""


async def replay_room(call: Call, room: Room, missed: MissedRange) -> None:
    """
    Send the most recent messages that a client missed in a room.

    Bots and clients that support ``draft/chathistory`` get no replay.
    """
    if "draft/chathistory" in call.client.capabilities or "B" in call.user.modes:
        return
    await send_stored_messages(call, await _read_missed_in_room(call, room, missed))


async def replay_direct_messages(call: Call, missed: MissedRange) -> None:
    """Send the most recent incoming direct messages that a client missed."""
    if "draft/chathistory" not in call.client.capabilities:
        await send_stored_messages(call, await _read_missed_direct(call, missed))


async def send_stored_messages(
    call: Call, queue: MessageQueue, batch_id: str | None = None
) -> None:
    """Add messages to a response as the client reads, skipping redacted ones."""
    with closing(queue):
        async for _ in call.paced(range(len(queue))):
            popped = queue.pop()
            message = await popped if isinstance(popped, Deferred) else popped
            if message and not message.redacted and _may_still_read(call, message):
                _send_stored_message(call, message, batch_id)


def _send_stored_message(
    call: Call, message: ChatMessage, batch_id: str | None
) -> None:
    rendered = render_message(call.directory, message)
    if rendered is not None:
        multiline_id = call.client.new_batch_id()
        for reply in rendered.replies_for(call.client, multiline_id, batch_id):
            call.add(reply)


def _may_still_read(call: Call, message: ChatMessage) -> bool:
    """Return False if the user has left the room while its history was being sent."""
    conversation = message.conversation
    is_direct = isinstance(conversation, DirectConversation)
    return (is_direct or conversation in call.user.rooms) and is_for(call.user, message)


async def _read_missed_in_room(
    call: Call, room: Room, missed: MissedRange
) -> MessageQueue:
    messages = await _latest_messages(call, room)
    if missed.after is not None:
        # Messages that arrived after a partition can be anywhere in the room's history,
        # so also read in the order of the live stream.
        limit = 4 * MAX_REPLAYED
        start = StreamPosition(news_number=missed.after + 1, n=0)
        messages += await call.view.news(room, start, limit)
    return _queue_missed(
        call, room.name, _latest_missed(call, messages, missed), missed
    )


async def _read_missed_direct(call: Call, missed: MissedRange) -> MessageQueue:
    messages: list[ChatMessage] = []
    updated = [
        state
        for state in await call.view.conversations()
        if isinstance(state.conversation, DirectConversation)
    ]
    updated.sort(key=lambda state: state.newest)
    for state in updated[-MAX_REPLAYED:]:
        latest = await _latest_messages(call, state.conversation)
        incoming = [message for message in latest if message.sender != call.user.id]
        messages = _latest_missed(call, messages + incoming, missed)
    return _queue_missed(call, call.client.nick, messages, missed)


async def _latest_messages(call: Call, conversation: Conversation) -> list[ChatMessage]:
    """
    Read a conversation's newest ``MAX_REPLAYED + 1`` messages.

    The extra message lets the caller detect that there are too many to replay.
    """
    return await call.view.span(
        conversation,
        after=None,
        before=None,
        limit=MAX_REPLAYED + 1,
        oldest=False,
        kinds=WRITTEN_KINDS,
    )


def _latest_missed(
    call: Call, candidates: list[ChatMessage], missed: MissedRange
) -> list[ChatMessage]:
    """
    Select the newest ``MAX_REPLAYED + 1`` messages that a client missed.

    The extra message lets the caller detect that there are too many to replay.
    """
    until = max(missed.until, call.network.delivery.news_at_start)
    # Without a timestamp, a message from history would look new.
    wants_history = "server-time" in call.client.capabilities
    by_position = {
        (message.order_key, message.id): message
        for message in candidates
        if missed.starts_before(message.news_number)
        and message.news_number <= until
        and (message.news_number > 0 or wants_history)
        and message.kind in WRITTEN_KINDS
        and is_for(call.user, message)
    }
    positions = sorted(by_position)[-MAX_REPLAYED - 1 :]
    return [by_position[position] for position in positions]


def _queue_missed(
    call: Call, target: str, messages: list[ChatMessage], missed: MissedRange
) -> MessageQueue:
    if missed.after is not None and len(messages) > MAX_REPLAYED:
        text = (
            f"Showing only the last {MAX_REPLAYED} missed messages."
            " Run `gossipchat history` to see the rest."
        )
        call.add_from_server("NOTICE", target, text)
    return MessageQueue(
        call.view, call.network.message_totals, messages[-MAX_REPLAYED:]
    )
