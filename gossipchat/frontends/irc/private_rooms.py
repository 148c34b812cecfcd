"""
Present private rooms, such as ``&family``, as secret, invite-only channels.

The users *in* such a channel are all the members who can read it, whether or not they
are online. Clients are therefore sent JOIN, PART and KICK when the membership changes.
When a user sends PART, they only close their window, and they remain a member.
"""

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from gossipchat.chat.model.bodies import (
    Kick,
)
from gossipchat.chat.model.conversation import (
    PrivateRoom,
    describe_continuation,
    is_group,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.room_view import PrivateRoomView, RoomMember, RoomState
from gossipchat.frontends.irc.client import LocalUser
from gossipchat.frontends.irc.directory import UserDirectory
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.frontends.irc.rendering import render_join, source_and_tags
from gossipchat.frontends.irc.users import User
from gossipchat.identity.person import PersonId

SYNC_DELAY = 1.0
"""Seconds from a membership change until clients are notified. The delay allows for the
``kick`` message, which arrives later and says who removed the member and why."""

WELCOME_NOTICE = (
    "🔒 Only the members listed in NAMES can read this channel, along with anyone who"
    " manages a computer or server that a member uses. PART only closes the window. To"
    " give up your membership, KICK yourself."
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
        self._sync_timers: dict[PrivateRoom, IDelayedCall] = {}

    def pending_invites(self, user: LocalUser) -> list[PrivateRoomView]:
        """Return the rooms that a user has been invited to but has not joined."""
        views = map(user.private_room, user.view.private_rooms())
        return [view for view in views if view and view.state is RoomState.INVITED]

    def send_invite(self, user: LocalUser, view: PrivateRoomView) -> None:
        """Send a user an INVITE from the member who invited them."""
        user.announced_invites.add(view.room)
        inviter = self._directory.user(view.invited_by.person)
        invite = Reply(inviter.source, "INVITE", [user.profile.nick, view.room.name])
        user.relay(invite, inviter.device)
        if is_group(view.room):
            text = f"{view.room.name} is your group with {user.view.name_of(view.room)}"
            params = [user.profile.nick, text]
            notice = Reply(self._directory.server_name, "NOTICE", params)
            user.relay(notice, inviter.device)

    def handle_joined(self, user: LocalUser, view: PrivateRoomView) -> None:
        """
        Start tracking a room that a user has joined.

        Args:
            user: The user who joined.
            view: The room as it was listed in NAMES. It may have changed since then,
                while missed messages were being read from disk.
        """
        user.private_views[view.room] = view
        self._record_sources(user)
        self._send_notice(user, view.room, WELCOME_NOTICE)
        self._report_void_changes(user, None, view)
        self._report_continuation(user, None, view)
        if view != user.private_room(view.room):
            self.handle_room_changed(view.room)

    def handle_parted(self, user: LocalUser, room: PrivateRoom) -> None:
        """Stop tracking a room whose window a user has closed."""
        user.private_views.pop(room, None)
        self._record_sources(user)

    def handle_room_changed(self, room: PrivateRoom) -> None:
        """Unsubscribe removed members immediately, and schedule a sync of the room."""
        for user in self._directory.subscribers(room):
            if user.private_room(room) is None:
                self._directory.unsubscribe(user, room)
        # An earlier change's timer would not leave a kick's message enough time.
        self._cancel_sync(room)
        self._sync_timers[room] = self._clock.callLater(SYNC_DELAY, self.sync, room)

    def sync(self, room: PrivateRoom, kick: ChatMessage | None = None) -> None:
        """
        Send every local user the changes to a room since their last update.

        Args:
            room: The room.
            kick: A ``kick`` message that may explain why a member was removed.
        """
        self._cancel_sync(room)
        for user in list(self._directory.local_users.values()):
            old = user.private_views.pop(room, None)
            new = user.private_room(room)
            if old is not None:
                self._send_differences(user, old, new, kick)
                self._record_sources(user)
            if new is None:
                user.announced_invites.discard(room)
            elif new.state is RoomState.INVITED and room not in user.announced_invites:
                self.send_invite(user, new)

    def rejoin_sender(self, message: ChatMessage, recipients: list[LocalUser]) -> None:
        """Send a JOIN for a message's sender to recipients who saw that sender QUIT."""
        for user in recipients:
            if message.sender in user.quit_members:
                self._rejoin(user, self._directory.user(message.sender))

    def handle_user_changed(self, old: User | None, new: User) -> None:
        """
        Update the private rooms of a user who has connected, quit or changed nick.

        Local users who share a public room with that user are sent NICK and QUIT by
        ``presence``. A QUIT removes the user from private channels too, so a JOIN must
        follow when they return. All other local users only need to be sent NICK.
        """
        for observer in list(self._directory.local_users.values()):
            if new.id in observer.member_sources:
                self._update_member(observer, old, new)

    def _cancel_sync(self, room: PrivateRoom) -> None:
        timer = self._sync_timers.pop(room, None)
        if timer is not None and timer.active():
            timer.cancel()

    def _update_member(self, observer: LocalUser, old: User | None, new: User) -> None:
        old_source = observer.member_sources[new.id]
        observer.member_sources[new.id] = new.source
        if new.id == observer.id:
            return
        if new.id in observer.quit_members:
            if new.is_online:
                self._rejoin(observer, new)
        elif old is not None and not observer.rooms.keys().isdisjoint(old.rooms):
            if not new.is_online:
                observer.quit_members.add(new.id)
        elif _nick_in(old_source) != new.nick:
            observer.relay(Reply(old_source, "NICK", [new.nick]), new.device)

    def _rejoin(self, observer: LocalUser, returning: User) -> None:
        observer.quit_members.discard(returning.id)
        for room, view in list(observer.private_views.items()):
            for member in view.members:
                if member.person == returning.id:
                    self._send_join(observer, room, member, returning)

    def _record_sources(self, user: LocalUser) -> None:
        """
        Record the ``nick!user@host`` of new room members, and forget former members.
        """
        known = user.member_sources
        views = user.private_views.values()
        members = [member.person for view in views for member in view.members]
        user.member_sources = {
            person: known.get(person) or self._directory.user(person).source
            for person in members
        }
        user.quit_members.intersection_update(members)

    def _send_differences(
        self,
        user: LocalUser,
        old: PrivateRoomView,
        new: PrivateRoomView | None,
        kick: ChatMessage | None,
    ) -> None:
        room = old.room
        if new is None or room not in user.rooms:
            user.send(self._departure(user, room, user.id, kick))
            return

        user.private_views[room] = new
        old_members = {member.person: member for member in old.members}
        for member in new.members:
            previous = old_members.pop(member.person, None)
            current = self._directory.user(member.person)
            if previous is None:
                self._send_join(user, room, member, current)
                self._report_host(user, room, current)
                continue
            if previous.is_operator != member.is_operator:
                self._send_operator_status(user, room, member, current)
            if member.has_joined and not previous.has_joined and current.id != user.id:
                self._send_notice(user, room, f"{current.nick} accepted the invite")
        for person in old_members:
            user.relay(self._departure(user, room, person, kick), sender=room)
        self._report_void_changes(user, old, new)
        self._report_continuation(user, old, new)

    def _report_continuation(
        self, user: LocalUser, old: PrivateRoomView | None, new: PrivateRoomView
    ) -> None:
        reported = _continuation_notices(old) if old else []
        for text in _continuation_notices(new):
            if text not in reported:
                self._send_notice(user, new.room, text)

    def _report_host(self, user: LocalUser, room: PrivateRoom, added: User) -> None:
        """
        Warn a user that whoever runs a new member's node can also read the room.

        Nothing is sent if the new member is not hosted.
        """
        host = self._directory.node.people.host_nick(added.person)
        if host is not None:
            text = f"{added.nick} can now read this channel. So can their host, {host}."
            self._send_notice(user, room, text)

    def _report_void_changes(
        self, user: LocalUser, old: PrivateRoomView | None, new: PrivateRoomView
    ) -> None:
        """
        Notify a user of invites and removals that were voided for lack of permission.
        """
        reported = (*old.not_invited, *old.not_removed) if old else ()
        reported_people = {member.person for member in reported}
        for member in (*new.not_invited, *new.not_removed):
            if member.person in reported_people:
                continue
            nick = self._directory.nick_of(member.person)
            is_invite = member in new.not_invited
            change = "invite for" if is_invite else "removal of"
            command = "/invite" if is_invite else "/kick"
            text = (
                f"The {change} {nick} had no effect because its author no longer had"
                f" permission; to repeat it: {command} {nick}"
            )
            self._send_notice(user, new.room, text)

    def _send_join(
        self, user: LocalUser, room: PrivateRoom, member: RoomMember, joining: User
    ) -> None:
        for client in list(user.clients):
            client.relay(render_join(client, joining, room), sender=room)
        if member.is_operator:
            self._send_operator_status(user, room, member, joining)

    def _send_operator_status(
        self, user: LocalUser, room: PrivateRoom, member: RoomMember, subject: User
    ) -> None:
        params = [room.name, "+o" if member.is_operator else "-o", subject.nick]
        user.relay(Reply(self._directory.server_name, "MODE", params), sender=room)

    def _send_notice(self, user: LocalUser, room: PrivateRoom, text: str) -> None:
        notice = Reply(self._directory.server_name, "NOTICE", [room.name, text])
        user.relay(notice, sender=room)

    def _departure(
        self,
        user: LocalUser,
        room: PrivateRoom,
        person: PersonId,
        kick: ChatMessage | None,
    ) -> Reply:
        """
        Build the line that announces a person's departure from a private room.

        The line is a KICK if ``kick`` removed that person, and a PART otherwise.
        """
        source = user.member_sources.get(person) or self._directory.user(person).source
        if kick and isinstance(kick.body, Kick) and kick.body.person == person:
            kicker, tags = source_and_tags(self._directory, kick)
            reason = kick.body.reason or _nick_in(kicker)
            return Reply(kicker, "KICK", [room.name, _nick_in(source), reason], tags)
        return Reply(source, "PART", [room.name, "No longer a member"])


def _continuation_notices(view: PrivateRoomView) -> list[str]:
    return describe_continuation(
        view.room.name,
        is_stranded=view.is_stranded,
        continued_in=view.continued_in.name if view.continued_in else None,
        continues=view.continues.name if view.continues else None,
        command=f"/quote CONTINUE {view.room.name}",
    )


def _nick_in(source: str) -> str:
    return source.partition("!")[0]
