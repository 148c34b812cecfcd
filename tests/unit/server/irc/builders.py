"""An IRC gateway and its clients, on a fake node without sockets or threads."""

from __future__ import annotations

from twisted.internet.address import IPv4Address
from twisted.internet.testing import StringTransport

from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.room_names import room_name
from gossipchat.server.irc.client import Gateway
from gossipchat.server.irc.connection import IrcConnection
from gossipchat.server.irc.server import IRC_LIMITS
from gossipchat.server.preauth_limits import ConnectionSlots
from testbed.deferreds import result_of
from tests.fakes import FakeNode
from tests.unit.server.api.builders import step_timer

LOBBY = PublicRoom(room_name("lobby"))

REGISTER = ("NICK someone", "USER someone 0 * :Someone")


class Server:
    """A gateway on a fake node. Time passes only when ``advance`` is called."""

    def __init__(self, node: FakeNode | None = None) -> None:
        self.node = node or FakeNode()
        self.gateway = Gateway(
            self.node, self.node.clock, lambda: self.node.wall_ms, step_timer()
        )
        self.slots = ConnectionSlots(IRC_LIMITS, self.node.clock)

    @property
    def stored_texts(self) -> list[str]:
        """The text of every stored message that has one."""
        return [message.text for message in self.node.stored_messages if message.text]

    def advance(self, seconds: float = 0.0) -> None:
        """Advance the clock, and run any calls that are scheduled as a result."""
        self.node.clock.advance(seconds)

    def receive_remote(self, nick: str, text: str) -> None:
        """Deliver a message to #lobby from a person on another node."""
        self.node.receive_message("#lobby", nick, text)
        self.advance()

    def view_of(self, nick: str) -> PersonView:
        """Return the view of the owner or of a bot, which is created if necessary."""
        return self.node.view(self.node.people.bot(nick).id)

    def new_password(self, nick: str = "alice") -> str:
        return result_of(
            self.node.accounts.create_irc_password(self.view_of(nick).id, "")
        )

    def sign_in(self, nick: str = "alice", *capabilities: str) -> FakeClient:
        """Connect a client with a new password."""
        return FakeClient(self).sign_in(self.new_password(nick), *capabilities)


class FakeClient:
    """A client that talks to the real protocol through an in-memory transport."""

    def __init__(self, server: Server, host: str = "127.0.0.1") -> None:
        self._server = server
        self.welcome: list[str] = []
        self.transport = StringTransport(
            peerAddress=IPv4Address("TCP", host, 50_000), lenient=True
        )
        self.connection = IrcConnection(server.gateway, server.slots, lambda: None)
        self.connection.makeConnection(self.transport)  # type: ignore[no-untyped-call]

    @property
    def is_closed(self) -> bool:
        return bool(self.transport.disconnecting)

    def sign_in(self, password: str, *capabilities: str) -> FakeClient:
        """Register, and store the response in ``welcome``."""
        self.send(f"CAP REQ :{' '.join(capabilities)}")
        self.welcome = self.send(f"PASS {password}", *REGISTER, "CAP END")
        return self

    def send(self, *lines: str) -> list[str]:
        """Send lines, and return ``receive()``."""
        self.feed(*lines)
        return self.receive()

    def feed(self, *lines: str) -> None:
        """Send lines without running the reactor."""
        self.connection.dataReceived("".join(f"{line}\r\n" for line in lines).encode())

    def receive(self) -> list[str]:
        """Run the reactor, answer any PINGs, and return the other new lines."""
        self._server.advance()
        lines: list[str] = self.transport.value().decode().split("\r\n")[:-1]
        self.transport.clear()
        pings = [line for line in lines if line.startswith("PING ")]
        if pings:
            lines += self.send(*(ping.replace("PING", "PONG") for ping in pings))
        return [line for line in lines if not line.startswith("PING ")]

    def drop(self) -> None:
        """Lose the connection, and with it any output that has not been read."""
        self.connection.connectionLost()
        self._server.advance()


def commands(lines: list[str]) -> list[str]:
    """Return the command or numeric of each line."""
    return [
        next(word for word in line.split() if word[0] not in "@:") for line in lines
    ]


def texts(lines: list[str], command: str = "PRIVMSG") -> list[str]:
    """Return the text of each line that has a command."""
    parts = [line.partition(f" {command} ") for line in lines]
    return [rest.partition(" :")[2] for _, found, rest in parts if found]
