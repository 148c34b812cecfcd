"""Choose which members a node remembers across a restart, and tries first afterward."""

from collections.abc import Iterable

from gossipchat.gossip.membership.events import PersistMember

MAX_MEMBERS = 10_000
"""Maximum number of members that are persisted. Members do not expire, because a
partition can last for any length of time."""

MAX_DEPARTED = 64
"""Maximum number of persisted members that have left, and of those that are dead (see
``reaping.trim_saved_dead``). One running member is enough for rejoining, and every
rolling deploy adds more of them."""


def worth_remembering(members: Iterable[PersistMember]) -> list[PersistMember]:
    """Return the members to persist, starting with those most likely to be running."""
    latest_first = sorted(members, key=lambda member: -member.wall_ms)
    staying = [member for member in latest_first if not member.left]
    staying.sort(key=lambda member: member.is_ephemeral)
    departed = [member for member in latest_first if member.left]
    return [*staying, *departed[:MAX_DEPARTED]][:MAX_MEMBERS]
