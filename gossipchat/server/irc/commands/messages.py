"""The commands that send messages."""

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError
from gossipchat.server.irc.client import IrcClient
from gossipchat.server.irc.commands.status import answer_status_query
from gossipchat.server.irc.output import STATUS_NICK
from gossipchat.server.irc.paste import as_code
from gossipchat.server.irc.protocol import (
    ACTION_PREFIX,
    CTCP_DELIMITER,
    Capability,
    IrcRequest,
    Numeric,
    conversation_of,
    is_channel,
)
from gossipchat.server.irc.rendering import REPLY_TAGS


async def privmsg(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``PRIVMSG <target> <text>``."""
    target = request.params[0]
    text = " ".join(request.params[1:])
    if target.lower() == STATUS_NICK:
        await answer_status_query(client, text)
        return

    room = conversation_of(target)
    parent = next(filter(None, map(request.tags.get, REPLY_TAGS)), None)
    if text.startswith(ACTION_PREFIX):
        action = text.removeprefix(ACTION_PREFIX).removesuffix(CTCP_DELIMITER)
        await _send(client, schema.MeRequest(room=room, text=action))
    elif parent is None:
        await _send(
            client, schema.SayRequest(room=room, text=_translate(client, room, text))
        )
    else:
        await _require_in_conversation(client, parent, room)
        reply = schema.ReplyRequest(target=parent, text=_translate(client, room, text))
        await _send(client, reply)
    # Not before sending, because a line that is rate limited is handled again.
    client.paste.record(room, text)
    # A NOTICE does not count, because that is how scripts answer automatically.
    await client.relay.report_input(room)

    recipient = None if is_channel(target) else client.people.find(target)
    if recipient and recipient.absence:
        client.output.numeric(Numeric.RPL_AWAY, recipient.nick, recipient.absence)


async def notice(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``NOTICE <target> <text>``."""
    room = conversation_of(request.params[0])
    text = " ".join(request.params[1:])
    translated = _translate(client, room, text)
    await _send(client, schema.NoticeRequest(room=room, text=translated))
    client.paste.record(room, text)


async def tagmsg(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``TAGMSG``. Clients send typing hints unasked, so those get no error."""
    if "+typing" not in request.tags:
        raise RefusedError(
            "messages without text, such as reactions, are not supported"
        )


def _translate(client: IrcClient, room: str, text: str) -> str:
    """Refuse CTCP, protect code, and turn IRC's leading ``nick:`` into a mention."""
    if text.startswith(CTCP_DELIMITER):
        raise RefusedError("CTCP is not supported, except for ACTION")
    if client.paste.open_fence(room):
        return as_code(text)
    first_word = text.partition(" ")[0]
    is_addressed = first_word.endswith(":") and client.people.find(first_word[:-1])
    return f"@{text}" if is_addressed else text


async def _require_in_conversation(client: IrcClient, parent: str, room: str) -> None:
    """Keep a reply, which goes wherever its parent is, from reaching other people."""
    message = await client.api.request(schema.MessageRequest(target=parent))
    if room.casefold() not in (message.conversation, message.room.casefold()):
        raise RefusedError(f"message {parent} is in another conversation")


async def _send(client: IrcClient, request: schema.WriteRequest) -> None:
    sent = await client.api.request(request)
    if Capability.ECHO_MESSAGE not in client.output.capabilities:
        client.cursor.mark_shown(sent.id)
    if sent.warning:
        client.output.notice(f"Sent, but {sent.warning}.")
