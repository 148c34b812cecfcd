"""When a feed has forked its lines get other ids, and what is about them follows."""

import pytest
from msgspec.structs import replace

from gossipchat.effects import Rename, RunsArrived
from gossipchat.errors import UsageError
from gossipchat.log.feed import branch_of
from gossipchat.log.run import Run
from gossipchat.replication.events import Load, Loaded
from gossipchat.store.repair import check_runs
from gossipchat.types import EntryId, FeedId, Reference
from tests.pure.replication.builders import Machine
from tests.store.builders import BOB, DUE, Kept, altered, pen, said

AUTHOR, TWIN = pen(), pen()
FEED, OLD = AUTHOR.feed, EntryId(*AUTHOR.feed, 2)
TRUNK, _ = (by.compose([said("both", hlc=1)]) for by in (AUTHOR, TWIN))
OURS = AUTHOR.compose([said("ours", hlc=2)])
THEIRS = TWIN.compose([said("theirs", hlc=3)])
MORE = AUTHOR.compose([said("more", hlc=4)])


def branch(run: Run) -> FeedId:
    return branch_of(run.signed, run.first, run.tip)


def fork(kept: Kept, run: Run, **changes: object) -> None:
    """Let *run*, and what follows it, be a branch."""
    wish = Rename(FEED, branch(run), run.first, run.prev, run.tip)
    kept.store.rename(replace(wish, **changes))
    kept.remember()  # until the writer has done it


def test_what_follows_a_fork_has_a_new_name_and_its_old_number(kept: Kept) -> None:
    kept.put(TRUNK, OURS)
    kept.persist(altered(MORE, due_ms=DUE))
    fork(kept, OURS)
    name = branch(OURS)
    assert kept.reveal(DUE).lines[0].id.feed == name
    lines = [(line.n, line.id.feed, line.fork) for line in kept.lines()]
    assert lines == [(1, FEED, False), (2, name, True), (4, name, True)]
    loaded = [(run, run.feed) for run in kept.reader.runs(name, 1, 9, 1 << 20)]
    assert loaded == [(OURS, name), (MORE, name)]
    found = kept.restart()
    (trunk,), (tail,) = found.feeds[FEED].segments, found.feeds[name].segments
    assert found.feeds[FEED].signed == found.feeds[name].signed == FEED
    assert (trunk.last, tail.first, tail.last, tail.prev) == (1, 2, 3, trunk.tip)


def test_an_old_id_finds_its_line_but_of_two_neither_is_guessed(kept: Kept) -> None:
    kept.put(OURS)
    fork(kept, OURS)
    assert kept.line(OLD).id.feed == branch(OURS)
    kept.put(THEIRS.named(branch(THEIRS)))
    with pytest.raises(UsageError, match="several lines by a fork"):
        kept.line(OLD)


def test_a_wish_about_another_branch_changes_nothing(kept: Kept) -> None:
    kept.put(TRUNK, OURS)
    fork(kept, OURS, tip=bytes(32))
    fork(kept, OURS, prev=b"p" * 32, tip=None)
    fork(kept, OURS, old=branch(THEIRS))
    assert {line.id.feed for line in kept.lines()} == {FEED}


def test_a_branch_may_turn_out_to_go_on_another(kept: Kept) -> None:
    kept.put(TRUNK, MORE)
    fork(kept, MORE)
    kept.put(OURS)
    fork(kept, MORE, old=branch(MORE), new=FEED, tip=None)
    assert [(line.id.feed, line.fork) for line in kept.lines()] == [(FEED, False)] * 3


@pytest.mark.parametrize("name", [FEED, branch(OURS), branch(THEIRS)])
@pytest.mark.parametrize("hlc", [2, 3])
def test_number_and_time_tell_what_was_meant(
    kept: Kept, name: FeedId, hlc: int
) -> None:
    """By any name of the family, before the fork is noticed and after."""
    target = Reference(EntryId(*name, 2), hlc)
    kept.put(TRUNK, OURS)
    kept.say(said("new", kind="edit", target=target), by=pen(epoch=8))
    fork(kept, OURS)
    kept.put(THEIRS.named(branch(THEIRS)))
    kept.say(said("+", kind="react", target=target), by=pen(BOB))
    (meant,) = [line for line in kept.lines() if line.edited or line.reactions]
    assert (meant.hlc, meant.edited, len(meant.reactions)) == (hlc, "new", 1)
    assert [line.target.id for line in kept.lines() if line.target] == [meant.id] * 2


@pytest.mark.parametrize("is_found", [True, False])
@pytest.mark.parametrize("came", [[OURS], [OURS, THEIRS], [THEIRS, OURS], [THEIRS]])
def test_a_fork_at_a_rotten_run_shows_each_line_once(
    kept: Kept, came: list[Run], is_found: bool
) -> None:
    """Nor does rot that the check has not found yet pass for a branch."""
    kept.put(TRUNK, OURS, MORE)
    rotten = OURS.encoded.replace(b"ours", b"hers").hex()
    found = kept.restart(f"UPDATE runs SET encoded = x'{rotten}' WHERE first = 2")
    machine = Machine(1, feeds=found.feeds.values())
    for checks in (is_found, True):
        for damaged in next(check_runs(kept.reader, 9)) if checks else ():
            machine.feed(damaged)
        for effect in (effects := machine.hear_runs(1, *came)):
            match effect:
                case Load(link, feed, first, last):
                    runs = tuple(kept.reader.runs(feed, first, last, 1))
                    effects += machine.feed(Loaded(link, feed, first, last, runs))
                case Rename():
                    kept.store.rename(effect)
                case RunsArrived(runs):
                    kept.put(*runs)
    assert kept.texts() == ["both", "ours", "more"] + ["theirs"] * (THEIRS in came)
    assert {line.fork for line in kept.lines()[1:]} == {THEIRS in came}
    assert machine.core.entries == 2 + len(came)
