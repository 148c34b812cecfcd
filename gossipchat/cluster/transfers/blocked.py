"""
Remember the members that answer pings, but not on a connection.

A firewall can block only TCP, and a tunnel can drop only large packets. Membership sees
nothing wrong then, and finds no helper. Such a member is *blocked*. It is reached
through any member that can relay, until a direct connection has passed a trial.
"""

from collections.abc import Container

from msgspec import Struct, field

from gossipchat.base.types import AuthorKey

MAX_HELPERS = 3
"""Number of members that one search tries as the relay to a blocked member."""

RECHECK_INTERVAL = 15.0
"""Seconds between attempts to connect to a blocked member directly."""


class _Blockage(Struct):
    recheck_at: float
    helper: AuthorKey | None = None
    """The relay that has last worked."""
    has_no_detour: bool = False
    """Whether every helper has failed, so that the direct path is all there is."""
    tried: set[AuthorKey] = field(default_factory=set)
    """The helpers that go last, because they have had their chance."""


class BlockedMembers:
    """The blocked members, and what is known of their detours."""

    def __init__(self) -> None:
        self._blockages: dict[AuthorKey, _Blockage] = {}

    def __len__(self) -> int:
        return len(self._blockages)

    def __contains__(self, peer: AuthorKey) -> bool:
        return peer in self._blockages

    def add(self, peer: AuthorKey, now: float) -> None:
        """Record that the direct path to a member has failed, also if it is known."""
        blockage = self._blockages.setdefault(peer, _Blockage(recheck_at=now))
        blockage.recheck_at = now + RECHECK_INTERVAL

    def discard(self, peer: AuthorKey) -> None:
        """Use the direct path to a member again."""
        self._blockages.pop(peer, None)

    def avoids_direct(self, peer: AuthorKey) -> bool:
        """Return whether a member is blocked, and has or may get a detour."""
        return peer in self._blockages and not self._blockages[peer].has_no_detour

    def lacks_helper(self, peer: AuthorKey) -> bool:
        """Return whether a member is blocked, and no detour has worked so far."""
        return peer in self._blockages and self._blockages[peer].helper is None

    def without_detour(self) -> list[AuthorKey]:
        """Return the members for which every helper has failed."""
        return [peer for peer, each in self._blockages.items() if each.has_no_detour]

    def choose_helpers(
        self,
        peer: AuthorKey,
        possible: list[AuthorKey],
        connected: Container[AuthorKey],
    ) -> list[AuthorKey]:
        """Return the relays to try next. Repeated calls get to every possible one."""
        blockage = self._blockages[peer]
        helpers = [each for each in possible if each not in self._blockages]
        if blockage.tried.issuperset(helpers):
            blockage.tried.clear()
        helpers.sort(
            key=lambda each: (
                each != blockage.helper,
                each in blockage.tried,
                each not in connected,
            )
        )
        blockage.tried.update(helpers[:MAX_HELPERS])
        if not helpers:
            self.set_helper(peer, None)
        return helpers[:MAX_HELPERS]

    def set_helper(self, peer: AuthorKey, helper: AuthorKey | None) -> None:
        """Record the relay that reaches a member, or that none does."""
        if blockage := self._blockages.get(peer):
            blockage.helper = helper
            blockage.has_no_detour = helper is None

    def take_due(self, now: float) -> list[AuthorKey]:
        """Return the members whose direct paths are to be checked again."""
        due = [peer for peer, each in self._blockages.items() if now >= each.recheck_at]
        for peer in due:
            self.add(peer, now)
        return due
