"""
The window of a conversation's messages that the full-screen mode has loaded.

A timeline knows nothing about the screen; see ``render`` for that.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.apps.tui.message_rows import Row
from gossipchat.apps.tui.notices import CAME_ONLINE, JOINED, PresenceNotice
from gossipchat.apps.tui.requests import PendingRequest, PendingRequests
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.chat.model.spans import (
    Leaf,
    Mention,
    Spans,
    mentioned_people,
    replace_leaves,
    with_current_nicks,
)

PAGE_SIZE = 100
"""Number of messages that are loaded at a time, on opening and when scrolling."""

MAX_TIMELINE_ITEMS = 600
"""Number of items per conversation above which off-screen items are evicted."""

JOIN_NOTICE_WINDOW = timedelta(seconds=5)
"""A notice that a person joined is placed above any messages that they sent this close
to the time of joining."""


class SortKey(NamedTuple):
    """
    The position of an item in a timeline.

    A notice copies ``message_key`` from the item before it and increments
    ``notice_number``, which is zero for a message.
    """

    message_key: str
    notice_number: int = 0


TIMELINE_START = SortKey("")
"""A key that sorts before every message."""


class RenderedItem(NamedTuple):
    """The cached rows of an item."""

    conditions: tuple[int, str, str]
    """The screen width, date and delivery label for which the rows are valid."""
    day: str
    """The date of the message. This is empty for today's messages and for notices."""
    rows: list[Row]


class TimelineItem(Struct, eq=False, kw_only=True):
    """A message or a notice in a conversation's timeline."""

    key: SortKey
    message: schema.Message | None = None
    notice: str = ""
    notice_time: str = ""
    """When the notice was added, in ISO 8601."""
    is_error: bool = False
    rendered: RenderedItem | None = None


class Timeline:
    """
    The loaded messages and the notices of a conversation or thread, and its position.

    Args:
        conversation: The conversation's ID.
        requests: Used to load messages.
        is_muted: Returns whether a message must be left out.
        thread: The thread, unless this is the conversation's timeline.

    Attributes:
        outages: The moments at which contact was lost or restored, oldest first.
        has_older: Whether the node may have messages before the first item.
        has_newer: Whether the node may have messages after the last item.
        first_new: The message above which "New messages" appears, if any.
        has_divider: Whether to look for that message.
        is_seeking: Whether the view is about to move to the first unread message.
        opening_at: A message to scroll near the top, once its surroundings are loaded.
        scroll_anchor: The last visible row, as an item's key and a row index within
            that item. This is None while the view follows the latest message.
        highlighted: A search result that stays centered until the user scrolls.
    """

    def __init__(
        self,
        conversation: ConversationId,
        requests: PendingRequests,
        is_muted: Callable[[schema.Message], bool],
        thread: str | None = None,
    ) -> None:
        self._conversation = conversation
        self.thread = thread
        self._requests = requests
        self._is_muted = is_muted
        self._page_requests: list[PendingRequest] = []
        self._updates: dict[str, schema.Message] = {}
        """The messages that changed while a page was loading. The page may have their
        older versions."""
        self._quotes: dict[str, schema.QuoteInfo] = {}
        """The quotes that changed while a page was loading, by the ID of the quoted
        message."""
        self.items: list[TimelineItem] = []
        self.outages: tuple[schema.OutageMoment, ...] = ()
        self._outages_key: tuple[object, ...] = ()
        self._is_loading_outages = False
        self.is_loaded = False
        self.has_older = True
        self.has_newer = False
        self.first_new: SortKey | None = None
        self.has_divider = True
        self.is_seeking = False
        self.opening_at: SortKey | None = None
        self.scroll_anchor: tuple[SortKey, int] | None = None
        self.highlighted: SortKey | None = None

    @property
    def messages(self) -> list[schema.Message]:
        """The loaded messages, oldest first."""
        return [item.message for item in self.items if item.message is not None]

    @property
    def is_at_end(self) -> bool:
        """Whether the view follows the latest message."""
        return self.is_loaded and self.scroll_anchor is None and not self.has_newer

    @property
    def is_loading(self) -> bool:
        """Whether a page of messages has been requested."""
        return bool(self._page_requests)

    # --- Changes ----------------------------------------------------------------------

    def handle_message(self, message: schema.Message) -> None:
        """Insert a new message, or apply an edit, a deletion or a reaction."""
        if message.updated is not None:
            self._update(message.updated)
        self._update_quotes(message.updated or message)
        self._update_replies(message)
        if self.thread not in (message.thread, message.id):
            return
        if message.target is not None or self._is_muted(message):
            return
        key = SortKey(message.sort_key)
        if self._find(key) is not None or message.kind is schema.MessageKind.VOID:
            self._update(message)
        elif self.is_loaded and self._is_in_window(key):
            self._insert(TimelineItem(key=key, message=message))
            self._trim(keep_newest=self.scroll_anchor is None)

    def rename(self, person: PersonId, nick: str) -> None:
        """Show a person's new nick in their messages, and in mentions of them."""

        def rename_mention(span: Leaf) -> Spans:
            if isinstance(span, Mention) and span.person == person:
                return with_current_nicks((span,), lambda _: nick)
            return (span,)

        for message in self.messages:
            if message.sender == person or person in mentioned_people(message.spans):
                renamed = replace(
                    message,
                    nick=nick if message.sender == person else message.nick,
                    spans=replace_leaves(message.spans, rename_mention),
                )
                self._replace(renamed)

    def reload_quotes(self, old_nick: str) -> None:
        """
        Reload the quotes shown above replies if any of them contains ``old_nick``.
        """
        messages = self.messages
        if not any(each.quote and old_nick in each.quote.text for each in messages):
            return

        def replace_quote(reply: schema.Message) -> None:
            item = self._find(SortKey(reply.sort_key))
            if item and item.message and item.message.quote and reply.quote:
                renamed = replace(item.message, quote=reply.quote)
                self._replace(self._with_latest_quote(renamed))

        request = schema.HistoryRequest(
            room=self._conversation,
            thread=self.thread,
            limit=min(len(messages), MAX_TIMELINE_ITEMS),
            after=messages[0].sort_key if self.has_newer else None,
        )
        pending = self._requests.call(
            request,
            "Could not load the messages",
            replace_quote,
            on_end=lambda: self._finish_request(pending),
        )
        self._page_requests.append(pending)

    def add_notice(self, text: str, *, is_error: bool = False) -> None:
        """Append a notice, merging it with the previous one if possible."""
        index = len(self.items)
        while index and _belongs_before(text, self.items[index - 1].message):
            index -= 1
        previous = self.items[index - 1] if index else TimelineItem(key=TIMELINE_START)

        if isinstance(text, PresenceNotice):
            merged = text.merged_with(previous.notice)
            if merged is not None:
                previous.notice = merged
                previous.rendered = None
                return
        key = SortKey(previous.key.message_key, previous.key.notice_number + 1)
        now = datetime.now(UTC).isoformat()
        self._insert(
            TimelineItem(key=key, notice=text, notice_time=now, is_error=is_error)
        )
        self._trim(keep_newest=self.scroll_anchor is None)

    def _find(self, key: SortKey) -> TimelineItem | None:
        index = bisect_left(self.items, key, key=_item_key)
        if index < len(self.items) and self.items[index].key == key:
            return self.items[index]
        return None

    def _is_in_window(self, key: SortKey) -> bool:
        """Return whether a new message would have no unloaded ones next to it."""
        messages = self.messages
        if not messages:
            return not self.has_newer
        if key.message_key < messages[0].sort_key:
            return not self.has_older
        return key.message_key < messages[-1].sort_key or not self.has_newer

    def _insert(self, item: TimelineItem) -> None:
        if self._find(item.key) is None:
            self.items.insert(bisect_left(self.items, item.key, key=_item_key), item)

    def _update(self, message: schema.Message) -> None:
        if self._page_requests and len(self._updates) < MAX_TIMELINE_ITEMS:
            self._updates[message.id] = message
        self._replace(message)

    def _update_quotes(self, parent: schema.Message) -> None:
        if parent.as_quote is None:
            return
        if self._page_requests and len(self._quotes) < MAX_TIMELINE_ITEMS:
            self._quotes[parent.id] = parent.as_quote
        for reply in self.messages:
            if reply.reply_to == parent.id:
                self._replace(replace(reply, quote=parent.as_quote))

    def _update_replies(self, reply: schema.Message) -> None:
        if reply.thread_replies is None:
            return
        replies = reply.thread_replies if reply.thread_replies.count else None
        for message in self.messages:
            if message.id == reply.thread:
                self._update(replace(message, replies=replies))

    def _with_latest_quote(self, message: schema.Message) -> schema.Message:
        if message.reply_to not in self._quotes:
            return message
        return replace(message, quote=self._quotes[message.reply_to])

    def _replace(self, message: schema.Message) -> None:
        item = self._find(SortKey(message.sort_key))
        if item is not None:
            item.message = message
            item.rendered = None

    def _trim(self, *, keep_newest: bool) -> None:
        """Evict items from one end if there are more than ``MAX_TIMELINE_ITEMS``."""
        excess = len(self.items) - MAX_TIMELINE_ITEMS
        if excess <= 0:
            return
        if keep_newest:
            del self.items[:excess]
            self.has_older = True
            return

        # Evict the newest items only if all of them are below the visible rows.
        last_visible, _ = self.scroll_anchor or (TIMELINE_START, 0)
        visible_end = bisect_right(self.items, last_visible, key=_item_key)
        if len(self.items) - visible_end > excess:
            del self.items[-excess:]
            self.has_newer = True

    # --- Loading history --------------------------------------------------------------

    def load_latest(self) -> None:
        """Replace the loaded messages with the latest page."""
        self._clear()
        self.has_newer = False
        self.scroll_anchor = None
        self._fetch(self._finish_first_page)

    def load_older(self) -> None:
        """Request the page before the first loaded message, if there is one."""
        if self.has_older and not self._page_requests and self.messages:
            self._fetch(self._finish_older_page, before=self.messages[0].sort_key)

    def load_newer(self) -> None:
        """Request the page after the last loaded message, if there is one."""
        if self.has_newer and not self._page_requests and self.messages:
            self._fetch(self._finish_newer_page, after=self.messages[-1].sort_key)

    def update_outages(self, reachable_count: int) -> None:
        """Load the outages among the loaded messages, if they may have changed."""
        messages = self.messages
        if not messages or self._is_loading_outages:
            return
        until = messages[-1].time if self.thread or self.has_newer else None
        request = schema.OutagesRequest(
            room=self._conversation, since=messages[0].time, until=until
        )
        # The node learns of an outage when devices return, or their messages arrive.
        key = (request, reachable_count, sum(each.is_delayed for each in messages))
        if key == self._outages_key:
            return
        self._outages_key = key
        self._is_loading_outages = True

        def on_result(history: schema.OutageHistory) -> None:
            self.outages = history.moments

        def on_end() -> None:
            self._is_loading_outages = False

        self._requests.call(request, "Could not load the outages", on_result, on_end)

    def jump_to_message(self, message: schema.Message) -> None:
        """Scroll to a message and highlight it, loading its context if necessary."""
        self.stop_seeking()
        self.highlighted = self._move_to(message)

    def jump_to_first_unread(self) -> None:
        """Scroll to the first unread message, however far back that is."""
        self.is_seeking = True
        # The latest page comes first, because it puts the early notices in their place.
        if not self.is_loading or self.messages:
            self._find_first_unread()

    def mark_first_unread(self) -> None:
        """Move "New messages" to the first unread message, without scrolling."""
        self.has_divider = True
        self._find_first_unread()

    def stop_seeking(self) -> None:
        """Give up moving to a message, because the user has gone elsewhere."""
        self.is_seeking = False
        self.opening_at = None
        self.highlighted = None

    def _find_first_unread(self) -> None:
        found: list[schema.Message] = []

        def on_end() -> None:
            if found and self.has_divider:
                self.first_new = SortKey(found[0].sort_key)
            if found and self.is_seeking:
                self.highlighted = None
                self.opening_at = self._move_to(found[0])
            self.is_seeking = False

        request = schema.UnreadRequest(
            room=self._conversation, thread=self.thread, limit=1
        )
        self._requests.call(
            request, "Could not load the messages", found.append, on_end
        )

    def _move_to(self, message: schema.Message) -> SortKey:
        key = SortKey(message.sort_key)
        if self._find(key) is None:
            self._clear()
            self.has_newer = True
            self._insert(TimelineItem(key=key, message=message))
            self._fetch(self._finish_newer_page, after=message.sort_key)
            self._fetch(self._finish_older_page, before=message.sort_key)
        self.scroll_anchor = (key, 0)
        return key

    def jump_to_latest(self) -> None:
        """Scroll to the end."""
        if self.has_newer:
            self.load_latest()
        self.scroll_anchor = None
        self.stop_seeking()

    def _clear(self) -> None:
        """Drop the items, except the notices at the end, which may be unread."""
        messages = self.messages
        last_key = SortKey(messages[-1].sort_key if messages else "")
        for pending in self._page_requests:
            self._requests.discard(pending)
        self._page_requests = []
        self.items = [item for item in self.items if item.key > last_key]
        self.is_loaded = True
        self.has_older = True

    def _fetch(
        self,
        on_loaded: Callable[[int], None],
        *,
        before: str | None = None,
        after: str | None = None,
    ) -> None:
        """
        Request a page of messages and insert them.

        If a full page contains only messages from muted people, the next page is
        requested automatically.

        Args:
            on_loaded: Called at the end with the number of messages in the last page.
            before: The sort key of the message that follows the page.
            after: The sort key of the message that precedes the page.
        """
        page: list[schema.Message] = []

        def on_end() -> None:
            visible = [message for message in page if not self._is_muted(message)]
            self._insert_page(visible)
            self._finish_request(pending)
            if visible or len(page) < PAGE_SIZE:
                on_loaded(len(page))
            elif after is not None:
                self._fetch(on_loaded, after=page[-1].sort_key)
            else:
                self._fetch(on_loaded, before=page[0].sort_key)

        request = schema.HistoryRequest(
            room=self._conversation,
            thread=self.thread,
            limit=PAGE_SIZE,
            before=before,
            after=after,
        )
        pending = self._requests.call(
            request, "Could not load the messages", page.append, on_end
        )
        self._page_requests.append(pending)

    def _insert_page(self, page: list[schema.Message]) -> None:
        for message in page:
            latest = self._with_latest_quote(self._updates.get(message.id, message))
            self._insert(TimelineItem(key=SortKey(message.sort_key), message=latest))

    def _finish_request(self, pending: PendingRequest) -> None:
        self._page_requests.remove(pending)
        if not self._page_requests:
            self._updates.clear()
            self._quotes.clear()

    def _finish_first_page(self, count: int) -> None:
        # Notices that were added to the empty timeline now sort before the whole page.
        # Move them to the end, where the user will see them.
        early_notices = [item for item in self.items if not item.key.message_key]
        del self.items[: len(early_notices)]
        for item in early_notices:
            self.add_notice(item.notice, is_error=item.is_error)
        self._finish_older_page(count)
        if self.is_seeking:
            self._find_first_unread()

    def _finish_older_page(self, count: int) -> None:
        self.has_older = count >= PAGE_SIZE
        self._trim(keep_newest=self.scroll_anchor is None)

    def _finish_newer_page(self, count: int) -> None:
        self.has_newer = count >= PAGE_SIZE
        self._trim(keep_newest=True)


def _item_key(item: TimelineItem) -> SortKey:
    return item.key


def _belongs_before(text: str, message: schema.Message | None) -> bool:
    """
    Return whether a notice says that the sender of ``message`` has just joined.

    Presence travels separately from messages, so a person's first message can arrive
    before the update that says they have joined.
    """
    if message is None or not isinstance(text, PresenceNotice):
        return False
    if text.action not in (JOINED, CAME_ONLINE) or message.sender != text.person:
        return False
    joined_at = datetime.fromisoformat(text.time)
    arrived_at = datetime.fromisoformat(message.arrived)
    return abs(joined_at - arrived_at) < JOIN_NOTICE_WINDOW
