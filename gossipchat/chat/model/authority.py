"""
Decide whether a moderator's action counts.

An *action* hides or unhides a message, or changes a room's rules. In a team's public
rooms, an action names the *appointment* that authorizes it: an admin's grant in the
roster, or the mode change with which an admin made its sender an operator. The end of
an appointment lists cutoffs (see ``log.chains``), and later actions do not count.

A room's topics and pins are judged like actions, but need an appointment only if
the room has mode ``+t`` at their position in the message order.

Operators cannot appoint anyone, so a verdict never depends on itself. An appointment's
validity depends only on the roster and on which entries are stored, not on their
timestamps or, once a feed has no gaps, on their order of arrival. When either changes,
the store judges the affected actions again.

Outside a team, a public room's rules are conventions. In a private room, a
message's key names the appointment. Decrypting voids the actions that lack one, and
gives a topic or a pin that lacks one the authority ``AS_MEMBER``.
"""

from bisect import bisect
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import IntEnum
from functools import cache
from typing import NamedTuple, Protocol

from gossipchat.chat.model.bodies import (
    AS_MEMBER,
    Action,
    Invitation,
    Kick,
    ModeChange,
    ModeChanges,
    Restrictable,
    Trait,
    Written,
)
from gossipchat.chat.model.conversation import (
    Conversation,
    PrivateRoom,
    PublicRoom,
    Room,
    is_group,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.room_view import PrivateRoomSummary
from gossipchat.chat.model.rules import NO_ENTRY, is_well_formed
from gossipchat.identity.person import PersonId
from gossipchat.identity.roster.admins import Admins, Appointment
from gossipchat.log.chains import (
    Anchor,
    ChainTrace,
    TipsByDevice,
    anchors_by_feed,
    trace_chains,
)
from gossipchat.log.feed import Feed
from gossipchat.types import EntryId, FeedId, RoomName

_Operators = dict[tuple[PersonId, bytes], Appointment]
"""The current and former appointments in a room, by person and ID."""


class _TopicMode(NamedTuple):
    """A change to mode ``t``, and its position in the message order."""

    position: tuple[int, EntryId]
    is_set: bool


class ActionVerdict(IntEnum):
    """Whether an action counts. The values are stored, and are positive if it does."""

    SUSPENDED = -2
    """A rule change that has outlived its batch and stopped counting. It could not be
    fetched again, so it is stored in case the rest of a roster change restores it."""
    WAITING = -1
    """The action is unproven and did not count before, so it waits for its proof. A
    moderator could otherwise leave a gap in advance, and fill it after the cutoff."""
    VOID = 0
    COUNTS = 1
    UNPROVEN = 2
    """The action precedes a cutoff, but the hash chain between them has a gap. As after
    a removal, it goes on counting unless the missing entries show it to be a fork."""

    @property
    def counts(self) -> bool:
        """Whether the action currently has an effect."""
        return self > ActionVerdict.VOID


class StoredLog(Protocol):
    """The stored entries that verdicts depend on."""

    def operator_changes(self, room: Conversation) -> Iterable[ChatMessage]:
        """Return a room's actions that count, and that begin or end appointments."""

    def rule_changes(self, room: Conversation) -> Iterable[ChatMessage]:
        """Return the changes that moderators have made to a room, and that count."""

    def signed_feed(self, feed: FeedId) -> FeedId:
        """Return the ID that a feed was signed with. A branch has a different ID."""

    def branches(self, signed: FeedId) -> Sequence[Feed]:
        """Return a feed, along with its branches if it has forked."""

    def tip(self, feed: FeedId, last: int) -> bytes | None:
        """Return the hash of the batch that ends at an entry, if it is stored."""


class Judge:
    """
    Judge actions against one state of the roster and the log.

    Args:
        admins: The team's admins, or None outside a team.
        is_discarded: Returns whether the removal of its device has discarded an entry.
        log: The stored entries. Create a new judge after they, or the verdict on an
            appointment or on mode ``t``, have changed.
        private_rooms: The readable private rooms.
    """

    def __init__(
        self,
        admins: Admins | None,
        is_discarded: Callable[[EntryId], bool],
        log: StoredLog,
        private_rooms: Mapping[RoomName, PrivateRoomSummary],
    ) -> None:
        self._private_rooms = private_rooms
        self._admins = admins
        self._is_discarded = is_discarded
        self._log = log
        self._operators = cache(self._read_operators)
        self._topic_modes = cache(self._read_topic_modes)
        self._trace = cache(self._trace_chains)

    def verdict(self, action: ChatMessage) -> ActionVerdict:
        """Return whether an action counts."""
        body = action.body
        room = action.conversation
        if not isinstance(body, Action | Restrictable) or self._is_discarded(action.id):
            return ActionVerdict.VOID
        if isinstance(room, PrivateRoom):
            return self._verdict_in_private_room(room, action)
        if self._admins is None or not isinstance(room, PublicRoom):
            return ActionVerdict.COUNTS
        if isinstance(body, Restrictable) and not self._is_restricted(room, action):
            return ActionVerdict.COUNTS
        if body.authority == AS_MEMBER:
            is_allowed = body.kind.has(Trait.FOR_MEMBERS)
            return ActionVerdict.COUNTS if is_allowed else ActionVerdict.VOID

        appointment = self._admins.get(body.authority)
        if appointment is None and body.authority and not changes_operators(body):
            appointment = self._operators(room).get((action.sender, body.authority))
        return self._verdict_under(appointment, action)

    def _verdict_under(
        self, appointment: Appointment | None, action: ChatMessage
    ) -> ActionVerdict:
        """Return whether the appointment that an action names authorizes it."""
        if appointment is None or appointment.person != action.sender:
            return ActionVerdict.VOID
        if action.id.author in appointment.hosted:
            return ActionVerdict.VOID
        if appointment.cutoffs is None:
            return ActionVerdict.COUNTS
        return self._check_cutoffs(action.id, appointment.cutoffs)

    def _verdict_in_private_room(
        self, room: PrivateRoom, action: ChatMessage
    ) -> ActionVerdict:
        body = action.body
        is_by_member = isinstance(body, Restrictable) and body.authority == AS_MEMBER
        # A group has no rules, whatever its founder's software has written.
        if is_by_member and not is_group(room) and self._is_restricted(room, action):
            return ActionVerdict.VOID
        return ActionVerdict.COUNTS

    def _is_restricted(self, room: Room, message: ChatMessage) -> bool:
        modes = self._topic_modes(room)
        earlier = bisect(
            modes, (message.order_key, message.id), key=lambda mode: mode.position
        )
        return earlier > 0 and modes[earlier - 1].is_set

    def _read_topic_modes(self, room: Room) -> list[_TopicMode]:
        modes = [
            _TopicMode(position=(message.order_key, message.id), is_set=change.is_set)
            for message in self._log.rule_changes(room)
            for change in topic_mode_changes(message.body)
        ]
        # Someone who was invited without the history cannot read the earlier changes.
        if summary := self._private_rooms.get(room.name):
            invited = summary.invited_rules
            modes += [
                _TopicMode(position=(invited.order_key, NO_ENTRY), is_set=change.is_set)
                for change in invited.rules
                if change.mode == "t"
            ]
        return sorted(modes, key=lambda mode: mode.position)

    def _check_cutoffs(self, entry: EntryId, cutoffs: TipsByDevice) -> ActionVerdict:
        signed = self._log.signed_feed(entry.feed)
        tips = cutoffs.get(entry.author, ())
        anchors = anchors_by_feed(entry.author, tips).get(signed, ())
        is_valid = self._trace(signed, anchors).verdict(entry)
        if is_valid is None:
            return ActionVerdict.UNPROVEN
        return ActionVerdict.COUNTS if is_valid else ActionVerdict.VOID

    def _trace_chains(self, signed: FeedId, anchors: tuple[Anchor, ...]) -> ChainTrace:
        return trace_chains(anchors, self._log.branches(signed), self._log.tip)

    def _read_operators(self, room: PublicRoom) -> _Operators:
        begun = set()
        endings: dict[tuple[PersonId, bytes], list[TipsByDevice]] = {}
        for message in self._log.operator_changes(room):
            body = message.body
            if not isinstance(body, ModeChanges):
                continue
            for change in body.changes:
                if change.mode != "o" or change.person is None:
                    continue
                key = (change.person, change.appointment)
                if change.is_set:
                    begun.add(key)
                else:
                    endings.setdefault(key, []).append(body.cutoffs)
        return {
            (person, id): Appointment(person, _merge(endings.get((person, id), ())))
            for person, id in begun
        }


def is_action(message: ChatMessage) -> bool:
    """Return whether a message is an action, which has no effect until it is judged."""
    if isinstance(message.body, Written):
        return False
    if isinstance(message.body, Invitation | Kick):
        # In a private room, these only announce a change to its members.
        return isinstance(message.conversation, PublicRoom)
    if isinstance(message.body, Restrictable):
        return isinstance(message.conversation, Room)
    return isinstance(message.body, Action)


def changes_operators(body: object) -> bool:
    """Return whether a body appoints or demotes an operator."""
    if not isinstance(body, ModeChanges):
        return False
    return any(change.mode == "o" for change in body.changes)


def topic_mode_changes(body: object) -> list[ModeChange]:
    """Return the changes in a body that restrict the topic or lift that restriction."""
    changes = body.changes if isinstance(body, ModeChanges) else ()
    return [each for each in changes if each.mode == "t" and is_well_formed(each)]


def _merge(endings: Sequence[TipsByDevice]) -> TipsByDevice | None:
    """
    Combine the cutoffs with which admins have ended one appointment, if any have.

    As with concurrent removals, an entry stands if any of the admins had received it.
    """
    if not endings:
        return None
    devices = {device for cutoffs in endings for device in cutoffs}
    return {
        device: [tip for cutoffs in endings for tip in cutoffs.get(device, ())]
        for device in devices
    }
