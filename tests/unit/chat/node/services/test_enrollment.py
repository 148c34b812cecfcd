"""Tests for when a node may create, join and leave a team."""

import os
import sys
from collections.abc import Callable
from dataclasses import replace
from types import FrameType

import pytest
from twisted.internet.defer import Deferred

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.system.data_files import is_switch_pending
from gossipchat.base.system.files import sync_file
from gossipchat.base.types import Address, AuthorKey
from gossipchat.chat.data_files import RECOVERY_KEY_FILE
from gossipchat.chat.team.joining.join_code import JoinCode, fingerprint_of
from gossipchat.chat.team.roster.statements import MAX_NAME_CHARACTERS
from testbed.deferreds import result_of
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode, key_of
from tests.unit.chat.node.services.administered_team import AdministeredTeam

Request = Callable[[FakeNode], Deferred[str]]


def create(node: FakeNode) -> Deferred[str]:
    return node.enrollment.create_team("")


def join(node: FakeNode, inviter: AuthorKey | None = None) -> Deferred[str]:
    code = JoinCode(
        inviter=fingerprint_of(inviter or key_of("stranger")),
        secret=bytes(16),
        addresses=(Address("127.0.0.1", 1),),
    )
    return node.enrollment.join(
        code.format(), handle=None, may_leave=True, on_waiting=print
    )


def assert_unchanged(node: FakeNode) -> None:
    assert node.restarts == 0
    assert not is_switch_pending(node.member.settings.data)


@pytest.mark.parametrize("enroll", [create, join])
@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ("server", "this node is a server"),
        ("clustered", "in a shared-key cluster"),
        ("leaving", "is restarting"),
        ("busy", "already joining or leaving"),
    ],
)
def test_node_that_is_not_free_can_neither_create_nor_join_a_team(
    enroll: Request, state: str, reason: str
) -> None:
    node = FakeNode()
    node.member.settings = replace(node.member.settings, server=state == "server")
    node.member.is_leaving = state == "leaving"
    node.enrollment.is_busy = state == "busy"
    if state == "clustered":
        node.update_member(node.make_member("bob"))

    with pytest.raises(RefusedError, match=reason):
        result_of(enroll(node))

    assert_unchanged(node)


def test_member_of_a_team_can_neither_create_another_nor_join_its_own() -> None:
    team = AdministeredTeam(TeamBuilder.of("anna", "bert"))
    anna = team["anna"]

    with pytest.raises(RefusedError, match='node is already in the team "Lab"'):
        result_of(create(anna))
    with pytest.raises(RefusedError, match="was created on this device"):
        result_of(join(anna, inviter=anna.key))
    with pytest.raises(RefusedError, match='device is already in the team "Lab"'):
        result_of(join(anna, inviter=team["bert"].key))

    assert_unchanged(anna)


def test_length_of_a_teams_name_is_limited() -> None:
    enrollment = FakeNode().enrollment
    longest = "x" * MAX_NAME_CHARACTERS

    with pytest.raises(UsageError, match="a team's name can have at most"):
        result_of(enrollment.create_team(longest + "x"))

    assert result_of(enrollment.create_team(longest)) == longest


def test_recovery_key_is_synced_when_a_team_is_created() -> None:
    node = FakeNode()
    synced_inodes = set()

    def record_sync(frame: FrameType, event: str, argument: object) -> None:
        if event == "call" and frame.f_code is sync_file.__code__:
            synced_inodes.add(os.fstat(frame.f_locals["descriptor"]).st_ino)

    sys.setprofile(record_sync)
    try:
        result_of(create(node))
    finally:
        sys.setprofile(None)

    (recovery_key,) = node.member.settings.data.rglob(RECOVERY_KEY_FILE.name)
    assert recovery_key.stat().st_ino in synced_inodes


def test_owner_can_leave_only_a_team_that_has_nobody_else() -> None:
    team = AdministeredTeam(TeamBuilder.of("anna", "bert"))
    anna = team["anna"]

    with pytest.raises(RefusedError, match="cannot leave a team that you own"):
        result_of(anna.enrollment.leave_team())
    assert_unchanged(anna)

    team.remove("bert")
    team.announce("anna")
    assert not result_of(anna.enrollment.leave_team()).needs_removal


@pytest.mark.parametrize("name", ["bert", "laptop"])
def test_member_or_second_device_of_the_owner_can_leave(name: str) -> None:
    builder = TeamBuilder.of("anna", "bert")
    builder.link("laptop", to="anna")
    node = AdministeredTeam(builder)[name]

    assert result_of(node.enrollment.leave_team()).needs_removal
    assert node.restarts == 1


def test_host_of_the_only_device_of_a_person_cannot_leave() -> None:
    builder = TeamBuilder.of("anna", "bert")
    builder.host("wren", on="bert")
    bert = AdministeredTeam(builder)["bert"]

    with pytest.raises(RefusedError, match="hosts the only device of wren"):
        result_of(bert.enrollment.leave_team())

    assert_unchanged(bert)
