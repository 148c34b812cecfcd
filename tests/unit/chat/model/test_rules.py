"""Tests for merging the changes to the rules of rooms."""

from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.types import Reference
from gossipchat.chat.model import bodies
from gossipchat.chat.model.bodies import Replacing
from gossipchat.chat.model.conversation import LOBBY
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.rules import Rules, change_id
from gossipchat.chat.storage.messages.conversations import (
    read_topic,
    summarize_conversations,
)
from gossipchat.cluster.log.entry import MAX_ORDER_KEY
from testbed.simulator.disk import StoredRules
from tests.multinode.authority import Forger, Office
from tests.multinode.room_nodes import WALL, Node, play
from tests.unit.chat.protocol.builders import rejection_of


def state_on(node: Node) -> dict[str, object]:
    first, second = node.messages(bodies.MessageKind.SAY, LOBBY)
    (summary,) = summarize_conversations(node.reader, LOBBY)
    topic = read_topic(node.reader, LOBBY)
    assert topic is not None and topic.text == summary.topic
    return {
        "topic": topic.text,
        "is_hidden": first.hidden_by is not None,
        "is_pinned": second.pinned_by is not None,
        "is_member": node.chat.rules.is_member(LOBBY, node.person("boss")),
        **node.chat.rules.for_room(LOBBY)._asdict(),
    }


def forge_changes(vandal: Forger, body: Replacing, rng: Random) -> None:
    """Sign copies of a change with extreme keys, which name each other at random."""
    keys = [MAX_ORDER_KEY, *rng.choices([1, MAX_ORDER_KEY - 1, MAX_ORDER_KEY], k=4)]
    author = vandal.author
    ids = [
        change_id(author.feed.entry(seq), key, WALL)
        for seq, key in enumerate(keys, author.next_seq)
    ]
    for key in keys:
        vandal.sign(replace(body, replaces=rng.choice([None, *ids])), order_key=key)


@pytest.mark.full
@pytest.mark.promise("team-members")
@pytest.mark.parametrize("seed", range(4))
def test_later_change_wins_over_forged_order_keys_on_every_node(seed: int) -> None:
    """An admin's stolen laptop has changed every rule, and its removal keeps that."""
    rng = Random(seed)
    office = Office()
    boss = office["boss"]
    grant = office.team.roster.people[office.nodes.pop("ann").owner].grant
    said = boss.messages(bodies.MessageKind.SAY, LOBBY)
    first, second = (Reference(each.id, each.order_key) for each in said)
    vandal = Forger(office.team, "ann")
    vandalism: list[Replacing] = [
        bodies.Topic(text="graffiti"),
        bodies.Hide(target=first, authority=grant),
        bodies.Pin(target=second, is_pinned=True),
        bodies.Addition(person=boss.owner),
        bodies.Archive(is_archived=True),
        bodies.Restrict(is_restricted=True, authority=grant),
    ]
    for body in vandalism:
        forge_changes(vandal, body, rng)
    boss.receive(vandal.batches)
    office.team.remove("ann", tips=office.tips_of("ann"))
    office.announce()
    assert all(state_on(boss).values())

    office.play("boss restore; boss unrestrict; boss unhide one; boss topic reset")
    assert not rejection_of(boss, bodies.Pin(target=second, is_pinned=False))
    assert not rejection_of(boss, bodies.Join(is_member=False))
    office.play("sync; bob topic lunch; sync")
    newcomer = office.nodes["new"] = Node("new", team=office.team)
    batches = boss.batches()
    for batch in rng.sample(batches, len(batches)):
        newcomer.receive([batch])

    for node in office.everyone():
        state = state_on(node)
        assert state.pop("topic") == "lunch"
        assert not any(state.values()), state


@pytest.mark.full
def test_changes_on_both_sides_of_a_partition_merge_rule_by_rule() -> None:
    office = Office("ann topic left; ann restrict; bob topic right; bob archive")

    first, *others = map(state_on, office.everyone())

    assert first["is_restricted"] and first["is_archived"]
    assert all(state == first for state in others)


def test_unreadable_rules_are_not_mistaken_for_an_open_room() -> None:
    def fail() -> list[ChatMessage]:
        raise StorageError("the disk is failing")

    with pytest.raises(RefusedError, match="the disk is failing"):
        Rules(StoredRules(fail)).for_room(LOBBY)


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("ann restrict", "not in a team"),
        ("ann say hello; ann hide hello", "not in a team"),
        ("ann kick bob", "is public"),
        ("ann promote bob", "is public"),
        ("bob archive; sync; ann say hello", "#lobby is archived"),
    ],
)
def test_public_room_outside_a_team_can_be_archived_but_has_no_admins(
    script: str, reason: str
) -> None:
    with pytest.raises(RefusedError, match=reason):
        play(f"sync; {script}", Node("ann"), Node("bob"), room=LOBBY)
