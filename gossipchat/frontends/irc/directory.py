"""
The users and rooms of the cluster, as they have been reported to IRC clients.

``presence`` keeps the directory in sync with the node. Everything else uses it to look
up users and to find the clients that should receive a line.
"""

from collections import deque
from collections.abc import Iterator

from msgspec.structs import replace

from gossipchat.chat.model.conversation import (
    Conversation,
    PrivateRoom,
    PublicRoom,
    Room,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.presence_types import Presence
from gossipchat.frontends.irc.client import MAX_REASON_CHARACTERS, IrcClient, LocalUser
from gossipchat.frontends.irc.delivery import DeliveryPositions
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.frontends.irc.users import User, describe_user
from gossipchat.identity.handles import casefold_handle
from gossipchat.identity.person import PersonId
from gossipchat.memory import MIB, MemoryCap
from gossipchat.node.chat_node import ChatNode
from gossipchat.types import EntryId

MAX_WHOWAS_ENTRIES = 1_000

MAX_DIRECTORY_BYTES = 8 * MIB
"""Maximum size of the indexes of other nodes' users, which is enough for 7,000 users in
three rooms each. A user who does not fit is shown as offline."""

USER_BYTES = 500
MEMBERSHIP_BYTES = 200


class UserDirectory:
    """
    An index of the online users, their rooms and their local IRC clients.

    A room's *members* are its users on all nodes. Its *subscribers* are the local users
    who have joined it over IRC, and who therefore receive its lines.

    Args:
        node: The local node.
        server_name: The source of the lines that the server itself sends.
        delivery: Updated whenever a client stops receiving a room's messages.
    """

    def __init__(
        self, node: ChatNode, server_name: str, delivery: DeliveryPositions
    ) -> None:
        self.node = node
        self.people = node.people
        self.server_name = server_name
        self.delivery = delivery

        self.users: dict[PersonId, User] = {}
        """The online users on all nodes."""
        self.memory = MemoryCap[PersonId]("irc_directory", MAX_DIRECTORY_BYTES)
        self.peak_user_count = 0
        self.departed: deque[User] = deque(maxlen=MAX_WHOWAS_ENTRIES)
        """The users who have quit most recently, for WHOWAS."""
        self.members: dict[PublicRoom, dict[PersonId, None]] = {}
        """The members of each public room that has any, as an ordered set."""
        self.local_users: dict[PersonId, LocalUser] = {}
        self.clients: set[IrcClient] = set()
        """All connected clients, including those that have not registered yet."""

        self._subscribers: dict[Room, dict[LocalUser, None]] = {}
        self._monitors: dict[str, dict[IrcClient, None]] = {}
        self._topic_positions: dict[Conversation, tuple[int, EntryId]] = {}

    # --- Users ------------------------------------------------------------------------

    def find_user(self, nick: str) -> User | None:
        """Look up an online user by nick, ignoring case."""
        person = self.people.table.find(nick)
        return None if person is None else self.users.get(person.id)

    def user(self, id: PersonId) -> User:
        """
        Return a person's stored ``User``, or build a ``User`` if they are offline.
        """
        return self.users.get(id) or self.describe(id, None)

    def nick_of(self, id: PersonId) -> str:
        """Return the nick by which clients know a person."""
        return (self.users.get(id) or self.people.table.get(id)).nick

    def describe(self, id: PersonId, presence: Presence | None) -> User:
        """
        Return an up-to-date snapshot of a person, without storing or announcing it.
        """
        local = self.local_users.get(id)
        if local is None or not local.clients:
            return describe_user(self.people, id, presence)
        client = local.clients[0]
        user = describe_user(self.people, id, presence, client.real_name)
        if user.is_guest and client.login is not None:
            return replace(user, account=self.nick_of(client.login.person))
        return user

    def put_user(self, user: User) -> None:
        """Store the latest snapshot of an online user."""
        self.users[user.id] = user
        self.peak_user_count = max(self.peak_user_count, len(self.users))
        if user.id in self.local_users:
            self.local_users[user.id].profile = user

    def charge(self, user: User) -> bool:
        """Count a user toward the memory limit, and return whether they fit."""
        self.memory.release(user.id)
        if not user.is_online or self.people.table.local_account(user.id) is not None:
            return True
        size = USER_BYTES + MEMBERSHIP_BYTES * len(user.rooms)
        if not self.memory.admits(size):
            return False
        self.memory.charge(user.id, size)
        return True

    # --- Room members -----------------------------------------------------------------

    def is_member(self, room: PublicRoom, user: PersonId) -> bool:
        """Return whether a user is in a public room."""
        return user in self.members.get(room, ())

    def add_member(self, room: PublicRoom, user: PersonId) -> None:
        """Add a user to a public room."""
        self.members.setdefault(room, {})[user] = None

    def remove_member(self, room: PublicRoom, user: PersonId) -> None:
        """Remove a user from a public room, if they are in it."""
        members = self.members.get(room, {})
        members.pop(user, None)
        if not members:
            self.members.pop(room, None)

    def room_users(self, viewer: LocalUser, room: Room) -> Iterator[User]:
        """
        Iterate over the users in a room, which may change during the iteration.

        Each user is looked up when their turn comes. A client that has been sent a PART
        or a NICK in the meantime is therefore never given the outdated name.

        For a private room, this includes the members who are offline. A private room
        yields no users unless the viewer is a member.
        """
        if isinstance(room, PrivateRoom):
            view = viewer.private_room(room)
            for member in view.members if view else ():
                yield self.user(member.person)
            return
        for id in list(self.members.get(room, ())):
            if self.is_member(room, id):
                yield self.users[id]

    def accept_topic(self, message: ChatMessage) -> bool:
        """
        Record a topic as the room's current one, unless clients have seen a newer one.

        Clients display the last topic that they received. After a partition, an older
        topic can arrive last, and it must not be sent to them.

        Returns:
            Whether the topic is current.
        """
        room = message.conversation
        position = (message.order_key, message.id)
        if position < self._topic_positions.get(room, position):
            return False
        if room in self._subscribers:
            self._topic_positions[room] = position
        return True

    def forget_topic(self, message: ChatMessage) -> None:
        """
        Forget when a room's topic was set, if the given message set that topic.

        This is called for a message that is no longer shown because its sender's device
        was removed from the team. An older topic can then take its place.
        """
        room = message.conversation
        if self._topic_positions.get(room) == (message.order_key, message.id):
            del self._topic_positions[room]

    # --- Local clients and their subscriptions ----------------------------------------

    def register(self, client: IrcClient, user: LocalUser) -> None:
        """Add a newly registered client to its user's list of clients."""
        self.local_users[user.id] = user
        user.clients.append(client)
        client.user = user

    def remove_client(self, client: IrcClient, quit_reason: str) -> None:
        """Remove a client that has been closed."""
        self.clients.discard(client)
        for nick in client.monitored_nicks:
            self.unmonitor(client, nick)
        self.unregister(client, quit_reason)

    def unregister(self, client: IrcClient, quit_reason: str) -> None:
        """Detach a client from its user, who goes offline if it was their last one."""
        user = client.user
        if user is None or client not in user.clients:
            return
        if user.profile.is_guest:
            self.delivery.forget(client)
        else:
            self.delivery.record(client)
        user.clients.remove(client)
        if user.clients:
            return
        for room in list(user.rooms):
            self.unsubscribe(user, room)
        del self.local_users[user.id]
        user.stop_following()
        user.session.end(quit_reason[:MAX_REASON_CHARACTERS])
        if user.profile.is_guest and not self.people.table.get(user.id).is_removed:
            self.people.remove(user.id)

    def subscribe(self, user: LocalUser, room: Room) -> None:
        """Start sending a room's lines to a user."""
        user.rooms[room] = None
        self._subscribers.setdefault(room, {})[user] = None

    def unsubscribe(self, user: LocalUser, room: Room) -> None:
        """Stop sending a room's lines to a user, and save their delivery position."""
        for client in user.clients:
            self.delivery.record_in(client, [room])
        user.rooms.pop(room, None)
        subscribers = self._subscribers.get(room, {})
        subscribers.pop(user, None)
        if not subscribers:
            self._subscribers.pop(room, None)
            self._topic_positions.pop(room, None)

    def subscribers(self, room: Room) -> list[LocalUser]:
        """
        Return the local users who have joined a room.

        The list is a copy, because sending a line can disconnect a slow client.
        """
        return list(self._subscribers.get(room, ()))

    def room_clients(self, room: Room) -> list[IrcClient]:
        """Return the clients of all local users who have joined a room."""
        subscribers = self._subscribers.get(room, ())
        return [client for user in subscribers for client in user.clients]

    def monitor(self, client: IrcClient, nick: str) -> None:
        """Notify a client whenever a nick comes online or goes offline."""
        self._monitors.setdefault(casefold_handle(nick), {})[client] = None

    def unmonitor(self, client: IrcClient, nick: str) -> None:
        """Stop notifying a client about a nick."""
        key = casefold_handle(nick)
        clients = self._monitors.get(key, {})
        clients.pop(client, None)
        if not clients:
            self._monitors.pop(key, None)

    def monitors(self, nick: str) -> list[IrcClient]:
        """Return the clients whose MONITOR list contains the given nick."""
        return list(self._monitors.get(casefold_handle(nick), ()))

    def observers(self, user: User, *, include_monitors: bool) -> list[IrcClient]:
        """
        Return the clients of other users who share a room with a user.

        Args:
            user: The user, whose own clients are excluded.
            include_monitors: Whether to add the clients that follow the user with
                ``extended-monitor``.
        """
        subscribers: dict[LocalUser, None] = {}
        for room in user.rooms:
            subscribers.update(self._subscribers.get(room, {}))
        clients = [client for other in subscribers for client in other.clients]
        if include_monitors:
            clients += [
                client
                for client in self.monitors(user.nick)
                if "extended-monitor" in client.capabilities
            ]
        local = self.local_users.get(user.id)
        return [
            client
            for client in dict.fromkeys(clients)
            if local is None or client.user is not local
        ]

    def send_to_observers(
        self,
        user: User,
        reply: Reply,
        capability: str | None = None,
        *,
        include_self: bool = False,
        include_monitors: bool = True,
    ) -> None:
        """
        Send a line about a user to the clients that can see that user.

        Args:
            user: The user whom the line is about.
            reply: The line to send.
            capability: A capability that clients need in order to receive the line.
            include_self: Whether the user's own clients receive the line too.
            include_monitors: Whether ``extended-monitor`` clients receive the line.
        """
        clients = self.observers(user, include_monitors=include_monitors)
        local = self.local_users.get(user.id)
        if include_self and local is not None:
            clients = local.clients + clients
        for client in clients:
            if capability is not None and capability not in client.capabilities:
                continue
            if local is not None and client.user is local:
                client.send(reply)
            else:
                client.relay(reply, user.device)
