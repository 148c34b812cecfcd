"""Look up users on any node (WHO, WHOIS, MONITOR), and update the caller's profile."""

from collections.abc import Iterable

from gossipchat.errors import GossipChatError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.commands.targets import is_hidden, parse_room
from gossipchat.frontends.irc.protocol import is_number, truncate
from gossipchat.node.api import User, casefold_name, login_of, matches, user_id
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


def _candidates(call: Call, room: str | None) -> Iterable[User]:
    if room is None:
        return list(call.directory.users.values())
    return [] if is_hidden(call, room) else call.directory.room_users(room)


def _matches_mask(call: Call, mask: str, user: User) -> bool:
    if mask in ("*", "0"):
        return True
    return matches(mask, user.nick) and (user.nick == mask or _is_visible(call, user))


def _is_visible(call: Call, user: User) -> bool:
    """
    Return whether a user may appear in the results of the caller's wildcard WHO.

    An invisible (``+i``) user appears only to callers who share a room with them.
    """
    if "i" not in user.modes or user_id(user) == call.user.id:
        return True
    return any(room in call.user.rooms for room in user.rooms)


def _send_who_reply(call: Call, user: User, room: str | None) -> None:
    call.reply(
        "352",  # RPL_WHOREPLY
        room or "*",
        login_of(user.account),
        call.directory.host(user.author),
        call.network.server_name,
        user.nick,
        _who_flags(call, user, room),
        f"0 {user.real or user.nick}",
    )


def _who_flags(call: Call, user: User, room: str | None) -> str:
    flags = "H" if user.away is None and user.reachable else "G"
    if "o" in user.modes:
        flags += "*"
    if room is not None:
        prefixes = call.node.rules(room).ranks(user_id(user))
        flags += (
            prefixes if "multi-prefix" in call.client.capabilities else prefixes[:1]
        )
    if user.bot:
        flags += "B"
    return flags


def _whox_values(
    call: Call, user: User, room: str | None, token: str
) -> dict[str, str]:
    """Return the value of each WHOX field, in the order that WHOX prescribes."""
    return {
        "t": token[:3] or "0",
        "c": room or "*",
        "u": login_of(user.account),
        "i": "255.255.255.255",  # IP addresses are never disclosed.
        "h": call.directory.host(user.author),
        "s": call.network.server_name,
        "n": user.nick,
        "f": _who_flags(call, user, room),
        "d": "0" if user.author == call.node.key else "1",
        "l": str(_idle_seconds(call, user)),
        "a": call.directory.account_of(user) or "0",
        "o": "n/a",
        "r": user.real or user.nick,
    }


def _idle_seconds(call: Call, user: User) -> int:
    """Return a user's idle time, which is known only for this node's IRC users."""
    local = call.directory.local_user(user)
    return 0 if local is None else int(call.network.now() - local.last_message_at)


# --- WHOIS, WHOWAS, USERHOST and ISON -------------------------------------------------


def whois(call: Call) -> None:
    """Handle ``WHOIS [<server>] <nick>``."""
    nick = call.params[-1].split(",")[0]
    user = call.directory.find_user(nick)
    if user is None:
        call.reply("401", nick, "No such nick")
    else:
        _send_whois_replies(call, user)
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
        if casefold_name(user.nick) == casefold_name(nick)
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
            host = call.directory.host(user.author)
            entries.append(f"{user.nick}={away_flag}{login_of(user.account)}@{host}")
    call.reply("302", " ".join(entries))


def ison(call: Call) -> None:
    """Handle ``ISON <nick> [<nick> ...]``."""
    users = [call.directory.find_user(nick) for nick in " ".join(call.params).split()]
    online = [user.nick for user in users if user is not None and user.reachable]
    call.reply("303", " ".join(online))


def _send_whois_replies(call: Call, user: User) -> None:
    nick = user.nick
    _send_identity(call, "311", user)  # RPL_WHOISUSER
    if channels := _visible_channels(call, user):
        call.reply("319", nick, " ".join(channels))  # RPL_WHOISCHANNELS
    _send_node_name(call, user)
    if not user.reachable:
        call.reply("301", nick, "Unreachable; messages will be delivered later")
    elif user.away is not None:
        call.reply("301", nick, user.away or "away")
    if "o" in user.modes:
        call.reply("313", nick, "is an IRC operator on their node")
    if account := call.directory.account_of(user):
        call.reply("330", nick, account, "is logged in as")
    if user.bot:
        call.reply("335", nick, "is a bot")
    idle = str(_idle_seconds(call, user))
    signon = str(user.since_ms // 1000)
    call.reply("317", nick, idle, signon, "seconds idle, signon time")


def _visible_channels(call: Call, user: User) -> list[str]:
    """List the user's rooms that the caller may see, each with the user's prefix."""
    channels = []
    for room in user.rooms:
        rules = call.node.rules(room)
        is_secret = "i" in user.modes or rules.has("s")
        if room in call.user.rooms or not is_secret:
            channels.append(rules.ranks(user_id(user))[:1] + room)
    return channels


def _send_identity(call: Call, number: str, user: User) -> None:
    username = login_of(user.account)
    host = call.directory.host(user.author)
    call.reply(number, user.nick, username, host, "*", user.real or user.nick)


def _send_node_name(call: Call, user: User) -> None:
    server_name = call.network.server_name
    call.reply("312", user.nick, server_name, f"on node {user.node}")  # RPL_WHOISSERVER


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
    """Handle ``SETNAME <real name>``."""
    real_name = call.params[0]
    if not 1 <= len(real_name.encode()) <= MAX_REAL_NAME_BYTES:
        text = f"A real name must be 1 to {MAX_REAL_NAME_BYTES} bytes long"
        call.fail("INVALID_REALNAME", text)
        return
    try:
        call.user.session.describe(real=real_name, bot=None)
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
        monitored[casefold_name(nick)] = nick
        call.directory.monitor(call.client, nick)
    _send_online_status(call, nicks)


def _stop_monitoring(call: Call, nicks: list[str]) -> None:
    for nick in nicks:
        call.client.monitored_nicks.pop(casefold_name(nick), None)
        call.directory.unmonitor(call.client, nick)


def _send_online_status(call: Call, nicks: list[str]) -> None:
    users = {nick: call.directory.find_user(nick) for nick in nicks}
    online = [call.directory.source(user) for user in users.values() if user]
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
