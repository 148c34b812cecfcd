"""
Advertise each checked tag only while its command succeeds.

Membership holds a tag back while its check fails, but still counts it toward the limit
on tags. So a check that starts to pass always finds room.
"""

import os
import signal
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass

from twisted.internet.error import ProcessExitedAlready
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from gossipchat.base.status import CheckStatus
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.monitoring.log_events import escape_unprintable
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import TagsRequest
from gossipchat.server.config.checks import TagCheck
from gossipchat.server.config.settings import NodeSettings, settings_of
from gossipchat.server.daemon.event_handlers import HandlerProcess, command_environment

log = Logger()

FAILURES_TO_WITHDRAW = 2
"""Number of failures in a row that withdraw a tag. A single one may be a hiccup, and
every change of tags makes all members run their handlers."""

MAX_OUTPUT_CHARACTERS = 400
"""Length of the end of a command's output that the log and the status show."""

# Twisted cannot give a child a process group of its own, and not every system has the
# ``setsid`` command. Python ignores SIGPIPE, which the command must not inherit.
_IN_NEW_SESSION = (
    # An upgrade may replace the virtual environment while the node runs.
    os.path.realpath(sys.executable),
    "-ISc",
    "import os, signal, sys; os.setsid();"
    " signal.signal(signal.SIGPIPE, signal.SIG_DFL);"
    " os.execv(sys.argv[1], sys.argv[1:])",
)


class _CheckProcess(HandlerProcess):
    """One run of a check, in a process group of its own."""

    def connectionMade(self) -> None:
        """Note the group's ID, which Twisted discards once the command has exited."""
        self._group: int = self.transport.pid
        super().connectionMade()

    def kill(self) -> None:
        """Kill the command and all of its children."""
        # The command goes first, because it may not have made its group yet.
        with suppress(OSError, ProcessExitedAlready):
            self.transport.signalProcess("KILL")
        if sys.platform != "win32":
            with suppress(OSError):
                os.killpg(self._group, signal.SIGKILL)


@dataclass
class _RunningCheck:
    check: TagCheck
    is_passing: bool = False
    failures: int = 0
    """The number of failures since the last success."""
    process: _CheckProcess | None = None
    next_run: IDelayedCall | None = None


class Checks:
    """Run a node's checks, and keep its tags and its status in step with them."""

    def __init__(self, member: RunningMember) -> None:
        self._member = member
        self._reactor = member.reactor
        self._running: dict[str, _RunningCheck] = {}

    @deferred
    async def start(self) -> None:
        """Run the checks of a member that is about to start."""
        settings = settings_of(self._member)
        if settings.checks:
            await self._apply(settings.checks, put=settings.all_tags, drop=())

    async def reconfigure(self, new: NodeSettings) -> None:
        """
        Apply the tags and checks in which new settings differ from the member's.

        A check whose command has changed keeps its state, so its tag does not flap.

        Raises:
            GossipChatError: The tags do not fit. Nothing has changed.
        """
        old = settings_of(self._member)
        changed = dict(sorted(new.all_tags.items() - old.all_tags.items()))
        for key in new.checks.keys() - old.checks.keys():
            # The tag may have been set or removed since the node started.
            changed.setdefault(
                key, self._member.members.local_tags.get(key, new.all_tags[key])
            )
        removed = sorted(old.all_tags.keys() - new.all_tags.keys())
        await self._apply(new.checks, put=changed, drop=removed)

    def stop(self) -> None:
        """Kill the commands that are running, and start no more."""
        for key in list(self._running):
            self._remove(key)

    async def _apply(
        self,
        checks: Mapping[str, TagCheck],
        put: Mapping[str, str],
        drop: Iterable[str],
    ) -> None:
        request = TagsRequest(
            request_id=object(),
            put=put,
            drop=tuple(drop),
            withheld=self._not_passing(checks),
        )
        await self._member.driver.request(request)
        for key in self._running.keys() - checks.keys():
            self._remove(key)
        for key, check in checks.items():
            if key in self._running:
                self._running[key].check = check
                continue
            running = self._running[key] = _RunningCheck(check)
            self._member.checks[key] = CheckStatus(is_passing=False)
            running.next_run = self._reactor.callLater(0, self._run, key, running)

    def _not_passing(self, keys: Iterable[str]) -> frozenset[str]:
        passing = {key for key, each in self._running.items() if each.is_passing}
        return frozenset(keys) - passing

    def _remove(self, key: str) -> None:
        running = self._running.pop(key)
        del self._member.checks[key]
        if running.process is not None:
            running.process.kill()
        elif running.next_run is not None and running.next_run.active():
            running.next_run.cancel()

    @deferred
    async def _run(self, key: str, running: _RunningCheck) -> None:
        next_run_at = self._reactor.seconds() + running.check.interval
        problem = await self._execute(running)
        if self._running.get(key) is not running or self._member.is_leaving:
            return
        delay = max(0.0, next_run_at - self._reactor.seconds())
        running.next_run = self._reactor.callLater(delay, self._run, key, running)

        was_passing = running.is_passing
        self._record(key, running, problem)
        if running.is_passing != was_passing:
            withheld = self._not_passing(self._running)
            request = TagsRequest(request_id=object(), put={}, withheld=withheld)
            await self._member.driver.request(request)

    async def _execute(self, running: _RunningCheck) -> str:
        """Run the command once, and describe its failure. Success is an empty text."""
        check = running.check
        process = _CheckProcess(self._reactor, stdin=b"")
        argv = [*_IN_NEW_SESSION, "/bin/sh", "-c", f"exec 2>&1; {check.command}"]
        # The command may need the value of its own tag in order to succeed.
        withheld = self._member.peer.membership.state.serf.withheld_tags
        environment = command_environment(
            self._member,
            {**self._member.members.local_tags, **withheld},
            {"EVENT": "check"},
        )
        try:
            self._reactor.spawnProcess(process, argv[0], argv, environment)
        except OSError as exc:
            return f"could not be started: {exc}"
        running.process = process
        deadline = self._reactor.callLater(check.timeout, process.kill)

        failure = await process.ended
        running.process = None
        if deadline.active():
            deadline.cancel()
            # Whatever the command has left in the background would pile up.
            process.kill()
        elif failure:
            failure = f"timed out after {check.timeout:g} s"
        if not failure:
            return ""
        output = " ".join(process.output.decode(errors="replace").split())
        return f"{failure}: {output[-MAX_OUTPUT_CHARACTERS:]}" if output else failure

    def _record(self, key: str, running: _RunningCheck, problem: str) -> None:
        if not problem:
            if not running.is_passing:
                log.info("check {key!r} passes, so its tag is advertised", key=key)
            running.failures = 0
            running.is_passing = True
            self._member.checks[key] = CheckStatus(is_passing=True)
            return

        running.failures += 1
        if running.is_passing and running.failures < FAILURES_TO_WITHDRAW:
            return
        problem = escape_unprintable(problem)
        if running.is_passing or running.failures == 1:
            log.warn(
                "check {key!r} fails, so its tag is withheld: {problem}",
                key=key,
                problem=problem,
            )
        running.is_passing = False
        self._member.checks[key] = CheckStatus(is_passing=False, problem=problem)
