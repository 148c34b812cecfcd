"""
Read-only queries for messages, rooms and batches.

``Store.read`` runs these on the reader thread. A page of messages is read in two steps.
The first selects the entries as they were written. The second, ``apply_amendments``,
applies the later edits, redactions and reactions, and updates references to entries
whose IDs have changed in a fork.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from math import inf
from pathlib import Path
from typing import Any, Literal, NamedTuple

from msgspec.structs import replace

from gossipchat.chat.events import ChatMessage
from gossipchat.chat.messages import EDITABLE_KINDS, HISTORY_KINDS, REDACTABLE_KINDS
from gossipchat.effects import Gap
from gossipchat.errors import UsageError
from gossipchat.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.log.clock import COUNTER_BITS, MAX_FUTURE_MS
from gossipchat.log.entry import MAX_SEQ
from gossipchat.store.database import (
    FILE_SUFFIXES,
    fetch_value,
    pack_reference,
    stat_file,
    to_signed,
    to_unsigned,
    unpack_reference,
)
from gossipchat.types import AuthorKey, EntryId, FeedId, Reference, RoomName, batched

MAX_ROOMS = 10_000
"""Maximum number of rooms that are listed, or loaded at startup. A malicious member can
create hundreds of thousands per day."""

MAX_TARGETS_PER_QUERY = 500
"""Maximum number of references that one query looks up amendments for."""

MAX_LISTED_TOPIC_CHARACTERS = 500
"""Length at which topics are truncated in the list of rooms, which has all of them."""

MAX_PAGE_BYTES = 4 * 1024 * 1024
"""Size of a page's content beyond which its remaining messages are elided."""

MESSAGES_PER_STEP = 128
"""Number of a page's messages that are in memory before they can be elided."""

MAX_EMOJI = 32
"""Maximum number of different reactions that are reported for a message."""

MAX_NICKS_PER_EMOJI = 64

MAX_REACTIONS = MAX_EMOJI * MAX_NICKS_PER_EMOJI
"""Maximum number of reactions to a message that are loaded, in order of arrival. A
malicious member can send about 400,000 per day."""

OLDEST_FIRST = "ORDER BY hlc, author, epoch, seq"
"""The *display order* of messages, which is the same on every node."""

NEWEST_FIRST = "ORDER BY hlc DESC, author DESC, epoch DESC, seq DESC"

_SELECT_MESSAGES = """
    SELECT n, author, epoch, signed, seq, hlc, name, nick, kind, text, wall, arrived,
           late, target, gap, peer, addressee, tags
    FROM entries CROSS JOIN feeds ON feeds.id = feed LEFT JOIN rooms ON rooms.id = room
"""

_RELATED_FEEDS = """feeds WHERE author = :author AND signed = coalesce(
    (SELECT signed FROM feeds WHERE author = :author AND epoch = :epoch), :epoch
)"""
"""A FROM clause for the trunk and all branches of the feed ``:author``, ``:epoch``."""

_BETWEEN_NICKS = """(
    nick = :nick COLLATE NOCASE AND addressee = :other_nick COLLATE NOCASE
    OR nick = :other_nick COLLATE NOCASE AND addressee = :nick COLLATE NOCASE
)"""

_AMENDMENT_QUERIES = [
    ("kind = 'react' ORDER BY n", MAX_REACTIONS),
    ("kind = 'hide'", 1),
    ("kind = 'redact' AND author = :author AND nick = :nick", 1),
    (f"kind = 'edit' AND author = :author AND nick = :nick {NEWEST_FIRST}", 1),
]
"""The SQL condition and the row limit for each kind of amendment to a message."""

_REMOVAL_KINDS = ("redact", "hide")

Amendments = Mapping[EntryId, list[ChatMessage]]
"""The edits, redactions and reactions that apply to each message."""


class DirectConversation(NamedTuple):
    """The direct messages between a user of this node and another user."""

    peer: AuthorKey
    """The other user's node. This is our own key if both users are on this node."""
    nick: str
    other_nick: str


class PageLimiter:
    """
    Limit the memory that one page of messages takes.

    Shortening the page would make it look like the end of the history. The page keeps
    all of its messages instead, but those beyond the limit have no content.
    """

    def __init__(self) -> None:
        self._size = 0

    def fit(self, message: ChatMessage) -> ChatMessage:
        """Return the page's next message, with ``is_elided`` if the page is full."""
        if self._size >= MAX_PAGE_BYTES:
            return replace(
                message, text="", edited=None, tags="", reactions=(), is_elided=True
            )
        self._size += message.content_size
        return message


class Reader:
    """
    Queries on a read-only connection. Each query sees everything committed before it.

    A query raises ``UsageError`` if its arguments are invalid, and ``sqlite3.Error`` or
    ``DecodeError`` if the disk fails or the data is corrupt. A limit below 1 gives an
    empty result.
    """

    def __init__(self, database: sqlite3.Connection, path: Path) -> None:
        self.database = database
        self.path = path

    # --- Messages ---------------------------------------------------------------------

    def messages(
        self,
        room: RoomName | None,
        since: int | None,
        limit: int,
        peer: AuthorKey | None = None,
    ) -> list[ChatMessage]:
        """
        Return a page of messages in order of arrival.

        Args:
            room: The conversation, or None for all conversations. Entries that belong
                to no conversation are never included.
            since: Return the first messages after this arrival number. If this is None,
                return the most recent messages.
            limit: The maximum number of messages.
            peer: If given, return only the direct messages to and from this node.
        """
        where = conversation_filter(room, peer)
        where += " ORDER BY n DESC" if since is None else " AND n > :since ORDER BY n"
        page = self._read_page(
            self.select(where, limit, room=room, peer=peer, since=since)
        )
        return page[::-1] if since is None else page

    def history(
        self,
        conversation: RoomName | DirectConversation | None,
        after: EntryId | int | None,
        before: EntryId | int | None,
        limit: int,
        from_oldest: bool,
        kinds: Sequence[str] | None,
        peer: AuthorKey | None = None,
    ) -> list[ChatMessage]:
        """
        Return a page of messages in display order, oldest first.

        Each bound is exclusive. It can be a message ID, a time in milliseconds since
        the Unix epoch according to the author's clock, or None for no bound.

        Args:
            conversation: The conversation, or None for all conversations.
            after: The lower bound.
            before: The upper bound.
            limit: The maximum number of messages.
            from_oldest: Whether to return the oldest messages within the bounds instead
                of the newest.
            kinds: The kinds of message to include, or None for all kinds.
            peer: If given, return only the direct messages to and from this node.

        Raises:
            UsageError: A bound refers to a message that is unknown or ambiguous.
        """
        if isinstance(conversation, DirectConversation):
            conditions = ["peer = :peer", _BETWEEN_NICKS]
            parameters = conversation._asdict()
        else:
            conditions = [conversation_filter(conversation, peer)]
            parameters = {"room": conversation, "peer": peer}
        if kinds is not None:
            # Only identifiers are safe to embed in SQL.
            quoted = [f"'{kind}'" for kind in kinds if kind.isidentifier()]
            conditions.append(f"kind IN ({', '.join(quoted)})")
        if after is not None:
            conditions.append(self._bound_condition(">", after))
        if before is not None:
            conditions.append(self._bound_condition("<", before))

        order = OLDEST_FIRST if from_oldest else NEWEST_FIRST
        where = f"{' AND '.join(conditions)} {order}"
        page = self._read_page(self.select(where, limit, **parameters))
        return page if from_oldest else page[::-1]

    def _read_page(self, entries: Iterator[ChatMessage]) -> list[ChatMessage]:
        limiter = PageLimiter()
        page: list[ChatMessage] = []
        while step := list(islice(entries, MESSAGES_PER_STEP)):
            page += map(limiter.fit, self.apply_amendments(step))
        return page

    def _bound_condition(
        self, operator: Literal["<", ">"], bound: EntryId | int
    ) -> str:
        """Build the SQL for a bound, including a term that can use the HLC index."""
        if isinstance(bound, int):
            # An entry's HLC is never earlier than its wall time. It can be later, but
            # by more than this allowance only if the author's clock is days behind.
            hlc_ms = bound if operator == ">" else bound + 2 * MAX_FUTURE_MS
            hlc = to_signed(max(hlc_ms, 0) << COUNTER_BITS)
            return f"hlc {operator}= {hlc} AND wall {operator} {bound}"
        message = self._require_message(bound)
        hlc = to_signed(message.hlc)
        author, epoch, seq = message.id
        sort_key = f"({hlc}, x'{author.hex()}', {to_signed(epoch)}, {seq})"
        return (
            f"hlc {operator}= {hlc} AND (hlc, author, epoch, seq) {operator} {sort_key}"
        )

    def gaps_in(
        self,
        page: Sequence[ChatMessage],
        before: EntryId | None,
        limit: int,
        gaps: Iterable[Gap],
        after: EntryId | None = None,
    ) -> list[Gap]:
        """
        Return the gaps in the log that could hide messages from a page of history.

        The entries on either side of a gap determine the period that it could cover.

        Args:
            page: The result of ``history`` for the given bounds and limit.
            before: The page's upper bound.
            limit: The page's limit.
            gaps: The ranges of entries that this node is missing.
            after: The page's lower bound, if it was read forward from there.
        """
        is_full = bool(page) and len(page) >= limit
        if after is None:
            page_start = page[0].hlc if is_full else 0
            page_end = self._require_message(before).hlc if before else inf
        else:
            page_start = self._require_message(after).hlc
            page_end = page[-1].hlc if is_full else inf
        return [
            gap
            for gap in gaps
            if self._hlc_of(gap.feed, gap.last + 1, default=inf) >= page_start
            and self._hlc_of(gap.feed, gap.first - 1, default=0) <= page_end
        ]

    def _hlc_of(self, feed: FeedId, seq: int, default: float) -> float:
        if seq > MAX_SEQ:
            return default
        entry_id = EntryId(author=feed.author, epoch=feed.epoch, seq=seq)
        matches = self._resolve(Reference(entry_id))
        return matches[0].hlc if matches and matches[0].id == entry_id else default

    def message(self, entry_id: EntryId) -> ChatMessage | None:
        """
        Return the entry with the given ID, or None if this node does not have it.

        This also finds entries that belong to no conversation.

        Raises:
            UsageError: The ID refers to several entries because the feed has forked.
        """
        if not self._resolve(Reference(entry_id)):
            return None
        return self.apply_amendments([self._require_message(entry_id)])[0]

    def find_by_token(self, author: AuthorKey, token: str) -> EntryId | None:
        """
        Return the ID of this node's first message with the given idempotency token.
        """
        where = "token = :token AND author = :author ORDER BY n"
        matches = list(self.select(where, 1, token=token, author=author))
        return matches[0].id if matches else None

    def select(
        self, where: str, limit: int, /, **parameters: object
    ) -> Iterator[ChatMessage]:
        """
        Yield the entries that match an SQL condition, without applying amendments.

        Args:
            where: The WHERE clause, optionally followed by an ORDER BY clause.
            limit: The maximum number of entries.
            **parameters: The values of the named parameters in the clause.
        """
        query = f"{_SELECT_MESSAGES} WHERE {where} LIMIT :limit"
        parameters["limit"] = max(limit, 0)
        for row in self.database.execute(query, parameters):
            yield _message_from_row(row)

    # --- Conversations ----------------------------------------------------------------

    def rooms(self) -> list[tuple[RoomName, str, int | None]]:
        """
        List the first ``MAX_ROOMS`` rooms that this node has seen, sorted by name.

        Returns:
            Each room's name, its topic (empty if it has none), and the wall time of its
            last message (None if it has none).
        """
        rows = self.database.execute(
            f"""
            SELECT name,
                (SELECT substr(text, 1, {MAX_LISTED_TOPIC_CHARACTERS})
                 FROM entries CROSS JOIN feeds ON feeds.id = feed
                 WHERE room = rooms.id AND kind = 'topic' {NEWEST_FIRST} LIMIT 1),
                (SELECT wall FROM entries CROSS JOIN feeds ON feeds.id = feed
                 WHERE room = rooms.id AND kind IN {HISTORY_KINDS}
                 {NEWEST_FIRST} LIMIT 1)
            FROM rooms WHERE name NOT LIKE '@%' ORDER BY id LIMIT {MAX_ROOMS}
            """
        )
        return sorted((name, topic or "", last_ms) for name, topic, last_ms in rows)

    def direct_conversations(self, nick: str) -> list[tuple[DirectConversation, int]]:
        """
        List the direct conversations of one of this node's users.

        Returns:
            Each conversation with the wall time of its last message, sorted by that
            time.
        """
        rows = self.database.execute(
            f"""
            SELECT peer, CASE WHEN nick = :nick COLLATE NOCASE
                   THEN addressee ELSE lower(nick) END AS other, max(wall) AS last
            FROM entries WHERE peer IS NOT NULL AND kind IN {EDITABLE_KINDS}
            AND (nick = :nick COLLATE NOCASE OR addressee = :nick COLLATE NOCASE)
            GROUP BY peer, other ORDER BY last LIMIT {MAX_ROOMS}
            """,
            {"nick": nick},
        )
        return [
            (DirectConversation(peer=peer, nick=nick, other_nick=other_nick), last_ms)
            for peer, other_nick, last_ms in rows
            if other_nick
        ]

    def unread_counts(
        self,
        read_markers: Mapping[str, int],
        exclude: tuple[AuthorKey, str],
        limit: int,
    ) -> list[tuple[str, int, int]]:
        """
        Count the unread messages in every conversation.

        Args:
            read_markers: The arrival number of the last read message, by conversation.
            exclude: The author and nick of the user whose own messages do not count.
            limit: The number at which counting stops for a conversation.

        Returns:
            Each conversation's name, its unread count and the arrival number of its
            last message, sorted by name.
        """
        messages = (
            "entries CROSS JOIN feeds ON id = feed"
            f" WHERE kind IN {HISTORY_KINDS} AND room = ?"
        )
        last_query = f"SELECT n FROM {messages} ORDER BY n DESC LIMIT 1"
        count_query = (
            f"SELECT count(*) FROM (SELECT 1 FROM {messages}"
            " AND n > ? AND (author, nick) != (?, ?) LIMIT ?)"
        )
        rooms = self.database.execute(
            f"SELECT id, name FROM rooms ORDER BY id LIMIT {MAX_ROOMS}"
        ).fetchall()

        author, nick = exclude
        counts = []
        for room_row, name in rooms:
            last_n = fetch_value(self.database, last_query, room_row)
            if not last_n:
                continue
            marker = read_markers.get(name, 0)
            unread = fetch_value(
                self.database, count_query, room_row, marker, author, nick, limit
            )
            counts.append((name, unread, last_n))
        return sorted(counts)

    # --- Batches and disk usage -------------------------------------------------------

    def batches(
        self, feed: FeedId, first: int, last: int, max_bytes: int
    ) -> list[Batch]:
        """
        Return the batches of a feed that overlap a range of sequence numbers, in order.

        The total size is limited to ``max_bytes``, except that the first batch is
        always included.
        """
        lowest_first = max(first - MAX_BATCH_ENTRIES + 1, 1)
        rows = self.database.execute(
            """
            SELECT encoded FROM runs JOIN feeds ON feeds.id = runs.feed
            WHERE author = ? AND epoch = ? AND first BETWEEN ? AND ? AND last >= ?
            ORDER BY first
            """,
            (feed.author, to_signed(feed.epoch), lowest_first, last, first),
        )
        batches: list[Batch] = []
        total_bytes = 0
        for (encoded,) in rows:
            total_bytes += len(encoded)
            if batches and total_bytes > max_bytes:
                break
            batches.append(Batch.parse(encoded).with_feed(feed))
        return batches

    def bytes_on_disk(self) -> int:
        """Return the total size of the database, its WAL and the WAL index."""
        return sum(stat_file(self.path, suffix).st_size for suffix in FILE_SUFFIXES)

    # --- Resolving references after a fork --------------------------------------------
    #
    # When a feed forks, the entries after the fork point move to branches and get new
    # IDs. A reference holds the ID that its target had at the time, and usually also
    # the target's HLC. Branches keep their sequence numbers, so the sequence number and
    # the HLC together identify the target.

    def _resolve(self, target: Reference) -> list[ChatMessage]:
        """Return every entry that a reference could mean, preferring an exact match."""
        author, epoch, seq = target.id
        candidates = self.select(
            f"feed IN (SELECT id FROM {_RELATED_FEEDS}) AND seq = :seq",
            MAX_SEQ,
            author=author,
            epoch=to_signed(epoch),
            seq=seq,
        )
        matches = [entry for entry in candidates if target.hlc in (None, entry.hlc)]
        exact_matches = [entry for entry in matches if entry.id == target.id]
        return exact_matches or matches

    def _require_message(self, entry_id: EntryId) -> ChatMessage:
        """
        Look up an entry by its current or pre-fork ID.

        Raise ``UsageError`` if the ID is unknown or ambiguous.
        """
        matches = self._resolve(Reference(entry_id))
        if not matches:
            raise UsageError(
                f"message {entry_id} not found: it may not have reached this node yet"
            )
        if len(matches) > 1:
            choices = " or ".join(str(match.id) for match in matches)
            raise UsageError(
                f"message ID {entry_id} is ambiguous because its feed has forked: use"
                f" {choices}"
            )
        return matches[0]

    def _possible_references(self, message: ChatMessage) -> Iterator[bytes]:
        """Yield every value of the ``target`` column that could refer to a message."""
        yield pack_reference(Reference(message.id))
        yield pack_reference(Reference(message.id, message.hlc))
        if not message.fork:
            return
        related_epochs = self.database.execute(
            f"SELECT epoch, signed FROM {_RELATED_FEEDS}",
            {"author": message.id.author, "epoch": to_signed(message.id.epoch)},
        )
        for epoch in chain.from_iterable(related_epochs):
            alias = message.id._replace(epoch=to_unsigned(epoch))
            yield pack_reference(Reference(alias, message.hlc))

    # --- Amendments: edits, redactions and reactions ----------------------------------
    #
    # Amendments can arrive in any order, so they are applied when a message is read.
    # Only the user who sent a message (same author, nick and room) can edit or redact
    # it, and the room's operators can hide it. The last edit in display order wins, and
    # a redaction is permanent. An edit is also an entry in the room, so it is marked as
    # edited when it is superseded, and loses its text when its message is redacted.

    def apply_amendments(self, entries: Iterable[ChatMessage]) -> list[ChatMessage]:
        """Apply edits, redactions and reactions, and update references after forks."""
        messages = list(entries)
        # These are the messages whose amendments are needed: those on the page, and
        # those that an edit on the page refers to.
        subjects = {message.id: message for message in messages}
        for position, message in enumerate(messages):
            if message.target is None:
                continue
            matches = self._resolve(message.target)
            target = matches[0] if len(matches) == 1 else None
            if target is not None:
                current_reference = Reference(target.id, message.target.hlc)
                messages[position] = replace(message, target=current_reference)
            if message.kind == "edit":
                subject = target or self._assumed_target(message, message.target)
                subjects.setdefault(subject.id, subject)

        amendments = self._load_amendments(subjects.values())
        if not amendments:
            return messages
        withdrawn = self._withdrawn_reactions(amendments)
        return [_amend(message, amendments, withdrawn) for message in messages]

    def _assumed_target(self, edit: ChatMessage, reference: Reference) -> ChatMessage:
        """
        Return a stand-in for an edit's target when the target is missing or ambiguous.
        """
        for entry in self._resolve(Reference(reference.id)):
            if entry.id == reference.id:
                return entry
        # Assume that the target has the same nick and room as the edit.
        return replace(edit, id=reference.id, hlc=reference.hlc or 0, fork=True)

    def _withdrawn_reactions(self, amendments: Amendments) -> set[EntryId]:
        """Return the IDs of the reactions that have themselves been redacted."""
        reactions = [
            amendment
            for amendment in chain.from_iterable(amendments.values())
            if amendment.kind == "react"
        ]
        return {
            reaction_id
            for reaction_id, its_amendments in self._load_amendments(reactions).items()
            if any(amendment.kind == "redact" for amendment in its_amendments)
        }

    def _load_amendments(self, messages: Iterable[ChatMessage]) -> Amendments:
        message_by_reference = {
            reference: message
            for message in messages
            for reference in self._possible_references(message)
        }
        amendments: dict[EntryId, list[ChatMessage]] = {}
        # Most messages have no amendments, so first find the ones that do in bulk.
        for references in batched(message_by_reference, MAX_TARGETS_PER_QUERY):
            placeholders = ", ".join("?" * len(references))
            rows = self.database.execute(
                f"SELECT DISTINCT target FROM entries WHERE target IN ({placeholders})",
                references,
            ).fetchall()
            for (reference,) in rows:
                message = message_by_reference[reference]
                found = self._select_amendments(message, reference)
                amendments.setdefault(message.id, []).extend(found)
        return amendments

    def _select_amendments(
        self, message: ChatMessage, reference: bytes
    ) -> Iterator[ChatMessage]:
        # The unary pluses make SQLite use the index on target.
        same_conversation = "target = :target AND +name = :room AND +peer IS :peer"
        for condition, limit in _AMENDMENT_QUERIES:
            yield from self.select(
                f"{same_conversation} AND {condition}",
                limit,
                target=reference,
                room=message.room,
                peer=message.peer,
                author=message.id.author,
                nick=message.nick,
            )


def in_display_order(messages: Iterable[ChatMessage]) -> list[ChatMessage]:
    """Sort messages into the order in which every node shows them, oldest first."""
    return sorted(messages, key=lambda message: (message.hlc, message.id))


def conversation_filter(room: RoomName | None, peer: AuthorKey | None) -> str:
    """
    Build the SQL condition that selects a conversation.

    The caller must bind the same values to the ``:room`` and ``:peer`` parameters.

    Args:
        room: The conversation, or None for all conversations.
        peer: If given, select only the direct messages to and from this node.
    """
    if room is None:
        # Almost every entry has a room. The unary plus stops SQLite from using the
        # index on room, which would be slower than scanning by arrival number.
        condition = "+room IS NOT NULL"
    else:
        condition = "room = (SELECT id FROM rooms WHERE name = :room)"
    if peer is not None:
        condition += " AND peer = :peer"
    return condition


def _message_from_row(row: Sequence[Any]) -> ChatMessage:
    """Convert a row of ``_SELECT_MESSAGES`` to a message."""
    n, author, epoch, signed_epoch, seq, hlc, room, nick, kind, text = row[:10]
    wall_ms, arrived_ms, late, target, gap, peer, addressee, tags = row[10:]
    return ChatMessage(
        n=n,
        id=EntryId(author=author, epoch=to_unsigned(epoch), seq=seq),
        room=room,
        nick=nick,
        kind=kind,
        text=text,
        wall_ms=wall_ms,
        arrived_ms=arrived_ms,
        late=bool(late),
        target=unpack_reference(target) if target else None,
        gap=bool(gap),
        peer=peer,
        fork=signed_epoch != epoch,
        hlc=to_unsigned(hlc),
        to=addressee,
        tags=tags,
    )


def _amend(
    message: ChatMessage, amendments: Amendments, withdrawn_reactions: set[EntryId]
) -> ChatMessage:
    """
    Apply a message's latest edit and its reactions, or blank it if it is redacted.
    """
    if message.kind == "edit" and message.target:
        return _amend_edit(message, amendments.get(message.target.id, []))

    edited = None
    nicks_by_emoji: dict[str, dict[str, None]] = {}
    for amendment in in_display_order(amendments.get(message.id, [])):
        if amendment.kind in _REMOVAL_KINDS and message.kind in REDACTABLE_KINDS:
            return replace(message, text="", redacted=True)
        if amendment.kind == "edit" and message.kind in EDITABLE_KINDS:
            edited = amendment.text
        elif amendment.kind == "react" and amendment.id not in withdrawn_reactions:
            nicks_by_emoji.setdefault(amendment.text, {})[amendment.nick] = None

    reactions = [
        (emoji, tuple(nicks)[:MAX_NICKS_PER_EMOJI])
        for emoji, nicks in nicks_by_emoji.items()
    ]
    return replace(message, edited=edited, reactions=tuple(reactions[:MAX_EMOJI]))


def _amend_edit(edit: ChatMessage, target_amendments: list[ChatMessage]) -> ChatMessage:
    """Make an edit entry reflect the current state of the message that it edits."""
    sender = (edit.id.author, edit.nick, edit.room)
    edited = None
    for amendment in in_display_order(target_amendments):
        if amendment.kind in _REMOVAL_KINDS:
            return replace(edit, text="", redacted=True)
        is_same_sender = (amendment.id.author, amendment.nick, amendment.room) == sender
        if amendment.kind == "edit" and is_same_sender:
            edited = None if amendment.text == edit.text else amendment.text
    return replace(edit, edited=edited)
