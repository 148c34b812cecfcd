"""Tests for the status that ``Health`` and ``ChatStorage`` put together."""

from typing import Any
from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.base.errors import StorageError
from gossipchat.base.memory import MemoryCap
from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.base.warnings import NO_RELAY
from gossipchat.chat.node.machines import CHAT
from gossipchat.chat.node.services.durable_log.chat_storage import FEEDS_PER_TURN
from gossipchat.cluster.member.health import Health
from gossipchat.cluster.member.monitoring.warning_list import WarningList
from gossipchat.cluster.membership.core.diagnosis import OVERLOAD_PERIOD
from gossipchat.cluster.membership.events import FellBehind, Status
from gossipchat.cluster.membership.identity import KIND_TAG
from gossipchat.cluster.replication.allowance import RefusalReason, RefusedAuthor
from gossipchat.cluster.routing.events import UdpChanged
from testbed.deferreds import result_of
from tests.fakes import FakeNode
from tests.unit.chat.node.builders import outcome

FEED = FeedId(AuthorKey(b"a" * 32), 7)


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


@pytest.fixture(autouse=True)
def peer(node: FakeNode) -> Any:
    """Replace the node's state machines with stubs, which report that all is well."""
    peer: Any = node.peer
    peer.machines[CHAT] = MagicMock()
    peer.machines[CHAT].private_rooms.memory = MemoryCap(
        "private_rooms", limit=100, is_loss_lasting=True
    )
    peer.membership = MagicMock(dead_names=list)
    peer.routing = MagicMock(is_relayed=False, is_confined=False, relay_names=tuple)
    inventory = MagicMock(refusals=list, feed_limit_used=0, own_allowance_used=0)
    peer.replication = MagicMock(inventory=inventory)
    peer.replication.health.blockages.return_value = []
    peer.memory_usage = list
    return peer


@pytest.fixture
def database(node: FakeNode) -> Any:
    """Replace the node's database with a stub, which reports that all is well."""
    node.storage.database = MagicMock(
        transactions=MagicMock(failure="", corruption=""),
        trimmer=MagicMock(is_limit_too_low=False, counts={}),
        read=node.database.read,
    )
    return node.storage.database


def request_status(node: FakeNode) -> list[Any]:
    """Ask for the status in the way that a real member does."""
    node.member.warnings = WarningList(node.clock, lambda: 0)
    transport: Any = node.member.transport
    transport.is_lan_unroutable = False
    transport.trust = MagicMock(problems=list)
    transport.proxy = None
    health = Health(node.member, joining=MagicMock(), storage=node.storage)
    return outcome(health.status())


def test_status_counts_missing_entries_over_several_reactor_turns(
    peer: Any,
    node: FakeNode,
) -> None:
    """Examining 3,000 feeds in a single turn blocks the reactor for 20 ms."""
    feeds = [FEED] * (2 * FEEDS_PER_TURN + 1)
    replication = peer.replication
    replication.log.offered_feeds.return_value = feeds
    replication.log.behind.side_effect = lambda chunk: {FEED.author: len(chunk)}
    replication.log.backfill_remaining.side_effect = lambda chunk, _: len(chunk)
    replication.log.backfill_progress.side_effect = lambda remaining: (7, remaining)

    results = request_status(node)
    assert replication.log.behind.call_count == 1
    assert results == []

    node.clock.pump([0, 0])
    assert results[0].healthy, "entries in transit are no cause for a warning"
    assert results[0].behind == {FEED.author.hex(): len(feeds)}
    assert results[0].backfill == (7, len(feeds))


def test_relayed_node_is_healthy_only_while_a_relay_is_connected(
    peer: Any, node: FakeNode
) -> None:
    peer.routing.is_relayed = True
    (reconnecting,) = request_status(node)
    node.clock.advance(NO_RELAY.delay)
    without_relay = node.member.warnings.list()
    peer.routing.relay_names = lambda: ("server",)

    assert reconnecting.warnings == ()
    assert [each.code for each in without_relay if each.is_critical] == ["no_relay"]
    assert node.member.warnings.list() == ()


def test_backlog_is_reported_as_overload_and_hides_blocked_udp(node: FakeNode) -> None:
    request_status(node)
    health = Health(node.member, joining=MagicMock(), storage=node.storage)
    warnings = node.member.warnings
    warnings.handle_event(UdpChanged(is_blocked=True))

    health.handle_network_event(FellBehind(seconds=1, discards=True))

    assert [each.code for each in warnings.list()] == ["overloaded"]
    node.clock.advance(OVERLOAD_PERIOD)
    assert [each.code for each in warnings.list()] == ["udp_blocked"]


def test_status_reports_dead_members(
    peer: Any,
    node: FakeNode,
) -> None:
    counts = dict.fromkeys(Status, 0) | {Status.DEAD: 2}
    peer.membership.count_by_status = lambda: counts
    peer.membership.dead_names = lambda: ["amy", "zoe"]

    (status,) = request_status(node)

    assert status.members == {"alive": 0, "suspect": 0, "dead": 2, "left": 0}
    assert status.unreachable == ("amy", "zoe")


@pytest.mark.parametrize("reason", RefusalReason)
def test_node_is_unhealthy_and_names_the_person_for_as_long_as_it_refuses_messages(
    peer: Any, node: FakeNode, reason: RefusalReason
) -> None:
    peer.membership.dead_names = list
    peer.replication.log.behind = lambda _: {}
    peer.machines[CHAT].people.__contains__.return_value = True
    peer.machines[CHAT].people.get.return_value.nick = "mallory"
    peer.machines[CHAT].people.devices.is_admitted.return_value = True
    refusals = [RefusedAuthor(FEED.author, reason)]
    peer.replication.inventory.refusals = lambda: refusals

    (during,) = request_status(node)
    peer.machines[CHAT].people.devices.is_admitted.return_value = False
    (removed,) = request_status(node)
    refusals.clear()
    (after,) = request_status(node)

    assert not during.healthy
    assert "from mallory are" in during.warnings[0].text
    assert removed.healthy
    assert "removed devices of mallory are not fetched" in removed.warnings[0].text
    assert after.healthy
    assert not after.warnings


def test_node_is_unhealthy_with_a_corrupt_database_that_can_still_be_written(
    database: Any,
    node: FakeNode,
) -> None:
    corruption = "the database is corrupt; restart the node"
    database.transactions.corruption = corruption

    (status,) = request_status(node)

    assert corruption in status.warnings[0].text
    assert not status.healthy


def test_status_warns_before_the_limits_on_feeds_allowance_and_rooms_are_reached(
    peer: Any,
    node: FakeNode,
) -> None:
    replication = peer.replication
    replication.inventory.feed_limit_used = 0.9
    replication.inventory.own_allowance_used = 0.9
    peer.machines[CHAT].private_rooms.memory.charge("inviter", 90)

    (status,) = request_status(node)

    allowance, feeds, rooms, *_ = (warning.text for warning in status.warnings)
    assert "close to replication.max_feeds" in feeds
    assert "most of your allowance" in allowance
    assert "limit on private rooms" in rooms
    assert status.healthy


@pytest.mark.promise("limits")
@pytest.mark.parametrize(
    ("count", "setting"),
    [("feed_limit_used", "max_feeds"), ("own_allowance_used", "allowance_bytes")],
)
def test_sender_that_has_reached_a_limit_by_its_own_count_is_unhealthy(
    peer: Any, node: FakeNode, count: str, setting: str
) -> None:
    setattr(peer.replication.inventory, count, 1.0)

    (status,) = request_status(node)

    (warning,) = [each for each in status.warnings if setting in each.text]
    assert warning.is_critical
    assert not status.healthy


def test_status_counts_deletions_and_warns_only_if_max_bytes_leaves_no_room(
    database: Any,
    node: FakeNode,
) -> None:
    database.trimmer.counts = {"deleted.age": 3, "deleted.size": 7}

    (status,) = request_status(node)

    assert status.counts["storage.deleted.size"] == 7
    assert "max_bytes" not in str(status.warnings)

    database.trimmer.is_limit_too_low = True
    (status,) = request_status(node)
    assert "deleting every message" in status.warnings[0].text


def test_relayed_node_is_warned_only_if_none_of_its_relays_carries_chat(
    peer: Any, node: FakeNode
) -> None:
    node.member.members.by_name["chat"] = node.make_member("chat")
    node.member.members.by_name["bare"] = replace(
        node.make_member("bare"), tags={KIND_TAG: "x"}
    )
    peer.routing.is_relayed = True

    peer.routing.relay_names = lambda: ("bare", "chat")
    assert list(node.storage.problems()) == []
    peer.routing.relay_names = lambda: ("bare",)
    (problem,) = node.storage.problems()
    assert "--no-chat" in problem.detail


def test_status_is_still_reported_if_the_database_cannot_be_read(
    node: FakeNode,
) -> None:
    node.database.close()

    (status,) = request_status(node)

    assert not status.storage.ok


def test_flush_fails_while_writes_are_failing(node: FakeNode) -> None:
    node.database.transactions.failure = "the disk is full"

    with pytest.raises(StorageError, match="the disk is full"):
        result_of(Deferred.fromCoroutine(node.storage.flush()))
