"""
The keys of one subscription, from the member list to the program and back.

    owned by the list      waiting     for the members that may still hold the key
    granted                loading     until the program has finished with the gain
                           ready       for requests
    no longer owned        releasing   until the program has finished with the loss

The program gets one item at a time, so a slow reader gets merged changes.
"""

from collections.abc import Callable, Container, Iterable, Mapping
from itertools import takewhile
from math import inf

from gossipchat.base.types import NodeName
from gossipchat.cluster.handover.events import Follow, KeysGranted, KeysMoved
from gossipchat.cluster.handover.followed_keys import FollowedKeys
from gossipchat.cluster.handover.messages import digest_of

HANDLERS_SHARE = 0.75
"""The part of ``grace`` for running handlers. The rest is for saving."""


class Holding:
    """
    The state of one subscription's keys. Other code must not change the attributes.

    Attributes:
        followed: The keys, and those of them that the member owns by its list.
        waiting: The owned keys that are not granted yet.
        granted: The owned keys that the member holds.
        loading: For each of those that is not ready, the time of its grant.
        releasing: For each key that is held but not owned, the time of its loss.
        given: The keys that the program has gained, and has not been told to let go.
    """

    def __init__(self, follow: Follow, grace: float) -> None:
        self.number = follow.subscription
        self.tags = follow.tags
        self.min_members = follow.min_members
        self.followed = FollowedKeys(follow.keys, dict(follow.tags), follow.min_members)
        self.waiting: set[bytes] = set()
        self.granted: set[bytes] = set()
        self.loading: dict[bytes, float] = {}
        self.releasing: dict[bytes, float] = {}
        self.given: set[bytes] = set()
        self._grace = grace
        self._digests: dict[bytes, int] = {}
        self._losses: set[bytes] = set()
        """The given keys that the program has yet to get in ``lost``."""
        self._taken: set[bytes] = set()
        self._item = KeysMoved(self.number)
        """The latest item."""
        self._item_count = 0
        self._is_wanted = False
        self._has_granted_changed = False
        self._has_gains = False
        """Whether any granted key may not have been given to the program."""

    @property
    def has_begun(self) -> bool:
        """Whether the program has been given its first item."""
        return self._item_count > 0

    @property
    def has_due_losses(self) -> bool:
        """Whether the program is ready for losses that something else holds up."""
        return self._is_wanted and bool(self._losses)

    @property
    def next_deadline(self) -> float:
        """The time by which ``expire`` must be called."""
        # Both dicts are in the order of their times.
        loading_since = next(iter(self.loading.values()), inf)
        releasing_since = next(iter(self.releasing.values()), inf)
        return min(loading_since, releasing_since) + self._grace

    def digest(self, key: bytes) -> int:
        """Return the number that stands for a key in reports."""
        digest = self._digests.get(key)
        if digest is None:
            digest = self._digests[key] = digest_of(key, self.tags)
        return digest

    def among(self, keys: Iterable[bytes], digests: Container[int]) -> set[bytes]:
        """Return those of the keys that a report names."""
        return {key for key in keys if self.digest(key) in digests}

    # --- Gaining and losing -----------------------------------------------------------

    def update(
        self,
        own_name: NodeName | None,
        members: Mapping[NodeName, Mapping[str, str] | None],
        now: float,
    ) -> set[bytes]:
        """Apply a change as ``FollowedKeys`` does, and return the keys to release."""
        gained, lost = self.followed.update(own_name, members)
        self.waiting -= lost
        self.waiting |= gained
        held = lost & self.granted
        self._revoke(held, now)
        return held

    def grant(self, keys: set[bytes], now: float) -> None:
        """Begin to hold some of the waiting keys."""
        self.waiting -= keys
        self.granted |= keys
        self.loading.update(dict.fromkeys(keys, now))
        self._has_granted_changed = True
        self._has_gains = True

    def take_away(self, keys: set[bytes], now: float) -> None:
        """Lose keys that another member may have held, and wait for any still owned."""
        owned = keys & self.granted
        self._revoke(owned, now)
        self.waiting |= owned
        self._taken |= keys & self._losses

    def _revoke(self, keys: set[bytes], now: float) -> None:
        self._has_granted_changed |= bool(keys)
        self.granted -= keys
        for key in keys:
            self.loading.pop(key, None)
        # A key that the program has not been given is released at once.
        given = (keys & self.given) - self._losses
        self._losses |= given
        self.releasing.update(dict.fromkeys(given, now))

    def expire(self, now: float) -> tuple[list[bytes], list[bytes]]:
        """Stop waiting for the program, and return the overdue gains and losses."""
        gains = _pop_up_to(self.loading, now - self._grace)
        losses = _pop_up_to(self.releasing, now - self._grace)
        self._taken |= self._losses.intersection(losses)
        return gains, losses

    # --- Items ------------------------------------------------------------------------

    def finish(self, count: int) -> list[bytes]:
        """Note that the program wants the next item, and return the released keys."""
        if count != self._item_count or self._is_wanted:
            return []
        self._is_wanted = True
        for key in self._item.gained - self._losses:
            self.loading.pop(key, None)
        lost = self._item.lost
        return [key for key in lost if self.releasing.pop(key, None) is not None]

    def take_granted(self) -> KeysGranted | None:
        """Return the granted keys, if they have changed since the last call."""
        if not self._has_granted_changed:
            return None
        self._has_granted_changed = False
        return KeysGranted(self.number, frozenset(self.granted))

    def due_losses(
        self, now: float, is_running: Callable[[bytes], bool], *, is_undecided: bool
    ) -> set[bytes]:
        """
        Return the losses that the program may get now.

        Args:
            now: The current time.
            is_running: Returns whether a handler is running for a key.
            is_undecided: Whether losses may yet turn out to be ``taken``.
        """
        if not self._is_wanted:
            return set()
        overdue_since = now - HANDLERS_SHARE * self._grace
        return {
            key
            for key in self._losses
            if self.releasing.get(key, -inf) <= overdue_since
            or not (is_running(key) or (is_undecided and key not in self._taken))
        }

    def take_losses(self, keys: set[bytes]) -> KeysMoved:
        """Return the item for the ``due_losses``."""
        taken = keys & self._taken
        self.given -= keys
        self._losses -= keys
        self._taken -= keys
        self._has_gains = True
        item = KeysMoved(self.number, lost=frozenset(keys), taken=frozenset(taken))
        return self._give(item)

    def take_gains(self) -> KeysMoved | None:
        """Return an item with the new keys. The first one is due even without any."""
        if not self._is_wanted or (self.has_begun and not self._has_gains):
            return None
        self._has_gains = False
        gained = self.granted - self.given
        if not gained and (self.has_begun or self.waiting):
            return None
        self.given |= gained
        return self._give(KeysMoved(self.number, gained=frozenset(gained)))

    def _give(self, item: KeysMoved) -> KeysMoved:
        self._item = item
        self._item_count += 1
        self._is_wanted = False
        return item


def _pop_up_to(times: dict[bytes, float], limit: float) -> list[bytes]:
    due = list(takewhile(lambda key: times[key] <= limit, times))
    for key in due:
        del times[key]
    return due
