"""
Undo the effects of a removed device's discarded entries on messages and names.

When a device is removed from a team, the removal lists which of the device's log
entries remain valid. The rest are *discarded*, because a thief may have written them.
The ``core.discarded`` module decides which entries those are. This module updates the
stored messages and the names of people to match, for one device at a time:

1. Storage moves the discarded messages to the table of withheld messages, where no
   query sees them. Messages that are no longer discarded are released from there, and
   are then delivered like held replies whose parents have arrived.
2. Storage reads the name statements that the discarded entries overrode, and chat
   applies them again.

Rule changes and other actions of admins are left to ``judging``.

Both parts proceed in small steps. The work is repeated at every start, which is cheap
if there is nothing left to move. It is skipped for a device whose stored entries are
all valid, which is the usual case.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from functools import partial

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.protocol.core.events import (
    ApplyRemoval,
    Effect,
    MessagesDiscarded,
    RemovalApplied,
    StoredName,
)
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.team.identity.statements import PersonRecord
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.cluster.effects import Notify, ValidEntriesChanged
from gossipchat.cluster.log.chains import ValidRanges
from gossipchat.cluster.log.ranges import NO_RANGES, span

REPAIRS_PER_TURN = 16
"""Maximum number of names that are reapplied in one reactor turn after a device's
entries have been discarded or restored."""

RETRY_DELAY = 5.0
"""Seconds before a step is repeated after a disk error."""


class Discarding:
    """
    Update messages and names when a device is removed from the team.

    The device's log entries are *discarded* (treated as if they had never been
    written), except for those that the removal lists as valid. They become visible
    again if the removal is invalidated.

    Args:
        state: The shared state of chat.
        on_change: Called with a device whenever ``state.discarded`` may give different
            answers about its entries. It returns the resulting effects.
        restricted: The devices that had discarded entries when this node last ran.
    """

    def __init__(
        self,
        state: ChatState,
        on_change: Callable[[AuthorKey], list[Effect]],
        restricted: Iterable[AuthorKey],
    ) -> None:
        self._state = state
        self._discarded = state.discarded
        self._on_change = on_change
        self._restricted = dict.fromkeys(restricted)
        """The devices that may have discarded messages in the database."""
        self._queue: dict[AuthorKey, int] = {}
        """The devices whose messages still have to be discarded or restored, each
        with the position at which storage resumes."""
        self._running: ApplyRemoval | None = None
        self._is_outdated = False
        """Whether the device's discarded entries changed after the running step was
        requested."""
        self._needs_names: set[AuthorKey] = set()
        """The devices whose name statements must be read again, because statements that
        were ignored may now be valid."""
        self._repairs: deque[Callable[[], None]] = deque()

    @property
    def is_idle(self) -> bool:
        """Whether all removals have been applied to the stored messages."""
        return not self._queue

    def start(self) -> list[Effect]:
        """
        At startup, unhide the messages of devices whose removal is no longer valid.
        """
        effects: list[Effect] = []
        for device in list(self._restricted):
            if self._discarded.valid_ranges(device) is None:
                effects += self.handle_report(ValidEntriesChanged(device, None))
        return effects

    def follow(self, roster: TeamRoster) -> None:
        """
        Switch to a new team roster, which may remove or restore devices.

        Stored messages are updated later, when replication reports which entries of
        each affected device remain valid (see ``handle_report``).
        """
        changed = self._discarded.follow(roster)
        self._needs_names.update(self._restricted.keys() & changed)

    def handle_report(self, report: ValidEntriesChanged) -> list[Effect]:
        """Handle replication's report of which entries of a device remain valid."""
        device = report.device
        assumed = self._discarded.valid_ranges(device)
        is_all_valid = report.valid is not None and self._covers(device, report.valid)
        if not self._discarded.set_valid_ranges(
            device, report.valid, is_all_valid=is_all_valid
        ):
            return []
        if is_all_valid and self._is_unaffected(device):
            return [] if report.valid == assumed else self._on_change(device)
        if report.valid is not None:
            self._restricted[device] = None
        elif device not in self._restricted:
            return self._on_change(device)
        else:
            self._needs_names.add(device)
        return [*self._on_change(device), *self.recheck(device)]

    def handle_rename(self, device: AuthorKey) -> None:
        """
        Pause the work of discarding a removed device's messages after its log forks.

        A fork changes the IDs of entries, so replication's report of which entries
        remain valid is out of date. The work resumes with the next report.
        """
        if self._discarded.valid_ranges(device) is not None:
            self._discarded.forget_report(device)
            self._needs_names.add(device)

    def recheck(self, device: AuthorKey) -> list[Effect]:
        """
        Queue a pass that discards or restores a device's stored messages as needed.

        This does nothing unless the device has been removed from the team, now or in
        the past.
        """
        if self._discarded.valid_ranges(device) is not None:
            self._restricted[device] = None
        if device not in self._restricted:
            return []
        self._queue[device] = 0
        if self._running is not None and self._running.device == device:
            self._is_outdated = True
        return self._next_step()

    def handle_applied(self, applied: RemovalApplied) -> list[Effect]:
        """
        Handle storage's response to one step of discarding a device's messages.

        Clients are notified of the newly discarded messages, and the next step is
        started.
        """
        request = self._running
        self._running = None
        if request is None:
            return []
        if applied.failed:
            return self._state.call_later(RETRY_DELAY, self._next_step)

        effects: list[Effect] = []
        if applied.discarded:
            effects.append(Notify(MessagesDiscarded(applied.discarded)))
        if self._is_outdated:
            pass  # The device is already queued from the start.
        elif applied.resume_from is not None:
            self._queue[request.device] = applied.resume_from
        else:
            effects += self._finish(request, applied)
        return effects + self._next_step()

    def _covers(self, device: AuthorKey, valid: ValidRanges) -> bool:
        """Return whether every entry that was received from a device is valid."""
        for feed in self._state.log.feeds_by(device):
            received = span(feed.root.first, feed.end.first - 1)
            if received.minus(valid.get(feed.id.epoch, NO_RANGES)):
                return False
        return True

    def _is_unaffected(self, device: AuthorKey) -> bool:
        """Return whether a device with only valid entries has nothing to restore."""
        feeds = self._state.log.feeds_by(device)
        has_forked = any(feed.id != feed.signed for feed in feeds)
        return not (device in self._restricted or has_forked or self._misnamed(device))

    def _next_step(self) -> list[Effect]:
        if self._running is not None or self._state.is_scheduled(self._next_step):
            return []
        device = next(filter(self._discarded.is_reported, self._queue), None)
        if device is None:
            return []
        position = self._queue[device]
        self._is_outdated = False
        self._running = ApplyRemoval(
            device=device,
            valid=self._discarded.valid_ranges(device),
            is_all_valid=self._discarded.is_all_valid(device),
            position=position,
            name_sources=self._name_sources(device),
        )
        return [self._running]

    def _name_sources(self, device: AuthorKey) -> dict[AuthorKey, ValidRanges | None]:
        """
        Return the devices whose name statements storage must read again.

        If a person's name came from an entry of ``device`` that is now invalid, an
        earlier statement from any of their devices may replace it. Each device is
        mapped to its valid entries, or to None if all are valid.
        """
        people = self._state.people
        if not self._misnamed(device) and device not in self._needs_names:
            return {}
        user = people.devices.person_on(device)
        sources = (device, *people.devices.of(user), *people.devices.former_of(user))
        return {source: self._discarded.valid_ranges(source) for source in sources}

    def _misnamed(self, device: AuthorKey) -> list[PersonId]:
        """
        Return the people whose name was set by an invalidated entry from ``device``.

        For example, a thief may have renamed someone after the device was removed.
        """
        records = self._state.people.records.signed_by(device)
        return [record.id for record in records if self._is_invalid(record)]

    def _is_invalid(self, record: PersonRecord) -> bool:
        if record.entry is not None and self._discarded.has_entry(record.entry):
            return True
        return self._state.people.is_disqualified(record.statement, record.device)

    def _finish(self, request: ApplyRemoval, applied: RemovalApplied) -> list[Effect]:
        device = request.device
        del self._queue[device]
        self._needs_names.discard(device)
        if request.valid is None:
            del self._restricted[device]

        people = self._state.people
        names: dict[PersonId, list[StoredName]] = defaultdict(list)
        names.update((person, []) for person in self._misnamed(device))
        for name in applied.names:
            statement = name.statement
            person = people.devices.sender_of(
                name.entry.author, statement.account, statement.person
            )
            if person is not None:
                names[person].append(name)
        self._repairs.extend(
            partial(self._repair_name, *item) for item in names.items()
        )

        effects = self._repair()
        if self._discarded.set_branch_records(device, applied.branch_records):
            effects += self._on_change(device)
        return effects

    def _repair(self) -> list[Effect]:
        for _ in range(min(REPAIRS_PER_TURN, len(self._repairs))):
            self._repairs.popleft()()
        return self._state.call_later(0, self._repair) if self._repairs else []

    def _repair_name(self, person: PersonId, names: Iterable[StoredName]) -> None:
        people = self._state.people
        record = people.records.get(person)
        if record is not None and self._is_invalid(record):
            people.retract(person)
        for name in names:
            if not self._discarded.has_entry(name.entry):
                people.apply(name.statement, name.entry)
