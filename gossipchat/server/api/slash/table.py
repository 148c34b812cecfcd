"""
The table of slash commands.

To add a command to the terminal and the web UI, write its function in ``commands`` and
list it here.
"""

from collections.abc import Awaitable, Callable

from msgspec import Struct

from gossipchat.api import schema
from gossipchat.api.schema import ClientAction
from gossipchat.server.api.slash import commands
from gossipchat.server.api.slash.commands import CommandCall

HELP_LABEL_WIDTH = 24


def _never(arguments: str) -> bool:
    return False


def _always(arguments: str) -> bool:
    return True


class SlashCommand(Struct, frozen=True, kw_only=True):
    """The definition of a slash command: its name, help text and handler."""

    name: str
    usage: str = ""
    """The arguments, with the optional ones in brackets."""
    description: str
    """The help text, which should fit on an 80-column screen."""
    run: Callable[[CommandCall], Awaitable[schema.InputResult]]
    aliases: tuple[str, ...] = ()
    """Alternative names, most of them familiar from irssi and WeeChat."""
    action: ClientAction | None = None
    """An action that a client must support in order to offer the command."""
    is_multiline: bool = False
    is_verbatim: bool = False
    """Whether the arguments are sent even if they look like a command."""
    publishes: bool = False
    """Whether the arguments become a message in the current conversation."""
    may_switch: Callable[[str], bool] = _never
    """Returns whether the user expects the command, with the given arguments, to change
    the current conversation."""

    @property
    def requires_arguments(self) -> bool:
        """Whether the command's first argument is mandatory."""
        return bool(self.usage) and not self.usage.startswith("[")

    def describe(self) -> schema.CommandInfo:
        """Describe this slash command for a client's help and tab completion."""
        return schema.CommandInfo(
            name=self.name,
            usage=self.usage,
            description=self.description,
            aliases=self.aliases,
            action=self.action,
        )


def _client_command(
    name: str,
    action: ClientAction,
    description: str,
    *,
    usage: str = "",
    aliases: tuple[str, ...] = (),
    is_multiline: bool = False,
) -> SlashCommand:
    """Define a slash command that is carried out by the client instead of the node."""

    async def run(call: CommandCall) -> schema.InputResult:
        return schema.InputResult(action=action, argument=call.arguments)

    return SlashCommand(
        name=name,
        usage=usage,
        description=description,
        run=run,
        aliases=aliases,
        action=action,
        is_multiline=is_multiline,
    )


async def _show_help(call: CommandCall) -> schema.InputResult:
    lines = ["Commands (any other text is sent as a message):"]
    for command in COMMANDS:
        label = f"{command.name} {command.usage}"
        lines.append(f"  {label:<{HELP_LABEL_WIDTH}}{command.description}")
    lines.append("To start a message with a slash, type two: //etc sends /etc.")
    return schema.InputResult(lines=tuple(lines), action=ClientAction.HELP)


COMMANDS = (
    SlashCommand(
        name="/join",
        usage="ROOM",
        description="Join a room",
        run=commands.join,
        aliases=("/j", "/channel"),
        may_switch=_always,
    ),
    SlashCommand(
        name="/go",
        usage="[NAME|NUMBER]",
        description="Go to a room or person",
        run=commands.go,
        aliases=("/w", "/win", "/window", "/buffer"),
        may_switch=_always,
    ),
    SlashCommand(
        name="/part",
        usage="[ROOM]",
        description="Leave a room or close a conversation",
        run=commands.part,
        aliases=("/leave", "/close", "/wc"),
        may_switch=_always,
    ),
    SlashCommand(
        name="/msg",
        usage="NICK [TEXT]",
        description="Send a direct message (to a group: ann,bob)",
        run=commands.msg,
        aliases=("/m",),
        is_multiline=True,
        may_switch=commands.is_msg_a_switch,
    ),
    SlashCommand(
        name="/query",
        usage="NICK [TEXT]",
        description="Open a direct message conversation",
        run=commands.query,
        aliases=("/q",),
        is_multiline=True,
        may_switch=_always,
    ),
    SlashCommand(
        name="/say",
        usage="TEXT",
        description="Send text that looks like a command",
        run=commands.say,
        is_multiline=True,
        is_verbatim=True,
        publishes=True,
    ),
    SlashCommand(
        name="/me",
        usage="TEXT",
        description="Send an action, as in /me waves",
        run=commands.me,
        aliases=("/action",),
        is_multiline=True,
        publishes=True,
    ),
    SlashCommand(
        name="/reply",
        usage="NICK TEXT",
        description="Reply to the last message from NICK",
        run=commands.reply,
        is_multiline=True,
        publishes=True,
    ),
    SlashCommand(
        name="/thread",
        usage="NICK TEXT",
        description="Reply in a thread to the last message from NICK",
        run=commands.thread,
        is_multiline=True,
        publishes=True,
    ),
    SlashCommand(
        name="/edit",
        usage="TEXT",
        description="Edit your last message",
        run=commands.edit,
        is_multiline=True,
        publishes=True,
    ),
    SlashCommand(
        name="/delete",
        description="Delete your last message",
        run=commands.delete,
        aliases=("/redact",),
    ),
    SlashCommand(
        name="/react",
        usage="EMOJI [NICK]",
        description="React to the last message (from NICK)",
        run=commands.react,
    ),
    SlashCommand(
        name="/pin",
        usage="[NICK|LINK]",
        description="Pin the last message (from NICK)",
        run=commands.pin,
    ),
    SlashCommand(
        name="/unpin",
        usage="[NICK|LINK]",
        description="Unpin the last pinned message (from NICK)",
        run=commands.unpin,
    ),
    _client_command("/pins", ClientAction.PINS, "Show the pinned messages here"),
    SlashCommand(
        name="/link",
        usage="[NICK]",
        description="Get a link to the last message (from NICK)",
        run=commands.link,
    ),
    SlashCommand(
        name="/open",
        usage="[LINK]",
        description="Follow a link to a message, or the last one here",
        run=commands.open_link,
        is_multiline=True,
        may_switch=_always,
    ),
    SlashCommand(
        name="/topic",
        usage="[TEXT]",
        description='Show or set the topic ("" clears it)',
        run=commands.topic,
        aliases=("/t",),
        publishes=True,
    ),
    SlashCommand(
        name="/nick",
        usage="NICK",
        description="Change your nick",
        run=commands.nick,
    ),
    SlashCommand(
        name="/name",
        usage="NAME",
        description='Change your display name ("" clears it)',
        run=commands.name,
    ),
    SlashCommand(
        name="/away",
        usage="[REASON]",
        description="Set your away message, or clear it",
        run=commands.away,
        aliases=("/back",),
    ),
    SlashCommand(
        name="/who",
        usage="[NICK|ROOM]",
        description="Show who is here, or look up a person",
        run=commands.who,
        aliases=("/n", "/names", "/whois", "/wi"),
    ),
    SlashCommand(
        name="/verify",
        usage="NICK [accept]",
        description="Compare safety numbers, or accept a new key",
        run=commands.verify,
    ),
    SlashCommand(
        name="/rooms",
        usage="[archived]",
        description="List all rooms",
        run=commands.rooms,
        aliases=("/list",),
    ),
    SlashCommand(
        name="/restrict",
        usage="[ROOM]",
        description="Let only admins post in a public room",
        run=commands.restrict,
    ),
    SlashCommand(
        name="/unrestrict",
        usage="[ROOM]",
        description="Let everyone post again",
        run=commands.unrestrict,
    ),
    SlashCommand(
        name="/promote",
        usage="NICK",
        description="Make NICK an admin of this private room",
        run=commands.promote,
    ),
    SlashCommand(
        name="/demote",
        usage="NICK",
        description="Dismiss an admin of this private room",
        run=commands.demote,
    ),
    SlashCommand(
        name="/invite",
        usage="NICK [history]",
        description="Add a person (and share a private room's history)",
        run=commands.invite,
    ),
    SlashCommand(
        name="/hide",
        usage="NICK",
        description="Hide NICK's last message, as an admin",
        run=commands.hide,
    ),
    SlashCommand(
        name="/unhide",
        usage="NICK",
        description="Show NICK's last hidden message again",
        run=commands.unhide,
    ),
    SlashCommand(
        name="/kick",
        usage="NICK [REASON]",
        description="Remove a person from this private room",
        run=commands.kick,
    ),
    SlashCommand(
        name="/archive",
        usage="[ROOM]",
        description="Archive a room for everyone",
        run=commands.archive,
    ),
    SlashCommand(
        name="/unarchive",
        usage="[ROOM]",
        description="Restore an archived room",
        run=commands.unarchive,
    ),
    SlashCommand(
        name="/private",
        usage="NAME",
        description="Create a private room",
        run=commands.private,
        may_switch=_always,
    ),
    SlashCommand(
        name="/leave-private",
        usage="&ROOM",
        description="Leave a private room or decline an invite",
        run=commands.leave_private,
    ),
    SlashCommand(
        name="/continue",
        usage="[&ROOM]",
        description="Continue a private room whose founder has left",
        run=commands.continue_room,
        may_switch=_always,
    ),
    SlashCommand(
        name="/mute",
        usage="[ROOM|@NICK]",
        description="Mute this conversation, a room or a person",
        run=commands.mute,
    ),
    SlashCommand(
        name="/unmute",
        usage="[ROOM|@NICK]",
        description="Unmute this conversation, a room or a person",
        run=commands.unmute,
        aliases=("/unignore",),
    ),
    SlashCommand(
        name="/ignore",
        usage="[NICK]",
        description="Mute a person, or list everything muted",
        run=commands.ignore,
    ),
    SlashCommand(
        name="/irc",
        usage="[password]",
        description="Show IRC settings, or create a password",
        run=commands.irc,
    ),
    SlashCommand(
        name="/sessions",
        usage="[revoke ID]",
        description="List or sign out browsers and IRC clients",
        run=commands.sessions,
    ),
    _client_command(
        "/search",
        ClientAction.SEARCH,
        "Search messages",
        usage="[WORDS]",
        aliases=("/lastlog",),
    ),
    _client_command(
        "/cluster",
        ClientAction.CLUSTER,
        "Show cluster members and delivery status",
        aliases=("/receipt",),
    ),
    _client_command(
        "/upload",
        ClientAction.UPLOAD,
        "Send a file",
        usage="FILE [CAPTION]",
        is_multiline=True,
    ),
    _client_command(
        "/download",
        ClientAction.DOWNLOAD,
        "Save a file, by default the latest one here",
        usage="[NUMBER [PATH]]",
    ),
    _client_command("/files", ClientAction.FILES, "List the files here"),
    _client_command("/cancel", ClientAction.CANCEL, "Cancel uploads and downloads"),
    _client_command(
        "/people",
        ClientAction.PEOPLE,
        "Show everyone, with their roles and devices",
        aliases=("/team", "/users"),
    ),
    SlashCommand(
        name="/read",
        usage="[ROOM|all]",
        description="Mark a conversation, or all of them, as read",
        run=commands.read,
    ),
    _client_command("/mentions", ClientAction.MENTIONS, "Show mentions and replies"),
    _client_command("/threads", ClientAction.THREADS, "Show your threads"),
    SlashCommand(
        name="/follow",
        usage="[NICK]",
        description="Follow this thread, or that of NICK's last message",
        run=commands.follow,
    ),
    SlashCommand(
        name="/unfollow",
        usage="[NICK]",
        description="Stop following a thread",
        run=commands.unfollow,
    ),
    _client_command("/bare", ClientAction.BARE, "Show text for copying"),
    SlashCommand(
        name="/notify",
        usage="[LEVEL]",
        description="Set notifications: all, mentions or none",
        run=commands.notify,
    ),
    SlashCommand(
        name="/dnd",
        usage="[on|off|TIME]",
        description="Do not disturb; also /dnd quiet 22:00-07:00",
        run=commands.dnd,
    ),
    SlashCommand(name="/help", description="Show this help", run=_show_help),
    _client_command(
        "/quit",
        ClientAction.QUIT,
        "Quit (also :q or :quit)",
        aliases=("/exit", "/bye", "/signoff"),
    ),
)
"""Every command, in the order in which help lists them."""

COMMANDS_BY_NAME = {
    name: command for command in COMMANDS for name in (command.name, *command.aliases)
}
"""The command for each name and alias."""
