"""
The part of a running member that exists only in a team.

A member loads this module, and through it the roster and admission code, only if its
data directory belongs to a team.
"""

import os
from collections.abc import Iterator
from functools import partial
from typing import get_args

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.internet.defer import DeferredLock
from twisted.logger import Logger

from gossipchat.base import warnings
from gossipchat.base.errors import DecodeError, RefusedError, StorageError
from gossipchat.base.status import TeamStatus
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import Address
from gossipchat.base.warnings import Problem
from gossipchat.chat.data_files import CONTACTS_FILE
from gossipchat.chat.node.datadir import team_files
from gossipchat.chat.node.team_peer import TeamPeer
from gossipchat.chat.team.admission.events import BeaconReceived, DialSeed, TrustLink
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.sync import events
from gossipchat.chat.team.sync.machine import TeamMachine
from gossipchat.chat.warnings import DEVICE_REMOVED, ROSTER_UNREADABLE
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.state_files import read_file
from gossipchat.cluster.wire.keyring import KeyRing

log = Logger()


class TeamDevice:
    """
    A member's place in its team: the roster, the cluster key, and their file.

    It carries out the effects of the team and admission state machines, and does the
    slow ones in other threads.

    Args:
        settings: The member's settings. Its data directory must belong to a team.
        key: The device's identity.

    Attributes:
        machine: The team state machine.
        keyring: The keys for the member's transport, which follow the roster.
        file: The file that stores the team's state.

    Raises:
        StorageError: The team's state cannot be read.
        RefusedError: The settings are for a shared-key cluster.
    """

    def __init__(self, settings: MemberSettings, key: Ed25519PrivateKey) -> None:
        stored = team_files.read_team(settings.data)
        if settings.keyring is not None or settings.open:
            option = "open" if settings.open else "keyring"
            raise RefusedError(
                f"the {option} option cannot be used in a team, which manages its own"
                " keys; remove it, or choose another data directory",
                option=option,
            )
        if stored is None:
            raise team_files.corrupt_team_error(settings.data)
        try:
            self.machine = TeamMachine(key, stored, random_bytes=os.urandom)
        except DecodeError:
            raise team_files.newer_team_error(settings.data) from None
        self.id: bytes = self.roster.team.id
        self.keyring = KeyRing(self.machine.keys)
        self.first_contacts = (
            read_file(settings.data, CONTACTS_FILE, list[Address]) or []
        )
        self.file = team_files.TeamFile(settings.data)
        self.make_peer = partial(TeamPeer, self.machine)
        self._write_lock = DeferredLock()
        self._is_closed = False
        self._is_failing = False

    @property
    def roster(self) -> TeamRoster:
        """The current roster."""
        return self.machine.roster

    def status(self) -> TeamStatus:
        """Return the team's part of the member's status."""
        return TeamStatus(
            removed=self.machine.is_removed,
            key=self.machine.key_fingerprint,
            roster=self.machine.digest.hex()[:16],
            devices=len(self.roster.nodes),
        )

    def problems(self) -> Iterator[Problem]:
        """Return what is wrong with this device's place in the team."""
        return team_warnings(self.machine)

    def connect(self, driver: Driver, transport: Transport) -> None:
        """Start carrying out the team's effects for a driver."""
        self._driver = driver
        self._transport = transport
        self._in_thread = transport.in_thread
        driver.add_handlers(
            {
                DialSeed: self._dial_seed,
                TrustLink: self._trust_link,
                **dict.fromkeys(get_args(events.DriverEffect), self._perform),
            }
        )

    def handle_beacon(self, address: Address) -> None:
        """Try to join a device that LAN discovery has found, if it is on the roster."""
        self._driver.feed(BeaconReceived(address))

    def handle_event(self, event: object) -> None:
        """Log this device's removal from the roster, and its return."""
        if not isinstance(event, RosterChanged):
            return
        key = self._transport.key
        is_on_roster = key in event.roster.devices
        if is_on_roster == (key in event.previous.devices):
            return
        if is_on_roster:
            log.info("this device is part of the team again")

    @deferred
    async def close(self) -> None:
        """Try to save the received roster changes, and refuse any later writes."""
        self._is_closed = True
        async with self._write_lock:
            try:
                await self._in_thread(self.file.flush)
            except StorageError as exc:
                log.error("{error}", error=str(exc))

    def _dial_seed(self, dial: DialSeed) -> None:
        self._transport.links.dial_seed(dial.address)

    def _trust_link(self, trust: TrustLink) -> None:
        self._transport.links.trust(trust.link)

    @deferred
    async def _perform(self, effect: events.DriverEffect) -> None:
        try:
            response = await self._carry_out(effect)
        except Exception:
            self._driver.crash(
                f"internal error while performing {type(effect).__name__}"
            )
            return
        if response is not None:
            self._driver.feed(response)

    async def _carry_out(self, effect: events.DriverEffect) -> events.TeamEvent | None:
        match effect:
            case events.UseKeys(keys):
                self.keyring.retired = frozenset(effect.retired)
                self.keyring.replace(keys)
                return None
            case events.VerifyStatements(task):
                result = await self._in_thread(task.run)
                return events.StatementsVerified(result, wall_ms=wall_ms())
            case events.StageTeam(revision):
                self.file.stage(revision)
                return None
            case events.PersistTeam():
                return await self._persist(effect)

    async def _persist(self, write: events.PersistTeam) -> events.TeamPersisted:
        if self._is_closed:
            return events.TeamPersisted(error="the node is shutting down")
        async with self._write_lock:
            try:
                await self._in_thread(self.file.save, write.revision)
            except StorageError as exc:
                if not self._is_failing:
                    log.error("{error}", error=str(exc))
                self._is_failing = True
                return events.TeamPersisted(error=str(exc))
        self._is_failing = False
        return events.TeamPersisted()


def team_warnings(team: TeamMachine) -> Iterator[Problem]:
    """Warn if this device was removed, or cannot read or save the roster."""
    if team.is_removed:
        yield DEVICE_REMOVED.problem(
            "it can't send or receive messages, but its history is still available"
        )
    if team.unreadable_signers:
        signer = min(team.unreadable_signers).hex()[:8]
        yield ROSTER_UNREADABLE.problem(
            f"the key {signer} has signed a change to the team that this version of"
            " gossipchat cannot read, so this device may still admit people who were"
            " removed"
        )
    if team.write_error:
        yield warnings.STATE_UNSAVED.problem(
            f"{team.write_error}; until this is fixed, this device cannot change the"
            " team, and forgets others' changes when it restarts",
            subject="roster",
        )
