"""Tests for the feed that retention never deletes."""

import pytest

from gossipchat.base.errors import RefusedError
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.protocol.core.events import RevokeRequest
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.revocations import find_revoked
from gossipchat.cluster.log.feed import is_permanent
from tests.multinode.private_rooms import family
from tests.multinode.room_nodes import Node, play, sync

LOBBY = PublicRoom(RoomName("#lobby"))


def revoke(node: Node, id: str) -> None:
    node.feed(RevokeRequest(request_id=object(), ids=(id,)))


def revoked_on(node: Node) -> set[str]:
    return find_revoked(node.database, "abcd")


def permanent_feeds(node: Node) -> int:
    return len({batch.signed for batch in node.batches() if is_permanent(batch)})


def snapshot_of(node: Node) -> Node:
    copy = Node(node.handle)
    node.database.backup(copy.database)
    copy.tables.row_ids.clear()
    copy.tables.counters.next_n = node.tables.counters.next_n
    copy.start()
    return copy


def test_requests_that_are_queued_together_do_not_make_messages_permanent() -> None:
    ann = Node("ann")
    ann.feed(
        ann.request("say", "one", LOBBY),
        ann.request("say", "two", LOBBY),
        RevokeRequest(request_id=object(), ids=("a",)),
        ann.request("restore", "", LOBBY),
        ann.request("say", "three", LOBBY),
    )
    assert ann.texts(LOBBY) == ["one", "two", "three"]

    ann.trim()

    reinstalled = Node("ann")
    reinstalled.receive(ann.batches())
    assert reinstalled.texts(LOBBY) == []
    assert revoked_on(reinstalled) == {"a"}
    assert reinstalled.messages(MessageKind.ARCHIVE, LOBBY)


def test_eviction_spares_the_feed() -> None:
    ann = Node("ann")
    bob = Node("bob")
    play("ann say spam; ann archive; sync", ann, bob, room=LOBBY)

    while bob.tables.retention.evict(10**9).deleted_bytes:
        pass

    assert bob.batches() == list(filter(is_permanent, ann.batches())) != []


def test_restarts_continue_the_feed_and_a_restore_begins_one_more() -> None:
    ann = Node("ann")
    for id in "ab":
        revoke(ann, id)
        ann.start()
    assert permanent_feeds(ann) == 1

    ann.start(continues_feed=False)
    for id in "cd":
        revoke(ann, id)
        ann.start()

    assert permanent_feeds(ann) == 2
    assert revoked_on(ann) == set("abcd")


@pytest.mark.full
def test_restored_founder_relearns_a_kick_and_a_demotion_after_retention() -> None:
    ann, bob, cat, *_ = family("ann promote bob; sync")
    restored = snapshot_of(ann)
    play("ann kick cat; ann demote bob; sync", ann, bob, cat)
    bob.trim()

    sync(restored, bob)
    play("ann say secret; sync", restored, bob, cat)

    admins = [each.person for each in restored.view().members if each.is_admin]
    assert admins == [ann.owner]
    assert restored.members() == "ann bob"
    assert cat.texts() == []


def test_failed_write_leaves_no_gap_in_the_feed() -> None:
    ann = Node("ann")
    ann.is_disk_full = True
    with pytest.raises(RefusedError, match="full"):
        ann.perform("restore", "", LOBBY)
    ann.is_disk_full = False

    revoke(ann, "a")

    assert [batch.first for batch in ann.batches() if is_permanent(batch)] == [1]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("forks", [False, True])
def test_snapshot_relearns_its_revocations_after_retention_and_can_write_more(
    forks: bool, restarts: bool
) -> None:
    ann = Node("ann")
    bob = Node("bob")
    revoke(ann, "a")
    restored = snapshot_of(ann)
    revoke(ann, "b")
    sync(ann, bob)
    bob.trim()

    if forks:
        revoke(restored, "c")
    sync(restored, bob)
    if restarts:
        restored.start()
    revoke(restored, "d")
    sync(restored, bob)

    expected = set("abcd" if forks else "abd")
    assert revoked_on(restored) == expected
    reinstalled = Node("ann")
    reinstalled.receive(bob.batches())
    assert revoked_on(reinstalled) == expected
