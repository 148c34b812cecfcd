"""
How a client comes in: capabilities, SASL, PASS, NICK, USER, and the welcome.

Who is let in: the node's own user (the kernel says whose a connection from this machine
is), who knows the password of the configuration, and who logs in to an account.
"""

from __future__ import annotations

from base64 import b64decode
from binascii import Error as NoBase64
from hmac import compare_digest

from gossipchat.errors import GossipChatError, RefusedError, UsageError
from gossipchat.frontends.irc.client import Call, Command, IrcClient, wait
from gossipchat.frontends.irc.info import message_of_the_day, users_told
from gossipchat.frontends.irc.message import Reply
from gossipchat.frontends.irc.network import PRIVATE, IrcUser, Network
from gossipchat.frontends.irc.rooms import show_room
from gossipchat.node.api import User, casefold_name, login_of

CAPABILITIES = (
    *("account-notify", "account-tag", "away-notify", "batch", "cap-notify", "chghost"),
    *("echo-message", "extended-join", "extended-monitor", "invite-notify"),
    *("labeled-response", "message-tags", "multi-prefix", "no-implicit-names"),
    *("sasl", "server-time", "setname", "standard-replies", "userhost-in-names"),
    *("draft/account-registration", "draft/chathistory", "draft/event-playback"),
    *("draft/message-redaction", "draft/multiline", "draft/read-marker"),
    "znc.in/self-message",
)
MAX_MULTILINE_BYTES = 4096
MAX_MULTILINE_LINES = 32

NICK_CHARACTERS = 32
MAX_LOGIN_CHARACTERS = 20
MAX_SASL_BYTES = 4096
SASL_CHUNK = 400
GUESS_SECONDS = 1.0
"""What a wrong password costs whoever gives it."""

CHANMODES = "beI,k,l,imnst"


def offered(client: IrcClient) -> dict[str, str]:
    """The capabilities for *client*, with their values."""
    limits = f"max-bytes={MAX_MULTILINE_BYTES},max-lines={MAX_MULTILINE_LINES}"
    values = {
        "sasl": "PLAIN",
        "draft/multiline": limits,
        "draft/account-registration": "custom-account-name",
    }
    settings = client.network.settings
    return {
        name: values.get(name, "")
        for name in CAPABILITIES
        if (name != "sasl" or client.wire.secure)
        and (name != "draft/account-registration" or settings.registration == "open")
    }


async def cap(call: Call) -> None:
    """CAP LS, LIST, REQ and END."""
    client = call.client
    what, *rest = (call.params[0].upper(), *call.params[1:])
    if what == "LS":
        if rest and rest[0].isascii() and rest[0].isdigit():
            client.version = max(client.version, int(rest[0][:4]))
        if client.user is None:
            client.is_negotiating = True
        if client.version >= 302:
            client.capabilities |= {"cap-notify"}
        with_values = client.version >= 302
        _list(call, "LS", _written(offered(client), with_values), with_values)
    elif what == "LIST":
        _list(call, "LIST", sorted(client.capabilities), client.version >= 302)
    elif what == "REQ":
        _request(call, rest[0] if rest else "")
    elif what == "END":
        client.is_negotiating = False
        await _welcome_if_ready(call)
    else:
        call.reply("410", call.params[0], "Invalid CAP command")


def _written(capabilities: dict[str, str], with_values: bool) -> list[str]:
    return [
        f"{name}={value}" if value and with_values else name
        for name, value in capabilities.items()
    ]


def _list(call: Call, what: str, names: list[str], several: bool) -> None:
    """In several lines where the client takes them."""
    nick, server = call.client.shown_nick, call.network.server
    rows = [""]
    for name in names:
        if several and len(rows[-1]) + len(name) > 380:
            rows.append("")
        rows[-1] = f"{rows[-1]} {name}".strip()
    for row in rows[:-1]:
        call.add(Reply(server, "CAP", [nick, what, "*", row]))
    call.add(Reply(server, "CAP", [nick, what, rows[-1]]))


def _request(call: Call, asked: str) -> None:
    client = call.client
    if client.user is None:
        client.is_negotiating = True
    known = offered(client)
    names = asked.split()
    fits = all(name.removeprefix("-") in known for name in names)
    if fits:
        added = {name for name in names if name[0] != "-"}
        removed = {name[1:] for name in names if name[0] == "-"}
        client.capabilities = (client.capabilities | added) - removed
    answer = [client.shown_nick, "ACK" if fits else "NAK", asked]
    call.add(Reply(call.network.server, "CAP", answer))


# --- SASL ---------------------------------------------------------------------


async def authenticate(call: Call) -> None:
    """AUTHENTICATE PLAIN, and what follows it in pieces of 400 letters."""
    client, said = call.client, call.params[0]
    if "sasl" not in offered(client):
        call.reply("904", "Passwords are taken under TLS, or on this machine, only")
        return
    if said == "*":
        client.sasl = None
        call.reply("906", "SASL authentication aborted")
        return
    if client.account is not None and client.sasl is None:
        call.reply("907", "You have already authenticated")
        return
    if client.sasl is None:
        if said.upper() == "PLAIN":
            client.sasl = ""
            call.add(Reply("", "AUTHENTICATE", ["+"]))
        else:
            call.reply("908", "PLAIN", "are available SASL mechanisms")
            call.reply("904", "SASL authentication failed")
        return
    if len(said) > SASL_CHUNK or len(client.sasl) + len(said) > MAX_SASL_BYTES:
        client.sasl = None
        number = "905" if len(said) > SASL_CHUNK else "904"
        call.reply(number, "SASL message too long")
        return
    client.sasl += "" if said == "+" else said
    if len(said) == SASL_CHUNK:
        return
    response, client.sasl = client.sasl, None
    await _check_password(call, response)


async def _check_password(call: Call, response: str) -> None:
    try:
        identity, name, password = (
            b64decode(response, validate=True).decode().split("\0")
        )
    except (NoBase64, ValueError):
        identity = name = password = ""
    account = None
    if name and identity in ("", name):
        check = call.network.node.accounts.check
        account = await call.network.in_thread(check, name, password)
    if account is None:
        await wait(call.network, GUESS_SECONDS)
        call.reply("904", "SASL authentication failed")
        return
    _log_in(call, account.name, account.created_ms)
    call.reply("903", "SASL authentication successful")
    await _welcome_if_ready(call)


def _log_in(call: Call, account: str, made_ms: int) -> None:
    client = call.client
    client.account = account
    client.account_since_ms = made_ms
    source = f"{client.shown_nick}!{client.login or '*'}@*"
    if client.user is not None:
        source = call.network.source(client.user.shown)
    call.reply("900", source, account, f"You are now logged in as {account}")
    if client.user is not None:
        client.user.login = account
        shown, told = client.user.shown, Reply(source, "ACCOUNT", [account])
        call.network.tell_peers(shown, told, "account-notify", and_self=True)


async def register(call: Call) -> None:
    """REGISTER ACCOUNT EMAIL PASSWORD, where the configuration lets clients do that."""
    name, _, password = call.params[:3]
    client, network = call.client, call.network
    name = client.shown_nick if name == "*" else name
    if client.user is None:
        call.fail("COMPLETE_CONNECTION_REQUIRED", name, "Connect first, then register")
        return
    if network.settings.registration != "open":
        call.fail(
            "TEMPORARILY_UNAVAILABLE", name, "Accounts are made by the node's user"
        )
        return
    if client.account is not None:
        call.fail("ALREADY_AUTHENTICATED", name, "You are logged in already")
        return
    holder, owner = network.called(name), (network.node.nick, network.node.account)
    is_anothers = holder is not None and network.is_local(holder) is not client.user
    if is_anothers or (
        casefold_name(name) in map(casefold_name, owner) and not client.wire.trusted
    ):
        call.fail("ACCOUNT_EXISTS", name, "Somebody else goes by that name")
        return
    try:
        await network.in_thread(network.node.accounts.add, name, password)
    except RefusedError as problem:
        call.fail("ACCOUNT_EXISTS", name, str(problem))
    except GossipChatError as problem:
        call.fail("BAD_ACCOUNT_NAME", name, str(problem))
    else:
        text = "The account is there, and you are logged in to it"
        call.add(Reply(network.server, "REGISTER", ["SUCCESS", name, text]))
        _log_in(call, name, network.wall_ms())


# --- PASS, NICK and USER ------------------------------------------------------


def password(call: Call) -> None:
    """PASS, before the others."""
    if call.client.user is not None:
        call.reply("462", "You may not reregister")
    elif not (call.client.nick and call.client.login):
        call.client.password = call.params[0]


async def user(call: Call) -> None:
    """USER LOGIN 0 * :REAL NAME."""
    client = call.client
    if client.user is not None:
        call.reply("462", "You may not reregister")
        return
    login, real = call.params[0], call.params[3]
    if not login or not real:
        call.reply("461", "USER", "Not enough parameters")
        return
    login, _, device = login.partition("@")
    client.device = device[:MAX_LOGIN_CHARACTERS]
    client.login = login_of(login)[:MAX_LOGIN_CHARACTERS]
    client.real = real.encode()[:150].decode(errors="ignore")
    await _welcome_if_ready(call)


async def nick(call: Call) -> None:
    """NICK, before registration and later."""
    client = call.client
    wanted = call.params[0] if call.params else ""
    if not wanted:
        call.reply("431", "No nickname given")
        return
    if not _is_nick(wanted):
        call.reply("432", wanted.replace(" ", "_")[:64], "Erroneous nickname")
        return
    # Clients name their nick before they log in: the welcome sees whose it is.
    if not client.is_negotiating and (
        await _is_reserved(client, wanted) or _is_taken(client, wanted)
    ):
        call.reply("433", wanted, "Nickname is already in use")
        return
    if client.user is None:
        client.nick = wanted
        await _welcome_if_ready(call)
        return
    if wanted == client.user.session.nick:
        return
    client.nick_since_ms = client.network.wall_ms()
    try:
        client.user.session.rename(wanted)
    except RefusedError:
        call.reply("433", wanted, "Nickname is already in use")
    except UsageError:
        call.reply("432", wanted, "Erroneous nickname")


def _is_nick(text: str) -> bool:
    """What the node takes for a nick, without what IRC gives a meaning to."""
    if not 1 <= len(text) <= NICK_CHARACTERS or text[0] in "#:~&@+%$-0123456789":
        return False
    return not any(
        letter in " ,!@*?.~\"'" or not letter.isprintable() for letter in text
    )


def _is_taken(client: IrcClient, wanted: str) -> bool:
    """Whether somebody else who can be reached goes by that nick."""
    network = client.network
    holder = network.called(wanted)
    if holder is None or not holder.reachable:
        return False
    local = network.is_local(holder)
    if local is not None:
        return local is not client.user and not _shares(client, local)
    # the terminal and the page of the node's own user are that user, too
    return holder.author != network.node.key or not client.wire.trusted


async def _is_reserved(client: IrcClient, wanted: str) -> bool:
    """
    Whether that nick is for somebody who is not here: who had it would read what is
    written to them alone. The node's own user can read all of that anyway.
    """
    node = client.network.node
    if client.wire.trusted or casefold_name(wanted) == casefold_name(
        client.account or ""
    ):
        return False
    names = await client.network.in_thread(lambda: node.accounts.names)
    return casefold_name(wanted) in map(casefold_name, (node.nick, *names))


def _shares(client: IrcClient, user: IrcUser) -> bool:
    """Whether *client* is another client of *user*: both proved the same account."""
    return client.account is not None and client.account == user.login


async def _welcome_if_ready(call: Call) -> None:
    client, network = call.client, call.network
    if client.is_gone or client.user is not None or client.is_negotiating:
        return  # it may have gone while its password was looked at
    if not (client.nick and client.login):
        return
    if client.sasl is not None:
        client.sasl = None
        call.reply("906", "SASL authentication aborted")
    if not _may_enter(client):
        call.reply("464", "Password incorrect, or none was given")
        client.end("this node takes its own user, accounts, and who knows its password")
        return
    is_reserved = await _is_reserved(client, client.nick)
    if client not in network.clients:
        return
    try:
        user = _shared(client) or _logged_in(client, is_reserved)
    except (RefusedError, UsageError) as problem:
        wanted, client.nick = client.nick, ""
        call.reply(
            "433" if isinstance(problem, RefusedError) else "432", wanted, str(problem)
        )
        return
    client.nick_since_ms = network.wall_ms()
    for other in user.clients:
        network.replay.note(other)
    network.add(user, client)
    _welcome(call)
    rooms = list(user.rooms)
    missed = {one: network.replay.missed(client, one) for one in (*rooms, PRIVATE)}
    for room in rooms:
        call.add(network.joining(client, network.source(user.shown), user.shown, room))
    for room in rooms:
        await show_room(call, room)
        await network.replay.push(call, room, missed[room])
    await network.replay.push_private(call, missed[PRIVATE])
    for view in network.private.invitations(user):
        network.private.invite(user, view)


def _may_enter(client: IrcClient) -> bool:
    if client.account is not None:
        return True
    wanted = client.network.settings.password
    if wanted:
        return compare_digest(wanted.encode(), (client.password or "").encode())
    return client.wire.trusted


def _shared(client: IrcClient) -> IrcUser | None:
    """The user of another client that is logged in to the same account."""
    for user in client.network.own.values():
        if _shares(client, user):
            return user
    return None


def _logged_in(client: IrcClient, is_reserved: bool) -> IrcUser:
    if is_reserved or _is_taken(client, client.nick):
        raise RefusedError("Nickname is already in use")
    network = client.network
    account = casefold_name(client.account) if client.account else _account(client)
    session = network.node.login(client.nick, account, client.real)
    return IrcUser(network, session, client.account, network.wall_ms())


def _account(client: IrcClient) -> str:
    """
    Whose session it will be: that of the node's own user where the nick is theirs; else
    a new one, whose ``~`` says that nobody has proven to be it.
    """
    network, nick = client.network, casefold_name(client.nick)
    holder: User | None = network.called(client.nick)
    if client.wire.trusted and holder is not None and holder.author == network.node.key:
        return holder.account
    if client.wire.trusted and nick == casefold_name(network.node.nick):
        return network.node.account
    # who only knows the password must not become a user of this machine, who may have
    # private rooms
    name = base = (
        f"~{client.login.lstrip('~')}/{nick}{'' if client.wire.trusted else '!'}"
    )
    number = 1
    taken = {
        user.account
        for user in network.users.values()
        if user.author == network.node.key
    }
    while name in taken:
        number += 1
        name = f"{base}/{number}"
    return name


def _welcome(call: Call) -> None:
    network = call.network
    settings, source = network.settings, network.source(call.user.shown)
    call.reply("001", f"Welcome to the {settings.network} network, {source}")
    version = "gossipchat"
    call.reply("002", f"Your host is {network.server}, running {version}")
    call.reply("003", f"This node has been up since {network.started}")
    call.reply("004", network.server, version, "BiowT", "Ibeiklmnostv", "Ibeklov")
    tokens = supported(network)
    for first in range(0, len(tokens), 12):
        some = tokens[first : first + 12]
        call.reply("005", *some, "are supported by this server")
    users_told(call)
    message_of_the_day(call)


def supported(network: Network) -> list[str]:
    """What ``005`` tells."""
    return [
        f"NETWORK={network.settings.network.replace(' ', '-')}",
        *(
            "CASEMAPPING=ascii",
            "CHANTYPES=#&",
            "PREFIX=(ov)@+",
            f"CHANMODES={CHANMODES}",
        ),
        *("EXCEPTS=e", "INVEX=I", "MAXLIST=beI:100", "MODES=20"),
        *(f"NICKLEN={NICK_CHARACTERS}", "CHANNELLEN=64", "TOPICLEN=390", "KICKLEN=390"),
        *("AWAYLEN=200", "NAMELEN=150", "USERLEN=20", "HOSTLEN=64", "CHANLIMIT=#&:128"),
        "TARGMAX=PRIVMSG:4,NOTICE:4,TAGMSG:4,JOIN:,PART:,KICK:,NAMES:,WHOIS:1",
        *("ELIST=MNU", "WHOX", "MONITOR=100", "UTF8ONLY", "BOT=B", "SAFELIST"),
        *("CHATHISTORY=100", "draft/CHATHISTORY=100", "MSGREFTYPES=msgid,timestamp"),
        "CLIENTTAGDENY=typing,draft/typing",
    ]


def quit_(call: Call) -> None:
    """QUIT :WHY."""
    why = call.params[0] if call.params else ""
    call.client.end(f"Quit: {why}" if why else "Quit", why or "Quit")


async def ping(call: Call) -> None:
    """PING TOKEN; answered when all that was said here before it has been shown."""
    if not call.params or not call.params[0]:
        call.reply("409", "No origin specified")
        return
    await call.network.shown()
    call.add(Reply(call.network.server, "PONG", [call.network.server, call.params[0]]))


def pong(call: Call) -> None:
    """That it came is all."""


def post(call: Call) -> None:
    """
    No command of IRC: a page of some site has the browser send a form here, whose lines
    would be taken for those of the browser's user. (A GET has no lines of its own.)
    """
    call.client.end("this is no web server")


COMMANDS = {
    "CAP": Command(cap, 1, before=True),
    "AUTHENTICATE": Command(authenticate, 1, before=True),
    "REGISTER": Command(register, 3, before=True),
    "PASS": Command(password, 1, before=True),
    "USER": Command(user, 4, before=True),
    "NICK": Command(nick, before=True),
    "QUIT": Command(quit_, before=True),
    "PING": Command(ping, before=True),
    "PONG": Command(pong, before=True),
    "POST": Command(post, before=True),
}
