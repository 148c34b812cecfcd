"""
Send, react to and redact messages.

Each message becomes an entry in the node's log, and ``relay`` delivers it once it is on
disk. A message that exceeds the node's rate limit is retried, not rejected.
"""

from collections.abc import Callable, Mapping
from functools import partial

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.chat.model.bodies import (
    Emote,
    Notice,
    Say,
    TagsOnly,
    Written,
)
from gossipchat.chat.model.conversation import (
    Conversation,
)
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
    parse_room,
    reject_nick,
    resolve_person,
    room_exists,
)
from gossipchat.frontends.irc.commands.writes import write_and_echo
from gossipchat.frontends.irc.dispatcher import handle_internal_error
from gossipchat.frontends.irc.formatting import CTCP_DELIMITER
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
    REASON_TAG,
    REPLY_TAGS,
    UNREACT_TAG,
)
from gossipchat.frontends.irc.users import describe_absence
from gossipchat.identity.handles import casefold_handle
from gossipchat.identity.person import PersonId
from gossipchat.types import EntryId

MAX_TARGETS = 4

EPHEMERAL_TAGS = ("+typing", "+draft/typing")
"""Tags that are dropped, because they are not worth storing in every node's log."""


class _Draft(Struct, frozen=True, kw_only=True):
    """An outgoing message, reaction or redaction to submit to the node."""

    write: Callable[[], Deferred[EntryId]]
    """Submits the message. It is called again if it hits the rate limit."""
    target: str
    """The channel or nick, as named in error replies."""
    recipient: PersonId | None = None
    """The recipient of a direct message."""
    is_notice: bool = False
    """Whether the message is a NOTICE, which must never cause a reply."""
    warning: str = ""
    """What to tell the sender once the message is written."""


async def privmsg(call: Call) -> None:
    """Handle ``PRIVMSG <targets> <text>``."""
    if "batch" in call.request.tags:
        _add_line_to_batch(call)
    elif not call.params:
        call.reply("411", "No recipient given (PRIVMSG)")
    elif not call.param(1).strip():
        call.reply("412", "No text to send")
    else:
        await _send_text(call, call.params[1])


async def notice(call: Call) -> None:
    """Handle ``NOTICE <targets> <text>``, which never causes an error numeric."""
    if "batch" in call.request.tags:
        _add_line_to_batch(call)
    elif call.param(1).strip():
        await _send_text(call, call.params[1])


async def tagmsg(call: Call) -> None:
    """
    Handle ``TAGMSG <targets>``.

    Reaction tags add or remove a reaction. Other tags are relayed to the targets.
    """
    tags = _stored_tags(call)
    if not tags:
        return
    parent_id = _parent_id(tags)
    stored = format_tags(tags)
    if parent_id is not None and REACT_TAG in tags:
        write = partial(call.view.react, parent_id, tags[REACT_TAG], tags=stored)
        _submit(call, _Draft(write=write, target=call.params[0]))
        return
    if parent_id is not None and UNREACT_TAG in tags:
        # The reaction may be among the client's writes that are still in flight.
        await call.client.wait_for_writes()
        write = partial(call.view.unreact, parent_id, tags[UNREACT_TAG], tags=stored)
        _submit(call, _Draft(write=write, target=call.params[0]))
        return
    for target in call.params[0].split(",")[:MAX_TARGETS]:
        await _send_to_target(call, target, TagsOnly(), tags)


async def redact(call: Call) -> None:
    """Handle ``REDACT <target> <msgid> [<reason>]``, which hides others' messages."""
    target, msgid = call.params[:2]
    if is_channel(target) and parse_room(target) not in call.user.rooms:
        call.fail("INVALID_TARGET", target, "You're not on that channel")
        return
    try:
        message_id = EntryId.parse(msgid)
    except UsageError as exc:
        call.fail("UNKNOWN_MSGID", target, msgid, str(exc))
        return

    reason = "".join(filter(str.isprintable, call.param(2)))
    tags = format_tags({REASON_TAG: reason}) if reason else ""
    message = None
    try:
        message = await call.view.message(message_id)
        if message is None or message.sender == call.user.id:
            await write_and_echo(call, lambda: call.view.delete(message_id, tags=tags))
        else:
            await write_and_echo(
                call, lambda: call.view.hide(message_id, reason=reason)
            )
    except GossipChatError as exc:
        code = "UNKNOWN_MSGID" if message is None else "REDACT_FORBIDDEN"
        call.fail(code, target, msgid, str(exc))


async def batch(call: Call) -> None:
    """Handle ``BATCH +<id> draft/multiline <target>`` and ``BATCH -<id>``."""
    reference = call.params[0]
    if reference.startswith("+"):
        _open_batch(call, batch_id=reference[1:])
    else:
        await _close_batch(call, batch_id=reference[1:])


# --- Submitting messages to the node --------------------------------------------------


async def _send_text(call: Call, text: str) -> None:
    body = _parse_text(call.request.command, text)
    for target in call.params[0].split(",")[:MAX_TARGETS]:
        if target == STATUS_NICK:
            await handle_status_query(call, text)
        elif target and body is not None:
            await _send_to_target(call, target, body, _stored_tags(call))
        elif target and call.request.command == "PRIVMSG":
            number = "404" if is_channel(target) else "531"
            call.reply(number, target, "CTCP is not supported, except for ACTION")


def _parse_text(command: str, text: str) -> Written | None:
    """
    Return the body for a PRIVMSG or NOTICE, or None if it is CTCP other than ACTION.

    CTCP is meant for programs. Stored as a message, it would be noise to everyone else.
    """
    if command == "PRIVMSG" and text.startswith(ACTION_PREFIX):
        return Emote(text=text.removeprefix(ACTION_PREFIX).removesuffix(ACTION_SUFFIX))
    if text.startswith(CTCP_DELIMITER):
        return None
    return Notice(text=text) if command == "NOTICE" else Say(text=text)


async def _send_to_target(
    call: Call, target: str, body: Written | TagsOnly, tags: Mapping[str, str]
) -> None:
    call.user.last_message_at = call.network.now()
    is_notice = isinstance(body, Notice)
    conversation: Conversation
    recipient = None
    if is_channel(target):
        room = parse_room(target)
        if room is None or not room_exists(call, room):
            if not is_notice:
                call.reply("403", target[:MAX_ECHOED_CHARACTERS], "No such channel")
            return
        conversation = room
    else:
        try:
            recipient = resolve_person(call, target).id
        except UsageError as exc:
            if not is_notice:
                reject_nick(call, target, exc)
            return
        conversation = call.view.direct(recipient)
    write = partial(call.view.send, conversation, body, tags=format_tags(tags))
    draft = _Draft(write=write, target=target, recipient=recipient, is_notice=is_notice)
    if isinstance(body, Say | Emote):
        draft = replace(
            draft, warning=call.view.mention_warning(conversation, body.text)
        )
    parent_id = _parent_id(tags)
    if parent_id is None or isinstance(body, TagsOnly):
        _submit(call, draft)
        return

    other_tags = {name: value for name, value in tags.items() if name not in REPLY_TAGS}
    write = partial(
        call.view.reply,
        parent_id,
        body,
        tags=format_tags(other_tags),
        conversation=conversation,
    )
    _submit(call, replace(draft, write=write))
    # The node first looks up the parent, so the client's next message could overtake.
    await call.client.wait_for_writes()


def _submit(call: Call, draft: _Draft) -> None:
    """
    Submit a message to the node in the background.

    The command's response stays open until the message is delivered or rejected.
    """
    call.response.hold()
    call.client.start_write()
    _attempt_write(call, draft)


def _attempt_write(call: Call, draft: _Draft) -> None:
    if call.client.is_closed:
        # The session may have been revoked while the message waited to be retried.
        call.client.finish_write()
        call.response.release()
        return
    call.network.relay.in_flight.add(call.response)
    writing = draft.write()
    writing.addCallbacks(
        partial(_handle_written, call, draft), partial(_handle_rejected, call, draft)
    )
    writing.addErrback(handle_internal_error, call.client)


def _handle_written(call: Call, draft: _Draft, message_id: EntryId) -> None:
    call.network.relay.expect(message_id, call.response)
    if draft.warning:
        call.notice(f"Sent to {draft.target}, but {draft.warning}.")
    if draft.recipient is None or draft.is_notice:
        return
    recipient = call.directory.user(draft.recipient)
    if away_text := describe_absence(recipient):
        call.reply("301", recipient.nick, away_text)  # RPL_AWAY


def _handle_rejected(call: Call, draft: _Draft, failure: Failure) -> None:
    call.network.relay.in_flight.remove(call.response)
    failure.trap(GossipChatError)
    error = failure.value
    if isinstance(error, RateLimitError):
        call.client.is_rate_limited = True
        call.network.reactor.callLater(error.retry_after, _attempt_write, call, draft)
        return
    if not draft.is_notice:
        # ERR_CANNOTSENDTOCHAN or ERR_CANTSENDTOUSER
        call.reply(
            "404" if is_channel(draft.target) else "531", draft.target, str(error)
        )
    call.client.finish_write()
    call.response.release()


def _stored_tags(call: Call) -> dict[str, str]:
    tags = client_only_tags(call.request.tags)
    return {name: value for name, value in tags.items() if name not in EPHEMERAL_TAGS}


def _parent_id(tags: Mapping[str, str]) -> EntryId | None:
    """Return the ID in a reply tag, or None if the tag is missing or invalid."""
    values = (tags[name] for name in REPLY_TAGS if name in tags)
    try:
        return EntryId.parse(next(values, ""))
    except UsageError:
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


async def _close_batch(call: Call, batch_id: str) -> None:
    multiline = call.client.multiline
    if multiline is None or multiline.batch_id != batch_id:
        _abort_batch(call, "MULTILINE_INVALID", "No such batch is open")
        return
    if not multiline.text.strip():
        _abort_batch(call, "MULTILINE_INVALID", "The batch contains no text")
        return

    tags = dict(multiline.tags)
    if multiline.concat_offsets:
        tags[CONCAT_OFFSETS_TAG] = ",".join(map(str, multiline.concat_offsets))
    body = _parse_text(multiline.command, multiline.text)
    if body is None:
        _abort_batch(call, "MULTILINE_INVALID", "A batch cannot contain CTCP")
        return

    call.client.multiline = None
    opening_call = Call(call.network, call.request, multiline.response)
    await _send_to_target(opening_call, multiline.target, body, tags)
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
        multiline.text_bytes += 1
    multiline.text += call.params[1]
    multiline.text_bytes += len(call.params[1].encode())

    if multiline.line_count > MAX_MULTILINE_LINES:
        limit = str(MAX_MULTILINE_LINES)
        _abort_batch(call, "MULTILINE_MAX_LINES", limit, "Too many lines")
    elif multiline.text_bytes > MAX_MULTILINE_BYTES:
        limit = str(MAX_MULTILINE_BYTES)
        _abort_batch(call, "MULTILINE_MAX_BYTES", limit, "Message too long")


def _check_batch_line(
    call: Call, multiline: MultilineBatch, *, is_concat: bool
) -> bool:
    """Return whether a line can be added to a batch. If not, abort the batch."""
    has_same_target = casefold_handle(call.param(0)) == casefold_handle(
        multiline.target
    )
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
