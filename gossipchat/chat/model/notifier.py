"""
Decide when to notify a person, and about which messages.

A ``Notifier`` serves one *recipient*: an open web page, a terminal or a push
subscription. It holds no messages. It remembers which conversations have changed, waits
a moment, and then asks what is still unread there. A message that has been read,
deleted or muted in the meantime therefore causes no notification, a burst becomes one
summary, and a failed delivery is retried by asking again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from msgspec import Struct

from gossipchat.chat.model.bodies import Written
from gossipchat.chat.model.conversation import Conversation, NotifyLevel, PublicRoom
from gossipchat.chat.model.conversation_info import ConversationInfo, ConversationKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.notification_info import NotificationInfo
from gossipchat.identity.person import PersonId
from gossipchat.types import SortPosition

TICK = 2.0
"""Seconds between two steps. Every message waits for at least one tick, in which a
client that shows it can report it as read, even from a linked device."""

MAX_BURST_WAIT = 6.0
"""Maximum seconds to wait for a pause in the messages."""

MAX_BACKFILL_WAIT = 60.0
"""Maximum seconds to wait for a backfill to end. New messages wait too, and one of them
may be urgent."""

READING_TIMEOUT = 60.0
"""Seconds after reading a message for which a person counts as reading."""

MAX_READING_WAIT = 300.0
"""Maximum seconds to wait for the person to stop reading elsewhere. A window that was
left open in a busy room never stops."""

STORM_SIZE = 10
"""Number of messages that make a bot's series a storm, whose rest is silent. Each of a
few alerts may be about a different fault."""

STORM_GAP = 60.0
"""Seconds of silence that end a bot's series of messages."""

MAX_STORM_DURATION = 900.0
"""Seconds after which a storm that is still going on causes another notification."""

MIN_RETRY_DELAY = 5.0
MAX_RETRY_DELAY = 120.0

MAX_NAMED_CONVERSATIONS = 3
"""Number of conversations that a summary lists."""

MAX_LINE_CHARACTERS = 200
"""Maximum length of a title or a body. Both must fit into one push message."""


class UnreadMessage(Struct, frozen=True, kw_only=True):
    """What a notification needs to know about an unread message."""

    n: int
    position: SortPosition
    sender: PersonId
    nick: str
    is_from_bot: bool
    excerpt: str
    is_for_person: bool
    """Whether it is a mention, a direct message or a reply in a followed thread."""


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


class ReadElsewhere(Struct, frozen=True):
    """The person has read something in another client, or on another device."""


class Tick(Struct, frozen=True, kw_only=True):
    """The delay of ``StartTick`` has passed."""

    is_backfilling: bool


class UnreadFound(Struct, frozen=True, kw_only=True):
    """The answer to ``FindUnread``."""

    conversations: Sequence[UnreadConversation]
    do_not_disturb: bool


class Delivered(Struct, frozen=True):
    """The recipient has accepted the notification of ``SendNotification``."""


class Failed(Struct, frozen=True):
    """A ``FindUnread`` or a ``SendNotification`` has failed."""


Event = (
    Resumed | MessageArrived | ReadElsewhere | Tick | UnreadFound | Delivered | Failed
)


# --- Effects --------------------------------------------------------------------------


class StartTick(Struct, frozen=True):
    """Report ``Tick`` after some seconds."""

    delay: float


class FindUnread(Struct, frozen=True, kw_only=True):
    """Look up the unread messages in a range of arrival numbers."""

    conversations: tuple[Conversation, ...] | None
    """The conversations to examine, or None for all of them."""
    first: int
    last: int


class SendNotification(Struct, frozen=True):
    """Pass a notification to the recipient."""

    notification: NotificationInfo


class SaveProgress(Struct, frozen=True):
    """Persist ``Notifier.handled``, if the recipient outlasts a restart."""


Effect = StartTick | FindUnread | SendNotification | SaveProgress

_BotInConversation = tuple[PersonId, Conversation]


@dataclass(kw_only=True)
class _Series:
    """A bot's messages in a conversation, from one that has caused a notification."""

    notified_at: float
    last_message_at: float
    size: int = 0
    """The number of messages. Counting stops once they are a storm."""
    silent_until: int = 0
    """The arrival number of the storm's last message."""

    @property
    def is_storm(self) -> bool:
        return self.size >= STORM_SIZE

    def has_ended(self, now: float) -> bool:
        return now - self.last_message_at >= STORM_GAP

    def is_over(self, now: float) -> bool:
        """Return whether the next message needs a notification, even in a storm."""
        return self.has_ended(now) or now - self.notified_at >= MAX_STORM_DURATION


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
        self._changed: dict[Conversation | None, int] = {}
        """The last arrival in each conversation that may deserve a notification. The
        key None stands for every conversation."""
        self._ripe = 0
        """The arrival number up to which messages will have waited at the next tick."""
        self._examined = 0
        """The last arrival number of the latest ``FindUnread``."""
        self._waiting_since = 0.0
        self._read_at = -inf
        self._retry_delay = MIN_RETRY_DELAY
        self._series: dict[_BotInConversation, _Series] = {}
        self._bots_in_delivery: Counter[_BotInConversation] = Counter()

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle an event at a monotonic time in seconds."""
        match event:
            case Resumed(newest=newest):
                self._newest = newest
                return self._mark_changed(None, now)
            case MessageArrived():
                return self._handle_message(event, now)
            case ReadElsewhere():
                self._read_at = now
                return []
            case Tick(is_backfilling=is_backfilling):
                return self._handle_timer(now, is_backfilling=is_backfilling)
            case UnreadFound():
                return self._handle_unread(event, now)
            case Delivered():
                for bot, count in self._bots_in_delivery.items():
                    self._record_notification(bot, count, now)
                return self._finish(now)
            case Failed():
                delay = self._retry_delay
                self._retry_delay = min(2 * delay, MAX_RETRY_DELAY)
                self._waiting_since = now + delay
                return [self._start_timer(delay)]

    def _handle_message(self, event: MessageArrived, now: float) -> list[Effect]:
        message = event.message
        self._newest = message.n
        if self.handled is None:
            self.handled = message.n - 1
        if self._may_deserve_notification(event):
            series = self._series.get((message.sender, message.conversation))
            if series is not None and not series.has_ended(now):
                series.last_message_at = now
            if series is None or not series.is_storm or series.is_over(now):
                return self._mark_changed(message.conversation, now)
            series.silent_until = message.n
        if not self._changed:
            self.handled = message.n
        return []

    def _may_deserve_notification(self, event: MessageArrived) -> bool:
        """Rule out most messages, so that they cause no database query."""
        message = event.message
        if message.sender == self._person or not isinstance(message.body, Written):
            return False
        # Only the database knows whom a reply answers, and who follows a thread.
        is_reply = message.reply_to is not None or message.thread is not None
        return event.is_mention or is_reply or event.level is NotifyLevel.ALL

    def _mark_changed(
        self, conversation: Conversation | None, now: float
    ) -> list[Effect]:
        # While anything has changed, one timer, query or delivery is under way.
        was_idle = not self._changed
        self._changed[conversation] = self._newest
        if not was_idle:
            return []
        self._waiting_since = now
        return [self._start_timer(TICK)]

    def _start_timer(self, delay: float) -> StartTick:
        self._ripe = self._newest
        return StartTick(delay)

    def _handle_timer(self, now: float, *, is_backfilling: bool) -> list[Effect]:
        waited = now - self._waiting_since
        is_bursting = max(self._changed.values()) > self._ripe
        is_reading = now - self._read_at < READING_TIMEOUT
        if (
            (is_bursting and waited < MAX_BURST_WAIT)
            or (is_backfilling and waited < MAX_BACKFILL_WAIT)
            or (is_reading and waited < MAX_READING_WAIT)
        ):
            return [self._start_timer(TICK)]
        self._examined = self._ripe
        changed = tuple(each for each in self._changed if each is not None)
        find = FindUnread(
            conversations=None if None in self._changed else changed,
            first=(self.handled or 0) + 1,
            last=self._examined,
        )
        return [find]

    def _handle_unread(self, event: UnreadFound, now: float) -> list[Effect]:
        due = [
            (info, message)
            for info, messages in event.conversations
            for message in messages
            if _deserves_notification(info, message)
            and not self._is_part_of_storm(info, message)
        ]
        self._silence_new_storms(_count_by_bot(due), now)
        due = [pair for pair in due if not self._is_part_of_storm(*pair)]
        if not due or event.do_not_disturb:
            return self._finish(now)
        self._bots_in_delivery = _count_by_bot(due)
        return [
            SendNotification(_describe(due, shows_private_text=self.shows_private_text))
        ]

    def _is_part_of_storm(self, info: ConversationInfo, message: UnreadMessage) -> bool:
        series = self._series.get((message.sender, info.conversation))
        return series is not None and message.n <= series.silent_until

    def _silence_new_storms(
        self, counts: Counter[_BotInConversation], now: float
    ) -> None:
        """Silence the messages that make a storm of a series that has notified."""
        for bot, count in counts.items():
            series = self._series.get(bot)
            if series and not series.is_over(now) and series.size + count >= STORM_SIZE:
                series.size += count
                series.silent_until = self._newest

    def _record_notification(
        self, bot: _BotInConversation, count: int, now: float
    ) -> None:
        earlier = self._series.get(bot)
        series = _Series(notified_at=now, last_message_at=now, size=count)
        if earlier is not None and not earlier.has_ended(now):
            series.size += earlier.size
        if series.is_storm:
            series.silent_until = self._newest
        self._series[bot] = series

    def _finish(self, now: float) -> list[Effect]:
        """Move past the examined messages, and go on to any that have arrived since."""
        self._retry_delay = MIN_RETRY_DELAY
        self._changed = {
            conversation: n
            for conversation, n in self._changed.items()
            if n > self._examined
        }
        self.handled = self._examined if self._changed else self._newest
        self._series = {
            bot: series
            for bot, series in self._series.items()
            if series.silent_until > self.handled or not series.has_ended(now)
        }
        if not self._changed:
            return [SaveProgress()]
        self._waiting_since = now
        return [SaveProgress(), self._start_timer(TICK)]


def _deserves_notification(info: ConversationInfo, message: UnreadMessage) -> bool:
    if info.is_muted or info.is_archived or info.notify is NotifyLevel.NONE:
        return False
    return message.is_for_person or (info.notify is NotifyLevel.ALL and info.is_joined)


def _count_by_bot(
    due: Iterable[tuple[ConversationInfo, UnreadMessage]],
) -> Counter[_BotInConversation]:
    return Counter(
        (message.sender, info.conversation)
        for info, message in due
        if message.is_from_bot
    )


def _describe(
    due: Sequence[tuple[ConversationInfo, UnreadMessage]], *, shows_private_text: bool
) -> NotificationInfo:
    info, latest = max(due, key=lambda pair: pair[1].position)
    if any(other.id != info.id for other, _ in due):
        title = f"{len(due)} new messages"
        body = _list_conversations(other.name for other, _ in due)
    else:
        # The title has the nick, because a display name could be anyone's.
        title = latest.nick
        if info.kind is not ConversationKind.DIRECT:
            title += f" in {info.name}"
        if len(due) > 1:
            title += f" (+{len(due) - 1} more)"
        may_quote = shows_private_text or isinstance(info.conversation, PublicRoom)
        body = latest.excerpt if may_quote else "New message"
    return NotificationInfo(
        title=_shorten(title),
        body=_shorten(body),
        message=str(latest.position.id),
        conversation=info.id,
        count=len(due),
    )


def _list_conversations(names: Iterable[str]) -> str:
    """Summarize the messages' conversations, as in ``#ops (3), @bert (1)``."""
    counts = Counter(names)
    named = counts.most_common(MAX_NAMED_CONVERSATIONS)
    text = ", ".join(f"{name} ({count})" for name, count in named)
    others = len(counts) - len(named)
    return f"{text} and {others} more" if others else text


def _shorten(line: str) -> str:
    if len(line) <= MAX_LINE_CHARACTERS:
        return line
    return line[: MAX_LINE_CHARACTERS - 1] + "…"
