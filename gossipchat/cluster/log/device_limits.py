"""Determine which log entries stay valid after a device is removed from a team."""

from collections.abc import Mapping, Set

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.log.chains import CutoffTip

Cutoff = frozenset[CutoffTip]
"""The tips that one removal lists for a device."""


class DeviceLimits:
    """
    Records which devices' logs are cut short by a removal, and at which entries.

    A device is *restricted* if it is not on the roster, or was ever removed or
    unlinked. Its entries are then valid only if their hash chain leads to a *cutoff
    tip*, an entry that the removal names. If the device was removed several times,
    that has to hold for each removal.

    Args:
        cutoffs: The cutoffs of each former device.
        devices: The devices that are on the roster.
        local_key: This node's key. A node never restricts itself, so that its user can
            still read what they wrote after a removal.
    """

    def __init__(
        self,
        cutoffs: Mapping[AuthorKey, frozenset[Cutoff]],
        devices: Set[AuthorKey],
        local_key: AuthorKey,
    ) -> None:
        self.cutoffs = dict(cutoffs)
        self.cutoffs.pop(local_key, None)
        self._unrestricted = (set(devices) - self.cutoffs.keys()) | {local_key}

    def tips_of(self, device: AuthorKey) -> set[CutoffTip]:
        """Return the tips in all of a device's cutoffs."""
        return {tip for cutoff in self.cutoffs.get(device, ()) for tip in cutoff}

    def restricts(self, device: AuthorKey) -> bool:
        """
        Return whether a device is unknown or has ever been removed from the team.

        Such a device's log is valid only up to the entries that a removal lists.
        """
        return device not in self._unrestricted

    def changed_since(self, previous: "DeviceLimits") -> list[AuthorKey]:
        """
        Return the devices whose valid entries have changed, in order.

        ``previous`` holds the limits from an earlier version of the roster.
        """
        changed = self._unrestricted ^ previous._unrestricted
        changed.update(
            device for device, _ in self.cutoffs.items() ^ previous.cutoffs.items()
        )
        return sorted(changed)
