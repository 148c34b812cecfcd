"""
Check a local person's actions against a room's rules, before anything is sent.

Receivers check the actions of admins again (see ``authority``). They do not check
ordinary messages, so archiving or restricting a room never hides what was written
across a partition.
"""

from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import PersonId
from gossipchat.chat.model.bodies import (
    Action,
    Addition,
    AdminAction,
    Invitation,
    Join,
    Kick,
    Reaction,
    Redaction,
    Replacing,
    Restrict,
    RoleChange,
    RosterNotice,
    SendableBody,
    alert_of,
)
from gossipchat.chat.model.conversation import PrivateRoom, PublicRoom, Room, is_group
from gossipchat.chat.model.rules import RoomRules, rule_changed_by
from gossipchat.chat.protocol.core.events import SendRequest
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.room_access import RoomAccess


class Moderation:
    """Enforce the rules of rooms on the people who use this node."""

    def __init__(self, state: ChatState, access: RoomAccess) -> None:
        self._state = state
        self._access = access

    def is_admin(self, person: PersonId, room: Room) -> bool:
        """
        Return whether a local person may moderate a room.

        A private room has its own admins. Those of a public room are the team's.
        """
        if isinstance(room, PrivateRoom):
            return self._access.is_admin(room, person)
        people = self._state.people
        return people.is_team_admin(person) and not people.devices.hosted_device(person)

    def authorize(self, request: SendRequest) -> None:
        """
        Check that the sender may send a message.

        Raises:
            UsageError: The request is invalid.
            RefusedError: The room's rules forbid the request, or the sender's account
                has been removed.
        """
        sender = request.sender
        room = request.conversation
        body = request.body
        self._state.people.local.require_account(sender)
        if isinstance(body, Redaction):
            return  # No rule may stop someone from deleting what they wrote.
        if isinstance(room, PublicRoom):
            self._authorize_public(sender, room, body)
        elif isinstance(room, PrivateRoom):
            self._authorize_private(sender, room, body)

    def complete(self, request: SendRequest) -> SendRequest:
        """Name the change that an action replaces, and the grant that authorizes it."""
        body = request.body
        if not isinstance(body, Replacing):
            return request
        key = rule_changed_by(body, request.conversation, request.sender)
        if key is not None and (current := self._state.rules.value(key)):
            body = replace(body, replaces=current.change)
        roster = self._state.people.roster
        is_public = isinstance(request.conversation, PublicRoom)
        if roster is not None and is_public and isinstance(body, AdminAction):
            body = replace(body, authority=roster.people[request.sender].grant)
        return replace(request, body=body)

    def _authorize_public(
        self, sender: PersonId, room: PublicRoom, body: SendableBody
    ) -> None:
        if isinstance(body, Kick):
            raise RefusedError(
                f"{room.name} is public, so nobody can be removed from it"
            )
        if isinstance(body, RoleChange):
            raise RefusedError(f"{room.name} is public, so it has no admins of its own")
        if isinstance(body, Invitation):
            raise RefusedError(f"{room.name} is public, so it needs no invitation")
        if isinstance(body, Addition):
            person = self._state.people.get(body.person)
            if person.is_removed:
                raise RefusedError(f"{person.nick} is no longer here")
        if isinstance(body, AdminAction):
            self._require_admin(sender, room)
        rules = self._state.rules.for_room(room)
        _check_not_archived(room, rules, body)
        if not rules.is_restricted or self._state.people.is_team_admin(sender):
            return
        # Only admins can add a webhook, so its alerts count as theirs.
        if not isinstance(body, Join | Addition | Reaction) and not alert_of(body):
            raise RefusedError(f"only admins can post in {room.name} or change it")

    def _authorize_private(
        self, sender: PersonId, room: PrivateRoom, body: SendableBody
    ) -> None:
        # ``RoomActions`` checks membership, and changes to it, when it signs.
        if isinstance(body, RosterNotice):
            return
        if isinstance(body, Restrict | Join | Addition):
            raise RefusedError(f"cannot {body.kind} {room.name}, which is private")
        if isinstance(body, Action):
            self._access.require_member(room, sender)
            self._require_admin(sender, room)
        elif is_group(room):
            self._authorize_in_group(sender, room)
        else:
            _check_not_archived(room, self._state.rules.for_room(room), body)

    def _authorize_in_group(self, sender: PersonId, room: PrivateRoom) -> None:
        """
        Check a message to a group as if it were a direct message to each member.

        A group is addressed by nicks, and whoever has taken over a nick can start one.
        Rules do not apply, or a modified founder could archive the group for good.
        """
        view = self._access.view(room, sender)
        if view is None:
            return
        people = self._state.people
        for member in view.members:
            if not people.get(member.person).is_removed:
                people.trust.require(member.person, sender)

    def _require_admin(self, person: PersonId, room: Room) -> None:
        if self.is_admin(person, room):
            return
        people = self._state.people
        if isinstance(room, PrivateRoom):
            raise RefusedError(f"you are not an admin of {room.name}")
        if people.roster is None:
            raise RefusedError(
                "only a team's admins can do that, and this node is not in a team"
            )
        if people.is_team_admin(person):
            raise RefusedError("you can act as an admin only on your own computer")
        raise RefusedError(f"only the team's admins can do that in {room.name}")


def _check_not_archived(room: Room, rules: RoomRules, body: SendableBody) -> None:
    """Refuse everything in an archived room except leaving and managing it."""
    is_moderation = isinstance(body, Action) and not isinstance(body, Addition)
    if rules.is_archived and not is_moderation:
        raise RefusedError(f"{room.name} is archived; restore it to send messages")
