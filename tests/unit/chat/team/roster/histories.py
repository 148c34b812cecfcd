"""Random histories of a team, in which honest changes are mixed with forgeries."""

from contextlib import suppress
from itertools import pairwise

from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.roster.changes import statements_to_review
from gossipchat.chat.team.roster.evaluation import (
    MAX_LARGE_STATEMENTS,
    TeamRoster,
    evaluate,
)
from gossipchat.chat.team.roster.statements import (
    MAX_NUMBER,
    DeviceList,
    DeviceProof,
    FormerDevice,
    RosterGrant,
    RosterStatement,
    StatementId,
    TeamRank,
)
from gossipchat.cluster.log.chains import CutoffTip
from tests.unit.chat.team.roster.builders import FakeTeam

STEPS = 12
LOWER_ROLES = (TeamRank.MEMBER, TeamRank.ADMIN)
PADDING = (StatementId(bytes(32)),) * 2000
"""Enough ratified IDs to make a statement large."""


class History(FakeTeam):
    """A team after a random series of changes, some of them made on stale rosters."""

    def __init__(self, seed: int) -> None:
        """Generate random roster changes, and check the effect of each honest one."""
        super().__init__(seed)
        admin = self.invite(self.owner, TeamRank.ADMIN)
        self.invite(self.owner, self.rng.choice(LOWER_ROLES))
        member = self.invite(admin, TeamRank.MEMBER)
        for primary in (self.owner, admin, member):
            if self._toss():
                self.list_devices([primary, self.new_device(primary)])
        if seed % 50 == 0:
            self._flood(admin)
        changes = [
            self._admit,
            self._change_devices,
            self._change_owner,
            self._misbehave,
        ]
        changes += [self._change_devices, self._change_grant, self._change_grant]
        changes += [self._change_grant]
        for _ in range(STEPS):
            self.write_entry(self.rng.choice(self.proofs).device)
            unseen = []
            if self.rng.random() < 0.4:
                unseen = [item for item in self.statements[1:][-4:] if self._toss()]
            view = self.roster(without=unseen)
            with suppress(RefusedError):
                self.rng.choice(changes)(view)

    def attack(self, signers: list[AuthorKey], view: TeamRoster) -> RosterStatement:
        """
        Forge a statement with one of the ``signers``.

        As its authority, the statement usually cites a grant that once gave that signer
        a role.
        """
        rng = self.rng
        grants = [
            (item.id, item.body)
            for item in self.statements
            if isinstance(item.body, RosterGrant) and item.body.role
        ]
        held = [pair for pair in grants if pair[1].devices[0].device in signers]
        authority, grant = rng.choice(held if held and rng.random() < 0.8 else grants)
        signer = grant.devices[0].device
        if signer not in signers:
            signer = rng.choice(signers)

        body: RosterGrant | DeviceList
        if rng.random() < (0.7 if grant.role is TeamRank.MEMBER else 0.2):
            body = self._forged_list(authority, grant)
        else:
            body = self._forged_grant(authority, grant, view)
        return RosterStatement.sign(self.team, self.keys[signer], body)

    def _flood(self, admin: DeviceProof) -> None:
        """Make an admin sign more large statements than the roster allows."""
        self.invite(admin, TeamRank.MEMBER)
        body = self.statements[-1].body
        for number in range(MAX_LARGE_STATEMENTS + 8):
            self.forge(admin.device, replace(body, number=number, ratified=PADDING))

    def _toss(self) -> bool:
        return self.rng.random() < 0.5

    def _forged_records(self, proofs: list[DeviceProof]) -> tuple[FormerDevice, ...]:
        tip = CutoffTip(epoch=1, seq=999, hash=self.rng.randbytes(32))
        proof = self.rng.choice(proofs)
        record = FormerDevice(proof=proof, is_removed=self._toss(), tips=(tip,))
        return (record,) if self._toss() else ()

    def _forged_list(self, authority: StatementId, grant: RosterGrant) -> DeviceList:
        primary = grant.devices[0]
        if self.rng.random() < 0.2:
            primary = self.rng.choice(self.proofs)
        own = [proof for proof in self.proofs if proof.person == primary.person]
        return DeviceList(
            authority=authority,
            person=primary.person,
            number=self.rng.choice([0, 1, MAX_NUMBER]),
            devices=(primary, *(key for key in own if key != primary and self._toss())),
            former=self._forged_records(own),
        )

    def _forged_grant(
        self, authority: StatementId, grant: RosterGrant, view: TeamRoster
    ) -> RosterGrant:
        rng = self.rng
        rank = max(grant.role or TeamRank.ADMIN, TeamRank.ADMIN)
        if rng.random() < 0.2:
            rank = rng.choice([TeamRank.OWNER, TeamRank.ROOT])
        is_root = rank is TeamRank.ROOT
        role = rng.choice([None, *(role for role in LOWER_ROLES if role < rank)])
        target = rng.choice(self.proofs)
        replaces = [item.id for item in view.in_force.get(target.person, ())]
        return RosterGrant(
            authority=None if is_root else authority,
            rank=rank,
            person=target.person,
            role=TeamRank.OWNER if is_root else role,
            number=rng.choice([0, 1, 2, MAX_NUMBER]),
            replaces=tuple(replaces) if rng.random() < 0.8 else (),
            devices=(target,) if role or is_root else (),
            former=self._forged_records(self.proofs),
            ratified=tuple(item.id for item in self.statements[-30:] if self._toss()),
        )

    def _misbehave(self, view: TeamRoster) -> None:
        """
        Forge two statements with stolen keys, whose owners may still be in the team.
        """
        for _ in range(2):
            stolen = [self._pick_signer(view, above=0), self.rng.choice(self.proofs)]
            self.statements.append(self.attack([key.device for key in stolen], view))

    def _pick_signer(self, view: TeamRoster, above: int) -> DeviceProof:
        signers = [
            person.devices[0]
            for person in view.people.values()
            if person.primary and person.role > above
        ]
        if not signers:
            raise RefusedError("no member has a high enough role to sign this change")
        return self.rng.choice(signers)

    def _some_devices(self, view: TeamRoster, person: PersonId) -> list[DeviceProof]:
        devices = list(view.people[person].devices)
        if not devices:
            raise RefusedError("the person has no device left")
        return self.rng.sample(devices, self.rng.randint(1, len(devices)))

    def _admit(self, view: TeamRoster) -> None:
        signer = self._pick_signer(view, above=TeamRank.MEMBER)
        absent = [proof for proof in self.proofs if proof.person not in view.people]
        proof = (
            self.rng.choice(absent) if absent and self._toss() else self.new_device()
        )
        rank = view.people[signer.person].role
        role = self.rng.choice([role for role in LOWER_ROLES if role < rank])
        self._check(view, self.grant(signer, proof.person, role, [proof], view=view))

    def _change_devices(self, view: TeamRoster) -> None:
        primary = self._pick_signer(view, above=0)
        devices = list(view.people[primary.person].devices)
        if len(devices) > 1 and self._toss():
            unlinked = devices.pop()
            statement = self.list_devices(devices, view)
            self._check(view, statement)
            if self._toss():
                # A thief tries to undo the removal with the primary device.
                relink = replace(statement.body, number=MAX_NUMBER, former=())
                self.forge(
                    primary.device, replace(relink, devices=(*devices, unlinked))
                )
        else:
            devices.append(self.new_device(primary))
            self._check(view, self.list_devices(devices, view))

    def _change_grant(self, view: TeamRoster) -> None:
        person = self.rng.choice(list(view.people))
        signer = self._pick_signer(view, above=view.people[person].role)
        rank = view.people[signer.person].role
        role = self.rng.choice([None, *(role for role in LOWER_ROLES if role < rank)])
        devices = self._some_devices(view, person) if role else []
        discard = self._review(view, person, rank)
        grant = self.grant(signer, person, role, devices, view=view, discard=discard)
        self._check(view, grant, is_isolated=not discard)

    def _change_owner(self, view: TeamRoster) -> None:
        person = self.rng.choice(list(view.people))
        devices = self._some_devices(view, person)
        if self._toss():
            owner = self._pick_signer(view, above=TeamRank.ADMIN)
            owned = view.people[owner.person].devices
            grant = self.grant(owner, owner.person, TeamRank.ADMIN, owned, view=view)
            view = evaluate(self.team, [*view.retained.values(), grant])
        discard = self._review(view, person, TeamRank.ROOT)
        role = TeamRank.OWNER
        grant = self.grant(None, person, role, devices, view=view, discard=discard)
        self._check(view, grant, is_isolated=not discard)

    def _review(
        self, view: TeamRoster, person: PersonId, rank: TeamRank
    ) -> set[StatementId]:
        if self.rng.random() < 0.7:
            return set()
        statements = statements_to_review(view, person, rank)
        return {statement.id for statement in statements if self._toss()}

    def _check(
        self,
        before: TeamRoster,
        statement: RosterStatement,
        *,
        is_isolated: bool = True,
    ) -> None:
        """Compare the result of an honest change with what the user asked for."""
        after = evaluate(self.team, [*before.retained.values(), statement])
        body = statement.body
        if body.devices:
            assert after.people[body.person].devices == body.devices
        else:
            assert body.person not in after.people
        if isinstance(body, RosterGrant) and body.role:
            assert after.people[body.person].role is body.role

        for device in before.devices.keys() - after.devices.keys():
            assert after.label != before.label
            assert (before.devices[device], device) in after.former_devices
        if not is_isolated:
            return
        current = {(person, device) for device, person in after.devices.items()}
        known = after.former_devices.keys() | current
        # A device that becomes primary again brings back its overruled removals, which
        # disown whatever the removed devices have linked since.
        revived = {
            former.proof.device: former.endorsed
            for key, item in after.counting.items()
            if key not in before.counting and isinstance(item.body, DeviceList)
            for former in item.body.former
            if former.endorsed is not None
        }
        for pair in before.former_devices.keys() - known:
            steps = pairwise(before.former_devices[pair].proof.chain)
            assert any(old in revived and new not in revived[old] for old, new in steps)
        # A handover activates the grant with which the owner stepped down, and with it
        # anything that they have already signed under that grant.
        activated = {person.grant for person in after.people.values()}
        activated -= {person.grant for person in before.people.values()}
        affected = {body.person}
        for item in after.counting.values():
            if item.body.authority in activated:
                affected.add(item.body.person)
                # A statement can also remove the devices of other people.
                affected.update(each.proof.person for each in item.body.former)
        for key in (before.people.keys() | after.people.keys()) - affected:
            person = before.people.get(key)
            was_owner = person is not None and person.role is TeamRank.OWNER
            if body.authority is not None or not was_owner:
                assert after.people.get(key) == person
