"""Take the requests and queries from a member in a child process."""

import time
from collections.abc import Callable

from gossipchat.cluster.requests.events import Task
from gossipchat.cluster.requests.messages import RequestOutcome
from gossipchat.library.child.link import ChildLink
from gossipchat.library.child.messages import (
    EndTask,
    OfferTask,
    ProgramPing,
    ProgramPong,
    RunTask,
    SetHandler,
    TakeTask,
    ToChild,
)

WhenResponsive = Callable[[Callable[[ToChild], None], ToChild], None]


class ChildTasks:
    """
    The ``TaskSource`` of a ``ChildMember``. ``TaskOffers`` is its other end.

    Args:
        link: The connection to the child.
        tell: Sends a question, and returns once it has taken effect.
        when_responsive: Passes a message to a function once the program could begin a
            handler, which it cannot while its event loop is blocked.
    """

    def __init__(
        self,
        link: ChildLink,
        tell: Callable[[SetHandler], object],
        when_responsive: WhenResponsive,
    ) -> None:
        self._link = link
        self._tell = tell
        self._numbers: dict[Task, int] = {}
        link.handlers[OfferTask] = lambda offer: when_responsive(
            self._send_take, TakeTask(offer.task)
        )
        link.handlers[RunTask] = self._start
        link.handlers[ProgramPing] = lambda _: when_responsive(link.send, ProgramPong())

    def now(self) -> float:
        """Return the time on a clock that both processes share."""
        return time.monotonic()

    def serve(self, run: Callable[[Task], None]) -> None:
        """Set the function that starts each task."""
        self._run = run

    def set_concurrency(self, name: str, concurrency: int | None) -> None:
        """Say how many tasks with a name may run at once, or that it has no handler."""
        if concurrency is None:
            # Until the child knows, the program refuses the tasks itself.
            self._link.ask(SetHandler(name, None))
        else:
            self._tell(SetHandler(name, min(int(concurrency), 2**31)))

    def finish(
        self,
        task: Task,
        outcome: RequestOutcome,
        data: bytes | None,
        *,
        is_on_reactor: bool,
    ) -> None:
        """Report a task's end."""
        is_in_burst = len(self._numbers) > 1
        ended = EndTask(self._numbers.pop(task), outcome, data)
        self._link.send(ended, is_in_burst=is_in_burst)

    def _send_take(self, take: ToChild) -> None:
        self._link.send(take, is_in_burst=bool(self._numbers))

    def _start(self, run: RunTask) -> None:
        self._numbers[run.content] = run.task
        self._run(run.content)
