"""Build messages that can be deleted."""

import os
from collections.abc import Iterator

from gossipchat.base.types import AuthorKey, PersonId, Reference
from gossipchat.chat.model.bodies import (
    MessageKind,
    Redaction,
    Say,
    SendableBody,
)
from gossipchat.chat.protocol.core.deletions import DeletionHeaders
from gossipchat.chat.protocol.core.events import SendRequest
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Author
from tests.unit.chat.storage.builders import (
    LOBBY,
    WALL,
    make_author,
    make_entry,
)
from tests.unit.cluster.replication.builders import ReplicationHarness


class Sender:
    """A test author whose messages can be deleted, with real deletion keys."""

    def __init__(self, author: Author | None = None, wall_ms: int = WALL) -> None:
        self.author = author or make_author()
        self.wall_ms = wall_ms
        log = ReplicationHarness().core.log
        self._deletion_headers = DeletionHeaders(self, log, random_bytes=os.urandom)

    def current_deletion_secret(self, sender: PersonId) -> bytes:
        return self.author.deletion_secret()

    def deletion_secrets(self, sender: PersonId, device: AuthorKey) -> Iterator[bytes]:
        if device == self.author.feed.author:
            yield self.author.deletion_secret()

    def send(self, *bodies: SendableBody | str) -> Batch:
        entries = []
        for seq, item in enumerate(bodies, start=self.author.next_seq):
            body = Say(text=item) if isinstance(item, str) else item
            self.wall_ms += 1
            entry = make_entry(body=body, wall_ms=self.wall_ms)
            entry_id = self.author.feed.entry(seq)
            request = SendRequest(None, PersonId(""), LOBBY, body)
            entries.append(self._deletion_headers.complete(entry, entry_id, request))
        return self.author.compose(entries)

    def delete(self, batch: Batch, kind: MessageKind = MessageKind.SAY) -> Batch:
        """Delete the last message in a batch."""
        return self.send(Redaction(target=last_of(batch), target_kind=kind))


def last_of(batch: Batch) -> Reference:
    return Reference(
        id=batch.feed.entry(batch.last), order_key=batch.entries()[-1].order_key
    )
