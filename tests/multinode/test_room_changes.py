"""Tests for adding a change to a private room that is already loaded."""

from collections.abc import Callable
from functools import partial
from random import Random
from unittest.mock import patch

import pytest

from gossipchat.chat.protocol.core.room_roster import evaluate_room
from gossipchat.chat.protocol.private_rooms import known_room, room_loader
from gossipchat.chat.protocol.private_rooms.known_room import KnownRoom
from gossipchat.chat.storage.private_rooms.room_records import RoomRecords
from testbed.team_builder import TeamBuilder
from tests.multinode.room_bursts import new_nodes, random_bursts, submit
from tests.multinode.room_nodes import ROOM, Node, play, sync


def results_of(room: KnownRoom) -> dict[str, object]:
    """Return everything about a room that decides who may read and write what."""
    roster = room.roster
    summary = room.summarize(ROOM.name)
    return {
        "statements": list(room.statements),
        "people": roster.roster.people,
        "in force": roster.roster.in_force,
        "counting": roster.roster.counting,
        "void": roster.roster.void,
        "members": roster.members,
        "audience": roster.audience,
        "seen": room.seen,
        "senders": room.senders,
        "snapshots": room.snapshots,
        "readers": {
            person: (grant, roster.may_read(person), roster.history_start(person))
            for person, grant in roster.local_grants.items()
        },
        "shown": summary and (summary.members, summary.readers),
    }


def loaded_anew(node: Node, id: bytes) -> KnownRoom:
    """Load a room from disk, and leave the node's own copy in its cache."""
    rooms = node.chat.private_rooms
    cached = rooms.get(id)
    rooms.cache.pop(id)
    fresh = rooms.get(id)
    rooms.cache.put(id, cached, cached.size)
    return fresh


@pytest.mark.full
@pytest.mark.parametrize("seed", range(2))
def test_room_that_follows_changes_in_any_order_equals_one_loaded_anew(
    seed: int,
) -> None:
    """Nodes also act on outdated rosters here, so that their changes conflict."""
    random = Random(seed)
    nodes = new_nodes()
    id = nodes["ann"].view().id
    undelivered = []
    for nick, commands in random_bursts(random):
        start = len(nodes[nick].batches())
        submit(nodes[nick], commands, at_once=False)
        undelivered += nodes[nick].batches()[start:]
        for node in nodes.values():
            node.receive(random.sample(undelivered, len(undelivered) * 3 // 4))
            followed = node.chat.private_rooms.cache.get(id)
            if followed is not None:
                assert results_of(followed) == results_of(loaded_anew(node, id))


def count_work(work: Callable[[], object]) -> tuple[int, int]:
    """Return the number of queries for records, and that of evaluated statements."""
    with (
        patch.object(
            RoomRecords, "records", autospec=True, side_effect=RoomRecords.records
        ) as records,
        patch.object(room_loader, "evaluate_room", wraps=evaluate_room) as loading,
        patch.object(known_room, "evaluate_room", wraps=evaluate_room) as signing,
    ):
        work()
    calls = loading.call_args_list + signing.call_args_list
    return records.call_count, sum(len(call.args[1]) for call in calls)


@pytest.mark.parametrize("is_team", [False, True])
def test_change_to_one_person_takes_no_more_work_in_a_larger_room(
    is_team: bool,
) -> None:
    """The work is that of the member who acts and of one who receives the change."""
    others = [f"other{index}" for index in range(10)]
    nicks = ["ann", "bob", "cat", "dan", *others]
    team = TeamBuilder.of("boss", *nicks) if is_team else None
    nodes = {nick: Node(nick, team=team) for nick in nicks}
    ann = nodes["ann"]
    bob = nodes["bob"]
    for node in nodes.values():
        ann.receive(node.batches())
    play("ann found; ann invite bob; sync; bob join; sync", ann, bob)

    def work_for(nick: str) -> list[tuple[int, int]]:
        costs = []
        for action in ("invite", "promote", "demote", "kick", "invite"):
            costs.append(count_work(partial(ann.perform, action, nick)))
            costs.append(count_work(partial(sync, ann, bob)))
        nodes[nick].receive(ann.batches())
        costs.append(count_work(partial(nodes[nick].perform, "leave")))
        costs.append(count_work(partial(bob.receive, nodes[nick].batches())))
        return costs

    in_small_room = work_for("cat")
    for nick in others:
        ann.perform("invite", nick)
    sync(ann, bob)

    assert work_for("dan") == in_small_room
