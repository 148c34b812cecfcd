"""Describe stored outages as moments in a conversation's history."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey
from gossipchat.base.wording import format_duration, join_with_and, start_sentence
from gossipchat.chat.node.services.messaging.delays import DETECTION_MS
from gossipchat.chat.node.services.people.server_names import (
    server_names,
    without_key_suffix,
)
from gossipchat.chat.storage.reading.delays import (
    END_OF_TIME,
    Absence,
    AbsenceCause,
    DelayPeriod,
)
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.person import OWNER, Person
from gossipchat.cluster.member.monitoring.outages import TOGETHER

TOGETHER_MS = round(1000 * TOGETHER)

MAX_EPISODES = 2
"""Number of losses of a device above which one pair of lines summarizes an outage."""

THIS_DEVICE = "This device"

_CAUSES = {
    AbsenceCause.CRASH: " (crashed)",
    AbsenceCause.SHUTDOWN: " (shut down)",
    AbsenceCause.NEW_RUN: " (restarted)",
    AbsenceCause.RESTART: " (not seen since startup)",
}


class ContactChange(Struct, frozen=True, kw_only=True):
    """A moment at which contact with some devices was lost or restored."""

    time_ms: int
    outage: DelayPeriod
    is_restored: bool
    text: str


def contact_changes(
    outages: Iterable[DelayPeriod], people: People, subject: str = THIS_DEVICE
) -> list[ContactChange]:
    """
    Return the moments of some outages, in order of time.

    Args:
        outages: The outages.
        people: The source of names.
        subject: What the reader calls this node, at the start of a sentence.
    """
    changes: list[ContactChange] = []
    for outage in outages:
        for part in _parts_of(outage):
            changes += _losses_in(part, people, subject)
            changes += _returns_in(part, people, subject)
    return sorted(changes, key=lambda change: change.time_ms)


def describe_length(
    outage: DelayPeriod, absences: Sequence[Absence], until_ms: int
) -> str:
    """
    Say how long some of an outage's absences lasted, as in "at least 3 minutes".

    The result is empty unless one length is true of them all.
    """
    if outage.is_intermittent:
        return ""
    since_ms = _start_of(outage, absences)
    length_ms = until_ms - since_ms
    shortest_ms = min(
        (each.until_ms or until_ms) - _start_of(outage, [each]) for each in absences
    )
    if length_ms - shortest_ms > min(DETECTION_MS, length_ms / 3):
        return ""
    duration = format_duration(length_ms / 1000)
    began_earlier = all(since_ms - each.lost_ms > TOGETHER_MS for each in absences)
    return f"at least {duration}" if began_earlier else duration


def name_absent(absences: Iterable[Absence], people: People) -> list[str]:
    """Name some servers, followed by the people on some devices."""
    absences = list(absences)
    lost = {each.device for each in absences}
    servers = set()
    nicks = set()
    for absence in absences:
        for device in absence.hosted:
            guest = people.get(people.devices.person_on(device, OWNER))
            if nodes_of(guest, people) <= lost:
                nicks.add(guest.nick)
        owner = people.get(people.devices.person_on(absence.device, OWNER))
        nodes = nodes_of(owner, people)
        if absence.is_server:
            name = server_names(people).get(absence.device)
            name = name or without_key_suffix(absence.name, absence.device)
            servers.add(f"the server {name}")
        elif nodes - lost and absence.name:
            # The person may have been on this side too.
            nicks.add(f"{owner.nick} (on {absence.name})")
        else:
            nicks.add(owner.nick if nodes else absence.name or owner.nick)
    return [*sorted(servers), *sorted(nicks)]


def nodes_of(person: Person, people: People) -> set[AuthorKey]:
    """Return a person's computers, and the nodes that host their other devices."""
    return set(map(people.devices.node_of, person.devices))


def _parts_of(outage: DelayPeriod) -> list[DelayPeriod]:
    """Split an outage into summaries of the devices that flapped, and episodes."""
    if len(outage.episodes) <= MAX_EPISODES:
        return outage.episodes
    summaries = [
        each for each in _cohorts_in(outage) if len(each.episodes) > MAX_EPISODES
    ]
    summarized = {each.device for summary in summaries for each in summary.absences}
    others = {each.device for each in outage.absences} - summarized
    return [*summaries, *_only(outage, others).episodes]


def _cohorts_in(outage: DelayPeriod) -> list[DelayPeriod]:
    """Split an outage by the devices that went and returned together every time."""
    by_device: dict[AuthorKey, list[Absence]] = {}
    for absence in outage.absences:
        by_device.setdefault(absence.device, []).append(absence)
    cohorts: list[list[AuthorKey]] = []
    for device, absences in by_device.items():
        for cohort in cohorts:
            if _were_together(by_device[cohort[0]], absences):
                cohort.append(device)
                break
        else:
            cohorts.append([device])
    return [_only(outage, set(cohort)) for cohort in cohorts]


def _were_together(first: Sequence[Absence], second: Sequence[Absence]) -> bool:
    return len(first) == len(second) and all(
        abs(one.lost_ms - other.lost_ms) <= TOGETHER_MS
        and abs(_back_ms(one) - _back_ms(other)) <= TOGETHER_MS
        for one, other in zip(first, second, strict=True)
    )


def _only(outage: DelayPeriod, devices: set[AuthorKey]) -> DelayPeriod:
    absences = tuple(each for each in outage.absences if each.device in devices)
    return replace(outage, absences=absences)


def _losses_in(
    outage: DelayPeriod, people: People, subject: str
) -> Iterator[ContactChange]:
    since_ms = outage.since_ms
    groups = _group_by_time(
        outage, outage.absences, lambda absence: max(absence.lost_ms, since_ms)
    )
    for group in groups:
        if _is_only_a_restart(outage, group):
            continue
        names = join_with_and(name_absent(group, people))
        time_ms = _start_of(outage, group)
        if outage.was_offline:
            text = f"{subject} was offline"
        elif all(time_ms - each.lost_ms > TOGETHER_MS for each in group):
            text = f"{names} stayed unreachable"
        else:
            text = f"{_name_with_cause(group, people)} became unreachable"
        if outage.is_intermittent:
            text += ", on and off"
        yield ContactChange(
            time_ms=time_ms, outage=outage, is_restored=False, text=start_sentence(text)
        )


def _returns_in(
    outage: DelayPeriod, people: People, subject: str
) -> Iterator[ContactChange]:
    latest = {each.device: each for each in outage.absences}
    returned = [each for each in latest.values() if each.back_ms]
    for group in _group_by_time(outage, returned, _back_ms):
        back_ms = _back_ms(group[-1])
        length = describe_length(outage, group, back_ms)
        after = f" after {length}" if length else ""
        names = join_with_and(name_absent(group, people))
        if outage.was_offline:
            text = f"{subject} was back online{after}"
        elif _is_only_a_restart(outage, group):
            text = f"Saw {names} restart"
        else:
            text = f"{names} came back{after}"
        yield ContactChange(
            time_ms=back_ms, outage=outage, is_restored=True, text=start_sentence(text)
        )


def _is_only_a_restart(outage: DelayPeriod, absences: Sequence[Absence]) -> bool:
    """Return whether there was no loss of contact to report, so one line says all."""
    is_restart = all(each.cause is AbsenceCause.NEW_RUN for each in absences)
    return is_restart and not outage.is_intermittent


def _group_by_time(
    outage: DelayPeriod, absences: Iterable[Absence], time_of: Callable[[Absence], int]
) -> list[list[Absence]]:
    """Sort some of an outage's absences, and group those that share a line."""
    is_one_line = outage.is_intermittent or outage.was_offline
    limit_ms = END_OF_TIME if is_one_line else TOGETHER_MS
    groups: list[list[Absence]] = []
    for absence in sorted(absences, key=time_of):
        if not groups or time_of(absence) - time_of(groups[-1][0]) > limit_ms:
            groups.append([])
        groups[-1].append(absence)
    return groups


def _start_of(outage: DelayPeriod, absences: Sequence[Absence]) -> int:
    """Return the time from which some of an outage's absences are shown."""
    start_ms = min(min(each.lost_ms, each.since_ms) for each in absences)
    return max(start_ms, outage.since_ms)


def _name_with_cause(absences: Sequence[Absence], people: People) -> str:
    """Name the absent, so that nobody seems to have crashed because their host did."""
    everyone = name_absent(absences, people)
    cause = _cause_of(absences)
    if not cause:
        return join_with_and(everyone)
    hosts = name_absent((replace(each, hosted=()) for each in absences), people)
    guests = [name for name in everyone if name not in hosts]
    return join_with_and([join_with_and(hosts) + cause, *guests])


def _cause_of(absences: Sequence[Absence]) -> str:
    """Return the cause in parentheses, if all of the absences have the same."""
    cause, *others = {each.cause for each in absences}
    return "" if others else _CAUSES.get(cause, "")


def _back_ms(absence: Absence) -> int:
    return absence.back_ms or 0
