"""
Translate read markers between this node and a person's other devices.

A local read marker is an arrival number, which means nothing on another node. A single
timestamp would not do either: after a partition, unread messages sort among those that
have been read. Each device's timestamps increase, though, so a ``ReadPosition`` records
the last timestamp that has been read *from each device*, like a version vector.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct

from gossipchat.chat.bodies import HISTORY_KINDS
from gossipchat.chat.conversation import Conversation
from gossipchat.identity.person import PersonId
from gossipchat.store.database import kind_in, to_signed, to_unsigned
from gossipchat.store.reader import Reader, scope_filter

MAX_AUTHORS = 32
"""Maximum number of authoring devices in a ``ReadPosition``. The devices that wrote
most recently are retained."""

MAX_EXAMINED_AFTER_CLOSING = 1000

_PREFIX_BYTES = 8

IS_UNREAD_ELSEWHERE = f"""(
    :read_positions IS NULL OR hlc > coalesce(
        json_extract(:read_positions, '$.x' || hex(substr(author, 1, {_PREFIX_BYTES}))),
        json_extract(:read_positions, '$.floor')
    )
)"""
"""An SQL condition on ``entries`` and ``feeds`` that matches the messages which the
person has not read on another device. See ``positions_parameter``."""

_Hlc = Annotated[int, Meta(ge=0)]
_Prefix = Annotated[bytes, Meta(min_length=_PREFIX_BYTES, max_length=_PREFIX_BYTES)]

_MESSAGES = "FROM entries CROSS JOIN feeds ON feeds.id = feed"
_HAS_TEXT = kind_in(HISTORY_KINDS)


class ReadPosition(Struct, frozen=True, array_like=True):
    """
    How far a person has read a conversation, in a form their other devices can use.

    Like a version vector, it has the timestamp of the last read message from each
    device that wrote in the conversation.
    """

    authors: Annotated[dict[_Prefix, _Hlc], Meta(max_length=MAX_AUTHORS)] = {}
    """For each authoring device, the timestamp of its last message that has been read.
    The keys are prefixes of the device keys."""
    floor: _Hlc = 0
    """The timestamp up to which messages from devices not in ``authors`` count as
    read."""
    until_ms: int | None = None
    """The read marker as a time, which is the form that IRC clients use."""
    marker: int = 0
    """The arrival number that this position was derived from on the reading device."""

    def capped(self, hlc: int) -> ReadPosition:
        """
        Return a copy with each timestamp capped at ``hlc`` and ``until_ms`` unset.
        """
        authors = {key: min(read, hlc) for key, read in self.authors.items()}
        return ReadPosition(authors=authors, floor=min(self.floor, hlc))


def advance_position(
    reader: Reader, conversation: Conversation, previous: ReadPosition, marker: int
) -> ReadPosition:
    """
    Return a read position that also covers the messages up to ``marker``.

    ``previous`` is this device's last position, and ``marker`` is the arrival number of
    the last message that the person has read here.
    """
    in_conversation, parameters = scope_filter(conversation)
    # The numbers start over if the database has been replaced.
    after = previous.marker if previous.marker <= marker else 0
    rows = reader.database.execute(
        f"""
        SELECT substr(author, 1, {_PREFIX_BYTES}), max(hlc) {_MESSAGES}
        WHERE {in_conversation} AND n > :after AND n <= :marker AND {_HAS_TEXT}
        GROUP BY author ORDER BY 2 DESC LIMIT {MAX_AUTHORS + 1}
        """,
        {"after": after, "marker": marker, **parameters},
    )
    authors = dict(previous.authors)
    for prefix, hlc in rows:
        authors[prefix] = max(to_unsigned(hlc), authors.get(prefix, previous.floor))
    newest_first = sorted(authors.items(), key=lambda item: item[::-1], reverse=True)
    dropped = [hlc for _, hlc in newest_first[MAX_AUTHORS:]]
    return ReadPosition(
        authors=dict(newest_first[:MAX_AUTHORS]),
        floor=max([previous.floor, *dropped]),
        until_ms=previous.until_ms,
        marker=marker,
    )


def positions_parameter(positions: Iterable[ReadPosition]) -> str | None:
    """
    Merge the read positions of a person's other devices into one SQL parameter.

    The result is the JSON value for ``:read_positions`` in ``IS_UNREAD_ELSEWHERE``, or
    None if there are no positions.
    """
    positions = list(positions)
    if not positions:
        return None
    combined = {"floor": to_signed(max(each.floor for each in positions))}
    for prefix in {prefix for each in positions for prefix in each.authors}:
        read = max(each.authors.get(prefix, each.floor) for each in positions)
        combined[f"x{prefix.hex().upper()}"] = to_signed(read)
    return json.dumps(combined, sort_keys=True)


def skip_read_elsewhere(
    reader: Reader,
    person: PersonId,
    conversation: Conversation,
    marker: int,
    positions: str,
) -> int:
    """
    Advance a read marker past the messages that the person read on other devices.

    The returned marker stops just before the first message that is still unread.
    """
    in_conversation, parameters = scope_filter(conversation)
    after_marker = f"{in_conversation} AND n > :marker AND {_HAS_TEXT}"
    (last_read,) = reader.database.execute(
        f"""
        SELECT (
            SELECT n FROM entries WHERE {after_marker} AND n < coalesce((
                SELECT n {_MESSAGES} WHERE {after_marker} AND sender != :person
                AND {IS_UNREAD_ELSEWHERE} ORDER BY n LIMIT 1
            ), {2**63 - 1}) ORDER BY n DESC LIMIT 1
        )
        """,
        {"marker": marker, "person": person, "read_positions": positions, **parameters},
    ).fetchone()
    return int(last_read or marker)


def newest_hlc(reader: Reader, conversation: Conversation) -> int:
    """Return the highest timestamp in a conversation, or 0 if it has no messages."""
    in_conversation, parameters = scope_filter(conversation)
    query = f"SELECT max(hlc) FROM entries WHERE {in_conversation}"
    (hlc,) = reader.database.execute(query, parameters).fetchone()
    return 0 if hlc is None else to_unsigned(hlc)


def first_arrival_after(
    reader: Reader, conversation: Conversation, hlc: int
) -> int | None:
    """
    Return the lowest arrival number of a conversation's messages newer than ``hlc``.

    The result is None if there are no such messages. At most 1,000 are examined.
    """
    in_conversation, parameters = scope_filter(conversation)
    first: int | None
    (first,) = reader.database.execute(
        f"""
        SELECT min(n) FROM (
            SELECT n FROM entries WHERE {in_conversation} AND hlc > :hlc AND {_HAS_TEXT}
            ORDER BY hlc LIMIT {MAX_EXAMINED_AFTER_CLOSING}
        )
        """,
        {"hlc": to_signed(hlc), **parameters},
    ).fetchone()
    return first
