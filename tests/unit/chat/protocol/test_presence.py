"""Tests for publishing who is online, and for listing the people on other nodes."""

from collections.abc import Sequence
from hashlib import sha256
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.msgpack import encode

from gossipchat.base.errors import ConfigError, RefusedError, UsageError
from gossipchat.base.types import (
    Address,
    AuthorKey,
    EntryId,
    FeedId,
    NodeName,
    PersonId,
)
from gossipchat.chat.model.entries import AuthorIntroduction, EntryKind
from gossipchat.chat.model.presence_types import (
    Presence,
    Profile,
    SessionsChanged,
    SessionState,
)
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core.events import Effect, StoredChat
from gossipchat.chat.protocol.core.state import ChatState, ChatTimer
from gossipchat.chat.protocol.presence.profiles import profiles_in
from gossipchat.chat.protocol.presence.tracker import PresenceTable
from gossipchat.chat.team.person import AccountId
from gossipchat.cluster.effects import Notify, Publish, StartTimer
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import (
    REGISTER_ENTRY_BYTES,
    REGISTERS,
    Author,
    Feed,
    Segment,
)
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges
from gossipchat.cluster.membership.events import Member, MemberForgotten, Status
from testbed.member_list import ManualMemberList, listed
from tests.ciphers import cipher_of
from tests.fakes import identity_of
from tests.unit.chat.protocol.builders import raw_entry

ADDRESS = Address("127.0.0.1", 7946)
START_MS = 1_790_000_000_000
AWAY = SessionState(away="tea")


class RegisterLog:
    """
    A fake log that contains only registers, the in-memory feeds that carry presence.
    """

    last_backfill_at = 0.0
    room_in_next_push = 1

    def __init__(self) -> None:
        self.registers: dict[FeedId, Batch] = {}

    def registers_of(self, author: AuthorKey) -> Sequence[Batch]:
        return [batch for feed, batch in self.registers.items() if author in feed]

    def time_until_push(self, now: float) -> float:
        return 0.0

    def holds(self, entry: EntryId) -> bool:
        return False

    def contiguous_end(self, feed: FeedId) -> int:
        return 0

    def persisted(self, feed: FeedId) -> Ranges:
        return NO_RANGES

    def obtainable(self, feed: FeedId) -> Ranges:
        return NO_RANGES

    def expired_elsewhere(self, feed: FeedId, now: float) -> None:
        return None

    def has_expired_elsewhere(self, entry: EntryId) -> bool:
        return False

    def segment_up_to(self, entry: EntryId) -> Segment | None:
        return None

    def tip_at(self, entry: EntryId) -> bytes | None:
        return None

    def is_caught_up(self, feed: FeedId, now: float) -> bool:
        return True

    def with_current_feed(self, batch: Batch) -> Batch:
        return batch

    def signed_feed(self, feed: FeedId) -> FeedId:
        return feed

    def feeds_of(self, feed: FeedId) -> Sequence[Feed]:
        return ()

    def feeds_by(self, author: AuthorKey) -> Sequence[Feed]:
        return ()


class Node:
    """A presence table with a fake clock, which records the effects that it returns."""

    def __init__(self, name: str) -> None:
        self.name = NodeName(name)
        self.log = RegisterLog()
        key = AuthorKey(identity_of(name).public_key().public_bytes_raw())
        self.members = ManualMemberList(key, name)
        self.state = ChatState(
            Author(identity_of(name), epoch=7),
            AuthorIntroduction(name),
            ChatConfig(),
            StoredChat(),
            self.log,
            cipher=cipher_of(identity_of(name)),
            members=self.members.view,
        )
        self.state.wall_ms = START_MS
        self.key = self.state.local_key
        self.owner = self.state.people.owner
        self.table = PresenceTable(self.state)
        self.published: list[Batch] = []
        self.updates: list[Presence] = []
        self._timers: dict[ChatTimer, float] = {}

    def perform(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Publish(batch):
                    self.published.append(batch)
                case Notify(Presence() as update):
                    self.updates.append(update)
                case StartTimer(ChatTimer() as timer, delay):
                    self._timers[timer] = self.state.now + delay

    def advance(self, seconds: float) -> None:
        until = self.state.now + seconds
        while self._timers and min(self._timers.values()) <= until:
            timer = min(self._timers, key=self._timers.__getitem__)
            self._set_time(self._timers.pop(timer))
            self.state.timers.discard(timer)
            self.perform(timer.callback(*timer.args))
        self._set_time(until)

    def _set_time(self, now: float) -> None:
        self.state.now = now
        self.state.wall_ms = START_MS + int(now * 1000)

    def add(self, handle: str) -> PersonId:
        account = AccountId(sha256(handle.encode()).hexdigest()[:32])
        return self.state.people.local.create_bot(account, handle).id

    def set_sessions(self, person: PersonId, *sessions: SessionState) -> None:
        change = SessionsChanged(person=person, sessions=sessions)
        self.perform(self.table.handle_sessions_changed(change))

    def speak(self, person: PersonId) -> None:
        self.perform(self.table.record_speaker(person))

    def receive(self, batches: Sequence[Batch]) -> None:
        for batch in batches:
            if batch.last >= self.log.registers.get(batch.feed, batch).last:
                self.log.registers[batch.feed] = batch
                self.perform(self.table.handle_register(batch.feed, batch))

    def meet(
        self, other: "Node", name: str = "", status: Status = Status.ALIVE
    ) -> None:
        """
        Receive another node's presence data, and then learn that the node is a member.
        """
        self.receive(other.published)
        self.apply(listed(name or other.name, other.key, status))

    def apply(self, change: Member | MemberForgotten) -> None:
        report = self.members.apply(change, now=self.state.now)
        self.perform(self.table.handle_members(report))

    def online(self) -> list[PersonId]:
        return [presence.person for presence in self.table.all()]


@pytest.fixture
def ann() -> Node:
    return Node("ann")


@pytest.fixture
def bob() -> Node:
    return Node("bob")


def register_batch(author: Author, body: bytes) -> Batch:
    entry = Entry(order_key=1, wall_ms=1, kind=EntryKind.PRESENCE, body=body)
    return author.compose([entry])


def test_sessions_of_one_person_are_merged_into_one_online_status_on_every_node(
    ann: Node, bob: Node
) -> None:
    """
    The person is away only if both sessions are, and stays
    online until both have ended.
    """
    terminal = SessionState(away="tea")
    irc = SessionState()
    for sessions in ([terminal, irc], [terminal], []):
        ann.advance(5)
        ann.set_sessions(ann.owner, *sessions)
        bob.meet(ann)

    assert ann.updates == bob.updates
    assert [(new.away, new.online) for new in bob.updates] == [
        (None, True),
        ("tea", True),
        ("tea", False),
    ]
    assert {update.since_ms for update in bob.updates} == {START_MS + 5000}
    assert bob.table.get(ann.owner) is None


def test_local_presence_changes_apply_immediately_but_are_published_once_a_second(
    ann: Node,
) -> None:
    ann.set_sessions(ann.owner, SessionState())
    ann.set_sessions(ann.owner, AWAY)
    ann.set_sessions(ann.add("eve"), SessionState())
    assert (len(ann.published), len(ann.updates)) == (1, 3)

    ann.advance(1)
    assert [register.count for register in ann.published] == [1, 2]


@pytest.mark.parametrize(
    ("steps", "reachable"),
    [
        ("alive dead dead", [False]),
        ("alive dead dead dead", []),
        ("alive dead dead dead alive", [True]),
        # The timer of the first grace period has no effect.
        ("alive dead alive dead dead", [False]),
        ("alive left", []),
    ],
)
def test_people_on_a_dead_node_stay_listed_for_the_grace_period(
    ann: Node, bob: Node, steps: str, reachable: list[bool]
) -> None:
    bob.set_sessions(bob.owner, AWAY)
    for step in steps.split():
        ann.meet(bob, status=Status(step))
        ann.advance(10)

    assert [presence.reachable for presence in ann.table.all()] == reachable
    if "alive" in steps:
        assert ann.updates[-1].online == bool(reachable)


def test_people_on_a_node_that_died_before_our_start_get_no_grace_period(
    ann: Node, bob: Node
) -> None:
    bob.set_sessions(bob.owner, AWAY)
    ann.members.restore(bob.name, bob.key)

    ann.receive(bob.published)
    assert ann.online() == []

    ann.meet(bob)
    assert ann.online() == [bob.owner]


def test_death_of_a_node_on_which_nobody_is_online_starts_no_timer(
    ann: Node, bob: Node
) -> None:
    ann.meet(bob)
    report = ann.members.apply(listed(bob.name, bob.key, Status.DEAD))

    assert ann.table.handle_members(report) == []


def test_leaving_node_takes_its_people_offline_and_refuses_new_sessions(
    ann: Node, bob: Node
) -> None:
    ann.set_sessions(ann.owner, AWAY)
    ann.perform(ann.table.log_all_out())
    bob.meet(ann)

    ann.set_sessions(ann.add("eve"), AWAY)
    ann.speak(ann.owner)
    ann.advance(2)

    assert (ann.online(), bob.online(), len(ann.published)) == ([], [], 2)


@pytest.mark.promise("names")
def test_presence_survives_a_node_rename_but_not_a_key_change(
    ann: Node, bob: Node
) -> None:
    successor = Node("laptop")
    for node in (bob, successor):
        node.set_sessions(node.owner, AWAY)

    ann.meet(bob)
    ann.meet(bob, name="laptop")
    ann.apply(MemberForgotten(bob.name))
    assert [presence.node for presence in ann.table.all()] == ["laptop"]

    ann.meet(successor)
    ann.receive(bob.published)
    assert ann.online() == [successor.owner]


def test_restarted_node_clears_the_presence_of_its_previous_process(
    ann: Node, bob: Node
) -> None:
    ann.set_sessions(ann.owner, AWAY)
    bob.meet(ann)

    restarted = Node("ann")
    restarted.receive(ann.published)
    bob.meet(restarted)

    assert bob.online() == []


def test_presence_overwritten_by_a_clone_is_republished_only_after_a_delay(
    ann: Node,
) -> None:
    """Two hosts with the same identity must not flood the network with updates."""
    clone = Node("ann")
    ann.set_sessions(ann.owner, AWAY)
    clone.advance(5)
    clone.set_sessions(clone.add("eve"), AWAY)
    rounds = ((ann, clone, True), (clone, ann, True), (ann, clone, False))
    for node, other, overwrites in rounds:
        node.receive(other.published)
        node.advance(2)
        assert (node.published[-1].last > other.published[-1].last) == overwrites

    ann.advance(13)
    assert ann.published[-1].last > clone.published[-1].last


def test_sender_without_a_session_is_listed_as_online_for_ten_minutes(
    ann: Node,
) -> None:
    cron = ann.add("cron")
    for _ in range(2):
        ann.advance(100)
        ann.speak(cron)

    ann.advance(599)
    assert ann.online() == [cron]
    ann.advance(1)
    assert ann.online() == []


def test_sending_does_not_change_the_presence_of_a_person_with_a_session(
    ann: Node,
) -> None:
    ann.speak(ann.owner)
    ann.set_sessions(ann.owner, SessionState())
    ann.speak(ann.owner)
    ann.advance(700)
    assert ann.online() == [ann.owner]

    ann.speak(ann.owner)
    ann.set_sessions(ann.owner)
    assert ann.online() == []


def test_five_hundred_people_on_one_node_are_visible_on_another(
    ann: Node, bob: Node
) -> None:
    """
    A node lists at most 500 people as online. The owner, who sent a message without
    opening a session, gives up their slot to the 500th session. The 501st is refused.
    """
    ann.speak(ann.owner)
    for number in range(501):
        ann.set_sessions(ann.add(f"user{number}"), AWAY)
    ann.speak(ann.owner)
    with pytest.raises(RefusedError, match="500 users"):
        ann.table.validate_session(ann.owner, SessionState())

    ann.advance(1)
    bob.meet(ann)
    assert len(bob.online()) == 500
    assert ann.owner not in bob.online()

    # Replication evicts a register if too many are in memory.
    bob.perform(bob.table.handle_register(ann.published[-2].feed, None))
    assert len(bob.online()) == 484
    with pytest.raises(ConfigError, match=r"max_local_users.*1024"):
        ChatConfig(max_local_users=1025)


def test_largest_valid_presence_profile_fits_in_one_entry(ann: Node) -> None:
    """Otherwise, a node could accept a session that it cannot publish."""
    person = ann.add("eve")
    largest = SessionState(away="☃" * 66)
    ann.set_sessions(person, AWAY)
    ann.advance(2)

    session = ann.table.validate_session(person, largest)
    ann.set_sessions(person, session)

    assert len(ann.published[1].contents[0]) <= REGISTER_ENTRY_BYTES


def test_long_away_message_is_rejected(ann: Node) -> None:
    with pytest.raises(UsageError, match="too long"):
        ann.table.validate_session(ann.owner, SessionState(away="x" * 201))


def test_remote_or_removed_person_cannot_open_a_session(ann: Node, bob: Node) -> None:
    removed = ann.add("eve")
    ann.state.people.local.remove(removed)
    for person in (removed, bob.owner):
        with pytest.raises(RefusedError, match="no account on this node"):
            ann.table.validate_session(person, SessionState())


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xc1",
        b"\x80",
        b"\x81\xa1x" + b"\x91" * 1500,
        encode({"account": "c\r\n", "state": {}}),
        encode({"state": {"away": 1}}),
    ],
    ids=range(6),
)
def test_malformed_presence_entry_lists_nobody_as_online(
    ann: Node, bob: Node, body: bytes
) -> None:
    """A member can sign arbitrary bytes in its own registers."""
    ann.meet(bob)
    ann.receive([register_batch(Author(identity_of("bob"), REGISTERS[0]), body)])
    assert ann.online() == []


@pytest.mark.parametrize("kind", [EntryKind.PRESENCE, "x-future"])
def test_only_a_presence_entry_is_read_as_a_profile(kind: str) -> None:
    entry = raw_entry(kind, encode({"state": {}}))

    profiles = profiles_in(Author(identity_of("bob"), 1).compose([entry]))

    assert bool(profiles) == (kind == EntryKind.PRESENCE)


PROFILES = st.builds(
    Profile,
    account=st.sampled_from(["", "1"]),
    state=st.sampled_from([None, SessionState(), AWAY]),
)


@pytest.mark.full
@given(st.lists(st.tuples(st.integers(0, 3), PROFILES), max_size=12), st.randoms())
def test_presence_is_the_same_for_any_arrival_order(
    updates: list[tuple[int, Profile]], rng: Random
) -> None:
    writers = [
        Author(identity_of(name), epoch)
        for name in ("bob", "carl")
        for epoch in REGISTERS[:2]
    ]
    batches = [
        register_batch(writers[index], encode(profile)) for index, profile in updates
    ]
    first = Node("ann")
    second = Node("ann")

    first.receive(batches)
    for node in (first, second):
        node.meet(Node("bob"))
        node.meet(Node("carl"))
    second.receive(rng.sample(batches, len(batches)))

    assert first.table.all() == second.table.all()
