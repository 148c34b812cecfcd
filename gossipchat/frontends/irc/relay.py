"""
Deliver new chat messages to the clients that should see them.

A message from a local IRC client takes the same path as any other: it is written to
disk, and the node then reports it here. The relay remembers which command each local
message came from, so that the echo becomes part of that command's response.
"""

from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime

from gossipchat.frontends.irc.client import IrcClient, Response
from gossipchat.frontends.irc.directory import UserDirectory
from gossipchat.frontends.irc.presence import PresenceRelay
from gossipchat.frontends.irc.private_rooms import PrivateRoomRelay
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.frontends.irc.rendering import (
    TEXT_KINDS,
    RenderedMessage,
    render_message,
    source_and_tags,
)
from gossipchat.node.api import (
    ChatMessage,
    EntryId,
    casefold_name,
    escape_spaces,
    parse_mode_entry,
    parse_target,
)
from gossipchat.types import BoundedDict

MAX_EXPECTED_MESSAGES = 10_000
"""Maximum number of local messages that are on disk but not yet delivered."""


class InFlightMessages:
    """Track the commands whose messages have been submitted but not yet delivered."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._in_flight: set[Response] = set()
        self._waiters: dict[Deferred[None], set[Response]] = {}

    def add(self, response: Response) -> None:
        """Record that a command has submitted a message to the node."""
        self._in_flight.add(response)

    def remove(self, response: Response) -> None:
        """Record that a command's message has been delivered or rejected."""
        self._in_flight.discard(response)
        for waiter, remaining in list(self._waiters.items()):
            remaining.discard(response)
            if not remaining:
                del self._waiters[waiter]
                self._clock.callLater(0, waiter.callback, None)

    def wait(self) -> Deferred[None]:
        """Wait for the messages that are in flight now, but not for later ones."""
        if not self._in_flight:
            return succeed(None)
        waiter: Deferred[None] = Deferred()
        self._waiters[waiter] = set(self._in_flight)
        return waiter


class MessageRelay:
    """Send each new chat message to the clients in its room or conversation."""

    def __init__(
        self,
        directory: UserDirectory,
        presence: PresenceRelay,
        private_rooms: PrivateRoomRelay,
        clock: IReactorTime,
    ) -> None:
        self._directory = directory
        self._node = directory.node
        self._presence = presence
        self._private_rooms = private_rooms
        self._clock = clock
        self.in_flight = InFlightMessages(clock)
        self._origins: BoundedDict[EntryId, Response] = BoundedDict(
            MAX_EXPECTED_MESSAGES
        )

    def expect(self, message_id: EntryId, response: Response) -> None:
        """
        Link a message that has been written to disk to the command that sent it.

        After delivering the message, the relay calls ``Response.release`` and
        ``IrcClient.finish_write`` on behalf of the command.
        """
        self._origins.put(message_id, response)

    def expects(self, message_id: EntryId) -> bool:
        """Return whether a command is waiting for a message to be delivered."""
        return message_id in self._origins

    def kicks_local_user(self, message: ChatMessage) -> bool:
        """Return whether a message removes a local IRC user from a public room."""
        room = str(message.room)
        if message.kind != "kick" or not room.startswith("#"):
            return False
        _, kicked_id, _ = parse_target(message.text)
        local = (
            None if kicked_id is None else self._directory.local_users.get(kicked_id)
        )
        return local is not None and room in local.rooms

    def handle_message(self, message: ChatMessage) -> None:
        """Deliver a new message from any node or frontend."""
        origin = self._origins.pop(message.id, None)
        try:
            if message.room is not None and not message.redacted:
                self._route(message, message.room, origin)
        finally:
            if origin is not None:
                self.in_flight.remove(origin)
                origin.client.finish_write()
                origin.release()

    def _route(self, message: ChatMessage, room: str, origin: Response | None) -> None:
        if room.startswith("@"):
            self._deliver_direct(message, origin)
        elif room.startswith("&") and message.kind in ("kick", "invite"):
            kick = message if message.kind == "kick" else None
            self._clock.callLater(0, self._private_rooms.sync, room, kick)
        elif message.kind == "kick":
            self._deliver_kick(message, room, origin)
        elif message.kind == "invite":
            self._deliver_invite(message, room)
        elif self._directory.subscribers(room):
            self._deliver_to_room(message, room, origin)

    def _deliver_to_room(
        self, message: ChatMessage, room: str, origin: Response | None
    ) -> None:
        if message.kind == "topic" and not self._directory.accept_topic(message):
            return
        if message.kind == "mode" and origin is None:
            message = replace(message, text=self._effective_modes(message, room))
        rendered = render_message(self._directory, message, room)
        if rendered is None:
            return

        if room.startswith("&"):
            self._private_rooms.rejoin_author(message)
        elif message.id.author != self._node.key and message.kind in TEXT_KINDS:
            self._presence.send_provisional_join(message, rendered.replies[0].source)
        clients = self._directory.room_clients(room)
        always_echo = message.kind in ("topic", "mode")
        _deliver(message, rendered, clients, origin, always_echo=always_echo)

    def _effective_modes(self, message: ChatMessage, room: str) -> str:
        """
        Return the changes in a ``mode`` message that have not been overridden.

        Clients apply mode changes in the order in which they receive them. After a
        partition, a change can arrive after the newer change that overrides it.

        The targets of ``o`` and ``v`` changes are replaced with their current nicks.
        """
        rules = self._node.rules(room)
        changes = []
        for change in parse_mode_entry(message.text):
            if rules.is_overruled(change, message.id):
                continue
            if change.mode == "o" and room.startswith("&"):
                # ``PrivateRoomRelay`` reports this along with the membership changes.
                continue
            if change.mode in "ov":
                _, target_id, _ = parse_target(escape_spaces(change.value))
                target = target_id and self._directory.room_user(room, target_id)
                if target:
                    changes.append(change._replace(value=target.nick))
            else:
                changes.append(change)
        return " ".join(map(str, changes))

    def _deliver_direct(self, message: ChatMessage, origin: Response | None) -> None:
        directory = self._directory
        local_key = self._node.key
        is_outgoing = message.id.author == local_key
        recipient_key = message.peer if is_outgoing and message.peer else local_key
        _, recipient = directory.identify(recipient_key, message.to)
        target = recipient.nick if recipient else message.to
        rendered = render_message(directory, message, target)
        if rendered is None:
            return

        if is_outgoing:
            _, author = directory.identify(local_key, message.nick)
            if (sender := directory.local_user(author)) is not None:
                _deliver(message, rendered, list(sender.clients), origin)
        if recipient_key != local_key:
            return
        is_to_node = casefold_name(message.to) == casefold_name(self._node.name)
        if recipient is None and is_to_node:
            # A message that is addressed to a node goes to the node's owner.
            recipient = directory.find_user(self._node.nick)
        if (receiver := directory.local_user(recipient)) is not None:
            # The nick may have changed hands while the message waited to be relayed.
            clients = [
                client
                for client in receiver.clients
                if client.direct_history_start_ms <= message.arrived_ms
            ]
            _deliver(message, rendered, clients, origin=None)

    def _deliver_kick(
        self, message: ChatMessage, room: str, origin: Response | None
    ) -> None:
        directory = self._directory
        nick, kicked_id, reason = parse_target(message.text)
        if kicked_id is None or not directory.is_member(room, kicked_id):
            return
        kicked = directory.users.get(kicked_id)
        if kicked is not None and message.wall_ms < kicked.since_ms:
            # The kick is from an earlier session, so the user's node ignores it too.
            return

        source, tags = source_and_tags(directory, message)
        params = [room, kicked.nick if kicked else nick, reason or message.nick]
        rendered = RenderedMessage((Reply(source, "KICK", params, tags),))
        clients = directory.room_clients(room)
        local = directory.local_users.get(kicked_id)
        if origin is None and local is not None and room in local.rooms:
            # However far behind they are, clients must learn that they have left.
            local.send(rendered.replies[0])
            clients = [client for client in clients if client.user is not local]
        _deliver(message, rendered, clients, origin, always_echo=True)
        self._presence.handle_kicked(kicked_id, room)

    def _deliver_invite(self, message: ChatMessage, room: str) -> None:
        directory = self._directory
        nick, invitee_id, _ = parse_target(message.text)
        source, tags = source_and_tags(directory, message)
        reply = Reply(source, "INVITE", [nick, room], tags)

        invitee = None if invitee_id is None else directory.local_users.get(invitee_id)
        if invitee is not None:
            for client in list(invitee.clients):
                client.relay(reply, message.id.author)

        _, author = directory.identify(message.id.author, message.nick)
        inviter = directory.local_user(author)
        for client in directory.room_clients(room):
            is_bystander = client.user not in (invitee, inviter)
            if is_bystander and "invite-notify" in client.capabilities:
                client.relay(reply, message.id.author)


def _deliver(
    message: ChatMessage,
    rendered: RenderedMessage,
    clients: list[IrcClient],
    origin: Response | None,
    *,
    always_echo: bool = False,
) -> None:
    """
    Send a message to clients.

    Args:
        message: The message.
        rendered: The message's lines.
        clients: The recipients, which may include the client that sent the message.
        origin: The response to the command that sent the message, if there is one.
        always_echo: Whether the sender gets the message even without ``echo-message``.
    """
    # A batch is written in one piece, so all clients can share its reference, and the
    # lines have to be encoded only once for each set of capabilities.
    multiline_id = f"m{message.n}"
    encodings: dict[frozenset[str], bytes] = {}
    for client in clients:
        capabilities = client.capabilities
        if origin is None or client is not origin.client:
            if capabilities not in encodings:
                replies = rendered.replies_for(client, multiline_id)
                lines = [reply.encode(capabilities) for reply in replies]
                encodings[capabilities] = b"".join(lines)
            if encodings[capabilities]:
                client.relay_lines(encodings[capabilities], message.id.author)
        elif always_echo or "echo-message" in capabilities:
            for reply in rendered.replies_for(client, multiline_id):
                origin.add(reply)
