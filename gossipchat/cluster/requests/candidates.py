"""Choose the member that a request goes to."""

from collections.abc import Callable, Container
from random import Random

from gossipchat.base.containers import BoundedDict
from gossipchat.base.rendezvous import encode_name, score
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.member_list import (
    ListedMember,
    MemberList,
    MembersChanged,
)
from gossipchat.cluster.requests.events import Call, Tags

MAX_SELECTIONS = 256
"""Number of combinations of tags whose candidates are kept until the next change."""

MAX_RANKED_KEYS = 4096
"""Number of keys whose owners are kept until the next change. Finding an owner takes
one hash per candidate."""

MAX_RANKED_KEY_BYTES = 256

AVOID_SECONDS = 10.0
"""Seconds for which requests to any member prefer others to one whose path has failed.
A crash is then avoided before the member list shows it."""

MAX_COMPARED = 16
"""Number of candidates up to which all loads are compared. Among more, two random ones
are almost as good (Mitzenmacher, "The Power of Two Choices")."""


class Candidates:
    """
    The members that can take requests, by tags and by key.

    Args:
        members: The member list.
        is_blocked: Tells whether no path to a member has been found to carry requests.
        rng: Chooses among equal targets.

    Attributes:
        is_draining: Whether this member has stopped being a candidate.
    """

    def __init__(
        self, members: MemberList, is_blocked: Callable[[AuthorKey], bool], rng: Random
    ) -> None:
        self.is_draining = False
        self._is_blocked = is_blocked
        self._in_flight: dict[AuthorKey | None, int] = {}
        self._busy_until = BoundedDict[AuthorKey | None, float]()
        self._members = members
        self._rng = rng
        self._selections = BoundedDict[Tags, list[ListedMember]](MAX_SELECTIONS)
        self._owners = BoundedDict[tuple[bytes, Tags], ListedMember](MAX_RANKED_KEYS)
        self._avoided_until = BoundedDict[AuthorKey | None, float]()

    def follow(self, report: MembersChanged) -> None:
        """Take changes to the member list into account."""
        self._forget_selections()
        for node in report.nodes:
            if node.has_appeared:
                self._avoided_until.pop(node.key, None)

    def drain(self) -> None:
        """Stop choosing this member."""
        self.is_draining = True
        self._forget_selections()

    def avoid(self, key: AuthorKey, now: float) -> None:
        """Prefer other members for a while, in requests that may go to any member."""
        self._avoided_until.put(key, now + AVOID_SECONDS)

    def add_request(self, key: AuthorKey) -> None:
        """Count a request toward a member's load."""
        self._in_flight[key] = self._in_flight.get(key, 0) + 1

    def remove_request(self, key: AuthorKey) -> None:
        """Undo ``add_request``."""
        self._in_flight[key] -= 1
        if not self._in_flight[key]:
            del self._in_flight[key]

    def assume_busy(self, key: AuthorKey, now: float) -> None:
        """Keep counting one request for a while, because its handler may still run."""
        self._busy_until.put(key, now + AVOID_SECONDS)

    def is_responding(self, member: ListedMember) -> bool:
        """Return whether a member answers pings, and requests get through to it."""
        is_blocked = member.key is not None and self._is_blocked(member.key)
        return member.status is Status.ALIVE and not is_blocked

    def is_leaving(self, member: ListedMember) -> bool:
        """Return whether a member is draining or has left."""
        if member is self._members.local:
            return self.is_draining
        return member.is_leaving or member.status is Status.LEFT

    def with_tags(self, tags: Tags) -> list[ListedMember]:
        """Return the live members that have the tags and are not draining."""
        selected = self._selections.get(tags)
        if selected is None:
            selected = [
                member
                for member in self._members
                if member.is_live and not self.is_leaving(member)
                if all(member.tags.get(tag) == value for tag, value in tags)
            ]
            self._selections.put(tags, selected)
        return selected

    def owner(self, key: bytes, tags: Tags) -> ListedMember | None:
        """Return a key's owner, or None if no member has the tags."""
        return self._owner(key, tags) if self.with_tags(tags) else None

    def is_fallback(
        self, call: Call, target: ListedMember, leaving: Container[NodeName]
    ) -> bool:
        """Return whether a retry has passed over a member that is not ``leaving``."""
        if call.key is None or not call.retry:
            return False
        if target is self._owner(call.key, call.tags):
            return False
        staying = [
            each
            for each in self.with_tags(call.tags)
            if each is target or each.name not in leaving
        ]
        return target is not _highest(staying, call.key)

    def choose(
        self,
        call: Call,
        now: float,
        excluded: Container[NodeName],
        interrupted: Container[NodeName],
    ) -> ListedMember | None:
        """
        Return the next target of a call that names no member.

        Args:
            call: The call.
            now: The current time.
            excluded: The members that must not be asked.
            interrupted: The members whose paths have failed during the call.
        """
        candidates = self.with_tags(call.tags)
        if not candidates:
            return None
        if call.key is not None and not call.retry:
            owner = self._owner(call.key, call.tags)
            if owner.name not in excluded:
                return owner
            others = [each for each in candidates if each.name not in excluded]
            return _highest(others, call.key) if others else None

        def promise(member: ListedMember) -> tuple[bool, bool, bool]:
            is_avoided = self._avoided_until.get(member.key, now) > now
            return (
                self.is_responding(member),
                member.name not in interrupted,
                call.key is not None or not is_avoided,
            )

        if call.key is None:
            first = self._least_loaded(candidates, now)
        else:
            first = self._owner(call.key, call.tags)
        if first.key and first.name not in excluded and all(promise(first)):
            return first
        usable = [each for each in candidates if each.key and each.name not in excluded]
        if not usable:
            return None
        best = max(map(promise, usable))
        tier = [each for each in usable if promise(each) == best]
        if call.key is None:
            return self._least_loaded(tier, now)
        return _highest(tier, call.key)

    def _least_loaded(self, members: list[ListedMember], now: float) -> ListedMember:
        if len(members) == 1:
            return members[0]

        def load(member: ListedMember) -> int:
            is_busy = self._busy_until.get(member.key, now) > now
            return self._in_flight.get(member.key, 0) + is_busy

        first = self._rng.choice(members)
        if not load(first):
            return first
        count = len(members) if len(members) <= MAX_COMPARED else 2
        return min(self._rng.sample(members, count), key=load)

    def _owner(self, key: bytes, tags: Tags) -> ListedMember:
        owner = self._owners.get((key, tags))
        if owner is None:
            owner = _highest(self.with_tags(tags), key)
            if len(key) <= MAX_RANKED_KEY_BYTES:
                self._owners.put((key, tags), owner)
        return owner

    def _forget_selections(self) -> None:
        self._selections.clear()
        self._owners.clear()


def _highest(members: list[ListedMember], key: bytes) -> ListedMember:
    """Return the member that ``owner_of`` would choose."""
    return max(members, key=lambda each: score(encode_name(each.name), key))
