"""
Run hosted devices for other people: create and erase their keys, and sign people in.

A host never changes the roster. It offers a device, and the person or an admin links it
(see ``hosting``). docs/explanation/people.md has the design.
"""

from __future__ import annotations

import os
from typing import Annotated, Protocol, cast

from msgspec import Meta, Struct
from twisted.internet.defer import Deferred, DeferredLock
from twisted.logger import Logger

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.data_files import HOSTED_KEYS_FILE
from gossipchat.chat.node.datadir.hosted_keys import HostedFile, read_hosted_keys
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.people.accounts import Accounts
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.people.revocations import remote_creator
from gossipchat.chat.node.services.team.host_requests import (
    Asker,
    Done,
    HostRequest,
    HostRequests,
)
from gossipchat.chat.node.services.team.invites import InviteManager
from gossipchat.chat.node.web_access import WebAccess
from gossipchat.chat.protocol.core.events import AddHostedDevice
from gossipchat.chat.team.encryption_keys import SignedEncryptionKey
from gossipchat.chat.team.identity.hosted import HostedKeys
from gossipchat.chat.team.person import CheckedPersonId, Person
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import DeviceProof
from gossipchat.cluster.log.chains import CutoffTip
from gossipchat.cluster.member.async_utils import deferred, poll_until
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.wire.frames import Key

log = Logger()

MAX_HOSTED_DEVICES = 1000

PATIENCE = 3.5
"""Seconds that a request waits for something that is on its way, such as a roster
change. This is less than the time for which one attempt waits for its response."""


WEB_UI_DISABLED = "the web UI is disabled; restart the node without --web none"


class DeviceOffer(Struct, frozen=True):
    """A device that a host has the keys of."""

    device: Key
    consent: SignedEncryptionKey


class OfferDevice(HostRequest[DeviceOffer], frozen=True, kw_only=True, tag="offer"):
    """Return the asker's device on the host, creating it if necessary."""

    is_for_newcomer: bool = False
    """Whether an admin wants the first device of a new person instead."""


class Welcome(HostRequest[Done], frozen=True, kw_only=True, tag="welcome"):
    """As an admin, wait until the host knows a new person, and set a display name."""

    person: CheckedPersonId
    name: str = ""


class HostedLink(Struct, frozen=True):
    """A link with which one browser signs in at a host."""

    url: Annotated[str, Meta(pattern=r"\Ahttps?://[!-~]{1,500}\Z")]
    fingerprint: Annotated[str, Meta(pattern=r"\A[0-9A-Fa-f:]{0,95}\Z")]
    """The SHA-256 hash of the host's certificate, if it is self-signed."""
    has_history: bool = True
    """Whether the person's other devices have sent the keys of all earlier messages."""


class CreateLink(HostRequest[HostedLink], frozen=True, kw_only=True, tag="sign_in"):
    """Create a sign-in link for the asker, or as an admin for someone else."""

    person: CheckedPersonId
    session: Annotated[str, Meta(pattern=r"\A[0-9a-f]{12,64}\Z")] | None = None
    """The asker's session that the link ends with, or None for the command line."""


class SignedOut(Struct, frozen=True):
    """The confirmation that a person has no sessions left."""

    tips: tuple[CutoffTip, ...]
    """The last entries of the person's hosted device."""


class SignOut(HostRequest[SignedOut], frozen=True, kw_only=True, tag="sign_out"):
    """End all of a person's sessions on the host. An admin can do this for anyone."""

    person: CheckedPersonId


class AwaitErasure(HostRequest[Done], frozen=True, kw_only=True, tag="await_erasure"):
    """Succeed once the host has no key of the asker."""


class FetchComputer(
    HostRequest[DeviceProof], frozen=True, kw_only=True, tag="computer"
):
    """As an admin, get the computer that a hosted person wants to link."""

    person: CheckedPersonId


class HostingNode(Protocol):
    """The part of ``ChatNode`` that a host needs."""

    member: RunningMember
    people: PeopleService
    accounts: Accounts
    invites: InviteManager
    host_requests: HostRequests
    web_url: str | None
    web_access: WebAccess | None

    def start_hosting(self, person: PersonId, *, is_newcomer: bool) -> Deferred[None]:
        """Start syncing a newly hosted person's preferences with their devices."""

    def forget_hosted(self, person: PersonId) -> Deferred[None]:
        """Delete the sessions and preferences of a person's former hosted device."""


class Host:
    """
    The devices that this node of a team hosts.

    Raises:
        StorageError: The file with their keys cannot be read.
    """

    def __init__(self, node: HostingNode) -> None:
        self._node = node
        self._member = node.member
        self._chat = chat_of(node.member.peer)
        self._people = self._chat.people
        saved = read_hosted_keys(node.member.settings.data, self._roster)
        self._keys = {keys.device: keys for keys in saved}
        self._lock = DeferredLock()
        requests = node.host_requests
        requests.register(OfferDevice, self._offer)
        requests.register(Welcome, self._welcome)
        requests.register(CreateLink, self._sign_in)
        requests.register(SignOut, self._sign_out)
        requests.register(AwaitErasure, self._await_erasure)
        requests.register(FetchComputer, self._fetch_computer)

    def keys_of(self, person: PersonId) -> HostedKeys | None:
        """Return the keys of a person's device here, unless it has been removed."""
        for device, keys in self._keys.items():
            if keys.person == person and not self._roster.is_barred(person, device):
                return keys
        return None

    def allow_admin_sign_in(self, person: PersonId) -> None:
        """
        Announce that someone else is getting a way to sign in as a hosted person.

        Raises:
            RefusedError: The person has or had another device, whose conversations
                nobody else may be given.
        """
        require_phone_only(self._roster, self._people.get(person))
        self._node.people.count_admin_sign_in(person)

    @deferred
    async def handle_erased(self, device: AuthorKey) -> None:
        """Delete a removed device's keys, now that all that they opened is erased."""
        async with self._lock:
            person = self._keys[device].person
            try:
                if self.keys_of(person) is None:
                    await self._node.forget_hosted(person)
                remaining = dict(self._keys)
                del remaining[device]
                await self._save(remaining)
            except StorageError as exc:
                # The next start tries again.
                log.error("cannot erase a hosted device: {error}", error=str(exc))

    # --- Requests ---------------------------------------------------------------------

    async def _offer(self, asker: Asker, request: OfferDevice) -> DeviceOffer:
        person = None if request.is_for_newcomer else asker.person
        if person is None:
            asker.require_admin("add people")
        else:
            self._require_web_url()
        async with self._lock:
            keys = None if person is None else self.keys_of(person)
            if keys is None:
                self._require_may_host(asker, person)
                keys = await self._create(person)
        return DeviceOffer(
            keys.device, keys.consent(self._roster.team, self._member.key)
        )

    async def _welcome(self, asker: Asker, request: Welcome) -> Done:
        asker.require_admin("add people")
        person = request.person
        await self._wait_for_device(person)
        record = self._people.records.get(person)
        is_new = record is not None and not record.statement.admin_sign_ins
        if request.name and is_new and _is_phone_only(self._roster, person):
            self._node.people.rename(person, name=request.name)
        return Done()

    async def _sign_in(self, asker: Asker, request: CreateLink) -> HostedLink:
        person = request.person
        self._require_may_manage(asker, person)
        url = self._require_web_url()
        await self._wait_for_device(person)
        handovers = self._chat.linked.of(person)

        def has_history() -> bool:
            return handovers.is_complete or not handovers.other_devices

        if person == asker.person:
            await poll_until(self._member.reactor, has_history, PATIENCE)
        else:
            self.allow_admin_sign_in(person)
        node = self._node
        secret = self._create_link(asker, request)
        fingerprint = "" if node.web_access is None else node.web_access.fingerprint
        return HostedLink(f"{url}#{secret}", fingerprint, has_history())

    async def _sign_out(self, asker: Asker, request: SignOut) -> SignedOut:
        self._require_may_manage(asker, request.person)
        device = self._people.devices.hosted_device(request.person)
        if device is None:
            return SignedOut(())
        await self._node.accounts.sign_out(request.person)
        return SignedOut(tuple(self._member.peer.replication.log.cutoff_tips(device)))

    async def _await_erasure(self, asker: Asker, request: AwaitErasure) -> Done:
        def is_erased() -> bool:
            return all(keys.person != asker.person for keys in self._keys.values())

        if not await poll_until(self._member.reactor, is_erased, PATIENCE):
            raise RefusedError("the keys have not been erased yet")
        return Done()

    async def _fetch_computer(
        self, asker: Asker, request: FetchComputer
    ) -> DeviceProof:
        asker.require_admin("approve computers")
        proof = self._node.invites.waiting_computer(request.person)
        if proof is None:
            nick = self._people.get(request.person).nick
            raise RefusedError(
                f'{nick} has no computer that is waiting; they start with "Link a'
                ' computer" in the web UI'
            )
        return proof

    # --- Helpers ----------------------------------------------------------------------

    @property
    def _roster(self) -> TeamRoster:
        return cast(TeamRoster, self._people.roster)

    def _require_web_url(self) -> str:
        if self._node.web_url is None:
            raise RefusedError(f"on the host, {WEB_UI_DISABLED}")
        return self._node.web_url

    def _require_may_host(self, asker: Asker, person: PersonId | None) -> None:
        if person == self._people.owner:
            raise RefusedError("your own computer cannot host a device for you")
        is_server = self._member.key in self._roster.servers
        if not is_server and asker.device != self._member.key:
            raise RefusedError(
                "only its owner can let someone sign in through a computer"
            )
        if len(self._keys) >= MAX_HOSTED_DEVICES:
            raise RefusedError(
                f"a node can host only {MAX_HOSTED_DEVICES} devices; add a server"
            )

    def _require_may_manage(self, asker: Asker, person: PersonId) -> None:
        # Whoever runs the host has the keys anyway.
        if person != asker.person and asker.device != self._member.key:
            asker.require_admin("do this for someone else")

    def _create_link(self, asker: Asker, request: CreateLink) -> str:
        """Return the code of a link that ends with the asker's session and device."""
        accounts, person = self._node.accounts, request.person
        if asker.device == self._member.key:
            return accounts.create_sign_in_link(person, creator=request.session)
        record = self._people.records.get(person)
        is_first = record is not None and record.statement.admin_sign_ins == 1
        return accounts.create_sign_in_link(
            person,
            creator=remote_creator(asker.device, request.session),
            # The person arrives through this link, and stays when the admin leaves.
            is_invitation=person != asker.person and is_first,
        )

    async def _create(self, person: PersonId | None) -> HostedKeys:
        if person is not None:
            # The sessions of an earlier device must not work with this one.
            await self._node.forget_hosted(person)
        keys = HostedKeys.create(person, os.urandom)
        await self._save({**self._keys, keys.device: keys})
        self._member.driver.feed(AddHostedDevice(keys))
        await self._node.start_hosting(keys.person, is_newcomer=person is None)
        return keys

    async def _save(self, keys: dict[AuthorKey, HostedKeys]) -> None:
        content = HostedFile(version=1, devices=list(keys.values()))
        await self._member.files.write(HOSTED_KEYS_FILE, content)
        self._keys = keys

    async def _wait_for_device(self, person: PersonId) -> None:
        def is_linked() -> bool:
            return self._people.devices.hosted_device(person) is not None

        if self.keys_of(person) is None:
            nick = self._people.get(person).nick
            raise RefusedError(
                f"this host does not have the keys of a device of {nick}"
            )
        if not await poll_until(self._member.reactor, is_linked, PATIENCE):
            raise RefusedError("the host has yet to receive the change; try again soon")


def require_phone_only(roster: TeamRoster, person: Person) -> None:
    """Raise ``RefusedError`` unless an admin may issue a sign-in link for a person."""
    if person.id not in roster.people:
        raise RefusedError(f"{person.nick} is not a person in the team")
    if not _is_phone_only(roster, person.id):
        raise RefusedError(
            f"{person.nick} has or had a computer, so nobody else can sign them in;"
            " they can sign in a phone from there"
        )


def _is_phone_only(roster: TeamRoster, person: PersonId) -> bool:
    """Return whether a person has one hosted device, and has never had another."""
    entry = roster.people.get(person)
    if entry is None or len(entry.devices) != 1 or entry.devices[0].host is None:
        return False
    if any(owner == person for owner, _ in roster.former_devices):
        return False
    # An admin can drop a device without recording it as a former one, but cannot take
    # back the statement that linked it. Every later device has an endorsement.
    statements = (each.body for each in roster.retained.values())
    return not any(
        proof.endorsements
        for body in statements
        if body.person == person
        for proof in body.devices
    )
