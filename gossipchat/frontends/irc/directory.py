"""
The users and rooms of the cluster, as they have been reported to IRC clients.

``presence`` keeps the directory in sync with the node. Everything else uses it to look
up users and to find the clients that should receive a line.
"""

from collections import deque
from collections.abc import Iterator

from gossipchat.frontends.irc.client import MAX_REASON_CHARACTERS, IrcClient, LocalUser
from gossipchat.frontends.irc.delivery import DeliveryPositions
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.memory import MIB, Budget
from gossipchat.node.api import (
    AuthorKey,
    ChatMessage,
    ChatNode,
    EntryId,
    Member,
    NodeName,
    PrivateRoom,
    RoomMember,
    User,
    UserId,
    casefold_name,
    host_of,
    login_of,
    user_id,
)
from gossipchat.types import BoundedDict

MAX_WHOWAS_ENTRIES = 1_000

MAX_DIRECTORY_BYTES = 8 * MIB
"""Maximum size of the indexes of other nodes' users, which is enough for 9,000 users in
three rooms each. The node with the most users and rooms loses its users first."""

USER_BYTES = 300
MEMBERSHIP_BYTES = 200

MAX_NODE_NAMES = 20_000
"""Maximum number of node names remembered: twice the size limit of a cluster."""


class UserDirectory:
    """
    An index of the online users, their rooms and their local IRC clients.

    A room's *members* are its users on all nodes. Its *subscribers* are the local users
    who have joined it over IRC, and who therefore receive its lines.

    Args:
        node: The local node.
        server_name: The source of the lines that the server itself sends.
        delivery: Updated whenever a client stops receiving a room.
    """

    def __init__(
        self, node: ChatNode, server_name: str, delivery: DeliveryPositions
    ) -> None:
        self.node = node
        self.server_name = server_name
        self.delivery = delivery

        self.users: dict[UserId, User] = {}
        """The users on all nodes."""
        self.budget = Budget[AuthorKey, UserId]("irc_directory", MAX_DIRECTORY_BYTES)
        self.peak_user_count = 0
        self.departed: deque[User] = deque(maxlen=MAX_WHOWAS_ENTRIES)
        """The users who have quit most recently, for WHOWAS."""
        self.members: dict[str, dict[UserId, None]] = {}
        """The members of each public room that has any, as an ordered set."""
        self.local_users: dict[UserId, LocalUser] = {}
        self.clients: set[IrcClient] = set()
        """All connected clients, including those that have not registered yet."""

        self._nicks: dict[str, UserId] = {}
        self._node_names: BoundedDict[AuthorKey, NodeName] = BoundedDict(MAX_NODE_NAMES)
        self._subscribers: dict[str, dict[LocalUser, None]] = {}
        self._monitors: dict[str, dict[IrcClient, None]] = {}
        self._topic_positions: dict[str, tuple[int, EntryId]] = {}

    # --- Users ------------------------------------------------------------------------

    def find_user(self, nick: str) -> User | None:
        """Return the user who is displayed with a nick, ignoring case."""
        owner = self._nicks.get(casefold_name(nick))
        return None if owner is None else self.users.get(owner)

    def local_user(self, user: User | None) -> LocalUser | None:
        """Return a user's local state, if they are connected to this node over IRC."""
        return None if user is None else self.local_users.get(user_id(user))

    def account_of(self, user: User) -> str:
        """Return the name of a user's account, or an empty string for a guest."""
        local = self.local_user(user)
        if local is not None and local.account:
            return local.account
        return "" if user.account.startswith("~") else login_of(user.account)

    def host(self, author: AuthorKey) -> str:
        """Return the host name that is displayed for the users of a node."""
        return host_of(self._node_names.get(author, NodeName("")), author)

    def source(self, user: User) -> str:
        """Format a user as ``nick!user@host``."""
        return f"{user.nick}!{login_of(user.account)}@{host_of(user.node, user.author)}"

    def identify(self, author: AuthorKey, nick: str) -> tuple[str, User | None]:
        """
        Identify the user who has, or had, a nick on a given node.

        Returns:
            The ``nick!user@host`` to display, and the user if they are still online.
        """
        display_nick = self.node.display_nick(author, nick)
        user = self.find_user(display_nick)
        if user is not None and user.author == author:
            return self.source(user), user
        username = login_of(casefold_name(nick))
        return f"{display_nick}!{username}@{self.host(author)}", None

    def charge(self, user: User) -> list[User]:
        """Account for a user's update, and return the users who no longer fit."""
        if not user.here:
            self.budget.release(user.author, user_id(user))
        elif user.author != self.node.key:
            size = USER_BYTES + MEMBERSHIP_BYTES * len(user.rooms)
            self.budget.charge(user.author, user_id(user), size)
        return [self.users[evicted] for _, evicted in self.budget.evict()]

    def claim_nick(self, user: User) -> None:
        """Index a user under their current nick."""
        self._nicks[casefold_name(user.nick)] = user_id(user)

    def release_nick(self, user: User) -> bool:
        """Remove a user's nick from the index. Return False if it was not theirs."""
        nick = casefold_name(user.nick)
        if self._nicks.get(nick) != user_id(user):
            return False
        del self._nicks[nick]
        return True

    def record_node_name(self, member: Member) -> None:
        """Remember a cluster member's name, for use in its users' host names."""
        if member.key is not None:
            self._node_names.put(member.key, member.name)

    # --- Room members -----------------------------------------------------------------

    def is_member(self, room: str, user: UserId) -> bool:
        """Return whether a user is in a public room."""
        return user in self.members.get(room, ())

    def add_member(self, room: str, user: UserId) -> None:
        """Add a user to a public room."""
        self.members.setdefault(room, {})[user] = None

    def remove_member(self, room: str, user: UserId) -> None:
        """Remove a user from a public room, if they are in it."""
        members = self.members.get(room, {})
        members.pop(user, None)
        if not members:
            self.members.pop(room, None)

    def _private_room_users(self, room: str) -> list[User]:
        subscribers = self.subscribers(room)
        view = self.private_view(subscribers[0], room) if subscribers else None
        if view is None:
            return []
        return [self.user_for_member(member) for member in view.members]

    def room_user(self, room: str, user: UserId) -> User | None:
        """Return a user if they are in a room, without scanning a large room."""
        if room.startswith("&"):
            users = self._private_room_users(room)
            return next((other for other in users if user_id(other) == user), None)
        return self.users.get(user) if self.is_member(room, user) else None

    def room_users(self, room: str) -> Iterator[User]:
        """
        Iterate over the users in a room, which may change during the iteration.

        Each user is looked up when their turn comes. A client that has been sent a PART
        or a NICK in the meantime is therefore never given the outdated name.

        For a private room, this includes the members who are offline. There are none
        unless a local user has joined that room.
        """
        if room.startswith("&"):
            yield from self._private_room_users(room)
            return
        for member in list(self.members.get(room, ())):
            user = self.room_user(room, member)
            if user is not None:
                yield user

    def private_view(self, user: LocalUser, room: str) -> PrivateRoom | None:
        """
        Return a private room's state, or None if the user may not see it.

        Only authenticated members may see a private room.
        """
        view = self.node.private_room(room, user.id.account)
        if view is None or not view.members or not user.is_authenticated:
            return None
        return view

    def user_for_member(self, member: RoomMember) -> User:
        """
        Return the ``User`` for a private room's member, marked unreachable if offline.
        """
        offline = User(
            account=member.id.account,
            nick=member.nick,
            author=member.id.author,
            node=member.node,
            reachable=False,
        )
        return self.users.get(member.id, offline)

    def accept_topic(self, message: ChatMessage) -> bool:
        """
        Record a topic as the room's current one, unless clients have seen a newer one.

        Clients display the last topic that they received. After a partition, an older
        topic can arrive last, and it must not be sent to them.

        Returns:
            Whether the topic is current.
        """
        room = str(message.room)
        position = (message.hlc, message.id)
        if position < self._topic_positions.get(room, position):
            return False
        if room in self._subscribers:
            self._topic_positions[room] = position
        return True

    # --- Local clients and their subscriptions ----------------------------------------

    def register(self, client: IrcClient, user: LocalUser) -> None:
        """Attach a client that has completed registration to its user."""
        self.local_users[user.id] = user
        user.clients.append(client)
        client.user = user

    def remove_client(self, client: IrcClient, quit_reason: str) -> None:
        """Remove a closed client, and log its user out if they have no other client."""
        self.clients.discard(client)
        for nick in client.monitored_nicks:
            self.unmonitor(client, nick)
        user = client.user
        if user is None or client not in user.clients:
            return
        self.delivery.record(client)
        user.clients.remove(client)
        if user.clients:
            return
        for room in list(user.rooms):
            self.unsubscribe(user, room)
        self.local_users.pop(user.id, None)
        user.session.end(quit_reason[:MAX_REASON_CHARACTERS])

    def subscribe(self, user: LocalUser, room: str) -> None:
        """Start sending a room's lines to a user."""
        user.rooms[room] = None
        self._subscribers.setdefault(room, {})[user] = None

    def unsubscribe(self, user: LocalUser, room: str) -> None:
        """Stop sending a room's lines to a user, and save their delivery position."""
        for client in user.clients:
            self.delivery.record_in(client, [room])
        user.rooms.pop(room, None)
        subscribers = self._subscribers.get(room, {})
        subscribers.pop(user, None)
        if not subscribers:
            self._subscribers.pop(room, None)
            self._topic_positions.pop(room, None)

    def subscribers(self, room: str) -> list[LocalUser]:
        """
        Return the local users who have joined a room.

        The list is a copy, because sending a line can disconnect a slow client.
        """
        return list(self._subscribers.get(room, ()))

    def room_clients(self, room: str) -> list[IrcClient]:
        """Return the clients of all local users who have joined a room."""
        subscribers = self._subscribers.get(room, ())
        return [client for user in subscribers for client in user.clients]

    def monitor(self, client: IrcClient, nick: str) -> None:
        """Notify a client whenever a nick comes online or goes offline."""
        self._monitors.setdefault(casefold_name(nick), {})[client] = None

    def unmonitor(self, client: IrcClient, nick: str) -> None:
        """Stop notifying a client about a nick."""
        key = casefold_name(nick)
        clients = self._monitors.get(key, {})
        clients.pop(client, None)
        if not clients:
            self._monitors.pop(key, None)

    def monitors(self, nick: str) -> list[IrcClient]:
        """Return the clients that have a nick on their MONITOR list."""
        return list(self._monitors.get(casefold_name(nick), ()))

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
        local = self.local_user(user)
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
        local = self.local_user(user)
        if include_self and local is not None:
            clients = local.clients + clients
        for client in clients:
            if capability is not None and capability not in client.capabilities:
                continue
            if local is not None and client.user is local:
                client.send(reply)
            else:
                client.relay(reply, user.author)
