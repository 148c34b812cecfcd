"""Tests for private rooms in a team, whose people gain and lose devices."""

from hashlib import sha256

import pytest
from msgspec import msgpack

from gossipchat.base.containers import batched
from gossipchat.base.errors import RefusedError
from gossipchat.chat.model.bodies import MessageKind, Say
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.chat.model.entries import EntryDraft, EntryKind, MessagePayload
from gossipchat.chat.model.room_view import RoomState
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.encryption import RoomKey
from gossipchat.chat.protocol.devices.handovers import RETRY_DELAY
from gossipchat.chat.protocol.private_rooms.known_room import RoomSnapshot
from gossipchat.chat.protocol.private_rooms.room_loader import MAX_UNAUTHORIZED_BYTES
from gossipchat.chat.team.roster.statements import TeamRank
from testbed.team_builder import TeamBuilder
from tests.ciphers import readers
from tests.multinode.private_rooms import Office
from tests.multinode.room_nodes import ROOM, Node, play, sync
from tests.room_statements import entry_of
from tests.unit.chat.protocol.builders import say


def snapshot_for(reader: Node, sender: Node, snapshot: RoomSnapshot) -> RoomKey:
    """
    Forge a *room snapshot*, the encrypted entry that gives an invitee a room's name and
    rules. The result does not refer to any valid invitation.
    """
    room = sender.access.known(ROOM).id
    cipher = sender.chat.private_rooms.cipher
    _, envelope = cipher.make_envelope(
        room, readers(reader.signing_key), msgpack.encode(snapshot)
    )
    return RoomKey(room=room, by=bytes(32), envelope=envelope)


def snapshot_entry(snapshot: RoomKey, by: bytes | None = None) -> EntryDraft:
    named = RoomKey(snapshot.room, by or snapshot.by, snapshot.envelope)
    return EntryDraft(EntryKind.ROOM_SNAPSHOT, msgpack.encode(named))


@pytest.mark.full
def test_linked_device_gets_the_room_with_its_history_and_acts_for_the_person() -> None:
    office = Office("ann say one; bob say two; sync")

    phone = office.link("phone", to="ann")
    office.play("sync; sync; phone invite dan; phone kick bob; phone say three; sync")
    office.play("cat say four; sync")
    phone.start()

    assert phone.view().state is RoomState.JOINED
    assert phone.members() == office["cat"].members() == "ann cat dan"
    assert phone.texts() == office["ann"].texts() == ["one", "two", "three", "four"]
    assert office["dan"].texts() == ["three", "four"]
    assert office["bob"].texts() == ["one", "two"]


@pytest.mark.parametrize("shares_history", [False, True])
def test_linked_device_can_read_exactly_the_messages_that_its_person_can_read(
    shares_history: bool,
) -> None:
    invitation = "ann invite dan" + (" history" if shares_history else "")
    office = Office(f"ann say before; {invitation}; ann say after; sync")

    phone = office.link("phone", to="dan")
    office.play("sync; sync")

    assert phone.view().state is RoomState.INVITED
    assert phone.texts() == (["before", "after"] if shares_history else ["after"])


@pytest.mark.full
def test_new_device_gets_a_missing_room_key_from_a_device_of_the_same_person() -> None:
    """Bob has not learned of Ann's new phone, so he does not encrypt his key for it."""
    office = Office()
    unaware = office.nodes.pop("bob")
    phone = office.link("phone", to="ann")
    office.play("sync; sync")

    unaware.perform("say", "from behind a partition")
    office["ann"].receive(unaware.batches())
    office.play("sync")

    assert phone.texts() == ["from behind a partition"]


@pytest.mark.full
@pytest.mark.parametrize(
    ("name", "failing"),
    [
        ("ann", events.FindRoomKeys),
        ("ann", events.FindUnsharedKeys),
        ("phone", events.Reread),
        ("phone", events.OpenMessages),
    ],
)
def test_linked_device_gets_its_history_when_failed_work_is_retried(
    name: str, failing: type
) -> None:
    office = Office("ann say in the room")
    ann = office["ann"]
    direct = DirectConversation.between(ann.owner, office["bob"].owner)
    ann.feed(say("direct", direct, sender=ann.owner))
    office.team.link("phone", to="ann")
    phone = office.start("phone")
    office[name].failing_requests = (failing,)
    ann.follow(office.team)
    sync(ann, phone)
    assert len(phone.delivered_texts()) == 1

    office[name].failing_requests = ()
    office[name].fire_timers(RETRY_DELAY)
    phone.receive(ann.batches())

    assert sorted(phone.delivered_texts()) == ["direct", "in the room"]


@pytest.mark.full
def test_one_persons_devices_share_a_limit_on_the_snapshots_that_are_loaded() -> None:
    office = Office()
    bob = office["bob"]
    devices = [office.link(name, to="bob") for name in ("phone", "tablet")]
    office.play("sync")
    _, grant = bob.access.require_member(ROOM, bob.owner)
    bulky = RoomSnapshot(topic="x" * 28_000)

    for device in devices:
        entry = snapshot_entry(snapshot_for(bob, device, bulky), by=grant.id)
        bob.receive(device.forge(*part) for part in batched([entry] * 42, 7))

    share = bob.access.known(ROOM).snapshot_bytes / MAX_UNAUTHORIZED_BYTES
    assert 0.45 < share < 0.55


def test_member_cannot_write_to_a_room_in_the_name_of_another_person() -> None:
    office = Office("bob join; sync")
    bob = office["bob"]
    drafts = []
    for person in (office["cat"].owner, bob.owner):
        payload = MessagePayload(body=Say(text=person), person=person)
        id = bob.author.feed.entry(bob.author.next_seq)
        drafts += bob.chat.sender_keys.encrypt(
            ROOM, bob.owner, msgpack.encode(payload), id
        )

    office["ann"].receive([bob.forge(*drafts)])

    assert office["ann"].texts() == [bob.owner]
    assert not office["ann"].messages(MessageKind.VOID)


def test_linked_device_gets_nothing_that_only_a_bot_may_read() -> None:
    """
    Carl is a bot on Cat's node. Cat leaves the room and is invited back without
    history, while Carl stays. Her new phone must not be able to read the message that
    was sent in her absence, although her first device can decrypt it for Carl.
    """
    office = Office()
    office["cat"].add_bot("carl")
    office.play("sync; ann invite carl; sync; cat leave; sync; ann say for carl")
    office.play("ann invite cat; ann say for both; sync")

    phone = office.link("phone", to="cat")
    office.play("sync; sync")

    assert office["cat"].texts() == ["for carl", "for both"]
    assert phone.texts() == ["for both"]


@pytest.mark.full
@pytest.mark.parametrize("is_lost", [False, True])
def test_member_writes_a_snapshot_for_a_new_device_only_if_the_inviters_is_lost(
    is_lost: bool,
) -> None:
    office = Office("bob join; sync")
    bob = office["bob"]
    if is_lost:
        bob.database.execute(
            "DELETE FROM batches WHERE feed IN (SELECT id FROM feeds WHERE author = ?)",
            (office["ann"].key,),
        )
    bob.start()
    bob.end_hold()

    phone = office.link("phone", to="bob")

    snapshots = [
        msgpack.decode(entry.body, type=RoomKey)
        for batch in bob.batches()
        for entry in batch.entries()
        if batch.feed.author == bob.key and entry.kind == EntryKind.ROOM_SNAPSHOT
    ]
    assert [each.envelope.is_for(phone.key) for each in snapshots] == [True] * is_lost


@pytest.mark.full
def test_device_linked_after_all_messages_have_expired_still_gets_the_room() -> None:
    office = Office("ann kick cat; bob join; sync")
    for node in office.nodes.values():
        node.trim()
        node.end_hold()

    phone = office.link("phone", to="bob")
    office.play("sync; sync; phone say hello; sync")

    assert phone.members() == "ann bob"
    assert office["ann"].texts() == ["hello"]
    assert office["cat"].texts() == []


@pytest.mark.promise("private-rooms")
def test_private_room_keys_change_when_a_device_is_removed_from_the_team() -> None:
    """
    Bob never encrypts his room key for Ann's phone, but the phone gets it from Ann's
    other device. Bob must therefore replace his key when the phone is removed.
    """
    office = Office("bob say one; sync")
    phone = office.link("phone", to="ann")
    office.play("sync; sync")

    office.remove("phone", by_primary="ann")
    office.play("bob say two; ann say three; sync")
    phone.receive(office["ann"].batches())

    assert office["ann"].texts() == ["one", "two", "three"]
    assert phone.texts() == ["one"]


@pytest.mark.full
def test_removal_from_the_team_removes_a_person_and_their_bots_from_rooms() -> None:
    office = Office()
    office.team.set_role("bob", TeamRank.ADMIN)
    for node in office.nodes.values():
        node.follow(office.team)
    office["bob"].add_bot("granny")
    office.play("sync; ann invite granny; ann say one; sync")

    bob = office.remove("bob")
    office.play("ann say two; sync")
    bob.receive(office["ann"].batches())

    assert office["ann"].members() == "ann cat"
    assert bob.texts() == ["one"]


@pytest.mark.full
@pytest.mark.promise("private-rooms")
@pytest.mark.parametrize("arrives_first", [False, True])
def test_removing_a_stolen_device_undoes_the_thiefs_room_changes(
    arrives_first: bool,
) -> None:
    """
    A thief uses Ann's phone to invite Dan and kick Cat. Bob receives those changes
    directly, and Cat receives copies from an accomplice. Removing the phone undoes both
    changes, but not a promotion that Ann made before the theft.
    """
    office = Office("ann promote cat")
    phone = office.link("phone", to="ann")
    office.play("sync; sync; phone promote bob; sync")
    bob, cat, dan = office["bob"], office["cat"], office["dan"]
    known = set(phone.access.known(ROOM).statements)
    play("phone invite dan; phone kick cat", phone)
    statements = phone.access.known(ROOM).statements
    copies = dan.forge(*(entry_of(statements[id]) for id in statements.keys() - known))

    def attack() -> None:
        bob.receive(phone.batches())
        cat.receive([copies])

    if arrives_first:
        attack()
        assert bob.members() == "ann bob dan"
        assert cat.view().state is RoomState.REMOVED
    office.remove("phone", by_primary="ann")
    attack()

    for _ in range(2):
        for node in (bob, cat):
            admins = [each for each in node.view().members if each.is_admin]
            assert node.members() == node.nicks(admins) == "ann bob cat"
            node.start()
    play("bob say secret; sync", bob, cat, dan)
    assert cat.texts() == ["secret"]
    assert dan.texts() == []


@pytest.mark.full
@pytest.mark.parametrize("is_trimmed", [False, True])
def test_admins_can_invite_after_the_founder_has_left_the_team(
    is_trimmed: bool,
) -> None:
    office = Office("ann promote cat; ann kick bob; sync")
    office.remove("ann")
    cat = office["cat"]
    if is_trimmed:
        cat.trim()
    new = Node("dan", team=office.team)

    play("sync; cat invite dan; sync; dan say hello; sync", cat, new)
    new.start()

    assert new.members() == cat.members() == "cat dan"
    assert cat.texts() == ["hello"]
    with pytest.raises(RefusedError, match="only the founder"):
        cat.perform("promote", "dan")


def test_room_survives_when_its_founder_creates_a_team() -> None:
    team = TeamBuilder.of("ann", "bob")
    ann = Node("ann", team=team)
    ann.roster = None
    ann.start()
    play("ann found; ann say from before", ann)

    ann.roster = team.roster
    ann.start()
    bob = Node("bob", team=team)
    sync(ann, bob)
    play("ann invite bob history; sync", ann, bob)

    assert bob.members() == "ann bob"
    assert bob.texts() == ["from before"]


# --- Attacks that use removals from the team ------------------------------------------


@pytest.mark.full
@pytest.mark.promise("private-rooms")
@pytest.mark.parametrize(
    ("before", "kick"),
    [
        ("", "ann kick bob"),
        ("", "ann kick bob; ann invite bob; ann kick bob"),
        ("", "ann promote cat; sync; cat kick bob"),
        ("ann promote bob; sync", "ann kick bob"),
    ],
)
def test_team_admin_cannot_undo_a_kick_by_removing_the_device_that_signed_it(
    before: str, kick: str
) -> None:
    """
    The admin removes Ann, the room's founder, from the team. That removal preserves
    Ann's log only up to a point before she kicked Bob.
    """
    office = Office(before)
    bob, cat, dan = office["bob"], office["cat"], office["dan"]
    tips = office.tips_of("ann")
    office.play(f"{kick}; sync")

    office.remove("ann", tips=tips)
    if before:
        cat.receive([bob.forge(bob.change(dan, TeamRank.MEMBER))])

    for _ in range(2):
        assert cat.members() == "cat"
        assert cat.access.member_nodes(ROOM) == {cat.key}
        cat.start()


@pytest.mark.full
def test_members_are_told_whom_a_removed_device_had_invited() -> None:
    office = Office()
    office.link("phone", to="ann")
    office.play("sync; sync; phone invite dan; sync")
    bob = office["bob"]
    assert not bob.view().invited_by_removed

    office.remove("phone", by_primary="ann")

    assert bob.nicks(bob.view().invited_by_removed) == "dan"
    office.play("ann kick dan; sync")
    assert not bob.view().invited_by_removed


@pytest.mark.full
def test_room_whose_creation_is_discarded_is_closed() -> None:
    """Cat never accepted her invitation, so the room disappears from her node."""
    office = Office(
        "bob say one; ann say spam; ann invite dan; sync; dan say two; sync"
    )

    office.remove("ann", tips={office["ann"].key: []})

    for _ in range(2):
        assert office["bob"].texts() == office["dan"].texts() == []
        assert office["bob"].view().state is RoomState.REMOVED
        assert not office["cat"].access.readable_rooms(office["cat"].owner)
        for node in office.nodes.values():
            node.start()
    with pytest.raises(RefusedError, match="not a member"):
        office.play("bob say three")


@pytest.mark.full
@pytest.mark.promise("private-rooms")
@pytest.mark.parametrize("inviter", ["ann", "phone"])
def test_discarded_invitation_ends_a_membership_and_discards_its_messages(
    inviter: str,
) -> None:
    """
    Cat is offline, and never receives the invitation. Removing Ann leaves the room
    without an admin. Dan does not learn of the removal, and goes on writing.
    """
    office = Office()
    office.link("phone", to="ann")
    office.play("sync; sync")
    tips = office.tips_of(inviter)
    bob, cat, dan = office["bob"], office["cat"], office["dan"]
    script = f"{inviter} invite dan; sync; bob say one; dan say two; sync"
    play(script, office[inviter], bob, dan)

    del office.nodes["dan"]
    if inviter == "ann":
        del office.nodes["phone"]
    office.remove(inviter, by_primary="ann" if inviter == "phone" else None, tips=tips)
    play("dan say too late", dan)
    bob.receive(dan.batches())
    office.play("sync; bob say secret; sync")
    dan.follow(office.team)
    dan.receive(bob.batches())

    for _ in range(2):
        assert bob.texts() == cat.texts() == ["one", "secret"]
        assert bob.members() == cat.members()
        assert "dan" not in bob.members()
        bob.start()
        cat.start()
    assert "secret" not in dan.texts()


@pytest.mark.full
def test_messages_under_a_discarded_promotion_remain_but_its_rules_do_not() -> None:
    office = Office()
    tips = office.tips_of("ann")
    script = "ann promote bob; sync; bob invite dan; bob say one; bob archive; sync"
    play(script, office["ann"], office["bob"], office["dan"])

    office.remove("ann", tips=tips)
    office.play("sync; cat say two; sync")

    for name in ("bob", "cat"):
        assert office[name].members() == "bob cat"
        assert office[name].texts() == ["one", "two"]
        assert not office[name].chat.rules.for_room(ROOM).is_archived


@pytest.mark.full
def test_discarded_kick_cannot_hide_what_the_member_had_written() -> None:
    """Ann's modified node signs a kick that lists none of Bob's messages."""
    office = Office("ann promote cat; cat join; bob say hello; sync")
    ann, cat = office["ann"], office["cat"]
    tips = office.tips_of("ann")
    cat.receive([ann.forge(ann.change(office["bob"], None))])
    assert cat.texts() == []

    office.remove("ann", tips=tips)

    assert cat.members() == "cat"
    assert cat.texts() == ["hello"]


@pytest.mark.full
def test_admin_signs_a_kick_again_if_newcomers_cannot_fetch_the_original() -> None:
    office = Office("ann promote cat; sync")
    tips = office.tips_of("ann")
    office.play("ann kick bob; sync")
    office.remove("ann", tips=tips)
    cat = office["cat"]
    cat.trim()
    new = Node("dan", team=office.team)

    play("sync; cat invite dan; sync", cat, new)

    assert new.members() == "cat dan"
    play("cat invite bob; sync", cat, new)
    assert new.members() == cat.members() == "bob cat dan"


@pytest.mark.full
def test_repeated_kick_discards_what_an_admin_signed_after_the_first_kick() -> None:
    """
    A team admin removes the phone from which the founder kicked Bob, so the kick is
    signed again. Bob's invitation between the two kicks must not count. His message
    does, because the first kick's cutoffs may be a thief's.
    """
    office = Office("ann promote bob; sync")
    office.link("phone", to="ann")
    office.play("sync; sync; bob say early; sync")
    tips = office.tips_of("phone")
    bob = office.nodes.pop("bob")
    office.play("phone kick bob; sync")
    play("bob say late; bob invite dan", bob)
    office["ann"].receive(bob.batches())

    del office.nodes["phone"]
    office.team.remove_device("phone", by="cat", tips=tips)
    office.announce()
    office.play("sync")

    for name in ("ann", "cat"):
        assert office[name].members() == "ann cat"
        assert office[name].texts() == ["early", "late"]
        assert not office[name].access.known(ROOM).roster.lapsed_endings


@pytest.mark.full
@pytest.mark.promise("private-rooms")
def test_leaving_a_room_cannot_be_undone_by_unlinking_the_device_used_to_leave() -> (
    None
):
    office = Office()
    office.link("phone", to="bob")
    office.play("sync; sync")
    tips = office.tips_of("phone")
    office.play("phone leave; sync")

    office.remove("phone", by_primary="bob", tips=tips)
    office.play("cat say secret; sync")

    assert office["bob"].texts() == []
    assert {office[name].members() for name in ("ann", "cat")} == {"ann cat"}


@pytest.mark.full
@pytest.mark.promise("private-rooms")
def test_kicked_admin_cannot_undo_earlier_changes_by_unlinking_a_device() -> None:
    office = Office("ann promote bob")
    office.link("phone", to="bob")
    office.play("sync; sync")
    tips = office.tips_of("phone")
    office.play("phone kick cat; phone invite dan; sync; dan say hello; sync")
    office.play("ann kick bob; sync")

    office.remove("phone", by_primary="bob", tips=tips)

    for _ in range(2):
        assert office["ann"].members() == "ann dan"
        assert office["ann"].texts() == ["hello"]
        office["ann"].start()


@pytest.mark.full
def test_newcomer_gets_ratified_changes_whose_entries_were_discarded() -> None:
    office = Office("ann promote bob")
    office.link("phone", to="bob")
    office.play("sync; sync")
    tips = office.tips_of("phone")
    office.play("phone invite dan; sync; ann kick bob; sync")
    office.remove("phone", by_primary="bob", tips=tips)

    newcomer = office.start("boss")
    office.play("sync; ann invite boss; sync")

    assert newcomer.members() == office["ann"].members() == "ann boss cat dan"


def test_invitation_reaches_someone_who_was_offline_through_retention() -> None:
    office = Office()
    play("ann invite dan", office["ann"])
    office["ann"].trim()

    office.play("sync")

    assert office["dan"].members() == "ann bob cat dan"


def test_bot_on_a_removed_device_stays_out_of_rooms_if_the_device_is_relinked() -> None:
    office = Office()
    phone = office.link("phone", to="cat")
    phone.add_bot("granny")
    office.play("sync; sync; ann invite granny; sync")
    office.remove("phone", by_primary="cat")

    office.team.link("stolen", to="dan", key=phone.signing_key)
    office.announce()

    assert office["ann"].members() == "ann bob cat"
    assert phone.key not in office["ann"].access.member_nodes(ROOM)


@pytest.mark.full
def test_kicked_admin_cannot_forge_room_details_for_an_existing_invitation() -> None:
    """
    After being kicked, Bob tries to set the topic that Cat sees by forging a *room
    snapshot*, the encrypted entry that gives an invitee the room's details.
    """
    office = Office("ann promote bob; sync; ann kick bob; sync")
    bob, cat = office["bob"], office["cat"]
    snapshot = snapshot_for(cat, bob, RoomSnapshot(topic="forged"))
    grant = bob.statement(
        cat,
        TeamRank.MEMBER,
        invitation=cat.access.known(ROOM).roster.members[cat.owner].id,
        snapshots=(sha256(snapshot.envelope.box).digest(),),
        holder=next(
            each
            for each in bob.access.known(ROOM).statements.values()
            if each.grant.role is TeamRank.ADMIN
        ),
    )

    cat.receive([bob.forge(entry_of(grant), snapshot_entry(snapshot, by=grant.id))])

    assert grant.id in cat.access.known(ROOM).statements
    assert cat.access.snapshot_topic(ROOM) == (0, "")


@pytest.mark.promise("private-rooms")
@pytest.mark.parametrize("victim", ["ann", "cat"])
def test_non_admin_cannot_make_a_new_member_accept_a_forged_invitation(
    victim: str,
) -> None:
    """
    Bob has been kicked, but has a removed phone of the founder or of an admin, with
    which he forges an invitation for himself. He sends the forgery with a *room
    snapshot* (the entry that gives an invitee the room's details) to Dan, before Ann
    invites Dan. Dan must not accept Bob as a member.
    """
    office = Office("ann promote cat")
    phone = office.link("phone", to=victim)
    office.play("sync; sync; ann kick bob; sync")
    office.remove("phone", by_primary=victim)
    bob, dan = office.nodes.pop("bob"), office["dan"]
    forged = phone.statement(bob, TeamRank.MEMBER, grant_fields={"admission": 1})
    snapshot = snapshot_for(dan, bob, RoomSnapshot(name="&family"))
    dan.receive([bob.forge(snapshot_entry(snapshot), entry_of(forged))])

    office.play("ann invite dan; sync")

    for _ in range(2):
        assert dan.members() == "ann cat dan"
        dan.start()


@pytest.mark.full
@pytest.mark.promise("private-rooms")
def test_forged_room_details_from_a_stranger_do_not_block_the_real_invitation() -> None:
    """
    Bob, who is no longer a member, sends Dan a forged *room snapshot*, the entry that
    gives an invitee the room's details. Cat's later invitation of Dan must still work.
    """
    office = Office("ann promote cat; ann kick bob; sync")
    office.remove("ann")
    bob, cat = office["bob"], office["cat"]
    cat.trim()
    new = Node("dan", team=office.team)
    snapshot = snapshot_for(new, bob, RoomSnapshot(name="&family"))
    new.receive([bob.forge(snapshot_entry(snapshot))])

    play("sync; cat invite dan; sync", cat, new)

    assert new.members() == "cat dan"


# --- Mode +t --------------------------------------------------------------------------
