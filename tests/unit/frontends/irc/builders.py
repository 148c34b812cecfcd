"""An IRC server and its clients, running on a fake node without sockets or threads."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from functools import partial
from hashlib import sha256
from typing import Any, TypeVar, cast

from twisted.internet.address import IPv4Address, UNIXAddress
from twisted.internet.defer import Deferred
from twisted.internet.ssl import CertificateOptions
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from gossipchat.chat.core.events import DeliverNews
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.presence_types import Presence
from gossipchat.frontends.admission import ConnectionSlots
from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.irc.connection import COMMANDS, IrcConnection
from gossipchat.frontends.irc.dispatcher import Dispatcher
from gossipchat.frontends.irc.network import Network
from gossipchat.frontends.irc.server import IRC_LIMITS
from gossipchat.identity.person import AccountId, PersonId, PersonKind, person_id
from gossipchat.identity.statements import NameStatement
from gossipchat.node.async_utils import Unsubscribe
from gossipchat.node.messaging.person_view import PersonView
from gossipchat.types import EntryId, NodeName, room_name
from testbed.inline import InlineReactor
from tests.fakes import FakeNode, key_of
from tests.unit.api.builders import step_timer

T = TypeVar("T")

LOBBY = PublicRoom(room_name("lobby"))


def result_of(deferred: Deferred[T]) -> T:
    """Return the result of a Deferred that has fired, or raise its exception."""
    results: list[T | Failure] = []
    deferred.addBoth(results.append)
    (result,) = results
    if isinstance(result, Failure):
        result.raiseException()
    return result


class AsyncNode(FakeNode):
    """
    A fake node with controllable timing.

    Like a real node, it acknowledges a write before it delivers the message.
    """

    def __init__(self, reactor: InlineReactor) -> None:
        self.next_write: Deferred[None] | None = None
        """If set, the next call to a view's ``send`` waits for this."""
        self.next_history_read: Deferred[None] | None = None
        """If set, the result of the next read of text messages waits for this."""
        super().__init__(reactor=reactor)

    def watch(self, kind: type[T], watcher: Callable[[T], None]) -> Unsubscribe:
        def notify(event: T) -> None:
            # A real node reports a kick before the change in presence that it causes.
            is_kick = isinstance(event, ChatMessage) and event.kind is MessageKind.KICK
            if isinstance(event, ChatMessage | DeliverNews) and not is_kick:
                self.clock.callLater(0, watcher, event)
            else:
                watcher(event)

        return super().watch(kind, notify)

    def view(self, person: PersonId) -> PersonView:
        return cast(PersonView, _StallingView(self, super().view(person)))


class _StallingView:
    """A ``PersonView`` wrapper whose next write or history read a test can delay."""

    def __init__(self, node: AsyncNode, view: PersonView) -> None:
        self._node = node
        self._view = view

    def __getattr__(self, name: str) -> Any:
        return getattr(self._view, name)

    def send(self, *args: Any, **kwargs: Any) -> Deferred[EntryId]:
        gate = self._node.next_write
        self._node.next_write = None
        send = partial(self._view.send, *args, **kwargs)
        return send() if gate is None else gate.addCallback(lambda _: send())

    def span(self, *args: Any, **kwargs: Any) -> Deferred[list[ChatMessage]]:
        reading = self._view.span(*args, **kwargs)
        gate = self._node.next_history_read
        if gate is None or MessageKind.SAY not in kwargs["kinds"]:
            return reading
        self._node.next_history_read = None
        return gate.addCallback(lambda _: reading)


class Server:
    """
    An IRC network on a fake node. Time passes only when ``advance`` is called.

    The other keyword arguments are ``IrcSettings``. Guests are admitted by default.
    """

    def __init__(
        self, *, guests: bool = True, node: FakeNode | None = None, **settings: Any
    ) -> None:
        self.reactor: InlineReactor = node.clock if node else InlineReactor()
        self.node = cast(AsyncNode, node or AsyncNode(self.reactor))
        self.network = Network(
            node=self.node,
            settings=IrcSettings(server_name="irc.test", guests=guests, **settings),
            state_path=None,
            reactor=self.reactor,
            wall_ms=lambda: self.node.wall_ms,
            timer=step_timer(),
        )
        self.slots = ConnectionSlots(IRC_LIMITS, self.reactor)
        self.network.start()

    @property
    def stored_texts(self) -> list[str]:
        """The text of every stored message that has one."""
        return [message.text for message in self.node.stored_messages if message.text]

    def advance(self, seconds: float = 0.0) -> None:
        """Advance the clock, and run any calls that are scheduled as a result."""
        self.reactor.advance(seconds)
        for _ in range(20):
            self.reactor.advance(0)

    def run_one_turn(self) -> None:
        """Run the calls that are due, but not those that they schedule in turn."""
        now = self.reactor.seconds()
        for call in [call for call in self.reactor.calls if call.getTime() <= now]:
            if call.active():
                function, args, kwargs = call.func, call.args, call.kw
                call.cancel()
                function(*args, **kwargs)

    def receive_remote(self, nick: str, text: str) -> None:
        """Deliver a message to #lobby from a user on another node."""
        self.node.receive_message("#lobby", nick, text)
        self.advance()

    def register(self, nick: str, *capabilities: str) -> FakeClient:
        """Connect a guest. The server's welcome is in the client's ``welcome``."""
        return FakeClient(self).register(nick, capabilities)

    def account(self, nick: str) -> PersonView:
        """Return the view of a local person, creating an account if necessary."""
        person = self.node.people.table.find_local(nick)
        return self.node.view((person or result_of(self.node.accounts.add(nick))).id)

    def sign_in(self, nick: str, *capabilities: str, device: str = "") -> FakeClient:
        """Connect a client as ``account(nick)``, with a new generated password."""
        creating = self.node.accounts.create_irc_password(self.account(nick).id, device)
        client = FakeClient(self)
        client.send(*sasl_lines(nick, result_of(creating)))
        return client.register(nick, capabilities, device)

    def announce(self, nick: str, node: str, *rooms: str) -> Presence:
        """Report a remote person as online. This is much cheaper than ``add_user``."""
        account = AccountId(sha256(nick.encode()).hexdigest()[:16])
        statement = NameStatement(
            account=account, number=1, handle=nick, kind=PersonKind.ACCOUNT
        )
        people = self.node.peer.chat.people
        people.apply(statement, EntryId(key_of(node), 1, 1))
        people.take_changes()
        presence = Presence(
            person=person_id(key_of(node), account),
            node=NodeName(node),
            rooms=tuple(map(room_name, rooms)),
        )
        self.report(presence)
        return presence

    def report(self, presence: Presence) -> None:
        """Change the presence of a remote person who was created with ``announce``."""
        self.node.people.handle_event(presence)

    def connect(self) -> tuple[IrcConnection, StringTransport]:
        """Connect the real Twisted protocol to an in-memory transport."""
        transport = StringTransport(peerAddress=UNIXAddress(None))
        slot = self.slots.admit(transport)
        connection = IrcConnection(
            self.network, slot, get_tls_options=CertificateOptions
        )
        connection.makeConnection(transport)  # type: ignore[no-untyped-call]
        return connection, transport


class FakeClient:
    """A client that exchanges lines with the server, and acts as its own transport."""

    def __init__(
        self, server: Server, *, is_secure: bool = True, host: str = "192.0.2.1"
    ) -> None:
        self.is_secure = is_secure
        self.welcome: list[str] = []
        self.is_send_buffer_full = False
        self._host = host
        self.is_paused = False
        self.is_closed = False
        self._server = server
        self._received: list[str] = []
        self.slot = server.slots.admit(self)
        self._dispatcher = Dispatcher(server.network, self, COMMANDS)
        self.state = self._dispatcher.client
        """The server's state for this client."""

    def register(
        self, nick: str, capabilities: tuple[str, ...] = (), device: str = ""
    ) -> FakeClient:
        """Complete registration, and store the server's response in ``welcome``."""
        if capabilities:
            (reply,) = self.send(f"CAP REQ :{' '.join(capabilities)}")
            assert " ACK " in reply, reply
        self.welcome = self.send(
            f"NICK {nick}", f"USER {nick}@{device} 0 * :{nick}", "CAP END"
        )
        return self

    def send(self, *lines: str) -> list[str]:
        """Send lines to the server, let it process them, and return ``receive()``."""
        self.feed(*lines)
        self._server.advance()
        return self.receive()

    def feed(self, *lines: str) -> None:
        """Send lines to the server without running the reactor."""
        self._dispatcher.data_received(
            "".join(f"{line}\r\n" for line in lines).encode()
        )

    def stop_reading(self) -> None:
        """Signal that the send buffer is full, as if the client had stopped reading."""
        self.is_send_buffer_full = True

    def continue_reading(self) -> list[str]:
        """Undo ``stop_reading``, and return everything that arrives as a result."""
        self.is_send_buffer_full = False
        self._dispatcher.output_drained()
        self._server.advance()
        return self.receive()

    def receive(self) -> list[str]:
        """Return the lines that have arrived since the previous call."""
        lines = self._received
        self._received = []
        return lines

    def send_lines(self, data: bytes) -> None:
        self._received += data.decode().split("\r\n")[:-1]

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", self._host, 50_000)

    def abortConnection(self) -> None:
        self.close()
        self._dispatcher.connection_lost()

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False

    def close(self) -> None:
        self.is_closed = True
        self.slot.release()


def commands(lines: list[str]) -> list[str]:
    """Return the command or numeric of each line. The lines must have no tags."""
    return [line.split(" ")[1 if line.startswith(":") else 0] for line in lines]


def texts(lines: list[str]) -> list[str]:
    """Return the text of each PRIVMSG."""
    parts = [line.partition(" PRIVMSG ") for line in lines]
    return [rest.partition(" :")[2] for _, found, rest in parts if found]


def sasl_lines(account: str, password: str) -> list[str]:
    """Return the lines that sign in with SASL PLAIN."""
    response = b64encode(f"\0{account}\0{password}".encode()).decode()
    return ["AUTHENTICATE PLAIN", f"AUTHENTICATE {response}"]
