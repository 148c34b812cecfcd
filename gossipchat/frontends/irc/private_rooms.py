"""
Present private rooms, such as ``&family``, as secret, invite-only channels.

The users *in* such a channel are all the members who can read it, whether or not they
are online. Clients are therefore sent JOIN, PART and KICK when the membership changes.
When a user sends PART, they only close their window, and they remain a member.
"""

from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime

from gossipchat.frontends.irc.client import LocalUser
from gossipchat.frontends.irc.directory import UserDirectory
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.frontends.irc.rendering import render_join, source_and_tags
from gossipchat.node.api import (
    ChatMessage,
    PrivateRoom,
    RoomMember,
    User,
    parse_target,
    user_id,
)

SYNC_DELAY = 1.0
"""Seconds from a membership change until clients are notified. The delay allows for the
``kick`` message, which arrives later and says who removed the member and why."""

WELCOME_NOTICE = (
    "🔒 Only the members listed in NAMES, and the people who run their nodes, can read"
    " this channel. PART only closes the window. To give up your membership, KICK"
    " yourself."
)


class PrivateRoomRelay:
    """
    Keep clients up to date with the members of their private rooms.

    The relay compares the node's view of a room with the view that a user's clients
    last received (``LocalUser.private_views``), and sends the differences.
    """

    def __init__(self, directory: UserDirectory, clock: IReactorTime) -> None:
        self._directory = directory
        self._clock = clock
        self._rooms_to_sync: set[str] = set()

    def pending_invites(self, user: LocalUser) -> list[PrivateRoom]:
        """Return the rooms that a user has been invited to but has not joined."""
        rooms = self._directory.node.private_rooms(user.id.account)
        views = (self._directory.private_view(user, room) for room in rooms)
        return [view for view in views if view and view.state == "invited"]

    def send_invite(self, user: LocalUser, view: PrivateRoom) -> None:
        """Send a user an INVITE from the member who invited them."""
        user.announced_invites.add(view.name)
        inviter = self._source(view.invited_by)
        invite = Reply(inviter, "INVITE", [user.profile.nick, view.name])
        user.relay(invite, view.invited_by.id.author)

    def handle_joined(self, user: LocalUser, view: PrivateRoom) -> None:
        """
        Start tracking a room that a user has joined.

        Args:
            user: The user who joined.
            view: The room as it was listed in NAMES. It may have changed since then,
                while missed messages were being read from disk.
        """
        user.private_views[view.name] = view
        self._send_notice(user, view.name, WELCOME_NOTICE)
        self._report_void_changes(user, None, view)
        if view != self._directory.private_view(user, view.name):
            self.handle_room_changed(view.name)

    def handle_room_changed(self, room: str) -> None:
        """Unsubscribe removed members immediately, and schedule a sync of the room."""
        directory = self._directory
        for user in directory.local_users.values():
            if room in user.rooms and directory.private_view(user, room) is None:
                directory.unsubscribe(user, room)
        if room not in self._rooms_to_sync:
            self._rooms_to_sync.add(room)
            self._clock.callLater(SYNC_DELAY, self.sync, room)

    def sync(self, room: str, kick: ChatMessage | None = None) -> None:
        """
        Send every local user the changes to a room since their last update.

        Args:
            room: The name of the room.
            kick: A ``kick`` message that may explain why a member was removed.
        """
        self._rooms_to_sync.discard(room)
        for user in list(self._directory.local_users.values()):
            old = user.private_views.pop(room, None)
            new = self._directory.private_view(user, room)
            if old is not None:
                self._send_differences(user, old, new, kick)
            if new is None:
                user.announced_invites.discard(room)
            elif new.state == "invited" and room not in user.announced_invites:
                self.send_invite(user, new)

    def rejoin_author(self, message: ChatMessage) -> None:
        """Send a JOIN for a message's author to local users who saw the author QUIT."""
        author = message.id.author
        nick = self._directory.node.display_nick(author, message.nick)
        for user in list(self._directory.local_users.values()):
            if not user.quit_members or message.room not in user.private_views:
                continue
            returning = [
                (room, member)
                for room, view in user.private_views.items()
                for member in view.members
                if member.id in user.quit_members
                and member.id.author == author
                and member.nick == nick
            ]
            for room, member in returning:
                user.quit_members.discard(member.id)
                self._send_join(user, room, member)

    def handle_user_changed(self, old: User | None, new: User) -> None:
        """
        Update the private rooms of a user who has connected, quit or changed nick.

        Local users who share a public room with that user are sent NICK and QUIT by
        ``presence``. A QUIT removes the user from private channels too, so a JOIN must
        follow when they return. All other local users only need to be sent NICK.
        """
        for observer in list(self._directory.local_users.values()):
            if observer.private_views:
                self._update_member(observer, old, new)

    def _update_member(self, observer: LocalUser, old: User | None, new: User) -> None:
        changed_id = user_id(new)
        shares_room = old is not None and not observer.rooms.keys().isdisjoint(
            old.rooms
        )
        is_notified = shares_room or changed_id == observer.id
        had_quit = changed_id in observer.quit_members
        observer.quit_members.discard(changed_id)

        for room, view in list(observer.private_views.items()):
            members = {member.id: member for member in view.members}
            previous = members.get(changed_id)
            if previous is None:
                continue
            members[changed_id] = replace(previous, nick=new.nick)
            observer.private_views[room] = replace(view, members=(*members.values(),))
            if not new.here and is_notified:
                observer.quit_members.add(changed_id)
            elif had_quit:
                self._send_join(observer, room, members[changed_id])
            elif previous.nick != new.nick and not is_notified:
                reply = Reply(self._source(previous), "NICK", [new.nick])
                observer.relay(reply, new.author)
                is_notified = True

    def _send_differences(
        self,
        user: LocalUser,
        old: PrivateRoom,
        new: PrivateRoom | None,
        kick: ChatMessage | None,
    ) -> None:
        room = old.name
        old_members = {member.id: member for member in old.members}
        if new is None or room not in user.rooms:
            user.send(self._departure(room, old_members[user.id], kick))
            return

        user.private_views[room] = new
        for member in new.members:
            previous = old_members.pop(member.id, None)
            if previous is None:
                self._send_join(user, room, member)
                continue
            if previous.operator != member.operator:
                self._send_operator_status(user, room, member)
            if member.joined and not previous.joined and member.id != user.id:
                self._send_notice(user, room, f"{member.nick} accepted the invite")
        for member in old_members.values():
            user.relay(self._departure(room, member, kick), sender=room)
        self._report_void_changes(user, old, new)

    def _report_void_changes(
        self, user: LocalUser, old: PrivateRoom | None, new: PrivateRoom
    ) -> None:
        """Report invites and removals whose author turned out to lack permission."""
        reported = (*old.not_invited, *old.not_removed) if old else ()
        reported_ids = {member.id for member in reported}
        for member in (*new.not_invited, *new.not_removed):
            if member.id in reported_ids:
                continue
            name = f"{member.nick}@{member.node}"
            is_invite = member in new.not_invited
            change = "invite for" if is_invite else "removal of"
            command = "/invite" if is_invite else "/kick"
            text = (
                f"The {change} {name} had no effect because its author no longer had"
                f" permission; to repeat it: {command} {name}"
            )
            self._send_notice(user, new.name, text)

    def _send_join(self, user: LocalUser, room: str, member: RoomMember) -> None:
        source = self._source(member)
        joining = self._directory.user_for_member(member)
        for client in list(user.clients):
            join = render_join(self._directory, client, source, joining, room)
            client.relay(join, sender=room)
        if member.operator:
            self._send_operator_status(user, room, member)

    def _send_operator_status(
        self, user: LocalUser, room: str, member: RoomMember
    ) -> None:
        params = [room, "+o" if member.operator else "-o", member.nick]
        user.relay(Reply(self._directory.server_name, "MODE", params), sender=room)

    def _send_notice(self, user: LocalUser, room: str, text: str) -> None:
        notice = Reply(self._directory.server_name, "NOTICE", [room, text])
        user.relay(notice, sender=room)

    def _departure(
        self, room: str, member: RoomMember, kick: ChatMessage | None
    ) -> Reply:
        """Build a KICK if the kick message names the member, and otherwise a PART."""
        if kick is not None:
            _, kicked_id, reason = parse_target(kick.text)
            if kicked_id == member.id:
                source, tags = source_and_tags(self._directory, kick)
                params = [room, member.nick, reason or kick.nick]
                return Reply(source, "KICK", params, tags)
        return Reply(self._source(member), "PART", [room, "No longer a member"])

    def _source(self, member: RoomMember) -> str:
        user = self._directory.user_for_member(member)
        return self._directory.source(replace(user, nick=member.nick))
