"""Tests for invitations and promotions that are requested without waiting."""

from collections.abc import Sequence
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.protocol.delivery import outgoing
from gossipchat.chat.protocol.private_rooms import known_room, room_actions
from gossipchat.chat.team.roster.changes import sign_grant
from gossipchat.chat.team.roster.statements import TeamRank
from tests.multinode.private_rooms import family
from tests.multinode.room_bursts import (
    BOTS,
    NICKS,
    Burst,
    new_nodes,
    random_bursts,
    requests_for,
    submit,
)
from tests.multinode.room_nodes import ROOM, Node, sync


def count_keys(node: Node) -> int:
    entries = (entry for batch in node.batches() for entry in batch.entries())
    return sum(entry.kind == EntryKind.ROOM_KEY for entry in entries)


def invitations_of_bots(node: Node, count: int) -> list[str]:
    handles = [f"bot{index}" for index in range(count)]
    for handle in handles:
        node.add_bot(handle)
    return [f"invite {handle}" for handle in handles]


def state_of(node: Node) -> object:
    """Describe who is in the room, and what each local person can read there."""
    summary = node.chat.private_rooms.by_name.get(ROOM.name)
    if summary is None:
        return None
    nick_of = node.chat.people.get
    roles = {nick_of(each.person).nick: each.is_admin for each in summary.members}
    messages = node.messages(MessageKind.SAY) + node.messages(MessageKind.KICK)
    readable = {
        nick_of(person).nick: [
            each.text for each in messages if each.order_key >= reader.history_start
        ]
        for person, reader in summary.readers.items()
    }
    return roles, readable


def outcome_of(bursts: Sequence[Burst], random: Random, *, at_once: bool) -> object:
    nodes = new_nodes()
    history: list[object] = []
    for nick, commands in bursts:
        start = len(nodes[nick].batches())
        history.append(submit(nodes[nick], commands, at_once=at_once))
        written = nodes[nick].batches()[start:]
        for node in nodes.values():
            node.receive(random.sample(written, len(written)))
        sync(*nodes.values())
        history.append([state_of(node) for node in nodes.values()])
    return history


@pytest.mark.full
@pytest.mark.parametrize("seed", range(2))
def test_changes_made_at_once_have_the_same_outcome_as_one_by_one(seed: int) -> None:
    """Refusals, roles and readable messages agree, in any order of arrival."""
    random = Random(seed)
    bursts = random_bursts(random)

    together = outcome_of(bursts, random, at_once=True)

    assert together == outcome_of(bursts, random, at_once=False)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(2))
def test_invitation_signed_with_part_of_the_roster_is_the_same_as_with_all(
    seed: int,
) -> None:
    nodes = new_nodes()
    compared = 0
    for nick, commands in random_bursts(Random(seed)):
        node = nodes[nick]
        submit(node, commands)
        sync(*nodes.values())
        roster = node.access.known(ROOM).roster
        for person in map(node.person, NICKS + BOTS):
            if not roster.outranks(node.owner, person) or person in roster.members:
                continue
            whole, part = (
                sign_grant(
                    each,
                    node.signing_key,
                    signer=node.owner,
                    person=person,
                    role=TeamRank.MEMBER,
                    keep=roster.roster.counting,
                )
                for each in (
                    roster.roster,
                    node.access.known(ROOM).roster_for_signing(node.owner, person),
                )
            )
            assert part.encoded == whole.encoded
            compared += 1
    assert compared


def test_many_invitations_need_only_two_keys_and_four_batches() -> None:
    ann, bob, *_ = family()
    commands = invitations_of_bots(ann, 40)
    keys_before = count_keys(ann)
    batches_before = len(ann.batches())

    assert not any(submit(ann, commands))

    # The first invitation does not wait for the others.
    assert count_keys(ann) == keys_before + 2
    assert len(ann.batches()) == batches_before + 4
    sync(ann, bob)
    assert len(bob.view().members) == 43
    assert len(bob.messages(MessageKind.INVITE)) == 42


def test_refused_invitations_do_not_hold_up_the_others() -> None:
    ann, *_ = family()
    first, *others = invitations_of_bots(ann, 3)
    keys_before = count_keys(ann)

    reasons = submit(ann, [first, others[0], "invite bob", others[1]])

    assert reasons == ["", "", "bob is already a member of &family", ""]
    assert count_keys(ann) == keys_before + 2


def test_invitations_made_at_once_stop_at_the_limit_on_members(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(room_actions, "MAX_MEMBERS", 6)
    ann, *_ = family()

    reasons = submit(ann, invitations_of_bots(ann, 5))

    assert reasons == ["", "", ""] + ["&family is full (6 members)"] * 2


def test_invitations_made_at_once_stop_at_the_limit_on_devices(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(known_room, "MAX_READERS", 4)
    ann, *_ = family()
    commands = [*invitations_of_bots(ann, 1), "invite dan", "invite eve"]

    assert submit(ann, commands) == ["", "", "&family is full (4 devices)"]


def test_invitation_and_its_snapshots_are_never_in_different_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(outgoing, "MAX_BATCH_ENTRIES", 8)
    ann, *_ = family()
    requests = requests_for(ann, invitations_of_bots(ann, 8))
    start = len(ann.batches())

    ann.feed(*(replace(each, room_topic="plans") for each in requests))

    kinds = [
        [entry.kind for entry in batch.entries()] for batch in ann.batches()[start:]
    ]
    counts = [
        (each.count(EntryKind.ROOM_CHANGE), each.count(EntryKind.ROOM_SNAPSHOT))
        for each in kinds
        if EntryKind.ROOM_SNAPSHOT in each
    ]
    assert counts == [(1, 2), (2, 4), (2, 4), (2, 4), (1, 2)]


def test_inviting_a_local_person_with_history_stops_the_next_such_invitation() -> None:
    """Bob's node then has a reader whose keys may be older than Bob's membership."""
    _, bob, *_ = family("ann promote bob; sync")
    bob.add_bot("helper")

    reasons = submit(bob, ["say hello", "invite helper history", "invite dan history"])

    assert reasons[:2] == ["", ""]
    assert reasons[2].startswith("you cannot share the history")
