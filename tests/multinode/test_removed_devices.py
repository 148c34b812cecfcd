"""
Tests for the log entries of a device that has been removed from a team.

A removal names the last valid entry in each of the device's feeds. The entries up to
that point are still replicated. Later ones are discarded.
"""

from contextlib import closing
from copy import copy
from dataclasses import replace as replace_field
from functools import partial
from random import Random

import pytest

from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.team.team_admin import has_whole_logs
from gossipchat.chat.protocol.core.events import (
    MessagesDiscarded,
    RoomRecord,
    records_in,
)
from gossipchat.chat.storage.engine import database
from gossipchat.chat.storage.messages.discarding import (
    MAX_ROWS_PER_STEP,
    read_restricted_devices,
)
from gossipchat.chat.team.identity.statements import NameStatement
from gossipchat.chat.team.roster.edits import RosterEdit, RosterEditor
from gossipchat.cluster.log.chains import CutoffTip
from gossipchat.cluster.log.feed import (
    MAX_BRANCHES,
    MAX_SEGMENTS,
    PAGE_ENTRIES,
    REGISTERS,
    Author,
    Segment,
)
from gossipchat.cluster.replication.events import (
    CorruptionFound,
    FrameReceived,
    LinkEnded,
    LinkOpened,
)
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.wire.frames import Batches, Digest, FeedRanges, Have, Want
from testbed.inline import InlineStorage
from testbed.member_list import ManualMemberList
from testbed.team_builder import TeamBuilder
from tests.fakes import CHAT_CONFIG
from tests.inline_team import InlineTeam, TeamNode, forge, forge_entry
from tests.unit.apps.tui.screen_driver import ScreenDriver
from tests.unit.server.api.builders import items
from tests.unit.server.irc.builders import Server


@pytest.fixture
def team() -> InlineTeam:
    """Anna is the owner and Dora is an admin. Carl has said hello."""
    team = InlineTeam(TeamBuilder.of("anna", "bert", "carl", "dora", admins=["dora"]))
    team["carl"].say("hello")
    team.run()
    return team


def remove_carl_unnoticed(team: InlineTeam) -> None:
    """Remove Carl on Anna's node, which is partitioned from the others."""
    team.disconnect("anna")
    team.remove("carl")
    team.announce("anna")


def heal(team: InlineTeam) -> None:
    """Disconnect Carl, tell the other nodes of his removal, and reconnect them."""
    team.disconnect("carl")
    team.announce("bert", "dora")
    team.connect("anna", "bert", "dora")


def admit_newcomer(team: InlineTeam, *, via: str) -> TeamNode:
    team.builder.invite("erik")
    team.announce(via)
    newcomer = team.start("erik")
    team.connect(via, "erik")
    return newcomer


def digest_of(node: TeamNode) -> bytes:
    return node.peer.replication.state.inventory.digest()


def nicks(node: TeamNode) -> list[str]:
    return [person.nick for person in node.people.table.all()]


# --- Replication ----------------------------------------------------------------------


@pytest.mark.full
def test_newcomer_gets_only_the_messages_that_a_device_sent_before_its_removal(
    team: InlineTeam,
) -> None:
    """
    Carl's history before his removal spans two feeds and takes several requests to
    fetch. Bert's node, which serves it, also has Carl's later messages.
    """
    kept = [f"kept {number}" for number in range(2 * PAGE_ENTRIES)]
    team["carl"].restart()
    team.connect(*team.nodes)
    for text in kept:
        team["carl"].say(text)
    team.run()
    remove_carl_unnoticed(team)
    team["carl"].say("too late")
    team["carl"].restart()
    team.connect("bert", "carl")
    team["carl"].say("in a new feed")
    team.run()
    assert team["bert"].texts()[-2:] == ["too late", "in a new feed"]
    heal(team)
    team["bert"].restart()

    erik = admit_newcomer(team, via="bert")

    assert erik.texts() == ["hello", *kept]
    assert erik.api.items_of("history", room="#lobby")[0]["nick"] == "carl"
    # Each batch was sent once, although the chain is verified backward.
    assert erik.driver.counts["batches.duplicate"] == 0
    assert erik.driver.counts["dropped.after_removal"] == 0


@pytest.mark.full
def test_newcomer_fetches_a_removed_devices_long_feed_in_few_round_trips(
    team: InlineTeam,
) -> None:
    writer = Author(team.builder.identities["carl"], 999)
    anna = team["anna"]
    team.disconnect("anna")
    team.inject("anna", *(forge(writer, f"{n}", anna.wall_ms) for n in range(1000)))
    remove_carl_unnoticed(team)
    team.frame_counts.clear()

    erik = admit_newcomer(team, via="anna")

    assert erik.peer.replication.log.cutoff_tips(writer.feed.author)[0].seq == 1000
    assert digest_of(erik) == digest_of(anna)
    assert team.frame_counts[Want] < 10


def test_removed_devices_with_only_valid_entries_cause_no_work_after_a_restart(
    team: InlineTeam,
) -> None:
    remove_carl_unnoticed(team)
    heal(team)
    bert = team["bert"]
    bert.restart()
    replication = bert.peer.replication

    feeds = replication.inventory.feeds
    stored = {key: feed for key, feed in feeds.items() if key.epoch not in REGISTERS}
    started = Replication(
        bert.key,
        team.replication_config,
        Random(0),
        stored,
        roster=bert.roster,
        members=ManualMemberList(bert.key).view,
    )

    (feed,) = replication.log.feeds_by(team["carl"].key)
    assert started.state.inventory.sendable(feed.id) == feed.ranges
    with closing(database.connect(bert.database.path, mode="ro")) as connection:
        assert read_restricted_devices(connection) == ()


@pytest.mark.promise("removal")
def test_node_stores_no_new_entries_from_a_device_after_its_removal(
    team: InlineTeam,
) -> None:
    continuation = team.thief("carl")
    rewrite = Author(team.builder.identities["carl"], continuation.feed.epoch)
    new_feed = Author(team.builder.identities["carl"], 999)
    remove_carl_unnoticed(team)
    anna = team["anna"]
    entries = anna.peer.replication.inventory.entries

    for writer in (continuation, rewrite, new_feed):
        team.inject("anna", *(forge(writer, "forged", anna.wall_ms) for _ in range(5)))

    assert anna.peer.replication.inventory.entries == entries
    assert anna.texts() == ["hello"]
    assert anna.closed_links == []


@pytest.mark.full
@pytest.mark.promise("removal")
def test_thief_cannot_alter_the_history_that_a_newcomer_fetches_after_the_removal(
    team: InlineTeam,
) -> None:
    epoch = team["carl"].author.feed.epoch
    remove_carl_unnoticed(team)
    team.builder.invite("erik")
    team.announce("anna")
    erik = team.start("erik")

    for attempt in range(MAX_BRANCHES + 1):
        rewrite = Author(team.builder.identities["carl"], epoch)
        forged = [forge(rewrite, f"forged {attempt}", erik.wall_ms) for _ in range(4)]
        team.inject("erik", *forged)
    team.connect("anna", "erik")

    assert erik.texts() == ["hello"]
    assert len(erik.peer.replication.log.feeds_of(rewrite.feed)) == 1


@pytest.mark.full
@pytest.mark.promise("removal")
@pytest.mark.parametrize("forks", [1, MAX_BRANCHES + 1])
@pytest.mark.parametrize("has_real_entries", [True, False])
def test_forks_received_before_a_removal_are_replaced_by_the_real_history(
    team: InlineTeam, forks: int, has_real_entries: bool
) -> None:
    """
    A thief with Carl's key sends Bert forged entries that reuse the sequence numbers of
    Carl's real messages. With many such forks, Bert's node reaches the limit on
    branches. After the removal, it must still get and serve the real messages.
    """
    fork_point = team.thief("carl")
    if not has_real_entries:
        team.disconnect("bert")
    for text in ("real 1", "real 2", "real 3"):
        team["carl"].say(text)
    team.run()
    team.disconnect("bert")
    remove_carl_unnoticed(team)
    bert = team["bert"]
    for number in range(forks):
        thief = copy(fork_point)
        team.inject("bert", *(forge(thief, f"forged {number}", 1) for _ in range(2)))
    assert "forged 0" in bert.texts()
    assert (f"forged {forks - 1}" in bert.texts()) == (forks < MAX_BRANCHES)

    heal(team)

    expected = ["hello", "real 1", "real 2", "real 3"]
    assert bert.texts() == expected
    assert digest_of(bert) == digest_of(team["anna"])
    bert.restart()
    assert bert.texts() == expected
    assert admit_newcomer(team, via="bert").texts() == expected


@pytest.mark.full
def test_scattered_forged_batches_do_not_block_a_removed_devices_history(
    team: InlineTeam,
) -> None:
    thief = team.thief("carl")
    team.disconnect("bert")
    kept = [f"kept {number}" for number in range(PAGE_ENTRIES + 5)]
    for text in kept:
        team["carl"].say(text)
    team.run()
    remove_carl_unnoticed(team)
    scattered = []
    for _ in range(MAX_SEGMENTS):
        thief.next_seq += 1000
        scattered.append(forge(thief, "scattered", 1))
    team.inject("bert", *scattered)

    heal(team)

    assert team["bert"].texts() == ["hello", *kept]


@pytest.mark.full
def test_sync_ends_even_if_nodes_store_different_entries_of_a_removed_device(
    team: InlineTeam,
) -> None:
    remove_carl_unnoticed(team)
    team["carl"].say("seen by Bert and Dora")
    team.run()
    team.disconnect("dora")
    team["carl"].say("seen by Bert")
    team.run()
    heal(team)
    team.run(60)

    team.frame_counts.clear()
    team.run(120)

    assert len({digest_of(team[name]) for name in ("anna", "bert", "dora")}) == 1
    assert not any(team.frame_counts[kind] for kind in (Digest, Want, Batches))


def test_removal_that_names_a_nonexistent_entry_causes_no_endless_requests(
    team: InlineTeam,
) -> None:
    """
    Carl's removal names a last entry that no node has. His earlier messages stay
    visible, because nothing shows that they are forged.
    """
    carl = team["carl"]
    tip = CutoffTip(
        carl.author.feed.epoch, seq=carl.author.next_seq + 5, hash=bytes(32)
    )
    team.builder.remove("carl", tips={carl.key: [tip]})
    team.announce("anna")
    heal(team)

    team.frame_counts.clear()
    team.run(120)

    assert team.frame_counts[Want] == 0
    assert team["bert"].texts() == ["hello"]


@pytest.mark.full
def test_entries_of_a_newcomer_are_fetched_as_soon_as_their_admission_arrives(
    team: InlineTeam,
) -> None:
    erik = admit_newcomer(team, via="anna")
    erik.say("I am new")
    erik.people.go_online(erik.people.owner)
    team.run(3)
    bert = team["bert"]
    assert bert.texts() == ["hello"]

    bert.learn(team.builder.roster)
    team.run(0.1)

    assert bert.texts() == ["hello", "I am new"]
    assert bert.peer.replication.log.registers_of(erik.key)
    assert bert.closed_links == []


def test_corrupt_batch_in_a_removed_devices_history_is_fetched_again(
    team: InlineTeam,
) -> None:
    thief = team.thief("carl")
    batches = [forge(thief, text, 1) for text in ("one", "two", "three")]
    team.inject("anna", *batches)
    remove_carl_unnoticed(team)
    heal(team)
    bert = team["bert"]

    bert.driver.feed(CorruptionFound(thief.feed, Segment.of(batches[1])))
    team.run()

    (feed,) = bert.peer.replication.log.feeds_of(thief.feed)
    assert not feed.corrupt


@pytest.mark.full
@pytest.mark.parametrize("seed", [*range(4), 17, 34])
def test_nodes_agree_on_a_removed_devices_history_despite_forgeries(
    seed: int,
) -> None:
    """
    Before they learn of Carl's removal, two nodes receive a random mix of his real
    batches and forged ones. All nodes must end up with the same real messages.
    """
    rng = Random(seed)
    team = InlineTeam(TeamBuilder.of("anna", "bert", "carl", "dora"))
    for name in team.nodes:
        team.disconnect(name)
    writer = team.thief("carl")
    real = []
    forged = []
    for number in range(40):
        if rng.random() < 0.15:
            thief = copy(writer)
            forged += [forge(thief, "forged", 1) for _ in range(rng.randint(1, 30))]
        real.append(forge(writer, f"real {number}", 2))
    valid_count = rng.randint(20, 35)
    team.inject("anna", *real[:valid_count])
    team.remove("carl")
    for name in ("bert", "dora"):
        shown = rng.sample(real + forged, rng.randint(0, len(real + forged)))
        team.inject(name, *shown)

    team.announce("anna", "bert", "dora")
    team.connect("anna", "bert")
    team.connect("bert", "dora")
    team.run(5)

    for name in ("anna", "bert", "dora"):
        assert team[name].texts() == [f"real {number}" for number in range(valid_count)]
        assert digest_of(team[name]) == digest_of(team["anna"])


@pytest.mark.full
@pytest.mark.promise("removal")
@pytest.mark.parametrize(
    ("shared", "only_dora", "only_adam"), [(3, 0, 2), (3, 4, 4), (3, 9, 2), (0, 2, 5)]
)
def test_two_removals_of_a_server_keep_only_what_both_admins_had_received(
    shared: int, only_dora: int, only_adam: int
) -> None:
    """
    Adam's removal covers other entries of the owner's hosted phone than Dora's does.
    Either the removals raced, or he has forged those entries with the server's files.
    """
    builder = TeamBuilder.of("anna", "adam", "dora", admins=["adam", "dora"])
    team = InlineTeam(builder)
    builder.add_server("hub")
    builder.host("phone", on="hub", to="anna")
    team.announce(*team.nodes)
    key = builder.hosted["phone"].signing_key
    say = partial(forge, wall_ms=1, person=builder.person("anna"))
    writer = Author(key, 998)
    kept = [f"kept {number}" for number in range(shared)]
    team.inject("anna", *(say(writer, text) for text in kept))
    team.disconnect("dora")
    team.disconnect("adam")
    # Adam's entries are in one batch, so that it can straddle Dora's tip.
    entries = [*say(copy(writer), "only Adam").entries()] * only_adam
    team.inject("adam", copy(writer).compose(entries))
    team.inject("dora", *(say(writer, "only Dora") for _ in range(only_dora)))
    team.inject("adam", say(Author(key, 999), "in a new feed"))
    assert len(team["adam"].texts()) == shared + only_adam + 1
    team.remove("hub", by="dora")
    team.remove("hub", by="adam")
    retracted: list[MessagesDiscarded] = []
    team["anna"].watch(MessagesDiscarded, retracted.append)
    builder.invite("erik")
    team.announce(*team.nodes)
    team.start("erik").watch(MessagesDiscarded, retracted.append)

    team.connect("adam", "erik")
    # Known weakness: a fork below Dora's tip is ruled out only once her chain arrives.
    is_fork = only_dora > 0
    assert set(team["erik"].texts()) - set(kept) == (
        {"only Adam"} if is_fork else set()
    )
    team.connect(*team.nodes)
    team.run(60)

    assert bool(retracted) == is_fork
    assert len({digest_of(node) for node in team.nodes.values()}) == 1
    for node in team.nodes.values():
        assert node.texts() == kept
        node.restart()
        assert node.texts() == kept


def test_automatic_removal_waits_for_the_earlier_feeds_of_a_person_who_leaves(
    team: InlineTeam,
) -> None:
    carl = team["carl"]
    team.disconnect("dora")
    carl.say("in an earlier feed")
    team.run()
    team.inject("dora", forge(Author(carl.author.signing_key, 999), "bye", 1))
    replication = team["dora"].peer.replication
    newest = [max(replication.log.cutoff_tips(carl.key))]
    is_ready = partial(has_whole_logs, replication, [carl.key], newest)
    team["dora"].driver.feed(LinkOpened(999, team["bert"].key, dialed=False))
    earlier = FeedRanges.of(carl.author.feed, ((1, carl.author.next_seq - 1),))
    team["dora"].driver.feed(FrameReceived(999, Have((earlier,))))
    assert not is_ready()

    team["dora"].driver.feed(LinkEnded(999, reason=None))
    team.connect("bert", "dora")
    assert is_ready()


@pytest.mark.promise("removal")
@pytest.mark.parametrize("is_adam_gone", [False, True])
def test_two_removals_keep_what_both_admins_had_even_if_later_entries_are_lost(
    is_adam_gone: bool,
) -> None:
    """Without Adam, Anna cannot tell Dora's chain from a forged one."""
    builder = TeamBuilder.of("anna", "adam", "dora", admins=["adam", "dora"])
    team = InlineTeam(builder)
    builder.invite("carl")
    team.announce(*team.nodes)
    team.disconnect("adam")
    team.disconnect("dora")
    writer = Author(builder.identities["carl"], 998)
    texts = ["both", "only Dora", "lost", "only Adam"]
    batches = [forge(writer, text, 1, person=builder.person("carl")) for text in texts]
    team.inject("adam", batches[0], batches[3])
    team.inject("dora", batches[0], batches[1])

    team.remove("carl", by="adam")
    team.remove("carl", by="dora")
    if is_adam_gone:
        del team.nodes["adam"]
    team.announce(*team.nodes)
    team.connect(*team.nodes)
    team.run(5)

    assert "both" in team["anna"].texts()
    assert len({tuple(node.texts()) for node in team.nodes.values()}) == 1


@pytest.mark.full
@pytest.mark.promise("admins")
def test_removed_device_that_an_admin_makes_primary_gets_no_earlier_messages(
    team: InlineTeam,
) -> None:
    builder = team.builder
    link = builder.link("tablet", to="carl")
    builder.unlink("tablet", by="carl")
    team.announce(*team.nodes)
    team["bert"].say("secret", room="@carl")
    editor = RosterEditor(
        roster=builder.roster,
        person=builder.person("dora"),
        key=builder.identities["dora"],
        tips={},
    )
    edit = RosterEdit(person=builder.person("carl"), primary=builder.device("tablet"))
    builder.statements += editor.sign(edit, keep={link.id})
    team.announce(*team.nodes)
    tablet = team.start("tablet")
    team.connect(*team.nodes)
    team.run(5)

    assert team["carl"].texts("@bert") == ["secret"]
    assert tablet.texts("@bert") == []
    assert "has undone a removal" in str(team["carl"].member.warnings.list())


# --- Discarding -----------------------------------------------------------------------


def vandalize(team: InlineTeam) -> None:
    """
    Abuse Carl's device in ways that his removal must undo: send and edit messages,
    change a room's topic and members, rename Carl and create a bot.
    """
    carl = team["carl"]
    api = carl.api
    hello, welcome = (each["id"] for each in api.items_of("history", room="#lobby"))
    ransom = carl.say("@bert pay the ransom")
    api.call("edit", target=hello, text="goodbye")
    api.call("react", target=hello, text="💩")
    api.call("topic", room="#lobby", text="hacked")
    api.call("join", room="#hideout")
    api.call("invite_to", room="#hideout", user="bert")
    api.call("pin", target=welcome)
    api.call("say", room="@bert", text="a private ransom")
    api.call("nick", nick="evil", name="Evil")
    carl.say("a new ransom", room="#hideout")
    carl.people.create_bot("ransombot")
    carl.people.go_online(carl.people.owner)
    team.run()
    team["bert"].api.call("reply", target=ransom, text="no")
    team.run()


def visible_state(node: TeamNode, team: InlineTeam) -> dict[str, object]:
    """Return the parts of a node's visible state that ``vandalize`` changes."""
    api = node.api
    history = api.items_of("history", room="#lobby")
    listed = {each["name"]: each for each in api.items_of("conversations")}
    carl = node.people.table.get(team.builder.person("carl"))
    return {
        "texts": [each["text"] for each in history],
        "reactions": [each["reactions"] for each in history if "reactions" in each],
        "quotes": [each["quote"]["state"] for each in history if "quote" in each],
        "in tail": sum("ransom" in each["text"] for each in api.items_of("tail")),
        "found": len(api.items_of("search", words="ransom")),
        "conversations": sorted(listed),
        "topic": listed["#lobby"]["topic"],
        "mentions": listed["#lobby"]["mentions"],
        "pins": len(api.items_of("pins", room="#lobby")),
        "name": (carl.nick, carl.name),
        "has bot": node.people.table.nicks.find("ransombot") is not None,
    }


UNDONE = {
    "texts": ["hello", "welcome", "no"],
    "reactions": [],
    "quotes": ["unavailable"],
    "in tail": 0,
    "found": 0,
    "conversations": ["#lobby"],
    "topic": "",
    "mentions": 0,
    "pins": 0,
    "name": ("carlo", "Carl Jones"),
    "has bot": False,
}


@pytest.fixture
def vandalized(team: InlineTeam) -> InlineTeam:
    """
    Return a team in which Dora has removed Carl during a partition. The other nodes do
    not know that yet, and have accepted abusive messages and changes from his device.
    """
    team["carl"].api.call("nick", nick="carlo", name="Carl Jones")
    team.run()
    team["anna"].say("welcome")
    team.run()
    team.disconnect("dora")
    team.remove("carl", by="dora")
    team.announce("dora")
    vandalize(team)
    team.disconnect("carl")
    return team


@pytest.mark.promise("removal")
def test_removal_discards_later_entries_everywhere_and_after_a_restart(
    vandalized: InlineTeam,
) -> None:
    team = vandalized
    bert = team["bert"]
    before = visible_state(bert, team)
    assert all(before[aspect] != UNDONE[aspect] for aspect in UNDONE)
    assert bert.people.presence.get(team.builder.person("carl")) is not None

    team.announce("bert")

    assert visible_state(bert, team) == UNDONE
    assert bert.people.presence.get(team.builder.person("carl")) is None
    bert.restart()
    assert visible_state(bert, team) == UNDONE
    assert (
        visible_state(admit_newcomer(team, via="bert"), team)["name"] == UNDONE["name"]
    )


@pytest.mark.full
def test_startup_applies_a_pending_removal_and_discards_the_persons_later_entries(
    vandalized: InlineTeam,
) -> None:
    bert = vandalized["bert"]
    bert.roster = vandalized.builder.roster

    bert.restart()

    assert visible_state(bert, vandalized) == UNDONE


@pytest.mark.full
@pytest.mark.parametrize("restarts", [False, True])
def test_discarded_entries_reappear_when_their_authors_removal_is_undone(
    vandalized: InlineTeam, restarts: bool
) -> None:
    """
    Dora removes Carl, which discards his later entries. Anna then removes Dora without
    having seen that change, so Carl's removal is undone and his entries reappear.
    """
    team = vandalized
    bert = team["bert"]
    before = visible_state(bert, team)
    team.announce("bert")
    erik = admit_newcomer(team, via="bert")

    team.remove("dora", by="anna")
    if restarts:
        bert.roster = team.builder.roster
        bert.restart()
        team.connect("bert", "erik")
    team.announce("bert", "erik")

    assert visible_state(bert, team) == before
    assert erik.texts() == bert.texts()


@pytest.mark.full
def test_person_and_their_messages_are_discarded_if_their_invitation_is_undone(
    team: InlineTeam,
) -> None:
    team.disconnect("anna")
    team.builder.invite("erik", by="dora")
    team.announce("bert")
    team.start("erik").say("let me in")
    team.connect("bert", "erik")
    bert = team["bert"]
    assert "erik" in nicks(bert)

    team.remove("dora")
    team.announce("bert")

    assert bert.texts() == ["hello"]
    assert nicks(bert) == ["anna", "bert", "carl"]


def test_message_that_depends_on_a_discarded_one_appears_without_delay() -> None:
    config = replace_field(CHAT_CONFIG, reply_wait=30.0)
    team = InlineTeam(TeamBuilder.of("anna", "bert", "carl", "dora"), config)
    remove_carl_unnoticed(team)
    question = team["carl"].say("question")
    team.run()
    team["bert"].api.call("reply", target=question, text="answer")

    heal(team)

    (answer,) = team["anna"].api.items_of("history", room="#lobby")
    assert (answer["text"], answer["quote"]["state"]) == ("answer", "unavailable")
    assert "late" not in answer


@pytest.mark.full
def test_private_room_message_sent_after_its_authors_removal_is_discarded(
    team: InlineTeam,
) -> None:
    bert = team["bert"]
    bert.api.call("create_room", room="&plans", private=True)
    bert.api.call("invite_to", room="&plans", user="carl")
    team.run()
    team["carl"].api.call("join", room="&plans")
    team["carl"].say("kept", room="&plans")
    team.run()
    remove_carl_unnoticed(team)
    team["carl"].say("too late", room="&plans")
    team.run()
    assert bert.texts("&plans") == ["kept", "too late"]

    heal(team)
    assert bert.texts("&plans") == ["kept"]
    bert.restart()
    assert bert.texts("&plans") == ["kept"]


@pytest.mark.full
def test_message_flood_from_a_removed_device_is_discarded_in_small_steps(
    team: InlineTeam,
) -> None:
    thief = team.thief("carl")
    remove_carl_unnoticed(team)
    team.disconnect("bert")
    count = 2 * MAX_ROWS_PER_STEP + 10
    team.inject("bert", *(forge(thief, "spam", 1) for _ in range(count)))
    steps: list[MessagesDiscarded] = []
    team["bert"].watch(MessagesDiscarded, steps.append)

    team.announce("bert")

    sizes = [len(step.messages) for step in steps]
    assert sum(sizes) == count
    assert max(sizes) <= MAX_ROWS_PER_STEP
    assert team["bert"].texts() == ["hello"]


@pytest.mark.full
def test_forged_private_room_entry_is_discarded_but_the_real_one_with_its_id_is_not(
    team: InlineTeam,
) -> None:
    writers = [team.thief("carl"), team.thief("carl")]
    real, forged = (
        forge_entry(writer, EntryKind.ROOM_KEY, bytes([number]) * 200, 1)
        for number, writer in enumerate(writers)
    )
    team.inject("anna", real)
    remove_carl_unnoticed(team)
    team.inject("bert", forged)

    heal(team)

    def discards(records: tuple[RoomRecord, ...]) -> list[bool]:
        discarded = chat_of(team["bert"].peer).discarded
        return [discarded.has_record(record) for record in records]

    assert discards(records_in(real) + records_in(forged)) == [False, True]


@pytest.mark.full
def test_removed_device_with_only_valid_branches_does_not_make_rooms_load_at_start(
    team: InlineTeam,
) -> None:
    """A restored snapshot forks Carl's feed, and his removal keeps both branches."""
    writers = [team.thief("carl"), team.thief("carl")]
    batches = [
        forge_entry(writer, EntryKind.ROOM_KEY, bytes([number]) * 200, 1)
        for number, writer in enumerate(writers)
    ]
    team.inject("anna", *batches)
    remove_carl_unnoticed(team)
    heal(team)

    team["bert"].restart()
    team.run()

    carl = team.builder.device("carl")
    assert len(team["bert"].peer.replication.log.feeds_by(carl)) > 1
    discarded = chat_of(team["bert"].peer).discarded
    assert discarded.follows_from_roster(carl)
    assert not any(discarded.has_record(*records_in(batch)) for batch in batches)


@pytest.mark.parametrize(("number", "is_kept"), [(9, False), (2**53, True)])
def test_rename_by_a_stolen_linked_device_is_undone_when_the_device_is_removed(
    number: int, is_kept: bool
) -> None:
    """
    A thief renames Bert from his stolen phone. If the thief uses the highest statement
    number, no later rename could supersede it, so it is undone even if the phone's
    removal preserves that entry.
    """
    builder = TeamBuilder.of("anna", "bert")
    builder.link("phone", to="bert")
    team = InlineTeam(builder)
    bert = builder.person("bert")
    team["bert"].api.call("nick", nick="robert")
    team.run()
    tips = team.tips_on("bert")
    statement = NameStatement(person=bert, number=number, handle="evil")
    thief = team.thief("phone")
    team.inject("anna", forge_entry(thief, EntryKind.PERSON, statement.encode(), 1))
    team["bert"].say("this must not repeat the thief's statement")
    team.run()
    assert nicks(team["bert"]) == ["anna", "evil"]

    team.disconnect("phone")
    builder.unlink("phone", by="bert", tips=team.tips_on("bert") if is_kept else tips)
    team.announce("anna", "bert")

    assert nicks(team["anna"]) == nicks(team["bert"]) == ["anna", "robert"]


def test_receipts_stop_counting_a_removed_device(team: InlineTeam) -> None:
    anna = team["anna"]
    client = anna.api
    client.request(1, "receipts")
    remove_carl_unnoticed(team)

    anna.say("who is left?")

    assert [receipt["members"] for receipt in items(client.receive())] == [3]


# --- Discarding what arrived after a time ---------------------------------------------


def test_erased_message_has_a_placeholder_only_while_its_deletion_counts(
    team: InlineTeam,
) -> None:
    team.disconnect("anna")
    bert = team["bert"]
    team.disconnect("dora")
    (hello,) = bert.api.items_of("history", room="#lobby")
    team["carl"].api.call("redact", target=hello["id"])
    team.run()

    team.remove("carl", by="dora")
    team.announce("bert")
    assert bert.texts() == []

    team.remove("dora")
    team.announce("bert")
    assert isinstance(bert.database, InlineStorage)
    bert.database.finish_erasing()
    assert bert.texts() == [""]


# --- Live clients ---------------------------------------------------------------------


@pytest.mark.full
def test_terminal_drops_a_discarded_message_and_irc_client_is_warned(
    team: InlineTeam,
) -> None:
    remove_carl_unnoticed(team)
    bert = team["bert"]
    screen = ScreenDriver(bert)
    irc = Server(node=bert).sign_in("bert")
    team["carl"].say("pay the ransom")
    team.run()
    screen.refresh()
    assert "<carl> pay the ransom" in screen.body
    irc.send()

    team.announce("bert")
    screen.refresh()

    assert "<carl> pay the ransom" not in screen.body
    assert "<carl> hello" in screen.body
    assert any("are no longer valid" in line for line in irc.send())
