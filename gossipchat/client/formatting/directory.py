"""Format the lists of rooms, people and sessions."""

from __future__ import annotations

from collections.abc import Callable

from gossipchat.api import schema
from gossipchat.base.invisible import escape_invisible
from gossipchat.chat.team.person import PersonKind
from gossipchat.client.formatting.text import escape_controls, format_table, format_time

LOCK = "🔒"
"""The symbol that marks a private room."""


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
