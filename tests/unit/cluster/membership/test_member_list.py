"""Tests for the view of the member list, and for the report of its changes."""

import pytest
from msgspec.structs import replace

from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.effects import Notify
from gossipchat.cluster.membership.events import Member, MemberForgotten, Status
from gossipchat.cluster.membership.member_list import MembersChanged
from testbed.member_list import ManualMemberList, listed
from tests.unit.cluster.membership.builders import Harness, alive, dead

LOCAL_KEY, BENS_KEY, EVES_KEY = (AuthorKey(bytes([number]) * 32) for number in range(3))
BEN = listed("ben", BENS_KEY)
RENAMED = listed("ben2", BENS_KEY)


def with_status(member: Member, status: Status) -> Member:
    return replace(member, status=status)


def name_of_ben(members: ManualMemberList) -> str | None:
    member = members.view.with_key(BENS_KEY)
    return None if member is None else member.name


@pytest.mark.promise("names")
def test_identity_key_of_a_renamed_node_resolves_to_its_current_name() -> None:
    """
    The member record with the old name is declared dead and later forgotten, which must
    not affect the record with the new name.
    """
    members = ManualMemberList(LOCAL_KEY)
    members.apply(BEN, RENAMED)
    assert name_of_ben(members) == "ben2"

    for now, status in enumerate((Status.SUSPECT, Status.DEAD, Status.LEFT), start=1):
        (node,) = members.apply(with_status(BEN, status), now=now).nodes
        assert node.is_live
        assert name_of_ben(members) == "ben2"

    members.apply(MemberForgotten(BEN.name))
    assert name_of_ben(members) == "ben2"
    members.apply(MemberForgotten(RENAMED.name))
    assert name_of_ben(members) is None


def test_key_shared_by_two_members_resolves_to_the_live_one() -> None:
    """If neither member is alive, the key resolves to the one that went down last."""
    members = ManualMemberList(LOCAL_KEY)
    members.apply(BEN, RENAMED)

    members.apply(with_status(RENAMED, Status.DEAD), now=1)
    assert name_of_ben(members) == "ben"

    members.apply(with_status(BEN, Status.LEFT), now=2)
    assert name_of_ben(members) == "ben"


def test_member_with_our_own_key_is_not_another_node() -> None:
    members = ManualMemberList(LOCAL_KEY)

    report = members.apply(listed("earlier-name", LOCAL_KEY))

    assert not report.nodes
    assert members.view.with_key(LOCAL_KEY) is None


@pytest.mark.parametrize(
    ("before", "changes", "expected"),
    [
        ([], [BEN], "joined identity"),
        ([BEN], [with_status(BEN, Status.SUSPECT)], "stayed status"),
        ([BEN], [with_status(BEN, Status.DEAD)], "went status"),
        ([BEN], [with_status(BEN, Status.DEAD), BEN], "stayed status"),
        ([with_status(BEN, Status.DEAD)], [BEN], "joined status"),
        ([BEN], [replace(BEN, tags={"role": "web"})], "stayed identity"),
        ([BEN], [replace(BEN, address=Address("192.0.2.1", 1))], "stayed identity"),
        ([BEN], [RENAMED], "stayed identity"),
        ([BEN, RENAMED], [with_status(RENAMED, Status.DEAD)], "stayed identity"),
        ([BEN], [replace(BEN, key=None)], "went identity"),
        ([BEN], [MemberForgotten(BEN.name)], "went identity"),
        ([BEN], [MemberForgotten(BEN.name), BEN], "stayed identity"),
    ],
)
def test_report_gives_the_overall_effect_on_a_node(
    before: list[Member], changes: list[Member | MemberForgotten], expected: str
) -> None:
    members = ManualMemberList(LOCAL_KEY)
    members.apply(*before)

    (node,) = members.apply(*changes).nodes

    outcomes = {(False, True): "joined", (True, True): "stayed", (True, False): "went"}
    kind = "status" if node.is_status_only else "identity"
    assert f"{outcomes[node.was_live, node.is_live]} {kind}" == expected


def test_takeover_of_a_name_affects_both_nodes() -> None:
    members = ManualMemberList(LOCAL_KEY)
    members.apply(BEN)

    old, new = members.apply(replace(BEN, key=EVES_KEY)).nodes

    assert (old.key, old.member, old.was_live) == (BENS_KEY, None, True)
    assert (new.key, new.is_live, new.was_live) == (EVES_KEY, True, False)


def test_one_packet_gives_one_report_with_every_change_in_order() -> None:
    node = Harness().start()

    effects = node.receive(alive("ben"), alive("eve"), dead("ben", by="ben"))

    (notification,) = effects.of(Notify)
    assert effects[0] is notification
    assert isinstance(notification.event, MembersChanged)
    assert [
        (change.member.name, change.previous_status, change.member.status)
        for change in notification.event.updates
    ] == [
        ("ben", None, Status.ALIVE),
        ("eve", None, Status.ALIVE),
        ("ben", Status.ALIVE, Status.LEFT),
    ]
