"""What is said to one user only, and whom a name means."""

import os

import pytest
from msgspec.msgpack import encode
from msgspec.structs import replace

from gossipchat import effects
from gossipchat.chat import events
from gossipchat.chat.directory import MAX_AUTHORS, MAX_NICKS_PER_AUTHOR, Directory
from gossipchat.chat.encryption import NodeCipher
from gossipchat.chat.messages import AuthorIntroduction, MessageBody
from gossipchat.errors import RefusedError, UsageError
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author
from gossipchat.types import AuthorKey, RoomName, direct_conversation_name
from tests.unit.chat.builders import ANN, BOB, CARL, World, only, say

ANNS, BOBS, CARLS = (NodeCipher(Author(one, 1), os.urandom) for one in (ANN, BOB, CARL))


def tell(author: World, asked: events.SayRequest, *others: World) -> Entry:
    (published,) = only(effects.Publish, author.feed(asked))
    for other in others:
        other.bring(published.batch)
    return published.batch.entries()[-1]


@pytest.mark.parametrize("kind", ["say", "emote", "notice"])
def test_only_the_two_see_it_each_under_the_other_s_name(kind: str) -> None:
    ann, bob, carl = worlds = World(ANN), World(BOB), World(CARL)
    tell(bob, say("hello", nick="bob"), ann, carl)
    assert b"psst" not in tell(ann, say("psst", kind, "@Bob"), bob, carl).body
    last, kind = [world.lines[-1] for world in worlds], kind.replace("say", "private")
    assert [(x.room, x.nick, x.to, x.kind, x.text, x.peer) for x in last] == [
        ("@bob", "ann", "bob", kind, "psst", BOBS.local_key),
        ("@ann", "ann", "bob", kind, "psst", ANNS.local_key),
        (None, "?", "", "private", "", None),
    ]
    assert tell(bob, say("what?", room="@ann", nick="bob")).after == (last[0].id,)


@pytest.mark.parametrize("kind", ["x-odd", "hide", "kick"])
def test_what_is_in_it_is_cleaned_and_nobody_is_operator_there(kind: str) -> None:
    plain = encode(MessageBody("a\nb", "text", kind=kind, peer="c d"))
    bob, entry = (
        World(BOB),
        Entry(1, 1, (), "private", ANNS.encrypt(BOBS.local_key, plain)),
    )
    bob.bring(Author(ANN, 1).compose([entry]))
    assert [(x.nick, x.to, x.kind) for x in bob.lines] == [("ab", "cd", "private")]


def test_of_the_text_only_the_next_power_of_two_shows() -> None:
    lengths = (0, 63, 64, 127, 8192, 16383)
    sizes = [len(ANNS.encrypt(BOBS.local_key, bytes(length))) for length in lengths]
    assert sizes[::2] == sizes[1::2] and sizes[2] - sizes[1] == 64
    with pytest.raises(UsageError, match="at most"):
        ANNS.encrypt(BOBS.local_key, bytes(16384))


def test_it_opens_for_its_two_readers_unchanged_and_in_its_author_s_name() -> None:
    body = ANNS.encrypt(BOBS.local_key, b"psst")
    assert ANNS.decrypt(ANNS.local_key, body) == (BOBS.local_key, b"psst")
    assert BOBS.decrypt(ANNS.local_key, body) == (ANNS.local_key, b"psst")
    assert (
        CARLS.decrypt(ANNS.local_key, body)[1]
        == BOBS.decrypt(CARLS.local_key, body)[1]
        == b""
    )
    for at, byte in enumerate(body):
        bent = body[:at] + bytes([byte ^ 1]) + body[at + 1 :]
        assert not all(one.decrypt(ANNS.local_key, bent)[1] for one in (ANNS, BOBS)), at


def test_one_can_write_to_oneself_but_not_to_a_key_of_small_order() -> None:
    assert ANNS.decrypt(ANNS.local_key, ANNS.encrypt(ANNS.local_key, b"psst")) == (
        ANNS.local_key,
        b"psst",
    )
    _, envelope = ANNS.make_envelope(BOBS.local_key, [BOBS.local_key], b"psst")
    for small in (AuthorKey(n.to_bytes(32, "little")) for n in (0, 1, 2**255 - 20)):
        assert not any(
            BOBS.open_envelope(
                BOBS.local_key, ANNS.local_key, replace(envelope, pen=small)
            )
        )
        with pytest.raises(RefusedError):
            ANNS.encrypt(small, b"psst")


def test_an_envelope_of_a_room_passes_for_no_private_message() -> None:
    _, envelope = ANNS.make_envelope(
        BOBS.local_key + bytes(16), [BOBS.local_key], b"psst"
    )
    assert not any(BOBS.open_envelope(BOBS.local_key, ANNS.local_key, envelope))


def key(number: int) -> AuthorKey:
    return AuthorKey(number.to_bytes(2) * 16)


def nodes(*names: str) -> Directory:
    """They have introduced themselves one after the other, each with a user bob."""
    known = Directory(events.StoredChat())
    for number, name in enumerate(names):
        known.record_introduction(
            key(number), AuthorIntroduction(name, nick="bob"), number
        )
    return known


def meant(known: Directory, typed: str) -> str:
    """The number of the node, or why there is none."""
    try:
        return f"node {known.resolve(known.expand_nick_suffix(direct_conversation_name(typed)))[1]}"
    except RefusedError as refusal:
        return str(refusal)


@pytest.mark.parametrize(
    ("typed", "answer"),
    [
        ("@bob", "@bob@Two, @bob@new-one"),
        ("@BOB@two", "node 1"),
        ("@two", "node 1"),
        ("@old-one", "node 0"),
        ("@bob~0001", "node 1"),
        ("@bob~0000@two", "node 1"),
        ("@bob~dead", "no user or node named"),
        ("@~0001", "no user or node named"),
        ("@one", "node 0"),  # a proven name outdoes what an author says of itself
        ("@silent", "no chat data received"),
    ],
)
def test_a_name_means_one_node_or_is_refused(typed: str, answer: str) -> None:
    known = nodes("one", "Two", "one")
    for name in ("one", "new-one", "old-one", "new-one"):
        known.record_member(name, key(0))
    known.record_member("silent", key(3))
    assert answer in meant(known, typed)
    assert known.peer_of(RoomName("@two")) == key(1)


def test_what_is_remembered_is_bounded_and_a_crowd_keeps_nobody_out() -> None:
    known = nodes(*(f"n{number}" for number in range(MAX_AUTHORS + 1)))
    assert "no user or node named" in meant(known, f"@n{MAX_AUTHORS}")
    known = nodes("one", "two")
    for number in range(MAX_NICKS_PER_AUTHOR + 1):
        known.record_nick(key(1), f"bob{number}")
        known.record_nick(key(1), "ann")
    assert meant(known, "@ann") == meant(known, "@bob2") == "node 1"
    assert "no user or node named" in meant(known, "@bob1")
    for number in range(70 * MAX_NICKS_PER_AUTHOR):
        known.record_nick(key(2 + number // MAX_NICKS_PER_AUTHOR), f"u{number}")
    known.record_nick(key(0), "zoe")
    assert meant(known, "@zoe") == meant(known, "@bob") == "node 0"
    assert "no user or node named" in meant(known, "@u0")


def test_a_new_key_is_told_once_with_what_it_cannot_read() -> None:
    """Whoever took the name must not read what was meant for the one before."""
    known = nodes("one", "one")
    known.record_member("one", key(0))
    assert meant(known, "@bob") == "node 0"
    known.record_direct_message(key(0))
    known.record_member("one", key(0), reachable=False)
    assert known.pop_undeliverable_count("one") is None
    known.record_direct_message(key(0))
    known.record_direct_message(key(0))
    known.record_member("one", key(1))
    assert (
        known.pop_undeliverable_count("one"),
        known.pop_undeliverable_count("one"),
    ) == (2, None)
    assert "new key" in meant(known, "@bob")
    assert meant(known, "@bob") == meant(known, "@bob@one") == "node 1"
