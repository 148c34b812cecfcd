"""
Deliver new chat messages to the clients that should see them.

A message from a local IRC client takes the same path as any other: it is written to
disk, and the node then reports it here. The relay remembers which command each local
message came from, so that the echo becomes part of that command's response.

The relay sees everyone's messages, so that each one is rendered only once. Every
recipient is checked against their own ``PersonView``.
"""

from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime

from gossipchat.chat.model.bodies import (
    WRITTEN_KINDS,
    Edit,
    Invitation,
    Kick,
    ModeChange,
    ModeChanges,
    Pin,
    Reaction,
    TagsOnly,
    Topic,
    Written,
)
from gossipchat.chat.model.conversation import (
    DirectConversation,
    PrivateRoom,
    PublicRoom,
    Room,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.rules import RoomRules
from gossipchat.frontends.irc.client import IrcClient, LocalUser, Response
from gossipchat.frontends.irc.directory import UserDirectory
from gossipchat.frontends.irc.moved_nicks import announce_if_moved
from gossipchat.frontends.irc.presence import PresenceRelay
from gossipchat.frontends.irc.private_rooms import PrivateRoomRelay
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.frontends.irc.rendering import (
    RenderedMessage,
    render_message,
    source_and_tags,
)
from gossipchat.identity.person import PersonId
from gossipchat.types import BoundedDict, EntryId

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
        room = message.conversation
        if not isinstance(message.body, Kick) or not isinstance(room, PublicRoom):
            return False
        local = self._directory.local_users.get(message.body.person)
        return local is not None and room in local.rooms

    def handle_message(self, message: ChatMessage) -> None:
        """Deliver a new message from any node or frontend."""
        origin = self._origins.pop(message.id, None)
        try:
            if not message.redacted:
                self._route(message, origin)
        finally:
            if origin is not None:
                self.in_flight.remove(origin)
                origin.client.finish_write()
                origin.release()

    def handle_discarded(self, message: ChatMessage) -> None:
        """Retract a message that the removal of its sender's device has discarded."""
        self._directory.forget_topic(message)
        self._route(message, origin=None)

    def _route(self, message: ChatMessage, origin: Response | None) -> None:
        match message.conversation, message.body:
            case DirectConversation() as conversation, _:
                self._deliver_direct(message, conversation, origin)
            case PrivateRoom() as room, Kick():
                self._clock.callLater(0, self._private_rooms.sync, room, message)
            case PrivateRoom() as room, Invitation():
                self._clock.callLater(0, self._private_rooms.sync, room)
            case PublicRoom() as room, Kick(person=kicked):
                self._deliver_kick(message, room, kicked, origin)
            case PublicRoom() as room, Invitation(person=invitee):
                self._deliver_invite(message, room, invitee)
            case PublicRoom() | PrivateRoom() as room, _:
                self._deliver_to_room(message, room, origin)

    def _deliver_to_room(
        self, message: ChatMessage, room: Room, origin: Response | None
    ) -> None:
        directory = self._directory
        body = message.body
        if isinstance(body, Topic) and not directory.accept_topic(message):
            return
        users = [user for user in directory.subscribers(room) if is_for(user, message)]
        if not users:
            return
        if message.parent is not None:
            # All recipients get the same lines, so each must be allowed the quote.
            for user in users:
                message = user.view.limit_quote(message)
        if isinstance(body, ModeChanges) and origin is None:
            rules = users[0].view.rules(room)
            current = self._changes_to_announce(body, message.id, room, rules)
            message = replace(message, body=current)
        rendered = render_message(directory, message)
        if rendered is None:
            return

        if isinstance(room, PrivateRoom):
            self._private_rooms.rejoin_sender(message, users)
        elif (
            self._node.people.table.node_of(message.id.author) != self._node.member.key
            and message.kind in WRITTEN_KINDS
        ):
            self._presence.send_provisional_join(message, room)
        clients = [client for user in users for client in user.clients]
        announce_if_moved(
            self._node.people.table.get(message.sender), clients, room.name
        )
        always_echo = isinstance(body, Topic | ModeChanges)
        _deliver(message, rendered, clients, origin, always_echo=always_echo)

    def _changes_to_announce(
        self, body: ModeChanges, id: EntryId, room: Room, rules: RoomRules
    ) -> ModeChanges:
        """
        Return the mode changes to send to clients, omitting any that are superseded.
        """
        # Clients apply changes in the order of receipt. After a partition, a change can
        # arrive after the newer change that overrides it.
        changes = tuple(
            change
            for change in body.changes
            if not rules.is_overruled(change, id)
            and self._concerns_clients(change, room)
        )
        return ModeChanges(changes=changes)

    def _concerns_clients(self, change: ModeChange, room: Room) -> bool:
        """Return whether this relay should announce a mode change to clients."""
        if isinstance(room, PrivateRoom):
            # ``PrivateRoomRelay`` reports operators along with the membership changes.
            return change.mode != "o"
        if change.mode in "ov" and change.person is not None:
            # ``PresenceRelay`` reports the rank when its holder joins.
            return self._directory.is_member(room, change.person)
        return True

    def _deliver_direct(
        self,
        message: ChatMessage,
        conversation: DirectConversation,
        origin: Response | None,
    ) -> None:
        local_users = self._directory.local_users
        sender = local_users.get(message.sender)
        recipient = local_users.get(conversation.other(message.sender))
        if sender is None and recipient is None:
            return
        rendered = render_message(self._directory, message)
        if rendered is None:
            return
        if sender is recipient:
            # The client that writes a note to self gets both the echo and the message.
            _deliver(message, rendered, [origin.client] if origin else [], origin)
        elif sender is not None and is_for(sender, message):
            _deliver(message, rendered, list(sender.clients), origin)
        if recipient is not None and is_for(recipient, message):
            _deliver(message, rendered, list(recipient.clients), origin=None)

    def _deliver_kick(
        self,
        message: ChatMessage,
        room: PublicRoom,
        kicked: PersonId,
        origin: Response | None,
    ) -> None:
        directory = self._directory
        if not directory.is_member(room, kicked):
            return
        if message.order_key < directory.users[kicked].since_order_key:
            # The kick is from an earlier session, so the user's node ignores it too.
            return
        rendered = render_message(directory, message)
        if rendered is None:
            return

        clients = directory.room_clients(room)
        local = directory.local_users.get(kicked)
        if origin is None and local is not None and room in local.rooms:
            # However far behind they are, clients must learn that they have left.
            local.send(rendered.replies[0])
            clients = [client for client in clients if client.user is not local]
        _deliver(message, rendered, clients, origin, always_echo=True)
        self._presence.handle_kicked(kicked, room)

    def _deliver_invite(
        self, message: ChatMessage, room: PublicRoom, invitee: PersonId
    ) -> None:
        directory = self._directory
        source, tags = source_and_tags(directory, message)
        reply = Reply(source, "INVITE", [directory.nick_of(invitee), room.name], tags)

        local = directory.local_users.get(invitee)
        if local is not None and not local.view.is_person_muted(message.sender):
            local.relay(reply, message.id.author)
        for user in directory.subscribers(room):
            if user.id in (invitee, message.sender):
                continue
            for client in list(user.clients):
                if "invite-notify" in client.capabilities:
                    client.relay(reply, message.id.author)


def is_for(user: LocalUser, message: ChatMessage) -> bool:
    """
    Return whether a user may read a message, and has not muted its sender.

    Changes to a room are delivered even from a muted person, because clients would
    otherwise show an outdated topic, mode or message.
    """
    if not user.view.can_see(message):
        return False
    if not user.view.is_person_muted(message.sender):
        return True
    return not isinstance(message.body, Written | Edit | Reaction | Pin | TagsOnly)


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
    # lines have to be encoded only once for each set of capabilities. A link to a
    # file is the exception, because it is one person's credential.
    multiline_id = f"m{message.n}"
    encodings: dict[frozenset[str], bytes] = {}
    for client in clients:
        capabilities = client.capabilities
        if origin is None or client is not origin.client:
            if capabilities not in encodings or rendered.personalize is not None:
                replies = rendered.replies_for(client, multiline_id)
                lines = [reply.encode(capabilities) for reply in replies]
                encodings[capabilities] = b"".join(lines)
            if encodings[capabilities]:
                client.relay_lines(encodings[capabilities], message.id.author)
        elif always_echo or "echo-message" in capabilities:
            for reply in rendered.replies_for(client, multiline_id):
                origin.add(reply)
