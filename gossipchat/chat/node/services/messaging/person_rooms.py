"""The public and private rooms as one local person sees them."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import PrivateRoom, PublicRoom, Room, is_group
from gossipchat.chat.model.room_view import PrivateRoomView
from gossipchat.chat.model.rules import RoomRules, Rule, RuleKey
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.checked_source import CheckedSource
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.node.services.messaging.sidebar import PersonSidebar
from gossipchat.chat.protocol.core.events import PrivateRoomChanged, RuleChanged
from gossipchat.chat.storage.messages.conversations import summarize_conversations
from gossipchat.cluster.member.async_utils import Unsubscribe, deferred


class RoomSummary(Struct, frozen=True, kw_only=True):
    """A room's topic, number of people and latest activity, for the list of rooms."""

    room: Room
    people: int = 0
    """The number of members."""
    topic: str = ""
    last_ms: int | None = None
    """The time of the last message in Unix milliseconds, or None if there is none."""
    is_archived: bool = False


class PersonRooms:
    """Describe rooms, and enter and leave private ones. See ``PersonView.rooms``."""

    def __init__(
        self,
        access: Access,
        source: CheckedSource,
        rooms: RoomService,
        sidebar: PersonSidebar,
    ) -> None:
        self._access = access
        self._source = source
        self._rooms = rooms
        self._sidebar = sidebar

    @deferred
    async def summaries(self) -> list[RoomSummary]:
        """Return the rooms with messages or people, sorted by name, without groups."""
        scope = self._access.readable()
        stored = await self._source.read(
            lambda reader: summarize_conversations(reader, scope)
        )
        rooms = {
            summary.conversation: RoomSummary(
                room=summary.conversation, topic=summary.topic, last_ms=summary.last_ms
            )
            for summary in stored
            if isinstance(summary.conversation, Room)
        }
        for room, count in (await self._rooms.member_counts()).items():
            known = rooms.get(room) or RoomSummary(room=room)
            rooms[room] = replace(known, people=count)
        for room in scope.private_rooms:
            known = rooms.get(room) or RoomSummary(room=room)
            rooms[room] = replace(known, topic=await self._rooms.topic(room))
        return [
            replace(
                rooms[room], is_archived=self._rooms.rules.for_room(room).is_archived
            )
            for room in sorted(rooms, key=lambda room: room.name)
            if self._access.can_read(room) and not is_group(room)
        ]

    @deferred
    async def topic(self, room: Room) -> str:
        """Return a room's topic, or an empty string if it has none."""
        self._access.require(room)
        topic = await self._rooms.topic(room)
        self._access.require(room)
        return topic

    def rules(self, room: Room) -> RoomRules:
        """Return whether a room is archived, and whether it is restricted."""
        self._access.require(room)
        return self._rooms.rules.for_room(room)

    def has_left(self, room: Room) -> bool:
        """Return whether the person is outside a public room because they left it."""
        self._access.require(room)
        value = self._rooms.rules.value(RuleKey(room, Rule.MEMBER, self._access.person))
        return value is not None and not value.is_set

    def is_admin(self, room: Room) -> bool:
        """Return whether the person may moderate a room."""
        self._access.require(room)
        return self._rooms.moderation.is_admin(self._access.person, room)

    # --- Public rooms -----------------------------------------------------------------

    def members(self, room: PublicRoom) -> list[PersonId]:
        """Return the people in a public room, online or not, sorted by nick."""
        self._access.require_active()
        return self._rooms.members(room)

    def joined(self) -> list[PublicRoom]:
        """Return the public rooms that the person is in, including archived ones."""
        self._access.require_active()
        return self._rooms.rules.rooms_of(self._access.person)

    def watch_members(
        self, watcher: Callable[[PublicRoom, PersonId], None]
    ) -> Unsubscribe:
        """Call a watcher when someone may have joined or left a public room."""

        def notify(change: RuleChanged) -> None:
            room, rule, subject = change.key
            if rule is Rule.MEMBER and isinstance(room, PublicRoom):
                watcher(room, PersonId(subject))

        return self._source.watch(RuleChanged, notify)

    # --- Private rooms ----------------------------------------------------------------

    @deferred
    async def create_private(self, name: str) -> PrivateRoom:
        """Create a private room, adding a suffix to its name if the name is taken."""
        self._access.require_active()
        return await self._rooms.create(self._access.person, name)

    @deferred
    async def continue_private(self, room: PrivateRoom) -> PrivateRoom:
        """Continue a private room whose founder has left, and return the new room."""
        self._access.require(room)
        new_room = await self._rooms.continue_room(self._access.person, room)
        await self._sidebar.close(room)
        return new_room

    @deferred
    async def join_private(self, room: PrivateRoom) -> None:
        """Accept an invitation to a private room."""
        self._access.require(room)
        await self._rooms.join(self._access.person, room)
        for earlier, _ in list(
            self._rooms.access.earlier_rooms(room, self._access.person)
        ):
            await self._sidebar.close(earlier)

    @deferred
    async def leave_private(
        self, room: PrivateRoom, *, out_of_date: bool = False
    ) -> None:
        """Leave a private room, or decline an invitation. See ``RoomService.leave``."""
        self._access.require(room)
        await self._rooms.leave(self._access.person, room, out_of_date=out_of_date)

    def describe_private(self, room: PrivateRoom) -> PrivateRoomView | None:
        """Describe a private room, or return None if the person may not read it."""
        self._access.require_active()
        return self._rooms.access.view(room, self._access.person)

    def watch_private(self, watcher: Callable[[PrivateRoom], None]) -> Unsubscribe:
        """
        Call a watcher when the members of one of the person's private rooms change.

        The watcher is also called once for a room that the person can no longer read.
        """
        known = set(self._access.private_rooms())

        def notify_if_known(change: PrivateRoomChanged) -> None:
            room = PrivateRoom(change.room)
            if self._access.can_read(room):
                known.add(room)
                watcher(room)
            elif room in known:
                known.remove(room)
                watcher(room)

        return self._source.watch(PrivateRoomChanged, notify_if_known)
