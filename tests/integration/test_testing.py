"""Test ``gossipchat.testing.partition`` on real members in this process."""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from gossipchat import AsyncCluster, Cluster, Status, UsageError, WaitTimeoutError
from gossipchat.cluster.member.net.firewall import FIREWALL
from gossipchat.testing import partition
from tests.integration.support import (
    WAIT_TIMEOUT,
    IntegrationTestCase,
    alive_names,
    wait_until,
)


def wait_for(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def names_with(status: Status, member: Cluster) -> str:
    return "".join(each.name for each in member.members() if each.status is status)


@pytest.fixture
def members() -> Iterator[list[Cluster]]:
    """Provide three members, each of which has a link to another."""
    with ExitStack() as stack:
        started: list[Cluster] = []
        for name in "abc":
            seeds = [str(each.address) for each in started]
            member = Cluster(name=name, seeds=seeds, profile="local")
            started.append(stack.enter_context(member))
            member.joined()
            member.kv().put(name, b"")
        wait_for(lambda: all(len(each.kv().items()) == 3 for each in started))
        yield started


@pytest.mark.full
def test_nothing_crosses_until_the_block_ends(members: list[Cluster]) -> None:
    a, b, c = members

    with partition([a, b], c):
        a.kv().put("from a", b"1")
        c.kv().put("from c", b"1")
        wait_for(lambda: names_with(Status.DEAD, c) == "ab")
        wait_for(lambda: names_with(Status.DEAD, a) == "c")
        assert names_with(Status.ALIVE, a) == "ab"
        assert b.kv().get("from a") == b"1"
        assert (c.kv().get("from a"), a.kv().get("from c")) == (None, None)

    wait_for(lambda: all(len(each.kv().items()) == 5 for each in members))
    wait_for(lambda: all(names_with(Status.ALIVE, each) == "abc" for each in members))


@pytest.mark.full
def test_member_in_no_group_joins_the_others_until_it_is_cut_off_too(
    members: list[Cluster],
) -> None:
    a, b, c = members

    with partition(a, c):
        a.kv().put("first", b"1")
        wait_for(lambda: c.kv().get("first") == b"1")
        with partition(b, c):
            c.kv().put("second", b"2")
            with pytest.raises(WaitTimeoutError):
                c.kv().flush(timeout=0.5)
        wait_for(lambda: a.kv().get("second") == b"2")
        assert a.reachability().unresponsive == ("c",)


@pytest.mark.full
def test_crash_on_the_far_side_looks_like_silence(members: list[Cluster]) -> None:
    a, b, c = members

    with partition([a, b], [c]):
        c.abort()
        wait_for(lambda: names_with(Status.DEAD, a) == "c")

    assert not any(each.crash_confirmed for each in a.members())


@pytest.mark.full
@pytest.mark.parametrize("caller", [0, 2], ids=["dialer", "other end"])
def test_first_request_across_a_cut_link_is_not_lost_with_its_old_connection(
    members: list[Cluster], caller: int
) -> None:
    a, _, c = members
    for member in (a, c):
        member.answer("echo", lambda query: query.payload)
    assert a.request("echo", b"before", member="c") == b"before"

    with partition(a, c):
        target = "cba"[caller]
        reply = members[caller].request("echo", b"cut", member=target, timeout=30)

    assert reply == b"cut"


def test_join_waits_for_the_end_of_the_partition() -> None:
    async def main() -> None:
        async with AsyncCluster(name="a") as a, AsyncCluster(name="b") as b:
            with partition([a], [b]):
                join = asyncio.ensure_future(b.join(str(a.address)))
                done, _ = await asyncio.wait([join], timeout=0.1)
                assert not done
            await join
            assert len(b.members()) == 2

    asyncio.run(main())


def test_exception_ends_the_partition(members: list[Cluster]) -> None:
    with pytest.raises(KeyError), partition(*members):
        raise KeyError

    assert FIREWALL.partitions == ()


def test_invalid_groups_are_refused_before_anything_is_cut() -> None:
    with Cluster() as a, Cluster() as b:
        invalid: list[tuple[list[Any], str]] = [
            ([[a, b]], "at least two groups"),
            ([[a, b], [b]], "only one group"),
            ([[a], [Cluster()]], "has not been started"),
            ([[a], ["b"]], "not str"),
        ]
        for groups, message in invalid:
            with pytest.raises(UsageError, match=message), partition(*groups):
                pass

    assert FIREWALL.partitions == ()


class TwistedPartitionTest(IntegrationTestCase):
    @pytest.mark.full
    async def test_partition_works_on_the_members_own_reactor(self) -> None:
        a = await self.start_member("a")
        b = await self.start_member("b", a)
        await wait_until(lambda: alive_names(a) == alive_names(b) == {"a", "b"})

        with partition([a], [b]):
            await wait_until(lambda: alive_names(a).isdisjoint(alive_names(b)))

        await wait_until(lambda: alive_names(a) == alive_names(b) == {"a", "b"})
