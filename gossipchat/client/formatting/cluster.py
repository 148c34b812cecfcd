"""Format the members, keys, events and status of a node."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from io import BytesIO, StringIO

from msgspec.structs import asdict

from gossipchat.api import schema
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.status import CheckStatus
from gossipchat.base.wording import (
    format_duration,
    format_size,
    list_names,
    pluralize,
)
from gossipchat.chat.warnings import offline_members
from gossipchat.client.formatting.text import escape_controls, format_table, format_time

STATUS_LABELS = {"suspect": "not responding"}
"""Labels for the member statuses whose names in the API are protocol jargon."""

NOT_RESPONDING = "Warning: Your node is not responding, so no messages arrive."
RESPONDING_AGAIN = "Your node is responding again."

INDIRECT_LABEL = "via others"

INTERNAL_TAGS = ("gc", "gc-open", "gc-route", "gc-run")
"""The Serf tags that carry a node's identity and route. People do not see them."""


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
    rows += [("check", _format_check(*each)) for each in status.checks.items()]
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


def _format_check(tag: str, check: CheckStatus) -> str:
    if check.is_passing:
        return f"{tag} passes"
    if not check.problem:
        return f"{tag} has not finished yet, so its tag is withheld"
    return f"{tag} fails, so its tag is withheld: {check.problem}"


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


def format_outcome(member: str, outcome: bytes | Exception) -> str:
    """Format a member's error, or its reply with its name before every line."""
    name = escape_invisible(member)
    if isinstance(outcome, Exception):
        return f"{name} failed: {escape_controls(str(outcome))}"
    text = StringIO()
    for line in BytesIO(outcome or b"\n"):
        text.write(f"{name}: {_format_payload(line)}\n")
    return text.getvalue().removesuffix("\n")


def _format_payload(payload: bytes) -> str:
    """Decode a payload, dropping the newline that ends a handler's output."""
    text = payload.decode("utf-8", "backslashreplace")
    return escape_controls(text.removesuffix("\n"))
