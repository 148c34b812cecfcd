"""The chat as one local person sees it. Frontends read and send only through this."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

from twisted.internet.interfaces import IReactorTime

from gossipchat.chat.node.services.attachments.file_service import FileService
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.attention import Attention
from gossipchat.chat.node.services.messaging.checked_source import CheckedSource
from gossipchat.chat.node.services.messaging.conversation_names import ConversationNames
from gossipchat.chat.node.services.messaging.conversations import ConversationList
from gossipchat.chat.node.services.messaging.delays import DelayTracker
from gossipchat.chat.node.services.messaging.history import PersonHistory
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.messaging.mutes import PersonMutes
from gossipchat.chat.node.services.messaging.notifications import PersonNotifications
from gossipchat.chat.node.services.messaging.partition_notices import PersonPartitions
from gossipchat.chat.node.services.messaging.person_files import PersonFiles
from gossipchat.chat.node.services.messaging.person_rooms import PersonRooms
from gossipchat.chat.node.services.messaging.reading import Reading
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.node.services.messaging.sending import Sending
from gossipchat.chat.node.services.messaging.sidebar import PersonSidebar
from gossipchat.chat.node.services.messaging.streams import PersonStreams
from gossipchat.chat.node.services.messaging.threads import PersonThreads
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.people.do_not_disturb import DoNotDisturb
from gossipchat.chat.node.services.people.preferences import Preferences
from gossipchat.chat.team.person import Person
from gossipchat.cluster.member.async_utils import Unsubscribe

T = TypeVar("T")


class ChatServices(Protocol):
    """The parts of ``ChatNode`` that a view is built on."""

    people: PeopleService
    room_service: RoomService
    message_service: MessageService
    file_service: FileService
    delays: DelayTracker

    def watch(self, kind: type[T], watcher: Callable[[T], None]) -> Unsubscribe:
        """Call a watcher with every chat event of one type."""


class PersonView:
    """
    The objects through which one local person reads and acts. See ``ChatNode.view``.

    They share one ``Access``, so their methods fail with ``RefusedError`` if the person
    may not read the conversation or has been removed. Methods that return a Deferred
    report all errors through it. Where a conversation is optional, None means all that
    the person may read.

    Attributes:
        id: The person's ID.
        access: Decides what the person may read.
        names: Resolves the names of conversations.
        sending: Sends messages, edits, reactions and deletions.
        history: Looks up, pages through and searches stored messages.
        streams: Follows new messages.
        rooms: Describes rooms, and creates, joins and leaves private ones.
        conversations: The list of conversations, with their unread counts.
        sidebar: Opens and closes conversations, which joins and leaves public rooms.
        mutes: The muted people and conversations.
        reading: What the person has read.
        attention: Decides whether the person has read what a client shows.
        threads: Looks up threads.
        partitions: What the other side of a partition wrote.
        do_not_disturb: When the person must not be notified.
        notifications: Decides what to notify the person about.
        files: Sends and reads attachments.
    """

    def __init__(
        self,
        node: ChatServices,
        access: Access,
        preferences: Preferences,
        reactor: IReactorTime,
    ) -> None:
        people = node.people.table
        rooms = node.room_service
        messages = node.message_service
        source = CheckedSource(access, messages, node.watch)
        self._people = people
        self.id = access.person
        self.access = access
        self.names = ConversationNames(access, people, rooms)
        self.conversations = ConversationList(
            access, self.names, preferences, rooms, messages
        )
        self.reading = Reading(access, preferences, messages, self.conversations)
        self.attention = Attention(
            reactor,
            access=access,
            messages=messages,
            conversations=self.conversations,
            reading=self.reading,
        )
        self.threads = PersonThreads(access, messages, self.conversations)
        self.streams = PersonStreams(access, source, rooms, preferences)
        self.history = PersonHistory(
            access=access,
            source=source,
            people=people,
            messages=messages,
            rooms=rooms,
            names=self.names,
            preferences=preferences,
        )
        self.sending = Sending(
            access=access,
            source=source,
            people=people,
            messages=messages,
            rooms=rooms,
            history=self.history,
            threads=self.threads,
        )
        self.sidebar = PersonSidebar(
            access=access,
            source=source,
            messages=messages,
            rooms=rooms,
            preferences=preferences,
            conversations=self.conversations,
        )
        self.rooms = PersonRooms(access, source, rooms, self.sidebar)
        self.mutes = PersonMutes(
            access=access,
            people=people,
            names=self.names,
            preferences=preferences,
            conversations=self.conversations,
        )
        self.partitions = PersonPartitions(
            node.delays,
            reactor,
            people=people,
            messages=messages,
            access=access,
            preferences=preferences,
            conversations=self.conversations,
            reading=self.reading,
        )
        self.do_not_disturb = DoNotDisturb(self.id, preferences.choices, reactor)
        self.notifications = PersonNotifications(
            reactor,
            people=people,
            messages=messages,
            access=access,
            preferences=preferences,
            conversations=self.conversations,
            reading=self.reading,
            attention=self.attention,
            do_not_disturb=self.do_not_disturb,
            watch_messages=self.streams.watch_messages,
        )
        self.files = PersonFiles(
            node.file_service, messages, access, self.history, self.sending
        )

    @property
    def person(self) -> Person:
        """
        The ``Person`` that this view belongs to, with their current nick and name.
        """
        return self._people.get(self.id)
