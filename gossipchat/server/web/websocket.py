"""
Carry the client API (docs/reference/api.md) over the web UI's WebSocket.

Each text message is one request, response or event.

The browser's first message is a ``SignIn``, with the secret of a one-time link, the
token of an earlier session, or both. A link is exchanged for a token, which the browser
keeps in its local storage. A cookie would not be safe, because browsers send a host's
cookies to all of its ports, where other users' programs may be listening.

Links have 88 random bits, tokens have 128, and a connection gets one try, so guessing
is hopeless. Wrong tokens therefore never delay the right one, as a rate limit would.
"""

from __future__ import annotations

from collections import Counter
from enum import StrEnum
from functools import partial
from typing import Any

from msgspec import Struct, json
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import connectionDone
from wsproto import WSConnection
from wsproto.events import BytesMessage, CloseConnection, Event, Ping, TextMessage
from wsproto.frame_protocol import CloseReason

from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import PersonId
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.services.people.accounts import Login, SessionKind
from gossipchat.cluster.member.async_utils import Unsubscribe
from gossipchat.server.api.chat_api import ChatConnection
from gossipchat.server.api.connection import MAX_REQUEST_BYTES, ApiConnection
from gossipchat.server.api.message_streams import MessageTotals
from gossipchat.server.api.turns import PacedInput, Pacer
from gossipchat.server.api.uploads import UploadRegistry
from gossipchat.server.preauth_limits import Slot

MAX_ANONYMOUS_BYTES = 4096
"""Maximum number of bytes that a browser can send before it has signed in."""

MAX_INCOMPLETE_BYTES = 2 * MAX_REQUEST_BYTES
"""Maximum number of bytes that a browser can send without completing a message."""

MAX_TABS_PER_ACCOUNT = 12
MAX_TABS_OF_ALL_ACCOUNTS = 48
"""Maximum number of tabs of everyone but the owner. It is below the port's limit, so
that accounts cannot lock the owner out. A server has no owner to protect."""


class SignIn(Struct, frozen=True, forbid_unknown_fields=True):
    """The first message from a browser."""

    link: str | None = None
    """The secret in the fragment of the URL that was opened."""
    token: str | None = None
    """The token that the browser has stored."""


class Refusal(StrEnum):
    """Why a browser is not served. The web UI has an explanation for each reason."""

    SIGN_IN_REQUIRED = "sign_in_required"
    INVALID_LINK = "invalid_link"
    SIGNED_OUT = "signed_out"
    """The session has just been revoked."""
    REMOVED = "removed"
    """The session's person has been removed from the team."""
    TOO_MANY_TABS = "too_many_tabs"


class WebSocketContext:
    """
    The state that the WebSockets of all browser tabs share.

    Args:
        node: The local node.
        clock: The reactor.
    """

    def __init__(self, node: ChatNode, clock: IReactorTime) -> None:
        self.node = node
        self.totals = MessageTotals("web_streams")
        node.member.memory_sources.append(self.totals.usage)
        self.pacer = Pacer(clock)
        self.anonymous_pacer = Pacer(clock)
        self.tabs: Counter[PersonId] = Counter()
        self.uploads: UploadRegistry = {}

    def has_room_for(self, person: PersonId) -> bool:
        """Return whether a person may open another tab."""
        owner = self.node.people.owner
        is_full = self.tabs.total() - self.tabs[owner] >= MAX_TABS_OF_ALL_ACCOUNTS
        return person == owner or (
            self.tabs[person] < MAX_TABS_PER_ACCOUNT
            and (self.node.member.settings.server or not is_full)
        )


class ApiSocket:
    """
    The WebSocket of one browser tab.

    Once the user is authenticated, the socket is the transport of the ``ApiConnection``
    that handles their requests.

    Args:
        context: The state that is shared with the other sockets.
        transport: The underlying TCP or TLS transport.
        slot: The connection's slot, which also enforces the deadline for signing in.
        label: Describes the browser in the list of sessions.
        is_local: Whether the browser runs on the node's own computer.
        codec: The result of ``accept_websocket``.
    """

    def __init__(
        self,
        context: WebSocketContext,
        transport: Any,
        slot: Slot,
        *,
        label: str,
        is_local: bool,
        codec: WSConnection,
    ) -> None:
        self._context = context
        self._tcp = transport
        self._slot = slot
        self._label = label
        self._is_local = is_local
        self._codec = codec
        self._message = bytearray()
        self._input = PacedInput(transport, context.anonymous_pacer, self._parse_frames)
        self._api: ApiConnection | None = None
        self._has_tried_to_sign_in = False
        self._close_session: Unsubscribe | None = None
        self._received_bytes = 0
        self._incomplete_bytes = 0
        self.disconnecting = False
        """Whether the socket is closing, so that nothing more can be sent."""

    def receive_frames(self, data: bytes) -> None:
        """Handle bytes from the browser."""
        self._input.feed(data)

    def connection_lost(self) -> None:
        """Release the socket's buffered input and its API connection."""
        self.disconnecting = True
        self._input.discard()
        self._stop_api()

    def _parse_frames(self, data: bytes) -> None:
        """Handle some input, or abort the connection if it is too large."""
        if self.disconnecting:
            return
        self._received_bytes += len(data)
        self._incomplete_bytes += len(data)
        exceeds_anonymous_limit = (
            self._api is None and self._received_bytes > MAX_ANONYMOUS_BYTES
        )
        if exceeds_anonymous_limit or self._incomplete_bytes > MAX_INCOMPLETE_BYTES:
            self.abortConnection()
            return
        self._codec.receive_data(data)
        for event in self._codec.events():
            if not self.disconnecting:
                self._handle_event(event)

    def _handle_event(self, event: Event) -> None:
        match event:
            case TextMessage():
                self._message += event.data.encode()
                if event.message_finished:
                    self._finish_message()
            case Ping():
                self._tcp.write(self._codec.send(event.response()))
            case CloseConnection():  # wsproto also reports an invalid frame like this.
                self._close(event.code)
            case BytesMessage():  # The web UI never sends any.
                self.abortConnection()

    def _finish_message(self) -> None:
        """Handle a ``SignIn`` or an API request. Requests are ignored until sign-in."""
        message = bytes(self._message)
        self._message.clear()
        self._incomplete_bytes = 0
        if self._api is not None:
            line = message.replace(b"\n", b" ")
            self._api.dataReceived(line + b"\n")  # type: ignore[no-untyped-call]
        elif not self._has_tried_to_sign_in:
            self._has_tried_to_sign_in = True
            Deferred.fromCoroutine(self._sign_in(_parse_sign_in(message)))

    def _close(self, code: int) -> None:
        if self.disconnecting:
            return
        self.disconnecting = True
        self._tcp.unregisterProducer()
        self._tcp.write(self._codec.send(CloseConnection(code)))
        self._tcp.loseConnection()
        self._slot.abort_soon()

    # --- The transport of the ApiConnection -------------------------------------------

    def write(self, line: bytes) -> None:
        """Send one line of JSON as a text message."""
        if not self.disconnecting:
            message = TextMessage(line.decode().rstrip("\n"))
            self._tcp.write(self._codec.send(message))

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Register a producer in place of the HTTP channel, for backpressure."""
        self._tcp.unregisterProducer()
        self._tcp.registerProducer(producer, streaming)

    def unregisterProducer(self) -> None:
        """Unregister the current producer."""
        self._tcp.unregisterProducer()

    def pauseProducing(self) -> None:
        """Stop reading from the browser."""
        self._input.pause()

    def resumeProducing(self) -> None:
        """Resume reading from the browser."""
        self._input.resume()

    def loseConnection(self) -> None:
        """Close the connection after flushing the buffered output."""
        self._close(CloseReason.NORMAL_CLOSURE)

    def abortConnection(self) -> None:
        """Close the connection immediately."""
        self.disconnecting = True
        self._tcp.abortConnection()

    # --- Authentication ---------------------------------------------------------------

    async def _sign_in(self, sign_in: SignIn) -> None:
        accounts = self._context.node.accounts
        login = accounts.check_token(sign_in.token or "", SessionKind.BROWSER)
        if login and accounts.is_local(login.session) and not self._is_local:
            # A browser keeps a token for one origin, so this is a copy. Refusing it
            # here guards every request that is only for the node's own computer.
            login = None
        link = accounts.redeem_link(sign_in.link or "")
        # A browser that is already signed in as the link's person keeps its session.
        if link is not None and (login is None or login.person != link.person):
            # The link is used up, so a slow disk must not run out the sign-in deadline.
            self._slot.authenticate()
            token = await accounts.create_browser_token(
                link.person, self._label, creator=link.creator, is_local=self._is_local
            )
            self._send_json({"token": token})
            login = accounts.check_token(token, SessionKind.BROWSER)

        if self.disconnecting:
            return
        if login is not None:
            self._start_api(login)
        elif accounts.is_of_removed_person(sign_in.token or "") and not sign_in.link:
            self._refuse(Refusal.REMOVED)
        elif sign_in.link:
            self._refuse(Refusal.INVALID_LINK)
        else:
            self._refuse(Refusal.SIGN_IN_REQUIRED)

    def _start_api(self, login: Login) -> None:
        context = self._context
        if not context.has_room_for(login.person) or not self._slot.authenticate():
            self._refuse(Refusal.TOO_MANY_TABS)
            return
        sign_out = partial(self._sign_out, login.person)
        detach = context.node.accounts.open_session(login, on_end=sign_out)
        context.tabs[login.person] += 1

        def close_session() -> None:
            detach()
            # Subtracting a Counter, unlike decrementing, deletes a count that reaches
            # 0.
            context.tabs -= Counter([login.person])

        self._close_session = close_session
        self._input.pacer = context.pacer
        self._api = ChatConnection(
            context.node,
            wall_ms,
            context.pacer,
            context.totals,
            person=login.person,
            session=login.session,
            uploads=context.uploads,
        )
        self._api.makeConnection(self)  # type: ignore[no-untyped-call]

    def _stop_api(self) -> None:
        if self._api is not None:
            api = self._api
            self._api = None
            api.connectionLost(connectionDone)
        if self._close_session is not None:
            self._close_session()
            self._close_session = None

    def _sign_out(self, person: PersonId) -> None:
        is_removed = self._context.node.accounts.has_left_team(person)
        self._refuse(Refusal.REMOVED if is_removed else Refusal.SIGNED_OUT)
        # The connection can stay open for seconds if the browser does not read. Its
        # queued requests must not run in the meantime.
        self._stop_api()

    def _refuse(self, reason: Refusal) -> None:
        self._send_json({"refused": reason})
        self.loseConnection()

    def _send_json(self, message: object) -> None:
        self.write(json.encode(message))


def _parse_sign_in(message: bytes) -> SignIn:
    try:
        return json.decode(message, type=SignIn)
    except ValueError:
        return SignIn()
