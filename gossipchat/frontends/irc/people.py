"""
Commands about users, of this node and of all others: WHO, WHOIS, AWAY, MONITOR...
"""

from __future__ import annotations

from gossipchat.errors import GossipChatError
from gossipchat.frontends.irc.client import Call, Command
from gossipchat.frontends.irc.rooms import is_hidden, room_called
from gossipchat.node.api import User, casefold_name, login_of, matches, user_id

MAX_WATCHED = 100

WHOX_ORDER = "tcuihsnfdlaor"

MAX_AWAY_BYTES = 200
MAX_REAL_BYTES = 150


# --- WHO ----------------------------------------------------------------------


async def who(call: Call) -> None:
    """WHO #ROOM or MASK, with ``%FIELDS,TOKEN`` (WHOX)."""
    asked = call.params[0] if call.params else "*"
    fields, _, token = next(
        (one[1:] for one in call.params[1:] if one.startswith("%")), ""
    ).partition(",")
    room = room_called(asked)
    network = call.network
    if room is not None:
        hidden = is_hidden(network, room, call.user)
        found = [] if hidden else network.in_room(room)
    elif asked in ("*", "0"):
        found = list(network.users.values())
    else:
        found = [
            user
            for user in network.users.values()
            if matches(asked, user.nick)
            and (user.nick == asked or _is_seen(call, user))
        ]
    for number, user in enumerate(found, 1):
        if number % 200 == 0:
            await network.turn()
        if fields:
            values = _whox(call, user, room, token)
            call.reply("354", *(values[one] for one in WHOX_ORDER if one in fields))
        else:
            told = f"0 {user.real or user.nick}"
            place = (room or "*", login_of(user.account), network.host(user.author))
            flags = _flags(call, user, room)
            call.reply("352", *place, network.server, user.nick, flags, told)
    call.reply("315", asked, "End of WHO list")


def _is_seen(call: Call, user: User) -> bool:
    """Whether masks find *user*: who is invisible (+i) needs a room in common."""
    if "i" not in user.modes or user_id(user) == call.user.id:
        return True
    return any(room in call.user.rooms for room in user.rooms)


def _flags(call: Call, user: User, room: str | None) -> str:
    network = call.network
    ranks = network.node.rules(room).ranks(user_id(user)) if room else ""
    if "multi-prefix" not in call.client.capabilities:
        ranks = ranks[:1]
    here = "H" if user.away is None and user.reachable else "G"
    oper = "*" if "o" in user.modes else ""
    return here + oper + ranks + ("B" if user.bot else "")


def _whox(call: Call, user: User, room: str | None, token: str) -> dict[str, str]:
    network = call.network
    local = network.is_local(user)
    return {
        "t": token[:3] or "0",
        "c": room or "*",
        "u": login_of(user.account),
        "i": "255.255.255.255",  # where people are is told to nobody
        "h": network.host(user.author),
        "s": network.server,
        "n": user.nick,
        "f": _flags(call, user, room),
        "d": "0" if user.author == network.node.key else "1",
        "l": str(int(network.now() - local.active)) if local else "0",
        "a": network.account_of(user) or "0",
        "o": "n/a",
        "r": user.real or user.nick,
    }


# --- WHOIS and WHOWAS ---------------------------------------------------------


def whois(call: Call) -> None:
    """WHOIS [SERVER] NICK."""
    asked = call.params[-1].split(",")[0]
    user = call.network.called(asked)
    if user is None:
        call.reply("401", asked, "No such nick")
    else:
        _tell_user(call, user)
    call.reply("318", asked, "End of /WHOIS list")


def _tell_user(call: Call, user: User) -> None:
    network, nick = call.network, user.nick
    local = network.is_local(user)
    host = network.host(user.author)
    call.reply("311", nick, login_of(user.account), host, "*", user.real or nick)
    rooms = [
        network.node.rules(room).ranks(user_id(user))[:1] + room
        for room in user.rooms
        if room in call.user.rooms or not _is_secret(call, user, room)
    ]
    if rooms:
        call.reply("319", nick, " ".join(rooms))
    call.reply("312", nick, network.server, f"at the node {user.node}")
    if not user.reachable:
        call.reply("301", nick, "not reachable now; has what you write when back")
    elif user.away is not None:
        call.reply("301", nick, user.away or "away")
    if "o" in user.modes:
        call.reply("313", nick, "is an IRC operator at that node")
    if account := network.account_of(user):
        call.reply("330", nick, account, "is logged in as")
    if user.bot:
        call.reply("335", nick, "is a bot")
    idle = str(int(network.now() - local.active)) if local else "0"
    since = str(user.since_ms // 1000)
    call.reply("317", nick, idle, since, "seconds idle, signon time")


def _is_secret(call: Call, user: User, room: str) -> bool:
    return "i" in user.modes or call.network.node.rules(room).has("s")


def whowas(call: Call) -> None:
    """WHOWAS NICK [COUNT]: who has left while this node was up."""
    if not call.params or not call.params[0]:
        call.reply("431", "No nickname given")
        return
    nick, count = call.params[0], (call.params[1] if len(call.params) > 1 else "0")
    most = int(count[:6]) if count.isascii() and count.isdigit() else 0
    network = call.network
    found = [
        one
        for one in reversed(network.past)
        if casefold_name(one.nick) == casefold_name(nick)
    ]
    for user in found[: most or None]:
        host = network.host(user.author)
        real = user.real or user.nick
        call.reply("314", user.nick, login_of(user.account), host, "*", real)
        call.reply("312", user.nick, network.server, f"at the node {user.node}")
    if not found:
        call.reply("406", nick, "There was no such nickname")
    call.reply("369", nick, "End of WHOWAS")


# --- One's own state ----------------------------------------------------------


def away(call: Call) -> None:
    """AWAY [:WHY]."""
    why = call.params[0] if call.params else ""
    text = why.encode()[:MAX_AWAY_BYTES].decode(errors="ignore")
    call.user.session.away(text or None)
    if text:
        call.reply("306", "You have been marked as being away")
    else:
        call.reply("305", "You are no longer marked as being away")


def setname(call: Call) -> None:
    """SETNAME :REAL NAME."""
    real = call.params[0]
    if not real or len(real.encode()) > MAX_REAL_BYTES:
        call.fail("INVALID_REALNAME", "That can be no real name")
        return
    try:
        call.user.session.describe(real, None)
    except GossipChatError as problem:
        call.fail("INVALID_REALNAME", str(problem))


def userhost(call: Call) -> None:
    """USERHOST NICK NICK..."""
    told = []
    for nick in call.params[:5]:
        user = call.network.called(nick)
        if user is not None:
            sign = "+" if user.away is None else "-"
            host = call.network.host(user.author)
            told.append(f"{user.nick}={sign}{login_of(user.account)}@{host}")
    call.reply("302", " ".join(told))


def ison(call: Call) -> None:
    """ISON NICK NICK..."""
    nicks = [nick for one in call.params for nick in one.split()]
    found = [call.network.called(nick) for nick in nicks]
    call.reply("303", " ".join(user.nick for user in found if user and user.reachable))


# --- MONITOR ------------------------------------------------------------------


def monitor(call: Call) -> None:
    """MONITOR + NICKS, - NICKS, C, L and S."""
    client, network = call.client, call.network
    what, *rest = call.params
    nicks = [nick for nick in rest[0].split(",") if nick] if rest else []
    if what == "+":
        for nick in nicks:
            if len(client.watched) >= MAX_WATCHED:
                call.reply("734", str(MAX_WATCHED), nick, "Monitor list is full")
                return
            client.watched[casefold_name(nick)] = nick
            network.monitor(client, nick)
        _tell_presence(call, nicks)
    elif what == "-":
        for nick in nicks:
            client.watched.pop(casefold_name(nick), None)
            network.unmonitor(client, nick)
    elif what.upper() == "C":
        for nick in list(client.watched):
            network.unmonitor(client, nick)
        client.watched.clear()
    elif what.upper() == "L":
        watched = list(client.watched.values())
        for first in range(0, len(watched), 10):
            call.reply("732", ",".join(watched[first : first + 10]))
        call.reply("733", "End of MONITOR list")
    elif what.upper() == "S":
        _tell_presence(call, list(client.watched.values()))


def _tell_presence(call: Call, nicks: list[str]) -> None:
    users = {nick: call.network.called(nick) for nick in nicks}
    here = [call.network.source(user) for user in users.values() if user]
    gone = [nick for nick, user in users.items() if user is None]
    for number, names in (("730", here), ("731", gone)):
        for first in range(0, len(names), 4):
            call.reply(number, ",".join(names[first : first + 4]))


COMMANDS = {
    "WHO": Command(who),
    "WHOIS": Command(whois, 1),
    "WHOWAS": Command(whowas),
    "AWAY": Command(away),
    "SETNAME": Command(setname, 1),
    "USERHOST": Command(userhost, 1),
    "ISON": Command(ison, 1),
    "MONITOR": Command(monitor, 1),
}
