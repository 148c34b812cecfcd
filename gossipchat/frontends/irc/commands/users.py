"""Look up users on any node (WHO, WHOIS, MONITOR), and update the caller's profile."""

from collections.abc import Iterable

from gossipchat.chat.model.conversation import (
    Room,
)
from gossipchat.chat.model.masks import matches
from gossipchat.errors import GossipChatError, UsageError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.commands.targets import (
    is_unlisted,
    parse_room,
    resolve_person,
)
from gossipchat.frontends.irc.protocol import is_number, truncate
from gossipchat.frontends.irc.users import User, describe_absence
from gossipchat.identity.handles import casefold_handle
from gossipchat.types import batched

MAX_MONITORED_NICKS = 100
MAX_AWAY_BYTES = 200
MAX_REAL_NAME_BYTES = 150
MAX_USERHOST_NICKS = 5


# --- WHO ------------------------------------------------------------------------------


async def who(call: Call) -> None:
    """Handle ``WHO <channel or mask> [%<fields>[,<token>]]``, including WHOX."""
    mask = call.param(0, default="*")
    whox = next((param[1:] for param in call.params[1:] if param.startswith("%")), "")
    fields, _, token = whox.partition(",")
    room = parse_room(mask)

    async for user in call.paced(_candidates(call, room)):
        if room is None and not _matches_mask(call, mask, user):
            continue
        if fields:
            values = _whox_values(call, user, room, token)
            selected = [value for field, value in values.items() if field in fields]
            call.reply("354", *selected)  # RPL_WHOSPCRPL
        else:
            _send_who_reply(call, user, room)
    call.reply("315", mask, "End of WHO list")


def _candidates(call: Call, room: Room | None) -> Iterable[User]:
    if room is None:
        return list(call.directory.users.values())
    return [] if is_unlisted(call, room) else call.directory.room_users(call.user, room)


def _matches_mask(call: Call, mask: str, user: User) -> bool:
    if mask in ("*", "0"):
        return True
    return matches(mask, user.nick) and (user.nick == mask or _is_visible(call, user))


def _is_visible(call: Call, user: User) -> bool:
    """
    Return whether a user may appear in the results of the caller's wildcard WHO.

    An invisible (``+i``) user appears only to callers who share a room with them.
    """
    if "i" not in user.modes or user.id == call.user.id:
        return True
    return any(room in call.user.rooms for room in user.rooms)


def _send_who_reply(call: Call, user: User, room: Room | None) -> None:
    call.reply(
        "352",  # RPL_WHOREPLY
        room.name if room else "*",
        user.username,
        user.host,
        call.network.server_name,
        user.nick,
        _who_flags(call, user, room),
        f"0 {user.real_name or user.nick}",
    )


def _who_flags(call: Call, user: User, room: Room | None) -> str:
    flags = "H" if user.away is None and user.is_reachable else "G"
    if "o" in user.modes:
        flags += "*"
    if room is not None:
        prefixes = call.view.rules(room).ranks(user.id)
        flags += (
            prefixes if "multi-prefix" in call.client.capabilities else prefixes[:1]
        )
    if user.is_bot:
        flags += "B"
    return flags


def _whox_values(
    call: Call, user: User, room: Room | None, token: str
) -> dict[str, str]:
    """Return the value of each WHOX field, in the order that WHOX prescribes."""
    return {
        "t": token[:3] or "0",
        "c": room.name if room else "*",
        "u": user.username,
        "i": "255.255.255.255",  # IP addresses are never disclosed.
        "h": user.host,
        "s": call.network.server_name,
        "n": user.nick,
        "f": _who_flags(call, user, room),
        "d": "0" if call.node.people.uses_this_node(user.person.id) else "1",
        "l": str(_idle_seconds(call, user)),
        "a": user.account or "0",
        "o": "n/a",
        "r": user.real_name or user.nick,
    }


def _idle_seconds(call: Call, user: User) -> int:
    """Return a user's idle time, which is known only for this node's IRC users."""
    local = call.directory.local_users.get(user.id)
    return 0 if local is None else int(call.network.now() - local.last_message_at)


# --- WHOIS, WHOWAS, USERHOST and ISON -------------------------------------------------


def whois(call: Call) -> None:
    """Handle ``WHOIS [<server>] <nick>``, also for a person who is offline."""
    nick = call.params[-1].split(",")[0]
    try:
        person = resolve_person(call, nick)
    except UsageError:
        call.reply("401", nick, "No such nick")
    else:
        _send_whois_replies(call, call.directory.user(person.id))
    call.reply("318", nick, "End of /WHOIS list")


async def whowas(call: Call) -> None:
    """Handle ``WHOWAS <nick> [<count>]``, for users who quit while this node was up."""
    nick = call.param(0)
    if not nick:
        call.reply("431", "No nickname given")
        return
    users = [
        user
        for user in reversed(call.directory.departed)
        if casefold_handle(user.nick) == casefold_handle(nick)
    ]
    count = call.param(1)
    limit = int(count[:6]) if is_number(count) else 0
    async for user in call.paced(users[: limit or None]):
        _send_identity(call, "314", user)  # RPL_WHOWASUSER
        _send_node_name(call, user)
    if not users:
        call.reply("406", nick, "There was no such nickname")
    call.reply("369", nick, "End of WHOWAS")


def userhost(call: Call) -> None:
    """Handle ``USERHOST <nick> [<nick> ...]``."""
    entries = []
    for nick in call.params[:MAX_USERHOST_NICKS]:
        user = call.directory.find_user(nick)
        if user is not None:
            away_flag = "+" if user.away is None else "-"
            entries.append(f"{user.nick}={away_flag}{user.username}@{user.host}")
    call.reply("302", " ".join(entries))


def ison(call: Call) -> None:
    """Handle ``ISON <nick> [<nick> ...]``."""
    users = [call.directory.find_user(nick) for nick in " ".join(call.params).split()]
    online = [user.nick for user in users if user is not None and user.is_reachable]
    call.reply("303", " ".join(online))


def _send_whois_replies(call: Call, user: User) -> None:
    nick = user.nick
    _send_identity(call, "311", user)  # RPL_WHOISUSER
    if channels := _visible_channels(call, user):
        call.reply("319", nick, " ".join(channels))  # RPL_WHOISCHANNELS
    _send_node_name(call, user)
    if away_text := describe_absence(user):
        call.reply("301", nick, away_text)  # RPL_AWAY
    if "o" in user.modes:
        call.reply("313", nick, "is an IRC operator on their node")
    if user.account:
        call.reply("330", nick, user.account, "is logged in as")
    if user.person.is_unconfirmed_by(call.user.id):
        text = f"has a new key; check it with /msg *status verify {nick}"
        call.reply("320", nick, text)  # RPL_WHOISSPECIAL
    if user.person.role and (host := call.node.people.host_nick(user.person)):
        call.reply("320", nick, f"has a host that can read their messages: {host}")
    if user.is_bot:
        call.reply("335", nick, "is a bot")
    if user.is_online:
        idle = str(_idle_seconds(call, user))
        signon = str(user.since_ms // 1000)
        call.reply("317", nick, idle, signon, "seconds idle, signon time")


def _visible_channels(call: Call, user: User) -> list[str]:
    """List the user's rooms that the caller may see, each with the user's prefix."""
    channels = []
    for room in user.rooms:
        rules = call.view.rules(room)
        is_secret = "i" in user.modes or rules.has("s")
        if room in call.user.rooms or not is_secret:
            channels.append(rules.ranks(user.id)[:1] + room.name)
    return channels


def _send_identity(call: Call, number: str, user: User) -> None:
    real_name = user.real_name or user.nick
    call.reply(number, user.nick, user.username, user.host, "*", real_name)


def _send_node_name(call: Call, user: User) -> None:
    server_name = call.network.server_name
    text = f"{'guest ' if user.is_guest else ''}on node {user.node}"
    call.reply("312", user.nick, server_name, text)  # RPL_WHOISSERVER


# --- The caller's own profile ---------------------------------------------------------


def away(call: Call) -> None:
    """Handle ``AWAY [<reason>]``."""
    reason = truncate(call.param(0), MAX_AWAY_BYTES)
    call.user.session.away(reason or None)
    if reason:
        call.reply("306", "You have been marked as being away")
    else:
        call.reply("305", "You are no longer marked as being away")


def setname(call: Call) -> None:
    """Handle ``SETNAME <real name>``, which sets the person's display name."""
    real_name = call.params[0]
    if not 1 <= len(real_name.encode()) <= MAX_REAL_NAME_BYTES:
        text = f"A real name must be 1 to {MAX_REAL_NAME_BYTES} bytes long"
        call.fail("INVALID_REALNAME", text)
        return
    try:
        call.people.rename(call.user.id, name=real_name)
    except GossipChatError as exc:
        call.fail("INVALID_REALNAME", str(exc))


# --- MONITOR --------------------------------------------------------------------------


def monitor(call: Call) -> None:
    """Handle ``MONITOR``: add (+), remove (-), clear (C), list (L) or status (S)."""
    nicks = [nick for nick in call.param(1).split(",") if nick]
    monitored = list(call.client.monitored_nicks.values())
    match call.params[0].upper():
        case "+":
            _start_monitoring(call, nicks)
        case "-":
            _stop_monitoring(call, nicks)
        case "C":
            _stop_monitoring(call, monitored)
        case "L":
            for line in batched(monitored, 10):
                call.reply("732", ",".join(line))  # RPL_MONLIST
            call.reply("733", "End of MONITOR list")
        case "S":
            _send_online_status(call, monitored)


def _start_monitoring(call: Call, nicks: list[str]) -> None:
    monitored = call.client.monitored_nicks
    for nick in nicks:
        if len(monitored) >= MAX_MONITORED_NICKS:
            call.reply("734", str(MAX_MONITORED_NICKS), nick, "Monitor list is full")
            return
        monitored[casefold_handle(nick)] = nick
        call.directory.monitor(call.client, nick)
    _send_online_status(call, nicks)


def _stop_monitoring(call: Call, nicks: list[str]) -> None:
    for nick in nicks:
        call.client.monitored_nicks.pop(casefold_handle(nick), None)
        call.directory.unmonitor(call.client, nick)


def _send_online_status(call: Call, nicks: list[str]) -> None:
    users = {nick: call.directory.find_user(nick) for nick in nicks}
    online = [user.source for user in users.values() if user]
    offline = [nick for nick, user in users.items() if user is None]
    for line in batched(online, 4):
        call.reply("730", ",".join(line))  # RPL_MONONLINE
    for line in batched(offline, 4):
        call.reply("731", ",".join(line))  # RPL_MONOFFLINE


COMMANDS = {
    "WHO": Command(who),
    "WHOIS": Command(whois, min_params=1),
    "WHOWAS": Command(whowas),
    "USERHOST": Command(userhost, min_params=1),
    "ISON": Command(ison, min_params=1),
    "AWAY": Command(away),
    "SETNAME": Command(setname, min_params=1),
    "MONITOR": Command(monitor, min_params=1),
}
