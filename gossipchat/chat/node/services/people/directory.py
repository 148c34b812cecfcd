"""People and their presence, as frontends see and change them."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Any, TypeVar

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import HandleTakenError, RateLimitError
from gossipchat.base.token_bucket import TokenBucket
from gossipchat.base.types import AuthorKey, NodeName, PersonId
from gossipchat.base.wording import join_with_and
from gossipchat.chat.model.presence_types import (
    PeopleEdited,
    Presence,
    SessionsChanged,
    SessionState,
)
from gossipchat.chat.node.services.people.server_names import server_names
from gossipchat.chat.protocol.machine import Chat
from gossipchat.chat.team.identity.statements import (
    AnnouncedWebhook,
    PersistPeople,
    ServerProfile,
)
from gossipchat.chat.team.person import (
    OWNER,
    AccountId,
    Person,
    PersonChanged,
    PersonKind,
    ServerChanged,
)
from gossipchat.cluster.member.async_utils import Unsubscribe, Watchers

Watchable = TypeVar("Watchable", PersonChanged, ServerChanged, Presence)

ACCOUNT_ID_BYTES = 8

RENAME_BURST = 20
RENAME_INTERVAL = 1.0
"""Seconds between two renames of anyone but the owner, once the burst is used up. Each
rename is an entry that every node stores and announces to its clients."""


class PeopleService:
    """
    Everyone that this node knows, and the sessions of those who use this node.

    Read ``table`` and ``presence`` directly, but make changes only through this class,
    which has them saved and published. Changes take effect immediately.

    Args:
        chat: The chat state machine.
        feed: Passes an event to that state machine.
        now: Returns the reactor's time in seconds.
        member_name: Returns the name of the member with a key, even if it has no chat.
        persist: Writes records to the database, and fires once they are on disk.

    Attributes:
        owner: The ID of the person who runs this node.
        table: Everyone's nick, devices and keys.
        presence: Who is online.
    """

    def __init__(
        self,
        chat: Chat,
        feed: Callable[[PeopleEdited | SessionsChanged], None],
        now: Callable[[], float],
        member_name: Callable[[AuthorKey], NodeName | None],
        persist: Callable[[PersistPeople], Deferred[None]],
    ) -> None:
        self._chat = chat
        self.table = chat.people
        self.presence = chat.presence
        self._feed = feed
        self._now = now
        self._member_name = member_name
        self._persist = persist
        self._rename_limiters: dict[PersonId, TokenBucket] = {}
        self.owner = chat.people.owner
        self._sessions: dict[PersonId, list[OnlineSession]] = {}
        self._browser_states = BoundedDict[str, SessionState]()
        self._watchers: dict[type, Watchers[Any]] = {
            kind: Watchers() for kind in (PersonChanged, ServerChanged, Presence)
        }

    # --- Reading ----------------------------------------------------------------------

    def host_nick(self, person: Person) -> str | None:
        """
        Name whoever else can read a person's conversations because they host them.

        That is the nick of a computer's owner, or "the server NAME". The result
        is None if the person uses only their own computers.
        """
        if person.kind is PersonKind.OWNER:
            nodes = [self.table.devices.node_of(device) for device in person.devices]
            hosts = [node for node in nodes if node not in person.devices]
        else:
            hosts = list(person.devices[:1])
        names = []
        for host in hosts:
            owner = self.table.get(self.table.devices.person_on(host, OWNER))
            if owner.kind is PersonKind.SERVER:
                names.append(f"the server {self.device_label(host)}")
            else:
                names.append(owner.nick)
        return join_with_and(list(dict.fromkeys(names))) or None

    def hosted_devices(self) -> dict[AuthorKey, tuple[AuthorKey, ...]]:
        """Return the team's hosted devices, each with all devices of its person."""
        roster = self.table.roster
        if roster is None:
            return {}
        return {
            device: self.table.devices.of(person)
            for device, person in roster.devices.items()
            if device in roster.hosts
        }

    def uses_this_node(self, id: PersonId) -> bool:
        """Return whether this node is or hosts one of a person's devices."""
        return self._chat.handovers.local_key in map(
            self.table.devices.node_of, self.table.devices.of(id)
        )

    def node_name(self, device: AuthorKey) -> NodeName:
        """
        Return a device's last known member name, or else the start of its key.

        A hosted device has the name of its host.
        """
        device = self.table.devices.node_of(device)
        name = self._member_name(device) or self.table.devices.name_of(device)
        if name is not None:
            return NodeName(name)
        return self.presence.node_name(device)

    def device_label(self, device: AuthorKey) -> str:
        """Return ``node_name``, except that a server has the name that people know."""
        node = self.table.devices.node_of(device)
        roster = self.table.roster
        if roster is None or node not in roster.servers:
            return self.node_name(device)
        return server_names(self.table)[node] or self.node_name(device)

    def member_label(self, name: NodeName) -> str:
        """Return a member's name, except that a server has the one that people know."""
        servers = server_names(self.table).items()
        labels = (label for key, label in servers if self.node_name(key) == name)
        return next(labels, name)

    def has_sessions(self) -> bool:
        """Return whether any person is currently online through this node."""
        return bool(self._sessions)

    def watch(
        self, kind: type[Watchable], watcher: Callable[[Watchable], None]
    ) -> Unsubscribe:
        """Call a watcher with every event of one type."""
        return self._watchers[kind].add(watcher)

    # --- Changes ----------------------------------------------------------------------

    def create_bot(self, handle: str) -> Person:
        """
        Add a bot to this node.

        Raises:
            UsageError: The handle is invalid.
            HandleTakenError: Someone else has the handle.
            RefusedError: This node has too many people.
        """
        account = AccountId(secrets.token_hex(ACCOUNT_ID_BYTES))
        person = self.table.local.create_bot(account, handle)
        self._feed(PeopleEdited())
        return person

    def bot(self, handle: str) -> Person:
        """
        Return this node's bot with the given handle, creating the bot on first use.

        If the handle is the owner's handle or nick, the owner is returned instead.

        Raises:
            UsageError: The handle is invalid.
            HandleTakenError: The handle belongs to someone who is not a bot.
        """
        person = self.table.nicks.find_local(handle)
        if person is None:
            shown = self.table.nicks.find(handle)
            if shown is None or self.table.devices.local_account(shown.id) is None:
                return self.create_bot(handle)
            person = shown
        if person.id != self.owner and person.kind is not PersonKind.BOT:
            raise HandleTakenError(
                f"the nick {handle} belongs to another user of this node; choose a"
                " different one"
            )
        return person

    def save(self, id: PersonId) -> Deferred[None]:
        """
        Wait until a loaded person's record is on disk, or fail with ``StorageError``.

        Records are otherwise saved in the background. Call this before writing a file
        that refers to a new person, because the file could outlast them in a crash.
        """
        return self._persist(PersistPeople(records=(self.table.records.by_id[id],)))

    def rename(
        self, id: PersonId, handle: str | None = None, name: str | None = None
    ) -> Person:
        """
        Change a local person's handle or display name. None leaves a value unchanged.

        Raises:
            UsageError: The handle or display name is invalid.
            HandleTakenError: Someone else has the handle.
            RateLimitError: The person has been renamed too often.
        """
        limiter = self._rename_limiters.get(id) or TokenBucket(
            burst=RENAME_BURST, interval=RENAME_INTERVAL
        )
        if wait := limiter.time_until_token(self._now()):
            raise RateLimitError(
                f"you are changing your name too often; try again in {wait:.1f} s",
                retry_after=wait,
            )
        person = self.table.local.rename(id, handle, name)
        if id != self.owner:
            limiter.spend(self._now())
            self._rename_limiters[id] = limiter
        self._feed(PeopleEdited())
        return person

    def announce(self, profile: ServerProfile) -> None:
        """As a server, publish a profile unless it is the current one."""
        self.table.local.announce(profile)
        if self.table.has_changes:
            self._feed(PeopleEdited())

    def announce_webhooks(
        self, webhooks: dict[PersonId, list[AnnouncedWebhook]]
    ) -> None:
        """Publish the webhooks of all local bots."""
        self.table.local.announce_webhooks(webhooks)
        if self.table.has_changes:
            self._feed(PeopleEdited())

    def remove(self, id: PersonId) -> None:
        """Remove a bot, end its sessions, and release its handle."""
        self.table.local.remove(id)
        self.take_offline(id)

    def take_offline(self, id: PersonId) -> None:
        """End the sessions of someone who no longer uses this node."""
        self._rename_limiters.pop(id, None)
        self._sessions.pop(id, None)
        self._publish(id)

    def count_admin_sign_in(self, id: PersonId) -> None:
        """Announce that an admin has been given a way to sign in as a hosted person."""
        self.table.local.count_admin_sign_in(id)
        self._feed(PeopleEdited())

    def accept_key(self, id: PersonId, by: PersonId) -> Person:
        """
        Record that a local person trusts someone's changed key.

        The owner's decision applies to everyone on this node.
        """
        person = self.table.trust.accept_key(id, by)
        self._feed(PeopleEdited())
        return person

    def go_online(self, id: PersonId, browser: str | None = None) -> OnlineSession:
        """
        Open a session for a local person, who stays online while any session is open.

        ``browser`` identifies the client's browser, if it is a tab. A browser's tabs
        share one away message, which outlasts them, so that a reload does not clear it.

        Raises:
            RefusedError: The person is not on this node, or too many people are online.
        """
        state = self._browser_states.get(browser or "", SessionState())
        state = self.presence.validate_session(id, state)
        session = OnlineSession(self, id, state, browser)
        self._sessions.setdefault(id, []).append(session)
        self._publish(id)
        return session

    def handle_event(self, event: object) -> bool:
        """
        Pass a people or presence event to its watchers. Return False for other events.
        """
        watchers = self._watchers.get(type(event))
        if watchers is None:
            return False
        watchers.notify(event)
        return True

    # --- Called by sessions -----------------------------------------------------------

    def _is_open(self, session: OnlineSession) -> bool:
        return session in self._sessions.get(session.person, ())

    def _update(self, session: OnlineSession, state: SessionState) -> None:
        if not self._is_open(session):
            return
        session.state = self.presence.validate_session(session.person, state)
        if session.browser is not None:
            self._browser_states.put(session.browser, session.state)
            for other in self._sessions[session.person]:
                if other.browser == session.browser:
                    other.state = session.state
        self._publish(session.person)

    def _end(self, session: OnlineSession) -> None:
        if not self._is_open(session):
            return
        self._sessions[session.person].remove(session)
        if not self._sessions[session.person]:
            del self._sessions[session.person]
        self._publish(session.person)

    def _publish(self, id: PersonId) -> None:
        states = tuple(session.state for session in self._sessions.get(id, ()))
        self._feed(SessionsChanged(person=id, sessions=states))


class OnlineSession:
    """
    One client of a local person, such as an IRC connection or a browser tab.

    Others see the combined state of all of a person's sessions. A method that raises
    ``UsageError`` changes nothing, and a session that has ended ignores changes.

    Attributes:
        person: The person's ID.
        state: This session's away message.
        browser: Identifies the browser that the session is a tab of, if any.
    """

    def __init__(
        self,
        service: PeopleService,
        person: PersonId,
        state: SessionState,
        browser: str | None,
    ) -> None:
        self._service = service
        self.person = person
        self.state = state
        self.browser = browser

    def away(self, reason: str | None) -> None:
        """
        Mark this session as away, or as back if the reason is None.

        The person appears away only when all of their sessions are.
        """
        self._service._update(self, replace(self.state, away=reason))

    def end(self) -> None:
        """End the session. This is idempotent."""
        self._service._end(self)
