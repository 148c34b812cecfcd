"""Carry out the team state machine's slow effects in other threads."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, DeferredLock
from twisted.logger import Logger

from gossipchat.errors import StoreError
from gossipchat.net.connections import wall_ms
from gossipchat.node.async_utils import deferred
from gossipchat.node.datadir.team_files import TeamFile
from gossipchat.team import events
from gossipchat.wire.keyring import KeyRing

log = Logger()


class TeamWorker:
    """
    Does the team state machine's I/O and signature checks on behalf of the driver.

    It verifies roster statements, writes the ``team`` directory and updates the
    keyring.

    Args:
        file: The file that stores the team's state.
        keyring: The keyring that the node's transport uses.
        in_thread: Runs a blocking function in a worker thread.
    """

    def __init__(
        self, file: TeamFile, keyring: KeyRing, in_thread: Callable[..., Deferred[Any]]
    ) -> None:
        self._file = file
        self._keyring = keyring
        self._in_thread = in_thread
        self._write_lock = DeferredLock()
        self._is_closed = False
        self._is_failing = False

    @deferred
    async def perform(self, effect: events.DriverEffect) -> events.TeamEvent | None:
        """Carry out an effect, and return the event that reports its result, if any."""
        match effect:
            case events.UseKeys(keys):
                self._keyring.retired = frozenset(effect.retired)
                self._keyring.replace(keys)
                return None
            case events.VerifyStatements(task):
                result = await self._in_thread(task.run)
                return events.StatementsVerified(result, wall_ms=wall_ms())
            case events.StageTeam(revision):
                self._file.stage(revision)
                return None
            case events.PersistTeam():
                return await self._persist(effect)

    @deferred
    async def close(self) -> None:
        """Try to save the received roster changes, and refuse any later writes."""
        self._is_closed = True
        async with self._write_lock:
            try:
                await self._in_thread(self._file.flush)
            except StoreError as exc:
                log.error("{error}", error=str(exc))

    async def _persist(self, write: events.PersistTeam) -> events.TeamPersisted:
        if self._is_closed:
            return events.TeamPersisted(error="the node is shutting down")
        async with self._write_lock:
            try:
                await self._in_thread(self._file.save, write.revision)
            except StoreError as exc:
                if not self._is_failing:
                    log.error("{error}", error=str(exc))
                self._is_failing = True
                return events.TeamPersisted(error=str(exc))
        self._is_failing = False
        return events.TeamPersisted()
