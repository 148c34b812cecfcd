"""A bounded table of the position of each reader in each conversation."""

from collections.abc import Mapping
from sys import getsizeof

from gossipchat.memory import Budget

ENTRY_BYTES = 200
"""The approximate memory that a position takes, apart from the conversation's name."""


class PositionTable:
    """
    A size-limited table of each reader's position in each conversation.

    If the budget is exceeded, a position is evicted from the reader that has the most.

    Args:
        budget: Limits the size of the table.
        max_readers: The number of readers at which the least recently active one is
            forgotten. Otherwise, past devices would eventually displace current ones.
        saved: The ``rows`` from the previous run of the node.
    """

    def __init__(
        self,
        budget: Budget[str, str],
        max_readers: int,
        saved: Mapping[str, Mapping[str, int]],
    ) -> None:
        self.budget = budget
        self._max_readers = max_readers
        self.rows: dict[str, dict[str, int]] = {}
        for reader, row in saved.items():
            for conversation, position in row.items():
                self.put(reader, conversation, position)

    def get(self, reader: str, conversation: str) -> int | None:
        """Return a reader's position in a conversation, or None if it is unknown."""
        return self.rows.get(reader, {}).get(conversation)

    def put(self, reader: str, conversation: str, position: int) -> None:
        """Set a reader's position, and mark that reader as the most recently active."""
        row = self.rows.pop(reader, {})
        self.rows[reader] = row
        is_new = conversation not in row
        row[conversation] = position
        if is_new:
            size = ENTRY_BYTES + getsizeof(conversation)
            self.budget.charge(reader, conversation, size)
            self._enforce_limits()

    def remove(self, reader: str) -> None:
        """Forget all of a reader's positions."""
        for conversation in self.rows.pop(reader, ()):
            self.budget.release(reader, conversation)

    def _enforce_limits(self) -> None:
        if len(self.rows) > self._max_readers:
            self.remove(next(iter(self.rows)))
        for reader, conversation in self.budget.evict():
            del self.rows[reader][conversation]
            if not self.rows[reader]:
                del self.rows[reader]
