"""Tests for the allowance that limits how much one person can make a node store."""

from random import Random

import pytest

from gossipchat.base.memory import MIB
from gossipchat.base.types import FeedId
from gossipchat.cluster.effects import BatchesNotPersisted
from gossipchat.cluster.log.feed import Author, Feed
from gossipchat.cluster.log.ranges import span
from gossipchat.cluster.replication.allowance import (
    FEED_COST,
    TEN_YEARS,
    Allowances,
    RefusalReason,
    RefusedAuthor,
    batch_cost,
)
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import UptimeCounted
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.wire.frames import FeedRanges, Have, Want
from testbed.member_list import ManualMemberList
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam
from tests.unit.cluster.replication.builders import (
    LOCAL_KEY,
    ReplicationHarness,
    author,
    next_batch,
)

TEAM = TeamBuilder.of("anna", "bert")
ROSTER = TEAM.roster


def writer(name: str, epoch: int = 1) -> Author:
    return Author(TEAM.identities[name], epoch)


ANNA = writer("anna")
FEED = ANNA.feed
BATCHES = [next_batch(ANNA, size=1000) for _ in range(6)]
THREE_BATCHES = FEED_COST + 3 * batch_cost(BATCHES[0])


def team_node(allowance_bytes: int) -> ReplicationHarness:
    return ReplicationHarness(1, roster=ROSTER, allowance_bytes=allowance_bytes)


def has_requested(node: ReplicationHarness) -> bool:
    return any(isinstance(frame, Want) for _, frame in node.drain_all())


@pytest.mark.promise("limits")
def test_author_is_paused_at_the_allowance_and_resumes_as_it_grows() -> None:
    node = team_node(allowance_bytes=THREE_BATCHES)

    node.receive_singly(1, *BATCHES)
    node.receive(1, Have((FeedRanges.of(FEED, span(1, 6)),)))
    node.receive_batches(1, next_batch(writer("bert")))

    assert node.core.inventory.entries == 3 + 1
    assert not has_requested(node)
    assert node.core.inventory.refusals() == [
        RefusedAuthor(FEED.author, RefusalReason.ALLOWANCE)
    ]

    node.handle(UptimeCounted(TEN_YEARS // 10))

    assert has_requested(node)
    node.receive_batches(1, *BATCHES[3:])
    assert node.core.log.contiguous_end(FEED) == 6
    assert node.core.inventory.refusals() == []


@pytest.mark.promise("limits")
def test_there_is_no_allowance_outside_a_team() -> None:
    node = ReplicationHarness(1, allowance_bytes=1)

    node.receive_singly(1, *BATCHES)

    assert node.core.log.contiguous_end(FEED) == 6
    assert node.core.inventory.refusals() == []


def test_sender_outside_a_team_has_no_allowance_to_use_up() -> None:
    config = ReplicationConfig(allowance_bytes=1000)

    core = Replication(
        LOCAL_KEY,
        config,
        Random(1),
        {},
        received={LOCAL_KEY: 2000},
        members=ManualMemberList(LOCAL_KEY).view,
    )

    assert core.inventory.own_allowance_used == 0


def test_own_usage_is_measured_against_the_allowance_of_a_node_without_uptime() -> None:
    """Otherwise, newcomers would pause a server before it has warned anyone."""
    config = ReplicationConfig(allowance_bytes=1000)
    core = Replication(
        LOCAL_KEY,
        config,
        Random(1),
        {},
        roster=ROSTER,
        received={LOCAL_KEY: 900},
        members=ManualMemberList(LOCAL_KEY).view,
    )

    core.handle(UptimeCounted(TEN_YEARS), now=0.0)

    assert core.inventory.own_allowance_used == 0.9


def test_batches_that_could_not_be_written_do_not_use_up_the_allowance() -> None:
    node = team_node(allowance_bytes=THREE_BATCHES)

    for _ in range(5):
        node.receive_batches(1, BATCHES[0])
        node.handle(BatchesNotPersisted((BATCHES[0],)))
    node.receive_batches(1, *BATCHES[:3])

    assert node.core.inventory.entries == 3


def test_flood_of_feeds_uses_up_only_its_own_authors_allowance() -> None:
    node = team_node(allowance_bytes=10 * FEED_COST)
    for epoch in range(30):
        node.receive_batches(1, next_batch(writer("bert", epoch)))

    node.receive_batches(1, *BATCHES)

    assert len(node.core.log.feeds_by(TEAM.device("bert"))) == 10
    assert node.core.log.contiguous_end(FEED) == 6


@pytest.mark.promise("limits")
def test_known_device_keeps_writing_after_invented_identities_fill_max_feeds() -> None:
    node = ReplicationHarness(1, max_feeds=5)
    node.receive_batches(1, BATCHES[0])
    for number in range(2, 12):
        node.receive_batches(1, next_batch(author(number)))

    node.receive_batches(1, *BATCHES[1:])

    assert node.core.inventory.entries == 6 + 4
    assert {reason for _, reason in node.core.inventory.refusals()} == {
        RefusalReason.MAX_FEEDS
    }


def test_gaps_count_toward_max_feeds_until_they_are_filled() -> None:
    node = ReplicationHarness(1, max_feeds=2)
    anna = writer("anna")
    batches = [next_batch(anna) for _ in range(7)]

    node.receive_batches(1, *batches[::2])

    assert node.core.inventory.entries == 3
    assert node.core.inventory.refusals() == [
        RefusedAuthor(FEED.author, RefusalReason.GAPS)
    ]

    node.receive_batches(1, batches[1], batches[3], batches[6])

    assert node.core.inventory.entries == 6
    assert node.core.inventory.refusals() == []


def test_new_node_accepts_ten_years_from_a_busy_person_who_began_a_feed_daily() -> None:
    """The person has two devices, and sends 1,000 messages every day."""
    days = 3650
    message_cost = batch_cost(next_batch(author(1), size=120))
    ids = [FeedId(FEED.author, epoch) for epoch in range(2 * days)]

    core = Replication(
        LOCAL_KEY,
        ReplicationConfig(),
        Random(1),
        feeds={feed_id: Feed(feed_id, floor=1) for feed_id in ids},
        roster=ROSTER,
        received={FEED.author: 1000 * days * message_cost},
        members=ManualMemberList(LOCAL_KEY).view,
    )

    assert core.state.inventory.has_room_for(FeedId(FEED.author, 2 * days))


def test_current_and_former_devices_of_a_person_share_one_allowance() -> None:
    team = TeamBuilder.of("anna", "bert")
    for name in ("old laptop", "phone"):
        team.link(name, to="bert")
    team.unlink("old laptop", by="bert")
    allowances = Allowances(100, received={team.device("old laptop"): 50})
    allowances.follow(team.roster)

    allowances.charge(team.device("phone"), 25)

    assert allowances.fraction_used(team.device("bert")) == 0.75
    assert allowances.fraction_used(team.device("anna")) == 0


def test_node_that_paused_a_flooder_still_fetches_what_the_removal_keeps() -> None:
    """The two nodes used up the allowance on different parts of the flood."""
    team = InlineTeam(
        TeamBuilder.of("anna", "bert", "evil"),
        replication_config=ReplicationConfig(allowance_bytes=2 * MIB),
    )
    for name in ("anna", "evil"):
        team.disconnect(name)
    evil = team.thief("evil")
    flood = [next_batch(evil, size=30_000) for _ in range(30)]
    team.inject("anna", *flood)
    team.inject("bert", *flood[15:])
    team.connect("anna", "bert")
    anna, bert = (team[name].peer.replication for name in ("anna", "bert"))
    assert bert.inventory.refusals()

    team.remove("evil")
    team.announce("anna", "bert")

    assert bert.log.contiguous_end(evil.feed) >= anna.log.contiguous_end(evil.feed)
    assert bert.inventory.refusals() == []


@pytest.mark.full
def test_usage_survives_a_restart_and_removing_the_flooder_ends_the_refusal() -> None:
    team = InlineTeam(
        TeamBuilder.of("anna", "bert", "evil"),
        replication_config=ReplicationConfig(allowance_bytes=2 * MIB),
    )
    anna = team["anna"]
    team.disconnect("evil")
    evil = team.thief("evil")
    flood = [next_batch(evil, size=30_000) for _ in range(30)]

    team.inject("anna", *flood)
    stored = anna.peer.replication.log.contiguous_end(evil.feed)
    anna.restart()
    team.connect("anna", "bert")
    team.inject("anna", *flood)
    team["bert"].say("during the flood")
    team.run()

    assert (
        0 < stored == anna.peer.replication.log.contiguous_end(evil.feed) < len(flood)
    )
    assert anna.peer.replication.inventory.refusals() == [
        RefusedAuthor(evil.feed.author, RefusalReason.ALLOWANCE)
    ]
    assert anna.texts() == ["during the flood"]

    team.remove("evil")
    team.announce("anna", "bert")
    team.run()

    assert anna.peer.replication.inventory.refusals() == []
