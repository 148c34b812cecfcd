"""Determine which log entries stay valid after a device is removed from a team."""

from gossipchat.identity.person import PersonId
from gossipchat.identity.roster.evaluation import TeamRoster
from gossipchat.identity.roster.statements import RosterGrant, TeamRank
from gossipchat.log.chains import CutoffTip
from gossipchat.types import AuthorKey


class DeviceLimits:
    """
    Records which devices' logs are cut short by a removal, and at which entries.

    A device is *restricted* if it is not on the roster, or was ever removed or
    unlinked. Its entries are then valid only if their hash chain leads to a *cutoff
    tip*, an entry that the removal names.

    Args:
        roster: The team's roster.
        local_key: This node's key. A node never restricts itself, so that its user can
            still read what they wrote after a removal.

    Attributes:
        tips: The cutoff tips of each former device.
    """

    def __init__(self, roster: TeamRoster, local_key: AuthorKey) -> None:
        self.tips: dict[AuthorKey, frozenset[CutoffTip]] = {}
        overruled = _overruled_claims(roster)
        for (person, device), former in roster.former_devices.items():
            if (person, device) in overruled:
                continue
            # Only a stolen key belongs to two people. A thief who links the key must
            # not be able to unhide entries by removing it again with later tips.
            tips = frozenset(former.tips)
            self.tips[device] = tips & self.tips.get(device, tips)
        self.tips.pop(local_key, None)
        self._unrestricted = (roster.devices.keys() - self.tips.keys()) | {local_key}

    def restricts(self, device: AuthorKey) -> bool:
        """
        Return whether a device is unknown or has ever been removed from the team.

        Such a device's log is valid only up to the entries that a removal lists.
        """
        return device not in self._unrestricted

    def changed_since(self, previous: "DeviceLimits") -> list[AuthorKey]:
        """
        Return the devices whose set of valid log entries has changed, sorted by key.

        ``previous`` holds the limits from an earlier version of the roster.
        """
        changed = self._unrestricted ^ previous._unrestricted
        changed.update(
            device for device, _ in self.tips.items() ^ previous.tips.items()
        )
        return sorted(changed)


def _overruled_claims(roster: TeamRoster) -> set[tuple[PersonId, AuthorKey]]:
    """
    Return the removal records to ignore when several people list the same device.

    Each result is a pair of a person and a device. Suppose that a key was one person's
    first device and another person's linked device. Only an admin can admit a first
    device, so that record is trusted, and the record of the linked device is ignored.

    The records of current and former admins are never ignored. Otherwise, an admin
    could admit their stolen linked device as a new person and unhide its entries.
    """
    records = roster.former_devices
    first = {key for (_, key), former in records.items() if former.proof.first == key}
    claims = {
        (person, key)
        for (person, key), former in records.items()
        if key in first and former.proof.first != key
    }
    if not claims:
        return claims
    admins = {
        statement.body.person
        for statement in roster.counting.values()
        if isinstance(statement.body, RosterGrant)
        and statement.body.role in (TeamRank.ADMIN, TeamRank.OWNER)
    }
    return {(person, key) for person, key in claims if person not in admins}
