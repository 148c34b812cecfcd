"""Tests for encrypting direct messages and resolving their recipients."""

import os

import pytest
from msgspec.msgpack import encode
from msgspec.structs import replace

from gossipchat import effects
from gossipchat.chat import events
from gossipchat.chat.directory import MAX_USERS, Directory
from gossipchat.chat.encryption import NodeCipher
from gossipchat.chat.messages import AuthorIntroduction, MessageBody
from gossipchat.errors import RefusedError, UsageError
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author
from gossipchat.types import AuthorKey, RoomName, direct_conversation_name
from tests.unit.chat.builders import ANN, BOB, CARL, FakeChatNode, of_type, say

ANN_CIPHER, BOB_CIPHER, CARL_CIPHER = (
    NodeCipher(Author(key, 1), os.urandom) for key in (ANN, BOB, CARL)
)


def send_and_deliver(
    author: FakeChatNode, request: events.SayRequest, *others: FakeChatNode
) -> Entry:
    (published,) = of_type(effects.Publish, author.feed(request))
    for other in others:
        other.receive(published.batch)
    return published.batch.entries()[-1]


@pytest.mark.parametrize("kind", ["say", "emote", "notice"])
def test_direct_message_is_visible_only_to_sender_and_recipient(kind: str) -> None:
    ann, bob, carl = nodes = FakeChatNode(ANN), FakeChatNode(BOB), FakeChatNode(CARL)
    send_and_deliver(bob, say("hello", nick="bob"), ann, carl)
    assert (
        b"psst" not in send_and_deliver(ann, say("psst", kind, "@Bob"), bob, carl).body
    )
    last, kind = [node.messages[-1] for node in nodes], kind.replace("say", "private")
    assert [
        (
            message.room,
            message.nick,
            message.to,
            message.kind,
            message.text,
            message.peer,
        )
        for message in last
    ] == [
        ("@bob", "ann", "bob", kind, "psst", BOB_CIPHER.local_key),
        ("@ann", "ann", "bob", kind, "psst", ANN_CIPHER.local_key),
        (None, "?", "", "private", "", None),
    ]
    assert send_and_deliver(bob, say("what?", room="@ann", nick="bob")).after == (
        last[0].id,
    )


@pytest.mark.parametrize("kind", ["x-odd", "hide", "kick"])
def test_nicks_and_kind_of_a_received_direct_message_are_sanitized(
    kind: str,
) -> None:
    plain = encode(MessageBody("a\nb", "text", kind=kind, peer="c d"))
    bob, entry = (
        FakeChatNode(BOB),
        Entry(1, 1, (), "private", ANN_CIPHER.encrypt(BOB_CIPHER.local_key, plain)),
    )
    bob.receive(Author(ANN, 1).compose([entry]))
    assert [(message.nick, message.to, message.kind) for message in bob.messages] == [
        ("ab", "cd", "private")
    ]


def test_ciphertext_reveals_length_only_to_the_next_power_of_two() -> None:
    lengths = (0, 63, 64, 127, 8192, 16383)
    sizes = [
        len(ANN_CIPHER.encrypt(BOB_CIPHER.local_key, bytes(length)))
        for length in lengths
    ]
    assert sizes[::2] == sizes[1::2] and sizes[2] - sizes[1] == 64
    with pytest.raises(UsageError, match="at most"):
        ANN_CIPHER.encrypt(BOB_CIPHER.local_key, bytes(16384))


def test_decryption_fails_if_the_reader_author_or_ciphertext_is_wrong() -> None:
    body = ANN_CIPHER.encrypt(BOB_CIPHER.local_key, b"psst")
    assert ANN_CIPHER.decrypt(ANN_CIPHER.local_key, body) == (
        BOB_CIPHER.local_key,
        b"psst",
    )
    assert BOB_CIPHER.decrypt(ANN_CIPHER.local_key, body) == (
        ANN_CIPHER.local_key,
        b"psst",
    )
    assert (
        CARL_CIPHER.decrypt(ANN_CIPHER.local_key, body)[1]
        == BOB_CIPHER.decrypt(CARL_CIPHER.local_key, body)[1]
        == b""
    )
    for at, byte in enumerate(body):
        modified = body[:at] + bytes([byte ^ 1]) + body[at + 1 :]
        assert not all(
            cipher.decrypt(ANN_CIPHER.local_key, modified)[1]
            for cipher in (ANN_CIPHER, BOB_CIPHER)
        ), at


def test_node_can_encrypt_to_itself_but_not_to_a_small_order_key() -> None:
    assert ANN_CIPHER.decrypt(
        ANN_CIPHER.local_key, ANN_CIPHER.encrypt(ANN_CIPHER.local_key, b"psst")
    ) == (
        ANN_CIPHER.local_key,
        b"psst",
    )
    _, envelope = ANN_CIPHER.make_envelope(
        BOB_CIPHER.local_key, [BOB_CIPHER.local_key], b"psst"
    )
    for small in (AuthorKey(n.to_bytes(32, "little")) for n in (0, 1, 2**255 - 20)):
        assert not any(
            BOB_CIPHER.open_envelope(
                BOB_CIPHER.local_key, ANN_CIPHER.local_key, replace(envelope, pen=small)
            )
        )
        with pytest.raises(RefusedError):
            ANN_CIPHER.encrypt(small, b"psst")


def test_room_envelope_cannot_be_opened_as_a_direct_message() -> None:
    _, envelope = ANN_CIPHER.make_envelope(
        BOB_CIPHER.local_key + bytes(16), [BOB_CIPHER.local_key], b"psst"
    )
    assert not any(
        BOB_CIPHER.open_envelope(BOB_CIPHER.local_key, ANN_CIPHER.local_key, envelope)
    )


def key(number: int) -> AuthorKey:
    return AuthorKey(number.to_bytes(2) * 16)


def directory_of(*names: str) -> Directory:
    """Build a directory of nodes, introduced in order, each with a user named bob."""
    directory = Directory(events.StoredChat())
    for number, name in enumerate(names):
        directory.record_introduction(
            key(number), AuthorIntroduction(name, nick="bob"), number
        )
    return directory


def resolve(directory: Directory, typed: str) -> str:
    """Resolve a recipient to ``node N``, or return the error message."""
    try:
        conversation = directory.expand_nick_suffix(direct_conversation_name(typed))
        return f"node {directory.resolve(conversation)[1]}"
    except RefusedError as exc:
        return str(exc)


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
        ("@one", "node 0"),  # A verified member name overrides an introduction.
        ("@silent", "no chat data received"),
    ],
)
def test_recipient_resolves_to_exactly_one_node_or_is_rejected(
    typed: str, answer: str
) -> None:
    directory = directory_of("one", "Two", "one")
    for name in ("one", "new-one", "old-one", "new-one"):
        directory.record_member(name, key(0))
    directory.record_member("silent", key(3))
    assert answer in resolve(directory, typed)
    assert directory.peer_of(RoomName("@two")) == key(1)


def test_full_directory_evicts_nicks_from_the_node_that_has_the_most() -> None:
    directory = directory_of("one", "two")
    directory.record_nick(key(0), "zoe")
    for number in range(MAX_USERS):
        directory.record_nick(key(1), f"bob{number}")
        directory.record_nick(key(1), "ann")
    assert resolve(directory, "@ann") == "node 1"
    assert resolve(directory, "@zoe") == resolve(directory, "@bob") == "node 0"
    assert "no user or node named" in resolve(directory, "@bob1")


def test_new_node_can_be_addressed_after_a_flood_of_long_node_names() -> None:
    directory = directory_of("one")
    for number in range(2, 3000):
        directory.record_member(f"{number}🙂".ljust(500), key(number))

    directory.record_member("two", key(1))
    directory.record_introduction(key(1), AuthorIntroduction("two"), 1)

    assert resolve(directory, "@two") == "node 1"
    assert directory.memory_usage()[0].is_exhausted


def test_key_change_is_reported_once_with_the_number_of_lost_messages() -> None:
    """A node that takes over a name must not get messages meant for the old node."""
    directory = directory_of("one", "one")
    directory.record_member("one", key(0))
    assert resolve(directory, "@bob") == "node 0"
    directory.record_direct_message(key(0))
    directory.record_member("one", key(0), reachable=False)
    assert directory.pop_undeliverable_count("one") is None
    directory.record_direct_message(key(0))
    directory.record_direct_message(key(0))
    directory.record_member("one", key(1))
    assert (
        directory.pop_undeliverable_count("one"),
        directory.pop_undeliverable_count("one"),
    ) == (2, None)
    assert "new key" in resolve(directory, "@bob")
    assert resolve(directory, "@bob") == resolve(directory, "@bob@one") == "node 1"
