"""
Create, list and revoke this device's invites, and respond to join requests.

The invites are stored in ``team/invites.json``, so they survive a restart. Used,
revoked and expired invites stay there for a while, so that a person who tries one is
told why it no longer works.
"""

import os
from collections.abc import Callable, Set
from contextlib import suppress
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredLock
from twisted.logger import Logger

from gossipchat.base.errors import (
    DecodeError,
    GossipChatError,
    NoReachableMemberError,
    NoTeamError,
    RefusedError,
    StorageError,
    UsageError,
)
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import Address, AuthorKey, PersonId, split_host_port
from gossipchat.chat.data_files import INVITES_FILE
from gossipchat.chat.node.machines import is_server, team_of
from gossipchat.chat.node.services.durable_log.out_of_date import (
    catch_up_before_linking,
)
from gossipchat.chat.node.services.people.revocations import Revocations
from gossipchat.chat.node.services.team.cluster_kind import (
    admission_mode_of,
    refuse_on_new_server,
)
from gossipchat.chat.team.admission_mode import AdmissionMode
from gossipchat.chat.team.identity.hosted import HostedKeys
from gossipchat.chat.team.joining.inviter import Inviter, IssuedInvite
from gossipchat.chat.team.joining.join_code import (
    MAX_CODE_ADDRESSES,
    SECRET_BYTES,
    JoinCode,
    fingerprint_of,
)
from gossipchat.chat.team.joining.join_messages import (
    DenialReason,
    EncryptedJoinRequest,
    InviterMessage,
    JoinApplication,
    JoinApproval,
    JoinDenial,
    JoinInquiry,
    JoinOffer,
)
from gossipchat.chat.team.person import Person
from gossipchat.chat.team.roster.statements import DeviceProof, RosterStatement
from gossipchat.chat.team.sync.events import AddStatementsRequest
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.config.settings import is_loopback
from gossipchat.cluster.member.net.addresses import canonical_ip, external_addresses
from gossipchat.cluster.member.net.discovery import invite_keyring
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.identity import IPV6_TAG
from gossipchat.cluster.wire.frames import MAX_INVITE_REPLY_BYTES
from gossipchat.cluster.wire.keyring import KeyRing

log = Logger()


MAX_OPEN_INVITES = 256

MAX_CLOSED_INVITES = 256
"""Number of used, revoked and expired invites that are remembered."""

MAX_QUEUED_APPLICATIONS = 16
"""Maximum number of join requests that can wait for this device to sign their
admission."""

SHARED_KEY_CLUSTER = (
    "this node is in a shared-key cluster, which has no invites; to add a host, copy"
    " keyring.json from this node's data directory to it (`gossipchat keygen --write`"
    " creates one), and start its node with --seed {address}. To start a team instead,"
    " run `gossipchat invite --data DIR` with a new directory"
)

INVITES_CANCELED = (
    "this node's open invites have been canceled, as they are after a restore from a"
    " backup and at every start with --no-chat; create new codes (`gossipchat invite`)"
)

NO_ADDRESS = (
    "cannot invite anyone right now, because this computer has no network address;"
    " connect it to a network and try again. For a team on this computer only, restart"
    " the node with --listen 127.0.0.1:PORT"
)


class _InviteFile(Struct):
    version: Literal[1]
    invites: list[IssuedInvite]


class InviteManager:
    """
    Creates, stores and revokes this device's invites, and answers join requests.

    Args:
        member: The running member, which need not be in a team.
        revocations: The node's revocations, which this object registers with.
        known_people: Returns the people whose handles a newcomer cannot have.
        hosted_keys: Returns the keys of a person who is hosted on this node.
        order_key: Returns the order key that this node has reached.

    Raises:
        StorageError: The file of invites exists, but cannot be read.
    """

    def __init__(
        self,
        member: RunningMember,
        revocations: Revocations,
        known_people: Callable[[], list[Person]],
        hosted_keys: Callable[[PersonId], HostedKeys | None] | None = None,
        order_key: Callable[[], int] = lambda: 0,
    ) -> None:
        self._order_key = order_key
        self._hosted_keys = hosted_keys
        self._member = member
        self._revocations = revocations
        self._known_people = known_people
        saved = member.files.read(INVITES_FILE, _InviteFile)
        invites: list[IssuedInvite] = [] if saved is None else saved.invites
        self._invites = {invite.id: invite for invite in invites}
        # This lock is held from validating an invite until the updated invite is on
        # disk.
        self._lock = DeferredLock()
        if revocations.is_restored and self.open_invites():
            log.warn(INVITES_CANCELED)
        # A backup may predate the only member who could say that an invite was used.
        revocations.add_issuer(self, survives_restore=False)

    # --- The inviter's requests -------------------------------------------------------

    @deferred
    async def create(
        self,
        *,
        seconds: int,
        is_for_device: bool,
        creator: str | None = None,
        person: PersonId | None = None,
        out_of_date: bool = False,
    ) -> tuple[IssuedInvite, JoinCode]:
        """
        Create an invite that is valid for the given time.

        ``creator`` is the ID of the session that asks for it, if any. ``person`` is a
        hosted person who wants to link a computer. That replaces their earlier invite.
        ``out_of_date`` allows linking a device although this node has not caught up.

        Raises:
            ConfirmationNeededError: The invite needs ``out_of_date``.
            NoTeamError: The node is not in a team or a shared-key cluster.
            NoReachableMemberError: No member has an address that a joining device could
                use.
            RefusedError: This device cannot invite.
            StorageError: The invite cannot be saved.
        """
        refuse_on_new_server(self._member)
        mode = admission_mode_of(self._member)
        if mode is AdmissionMode.ALONE:
            raise NoTeamError("this node is not in a team yet; create one first")
        if mode is AdmissionMode.SHARED_KEY:
            raise RefusedError(SHARED_KEY_CLUSTER.format(address=self._member.address))
        self._inviter(person).require_authority(is_for_device=is_for_device)
        # A hosted person's computer is linked by an admin, who catches up then.
        if is_for_device and person is None and not out_of_date:
            await catch_up_before_linking(self._member)
            # We may just have learned that another device has become the primary one.
            self._inviter(None).require_authority(is_for_device=True)
        addresses = self._addresses()
        if not addresses:
            raise NoReachableMemberError(NO_ADDRESS)

        async with self._lock:
            self._revocations.require_creator(creator)
            if earlier := self._open_invite_of(person):
                await self._revocations.revoke([earlier.id.hex()])
            if len(self.open_invites()) >= MAX_OPEN_INVITES:
                raise RefusedError(
                    f"there are already {MAX_OPEN_INVITES} open invites; revoke some"
                    " (`gossipchat team invites --revoke ID`)"
                )
            now_ms = wall_ms()
            invite = IssuedInvite(
                secret=os.urandom(SECRET_BYTES),
                is_for_device=is_for_device,
                created_ms=now_ms,
                expires_ms=now_ms + seconds * 1000,
                creator=creator,
                person=person,
            )
            self._add(invite)
            try:
                await self._revocations.save(self)
            except StorageError:
                self._invites.pop(invite.id, None)
                raise
        inviter = fingerprint_of(self._member.key)
        return invite, JoinCode(
            inviter=inviter,
            secret=invite.secret,
            addresses=addresses,
            is_for_device=is_for_device,
        )

    def all_invites(self) -> list[IssuedInvite]:
        """Return the open invites and the latest closed ones, oldest first."""
        return list(self._invites.values())

    def open_invites(self) -> list[IssuedInvite]:
        """Return the invites that can still be used, oldest first."""
        now_ms = wall_ms()
        return [invite for invite in self._invites.values() if invite.is_open(now_ms)]

    def waiting_computer(self, person: PersonId) -> DeviceProof | None:
        """Return the computer of a hosted person that waits for an admin's approval."""
        invite = self._open_invite_of(person)
        return None if invite is None else invite.applicant

    @deferred
    async def revoke(self, invite_id: str) -> None:
        """Revoke an open invite, or raise ``RefusedError`` if none has that ID."""
        async with self._lock:
            for invite in self.open_invites():
                if invite.id.hex() == invite_id:
                    await self._revocations.revoke([invite_id])
                    return
        # An earlier attempt may have ended the invite without saving that.
        await self._revocations.flush()
        # The ID is not quoted, because the user may have passed a code instead.
        raise RefusedError(
            "this device has no open invite with that ID (`gossipchat team invites`"
            " lists them). If the invite has been used, remove the person or device"
            " instead"
        )

    # --- The Issuer protocol ----------------------------------------------------------

    def credentials(self) -> dict[str, str | None]:
        """Return the creator of each invite that has not been used or revoked."""
        return {
            invite.id.hex(): invite.creator
            for invite in self._invites.values()
            if invite.used_by is None and not invite.is_revoked
        }

    def discard(self, ids: Set[str]) -> None:
        """Mark invites as revoked."""
        for key in map(bytes.fromhex, ids):
            self._invites[key] = replace(self._invites[key], is_revoked=True)

    def write(self) -> Deferred[None]:
        """Durably write ``invites.json``."""
        content = _InviteFile(version=1, invites=list(self._invites.values()))
        return self._member.files.write(INVITES_FILE, content)

    # --- The joiner's requests --------------------------------------------------------

    def beacon_keyring(self) -> KeyRing | None:
        """Return the key with which invited devices look for us on the LAN, if any."""
        if not self.open_invites():
            return None
        return invite_keyring(fingerprint_of(self._member.key))

    async def respond(self, payload: bytes) -> bytes:
        """
        Decide on a request from a device that wants to join, and encrypt the response.

        Raises:
            DecodeError: The request is so malformed that no response can be encrypted.
        """
        request = EncryptedJoinRequest.parse(payload)
        message = await self._decide(request)
        if isinstance(message, JoinDenial):
            self._member.transport.counters["joins.denied"] += 1
        key = self._member.transport.identity
        response = request.respond(message, key)
        if len(response) > MAX_INVITE_REPLY_BYTES:
            raise DecodeError(
                "join response",
                len(response),
                f"at most {MAX_INVITE_REPLY_BYTES} bytes",
            )
        return response

    async def _decide(self, request: EncryptedJoinRequest) -> InviterMessage:
        invite = self._invites.get(request.invite_id)
        if invite is None:
            return JoinDenial(reason=DenialReason.UNKNOWN)
        try:
            message = request.decrypt(invite.secret, self._member.key)
        except DecodeError:
            return JoinDenial(reason=DenialReason.UNKNOWN)

        inviter = self._inviter(invite.person)
        reason = inviter.check(invite, message.device, wall_ms())
        if reason is not None:
            return JoinDenial(reason=reason)
        if not inviter.is_authentic(message, request.header):
            return JoinDenial(reason=DenialReason.INVALID)
        if isinstance(message, JoinInquiry):
            return JoinOffer(
                recovery_public_key=next(iter(inviter.roster.team.root_keys)),
                team_name=inviter.roster.name,
                person=inviter.person if invite.is_for_device else None,
                inviter_handle=self._handle_of(inviter.person),
            )
        return await self._handle_application(invite, message)

    async def _handle_application(
        self, invite: IssuedInvite, application: JoinApplication
    ) -> InviterMessage:
        if len(self._lock.waiting) >= MAX_QUEUED_APPLICATIONS:
            return JoinDenial(reason=DenialReason.UNAVAILABLE)
        try:
            async with self._lock:
                # The invite may have been used or revoked during the wait.
                current = self._invites.get(invite.id)
                if current is None:
                    return JoinDenial(reason=DenialReason.UNKNOWN)
                return await self._admit(current, application)
        except GossipChatError as exc:
            log.error("cannot admit an invited device: {error}", error=str(exc))
            return JoinDenial(reason=DenialReason.UNAVAILABLE)

    async def _admit(
        self, invite: IssuedInvite, application: JoinApplication
    ) -> InviterMessage:
        inviter = self._inviter(invite.person)
        device = application.device
        reason = inviter.check(invite, device, wall_ms())
        if reason is not None:
            return JoinDenial(reason=reason)

        if invite.person is not None:
            return await self._admit_computer(inviter, invite, application)

        in_thread = self._member.transport.in_thread
        if invite.used_by is None:
            handles = [person.handle for person in self._known_people()]
            statement = await in_thread(inviter.admit, invite, application, handles)
            if isinstance(statement, DenialReason):
                return JoinDenial(reason=statement)
            if self._invites[invite.id].is_revoked:
                # The session that created the invite has ended in the meantime.
                return JoinDenial(reason=DenialReason.REVOKED)
            self._add(replace(invite, used_by=device, statement=statement.encoded))
            log.info("invite {id} has been used", id=invite.id.hex())
        else:
            team = inviter.roster.team
            statement = await in_thread(RosterStatement.parse, team, invite.statement)

        if device not in team_of(self._member.peer).roster.devices:
            # Here the file comes before the feed, because it lets the same device
            # finish joining after a crash.
            await self._revocations.save(self)
            await self._revocations.revoke([invite.id.hex()])
            await self._member.driver.request(
                AddStatementsRequest(request_id=object(), statements=(statement,))
            )
        return self._approve(device)

    async def _admit_computer(
        self, inviter: Inviter, invite: IssuedInvite, application: JoinApplication
    ) -> InviterMessage:
        """Keep a hosted person's computer waiting until an admin has linked it."""
        device = application.device
        if invite.applicant is None:
            proof = inviter.propose(application)
            if isinstance(proof, DenialReason):
                return JoinDenial(reason=proof)
            self._add(replace(invite, applicant=proof))
            await self._revocations.save(self)
        if device not in inviter.roster.devices:
            return JoinDenial(reason=DenialReason.AWAITING_APPROVAL)
        if invite.used_by is None:
            self._add(replace(invite, used_by=device))
            await self._revocations.save(self)
        return self._approve(device)

    def _approve(self, device: AuthorKey) -> InviterMessage:
        team = team_of(self._member.peer)
        person = team.roster.devices.get(device)
        if person is None:
            # The device has been removed since it used the invite.
            return JoinDenial(reason=DenialReason.USED)
        return JoinApproval(
            statements=team.evidence_for(device),
            handle=self._handle_of(person),
            addresses=tuple(map(str, self._addresses())),
            order_key=self._order_key(),
        )

    # --- Helpers ----------------------------------------------------------------------

    def _handle_of(self, person: PersonId) -> str:
        handles = {known.id: known.handle for known in self._known_people()}
        # The inviter of a repeated join may have been removed since.
        listed = team_of(self._member.peer).roster.people.get(person)
        return handles.get(person, listed.handle if listed else "")

    def _inviter(self, hosted: PersonId | None) -> Inviter:
        team = team_of(self._member.peer)
        keys = self._hosted_keys(hosted) if self._hosted_keys and hosted else None
        # Without the keys, the inviter is not that person's device, and so refuses.
        key = self._member.transport.identity if keys is None else keys.signing_key
        return Inviter(roster=team.roster, key=key, person=hosted or team.person)

    def _open_invite_of(self, hosted: PersonId | None) -> IssuedInvite | None:
        invites = self.open_invites() if hosted else ()
        return next((invite for invite in invites if invite.person == hosted), None)

    def _addresses(self) -> tuple[Address, ...]:
        """Return the addresses to put in an invite code, most useful first."""
        member = self._member
        # Include loopback addresses only if this node itself listens on loopback.
        allows_loopback = is_loopback(member.bound.host)
        others = [
            other.address
            for other in member.members.all()
            if other.status is Status.ALIVE
            and other.key not in (None, member.key)
            and not other.address.is_relayed
        ]
        public = [each for each in others if not (each.is_private or each.is_loopback)]
        # The advertised address is not enough, even on our own LAN. It may belong to a
        # VPN, or to a router that does not forward its public port for local hosts.
        local = external_addresses(member.bound)
        candidates = [member.address, *public, *local, *self._ipv6_servers(), *others]
        usable = [
            address
            for address in dict.fromkeys(candidates)
            if allows_loopback or not address.is_loopback
        ]
        return tuple(usable[:MAX_CODE_ADDRESSES])

    def _ipv6_servers(self) -> list[Address]:
        """Return where a host that has only IPv6 can reach the servers."""
        addresses = []
        for other in self._member.members.all():
            if not is_server(self._member.peer, other):
                continue
            if other.status is Status.ALIVE and IPV6_TAG in other.tags:
                with suppress(UsageError):
                    host, port = split_host_port(other.tags[IPV6_TAG])
                    if ip := canonical_ip(host):
                        addresses.append(Address(ip, port))
        return addresses

    def _add(self, invite: IssuedInvite) -> None:
        """Add or replace an invite in memory, and forget the oldest closed ones."""
        invites = self._invites | {invite.id: invite}
        now_ms = wall_ms()
        closed = [
            key
            for key, other in invites.items()
            if key != invite.id and not other.is_open(now_ms)
        ]
        for key in closed[:-MAX_CLOSED_INVITES]:
            del invites[key]
        self._invites = invites
