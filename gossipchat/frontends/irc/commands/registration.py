"""
Register a connection (CAP, PASS, NICK and USER), keep it alive and end it.

A client is admitted if it has logged in to an account, or if it sends the configured
server password. If no password is configured, the node's owner is admitted instead. The
owner is recognized by asking the kernel which OS user opened the connection.
"""

from gossipchat.errors import RefusedError, UsageError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.client import IrcClient, LocalUser
from gossipchat.frontends.irc.commands import capabilities
from gossipchat.frontends.irc.commands.info import MAX_NICK_CHARACTERS, send_welcome
from gossipchat.frontends.irc.commands.passwords import check_password
from gossipchat.frontends.irc.commands.rooms import send_room_state
from gossipchat.frontends.irc.commands.targets import MAX_ECHOED_CHARACTERS
from gossipchat.frontends.irc.commands.users import MAX_REAL_NAME_BYTES
from gossipchat.frontends.irc.delivery import DIRECT_MESSAGES
from gossipchat.frontends.irc.protocol import truncate
from gossipchat.frontends.irc.rendering import render_join
from gossipchat.frontends.irc.replay import replay_direct_messages, replay_room
from gossipchat.node.api import casefold_name, login_of

MAX_USERNAME_CHARACTERS = 20

NICK_IN_USE = "Nickname is already in use"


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
    """Handle ``PASS <password>``. It has no effect once NICK and USER are both sent."""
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
    client.username = login_of(username)[:MAX_USERNAME_CHARACTERS]
    client.device = device[:MAX_USERNAME_CHARACTERS]
    client.real_name = truncate(real_name, MAX_REAL_NAME_BYTES)
    await complete_registration(call)


async def nick(call: Call) -> None:
    """Handle ``NICK <nick>``, during registration or afterward."""
    client = call.client
    new_nick = call.param(0)
    if not new_nick:
        call.reply("431", "No nickname given")
        return
    if not _is_valid_nick(new_nick):
        echoed = new_nick.replace(" ", "_")[:MAX_ECHOED_CHARACTERS]
        call.reply("432", echoed, "Erroneous nickname")
        return
    # Clients send NICK before they authenticate, so it may be too early to tell whether
    # the nick is theirs. A stranger must also not learn which nicks exist. In both
    # cases, the nick is checked when registration completes.
    is_known = client.user is not None or client.transport.is_owner
    if (is_known and not client.is_negotiating) and (
        await _is_reserved(call, new_nick) or _is_taken(call, new_nick)
    ):
        call.reply("433", new_nick, NICK_IN_USE)
        return

    if client.user is None:
        client.requested_nick = new_nick
        await complete_registration(call)
    elif new_nick != client.user.session.nick:
        _change_nick(call, new_nick)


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
    if not await _is_admitted(call):
        call.reply("464", "Password incorrect or missing")
        client.disconnect("Access denied: log in with SASL or send the server password")
        return

    is_reserved = await _is_reserved(call, client.requested_nick)
    if client.is_closed:
        # Nothing would ever end a session that is created for a closed client.
        return
    slot = client.transport.slot
    if not slot.can_authenticate:
        client.disconnect("Too many connections; try again later")
        return
    try:
        local_user = _user_with_same_account(call) or _create_user(call, is_reserved)
    except UsageError as exc:
        number = "433" if isinstance(exc, RefusedError) else "432"
        rejected_nick = client.requested_nick
        client.requested_nick = ""
        call.reply(number, rejected_nick, str(exc))
        return

    slot.authenticate()
    client.nick_since_ms = call.network.wall_ms()
    for other_client in local_user.clients:
        call.network.delivery.record(other_client)
    call.directory.register(client, local_user)
    send_welcome(call)
    await _catch_up(call)


async def _catch_up(call: Call) -> None:
    """Send a new client its user's rooms, missed messages and pending invites."""
    network = call.network
    rooms = list(call.user.rooms)
    # Take the positions before the first await, because live delivery has started.
    missed = {
        conversation: network.delivery.missed(call.client, conversation)
        for conversation in (*rooms, DIRECT_MESSAGES)
    }
    profile = call.user.profile
    for room in rooms:
        call.add(render_join(call.directory, call.client, call.source, profile, room))
    for room in rooms:
        await send_room_state(call, room)
        await replay_room(call, room, missed[room])
    await replay_direct_messages(call, missed[DIRECT_MESSAGES])
    async for view in call.paced(network.private_rooms.pending_invites(call.user)):
        network.private_rooms.send_invite(call.user, view)


def _is_ready_to_register(client: IrcClient) -> bool:
    # The client may have disconnected while its password was being checked.
    if client.is_closed or client.user is not None or client.is_negotiating:
        return False
    return bool(client.requested_nick and client.username)


async def _is_admitted(call: Call) -> bool:
    client = call.client
    if client.account is not None or client.knows_server_password:
        return True
    expected = call.network.settings.password
    if not expected:
        return client.transport.is_owner
    if client.password is not None:
        client.knows_server_password = await check_password(
            call, "PASS *", client.password, expected
        )
    return client.knows_server_password


# --- Nicks ----------------------------------------------------------------------------


def _is_valid_nick(text: str) -> bool:
    """Apply the node's rules for nicks, and exclude characters that IRC reserves."""
    if not 1 <= len(text) <= MAX_NICK_CHARACTERS or text[0] in "#:~&@+%$-0123456789":
        return False
    return text.isprintable() and set(text).isdisjoint(" ,!@*?.~\"'")


def _is_taken(call: Call, wanted: str) -> bool:
    """Return whether another user who is reachable has the nick."""
    client = call.client
    holder = call.directory.find_user(wanted)
    if holder is None or not holder.reachable:
        return False
    local = call.directory.local_user(holder)
    if local is not None:
        return local is not client.user and not _has_same_account(client, local)
    # The owner can share a nick with their own terminal or web UI session.
    return holder.author != call.node.key or not client.transport.is_owner


async def _is_reserved(call: Call, wanted: str) -> bool:
    """
    Return whether the nick belongs to the node's owner or to someone else's account.

    Whoever has a nick receives its direct messages, so these nicks are reserved even
    while their users are offline. The owner is exempt, because they can read all of the
    node's data anyway.
    """
    client = call.client
    wanted = casefold_name(wanted)
    if client.transport.is_owner or wanted == casefold_name(client.account or ""):
        return False
    accounts = await call.network.run_in_thread(lambda: call.node.accounts.names)
    return wanted in map(casefold_name, (call.node.nick, *accounts))


def _change_nick(call: Call, new_nick: str) -> None:
    call.client.nick_since_ms = call.network.wall_ms()
    try:
        call.user.session.rename(new_nick)
    except RefusedError:
        call.reply("433", new_nick, NICK_IN_USE)
    except UsageError:
        call.reply("432", new_nick, "Erroneous nickname")


# --- Users and their sessions ---------------------------------------------------------


def _has_same_account(client: IrcClient, local_user: LocalUser) -> bool:
    return client.account is not None and client.account == local_user.account


def _user_with_same_account(call: Call) -> LocalUser | None:
    for local_user in call.directory.local_users.values():
        if _has_same_account(call.client, local_user):
            return local_user
    return None


def _create_user(call: Call, is_nick_reserved: bool) -> LocalUser:
    """
    Start a session on the node for a client.

    Raises:
        RefusedError: The nick is in use.
        UsageError: The node rejected the nick as invalid.
    """
    client = call.client
    if is_nick_reserved or _is_taken(call, client.requested_nick):
        raise RefusedError(NICK_IN_USE)
    session = call.node.login(
        nick=client.requested_nick,
        account=_session_account(call),
        real=client.real_name,
    )
    return LocalUser(
        node=call.node,
        session=session,
        account=client.account,
        known_users=call.directory.users,
        now=call.network.now(),
    )


def _session_account(call: Call) -> str:
    """Choose the account name that identifies a client's session on the node."""
    client = call.client
    if client.account:
        return casefold_name(client.account)
    if client.transport.is_owner:
        holder = call.directory.find_user(client.requested_nick)
        if holder is not None and holder.author == call.node.key:
            return holder.account
        if casefold_name(client.requested_nick) == casefold_name(call.node.nick):
            return call.node.account
    return _guest_account(call)


def _guest_account(call: Call) -> str:
    """Generate an unused account name, with a ``~`` that marks it as a guest's."""
    client = call.client
    base = f"~{client.username.lstrip('~')}/{casefold_name(client.requested_nick)}"
    if not client.transport.is_owner:
        # The owner's guest accounts can be members of private rooms. A client that only
        # knows the server password must never be given one of those names.
        base += "!"
    users = call.directory.users.values()
    taken = {other.account for other in users if other.author == call.node.key}
    name = base
    number = 1
    while name in taken:
        number += 1
        name = f"{base}/{number}"
    return name


COMMANDS = {
    "CAP": Command(cap, min_params=1, before_registration=True),
    "PASS": Command(pass_, min_params=1, before_registration=True),
    "USER": Command(user, min_params=4, before_registration=True),
    "NICK": Command(nick, before_registration=True),
    "QUIT": Command(quit_, before_registration=True),
    "PING": Command(ping, before_registration=True),
    "PONG": Command(pong, before_registration=True),
}
