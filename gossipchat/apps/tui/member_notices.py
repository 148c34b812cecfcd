"""Say when members of a cluster go, and when they are back."""

from collections.abc import Container, Iterable, Iterator

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.apps.tui.views import ALIVE, DEAD, SUSPECT
from gossipchat.base.warnings import MEMBERS_DEAD, PARTITION
from gossipchat.base.wording import list_names, say_that

QUIET_SECONDS = 1.0
"""How long a notice waits for further changes. The members behind a partition are
declared dead one after another, and a line that has been printed cannot be extended."""

MAX_DELAY_SECONDS = 5.0
"""The longest that a notice waits, because a large cluster may never be quiet."""

NOTICE_POLL_INTERVAL = 0.25
"""Seconds between checks while a notice is waiting."""


class MemberNotices:
    """Collect failures and recoveries, and describe simultaneous ones in one line."""

    def __init__(self) -> None:
        self._statuses: dict[str, str] = {}
        self._changed: dict[str, schema.MemberInfo] = {}
        self._seen_live: set[str] = set()
        self._partitioned: Container[str] = ()
        self._first_change_at = 0.0
        self._due_at = 0.0
        self._lines: list[str] = []

    @property
    def is_waiting(self) -> bool:
        """Whether there are changes that ``take`` has yet to describe."""
        return bool(self._changed)

    def is_about(self, person: schema.PersonInfo) -> bool:
        """Return whether a notice about one of a person's devices is waiting."""
        return any(device.name in self._changed for device in person.devices)

    def without_repeats(
        self, warnings: Iterable[schema.StatusWarning]
    ) -> Iterator[schema.StatusWarning]:
        """Yield the warnings, without the dead members that get a notice instead."""
        for warning in warnings:
            is_about_dead = warning.code in (MEMBERS_DEAD.code, PARTITION.code)
            # A notice cannot say which alerts have stopped.
            if not (is_about_dead and warning.members) or warning.rooms:
                yield warning
            elif unseen := set(warning.members) - self._seen_live:
                yield replace(warning, members=tuple(sorted(unseen)))

    def record(self, member: schema.MemberInfo, now: float) -> None:
        """Record a member's current state."""
        previous = self._statuses.get(member.name)
        self._statuses[member.name] = member.status
        if member.status in (ALIVE, SUSPECT):
            self._seen_live.add(member.name)
        has_failed = previous in (ALIVE, SUSPECT) and member.status == DEAD
        is_back = previous == DEAD and member.status in (ALIVE, SUSPECT)
        if not (has_failed or is_back):
            return
        if member.name in self._changed:
            self._describe_changes()  # This keeps each member's changes in order.
        if not self._changed:
            self._first_change_at = now
        self._changed[member.name] = member
        self._due_at = min(
            now + QUIET_SECONDS, self._first_change_at + MAX_DELAY_SECONDS
        )

    def handle_reconnect(self) -> None:
        """Forget who was live, because a restarted node has not seen them fail."""
        self._seen_live.clear()
        self._statuses = {
            name: status for name, status in self._statuses.items() if status == DEAD
        }

    def take(self, now: float, partitioned: Container[str] = ()) -> list[str]:
        """Return the lines that are due, given the members behind a partition."""
        self._partitioned = partitioned
        if now >= self._due_at:
            self._describe_changes()
        lines = self._lines
        self._lines = []
        return lines

    def _describe_changes(self) -> None:
        changed = self._changed.values()
        dead = {each.name for each in changed if each.status == DEAD}
        back = self._changed.keys() - dead
        self._changed.clear()
        cut_off = {name for name in dead if name in self._partitioned}
        if cut_off:
            self._lines.append(say_that(cut_off, "unreachable"))
        if offline := dead - cut_off:
            self._lines.append(f"{list_names(offline)} went offline")
        if back:
            self._lines.append(say_that(back, "back"))
