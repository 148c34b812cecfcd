"""
Do not disturb: the times at which a person must not be notified.

The settings are choices, so linked devices share them. Quiet hours are stored with a
time zone, so that devices in different zones agree on them, and so that they follow
daylight saving time.
"""

import re
from collections.abc import Callable
from datetime import UTC, timedelta, tzinfo
from typing import Annotated

from msgspec import Meta, Struct
from twisted.internet.interfaces import IReactorTime

from gossipchat.base.durations import parse_duration
from gossipchat.base.errors import UsageError, short_repr
from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.system.local_time import find_zone, local_time, local_zone_name
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import PersonId
from gossipchat.chat.model.do_not_disturb_info import DoNotDisturbInfo
from gossipchat.chat.node.services.people.choices import Choice, Choices, Target
from gossipchat.cluster.member.async_utils import (
    CoalescedCall,
    Unsubscribe,
    Watchers,
    deferred,
)

USAGE = "[on|off|TIME|quiet FROM-TO [ZONE]|quiet off]"
"""The arguments that ``DoNotDisturb.run_command`` accepts."""

CHECK_INTERVAL = 15.0
"""Seconds between checks of whether it has turned on or off. A timer for the exact
moment would be wrong after a laptop has slept. Messages do not wait for this check."""

_PERIOD = re.compile(
    r"([01]?[0-9]|2[0-3]):([0-5][0-9])-([01]?[0-9]|2[0-3]):([0-5][0-9])"
)

_Minute = Annotated[int, Meta(ge=0, lt=24 * 60)]
_Time = Annotated[int, Meta(ge=0, lt=2**47)]


class Override(Struct, frozen=True, array_like=True):
    """A decision that takes precedence over the quiet hours."""

    is_on: bool
    until_ms: _Time | None
    """The Unix time at which the decision lapses, or None if it does not."""


class QuietHours(Struct, frozen=True, array_like=True):
    """A daily period, in minutes since midnight. It can span midnight."""

    start: _Minute
    end: _Minute
    zone: str

    def __str__(self) -> str:
        """Format the period as in ``22:00-07:00``."""
        times = (divmod(minutes, 60) for minutes in (self.start, self.end))
        return "-".join(f"{hour:02}:{minute:02}" for hour, minute in times)

    def end_after(self, now_ms: int) -> int | None:
        """Return the end of the quiet period that includes a time, if one does."""
        # Another device can know of a zone that this one does not.
        now = local_time(now_ms, find_zone(self.zone) or UTC)
        minute = now.hour * 60 + now.minute
        day = 24 * 60
        if (minute - self.start) % day >= (self.end - self.start) % day:
            return None
        end = now.replace(hour=self.end // 60, minute=self.end % 60, second=0)
        if self.end < minute:
            end += timedelta(days=1)
        return int(end.timestamp()) * 1000


OVERRIDE = Choice[Override | None]("dnd", Override, default=None)
QUIET_HOURS = Choice[QuietHours | None]("quiet", QuietHours, default=None)


class DoNotDisturb:
    """
    One local person's do not disturb settings.

    Args:
        person: The person, who is also the target of the choices.
        choices: The person's choices.
        reactor: The reactor that times the checks.
        now_ms: Returns the Unix time in milliseconds.
    """

    def __init__(
        self,
        person: PersonId,
        choices: Choices,
        reactor: IReactorTime,
        now_ms: Callable[[], int] = wall_ms,
    ) -> None:
        self._person = person
        self._choices = choices
        self._now_ms = now_ms
        self._timer = CoalescedCall(reactor, self._check)
        self._watchers: Watchers[PersonId] = Watchers(on_empty=self._stop)
        self._unsubscribe: Unsubscribe = lambda: None
        self._reported: DoNotDisturbInfo | None = None

    @property
    def is_on(self) -> bool:
        """Whether notifications are paused now."""
        return self._state().is_on

    def time_zone(self, client_zone: str | None) -> tzinfo | None:
        """Return the client's zone, that of the quiet hours, or None for the node's."""
        hours = self._choices.get(QUIET_HOURS, self._person)
        names = filter(None, (client_zone, hours.zone if hours else None))
        return next(filter(None, map(find_zone, names)), None)

    def describe(self, client_zone: str | None = None) -> DoNotDisturbInfo:
        """Describe the settings and their current effect."""
        state = self._state()
        hours = self._choices.get(QUIET_HOURS, self._person)
        until_ms = state.until_ms if state.is_on else None
        text = f"Do not disturb is {'on' if state.is_on else 'off'}"
        if until_ms is not None:
            zone = self.time_zone(client_zone)
            until = local_time(until_ms, zone)
            text += f" until {until:%Y-%m-%d %H:%M %Z}"
        if hours is not None:
            text += f". Quiet hours are {hours} ({hours.zone})"
        return DoNotDisturbInfo(
            is_on=state.is_on,
            until=None if until_ms is None else iso_time(until_ms),
            quiet_hours=str(hours or ""),
            time_zone=hours.zone if hours else "",
            text=f"{text}.",
        )

    @deferred
    async def change(
        self,
        state: str | None = None,
        quiet_hours: str | None = None,
        time_zone: str | None = None,
        *,
        client_zone: str | None = None,
    ) -> None:
        """
        Change the settings that are given. See ``DoNotDisturbRequest`` for the values.

        Quiet hours without a ``time_zone`` keep theirs, or else get ``client_zone``.

        Raises:
            UsageError: A value is invalid. Nothing has changed.
            StorageError: The change is in effect, but could not be saved yet.
        """
        hours = self._choices.get(QUIET_HOURS, self._person)
        override = self._choices.get(OVERRIDE, self._person)
        if quiet_hours is not None:
            default_zone = hours.zone if hours else client_zone
            hours = _parse_quiet_hours(quiet_hours, time_zone or default_zone)
            if override is not None and not override.is_on:
                override = None  # It was an exception to the previous hours.
        elif time_zone is not None:
            raise UsageError("a time zone applies to quiet hours, so give those too")
        if state is not None:
            override = self._parse_state(state, hours)
        self._choices.set(QUIET_HOURS, self._person, hours)
        self._choices.set(OVERRIDE, self._person, override)
        await self._choices.file.flush()

    @deferred
    async def run_command(self, arguments: str, client_zone: str | None = None) -> str:
        """Apply a typed command (see ``USAGE``), and describe the result."""
        match arguments.split():
            case []:
                pass
            case ["quiet", period]:
                await self.change(quiet_hours=period, client_zone=client_zone)
            case ["quiet", period, zone]:
                await self.change(quiet_hours=period, time_zone=zone)
            case [state] if state != "quiet":
                await self.change(state)
            case _:
                raise UsageError(f"expected {USAGE}")
        return self.describe(client_zone).text

    def watch(self, watcher: Callable[[PersonId], None]) -> Unsubscribe:
        """Call a watcher with the person's ID whenever ``describe`` changes."""
        if not self._watchers:
            self._unsubscribe = self._choices.watchers.add(self._handle_choice)
            self._check()
        return self._watchers.add(watcher)

    def _state(self) -> Override:
        """Return whether it is on now, and until when."""
        now_ms = self._now_ms()
        override = self._choices.get(OVERRIDE, self._person)
        hours = self._choices.get(QUIET_HOURS, self._person)
        if override is not None and override.until_ms is None:
            return override
        if override is None or now_ms >= (override.until_ms or 0):
            end_ms = hours.end_after(now_ms) if hours else None
            return Override(is_on=end_ms is not None, until_ms=end_ms)
        # A pause that runs into the quiet hours lasts until they end.
        end_ms = hours.end_after(override.until_ms or 0) if hours else None
        return Override(is_on=override.is_on, until_ms=end_ms or override.until_ms)

    def _parse_state(self, text: str, hours: QuietHours | None) -> Override | None:
        now_ms = self._now_ms()
        if text == "on":
            return Override(is_on=True, until_ms=None)
        if text == "off":
            end_ms = hours.end_after(now_ms) if hours else None
            return None if end_ms is None else Override(is_on=False, until_ms=end_ms)
        seconds = parse_duration(text)
        if not seconds:
            raise UsageError(
                f"expected on, off or a time such as 30m or 2h, not {short_repr(text)}"
            )
        return Override(is_on=True, until_ms=now_ms + round(1000 * seconds))

    def _handle_choice(self, target: Target) -> None:
        if target == self._person:
            self._check()

    def _check(self) -> None:
        info = self.describe()
        if info.until is not None or info.quiet_hours:
            self._timer.schedule(CHECK_INTERVAL)
        if info != self._reported:
            self._reported = info
            self._watchers.notify(self._person)

    def _stop(self) -> None:
        self._timer.cancel()
        self._unsubscribe()


def _parse_quiet_hours(text: str, zone: str | None) -> QuietHours | None:
    if text == "off":
        return None
    period = _PERIOD.fullmatch(text)
    if period is None:
        raise UsageError(
            f"expected quiet hours such as 22:00-07:00, or off, not {short_repr(text)}"
        )
    start = int(period[1]) * 60 + int(period[2])
    end = int(period[3]) * 60 + int(period[4])
    if start == end:
        raise UsageError("quiet hours cannot start and end at the same time")
    zone = zone or local_zone_name()
    if zone is None:
        raise UsageError(
            "cannot tell this computer's time zone; give one, such as Europe/Berlin"
        )
    if find_zone(zone) is None:
        raise UsageError(
            f"unknown time zone {short_repr(zone)}; use a name such as Europe/Berlin"
        )
    return QuietHours(start=start, end=end, zone=zone)
