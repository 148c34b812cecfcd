"""
The JSON objects that scripts rely on: one function for each.

Fields may be added; none is renamed or taken away.
"""

from base64 import b64encode
from datetime import UTC, datetime

from gossipchat.api.protocol import JsonObject
from gossipchat.node.api import (
    VOID,
    ChatMessage,
    ChatNode,
    EntryId,
    KeysResult,
    Member,
    NodeStatus,
    PrivateRoom,
    QueryReply,
    Reachability,
    Receipt,
    Room,
    RoomMember,
    Status,
    Unread,
    User,
    UserEvent,
    any_room_name,
    user_id,
)

FIRST_MS = -62_135_596_800_000
LAST_MS = 253_402_300_799_999
"""The years 1 to 9999: what ISO 8601 can say. Signed nonsense is shown as the end."""


def id_object(entry: EntryId) -> JsonObject:
    """An entry's id, whole and in its parts."""
    return {
        "id": str(entry),
        "author": entry.author.hex(),
        "epoch": str(entry.epoch),  # 64 bits: more than a JSON number holds safely
        "seq": entry.seq,
    }


def message_object(line: ChatMessage) -> JsonObject:
    """One entry as people see it; what it has not is left out, from target on."""
    line_as_said = {
        "n": line.n,
        **id_object(line.id),
        "room": line.room,
        "nick": line.nick,
        "kind": line.kind,
        "text": line.text,
        "time": iso_time(line.wall_ms),
        "arrived": iso_time(line.arrived_ms),
        "late": line.late,
        "order": f"{line.hlc:016x}",
    }
    more = {
        "target": line.target and str(line.target.id),
        "peer": line.peer and line.peer.hex(),
        "edited": line.edited,
        "redacted": line.redacted,
        "reactions": {emoji: list(nicks) for emoji, nicks in line.reactions},
        "fork": line.fork,
    }
    said_of_it = {name: value for name, value in more.items() if value}
    return {**line_as_said, **said_of_it}


def tail_object(node: ChatNode, line: ChatMessage) -> JsonObject:
    """The same with what is this node's own view: a history is alike on all."""
    shown = displayed_message_object(node, line)
    if line.kind == VOID:
        shown["text"] = ""  # it is told so that screens take the line away
    return {**shown, "gap": True} if line.gap else shown


def displayed_message_object(node: ChatNode, line: ChatMessage) -> JsonObject:
    """*line* with what this node's user sees: another nick, perhaps, or nothing."""
    shown = node.display_nick(line.id.author, line.nick)
    seen = message_object(line)
    if shown != line.nick:
        seen["display_nick"] = shown
    if (
        line.peer
        and line.room
        and (place := node.exact_conversation(line.peer, line.room[1:]))
    ):
        seen["conversation"] = place
    if muted := node.muted.muted_by(line, shown):
        seen["muted"] = muted
    return seen


def member_object(node: ChatNode, member: Member) -> JsonObject:
    """
    One member; ``id`` null unless it is gossipchat, ``rtt_ms`` null if unknown, ``how``
    null unless it is dead.
    """
    how = "crashed" if member.crash_confirmed else "unresponsive"
    return {
        "name": member.name,
        "id": None if member.key is None else member.key.hex(),
        "address": str(member.address),
        "status": member.status.value,
        "incarnation": member.incarnation,
        "rtt_ms": None if member.rtt is None else round(member.rtt * 1000, 3),
        "tags": dict(member.tags),
        "since": iso_time(node.changed_ms(member)),
        "cause": how if member.status is Status.DEAD else None,
    }


def room_object(room: Room) -> JsonObject:
    """One room; ``last`` null when nothing was said in it."""
    return {
        "room": room.name,
        "users": room.users,
        "topic": room.topic,
        "last": None if room.last_ms is None else iso_time(room.last_ms),
    }


def private_room_object(room: PrivateRoom) -> JsonObject:
    """Who can read a private room, and what could be repeated there."""
    return {
        "room": room.name,
        "id": room.id.hex(),
        "state": room.state,
        "invited_by": _reader_object(room.invited_by),
        "members": list(map(_reader_object, room.members)),
        "voided_invites": list(map(_reader_object, room.not_invited)),
        "voided_removals": list(map(_reader_object, room.not_removed)),
    }


def _reader_object(member: RoomMember) -> JsonObject:
    rank = "operator" if member.operator else "member"
    return {
        "nick": member.nick,
        "node": member.node,
        "id": member.id.author.hex(),
        "user": member.qualified_nick,
        "rank": "founder" if member.founder else rank,
        "joined": member.joined,
    }


def unread_object(unread: Unread) -> JsonObject:
    """What is new in one room; ``n`` 0 when it was never read."""
    return {
        "room": unread.room,
        "n": unread.mark,
        "unread": unread.count,
        "newest": unread.newest,
    }


def rules_object(node: ChatNode, room: str) -> JsonObject:
    """
    What holds in *room*: letters as on IRC, nicks of those who are here, and masks;
    what there is nothing of is left out.
    """
    rules = node.rules(room)
    ranks = [(user.nick, rules.ranks(user_id(user))) for user in node.users()]
    found = {
        "key": rules.value("k"),
        "limit": rules.value("l"),
        "operators": [nick for nick, signs in ranks if "@" in signs],
        "voices": [nick for nick, signs in ranks if "+" in signs],
        "banned": [one.value for one in rules.masks("b")],
        "excepted": [one.value for one in rules.masks("e")],
        "invited": [one.value for one in rules.masks("I")],
    }
    held = {name: value for name, value in found.items() if value}
    return {"room": any_room_name(room), "modes": f"+{rules.flags}", **held}


def receipt_object(receipt: Receipt) -> JsonObject:
    """Who has an entry; ``of`` below ``members`` where only some are counted."""
    return {
        "have": list(receipt.have),
        "of": receipt.of,
        "members": receipt.members,
    }


def user_object(node: ChatNode, user: User) -> JsonObject:
    """One user; ``away`` null unless they are, ``id`` that of the node."""
    nick = user.nick.removesuffix(f"~{user.author.hex()[:4]}")
    place = node.exact_conversation(user.author, nick)
    return {
        "nick": user.nick,
        "node": user.node,
        "rooms": list(user.rooms),
        "away": user.away,
        "reachable": user.reachable,
        "id": user.author.hex(),
        "account": user.account,
        "real_name": user.real or None,
        "bot": user.bot,
        "since": iso_time(user.since_ms),
        **({"conversation": place} if place else {}),
    }


def status_object(node: ChatNode, status: NodeStatus) -> JsonObject:
    """How the node is doing."""
    return {
        "name": node.name,
        "refused_name": status.refused_name,
        "id": node.key.hex(),
        "members": {one.value: status.members.get(one, 0) for one in Status},
        "healthy": status.healthy,
        "unreachable": list(status.unreachable),
        "silent_seeds": list(status.silent_seeds),
        "links": len(status.linked),
        "linked": list(status.linked),
        "entries": status.entries,
        "behind": {key.hex(): missing for key, missing in status.behind.items()},
        "store": {"ok": status.store_ok, "bytes": status.store_bytes},
        "warnings": [
            {"member": one.member, "text": one.text} for one in status.warnings
        ],
        "frontends": dict(node.frontends),
        "uptime_s": round(status.uptime_s, 3),
        "counts": status.counts,
    }


def event_object(event: UserEvent) -> JsonObject:
    """One user event; the payload may be any bytes."""
    return {
        "name": event.name,
        "payload": b64encode(event.payload).decode("ascii"),
        "ltime": event.ltime,
        "time": iso_time(event.received_ms),
    }


def query_reply_object(reply: QueryReply) -> JsonObject:
    """One answer to a query; ``payload`` null in a bare ack."""
    payload = reply.payload
    return {
        "from": reply.sender,
        "payload": None if payload is None else b64encode(payload).decode("ascii"),
        "ack": reply.ack,
    }


def keys_object(outcome: KeysResult) -> JsonObject:
    """The cluster's keys; ``problems`` has who could not, and why."""
    return {
        "primary": outcome.primary,
        "keys": dict(outcome.keys),
        "members": outcome.members,
        "responded": outcome.answered,
        "errors": dict(outcome.problems),
    }


def reachability_object(found: Reachability) -> JsonObject:
    """Who has acked, and who of the living has not."""
    return {"acked": list(found.acked), "unresponsive": list(found.unresponsive)}


def iso_time(wall_ms: int) -> str:
    """ISO 8601 in UTC with milliseconds: ``2026-11-22T15:21:44.123Z``."""
    seconds, milliseconds = divmod(min(max(wall_ms, FIRST_MS), LAST_MS), 1000)
    moment = datetime.fromtimestamp(seconds, UTC).replace(tzinfo=None)
    return f"{moment.isoformat()}.{milliseconds:03d}Z"
