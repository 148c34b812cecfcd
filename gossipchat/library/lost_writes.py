"""Keep a member without a data directory from losing writes by stopping."""

from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.base.errors import RefusedError, WriteLostError
from gossipchat.base.types import Address
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Joined, Member, MemberForgotten, Status
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG
from gossipchat.cluster.membership.member_list import MembersChanged

log = Logger()

REJOIN_INTERVAL = 0.25
"""Seconds between a leaving member's attempts to find a neighbor for its writes. The
usual attempts are up to four seconds apart, which is half of the default ``grace``."""


class LossCheck:
    """
    Follows a member, to tell whether its writes were meant to outlive it.

    They were if it has a seed, unless the cluster ends with this member: all the others
    have left, and none of them had a disk.
    """

    def __init__(self, member: RunningMember) -> None:
        self._member = member
        self._joined_through: Address | None = None
        """The address of its latest join, such as one that was given to ``join``."""
        self._has_met_others = False
        self._has_dropped_survivor = False
        """Whether a member that may return has been dropped from the member list."""
        member.observers.add(self._handle_event)

    def would_lose_writes(self) -> bool:
        """Return whether only the member has writes that are meant to outlive it."""
        if not self._member.has_unconfirmed_writes:
            return False
        return self._has_seed() and not self._is_last_of_cluster()

    async def keep_rejoining(self) -> None:
        """Try the seeds while the writes lack a neighbor, until this is canceled."""
        member = self._member
        while True:
            if self.would_lose_writes() and not member.kv.machine.neighbors():
                for host, port in member.settings.seeds:
                    joining = member.joining.join_any([str(Address(host, port))])
                    joining.addErrback(lambda failure: failure.trap(RefusedError))
                if self._joined_through is not None:
                    member.joining.seeds.join(self._joined_through)
            await deferLater(member.reactor, REJOIN_INTERVAL)

    def check(self) -> WriteLostError | None:
        """Log any lost writes, and return the error if they make the program fail."""
        member = self._member
        if not member.has_unconfirmed_writes:
            return None
        message = (
            "this member's latest writes to the key-value store are lost, because it"
            " has stopped before another member had stored them:"
            f" {member.kv.describe_delay()}. Call the store's flush() to wait for that,"
            " or pass data= to keep them on disk"
        )
        if not self.would_lose_writes():
            log.warn("{message}", message=message)
            return None
        log.error("{message}", message=message)
        return WriteLostError(message)

    def _has_seed(self) -> bool:
        is_discovered = self._member.settings.discover and self._has_met_others
        has_other_seeds = self._member.joining.has_other_seeds
        return bool(has_other_seeds or self._joined_through or is_discovered)

    def _is_last_of_cluster(self) -> bool:
        if self._has_dropped_survivor or not self._has_met_others:
            return False
        return not any(map(self._may_outlive_us, self._member.members.all()))

    def _may_outlive_us(self, other: Member) -> bool:
        if other.key == self._member.key:
            return False
        is_leaving = self._member.peer.membership.is_leaving(other.name)
        has_left = other.status is Status.LEFT or is_leaving
        has_disk = other.key is not None and other.tags.get(KIND_TAG) != EPHEMERAL_KIND
        return has_disk or not has_left

    def _handle_event(self, event: object) -> None:
        if isinstance(event, Joined):
            self._joined_through = event.address
        elif isinstance(event, MembersChanged):
            self._has_met_others |= self._member.members.has_company()
            for change in event.changes:
                if isinstance(change, MemberForgotten) and change.previous:
                    self._has_dropped_survivor |= self._may_outlive_us(change.previous)
