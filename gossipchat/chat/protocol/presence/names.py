"""
Connect the table of people to the log, storage and the frontends.

A person's name is announced in a log entry, called a name *statement*. Every node
stores the statements that it has seen, regardless of retention. A newcomer, however,
can learn a name only from an entry that is still in the log. A node therefore repeats a
statement when retention has deleted its entry. It also repeats the statement from time
to time while the person is sending, so that the name lasts about as long as the
messages even if the node never returns.
"""

from collections.abc import Callable, Iterable, Iterator

from msgspec import msgpack

from gossipchat.base.containers import BoundedDict
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.model.entries import EntryDraft, EntryKind
from gossipchat.chat.protocol.core.events import Effect, Persist
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.team.identity.handles import suggest_handle
from gossipchat.chat.team.identity.statements import DeviceVersion, NameStatement
from gossipchat.chat.team.person import OWNER, PersonChanged, PersonKind, ServerChanged
from gossipchat.cluster.effects import Notify
from gossipchat.cluster.log.batch import Batch

CHECK_INTERVAL = 60.0
"""Seconds between checks that the log still contains the local people's statements."""

REPEAT_AFTER_SECONDS = 3600.0
"""Seconds after which a person's name is published again with their next message."""

REPEAT_AFTER_ENTRIES = 1000
"""Number of local entries after which a person's name is published again with their
next message."""

MAX_TRACKED_SENDERS = 2048


class Names:
    """
    Persists, publishes and reports the changes to ``state.people``.

    Args:
        state: The shared state of chat.
        publish: Queues entries for a local device, and returns the effects of signing.
    """

    def __init__(
        self,
        state: ChatState,
        publish: Callable[[Iterable[EntryDraft], AuthorKey], list[Effect]],
    ) -> None:
        self._state = state
        self._people = state.people
        self._publish = publish
        self._published = BoundedDict[PersonId, tuple[float, int]](MAX_TRACKED_SENDERS)
        """The time and the feed's position when this process last queued each name."""

    def start(self) -> list[Effect]:
        """
        Queue the names of local people for publishing, if they are not in the log.

        The check repeats every ``CHECK_INTERVAL`` seconds, because retention can delete
        the entry that announced a name.
        """
        if self._people.owner not in self._people:
            self._people.local.name_owner(
                suggest_handle(self._state.members.local.name), is_default=True
            )
        self._people.devices.set_name(
            self._state.local_key, self._state.members.local.name
        )
        return self._republish_missing()

    def flush(self) -> list[Effect]:
        """Persist, publish and report the pending changes to the table of people."""
        effects: list[Effect] = []
        # Signing a statement changes its record again, by giving it an entry.
        while self._people.has_changes:
            changes = self._people.take_changes()
            if changes.write is not None:
                effects.append(changes.write)
            for person in changes.people:
                if person.kind is PersonKind.SERVER:
                    effects.append(Notify(ServerChanged(person.id)))
                else:
                    effects.append(Notify(PersonChanged(person)))
            drafts: dict[AuthorKey, list[EntryDraft]] = {}
            for statement in changes.statements:
                device = self._state.devices.writer_for(self._person_in(statement))
                drafts.setdefault(device.key, []).append(self._draft(statement))
            for key, own in drafts.items():
                effects += self._publish(own, key)
        return effects

    def before_write(self, request: Persist) -> list[Effect]:
        """
        Return the effects that persist pending name changes before a batch is written.

        Names have to reach the disk no later than the batches that they came in, which
        will never be fetched again. Only local name statements are applied here,
        because the ``incoming`` module has already applied the remote ones.
        """
        if request.is_local:
            for stored in request.batches:
                for entry_id, statement in _statements_in(stored.batch):
                    self._people.apply(statement, entry_id)
                self._record_version(stored.batch)
        write = self._people.records.take_write()
        return [] if write is None else [write]

    def handle_local_write_failed(self, batch: Batch) -> None:
        """
        Mark a local batch's name statements as unpublished after its write failed.
        """
        for entry_id, statement in _statements_in(batch):
            person = self._people.devices.person_on(entry_id.author, statement.account)
            self._people.local.mark_unpublished(person)
        # The failure also discards every entry that was still queued.
        self._published.clear()

    def repeat_for(self, sender: PersonId) -> list[EntryDraft]:
        """
        Return an entry that announces the sender's name again, if a repeat is due.
        """
        published = self._published.get(sender)
        if published is not None:
            published_at, seq = published
            is_recent = self._state.now - published_at < REPEAT_AFTER_SECONDS
            if is_recent and self._next_seq(sender) - seq < REPEAT_AFTER_ENTRIES:
                return []
        record = self._people.records.get(sender)
        # Repeating another device's statement would make it survive that device's
        # removal, even if a thief wrote it.
        if record is None or not self._people.local.is_published_locally(record):
            return []
        return [self._draft(record.statement)]

    def _republish_missing(self) -> list[Effect]:
        for record in self._people.local.records_to_publish():
            if record.entry is None:
                # A linked device need not publish a handle that it only read from the
                # roster.
                is_missing = self._people.local.is_published_locally(record)
            else:
                is_missing = not self._is_retained(record.entry)
            if is_missing:
                self._people.local.republish(record.id)
        timer = self._state.call_later(CHECK_INTERVAL, self._republish_missing)
        return [*self._announce_version(), *timer]

    def _announce_version(self) -> list[Effect]:
        """Repeat this device's introduction if it is out of date, or has expired."""
        state = self._state
        known = self._people.devices.version_of(state.local_key)
        if known is None:
            return []  # A new feed starts with an introduction anyway.
        if known.version == state.introduction.program and self._is_retained(
            known.entry
        ):
            return []
        draft = EntryDraft(EntryKind.INTRODUCTION, msgpack.encode(state.introduction))
        return self._publish([draft], state.local_key)

    def _record_version(self, batch: Batch) -> None:
        for seq, entry in enumerate(batch.entries(), batch.first):
            if entry.kind == EntryKind.INTRODUCTION:
                announced = DeviceVersion(
                    version=self._state.introduction.program,
                    entry=batch.signed.entry(seq),
                    order_key=entry.order_key,
                )
                self._people.devices.set_version(announced)

    def _is_retained(self, entry: EntryId) -> bool:
        feeds = self._state.log.feeds_of(entry.feed)
        return any(feed.holds(entry.seq) for feed in feeds)

    def _draft(self, statement: NameStatement) -> EntryDraft:
        person = self._person_in(statement)
        self._published.put(person, (self._state.now, self._next_seq(person)))
        return EntryDraft(kind=EntryKind.PERSON, body=statement.encode())

    def _person_in(self, statement: NameStatement) -> PersonId:
        """Return the local person whom one of this node's statements names."""
        if statement.account == OWNER and statement.person is not None:
            return statement.person
        return self._people.devices.person_on(self._state.local_key, statement.account)

    def _next_seq(self, person: PersonId) -> int:
        return self._state.devices.writer_for(person).author.next_seq


def _statements_in(batch: Batch) -> Iterator[tuple[EntryId, NameStatement]]:
    for seq, entry in enumerate(batch.entries(), batch.first):
        if entry.kind != EntryKind.PERSON:
            continue
        statement = NameStatement.decode(entry.body)
        if statement is not None:
            yield batch.signed.entry(seq), statement
