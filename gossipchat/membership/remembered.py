"""Choose which members a node remembers across a restart, and tries first afterward."""

from collections.abc import Iterable

from gossipchat.membership.events import PersistMember

MAX_MEMBERS = 10_000
"""Maximum number of members that are persisted. Members do not expire, because a
partition can last for any length of time."""


def worth_remembering(members: Iterable[PersistMember]) -> list[PersistMember]:
    """Return up to ``MAX_MEMBERS`` members, starting with the most recently seen."""
    return sorted(members, key=lambda member: -member.wall_ms)[:MAX_MEMBERS]
