"""
Limit how much one person in a team can make this node store.

Every person has the same *allowance*, which all of their devices share. It starts at
ten years of heavy use, so that a new node can fetch a team's whole history, and grows
at the same rate while the node is running. It does not depend on timestamps, which an
author can invent.

Beyond the allowance, the node stops fetching that person's entries. Nothing is lost,
because their own devices still have those entries.

Outside a team there is no allowance. Whoever has the key can make new identities, so it
would stop only honest services.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple

from gossipchat.base.memory import KIB
from gossipchat.base.types import AuthorKey
from gossipchat.cluster.effects import DeviceRoster
from gossipchat.cluster.log.batch import Batch

TEN_YEARS = 3650 * 86_400
"""Seconds of uptime in which an allowance grows by its initial size."""

FEED_COST = 512 * KIB
"""The cost of a feed or branch, which stays in memory for good. The default allowance
pays for 16,384 of them."""

UPTIME_COUNTER = "uptime"
"""The name under which the node persists its total uptime in seconds."""

_COST_PER_ENCODED_BYTE = 3
"""A message's text is stored in its batch, in its own row and in the search index."""

_COST_PER_ENTRY = 200
"""The fixed-size columns of a message's row, and their index entries."""


class RefusalReason(Enum):
    """Why a node is not accepting an author's entries."""

    ALLOWANCE = auto()
    """The author's person has used up their allowance."""
    MAX_FEEDS = auto()
    """The node has no room for another feed."""
    BRANCHES = auto()
    """The author's log has forked too often."""
    GAPS = auto()
    """One of the author's feeds has too many gaps."""


class RefusedAuthor(NamedTuple):
    """An author whose entries are on offer, but are not being accepted."""

    author: AuthorKey
    reason: RefusalReason


class Allowances:
    """
    Track how much of the allowance each person has used.

    Args:
        initial: The size of the allowance in bytes before it has grown.
        received: The cost of the batches that each author has had stored so far.

    Attributes:
        uptime: Seconds for which the node has run since its database was created.
    """

    def __init__(self, initial: int, received: Mapping[AuthorKey, int]) -> None:
        self._initial = initial
        self.uptime = 0
        self._owners: Mapping[AuthorKey, str] = {}
        self._by_author = Counter(received)
        self._by_person = Counter[str]()

    def follow(self, roster: DeviceRoster) -> None:
        """Make the devices of each person on a team's roster share one allowance."""
        self._owners = _device_owners(roster)
        self._by_person.clear()
        for device, person in self._owners.items():
            self._by_person[person] += self._by_author[device]

    def charge(self, author: AuthorKey, cost: int) -> None:
        """Count bytes against an author's allowance, or refund them if negative."""
        self._by_author[author] += cost
        if author in self._owners:
            self._by_person[self._owners[author]] += cost

    def fraction_used(self, author: AuthorKey) -> float:
        """Return the part of the allowance that an author's person has used."""
        return self.fraction_of_initial(author) / (1 + self.uptime / TEN_YEARS)

    def fraction_of_initial(self, author: AuthorKey) -> float:
        """Return what ``fraction_used`` would be on a new node."""
        person = self._owners.get(author)
        used = self._by_author[author] if person is None else self._by_person[person]
        return used / self._initial


def batch_cost(batch: Batch) -> int:
    """Estimate the disk space that a batch and the rows derived from it take up."""
    return _COST_PER_ENCODED_BYTE * len(batch.encoded) + _COST_PER_ENTRY * batch.count


def _device_owners(roster: DeviceRoster) -> dict[AuthorKey, str]:
    """
    Return the person to whom each current or former device belongs.

    Former devices count, or a person could renew their allowance by replacing a device.
    """
    former: dict[AuthorKey, str] = {
        device: person for person, device in roster.former_devices
    }
    return {**former, **roster.devices}
