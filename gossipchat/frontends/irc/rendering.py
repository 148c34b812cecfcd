"""
Translate chat messages into IRC lines.

A chat message can be up to 30 KB long and can contain line breaks, so it may need
several IRC lines. Clients with ``draft/multiline`` receive those lines as a batch.
Other clients receive separate lines, of which only the first has the message ID.

Every line repeats the source and the tags, so the number of lines is limited. Otherwise
30 KB of line breaks would turn into megabytes of output.
"""

import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from typing import NamedTuple

from gossipchat.chat.model.bodies import (
    Archive,
    Edit,
    Emote,
    Hide,
    Invitation,
    Kick,
    ModeChanges,
    Notice,
    Pin,
    Reaction,
    Redaction,
    RuleChange,
    Topic,
    Unhide,
    Void,
    Written,
)
from gossipchat.chat.model.conversation import (
    DirectConversation,
    Room,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.modes import format_mode_changes
from gossipchat.frontends.irc.client import IrcClient
from gossipchat.frontends.irc.directory import UserDirectory
from gossipchat.frontends.irc.formatting import format_text, has_code_block
from gossipchat.frontends.irc.protocol import (
    MAX_LINE_BYTES,
    Reply,
    client_only_tags,
    format_tags,
    is_number,
    parse_tags,
    split_text,
    truncate,
)
from gossipchat.frontends.irc.users import User
from gossipchat.node.attachments.file_links import FileLink
from gossipchat.types import format_size

READ_MARKER_CAPABILITY = "draft/read-marker"

"""The kinds of chat message that are sent as PRIVMSG or NOTICE."""

ACTION_PREFIX = "\1ACTION "
ACTION_SUFFIX = "\1"

REACT_TAG = "+draft/react"
UNREACT_TAG = "+draft/unreact"

REPLY_TAGS = ("+reply", "+draft/reply")
"""The tag for the message that a reply or a reaction refers to, and its draft name."""

CONCAT_OFFSETS_TAG = "joints"
"""The stored tag that lists the ``MultilineBatch.concat_offsets`` of a message."""

REASON_TAG = "reason"
"""The stored tag with the reason that an IRC client gave for deleting its message."""

MAX_SEPARATE_LINES = 256
"""Number of a message's lines that are sent separately. The remaining lines are joined
with ``LINE_SEPARATOR`` and wrapped, so that no text is lost."""

LINE_SEPARATOR = " | "

TAB_WIDTH = 4
"""Columns between tab stops in a message that contains a code block."""

MAX_TEXT_BYTES = 48 * 1024
"""Size at which rendered text is truncated. A message has at most 30,000 bytes, but
formatting codes and longer nicks add to that."""

MIN_TEXT_BYTES_PER_LINE = 200
"""Minimum room for text on a line. If the source and the target leave less than this,
the end of each line is truncated."""

MAX_FILE_LINE_BYTES = 280
"""Size above which the link to a file gets a line of its own."""

MAX_REPEATED_TAG_BYTES = 256
"""Maximum size of the client-only tags that are repeated on every line of a message."""

CLAIMED_TIME_TAG = "gossipchat/claimed-time"
"""The tag for a sender's time that was too implausible for the ``time`` tag."""

_MAX_TIMESTAMP_MS = 253_402_300_799_999
"""The end of the year 9999, which is the latest time that ``datetime`` can hold."""

_CAPABILITY_FOR_COMMAND = {
    "TAGMSG": "message-tags",
    "REDACT": "draft/message-redaction",
}


class _Fragment(NamedTuple):
    """A part of a message's text that fits on one IRC line."""

    text: str
    continues_previous: bool
    """Whether the fragment follows the previous one without a line break."""


class RenderedMessage(NamedTuple):
    """A chat message as one or more IRC lines."""

    replies: tuple[Reply, ...]
    """The lines for clients without ``draft/multiline``."""
    fragments: tuple[_Fragment, ...] = ()
    """The contents of the multiline batch, or empty if no batch is needed."""
    without_tags: "RenderedMessage | None" = None
    """For a reply, the form that quotes its parent in the text."""
    fallback: "RenderedMessage | None" = None
    """The form for clients that lack the capability which the command needs."""
    personalize: "Callable[[IrcClient], RenderedMessage | None] | None" = None
    """For a message with a file, renders the lines with the recipient's own link."""

    def replies_for(
        self, client: IrcClient, multiline_id: str, batch_id: str | None = None
    ) -> list[Reply]:
        """
        Return the lines to send to a client, or none if it lacks a needed capability.

        Args:
            client: The recipient.
            multiline_id: The reference for the multiline batch, if one is needed.
            batch_id: The reference of an enclosing batch, if there is one.
        """
        if self.personalize is not None:
            own = self.personalize(client)
            return own.replies_for(client, multiline_id, batch_id) if own else []
        if self.without_tags and "message-tags" not in client.capabilities:
            return self.without_tags.replies_for(client, multiline_id, batch_id)
        first = self.replies[0]
        required = _CAPABILITY_FOR_COMMAND.get(first.command)
        if required is not None and required not in client.capabilities:
            if self.fallback is None:
                return []
            return self.fallback.replies_for(client, multiline_id, batch_id)
        if self.fragments and "draft/multiline" in client.capabilities:
            return self._multiline_batch(client, multiline_id, batch_id)
        if batch_id is None:
            return list(self.replies)
        return [reply.with_tags(batch=batch_id) for reply in self.replies]

    def _multiline_batch(
        self, client: IrcClient, batch_id: str, outer_id: str | None
    ) -> list[Reply]:
        first = self.replies[0]
        target = first.params[0]
        params = [f"+{batch_id}", "draft/multiline", target]
        opening = Reply(first.source, "BATCH", params, first.tags)
        replies = [opening if outer_id is None else opening.with_tags(batch=outer_id)]
        for fragment in self.fragments:
            tags = {"batch": batch_id}
            if fragment.continues_previous:
                tags["draft/multiline-concat"] = ""
            params = [target, fragment.text]
            replies.append(Reply(first.source, first.command, params, tags))
        replies.append(Reply(client.server_name, "BATCH", [f"-{batch_id}"]))
        return replies


def render_message(
    directory: UserDirectory, message: ChatMessage
) -> RenderedMessage | None:
    """Render a chat message, or return None if it has no equivalent in IRC."""
    target = target_of(directory, message)
    body = message.body
    if isinstance(body, Void):
        params = [target, str(message.id), "The message is no longer valid"]
        return RenderedMessage((Reply(directory.server_name, "REDACT", params),))
    source, tags = source_and_tags(directory, message)
    envelope = _Envelope(source=source, target=target, tags=tags)
    if message.attachment is not None:
        personalize = partial(_render_attachment, directory, message, envelope)
        return RenderedMessage((), personalize=personalize)
    if isinstance(body, Written | Edit):
        text = format_text(message, directory.nick_of)
        return _render_written(directory, message, text, envelope)
    if isinstance(body, RuleChange):
        return _render_rule_change(directory, body, envelope)
    if isinstance(body, Topic):
        return envelope.single_line("TOPIC", body.text)
    if isinstance(body, Reaction):
        tags = {REACT_TAG: body.emoji, **_reply_tags(message)}
        return envelope.with_tags(tags).single_line("TAGMSG")
    if isinstance(body, Redaction):
        return _render_redaction(message, envelope)
    if isinstance(body, Pin):
        text = "pinned a message" if body.is_pinned else "unpinned a message"
        return envelope.with_tags(_reply_tags(message)).single_line("NOTICE", text)
    if isinstance(body, Hide | Unhide):
        return _render_hiding(directory, message, envelope)
    return envelope.single_line("TAGMSG")


def source_and_tags(
    directory: UserDirectory, message: ChatMessage
) -> tuple[str, dict[str, str]]:
    """Return the ``nick!user@host`` of a message's sender, and the message's tags."""
    sender = directory.user(message.sender)
    tags = {"time": format_time(message.wall_ms), "msgid": str(message.id)}
    if message.claimed_ms is not None:
        tags[CLAIMED_TIME_TAG] = format_time(message.claimed_ms)
    if sender.account:
        tags["account"] = sender.account
    if sender.is_bot:
        tags["bot"] = ""
    if message.tags:
        tags |= client_only_tags(parse_tags(message.tags))
    return sender.source, tags


def render_join(client: IrcClient, user: User, room: Room) -> Reply:
    """Build a JOIN line, in the ``extended-join`` form if the client supports it."""
    if "extended-join" not in client.capabilities:
        return Reply(user.source, "JOIN", [room.name])
    params = [room.name, user.account or "*", user.real_name or user.nick]
    return Reply(user.source, "JOIN", params)


def render_read_marker(server_name: str, target: str, wall_ms: int | None) -> Reply:
    """Build a MARKREAD line. A time of None means that nothing has been read."""
    value = "*" if wall_ms is None else f"timestamp={format_time(wall_ms)}"
    return Reply(server_name, "MARKREAD", [target, value])


def target_of(directory: UserDirectory, message: ChatMessage) -> str:
    """Return the channel that a message is in, or the nick of its recipient."""
    conversation = message.conversation
    if isinstance(conversation, DirectConversation):
        return directory.nick_of(conversation.other(message.sender))
    return conversation.name


def format_time(wall_ms: int) -> str:
    """Format milliseconds since the Unix epoch as an IRCv3 ``server-time`` value."""
    clamped_ms = min(max(wall_ms, 0), _MAX_TIMESTAMP_MS)
    time = datetime.fromtimestamp(clamped_ms / 1000, UTC)
    return f"{time:%Y-%m-%dT%H:%M:%S}.{wall_ms % 1000:03}Z"


def parse_time(text: str) -> int | None:
    """Parse an ISO 8601 time into milliseconds since the epoch, or None if invalid."""
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        return None
    if time.tzinfo is None:
        time = time.replace(tzinfo=UTC)
    seconds = int(time.replace(microsecond=0).timestamp())
    return seconds * 1000 + time.microsecond // 1000


# --- One renderer for each kind of message --------------------------------------------


class _Envelope(NamedTuple):
    """The source, target and tags to use when rendering a message as IRC lines."""

    source: str
    target: str
    tags: dict[str, str]

    def with_tags(self, tags: dict[str, str]) -> "_Envelope":
        return self._replace(tags=self.tags | tags)

    def single_line(self, command: str, *params: str) -> RenderedMessage:
        reply = Reply(self.source, command, [self.target, *params], self.tags)
        return RenderedMessage((reply,))


def _render_text(
    message: ChatMessage, text: str, envelope: _Envelope
) -> RenderedMessage | None:
    # The offsets refer to the text as it was first typed.
    has_offsets = message.tags and text == message.text and not message.edited
    offsets = _concat_offsets(message) if has_offsets else set()
    if isinstance(message.body, Edit):
        # IRC has no edits, so show a correction in the way that people type one.
        text = f"* {text}"
        envelope = envelope.with_tags(_reply_tags(message))
    lines = _split_lines(truncate(text, MAX_TEXT_BYTES), offsets)
    command = "NOTICE" if isinstance(message.body, Notice) else "PRIVMSG"
    is_action = isinstance(message.body, Emote)
    rendered = _render_lines(envelope, command, lines, is_action=is_action)
    if rendered is None or not has_code_block(message):
        return rendered
    # A multiline batch keeps the exact text, so only the separate lines are replaced.
    padded = _render_lines(envelope, command, _pad_code(text), is_action=is_action)
    return rendered._replace(replies=(padded or rendered).replies)


def _render_attachment(
    directory: UserDirectory,
    message: ChatMessage,
    envelope: _Envelope,
    client: IrcClient,
) -> RenderedMessage | None:
    attachment = message.attachment
    if attachment is None or client.user is None:
        return None
    node = directory.node
    if node.web_url is None:
        location = f"(to save it: gossipchat download {message.id})"
    else:
        credential = None if client.login is None else client.login.credential
        link = FileLink(client.user.id, message.id, credential)
        path = node.file_links.path(link, attachment.name)
        location = f"{node.web_url.rstrip('/')}/{path}"
    name = "".join(filter(str.isprintable, attachment.name))
    label = f"[file] {name} ({format_size(attachment.size)})"
    # Wrapping a long line could split the link.
    fits = len(f"{label} {location}".encode()) <= MAX_FILE_LINE_BYTES
    text = f"{label} {location}" if fits else f"{label}\n{location}"
    if message.text:
        text += f"\n{format_text(message, directory.nick_of)}"
    return _render_written(directory, message, text, envelope)


def _render_written(
    directory: UserDirectory, message: ChatMessage, text: str, envelope: _Envelope
) -> RenderedMessage | None:
    if message.reply_to is None and message.thread is None:
        return _render_text(message, text, envelope)
    rendered = _render_text(message, text, envelope.with_tags(_reply_tags(message)))
    notes = ["thread"] if message.thread else []
    if message.parent is not None:
        # The quote has the nick of the parent's sender, whose client highlights it.
        notes.append(f"re {message.parent.describe(directory.nick_of)}")
    if rendered is None or not notes:
        return rendered
    quote = f"[{', '.join(notes)}]"
    quoted = f"{text} {quote}" if isinstance(message.body, Emote) else f"{quote} {text}"
    return rendered._replace(without_tags=_render_text(message, quoted, envelope))


def _concat_offsets(message: ChatMessage) -> set[int]:
    stored = parse_tags(message.tags).get(CONCAT_OFFSETS_TAG, "")
    words = stored.split(",")[:MAX_SEPARATE_LINES]
    return {int(word[:9]) for word in words if is_number(word)}


def _render_rule_change(
    directory: UserDirectory, body: RuleChange, envelope: _Envelope
) -> RenderedMessage | None:
    sender_nick = envelope.source.partition("!")[0]
    match body:
        case ModeChanges():
            words = format_mode_changes(body.changes, directory.people.table).split()
            return envelope.single_line("MODE", *words) if words else None
        case Kick():
            nick = directory.nick_of(body.person)
            return envelope.single_line("KICK", nick, body.reason or sender_nick)
        case Archive():
            action = "archived" if body.is_archived else "restored"
            notice = envelope._replace(source=directory.server_name)
            return notice.single_line("NOTICE", f"{sender_nick} {action} this channel")
        case Invitation():
            return None


def _render_redaction(message: ChatMessage, envelope: _Envelope) -> RenderedMessage:
    if isinstance(message.body, Redaction) and UNREACT_TAG in envelope.tags:
        # Removing a reaction is stored as a redaction of that reaction.
        return envelope.single_line("TAGMSG")
    reason = parse_tags(message.tags).get(REASON_TAG)
    if reason:
        return envelope.single_line("REDACT", _target_id(message), reason)
    return envelope.single_line("REDACT", _target_id(message))


def _render_hiding(
    directory: UserDirectory, message: ChatMessage, envelope: _Envelope
) -> RenderedMessage:
    nick = directory.nick_of(message.sender)
    notice = envelope._replace(source=directory.server_name)
    notice = notice.with_tags(_reply_tags(message))
    if isinstance(message.body, Unhide):
        # IRC cannot restore a message, but the client will find it in the history.
        text = f"A message was unhidden by a moderator ({nick})"
        return notice.single_line("NOTICE", text)
    reason = message.text or f"Hidden by a moderator ({nick})"
    redaction = envelope.single_line("REDACT", _target_id(message), reason)
    text = f"A message was hidden by a moderator ({nick})"
    return redaction._replace(fallback=notice.single_line("NOTICE", text))


def _target_id(message: ChatMessage) -> str:
    return str(message.target.id) if message.target else ""


def _reply_tags(message: ChatMessage) -> dict[str, str]:
    reference = message.reply_to or message.target or message.thread
    return dict.fromkeys(sorted(REPLY_TAGS), str(reference.id)) if reference else {}


def _split_lines(text: str, concat_offsets: set[int]) -> Iterator[_Fragment]:
    """Split text at its line breaks, and wherever its author's client had split it."""
    breaks = islice(re.finditer("\n", text), MAX_SEPARATE_LINES)
    cuts = [(match.start(), True) for match in breaks]
    cuts += [(offset, False) for offset in concat_offsets if 0 < offset < len(text)]
    start = 0
    continues_previous = False
    for offset, is_line_break in sorted(cuts)[: MAX_SEPARATE_LINES - 1]:
        yield _Fragment(text[start:offset], continues_previous)
        start = offset + 1 if is_line_break else offset
        continues_previous = not is_line_break
    remaining_lines = filter(None, text[start:].split("\n"))
    yield _Fragment(LINE_SEPARATOR.join(remaining_lines), continues_previous)


def _pad_code(text: str) -> Iterator[_Fragment]:
    """
    Split a text that contains code into lines, using spaces to preserve its layout.

    irssi shows a tab as an inverted ``I``, and a PRIVMSG cannot be empty.
    """
    expanded = text.strip("\n").expandtabs(TAB_WIDTH)
    if len(expanded.encode()) > MAX_TEXT_BYTES:
        # Narrow indentation is better than losing the end of the code.
        expanded = text.strip("\n").replace("\t", " ")
    for line in _split_lines(truncate(expanded, MAX_TEXT_BYTES), set()):
        yield line._replace(text=line.text or " ")


def _render_lines(
    envelope: _Envelope,
    command: str,
    lines: Iterator[_Fragment],
    *,
    is_action: bool = False,
) -> RenderedMessage | None:
    """Wrap lines of text to IRC's length limit. Return None if all are empty."""
    source, target, tags = envelope
    prefix = ACTION_PREFIX if is_action else ""
    suffix = ACTION_SUFFIX if is_action else ""
    overhead = f":{source} {command} {target} :{prefix}{suffix}\r\n"
    max_text_bytes = max(
        MAX_LINE_BYTES - len(overhead.encode()), MIN_TEXT_BYTES_PER_LINE
    )
    fragments = tuple(
        _Fragment(piece, continues_previous=index > 0 or line.continues_previous)
        for line in lines
        for index, piece in enumerate(split_text(line.text, max_text_bytes))
    )

    texts = [prefix + piece.text + suffix for piece in fragments if piece.text]
    if not texts:
        return None
    repeated_tags = _repeated_tags(tags) if len(texts) > 1 else {}
    replies = (
        Reply(source, command, [target, texts[0]], tags),
        *(Reply(source, command, [target, text], repeated_tags) for text in texts[1:]),
    )
    needs_batch = len(fragments) > 1 and not is_action
    return RenderedMessage(replies, fragments if needs_batch else ())


def _repeated_tags(tags: dict[str, str]) -> dict[str, str]:
    """Return the tags for a message's second and later lines."""
    omitted = {"msgid"}
    client_tags = client_only_tags(tags)
    if len(format_tags(client_tags).encode()) > MAX_REPEATED_TAG_BYTES:
        omitted.update(client_tags)
    return {name: value for name, value in tags.items() if name not in omitted}
