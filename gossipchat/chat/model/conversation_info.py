"""A conversation as it appears in one person's list."""

from enum import StrEnum

from msgspec import field

from gossipchat.base.stability import Provisional
from gossipchat.base.types import PersonId, Result
from gossipchat.chat.model.conversation import (
    Conversation,
    ConversationId,
    DirectConversation,
    NotifyLevel,
    PrivateRoom,
    PublicRoom,
)
from gossipchat.chat.model.spans import Spans
from gossipchat.chat.room_names import RoomName


class ConversationKind(StrEnum):
    """The type of a conversation."""

    PUBLIC = "public"
    PRIVATE = "private"
    DIRECT = "direct"

    @classmethod
    def of(cls, conversation: Conversation) -> "ConversationKind":
        """Return a conversation's kind."""
        if isinstance(conversation, DirectConversation):
            return cls.DIRECT
        return cls.PRIVATE if isinstance(conversation, PrivateRoom) else cls.PUBLIC


class ConversationInfo(Result, frozen=True, kw_only=True):
    """
    An item in a person's list of conversations, which is the same on all their clients.
    """

    id: Provisional[ConversationId]
    name: Provisional[str]
    """The name to show, such as ``#lobby``, ``&family`` or ``@bert``."""
    kind: Provisional[ConversationKind]
    person: PersonId | None = None
    """The other person in a direct conversation."""
    is_group: bool = False
    """Whether this private room is a group direct message, such as ``@anna,@bert``."""
    merged_into: ConversationId | None = None
    """If both sides of a partition started this group, the conversation that shows and
    counts its messages. A client hides this item, and switches to that one."""
    topic: str = ""
    topic_spans: Spans = ()
    """The parsed topic, which is what a client displays."""
    is_listed: bool = True
    """False if the conversation has left the list, so that clients remove it."""
    is_joined: bool = True
    """Whether the person is in a public room, or has another conversation open. It is
    false for an archived room. The list also has the other rooms that they can read."""
    is_open: bool = False
    """Whether the person has joined or opened it, and has not left or closed it."""
    is_muted: bool = False
    notify: NotifyLevel = NotifyLevel.MENTIONS
    """The messages to show notifications for, unless the conversation is muted."""
    is_archived: bool = False
    is_restricted: bool = False
    """Whether only the team's admins may post."""
    is_moderator: bool = False
    """Whether the person is an admin here, who can hide messages."""
    unread: int = 0
    """Like ``mentions``, this is 0 in a conversation that is muted or archived."""
    mentions: int = 0
    """How many unread messages mention or answer the person, or are direct."""
    unread_threads: dict[str, int] = field(default_factory=dict)
    """The number of unread replies in each of the person's threads that has any, by the
    ID of its first message. ``unread``, ``mentions`` and ``read`` ignore threads."""
    read: int = 0
    """The arrival number up to which every message has been read."""
    newest: int = 0
    """The arrival number of the newest message."""
    last: str | None = None
    """The time of the newest message."""
    revision: int = 0
    """Changes whenever the removal of a device discards messages, edits or reactions. A
    client then discards the conversation's messages and loads them again."""
    sort_key: str = ""
    """Comparing these strings gives the order of the list."""

    def unread_in(self, thread: str | None) -> int:
        """Return the number of unread messages in a thread, or else in the timeline."""
        return self.unread if thread is None else self.unread_threads.get(thread, 0)

    @property
    def is_in_sidebar(self) -> bool:
        """Whether it is joined, or is a public room with an unread mention."""
        is_public = self.kind is ConversationKind.PUBLIC
        return self.is_joined or (is_public and self.mentions > 0)

    @property
    def conversation(self) -> Conversation:
        """The conversation that ``id`` names."""
        if self.kind is ConversationKind.PUBLIC:
            return PublicRoom(name=RoomName(self.id))
        if self.kind is ConversationKind.PRIVATE:
            return PrivateRoom(name=RoomName(self.id))
        first, second = self.id.removeprefix("@").split(":")
        return DirectConversation.between(PersonId(first), PersonId(second))
