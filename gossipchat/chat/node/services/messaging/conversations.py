"""
Each local person's list of conversations, with its unread counts and mutes.

The node owns this state, so that all of a person's clients agree on it. It is derived
from the stored messages and the person's ``Preferences``. A new message only marks its
conversation as changed. ``RefreshScheduler`` recomputes the changed conversations a
little later, and only for the people who have a client watching.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from itertools import chain
from operator import attrgetter

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import DeferredLock
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import GossipChatError, StorageError
from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
    PublicRoom,
    Room,
    is_direct,
    is_group,
)
from gossipchat.chat.model.conversation_info import ConversationInfo, ConversationKind
from gossipchat.chat.model.room_view import RoomState
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.conversation_names import ConversationNames
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.node.services.people.choices import (
    MARKED_UNREAD,
    NOTIFY,
    OPEN,
    OpenState,
    Target,
)
from gossipchat.chat.node.services.people.preferences import Preferences
from gossipchat.chat.storage.messages.closing import arrival_of, first_arrival_after
from gossipchat.chat.storage.messages.conversations import (
    ConversationSummary,
    summarize_conversations,
)
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.scopes import PartialRoom, Readable
from gossipchat.chat.storage.reading.read_sets import (
    Bookmark,
    BookmarkKey,
    save_skippable,
)
from gossipchat.chat.storage.reading.unread import (
    MAX_COUNT,
    Unread,
    UnreadQuery,
    marked_references,
    update_unread,
    with_bookmark,
)
from gossipchat.cluster.member.async_utils import (
    CoalescedCall,
    Unsubscribe,
    Watchers,
    deferred,
)

log = Logger()

MAX_UNOPENED = 1000
"""Number of the most recently active public rooms that a person's list has in addition
to the conversations that the person has open. The same number applies separately to
private rooms and direct conversations, so that public rooms cannot displace those, and
to open or muted conversations that have no messages. A conversation returns to the list
with its next message, or when it is opened."""

MAX_CHANGED = 100
"""Number of changed conversations above which whole lists are recomputed."""

MAX_KEPT_COUNTS = 32
"""Number of a person's latest unread counts that are kept, to add new messages to."""

REFRESH_DELAY = 0.02
"""Seconds for which changes are collected after a quiet period."""

MIN_REFRESH_INTERVAL = 0.2
"""Seconds between two refreshes while messages keep arriving."""

MAX_REFRESH_INTERVAL = 5.0
"""Maximum seconds between refreshes. The pause grows with the duration of the last
refresh, so without this limit, one stall of the process would cause a very long
pause."""

REST_FACTOR = 9
"""A refresh is followed by a pause this many times as long, so that refreshing takes
about a tenth of the time when there are many people or many unread messages."""


class _Counted(Struct, frozen=True, kw_only=True):
    """A conversation's summary and unread counts, as read from the database."""

    summary: ConversationSummary
    unread: Unread
    has_skipped_more: bool
    """Whether the count has added to the bookmark's ``skippable``."""
    closed_at: int | None
    """The arrival number of the last message before the conversation was closed."""


class _Inputs(Struct, frozen=True, kw_only=True):
    """A copy of a person's state that the reader thread can use safely."""

    readable: Readable
    devices: tuple[AuthorKey, ...]
    bookmark_key: Callable[[Conversation], BookmarkKey]
    joined: frozenset[Conversation]
    """Of the public rooms that are being counted, those that the person is in."""
    open_states: Mapping[Target, OpenState]
    marked: Mapping[Target, tuple[str, ...]]
    unread_from: int
    muted_conversations: frozenset[Conversation]
    muted_people: frozenset[PersonId]
    previous: Mapping[Conversation, Unread]
    """The last counts of the conversations that have only had new entries since."""


class ConversationList:
    """
    Compute one person's ``ConversationInfo`` values, and report changes to watchers.

    Args:
        access: The person's access rights.
        names: The person's names for conversations.
        preferences: The person's choices.
        rooms: The source of rules and private rooms.
        messages: The source of stored messages.
    """

    def __init__(
        self,
        access: Access,
        names: ConversationNames,
        preferences: Preferences,
        rooms: RoomService,
        messages: MessageService,
    ) -> None:
        self._access = access
        self._names = names
        self._preferences = preferences
        self._rooms = rooms
        self._messages = messages
        self._watchers: Watchers[ConversationInfo] = Watchers(on_empty=self._forget)
        self._states: dict[Conversation, ConversationInfo] = {}
        self._counts = BoundedDict[Conversation, Unread](MAX_KEPT_COUNTS)
        self._max_states = MAX_UNOPENED
        """The size at which the list is recomputed, to drop quiet conversations."""
        # Refreshes take turns, so that an older result never replaces a newer one.
        self._lock = DeferredLock()

    @property
    def is_watched(self) -> bool:
        """Whether any client is watching the list."""
        return len(self._watchers) > 0

    def watch(self, watcher: Callable[[ConversationInfo], None]) -> Unsubscribe:
        """
        Call a watcher with a conversation's new state whenever that state changes.

        To follow the list, call this and then ``refresh``. The watcher may also receive
        states that the caller already has.
        """
        self._access.require_active()
        return self._watchers.add(watcher)

    async def report_changes(self, changed: Collection[Conversation] | None) -> None:
        """Refresh some conversations, or all of them, if any client is watching."""
        if self.is_watched:
            await self.refresh(changed)

    def is_muted(self, conversation: Conversation) -> bool:
        """Return whether a conversation, or the other person in it, is muted."""
        if self._preferences.is_muted(conversation):
            return True
        if not isinstance(conversation, DirectConversation):
            return False
        return self._preferences.is_muted(conversation.other(self._access.person))

    @deferred
    async def refresh(
        self,
        changed: Collection[Conversation] | None = None,
        *,
        only_arrivals: bool = False,
    ) -> list[ConversationInfo]:
        """
        Recompute some conversations, or all of them, and notify the watchers.

        Args:
            changed: The conversations, or None for all of them.
            only_arrivals: Whether their only change is that entries have arrived.

        Returns:
            The states that were computed, in list order. The whole list includes the
            rooms that the person has not joined.
        """
        async with self._lock:
            if changed is not None:
                rooms = chain.from_iterable(
                    map(self._access.groups.same_group, changed)
                )
                changed = list(filter(self._is_relevant, dict.fromkeys(rooms)))
                if len(self._states.keys() | changed) > self._max_states:
                    changed = None
            previous = self._take_counts(changed)
            states = await self._compute(changed, previous if only_arrivals else {})
            if changed is None:
                self._max_states = len(states) + MAX_UNOPENED
            examined = list(self._states) if changed is None else changed
            self._publish(states, examined)
            if not self.is_watched:
                self._forget()
        return sorted(states.values(), key=lambda state: state.sort_key)

    def _is_relevant(self, conversation: Conversation) -> bool:
        return conversation in self._states or self._access.can_read(conversation)

    def _take_counts(
        self, changed: Collection[Conversation] | None
    ) -> dict[Conversation, Unread]:
        """Remove counts that are about to be replaced, in case the refresh fails."""
        taken = set(self._counts) if changed is None else self._counts.keys() & changed
        return {each: self._counts.pop(each) for each in taken}

    async def _compute(
        self,
        changed: Collection[Conversation] | None,
        previous: Mapping[Conversation, Unread],
    ) -> dict[Conversation, ConversationInfo]:
        if changed is not None and not changed:
            return {}
        inputs = _Inputs(
            readable=self._access.readable(),
            devices=self._access.devices,
            bookmark_key=self._preferences.bookmark_key,
            joined=frozenset(self._joined_rooms(changed)),
            open_states=self._preferences.choices.all(OPEN),
            marked=self._preferences.choices.all(MARKED_UNREAD),
            unread_from=self._preferences.unread_from,
            muted_conversations=self._preferences.muted_conversations,
            muted_people=self._preferences.muted_people,
            previous=previous,
        )
        counts: list[_Counted] = await self._messages.read(
            partial(_count, inputs, changed)
        )
        states = {}
        for counted in counts:
            conversation = counted.summary.conversation
            topic = counted.summary.topic
            if isinstance(conversation, PrivateRoom) and not topic:
                topic = await self._invited_topic(conversation)
            states[conversation] = self._state_of(counted, topic)
            self._counts.put(conversation, counted.unread)
        self._merge_duplicates(states)
        # Access is checked last, because it may have ended during the reads.
        self._access.require_active()
        self._remember_skipped(counts)
        return {
            conversation: state
            for conversation, state in states.items()
            if self._access.can_read(conversation)
        }

    async def _invited_topic(self, room: PrivateRoom) -> str:
        """Return the topic from a new member's invitation, unless it was cleared."""
        _, invited = self._rooms.access.snapshot_topic(room)
        return await self._rooms.topic(room) if invited else ""

    def _joined_rooms(self, among: Collection[Conversation] | None) -> list[PublicRoom]:
        if among is None:
            return self._rooms.rules.rooms_of(self._access.person)
        public = [each for each in among if isinstance(each, PublicRoom)]
        return [room for room in public if self._access.is_member(room)]

    def _merge_duplicates(self, states: dict[Conversation, ConversationInfo]) -> None:
        """Move the counts of each duplicate of a group to that group."""
        for room, duplicate in list(states.items()):
            group = self._access.groups.shown_as(room)
            if group != room and group in states:
                states[group] = _merged(states[group], duplicate)
                states[room] = replace(
                    duplicate,
                    merged_into=group.id,
                    unread=0,
                    mentions=0,
                    unread_threads={},
                )

    def _remember_skipped(self, counts: Sequence[_Counted]) -> None:
        """Save what the next unread counts need not examine."""
        queries = [each.unread.query for each in counts if each.has_skipped_more]
        bookmarks = {
            self._preferences.bookmark_key(query.conversation): query.bookmark
            for query in queries
        }

        def save(database: sqlite3.Connection) -> None:
            for key, bookmark in bookmarks.items():
                save_skippable(database, key, bookmark)

        if bookmarks:
            # It is only a cache, so the counts need not wait for it or fail with it.
            self._messages.write(save).addErrback(Failure.trap, StorageError)

    def _state_of(self, counted: _Counted, topic: str) -> ConversationInfo:
        conversation = counted.summary.conversation
        choices = self._preferences.choices
        is_open = choices.get(OPEN, conversation).is_open
        if isinstance(conversation, PublicRoom):
            is_open = counted.unread.query.is_member
        is_muted = self.is_muted(conversation)
        is_archived = False
        is_restricted = False
        is_moderator = False
        if isinstance(conversation, Room) and not is_group(conversation):
            is_archived, is_restricted = self._rooms.rules.for_room(conversation)
            is_moderator = self._rooms.moderation.is_admin(
                self._access.person, conversation
            )
        unread = counted.unread
        unread_threads = unread.threads
        if is_muted or is_archived:
            unread_threads = {}
            unread = replace(unread, messages=(), mentions=())
        name = self._names.name_of(conversation)
        if isinstance(conversation, PrivateRoom) and not is_group(conversation):
            name = self._rooms.access.listed_name(conversation, self._access.person)
        other = None
        if isinstance(conversation, DirectConversation):
            other = conversation.other(self._access.person)
        last_ms = counted.summary.last_ms
        return ConversationInfo(
            id=conversation.id,
            name=name,
            kind=ConversationKind.of(conversation),
            person=other,
            is_group=is_group(conversation),
            topic=topic,
            is_joined=not is_archived
            and self._is_joined(unread, counted.closed_at, is_open=is_open),
            is_open=is_open,
            is_muted=is_muted,
            notify=choices.get(NOTIFY, conversation),
            is_archived=is_archived,
            is_restricted=is_restricted,
            is_moderator=is_moderator,
            unread=len(unread.messages),
            mentions=len(unread.mentions),
            unread_threads={str(id): count for id, count in unread_threads.items()},
            read=unread.read_marker,
            newest=counted.summary.newest,
            last=None if last_ms is None else iso_time(last_ms),
            sort_key=_sort_key(conversation, name),
            revision=self._messages.revision_of(conversation),
        )

    def _is_joined(
        self, unread: Unread, closed_at: int | None, *, is_open: bool
    ) -> bool:
        conversation = unread.query.conversation
        if isinstance(conversation, PublicRoom):
            return is_open
        if isinstance(conversation, PrivateRoom):
            room = self._rooms.access.view(conversation, self._access.person)
            if room is None or room.state not in (RoomState.INVITED, RoomState.JOINED):
                return False
            if self._rooms.access.joined_successor(conversation, self._access.person):
                # A member who has yet to accept the new room can still write here.
                return max(unread.messages, default=0) > (closed_at or 0)
        if is_open or max(unread.mentions, default=0) > (closed_at or 0):
            return True
        if isinstance(conversation, DirectConversation):
            has_new_messages = unread.newest > (closed_at or 0)
            return has_new_messages and not self.is_muted(conversation)
        return closed_at is None

    def _publish(
        self,
        states: Mapping[Conversation, ConversationInfo],
        examined: Collection[Conversation],
    ) -> None:
        updates = [
            state
            for conversation, state in states.items()
            if state != self._states.get(conversation)
        ]
        self._states.update(states)
        for conversation in examined:
            if conversation in states:
                continue
            last = self._states.pop(conversation, None)
            if last is not None:
                updates.append(
                    ConversationInfo(
                        id=last.id,
                        name=last.name,
                        kind=last.kind,
                        person=last.person,
                        is_group=last.is_group,
                        is_listed=False,
                        is_joined=False,
                        sort_key=last.sort_key,
                        revision=self._messages.revision_of(conversation),
                    )
                )
        for state in updates:
            self._watchers.notify(state)

    def _forget(self) -> None:
        self._states.clear()
        self._counts.clear()


class RefreshScheduler:
    """
    Batch changes to conversations, and refresh the lists that clients are watching.

    Args:
        reactor: The reactor that times the refreshes.
        lists: Returns the lists of all local people.
    """

    def __init__(
        self, reactor: IReactorTime, lists: Callable[[], Collection[ConversationList]]
    ) -> None:
        self._reactor = reactor
        self._lists = lists
        self._timer = CoalescedCall(reactor, self._refresh)
        self._changed: set[Conversation] = set()
        self._has_everything_changed = False
        self._has_only_arrivals = True
        # Whether a refresh is scheduled or running.
        self._is_busy = False
        self._is_stopped = False
        self._rests_until = 0.0

    def mark_changed(self, conversation: Conversation) -> None:
        """Schedule a refresh of one conversation, which counts its messages again."""
        self._has_only_arrivals = False
        self.mark_arrival(conversation)

    def mark_arrival(self, conversation: Conversation) -> None:
        """Schedule a refresh of a conversation that has a new message."""
        if not self._is_busy and not any(each.is_watched for each in self._lists()):
            return  # A new watcher starts with a refresh of its whole list.
        if len(self._changed) < MAX_CHANGED:
            self._changed.add(conversation)
        else:
            self._has_everything_changed = True
        self._schedule()

    def mark_all_changed(self) -> None:
        """Schedule a refresh of every conversation."""
        self._has_only_arrivals = False
        self._has_everything_changed = True
        self._schedule()

    def stop(self) -> None:
        """Cancel the next refresh, and schedule no more."""
        self._is_stopped = True
        self._timer.cancel()

    def _schedule(self) -> None:
        if not self._is_busy and not self._is_stopped:
            self._is_busy = True
            rest = self._rests_until - self._reactor.seconds()
            self._timer.schedule(max(rest, REFRESH_DELAY))

    @deferred
    async def _refresh(self) -> None:
        changed = None if self._has_everything_changed else self._changed
        only_arrivals = self._has_only_arrivals
        self._has_only_arrivals = True
        self._changed = set()
        self._has_everything_changed = False
        started_at = self._reactor.seconds()
        try:
            for conversations in list(self._lists()):
                if conversations.is_watched and not self._is_stopped:
                    await _refresh_or_log(
                        conversations, changed, only_arrivals=only_arrivals
                    )
        finally:
            now = self._reactor.seconds()
            rest = max(REST_FACTOR * (now - started_at), MIN_REFRESH_INTERVAL)
            self._rests_until = now + min(rest, MAX_REFRESH_INTERVAL)
            self._is_busy = False
        if self._changed or self._has_everything_changed:
            self._schedule()


async def _refresh_or_log(
    conversations: ConversationList,
    changed: Collection[Conversation] | None,
    *,
    only_arrivals: bool,
) -> None:
    try:
        await conversations.refresh(changed, only_arrivals=only_arrivals)
    except GossipChatError as exc:
        # The person was removed, or the disk is failing, which the status reports.
        log.debug("cannot refresh a list of conversations: {error}", error=str(exc))


def _merged(group: ConversationInfo, duplicate: ConversationInfo) -> ConversationInfo:
    """Return the state of a group, including the messages of a duplicate."""
    both = (group, duplicate)
    newest = max(each.newest for each in both)
    merged = replace(
        group,
        read=min([newest, *(each.read for each in both if each.read < each.newest)]),
        newest=newest,
        last=max(filter(None, (each.last for each in both)), default=None),
        # Clients have to load the history again.
        revision=group.revision + duplicate.revision + 1,
    )
    if group.is_muted:
        return merged
    return replace(
        merged,
        is_joined=group.is_joined or (duplicate.is_joined and duplicate.unread > 0),
        unread=min(group.unread + duplicate.unread, MAX_COUNT),
        mentions=min(group.mentions + duplicate.mentions, MAX_COUNT),
        unread_threads=group.unread_threads | duplicate.unread_threads,
    )


def _sort_key(conversation: Conversation, name: str) -> str:
    """Return a string that sorts rooms before direct conversations, then by name."""
    group = 1 if is_direct(conversation) else 0
    return f"{group} {name[1:].casefold()} {conversation.id}"


def _count(
    inputs: _Inputs, changed: Collection[Conversation] | None, reader: Reader
) -> list[_Counted]:
    """Read conversation summaries and count unread messages, on the reader thread."""
    counts = []
    parts: dict[Conversation, PartialRoom] = {
        part.room: part for part in inputs.readable.partial_rooms
    }
    for summary in _summarize(inputs, changed, reader):
        conversation = summary.conversation
        query = UnreadQuery(
            person=inputs.readable.person,
            conversation=conversation,
            marked=marked_references(inputs.marked.get(conversation, ())),
            unread_from=inputs.unread_from,
            muted_people=inputs.muted_people,
            devices=inputs.devices,
            part=parts.get(conversation),
            is_member=conversation in inputs.joined
            or not isinstance(conversation, PublicRoom),
        )
        query = with_bookmark(reader, query, inputs.bookmark_key(conversation))
        previous = inputs.previous.get(conversation)
        unread = update_unread(reader, query, summary.newest, previous)
        open_state = inputs.open_states.get(conversation, OPEN.default)
        closed_at = _closed_at(reader, summary, open_state, query.bookmark, unread)
        counts.append(
            _Counted(
                summary=summary,
                unread=unread,
                has_skipped_more=unread.query.bookmark != query.bookmark,
                closed_at=closed_at,
            )
        )
    return counts


def _closed_at(
    reader: Reader,
    summary: ConversationSummary,
    open_state: OpenState,
    bookmark: Bookmark,
    unread: Unread,
) -> int | None:
    """
    Return the arrival number of the last message before a conversation was closed.

    Returns None if the person has not closed it. Arrival numbers are local to a node,
    so if it was closed on another device, the number is derived from an order key.
    """
    order_key = open_state.closed_order_key
    if order_key is None:
        return None
    if order_key == bookmark.closed_order_key:
        return bookmark.closed_at
    later = first_arrival_after(reader, summary.conversation, order_key)
    closed_at = summary.newest if later is None else later - 1
    last_shown = arrival_of(reader, summary.conversation, order_key)
    if last_shown is not None and max(unread.mentions, default=0) > last_shown:
        # A late message is new too, although it sorts before the closing.
        return min(closed_at, last_shown)
    return closed_at


def _summarize(
    inputs: _Inputs, changed: Collection[Conversation] | None, reader: Reader
) -> list[ConversationSummary]:
    """
    Return summaries of the conversations in a person's list, including empty ones.
    """
    opened = inputs.joined | {
        target
        for target, state in inputs.open_states.items()
        if state.is_open and isinstance(target, Conversation)
    }
    chosen = {*inputs.readable.private_rooms, *inputs.muted_conversations, *opened}
    if changed is None:
        stored = summarize_conversations(reader, inputs.readable)
        wanted = chosen
    else:
        stored = [
            summary
            for each in changed
            for summary in summarize_conversations(reader, each)
        ]
        wanted = chosen.intersection(changed)

    summaries = {summary.conversation: summary for summary in stored}
    for conversation in wanted - summaries.keys():
        empty = ConversationSummary(conversation=conversation)
        summaries[conversation] = next(
            iter(summarize_conversations(reader, conversation)), empty
        )

    listed: list[ConversationSummary] = []
    unused: list[ConversationSummary] = []
    public: list[ConversationSummary] = []
    private: list[ConversationSummary] = []
    for summary in sorted(summaries.values(), key=attrgetter("newest"), reverse=True):
        conversation = summary.conversation
        if conversation in opened or conversation in inputs.muted_conversations:
            # Another device can open or mute any number of invented conversations.
            exists = summary.newest or conversation in inputs.joined
            (listed if exists else unused).append(summary)
        elif isinstance(conversation, PublicRoom):
            public.append(summary)
        else:
            private.append(summary)
    for limited in (unused, private, public):
        listed += limited[:MAX_UNOPENED]
    return listed
