"""Run a library member as part of a Twisted application."""

from __future__ import annotations

from twisted.application.service import MultiService
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.cluster.member.async_utils import Signal, deferred
from gossipchat.library.argument_checks import public_api
from gossipchat.library.twisted_cluster import TwistedCluster

log = Logger()


class ClusterService(MultiService):
    """
    A Twisted service that runs a ``TwistedCluster``, by default on the global reactor.

    Make it the parent of the services that use the member::

        service = ClusterService(cluster)
        service.setServiceParent(application)
        Shop(cluster).setServiceParent(service)

    Its children can then use the member until they have stopped. Twisted stops sibling
    services together, so a sibling can write only until it first waits.

    If the member cannot start, the error is logged and ``cluster.gone()`` fires with
    it.
    """

    @public_api
    def __init__(
        self, cluster: TwistedCluster, reactor: IReactorTime | None = None
    ) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.cluster = cluster
        self._reactor = reactor
        self._stopped: Signal[None] | None = None

    def startService(self) -> None:
        """Start the member, and then the children, without waiting for it to join."""
        starting = self.cluster._start(self._reactor, on_shutdown=self._stop_once)
        starting.addErrback(self._log_startup_failure)
        super().startService()  # type: ignore[no-untyped-call]

    def stopService(self) -> Deferred[None]:
        """
        Announce the leave, stop the children, wait for them, and leave the cluster.

        The Deferred fires when the member has shut down.
        """
        return self._stop_once()

    def _stop_once(self) -> Deferred[None]:
        # Under twistd, both the application and the reactor's shutdown ask for this.
        if self._stopped is None:
            self._stopped = Signal()
            self._stop().addBoth(self._stopped.fire)
        return self._stopped.wait()

    @deferred
    async def _stop(self) -> None:
        if self.running:
            siblings_called = self.cluster._drain()
            await super().stopService()  # type: ignore[no-untyped-call]
            await siblings_called
        await self.cluster._leave()

    def _log_startup_failure(self, failure: Failure) -> None:
        log.critical(
            "the cluster member failed to start: {reason}",
            reason=failure.getErrorMessage(),
        )
