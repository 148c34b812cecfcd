"""
Keep track of which of a fixed set of keys one member owns, as candidates come and go.

Looking up every key's owner after every change would cost a hash per key, however
little has moved. Instead, each key that the member does not own is filed under one
candidate that beats it. A candidate that goes then frees only the keys that are filed
under it, and one that arrives can take only those that the member owns.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping

from gossipchat.base.rendezvous import encode_name, score
from gossipchat.base.types import NodeName


class FollowedKeys:
    """
    The keys that a member owns by its list, among at least ``min_members`` candidates.

    Attributes:
        owned: Those keys.
        claimant: The member's encoded name, or None while it can own nothing.
        comparisons: How many candidates have been hashed so far.
    """

    def __init__(
        self, keys: Iterable[bytes], tags: Mapping[str, str], min_members: int
    ) -> None:
        self.owned: set[bytes] = set()
        self.comparisons = 0
        self.claimant: bytes | None = None
        self._keys = dict.fromkeys(keys)
        self._tags = dict(tags)
        self._min_members = min_members
        self._candidates: list[bytes] = []
        self._positions: dict[bytes, int] = {}
        """The index of each encoded name in ``_candidates``."""
        self._own_scores: dict[bytes, bytes] = {}
        self._beaten_by: defaultdict[bytes, list[bytes]] = defaultdict(list)

    def __contains__(self, key: bytes) -> bool:
        return key in self._keys

    @property
    def lacks_members(self) -> bool:
        """Whether there are too few candidates."""
        return len(self._candidates) < self._min_members

    def won_by(self, name: NodeName, keys: Iterable[bytes]) -> set[bytes]:
        """Return those of the keys for which another member beats this one."""
        encoded = encode_name(name)
        return {key for key in keys if self._beats(encoded, key)}

    def update(
        self,
        own_name: NodeName | None,
        members: Mapping[NodeName, Mapping[str, str] | None],
    ) -> tuple[set[bytes], set[bytes]]:
        """
        Apply one change of the member list.

        Args:
            own_name: The member's name, or None if it takes no work.
            members: The tags of each member that changed, or None if it is not live.

        Returns:
            The keys that the member has gained, and those that it has lost.
        """
        arrived, departed = self._update_candidates(members)
        claimant = None if own_name is None else encode_name(own_name)
        if claimant not in self._positions or self.lacks_members:
            claimant = None
        if claimant != self.claimant:
            return self._start_over(claimant)

        lost: set[bytes] = set()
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
            name = encode_name(text)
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

    def _start_over(self, claimant: bytes | None) -> tuple[set[bytes], set[bytes]]:
        before = self.owned
        self.owned = set()
        self.claimant = claimant
        self._beaten_by.clear()
        if claimant is not None:
            self._own_scores = {key: score(claimant, key) for key in self._keys}
            self._claim(self._keys)
        return self.owned - before, before - self.owned

    def _yield_to(self, name: bytes) -> set[bytes]:
        """Give up the keys that a new candidate wins, and return them."""
        lost = [key for key in self.owned if self._beats(name, key)]
        self.owned.difference_update(lost)
        self._beaten_by[name] += lost
        return set(lost)

    def _claim(self, keys: Iterable[bytes]) -> set[bytes]:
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

    def _beats(self, name: bytes, key: bytes) -> bool:
        self.comparisons += 1
        return score(name, key) > self._own_scores[key]
