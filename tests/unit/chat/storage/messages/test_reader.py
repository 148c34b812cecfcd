"""Tests for queries: pages, rooms, batches, tokens, amendments and search."""

from functools import partial
from itertools import permutations
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.errors import StorageError, UsageError
from gossipchat.base.types import EntryId, Reference, SortPosition
from gossipchat.chat.model import bodies
from gossipchat.chat.model.attachments import Attachment
from gossipchat.chat.model.authority import is_action
from gossipchat.chat.model.bodies import HISTORY_KINDS, MessageKind, SendableBody
from gossipchat.chat.model.conversation import (
    DirectConversation,
    PrivateRoom,
    PublicRoom,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.search_query import parse_query
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.amendments import (
    MAX_LOADED_REACTIONS,
    read_message,
)
from gossipchat.chat.storage.messages.conversations import (
    MAX_LISTED_TOPIC_CHARACTERS,
    ConversationSummary,
    summarize_conversations,
)
from gossipchat.chat.storage.messages.pages import (
    MAX_PAGE_BYTES,
    gaps_in,
    read_history,
    read_messages,
    read_pinned,
)
from gossipchat.chat.storage.messages.reader import in_display_order
from gossipchat.chat.storage.messages.rows import DAMAGED_TEXT
from gossipchat.chat.storage.messages.scopes import Readable
from gossipchat.chat.storage.messages.search import INDEX_STEP, MAX_CANDIDATES, search
from gossipchat.chat.team.person import AccountId, person_id
from gossipchat.cluster.effects import Gap
from gossipchat.cluster.log.entry import Entry
from tests.unit.chat.storage.builders import (
    ANN,
    ANN_ID,
    BOB,
    BOB_ID,
    LOBBY,
    WALL,
    BlockingStorage,
    make_author,
    make_entry,
    persist_request_with,
    stored_batch,
)

Bound = EntryId | int | None

GARDEN = PublicRoom(RoomName("#garden"))
DIRECT = DirectConversation.between(ANN_ID, BOB_ID)
FIRST_ID = EntryId(*make_author().feed, 1)


@pytest.mark.parametrize(
    "body",
    [
        bodies.Say(text="plain"),
        bodies.Say(text="**hi** @bob", mentions={"bob": BOB_ID}),
        bodies.Emote(text="waves"),
        bodies.Topic(text=""),
        bodies.Edit(target=Reference(FIRST_ID, 3), text="`new`"),
        bodies.Reaction(target=Reference(FIRST_ID), emoji="+"),
        bodies.Kick(person=BOB_ID, reason="spam"),
        bodies.Archive(is_archived=True),
    ],
    ids=lambda body: body.kind,
)
def test_stored_message_round_trips_with_all_of_its_fields(
    storage: BlockingStorage, body: SendableBody
) -> None:
    entry = make_entry(body=body, room=DIRECT.id, account="ab", token="t")
    batch = make_author(epoch=2**64 - 1).compose([entry])
    fields: dict[str, Any] = {"gap": True}

    storage.persist(persist_request_with(batch, **fields))

    (sent,) = stored_batch(batch).messages
    # An action gets its arrival number and time when it has been judged.
    arrival = (2, WALL) if is_action(sent) else (1, WALL + 5)
    news_number = 0 if is_action(sent) else 1
    expected = replace(sent, news_number=news_number, **fields).with_arrival(*arrival)
    assert storage.messages() == [storage.message(sent.id)] == [expected]


@pytest.mark.parametrize("damage", ["body = x'c1'", "spans = x'01'", "text = 'jello'"])
def test_corrupt_row_that_cannot_be_compared_with_its_entry_is_marked(
    storage: BlockingStorage, damage: str
) -> None:
    storage.write("hello")
    storage.restart(f"UPDATE entries SET {damage}")

    (message,) = storage.messages()

    assert (message.text, message.is_damaged) == (DAMAGED_TEXT, True)


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE conversations SET name = '@nick'",
        "UPDATE conversations SET name = '#a b'",
    ],
)
def test_corrupt_name_of_a_conversation_causes_a_rebuild(
    storage: BlockingStorage, damage: str
) -> None:
    storage.write("hello")
    storage.restart(damage)

    with pytest.raises(StorageError, match="is corrupt"):
        storage.read(lambda reader: read_messages(reader, None, since=0, limit=1))
    assert storage.restart().salvage_from is not None


def test_queries_for_one_person_exclude_other_peoples_conversations(
    storage: BlockingStorage,
) -> None:
    """
    The excluded messages do not count toward the page's limit, and their IDs cannot be
    used as paging cursors.
    """
    ours = PrivateRoom(RoomName("&ours"))
    notes = DirectConversation.between(BOB_ID, BOB_ID)
    for room in (LOBBY.id, ours.id, DIRECT.id, "&theirs", notes.id):
        storage.write(make_entry(room=room))
    scope = Readable(person=ANN_ID, private_rooms=frozenset([ours]))
    everything = storage.messages()

    assert read_messages(storage.reader, scope, since=None, limit=3) == everything[:3]
    listed = [
        summary.conversation
        for summary in summarize_conversations(storage.reader, scope)
    ]
    assert listed == [LOBBY, ours, DIRECT]
    found = [read_message(storage.reader, message.id, scope) for message in everything]
    assert found == [*everything[:3], None, None]
    with pytest.raises(UsageError, match="not found"):
        read_history(storage.reader, LOBBY, None, everything[-1].id, 5, False, None)


def test_message_is_late_if_it_sorts_before_a_shown_one_whatever_its_time(
    storage: BlockingStorage,
) -> None:
    storage.write(make_entry("shown", order_key=50))
    storage.restart()

    storage.write(
        make_entry("late", order_key=40, wall_ms=WALL + 5),
        make_entry("other room", order_key=41, room="#other"),
        make_entry("slow clock", order_key=70, wall_ms=1000),
        make_entry("late in the same write", order_key=60),
        by=make_author(epoch=2),
    )

    late = [message.text for message in storage.messages() if message.late]
    assert late == ["late", "late in the same write"]


@pytest.mark.parametrize("wrong_ms", [-(10**9), 5, 25, 35, 55, 10**9])
@pytest.mark.parametrize("position", [1, 2, 4, 5])
def test_date_divides_the_history_in_one_place_despite_a_wrong_clock_and_key_jumps(
    storage: BlockingStorage, wrong_ms: int, position: int
) -> None:
    offsets = [0, 10, 20, 40, 50, 60]
    texts = list(map(str, offsets))
    offsets.insert(position, wrong_ms)
    texts.insert(position, "wrong")
    storage.write(
        *(
            make_entry(text, wall_ms=WALL + offset, order_key=1000**index)
            for index, (text, offset) in enumerate(zip(texts, offsets, strict=True))
        )
    )

    before = read_history(storage.reader, LOBBY, None, WALL + 30, 9, False, None)
    after = read_history(storage.reader, LOBBY, WALL + 30, None, 9, True, None)

    earlier = [message.text for message in before]
    later = [message.text for message in after]
    assert earlier == texts[: len(earlier)]
    assert later == texts[-len(later) :]
    assert {*earlier, *later} == set(texts)
    assert {"0", "10", "20"} <= set(earlier) <= set(texts) - {"50", "60"}
    assert {"40", "50", "60"} <= set(later) <= set(texts) - {"0", "10"}


def test_history_can_be_queried_between_two_message_ids_or_timestamps(
    storage: BlockingStorage,
) -> None:
    """Both bounds are exclusive, and the limit applies from either end."""
    times = [WALL + 10 * number for number in range(6)]
    storage.put(
        make_author().compose([make_entry(str(at - WALL), wall_ms=at) for at in times])
    )
    messages = read_messages(storage.reader, LOBBY, None, 9)

    def texts_between(
        after: Bound, before: Bound, limit: int = 9, oldest: bool = True
    ) -> str:
        found = read_history(
            storage.reader, LOBBY, after, before, limit, oldest, [MessageKind.SAY]
        )
        return " ".join(message.text for message in found)

    assert texts_between(messages[0].id, messages[4].id) == "10 20 30"
    assert texts_between(times[0], times[4]) == "10 20 30"
    assert texts_between(times[0], None, 2) == "10 20"
    assert texts_between(None, messages[4].id, 2, oldest=False) == "20 30"


@pytest.fixture(params=range(3))
def all_messages(
    storage: BlockingStorage, request: pytest.FixtureRequest
) -> list[ChatMessage]:
    """Store a few hundred messages across authors, epochs and rooms, with many ties."""
    pick = Random(request.param).choice
    authors = [
        make_author(key, epoch) for key in (ANN, BOB) for epoch in (3, 2**63, 2**64 - 1)
    ]
    count = 0
    for _ in range(120):
        room = pick([LOBBY.id, LOBBY.id, GARDEN.id])
        kind = pick([*HISTORY_KINDS, "react"])
        times = [pick([2**63, pick(range(2**60)) << 4]) for _ in range(pick([1, 4]))]
        storage.write(
            *(make_entry(f"{t}", room=room, kind=kind, order_key=t) for t in times),
            by=pick(authors),
        )
        count += len(times)
    messages = storage.messages()
    assert len(messages) == count
    return messages


@pytest.mark.full
def test_pages_by_arrival_number_are_slices_of_all_messages(
    storage: BlockingStorage, all_messages: list[ChatMessage]
) -> None:
    """
    A page starts after ``since``, or holds the latest messages if ``since`` is None.
    """
    # There are gaps, because a topic gets a new number once its authority is checked.
    numbers = [message.n for message in all_messages]
    assert numbers == sorted(set(numbers))
    for room in (None, LOBBY, GARDEN, PublicRoom(RoomName("#nowhere"))):
        messages = [
            message for message in all_messages if room in (None, message.conversation)
        ]
        for since, limit in [(0, 7), (50, 20), (10**9, 3), (30, 0), (3, -1)]:
            expected = [message for message in messages if message.n > since][
                : max(limit, 0)
            ]
            assert read_messages(storage.reader, room, since, limit) == expected
        for limit in (1, 9, 10_000):
            assert read_messages(storage.reader, room, None, limit) == messages[-limit:]


@pytest.mark.full
def test_history_pages_are_slices_of_the_display_order(
    storage: BlockingStorage, all_messages: list[ChatMessage]
) -> None:
    """Pages neither overlap nor skip messages, even if many have the same time."""
    messages = [message for message in all_messages if message.conversation == LOBBY]
    messages.sort(key=lambda message: (message.order_key, message.id))
    assert messages == sorted(messages, key=lambda message: message.sort_key)
    for kinds in (None, HISTORY_KINDS):
        expected = [
            message for message in messages if not kinds or message.kind in kinds
        ]
        page = partial(
            read_history, storage.reader, LOBBY, limit=7, from_oldest=False, kinds=kinds
        )
        assert page(None, None) == expected[-7:]
        for at, message in enumerate(expected):
            assert page(None, message.id) == expected[:at][-7:]
            assert page(message.id, None, from_oldest=True) == expected[at + 1 :][:7]


def test_history_cursor_works_even_if_its_message_is_not_stored(
    storage: BlockingStorage,
) -> None:
    """Retention can delete the message that a client uses as its paging cursor."""
    batches = [storage.ann.compose([make_entry(order_key=seq)]) for seq in range(1, 4)]
    storage.put(batches[0], batches[2])
    first, last = storage.messages()
    missing = SortPosition(order_key=2, id=FIRST_ID._replace(seq=2))
    gaps = [Gap(FIRST_ID.feed, 2, 2)]
    page = partial(
        read_history, storage.reader, LOBBY, limit=5, from_oldest=False, kinds=None
    )

    assert SortPosition.parse(str(missing)) == missing
    assert page(None, missing) == [first]
    assert page(missing, None) == [last]
    assert gaps_in(storage.reader, [first], missing, 5, gaps) == gaps


def test_only_the_history_gaps_that_overlap_a_page_are_returned_for_it(
    storage: BlockingStorage,
) -> None:
    batches = [storage.ann.compose([make_entry(order_key=seq)]) for seq in range(1, 8)]
    storage.put(batches[0], *batches[2:5], batches[6])
    gaps = [Gap(FIRST_ID.feed, *ends) for ends in ((2, 2), (6, 6), (8, 2**63 - 1))]
    messages = storage.messages()
    assert gaps_in(storage.reader, messages[-2:], None, 2, gaps) == gaps[1:]
    assert gaps_in(storage.reader, messages[:2], messages[2].id, 9, gaps) == gaps[:1]
    assert (
        gaps_in(storage.reader, messages[3:4], None, 1, gaps, after=messages[2].id)
        == gaps[1:2]
    )

    unfetched = FIRST_ID.feed._replace(epoch=99)
    ended_earlier = Gap(unfetched, 1, 9, max_order_key=messages[-2].order_key - 1)
    assert gaps_in(storage.reader, messages[-2:], None, 2, [ended_earlier]) == []
    assert gaps_in(storage.reader, messages, None, 5, [ended_earlier]) == [
        ended_earlier
    ]


def test_failing_query_reports_its_error_to_the_caller(
    storage: BlockingStorage,
) -> None:
    with pytest.raises(UsageError, match="not found"):
        storage.read(
            lambda reader: read_history(reader, LOBBY, None, FIRST_ID, 5, False, None)
        )
    with pytest.raises(StorageError, match="division"):
        storage.read(lambda reader: 1 // 0)
    with pytest.raises(StorageError, match="is not writable"):
        storage.fetch_value("DELETE FROM entries")


def test_non_message_entry_uses_up_an_arrival_number_but_has_no_database_row(
    storage: BlockingStorage,
) -> None:
    storage.write(Entry(1, 1, "open", b"\x80"), "hi")

    assert [(message.n, message.text) for message in storage.messages()] == [(2, "hi")]
    assert read_message(storage.reader, FIRST_ID) is None


def test_room_summary_has_the_latest_topic_and_the_last_message_with_text(
    storage: BlockingStorage,
) -> None:
    for room, kind, text, wall_ms in [
        (LOBBY.id, "topic", "new", 9),
        (LOBBY.id, "react", "+", 20),
        (LOBBY.id, "topic", "old", 1),
        (GARDEN.id, "topic", "once", 1),
        (GARDEN.id, "topic", "", 2),
        (GARDEN.id, "say", "hi", 4),
        (DIRECT.id, "react", "?", 3),
    ]:
        storage.write(make_entry(text, room=room, kind=kind, wall_ms=wall_ms))

    # A topic gets a second arrival number once it has been judged.
    assert summarize_conversations(storage.reader, scope=None) == [
        ConversationSummary(conversation=LOBBY, topic="new", newest=5, last_ms=9),
        ConversationSummary(conversation=GARDEN, newest=10, last_ms=4),
        ConversationSummary(conversation=DIRECT),
    ]


def test_batch_of_maximum_length_is_found_by_its_last_entry(
    storage: BlockingStorage,
) -> None:
    _, batch, _ = (storage.write(*["hi"] * length) for length in (4, 256, 2))
    assert storage.reader.batches(batch.feed, 260, 260, 10**9) == [batch]


def test_idempotency_token_finds_the_first_local_message_that_used_it(
    storage: BlockingStorage,
) -> None:
    """
    The lookup covers all of this node's epochs, but ignores other people's tokens.

    It includes this node's batches that were restored from a peer.
    """
    storage.restart(local_author=FIRST_ID.author)
    storage.write(make_entry(token="t1"), by=make_author(BOB))
    storage.write(make_entry(token="t1"))
    batch = storage.write(
        make_entry(token="t1"),
        make_entry(token="t2"),
        by=make_author(ANN, 2),
        is_local=True,
    )
    found = [
        storage.reader.find_by_token(ANN_ID, token) for token in ("t1", "t2", "t3")
    ]
    assert found == [FIRST_ID, EntryId(*batch.feed, 2), None]
    assert storage.reader.find_by_token(BOB_ID, "t1") is None
    other_account = person_id(FIRST_ID.author, AccountId("ab"))
    assert storage.reader.find_by_token(other_account, "t1") is None


def test_disk_usage_includes_the_wal(storage: BlockingStorage) -> None:
    storage.put(make_author().compose([make_entry("x" * 8000)] * 16))

    assert storage.reader.bytes_on_disk() > storage.path.stat().st_size + 16 * 8000


# --- Edits, redactions and reactions


def amendment(kind: str, text: str, delay_ms: int, account: str = "") -> Entry:
    return make_entry(
        text,
        kind=kind,
        account=account,
        order_key=(WALL + delay_ms) << 16,
        target=Reference(FIRST_ID, WALL << 16),
    )


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_latest_edit_wins_regardless_of_arrival_order(
    storage: BlockingStorage, order: list[int]
) -> None:
    entries = (
        make_entry("one"),
        amendment("edit", "three", 9),
        amendment("edit", "two", 5),
    )
    batches = [storage.ann.compose([entry]) for entry in entries]
    storage.put(*(batches[at] for at in order))
    message = storage.message(FIRST_ID)
    assert (message.text, message.edited) == ("three", True)


def test_edit_replaces_the_formatting_and_mentions_too(
    storage: BlockingStorage,
) -> None:
    mention = bodies.Say(text="@bob **look**", mentions={"bob": BOB_ID})
    storage.write(make_entry(body=mention), amendment("edit", "never mind", 1))

    message = storage.message(FIRST_ID)

    assert message.body == bodies.Say(text="never mind")
    assert message.formatting is None


def test_edits_and_deletions_from_another_account_node_or_room_are_ignored(
    storage: BlockingStorage,
) -> None:
    storage.write("mine")
    before = storage.message(FIRST_ID)
    storage.write(
        amendment("edit", "x", 1, account="ab"),
        amendment("redact", "", 1, account="ab"),
        make_entry(kind="edit", room="#ops", target=FIRST_ID),
    )
    storage.write(
        amendment("edit", "bob's", 1), amendment("redact", "", 2), by=make_author(BOB)
    )
    assert storage.message(FIRST_ID) == before


def test_outsider_cannot_react_to_a_direct_message(storage: BlockingStorage) -> None:
    """The outsider can send a reaction only within a conversation of their own."""
    outsider = person_id(make_author(BOB).feed.author, AccountId("ab"))
    elsewhere = DirectConversation.between(ANN_ID, outsider)
    storage.write(make_entry(room=DIRECT.id))
    storage.write(
        make_entry("yes", kind="react", room=DIRECT.id, target=FIRST_ID),
        make_entry(
            "no", kind="react", room=elsewhere.id, target=FIRST_ID, account="ab"
        ),
        by=make_author(BOB),
    )

    assert storage.message(FIRST_ID).reactions == (("yes", (BOB_ID,)),)


@pytest.mark.parametrize("removal_kind", ["redact", "hide"])
def test_superseded_and_redacted_text_is_hidden_in_edit_entries_too(
    storage: BlockingStorage, removal_kind: str
) -> None:
    """
    Old text stays hidden even if the original message is not on the page.

    A later edit cannot undo a redaction.
    """

    def displayed() -> list[tuple[str, bool, bool]]:
        messages = read_history(storage.reader, LOBBY, None, None, 9, False, None)
        assert messages[1:] == in_display_order(
            read_messages(storage.reader, LOBBY, 1, 9)
        )
        return [
            (message.text, message.edited, message.redacted)
            for message in messages
            if message.kind != removal_kind
        ]

    storage.write("11", amendment("edit", "22", 1), amendment("edit", "no", 2))
    assert displayed() == [
        ("no", True, False),
        ("no", True, False),
        ("no", False, False),
    ]
    storage.write(amendment(removal_kind, "", 3), amendment("edit", "33", 4))
    storage.write(amendment("edit", "it was 11", 5), by=make_author(BOB))
    # Another device's edit is void.
    assert displayed() == [("", False, True)] * 4 + [("", False, False)]


def test_reactions_are_grouped_by_emoji_and_can_be_withdrawn(
    storage: BlockingStorage,
) -> None:
    storage.write("hello", amendment("react", "+", 1))
    storage.write(
        amendment("react", "+", 2),
        amendment("react", "+", 3),
        by=make_author(BOB),
    )
    assert storage.message(FIRST_ID).reactions == (("+", (ANN_ID, BOB_ID)),)
    storage.write(make_entry("", kind="redact", target=FIRST_ID._replace(seq=2)))
    assert storage.message(FIRST_ID).reactions == (("+", (BOB_ID,)),)


@pytest.mark.full
def test_number_of_edits_and_reactions_loaded_per_message_is_limited(
    storage: BlockingStorage,
) -> None:
    """Without a limit, a malicious member could make a page take seconds to load."""
    ann = make_author(ANN)
    bob = make_author(BOB)
    storage.write(make_entry("mine"), by=ann)
    for start in range(0, MAX_LOADED_REACTIONS + 200, 200):
        numbers = range(start, start + 200)
        emoji = [f"{n if n > MAX_LOADED_REACTIONS else n % 7}" for n in numbers]
        storage.put(bob.compose([amendment("react", item, 1) for item in emoji]))
        storage.put(ann.compose([amendment("edit", f"{n}", n) for n in numbers]))
    found = storage.message(FIRST_ID)
    assert len(found.reactions) == 7, "later reactions must be ignored"
    assert found.text == f"{numbers[-1]}"


# --- Search

SEARCH_CASES = [  # The text, queries that match it, and queries that do not.
    ("the CAFÉ is open, re-use it", "cafe|caf|CAFE open|re-use", "afe|cafe shut"),
    ("今天下午三点开会讨论发布计划", "开会|发布计划|今天 计划", "天今|会开"),
    ("明日の会議は中止です", "会議|中止です", "议会|議会"),
    ("ประชุมพรุ่งนี้บ่ายสองโมง", "พรุ่งนี้|ประชุม", "พรงน"),
    ("회의는 내일입니다", "회의|내일", "의회"),
    ("हिन्दी में बात", "हिन्दी|बात", "हनद"),
    ("اَلسَّلَامُ عَلَيْكُم", "السلام|عليكم", "سلا"),
    ("v2的版本", "v2|版本|v2的", "v3"),
    ("x a b text near and", 'x "|a AND|NEAR(|text:|x *|^a|a*b|tex*', "x OR y|ext"),
    ("\x02de\x0304ploy\x0f", "deploy", "04ploy"),
    ("**re**: [docs](https://wiki.example/)", "docs|wiki.example", "ocs"),
    ("συνάντηση отчёт Straße", "συναντηση|ΣΥΝΑΝΤΗΣΗ|отчет|STRASSE", "счет"),
    ("Wrocław Tromsø đường TOPLANTI", "wroclaw|tromso|duong|toplantı", "roclaw"),
    ("🥳shipped ⚠️outage 👍🏽 \U0001fae8new", "shipped|outage|🥳|⚠|👍|new", "🎉"),
    ("ＱＲＳ１２ ｶﾞｲﾄﾞ \u1112\u1161\u11ab ٤٢", "qrs12|ガイド|한|42", "カイト"),
]


def test_search_gives_the_same_results_before_and_after_indexing(
    storage: BlockingStorage,
) -> None:
    """The cases cover several scripts, and terms that look like FTS5 operators."""
    storage.write(*(text for text, _, _ in SEARCH_CASES))
    for _ in range(2):
        for text, words, non_matches in SEARCH_CASES:
            assert all(storage.search(word) == [text] for word in words.split("|")), (
                text
            )
            assert not any(map(storage.search, non_matches.split("|"))), text
        storage.wait_for_index()


def test_search_of_unindexed_messages_forgets_those_of_earlier_searches(
    storage: BlockingStorage,
) -> None:
    """They go through a temporary table, which must not grow with every search."""
    storage.write("apple")
    assert storage.search("apple") == ["apple"]
    storage.wait_for_index()
    storage.write("pear")

    assert storage.search("pear") == ["pear"]

    query = "SELECT rowid FROM temp.unindexed('apple')"
    assert not storage.read(lambda reader: reader.database.execute(query).fetchall())


def test_search_finds_a_file_by_name_even_after_its_caption_is_edited(
    storage: BlockingStorage,
) -> None:
    file = Attachment(size=1, digest=bytes(32), key=bytes(32), name="Q3_büdget.xlsx")
    storage.write(make_entry(body=bodies.Say(text="draft", attachment=file)))
    assert (
        storage.search("budget draft") == storage.search("q3_büdget.xlsx") == ["draft"]
    )

    storage.write(make_entry("final", kind="edit", target=FIRST_ID))

    assert storage.search("budget") == storage.search("final") == ["final"]
    assert storage.search("draft") == []


@pytest.mark.full
def test_search_returns_the_newest_matches_in_chronological_order(
    storage: BlockingStorage,
) -> None:
    for start in range(0, 3 * INDEX_STEP, 250):
        storage.write(
            *(
                make_entry(f"a {n}", order_key=9999 - n)
                for n in range(start, start + 250)
            )
        )
    storage.write(make_entry("a", room=GARDEN.id))
    for _ in range(2):
        assert storage.search("a", LOBBY, 2) == ["a 1", "a 0"]
        assert storage.search(f"a {2 * INDEX_STEP + 7}") == [f"a {2 * INDEX_STEP + 7}"]
        storage.wait_for_index()


@pytest.mark.full
def test_search_finds_the_newest_matches_whichever_shards_they_arrived_in(
    storage: BlockingStorage,
) -> None:
    """The newest messages arrive first, and one old shard has a recent message too."""
    bob = make_author(BOB)
    for times in [(70, 80, 90), (10, 20, 85), (40, 50, 60), (1, 2, 3)]:
        storage.write(
            *(
                make_entry(f"word {order_key}", order_key=order_key)
                for order_key in times
            )
        )
        storage.start_next_shard()
    storage.write(make_entry("word 5", order_key=5, room=GARDEN.id), by=bob)
    everything = [
        f"word {order_key}"
        for order_key in (1, 2, 3, 5, 10, 20, 40, 50, 60, 70, 80, 85, 90)
    ]

    for _ in range(2):
        for limit in range(1, len(everything) + 1):
            assert storage.search("word", limit=limit) == everything[-limit:]
        assert storage.search("word", GARDEN) == ["word 5"]
        from_bob = storage.read(lambda reader: search(reader, (), None, 9, BOB_ID))
        assert [message.text for message in from_bob] == ["word 5"]
        assert storage.search("in1") + storage.search("from") == []
        storage.wait_for_index()


def test_search_looks_past_matches_that_have_been_edited(
    storage: BlockingStorage,
) -> None:
    storage.write(*(make_entry(f"old {seq}", order_key=seq) for seq in range(1, 11)))
    for seq in range(3, 11):
        storage.write(make_entry("new", kind="edit", target=FIRST_ID._replace(seq=seq)))

    assert storage.search("old", limit=1) == ["old 2"]


@pytest.mark.full
def test_search_is_refused_instead_of_cut_short_after_too_many_edited_matches(
    storage: BlockingStorage,
) -> None:
    editor = make_author(epoch=8)
    storage.write(make_entry("old and unedited", order_key=1))
    for group in batched(range(2, MAX_CANDIDATES + 2), 250):
        storage.write(*(make_entry("old", order_key=seq) for seq in group))
        targets = (FIRST_ID._replace(seq=seq) for seq in group)
        storage.write(
            *(make_entry("new", kind="edit", target=target) for target in targets),
            by=editor,
        )

    with pytest.raises(UsageError, match="add another word"):
        storage.search("old")
    assert storage.search("old unedited") == ["old and unedited"]


def test_search_matches_the_current_text_of_edited_and_redacted_messages(
    storage: BlockingStorage,
) -> None:
    redact = make_entry("", kind="redact", target=FIRST_ID._replace(seq=2))
    storage.write("old apple", "old pear", amendment("edit", "new apple", 1), redact)
    for _ in range(2):
        assert (storage.search("old"), storage.search("new")) == ([], ["new apple"])
        storage.wait_for_index()


@pytest.mark.parametrize("words", ["", "  ", "!?", '"', "w " * 33])
def test_search_with_no_words_or_too_many_is_rejected(
    storage: BlockingStorage, words: str
) -> None:
    with pytest.raises(UsageError):
        storage.search(words)


@pytest.mark.full
def test_text_of_messages_beyond_the_size_limit_of_a_page_is_omitted(
    storage: BlockingStorage,
) -> None:
    text = "word 🙂" + "x" * 8000
    author = make_author()
    for _ in range(15):
        batch = author.compose([make_entry(text) for _ in range(10)])
        storage.persist(persist_request_with(batch))

    pages = [
        read_messages(storage.reader, LOBBY, since=None, limit=1000),
        read_history(
            storage.reader, LOBBY, None, None, 1000, from_oldest=False, kinds=None
        ),
        storage.read(
            lambda reader: search(reader, parse_query("word").terms, LOBBY, 1000)
        ),
    ]

    for page in pages:
        assert [message.n for message in page] == list(range(1, 151))
        assert sum(message.content_size for message in page) < 1.1 * MAX_PAGE_BYTES
        assert page[0].is_elided
        assert page[-1].text == text
    assert read_messages(storage.reader, None, since=0, limit=1)[0].text == text


def test_long_topic_is_truncated_in_the_list_of_rooms(storage: BlockingStorage) -> None:
    batch = make_author().compose([make_entry("x" * 8000, kind="topic")])
    storage.persist(persist_request_with(batch))

    (summary,) = summarize_conversations(storage.reader, LOBBY)

    assert summary.topic == "x" * MAX_LISTED_TOPIC_CHARACTERS


def test_pinned_messages_are_limited_to_those_pinned_last(
    storage: BlockingStorage,
) -> None:
    storage.write(*(make_entry(str(seq), order_key=seq) for seq in (1, 2, 3)))
    for order_key, seq in enumerate((2, 3, 1), start=10):
        target = Reference(storage.ann.feed.entry(seq), order_key=seq)
        pin = bodies.Pin(target=target, is_pinned=True)
        storage.write(make_entry(body=pin, order_key=order_key))

    pinned = read_pinned(storage.reader, LOBBY, limit=2)

    assert [message.text for message in pinned] == ["1", "3"]


def test_search_with_a_limit_of_zero_finds_nothing(storage: BlockingStorage) -> None:
    storage.write("word")
    storage.wait_for_index()

    assert storage.search("word", limit=0) == []
