"""Send one local person's messages, and their edits, reactions and deletions."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredList
from twisted.python.failure import Failure

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import NOTICEABLE_DELAY_MS, EntryId, PersonId, Reference
from gossipchat.chat.model.bodies import (
    HISTORY_KINDS,
    WITHDRAWAL,
    Action,
    Amendment,
    Edit,
    Hide,
    Pin,
    Reaction,
    Redaction,
    Say,
    SendableBody,
    Trait,
    Unhide,
    Void,
    Written,
    attachment_of,
)
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
    is_direct,
    is_group,
)
from gossipchat.chat.model.entries import MAX_TOKEN_CHARACTERS, MAX_WAITED_MS
from gossipchat.chat.model.markup.mentions import has_at_sign
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.checked_source import CheckedSource
from gossipchat.chat.node.services.messaging.history import PersonHistory
from gossipchat.chat.node.services.messaging.mention_warnings import (
    describe_missed_mentions,
)
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.node.services.messaging.threads import PersonThreads
from gossipchat.chat.protocol.core.events import SendRequest
from gossipchat.chat.storage.messages.amendments import (
    MAX_EMOJI,
    MAX_REACTIONS,
    may_be_full_of_reactions,
    reactions_by,
)
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.async_utils import deferred

MAX_PENDING_WAITS = 256


class Sending:
    """Check what one person writes, and send it. See ``PersonView.sending``."""

    def __init__(
        self,
        *,
        access: Access,
        source: CheckedSource,
        people: People,
        messages: MessageService,
        rooms: RoomService,
        history: PersonHistory,
        threads: PersonThreads,
    ) -> None:
        self._access = access
        self._source = source
        self._people = people
        self._messages = messages
        self._rooms = rooms
        self._history = history
        self._threads = threads
        self._waits = BoundedDict[str, int](MAX_PENDING_WAITS)

    def note_wait(self, token: str, waited_ms: int) -> None:
        """
        Note that whatever is sent with a token was written some time ago.

        If the wait was noticeable, the entry is marked as delayed for all readers.
        """
        if waited_ms > NOTICEABLE_DELAY_MS and len(token) <= MAX_TOKEN_CHARACTERS:
            self._waits.put(token, min(waited_ms, MAX_WAITED_MS))

    @deferred
    async def send(
        self,
        conversation: Conversation,
        body: SendableBody,
        token: str | None = None,
        *,
        out_of_date: bool = False,
    ) -> EntryId:
        """
        Send a message, a topic or a change to a room's rules.

        Args:
            conversation: The conversation to send to.
            body: What to send. Mentions are found in the text by the node.
            token: An idempotency token. If the person has used it before, nothing is
                sent and the result is the ID of the earlier message.
            out_of_date: Whether to remove someone from a private room although this
                node may lack some of their messages.

        Returns:
            A Deferred that fires with the message's ID once it is on the local disk, or
            fails with ``RateLimitError`` if the person is sending too fast.
        """
        if isinstance(body, Amendment):
            # The methods for these check that the person may amend the target.
            raise UsageError(
                f"a '{body.kind}' message cannot be sent directly;"
                " use edit(), react(), delete(), hide() or pin()"
            )
        if isinstance(body, Written) and (body.reply_to or body.thread):
            raise UsageError("send() does not accept a reply; use reply() instead")
        _reject_attachment(body)
        return await self._send(conversation, body, token, out_of_date=out_of_date)

    @deferred
    async def reply(
        self,
        target: EntryId,
        body: Written,
        token: str | None = None,
        *,
        conversation: Conversation | None = None,
        in_thread: bool = False,
    ) -> EntryId:
        """
        Reply to a message, even a deleted one, in that message's conversation.

        A reply to a message in a thread is always in that thread.

        Args:
            target: The message to answer. If it is an edit, the reply answers the
                original message.
            body: What to send.
            token: See ``send``.
            conversation: The conversation that the text was written for, if known. The
                reply is refused if the target is in another one.
            in_thread: Whether to start or continue the target's thread. With a
                ``conversation``, the target can be a first message that is missing.
        """
        _reject_attachment(body)
        return await self._reply(target, body, token, conversation, in_thread=in_thread)

    @deferred
    async def edit(
        self, target: EntryId, text: str, token: str | None = None
    ) -> EntryId:
        """Replace the text of one of the person's messages. See ``send``."""

        def build(message: ChatMessage) -> Edit:
            if not isinstance(message.body, Written):
                raise _wrong_kind("edit", message)
            if message.sender != self._access.person:
                raise self._not_own("edit", message)
            return Edit(target=_reference_to(message), text=text, thread=message.thread)

        return await self._amend(target, build, token)

    @deferred
    async def react(
        self, target: EntryId, emoji: str, token: str | None = None
    ) -> EntryId:
        """React to a message. See ``send``."""

        def build(message: ChatMessage) -> Reaction:
            if message.kind not in HISTORY_KINDS:
                raise _wrong_kind("react to", message)
            return Reaction(target=_reference_to(message), emoji=emoji)

        return await self._amend(target, build, token)

    @deferred
    async def unreact(
        self, target: EntryId, emoji: str, token: str | None = None
    ) -> EntryId:
        """Withdraw the person's reaction to a message, including any duplicates."""
        message = await self._require(target)
        reactions = await self._source.read(
            lambda reader: reactions_by(reader, self._access.person, message, emoji)
        )
        if not reactions:
            if sent := await self._messages.find_by_token(self._access.person, token):
                return sent
            raise RefusedError(f"you have not reacted to {target} with {emoji}")
        for repeated in reactions[1:]:
            await self.delete(repeated)
        return await self.delete(reactions[0], token)

    @deferred
    async def delete(self, target: EntryId, token: str | None = None) -> EntryId:
        """Delete one of the person's messages, which erases it on every node."""

        def build(message: ChatMessage) -> Redaction:
            if not message.kind.has(Trait.DELETABLE):
                raise _wrong_kind("delete", message)
            if message.sender == self._access.person:
                is_shown = message.kind in HISTORY_KINDS
                return Redaction(
                    target=_reference_to(message),
                    target_kind=message.kind.value if is_shown else WITHDRAWAL,
                    thread=message.thread,
                )
            refusal = self._not_own("delete", message)
            if not is_direct(message.conversation):
                raise RefusedError(f"{refusal}, but an admin can use `hide` on it")
            raise refusal

        # Hiding erases nothing, so the sender must still be able to delete the message.
        return await self._amend(target, build, token, allow_hidden=True)

    @deferred
    async def hide(self, target: EntryId, token: str | None = None) -> EntryId:
        """Hide a message in a room, as an admin. Nothing is erased."""

        def build(message: ChatMessage) -> Hide:
            if not message.kind.has(Trait.HIDEABLE):
                raise _wrong_kind("hide", message)
            return Hide(target=_reference_to(message))

        return await self._amend(target, build, token)

    async def hide_all(self, targets: Sequence[EntryId]) -> None:
        """Hide as many of the messages as possible, and raise the first error."""
        # Concurrent requests share a batch, and so a signature and a sync.
        results = await DeferredList(list(map(self.hide, targets)), consumeErrors=True)
        for _, result in results:
            if isinstance(result, Failure):
                result.raiseException()

    @deferred
    async def unhide(self, target: EntryId, token: str | None = None) -> EntryId:
        """Show a hidden message again, as an admin."""
        if earlier := await self._messages.find_by_token(self._access.person, token):
            return earlier

        def build(message: ChatMessage) -> Unhide:
            if message.hidden_by is None:
                raise RefusedError(f"message {target} is not hidden")
            return Unhide(target=_reference_to(message))

        return await self._amend(target, build, token, allow_hidden=True)

    @deferred
    async def pin(
        self, target: EntryId, token: str | None = None, *, is_pinned: bool = True
    ) -> EntryId:
        """Pin a message to its conversation for everyone, or unpin it."""

        def build(message: ChatMessage) -> Pin:
            if not isinstance(message.body, Written):
                raise _wrong_kind("pin", message)
            return Pin(target=_reference_to(message), is_pinned=is_pinned)

        # A hidden message would otherwise be pinned again when it is unhidden.
        return await self._amend(target, build, token, allow_hidden=not is_pinned)

    def report_typing(self, conversation: Conversation) -> None:
        """Tell the others in a conversation that the person is typing there."""
        self._access.require(conversation)
        self._messages.report_typing(self._access.person, conversation)

    def mention_warning(self, conversation: Conversation, text: str) -> str:
        """
        Explain which mentions in a text notify nobody, or return an empty string.

        The result is a clause that can follow "Sent, but".
        """
        if not has_at_sign(text):
            return ""
        self._access.require(conversation)

        def is_reader(person: PersonId) -> bool:
            if isinstance(conversation, DirectConversation):
                return person in conversation.people
            if not isinstance(conversation, PrivateRoom):
                return True
            room = self._rooms.access.view(conversation, self._access.person)
            return room is None or any(each.person == person for each in room.members)

        return describe_missed_mentions(text, self._people, is_reader)

    async def send_uploaded(
        self,
        conversation: Conversation,
        body: Say,
        reply_to: EntryId | None,
        token: str | None,
        *,
        in_thread: bool,
    ) -> EntryId:
        """Send a message whose attachment ``PersonFiles`` has just stored."""
        if reply_to is None:
            return await self._send(conversation, body, token)
        return await self._reply(
            reply_to, body, token, conversation, in_thread=in_thread
        )

    async def _reply(
        self,
        target: EntryId,
        body: Written,
        token: str | None,
        conversation: Conversation | None,
        *,
        in_thread: bool,
    ) -> EntryId:
        found = await self._history.message(target, text_only=True)
        is_missing = found is None or isinstance(found.body, Void)
        # Anyone can start a public thread on the ID of a private message. If that
        # message is missing, only the sender knows which conversation they mean.
        if in_thread and conversation and is_missing:
            thread = await self._threads.find(target, conversation)
            # Without a parent, no node holds the reply back to wait for that message.
            reply = replace(body, reply_to=None, thread=thread.first)
            is_duplicate = (
                self._access.groups.shown_as(thread.conversation) == conversation
            )
            room = thread.conversation if is_duplicate else conversation
            return await self._send(room, reply, token)
        parent = found or await self._require(target)
        if conversation not in (
            None,
            *self._access.groups.same_group(parent.conversation),
        ):
            raise RefusedError(f"message {target} is in another conversation")
        if isinstance(parent.body, Edit):
            edit = parent
            parent = await self._require(parent.body.target.id)
            if parent.conversation != edit.conversation:
                raise _wrong_kind("reply to", edit)
        if not isinstance(parent.body, Written):
            raise _wrong_kind("reply to", parent)
        first = parent.thread or (_reference_to(parent) if in_thread else None)
        reply = replace(body, reply_to=_reference_to(parent), thread=first)
        return await self._send(parent.conversation, reply, token)

    async def _amend(
        self,
        target: EntryId,
        build: Callable[[ChatMessage], Amendment],
        token: str | None,
        *,
        allow_hidden: bool = False,
    ) -> EntryId:
        # Every node enforces the same rules again when it reads the message.
        message = await self._require(target)
        is_hidden = message.hidden_by is not None
        if not message.redacted or (is_hidden and allow_hidden):
            return await self._send_amendment(message, build(message), token)
        # This may be a retry of the request that deleted or hid the message.
        if earlier := await self._messages.find_by_token(self._access.person, token):
            return earlier
        state = "hidden by an admin" if is_hidden else "deleted"
        raise RefusedError(f"message {target} has been {state}")

    async def _require(self, target: EntryId) -> ChatMessage:
        """Look up a message, at a cost that its reactions and replies do not raise."""
        return await self._history.require_message(target, text_only=True)

    async def _send_amendment(
        self, target: ChatMessage, body: Amendment, token: str | None
    ) -> EntryId:
        if isinstance(body, Reaction) and await self._source.read(
            lambda reader: may_be_full_of_reactions(reader, target)
        ):
            whole = await self._history.require_message(target.id)
            _check_room_for_reaction(whole, body.emoji)
        lock = None
        if isinstance(body, Edit | Redaction):
            lock = await self._source.read(lambda reader: reader.lock_of(target.id))
        return await self._send(target.conversation, body, token, lock)

    def _send(
        self,
        conversation: Conversation,
        body: SendableBody,
        token: str | None,
        target_lock: bytes | None = None,
        *,
        out_of_date: bool = False,
    ) -> Deferred[EntryId]:
        self._access.require(conversation)
        if isinstance(body, Action) and is_group(conversation):
            raise RefusedError(
                "a group has no admins, and its people cannot be changed; write to"
                " the people that you want, or create a private room"
            )
        if self._people.devices.is_local_device_removed:
            raise RefusedError(
                "this device has been removed from the team, so nobody would receive"
                " the message"
            )
        request = SendRequest(
            request_id=object(),
            sender=self._access.person,
            conversation=conversation,
            body=body,
            token=token,
            target_lock=target_lock,
            waited_ms=self._waits.pop(token, None) if token else None,
            out_of_date=out_of_date,
        )
        return self._rooms.send(request)

    def _not_own(self, action: str, message: ChatMessage) -> RefusedError:
        nick = self._people.get(message.sender).nick
        return RefusedError(
            f"message {message.id} was sent by {nick}; only they can {action} it"
        )


def _reject_attachment(body: SendableBody) -> None:
    # A copied attachment would share the file of the message that it came from.
    if attachment_of(body) is not None:
        raise UsageError("an attachment can be sent only with files.send()")


def _reference_to(message: ChatMessage) -> Reference:
    return Reference(id=message.id, order_key=message.order_key)


def _check_room_for_reaction(message: ChatMessage, emoji: str) -> None:
    people_by_emoji = dict(message.reactions)
    if emoji not in people_by_emoji and len(people_by_emoji) >= MAX_EMOJI:
        raise RefusedError(
            f"a message can have at most {MAX_EMOJI} different reactions; choose one"
            " that it already has"
        )
    if sum(map(len, people_by_emoji.values())) >= MAX_REACTIONS:
        raise RefusedError(f"a message can have at most {MAX_REACTIONS} reactions")


def _wrong_kind(action: str, message: ChatMessage) -> RefusedError:
    return RefusedError(
        f"cannot {action} {message.id}: '{message.kind}' messages do not support that"
    )
