"""Handle the requests that send and read messages."""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Self

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.api import schema
from gossipchat.api.schema import DeliveryState
from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import UsageError
from gossipchat.base.system.iso_times import parse_iso_time
from gossipchat.base.system.local_time import parse_day
from gossipchat.base.types import AuthorKey, EntryId, PageBound, SortPosition
from gossipchat.base.wording import pluralize
from gossipchat.chat.model.bodies import (
    HISTORY_KINDS,
    Archive,
    Emote,
    Notice,
    Restrict,
    RosterNotice,
    Say,
    Topic,
    Written,
    kinds_of,
)
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
)
from gossipchat.chat.model.message import ChatMessage, StreamPosition
from gossipchat.chat.model.search_query import mark_matches, parse_query
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.protocol.core.events import Receipt, ReceiptChanged
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.messages.scopes import Thread
from gossipchat.cluster.member.async_utils import Unsubscribe, deferred
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.handlers.reading import page_with_unread, parse_position
from gossipchat.server.api.message_streams import ArrivalTail, MessagePage, Tail
from gossipchat.server.api.rendering import (
    render_expiry_notice,
    renderer_for,
    sent,
    sent_text,
)
from gossipchat.server.api.streams import ItemStream, Listing, call_all, no_items

HANDLERS = Handlers()

DEFAULT_TAIL_LENGTH = 20

MAX_QUEUED_TYPISTS = 16

ROOM_CHANGE_KINDS = kinds_of(RosterNotice | Archive | Restrict)
"""The kinds that ``room_changes`` adds to a page of history."""

MAX_TRACKED_RECEIPTS = 256
"""Maximum number of a person's latest messages for which a stream reports receipts."""


@HANDLERS.register
async def say(caller: Caller, request: schema.SayRequest) -> schema.Sent:
    """Send a message."""
    return await _send(caller, request, Say(text=request.text))


@HANDLERS.register
async def _me(caller: Caller, request: schema.MeRequest) -> schema.Sent:
    return await _send(caller, request, Emote(text=request.text))


@HANDLERS.register
async def _notice(caller: Caller, request: schema.NoticeRequest) -> schema.Sent:
    return await _send(caller, request, Notice(text=request.text))


@HANDLERS.register
async def topic(caller: Caller, request: schema.TopicRequest) -> schema.Sent:
    """Set or remove a room's topic."""
    return await _send(caller, request, Topic(text=request.text))


async def _send(
    caller: Caller, request: schema.TextRequest, body: Written | Topic
) -> schema.Sent:
    # The caller's private rooms make a bare name ambiguous even if a bot is sending.
    view = caller.view_as(request.nick)
    if request.nick is not None:
        caller.view.names.refuse_ambiguous(request.room)
    conversation = await view.names.resolve_or_start(request.room)
    entry_id = await view.sending.send(conversation, body, request.token)
    return await sent_text(view, entry_id, body.text, conversation)


@HANDLERS.register
async def _reply(caller: Caller, request: schema.ReplyRequest) -> schema.Sent:
    target = EntryId.parse(request.target)
    view = caller.view_as(request.nick)
    entry_id = await view.sending.reply(
        target, Say(text=request.text), request.token, in_thread=request.thread
    )
    return await sent_text(view, entry_id, request.text, conversation=None)


async def send_typed(
    caller: Caller,
    body: Written,
    *,
    room: str,
    token: str | None,
    reply_to: schema.MessageId | None,
    thread: schema.MessageId | None,
) -> schema.Sent:
    """
    Send typed text to the conversation that it was typed in.

    A reply is refused if the message that it answers is in another conversation.
    """
    view = caller.view
    conversation = caller.view.names.resolve(room)
    target = reply_to or thread
    if target is None:
        entry_id = await view.sending.send(conversation, body, token)
    else:
        entry_id = await view.sending.reply(
            EntryId.parse(target),
            body,
            token,
            conversation=conversation,
            in_thread=thread is not None,
        )
    return await sent_text(view, entry_id, body.text, conversation)


@HANDLERS.register
async def edit(caller: Caller, request: schema.EditRequest) -> schema.Sent:
    """Replace the text of a message."""
    target = EntryId.parse(request.target)
    view = caller.view_as(request.nick)
    entry_id = await view.sending.edit(target, request.text, request.token)
    return await sent_text(view, entry_id, request.text, conversation=None)


@HANDLERS.register
async def react(caller: Caller, request: schema.ReactRequest) -> schema.Sent:
    """React to a message."""
    target = EntryId.parse(request.target)
    view = caller.view_as(request.nick)
    return sent(await view.sending.react(target, request.text, request.token))


@HANDLERS.register
async def _unreact(caller: Caller, request: schema.UnreactRequest) -> schema.Sent:
    target = EntryId.parse(request.target)
    view = caller.view_as(request.nick)
    return sent(await view.sending.unreact(target, request.text, request.token))


@HANDLERS.register
async def redact(caller: Caller, request: schema.RedactRequest) -> schema.Sent:
    """Delete the caller's own message."""
    target = EntryId.parse(request.target)
    return sent(
        await caller.view_as(request.nick).sending.delete(target, request.token)
    )


@HANDLERS.register
async def hide(caller: Caller, request: schema.HideRequest) -> schema.Sent:
    """Hide a message, as an admin."""
    target = EntryId.parse(request.target)
    return sent(await caller.view_as(request.nick).sending.hide(target, request.token))


@HANDLERS.register
async def unhide(caller: Caller, request: schema.UnhideRequest) -> schema.Sent:
    """Show a hidden message again, as an admin."""
    target = EntryId.parse(request.target)
    return sent(
        await caller.view_as(request.nick).sending.unhide(target, request.token)
    )


@HANDLERS.register
async def _pin(caller: Caller, request: schema.PinRequest) -> schema.Sent:
    target = EntryId.parse(request.target)
    return sent(await caller.view_as(request.nick).sending.pin(target, request.token))


@HANDLERS.register
async def _unpin(caller: Caller, request: schema.UnpinRequest) -> schema.Sent:
    target = EntryId.parse(request.target)
    view = caller.view_as(request.nick)
    return sent(await view.sending.pin(target, request.token, is_pinned=False))


@HANDLERS.register
def _pins(caller: Caller, request: schema.PinsRequest) -> ItemStream:
    view = caller.view
    conversation = caller.view.names.resolve(request.room)
    render = renderer_for(caller).render
    return MessagePage(
        view.streams, caller.totals, lambda: view.history.pins(conversation), render
    )


@HANDLERS.register
async def message(caller: Caller, request: schema.MessageRequest) -> schema.Message:
    """Return one message."""
    found = await caller.view.history.require_message(EntryId.parse(request.target))
    return renderer_for(caller).render(found)


@HANDLERS.register
def _tail(caller: Caller, request: schema.TailRequest) -> ItemStream:
    view = caller.view
    last = request.last
    if last is None:
        last = 0 if request.follow else DEFAULT_TAIL_LENGTH
    renderer = renderer_for(caller, is_following=request.follow)
    if request.position is not None and (
        request.since is not None or request.unordered
    ):
        raise UsageError("position cannot be combined with since or unordered")
    resumes = request.since is not None or request.position is not None
    stream_type = ArrivalTail if request.unordered else Tail

    def render_with_position(
        message: ChatMessage,
    ) -> schema.Message | Deferred[schema.Message]:
        rendered = renderer.render_with_update(message)
        if isinstance(rendered, Deferred):
            return rendered.addCallback(replace, position=message.resume_token)
        return replace(rendered, position=message.resume_token)

    is_live = request.follow and not request.unordered
    return stream_type(
        view.streams,
        caller.totals,
        _optional_conversation(caller, request.room),
        find_start=partial(_find_start, view, request) if resumes else None,
        last=last,
        follow=request.follow,
        render=render_with_position if is_live else renderer.render_with_update,
        render_notice=partial(render_expiry_notice, caller, has_position=is_live),
        shown_as=view.access.groups.shown_as,
        starts_at_oldest=request.since == 0,
    )


async def _find_start(view: PersonView, request: schema.TailRequest) -> StreamPosition:
    if request.unordered:
        return StreamPosition(news_number=0, n=request.since or 0)
    if request.position is not None:
        return await view.streams.resume_position(request.position)
    return await view.streams.stream_position(request.since or 0)


@HANDLERS.register
def _history(caller: Caller, request: schema.HistoryRequest) -> ItemStream:
    before = _parse_bound(request.before)
    after = _parse_bound(request.after)
    if (before is not None) + (after is not None) + request.oldest > 1:
        raise UsageError("specify only one of before, after and oldest")
    view = caller.view
    room = _optional_conversation(caller, request.room)
    extra_kinds = ROOM_CHANGE_KINDS if request.room_changes else ()

    async def find_place() -> tuple[Conversation, Level | Thread | None]:
        if request.thread is not None:
            thread = await view.threads.find(EntryId.parse(request.thread), room)
            return room or thread.conversation, thread
        if room is None:
            raise UsageError("specify a room or a thread")
        return room, None if request.all else Level.TOP

    @deferred
    async def fetch() -> list[ChatMessage]:
        conversation, within = await find_place()
        if not (request.oldest or isinstance(before, int) or isinstance(after, int)):
            return await view.history.page(
                conversation,
                before,
                request.limit,
                request.all,
                after,
                within,
                extra_kinds=extra_kinds,
            )
        return await view.history.span(
            conversation,
            after=after,
            before=before,
            limit=request.limit,
            oldest=before is None,
            kinds=None if request.all else HISTORY_KINDS + extra_kinds,
            within=within,
        )

    renderer = renderer_for(caller)
    return MessagePage(view.streams, caller.totals, fetch, renderer.render)


def _parse_bound(text: str | None) -> PageBound | int | None:
    if text is None:
        return None
    with suppress(UsageError):
        return parse_iso_time(text)
    return SortPosition.parse(text) or EntryId.parse(text)


@HANDLERS.register
def _search(caller: Caller, request: schema.SearchRequest) -> ItemStream:
    view = caller.view
    conversation = _optional_conversation(caller, request.room)
    query = parse_query(request.words)
    zone = view.do_not_disturb.time_zone(request.time_zone or caller.time_zone)
    period = query.period(partial(parse_day, now_ms=caller.wall_ms(), zone=zone))
    before = parse_position(request.before)
    return MessagePage(
        view.streams,
        caller.totals,
        lambda: view.history.search(
            request.words, conversation, request.limit, period, before
        ),
        renderer_for(caller).render,
        restore=lambda message: mark_matches(message, query.terms),
    )


@HANDLERS.register
def _mentions(caller: Caller, request: schema.MentionsRequest) -> ItemStream:
    return page_with_unread(
        caller, lambda: caller.view.history.mentions(request.limit, request.before)
    )


@HANDLERS.register
def _threads(caller: Caller, request: schema.ThreadsRequest) -> ItemStream:
    return Listing(
        lambda: caller.view.threads.recent(request.limit, request.skip),
        renderer_for(caller).render_thread,
    )


@HANDLERS.register
async def _thread(caller: Caller, request: schema.ThreadRequest) -> schema.ThreadInfo:
    thread = await _find_thread(caller, request.target, request.room)
    return renderer_for(caller).render_thread(
        await caller.view.threads.describe(thread)
    )


@HANDLERS.register
async def _follow_thread(
    caller: Caller, request: schema.FollowThreadRequest
) -> schema.ThreadInfo:
    thread = await _find_thread(caller, request.target, request.room)
    await caller.view.reading.set_following(thread, is_followed=request.is_followed)
    return renderer_for(caller).render_thread(
        await caller.view.threads.describe(thread)
    )


async def _find_thread(caller: Caller, target: str, room: str | None) -> Thread:
    conversation = _optional_conversation(caller, room)
    return await caller.view.threads.find(EntryId.parse(target), conversation)


@HANDLERS.register
async def _typing(caller: Caller, request: schema.TypingRequest) -> schema.Done:
    caller.view.sending.report_typing(caller.view.names.resolve(request.room))
    return schema.Done()


@HANDLERS.register
def _watch_typing(caller: Caller, request: schema.WatchTypingRequest) -> ItemStream:
    return Listing(
        no_items,
        lambda typing: schema.TypingInfo(
            conversation=typing.conversation.id, person=typing.person
        ),
        watch=caller.view.streams.watch_typing,
        key=lambda typing: typing.person,
        max_queued=MAX_QUEUED_TYPISTS,
    )


@HANDLERS.register
async def _receipt(
    caller: Caller, request: schema.ReceiptRequest
) -> schema.ReceiptInfo:
    target = EntryId.parse(request.target)
    found = await caller.view.history.require_message(target)
    receipt = await caller.view.history.receipt(target)
    readers = await caller.view.history.readers(target)
    return _receipt_info(caller, _Tracked.of(found, readers), receipt)


@HANDLERS.register
def _receipts(caller: Caller, request: schema.ReceiptsRequest) -> ItemStream:
    return Listing(
        no_items,
        lambda change: _receipt_info(caller, change.message, change.receipt),
        watch=_OwnReceipts(caller).watch,
        key=lambda change: change.message.id,
        max_queued=MAX_TRACKED_RECEIPTS,
    )


class _Tracked(NamedTuple):
    """The parts of a message that its receipt depends on."""

    id: EntryId
    conversation: Conversation
    sender: schema.PersonId
    readers: frozenset[AuthorKey]
    """For a direct message, the recipient's devices for which it was encrypted."""
    n: int
    """Its arrival number."""

    @classmethod
    def of(cls, message: ChatMessage, readers: frozenset[AuthorKey]) -> Self:
        return cls(message.id, message.conversation, message.sender, readers, message.n)

    def is_covered_by(self, change: ReceiptChanged) -> bool:
        conversation = self.conversation
        room = conversation.name if isinstance(conversation, PrivateRoom) else None
        is_in_range = self.id.feed == change.id.feed and self.id.seq <= change.id.seq
        return is_in_range and room == change.receipt.room


class _OwnReceipt(NamedTuple):
    message: _Tracked
    receipt: Receipt


class _OwnReceipts:
    """
    Convert this node's delivery receipts into receipts for one person's messages.

    The node reports a receipt under the ID of a batch's last entry. That entry can be
    someone else's direct message, so its ID must not be shown. A receipt also covers
    all earlier entries, so this class reports it for the person's last message in each
    of the batch's conversations.
    """

    def __init__(self, caller: Caller) -> None:
        self._view = caller.view
        self._device = caller.device
        self._messages = caller.node.message_service
        self._unreported: deque[_Tracked] = deque(maxlen=MAX_TRACKED_RECEIPTS)
        self._own_by_batch = BoundedDict[EntryId, dict[Conversation, _Tracked]](
            MAX_TRACKED_RECEIPTS
        )

    def watch(self, watcher: Callable[[_OwnReceipt], None]) -> Unsubscribe:
        def handle_receipt(change: ReceiptChanged) -> None:
            for message in self._own_messages(change):
                watcher(_OwnReceipt(message=message, receipt=change.receipt))

        return call_all(
            self._view.streams.watch_messages(self._handle_message),
            self._view.streams.watch_receipts(handle_receipt),
        )

    def _handle_message(self, message: ChatMessage) -> None:
        # The receipts for a message from a linked device go to that device.
        if message.sender == self._view.id and message.id.author == self._device:
            # The message has only just been encrypted, for the current devices.
            readers = self._messages.recipients(message)
            self._unreported.append(_Tracked.of(message, readers))

    def _own_messages(self, change: ReceiptChanged) -> list[_Tracked]:
        own = self._own_by_batch.get(change.id, {})
        covered = [each for each in self._unreported if each.is_covered_by(change)]
        for message in covered:
            self._unreported.remove(message)
            own[message.conversation] = message
        if covered:
            self._own_by_batch.put(change.id, own)
        return list(own.values())


def _receipt_info(
    caller: Caller, message: _Tracked, receipt: Receipt
) -> schema.ReceiptInfo:
    conversation = message.conversation
    is_direct = isinstance(conversation, DirectConversation)
    state = _delivery_state(caller, message, receipt)
    is_complete = state in (DeliveryState.DELIVERED, DeliveryState.AT_HOST)
    is_certain = is_complete or not _may_be_forgotten(caller, message, receipt)
    text = _describe_delivery(caller, message, state, receipt, is_certain=is_certain)
    return schema.ReceiptInfo(
        id=str(message.id),
        conversation=conversation.id,
        state=state,
        is_complete=is_complete,
        is_certain=is_certain,
        text=text,
        have=receipt.have,
        waiting=tuple(key.hex() for key in receipt.waiting),
        of=receipt.of,
        members=receipt.members,
        room=receipt.room,
        delivered_in=(conversation.id,) if is_direct and is_complete else (),
    )


def _delivery_state(
    caller: Caller, message: _Tracked, receipt: Receipt
) -> DeliveryState:
    if not isinstance(message.conversation, DirectConversation):
        if receipt.members <= 1:
            return DeliveryState.SAVED
        return DeliveryState.PARTIAL if receipt.waiting else DeliveryState.DELIVERED

    devices = caller.node.people.table.devices
    recipient = message.conversation.other(message.sender)
    # What a person has received stays delivered when they are removed.
    current = devices.of(recipient) or devices.former_of(recipient)
    owned = message.readers.intersection(current)
    nodes = frozenset(map(devices.node_of, owned))
    if nodes.isdisjoint(receipt.holders):
        return DeliveryState.SENT
    return DeliveryState.AT_HOST if nodes.isdisjoint(owned) else DeliveryState.DELIVERED


def _may_be_forgotten(caller: Caller, message: _Tracked, receipt: Receipt) -> bool:
    """Return whether a silent node may have confirmed a message before our restart."""
    if message.n > caller.node.storage.stored.last_n:
        return False
    node_of = caller.node.people.table.devices.node_of
    awaited = [node_of(each) for each in message.readers] or receipt.waiting
    return not all(map(caller.node.host_requests.is_online, awaited))


def _describe_delivery(
    caller: Caller,
    message: _Tracked,
    state: DeliveryState,
    receipt: Receipt,
    *,
    is_certain: bool,
) -> str:
    node = caller.node_description[0].lower() + caller.node_description[1:]
    if state is DeliveryState.SAVED:
        return f"Saved only on {node}"
    if isinstance(message.conversation, DirectConversation):
        people = caller.node.people
        recipient = people.table.get(message.conversation.other(message.sender))
        host = people.host_nick(recipient)
        if state is DeliveryState.DELIVERED:
            text = "Delivered to them"
        elif state is DeliveryState.AT_HOST:
            text = "Delivered to their host" + (f", {host}" if host else "")
        elif recipient.is_removed:
            text = "They are no longer here, and cannot confirm it"
        elif not is_certain:
            text = "They can confirm it once they are online"
        else:
            text = "Not delivered to them yet"
    else:
        count = f"{len(receipt.have)} of {pluralize(receipt.of, 'device')}"
        text = f"Delivered to {count if is_certain else f'at least {count}'}"
        if receipt.members > receipt.of:
            text += f" (a sample of {receipt.members})"
    # A phone is not a node, and knows only what its host knows.
    return f"{text}, according to {node}" if caller.is_remote else text


def _optional_conversation(caller: Caller, text: str | None) -> Conversation | None:
    return None if text is None else caller.view.names.resolve(text)
