"""Questions to the store: pages, rooms, runs, tokens."""

from itertools import permutations
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.chat.events import Line
from gossipchat.chat.messages import SPOKEN
from gossipchat.errors import StoreError, UsageError
from gossipchat.log.entry import Entry
from gossipchat.log.run import Run
from gossipchat.store.reader import MAX_REACTIONS
from gossipchat.store.store import Store
from gossipchat.types import EntryId, FeedId, RoomName
from tests.store.builders import (
    ANN,
    BOB,
    LOBBY,
    WALL,
    Kept,
    batch,
    opened,
    pen,
    said,
    stored,
)

Bound = EntryId | int | None

GARDEN = RoomName("#garden")
NOWHERE = RoomName("#nowhere")


def test_a_line_is_all_that_a_face_shows(kept: Kept) -> None:
    ann = pen(epoch=2**64 - 1)
    run = ann.compose([said("hi", room="#garden", nick="ännchen", kind="emote")])
    kept.put(run)
    (line,) = kept.ask(lambda reader: reader.lines(None, None, 5))
    assert line == Line(
        n=1,
        id=EntryId(ann.feed.author, 2**64 - 1, 1),
        room=GARDEN,
        nick="ännchen",
        kind="emote",
        text="hi",
        wall_ms=WALL,
        arrived_ms=WALL + 5,
        late=False,
        hlc=WALL << 16,
    )
    assert kept.ask(lambda reader: reader.line(line.id)) == line


def test_late_is_remembered(kept: Kept) -> None:
    made = batch(pen().compose([said()]))
    (only,) = made.runs
    late = replace(
        made, runs=(replace(only, lines=(replace(only.lines[0], late=True),)),)
    )
    kept.persist(late)
    (line,) = kept.ask(lambda reader: reader.lines(LOBBY, None, 5))
    assert line.late


def test_a_span_lies_between_two_lines_or_times(kept: Kept) -> None:
    """Both bounds are left out; the first or the last lines of it are wanted."""
    times = [WALL + 10 * number for number in range(6)]
    kept.put(pen().compose([said(str(at - WALL), wall_ms=at) for at in times]))
    lines = kept.ask(lambda reader: reader.lines(LOBBY, None, 9))

    def span(after: Bound, before: Bound, limit: int = 9, oldest: bool = True) -> str:
        found = kept.ask(
            lambda reader: reader.span(LOBBY, after, before, limit, oldest, ["say"])
        )
        return " ".join(line.text for line in found)

    assert span(lines[0].id, lines[4].id) == "10 20 30"
    assert span(times[0], times[4]) == "10 20 30"
    assert span(times[0], None, 2) == "10 20"
    assert span(None, lines[4].id, 2, oldest=False) == "20 30"


def talk(kept: Kept, seed: int) -> list[Line]:
    """Some hundred lines of several authors, epochs and rooms; many at one time."""
    chance = Random(seed)
    pens = [pen(key, epoch) for key in (ANN, BOB) for epoch in (3, 2**63, 2**64 - 1)]
    for _ in range(60):
        runs = []
        for author in chance.sample(pens, 2):
            runs.append(
                author.compose(
                    [
                        said(
                            str(chance.random()),
                            room=chance.choice(["#lobby", "#lobby", "#garden"]),
                            kind=chance.choice([*SPOKEN, "react"]),
                            hlc=chance.choice([2**63, chance.randrange(2**64)]),
                        )
                        for _ in range(chance.randint(1, 4))
                    ]
                )
            )
        kept.put(*runs)
    return kept.ask(lambda reader: reader.lines(None, 0, 10_000))


def arrivals(
    kept: Kept, room: RoomName | None, since: int | None, limit: int
) -> list[Line]:
    return kept.ask(lambda reader: reader.lines(room, since, limit))


def history(kept: Kept, before: EntryId | None, all_kinds: bool) -> list[Line]:
    """A page of at most seven."""
    return kept.ask(lambda reader: reader.history(LOBBY, before, 7, all_kinds))


def history_after(kept: Kept, after: EntryId, all_kinds: bool) -> list[Line]:
    """The same in the other direction."""
    return kept.ask(
        lambda reader: reader.history(LOBBY, None, 7, all_kinds, after=after)
    )


def runs_of(kept: Kept, feed: FeedId) -> list[Run]:
    return kept.ask(lambda reader: reader.runs(feed, 1, 10**6, 10**9))


@pytest.mark.parametrize("seed", range(3))
def test_pages_by_arrival_are_slices_of_all(kept: Kept, seed: int) -> None:
    """``n > since``, the first ones; without since the last ones; ascending."""
    everything = talk(kept, seed)
    assert [line.n for line in everything] == [*range(1, len(everything) + 1)]
    for room in (None, LOBBY, GARDEN, NOWHERE):
        lines = [line for line in everything if room in (None, line.room)]
        for since, limit in [(0, 7), (50, 20), (10**9, 3), (30, 0), (3, -1)]:
            wanted = [line for line in lines if line.n > since][: max(limit, 0)]
            assert arrivals(kept, room, since, limit) == wanted
        for limit in (1, 9, 10_000):
            assert arrivals(kept, room, None, limit) == lines[-limit:]


@pytest.mark.parametrize("seed", range(3))
def test_pages_of_history_are_slices_of_the_one_order(kept: Kept, seed: int) -> None:
    """
    (hlc, author, epoch, seq), as unsigned numbers and bytes; each page ends where
    the next begins, however many entries have one time.
    """
    lines = [line for line in talk(kept, seed) if line.room == LOBBY]
    hlcs = {
        EntryId(*feed, seq): Entry.decode(content).hlc
        for feed in {line.id.feed for line in lines}
        for run in runs_of(kept, feed)
        for seq, content in enumerate(run.contents, run.first)
    }
    lines.sort(key=lambda line: (hlcs[line.id], line.id))
    for all_kinds in (True, False):
        wanted = [line for line in lines if all_kinds or line.kind in SPOKEN]
        pages: list[Line] = []
        before = None
        while page := history(kept, before, all_kinds):
            assert len(page) == min(7, len(wanted) - len(pages))
            pages = page + pages
            before = page[0].id
        assert pages == wanted
        forward = wanted[:1]
        while page := history_after(kept, forward[-1].id, all_kinds):
            forward += page
        assert forward == wanted


def test_history_before_something_that_is_not_here_is_a_mistake(kept: Kept) -> None:
    kept.put(pen().compose([said()]))
    unknown = EntryId(pen().feed.author, 7, 2)
    with pytest.raises(UsageError, match="not here"):
        kept.ask(lambda reader: reader.history(LOBBY, unknown, 5, True))
    assert kept.ask(lambda reader: reader.line(unknown)) is None
    assert kept.ask(lambda reader: reader.history(NOWHERE, None, 5, True)) == []


def test_what_stands_in_no_room_is_nobody_s_talk(kept: Kept) -> None:
    """``open``, or a kind of a newer program: kept, but no line of any room."""
    ann = pen()
    kept.put(ann.compose([Entry(1, 1, (), "open", b"\x80"), said("hi")]))
    lines = kept.ask(lambda reader: reader.lines(None, None, 5))
    assert [line.text for line in lines] == ["hi"]
    opening = kept.ask(lambda reader: reader.line(EntryId(*ann.feed, 1)))
    assert opening is not None
    assert (opening.room, opening.kind) == (None, "open")


def test_a_room_knows_its_speakers_topic_and_last_word(kept: Kept) -> None:
    """The topic, perhaps none any more, and the last word; in the one order."""
    ann, bob = pen(ANN), pen(BOB)
    kept.put(
        ann.compose(
            [
                said("new", kind="topic", wall_ms=WALL + 9, nick="ann"),
                said("reaction", kind="react", wall_ms=WALL + 20, nick="ghost"),
            ]
        )
    )
    kept.put(
        bob.compose(
            [
                said("old", kind="topic", wall_ms=WALL, nick="bob"),
                said("once", room="#garden", kind="topic", wall_ms=WALL, nick="bob"),
                said("", room="#garden", kind="topic", wall_ms=WALL + 1, nick="bob"),
                said("hi", room="#garden", wall_ms=WALL + 3, nick="bob"),
                said("hi again", room="#garden", wall_ms=WALL + 4, nick="bob"),
                said("?", room="#attic", kind="react", wall_ms=WALL + 3),
            ]
        )
    )
    rooms = kept.ask(lambda reader: reader.rooms())
    assert [(room.name, room.users, room.topic, room.last_ms) for room in rooms] == [
        ("#attic", 0, "", None),
        ("#garden", 1, "", WALL + 4),
        ("#lobby", 2, "new", WALL + 9),
    ]


def test_runs_are_given_as_they_came(kept: Kept) -> None:
    """Those that overlap what is asked, ascending, as many as fit, at least one."""
    ann = pen()
    runs = [ann.compose([said()] * length) for length in (3, 1, 256, 2)]
    kept.put(*reversed(runs))

    def ask(first: int, last: int, most: int = 10**9) -> list[int]:
        found = kept.ask(lambda r: r.runs(ann.feed, first, last, most))
        assert [run for run in runs if run in found] == found
        return [run.first for run in found]

    assert ask(1, 10**9) == [1, 4, 5, 261]
    assert ask(3, 4) == [1, 4]
    assert ask(260, 260) == [5]
    assert ask(261, 2**63 - 1) == [261]
    assert ask(263, 300) == []
    assert ask(1, 300, 1) == [1]
    assert ask(1, 300, len(runs[0].encoded) + len(runs[1].encoded)) == [1, 4]
    assert kept.ask(lambda r: r.runs(FeedId(ann.feed.author, 8), 1, 9, 9)) == []


def test_a_token_finds_what_was_first_said_with_it(kept: Kept) -> None:
    """In any epoch of ours; somebody else's token is nothing to us."""
    ann, ann_again, bob = pen(ANN, 1), pen(ANN, 2), pen(BOB)
    kept.put(bob.compose([said(token="t1")]))
    kept.put(ann.compose([said(), said(token="t1"), said(token="t2")]), own=True)
    kept.put(ann_again.compose([said(token="t1")]), own=True)

    def ask(token: str) -> EntryId | None:
        return kept.ask(lambda reader: reader.token(ann.feed.author, token))

    assert ask("t1") == EntryId(*ann.feed, 2)
    assert ask("t2") == EntryId(*ann.feed, 3)
    assert ask("t3") is None
    assert kept.ask(lambda reader: reader.token(bob.feed.author, "t1")) is None


def test_the_reader_sees_what_was_acknowledged(kept: Kept) -> None:
    ann = pen()
    for number in range(1, 20):
        kept.put(ann.compose([said()]))
        assert kept.entries() == number


def test_size_counts_the_log_too(kept: Kept) -> None:
    before = kept.ask(lambda reader: reader.bytes_on_disk())
    kept.put(pen().compose([said("x" * 8000)] * 16))
    assert kept.ask(lambda reader: reader.bytes_on_disk()) > before + 16 * 8000


def test_a_question_that_fails_is_answered(kept: Kept) -> None:
    """A mistake of ours must not leave a face waiting."""
    with pytest.raises(StoreError, match="division"):
        kept.ask(lambda reader: 1 // 0)
    assert kept.entries() == 0


def test_the_reader_cannot_write(tmp_path: Path) -> None:
    store = Store(tmp_path / "chat.db")
    opening = store.open()
    with pytest.raises(StoreError):
        Kept(store, opening).ask(lambda r: r.database.execute("DELETE FROM entries"))
    store.close()


def test_rows_follow_the_run(kept: Kept) -> None:
    """The builder makes what chat makes, or these tests would prove little."""
    run = pen().compose([said("hi", token="t")])
    (row,) = stored(run).lines
    assert (row.id.seq, row.room, row.text, row.token) == (1, LOBBY, "hi", "t")


# --- Lines as they are now, whatever came in whatever order.


ANNS = EntryId(pen(ANN).feed.author, 7, 1)


def about(kind: str, text: str, later: int, nick: str = "ann") -> Entry:
    return said(text, kind=kind, nick=nick, hlc=(WALL + later) << 16, target=ANNS)


def line(kept: Kept) -> Line:
    found = kept.line(ANNS)
    assert found is not None
    return found


def test_the_last_edit_in_the_one_order_counts_however_they_come(
    tmp_path: Path,
) -> None:
    """Even if they come before the line."""
    ann = pen(ANN)
    runs = [
        ann.compose([said("one")]),
        ann.compose([about("edit", "three", 9)]),
        ann.compose([about("edit", "two", 5)]),
    ]
    for number, order in enumerate(permutations(runs)):
        with opened(tmp_path / f"{number}.db") as kept:
            for run in order:
                kept.put(run)
            found = line(kept)
            assert (found.text, found.edited) == ("one", "three")


def test_nobody_else_edits_or_takes_back_a_line(kept: Kept) -> None:
    """Another nick of the node and another node are somebody else."""
    ann, bob = pen(ANN), pen(BOB)
    kept.put(ann.compose([said("mine")]))
    kept.put(ann.compose([about("edit", "zoe's", 1, "zoe")]))
    kept.put(bob.compose([about("edit", "bob's", 1), about("redact", "", 2)]))
    found = line(kept)
    assert (found.text, found.edited, found.redacted) == ("mine", None, False)


def test_what_was_taken_back_shows_no_text_and_stays_so(kept: Kept) -> None:
    """In tail and history alike; a later edit does not bring it back."""
    ann = pen(ANN)
    kept.put(ann.compose([said("oops"), about("redact", "", 1), about("edit", "x", 2)]))
    (tailed, *_) = kept.ask(lambda reader: reader.lines(LOBBY, 0, 10))
    (read,) = kept.ask(lambda reader: reader.history(LOBBY, None, 10, False))
    assert tailed == read
    assert (read.text, read.edited, read.redacted) == ("", None, True)


def test_an_edit_hides_its_text_once_it_counts_no_more(kept: Kept) -> None:
    """Else what was taken back, or corrected again, could still be read in it."""
    ann = pen(ANN)
    edits = [about("edit", "the code is 2222", 1), about("edit", "no code", 2)]
    kept.put(ann.compose([said("the code is 1111"), *edits]))

    def edited() -> list[tuple[str, str | None, bool]]:
        pages = (
            kept.ask(lambda reader: reader.lines(LOBBY, 1, 2)),
            kept.ask(lambda reader: reader.history(LOBBY, None, 9, True))[1:3],
        )
        assert pages[0] == pages[1]
        return [(one.text, one.edited, one.redacted) for one in pages[0]]

    assert edited() == [
        ("the code is 2222", "no code", False),
        ("no code", None, False),
    ]
    kept.put(ann.compose([about("redact", "", 3)]))
    assert edited() == [("", None, True)] * 2
    # what is said in another's name about a line does not bring it back either
    kept.put(pen(BOB).compose([about("edit", "it was 1111", 4, "bob")]))
    (brought,) = kept.ask(lambda reader: reader.lines(LOBBY, 4, 2))
    assert (brought.text, brought.redacted) == ("", True)


def test_reactions_are_counted_by_nick_and_can_be_taken_back(kept: Kept) -> None:
    """The same one twice is one."""
    ann, bob = pen(ANN), pen(BOB)
    kept.put(ann.compose([said("hello"), about("react", "+", 1)]))
    kept.put(
        bob.compose([about("react", "+", 2, "bob"), about("react", "+", 3, "bob")])
    )
    assert line(kept).reactions == (("+", ("ann", "bob")),)
    own = EntryId(*ann.feed, 2)
    undo = said("", kind="redact", hlc=(WALL + 9) << 16, target=own)
    kept.put(ann.compose([undo]))
    assert line(kept).reactions == (("+", ("bob",)),)


def test_a_reference_from_another_room_does_nothing(kept: Kept) -> None:
    """A line stands in one room."""
    ann = pen(ANN)
    elsewhere = said("x", kind="edit", room="#ops", target=ANNS)
    kept.put(ann.compose([said("hello"), elsewhere]))
    assert line(kept).edited is None


def test_of_what_thousands_do_to_a_line_a_part_is_looked_at(kept: Kept) -> None:
    """Or one hostile member could make each page that shows it cost seconds."""
    ann, bob = pen(ANN), pen(BOB)
    kept.put(ann.compose([said("mine")]))
    for start in range(0, MAX_REACTIONS + 200, 200):
        numbers = range(start, start + 200)
        emoji = [f"{n if n > MAX_REACTIONS else n % 7}" for n in numbers]
        kept.put(bob.compose([about("react", one, 1, "bob") for one in emoji]))
        kept.put(ann.compose([about("edit", f"{n}", n) for n in numbers]))
    found = line(kept)
    assert len(found.reactions) == 7, "those that came later are not looked at"
    assert found.edited == f"{numbers[-1]}"


def test_what_is_unread_is_counted_by_room_and_own_lines_are_not(kept: Kept) -> None:
    """Of those behind the mark, up to a bound; reactions are none."""
    ann, bob = pen(ANN), pen(BOB)
    rooms = ["#lobby", "#garden", "#lobby", "#lobby"]
    kept.put(bob.compose([said(room=room, nick="bob") for room in rooms]))
    kept.put(bob.compose([said("+1", nick="bob", kind="react")]))
    kept.put(ann.compose([said(), said(nick="cron")]))
    own = (ann.feed.author, "ann")

    def unread(most: int) -> list[tuple[str, int, int]]:
        return kept.ask(lambda reader: reader.unread({"#lobby": 1}, own, most))

    assert unread(100) == [("#garden", 1, 2), ("#lobby", 3, 7)]
    assert unread(2) == [("#garden", 1, 2), ("#lobby", 2, 7)]
