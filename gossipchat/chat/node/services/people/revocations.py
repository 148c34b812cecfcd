"""
Revoke credentials, so that they stay revoked through crashes, full disks and restores.

A *credential* is an invite, a session, a sign-in link, a password or a webhook. Each
has an ID, which is not secret, and belongs to an ``Issuer``, which keeps the valid ones
in a file. A revocation takes effect in memory at once. Its ID is then written to the
device's permanent feed, the issuers rewrite their files, and only then is it confirmed.

A credential ends with its *creator*, which is another credential of this node, or on a
host the result of ``remote_creator``.

docs/explanation/teams.md explains the design.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Set
from contextlib import suppress
from typing import Any, Protocol

from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.base.errors import GossipChatError, RefusedError, StorageError
from gossipchat.base.types import AuthorKey
from gossipchat.base.warnings import STATE_UNSAVED, Problem
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.cluster.member.async_utils import CoalescedCall, Signal, deferred

log = Logger()

RETRY_DELAY = 5.0
"""Seconds before a failed write is repeated."""

_UNSAVED = (
    "{reason}; the latest changes to sessions, passwords and invites are in effect on"
    " this node, but may be lost if it restarts before it can save them"
)


def remote_creator(device: AuthorKey, session: str | None = None) -> str:
    """Return the creator ID of another device, or of one of that device's sessions."""
    return device.hex() if session is None else f"{device.hex()}/{session}"


def session_creators(roster: TeamRoster) -> set[str]:
    """
    Return the IDs of the devices whose sign-in links and sessions on a host are valid.

    Someone who has lost their last computer needs their phone in order to link another,
    so a removal can keep a device's sessions, for as long as its person is in the team.
    """
    former = {device for _, device in roster.former_devices}
    # A stolen key can have several records, and any of them ends its sessions.
    ended = {
        device
        for (person, device), record in roster.former_devices.items()
        if not record.keeps_sign_ins or person not in roster.people
    }
    return {remote_creator(device) for device in (*roster.devices, *(former - ended))}


def _origin(creator: str | None) -> str | None:
    """Return the device's ID for a session on another device, or else ``creator``."""
    return creator and creator.partition("/")[0]


class Issuer(Protocol):
    """A service that hands out credentials, and keeps the valid ones in a file."""

    def credentials(self) -> Mapping[str, str | None]:
        """
        Return the IDs of the credentials that have not been revoked.

        Each maps to the ID of its creator, or to None.
        """

    def discard(self, ids: Set[str]) -> None:
        """Stop accepting some of those credentials, and disconnect their users."""

    def write(self) -> Deferred[None]:
        """Durably write the file, or fail with ``StorageError``."""


class RevocationFeed:
    """
    The permanent record of a device's revocations, which other members can return.

    This base class records nothing. It serves a node without chat, which has no feed,
    and could neither notice a restore nor learn what it revoked after the backup. Such
    a node treats every start as a restore, which cancels its open invites.

    Attributes:
        is_restored: Whether the data may have been restored or moved before this start.
    """

    is_restored = True

    def find_revoked(
        self, ids: Collection[str], device: AuthorKey | None = None
    ) -> Set[str]:
        """Return the IDs that we, or ``device``, have revoked. This blocks briefly."""
        return frozenset()

    def publish(self, ids: Collection[str]) -> Deferred[Any]:
        """Durably add IDs to the feed."""
        return succeed(None)

    def end_restore(self) -> None:
        """Record that the invites that may have come from a backup are canceled."""


class Revocations:
    """
    Revoke the credentials of all issuers, and write the issuers' files.

    A write that fails is repeated until it succeeds.

    Args:
        feed: The device's permanent record of revocations.
        reactor: The reactor that times the retries.

    Attributes:
        is_restored: Whether the issuers' files may have come from a backup.
    """

    def __init__(self, feed: RevocationFeed, reactor: IReactorTime) -> None:
        self._feed = feed
        self._reactor = reactor
        self._issuers: list[Issuer] = []
        self._devices: Set[str] = frozenset()
        self._unpublished: set[str] = set()
        self._unwritten: set[Issuer] = set()
        self.is_restored = feed.is_restored
        self._flush_lock = DeferredLock()
        self._write_lock = DeferredLock()
        self._retry = CoalescedCall(reactor, self.try_to_flush)
        self._failure = ""
        self._is_closed = False

    # --- Starting and stopping --------------------------------------------------------

    def add_issuer(self, issuer: Issuer, *, survives_restore: bool = True) -> None:
        """
        Register an issuer that has read its file, and discard what is outdated there.

        This blocks briefly. Add the issuer of sessions first, because a credential is
        discarded if its creator is unknown.

        Args:
            issuer: The issuer.
            survives_restore: Whether the credentials stay valid if the node suspects a
                restore. Even a change of the files' owner looks like one.
        """
        self._issuers.append(issuer)
        loaded = issuer.credentials()
        known = {None, *self._credentials(), *self._devices}
        outdated = {
            id for id, creator in loaded.items() if _origin(creator) not in known
        }
        if loaded:
            outdated |= self._feed.find_revoked(loaded)
        if self.is_restored and not survives_restore:
            outdated.update(loaded)
        self._discard(outdated)
        # The node may have crashed between storing a revocation and acting on it.
        revoked = filter(self._is_revoked_elsewhere, set(loaded.values()))
        self._unpublished |= self._discard(self._created_by(set(revoked)))

    async def run(self) -> None:
        """Save what was discarded at startup."""
        await self._flush_until_saved()
        if self.is_restored:
            self._feed.end_restore()

    @deferred
    async def close(self) -> None:
        """Stop retrying, and make a last attempt to write the files."""
        self._is_closed = True
        self._retry.cancel()
        with suppress(StorageError):
            await self._write_files()

    # --- Revoking and saving ----------------------------------------------------------

    def revoke(self, ids: Collection[str]) -> Deferred[None]:
        """
        Revoke credentials, and all that were created with them. See ``flush``.

        An issuer also calls this for a single-use credential that has been used.
        """
        # A host cannot tell which sessions ended with these, so the feed names all.
        self._unpublished |= self._discard(ids)
        return self.flush()

    def learn(self, ids: Collection[str]) -> None:
        """Apply revocations that another member has returned from our own feed."""
        self._discard(ids)
        self.try_to_flush()

    def learn_from(self, device: AuthorKey, ids: Collection[str]) -> None:
        """Revoke what was created here by sessions that another device has revoked."""
        created = self._created_by({remote_creator(device, id) for id in ids})
        if created:
            self._unpublished |= self._discard(created)
            self.try_to_flush()

    def follow_devices(self, ids: Set[str]) -> None:
        """
        Set the team's devices that can be creators, and end what any others created.

        Call this before adding an issuer too. The roster is the durable record of a
        device's removal, so nothing is written to the feed.
        """
        removed = self._devices - ids
        self._devices = ids
        if removed:
            self.learn(removed)

    def save(self, issuer: Issuer, *, revoking: Collection[str] = ()) -> Deferred[None]:
        """
        Write an issuer's file after a change in memory. See ``flush``.

        ``revoking`` has the IDs of any credentials that the change replaces.
        """
        self._unwritten.add(issuer)
        return self.revoke(revoking)

    @deferred
    async def flush(self) -> None:
        """
        Wait until all changes so far are on disk.

        Raises:
            StorageError: A write failed. The changes stay in effect, and the write is
                repeated in the background.
        """
        async with self._flush_lock:
            try:
                # The feed comes first. After a crash between the two writes, a
                # credential would otherwise look revoked, yet return with a restore.
                try:
                    await self._publish()
                finally:
                    await self._write_files()
            except GossipChatError as exc:
                self._handle_failure(exc)
                raise StorageError(self._failure) from None
            self._failure = ""

    @deferred
    async def try_to_flush(self) -> None:
        """Call ``flush``, and leave it to ``warnings`` to report a failure."""
        with suppress(StorageError):
            await self.flush()

    # --- Checks -----------------------------------------------------------------------

    def require_creator(self, creator: str | None) -> None:
        """
        Raise ``RefusedError`` if the session that creates a credential has ended.

        A session can be signed out while one of its requests is still in progress.
        """
        if creator is None or _origin(creator) in self._devices:
            return
        if creator not in self._credentials():
            raise RefusedError("this session has been signed out")

    def find_revoked_by(self, device: AuthorKey, ids: Collection[str]) -> Set[str]:
        """Return those of some IDs that a device has revoked. This blocks briefly."""
        return self._feed.find_revoked(ids, device)

    def warnings(self) -> list[Problem]:
        """Return the warnings for the node's owner."""
        return [STATE_UNSAVED.problem(self._failure)] if self._failure else []

    # --- Helpers ----------------------------------------------------------------------

    def _credentials(self) -> dict[str, str | None]:
        return {
            id: creator
            for issuer in self._issuers
            for id, creator in issuer.credentials().items()
        }

    def _created_by(self, creators: Set[str | None]) -> set[str]:
        return {
            id
            for id, creator in self._credentials().items()
            if creator in creators or _origin(creator) in creators
        }

    def _is_revoked_elsewhere(self, creator: str | None) -> bool:
        device, _, session = (creator or "").partition("/")
        if not session:
            return False
        key = AuthorKey(bytes.fromhex(device))
        return bool(self.find_revoked_by(key, [session]))

    def _discard(self, ids: Iterable[str]) -> set[str]:
        """End credentials and all that were created with them, and return their IDs."""
        ended: set[str] = set()
        generation = set(ids)
        while generation:
            ended |= generation
            generation = self._created_by(generation) - ended
        for issuer in self._issuers:
            issued = issuer.credentials().keys() & ended
            if issued:
                self._unwritten.add(issuer)
                issuer.discard(issued)
        return ended

    async def _publish(self) -> None:
        while self._unpublished:
            ids = tuple(self._unpublished)
            await self._feed.publish(ids)
            self._unpublished.difference_update(ids)

    async def _write_files(self) -> None:
        async with self._write_lock:
            for issuer in self._issuers:
                if issuer not in self._unwritten:
                    continue
                # A change during the write marks the issuer again.
                self._unwritten.remove(issuer)
                try:
                    await issuer.write()
                except BaseException:
                    self._unwritten.add(issuer)
                    raise

    def _handle_failure(self, exc: GossipChatError) -> None:
        was_failing = bool(self._failure)
        self._failure = _UNSAVED.format(reason=exc)
        if self._is_closed:
            return
        if not was_failing:
            log.error("{error}", error=self._failure)
        self._retry.schedule(RETRY_DELAY)

    async def _flush_until_saved(self) -> None:
        # Waiting on a signal keeps a cancellation from interrupting the write.
        attempted: Signal[None] = Signal()
        self.try_to_flush().addCallback(attempted.fire)
        await attempted.wait()
        while self._failure:
            await deferLater(self._reactor, RETRY_DELAY)
