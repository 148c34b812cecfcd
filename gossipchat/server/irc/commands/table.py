"""The table of commands, in which each row has a handler and its preconditions."""

from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto

from twisted.internet.task import deferLater

from gossipchat.base.errors import (
    DecodeError,
    GossipChatError,
    HandleTakenError,
    RateLimitError,
    UnknownPersonError,
)
from gossipchat.server.irc.client import IrcClient
from gossipchat.server.irc.commands import (
    history,
    messages,
    registration,
    rooms,
    users,
)
from gossipchat.server.irc.protocol import IrcRequest, Numeric, Reply, parse_line
from gossipchat.server.irc.rendering import wrap


class Phase(Enum):
    """When a client may send a command."""

    ANY = auto()
    REGISTERING = auto()
    SIGNED_IN = auto()


@dataclass(frozen=True)
class Command:
    """A row of the table."""

    handler: Callable[[IrcClient, IrcRequest], Awaitable[None]]
    _: KW_ONLY
    min_params: int = 0
    phase: Phase = Phase.SIGNED_IN
    refusal: Numeric | None = None
    """The error about the first parameter that reports a failure. The default is
    ``ERR_UNKNOWNERROR``."""
    takes_list: bool = False
    """Whether to run the handler for each item of a list in the first parameter."""


_CANNOT_SEND = Numeric.ERR_CANNOTSENDTOCHAN
_NO_CHANNEL = Numeric.ERR_NOSUCHCHANNEL
_NOT_ALLOWED = Numeric.ERR_CHANOPRIVSNEEDED

COMMANDS = {
    "AUTHENTICATE": Command(registration.authenticate, min_params=1, phase=Phase.ANY),
    "AWAY": Command(users.away),
    "CAP": Command(registration.cap, min_params=1, phase=Phase.ANY),
    "CHATHISTORY": Command(history.chathistory, min_params=4),
    "INVITE": Command(rooms.invite, min_params=2),
    "ISON": Command(users.ison, min_params=1),
    "JOIN": Command(rooms.join, min_params=1, refusal=_NO_CHANNEL, takes_list=True),
    "KICK": Command(rooms.kick, min_params=2, refusal=_NOT_ALLOWED),
    "LIST": Command(rooms.list_rooms),
    "MODE": Command(rooms.mode, min_params=1),
    "MOTD": Command(registration.motd),
    "NAMES": Command(rooms.names, min_params=1, refusal=_NO_CHANNEL, takes_list=True),
    "NICK": Command(
        users.nick, min_params=1, phase=Phase.ANY, refusal=Numeric.ERR_ERRONEUSNICKNAME
    ),
    "NOTICE": Command(
        messages.notice, min_params=2, refusal=_CANNOT_SEND, takes_list=True
    ),
    "PART": Command(rooms.part, min_params=1, refusal=_NO_CHANNEL, takes_list=True),
    "PASS": Command(registration.password, min_params=1, phase=Phase.REGISTERING),
    "PING": Command(registration.ping, min_params=1, phase=Phase.ANY),
    "PONG": Command(registration.pong, min_params=1, phase=Phase.ANY),
    "PRIVMSG": Command(
        messages.privmsg, min_params=2, refusal=_CANNOT_SEND, takes_list=True
    ),
    "QUIT": Command(registration.quit_client, phase=Phase.ANY),
    "TAGMSG": Command(messages.tagmsg, min_params=1, refusal=_CANNOT_SEND),
    "TOPIC": Command(rooms.topic, min_params=1, refusal=_NOT_ALLOWED),
    "USER": Command(registration.user, min_params=4, phase=Phase.REGISTERING),
    "WHO": Command(users.who, min_params=1),
    "WHOIS": Command(users.whois, min_params=1),
}


async def run_line(client: IrcClient, line: bytes) -> None:
    """Run the command in a line, or tell the client why that is not possible."""
    request = _parse(client, line)
    command = None if request is None else _find_command(client, request)
    if request is None or command is None:
        return
    if command.takes_list:
        targets, *rest = request.params
        for target in targets.split(","):
            await _run(client, command, request._replace(params=(target, *rest)))
            await client.output.pace()
    else:
        await _run(client, command, request)
    if not client.is_signed_in:
        await registration.complete_if_ready(client)


def _parse(client: IrcClient, line: bytes) -> IrcRequest | None:
    try:
        return parse_line(line)
    except DecodeError as exc:
        if exc.where == "text":
            client.output.send(
                Reply("FAIL", ["*", "INVALID_UTF8", "Text must be UTF-8"])
            )
        else:
            client.output.numeric(Numeric.ERR_INPUTTOOLONG, "Input line was too long")
        return None


def _find_command(client: IrcClient, request: IrcRequest) -> Command | None:
    """Return a request's command if it may run. Otherwise, reply with the reason."""
    name = request.command
    command = COMMANDS.get(name)
    reply = client.output.numeric
    if command is None:
        reply(Numeric.ERR_UNKNOWNCOMMAND, name, "Unknown command")
    elif command.phase is Phase.SIGNED_IN and not client.is_signed_in:
        reply(Numeric.ERR_NOTREGISTERED, "You have not registered")
    elif command.phase is Phase.REGISTERING and client.is_signed_in:
        reply(Numeric.ERR_ALREADYREGISTERED, "You may not reregister")
    elif len(request.params) < command.min_params:
        reply(Numeric.ERR_NEEDMOREPARAMS, name, "Not enough parameters")
    else:
        return command
    return None


async def _run(client: IrcClient, command: Command, request: IrcRequest) -> None:
    while True:
        try:
            await command.handler(client, request)
        except RateLimitError as exc:
            # The client has already displayed what was pasted, so none may be dropped.
            await deferLater(client.gateway.reactor, exc.retry_after)
            continue
        except GossipChatError as exc:
            _report(client, command, request, exc)
        return


def _report(
    client: IrcClient, command: Command, request: IrcRequest, error: GossipChatError
) -> None:
    numeric = command.refusal or Numeric.ERR_UNKNOWNERROR
    subject = request.params[0] if command.refusal else request.command
    if isinstance(error, HandleTakenError) and request.command == "NICK":
        numeric = Numeric.ERR_NICKNAMEINUSE
    elif isinstance(error, UnknownPersonError) and numeric is _CANNOT_SEND:
        numeric = Numeric.ERR_NOSUCHNICK
    client.output.send(*wrap(Reply(numeric, [client.output.nick, subject]), str(error)))
