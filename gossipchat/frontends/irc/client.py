"""
The state of a connected IRC client, and the ways of sending lines to it.

An ``IrcClient`` is one connection. Once it has registered, it belongs to a
``LocalUser``, which it shares with any other clients that are signed in as the same
person. A ``Response`` collects the replies to one of the client's commands.

See ``dispatcher`` for how the client's own lines are processed.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from gossipchat.api.pacing import Pacer
from gossipchat.chat.model.conversation import (
    Conversation,
    PrivateRoom,
    Room,
)
from gossipchat.chat.model.room_view import PrivateRoomView
from gossipchat.frontends.admission import Slot
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.frontends.irc.send_queue import LineWriter, OutputTotals, SendQueue
from gossipchat.frontends.irc.users import User
from gossipchat.identity.person import PersonId
from gossipchat.node.async_utils import Unsubscribe
from gossipchat.node.messaging.person_view import PersonView
from gossipchat.node.people.accounts import Login
from gossipchat.node.people.directory import OnlineSession
from gossipchat.types import BoundedDict

MAX_BUFFERED_REPLIES = 64
"""Number of replies above which a labeled response is sent before it is complete."""

MAX_ANNOUNCED_NICKS = 64
"""Number of notices about moved nicks that are remembered, to avoid repeating them."""

SKIP_NOTICE = (
    "Some messages and membership changes were skipped, because your connection could"
    " not keep up. Run `gossipchat history` to see the messages."
)

MAX_REASON_CHARACTERS = 150
"""Maximum length of the reason that other users see for a PART or QUIT."""


class ClientTransport(LineWriter, Protocol):
    """The connection to a client, which may use plain TCP or TLS."""

    slot: Slot
    """The connection's place among the anonymous or the authenticated connections."""

    @property
    def is_secure(self) -> bool:
        """Whether the connection is safe for passwords: it uses TLS or is local."""

    def pause_reading(self) -> None:
        """Stop reading from the client."""

    def resume_reading(self) -> None:
        """Resume reading from the client."""

    def close(self) -> None:
        """Close the connection after flushing the buffered output."""


class IrcClient:
    """
    One client connection, registered or not.

    Args:
        transport: The connection to the client.
        server_name: The source of the lines that the server itself sends.
        clock: The reactor.
        pacer: The frontend's pacer.
        totals: The size of the output that is queued for all clients.
        on_closed: Called once, with the quit reason, when the client is closed.
    """

    def __init__(
        self,
        transport: ClientTransport,
        server_name: str,
        clock: IReactorTime,
        pacer: Pacer,
        totals: OutputTotals,
        on_closed: Callable[[str], None],
    ) -> None:
        self.transport = transport
        self.server_name = server_name
        self._clock = clock
        self._on_closed = on_closed
        self.send_queue = SendQueue(transport, pacer, totals, self._encode_skip_notice)
        self.is_closed = False

        self.capabilities: frozenset[str] = frozenset()
        self.cap_version = 301
        self.is_negotiating = False
        """Whether registration is suspended until the client sends ``CAP END``."""

        self.user: LocalUser | None = None
        """The user that the client is registered as, or None before registration."""
        self.requested_nick = ""
        """The nick that the client requested during registration."""
        self.username = ""
        self.device = ""
        """The ``phone`` in ``USER anna@phone``. Each device gets its own replay."""
        self.real_name = ""
        self.password: str | None = None
        """The argument of PASS, until it has been checked."""
        self.knows_guest_password = False
        self.login: Login | None = None
        """The credentials that the client has presented, if any."""
        self.close_session: Unsubscribe = lambda: None
        """Detaches the client from its session in the node's accounts."""
        self.sasl_buffer: str | None = None
        """The SASL response so far, or None if no authentication is in progress."""

        self.multiline: MultilineBatch | None = None
        """The multiline message that the client is in the middle of sending."""
        self.monitored_nicks: dict[str, str] = {}
        """The MONITOR list, mapping each casefolded nick to the client's spelling."""
        self.announced_nicks = BoundedDict[Hashable, None](MAX_ANNOUNCED_NICKS)
        """The notices from ``moved_nicks`` that the client has been sent."""

        self.last_active_news = 0
        """The node's latest news number when the client last sent a line."""
        self.is_unresponsive = False
        """Whether the client was disconnected for not reading or not responding. If so,
        it may have missed the messages after ``last_active_news``."""

        self.current_response: Response | None = None
        """The response to the command whose handler is running right now."""
        self.pending_writes = 0
        """The number of the client's messages that have not been delivered yet."""
        self.is_rate_limited = False
        """Whether a message is waiting to be retried. No other may overtake it."""
        self._writes_finished: Deferred[None] | None = None

        self._batch_count = 0
        self._open_batch_type = ""
        self._open_batch_id = ""
        self._open_batch_sender: Hashable = None

    @property
    def nick(self) -> str:
        """The nick that numerics are addressed to, or ``*`` if there is none yet."""
        if self.user is not None:
            return self.user.profile.nick
        return self.requested_nick or "*"

    # --- Sending ----------------------------------------------------------------------

    def numeric(self, number: str, *params: str) -> Reply:
        """Build a numeric reply addressed to this client."""
        return Reply(self.server_name, number, [self.nick, *params])

    def send(self, reply: Reply) -> None:
        """Send a line, as part of the current command's response if there is one."""
        if self.current_response is not None:
            self.current_response.add(reply)
        else:
            self.send_now(reply)

    def send_now(self, reply: Reply) -> None:
        """Send a line immediately, without adding it to a labeled response."""
        self._close_batch()
        self._write(reply)

    def relay(
        self, reply: Reply, sender: Hashable, batch_type: str | None = None
    ) -> None:
        """
        Send a line about another user, unless the client is too far behind.

        Args:
            reply: The line.
            sender: The line's origin, normally identified by a node's key.
            batch_type: ``netsplit`` or ``netjoin``. Consecutive lines of the same type
                share a batch, which stays open until the next reactor turn.
        """
        if self.current_response is not None:
            self.current_response.add(reply)
        elif batch_type is None or "batch" not in self.capabilities:
            self.relay_lines(reply.encode(self.capabilities), sender)
        elif self.send_queue.admit(sender):
            if batch_type != self._open_batch_type:
                self._open_batch(batch_type, sender)
            self._write(reply.with_tags(batch=self._open_batch_id), sender)

    def relay_lines(self, data: bytes, sender: Hashable) -> None:
        """
        Send another user's encoded lines, or drop them all if the send queue is full.
        """
        if self.send_queue.admit(sender):
            self._close_batch()
            self.send_queue.put(data, sender)

    def new_batch_id(self) -> str:
        """Return a batch reference that has not been used on this connection."""
        self._batch_count += 1
        return f"b{self._batch_count}"

    def _open_batch(self, batch_type: str, sender: Hashable) -> None:
        self._close_batch()
        self._open_batch_type = batch_type
        self._open_batch_id = self.new_batch_id()
        self._open_batch_sender = sender
        params = [f"+{self._open_batch_id}", batch_type, "*.net", "*.split"]
        self._write(Reply(self.server_name, "BATCH", params), sender)
        self._clock.callLater(0, self._close_batch)

    def _close_batch(self) -> None:
        if self._open_batch_type:
            self._open_batch_type = ""
            reply = Reply(self.server_name, "BATCH", [f"-{self._open_batch_id}"])
            self._write(reply, self._open_batch_sender)

    def _write(self, reply: Reply, sender: Hashable = None) -> None:
        self.send_queue.put(reply.encode(self.capabilities), sender)
        if self.send_queue.is_overflowing:
            self.stop_sending()
            self.disconnect("SendQ exceeded")

    def _encode_skip_notice(self) -> bytes:
        notice = Reply(self.server_name, "NOTICE", [self.nick, SKIP_NOTICE])
        return notice.encode(self.capabilities)

    # --- Tracking the client's own messages -------------------------------------------

    def start_write(self) -> None:
        """Record that one of the client's messages has been submitted to the node."""
        self.pending_writes += 1

    def finish_write(self) -> None:
        """Record that one of the client's messages has been delivered or rejected."""
        self.pending_writes -= 1
        if self.pending_writes == 0 and self._writes_finished is not None:
            self._clock.callLater(0, self._writes_finished.callback, None)
            self._writes_finished = None

    async def wait_for_writes(self) -> None:
        """Wait until every message from this client has been delivered or rejected."""
        while self.pending_writes:
            if self._writes_finished is None:
                self._writes_finished = Deferred()
            await self._writes_finished

    # --- Closing ----------------------------------------------------------------------

    def disconnect(self, error: str, quit_reason: str | None = None) -> None:
        """
        Send an ERROR line and close the connection.

        Args:
            error: The text of the ERROR line.
            quit_reason: The reason that other users see. Defaults to the error.
        """
        if self.is_closed:
            return
        self.send_queue.put(Reply("", "ERROR", [error]).encode(frozenset()))
        self.stop_sending(flush=True)
        self.mark_closed(error if quit_reason is None else quit_reason)
        self.transport.close()

    def sign_out(self) -> None:
        """Disconnect a client that has lost its access, dropping any queued output."""
        if self.is_closed:
            return
        self.stop_sending()
        error = Reply("", "ERROR", ["This session has been signed out"])
        self.transport.send_lines(error.encode(frozenset()))
        self.disconnect("Signed out")

    def stop_sending(self, *, flush: bool = False) -> None:
        """Close the send queue. Unsent chat messages are replayed on reconnection."""
        if self.send_queue.has_relayed_lines:
            self.is_unresponsive = True
        self.send_queue.close(flush=flush)

    def mark_closed(self, quit_reason: str) -> None:
        """Stop serving the client, because its connection is closed or closing."""
        if not self.is_closed:
            self.is_closed = True
            self.close_session()
            self._on_closed(quit_reason)


class Response:
    """
    The replies to one command (IRCv3 labeled-response).

    If the command has no label, each reply is sent immediately. Otherwise the replies
    are buffered until the response is complete, and then sent under the label: as a
    single line, as a batch, or as an ACK if there are none. A long response is sent as
    a batch while it is still being produced.

    Completion is reference-counted. The count starts at one, ``hold`` increments it,
    and ``release`` decrements it. The response is complete when it reaches zero.

    Args:
        client: The recipient.
        label: The command's label, if it has one.
        is_requested: False if the command came from another client of the same user.
            The command then does not wait for this client to read, so replies may be
            dropped if this client falls behind.
    """

    def __init__(
        self, client: IrcClient, label: str | None = None, *, is_requested: bool = True
    ) -> None:
        self.client = client
        self.is_requested = is_requested
        self._batch_id: str | None = None
        """The reference of the labeled batch, once it has been opened."""
        self._label = label if "labeled-response" in client.capabilities else None
        self._replies: list[Reply] = []
        self._holds = 1

    def add(self, reply: Reply) -> None:
        """Add a reply. If the response is already complete, send it without a label."""
        if not self.is_requested:
            self.client.relay(reply, sender=self.client.user)
        elif self._label is None or self._holds == 0:
            self.client.send_now(reply)
        else:
            self._replies.append(reply)
            if self._batch_id or len(self._replies) > MAX_BUFFERED_REPLIES:
                self._send_in_batch(self._label)

    def open_batch(self, opening: Reply) -> None:
        """Add a line that opens a batch, which will contain the entire response."""
        if self._label is None:
            self.add(opening)
        else:
            self.client.send_now(opening.with_tags(label=self._label))
            self._label = None

    def hold(self) -> None:
        """Keep the response open until a matching call to ``release``."""
        self._holds += 1

    def release(self) -> None:
        """Undo one ``hold``, and send the buffered replies if no holds remain."""
        self._holds -= 1
        if self._holds > 0 or self._label is None:
            return
        server_name = self.client.server_name
        needs_batch = len(self._replies) > 1 and not _is_one_batch(self._replies)
        if self._batch_id or needs_batch:
            self._send_in_batch(self._label)
            self.client.send_now(Reply(server_name, "BATCH", [f"-{self._batch_id}"]))
            return
        first, *rest = self._replies or [Reply(server_name, "ACK", [])]
        self.client.send_now(first.with_tags(label=self._label))
        for reply in rest:
            self.client.send_now(reply)

    def _send_in_batch(self, label: str) -> None:
        """Send the buffered replies in the labeled batch, opening it if necessary."""
        client = self.client
        if self._batch_id is None:
            self._batch_id = client.new_batch_id()
            params = [f"+{self._batch_id}", "labeled-response"]
            client.send_now(
                Reply(client.server_name, "BATCH", params, {"label": label})
            )
        replies = self._replies
        self._replies = []
        for reply in replies:
            # Lines in a nested batch keep the reference to their own batch.
            is_nested = "batch" in reply.tags
            client.send_now(
                reply if is_nested else reply.with_tags(batch=self._batch_id)
            )


@dataclass(kw_only=True)
class MultilineBatch:
    """A ``draft/multiline`` message that a client has started but not finished."""

    batch_id: str
    target: str
    tags: dict[str, str]
    response: Response
    """The response to the opening BATCH, whose label applies to the whole message."""
    command: str = ""
    """PRIVMSG or NOTICE, once the first line has arrived."""
    text: str = ""
    text_bytes: int = 0
    line_count: int = 0
    concat_offsets: list[int] = field(default_factory=list)
    """The positions in the text at which two lines were joined without a line break.
    They are stored with the message, so that recipients get the original lines."""


class LocalUser:
    """
    A person who is connected to this node with one or more IRC clients.

    Args:
        view: The person's access to the chat.
        session: The presence that the person's IRC clients share.
        profile: The person at the time of connecting.
        now: The current time in seconds.
    """

    def __init__(
        self, view: PersonView, session: OnlineSession, profile: User, now: float
    ) -> None:
        self.id = view.id
        self.view = view
        self.session = session
        self.profile = profile
        """The person as clients last saw them. ``PresenceRelay`` updates this."""
        self.clients: list[IrcClient] = []
        self.rooms: dict[Room, None] = {}
        """The rooms that the user has joined over IRC, as an ordered set."""
        self.modes: set[str] = set()
        self.last_message_at = now
        self.stop_following: Unsubscribe = lambda: None
        """Ends the subscription to the person's list of conversations."""
        self.moving_markers: list[Conversation] = []
        """The conversations whose read marker a MARKREAD command is moving right now.
        That command reports the new marker itself."""

        self.private_views: dict[PrivateRoom, PrivateRoomView] = {}
        """The state of each joined private room, as last reported to the clients."""
        self.member_sources: dict[PersonId, str] = {}
        """The ``nick!user@host`` by which the clients know those rooms' members."""
        self.announced_invites: set[PrivateRoom] = set()
        """The private rooms for which the clients have been sent an INVITE."""
        self.quit_members: set[PersonId] = set()
        """The members of private rooms for whom the clients have been sent a QUIT."""

    def private_room(self, room: PrivateRoom) -> PrivateRoomView | None:
        """Describe a private room, or return None if the user is not a member."""
        view = self.view.private_room(room) if self.view.can_read(room) else None
        return view if view is not None and view.members else None

    def set_mode(self, letter: str, *, enabled: bool) -> None:
        """Set or clear a user mode, and publish the change to the other nodes."""
        if enabled:
            self.modes.add(letter)
        else:
            self.modes.discard(letter)
        self.session.set_modes("".join(sorted(self.modes)))

    def send(self, reply: Reply, capability: str | None = None) -> None:
        """Send a line to the user's clients, or only to those with a capability."""
        for client in list(self.clients):
            if capability is None or capability in client.capabilities:
                client.send(reply)

    def relay(self, reply: Reply, sender: Hashable) -> None:
        """Send a line about another user to the clients that are not too far behind."""
        for client in list(self.clients):
            client.relay(reply, sender)


def _is_one_batch(replies: list[Reply]) -> bool:
    """Return whether the first reply opens a batch that the last reply closes."""
    first = replies[0]
    last = replies[-1]
    if first.command != "BATCH" or last.command != "BATCH":
        return False
    return first.params[0][1:] == last.params[0][1:]
