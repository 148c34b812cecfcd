"""A bounded table of the position of each reader in each conversation."""

from collections.abc import Mapping

from gossipchat.memory import LruCache, MemoryUsage, text_size
from gossipchat.types import BoundedDict

ENTRY_BYTES = 125
"""The approximate memory that a position takes, apart from the conversation's name."""

MAX_CONVERSATIONS_PER_READER = 512
"""Number of a reader's most recent conversations whose positions are remembered. This
is well above the number of rooms that a client can be in at once."""


class PositionTable:
    """
    A size-limited table of each reader's position in each conversation.

    The least recently active reader is forgotten first, such as a device that has been
    replaced. A client without a position is sent the latest messages again, as it was
    on its first visit.

    Args:
        max_bytes: The size limit.
        saved: The ``rows`` from the previous run of the node.
    """

    def __init__(self, max_bytes: int, saved: Mapping[str, Mapping[str, int]]) -> None:
        self._rows = LruCache[str, BoundedDict[str, int]](
            "irc_replay_positions", max_bytes
        )
        for reader, row in saved.items():
            self.put(reader, row)

    def rows(self) -> dict[str, dict[str, int]]:
        """Return all positions, starting with the least recently active reader."""
        return {reader: dict(row) for reader, row in self._rows.items()}

    def usage(self) -> MemoryUsage:
        """Return the table's memory usage, for the status and the metrics."""
        return self._rows.usage()

    def get(self, reader: str, conversation: str) -> int | None:
        """Return a reader's position in a conversation, or None if it is unknown."""
        row = self._rows.get(reader)
        return None if row is None else row.get(conversation)

    def put(self, reader: str, positions: Mapping[str, int]) -> None:
        """Set a reader's positions in some conversations."""
        row = self._rows.get(reader) or BoundedDict(MAX_CONVERSATIONS_PER_READER)
        for conversation, position in positions.items():
            row.put(conversation, position)
        size = sum(ENTRY_BYTES + text_size(name) for name in (reader, *row))
        self._rows.put(reader, row, size)

    def remove(self, reader: str) -> None:
        """Forget all of a reader's positions."""
        self._rows.pop(reader)
