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

from gossipchat.faces.socket.client import Object
from gossipchat.types import written_out

STEERING = {"Cc", "Cs", "Zl", "Zp"}
TURNING = {chr(point) for point in (*range(0x202A, 0x202F), *range(0x2066, 0x206A))}
"""They change the direction of what follows, and so what a line seems to say."""

TAB = 4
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

OWN_TAG = "gc"
"""The tag in which gossipchat nodes carry their identity: nothing for people."""


def rules_rows(rules: Object) -> list[str]:
    """What holds in a room: its letters, then all that has a value."""
    rows = [f"{plain(rules['room'])} {rules['modes']}"]
    for name, value in rules.items():
        if name not in ("room", "modes"):
            said = ", ".join(map(plain, value)) if isinstance(value, list) else value
            rows.append(f"  {name}: {plain(str(said))}")
    return rows


LOCK = "🔒"
"""Only the nodes of a room's members can read it."""


def reader_name(member: Object) -> str:
    """A member of a private room, with the node if that is called otherwise."""
    nick, node = written_out(member["nick"]), written_out(member["node"])
    return nick if nick == node else f"{nick}@{node}"


def private_room_rows(room: Object, commands: Mapping[str, str]) -> list[str]:
    """
    Who can read a private room, and what the user may want to do there. *commands*:
    what they type to ``join``, ``leave``, ``invite`` and ``kick``.
    """
    name = plain(room["room"])
    if not room["members"]:
        how = "have left" if room["state"] == "left" else "were removed from"
        return [f"you {how} {name}: you can't read what is said there from now on"]
    rows = [f"{LOCK} {name} can be read by these, and by who runs their nodes:"]
    for one in room["members"]:
        notes = [one["rank"]] * (one["rank"] != "member")
        notes += ["invited"] * (not one["joined"])
        rows.append(f"  {reader_name(one)}" + "".join(f", {note}" for note in notes))
    if room["state"] == "invited":
        host = reader_name(room["invited_by"])
        rows.append(
            f"{host} has invited you: {commands['join']}, or {commands['leave']}"
        )
    return rows + undone_rows(room, commands)


def undone_rows(room: Object, commands: Mapping[str, str]) -> list[str]:
    """The changes of a private room that don't count, and how to repeat them."""
    return [
        f"{reader_name(one)} was {done} by somebody who had lost that right; to repeat"
        f" it: {commands[do]} {shlex.quote(reader_name(one))}"
        for do, done in (("invite", "invited"), ("kick", "removed"))
        for one in room[f"not_{done}"]
    ]


USER_IDS = re.compile("=[0-9a-f]{64}/[^ ]*")
"""What entries about the rules of a room say behind a nick."""


def chat_line(line: Object, room: bool = False, about: str | None = None) -> str | None:
    """
    ``12:03 <nick> text``; None for entries that are not for people.

    *room*: with the room's name in front of the nick. *about*: the line that it is
    about, in short, where that is known.
    """
    nick = written_out(line.get("shown") or line["nick"])
    words = line.get("edited") or line["text"]
    text = _in_rows(words)
    match line["kind"]:
        case "edit" if line.get("redacted") or line.get("edited"):
            return None  # what counts now is shown where the line stands
        case _ if line.get("redacted"):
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
            said = f"-- {nick} took {about or 'a line'} back"
        case "react":
            said = f"-- {nick} reacts{f' to {about}' if about else ''}: {text}"
        case "topic" if not text:
            said = f"-- {nick} removed the topic"
        case "topic":
            said = f"-- {nick} set the topic: {text}"
        case "mode":
            said = f"-- {nick} sets the rules: {USER_IDS.sub('', text)}"
        case "invite":
            said = f"-- {nick} invites {USER_IDS.sub('', text)}"
        case "kick":
            who, _, why = text.partition(" ")
            because = f": {why}" if why else ""
            said = f"-- {nick} puts {USER_IDS.sub('', who)} out{because}"
        case "void" if text:
            said = (
                f"-- does not count, {nick} had no right to: {USER_IDS.sub('', text)}"
            )
        case _ if text:
            said = f"-- {nick} ({plain(line['kind'])}) {text}"
        case _:
            return None
    where = f" {plain(line['room'])}" if room and line["room"] else ""
    return f"{clock(line['time'])}{where} {said}{_remarks(line)}"


def _in_rows(words: str) -> str:
    """What somebody said, so that it can't fake the line of another one."""
    left_out = len(words) - MAX_CHARACTERS
    rows = words[:MAX_CHARACTERS].splitlines()
    shown = [
        plain(_PADDING.sub(INDENT, row.expandtabs(TAB))) for row in rows[:MAX_ROWS]
    ]
    left_out = max(0, left_out) + sum(len(row) + 1 for row in rows[MAX_ROWS:])
    if left_out:
        shown.append(f"(and {left_out} more characters: --json has them)")
    return f"\n{INDENT}".join(shown)


def wrapped(text: str, columns: int) -> str:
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
        taken += width(character)
        if taken > columns:
            return count
    return len(text)


def _remarks(line: Object) -> str:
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
        f" [{plain(emoji)} {len(nicks)}]" for emoji, nicks in reactions
    )


def members_table(members: list[Object]) -> list[str]:
    """One line a member, under a head."""
    return table(
        ("NAME", "STATUS", "ADDRESS", "RTT", "TAGS"),
        [
            (
                written_out(one["name"]),
                one["status"],
                one["address"],
                "-" if one["rtt_ms"] is None else f"{one['rtt_ms']:.1f} ms",
                tags_text(one["tags"]),
            )
            for one in members
        ],
    )


def member_change(member: Object) -> str:
    """One member's news, as ``members --follow`` tells it."""
    tags = tags_text(member["tags"])
    name, status = written_out(member["name"]), member["status"]
    where = f"{name} is {status}, at {member['address']}"
    return f"{_when(member)}{where}{plain(f' ({tags})' if tags else '')}"


def users_table(users: list[Object]) -> list[str]:
    """One line a user, under a head."""
    rows = [
        (
            written_out(one["nick"]),
            written_out(one["node"]),
            " ".join(one["rooms"]),
            absence(one),
        )
        for one in users
    ]
    return table(("NICK", "NODE", "ROOMS", ""), rows)


def user_change(user: Object) -> str:
    """One user's news, as ``users --follow`` tells it."""
    who = f"{_when(user)}{written_out(user['nick'])} at {written_out(user['node'])}"
    if not user.get("here", True):
        return f"{who} is gone{last_words(user)}"
    rooms = plain(" ".join(user["rooms"])) or "no room"
    return f"{who} is in {rooms} {plain(absence(user))}".rstrip()


def last_words(user: Object) -> str:
    """`` (good night)``: what a user said on leaving; or nothing."""
    return plain(f" ({user['reason']})") if user.get("reason") else ""


def absence(user: Object) -> str:
    """``away: tea, unreachable``: why a user may not answer; or nothing."""
    away = [] if user["away"] is None else [f"away: {user['away']}"]
    return ", ".join([*away, *([] if user["reachable"] else ["unreachable"])])


def _when(changed: Object) -> str:
    return clock(changed["time"]) + " " if "time" in changed else ""


def rooms_table(rooms: list[Object]) -> list[str]:
    """One line a room, under a head."""
    return table(
        ("ROOM", "USERS", "LAST", "TOPIC"),
        [
            (
                room["room"],
                str(room["users"]),
                clock(room["last"]) if room["last"] else "-",
                room["topic"],
            )
            for room in rooms
        ],
    )


def keys_table(outcome: Object) -> list[str]:
    """Which key is how widely held; the primary is marked."""
    rows = [
        (key, f"{count}/{outcome['members']}", "primary" * (key == outcome["primary"]))
        for key, count in outcome["keys"].items()
    ]
    return table(("KEY", "MEMBERS", ""), rows)


def status_lines(status: Object) -> list[str]:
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
    rows += [(names[one], status["faces"][one]) for one in names]
    if "metrics" in status["faces"]:
        rows.append(("metrics", status["faces"]["metrics"]))
    if status["cut"]:
        rows.append(("cut off", f"from {', '.join(status['cut'])}"))
    if status["whole"]:
        rows.append(("whole", "everyone known is here, and nothing is missing"))
    for warning in status["warnings"]:
        about = f"{written_out(warning['member'])}: " if warning["member"] else ""
        rows.append(("warning", about + warning["what"]))
    up = f"{plain(status['name'])} is up for {_duration(status['uptime_s'])}"
    return [up, *(f"{what:<12} {plain(how)}" for what, how in rows)]


def what_lacks(status: Object) -> str:
    """Why *status* is not whole, in one line."""
    cut, missing = status["cut"], sum(status["behind"].values())
    more = f" and {len(cut) - 5} more" if len(cut) > 5 else ""
    seeds = status["silent_seeds"]
    reasons = {
        f"no seed has answered ({', '.join(seeds)})": seeds,
        f"no contact with {', '.join(map(written_out, cut[:5]))}{more}": cut,
        f"entries missing: {missing}": missing,
        "the disk takes nothing": not status["store"]["ok"],
    }
    return "; ".join(reason for reason, holds in reasons.items() if holds)


def info_lines(info: Object) -> list[str]:
    """Each section with its rows, as `serf info` prints them."""
    lines = []
    for section, rows in info.items():
        if isinstance(rows, dict):
            rows = [
                f"{name} = {str(value).lower() if isinstance(value, bool) else value}"
                for name, value in rows.items()
            ]
        lines += [f"{section}:", *(f"    {plain(row)}" for row in rows)]
    return lines


def logged_line(line: Object) -> str:
    """``2026-11-22 12:03:59 [warn] …`` of a line of the log, in the local zone."""
    when = datetime.fromisoformat(line["time"]).astimezone()
    message = "\n    ".join(map(plain, line["message"].split("\n")))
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


def event_line(event: Object) -> str:
    """``12:03 deploy v1.2`` of an event."""
    payload = _payload_text(event["payload"])
    return f"{clock(event['time'])} {plain(event['name'])} {payload}".rstrip()


def reply_line(reply: Object) -> str:
    """What one member said to a query."""
    sender = written_out(reply["from"])
    if reply["ack"]:
        return f"{sender} has it"
    return f"{sender}: {_payload_text(reply['payload'] or '')}"


def _payload_text(payload: str) -> str:
    """Without the newline that ends all that a handler prints."""
    text = b64decode(payload).decode("utf-8", "backslashreplace")
    return plain(text.removesuffix("\n"))


def tags_text(tags: dict[str, str]) -> str:
    """A member's tags, but for our own."""
    shown = (f"{key}={tags[key]}" for key in sorted(tags) if key != OWN_TAG)
    return " ".join(map(written_out, shown))


def clock(iso: str, today: datetime | None = None) -> str:
    """``12:03`` of an ISO time, in the local zone; with its date unless of today."""
    now = today or datetime.now().astimezone()
    try:
        moment = datetime.fromisoformat(iso).astimezone(now.tzinfo)
    except (ValueError, OverflowError):
        return plain(iso)
    same = moment.date() == now.date()
    return moment.strftime("%H:%M" if same else "%Y-%m-%d %H:%M")


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """*head* and *rows* as lines with aligned columns."""
    cells = [list(head), *([plain(cell) for cell in row] for row in rows)]
    widths = [max(map(width, column)) for column in zip(*cells, strict=True)]
    return [
        "  ".join(
            cell + " " * (wide - width(cell))
            for cell, wide in zip(row, widths, strict=True)
        ).rstrip()
        for row in cells
    ]


def width(text: str) -> int:
    """Columns that *text* takes on a screen."""
    return sum(
        0
        if unicodedata.combining(character)
        else 1 + (unicodedata.east_asian_width(character) in "WF")
        for character in text
    )


def plain(text: str) -> str:
    """*text* on one line, with control characters written out."""
    if text.isascii() and text.isprintable():
        return text
    return "".join(map(_visible, text))


def _visible(character: str) -> str:
    if character in TURNING or unicodedata.category(character) in STEERING:
        return character.encode("unicode_escape").decode()
    return character
