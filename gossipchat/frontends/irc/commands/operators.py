"""Commands for IRC operators, whose authority covers only this node's IRC clients."""

from hmac import compare_digest

from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.protocol import Reply


async def oper(call: Call) -> None:
    """Handle ``OPER <name> <password>``."""
    name, password = call.params[:2]
    expected = call.network.settings.operators.get(name)

    async def check() -> bool:
        return expected is not None and compare_digest(
            expected.encode(), password.encode()
        )

    slot = call.client.transport.slot
    if not await call.network.logins.attempt(slot, f"OPER {name}", check):
        call.reply("464" if expected else "491", "Incorrect operator name or password")
        return
    call.user.set_mode("o", enabled=True)
    call.reply("381", "You are now an IRC operator")
    call.add_from_server("MODE", call.client.nick, "+o")


def kill(call: Call) -> None:
    """Handle ``KILL <nick> [<reason>]``, for a user of this node's IRC frontend."""
    if not _require_operator(call):
        return
    target = call.directory.find_user(call.params[0])
    if target is None:
        call.reply("401", call.params[0], "No such nick")
        return
    local = call.directory.local_users.get(target.id)
    if local is None:
        text = f"Cannot kill {target.nick}, who is not an IRC client of this node"
        call.reply("483", text)
        return

    reason = call.param(1, default="killed")
    reply = Reply(call.source, "KILL", [target.nick, reason])
    error = f"Killed ({call.client.nick} ({reason}))"
    for client in list(local.clients):
        client.send_now(reply)
        client.disconnect(error)


def wallops(call: Call) -> None:
    """Handle ``WALLOPS <text>``, which reaches this node's users with mode ``+w``."""
    if not _require_operator(call):
        return
    reply = Reply(call.source, "WALLOPS", [call.params[0]])
    for user in list(call.directory.local_users.values()):
        if "w" in user.modes:
            user.relay(reply, call.node.member.key)


def rehash(call: Call) -> None:
    """Handle ``REHASH``, which has no effect: settings are only read at startup."""
    if _require_operator(call):
        call.reply("382", "config", "Restart the node to reload its IRC settings")


def _require_operator(call: Call) -> bool:
    """Return whether the caller is an IRC operator. If not, reply with an error."""
    if "o" in call.user.modes:
        return True
    call.reply("481", "Permission Denied: you're not an IRC operator")
    return False


COMMANDS = {
    "OPER": Command(oper, min_params=2),
    "KILL": Command(kill, min_params=1),
    "WALLOPS": Command(wallops, min_params=1),
    "REHASH": Command(rehash),
}
