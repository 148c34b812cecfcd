"""The program's copy of the lifecycle of a member in a child process."""

from subprocess import Popen

from twisted.logger import Logger

from gossipchat.base.errors import GossipChatError, WriteLostError
from gossipchat.library.child.link import ChildLink
from gossipchat.library.child.messages import (
    DrainMember,
    MemberEnded,
    OwnIdentity,
    StageReport,
    StartMember,
    StopMember,
)
from gossipchat.library.child.process import heartbeat_pipe, reap_child, start_child
from gossipchat.library.stages import BaseLifecycle, LifeStage

log = Logger()

MAX_SILENT_SECONDS = 10
"""Seconds without a heartbeat after which the child is killed. They are counted, and
not timed, so that a pause of both processes is not blamed on the child."""


class ChildLifecycle(BaseLifecycle[OwnIdentity]):
    """
    Starts the child, and follows its member's stages. It ends when the child has.

    Attributes:
        link: The connection to the child.
    """

    def __init__(self) -> None:
        super().__init__()
        self.link = ChildLink(self.stopped_error)
        self.link.handlers[StageReport] = self._follow
        self.link.handlers[MemberEnded] = self._handle_end
        self._child: Popen[bytes] | None = None
        self._has_ended = False
        self._silent_seconds = 0
        self._has_only_copy = False

    @property
    def has_only_copy(self) -> bool:
        """Whether stopping now would lose writes, as far as the child has reported."""
        return self._has_only_copy

    def open_files(self) -> list[int]:
        """Return the descriptors, beside the reactor's, that a fork must drop."""
        pipes = [heartbeat_pipe(self._child)] if self._child else []
        still_open = [pipe.fileno() for pipe in pipes if not pipe.closed]
        return [*self.link.descriptors(), *still_open]

    def drain(self) -> None:
        """Have the other members take over this one's keys, and keep running."""
        self.is_draining = True
        self.link.send(DrainMember())

    async def _start(self) -> None:
        def start(stream: int, direct: int) -> None:
            self._child = start_child(stream, direct)
            self.reactor.callLater(1, self._check_heartbeat, self._child)

        self.link.connect(self.reactor, start, self._handle_exit)
        await self.link.ask_on_reactor(StartMember())
        self.link.enforce_timeouts()

    def _close(self, *, graceful: bool) -> None:
        if self._child is None:
            self.link.close(self.stopped_error)
            self._finish()
        else:
            self.is_draining |= graceful
            self.link.send(StopMember(graceful))

    def _check_heartbeat(self, child: "Popen[bytes]") -> None:
        pipe = heartbeat_pipe(child)
        if pipe.closed:
            return
        self._silent_seconds = 0 if pipe.read() else self._silent_seconds + 1
        if self._silent_seconds < MAX_SILENT_SECONDS:
            self.reactor.callLater(1, self._check_heartbeat, child)
        else:
            child.kill()
            self.link.disconnect()

    def _follow(self, report: StageReport) -> None:
        self.failure_reason = self.failure_reason or report.failure_reason
        self._last_member = report.member or self._last_member
        self.member = report.member
        if report.stage in (LifeStage.STOPPING, LifeStage.STOPPED):
            self._begin_stopping()
        elif not self.is_stopping and report.stage is not LifeStage.NEW:
            self.stage = report.stage
        self.has_joined = report.has_joined
        self._has_only_copy = report.has_only_copy
        if report.has_started:
            self.started.fire(None)
        if report.has_joined:
            self.joined.fire(None)

    def _handle_end(self, ended: MemberEnded) -> None:
        self._has_ended = True
        if ended.loss is not None:
            self.loss = WriteLostError(ended.loss.text)
        self.link.disconnect()

    def _handle_exit(self) -> None:
        ending = reap_child(self._child) if self._child else ""
        if self._silent_seconds >= MAX_SILENT_SECONDS:
            ending += f" after it had not responded for {MAX_SILENT_SECONDS} s"
        if self._has_ended:
            self.link.close(self.stopped_error)
        else:
            self.failure_reason = ending
            self._begin_stopping()
            self.member = None
            log.error("{ending}, so this member has stopped", ending=ending)
            if self.has_only_copy:
                self.loss = WriteLostError(
                    "this member's latest writes to the key-value store may be lost,"
                    f" because {ending} before another member had confirmed them"
                )
            self.link.close(self._interrupted_error)
        self._finish()

    def _interrupted_error(self) -> GossipChatError:
        return GossipChatError(
            "this Cluster stopped during the call, which may have taken effect:"
            f" {self.failure_reason}"
        )
