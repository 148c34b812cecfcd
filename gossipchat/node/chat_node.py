"""The node that frontends use: a running member with people, rooms and messages."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import cached_property
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from gossipchat import __version__
from gossipchat.chat.core import events
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.files.config import FileUsage
from gossipchat.identity.person import PersonChanged, PersonId, PersonKind
from gossipchat.identity.roster.events import RosterChanged
from gossipchat.net.connections import wall_ms
from gossipchat.node.async_utils import Unsubscribe, Watchers, deferred
from gossipchat.node.attachments.file_links import FileLinks
from gossipchat.node.attachments.file_service import FileService, new_file_thread
from gossipchat.node.config.settings import NodeSettings
from gossipchat.node.messaging.access import Access
from gossipchat.node.messaging.conversations import ConversationList, RefreshScheduler
from gossipchat.node.messaging.messages import MessageService
from gossipchat.node.messaging.person_view import MAX_PAGE_SIZE, PersonView
from gossipchat.node.messaging.rooms import RoomService
from gossipchat.node.monitoring.log_events import LogOutput
from gossipchat.node.people.accounts import RECORD_USE_INTERVAL, Accounts
from gossipchat.node.people.choices import Target
from gossipchat.node.people.directory import PeopleService
from gossipchat.node.people.preferences import PreferenceFiles
from gossipchat.node.people.revocations import Revocations
from gossipchat.node.people.shared_preferences import SharedPreferences
from gossipchat.node.runtime.member import RunningMember
from gossipchat.node.team.enrollment import Enrollment
from gossipchat.node.team.invites import InviteManager
from gossipchat.node.team.team_admin import TeamAdmin
from gossipchat.node.web_access import WebAccess
from gossipchat.replication.events import BatchesErased
from gossipchat.store.reader import Reader
from gossipchat.store.startup import StoredState
from gossipchat.system.platforms import cpu_architecture
from gossipchat.types import hash_arguments

T = TypeVar("T")

WATCHABLE_TYPES = (
    ChatMessage,
    events.MessagesHidden,
    events.PrivateRoomChanged,
    events.PersonTyping,
    events.ReceiptChanged,
)


class ChatNode(RunningMember):
    """
    A running cluster member that provides the chat API for frontends.

    A frontend finds out which person a connection acts for, and then reads and sends
    through that person's ``view``. If ``has_chat`` is false, only ``info`` and the
    inherited methods may be called.

    Attributes:
        people: The people in the cluster, and those who use this node.
        accounts: The passwords and sessions with which those people sign in.
        revocations: Revokes sessions, passwords and invites, and saves them.
        team_admin: Changes the team's roster. It is None outside a team.
        observers: Callbacks for the node's events, including member changes, user
            events and queries. The service notifies them.
        frontends: The address of each frontend by name, or ``none`` if it is off.
        web_url: The address for sign-in links, or None if the web UI is off.
        web_access: Opens the web UI to other devices, or None if it is off.
        invites: This device's invites. The service sets this.
        enrollment: Creates, joins and leaves a team. The service sets this.
        log: The process's log. The service sets this.
    """

    invites: InviteManager
    enrollment: Enrollment
    log: LogOutput

    def __init__(
        self,
        settings: NodeSettings,
        reactor: Any,
        on_event: Callable[[object], None],
        on_crash: Callable[[], None],
    ) -> None:
        super().__init__(settings, reactor, on_event, on_crash)
        self.frontends = {"irc": "none", "web": "none"}
        self.web_url: str | None = None
        self.observers: Watchers[object] = Watchers()
        self.team_admin: TeamAdmin | None = None
        self.web_access: WebAccess | None = None
        self.revocations = Revocations(self, reactor)
        self.warning_sources.append(self.revocations.warnings)
        self._watching: dict[type, Watchers[Any]] = {
            event_type: Watchers() for event_type in WATCHABLE_TYPES
        }
        self._shared_preferences: SharedPreferences | None = None
        self._views: dict[PersonId, PersonView] = {}
        self._refreshes = RefreshScheduler(reactor, self._conversation_lists)

    def view(self, person: PersonId) -> PersonView:
        """
        Return the chat as one of this node's people sees it.

        Raises:
            RefusedError: The person does not use this node, or has been removed.
        """
        access = Access(person, self.people, self.room_service)
        access.require_active()
        if person not in self._views:
            is_guest = self.people.get(person).kind is PersonKind.GUEST
            preferences = self._preferences.of(person, is_guest=is_guest)
            self._views[person] = PersonView(self, access, preferences)
        return self._views[person]

    @cached_property
    def file_links(self) -> FileLinks:
        """The object that creates and verifies download links for attachments."""
        return FileLinks(self.transport.identity)

    def watch(self, kind: type[T], watcher: Callable[[T], None]) -> Unsubscribe:
        """
        Call a watcher with every chat event of one type, without any access checks.

        This and ``arrivals`` exist for a frontend that relays one stream to hundreds of
        people. It must apply ``PersonView.can_see`` and ``limit_quote`` for each
        recipient.

        Args:
            kind: One of ``WATCHABLE_TYPES``. A ``ChatMessage`` is reported when it
                becomes visible, in order of arrival number.
            watcher: The function to call.
        """
        return self._watching[kind].add(watcher)

    def arrivals(self, since: int | None, limit: int) -> Deferred[list[ChatMessage]]:
        """
        Return the messages after an arrival number, without any access checks.

        The caller must check which of them each recipient may see. See ``watch``.
        """
        limit = min(limit, MAX_PAGE_SIZE)
        return self._read(lambda reader: reader.messages(None, since, limit))

    def info(self) -> dict[str, Any]:
        """Describe the node's configuration in the sections used by ``serf info``."""
        settings = self.settings
        return {
            "agent": {
                "name": self.name,
                "address": str(self.address),
                "version": __version__,
                "data": str(settings.data),
                "chat": not settings.no_chat,
                "profile": settings.profile,
                "log_level": settings.log_level,
            },
            "event_handlers": [str(handler) for handler in settings.event_handlers],
            "runtime": {
                "os": sys.platform,
                "arch": cpu_architecture(),
                "version": f"python{sys.version.split()[0]}",
                "pid": os.getpid(),
                "arguments_hash": hash_arguments(sys.argv[1:]),
            },
            "serf": {
                "encrypted": self.keyring is not None,
                **self.peer.membership.stats(),
            },
            "tags": self.tags,
        }

    def _open_chat(self, stored: StoredState) -> None:
        super()._open_chat(stored)
        self.people = PeopleService(
            self.peer.chat, self.driver.feed, self._reactor.seconds, self.peer.name_of
        )
        self.people.watch(PersonChanged, self._person_changed)
        self.revocations.load(stored)
        self.accounts = Accounts(
            data_dir=self.settings.data,
            people=self.people,
            revocations=self.revocations,
            in_thread=self.transport.in_thread,
            wall_ms=wall_ms,
        )
        self.message_service = MessageService(self, self._reactor, self._read_messages)
        self.room_service = RoomService(self, self.message_service, self._reactor)
        self.file_service = self._make_file_service()
        self.driver.on_file_effect = self.file_service.perform
        self.store.on_erased = self._batches_erased
        self._closers.append(self.file_service.close)
        self._preferences = PreferenceFiles(
            self._reactor,
            self.settings.data,
            stored.last_n,
            rooms=self.peer.chat.private_rooms,
            order_key=lambda: self.peer.chat.handovers.order_key,
        )
        self._closers.append(self._preferences.flush)
        self._closers.append(self._refreshes.stop)
        if self.peer.chat.people.roster is not None:
            self._share_preferences()
        if self.peer.team is not None:
            self.team_admin = TeamAdmin(
                self, self.peer.team, self.people, self._reactor, self._read
            )
            self.warning_sources.append(self.team_admin.warnings)
            self._closers.append(self.team_admin.stop)

    def _make_file_service(self) -> FileService:
        return FileService(self, self._reactor, self._read, new_file_thread)

    def _file_usage(self) -> FileUsage:
        return self.file_service.usage() if self.has_chat else FileUsage()

    def start(self) -> None:
        """
        Start the protocols and the file service.

        In a team, also start removing any people who have asked to leave it.
        """
        super().start()
        self._closers.append(self.revocations.close)
        self._add_job(self.revocations.run)
        if self.has_chat:
            self.file_service.start()
            self._add_job(self._record_use_of_sessions)
        if self.team_admin is not None:
            self.team_admin.roster_changed()

    async def _record_use_of_sessions(self) -> None:
        while True:
            await deferLater(self._reactor, RECORD_USE_INTERVAL)
            self.accounts.record_use_of_connected()

    def _handle_event(self, event: object) -> None:
        if isinstance(event, ChatMessage):
            self._handle_message(event)
        elif isinstance(event, events.RevocationsFound):
            self.revocations.learn(event.ids)
        elif not (self.has_chat and self.file_service.handle_event(event)):
            self._handle_chat_event(event)

    def _handle_message(self, message: ChatMessage) -> None:
        self.file_service.follow(message)
        self._refreshes.mark_changed(message.conversation)
        self._watching[ChatMessage].notify(message)

    def _handle_chat_event(self, event: object) -> None:
        if isinstance(event, RosterChanged) and self.team_admin is not None:
            self.team_admin.roster_changed()
            self._refreshes.mark_all_changed()  # Admins moderate every public room.
        elif isinstance(event, events.PrivateRoomChanged):
            self._preferences.handle_rooms_changed()
            self._refreshes.mark_changed(PrivateRoom(event.room))
            if self._shared_preferences is not None:
                self._shared_preferences.mark_changed(PrivateRoom(event.room))
        elif isinstance(event, events.PreferencesChanged | events.ChoicesShared):
            if self._shared_preferences is not None:
                self._shared_preferences.handle_event(event)
            return
        elif isinstance(event, events.MessagesHidden):
            self._messages_hidden(event.messages)
        elif isinstance(event, events.RulesReloaded):
            self._refreshes.mark_all_changed()
            return

        watchers = self._watching.get(type(event))
        if watchers is not None:
            watchers.notify(event)
        elif not (self.has_chat and self.people.handle_event(event)):
            super()._handle_event(event)

    def _messages_hidden(self, messages: tuple[ChatMessage, ...]) -> None:
        for conversation in dict.fromkeys(each.conversation for each in messages):
            self.message_service.revise(conversation)
            self._refreshes.mark_changed(conversation)

    def _batches_erased(self, erased: BatchesErased) -> None:
        """
        Notify the driver and the file service that log batches were erased from disk.

        This runs on the store's writer thread.
        """
        self.driver.feed_from_thread(erased)
        self._reactor.callFromThread(self.file_service.records_changed)

    def _share_preferences(self) -> None:
        preferences = self._preferences.of(self.people.owner, is_guest=False)
        preferences.choices.watchers.add(self._preference_applied)
        shared = SharedPreferences(
            self.peer.chat,
            preferences,
            self._reactor,
            feed=self.driver.feed,
            read=self._read,
            on_applied=self._preference_applied,
        )
        self._shared_preferences = shared
        self.warning_sources.append(shared.warnings)
        self._closers.append(shared.stop)

    def _preference_applied(self, target: Target) -> None:
        if isinstance(target, Conversation):
            self._refreshes.mark_changed(target)
        else:
            self._refreshes.mark_all_changed()

    def _history_trimmed(self) -> None:
        self.file_service.records_changed()
        self._refreshes.mark_all_changed()

    @deferred
    async def _read_messages(self, query: Callable[[Reader], T]) -> T:
        """Run a database query, and load the names that its results need."""
        result, records = await self._read(lambda reader: reader.with_people(query))
        self.peer.chat.people.recall(records)
        return result

    def _person_changed(self, change: PersonChanged) -> None:
        person = change.person.id
        if not Access(person, self.people, self.room_service).is_active:
            self._views.pop(person, None)
            self._preferences.delete(person)
        # A direct conversation is named after the other person.
        for viewer, view in self._views.items():
            if view.conversation_list.is_watched:
                self._refreshes.mark_changed(DirectConversation.between(viewer, person))

    def _conversation_lists(self) -> list[ConversationList]:
        return [view.conversation_list for view in self._views.values()]
