"""Questions to the store: pages, rooms, runs, tokens, amendments, words."""

from functools import partial
from itertools import permutations
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from gossipchat.chat.events import ChatMessage
from gossipchat.chat.messages import TEXT_KINDS
from gossipchat.effects import Gap
from gossipchat.errors import StoreError, UsageError
from gossipchat.log.entry import Entry
from gossipchat.store.reader import MAX_REACTIONS
from gossipchat.store.search import INDEX_STEP
from gossipchat.types import EntryId, Reference, RoomName
from tests.unit.store.builders import (
    ANN,
    BOB,
    LOBBY,
    WALL,
    BlockingStore,
    make_author,
    make_entry,
    persist_request_with,
)

Bound = EntryId | int | None

GARDEN = RoomName("#garden")
ANNS = EntryId(*make_author().feed, 1)


def test_a_line_is_all_that_a_face_shows(kept: BlockingStore) -> None:
    entry = make_entry(
        "hi", room=GARDEN, nick="änn", kind="emote", token="t", target=ANNS
    )
    run = make_author(epoch=2**64 - 1).compose([entry])
    marks: dict[str, Any] = {"gap": True, "peer": ANNS.author, "to": "b", "tags": "+c"}
    kept.persist(persist_request_with(run, late=True, **marks))
    id = EntryId(*run.feed, 1)
    line = ChatMessage(
        1, id, GARDEN, "änn", "emote", "hi", WALL, WALL + 5, True, **marks
    )
    line = replace(line, hlc=WALL << 16, target=Reference(ANNS))
    assert kept.messages() == [kept.message(id)] == [line]


def test_a_span_lies_between_two_lines_or_times(kept: BlockingStore) -> None:
    """Both bounds are left out; the first or the last lines of it are wanted."""
    times = [WALL + 10 * number for number in range(6)]
    kept.put(
        make_author().compose([make_entry(str(at - WALL), wall_ms=at) for at in times])
    )
    lines = kept.reader.messages(LOBBY, None, 9)

    def span(after: Bound, before: Bound, limit: int = 9, oldest: bool = True) -> str:
        found = kept.reader.history(LOBBY, after, before, limit, oldest, ["say"])
        return " ".join(line.text for line in found)

    assert span(lines[0].id, lines[4].id) == "10 20 30"
    assert span(times[0], times[4]) == "10 20 30"
    assert span(times[0], None, 2) == "10 20"
    assert span(None, lines[4].id, 2, oldest=False) == "20 30"


@pytest.fixture(params=range(3))
def talk(kept: BlockingStore, request: pytest.FixtureRequest) -> list[ChatMessage]:
    """Some hundred lines of several authors, epochs and rooms; many at one time."""
    pick = Random(request.param).choice
    pens = [
        make_author(key, epoch) for key in (ANN, BOB) for epoch in (3, 2**63, 2**64 - 1)
    ]
    for _ in range(120):
        room, kind = pick([LOBBY, LOBBY, GARDEN]), pick([*TEXT_KINDS, "react"])
        times = [pick([2**63, pick(range(2**60)) << 4]) for _ in range(pick([1, 4]))]
        kept.write(
            *(make_entry(f"{t}", room=room, kind=kind, hlc=t) for t in times),
            by=pick(pens),
        )
    return kept.messages()


def test_pages_by_arrival_are_slices_of_all(
    kept: BlockingStore, talk: list[ChatMessage]
) -> None:
    """``n > since``, the first ones; without since the last ones; ascending."""
    assert [line.n for line in talk] == [*range(1, len(talk) + 1)]
    for room in (None, LOBBY, GARDEN, RoomName("#nowhere")):
        lines = [line for line in talk if room in (None, line.room)]
        for since, limit in [(0, 7), (50, 20), (10**9, 3), (30, 0), (3, -1)]:
            wanted = [line for line in lines if line.n > since][: max(limit, 0)]
            assert kept.reader.messages(room, since, limit) == wanted
        for limit in (1, 9, 10_000):
            assert kept.reader.messages(room, None, limit) == lines[-limit:]


def test_pages_of_history_are_slices_of_the_order(
    kept: BlockingStore, talk: list[ChatMessage]
) -> None:
    """Each ends where the next begins, however many entries have one time."""
    lines = [line for line in talk if line.room == LOBBY]
    lines.sort(key=lambda line: (int(line.text), line.id))
    for kinds in (None, TEXT_KINDS):
        wanted = [line for line in lines if not kinds or line.kind in kinds]
        page = partial(
            kept.reader.history, LOBBY, limit=7, from_oldest=False, kinds=kinds
        )
        assert page(None, None) == wanted[-7:]
        for at, line in enumerate(wanted):
            assert page(None, line.id) == wanted[:at][-7:]
            assert page(line.id, None, from_oldest=True) == wanted[at + 1 :][:7]


def test_a_page_lacks_the_holes_that_reach_into_its_time(kept: BlockingStore) -> None:
    runs = [kept.ann.compose([make_entry(hlc=seq)]) for seq in range(1, 8)]
    kept.put(runs[0], *runs[2:5], runs[6])
    holes = [Gap(ANNS.feed, *ends) for ends in ((2, 2), (6, 6), (8, 2**63 - 1))]
    lines, lacks = kept.messages(), kept.reader.gaps_in
    assert lacks(lines[-2:], None, 2, holes) == holes[1:]
    assert lacks(lines[:2], lines[2].id, 9, holes) == holes[:1]
    assert lacks(lines[3:4], None, 1, holes, after=lines[2].id) == holes[1:2]


def test_a_question_that_fails_is_answered(kept: BlockingStore) -> None:
    with pytest.raises(UsageError, match="not found"):
        kept.read(lambda reader: reader.history(LOBBY, None, ANNS, 5, False, None))
    with pytest.raises(StoreError, match="division"):
        kept.read(lambda reader: 1 // 0)
    with pytest.raises(StoreError, match="is not writable"):
        kept.value("DELETE FROM entries")


def test_what_stands_in_no_room_is_kept_but_nobody_s_talk(kept: BlockingStore) -> None:
    kept.write(Entry(1, 1, (), "open", b"\x80"), "hi")
    assert (kept.texts(), kept.message(ANNS).kind) == (["hi"], "open")


def test_a_room_knows_its_topic_and_last_word(kept: BlockingStore) -> None:
    for room, nick, kind, text, wall_ms in [
        ("#lobby", "ann", "topic", "new", 9),
        ("#lobby", "ghost", "react", "+", 20),
        ("#lobby", "bob", "topic", "old", 1),
        ("#garden", "bob", "topic", "once", 1),
        ("#garden", "bob", "topic", "", 2),
        ("#garden", "bob", "say", "hi", 4),
        ("#attic", "ann", "react", "?", 3),
    ]:
        kept.write(make_entry(text, room=room, nick=nick, kind=kind, wall_ms=wall_ms))
    rooms = [("#attic", "", None), (GARDEN, "", 4), (LOBBY, "new", 9)]
    assert kept.reader.rooms() == rooms


def test_a_run_is_found_by_the_last_of_256_entries(kept: BlockingStore) -> None:
    _, run, _ = (kept.write(*["hi"] * length) for length in (4, 256, 2))
    assert kept.reader.batches(run.feed, 260, 260, 10**9) == [run]


def test_a_token_finds_what_was_first_said_with_it(kept: BlockingStore) -> None:
    """In any epoch of ours, even if others brought it back; theirs is nothing to us."""
    kept.restart(own=ANNS.author)
    bobs = kept.write(make_entry(token="t1"), by=make_author(BOB))
    kept.write(make_entry(token="t1"))
    run = kept.write(
        make_entry(token="t1"), make_entry(token="t2"), by=make_author(ANN, 2), own=True
    )
    found = [
        kept.reader.find_by_token(ANNS.author, token) for token in ("t1", "t2", "t3")
    ]
    assert found == [ANNS, EntryId(*run.feed, 2), None]
    assert kept.reader.find_by_token(bobs.feed.author, "t1") is None


def test_size_counts_the_log_too(kept: BlockingStore) -> None:
    before = kept.reader.bytes_on_disk()
    kept.put(make_author().compose([make_entry("x" * 8000)] * 16))
    assert kept.reader.bytes_on_disk() > before + 16 * 8000


def test_what_is_unread_is_counted_by_room_and_own_lines_are_not(
    kept: BlockingStore,
) -> None:
    """Of those behind the mark, up to a bound; reactions are none."""
    ann, bob = make_author(ANN), make_author(BOB)
    rooms = ["#lobby", "#garden", "#lobby", "#lobby"]
    kept.put(bob.compose([make_entry(room=room, nick="bob") for room in rooms]))
    kept.write(make_entry("+1", nick="bob", kind="react"), by=bob)
    kept.put(ann.compose([make_entry(), make_entry(nick="cron")]))
    own = (ann.feed.author, "ann")

    def unread(most: int) -> list[tuple[str, int, int]]:
        return kept.reader.unread_counts({"#lobby": 1}, own, most)

    assert unread(100) == [("#garden", 1, 2), ("#lobby", 3, 7)]
    assert unread(2) == [("#garden", 1, 2), ("#lobby", 2, 7)]


# --- Lines as they are now, whatever came in whatever order.


def about(kind: str, text: str, later: int, nick: str = "ann") -> Entry:
    return make_entry(text, kind=kind, nick=nick, hlc=(WALL + later) << 16, target=ANNS)


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_the_last_edit_counts_however_they_come(
    kept: BlockingStore, order: list[int]
) -> None:
    entries = make_entry("one"), about("edit", "three", 9), about("edit", "two", 5)
    runs = [kept.ann.compose([entry]) for entry in entries]
    kept.put(*(runs[at] for at in order))
    assert (kept.message(ANNS).text, kept.message(ANNS).edited) == ("one", "three")


def test_no_other_nick_node_or_room_edits_or_takes_back_a_line(
    kept: BlockingStore,
) -> None:
    kept.write("mine")
    before = kept.message(ANNS)
    kept.write(
        about("edit", "x", 1, "zoe"), make_entry(kind="edit", room="#ops", target=ANNS)
    )
    kept.write(about("edit", "bob's", 1), about("redact", "", 2), by=make_author(BOB))
    assert kept.message(ANNS) == before


def test_no_third_node_has_a_say_in_a_private_conversation(kept: BlockingStore) -> None:
    """Anybody can take the nick that it is called by."""
    kept.persist(
        persist_request_with(
            kept.ann.compose([make_entry()]), room="@ann", peer=ANNS.author
        )
    )
    for by, emoji in ((kept.ann, "yes"), (make_author(BOB), "no")):
        run = by.compose([about("react", emoji, 1)])
        kept.persist(persist_request_with(run, room="@ann", peer=by.feed.author))
    assert kept.message(ANNS).reactions == (("yes", ("ann",)),)


@pytest.mark.parametrize("end", ["redact", "hide"])
def test_what_was_corrected_or_taken_back_is_read_nowhere(
    kept: BlockingStore, end: str
) -> None:
    """Not in its edits either, with or without the line on their page; it stays so."""

    def shown() -> list[tuple[str, str | None, bool]]:
        lines = kept.reader.history(LOBBY, None, None, 9, False, None)
        assert lines[1:] == kept.reader.messages(LOBBY, 1, 9)
        return [(x.text, x.edited, x.redacted) for x in lines if x.kind != end]

    kept.write("11", about("edit", "22", 1), about("edit", "no", 2))
    assert shown() == [("11", "no", False), ("22", "no", False), ("no", None, False)]
    kept.write(about(end, "", 3), about("edit", "33", 4))
    kept.write(about("edit", "it was 11", 5, "bob"), by=make_author(BOB))
    assert shown() == [("", None, True)] * 5


def test_reactions_are_counted_by_nick_and_can_be_taken_back(
    kept: BlockingStore,
) -> None:
    kept.write("hello", about("react", "+", 1))
    kept.write(
        about("react", "+", 2, "bob"),
        about("react", "+", 3, "bob"),
        by=make_author(BOB),
    )
    assert kept.message(ANNS).reactions == (("+", ("ann", "bob")),)
    kept.write(make_entry("", kind="redact", target=ANNS._replace(seq=2)))
    assert kept.message(ANNS).reactions == (("+", ("bob",)),)


def test_of_what_thousands_do_to_a_line_a_part_is_looked_at(
    kept: BlockingStore,
) -> None:
    """Or one hostile member could make each page that shows it cost seconds."""
    ann, bob = make_author(ANN), make_author(BOB)
    kept.write(make_entry("mine"), by=ann)
    for start in range(0, MAX_REACTIONS + 200, 200):
        numbers = range(start, start + 200)
        emoji = [f"{n if n > MAX_REACTIONS else n % 7}" for n in numbers]
        kept.put(bob.compose([about("react", one, 1, "bob") for one in emoji]))
        kept.put(ann.compose([about("edit", f"{n}", n) for n in numbers]))
    found = kept.message(ANNS)
    assert len(found.reactions) == 7, "those that came later are not looked at"
    assert found.edited == f"{numbers[-1]}"


# --- A search finds the same on every node, however far its index has come.

WORDS = [  # a text, what finds it, and what does not
    ("the CAFÉ is open, re-use it", "cafe|CAFE open|re-use", "caf|cafe shut"),
    ("今天下午三点开会讨论发布计划", "开会|发布计划|今天 计划", "天今|会开"),
    ("明日の会議は中止です", "会議|中止です", "议会|議会"),
    ("ประชุมพรุ่งนี้บ่ายสองโมง", "พรุ่งนี้|ประชุม", "พรงน"),
    ("회의는 내일입니다", "회의|내일", "의회"),
    ("हिन्दी में बात", "हिन्दी|बात", "हनद"),
    ("اَلسَّلَامُ عَلَيْكُم", "السلام|عليكم", "سلا"),
    ("v2的版本", "v2|版本|v2的", "v"),
    ("x a b text near and", 'x "|a AND|NEAR(|text:|x *|^a|a*b', "x OR y|tex*"),
]


def test_words_are_found_before_and_after_they_are_indexed(kept: BlockingStore) -> None:
    """However their language writes them; and none is an operator."""
    kept.write(*(text for text, _, _ in WORDS))
    for _ in range(2):
        for text, words, others in WORDS:
            assert all(kept.search(word) == [text] for word in words.split("|")), text
            assert not any(map(kept.search, others.split("|"))), text
        kept.wait_for_index()


def test_the_newest_of_a_room_are_found_oldest_first(kept: BlockingStore) -> None:
    for start in range(0, 3 * INDEX_STEP, 250):
        kept.write(
            *(make_entry(f"a {n}", hlc=9999 - n) for n in range(start, start + 250))
        )
    kept.write(make_entry("a", room=GARDEN))
    for _ in range(2):
        assert kept.search("a", LOBBY, 2) == ["a 1", "a 0"]
        assert kept.search(f"a {2 * INDEX_STEP + 7}") == [f"a {2 * INDEX_STEP + 7}"]
        kept.wait_for_index()


def test_a_line_is_found_by_what_it_says_now(kept: BlockingStore) -> None:
    redact = make_entry("", kind="redact", target=ANNS._replace(seq=2))
    kept.write("old apple", "old pear", about("edit", "new apple", 1), redact)
    for _ in range(2):
        assert (kept.search("old"), kept.search("new")) == ([], ["old apple"])
        kept.wait_for_index()


@pytest.mark.parametrize("words", ["", "  ", "!?", '"', "w " * 33])
def test_a_search_for_nothing_or_too_much_is_refused(
    kept: BlockingStore, words: str
) -> None:
    """In a sentence."""
    with pytest.raises(UsageError):
        kept.search(words)
