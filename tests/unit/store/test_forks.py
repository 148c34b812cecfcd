"""When a feed has forked its lines get other ids, and what is about them follows."""

import pytest
from msgspec.structs import replace

from gossipchat.effects import BatchesArrived, Rename
from gossipchat.errors import UsageError
from gossipchat.log.batch import Batch
from gossipchat.log.feed import branch_of
from gossipchat.replication.events import Load, Loaded
from gossipchat.store.repair import verify_batches
from gossipchat.types import EntryId, FeedId, Reference
from tests.unit.replication.builders import ReplicationHarness
from tests.unit.store.builders import (
    BOB,
    DUE,
    BlockingStore,
    make_author,
    make_entry,
    persist_request_with,
)

AUTHOR, TWIN = make_author(), make_author()
FEED, OLD = AUTHOR.feed, EntryId(*AUTHOR.feed, 2)
TRUNK, _ = (by.compose([make_entry("both", hlc=1)]) for by in (AUTHOR, TWIN))
OURS = AUTHOR.compose([make_entry("ours", hlc=2)])
THEIRS = TWIN.compose([make_entry("theirs", hlc=3)])
MORE = AUTHOR.compose([make_entry("more", hlc=4)])


def branch(run: Batch) -> FeedId:
    return branch_of(run.signed, run.first, run.tip)


def fork(kept: BlockingStore, run: Batch, **changes: object) -> None:
    """Let *run*, and what follows it, be a branch."""
    wish = Rename(FEED, branch(run), run.first, run.prev, run.tip)
    kept.store.rename(replace(wish, **changes))
    kept.remember()  # until the writer has done it


def test_what_follows_a_fork_has_a_new_name_and_its_old_number(
    kept: BlockingStore,
) -> None:
    kept.put(TRUNK, OURS)
    kept.persist(persist_request_with(MORE, due_ms=DUE))
    fork(kept, OURS)
    name = branch(OURS)
    assert kept.reveal(DUE).messages[0].id.feed == name
    lines = [(line.n, line.id.feed, line.fork) for line in kept.messages()]
    assert lines == [(1, FEED, False), (2, name, True), (4, name, True)]
    loaded = [(run, run.feed) for run in kept.reader.batches(name, 1, 9, 1 << 20)]
    assert loaded == [(OURS, name), (MORE, name)]
    found = kept.restart()
    (trunk,), (tail,) = found.feeds[FEED].segments, found.feeds[name].segments
    assert found.feeds[FEED].signed == found.feeds[name].signed == FEED
    assert (trunk.last, tail.first, tail.last, tail.prev) == (1, 2, 3, trunk.tip)


def test_an_old_id_finds_its_line_but_of_two_neither_is_guessed(
    kept: BlockingStore,
) -> None:
    kept.put(OURS)
    fork(kept, OURS)
    assert kept.message(OLD).id.feed == branch(OURS)
    kept.put(THEIRS.with_feed(branch(THEIRS)))
    with pytest.raises(UsageError, match="ambiguous"):
        kept.message(OLD)


def test_a_wish_about_another_branch_changes_nothing(kept: BlockingStore) -> None:
    kept.put(TRUNK, OURS)
    fork(kept, OURS, tip=bytes(32))
    fork(kept, OURS, prev=b"p" * 32, tip=None)
    fork(kept, OURS, old=branch(THEIRS))
    assert {line.id.feed for line in kept.messages()} == {FEED}


def test_a_branch_may_turn_out_to_go_on_another(kept: BlockingStore) -> None:
    kept.put(TRUNK, MORE)
    fork(kept, MORE)
    kept.put(OURS)
    fork(kept, MORE, old=branch(MORE), new=FEED, tip=None)
    assert [(line.id.feed, line.fork) for line in kept.messages()] == [
        (FEED, False)
    ] * 3


@pytest.mark.parametrize("name", [FEED, branch(OURS), branch(THEIRS)])
@pytest.mark.parametrize("hlc", [2, 3])
def test_number_and_time_tell_what_was_meant(
    kept: BlockingStore, name: FeedId, hlc: int
) -> None:
    """By any name of the family, before the fork is noticed and after."""
    target = Reference(EntryId(*name, 2), hlc)
    kept.put(TRUNK, OURS)
    kept.write(make_entry("new", kind="edit", target=target), by=make_author(epoch=8))
    fork(kept, OURS)
    kept.put(THEIRS.with_feed(branch(THEIRS)))
    kept.write(make_entry("+", kind="react", target=target), by=make_author(BOB))
    (meant,) = [line for line in kept.messages() if line.edited or line.reactions]
    assert (meant.hlc, meant.edited, len(meant.reactions)) == (hlc, "new", 1)
    assert [line.target.id for line in kept.messages() if line.target] == [meant.id] * 2


@pytest.mark.parametrize("is_found", [True, False])
@pytest.mark.parametrize("came", [[OURS], [OURS, THEIRS], [THEIRS, OURS], [THEIRS]])
def test_a_fork_at_a_rotten_run_shows_each_line_once(
    kept: BlockingStore, came: list[Batch], is_found: bool
) -> None:
    """Nor does rot that the check has not found yet pass for a branch."""
    kept.put(TRUNK, OURS, MORE)
    rotten = OURS.encoded.replace(b"ours", b"hers").hex()
    found = kept.restart(f"UPDATE runs SET encoded = x'{rotten}' WHERE first = 2")
    machine = ReplicationHarness(1, feeds=found.feeds.values())
    for checks in (is_found, True):
        for damaged in next(verify_batches(kept.reader, 9)) if checks else ():
            machine.handle(damaged)
        for effect in (effects := machine.receive_batches(1, *came)):
            match effect:
                case Load(link, feed, first, last):
                    runs = tuple(kept.reader.batches(feed, first, last, 1))
                    effects += machine.handle(Loaded(link, feed, first, last, runs))
                case Rename():
                    kept.store.rename(effect)
                case BatchesArrived(runs):
                    kept.put(*runs)
    assert kept.texts() == ["both", "ours", "more"] + ["theirs"] * (THEIRS in came)
    assert {line.fork for line in kept.messages()[1:]} == {THEIRS in came}
    assert machine.core.entries == 2 + len(came)
