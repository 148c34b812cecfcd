"""
Record which entries were delayed, and which absences of devices explain that.

A closed laptop and a partitioned one look the same, so the record rests on what
arrives. An entry is marked as delayed for one of two reasons:

- This node *waited* for it: the entry was written while this node was running, and its
  device was unreachable or a later entry overtook it.
- It *crossed* one of ours: it sorts above an entry that this node wrote in the same
  conversation before it arrived, so it would seem to have been known by then.

An absence becomes part of a ``DelayPeriod`` only if this node waited for one of its
entries, or if a server crashed, stayed away or kept failing. Each decision is made once
and stored. Who went together, when and why comes from the member's record of outages.

The time in an entry is only a claim. It counts if this node has compared clocks with
the sender. Otherwise, and for crossings, the order keys tell how old an entry is.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import DeferredLock

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import StorageError
from gossipchat.base.outages import Cause
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import NOTICEABLE_DELAY_MS, AuthorKey, NodeName, PersonId
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.chat.model.message import (
    ChatMessage,
    MessageChange,
)
from gossipchat.chat.node.machines import chat_of, is_server
from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.storage.reading.delays import (
    END_OF_TIME,
    Absence,
    AbsenceCause,
    ContactState,
    Run,
    write_delays,
)
from gossipchat.cluster.log.clock import COUNTER_BITS, MAX_TIME_ERROR_MS
from gossipchat.cluster.member.async_utils import CoalescedCall, Watchers, deferred
from gossipchat.cluster.member.monitoring.flapping import FLAP_COUNT
from gossipchat.cluster.member.monitoring.outages import MemberAbsence
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import Member
from gossipchat.cluster.membership.remembered import MAX_DEPARTED

DETECTION_MS = 30_000
"""Maximum time to notice that a device is unreachable, or that it is back."""

TRANSIT_MS = 1_000
"""Delay that an entry can have without anything being wrong."""

SERVER_ABSENCE_MS = 60_000
"""Time for which a server must be away to make an outage without any entries."""

CATCH_UP_MS = 120_000
"""Maximum time after a device's return in which the entries that it held up arrive."""

HEARTBEAT_INTERVAL = 2.0
"""Seconds between readings of the clock. A gap that could by itself cause a noticeable
delay means that the computer slept."""

MAX_AWAITED_MS = 30 * 86_400_000

SAVE_DELAY = 2.0

NO_OUTAGE = 0
"""The ``outage`` of an entry that was delayed, but not by a recorded absence."""

MAX_DEVICES = 4096
MAX_CONVERSATIONS = 1024
MAX_DISMISSALS = 1024
MAX_CACHED_MARKS = 4096

_CAUSES = {Cause.CRASHED: AbsenceCause.CRASH, Cause.STOPPED: AbsenceCause.SHUTDOWN}


class DelayTracker:
    """
    Turn member changes and arriving entries into delay marks and ``DelayPeriod``s.

    Attributes:
        wall_ms: The node's wall clock.
        is_offline: Returns whether this computer is known to have no network. Silence
            does not tell, because the only relay may have failed instead.
        dismissed: The outages that people no longer want a notice about.
        watchers: Notified when an outage is recorded, or changes.
    """

    def __init__(
        self, member: RunningMember, storage: ChatStorage, people: PeopleService
    ) -> None:
        saved = storage.stored.contacts
        self.wall_ms = wall_ms
        self.is_offline: Callable[[], bool] = lambda: False
        self.dismissed = deque(saved.dismissed, maxlen=MAX_DISMISSALS)
        self.watchers: Watchers[None] = Watchers()
        self._member = member
        self._tracker = member.outages.tracker
        self._storage = storage
        self._people = people
        self._first_start_ms = saved.first_start_ms
        self._started_ms = 0
        self._run = saved.run or Run(start_ms=0, end_ms=0)
        self._previous_run = self._run
        self._first_lead_ms = 0
        """The lead of our order keys at the start of this run."""
        self._has_heartbeat = False
        self._written = BoundedDict[ConversationId, int](MAX_CONVERSATIONS)
        self._written.update(saved.written)
        self._last_written_key = max(saved.written.values(), default=0)
        self._absences = BoundedDict[AuthorKey, Absence](MAX_DEVICES)
        self._absences.update((each.device, each) for each in saved.absences)
        self._trim_at = len(self._absences) + MAX_DEPARTED
        """The number of absences at which a new device displaces old ones."""
        self._latest_outage: int | None = None
        """The stored outage that has changed most recently."""
        self._failures = BoundedDict[AuthorKey, deque[Absence]](MAX_DEVICES)
        """The latest failures of each server, which may be the start of a series."""
        self._silenced_ms = 0
        """When a device last fell silent."""
        self._marked_ms = 0
        """When a delayed entry last arrived."""
        self._saved_ms = 0
        self._offline = range(0)
        """The latest time in which this computer had no network."""
        self._unsaved_absences: dict[tuple[AuthorKey, int], Absence] = {}
        self._unsaved_marks: dict[int, int] = {}
        self._cached_marks = BoundedDict[int, None](MAX_CACHED_MARKS)
        """The latest delayed messages. Streams hold copies from before the mark."""
        self._heartbeat = CoalescedCall(member.reactor, self.start)
        self._save_timer = CoalescedCall(member.reactor, self._save)
        self._save_lock = DeferredLock()
        self._is_stopped = False

    def start(self) -> None:
        """Start the heartbeat, which notices sleep and servers that stay away."""
        now_ms = self._now()
        self._has_heartbeat = True
        self._heartbeat.schedule(HEARTBEAT_INTERVAL)
        if self._offline.stop == END_OF_TIME:
            self._check_network(now_ms)
        # A crash must not erase how long this node has waited for a device. The saves
        # get further and further apart, so that the disk can rest.
        if now_ms - self._saved_ms > (self._saved_ms - self._silenced_ms) / 2:
            self._save_timer.schedule(SAVE_DELAY)
        roster = self._people.table.roster
        for server in () if roster is None else roster.servers:
            self._check_series(server)
            absence = self._absences.get(server)
            if absence is not None and absence.back_ms is None:
                self._check_server(absence, now_ms)

    @deferred
    async def stop(self) -> None:
        """Cancel the timers, and save the state."""
        self._is_stopped = True
        self._heartbeat.cancel()
        await self._save()

    def handle_member(self, member: Member) -> None:
        """Note whether a member's device can be reached."""
        if member.key is None or member.key == self._member.key or self._is_stopped:
            return
        now_ms = self._now()
        absence = self._absence_of(member.key)
        name = member.name.encode(errors="replace").decode()
        if not member.is_live and absence.name not in ("", name):
            return  # The device has restarted under another name.
        absence.name = name
        absence.is_server = is_server(self._member.peer, member)
        if member.is_live and absence.back_ms is None:
            self._handle_return(absence, now_ms)
        elif not member.is_live and absence.back_ms is not None:
            missed = self._tracker.missing.get(member.name)
            if missed is None:
                self._handle_loss(absence, AbsenceCause.SHUTDOWN, now_ms)
            else:
                is_silent = missed.is_silent
                cause = AbsenceCause.SILENCE if is_silent else _CAUSES[missed.cause]
                lost_ms = max(missed.lost_ms, self._run.start_ms)
                self._handle_loss(absence, cause, lost_ms)
        self._check_series(member.key)

    def handle_absence(self, missed: MemberAbsence) -> None:
        """Note a server's restart that was too quick for the member list to show."""
        known = self._absences.get(missed.key) if missed.key else None
        if known is not None and known.is_server and not missed.was_noticed:
            restart = Absence(
                device=known.device,
                cause=AbsenceCause.NEW_RUN,
                lost_ms=missed.lost_ms,
                unconfirmed_ms=missed.lost_ms,
                back_ms=missed.lost_ms,
                name=known.name,
                is_server=True,
            )
            self._note_failure(restart)

    def handle_message(self, message: ChatMessage) -> None:
        """Mark an entry that has just arrived, if it was delayed."""
        if self._is_stopped or message.kind in (MessageKind.JOIN, MessageKind.VOID):
            return
        now_ms = self._now()
        node = self._people.table.devices.node_of(message.id.author)
        if node == self._member.key:
            # What a person could not know when they wrote must survive a crash.
            self._written.put(message.conversation.id, message.order_key)
            self._last_written_key = message.order_key
            self._save_timer.schedule(SAVE_DELAY)
            return
        absence = self._absence_of(node)
        written_ms = self._written_ms(message, absence, now_ms)
        if self._was_held_up(written_ms, absence, now_ms):
            self._handle_held_up(written_ms, absence, now_ms)
            self._mark(message, absence.outage or NO_OUTAGE)
        elif self._has_crossed(message, absence, now_ms) or self._is_out_of_turn(
            message, written_ms, now_ms
        ):
            self._mark(message, NO_OUTAGE)

    def is_delayed(self, message: ChatMessage | MessageChange) -> bool:
        """Return whether readers must be told that a message was delayed."""
        n = message.n
        return message.is_delayed or n in self._cached_marks or n in self._unsaved_marks

    def still_silent(self, before_ms: int) -> list[Absence]:
        """Return the devices that fell silent before a time, and may yet return."""
        earliest_ms = self.wall_ms() - MAX_AWAITED_MS
        roster = self._people.table.roster
        return [
            each
            for each in self._absences.values()
            if each.back_ms is None
            and (roster is None or each.device in roster.devices)
            and (each.outage or each.cause is AbsenceCause.SILENCE)
            and earliest_ms <= each.lost_ms <= before_ms
        ]

    async def dismiss(self, outage: int, person: PersonId) -> None:
        """Record that a person no longer wants a notice about an outage."""
        if (outage, person) not in self.dismissed:
            self.dismissed.append((outage, person))
        await self._save()

    async def flush(self) -> None:
        """Wait until queries see everything that has been recorded so far."""
        if self._unsaved_absences or self._unsaved_marks:
            await self._save()

    # --- This node --------------------------------------------------------------------

    def _now(self) -> int:
        """Read the clock, and notice if this node has just started or woken up."""
        # The driver's ``Stalled`` is no substitute. It follows the input that waited,
        # and it ignores a step of the wall clock, which would pass for a long wait.
        now_ms = self.wall_ms()
        gap_ms = abs(now_ms - self._run.end_ms)
        has_slept = self._has_heartbeat and gap_ms > NOTICEABLE_DELAY_MS
        if has_slept or not self._started_ms:
            self._previous_run = self._run
            self._run = Run(start_ms=now_ms, end_ms=now_ms)
            self._first_lead_ms = self._lead_ms(now_ms)
        self._run.end_ms = now_ms
        if not self._started_ms:
            self._started_ms = now_ms
            self._first_start_ms = min(self._first_start_ms or now_ms, now_ms)
            for previous in list(self._absences.values()):
                if previous.back_ms is not None:
                    self._handle_loss(previous, AbsenceCause.RESTART, now_ms)
        return now_ms

    def _check_network(self, now_ms: int) -> None:
        """Note the start or the end of a time without a network."""
        was_offline = self._offline.stop == END_OF_TIME
        is_offline = self.is_offline()
        if is_offline and not was_offline:
            self._offline = range(now_ms, END_OF_TIME)
        elif was_offline and not is_offline:
            self._offline = range(self._offline.start, now_ms)

    def _run_that_awaited(self, written_ms: int) -> Run | None:
        """Return the run in which this node could have had an entry, if any."""
        if written_ms >= self._run.start_ms:
            return self._run
        # A restart or a walk with a closed lid does not erase a long wait before it.
        # But the last moments before a night's sleep do not make the night an outage.
        previous = self._previous_run
        waited_ms = previous.end_ms - written_ms
        pause_ms = self._run.start_ms - previous.end_ms
        was_long_wait = waited_ms > max(pause_ms, NOTICEABLE_DELAY_MS)
        return previous if was_long_wait and written_ms >= previous.start_ms else None

    # --- Absences ---------------------------------------------------------------------

    def _absence_of(self, device: AuthorKey) -> Absence:
        absence = self._absences.get(device)
        if absence is None:
            self._trim_absences()
            absence = Absence(
                device=device,
                cause=AbsenceCause.NEVER_SEEN,
                lost_ms=self._started_ms,
                unconfirmed_ms=self._started_ms,
            )
            self._absences.put(device, absence)
        return absence

    def _trim_absences(self) -> None:
        """Forget old departures outside a team, because each save writes them all."""
        is_team = self._people.table.roster is not None
        if is_team or len(self._absences) < self._trim_at:
            return
        for absence in long_gone(self._absences.values()):
            del self._absences[absence.device]
        self._trim_at = len(self._absences) + MAX_DEPARTED

    def _handle_loss(
        self, previous: Absence, cause: AbsenceCause, lost_ms: int
    ) -> None:
        unconfirmed_ms = lost_ms - DETECTION_MS
        if (previous.back_ms or 0) > unconfirmed_ms:
            # A flapping link may not have been up for long enough to deliver anything.
            unconfirmed_ms = min(previous.unconfirmed_ms, unconfirmed_ms)
        absence = Absence(
            device=previous.device,
            cause=cause,
            lost_ms=lost_ms,
            unconfirmed_ms=unconfirmed_ms,
            name=previous.name,
            is_server=previous.is_server,
        )
        self._absences.put(absence.device, absence)
        self._save_timer.schedule(SAVE_DELAY)
        if absence.is_server and cause is not AbsenceCause.RESTART:
            self._note_failure(absence)
        if cause is AbsenceCause.CRASH and absence.is_server:
            self._record(absence, lost_ms)
        elif cause is AbsenceCause.SILENCE:
            self._silenced_ms = lost_ms
            self._check_network(lost_ms)

    def _handle_return(self, absence: Absence, now_ms: int) -> None:
        absence.back_ms = now_ms
        self._offline = range(self._offline.start, min(self._offline.stop, now_ms))
        self._save_timer.schedule(SAVE_DELAY)
        if absence.outage:
            self._put(absence)
        elif absence.is_server:
            self._check_server(absence, now_ms)

    def _check_server(self, absence: Absence, now_ms: int) -> None:
        """Record a server's absence if this node has seen it last for long enough."""
        if absence.outage or absence.cause is AbsenceCause.NEVER_SEEN:
            return
        since_ms = max(absence.lost_ms, self._run.start_ms)
        if now_ms - since_ms >= SERVER_ABSENCE_MS:
            self._record(absence, since_ms)

    def _note_failure(self, absence: Absence) -> None:
        series = self._failures.get(absence.device) or deque(maxlen=FLAP_COUNT)
        series.append(absence)
        self._failures.put(absence.device, series)

    def _check_series(self, server: AuthorKey) -> None:
        """Record all of a server's failures, however brief, once it keeps failing."""
        if self._tracker.flapping_since(server, self._member.reactor.seconds()) is None:
            return
        for each in self._failures.get(server, ()):
            if not each.outage:
                self._record(each, each.lost_ms)

    def _outage_of(self, absence: Absence) -> int:
        """Return the ID under which an absence is stored. A series shares one."""
        for missed in self._tracker.absences_of(NodeName(absence.name)):
            began_ms = missed.outage.started_ms
            ended_ms = missed.ended_ms or END_OF_TIME
            if (
                began_ms <= (absence.back_ms or END_OF_TIME)
                and absence.lost_ms <= ended_ms
            ):
                return missed.outage.series
        # The record leaves out a laptop that was shut down, and this node's own start.
        return absence.lost_ms

    def _record(self, absence: Absence, since_ms: int) -> None:
        """Make an absence part of the stored history."""
        absence.outage = self._outage_of(absence)
        # A person who dismissed the notice has not seen what comes now.
        for each in [each for each in self.dismissed if each[0] == absence.outage]:
            self.dismissed.remove(each)
        absence.since_ms = since_ms
        # Someone whose phone was cut off may have been at a computer on this side.
        absence.hosted = tuple(
            hosted
            for hosted, devices in self._people.hosted_devices().items()
            if self._people.table.devices.node_of(hosted) == absence.device
            and not any(self._stayed(device, absence.lost_ms) for device in devices)
        )
        self._put(absence)

    def _stayed(self, device: AuthorKey, since_ms: int) -> bool:
        """Return whether a device has been reachable ever since a time."""
        node = self._people.table.devices.node_of(device)
        absence = self._absences.get(node)
        if absence is None or absence.back_ms is None:
            return node == self._member.key
        return absence.back_ms <= since_ms

    # --- Entries ----------------------------------------------------------------------

    def _written_ms(self, message: ChatMessage, absence: Absence, now_ms: int) -> int:
        """Estimate when an entry was written, by this node's clock."""
        measured_ms = self._measured_ms(message, absence.device)
        # A time in the future means that the clock has been set since.
        if measured_ms is not None and measured_ms <= now_ms + TRANSIT_MS:
            return measured_ms
        if not self._may_be_backlog(message, absence, now_ms):
            return now_ms
        # If our own keys fell behind while we slept, the night's entries seem new.
        was_behind = self._lead_ms(now_ms) - self._first_lead_ms > MAX_TIME_ERROR_MS
        if was_behind and message.wall_ms < self._run.start_ms:
            return message.wall_ms
        return self._key_time_ms(message, now_ms)

    def _measured_ms(self, message: ChatMessage, node: AuthorKey) -> int | None:
        """Convert an entry's time to our clock, if we have compared the two clocks."""
        offset = self._member.clock_offsets.get(node)
        if offset is None:
            return None
        claimed_ms = message.claimed_ms or message.wall_ms
        offset_ms = round(1000 * offset)
        # A small offset may be an error of measurement, as on a congested link.
        return claimed_ms if abs(offset_ms) <= TRANSIT_MS else claimed_ms - offset_ms

    def _key_time_ms(self, message: ChatMessage, now_ms: int) -> int:
        """Return the time on our clock at which our order keys passed an entry's."""
        return min((message.order_key >> COUNTER_BITS) - self._lead_ms(now_ms), now_ms)

    def _lead_ms(self, now_ms: int) -> int:
        """Return how far some device's fast clock has carried our order keys ahead."""
        reached_ms = chat_of(self._member.peer).handovers.order_key >> COUNTER_BITS
        return max(reached_ms - now_ms, 0)

    def _may_be_backlog(
        self, message: ChatMessage, absence: Absence, now_ms: int
    ) -> bool:
        """
        Return whether an entry came out of order, or was fetched on renewed contact.

        An old key alone proves nothing. A device that has slept or restarted goes by
        its own clock until it receives a new entry.
        """
        contact_ms = max(absence.back_ms or now_ms, self._run.start_ms, self._marked_ms)
        is_new_contact = now_ms - contact_ms <= NOTICEABLE_DELAY_MS
        if message.late or (is_new_contact and not message.was_broadcast):
            return True
        return message.order_key < self._last_written_key

    def _was_held_up(self, written_ms: int, absence: Absence, now_ms: int) -> bool:
        """Return whether a device's absence kept this node waiting for an entry."""
        back_ms = absence.back_ms or now_ms
        if not absence.unconfirmed_ms <= written_ms <= back_ms:
            return False
        # An old entry can also be new here because we were given its room's key.
        if now_ms - back_ms > CATCH_UP_MS:
            return False
        if absence.delivered_ms and absence.since_ms <= written_ms:
            # The device may still seem dead while its entries come through others.
            return (
                written_ms <= absence.delivered_ms or now_ms - written_ms > TRANSIT_MS
            )
        if self._run_that_awaited(written_ms) is None:
            return False
        is_silent = absence.cause is AbsenceCause.SILENCE
        is_certain = is_silent and written_ms >= absence.lost_ms
        return now_ms - written_ms > (TRANSIT_MS if is_certain else NOTICEABLE_DELAY_MS)

    def _handle_held_up(self, written_ms: int, absence: Absence, now_ms: int) -> None:
        back_ms = absence.back_ms or now_ms
        if absence.outage:
            since_ms = min(absence.since_ms, written_ms)
            if (absence.since_ms, absence.delivered_ms) != (since_ms, back_ms):
                absence.since_ms = since_ms
                absence.delivered_ms = back_ms
                self._put(absence)
            return
        run = self._run_that_awaited(written_ms) or self._run
        since_ms = min(max(absence.lost_ms, run.start_ms), written_ms)
        waited_ms = now_ms - written_ms
        # A colleague who types just before reconnecting has probably opened the lid.
        was_mostly_idle = written_ms - since_ms > max(waited_ms, DETECTION_MS)
        if was_mostly_idle and not absence.is_server:
            since_ms = written_ms
        is_in_outage = self._outage_of(absence) == self._latest_outage
        if waited_ms > NOTICEABLE_DELAY_MS or is_in_outage:
            absence.delivered_ms = back_ms
            self._record(absence, since_ms)

    def _has_crossed(self, message: ChatMessage, absence: Absence, now_ms: int) -> bool:
        """Return whether a slow entry sorts above one that this node has written."""
        our_key = self._written.get(message.conversation.id, 0)
        if not message.late or message.order_key >= our_key:
            return False
        key_time_ms = self._key_time_ms(message, now_ms)
        if max(key_time_ms, message.wall_ms) < self._first_start_ms:
            return False  # It is history.
        # A clock that ran ahead during an absence makes an old entry seem recent.
        was_absent = key_time_ms < (absence.back_ms or now_ms)
        return was_absent or now_ms - key_time_ms > NOTICEABLE_DELAY_MS

    def _is_out_of_turn(
        self, message: ChatMessage, written_ms: int, now_ms: int
    ) -> bool:
        """Return whether a slow entry was overtaken, or could pass for a new alert."""
        delay_ms = now_ms - written_ms
        if delay_ms <= NOTICEABLE_DELAY_MS:
            return False
        if message.is_alert and delay_ms <= MAX_TIME_ERROR_MS:
            return True  # An older alert counts as delayed without a mark.
        return message.late and self._run_that_awaited(written_ms) is not None

    # --- Saving -----------------------------------------------------------------------

    def _mark(self, message: ChatMessage, outage: int) -> None:
        self._marked_ms = self._run.end_ms
        self._unsaved_marks[message.n] = outage
        self._cached_marks.put(message.n, None)
        self._save_timer.schedule(0)

    def _put(self, absence: Absence) -> None:
        back_ms = absence.back_ms or END_OF_TIME
        absence.was_offline = (
            absence.cause is AbsenceCause.SILENCE
            and self._offline.start - NOTICEABLE_DELAY_MS <= absence.lost_ms
            and absence.lost_ms < self._offline.stop
            and back_ms <= self._offline.stop + NOTICEABLE_DELAY_MS
        )
        self._latest_outage = absence.outage
        self._unsaved_absences[absence.device, absence.lost_ms] = replace(absence)
        # Half of the cluster may be returning, so do not write once for each member.
        self._save_timer.schedule(SAVE_DELAY)
        self.watchers.notify(None)

    @deferred
    async def _save(self) -> None:
        async with self._save_lock:
            self._saved_ms = self._now()
            self._save_timer.cancel()
            absences = dict(self._unsaved_absences)
            marks = dict(self._unsaved_marks)
            state = ContactState(
                first_start_ms=self._first_start_ms,
                run=self._run,
                written=dict(self._written),
                absences=list(self._absences.values()),
                dismissed=list(self.dismissed),
            )
            write = partial(
                write_delays,
                state=msgspec.msgpack.encode(state),
                absences=absences.values(),
                delayed=marks,
            )
            try:
                await self._storage.write(write)
            except StorageError:
                return  # The status reports the disk, and the next save tries again.
            for n in marks:
                del self._unsaved_marks[n]
            for key, absence in absences.items():
                if self._unsaved_absences[key] is absence:
                    del self._unsaved_absences[key]


def long_gone(absences: Iterable[Absence]) -> list[Absence]:
    """Return the open absences that are in no outage, except for the latest ones."""
    gone = [each for each in absences if each.back_ms is None and not each.outage]
    gone.sort(key=lambda each: each.lost_ms, reverse=True)
    return gone[MAX_DEPARTED:]
