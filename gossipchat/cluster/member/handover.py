"""Run the state machine that hands keys over, and report what goes wrong."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Protocol, get_args

from twisted.logger import Logger

from gossipchat.base.warnings import HANDOVER_INCOMPLETE
from gossipchat.cluster.handover import events
from gossipchat.cluster.handover.machine import Handover
from gossipchat.cluster.member.async_utils import CoalescedCall, Watchers, poll_until
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.member.monitoring.warning_list import WarningList
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import KV, REQUESTS, Peer, handover_part
from gossipchat.cluster.member.resources import Resources
from gossipchat.cluster.membership.identity import FOLLOWER_TAG

log = Logger()

WARNING_SECONDS = 300.0
"""Seconds for which the status shows the latest incomplete handover."""

NO_ROOM_FOR_TAG = (
    f"Its tags leave no room for {FOLLOWER_TAG}, so other members take its keys without"
    " waiting. Shorten the tags by 12 bytes."
)


class HandoverOwner(Protocol):
    """The parts of ``RunningMember`` that the handover uses."""

    settings: MemberSettings
    transport: Transport
    peer: Peer
    driver: Driver
    warnings: WarningList
    resources: Resources
    is_leaving: bool


class HandoverService:
    """
    An open member's handover of keys. Creating it adds its machine to the ``Peer``.

    Attributes:
        news: Notified with what the program has to know.
        starting: Notified once commands can be submitted, before the first join.
    """

    def __init__(self, member: HandoverOwner) -> None:
        self.news: Watchers[events.News] = Watchers()
        self.starting: Watchers[None] = Watchers()
        self._member = member
        self._reactor = member.transport.reactor
        self._clearing = CoalescedCall(self._reactor, self._clear_warning)
        self._is_closed = False
        peer = member.peer
        self._machine = Handover(
            peer.membership.view,
            peer.machines[REQUESTS],
            peer.machines.get(KV),
            member.settings.grace,
            Random(),
            has_program=member.settings.is_library,
        )
        peer.add(handover_part(self._machine))
        driver = member.driver
        driver.add_handlers(dict.fromkeys(get_args(events.News), self.news.notify))
        driver.add_handlers(
            {events.HandoverFailed: lambda each: self.warn(each.reason)}
        )
        member.resources.on_close(self._close)

    def submit(self, commands: Sequence[events.Command]) -> None:
        """Carry out the program's commands."""
        self._member.driver.feed(events.Commands(commands))
        if any(isinstance(each, events.Follow) for each in commands):
            self._member.transport.call_later(0, self._check_tag)

    async def confirm_listing(self, seconds: float) -> None:
        """Wait until another member lists this run, but at most for some seconds."""
        self._member.driver.feed(events.ConfirmListing(seconds))
        await poll_until(
            self._reactor, lambda: self._machine.stale_since is None, seconds
        )

    async def finish(self, deadline: float) -> None:
        """Wait until the keys of a draining member are with their next owners."""

        def is_done() -> bool:
            now = self._reactor.seconds()
            return self._is_closed or self._machine.is_handed_over(now)

        await poll_until(self._reactor, is_done, deadline - self._reactor.seconds())
        if not is_done():
            self._member.driver.counts[events.OVERDUE_COUNTER] += 1
            self.warn("this member is leaving before its keys have been handed over")

    def warn(self, reason: str) -> None:
        """Report that a handover was incomplete."""
        if self._member.is_leaving:
            # The list of warnings has stopped.
            log.warn("{reason}", reason=reason)
            return
        self._member.warnings.add(HANDOVER_INCOMPLETE.problem(reason))
        self._clearing.cancel()
        self._clearing.schedule(WARNING_SECONDS)

    def _check_tag(self) -> None:
        tags = self._member.peer.membership.view.local.tags
        if self._machine.needs_tag and FOLLOWER_TAG not in tags:
            problem = HANDOVER_INCOMPLETE.problem(
                NO_ROOM_FOR_TAG,
                summary="This member cannot hand its keys over",
                subject=FOLLOWER_TAG,
            )
            self._member.warnings.add(problem)

    def _clear_warning(self) -> None:
        self._member.warnings.remove(HANDOVER_INCOMPLETE)

    def _close(self) -> None:
        self._is_closed = True
        self._clearing.cancel()
