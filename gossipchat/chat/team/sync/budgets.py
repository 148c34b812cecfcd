"""
Limit the total size of the roster statements that a node stores.

The roster's rules limit the statements under each grant, but not the number of grants.
Each rank therefore has a budget of its own, so a flood at one rank displaces nothing at
another. Within a budget, the grants that use the most space lose statements first.

The choice depends only on the statements and not on the order in which they arrived.
Otherwise nodes would disagree about the roster.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from typing import NamedTuple

from gossipchat.base.memory import MIB
from gossipchat.chat.team.roster.evaluation import (
    MAX_LARGE_STATEMENTS,
    SMALL_STATEMENT_BYTES,
    TeamRoster,
    evaluate,
)
from gossipchat.chat.team.roster.statements import (
    MAX_RATIFIED,
    DeviceList,
    RosterGrant,
    RosterStatement,
    StatementId,
    Team,
    TeamRank,
)


class StatementClass(Enum):
    """A category of roster statements that share one memory budget."""

    ROOT = "root"
    OWNER = "owner"
    ADMIN = "admin"
    DEVICE_LIST = "device_list"
    VOID = "void"
    """Statements that have no effect, such as anything that a removed device signs, and
    the device lists of people who have since left or been given a new grant."""


StatementLimits = Mapping[StatementClass, int]

DEFAULT_LIMITS: StatementLimits = {
    StatementClass.ROOT: 8 * MIB,
    StatementClass.OWNER: 32 * MIB,
    StatementClass.ADMIN: 32 * MIB,
    StatementClass.DEVICE_LIST: 16 * MIB,
    StatementClass.VOID: 16 * MIB,
}
"""The memory limit for each class of statement, as estimated by ``size_of``. Ten years
of a team of 200 take at most two thirds of any class, even if one person signs
everything. The statements take at most a quarter as much space on disk."""

NEARLY_FULL = 0.75
"""The share of a limit beyond which the roster counts as nearly full."""

_GRANT_CLASSES = {
    TeamRank.ROOT: StatementClass.ROOT,
    TeamRank.OWNER: StatementClass.OWNER,
    TeamRank.ADMIN: StatementClass.ADMIN,
}


class LimitedRoster(NamedTuple):
    """
    A roster that was computed from only the statements that fit the memory budgets.
    """

    roster: TeamRoster
    dropped: int
    """The number of statements for which there was no space."""


def evaluate_within(
    team: Team, statements: Iterable[RosterStatement], limits: StatementLimits
) -> LimitedRoster:
    """Compute the roster, dropping the statements that exceed the memory budgets."""
    roster = evaluate(team, statements)
    dropped = 0
    # Dropping a statement can change which of the lower ranks' statements count, so
    # the classes are settled from the top down.
    while excess := _first_excess(roster, limits):
        dropped += len(excess)
        remaining = [item for item in roster.retained.values() if item.id not in excess]
        roster = evaluate(team, remaining)
    return LimitedRoster(roster=roster, dropped=dropped)


def fits(
    signed: Sequence[RosterStatement], before: TeamRoster, after: TeamRoster
) -> bool:
    """
    Return whether newly signed roster statements fit in the memory budgets.

    They must fit without evicting any of the signer's earlier statements. Otherwise a
    removal, which is evicted last, could displace an invitation and put the invited
    person out of the team. Statements signed with the recovery key may evict earlier
    ones, because recovery has to work even if the budgets are full.
    """
    if any(statement.id not in after.retained for statement in signed):
        return False
    authority = signed[-1].body.authority
    return authority is None or all(
        statement.id in after.retained
        for statement in before.counting.values()
        if statement.body.authority == authority
    )


def is_nearly_full(roster: TeamRoster, limits: StatementLimits) -> bool:
    """
    Return whether the valid statements are approaching any of the roster's limits.

    Nodes then warn their users, and stop removing the people who ask to leave. A
    malicious admin can invent such people, and must not use up the space that the owner
    needs to remove that admin.
    """
    sizes: Counter[StatementClass] = Counter()
    grants = 0
    large = 0
    for statement in roster.counting.values():
        sizes[_class_of(roster, statement)] += size_of(statement)
        grants += isinstance(statement.body, RosterGrant)
        large += len(statement.encoded) > SMALL_STATEMENT_BYTES
    # The number of grants also bounds what any one signer has used of their own limit.
    return (
        grants > NEARLY_FULL * MAX_RATIFIED
        or large > NEARLY_FULL * MAX_LARGE_STATEMENTS
        or any(size > NEARLY_FULL * limits[key] for key, size in sizes.items())
    )


def size_of(statement: RosterStatement) -> int:
    """Estimate the memory that a statement takes, with its decoded body and indexes."""
    return 1536 + 4 * len(statement.encoded)


def _first_excess(roster: TeamRoster, limits: StatementLimits) -> set[StatementId]:
    """
    Return the roster statements to drop to bring one category within its budget.

    If several categories exceed their memory budgets, the highest-ranked is chosen.
    """
    by_class = defaultdict(list)
    for statement in roster.retained.values():
        by_class[_class_of(roster, statement)].append(statement)
    for statement_class in StatementClass:
        statements = by_class[statement_class]
        if sum(map(size_of, statements)) > limits[statement_class]:
            return _excess(statements, limits[statement_class])
    return set()


def _class_of(roster: TeamRoster, statement: RosterStatement) -> StatementClass:
    if statement.id not in roster.counting:
        return StatementClass.VOID
    if isinstance(statement.body, DeviceList):
        return StatementClass.DEVICE_LIST
    return _GRANT_CLASSES[statement.body.rank]


def _excess(statements: Iterable[RosterStatement], limit: int) -> set[StatementId]:
    """Share a memory budget fairly among signers, and return the statements to drop."""
    used_by: dict[StatementId | None, int] = defaultdict(int)
    positions = []
    for statement in sorted(statements, key=_importance):
        authority = statement.body.authority
        used_by[authority] += size_of(statement)
        positions.append((used_by[authority], statement.id, size_of(statement)))

    excess = set()
    total = 0
    for _, statement_id, size in sorted(positions):
        total += size
        if total > limit:
            excess.add(statement_id)
    return excess


def _importance(statement: RosterStatement) -> tuple[int, bytes]:
    """Return a sort key that puts a signer's most important statements first."""
    body = statement.body
    if body.authority is None:
        # Of the statements signed with the recovery key, the highest-numbered one names
        # the owner.
        return -body.number, statement.id
    is_removal = not body.devices or any(former.is_removed for former in body.former)
    return (0 if is_removal else 1), statement.id
