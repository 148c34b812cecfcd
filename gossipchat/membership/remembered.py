"""
Choose which members a node remembers across a restart, and tries first afterward.

Two kinds of member are likely to lead back into the cluster. Those seen most recently
are the best guess where hosts come and go. But any member can invent thousands of new
members, and these are always the most recent. An attacker cannot make invented members
older than the real ones, so the members that this node has known longest get an equal
share of the space.
"""

from collections.abc import Sequence
from itertools import chain

from gossipchat.membership.events import PersistMember

MAX_MEMBERS = 10_000
"""Maximum number of members that are persisted."""

MEMBER_RETENTION_MS = 30 * 24 * 3600 * 1000
"""Time for which members are persisted (30 days). It is counted back from the last time
that any member was seen alive, so a node that was offline for longer can still
rejoin."""


def worth_remembering(members: Sequence[PersistMember]) -> list[PersistMember]:
    """
    Return the members to persist, starting with those most useful for rejoining.

    Args:
        members: The members, in the order in which this node first saw them.

    Returns:
        At most ``MAX_MEMBERS`` members that have not expired. The list alternates
        between the most recently seen and the longest known.
    """
    expired_before = max((member.wall_ms for member in members), default=0)
    expired_before -= MEMBER_RETENTION_MS
    longest_known = [member for member in members if member.wall_ms >= expired_before]
    most_recent = sorted(longest_known, key=lambda member: -member.wall_ms)
    alternating = chain.from_iterable(zip(most_recent, longest_known, strict=True))
    by_name = {member.name: member for member in alternating}
    return list(by_name.values())[:MAX_MEMBERS]
