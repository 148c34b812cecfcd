"""Check a device's record of random incidents against what really happened."""

from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field
from random import Random
from typing import TypeVar

import pytest
from twisted.internet.defer import Deferred

from gossipchat.api import schema
from gossipchat.api.caller import Caller
from gossipchat.api.export.timeline import (
    ExportedTimeline,
    SplitChange,
    TimelineMessage,
)
from gossipchat.api.message_streams import MessageTotals
from gossipchat.base.types import EntryId, RoomName
from gossipchat.chat.model.bodies import Say, Topic
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.node.services.messaging.outage_history import ContactChange
from gossipchat.node.times import iso_time, parse_iso_time
from testbed.deferreds import result_of
from tests.multinode.devices import Device, Devices, advance_wall_clock, read_wall_clock
from tests.multinode.phones import Phone

T = TypeVar("T")

LOBBY = PublicRoom(RoomName("#lobby"))

KINDS = ("say", "say", "reply", "edit", "react", "delete", "pin", "topic")

PROMPT_MS = 1_000
SLOW_MS = 11_000
"""Delay above which the record must say when an entry arrived, with a margin."""

SEEDS = [
    *(pytest.param(seed, marks=pytest.mark.full) for seed in range(3)),
    *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 100)),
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

    def wait(self, seconds: int) -> None:
        """Let time pass. The timers of a sleeping device do not run."""
        for _ in range(seconds):
            advance_wall_clock(1)
            for device in (self.anna, *self.others):
                if device not in self.asleep:
                    device.clock.advance(1)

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
        for other in lost:
            self.set_link(other, is_up=True)

    def restart(self) -> None:
        """Crash Anna's node, and start it again."""
        self.wait(3)
        self.anna.restart()
        self.anna.outages.start()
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
        self.exchange()

    def exchange(self) -> None:
        """Copy entries between Anna and each colleague who can reach her."""
        for other in self.others:
            if other in self.cut_off:
                continue
            for fact in self.facts.values():
                if fact.author is other and fact.had_ms is None:
                    fact.had_ms = read_wall_clock()
            for source, receiver in ((other, self.anna), (self.anna, other)):
                batches = source.batches()
                receiver.receive(
                    each for each in batches if each.feed.author == source.key
                )
                receiver.clock.advance(0)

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
    anna.outages.start()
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


def export(device: Device) -> ExportedTimeline:
    caller = caller_on(device)
    timeline = ExportedTimeline(caller, schema.ExportRequest(rooms=(LOBBY.id,)))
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
    section: list[TimelineMessage] = []
    for entry in entries:
        if isinstance(entry, TimelineMessage):
            section.append(entry)
        elif isinstance(entry, SplitChange):
            if entry is SplitChange.END:
                check_columns(section, facts)
            section = []
    as_json = collect(export(incident.anna).messages())
    assert [each.arrived for each in as_json] == [row.message.arrived for row in rows]
    assert not [word for word in incident.gone_words if word in repr(as_json)]


def check_row(row: TimelineMessage, incident: Incident) -> None:
    fact = incident.facts[row.message.id]
    assert fact.had_ms is not None
    delay_ms = fact.had_ms - fact.written_ms
    assert parse_iso_time(row.message.arrived) >= fact.had_ms, "backdated"
    assert delay_ms < SLOW_MS or clock_near(fact.had_ms, row.arrival), "backdated"
    if delay_ms > SLOW_MS and (fact.was_awaited or fact.has_crossed):
        # A message that was deleted before it arrived is dated, but has no mark.
        arrived_erased = row.message.redacted and "differently" not in row.arrival
        assert row.message.is_delayed or arrived_erased, fact
    # An outage includes the entries from its very last moment.
    if delay_ms < PROMPT_MS and not fact.was_awaited:
        assert not row.message.is_delayed, fact

    # The row may show, or quote, a text that came with another entry.
    shown = row.placeholder or row.message.text
    quoted = "" if row.context.endswith("(edited)") else row.context
    for source in incident.facts.values():
        if source.word in shown + quoted and source is not fact:
            assert source.had_ms is not None
            is_later = source.had_ms > fact.had_ms + 2 * PROMPT_MS
            assert not is_later or clock_near(source.had_ms, row.arrival), "backdated"


def check_columns(section: list[TimelineMessage], facts: dict[str, Fact]) -> None:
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
    incident.wait(60)
    bert.say(LOBBY, "back")
    incident.wait(40 + 30 * was_cut_off)
    anna.member.clock_offsets[bert.key] = -40.0
    anna.set_reachable(bert, is_reachable=True)
    anna.receive(bert.batches())
    incident.wait(5)

    entries = collect(export(anna).entries())
    assert any(isinstance(each, ContactChange) for each in entries) == was_cut_off
    (message,) = collect(export(anna).messages())
    assert message.is_delayed == was_cut_off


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
