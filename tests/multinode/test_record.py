"""Check a device's record of random incidents against what really happened."""

from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field
from random import Random
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.api import schema
from gossipchat.base.system.iso_times import iso_time, parse_iso_time
from gossipchat.base.types import EntryId
from gossipchat.chat.model.alerts import Alert
from gossipchat.chat.model.bodies import Notice, Say, Topic
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.node.machines import TEAM
from gossipchat.chat.node.services.messaging.outage_history import (
    ContactChange,
    contact_changes,
)
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.reading.delays import END_OF_TIME
from gossipchat.client.moments import count_messages_above
from gossipchat.cluster.membership.events import Status
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.export.timeline import (
    ExportedTimeline,
    SectionEnd,
    SplitChange,
    TimelineEntry,
    TimelineMessage,
)
from gossipchat.server.api.message_streams import MessageTotals
from testbed.deferreds import result_of
from tests.multinode.devices import Device, Devices, advance_wall_clock, read_wall_clock
from tests.multinode.phones import Phone

T = TypeVar("T")

LOBBY = PublicRoom(RoomName("#lobby"))

KINDS = ("say", "say", "reply", "edit", "react", "delete", "pin", "topic")

PROMPT_MS = 1_000
SLOW_MS = 11_000
"""Delay above which the record must say when an entry arrived, with a margin."""

CLOCK_ERRORS = (0, -600, -120, -25, 25, 120, 600)
"""Seconds by which a colleague's clock can be ahead of Anna's."""

SEEDS = [
    *(pytest.param(seed, marks=pytest.mark.full) for seed in range(6)),
    *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(6, 100)),
]


@dataclass
class Fact:
    """What really happened to one entry, as far as Anna's laptop is concerned."""

    author: Device
    kind: str
    word: str
    """A word that occurs only in this entry's text, if it has any."""
    target: EntryId | None
    written_ms: int
    was_awaited: bool
    """Whether Anna ran from the writing on, and knew that the author was cut off."""
    has_crossed: bool = False
    had_ms: int | None = None


@dataclass
class Incident:
    """Anna's laptop, two colleagues who can be cut off from it, and the truth."""

    anna: Device
    others: list[Device]
    facts: dict[str, Fact] = field(default_factory=dict)
    cut_off: list[Device] = field(default_factory=list)
    asleep: list[Device] = field(default_factory=list)
    gone_words: list[str] = field(default_factory=list)
    current_words: dict[EntryId, str] = field(default_factory=dict)
    """The messages that have not been deleted, each with the word in its text."""
    ticked_ms: int = field(default_factory=read_wall_clock)

    def set_clocks(self, rng: Random) -> None:
        """Set the colleagues' clocks wrong. Anna measures only her neighbors'."""
        for other in self.others:
            self.set_clock(other, rng.choice(CLOCK_ERRORS))
            if rng.random() < 0.3:
                self.anna.member.clock_offsets[other.key] = other.clock_error_ms / 1000

    def set_clock(self, other: Device, error: int) -> None:
        other.clock_error_ms = 1000 * error

    @property
    def has_right_clocks(self) -> bool:
        return not any(each.clock_error_ms for each in self.others)

    def can_time(self, author: Device) -> bool:
        """Return whether Anna can tell how old any entry of a device is."""
        is_measured = author.key in self.anna.member.clock_offsets
        return is_measured or self.has_right_clocks

    def wait(self, seconds: int) -> None:
        """Let time pass. The timers of a sleeping device do not run."""
        for _ in range(seconds):
            advance_wall_clock(1)
            elapsed_ms = read_wall_clock() - self.ticked_ms
            self.ticked_ms += elapsed_ms
            for device in (self.anna, *self.others):
                if device not in self.asleep:
                    device.clock.advance(elapsed_ms / 1000)

    def set_link(self, other: Device, *, is_up: bool) -> None:
        """Cut a colleague off, or reconnect them."""
        self.cut_off = [each for each in self.cut_off if each is not other]
        self.cut_off += [] if is_up else [other]
        self.anna.set_reachable(other, is_reachable=is_up)
        self.exchange()

    def close_lid(self, device: Device, seconds: int, rng: Random) -> None:
        """Put a device to sleep, while those that are awake keep writing."""
        lost = self.others if device is self.anna else [device]
        lost = [each for each in lost if each not in self.cut_off]
        for other in lost:
            self.set_link(other, is_up=False)
        self.asleep.append(device)
        if device is self.anna:
            self.stop_awaiting()
        self.wait(seconds // 2)
        self.write(
            rng.choice([each for each in self.others if each is not device]), rng
        )
        self.wait(seconds // 2)
        self.asleep.remove(device)
        if device is self.anna and not lost:
            self.wait(3)  # Without a link, only her heartbeat tells her that she slept.
        for other in lost:
            self.set_link(other, is_up=True)

    def restart(self) -> None:
        """Crash Anna's node, and start it again."""
        self.wait(3)
        self.anna.restart()
        self.anna.delays.start()
        self.stop_awaiting()
        linked = [each for each in self.others if each not in self.cut_off]
        self.anna.set_reachable(*linked, is_reachable=True)

    def stop_awaiting(self) -> None:
        for fact in self.facts.values():
            fact.was_awaited &= fact.had_ms is not None

    def write(self, author: Device, rng: Random, kind: str | None = None) -> None:
        """Write an entry of any kind, and deliver it if that is possible."""
        kind = kind or rng.choice(KINDS)
        targets = [
            id
            for id in self.current_words
            if result_of(author.owner.history.message(id))
            and (kind not in ("edit", "delete") or id.author == author.key)
        ]
        kind = kind if targets or kind == "topic" else "say"
        word = f"word{len(self.facts):03}"
        written_ms = read_wall_clock()
        target = rng.choice(targets) if targets else None
        id = self._send(author, kind, word, target)
        if author is self.anna:
            for fact in self.facts.values():
                fact.has_crossed |= fact.had_ms is None
        self.facts[str(id)] = Fact(
            author=author,
            kind=kind,
            word=word,
            target=target,
            written_ms=written_ms,
            was_awaited=author in self.cut_off and self.anna not in self.asleep,
            had_ms=written_ms if author is self.anna else None,
        )
        self.exchange(writer=author)

    def exchange(self, writer: Device | None = None) -> None:
        """Copy entries among Anna and those who can reach her. A writer pushes them."""
        linked = [each for each in self.others if each not in self.cut_off]
        for other in linked:
            for fact in self.facts.values():
                if fact.author is other and fact.had_ms is None:
                    fact.had_ms = read_wall_clock()
            self.anna.receive(other.batches(), is_live=other is writer)
            self.anna.clock.advance(0)
        for other in linked:
            other.receive(self.anna.batches())
            other.clock.advance(0)

    def end(self) -> None:
        for other in self.others:
            self.set_link(other, is_up=True)
        self.wait(3)

    def _send(
        self, author: Device, kind: str, word: str, target: EntryId | None
    ) -> EntryId:
        sending = author.owner.sending
        if kind == "topic":
            return result_of(sending.send(LOBBY, Topic(text=word)))
        if kind == "say" or target is None:
            id = author.say(LOBBY, word)
        elif kind == "reply":
            id = result_of(sending.reply(target, Say(text=word)))
        elif kind == "edit":
            self.gone_words.append(self.current_words[target])
            self.current_words[target] = word
            return result_of(sending.edit(target, word))
        elif kind == "delete":
            self.gone_words.append(self.current_words.pop(target))
            return result_of(sending.delete(target))
        else:
            is_pin = kind == "pin"
            return result_of(
                sending.pin(target) if is_pin else sending.react(target, "👎")
            )
        self.current_words[id] = word
        return id


@pytest.fixture
def incident() -> Iterator[Incident]:
    devices = Devices()
    devices.team.invite("cara")
    devices.spread_roster()
    devices.all.append(Device(devices.team, "cara"))
    anna, *others = devices.all
    anna.delays.start()
    anna.set_reachable(*others, is_reachable=True)
    yield Incident(anna=anna, others=others)
    for device in devices.all:
        device.stop()


def caller_on(
    device: Device,
    session: str | None = None,
    wall_ms: Callable[[], int] = read_wall_clock,
) -> Caller:
    return Caller(
        node=device,
        wall_ms=wall_ms,
        totals=MessageTotals("test"),
        signed_in=None,
        session=session,
        registry={},
    )


def export(
    device: Device, since_ms: int | None = None, until_ms: int | None = None
) -> ExportedTimeline:
    request = schema.ExportRequest(
        rooms=(LOBBY.id,),
        since=None if since_ms is None else iso_time(since_ms),
        until=None if until_ms is None else iso_time(until_ms),
    )
    timeline = ExportedTimeline(caller_on(device), request)
    result_of(Deferred.fromCoroutine(timeline.load()))
    return timeline


def collect(items: AsyncIterator[T]) -> list[T]:
    async def read() -> list[T]:
        return [item async for item in items]

    return result_of(Deferred.fromCoroutine(read()))


def clock_near(time_ms: int, text: str) -> bool:
    """Return whether a text names a time, give or take a second."""
    return any(iso_time(time_ms + error)[11:19] in text for error in (0, 1000))


def check_record(incident: Incident) -> None:
    """Compare Anna's export with the truth."""
    facts = incident.facts
    entries = collect(export(incident.anna).entries())
    rows = [each for each in entries if isinstance(each, TimelineMessage)]
    # An edit is erased with its message, and leaves nothing if it arrives erased.
    for id in facts.keys() - {row.message.id for row in rows}:
        assert facts[id].kind == "edit"
        assert facts[id].target not in incident.current_words
    for row in rows:
        check_row(row, incident)
    check_order(entries, incident)
    section: list[TimelineMessage] = []
    for entry in entries:
        if isinstance(entry, TimelineMessage):
            section.append(entry)
        elif isinstance(entry, SplitChange):
            if entry is SplitChange.END:
                check_columns(section, facts)
                if incident.has_right_clocks:
                    check_timing(section, facts)
            section = []
    as_json = collect(export(incident.anna).messages())
    assert [each.arrived for each in as_json] == [row.message.arrived for row in rows]
    assert not [word for word in incident.gone_words if word in repr(as_json)]


def check_row(row: TimelineMessage, incident: Incident) -> None:
    fact = incident.facts[row.message.id]
    assert fact.had_ms is not None
    delay_ms = fact.had_ms - fact.written_ms
    assert parse_iso_time(row.message.arrived) >= fact.had_ms, "backdated"
    is_dated_right = abs(parse_iso_time(row.message.time) - fact.had_ms) < SLOW_MS
    assert is_dated_right or clock_near(fact.had_ms, row.arrival), "backdated"
    can_time = incident.can_time(fact.author)
    # A wrong clock can sort an entry below those that it crossed. See ``check_order``.
    has_crossed = fact.has_crossed and incident.has_right_clocks
    if delay_ms > SLOW_MS and (has_crossed or (fact.was_awaited and can_time)):
        assert is_marked(row), fact
    # An outage includes the entries from its very last moment.
    if delay_ms < PROMPT_MS and not fact.was_awaited:
        assert not row.message.is_delayed, fact
        assert not row.came_afterward, fact

    # The row may show, or quote, a text that came with another entry.
    shown = row.placeholder or row.message.text
    for source in incident.facts.values():
        if source.word in shown + row.context and source is not fact:
            assert source.had_ms is not None
            is_later = source.had_ms > fact.had_ms + 2 * PROMPT_MS
            assert not is_later or clock_near(source.had_ms, row.arrival), "backdated"


def is_marked(row: TimelineMessage) -> bool:
    # A message that was deleted before it arrived is dated, but has no mark.
    arrived_erased = row.message.redacted and "differently" not in row.arrival
    return row.message.is_delayed or arrived_erased


def check_order(entries: list[TimelineEntry], incident: Incident) -> None:
    """Nothing may seem to have been known before it was, or only after it was."""
    above: list[tuple[TimelineMessage, Fact]] = []
    moment_ms = 0
    for entry in entries:
        if isinstance(entry, ContactChange | SectionEnd):
            moment_ms = entry.time_ms
        if isinstance(entry, SectionEnd) and entry.is_complete:
            arrivals = [fact.had_ms or END_OF_TIME for _, fact in above]
            assert max(arrivals) <= moment_ms + PROMPT_MS, "it had not arrived yet"
        if not isinstance(entry, TimelineMessage):
            continue
        fact = incident.facts[entry.message.id]
        assert fact.had_ms is not None
        assert fact.had_ms >= moment_ms - PROMPT_MS, "it is below a later moment"
        for row, earlier in above if fact.author is incident.anna else ():
            assert earlier.had_ms is not None
            was_slow = earlier.had_ms - earlier.written_ms > SLOW_MS
            if was_slow and earlier.had_ms > fact.had_ms:
                assert is_marked(row), "the crossing is hidden"
                assert clock_near(earlier.had_ms, row.arrival), "backdated"
        above.append((entry, fact))


def check_columns(section: list[TimelineMessage], facts: dict[str, Fact]) -> None:
    """The first column must be in order of arrival, and the second come after it."""
    known_ms = 0
    for row in sorted(section, key=lambda row: row.came_afterward):
        had_ms = facts[row.message.id].had_ms
        assert had_ms is not None
        assert had_ms >= known_ms - PROMPT_MS, "it had arrived by then"
        if not row.came_afterward:
            known_ms = max(known_ms, had_ms)


def check_timing(section: list[TimelineMessage], facts: dict[str, Fact]) -> None:
    """The second column must have been unknown throughout, and the first on time."""
    end_ms = max(facts[row.message.id].written_ms for row in section)
    for row in section:
        fact = facts[row.message.id]
        assert fact.had_ms is not None
        if row.came_afterward:
            assert fact.had_ms >= end_ms - PROMPT_MS, "it had arrived by then"
        else:
            assert fact.had_ms - fact.written_ms < 2 * PROMPT_MS, "backdated"


@pytest.mark.parametrize("seed", SEEDS)
def test_export_of_a_random_incident_is_true(incident: Incident, seed: int) -> None:
    rng = Random(seed)
    if seed % 3:
        incident.set_clocks(rng)
    devices = [incident.anna, *incident.others]
    for _ in range(45):
        choice = rng.random()
        if choice < 0.6:
            incident.write(rng.choice(devices), rng)
        elif choice < 0.87:
            other = rng.choice(incident.others)
            incident.set_link(other, is_up=other in incident.cut_off)
        elif choice < 0.95:
            incident.close_lid(rng.choice(devices), rng.choice((24, 200)), rng)
        else:
            incident.restart()
        incident.wait(rng.choice((0, 3, 3, 15, 40)))
    incident.end()

    check_record(incident)


@pytest.mark.parametrize("seed", SEEDS)
def test_sleep_alone_leaves_no_outage(incident: Incident, seed: int) -> None:
    rng = Random(seed)
    devices = [incident.anna, *incident.others]
    for _ in range(8):
        incident.write(rng.choice(devices), rng)
        incident.wait(rng.choice((0, 3, 40)))
        incident.close_lid(rng.choice(devices), rng.choice((12, 36, 300)), rng)
    incident.end()

    check_record(incident)
    entries = collect(export(incident.anna).entries())
    assert not [each for each in entries if isinstance(each, ContactChange)]
    assert not any(
        each.is_delayed for each in collect(export(incident.anna).messages())
    )


@pytest.mark.parametrize("was_cut_off", [False, True])
def test_colleagues_slow_clock_neither_invents_nor_hides_an_outage(
    incident: Incident, was_cut_off: bool
) -> None:
    """Bert's clock is 40 s behind. He writes before or just after he reconnects."""
    anna = incident.anna
    bert = incident.others[0]
    incident.set_link(bert, is_up=False)
    incident.set_clock(bert, -40)
    incident.wait(100)
    bert.say(LOBBY, "back")
    incident.wait(30 * was_cut_off)
    anna.member.clock_offsets[bert.key] = -40.0
    anna.set_reachable(bert, is_reachable=True)
    anna.receive(bert.batches())
    incident.wait(5)

    entries = collect(export(anna).entries())
    assert any(isinstance(each, ContactChange) for each in entries) == was_cut_off
    (message,) = collect(export(anna).messages())
    assert message.is_delayed == was_cut_off


def outline(entries: list[TimelineEntry]) -> list[str]:
    """Return the moments and texts of a timeline, with ">" for the second column."""
    lines = []
    for entry in entries:
        if isinstance(entry, ContactChange):
            lines.append(entry.text.partition(" after ")[0])
        elif isinstance(entry, TimelineMessage):
            lines.append(">" * entry.came_afterward + entry.message.text)
    return lines


@pytest.mark.parametrize("is_whole", [True, False], ids=["whole", "outage-only"])
@pytest.mark.parametrize("error", [120, 600, -25, -600])
@pytest.mark.full
def test_wrong_clock_neither_hides_a_crossing_nor_moves_an_entry(
    incident: Incident, error: int, is_whole: bool
) -> None:
    """Anna is not Bert's neighbor, so she has never compared clocks with him."""
    anna = incident.anna
    bert, cara = incident.others
    incident.set_clock(bert, error)
    incident.set_clock(cara, -25)

    def say(author: Device, text: str, pause: int) -> None:
        author.say(LOBBY, text)
        incident.exchange()
        incident.wait(pause)

    incident.wait(15)
    say(bert, "backing up", 2)
    say(anna, "purge?", 2)
    since_ms = read_wall_clock()
    incident.set_link(bert, is_up=False)
    incident.wait(2)
    say(bert, "do NOT purge", 10)
    say(cara, "fine by me", 10)
    say(anna, "purging", 5)
    incident.set_link(bert, is_up=True)
    until_ms = read_wall_clock()
    incident.wait(35)
    say(bert, "oh no", 2)
    say(cara, "oops", 2)

    during = [
        "bert became unreachable",
        ">do NOT purge",
        "fine by me",
        "purging",
        "bert came back",
    ]
    if is_whole:
        expected = ["backing up", "purge?", *during, "oh no", "oops"]
        assert outline(collect(export(anna).entries())) == expected
        messages = collect(export(anna).messages())
        moments = [
            schema.OutageMoment(
                time=iso_time(each.time_ms),
                since=iso_time(each.outage.since_ms),
                is_restored=each.is_restored,
                text=each.text,
            )
            for each in collect(export(anna).entries())
            if isinstance(each, ContactChange)
        ]
        assert [count_messages_above(each, messages) for each in moments] == [2, 5]
    else:
        lines = outline(collect(export(anna, since_ms, until_ms).entries()))
        assert [line for line in lines if line in during] == during


def change_behind_a_partition(incident: Incident, kind: str) -> None:
    """Let Bert change his advice while he is cut off, and Anna act on the advice."""
    rng = Random(0)
    bert = incident.others[0]
    incident.write(bert, rng, "say")
    incident.wait(5)
    incident.set_link(bert, is_up=False)
    incident.write(bert, rng, kind)
    incident.wait(20)
    incident.write(incident.anna, rng, "say")
    incident.wait(5)
    incident.end()


def test_warning_that_arrives_at_the_first_step_of_a_repair_is_known_from_then_on(
    incident: Incident,
) -> None:
    rng = Random(0)
    bert, cara = incident.others
    for other in (bert, cara):
        incident.set_link(other, is_up=False)
        incident.write(other, rng, "say")
    incident.wait(20)
    incident.set_link(bert, is_up=True)
    incident.wait(20)
    incident.write(incident.anna, rng, "say")
    incident.wait(20)
    incident.write(cara, rng, "say")
    incident.wait(3)
    incident.end()

    check_record(incident)
    entries = collect(export(incident.anna).entries())
    sides = [
        each.came_afterward for each in entries if isinstance(each, TimelineMessage)
    ]
    assert sides == [True, True, False, True]
    assert entries.count(SplitChange.START) == 2


def test_export_says_that_delayed_entries_arrived_only_if_all_of_them_had(
    incident: Incident,
) -> None:
    """Other members pass on two messages, whose senders both stay unreachable."""
    anna = incident.anna
    bert, cara = incident.others
    anna.set_reachable(bert, cara, is_reachable=False)
    bert.say(LOBBY, "do NOT purge")
    cara.say(LOBBY, "hello?")
    incident.wait(20)
    anna.pull(cara)
    incident.wait(5)
    anna.say(LOBBY, "purging")
    incident.wait(49)
    arrived_ms = read_wall_clock()
    anna.receive(bert.batches())
    incident.wait(3)

    timeline = export(anna)
    (end,) = [each for each in collect(timeline.entries()) if type(each) is SectionEnd]

    assert timeline.describe_end(end).startswith("Some entries above were still")
    assert clock_near(arrived_ms, timeline.describe_end(end))


@pytest.mark.parametrize("kind", ["say", "edit", "react", "delete", "pin", "topic"])
def test_check_catches_an_entry_that_is_backdated_in_the_database(
    incident: Incident, kind: str
) -> None:
    change_behind_a_partition(incident, kind)
    check_record(incident)

    backdate = "UPDATE entries SET arrived = wall, outage = NULL WHERE outage"
    result_of(incident.anna.storage.write(lambda database: database.execute(backdate)))

    with pytest.raises(AssertionError, match="backdated"):
        check_record(incident)


@pytest.mark.parametrize("kind", ["edit", "react", "delete", "pin"])
def test_delayed_change_is_dated_on_its_message_and_listed_in_the_notice(
    incident: Incident, kind: str
) -> None:
    change_behind_a_partition(incident, kind)

    advice, change, _ = collect(export(incident.anna).messages())
    (shown,) = advice.changes
    assert not advice.is_delayed
    assert shown.is_delayed
    assert (shown.time, shown.arrived) == (change.time, change.arrived)
    (notice,) = result_of(incident.anna.owner.partitions.refresh())
    assert notice.changes == {LOBBY: 1}


@pytest.mark.parametrize(
    ("typed_seconds_ago", "waited_seconds"),
    [(45, 45), (5, 0), (-3600, 0), (86_400, 60)],
    ids=["held", "prompt", "future", "before-sign-in"],
)
def test_phones_time_of_writing_is_bounded_and_only_shown(
    incident: Incident, typed_seconds_ago: int, waited_seconds: int
) -> None:
    anna = incident.anna
    bert = incident.others[0]
    result_of(bert.accounts.create_browser_token(bert.owner.id, "phone"))
    (session,) = bert.accounts.sessions()
    phone = caller_on(bert, session.id, lambda: session.created_ms + 60_000)
    incident.write(anna, Random(0), "say")
    incident.wait(3)

    annas_phone = Phone(anna)
    phone.note_written("token", phone.wall_ms() - 1000 * typed_seconds_ago)
    result_of(phone.view.sending.send(LOBBY, Say(text="@anna order"), "token"))
    incident.end()

    prefix = "(Delayed) " if waited_seconds else ""
    ((_, notification),) = annas_phone.after()
    assert notification == f"{prefix}@anna order"

    for device in (anna, bert):
        *_, order = collect(export(device).messages())
        written_ms = parse_iso_time(order.written or order.time)
        assert order.text == "@anna order"
        assert round((parse_iso_time(order.time) - written_ms) / 1000) == waited_seconds
        assert order.is_delayed == bool(waited_seconds)


def test_phone_whose_sign_in_has_ended_cannot_backdate_a_message(
    incident: Incident,
) -> None:
    bert = incident.others[0]
    result_of(bert.accounts.create_browser_token(bert.owner.id, "phone"))
    (session,) = bert.accounts.sessions()
    phone = caller_on(bert, session.id)
    result_of(bert.accounts.revoke(session.id))

    phone.note_written("token", phone.wall_ms() - 45_000)
    result_of(bert.owner.sending.send(LOBBY, Say(text="order"), "token"))
    incident.end()

    *_, order = collect(export(incident.anna).messages())
    assert order.text == "order"
    assert not order.is_delayed


def test_alert_from_a_server_with_a_slow_clock_is_not_delayed(
    incident: Incident,
) -> None:
    bert = incident.others[0]
    incident.set_clock(bert, -25)
    incident.write(incident.anna, Random(0), "say")

    result_of(bert.owner.sending.send(LOBBY, Notice(text="disk full", alert=Alert())))
    incident.end()

    *_, alert = collect(export(incident.anna).messages())
    assert alert.is_alert
    assert not alert.is_delayed


def hold_up_a_message(incident: Incident, author: Device, text: str) -> None:
    incident.set_link(author, is_up=False)
    author.say(LOBBY, text)
    incident.wait(12)
    incident.set_link(author, is_up=True)
    incident.wait(3)


def test_export_dates_each_loss_of_a_flapping_link(incident: Incident) -> None:
    for _ in range(3):
        hold_up_a_message(incident, incident.others[0], "hello?")

    episode = ["bert became unreachable", ">hello?", "bert came back"]
    assert outline(collect(export(incident.anna).entries())) == 3 * episode


def test_export_omits_a_loss_of_contact_that_ended_before_its_period(
    incident: Incident,
) -> None:
    hold_up_a_message(incident, incident.others[0], "before")
    since_ms = read_wall_clock()
    hold_up_a_message(incident, incident.others[0], "during")

    lines = outline(collect(export(incident.anna, since_ms).entries()))

    assert lines == ["bert became unreachable", ">during", "bert came back"]


@pytest.mark.parametrize("second", [0, 1], ids=["same-device", "other-device"])
def test_two_absences_in_a_row_are_not_called_on_and_off(
    incident: Incident, second: int
) -> None:
    anna = incident.anna
    hold_up_a_message(incident, incident.others[0], "first")
    hold_up_a_message(incident, incident.others[second], "second")

    outages = result_of(anna.owner.partitions.outages_in([LOBBY], 0, END_OF_TIME))
    changes = contact_changes(outages, anna.people.table)
    assert [each.is_restored for each in changes] == [False, True, False, True]
    assert "on and off" not in repr([each.text for each in changes])


@pytest.mark.parametrize("is_removed", [False, True])
def test_export_that_starts_in_an_ongoing_outage_shows_it_until_the_device_is_removed(
    is_removed: bool,
) -> None:
    devices = Devices()
    anna = devices.laptop
    devices.team.add_server("hub")
    devices.spread_roster()
    hub = replace(anna.make_member("hub", Status.DEAD), key=devices.team.device("hub"))
    # A fake peer has no team state machine, from which a member learns the servers.
    peer: Any = anna.peer
    peer.machines[TEAM] = SimpleNamespace(roster=anna.roster)
    anna.update_member(replace(hub, status=Status.ALIVE))
    anna.update_member(replace(hub, crash_confirmed=True))
    advance_wall_clock(3600)
    if is_removed:
        devices.team.remove("hub")
        devices.spread_roster()

    timeline = export(anna, since_ms=read_wall_clock())

    lines = [] if is_removed else ["The server hub (crashed) became unreachable"]
    assert outline(collect(timeline.entries())) == lines
    assert ("could not reach" in repr(timeline.warnings)) != is_removed
    for device in devices.all:
        device.stop()
