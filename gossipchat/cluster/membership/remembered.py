"""Choose which members a node remembers across a restart, and tries first afterward."""

from collections.abc import Iterable

from gossipchat.cluster.membership.events import PersistMember

MAX_MEMBERS = 10_000
"""Maximum number of members that are persisted. Members do not expire, because a
partition can last for any length of time."""

MAX_DEPARTED = 64
"""Maximum number of persisted members that have left, and of those that are dead (see
``reaping.trim_saved_dead``). One running member is enough for rejoining, and every
rolling deploy adds more of them. A team's devices are exempt: the roster limits their
number, and most of them leave every evening."""


def worth_remembering(
    members: Iterable[PersistMember], limit: int = MAX_MEMBERS
) -> list[PersistMember]:
    """
    Return the members to persist, starting with those most likely to be running.

    Ephemeral members get only the room that the others leave.
    """
    ranked = sorted(
        members, key=lambda each: (each.is_ephemeral, each.left, -each.wall_ms)
    )
    departed = [each for each in ranked if each.left and not each.is_team_device]
    surplus = {each.name for each in departed[MAX_DEPARTED:]}
    retained = [each for each in ranked if each.name not in surplus]
    return sorted(retained[:limit], key=lambda each: each.left)
