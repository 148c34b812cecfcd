"""Call a handler on threads, on an asyncio event loop or on the reactor."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from inspect import isawaitable
from queue import SimpleQueue

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.base.errors import UsageError
from gossipchat.library.queries import Job, Response, current_job
from gossipchat.library.subscriptions import StopNotice
from gossipchat.library.threads.futures import LoopInbox, start_task
from gossipchat.library.threads.member_thread import CallbackThread

_Worker = tuple[CallbackThread, "SimpleQueue[Job | None]"]

REQUEST_TASK_NAME = "gossipchat-request"
"""The name of each asyncio task that is serving a request."""


class ThreadRunner:
    """
    Run a handler on as few threads as its concurrency needs.

    The thread that was busy last is reused first, because programs keep a database
    connection per thread.

    Args:
        stop_notice: Ends the threads, like ``finish``.
    """

    is_on_reactor = False

    def __init__(self, stop_notice: StopNotice) -> None:
        self._stop_notice = stop_notice
        self._idle: deque[_Worker] = deque()
        self._is_finishing = False

    def start(self, job: Job) -> None:
        """Pass a job to an idle thread, or to a new one."""
        try:
            _, jobs = self._idle.pop()
        except IndexError:
            jobs = SimpleQueue()
            thread = CallbackThread(
                target=lambda: self._serve((thread, jobs)),
                name="gossipchat-callback",
                daemon=True,
            )
            try:
                thread.start()
            except RuntimeError as exc:  # For example, the interpreter is exiting.
                job.refuse(f"it cannot start a thread: {exc}")
                return
        jobs.put(job)

    def finish(self) -> None:
        """End the idle threads, and each of the others after its job."""
        self._is_finishing = True
        while True:
            try:
                thread, jobs = self._idle.pop()
            except IndexError:
                return
            thread.is_done = True
            jobs.put(None)

    def _serve(self, worker: _Worker) -> None:
        stop_watching = self._stop_notice.watch(self.finish)
        while self._run(worker[1].get(), worker):
            if self._is_finishing:
                self.finish()
        stop_watching()

    def _run(self, job: Job | None, worker: _Worker) -> bool:
        if job is None:
            return False
        # The end of a job can start the next, which must find this thread idle.
        become_idle = partial(self._idle.append, worker)
        query = job.begin(before_ending=become_idle)
        if query is None:
            return True
        token = current_job.set(job)
        try:
            response = job.handler(query)
            if isawaitable(response):
                raise UsageError("the handler returned an awaitable: use AsyncCluster")
        except BaseException as exc:  # After ``sys.exit``, later jobs need this thread.
            become_idle()
            job.fail(exc)
        else:
            become_idle()
            job.end(response)
        current_job.reset(token)
        return True


class LoopRunner:
    """
    Run a handler on an event loop.

    Args:
        get_inbox: Returns the loop's inbox, which is unknown before the member starts.
    """

    is_on_reactor = False

    def __init__(self, get_inbox: Callable[[], LoopInbox]) -> None:
        self._get_inbox = get_inbox
        self._tasks: dict[asyncio.Future[Response], Job] = {}

    def start(self, job: Job) -> None:
        """Pass a job to the loop."""
        if not self._get_inbox().put(self._run, job):
            job.refuse("its event loop is closed")

    def finish(self) -> None:
        """Do nothing, because the loop belongs to the program."""

    def _run(self, job: Job) -> None:
        _call_handler(job, self._await)

    def _await(self, job: Job, response: Awaitable[Response]) -> None:
        task = start_task(response)
        if job.is_request:
            task.set_name(REQUEST_TASK_NAME)
        self._tasks[task] = job  # The loop does not keep a task alive.
        task.add_done_callback(self._end)

    def _end(self, task: asyncio.Future[Response]) -> None:
        job = self._tasks.pop(task)
        if task.cancelled():
            job.cancel()
        elif (error := task.exception()) is not None:
            job.fail(error)
        else:
            job.end(task.result())


class ReactorRunner:
    """Run a handler on the member's own reactor."""

    is_on_reactor = True

    def start(self, job: Job) -> None:
        """Call the handler now."""
        try:
            _call_handler(job, _await_job)
        except (KeyboardInterrupt, SystemExit):
            return  # The job has logged it, and it would skip the member's other jobs.

    def finish(self) -> None:
        """Do nothing, because there are no threads."""


def await_on_reactor(
    awaitable: Awaitable[object],
    on_result: Callable[[object], None],
    on_error: Callable[[BaseException], None],
) -> None:
    """Await what the program has returned, and pass on its result or its exception."""

    async def wait() -> None:
        # Twisted would inspect the result or the exception, which can fail.
        try:
            result = await awaitable
        except GeneratorExit:
            raise  # The garbage collector may be closing this, on any thread.
        except BaseException as exc:
            on_error(exc)
        else:
            on_result(result)

    def handle_own_exit(failure: Failure) -> None:
        failure.trap(GeneratorExit)
        on_error(GeneratorExit())

    Deferred.fromCoroutine(wait()).addErrback(handle_own_exit)


def _await_job(job: Job, response: Awaitable[Response]) -> None:
    await_on_reactor(response, job.end, job.fail)


def _call_handler(
    job: Job, wait_for: Callable[[Job, Awaitable[Response]], None]
) -> None:
    query = job.begin()
    if query is None:
        return
    token = current_job.set(job)
    try:
        response = job.handler(query)
        if not isinstance(response, bytes) and isawaitable(response):
            wait_for(job, response)
            return
    except BaseException as exc:
        job.fail(exc)
        if issubclass(type(exc), KeyboardInterrupt | SystemExit):
            raise
    else:
        job.end(response)
    finally:
        current_job.reset(token)
