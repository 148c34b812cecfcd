"""
Limit the number of people that other nodes can make this node remember.

Identities cost nothing, so a flood of invented people is always possible. The people
who came first are *established* and are never dropped. Once there is no room for more
of those, newcomers share a queue from which the oldest is dropped. A flood therefore
displaces no established person, and cannot lock out those who arrive after it.
"""

from gossipchat.identity.person import PersonId, PersonKind
from gossipchat.identity.statements import PersonRecord
from gossipchat.memory import KIB, MemoryUsage
from gossipchat.types import AuthorKey

PERSON_BYTES = 6 * KIB
"""Memory for a person with the longest names, including the indexes. A typical person
takes a quarter of this."""

MAX_ESTABLISHED = 2048
MAX_ESTABLISHED_PER_DEVICE = 128
MAX_RECENT = 1024
MAX_RECENT_PER_DEVICE = 512

MAX_LOCAL_PEOPLE = 1280
"""Maximum number of people on this node. They do not compete with remote people."""

MAX_PEOPLE = MAX_ESTABLISHED + MAX_RECENT + MAX_LOCAL_PEOPLE


class Capacity:
    """
    Limit the number of remote people, and choose whom to evict at the limit.

    *Established* people are never evicted.
    """

    def __init__(self) -> None:
        self._established_count = 0
        self._established_by_device: dict[AuthorKey, int] = {}
        self._recent: dict[PersonId, AuthorKey] = {}
        """The remote people who can be evicted to make room for others, oldest
        first."""
        self._recent_by_device: dict[AuthorKey, list[PersonId]] = {}
        self._overflows = 0
        self._latest_device: AuthorKey | None = None

    def add(self, record: PersonRecord) -> PersonId | None:
        """
        Count a new person toward the limit on remote people.

        If that exceeds the limit, return the person whom the caller must forget.
        """
        device = record.device
        if self._can_establish(record):
            self._established_count += 1
            count = self._established_by_device.get(device, 0)
            self._established_by_device[device] = count + 1
            return None

        self._recent[record.id] = device
        same_device = self._recent_by_device.setdefault(device, [])
        same_device.append(record.id)
        if len(same_device) > MAX_RECENT_PER_DEVICE:
            dropped = same_device[0]
        elif len(self._recent) > MAX_RECENT:
            dropped = next(iter(self._recent))
        else:
            return None
        self._drop(dropped)
        self._overflows += 1
        self._latest_device = device
        return dropped

    def remove(self, record: PersonRecord) -> None:
        """
        Stop counting a person toward the limit on remote people.

        The person must have been accepted by ``add``, and not evicted since.
        """
        if record.id in self._recent:
            self._drop(record.id)
            return
        self._established_count -= 1
        self._established_by_device[record.device] -= 1

    def usage(self) -> MemoryUsage:
        """Return the memory usage for remote people, for status reports and metrics."""
        return MemoryUsage(
            name="people",
            used=(self._established_count + len(self._recent)) * PERSON_BYTES,
            limit=(MAX_ESTABLISHED + MAX_RECENT) * PERSON_BYTES,
            overflows=self._overflows,
            largest=self._latest_device,
        )

    def _can_establish(self, record: PersonRecord) -> bool:
        # Every IRC connection of a guest is a new person, so guests would fill any
        # table that never drops anyone.
        if record.statement.kind is PersonKind.GUEST:
            return False
        on_device = self._established_by_device.get(record.device, 0)
        is_owner = record.statement.kind is PersonKind.OWNER
        has_share = is_owner or on_device < MAX_ESTABLISHED_PER_DEVICE
        return has_share and self._established_count < MAX_ESTABLISHED

    def _drop(self, person: PersonId) -> None:
        device = self._recent.pop(person)
        self._recent_by_device[device].remove(person)
        if not self._recent_by_device[device]:
            del self._recent_by_device[device]
