"""Test which addresses a partition separates."""

import pytest

from gossipchat.base.types import Address
from gossipchat.cluster.member.net.firewall import WILDCARD_HOSTS, Partition

LOCAL = Address("127.0.0.1", 1)
OWN_HOSTS = ("127.0.0.1", "127.0.0.2", "10.0.0.1")

PARTITION = Partition(
    [
        [LOCAL, Address("127.0.0.1", 2)],
        [Address("127.0.0.2", 2), Address(WILDCARD_HOSTS[0], 3)],
    ]
)


@pytest.mark.parametrize(
    ("remote", "is_separated"),
    [
        (Address("127.0.0.1", 2), False),
        (Address("127.0.0.2", 2), True),
        (Address("127.0.0.1", 3), True),
        (Address("10.0.0.1", 3), True),
        (Address("10.0.0.2", 3), False),
        (Address("127.0.0.1", 4), False),
    ],
    ids=str,
)
def test_member_is_known_by_every_address_on_which_it_listens(
    remote: Address, is_separated: bool
) -> None:
    assert PARTITION.separates(LOCAL, remote, OWN_HOSTS.__contains__) is is_separated


def test_member_in_no_group_reaches_every_group() -> None:
    outsider = Address("127.0.0.1", 4)

    assert not PARTITION.separates(outsider, LOCAL, OWN_HOSTS.__contains__)
