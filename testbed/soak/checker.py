"""Check a history against the rules, and summarize it."""

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from testbed.soak.facts import Facts
from testbed.soak.history import (
    Checkpoint,
    DeviceAdded,
    DeviceKind,
    Event,
    Fault,
    ShownLive,
    Write,
)
from testbed.soak.rules import RECOVERY_RULES, SAFETY_RULES

MAX_EXAMPLES = 5
"""Number of violations of each rule that a report shows."""


class Violation(NamedTuple):
    rule: str
    description: str


def check(events: Sequence[Event], *, only_latest: bool = False) -> list[Violation]:
    """
    Return every violation of the soak test's rules in a recorded history.

    With ``only_latest``, the recovery rules are applied only to the last checkpoint.
    """
    facts = Facts(events)
    checkpoints = facts.all(Checkpoint)[-1:] if only_latest else facts.all(Checkpoint)
    violations = [
        Violation(rule.__name__, description)
        for rule in SAFETY_RULES
        for description in rule(facts)
    ]
    violations += [
        Violation(rule.__name__, f"at {checkpoint.at:.0f} s, {description}")
        for checkpoint in checkpoints
        if not checkpoint.is_premature
        for rule in RECOVERY_RULES
        for description in rule(facts, checkpoint)
    ]
    return list(dict.fromkeys(violations))


def why_not_recovered(events: Sequence[Event], checkpoint: Checkpoint) -> str:
    """
    Explain why the team has not yet recovered from its faults, or return "" if it has.
    """
    facts = Facts([*events, checkpoint])
    return next(
        (text for rule in RECOVERY_RULES for text in rule(facts, checkpoint)), ""
    )


def is_safe(events: Sequence[Event]) -> bool:
    """
    Return whether a history obeys the safety rules, whose violations are permanent.
    """
    facts = Facts(events)
    return not any(any(rule(facts)) for rule in SAFETY_RULES)


def count_events(events: Sequence[Event]) -> Counter[str]:
    """Count a run's events, to show that it did not pass merely by being idle."""
    counts: Counter[str] = Counter()
    people = set()
    for event in events:
        match event:
            case Write():
                kind = "thread reply" if event.thread else event.kind
                counts[f"{kind}, {event.outcome}"] += 1
            case ShownLive() if event.is_late:
                counts["ShownLive, marked as out of order"] += 1
            case Fault():
                counts[f"fault: {event.kind}"] += 1
            case DeviceAdded() if event.kind is not DeviceKind.COMPUTER:
                counts[f"{event.kind} added"] += 1
            case DeviceAdded() if event.replaces:
                counts["node reinstalled"] += 1
            case DeviceAdded():
                is_linked = event.person in people
                counts["device linked" if is_linked else "person added"] += 1
                people.add(event.person)
            case _:
                counts[type(event).__name__] += 1
    for checkpoint in [e for e in events if isinstance(e, Checkpoint)][-1:]:
        versions = filter(None, (each.version for each in checkpoint.snapshots))
        counts.update(f"nodes that ended on {version}" for version in versions)
    return counts


def format_report(events: Sequence[Event], violations: Sequence[Violation]) -> str:
    """Describe what a run has done, and the first violations of each rule."""
    lines = [
        f"{count:8} {name}" for name, count in sorted(count_events(events).items())
    ]
    for rule, count in Counter(violation.rule for violation in violations).items():
        lines.append(f"VIOLATED: {rule} ({count})")
        examples = [text for name, text in violations if name == rule]
        lines += [f"    {text}" for text in examples[:MAX_EXAMPLES]]
    if not violations:
        lines.append(f"All {len(SAFETY_RULES) + len(RECOVERY_RULES)} rules hold.")
    return "\n".join(lines)
