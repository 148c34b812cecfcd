"""
Keep the records of people in a bounded amount of memory, and track the unsaved ones.

The table holds everyone who can be addressed, and those who have left most recently.
The others are *unloaded*: their records are only on disk, and come back with the
messages that name them (see ``PersonRecords.recall``).
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator

from msgspec.structs import replace

from gossipchat.base.containers import BoundedDict
from gossipchat.base.memory import KIB, MemoryUsage
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.identity.handles import skeletons
from gossipchat.chat.team.identity.statements import PersistPeople, PersonRecord
from gossipchat.chat.team.person import OWNER, AccountId, PersonKind

MAX_REMOTE_PEOPLE = 4096
"""Maximum number of people on other nodes in the table, apart from a team's roster."""

RESERVED_FOR_OWNERS = 1024
"""The part of ``MAX_REMOTE_PEOPLE`` that bots cannot use, so that one node cannot keep
the owners of new nodes out of the table."""

PERSON_BYTES = 6 * KIB
"""Memory for a person with the longest names, including the indexes. A typical person
takes a quarter of this."""

MAX_RECALLED_PEOPLE = 4096
"""Number of unloaded people whose names are cached. This is several times the number of
messages in the longest page that a client can ask for."""


class PersonRecords:
    """
    The table of records, and its indexes. Only this class changes its attributes.

    Args:
        local_key: The key of this node.
        owner: The ID of this node's own person.
        is_team: Whether this node is in a team.
        on_stored: Called with each record that is new or has changed.
        on_dropped: Called for each person who is forgotten or unloaded.

    Attributes:
        by_id: The loaded records.
        recalled: The cached records of unloaded people.
        local_accounts: The accounts of the owner and of this node's bots.
        known_as: The sorted IDs of everyone who has or had a handle. The key is the
            handle's skeleton, and whether the people are bots.
    """

    def __init__(
        self,
        local_key: AuthorKey,
        owner: PersonId,
        *,
        is_team: bool,
        on_stored: Callable[[PersonRecord], None],
        on_dropped: Callable[[PersonId], None],
    ) -> None:
        self.local_key = local_key
        self.owner = owner
        self.by_id: dict[PersonId, PersonRecord] = {}
        self.recalled = BoundedDict[PersonId, PersonRecord](MAX_RECALLED_PEOPLE)
        self.local_accounts: dict[PersonId, AccountId] = {}
        self.known_as: dict[tuple[bytes, bool], list[PersonId]] = {}
        self._is_team = is_team
        self._on_stored = on_stored
        self._on_dropped = on_dropped
        self._by_signer: dict[AuthorKey, list[PersonId]] = {}
        self._with_webhooks: set[PersonId] = set()
        self._remote: set[PersonId] = set()
        """The people who count toward ``MAX_REMOTE_PEOPLE``."""
        self._removed: dict[PersonId, None] = {}
        """The remote people who can be unloaded, in order of leaving."""
        self._overflows = 0
        self._counter = 0
        self._unsaved: dict[PersonId, None] = {}
        self._unloaded: dict[PersonId, PersonRecord] = {}

    def load(self, stored: Iterable[PersonRecord]) -> None:
        """Add the persisted records at startup."""
        for record in sorted(stored, key=lambda record: record.first_seen):
            self._counter = max(self._counter, record.first_seen, record.accepted)
            self.put(record)
        self._unsaved = {id: None for id in self._unsaved if id not in self.by_id}

    def get(self, id: PersonId) -> PersonRecord | None:
        """Return the record of a person, or None if the ID is unknown."""
        return self.by_id.get(id)

    def signed_by(self, device: AuthorKey) -> list[PersonRecord]:
        """
        Return the records of the people whose current name was published by a device.
        """
        return [self.by_id[id] for id in self._by_signer.get(device, ())]

    def webhook_hosts(self) -> frozenset[AuthorKey]:
        """Return the nodes that have announced a bot with a webhook."""
        return frozenset(self.by_id[id].device for id in self._with_webhooks)

    def memory_usage(self) -> MemoryUsage:
        """Return the estimated size and limit, in bytes, of remote people's records."""
        return MemoryUsage(
            name="people",
            used=len(self._remote) * PERSON_BYTES,
            limit=MAX_REMOTE_PEOPLE * PERSON_BYTES,
            overflows=self._overflows,
            # Nobody is refused as long as someone can be unloaded.
            is_cache=bool(self._removed),
            is_loss_lasting=True,
        )

    def recall(self, records: Iterable[PersonRecord]) -> None:
        """Cache the stored records of unloaded people, for ``People.get``."""
        for record in records:
            id = record.id
            if id not in self.by_id:
                # A cached record may have changed since the stored one was read.
                self.recalled.put(id, self.recalled.get(id, record))

    def next_number(self) -> int:
        """Return a new value for a record's ``first_seen`` or ``accepted`` field."""
        self._counter += 1
        return self._counter

    def put(self, record: PersonRecord) -> None:
        """Add or replace a record, and update the indexes and any affected nicks."""
        id = record.id
        previous = self.by_id.get(id)
        self._unsaved[id] = None
        if previous is None and not self._admit(record):
            self.unload(record)
            return
        if previous is not None:
            if replace(previous, entry=record.entry) == record:
                # Only the entry differs, and no index depends on it.
                self.by_id[id] = record
                return
            self._unindex(previous)
        self.by_id[id] = record
        self._by_signer.setdefault(record.device, []).append(id)
        statement = record.statement
        if statement.webhooks and not statement.is_removed:
            self._with_webhooks.add(id)
        for key in _index_keys(record):
            insort(self.known_as.setdefault(key, []), id)
        self._on_stored(record)
        if self._is_local(record):
            self.local_accounts[id] = statement.account

    def set_departed(self, id: PersonId, *, has_departed: bool) -> None:
        """Record whether a person has left, and so may be unloaded to make room."""
        self._removed.pop(id, None)
        if has_departed and id in self._remote:
            self._removed[id] = None

    def unload(self, record: PersonRecord) -> None:
        """Keep a person's record on disk, but not in the table."""
        id = record.id
        if id in self.by_id:
            self.forget(id)
        self.recalled.put(id, record)
        self._unloaded[id] = record
        self._on_dropped(id)

    def forget(self, id: PersonId) -> None:
        """Delete a person's record from the table and from the disk."""
        self._remote.discard(id)
        self._removed.pop(id, None)
        self._unindex(self.by_id.pop(id))
        self.local_accounts.pop(id, None)
        self._unsaved[id] = None
        self._on_dropped(id)

    @property
    def has_changes(self) -> bool:
        """Whether ``take_write`` would return anything."""
        return bool(self._unsaved)

    def take_write(self) -> PersistPeople | None:
        """
        Return an effect that persists the unsaved records, or None if there are none.

        The records are then considered saved.
        """
        if not self._unsaved:
            return None
        records = self.by_id
        absent = [id for id in self._unsaved if id not in records]
        write = PersistPeople(
            records=tuple(records[id] for id in self._unsaved if id in records),
            unloaded=tuple(self._unloaded.values()),
            forgotten=tuple(id for id in absent if id not in self._unloaded),
        )
        self._unsaved.clear()
        self._unloaded.clear()
        return write

    def _is_local(self, record: PersonRecord) -> bool:
        return record.device == self.local_key or record.id == self.owner

    def _admit(self, record: PersonRecord) -> bool:
        """
        Make room for a new person in the table, and return whether that was possible.

        Only people who have left are unloaded. If a flood of invented people could
        displace others, an impostor could then take their handles without a warning.
        """
        is_owner = record.statement.account == OWNER
        # The roster has its own size limit.
        is_on_roster = self._is_team and is_owner
        if not is_on_roster and not self._is_local(record):
            limit = MAX_REMOTE_PEOPLE - (0 if is_owner else RESERVED_FOR_OWNERS)
            if len(self._remote) >= limit:
                departed = next(iter(self._removed), None)
                if departed is None:
                    self._overflows += 1
                    return False
                self.unload(self.by_id[departed])
            self._remote.add(record.id)
        self.recalled.pop(record.id, None)
        self._unloaded.pop(record.id, None)
        return True

    def _unindex(self, record: PersonRecord) -> None:
        self._with_webhooks.discard(record.id)
        self._by_signer[record.device].remove(record.id)
        if not self._by_signer[record.device]:
            del self._by_signer[record.device]
        for key in _index_keys(record):
            ids = self.known_as[key]
            del ids[bisect_left(ids, record.id)]
            if not ids:
                del self.known_as[key]


def _index_keys(record: PersonRecord) -> Iterator[tuple[bytes, bool]]:
    """
    Yield the keys under which ``PersonRecords.known_as`` indexes a record.

    Servers have none.
    """
    statement = record.statement
    if statement.kind is PersonKind.SERVER:
        return
    handles = (*record.former_handles, statement.handle)
    unique = {skeleton: None for handle in handles for skeleton in skeletons(handle)}
    for skeleton in unique:
        yield skeleton, statement.kind is PersonKind.BOT
