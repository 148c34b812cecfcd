"""Run a library member as part of a Twisted application."""

from __future__ import annotations

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.library.argument_checks import public_api
from gossipchat.library.twisted_cluster import TwistedCluster

log = Logger()


class ClusterService(Service):
    """
    A Twisted service that runs a ``TwistedCluster``, by default on the global reactor.

    Example::

        ClusterService(cluster).setServiceParent(application)

    If the member cannot start, the error is logged and ``cluster.gone()`` fires with
    it.
    """

    @public_api
    def __init__(
        self, cluster: TwistedCluster, reactor: IReactorTime | None = None
    ) -> None:
        self.cluster = cluster
        self._reactor = reactor

    def startService(self) -> None:
        """Start the member."""
        super().startService()  # type: ignore[no-untyped-call]
        self.cluster.start(self._reactor).addErrback(self._log_startup_failure)

    def stopService(self) -> Deferred[None]:
        """Leave the cluster. The Deferred fires when the member has shut down."""
        super().stopService()  # type: ignore[no-untyped-call]
        return self.cluster.leave()

    def _log_startup_failure(self, failure: Failure) -> None:
        log.critical(
            "the cluster member failed to start: {reason}",
            reason=failure.getErrorMessage(),
        )
