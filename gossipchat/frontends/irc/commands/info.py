"""Describe the server: the welcome after registration, and queries such as VERSION."""

from datetime import UTC, datetime

from gossipchat.chat.model.masks import matches
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.commands.targets import MAX_ECHOED_CHARACTERS
from gossipchat.frontends.irc.rendering import format_time
from gossipchat.membership.events import Status
from gossipchat.types import batched

SOFTWARE_NAME = "gossipchat"

MAX_NICK_CHARACTERS = 32

ISUPPORT_TOKENS = (
    "CASEMAPPING=ascii",
    "CHANTYPES=#&",
    "PREFIX=(ov)@+",
    "CHANMODES=beI,k,l,imnst",
    "EXCEPTS=e",
    "INVEX=I",
    "MAXLIST=beI:100",
    "MODES=20",
    f"NICKLEN={MAX_NICK_CHARACTERS}",
    "CHANNELLEN=64",
    "TOPICLEN=390",
    "KICKLEN=390",
    "AWAYLEN=200",
    "NAMELEN=150",
    "USERLEN=20",
    "HOSTLEN=64",
    "CHANLIMIT=#&:128",
    "TARGMAX=PRIVMSG:4,NOTICE:4,TAGMSG:4,JOIN:,PART:,KICK:,NAMES:,WHOIS:1",
    "ELIST=MNU",
    "WHOX",
    "MONITOR=100",
    "UTF8ONLY",
    "BOT=B",
    "SAFELIST",
    "CHATHISTORY=100",
    "draft/CHATHISTORY=100",
    "MSGREFTYPES=msgid,timestamp",
    "CLIENTTAGDENY=typing,draft/typing",
)
"""The features and limits that RPL_ISUPPORT advertises, apart from the network name."""

ISUPPORT_TOKENS_PER_LINE = 12

HELP_TOPICS = {
    "JOIN": "JOIN #channel [key]: join a channel and see the messages you missed",
    "PART": "PART #channel [:reason]: leave a channel",
    "PRIVMSG": "PRIVMSG #channel|nick :text: send a message, even to an offline user",
    "TOPIC": "TOPIC #channel [:text]: show or set the topic",
    "MODE": "MODE #channel [+imnstklbeIov ...]: show or set modes for all nodes",
    "KICK": "KICK #channel nick [:reason]: remove a user from a channel",
    "INVITE": "INVITE nick #channel: let a user join an invite-only (+i) channel",
    "CONTINUE": "CONTINUE &channel: continue a private channel whose founder has left",
    "AWAY": "AWAY [:reason]: mark yourself as away, or as back if there is no reason",
    "WHOIS": "WHOIS nick: show a user's details and which node they are on",
    "CHATHISTORY": "CHATHISTORY LATEST #channel * 50: fetch earlier messages",
    "STATUS": "PRIVMSG *status :help: check the health of the cluster, or mute someone",
}


def send_welcome(call: Call) -> None:
    """Send the numerics that confirm registration, followed by LUSERS and MOTD."""
    server_name = call.network.server_name
    network_name = call.network.settings.network
    call.reply("001", f"Welcome to the {network_name} network, {call.source}")
    call.reply("002", f"Your host is {server_name}, running {SOFTWARE_NAME}")
    call.reply("003", f"This node has been up since {_start_time(call)}")
    # RPL_MYINFO lists the user modes, the channel modes, and those that take a value.
    call.reply("004", server_name, SOFTWARE_NAME, "BiowT", "Ibeiklmnostv", "Ibeklov")
    tokens = [f"NETWORK={network_name.replace(' ', '-')}", *ISUPPORT_TOKENS]
    for line in batched(tokens, ISUPPORT_TOKENS_PER_LINE):
        call.reply("005", *line, "are supported by this server")
    lusers(call)
    _send_motd(call)


def lusers(call: Call) -> None:
    """Handle ``LUSERS``, counting each live cluster member as a server."""
    directory = call.directory
    live_statuses = (Status.ALIVE, Status.SUSPECT)
    servers = sum(
        member.status in live_statuses for member in call.node.member.members()
    )
    total = len(directory.users)
    invisible = sum("i" in user.modes for user in directory.users.values())
    operators = sum("o" in user.modes for user in directory.users.values())
    unregistered = sum(client.user is None for client in directory.clients)

    visible = total - invisible
    text = f"There are {visible} users and {invisible} invisible on {servers} servers"
    call.reply("251", text)
    if operators:
        call.reply("252", str(operators), "operator(s) online")
    if unregistered:
        call.reply("253", str(unregistered), "unknown connection(s)")
    call.reply("254", str(len(directory.members)), "channels formed")
    call.reply("255", f"I have {total} clients and {servers - 1} servers")
    # Clients see a single server, so the local and global counts are the same.
    peak = directory.peak_user_count
    for number, scope in (("265", "local"), ("266", "global")):
        text = f"Current {scope} users {total}, max {peak}"
        call.reply(number, str(total), str(peak), text)


def motd(call: Call) -> None:
    """Handle ``MOTD [<server>]``."""
    if _require_this_server(call):
        _send_motd(call)


def version(call: Call) -> None:
    """Handle ``VERSION [<server>]``."""
    if _require_this_server(call):
        comment = "A node in a peer-to-peer chat network"
        call.reply("351", SOFTWARE_NAME, call.network.server_name, comment)


def admin(call: Call) -> None:
    """Handle ``ADMIN [<server>]``."""
    if _require_this_server(call):
        owner = call.people.table.get(call.people.owner)
        call.reply("256", call.network.server_name, "Administrative info")
        call.reply("257", f"Node: {call.node.member.name}")
        call.reply("258", "Each node is administered by the person who runs it")
        call.reply("259", f"{owner.nick} on {call.node.member.name}")


def info(call: Call) -> None:
    """Handle ``INFO [<server>]``."""
    if _require_this_server(call):
        call.reply("371", "gossipchat is peer-to-peer chat with no central server.")
        call.reply(
            "371", f"This is node {call.node.member.name}, up since {_start_time(call)}"
        )
        call.reply("374", "End of /INFO list")


def time(call: Call) -> None:
    """Handle ``TIME [<server>]``."""
    if _require_this_server(call):
        now = datetime.fromtimestamp(call.network.wall_ms() // 1000, UTC)
        text = f"{now:%A %B %d %Y -- %H:%M:%S +00:00}"
        call.reply("391", call.network.server_name, text)


def links(call: Call) -> None:
    """Handle ``LINKS``. The list is always empty, because clients see one server."""
    call.reply("365", "*", "End of /LINKS list")


def stats(call: Call) -> None:
    """Handle ``STATS [<query>]``. Only the uptime query, ``u``, is supported."""
    query = call.param(0)[:1] or "*"
    if query == "u":
        uptime = (call.network.wall_ms() - call.network.started_ms) // 1000
        minutes, seconds = divmod(uptime, 60)
        hours, minutes = divmod(minutes, 60)
        days, hours = divmod(hours, 24)
        call.reply("242", f"Server Up {days} days {hours}:{minutes:02}:{seconds:02}")
    call.reply("219", query, "End of /STATS report")


def help_(call: Call) -> None:
    """Handle ``HELP [<command>]``."""
    subject = call.param(0, default="*").upper()
    if subject == "*":
        title = "Common commands"
        lines = list(HELP_TOPICS.values())
    elif subject in HELP_TOPICS:
        title = subject
        lines = [HELP_TOPICS[subject]]
    else:
        call.reply("524", subject[:MAX_ECHOED_CHARACTERS], "Help not found")
        return
    call.reply("704", subject, title)
    for line in lines:
        call.reply("705", subject, line)
    call.reply("706", subject, "End of /HELP")


def _send_motd(call: Call) -> None:
    text = call.network.settings.motd
    if not text:
        call.reply("422", "There is no message of the day")
        return
    call.reply("375", f"- {call.network.server_name} Message of the day -")
    for line in text.splitlines():
        call.reply("372", f"- {line}")
    call.reply("376", "End of /MOTD command")


def _require_this_server(call: Call) -> bool:
    """Return whether a query is addressed to this server. If not, send an error."""
    if not call.params:
        return True
    target = call.params[0]
    if matches(target, call.network.server_name) or call.directory.find_user(target):
        return True
    call.reply("402", target, "No such server")
    return False


def _start_time(call: Call) -> str:
    """Format the frontend's start time as ``YYYY-MM-DD hh:mm UTC``."""
    date, _, clock_time = format_time(call.network.started_ms).partition("T")
    return f"{date} {clock_time[:5]} UTC"


COMMANDS = {
    "LUSERS": Command(lusers),
    "MOTD": Command(motd),
    "VERSION": Command(version),
    "ADMIN": Command(admin),
    "INFO": Command(info),
    "TIME": Command(time),
    "LINKS": Command(links),
    "STATS": Command(stats),
    "HELP": Command(help_),
    "HELPOP": Command(help_),
}
