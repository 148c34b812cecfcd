"""Tests that streams tell their readers of entries that retention has deleted."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from gossipchat.base.errors import PositionError
from gossipchat.base.types import FeedId
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.protocol.core.events import BroadcastRequest, ReportExpired
from gossipchat.chat.protocol.delivery.news import WAIT
from gossipchat.chat.protocol.delivery.reply_wait import BACKFILL_WAIT
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.messages.broadcasts import KnownLosses, read_broadcasts
from gossipchat.client.connection import JsonObject
from gossipchat.cluster.effects import ExpiryNoticed
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.clock import ceiling_at
from gossipchat.cluster.replication.events import FrameReceived, LinkEnded, LinkOpened
from gossipchat.cluster.wire.frames import FeedRanges, Have, Lack
from gossipchat.server.api.message_streams import MAX_QUEUED_BYTES
from testbed.team_builder import TeamBuilder
from tests.fakes import CHAT_CONFIG
from tests.inline_team import InlineTeam, TeamNode
from tests.unit.server.api.builders import items

pytestmark = [pytest.mark.full, pytest.mark.promise("limits")]

DAY_MS = 86_400_000
MISSING = "!"
"""Stands for a notice or a ``PositionError`` in what a reader has got."""


@pytest.fixture
def team() -> InlineTeam:
    """Anna and Bert are linked. Cleo has yet to meet them."""
    builder = TeamBuilder.of("anna", "bert")
    team = InlineTeam(builder)
    builder.invite("cleo")
    team.announce("anna", "bert")
    return team


def send(team: InlineTeam, name: str, texts: str) -> None:
    """Send each letter both as a message and as a broadcast."""
    for text in texts:
        team[name].say(text)
        request = BroadcastRequest(request_id=object(), messages=(("", text.encode()),))
        team[name].driver.request(request)
        team.run()


def expire_all(team: InlineTeam, name: str) -> None:
    """Let two days pass, after which a node deletes what is older than one."""
    for node in team.nodes.values():
        node.wall_ms += 2 * DAY_MS
    node = team[name]
    trimmer = node.database.trimmer
    config = RetentionConfig(max_age=86_400, trim_interval=10**6)
    trimmer.enforce(config, on_floor=node.driver.feed_from_thread)
    trimmer.on_news_expired = node.driver.feed_from_thread
    trimmer.trim(node.wall_ms, lambda _: None)
    team.run()


def wait_out(team: InlineTeam) -> None:
    team.run(WAIT + 1)


def receive_b_without_a(team: InlineTeam) -> None:
    """Cut Bert off, and give him only the second of two things that Anna sends."""
    team.disconnect("bert")
    team.run(BACKFILL_WAIT)
    send(team, "anna", "a")
    team.inject("bert", *send_and_capture(team, "b"))


def send_and_capture(team: InlineTeam, letter: str) -> list[Batch]:
    """Have Anna send a letter, and return its batches."""
    anna = team["anna"]
    first = anna.author.next_seq
    send(team, "anna", letter)
    return list(
        anna.database.reader.batches(anna.author.feed, first, first + 1, 10_000)
    )


def letters(messages: Sequence[JsonObject]) -> str:
    return "".join(
        MISSING if each.get("is_expiry_notice") else each["text"] for each in messages
    )


class Readers:
    """A bot that follows a node's messages, and a program that reads its broadcasts."""

    def __init__(self, node: TeamNode) -> None:
        self.messages: list[JsonObject] = []
        self._node = node
        self._broadcasts = ""
        self._late_broadcasts = ""
        self._position = 0
        self._known: KnownLosses | None = None
        self._follow(since=0)
        self.read()

    def resume(self, field: str) -> None:
        """Start again from the last position, as after a restart."""
        self._known = None
        self._follow(**{field: self.messages[-1]["n" if field == "since" else field]})

    def read(self) -> str:
        """Return everything that the two have got, which must be the same."""
        self.messages += items(self._client.receive())
        while self._read_page():
            pass
        assert letters(self.messages) == self._broadcasts
        return self._broadcasts

    def late(self) -> str:
        """Return what was marked as late, which must be the same for the two."""
        late_messages = [each for each in self.messages if each.get("late")]
        assert letters(late_messages) == self._late_broadcasts
        return self._late_broadcasts

    def _follow(self, **fields: object) -> None:
        self._client = self._node.api
        self.messages += items(self._client.request(1, "tail", follow=True, **fields))

    def _read_page(self) -> bool:
        try:
            page = read_broadcasts(
                self._node.database.reader, self._position, self._known
            )
        except PositionError as error:
            assert "may be missing" in str(error)
            self._broadcasts += MISSING
            self._position = error.position
            self._known = None
            return True
        self._known = page.known
        for stored in page.broadcasts:
            self._broadcasts += stored.broadcast.payload.decode()
            if stored.is_late:
                self._late_broadcasts += stored.broadcast.payload.decode()
            self._position = stored.position
        return bool(page.broadcasts)


@pytest.mark.parametrize("later", ["", "d"])
def test_live_readers_are_told_once_of_what_expired_during_a_partition(
    team: InlineTeam, later: str
) -> None:
    readers = Readers(team["bert"])
    send(team, "anna", "a")
    team.disconnect("bert")
    send(team, "anna", "bc")
    expire_all(team, "anna")
    send(team, "anna", later)

    team.connect("anna", "bert")
    wait_out(team)
    assert readers.read() == f"a!{later}"

    send(team, "anna", "e")
    team.disconnect("bert")
    team.connect("anna", "bert")
    wait_out(team)
    assert readers.read() == f"a!{later}e"


@pytest.mark.parametrize("field", ["position", "since"])
def test_resumed_readers_are_told_once_however_often_the_node_restarts(
    team: InlineTeam, field: str
) -> None:
    readers = Readers(team["bert"])
    send(team, "anna", "a")
    readers.read()
    team.disconnect("bert")
    send(team, "anna", "bc")
    expire_all(team, "anna")
    team["anna"].restart()

    for _ in range(2):
        team["bert"].restart()
        team.connect("anna", "bert")
        wait_out(team)
        readers.resume(field)
        assert readers.read() == "a!"


def test_readers_are_told_of_a_sender_that_came_and_expired_in_their_absence(
    team: InlineTeam,
) -> None:
    readers = Readers(team["bert"])
    team.disconnect("bert")
    team.start("cleo").wall_ms = team["bert"].wall_ms + 60_000
    team.connect("anna", "cleo")
    send(team, "cleo", "a")
    team.disconnect("cleo")
    expire_all(team, "anna")

    team.connect("anna", "bert")
    wait_out(team)

    assert readers.read() == "!"


def test_readers_are_told_at_each_gap_if_some_entries_in_between_have_arrived(
    team: InlineTeam,
) -> None:
    """Otherwise, a program that reloads its state could apply only the older change."""
    readers = Readers(team["bert"])
    team.disconnect("bert")
    send(team, "anna", "a")
    between = send_and_capture(team, "b")
    send(team, "anna", "c")
    expire_all(team, "anna")
    send(team, "anna", "d")

    team.inject("bert", *between)
    team.connect("anna", "bert")
    wait_out(team)

    assert readers.read() == "!b!d"
    assert not readers.late()


def test_readers_are_told_at_both_parts_of_a_gap_that_was_split_during_the_wait(
    team: InlineTeam,
) -> None:
    """The entry in the middle was still on its way when retention passed it."""
    readers = Readers(team["bert"])
    team.disconnect("bert")
    team.run(BACKFILL_WAIT)
    send(team, "anna", "a")
    between = send_and_capture(team, "b")
    send(team, "anna", "c")
    expire_all(team, "anna")
    team.inject("bert", *send_and_capture(team, "d"))
    team.run(1)

    team.inject("bert", *between)
    team.connect("anna", "bert")
    wait_out(team)

    assert readers.read() == "!b!d"


def test_reply_that_arrives_in_a_gap_and_is_held_does_not_block_the_notice() -> None:
    """The parent and the entry after the reply have expired, and each gets a notice."""
    builder = TeamBuilder.of("anna", "bert", "cleo")
    team = InlineTeam(builder, config=replace(CHAT_CONFIG, reply_wait=60))
    team.announce("anna", "bert", "cleo")
    anna = team["anna"]
    api = team["bert"].api
    api.request(1, "tail", follow=True)
    team.disconnect("bert")
    team.run(BACKFILL_WAIT)
    parent = team["cleo"].say("p")
    team.run()
    team.disconnect("cleo")
    seq = anna.author.next_seq
    anna.api.call("reply", target=parent, text="r")
    team.run()
    reply = list(anna.database.reader.batches(anna.author.feed, seq, seq, 10_000))
    send(team, "anna", "c")
    expire_all(team, "anna")
    team.inject("bert", *send_and_capture(team, "d"))
    team.run(1)

    team.inject("bert", *reply)
    team.connect("anna", "bert")
    team.run(BACKFILL_WAIT + 3 * WAIT)

    assert letters(items(api.receive())) == "!!d"
    assert not chat_of(team["bert"].peer).news.has_unreported_expiry


def test_readers_are_not_told_if_another_neighbor_still_has_the_entries(
    team: InlineTeam,
) -> None:
    team.start("cleo")
    team.connect("anna", "bert", "cleo")
    readers = Readers(team["bert"])
    team.disconnect("bert")
    send(team, "anna", "ab")
    expire_all(team, "anna")
    send(team, "anna", "c")

    team.connect("anna", "bert", "cleo")
    wait_out(team)

    assert readers.read() == "abc"


@pytest.mark.parametrize("expires_on", ["anna", "bert"])
def test_unavailable_entries_are_skipped_quietly_until_they_turn_out_to_be_lost(
    team: InlineTeam, expires_on: str
) -> None:
    """Retention on Bert's own node means that it will never fetch them."""
    readers = Readers(team["bert"])
    receive_b_without_a(team)
    wait_out(team)
    assert readers.read() == "b"

    expire_all(team, expires_on)
    team.connect("anna", "bert")
    wait_out(team)

    assert readers.read() == "b!"


@pytest.mark.parametrize("before_join", ["", "b"])
def test_newcomer_that_reads_from_the_beginning_is_told_of_nothing(
    team: InlineTeam, before_join: str
) -> None:
    send(team, "anna", "a")
    expire_all(team, "anna")
    send(team, "anna", before_join)
    cleo = team.start("cleo")
    cleo.wall_ms = team["anna"].wall_ms + 1000
    tail = cleo.api
    tail.request(1, "tail", since=0, follow=True)
    known = read_broadcasts(cleo.database.reader, 0).known

    team.connect("anna", "cleo")
    team["anna"].wall_ms += 2000
    send(team, "anna", "c")
    wait_out(team)
    wait_out(team)

    assert letters(items(tail.receive())) == "c"
    page = read_broadcasts(cleo.database.reader, 0, known)
    payloads = b"".join(each.broadcast.payload for each in page.broadcasts)
    assert payloads.decode() == f"{before_join}c"


def test_newcomer_that_has_asked_everyone_does_not_wait_for_expired_history(
    team: InlineTeam,
) -> None:
    send(team, "anna", "a")
    expire_all(team, "anna")
    send(team, "anna", "b")
    cleo = team.start("cleo")
    cleo.wall_ms = team["anna"].wall_ms + 1000
    team.connect("anna", "cleo")
    team.run(1)
    assert not read_broadcasts(cleo.database.reader, 0).broadcasts

    cleo.driver.feed(ReportExpired())
    team.run()

    (stored,) = read_broadcasts(cleo.database.reader, 0).broadcasts
    assert stored.broadcast.payload == b"b"


def test_readers_that_start_after_a_notice_do_not_get_it(team: InlineTeam) -> None:
    send(team, "anna", "a")
    team.disconnect("bert")
    send(team, "anna", "b")
    expire_all(team, "anna")
    team.connect("anna", "bert")
    wait_out(team)
    api = team["bert"].api
    latest = api.items_of("tail", last=1)
    assert letters(latest) == "a!"
    api.request(1, "tail", since=latest[-1]["n"], follow=True)

    send(team, "anna", "c")

    assert letters(items(api.receive())) == "c"
    page = read_broadcasts(team["bert"].database.reader, 0)
    assert [each.broadcast.payload for each in page.broadcasts] == [b"a", b"c"]


@pytest.mark.parametrize("field", ["position", "since"])
@pytest.mark.parametrize(("unread", "expected"), [("", "ad"), ("bc", "a!d")])
def test_resumed_readers_are_told_if_their_own_node_has_deleted_unread_entries(
    team: InlineTeam, field: str, unread: str, expected: str
) -> None:
    readers = Readers(team["bert"])
    send(team, "anna", "a")
    readers.read()
    send(team, "anna", unread)
    expire_all(team, "bert")
    send(team, "anna", "d")

    readers.resume(field)

    assert readers.read() == expected


def test_slow_bot_is_told_if_messages_expire_while_they_are_queued_for_it(
    team: InlineTeam,
) -> None:
    api = team["bert"].api
    api.request(1, "tail", follow=True)
    api.pause_reading()
    size = 20_000
    count = MAX_QUEUED_BYTES // size + 5
    for _ in range(count):
        team["anna"].say("a" * size)
    team.run()
    expire_all(team, "bert")
    send(team, "anna", "b")

    received = letters(items(api.resume_reading()))

    assert received.lstrip("a") == "!b"
    assert len(received) < count * size


def test_readers_are_told_if_their_node_deletes_entries_that_were_waiting_their_turn(
    team: InlineTeam,
) -> None:
    readers = Readers(team["bert"])
    receive_b_without_a(team)

    expire_all(team, "bert")
    team.connect("anna", "bert")
    send(team, "anna", "c")

    assert readers.read() == "!c"


def replace_anna_with_cleo(team: InlineTeam, *, later: str = "") -> Readers:
    """Bert misses what Anna deletes. Cleo then joins her briefly, and Anna goes."""
    readers = Readers(team["bert"])
    send(team, "anna", "a")
    team.disconnect("bert")
    send(team, "anna", "bc")
    expire_all(team, "anna")
    send(team, "anna", later)
    team.start("cleo").wall_ms = team["anna"].wall_ms + 1000
    team.connect("anna", "cleo")
    team.disconnect("anna")
    return readers


@pytest.mark.parametrize("later", ["", "d"])
@pytest.mark.parametrize("restarts", [False, True])
def test_readers_are_told_by_a_member_that_joined_after_the_expiry(
    team: InlineTeam, later: str, restarts: bool
) -> None:
    readers = replace_anna_with_cleo(team, later=later)
    if restarts:
        team["cleo"].restart()

    team.connect("bert", "cleo")
    wait_out(team)

    assert readers.read() == f"a!{later}"


def test_expiry_is_passed_on_through_generations_of_members_that_miss_nothing(
    team: InlineTeam,
) -> None:
    team.builder.invite("dora")
    team.announce("anna", "bert")
    readers = replace_anna_with_cleo(team)
    team.start("dora").wall_ms = team["cleo"].wall_ms + 1000
    newcomers = Readers(team["dora"])
    team.connect("cleo", "dora")
    team.disconnect("cleo")
    wait_out(team)
    assert newcomers.read() == ""
    team["dora"].restart()

    team.connect("bert", "dora")
    wait_out(team)

    assert readers.read() == "a!"


def test_readers_are_told_after_a_restart_that_interrupted_the_wait(
    team: InlineTeam,
) -> None:
    readers = replace_anna_with_cleo(team)
    readers.read()
    team.connect("bert", "cleo")
    team.disconnect("bert")

    team["bert"].restart()
    wait_out(team)

    readers.resume("position")
    assert readers.read() == "a!"


def test_entries_that_arrive_after_the_notice_of_their_expiry_are_late(
    team: InlineTeam,
) -> None:
    """A reader that has reloaded its state must not take them for the latest ones."""
    readers = Readers(team["bert"])
    team.disconnect("bert")
    kept = send_and_capture(team, "a")
    send(team, "anna", "b")
    expire_all(team, "anna")
    team.connect("anna", "bert")
    wait_out(team)
    team.disconnect("bert")

    team.inject("bert", *kept)
    team.connect("anna", "bert")
    send(team, "anna", "c")

    assert readers.read() == "!ac"
    assert readers.late() == "a"


def test_false_report_names_its_source_and_ends_with_the_authors_next_entry(
    team: InlineTeam,
) -> None:
    """Cleo tells only Bert, and dates the expiry a century ahead."""
    readers = Readers(team["bert"])
    send(team, "anna", "a")
    feed = team["anna"].author.feed
    cleo = team.builder.device("cleo")
    noticed: list[object] = []
    bert = team["bert"].driver
    bert.on_event = noticed.append
    lie = FeedRanges.of(feed, (), 10**9, floor_order_key=ceiling_at(0))
    bert.feed(LinkOpened(999, cleo, dialed=False))
    bert.feed(FrameReceived(999, Have((lie,))))
    bert.feed(LinkEnded(999, reason=None))
    wait_out(team)
    (notice,) = [each for each in noticed if isinstance(each, ExpiryNoticed)]
    assert [each.source for each in notice.missed] == [cleo]

    send(team, "anna", "b")
    assert readers.read() == "a!b"
    assert not readers.late()
    team.disconnect("bert")
    team["bert"].restart()
    team.connect("anna", "bert")
    wait_out(team)

    readers.resume("position")
    assert readers.read() == "a!b"
    for node in team.nodes.values():
        assert not node.peer.replication.log.has_expired_elsewhere(feed.entry(1000))


def report(team: InlineTeam, *floors: FeedRanges, by: str, to: str) -> None:
    """Deliver floors over a temporary link."""
    driver = team[to].driver
    driver.feed(LinkOpened(999, team.builder.device(by), dialed=False))
    driver.feed(FrameReceived(999, Lack(floors)))
    driver.feed(LinkEnded(999, reason=None))
    wait_out(team)


def forge(team: InlineTeam, feed: FeedId) -> None:
    """Have Mallory tell Bert of an expiry, with the highest key that he accepts."""
    team.builder.invite("mallory")
    team.announce("anna", "bert")
    key = ceiling_at(team["bert"].wall_ms)
    lie = FeedRanges.of(feed, (), 10**9, floor_order_key=key)
    report(team, lie, by="mallory", to="bert")
    assert team["bert"].peer.replication.log.has_expired_elsewhere(feed.entry(1000))


def invented_feed(team: InlineTeam, epoch: int = 123_456) -> FeedId:
    return FeedId(team.builder.device("anna"), epoch)


@pytest.mark.parametrize("neighbor", ["anna", "cleo"])
@pytest.mark.parametrize("error_days", [-400, 400])
def test_newcomer_is_told_only_of_later_expiries_whatever_its_clock_says(
    team: InlineTeam, neighbor: str, error_days: int
) -> None:
    """Anna has deleted the entries, and Cleo has only heard of that."""
    team.builder.invite("dora")
    team.announce("anna", "bert")
    team.disconnect("bert")
    send(team, "anna", "a")
    expire_all(team, "anna")
    team.start("cleo")
    team.connect("anna", "cleo")
    wait_out(team)
    team.start("dora").wall_ms = team["anna"].wall_ms + error_days * DAY_MS
    readers = Readers(team["dora"])
    team.connect(neighbor, "dora")
    wait_out(team)
    assert readers.read() == ""
    team.disconnect("dora")
    team["dora"].restart()
    readers = Readers(team["dora"])
    team.connect("anna", "cleo", "dora")
    wait_out(team)
    assert readers.read() == ""

    send(team, "bert", "b")
    expire_all(team, "bert")
    team.connect("bert", "dora")
    wait_out(team)

    assert readers.read() == "!"


def test_newcomer_is_not_told_of_floors_that_were_too_old_to_be_listed(
    team: InlineTeam,
) -> None:
    oldest, *listed, newest = [
        FeedRanges.of(invented_feed(team, number), (), 5, floor_order_key=number)
        for number in range(1000, 1300)
    ]
    team.disconnect("bert")
    report(team, oldest, *listed, by="anna", to="bert")
    readers = Readers(team.start("cleo"))
    team.connect("bert", "cleo")
    wait_out(team)

    report(team, oldest, by="anna", to="cleo")
    assert readers.read() == ""
    report(team, newest, by="anna", to="cleo")
    assert readers.read() == "!"


@pytest.mark.parametrize("restarts", [False, True])
def test_false_report_ends_with_its_forgers_removal_wherever_it_was_passed_on(
    team: InlineTeam, restarts: bool
) -> None:
    """Cleo is away meanwhile, and hears of the removal before the others do."""
    readers = Readers(team.start("cleo"))
    team.connect("anna", "cleo")
    wait_out(team)
    team.disconnect("cleo")
    feed = invented_feed(team)
    forge(team, feed)
    if restarts:
        team.disconnect("anna")
        team["anna"].restart()
    assert team["anna"].peer.replication.log.has_expired_elsewhere(feed.entry(1))

    team.remove("mallory")
    team.announce("cleo")
    team.connect("anna", "bert", "cleo")
    wait_out(team)
    team.announce("anna", "bert")

    assert readers.read() == ""
    for node in team.nodes.values():
        assert not node.peer.replication.log.has_expired_elsewhere(feed.entry(1))


def test_true_report_is_learned_again_after_the_removal_of_its_first_source(
    team: InlineTeam,
) -> None:
    readers = replace_anna_with_cleo(team)
    team.connect("bert", "cleo")
    team.connect("anna", "bert")
    wait_out(team)
    team.disconnect("cleo")

    team.builder.remove("cleo", by="anna")
    team.announce("anna", "bert")
    wait_out(team)
    team.disconnect("anna")

    assert readers.read() == "a!"
    assert team["bert"].peer.replication.state.learned_floors.get(
        team["anna"].author.feed
    )


def test_false_report_with_the_highest_key_does_not_block_true_ones(
    team: InlineTeam,
) -> None:
    readers = Readers(team["bert"])
    forge(team, invented_feed(team))
    send(team, "anna", "a")
    assert readers.read() == "!a"
    team.disconnect("bert")
    send(team, "anna", "b")
    expire_all(team, "anna")
    team.start("cleo").wall_ms = team["anna"].wall_ms
    team.connect("anna", "cleo")
    team.disconnect("anna")

    team.connect("bert", "cleo")
    wait_out(team)

    assert readers.read() == "!a!"


def test_withdrawn_report_does_not_hide_a_true_expiry_of_the_same_feed(
    team: InlineTeam,
) -> None:
    readers = Readers(team["bert"])
    send(team, "anna", "a")
    team.disconnect("bert")
    forge(team, team["anna"].author.feed)
    assert readers.read() == "a!"
    team.remove("mallory")
    team.announce("anna", "bert")
    send(team, "anna", "b")
    expire_all(team, "anna")

    team.connect("anna", "bert")
    wait_out(team)

    assert readers.read() == "a!!"
