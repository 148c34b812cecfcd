"""Say which members are missing from which member lists, briefly at any size."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bench.harness.stats import group_by

MAX_EXAMPLES = 3
"""Number of members that each enumeration names."""


class _Gap(NamedTuple):
    observer: str
    subject: str
    status: str


def describe_missing(
    names: Sequence[str], views: Mapping[str, Mapping[str, str]]
) -> str:
    """
    Describe why the named members do not all list each other as alive.

    One member that nobody lists and one member that lists nobody are different faults,
    so the description gives the worst cases of both.

    Args:
        names: The members that should list each other.
        views: Each member's status, by observer and then by subject. A member that does
            not respond has no view.
    """
    gaps = [
        _Gap(observer, subject, views[observer].get(subject, "unknown"))
        for observer in names
        for subject in names
        if observer in views
        and observer != subject
        and views[observer].get(subject) != "alive"
    ]
    findings = []
    if silent := [name for name in names if name not in views]:
        findings.append(f"no response from {_abbreviate(silent)}")
    if gaps:
        statuses = Counter(gap.status for gap in gaps).most_common()
        counts = ", ".join(f"{count} {status}" for status, count in statuses)
        findings.append(f"entries that are not alive: {counts}")

    by_subject = group_by(gaps, lambda gap: gap.subject)
    for group in sorted(by_subject.values(), key=len, reverse=True)[:MAX_EXAMPLES]:
        observers = _abbreviate([gap.observer for gap in group])
        findings.append(f"{group[0].subject} is missing at {observers}")
    by_observer = group_by(gaps, lambda gap: gap.observer)
    for group in sorted(by_observer.values(), key=len, reverse=True)[:MAX_EXAMPLES]:
        subjects = _abbreviate([f"{gap.subject} ({gap.status})" for gap in group])
        findings.append(f"{group[0].observer} lacks {subjects}")
    return "; ".join(findings)


def _abbreviate(items: Sequence[str]) -> str:
    shown = ", ".join(items[:MAX_EXAMPLES])
    hidden = len(items) - MAX_EXAMPLES
    return f"{shown} and {hidden} more" if hidden > 0 else shown
