"""Notify this node's people, once, of each warning that is worth it and that lasts."""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Callable
from functools import partial

from gossipchat.base.system.data_files import NOTIFIED_FILE
from gossipchat.base.warnings import Problem
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.chat.model.notification_info import NotificationInfo
from gossipchat.node.async_utils import CoalescedCall
from gossipchat.node.member.running import RunningMember
from gossipchat.node.monitoring.warning_list import WarningReader
from gossipchat.node.services.messaging.person_view import PersonView

CHECK_INTERVAL = 2.0
"""Seconds between checks of such a warning. They are counted instead of timed, so that
the time for which this computer slept does not count."""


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
        self._warnings = member.warnings
        self._readers = readers
        self._is_running = False
        self._grace = member.settings.config_for("chat").server_grace
        self._checks: Counter[str] = Counter()
        self._outages: dict[str, str] = (
            member.files.read(NOTIFIED_FILE, dict[str, str]) or {}
        )
        """The ID of the notification for each failure that people know of."""
        self._file = member.files.mirror(NOTIFIED_FILE, lambda: dict(self._outages))
        self._timer = CoalescedCall(member.reactor, self._check)
        self._warnings.changes.add(lambda _: self._check_soon())

    def start(self) -> None:
        """Start watching the warnings."""
        self._is_running = True
        self._check_soon()

    def stop(self) -> None:
        """Stop watching the warnings."""
        self._is_running = False
        self._timer.cancel()

    def _check_soon(self) -> None:
        if self._is_running:
            self._timer.schedule(CHECK_INTERVAL)

    def _check(self) -> None:
        problems = self._warnings.problems()
        for key in [key for key in self._outages if not self._warnings.was_found(key)]:
            del self._outages[key]
            self._file.changed()
        waiting = [
            problem
            for problem in problems
            if problem.kind.notifies and not self._outages.keys() >= {*problem.failures}
        ]
        if waiting or self._outages:
            self._check_soon()
        counted = [problem for problem in waiting if problem.notifies]
        self._checks = Counter(
            {each.key: self._checks[each.key] + 1 for each in counted}
        )
        for problem in counted:
            shown_for = self._checks[problem.key] * CHECK_INTERVAL
            if problem.delay + shown_for >= self._grace:
                self._notify(problem)

    def _notify(self, problem: Problem) -> None:
        outage = secrets.token_hex(8)
        self._outages.update(dict.fromkeys(problem.failures, outage))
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
            self._outages.get(each) == outage and self._warnings.was_found(each)
            for each in failures
        )
