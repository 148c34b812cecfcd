"""
Manage the members of public rooms, and the private rooms of local people.

Frontends use these operations through ``PersonView``, which supplies the person.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredList, fail
from twisted.python.failure import Failure

from gossipchat.base.errors import (
    ConfirmationNeededError,
    GossipChatError,
    RefusedError,
)
from gossipchat.base.types import EntryId, PersonId
from gossipchat.chat.model.bodies import (
    Invitation,
    Join,
    Kick,
    RoleChange,
    SendableBody,
    Topic,
    Trait,
    Written,
)
from gossipchat.chat.model.conversation import LOBBY, PrivateRoom, PublicRoom, Room
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.room_view import PrivateRoomView, RoomState
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.durable_log.out_of_date import (
    catch_up,
    describe_discarding,
)
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.events import SendRequest
from gossipchat.chat.protocol.private_rooms.room_actions import (
    are_alike,
    changes_members,
    is_addition,
)
from gossipchat.chat.room_names import RoomName, new_private_room_name
from gossipchat.chat.storage.messages.conversations import (
    count_room_members,
    read_topic,
    summarize_conversations,
)
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster.member.async_utils import Signal, deferred
from gossipchat.cluster.member.running import RunningMember


class _Addition(NamedTuple):
    """An invitation or promotion that waits for its turn."""

    request: SendRequest
    result: Deferred[EntryId]


class RoomService:
    """
    Manages the membership of public and private rooms.

    Args:
        member: The running member, whose chat state machine must exist.
        messages: Reads and sends messages.

    Attributes:
        access: What local people can see of private rooms.
        moderation: Who may moderate each room.
        rules: The flags of all rooms, and the members of public rooms.
    """

    def __init__(self, member: RunningMember, messages: MessageService) -> None:
        chat = chat_of(member.peer)
        self.access = chat.room_access
        self.moderation = chat.moderation
        self.rules = chat.rules
        self._member = member
        self._messages = messages
        self._changes_in_progress: dict[PrivateRoom, Signal[PersonId | None]] = {}
        """Each fires with the person who has yet to confirm the change, if any."""
        self._next_additions: dict[PrivateRoom, list[_Addition]] = {}
        """The additions that will share a turn, if nothing is waiting behind them."""
        self._joining: dict[tuple[PublicRoom, PersonId], Signal[None]] = {}

    # --- Reading ----------------------------------------------------------------------

    @deferred
    async def topic(self, room: Room, *, is_passed_on: bool = False) -> str:
        """
        Return a room's topic, or an empty string if it has none.

        A new member of a private room may be unable to read the message that set the
        topic, so the topic that came with the invitation is also considered.

        With ``is_passed_on``, a damaged topic is empty, because other members would
        take the notice for the topic.
        """
        current: ChatMessage | None = await self._messages.read(
            lambda reader: read_topic(reader, room)
        )
        candidates = []
        if current is not None:
            is_left_out = is_passed_on and current.is_damaged
            candidates.append((current.order_key, "" if is_left_out else current.text))
        if isinstance(room, PrivateRoom):
            candidates.append(self.access.snapshot_topic(room))
        _, topic = max(candidates, default=(0, ""))
        return topic

    async def require_existing(self, room: Room) -> None:
        """Refuse a public room that nobody has used, so that a typo creates none."""
        if isinstance(room, PrivateRoom) or room == LOBBY or self.members(room):
            return
        if not await self._messages.read(
            lambda reader: summarize_conversations(reader, room)
        ):
            raise RefusedError(f"there is no room named {room.name}")

    def is_member(self, room: PublicRoom, id: PersonId) -> bool:
        """Return whether someone is among the ``members`` of a public room."""
        people = chat_of(self._member.peer).people
        person = people.get(id)
        is_known = people.nicks.find(person.nick) is not None
        if not is_known or person.is_removed or people.devices.is_server(id):
            return False
        return self.rules.is_member(room, id)

    def members(self, room: PublicRoom) -> list[PersonId]:
        """Return the people in a public room, online or not, sorted by nick."""
        return [id for id in self._everyone() if self.rules.is_member(room, id)]

    def _everyone(self) -> list[PersonId]:
        people = chat_of(self._member.peer).people
        return [
            each.id for each in people.all() if not people.devices.is_server(each.id)
        ]

    async def member_counts(self) -> dict[Room, int]:
        """Return the number of members of each room that has any."""
        chat = chat_of(self._member.peer)
        everyone = self._everyone()
        public = await self._messages.read(
            lambda reader: count_room_members(reader, everyone)
        )
        counts: dict[Room, int] = {PublicRoom(name): public[name] for name in public}
        counts[LOBBY] = len(self.members(LOBBY))
        for name, summary in chat.private_rooms.by_name.items():
            counts[PrivateRoom(name)] = len(summary.members)
        return counts

    # --- Joining and leaving public rooms ---------------------------------------------

    async def set_membership(
        self, person: PersonId, room: PublicRoom, *, is_member: bool
    ) -> None:
        """Make a local person join or leave a public room, on all of their devices."""
        key = (room, person)
        # Changes take turns, so that a burst of messages joins a room only once.
        while key in self._joining:
            await self._joining[key].wait()
        if self.rules.is_member(room, person) == is_member:
            return
        request = SendRequest(
            request_id=object(),
            sender=person,
            conversation=room,
            body=Join(is_member=is_member),
        )
        self._joining[key] = Signal()
        try:
            await self._messages.send_once(request)
        finally:
            self._joining.pop(key).fire(None)

    @deferred
    async def _send_and_join(self, room: PublicRoom, request: SendRequest) -> EntryId:
        id = await self._messages.send_once(request)
        # The message has been sent, even if the disk is now full.
        with suppress(GossipChatError):
            await self.set_membership(request.sender, room, is_member=True)
        return id

    # --- Changing private rooms -------------------------------------------------------

    @deferred
    async def create(self, person: PersonId, name: str) -> PrivateRoom:
        """
        Create a private room with a person as its founder.

        Returns:
            The room. Its name has a suffix, as in ``&name~abcd``, if another room on
            this node already has the name.

        Raises:
            UsageError: The name is invalid.
            RefusedError: The person is already in a room with this name.
        """
        namesake = self.access.view(PrivateRoom(new_private_room_name(name)), person)
        if namesake is not None and namesake.state is RoomState.JOINED:
            raise RefusedError(
                f"you already have a room named {namesake.room.name}; choose a"
                " different name"
            )
        return await self._create(person, name)

    @deferred
    async def gather(
        self, person: PersonId, name: RoomName, people: frozenset[PersonId]
    ) -> PrivateRoom:
        """
        Return a private room that a person has founded, with exactly these members.

        If an earlier attempt was interrupted, or someone has left since, the missing
        people are invited to the existing room.
        """
        invitees = sorted(people - {person})
        for invitee in invitees:
            # An error must not leave behind a room with only some of the people.
            chat_of(self._member.peer).room_actions.check_invitable(person, invitee)
        for view in self.access.namesakes(name, person):
            members = [member.person for member in view.members]
            is_founder = members[:1] == [person] and not view.is_stranded
            if is_founder and people.issuperset(members):
                room = view.room
                invitees = sorted(people.difference(members))
                break
        else:
            room = await self._create(person, name)
        await self._send_all(person, room, (Invitation(person=id) for id in invitees))
        return room

    @deferred
    async def join(self, person: PersonId, room: PrivateRoom) -> None:
        """Accept an invitation to a private room."""
        await self._wait_for_changes(room)
        request = events.JoinRoomRequest(request_id=object(), sender=person, room=room)
        await self._member.driver.request(request)

    @deferred
    async def leave(
        self, person: PersonId, room: PrivateRoom, *, out_of_date: bool
    ) -> None:
        """
        Leave a private room, or decline an invitation to it.

        Raises:
            ConfirmationNeededError: Messages from the person's other devices could be
                discarded, and ``out_of_date`` is not set.
        """
        request = events.LeaveRoomRequest(request_id=object(), sender=person, room=room)
        async with self._changing(room, person):
            if not out_of_date and (warning := await self._catch_up(room, person)):
                raise ConfirmationNeededError(warning)
            await self._member.driver.request(request)

    @deferred
    async def continue_room(self, person: PersonId, room: PrivateRoom) -> PrivateRoom:
        """
        Continue a stranded private room in a new one, and return that.

        The new room has the same members, admins and topic. No keys change
        hands: everyone stays in the old room, and their own node shows what they can
        read there as the start of the new room's history.

        If a member has already continued the room, the person joins that room instead.

        Raises:
            RefusedError: The person is not a member, or the founder still is.
        """
        async with self._changing(room, person):
            view = self.access.view(room, person)
            if view is None or not view.is_stranded:
                raise RefusedError(
                    f"{room.name} still has its founder, so it cannot be continued"
                )
            new_room = view.continued_in
            if new_room is None or self._is_founder(person, new_room):
                return await self._found_successor(person, view)
        if not self._has_joined(person, new_room):
            await self.join(person, new_room)
        return new_room

    async def _found_successor(
        self, person: PersonId, old: PrivateRoomView
    ) -> PrivateRoom:
        """Create the room that continues another, or finish an interrupted attempt."""
        people = chat_of(self._member.peer).people
        new_room = old.continued_in
        invited = [person] if new_room is None else self._ever_invited(new_room)
        members = [
            member
            for member in old.members
            if member.person not in invited and not people.get(member.person).is_removed
        ]
        invitees = [member.person for member in members]
        for invitee in invitees:
            # An error must not leave behind a room with only some of the people.
            people.trust.require(invitee, person)
        if new_room is not None and not invitees:
            return new_room
        if new_room is None:
            name = old.room.name.partition("~")[0]
            new_room = await self._create(person, name, continues=old.id)
        admins = [member.person for member in members if member.is_admin]
        topic = await self.topic(old.room, is_passed_on=True)
        topics = [Topic(text=topic)] if topic else []
        invitations = [Invitation(person=invitee) for invitee in invitees]
        promotions = [RoleChange(person=id, is_admin=True) for id in admins]
        for bodies in (topics, invitations, promotions):
            await self._send_all(person, new_room, bodies)
        return new_room

    async def _send_all(
        self, sender: PersonId, room: PrivateRoom, bodies: Iterable[SendableBody]
    ) -> None:
        """Send messages at once, wait for all of them, and raise the first error."""
        requests = (
            SendRequest(
                request_id=object(), sender=sender, conversation=room, body=body
            )
            for body in bodies
        )
        for outcome in await _outcomes(map(self.send, requests)):
            if isinstance(outcome, Failure):
                outcome.raiseException()

    def _ever_invited(self, room: PrivateRoom) -> list[PersonId]:
        return list(self.access.known(room).roster.decisions)

    def _is_founder(self, person: PersonId, room: PrivateRoom) -> bool:
        return self.access.known(room).roster.role_of(person) is TeamRank.OWNER

    def _has_joined(self, person: PersonId, room: PrivateRoom) -> bool:
        view = self.access.view(room, person)
        return view is not None and view.state is RoomState.JOINED

    def send(self, request: SendRequest) -> Deferred[EntryId]:
        """
        Send a message, after any pending change to the members of its private room.

        A message that follows a removal from a private room must wait for it. Otherwise
        the removed member could still decrypt the message. Writing in a public room
        joins it.
        """
        room = request.conversation
        is_post = isinstance(request.body, Written)
        if (
            is_post
            and isinstance(room, PublicRoom)
            and not self.rules.is_member(room, request.sender)
        ):
            return self._send_and_join(room, request)
        if not isinstance(room, PrivateRoom):
            return self._messages.send_once(request)
        successor = self.access.joined_successor(room, request.sender)
        if successor and not request.body.kind.has(Trait.CLEANUP):
            # A reply to an earlier message could otherwise reach someone who has been
            # removed from the new room.
            reason = f"{room.name} continues in {successor.name}; send a message there"
            return fail(RefusedError(reason))
        if is_addition(request):
            return self._queue_addition(room, request)
        self._next_additions.pop(room, None)
        if changes_members(request):
            return self._change_members(room, request)
        change = self._changes_in_progress.get(room)
        if change is None:
            return self._messages.send_once(request)
        return change.wait().addCallback(self._send_after_change, request)

    def _send_after_change(
        self, unconfirmed_by: PersonId | None, request: SendRequest
    ) -> Deferred[EntryId]:
        if unconfirmed_by == request.sender:
            raise RefusedError(
                "the message was not sent, because the removal before it did not take"
                " effect; check the room's members, and send it again"
            )
        return self.send(request)

    async def _create(
        self, person: PersonId, name: str, continues: bytes = b""
    ) -> PrivateRoom:
        request = events.CreateRoomRequest(
            request_id=object(), sender=person, name=name, continues=continues
        )
        first_entry = await self._member.driver.request(request)
        return chat_of(self._member.peer).private_rooms.room_created_by(first_entry)

    def _queue_addition(
        self, room: PrivateRoom, request: SendRequest
    ) -> Deferred[EntryId]:
        """Let consecutive additions share a turn, so that chat signs them together."""
        addition = _Addition(request=request, result=Deferred())
        waiting = self._next_additions.get(room)
        if waiting and are_alike(waiting[0].request, request):
            waiting.append(addition)
        else:
            self._send_additions(room, [addition])
        return addition.result

    @deferred
    async def _send_additions(
        self, room: PrivateRoom, additions: list[_Addition]
    ) -> None:
        """Wait for a turn, and send the additions that have joined it by then."""
        try:
            async with self._changing(room, additions[0].request.sender, additions):
                topic = await self.topic(room, is_passed_on=True)
                self._close_additions(room, additions)
                # A result that has already fired was canceled.
                additions = [each for each in additions if not each.result.called]
                requests = [
                    replace(each.request, room_topic=topic) for each in additions
                ]
                outcomes = await _outcomes(map(self._messages.send_once, requests))
        except Exception:
            self._close_additions(room, additions)
            outcomes = [Failure() for _ in additions]
        for addition, outcome in zip(additions, outcomes, strict=True):
            if isinstance(outcome, Failure):
                addition.result.errback(outcome)
            else:
                addition.result.callback(outcome)

    def _close_additions(self, room: PrivateRoom, additions: list[_Addition]) -> None:
        if self._next_additions.get(room) is additions:
            del self._next_additions[room]

    @deferred
    async def _change_members(self, room: PrivateRoom, request: SendRequest) -> EntryId:
        async with self._changing(room, request.sender):
            match request.body:
                case _ if request.out_of_date:
                    pass
                case Kick(person=person):
                    if warning := await self._catch_up(room, person):
                        raise ConfirmationNeededError(warning)
                case RoleChange(person=person, is_admin=False):
                    if warning := await self._catch_up_with_admin(room, person):
                        raise ConfirmationNeededError(warning)
            return await self._messages.send_once(request)

    @asynccontextmanager
    async def _changing(
        self,
        room: PrivateRoom,
        person: PersonId,
        additions: list[_Addition] | None = None,
    ) -> AsyncIterator[None]:
        """
        Delay a room's new messages and member changes until the ``with`` block ends.
        """
        await self._wait_for_changes(room, additions)
        # Someone outside the room must not be able to delay its messages.
        self.access.require_member(room, person)
        self._changes_in_progress[room] = Signal()
        unconfirmed_by = None
        try:
            yield
        except ConfirmationNeededError:
            unconfirmed_by = person
            raise
        finally:
            self._changes_in_progress.pop(room).fire(unconfirmed_by)

    async def _wait_for_changes(
        self, room: PrivateRoom, additions: list[_Addition] | None = None
    ) -> None:
        """Wait for a turn. Later additions can join only the last caller's list."""
        self._next_additions.pop(room, None)
        if additions is not None:
            self._next_additions[room] = additions
        while room in self._changes_in_progress:
            await self._changes_in_progress[room].wait()

    async def _catch_up(self, room: PrivateRoom, id: PersonId) -> str:
        """Fetch what a departing member wrote, and return a warning if that fails."""
        nick = chat_of(self._member.peer).people.get(id).nick
        return await catch_up(
            self._member,
            departing=self.access.devices_in(room, id),
            loss=describe_discarding(f"{nick} wrote in {room.name}"),
        )

    async def _catch_up_with_admin(self, room: PrivateRoom, id: PersonId) -> str:
        """Do the same as ``_catch_up``, for an admin who is about to be dismissed."""
        nick = chat_of(self._member.peer).people.get(id).nick
        return await catch_up(
            self._member,
            superseded=self.access.devices_in(room, id),
            loss=f"Invitations and removals that {nick} made in {room.name} and that"
            " have not arrived here would be undone.",
        )


async def _outcomes(sends: Iterable[Deferred[EntryId]]) -> list[EntryId | Failure]:
    results = await DeferredList(list(sends), consumeErrors=True)
    return [outcome for _, outcome in results]
