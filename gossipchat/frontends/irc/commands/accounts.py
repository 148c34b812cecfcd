"""Log in to an account with SASL PLAIN, or create one with REGISTER."""

from base64 import b64decode

from gossipchat.errors import GossipChatError, RefusedError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.commands.registration import complete_registration
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.node.api import casefold_name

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
    elif client.account is not None:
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
    try:
        # The result is None, so each new account counts like a failed login. That
        # limits the rate at which one source can create accounts.
        await call.network.logins.attempt(
            call.client.transport.slot,
            "REGISTER *",
            lambda: call.network.run_in_thread(call.node.accounts.add, name, password),
        )
    except RefusedError as exc:
        call.fail("ACCOUNT_EXISTS", name, str(exc))
    except GossipChatError as exc:
        call.fail("BAD_ACCOUNT_NAME", name, str(exc))
    else:
        text = "Account created. You are now logged in."
        call.add_from_server("REGISTER", "SUCCESS", name, text)
        _log_in(call, name, created_ms=call.network.wall_ms())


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
    account = None
    if credentials is not None:
        name, password = credentials
        account = await network.logins.attempt(
            call.client.transport.slot,
            casefold_name(name),
            lambda: network.run_in_thread(call.node.accounts.check, name, password),
        )
    if account is None:
        call.reply("904", "SASL authentication failed")
        return
    _log_in(call, account.name, created_ms=account.created_ms)
    call.reply("903", "SASL authentication successful")
    await complete_registration(call)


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


def _log_in(call: Call, account: str, created_ms: int) -> None:
    client = call.client
    client.account = account
    client.account_created_ms = created_ms
    text = f"You are now logged in as {account}"
    if client.user is None:
        call.reply("900", f"{client.nick}!{client.username or '*'}@*", account, text)
        return

    call.reply("900", call.source, account, text)
    client.user.account = account
    call.directory.send_to_observers(
        client.user.profile,
        Reply(call.source, "ACCOUNT", [account]),
        "account-notify",
        include_self=True,
    )


def _check_may_register(call: Call, name: str) -> bool:
    """Return whether the client may create the account. If not, send an error."""
    if call.client.user is None:
        text = "Finish connecting before you create an account"
        call.fail("COMPLETE_CONNECTION_REQUIRED", name, text)
    elif call.network.settings.registration != "open":
        text = "Registration is closed. Ask the node's owner for an account."
        call.fail("TEMPORARILY_UNAVAILABLE", name, text)
    elif call.client.account is not None:
        call.fail("ALREADY_AUTHENTICATED", name, "You are already logged in")
    elif _belongs_to_someone_else(call, name):
        call.fail("ACCOUNT_EXISTS", name, "That name is already in use")
    else:
        return True
    return False


def _belongs_to_someone_else(call: Call, name: str) -> bool:
    holder = call.directory.find_user(name)
    if holder is not None and call.directory.local_user(holder) is not call.client.user:
        return True
    # An account with the owner's name would have the owner's permissions in rooms.
    owner_names = (casefold_name(call.node.nick), casefold_name(call.node.account))
    return casefold_name(name) in owner_names and not call.client.transport.is_owner


COMMANDS = {
    "AUTHENTICATE": Command(authenticate, min_params=1, before_registration=True),
    "REGISTER": Command(register, min_params=3, before_registration=True),
}
