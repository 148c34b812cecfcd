"""
A property test: ``remove --since`` undoes whatever a modified member did after a time.

Carl sends random entries of every kind, before and after that time. Two nodes never
accept the later ones as valid, and so show what the others must end up with: Bert's
phone is offline until after the removal, and Erik joins after it. With an even seed,
they receive few of those entries, and with an odd one nearly all.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.chat.model.bodies import Hide, ModeChange, ModeChanges, Topic
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.identity.roster.changes import sign_device_list
from gossipchat.identity.roster.statements import (
    FormerDevice,
    RosterStatement,
    TeamRank,
)
from gossipchat.log.batch import Batch
from gossipchat.log.chains import CutoffTip
from gossipchat.log.entry import MAX_ORDER_KEY, SALT_BYTES, Entry, lock_of
from gossipchat.store.cutoffs import read_arrivals, rewind
from gossipchat.store.erasure import MAX_BATCHES_PER_STEP
from gossipchat.types import Reference, RoomName
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam, TeamNode, forge
from tests.unit.node.vandal import MOVES, PRIVATE_ROOM, ROOMS, WORD, Vandal

View = dict[str, Any]

WITNESSES = ("anna", "bert", "dora")
"""The honest nodes that receive everything."""

ERASED_ROOM = "#drafts"
KICKED_ROOM = "&carls"
"""The rooms in which Carl does what cannot be undone."""

LOCAL_FIELDS = {
    # These depend on when, and in which order, entries reached a node.
    *("n", "arrived", "time", "claimed_time", "late", "is_delayed", "gap", "overtaken"),
    *("as_quote", "updated"),
    *("read", "newest", "last", "revision", "since"),
    # A node that has seen a fork has other IDs for the entries in it.
    *("id", "sort_key", "fork", "reply_to", "target"),
    # These describe a node's own copy of a file.
    *("url", "thumbnail_url", "status"),
}
PERSONAL_FIELDS = {"is_own", "is_mention", "is_self", "conversation", "do_not_disturb"}


def without(value: Any, fields: set[str]) -> Any:
    if isinstance(value, list):
        return [without(item, fields) for item in value]
    if not isinstance(value, dict):
        return value
    return {key: without(value[key], fields) for key in value.keys() - fields}


def in_any_order(items: list[View]) -> list[tuple[str, ...]]:
    return sorted((item["room"], item["nick"], item["text"]) for item in items)


def public_view(node: TeamNode) -> View:
    """Return what everyone should see alike."""
    api = node.api
    listed = api.items_of("rooms") + api.items_of("rooms", archived=True)
    rooms = {room["room"]: room for room in listed if room["kind"] == "public"}
    view: View = {
        "people": api.items_of("people"),
        "online": api.items_of("people", online=True),
    }
    for person in view["people"]:
        if person["handle"] == "erik":
            # Only the nodes that saw Carl use this nick announce that it has moved.
            del person["has_changed_key"]
    for name, room in rooms.items():
        view[name] = room
        view[f"{name} history"] = api.items_of("history", room=name, all=True)
        view[f"{name} rules"] = api.call("mode", room=name)
        view[f"{name} files"] = api.items_of("files", room=name)
        view[f"{name} search"] = in_any_order(
            api.items_of("search", words=WORD, room=name, limit=1000)
        )
    result: View = without(view, LOCAL_FIELDS | PERSONAL_FIELDS)
    return result


def personal_view(node: TeamNode) -> View:
    """Return what a person should see alike on all of their devices."""
    api = node.api
    view: View = {"mentions": in_any_order(api.items_of("mentions", limit=1000))}
    for conversation in api.items_of("conversations"):
        name = conversation["name"]
        view[name] = conversation
        view[f"{name} history"] = api.items_of("history", room=conversation["id"])
    for room in api.items_of("private_rooms"):
        view[f"{room['room']} members"] = room
    view["search"] = in_any_order(api.items_of("search", words=WORD, limit=1000))
    result: View = without(view, LOCAL_FIELDS)
    return result


def start_team(rng: Random) -> InlineTeam:
    """Return a team with some honest history. Carl is an admin half of the time."""
    builder = TeamBuilder.of("anna", "bert", "dora")
    builder.invite("carl", rng.choice([TeamRank.MEMBER, TeamRank.ADMIN]))
    builder.link("phone", to="bert")
    team = InlineTeam(builder)
    for founder, room, guests in (
        ("bert", PRIVATE_ROOM, ["carl"]),
        ("carl", KICKED_ROOM, ["bert", "dora"]),
    ):
        team[founder].api.call("create_room", room=room, private=True)
        for guest in guests:
            team[founder].api.call("invite_to", room=room, user=guest)
            team.run()
            team[guest].api.call("join", room=room)
    team["bert"].api.call("mode", room=PRIVATE_ROOM, text="+o carl")
    for name in ("anna", "carl", "dora"):
        for room in ROOMS[:2]:
            team[name].say(f"{name} has seen no {WORD}", room)
    team["anna"].api.call("topic", room="#ops", text="the real topic")
    team["anna"].api.call("mode", room="#ops", text="+tv dora")
    team["carl"].say("a question", ERASED_ROOM)
    for room in (KICKED_ROOM, "@bert"):
        team["carl"].say("a secret", room)
    team.run()
    return team


def misbehave(team: InlineTeam, vandal: Vandal, rng: Random, moves: list[str]) -> None:
    """Make the moves in three rounds, and deliver each round in a random order."""
    rng.shuffle(moves)
    for round in range(3):
        for move in moves[round::3]:
            MOVES[move](vandal)
        vandal.send_junk()
        rng.shuffle(vandal.forged)
        team.inject(rng.choice(WITNESSES), *vandal.forged)
        vandal.forged.clear()


def do_lasting_things(team: InlineTeam) -> None:
    """Make an erasure, a departure and replies, which must all survive the removal."""
    carl = team["carl"]
    (question,) = carl.api.items_of("history", room=ERASED_ROOM)
    team["dora"].api.call("reply", target=question["id"], text="an answer")
    carl.api.call("redact", target=question["id"])
    for secret in carl.api.items_of("search", words="secret"):
        carl.api.call("redact", target=secret["id"])
    carl.api.call("kick", room=KICKED_ROOM, user=team.builder.person("dora"))
    carl.api.call("invite_to", room=PRIVATE_ROOM, user=team.builder.person("dora"))
    team.run()
    team["dora"].say("thanks for the invitation", PRIVATE_ROOM)
    provocation = carl.say("a provocation", "#replies")
    team.run()
    team["dora"].api.call("react", target=provocation, text="👎")
    team["dora"].api.call("reply", target=provocation, text="stop it")
    team.run()


def discarded_kinds(team: InlineTeam, since_ms: int) -> set[str]:
    database = team["anna"].store.reader.database
    carl = team["carl"].key
    tips = team.tips_on("anna")[carl]
    rewound = rewind(database, team["anna"].roster, carl, tips, since_ms)
    arrivals = read_arrivals(database, rewound.discarded)
    return {entry.kind for batch, _ in arrivals for entry in batch.entries()}


def stored_batches(node: TeamNode) -> list[Batch]:
    database = node.store.reader.database
    numbers = [n for (n,) in database.execute("SELECT n FROM runs")]
    return [batch for batch, _ in read_arrivals(database, numbers)]


def remove_carl(team: InlineTeam, vandal: Vandal, rng: Random, since_ms: int) -> None:
    """Remove Carl, while he goes on in a partition that Anna's node is not in."""
    team.disconnect("anna")
    for move in rng.sample(list(MOVES), 6):
        MOVES[move](vandal)
    team.inject("dora", *vandal.forged)
    team.disconnect("carl")
    if rng.random() < 0.5:
        team.remove("carl")  # The damage is noticed only after he has left.
        team.announce(*WITNESSES)
    team.remove_since("carl", since_ms)
    team.builder.invite("erik")
    if rng.random() < 0.5:
        team["bert"].roster = team.builder.roster
        team["bert"].restart()
    team.announce(*WITNESSES, "phone")
    team.start("erik")
    team.connect("erik", rng.choice(WITNESSES))
    team.connect(*WITNESSES, "phone", "erik")
    team.run(20)


def check_removal_undoes_vandalism(seed: int) -> None:
    rng = Random(seed)
    team = start_team(rng)
    vandal = Vandal(team, rng)
    if rng.random() < 0.25:
        vandal.fork()
    misbehave(team, vandal, rng, rng.sample(list(MOVES), 9))
    team.run(20)
    since_ms = team["anna"].wall_ms
    team.disconnect("phone")
    team.run(0.1)

    do_lasting_things(team)
    if rng.random() < 0.5:
        vandal.fork()
    misbehave(team, vandal, rng, [*MOVES, *rng.choices(list(MOVES), k=20)])
    if seed % 2:
        vandal.end_feeds_with_deletions()
        team.inject("anna", *vandal.forged)
        vandal.forged.clear()
    # A new kind of entry needs a move. Presence is not kept in the log.
    assert discarded_kinds(team, since_ms) >= set(EntryKind) - {EntryKind.PRESENCE}
    remove_carl(team, vandal, rng, since_ms)

    expected = public_view(team["erik"])
    for name in (*WITNESSES, "phone"):
        assert public_view(team[name]) == expected, name
    assert personal_view(team["bert"]) == personal_view(team["phone"])

    assert team["erik"].texts("#replies") == ["stop it"]
    assert "thanks for the invitation" in team["phone"].texts(PRIVATE_ROOM)
    assert "an answer" in team["erik"].texts(ERASED_ROOM)
    assert "a question" not in team["erik"].texts(ERASED_ROOM)
    assert not team["phone"].api.items_of("search", words="secret")
    members = team["bert"].api.call("room", room=KICKED_ROOM)["private"]["members"]
    assert [member["id"] for member in members] == [team.builder.person("bert")]


@pytest.mark.full
@pytest.mark.parametrize("seed", range(3))
def test_removal_undoes_everything_that_a_vandal_did_after_a_time(seed: int) -> None:
    check_removal_undoes_vandalism(seed)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(3, 200))
def test_removal_undoes_vandalism_with_many_seeds(seed: int) -> None:
    check_removal_undoes_vandalism(seed)


@pytest.mark.full
@pytest.mark.promise("theft")
def test_offline_node_gets_only_the_erasures_that_the_remover_had_received() -> None:
    """
    Carl erases more messages than the store handles in one step. After the removal,
    which Anna repeats with an earlier time, he erases another, and an accomplice
    delivers his whole log to Bert.
    """
    team = InlineTeam(TeamBuilder.of("anna", "bert", "carl"))
    anna = team["anna"]
    bert = team["bert"]
    carl = team["carl"]
    spared = carl.say("spared")
    ids = []
    for number in range(3 * MAX_BATCHES_PER_STEP):
        ids.append(carl.say(f"erased {number}"))
        team.run(0.1)
    team.run()
    earlier_ms = anna.wall_ms
    team.run()
    carl.say("kept at first")
    team.run()
    since_ms = anna.wall_ms
    team.disconnect("bert")
    team.run()

    carl.say("discarded")
    for id in ids:
        carl.api.call("redact", target=id)
    team.run()
    team.disconnect("carl")
    team.remove_since("carl", since_ms)
    team.announce("anna")
    team.remove_since("carl", earlier_ms)
    team.announce("anna", "bert")
    carl.api.call("redact", target=spared)
    team.run()
    log = stored_batches(carl)
    team.inject("bert", *log)
    team.connect("anna", "bert")
    team.run(5)
    team.inject("bert", *log)

    assert bert.texts() == anna.texts() == ["spared"]
    assert public_view(bert) == public_view(anna)
    bert.restart()
    team.run()
    assert bert.texts() == ["spared"]


def erase_in_secret(team: InlineTeam, message_id: str) -> Batch:
    """Have Carl erase a message while he is offline, and return the deletion."""
    team.disconnect("carl")
    team["carl"].api.call("redact", target=message_id)
    team.run()
    batches = stored_batches(team["carl"])
    return next(batch for batch in batches if batch.entries()[-1].deletes)


def add_records(builder: TeamBuilder, signer: str, *records: FormerDevice) -> None:
    """Put records of former devices into the latest statement, as a forger could."""
    body = replace(builder.statements.pop().body, former=records)
    key = builder.identities[signer]
    builder.statements.append(RosterStatement.sign(builder.team, key, body))


def test_offline_node_gets_an_erasure_that_is_disguised_as_an_erased_edit() -> None:
    team = InlineTeam(TeamBuilder.of("anna", "bert", "carl"))
    id = team["carl"].say("erased")
    team.run()
    since_ms = team["anna"].wall_ms
    team.disconnect("bert")
    thief = team.thief("carl")
    deletion = erase_in_secret(team, id).entries()[-1]
    key = deletion.deletes
    assert key is not None
    edit = replace(deletion, deletes=None, lock=lock_of(key), salt=bytes(SALT_BYTES))
    team.inject("anna", thief.compose([edit.erase(key)]))

    team.remove_since("carl", since_ms)
    team.announce("anna", "bert")
    team.connect("anna", "bert")
    team.run(5)

    assert "erased" not in team["anna"].texts()
    assert team["bert"].texts() == team["anna"].texts()


def test_admin_cannot_deliver_an_erasure_by_an_admin_whom_the_owner_removed() -> None:
    builder = TeamBuilder.of("anna", "carl", "dora", admins=["carl", "dora"])
    team = InlineTeam(builder)
    id = team["carl"].say("kept")
    team.run()
    team.remove("carl")
    team.announce("anna", "dora")

    deletion = erase_in_secret(team, id)
    tip = CutoffTip(epoch=deletion.feed.epoch, seq=deletion.last, hash=deletion.tip)
    builder.invite("erik", by="dora")
    proof = builder.proofs["carl"]
    record = FormerDevice(proof=proof, is_removed=True, revision=1, lasting=(tip,))
    add_records(builder, "dora", record)
    team.announce("anna", "dora")
    team.inject("anna", deletion)

    assert team["anna"].texts() == ["kept"]


@pytest.mark.parametrize("has_lost_host", [False, True])
def test_host_cannot_extend_the_log_of_a_removed_device(has_lost_host: bool) -> None:
    """Carl still has the key of Anna's phone, and claims that it left with its host."""
    builder = TeamBuilder.of("anna", "carl")
    builder.link("laptop", to="carl")
    builder.host("phone", on="laptop", to="anna")
    phone = builder.device("phone")
    if has_lost_host:
        builder.remove_device("laptop", by="anna")
    removal = sign_device_list(
        builder.roster,
        builder.identities["anna"],
        person=builder.person("anna"),
        devices=[builder.proofs["anna"]],
        revise=[(builder.person("anna"), phone)] if has_lost_host else [],
    )
    builder.statements.append(removal)

    forged = (CutoffTip(epoch=1, seq=1, hash=bytes(32)),)
    builder.link("tablet", to="carl")
    proofs = builder.proofs
    add_records(
        builder,
        "carl",
        FormerDevice(proof=proofs["laptop"], is_removed=False),
        FormerDevice(
            proof=proofs["phone"], is_removed=False, tips=forged, lasting=forged
        ),
    )

    limits = builder.roster.limits_for(builder.device("anna"))
    assert not limits.tips[phone]
    assert phone not in limits.lasting


@pytest.mark.parametrize("is_concurrent", [False, True])
def test_offline_node_gets_an_erasure_when_the_owner_and_an_admin_both_remove(
    is_concurrent: bool,
) -> None:
    """
    Dora, an admin, discards the erasure. The owner either removes Carl without knowing
    of that, or repeats Dora's removal with an earlier time.
    """
    team = InlineTeam(TeamBuilder.of("anna", "bert", "carl", "dora", admins=["dora"]))
    id = team["carl"].say("erased")
    team.run()
    earlier_ms = team["anna"].wall_ms
    team.run()
    team["carl"].say("kept at first", "#ops")
    team.run()
    since_ms = team["anna"].wall_ms
    team.disconnect("bert")
    team.inject("dora", erase_in_secret(team, id))

    team.remove_since("carl", since_ms, by="dora")
    if is_concurrent:
        team.remove("carl")
    else:
        team.announce("anna", "dora")
        team.remove_since("carl", earlier_ms)
    team.announce("anna", "bert", "dora")
    team.connect("anna", "bert", "dora")
    team.run(5)

    assert team["bert"].texts() == team["anna"].texts() == []


def test_offline_node_keeps_a_kick_made_under_a_discarded_appointment() -> None:
    builder = TeamBuilder.of("anna", "bert", "carl", "dora")
    team = InlineTeam(builder)
    carl = team["carl"]
    carl.api.call("create_room", room=KICKED_ROOM, private=True)
    for guest in ("anna", "bert", "dora"):
        carl.api.call("invite_to", room=KICKED_ROOM, user=guest)
        team.run()
        team[guest].api.call("join", room=KICKED_ROOM)
    team.run()
    since_ms = team["anna"].wall_ms
    team.disconnect("bert")
    team.run()
    carl.api.call("mode", room=KICKED_ROOM, text="+o anna")
    team.run()
    team["anna"].api.call("kick", room=KICKED_ROOM, user=builder.person("dora"))
    team.run()

    team.disconnect("carl")
    team.remove_since("carl", since_ms)
    team.announce("anna", "bert", "dora")
    team.connect("anna", "bert", "dora")
    team.run(5)

    for name in ("anna", "bert"):
        members = team[name].api.call("room", room=KICKED_ROOM)["private"]["members"]
        ids = {member["id"] for member in members}
        assert ids == {builder.person("anna"), builder.person("bert")}, name


def admit_erik(team: InlineTeam) -> TeamNode:
    """Admit a newcomer, who gets Anna's entries before anyone else's."""
    team.builder.invite("erik")
    team.announce("anna", "bert")
    team.start("erik")
    anna = team["anna"]
    batches = stored_batches(anna)
    team.inject("erik", *(each for each in batches if each.feed.author == anna.key))
    team.run()
    team.connect("anna", "bert", "erik")
    return team["erik"]


def start_team_with(device: str, admins: Sequence[str] = ()) -> InlineTeam:
    builder = TeamBuilder.of("anna", "bert", "carl", admins=admins)
    if device == "laptop":
        builder.link(device, to="carl")
    return InlineTeam(builder)


def end_at_a_discarded_entry(
    team: InlineTeam, device: str, write: Callable[[], Any], end_role: Callable[[], Any]
) -> None:
    """
    Write an entry, end one of Carl's roles there, and have a removal discard it.

    If ``device`` is his laptop, it is unlinked first, by a device that has not received
    the entry. Otherwise, Carl is removed afterward, with ``--since``.
    """
    team.run()
    since_ms = team["anna"].wall_ms
    team.run()
    if device == "laptop":
        team.disconnect("carl")
    write()
    team.run()
    team.disconnect(device)
    if device == "laptop":
        team.builder.unlink(device, by="carl", tips=team.tips_on("carl"))
        team.announce("anna", "bert")
    end_role()
    team.run()
    if device == "carl":
        team.remove_since("carl", since_ms)
        team.announce("anna", "bert")


@pytest.mark.parametrize("device", ["carl", "laptop"])
def test_newcomer_reads_a_kicked_members_messages_that_a_removal_keeps(
    device: str,
) -> None:
    team = start_team_with(device)
    bert = team["bert"].api
    bert.call("create_room", room=KICKED_ROOM, private=True)
    bert.call("invite_to", room=KICKED_ROOM, user="carl")
    team.run()
    team[device].say("an early message", KICKED_ROOM)

    kick = partial(bert.call, "kick", room=KICKED_ROOM, user="carl")
    write = partial(team[device].say, "discarded")
    end_at_a_discarded_entry(team, device, write, kick)
    erik = admit_erik(team)
    bert.call("invite_to", room=KICKED_ROOM, user="erik", history=True)
    team.run(5)

    assert "an early message" in erik.texts(KICKED_ROOM)
    assert "discarded" not in erik.texts()


@pytest.mark.parametrize("device", ["carl", "laptop"])
@pytest.mark.parametrize("is_admin", [False, True])
def test_newcomer_applies_a_former_moderators_rules_that_a_removal_keeps(
    device: str, is_admin: bool
) -> None:
    team = start_team_with(device, admins=["carl"] if is_admin else [])
    anna = team["anna"].api
    if not is_admin:
        anna.call("mode", room="#lobby", text="+o carl")
        team.run()
    set_mode = partial(team[device].api.call, "mode", room="#lobby")
    set_mode(text="+b bert")

    def end_appointment() -> None:
        if is_admin:
            team.builder.set_role("carl", TeamRank.MEMBER, tips=team.tips_on("anna"))
            team.announce("anna", "bert")
        else:
            anna.call("mode", room="#lobby", text="-o carl")

    write = partial(set_mode, text="+m")
    end_at_a_discarded_entry(team, device, write, end_appointment)
    erik = admit_erik(team)
    team.run(5)

    rules = anna.call("mode", room="#lobby")
    assert len(rules["banned"]) == 1
    assert erik.api.call("mode", room="#lobby") == rules


def test_member_cannot_change_a_restricted_topic_by_backdating() -> None:
    team = InlineTeam(TeamBuilder.of("anna", "carl"))
    anna = team["anna"]
    anna.api.call("topic", room="#lobby", text="the real topic")
    team.run()
    before_ms = anna.wall_ms
    team.run()
    anna.api.call("mode", room="#lobby", text="+t")
    team.run()

    team.inject("anna", forge(team.thief("carl"), Topic(text="forged"), before_ms))

    assert anna.api.call("room", room="#lobby")["topic"] == "the real topic"


def test_removal_lifts_a_ban_and_a_hiding_with_forged_order_keys() -> None:
    team = InlineTeam(TeamBuilder.of("anna", "carl", admins=["carl"]))
    anna = team["anna"]
    id = anna.say("hello")
    team.run()
    since_ms = anna.wall_ms
    team.run()
    (message,) = (each for each in anna.stored_messages if each.text == "hello")
    grant = anna.roster.people[team.builder.person("carl")].grant
    ban = ModeChange(mode="b", is_set=True, value="x!*@*")
    bodies: tuple[ModeChanges | Hide, ...] = (
        ModeChanges(changes=(ban,), authority=grant),
        Hide(target=Reference(message.id, message.order_key), authority=grant),
    )
    entries = [
        Entry(
            order_key=MAX_ORDER_KEY - 1 + index,
            wall_ms=anna.wall_ms,
            kind=EntryKind.MESSAGE,
            body=msgpack.encode(MessagePayload(body=body, room="#lobby")),
        )
        for index, body in enumerate(bodies)
    ]
    team.inject("anna", team.thief("carl").compose(entries))

    assert "x!*@*" in str(anna.api.call("mode", room="#lobby"))
    refusal = str(anna.api.request(1, "unhide", target=id))
    assert "carl has" in refusal
    assert "remove --since" in refusal

    team.remove_since("carl", since_ms)
    team.announce("anna")
    assert anna.texts() == ["hello"]
    assert "x!*@*" not in str(anna.api.call("mode", room="#lobby"))


def read_everything(node: TeamNode, room: str) -> None:
    node.api.call("read", room=room, n=node.api.items_of("history", room=room)[-1]["n"])


def unread_by_room(node: TeamNode) -> dict[str, int]:
    return {row["name"]: row["unread"] for row in node.api.items_of("conversations")}


@pytest.mark.promise("theft")
@pytest.mark.parametrize("has_tablet", [False, True])
def test_removal_undoes_a_thiefs_choices_and_read_markers(has_tablet: bool) -> None:
    """
    Before the theft, Bert reads one message in each room on his phone. Afterward, he
    reads a message on his laptop, which joins it with the thief's range.
    """
    builder = TeamBuilder.of("anna", "bert")
    survivors = ["bert", "tablet"] if has_tablet else ["bert"]
    for name in ("phone", *survivors[1:]):
        builder.link(name, to="bert")
    team = InlineTeam(builder)
    anna = team["anna"]
    laptop = team["bert"]
    phone = team["phone"]
    rooms = ("#lobby", "#ops")
    laptop.api.call("mute", room="#noise")
    for room in rooms:
        laptop.api.call("join", room=room)
        anna.say("read", room)
        team.run()
        read_everything(phone, room)
        anna.say("unread", room)
    team.run(40)
    tips = team.tips_on("anna")

    anna.say("during the theft")
    team.run()
    for room in rooms:
        read_everything(phone, room)
    phone.api.call("mute", room="#ops")
    phone.api.call("unmute", room="#noise")
    team.run(40)
    anna.say("seen on the laptop")
    team.run()
    seen = laptop.api.items_of("history", room="#lobby")[-1]["n"]
    laptop.api.call("read", room="#lobby", seen=[seen])
    team.run(40)
    assert not any(unread_by_room(laptop).values())

    team.disconnect("phone")
    builder.remove_device("phone", by="anna", tips=tips)
    team.announce("anna", *survivors)
    team.run(40)

    for name in survivors:
        unread = unread_by_room(team[name])
        assert (unread["#lobby"], unread["#ops"]) == (3, 1), name
        assert list(team[name].owner.muted()) == [PublicRoom(RoomName("#noise"))], name

    read_everything(laptop, "#lobby")
    team.run(40)
    laptop.restart()
    team.run()
    unread = unread_by_room(laptop)
    assert (unread["#lobby"], unread["#ops"]) == (0, 1)


def muted_rooms(node: TeamNode) -> list[str]:
    return sorted(
        each.name for each in node.owner.muted() if isinstance(each, PublicRoom)
    )


def team_with_phone() -> InlineTeam:
    builder = TeamBuilder.of("anna", "bert", "dora", admins=["dora"])
    builder.link("phone", to="bert")
    return InlineTeam(builder)


@pytest.mark.parametrize("thief_unmutes", [False, True])
@pytest.mark.parametrize("first_to_learn", ["bert", "tablet"])
def test_removal_undoes_a_thiefs_mute_that_another_device_has_passed_on(
    first_to_learn: str, thief_unmutes: bool
) -> None:
    """
    Bert links a tablet during the theft. His laptop passes the thief's mute on to it,
    and the phone passes on his own mute before the laptop can.
    """
    team = team_with_phone()
    team["bert"].api.call("mute", room="#noise")
    team.run(2)
    tips = team.tips_on("anna")
    team["phone"].api.call("mute", room="#ops")
    team.run(2)

    team.disconnect("bert")
    team.builder.link("tablet", to="bert")
    team.start("tablet")
    team.announce(*team.nodes)
    team.connect("phone", "tablet")
    team.run(2)
    team.connect(*team.nodes)
    team.run(2)
    assert muted_rooms(team["tablet"]) == ["#noise", "#ops"]
    if thief_unmutes:
        team["phone"].api.call("unmute", room="#ops")
        team.run(2)

    team.disconnect("phone")
    team.builder.remove_device("phone", by="anna", tips=tips)
    team.announce(first_to_learn)
    team.run(2)
    team.announce("anna", "bert", "tablet")
    team.run(2)

    assert muted_rooms(team["bert"]) == muted_rooms(team["tablet"]) == ["#noise"]


def test_thiefs_mutes_are_undone_again_after_a_removal_that_did_not_stand() -> None:
    """Dora removes the phone, while Anna removes Dora in another partition."""
    team = team_with_phone()
    tips = team.tips_on("anna")
    team["phone"].api.call("mute", room="#ops")
    team.run(2)
    team.builder.remove_device("phone", by="dora", tips=tips)
    team.announce("bert")
    assert muted_rooms(team["bert"]) == []

    team.remove("dora")
    team.announce("anna", "bert")
    team["phone"].api.call("mute", room="#alerts")
    team.run(2)
    assert "#alerts" in muted_rooms(team["bert"])
    team.builder.remove_device("phone", by="anna", tips=tips)
    team.announce("anna", "bert")

    assert muted_rooms(team["bert"]) == []
