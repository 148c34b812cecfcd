"""
Let clients share the result of a query for as long as the database does not change.

Every client that follows a room reads the same replies and edits, and every amendment
in a stream comes with the state of the message that it changes.
"""

import sqlite3
from collections.abc import Callable, Hashable, Iterable
from typing import Any, TypeVar

from gossipchat.base.memory import LruCache
from gossipchat.base.types import PersonId
from gossipchat.chat.model.message import ChatMessage

T = TypeVar("T")

MAX_BYTES = 2 * 1024 * 1024

OVERHEAD_BYTES = 1000
"""Estimated memory of a key, or of a message without its content."""


def size_of_messages(messages: Iterable[ChatMessage | None]) -> int:
    """Estimate the bytes of memory that some messages take."""
    return sum(each.content_size + OVERHEAD_BYTES for each in messages if each)


class SharedResults:
    """
    The results that were computed since the last commit. See ``Reader.shared``.

    Args:
        database: The connection that the queries use.
        people: The reader's ``people_in_results``.
    """

    def __init__(self, database: sqlite3.Connection, people: set[PersonId]) -> None:
        self._database = database
        self._people = people
        self._version: tuple[int, int] | None = None
        self.clear()

    def clear(self) -> None:
        """Forget all results."""
        self._results = LruCache[Hashable, tuple[Any, frozenset[PersonId]]](
            "shared_results", MAX_BYTES
        )

    def drop_outdated(self) -> None:
        """Forget all results if anything has been committed since the last call."""
        (by_others,) = self._database.execute("PRAGMA data_version").fetchone()
        version = (by_others, self._database.total_changes)
        if version != self._version and self._results:
            self.clear()
        self._version = version

    def get(
        self, key: Hashable, compute: Callable[[], T], size_of: Callable[[T], int]
    ) -> T:
        """
        Return a stored result, or compute it. The caller must not change it.

        Args:
            key: Everything that the result depends on, apart from the database.
            compute: Runs the query.
            size_of: Estimates the bytes of memory that a result takes.
        """
        result: T
        if stored := self._results.get(key):
            result, people = stored
            self._people.update(people)
            return result
        earlier = list(self._people)
        self._people.clear()
        result = compute()
        people = frozenset(self._people)
        self._people.update(earlier)
        size = size_of(result) + OVERHEAD_BYTES
        if size <= MAX_BYTES:
            self._results.put(key, (result, people), size)
        return result
