"""Write lines to one client, in the form that it has negotiated."""

from collections.abc import Awaitable, Callable

from gossipchat.server.irc.protocol import SERVER_NAME, Capability, Numeric, Reply
from gossipchat.server.irc.rendering import HOST, wrap

STATUS_NICK = "*status"
"""The user that stands for the node. No person's nick contains an asterisk."""

STATUS_SOURCE = f"{STATUS_NICK}!status@{HOST}"


class Output:
    """
    The lines to one client.

    Args:
        write: Writes to the connection.
        pace: Waits until the client has read most of the output, and the reactor has
            time for more work. Whatever produces many lines must call it in between.

    Attributes:
        nick: The nick that the client believes it has.
        capabilities: The capabilities that the client has enabled.
    """

    def __init__(
        self, write: Callable[[bytes], None], pace: Callable[[], Awaitable[None]]
    ) -> None:
        self._write = write
        self.pace = pace
        self.nick = "*"
        self.capabilities: set[Capability] = set()

    def send(self, *replies: Reply) -> None:
        """Send lines."""
        self._write(b"".join(reply.encode(self.capabilities) for reply in replies))

    def send_encoded(self, lines: bytes) -> None:
        """Send lines that are the same for every client."""
        if lines:
            self._write(lines)

    def numeric(self, numeric: Numeric, *params: str) -> None:
        """Send a numeric reply. The client's nick is added as its first parameter."""
        self.send(Reply(numeric, [self.nick, *params]))

    def notice(self, text: str, channel: str | None = None) -> None:
        """Send a notice from the server, to the user or to one of their channels."""
        self.send(*wrap(self.empty_notice(channel), text))

    def empty_notice(self, channel: str | None) -> Reply:
        """Return a line of ``notice`` without its text."""
        # Irssi shows a server's notice in its status window, and omits the channel.
        source = STATUS_SOURCE if channel else SERVER_NAME
        return Reply("NOTICE", [channel or self.nick], source)
