"""
Send, react to and redact messages.

Each message becomes an entry in the node's log, and ``relay`` delivers it once it is on
disk. A message that exceeds the node's rate limit is retried, not rejected.
"""

from collections.abc import Mapping
from functools import partial

from msgspec import Struct
from msgspec.structs import replace
from twisted.python.failure import Failure

from gossipchat.errors import (
    GossipChatError,
    RateLimitError,
    UsageError,
)
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.client import MultilineBatch
from gossipchat.frontends.irc.commands.capabilities import (
    MAX_MULTILINE_BYTES,
    MAX_MULTILINE_LINES,
)
from gossipchat.frontends.irc.commands.status import STATUS_NICK, handle_status_query
from gossipchat.frontends.irc.commands.targets import (
    MAX_ECHOED_CHARACTERS,
    find_conversation,
    parse_room,
    room_exists,
)
from gossipchat.frontends.irc.commands.writes import write_and_echo
from gossipchat.frontends.irc.dispatcher import handle_internal_error
from gossipchat.frontends.irc.protocol import (
    Reply,
    client_only_tags,
    format_tags,
    is_channel,
)
from gossipchat.frontends.irc.rendering import (
    ACTION_PREFIX,
    ACTION_SUFFIX,
    CONCAT_OFFSETS_TAG,
    REACT_TAG,
    UNREACT_TAG,
)
from gossipchat.node.api import UNKNOWN_RECIPIENT, EntryId, casefold_name

MAX_TARGETS = 4

EPHEMERAL_TAGS = ("+typing", "+draft/typing")
"""Tags that are dropped, because they are not worth storing in every node's log."""

MAX_REACTIONS_SEARCHED = 1_000
"""Number of a room's most recent reactions that are searched for the one to remove."""


class _Draft(Struct, frozen=True, kw_only=True):
    """An outgoing message, reaction or redaction to submit to the node."""

    kind: str
    text: str = ""
    tags: Mapping[str, str]
    conversation: str = ""
    """The room, or the recipient of a direct message in the node's ``@`` notation."""
    recipient_nick: str = ""
    """The recipient of a direct message, as named in error replies."""
    refers_to: EntryId | None = None
    """The message that a reaction or redaction applies to."""


async def privmsg(call: Call) -> None:
    """Handle ``PRIVMSG <targets> <text>``."""
    if "batch" in call.request.tags:
        _add_line_to_batch(call)
    elif not call.params:
        call.reply("411", "No recipient given (PRIVMSG)")
    elif not call.param(1).strip():
        call.reply("412", "No text to send")
    else:
        await _send_text(call, "say", call.params[1])


async def notice(call: Call) -> None:
    """Handle ``NOTICE <targets> <text>``, which never causes an error numeric."""
    if "batch" in call.request.tags:
        _add_line_to_batch(call)
    elif call.param(1).strip():
        await _send_text(call, "notice", call.params[1])


async def tagmsg(call: Call) -> None:
    """
    Handle ``TAGMSG <targets>``.

    Reaction tags add or remove a reaction. Other tags are relayed to the targets.
    """
    tags = _stored_tags(call)
    if not tags:
        return
    parent_id = _parent_id(tags)
    if parent_id is not None and REACT_TAG in tags:
        emoji = tags[REACT_TAG]
        _submit(call, _Draft(kind="react", text=emoji, tags=tags, refers_to=parent_id))
        return
    if parent_id is not None and UNREACT_TAG in tags:
        reaction_id = await _find_own_reaction(call, parent_id, tags[UNREACT_TAG])
        if reaction_id is not None:
            _submit(call, _Draft(kind="redact", tags=tags, refers_to=reaction_id))
            return
    for target in call.params[0].split(",")[:MAX_TARGETS]:
        _send_to_target(call, target, _Draft(kind="tagmsg", tags=tags))


async def redact(call: Call) -> None:
    """Handle ``REDACT <target> <msgid> [<reason>]``."""
    target, msgid = call.params[:2]
    if is_channel(target) and parse_room(target) not in call.user.rooms:
        call.fail("INVALID_TARGET", target, "You're not on that channel")
        return
    try:
        message_id = EntryId.parse(msgid)
    except UsageError as exc:
        call.fail("UNKNOWN_MSGID", target, msgid, str(exc))
        return

    nick = call.user.session.nick
    try:
        await write_and_echo(
            call,
            lambda: call.node.refer(
                message_id, kind="redact", text=call.param(2), nick=nick, token=None
            ),
        )
    except GossipChatError as exc:
        is_known = await _can_read(call, message_id)
        code = "REDACT_FORBIDDEN" if is_known else "UNKNOWN_MSGID"
        call.fail(code, target, msgid, str(exc))


def batch(call: Call) -> None:
    """Handle ``BATCH +<id> draft/multiline <target>`` and ``BATCH -<id>``."""
    reference = call.params[0]
    if reference.startswith("+"):
        _open_batch(call, batch_id=reference[1:])
    else:
        _close_batch(call, batch_id=reference[1:])


# --- Submitting messages to the node --------------------------------------------------


async def _send_text(call: Call, kind: str, text: str) -> None:
    call.user.last_message_at = call.network.now()
    if kind == "say" and text.startswith(ACTION_PREFIX):
        kind = "emote"
        text = text.removeprefix(ACTION_PREFIX).removesuffix(ACTION_SUFFIX)
    draft = _Draft(kind=kind, text=text, tags=_stored_tags(call))
    for target in call.params[0].split(",")[:MAX_TARGETS]:
        if target == STATUS_NICK:
            await handle_status_query(call, text)
        elif target:
            _send_to_target(call, target, draft)


def _send_to_target(call: Call, target: str, draft: _Draft) -> None:
    if is_channel(target):
        room = parse_room(target)
        if room is not None and room_exists(call, room):
            _submit(call, replace(draft, conversation=room))
        elif draft.kind != "notice":
            call.reply("403", target[:MAX_ECHOED_CHARACTERS], "No such channel")
        return

    user = call.directory.find_user(target)
    nick = user.nick if user else target
    # Name the node if it is known, unless the nick's ~suffix already identifies it.
    conversation = f"@{nick}@{user.node}" if user and "~" not in nick else f"@{nick}"
    _submit(call, replace(draft, conversation=conversation, recipient_nick=nick))


def _submit(call: Call, draft: _Draft) -> None:
    """
    Submit a message to the node in the background.

    The command's response stays open until the message is delivered or rejected.
    """
    call.response.hold()
    call.client.start_write()
    _attempt_write(call, draft)


def _attempt_write(call: Call, draft: _Draft) -> None:
    call.network.relay.in_flight.add(call.response)
    write = (
        partial(call.node.say, draft.conversation)
        if draft.refers_to is None
        else partial(call.node.refer, draft.refers_to)
    )
    writing = write(
        kind=draft.kind,
        text=draft.text,
        nick=call.user.session.nick,
        token=None,
        tags=format_tags(draft.tags),
    )
    writing.addCallbacks(
        partial(_handle_written, call, draft), partial(_handle_rejected, call, draft)
    )
    writing.addErrback(handle_internal_error, call.client)


def _handle_written(call: Call, draft: _Draft, message_id: EntryId) -> None:
    call.network.relay.expect(message_id, call.response)
    nick = draft.recipient_nick
    if not nick or draft.kind == "notice":
        return
    recipient = call.directory.find_user(nick)
    if recipient is None or not recipient.reachable:
        call.reply("301", nick, "Offline; your message will be delivered later")
    elif recipient.away is not None:
        call.reply("301", recipient.nick, recipient.away or "away")


def _handle_rejected(call: Call, draft: _Draft, failure: Failure) -> None:
    call.network.relay.in_flight.remove(call.response)
    failure.trap(GossipChatError)
    error = failure.value
    if isinstance(error, RateLimitError):
        call.client.is_rate_limited = True
        call.network.reactor.callLater(error.retry_after, _attempt_write, call, draft)
        return
    if draft.kind != "notice":
        _send_rejection(call, draft, error)
    call.client.finish_write()
    call.response.release()


def _send_rejection(call: Call, draft: _Draft, error: BaseException | None) -> None:
    if not draft.recipient_nick:
        room = draft.conversation or "*"
        reason = str(error).removeprefix(f"{room}: ")
        call.reply("404", room, reason)  # ERR_CANNOTSENDTOCHAN
    elif str(error).startswith(UNKNOWN_RECIPIENT):
        call.reply("401", draft.recipient_nick, str(error))  # ERR_NOSUCHNICK
    else:
        # Many clients replace the text of a 401, which would hide the actual reason.
        call.reply("531", draft.recipient_nick, str(error))  # ERR_CANTSENDTOUSER


def _stored_tags(call: Call) -> dict[str, str]:
    tags = client_only_tags(call.request.tags)
    return {name: value for name, value in tags.items() if name not in EPHEMERAL_TAGS}


def _parent_id(tags: Mapping[str, str]) -> EntryId | None:
    """Return the ID in a reply tag, or None if the tag is missing or invalid."""
    try:
        return EntryId.parse(tags.get("+reply", tags.get("+draft/reply", "")))
    except UsageError:
        return None


async def _can_read(call: Call, message_id: EntryId) -> bool:
    """Return whether a message exists in a conversation that the caller may read."""
    try:
        message = await call.node.message(message_id)
    except GossipChatError:
        return False
    if message is None or message.room is None:
        return False
    return call.node.may_read(message.room, call.user.id.account)


async def _find_own_reaction(
    call: Call, parent_id: EntryId, emoji: str
) -> EntryId | None:
    # The reaction may be among the client's writes that are still in flight.
    await call.client.wait_for_writes()
    conversation = await find_conversation(call, call.params[0])
    if conversation is None:
        return None
    nick = call.user.session.nick
    reactions = await call.node.span(
        conversation,
        after=None,
        before=None,
        limit=MAX_REACTIONS_SEARCHED,
        oldest=False,
        kinds=["react"],
    )
    for reaction in reactions:
        is_own = reaction.id.author == call.node.key and reaction.nick == nick
        is_on_parent = reaction.target is not None and reaction.target.id == parent_id
        if is_own and is_on_parent and reaction.text == emoji:
            return reaction.id
    return None


# --- Multiline messages (draft/multiline) ---------------------------------------------


def _open_batch(call: Call, batch_id: str) -> None:
    if call.param(1) != "draft/multiline" or len(call.params) < 3:
        call.fail("MULTILINE_INVALID", "Expected a draft/multiline batch with a target")
        return
    if call.client.multiline is not None:
        _abort_batch(call, "MULTILINE_INVALID", "The previous batch was not closed")
    call.response.hold()
    call.client.multiline = MultilineBatch(
        batch_id=batch_id,
        target=call.params[2],
        tags=_stored_tags(call),
        response=call.response,
    )


def _close_batch(call: Call, batch_id: str) -> None:
    multiline = call.client.multiline
    if multiline is None or multiline.batch_id != batch_id:
        _abort_batch(call, "MULTILINE_INVALID", "No such batch is open")
        return
    if not multiline.text.strip():
        _abort_batch(call, "MULTILINE_INVALID", "The batch contains no text")
        return

    call.client.multiline = None
    tags = dict(multiline.tags)
    if multiline.concat_offsets:
        tags[CONCAT_OFFSETS_TAG] = ",".join(map(str, multiline.concat_offsets))
    kind = "notice" if multiline.command == "NOTICE" else "say"
    draft = _Draft(kind=kind, text=multiline.text, tags=tags)
    opening_call = Call(call.network, call.request, multiline.response)
    _send_to_target(opening_call, multiline.target, draft)
    multiline.response.release()


def _add_line_to_batch(call: Call) -> None:
    multiline = call.client.multiline
    if multiline is None or call.request.tags["batch"] != multiline.batch_id:
        _abort_batch(call, "MULTILINE_INVALID", "No such batch is open")
        return
    is_concat = "draft/multiline-concat" in call.request.tags
    if not _check_batch_line(call, multiline, is_concat=is_concat):
        return

    multiline.command = call.request.command
    multiline.line_count += 1
    if is_concat:
        multiline.concat_offsets.append(len(multiline.text))
    elif multiline.line_count > 1:
        multiline.text += "\n"
    multiline.text += call.params[1]

    if multiline.line_count > MAX_MULTILINE_LINES:
        limit = str(MAX_MULTILINE_LINES)
        _abort_batch(call, "MULTILINE_MAX_LINES", limit, "Too many lines")
    elif len(multiline.text.encode()) > MAX_MULTILINE_BYTES:
        limit = str(MAX_MULTILINE_BYTES)
        _abort_batch(call, "MULTILINE_MAX_BYTES", limit, "Message too long")


def _check_batch_line(
    call: Call, multiline: MultilineBatch, *, is_concat: bool
) -> bool:
    """Return whether a line can be added to a batch. If not, abort the batch."""
    has_same_target = casefold_name(call.param(0)) == casefold_name(multiline.target)
    if len(call.params) < 2 or not has_same_target:
        text = "Every line must have the same target as the batch"
        _abort_batch(call, "MULTILINE_INVALID_TARGET", text)
    elif is_concat and not call.params[1]:
        _abort_batch(call, "MULTILINE_INVALID", "A concatenated line cannot be blank")
    elif multiline.command not in ("", call.request.command):
        _abort_batch(call, "MULTILINE_INVALID", "A batch cannot mix PRIVMSG and NOTICE")
    else:
        return True
    return False


def _abort_batch(call: Call, code: str, *params: str) -> None:
    """Discard the open batch, if any, and send the error under that batch's label."""
    failure = Reply(call.network.server_name, "FAIL", ["BATCH", code, *params])
    multiline = call.client.multiline
    call.client.multiline = None
    if multiline is None:
        call.add(failure)
    else:
        multiline.response.add(failure)
        multiline.response.release()


COMMANDS = {
    "PRIVMSG": Command(privmsg, pipelined=True),
    "NOTICE": Command(notice, pipelined=True),
    "TAGMSG": Command(tagmsg, min_params=1, capability="message-tags", pipelined=True),
    "BATCH": Command(batch, min_params=1, capability="draft/multiline", pipelined=True),
    "REDACT": Command(redact, min_params=2, capability="draft/message-redaction"),
}
