"""Collect what an exported timeline shows, whatever its format."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from enum import Enum, auto

from msgspec import Struct
from twisted.internet import defer

from gossipchat.api import schema
from gossipchat.base.errors import GossipChatError, UsageError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.system.iso_times import parse_iso_time
from gossipchat.base.system.local_time import find_zone, local_time
from gossipchat.base.types import NOTICEABLE_DELAY_MS, EntryId
from gossipchat.base.wording import format_duration, format_size, join_with_and
from gossipchat.chat.model.attachments import image_type_of
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.message import (
    ChatMessage,
    MessageChange,
)
from gossipchat.chat.node.services.messaging.delays import TRANSIT_MS
from gossipchat.chat.node.services.messaging.outage_history import (
    THIS_DEVICE,
    ContactChange,
    contact_changes,
    name_absent,
)
from gossipchat.chat.node.services.messaging.person_files import MAX_READ_BYTES
from gossipchat.chat.storage.reading.delays import END_OF_TIME, DelayPeriod
from gossipchat.cluster.log.clock import MAX_TIME_ERROR_MS, clamp_to_plausible
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.export.placement import PlacedEntry, place_entries
from gossipchat.server.api.rendering import MessageRenderer

PAGE_LENGTH = 200
"""Maximum number of messages that are read at a time."""

MAX_IMAGE_BYTES = 2 * 1024 * 1024
"""Size above which an image's thumbnail is exported in its place."""

IMAGE_TIMEOUT = 10.0
"""Seconds to wait for an image that this node has to download."""

_CONTROLS = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
"""Characters that can hide or reorder text, start a line, or control a terminal."""


class NewDay(Struct, frozen=True):
    """The following items have another date, or another offset from UTC."""

    text: str


class SplitChange(Enum):
    """The start or end of a section in which this device lacked some entries."""

    START = auto()
    END = auto()


class SectionEnd(Struct, frozen=True):
    """The moment at which a section ended, although its outage went on."""

    time_ms: int
    complete_ms: int
    """When the last of all the entries above it arrived, which may be much later."""

    @property
    def is_complete(self) -> bool:
        """Whether this device had every entry above it by then."""
        return self.complete_ms - self.time_ms <= TRANSIT_MS


class TimelineMessage(Struct, frozen=True, kw_only=True):
    """A message, with the plain text that both formats show around it."""

    message: schema.Message
    time: str
    placeholder: str
    """A sentence to show instead of the text, such as that it was deleted."""
    context: str
    """The thread that the message is in, or the message that it answers."""
    file: str
    arrival: str
    """When this device received the message and its text, unless it was at once."""
    notes: tuple[str, ...]
    came_afterward: bool
    """Whether the message was received only after the end of its section."""


TimelineEntry = NewDay | SplitChange | SectionEnd | ContactChange | TimelineMessage


class ExportedTimeline:
    """
    Some conversations over a period, as one person's device has recorded them.

    Call ``load`` first. Every string may contain other people's text.

    Attributes:
        title: The title of the document.
        facts: The labels and values that say what the document covers.
        warnings: Sentences about what is confidential or may be missing.
        message_count: The number of messages that have been read so far.
    """

    def __init__(self, caller: Caller, request: schema.ExportRequest) -> None:
        self._node = caller.node
        self._view = caller.view
        # Unlike a browser's renderer, this one adds no links that give access to files.
        self._renderer = MessageRenderer(
            self._view, self._node.people.table, self._node.delays
        )
        self._conversations = list(
            dict.fromkeys(map(caller.view.names.resolve, request.rooms))
        )
        self._since_ms = parse_iso_time(request.since) if request.since else 0
        self._until_ms = parse_iso_time(request.until) if request.until else END_OF_TIME
        if self._until_ms < self._since_ms:
            raise UsageError("the end of the timeline is before its start")
        self._zone = find_zone(request.time_zone) or UTC
        self._subject = caller.node_description
        self._outages: list[DelayPeriod] = []
        names = [self._view.names.name_of(each) for each in self._conversations]
        self.title = f"Timeline of {join_with_and(names)}" if names else "Timeline"
        self.facts: dict[str, str] = {}
        self.warnings: list[str] = []
        self.message_count = 0

    async def load(self) -> None:
        """Read the outages, and describe the document."""
        self._outages = await self._view.partitions.outages_in(
            self._conversations, self._since_ms, self._until_ms, even_if_quiet=True
        )
        now_ms = self._node.delays.wall_ms()
        nick = self._node.people.table.get(self._view.id).nick
        start = self._date_and_time(self._since_ms) if self._since_ms else "Up"
        seen_from = f"{self._node.member.name}, the device that {nick} uses"
        if self._subject != THIS_DEVICE:
            seen_from = f"{self._subject}, to which {nick} connects"
        self.facts = {
            "Seen from": seen_from,
            "Period": f"{start} to {self._date_and_time(min(self._until_ms, now_ms))}",
            "Time zone": str(self._zone),
            "Exported": self._date_and_time(now_ms),
        }
        self.warnings = list(self._find_warnings())

    async def messages(self) -> AsyncIterator[schema.Message]:
        """Yield the entries of every kind, in the order that all nodes share."""
        async for placed in self._in_period():
            yield await self._render(placed.message)

    async def entries(self) -> AsyncIterator[TimelineEntry]:
        """Yield the entries, with the days and outages between them."""
        previous_day = ""
        async for time_ms, entry in self._timed_entries():
            local = self._local(max(time_ms, self._since_ms))
            offset = f"{local:%z}"
            day = f"{local:%A, %B} {local.day}, {local.year}"
            day += f" (UTC{offset[:3]}:{offset[3:5]})"
            if day != previous_day and entry is not SplitChange.END:
                previous_day = day
                yield NewDay(day)
            yield entry

    def clock(self, time_ms: int) -> str:
        """Format a time with seconds, and with its date if it precedes the period."""
        return self._time_near(time_ms, max(time_ms, self._since_ms))

    def describe_end(self, end: SectionEnd) -> str:
        """Say what this device had received when a section ended."""
        if end.is_complete:
            return "Delayed entries arrived"
        last = self._time_near(end.complete_ms, end.time_ms)
        return f"Some entries above were still missing, the last until {last}"

    async def read_image(self, message: schema.Message) -> tuple[str, bytes] | None:
        """Return the media type and the content of a message's image, if available."""
        attachment = message.attachment
        if attachment is None or not attachment.width:
            return None
        choices = [False, True] if attachment.size <= MAX_IMAGE_BYTES else [True]
        for is_thumbnail in choices:
            with suppress(GossipChatError, defer.TimeoutError):
                content = await self._read_file(message.id, is_thumbnail=is_thumbnail)
                # The sender's claim about the type is not trusted.
                media_type = image_type_of(content)
                return (media_type, content) if media_type else None
        return None

    # --- Reading ----------------------------------------------------------------------

    async def _read_file(self, id: schema.MessageId, *, is_thumbnail: bool) -> bytes:
        opening = self._view.files.open(EntryId.parse(id), is_thumbnail)
        reader = await opening.addTimeout(IMAGE_TIMEOUT, self._node.member.reactor)
        offsets = range(0, reader.size, MAX_READ_BYTES)
        return b"".join([await reader.read(each, MAX_READ_BYTES) for each in offsets])

    async def _in_period(self) -> AsyncIterator[PlacedEntry]:
        """Yield the entries that are in the period by our clock or their sender's."""
        period = range(self._since_ms, self._until_ms + 1)
        entries = place_entries(self._interleave(), self._outages, self._is_local)
        async for placed in entries:
            times = (placed.time_ms, placed.earliest_ms, placed.message.wall_ms)
            if any(each in period for each in times):
                yield placed

    def _is_local(self, message: ChatMessage) -> bool:
        node = self._node.people.table.devices.node_of(message.id.author)
        return node == self._node.member.key

    async def _interleave(self) -> AsyncIterator[ChatMessage]:
        history = self._view.history
        # Storage looks entries up by their senders' times, which may be off.
        after = self._since_ms - MAX_TIME_ERROR_MS - 1
        before = self._until_ms + MAX_TIME_ERROR_MS + 1
        previous = None
        async for page in history.interleaved(
            self._conversations,
            after=after if self._since_ms else None,
            before=None if self._until_ms == END_OF_TIME else before,
            page_length=PAGE_LENGTH,
        ):
            for message in page:
                # A room that continues another one shares that room's messages.
                if message.position == previous or message.kind is MessageKind.JOIN:
                    continue
                previous = message.position
                if not message.is_elided:
                    yield message
                elif whole := await history.message(message.id):
                    yield whole

    async def _timed_entries(self) -> AsyncIterator[tuple[int, TimelineEntry]]:
        episodes = [
            episode
            for outage in self._outages
            for episode in outage.episodes
            if not episode.ended_before(self._since_ms)
        ]
        moments = contact_changes(episodes, self._node.people.table, self._subject)
        changes = deque(each for each in moments if each.time_ms <= self._until_ms)
        columns = _Columns()
        async for placed in self._in_period():
            message = placed.message
            while changes and _precedes(changes[0], placed):
                change = changes.popleft()
                for entry in columns.place_change(change):
                    yield change.time_ms, entry
            for entry in columns.place_message(placed):
                yield (
                    entry.time_ms if isinstance(entry, SectionEnd) else message.wall_ms,
                    entry,
                )
            rendered = await self._render(message)
            is_afterward = columns.came_afterward(placed)
            yield (
                message.wall_ms,
                self._describe(
                    message, rendered, placed.time_ms, is_afterward=is_afterward
                ),
            )
        for change in changes:
            for entry in columns.place_change(change):
                yield change.time_ms, entry
        for split in columns.close():
            yield self._until_ms, split

    async def _render(self, message: ChatMessage) -> schema.Message:
        if message.target is None:
            self.message_count += 1
        return await self._renderer.render_as_event(message)

    # --- Text -------------------------------------------------------------------------

    def _find_warnings(self) -> Iterator[str]:
        private = [
            self._view.names.name_of(each)
            for each in self._conversations
            if not isinstance(each, PublicRoom)
        ]
        if private:
            names = join_with_and(private, limit=None)
            yield f"This file includes private conversations: {names}."
        if self._subject != THIS_DEVICE:
            yield (
                f"{self._subject} recorded these arrivals and outages. A phone or"
                " browser that was cut off from it received the messages later."
            )
        if absent := self._node.delays.still_silent(self._until_ms):
            names = join_with_and(name_absent(absent, self._node.people.table))
            yield (
                f"{self._subject} could not reach {names} at the time of the export, so"
                " their latest messages may be missing."
            )
        if self._node.member.peer.replication.log.gaps():
            yield f"{self._subject} was still fetching messages; some may be missing."

    def _describe(
        self,
        stored: ChatMessage,
        message: schema.Message,
        time_ms: int,
        *,
        is_afterward: bool,
    ) -> TimelineMessage:
        file = message.attachment
        return TimelineMessage(
            message=message,
            time=self.clock(stored.wall_ms),
            placeholder=self._placeholder_of(stored, message),
            context=_context_of(message),
            file=f"File: {file.name} ({format_size(file.size)})" if file else "",
            arrival=self._arrival_of(stored, time_ms, is_afterward=is_afterward),
            notes=tuple(_notes_on(message)),
            came_afterward=is_afterward,
        )

    def _arrival_of(
        self, stored: ChatMessage, time_ms: int, *, is_afterward: bool
    ) -> str:
        """Say when an entry or its present text arrived, unless that is its time."""
        facts = []
        delay_ms = stored.arrived_ms - stored.written_ms
        if stored.waited_ms:
            facts.append(
                f"written {self._time_near(stored.written_ms, stored.wall_ms)}"
            )
        difference_ms = max(abs(delay_ms), stored.arrived_ms - time_ms)
        if stored.is_delayed or is_afterward or difference_ms > NOTICEABLE_DELAY_MS:
            facts.append(
                f"arrived {self._time_near(stored.arrived_ms, stored.wall_ms)}"
            )
            # The length of a delay rests on the sender's clock.
            is_confirmed = abs(stored.wall_ms - time_ms) <= TRANSIT_MS
            if delay_ms > 0 and is_confirmed:
                facts.append(f"{format_duration(delay_ms / 1000)} later")
        if stored.is_delayed:
            facts.insert(0, "delayed")
        if edit := _rewrite_of(stored):
            arrived = self._time_near(edit.arrived_ms, stored.wall_ms)
            # An edit that came along with its message replaced nothing that was seen.
            was_seen = edit.arrived_ms - stored.arrived_ms > TRANSIT_MS
            if was_seen:
                facts.append(f"read differently here until {arrived}")
            elif stored.edited:
                facts.append("edited")
        text = ", ".join(facts)
        return text[:1].upper() + text[1:]

    def _placeholder_of(self, stored: ChatMessage, message: schema.Message) -> str:
        if message.hidden_by:
            return f"Hidden by an admin ({message.hidden_by})"
        if message.summary:
            # An edit's text keeps its formatting, and the addresses of its links.
            return "" if _is_current_edit(message) else message.summary
        if message.redacted:
            return "This message was deleted."
        edit = _rewrite_of(stored)
        # The new text would seem to have been known, so it stands only with the edit.
        if edit and edit.is_delayed and edit.arrived_ms <= self._until_ms:
            edited = self._time_near(edit.written_ms, stored.wall_ms)
            return f"The original text is gone. See the edit of {edited}."
        return ""

    def _local(self, time_ms: int) -> datetime:
        return local_time(clamp_to_plausible(time_ms), self._zone)

    def _date_and_time(self, time_ms: int) -> str:
        return f"{self._local(time_ms):%Y-%m-%d %H:%M:%S}"

    def _time_near(self, time_ms: int, other_ms: int) -> str:
        """Format a time, without the date and zone that it shares with another."""
        local = self._local(time_ms)
        other = self._local(other_ms)
        day = "" if local.date() == other.date() else f"{local:%Y-%m-%d} "
        zone = "" if local.utcoffset() == other.utcoffset() else f" {local:%Z}"
        return f"{day}{local:%H:%M:%S}{zone}"


class _Columns:
    """
    Divide a timeline into sections with two columns.

    A section ends as soon as one of its delayed entries arrives. Everything in the
    second column was therefore unknown throughout its section, even if the link flapped
    or the partition healed in steps. All times are on this device's clock.
    """

    def __init__(self) -> None:
        self._is_open = False
        self._has_second_column = False
        self._outage_until_ms = 0
        """The end of an outage that has begun, and has no open section."""
        self._until_ms = 0
        self._complete_ms = 0
        """The latest arrival of an entry that has been placed."""

    def place_change(self, change: ContactChange) -> Iterator[TimelineEntry]:
        """Yield a loss or return of contact, after closing a section that it ends."""
        if change.is_restored or change.time_ms >= self._until_ms:
            yield from self.close()
        has_other_side = change.outage.has_messages and not change.is_restored
        self._outage_until_ms = (change.outage.until_ms or 0) if has_other_side else 0
        yield change

    def place_message(self, placed: PlacedEntry) -> Iterator[SplitChange | SectionEnd]:
        """Yield the end and the start of a section, if they precede an entry."""
        message = placed.message
        if self._is_open and placed.time_ms >= self._until_ms:
            yield from self.close()
            if self._has_second_column:
                yield SectionEnd(time_ms=self._until_ms, complete_ms=self._complete_ms)
        self._complete_ms = max(self._complete_ms, message.arrived_ms)
        if self._fits_neither_column(placed):
            if self._is_open:
                self._outage_until_ms = self._until_ms  # The next entry reopens it.
            yield from self.close()
            return
        is_marked = message.outage is not None
        is_in_outage = placed.time_ms < self._outage_until_ms
        if not self._is_open and (is_marked or is_in_outage):
            self._is_open = True
            self._has_second_column = False
            self._until_ms = message.arrived_ms if is_marked else self._outage_until_ms
            yield SplitChange.START
        self._outage_until_ms = 0
        if self.came_afterward(placed):
            self._has_second_column = True
            self._until_ms = min(self._until_ms, message.arrived_ms)

    def came_afterward(self, placed: PlacedEntry) -> bool:
        """Return whether the entry that was placed last is in the second column."""
        message = placed.message
        delay_ms = message.arrived_ms - placed.time_ms
        missed_end = message.arrived_ms >= self._until_ms
        was_held = message.outage is not None or delay_ms > NOTICEABLE_DELAY_MS
        return self._is_open and (was_held or missed_end)

    def close(self) -> Iterator[SplitChange]:
        """Yield the end of the current section, if there is one."""
        if self._is_open:
            self._is_open = False
            yield SplitChange.END

    def _fits_neither_column(self, placed: PlacedEntry) -> bool:
        """Either we slept when the entry was written, or its sender's clock is slow."""
        seems_old = placed.time_ms - placed.earliest_ms > NOTICEABLE_DELAY_MS
        return seems_old and not self.came_afterward(placed)


METHOD = (
    "Entries have the time on their sender's clock, which may be wrong. Text that was"
    " edited away or deleted is not kept. Arrivals and outages are as one device"
    " recorded them; other devices saw other things."
)
"""What a reader must know in order to draw conclusions from a timeline."""


def without_controls(text: str) -> str:
    """Replace control characters, except tabs and newlines, with visible escapes."""
    return _CONTROLS.sub(lambda match: escape_invisible(match[0]), text)


def _precedes(change: ContactChange, placed: PlacedEntry) -> bool:
    """Last night's messages belong above the start of this morning's outage."""
    entry_ms = placed.time_ms if change.is_restored else placed.earliest_ms
    return change.time_ms <= entry_ms


def _rewrite_of(message: ChatMessage) -> MessageChange | None:
    """Return the edit or deletion that gave a message its present text, if any."""
    kinds = (MessageKind.EDIT, MessageKind.REDACT, MessageKind.HIDE)
    return next((each for each in message.changes if each.kind in kinds), None)


def _is_current_edit(message: schema.Message) -> bool:
    return message.kind is MessageKind.EDIT and bool(message.spans)


def _context_of(message: schema.Message) -> str:
    if _is_current_edit(message):
        return "Edited an earlier message to read:"
    if message.quote is None:
        return "In a thread" if message.thread else ""
    prefix = "In a thread, in" if message.thread else "In"
    return f"{prefix} reply to {message.quote.text}"


def _notes_on(message: schema.Message) -> Iterator[str]:
    if message.replies is not None:
        yield "Starts a thread"
    if message.claimed_time is not None:
        yield f"The sender's clock said {message.claimed_time}"
