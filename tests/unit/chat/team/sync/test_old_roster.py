"""Tests of the roster that a team of 200 people has after ten years."""

from functools import cache
from typing import NamedTuple

import pytest

from gossipchat.chat.team.roster.edits import RosterEdit, RosterEditor
from gossipchat.chat.team.roster.evaluation import TeamRoster, evaluate
from gossipchat.chat.team.roster.statements import RosterStatement, TeamRank
from gossipchat.cluster.effects import SendOverLinks
from gossipchat.cluster.log.chains import CutoffTip
from gossipchat.cluster.wire.frames import MAX_EVIDENCE_BYTES, TeamFrame, encode_frame
from testbed.team_builder import TeamBuilder
from tests.unit.chat.team.network import Device, TeamNetwork

# One worker runs all of these, so that the team is built only once.
pytestmark = [pytest.mark.full, pytest.mark.xdist_group("old-roster")]

YEARS = 10
STAFF = 200
LEAVERS_PER_YEAR = 40
NEW_DEVICES_PER_YEAR = 140
FEEDS_PER_DEVICE = 3


class OldTeam(NamedTuple):
    builder: TeamBuilder
    staff: list[list[str]]
    """The devices of each current member, starting with the primary device."""


class Years:
    """
    Signs ten years of roster changes, all of whose grants come from one person.

    Each change is signed against only the statements about its person, which gives the
    same result as the whole roster in a fraction of the time.
    """

    def __init__(self, signer: str) -> None:
        self.team = TeamBuilder.of("owner", "admin", admins=["admin"])
        self.staff: list[list[str]] = []
        self._signer = signer
        self._founding = list(self.team.statements)
        self._about: dict[str, list[RosterStatement]] = {}

    def run(self) -> None:
        for _ in range(STAFF):
            self._hire()
        for _ in range(YEARS):
            for _ in range(NEW_DEVICES_PER_YEAR):
                self._replace_device(self.team.rng.choice(self.staff))
            for _ in range(LEAVERS_PER_YEAR):
                self._dismiss(self.staff.pop(self.team.rng.randrange(STAFF)))
                self._hire()

    def _hire(self) -> None:
        name = self._new_name()
        view = evaluate(self.team.team, self._founding)
        self._record(self.team.invite(name, by=self._signer, view=view))
        self.staff.append([name])
        self._link(self.staff[-1])

    def _link(self, devices: list[str]) -> None:
        name = self._new_name()
        self._record(self.team.link(name, to=devices[0], view=self._view(devices)))
        devices.append(name)

    def _replace_device(self, devices: list[str]) -> None:
        """Replace the primary device, which takes a grant and the longest proofs."""
        self._link(devices)
        old = devices.pop(0)
        devices.reverse()
        edit = RosterEdit(
            person=self.team.person(old),
            primary=self.team.device(devices[0]),
            unlink=frozenset([self.team.device(old)]),
        )
        editor = editor_of(self.team, self._signer, self._view(devices), [old])
        (grant,) = editor.sign(edit, {item.id for item in editor.review(edit)})
        self.team.statements.append(grant)
        self._record(grant)

    def _dismiss(self, devices: list[str]) -> None:
        tips = {self.team.device(name): tips_of(name) for name in devices}
        view = self._view(devices)
        self.team.remove(devices[0], by=self._signer, view=view, tips=tips)

    def _new_name(self) -> str:
        return f"device{len(self.team.identities)}"

    def _record(self, statement: RosterStatement) -> None:
        self._about.setdefault(statement.body.person, []).append(statement)

    def _view(self, devices: list[str]) -> TeamRoster:
        about = self._about[self.team.person(devices[0])]
        return evaluate(self.team.team, [*self._founding, *about])


def tips_of(name: str) -> list[CutoffTip]:
    digest = name.encode().ljust(32)
    return [CutoffTip(2**63 + n, 10_000, digest) for n in range(FEEDS_PER_DEVICE)]


def editor_of(
    team: TeamBuilder, signer: str, roster: TeamRoster, leaving: list[str]
) -> RosterEditor:
    return RosterEditor(
        roster=roster,
        person=team.person(signer),
        key=team.identities[signer],
        tips={team.device(name): tips_of(name) for name in leaving},
        recovery_key=team.recovery_key,
    )


@cache
def old_team(signer: str) -> OldTeam:
    years = Years(signer)
    years.run()
    return OldTeam(builder=years.team, staff=years.staff)


def bytes_sent(device: Device) -> int:
    return sum(
        len(encode_frame(effect.frame))
        for effect in device.effects
        if isinstance(effect, SendOverLinks) and isinstance(effect.frame, TeamFrame)
    )


def test_ten_years_of_changes_leave_room_and_keep_every_cutoff() -> None:
    team, staff = old_team("admin")
    machine = TeamNetwork(team).start("owner").machine
    roster = machine.roster

    assert len(roster.retained) == len(team.statements)
    assert not machine.is_nearly_full
    assert len(roster.people) == STAFF + 2
    assert len(roster.former_devices) == len(team.identities) - len(roster.devices)
    assert len(roster.former_devices) > 2000
    assert all(
        len(record.tips) == FEEDS_PER_DEVICE
        for record in roster.former_devices.values()
    )
    assert sum(map(len, machine.evidence_for(team.device(staff[0][0])))) < 8192


@pytest.mark.parametrize("is_handover", [False, True])
def test_signer_of_ten_years_of_changes_can_be_replaced_without_losing_any(
    is_handover: bool,
) -> None:
    """Either the admin is removed, or the admin becomes the owner."""
    team, staff = old_team("admin")
    network = TeamNetwork(team)
    owner = network.start("owner")
    before = owner.machine.roster
    editor = editor_of(team, "owner", before, ["admin"])
    edit = RosterEdit(person=team.person("admin"), is_removal=True)
    if is_handover:
        edit = RosterEdit(person=team.person("admin"), role=TeamRank.OWNER)

    request = owner.add(*editor.sign(edit, {item.id for item in editor.review(edit)}))
    network.settle()

    after = owner.machine.roster
    assert owner.outcomes[request] is None
    assert not owner.machine.is_nearly_full
    assert before.devices.keys() - after.devices.keys() <= {team.device("admin")}
    assert before.former_devices.items() <= after.former_devices.items()
    device = team.device(staff[0][0])
    evidence = owner.machine.evidence_for(device)
    assert sum(map(len, evidence)) < MAX_EVIDENCE_BYTES // 4
    parsed = [RosterStatement.parse(team.team, encoded) for encoded in evidence]
    assert device in evaluate(team.team, parsed).devices


def test_catching_up_with_one_change_does_not_list_the_whole_roster() -> None:
    team, _ = old_team("admin")
    network = TeamNetwork(team)
    owner = network.start("owner")
    admin = network.start("admin", team.statements[:-1])

    network.link(owner, admin)
    network.settle()

    assert admin.has(team.statements[-1])
    assert bytes_sent(owner) + bytes_sent(admin) < 16_384
