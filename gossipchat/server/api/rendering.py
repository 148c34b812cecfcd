"""Convert a chat message to the form in which one person's clients receive it."""

from collections.abc import Callable
from functools import lru_cache

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.api import schema
from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.types import EntryId, PersonId
from gossipchat.chat.model.bodies import (
    Addition,
    Archive,
    Edit,
    Hide,
    Invitation,
    Kick,
    MessageKind,
    Pin,
    Reaction,
    Redaction,
    Restrict,
    RoleChange,
    RosterNotice,
    Topic,
    Void,
)
from gossipchat.chat.model.conversation import (
    Conversation,
    ConversationId,
    DirectConversation,
)
from gossipchat.chat.model.markup import parse_markup
from gossipchat.chat.model.markup.mentions import has_at_sign
from gossipchat.chat.model.message import ChatMessage, ExpiryNotice
from gossipchat.chat.model.replies import (
    EDIT_CAVEAT,
    ParentState,
    ReplyParent,
    ThreadSummary,
)
from gossipchat.chat.model.spans import Spans, Text, plain_text, with_current_nicks
from gossipchat.chat.node.services.attachments.file_links import FileLink
from gossipchat.chat.node.services.messaging.delays import DelayTracker
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.node.services.messaging.threads import ListedThread
from gossipchat.chat.team.identity.people import People
from gossipchat.server.api.caller import Caller

MAX_TARGET_DEPTH = 2
"""Maximum number of ``target`` references that lead to the original message. In the
longest case, a deletion targets a reaction, which targets the message."""

MAX_LISTED_CHANGES = 20
"""Maximum length of ``Message.changes``, in which the reactions come last."""

EXPIRY_NOTICE = (
    "Some messages may be missing here, because retention deleted them before they"
    " could be delivered."
)

_CHANGE_LABELS = {
    MessageKind.EDIT: "edited",
    MessageKind.REDACT: "deleted",
    MessageKind.HIDE: "hidden",
    MessageKind.PIN: "pinned",
}


def sent(entry_id: EntryId) -> schema.Sent:
    """
    Build the response to a send: the message's ID, author, epoch and sequence number.
    """
    return schema.Sent(
        id=str(entry_id),
        author=entry_id.author.hex(),
        epoch=str(entry_id.epoch),
        seq=entry_id.seq,
    )


async def sent_text(
    view: PersonView, entry_id: EntryId, text: str, conversation: Conversation | None
) -> schema.Sent:
    """
    Build the response to sending text, with a warning if a mention notifies nobody.

    If ``conversation`` is None, it is looked up.
    """
    if conversation is None and has_at_sign(text):
        message = await view.history.message(entry_id)
        conversation = None if message is None else message.conversation
    warning = (
        "" if conversation is None else view.sending.mention_warning(conversation, text)
    )
    return replace(sent(entry_id), warning=warning)


def render_expiry_notice(
    caller: Caller, notice: ExpiryNotice, *, has_position: bool
) -> schema.Message:
    """Build the item with which ``tail`` says that messages may be missing."""
    time = iso_time(notice.arrived_ms or caller.wall_ms())
    return schema.Message(
        id="",
        n=notice.stream_position.n,
        conversation=ConversationId(""),
        room="",
        sender=PersonId(""),
        nick="",
        kind=MessageKind.NOTICE,
        text=EXPIRY_NOTICE,
        summary=EXPIRY_NOTICE,
        time=time,
        arrived=time,
        sort_key="",
        position=notice.resume_token if has_position else "",
        is_expiry_notice=True,
    )


def renderer_for(caller: Caller, *, is_following: bool = False) -> "MessageRenderer":
    """
    Return a ``MessageRenderer`` for an API client.

    If the client has a sign-in session, as browsers do, the rendered messages include
    download links for their attachments.
    """
    view = caller.view

    def file_url(message: EntryId, name: str) -> str:
        if caller.session is None:
            return ""
        link = FileLink(view.id, message, caller.session)
        return caller.node.file_links.path(link, name)

    return MessageRenderer(
        view,
        caller.node.people.table,
        caller.node.delays,
        file_url,
        is_following=is_following,
    )


# Cached because a conversation is described again whenever its counts change.
@lru_cache(maxsize=256)
def parse_topic(topic: str) -> Spans:
    """Parse the Markdown in a topic."""
    if not topic:
        return ()
    return parse_markup(topic, mentions={}) or (Text(topic),)


class MessageRenderer:
    """
    Render messages for one reader, with the names that are current at the time.

    Args:
        view: The reader's view.
        people: The source of names.
        delays: Knows which messages were delayed.
        file_url: Returns the reader's link to a file, given its message and its name.
        is_following: Whether the reader follows new messages.
    """

    def __init__(
        self,
        view: PersonView,
        people: People,
        delays: DelayTracker,
        file_url: Callable[[EntryId, str], str] = lambda message, name: "",
        *,
        is_following: bool = False,
    ) -> None:
        self._file_url = file_url
        self._view = view
        self._people = people
        self._is_following = is_following
        self._delays = delays

    def render(self, message: ChatMessage) -> schema.Message:
        """Render one message. This runs for every message and client."""
        view = self._view
        sender = self._people.get(message.sender)
        spans = message.spans
        if message.formatting is not None:
            spans = with_current_nicks(spans, self._nick_of)
        target = message.target
        reply_to = message.reply_to
        parent = message.parent
        thread = message.thread
        replies = message.replies
        claimed_ms = message.claimed_ms
        return schema.Message(
            id=str(message.id),
            n=message.n,
            conversation=view.access.groups.shown_as(message.conversation).id,
            room=view.names.name_of(message.conversation),
            sender=sender.id,
            nick=sender.nick,
            name=sender.name,
            kind=message.kind,
            text=message.text,
            spans=spans,
            attachment=self._attachment(message),
            summary=self._summarize(message, sender.nick),
            time=iso_time(message.wall_ms),
            arrived=iso_time(message.arrived_ms),
            sort_key=message.sort_key,
            is_alert=message.is_alert,
            is_delayed=self._delays.is_delayed(message),
            written=iso_time(message.written_ms) if message.waited_ms else None,
            is_own=sender.id == view.id,
            is_mention=view.mutes.is_mention(message),
            is_muted=view.mutes.is_muted(message),
            is_sender_muted=view.mutes.is_person_muted(message.sender),
            is_new_holder=sender.is_new_holder_for(view.id),
            edited=message.edited,
            redacted=message.redacted or isinstance(message.body, Void),
            is_damaged=message.is_damaged,
            hidden_by=self._nick_of(message.hidden_by) if message.hidden_by else "",
            pinned_by=self._nick_of(message.pinned_by) if message.pinned_by else "",
            reactions=self._reactions(message),
            changes=self._changes(message) if message.changes else (),
            reply_to=None if reply_to is None else str(reply_to.id),
            quote=None if parent is None else self._quote(parent, message.conversation),
            thread=None if thread is None else str(thread.id),
            replies=self._replies(replies) if replies and replies.count else None,
            target=None if target is None else str(target.id),
            claimed_time=None if claimed_ms is None else iso_time(claimed_ms),
            late=message.is_overtaken or message.gap,
            fork=message.fork,
        )

    def render_with_update(
        self, message: ChatMessage
    ) -> schema.Message | Deferred[schema.Message]:
        """
        Render a message for a stream, with the updates that the client must apply.

        An edit, a reaction or a deletion includes the current state of the message that
        it changes. If replies to a message may have arrived before it, the message
        includes the quote to show above those replies.
        """
        if self._is_following and message.thread is not None:
            return Deferred.fromCoroutine(self._render_with_thread(message))
        return self._render_with_target(message)

    async def render_as_event(self, message: ChatMessage) -> schema.Message:
        """
        Render an entry for a list in which an amendment stands at its own time.

        An amendment gets a ``summary``. Only a message's latest edit keeps its text, as
        an earlier one would otherwise seem to have had that text too. For the same
        reason, a reply does not quote an edited text.
        """
        parent = message.parent
        if parent is not None and parent.state is ParentState.EDITED:
            message = replace(message, parent=replace(parent, excerpt=()))
        rendered = self.render(message)
        if message.target is None:
            return rendered
        affected = await self._find_affected(message, text_only=True)
        subject = "a message"
        if affected is not None and not affected.redacted:
            quote = self._quote(affected.as_parent(), message.conversation)
            # An edited text may be newer than this amendment.
            if quote.state is ParentState.PRESENT:
                subject = f"“{quote.text}”"
            elif quote.state is ParentState.EDITED:
                subject = f"a message from {self._nick_of(affected.sender)}"
        is_latest = affected is not None and any(
            change.n == message.n for change in affected.changes
        )
        summary = f"{rendered.nick} {_describe_amendment(message, subject)}"
        if not isinstance(message.body, Edit):
            return replace(rendered, summary=summary)
        if not is_latest:
            return replace(rendered, summary=summary, text="", spans=())
        return replace(rendered, summary=f"{summary} to: {plain_text(rendered.spans)}")

    def render_thread(self, listed: ListedThread) -> schema.ThreadInfo:
        """Render an item in the reader's list of threads."""
        conversation = listed.thread.conversation
        first = ReplyParent(state=ParentState.UNAVAILABLE)
        if listed.first is not None:
            first = listed.first.as_parent()
        return schema.ThreadInfo(
            id=str(listed.thread.first.id),
            conversation=self._view.access.groups.shown_as(conversation).id,
            room=self._view.names.name_of(conversation),
            first=self._quote(first, conversation, edit_note="edited"),
            replies=self._replies(listed.replies),
            unread=listed.unread,
            is_followed=listed.is_followed,
        )

    async def _render_with_thread(self, message: ChatMessage) -> schema.Message:
        summary = await self._view.threads.summary_for(message)
        rendered = self._render_with_target(message)
        if isinstance(rendered, Deferred):
            rendered = await rendered
        return replace(rendered, thread_replies=self._replies(summary))

    def _replies(self, summary: ThreadSummary) -> schema.RepliesInfo:
        return schema.RepliesInfo(
            count=summary.count,
            people=summary.people,
            nicks=tuple(map(self._nick_of, summary.people)),
            last=None if summary.last_ms is None else iso_time(summary.last_ms),
        )

    def _render_with_target(
        self, message: ChatMessage
    ) -> schema.Message | Deferred[schema.Message]:
        if message.target is not None:
            return Deferred.fromCoroutine(self._render_amendment(message))
        # If a reply came first, its parent sorts before a message that was shown.
        if self._is_following and message.late:
            return self._render_quotable(message)
        return self.render(message)

    def _render_quotable(self, message: ChatMessage) -> schema.Message:
        quote = self._quote(message.as_parent(), message.conversation)
        return replace(self.render(message), as_quote=quote)

    def _quote(
        self,
        parent: ReplyParent,
        conversation: Conversation,
        edit_note: str = EDIT_CAVEAT,
    ) -> schema.QuoteInfo:
        is_muted = parent.sender and self._view.mutes.is_person_muted(parent.sender)
        # A person who opens the direct conversation with a muted person can read it.
        is_direct = isinstance(conversation, DirectConversation)
        has_text = parent.state not in (ParentState.DELETED, ParentState.HIDDEN)
        if is_muted and not is_direct and has_text:
            parent = ReplyParent(state=ParentState.MUTED, sender=parent.sender)
        return schema.QuoteInfo(
            state=parent.state,
            text=parent.describe(self._nick_of, edit_note),
            sender=parent.sender,
            excerpt=parent.excerpt_text(self._nick_of),
        )

    async def _render_amendment(self, amendment: ChatMessage) -> schema.Message:
        affected = await self._find_affected(amendment)
        updated = None if affected is None else self._render_quotable(affected)
        return replace(self.render(amendment), updated=updated)

    async def _find_affected(
        self, amendment: ChatMessage, *, text_only: bool = False
    ) -> ChatMessage | None:
        for _ in range(MAX_TARGET_DEPTH):
            message = await self._view.history.target_of(amendment, text_only=text_only)
            if message is None or message.target is None:
                return message
            amendment = message
        return None

    def _attachment(self, message: ChatMessage) -> schema.AttachmentInfo | None:
        attachment = message.attachment
        if attachment is None:
            return None
        status = self._view.files.status(message)
        url = self._file_url(message.id, attachment.name)
        return schema.AttachmentInfo(
            name=attachment.name,
            size=attachment.size,
            media_type=attachment.media_type,
            status=status,
            width=attachment.width,
            height=attachment.height,
            url=url,
            thumbnail_url=f"{url}?thumbnail=1" if url and attachment.thumbnail else "",
        )

    def _nick_of(self, person: PersonId) -> str:
        return self._people.get(person).nick

    def _reactions(self, message: ChatMessage) -> tuple[schema.ReactionInfo, ...]:
        return tuple(
            schema.ReactionInfo(
                emoji=emoji,
                people=people,
                nicks=tuple(map(self._nick_of, people)),
                is_own=self._view.id in people,
            )
            for emoji, people in message.reactions
        )

    def _changes(self, message: ChatMessage) -> tuple[schema.ChangeInfo, ...]:
        listed = []
        for change in message.changes:
            is_delayed = self._delays.is_delayed(change)
            if not is_delayed and change.kind in (MessageKind.REACT, MessageKind.PIN):
                continue
            reaction = f"{change.emoji} from {self._nick_of(change.sender)}"
            info = schema.ChangeInfo(
                kind=change.kind,
                text=_CHANGE_LABELS.get(change.kind, reaction),
                time=iso_time(change.written_ms),
                arrived=iso_time(change.arrived_ms),
                is_delayed=is_delayed,
            )
            listed.append(info)
        return tuple(listed[:MAX_LISTED_CHANGES])

    def _summarize(self, message: ChatMessage, nick: str) -> str:
        body = message.body
        if isinstance(body, Topic):
            if not body.text:
                return f"{nick} removed the topic"
            return f"{nick} changed the topic to: {plain_text(parse_topic(body.text))}"
        if isinstance(body, Pin):
            return f"{nick} {'pinned' if body.is_pinned else 'unpinned'} a message"
        if isinstance(body, Archive):
            return f"{nick} {'archived' if body.is_archived else 'restored'} the room"
        if isinstance(body, Restrict):
            if body.is_restricted:
                return f"{nick} restricted posting to admins"
            return f"{nick} allowed everyone to post"
        if isinstance(body, Addition):
            return f"{nick} added {self._nick_of(body.person)} to the room"
        if isinstance(body, RosterNotice):
            return f"{nick} {self._describe_member_change(body)}"
        return ""

    def _describe_member_change(self, body: RosterNotice) -> str:
        nick = self._nick_of(body.person)
        match body:
            case Invitation():
                return f"invited {nick}"
            case Kick():
                return f"removed {nick}" + (f" ({body.reason})" if body.reason else "")
            case RoleChange() if body.is_admin:
                return f"made {nick} an admin of the room"
            case RoleChange():
                return f"dismissed {nick} as an admin of the room"


def _describe_amendment(amendment: ChatMessage, subject: str) -> str:
    """Say what an amendment did to a message, as in "pinned a message"."""
    match amendment.body:
        case Edit():
            return "edited their message"
        case Reaction() if amendment.redacted:
            return f"added a reaction to {subject}, and later withdrew it"
        case Reaction(emoji=emoji):
            return f"reacted with {emoji} to {subject}"
        case Redaction(target_kind=MessageKind.REACT):
            return "withdrew a reaction"
        case Redaction():
            return "deleted their message"
        case Pin(is_pinned=is_pinned):
            return f"{'pinned' if is_pinned else 'unpinned'} {subject}"
        case Hide():
            return f"hid {subject}"
    return f"unhid {subject}"
