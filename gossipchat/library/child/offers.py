"""
In the child: hand requests and queries to the program, or refuse them if it hangs.

A refused request may run elsewhere, so it must never run here. The program therefore
gets only an offer at first, and the task itself once it has taken that in time.
"""

import time
from collections.abc import Callable
from itertools import count

from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime

from gossipchat.cluster.member.async_utils import CoalescedCall
from gossipchat.cluster.requests.events import Task
from gossipchat.cluster.requests.messages import RequestOutcome, encode_reason
from gossipchat.library.child import messages
from gossipchat.library.local_tasks import LocalTasks

CHECK_INTERVAL = 0.5
"""Seconds between checks of the program, while it has tasks."""

MAX_UNANSWERED_CHECKS = 6
"""Number of checks after a ping until the program counts as hung. They are counted, and
not timed, so that a pause of both processes is not blamed on the program."""


class TaskOffers:
    """The tasks between their start in the member and their end in the program."""

    def __init__(
        self,
        reactor: IReactorTime,
        tasks: LocalTasks,
        send: Callable[[messages.ToProgram], None],
    ) -> None:
        self._tasks = tasks
        self._send = send
        self._numbers = count()
        self._offered: dict[int, Task] = {}
        self._running: dict[int, Task] = {}
        self._checking = CoalescedCall(reactor, self._check)
        self._unanswered_checks = 0
        tasks.serve(self._offer)

    def handle_take(self, take: messages.TakeTask) -> None:
        """Give the program a task, unless it has been refused."""
        task = self._offered.pop(take.task, None)
        if task is None:
            return
        remaining = task.deadline - self._tasks.now()
        if remaining <= 0:
            self._tasks.finish(task, RequestOutcome.EXPIRED, b"", is_on_reactor=True)
            return
        self._running[take.task] = task
        content = replace(task, deadline=time.monotonic() + remaining)
        self._send(messages.RunTask(take.task, content))

    def handle_end(self, end: messages.EndTask) -> None:
        """Send a handler's reply."""
        task = self._running.pop(end.task)
        self._tasks.finish(task, end.outcome, end.data, is_on_reactor=True)

    def handle_pong(self, _: messages.ProgramPong) -> None:
        """Note that the program is reading its messages."""
        self._unanswered_checks = 0
        self._tasks.is_unlimited = False

    @property
    def _is_hung(self) -> bool:
        return self._unanswered_checks > MAX_UNANSWERED_CHECKS

    def _offer(self, task: Task) -> None:
        if self._is_hung:
            self._refuse(task)
            return
        number = next(self._numbers)
        self._offered[number] = task
        self._send(messages.OfferTask(number))
        self._checking.schedule(CHECK_INTERVAL)

    def _check(self) -> None:
        if not (self._offered or self._running):
            return
        if not self._unanswered_checks:
            self._send(messages.ProgramPing())
        self._unanswered_checks += 1
        self._checking.schedule(CHECK_INTERVAL)
        if self._is_hung:
            # The tasks that are queued behind a running handler get refused too.
            self._tasks.is_unlimited = True
            while self._offered:
                self._refuse(self._offered.popitem()[1])

    def _refuse(self, task: Task) -> None:
        reason = encode_reason("its program is not responding")
        self._tasks.finish(task, RequestOutcome.REFUSED, reason, is_on_reactor=True)
