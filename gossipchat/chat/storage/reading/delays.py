"""
Store which messages were delayed, and the absences of devices that explain it.

Clients show each ``DelayPeriod`` as an outage, so the columns and fields that hold its
ID are named ``outage``. See ``cluster.member.monitoring.outages`` for the record.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Container, Iterable, Mapping
from enum import StrEnum
from typing import NamedTuple

import msgspec
from msgspec import Struct

from gossipchat.base.types import AuthorKey, PersonId, SortPosition
from gossipchat.chat.model.bodies import Amendment, Topic, kinds_of
from gossipchat.chat.model.conversation import Conversation, ConversationId
from gossipchat.chat.model.entries import try_decode
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.storage.messages.pages import bound_condition, build_page
from gossipchat.chat.storage.messages.reader import OLDEST_FIRST, Reader
from gossipchat.chat.storage.messages.rows import conversation_from_id
from gossipchat.chat.storage.messages.scopes import (
    ConversationScope,
    Readable,
    ScopeFilter,
    scope_filter,
)
from gossipchat.chat.storage.reading.unread import (
    CAN_BE_UNREAD,
    UnreadQuery,
    unread_filter,
)
from gossipchat.chat.storage.schema.messages import kind_in

END_OF_TIME = 2**62

RECENT_MESSAGES = 50
"""A server posts in a room if it wrote one of this many of the room's last messages."""

_IS_CHANGE = kind_in(kinds_of(Amendment | Topic))


class AbsenceCause(StrEnum):
    """
    How contact with a device ended, in the values that every 1.x release can decode.

    The first three restate the outage record's ``Cause``. It has none for the others.
    """

    SILENCE = "silence"
    """It stopped responding, as it would behind a partition."""
    CRASH = "crash"
    SHUTDOWN = "shutdown"
    NEW_RUN = "new run"
    """It restarted too quickly to be missed, so the absence has no length."""
    RESTART = "restart"
    """This node restarted."""
    NEVER_SEEN = "never seen"


class Absence(Struct, kw_only=True, omit_defaults=True):
    """A time in which one device was unreachable, by this node's clock."""

    device: AuthorKey
    cause: AbsenceCause
    lost_ms: int
    unconfirmed_ms: int
    """The time from which the device's entries may not have got through."""
    back_ms: int | None = None
    name: str = ""
    is_server: bool = False
    outage: int | None = None
    """The outage that it is part of. None means that it may be just a closed laptop."""
    since_ms: int = 0
    """The time from which it counts as an outage. This is later than ``lost_ms`` if the
    device, or this node, may have been asleep until then."""
    delivered_ms: int | None = None
    """When the entries that it wrote meanwhile could get here, if it wrote any. They
    can come through other members, even if the device never returns."""
    hosted: tuple[AuthorKey, ...] = ()
    """Its hosted devices whose people had no other device on this side."""
    was_offline: bool = False
    """Whether this node had no network from its start to its end."""

    @property
    def until_ms(self) -> int | None:
        """The time at which it stopped holding anything up."""
        return self.back_ms or self.delivered_ms


class Run(Struct, kw_only=True):
    """A time in which this node was neither stopped nor asleep."""

    start_ms: int
    end_ms: int


class ContactState(Struct, frozen=True, kw_only=True):
    """What a node needs in order to recognize an outage that spans its restart."""

    first_start_ms: int = 0
    """The time before which messages are history, however late they arrive."""
    run: Run | None = None
    written: dict[ConversationId, int] = {}
    """The order key of this node's latest entry in each recent conversation."""
    absences: list[Absence] = []
    """The latest absence of each device."""
    dismissed: list[tuple[int, PersonId]] = []
    """The latest outages whose notices people have dismissed."""


class DelayPeriod(Struct, frozen=True, kw_only=True):
    """The stored absences of one outage, or of a series, that held things up."""

    id: int
    absences: tuple[Absence, ...]
    """The absences in order of time. A device on a flapping link has several."""

    @property
    def since_ms(self) -> int:
        """The time at which the period began."""
        return min(each.since_ms for each in self.absences)

    @property
    def until_ms(self) -> int | None:
        """The time at which the period ended, although some devices may stay away."""
        ends = [each.until_ms for each in self.absences if each.until_ms]
        return max(ends, default=None)

    @property
    def has_messages(self) -> bool:
        """Whether any entries have arrived from the other side."""
        return any(each.delivered_ms for each in self.absences)

    @property
    def is_widespread(self) -> bool:
        """Whether it cut off more than one person's computer."""
        first = self.absences[0]
        is_one_device = all(each.device == first.device for each in self.absences)
        return first.is_server or self.was_offline or not is_one_device

    @property
    def was_offline(self) -> bool:
        """Whether this node knows that it had no network throughout."""
        return all(each.was_offline for each in self.absences)

    @property
    def is_intermittent(self) -> bool:
        """Whether contact with a device was lost again after it had been restored."""
        return len(self.episodes) > 1

    @property
    def episodes(self) -> list[DelayPeriod]:
        """The consecutive parts of the period, in which no device is lost twice."""
        parts: list[dict[AuthorKey, Absence]] = []
        for absence in self.absences:
            if not parts or absence.device in parts[-1]:
                parts.append({})
            parts[-1][absence.device] = absence
        return [
            DelayPeriod(id=self.id, absences=tuple(part.values())) for part in parts
        ]

    def ended_before(self, time_ms: int) -> bool:
        """Return whether all of the devices had returned before a time."""
        return all(each.until_ms and each.until_ms < time_ms for each in self.absences)


class DelayedCount(NamedTuple):
    """What one person wrote in one conversation during an outage."""

    conversation: Conversation
    sender: PersonId
    messages: int
    changes: int
    """The number of edits, reactions, deletions, pins and topics."""
    first_n: int
    """The lowest arrival number among those entries."""


def read_contact_state(database: sqlite3.Connection) -> ContactState:
    """Return the state that ``write_delays`` saved last."""
    encoded = get_mark(database, "contacts")
    return (encoded and try_decode(encoded, ContactState)) or ContactState()


def write_delays(
    database: sqlite3.Connection,
    *,
    state: bytes,
    absences: Iterable[Absence],
    delayed: Mapping[int, int],
) -> None:
    """
    Save an encoded ``ContactState`` and recorded absences, and mark delayed messages.

    ``delayed`` maps the messages' arrival numbers to their outages.
    """
    set_mark(database, "contacts", state)
    for each in absences:
        back_ms = each.back_ms or END_OF_TIME
        record = msgspec.msgpack.encode(each)
        database.execute(
            "REPLACE INTO absences VALUES (?, ?, ?, ?, ?)",
            (each.outage, each.device, each.lost_ms, back_ms, record),
        )
    database.executemany(
        "UPDATE entries SET outage = ? WHERE n = ?",
        [(outage, n) for n, outage in delayed.items()],
    )


def read_periods(
    reader: Reader, since_ms: int, until_ms: int, ongoing: Container[int | None] = ()
) -> list[DelayPeriod]:
    """
    Return the periods that overlap a range of time, oldest first.

    A device that never returns must not keep its period in every later range. A
    period therefore ends with its last event, unless its ID is in ``ongoing``.
    """
    rows = reader.database.execute(
        """
        SELECT outage, record FROM absences WHERE outage IN (
            SELECT outage FROM absences WHERE back >= ? AND lost <= ?
        ) ORDER BY outage, lost
        """,
        (since_ms, until_ms),
    )
    groups: dict[int, list[Absence]] = {}
    for id, record in rows:
        if absence := try_decode(record, Absence):
            groups.setdefault(id, []).append(absence)
    periods = [
        DelayPeriod(id=id, absences=tuple(group)) for id, group in groups.items()
    ]
    return [
        each
        for each in periods
        if each.id in ongoing or (each.until_ms or each.since_ms) >= since_ms
    ]


def has_delayed(reader: Reader, period: DelayPeriod, scope: ConversationScope) -> bool:
    """Return whether any message in a conversation was delayed in a period."""
    in_scope, parameters = scope_filter(scope)
    where = f"outage = {period.id} AND {in_scope}"
    return any(reader.select(where, 1, "delayed_entries", **parameters))


def was_in_use(reader: Reader, period: DelayPeriod, scope: ConversationScope) -> bool:
    """Return whether a conversation was active, or relied on a server that was lost."""
    in_scope, parameters = scope_filter(scope)
    servers = {each.device for each in period.absences if each.is_server}
    rows = reader.database.execute(
        f"""
        SELECT wall, author FROM entries INDEXED BY entries_by_time
        CROSS JOIN feeds ON feeds.id = feed
        WHERE {in_scope} AND wall <= :until ORDER BY wall DESC LIMIT {RECENT_MESSAGES}
        """,
        {**parameters, "until": period.until_ms or END_OF_TIME},
    ).fetchall()
    return any(wall >= period.since_ms or author in servers for wall, author in rows)


def count_by_sender(
    reader: Reader,
    outage: int,
    readable: Readable,
    person: PersonId,
    ignored: list[PersonId],
) -> list[DelayedCount]:
    """Count an outage's entries by conversation and sender, in order of first entry."""
    is_readable, parameters = scope_filter(readable)
    is_delayed, outage_parameters = _outage_filter(outage, person, ignored)
    rows = reader.database.execute(
        f"""
        SELECT name, sender, count(*), sum({_IS_CHANGE}), min(n)
        FROM entries INDEXED BY delayed_entries
        CROSS JOIN conversations ON conversations.id = conversation
        WHERE {is_delayed} AND {is_readable}
        GROUP BY name, sender ORDER BY min(order_key)
        """,
        {**parameters, **outage_parameters},
    )
    return [
        DelayedCount(
            conversation=conversation_from_id(name),
            sender=sender,
            messages=count - changes,
            changes=changes,
            first_n=first_n,
        )
        for name, sender, count, changes, first_n in rows
    ]


def has_unread(reader: Reader, outage: int, query: UnreadQuery) -> bool:
    """Return whether any of an outage's messages in one conversation is unread."""
    is_unread, parameters = unread_filter(query)
    is_delayed, outage_parameters = _outage_filter(outage, query.person, [])
    where = f"{is_delayed} AND {is_unread}"
    return any(
        reader.select(where, 1, "delayed_entries", **(parameters | outage_parameters))
    )


def read_delayed(
    reader: Reader,
    outage: int,
    conversation: ConversationScope,
    person: PersonId,
    ignored: list[PersonId],
    *,
    after: SortPosition | None,
    limit: int,
) -> list[ChatMessage]:
    """Return an outage's first entries in one conversation, in display order."""
    in_conversation, parameters = scope_filter(conversation)
    is_delayed, outage_parameters = _outage_filter(outage, person, ignored)
    is_after = bound_condition(reader, conversation, ">", after) if after else "TRUE"
    where = f"{is_delayed} AND {in_conversation} AND {is_after} {OLDEST_FIRST}"
    entries = reader.select(
        where, limit, "delayed_entries", **(parameters | outage_parameters)
    )
    return build_page(reader, entries)


def _outage_filter(
    outage: int, person: PersonId, ignored: list[PersonId]
) -> ScopeFilter:
    condition = f"""
        outage = :outage AND (({CAN_BE_UNREAD}) OR {_IS_CHANGE}) AND NOT erased
        AND sender NOT IN (SELECT value FROM json_each(:left_out))
    """
    left_out = json.dumps(ignored)
    parameters = {"outage": outage, "person": person, "left_out": left_out}
    return ScopeFilter(condition, parameters)
