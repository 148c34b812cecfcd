"""Tests for private rooms, on nodes with real tables (see ``room_nodes``)."""

import os
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from hashlib import sha256
from itertools import chain, repeat
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.errors import RefusedError
from gossipchat.base.types import MAX_SEQ, AuthorKey, PersonId
from gossipchat.chat.model.bodies import MessageKind, Say
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.entries import EntryDraft, EntryKind, MessagePayload
from gossipchat.chat.model.room_view import RoomState
from gossipchat.chat.model.search_query import Term
from gossipchat.chat.protocol.core.encryption import SEEN_TAG_BYTES, RoomKey
from gossipchat.chat.protocol.core.events import (
    MAX_ROOM_NAMES,
    FindRoomKeys,
    RememberRoom,
)
from gossipchat.chat.protocol.core.room_roster import (
    MAX_CHANGE_BYTES,
    MAX_MEMBERS,
    MAX_READERS,
    RATIFIED_PER_STATEMENT,
    TAGS_BESIDE_MAX_READERS,
    TAGS_PER_READER,
    RoomChange,
    RoomStatement,
)
from gossipchat.chat.protocol.machine import REREAD_RETRY_DELAY
from gossipchat.chat.protocol.private_rooms.known_room import (
    MAX_STATEMENT_BYTES,
    RoomSnapshot,
)
from gossipchat.chat.protocol.private_rooms.room_keys import MAX_BACKFILLED_KEYS
from gossipchat.chat.protocol.private_rooms.tracker import MAX_KEY_BOX_BYTES
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage import startup
from gossipchat.chat.storage.messages.search import search, update_index
from gossipchat.chat.storage.repair import move_aside
from gossipchat.chat.storage.writing.batch_writer import write_batches
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.chat.team.roster.statements import (
    RosterStatement,
    Team,
    TeamRank,
)
from gossipchat.cluster import effects
from gossipchat.cluster.log.batch import Batch, sign_batch, verify_batch
from gossipchat.cluster.log.chains import MAX_APPOINTMENT_TIPS, CutoffTip
from gossipchat.cluster.log.entry import MAX_ORDER_KEY
from gossipchat.cluster.log.feed import Author
from tests.ciphers import cipher_of, readers
from tests.multinode.private_rooms import family
from tests.multinode.room_nodes import ROOM, TICKS, WALL, Node, backdated, play, sync
from tests.room_statements import create_room, entry_of, sign_statement, sign_under
from tests.unit.chat.storage.builders import corrupt_batches

MEMBER = TeamRank.MEMBER
ADMIN = TeamRank.ADMIN

WORK = PrivateRoom(RoomName("&work"))


def member_ids(node: Node) -> set[PersonId]:
    return {member.person for member in node.view().members}


def invite_stranger(
    inviter: Node, device: AuthorKey | None = None, **terms: Any
) -> RoomStatement:
    """Sign an invitation for a node that does not exist."""
    holder = inviter.access.known(ROOM).roster.local_grants[inviter.owner]
    device = device or AuthorKey(os.urandom(32))
    return sign_under(inviter.signing_key, holder, device, MEMBER, **terms)


def test_invited_person_sees_the_inviter_and_can_join_or_decline() -> None:
    ann, bob, cat, dan, _ = family()
    assert bob.view().state is RoomState.INVITED
    assert bob.view().invited_by.person == ann.owner

    play("bob join; cat leave; sync", ann, bob, cat, dan)

    assert bob.view().state is RoomState.JOINED
    assert cat.view().state is RoomState.LEFT
    assert ann.members() == "ann bob"
    assert not dan.chat.private_rooms.by_name
    for node in (ann, bob, cat, dan):
        assert not corrupt_batches(node.reader)


def test_kick_stops_counting_once_the_founder_has_confirmed_the_membership() -> None:
    """
    The founder's grant replaces an admin's kick, and continues the same membership.
    Unlike a new invitation, it leaves no period in which Cat was not a member.
    """
    nodes = family("ann promote bob; sync")
    ann, bob, cat, *_ = nodes
    invitation = ann.access.known(ROOM).roster.decisions[cat.owner]
    play("bob kick cat", *nodes)
    sync(ann, bob)
    kick = ann.access.known(ROOM).roster.decisions[cat.owner]
    fields = {"replaces": (invitation.id, kick.id), "number": kick.grant.number + 1}

    confirmation = ann.change(
        cat, MEMBER, invitation=invitation.id, grant_fields=fields
    )
    bob.receive([ann.forge(confirmation)])

    roster = bob.access.known(ROOM).roster
    assert cat.owner in roster.members
    assert roster.standing_of(invitation).cutoffs is None


def test_invitation_shares_history_only_on_request() -> None:
    nodes = family("ann say before; ann promote bob; sync")
    *_, dan, eve = nodes
    play("bob invite dan; ann invite eve history; sync; ann say after; sync", *nodes)
    assert dan.texts() == ["after"]
    assert eve.texts() == ["before", "after"]


@pytest.mark.parametrize(
    ("step", "reason"),
    [
        ("cat kick bob", "not an admin"),
        ("cat invite dan", "only admins can invite"),
        ("cat promote cat", "not an admin"),
        ("cat archive", "not an admin"),
        ("bob kick bob", "only the founder"),
        ("bob promote cat", "only the founder"),
        ("dan say hello", "not a member"),
        ("dan invite dan", "not a member"),
        ("ann kick dan", "dan is not a member"),
        ("ann promote dan", "dan is not a member"),
        ("bob kick ann", "cannot be removed"),
        ("ann demote ann", "always"),
        ("ann restrict", "is private"),
        ("ann invite bob", "already"),
    ],
)
def test_unauthorized_action_is_rejected_with_a_reason(step: str, reason: str) -> None:
    nodes = family("ann promote bob; sync")
    with pytest.raises(RefusedError, match=reason):
        play(step, *nodes)


@pytest.mark.full
def test_modified_node_cannot_gain_privileges() -> None:
    ann, bob, cat, dan, _ = family("ann promote bob; sync")
    creation = ann.access.known(ROOM).roster.members[ann.owner]
    as_founder = sign_statement(
        dan.signing_key,
        ann.view().id,
        replace(creation.terms, host=None),
        authority=None,
        rank=TeamRank.ROOT,
        person=dan.owner,
        role=TeamRank.OWNER,
        number=1,
    )
    as_ann = sign_under(dan.signing_key, creation, dan.key, ADMIN)
    ann.receive([dan.forge(entry_of(as_founder), entry_of(as_ann))])
    as_owner = {"rank": TeamRank.OWNER}
    promotion = bob.change(cat, ADMIN, grant_fields=dict(as_owner))
    ann.receive([bob.forge(bob.change(ann, None), promotion)])
    ann.receive([bob.forge(bob.change(ann, None, is_leave=True))])
    ann.receive([cat.forge(*cat.encrypted("cat", "promote"), cat.change(dan, MEMBER))])
    ann.receive([cat.forge(cat.change(cat, ADMIN, grant_fields=as_owner))])
    ann.receive([cat.forge(cat.change(bob, None))])
    ann.receive([cat.forge(*cat.encrypted("", "archive"))])

    admins = [member for member in ann.view().members if member.is_admin]
    assert ann.members() == "ann bob cat"
    assert ann.nicks(admins) == "ann bob"
    assert not ann.messages(MessageKind.ROLE)[1:]
    assert not ann.chat.rules.for_room(ROOM).is_archived


@pytest.mark.full
def test_message_is_encrypted_for_the_members_at_the_time_of_sending() -> None:
    ann, bob, cat, *_ = family()
    ann.feed(
        ann.request("say", "one"), ann.request("kick", "bob"), ann.request("say", "two")
    )
    sync(ann, bob, cat)
    assert bob.texts() == ["one"]
    assert cat.texts() == ["one", "two"]


def test_removed_member_who_has_the_rooms_old_keys_cannot_read_later_messages() -> None:
    nodes = family("bob say one; sync; ann invite dan history")
    *_, dan, _ = nodes
    play("ann kick dan; sync; bob say two; sync", *nodes)
    assert dan.texts() == ["one"]


def test_room_key_that_was_not_persisted_is_not_used() -> None:
    ann, bob, *_ = family()
    bob.is_disk_full = True
    with pytest.raises(RefusedError, match="full"):
        bob.perform("say", "one")
    bob.is_disk_full = False
    play("bob say two; sync", ann, bob)
    assert ann.texts() == ["two"]


@pytest.mark.full
@pytest.mark.parametrize("is_killed", [False, True])
def test_messages_are_held_until_their_missing_key_arrives(
    is_killed: bool,
) -> None:
    """The key is requested only once, however many messages are waiting for it."""
    ann, bob, *_ = family()
    before = len(bob.batches())
    texts = [f"message {number}" for number in range(700)]
    bob.perform("join")
    bob.feed(*(bob.request("say", text) for text in texts))
    key, *messages = bob.batches()[before:]
    ann.receive(messages)
    assert ann.texts() == []
    gap = effects.Gap(key.feed, key.first, key.first)
    assert ann.effects.count(effects.BackfillRequest((gap,))) == 1
    ann.runs_rereads = not is_killed
    ann.receive([key])
    if is_killed:
        ann.start()
    assert ann.texts() == ann.delivered_texts() == texts
    assert not startup.read_state(ann.database, WALL, 0).has_due_room_messages


@pytest.mark.full
def test_every_missing_key_is_requested_while_a_feed_is_fetched_backward() -> None:
    ann, bob, *_ = family()
    before = len(bob.batches())
    count = MAX_BACKFILLED_KEYS + 2
    for change in ("kick", "invite") * (count // 2):
        ann.perform(change, "cat")
        bob.receive(ann.batches())
        bob.perform("say", "with a new key")
        bob.perform("say", "with a new key")
    written = [each for each in bob.batches()[before:] if each.feed.author == bob.key]
    batches = {batch.first: batch for batch in written}

    for batch in reversed(batches.values()):
        if batch.entries()[0].kind == EntryKind.ROOM_MESSAGE:
            ann.effects.clear()
            ann.receive([batch])
            for effect in list(ann.effects):
                if isinstance(effect, effects.BackfillRequest):
                    ann.receive([batches[gap.first] for gap in effect.gaps])

    assert ann.texts().count("with a new key") == 2 * count


def test_message_from_the_future_is_shown_with_its_arrival_time_once_decrypted() -> (
    None
):
    ann, bob, *_ = family("bob join")
    key = bob.batches()[-1]
    bob.clock_offset_ms = 10**12
    bob.perform("say", "from the future")

    ann.receive([bob.batches()[-1], key])

    assert ann.texts() == ["from the future"]
    query = "SELECT wall, claimed FROM entries WHERE text = 'from the future'"
    wall_ms, claimed_ms = ann.database.execute(query).fetchone()
    assert wall_ms < WALL + 10**12 < claimed_ms


def test_key_that_does_not_match_its_checksum_decrypts_nothing() -> None:
    ann, bob, *_ = family()
    key, message = bob.encrypted("for you alone")
    room_key = msgpack.decode(key.body, type=RoomKey)
    room_key = replace(room_key, envelope=replace(room_key.envelope, sum=bytes(32)))
    ann.receive([bob.forge(key._replace(body=msgpack.encode(room_key)), message)])
    assert ann.texts() == []


@pytest.mark.full
def test_malformed_entries_do_not_break_the_room() -> None:
    ann, bob, cat, *_ = family("ann promote bob; sync")
    rng = Random(1)
    key, message = bob.encrypted("hello")
    unencrypted = MessagePayload(body=Say(text="in the open"), room=ROOM.name)
    public_message = EntryDraft(EntryKind.MESSAGE, msgpack.encode(unencrypted))
    at_last_seq = bob.author.for_register(bob.author.feed.epoch, MAX_SEQ)
    ann.receive([at_last_seq.compose([backdated(public_message)])])
    ann.receive([bob.forge(key, entry_of(invite_stranger(bob, AuthorKey(bytes(32)))))])
    leave = bob.change(bob, None, is_leave=True)
    for draft in (key, message, leave, key._replace(kind=EntryKind.ROOM_SNAPSHOT)):
        for position in range(0, len(draft.body), 3):
            changed = bytearray(draft.body)
            changed[position] ^= rng.randint(1, 255)
            truncated = draft._replace(body=draft.body[:position])
            ann.receive([bob.forge(truncated, draft._replace(body=bytes(changed)))])
    ann.receive([bob.forge(public_message)])
    ann.start()
    play("ann say still here; sync", ann, cat)
    assert cat.texts() == ["still here"]


def removed_admin_attack() -> tuple[list[Node], list[Batch]]:
    """Remove Bob, an admin, and return the nodes and the batches that he forges."""
    nodes = family("ann promote bob; sync; bob say honest one")
    _, bob, *_ = nodes
    bob.perform("say", "honest two")
    second = bob.batches()[-1]
    play("cat say of cat; sync; ann kick bob; ann say without bob", *nodes)
    before = len(bob.batches())
    (message,) = bob.encrypted("forged under an old number")
    content = backdated(message).encode()
    fork = sign_batch(
        bob.signing_key, second.feed, second.first, second.prev, [content]
    )
    play("bob hide of cat; bob invite eve history; bob kick cat", bob)
    withheld = bob.batches()[before:]
    old = bob.forge(*bob.encrypted("forged in the old epoch"))
    bob.start()
    new = [bob.batches()[-1], bob.forge(*bob.encrypted("forged in a new epoch"))]
    return nodes, [*withheld, old, *new, fork]


HONEST = ["honest one", "honest two", "of cat", "without bob"]


@pytest.mark.promise("private-rooms")
@pytest.mark.parametrize("forged_first", [False, True])
def test_backdated_entries_from_a_removed_member_are_rejected(
    forged_first: bool,
) -> None:
    (ann, bob, cat, _, eve), forged = removed_admin_attack()
    if forged_first:
        cat.receive(forged)
        assert "forged under an old number" in cat.texts()
        update_index(cat.database)
    ann.receive(forged)
    eve.receive(forged)
    play("eve say forged by his invitee; sync; cat say cat knows", ann, cat, eve)
    sync(ann, cat, eve, bob)
    for node in (ann, cat):
        assert node.texts() == [*HONEST, "cat knows"]
        assert node.members() == "ann cat"
        assert (
            search(node.reader, [Term(text="forged", is_prefix=False)], ROOM, 9) == []
        )
        assert node.delivered_texts().count("honest two") == 1
    void = ann.messages(MessageKind.VOID)
    assert {message.sender for message in void} == {bob.owner, eve.owner}
    assert not any(message.text for message in void)
    assert ann.nicks(ann.view().not_invited) == "eve"
    assert ann.nicks(ann.view().not_removed) == "cat"
    assert not ann.messages(MessageKind.HIDE)
    for node in (bob, eve):
        assert not {"without bob", "cat knows"} & set(node.delivered_texts())


@pytest.mark.full
@pytest.mark.parametrize("orders", [15, pytest.param(2000, marks=pytest.mark.soak)])
def test_members_and_messages_are_independent_of_arrival_order(orders: int) -> None:
    (ann, _, cat, *_), forged = removed_admin_attack()
    batches = [*ann.batches(), *forged]
    rng = Random(20)

    for _ in range(orders):
        rng.shuffle(batches)
        node = Node("cat")
        node.receive(batches)

        assert node.access.member_nodes(ROOM) == {ann.key, cat.key}
        assert node.texts() == HONEST


@pytest.mark.full
def test_member_promoted_by_the_founder_survives_removal_of_the_inviter() -> None:
    """
    Bob invited Dan, whom the founder then promoted, so Dan stays when Bob is kicked.
    Bob's invitation of Eve is concurrent with the kick, so it is undone.
    """
    nodes = family("ann promote bob; sync; bob invite dan; sync; ann promote dan")
    ann, _, cat, *_ = nodes
    play("bob invite eve; ann kick bob; sync", *nodes)
    assert ann.members() == cat.members() == "ann cat dan"


@pytest.mark.full
def test_demoted_admin_cannot_remove_more_members() -> None:
    nodes = family("ann promote bob; ann invite dan; sync; bob kick cat")
    ann, *_ = nodes
    play("sync; ann demote bob; bob kick dan; ann promote bob; sync", *nodes)
    assert ann.members() == "ann bob dan"


@pytest.mark.full
@pytest.mark.promise("private-rooms")
def test_actions_are_valid_only_if_taken_before_the_member_left_the_room() -> None:
    ann, bob, cat, _, eve = family(
        "ann promote bob; sync; bob invite dan; bob say goodbye; sync"
    )
    ann.receive([bob.forge(bob.change(bob, None, is_leave=True))])
    cat.receive([bob.forge(*bob.encrypted("and more"), bob.change(eve, MEMBER))])
    sync(ann, cat)
    assert cat.members() == "ann cat dan"
    assert cat.texts() == ["goodbye"]


@pytest.mark.full
@pytest.mark.promise("private-rooms")
def test_member_who_left_gets_no_new_keys_even_if_no_admin_is_online() -> None:
    _, bob, cat, *_ = family("bob say hello; cat say hi; sync")

    play("bob leave; sync; cat say without bob; sync", bob, cat)

    assert cat.members() == "ann cat"
    assert cat.texts() == ["hello", "hi", "without bob"]
    assert bob.texts() == ["hello", "hi"]


@pytest.mark.full
@pytest.mark.parametrize("role", ["demote", "promote"])
def test_member_who_has_left_can_be_invited_back_as_a_plain_member(role: str) -> None:
    nodes = family(f"ann {role} bob; ann promote cat; sync; bob say one; bob leave")
    ann, bob, *_ = nodes

    play("sync; ann say two; cat invite bob; sync", *nodes)
    assert bob.view().state is RoomState.INVITED
    assert bob.view().invited_by.person == nodes[2].owner
    play("bob say three; sync", *nodes)

    admins = [member for member in ann.view().members if member.is_admin]
    assert ann.nicks(admins) == "ann cat"
    assert ann.texts() == ["one", "two", "three"]
    assert bob.texts() == ["one", "three"]


@pytest.mark.full
def test_admin_who_left_cannot_be_invited_back_until_the_founder_has_seen_it() -> None:
    _, bob, cat, *_ = family("ann promote bob; ann promote cat; sync")

    with pytest.raises(
        RefusedError, match="until the founder's device has been online"
    ):
        play("bob leave; sync; cat invite bob", bob, cat)


def test_person_without_a_known_encryption_key_cannot_be_invited() -> None:
    ann, *_ = family()
    stranger = Node("new").owner

    with pytest.raises(RefusedError, match="none of their devices is known"):
        ann.chat.room_actions.check_invitable(ann.owner, stranger)


@pytest.mark.full
def test_promotion_does_not_bring_back_a_member_who_has_left_meanwhile() -> None:
    ann, _, cat, *_ = family("bob leave; ann promote bob; sync")
    assert ann.members() == cat.members() == "ann cat"


@pytest.mark.full
def test_admins_can_invite_and_kick_but_not_promote_after_founder_leaves() -> None:
    nodes = family(
        "ann promote bob; ann leave; sync; bob invite dan; bob kick cat; sync"
    )
    ann, _, _, dan, _ = nodes

    play("dan say hello; sync", *nodes)

    assert dan.members() == "bob dan"
    assert ann.texts() == []
    with pytest.raises(RefusedError, match="only the founder"):
        play("bob promote dan", *nodes)
    with pytest.raises(RefusedError, match="cannot return"):
        play("bob invite ann", *nodes)


def give_feeds(member: Node, count: int, *nodes: Node) -> None:
    """Make nodes start with many feeds of a member, all of whose entries expired."""
    rows = [(member.key, 2**40 + n, 2**40 + n, bytes(32)) for n in range(count)]
    for node in nodes:
        node.database.executemany(
            "INSERT INTO feeds (author, epoch, signed, floor, floor_tip)"
            " VALUES (?, ?, ?, 20, ?)",
            rows,
        )
        node.start()


@pytest.mark.full
@pytest.mark.parametrize("ending", ["ann kick bob", "bob leave"])
@pytest.mark.parametrize("step", [1, -1])
def test_departure_covers_more_feeds_than_fit_in_one_statement(
    ending: str, step: int
) -> None:
    """Bob's message is in his last feed, whose cutoff tip is in a continuation."""
    ann, bob, cat, *_ = family("bob join; sync")
    bob.author.start_new_epoch(b"")
    play("bob say in the last feed; sync", ann, bob, cat)
    # Expired feeds are listed in the order of their epochs, and this one is highest.
    for node in (ann, bob):
        node.trim()
    give_feeds(bob, 2500, ann, bob)
    late = bob.forge(*bob.encrypted("too late"))
    bob.start()
    play(ending, ann, bob)

    cat.receive([late, *[*ann.batches(), *bob.batches()][::step]])
    cat.start()

    assert cat.members() == "ann cat"
    assert cat.texts() == ["in the last feed"]
    roster = cat.access.known(ROOM).roster
    standing = roster.standing_of(roster.decisions[bob.owner])
    assert standing.is_complete
    assert len(standing.cutoffs or ()) > 2500


@pytest.mark.full
def test_member_with_too_many_feeds_is_kicked_after_a_warning() -> None:
    ann, bob, *_ = family()
    give_feeds(bob, 7500, ann)

    with pytest.raises(RefusedError, match="would discard up to"):
        ann.perform("kick", "bob")
    assert ann.members() == "ann bob cat"

    ann.perform("kick", "bob")
    assert ann.members() == "ann cat"


@pytest.mark.full
def test_demotion_that_does_not_fit_in_an_entry_is_refused_but_a_kick_is_not() -> None:
    """The demotion would list Bob's feeds, and the invitations that stay valid."""
    ann, bob, *_ = family("ann promote bob; sync")
    invitations = [entry_of(invite_stranger(bob)) for _ in range(350)]
    ann.receive(bob.forge(*part) for part in batched(invitations, 100))
    give_feeds(bob, MAX_APPOINTMENT_TIPS - 10, ann)

    with pytest.raises(RefusedError, match="remove them from &family instead"):
        ann.perform("demote", "bob")
    assert ann.access.known(ROOM).roster.role_of(bob.owner) is TeamRank.ADMIN

    ann.perform("kick", "bob")
    assert bob.owner not in ann.access.known(ROOM).roster.members


def test_member_cannot_keep_writing_after_leaving() -> None:
    """
    Bob forges a leave statement whose cutoff is an entry that he has not written yet.
    """
    ann, bob, *_ = family()
    cutoffs = {bob.key: (CutoffTip(bob.author.feed.epoch, 999, bytes(32)),)}
    ann.receive([bob.forge(bob.change(bob, None, is_leave=True, cutoffs=cutoffs))])
    ann.receive([bob.forge(*bob.encrypted("and more"))])
    assert ann.members() == "ann cat"
    assert ann.texts() == []


@pytest.mark.full
def test_actions_before_leaving_a_room_stay_valid_even_if_the_leave_arrives_first() -> (
    None
):
    ann, bob, *_ = family(
        "ann promote bob; sync; bob invite dan; bob say goodbye; bob leave"
    )
    ann.receive(reversed(bob.batches()))
    assert ann.members() == "ann cat dan"
    assert ann.texts() == ["goodbye"]


@pytest.mark.full
def test_removing_a_member_also_removes_other_accounts_on_their_node() -> None:
    ann, bob, *_ = family("ann promote bob; sync")
    bob.add_bot("granny")
    play("bob invite granny; sync", ann, bob)
    assert ann.members() == "ann bob cat granny"
    ann.perform("kick", "bob")
    assert ann.members() == "ann cat"


def test_inviter_cannot_forge_a_new_topic_for_an_existing_invitation() -> None:
    """
    A *room snapshot* is the encrypted entry that gives an invitee the room's name and
    topic. A second one, forged for an earlier invitation, must not change the topic.
    """
    ann, bob, *_ = family()
    room, grant = bob.access.require_member(ROOM, bob.owner)
    snapshot = RoomSnapshot(topic="lie")
    _, envelope = ann.chat.private_rooms.cipher.make_envelope(
        room.id, readers(bob.signing_key), msgpack.encode(snapshot)
    )
    body = msgpack.encode(RoomKey(room=room.id, by=grant.id, envelope=envelope))
    bob.receive([ann.forge(EntryDraft(EntryKind.ROOM_SNAPSHOT, body))])
    assert bob.access.snapshot_topic(ROOM)[1] == ""


@pytest.mark.full
def test_reinvited_member_cannot_read_messages_sent_while_removed() -> None:
    ann, bob, *_ = family("ann kick bob; bob say too late; ann say between")
    play("ann invite bob; sync; bob say back; sync", ann, bob)
    assert ann.texts() == ["between", "back"]
    assert bob.texts() == ["back"]


@pytest.mark.full
def test_room_name_is_never_reassigned_to_another_room() -> None:
    _, bob, _, _, eve = family("bob leave; eve found; eve invite bob")
    sync(bob, eve)
    bob.start()
    with pytest.raises(RefusedError, match=r"did you mean &family~[0-9a-f]{4}\?"):
        bob.perform("say", "a secret")


@pytest.mark.full
def test_member_list_survives_retention_and_reaches_new_members() -> None:
    ann, bob, cat, *_ = family("ann promote bob; ann kick cat; sync")
    for node in (ann, bob):
        node.trim()
    new = Node("new")
    play("sync; bob invite new; sync; new say hello", ann, bob, new)
    sync(ann, new, cat)
    assert new.members() == ann.members() == "ann bob new"
    assert ann.texts() == ["hello"]
    assert cat.texts() == []


def test_member_who_was_offline_through_retention_still_learns_of_a_removal() -> None:
    ann, bob, *_ = family("ann kick cat")
    ann.trim()

    play("ann say hello; sync", ann, bob)

    assert bob.members() == "ann bob"


@pytest.mark.full
def test_room_has_space_for_250_members_and_then_refuses_invitations() -> None:
    ann, bob, *_ = family()
    invitations = [invite_stranger(ann) for _ in range(MAX_MEMBERS - 4)]
    for part in batched(invitations, 125):
        batch = Author(ann.signing_key, next(TICKS)).compose(
            [backdated(entry_of(invitation)) for invitation in part]
        )
        ann.receive([batch])
    ann.perform("invite", "eve")

    with pytest.raises(RefusedError, match="250 members"):
        ann.perform("invite", "dan")
    ann.perform("say", "all here")
    bob.receive(ann.batches())
    assert bob.texts() == ["all here"]


def test_invitation_is_refused_if_a_key_has_no_space_for_the_invitees_devices() -> None:
    ann, *_ = family()
    known = ann.access.known(ROOM)
    # Stand in for so many past memberships that a key has space for only four devices.
    memberships = TAGS_BESIDE_MAX_READERS + (MAX_READERS - 4) * TAGS_PER_READER

    known.seen = bytes(memberships * SEEN_TAG_BYTES)
    with pytest.raises(RefusedError, match=r"is full \(3 devices\)"):
        ann.perform("invite", "dan")

    known.seen = bytes((memberships - 1) * SEEN_TAG_BYTES)
    ann.perform("invite", "dan")
    assert ann.members() == "ann bob cat dan"


@pytest.mark.full
@pytest.mark.parametrize("memberships", [240, 260, 3000])
def test_key_for_the_most_devices_that_a_room_can_have_fits_in_an_entry(
    memberships: int,
) -> None:
    ann, *_ = family()
    known = ann.access.known(ROOM)
    limit = known.max_readers(invitations=memberships - len(known.roster.members))
    draft = ann.chat.sender_keys.new_key(ROOM, ann.owner, ann.author.feed.entry(99))
    room_key = msgpack.decode(draft.body, type=RoomKey)
    devices = readers(*(Ed25519PrivateKey.generate() for _ in range(limit)))

    _, envelope = cipher_of(ann.signing_key).make_envelope(room_key.room, devices, b"")

    assert len(envelope.sealed) == limit
    seen = bytes(memberships * SEEN_TAG_BYTES)
    largest = replace(room_key, envelope=envelope, seen=seen)
    body = msgpack.encode(largest)
    assert verify_batch(ann.forge(draft._replace(body=body)))


@pytest.mark.full
def test_twenty_years_of_one_admins_changes_survive_the_admins_removal() -> None:
    """A room of 200 people replaces a fifth of them every year."""
    ann, bob, cat, dan, _ = family("ann promote bob; sync")
    holder = grant_of(bob)
    devices = [AuthorKey(os.urandom(32)) for _ in range(1000)]
    invitations = [invite_stranger(bob, device) for device in devices]
    removals = [
        sign_under(
            bob.signing_key,
            holder,
            device,
            None,
            invitation=invitation.id,
            cutoffs={
                os.urandom(32): (CutoffTip(2**63, 9999, bytes(32)),) for _ in "abcde"
            },
        )
        for device, invitation in zip(devices[:800], invitations, strict=False)
    ]
    for part in batched([*invitations, *removals], 200):
        entries = [backdated(entry_of(statement)) for statement in part]
        bob.receive([Author(bob.signing_key, next(TICKS)).compose(entries)])

    play("bob invite dan; bob kick cat; sync; ann kick bob; sync", ann, bob, dan)

    assert len(member_ids(dan)) == 202
    assert cat.owner not in member_ids(dan)
    assert not dan.view().not_invited


# --- People ---------------------------------------------------------------------------


@pytest.mark.full
def test_renames_and_restarts_do_not_affect_ranks_or_room_membership() -> None:
    """Dan takes over Bob's old handle, and must not inherit anything."""
    nodes = family("ann promote bob; sync")
    ann, bob, *_ = nodes
    play("bob rename robert; cat rename kitty; sync; dan rename bob; sync", *nodes)
    for node in nodes:
        node.start()

    play("robert archive; robert restore; robert say still me; sync", *nodes)

    assert ann.members() == "ann kitty robert"
    assert ann.messages(MessageKind.SAY)[-1].sender == bob.owner
    with pytest.raises(RefusedError, match="not an admin"):
        play("kitty archive", *nodes)
    with pytest.raises(RefusedError, match="not a member"):
        play("bob say I am the new bob", *nodes)


@pytest.mark.full
@pytest.mark.promise("private-rooms")
@pytest.mark.parametrize("clock_offset_hours", [0, -2])
@pytest.mark.parametrize("shares_history", [False, True])
def test_known_handle_with_a_new_key_cannot_be_invited_until_the_key_is_accepted(
    clock_offset_hours: int, shares_history: bool
) -> None:
    """An impostor takes Dan's handle, possibly with entries dated before Dan's own."""
    ann, *_ = family("ann say the code is 4711")
    impostor = Node(
        "dan", seed="impostor", clock_offset_ms=clock_offset_hours * 3600_000
    )
    sync(ann, impostor)
    invitation = impostor.owner + (" history" if shares_history else "")

    with pytest.raises(RefusedError, match="verify"):
        ann.perform("invite", invitation)
    sync(ann, impostor)
    assert not impostor.chat.private_rooms.by_name

    ann.chat.people.trust.accept_key(impostor.owner, ann.chat.people.owner)
    ann.perform("invite", invitation)
    sync(ann, impostor)
    assert impostor.texts() == (["the code is 4711"] if shares_history else [])


@pytest.mark.promise("private-rooms")
@pytest.mark.parametrize(
    ("action", "text"),
    [
        ("say", "still here"),
        ("invite", "dan"),
        ("kick", "bob"),
        ("topic", "news"),
        ("archive", ""),
        ("join", ""),
        ("found", ""),
    ],
)
def test_removed_account_immediately_loses_its_rights(action: str, text: str) -> None:
    ann, *_ = family()
    carl = ann.add_bot("carl")
    play("ann invite carl; ann promote carl; carl say hello", ann)

    ann.remove_account(carl)

    with pytest.raises(RefusedError, match="no account"):
        ann.perform(action, text, sender=carl)
    assert not ann.access.may_read(ROOM, carl)
    assert ann.access.view(ROOM, carl) is None


@pytest.mark.full
@pytest.mark.promise("private-rooms")
def test_node_stops_receiving_room_keys_once_it_hosts_no_member_of_the_room() -> None:
    ann, _, _, dan, _ = family()
    carl = dan.add_bot("carl")
    play("sync; ann invite carl; sync; carl say hello; sync", ann, dan)

    dan.remove_account(carl)
    play("sync; ann say now that carl is gone; sync", ann, dan)

    assert ann.members() == "ann bob cat"
    assert ann.texts() == ["hello", "now that carl is gone"]
    assert dan.texts() == ["hello"]


def test_new_account_inherits_no_rooms_from_a_removed_one_with_the_same_handle() -> (
    None
):
    ann, *_ = family()
    first = ann.add_bot("carl")
    ann.perform("invite", "carl")
    ann.remove_account(first)

    second = ann.add_bot("carl")

    assert ann.access.readable_rooms(second) == {}
    with pytest.raises(RefusedError, match="no longer here"):
        ann.perform("invite", first)


def test_invitation_decrypts_no_more_in_a_room_with_more_local_members() -> None:
    ann = Node("ann")
    play("ann found", ann)

    def decryptions_to_invite(handle: str) -> int:
        ann.add_bot(handle)
        cipher = ann.chat.private_rooms.cipher
        with patch.object(cipher, "unseal", wraps=cipher.unseal) as unseal:
            ann.perform("invite", handle)
        return unseal.call_count

    first, *_, last = (decryptions_to_invite(f"bot{index}") for index in range(5))

    assert 0 < last <= first


def test_node_owner_cannot_read_the_private_room_of_a_hosted_account() -> None:
    ann = Node("ann")
    carl = ann.add_bot("carl")
    play("carl found; carl say private", ann)

    assert ann.access.readable_rooms(carl) == {ROOM: 0}
    assert ann.access.readable_rooms(ann.owner) == {}


@pytest.mark.full
def test_kicked_node_owner_cannot_read_a_room_that_a_hosted_account_is_still_in() -> (
    None
):
    ann, bob, *_ = family()
    bob.add_bot("granny")
    play("sync; ann invite granny; ann kick bob; ann say not for bob; sync", ann, bob)
    assert bob.texts() == ["not for bob"]
    assert not bob.access.may_read(ROOM, bob.owner)

    play("granny leave", bob)

    assert not bob.access.may_read(ROOM, bob.owner)


@pytest.mark.full
def test_archived_room_refuses_messages_and_invitations_until_it_is_restored() -> None:
    nodes = family("ann promote bob; ann archive; sync")
    ann, bob, *_ = nodes
    bob.start()
    for step in ("cat say hello", "bob topic news", "bob invite dan"):
        with pytest.raises(RefusedError, match="&family is archived"):
            play(step, *nodes)

    play("ann kick cat; bob restore; sync; ann say back; sync", *nodes)

    assert ann.members() == "ann bob"
    assert bob.texts() == ["back"]


# --- Attacks by strangers, members and removed members with modified nodes ------------


def invitation_with_topic(
    inviter: Node, invitee: Node, order_key: int
) -> list[EntryDraft]:
    """Build an invitation that carries a made-up topic."""
    room = inviter.view().id
    snapshot = RoomSnapshot(name=ROOM.name, topic="lie")
    cipher = inviter.chat.private_rooms.cipher
    _, envelope = cipher.make_envelope(
        room, readers(invitee.signing_key), msgpack.encode(snapshot)
    )
    hashes = (sha256(envelope.box).digest(),)
    invitation = inviter.statement(
        invitee, MEMBER, order_key=order_key, snapshots=hashes
    )
    body = msgpack.encode(RoomKey(room=room, by=invitation.id, envelope=envelope))
    return [entry_of(invitation), EntryDraft(EntryKind.ROOM_SNAPSHOT, body)]


def latest_statement(node: Node) -> RoomStatement:
    *_, statement = node.access.known(ROOM).statements.values()
    return statement


@pytest.mark.parametrize("script", ["cat join", "ann promote bob; sync; ann kick bob"])
def test_reinviting_an_existing_member_cannot_change_their_copy_of_the_topic(
    script: str,
) -> None:
    """
    An invitation carries the room's topic. Bob, an ordinary member or a removed
    admin, tries to impose one by inviting existing members again.
    """
    ann, bob, cat, *_ = family(script)
    invitations = invitation_with_topic(bob, cat, 1) + invitation_with_topic(
        bob, ann, 1
    )
    cat.receive([bob.forge(*invitations)])
    sync(ann, cat)
    for node in (ann, cat):
        assert node.access.snapshot_topic(ROOM)[1] == ""


@pytest.mark.full
def test_topic_in_an_invitation_with_the_highest_order_key_sorts_first() -> None:
    ann, bob, _, dan, _ = family("ann promote bob; sync")
    dan.receive([bob.forge(*invitation_with_topic(bob, dan, MAX_ORDER_KEY))])
    sync(ann, dan)
    assert dan.access.snapshot_topic(ROOM) == (0, "lie")


@pytest.mark.full
def test_forged_second_invitation_does_not_hide_an_existing_members_messages() -> None:
    ann, bob, _, dan, _ = family("ann promote bob; ann invite dan; sync; dan join")
    ann.perform("kick", "bob")
    dan.receive([bob.forge(bob.change(dan, MEMBER))])
    play("dan say hello; sync", ann, dan)
    assert ann.texts() == ["hello"]


@pytest.mark.promise("private-rooms")
@pytest.mark.parametrize(
    "role", ["demote", pytest.param("promote", marks=pytest.mark.full)]
)
@pytest.mark.parametrize(
    "leaves_first", [False, pytest.param(True, marks=pytest.mark.full)]
)
def test_kicked_member_cannot_return(role: str, leaves_first: bool) -> None:
    """
    Bob is kicked twice, and tries several prepared ways to return each time.

    He invites himself and a fake member, and has the fake member leave so that no
    removal lists it. Both identities then invite him again. He also pads his leave
    statements to use up any quota.
    """
    ann, bob, cat, _, puppet = family(f"ann {role} bob; sync")
    own_grant = bob.access.known(ROOM).roster.members[bob.owner]
    hidden = bob.statement(puppet, MEMBER)
    cutoffs = {bob.key: (CutoffTip(1, 1, bytes(32)),) * 800}

    def leave(node: Node, grant: RoomStatement, order_key: int) -> EntryDraft:
        terms: dict[str, Any] = {"invitation": grant.invitation, "cutoffs": cutoffs}
        key = node.signing_key
        return entry_of(
            sign_under(
                key, grant, node.key, None, order_key=order_key, is_leave=True, **terms
            )
        )

    ann.receive([bob.forge(entry_of(hidden), bob.change(bob, MEMBER))])
    for order_key in range(30):
        ann.receive([puppet.forge(leave(puppet, hidden, order_key))])
        if leaves_first:
            ann.receive([bob.forge(leave(bob, own_grant, order_key))])
    if ann.access.known(ROOM).roster.role_of(bob.owner) is not None:
        ann.perform("kick", "bob")

    for admission in (1, 2):
        removal = ann.access.known(ROOM).roster.decisions[bob.owner]
        fields = {"admission": admission, "replaces": (removal.id,)}
        for node, grant in ((bob, own_grant), (puppet, hidden)):
            key = node.signing_key
            back = sign_under(key, grant, bob.key, MEMBER, grant_fields=fields)
            ann.receive([node.forge(entry_of(back))])
        play("ann say secret; sync", ann, bob, cat, puppet)

        assert ann.members() == cat.members() == "ann cat"
        assert bob.texts() == puppet.texts() == []
        ann.start()
    assert cat.texts() == ["secret", "secret"]


def test_admin_cannot_forge_a_leave_with_the_invitation_of_another_member() -> None:
    ann, bob, _, _, puppet = family("ann promote bob; sync")
    anns = ann.access.known(ROOM).roster.members[ann.owner].invitation
    grant = bob.statement(puppet, MEMBER, invitation=anns)
    leave = sign_under(
        puppet.signing_key, grant, puppet.key, None, invitation=anns, is_leave=True
    )

    ann.receive([bob.forge(entry_of(grant), entry_of(leave))])

    assert ann.members() == "ann bob cat"


@pytest.mark.full
def test_admin_cannot_hide_the_founders_messages_with_a_removal() -> None:
    ann, bob, cat, *_ = family("ann promote bob; ann say hello; sync")
    cat.receive([bob.forge(bob.change(ann, None))])
    assert cat.texts() == ["hello"]


@pytest.mark.full
def test_admin_cannot_avoid_a_kick_by_flooding_the_room_with_changes() -> None:
    """
    An admin's removal lists which of their changes stay valid, so Bob floods the
    room with changes. Ann can still kick him, and his earlier invitation of Dan stays
    valid.
    """
    ann, bob, cat, *_ = family("ann promote bob; sync; bob invite dan; sync")
    holder = bob.access.known(ROOM).roster.members[bob.owner]
    for _ in range(7):
        strangers = [
            AuthorKey(os.urandom(32)) for _ in range(RATIFIED_PER_STATEMENT // 6)
        ]
        junk = [sign_under(bob.signing_key, holder, key, None) for key in strangers]
        ann.receive([bob.forge(*map(entry_of, junk))])

    ann.perform("kick", "bob")
    cat.receive(reversed(ann.batches()))

    assert ann.members() == cat.members() == "ann cat dan"
    assert not cat.access.known(ROOM).roster.roster.void


@pytest.mark.full
def test_membership_change_too_large_to_republish_is_ignored() -> None:
    ann, bob, *_ = family("ann promote bob; sync")
    hashes = (bytes(32),) * (MAX_CHANGE_BYTES // 34)
    ann.receive([bob.forge(entry_of(invite_stranger(bob, snapshots=hashes)))])
    ann.trim()
    ann.perform("say", "still here")
    assert ann.members() == "ann bob cat"


@pytest.mark.full
def test_removed_member_cannot_hide_the_removal_from_new_members() -> None:
    """
    Bob republishes his own removal. The new member never receives Bob's copy, so Ann
    must not rely on that copy and has to publish her own.
    """
    ann, bob, cat, *_ = family("ann kick bob")
    removal = latest_statement(ann)
    ann.trim()
    ann.receive([bob.forge(entry_of(removal))])
    new = Node("new")
    play("sync; ann invite new", ann, new)

    new.receive(batch for batch in ann.batches() if batch.feed.author == ann.key)

    assert member_ids(new) == {ann.owner, cat.owner, new.owner}


def test_node_writes_nothing_in_a_room_that_it_has_not_joined() -> None:
    """Strangers must not be able to make a node write entries by inviting it."""
    ann, _, _, dan, _ = family()
    carl = dan.add_bot("carl")
    play("sync; ann invite carl; sync", ann, dan)

    dan.remove_account(carl)

    query = "SELECT 1 FROM room_records WHERE author = ?"
    assert not dan.database.execute(query, (dan.key,)).fetchall()


def test_messages_are_not_sent_to_a_strangers_room_with_the_same_name() -> None:
    nodes = [Node(nick) for nick in ("ann", "bob", "eve")]
    _, bob, _ = nodes
    for founder in ("eve", "ann"):
        play(f"sync; {founder} found; {founder} invite bob; sync", *nodes)
    with pytest.raises(RefusedError, match=r"eve has invited.*&family~[0-9a-f]{4}"):
        bob.perform("say", "a secret")
    play("bob join; bob say I mean it", bob)


@pytest.mark.full
@pytest.mark.parametrize("is_corrupt", [False, True])
def test_member_list_survives_a_database_rebuild(
    tmp_path: Path, is_corrupt: bool
) -> None:
    ann, bob, *_ = family("ann kick cat")
    ann.trim()
    if is_corrupt:
        body = entry_of(invite_stranger(ann)).body
        ann.database.execute(
            "INSERT INTO room_records SELECT randomblob(9), author, epoch, seq, kind,"
            " room, NULL, key_hash, NULL, creator, 0, 0, ? FROM room_records LIMIT 1",
            (body[:100] + bytes(8) + body[108:],),
        )
    with closing(sqlite3.connect(tmp_path / "db")) as file:
        ann.database.backup(file)
    salvaged = ann.batches()
    move_aside(tmp_path / "db", WALL)
    ann.database.close()
    ann.database = sqlite3.connect(tmp_path / "db", isolation_level=None)
    ann.tables = LogTables(ann.database, 1, ann.key)
    ann.start()
    assert member_ids(ann) == {ann.owner, bob.owner}
    ann.receive(salvaged)
    new = Node("new")
    play("sync; ann invite new; sync", ann, new)
    assert member_ids(ann) == member_ids(new) == {ann.owner, bob.owner, new.owner}


@pytest.mark.full
@pytest.mark.parametrize("damage", ["seq = 0", "body = x'c1'"])
def test_corrupt_key_is_left_out_of_a_rebuilt_database(
    tmp_path: Path, damage: str
) -> None:
    ann, *_ = family("bob join; sync")
    query = "SELECT author, seq, kind FROM room_records ORDER BY rowid"
    *intact, (_, _, last_kind) = ann.database.execute(query)
    assert last_kind == EntryKind.ROOM_KEY
    ann.database.execute(
        f"UPDATE room_records SET {damage}"
        " WHERE rowid = (SELECT max(rowid) FROM room_records)"
    )
    with closing(sqlite3.connect(tmp_path / "db")) as file:
        ann.database.backup(file)

    move_aside(tmp_path / "db", WALL)

    with closing(sqlite3.connect(tmp_path / "db")) as rebuilt:
        assert rebuilt.execute(query).fetchall() == intact


def count_executed_lines(work: Callable[[], object]) -> int:
    """Count the Python lines that a function executes, as a measure of its work."""
    count = 0
    before = sys.gettrace()

    def trace(*_: object) -> Any:
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


def roles_and_removals(ann: Node, bob: Node, number: int) -> list[EntryDraft]:
    return [
        ann.change(bob, role, order_key=number, grant_fields={"admission": number})
        for role in (ADMIN, None)
    ]


def keys_and_cutoffs(ann: Node, bob: Node, number: int) -> list[EntryDraft]:
    grant = ann.statement(ann, MEMBER, order_key=number)
    id = ann.author.feed.entry(ann.author.next_seq)
    draft = ann.chat.sender_keys.new_key(ROOM, ann.owner, id)
    key = replace(msgpack.decode(draft.body, type=RoomKey), by=grant.id)
    cutoffs = {ann.key: (CutoffTip(ann.author.feed.epoch, 1, bytes(32)),) * 5}
    leave = sign_under(
        ann.signing_key,
        grant,
        ann.key,
        None,
        invitation=grant.id,
        is_leave=True,
        cutoffs=cutoffs,
    )
    key_entry = EntryDraft(EntryKind.ROOM_KEY, msgpack.encode(key))
    return [entry_of(grant), key_entry, entry_of(leave)]


@pytest.mark.full
@pytest.mark.parametrize("attack", [roles_and_removals, keys_and_cutoffs])
def test_work_of_loading_a_room_grows_linearly_and_that_of_starting_does_not_grow(
    attack: Callable[[Node, Node, int], list[EntryDraft]],
) -> None:
    """Anyone can invite a node to a room and then fill it with thousands of changes."""
    ann, bob, *_ = family("bob join")
    starts = []
    loads = []
    for half in (range(70), range(70, 140)):
        drafts = [draft for number in half for draft in attack(ann, bob, number)]
        bob.receive([ann.forge(*drafts)])
        starts.append(count_executed_lines(bob.start))
        loads.append(count_executed_lines(lambda: bob.access.known(ROOM)))
    assert starts[1] < 1.1 * starts[0]
    assert loads[0] < loads[1] < 2.1 * loads[0]


@pytest.mark.full
def test_restarted_node_lists_its_rooms_without_loading_them() -> None:
    ann, bob, *_ = family("ann topic lunch; ann promote bob; sync; bob join; sync")
    before = bob.view()

    bob.start()

    assert bob.view() == before
    assert not bob.chat.private_rooms.cache
    play("ann say hello; sync", ann, bob)
    assert bob.delivered_texts() == ["hello"]


def test_loading_a_room_verifies_no_signature() -> None:
    ann, *_ = family("ann kick bob")
    ann.start()
    called = set()

    sys.setprofile(lambda frame, *_: called.add(frame.f_code))
    try:
        ann.access.known(ROOM)
    finally:
        sys.setprofile(None)

    assert RosterStatement.load.__code__ in called
    assert RosterStatement.parse.__code__ not in called


def test_statement_with_a_wrong_signature_is_ignored() -> None:
    ann, bob, cat, *_ = family()
    removal = ann.statement(cat, None)
    encoded = removal.signed.encoded
    forged = replace(removal.signed, encoded=encoded[:40] + bytes(8) + encoded[48:])

    bob.receive([bob.forge(entry_of(replace(removal, signed=forged)))])

    assert bob.members() == "ann bob cat"


@contextmanager
def unreadable_rooms(node: Node) -> Iterator[None]:
    """Make every query for the records of private rooms fail."""
    node.database.execute("ALTER TABLE room_records RENAME TO elsewhere")
    yield
    node.database.execute("ALTER TABLE elsewhere RENAME TO room_records")


def test_nothing_is_sent_to_a_room_while_its_members_cannot_be_read_from_disk() -> None:
    ann, *_ = family()
    ann.start()

    with unreadable_rooms(ann), pytest.raises(RefusedError, match="no such table"):
        ann.perform("say", "one")
    ann.perform("say", "two")

    assert ann.texts() == ["two"]


def test_new_room_that_cannot_be_read_from_disk_is_not_mistaken_for_another() -> None:
    ann, *_ = family()
    new_room = PrivateRoom(RoomName("&new"))
    (write,) = ann.begin_writes(ann.request("found", room=new_room))
    persisted = write_batches(ann.tables, write)

    with unreadable_rooms(ann):
        results = ann.feed(persisted)
        (done,) = (e for e in results if isinstance(e, effects.RequestCompleted))
        with pytest.raises(RefusedError, match="created, but could not be read"):
            ann.chat.private_rooms.room_created_by(done.result)


@pytest.mark.full
def test_no_keys_are_shared_while_a_rooms_members_cannot_be_read_from_disk() -> None:
    """The invitee may have been kicked since storage began to look for the keys."""
    ann, _, _, dan, _ = family("bob say one; sync")
    ann.key_searches_left = 0
    ann.perform("invite", "dan history")
    (search,) = (each for each in ann.effects if isinstance(each, FindRoomKeys))
    found = ann.tables.room_keys.find_keys(search)
    assert found.keys
    ann.access.known(ROOM).is_stale = True

    with unreadable_rooms(ann):
        ann.feed(found)

    dan.receive(ann.batches())
    assert dan.texts() == []


@pytest.mark.full
def test_keys_are_shared_although_their_room_could_not_be_read_once() -> None:
    ann, _, _, dan, _ = family("bob say one; sync")
    ann.key_searches_left = 0
    ann.perform("invite", "dan history")
    (search,) = (each for each in ann.effects if isinstance(each, FindRoomKeys))
    ann.key_searches_left = 100
    ann.access.known(ROOM).is_stale = True
    rooms = ann.chat.private_rooms
    results = chain([RefusedError("disk I/O error")], repeat(rooms.get(search.room)))

    with patch.object(rooms, "get", side_effect=results):
        ann.feed(ann.tables.room_keys.find_keys(search))

    dan.receive(ann.batches())
    assert dan.texts() == ["one"]


def test_removal_that_could_not_be_read_from_disk_takes_effect_on_a_retry() -> None:
    ann, bob, *_ = family("ann kick cat")
    writes = bob.begin_writes(*ann.batches())
    persisted = [write_batches(bob.tables, write) for write in writes]

    with unreadable_rooms(bob):
        bob.feed(*persisted)
    assert bob.members() == "ann bob cat"
    bob.fire_timers(REREAD_RETRY_DELAY)

    assert bob.members() == "ann bob"


@pytest.mark.parametrize("damage", ["record", "statement"])
def test_corrupt_membership_change_does_not_hide_the_later_ones(damage: str) -> None:
    ann, *_ = family("ann invite dan")
    known = ann.access.known(ROOM)
    invitation = known.roster.members[ann.person("cat")]
    unreadable = msgpack.encode(RoomChange(room=known.id, statement=b"junk"))
    ann.database.execute(
        "UPDATE room_records SET body = ? WHERE key_hash = ?",
        (unreadable if damage == "statement" else b"junk", invitation.id),
    )

    ann.start()

    assert set(ann.access.known(ROOM).roster.members) == {
        ann.person(nick) for nick in ("ann", "bob", "dan")
    }


def test_signed_statement_with_malformed_terms_is_ignored() -> None:
    ann, bob, cat, *_ = family()
    removal = ann.statement(cat, None)
    room = Team(id=ann.view().id, root_keys=frozenset(), signers={})
    body = replace(removal.grant, terms=b"junk")
    signed = RosterStatement.sign(room, ann.signing_key, body)

    bob.receive([ann.forge(entry_of(replace(removal, signed=signed)))])

    assert bob.members() == "ann bob cat"


def test_statement_cannot_serve_as_its_own_authority() -> None:
    """Eve signs a leave under an unknown grant, and Ann ratifies it."""
    ann, bob, *_, eve = family()
    unknown = {"authority": bytes(32), "rank": ADMIN}
    leave = sign_under(
        eve.signing_key,
        grant_of(ann),
        eve.key,
        None,
        grant_fields=unknown,
        is_leave=True,
    )
    ratifying = ann.change(bob, ADMIN, grant_fields={"ratified": (leave.id,)})

    bob.receive([eve.forge(entry_of(leave)), ann.forge(ratifying)])

    assert leave.id not in bob.access.known(ROOM).statements


@pytest.mark.parametrize("size", [MAX_KEY_BOX_BYTES, MAX_KEY_BOX_BYTES + 1])
def test_key_is_not_stored_if_it_carries_more_than_padding(size: int) -> None:
    """Retention never deletes a key's record, so it must not hold arbitrary data."""
    ann, bob, *_ = family()
    key, _ = bob.encrypted("hello")
    room_key = msgpack.decode(key.body, type=RoomKey)
    padded = replace(room_key, envelope=replace(room_key.envelope, box=bytes(size)))

    ann.receive([bob.forge(key._replace(body=msgpack.encode(padded)))])

    query = "SELECT 1 FROM room_records WHERE author = ?"
    is_stored = bool(ann.database.execute(query, (bob.key,)).fetchall())
    assert is_stored == (size <= MAX_KEY_BOX_BYTES)


def test_room_whose_name_cannot_be_reserved_gets_a_unique_one_and_keeps_it() -> None:
    ann = Node("ann")
    bob = Node("bob")
    reserved = (
        RememberRoom(id=number.to_bytes(32), name=RoomName(f"&room{number}"))
        for number in range(MAX_ROOM_NAMES)
    )
    bob.start(room_names=tuple(reserved))

    play("sync; ann found; ann invite bob; sync; ann promote bob; sync", ann, bob)

    suffix = sha256(ann.view().id).hexdigest()[:15]
    assert list(bob.chat.private_rooms.by_name) == [f"{ROOM.name}~{suffix}"]


@pytest.mark.full
def test_large_room_is_loaded_over_several_turns_but_completely_before_sending() -> (
    None
):
    ann, bob, cat, *_ = family("bob say hello; sync")
    strangers = [AuthorKey(os.urandom(32)) for _ in range(200)]
    removals = [
        sign_under(ann.signing_key, grant_of(ann), key, None) for key in strangers
    ]

    batch = ann.forge(*map(entry_of, removals), ann.change(cat, None))
    (write,) = bob.begin_writes(batch)
    bob.chat.handle(write_batches(bob.tables, write), effects.Moment(1.0, WALL))
    assert bob.members() == "ann bob cat"

    key, _ = bob.encrypted("not for cat")
    envelope = msgpack.decode(key.body, type=RoomKey).envelope
    assert envelope.is_for(ann.key)
    assert not envelope.is_for(cat.key)


# --- Memory ---------------------------------------------------------------------------


def bulky_change(signer: Node, holder: RoomStatement) -> EntryDraft:
    """Sign a removal from a private room that takes about 250 kB in memory."""
    cutoffs = {signer.key: (CutoffTip(1, 1, bytes(32)),) * 800}
    stranger = AuthorKey(os.urandom(32))
    return entry_of(
        sign_under(signer.signing_key, holder, stranger, None, cutoffs=cutoffs)
    )


def flood(target: Node, signer: Node, holder: RoomStatement, count: int) -> None:
    changes = [bulky_change(signer, holder) for _ in range(count)]
    forger = Author(signer.signing_key, next(TICKS))
    target.receive(
        forger.compose(list(map(backdated, part))) for part in batched(changes, 7)
    )


def grant_of(node: Node, room: PrivateRoom = ROOM) -> RoomStatement:
    return node.access.known(room).roster.members[node.owner]


@pytest.mark.full
def test_answers_do_not_depend_on_which_rooms_are_cached() -> None:
    nodes = family()
    ann, bob, cat, dan, _ = nodes
    for node in nodes:
        node.chat.private_rooms.cache.limit = 0
    play("ann found; ann invite bob; ann invite cat; sync", *nodes, room=WORK)

    for step in (
        "bob say one",
        "ann kick cat",
        "ann invite dan history",
        "bob say two",
    ):
        for room in (ROOM, WORK):
            play(step, *nodes, room=room)
        sync(*nodes)

    for room in (ROOM, WORK):
        assert ann.texts(room) == dan.texts(room) == ["one", "two"]
        assert cat.texts(room) == ["one"]
    assert len(bob.chat.private_rooms.cache) == 1


def test_sharing_of_keys_ends_although_the_rooms_evict_each_other() -> None:
    nodes = family("ann say one")
    ann, *_, dan, _ = nodes
    play("ann found; ann say one", *nodes, room=WORK)
    ann.chat.private_rooms.cache.limit = 0
    ann.key_searches_left = 100

    ann.feed(*(ann.request("invite", "dan history", room) for room in (ROOM, WORK)))
    sync(*nodes)

    assert dan.texts(ROOM) == dan.texts(WORK) == ["one"]
    assert ann.key_searches_left > 0


def test_room_without_local_members_is_not_loaded_into_memory() -> None:
    ann, *_, eve = family()
    before = ann.chat.private_rooms.memory_usage()
    creation = create_room(eve.signing_key, b"nonce")

    ann.receive([eve.forge(entry_of(creation), bulky_change(eve, creation))])

    assert ann.chat.private_rooms.memory_usage() == before


@pytest.mark.full
def test_node_loads_earlier_kicks_from_disk_when_it_is_invited_to_a_room() -> None:
    nodes = family("ann kick bob; sync")
    ann, *_, dan, _ = nodes
    assert not dan.chat.private_rooms.cache

    play("ann invite dan; sync", *nodes)

    assert dan.members() == ann.members() == "ann cat dan"


@pytest.mark.full
@pytest.mark.promise("key-holders")
@pytest.mark.parametrize("attacker", ["bob", "cat", "eve"])
def test_flood_in_a_room_does_not_stop_its_admins_from_removing_members(
    attacker: str,
) -> None:
    """
    The flood of membership changes comes from an admin (Bob), an ordinary member
    (Cat) or an outsider (Eve). In each case, later kicks still take effect.
    """
    nodes = family(
        "ann invite dan; ann promote bob; ann promote dan; sync; dan join; sync"
    )
    ann, bob, cat, dan, _ = nodes
    (flooder,) = (node for node in nodes if node.handle == attacker)
    flood(dan, flooder, grant_of(cat if flooder is cat else bob), count=72)

    play("sync; ann kick bob; dan kick cat; sync; ann say hello; sync", ann, dan)
    dan.start()

    assert dan.members() == "ann dan"
    assert dan.texts() == ["hello"]
    assert dan.access.known(ROOM).size < 0.55 * MAX_STATEMENT_BYTES


@pytest.mark.full
def test_flood_of_invitations_displaces_nobody_elses_invitation() -> None:
    ann, bob, *_, eve = family()
    rooms = bob.chat.private_rooms
    rooms.memory.limit = 8 * rooms.memory.used
    for number in range(8):
        spam = PrivateRoom(RoomName(f"&spam{number}"))
        play("eve found; eve invite bob", eve, room=spam)
    bob.receive(eve.batches())

    play("ann found; ann invite bob; sync", ann, bob, room=WORK)

    assert rooms.memory.usage().largest == eve.key
    assert rooms.memory.used <= rooms.memory.limit
    listed = dict(bob.access.readable_rooms(bob.owner))
    assert {ROOM, WORK} < set(listed)
    bob.start()
    assert bob.access.readable_rooms(bob.owner) == listed


@pytest.mark.full
def test_nothing_is_sent_while_some_of_an_admins_changes_cannot_be_loaded() -> None:
    """One of those changes could be a removal."""
    ann, bob, *_ = family("ann promote bob; ann say before; sync")
    flood(ann, bob, grant_of(bob), count=72)

    with pytest.raises(RefusedError, match="until bob is removed"):
        ann.perform("say", "a secret")
    play("ann kick bob; ann say after", ann)

    assert ann.texts() == ["before", "after"]


@pytest.mark.full
def test_admin_who_can_add_no_more_members_can_still_remove_them() -> None:
    _, bob, *_ = family("ann promote bob; sync")
    flood(bob, bob, grant_of(bob), count=63)

    with pytest.raises(RefusedError, match="limit on membership changes"):
        bob.perform("invite", "dan")
    play("bob kick cat; bob say hello", bob)

    assert bob.members() == "ann bob"
