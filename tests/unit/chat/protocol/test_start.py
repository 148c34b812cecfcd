"""Tests for what chat writes when a new node starts."""

from gossipchat.chat.node.machines import chat_of
from gossipchat.cluster.membership.member_list import MembersChanged
from tests.fakes import FakeNode


class UnstartedNode(FakeNode):
    """A node whose chat has not received ``Started``."""

    def _start(self) -> None:
        pass


def test_owner_is_not_announced_when_membership_reports_before_the_start() -> None:
    """The start would announce the name again, in a second batch for every member."""
    node = UnstartedNode()
    people = chat_of(node.peer).people
    people.local.name_owner("anna")

    node.driver.feed(MembersChanged(changes=(), updates=(), nodes=()))

    assert people.has_changes
