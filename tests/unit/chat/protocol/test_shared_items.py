"""Tests for sharing encryption keys and preferences between one person's devices."""

from functools import reduce
from itertools import permutations

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.protocol.core.encryption import NodeCipher
from gossipchat.chat.protocol.core.shared_items import (
    HeldItem,
    ItemKind,
    ReadPage,
    SharedItem,
    decode_items,
    deletion_secret_item,
    message_key_item,
    read_handover,
    write_handover,
)
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.log.entry import Entry
from testbed.team_builder import TeamBuilder
from tests.ciphers import cipher_of

NOW_MS = 1_700_000_000_000
CEILING = 2**60
DEVICE = AuthorKey(bytes(32))
KEY = bytes(range(32))
MUTE = SharedItem(ItemKind.CHOICE, b"mute #ops", b"1", version=NOW_MS)
KEYS = [
    message_key_item(EntryId(DEVICE, 1, 2), KEY),
    deletion_secret_item(DEVICE, KEY),
]


@pytest.fixture
def team() -> TeamBuilder:
    builder = TeamBuilder.of("anna", "bert")
    builder.link("phone", to="anna")
    return builder


def device(team: TeamBuilder, name: str) -> tuple[People, PersonId, NodeCipher]:
    people = People(team.device(name), roster=team.roster, person=team.person(name))
    return people, people.owner, cipher_of(team.identities[name])


def read(team: TeamBuilder, reader: str, author: str, body: bytes) -> list[SharedItem]:
    entry = Entry(order_key=1, wall_ms=NOW_MS, kind="handover", body=body)
    held = read_handover(*device(team, reader), team.device(author), entry, CEILING)
    return [each.item for each in held]


def test_only_a_persons_own_devices_can_read_or_write_their_shared_keys(
    team: TeamBuilder,
) -> None:
    people, anna, annas_cipher = device(team, "anna")
    *_, berts_cipher = device(team, "bert")
    genuine = write_handover(people, anna, annas_cipher, [MUTE, *KEYS]).body
    forged = write_handover(people, anna, berts_cipher, [MUTE, *KEYS]).body

    assert read(team, "phone", "anna", genuine) == [MUTE, *KEYS]
    assert read(team, "bert", "anna", genuine) == []
    assert read(team, "phone", "bert", forged) == []


def test_keys_from_a_removed_device_are_accepted_but_preferences_are_not(
    team: TeamBuilder,
) -> None:
    """
    Anna's phone shares keys and a mute with her other devices, and is then unlinked.
    """
    body = write_handover(*device(team, "phone"), [MUTE, *KEYS]).body
    team.unlink("phone", by="anna")

    assert read(team, "anna", "phone", body) == KEYS


def test_linked_device_drops_invalid_keys_and_versions_above_the_ceiling(
    team: TeamBuilder,
) -> None:
    invalid = [
        *(replace(item, value=b"\xff" * 32) for item in KEYS),
        *(replace(item, version=1) for item in KEYS),
        replace(KEYS[0], name=b"short"),
        message_key_item(EntryId(DEVICE, 1, 2), b"short"),
        deletion_secret_item(DEVICE, b"short"),
        message_key_item(EntryId(DEVICE, 1, 2**64 - 1), KEY),
        replace(MUTE, version=CEILING + 1),
    ]
    body = write_handover(*device(team, "phone"), [*invalid, MUTE]).body

    assert read(team, "anna", "phone", body) == [MUTE]


def test_handover_without_an_envelope_shares_nothing(team: TeamBuilder) -> None:
    assert read(team, "anna", "phone", b"junk") == []


def test_read_position_is_dropped_if_it_is_malformed_newer_than_its_entry_or_not_ours(
    team: TeamBuilder,
) -> None:
    own, berts = (
        msgpack.encode(ReadPage(person=team.person(name), subject="#ops"))
        for name in ("anna", "bert")
    )
    valid = SharedItem(ItemKind.READ_POSITION, b"page", own, version=1)
    invalid = [
        replace(valid, value=b"junk"),
        replace(valid, version=2),
        replace(valid, value=berts),
    ]
    body = write_handover(*device(team, "phone"), [*invalid, valid]).body

    assert read(team, "anna", "phone", body) == [valid]


def test_shared_preference_merges_to_the_same_value_in_any_arrival_order() -> None:
    first, second, third = (AuthorKey(bytes([number]) * 32) for number in range(3))
    arrivals = [
        HeldItem(replace(MUTE, value=b"2", version=NOW_MS - 1), frozenset([third])),
        HeldItem(replace(MUTE, value=b""), frozenset([third])),
        HeldItem(MUTE, frozenset([first])),
        HeldItem(MUTE, frozenset([second])),
    ]

    results = {reduce(HeldItem.merge, order) for order in permutations(arrivals)}

    assert results == {HeldItem(MUTE, frozenset([first, second]))}


def test_key_shared_between_devices_does_not_appear_in_log_output() -> None:
    assert repr(KEY)[2:-1] not in repr(HeldItem(KEYS[0], frozenset()))


def test_unknown_item_from_a_linked_device_is_skipped_and_the_others_are_decoded() -> (
    None
):
    note = {"items": [["sticker", b"name", b"value", 0], *KEYS], "later": True}

    assert decode_items(msgpack.encode(note)) == KEYS
