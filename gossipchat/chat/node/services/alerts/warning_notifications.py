"""Notify this node's people, once, of each warning that is worth it and that lasts."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from functools import partial
from math import ceil

from gossipchat.base.warnings import FLAPPING, Problem
from gossipchat.chat.data_files import NOTIFIED_FILE
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.chat.model.notification_info import NotificationInfo
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.warnings import LOST
from gossipchat.cluster.member.monitoring.flapping import FLAP_WINDOW, STEADY_SECONDS
from gossipchat.cluster.member.monitoring.warning_list import (
    CHECK_INTERVAL,
    WarningReader,
)
from gossipchat.cluster.member.running import RunningMember

FLAPPING_GAP = FLAP_WINDOW / 2
"""Seconds for which a series of failures must be over before it notifies again.
The warning about a slow crash loop ends between two crashes, but not for this long."""


class WarningNotifications:
    """
    Send the notifications for the kinds of warning that declare ``notifies``.

    Args:
        member: The open member.
        readers: Returns the local people who may have a client.
    """

    def __init__(
        self,
        member: RunningMember,
        *,
        readers: Callable[[], list[tuple[PersonView, WarningReader]]],
    ) -> None:
        self._member = member
        self._warnings = member.warnings
        self._readers = readers
        self._grace = member.settings.config_for(ChatConfig).server_grace
        self._now = member.reactor.seconds
        self._checked_at = self._now()
        self._waited: dict[tuple[str, float | None], float] = {}
        """For how many seconds each failure has been worth a notification. The key has
        its start, because a recovery can fall between two checks."""
        self._ended_at: dict[str, float] = {}
        """When each failure that people know of was first found to be gone."""
        self._outages: dict[str, str] = (
            member.files.read(NOTIFIED_FILE, dict[str, str]) or {}
        )
        """The ID of the notification for each failure that people know of."""
        self._file = member.files.mirror(NOTIFIED_FILE, lambda: dict(self._outages))

    def start(self) -> None:
        """Follow the checks of the member's warnings, until the member closes."""
        self._member.resources.on_close(self._warnings.checks.add(self._check))

    def _check(self, problems: Sequence[Problem]) -> None:
        # After a longer gap, this computer has slept, and that time does not count.
        elapsed = min(self._now() - self._checked_at, CHECK_INTERVAL)
        self._checked_at = self._now()
        self._forget_ended()
        for problem in problems:
            if not problem.notifies or self._outages.keys() >= {*problem.failures}:
                continue
            remaining = self._grace - self._count_wait(problem, elapsed)
            if remaining > 0:
                self._warnings.check_soon(ceil(remaining))
            else:
                self._notify(problem)

    def _count_wait(self, problem: Problem, elapsed: float) -> float:
        """Count the seconds since the last check, and return a problem's duration."""
        if problem.flapping_since is not None:
            return self._now() - problem.flapping_since
        unknown = [
            (each, self._warnings.found_since(each))
            for each in problem.failures
            if each not in self._outages
        ]
        for each in unknown:
            is_new = each not in self._waited
            self._waited[each] = 0.0 if is_new else self._waited[each] + elapsed
        return problem.delay + max(self._waited[each] for each in unknown)

    def _forget_ended(self) -> None:
        """Forget the failures that are over, so that the next ones notify again."""
        now = self._now()
        for failure, since in list(self._waited):
            if self._warnings.found_since(failure) != since:
                del self._waited[failure, since]
        for failure in list(self._outages):
            if not self._is_found(failure):
                self._ended_at.setdefault(failure, now)
            ended_at = self._ended_at.get(failure)
            if ended_at is not None and now - ended_at >= _time_to_forget(failure):
                del self._outages[failure]
                del self._ended_at[failure]
                self._file.changed()
            elif self._is_found(failure):
                self._ended_at.pop(failure, None)

    def _notify(self, problem: Problem) -> None:
        outage = secrets.token_hex(8)
        self._outages.update(dict.fromkeys(problem.failures, outage))
        # The failures that led up to an outage are no news when the outage ends.
        series = (FLAPPING + each for each in problem.failures)
        self._outages.update(dict.fromkeys(filter(self._is_found, series), outage))
        self._file.changed()
        for view, reader in self._readers():
            warning = self._warnings.describe(problem, reader)
            if warning is None:
                continue
            notification = NotificationInfo(
                title=warning.summary,
                body=warning.detail,
                message="",
                conversation=ConversationId(""),
                count=0,
                outage=outage,
            )
            is_current = partial(self._is_current, problem.failures, outage)
            view.notifications.announce(notification, is_current)

    def _is_current(self, failures: tuple[str, ...], outage: str) -> bool:
        return any(
            self._outages.get(each) == outage and self._is_found(each)
            for each in failures
        )

    def _is_found(self, failure: str) -> bool:
        return self._warnings.found_since(failure) is not None


def _time_to_forget(failure: str) -> float:
    """Return the seconds for which a failure must be gone before it counts as over."""
    if failure.startswith(FLAPPING):
        return FLAPPING_GAP
    # A member's return is a fact. Other problems also vanish while the node gathers
    # its evidence again, as it must after a restart.
    return 0 if failure.startswith(LOST) else STEADY_SECONDS
