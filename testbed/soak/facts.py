"""
Work out from a history what each device must show, may show and must never see.

The product's promises leave room for concurrency. A message that is sent while its
sender is being removed may be kept or discarded, for example. The rules demand only
what follows from the order of events that the history proves. The strongest such proof
is a checkpoint: every device knows of everything that was completed before it.

docs/explanation/testing.md lists every exception that is made here and in the rules.
"""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any, TypeVar

from msgspec.structs import replace

from gossipchat.chat.files.events import REPLICA_COUNT
from gossipchat.chat.node.services.alerts.webhooks import REFUSAL_NOTICE_START
from testbed.soak.history import (
    Checkpoint,
    CredentialIssued,
    CredentialRevoked,
    DeviceAdded,
    DeviceKind,
    DevicesRemoved,
    Event,
    Fault,
    FaultKind,
    Outcome,
    RoomInvitation,
    RoomKick,
    Row,
    RunStarted,
    Shown,
    ShownLive,
    Snapshot,
    Write,
    WriteKind,
    marker_in,
)

EventT = TypeVar("EventT", bound=Event)

MESSAGE_KINDS = (WriteKind.SAY, WriteKind.REPLY, WriteKind.FILE, WriteKind.ALERT)


class Facts:
    """An index of the events in a soak test's history, which the rules query."""

    def __init__(self, events: Sequence[Event]) -> None:
        self._events: dict[type, list[Any]] = defaultdict(list)
        for event in events:
            self._events[type(event)].append(event)
        self.is_shared_key = any(run.is_shared_key for run in self.all(RunStarted))
        self.devices = {added.device: added for added in self.all(DeviceAdded)}
        self.person_of = {name: added.person for name, added in self.devices.items()}
        self._hosts = {added.host for added in self.devices.values()}
        self.credentials = {e.credential: e for e in self.all(CredentialIssued)}
        self.revocations = {e.credential: e for e in self.all(CredentialRevoked)}
        self.writes = {write.marker: write for write in self.all(Write)}
        self._complete_ids()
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
        self._changes = self._index_changes()
        self.first_shown = self._index_first_shown()
        """When each device first showed each message, by device and message ID."""

    def all(self, event_type: type[EventT]) -> list[EventT]:
        return self._events[event_type]

    def _complete_ids(self) -> None:
        """Take the ID of an alert or an unacknowledged message from a reader."""
        for shown in self.all(Shown):
            write = self.writes.get(marker_in(shown.row.text))
            if write and write.kind in MESSAGE_KINDS and not write.id:
                self.writes[write.marker] = replace(write, id=shown.row.id)

    def _index_changes(self) -> dict[tuple[str, WriteKind], list[Write]]:
        """Group the writes that may have taken effect by their target and kind."""
        changes: dict[tuple[str, WriteKind], list[Write]] = defaultdict(list)
        for write in self.writes.values():
            if write.outcome is not Outcome.REFUSED:
                changes[write.target, write.kind].append(write)
        return changes

    def _index_first_shown(self) -> dict[tuple[str, str], float]:
        first_shown: dict[tuple[str, str], float] = {}
        for shown in self.all(Shown):
            first_shown.setdefault((shown.device, shown.row.id), shown.at)
        return first_shown

    @cached_property
    def rows(self) -> list[tuple[str, Row, float]]:
        """Each row that a device has streamed or listed, and when it first did."""
        first_seen: dict[tuple[str, Row], float] = {}
        for shown in (*self.all(Shown), *self.all(ShownLive)):
            first_seen.setdefault((shown.device, shown.row), shown.at)
        for checkpoint in self.all(Checkpoint):
            for snapshot in checkpoint.snapshots:
                for row in snapshot.rows:
                    first_seen.setdefault((snapshot.device, row), checkpoint.at)
        return [(device, row, at) for (device, row), at in first_seen.items()]

    def write_with_id(self, message_id: str) -> Write | None:
        return self._by_id.get(message_id)

    def write_of(self, row: Row) -> Write | None:
        """Return the recorded send that created a message, or None if there is none."""
        return self._by_id.get(row.id) or self.writes.get(marker_in(row.text))

    def refusal_behind(self, row: Row) -> Write | None:
        """If a message is a webhook's notice, return an alert that justifies it."""
        if not row.text.startswith(REFUSAL_NOTICE_START):
            return None
        failed = (
            write
            for write in self.writes.values()
            if write.kind is WriteKind.ALERT
            and write.outcome is not Outcome.ACKNOWLEDGED
            and write.conversation == row.conversation
            and self.person_of[write.device] == row.sender
        )
        return next(failed, None)

    def changes_to(self, message: Write, kind: WriteKind, before: float) -> list[Write]:
        """Return the edits or deletions of a message that may have taken effect."""
        changes = self._changes.get((message.marker, kind), [])
        return [change for change in changes if change.started < before]

    def faults(self, *kinds: FaultKind) -> Iterable[Fault]:
        return (fault for fault in self._faults if fault.kind in kinds)

    # --- Nodes and their guests -------------------------------------------------------

    def node_of(self, device: str) -> str:
        """Return the host of a phone or a bot, or else the device itself."""
        added = self.devices.get(device)
        return added.host if added and added.host else device

    def member_name(self, node: str) -> str:
        return self.devices[node].replaces or node

    def guests_of(self, node: str, at: float) -> list[str]:
        """Return the phones and bots that a node has had by the given time."""
        return [d.device for d in self.devices.values() if d.host == node and d.at < at]

    def shares_keys(self, device: str) -> bool:
        """Return whether a device's node decrypts messages for other people too."""
        return self.node_of(device) in self._hosts

    def is_phone_only(self, person: str) -> bool:
        kinds = [d.kind for d in self.devices.values() if d.person == person]
        return kinds == [DeviceKind.PHONE]

    def is_revoked(self, credential: str, at: float) -> bool:
        """Return whether a credential's node must refuse it from the given time on."""
        revocation = self.revocations.get(credential)
        if revocation is not None and revocation.at < at:
            return True
        issued = self.credentials.get(credential)
        removal = None if issued is None else self.removals.get(issued.device)
        return removal is not None and self.is_settled(removal, at)

    def may_be_revoked(self, credential: str, at: float) -> bool:
        """Return whether anything that ends a credential had begun by ``at``."""
        revocation = self.revocations.get(credential)
        if revocation is not None and revocation.started < at:
            return True
        return self.is_removed(self.credentials[credential].device, at)

    def had_wrong_clock(self, device: str, since: float, until: float) -> bool:
        """Return whether the clock of a device's node was wrong during a period."""
        node = self.node_of(device)
        return any(
            node in group and fault.started < until and since < fault.at
            for fault in self.faults(FaultKind.CLOCK_JUMP)
            for group in fault.groups
        )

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

    def current_nodes(self, checkpoint: Checkpoint) -> list[Snapshot]:
        """Return those of the ``current`` snapshots that are not from phones."""
        snapshots = self.current(checkpoint)
        return [each for each in snapshots if not self.devices[each.device].host]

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

    @staticmethod
    def is_after(expulsion: DevicesRemoved | RoomKick | None, write: Write) -> bool:
        """Return whether a message was sent after a removal or a kick, if any."""
        return expulsion is not None and expulsion.at < write.started

    def may_have_lost_replicas(self, file: Write, at: float) -> bool:
        """
        Return whether all replicas of a file may have been removed in a single round.

        Only the round of the uploader's removal and later rounds count. While the
        uploader is in the team, it replaces any replica that is lost. In a shared-key
        cluster, a lost replica is only replaced after a day, so all rounds count as
        one.
        """
        if not self.is_removed(file.device, at):
            return False
        if self.is_shared_key:
            lost = [node for node in self.removals if self.is_removed(node, at)]
            return len(lost) > REPLICA_COUNT
        uploader_removal = self.removals[file.device]
        removals_per_round = Counter(
            bisect_right(self._checkpoint_times, removal.at)
            for device, removal in self.removals.items()
            if device != file.device
            and self.node_of(device) == device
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
        if person in write.room_members or self.is_settled(invitation, write.started):
            return True
        return invitation.with_history and self.is_settled(write, invitation.started)

    def may_be_history(self, device: str, write: Write) -> bool:
        """Return whether a message may predate the first link of a device's node."""
        node = self.node_of(device)
        is_local = self.node_of(write.device) == node
        return not is_local and not self.is_settled(self.devices[node], write.started)

    def may_skip_in_tail(self, device: str, write: Write) -> bool:
        """
        Return whether a message may have passed a tail before its reader could see it.

        A node numbers a message when it first decrypts it for any of its people.
        """
        invitation = self.invitations.get((write.conversation, self.person_of[device]))
        if invitation is None or not self.shares_keys(device):
            return False
        events = (invitation, self.devices[device])
        return not all(self.is_settled(event, write.started) for event in events)

    def why_secret(self, device: str, write: Write) -> str:
        """Return why a device must never show a message's text, or "" if it may."""
        # A node with several people has to enforce what encryption does for the others,
        # and can do that only once it knows of a change.
        return self._why_secret(device, write, must_be_known=self.shares_keys(device))

    def why_secret_on_disk(self, node: str, write: Write, at: float) -> str:
        """Return why a node must not store a text for anyone, or "" if it may."""
        devices = [node, *self.guests_of(node, at)]
        reasons = [self._why_secret(d, write, must_be_known=False) for d in devices]
        return reasons[0] if all(reasons) else ""

    def takes_part(self, device: str, conversation: str) -> bool:
        """Return whether a device's person has ever been part of a conversation."""
        person = self.person_of[device]
        if conversation.startswith("&"):
            return (conversation, person) in self.invitations
        return self._is_party_to(person, conversation)

    def _why_secret(self, device: str, write: Write, *, must_be_known: bool) -> str:
        if device == write.device:
            return ""
        removal = self.removals.get(device)
        if removal and self.is_settled(removal, write.started):
            return "it had been removed from the team"
        if write.conversation.startswith("#"):
            return ""
        if removal and not must_be_known and _sender_knew(removal, write):
            return "the sender had removed it from the team"
        if not self.takes_part(device, write.conversation):
            return "its person was never part of the conversation"
        if write.conversation.startswith("@"):
            return ""
        person = self.person_of[device]
        return self._why_secret_in_room(person, write, must_be_known=must_be_known)

    def _why_secret_in_room(
        self, person: str, write: Write, *, must_be_known: bool
    ) -> str:
        invitation = self.invitations[write.conversation, person]
        is_earlier = self.is_settled(write, invitation.started) or (
            write.outcome is not Outcome.UNKNOWN
            and write.at < invitation.started
            and not must_be_known
        )
        if is_earlier and not invitation.with_history:
            return "its person was invited later, and without history"
        kick = self.kicks.get((write.conversation, person))
        if kick is None:
            return ""
        if self.is_settled(kick, write.started):
            return "its person had been kicked"
        if must_be_known or person == self.person_of[write.device]:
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
