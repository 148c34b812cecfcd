"""Tests that a read does no more work for a message with many amendments."""

from collections.abc import Callable
from contextlib import closing
from functools import partial

import pytest

from gossipchat.base.types import Reference
from gossipchat.chat.model.bodies import (
    Edit,
    Hide,
    Pin,
    Reaction,
    Say,
    SendableBody,
    Unhide,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.engine.database import connect
from gossipchat.chat.storage.messages.amendments import (
    MAX_EMOJI,
    may_be_full_of_reactions,
    read_message,
    read_target,
)
from gossipchat.chat.storage.messages.pages import read_messages, read_pinned
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.scopes import Readable
from gossipchat.chat.storage.reading.unread import recent_mentions
from tests.unit.chat.storage.builders import (
    ANNS_GRANT,
    BOB_ID,
    LOBBY,
    BlockingStorage,
    decoded_entries,
)
from tests.unit.chat.storage.messages.builders import Sender, last_of

Amend = Callable[[Reference, int], SendableBody]

FEW = 20


def edit(target: Reference, number: int) -> SendableBody:
    return Edit(target=target, text=f"status {number}")


def react(target: Reference, number: int) -> SendableBody:
    return Reaction(target=target, emoji=chr(ord("😀") + number % 10))


def pin(target: Reference, number: int) -> SendableBody:
    return Pin(target=target, is_pinned=number % 2 == 1)


def hide(target: Reference, number: int) -> SendableBody:
    kind = Unhide if number % 2 else Hide
    return kind(target=target, authority=ANNS_GRANT)


def mention(target: Reference, number: int) -> SendableBody:
    return Edit(target=target, text=f"@bob status {number}", mentions={"bob": BOB_ID})


def reply(target: Reference, number: int) -> SendableBody:
    return Say(text=f"reply {number}", reply_to=target, thread=target)


class Pile:
    """A message, and the entries that refer to it."""

    def __init__(self, storage: BlockingStorage) -> None:
        self._storage = storage
        self._sender = Sender()
        first = self._sender.send("status")
        storage.put(first)
        self.target = last_of(first)

    def add(self, amend: Amend, count: int) -> ChatMessage:
        """Add entries, and return the last one."""
        batch = self._sender.send(*(amend(self.target, n) for n in range(count)))
        self._storage.put(batch)
        return self._storage.message(last_of(batch).id)

    def growth(self, amend: Amend, query: Callable[[Reader], object]) -> float:
        """Return how many times the work of a query grows with ten times the pile."""
        self.add(amend, FEW)
        before = self._storage.count_steps(query)
        self.add(amend, 9 * FEW)
        return self._storage.count_steps(query) / before


@pytest.mark.parametrize("amend", [edit, react, pin, hide, reply])
@pytest.mark.parametrize("own", [edit, reply])
def test_reading_an_edit_or_a_reply_does_not_examine_the_others(
    storage: BlockingStorage, own: Amend, amend: Amend
) -> None:
    pile = Pile(storage)
    read = partial(read_message, entry_id=pile.add(own, 1).id)
    pile.add(edit, 1)

    assert pile.growth(amend, read) < 1.2


@pytest.mark.parametrize("amend", [edit, react, pin, hide, reply])
def test_reading_the_text_of_a_target_does_not_examine_its_other_amendments(
    storage: BlockingStorage, amend: Amend
) -> None:
    """An export does this for every amendment."""
    pile = Pile(storage)
    read = partial(read_target, amendment=pile.add(edit, 1), text_only=True)

    assert pile.growth(amend, read) < 1.2


def test_reading_a_message_examines_only_its_last_edit_even_in_an_older_database(
    storage: BlockingStorage,
) -> None:
    with closing(connect(storage.reader.path)) as database:
        database.execute("DROP INDEX amendments")
    storage.restart()
    pile = Pile(storage)

    assert pile.growth(edit, partial(read_message, entry_id=pile.target.id)) < 1.2
    assert storage.message(pile.target.id).text == f"status {9 * FEW - 1}"


@pytest.mark.parametrize("amend", [pin, hide])
def test_reading_a_message_does_not_examine_its_earlier_pins_and_hides(
    storage: BlockingStorage, amend: Amend
) -> None:
    pile = Pile(storage)

    assert pile.growth(amend, partial(read_message, entry_id=pile.target.id)) < 1.2
    message = storage.message(pile.target.id)
    assert (bool(message.pinned_by), message.hidden_by) == (amend is pin, None)


def test_listing_pins_decodes_only_the_last_pin_of_a_message(
    storage: BlockingStorage,
) -> None:
    pile = Pile(storage)
    pile.add(pin, 10 * FEW)

    with decoded_entries() as decoded:
        (pinned,) = read_pinned(storage.reader, LOBBY, limit=50)

    assert pinned.id == pile.target.id
    assert len(decoded) < 10


def test_search_decodes_only_the_last_edit_of_a_message(
    storage: BlockingStorage,
) -> None:
    Pile(storage).add(edit, 10 * FEW)

    with decoded_entries() as decoded:
        assert storage.search("status") == [f"status {10 * FEW - 1}"]

    assert len(decoded) < FEW


def test_edits_of_one_message_are_one_mention_and_hide_no_earlier_one(
    storage: BlockingStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "gossipchat.chat.storage.reading.mention_index.MAX_CANDIDATES", FEW
    )
    pile = Pile(storage)
    pile.add(lambda *_: Say(text="@bob earlier", mentions={"bob": BOB_ID}), 1)
    pile.add(mention, 10 * FEW)

    with decoded_entries() as decoded:
        mentions = recent_mentions(
            storage.reader,
            Readable(person=BOB_ID),
            devices=(),
            joined=[LOBBY],
            muted=frozenset(),
            limit=50,
        )

    assert [each.text for each in mentions] == ["@bob status 199", "@bob earlier"]
    assert len(decoded) < FEW


@pytest.mark.parametrize("messages", [1, 3])
def test_few_of_the_superseded_edits_are_fetched_to_find_mentions(
    storage: BlockingStorage, monkeypatch: pytest.MonkeyPatch, messages: int
) -> None:
    """The messages are edited in turn, and other mentions lie between the edits."""
    monkeypatch.setattr(
        "gossipchat.chat.storage.reading.mention_index.MAX_ROWS", 2 * FEW
    )
    sender = Sender()
    firsts = [sender.send("status") for _ in range(messages)]
    storage.put(*firsts)
    for round_number in range(3):
        plain = Say(text=f"@bob round {round_number}", mentions={"bob": BOB_ID})
        edits = [mention(last_of(firsts[n % messages]), n) for n in range(3 * FEW)]
        storage.put(sender.send(plain, *edits))

    mentions = recent_mentions(
        storage.reader,
        Readable(person=BOB_ID),
        devices=(),
        joined=[LOBBY],
        muted=frozenset(),
        limit=50,
    )

    assert [each.text for each in mentions] == [
        *(f"@bob status {n}" for n in range(3 * FEW - messages, 3 * FEW)),
        *(f"@bob round {n}" for n in range(3)),
    ]


def test_limits_on_reactions_are_ruled_out_without_decoding_them(
    storage: BlockingStorage,
) -> None:
    pile = Pile(storage)
    message = storage.message(pile.target.id)
    pile.add(react, 10 * FEW)

    with decoded_entries() as decoded:
        assert not may_be_full_of_reactions(storage.reader, message)
    pile.add(lambda to, n: Reaction(target=to, emoji=chr(ord("😀") + n)), MAX_EMOJI)

    assert not decoded
    assert may_be_full_of_reactions(storage.reader, message)


def test_target_of_many_amendments_is_read_once_until_something_changes(
    storage: BlockingStorage,
) -> None:
    """A stream gives each amendment the current state of its target."""
    pile = Pile(storage)
    first = pile.add(react, 1)
    last = pile.add(react, FEW)
    target = read_target(storage.reader, first)

    with decoded_entries() as decoded:
        result = storage.reader.with_people(partial(read_target, amendment=last))

    assert result[0] == target and not decoded
    assert target is not None and storage.reader.people_in_results == {target.sender}
    pile.add(edit, 1)
    edited = read_target(storage.reader, last)
    assert edited is not None and edited.text == "status 0"


def test_streams_share_the_parents_of_replies_until_something_changes(
    storage: BlockingStorage,
) -> None:
    pile = Pile(storage)
    pile.add(reply, FEW)
    page = read_messages(storage.reader, LOBBY, since=1, limit=FEW)

    with decoded_entries() as decoded:
        again = read_messages(storage.reader, Readable(person=BOB_ID), 1, limit=FEW)

    assert again == page and len(decoded) == FEW
    pile.add(edit, 1)
    assert read_messages(storage.reader, LOBBY, since=1, limit=FEW) != page
