"""Tests for how a name that passes to another node is reported."""

from msgspec.structs import replace

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.member.changes import (
    Change,
    ChangeKind,
    ChangeTracker,
    MemberReaped,
)
from gossipchat.cluster.membership.events import Member, Status

FIRST = Member(
    name=NodeName("web"),
    address=Address("10.0.0.1", 7946),
    status=Status.ALIVE,
    incarnation=1,
    key=AuthorKey(b"1" * 32),
)
SECOND = replace(FIRST, key=AuthorKey(b"2" * 32))


def changes_at_succession(*earlier: Member) -> list[Change | MemberReaped]:
    reported: list[Change | MemberReaped] = []
    tracker = ChangeTracker(reported.append)
    for member in earlier:
        tracker.member_updated(member)
    reported.clear()
    tracker.member_updated(SECOND)
    return reported


def test_member_that_is_replaced_unnoticed_fails_before_its_successor_joins() -> None:
    assert changes_at_succession(FIRST) == [
        Change(ChangeKind.FAILED, replace(FIRST, status=Status.DEAD)),
        Change(ChangeKind.JOINED, SECOND),
    ]


def test_member_that_has_left_or_yielded_its_name_is_not_reported_as_failed() -> None:
    left = replace(FIRST, status=Status.LEFT)
    renamed = replace(FIRST, name=NodeName("web-3131"))

    for update in (left, renamed):
        changes = changes_at_succession(FIRST, update)
        assert changes == [Change(ChangeKind.JOINED, SECOND)]


def test_member_whose_other_name_was_forgotten_fails_when_it_is_replaced() -> None:
    reported: list[Change | MemberReaped] = []
    tracker = ChangeTracker(reported.append)
    fallback = replace(FIRST, name=NodeName("web-3131"))
    tracker.member_updated(fallback)
    tracker.member_updated(FIRST)
    tracker.member_forgotten(fallback.name)

    tracker.member_updated(SECOND)

    assert Change(ChangeKind.FAILED, replace(FIRST, status=Status.DEAD)) in reported
