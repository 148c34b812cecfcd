"""
The kinds of chat message, and one struct for the body of each kind.

A body is the same in a public room, a private room and a direct message. The encoding
is described in docs/reference/wire-format.md.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, ClassVar

from msgspec import Meta, Struct, field

from gossipchat.chat.model.attachments import Attachment
from gossipchat.identity.person import CheckedPersonId
from gossipchat.log.tips import CutoffTip
from gossipchat.types import AuthorKey, Reference

MAX_MENTIONS = 50
"""Maximum number of different people that one message can mention."""

MAX_MODE_CHANGES = 32
"""Maximum number of changes in one message, which are applied in one reactor turn."""

AS_MEMBER = b""
"""The ``authority`` of an action that a team's member takes without an appointment."""

AppointmentId = Annotated[bytes, Meta(max_length=32)]

Mentions = Annotated[dict[str, CheckedPersonId], Meta(max_length=MAX_MENTIONS)]
"""The person that each casefolded nick in a text meant when the text was written."""


class MessageKind(StrEnum):
    """The kind of a chat message."""

    SAY = "say"
    EMOTE = "emote"
    NOTICE = "notice"
    TOPIC = "topic"
    TAGMSG = "tagmsg"
    EDIT = "edit"
    REACT = "react"
    REDACT = "redact"
    HIDE = "hide"
    UNHIDE = "unhide"
    MODE = "mode"
    INVITE = "invite"
    KICK = "kick"
    ARCHIVE = "archive"
    VOID = "void"


class _Body(Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="kind"):
    """The base class of message bodies. Each is encoded with its kind as the tag."""

    kind: ClassVar[MessageKind]


class _Written(_Body, frozen=True, kw_only=True):
    """A message that a person wrote, in Markdown or with IRC formatting codes."""

    text: str
    mentions: Mentions = field(default_factory=dict)
    reply_to: Reference | None = None
    """The message that this one answers. It counts only in the same conversation."""


class Say(_Written, frozen=True, kw_only=True, tag="say"):
    """An ordinary message."""

    kind = MessageKind.SAY
    attachment: Attachment | None = None
    """An attached file. The text is then its caption, and may be empty."""


class Emote(_Written, frozen=True, kw_only=True, tag="emote"):
    """An action, as sent with ``/me``."""

    kind = MessageKind.EMOTE


class Notice(_Written, frozen=True, kw_only=True, tag="notice"):
    """An automated message that expects no answer."""

    kind = MessageKind.NOTICE


class Topic(_Body, frozen=True, kw_only=True, tag="topic"):
    """A room's new topic. An empty text removes the topic."""

    kind = MessageKind.TOPIC
    text: str = ""
    authority: AppointmentId | None = None
    """As in an action. It matters only while the room has mode ``+t``."""


class TagsOnly(_Body, frozen=True, kw_only=True, tag="tagmsg"):
    """A message that has IRC client-only tags but no text."""

    kind = MessageKind.TAGMSG


class Edit(_Body, frozen=True, kw_only=True, tag="edit"):
    """The new text of one of the sender's messages."""

    kind = MessageKind.EDIT
    target: Reference
    text: str
    mentions: Mentions = field(default_factory=dict)


class Reaction(_Body, frozen=True, kw_only=True, tag="react"):
    """A reaction to a message. The sender withdraws it with a ``Redaction``."""

    kind = MessageKind.REACT
    target: Reference
    emoji: str


class Redaction(_Body, frozen=True, kw_only=True, tag="redact"):
    """The deletion of one of the sender's messages, which erases it on every node."""

    kind = MessageKind.REDACT
    target: Reference
    target_kind: MessageKind = MessageKind.SAY
    """The kind of the deleted message. A node that never saw the message needs this to
    show a placeholder for it."""


class _Action(_Body, frozen=True, kw_only=True):
    """A message that counts only if its sender has authority. See ``authority``."""

    authority: AppointmentId | None = None
    """In a team's public room, the ID of the sender's grant as an admin or of their
    appointment as an operator, or else ``AS_MEMBER``."""


class Hide(_Action, frozen=True, kw_only=True, tag="hide"):
    """A moderator's decision to hide someone's message. Nothing is erased."""

    kind = MessageKind.HIDE
    target: Reference
    reason: str = ""


class Unhide(_Action, frozen=True, kw_only=True, tag="unhide"):
    """A moderator's decision to show a hidden message again."""

    kind = MessageKind.UNHIDE
    target: Reference


class ModeChange(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One change to a room's modes, such as ``+m`` or ``-o bert``."""

    mode: str
    """The mode's letter, as in IRC."""
    is_set: bool
    value: str = ""
    """The key, the limit or the mask, if the mode has one."""
    person: CheckedPersonId | None = None
    """The person that a rank, a ban or an exception applies to."""
    appointment: AppointmentId = b""
    """In a team's public room, the appointment that ``+o`` begins or ``-o`` ends."""


class ModeChanges(_Action, frozen=True, kw_only=True, tag="mode"):
    """Changes to a room's modes."""

    kind = MessageKind.MODE
    changes: Annotated[tuple[ModeChange, ...], Meta(max_length=MAX_MODE_CHANGES)]
    cutoffs: dict[AuthorKey, tuple[CutoffTip, ...]] = field(default_factory=dict)
    """The last entries that the appointments which end here still authorize."""
    is_archived: bool | None = None
    """Confirms whether the room is archived. See ``RoomRules.is_archived``."""


class Invitation(_Action, frozen=True, kw_only=True, tag="invite"):
    """An invitation to a room."""

    kind = MessageKind.INVITE
    person: CheckedPersonId
    shares_history: bool = False
    """Whether the person can also read a private room's earlier messages."""


class Kick(_Action, frozen=True, kw_only=True, tag="kick"):
    """The removal of a person from a room."""

    kind = MessageKind.KICK
    person: CheckedPersonId
    reason: str = ""


class Archive(_Action, frozen=True, kw_only=True, tag="archive"):
    """A change that archives a room, which hides it from all lists, or restores it."""

    kind = MessageKind.ARCHIVE
    is_archived: bool


class Void(_Body, frozen=True, kw_only=True, tag="void"):
    """A placeholder for a message that its author had no right to send."""

    kind = MessageKind.VOID


Written = Say | Emote | Notice
"""The messages that count as unread and can be edited."""

MarkedUp = Written | Edit
"""The messages whose text is parsed into spans."""

WithText = MarkedUp | Topic
"""The messages that have a ``text`` field, which is indexed for search."""

Amendment = Edit | Reaction | Redaction | Hide | Unhide
"""The messages that change how another message is shown."""

Deletable = Written | TagsOnly | Reaction
"""The messages that their sender can delete. Edits are erased with their message."""

RuleChange = ModeChanges | Invitation | Kick | Archive
"""The messages that change a room's rules."""

Action = Hide | Unhide | RuleChange
"""The messages with which rooms are moderated."""

SendableBody = Written | Topic | TagsOnly | Amendment | RuleChange
"""Every body that can be in a log entry."""

Body = SendableBody | Void

HISTORY_KINDS = (
    MessageKind.SAY,
    MessageKind.EMOTE,
    MessageKind.NOTICE,
    MessageKind.TOPIC,
)
"""The kinds that have text of their own and therefore appear in history."""


def attachment_of(body: Body) -> Attachment | None:
    """Return the file that is attached to a body, if there is one."""
    return body.attachment if isinstance(body, Say) else None


def text_of(body: Body) -> str:
    """Return the text, emoji or reason in a body, or an empty string if it has none."""
    if isinstance(body, WithText):
        return body.text
    if isinstance(body, Reaction):
        return body.emoji
    return body.reason if isinstance(body, Hide | Kick) else ""
