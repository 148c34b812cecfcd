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
"""Maximum number of members that are persisted. Members do not expire, because a
partition can last for any length of time."""


def worth_remembering(members: Sequence[PersistMember]) -> list[PersistMember]:
    """
    Return the members to persist, starting with those most useful for rejoining.

    Args:
        members: The members, in the order in which this node first saw them.

    Returns:
        At most ``MAX_MEMBERS`` members. The list alternates between the most recently
        seen and the longest known.
    """
    most_recent = sorted(members, key=lambda member: -member.wall_ms)
    alternating = chain.from_iterable(zip(most_recent, members, strict=True))
    by_name = {member.name: member for member in alternating}
    return list(by_name.values())[:MAX_MEMBERS]
