"""
Report changes in presence to clients, as JOIN, PART, QUIT, NICK and similar lines.

Presence updates take up to a second to spread, so a message can arrive before the
update that puts its author in the room. Clients expect a JOIN first, so they are sent a
*provisional* JOIN, which is undone with a PART if no update confirms it.
"""

from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from gossipchat.chat.model.conversation import (
    PublicRoom,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.rules import RoomRules
from gossipchat.errors import GossipChatError
from gossipchat.frontends.irc.client import LocalUser
from gossipchat.frontends.irc.directory import UserDirectory
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.frontends.irc.rendering import render_join
from gossipchat.frontends.irc.users import User
from gossipchat.identity.handles import casefold_handle
from gossipchat.identity.person import PersonId
from gossipchat.membership.events import Member, Status
from gossipchat.types import BoundedDict, NodeName

NETSPLIT_REASON = "*.net *.split"
"""The quit reason by which IRC clients recognize a netsplit."""

PRESENCE_TIMEOUT = 10.0
"""Seconds to wait for the presence update that should follow a message or a kick."""

MAX_PROVISIONAL_JOIN_AGE_MS = 30_000
"""Maximum age of a message that causes a provisional JOIN. The author of an older
message may have left the room since."""

RECENT_LOGIN_MS = 2_000
"""Time after a login during which the user's first rooms may not be known yet."""

MAX_PROVISIONAL_JOINS = 256
"""Maximum number of provisional JOINs within ``PRESENCE_TIMEOUT``. A member can send
every message as a new person. Further messages are relayed without a JOIN."""

MAX_SPLIT_USERS = 20_000
"""Maximum number of users who are remembered as having quit in a netsplit."""

PARTITION_NOTICE_DELAY = 30.0
"""Seconds for which a node must be unreachable before clients are notified. By default,
its users quit at the same time."""

MAX_NAMES_PER_NOTICE = 8

MAX_UNREACHABLE_NODES = 1_000
"""Maximum number of dead members that are tracked for the notices."""


class _ProvisionalJoin(NamedTuple):
    user: User
    """The sender of the message, under the nick that the JOIN showed."""
    recipients: set[LocalUser]


class PresenceRelay:
    """
    Apply the node's presence updates to the directory, and notify the affected clients.

    Args:
        directory: The directory to update.
        clock: The reactor.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
    """

    def __init__(
        self, directory: UserDirectory, clock: IReactorTime, wall_ms: Callable[[], int]
    ) -> None:
        self._directory = directory
        self._clock = clock
        self._wall_ms = wall_ms
        self._split_users: BoundedDict[PersonId, bool] = BoundedDict(MAX_SPLIT_USERS)
        self._provisional_joins: dict[
            tuple[PublicRoom, PersonId], _ProvisionalJoin
        ] = {}
        self._recent_provisional_joins = 0

    def handle_user_changed(self, old: User | None, user: User) -> None:
        """
        Handle a user who has come online, changed or gone offline.

        Args:
            old: The user's entry in the directory, or None if there is none yet.
            user: The user's new state.
        """
        if not user.is_online:
            if old is not None:
                self._handle_quit(
                    replace(old, is_reachable=user.is_reachable), user.reason
                )
            return

        self._directory.put_user(user)
        if old is None or old.nick != user.nick:
            self._handle_new_nick(old, user)
        self._update_rooms(old, user)
        if old is not None:
            self._report_profile_changes(old, user)

    def send_provisional_join(self, message: ChatMessage, room: PublicRoom) -> None:
        """
        Send a JOIN for a message's sender if they are probably in the room already.

        Args:
            message: A message from another node that is about to be delivered.
            room: The room that the message is in.
        """
        directory = self._directory
        key = (room, message.sender)
        if directory.is_member(room, message.sender) or key in self._provisional_joins:
            return
        if self._recent_provisional_joins >= MAX_PROVISIONAL_JOINS:
            return
        user = directory.user(message.sender)
        subscribers = directory.subscribers(room)
        if not subscribers or not self._implies_join(message, user, room):
            return

        self._provisional_joins[key] = _ProvisionalJoin(user, set(subscribers))
        for client in directory.room_clients(room):
            client.relay(render_join(client, user, room), message.id.author)
        self._recent_provisional_joins += 1
        self._clock.callLater(
            PRESENCE_TIMEOUT, self._expire_provisional_join, room, user.id
        )

    def handle_kicked(self, kicked: PersonId, room: PublicRoom) -> None:
        """Remove a user from a room after the KICK has been sent to clients."""
        directory = self._directory
        directory.remove_member(room, kicked)
        local = directory.local_users.get(kicked)
        if local is not None:
            directory.unsubscribe(local, room)
            # Otherwise the user would rejoin the next time that they connect.
            closing = local.view.close(room)
            closing.addErrback(lambda failure: failure.trap(GossipChatError))
        self._clock.callLater(PRESENCE_TIMEOUT, self._check_for_rejoin, kicked, room)

    # --- Quitting and changing nick ---------------------------------------------------

    def _handle_quit(self, user: User, reason: str | None) -> None:
        directory = self._directory
        directory.departed.append(replace(user, rooms=()))
        batch_type = None
        if not user.is_reachable:
            batch_type = "netsplit"
            reason = NETSPLIT_REASON
            self._split_users.put(user.id, True)

        reply = Reply(user.source, "QUIT", [reason or "Disconnected"])
        for client in directory.observers(user, include_monitors=False):
            client.relay(reply, user.device, batch_type)
        for room in user.rooms:
            directory.remove_member(room, user.id)
        del directory.users[user.id]
        self._report_offline(user)

    def _handle_new_nick(self, old: User | None, user: User) -> None:
        directory = self._directory
        if old is not None:
            reply = Reply(old.source, "NICK", [user.nick])
            directory.send_to_observers(
                old, reply, include_self=True, include_monitors=False
            )
            if user.account != old.account:
                reply = Reply(user.source, "ACCOUNT", [user.account])
                directory.send_to_observers(
                    user, reply, "account-notify", include_self=True
                )

        local = directory.local_users.get(user.id)
        if local is not None and user.nick != user.person.handle:
            local.send(suffix_notice(directory.server_name, user))

        if old is None:
            self._report_online(user)
        elif casefold_handle(old.nick) != casefold_handle(user.nick):
            self._report_offline(old)
            self._report_online(user)

    def _report_online(self, user: User) -> None:
        source = user.source
        for client in self._directory.monitors(user.nick):
            client.relay(client.numeric("730", source), user.device)  # RPL_MONONLINE

    def _report_offline(self, user: User) -> None:
        if self._directory.find_user(user.nick) is not None:
            # Someone else who is online has taken over the nick.
            return
        for client in self._directory.monitors(user.nick):
            reply = client.numeric("731", user.nick)  # RPL_MONOFFLINE
            client.relay(reply, user.device)

    def _report_profile_changes(self, old: User, user: User) -> None:
        directory = self._directory
        # The clients that monitor a new nick have only just seen this user come online,
        # so nothing has changed for them. This is common for a new guest on another
        # node, whose presence can arrive before their nick and name.
        has_same_nick = casefold_handle(old.nick) == casefold_handle(user.nick)
        if old.away != user.away:
            params = [] if user.away is None else [user.away or "away"]
            reply = Reply(user.source, "AWAY", params)
            directory.send_to_observers(
                user, reply, "away-notify", include_monitors=has_same_nick
            )
        if old.person.name != user.person.name:
            reply = Reply(user.source, "SETNAME", [user.real_name or user.nick])
            directory.send_to_observers(
                user,
                reply,
                "setname",
                include_self=True,
                include_monitors=has_same_nick,
            )

    # --- Joining and leaving rooms ----------------------------------------------------

    def _update_rooms(self, old: User | None, user: User) -> None:
        old_rooms = set(old.rooms) if old else set()
        was_split = self._split_users.pop(user.id, False)
        for room in user.rooms:
            if room not in old_rooms:
                self._handle_join(user, room, "netjoin" if was_split else None)
        for room in old_rooms - set(user.rooms):
            self._handle_part(user, room)

    def _handle_join(
        self, user: User, room: PublicRoom, batch_type: str | None
    ) -> None:
        directory = self._directory
        directory.add_member(room, user.id)
        provisional = self._provisional_joins.get((room, user.id))
        if provisional is not None and provisional.user.nick != user.nick:
            self._undo_provisional_join(room, user.id)
        provisional = self._provisional_joins.pop((room, user.id), None)
        already_notified = provisional.recipients if provisional else set()
        away = Reply(user.source, "AWAY", [user.away or "away"])
        # Operator and voice status survive a PART or a netsplit here, but IRC clients
        # assume that they do not, so the modes are sent again.
        modes = [
            "+o" if prefix == "@" else "+v"
            for prefix in self._rules(room).ranks(user.id)
        ]
        mode_replies = [
            Reply(directory.server_name, "MODE", [room.name, mode, user.nick])
            for mode in modes
        ]

        local = directory.local_users.get(user.id)
        for client in directory.room_clients(room):
            if client.user is local:
                # The JOIN command has its own response.
                continue
            if client.user not in already_notified:
                join = render_join(client, user, room)
                client.relay(join, user.device, batch_type)
            if user.away is not None and "away-notify" in client.capabilities:
                client.relay(away, user.device, batch_type)
            for reply in mode_replies:
                client.relay(reply, user.device, batch_type)

    def _handle_part(self, user: User, room: PublicRoom) -> None:
        directory = self._directory
        if not directory.is_member(room, user.id):
            # The user was kicked, and clients have already been sent the KICK.
            return
        directory.remove_member(room, user.id)
        params = [room.name, user.reason] if user.reason else [room.name]
        reply = Reply(user.source, "PART", params)
        local = directory.local_users.get(user.id)
        for subscriber in directory.subscribers(room):
            if subscriber is not local:
                subscriber.relay(reply, user.device)

    def _check_for_rejoin(self, kicked: PersonId, room: PublicRoom) -> None:
        """
        Send a JOIN if a kicked user is still in the room according to their own node.

        If a user rejoins within a second, the two changes cancel out, and other nodes
        receive no presence update at all.
        """
        user = self._directory.users.get(kicked)
        if user is None or room not in user.rooms:
            return
        if not self._directory.is_member(room, kicked):
            self._handle_join(user, room, batch_type=None)

    def _implies_join(
        self, message: ChatMessage, sender: User, room: PublicRoom
    ) -> bool:
        """Return whether a message suggests that its sender has joined the room."""
        age_ms = abs(self._wall_ms() - message.wall_ms)
        if age_ms > MAX_PROVISIONAL_JOIN_AGE_MS:
            return False
        # Without +n, users can send to a room from outside. Assume a join only if the
        # sender is so new that their rooms may not be known yet.
        if self._rules(room).has("n") or not sender.is_online:
            return True
        return abs(message.wall_ms - sender.since_ms) < RECENT_LOGIN_MS

    def _rules(self, room: PublicRoom) -> RoomRules:
        # The rules of a public room are the same for everyone.
        node = self._directory.node
        return node.view(node.people.owner).rules(room)

    def _expire_provisional_join(self, room: PublicRoom, person: PersonId) -> None:
        self._recent_provisional_joins -= 1
        self._undo_provisional_join(room, person)

    def _undo_provisional_join(self, room: PublicRoom, person: PersonId) -> None:
        provisional = self._provisional_joins.pop((room, person), None)
        if provisional is None:
            return
        reply = Reply(provisional.user.source, "PART", [room.name])
        for recipient in provisional.recipients:
            if room in recipient.rooms:
                recipient.relay(reply, provisional.user.device)


def suffix_notice(server_name: str, user: User) -> Reply:
    """Build the notice that tells a user why their nick has a suffix."""
    text = (
        f"Someone else also claims the nick {user.person.handle}. You appear as"
        f" {user.nick} until one of you chooses a different nick."
    )
    return Reply(server_name, "NOTICE", [user.nick, text])


class PartitionNotices:
    """Notify clients when nodes become unreachable and when all of them are back."""

    def __init__(self, directory: UserDirectory, clock: IReactorTime) -> None:
        self._directory = directory
        self._clock = clock
        self._timer: IDelayedCall | None = None
        self._unreachable = BoundedDict[NodeName, bool](MAX_UNREACHABLE_NODES)
        """The dead members, and whether each one has been named in a notice."""

    def handle_member_changed(self, member: Member) -> None:
        """Track a cluster member's status. Serf agents are ignored."""
        if member.key is None:
            return
        if member.status is Status.DEAD:
            if member.name not in self._unreachable:
                self._unreachable.put(member.name, False)
            if self._timer is None or not self._timer.active():
                self._timer = self._clock.callLater(
                    PARTITION_NOTICE_DELAY, self._report_unreachable
                )
            return
        was_reported = self._unreachable.pop(member.name, False)
        if was_reported and not any(self._unreachable.values()):
            self._broadcast("All nodes are reachable again. Syncing missed messages.")

    def _report_unreachable(self) -> None:
        names = [name for name, reported in self._unreachable.items() if not reported]
        if not names:
            return
        self._unreachable.update(dict.fromkeys(names, True))
        listed = ", ".join(names[:MAX_NAMES_PER_NOTICE])
        if len(names) > MAX_NAMES_PER_NOTICE:
            listed += ", ..."
        self._broadcast(
            f"Cannot reach {listed}. Messages will sync once the connection returns."
        )

    def _broadcast(self, text: str) -> None:
        server_name = self._directory.server_name
        for user in list(self._directory.local_users.values()):
            user.send(Reply(server_name, "NOTICE", [user.profile.nick, text]))
