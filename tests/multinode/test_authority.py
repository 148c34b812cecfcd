"""Tests that every node in a team checks the authority of admins."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import msgpack

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, EntryId, Reference
from gossipchat.chat.model.bodies import (
    Action,
    Addition,
    Archive,
    Hide,
    Invitation,
    Kick,
    MessageKind,
    Restrict,
    RoleChange,
    Say,
    Topic,
)
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.model.rules import RoomRules
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.devices.discarding import RETRY_DELAY
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.actions import (
    MAX_JUDGED_BYTES,
    MAX_JUDGED_PER_STEP,
)
from gossipchat.chat.team.roster.edits import RosterEdit, RosterEditor
from gossipchat.chat.team.roster.statements import RosterStatement, TeamRank
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Author
from testbed.team_builder import TeamBuilder
from tests.multinode.authority import EPOCH, LOBBY, Forger, Office
from tests.multinode.room_nodes import ROOM, Node, play
from tests.unit.chat.protocol.builders import of_type, raw_entry, rejection_of


def hide(label: str, authority: bytes | None) -> Hide:
    """Build an action that ``hides_on`` reports under a label while it counts."""
    author = AuthorKey(label.encode().ljust(32))
    target = Reference(EntryId(author, epoch=1, seq=1), order_key=1)
    return Hide(target=target, authority=authority)


def rules_of(node: Node) -> RoomRules:
    return node.chat.rules.for_room(LOBBY)


def hides_on(node: Node) -> set[str]:
    bodies = [each.body for each in node.messages(MessageKind.HIDE, LOBBY)]
    authors = [body.target.id.author for body in bodies if isinstance(body, Hide)]
    return {author.decode().strip() for author in authors}


def hidden_by(node: Node) -> list[str | None]:
    """Return who has hidden each of the lobby's messages."""
    return [
        message.hidden_by and node.chat.people.get(message.hidden_by).nick
        for message in node.messages(MessageKind.SAY, LOBBY)
    ]


# --- Any order of arrival -------------------------------------------------------------


class History:
    """
    A random history of Ann's authority, and of the actions that she and Bob sign.

    Ann is promoted and demoted, and Bob is an ordinary member. Both name any authority
    that they have heard of, whether they hold it or not.
    """

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.team = TeamBuilder.of("boss", "ann", "bob", "eye", admins=["ann"])
        self.first_statements = len(self.team.statements)
        self.forgers = {
            name: Forger(self.team, name) for name in ("boss", "ann", "bob")
        }
        self._grants = [self._grant_of("ann")]
        self._demoted_after: dict[bytes, int] = {}
        """How many of Ann's batches each of her former grants covers."""
        self._hides: list[tuple[str, str, bytes, int]] = []
        steps = [self._hide, self._hide, self._change_role]
        for _ in range(rng.randint(4, 14)):
            rng.choice(steps)()

    def expected_hides(self) -> set[str]:
        return {
            label
            for label, name, authority, position in self._hides
            if self._is_authorized(name, authority, position)
        }

    def _grant_of(self, name: str) -> bytes:
        return self.team.roster.people[self.team.person(name)].grant

    def _sign(self, name: str, body: Action) -> int:
        """Sign an action with any timestamp, and return its position in the feed."""
        self.forgers[name].sign(body, order_key=self._rng.randrange(1, 1000))
        return len(self.forgers[name].batches)

    def _received_from(self, name: str) -> int:
        return max(len(self.forgers[name].batches) - self._rng.randint(0, 1), 0)

    def _hide(self) -> None:
        name = self._rng.choice(["ann", "ann", "ann", "bob"])
        authority = self._rng.choice([self._grant_of("boss"), *self._grants * 3])
        label = str(len(self._hides))
        self._hides.append(
            (label, name, authority, self._sign(name, hide(label, authority)))
        )

    def _change_role(self) -> None:
        current = [id for id in self._grants if id not in self._demoted_after]
        if current and self._rng.random() < 0.7:
            count = self._received_from("ann")
            tips = self.forgers["ann"].cutoffs(count)
            self.team.set_role("ann", TeamRank.MEMBER, tips=tips)
            self._demoted_after.update(dict.fromkeys(current, count))
        else:
            # If Ann is an admin already, this is like a change of her devices.
            self.team.set_role("ann", TeamRank.ADMIN)
            self._grants.append(self._grant_of("ann"))

    def _is_authorized(self, name: str, authority: bytes, position: int) -> bool:
        last = self._demoted_after.get(authority, position)
        return name == "ann" and authority in self._grants and position <= last


@pytest.mark.full
@pytest.mark.promise("team-members")
@settings(max_examples=30, deadline=None)
@given(st.integers(0, 2**32))
def test_verdicts_do_not_depend_on_timestamps_or_on_the_order_of_arrival(
    seed: int,
) -> None:
    rng = Random(seed)
    history = History(rng)
    team = history.team
    later_statements = team.statements[history.first_statements :]
    del team.statements[history.first_statements :]
    node = Node("eye", team=team)
    batches = [batch for each in history.forgers.values() for batch in each.batches]
    arrivals: list[Batch | RosterStatement | str] = [
        *batches,
        *later_statements,
        "restart",
    ]
    rng.shuffle(arrivals)

    for arrival in arrivals:
        if isinstance(arrival, Batch):
            node.receive([arrival])
        elif isinstance(arrival, str):
            node.start()
        else:
            team.statements.append(arrival)
            node.follow(team)

    assert hides_on(node) == history.expected_hides()


# --- Appointments ---------------------------------------------------------------------


@pytest.mark.promise("team-members")
@pytest.mark.parametrize("authority", [None, b"", b"made up"])
def test_actions_of_an_ordinary_member_are_neither_applied_nor_delivered(
    authority: bytes | None,
) -> None:
    office = Office()
    node = office["cat"]
    first, _ = node.messages(MessageKind.SAY, LOBBY)
    bob = Forger(office.team, "bob")
    start = len(node.effects)

    bob.sign(Restrict(is_restricted=True, authority=authority))
    bob.sign(RoleChange(person=bob.person, is_admin=True), Kick(person=node.owner))
    bob.sign(Hide(target=Reference(first.id, first.order_key), authority=authority))
    node.receive(bob.batches)

    assert not rules_of(node).is_restricted
    assert node.texts(LOBBY) == ["one", "two"]
    delivered = [
        each for each in node.effects[start:] if isinstance(each, events.Deliver)
    ]
    assert not any(each.messages for each in delivered)


@pytest.mark.parametrize(("device", "counts"), [("ann", True), ("phone", False)])
def test_admins_action_does_not_count_if_a_hosted_device_signed_it(
    device: str, counts: bool
) -> None:
    office = Office()
    office.team.add_server("hub")
    office.team.host("phone", on="hub", to="ann")
    office.announce()
    keys = {**office.team.identities, "phone": office.team.hosted["phone"].signing_key}
    ann = office["ann"].owner
    action = Restrict(
        is_restricted=True, authority=office.team.roster.people[ann].grant
    )
    payload = MessagePayload(body=action, room=LOBBY.name, person=ann)
    entry = raw_entry(EntryKind.MESSAGE, msgpack.encode(payload))

    office["cat"].receive([Author(keys[device], EPOCH).compose([entry])])

    assert rules_of(office["cat"]).is_restricted == counts


def test_public_room_refuses_invitations_and_people_who_were_removed() -> None:
    office = Office()
    boss = office["boss"]
    bob = office.nodes.pop("bob").owner
    assert "needs no invitation" in rejection_of(boss, Invitation(person=bob))

    office.team.remove("bob")
    office.announce()

    assert "no longer here" in rejection_of(boss, Addition(person=bob))


def test_removal_discards_messages_when_a_failed_attempt_is_retried() -> None:
    office = Office()
    tips = office.tips_of("bob")
    office.play("bob say too late; sync")
    cat = office["cat"]
    office.team.remove("bob", tips=tips)
    cat.failing_requests = (events.ApplyRemoval,)
    cat.follow(office.team)
    assert cat.texts(LOBBY) == ["one", "two", "too late"]

    cat.failing_requests = ()
    cat.fire_timers(RETRY_DELAY)

    assert cat.texts(LOBBY) == ["one", "two"]


@pytest.mark.full
def test_demoted_admins_earlier_actions_stand_and_concurrent_ones_do_not() -> None:
    office = Office("ann hide one; ann restrict; sync; ann hide two; ann unrestrict")

    office.set_role("ann", TeamRank.MEMBER)
    office.play("sync")
    office.set_role("ann", TeamRank.ADMIN)

    for node in office.everyone():
        assert hidden_by(node) == ["ann", None]
        assert rules_of(node).is_restricted


@pytest.mark.parametrize("is_fork_first", [False, True])
def test_demoted_admin_cannot_act_in_a_fork_before_the_cutoff(
    is_fork_first: bool,
) -> None:
    team = TeamBuilder.of("boss", "ann", "eye", admins=["ann"])
    grant = team.roster.people[team.person("ann")].grant
    real = Forger(team, "ann")
    fork = Forger(team, "ann")
    for forger in (real, fork):
        forger.sign(hide("shared", grant))
    real.sign(hide("real", grant))
    real.sign(hide("last", grant))
    fork.sign(hide("forged", grant))
    team.set_role("ann", TeamRank.MEMBER, tips=real.cutoffs(3))
    node = Node("eye", team=team)

    for forger in (fork, real) if is_fork_first else (real, fork):
        node.receive(forger.batches)

    assert hides_on(node) == {"shared", "real", "last"}


@pytest.mark.promise("team-members")
def test_gap_below_the_cutoff_does_not_let_a_former_admin_go_on() -> None:
    """The admin skips ahead in good time, and later fills the gap with actions."""
    office = Office()
    authority = office.team.roster.people[office["ann"].owner].grant
    del office.nodes["ann"]
    forger = Forger(office.team, "ann")
    ahead = Forger(office.team, "ann")
    ahead.author.next_seq = 1_000_000
    ahead.author.tip = b"x" * 32
    office["boss"].receive([ahead.sign(Say(text="far ahead"))])

    office.set_role("ann", TeamRank.MEMBER)
    office["boss"].receive([forger.sign(hide("late", authority))])

    assert not any(map(hides_on, office.everyone()))


def test_action_that_counted_stays_while_the_entries_up_to_its_cutoff_are_missing() -> (
    None
):
    office = Office("ann restrict; sync; ann say three")
    office["boss"].receive(office["ann"].batches())

    office.set_role("ann", TeamRank.MEMBER)

    assert rules_of(office["cat"]).is_restricted


# --- Removals and retention -----------------------------------------------------------


@pytest.mark.full
@pytest.mark.promise("team-members")
@pytest.mark.parametrize("has_expired", [False, True])
def test_removal_undoes_discarded_actions(
    has_expired: bool,
) -> None:
    office = Office("ann restrict; sync")
    tips = office.tips_of("ann")
    office.play("ann unrestrict; ann hide one; ann archive; sync")
    if has_expired:
        office["cat"].trim()
    assert rules_of(office["cat"]) == RoomRules(is_archived=True, is_restricted=False)

    del office.nodes["ann"]
    office.team.remove("ann", tips=tips)
    office.announce()

    for node in office.everyone():
        assert rules_of(node) == RoomRules(is_archived=False, is_restricted=True)
        assert not any(hidden_by(node))


def test_newcomer_learns_old_rules_and_memberships_after_retention() -> None:
    office = Office("ann restrict; sync")
    ops = PublicRoom(RoomName("#ops"))
    play("bob invite cat; sync", *office.nodes.values(), room=ops)
    for node in office.nodes.values():
        node.trim()

    for node in office.everyone():
        assert rules_of(node).is_restricted
        assert node.chat.rules.rooms_of(office["cat"].owner) == [LOBBY, ops]


def test_actions_count_again_after_a_crash_that_follows_an_undone_removal() -> None:
    office = Office("bob archive; sync")
    node = office["cat"]
    # Unlike a demotion, Ann's removal leaves the appointments of admins as they are.
    anns_removal = office.team.remove("ann", tips={})
    office.team.statements.remove(anns_removal)
    office.team.remove("bob", by="ann", tips={})
    node.follow(office.team)
    assert not rules_of(node).is_archived

    node.runs_judging = False
    office.team.statements.append(anns_removal)
    node.follow(office.team)
    node.start()

    assert rules_of(node).is_archived


def test_expired_rules_survive_a_handover_whose_statements_arrive_separately() -> None:
    """Until the old owner's new role has arrived too, they are not on the roster."""
    office = Office("boss archive; sync")
    team = office.team
    node = office["cat"]
    # Only a rule in an ordinary feed can outlive its batch.
    grant = team.roster.people[team.person("boss")].grant
    node.receive(
        [Forger(team, "boss").sign(Restrict(is_restricted=True, authority=grant))]
    )
    node.trim()
    editor = RosterEditor(
        roster=team.roster,
        person=team.person("boss"),
        key=team.identities["boss"],
        tips={},
        recovery_key=team.recovery_key,
    )
    edit = RosterEdit(person=team.person("ann"), role=TeamRank.OWNER)
    step_down, handover = editor.sign(edit, [each.id for each in editor.review(edit)])

    for statement in (handover, step_down):
        team.statements.append(statement)
        node.follow(team)
        node.start()

    assert rules_of(node) == RoomRules(is_archived=True, is_restricted=True)


@pytest.mark.full
def test_flood_of_rules_is_judged_in_steps_and_leaves_nothing_once_discarded() -> None:
    office = Office()
    node = office["cat"]
    ann = Forger(office.team, "ann")
    for _ in range(6):
        ann.sign(*[Archive(is_archived=True)] * 50)
    node.receive(ann.batches)
    node.trim()
    assert rules_of(node).is_archived

    office.team.remove("ann", tips={})
    node.follow(office.team)

    assert not rules_of(node).is_archived
    assert node.database.execute("SELECT count(*) FROM actions").fetchone() == (0,)
    steps = [each for each in node.effects if isinstance(each, events.ActionsJudged)]
    assert max(len(step.changed) for step in steps) == MAX_JUDGED_PER_STEP


# --- What ordinary members may do -----------------------------------------------------


def test_long_actions_are_judged_in_steps_of_limited_size() -> None:
    team = TeamBuilder.of("ann", "bob")
    ann = Node("ann", team=team)
    bob = Forger(team, "bob")
    topic = Topic(text="x" * 30_000)
    for _ in range(MAX_JUDGED_BYTES // len(topic.text) + 2):
        bob.sign(topic)
    ann.receive(bob.batches)
    ann.effects.clear()

    team.remove("bob", tips={})
    ann.follow(team)

    assert len(of_type(events.JudgeActions, ann.effects)) == 2


def test_member_can_archive_a_room_unless_it_is_restricted() -> None:
    office = Office("bob topic news; bob archive; sync")
    assert rules_of(office["cat"]).is_archived

    office.play("ann restrict; sync")

    with pytest.raises(RefusedError, match="only admins"):
        office.play("bob restore")


def test_restriction_does_not_hide_what_was_written_across_a_partition() -> None:
    office = Office("ann restrict; bob say three")

    for node in office.everyone():
        assert node.texts(LOBBY) == ["one", "two", "three"]


# --- Hiding ---------------------------------------------------------------------------


def test_any_moderator_can_show_a_hidden_message_again() -> None:
    office = Office("ann hide one; ann hide two; sync; boss unhide one")

    for node in office.everyone():
        assert node.texts(LOBBY) == ["one", ""]
        assert hidden_by(node) == [None, "ann"]


def test_only_a_private_rooms_admins_can_hide_and_unhide_its_messages() -> None:
    office = Office()
    nodes = office.nodes.values()
    play("bob found; bob invite ann; sync; ann join; ann say secret; sync", *nodes)

    play("bob hide secret; sync", *nodes)
    assert office["ann"].texts() == [""]
    with pytest.raises(RefusedError, match="not an admin"):
        play("ann unhide secret", *nodes)

    play("bob unhide secret; sync", *nodes)
    assert office["ann"].texts() == ["secret"]


@pytest.mark.full
def test_demoted_private_admins_concurrent_actions_are_void_but_messages_stay() -> None:
    office = Office()
    nodes = office.nodes.values()
    play("bob found; bob invite ann; bob invite cat; sync; ann join; cat join", *nodes)
    play("bob say a; bob say b; bob promote ann; sync; ann hide a; sync", *nodes)

    play("bob demote ann; ann hide b; ann say c; ann archive; sync", *nodes)
    play("bob promote ann; sync; bob kick ann; sync; bob invite ann; sync", *nodes)

    for name in ("bob", "cat"):
        assert office[name].texts() == ["", "b", "c"]
        assert not office[name].chat.rules.for_room(ROOM).is_archived


@pytest.mark.full
def test_demoted_private_admins_action_counts_only_once_its_cutoff_is_proven() -> None:
    """Until the cutoff's batch arrives, the action could be in a fork of Ann's feed."""
    office = Office()
    nodes = office.nodes.values()
    ann, bob, cat = office["ann"], office["bob"], office["cat"]
    play("bob found; bob invite ann; bob invite cat; sync; ann join; cat join", *nodes)
    play("cat say a; bob promote ann; sync; ann hide a; ann say b", *nodes)
    action, last = ann.batches()[-2:]
    bob.receive([action, last])
    bob.perform("demote", "ann")

    cat.receive(batch for batch in bob.batches() if batch.feed.author == bob.key)
    cat.receive([action])
    assert cat.texts() == ["a"]

    cat.receive([last])
    assert cat.texts() == ["", "b"]
