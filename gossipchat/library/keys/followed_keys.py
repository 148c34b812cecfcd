"""
Keep track of which of a fixed set of keys one member owns, as candidates come and go.

Asking ``Owners`` about every key after every change would cost a hash per key, however
little has moved. Instead, each key that the member does not own is filed under one
candidate that beats it. A candidate that goes then frees only the keys that are filed
under it, and one that arrives can take only those that the member owns.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Generic, TypeVar

from gossipchat.base.rendezvous import score
from gossipchat.base.types import NodeName
from gossipchat.library.keys.hashing import encode_key, encode_text

Key = TypeVar("Key", bound=str | bytes)


class FollowedKeys(Generic[Key]):
    """
    The keys for which ``owns(key, tags, min_members=min_members)`` is true.

    Attributes:
        owned: Those keys.
        comparisons: How many candidates have been hashed so far.
    """

    def __init__(
        self, keys: Iterable[Key], tags: Mapping[str, str], min_members: int
    ) -> None:
        self.owned: set[Key] = set()
        self.comparisons = 0
        self._encoded_keys = {key: encode_key(key) for key in keys}
        self._tags = dict(tags)
        self._min_members = min_members
        self._candidates: list[bytes] = []
        self._positions: dict[bytes, int] = {}
        """The index of each encoded name in ``_candidates``."""
        self._claimant: bytes | None = None
        """The member's encoded name, or None while it can own nothing."""
        self._own_scores: dict[Key, bytes] = {}
        self._beaten_by: defaultdict[bytes, list[Key]] = defaultdict(list)

    def update(
        self,
        own_name: NodeName | None,
        members: Mapping[NodeName, Mapping[str, str] | None],
    ) -> tuple[set[Key], set[Key]]:
        """
        Apply one change of the member list.

        Args:
            own_name: The member's name, or None if it takes no work.
            members: The tags of each member that changed, or None if it is not live.

        Returns:
            The keys that the member has gained, and those that it has lost.
        """
        arrived, departed = self._update_candidates(members)
        claimant = None if own_name is None else encode_text(own_name)
        if claimant not in self._positions or len(self._positions) < self._min_members:
            claimant = None
        if claimant != self._claimant:
            return self._start_over(claimant)

        lost: set[Key] = set()
        for name in arrived:
            lost |= self._yield_to(name)
        freed = [key for name in departed for key in self._beaten_by.pop(name, ())]
        return self._claim(freed), lost

    def _update_candidates(
        self, members: Mapping[NodeName, Mapping[str, str] | None]
    ) -> tuple[list[bytes], list[bytes]]:
        """Return the names that have become candidates, and those that have stopped."""
        arrived = []
        departed = []
        for text, tags in members.items():
            name = encode_text(text)
            is_candidate = tags is not None and self._tags.items() <= tags.items()
            if is_candidate and name not in self._positions:
                self._positions[name] = len(self._candidates)
                self._candidates.append(name)
                arrived.append(name)
            elif not is_candidate and name in self._positions:
                # The last candidate fills the gap, so that no other has to move.
                last = self._candidates[-1]
                self._candidates[self._positions[name]] = last
                self._positions[last] = self._positions[name]
                self._candidates.pop()
                del self._positions[name]
                departed.append(name)
        return arrived, departed

    def _start_over(self, claimant: bytes | None) -> tuple[set[Key], set[Key]]:
        before = self.owned
        self.owned = set()
        self._claimant = claimant
        self._beaten_by.clear()
        if claimant is not None:
            for key, encoded_key in self._encoded_keys.items():
                self._own_scores[key] = score(claimant, encoded_key)
            self._claim(self._encoded_keys)
        return self.owned - before, before - self.owned

    def _yield_to(self, name: bytes) -> set[Key]:
        """Give up the keys that a new candidate wins, and return them."""
        lost = [key for key in self.owned if self._beats(name, key)]
        self.owned.difference_update(lost)
        self._beaten_by[name] += lost
        return set(lost)

    def _claim(self, keys: Iterable[Key]) -> set[Key]:
        """Take those of the keys that no candidate wins, and return them."""
        gained = set()
        candidates = self._candidates
        for number, key in enumerate(keys):
            # If every search began at the same candidate, half of all keys would be
            # filed under it, and its departure would free them all.
            start = number % len(candidates)
            for index in range(start - len(candidates), start):
                if self._beats(candidates[index], key):
                    self._beaten_by[candidates[index]].append(key)
                    break
            else:
                gained.add(key)
        self.owned |= gained
        return gained

    def _beats(self, name: bytes, key: Key) -> bool:
        self.comparisons += 1
        return score(name, self._encoded_keys[key]) > self._own_scores[key]
