"""
Private rooms as IRC clients see them: ``&family`` is secret, and for who is invited.

Who is *in* such a channel is who can read it, whether or not they are here. So JOIN,
PART and KICK of others are told when the members change; the user's own PART only
closes a window.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from gossipchat.frontends.irc.lines import heading
from gossipchat.frontends.irc.message import Reply
from gossipchat.node.api import (
    ChatMessage,
    PrivateRoom,
    RoomMember,
    User,
    parse_target,
    user_id,
)

if TYPE_CHECKING:
    from gossipchat.frontends.irc.network import IrcUser, Network

TELL_AFTER = 1.0
"""Seconds from a change until it is told: the line that says why comes later."""


class PrivateChannels:
    """Keeps what clients believe of private rooms (``IrcUser.told``) true."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._due: set[str] = set()

    def view(self, user: IrcUser, room: str) -> PrivateRoom | None:
        """*room*, if *user* is a member, and has proven who they are."""
        found = self._network.node.private_room(room, user.id.account)
        return found if found and found.members and user.is_proven else None

    def readers(self, room: str, user: IrcUser) -> list[User]:
        """The members of *room*, as far as *user* may know."""
        view = self.view(user, room)
        return [self._user(one) for one in view.members] if view else []

    def _user(self, member: RoomMember) -> User:
        (author, account), node = member.id, member.node
        absent = User(account, member.nick, author=author, node=node, reachable=False)
        return self._network.users.get(member.id, absent)

    def _source(self, member: RoomMember) -> str:
        return self._network.source(replace(self._user(member), nick=member.nick))

    def invitations(self, user: IrcUser) -> list[PrivateRoom]:
        """Those that *user* has not taken yet."""
        rooms = self._network.node.private_rooms(user.id.account)
        views = (self.view(user, room) for room in rooms)
        return [view for view in views if view and view.state == "invited"]

    def invite(self, user: IrcUser, view: PrivateRoom) -> None:
        """Tell *user* by whom they are invited."""
        user.invited.add(view.name)
        user.tell(
            Reply(self._source(view.invited_by), "INVITE", [user.shown.nick, view.name])
        )

    def entered(self, user: IrcUser, view: PrivateRoom) -> None:
        """*user* has been told who is in a room; that may have changed since."""
        user.told[view.name] = view
        self._notice(
            user,
            view.name,
            "🔒 Only those in NAMES can read this room, and who runs their nodes."
            " PART closes the window; KICK yourself to be a member no more.",
        )
        self._offer(user, replace(view, not_invited=(), not_removed=()), view)
        if view != self.view(user, view.name):
            self.changed(view.name)

    def meet(self, line: ChatMessage) -> None:
        """A member who was seen to QUIT joins again before their *line* is shown."""
        nick = self._network.node.display_nick(line.id.author, line.nick)
        for user in list(self._network.own.values()):
            if not (user.quit and line.room in user.told):
                continue
            back = [
                (room, one)
                for room, view in user.told.items()
                for one in view.members
                if one.id in user.quit
                and (one.id.author, one.nick) == (line.id.author, nick)
            ]
            for room, one in back:
                user.quit.discard(one.id)
                self._join(user, room, one)

    def _notice(self, user: IrcUser, room: str, text: str) -> None:
        user.tell(Reply(self._network.server, "NOTICE", [room, text]))

    def changed(self, room: str) -> None:
        """Who is a member no more hears nothing from this moment on."""
        for user in self._network.own.values():
            if room in user.rooms and self.view(user, room) is None:
                self._network.leave(user, room)
        if room not in self._due:
            self._due.add(room)
            self._network.later(TELL_AFTER, partial(self.tell, room))

    def tell(self, room: str, kick: ChatMessage | None = None) -> None:
        """Tell of what has changed; *kick*: a line that may say who did it, and why."""
        self._due.discard(room)
        for user in list(self._network.own.values()):
            old, new = user.told.pop(room, None), self.view(user, room)
            if old is not None and (new is None or room not in user.rooms):
                (own,) = (one for one in old.members if one.id == user.id)
                user.tell(self._gone(room, own, kick))
            elif old is not None and new is not None:
                user.told[room] = new
                self._tell_members(user, old, new, kick)
                self._offer(user, old, new)
            if new is None:
                user.invited.discard(room)
            elif new.state == "invited" and room not in user.invited:
                self.invite(user, new)

    def _tell_members(
        self,
        user: IrcUser,
        old: PrivateRoom,
        new: PrivateRoom,
        kick: ChatMessage | None,
    ) -> None:
        before = {one.id: one for one in old.members}
        for one in new.members:
            was = before.pop(one.id, None)
            if was is None:
                self._join(user, new.name, one)
            elif was.operator != one.operator:
                self._rank(user, new.name, one)
            if was and one.joined and not was.joined and one.id != user.id:
                self._notice(user, new.name, f"{one.nick} has taken the invitation")
        for one in before.values():
            user.tell(self._gone(new.name, one, kick))

    def _join(self, user: IrcUser, room: str, member: RoomMember) -> None:
        source, who = self._source(member), self._user(member)
        for client in list(user.clients):
            client.send(self._network.joining(client, source, who, room))
        if member.operator:
            self._rank(user, room, member)

    def _rank(self, user: IrcUser, room: str, member: RoomMember) -> None:
        params = [room, "+o" if member.operator else "-o", member.nick]
        user.tell(Reply(self._network.server, "MODE", params))

    def _gone(self, room: str, member: RoomMember, kick: ChatMessage | None) -> Reply:
        _, id, why = parse_target(kick.text if kick else "")
        if kick is None or id != member.id:
            return Reply(self._source(member), "PART", [room, "is a member no more"])
        source, tags = heading(self._network, kick)
        return Reply(source, "KICK", [room, member.nick, why or kick.nick], tags)

    def _offer(self, user: IrcUser, old: PrivateRoom, new: PrivateRoom) -> None:
        """Changes that don't count can be repeated."""
        known = {one.id for one in (*old.not_invited, *old.not_removed)}
        for one in (*new.not_invited, *new.not_removed):
            who = f"{one.nick}@{one.node}"
            done, again = "removed", f"/kick {who}"
            if one in new.not_invited:
                done, again = "invited", f"/invite {who}"
            if one.id not in known:
                text = f"{who} was {done} by somebody who had lost that right"
                self._notice(user, new.name, f"{text}; to repeat it: {again}")

    def user_changed(self, old: User | None, now: User) -> None:
        """
        Those who share no open room with a member hear of their new nick here. Those
        who do have seen them QUIT, and see them come back.
        """
        id = user_id(now)
        for user in [one for one in self._network.own.values() if one.told]:
            knows = id == user.id or bool(old and user.rooms.keys() & set(old.rooms))
            has_quit = id in user.quit
            user.quit.discard(id)
            for room, view in list(user.told.items()):
                was = next((one for one in view.members if one.id == id), None)
                if was is None:
                    continue
                member = replace(was, nick=now.nick)
                members = tuple(member if one is was else one for one in view.members)
                user.told[room] = replace(view, members=members)
                if not now.here and knows:
                    user.quit.add(id)
                elif has_quit:
                    self._join(user, room, member)
                elif was.nick != now.nick and not knows:
                    user.tell(Reply(self._source(was), "NICK", [now.nick]))
                    knows = True
