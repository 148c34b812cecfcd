"""The people and conversations that one local person has muted."""

from __future__ import annotations

from collections.abc import Callable

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.conversation_names import ConversationNames
from gossipchat.chat.node.services.messaging.conversations import ConversationList
from gossipchat.chat.node.services.people.preferences import MuteTarget, Preferences
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.async_utils import Unsubscribe, deferred


class PersonMutes:
    """Change one person's mutes, and apply them. See ``PersonView.mutes``."""

    def __init__(
        self,
        *,
        access: Access,
        people: People,
        names: ConversationNames,
        preferences: Preferences,
        conversations: ConversationList,
    ) -> None:
        self._access = access
        self._people = people
        self._names = names
        self._preferences = preferences
        self._conversations = conversations

    @deferred
    async def mute(self, target: MuteTarget) -> None:
        """
        Mute a conversation or a person.

        A person is muted in every conversation, and stays muted if they change their
        nick.
        """
        self._access.require_active()
        if isinstance(target, Conversation):
            self._access.require(target)
        elif target == self._access.person:
            raise RefusedError("you cannot mute yourself")
        await self._set_muted(target, is_muted=True)

    @deferred
    async def unmute(self, target: MuteTarget) -> None:
        """Undo ``mute``, or fail with ``RefusedError`` if the target is not muted."""
        if target not in self.all():
            if isinstance(target, Conversation):
                name = self._names.name_of(target)
            else:
                name = self._people.get(target).nick
            raise RefusedError(f"{name} is not muted")
        await self._set_muted(target, is_muted=False)

    def all(self) -> list[MuteTarget]:
        """Return the muted conversations, followed by the muted people."""
        self._access.require_active()
        conversations = self._preferences.muted_conversations
        return [
            *sorted(conversations, key=lambda conversation: conversation.id),
            *sorted(self._preferences.muted_people),
        ]

    def watch_people(self, watcher: Callable[[PersonId], None]) -> Unsubscribe:
        """
        Call a watcher with a person's ID whenever that person is muted or unmuted.
        """
        self._access.require_active()

        def report_person(target: MuteTarget) -> None:
            if not isinstance(target, Conversation):
                watcher(target)

        return self._preferences.choices.watchers.add(report_person)

    def is_person_muted(self, person: PersonId) -> bool:
        """Return whether a person is muted."""
        return self._preferences.is_muted(person)

    def is_muted(self, message: ChatMessage) -> bool:
        """Return whether a message's sender or conversation is muted."""
        is_muted = self._preferences.is_muted
        return is_muted(message.sender) or is_muted(message.conversation)

    def is_mention(self, message: ChatMessage) -> bool:
        """
        Return whether a message should alert the person.

        Mentions, replies to the person and direct messages do so, unless they are
        muted.
        """
        return self._access.is_mention(message) and not self.is_muted(message)

    async def _set_muted(self, target: MuteTarget, *, is_muted: bool) -> None:
        self._preferences.set_muted(target, is_muted=is_muted)
        await self._conversations.report_changes(None)
        await self._preferences.choices.file.flush()
