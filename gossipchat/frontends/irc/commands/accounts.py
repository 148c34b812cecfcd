"""Sign in with SASL PLAIN, or create an account with REGISTER."""

from base64 import b64decode

from gossipchat.errors import (
    HandleTakenError,
    RefusedError,
    UsageError,
)
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.commands.registration import complete_registration
from gossipchat.frontends.irc.commands.sessions import sign_in_again, switch_hint
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.identity.handles import casefold_handle
from gossipchat.node.people.accounts import Login

SASL_CHUNK_SIZE = 400
"""Length of each part of a SASL response. A shorter part ends the response."""

MAX_SASL_RESPONSE_SIZE = 4096


async def authenticate(call: Call) -> None:
    """Handle ``AUTHENTICATE``, which carries a SASL mechanism or a response chunk."""
    client = call.client
    if not client.transport.is_secure:
        call.reply("904", "SASL requires TLS or a connection from the node's own host")
    elif call.params[0] == "*":
        client.sasl_buffer = None
        call.reply("906", "SASL authentication aborted")
    elif client.sasl_buffer is not None:
        await _receive_chunk(call, client.sasl_buffer, call.params[0])
    elif client.login is not None and client.user is None:
        call.reply("907", "You have already authenticated")
    elif call.params[0].upper() == "PLAIN":
        client.sasl_buffer = ""
        call.add(Reply("", "AUTHENTICATE", ["+"]))
    else:
        call.reply("908", "PLAIN", "are available SASL mechanisms")
        call.reply("904", "SASL authentication failed")


async def register(call: Call) -> None:
    """Handle ``REGISTER <account> <email> <password>``, ignoring the email."""
    name, _, password = call.params[:3]
    if name == "*":
        name = call.client.nick
    if not _check_may_register(call, name):
        return
    accounts = call.node.accounts

    async def create() -> None:
        await accounts.add(name, password, call.client.real_name)

    try:
        # The result is None, so each new account counts like a failed login. That
        # limits the rate at which one source can create accounts.
        await call.network.logins.attempt(
            call.client.transport.slot, "REGISTER *", create
        )
    except HandleTakenError as exc:
        call.fail("ACCOUNT_EXISTS", name, str(exc))
    except RefusedError as exc:
        call.fail("TEMPORARILY_UNAVAILABLE", name, str(exc))
    except UsageError as exc:
        call.fail("BAD_ACCOUNT_NAME", name, str(exc))
    else:
        call.add_from_server("REGISTER", "SUCCESS", name, "Account created")
        login = await accounts.check_password(name, password)
        if login is not None:
            _report_login(call, login)
            hint = switch_hint(call, login)
            if hint:
                call.notice(hint)
            await sign_in_again(call, login)


async def _receive_chunk(call: Call, received: str, chunk: str) -> None:
    call.client.sasl_buffer = None
    if len(chunk) > SASL_CHUNK_SIZE:
        call.reply("905", "SASL message too long")
    elif len(received) + len(chunk) > MAX_SASL_RESPONSE_SIZE:
        call.reply("904", "SASL message too long")
    elif len(chunk) == SASL_CHUNK_SIZE:
        call.client.sasl_buffer = received + chunk
    else:
        # A lone "+" stands for an empty final chunk.
        await _check_credentials(call, received if chunk == "+" else received + chunk)


async def _check_credentials(call: Call, response: str) -> None:
    network = call.network
    credentials = _parse_plain_response(response)
    login = None
    if credentials is not None:
        name, password = credentials
        login = await network.logins.attempt(
            call.client.transport.slot,
            casefold_handle(name),
            lambda: call.node.accounts.check_password(name, password),
        )
    if login is None:
        call.reply("904", "SASL authentication failed")
        return
    _report_login(call, login)
    success = "SASL authentication successful"
    hint = switch_hint(call, login)
    call.reply("903", f"{success}. {hint}" if hint else success)
    if call.client.user is None:
        call.client.login = login
        await complete_registration(call)
    else:
        await sign_in_again(call, login)


def _parse_plain_response(response: str) -> tuple[str, str] | None:
    """Return the account name and password (RFC 4616), or None if they are invalid."""
    try:
        decoded = b64decode(response, validate=True).decode()
        authorization_id, name, password = decoded.split("\0")
    except ValueError:
        return None
    if not name or authorization_id not in ("", name):
        return None
    return name, password


def _report_login(call: Call, login: Login) -> None:
    user = call.directory.user(login.person)
    call.reply("900", user.source, user.nick, f"You are now logged in as {user.nick}")


def _check_may_register(call: Call, name: str) -> bool:
    """Return whether the client may create the account. If not, send an error."""
    if call.client.user is None:
        text = "Finish connecting before you create an account"
        call.fail("COMPLETE_CONNECTION_REQUIRED", name, text)
    elif call.network.settings.registration != "open":
        text = "Registration is closed. Ask the node's owner for an account."
        call.fail("TEMPORARILY_UNAVAILABLE", name, text)
    elif call.client.login is not None:
        call.fail("ALREADY_AUTHENTICATED", name, "You are already logged in")
    elif not call.client.transport.is_secure:
        call.fail("TEMPORARILY_UNAVAILABLE", name, "Registration requires TLS")
    elif call.directory.find_user(name) not in (None, call.user.profile):
        # An account would outrank another guest, who would then lose the nick.
        call.fail("ACCOUNT_EXISTS", name, "That name is already in use")
    else:
        return True
    return False


COMMANDS = {
    "AUTHENTICATE": Command(authenticate, min_params=1, before_registration=True),
    "REGISTER": Command(register, min_params=3, before_registration=True),
}
