"""
Decide which log entries to ignore because their device has left a team.

A device's removal lists the entries that remain valid. The device's other entries are
*discarded*, because a thief may have written them.
"""

from collections.abc import Iterator
from copy import copy
from hashlib import sha256

from gossipchat.base.types import AuthorKey, EntryId
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.protocol.core.events import RoomRecord, StoredName
from gossipchat.chat.team.identity.statements import NameStatement
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.chains import CutoffTip, ValidRanges, is_still_valid
from gossipchat.cluster.log.device_limits import DeviceLimits
from gossipchat.cluster.log.ranges import span


class DiscardedEntries:
    """
    Track which log entries are discarded because their device left the team's roster.

    A device's removal lists the entries that remain valid. The device's other entries
    are *discarded*: chat ignores them, because a thief may have written them.

    Replication checks the hash chains and reports which entries remain valid. Until it
    has, as at startup, this class relies on the sequence numbers in the roster alone.
    That is exact unless the device's key has signed a fork.

    Args:
        roster: The team's roster, or None outside a team.
        local_key: This node's key. Its own entries are never discarded.
    """

    def __init__(self, roster: TeamRoster | None, local_key: AuthorKey) -> None:
        self._local_key = local_key
        self._limits: DeviceLimits | None = None
        self._from_roster: dict[AuthorKey, ValidRanges] = {}
        """A cache of each device's valid ranges, computed from the sequence numbers in
        its removal without checking hashes."""
        self._reported: dict[AuthorKey, ValidRanges | None] = {}
        self._branch_records: dict[AuthorKey, frozenset[bytes]] = {}
        """For each device, the digests of its private room records that remain valid
        but are stored in a branch of a forked feed."""
        self._all_valid: set[AuthorKey] = set()
        """The reported devices whose stored entries are all valid, in every branch."""
        if roster is not None:
            self.follow(roster)

    def copy(self) -> "DiscardedEntries":
        """Return a snapshot, which another thread can use."""
        snapshot = copy(self)
        snapshot._from_roster = dict(self._from_roster)
        snapshot._reported = dict(self._reported)
        snapshot._branch_records = dict(self._branch_records)
        snapshot._all_valid = set(self._all_valid)
        return snapshot

    def has_entry(self, entry: EntryId) -> bool:
        """
        Return whether an entry must be ignored because its device has left the team.

        ``entry`` is the ID that the entry is stored under, which after a fork can
        differ from the ID that it was signed with.
        """
        return self._limits is not None and not is_still_valid(
            self.valid_ranges(entry.author), entry
        )

    def has_record(self, record: RoomRecord) -> bool:
        """
        Return whether a private room record was invalidated by its device's removal.

        The record's ID is not enough to decide, because a thief with the device's key
        can sign another record with the same ID.
        """
        device = record.id.author
        if device in self._all_valid:
            return not is_still_valid(self._ranges_in_roster(device), record.id)
        if not self.has_entry(record.id):
            return False
        in_branches = self._branch_records.get(device)
        return not in_branches or digest_of(record) not in in_branches

    def will_never_arrive(self, entry: EntryId) -> bool:
        """
        Return whether an entry will never be fetched, because its device was removed.

        Replication fetches only the entries that the removal lists as still valid.
        """
        is_former = self._limits is not None and entry.author in self._limits.cutoffs
        return is_former and self.has_entry(entry)

    def removal_tips(self, device: AuthorKey) -> list[CutoffTip]:
        """Return the cutoff tips of a device's removal, if it has been removed."""
        return [] if self._limits is None else sorted(self._limits.tips_of(device))

    def valid_ranges(self, device: AuthorKey) -> ValidRanges | None:
        """
        Return the ranges of a device's entries that remain valid after its removal.

        Returns None if the device is not restricted, so that all of its entries are
        valid.
        """
        if device in self._reported:
            return self._reported[device]
        return self._ranges_in_roster(device)

    def is_all_valid(self, device: AuthorKey) -> bool:
        """Return whether a removal is known to keep every entry that is stored here."""
        return device in self._all_valid

    def follows_from_roster(self, device: AuthorKey) -> bool:
        """Return whether the roster alone shows a device's valid room records."""
        if device in self._all_valid:
            return True  # Any fork came from a restored snapshot, and not from a thief.
        is_as_assumed = self.valid_ranges(device) == self._ranges_in_roster(device)
        return is_as_assumed and device not in self._branch_records

    def _ranges_in_roster(self, device: AuthorKey) -> ValidRanges | None:
        if self._limits is None or not self._limits.restricts(device):
            return None
        cutoffs = self._limits.cutoffs.get(device)
        if not cutoffs:
            return {}
        if device not in self._from_roster:
            # The tips are sorted, so the highest one of each epoch remains.
            ends = [{tip.epoch: tip.seq for tip in sorted(tips)} for tips in cutoffs]
            self._from_roster[device] = {
                epoch: span(1, min(end.get(epoch, 0) for end in ends))
                for epoch in sorted(set().union(*ends))
            }
        return self._from_roster[device]

    def follow(self, roster: TeamRoster) -> list[AuthorKey]:
        """
        Switch to a new team roster, and return the devices whose valid entries changed.
        """
        previous = self._limits
        self._limits = roster.limits_for(self._local_key)
        changed = [] if previous is None else self._limits.changed_since(previous)
        for device in changed:
            self._from_roster.pop(device, None)
            self.forget_report(device)
        return changed

    def set_valid_ranges(
        self, device: AuthorKey, valid: ValidRanges | None, *, is_all_valid: bool
    ) -> bool:
        """
        Record which of a device's entries are valid, and return whether that changed.
        """
        is_new = device not in self._reported or self._reported[device] != valid
        is_new |= is_all_valid != (device in self._all_valid)
        self.forget_report(device)
        self._reported[device] = valid
        if is_all_valid:
            self._all_valid.add(device)
        return is_new

    def forget_report(self, device: AuthorKey) -> None:
        """
        Discard what replication reported about which of a device's entries are valid.

        Until the next report, the sequence numbers in the team's roster decide.
        """
        self._reported.pop(device, None)
        self._all_valid.discard(device)

    def is_reported(self, device: AuthorKey) -> bool:
        """
        Return whether replication has reported which of a device's entries are valid.
        """
        return device in self._reported

    def set_branch_records(self, device: AuthorKey, digests: frozenset[bytes]) -> bool:
        """
        Record which private room records in a removed device's forked log remain valid.

        The records are identified by ``digest_of``, because a fork makes their IDs
        ambiguous. Returns True if the set of digests has changed.
        """
        previous = self._branch_records.pop(device, frozenset())
        if digests:
            self._branch_records[device] = digests
        return digests != previous


def valid_names(batch: Batch, valid: ValidRanges | None) -> Iterator[StoredName]:
    """
    Yield the statements in a batch with which people set their names.

    Entries outside the ranges in ``valid`` are skipped, unless ``valid`` is None.
    """
    for seq, entry in enumerate(batch.entries(), batch.first):
        entry_id = batch.feed.entry(seq)
        if entry.kind != EntryKind.PERSON or not is_still_valid(valid, entry_id):
            continue
        statement = NameStatement.decode(entry.body)
        if statement is not None:
            yield StoredName(entry=entry_id, statement=statement)


def digest_of(record: RoomRecord) -> bytes:
    """
    Return a hash of a private room record's ID, kind and body.

    The ID alone is ambiguous, because a forked log can have several records with one
    ID.
    """
    return sha256(f"{record.id} {record.kind} ".encode() + record.body).digest()
