"""
Store actions with their verdicts, and derive the rules of rooms.

An action (see ``chat.model.authority``) has a row in ``entries`` only while it counts,
so no query needs to know about authority. Whatever may change a verdict marks the
action as *due* in the same transaction. The work thus survives a crash. A rule change
that counts outlives its batch, which can expire if the room is private.

All functions that write must be called inside a transaction.
"""

import sqlite3
from collections.abc import Collection, Iterable, Sequence
from hashlib import sha256
from typing import NamedTuple

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.chat.model.authority import ActionVerdict, Judge
from gossipchat.chat.model.bodies import Replacing, RuleChange
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.rules import sets_rule, winning_change
from gossipchat.chat.protocol.core.events import JudgeActions
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.storage.log.feeds import read_branches, read_tip
from gossipchat.chat.storage.messages.rows import try_decode_message
from gossipchat.chat.storage.schema.rules import IS_UNPROVEN
from gossipchat.chat.team.roster.admins import Admins
from gossipchat.cluster.effects import Rename
from gossipchat.cluster.log.feed import Feed

MAX_JUDGED_PER_STEP = 256
"""Maximum number of actions that are judged in one transaction. Chat applies them in
one reactor turn."""

MAX_JUDGED_BYTES = 256 * 1024
"""Total size of the judged actions at which a step ends."""

ACTION_COLUMNS = """author, epoch, seq, room, rule, subject, is_set, order_key, change,
    replaces, is_current, is_rule, verdict, message"""

_HAS_KEY = "room = ? AND rule = ? AND subject = ?"

_LAST_FIRST = "ORDER BY order_key DESC, change DESC, epoch DESC"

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
        key = action.rule
        row = (
            author,
            to_signed(epoch),
            seq,
            action.conversation.id,
            key.rule.value if key else None,
            key.subject if key else None,
            sets_rule(body),
            to_signed(action.order_key),
            action.change_id,
            body.replaces if isinstance(body, Replacing) else None,
            False,
            isinstance(body, RuleChange),
            int(ActionVerdict.COUNTS if is_local else ActionVerdict.VOID),
            encoded,
        )
        self._database.execute(
            f"INSERT INTO actions ({ACTION_COLUMNS})"
            f" VALUES ({', '.join('?' * len(row))}) ON CONFLICT DO NOTHING",
            row,
        )
        self._mark_due(_HAS_ID, author, to_signed(epoch), seq)
        if is_local:
            self._decide_rules([action])
        return len(encoded)

    def forget(self, id: EntryId) -> None:
        """Delete an action in a private room, because its entry has become void."""
        deleted = self._database.execute(
            f"DELETE FROM actions WHERE {_HAS_ID} RETURNING epoch, message",
            (id.author, to_signed(id.epoch), id.seq),
        ).fetchall()
        self._decide_rules(_decode_action(epoch, encoded) for epoch, encoded in deleted)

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

    # --- Judging ----------------------------------------------------------------------

    def judge(self, request: JudgeActions) -> list[Judged]:
        """Judge the next few due actions, in order of arrival."""
        for device in request.devices:
            self._mark_due("author = ?", device)
        digest = _digest_of(request.admins, request.roster_label)
        if digest != get_mark(self._database, "admins"):
            set_mark(self._database, "admins", digest)
            self._mark_due("true")

        judge = Judge(request.admins, request.is_discarded, self)
        results = []
        for row_id, previous, action in self._next_due():
            verdict = judge.verdict(action)
            if verdict is ActionVerdict.UNPROVEN and not previous.counts:
                verdict = ActionVerdict.WAITING
            is_final = request.is_cut_off(action.id)
            judged = self._record(row_id, action, previous, verdict, is_final=is_final)
            results.append(judged)
        self._decide_rules(
            each.action for each in results if each.counts != each.counted_before
        )
        return results

    def _decide_rules(self, actions: Iterable[ChatMessage]) -> None:
        """Update ``is_current`` for the rules that some actions are about."""
        for key in dict.fromkeys(action.rule for action in actions):
            if key is not None:
                self._decide_rule((key.room.id, key.rule.value, key.subject))

    def _decide_rule(self, key: tuple[str, str, str]) -> None:
        execute = self._database.execute
        execute(
            f"UPDATE actions SET is_current = 0 WHERE is_current AND {_HAS_KEY}", key
        )
        counting = f"SELECT id, change FROM actions WHERE verdict > 0 AND {_HAS_KEY}"
        last = execute(f"{counting} {_LAST_FIRST} LIMIT 1", key).fetchone()
        if last is None:
            return
        replacing = f"{counting} AND replaces = ? {_LAST_FIRST}"
        winner = winning_change(last, lambda change: execute(replacing, (*key, change)))
        execute("UPDATE actions SET is_current = 1 WHERE id = ?", (winner,))

    def _next_due(self) -> list[tuple[int, ActionVerdict, ChatMessage]]:
        rows = self._database.execute(
            "SELECT id, epoch, verdict, message FROM due_actions CROSS JOIN actions"
            " USING (id) ORDER BY id LIMIT ?",
            (MAX_JUDGED_PER_STEP,),
        )
        due = []
        size = 0
        for row_id, epoch, verdict, encoded in rows:
            due.append((row_id, ActionVerdict(verdict), _decode_action(epoch, encoded)))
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
    return bool(fetch_value(database, "SELECT 1 FROM due_actions LIMIT 1"))


def _decode_action(epoch: int, encoded: bytes) -> ChatMessage:
    """Decode a row. Its epoch is the current one, which a fork may have changed."""
    action = try_decode_message(encoded)
    if action is None:
        raise DecodeError("actions.message", len(encoded), "a valid message")
    return replace(action, id=action.id._replace(epoch=to_unsigned(epoch)))


def _digest_of(admins: Admins | None, roster_label: bytes) -> bytes | int:
    """Return the value of the ``admins`` mark, which is not set outside a team."""
    if admins is None:
        return 0
    return sha256(roster_label + msgpack.encode(list(admins.items()))).digest()
