"""
Register a connection (CAP, PASS, NICK and USER), keep it alive and end it.

A client signs in with SASL (see ``accounts``) or with PASS. It then has its person's
nick, whichever nick it requested, so that a client's default settings never rename
anyone. If the node admits guests, any other client becomes a new, temporary person.
"""

import re
from hmac import compare_digest

from gossipchat.errors import HandleTakenError, RefusedError, UsageError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.client import IrcClient
from gossipchat.frontends.irc.commands import capabilities
from gossipchat.frontends.irc.commands.info import MAX_NICK_CHARACTERS, send_welcome
from gossipchat.frontends.irc.commands.sessions import (
    attach_account,
    attach_guest,
    catch_up,
    switch_person,
)
from gossipchat.frontends.irc.commands.targets import MAX_ECHOED_CHARACTERS
from gossipchat.frontends.irc.commands.users import MAX_REAL_NAME_BYTES
from gossipchat.frontends.irc.protocol import truncate
from gossipchat.identity.handles import casefold_handle

MAX_USERNAME_CHARACTERS = 20

ACCESS_DENIED = (
    "Access denied: sign in with SASL PLAIN or a server password. To get your settings,"
    " type /irc password in gossipchat's terminal or web UI."
)
TLS_REQUIRED = "Access denied: passwords are accepted only over TLS"

_NOT_IN_USERNAME = re.compile(r"[^A-Za-z0-9_.-]")


async def cap(call: Call) -> None:
    """Handle ``CAP``. LS and REQ suspend registration until the client sends END."""
    client = call.client
    subcommand = call.params[0].upper()
    if subcommand in ("LS", "REQ") and client.user is None:
        client.is_negotiating = True
    match subcommand:
        case "LS":
            capabilities.list_available(call)
        case "LIST":
            capabilities.list_enabled(call)
        case "REQ":
            capabilities.request(call)
        case "END":
            client.is_negotiating = False
            await complete_registration(call)
        case _:
            call.reply("410", call.params[0], "Invalid CAP command")


def pass_(call: Call) -> None:
    """Handle ``PASS [<account>:]<password>``, which is ignored after NICK and USER."""
    client = call.client
    if client.user is not None:
        call.reply("462", "You may not reregister")
    elif not (client.requested_nick and client.username):
        client.password = call.params[0]


async def user(call: Call) -> None:
    """Handle ``USER <username>[@<device>] 0 * <real name>``."""
    client = call.client
    if client.user is not None:
        call.reply("462", "You may not reregister")
        return
    real_name = call.params[3]
    if not call.params[0] or not real_name:
        call.reply("461", "USER", "Not enough parameters")
        return
    username, _, device = call.params[0].partition("@")
    client.username = (
        _NOT_IN_USERNAME.sub("", username)[:MAX_USERNAME_CHARACTERS] or "user"
    )
    client.device = device[:MAX_USERNAME_CHARACTERS]
    printable = "".join(filter(str.isprintable, real_name))
    client.real_name = truncate(printable, MAX_REAL_NAME_BYTES)
    await complete_registration(call)


async def nick(call: Call) -> None:
    """Handle ``NICK <nick>``, during registration or afterward."""
    client = call.client
    new_nick = call.param(0)
    if not new_nick:
        call.reply("431", "No nickname given")
        return
    if client.user is not None:
        await _change_nick(call, new_nick)
    elif _fits_in_a_reply(new_nick):
        # The nick is checked when registration completes. It may turn out not to
        # matter, and a stranger must not learn which nicks exist.
        client.requested_nick = new_nick
        await complete_registration(call)
    else:
        _reject_nick(call, new_nick, UsageError("Erroneous nickname"))


def quit_(call: Call) -> None:
    """Handle ``QUIT [<reason>]``."""
    reason = call.param(0)
    if reason:
        call.client.disconnect(f"Quit: {reason}", quit_reason=reason)
    else:
        call.client.disconnect("Quit")


async def ping(call: Call) -> None:
    """Handle ``PING <token>``, after delivering the messages that are in flight."""
    token = call.param(0)
    if not token:
        call.reply("409", "No origin specified")
        return
    await call.network.relay.in_flight.wait()
    call.add_from_server("PONG", call.network.server_name, token)


def pong(call: Call) -> None:
    """Handle ``PONG``. Any line resets the idle timer, so there is nothing to do."""


async def complete_registration(call: Call) -> None:
    """Admit and welcome the client, if it has finished every step of registration."""
    client = call.client
    if not _is_ready_to_register(client):
        return
    if client.sasl_buffer is not None:
        client.sasl_buffer = None
        call.reply("906", "SASL authentication aborted")
    is_admitted = await _is_admitted(call)
    if client.is_closed:
        # Nothing would ever end a session that is created for a closed client.
        return
    if not is_admitted:
        call.reply("464", "Password incorrect or missing")
        client.disconnect(ACCESS_DENIED if client.transport.is_secure else TLS_REQUIRED)
    elif not client.transport.slot.can_authenticate:
        client.disconnect("Too many connections; try again later")
    elif _attach(call):
        client.transport.slot.authenticate()
        send_welcome(call)
        await catch_up(call)


def _attach(call: Call) -> bool:
    """
    Attach an admitted client to its account, or to a new guest.

    If that fails, send the client the reason and return False.
    """
    client = call.client
    try:
        if client.login is not None:
            attach_account(call, client.login)
        else:
            _check_nick(client.requested_nick)
            attach_guest(call)
    except UsageError as exc:
        is_refused = isinstance(exc, RefusedError)
        if is_refused and not isinstance(exc, HandleTakenError):
            client.disconnect(f"Cannot connect: {exc}")
        else:
            rejected_nick = client.requested_nick
            client.requested_nick = ""
            _reject_nick(call, rejected_nick, exc)
        return False
    return True


def _is_ready_to_register(client: IrcClient) -> bool:
    # The client may have disconnected while its password was being checked.
    if client.is_closed or client.user is not None or client.is_negotiating:
        return False
    return bool(client.requested_nick and client.username)


async def _is_admitted(call: Call) -> bool:
    client = call.client
    if client.login is not None or client.knows_guest_password:
        return True
    password = client.password
    if password is None:
        settings = call.network.settings
        return settings.guests and not settings.password
    # A wrong password is never a way in as a guest. Its user would think that they had
    # signed in.
    client.password = None
    return await call.network.logins.attempt(
        client.transport.slot,
        casefold_handle(client.requested_nick),
        lambda: _check_pass(call, password),
    )


async def _check_pass(call: Call, password: str) -> bool:
    """
    Return whether PASS supplied a valid guest or account password.

    The result is also recorded on the client.
    """
    client = call.client
    settings = call.network.settings
    is_guest_password = compare_digest(settings.password.encode(), password.encode())
    if settings.guests and is_guest_password:
        client.knows_guest_password = True
        return True
    if not client.transport.is_secure:
        return False

    accounts = call.node.accounts
    account, colon, rest = password.partition(":")
    if colon:
        client.login = await accounts.check_password(account, rest)
    if client.login is None:
        client.login = await accounts.check_password(client.requested_nick, password)
    return client.login is not None


# --- Nicks ----------------------------------------------------------------------------


def _fits_in_a_reply(nick: str) -> bool:
    is_one_word = nick.isprintable() and " " not in nick and not nick.startswith(":")
    return is_one_word and len(nick) <= MAX_ECHOED_CHARACTERS


def _check_nick(nick: str) -> None:
    """Raise UsageError if a new nick has characters that IRC reserves."""
    is_valid = (
        len(nick) <= MAX_NICK_CHARACTERS
        and nick[0] not in "#:&+%$-0123456789"
        and set(nick).isdisjoint(" ,!@*?.~\"'")
    )
    if not is_valid:
        raise UsageError("Erroneous nickname")


async def _change_nick(call: Call, new_nick: str) -> None:
    """Change the person's handle, in every client and on every node."""
    if new_nick == call.client.nick:
        return
    login = call.client.login
    if login is not None and login.person != call.user.id:
        holder = call.people.table.find(new_nick)
        if holder is not None and holder.id == login.person:
            await switch_person(call, login)
            return
    try:
        _check_nick(new_nick)
        if new_nick == call.view.person.handle:
            raise HandleTakenError("Someone else also claims that nick")
        call.people.rename(call.user.id, handle=new_nick)
    except UsageError as exc:
        _reject_nick(call, new_nick, exc)


def _reject_nick(call: Call, nick: str, error: UsageError) -> None:
    number = "433" if isinstance(error, HandleTakenError) else "432"
    echoed = nick.replace(" ", "_").lstrip(":")[:MAX_ECHOED_CHARACTERS]
    call.reply(number, echoed or "*", str(error))


COMMANDS = {
    "CAP": Command(cap, min_params=1, before_registration=True),
    "PASS": Command(pass_, min_params=1, before_registration=True),
    "USER": Command(user, min_params=4, before_registration=True),
    "NICK": Command(nick, before_registration=True),
    "QUIT": Command(quit_, before_registration=True),
    "PING": Command(ping, before_registration=True),
    "PONG": Command(pong, before_registration=True),
}
