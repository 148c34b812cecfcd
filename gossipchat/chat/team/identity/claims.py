"""
Decide who holds a handle if several people have chosen it.

The others are shown with a suffix from their ID, such as ``cara~1a2b``.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator
from enum import IntEnum
from typing import NamedTuple

from gossipchat.base.types import PersonId
from gossipchat.chat.team.identity.handles import skeletons

MIN_SUFFIX_DIGITS = 4


class ClaimRank(IntEnum):
    """A person's priority when several people want one handle. A lower value wins."""

    ADMISSION = 0
    """The handle with which the owner of a node joined, or was invited to a team."""
    RENAME = 1
    """A handle that the owner of a node chose later."""
    BOT = 2
    LAPSED = 3
    """The last handle of a removed person. Anyone may take it."""


class Claim(NamedTuple):
    """
    A handle that a person has chosen, with their priority if others choose it too.

    Instances sort with the highest priority first.
    """

    rank: ClaimRank
    tiebreak: int
    """Decides who gets a handle if several people have the same rank. Lower wins."""
    person: PersonId
    handle: str


class ClaimIndex:
    """
    The handles that all known people have chosen, with look-alikes grouped together.

    Thousands of people may choose the same handle, so an update never iterates over all
    of them.
    """

    def __init__(self) -> None:
        self._by_person: dict[PersonId, Claim] = {}
        self._by_skeleton: dict[bytes, list[Claim]] = {}
        """Each list is sorted."""
        self._ids: list[PersonId] = []
        """Sorted, so that the IDs most similar to any ID are next to it."""

    def add(self, claim: Claim) -> list[PersonId]:
        """Record a person's handle, and return the people whose nicks may change."""
        affected = self.remove(claim.person)
        self._by_person[claim.person] = claim
        insort(self._ids, claim.person)
        for skeleton in skeletons(claim.handle):
            claims = self._by_skeleton.setdefault(skeleton, [])
            if claims:
                affected.append(claims[0].person)
            insort(claims, claim)
        return [*affected, *self._neighbors(claim.person), claim.person]

    def remove(self, person: PersonId) -> list[PersonId]:
        """Forget a person's handle, and return the people whose nicks may change."""
        claim = self._by_person.pop(person, None)
        if claim is None:
            return []
        affected = self._neighbors(person)
        del self._ids[bisect_left(self._ids, person)]
        for skeleton in skeletons(claim.handle):
            claims = self._by_skeleton[skeleton]
            del claims[bisect_left(claims, claim)]
            if claims:
                affected.append(claims[0].person)
            else:
                del self._by_skeleton[skeleton]
        return affected

    def on(self, handle: str) -> Iterator[Claim]:
        """
        Yield the ``Claim`` of everyone who chose this handle or one that looks like it.

        The same claim may be yielded more than once.
        """
        for skeleton in skeletons(handle):
            yield from self._by_skeleton.get(skeleton, ())

    def strongest_rival(self, person: PersonId) -> Claim | None:
        """
        Return the highest-priority competitor for a person's handle, if there is one.
        """
        rivals = [
            claim
            for skeleton in skeletons(self._by_person[person].handle)
            for claim in self._by_skeleton[skeleton][:2]
            if claim.person != person
        ]
        return min(rivals, default=None)

    def beats(self, person: PersonId, rival: Claim) -> bool:
        """
        Return whether a person has strictly higher priority for a handle than a rival.
        """
        claim = self._by_person[person]
        return (claim.rank, claim.tiebreak) < (rival.rank, rival.tiebreak)

    def suffix(self, person: PersonId) -> str:
        """
        Return the shortest prefix of an ID that no other known ID has.

        A fixed length would not do: a key whose ID starts with four given digits can be
        generated in seconds.
        """
        length = MIN_SUFFIX_DIGITS
        for neighbor in self._neighbors(person):
            while neighbor[:length] == person[:length]:
                length += 1
        return person[:length]

    def _neighbors(self, person: PersonId) -> list[PersonId]:
        """
        Return the people whose IDs sort next to this one and share its first digits.

        Such people need longer suffixes to keep their nicks distinct.
        """
        index = bisect_left(self._ids, person)
        prefix = person[:MIN_SUFFIX_DIGITS]
        nearby = self._ids[max(index - 1, 0) : index + 2]
        return [id for id in nearby if id != person and id.startswith(prefix)]
