"""The stages of a member's life, in whichever process it runs."""

from __future__ import annotations

from abc import ABC, abstractmethod
from enum import Enum, auto
from typing import Generic, Protocol, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.base.errors import RefusedError, UsageError, WriteLostError
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.member.async_utils import Signal, deferred
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.library.public_errors import STOPPED
from gossipchat.library.subscriptions import StopNotice
from gossipchat.library.threads import exit_status


class LifeStage(Enum):
    """The stages of a member's life. It can skip stages, but never goes back."""

    NEW = auto()
    STARTING = auto()
    """The member is resolving its addresses, and opening its files and sockets."""
    JOINING = auto()
    """The member runs, but does not know the other members yet."""
    JOINED = auto()
    STOPPING = auto()
    """The member is leaving the cluster, or closing its files and sockets."""
    STOPPED = auto()


class Identified(Protocol):
    """What a program can read of its own member."""

    @property
    def name(self) -> NodeName:
        """The member's current name."""

    @property
    def key(self) -> AuthorKey:
        """The member's public key."""

    @property
    def address(self) -> Address:
        """The member's advertised address."""


M = TypeVar("M", bound=Identified)


class BaseLifecycle(ABC, Generic[M]):
    """
    The ``LifeStage`` of one member, and the calls that change it.

    A program that has been told to stop *drains*: it finishes its work, and takes no
    more. Its member has announced its leave and owns nothing, but otherwise carries on,
    so a drain can begin in any stage, and does not change it.

    Other threads may read the attributes, set ``is_draining``, and call ``running``,
    ``readable`` and ``raise_loss``. Everything else belongs on the reactor.

    Attributes:
        reactor: The member's reactor, which ``start`` sets.
        member: The member, for as long as the program can use it.
        has_joined: Whether the member has ever been ``JOINED``.
        is_draining: Whether the member has given up its keys. This is never reset.
        failure_reason: Why the member crashed or could not start, if it did.
        loss: The error for the writes that the member has lost, until it is raised.
        started: Fires when the member runs, or fails when it stops.
        joined: Fires when the member has joined, or fails when it stops.
        announced: Fires when the member has announced its leave.
        stopping: Fires when the member begins to stop.
        stop_notice: Ends the program's iterators, and the threads of its callbacks.
        gone: Fires when the member has stopped.
        released: Fires when the program should stop waiting for the member, which is
            after ``gone`` or on SIGTERM.
    """

    reactor: INodeReactor

    def __init__(self) -> None:
        self.stage = LifeStage.NEW
        self.member: M | None = None
        self.has_joined = False
        self.is_draining = False
        self.failure_reason: str | None = None
        self.loss: WriteLostError | None = None
        self.started: Signal[None] = Signal()
        self.joined: Signal[None] = Signal()
        self.announced: Signal[None] = Signal()
        self.stopping: Signal[None] = Signal()
        self.stop_notice = StopNotice()
        self.gone: Signal[None] = Signal()
        self.released: Signal[None] = Signal()
        self._is_aborted = False
        self._may_raise_loss = True
        self._last_member: M | None = None

    @property
    def is_stopping(self) -> bool:
        """Whether the member has begun to stop, or has stopped."""
        return self.stage in (LifeStage.STOPPING, LifeStage.STOPPED)

    @property
    @abstractmethod
    def has_only_copy(self) -> bool:
        """Whether stopping now would lose writes that should outlive the member."""

    @property
    def has_unreported_loss(self) -> bool:
        """Whether exiting now would lose writes without the program's knowledge."""
        # An exit does not always wait for the leave, for example after Ctrl-C.
        return self.loss is not None or self.has_only_copy

    def running(self) -> M:
        """Return the member, or raise a ``UsageError`` that says why there is none."""
        member = self.member
        if member is not None:
            return member
        if self.is_stopping:
            raise self.stopped_error()
        if self.stage is LifeStage.NEW:
            raise UsageError("this Cluster has not been started")
        raise UsageError("this Cluster is still starting: wait for start() first")

    def readable(self) -> M:
        """Return the member like ``running``, or its last state after it has left."""
        # The program may not know of a failure, and would read stale values forever.
        if self.failure_reason or self._is_aborted:
            return self.running()
        return self._last_member or self.running()

    def stopped_error(self) -> UsageError:
        """Return the error for a call that is made after the member has stopped."""
        reason = self.failure_reason
        return UsageError(f"{STOPPED}: {reason}" if reason else STOPPED)

    @abstractmethod
    def open_files(self) -> list[int]:
        """Return the descriptors, beside the reactor's, that a fork must drop."""

    @deferred
    async def start(self, reactor: INodeReactor) -> None:
        """Open and start the member. After a failure, nothing is left open."""
        if self.stage is not LifeStage.NEW:
            raise UsageError("a Cluster can be started only once: create a new one")
        self.stage = LifeStage.STARTING
        self.reactor = reactor
        exit_status.watch(self)
        try:
            await self._start()
        except BaseException as exc:
            reason = str(exc) or "startup was canceled"
            self.failure_reason = self.failure_reason or reason
            await self.abort()
            if isinstance(exc, RefusedError):
                # The settings do not suit the data directory, and a retry cannot help.
                raise UsageError(str(exc), option=exc.option) from None
            raise

    @abstractmethod
    def drain(self) -> None:
        """Have the other members take over this one's keys, and keep running."""

    def wait_until_released(self) -> Deferred[str | None]:
        """Wait for ``released``, and return the ``failure_reason``."""
        return self.released.wait().addCallback(lambda _: self.failure_reason)

    def leave(self) -> Deferred[None]:
        """Leave the cluster and stop, or wait for the shutdown that has begun."""
        return self._stop(graceful=True)

    def raise_loss(self, ending: BaseException | None = None) -> None:
        """
        After a leave, raise any ``WriteLostError`` that no caller has received yet.

        Args:
            ending: The exception that is ending a ``with`` block. Unless it means
                success, nothing is raised in its place.
        """
        loss = self.loss
        is_success = ending is None or (
            isinstance(ending, SystemExit) and not ending.code
        )
        if loss is not None and is_success and self._may_raise_loss:
            exit_status.note_raised(self)
            self.loss = None
            raise loss

    def abort(self) -> Deferred[None]:
        """Stop without leaving, or wait for the shutdown that has begun."""
        return self._stop(graceful=False)

    def _stop(self, *, graceful: bool) -> Deferred[None]:
        if not self.is_stopping:
            self._is_aborted = not graceful
            self._begin_stopping()
            # This Deferred is not returned, so a caller cannot cancel the shutdown.
            self._close(graceful=graceful)
        return self.gone.wait()

    def _begin_stopping(self) -> None:
        if not self.is_stopping:
            # A program that has been told to stop must be able to finish its cleanup.
            self._may_raise_loss = not self.is_draining
            self.stage = LifeStage.STOPPING
            self.stopping.fire(None)

    @abstractmethod
    async def _start(self) -> None:
        """Open the member, and fire ``started``."""

    @abstractmethod
    def _close(self, *, graceful: bool) -> object:
        """Begin to release the member's resources, and call ``_finish`` afterward."""

    def _finish(self) -> None:
        self.member = None
        self.stage = LifeStage.STOPPED
        if self.loss is None:
            exit_status.ignore(self)
        else:
            exit_status.install_hooks()
        for signal in (self.started, self.joined):
            signal.fire(Failure(self.stopped_error()))
        self.stop_notice.give()
        self.gone.fire(None)
        self.released.fire(None)
