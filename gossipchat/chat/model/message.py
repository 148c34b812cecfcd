"""A chat message, as the node stores it and hands it to frontends."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.types import EntryId, PersonId, Reference, SortPosition
from gossipchat.chat.model.attachments import Attachment
from gossipchat.chat.model.bodies import (
    Addition,
    Amendment,
    Body,
    Emote,
    MarkedUp,
    MessageKind,
    RosterNotice,
    Threaded,
    Trait,
    Void,
    Written,
    alert_of,
    attachment_of,
    text_of,
)
from gossipchat.chat.model.conversation import Conversation, DirectConversation
from gossipchat.chat.model.replies import (
    ParentState,
    ReplyParent,
    ThreadSummary,
    excerpt_of,
)
from gossipchat.chat.model.rules import RuleKey, change_id, rule_changed_by
from gossipchat.chat.model.spans import Spans, Text, mentioned_people
from gossipchat.cluster.log.clock import MAX_TIME_ERROR_MS, displayed_time

ALERT_LIFETIME_MS = 86_400_000
"""Age above which an alert is history, and nobody would take it for a current one."""

_REACTION_BYTES = 100
_CHANGE_BYTES = 300
_PARENT_BYTES = 1000
_ATTACHMENT_BYTES = 2000
_ITEM_BYTES = 150
_BYTES_PER_FORMATTED_CHARACTER = 24


class StreamPosition(NamedTuple):
    """A place in a stream. Only messages from history can share a news number."""

    news_number: int
    n: int


class ExpiryNotice(Struct, frozen=True, kw_only=True):
    """A place in a stream at which retention may have deleted unread messages."""

    stream_position: StreamPosition
    arrived_ms: int = 0
    """When the node noticed, or 0 if it is the stream that has fallen behind."""

    @property
    def resume_token(self) -> str:
        """The ``position`` that a client saves, like a message's."""
        return f"{self.stream_position.news_number}-{self.arrived_ms}"


class Expiries(Struct, frozen=True, kw_only=True):
    """What a stream must know of retention in order not to skip messages silently."""

    last_deleted: StreamPosition
    """The last message that was deleted after it had been given a position."""
    notices: tuple[ExpiryNotice, ...] = ()
    """The next few places at which news expired before that, in order."""


class MessageChange(Struct, frozen=True, kw_only=True):
    """An edit, reaction, deletion or pin that shows on a message, and its times."""

    n: int
    kind: MessageKind
    sender: PersonId
    emoji: str
    written_ms: int
    arrived_ms: int
    is_delayed: bool


class ChatMessage(Struct, frozen=True, kw_only=True):
    """
    A log entry that belongs to a conversation, decoded for display.

    A message contains no names. Look up ``sender`` to get the current one.
    """

    id: EntryId
    order_key: int
    """The order key, which references to this message also carry."""
    wall_ms: int
    """The displayed time: the sender's wall time, or the time of arrival if that is
    implausible. It can differ between nodes."""
    claimed_ms: int | None = None
    """The sender's wall time, if it is implausible."""
    waited_ms: int | None = None
    """The time for which the sender's phone or browser could not hand the message to
    its node, if that was noticeable. It is only shown, and affects nothing else."""
    conversation: Conversation
    sender: PersonId
    body: Body
    """The body. When storage returns an edited message, this has the latest text."""
    formatting: Spans | None = None
    """The parsed text, or None if it is plain. Read it through ``spans``."""
    n: int = 0
    """The arrival number on this node. Like ``arrived_ms``, it is 0 until persisted."""
    arrived_ms: int = 0
    news_number: int = 0
    """The place in this node's live streams. It is negative for history, and 0 while
    the message waits for its turn."""
    is_overtaken: bool = False
    """Whether live streams first delivered a later entry of the same feed, or a notice
    that this one had expired."""
    was_broadcast: bool = False
    """Whether it was passed on as it was written, rather than fetched afterward. This
    is not stored."""
    outage: int | None = None
    """Set if the message was delayed, once read from disk. See ``DelayTracker``."""
    late: bool = False
    """Whether the message sorts before a message that was already shown."""
    gap: bool = False
    """Whether the message is a reply that was shown before its parent."""
    fork: bool = False
    """Whether the message is in a branch of a forked feed."""
    edited: bool = False
    redacted: bool = False
    """Whether the message has been deleted or hidden. Its text is then empty."""
    is_damaged: bool = False
    """Whether a notice has replaced the text, because it is damaged on disk."""
    hidden_by: PersonId | None = None
    """The admin who hid the message, unless its sender has also deleted it."""
    pinned_by: PersonId | None = None
    """The person who pinned the message. A deleted or hidden message is not pinned."""
    reactions: tuple[tuple[str, tuple[PersonId, ...]], ...] = ()
    """Each emoji and the people who reacted with it, in message order."""
    changes: tuple[MessageChange, ...] = ()
    """The amendments that gave the message its current state."""
    parent: ReplyParent | None = None
    """The message that a reply answers. Set only if the reply was read from disk."""
    replies: ThreadSummary | None = None
    """The thread that this message starts. Set only if it was read from disk."""
    token: str | None = None
    """The sender's idempotency token. Set only until the message is persisted."""
    is_withheld: bool = False
    """Whether to store the message without showing it, because its device has been
    removed. Set only until it is persisted."""
    is_elided: bool = False
    """Whether the content was left out because the page that was read had grown too
    large. The message can be read again by its arrival number."""

    @property
    def kind(self) -> MessageKind:
        """The kind of the body."""
        return self.body.kind

    @property
    def text(self) -> str:
        """The text as it was typed, or an empty string if the body has none."""
        return text_of(self.body)

    @property
    def spans(self) -> Spans:
        """The text as a tree of spans."""
        if self.formatting is not None:
            return self.formatting
        return (Text(self.text),) if self.text else ()

    @property
    def attachment(self) -> Attachment | None:
        """The attached file, unless the message has none or has been deleted."""
        return attachment_of(self.body)

    @property
    def is_alert(self) -> bool:
        """Whether the message came in through a webhook, and has not been deleted."""
        return alert_of(self.body) is not None

    @property
    def written_ms(self) -> int:
        """The time at which the sender wrote it. See ``waited_ms``."""
        return self.wall_ms - (self.waited_ms or 0)

    @property
    def is_delayed(self) -> bool:
        """Whether it was held up anywhere, or is an alert that could seem current."""
        if self.outage is not None or self.waited_ms:
            return True
        delay_ms = self.arrived_ms - self.wall_ms
        # A shorter delay may be an error of the sender's clock. See ``DelayTracker``.
        is_stale = MAX_TIME_ERROR_MS < delay_ms < ALERT_LIFETIME_MS
        return is_stale and self.is_alert

    @property
    def sender_ms(self) -> int:
        """The sender's wall time, whether it is plausible or not."""
        return self.wall_ms if self.claimed_ms is None else self.claimed_ms

    @property
    def change_id(self) -> bytes:
        """The ID by which a later change to the same rule names this message."""
        return change_id(self.id, self.order_key, self.sender_ms)

    @property
    def target(self) -> Reference | None:
        """The message that an ``Amendment``, such as an edit, applies to."""
        return self.body.target if isinstance(self.body, Amendment) else None

    @property
    def reply_to(self) -> Reference | None:
        """The message that this one answers, if it is a reply."""
        return self.body.reply_to if isinstance(self.body, Written) else None

    @property
    def thread(self) -> Reference | None:
        """The first message of the thread that this one is in, unless it is that."""
        return self.body.thread if isinstance(self.body, Threaded) else None

    @property
    def sort_key(self) -> str:
        """A string that sorts messages into the order that all nodes share."""
        return str(self.position)

    @property
    def position(self) -> SortPosition:
        """The message's position in the order that all nodes share."""
        return SortPosition(order_key=self.order_key, id=self.id)

    @property
    def stream_position(self) -> StreamPosition:
        """The message's position in this node's live streams."""
        return StreamPosition(self.news_number, self.n)

    @property
    def resume_token(self) -> str:
        """
        The ``position`` that a client saves, or an empty string unless this is news.

        A restored database can reuse the number, but not with the same arrival time.
        """
        return f"{self.news_number}-{self.arrived_ms}" if self.news_number > 0 else ""

    @property
    def people(self) -> set[PersonId]:
        """The sender, and everyone else whose name is shown with the message."""
        people = {self.sender}
        if self.hidden_by is not None:
            people.add(self.hidden_by)
        if self.pinned_by is not None:
            people.add(self.pinned_by)
        if self.formatting is not None:
            people.update(mentioned_people(self.formatting))
        if isinstance(self.conversation, DirectConversation):
            people.update(self.conversation.people)
        if isinstance(self.body, RosterNotice | Addition):
            people.add(self.body.person)
        return people

    @property
    def rule(self) -> RuleKey | None:
        """The rule of its room that this message changes, if any."""
        return rule_changed_by(self.body, self.conversation, self.sender)

    @property
    def content_size(self) -> int:
        """The approximate memory in bytes that the body and reactions take."""
        size = _size_of(self.text) + _size_of_items(self.body)
        if self.formatting is not None:
            size += _BYTES_PER_FORMATTED_CHARACTER * len(self.text)
        size += _CHANGE_BYTES * len(self.changes)
        if self.parent is not None:
            size += _PARENT_BYTES
        if self.replies is not None:
            size += _ITEM_BYTES * len(self.replies.people)
        if self.attachment is not None:
            size += _ATTACHMENT_BYTES
        if alert := alert_of(self.body):
            size += 2 * (_ITEM_BYTES * len(alert.marks) + alert.value_bytes)
        return size + _REACTION_BYTES * sum(len(people) for _, people in self.reactions)

    def as_parent(self) -> ReplyParent:
        """Return the message as it is quoted in the replies to it."""
        if self.hidden_by is not None:
            return ReplyParent(state=ParentState.HIDDEN, sender=self.sender)
        if self.redacted or isinstance(self.body, Void):
            return ReplyParent(state=ParentState.DELETED, sender=self.sender)
        if not isinstance(self.body, Written):
            return ReplyParent(state=ParentState.UNAVAILABLE)
        spans = self.spans
        if not spans and self.attachment is not None:
            spans = (Text(self.attachment.name),)
        return ReplyParent(
            state=ParentState.EDITED if self.edited else ParentState.PRESENT,
            sender=self.sender,
            excerpt=excerpt_of(spans),
            is_emote=isinstance(self.body, Emote),
        )

    def as_change(self) -> MessageChange:
        """Return an amendment as it is listed on the message that it applies to."""
        return MessageChange(
            n=self.n,
            kind=self.kind,
            sender=self.sender,
            emoji=self.text if self.kind is MessageKind.REACT else "",
            written_ms=self.written_ms,
            arrived_ms=self.arrived_ms,
            is_delayed=self.is_delayed,
        )

    def without_authority(self) -> ChatMessage:
        """Return what a private room's message amounts to if no admin sent it."""
        return self.as_void() if self.kind.has(Trait.FOR_ADMINS) else self

    def as_void(self) -> ChatMessage:
        """
        Return a copy of the message with a ``Void`` body in place of its content.

        This is how a message is represented if its sender had no right to send it.
        """
        return replace(self, body=Void(), formatting=None, token=None)

    def with_displayed_time(
        self, arrived_ms: int, *, is_new: bool = False
    ) -> ChatMessage:
        """Replace the sender's time if it is implausible. See ``displayed_time``."""
        displayed_ms = displayed_time(self.wall_ms, arrived_ms, is_new=is_new)
        if displayed_ms == self.wall_ms:
            return self
        return replace(self, wall_ms=displayed_ms, claimed_ms=self.wall_ms)

    def with_arrival(self, n: int, wall_ms: int) -> ChatMessage:
        """
        Return a copy for display, with arrival number ``n`` and the arrival time set.
        """
        return replace(self, n=n, arrived_ms=wall_ms, token=None)


def _size_of(text: str) -> int:
    # A string takes four bytes per character if it contains an emoji.
    return len(text) * (1 if text.isascii() else 4)


def _size_of_items(body: Body) -> int:
    """
    Estimate the memory that a body's mentions take.

    They have to be counted because a sender can use them to inflate a message.
    """
    if not isinstance(body, MarkedUp) or not body.mentions:
        return 0
    return sum(_ITEM_BYTES + _size_of(nick) for nick in body.mentions)
