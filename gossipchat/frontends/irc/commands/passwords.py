"""Check the passwords from the ``[irc]`` settings, at a limited rate."""

from hmac import compare_digest

from gossipchat.frontends.irc.call import Call


async def check_password(
    call: Call, name: str, password: str, expected: str | None
) -> bool:
    """
    Wait for a turn in the login queue, and return whether a password is correct.

    Args:
        call: The command that needs the password.
        name: What the password is for. It must differ from every account name.
        password: The password that the client sent.
        expected: The configured password, or None if no password is correct.

    Raises:
        LoginAbandonedError: The client disconnected before its turn.
    """

    async def compare() -> bool:
        if expected is None:
            return False
        return compare_digest(expected.encode(), password.encode())

    return await call.network.logins.attempt(call.client.transport.slot, name, compare)
