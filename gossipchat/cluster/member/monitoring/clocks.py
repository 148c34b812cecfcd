"""Warn about members whose clocks disagree with ours."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct, field

from gossipchat.base import warnings
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.base.wording import format_duration, list_names
from gossipchat.cluster.effects import (
    LinkLost,
    WarningCleared,
    WarningRaised,
)
from gossipchat.cluster.member.net.connections import ClockOffsetMeasured
from gossipchat.cluster.membership.member_list import MembersChanged

MAX_CLOCK_ERROR = 10.0
"""Seconds by which two clocks may differ without a warning. Hosts that use NTP are
within one second of each other."""

CLOCK_ADVICE = "correct whichever clock is wrong"


class ClockWarnings(Struct):
    """
    Warn about each neighbor whose wall clock disagrees with ours.

    Most clocks may be wrong, so the warnings state the difference and blame nobody.
    """

    local_name: NodeName
    name_of: Callable[[AuthorKey], NodeName | None]
    on_warning: Callable[[WarningRaised | WarningCleared], None]
    label_of: Callable[[NodeName], str] = str
    offsets: dict[AuthorKey, float] = field(default_factory=dict)
    """The seconds by which each neighbor's clock is ahead of the local clock."""
    _warnings: dict[NodeName, str] = field(default_factory=dict)

    def handle_event(self, event: object) -> None:
        """Update the clock warnings after a change of offsets, links or names."""
        match event:
            case ClockOffsetMeasured(peer, offset):
                self.offsets[peer] = offset
                self._update_warnings()
            case LinkLost(peer) if peer in self.offsets:
                del self.offsets[peer]
                self._update_warnings()
            case MembersChanged() if self.offsets or self._warnings:
                # The link to a seed opens before the member list gives its name.
                self._update_warnings()

    def _update_warnings(self) -> None:
        previous = self._warnings
        self._warnings = self._describe_differences()
        for name in sorted(previous.keys() - self._warnings.keys()):
            self.on_warning(WarningCleared(member=name, kind=warnings.CLOCKS_DISAGREE))
        for name, text in sorted(self._warnings.items() - previous.items()):
            self.on_warning(
                WarningRaised(member=name, message=text, kind=warnings.CLOCKS_DISAGREE)
            )

    def _describe_differences(self) -> dict[NodeName, str]:
        differing = {
            name: offset
            for key, offset in self.offsets.items()
            if abs(offset) > MAX_CLOCK_ERROR and (name := self.name_of(key))
        }
        offsets = self.offsets.values()
        if len(differing) > 1 and max(offsets) - min(offsets) <= MAX_CLOCK_ERROR:
            # The neighbors agree with each other, so one warning covers them all.
            difference = _describe_offset(-max(offsets, key=abs))
            names = list_names(set(map(self.label_of, differing)))
            text = f"this host's clock is {difference} the clocks of {names}"
            return {self.local_name: f"{text}; {CLOCK_ADVICE}"}
        return {
            name: f"its clock is {_describe_offset(offset)} this host's; {CLOCK_ADVICE}"
            for name, offset in differing.items()
        }


def _describe_offset(seconds: float) -> str:
    direction = "ahead of" if seconds > 0 else "behind"
    return f"{format_duration(abs(seconds))} {direction}"
