"""Handle the requests about unread messages and partitions."""

from collections.abc import Callable
from functools import partial
from math import inf

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.api import schema
from gossipchat.base.errors import UsageError
from gossipchat.base.system.iso_times import iso_time, parse_iso_time
from gossipchat.base.types import EntryId, SortPosition
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.services.messaging.attention import LastInput
from gossipchat.chat.node.services.messaging.outage_history import (
    contact_changes,
)
from gossipchat.chat.node.services.messaging.partition_notices import PartitionNotice
from gossipchat.chat.storage.messages.scopes import Thread
from gossipchat.chat.storage.reading.delays import END_OF_TIME
from gossipchat.chat.storage.reading.unread import MAX_COUNT
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.message_streams import MessagePage
from gossipchat.server.api.rendering import renderer_for
from gossipchat.server.api.streams import ItemStream, Listing

HANDLERS = Handlers()


@HANDLERS.register
async def _read(caller: Caller, request: schema.ReadRequest) -> schema.ReadResult:
    if request.is_hidden:
        caller.view.attention.handle_hidden(caller.client_id)
        return schema.ReadResult(awaits_input=False, is_idle=True)
    conversation = caller.view.names.resolve(request.room)
    last_input = LastInput(
        age=request.idle_ms / 1000,
        newest=inf if request.newest_at_input is None else request.newest_at_input,
    )
    awaits_input = await caller.view.attention.report(
        conversation, caller.client_id, request.seen, last_input
    )
    result = schema.ReadResult(
        awaits_input=awaits_input, is_idle=not last_input.is_recent
    )
    if request.n is None:
        return result
    within = await caller.timeline_or_thread(conversation, request.thread)
    if isinstance(within, Thread):
        await caller.view.reading.mark_thread_read(within, request.n)
    else:
        await caller.view.reading.mark_read(conversation, request.n)
    return result


@HANDLERS.register
async def _read_all(caller: Caller, request: schema.ReadAllRequest) -> schema.Done:
    await caller.view.reading.mark_all_read()
    return schema.Done()


@HANDLERS.register
async def _mark_unread(
    caller: Caller, request: schema.MarkUnreadRequest
) -> schema.Done:
    message = await caller.view.history.require_message(EntryId.parse(request.target))
    await caller.view.reading.mark_unread(message)
    return schema.Done()


@HANDLERS.register
def _unread(caller: Caller, request: schema.UnreadRequest) -> ItemStream:
    view = caller.view
    conversation = caller.view.names.resolve(request.room)
    renderer = renderer_for(caller)

    @deferred
    async def fetch() -> list[ChatMessage]:
        within = await caller.timeline_or_thread(conversation, request.thread)
        return await view.reading.first_unread(
            conversation, None, request.limit, within
        )

    return MessagePage(
        view.streams,
        caller.totals,
        fetch,
        lambda message: replace(renderer.render(message), is_unread=True),
    )


@HANDLERS.register
async def _count_unread(
    caller: Caller, request: schema.CountUnreadRequest
) -> schema.UnreadCount:
    conversation = caller.view.names.resolve(request.room)
    before = parse_position(request.before)
    within = await caller.timeline_or_thread(conversation, request.thread)
    unread = await caller.view.reading.first_unread(
        conversation, before, MAX_COUNT, within
    )
    delayed = sum(map(caller.node.delays.is_delayed, unread))
    return schema.UnreadCount(count=len(unread), delayed=delayed)


@HANDLERS.register
async def _outages(
    caller: Caller, request: schema.OutagesRequest
) -> schema.OutageHistory:
    conversation = caller.view.names.resolve(request.room)
    since_ms = parse_iso_time(request.since)
    until_ms = parse_iso_time(request.until) if request.until else END_OF_TIME
    outages = await caller.view.partitions.outages_in(
        [conversation], since_ms, until_ms
    )
    moments = tuple(
        schema.OutageMoment(
            time=iso_time(change.time_ms),
            since=iso_time(change.outage.since_ms),
            is_restored=change.is_restored,
            text=change.text,
        )
        for change in contact_changes(
            outages, caller.node.people.table, caller.node_description
        )
    )
    return schema.OutageHistory(moments=moments)


@HANDLERS.register
def _partitions(caller: Caller, request: schema.PartitionsRequest) -> ItemStream:
    view = caller.view
    return Listing(
        view.partitions.refresh,
        partial(_partition_info, caller),
        watch=view.partitions.watch if request.follow else None,
        key=lambda notice: notice.id,
        fetch_supersedes_changes=True,
    )


@HANDLERS.register
def _partition_messages(
    caller: Caller, request: schema.PartitionMessagesRequest
) -> ItemStream:
    fetch = partial(
        caller.view.partitions.messages,
        request.partition,
        caller.view.names.resolve(request.room),
        parse_position(request.after),
        request.limit,
    )
    return page_with_unread(caller, fetch, with_events=True)


@HANDLERS.register
async def _dismiss_partition(
    caller: Caller, request: schema.DismissPartitionRequest
) -> schema.Done:
    await caller.view.partitions.dismiss(request.partition)
    return schema.Done()


def page_with_unread(
    caller: Caller,
    fetch: Callable[[], Deferred[list[ChatMessage]]],
    *,
    with_events: bool = False,
) -> ItemStream:
    """Stream messages with ``is_unread``, and optionally amendments as sentences."""
    view = caller.view
    renderer = renderer_for(caller)
    unread: set[int] = set()

    @deferred
    async def fetch_and_check() -> list[ChatMessage]:
        page = await fetch()
        unread.update(await view.reading.unread_among(page))
        return page

    def render(message: ChatMessage) -> schema.Message | Deferred[schema.Message]:
        if with_events and message.target is not None:
            return Deferred.fromCoroutine(renderer.render_as_event(message))
        return replace(renderer.render(message), is_unread=message.n in unread)

    return MessagePage(view.streams, caller.totals, fetch_and_check, render)


def parse_position(text: str | None) -> SortPosition | None:
    """Parse an optional sort key, or raise ``UsageError``."""
    position = None if text is None else SortPosition.parse(text)
    if text is not None and position is None:
        raise UsageError("a position must be the sort_key of a message")
    return position


def _partition_info(caller: Caller, notice: PartitionNotice) -> schema.PartitionInfo:
    conversations = tuple(
        schema.PartitionConversation(
            id=each.id,
            name=caller.view.names.name_of(each),
            messages=count,
            changes=notice.changes[each],
        )
        for each, count in notice.counts
    )
    return schema.PartitionInfo(
        id=notice.id,
        text=notice.describe(caller.node_description),
        people=notice.people,
        since=iso_time(notice.since_ms),
        until=iso_time(notice.until_ms),
        messages=sum(each.messages for each in conversations),
        changes=sum(each.changes for each in conversations),
        conversations=conversations,
        first_n=notice.first_n,
        has_unread=notice.has_unread,
        is_listed=not notice.is_gone,
    )
