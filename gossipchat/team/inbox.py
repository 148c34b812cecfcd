"""The queue of statements that are waiting to be verified."""

from collections import Counter

from gossipchat.memory import KIB, MIB
from gossipchat.team.verification import ReceivedStatements
from gossipchat.types import AuthorKey

SMALL_BYTES = 8 * KIB
"""Size up to which new statements are flooded, and are verified ahead of larger input.
A typical removal takes less than 1 KiB."""

MAX_PEER_BYTES = 2 * MIB
"""Maximum total size of the large responses from linked peers that are waiting."""

MAX_OFFER_BYTES = 1 * MIB
MAX_OFFERS = 32
"""Limits on the waiting offers. All peers that have not been admitted share them."""


class StatementInbox:
    """Unverified statements, within limits that no sender can use up for the others."""

    def __init__(self) -> None:
        self._waiting: list[ReceivedStatements] = []
        self._bytes_from: Counter[AuthorKey | None] = Counter()

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def has_input_from(self, peer: AuthorKey) -> bool:
        """Return whether statements from a linked peer are waiting."""
        return peer in self._bytes_from

    def add(self, received: ReceivedStatements, *, is_response: bool = False) -> bool:
        """Queue statements if there is room, and return whether there was."""
        if not self._has_room_for(received, is_response=is_response):
            return False
        self._waiting.append(received)
        self._bytes_from[received.peer] += received.size
        return True

    def take(self) -> tuple[ReceivedStatements, ...]:
        """
        Remove and return the input for one task.

        That is everything small and the oldest large item, so a flood of large
        statements delays a removal by at most two tasks.
        """
        taken = [item for item in self._waiting if item.size <= SMALL_BYTES]
        large = [item for item in self._waiting if item.size > SMALL_BYTES]
        self._waiting = large[1:]
        self._bytes_from.clear()
        for item in self._waiting:
            self._bytes_from[item.peer] += item.size
        return (*taken, *large[:1])

    def _has_room_for(self, received: ReceivedStatements, *, is_response: bool) -> bool:
        total = self._bytes_from[received.peer] + received.size
        if received.peer is None:
            offers = sum(item.peer is None for item in self._waiting)
            return offers < MAX_OFFERS and total <= MAX_OFFER_BYTES
        if total <= SMALL_BYTES:
            return True
        from_peers = self._bytes_from.total() - self._bytes_from[None]
        return is_response and from_peers + received.size <= MAX_PEER_BYTES
