"""The requests that send and read messages, and their results."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from msgspec import Meta

from gossipchat.api.requests.base import (
    Access,
    ConversationRef,
    Done,
    IsoTime,
    MessageId,
    Number,
    PersonRef,
    Result,
    SingleRequest,
    StreamRequest,
    TimeZone,
)
from gossipchat.api.requests.files import AttachmentInfo
from gossipchat.base.stability import Provisional, Stable, provisional, stable
from gossipchat.base.types import PersonId
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.chat.model.replies import ParentState
from gossipchat.chat.model.spans import Spans

MAX_PAGE_LENGTH = 1000
"""Maximum number of messages that a request can ask for with ``limit`` or ``last``."""

MAX_SKIPPED_THREADS = 100_000

PageLimit = Annotated[int, Meta(ge=1, le=MAX_PAGE_LENGTH)]
TailLength = Annotated[int, Meta(ge=0, le=MAX_PAGE_LENGTH)]


class Sent(Result, omit_defaults=True, frozen=True, kw_only=True):
    """A message that has been written to this node's disk."""

    id: Stable[MessageId]
    author: str
    """The ID of the node that signed the message."""
    epoch: str
    """A decimal number. It is a string because a JSON number cannot hold 64 bits."""
    seq: int
    warning: Provisional[str] = ""
    """A clause that can follow "Sent, but", such as that a mention notified nobody."""


class ReactionInfo(Result, frozen=True, kw_only=True):
    """The people who have reacted to a message with one emoji."""

    emoji: Provisional[str]
    people: Provisional[tuple[PersonId, ...]]
    nicks: Provisional[tuple[str, ...]]
    is_own: bool
    """Whether the reader is one of the people who reacted with this emoji."""


class ChangeInfo(Result, frozen=True, kw_only=True):
    """When a message was edited, deleted, hidden, pinned or reacted to."""

    kind: MessageKind
    text: str
    """A label such as "edited" or "👍 from anna"."""
    time: IsoTime
    """The time at which the change was made, according to its sender."""
    arrived: IsoTime
    is_delayed: bool


class QuoteInfo(Result, frozen=True, kw_only=True):
    """The message that a reply answers, as it is shown above the reply."""

    state: ParentState
    text: str
    """The quote as one line of plain text, such as "anna: lunch at noon?" or "a deleted
    message from anna"."""
    sender: PersonId | None = None
    excerpt: str = ""
    """The start of the message without its sender, or empty if it cannot be shown."""


class RepliesInfo(Result, frozen=True, kw_only=True):
    """The replies in a thread, as they are shown below its first message."""

    count: int
    """The number of replies that have not been deleted. Counting stops at 1,000."""
    people: tuple[PersonId, ...] = ()
    """Up to 20 of the people who have replied, starting with the most recent."""
    nicks: tuple[str, ...] = ()
    last: IsoTime | None = None
    """The time of the last reply."""


class Message(Result, omit_defaults=True, frozen=True, kw_only=True):
    """
    A chat message, as one person sees it. JSON omits fields that have their default.

    A client keeps its timeline current with two rules. A message without a ``target``
    is inserted at its ``sort_key``, and replaces any message with the same ``id``. A
    message with a ``target`` is not shown; its ``updated`` message replaces the one
    with the same ``id``, if the client has that one. A message with a ``thread`` is
    shown in that thread instead of the timeline.
    """

    id: Stable[MessageId]
    n: Stable[int]
    """The arrival number on this node, which the ``since`` of ``tail`` refers to."""
    conversation: Provisional[ConversationId]
    room: Stable[str]
    """The reader's name for the conversation, such as ``#lobby`` or ``@bert``."""
    sender: Stable[PersonId]
    """The sender's permanent ID."""
    nick: Stable[str]
    """The sender's current nick."""
    kind: Stable[MessageKind]
    text: Stable[str]
    """The latest text as it was typed. It is empty if the message has been deleted."""
    time: Stable[IsoTime]
    """The time at which the message was sent, according to its sender's clock."""
    arrived: Provisional[IsoTime]
    """The time at which this node received the message."""
    sort_key: Provisional[str]
    """Comparing these strings gives the order that all nodes agree on."""
    spans: Spans = ()
    """The parsed text, which is what a client displays."""
    attachment: Provisional[AttachmentInfo | None] = None
    """The message's file. The text is then its caption, and may be empty."""
    name: Provisional[str] = ""
    """The sender's display name."""
    summary: str = ""
    """For a change to a room's topic or rules, a sentence to show instead of the sender
    and the text, such as "anna invited bert". In ``export`` and ``partition_messages``,
    an edit, a reaction or a deletion has one too."""
    is_alert: Provisional[bool] = False
    """Whether the message came in through a webhook."""
    is_delayed: Stable[bool] = False
    """Whether the message was held up, as by a partition or on its sender's phone. An
    alert under a day old counts if it took more than ten seconds."""
    written: IsoTime | None = None
    """The time at which the message was written, if its sender's phone or browser could
    not send it for over ten seconds."""
    is_own: Provisional[bool] = False
    """Whether the sender is the person or bot that the connection acts as."""
    is_mention: Provisional[bool] = False
    """Whether the message mentions or answers the reader, or is direct."""
    is_unread: bool = False
    """Whether the reader has yet to read it. Only ``mentions``, ``unread`` and
    ``partition_messages`` set this."""
    is_muted: bool = False
    """Whether the reader has muted the sender or the conversation."""
    is_sender_muted: bool = False
    """Whether the reader has muted the sender. Screens then leave the message out,
    except in the direct conversation with the sender."""
    is_new_holder: bool = False
    """Whether the sender's nick used to be someone else's, and the reader has not yet
    confirmed that with ``verify``."""
    edited: Provisional[bool] = False
    redacted: Provisional[bool] = False
    """Whether the message was deleted by its sender, hidden by an admin, or
    invalidated by its sender's removal."""
    is_damaged: Provisional[bool] = False
    """Whether the message is damaged on this node's disk. A notice then replaces its
    text, until another member has supplied a copy."""
    hidden_by: str = ""
    """The current nick of the admin who hid the message, if it is hidden."""
    pinned_by: str = ""
    """The current nick of the person who pinned the message, if it is pinned."""
    reactions: Provisional[tuple[ReactionInfo, ...]] = ()
    changes: tuple[ChangeInfo, ...] = ()
    """The latest edit or the deletion, and the pin and reactions that were delayed. The
    message's own times do not apply to them."""
    reply_to: Provisional[MessageId | None] = None
    """The message that this one answers."""
    quote: QuoteInfo | None = None
    """The current state of the message that this one answers, for display as a quote.
    If that was edited, this one may answer an earlier text."""
    as_quote: QuoteInfo | None = None
    """In ``tail``, the value that replies to this message should now show as their
    ``quote``. It is set if the message has changed. With ``follow``, it is also set if
    a reply may have arrived before the message."""
    thread: Provisional[MessageId | None] = None
    """The first message of the thread that this one is in. That message itself has no
    ``thread``."""
    replies: RepliesInfo | None = None
    """The thread that this message starts, if it has replies."""
    thread_replies: RepliesInfo | None = None
    """In ``tail`` with ``follow``, the current state of this message's thread, which
    becomes the ``replies`` of its first message."""
    target: Provisional[MessageId | None] = None
    """The message that an edit, a reaction, a pin or a deletion applies to."""
    updated: Provisional[Message | None] = None
    """In ``tail``, the current state of the message that an edit, a reaction or a
    deletion has changed. It is None if that message has not arrived."""
    claimed_time: str | None = None
    """The time on the sender's clock, if that is implausible. ``time`` is then the time
    of arrival."""
    position: Stable[str] = ""
    """In ``tail`` with ``follow``, the value to save in order to resume after this
    message. It is valid only on this node."""
    is_expiry_notice: Stable[bool] = False
    """Whether this is no message, but ``tail``'s notice that retention may have deleted
    some at this point. It has a ``text``, but no ID, room or sender."""
    late: Stable[bool] = False
    """Whether this node's live streams delivered the message out of order, because they
    had stopped waiting for a message that was unavailable. It came after a later
    message from the same device, or before the message that it answers."""
    fork: bool = False
    """Whether the message is in a branch of a forked feed."""


class ThreadInfo(Result, frozen=True, kw_only=True):
    """An item in a person's list of threads."""

    id: MessageId
    """The ID of the first message."""
    conversation: ConversationId
    room: str
    first: QuoteInfo
    """The start of the first message, or why it cannot be shown."""
    replies: RepliesInfo
    unread: int
    """The number of unread replies. Counting stops at 100."""
    is_followed: bool
    """Whether the person gets an unread count for the thread."""


class DeliveryState(StrEnum):
    """How far a message has got."""

    SAVED = "saved"
    """There is no other node to deliver it to."""
    SENT = "sent"
    """It is a direct message, and is not known to have reached its recipient."""
    PARTIAL = "partial"
    """Some of the counted nodes have not confirmed it."""
    AT_HOST = "at_host"
    """It is a direct message to someone without a computer, and their host has it."""
    DELIVERED = "delivered"
    """Every counted node has it, or one of the recipient's if it is direct."""


class ReceiptInfo(Result, frozen=True, kw_only=True):
    """
    A delivery receipt, which lists the members that have stored a message.

    Receipts are cumulative: those members have also stored the messages that the same
    device sent to the conversation before.
    """

    # Such messages have IDs that differ only in the last number. Our clients show this
    # receipt for one of them too, if it is complete or lists more members than its own.

    id: Provisional[MessageId]
    conversation: ConversationId
    state: Provisional[DeliveryState]
    is_complete: Provisional[bool]
    """Whether there is nothing left to wait for."""
    is_certain: bool = True
    """Whether the missing receipts are known to be missing. A node forgets receipts
    when it restarts, and cannot ask a member that is offline again."""
    text: str
    """The state in words, such as "Delivered to 7 of 9 devices"."""
    have: Provisional[tuple[str, ...]]
    """The names of the members that have stored the message."""
    waiting: tuple[str, ...] = ()
    """The IDs of the other counted nodes."""
    of: int
    """The number of counted nodes, which are a sample in a large cluster."""
    members: int
    """The number of nodes that should get the message. In a team, that includes the
    computers and servers that are not running."""
    room: str | None = None
    """The name of the private room, if the receipt counts only that room's members'
    nodes."""
    delivered_in: tuple[ConversationId, ...] = ()
    """The conversation, if it is direct and the receipt is complete."""


class TypingInfo(Result, frozen=True, kw_only=True):
    """A person who is typing."""

    conversation: ConversationId
    person: PersonId


class WriteRequest(SingleRequest[Sent], frozen=True, kw_only=True):
    """The fields of every request that sends a message."""

    access = Access.SIGNED_IN

    nick: Stable[str | None] = None
    """The handle of a bot to send as. Only the local socket accepts this."""
    token: Stable[str | None] = None
    """An idempotency token of at most 64 characters, such as the SHA-256 of the ID that
    a bot answers. A retry with the same token returns the first message."""


class TextRequest(WriteRequest, frozen=True, kw_only=True):
    """The fields of every request that sends text to a conversation."""

    room: Stable[ConversationRef]
    text: Stable[str]


@stable
class SayRequest(TextRequest, frozen=True, kw_only=True, tag="say"):
    """Send a message. The text is never interpreted as a slash command."""


@provisional
class MeRequest(TextRequest, frozen=True, kw_only=True, tag="me"):
    """Send an action, like IRC's ``/me``."""


@provisional
class NoticeRequest(TextRequest, frozen=True, kw_only=True, tag="notice"):
    """Send an automated message that expects no answer."""


@provisional
class TopicRequest(TextRequest, frozen=True, kw_only=True, tag="topic"):
    """Set a room's topic, or remove it if the text is empty."""


@stable
class ReplyRequest(WriteRequest, frozen=True, kw_only=True, tag="reply"):
    """Reply to a message, in that message's conversation."""

    target: Stable[MessageId]
    text: Stable[str]
    thread: Provisional[bool] = False
    """Whether to reply in the message's thread instead of the timeline. A reply to a
    message in a thread is always in that thread."""


@provisional
class EditRequest(WriteRequest, frozen=True, kw_only=True, tag="edit"):
    """Replace the text of one of your messages."""

    target: Provisional[MessageId]
    text: Provisional[str]


@provisional
class ReactRequest(WriteRequest, frozen=True, kw_only=True, tag="react"):
    """React to a message with the emoji in ``text``."""

    target: Provisional[MessageId]
    text: Provisional[str]


@provisional
class UnreactRequest(WriteRequest, frozen=True, kw_only=True, tag="unreact"):
    """Withdraw your reaction to a message. ``text`` is the emoji."""

    target: Provisional[MessageId]
    text: Provisional[str]


@provisional
class RedactRequest(WriteRequest, frozen=True, kw_only=True, tag="redact"):
    """Delete one of your messages, which erases it on every node."""

    target: Provisional[MessageId]


class HideRequest(WriteRequest, frozen=True, kw_only=True, tag="hide"):
    """Hide a message in a room that you moderate. Nothing is erased."""

    target: MessageId


class HiddenCount(Result, frozen=True, kw_only=True):
    """The number of messages that ``hide_from`` has hidden, or would hide."""

    count: int
    dated_earlier: int
    """How many of them are dated before ``since``. Either their dates are forged, or
    they were delayed."""


class HideFromRequest(
    SingleRequest[HiddenCount], frozen=True, kw_only=True, tag="hide_from"
):
    """
    As an admin, hide the public messages that a person wrote or edited after a time.

    This includes the messages of the bots on their devices. The person may have been
    removed. Repeating the request hides only what is still visible.
    """

    access = Access.OWNER

    user: PersonRef
    since: IsoTime
    """It is compared with the time at which a message or edit reached this node."""
    device: str | None = None
    """The name of the only device to include, or a prefix of its ID."""
    preview: bool = False
    """Whether only to count the messages."""


class UnhideRequest(WriteRequest, frozen=True, kw_only=True, tag="unhide"):
    """Show a hidden message again, in a room that you moderate."""

    target: MessageId


class PinRequest(WriteRequest, frozen=True, kw_only=True, tag="pin"):
    """Pin a message for everyone. In a restricted room, only admins may."""

    target: MessageId


class UnpinRequest(WriteRequest, frozen=True, kw_only=True, tag="unpin"):
    """Unpin a message, whoever pinned it."""

    target: MessageId


class PinsRequest(StreamRequest[Message], frozen=True, kw_only=True, tag="pins"):
    """Stream a conversation's pinned messages, oldest first."""

    access = Access.SIGNED_IN

    room: ConversationRef


@provisional
class MessageRequest(SingleRequest[Message], frozen=True, kw_only=True, tag="message"):
    """
    Return one message, such as the one that a link leads to.

    The error is the same whether the message has not arrived or you may not read it.
    """

    access = Access.SIGNED_IN

    target: Provisional[MessageId]


@stable
class TailRequest(StreamRequest[Message], frozen=True, kw_only=True, tag="tail"):
    """
    Stream messages in each sender's order, with replies after what they answer.

    The exceptions are marked as ``late``. With ``follow``, the history that the node
    fetched when it first joined is left out, except from the ``last`` messages.

    Where retention may have deleted messages that the stream has not sent, in any room,
    it sends an item with ``is_expiry_notice``, and continues.

    If a message in a private room turns out to be invalid because its sender had been
    removed, it is sent again with the kind ``void``.
    """

    access = Access.SIGNED_IN

    room: Stable[ConversationRef | None] = None
    """The default is every conversation that you can read."""
    since: Stable[Number | None] = None
    """Start after the message with this arrival number. To resume, pass the ``n`` of
    the last message received, which need not be the highest. If it is below the
    greeting's ``first_n``, the messages that you missed may now be history."""
    position: Stable[str | None] = None
    """Resume after the message that had this ``position``. Unlike ``since``, this fails
    if the node's data was restored or replaced since."""
    unordered: bool = False
    """Send every message as soon as it arrives, including history. This is for clients
    that sort messages by ``sort_key``."""
    last: Stable[TailLength | None] = None
    """The number of recent messages to start with if ``since`` is not set. The default
    is 20, or 0 with ``follow``."""
    follow: Stable[bool] = False
    """Whether to continue with new messages until the stream is stopped."""


@provisional
class HistoryRequest(StreamRequest[Message], frozen=True, kw_only=True, tag="history"):
    """
    Stream a page of messages, oldest first, in the order that all nodes agree on.

    The default is the newest page. To read everything, start with ``oldest`` and pass
    the last ``sort_key`` of each page as ``after`` until a page is empty. A bound can
    also be an ISO 8601 time, or the ID of a message that the node still stores.
    """

    access = Access.SIGNED_IN

    room: Provisional[ConversationRef | None] = None
    """The conversation. It is required unless ``thread`` is set."""
    thread: Provisional[MessageId | None] = None
    """Read the thread that this message starts or is in, instead of the timeline. The
    thread begins with its first message, if that is available."""
    before: Provisional[str | None] = None
    after: Provisional[str | None] = None
    oldest: Provisional[bool] = False
    limit: Provisional[PageLimit] = 50
    all: Provisional[bool] = False
    """Whether to add thread replies, rule changes, edits, reactions and deletions."""
    room_changes: bool = False
    """Whether to add a private room's invitations, removals and changes of role, and
    the changes that archive, restore, restrict or open a room."""


@provisional
class SearchRequest(StreamRequest[Message], frozen=True, kw_only=True, tag="search"):
    """
    Search for messages, and stream the most recent matches, oldest first.

    The search sees only the messages that this node has.
    """

    # The matching words in each message are marked with ``Match`` spans.

    access = Access.SIGNED_IN

    time_zone: Provisional[TimeZone | None] = None
    """The zone of the dates in the search. The default is the reader's."""
    words: Provisional[str]
    """Prefixes of words, and optionally ``from:NICK``, ``in:ROOM``, ``after:DATE``,
    ``before:DATE`` and ``on:DATE``. A link to a message finds that message."""
    room: Provisional[ConversationRef | None] = None
    limit: Provisional[PageLimit] = 50
    before: str | None = None
    """For the next page, the ``sort_key`` of the oldest message so far."""


class MentionsRequest(
    StreamRequest[Message], frozen=True, kw_only=True, tag="mentions"
):
    """Stream recent room messages that mention you or reply to you, oldest first."""

    access = Access.SIGNED_IN

    limit: PageLimit = 50
    before: Annotated[int, Meta(ge=0, le=2**63 - 1)] | None = None
    """For the next page, the ``n`` of the oldest message so far."""


class ThreadsRequest(
    StreamRequest[ThreadInfo], frozen=True, kw_only=True, tag="threads"
):
    """
    List the threads that you follow.

    Unread threads come first, then the most recently active. A recent thread whose
    first message is not available is listed for everyone who can read it.
    """

    access = Access.SIGNED_IN

    limit: PageLimit = 50
    skip: Annotated[int, Meta(ge=0, le=MAX_SKIPPED_THREADS)] = 0
    """For the next page, the number of threads so far."""


class ThreadRequest(SingleRequest[ThreadInfo], frozen=True, kw_only=True, tag="thread"):
    """Describe the thread that a message starts or is in."""

    access = Access.SIGNED_IN

    target: MessageId
    room: ConversationRef | None = None
    """The thread's conversation, if it is known."""


class FollowThreadRequest(
    SingleRequest[ThreadInfo], frozen=True, kw_only=True, tag="follow_thread"
):
    """
    Follow the thread that a message starts or is in, on all of your devices.

    You follow a thread without this request if you write or are mentioned in it, or if
    it is in a direct conversation or a group.
    """

    access = Access.SIGNED_IN

    target: MessageId
    room: ConversationRef | None = None
    """The thread's conversation, if it is known."""
    is_followed: bool = True
    """False dismisses the replies and unfollows the thread, until you next write or are
    mentioned in it."""


class FileRequest(SingleRequest[Message], frozen=True, kw_only=True, tag="file"):
    """Return a message that has a file, with the file's current status."""

    access = Access.SIGNED_IN

    target: MessageId


class FilesRequest(StreamRequest[Message], frozen=True, kw_only=True, tag="files"):
    """Stream the most recent messages that have an attachment, in order of arrival."""

    access = Access.SIGNED_IN

    room: ConversationRef | None = None
    until: Number | None = None
    """End before the message with this arrival number."""
    limit: PageLimit = 50


class TypingRequest(SingleRequest[Done], frozen=True, kw_only=True, tag="typing"):
    """
    Tell a conversation that you are typing. Repeat this every 3 seconds.

    Typing indicators are never stored or retried. In a public room, they are exchanged
    only between people who have joined the room and sent ``login``. A conversation with
    more than 32 other devices has none.
    """

    access = Access.SIGNED_IN

    room: ConversationRef


class WatchTypingRequest(
    StreamRequest[TypingInfo], frozen=True, kw_only=True, tag="watch_typing"
):
    """
    Stream an item whenever someone is typing.

    A client shows the typing indicator for 6 seconds, or until that person's message
    arrives.
    """

    access = Access.SIGNED_IN


@provisional
class ReceiptRequest(
    SingleRequest[ReceiptInfo], frozen=True, kw_only=True, tag="receipt"
):
    """Find out which members have written a message to disk."""

    access = Access.SIGNED_IN

    target: Provisional[MessageId]


class ReceiptsRequest(
    StreamRequest[ReceiptInfo], frozen=True, kw_only=True, tag="receipts"
):
    """
    Follow the delivery of the messages that you send.

    There is an item each time another member stores a message that you have sent since
    the stream started. Receipts are cumulative, so a batch is reported only under your
    last message in each conversation. Reports stop when every member has the message,
    or after 30 seconds.
    """

    access = Access.SIGNED_IN
