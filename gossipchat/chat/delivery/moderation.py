"""
Check a local person's actions against a room's rules, before anything is sent.

The rules and their meanings are defined in ``rules``. In a team, receivers check the
actions of moderators again (see ``authority``).
"""

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from gossipchat.chat.core.events import SendRequest
from gossipchat.chat.core.state import ChatState
from gossipchat.chat.model.authority import changes_operators
from gossipchat.chat.model.bodies import (
    AS_MEMBER,
    Action,
    Archive,
    Hide,
    Invitation,
    Kick,
    ModeChange,
    ModeChanges,
    Redaction,
    Restrictable,
    RuleChange,
    SendableBody,
    Unhide,
)
from gossipchat.chat.model.conversation import (
    DirectConversation,
    PrivateRoom,
    PublicRoom,
    Room,
    is_group,
)
from gossipchat.chat.model.masks import mask_of
from gossipchat.chat.model.modes import validate_mode_changes
from gossipchat.chat.model.rules import (
    LIST_MODES,
    MAX_MASKS,
    PRIVATE_ROOM_MODES,
    RoomRules,
    RuleKey,
    RuleSubject,
)
from gossipchat.chat.model.validation import MAX_REASON_BYTES
from gossipchat.chat.presence.tracker import PresenceTable
from gossipchat.chat.private_rooms.room_actions import RoomActions
from gossipchat.errors import NotAdmittedError, RefusedError, UsageError
from gossipchat.identity.person import PersonId, PersonKind
from gossipchat.log.chains import appointment_cutoffs

APPOINTMENT_ID_BYTES = 16

REFUSAL_REASONS = {
    "b": "you are banned",
    "i": "the room is invite-only",
    "k": "the room key is missing or wrong",
    "l": "the room is full",
    "m": "the room is moderated, so only operators and voiced users can send messages",
    "n": "you must join the room first",
}


class Moderation:
    """Enforce the rules of rooms on the people who use this node."""

    def __init__(
        self,
        state: ChatState,
        presence: PresenceTable,
        room_actions: RoomActions,
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self._state = state
        self._presence = presence
        self._room_actions = room_actions
        self._random_bytes = random_bytes

    def rules(self, room: Room) -> RoomRules:
        """Return the current rules of a public or private room."""
        if isinstance(room, PrivateRoom):
            return self._room_actions.access.rules(room)
        return self._state.rules.for_room(room.name)

    def is_operator(self, person: PersonId, room: Room) -> bool:
        """
        Return whether a person may moderate a room.

        A room's operators may, and so may the team's admins if the room is public.
        """
        if self._is_in_team(room):
            return self._authority_of(person, room) != AS_MEMBER
        return self.rules(room).is_operator(person)

    def may_appoint(self, person: PersonId, room: Room) -> bool:
        """
        Return whether a person may make someone the operator of a public room.

        In a team only admins may. Elsewhere, anyone may claim a room without operators.
        """
        if not isinstance(room, PublicRoom):
            return False
        if self._is_in_team(room):
            return self._is_admin_in(person, room)
        return self.is_operator(person, room) or not self._is_restricted(room)

    def check_join(self, person: PersonId, room: Room, key: str | None) -> None:
        """Raise NotAdmittedError if a local person may not join a room."""
        self._room_actions.access.require_account(person)
        if isinstance(room, PrivateRoom):
            self._room_actions.access.require_member(room, person)
            return
        if self._is_admin_in(person, room):
            return
        others = sum(
            present.person != person for present in self._presence.in_room(room.name)
        )
        mode = self.rules(room).mode_blocking_join(self._subject(person), key, others)
        if mode:
            reason = REFUSAL_REASONS[mode]
            raise NotAdmittedError(f"cannot join {room.name}: {reason} (+{mode})", mode)

    def authorize(self, request: SendRequest) -> None:
        """
        Check that the sender may send a message.

        Raises:
            UsageError: The request is invalid.
            RefusedError: The room's rules forbid the request, or the sender's account
                has been removed.
        """
        sender = request.sender
        conversation = request.conversation
        body = request.body
        self._room_actions.access.require_account(sender)
        _validate(body)
        if isinstance(body, Redaction):
            return  # No rule may stop someone from deleting what they wrote.
        match conversation:
            case PublicRoom():
                self._authorize_public(sender, conversation, body)
            case PrivateRoom():
                self._authorize_private(sender, conversation, body)
            case DirectConversation() if isinstance(body, Action):
                raise UsageError(f"cannot use '{body.kind}' in a direct message")
        if isinstance(body, RuleChange) and isinstance(conversation, Room):
            self._check_room_for_rules(sender, conversation, body)

    def with_authority(self, request: SendRequest) -> SendRequest:
        """
        Add what receivers need in order to check an action in a room.

        Raises:
            UsageError: The result would be too large, or end an unknown appointment.
        """
        room = request.conversation
        body = request.body
        if isinstance(room, PrivateRoom) and isinstance(body, Restrictable):
            authority = None if self.is_operator(request.sender, room) else AS_MEMBER
            return replace(request, body=replace(body, authority=authority))
        if not isinstance(room, PublicRoom):
            return request
        if not isinstance(body, Action | Restrictable):
            return request
        if isinstance(body, ModeChanges):
            body = self._with_appointments(room, body)
        if self._is_in_team(room):
            body = replace(body, authority=self._authority_of(request.sender, room))
        return replace(request, body=body)

    def _authority_of(self, person: PersonId, room: Room) -> bytes:
        roster = self._state.people.roster
        if roster is not None and self._is_admin_in(person, room):
            return roster.people[person].grant
        return min(self.rules(room).appointments_of(person), default=AS_MEMBER)

    def _with_appointments(self, room: PublicRoom, body: ModeChanges) -> ModeChanges:
        """Name the appointments that mode changes begin or end, and add the cutoffs."""
        people = self._state.people
        rules = self.rules(room)
        changes = tuple(
            named for change in body.changes for named in self._name(room, change)
        )
        tips = {
            device: self._state.cutoff_tips(device)
            for change in changes
            if change.appointment and change.person and not change.is_set
            for device in (
                *people.devices_of(change.person),
                *people.former_devices_of(change.person),
            )
        }
        completed = ModeChanges(
            changes=changes,
            cutoffs=appointment_cutoffs(tips),
            is_archived=rules.is_archived if rules.needs_archive_confirmation else None,
        )
        validate_mode_changes(completed)
        return completed

    def _name(self, room: PublicRoom, change: ModeChange) -> Iterator[ModeChange]:
        """Yield a change once for each appointment that it concerns, or unchanged."""
        if change.mode != "o" or change.person is None:
            yield change
            return
        rules = self.rules(room)
        current = rules.appointments_of(change.person)
        if change.is_set and self._is_in_team(room):
            id = current[0] if current else self._random_bytes(APPOINTMENT_ID_BYTES)
            yield replace(change, appointment=id)
        elif current and not change.is_set:
            # Two admins may have appointed the person at the same time.
            yield from (replace(change, appointment=id) for id in current)
        elif self._is_in_team(room) and not rules.is_operator(change.person):
            # The change would seem to succeed, but end no appointment on other nodes.
            nick = self._state.people.get(change.person).nick
            raise RefusedError(
                f"this node knows of no appointment of {nick} as an operator of"
                f" {room.name}; if other nodes do, demote {nick} on one of those"
            )
        else:
            yield change

    def _check_room_for_rules(
        self, sender: PersonId, room: Room, body: RuleChange
    ) -> None:
        if isinstance(body, Kick):
            return  # A kick removes the person even if it leaves no rule behind.
        device = self._state.devices.writer_for(sender).key
        if not self._state.rules.has_room_for(device, room, body):
            raise RefusedError(
                f"this device cannot add any more modes, bans or invitations to"
                f" {room.name}, because there are too many already; change an existing"
                " rule, or use another device"
            )

    def _authorize_public(
        self, sender: PersonId, room: PublicRoom, body: SendableBody
    ) -> None:
        rules = self.rules(room)
        if rules.created_ms is None and not isinstance(body, Action):
            return  # The common case: the room has no rules.
        _check_not_archived(room, rules, body)
        match body:
            case ModeChanges():
                self._check_mode_changes(sender, room, body)
            case Kick():
                self._check_operator(sender, room)
            case Invitation():
                self._check_invitation(sender, room)
            case Archive() if self._is_restricted(room):
                self._check_operator(sender, room)
            case _:
                # This case includes archiving a room that has no operator, such as a
                # room that was created by a typo.
                is_in_room = self._is_in_room_or_enters(sender, room)
                self._check_message(sender, room, body, is_in_room=is_in_room)

    def _authorize_private(
        self, sender: PersonId, room: PrivateRoom, body: SendableBody
    ) -> None:
        # ``RoomActions`` checks membership, and changes to it, when it signs.
        if isinstance(body, Invitation | Kick):
            return
        if is_group(room) and not isinstance(body, Action):
            self._authorize_in_group(sender, room, body)
            return
        access = self._room_actions.access
        if not access.has_rules(room) and not isinstance(body, Action):
            return
        access.require_member(room, sender)
        _check_not_archived(room, self.rules(room), body)
        if isinstance(body, ModeChanges):
            _check_private_room_modes(room, body)
            self._check_mode_changes(sender, room, body)
        elif isinstance(body, Archive):
            self._check_operator(sender, room)
        else:
            self._check_message(sender, room, body, is_in_room=True)

    def _authorize_in_group(
        self, sender: PersonId, room: PrivateRoom, body: SendableBody
    ) -> None:
        """
        Check a message to a group as if it were a direct message to each member.

        A group is addressed by nicks, and whoever has taken over a nick can start one.
        Rules do not apply, or a modified founder could archive the group for good.
        """
        view = self._room_actions.access.view(room, sender)
        if view is None or isinstance(body, Redaction):
            return
        people = self._state.people
        for member in view.members:
            if not people.get(member.person).is_removed:
                people.require_trusted(member.person, sender)

    def _check_message(
        self, sender: PersonId, room: Room, body: SendableBody, *, is_in_room: bool
    ) -> None:
        if self._is_admin_in(sender, room):
            return
        rules = self.rules(room)
        mode = rules.mode_blocking_send(self._subject(sender), is_in_room=is_in_room)
        if mode:
            reason = REFUSAL_REASONS[mode]
            raise RefusedError(f"cannot send to {room.name}: {reason} (+{mode})")
        is_reserved = isinstance(body, Restrictable) and rules.has("t")
        if isinstance(body, Hide | Unhide) or is_reserved:
            self._check_operator(sender, room)
        if isinstance(body, Hide) and isinstance(room, PublicRoom):
            self._check_may_hide(sender, room, body)

    def _check_may_hide(self, operator: PersonId, room: PublicRoom, body: Hide) -> None:
        """
        Stop a guest from hiding messages that predate their claim to a room.

        Outside a team, anyone can become the operator of a room that has none, and
        could otherwise hide its whole history.
        """
        is_guest = self._state.people.get(operator).kind is PersonKind.GUEST
        claim = self.rules(room).registers.get(RuleKey(name="o", person=operator))
        if not is_guest or claim is None:
            return
        claimed_order_key, _ = claim.position
        if (body.target.order_key or 0) < claimed_order_key:
            raise RefusedError(
                "as a guest, you cannot hide messages that were sent before you became"
                f" an operator of {room.name}"
            )

    def _check_invitation(self, sender: PersonId, room: PublicRoom) -> None:
        rules = self.rules(room)
        # An invitation overrides a ban, so a banned person must not invite anyone.
        if rules.has("i") or rules.is_banned(self._subject(sender)):
            self._check_operator(sender, room)

    def _check_mode_changes(
        self, sender: PersonId, room: Room, body: ModeChanges
    ) -> None:
        needs_admin = self._is_in_team(room) and changes_operators(body)
        if needs_admin and not self._is_admin_in(sender, room):
            raise RefusedError(
                f"only the team's admins can change the operators of {room.name}"
            )
        claim = ModeChange(mode="o", is_set=True, person=sender)
        self._check_operator(sender, room, is_claiming=claim in body.changes)
        rules = self.rules(room)
        for mode in LIST_MODES:
            added = sum(
                change.is_set and change.mode == mode for change in body.changes
            )
            if added and len(rules.masks(mode)) + added > MAX_MASKS:
                raise RefusedError(
                    f"the +{mode} list of {room.name} is full ({MAX_MASKS} masks)"
                )

    def _check_operator(
        self, person: PersonId, room: Room, *, is_claiming: bool = False
    ) -> None:
        """
        Raise RefusedError unless the person is an operator or may make themselves one.

        ``is_claiming`` means that the person is giving themselves mode ``+o``. Anyone
        outside a team may do that in a public room that has no operator.
        """
        if self.is_operator(person, room):
            return
        if self._is_in_team(room) and self._state.people.is_team_admin(person):
            raise RefusedError(
                "a hosted device cannot act as an admin; do this on your computer"
            )
        if self._is_in_team(room):
            raise RefusedError(
                f"you are not an operator of {room.name}; ask one of the team's admins"
            )
        if isinstance(room, PrivateRoom) or self._is_restricted(room):
            raise RefusedError(f"you are not an operator of {room.name}")
        if not is_claiming:
            raise RefusedError(
                f"only an operator can do that, and {room.name} has none right now;"
                " give yourself mode +o first"
            )

    def _is_restricted(self, room: PublicRoom) -> bool:
        """
        Return whether only moderators may archive a room, or claim it.

        Outside a team, that takes an operator who is in the room and reachable, since
        there is no other way to replace one who has gone.
        """
        rules = self.rules(room)
        if self._is_in_team(room):
            return rules.is_restricted
        return any(
            present.reachable and rules.is_operator(present.person)
            for present in self._presence.in_room(room.name)
        )

    def _is_in_team(self, room: Room) -> bool:
        """Return whether a room is one of a team's public rooms."""
        return isinstance(room, PublicRoom) and self._state.people.roster is not None

    def _is_admin_in(self, person: PersonId, room: Room) -> bool:
        """Return whether a room is public, and the person is an admin on this node."""
        people = self._state.people
        has_rank = people.is_team_admin(person) and not people.hosted_device(person)
        return isinstance(room, PublicRoom) and has_rank

    def _is_in_room_or_enters(self, sender: PersonId, room: PublicRoom) -> bool:
        """
        Return whether the sender counts as being in a room.

        Someone who sends without a session, for example from a script, joins the room
        implicitly.

        Raises:
            NotAdmittedError: The room's modes do not allow the sender to join.
        """
        presence = self._presence.get(sender)
        if presence is not None and room.name in presence.rooms:
            return True
        if self._presence.has_session(sender):
            return False
        self.check_join(sender, room, key=None)
        return True

    def _subject(self, id: PersonId) -> RuleSubject:
        state = self._state
        presence = self._presence.get(id)
        person = state.people.get(id)
        # A person has the same mask on all devices, so a ban applies to all of them.
        device = person.devices[0] if person.devices else state.local_key
        node = state.people.node_of(device)
        is_local = node == state.local_key
        mask = mask_of(
            person,
            node=state.name if is_local else self._presence.node_name(node),
            device=device,
            username=presence.username if presence else "",
        )
        return RuleSubject(id=id, mask=mask)


def _validate(body: SendableBody) -> None:
    if isinstance(body, ModeChanges):
        validate_mode_changes(body)
    elif isinstance(body, Kick):
        size = len(body.reason.encode(errors="replace"))
        if size > MAX_REASON_BYTES:
            raise UsageError(
                f"the reason is too long (at most {MAX_REASON_BYTES} bytes)"
            )


def _check_not_archived(room: Room, rules: RoomRules, body: SendableBody) -> None:
    """Refuse everything in an archived room except restoring and moderating it."""
    is_moderation = isinstance(body, Action) and not isinstance(body, Invitation)
    if rules.is_archived and not is_moderation:
        raise RefusedError(f"{room.name} is archived; restore it to send messages")


def _check_private_room_modes(room: PrivateRoom, body: ModeChanges) -> None:
    for change in body.changes:
        if change.mode not in (*PRIVATE_ROOM_MODES, "o"):
            raise RefusedError(
                f"cannot change mode {change.mode} in {room.name}: a private room is"
                " always secret and invite-only"
            )
