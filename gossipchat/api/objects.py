"""
Convert the node's values to the JSON objects of the client API.

Scripts depend on these objects. Fields can be added, but must not be renamed or
removed.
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

# The years 1 to 9999, which is the range that ``datetime`` supports.
MIN_TIME_MS = -62_135_596_800_000
MAX_TIME_MS = 253_402_300_799_999


def id_object(entry_id: EntryId) -> JsonObject:
    """Serialize an entry ID, both as a single string and as its three parts."""
    return {
        "id": str(entry_id),
        "author": entry_id.author.hex(),
        "epoch": str(entry_id.epoch),  # A JSON number cannot safely hold 64 bits.
        "seq": entry_id.seq,
    }


def message_object(message: ChatMessage) -> JsonObject:
    """Serialize a chat message, omitting optional fields that do not apply."""
    required = {
        "n": message.n,
        **id_object(message.id),
        "room": message.room,
        "nick": message.nick,
        "kind": message.kind,
        "text": message.text,
        "time": iso_time(message.wall_ms),
        "arrived": iso_time(message.arrived_ms),
        "late": message.late,
        "order": f"{message.hlc:016x}",
    }
    optional = {
        "target": message.target and str(message.target.id),
        "peer": message.peer and message.peer.hex(),
        "edited": message.edited,
        "redacted": message.redacted,
        "reactions": {emoji: list(nicks) for emoji, nicks in message.reactions},
        "fork": message.fork,
    }
    return required | _without_empty_values(optional)


def displayed_message_object(node: ChatNode, message: ChatMessage) -> JsonObject:
    """Serialize a chat message, including the display fields specific to this node."""
    result = message_object(message)
    display_nick = node.display_nick(message.id.author, message.nick)
    if display_nick != message.nick:
        result["display_nick"] = display_nick
    if message.peer and message.room:
        conversation = node.exact_conversation(message.peer, message.room[1:])
        if conversation:
            result["conversation"] = conversation
    muted_by = node.muted.muted_by(message, display_nick)
    if muted_by:
        result["muted"] = muted_by
    return result


def tail_object(node: ChatNode, message: ChatMessage) -> JsonObject:
    """Serialize a chat message for the ``tail`` stream."""
    result = displayed_message_object(node, message)
    if message.kind == VOID:
        # A voided message is sent only so that clients remove it from the screen.
        result["text"] = ""
    if message.gap:
        result["gap"] = True
    return result


def member_object(node: ChatNode, member: Member) -> JsonObject:
    """Serialize a cluster member. ``id`` is null for a Serf agent."""
    cause = None
    if member.status is Status.DEAD:
        cause = "crashed" if member.crash_confirmed else "unresponsive"
    route = node.route_to(member)
    return {
        "name": member.name,
        "id": None if member.key is None else member.key.hex(),
        "address": str(member.address),
        "relayed": member.address.is_relayed,
        "route": route.kind.value,
        "via": list(route.via),
        "status": member.status.value,
        "incarnation": member.incarnation,
        "rtt_ms": None if member.rtt is None else round(member.rtt * 1000, 3),
        "tags": dict(member.tags),
        "since": iso_time(node.changed_ms(member)),
        "cause": cause,
    }


def room_object(room: Room) -> JsonObject:
    """Serialize a room. ``last`` is null if the room has no messages."""
    return {
        "room": room.name,
        "users": room.users,
        "topic": room.topic,
        "last": None if room.last_ms is None else iso_time(room.last_ms),
    }


def private_room_object(room: PrivateRoom) -> JsonObject:
    """Serialize a private room's members and any invalidated membership changes."""
    return {
        "room": room.name,
        "id": room.id.hex(),
        "state": room.state,
        "invited_by": _room_member_object(room.invited_by),
        "members": list(map(_room_member_object, room.members)),
        "voided_invites": list(map(_room_member_object, room.not_invited)),
        "voided_removals": list(map(_room_member_object, room.not_removed)),
    }


def unread_object(unread: Unread) -> JsonObject:
    """Serialize a room's read mark (``n``, 0 if unset) and its unread count."""
    return {
        "room": unread.room,
        "n": unread.mark,
        "unread": unread.count,
        "newest": unread.newest,
    }


def rules_object(node: ChatNode, room: str) -> JsonObject:
    """
    Serialize a room's modes, omitting values and lists that are empty.

    ``operators`` and ``voices`` include only the users who are currently online.
    """
    rules = node.rules(room)
    ranks = [(user.nick, rules.ranks(user_id(user))) for user in node.users()]
    optional = {
        "key": rules.value("k"),
        "limit": rules.value("l"),
        "operators": [nick for nick, prefixes in ranks if "@" in prefixes],
        "voices": [nick for nick, prefixes in ranks if "+" in prefixes],
        "banned": [mask.value for mask in rules.masks("b")],
        "excepted": [mask.value for mask in rules.masks("e")],
        "invited": [mask.value for mask in rules.masks("I")],
    }
    required = {"room": any_room_name(room), "modes": f"+{rules.flags}"}
    return required | _without_empty_values(optional)


def receipt_object(receipt: Receipt) -> JsonObject:
    """
    Serialize a delivery receipt.

    If the receipt covers only a sample of the cluster, the sample size ``of`` is less
    than ``members``.
    """
    return {
        "have": list(receipt.have),
        "of": receipt.of,
        "members": receipt.members,
    }


def user_object(node: ChatNode, user: User) -> JsonObject:
    """Serialize a user. ``id`` is the ID of the user's node."""
    result: JsonObject = {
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
    }
    bare_nick = user.nick.removesuffix(f"~{user.author.hex()[:4]}")
    conversation = node.exact_conversation(user.author, bare_nick)
    if conversation:
        result["conversation"] = conversation
    return result


def status_object(node: ChatNode, status: NodeStatus) -> JsonObject:
    """Serialize the node's status."""
    return {
        "name": node.name,
        "refused_name": status.refused_name,
        "id": node.key.hex(),
        "members": {state.value: status.members.get(state, 0) for state in Status},
        "healthy": status.healthy,
        "unreachable": list(status.unreachable),
        "reachable": status.is_reachable,
        "relayed": status.is_relayed,
        "relays": list(status.relays),
        "relay_clients": status.relay_clients,
        "proxy": status.proxy,
        "silent_seeds": list(status.silent_seeds),
        "links": len(status.linked),
        "linked": list(status.linked),
        "entries": status.entries,
        "behind": {key.hex(): missing for key, missing in status.behind.items()},
        "store": {"ok": status.store_ok, "bytes": status.store_bytes},
        "memory": {
            usage.name: {
                "bytes": usage.used,
                "limit": usage.limit,
                "overflows": usage.overflows,
                "largest": usage.largest,
            }
            for usage in status.memory
        },
        "warnings": [
            {"member": warning.member, "text": warning.text}
            for warning in status.warnings
        ],
        "frontends": dict(node.frontends),
        "uptime_s": round(status.uptime_s, 3),
        "counts": status.counts,
    }


def event_object(event: UserEvent) -> JsonObject:
    """Serialize a Serf user event, with its payload in base64."""
    return {
        "name": event.name,
        "payload": b64encode(event.payload).decode("ascii"),
        "ltime": event.ltime,
        "time": iso_time(event.received_ms),
    }


def query_reply_object(reply: QueryReply) -> JsonObject:
    """Serialize a reply to a query. ``payload`` is null if the reply is an ack."""
    payload = reply.payload
    return {
        "from": reply.sender,
        "payload": None if payload is None else b64encode(payload).decode("ascii"),
        "ack": reply.ack,
    }


def keys_object(result: KeysResult) -> JsonObject:
    """Serialize the result of a keyring operation across the cluster."""
    return {
        "primary": result.primary,
        "keys": dict(result.keys),
        "members": result.members,
        "responded": result.answered,
        "errors": dict(result.problems),
    }


def reachability_object(result: Reachability) -> JsonObject:
    """Serialize the result of a reachability test."""
    return {"acked": list(result.acked), "unresponsive": list(result.unresponsive)}


def iso_time(wall_ms: int) -> str:
    """
    Format a timestamp as ISO 8601 in UTC, such as ``2026-11-22T15:21:44.123Z``.

    An author can sign any timestamp, so values outside the years 1 to 9999 are clamped.
    """
    clamped_ms = min(max(wall_ms, MIN_TIME_MS), MAX_TIME_MS)
    seconds, milliseconds = divmod(clamped_ms, 1000)
    moment = datetime.fromtimestamp(seconds, UTC).replace(tzinfo=None)
    return f"{moment.isoformat()}.{milliseconds:03d}Z"


def _room_member_object(member: RoomMember) -> JsonObject:
    if member.founder:
        rank = "founder"
    elif member.operator:
        rank = "operator"
    else:
        rank = "member"
    return {
        "nick": member.nick,
        "node": member.node,
        "id": member.id.author.hex(),
        "user": member.qualified_nick,
        "rank": rank,
        "joined": member.joined,
    }


def _without_empty_values(fields: JsonObject) -> JsonObject:
    return {name: value for name, value in fields.items() if value}
