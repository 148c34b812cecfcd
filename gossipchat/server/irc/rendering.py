"""Translate a written message into IRC lines."""

from gossipchat.api import schema
from gossipchat.base.system.iso_times import parse_iso_time
from gossipchat.base.types import PersonId
from gossipchat.base.wording import format_size
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.cluster.log.clock import MAX_TIME_ERROR_MS
from gossipchat.server.api.irc_settings import MENTION_LABEL
from gossipchat.server.irc.formatting import format_text, has_code_block
from gossipchat.server.irc.protocol import (
    ACTION_PREFIX,
    CTCP_DELIMITER,
    MAX_LINE_BYTES,
    Reply,
    split_text,
    truncate,
)

HOST = "gossipchat"
"""The host in everyone's ``nick!user@host``."""

REPLY_TAGS = ("+draft/reply", "+reply")
"""The names of the tag for the message that a reply answers."""

MAX_SEPARATE_LINES = 256
"""Number of a message's lines that are sent separately. The rest are joined and
wrapped. Every line repeats the source and the time, so 30 KB of line breaks would
otherwise turn into megabytes."""

LINE_SEPARATOR = " | "

TAB_WIDTH = 4
"""Columns between tab stops in a message that contains a code block."""

MAX_TEXT_BYTES = 48 * 1024
"""Size at which rendered text is truncated. A message has at most 30,000 bytes, but
formatting codes and longer nicks add to that."""

MIN_TEXT_BYTES_PER_LINE = 50
"""Room for text on a line, even if its source and target are extremely long."""

MAX_FILE_LINE_BYTES = 280
"""Size above which the link to a file gets a line of its own."""


def username_of(person: PersonId) -> str:
    """Return the user in ``nick!user@host``, which a rename does not change."""
    return person[:8]


def source_of(person: PersonId, nick: str) -> str:
    """Return a person's ``nick!user@host``."""
    return f"{nick}!{username_of(person)}@{HOST}"


def render_message(
    message: schema.Message,
    target: str,
    *,
    web_url: str | None,
    note: str = "",
    highlight: str = "",
) -> list[Reply]:
    """
    Render a written message or an edit. Only the first line has the message's ID.

    Args:
        message: The message.
        target: The channel, or the nick of the recipient.
        web_url: The address of the web UI, which serves attachments, if it is on.
        note: Text to show in brackets with the message.
        highlight: The reader's nick, if their client should highlight the message.
    """
    text = _annotate(message, _content_of(message, web_url), note)
    # Every client highlights a PRIVMSG that is addressed as "nick:".
    is_addressed = message.kind is MessageKind.SAY and text.startswith(f"{highlight}:")
    if not is_addressed:
        text = with_highlight(text, highlight)
    line = Reply(
        "NOTICE" if message.kind is MessageKind.NOTICE else "PRIVMSG",
        [target],
        source=source_of(message.sender, message.nick),
        tags={"time": message.time},
        is_action=message.kind is MessageKind.EMOTE,
    )
    texts = _split_code(text) if has_code_block(message) else _split_lines(text)
    replies = [reply for each in texts if each for reply in wrap(line, each)]

    tags = {"time": message.time, "msgid": message.id}
    if parent := message.reply_to or message.target or message.thread:
        tags |= dict.fromkeys(REPLY_TAGS, parent)
    if replies:
        replies[0] = replies[0]._replace(tags=tags)
    return replies


def with_highlight(text: str, nick: str) -> str:
    """
    Make a client highlight a text, unless the nick is empty.

    A client only searches for its nick, and so would miss ``@here``, for example.
    """
    return f"{MENTION_LABEL.format(nick=nick)} {text}" if nick else text


def wrap(line: Reply, text: str) -> list[Reply]:
    """Add text to a line as its last parameter, repeating the line if necessary."""
    overhead = f":{line.source} {line.command} {' '.join(line.params)} :\r\n"
    if line.is_action:
        overhead += ACTION_PREFIX + CTCP_DELIMITER
    room = max(MAX_LINE_BYTES - len(overhead.encode()), MIN_TEXT_BYTES_PER_LINE)
    pieces = split_text(text, room)
    return [line._replace(params=[*line.params, piece]) for piece in pieces]


def _content_of(message: schema.Message, web_url: str | None) -> str:
    text = format_text(message)
    if message.kind is MessageKind.EDIT:
        # IRC has no edits, so show a correction in the way that people type one.
        return f"* {text}"
    attachment = message.attachment
    if attachment is None:
        return text
    if web_url is None:
        location = f"(to save it: gossipchat download {message.id})"
    else:
        location = f"{web_url.rstrip('/')}/{attachment.url}"
    name = "".join(filter(str.isprintable, attachment.name))
    label = f"[file] {name} ({format_size(attachment.size)})"
    # Wrapping a long line could split the link.
    fits = len(f"{label} {location}".encode()) <= MAX_FILE_LINE_BYTES
    separator = " " if fits else "\n"
    return f"{label}{separator}{location}\n{text}"


def _annotate(message: schema.Message, text: str, note: str) -> str:
    """Add what other clients show next to a message, such as its quote."""
    if message.is_alert:
        # An old alert must not look like a current one, even at a glance.
        text = f"{_describe_delay(message)}\n{text}".removeprefix("\n")
    elif message.is_delayed:
        text = f"{text} {_describe_delay(message)}"
    if message.late:
        text = f"(arrived out of order) {text}"
    notes = [note] if note else []
    if message.edited and message.target is None:
        notes.append("edited")  # History has the latest text, at the original time.
    if message.thread:
        notes.append("thread")
    if message.quote:
        # Few clients display the reply tag.
        notes.append(f"re {message.quote.text}")
    if not notes:
        return text
    label = f"[{', '.join(notes)}]"
    return f"{text} {label}" if message.kind is MessageKind.EMOTE else f"{label} {text}"


def _describe_delay(message: schema.Message) -> str:
    written = message.written or message.time
    age_ms = parse_iso_time(message.arrived) - parse_iso_time(written)
    if not message.is_delayed and age_ms <= MAX_TIME_ERROR_MS:
        return ""  # The difference may be an error of the sender's clock.
    # The length of the delay would rest on that clock too, so it is not given.
    return f"(delayed, arrived {message.arrived.partition('T')[2][:8]} UTC)"


def _split_lines(text: str) -> list[str]:
    *lines, rest = truncate(text, MAX_TEXT_BYTES).split("\n", MAX_SEPARATE_LINES - 1)
    return [*lines, LINE_SEPARATOR.join(filter(None, rest.split("\n")))]


def _split_code(text: str) -> list[str]:
    """
    Split a text that contains code into lines, using spaces to preserve its layout.

    Irssi shows a tab as an inverted ``I``, and a PRIVMSG cannot be empty.
    """
    expanded = text.strip("\n").expandtabs(TAB_WIDTH)
    if len(expanded.encode()) > MAX_TEXT_BYTES:
        # Narrow indentation is better than losing the end of the code.
        expanded = text.strip("\n").replace("\t", " ")
    return [line or " " for line in _split_lines(expanded)]
