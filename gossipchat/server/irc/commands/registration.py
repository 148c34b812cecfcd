"""The commands that sign a client in, keep its connection alive, and end it."""

from base64 import b64decode

from gossipchat import __version__
from gossipchat.chat.team.identity.handles import MAX_HANDLE_CHARACTERS
from gossipchat.server.irc.client import IrcClient
from gossipchat.server.irc.commands.history import MAX_PAGE_LENGTH
from gossipchat.server.irc.output import STATUS_NICK
from gossipchat.server.irc.protocol import (
    SERVER_NAME,
    Capability,
    IrcRequest,
    Numeric,
    Reply,
)

FEATURES = (
    "CASEMAPPING=ascii",
    "CHANMODES=,,,",
    "CHANTYPES=#&",
    f"CHATHISTORY={MAX_PAGE_LENGTH}",
    "CLIENTTAGDENY=*,-draft/reply,-reply",
    "MSGREFTYPES=msgid,timestamp",
    "NETWORK=gossipchat",
    f"NICKLEN={MAX_HANDLE_CHARACTERS}",
    "PREFIX=(o)@",
    "UTF8ONLY",
)

MOTD = f"For the state of the cluster and more commands: /msg {STATUS_NICK} help"


async def cap(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``CAP <subcommand> [capabilities]``."""
    output = client.output
    subcommand = request.params[0].upper()
    if subcommand in ("LS", "REQ", "END"):
        client.registration.is_negotiating = subcommand != "END"
    if subcommand in ("LS", "LIST"):
        listed = Capability if subcommand == "LS" else sorted(output.capabilities)
        output.send(Reply("CAP", [output.nick, subcommand, " ".join(listed)]))
    elif subcommand == "REQ":
        _request_capabilities(client, " ".join(request.params[1:]))
    elif subcommand != "END":
        output.numeric(Numeric.ERR_INVALIDCAPCMD, subcommand, "Invalid CAP command")


async def password(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``PASS [nick:]<password>``. The password alone identifies the person."""
    client.check_password(request.params[0].rpartition(":")[2])


async def authenticate(client: IrcClient, request: IrcRequest) -> None:
    """Handle a step of SASL PLAIN (RFC 4616). The user name is ignored."""
    output = client.output
    registration = client.registration
    argument = request.params[0]
    if registration.has_used_sasl or client.is_signed_in:
        output.numeric(Numeric.ERR_SASLALREADY, "You have already authenticated")
    elif argument == "*":
        _abort_sasl(client)
    elif not client.connection.is_secure:
        # Never ask for the password here. A client may have sent it without waiting.
        client.check_password(_password_in(argument))
        output.numeric(Numeric.ERR_SASLFAIL, client.sign_in_problem)
    elif registration.is_in_sasl:
        registration.is_in_sasl = False
        if client.check_password(_password_in(argument)):
            registration.has_used_sasl = True
            nick = output.nick
            output.numeric(Numeric.RPL_LOGGEDIN, "*", nick, "You are now logged in")
            output.numeric(Numeric.RPL_SASLSUCCESS, "SASL authentication successful")
        else:
            output.numeric(Numeric.ERR_SASLFAIL, client.sign_in_problem)
    elif argument.upper() == "PLAIN":
        registration.is_in_sasl = True
        output.send(Reply("AUTHENTICATE", ["+"], source=""))
    else:
        output.numeric(Numeric.RPL_SASLMECHS, "PLAIN", "are available SASL mechanisms")
        output.numeric(Numeric.ERR_SASLFAIL, "SASL authentication failed")


async def user(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``USER``, whose names are ignored."""
    client.registration.has_user = True


async def complete_if_ready(client: IrcClient) -> None:
    """Sign the client in or disconnect it, if it has sent everything that it will."""
    registration = client.registration
    if registration.is_negotiating or not (
        registration.has_nick and registration.has_user
    ):
        return
    if registration.is_in_sasl:
        _abort_sasl(client)
    if registration.login is None:
        text = f"{client.sign_in_problem}; see `gossipchat irc --new-password`"
        client.output.numeric(Numeric.ERR_PASSWDMISMATCH, text)
        client.connection.disconnect(text)
        return
    await client.sign_in(registration.login)
    _send_welcome(client)


async def motd(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``MOTD``."""
    _send_motd(client)


async def ping(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``PING <token>``. The client's earlier messages are on disk by now."""
    client.output.send(Reply("PONG", [SERVER_NAME, request.params[0]]))


async def pong(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``PONG [server] <token>``."""
    if client.is_signed_in:
        client.cursor.confirm(request.params[-1])


async def quit_client(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``QUIT``. The person stays in their rooms."""
    client.connection.disconnect("Quit")


def _request_capabilities(client: IrcClient, text: str) -> None:
    output = client.output
    try:
        is_wanted = {
            Capability(word.removeprefix("-")): not word.startswith("-")
            for word in text.split()
        }
    except ValueError:
        output.send(Reply("CAP", [output.nick, "NAK", text]))
        return
    output.capabilities -= is_wanted.keys()
    output.capabilities |= {each for each in is_wanted if is_wanted[each]}
    output.send(Reply("CAP", [output.nick, "ACK", text]))


def _abort_sasl(client: IrcClient) -> None:
    client.registration.is_in_sasl = False
    client.output.numeric(Numeric.ERR_SASLABORTED, "SASL authentication aborted")


def _password_in(sasl_response: str) -> str:
    try:
        return b64decode(sasl_response).decode().rpartition("\0")[2]
    except ValueError:
        return ""


def _send_welcome(client: IrcClient) -> None:
    reply = client.output.numeric
    version = f"gossipchat-{__version__}"
    reply(Numeric.RPL_WELCOME, f"Welcome to gossipchat, {client.people.own_source}")
    reply(Numeric.RPL_YOURHOST, f"Your host is {SERVER_NAME}, running {version}")
    reply(Numeric.RPL_CREATED, f"This server was started at {client.gateway.started}")
    reply(Numeric.RPL_MYINFO, SERVER_NAME, version, "i", "o")
    reply(Numeric.RPL_ISUPPORT, *FEATURES, "are supported by this server")
    _send_motd(client)


def _send_motd(client: IrcClient) -> None:
    reply = client.output.numeric
    reply(Numeric.RPL_MOTDSTART, f"- {SERVER_NAME} message of the day")
    reply(Numeric.RPL_MOTD, f"- {MOTD}")
    reply(Numeric.RPL_ENDOFMOTD, "End of /MOTD command")
