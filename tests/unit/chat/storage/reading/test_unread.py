"""Tests for counting unread messages and mentions."""

from collections.abc import Callable, Sequence
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.base.types import MAX_SEQ, Reference
from gossipchat.chat.model.bodies import Edit, Say, Written
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.engine.columns import to_signed
from gossipchat.chat.storage.messages.amendments import removed_among
from gossipchat.chat.storage.messages.reader import in_display_order
from gossipchat.chat.storage.messages.rows import Level, message_from_row
from gossipchat.chat.storage.messages.threads import thread_of
from gossipchat.chat.storage.reading.unread import (
    MAX_COUNT,
    MIN_SKIPPED_REPLIES,
    UnreadQuery,
    count_unread,
    first_unread,
    is_mention,
    update_unread,
)
from gossipchat.chat.team.person import OWNER, AccountId, person_id
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from tests.unit.chat.storage.builders import (
    ANN_ID,
    BOB,
    BOB_ID,
    LOBBY,
    WALL,
    BlockingStorage,
    decoded_entries,
    make_author,
    make_entry,
)
from tests.unit.chat.storage.messages.builders import last_of
from tests.unit.chat.storage.reading.builders import (
    IN_LOBBY,
    count,
    mark_read,
    query_of,
)

BOT_ACCOUNT = AccountId("b0")
BOT_ID = person_id(make_author().feed.author, BOT_ACCOUNT)
QUERY = UnreadQuery(person=BOB_ID, conversation=LOBBY, muted_people=frozenset([BOT_ID]))
MENTION = Say(text="@bob look", mentions={"bob": BOB_ID})


def test_unread_count_includes_only_messages_from_other_people_who_are_not_muted(
    storage: BlockingStorage,
) -> None:
    storage.write(
        make_entry(body=MENTION),
        make_entry("counts"),
        make_entry("@here counts"),
        make_entry("`@here` is only code"),
        make_entry(body=MENTION, account=BOT_ACCOUNT),
        make_entry(body=MENTION, room="#elsewhere"),
        make_entry("+", kind="react"),
        make_entry("@here", kind="topic"),
    )
    storage.write("@here from myself", by=make_author(BOB))

    mark_read(storage, span(1, 1))

    unread = count(storage, QUERY)

    assert unread.messages == (4, 3, 2)
    assert unread.mentions == (3,)


def test_every_unread_direct_message_counts_as_a_mention(
    storage: BlockingStorage,
) -> None:
    direct = DirectConversation.between(ANN_ID, BOB_ID)
    storage.write(make_entry(room=direct.id))

    assert count(storage, replace(QUERY, conversation=direct)).mentions == (1,)


def write_two_threads(storage: BlockingStorage) -> list[Reference]:
    """Let Ann reply in a thread of Bob's and in her own, and return the replies."""
    firsts = [storage.write("first", by=make_author(BOB)), storage.write("first")]
    replies = []
    for text, first in zip(("followed", "not followed"), firsts, strict=True):
        body = Say(text=text, thread=last_of(first))
        replies.append(last_of(storage.write(make_entry(body=body, wall_ms=WALL + 1))))
    return replies


def test_unread_replies_are_only_those_in_threads_that_the_person_follows(
    storage: BlockingStorage,
) -> None:
    write_two_threads(storage)
    query = query_of(storage, replace(QUERY, within=Level.REPLIES))

    unread = first_unread(storage.reader, query, None, MAX_COUNT)

    assert [message.text for message in unread] == ["followed"]


def test_reply_that_is_marked_as_unread_counts_only_in_its_own_thread(
    storage: BlockingStorage,
) -> None:
    replies = write_two_threads(storage)
    reply = storage.message(replies[0].id)
    mark_read(storage, span(1, 4))
    thread = thread_of(storage.reader, reply, LOBBY)

    unread = count(storage, replace(QUERY, within=thread, marked=tuple(replies)))

    assert unread.messages == (reply.n,)


def test_unread_mention_is_counted_however_many_messages_follow_it(
    storage: BlockingStorage,
) -> None:
    storage.write(make_entry(body=MENTION), *["chatter"] * (2 * MAX_COUNT))

    unread = count(storage, QUERY)

    assert len(unread.messages) == MAX_COUNT
    assert unread.mentions == (1,)


def test_unread_count_stays_at_its_cap_when_one_of_the_counted_messages_is_hidden(
    storage: BlockingStorage,
) -> None:
    storage.write(*["hello"] * (MAX_COUNT + 1))
    count(storage, QUERY)
    target = Reference(storage.ann.feed.entry(MAX_COUNT), WALL << 16)
    storage.write(make_entry(kind="hide", target=target))

    unread = count(storage, QUERY)

    assert len(unread.messages) == MAX_COUNT
    assert unread.messages[-1] == 1


@pytest.mark.full
def test_incremental_unread_count_does_not_examine_muted_messages_again(
    storage: BlockingStorage,
) -> None:
    """The work is measured in instructions of SQLite's virtual machine."""
    storage.write("unread")
    for _ in range(10):
        storage.write(*[make_entry(account=BOT_ACCOUNT)] * 250)
    count(storage, QUERY)
    storage.write("also unread")
    steps: list[None] = []
    storage.reader.database.set_progress_handler(lambda: steps.append(None), 100)

    resumed = count(storage, QUERY)
    resumed_steps = len(steps)

    assert len(resumed.messages) == 2
    unmuted = replace(QUERY, muted_people=frozenset())
    assert len(count(storage, unmuted).messages) == MAX_COUNT
    steps.clear()
    count(storage, replace(QUERY, person=ANN_ID))
    assert 10 * resumed_steps < len(steps)


def random_entry(rng: Random, storage: BlockingStorage) -> Entry:
    """Build a message, or an amendment of one of the entries written so far."""
    seq = storage.ann.next_seq
    earlier = rng.randint(1, seq)
    target = Reference(storage.ann.feed.entry(earlier), order_key=earlier)
    account = rng.choice(["", "", "", BOT_ACCOUNT])
    body = rng.choice(
        [
            Say(text="hello"),
            MENTION,
            Edit(target=target, text="no mention"),
            Edit(target=target, text=MENTION.text, mentions=MENTION.mentions),
            None,
        ]
    )
    assert body is None or isinstance(body, Say | Edit)
    return make_entry(
        kind="hide", body=body, target=target, account=account, order_key=seq
    )


@pytest.mark.full
@pytest.mark.parametrize("seed", range(3))
def test_incremental_unread_counts_are_correct_for_any_order_of_arrival(
    storage: BlockingStorage, seed: int
) -> None:
    """An edit or a removal can arrive before the message that it applies to."""
    rng = Random(seed)
    batches = [storage.ann.compose([random_entry(rng, storage)]) for _ in range(60)]
    rng.shuffle(batches)
    read = NO_RANGES

    for position, batch in enumerate(batches):
        storage.put(batch)
        if rng.random() < 0.4:
            seen = rng.randint(1, position + 1)
            read = read.union(span(seen, seen))
            mark_read(storage, span(seen, seen))
        unread = count(storage, QUERY)
        query = query_of(storage, QUERY)

        expected = [
            message
            for message in reversed(storage.messages())
            if isinstance(message.body, Written)
            and not read.covers(message.n)
            and not message.redacted
            and message.sender != BOT_ID
        ]
        mentions = [
            message
            for message in expected
            if is_mention(message, BOB_ID, is_member=True)
        ]
        assert unread.messages == tuple(message.n for message in expected)
        assert unread.mentions == tuple(message.n for message in mentions)
        for limit in (1, 5, MAX_COUNT):
            first = first_unread(storage.reader, query, None, limit)
            assert first == in_display_order(expected)[:limit]


@pytest.mark.full
@pytest.mark.parametrize("seed", range(4))
def test_updated_unread_count_equals_a_full_count(
    storage: BlockingStorage, seed: int
) -> None:
    rng = Random(seed)
    storage.write(*[make_entry(order_key=1)] * [1, MAX_COUNT - 5][seed % 2])
    mark_read(storage, span(1, 1))
    batches = [storage.ann.compose([random_entry(rng, storage)]) for _ in range(60)]
    batches.sort(key=lambda batch: batch.first + rng.choice([0, 0, 0, 10]))
    updated = count(storage, QUERY)

    for batch in batches:
        storage.put(batch)
        query = query_of(storage, QUERY)
        expected = count(storage, QUERY)
        updated = update_unread(storage.reader, query, expected.newest, updated)
        assert updated == expected


@pytest.mark.parametrize("has_order_key", [True, False])
def test_counting_loads_only_the_messages_that_a_deletion_refers_to(
    storage: BlockingStorage, monkeypatch: pytest.MonkeyPatch, has_order_key: bool
) -> None:
    """The deletion has no key that erases its target, and it arrives first."""
    total = MAX_COUNT + 10
    messages = storage.ann.compose(
        [make_entry(wall_ms=WALL + number) for number in range(total)]
    )
    target = last_of(messages) if has_order_key else last_of(messages).id
    storage.write(make_entry(kind="redact", target=target, wall_ms=WALL + total))
    storage.put(messages)
    loaded: set[int] = set()

    def load(row: Sequence[int]) -> ChatMessage:
        loaded.add(row[0])
        return message_from_row(row)

    monkeypatch.setattr(
        "gossipchat.chat.storage.messages.reader.message_from_row", load
    )

    assert count(storage, QUERY).messages == tuple(range(total, total - MAX_COUNT, -1))
    if has_order_key:
        assert loaded == {1, total + 1}


@pytest.mark.parametrize("has_order_key", [True, False])
def test_counting_mentions_decodes_only_those_that_were_edited(
    storage: BlockingStorage, *, has_order_key: bool
) -> None:
    first = last_of(storage.write(make_entry(body=MENTION)))
    storage.write(*[make_entry(body=MENTION), make_entry("@here look")] * 10)
    target = first if has_order_key else Reference(first.id)
    storage.write(make_entry("never mind", kind="edit", target=target))

    with decoded_entries() as decoded:
        unread = count(storage, QUERY)

    assert unread.mentions == tuple(range(21, 1, -1))
    assert set(decoded) == {1, 22}


@pytest.mark.parametrize("share_of_others", [0.01, 0.3, 0.9])
@pytest.mark.parametrize("query", [IN_LOBBY, QUERY], ids=["no mutes", "mutes"])
def test_count_and_read_marker_are_exact_among_read_muted_and_other_entries(
    storage: BlockingStorage, query: UnreadQuery, share_of_others: float
) -> None:
    rng = Random(1)
    others = ["read", "muted", "topic"]
    roles = ["read"] * 3 + [
        rng.choice(others) if rng.random() < share_of_others else "unread"
        for _ in range(250)
    ]
    storage.write(
        *[
            make_entry(
                kind="topic" if role == "topic" else "say",
                account=BOT_ACCOUNT if role == "muted" else OWNER,
                order_key=n,
            )
            for n, role in enumerate(roles, start=1)
        ]
    )
    read = [(n, n) for n, role in enumerate(roles, start=1) if role == "read"]
    mark_read(storage, NO_RANGES.union(Ranges(read)))
    counted = ["unread"] if query.muted_people else ["unread", "muted"]
    expected = [n for n, role in enumerate(roles, start=1) if role in counted]

    # The second count skips what the first has remembered.
    for unread in (count(storage, query), count(storage, query)):
        assert list(unread.messages) == expected[::-1][:MAX_COUNT]
        assert unread.read_marker == expected[0] - 1


def test_message_that_sorts_after_all_read_ones_is_counted_without_a_lookup(
    storage: BlockingStorage,
) -> None:
    def work() -> int:
        query = query_of(storage, IN_LOBBY)
        return storage.count_steps(lambda r: count_unread(r, query, MAX_SEQ).messages)

    storage.write(*[make_entry(order_key=n) for n in range(1, MAX_COUNT)])
    mark_read(storage, span(1, 1))
    after_all = work()
    storage.write(make_entry(order_key=MAX_COUNT))
    mark_read(storage, span(MAX_COUNT, MAX_COUNT))

    assert after_all < 0.8 * work()


def test_clients_share_an_unread_count_until_something_changes(
    storage: BlockingStorage,
) -> None:
    storage.write("one", "two")
    query = query_of(storage, QUERY)
    first = update_unread(storage.reader, query, 2, None)

    assert update_unread(storage.reader, query, 2, None) is first
    storage.write(make_entry(kind="redact", target=storage.ann.feed.entry(1)))
    assert update_unread(storage.reader, query, 2, None).messages == (2,)


def test_counting_does_not_examine_the_deletions_of_older_messages(
    storage: BlockingStorage,
) -> None:
    def work_after(deletions: int) -> int:
        storage.write(*[make_entry(kind="redact", target=old)] * deletions)
        return storage.count_steps(
            lambda reader: not removed_among(reader, LOBBY, {1: to_signed(WALL << 17)})
        )

    old = last_of(storage.write("old"))

    assert work_after(1) == work_after(100)


def test_updating_an_unread_count_examines_only_the_new_messages(
    storage: BlockingStorage,
) -> None:
    storage.write(*["earlier"] * MAX_COUNT)
    previous = count(storage, QUERY)
    storage.write("new")
    steps: list[None] = []
    storage.reader.database.set_progress_handler(lambda: steps.append(None), 100)

    updated = update_unread(storage.reader, previous.query, MAX_COUNT + 1, previous)
    update_steps = len(steps)

    assert updated.messages == count(storage, QUERY).messages
    assert 10 * update_steps < len(steps)


@pytest.mark.full
def test_finding_the_first_unread_message_does_not_examine_the_others(
    storage: BlockingStorage,
) -> None:
    """The work is measured in instructions of SQLite's virtual machine."""
    steps: list[None] = []

    def work() -> int:
        steps.clear()
        (first,) = first_unread(storage.reader, QUERY, None, 1)
        assert first.text == "first"
        return len(steps)

    storage.write("first", *["more"] * 9)
    storage.reader.database.set_progress_handler(lambda: steps.append(None), 10)
    with_ten = work()
    for _ in range(10):
        storage.write(*["more"] * 250)

    assert work() <= 1.2 * with_ten


def start_thread(storage: BlockingStorage) -> Callable[..., None]:
    """Let Bob start a thread, and return a function that adds Ann's replies to it."""
    first = last_of(storage.write(make_entry(order_key=1), by=make_author(BOB)))

    def reply(number: int, account: str = OWNER) -> None:
        body = Say(text="reply", thread=first)
        storage.write(*[make_entry(body=body, account=account)] * number)

    return reply


@pytest.mark.parametrize("is_read", [False, True])
@pytest.mark.parametrize("query", [IN_LOBBY, QUERY], ids=["no mutes", "mutes"])
def test_counting_does_no_more_work_for_a_longer_thread(
    storage: BlockingStorage, query: UnreadQuery, is_read: bool
) -> None:
    reply = start_thread(storage)

    def work_after(replies: int) -> int:
        reply(replies)
        if is_read:
            mark_read(storage, span(1, MAX_SEQ))
        unread = count(storage, query)
        assert sum(unread.threads.values()) == (0 if is_read else MAX_COUNT)
        stored = query_of(storage, query)
        return storage.count_steps(
            lambda reader: count_unread(reader, stored, unread.newest)
        )

    assert 1.1 * work_after(2 * MAX_COUNT) >= work_after(2 * MAX_COUNT)


def test_long_thread_that_was_skipped_counts_after_a_reply_or_an_unmute(
    storage: BlockingStorage,
) -> None:
    reply = start_thread(storage)
    reply(MIN_SKIPPED_REPLIES)
    mark_read(storage, span(1, MAX_SEQ))
    reply(2, BOT_ACCOUNT)
    assert not count(storage, QUERY).threads
    assert query_of(storage, QUERY).bookmark.skippable.threads

    assert list(count(storage, IN_LOBBY).threads.values()) == [2]
    reply(1)
    reply(1, BOT_ACCOUNT)
    assert list(count(storage, QUERY).threads.values()) == [1]
