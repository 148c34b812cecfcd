"""The node that chat frontends use: people, rooms and messages on a running member."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, TypeVar, get_args

from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import PersonId
from gossipchat.chat.files import events as files
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
    is_group,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.machines import chat_of, find_team, team_of
from gossipchat.chat.node.services.alerts.absence_warnings import AbsenceWarnings
from gossipchat.chat.node.services.alerts.connectivity import Connectivity
from gossipchat.chat.node.services.alerts.push import PushSubscriptions
from gossipchat.chat.node.services.alerts.vital_nodes import VitalNodes
from gossipchat.chat.node.services.alerts.warning_notifications import (
    WarningNotifications,
)
from gossipchat.chat.node.services.alerts.webhooks import Webhooks
from gossipchat.chat.node.services.attachments.file_links import FileLinks
from gossipchat.chat.node.services.attachments.file_service import (
    FileService,
    new_file_thread,
)
from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
from gossipchat.chat.node.services.durable_log.revocation_feed import (
    StoredRevocationFeed,
)
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.conversations import (
    ConversationList,
    RefreshScheduler,
)
from gossipchat.chat.node.services.messaging.delays import DelayTracker
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.node.services.people.accounts import RECORD_USE_INTERVAL, Accounts
from gossipchat.chat.node.services.people.choices import Target, newcomer_choices
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.people.preferences import PreferenceFiles
from gossipchat.chat.node.services.people.revocations import (
    Revocations,
    session_creators,
)
from gossipchat.chat.node.services.people.shared_preferences import SharedPreferences
from gossipchat.chat.node.services.team.enrollment import Enrollment
from gossipchat.chat.node.services.team.host_requests import HostRequests
from gossipchat.chat.node.services.team.invites import InviteManager
from gossipchat.chat.node.services.team.servers import Servers
from gossipchat.chat.node.web_access import WebAccess
from gossipchat.chat.protocol.core import events
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.reading.read_sets import forget_person
from gossipchat.chat.team.person import PersonChanged, Role
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.cluster.member.async_utils import Unsubscribe, Watchers, deferred
from gossipchat.cluster.member.monitoring.warning_list import WarningReader
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.replication.events import BatchesErased

if TYPE_CHECKING:
    from gossipchat.chat.node.services.team.host import Host
    from gossipchat.chat.node.services.team.hosting import Hosting
    from gossipchat.chat.node.services.team.team_admin import TeamAdmin

T = TypeVar("T")

WATCHABLE_TYPES = (
    events.RuleChanged,
    ChatMessage,
    events.DeliverNews,
    events.MessagesDiscarded,
    events.PrivateRoomChanged,
    events.PersonTyping,
    events.ReceiptChanged,
)


class ChatNode:
    """
    The chat API for frontends, on top of a running member.

    A frontend finds out which person a connection acts for, and then reads and sends
    through that person's ``view``.

    Args:
        member: A member that is open, but has not started. Closing it closes the node.
        storage: That member's storage.
        new_file_worker: Creates the thread that reads and writes attachments.
        allows_private_push: Whether a push service may have a private address.

    Attributes:
        member: The cluster member, for everything other than chat.
        people: The people in the cluster, and those who use this node.
        accounts: The sessions with which those people sign in.
        push: The push subscriptions of those sessions.
        revocations: Revokes sessions, passwords and invites, and saves them.
        servers: The team's servers.
        host_requests: Asks other nodes of the team to do something, and answers them.
        webhooks: The secret URLs at which other programs post alerts.
        vital_nodes: The servers and the nodes with webhooks.
        warning_notifications: Notifies people of warnings that last.
        team_admin: Changes the team's roster. It is None outside a team.
        host: Runs the devices that this node hosts. It is None outside a team.
        hosting: Arranges hosted devices for our user. It is None outside a team.
        web_url: The address for sign-in links, or None if the web UI is off.
        web_access: Opens the web UI to other devices, or None if it is off.
        open_irc_port: Opens the IRC port if it is closed. It is None if IRC is off.
        irc_fingerprint: The SHA-256 hash of the IRC gateway's certificate, in hex. It
            is empty while no other device can connect.
        invites: This device's invites. The service sets this.
        enrollment: Creates, joins and leaves a team. The service sets this.

    Raises:
        StorageError: One of the node's files cannot be read.
    """

    invites: InviteManager
    enrollment: Enrollment

    def __init__(
        self,
        member: RunningMember,
        storage: ChatStorage,
        new_file_worker: Callable[[], Executor] = new_file_thread,
        *,
        allows_private_push: bool = False,
    ) -> None:
        self.member = member
        self.storage = storage
        self.web_url: str | None = None
        self.web_access: WebAccess | None = None
        self.open_irc_port: Callable[[], None] | None = None
        self.irc_fingerprint = ""
        self.team_admin: TeamAdmin | None = None
        self.host: Host | None = None
        self.hosting: Hosting | None = None
        self._reactor = member.reactor
        self._watching: dict[type, Watchers[Any]] = {
            event_type: Watchers() for event_type in WATCHABLE_TYPES
        }
        self._shared_preferences: dict[PersonId, SharedPreferences] = {}
        self._views: dict[PersonId, PersonView] = {}
        self._followed_roster: TeamRoster | None = None

        storage.connect(member)
        self._build_people()
        self._build_messaging(new_file_worker)
        self._build_alerts(allows_private_push=allows_private_push)
        self._build_team()

        # Callbacks are registered last, so that none can find a part missing.
        self._connect_storage()
        self._connect_events()
        self._connect_warnings()
        if self.host is not None:
            self._connect_shared_preferences()

    def view(self, person: PersonId) -> PersonView:
        """
        Return the chat as one of this node's people sees it.

        Raises:
            RefusedError: The person does not use this node, or has been removed.
        """
        access = Access(person, self.people.table, self.room_service)
        access.require_active()
        if person not in self._views:
            preferences = self._preferences.of(person)
            self._views[person] = PersonView(self, access, preferences, self._reactor)
        return self._views[person]

    def warning_reader(
        self,
        view: PersonView | None = None,
        *,
        is_owner: bool = True,
        is_remote: bool = False,
    ) -> WarningReader:
        """
        Describe a person as a reader of warnings.

        Args:
            view: The person's view. Without one, private rooms are left out, and the
                notifications of all local people count.
            is_owner: Whether the person has the rights of the node's owner.
            is_remote: Whether the person has signed in from another device.
        """
        name = self.servers.names().get(self.member.key, self.member.name)
        people = self.people.table
        person = people.get(people.owner if view is None else view.id)
        return WarningReader(
            is_owner=is_owner,
            is_admin=person.role in (Role.OWNER, Role.ADMIN),
            remote_host=name if is_remote or not is_owner else None,
            person=None if view is None else view.id,
            alert_rooms=partial(self.webhooks.rooms_on, view=view),
        )

    @deferred
    async def start_hosting(self, person: PersonId, *, is_newcomer: bool) -> None:
        """
        Start syncing a newly hosted person's preferences with their other devices.

        Args:
            person: The person whose hosted device has just been added to this node.
            is_newcomer: Whether the person is new to the team, so that its earlier
                history does not count as unread.
        """
        self._share_preferences(person)
        if is_newcomer:
            choices = self._preferences.of(person).choices
            order_key = chat_of(self.member.peer).handovers.order_key
            choices.merge(newcomer_choices(person, self.delays.wall_ms(), order_key))
            await choices.file.flush()

    @deferred
    async def forget_hosted(self, person: PersonId) -> None:
        """
        Delete the sessions and the preferences of a person's former hosted device.
        """
        if shared := self._shared_preferences.pop(person, None):
            shared.stop()
        await self.accounts.sign_out(person)
        self._preferences.delete(person)
        await self.member.files.flush()
        await self.storage.write(partial(forget_person, person=person))

    @cached_property
    def file_links(self) -> FileLinks:
        """The object that creates and verifies download links for attachments."""
        return FileLinks(self.member.transport.identity)

    def watch(self, kind: type[T], watcher: Callable[[T], None]) -> Unsubscribe:
        """
        Call a watcher with every chat event of one type, without any access checks.

        Frontends watch through a ``PersonView`` instead.

        Args:
            kind: One of ``WATCHABLE_TYPES``. A ``ChatMessage`` is reported when it
                becomes visible, in order of arrival number.
            watcher: The function to call.
        """
        return self._watching[kind].add(watcher)

    def start(self) -> None:
        """
        Start the protocols and the file service.

        In a team, also start removing any people who have asked to leave it.
        """
        if self.member.key in self.servers.names():
            self.vital_nodes.own_crashes.start(wall_ms())
        self.push.start(self.storage.stored.last_n)
        self.member.start()
        self.member.resources.on_close(self.revocations.close, self.push.stop)
        self.member.resources.add_job(self.revocations.run)
        self.file_service.start()
        self.webhooks.start()
        self.warning_notifications.start()
        self.delays.start()
        self.member.resources.add_job(self._record_use_of_sessions)
        if self.team_admin is not None:
            self.team_admin.roster_changed()

    # --- Building the parts -----------------------------------------------------------
    # A part's cleanup is registered at once, because building a later part can fail.

    def _build_people(self) -> None:
        member = self.member
        self.people = PeopleService(
            chat_of(member.peer),
            member.driver.feed,
            self._reactor.seconds,
            member.peer.name_of,
            persist=self.storage.write_fact,
        )
        self.servers = Servers(member, self.people)
        self.host_requests = HostRequests(member)
        self.revocations = Revocations(
            StoredRevocationFeed(member, self.storage), self._reactor
        )
        # Sessions and webhooks are checked against these devices as they are loaded.
        self._follow_devices()
        self.accounts = Accounts(
            files=member.files,
            people=self.people,
            revocations=self.revocations,
            wall_ms=wall_ms,
        )

    def _build_messaging(self, new_file_worker: Callable[[], Executor]) -> None:
        member = self.member
        storage = self.storage
        self.message_service = MessageService(
            member, self._reactor, self._read_messages, storage.write
        )
        self.room_service = RoomService(member, self.message_service)
        self.file_service = FileService(member, self._reactor, storage, new_file_worker)
        member.resources.on_close(self.file_service.close)
        self._preferences = PreferenceFiles(
            member.files,
            member.settings.data,
            rooms=chat_of(member.peer).private_rooms,
            order_key=lambda: chat_of(member.peer).handovers.order_key,
        )
        self._refreshes = RefreshScheduler(self._reactor, self._conversation_lists)
        member.resources.on_close(self._refreshes.stop)
        self.delays = DelayTracker(member, storage, self.people)
        member.resources.on_close(self.delays.stop)

    def _build_alerts(self, *, allows_private_push: bool) -> None:
        member = self.member
        self.push = PushSubscriptions(
            member,
            accounts=self.accounts,
            revocations=self.revocations,
            view=self.view,
            web_url=lambda: self.web_url,
            allows_private=allows_private_push,
        )
        self.webhooks = Webhooks(member, self.people, self.revocations, self.view)
        people = self.people.table
        self.vital_nodes = VitalNodes(member, people, self.servers, self.webhooks.team)
        self._connectivity = Connectivity(
            member, people, self.servers, self.vital_nodes
        )
        self._absence_warnings = AbsenceWarnings(
            member, people, self.servers, self.vital_nodes, self._connectivity
        )
        self.warning_notifications = WarningNotifications(
            member, readers=self._readers_to_notify
        )

    def _build_team(self) -> None:
        member = self.member
        if chat_of(member.peer).people.roster is None:
            return  # A node outside a team starts sooner without these modules.
        from gossipchat.chat.node.services.team.host import Host
        from gossipchat.chat.node.services.team.hosting import Hosting
        from gossipchat.chat.node.services.team.team_admin import TeamAdmin

        self.host = Host(self)
        if find_team(member.peer) is not None:
            self.team_admin = TeamAdmin(
                member, team_of(member.peer), self.people, self._reactor, self.storage
            )
            member.resources.on_close(self.team_admin.stop)
            self.hosting = Hosting(
                member, self.people, self.servers, self.host_requests, self.team_admin
            )

    # --- Connecting the parts ---------------------------------------------------------

    def _connect_storage(self) -> None:
        storage = self.storage
        storage.effects.on_delivered = self._handle_delivered
        storage.on_trimmed = self._history_trimmed
        storage.file_usage = self.file_service.usage
        storage.database.scrubber.on_erased = self._batches_erased

    def _connect_events(self) -> None:
        member = self.member
        # Most of chat's events are of no interest to the member, so they stop here.
        member.driver.on_event = self._handle_event
        disk_effects = get_args(files.DiskEffect)
        member.driver.add_handlers(
            dict.fromkeys(disk_effects, self.file_service.perform)
        )
        member.members.watch(self.delays.handle_member)
        member.outages.changes.add(self.delays.handle_absence)
        self.delays.is_offline = self._connectivity.is_offline
        self.people.watch(PersonChanged, self._person_changed)
        self.webhooks.serve(self.host_requests)

    def _connect_warnings(self) -> None:
        peer = self.member.peer
        warnings = self.member.warnings
        warnings.operator = self.warning_reader
        warnings.label_of = self.people.member_label
        warnings.add_source(self.revocations.warnings)
        warnings.add_source(chat_of(peer).people.trust.warnings)
        warnings.add_source(chat_of(peer).private_rooms.warnings)
        warnings.add_source(self.servers.warnings)
        warnings.add_source(self.accounts.warnings)
        warnings.add_source(self._absence_warnings.problems)
        warnings.add_source(partial(self.push.problems, self.people.table))
        if find_team(peer) is not None and self.team_admin is not None:
            from gossipchat.chat.node.services.team.added_devices import AddedDevices

            warnings.add_source(self.team_admin.warnings)
            added_devices = AddedDevices(self.member.key, team_of(peer), self.people)
            warnings.add_source(added_devices.problems)

    def _connect_shared_preferences(self) -> None:
        people = [each.person for each in chat_of(self.member.peer).linked]
        for person in dict.fromkeys([self.people.owner, *people]):
            self._share_preferences(person)
        shared = self._shared_preferences
        self.member.warnings.add_source(shared[self.people.owner].warnings)
        self.member.resources.on_close(self._stop_sharing_preferences)

    # --- Running ----------------------------------------------------------------------

    async def _record_use_of_sessions(self) -> None:
        while True:
            await deferLater(self._reactor, RECORD_USE_INTERVAL)
            self.accounts.record_use_of_connected()

    def _handle_event(self, event: object) -> None:
        if isinstance(event, events.RevocationsFound):
            if event.author == self.member.key:
                self.revocations.learn(event.ids)
            else:
                self.revocations.learn_from(event.author, event.ids)
                self.webhooks.handle_revocations(event.author, event.ids)
        elif isinstance(event, events.HostedDeviceErased) and self.host is not None:
            self.host.handle_erased(event.device)
            self._history_trimmed()
        elif isinstance(event, events.RemoteInput):
            if view := self._views.get(event.person):
                view.attention.handle_remote_input(event.conversation)
        elif not self.file_service.handle_event(event):
            self._handle_chat_event(event)

    def _handle_delivered(self, item: object) -> None:
        if isinstance(item, ChatMessage):
            self._handle_message(item)
        elif isinstance(item, events.DeliverNews):
            self._watching[events.DeliverNews].notify(item)

    def _handle_message(self, message: ChatMessage) -> None:
        self.file_service.follow(message)
        self.delays.handle_message(message)
        self._refreshes.mark_arrival(message.conversation)
        self._watching[ChatMessage].notify(message)

    def _handle_chat_event(self, event: object) -> None:
        if isinstance(event, RosterChanged) and self.team_admin is not None:
            self.team_admin.roster_changed()
            self._refreshes.mark_all_changed()  # Admins moderate every public room.
        elif isinstance(event, events.PrivateRoomChanged):
            self._handle_room_changed(PrivateRoom(event.room))
        elif isinstance(event, events.PreferencesChanged | events.ChoicesShared):
            if shared := self._shared_preferences.get(event.person):
                shared.handle_event(event)
            return
        elif isinstance(event, events.MessagesDiscarded):
            self._messages_discarded(event.messages)
        elif isinstance(event, events.RuleChanged):
            self._refreshes.mark_changed(event.key.room)

        watchers = self._watching.get(type(event))
        if watchers is not None:
            watchers.notify(event)
        elif not self.people.handle_event(event):
            self.member.handle_event(event)

    def _messages_discarded(self, messages: tuple[ChatMessage, ...]) -> None:
        for conversation in dict.fromkeys(each.conversation for each in messages):
            self.message_service.revise(conversation)
            self._refreshes.mark_changed(conversation)

    def _batches_erased(self, erased: BatchesErased) -> None:
        """
        Notify the driver and the file service that log batches were erased from disk.

        This runs on the database's writer thread.
        """
        self.member.driver.feed_from_thread(erased)
        self._reactor.callFromThread(self.file_service.records_changed)

    def _readers_to_notify(self) -> list[tuple[PersonView, WarningReader]]:
        with suppress(RefusedError):
            self.view(self.people.owner)  # No client may have connected yet.
        return [(view, self.warning_reader(view)) for view in self._views.values()]

    def _stop_sharing_preferences(self) -> None:
        for shared in self._shared_preferences.values():
            shared.stop()

    def _share_preferences(self, person: PersonId) -> None:
        preferences = self._preferences.of(person)
        preferences.choices.watchers.add(self._preference_applied)
        self._shared_preferences[person] = SharedPreferences(
            chat_of(self.member.peer),
            person,
            preferences,
            self._reactor,
            feed=self.member.driver.feed,
            read=self.storage.read,
            write=self.storage.write,
            on_applied=self._preference_applied,
        )

    def _handle_room_changed(self, room: PrivateRoom) -> None:
        self._preferences.handle_rooms_changed()
        self.webhooks.handle_rooms_changed()
        self._refreshes.mark_changed(room)
        if is_group(room):
            # Another room of the same people may have become a duplicate.
            self._refreshes.mark_all_changed()

    def _preference_applied(self, target: Target | None) -> None:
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
        result, records = await self.storage.read(
            lambda reader: reader.with_people(query)
        )
        chat_of(self.member.peer).people.records.recall(records)
        return result

    def _follow_devices(self) -> bool:
        """Tell the revocations of a new roster, and return whether there is one."""
        roster = chat_of(self.member.peer).people.roster
        # One change to the roster can change hundreds of people.
        if roster is None or roster is self._followed_roster:
            return False
        self._followed_roster = roster
        self.revocations.follow_devices(session_creators(roster))
        return True

    def _person_changed(self, change: PersonChanged) -> None:
        if self._follow_devices():
            self.webhooks.handle_roster_changed()
        person = change.person.id
        if not Access(person, self.people.table, self.room_service).is_active:
            self._views.pop(person, None)
            if person in self._shared_preferences:
                # The hosted device is not on the roster yet, or no longer.
                self.people.take_offline(person)
                self.accounts.sign_out(person).addErrback(Failure.trap, StorageError)
            elif self._preferences.delete(person):
                self._clean_up(partial(forget_person, person=person))
        # A direct conversation is named after the other person.
        for viewer, view in self._views.items():
            if view.conversations.is_watched:
                self._refreshes.mark_changed(DirectConversation.between(viewer, person))

    def _clean_up(self, change: Callable[[sqlite3.Connection], None]) -> None:
        # The status reports a failing disk, and nobody can read what stays behind.
        self.storage.write(change).addErrback(Failure.trap, StorageError)

    def _conversation_lists(self) -> list[ConversationList]:
        return [view.conversations for view in self._views.values()]
