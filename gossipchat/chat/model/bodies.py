"""
The kinds of chat message, and one struct for the body of each kind.

A kind is one row of ``MessageKind`` and one struct. The lists of kinds, and storage's
SQL conditions, are derived from those. CONTRIBUTING.md explains how to add a kind.

A body is the same in a public room, a private room and a direct message. The encoding
is described in docs/reference/wire-format.md.
"""

from __future__ import annotations

from enum import Flag, StrEnum, auto
from types import UnionType
from typing import Annotated, Self, get_args

from msgspec import Meta, Struct, field

from gossipchat.base.stability import stable_enum
from gossipchat.base.types import Reference
from gossipchat.chat.model.alerts import Alert
from gossipchat.chat.model.attachments import Attachment
from gossipchat.chat.team.person import CheckedPersonId

MAX_MENTIONS = 50
"""Maximum number of different people that one message can mention."""

CHANGE_ID_BYTES = 12

ChangeId = Annotated[bytes, Meta(max_length=CHANGE_ID_BYTES)]

AppointmentId = Annotated[bytes, Meta(max_length=32)]

KindName = Annotated[str, Meta(max_length=32)]
"""The name of a kind of message, which may be from a later release."""

WITHDRAWAL = "react"
"""The ``target_kind`` of a deletion that leaves no placeholder. It stands for every
such kind, because an older node cannot tell whether an unknown kind had a text."""

Mentions = Annotated[dict[str, CheckedPersonId], Meta(max_length=MAX_MENTIONS)]
"""The person that each casefolded nick in a text meant when the text was written."""


class Trait(Flag):
    """The properties of a kind of message that do not follow from its body's fields."""

    NONE = 0
    IN_HISTORY = auto()
    """It appears in history and accepts reactions. See ``HISTORY_KINDS``."""
    DELETABLE = auto()
    """Its sender can delete it. An edit is instead erased with its message."""
    HIDEABLE = auto()
    """An admin can hide it."""
    ROOM_ONLY = auto()
    """It has no meaning in a direct conversation."""
    FOR_ADMINS = auto()
    """In a private room, it is void unless its sender was one of its admins."""
    CLEANUP = auto()
    """It can still be sent to a private room that continues in another room."""


_REMOVABLE = Trait.DELETABLE | Trait.HIDEABLE
_MODERATION = Trait.ROOM_ONLY | Trait.FOR_ADMINS


@stable_enum(may_grow=True)
class MessageKind(StrEnum):
    """The kind of a chat message."""

    SAY = "say", Trait.IN_HISTORY | _REMOVABLE
    """An ordinary message, a reply or a file."""
    EMOTE = "emote", Trait.IN_HISTORY | _REMOVABLE
    """An action, which ``me`` sends."""
    NOTICE = "notice", Trait.IN_HISTORY | _REMOVABLE
    """An automated message, which a bot should not answer."""
    TOPIC = "topic", Trait.IN_HISTORY | Trait.ROOM_ONLY
    EDIT = "edit", Trait.NONE
    """A new text for the ``target``."""
    REACT = "react", Trait.DELETABLE
    """A reaction to the ``target``. The text is the emoji."""
    REDACT = "redact", Trait.CLEANUP
    """The deletion of the ``target``, which is a message or a reaction."""
    HIDE = "hide", _MODERATION | Trait.CLEANUP
    UNHIDE = "unhide", _MODERATION | Trait.CLEANUP
    PIN = "pin", Trait.CLEANUP
    JOIN = "join", Trait.ROOM_ONLY
    """This kind and the next six change a room's members or rules."""
    ADD = "add", Trait.IN_HISTORY | Trait.ROOM_ONLY
    INVITE = "invite", Trait.ROOM_ONLY
    KICK = "kick", _MODERATION | Trait.CLEANUP
    ROLE = "role", _MODERATION
    ARCHIVE = "archive", _MODERATION | Trait.CLEANUP
    RESTRICT = "restrict", _MODERATION
    VOID = "void", Trait.NONE
    """A message that turned out to be invalid, and must no longer be shown."""

    _traits: Trait

    def __new__(cls, name: str, traits: Trait = Trait.NONE) -> Self:
        """Create a kind from one of the rows above."""
        kind = str.__new__(cls, name)
        kind._value_ = name
        kind._traits = traits
        return kind

    def has(self, trait: Trait) -> bool:
        """Return whether messages of this kind have a trait."""
        # A client's instance for a later release's kind has no traits.
        return trait in getattr(self, "_traits", Trait.NONE)


class _Body(Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="kind"):
    """The base class of message bodies. Each is encoded with its kind as the tag."""

    @property
    def kind(self) -> MessageKind:
        """The kind of message that has this body."""
        return _KIND_OF_BODY[type(self)]


class _Written(_Body, frozen=True, kw_only=True):
    """A message that a person wrote, in Markdown or with IRC formatting codes."""

    text: str
    mentions: Mentions = field(default_factory=dict)
    reply_to: Reference | None = None
    """The message that this one answers. It counts only in the same conversation."""
    thread: Reference | None = None
    """The first message of the thread that this one is in. Every reply names it, so a
    thread does not depend on any one of its messages."""


class Say(_Written, frozen=True, kw_only=True, tag=MessageKind.SAY.value):
    """An ordinary message."""

    attachment: Attachment | None = None
    """An attached file. The text is then its caption, and may be empty."""


class Emote(_Written, frozen=True, kw_only=True, tag=MessageKind.EMOTE.value):
    """An action, as sent with ``/me``."""


class Notice(_Written, frozen=True, kw_only=True, tag=MessageKind.NOTICE.value):
    """An automated message that expects no answer."""

    alert: Alert | None = None
    """Set if the message came in through a webhook. Its text is then not Markdown."""


class _Change(_Body, frozen=True, kw_only=True):
    """A change to one of a room's rules. See ``rules``."""

    replaces: ChangeId | None = None
    """The change that decided the rule on the sender's node, which fills this in."""


class Topic(_Change, frozen=True, kw_only=True, tag=MessageKind.TOPIC.value):
    """A room's new topic. An empty text removes the topic."""

    text: str = ""


class Edit(_Body, frozen=True, kw_only=True, tag=MessageKind.EDIT.value):
    """The new text of one of the sender's messages."""

    target: Reference
    text: str
    mentions: Mentions = field(default_factory=dict)
    thread: Reference | None = None
    """The thread of the edited message, which anyone whom this mentions follows."""


class Reaction(_Body, frozen=True, kw_only=True, tag=MessageKind.REACT.value):
    """A reaction to a message. The sender withdraws it with a ``Redaction``."""

    target: Reference
    emoji: str


class Redaction(_Body, frozen=True, kw_only=True, tag=MessageKind.REDACT.value):
    """The deletion of one of the sender's messages, which erases it on every node."""

    target: Reference
    target_kind: KindName = MessageKind.SAY.value
    """The kind of the deleted message, or ``WITHDRAWAL``. A node that never saw the
    message needs this to show a placeholder for it."""
    thread: Reference | None = None
    """The thread of the deleted message, which is where that placeholder belongs."""


class _AdminChange(_Change, frozen=True, kw_only=True):
    """A change that counts only if its sender is an admin. See ``authority``."""

    authority: AppointmentId | None = None
    """In a public room, the ID of the sender's grant as one of the team's admins."""


class Hide(_AdminChange, frozen=True, kw_only=True, tag=MessageKind.HIDE.value):
    """An admin's decision to hide someone's message. Nothing is erased."""

    target: Reference


class Unhide(_AdminChange, frozen=True, kw_only=True, tag=MessageKind.UNHIDE.value):
    """An admin's decision to show a hidden message again."""

    target: Reference


class Pin(_Change, frozen=True, kw_only=True, tag=MessageKind.PIN.value):
    """A change that pins a message to its conversation, or unpins it."""

    target: Reference
    is_pinned: bool


class Restrict(_AdminChange, frozen=True, kw_only=True, tag=MessageKind.RESTRICT.value):
    """A change that lets only admins post in a public room, or everyone again."""

    is_restricted: bool


class Join(_Change, frozen=True, kw_only=True, tag=MessageKind.JOIN.value):
    """The sender's choice to join or leave a public room. No timeline shows it."""

    is_member: bool


class Addition(_Change, frozen=True, kw_only=True, tag=MessageKind.ADD.value):
    """The addition of a person to a public room, which counts as a mention of them."""

    person: CheckedPersonId


class RoleChange(_Body, frozen=True, kw_only=True, tag=MessageKind.ROLE.value):
    """The appointment or dismissal of one of a private room's admins."""

    person: CheckedPersonId
    is_admin: bool


class Invitation(_Body, frozen=True, kw_only=True, tag=MessageKind.INVITE.value):
    """An invitation to a private room."""

    person: CheckedPersonId
    shares_history: bool = False
    """Whether the person can also read a private room's earlier messages."""


class Kick(_Body, frozen=True, kw_only=True, tag=MessageKind.KICK.value):
    """The removal of a person from a private room."""

    person: CheckedPersonId
    reason: str = ""


class Archive(_Change, frozen=True, kw_only=True, tag=MessageKind.ARCHIVE.value):
    """A change that archives a room, which takes it off all lists, or restores it."""

    is_archived: bool


class Void(_Body, frozen=True, kw_only=True, tag=MessageKind.VOID.value):
    """A placeholder for a message that its author had no right to send."""


class LaterBody(Struct, frozen=True, kw_only=True):
    """
    The body of a kind of message that a later release has added.

    If it has a text, this release shows it as a ``Say``, whose other keys it may have.
    """

    kind: KindName
    text: str = ""
    mentions: Mentions = field(default_factory=dict)
    reply_to: Reference | None = None
    thread: Reference | None = None
    attachment: Attachment | None = None

    def __post_init__(self) -> None:
        """Reject a kind that this release knows. Such a body is malformed."""
        if is_known_kind(self.kind):
            raise ValueError(f"{self.kind} is not a later release's kind")

    def as_say(self) -> Say:
        """Return the ordinary message that stands in for this one."""
        return Say(
            text=self.text,
            mentions=self.mentions,
            reply_to=self.reply_to,
            thread=self.thread,
            attachment=self.attachment,
        )


# The type checker needs these unions spelled out. Each has the bodies with a certain
# field, and a test checks that none is missing.

Written = Say | Emote | Notice
"""The messages that count as unread and can be edited."""

MarkedUp = Written | Edit
"""The messages whose text is parsed into spans."""

WithText = MarkedUp | Topic
"""The messages that have a ``text`` field, which is indexed for search."""

Threaded = Written | Edit | Redaction
"""The messages that can be in a thread."""

Amendment = Edit | Reaction | Redaction | Hide | Unhide | Pin
"""The messages that change how another message is shown."""

RuleChange = Join | Addition | Archive | Restrict
"""The messages that change a room's flags, or the members of a public room."""

RosterNotice = Invitation | Kick | RoleChange
"""The messages that announce a change to the members of a private room."""

AdminAction = Hide | Unhide | Restrict
"""The messages that only a team's admins can send in a public room."""

Replacing = RuleChange | AdminAction | Topic | Pin
"""The messages that name the change that they replace."""

Action = RuleChange | RosterNotice | AdminAction
"""The messages with which rooms are managed."""

SendableBody = Written | Topic | Amendment | Action
"""Every body that can be in a log entry."""

Body = SendableBody | Void

_KIND_OF_BODY: dict[type[_Body], MessageKind] = {
    body: MessageKind(body.__struct_config__.tag) for body in get_args(Body)
}


def is_known_kind(name: str) -> bool:
    """Return whether this release has a kind of message."""
    return name in _KIND_OF_BODY.values()


def kinds_of(bodies: UnionType) -> tuple[MessageKind, ...]:
    """Return the kinds of the bodies in a union."""
    return tuple(_KIND_OF_BODY[body] for body in get_args(bodies))


WRITTEN_KINDS = kinds_of(Written)
"""The kinds that can be edited."""

UNREAD_KINDS = kinds_of(Written | Addition)
"""The kinds that can be unread. An addition is unread only for the person it adds."""

HISTORY_KINDS = tuple(kind for kind in MessageKind if kind.has(Trait.IN_HISTORY))
"""The kinds that history shows unless a caller asks for all kinds."""


def attachment_of(body: Body) -> Attachment | None:
    """Return the file that is attached to a body, if there is one."""
    return body.attachment if isinstance(body, Say) else None


def alert_of(body: Body) -> Alert | None:
    """Return the layout of a body that came in through a webhook, or else None."""
    return body.alert if isinstance(body, Notice) else None


def text_of(body: Body) -> str:
    """Return the text, emoji or reason in a body, or an empty string if it has none."""
    if isinstance(body, WithText):
        return body.text
    if isinstance(body, Reaction):
        return body.emoji
    return body.reason if isinstance(body, Kick) else ""
