"""
Arrange hosted devices from a person's computer, for them or for those they admit.

Each step asks the host (see ``host``), and this device signs the change to
the roster.
"""

from __future__ import annotations

from contextlib import suppress

from gossipchat.base.errors import (
    ConfirmationNeededError,
    HandleTakenError,
    RefusedError,
)
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.node.services.durable_log.out_of_date import (
    catch_up_before_linking,
)
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.team.host import (
    PATIENCE,
    AwaitErasure,
    CreateLink,
    FetchComputer,
    HostedLink,
    OfferDevice,
    SignOut,
    Welcome,
    require_phone_only,
)
from gossipchat.chat.node.services.team.host_requests import HostRequests
from gossipchat.chat.node.services.team.servers import Servers
from gossipchat.chat.node.services.team.team_admin import TeamAdmin
from gossipchat.chat.team.identity.handles import validate_display_name, validate_handle
from gossipchat.chat.team.joining.inviter import is_handle_taken
from gossipchat.chat.team.person import Person
from gossipchat.chat.team.roster.edits import RosterEdit
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import (
    MAX_DEVICES,
    DeviceProof,
    TeamRank,
    endorse_device,
)
from gossipchat.cluster.member.async_utils import deferred, poll_until
from gossipchat.cluster.member.running import RunningMember

CONSENT = (
    "So that your phone works while your computer is off, the server {host} will hold"
    " keys of yours. Whoever runs it can then read, write and delete as you,"
    " including your earlier direct messages and private rooms. The people you write to"
    " can see who your host is. You can end this at any time, and the server then"
    " keeps no key of yours."
)


class Hosting:
    """Links, uses and removes hosted devices on behalf of this node's person."""

    def __init__(
        self,
        member: RunningMember,
        people: PeopleService,
        servers: Servers,
        requests: HostRequests,
        admin: TeamAdmin,
    ) -> None:
        self._member = member
        self._people = people
        self._servers = servers
        self._requests = requests
        self._admin = admin

    def hosted_devices(self, person: PersonId) -> list[DeviceProof]:
        """Return a person's hosted devices."""
        entry = self._roster.people.get(person)
        return [proof for proof in entry.devices if proof.host] if entry else []

    def phone_only_people(self) -> list[Person]:
        """Return the people who have only hosted devices, sorted by nick."""
        hosts = self._roster.hosts
        return [
            person
            for person in self._people.table.all()
            if person.devices and all(device in hosts for device in person.devices)
        ]

    # --- For this node's person -------------------------------------------------------

    @deferred
    async def sign_in_phone(
        self,
        server: str | None,
        session: str | None,
        *,
        has_agreed: bool,
        out_of_date: bool = False,
    ) -> tuple[AuthorKey, HostedLink]:
        """
        Return a host and a link that signs in there, linking a device if necessary.

        The link ends with ``session``, as does whatever signs in with it.

        Raises:
            ConfirmationNeededError: The person has yet to agree to that host, or this
                node has not caught up and ``out_of_date`` is not set.
            RefusedError: There is no such host, or it cannot be used.
        """
        person = self._people.owner
        host = self._choose_host(server)
        linked = self._devices_on(host)
        if not linked:
            self._require_may_link()
            if not has_agreed:
                name = self._people.device_label(host)
                raise ConfirmationNeededError(CONSENT.format(host=name))
        offer = await self._requests.ask(host, OfferDevice())
        if not linked and not out_of_date:
            await catch_up_before_linking(self._member)
            linked = self._devices_on(host)
        if self._roster.is_barred(person, offer.device):
            raise RefusedError(
                "the host is erasing your earlier device; try again soon"
            )
        if offer.device not in linked:
            proof = endorse_device(
                self._roster.team,
                self._member.transport.identity,
                self._require_may_link(),
                offer.device,
                offer.consent,
                host=host,
            )
            # A host that was restored from an old backup has lost the earlier device.
            await self._edit(
                RosterEdit(person=person, link=(proof,), unlink=frozenset(linked))
            )
        request = CreateLink(person=person, session=session)
        return host, await self._requests.ask(host, request)

    @deferred
    async def end(self, server: str | None) -> dict[AuthorKey, bool]:
        """
        Remove the person's devices from one host, or from all.

        Returns:
            For each host, whether it has confirmed that it has erased the keys.
        """
        person = self._people.owner
        only = None if server is None else self._choose_host(server)
        proofs = [
            each for each in self.hosted_devices(person) if only in (None, each.host)
        ]
        if not proofs:
            raise RefusedError("you do not use a host" + (" there" if only else ""))
        for proof in proofs:
            # A host that is offline or hostile cannot prevent the removal.
            with suppress(RefusedError):
                await self._catch_up_with(proof)
        devices = frozenset(proof.device for proof in proofs)
        await self._edit(RosterEdit(person=person, unlink=devices))
        confirmed = dict.fromkeys(_hosts_of(proofs), False)
        for host in confirmed:
            with suppress(RefusedError):
                await self._requests.ask(host, AwaitErasure())
                confirmed[host] = True
        return confirmed

    @deferred
    async def sign_out(self, person: PersonId) -> None:
        """End a person's sessions on all of their hosts."""
        problems = []
        for host in self._require_hosts(person):
            # One unreachable host must not leave a lost phone signed in on another.
            try:
                await self._requests.ask(host, SignOut(person=person))
            except RefusedError as exc:
                problems.append(str(exc))
        if problems:
            raise RefusedError("; ".join(problems))

    # --- For admins -------------------------------------------------------------------

    @deferred
    async def add_person(self, handle: str, name: str, server: str | None) -> Person:
        """
        Add a person whose only device is hosted on a server, or else on this node.

        Raises:
            UsageError: The handle is invalid or taken, or this device cannot do that.
        """
        handle = validate_handle(handle)
        name = validate_display_name(name)
        host = self._member.key
        if server is not None:
            host = self._servers.find(server).key
        self._require_may_add(handle)
        offer = await self._requests.ask(host, OfferDevice(is_for_newcomer=True))
        proof = DeviceProof(offer.device, (), offer.consent, host=host)
        if proof.person in self._roster.in_force:
            # The change would replace an existing person's entry on the roster.
            raise RefusedError("the host has offered a device that is not new")
        self._require_may_add(handle)
        await self._edit(RosterEdit(person=proof.person, link=(proof,), handle=handle))
        with suppress(RefusedError):  # The person exists, whatever happens here.
            await self._requests.ask(host, Welcome(person=proof.person, name=name))
        return self._people.table.get(proof.person)

    @deferred
    async def remove_person(self, person: Person) -> None:
        """Remove a person who has no computer from the team."""
        if person not in self.phone_only_people():
            raise RefusedError(
                f"{person.nick} is not a person without a computer; as for anyone"
                " else, remove them from the team (`gossipchat team remove`)"
            )
        await self._edit(
            RosterEdit(person=person.id, is_removal=True, handle=person.handle)
        )

    @deferred
    async def sign_in_other(self, person: PersonId, session: str | None) -> HostedLink:
        """Return a sign-in link for a person who has never had a computer."""
        require_phone_only(self._roster, self._people.table.get(person))
        (host,) = self._require_hosts(person)
        request = CreateLink(person=person, session=session)
        return await self._requests.ask(host, request)

    @deferred
    async def waiting_computer(self, person: PersonId) -> DeviceProof:
        """Return the computer that a person without one has asked to link."""
        nick = self._people.table.get(person).nick
        hosts = self._require_hosts(person)
        if len(hosts) < len(self._roster.people[person].devices):
            raise RefusedError(
                f"{nick} already has a computer, and must link further devices from it"
            )
        for host in hosts[1:]:
            with suppress(RefusedError):
                return await self._fetch_computer(host, person)
        return await self._fetch_computer(hosts[0], person)

    @deferred
    async def approve_computer(self, proof: DeviceProof) -> None:
        """Link a result of ``waiting_computer`` as its person's primary device."""
        await self._edit(
            RosterEdit(person=proof.person, link=(proof,), primary=proof.device)
        )

    # --- Helpers ----------------------------------------------------------------------

    @property
    def _roster(self) -> TeamRoster:
        return self._admin.roster

    def _devices_on(self, host: AuthorKey) -> set[AuthorKey]:
        proofs = self.hosted_devices(self._people.owner)
        return {proof.device for proof in proofs if proof.host == host}

    async def _catch_up_with(self, proof: DeviceProof) -> None:
        """Wait for a device's last messages, because a removal keeps only ours."""
        (host,) = _hosts_of([proof])
        signed_out = await self._requests.ask(host, SignOut(person=proof.person))
        tips_of = self._member.peer.replication.log.cutoff_tips
        await poll_until(
            self._member.reactor,
            lambda: set(signed_out.tips) <= set(tips_of(proof.device)),
            PATIENCE,
        )

    async def _fetch_computer(self, host: AuthorKey, person: PersonId) -> DeviceProof:
        proof = await self._requests.ask(host, FetchComputer(person=person))
        is_computer = proof.host is None and not proof.is_server
        if (
            proof.person != person
            or not is_computer
            or proof.device in self._roster.devices
        ):
            raise RefusedError("the host has named a device that cannot be linked")
        return proof

    async def _edit(self, edit: RosterEdit) -> None:
        # None of these edits is about a theft, so every earlier change stays in effect.
        keep = None
        try:
            while (review := await self._admin.edit(edit, keep)) is not None:
                keep = [change.statement.id.hex() for change in review.changes]
        except ConfirmationNeededError as exc:
            raise RefusedError(
                f"{exc} If this cannot wait, remove the person or the hosted device"
                " from the team instead (`gossipchat team remove --out-of-date`)."
            ) from None

    def _choose_host(self, server: str | None) -> AuthorKey:
        hosts = _hosts_of(self.hosted_devices(self._people.owner))
        live = set(self._member.peer.membership.live_keys())
        suitable = [each.key for each in self._servers.for_phones()]
        # A server that phones cannot reach is the last resort, even if it is a host.
        avoided = set(self._roster.servers).difference(suitable) if suitable else set()
        for host in hosts:
            is_named = server == self._people.node_name(host)
            if is_named or (server is None and host in live - avoided):
                return host
        if server is None and suitable:
            return suitable[0]
        if server is None and hosts and live.isdisjoint(self._roster.servers):
            return hosts[0]
        return self._servers.find(server).key

    def _require_hosts(self, person: PersonId) -> list[AuthorKey]:
        hosts = _hosts_of(self.hosted_devices(person))
        if not hosts:
            raise RefusedError(
                f"{self._people.table.get(person).nick} does not use a host"
            )
        return hosts

    def _require_may_link(self) -> DeviceProof:
        """Return this device's proof, if it can link one more device to its person."""
        entry = self._roster.people.get(self._people.owner)
        if entry is None or entry.is_server or entry.primary != self._member.key:
            raise RefusedError(
                "only your primary device can do this; the list of people shows which"
                " one that is"
            )
        if len(entry.devices) >= MAX_DEVICES:
            raise RefusedError(
                f"you already have {MAX_DEVICES} devices, which is the limit; remove"
                " one first"
            )
        return entry.devices[0]

    def _require_may_add(self, handle: str) -> None:
        entry = self._roster.people.get(self._people.owner)
        if entry is not None and entry.is_server:
            raise RefusedError(
                "a server cannot add people; an admin can, on their own computer"
                f" (`gossipchat account add {handle} --on {entry.handle}`)"
            )
        if entry is None or entry.role < TeamRank.ADMIN:
            raise RefusedError("only the team's owner and admins can add people")
        if entry.primary != self._member.key:
            raise RefusedError(
                "only your primary device can add people; the list of people shows"
                " which one that is"
            )
        handles = [person.handle for person in self._people.table.all()]
        if is_handle_taken(self._roster, handle, handles):
            raise HandleTakenError(
                f"someone in the team already has the nick {handle}, or one that looks"
                " like it; choose another"
            )


def _hosts_of(proofs: list[DeviceProof]) -> list[AuthorKey]:
    return [AuthorKey(proof.host) for proof in proofs if proof.host is not None]
