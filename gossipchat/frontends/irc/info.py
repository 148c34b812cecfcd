"""
Commands about the server and the node behind it.
"""

from __future__ import annotations

from datetime import UTC, datetime
from hmac import compare_digest

from gossipchat.frontends.irc.client import Call, Command, wait
from gossipchat.frontends.irc.message import Reply
from gossipchat.node.api import Status, matches

HELP = {
    "JOIN": "JOIN #room [key]: come into a room, and see what was missed there",
    "PART": "PART #room [:why]: leave it",
    "PRIVMSG": "PRIVMSG #room|nick :text: say something; who is not here has it later",
    "TOPIC": "TOPIC #room [:text]: what is talked about",
    "MODE": "MODE #room [+imnstklbeIov ...]: the rules of a room, alike on all nodes",
    "KICK": "KICK #room nick [:why]: put somebody out",
    "INVITE": "INVITE nick #room: let somebody in where +i holds",
    "AWAY": "AWAY [:why]: be away, or back again",
    "WHOIS": "WHOIS nick: who that is, and at which node",
    "CHATHISTORY": "CHATHISTORY LATEST #room * 50: what was said",
    "STATUS": "PRIVMSG *status :help: ask the node how it is doing",
}


def users_told(call: Call) -> None:
    """LUSERS: live members count as servers."""
    network = call.network
    members = network.node.members()
    servers = sum(member.status in (Status.ALIVE, Status.SUSPECT) for member in members)
    total = len(network.users)
    hidden = sum("i" in user.modes for user in network.users.values())
    waiting = sum(client.user is None for client in network.clients)
    operators = sum("o" in user.modes for user in network.users.values())
    text = (
        f"There are {total - hidden} users and {hidden} invisible on {servers} servers"
    )
    call.reply("251", text)
    if operators:
        call.reply("252", str(operators), "operator(s) online")
    if waiting:
        call.reply("253", str(waiting), "unknown connection(s)")
    call.reply("254", str(len(network.members)), "channels formed")
    most = network.most_users  # all are at the one server that clients see
    call.reply("255", f"I have {total} clients and {servers - 1} servers")
    call.reply("265", str(total), str(most), f"Current local users {total}, max {most}")
    call.reply(
        "266", str(total), str(most), f"Current global users {total}, max {most}"
    )


def message_of_the_day(call: Call) -> None:
    """MOTD."""
    text = call.network.settings.motd
    if not text:
        call.reply("422", "There is no message of the day")
        return
    call.reply("375", f"- {call.network.server} Message of the day -")
    for row in text.splitlines():
        call.reply("372", f"- {row}")
    call.reply("376", "End of /MOTD command")


def _is_here(call: Call) -> bool:
    """Whether the server that is asked is this one; the client is told if not."""
    if not call.params:
        return True
    target = call.params[0]
    if matches(target, call.network.server) or call.network.called(target):
        return True
    call.reply("402", target, "No such server")
    return False


def motd(call: Call) -> None:
    """MOTD [SERVER]."""
    if _is_here(call):
        message_of_the_day(call)


def version(call: Call) -> None:
    """VERSION [SERVER]."""
    if _is_here(call):
        call.reply(
            "351",
            "gossipchat",
            call.network.server,
            "a node of a network without a server",
        )


def admin(call: Call) -> None:
    """ADMIN [SERVER]."""
    if _is_here(call):
        node = call.network.node
        call.reply("256", call.network.server, "Administrative info")
        call.reply("257", f"The node {node.name}")
        call.reply("258", "Each node belongs to whoever runs it")
        call.reply("259", f"{node.nick} at {node.name}")


def info(call: Call) -> None:
    """INFO [SERVER]."""
    if _is_here(call):
        call.reply(
            "371",
            "gossipchat: chat without a server. Every machine runs the same node.",
        )
        call.reply(
            "371",
            f"This one is {call.network.node.name}, up since {call.network.started}",
        )
        call.reply("374", "End of /INFO list")


def time(call: Call) -> None:
    """TIME [SERVER]."""
    if _is_here(call):
        now = datetime.fromtimestamp(call.network.wall_ms() / 1000, UTC)
        call.reply("391", call.network.server, f"{now:%A %B %d %Y -- %H:%M:%S +00:00}")


def links(call: Call) -> None:
    """LINKS: there are no servers to be linked; ``*status`` tells of the nodes."""
    call.reply("365", "*", "End of /LINKS list")


def stats(call: Call) -> None:
    """STATS [u]."""
    letter = call.params[0][:1] if call.params else "*"
    if letter == "u":
        seconds = (call.network.wall_ms() - call.network.started_ms) // 1000
        days, rest = divmod(seconds, 86400)
        clock = f"{rest // 3600}:{rest // 60 % 60:02}:{rest % 60:02}"
        call.reply("242", f"Server Up {days} days {clock}")
    call.reply("219", letter or "*", "End of /STATS report")


def help_(call: Call) -> None:
    """HELP [COMMAND]."""
    subject = call.params[0].upper() if call.params else "*"
    if subject == "*":
        rows = [*HELP.values()]
    elif subject in HELP:
        rows = [HELP[subject]]
    else:
        call.reply("524", subject[:64], "Help not found")
        return
    call.reply("704", subject, "What this server can do" if subject == "*" else subject)
    for row in rows:
        call.reply("705", subject, row)
    call.reply("706", subject, "End of /HELP")


# --- Operators of this node's face.


async def oper(call: Call) -> None:
    """OPER NAME PASSWORD."""
    name, password = call.params[:2]
    wanted = call.network.settings.operators.get(name)
    if wanted is None or not compare_digest(wanted.encode(), password.encode()):
        await wait(call.network, 1.0)  # so that nobody guesses fast
        call.reply("464" if wanted else "491", "Name or password is wrong")
        return
    user = call.user
    user.set_mode("o", True)
    call.reply("381", "You are now an IRC operator")
    nick = user.shown.nick
    call.add(Reply(call.network.server, "MODE", [nick, "+o"]))


def _is_operator(call: Call) -> bool:
    if "o" in call.user.modes:
        return True
    call.reply("481", "Permission Denied: you're not an IRC operator")
    return False


def kill(call: Call) -> None:
    """KILL NICK :WHY, for who is here by IRC on this node."""
    if not _is_operator(call):
        return
    user = call.network.called(call.params[0])
    why = call.params[1] if len(call.params) > 1 else "killed"
    local = None if user is None else call.network.is_local(user)
    if user is None:
        call.reply("401", call.params[0], "No such nick")
    elif local is None:
        call.reply(
            "483", f"{user.nick} is at another node: each node has its own operators"
        )
    else:
        killer = call.user.shown.nick
        for client in list(local.clients):
            source = call.network.source(call.user.shown)
            client.put(Reply(source, "KILL", [user.nick, why]))
            client.end(f"Killed ({killer} ({why}))")


def wallops(call: Call) -> None:
    """WALLOPS :TEXT, to who wants it (+w) on this node."""
    if not _is_operator(call):
        return
    told = Reply(call.network.source(call.user.shown), "WALLOPS", [call.params[0]])
    for user in call.network.own.values():
        if "w" in user.modes:
            user.tell(told)


def rehash(call: Call) -> None:
    """REHASH: settings of this face are read at the node's start."""
    if _is_operator(call):
        call.reply("382", "config", "Restart the node for that")


COMMANDS = {
    "LUSERS": Command(users_told),
    "MOTD": Command(motd),
    "VERSION": Command(version),
    "ADMIN": Command(admin),
    "INFO": Command(info),
    "TIME": Command(time),
    "LINKS": Command(links),
    "STATS": Command(stats),
    "HELP": Command(help_),
    "HELPOP": Command(help_),
    "OPER": Command(oper, 2),
    "KILL": Command(kill, 1),
    "WALLOPS": Command(wallops, 1),
    "REHASH": Command(rehash),
}
