"""
Store the actions of moderators with their verdicts, and derive the rules of rooms.

An action (see ``chat.model.authority``) has a row in ``entries`` only while it counts,
so no query needs to know about authority. Whatever may change a verdict marks the
action as *due* in the same transaction. The work thus survives a crash. A rule change
that counts outlives its batch, which can expire if the room is private.

All functions that write must be called inside a transaction.
"""

import sqlite3
from collections.abc import Collection, Iterator, Sequence
from hashlib import sha256
from typing import NamedTuple

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.chat.core.events import JudgeActions
from gossipchat.chat.model.authority import (
    ActionVerdict,
    Judge,
    changes_operators,
    topic_mode_changes,
)
from gossipchat.chat.model.bodies import (
    AS_MEMBER,
    Action,
    ModeChanges,
    Restrictable,
    RuleChange,
)
from gossipchat.chat.model.conversation import Conversation, PrivateRoom
from gossipchat.chat.model.entries import try_decode
from gossipchat.chat.model.message import ChatMessage
from gossipchat.effects import Rename
from gossipchat.errors import DecodeError
from gossipchat.identity.roster.admins import Admins
from gossipchat.log.feed import Feed
from gossipchat.store.database import (
    IS_UNPROVEN,
    fetch_value,
    get_mark,
    set_mark,
    to_signed,
    to_unsigned,
)
from gossipchat.store.feeds import read_branches, read_tip
from gossipchat.types import AuthorKey, EntryId, FeedId

MAX_JUDGED_PER_STEP = 512
"""Maximum number of actions that are judged in one transaction."""

MAX_JUDGED_BYTES = 256 * 1024
"""Total size of the judged actions at which a step ends."""

MAX_CHANGES_PER_STEP = 256
"""Number of changes to rules and messages at which a step ends. Chat applies them in
one reactor turn."""

ACTION_COLUMNS = (
    "author, epoch, seq, room, authority, is_rule, changes_operators, verdict, message"
)

_HAS_ID = "author = ? AND epoch = ? AND seq = ?"


class Judged(NamedTuple):
    """An action whose verdict has just been reached."""

    action: ChatMessage
    counts: bool
    counted_before: bool
    feed_row: int | None
    """The row ID of the action's feed, or None if retention has deleted its batch."""


class ActionTable:
    """
    The ``actions`` table. It is also the ``StoredLog`` that actions are judged against.

    Args:
        database: The writer's connection.
    """

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    # --- Changes that make actions due ------------------------------------------------

    def add(self, action: ChatMessage, *, is_local: bool) -> int:
        """
        Store an action and mark it as due, and return the size of its row.

        A local action counts at once, because its sender's authority has been checked.
        """
        body = action.body
        author, epoch, seq = action.id
        encoded = msgpack.encode(replace(action, is_withheld=False))
        self._database.execute(
            f"INSERT INTO actions ({ACTION_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
            " ON CONFLICT DO UPDATE"
            " SET authority = excluded.authority, message = excluded.message"
            " WHERE authority IS NOT excluded.authority",
            (
                author,
                to_signed(epoch),
                seq,
                action.conversation.id,
                body.authority if isinstance(body, Action | Restrictable) else None,
                isinstance(body, RuleChange),
                changes_operators(body),
                int(ActionVerdict.COUNTS if is_local else ActionVerdict.VOID),
                encoded,
            ),
        )
        self._mark_due(_HAS_ID, author, to_signed(epoch), seq)
        if is_local:
            self._mark_dependents_due(action)
        return len(encoded)

    def forget(self, id: EntryId) -> None:
        """Delete an action in a private room, because its entry has become void."""
        deleted = self._database.execute(
            f"DELETE FROM actions WHERE {_HAS_ID}"
            " RETURNING room, is_rule AND verdict > 0",
            (id.author, to_signed(id.epoch), id.seq),
        ).fetchall()
        for room, was_in_effect in deleted:
            if was_in_effect:
                set_mark(self._database, "stale_rules", 1)
                self._mark_due("room = ? AND NOT is_rule", room)

    def retry_unproven(self, authors: Collection[AuthorKey]) -> bool:
        """Mark the actions that new batches may prove, and return whether any exist."""
        rows = self._database.execute(
            "SELECT DISTINCT author FROM actions INDEXED BY unproven"
            f" WHERE {IS_UNPROVEN}"
        )
        waiting = [author for (author,) in rows if author in authors]
        for author in waiting:
            self._mark_due(f"{IS_UNPROVEN} AND author = ?", author)
        return bool(waiting)

    def move(self, change: Rename, last: int) -> None:
        """
        Move actions to another branch of a fork, where a cutoff may exclude them.

        ``last`` is the last entry whose batch has been moved.
        """
        author = change.old.author
        old = to_signed(change.old.epoch)
        new = to_signed(change.new.epoch)
        self._database.execute(
            "UPDATE OR IGNORE actions SET epoch = ?"
            " WHERE author = ? AND epoch = ? AND seq BETWEEN ? AND ?",
            (new, author, old, change.part.first, last),
        )
        self._mark_due("author = ? AND epoch IN (?, ?)", author, old, new)

    def _mark_due(self, where: str, *parameters: object) -> None:
        self._database.execute(
            f"INSERT OR IGNORE INTO due_actions SELECT id FROM actions WHERE {where}",
            parameters,
        )

    def _mark_dependents_due(self, action: ChatMessage) -> None:
        """Mark the actions whose verdicts depend on whether ``action`` counts."""
        if topic_mode_changes(action.body):
            self._mark_due("room = ? AND NOT is_rule", action.conversation.id)
        if isinstance(action.body, ModeChanges):
            for change in action.body.changes:
                if change.appointment:
                    self._mark_due("authority = ?", change.appointment)

    # --- Judging ----------------------------------------------------------------------

    def judge(self, request: JudgeActions) -> list[Judged]:
        """Judge the next few due actions, in order of arrival."""
        for device in request.devices:
            self._mark_due("author = ?", device)
        digest = _digest_of(request.admins, request.roster_label)
        if digest != get_mark(self._database, "admins"):
            set_mark(self._database, "admins", digest)
            self._mark_due("true")

        judge = Judge(request.admins, request.is_discarded, self, request.private_rooms)
        results = []
        changes = 0
        for row_id, previous, action in self._next_due():
            verdict = judge.verdict(action)
            if verdict is ActionVerdict.UNPROVEN and not previous.counts:
                verdict = ActionVerdict.WAITING
            is_final = request.is_cut_off(action.id)
            judged = self._record(row_id, action, previous, verdict, is_final=is_final)
            results.append(judged)
            if judged.counts == judged.counted_before:
                continue
            body = action.body
            has_dependents = changes_operators(body) or topic_mode_changes(body)
            is_private = isinstance(action.conversation, PrivateRoom)
            if has_dependents and (is_private or request.admins is not None):
                self._mark_dependents_due(action)
                break  # What the judge has read about the room is out of date.
            changes += len(body.changes) if isinstance(body, ModeChanges) else 1
            if changes >= MAX_CHANGES_PER_STEP:
                break
        return results

    def take_stale_rules(self) -> bool:
        """Return whether a rule has been retracted, once no more actions are due."""
        database = self._database
        if not get_mark(database, "stale_rules") or _has_due_rows(database):
            return False
        set_mark(database, "stale_rules", 0)
        return True

    def _next_due(self) -> list[tuple[int, ActionVerdict, ChatMessage]]:
        rows = self._database.execute(
            "SELECT id, epoch, verdict, message FROM due_actions CROSS JOIN actions"
            " USING (id) ORDER BY id LIMIT ?",
            (MAX_JUDGED_PER_STEP,),
        )
        due = []
        size = 0
        for row_id, epoch, verdict, encoded in rows:
            due.append((row_id, ActionVerdict(verdict), decode_action(epoch, encoded)))
            size += len(encoded)
            if size >= MAX_JUDGED_BYTES:
                break
        rows.close()
        return due

    def _record(
        self,
        row_id: int,
        action: ChatMessage,
        previous: ActionVerdict,
        verdict: ActionVerdict,
        *,
        is_final: bool,
    ) -> Judged:
        execute = self._database.execute
        execute("DELETE FROM due_actions WHERE id = ?", (row_id,))
        is_rule = isinstance(action.body, RuleChange)
        feed_row, is_branch = self._locate(action.id)
        has_counted = previous.counts or previous is ActionVerdict.SUSPENDED
        if feed_row is None and has_counted and not verdict.counts and not is_final:
            verdict = ActionVerdict.SUSPENDED
        is_needed = is_rule and (verdict.counts or verdict is ActionVerdict.SUSPENDED)
        if feed_row is None and not is_needed:
            execute("DELETE FROM actions WHERE id = ?", (row_id,))
        elif verdict is not previous:
            execute(
                "UPDATE actions SET verdict = ? WHERE id = ?", (int(verdict), row_id)
            )
        if is_rule and previous.counts and not verdict.counts:
            set_mark(self._database, "stale_rules", 1)
        return Judged(
            action=replace(action, fork=is_branch),
            counts=verdict.counts,
            counted_before=previous.counts,
            feed_row=feed_row,
        )

    def _locate(self, id: EntryId) -> tuple[int | None, bool]:
        """Return the feed row of a stored entry, and whether that is a branch."""
        row = self._database.execute(
            "SELECT id, signed != epoch FROM feeds"
            " WHERE author = ? AND epoch = ? AND floor < ?",
            (id.author, to_signed(id.epoch), id.seq),
        ).fetchone()
        return (row[0], bool(row[1])) if row else (None, False)

    # --- What the judge reads ---------------------------------------------------------

    def operator_changes(self, room: Conversation) -> Iterator[ChatMessage]:
        """Yield a room's actions that count, and that begin or end appointments."""
        rows = self._database.execute(
            "SELECT epoch, message FROM actions"
            " WHERE changes_operators AND verdict > 0 AND room = ?",
            (room.id,),
        )
        return (decode_action(epoch, encoded) for epoch, encoded in rows)

    def rule_changes(self, room: Conversation) -> Iterator[ChatMessage]:
        """Yield a room's rule changes that were made with authority."""
        rows = self._database.execute(
            "SELECT epoch, message FROM actions INDEXED BY rules"
            " WHERE is_rule AND verdict > 0 AND room = ? AND authority IS NOT ?",
            (room.id, AS_MEMBER),
        )
        return (decode_action(epoch, encoded) for epoch, encoded in rows)

    def signed_feed(self, feed: FeedId) -> FeedId:
        """Return the ID that a feed was signed with. A branch has a different ID."""
        query = "SELECT signed FROM feeds WHERE author = ? AND epoch = ?"
        signed = fetch_value(self._database, query, feed.author, to_signed(feed.epoch))
        return feed if signed is None else FeedId(feed.author, to_unsigned(signed))

    def branches(self, signed: FeedId) -> Sequence[Feed]:
        """Return a feed, along with its branches if it has forked."""
        return read_branches(self._database, signed)

    def tip(self, feed: FeedId, last: int) -> bytes | None:
        """Return the hash of the batch that ends at an entry, if it is stored."""
        return read_tip(self._database, feed, last)


def has_due_actions(database: sqlite3.Connection) -> bool:
    """Return whether a ``JudgeActions`` has anything to do."""
    return _has_due_rows(database) or bool(get_mark(database, "stale_rules"))


def _has_due_rows(database: sqlite3.Connection) -> bool:
    return bool(fetch_value(database, "SELECT 1 FROM due_actions LIMIT 1"))


def decode_action(epoch: int, encoded: bytes) -> ChatMessage:
    """Decode a row. Its epoch is the current one, which a fork may have changed."""
    action = try_decode(encoded, ChatMessage)
    if action is None:
        raise DecodeError("actions.message", len(encoded), "a valid message")
    return replace(action, id=action.id._replace(epoch=to_unsigned(epoch)))


def _digest_of(admins: Admins | None, roster_label: bytes) -> bytes | int:
    """Return the value of the ``admins`` mark, which is not set outside a team."""
    if admins is None:
        return 0
    return sha256(roster_label + msgpack.encode(list(admins.items()))).digest()
