"""Tests for addressing and encrypting direct messages."""

import os
from hashlib import sha512
from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.msgpack import encode
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, EntryId, Reference
from gossipchat.chat.model.bodies import (
    MAX_MENTIONS,
    Archive,
    Emote,
    Hide,
    Kick,
    Notice,
    Redaction,
    Say,
    SendableBody,
    Topic,
)
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.chat.model.entries import MAX_TEXT_BYTES, EntryKind, MessagePayload
from gossipchat.chat.protocol.core.encryption import DIRECT_CONTEXT, NodeCipher
from gossipchat.chat.protocol.core.local_devices import LocalDevice, LocalDevices
from gossipchat.chat.team.encryption_keys import seal
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.identity.statements import NameStatement
from gossipchat.chat.team.person import OWNER, AccountId
from gossipchat.cluster.effects import RequestRejected
from gossipchat.cluster.log.feed import Author
from testbed.simulator.encryption import seal_with
from tests.ciphers import cipher_of, published_key_of, readers
from tests.multinode.room_nodes import Node
from tests.unit.chat.protocol.builders import (
    ANN,
    BOB,
    CARL,
    catch_up,
    chat_node,
    key_of,
    of_type,
    owner_of,
    raw_entry,
    rejection_of,
    say,
)

ANN_CIPHER, BOB_CIPHER, CARL_CIPHER = map(cipher_of, (ANN, BOB, CARL))
ANN_KEY, BOB_KEY, CARL_KEY = map(key_of, (ANN, BOB, CARL))
ANN_AND_BOB = DirectConversation.between(owner_of(ANN), owner_of(BOB))
TARGET = Reference(EntryId(ANN_KEY, 7, 3), order_key=1)
ROOM_ONLY_BODIES = (
    Topic(text="topic"),
    Hide(target=TARGET),
    Kick(person=owner_of(BOB)),
    Archive(is_archived=True),
)


def decrypt(cipher: NodeCipher, by: AuthorKey, body: bytes) -> bytes:
    """Decrypt a direct message on a node whose only device has this cipher."""
    people = People(cipher.local_key, ())
    device = LocalDevice(
        person=people.owner, account=OWNER, author=Author(ANN, 7), cipher=cipher
    )
    return LocalDevices(device, people).decrypt(by, body)


def acquainted_nodes() -> tuple[Node, Node]:
    """Start Ann's and Bob's nodes, and let them learn each other's names."""
    ann = chat_node()
    bob = chat_node("bob")
    catch_up(ann, bob)
    catch_up(bob, ann)
    return ann, bob


@pytest.mark.parametrize("kind", [Say, Emote, Notice])
def test_direct_message_is_visible_only_to_sender_and_recipient(
    kind: type[Say | Emote | Notice],
) -> None:
    ann, bob = acquainted_nodes()
    carl = chat_node("carl")
    body = kind(text="psst")

    ann.feed(say(body, ANN_AND_BOB))
    catch_up(bob, ann)
    catch_up(carl, ann)

    assert b"psst" not in ann.batches()[-1].encoded
    assert carl.delivered == []
    for node in (ann, bob):
        (message,) = node.delivered
        assert message.conversation == ANN_AND_BOB
        assert message.sender == ann.owner
        assert message.body == body


def test_longest_text_fits_in_a_direct_message_with_all_optional_fields() -> None:
    """The mentions have the longest handles, and the token is maximal."""
    ann, bob = acquainted_nodes()
    handles = [f"{'字' * 30}{number:02}" for number in range(MAX_MENTIONS)]
    for number, handle in enumerate(handles):
        ann.chat.people.local.create_bot(AccountId(str(number)), handle)
    mentions = "".join(f"@{handle} " for handle in handles)
    text = mentions + "x" * (MAX_TEXT_BYTES - len(mentions.encode()))

    ann.feed(say(text, ANN_AND_BOB, token="🦆" * 64))
    catch_up(bob, ann)

    (message,) = bob.delivered
    assert isinstance(message.body, Say)
    assert message.body.text == text
    assert len(message.body.mentions) == MAX_MENTIONS


@pytest.mark.parametrize("body", ROOM_ONLY_BODIES)
def test_room_only_message_type_is_neither_sent_nor_shown_as_a_direct_message(
    body: SendableBody,
) -> None:
    ann, bob = acquainted_nodes()
    assert "direct message" in rejection_of(ann, body, ANN_AND_BOB)

    plaintext = encode(MessagePayload(body=body, to=bob.owner))
    encrypted = ANN_CIPHER.encrypt(plaintext, readers(BOB))
    entry = raw_entry(EntryKind.DIRECT_MESSAGE, encrypted)
    bob.receive_together(Author(ANN, 1).compose([entry]))
    assert bob.delivered == []


def test_person_cannot_write_to_a_conversation_between_other_people() -> None:
    ann, bob = acquainted_nodes()
    others = DirectConversation.between(bob.owner, owner_of(CARL))
    assert "other people" in rejection_of(ann, "hi", others)


def test_direct_message_copied_into_another_nodes_log_is_not_shown_as_theirs() -> None:
    ann, bob = acquainted_nodes()
    ann.feed(say("psst", ANN_AND_BOB))
    original = ann.batches()[-1].entries()[-1]

    bob.receive_together(
        Author(CARL, 1).compose([raw_entry(original.kind, original.body)])
    )

    assert bob.delivered == []


def test_direct_message_to_an_unknown_person_is_rejected() -> None:
    assert "no key is known" in rejection_of(chat_node(), "hi", ANN_AND_BOB)


def test_direct_message_to_a_removed_account_is_rejected_unless_it_is_a_deletion() -> (
    None
):
    ann, _ = acquainted_nodes()
    zoe = ann.chat.people.local.create_bot(AccountId("1"), "zoe")
    with_zoe = DirectConversation.between(ann.owner, zoe.id)
    assert not rejection_of(ann, "hi", with_zoe)
    (sent,) = ann.delivered

    ann.chat.people.local.remove(zoe.id)

    assert "has been removed" in rejection_of(ann, "hi", with_zoe)
    assert not rejection_of(
        ann, Redaction(target=Reference(sent.id, sent.order_key)), with_zoe
    )


def test_direct_message_is_refused_until_the_recipients_new_key_is_accepted() -> None:
    ann, _ = acquainted_nodes()
    new_bob = chat_node("bob", seed="carl")
    catch_up(ann, new_bob)
    conversation = DirectConversation.between(ann.owner, new_bob.owner)
    assert "key" in rejection_of(ann, "psst", conversation)

    ann.chat.people.trust.accept_key(new_bob.owner, ann.chat.people.owner)

    assert not rejection_of(ann, "psst", conversation)


@pytest.mark.parametrize(
    ("shortest", "longest"), [(0, 63), (64, 127), (2048, 4095), (28_672, 32_767)]
)
def test_ciphertext_reveals_only_the_approximate_length(
    shortest: int, longest: int
) -> None:
    def encrypted_size(length: int) -> int:
        return len(ANN_CIPHER.encrypt(bytes(length), readers(BOB)))

    assert encrypted_size(shortest) == encrypted_size(longest)
    assert encrypted_size(longest) < encrypted_size(longest + 1)


def test_every_device_of_sender_and_recipient_can_decrypt_a_direct_message() -> None:
    body = ANN_CIPHER.encrypt(b"psst", readers(BOB, CARL))
    for cipher in (ANN_CIPHER, BOB_CIPHER, CARL_CIPHER):
        assert decrypt(cipher, ANN_KEY, body) == b"psst"


def test_decryption_fails_if_the_reader_author_or_ciphertext_is_wrong() -> None:
    body = ANN_CIPHER.encrypt(b"psst", readers(BOB))
    assert decrypt(CARL_CIPHER, ANN_KEY, body) == b""
    assert decrypt(BOB_CIPHER, CARL_KEY, body) == b""
    for at, byte in enumerate(body):
        modified = body[:at] + bytes([byte ^ 1]) + body[at + 1 :]
        ciphers = (ANN_CIPHER, BOB_CIPHER)
        assert not all(decrypt(cipher, ANN_KEY, modified) for cipher in ciphers), at


def test_node_can_encrypt_to_itself_but_not_to_a_small_order_key() -> None:
    assert decrypt(ANN_CIPHER, ANN_KEY, ANN_CIPHER.encrypt(b"psst", {})) == b"psst"
    _, envelope = ANN_CIPHER.make_envelope(DIRECT_CONTEXT, readers(BOB), b"psst")
    for number in (0, 1, 2**255 - 20):
        small = number.to_bytes(32, "little")
        sealed = {id: small + secret[32:] for id, secret in envelope.sealed.items()}
        assert not decrypt(
            BOB_CIPHER, ANN_KEY, encode(replace(envelope, sealed=sealed))
        )
        with pytest.raises(RefusedError):
            ANN_CIPHER.encrypt(b"psst", {BOB_KEY: small})


@pytest.mark.promise("private-text")
def test_identity_key_does_not_decrypt_without_the_encryption_key() -> None:
    body = ANN_CIPHER.encrypt(b"psst", readers(BOB))
    converted = sha512(BOB.private_bytes_raw()).digest()[:32]

    for secret in (BOB.private_bytes_raw(), converted):
        key = X25519PrivateKey.from_private_bytes(secret)
        assert not decrypt(NodeCipher(BOB_KEY, key, os.urandom, seal), ANN_KEY, body)


def test_simulated_hpke_is_repeatable_and_the_library_decrypts_it() -> None:
    public_key = published_key_of(BOB).key
    first, second = (
        seal_with(Random(1).randbytes, public_key, b"info", b"psst") for _ in range(2)
    )

    assert first is not None
    assert first == second
    assert BOB_CIPHER.unseal(b"info", first) == b"psst"


@pytest.mark.promise("private-text")
def test_encryption_key_that_the_recipient_has_not_signed_is_not_used() -> None:
    ann, bob = acquainted_nodes()
    forged = NameStatement(
        number=9, handle="bob", encryption_key=published_key_of(CARL)
    )
    ann.chat.people.apply(forged, EntryId(bob.key, 7, 9))

    (rejected,) = of_type(RequestRejected, ann.feed(say("psst", ANN_AND_BOB)))

    assert "no key is known for bob" in str(rejected)


def test_private_room_ciphertext_cannot_be_decrypted_as_a_direct_message() -> None:
    _, envelope = ANN_CIPHER.make_envelope(ANN_KEY + bytes(16), readers(BOB), b"psst")
    assert not decrypt(BOB_CIPHER, ANN_KEY, encode(envelope))
