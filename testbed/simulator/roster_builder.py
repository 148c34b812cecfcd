"""Build team rosters for tests by signing statements directly, without any nodes."""

from collections.abc import Collection
from random import Random
from typing import Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.identity.hosted import HostedKeys
from gossipchat.chat.team.roster.changes import (
    sign_device_list,
    sign_grant,
    statements_to_review,
)
from gossipchat.chat.team.roster.evaluation import TeamRoster, evaluate
from gossipchat.chat.team.roster.statements import (
    DeviceProof,
    RosterStatement,
    Team,
    TeamRank,
    endorse_device,
    prove_first_device,
    public_key_of,
    sign_consent,
)
from gossipchat.chat.team.stored import StoredTeam
from gossipchat.chat.team.sync.keys import SECRET_BYTES, ClusterKey
from gossipchat.cluster.log.chains import TipsByDevice
from testbed.simulator.encryption import encryption_key_for


class RosterBuilder:
    """
    Build a team's roster for tests, with access to every device's private key.

    Devices are identified by name, and a person's handle is the name of their first
    device. Each change builds on all earlier ones. To create concurrent changes, pass
    an older roster as ``view``.
    """

    def __init__(
        self, owner: str = "anna", *, name: str = "Lab", seed: int = 0
    ) -> None:
        """Create a team that has only its owner."""
        self.rng = Random(seed)
        self.owner = owner
        self.identities: dict[str, Ed25519PrivateKey] = {}
        self.hosted: dict[str, HostedKeys] = {}
        self.proofs: dict[str, DeviceProof] = {}
        self.recovery_key = self._new_key()
        self.team = Team.from_recovery_key(public_key_of(self.recovery_key))
        self.statements: list[RosterStatement] = []
        self._cluster_keys: dict[bytes, ClusterKey] = {}

        proof = self._new_person(owner)
        grant = sign_grant(
            self.roster,
            self.recovery_key,
            signer=None,
            person=proof.person,
            role=TeamRank.OWNER,
            keep=(),
            devices=[proof],
            handle=owner,
            team_name=name,
        )
        self.statements.append(grant)

    @classmethod
    def of(cls, owner: str, *members: str, admins: Collection[str] = ()) -> Self:
        """
        Create a team with an owner and the named members, each with one device.

        The members that are also listed in ``admins`` get the admin role.
        """
        team = cls(owner)
        for name in members:
            team.invite(name, TeamRank.ADMIN if name in admins else TeamRank.MEMBER)
        return team

    @property
    def roster(self) -> TeamRoster:
        """The roster that results from all statements so far."""
        return evaluate(self.team, self.statements)

    def device(self, name: str) -> AuthorKey:
        """Return a device's public key."""
        return self.proofs[name].device

    def person(self, name: str) -> PersonId:
        """Return the person whom a device belongs to."""
        return self.proofs[name].person

    # --- Changes ----------------------------------------------------------------------

    def invite(
        self,
        name: str,
        role: TeamRank = TeamRank.MEMBER,
        *,
        by: str | None = None,
        view: TeamRoster | None = None,
    ) -> RosterStatement:
        """Admit a new person. The default signer is the owner."""
        proof = self._new_person(name)
        return self._grant(by, name, role, [proof], view=view, handle=name)

    def add_server(self, name: str, *, by: str | None = None) -> RosterStatement:
        """Admit a server. The default signer is the owner."""
        proof = self._new_person(name, is_server=True)
        return self._grant(by, name, TeamRank.MEMBER, [proof], view=None, handle=name)

    def link(
        self,
        name: str,
        *,
        to: str,
        view: TeamRoster | None = None,
        key: Ed25519PrivateKey | None = None,
    ) -> RosterStatement:
        """
        Add a device called ``name`` to the person whose primary device is ``to``.

        The device gets a new private key unless ``key`` is given, which lets a test
        simulate a stolen key.
        """
        view = view or self.roster
        key = key or self._new_key()
        consent = sign_consent(self.team, key, encryption_key_for(key), self.person(to))
        self.identities[name] = key
        self.proofs[name] = endorse_device(
            self.team, self.identities[to], self.proofs[to], public_key_of(key), consent
        )
        devices = [*view.people[self.person(to)].devices, self.proofs[name]]
        return self._list_devices(to, devices, view, tips=None)

    def host(
        self,
        name: str,
        *,
        on: str,
        to: str | None = None,
        keys: HostedKeys | None = None,
    ) -> RosterStatement:
        """
        Add a hosted device called ``name``, whose host is the device ``on``.

        It belongs to the person whose primary device is ``to``, or else to a new person
        whom the owner admits. The device gets new keys unless ``keys`` is given.
        """
        person = None if to is None else self.person(to)
        keys = self.hosted[name] = keys or HostedKeys.create(person, self.rng.randbytes)
        host = self.device(on)
        consent = keys.consent(self.team, host)
        if to is None:
            proof = self.proofs[name] = DeviceProof(keys.device, (), consent, host=host)
            return self._grant(
                None, name, TeamRank.MEMBER, [proof], view=None, handle=name
            )
        self.proofs[name] = endorse_device(
            self.team,
            self.identities[to],
            self.proofs[to],
            keys.device,
            consent,
            host=host,
        )
        view = self.roster
        devices = [*view.people[keys.person].devices, self.proofs[name]]
        return self._list_devices(to, devices, view, tips=None)

    def hosted_on(self, name: str) -> list[HostedKeys]:
        """Return the keys of the devices that a device hosts or has hosted."""
        hosted = self.hosted.items()
        return [
            keys for each, keys in hosted if self.proofs[each].host == self.device(name)
        ]

    def unlink(
        self,
        name: str,
        *,
        by: str,
        view: TeamRoster | None = None,
        tips: TipsByDevice | None = None,
    ) -> RosterStatement:
        """Remove a person's device, with their primary device ``by`` as the signer."""
        view = view or self.roster
        devices = view.people[self.person(by)].devices
        remaining = [proof for proof in devices if proof.device != self.device(name)]
        return self._list_devices(by, remaining, view, tips)

    def remove(
        self,
        name: str,
        *,
        by: str | None = None,
        view: TeamRoster | None = None,
        tips: TipsByDevice | None = None,
    ) -> RosterStatement:
        """
        Remove the person who owns the device ``name`` from the team.

        The roster changes that this person signed earlier, such as invitations, stay
        valid.
        """
        return self._grant(by, name, None, [], view=view, tips=tips)

    def remove_device(
        self,
        name: str,
        *,
        by: str,
        tips: TipsByDevice | None = None,
        keeps_sign_ins: bool = False,
    ) -> RosterStatement:
        """Remove someone else's device. The signer, ``by``, must have a higher role."""
        listed = self.roster.people[self.person(name)]
        remaining = [proof for proof in listed.devices if proof != self.proofs[name]]
        # The first device becomes the primary one, which a hosted device cannot be.
        remaining.sort(key=lambda proof: proof.host is not None)
        kept = [self.device(name)] if keeps_sign_ins else []
        return self._grant(
            by, name, listed.role, remaining, view=None, tips=tips, keep_sign_ins=kept
        )

    def forge_removal(self, name: str, *, by: str, view: TeamRoster) -> RosterStatement:
        """Return a removal that names no device, without adding it to the team."""
        self.remove(name, by=by, view=view)
        body = replace(self.statements.pop().body, former=())
        return RosterStatement.sign(self.team, self.identities[by], body)

    def set_role(
        self,
        name: str,
        role: TeamRank,
        *,
        by: str | None = None,
        view: TeamRoster | None = None,
        tips: TipsByDevice | None = None,
    ) -> RosterStatement:
        """Change the role of the person who owns the device ``name``."""
        view = view or self.roster
        devices = list(view.people[self.person(name)].devices)
        return self._grant(by, name, role, devices, view=view, tips=tips)

    # --- Stored state -----------------------------------------------------------------

    def cluster_key(self) -> ClusterKey:
        """
        Return a cluster key for the current roster, signed by the owner.

        The same key is returned until a roster change, such as a removal, calls for a
        new one.
        """
        roster = self.roster
        if roster.label not in self._cluster_keys:
            secret = self.rng.randbytes(SECRET_BYTES)
            key = ClusterKey.sign(roster, self.identities[self.owner], secret)
            self._cluster_keys[roster.label] = key
        return self._cluster_keys[roster.label]

    def stored(self, name: str, *, has_key: bool = True) -> StoredTeam:
        """
        Return the team state that a device would have on disk if it were up to date.
        """
        return StoredTeam(
            recovery_public_key=public_key_of(self.recovery_key),
            person=self.person(name),
            statements=tuple(statement.encoded for statement in self.statements),
            keys=(self.cluster_key().encoded,) if has_key else (),
        )

    # --- Helpers ----------------------------------------------------------------------

    def _new_key(self) -> Ed25519PrivateKey:
        return Ed25519PrivateKey.from_private_bytes(self.rng.randbytes(32))

    def _new_person(self, name: str, *, is_server: bool = False) -> DeviceProof:
        key = self._new_key()
        self.identities[name] = key
        self.proofs[name] = prove_first_device(
            self.team, key, encryption_key_for(key), is_server=is_server
        )
        return self.proofs[name]

    def _grant(
        self,
        by: str | None,
        name: str,
        role: TeamRank | None,
        devices: list[DeviceProof],
        *,
        view: TeamRoster | None,
        handle: str = "",
        tips: TipsByDevice | None = None,
        keep_sign_ins: Collection[AuthorKey] = (),
    ) -> RosterStatement:
        view = view or self.roster
        by = by or self.owner
        rank = view.people[self.person(by)].role
        review = statements_to_review(view, self.person(name), rank)
        statement = sign_grant(
            view,
            self.identities[by],
            signer=self.person(by),
            person=self.person(name),
            role=role,
            keep={item.id for item in review},
            devices=devices,
            tips=tips,
            handle=handle,
            keep_sign_ins=keep_sign_ins,
        )
        self.statements.append(statement)
        return statement

    def _list_devices(
        self,
        primary: str,
        devices: list[DeviceProof],
        view: TeamRoster,
        tips: TipsByDevice | None,
    ) -> RosterStatement:
        statement = sign_device_list(
            view,
            self.identities[primary],
            person=self.person(primary),
            devices=devices,
            tips=tips,
        )
        self.statements.append(statement)
        return statement
