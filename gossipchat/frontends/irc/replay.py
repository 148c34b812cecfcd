"""
Replay missed messages to a client when it connects or joins a room.

Clients with ``draft/chathistory`` get no replay, because they request history
themselves. Replayed messages keep their original timestamps.
"""

from collections.abc import Iterable

from gossipchat.frontends.irc.call import Call
from gossipchat.frontends.irc.delivery import MissedRange
from gossipchat.frontends.irc.rendering import TEXT_KINDS, render_message
from gossipchat.node.api import ChatMessage, ChatNode, DirectConversation

MAX_REPLAYED = 50
"""Maximum number of messages replayed for a room, or for all direct messages."""


async def replay_room(call: Call, room: str, missed: MissedRange) -> None:
    """
    Send the most recent messages that a client missed in a room.

    Bots and clients that support ``draft/chathistory`` get no replay.
    """
    if "draft/chathistory" in call.client.capabilities or "B" in call.user.modes:
        return
    messages = await _latest_messages(call.node, room)
    if missed.after:
        # Messages that arrived after a partition can be anywhere in the room's history,
        # so also read in order of arrival.
        limit = 4 * MAX_REPLAYED
        messages += await call.node.messages(room, since=missed.after, limit=limit)
    _send_missed(call, room, messages, missed)


async def replay_direct_messages(call: Call, missed: MissedRange) -> None:
    """Send the most recent incoming direct messages that a client missed."""
    if "draft/chathistory" in call.client.capabilities:
        return
    messages: list[ChatMessage] = []
    conversations = await call.node.direct_conversations(call.user.session.nick)
    for conversation, _ in conversations[-MAX_REPLAYED:]:
        messages += [
            message
            for message in await _latest_messages(call.node, conversation)
            if message.nick != conversation.nick
            and message.wall_ms >= call.client.direct_history_start_ms
        ]
    _send_missed(call, call.client.nick, messages, missed)


def send_stored_messages(
    call: Call, messages: Iterable[ChatMessage], batch_id: str | None = None
) -> None:
    """Add messages from history to a response, skipping those that were redacted."""
    for message in messages:
        if message.redacted:
            continue
        rendered = render_message(call.directory, message, _target_of(call, message))
        if rendered is not None:
            for reply in rendered.replies_for(call.client, batch_id):
                call.add(reply)


async def _latest_messages(
    node: ChatNode, conversation: str | DirectConversation
) -> list[ChatMessage]:
    """Read the latest messages, with one extra to detect a truncated replay."""
    return await node.span(
        conversation,
        after=None,
        before=None,
        limit=MAX_REPLAYED + 1,
        oldest=False,
        kinds=TEXT_KINDS,
    )


def _send_missed(
    call: Call, target: str, candidates: list[ChatMessage], missed: MissedRange
) -> None:
    until = max(missed.until, call.network.delivery.arrival_at_start)
    by_position = {
        (message.hlc, message.id): message
        for message in candidates
        if missed.after < message.n <= until and message.kind in TEXT_KINDS
    }
    if missed.after and len(by_position) > MAX_REPLAYED:
        text = (
            f"Showing only the last {MAX_REPLAYED} missed messages."
            " Run `gossipchat history` to see the rest."
        )
        call.add_from_server("NOTICE", target, text)
    positions = sorted(by_position)[-MAX_REPLAYED:]
    send_stored_messages(call, [by_position[position] for position in positions])


def _target_of(call: Call, message: ChatMessage) -> str:
    """Return the channel or nick that a stored message was addressed to."""
    if message.room is None or not message.room.startswith("@"):
        return str(message.room)
    own_nick = call.user.session.nick
    is_outgoing = message.id.author == call.node.key and message.nick == own_nick
    nick = message.to if is_outgoing else own_nick
    _, recipient = call.directory.identify(message.peer or call.node.key, nick)
    return recipient.nick if recipient else nick
