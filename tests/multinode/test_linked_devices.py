"""Tests that a person's linked devices behave as one, with real chat and storage."""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest
from msgspec import msgpack
from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from gossipchat.base.containers import batched
from gossipchat.base.errors import RefusedError
from gossipchat.base.types import MAX_SEQ, EntryId, Reference
from gossipchat.base.warnings import Audience
from gossipchat.chat.model.bodies import Edit, Invitation, Redaction, Say
from gossipchat.chat.model.conversation import (
    DirectConversation,
    NotifyLevel,
    PublicRoom,
)
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.model.presence_types import Presence
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core.encryption import DIRECT_CONTEXT, Envelope
from gossipchat.chat.protocol.core.events import MessagesOpened, SharePreferences
from gossipchat.chat.protocol.core.shared_items import (
    AUTHOR_PREFIX_BYTES,
    MAX_ITEMS,
    MAX_ITEMS_PER_ENTRY,
    ItemKind,
    ReadPage,
    ReadRange,
    deletion_secret_item,
    message_key_item,
    write_handover,
)
from gossipchat.chat.protocol.devices.handovers import (
    PREFERENCE_BURST,
    PREFERENCE_INTERVAL,
    RETRY_DELAY,
)
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.handovers import MAX_STEP_BYTES, read_shared_items
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.chains import CutoffTip
from gossipchat.cluster.log.entry import MAX_ORDER_KEY, Entry, lock_of
from gossipchat.cluster.log.feed import Author, derive_deletion_key
from testbed.deferreds import result_of
from testbed.team_builder import TeamBuilder
from tests.ciphers import cipher_of, readers
from tests.multinode.devices import Device, Devices
from tests.multinode.room_nodes import Node
from tests.unit.chat.protocol.builders import of_type, raw_entry, say

LOBBY = PublicRoom(RoomName("#lobby"))
OPS = PublicRoom(RoomName("#ops"))


@pytest.fixture
def team() -> Iterator[Devices]:
    devices = Devices()
    yield devices
    for device in devices.all:
        device.stop()


def is_handover(batch: Batch) -> bool:
    return any(entry.kind == EntryKind.HANDOVER for entry in batch.entries())


def warnings_of(device: Device) -> list[str]:
    return [
        each.detail
        for each in device.member.warnings.problems()
        if each.kind.audience is Audience.OWNER
    ]


def exchange_through(carrier: Device, devices: list[Device]) -> None:
    """Sync some devices through an intermediary, never directly with each other."""
    for _ in range(3):
        carrier.pull(*devices)
        for device in devices:
            device.pull(carrier)


def keys_known_to(device: Device, sender: Device, id: EntryId) -> list[bytes]:
    """
    Return the candidate keys that a device could derive to delete a message. Nodes
    erase a message only when they are given the key that matches its header.
    """
    handovers = chat_of(device.peer).handovers
    secrets = handovers.deletion_secrets(device.people.owner, sender.key)
    order_key = sender.entry(id).order_key
    return [derive_deletion_key(secret, id, order_key) for secret in secrets]


@pytest.mark.full
def test_restarting_devices_writes_nothing_to_the_log(team: Devices) -> None:
    laptop, bert = team.laptop, team.bert
    phone = team.link("phone")
    room = result_of(laptop.owner.rooms.create_private("plans"))
    laptop.say(room, "private")
    laptop.say(laptop.direct(bert), "direct")
    phone.say(LOBBY, "public")
    exchange_through(bert, [laptop, phone])
    batches = [device.batches() for device in team.all]

    for device in team.all:
        device.restart()
        device.settle(10)

    assert [device.batches() for device in team.all] == batches


# --- Direct messages ------------------------------------------------------------------


@pytest.mark.promise("theft")
def test_direct_message_is_encrypted_for_current_devices_only(team: Devices) -> None:
    phone = team.link("phone")
    tablet = team.link("tablet")
    team.unlink(tablet)

    received = team.bert.say(team.bert.direct(phone), "hello")
    sent = phone.say(phone.direct(team.bert), "hi")

    for sender, id in ((team.bert, received), (phone, sent)):
        envelope = msgpack.decode(sender.entry(id).body, type=Envelope)
        expected = {team.laptop.key, phone.key, team.bert.key}
        assert envelope.readers_among(expected) == expected
        assert len(envelope.sealed) == len(expected)
    team.laptop.pull(team.bert, phone)
    assert team.laptop.texts(phone.direct(team.bert)) == ["hello", "hi"]


@pytest.mark.promise("team-recovery")
@pytest.mark.parametrize("keys_first", [False, True])
def test_new_device_gets_earlier_messages_without_meeting_the_first_device(
    team: Devices, *, keys_first: bool
) -> None:
    """
    Anna's laptop and her new phone never connect to each other, so the keys for her
    earlier direct messages travel through Bert's node. The phone may receive the keys
    before or after the messages.
    """
    laptop, bert = team.laptop, team.bert
    direct = laptop.direct(bert)
    bert.say(direct, "received")
    laptop.pull(bert)
    laptop.say(direct, "sent")
    phone = team.link("phone")
    assert warnings_of(phone)
    bert.pull(laptop)

    order = sorted(bert.batches(), key=lambda batch: is_handover(batch) != keys_first)
    phone.receive(order)
    phone.settle()

    assert phone.texts(direct) == ["received", "sent"]
    assert not warnings_of(phone)
    assert phone.state(direct).unread == 1


def test_new_device_can_read_a_message_from_a_sender_who_is_unaware_of_it(
    team: Devices,
) -> None:
    phone = team.link("phone", unaware=[team.bert])
    direct = phone.direct(team.bert)
    phone.pull(team.laptop)
    team.bert.say(direct, "from the other side")
    phone.pull(team.bert)
    assert phone.texts(direct) == []

    team.laptop.pull(team.bert)
    phone.pull(team.laptop)

    assert phone.texts(direct) == ["from the other side"]


@pytest.mark.full
def test_key_transfer_to_a_new_device_resumes_after_a_crash_without_repeats(
    team: Devices,
) -> None:
    laptop = team.laptop
    direct = laptop.direct(team.bert)
    texts = [f"message {number}" for number in range(MAX_ITEMS_PER_ENTRY + 1)]
    for text in texts:
        laptop.say(direct, text)
    phone = team.link("phone")
    while laptop.handovers_written() < 2:
        laptop.settle(0.1)

    laptop.restart()
    phone.receive(laptop.batches())
    assert 0 < len(phone.texts(direct)) < len(texts)
    phone.restart()
    phone.pull(laptop)

    assert phone.texts(direct) == texts
    # The deletion secret, two entries of keys, and the note that all have been sent.
    assert laptop.handovers_written() == 4
    written = (4, phone.handovers_written())
    for device, other in ((laptop, phone), (phone, laptop)):
        device.restart()
        device.pull(other)
    assert (laptop.handovers_written(), phone.handovers_written()) == written


def test_key_transfer_to_a_new_device_is_retried_after_a_failed_write(
    team: Devices,
) -> None:
    laptop = team.laptop
    direct = laptop.direct(team.bert)
    laptop.say(direct, "hello")
    phone = team.link("phone")
    with closing(sqlite3.connect(laptop.database.path)) as intruder:
        intruder.execute("ALTER TABLE shared_items RENAME TO elsewhere")
        laptop.settle(1)
        assert laptop.handovers_written() == 0
        intruder.execute("ALTER TABLE elsewhere RENAME TO shared_items")

    laptop.settle(RETRY_DELAY)
    phone.pull(laptop)

    assert phone.texts(direct) == ["hello"]


@pytest.mark.parametrize(
    ("kind", "recipient", "is_shown"),
    [
        (EntryKind.DIRECT_MESSAGE, "anna", True),
        (EntryKind.DIRECT_MESSAGE, "cleo", False),
        (EntryKind.DIRECT_MESSAGE, None, False),
        ("x-future", "anna", False),
    ],
)
def test_shared_key_reveals_only_a_direct_message_of_the_devices_own_person(
    kind: str, recipient: str | None, is_shown: bool
) -> None:
    builder = TeamBuilder.of("anna", "bert", "cleo")
    builder.link("phone", to="anna")
    laptop, phone, bert = (
        Node(name, team=builder) for name in ("anna", "phone", "bert")
    )
    to = None if recipient is None else builder.person(recipient)
    plaintext = msgpack.encode(MessagePayload(body=Say(text="psst"), to=to))
    key, envelope = cipher_of(bert.signing_key).make_envelope(
        DIRECT_CONTEXT, readers(laptop.signing_key), plaintext
    )
    entry = raw_entry(kind, msgpack.encode(envelope))
    message = Author(bert.signing_key, 1 << 40).compose([entry])
    item = message_key_item(message.feed.entry(message.first), key)
    cipher = cipher_of(laptop.signing_key)
    handover = write_handover(laptop.chat.people, laptop.owner, cipher, [item])

    phone.receive([message, laptop.forge(handover)])

    stored = phone.database.execute("SELECT text FROM entries").fetchall()
    assert stored == [("psst",)] * is_shown


def test_new_device_decrypts_long_messages_in_steps_of_limited_size() -> None:
    builder = TeamBuilder.of("anna", "bert")
    laptop = Node("anna", team=builder)
    direct = DirectConversation.between(laptop.owner, builder.person("bert"))
    text = "x" * 30_000
    per_step = MAX_STEP_BYTES // len(text) + 1
    for _ in range(per_step + 1):
        laptop.feed(say(text, direct, sender=laptop.owner))
    builder.link("phone", to="anna")
    laptop.follow(builder)
    phone = Node("phone", team=builder)

    phone.receive(laptop.batches())

    steps = of_type(MessagesOpened, phone.effects)
    assert [len(step.messages) for step in steps if step.messages] == [per_step, 1]


def test_reply_that_a_new_device_decrypts_before_its_parent_is_held_back() -> None:
    builder = TeamBuilder.of("anna", "bert")
    laptop, bert = (Node(name, team=builder) for name in ("anna", "bert"))
    direct = DirectConversation.between(laptop.owner, bert.owner)
    bert.feed(say("question", direct, sender=bert.owner))
    laptop.receive(bert.batches())
    parent = Reference(laptop.delivered[0].id, laptop.delivered[0].order_key)
    laptop.feed(say(Say(text="answer", reply_to=parent), direct, sender=laptop.owner))
    builder.link("phone", to="anna")
    laptop.follow(builder)
    phone = Node("phone", team=builder, config=ChatConfig())

    phone.receive(each for each in laptop.batches() if each.feed.author == laptop.key)
    assert phone.delivered_texts() == []
    phone.receive(bert.batches())

    assert phone.delivered_texts() == ["question", "answer"]


def test_second_linked_device_passes_message_keys_on_to_a_third(team: Devices) -> None:
    laptop = team.laptop
    direct = laptop.direct(team.bert)
    first = laptop.say(direct, "before both")
    result_of(laptop.owner.mutes.mute(OPS))
    phone = team.link("phone")
    phone.pull(laptop)

    tablet = team.link("tablet", unaware=[laptop])
    tablet.pull(phone)

    assert tablet.texts(direct) == ["before both"]
    assert tablet.owner.mutes.all() == [OPS]
    result_of(tablet.owner.sending.delete(first))
    assert tablet.entry(first).is_erased


@pytest.mark.promise("theft")
def test_keys_of_a_bot_are_not_shared_with_a_linked_device(
    team: Devices,
) -> None:
    """
    Cara is a bot on Anna's laptop. Anna's new phone must not receive the keys to
    read or delete Cara's messages.
    """
    laptop = team.laptop
    cara = laptop.view(laptop.people.create_bot("cara").id)
    private = cara.names.direct(team.bert.people.owner)
    result_of(cara.sending.send(private, Say(text="not for anna")))
    public = result_of(cara.sending.send(LOBBY, Say(text="cara's")))

    phone = team.link("phone")
    phone.pull(laptop)

    assert phone.texts(private) == []
    assert not phone.database.reader.database.execute(
        "SELECT * FROM message_keys"
    ).fetchall()
    locks = [lock_of(key) for key in keys_known_to(phone, laptop, public)]
    assert locks
    assert laptop.entry(public).lock not in locks


# --- Editing and deleting -------------------------------------------------------------


@pytest.mark.full
def test_linked_device_can_edit_unreact_and_delete_while_the_sender_is_offline(
    team: Devices,
) -> None:
    laptop, bert = team.laptop, team.bert
    direct = laptop.direct(bert)
    public = laptop.say(LOBBY, "hunter2")
    private = laptop.say(direct, "hunter3")
    reaction = result_of(laptop.owner.sending.react(public, "👍"))
    phone = team.link("phone")
    phone.pull(laptop)

    edit = result_of(phone.owner.sending.edit(public, "hunter4"))
    result_of(phone.owner.sending.unreact(public, "👍"))
    bert.pull(phone)
    edited = result_of(bert.owner.history.message(public))
    assert edited is not None
    assert (edited.text, edited.reactions) == ("hunter4", ())
    result_of(phone.owner.sending.delete(public))
    result_of(phone.owner.sending.delete(private))

    for device in (phone, bert, laptop):
        device.pull(phone)
        assert all(
            device.entry(id).is_erased for id in (public, private, edit, reaction)
        )
        assert device.texts(LOBBY) == device.texts(direct) == [""]


def test_oldest_deletion_secret_is_forgotten_at_the_limit() -> None:
    builder = TeamBuilder.of("anna")
    builder.link("phone", to="anna")
    laptop, phone = (Node(name, team=builder) for name in ("anna", "phone"))
    count = MAX_ITEMS[ItemKind.DELETION_SECRET] + 1
    secrets = [number.to_bytes(32) for number in range(count)]
    items = [deletion_secret_item(laptop.key, secret) for secret in secrets]
    cipher = cipher_of(laptop.signing_key)

    for part in batched(items, MAX_ITEMS_PER_ENTRY):
        handover = write_handover(laptop.chat.people, laptop.owner, cipher, part)
        phone.receive([laptop.forge(handover)])

    held = phone.chat.handovers.deletion_secrets(phone.owner, laptop.key)
    assert sorted(held) == secrets[1:]
    (stored,) = read_shared_items(phone.database).values()
    kept = {each.item for each in stored}
    assert [item for item in items if item not in kept] == items[:1]


def test_edit_applies_if_it_arrives_before_its_targets_device_is_on_the_roster(
    team: Devices,
) -> None:
    laptop, bert = team.laptop, team.bert
    phone = team.link("phone", unaware=[bert])
    message = phone.say(LOBBY, "first")
    laptop.pull(phone)
    result_of(laptop.owner.sending.edit(message, "second"))

    bert.receive(batch for batch in laptop.batches() if batch.feed.author == laptop.key)
    bert.settle()
    bert.learn_roster()
    bert.pull(phone)

    assert bert.texts(LOBBY) == ["second"]


def test_edit_of_someone_elses_message_is_ignored_even_if_its_device_was_unknown(
    team: Devices,
) -> None:
    laptop, bert = team.laptop, team.bert
    phone = team.link("phone", unaware=[laptop])
    message = phone.say(LOBBY, "first")
    original = phone.entry(message)
    edit = Edit(target=Reference(message, original.order_key), text="forged")
    forged = Entry(
        order_key=original.order_key + 1,
        wall_ms=original.wall_ms,
        kind=EntryKind.MESSAGE,
        body=msgpack.encode(MessagePayload(body=edit, room=LOBBY.name)),
    )

    laptop.receive([Author(team.team.identities[bert.name], 0).compose([forged])])
    laptop.learn_roster()
    laptop.pull(phone)

    assert laptop.texts(LOBBY) == ["first"]


def test_deletion_erases_an_edit_from_another_device_that_arrives_later(
    team: Devices,
) -> None:
    phone = team.link("phone")
    message = team.laptop.say(LOBBY, "first")
    phone.pull(team.laptop)
    edit = result_of(phone.owner.sending.edit(message, "second"))
    result_of(team.laptop.owner.sending.delete(message))

    team.bert.pull(team.laptop, phone)
    phone.pull(team.laptop)

    assert team.bert.entry(edit).is_erased
    assert phone.entry(edit).is_erased


def test_linked_device_cannot_delete_a_message_until_it_has_the_deletion_secret(
    team: Devices,
) -> None:
    """
    Anna's phone can delete a message that she sent from her laptop only after the
    laptop has shared the secret that authorizes deletions.
    """
    message = team.laptop.say(LOBBY, "hunter2")
    phone = team.link("phone")
    phone.receive(team.laptop.batches())

    SynchronousTestCase().failureResultOf(
        phone.owner.sending.delete(message), RefusedError
    )

    phone.pull(team.laptop)
    result_of(phone.owner.sending.delete(message))
    assert phone.entry(message).is_erased


@pytest.mark.promise("theft")
def test_removed_device_cannot_erase_messages_even_through_an_accomplice(
    team: Devices,
) -> None:
    laptop, bert = team.laptop, team.bert
    stolen = team.link("stolen")
    phone = team.link("phone")
    earlier = laptop.say(LOBBY, "earlier")
    stolen.pull(laptop)
    team.unlink(stolen)
    later = laptop.say(LOBBY, "later")
    stolen.pull(laptop)

    locks = [lock_of(key) for key in keys_known_to(stolen, laptop, later)]
    assert laptop.entry(later).lock not in locks

    (key,) = keys_known_to(stolen, laptop, earlier)
    original = laptop.entry(earlier)
    assert lock_of(key) == original.lock
    body = Redaction(target=Reference(earlier, original.order_key))
    forged = Entry(
        order_key=original.order_key + 1,
        wall_ms=original.wall_ms,
        kind=EntryKind.MESSAGE,
        body=msgpack.encode(MessagePayload(body=body, room=LOBBY.name)),
        target=earlier,
        deletes=key,
    )
    laptop.receive([Author(team.team.identities[bert.name], 0).compose([forged])])
    assert laptop.texts(LOBBY) == ["earlier", "later"]

    phone.pull(laptop)
    for id in (earlier, later):
        result_of(phone.owner.sending.delete(id))
        assert phone.entry(id).is_erased


@pytest.mark.promise("theft")
@pytest.mark.parametrize("is_unlinked_again", [False, True])
def test_member_who_links_a_stolen_device_cannot_erase_or_edit_its_messages(
    team: Devices, is_unlinked_again: bool
) -> None:
    laptop, bert = team.laptop, team.bert
    stolen = team.link("stolen")
    message = stolen.say(LOBBY, "from the phone")
    laptop.pull(stolen)
    tips = {stolen.key: [CutoffTip(message.epoch, MAX_SEQ, bytes(32))]}
    team.team.unlink("stolen", by="anna", tips=tips)
    team.team.link("again", to="bert", key=team.team.identities["stolen"])
    if is_unlinked_again:
        team.team.unlink("again", by="bert", tips=tips)
    laptop.learn_roster()
    original = laptop.entry(message)
    body = Redaction(target=Reference(message, original.order_key))
    forged = Entry(
        order_key=original.order_key + 1,
        wall_ms=original.wall_ms,
        kind=EntryKind.MESSAGE,
        body=msgpack.encode(MessagePayload(body=body, room=LOBBY.name)),
        target=message,
        deletes=keys_known_to(stolen, stolen, message)[0],
    )
    edit = Edit(target=body.target, text="forged")
    payload = msgpack.encode(MessagePayload(body=edit, room=LOBBY.name))
    edited = replace(
        forged,
        order_key=original.order_key + 2,
        body=payload,
        target=None,
        deletes=None,
    )
    batch = Author(team.team.identities[bert.name], 0).compose([forged, edited])

    laptop.receive([batch])

    assert not laptop.entry(message).is_erased
    assert laptop.texts(LOBBY) == ["from the phone"]


@pytest.mark.promise("theft")
def test_deletion_secret_is_not_reused_after_a_device_removal_is_undone(
    team: Devices,
) -> None:
    """
    Anna's laptop changes the secret that authorizes deletions whenever one of her
    devices is removed. Here, one removal is undone and another device is removed. That
    device must not know the secret for the laptop's later messages.
    """
    laptop = team.laptop
    lost = team.link("lost")
    stolen = team.link("stolen")
    team.unlink(lost)
    stolen.pull(laptop)
    team.team.statements.pop()
    team.spread_roster()

    team.unlink(stolen)
    message = laptop.say(LOBBY, "later")
    lost.pull(laptop)
    stolen.pull(laptop)

    locks = [lock_of(key) for key in keys_known_to(stolen, laptop, message)]
    assert laptop.entry(message).lock not in locks
    result_of(lost.owner.sending.delete(message))
    assert lost.entry(message).is_erased


@pytest.mark.full
def test_linked_device_shares_only_the_deletion_secrets_of_its_own_time(
    team: Devices,
) -> None:
    """Otherwise, their number would grow with the square of the replaced devices."""
    laptop = team.laptop
    for name in ("first", "second"):
        team.unlink(team.link(name))
    phone = team.link("phone")
    before = phone.say(LOBBY, "before")
    team.unlink(team.link("third"))
    after = phone.say(LOBBY, "after")
    laptop.pull(phone)

    assert len(keys_known_to(laptop, phone, before)) == 2
    for message in (before, after):
        result_of(laptop.owner.sending.delete(message))
        assert laptop.entry(message).is_erased


# --- Conversation state ---------------------------------------------------------------


@pytest.mark.full
def test_reading_on_one_device_marks_exactly_those_messages_as_read_on_the_others(
    team: Devices,
) -> None:
    """
    Anna reads a room on her laptop. Her phone marks the same messages as read, but not
    an older message that the laptop has never received.
    """
    laptop, bert = team.laptop, team.bert
    team.team.invite("cara")
    cara = Device(team.team, "cara")
    team.all.append(cara)
    phone = team.link("phone")
    cara.say(LOBBY, "old and unread, @anna")
    bert.say(LOBBY, "read, @anna")
    laptop.pull(bert)
    laptop.say(LOBBY, "own")
    result_of(laptop.owner.reading.mark_read(LOBBY))
    bert.say(LOBBY, "new and unread")
    phone.pull(cara, bert)
    assert (phone.state(LOBBY).unread, phone.state(LOBBY).mentions) == (3, 2)

    phone.pull(laptop)
    assert (phone.state(LOBBY).unread, phone.state(LOBBY).mentions) == (2, 1)

    result_of(phone.owner.reading.mark_read(LOBBY))
    laptop.pull(phone)
    state = laptop.state(LOBBY)
    assert (state.unread, state.read) == (0, state.newest)


@pytest.mark.full
def test_late_mention_reopens_a_room_that_was_closed_on_another_device(
    team: Devices,
) -> None:
    laptop, bert = team.laptop, team.bert
    team.team.invite("cara")
    cara = Device(team.team, "cara")
    team.all.append(cara)
    phone = team.link("phone")
    room = result_of(laptop.owner.rooms.create_private("ops"))
    for invitee in (bert, cara):
        result_of(
            laptop.owner.sending.send(room, Invitation(person=invitee.people.owner))
        )
    bert.pull(laptop)
    cara.pull(laptop)
    cara.say(room, "late, @anna")
    bert.settle(60)
    bert.say(room, "read")
    laptop.pull(bert)
    result_of(laptop.owner.reading.mark_read(room))
    result_of(laptop.owner.sidebar.close(room))
    laptop.settle()
    phone.pull(laptop)
    assert not phone.state(room).is_joined

    phone.pull(cara)

    assert phone.texts(room) == ["late, @anna", "read"]
    assert (phone.state(room).unread, phone.state(room).is_joined) == (1, True)


def test_new_device_inherits_read_markers_and_conversation_preferences(
    team: Devices,
) -> None:
    laptop, bert = team.laptop, team.bert
    direct = laptop.direct(bert)
    bert.say(direct, "hello")
    bert.say(OPS, "hello")
    laptop.pull(bert)
    result_of(laptop.owner.reading.mark_read(direct))
    result_of(laptop.owner.sidebar.close(direct))
    result_of(laptop.owner.sidebar.open(LOBBY))
    result_of(laptop.owner.sidebar.set_notifications(LOBBY, NotifyLevel.ALL))
    result_of(laptop.owner.mutes.mute(OPS))

    phone = team.link("phone")
    phone.pull(laptop)
    phone.restart()
    phone.settle()

    assert (phone.state(direct).unread, phone.state(direct).is_joined) == (0, False)
    assert phone.state(LOBBY).is_open
    assert phone.state(LOBBY).notify is NotifyLevel.ALL
    assert phone.state(OPS).is_muted
    bert.say(direct, "again")
    phone.pull(bert)
    assert (phone.state(direct).unread, phone.state(direct).is_joined) == (1, True)


def test_new_device_keeps_a_private_room_muted_and_can_edit_and_delete_messages(
    team: Devices,
) -> None:
    """The new device receives the mute setting before it knows the room's name."""
    laptop = team.laptop
    room = result_of(laptop.owner.rooms.create_private("plans"))
    message = laptop.say(room, "hunter2")
    result_of(laptop.owner.mutes.mute(room))
    phone = team.link("phone")
    laptop.settle()
    phone.receive(filter(is_handover, laptop.batches()))
    phone.settle()

    phone.pull(laptop)

    assert phone.state(room).is_muted
    result_of(phone.owner.sending.edit(message, "hunter3"))
    laptop.pull(phone)
    assert laptop.texts(room) == ["hunter3"]
    result_of(phone.owner.sending.delete(message))
    laptop.pull(phone)
    assert laptop.entry(message).is_erased


def test_latest_preference_wins_on_both_devices_and_survives_a_crash(
    team: Devices,
) -> None:
    laptop = team.laptop
    bert = team.bert.people.owner
    phone = team.link("phone")
    direct = laptop.direct(team.bert)
    result_of(laptop.owner.sidebar.close(direct))
    laptop.settle()
    result_of(phone.owner.sidebar.open(direct))
    phone.settle()
    result_of(phone.owner.mutes.mute(bert))
    phone.restart()

    for _ in range(2):
        laptop.pull(phone)
        phone.pull(laptop)

    for device in (laptop, phone):
        assert device.state(direct).is_open
        assert device.owner.mutes.all() == [bert]
    result_of(laptop.owner.mutes.unmute(bert))
    phone.pull(laptop)
    assert phone.owner.mutes.all() == []


def test_preferences_survive_the_loss_of_the_database(team: Devices) -> None:
    laptop = team.laptop
    phone = team.link("phone")
    result_of(phone.owner.mutes.mute(OPS))
    laptop.pull(phone)

    laptop.stop()
    for path in laptop.member.settings.data.glob("messages.db*"):
        path.unlink()
    laptop.restart()

    assert laptop.owner.mutes.all() == [OPS]


def test_restored_device_adopts_its_own_later_choices_instead_of_undoing_them(
    team: Devices, tmp_path: Path
) -> None:
    laptop = team.laptop
    phone = team.link("phone")
    result_of(laptop.owner.mutes.mute(OPS))
    laptop.stop()
    shutil.copytree(laptop.member.settings.data, tmp_path / "backup")
    laptop.restart()
    result_of(laptop.owner.mutes.unmute(OPS))
    result_of(laptop.owner.mutes.mute(LOBBY))
    phone.pull(laptop)

    laptop.restore(tmp_path / "backup")
    assert laptop.owner.mutes.all() == [OPS]
    phone.pull(laptop)
    laptop.pull(phone)

    assert laptop.owner.mutes.all() == phone.owner.mutes.all() == [LOBBY]


@pytest.mark.full
def test_reading_a_busy_room_writes_few_log_entries_to_sync_read_markers(
    team: Devices,
) -> None:
    laptop = team.laptop
    phone = team.link("phone")
    laptop.settle()
    before = laptop.handovers_written()

    for number in range(60):
        team.bert.say(LOBBY, str(number))
        laptop.receive(team.bert.batches()[-2:])
        result_of(laptop.owner.reading.mark_read(LOBBY))
        laptop.settle(0.5)
    laptop.settle(PREFERENCE_INTERVAL)

    assert laptop.handovers_written() - before <= PREFERENCE_BURST + 3
    phone.pull(laptop)
    assert len(phone.texts(LOBBY)) == 60
    assert phone.state(LOBBY).unread == 0


def test_message_whose_key_arrives_after_a_later_one_was_read_is_unread(
    team: Devices,
) -> None:
    laptop, bert = team.laptop, team.bert
    phone = team.link("phone", unaware=[bert])
    direct = phone.direct(bert)
    bert.say(direct, "only for the laptop")
    bert.learn_roster()
    bert.say(direct, "for both")
    phone.pull(bert)
    assert phone.texts(direct) == ["for both"]
    result_of(phone.owner.reading.mark_read(direct))

    laptop.pull(phone)
    phone.pull(laptop)

    assert laptop.state(direct).unread == phone.state(direct).unread == 1


def test_person_with_one_device_writes_no_entries_to_sync_devices(
    team: Devices,
) -> None:
    laptop = team.laptop
    laptop.say(laptop.direct(team.bert), "hello")
    result_of(laptop.owner.reading.mark_read(laptop.direct(team.bert)))
    result_of(laptop.owner.mutes.mute(OPS))
    laptop.settle()

    assert laptop.handovers_written() == 0


@pytest.mark.promise("theft")
def test_read_marker_from_a_removed_device_does_not_apply_to_later_messages(
    team: Devices,
) -> None:
    laptop = team.laptop
    stolen = team.link("stolen")
    before = team.bert.say(LOBBY, "before the removal")
    everything = ReadRange(
        thread=0,
        author=before.author[:AUTHOR_PREFIX_BYTES],
        epoch=before.epoch,
        first=1,
        last=MAX_SEQ,
        order_key=MAX_ORDER_KEY,
    )
    page = ReadPage(person=stolen.owner.id, subject=LOBBY.id, ranges=(everything,))
    stolen.pull(team.bert)
    stolen.driver.feed(SharePreferences(page.person, [page]))
    laptop.pull(team.bert, stolen)
    assert laptop.state(LOBBY).unread == 0

    team.unlink(stolen)
    laptop.settle()
    team.bert.say(LOBBY, "after the removal")
    team.bert.say(LOBBY, "seen")
    laptop.pull(team.bert)
    seen = result_of(laptop.owner.history.page(LOBBY))[-1]
    result_of(laptop.owner.reading.mark_seen(LOBBY, [seen.n]))

    unread = result_of(laptop.owner.reading.first_unread(LOBBY, None, 10))
    assert unread[-1].text == "after the removal"


# --- Everything together --------------------------------------------------------------


@pytest.mark.full
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 50))]
)
def test_devices_converge_after_random_crashes_and_partial_exchanges(
    team: Devices, seed: int
) -> None:
    """
    Anna's devices must end up with the same messages and preferences. Three of them are
    linked during the run, and nodes learn of each new device at different times.
    """
    rng = Random(seed)
    direct = team.laptop.direct(team.bert)
    sent = []
    for step in range(80):
        if step in (10, 30, 50):
            team.link(f"device-{step}", unaware=team.all[1:])
        device = rng.choice(team.all)
        action = rng.choice(["say", "pull", "pull", "change", "restart", "wait"])
        if action == "say":
            sent.append(str(step))
            device.say(direct, sent[-1])
        elif action == "pull":
            # Nodes exchange the roster before they exchange entries.
            device.learn_roster()
            batches = rng.choice(team.all).batches()
            device.receive(rng.sample(batches, k=rng.randint(0, len(batches))))
        elif action == "change":
            view = device.owner
            toggle_mute = (
                view.mutes.unmute if OPS in view.mutes.all() else view.mutes.mute
            )
            result_of(toggle_mute(OPS))
            result_of(rng.choice([view.sidebar.open, view.sidebar.close])(LOBBY))
        elif action == "restart":
            device.restart()
        else:
            device.settle(rng.random() * 2)

    annas = [device for device in team.all if device is not team.bert]
    team.spread_roster()
    exchange_through(team.bert, annas)
    result_of(rng.choice(annas).owner.reading.mark_read(direct))
    exchange_through(team.bert, annas)

    written = [device.handovers_written() for device in annas]
    for device in annas:
        assert device.texts(direct) == sent
        assert device.state(direct).unread == 0
        assert not warnings_of(device)
        device.restart()
    exchange_through(team.bert, annas)
    assert [device.handovers_written() for device in annas] == written
    views = [
        {
            state.name: (state.is_open, state.is_muted)
            for state in result_of(device.owner.conversations.refresh())
            if state.is_open or state.is_muted
        }
        for device in annas
    ]
    assert views == [views[0]] * len(annas)


# --- Presence -------------------------------------------------------------------------


def test_person_is_listed_once_and_is_online_while_any_of_their_devices_is(
    team: Devices,
) -> None:
    laptop, bert = team.laptop, team.bert
    phone = team.link("phone")
    changes: list[Presence] = []
    bert.people.watch(Presence, changes.append)
    on_laptop = laptop.people.go_online(laptop.people.owner)
    on_laptop.away("lunch")
    on_phone = phone.people.go_online(phone.people.owner)

    bert.see(laptop)
    bert.see(phone)
    (listed,) = bert.people.presence.all()
    assert listed.away is None

    bert.see(laptop, is_reachable=False)
    bert.settle(60)
    assert all(change.online and change.reachable for change in changes)
    assert changes[-1].node == "phone"

    on_phone.end()
    bert.see(phone)
    assert [change.node for change in changes if not change.online] == ["phone"]
