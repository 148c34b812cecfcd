"""Run a ``Notifier`` for each recipient of one local person's notifications."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Set
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.errors import GossipChatError
from gossipchat.base.invisible import escape_invisible
from gossipchat.chat.model import notifier
from gossipchat.chat.model.bodies import Addition, Invitation
from gossipchat.chat.model.conversation import (
    Conversation,
    NotifyLevel,
    PrivateRoom,
    is_direct,
)
from gossipchat.chat.model.conversation_info import ConversationInfo
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.notification_info import NotificationInfo
from gossipchat.chat.model.spans import mentioned_people
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.attention import Attention, is_for_person
from gossipchat.chat.node.services.messaging.conversations import ConversationList
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.messaging.reading import Reading
from gossipchat.chat.node.services.people.choices import NOTIFY
from gossipchat.chat.node.services.people.do_not_disturb import DoNotDisturb
from gossipchat.chat.node.services.people.preferences import Preferences
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.reading.unread import (
    UnreadQuery,
    invitations_between,
    is_mention,
    mentioned_by_edits,
    unread_between,
)
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.async_utils import (
    CoalescedCall,
    Unsubscribe,
    Watchers,
    deferred,
)

log = Logger()

ANNOUNCEMENT_RETRY_DELAY = 30.0


class _Announcement(NamedTuple):
    notification: NotificationInfo
    is_current: Callable[[], bool]
    must_wait: Callable[[], bool]


class PersonNotifications:
    """
    The source of one person's notifications. See ``PersonView.notifications``.

    Nothing is computed unless there is a recipient.
    """

    def __init__(
        self,
        reactor: IReactorTime,
        *,
        people: People,
        messages: MessageService,
        access: Access,
        preferences: Preferences,
        conversations: ConversationList,
        reading: Reading,
        attention: Attention,
        do_not_disturb: DoNotDisturb,
        watch_messages: Callable[[Callable[[ChatMessage], None]], Unsubscribe],
    ) -> None:
        self._reactor = reactor
        self._people = people
        self._messages = messages
        self._access = access
        self._preferences = preferences
        self._conversations = conversations
        self._reading = reading
        self._attention = attention
        self._do_not_disturb = do_not_disturb
        self._watch_messages = watch_messages
        self._announcements: Watchers[_Announcement] = Watchers()
        self._unheard: list[_Announcement] = []

    def announce(
        self, notification: NotificationInfo, is_current: Callable[[], bool]
    ) -> None:
        """
        Send the recipients a notification that is not about a message.

        It leaves nothing unread to be found later. It therefore waits for a recipient
        and for do not disturb to end, and is retried, while ``is_current`` is true.
        """
        announcement = _Announcement(
            notification, is_current, must_wait=lambda: self._do_not_disturb.is_on
        )
        self._unheard = [each for each in self._unheard if each.is_current()]
        if not self._announcements:
            self._unheard.append(announcement)
        self._announcements.notify(announcement)

    def add_recipient(
        self,
        deliver: Callable[[NotificationInfo], object],
        *,
        shows_private_text: bool,
        client: Hashable = None,
        handled: int | None = None,
        on_progress: Callable[[], object] = lambda: None,
    ) -> Recipient:
        """
        Start notifying a recipient, until the caller calls ``Recipient.stop``.

        Args:
            deliver: Delivers a notification. It may return a Deferred. If it fails with
                a ``GossipChatError``, it is retried while the messages are unread.
            shows_private_text: See ``Notifier``.
            client: See ``Attention.attended``.
            handled: See ``Notifier``.
            on_progress: Called when ``Notifier.handled`` is worth saving.
        """
        recipient = Recipient(
            notifier.Notifier(
                self._access.person,
                handled=handled,
                shows_private_text=shows_private_text,
            ),
            self._reactor,
            messages=self._messages,
            attended=partial(self._attention.attended, client),
            hidden=partial(self._attention.hidden_by, client),
            find_unread=self._find_unread,
            deliver=deliver,
            on_progress=on_progress,
        )

        def handle_message(message: ChatMessage) -> None:
            shown = self._access.groups.shown_as(message.conversation)
            arrived = notifier.MessageArrived(
                message=replace(message, conversation=shown),
                # Being added to the room can take effect just after its first message.
                is_mention=is_mention(message, self._access.person, is_member=True),
                level=self._preferences.choices.get(NOTIFY, shown),
            )
            recipient.feed(arrived)

        recipient.subscriptions.append(self._watch_messages(handle_message))
        recipient.subscriptions.append(self._announcements.add(recipient.announce))
        while self._unheard:
            recipient.announce(self._unheard.pop())
        return recipient

    @deferred
    async def _find_unread(self, request: notifier.FindUnread) -> notifier.UnreadFound:
        # The duplicates of a group may have been merged since the messages arrived.
        request = request.merged(self._access.groups.shown_as)
        found = [
            notifier.UnreadConversation(
                replace(info, name=escape_invisible(info.name)),
                await self._unread_in(info, request)
                + await self._invitations_to(info, request),
            )
            for info in await self._conversations.refresh(request.conversations)
        ]
        return notifier.UnreadFound(
            conversations=found, do_not_disturb=self._do_not_disturb.is_on
        )

    async def _unread_in(
        self, info: ConversationInfo, request: notifier.FindUnread
    ) -> list[notifier.UnreadMessage]:
        first = request.first_in(info.conversation)
        last = request.last_in(info.conversation)
        # An edit changes a conversation without changing its newest message.
        has_changed = info.conversation in request.first or info.newest >= first
        if not has_changed:
            return []
        devices = self._access.devices

        def find(reader: Reader, query: UnreadQuery) -> list[ChatMessage]:
            edited = mentioned_by_edits(reader, query, first, last)
            if not (info.unread or info.unread_threads):
                return edited
            return edited + unread_between(
                reader,
                replace(query, devices=devices),
                first,
                last,
                only_mentions=info.notify is not NotifyLevel.ALL,
            )

        messages = []
        # The list counts the messages of a group's duplicates as the group's own.
        for room in self._access.groups.with_duplicates(info.conversation):
            for level in Level:
                messages += await self._reading.query(room, find, level)
        return list(map(self._describe, messages))

    async def _invitations_to(
        self, info: ConversationInfo, request: notifier.FindUnread
    ) -> list[notifier.UnreadMessage]:
        """Find the invitation to a private room that the person has yet to open."""
        is_waiting = info.is_joined and not info.is_open and not info.is_group
        if not is_waiting or not isinstance(info.conversation, PrivateRoom):
            return []
        first = request.first_in(info.conversation)
        last = request.last_in(info.conversation)
        find = partial(invitations_between, first=first, last=last)
        invitations = await self._reading.query(info.conversation, find)
        return list(map(self._describe, invitations))

    def _describe(self, message: ChatMessage) -> notifier.UnreadMessage:
        sender = self._people.get(message.sender)
        if isinstance(message.body, Addition | Invitation):
            verb = "Added" if isinstance(message.body, Addition) else "Invited"
            return notifier.UnreadMessage(
                position=message.position,
                nick=sender.nick,
                excerpt=f"{verb} you to the room",
                is_for_person=True,
                is_personal=True,
            )
        is_named = self._access.person in mentioned_people(message.formatting or ())
        excerpt = message.as_parent().excerpt_text(
            lambda person: self._people.get(person).nick
        )
        return notifier.UnreadMessage(
            position=message.position,
            nick=sender.nick,
            excerpt=f"(Delayed) {excerpt}" if message.waited_ms else excerpt,
            is_for_person=is_for_person(self._access, message),
            is_personal=is_named or is_direct(message.conversation),
        )


class Recipient:
    """
    Carry out the effects of one ``Notifier``. See ``add_recipient``.

    Attributes:
        notifier: The state machine.
        subscriptions: The sources of its events, which end with ``stop``.
    """

    def __init__(
        self,
        machine: notifier.Notifier,
        reactor: IReactorTime,
        *,
        messages: MessageService,
        attended: Callable[[], Set[Conversation]],
        hidden: Callable[[], Set[Conversation]],
        find_unread: Callable[[notifier.FindUnread], Deferred[notifier.UnreadFound]],
        deliver: Callable[[NotificationInfo], object],
        on_progress: Callable[[], object],
    ) -> None:
        self.notifier = machine
        self.subscriptions: list[Callable[[], object]] = []
        self._reactor = reactor
        self._messages = messages
        self._attended = attended
        self._hidden = hidden
        self._find_unread = find_unread
        self._deliver = deliver
        self._on_progress = on_progress
        self._timer = CoalescedCall(reactor, self._handle_timer)
        self._last_backfill_at = 0.0
        self._is_stopped = False

    def feed(self, event: notifier.Event) -> None:
        """Pass an event to the state machine, and carry out its effects."""
        if self._is_stopped:
            return
        for effect in self.notifier.handle(event, self._reactor.seconds()):
            match effect:
                case notifier.StartTick(delay):
                    self._last_backfill_at = self._messages.last_backfill_at
                    self._timer.schedule(delay)
                case notifier.FindUnread():
                    self._find_unread(effect).addCallbacks(self.feed, self._fail)
                case notifier.SendNotification(notification):
                    delivery = maybeDeferred(partial(self._deliver, notification))
                    delivery.addCallbacks(self._handle_delivered, self._fail)
                case notifier.SaveProgress():
                    self._on_progress()

    def announce(self, announcement: _Announcement) -> None:
        """Deliver an announcement. See ``PersonNotifications.announce``."""

        def attempt() -> None:
            if self._is_stopped or not announcement.is_current():
                return
            if announcement.must_wait():
                retry()
            else:
                deliver = partial(self._deliver, announcement.notification)
                maybeDeferred(deliver).addErrback(retry)

        def retry(_: object = None) -> None:
            if not self._is_stopped:
                timer.schedule(ANNOUNCEMENT_RETRY_DELAY)

        timer = CoalescedCall(self._reactor, attempt)
        self.subscriptions.append(timer.cancel)
        timer.schedule(0)

    def stop(self) -> None:
        """Stop notifying the recipient. This is idempotent."""
        self._is_stopped = True
        self._timer.cancel()
        for unsubscribe in self.subscriptions:
            unsubscribe()

    def _handle_timer(self) -> None:
        is_backfilling = self._messages.last_backfill_at > self._last_backfill_at
        self.feed(
            notifier.Tick(
                is_backfilling=is_backfilling,
                attended=self._attended(),
                hidden=self._hidden(),
            )
        )

    def _handle_delivered(self, _: object) -> None:
        self.feed(notifier.Delivered())

    def _fail(self, failure: Failure) -> None:
        # The status reports a failing disk, and the push service its own failures.
        if not isinstance(failure.value, GossipChatError):
            log.failure("could not deliver a notification", failure=failure)
        self.feed(notifier.Failed())
