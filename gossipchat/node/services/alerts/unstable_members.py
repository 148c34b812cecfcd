"""
Find the servers and sources of alerts that keep crashing or hanging.

A laptop on bad Wi-Fi also loses its servers again and again. A loss therefore counts
only if this node can tell that it was not at fault: the member returned as a new run,
or another member, the *witness*, kept answering in the meantime.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct, field
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, BoundedDict, NodeName
from gossipchat.gossip.membership.events import Member, Status
from gossipchat.gossip.membership.identity import RUN_TAG
from gossipchat.member.async_utils import CoalescedCall, Watchers
from gossipchat.member.monitoring.flapping import FlapDetector
from gossipchat.member.running import RunningMember
from gossipchat.node.services.messaging.outages import CountedFailure

WITNESS_INTERVAL = 2.0
"""Seconds for which a member must stay lost after a witness has answered. When this
node's own network returns, one of the two is bound to be the first to answer."""

MAX_WATCHED = 256
"""Maximum number of watched members, because a member can invent webhooks."""


class _Watched(Struct, kw_only=True):
    member: Member
    """The latest record of the member."""
    detector: FlapDetector = field(default_factory=FlapDetector)
    doubted_at: float = 0.0
    """When the member last stopped being alive, usually by becoming a suspect."""
    witnesses: set[NodeName] = field(default_factory=set)
    """The members that have been above suspicion ever since."""
    has_witness_answered: bool = False


class UnstableMembers:
    """
    Count the failures of the members that others depend on.

    Args:
        member: The open member.
        is_vital: Returns whether a node is a server, or has a webhook.

    Attributes:
        failures: Called with each failure that counts.
    """

    def __init__(
        self, member: RunningMember, *, is_vital: Callable[[AuthorKey], bool]
    ) -> None:
        self.failures: Watchers[CountedFailure] = Watchers()
        self._member = member
        self._is_vital = is_vital
        self._now = member.reactor.seconds
        self._watched = BoundedDict[AuthorKey, _Watched](MAX_WATCHED)
        self._timer = CoalescedCall(member.reactor, self._check_witnesses)
        member.watch_members(self._handle_member)
        member.resources.on_close(self._timer.cancel)

    def flapping(self) -> dict[AuthorKey, float]:
        """Return the members that keep failing, each with the time since which."""
        now = self._now()
        return {
            key: since
            for key, watched in self._watched.items()
            if (since := watched.detector.flapping_since(now)) is not None
        }

    def _handle_member(self, member: Member) -> None:
        key = member.key
        if key is None or key == self._member.key:
            return
        if member.status is not Status.ALIVE:
            for each in self._watched.values():
                each.witnesses.discard(member.name)
        watched = self._watched.get(key)
        if watched is None:
            if not self._is_vital(key):
                return
            # Its first webhook may be newer than the last change of its status.
            watched = _Watched(member=replace(member, status=Status.ALIVE))
            self._watched.put(key, watched)
        if member.status is Status.ALIVE:
            self._handle_alive(watched, member)
        # A device that was restarted under another name is listed twice.
        elif member.name == watched.member.name:
            self._handle_doubt(watched, member)

    def _handle_alive(self, watched: _Watched, member: Member) -> None:
        # A member that is only remembered from this node's last run has no such tag.
        runs = {each.tags.get(RUN_TAG) for each in (watched.member, member)}
        is_new_run = len(runs - {None}) > 1
        was_lost = watched.detector.is_failing
        watched.member = member
        watched.witnesses.clear()
        if is_new_run and not was_lost:
            watched.detector.fail(self._now())
        if is_new_run:
            self._count(watched, was_lost=was_lost)
        watched.detector.recover(self._now())

    def _handle_doubt(self, watched: _Watched, member: Member) -> None:
        if watched.member.status is Status.ALIVE:
            watched.doubted_at = self._now()
            watched.has_witness_answered = False
            watched.witnesses = {
                each.name
                for each in self._member.members()
                if each.status is Status.ALIVE and each.key != self._member.key
            }
        watched.member = member
        if member.status is Status.SUSPECT or watched.detector.is_failing:
            return
        watched.detector.fail(self._now())
        if not self._member.has_seen_go(member):
            watched.witnesses.clear()
        elif self._has_witness_answered(watched):
            # The checks that led to the verdict have failed since then.
            self._count(watched, was_lost=True)
        else:
            self._timer.schedule(WITNESS_INTERVAL)

    def _check_witnesses(self) -> None:
        for watched in self._watched.values():
            if not (watched.detector.is_failing and watched.witnesses):
                continue
            if watched.has_witness_answered:
                self._count(watched, was_lost=True)
            else:
                watched.has_witness_answered = self._has_witness_answered(watched)
                self._timer.schedule(WITNESS_INTERVAL)

    def _has_witness_answered(self, watched: _Watched) -> bool:
        # Being listed as alive proves nothing, because a member may not have been
        # probed since the network failed.
        return any(
            self._member.has_answered_since(name, watched.doubted_at)
            for name in watched.witnesses
        )

    def _count(self, watched: _Watched, *, was_lost: bool) -> None:
        watched.witnesses.clear()
        if not watched.detector.count():
            return
        since = watched.detector.flapping_since(self._now())
        self.failures.notify(
            CountedFailure(
                member=watched.member, was_lost=was_lost, is_flapping=since is not None
            )
        )
        self._member.warnings.check_soon()
