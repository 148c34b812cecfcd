"""Tests for typing hints, the datagrams that report that a person is typing."""

import pytest
from msgspec import msgpack

from gossipchat.base.types import AuthorKey
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.chat.protocol.core.events import LocalInput, LocalTyping, PersonTyping
from gossipchat.chat.protocol.delivery.typing_hints import DOMAIN, MIN_HINT_INTERVAL
from gossipchat.chat.team.encryption_keys import seal
from gossipchat.cluster.effects import Notify
from gossipchat.cluster.log.batch import SIGNATURE_BYTES
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    SendDatagram,
    TypingDatagram,
)
from tests.ciphers import cipher_of, published_key_of
from tests.multinode.room_nodes import ROOM, Node, play
from tests.unit.chat.protocol.builders import (
    ANN,
    BOB,
    CARL,
    LOBBY_ROOM,
    catch_up,
    chat_node,
    of_type,
    owner_of,
)

ANN_AND_BOB = DirectConversation.between(owner_of(ANN), owner_of(BOB))
ANN_IS_TYPING = [Notify(PersonTyping(owner_of(ANN), ANN_AND_BOB))]


def acquainted_nodes(*handles: str) -> list[Node]:
    nodes = [chat_node(handle) for handle in handles]
    for node in nodes:
        catch_up(node, *(other for other in nodes if other is not node))
    return nodes


def hint_to_bob(ann: Node) -> SendDatagram:
    (sent,) = of_type(SendDatagram, ann.feed(LocalTyping(ann.owner, ANN_AND_BOB)))
    return sent


def test_typing_indicator_for_a_direct_message_goes_only_to_the_other_person() -> None:
    ann, bob, _ = acquainted_nodes("ann", "bob", "carl")

    effects = ann.feed(LocalTyping(ann.owner, ANN_AND_BOB))

    (sent,) = of_type(SendDatagram, effects)
    assert effects == [*ANN_IS_TYPING, sent]
    assert sent.to == bob.key
    assert bob.feed(DatagramMessage(ann.key, sent.datagram)) == ANN_IS_TYPING


@pytest.mark.promise("private-text")
def test_typing_indicator_cannot_be_read_redirected_reflected_or_altered() -> None:
    """
    Carl has the cluster key and relays Ann's typing hint to Bob. He must not be able to
    decrypt the hint, change its sender or content, or send it back to Ann.
    """
    ann, bob, carl = acquainted_nodes("ann", "bob", "carl")
    hint = hint_to_bob(ann).datagram
    assert isinstance(hint, TypingDatagram)
    ann.advance(MIN_HINT_INTERVAL)

    assert ann.owner.encode() not in hint.box
    assert carl.feed(DatagramMessage(ann.key, hint)) == []
    assert bob.feed(DatagramMessage(carl.key, hint)) == []
    assert ann.feed(DatagramMessage(bob.key, hint)) == []
    assert bob.feed(DatagramMessage(AuthorKey(bytes(32)), hint)) == []
    for box in (b"", hint.box[:-1], hint.box[::-1]):
        assert bob.feed(DatagramMessage(ann.key, TypingDatagram(box=box))) == []


@pytest.mark.promise("private-text")
def test_typing_indicator_that_its_sender_has_not_signed_is_dropped() -> None:
    """Anyone can seal a hint for Bob, so only the signature shows that it is Ann's."""
    ann, bob = acquainted_nodes("ann", "bob")
    hint = hint_to_bob(ann).datagram
    assert isinstance(hint, TypingDatagram)
    context = DOMAIN + ann.key + bob.key + bytes(32)
    signed = cipher_of(BOB).unseal(context, hint.box)
    assert signed is not None
    plaintext = signed[SIGNATURE_BYTES:]

    for signer, expected in ((CARL, []), (ANN, ANN_IS_TYPING)):
        signature = signer.sign(context + plaintext)
        box = seal(published_key_of(BOB).key, context, signature + plaintext)
        assert box is not None
        assert bob.feed(DatagramMessage(ann.key, TypingDatagram(box=box))) == expected


@pytest.mark.promise("private-text")
def test_modified_node_cannot_send_a_typing_indicator_for_someone_else() -> None:
    """
    Carl's node is modified to treat Ann as its owner, so it sends a hint in her name.
    """
    ann, bob, carl = acquainted_nodes("ann", "bob", "carl")
    carl.chat.people.records.owner = ann.owner

    effects = carl.feed(LocalTyping(ann.owner, ANN_AND_BOB))

    (forged,) = (sent for sent in of_type(SendDatagram, effects) if sent.to == bob.key)
    assert bob.feed(DatagramMessage(carl.key, forged.datagram)) == []


def test_typing_indicators_are_rate_limited_and_cannot_be_replayed() -> None:
    ann, bob = acquainted_nodes("ann", "bob")
    received = DatagramMessage(ann.key, hint_to_bob(ann).datagram)

    assert ann.feed(LocalTyping(ann.owner, ANN_AND_BOB)) == []
    assert bob.feed(*[received] * 100) == ANN_IS_TYPING

    bob.advance(MIN_HINT_INTERVAL)
    assert bob.feed(received) == []


def test_no_typing_indicator_is_sent_where_a_message_would_be_refused() -> None:
    (ann, _) = acquainted_nodes("ann", "bob")
    impostor = chat_node("bob", seed="carl")
    catch_up(ann, impostor)
    ann.perform("archive", room=LOBBY_ROOM)

    for conversation in (
        DirectConversation.between(ann.owner, impostor.owner),
        LOBBY_ROOM,
    ):
        ann.advance(MIN_HINT_INTERVAL)
        assert ann.feed(LocalTyping(ann.owner, conversation)) == []


def test_typing_indicator_for_a_private_room_that_is_still_unknown_is_dropped() -> None:
    ann, bob = acquainted_nodes("ann", "bob")
    play("ann found; ann invite bob", ann)

    (sent,) = of_type(SendDatagram, ann.feed(LocalTyping(ann.owner, ROOM)))

    assert bob.feed(DatagramMessage(ann.key, sent.datagram)) == []


@pytest.mark.parametrize("is_disk_failing", [False, True])
def test_typing_indicator_is_dropped_if_the_rooms_members_cannot_be_read_from_disk(
    is_disk_failing: bool,
) -> None:
    ann, bob = acquainted_nodes("ann", "bob")
    hint = {"person": ann.owner, "order_key": 1, "public_room": LOBBY_ROOM.name}
    plaintext = msgpack.encode(hint) + b"\x80"
    context = DOMAIN + ann.key + bob.key + bytes(32)
    signed = ANN.sign(context + plaintext) + plaintext
    box = seal(published_key_of(BOB).key, context, signed)
    assert box is not None
    bob.chat.rules.clear()
    if is_disk_failing:
        bob.database.execute("ALTER TABLE actions RENAME TO elsewhere")

    effects = bob.feed(DatagramMessage(ann.key, TypingDatagram(box=box)))

    typing = Notify(PersonTyping(ann.owner, LOBBY_ROOM))
    assert effects == ([] if is_disk_failing else [typing])


def test_input_is_not_reported_to_other_people() -> None:
    ann, _ = acquainted_nodes("ann", "bob")

    assert ann.feed(LocalInput(ann.owner, ANN_AND_BOB)) == []
