"""
The promises that a history is checked against.

Each rule yields a description of every violation that it finds. Its docstring states
the promise. "Guarantee N" refers to the list in docs/explanation/architecture.md.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from itertools import pairwise

from tests.e2e.soak.facts import MESSAGE_KINDS, Facts
from tests.e2e.soak.history import (
    Checkpoint,
    Downloaded,
    Fault,
    FaultKind,
    Malfunction,
    MembersListed,
    Outcome,
    ReceiptChecked,
    Row,
    Shown,
    Snapshot,
    Write,
    WriteKind,
)

DETECTION_DEADLINE = 30.0
"""Seconds after which an unreachable member must not be listed as alive. The longest
documented delay is 24 s."""

KEY_CHANGE_DEADLINE = 5.0
"""Seconds in which a running node must switch keys. It is documented to take 0.3 s."""

DISK_RECOVERY_DEADLINE = 30.0
"""Seconds for which a node may refuse messages after space was freed on its disk."""

MAX_MEMORY_BYTES = 200_000_000

OUTAGES = (FaultKind.KILL, FaultKind.STOP, FaultKind.PAUSE)

Violations = Iterator[str]


# --- Rules that hold at all times -----------------------------------------------------


def nodes_keep_running(facts: Facts) -> Violations:
    """Check that no fault makes a node exit, hang or hit a bug (guarantee 7)."""
    for malfunction in facts.all(Malfunction):
        yield f"{malfunction.device} {malfunction.description}".strip()
    for write in facts.writes.values():
        # The client raises the base class only for an internal error.
        if write.error.startswith("GossipChatError"):
            yield f"{write.device} failed on {_describe(write)}: {write.error}"


def chat_depends_on_no_other_node(facts: Facts) -> Violations:
    """
    Check that a node accepts public messages even if other nodes fail (guarantee 1).
    """
    for write in facts.writes.values():
        is_plain = write.kind is WriteKind.SAY and write.conversation.startswith("#")
        if not is_plain or write.outcome is not Outcome.REFUSED:
            continue
        is_excused = any(
            fault.device == write.device
            and fault.started < write.at
            and write.started < fault.at + DISK_RECOVERY_DEADLINE
            for fault in facts.faults(FaultKind.FULL_DISK, FaultKind.STOP)
        )
        if not is_excused and not facts.is_removed(write.device, write.at):
            yield f"{write.device} refused {_describe(write)}: {write.error}"


def messages_are_authentic(facts: Facts) -> Violations:
    """
    A node shows only what was sent, with its real sender and conversation (guarantee
    7). A refused request has no effect.
    """
    for device, row, at in _all_rows(facts):
        write = facts.write_of(row)
        if write is None or write.kind not in MESSAGE_KINDS:
            yield f"{device} shows {row.id}, which nobody sent: {row.text!r}"
        elif write.outcome is Outcome.REFUSED:
            yield f"{device} shows {_describe(write)}, which was refused"
        elif problem := _falsification(facts, row, write, at):
            yield f"{device} shows {_describe(write)} with the wrong {problem}"


def messages_appear_once(facts: Facts) -> Violations:
    """A message is shown once, even by a stream that is resumed (guarantee 4)."""
    streamed = Counter((shown.device, shown.row.id) for shown in facts.all(Shown))
    for (device, message_id), count in streamed.items():
        if count > 1:
            yield f"the tail of {device} showed {message_id} {count} times"
    for _, snapshot in _all_snapshots(facts):
        for message_id, count in Counter(row.id for row in snapshot.rows).items():
            if count > 1:
                yield f"{snapshot.device} lists {message_id} {count} times"


def messages_have_one_id(facts: Facts) -> Violations:
    """An ID is never reused, and a retry with the same token sends nothing new."""
    acknowledged = Counter(write.id for write in facts.writes.values() if write.id)
    for message_id, count in acknowledged.items():
        if count > 1:
            yield f"{count} messages were acknowledged with the ID {message_id}"
    ids: dict[str, set[str]] = defaultdict(set)
    for _, row, _ in _all_rows(facts):
        if write := facts.write_of(row):
            ids[write.marker].update(filter(None, [row.id, write.id]))
    for marker, message_ids in ids.items():
        if len(message_ids) > 1:
            yield f"{marker} has several IDs: {sorted(message_ids)}"


def order_is_the_same_everywhere(facts: Facts) -> Violations:
    """All nodes list messages in one order, which never changes (guarantee 4)."""
    sort_keys: dict[str, str] = {}
    for device, row, _ in _all_rows(facts):
        if sort_keys.setdefault(row.id, row.sort_key) != row.sort_key:
            yield f"{device} has another sort key for {row.id}"
    for _, snapshot in _all_snapshots(facts):
        for first, second in pairwise(snapshot.rows):
            is_same_conversation = first.conversation == second.conversation
            if is_same_conversation and first.sort_key > second.sort_key:
                yield f"{snapshot.device} lists {first.id} before {second.id}"


def replies_follow_their_parents(facts: Facts) -> Violations:
    """
    A reply sorts after its parent, however wrong the clocks are. It is also streamed
    after its parent, unless it is flagged as lacking context (guarantee 4).
    """
    sort_keys = {row.id: row.sort_key for _, row, _ in _all_rows(facts)}
    for device, row, _ in _all_rows(facts):
        if row.reply_to in sort_keys and row.sort_key <= sort_keys[row.reply_to]:
            yield f"{device} sorts {row.id} before its parent"
    for shown in facts.all(Shown):
        row = shown.row
        if row.reply_to is None or shown.is_flagged:
            continue
        if facts.first_shown.get((shown.device, row.reply_to), 0) > shown.at:
            yield f"{shown.device} streamed {row.id} before its parent, without a flag"


def private_text_stays_private(facts: Facts) -> Violations:
    """
    Check that private text reaches only its intended readers' devices.

    It must not appear in any log file, or in the raw bytes on any other device's disk.
    A removed device must receive nothing new (guarantee 9).
    """
    seen = {
        (device, facts.write_of(row)) for device, row, _ in _all_rows(facts) if row.text
    }
    seen |= {(e.device, facts.writes.get(e.marker)) for e in facts.all(Downloaded)}
    for _, snapshot in _all_snapshots(facts):
        seen |= {
            (snapshot.device, facts.writes.get(m)) for m in snapshot.stored_markers
        }
        for write in map(facts.writes.get, snapshot.logged_markers):
            if write and not write.conversation.startswith("#"):
                yield f"{snapshot.device} has logged {_describe(write)}"
    for device, write in seen:
        if write and (reason := facts.why_secret(device, write)):
            yield f"{device} has {_describe(write)}, although {reason}"


def files_are_intact(facts: Facts) -> Violations:
    """A download that succeeds has exactly the content that was uploaded."""
    downloads = [(e.device, e.marker, e.digest) for e in facts.all(Downloaded)]
    for _, snapshot in _all_snapshots(facts):
        downloads += [(snapshot.device, *item) for item in snapshot.downloads.items()]
    for device, marker, digest in downloads:
        write = facts.writes[marker]
        if digest != write.digest and not digest.startswith("error"):
            yield f"{device} downloaded other content for {_describe(write)}"


def receipts_are_honest(facts: Facts) -> Violations:
    """A receipt lists only members that have stored the message (guarantee 6)."""
    for receipt in facts.all(ReceiptChecked):
        write = facts.writes[receipt.marker]
        # A member can have an entry without listing it, if it is discarded or erased.
        is_deleted = facts.changes_to(write, WriteKind.DELETE, receipt.at)
        may_be_unlisted = is_deleted or facts.may_be_void(write, receipt.at)
        if receipt.lacking and not may_be_unlisted:
            members = ", ".join(receipt.lacking)
            yield f"{receipt.device} wrongly said that {members} had {_describe(write)}"


def failures_are_detected(facts: Facts) -> Violations:
    """A member that is down or partitioned away is not shown as alive (guarantee 2)."""
    for listing in facts.all(MembersListed):
        since = listing.started - DETECTION_DEADLINE
        was_interrupted = _was_interrupted(facts, listing, since)
        if was_interrupted or facts.is_removed(listing.device, listing.at):
            continue
        for fault in facts.faults(*OUTAGES, FaultKind.PARTITION):
            if fault.started < since and listing.at < fault.at:
                for name in _cut_off(fault, listing.device) & set(listing.alive):
                    yield (
                        f"{listing.device} listed {name} as alive at {listing.at:.0f} s"
                        f" despite the {fault.kind} at {fault.started:.0f} s"
                    )


def key_changes_after_a_removal(facts: Facts) -> Violations:
    """A node that has removed a device stops using the keys that the device had."""
    listings = facts.all(MembersListed)
    snapshots = [snapshot for _, snapshot in _all_snapshots(facts)]
    for device, removal in facts.removals.items():
        keys = {listing.cluster_key for listing in listings if listing.device == device}
        keys |= {each.cluster_key for each in snapshots if each.device == device}
        for listing in listings:
            since = listing.started - KEY_CHANGE_DEADLINE
            is_due = listing.device == removal.by and removal.at < since
            if not is_due or listing.cluster_key not in keys:
                continue
            if not _was_interrupted(facts, listing, since):
                yield f"{removal.by} used a key of {device} at {listing.at:.0f} s"


def memory_is_bounded(facts: Facts) -> Violations:
    """A node's memory stays below 200 MB."""
    for _, snapshot in _all_snapshots(facts):
        if snapshot.memory_bytes > MAX_MEMORY_BYTES:
            yield f"{snapshot.device} has used {snapshot.memory_bytes} bytes"


# --- Rules that hold once the team has recovered --------------------------------------


def members_agree(facts: Facts, checkpoint: Checkpoint) -> Violations:
    """
    Every node lists exactly the team's devices, as alive and under their own names,
    without anyone's help (guarantees 2, 5, 7 and 8).
    """
    snapshots = facts.current(checkpoint)
    expected = {snapshot.device: "alive" for snapshot in snapshots}
    for snapshot in snapshots:
        if snapshot.members != expected:
            yield f"{snapshot.device} lists {snapshot.members} instead of {expected}"


def no_message_is_lost(facts: Facts, checkpoint: Checkpoint) -> Violations:
    """
    Check that each acknowledged message reaches every device that should read it.

    This includes devices that join or are linked later. An unacknowledged message must
    also reach them all if any device shows it (guarantees 3 and 5).
    """
    at = checkpoint.at
    snapshots = facts.current(checkpoint)
    listed = {s.device: set(map(facts.write_of, s.rows)) for s in snapshots}
    listed_anywhere = set().union(*listed.values())
    for write in facts.writes.values():
        is_due = write in listed_anywhere or facts.is_guaranteed(write, at)
        if write.kind not in MESSAGE_KINDS or not is_due:
            continue
        if facts.changes_to(write, WriteKind.DELETE, at):
            continue
        for device, writes in listed.items():
            if write not in writes and facts.must_read(device, write, at):
                yield f"{device} lacks {_describe(write)}"


def streams_have_no_gaps(facts: Facts, checkpoint: Checkpoint) -> Violations:
    """
    Check that a ``tail`` stream misses no message, even when it resumes after restarts.
    """
    for snapshot in facts.current(checkpoint):
        for row in snapshot.rows:
            is_streamed = (snapshot.device, row.id) in facts.first_shown
            if not is_streamed and not row.is_deleted:
                yield f"the tail of {snapshot.device} never showed {row.id}"


def latest_edit_wins(facts: Facts, checkpoint: Checkpoint) -> Violations:
    """Every device that can read a message and all its edits shows the latest edit."""
    at = checkpoint.at
    texts: dict[str, set[str]] = defaultdict(set)
    for device, row, write in _current_rows(facts, checkpoint):
        edits = facts.changes_to(write, WriteKind.EDIT, at)
        if row.is_deleted or not edits:
            continue
        readable = [edit for edit in edits if facts.must_read(device, edit, at)]
        if len(readable) == len(edits):
            texts[write.marker].add(row.text)
        shown = next((v for v in (write, *edits) if v.text == row.text), write)
        for edit in readable:
            is_later = edit.device == shown.device and shown.at < edit.started
            if (shown is write or is_later) and facts.is_guaranteed(edit, at):
                yield f"{device} has not applied {_describe(edit)}"
    for marker, versions in texts.items():
        if len(versions) > 1:
            yield f"the nodes disagree on the text of {marker}: {sorted(versions)}"


def deleted_text_is_erased(facts: Facts, checkpoint: Checkpoint) -> Violations:
    """No node shows a deleted message or its edits, or has their text in any file."""
    at = checkpoint.at
    erased: set[str] = set()
    for write in facts.writes.values():
        if write.kind is WriteKind.DELETE and facts.is_guaranteed(write, at):
            edits = facts.changes_to(facts.writes[write.target], WriteKind.EDIT, at)
            erased |= {write.target, *(edit.marker for edit in edits)}
    for device, row, write in _current_rows(facts, checkpoint):
        if write.marker in erased and not row.is_deleted:
            yield f"{device} still shows {_describe(write)}"
    for snapshot in facts.current(checkpoint):
        for marker in erased.intersection(snapshot.stored_markers):
            yield f"{snapshot.device} still stores {_describe(facts.writes[marker])}"


def removals_take_effect(facts: Facts, checkpoint: Checkpoint) -> Violations:
    """
    All nodes agree on the roster, and on a cluster key that no removed device has had.

    Removed devices learn of their removal, and the messages that they send afterward
    are discarded (guarantee 7).
    """
    at = checkpoint.at
    current = facts.current(checkpoint)
    if len({(snapshot.roster, snapshot.cluster_key) for snapshot in current}) > 1:
        yield "the nodes disagree on the roster or the cluster key"
    keys = {snapshot.cluster_key for snapshot in current}
    for taken_at, snapshot in _all_snapshots(facts):
        is_removed = facts.is_removed(snapshot.device, at)
        if taken_at <= at and is_removed and snapshot.cluster_key in keys:
            yield f"the team still uses a key that {snapshot.device} has"
    for snapshot in checkpoint.snapshots:
        if snapshot.is_removed != facts.is_removed(snapshot.device, at):
            yield f"{snapshot.device} reports is_removed={snapshot.is_removed}"
    for device, row, write in _current_rows(facts, checkpoint):
        is_own = facts.person_of[device] == row.sender and row.conversation[0] == "&"
        if facts.is_void(write, at) and not row.is_deleted and not is_own:
            yield f"{device} shows {_describe(write)}, from after its sender's removal"


def private_rooms_agree(facts: Facts, checkpoint: Checkpoint) -> Violations:
    """
    Check that devices list the right members for each private room.

    A device whose user is not in the room must list no members for it.
    """
    snapshots = facts.current(checkpoint)
    people = {facts.person_of[snapshot.device] for snapshot in snapshots}
    members: dict[str, set[str]] = defaultdict(set)
    for (room, person), invitation in facts.invitations.items():
        kick = facts.kicks.get((room, person))
        is_kicked = kick is not None and kick.at < checkpoint.at
        if invitation.at < checkpoint.at and person in people and not is_kicked:
            members[room].add(person)
    for snapshot in snapshots:
        person = facts.person_of[snapshot.device]
        for room, expected in members.items():
            listed = set(snapshot.room_members.get(room, ()))
            if listed != (expected if person in expected else set()):
                yield f"{snapshot.device} lists {sorted(listed)} as members of {room}"


def files_are_available(facts: Facts, checkpoint: Checkpoint) -> Violations:
    """
    A file can be downloaded if its uploader is still in the team, or if a node has
    reported the file as safe (stored by both of its replicas).

    A safe file survives the removal of its uploader, and of one replica at a time. If
    both replicas may have been removed at once, the file must be available only if
    another device still has a copy.
    """
    at = checkpoint.at
    safe = {
        marker
        for taken_at, snapshot in _all_snapshots(facts)
        for marker in snapshot.safe_files
        if taken_at < at
    }
    snapshots = facts.current(checkpoint)
    stored = {marker for snapshot in snapshots for marker in snapshot.stored_files}
    for snapshot in snapshots:
        for marker, result in snapshot.downloads.items():
            write = facts.writes[marker]
            has_copy = marker in stored or not facts.may_have_lost_replicas(write, at)
            is_safe = marker in safe and has_copy
            is_due = is_safe or not facts.is_removed(write.device, at)
            is_deleted = facts.changes_to(write, WriteKind.DELETE, at)
            is_readable = facts.must_read(snapshot.device, write, at) and not is_deleted
            if result.startswith("error") and is_due and is_readable:
                yield f"{snapshot.device} cannot download {_describe(write)}: {result}"


def receipts_are_complete(facts: Facts, checkpoint: Checkpoint) -> Violations:
    """
    Check that the receipt for a fully delivered message lists everyone (guarantee 6).
    """
    snapshots = facts.current(checkpoint)
    expected = {snapshot.device for snapshot in snapshots}
    for snapshot in snapshots:
        if snapshot.receipt is not None and set(snapshot.receipt) != expected:
            yield f"{snapshot.device} has a receipt from {sorted(snapshot.receipt)}"


SAFETY_RULES: tuple[Callable[[Facts], Violations], ...] = (
    nodes_keep_running,
    chat_depends_on_no_other_node,
    messages_are_authentic,
    messages_appear_once,
    messages_have_one_id,
    order_is_the_same_everywhere,
    replies_follow_their_parents,
    private_text_stays_private,
    files_are_intact,
    receipts_are_honest,
    failures_are_detected,
    key_changes_after_a_removal,
    memory_is_bounded,
)

RECOVERY_RULES: tuple[Callable[[Facts, Checkpoint], Violations], ...] = (
    members_agree,
    no_message_is_lost,
    streams_have_no_gaps,
    latest_edit_wins,
    deleted_text_is_erased,
    removals_take_effect,
    private_rooms_agree,
    files_are_available,
    receipts_are_complete,
)


def _describe(write: Write) -> str:
    return (
        f"{write.marker} ({write.kind} by {write.device} in {write.conversation[:9]}"
        f" at {write.started:.1f} s)"
    )


def _all_snapshots(facts: Facts) -> Iterator[tuple[float, Snapshot]]:
    for checkpoint in facts.all(Checkpoint):
        for snapshot in checkpoint.snapshots:
            yield checkpoint.at, snapshot


def _all_rows(facts: Facts) -> Iterator[tuple[str, Row, float]]:
    """Yield every message that was streamed or listed, with the device and the time."""
    for shown in facts.all(Shown):
        yield shown.device, shown.row, shown.at
    for at, snapshot in _all_snapshots(facts):
        for row in snapshot.rows:
            yield snapshot.device, row, at


def _current_rows(
    facts: Facts, checkpoint: Checkpoint
) -> Iterator[tuple[str, Row, Write]]:
    """
    Yield ``(device, row, write)`` for the messages on each device still in the team.
    """
    for snapshot in facts.current(checkpoint):
        for row in snapshot.rows:
            if write := facts.write_of(row):
                yield snapshot.device, row, write


def _falsification(facts: Facts, row: Row, write: Write, at: float) -> str:
    """Return the part of a shown message that differs from what was sent, if any."""
    if row.sender != facts.person_of[write.device]:
        return "sender"
    if row.conversation != write.conversation:
        return "conversation"
    if row.is_deleted:
        was_deleted = facts.changes_to(write, WriteKind.DELETE, at)
        is_justified = was_deleted or facts.may_be_void(write, at)
        return "" if is_justified and not row.text else "deletion status"
    versions = [write, *facts.changes_to(write, WriteKind.EDIT, at)]
    if row.text not in [version.text for version in versions]:
        return "text"
    parent_id = facts.writes[write.target].id if write.target else None
    return "" if row.reply_to == parent_id else "parent"


def _was_interrupted(facts: Facts, listing: MembersListed, since: float) -> bool:
    """
    Return whether ``listing.device`` was down between ``since`` and ``listing.at``.
    """
    return any(
        fault.device == listing.device
        and fault.started < listing.at
        and since < fault.at
        for fault in facts.faults(*OUTAGES)
    )


def _cut_off(fault: Fault, observer: str) -> set[str]:
    """Return the devices that a fault makes unreachable for an observer."""
    if fault.kind is not FaultKind.PARTITION:
        return {fault.device}
    if not any(observer in group for group in fault.groups):
        return set()  # The observer joined during the partition.
    return {name for group in fault.groups if observer not in group for name in group}
