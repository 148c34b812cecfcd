"""Tell one local person what the other side of a partition wrote."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import DeferredLock
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from gossipchat.base.errors import GossipChatError
from gossipchat.base.types import PersonId, SortPosition
from gossipchat.base.wording import join_with_and, start_sentence
from gossipchat.chat.model.conversation import Conversation, DirectConversation
from gossipchat.chat.model.conversation_info import ConversationInfo
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.conversations import ConversationList
from gossipchat.chat.node.services.messaging.delays import DelayTracker
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.messaging.outage_history import (
    THIS_DEVICE,
    describe_length,
    name_absent,
    nodes_of,
)
from gossipchat.chat.node.services.messaging.reading import Reading
from gossipchat.chat.node.services.people.preferences import Preferences
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.reading.delays import (
    END_OF_TIME,
    Absence,
    DelayedCount,
    DelayPeriod,
    count_by_sender,
    has_delayed,
    has_unread,
    read_delayed,
    read_periods,
    was_in_use,
)
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.person import OWNER, Person, PersonKind
from gossipchat.cluster.member.async_utils import (
    CoalescedCall,
    Unsubscribe,
    Watchers,
    deferred,
)

log = Logger()

SETTLE_DELAY = 1.0
"""Seconds for which changes are collected, so that the first notice is complete."""

MIN_SHOWN_MS = 15 * 60_000
"""Time for which a notice stays even if its messages have been read. They may have
landed on the screen, and the person should still learn why."""

MAX_SHOWN_MS = 7 * 86_400_000

MAX_NAMES = 3

MAX_NOTICES = 8


class PartitionNotice(Struct, frozen=True, kw_only=True):
    """A partition, as it concerns one person."""

    id: int
    since_ms: int
    until_ms: int
    people: tuple[PersonId, ...]
    """The humans on the lost devices, starting with those who wrote something."""
    names: tuple[str, ...]
    """The people who are back."""
    bots: tuple[str, ...]
    """The nicks of the bots that are back."""
    missing: tuple[str, ...]
    """The people and servers that are not back, although their messages may be here."""
    length: str
    """How long they were unreachable, such as "12 minutes". It may be empty."""
    is_intermittent: bool
    was_offline: bool
    counts: tuple[tuple[Conversation, int], ...]
    """The number of messages that they wrote in each conversation."""
    changes: dict[Conversation, int]
    """The number of their edits, reactions, deletions, pins and topics in each."""
    first_n: int
    """The arrival number of the first of those messages."""
    has_unread: bool
    is_gone: bool = False
    """True only in the update that withdraws the notice."""

    def describe(self, subject: str = THIS_DEVICE) -> str:
        """Say who was unreachable for how long. See ``contact_changes``."""
        still = ""
        if self.missing:
            verb = "is" if len(self.missing) == 1 else "are"
            names = join_with_and(self.missing, MAX_NAMES)
            still = start_sentence(f"{names} {verb} still unreachable.")
        back = [*self.names]
        if len(back) > MAX_NAMES:
            back[MAX_NAMES - 1 :] = [f"{len(back) - MAX_NAMES + 1} others"]
        if len(self.bots) == 1:
            back.append(f"the {self.bots[0]} bot")
        elif self.bots:
            back.append(f"{len(self.bots)} bots")
        if not back:
            return still
        names = join_with_and(back)
        extent = f" for {self.length}" if self.length else ""
        if self.is_intermittent:
            extent = ", on and off"
        if self.was_offline:
            return (
                f"{subject} was offline{extent}, cut off from {names}. {still}".strip()
            )
        verb = "was" if len(self.names) + len(self.bots) == 1 else "were"
        return start_sentence(f"{names} {verb} unreachable{extent}. {still}".strip())


class PersonPartitions:
    """
    One person's notices about past partitions. See ``PersonView.partitions``.

    A notice counts the other side's messages that the person may read and has not
    muted. It appears only if some of them are in a conversation that the person has
    joined, or in a thread that they follow. It disappears when they dismiss it, or a
    while after they have read the messages on any of their devices.
    """

    def __init__(
        self,
        delays: DelayTracker,
        reactor: IReactorTime,
        *,
        people: People,
        messages: MessageService,
        access: Access,
        preferences: Preferences,
        conversations: ConversationList,
        reading: Reading,
    ) -> None:
        self._delays = delays
        self._people = people
        self._messages = messages
        self._access = access
        self._preferences = preferences
        self._conversations = conversations
        self._reading = reading
        self._timer = CoalescedCall(reactor, self._refresh_or_log)
        self._watchers: Watchers[PartitionNotice] = Watchers(on_empty=self._stop)
        self._subscriptions: list[Unsubscribe] = []
        self._shown: dict[int, PartitionNotice] = {}
        self._lock = DeferredLock()

    def watch(self, watcher: Callable[[PartitionNotice], None]) -> Unsubscribe:
        """Call a watcher with each notice that appears, changes or is withdrawn."""
        self._access.require_active()
        if not self._subscriptions:
            self._subscriptions = [
                self._delays.watchers.add(self._schedule),
                self._conversations.watch(self._schedule_if_shown),
            ]
        return self._watchers.add(watcher)

    @deferred
    async def refresh(self) -> list[PartitionNotice]:
        """Return the current notices, oldest first, and report changes to watchers."""
        async with self._lock:
            previous = self._shown
            since_ms = self._delays.wall_ms() - MAX_SHOWN_MS
            recent = await self._read_periods(since_ms, END_OF_TIME)
            wrote = [each for each in recent if each.has_messages]
            notices = [await self._notice_of(each) for each in wrote[-MAX_NOTICES:]]
            self._shown = {each.id: each for each in notices if each is not None}
            for id, notice in (previous | self._shown).items():
                if id not in self._shown:
                    self._watchers.notify(replace(notice, is_gone=True))
                elif notice != previous.get(id):
                    self._watchers.notify(notice)
            return list(self._shown.values())

    @deferred
    async def dismiss(self, id: int) -> None:
        """Withdraw a notice. Its messages stay unread."""
        self._access.require_active()
        await self._delays.dismiss(id, self._access.person)
        await self.refresh()

    @deferred
    async def messages(
        self,
        id: int,
        conversation: Conversation,
        after: SortPosition | None,
        limit: int,
    ) -> list[ChatMessage]:
        """Return a page of what the other side wrote in one conversation."""
        part = self._access.part_of(conversation)
        ignored = self._ignored_people()
        page = await self._messages.read(
            lambda reader: read_delayed(
                reader, id, part, self._access.person, ignored, after=after, limit=limit
            )
        )
        self._access.require(conversation)
        return list(map(self._access.limit_quote, page))

    @deferred
    async def outages_in(
        self,
        conversations: list[Conversation],
        since_ms: int,
        until_ms: int,
        *,
        even_if_quiet: bool = False,
    ) -> list[DelayPeriod]:
        """
        Return the outages in a period that affected any of some conversations.

        One person who works on a train affects only the conversations that they wrote
        in, and their direct conversations. A larger outage affects every room that was
        in use, or all of them with ``even_if_quiet``.
        """
        ongoing = {each.outage for each in self._delays.still_silent(until_ms)}
        outages = await self._read_periods(since_ms, until_ms, ongoing)
        parts = {each: self._access.part_of(each) for each in conversations}
        lost = {outage.id: self._people_lost_in(outage) for outage in outages}

        def affects(
            reader: Reader, outage: DelayPeriod, conversation: Conversation
        ) -> bool:
            part = parts[conversation]
            if has_delayed(reader, outage, part):
                return True
            was_divided = outage.is_widespread
            if isinstance(conversation, DirectConversation):
                was_divided = conversation.other(self._access.person) in lost[outage.id]
            return was_divided and (even_if_quiet or was_in_use(reader, outage, part))

        affecting: list[DelayPeriod] = await self._messages.read(
            lambda reader: [
                outage
                for outage in outages
                if any(affects(reader, outage, each) for each in parts)
            ]
        )
        return affecting

    async def _read_periods(
        self, since_ms: int, until_ms: int, ongoing: Container[int | None] = ()
    ) -> list[DelayPeriod]:
        await self._delays.flush()
        outages: list[DelayPeriod] = await self._messages.read(
            lambda reader: read_periods(reader, since_ms, until_ms, ongoing)
        )
        return outages

    async def _notice_of(self, outage: DelayPeriod) -> PartitionNotice | None:
        until_ms = outage.until_ms
        if not until_ms or (outage.id, self._access.person) in self._delays.dismissed:
            return None
        delayed = await self._count_unmuted(outage)
        counts: Counter[Conversation] = Counter()
        changes: Counter[Conversation] = Counter()
        for each in delayed:
            counts[each.conversation] += each.messages
            changes[each.conversation] += each.changes

        states = await self._conversations.refresh(list(counts))
        joined = [
            state for state in states if state.is_in_sidebar or state.unread_threads
        ]
        is_unread = await self._has_unread(outage, joined)
        age_ms = self._delays.wall_ms() - until_ms
        if not joined or (age_ms > MIN_SHOWN_MS and not is_unread):
            return None
        writers = [each.sender for each in delayed]
        ids = dict.fromkeys([*writers, *self._people_lost_in(outage)])
        everyone = list(map(self._people.get, ids))
        humans = [each for each in everyone if each.kind is not PersonKind.BOT]
        latest = {each.device: each for each in outage.absences}.values()
        gone = [each for each in latest if each.back_ms is None]
        returned = [each for each in latest if each.back_ms is not None]
        back_nodes = {each.device for each in returned}
        back = [each for each in everyone if nodes_of(each, self._people) & back_nodes]
        return PartitionNotice(
            id=outage.id,
            since_ms=outage.since_ms,
            until_ms=until_ms,
            people=tuple(each.id for each in humans),
            names=self._names_of([each for each in humans if each in back], returned),
            bots=tuple(each.nick for each in back if each.kind is PersonKind.BOT),
            missing=tuple(name_absent(gone, self._people)),
            length=describe_length(outage, returned, until_ms) if returned else "",
            is_intermittent=outage.is_intermittent,
            was_offline=outage.was_offline,
            changes=dict(changes),
            first_n=min(each.first_n for each in delayed),
            counts=tuple(counts.items()),
            has_unread=is_unread,
        )

    async def _count_unmuted(self, outage: DelayPeriod) -> list[DelayedCount]:
        readable = self._access.readable()
        ignored = self._ignored_people()
        counts = await self._messages.read(
            lambda reader: count_by_sender(
                reader, outage.id, readable, self._access.person, ignored
            )
        )
        is_muted = self._conversations.is_muted
        return [each for each in counts if not is_muted(each.conversation)]

    async def _has_unread(
        self, outage: DelayPeriod, states: list[ConversationInfo]
    ) -> bool:
        for state in states:
            if not (state.unread or state.unread_threads or state.merged_into):
                continue
            for level in Level:
                if await self._reading.query(
                    state.conversation,
                    lambda reader, query: has_unread(reader, outage.id, query),
                    level,
                ):
                    return True
        return False

    def _names_of(
        self, people: list[Person], absences: list[Absence]
    ) -> tuple[str, ...]:
        """
        Name the people who were absent.

        Someone who has a device elsewhere may have been here all along, so the lost
        computer or server is named in their place.
        """
        lost = {each.device: replace(each, hosted=()) for each in absences}
        names = []
        for person in people:
            nodes = nodes_of(person, self._people)
            if nodes - lost.keys():
                theirs = [each for node, each in lost.items() if node in nodes]
                names += name_absent(theirs, self._people)
            else:
                names.append(person.nick)
        return tuple(dict.fromkeys(names))

    def _people_lost_in(self, outage: DelayPeriod) -> list[PersonId]:
        """Return the other people on the lost devices. Not every device has one."""
        keys = [key for each in outage.absences for key in (each.device, *each.hosted)]
        owners = [
            self._people.get(self._people.devices.person_on(key, OWNER)) for key in keys
        ]
        owners.sort(key=lambda person: person.nick)
        ignored = self._ignored_people()
        return [each.id for each in owners if each.devices and each.id not in ignored]

    def _ignored_people(self) -> list[PersonId]:
        return [self._access.person, *self._preferences.muted_people]

    def _schedule(self, change: object) -> None:
        self._timer.schedule(SETTLE_DELAY)

    def _schedule_if_shown(self, change: object) -> None:
        if self._shown:
            self._schedule(change)

    @deferred
    async def _refresh_or_log(self) -> None:
        try:
            await self.refresh()
        except GossipChatError as exc:
            # The person was removed, or the disk is failing, which the status reports.
            log.debug("cannot refresh the partition notices: {error}", error=str(exc))

    def _stop(self) -> None:
        self._timer.cancel()
        while self._subscriptions:
            self._subscriptions.pop()()
