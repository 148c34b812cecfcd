"""Tests for the lifetime, sharing and late arrival of the keys of private rooms."""

import sqlite3
from collections.abc import Callable
from contextlib import closing

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, EntryId
from gossipchat.chat.model.entries import EntryDraft, EntryKind
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.encryption import Envelope, RoomKey
from gossipchat.chat.protocol.core.events import RoomRecord
from gossipchat.chat.protocol.core.room_roster import MAX_READERS
from gossipchat.chat.protocol.core.shared_items import (
    MAX_ROOM_KEYS_PER_ENTRY,
    SharedRoomKeys,
)
from gossipchat.chat.protocol.devices.handovers import RETRY_DELAY
from gossipchat.chat.protocol.machine import REREAD_RETRY_DELAY
from gossipchat.chat.protocol.private_rooms.known_room import MAX_SENDERS
from gossipchat.chat.storage import startup
from gossipchat.chat.storage.private_rooms.room_keys import MAX_REREAD_BYTES
from gossipchat.chat.storage.private_rooms.room_records import RoomRecords
from gossipchat.chat.storage.writing import revisions
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.chat.team.roster.changes import sign_device_list
from gossipchat.chat.team.roster.statements import MAX_DEVICES, TeamRank
from gossipchat.cluster import effects
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.clock import COUNTER_BITS
from gossipchat.cluster.log.feed import Author
from testbed.team_builder import TeamBuilder
from tests.multinode.private_rooms import Office, family
from tests.multinode.room_nodes import ROOM, TICKS, WALL, Node, backdated, play, sync
from tests.room_statements import entry_of, sign_under
from tests.unit.chat.storage.builders import expire_at

DAY_MS = 86_400_000
YEAR_MS = 365 * DAY_MS

MANY_KEYS = 2 * MAX_ROOM_KEYS_PER_ENTRY + 10
"""A number of keys that takes three entries to share."""


def written(node: Node, kind: EntryKind) -> dict[EntryId, bytes]:
    """Return the bodies of a node's own entries of one kind, by their signed IDs."""
    return {
        batch.signed.entry(seq): entry.body
        for batch in node.batches()
        for seq, entry in enumerate(batch.entries(), batch.first)
        if batch.feed.author == node.key and entry.kind == kind
    }


def key_count(node: Node) -> int:
    return len(written(node, EntryKind.ROOM_KEY))


def write_with_new_keys(node: Node, count: int) -> tuple[list[Batch], list[str]]:
    """Sign messages that each have a key of their own, as after years of changes."""
    texts = [f"message {number}" for number in range(count)]
    keys = node.chat.sender_keys
    batches = []
    for part in batched(texts, 100):
        drafts: list[EntryDraft] = []
        for text in part:
            id = node.author.feed.entry(node.author.next_seq + len(drafts))
            drafts.append(keys.new_key(ROOM, node.owner, id))
            drafts += node.encrypted(text)
        batches.append(node.forge(*drafts))
    return batches, texts


def restored_from(node: Node, snapshot: sqlite3.Connection) -> Node:
    """Start a node from a disk snapshot, which it cannot tell from its own disk."""
    restored = Node(node.handle)
    snapshot.backup(restored.database)
    next_n = startup.resume_arrival_numbers(restored.database)
    restored.tables = LogTables(restored.database, next_n, restored.key)
    restored.start()
    return restored


# --- How long a key lasts -------------------------------------------------------------


@pytest.mark.full
def test_key_outlives_restarts_until_the_members_change() -> None:
    ann, bob, cat, *_ = family("bob say one; sync")
    for text in ("two", "three"):
        bob.start()
        bob.perform("say", text)
    assert key_count(bob) == 1

    play("sync; ann kick cat; sync", ann, bob, cat)
    bob.start()
    play("bob say four; sync", ann, bob, cat)

    assert key_count(bob) == 2
    assert ann.texts() == ["one", "two", "three", "four"]
    assert cat.texts() == ["one", "two", "three"]


def test_restart_does_not_revive_a_key_that_a_former_member_has_received() -> None:
    nodes = family("bob say one; sync; ann invite dan history; ann kick dan; sync")
    _, bob, _, dan, _ = nodes
    bob.start()
    play("bob say two; sync", *nodes)
    assert dan.texts() == ["one"]


def test_restart_does_not_revive_a_key_that_an_unlinked_device_has_received() -> None:
    office = Office("bob say one; sync")
    phone = office.link("phone", to="ann")
    office.play("sync; sync")
    office.remove("phone", by_primary="ann")

    office["bob"].start()
    office.play("bob say two; sync")
    phone.receive(office["ann"].batches())

    assert phone.texts() == ["one"]


@pytest.mark.full
def test_changes_to_people_outside_a_room_need_no_new_key() -> None:
    office = Office("bob say one; sync")
    office.link("phone", to="dan")
    office.team.set_role("dan", TeamRank.ADMIN)
    office.remove("dan")

    office.play("bob say two")

    assert key_count(office["bob"]) == 1


@pytest.mark.full
def test_new_feed_gets_a_new_key() -> None:
    ann, bob, *_ = family("bob say one; sync")
    bob.start(continues_feed=False)
    play("bob say two; sync", ann, bob)
    assert key_count(bob) == 2
    assert ann.texts() == ["one", "two"]


@pytest.mark.full
def test_keys_with_the_same_id_in_several_branches_each_decrypt_their_messages() -> (
    None
):
    """Bob's disk snapshot is restored three times, and each time he writes offline."""
    ann, bob, cat, dan, _ = family()
    with closing(sqlite3.connect(":memory:")) as snapshot:
        bob.database.backup(snapshot)
        lives = [bob, *(restored_from(bob, snapshot) for _ in range(3))]
    texts = []
    for number, life in enumerate(lives):
        for text in (f"{number}a", f"{number}b"):
            life.perform("say", text)
            texts.append(text)
    assert len({id for life in lives for id in written(life, EntryKind.ROOM_KEY)}) == 1

    for life in lives:
        ann.receive(life.batches())
        cat.receive(reversed(life.batches()))
    play("sync; ann invite dan history; sync", ann, cat, dan)

    for node in (ann, cat, dan):
        assert node.texts() == texts
        assert sorted(node.delivered_texts()) == texts


# --- Sharing the history --------------------------------------------------------------


@pytest.mark.full
@pytest.mark.parametrize("is_newest_first", [False, True])
def test_invitee_can_read_all_of_a_history_with_many_keys_and_pass_it_on(
    is_newest_first: bool,
) -> None:
    ann, bob, _, dan, eve = family("bob join; sync")
    batches, texts = write_with_new_keys(bob, MANY_KEYS)
    ann.receive(batches)
    ann.start()

    play("ann invite dan history; ann promote dan", ann)
    dan.receive(ann.batches()[:: -1 if is_newest_first else 1])
    dan.start()
    dan.perform("invite", "eve history")
    eve.receive(dan.batches())

    assert dan.texts() == eve.texts() == texts
    assert len(written(ann, EntryKind.ROOM_HISTORY)) == 3


@pytest.mark.full
def test_sharing_resumes_after_a_crash_and_is_not_repeated_afterward() -> None:
    ann, bob, _, dan, _ = family("bob join; sync")
    batches, texts = write_with_new_keys(bob, MANY_KEYS)
    ann.receive(batches)
    ann.key_searches_left = 2
    ann.perform("invite", "dan history")
    assert len(written(ann, EntryKind.ROOM_HISTORY)) == 2

    ann.start()
    ann.end_hold()
    count = len(written(ann, EntryKind.ROOM_HISTORY))
    ann.perform("kick", "cat")
    ann.perform("say", "later")
    ann.start()
    ann.end_hold()

    dan.receive(ann.batches())
    assert dan.texts() == [*texts, "later"]
    assert len(written(ann, EntryKind.ROOM_HISTORY)) == count


@pytest.mark.full
def test_sharing_is_retried_after_a_failed_write() -> None:
    ann, _, _, dan, _ = family("bob say one; sync")
    ann.key_searches_left = 0
    ann.perform("invite", "dan history")
    (search,) = (each for each in ann.effects if isinstance(each, events.FindRoomKeys))
    ann.key_searches_left = 99
    ann.is_disk_full = True
    ann.feed(search)
    ann.is_disk_full = False

    *_, retry = (each for each in ann.effects if isinstance(each, effects.StartTimer))
    assert retry.delay == RETRY_DELAY
    ann.feed(effects.TimerFired(retry.key))

    dan.receive(ann.batches())
    assert dan.texts() == ["one"]


@pytest.mark.full
def test_sharing_goes_on_without_an_entry_after_a_step_that_finds_no_keys() -> None:
    ann, _, _, dan, _ = family("bob say one; sync")
    ann.key_searches_left = 0
    ann.perform("invite", "dan history")
    (search,) = (each for each in ann.effects if isinstance(each, events.FindRoomKeys))
    found = ann.tables.room_keys.find_keys(search)
    ann.key_searches_left = 99

    ann.feed(replace(found, keys=(), copies=()))

    dan.receive(ann.batches())
    assert dan.texts() == ["one"]
    assert len(written(ann, EntryKind.ROOM_HISTORY)) == 1


@pytest.mark.full
@pytest.mark.parametrize("error_ms", [-YEAR_MS, 0, YEAR_MS])
@pytest.mark.parametrize("change", ["", "bob kick cat"])
def test_invitee_gets_what_a_member_wrote_before_hearing_of_the_invitation(
    error_ms: int, change: str
) -> None:
    ann, bob, _, dan, _ = family("ann promote bob; sync")
    bob.clock_offset_ms = error_ms
    play(f"{change}; bob say before", bob)
    play("ann invite dan history; sync", ann, dan)
    bob.start(continues_feed=False)  # A new feed needs a new key.
    play("bob say after", bob)

    sync(ann, bob, dan)

    assert dan.texts() == ["before", "after"]


def invite_strangers(admin: Node, count: int) -> None:
    """Write invitations that sort after all others, of people without a node."""
    holder = admin.access.known(ROOM).roster.local_grants[admin.owner]
    drafts = [
        entry_of(
            sign_under(
                admin.signing_key,
                holder,
                AuthorKey(number.to_bytes(32)),
                TeamRank.MEMBER,
                order_key=(WALL + 2 * YEAR_MS) << COUNTER_BITS,
            )
        )
        for number in range(count)
    ]
    for part in batched(drafts, 100):
        admin.receive(
            [Author(admin.signing_key, next(TICKS)).compose(list(map(backdated, part)))]
        )


@pytest.mark.full
def test_invitee_gets_history_from_a_partition_with_many_membership_changes() -> None:
    ann, bob, _, dan, _ = family("ann promote bob; sync")
    play("ann invite dan history; sync", ann, dan)
    invite_strangers(bob, 300)
    bob.perform("say", "elsewhere")

    sync(ann, bob, dan)

    assert dan.texts() == ["elsewhere"]


@pytest.mark.full
def test_nothing_is_sent_while_a_room_has_too_many_devices_for_a_key() -> None:
    ann = Node("ann")
    ann.perform("found")
    invite_strangers(ann, MAX_READERS)

    with pytest.raises(RefusedError, match=r"have more than \d+ devices"):
        ann.perform("say", "hello")


def test_inviter_withholds_the_keys_after_a_concurrent_invitation_and_kick() -> None:
    ann, bob, cat, dan, _ = family("ann promote cat; sync")
    play("ann invite dan history; sync", ann, dan)
    play("cat invite dan; cat kick dan; sync; bob say secret", bob, cat)

    ann.receive(batch for batch in bob.batches() if batch.feed.author == bob.key)

    dan.receive(ann.batches())
    assert ann.texts() == ["secret"]
    assert dan.texts() == []


@pytest.mark.full
def test_invitee_who_returns_gets_late_messages_from_the_time_of_their_absence() -> (
    None
):
    ann, bob, cat, *_ = family("ann kick cat; sync")
    bob.clock_offset_ms = YEAR_MS
    play("bob say offline", bob)
    play("ann invite cat history; sync", ann, cat)

    sync(ann, bob, cat)

    assert cat.texts() == ["offline"]


@pytest.mark.full
def test_keys_that_were_encrypted_for_the_invitee_are_not_sent_again() -> None:
    nodes = family("bob say one; sync; ann invite dan history; sync")
    count = len(written(nodes[0], EntryKind.ROOM_HISTORY))

    play("bob say two; sync", *nodes)

    assert len(written(nodes[0], EntryKind.ROOM_HISTORY)) == count


@pytest.mark.parametrize("has_seen_invitation", [False, True])
def test_inviter_who_has_not_heard_of_a_kick_does_not_send_the_keys_that_follow_it(
    has_seen_invitation: bool,
) -> None:
    ann, bob, cat, dan, _ = family("ann promote cat; sync")
    ann.clock_offset_ms = YEAR_MS
    play("ann invite dan history; sync; cat kick dan", ann, cat, dan)
    authors = {cat.key, ann.key} if has_seen_invitation else {cat.key}
    bob.receive(batch for batch in cat.batches() if batch.feed.author in authors)
    bob.perform("say", "secret")

    ann.receive(batch for batch in bob.batches() if batch.feed.author == bob.key)

    dan.receive(ann.batches())
    assert ann.texts() == ["secret"]
    assert dan.texts() == []


def expire_until_now(node: Node, then: Callable[[], None]) -> None:
    """Let retention delete a node's batches, except those that ``then`` adds later."""
    node.clock_offset_ms = 2 * DAY_MS
    then()
    expire_at(node.tables, WALL + 2 * DAY_MS, max_age=86_400)
    node.tables.row_ids.clear()
    node.start()


@pytest.mark.full
def test_history_includes_the_messages_whose_key_entry_has_expired() -> None:
    """Dan and Eve are new nodes, which never saw the entry that published Bob's key."""
    ann, bob, *_ = family("bob say expired; sync")
    bob.clock_offset_ms = 2 * DAY_MS
    expire_until_now(ann, then=lambda: play("bob say retained; sync", ann, bob))
    assert ann.texts() == ["retained"]
    assert key_count(bob) == 1
    dan, eve = (Node(nick, clock_offset_ms=2 * DAY_MS) for nick in ("dan", "eve"))

    play("sync; ann invite dan history; ann promote dan; sync", ann, dan)
    dan.start()
    play("sync; dan invite eve history; sync", dan, eve)

    assert dan.texts() == eve.texts() == ["retained"]


def test_forged_copy_of_a_key_neither_hides_messages_nor_makes_a_member_join() -> None:
    ann, bob, cat, _, eve = family("bob join; bob say hello")
    (body,) = written(bob, EntryKind.ROOM_KEY).values()
    genuine = msgpack.decode(body, type=RoomKey).as_copy(bob.key)
    cats_grant = cat.access.require_member(ROOM, cat.owner)[1].id
    copies = [
        genuine,
        replace(genuine, by=cats_grant),
        replace(genuine, by=cats_grant, copy_of=cat.key),
    ]
    drafts = (EntryDraft(EntryKind.ROOM_KEY, msgpack.encode(copy)) for copy in copies)

    ann.receive([eve.forge(*drafts)])
    ann.receive(reversed(bob.batches()))
    ann.start()

    assert ann.texts() == ["hello"]
    joined = [member for member in ann.view().members if member.has_joined]
    assert ann.nicks(joined) == "ann bob"


def invent_former_devices(team: TeamBuilder, name: str, count: int) -> None:
    """Let a person link and unlink devices, as many at a time as they can have."""
    primary = team.proofs[name]
    for numbers in batched(range(count), MAX_DEVICES - 1):
        view = team.roster
        for number in numbers:
            team.link(f"fake{number}", to=name, view=view)
            team.statements.pop()  # One statement links them all.
        fakes = [team.proofs[f"fake{number}"] for number in numbers]
        for devices in ([primary, *fakes], [primary]):
            statement = sign_device_list(
                team.roster,
                team.identities[name],
                person=primary.person,
                devices=devices,
            )
            team.statements.append(statement)


@pytest.mark.full
def test_copies_of_keys_for_invented_devices_cannot_fill_a_room() -> None:
    """Dan, who is not in the room, copies a key for each device and grant of Bob's."""
    office = Office("bob say one; sync")
    team = office.team
    ann = office["ann"]
    invent_former_devices(team, "bob", 180)
    ann.follow(team)
    grants = [
        ann.change(office["bob"], TeamRank.MEMBER, order_key=n) for n in range(120)
    ]
    forger = Author(ann.signing_key, next(TICKS))
    ann.receive([forger.compose(list(map(backdated, grants)))])
    room = ann.access.known(ROOM)
    envelope = Envelope(sealed={}, sum=bytes(32), box=b"")
    entry = office["dan"].author.feed.entry(1)
    copies = (
        RoomKey(room=room.id, by=grant.id, envelope=envelope, copy_of=device)
        for grant in room.statements.values()
        for device in grant.all_devices(ann.chat.people)
    )

    for copy in copies:
        room.add_key(RoomRecord(entry, EntryKind.ROOM_KEY, msgpack.encode(copy)), copy)

    assert len(room.senders) == MAX_SENDERS
    play("ann say two", ann)
    assert ann.texts() == ["one", "two"]


@pytest.mark.full
def test_keys_that_are_found_after_the_invitee_was_kicked_are_not_sent() -> None:
    ann, _, _, dan, _ = family("bob say one; sync")
    ann.key_searches_left = 0
    play("ann invite dan history; ann kick dan; ann say secret", ann)
    (search,) = (each for each in ann.effects if isinstance(each, events.FindRoomKeys))

    ann.key_searches_left = 99
    ann.feed(search)

    dan.receive(ann.batches())
    assert dan.texts() == []


def test_inviter_that_lost_its_database_sends_no_new_keys_to_a_kicked_invitee() -> None:
    """Ann fetches her old invitation and Bob's new key before Cat's kick."""
    nodes = family("ann promote cat; bob say one; sync; ann invite dan history; sync")
    ann, bob, _, dan, _ = nodes
    play("cat kick dan; sync; bob say secret; sync", *nodes)
    reinstalled = Node("ann")

    for author in (bob, ann):
        reinstalled.receive(b for b in bob.batches() if b.feed.author == author.key)
    reinstalled.end_hold()

    dan.receive(reinstalled.batches())
    assert reinstalled.texts() == ["one", "secret"]
    assert dan.texts() == ["one"]
    assert len(written(reinstalled, EntryKind.ROOM_HISTORY)) == 1


def test_invitee_does_not_get_the_history_of_the_inviters_later_invitation() -> None:
    nodes = family("bob say early; sync; ann invite dan; ann promote dan; sync")
    _, _, _, dan, eve = nodes
    play("dan invite eve history; sync; dan leave; sync; sync", *nodes)

    play("ann invite dan history; sync; sync", *nodes)

    assert dan.texts() == ["early"]
    assert eve.texts() == []


def test_member_cannot_obtain_another_rooms_key_by_publishing_its_hash() -> None:
    """Eve copies the hash into her own room, and has Dan share that room's history."""
    nodes = family("bob say secret; sync; ann invite dan history; sync")
    _, bob, _, dan, eve = nodes
    (body,) = written(bob, EntryKind.ROOM_KEY).values()
    envelope = msgpack.decode(body, type=RoomKey).envelope
    play("eve found; eve invite dan; eve promote dan", eve)
    trap, grant = eve.access.require_member(ROOM, eve.owner)
    copy = msgpack.encode(RoomKey(room=trap.id, by=grant.id, envelope=envelope))
    dan.receive([*eve.batches(), eve.forge(EntryDraft(EntryKind.ROOM_KEY, copy))])
    namesake = dan.access.readable_namesake(ROOM, dan.owner)
    assert namesake is not None

    dan.perform("invite", "bob history", room=namesake)

    bob.receive(dan.batches())
    rows = bob.database.execute("SELECT key_hash FROM shared_room_keys").fetchall()
    assert rows
    assert (envelope.sum,) not in rows


@pytest.mark.full
def test_replacement_device_gets_all_keys_from_a_device_that_was_itself_sent_them() -> (
    None
):
    office = Office("bob join; sync")
    batches, texts = write_with_new_keys(office.nodes.pop("bob"), MANY_KEYS)
    laptop = office["ann"]
    laptop.receive(batches)
    office.nodes = {"ann": laptop}
    phone = office.link("phone", to="ann")
    phone.receive(reversed(laptop.batches()))
    phone.start()
    phone.end_hold()

    del office.nodes["ann"]
    tablet = office.link("tablet", to="ann")
    tablet.receive(phone.batches())

    assert phone.texts() == tablet.texts() == texts
    assert tablet.chat.handovers.is_complete
    assert not written(tablet, EntryKind.ROOM_HISTORY)


@pytest.mark.full
def test_new_device_is_not_told_that_it_has_everything_before_the_room_keys() -> None:
    office = Office("bob say one; sync")
    laptop = office["ann"]
    laptop.key_searches_left = 0
    phone = office.link("phone", to="ann")
    phone.receive(laptop.batches())
    assert not phone.chat.handovers.is_complete

    laptop.start()
    laptop.end_hold()
    phone.receive(laptop.batches())

    assert phone.chat.handovers.is_complete
    assert phone.texts() == ["one"]


# --- Keys on disk ---------------------------------------------------------------------


@pytest.mark.full
def test_loading_a_room_reads_one_key_per_sender_however_many_there_are() -> None:
    ann, bob, *_ = family("bob join; sync")
    ann.receive(write_with_new_keys(bob, 50)[0])
    source = RoomRecords(ann.database)
    grant = ann.access.known(ROOM).roster.members[bob.owner]

    keys = source.records(ann.view().id, EntryKind.ROOM_KEY, grant.id, bob.key)

    assert len(list(keys)) == 1


@pytest.mark.full
def test_key_that_is_not_in_the_cache_is_read_from_disk() -> None:
    ann, bob, *_ = family("bob say first; sync")
    ann.chat.private_rooms.keys.cache.limit = 0
    play("ann kick cat; ann say displaces the key", ann)

    bob.perform("say", "second")
    ann.receive(bob.batches())

    assert ann.texts() == ["first", "displaces the key", "second"]
    assert ann.delivered_texts() == ann.texts()


@pytest.mark.full
def test_room_state_and_kicks_do_not_depend_on_cached_keys() -> None:
    ann, bob, cat, *_ = family("bob say first; sync")
    ann.chat.private_rooms.keys.cache.limit = 0
    ann.perform("say", "displaces the key")
    joined = [member for member in ann.view().members if member.has_joined]
    assert ann.nicks(joined) == "ann bob"

    play("ann kick bob; sync", ann, bob, cat)

    assert cat.texts() == ["first", "displaces the key"]


@pytest.mark.full
def test_late_key_rereads_only_its_own_messages() -> None:
    ann, bob, *_ = family("bob join")
    first_key = bob.batches()[-1]
    bob.perform("say", "early")
    batches, texts = write_with_new_keys(bob, 100)
    ann.receive([bob.batches()[-1], *batches])
    assert ann.texts() == texts
    ann.effects.clear()

    ann.receive([first_key])

    (step,) = (each for each in ann.effects if isinstance(each, events.RereadDone))
    assert len(step.ciphers) == 1
    assert ann.delivered_texts() == ["early"]


@pytest.mark.full
def test_restart_decrypts_no_message_again() -> None:
    ann, *_ = family("bob say one; cat say two; sync; ann kick cat")
    ann.effects.clear()

    ann.start()

    assert not any(isinstance(each, events.Reread) for each in ann.effects)


@pytest.mark.full
def test_removal_voids_messages_even_if_the_node_crashes_before_rereading() -> None:
    ann, bob, cat, *_ = family("bob say honest; sync; ann kick bob; bob say late")
    cat.receive(bob.batches())
    cat.runs_rereads = False
    cat.receive(ann.batches())
    assert cat.texts() == ["honest", "late"]

    cat.start()

    assert cat.texts() == ["honest"]


def test_kick_voids_messages_when_a_failed_reread_is_retried() -> None:
    ann, bob, cat, *_ = family("bob say honest; sync; ann kick bob; bob say late")
    cat.receive(bob.batches())
    cat.failing_requests = (events.Reread,)
    cat.receive(ann.batches())
    assert cat.texts() == ["honest", "late"]

    cat.failing_requests = ()
    cat.fire_timers(REREAD_RETRY_DELAY)

    assert cat.texts() == ["honest"]


@pytest.mark.full
def test_late_key_decrypts_long_messages_in_steps_of_limited_size() -> None:
    ann, bob, *_ = family("bob join")
    key = bob.batches()[-1]
    text = "x" * 30_000
    per_step = MAX_REREAD_BYTES // len(text) + 1
    for _ in range(per_step + 1):
        bob.perform("say", text)
        ann.receive(bob.batches()[-1:])
    ann.effects.clear()

    ann.receive([key])

    steps = (each for each in ann.effects if isinstance(each, events.RereadDone))
    assert [len(step.messages) for step in steps if step.messages] == [per_step, 1]


def test_corrupt_batch_does_not_keep_a_late_key_from_decrypting_the_others() -> None:
    ann, bob, *_ = family("bob join; bob say one; bob say two")
    key, corrupt, intact = bob.batches()[-3:]
    ann.receive([corrupt, intact])
    query = "UPDATE batches SET encoded = x'00' WHERE encoded = ?"
    ann.database.execute(query, (corrupt.encoded,))

    ann.receive([key])

    assert ann.texts() == ["two"]


def test_keys_do_not_appear_in_log_output() -> None:
    key = b"k" * 32
    shared = SharedRoomKeys(room=bytes(32), keys=(key,))

    assert "kkkk" not in repr([shared, events.RoomKeysFound(keys=(key,))])


@pytest.mark.parametrize("has_all_senders", [True, False])
def test_messages_are_checked_again_if_a_complete_check_omits_their_sender(
    has_all_senders: bool,
) -> None:
    """Such a sender has lost its statement. A partial check says nothing about it."""
    ann, bob, *_ = family("ann say hello; sync")
    room = bob.access.known(ROOM).id
    checked = events.CheckedRoom(id=room, summary=None, has_all_senders=has_all_senders)
    senders: list[events.RoomSender] = []

    request = events.Reread(
        checked_rooms=(checked,),
        checked=events.RoomsChecked(),
        owners={room: senders.append},
        unwrap=lambda *_: b"",
        read=lambda *_: None,
        wall_ms=WALL,
    )
    revisions.execute(bob.tables, request)

    assert (ann.key in {sender.author for sender in senders}) is has_all_senders
