"""A team whose private keys are all known to the test."""

from collections.abc import Collection, Iterable, Sequence
from random import Random

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.roster.changes import (
    sign_device_list,
    sign_grant,
    statements_to_review,
)
from gossipchat.chat.team.roster.evaluation import TeamRoster, evaluate
from gossipchat.chat.team.roster.statements import (
    DeviceList,
    DeviceProof,
    RosterGrant,
    RosterStatement,
    StatementId,
    Team,
    TeamRank,
    endorse_device,
    prove_first_device,
    public_key_of,
    sign_consent,
)
from gossipchat.cluster.log.chains import CutoffTip
from testbed.simulator.encryption import encryption_key_for


class FakeTeam:
    """Creates keys and statements. People are referred to by one of their devices."""

    def __init__(self, seed: int = 0) -> None:
        """Create a team that has only its owner."""
        self.rng = Random(seed)
        self.keys: dict[AuthorKey, Ed25519PrivateKey] = {}
        self.proofs: list[DeviceProof] = []
        self.statements: list[RosterStatement] = []
        self.tips: dict[AuthorKey, list[CutoffTip]] = {}
        self.recovery_key = self.new_key()
        self.team = Team.from_recovery_key(public_key_of(self.recovery_key))
        self.owner = self.new_device()
        self.grant(None, self.owner.person, TeamRank.OWNER, [self.owner])

    def roster(self, without: Iterable[RosterStatement] = ()) -> TeamRoster:
        """Return the roster of a node that has not received the given statements."""
        unseen = {statement.id for statement in without}
        seen = [item for item in self.statements if item.id not in unseen]
        return evaluate(self.team, seen)

    def new_key(self) -> Ed25519PrivateKey:
        """Generate a key from the seed."""
        key = Ed25519PrivateKey.from_private_bytes(self.rng.randbytes(32))
        self.keys[public_key_of(key)] = key
        return key

    def new_device(self, endorser: DeviceProof | None = None) -> DeviceProof:
        """
        Create another device for the person who owns the ``endorser`` device.

        Without an endorser, the device belongs to a new person.
        """
        key = self.new_key()
        if endorser is None:
            proof = prove_first_device(self.team, key, encryption_key_for(key))
        else:
            proof = self.endorse(endorser, public_key_of(key))
        self.proofs.append(proof)
        self.write_entry(proof.device)
        return proof

    def endorse(self, endorser: DeviceProof, device: AuthorKey) -> DeviceProof:
        """Return a proof that a device belongs to the same person as ``endorser``."""
        own_key = self.keys[device]
        consent = sign_consent(
            self.team, own_key, encryption_key_for(own_key), endorser.person
        )
        key = self.keys[endorser.device]
        return endorse_device(self.team, key, endorser, device, consent)

    def write_entry(self, device: AuthorKey) -> None:
        """Pretend that a device has appended an entry to its feed."""
        seq = self.tips[device][0].seq + 1 if device in self.tips else 1
        self.tips[device] = [CutoffTip(epoch=1, seq=seq, hash=self.rng.randbytes(32))]

    def invite(self, signer: DeviceProof, role: TeamRank) -> DeviceProof:
        """Admit a new person."""
        proof = self.new_device()
        self.grant(signer, proof.person, role, [proof])
        return proof

    def grant(
        self,
        signer: DeviceProof | None,
        person: PersonId,
        role: TeamRank | None,
        devices: Sequence[DeviceProof] = (),
        *,
        view: TeamRoster | None = None,
        discard: Collection[StatementId] = (),
    ) -> RosterStatement:
        """
        Publish a role change, signed by ``signer`` or, if None, by the recovery key.
        """
        view = view or self.roster()
        rank = view.people[signer.person].role if signer else TeamRank.ROOT
        review = statements_to_review(view, person, rank, discard)
        statement = sign_grant(
            view,
            self.keys[signer.device] if signer else self.recovery_key,
            signer=signer.person if signer else None,
            person=person,
            role=role,
            devices=devices,
            keep={item.id for item in review},
            tips=self.tips,
        )
        self.statements.append(statement)
        return statement

    def list_devices(
        self, devices: Sequence[DeviceProof], view: TeamRoster | None = None
    ) -> RosterStatement:
        """
        Publish a list of a person's devices, signed by the first device in the list.
        """
        statement = sign_device_list(
            view or self.roster(),
            self.keys[devices[0].device],
            person=devices[0].person,
            devices=devices,
            tips=self.tips,
        )
        self.statements.append(statement)
        return statement

    def forge(
        self, signer: AuthorKey, body: RosterGrant | DeviceList
    ) -> RosterStatement:
        """Publish a statement without the checks that an honest node makes."""
        statement = RosterStatement.sign(self.team, self.keys[signer], body)
        self.statements.append(statement)
        return statement
