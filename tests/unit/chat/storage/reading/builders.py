"""Read and count messages in a database, in the way that a node does for Bob."""

from functools import partial

from gossipchat.chat.storage.messages.conversations import last_arrival
from gossipchat.chat.storage.reading import read_sets
from gossipchat.chat.storage.reading.read_ranges import ranges_covering
from gossipchat.chat.storage.reading.read_sets import BookmarkKey
from gossipchat.chat.storage.reading.unread import (
    Unread,
    UnreadQuery,
    count_unread,
    with_bookmark,
)
from gossipchat.cluster.log.ranges import Ranges
from tests.unit.chat.storage.builders import (
    BOB_ID,
    LOBBY,
    BlockingStorage,
    call_and_wait,
)

IN_LOBBY = UnreadQuery(person=BOB_ID, conversation=LOBBY)
ANYWHERE = UnreadQuery(person=BOB_ID, conversation=LOBBY, within=None)


def key_of(query: UnreadQuery) -> BookmarkKey:
    return BookmarkKey(query.person, query.conversation.id)


def query_of(storage: BlockingStorage, query: UnreadQuery) -> UnreadQuery:
    return with_bookmark(storage.reader, query, key_of(query))


def count(storage: BlockingStorage, query: UnreadQuery = IN_LOBBY) -> Unread:
    newest = last_arrival(storage.reader, query.conversation)
    unread = count_unread(storage.reader, query_of(storage, query), newest)
    bookmark = unread.query.bookmark
    save = partial(read_sets.save_skippable, key=key_of(query), bookmark=bookmark)
    call_and_wait(storage.raw.write, save)
    return unread


def mark_read(storage: BlockingStorage, arrivals: Ranges) -> None:
    ranges = ranges_covering(storage.reader, query_of(storage, ANYWHERE), arrivals)
    add = partial(read_sets.add_ranges, key=key_of(ANYWHERE), ranges=ranges)
    call_and_wait(storage.raw.write, add)
