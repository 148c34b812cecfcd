"""
Revise which messages are visible, after their batches have been stored.

A key, a reply's parent, an admin's appointment or a device's removal can arrive after
the messages that it affects. Chat then requests small steps until the work is done.
"""

from __future__ import annotations

from msgspec.structs import replace

from gossipchat.chat.model.authority import is_action
from gossipchat.chat.model.bodies import Join, MessageKind, Void
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core import events
from gossipchat.chat.storage import private_data
from gossipchat.chat.storage.messages import discarding
from gossipchat.chat.storage.messages.actions import has_due_actions
from gossipchat.chat.storage.schema.messages import IS_DUE
from gossipchat.chat.storage.writing.bookkeeping import (
    WAL_BYTES_PER_ROW,
)
from gossipchat.chat.storage.writing.message_writer import has_due_withheld
from gossipchat.chat.storage.writing.tables import LogTables


def execute(
    tables: LogTables, request: events.StorageRequest
) -> events.StorageResponse:
    """Do one step of chat's background work."""
    match request:
        case events.Reveal():
            return _reveal(tables, request)
        case events.ReleaseNews():
            released = tables.news.release(request)
            tables.counters.written_bytes += WAL_BYTES_PER_ROW * len(
                released.news.messages
            )
            return released
        case events.ApplyRemoval():
            return _apply_removal(tables, request)
        case events.JudgeActions():
            return _judge_actions(tables, request)
        case events.Reread():
            return _reread(tables, request)
        case events.FindRoomKeys():
            return tables.room_keys.find_keys(request)
        case events.FindUnsharedKeys():
            return tables.shared.find_unshared(request, last_n=tables.counters.last_n)
        case events.OpenMessages():
            return _open_messages(tables, request)
        case events.ErasePrivateData():
            return _erase_private_data(tables, request)


def erase_queued(tables: LogTables) -> None:
    """Erase deleted messages from a few of the batches that are queued for it."""
    tables.counters.written_bytes += tables.eraser.step()
    # Chat is not notified, but its wait for these replies ends with a ``Reveal``.
    tables.messages.wake_replies(tables.eraser.take_placeholders())


def _erase_private_data(
    tables: LogTables, request: events.ErasePrivateData
) -> events.PrivateDataErased:
    # The messages may include the one with the highest arrival number.
    tables.counters.save_last_n()
    count = private_data.erase_messages(tables.database, request)
    if not count:
        private_data.erase_keys(tables.database, request)
    tables.counters.written_bytes += WAL_BYTES_PER_ROW * count
    tables.eraser.record_traces()
    tables.row_ids.clear()
    return events.PrivateDataErased(has_more=count > 0)


def _reveal(tables: LogTables, request: events.Reveal) -> events.Revealed:
    """
    Make the next few withheld messages visible, with new arrival numbers.

    These are the restored messages of removed devices, and the held
    replies whose parents have arrived. If there are none and the request has
    ``ends_reply_wait`` set, held replies are shown without their parents.
    """
    due = tables.messages.take_withheld(f"{IS_DUE} ORDER BY withheld.rowid")
    if due or not request.ends_reply_wait:
        shown = tables.messages.show_late(due, request.wall_ms)
    else:
        held = tables.messages.take_withheld("parent IS NOT NULL ORDER BY parent")
        shown = tables.messages.show_late(held, request.wall_ms, may_hold=False)
    return events.Revealed(
        messages=shown,
        has_due_messages=has_due_withheld(tables.database),
        has_held_replies=tables.held.exist(),
    )


def _reread(tables: LogTables, request: events.Reread) -> events.RereadDone:
    """
    Decrypt the next few messages of private rooms that may now decode differently.

    A key that arrives late can make an encrypted message readable, and a removal
    can invalidate one. A message that is new, or whose validity changes, gets a new
    arrival number.
    """
    step = tables.room_keys.reread(request)
    changed: list[tuple[int, ChatMessage]] = []
    for feed_row, message in step.messages:
        previous_kind = tables.messages.stored_kind(feed_row, message)
        # Another release may have stored the same message under another kind.
        was_void = previous_kind == MessageKind.VOID
        if previous_kind is not None and was_void == isinstance(message.body, Void):
            continue
        if is_action(message):
            tables.actions.add(message, is_local=False)
            continue
        if isinstance(message.body, Void):
            tables.actions.forget(message.id)
        if previous_kind is None and tables.messages.update_if_withheld(
            feed_row, message
        ):
            continue
        tables.messages.delete_entry(feed_row, message)
        changed.append((feed_row, message))
    shown = tables.messages.show_late(changed, request.wall_ms)
    return events.RereadDone(
        messages=shown,
        ciphers=step.ciphers,
        has_more=step.has_more,
        needed_room=step.needed_room,
        has_due_actions=has_due_actions(tables.database),
        has_due_messages=has_due_withheld(tables.database),
        has_held_replies=tables.held.exist(),
    )


def _judge_actions(
    tables: LogTables, request: events.JudgeActions
) -> events.ActionsJudged:
    """Show the next few due actions that count, and retract those that do not."""
    results = tables.actions.judge(request)
    tables.counters.written_bytes += WAL_BYTES_PER_ROW * len(results)
    changed = []
    retracted = []
    to_show = []
    for action, counts, counted_before, feed_row in results:
        if counts != counted_before:
            changed.append(action)
        if isinstance(action.body, Join):
            continue
        if counted_before and not counts:
            retracted.append(action.as_void())
            tables.messages.retract(feed_row, action)
        if feed_row is None or not counts:
            continue
        # In a private room, the action may have been void before.
        if tables.messages.stored_kind(feed_row, action) in (None, MessageKind.VOID):
            tables.messages.delete_entry(feed_row, action)
            to_show.append((feed_row, action))
    return events.ActionsJudged(
        changed=tuple(changed),
        shown=tables.messages.show_late(
            tables.messages.verify(to_show), request.wall_ms
        ),
        retracted=tuple(retracted),
        has_more=has_due_actions(tables.database),
    )


def _open_messages(
    tables: LogTables, request: events.OpenMessages
) -> events.MessagesOpened:
    """
    Decrypt the next few direct messages with keys from a person's other devices.
    """
    decrypted, has_more = tables.shared.open_due(request)
    opened = []
    for feed_row, message in decrypted:
        if tables.messages.update_if_withheld(feed_row, message):
            continue
        opened.append((feed_row, message))
    shown = tables.messages.show_late(opened, request.wall_ms)
    return events.MessagesOpened(
        messages=shown,
        has_more=has_more,
        has_due_messages=has_due_withheld(tables.database),
        has_held_replies=tables.held.exist(),
    )


def _apply_removal(
    tables: LogTables, request: events.ApplyRemoval
) -> events.RemovalApplied:
    """
    Discard or restore the next few messages of a removed device.

    The request says which of the device's entries are still valid. The
    last step also returns the names that chat has to reevaluate.
    """
    if tables.eraser.has_backlog:
        erase_queued(tables)
    step = discarding.DiscardStep(
        tables.database, request, is_erasing=tables.eraser.has_backlog
    )
    resume_from = step.run()
    if step.discarded:
        tables.counters.written_bytes += step.written_bytes
        tables.counters.written_bytes += WAL_BYTES_PER_ROW * len(step.discarded)
        tables.row_ids.clear()
        # Save the highest arrival number, because the message that has it may just
        # have been discarded.
        tables.counters.save_last_n()
    applied = events.RemovalApplied(
        discarded=tuple(step.discarded),
        resume_from=resume_from,
        has_due_messages=has_due_withheld(tables.database),
    )
    if resume_from is not None:
        return applied
    return replace(
        applied,
        names=discarding.read_names(tables.database, request.name_sources),
        branch_records=discarding.read_branch_records(tables.database, request),
    )
