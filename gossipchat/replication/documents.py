"""
What is no history: small documents, of which the last counts.

A document that is new here goes to all neighbours. Where digests differ, the documents
of those buckets are sent. Nothing is queued but names: what is sent is what is held
when the link takes it.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from itertools import islice

from msgspec import Struct

from gossipchat.effects import Count, DocumentsReceived, StartTimer
from gossipchat.errors import DecodeError
from gossipchat.log.document import Document, check_document
from gossipchat.replication.config import SOON, ReplicationConfig
from gossipchat.replication.digests import Buckets
from gossipchat.replication.events import Effect
from gossipchat.replication.neighbours import DocumentKey, Neighbour
from gossipchat.types import AuthorKey
from gossipchat.wire.frames import MAX_DOCUMENTS_IN_FRAME, Digest, Documents

PACE = 1.0
"""Seconds between two batches of news over one link."""


class DocumentsDue(Struct, frozen=True):
    """Timer: news that had to wait may go."""


class DocumentSync:
    """Carries the documents of a table over all links."""

    def __init__(
        self,
        me: AuthorKey,
        config: ReplicationConfig,
        members: Container[AuthorKey],
        neighbours: list[Neighbour],
    ) -> None:
        self.table = DocumentTable(config, members, me)
        self._me = me
        self._most_due = 2 * config.max_documents
        self._neighbours = neighbours
        self._timed = False

    def publish(self, documents: Iterable[Document], now: float) -> list[Effect]:
        """Own documents, new ones."""
        for document in documents:
            if self.table.put(document):
                self._spread(document, None)
        return self._release(now)

    def compare(self, near: Neighbour, digest: Digest) -> None:
        """Send *near* the documents of the buckets in which its *digest* differs."""
        differing = dict.fromkeys(near.documents_compared.compare(digest))
        near.documents = self._bounded(near.documents | differing)

    def due(self, now: float) -> list[Effect]:
        """That timer has fired."""
        self._timed = False
        return self._release(now)

    def frames(self, near: Neighbour) -> list[Documents]:
        """The next of those that are due to *near*."""
        encoded = []
        for key in list(islice(near.documents, MAX_DOCUMENTS_IN_FRAME)):
            del near.documents[key]
            if document := self.table.get(key):
                encoded.append(document.encoded)
        return [Documents(tuple(encoded))] if encoded else []

    def receive(
        self, near: Neighbour, encoded: tuple[bytes, ...], now: float
    ) -> list[Effect]:
        """Take what is new of these; a forged one sets ``near.fault``."""
        came = []
        for each in encoded:
            try:
                document = self._read(each)
            except DecodeError:
                near.fault = "bad document"
                break
            if document is None:
                continue
            came.append(document)
            if document.author != self._me:
                near.new_documents.pop(_key(document), None)
                self._spread(document, near)
        if not came:
            return []
        count = Count("documents.came", len(came))
        return [count, DocumentsReceived(tuple(came)), *self._release(now)]

    def _read(self, encoded: bytes) -> Document | None:
        """News, which is held now; or an own one, of another life or a copy; or
        None."""
        document = Document.parse(encoded)
        if document.author == self._me:
            is_news = self.table.get(_key(document)) != document
        else:
            is_news = self.table.is_news(document)
        if not is_news:
            return None
        check_document(document)
        taken = document.author == self._me or self.table.put(document)
        return document if taken else None

    def _spread(self, document: Document, source: Neighbour | None) -> None:
        for near in self._neighbours:
            if near is not source:
                near.new_documents[_key(document)] = None
                near.new_documents = self._bounded(near.new_documents)

    def _bounded(self, due: dict[DocumentKey, None]) -> dict[DocumentKey, None]:
        """*due*; without what is not held any more, when that must be most of it."""
        if len(due) <= self._most_due:
            return due
        return dict.fromkeys(filter(self.table.get, due))

    def _release(self, now: float) -> list[Effect]:
        """News go to each link at once, but once a second at most."""
        waits = []
        for near in self._neighbours:
            if near.new_documents and now + SOON >= near.new_documents_at + PACE:
                near.new_documents_at = now
                near.documents = self._bounded(near.documents | near.new_documents)
                near.new_documents.clear()
            elif near.new_documents:
                waits.append(near.new_documents_at + PACE - now)
        if not waits or self._timed:
            return []
        self._timed = True
        return [StartTimer(DocumentsDue(), min(waits))]


def _key(document: Document) -> DocumentKey:
    return document.author, document.account


# --- the documents that are held: of each user the last, bounded for each author ------
#
# What is held in the end does not depend on the order in which documents came: each
# rule is a maximum (latest birth, greatest rank, the greatest ranks of an author).


class DocumentTable:
    """
    Checked documents by author and account.

    When space runs short, those of authors who are no *members* make way. Those of
    *me*, this node, always have space.
    """

    def __init__(
        self,
        config: ReplicationConfig,
        members: Container[AuthorKey] = (),
        me: AuthorKey | None = None,
    ) -> None:
        self._me = me
        self._members = members
        self._most = config.max_documents
        self._most_of_one = config.max_documents_of_one
        self._pages: dict[AuthorKey, dict[str, Document]] = {}
        self.buckets = Buckets[DocumentKey]()

    def __iter__(self) -> Iterator[Document]:
        for page in self._pages.values():
            yield from page.values()

    def get(self, key: DocumentKey) -> Document | None:
        """The document held under *key*."""
        return self._pages.get(key[0], {}).get(key[1])

    def page(self, author: AuthorKey) -> tuple[Document, ...]:
        """All that is held of *author*."""
        return tuple(self._pages.get(author, {}).values())

    def is_news(self, document: Document) -> bool:
        """Whether ``put`` would keep it, as far as its author's own go."""
        page = self._pages.get(document.author, {})
        if any(document.born < one.born for one in page.values()):
            return False
        known = page.get(document.account)
        return known is None or known.rank < document.rank

    def put(self, document: Document) -> bool:
        """Keep *document*; whether it is held now and was not before."""
        if not self.is_news(document) or not self._has_space(document):
            return False
        author = document.author
        for one in list(self._pages.get(author, {}).values()):
            if _replaces(document, one):
                self._drop(one)
        page = self._pages.setdefault(author, {})
        page[document.account] = document
        self._hash(document, document.encoded)
        if len(page) > self._most_of_one:
            least = min(page.values(), key=lambda one: one.rank)
            self._drop(least)
            return least is not document
        return True

    def _has_space(self, document: Document) -> bool:
        author = document.author
        if self.buckets.size < self._most or author == self._me:
            return True
        if any(_replaces(document, one) for one in self.page(author)):
            return True
        if author not in self._members:
            return False
        for other in list(self._pages):
            if other not in self._members and other != self._me:
                for one in list(self._pages[other].values()):
                    self._drop(one)
                return True
        return False

    def _drop(self, document: Document) -> None:
        page = self._pages[document.author]
        del page[document.account]
        if not page:
            del self._pages[document.author]
        self._hash(document, b"")

    def _hash(self, document: Document, content: bytes) -> None:
        name = document.author + document.account.encode()
        self.buckets.put(_key(document), name, content)


def _replaces(new: Document, old: Document) -> bool:
    return old.born < new.born or old.account == new.account
