"""
Fake devices of a team, each with the real chat state machine and storage.

Tests copy log batches between the devices explicitly. Nothing else is transmitted, so
partitions need no setup.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import replace

from gossipchat.base.types import MAX_SEQ, EntryId
from gossipchat.chat.model.bodies import HISTORY_KINDS, Say
from gossipchat.chat.model.conversation import Conversation, DirectConversation
from gossipchat.chat.model.conversation_info import ConversationInfo
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.storage.messages.pages import read_history
from gossipchat.cluster.effects import Publish
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import REGISTERS
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.wire.datagrams import SendDatagram
from testbed.deferreds import result_of
from testbed.inline import CompleteLog
from testbed.member_list import listed
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode


class _WallClock:
    """The wall clock of all devices, which no device's monotonic clock outruns."""

    def __init__(self) -> None:
        self.ms = 1_700_000_000_000

    def read(self) -> int:
        self.ms += 1
        return self.ms


_WALL_CLOCK = _WallClock()


def advance_wall_clock(seconds: int) -> None:
    """Advance the wall clock of all devices, without running their timers."""
    _WALL_CLOCK.ms += 1000 * seconds


def read_wall_clock() -> int:
    """Return the time on the wall clock of all devices, in Unix milliseconds."""
    return _WALL_CLOCK.read()


class Device(FakeNode):
    """A device of a team. It starts with the team's current roster."""

    clock_error_ms = 0
    """The time by which this device's wall clock is ahead of the true time."""

    def __init__(self, team: TeamBuilder, name: str) -> None:
        self._builder = team
        self._registers: dict[int, Batch] = {}
        super().__init__(name, nick=None, team=team)

    def _start_chat(self) -> None:
        super()._start_chat()
        self.delays.wall_ms = self._now_ms
        self.member.outages.wall_ms = self._now_ms

    def _now_ms(self) -> int:
        return _WALL_CLOCK.read() + self.clock_error_ms

    def _transmit(self, effect: Publish | SendDatagram) -> None:
        if isinstance(effect, Publish) and effect.batch.feed.epoch in REGISTERS:
            self._registers[effect.batch.feed.epoch] = effect.batch

    def restore(self, backup: Path) -> None:
        """Crash, and start again from a copy of the data directory."""
        self.stop()
        shutil.rmtree(self.member.settings.data)
        shutil.copytree(backup, self.member.settings.data)
        self._log = CompleteLog()
        self.restart()

    def settle(self, seconds: float = 3.0) -> None:
        """Advance this device's clock in steps of 0.1 seconds, so that timers fire."""
        for _ in range(round(seconds * 10)):
            _WALL_CLOCK.ms += 100
            self.clock.advance(0.1)

    # --- Input from other nodes -------------------------------------------------------

    def learn_roster(self) -> None:
        """Update this device to the team's current roster."""
        self.learn(self._builder.roster)

    def batches(self) -> list[Batch]:
        """Return the stored batches in order of arrival."""
        rows = self.database.reader.database.execute(
            "SELECT encoded FROM batches ORDER BY n"
        )
        return [Batch.parse(encoded) for (encoded,) in rows]

    def receive(self, batches: Iterable[Batch], *, is_live: bool = False) -> None:
        """Receive the given batches, skipping any that this node already has."""
        for batch in batches:
            if not self._log.holds(batch.feed.entry(batch.first)):
                self.receive_batch(batch, is_live=is_live)

    def pull(self, *sources: Device) -> None:
        """Copy all batches from other devices, after letting their timers run."""
        for source in sources:
            source.settle()
            self.receive(source.batches())
        self.settle()

    def see(self, other: Device, *, is_reachable: bool = True) -> None:
        """Report ``other`` as alive, and deliver its latest presence to this node."""
        other.settle()
        status = Status.ALIVE if is_reachable else Status.DEAD
        self.list_member(listed(other.name, other.key, status))
        for register in other._registers.values():
            self.receive_batch(register)

    def set_reachable(self, *others: Device, is_reachable: bool) -> None:
        """Report other devices as alive or dead members of the cluster."""
        status = Status.ALIVE if is_reachable else Status.DEAD
        for other in others:
            member = replace(self.make_member(other.name, status), key=other.key)
            self.update_member(replace(member, changed_at=self.clock.seconds()))

    # --- The owner --------------------------------------------------------------------

    def direct(self, other: Device) -> DirectConversation:
        return self.owner.names.direct(other.people.owner)

    def say(self, conversation: Conversation, text: str) -> EntryId:
        return result_of(self.owner.sending.send(conversation, Say(text=text)))

    def texts(self, conversation: Conversation) -> list[str]:
        """Return a conversation's stored message texts, without any access check."""
        page = read_history(
            self.database.reader,
            conversation,
            None,
            None,
            10_000,
            from_oldest=True,
            kinds=HISTORY_KINDS,
        )
        return [message.text for message in page]

    def state(self, conversation: Conversation) -> ConversationInfo:
        states = result_of(self.owner.conversations.refresh())
        return next(state for state in states if state.conversation == conversation)

    def entry(self, id: EntryId) -> Entry:
        (batch,) = self.database.reader.batches(id.feed, id.seq, id.seq, MAX_SEQ)
        return batch.entries()[id.seq - batch.first]

    def handovers_written(self) -> int:
        """
        Count this device's ``handover`` entries, the log entries in which it shares
        keys and preferences with its person's other devices.
        """
        return sum(
            entry.kind == EntryKind.HANDOVER
            for batch in self.batches()
            if batch.feed.author == self.key
            for entry in batch.entries()
        )


class Devices:
    """Anna's laptop and Bert's only device, and any devices that are linked later."""

    def __init__(self) -> None:
        self.team = TeamBuilder.of("anna", "bert")
        self.laptop = Device(self.team, "anna")
        self.bert = Device(self.team, "bert")
        self.all = [self.laptop, self.bert]

    def link(self, name: str, *, unaware: Iterable[Device] = ()) -> Device:
        """Link a device to Anna. The nodes in ``unaware`` do not learn of it yet."""
        self.team.link(name, to="anna")
        self.spread_roster(unaware)
        self.all.append(Device(self.team, name))
        return self.all[-1]

    def unlink(self, device: Device) -> None:
        """Remove one of Anna's devices without telling the removed device."""
        self.team.unlink(device.name, by="anna")
        self.spread_roster(unaware=[device])

    def spread_roster(self, unaware: Iterable[Device] = ()) -> None:
        for device in self.all:
            if device not in unaware:
                device.learn_roster()


def _crash() -> None:
    raise AssertionError("the node has crashed")
