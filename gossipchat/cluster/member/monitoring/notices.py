"""
Write the lines for a client that can only append, such as ``tail`` or IRC.

A banner is replaced as an outage changes, but lines would pile up. An outage therefore
gets one line when a warning first names its members, and is then followed to its end in
the record, whichever warnings come and go meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct

from gossipchat.base import warnings
from gossipchat.base.outages import Cause, NoticeKind, Outcome, WarningNotice
from gossipchat.base.status import StatusWarning, WarningSeverity
from gossipchat.base.types import NodeName
from gossipchat.base.wording import list_names, say_that
from gossipchat.cluster.member.monitoring.outages import (
    TOGETHER,
    ClusterOutage,
    MemberAbsence,
    OutageTracker,
)
from gossipchat.cluster.member.monitoring.warning_list import WarningList

PAUSE = 1.0
"""Seconds for which a line waits for further changes, because it cannot be extended."""


class _Story(Struct, kw_only=True, eq=False):
    """An outage that the reader has been told of."""

    warning: StatusWarning
    absences: dict[NodeName, MemberAbsence]
    """The members that the reader takes to be missing."""
    departed: list[MemberAbsence]
    """The members that have left or were forgotten."""
    is_on_and_off: bool


class Notices:
    """
    The lines for one reader.

    Args:
        tracker: The record of outages.
        warning_list: The node's warnings.
    """

    def __init__(self, tracker: OutageTracker, warning_list: WarningList) -> None:
        self._tracker = tracker
        self._list = warning_list
        self._told: dict[str, StatusWarning] = {}
        """The announced warnings that are not about absences."""
        self._stories: list[_Story] = []
        self._is_first = True

    def update(
        self, listed: Iterable[StatusWarning], now: float
    ) -> list[WarningNotice]:
        """Return the lines that are due, given the reader's current warnings."""
        about_absences = []
        others = []
        for warning in listed:
            kind = self._list.kind_of(warning)
            is_absence = kind.is_absence and self._absences_in(warning)
            if warning.is_quiet and warning.severity is WarningSeverity.INFO:
                continue  # This is worth a place in a list, but not an interruption.
            if not is_absence:
                others.append(warning)
            elif kind is not warnings.MEMBERS_DEAD:
                about_absences.append(warning)

        notices = [*self._end_others()]
        held = {name for each in about_absences for name in each.members}
        for story in list(self._stories):
            notices += self._follow(story, held, now)
        for warning in about_absences:
            notices += self._announce(warning, now)
        for warning in self._other_deaths(about_absences):
            notices += self._announce(warning, now)
        for warning in others:
            if warning.id not in self._told or _has_spread(
                self._told[warning.id], warning
            ):
                self._told[warning.id] = warning
                notices.append(
                    WarningNotice(
                        kind=NoticeKind.BEGAN, text=warning.line, warning=warning
                    )
                )
        self._is_first = False
        return notices

    def _end_others(self) -> Iterator[WarningNotice]:
        for id, warning in list(self._told.items()):
            if self._list.is_found(id):
                continue  # Another warning may hide it, which does not resolve it.
            del self._told[id]
            # A warning also ends when the members that it is about die.
            if not warning.members or {*warning.members} - self._tracker.missing.keys():
                text = f"Resolved: {warning.summary}."
                yield WarningNotice(
                    kind=NoticeKind.RESOLVED, text=text, warning=warning
                )

    def _absences_in(self, warning: StatusWarning) -> dict[NodeName, MemberAbsence]:
        absences = filter(None, map(self._tracker.latest, warning.members))
        return {each.name: each for each in absences}

    def _other_deaths(self, listed: list[StatusWarning]) -> Iterator[StatusWarning]:
        """Split ``members_dead`` by outage, also while a partition hides it."""
        if self._tracker.is_team:
            return
        named = {
            name for each in listed if not each.is_room_only for name in each.members
        }
        for story in self._stories:
            named.update(() if story.warning.is_room_only else story.absences)
        groups: dict[ClusterOutage, list[NodeName]] = {}
        for name, absence in self._tracker.missing.items():
            if name not in named and absence.cause is not Cause.STOPPED:
                groups.setdefault(absence.outage, []).append(name)
        kind = warnings.MEMBERS_DEAD
        for outage, names in groups.items():
            summary = say_that(names, "offline")
            yield StatusWarning(
                code=kind.code,
                severity=kind.severity,
                since_ms=outage.started_ms,
                members=tuple(sorted(names)),
                id=f"{kind.code}//{outage.id}",
                summary=summary,
                text=f"{summary}.",
                advice=kind.advice,
                # A client without a status bar must learn that nobody is left.
                is_quiet=not self._tracker.is_alone,
            )

    def _announce(self, warning: StatusWarning, now: float) -> Iterator[WarningNotice]:
        """Yield a warning's line, unless the reader has it or it may still change."""
        absences = self._absences_in(warning)
        is_on_and_off = self._list.is_series(warning.id)
        stories = [
            each
            for each in self._stories
            if warning.is_room_only or not each.warning.is_room_only
            if is_on_and_off or not each.is_on_and_off
        ]
        told = {
            name: each for story in stories for name, each in story.absences.items()
        }
        told_rooms = {room for story in stories for room in story.warning.rooms}
        new = [each for name, each in absences.items() if name not in told]
        if not new and told_rooms.issuperset(warning.rooms):
            return
        # "On and off" gives way to who is missing now.
        if is_on_and_off and any(each.is_missing for each in absences.values()):
            return
        announced = {each.outage for each in told.values()}
        outages = {each.outage for each in new}
        if not is_on_and_off and any(
            self._is_growing(each, now, is_announced=each in announced)
            for each in outages
        ):
            return

        yield from self._hand_over(warning, absences)
        self._stories.append(
            _Story(
                warning=warning,
                absences=absences,
                departed=[],
                is_on_and_off=is_on_and_off,
            )
        )
        kind = NoticeKind.SPREAD if outages <= announced else NoticeKind.BEGAN
        yield WarningNotice(
            kind=kind,
            text=warning.line,
            brief=self._say_who_went(warning, new),
            missing=tuple(absences),
            warning=warning,
        )

    def _is_growing(
        self, outage: ClusterOutage, now: float, *, is_announced: bool
    ) -> bool:
        if is_announced:
            return now < outage.grew_at + TOGETHER  # One more line covers the rest.
        is_fresh = now < min(outage.grew_at + PAUSE, outage.started_at + TOGETHER)
        return is_fresh or self._tracker.may_grow(outage, now)

    def _hand_over(
        self, warning: StatusWarning, absences: dict[NodeName, MemberAbsence]
    ) -> Iterator[WarningNotice]:
        """End the stories that a new line continues, with what it does not say."""
        for story in list(self._stories):
            missing = {name for name, each in story.absences.items() if each.is_missing}
            is_seen_by_fewer = warning.is_room_only and not story.warning.is_room_only
            if is_seen_by_fewer or not missing or not missing <= absences.keys():
                continue
            self._stories.remove(story)
            if len(missing) < len(story.absences):
                yield self._report(story)

    def _follow(
        self, story: _Story, held: set[NodeName], now: float
    ) -> Iterator[WarningNotice]:
        """Yield a line if members are no longer missing, and that is likely to last."""
        for name, absence in story.absences.items():
            if not absence.is_missing:
                story.absences[name] = self._tracker.missing.get(name, absence)
        ended = [each for each in story.absences.values() if not each.is_missing]
        # A warning that names a member that is back says that it keeps failing.
        if not ended or any(each.name in held for each in ended):
            return
        if len(ended) < len(story.absences):
            # A member that is back may be about to follow one that has gone again.
            if all(each.outage.has_settled(now) for each in story.absences.values()):
                yield self._report(story)
        elif all(now >= each.outage.changed_at + PAUSE for each in ended):
            self._stories.remove(story)
            yield self._report(story)

    def _report(self, story: _Story) -> WarningNotice:
        """Say what has become of a story's members since its last line."""
        ended = [each for each in story.absences.values() if not each.is_missing]
        for absence in ended:
            del story.absences[absence.name]
        story.departed += [each for each in ended if each.state is not Outcome.BACK]
        if story.absences:
            is_better = any(each.state is Outcome.BACK for each in ended)
            kind = NoticeKind.NARROWED
            label = "Partly resolved" if is_better else "Update"
        else:
            kind = NoticeKind.CLOSED if story.departed else NoticeKind.RESOLVED
            label = kind.capitalize()
        sentences = [f"{label}: {story.warning.summary}"]
        if kind is not NoticeKind.RESOLVED:
            described = [*{*ended, *story.departed}, *story.absences.values()]
            sentences += self._describe(described)
        return WarningNotice(
            kind=kind,
            text=". ".join(sentences) + ".",
            brief=". ".join(self._describe(ended))
            if self._is_brief(story.warning)
            else "",
            missing=tuple(story.absences),
            warning=story.warning,
        )

    def _describe(self, absences: list[MemberAbsence]) -> Iterator[str]:
        for state, (singular, plural) in _PHRASES.items():
            names = [each.name for each in absences if each.state is state]
            if names:
                listed = list_names(map(self._list.label_of, names))
                yield f"{listed} {singular if len(names) == 1 else plural}"

    def _is_brief(self, warning: StatusWarning) -> bool:
        return not (self._tracker.is_team or warning.is_room_only)

    def _say_who_went(self, warning: StatusWarning, new: list[MemberAbsence]) -> str:
        # Only what happens while both the node and the reader watch is an event.
        names = [each.name for each in new if each.was_watched]
        if self._is_first or not names or not self._is_brief(warning):
            return ""
        if warning.is_separation:
            return say_that(names, "unreachable")
        return f"{list_names(names)} went offline"


_PHRASES = {
    Outcome.BACK: ("is back", "are back"),
    Outcome.LEFT: ("has left", "have left"),
    Outcome.FORGOTTEN: ("was forgotten", "were forgotten"),
    Outcome.MISSING: ("is still offline", "are still offline"),
}


def _has_spread(before: StatusWarning, after: StatusWarning) -> bool:
    """Return whether a warning has come to concern further members or rooms."""
    return not {*after.members, *after.rooms} <= {*before.members, *before.rooms}
