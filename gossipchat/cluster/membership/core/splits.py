"""
Decide which side of a partition has to remember the other.

An ephemeral member that falls silent has usually been replaced, and is soon dropped so
that the cluster becomes healthy again. But it may be across a partition, and if both
sides dropped each other, each would look like a complete, healthy cluster. A side
therefore drops silent members only if it can tell that the far side will not: it has a
member with a data directory, which nobody drops so soon, or it is the larger side.

Members that fall silent together make up a *split*. They are detected one by one, so a
death belongs to the previous split unless the member has acked since then. The sides
are counted as they were at the time of the cut, because replacements would soon make
each side the larger one.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.membership.core.members import (
    DIGEST_BYTES,
    MemberRecord,
    Members,
)
from gossipchat.cluster.membership.core.workload import NEVER
from gossipchat.cluster.membership.events import (
    ListChange,
    Member,
    MemberChanged,
    Status,
)
from gossipchat.cluster.wire.memberlist import State

EPHEMERAL_TIMEOUT = 300.0
"""Seconds for which an ephemeral member stays in the member list after it dies or
leaves. This is short because its replacement usually has another name, and the
cluster is unhealthy while it lists a dead member."""

STRAGGLER_WINDOW = 30.0
"""Seconds by which an overloaded node may detect the last of a group after the rest."""


class _Loss(NamedTuple):
    """A member that was declared dead. Another node may take over its record."""

    member: MemberRecord
    key: AuthorKey | None
    died_at: float

    @property
    def is_back(self) -> bool:
        return self.member.key == self.key and self.member.state is not State.DEAD

    @property
    def has_crashed(self) -> bool:
        return self.member.key == self.key and self.member.crash_confirmed

    @property
    def is_silent(self) -> bool:
        return not self.is_back and not self.has_crashed


@dataclass(slots=True)
class _Split:
    """Members that fell silent together, and the size of the side that stayed."""

    heard_at: float
    """When any of them was last known to be reachable."""
    last_death_at: float = NEVER
    open_until: float = NEVER
    """A member that is first suspected later than this belongs to another split."""
    losses: dict[NodeName, _Loss] = field(default_factory=dict)
    stayed: int = 0
    durable_stayed: int = 0

    @property
    def may_be_dropped(self) -> bool:
        """Whether the lost members are gone, or else keep missing this side."""
        back = [loss.member for loss in self.losses.values() if loss.is_back]
        if self.durable_stayed > 0 or not all(each.is_ephemeral for each in back):
            return True
        # After a heal, the other side knows what became of its members during the cut.
        if any(map(_misses_nobody, back)):
            return True
        silent = sum(loss.is_silent for loss in self.losses.values())
        return self.stayed + len(back) > silent


class Splits:
    """
    The recent splits, and the older ones whose members are still awaited.

    Args:
        members: The member list.
        probe_interval: The setting of that name. Slower probes detect a group later.
    """

    def __init__(self, members: Members, probe_interval: float) -> None:
        self._members = members
        self._window = STRAGGLER_WINDOW * max(1.0, probe_interval)
        self._splits: list[_Split] = []
        self._arrivals: list[float] = []
        """When members recently joined or returned, in order."""
        self._durable_arrivals: list[float] = []

    def record(self, changes: Iterable[ListChange], now: float) -> None:
        """Note the arrivals and deaths among one input's changes."""
        for change in changes:
            if not isinstance(change, MemberChanged):
                continue
            member = self._members.get(change.member.name)
            if member is None or member is self._members.local:
                continue
            previous = change.previous
            if previous is None or not previous.is_live or previous.key != member.key:
                if change.member.is_live:
                    self._record_arrival(member, now)
            elif not change.member.is_live and member.state is State.DEAD:
                self._record_death(member, previous, now)

    def discount_stall(self, gap: float) -> None:
        """Give this node more time to detect the rest of a split."""
        if self._splits:
            self._splits[-1].open_until += gap

    def review(self, now: float) -> set[NodeName]:
        """Discard what is outdated, and return the members that must not be dropped."""
        cutoff = now - EPHEMERAL_TIMEOUT
        for times in (self._arrivals, self._durable_arrivals):
            del times[: bisect_right(times, cutoff)]

        awaited: set[NodeName] = set()
        for split in self._splits:
            names = set(self._may_be_running(split))
            if names and not split.may_be_dropped:
                awaited |= names
            else:
                # In a large fleet, unrelated failures can keep one split open for good.
                split.losses = {
                    name: loss
                    for name, loss in split.losses.items()
                    if loss.died_at >= cutoff
                }
        self._splits = [split for split in self._splits if split.losses]
        return awaited

    def _record_arrival(self, member: MemberRecord, now: float) -> None:
        member.heard_at = now
        self._arrivals.append(now)
        if not member.is_ephemeral:
            self._durable_arrivals.append(now)

    def _record_death(self, member: MemberRecord, previous: Member, now: float) -> None:
        suspected_at = previous.changed_at if previous.status is Status.SUSPECT else now
        split = self._split_for(member, suspected_at)
        split.losses[member.name] = _Loss(member, member.key, died_at=now)
        split.last_death_at = now
        split.open_until = now + self._window

        # Each death corrects the count, until the whole far side has been detected. The
        # far side may not know the members that arrived after it was last heard.
        members = self._members
        durable = len(members.durable) + (not members.local.is_ephemeral)
        split.stayed = members.live_count - _count_after(self._arrivals, split.heard_at)
        split.durable_stayed = durable - _count_after(
            self._durable_arrivals, split.heard_at
        )

    def _split_for(self, member: MemberRecord, suspected_at: float) -> _Split:
        """Return a split that includes all those with which a member may have gone."""
        split = _Split(heard_at=member.heard_at)
        while self._splits:
            earlier = self._splits[-1]
            if member.heard_at > earlier.last_death_at:
                break
            # In a large cluster, this node rarely pings a member, but others do.
            if suspected_at > earlier.open_until:
                break
            earlier.losses.update(split.losses)
            earlier.heard_at = max(earlier.heard_at, split.heard_at)
            split = self._splits.pop()
        if not split.losses:
            split.heard_at = max(split.heard_at, suspected_at - self._window)
        self._splits.append(split)
        return split

    def _may_be_running(self, split: _Split) -> Iterator[NodeName]:
        """Yield a split's ephemeral members that are listed, and may be cut off."""
        members = self._members
        for name, loss in split.losses.items():
            member = loss.member
            if members.dead.get(name) is not member or member.key != loss.key:
                continue
            # A lone survivor may be unable to confirm a crash, but a new process at
            # the same address proves it too.
            successors = members.view.all_at(member.address)
            is_replaced = any(each.is_live for each in successors)
            if member.is_ephemeral and loss.is_silent and not is_replaced:
                yield name


def _misses_nobody(member: MemberRecord) -> bool:
    """Return whether a member's latest digest lacks the part for dead members."""
    is_current = member.is_live and member.acked_at > member.changed_at
    return is_current and len(member.digest) == DIGEST_BYTES


def _count_after(times: list[float], time: float) -> int:
    return len(times) - bisect_right(times, time)
