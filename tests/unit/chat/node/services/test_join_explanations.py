"""Tests for what a person is told when no address in an invite code responds."""

import pytest

from gossipchat.base.types import Address
from gossipchat.chat.node.services.team.join_client import explain_unreachable

HOME = Address("192.168.1.10", 7946)
OFFICE = Address("10.0.0.5", 7946)
SERVER = Address("203.0.113.1", 7946)
IPV6 = Address("2001:db8::1", 7946)
LOOPBACK = Address("127.0.0.1", 7946)


@pytest.mark.parametrize(
    ("theirs", "ours", "problem", "next_step"),
    [
        ([OFFICE], [], "not on a network", "Connect it"),
        ([OFFICE], [HOME], "inviter at 10.0.0.5:7946", "add a server"),
        ([OFFICE, SERVER], [HOME], "team at 203.0.113.1:7946", "firewall"),
        ([OFFICE], [IPV6], "only IPv4 addresses", "an IPv6 address"),
        ([IPV6], [HOME], "only IPv6 addresses", "an IPv4 address"),
        ([LOOPBACK], [], "inviter at 127.0.0.1:7946", "start gossipchat"),
    ],
)
def test_explanation_is_one_sentence_for_the_problem_and_one_for_the_next_step(
    theirs: list[Address], ours: list[Address], problem: str, next_step: str
) -> None:
    first, second = explain_unreachable(theirs, ours).split(". ")

    assert problem in first
    assert next_step in second
