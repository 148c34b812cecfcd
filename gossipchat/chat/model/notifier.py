"""
Decide when to notify a person, and about which messages.

A ``Notifier`` serves one *recipient*: an open web page, a terminal or a push
subscription. It holds no messages. It remembers which conversations have changed, waits
a moment, and then asks what is still unread there. A message that has been read,
deleted or muted in the meantime therefore causes no notification, and a failed delivery
is retried by asking again.

A conversation's first message notifies at once. Those that follow within
``COMBINE_INTERVAL`` are combined into one notification at the end of that time. In a
conversation in which the person is active, each message first waits for ``INPUT_WAIT``.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import NamedTuple

from msgspec import Struct

from gossipchat.base.backoff import backoff
from gossipchat.base.types import PersonId, SortPosition
from gossipchat.base.wording import shorten
from gossipchat.chat.model.bodies import Invitation, Written
from gossipchat.chat.model.conversation import Conversation, NotifyLevel, PublicRoom
from gossipchat.chat.model.conversation_info import ConversationInfo, ConversationKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.notification_info import NotificationInfo

TICK = 2.0
"""Seconds between two steps. Every message waits for at least one tick, in which a
client that shows it can report it as read, even from a linked device."""

GATHER_DELAY = 0.25
"""Seconds before the first tick starts. Messages that arrive together, as they do after
an outage, then cause one notification."""

COMBINE_INTERVAL = 10.0
"""Minimum seconds between two notifications about the same conversation."""

MAX_BACKFILL_WAIT = 60.0
"""Maximum seconds to wait for a backfill to end. New messages wait too, and one of them
may be urgent."""

INPUT_WAIT = 30.0
"""Seconds that a message waits if the person was active in its conversation when it
arrived. Their next input marks it as read, so a phone stays quiet during a chat."""

MIN_RETRY_DELAY = 5.0
MAX_RETRY_DELAY = 120.0

MAX_NAMED_CONVERSATIONS = 3
"""Number of conversations that a summary lists."""

MAX_SHOWN_COUNT = 99
"""Largest exact count. Storage finds only the latest hundred unread messages."""

MAX_LINE_CHARACTERS = 200
"""Maximum length of a title or a body. Both must fit into one push message."""


class UnreadMessage(Struct, frozen=True, kw_only=True):
    """What a notification needs to know about an unread message."""

    position: SortPosition
    nick: str
    excerpt: str
    is_for_person: bool
    """Whether it is a mention, a direct message or a reply in a followed thread."""
    is_personal: bool
    """Whether it is a mention by name or a direct message."""


class UnreadConversation(NamedTuple):
    """A conversation's state, and its unread messages from people who are not muted."""

    info: ConversationInfo
    messages: Sequence[UnreadMessage]


# --- Events ---------------------------------------------------------------------------


class Resumed(Struct, frozen=True, kw_only=True):
    """The node has restarted, and may have messages that were never handled."""

    newest: int


class MessageArrived(Struct, frozen=True, kw_only=True):
    """A message of any kind that the person may read has become visible."""

    message: ChatMessage
    is_mention: bool
    level: NotifyLevel


class Tick(Struct, frozen=True, kw_only=True):
    """The delay of ``StartTick`` has passed."""

    is_backfilling: bool
    attended: Set[Conversation] = frozenset()
    """The conversations in which the person has recently given input."""
    hidden: Set[Conversation] = frozenset()
    """Those whose last input was on the recipient, which no longer shows them."""


class UnreadFound(Struct, frozen=True, kw_only=True):
    """The answer to ``FindUnread``."""

    conversations: Sequence[UnreadConversation]
    do_not_disturb: bool


class Delivered(Struct, frozen=True):
    """The recipient has accepted the notification of ``SendNotification``."""


class Failed(Struct, frozen=True):
    """A ``FindUnread`` or a ``SendNotification`` has failed."""


Event = Resumed | MessageArrived | Tick | UnreadFound | Delivered | Failed


# --- Effects --------------------------------------------------------------------------


class StartTick(Struct, frozen=True):
    """Report ``Tick`` after some seconds."""

    delay: float


class FindUnread(Struct, frozen=True, kw_only=True):
    """Look up the unread messages in ranges of arrival numbers."""

    first: Mapping[Conversation | None, int]
    """Where to start in each conversation. The key None stands for all of them."""
    last: int
    earlier_last: Mapping[Conversation | None, int] = {}
    """Where to stop instead, in the conversations whose later messages still wait."""

    @property
    def conversations(self) -> tuple[Conversation, ...] | None:
        """The conversations to examine, or None for all of them."""
        named = tuple(each for each in self.first if each is not None)
        return None if None in self.first else named

    def merged(self, shown_as: Callable[[Conversation], Conversation]) -> FindUnread:
        """Return the same lookup, with each conversation as it is shown now."""
        first: dict[Conversation | None, int] = {}
        for conversation, n in self.first.items():
            shown = None if conversation is None else shown_as(conversation)
            first[shown] = min(n, first.get(shown, n))
        earlier_last: dict[Conversation | None, int] = {
            shown_as(conversation): n
            for conversation, n in self.earlier_last.items()
            if conversation is not None
        }
        return FindUnread(first=first, last=self.last, earlier_last=earlier_last)

    def first_in(self, conversation: Conversation) -> int:
        """Return the arrival number at which to start in a conversation."""
        starts = (self.first[key] for key in (conversation, None) if key in self.first)
        return min(starts, default=min(self.first.values()))

    def last_in(self, conversation: Conversation | None) -> int:
        """Return the arrival number at which to stop in a conversation."""
        return self.earlier_last.get(conversation, self.last)


class SendNotification(Struct, frozen=True):
    """Pass a notification to the recipient."""

    notification: NotificationInfo


class SaveProgress(Struct, frozen=True):
    """Persist ``Notifier.handled``, if the recipient outlasts a restart."""


Effect = StartTick | FindUnread | SendNotification | SaveProgress


@dataclass(kw_only=True)
class _Arrivals:
    """An inclusive range of arrival numbers."""

    first: int
    last: int
    is_attended: bool = False
    """Whether the person has been active in the conversation since the last of them."""


class Notifier:
    """
    The state machine for one recipient of a person's notifications.

    Args:
        person: The person to notify.
        handled: The arrival number after which to start, or None for the next message.
        shows_private_text: Whether notifications may quote private conversations.

    Attributes:
        handled: The arrival number up to which no notification is outstanding.
    """

    def __init__(
        self, person: PersonId, *, handled: int | None, shows_private_text: bool
    ) -> None:
        self.handled = handled
        self.shows_private_text = shows_private_text
        self._person = person
        self._newest = 0
        self._changed: dict[Conversation | None, _Arrivals] = {}
        """The arrivals in each conversation that may deserve a notification. The key
        None stands for every conversation."""
        self._ripe = 0
        """The arrival number up to which messages will have waited at the next tick."""
        self._lookup = FindUnread(first={}, last=0)
        """The latest lookup."""
        self._waiting_since = 0.0
        self._recent_ticks: deque[tuple[float, int]] = deque()
        """The time of each tick within ``INPUT_WAIT``, and the newest arrival then."""
        self._overdue = 0
        """The arrival number up to which messages have waited for ``INPUT_WAIT``."""
        self._retries = 0
        self._in_delivery: list[Conversation] = []
        """The conversations that the latest notification is about."""
        self._notified_at: dict[Conversation | None, float] = {}
        """The conversations that have notified within ``COMBINE_INTERVAL``."""

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle an event at a monotonic time in seconds."""
        match event:
            case Resumed(newest=newest):
                self._newest = newest
                return self._mark_changed(None, (self.handled or 0) + 1, now)
            case MessageArrived():
                return self._handle_message(event, now)
            case Tick():
                return self._handle_timer(event, now)
            case UnreadFound():
                return self._handle_unread(event, now)
            case Delivered():
                for conversation in self._in_delivery:
                    self._notified_at[conversation] = now
                return self._finish(now)
            case Failed():
                delay = backoff(self._retries, MIN_RETRY_DELAY, MAX_RETRY_DELAY)
                self._retries += 1
                self._waiting_since = now + delay
                return [self._start_timer(delay)]

    def _handle_message(self, event: MessageArrived, now: float) -> list[Effect]:
        message = event.message
        self._newest = message.n
        if self.handled is None:
            self.handled = message.n - 1
        if self._may_deserve_notification(event):
            return self._mark_changed(message.conversation, message.n, now)
        if not self._changed:
            self.handled = message.n
        return []

    def _may_deserve_notification(self, event: MessageArrived) -> bool:
        """Rule out most messages, so that they cause no database query."""
        message = event.message
        if message.sender == self._person:
            return False
        if isinstance(message.body, Invitation):
            return message.body.person == self._person
        if not isinstance(message.body, Written):
            return event.is_mention
        # Only the database knows whom a reply answers, and who follows a thread.
        is_reply = message.reply_to is not None or message.thread is not None
        return event.is_mention or is_reply or event.level is NotifyLevel.ALL

    def _mark_changed(
        self, conversation: Conversation | None, first: int, now: float
    ) -> list[Effect]:
        # While anything has changed, one timer, query or delivery is under way.
        was_idle = not self._changed
        self._changed.setdefault(conversation, _Arrivals(first=first, last=first))
        self._changed[conversation].last = self._newest
        self._changed[conversation].is_attended = False
        if not was_idle:
            return []
        self._waiting_since = now
        return [self._start_timer(GATHER_DELAY)]

    def _start_timer(self, delay: float) -> StartTick:
        self._ripe = self._newest
        return StartTick(delay)

    def _handle_timer(self, tick: Tick, now: float) -> list[Effect]:
        self._track_input_wait(tick, now)
        waited = now - self._waiting_since
        self._notified_at = {
            conversation: time
            for conversation, time in self._notified_at.items()
            if now - time < COMBINE_INTERVAL
        }
        due = {
            conversation: arrivals.first
            for conversation, arrivals in self._changed.items()
            if conversation not in self._notified_at
            if not arrivals.is_attended or arrivals.first <= self._overdue
        }
        if (
            not due
            or waited < TICK
            or (tick.is_backfilling and waited < MAX_BACKFILL_WAIT)
        ):
            return [self._start_timer(TICK)]
        earlier_last = {
            conversation: self._overdue
            for conversation in due
            if self._changed[conversation].is_attended
        }
        self._lookup = FindUnread(first=due, last=self._ripe, earlier_last=earlier_last)
        return [self._lookup]

    def _track_input_wait(self, tick: Tick, now: float) -> None:
        """Note which conversations wait for input, and which messages have waited."""
        for conversation in self._changed.keys() & tick.attended:
            self._changed[conversation].is_attended = True
        for conversation in self._changed.keys() & tick.hidden:
            self._changed[conversation].is_attended = False
        self._recent_ticks.append((now, self._newest))
        while now - self._recent_ticks[0][0] >= INPUT_WAIT:
            _, self._overdue = self._recent_ticks.popleft()

    def _handle_unread(self, event: UnreadFound, now: float) -> list[Effect]:
        due = [
            (info, message)
            for info, messages in event.conversations
            for message in messages
            if deserves_notification(info, is_for_person=message.is_for_person)
        ]
        if not due or event.do_not_disturb:
            return self._finish(now)
        self._in_delivery = [info.conversation for info, _ in due]
        return [
            SendNotification(_describe(due, shows_private_text=self.shows_private_text))
        ]

    def _finish(self, now: float) -> list[Effect]:
        """Move past the examined messages, and go on to any that have arrived since."""
        self._retries = 0
        for conversation in self._lookup.first:
            arrivals = self._changed[conversation]
            arrivals.first = self._lookup.last_in(conversation) + 1
            if arrivals.first > arrivals.last:
                del self._changed[conversation]
        if not self._changed:
            self.handled = self._newest
            return [SaveProgress()]
        self.handled = min(arrivals.first for arrivals in self._changed.values()) - 1
        self._waiting_since = now
        return [SaveProgress(), self._start_timer(TICK)]


def deserves_notification(info: ConversationInfo, *, is_for_person: bool) -> bool:
    """Return whether an unread message notifies. See ``UnreadMessage``."""
    if info.is_muted or info.is_archived or info.notify is NotifyLevel.NONE:
        return False
    return is_for_person or (info.notify is NotifyLevel.ALL and info.is_joined)


def _describe(
    due: Sequence[tuple[ConversationInfo, UnreadMessage]], *, shows_private_text: bool
) -> NotificationInfo:
    """Show the latest personal message, or else the latest one, and count the rest."""
    info, shown = max(due, key=lambda pair: (pair[1].is_personal, pair[1].position))
    # The title has the nick, because a display name could be anyone's.
    title = shown.nick
    if info.kind is not ConversationKind.DIRECT:
        title += f" in {info.name}"
    may_quote = shows_private_text or isinstance(info.conversation, PublicRoom)
    body = shown.excerpt if may_quote else "New message"
    if any(other.id != info.id for other, _ in due):
        body = f"{title}: {body}"
        title = "New messages: " + _list_conversations(other.name for other, _ in due)
    elif len(due) > MAX_SHOWN_COUNT:
        title += f" ({MAX_SHOWN_COUNT}+ more)"
    elif len(due) > 1:
        title += f" (+{len(due) - 1} more)"
    return NotificationInfo(
        title=shorten(title, MAX_LINE_CHARACTERS),
        body=shorten(body, MAX_LINE_CHARACTERS),
        message=str(shown.position.id),
        conversation=info.id,
        count=len(due),
    )


def _list_conversations(names: Iterable[str]) -> str:
    """Summarize the messages' conversations, as in ``#ops (3), @bert (1)``."""
    counts = Counter(names)
    named = counts.most_common(MAX_NAMED_CONVERSATIONS)
    text = ", ".join(f"{name} ({_format_count(count)})" for name, count in named)
    others = len(counts) - len(named)
    return f"{text} and {others} more" if others else text


def _format_count(count: int) -> str:
    return f"{MAX_SHOWN_COUNT}+" if count > MAX_SHOWN_COUNT else str(count)
