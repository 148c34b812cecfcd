"""Read several conversations as one sequence, in display order."""

from __future__ import annotations

import heapq
import json
from collections.abc import Sequence
from contextlib import closing
from typing import Literal, NamedTuple

from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.engine.columns import to_signed
from gossipchat.chat.storage.messages.pages import build_page, resolve_date
from gossipchat.chat.storage.messages.reader import MAX_INTEGER, OLDEST_FIRST, Reader
from gossipchat.chat.storage.messages.scopes import ConversationScope, scope_filter

_Key = tuple[int, bytes, int, int]
"""The values of the columns in ``OLDEST_FIRST``."""

_START: _Key = (to_signed(0), b"", 0, 0)

_END: _Key = (MAX_INTEGER, b"\xff" * 32, MAX_INTEGER, MAX_INTEGER)


class _Remainder(NamedTuple):
    """The part of a scope that has not been read yet. These sort in reading order."""

    first: _Key
    """No entry is below this."""
    scope_index: int
    end: _Key
    """The exclusive upper bound."""


class Interleaving:
    """
    A cursor over all entries of some conversations between two times.

    It keeps only a position in each conversation, so a page is full and is all that is
    in memory, however many conversations there are.

    Args:
        scopes: The conversations. An entry that is in several is returned for each.
        after: The exclusive lower bound in Unix milliseconds. See ``read_history``.
        before: The exclusive upper bound.
    """

    def __init__(
        self, scopes: Sequence[ConversationScope], after: int | None, before: int | None
    ) -> None:
        self._scopes = scopes
        self._after = after
        self._before = before
        self._has_started = False
        self._remainders: list[_Remainder] = []

    @property
    def is_finished(self) -> bool:
        """Whether the last page has been read."""
        return self._has_started and not self._remainders

    def read_page(self, reader: Reader, limit: int) -> list[tuple[int, ChatMessage]]:
        """Return the next messages, each after the index of its scope."""
        if not self._has_started:
            indexes = range(len(self._scopes))
            self._remainders = sorted(self._whole(reader, each) for each in indexes)
            self._has_started = True
        chosen: list[tuple[int, int]] = []
        while self._remainders and len(chosen) < limit:
            chosen += self._take_run(reader, limit - len(chosen))
        entries = reader.select(
            "n IN (SELECT value FROM json_each(:numbers))",
            limit,
            numbers=json.dumps([n for _, n in chosen]),
        )
        current = {message.n: message for message in build_page(reader, entries)}
        # Retention may have deleted an entry since it was chosen.
        return [(index, current[n]) for index, n in chosen if n in current]

    def _whole(self, reader: Reader, index: int) -> _Remainder:
        scope = self._scopes[index]
        order_key, author, epoch, seq = (
            _key_of_date(reader, scope, ">", self._after) or _START
        )
        return _Remainder(
            first=(order_key, author, epoch, seq + 1),
            scope_index=index,
            end=_key_of_date(reader, scope, "<", self._before) or _END,
        )

    def _take_run(self, reader: Reader, limit: int) -> list[tuple[int, int]]:
        """Choose the arrival numbers that come next, until another scope's turn."""
        others = self._remainders
        first, index, end = heapq.heappop(others)
        in_scope, parameters = scope_filter(self._scopes[index])
        parameters |= {f"first{i}": value for i, value in enumerate(first)}
        parameters |= {f"end{i}": value for i, value in enumerate(end)}
        query = f"""
            SELECT order_key, author, epoch, seq, n
            FROM entries INDEXED BY entries_by_order CROSS JOIN feeds ON feeds.id = feed
            WHERE {in_scope} AND order_key BETWEEN :first0 AND :end0
                AND (order_key, author, epoch, seq)
                    >= (:first0, :first1, :first2, :first3)
                AND (order_key, author, epoch, seq) < (:end0, :end1, :end2, :end3)
            {OLDEST_FIRST}
        """
        run: list[tuple[int, int]] = []
        with closing(reader.database.execute(query, parameters)) as rows:
            for row in rows:
                rest = _Remainder(first=row[:-1], scope_index=index, end=end)
                if len(run) == limit or (others and others[0] < rest):
                    heapq.heappush(others, rest)
                    break
                run.append((index, row[-1]))
        return run


def _key_of_date(
    reader: Reader,
    scope: ConversationScope,
    operator: Literal["<", ">"],
    wall_ms: int | None,
) -> _Key | None:
    if wall_ms is None:
        return None
    position = resolve_date(reader, scope, operator, wall_ms)
    if position is None:
        return None
    author, epoch, seq = position.id
    return to_signed(position.order_key), author, to_signed(epoch), seq
