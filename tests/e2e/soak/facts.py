"""
Work out from a history what each device must show, may show and must never see.

The product's promises leave room for concurrency. A message that is sent while its
sender is being removed may be kept or discarded, for example. The rules demand only
what follows from the order of events that the history proves. The strongest such proof
is a
checkpoint: every device knows of everything that was completed before it.
"""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import TypeVar

from gossipchat.files.events import REPLICA_COUNT
from tests.e2e.soak.history import (
    Checkpoint,
    DeviceAdded,
    DevicesRemoved,
    Event,
    Fault,
    FaultKind,
    Outcome,
    RoomInvitation,
    RoomKick,
    Row,
    Shown,
    Snapshot,
    Write,
    WriteKind,
    marker_in,
)

EventT = TypeVar("EventT", bound=Event)

MESSAGE_KINDS = (WriteKind.SAY, WriteKind.REPLY, WriteKind.FILE)


class Facts:
    """An index of the events in a soak test's history, which the rules query."""

    def __init__(self, events: Sequence[Event]) -> None:
        self._events = events
        self.person_of = {e.device: e.person for e in self.all(DeviceAdded)}
        self.writes = {write.marker: write for write in self.all(Write)}
        self.removals = {
            device: removal
            for removal in self.all(DevicesRemoved)
            for device in removal.devices
        }
        self.invitations = {(e.room, e.person): e for e in self.all(RoomInvitation)}
        self.kicks = {(e.room, e.person): e for e in self.all(RoomKick)}
        self._faults = self.all(Fault)
        self._checkpoint_times = [checkpoint.at for checkpoint in self.all(Checkpoint)]
        self._by_id = {write.id: write for write in self.writes.values() if write.id}
        self._changes: dict[tuple[str, WriteKind], list[Write]] = defaultdict(list)
        for write in self.writes.values():
            if write.outcome is not Outcome.REFUSED:
                self._changes[write.target, write.kind].append(write)
        self.first_shown: dict[tuple[str, str], float] = {}
        """When each device first showed each message, by device and message ID."""
        for shown in self.all(Shown):
            self.first_shown.setdefault((shown.device, shown.row.id), shown.at)

    def all(self, event_type: type[EventT]) -> list[EventT]:
        return [event for event in self._events if isinstance(event, event_type)]

    def write_of(self, row: Row) -> Write | None:
        """Return the recorded send that created a message, or None if there is none."""
        return self._by_id.get(row.id) or self.writes.get(marker_in(row.text))

    def changes_to(self, message: Write, kind: WriteKind, before: float) -> list[Write]:
        """Return the edits or deletions of a message that may have taken effect."""
        changes = self._changes.get((message.marker, kind), [])
        return [change for change in changes if change.started < before]

    def faults(self, *kinds: FaultKind) -> Iterable[Fault]:
        return (fault for fault in self._faults if fault.kind in kinds)

    # --- Order ------------------------------------------------------------------------

    def is_settled(self, event: Event, before: float) -> bool:
        """
        Return whether the test took a checkpoint between an event and a later time.
        """
        times = self._checkpoint_times
        return bisect_right(times, event.at) < bisect_right(times, before)

    def is_removed(self, device: str, at: float) -> bool:
        """Return whether the removal of a device had begun by the given time."""
        return device in self.removals and self.removals[device].started < at

    def current(self, checkpoint: Checkpoint) -> list[Snapshot]:
        """Return the snapshots of the devices that have not been removed."""
        return [
            snapshot
            for snapshot in checkpoint.snapshots
            if not self.is_removed(snapshot.device, checkpoint.at)
        ]

    # --- Whether a write counts -------------------------------------------------------

    def is_guaranteed(self, write: Write, at: float) -> bool:
        """
        Return whether a write was acknowledged before ``at`` and is sure to be valid.
        """
        is_acknowledged = write.outcome is Outcome.ACKNOWLEDGED and write.at < at
        return is_acknowledged and not self.may_be_void(write, at)

    def may_be_void(self, write: Write, at: float) -> bool:
        """
        Return whether a write may be invalid because its sender was removed or kicked.
        """
        for expulsion in self._expulsions_of_sender(write, at):
            received_at = self.first_shown.get((expulsion.by, write.id), at)
            was_received = received_at < expulsion.started
            if not was_received and not self.is_settled(write, expulsion.started):
                return True
        return False

    def is_void(self, write: Write, at: float) -> bool:
        """Return whether a message was sent after its sender was removed or kicked."""
        expulsions = self._expulsions_of_sender(write, at)
        return any(expulsion.at < write.started for expulsion in expulsions)

    def may_have_lost_replicas(self, file: Write, at: float) -> bool:
        """
        Return whether all replicas of a file may have been removed in a single round.

        Only the round of the uploader's removal and later rounds count. While the
        uploader is in the team, it replaces any replica that is lost.
        """
        if not self.is_removed(file.device, at):
            return False
        uploader_removal = self.removals[file.device]
        removals_per_round = Counter(
            bisect_right(self._checkpoint_times, removal.at)
            for device, removal in self.removals.items()
            if device != file.device
            and removal.started < at
            and not self.is_settled(removal, uploader_removal.started)
        )
        return any(count >= REPLICA_COUNT for count in removals_per_round.values())

    def _expulsions_of_sender(
        self, write: Write, at: float
    ) -> list[DevicesRemoved | RoomKick]:
        removal = self.removals.get(write.device)
        kick = self.kicks.get((write.conversation, self.person_of[write.device]))
        return [e for e in (removal, kick) if e is not None and e.started < at]

    # --- Who reads a write ------------------------------------------------------------

    def must_read(self, device: str, write: Write, at: float) -> bool:
        """
        Return whether a device on the team must be able to read a given valid message.
        """
        person = self.person_of[device]
        if not write.conversation.startswith("&"):
            return self._is_party_to(person, write.conversation)
        invitation = self.invitations.get((write.conversation, person))
        kick = self.kicks.get((write.conversation, person))
        if invitation is None or invitation.at > at or (kick and kick.started < at):
            return False
        if person in write.room_members:
            return True
        return invitation.with_history and self.is_settled(write, invitation.started)

    def why_secret(self, device: str, write: Write) -> str:
        """
        Return why a device must never see a message's text, or "" if it may see it.
        """
        if device == write.device:
            return ""
        removal = self.removals.get(device)
        if removal and self.is_settled(removal, write.started):
            return "it had been removed from the team"
        is_public = write.conversation.startswith("#")
        if removal and not is_public and _sender_knew(removal, write):
            return "the sender had removed it from the team"
        person = self.person_of[device]
        if write.conversation.startswith("&"):
            return self._why_secret_in_room(person, write)
        if not self._is_party_to(person, write.conversation):
            return "the direct message is between other people"
        return ""

    def _why_secret_in_room(self, person: str, write: Write) -> str:
        invitation = self.invitations.get((write.conversation, person))
        if invitation is None:
            return "its person was never invited to the room"
        is_earlier = (
            write.outcome is not Outcome.UNKNOWN and write.at < invitation.started
        )
        if is_earlier and not invitation.with_history:
            return "its person was invited later, and without history"
        kick = self.kicks.get((write.conversation, person))
        if kick is None or person == self.person_of[write.device]:
            return ""
        # A sender that knew of the invitation, but no longer lists the person, must
        # have learned of the kick.
        was_unlisted = bool(write.room_members) and person not in write.room_members
        if was_unlisted and self.is_settled(invitation, write.started):
            return "the sender knew that its person had been kicked"
        return ""

    @staticmethod
    def _is_party_to(person: str, conversation: str) -> bool:
        """Return whether a conversation is public, or the person is a party to it."""
        return conversation.startswith("#") or person in conversation[1:].split(":")


def _sender_knew(removal: DevicesRemoved, write: Write) -> bool:
    return removal.by == write.device and removal.at < write.started
