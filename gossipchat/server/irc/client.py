"""The state that commands act on: one client, and what all clients share."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from time import perf_counter
from typing import Protocol

from twisted.internet.interfaces import IReactorTime

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError
from gossipchat.base.system.iso_times import iso_time
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.services.people.accounts import Login, SessionKind
from gossipchat.cluster.member.async_utils import Unsubscribe
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.message_streams import MessageTotals
from gossipchat.server.api.turns import Pacer
from gossipchat.server.irc.api_client import ApiClient
from gossipchat.server.irc.channels import Channels
from gossipchat.server.irc.output import Output
from gossipchat.server.irc.paste import Paste
from gossipchat.server.irc.people import KnownPeople, PeopleTable
from gossipchat.server.irc.positions import Cursor, Positions
from gossipchat.server.irc.relay import HealthNotices, MessageRelay
from gossipchat.server.preauth_limits import Slot

TLS_REQUIRED = "Other devices must connect with TLS; turn it on in your client"

REVOKED_WITHOUT_TLS = (
    "Your password was sent without TLS, so it has been revoked; turn on TLS in your"
    " client, and generate a new password"
)


class Gateway:
    """
    What all IRC clients of a node share.

    Args:
        node: The local node.
        reactor: The reactor.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
        timer: Measures the time that has been spent in a reactor turn.
    """

    def __init__(
        self,
        node: ChatNode,
        reactor: IReactorTime,
        wall_ms: Callable[[], int],
        timer: Callable[[], float] = perf_counter,
    ) -> None:
        self.node = node
        self.reactor = reactor
        self.wall_ms = wall_ms
        self.started = iso_time(wall_ms())
        self.pacer = Pacer(self.reactor, timer)
        self.anonymous_pacer = Pacer(self.reactor, timer)
        self.people = PeopleTable(node, reactor, self.pacer)
        self.positions = Positions(node)
        self.totals = MessageTotals("irc_streams")
        self.clients: set[IrcClient] = set()
        node.member.memory_sources.append(self.totals.usage)

    def stop(self) -> None:
        """Disconnect every client, and save their positions."""
        for client in list(self.clients):
            client.connection.disconnect("Server shutting down")
        self.pacer.cancel()
        self.anonymous_pacer.cancel()
        self.positions.flush()


class Connection(Protocol):
    """What an ``IrcClient`` needs of its ``IrcConnection``."""

    slot: Slot

    @property
    def is_secure(self) -> bool:
        """Whether the connection is safe for passwords."""

    def write(self, data: bytes) -> None:
        """Write to the client."""

    def pace(self) -> Awaitable[None]:
        """Wait until there is room and time for more output."""

    def wake(self) -> None:
        """Look for work."""

    def disconnect(self, reason: str) -> None:
        """Tell the client why, and close the connection."""


@dataclass
class Registration:
    """What a client has sent so far in order to sign in."""

    login: Login | None = None
    problem: str = ""
    """What was wrong with the client's password."""
    has_nick: bool = False
    has_user: bool = False
    is_negotiating: bool = False
    is_in_sasl: bool = False
    has_used_sasl: bool = False


class IrcClient:
    """One IRC client. The attributes listed here exist once it has signed in."""

    api: ApiClient
    people: KnownPeople
    channels: Channels
    cursor: Cursor
    relay: MessageRelay

    def __init__(self, gateway: Gateway, connection: Connection) -> None:
        self.gateway = gateway
        self.connection = connection
        self.output = Output(connection.write, connection.pace)
        self.registration = Registration()
        self.connected_at = gateway.reactor.seconds()
        self.is_signed_in = False
        self.paste = Paste(gateway.reactor)
        self._cleanups: list[Unsubscribe] = []
        gateway.clients.add(self)

    @property
    def sign_in_problem(self) -> str:
        """Why the client has no ``Registration.login``."""
        if self.registration.problem:
            return self.registration.problem
        return "A password is required" if self.connection.is_secure else TLS_REQUIRED

    def check_password(self, password: str) -> bool:
        """
        Check a password, and record the result in ``registration``.

        Passwords have 128 random bits, so there is no need to slow down guesses. A
        password that has crossed the network in clear text is revoked.
        """
        accounts = self.gateway.node.accounts
        login = accounts.check_token(password, SessionKind.IRC)
        if not self.connection.is_secure:
            if login is not None:
                accounts.revoke_exposed(login, self.connection.slot.source)
                self.registration.problem = REVOKED_WITHOUT_TLS
            return False
        if login is None:
            self.registration.problem = "The password is wrong or has been revoked"
            return False
        self.registration.login = login
        return True

    async def sign_in(self, login: Login) -> None:
        """
        Connect to the API, go online, and follow the streams.

        Raises:
            RefusedError: The login has been revoked, or there are too many clients.
        """
        self.api = self._connect_to_api(login)
        own = await self.api.request(schema.LoginRequest())
        self.people = KnownPeople(
            self.gateway.people, self.output, own, self.connection.wake
        )
        self._cleanups.append(self.people.close)
        await self.people.load()
        self.channels = Channels(self.api, self.output, self.people)
        self.cursor = Cursor(self.gateway.positions, login.session, self.output)
        self.relay = MessageRelay(
            api=self.api,
            output=self.output,
            people=self.people,
            channels=self.channels,
            cursor=self.cursor,
            wall_ms=self.gateway.wall_ms,
            web_url=lambda: self.gateway.node.web_url,
        )
        await self._follow_streams()
        self.is_signed_in = True

    async def handle_next_item(self) -> bool:
        """Handle one item of the streams, and return False if there is none."""
        # A client must know a person before they join a channel or write there.
        await self.people.send_changes(self.channels.handle_new_person)
        return await self.api.handle_next_item()

    def close(self) -> None:
        """Release everything that the client has used. This is idempotent."""
        self.gateway.clients.discard(self)
        while self._cleanups:
            self._cleanups.pop()()

    def _connect_to_api(self, login: Login) -> ApiClient:
        gateway = self.gateway
        connection = self.connection
        if not connection.slot.authenticate():
            raise RefusedError("too many IRC clients are connected to this node")

        def disconnect() -> None:
            is_removed = gateway.node.accounts.has_left_team(login.person)
            ending = "removed from the team" if is_removed else "signed out"
            connection.disconnect(f"You have been {ending}")

        detach = gateway.node.accounts.open_session(login, on_end=disconnect)
        caller = Caller(
            node=gateway.node,
            wall_ms=gateway.wall_ms,
            totals=gateway.totals,
            signed_in=login.person,
            session=login.session,
            registry={},
        )
        api = ApiClient(caller, gateway.pacer, connection.wake)
        self._cleanups += [detach, api.close]
        return api

    async def _follow_streams(self) -> None:
        # The order is their priority: a client must be in a channel before it gets a
        # message there.
        follow = self.api.follow
        channels = self.channels
        health = HealthNotices(self.output, channels, self.cursor.saved)
        await follow(
            schema.RoomMembersRequest(follow=True, starts_with_own=True),
            self.relay.handle_membership,
        )
        await follow(
            schema.PrivateRoomsRequest(follow=True), channels.handle_private_room
        )
        await follow(schema.WatchNoticesRequest(), health.handle_notice)
        await follow(schema.WatchStatusRequest(), health.handle_status)
        await follow(schema.PartitionsRequest(follow=True), health.handle_partition)
        await follow(
            schema.ConversationsRequest(follow=True), health.handle_conversation
        )
        await self.relay.start()
