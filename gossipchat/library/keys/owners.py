"""
Find the owners of keys among thousands of members, without hashing every name.

The answers are those of ``owner_of``, which takes one hash per member. Two things save
most of that work. To see that a member is *not* the owner, one better candidate is
enough, and finding it takes about ln(n) hashes. And a search can be resumed: as long as
its best candidate stays, only the members that have arrived since can beat it.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Mapping
from hashlib import sha256
from itertools import count
from operator import attrgetter
from random import Random
from typing import NamedTuple, TypeVar

from gossipchat.base.rendezvous import score
from gossipchat.base.types import NodeName
from gossipchat.library.keys.hashing import encode_text

K = TypeVar("K")
V = TypeVar("V")

MAX_SEARCHES = 16_384
"""Number of searches that are kept for resuming, at about 400 bytes each."""

MAX_SELECTIONS = 256
"""Number of combinations of tags whose candidates are kept until the next change."""


class _Candidate(NamedTuple):
    arrival: int
    """A number that is higher for each member that is added or changed."""
    name: NodeName
    encoded_name: bytes
    tags: Mapping[str, str]


class _Search(NamedTuple):
    """The best candidate for a key, among those up to a certain arrival."""

    best: _Candidate | None
    best_score: bytes
    last_arrival: int


_Selection = tuple[tuple[tuple[str, str], ...], NodeName | None]
"""The tags that candidates must have, and a member to leave out."""

_NEW_SEARCH = _Search(best=None, best_score=b"", last_arrival=0)
_by_arrival = attrgetter("arrival")


class Owners:
    """
    The members that can own keys.

    One thread calls ``put`` and ``remove``, while any thread or signal handler can ask.
    There is no lock, for the reasons given in ``LockFreeFuture``.

    Attributes:
        comparisons: Roughly how many candidates have been hashed so far.
    """

    def __init__(self) -> None:
        self.comparisons = 0
        self._members: dict[NodeName, _Candidate] = {}
        self._arrivals = count(1)
        self._selections: dict[_Selection, list[_Candidate]] = {}
        self._searches: dict[tuple[bytes, _Selection], _Search] = {}

    def put(self, name: NodeName, tags: Mapping[str, str]) -> None:
        """Add a member, or replace its tags."""
        self._members[name] = _Candidate(
            arrival=next(self._arrivals),
            name=name,
            encoded_name=encode_text(name),
            tags=dict(tags),
        )
        self._selections = {}

    def remove(self, name: NodeName) -> None:
        """Remove a member, if it is there."""
        self._members.pop(name, None)
        self._selections = {}

    def tags(self) -> dict[NodeName, Mapping[str, str]]:
        """Return the tags of every member."""
        return {name: member.tags for name, member in self._members.copy().items()}

    def count(self, tags: Mapping[str, str]) -> int:
        """Return the number of members that have the tags."""
        return len(self._select((tuple(tags.items()), None)))

    def owner(
        self, key: bytes, tags: Mapping[str, str], *, without: NodeName | None = None
    ) -> NodeName | None:
        """Return a key's owner among the members with the tags, if there are any."""
        selection = (tuple(tags.items()), without)
        return self._search(key, selection, score_to_beat=None, min_members=1)

    def is_owner(
        self, name: NodeName, key: bytes, tags: Mapping[str, str], min_members: int = 1
    ) -> bool:
        """Return whether a member is a key's ``owner``, among enough candidates."""
        member = self._members.get(name)
        if member is None or not tags.items() <= member.tags.items():
            return False
        own_score = score(member.encoded_name, key)
        selection = (tuple(tags.items()), None)
        return self._search(key, selection, own_score, min_members) == name

    def _search(
        self,
        key: bytes,
        selection: _Selection,
        score_to_beat: bytes | None,
        min_members: int,
    ) -> NodeName | None:
        """Return the best candidate, or the first that has more than a given score."""
        candidates = self._select(selection)
        if len(candidates) < min_members:
            return None
        # Keys can have any size, so only their hashes are kept.
        subject = (sha256(key).digest(), selection)
        earlier = self._searches.get(subject, _NEW_SEARCH)
        if earlier.best is not None and not _is_among(earlier.best, candidates):
            earlier = _NEW_SEARCH

        best, best_score, last_arrival = earlier
        start = bisect_right(candidates, last_arrival, key=_by_arrival)
        for index in range(start, len(candidates)):
            if score_to_beat is not None and best_score > score_to_beat:
                break
            candidate = candidates[index]
            last_arrival = candidate.arrival
            candidate_score = score(candidate.encoded_name, key)
            self.comparisons += 1
            if candidate_score > best_score:
                best = candidate
                best_score = candidate_score

        if last_arrival != earlier.last_arrival:
            search = _Search(
                best=best, best_score=best_score, last_arrival=last_arrival
            )
            _remember(self._searches, subject, search, MAX_SEARCHES)
        return None if best is None else best.name

    def _select(self, selection: _Selection) -> list[_Candidate]:
        """Return the candidates in the order of their arrival."""
        # If the members change meanwhile, the outdated list goes into a discarded dict.
        selections = self._selections
        candidates = selections.get(selection)
        if candidates is None:
            tags, without = selection
            members = self._members.copy()
            if without is not None:
                members.pop(without, None)
            candidates = sorted(members.values(), key=_by_arrival)
            for tag, value in tags:
                candidates = [
                    each for each in candidates if each.tags.get(tag) == value
                ]
            _remember(selections, selection, candidates, MAX_SELECTIONS)
        return candidates


def _is_among(candidate: _Candidate, candidates: list[_Candidate]) -> bool:
    index = bisect_left(candidates, candidate.arrival, key=_by_arrival)
    return index < len(candidates) and candidates[index] is candidate


def _remember(cache: dict[K, V], key: K, value: V, limit: int) -> None:
    """
    Store a value, and evict a few random ones if the cache is too large.

    Programs ask for their keys in a loop. If the oldest were evicted, one key more than
    the limit would make every lookup miss.
    """
    cache[key] = value
    if len(cache) > limit:
        keys = list(cache)
        for evicted in Random().sample(keys, len(keys) // 32):
            cache.pop(evicted, None)
