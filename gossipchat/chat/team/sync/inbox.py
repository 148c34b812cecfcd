"""The queue of received roster statements that are waiting to be verified."""

from collections import Counter

from gossipchat.base.memory import KIB, MIB
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.sync.verification import ReceivedStatements

SMALL_BYTES = 8 * KIB
"""Maximum size in bytes of new roster statements that are flooded to peers and verified
ahead of larger ones. A typical removal takes less than 1 KiB."""

MAX_LARGE_ITEMS = 16
"""Maximum number of queued frames from linked peers that exceed ``SMALL_BYTES``. Each
person may have one such frame queued. The limit is not per device, because a member can
link new devices at will."""

MAX_OFFER_BYTES = 1 * MIB
MAX_OFFERS = 32
"""Maximum number of queued sets of statements from peers that have not been admitted.
All such peers share this limit and ``MAX_OFFER_BYTES``."""


class StatementInbox:
    """A queue of unverified roster statements that no single member can fill."""

    def __init__(self) -> None:
        self._small: list[ReceivedStatements] = []
        self._small_bytes: Counter[AuthorKey] = Counter()
        # The key is the sender's person, or the offer itself. The oldest comes first.
        self._large: dict[PersonId | ReceivedStatements, ReceivedStatements] = {}

    def __bool__(self) -> bool:
        return bool(self._small or self._large)

    def is_busy_with(self, peer: AuthorKey, person: PersonId) -> bool:
        """Return whether to wait before requesting more statements from a peer."""
        return peer in self._small_bytes or not self._has_large_slot(person)

    def add_from_peer(self, received: ReceivedStatements, person: PersonId) -> bool:
        """Queue a linked peer's statements, and return whether there was room."""
        peer = received.peer
        if self._small_bytes[peer] + received.size <= SMALL_BYTES:
            self._small_bytes[peer] += received.size
            self._small.append(received)
            return True
        if not self._has_large_slot(person):
            return False
        self._large[person] = received
        return True

    def add_offer(self, offer: ReceivedStatements) -> bool:
        """
        Queue roster statements from a peer whose link has not been accepted yet.

        Return whether there was room for them.
        """
        waiting = [*self._small, *self._large.values()]
        sizes = [item.size for item in waiting if item.is_offer]
        if len(sizes) >= MAX_OFFERS or sum(sizes) + offer.size > MAX_OFFER_BYTES:
            return False
        if offer.size <= SMALL_BYTES:
            self._small.append(offer)
        else:
            self._large[offer] = offer
        return True

    def take(self) -> tuple[ReceivedStatements, ...]:
        """
        Remove and return the statements for the next verification task.

        The result has all small items and the oldest large item, so a flood of large
        statements delays a typical removal by at most two tasks.
        """
        taken = self._small
        self._small = []
        self._small_bytes.clear()
        if self._large:
            taken.append(self._large.pop(next(iter(self._large))))
        return tuple(taken)

    def _has_large_slot(self, person: PersonId) -> bool:
        from_peers = sum(not item.is_offer for item in self._large.values())
        return person not in self._large and from_peers < MAX_LARGE_ITEMS
