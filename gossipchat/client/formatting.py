"""
Format the API's results as text for people to read.

Most of the input comes from other members and is untrusted. Control characters are
escaped so that they cannot manipulate the terminal, and continuation lines are indented
so that a message cannot imitate a message from someone else.
"""

from __future__ import annotations

import re
import unicodedata
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from itertools import accumulate

from msgspec.structs import asdict, replace

from gossipchat.api import schema
from gossipchat.base.status import offline_members
from gossipchat.base.types import NOTICEABLE_DELAY_MS, escape_invisible
from gossipchat.base.wording import (
    format_duration,
    format_size,
    join_with_and,
    list_names,
    pluralize,
)
from gossipchat.chat.model.bodies import MessageKind, is_known_kind
from gossipchat.chat.model.spans import Spans, Text
from gossipchat.client.layout import Fragment, Style, lay_out
from gossipchat.team.person import PersonKind

TAB_WIDTH = 4

INDENT = " " * 8
"""The prefix of every line of a message except the first."""

MAX_MESSAGE_LINES = 20
MAX_MESSAGE_CHARACTERS = 4000
"""Maximum number of characters that are displayed, counted after escaping."""

MAX_NAMED_REPLIERS = 3

MAX_REACTION_CHARACTERS = 32

MAX_STACKED_MARKS = 4
"""Maximum number of consecutive combining marks. Terminals draw a taller stack over the
neighboring rows, or spill it into further columns."""

STATUS_LABELS = {"suspect": "not responding"}
"""Labels for the member statuses whose names in the API are protocol jargon."""

NOT_RESPONDING = "Warning: Your node is not responding, so no messages arrive."
RESPONDING_AGAIN = "Your node is responding again."

LOCK = "🔒"
"""The symbol that marks a private room."""

INDIRECT_LABEL = "via others"

INTERNAL_TAGS = ("gc", "gc-route", "gc-run")
"""The Serf tags that carry a node's identity and route. People do not see them."""

_CONTROL_CATEGORIES = {"Cc", "Cs", "Zl", "Zp"}
"""Unicode categories: controls, surrogates, and line and paragraph separators."""

_BIDI_CONTROLS = frozenset(
    map(chr, (0x061C, 0x200E, 0x200F, *range(0x202A, 0x202F), *range(0x2066, 0x2070)))
)
"""Characters that change the text direction, which can disguise what a line says."""

_BLANK = (
    r"[\s\u00ad\u034f\u115f\u1160\u180e\u200b-\u200d\u2060-\u2064\u2800\u3164"
    r"\ufe00-\ufe0f\ufeff\uffa0]"
)

_PADDING = re.compile(rf"(?<=\S){_BLANK}{{9,}}|^{_BLANK}{{41,}}")
"""A run of blank characters that is long enough to be suspicious. It could push text to
the start of the next line on a terminal whose width we do not know."""

_EMOJI_PRESENTATION = "\ufe0f"
"""The variation selector that turns a narrow symbol into a wide emoji."""

_ZERO_WIDTH_JOINER = "\u200d"

_MODIFIER = re.compile("[\u0300-\u036f\u200d\u20e3\ufe00-\ufe0f\U0001f3fb-\U0001f3ff]")
"""A code point that modifies the previous one, such as an accent or a skin tone."""

_MAX_GRAPHEME_LENGTH = 12
"""Number of code points above which a grapheme is treated as abuse and may be split."""

_MIN_WRAP_COLUMNS = 4
"""The width that an indented wide character needs."""

_TEMPLATES = {
    MessageKind.SAY: "<{nick}> {text}",
    MessageKind.EMOTE: "* {nick} {text}",
    MessageKind.NOTICE: "-{nick}- {text}",
    MessageKind.EDIT: "-- {nick} edited a message: {text}",
    MessageKind.REACT: "-- {nick} reacted: {text}",
    MessageKind.REDACT: "-- {nick} deleted a message",
    MessageKind.HIDE: "-- {nick} hid a message",
    MessageKind.UNHIDE: "-- {nick} unhid a message",
}
"""The IRC-style format of each kind of message that has no ``summary``."""

_MARKERS = {
    Style.STRIKETHROUGH: ("~", "~"),
    Style.MATCH: ("«", "»"),
}
"""The characters around text whose style matters even without colors or fonts."""


# --- Chat messages --------------------------------------------------------------------


def format_message(message: schema.Message, show_room: bool = False) -> str | None:
    """
    Format a chat message, as in ``12:03 <nick> text``.

    Args:
        message: The message.
        show_room: Whether to include the name of the room before the nick.

    Returns:
        The text, or None if the message should not be displayed.
    """
    body = _format_body(message)
    if body is None:
        return None
    room = f" {escape_controls(message.room)}" if show_room and message.room else ""
    line = f"{format_time(message.time)}{room} {body}{format_annotations(message)}"
    if message.replies is not None:
        line += f"\n{format_replies_line(message.replies)}"
    if message.quote is None:
        return line
    return f"{format_quote(message.quote)}\n{line}"


def format_quote(quote: schema.QuoteInfo) -> str:
    """Format the line above a reply, which shows the message that it answers."""
    # The quote is indented less than a message's further lines, which could imitate it.
    return f"      ┌ in reply to {escape_controls(quote.text)}"


def format_replies_line(replies: schema.RepliesInfo) -> str:
    """Format the line below the first message of a thread."""
    return f"      └ {format_replies(replies)}"


def format_replies(replies: schema.RepliesInfo) -> str:
    """Summarize a thread, as in ``3 replies from anna and bert``."""
    count = "999+" if replies.count > 999 else str(replies.count)
    noun = "reply" if replies.count == 1 else "replies"
    nicks = [escape_invisible(nick) for nick in replies.nicks[:MAX_NAMED_REPLIERS]]
    if len(replies.nicks) > MAX_NAMED_REPLIERS:
        nicks.append("others")
    return f"{count} {noun} from {join_with_and(nicks)}"


def format_thread(thread: schema.ThreadInfo) -> str:
    """Format an item in the list of threads as one line."""
    unread = f"[{format_unread_count(thread.unread)} new] " if thread.unread else ""
    start = escape_controls(f"{thread.room} {thread.first.text}")
    return f"{unread}{start} ({format_replies(thread.replies)})"


def as_shown_in_thread(message: schema.Message) -> schema.Message:
    """Remove what goes without saying where a message is shown in its thread."""
    answers_first = message.thread is not None and message.reply_to == message.thread
    quote = None if answers_first else message.quote
    return replace(message, thread=None, replies=None, quote=quote)


def format_placeholder(message: schema.Message) -> str:
    """Format the line that takes the place of a deleted or hidden message."""
    nick = escape_invisible(message.nick)
    if message.hidden_by:
        admin = escape_invisible(message.hidden_by)
        return f"-- a message from {nick} was hidden by an admin ({admin})"
    return f"-- a message from {nick} was deleted"


def displayed_kind(message: schema.Message) -> MessageKind:
    """Return a message's kind, or ``SAY`` for a newer node's kind that has a text."""
    is_readable = bool(message.text) and message.target is None
    is_later = not is_known_kind(message.kind)
    return MessageKind.SAY if is_later and is_readable else message.kind


def _format_body(message: schema.Message) -> str | None:
    nick = escape_invisible(message.nick)
    if message.summary:
        return f"-- {_format_text(message.summary)}"
    if message.redacted:
        is_amendment = message.target is not None
        return None if is_amendment else format_placeholder(message)
    template = _TEMPLATES.get(displayed_kind(message))
    lines = lay_out(displayed_spans(message))
    text = "\n".join("".join(map(_mark_fragment, line)) for line in lines)
    if template is None or ("{text}" in template and not text):
        return None
    if len(lines) > 1 and lines[0] and Style.DECORATION in lines[0][0].styles:
        text = "\n" + text  # Align the first line of a block with the others.
    return template.format(nick=nick, text=_format_text(text))


def _mark_fragment(fragment: Fragment) -> str:
    text = fragment.text
    for style, (start, end) in _MARKERS.items():
        if style in fragment.styles and text:
            text = f"{start}{text}{end}"
    return text


def _format_text(text: str) -> str:
    """Escape, indent and truncate the text of a message."""
    visible_lines = []
    remaining = MAX_MESSAGE_CHARACTERS
    omitted = len(text)
    lines = text[:MAX_MESSAGE_CHARACTERS].splitlines(keepends=True)
    for line_with_end in lines[:MAX_MESSAGE_LINES]:
        (line,) = line_with_end.splitlines()
        visible = _format_line(line)
        if len(visible) > remaining:
            # Escapes and tabs have made the line longer, so shorten it in proportion.
            line = line[: len(line) * remaining // len(visible)]
            visible_lines.append(_format_line(line)[:remaining])
            omitted -= len(line)
            break
        visible_lines.append(visible)
        remaining -= len(visible)
        omitted -= len(line_with_end)
    if omitted:
        visible_lines.append(f"({omitted} more characters; use --json to see them)")
    return f"\n{INDENT}".join(visible_lines)


def _format_line(line: str) -> str:
    return escape_controls(_PADDING.sub(INDENT, line.expandtabs(TAB_WIDTH)))


def format_unread_count(count: int) -> str:
    """Format a number of unread messages. The node stops counting at 100."""
    return "99+" if count > 99 else str(count)


def format_partition(partition: schema.PartitionInfo) -> str:
    """Say who was unreachable, for how long, and where they wrote in that time."""
    names = join_with_and([each.name for each in partition.conversations], limit=None)
    return escape_controls(
        f"{partition.text} They {_format_activity(partition)} in {names}."
    )


def _format_activity(partition: schema.PartitionInfo) -> str:
    wrote = f"wrote {pluralize(partition.messages, 'message')}"
    changed = f"made {pluralize(partition.changes, 'change')}"
    if not partition.changes:
        return wrote
    return f"{wrote} and {changed}" if partition.messages else changed


def format_moment(moment: schema.OutageMoment) -> str:
    """Format an outage's start or end, as in ``12:03 == bo became unreachable``."""
    return f"{format_time(moment.time)} == {escape_controls(moment.text)}"


def format_annotations(message: schema.Message) -> str:
    """Format the labels and reaction counts that follow the text of a message."""
    changed = {change.kind for change in message.changes}
    applies = {
        "this nick used to be someone else's": message.is_new_holder,
        "in a thread": message.thread is not None and message.target is None,
        "edited": message.edited and MessageKind.EDIT not in changed,
        "pinned": bool(message.pinned_by) and MessageKind.PIN not in changed,
        "from a forked log": message.fork,
        "arrived out of order": message.late,
    }
    labels = [label for label, value in applies.items() if value]
    if message.is_delayed:
        start, arrived = _format_delay(message.written or message.time, message.arrived)
        written = f"written {start}, " if message.written else ""
        labels.append(f"delayed, {written}arrived {arrived}")
    labels += [_format_change(change, message) for change in message.changes]
    if message.claimed_time is not None:
        labels.append(f"sender's clock said {format_time(message.claimed_time)}")
    annotations = f" ({', '.join(filter(None, labels))})" if any(labels) else ""
    for reaction in message.reactions:
        label = escape_controls(reaction.emoji[:MAX_REACTION_CHARACTERS])
        annotations += f" [{label} {len(reaction.people)}]"
    return annotations


def _format_change(change: schema.ChangeInfo, message: schema.Message) -> str:
    label = escape_controls(change.text)
    time = format_time(change.time)
    if change.is_delayed:
        made, arrived = _format_delay(change.time, change.arrived)
        return f"{label} {made} but arrived {arrived}"
    if change.kind is not MessageKind.EDIT:
        return ""
    # An edit has no place among the messages, so its arrival shows what it preceded.
    arrived = format_time(change.arrived)
    was_seen_before = _are_far_apart(message.arrived, change.arrived)
    is_misdated = arrived != time and _are_far_apart(change.time, change.arrived)
    if was_seen_before and is_misdated:
        return f"{label} {time}, arrived {arrived}"
    return label if time == format_time(message.time) else f"{label} {time}"


def _format_delay(start: str, end: str) -> tuple[str, str]:
    """Format the two ends of a delay, with seconds if they would look the same."""
    with_seconds = format_time(start) == format_time(end)
    return (
        format_time(start, with_seconds=with_seconds),
        format_time(end, with_seconds=with_seconds),
    )


def _are_far_apart(first: str, second: str) -> bool:
    difference = datetime.fromisoformat(first) - datetime.fromisoformat(second)
    return abs(difference) > timedelta(milliseconds=NOTICEABLE_DELAY_MS)


# --- Files ----------------------------------------------------------------------------


def displayed_spans(message: schema.Message) -> Spans:
    """
    Return the text spans to display for a message, not yet escaped for the terminal.

    If the message has an attachment, a first line gives the file's name and size.
    """
    attachment = message.attachment
    if attachment is None:
        return message.spans
    name = format_file_name(attachment.name)
    label = f"[file {message.n}] {name} ({format_size(attachment.size)})"
    return (Text(f"{label}\n"), *message.spans) if message.spans else (Text(label),)


def files_table(messages: list[schema.Message]) -> list[str]:
    """Format messages that have files as a table."""
    rows = [
        (
            str(message.n),
            format_time(message.time),
            message.room,
            escape_invisible(message.nick),
            format_size(attachment.size),
            _format_file_status(attachment),
            format_file_name(attachment.name),
        )
        for message in messages
        if (attachment := message.attachment) is not None
    ]
    if not rows:
        return ["No files."]
    return format_table(("ID", "TIME", "ROOM", "FROM", "SIZE", "STATUS", "NAME"), rows)


def format_file_name(name: str) -> str:
    """
    Make a file name safe to display in a terminal.

    Invisible characters are escaped. Runs of whitespace are collapsed, because a sender
    could use them to push the real extension out of sight.
    """
    return " ".join(map(escape_invisible, name.split()))


def _format_file_status(attachment: schema.AttachmentInfo) -> str:
    status = attachment.status
    if status.state is schema.Availability.DOWNLOADING:
        return f"downloading {status.received_bytes / max(attachment.size, 1):.0%}"
    if status.state is schema.Availability.REMOTE:
        return "not downloaded"
    if status.state is not schema.Availability.STORED:
        return status.state
    if status.copies is None:
        return "downloaded"
    if status.is_safe:
        return "safe on other devices"
    return "being copied" if status.copies else "only on this device"


# --- Rooms ----------------------------------------------------------------------------


def rooms_table(rooms: list[schema.RoomInfo]) -> list[str]:
    """Format a list of rooms as a table."""
    rows = [
        (
            room.room,
            str(room.users),
            format_time(room.last) if room.last else "-",
            f"(archived) {room.topic}" if room.is_archived else room.topic,
        )
        for room in rooms
    ]
    return format_table(("ROOM", "USERS", "LAST", "TOPIC"), rows)


# --- People ---------------------------------------------------------------------------


def people_table(
    people: list[schema.PersonInfo],
    availability: Callable[[schema.PersonInfo], str] | None = None,
) -> list[str]:
    """Format a list of people as a table. In a team, each device has a row."""
    is_team = any(person.role is not None for person in people)
    rows: list[tuple[str, ...]] = []
    for person in people:
        status = (availability or format_availability)(person) or "online"
        identity = (escape_invisible(person.nick), person.name, status)
        notes = format_person_notes(person)
        if not is_team:
            rows.append((*identity, escape_invisible(person.describe_devices()), notes))
            continue
        devices = [_device_cells(person, device) for device in person.devices]
        first, *others = devices or [("", "", "")]
        rows.append((*identity, person.role or "", *first, notes))
        rows += [("", "", "", "", *cells, "") for cells in others]
    columns = ("ROLE", "DEVICES", "LAST SEEN", "VERSION") if is_team else ("NODE",)
    return format_table(("NICK", "NAME", "STATUS", *columns, ""), rows)


def _device_cells(
    person: schema.PersonInfo, device: schema.DeviceInfo
) -> tuple[str, str, str]:
    name = escape_invisible(device.describe())
    if device.is_primary and len(person.devices) > 1:
        name += " (primary)"
    seen = "running" if device.is_running else "not yet"
    if device.last_seen is not None:
        seen = format_time(device.last_seen)
    return name, seen, escape_invisible(device.version or "unknown")


def online_table(people: list[schema.PersonInfo]) -> list[str]:
    """Format a list of the people who are online as a table."""
    rows = [
        (
            escape_invisible(person.nick),
            escape_invisible(person.node or ""),
            " ".join(person.rooms),
            format_availability(person),
        )
        for person in people
    ]
    return format_table(("NICK", "NODE", "ROOMS", ""), rows)


def format_person_change(person: schema.PersonInfo) -> str:
    """Format one update from ``people --follow``."""
    nick = escape_invisible(person.nick)
    if person.is_removed:
        return f"{nick} is no longer here"
    if person.absence:
        return f"{nick} is {person.absence}"
    node = escape_invisible(person.node or "")
    rooms = escape_controls(" ".join(person.rooms)) or "no rooms"
    availability = escape_controls(format_availability(person))
    return f"{nick} on {node} is in {rooms} {availability}".rstrip()


def format_availability(person: schema.PersonInfo) -> str:
    """Explain why a person may not respond, as in ``away: lunch``."""
    if person.absence:
        return person.absence
    return "" if person.away is None else f"away: {person.away}"


def format_person_notes(person: schema.PersonInfo) -> str:
    """Format the labels that apply to a person, as in ``bot, muted``."""
    applies = {
        "you": person.is_self,
        "bot": person.kind is PersonKind.BOT,
        "muted": person.is_muted,
        "new key, not verified": person.has_changed_key,
    }
    return ", ".join(label for label, value in applies.items() if value)


def sessions_table(sessions: list[schema.SessionInfo]) -> list[str]:
    """Format a list of browsers and IRC clients as a table."""
    rows = [
        (
            session.id,
            escape_invisible(session.nick),
            session.kind,
            "expired" if session.is_expired else format_time(session.last_used),
            session.label,
        )
        for session in sessions
    ]
    return format_table(("ID", "NICK", "KIND", "LAST USED", "CLIENT"), rows)


# --- The node and the cluster ---------------------------------------------------------


def members_table(members: list[schema.MemberInfo]) -> list[str]:
    """Format a list of cluster members as a table."""
    rows = [
        (
            _member_label(member),
            _status_label(member.status),
            format_location(member),
            "-" if member.rtt_ms is None else f"{member.rtt_ms:.1f} ms",
            format_tags(member.tags),
        )
        for member in members
    ]
    return format_table(("NAME", "STATUS", "ADDRESS", "RTT", "TAGS"), rows)


def format_member_state(member: schema.MemberInfo) -> str:
    """Format a member for ``members --follow``, without the time."""
    location = "(relayed)" if member.relayed else f"at {member.address}"
    line = f"{_member_label(member)} {location}: {_status_label(member.status)}"
    if member.route == "indirect":
        line += f", {INDIRECT_LABEL}"
    tags = format_tags(member.tags)
    return f"{line} ({escape_controls(tags)})" if tags else line


def format_location(member: schema.MemberInfo) -> str:
    """Format a member's address, and how it is reached if that is not directly."""
    # The address of a relayed member is only a name, so it would tell people nothing.
    address = "relayed" if member.relayed else member.address
    if member.status in ("dead", "left"):
        return address
    match member.route:
        case "relay":
            return f"{address} via {list_names(member.via)}"
        case "indirect":
            return f"{address}, {INDIRECT_LABEL}"
        case "link" if member.relayed:
            return "connected to this node"
        case "lan":
            return "on this LAN"
        case "none":
            return "no relay connected" if member.relayed else f"{address}, no route"
    return address


def _member_label(member: schema.MemberInfo) -> str:
    name = escape_invisible(member.name)
    return f"{name} (server)" if member.is_server else name


def _status_label(status: str) -> str:
    return STATUS_LABELS.get(status, status)


def format_tags(tags: dict[str, str]) -> str:
    """Format a member's tags as ``key=value`` pairs, omitting the internal ones."""
    pairs = (f"{key}={tags[key]}" for key in sorted(tags) if key not in INTERNAL_TAGS)
    return " ".join(map(escape_invisible, pairs))


def keys_table(result: schema.KeysInfo) -> list[str]:
    """Format a table of the cluster keys and how many members have each one."""
    rows = []
    for key, count in result.keys.items():
        label = "primary" if key == result.primary else ""
        rows.append((key, f"{count}/{result.members}", label))
    return format_table(("KEY", "MEMBERS", ""), rows)


def format_status(status: schema.NodeStatus) -> list[str]:
    """Format the node's status as a heading and one line per property."""
    member_counts = [
        f"{count} {_status_label(state)}"
        for state, count in status.members.items()
        # The dead are named below, by a warning or as offline.
        if count and state != "dead"
    ]
    missing_count = sum(status.behind.values())
    disk_state = "ok" if status.storage.ok else "FAILING"
    frontends = status.frontends
    rows = [
        ("id", status.id),
        ("members", ", ".join(member_counts)),
        ("network", _format_reachability(status)),
        ("links", str(status.links)),
        ("entries", f"{status.entries} stored, {missing_count} missing"),
        ("disk", f"{disk_state}, {format_size(status.storage.bytes)}"),
        ("buffers", _format_memory(status.memory)),
        ("web UI", frontends["web"]),
        ("IRC", frontends["irc"]),
    ]
    if status.backfill is not None:
        rows.append(("catching up", _format_backfill(status.backfill)))
    if status.files.count:
        used, limit = map(format_size, (status.files.bytes, status.files.limit))
        rows.append(("files", f"{status.files.count} stored, {used} of {limit}"))
    if status.team is not None:
        rows.append(("team", _format_team(status.team)))
    if "metrics" in frontends:
        rows.append(("metrics", frontends["metrics"]))
    if status.proxy:
        rows.append(("proxy", status.proxy))
    if offline := offline_members(status):
        rows.append(("offline", _format_offline(offline)))
    if status.healthy:
        rows.append(("healthy", _format_healthy(status)))
    for warning in status.warnings:
        rows.append((warning.severity, warning.text))
        rows.append(("", format_advice(warning)))

    uptime = format_duration(status.uptime_s)
    heading = f"{escape_controls(status.name)} has been up for {uptime}"
    return [heading, *(f"{label:<12} {escape_controls(text)}" for label, text in rows)]


def _format_healthy(status: schema.NodeStatus) -> str:
    if status.members.get("alive", 0) <= 1:
        return "no one else is online"
    return "messages are getting through" if status.links else "no links to others"


def _format_offline(names: Sequence[str], limit: int = 10) -> str:
    if len(names) <= limit:
        return ", ".join(names)
    return f"{list_names(names)}; `gossipchat members` lists them"


def _format_backfill(backfill: schema.BackfillProgress) -> str:
    total = backfill.received + backfill.remaining
    return f"{backfill.percent}% ({backfill.received} of about {total} entries)"


def _format_team(team: schema.TeamStatus) -> str:
    if team.removed:
        return "this device has been removed"
    devices = pluralize(team.devices, "device")
    return f"{devices}, roster {team.roster}, key {team.key}"


def _format_reachability(status: schema.NodeStatus) -> str:
    if status.relayed:
        relays = " and ".join(map(escape_invisible, status.relays))
        return (
            f"relayed via {relays}" if relays else "relayed, but no relay is connected"
        )
    count = status.relay_clients
    if not count:
        return "direct"
    return f"direct, and a relay for {pluralize(count, 'member')}"


def _format_memory(tables: dict[str, schema.MemoryStatus]) -> str:
    used = sum(table.bytes for table in tables.values())
    limit = sum(table.limit for table in tables.values())
    return f"{format_size(used)} of at most {format_size(limit)} in memory"


def format_health_problems(status: schema.NodeStatus) -> str:
    """Explain in one line why a node is not healthy."""
    critical = [each for each in status.warnings if each.is_critical]
    return escape_controls(" ".join(f"[{each.code}] {each.text}" for each in critical))


def format_advice(warning: schema.StatusWarning) -> str:
    """Say since when a warning applies and what to do, and give its code."""
    return f"[{warning.code}] Since {format_since(warning)}. {warning.advice}"


def format_since(warning: schema.StatusWarning) -> str:
    """Format the time at which a warning began."""
    return format_time(datetime.fromtimestamp(warning.since_ms / 1000, UTC).isoformat())


def format_info(info: schema.NodeInfo) -> list[str]:
    """Format the result of the ``info`` request in the style of ``serf info``."""
    lines = []
    for section, entries in asdict(info).items():
        if isinstance(entries, dict):
            entries = [
                f"{name} = {str(value).lower() if isinstance(value, bool) else value}"
                for name, value in entries.items()
            ]
        lines.append(f"{section}:")
        lines += [f"    {escape_controls(entry)}" for entry in entries]
    return lines


def format_log_record(record: schema.LogRecord) -> str:
    """Format a log record in local time, as in ``2026-11-22 12:03:59 [warn] text``."""
    local_time = datetime.fromisoformat(record.time).astimezone()
    message = "\n    ".join(map(escape_controls, record.message.split("\n")))
    return f"{local_time:%Y-%m-%d %H:%M:%S} [{record.level}] {message}"


def format_event(event: schema.EventInfo) -> str:
    """Format a user event, as in ``12:03 deploy v1.2``."""
    name = escape_controls(event.name)
    payload = _format_payload(event.payload)
    return f"{format_time(event.time)} {name} {payload}".rstrip()


def format_query_reply(reply: schema.QueryReplyInfo) -> str:
    """Format a member's ack or response to a query."""
    sender = escape_invisible(reply.sender)
    if reply.ack:
        return f"{sender} acknowledged"
    return f"{sender}: {_format_payload(reply.payload or b'')}"


def _format_payload(payload: bytes) -> str:
    """Decode a payload, dropping the newline that ends a handler's output."""
    text = payload.decode("utf-8", "backslashreplace")
    return escape_controls(text.removesuffix("\n"))


# --- Text layout ----------------------------------------------------------------------


def format_time(
    iso_time: str, today: datetime | None = None, *, with_seconds: bool = False
) -> str:
    """Format an ISO 8601 time in the local zone, omitting the date if it is today."""
    # Without a zone, each time gets the offset of its own date instead of today's.
    now = today or datetime.now()
    try:
        local_time = datetime.fromisoformat(iso_time).astimezone(now.tzinfo)
    except (ValueError, OverflowError):
        return escape_controls(iso_time)
    is_today = local_time.date() == now.date()
    clock = "%H:%M:%S" if with_seconds else "%H:%M"
    return local_time.strftime(clock if is_today else f"%Y-%m-%d {clock}")


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """Format a header and rows as lines with aligned columns."""
    table = [list(header)]
    table += [[escape_controls(cell) for cell in row] for row in rows]
    widths = [max(map(display_width, column)) for column in zip(*table, strict=True)]
    lines = []
    for row in table:
        padded_cells = [
            cell + " " * (width - display_width(cell))
            for cell, width in zip(row, widths, strict=True)
        ]
        lines.append("  ".join(padded_cells).rstrip())
    return lines


def wrap_text(text: str, columns: int, *, assume_wide: bool = False) -> str:
    """
    Wrap text to the width of the terminal, indenting the continuation lines.

    If the terminal wrapped the text itself, a continuation line would start in the
    first column, where it could pass for a new message.

    Args:
        text: The text, whose control characters other than newlines have been escaped.
        columns: The width of the terminal.
        assume_wide: Whether to allow two columns for every non-ASCII character.
    """
    columns = max(columns, _MIN_WRAP_COLUMNS)
    indent = INDENT[: columns // 4]
    measure = _widest_possible if assume_wide else _character_width
    rows = []
    for line in text.split("\n"):
        offsets: Sequence[int] = range(len(line) + 1)
        if not line.isascii():
            offsets = [0, *accumulate(map(measure, line))]
        prefix = ""
        start = 0
        while offsets[-1] - offsets[start] > columns - len(prefix):
            end = bisect_right(offsets, offsets[start] + columns - len(prefix)) - 1
            space = line.rfind(" ", start + 2 * len(indent) - len(prefix), end + 1)
            end = space if space > start else _grapheme_boundary(line, start, end)
            rows.append(prefix + line[start:end])
            prefix = indent
            start = end
            while line.startswith(" ", start):
                start += 1
        rows.append(prefix + line[start:])
    return "\n".join(rows)


def display_width(text: str) -> int:
    """
    Estimate the number of terminal columns that the text occupies.

    Where terminals commonly differ, this returns the larger width.
    """
    return len(text) if text.isascii() else sum(map(_character_width, text))


def escape_controls(text: str) -> str:
    """
    Replace newlines and other control characters with backslash escapes.

    Combining marks beyond ``MAX_STACKED_MARKS`` in a row are escaped too.
    """
    if text.isascii() and text.isprintable():
        return text
    unsafe = {character for character in set(text) if _is_control(character)}
    if unsafe:
        text = text.translate({ord(control): _escape(control) for control in unsafe})
    marks = {character for character in set(text) if _is_mark(character)}
    if not marks:
        return text

    pieces = []
    stack_height = 0
    for character in text:
        stack_height = stack_height + 1 if character in marks else 0
        is_too_high = stack_height > MAX_STACKED_MARKS
        pieces.append(_escape(character) if is_too_high else character)
    return "".join(pieces)


def _is_control(character: str) -> bool:
    category = unicodedata.category(character)
    return category in _CONTROL_CATEGORIES or character in _BIDI_CONTROLS


def _is_mark(character: str) -> bool:
    return unicodedata.category(character).startswith("M")


@lru_cache(maxsize=4096)
def _escape(character: str) -> str:
    return character.encode("unicode_escape").decode()


@lru_cache(maxsize=4096)
def _character_width(character: str) -> int:
    category = unicodedata.category(character)
    if category in ("Mn", "Me"):  # Spacing marks (Mc) have a width like any letter.
        return 1 if character == _EMOJI_PRESENTATION else 0
    # A character that Python does not know yet is most likely a new emoji.
    is_wide = category == "Cn" or unicodedata.east_asian_width(character) in "WF"
    return 2 if is_wide else 1


def _widest_possible(character: str) -> int:
    return 1 if character.isascii() else 2


def _grapheme_boundary(text: str, start: int, end: int) -> int:
    """
    Return the last index up to ``end`` that does not split a grapheme cluster.

    If there is none close to ``end``, return ``end`` itself.
    """
    for index in range(end, max(start, end - _MAX_GRAPHEME_LENGTH), -1):
        is_joined = text[index - 1] == _ZERO_WIDTH_JOINER
        if not is_joined and not _MODIFIER.match(text[index]):
            return index
    return end
