"""
The node's answers as people read them: lines of a chat, and tables.

Nothing that comes from the network can steer a terminal or fake a line.
"""

from __future__ import annotations

import re
import shlex
import unicodedata
from base64 import b64decode
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime

from gossipchat.client.connection import JsonObject
from gossipchat.types import escape_invisible

STEERING = {"Cc", "Cs", "Zl", "Zp"}
TURNING = {chr(point) for point in (*range(0x202A, 0x202F), *range(0x2066, 0x206A))}
"""They change the direction of what follows, and so what a line seems to say."""

TAB_WIDTH = 4
"""Columns from one tab stop to the next."""

INDENT = " " * 8
"""Before all rows of a text but its first, so that none looks like another line."""

MAX_ROWS = 20
MAX_CHARACTERS = 4000
"""Of one message; what is beyond them is counted."""

_PADDING = re.compile(r"(?<=\S)[\s\u115f\u1160\u2800\u3164\uffa0]{9,}|^\s{41,}")
"""What pushes words to the beginning of the next row, on a screen of unknown width."""

ZERO_WIDTH_JOINER = "\u200d"
_JOINS = re.compile("[\u0300-\u036f\u200d\u20e3\ufe00-\ufe0f\U0001f3fb-\U0001f3ff]")
"""What belongs to the character in front of it."""

MAX_JOINED = 12
"""Characters that make one; of more, somebody plays with us."""

IDENTITY_TAG = "gc"
"""The tag in which gossipchat nodes carry their identity: nothing for people."""


def format_room_modes(rules: JsonObject) -> list[str]:
    """What holds in a room: its letters, then all that has a value."""
    rows = [f"{escape_controls(rules['room'])} {rules['modes']}"]
    for name, value in rules.items():
        if name not in ("room", "modes"):
            said = (
                ", ".join(map(escape_controls, value))
                if isinstance(value, list)
                else value
            )
            rows.append(f"  {name}: {escape_controls(str(said))}")
    return rows


LOCK = "🔒"
"""Only the nodes of a room's members can read it."""


def format_room_member(member: JsonObject) -> str:
    """A member of a private room, with the node if that is called otherwise."""
    nick, node = escape_invisible(member["nick"]), escape_invisible(member["node"])
    return nick if nick == node else f"{nick}@{node}"


def format_private_room(room: JsonObject, commands: Mapping[str, str]) -> list[str]:
    """
    Who can read a private room, and what the user may want to do there. *commands*:
    what they type to ``join``, ``leave``, ``invite`` and ``kick``.
    """
    name = escape_controls(room["room"])
    if not room["members"]:
        how = "have left" if room["state"] == "left" else "were removed from"
        return [f"you {how} {name}: you can't read what is said there from now on"]
    rows = [f"{LOCK} {name} can be read by these, and by who runs their nodes:"]
    for one in room["members"]:
        notes = [one["rank"]] * (one["rank"] != "member")
        notes += ["invited"] * (not one["joined"])
        rows.append(
            f"  {format_room_member(one)}" + "".join(f", {note}" for note in notes)
        )
    if room["state"] == "invited":
        host = format_room_member(room["invited_by"])
        rows.append(
            f"{host} has invited you: {commands['join']}, or {commands['leave']}"
        )
    return rows + format_voided_changes(room, commands)


def format_voided_changes(room: JsonObject, commands: Mapping[str, str]) -> list[str]:
    """The changes of a private room that don't count, and how to repeat them."""
    return [
        f"{format_room_member(one)} was {done} by somebody who had lost that right; to repeat"
        f" it: {commands[do]} {shlex.quote(format_room_member(one))}"
        for do, done in (("invite", "invited"), ("kick", "removed"))
        for one in room["voided_invites" if do == "invite" else "voided_removals"]
    ]


USER_ID_SUFFIX = re.compile("=[0-9a-f]{64}/[^ ]*")
"""What entries about the rules of a room say behind a nick."""


def format_message(
    message: JsonObject, show_room: bool = False, target_summary: str | None = None
) -> str | None:
    """
    ``12:03 <nick> text``; None for entries that are not for people.

    *room*: with the room's name in front of the nick. *about*: the line that it is
    about, in short, where that is known.
    """
    nick = escape_invisible(message.get("display_nick") or message["nick"])
    words = message.get("edited") or message["text"]
    text = _in_rows(words)
    match message["kind"]:
        case "edit" if message.get("redacted") or message.get("edited"):
            return None  # what counts now is shown where the line stands
        case _ if message.get("redacted"):
            said = f"-- {nick} took this back"
        case "say" | "emote" | "notice" | "private" if not text:
            return None
        case "say":
            said = f"<{nick}> {text}"
        case "emote":
            said = f"* {nick} {text}"
        case "notice":
            said = f"-{nick}- {text}"
        case "private":
            said = f"*{nick}* {text}"
        case "edit":
            said = f"-- {nick} corrects: {text}"
        case "redact" | "hide":
            said = f"-- {nick} took {target_summary or 'a line'} back"
        case "react":
            said = f"-- {nick} reacts{f' to {target_summary}' if target_summary else ''}: {text}"
        case "topic" if not text:
            said = f"-- {nick} removed the topic"
        case "topic":
            said = f"-- {nick} set the topic: {text}"
        case "mode":
            said = f"-- {nick} sets the rules: {USER_ID_SUFFIX.sub('', text)}"
        case "invite":
            said = f"-- {nick} invites {USER_ID_SUFFIX.sub('', text)}"
        case "kick":
            who, _, why = text.partition(" ")
            because = f": {why}" if why else ""
            said = f"-- {nick} puts {USER_ID_SUFFIX.sub('', who)} out{because}"
        case "void" if text:
            said = f"-- does not count, {nick} had no right to: {USER_ID_SUFFIX.sub('', text)}"
        case _ if text:
            said = f"-- {nick} ({escape_controls(message['kind'])}) {text}"
        case _:
            return None
    where = (
        f" {escape_controls(message['room'])}" if show_room and message["room"] else ""
    )
    return f"{format_time(message['time'])}{where} {said}{_remarks(message)}"


def _in_rows(words: str) -> str:
    """What somebody said, so that it can't fake the line of another one."""
    left_out = len(words) - MAX_CHARACTERS
    rows = words[:MAX_CHARACTERS].splitlines()
    shown = [
        escape_controls(_PADDING.sub(INDENT, row.expandtabs(TAB_WIDTH)))
        for row in rows[:MAX_ROWS]
    ]
    left_out = max(0, left_out) + sum(len(row) + 1 for row in rows[MAX_ROWS:])
    if left_out:
        shown.append(f"(and {left_out} more characters: --json has them)")
    return f"\n{INDENT}".join(shown)


def wrap_text(text: str, columns: int) -> str:
    """
    *text* broken into rows of at most *columns*, before a terminal does it: what goes
    on in the next row is indented.
    """
    rows = []
    for row in text.split("\n"):
        while columns > 2 * len(INDENT) and (end := _fitting(row, columns)) < len(row):
            space = row.rfind(" ", 2 * len(INDENT), end + 1)
            end = space if space > 0 else _seam(row, end)
            rows.append(row[:end])
            row = INDENT + row[end:].lstrip(" ")
        rows.append(row)
    return "\n".join(rows)


def _seam(text: str, end: int) -> int:
    """The last place up to *end* where *text* can be cut, and no emoji falls apart."""
    for at in range(end, max(0, end - MAX_JOINED), -1):
        if not (_JOINS.match(text[at]) or text[at - 1] == ZERO_WIDTH_JOINER):
            return at
    return end


def _fitting(text: str, columns: int) -> int:
    """How many characters of *text* fit into *columns*."""
    taken = 0
    for count, character in enumerate(text):
        taken += display_width(character)
        if taken > columns:
            return count
    return len(text)


def _remarks(line: JsonObject) -> str:
    """What is to be known of a line beside its text."""
    remarks = {
        "edited": line.get("edited"),
        "late": line["late"],
        "one of two branches of its author": line.get("fork"),
        "what it answers is missing": line.get("gap"),
    }
    told = ", ".join(words for words, is_so in remarks.items() if is_so)
    reactions = (line.get("reactions") or {}).items()
    return (f" ({told})" if told else "") + "".join(
        f" [{escape_controls(emoji)} {len(nicks)}]" for emoji, nicks in reactions
    )


def members_table(members: list[JsonObject]) -> list[str]:
    """One line a member, under a head."""
    return format_table(
        ("NAME", "STATUS", "ADDRESS", "RTT", "TAGS"),
        [
            (
                escape_invisible(one["name"]),
                one["status"],
                one["address"],
                "-" if one["rtt_ms"] is None else f"{one['rtt_ms']:.1f} ms",
                format_tags(one["tags"]),
            )
            for one in members
        ],
    )


def format_member_change(member: JsonObject) -> str:
    """One member's news, as ``members --follow`` tells it."""
    tags = format_tags(member["tags"])
    name, status = escape_invisible(member["name"]), member["status"]
    where = f"{name} is {status}, at {member['address']}"
    return f"{_when(member)}{where}{escape_controls(f' ({tags})' if tags else '')}"


def users_table(users: list[JsonObject]) -> list[str]:
    """One line a user, under a head."""
    rows = [
        (
            escape_invisible(one["nick"]),
            escape_invisible(one["node"]),
            " ".join(one["rooms"]),
            format_availability(one),
        )
        for one in users
    ]
    return format_table(("NICK", "NODE", "ROOMS", ""), rows)


def format_user_change(user: JsonObject) -> str:
    """One user's news, as ``users --follow`` tells it."""
    who = f"{_when(user)}{escape_invisible(user['nick'])} at {escape_invisible(user['node'])}"
    if not user.get("online", True):
        return f"{who} is gone{format_quit_reason(user)}"
    rooms = escape_controls(" ".join(user["rooms"])) or "no room"
    return f"{who} is in {rooms} {escape_controls(format_availability(user))}".rstrip()


def format_quit_reason(user: JsonObject) -> str:
    """`` (good night)``: what a user said on leaving; or nothing."""
    return escape_controls(f" ({user['reason']})") if user.get("reason") else ""


def format_availability(user: JsonObject) -> str:
    """``away: tea, unreachable``: why a user may not answer; or nothing."""
    away = [] if user["away"] is None else [f"away: {user['away']}"]
    return ", ".join([*away, *([] if user["reachable"] else ["unreachable"])])


def _when(changed: JsonObject) -> str:
    return format_time(changed["time"]) + " " if "time" in changed else ""


def rooms_table(rooms: list[JsonObject]) -> list[str]:
    """One line a room, under a head."""
    return format_table(
        ("ROOM", "USERS", "LAST", "TOPIC"),
        [
            (
                room["room"],
                str(room["users"]),
                format_time(room["last"]) if room["last"] else "-",
                room["topic"],
            )
            for room in rooms
        ],
    )


def keys_table(outcome: JsonObject) -> list[str]:
    """Which key is how widely held; the primary is marked."""
    rows = [
        (key, f"{count}/{outcome['members']}", "primary" * (key == outcome["primary"]))
        for key, count in outcome["keys"].items()
    ]
    return format_table(("KEY", "MEMBERS", ""), rows)


def format_status(status: JsonObject) -> list[str]:
    """How the node is doing, a line a thing."""
    members, store = status["members"], status["store"]
    missing = sum(status["behind"].values())
    rows = [
        ("id", status["id"]),
        ("members", ", ".join(f"{n} {how}" for how, n in members.items() if n)),
        ("connections", str(status["links"])),
        ("entries", f"{status['entries']}, {missing} known to be missing"),
        ("disk", f"{'ok' if store['ok'] else 'FAILING'}, {_size(store['bytes'])}"),
    ]
    names = {"web": "page", "irc": "IRC"}
    rows += [(names[one], status["frontends"][one]) for one in names]
    if "metrics" in status["frontends"]:
        rows.append(("metrics", status["frontends"]["metrics"]))
    if status["unreachable"]:
        rows.append(("cut off", f"from {', '.join(status['unreachable'])}"))
    if status["healthy"]:
        rows.append(("whole", "everyone known is here, and nothing is missing"))
    for warning in status["warnings"]:
        about = f"{escape_invisible(warning['member'])}: " if warning["member"] else ""
        rows.append(("warning", about + warning["text"]))
    up = f"{escape_controls(status['name'])} is up for {_duration(status['uptime_s'])}"
    return [up, *(f"{what:<12} {escape_controls(how)}" for what, how in rows)]


def format_health_problems(status: JsonObject) -> str:
    """Why *status* is not whole, in one line."""
    cut, missing = status["unreachable"], sum(status["behind"].values())
    more = f" and {len(cut) - 5} more" if len(cut) > 5 else ""
    seeds = status["silent_seeds"]
    reasons = {
        f"no seed has answered ({', '.join(seeds)})": seeds,
        f"no contact with {', '.join(map(escape_invisible, cut[:5]))}{more}": cut,
        f"entries missing: {missing}": missing,
        "the disk takes nothing": not status["store"]["ok"],
    }
    return "; ".join(reason for reason, holds in reasons.items() if holds)


def format_info(info: JsonObject) -> list[str]:
    """Each section with its rows, as `serf info` prints them."""
    lines = []
    for section, rows in info.items():
        if isinstance(rows, dict):
            rows = [
                f"{name} = {str(value).lower() if isinstance(value, bool) else value}"
                for name, value in rows.items()
            ]
        lines += [f"{section}:", *(f"    {escape_controls(row)}" for row in rows)]
    return lines


def format_log_record(line: JsonObject) -> str:
    """``2026-11-22 12:03:59 [warn] …`` of a line of the log, in the local zone."""
    when = datetime.fromisoformat(line["time"]).astimezone()
    message = "\n    ".join(map(escape_controls, line["message"].split("\n")))
    return f"{when:%Y-%m-%d %H:%M:%S} [{line['level']}] {message}"


def _duration(seconds: float) -> str:
    for unit, length in (("d", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= length:
            return f"{seconds / length:.1f} {unit}"
    return f"{seconds:.0f} s"


def _size(count: int) -> str:
    for unit, size in (("GB", 10**9), ("MB", 10**6), ("kB", 10**3)):
        if count >= size:
            return f"{count / size:.1f} {unit}"
    return f"{count} bytes"


def format_event(event: JsonObject) -> str:
    """``12:03 deploy v1.2`` of an event."""
    payload = _payload_text(event["payload"])
    return f"{format_time(event['time'])} {escape_controls(event['name'])} {payload}".rstrip()


def format_query_reply(reply: JsonObject) -> str:
    """What one member said to a query."""
    sender = escape_invisible(reply["from"])
    if reply["ack"]:
        return f"{sender} has it"
    return f"{sender}: {_payload_text(reply['payload'] or '')}"


def _payload_text(payload: str) -> str:
    """Without the newline that ends all that a handler prints."""
    text = b64decode(payload).decode("utf-8", "backslashreplace")
    return escape_controls(text.removesuffix("\n"))


def format_tags(tags: dict[str, str]) -> str:
    """A member's tags, but for our own."""
    shown = (f"{key}={tags[key]}" for key in sorted(tags) if key != IDENTITY_TAG)
    return " ".join(map(escape_invisible, shown))


def format_time(iso: str, today: datetime | None = None) -> str:
    """``12:03`` of an ISO time, in the local zone; with its date unless of today."""
    now = today or datetime.now().astimezone()
    try:
        moment = datetime.fromisoformat(iso).astimezone(now.tzinfo)
    except (ValueError, OverflowError):
        return escape_controls(iso)
    same = moment.date() == now.date()
    return moment.strftime("%H:%M" if same else "%Y-%m-%d %H:%M")


def format_table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """*head* and *rows* as lines with aligned columns."""
    cells = [list(head), *([escape_controls(cell) for cell in row] for row in rows)]
    widths = [max(map(display_width, column)) for column in zip(*cells, strict=True)]
    return [
        "  ".join(
            cell + " " * (wide - display_width(cell))
            for cell, wide in zip(row, widths, strict=True)
        ).rstrip()
        for row in cells
    ]


def display_width(text: str) -> int:
    """Columns that *text* takes on a screen."""
    return sum(
        0
        if unicodedata.combining(character)
        else 1 + (unicodedata.east_asian_width(character) in "WF")
        for character in text
    )


def escape_controls(text: str) -> str:
    """*text* on one line, with control characters written out."""
    if text.isascii() and text.isprintable():
        return text
    return "".join(map(_visible, text))


def _visible(character: str) -> str:
    if character in TURNING or unicodedata.category(character) in STEERING:
        return character.encode("unicode_escape").decode()
    return character
