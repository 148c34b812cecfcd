"""Handle the requests about rooms and a person's list of conversations."""

from collections.abc import Callable, Iterable
from functools import partial

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.types import PersonId
from gossipchat.chat.model.bodies import (
    Action,
    Addition,
    Archive,
    Invitation,
    Kick,
    Restrict,
    RoleChange,
    Topic,
)
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
    PublicRoom,
    Room,
    is_group,
    parse_room,
)
from gossipchat.chat.model.room_view import RoomMember, RoomState
from gossipchat.chat.node.services.people.preferences import MuteTarget
from gossipchat.chat.room_names import new_private_room_name
from gossipchat.chat.team.person import PersonChanged
from gossipchat.cluster.member.async_utils import Unsubscribe
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.handlers.webhooks import archive_warning
from gossipchat.server.api.rendering import parse_topic, sent
from gossipchat.server.api.streams import ItemStream, Listing, call_all

HANDLERS = Handlers()

_Membership = tuple[PublicRoom, PersonId]

# --- The list of conversations --------------------------------------------------------


@HANDLERS.register
def _conversations(caller: Caller, request: schema.ConversationsRequest) -> ItemStream:
    view = caller.view
    return Listing(
        view.conversations.refresh,
        _with_topic_spans,
        watch=view.conversations.watch if request.follow else None,
        key=lambda state: state.id,
        fetch_supersedes_changes=True,
    )


async def listed_conversations(caller: Caller) -> list[schema.ConversationInfo]:
    """Return the caller's conversations in the order in which clients list them."""
    view = caller.view
    return [_with_topic_spans(state) for state in await view.conversations.refresh()]


@HANDLERS.register
async def join(caller: Caller, request: schema.JoinRequest) -> schema.ConversationInfo:
    """Add a conversation to the caller's list, and join it if it is a room."""
    view = caller.view
    conversation = await view.names.resolve_or_start(request.room)
    if isinstance(conversation, PrivateRoom):
        details = view.rooms.describe_private(conversation)
        if request.accept and details and details.state is RoomState.INVITED:
            await view.rooms.join_private(conversation)
    if request.accept or not isinstance(conversation, PublicRoom):
        await view.sidebar.open(conversation)
    for state in await view.conversations.refresh([conversation]):
        if state.conversation == conversation:
            return _with_topic_spans(state)
    if isinstance(conversation, PublicRoom):
        # The room has no messages, and the caller is only looking at it.
        return schema.ConversationInfo(
            id=conversation.id,
            name=conversation.name,
            kind=schema.ConversationKind.PUBLIC,
            is_listed=False,
            is_joined=False,
        )
    raise RefusedError(
        f"you no longer have access to {view.names.name_of(conversation)}"
    )


@HANDLERS.register
async def part(caller: Caller, request: schema.PartRequest) -> schema.Done:
    """
    Remove a conversation from the caller's list, and leave it if it is a public room.
    """
    conversation = caller.view.names.resolve(request.room)
    await caller.view.sidebar.close(conversation)
    return schema.Done()


@HANDLERS.register
async def _set_notifications(
    caller: Caller, request: schema.SetNotificationsRequest
) -> schema.Done:
    conversation = caller.view.names.resolve(request.room)
    await caller.view.sidebar.set_notifications(conversation, request.level)
    return schema.Done()


@HANDLERS.register
async def mute(caller: Caller, request: schema.MuteRequest) -> schema.MuteList:
    """Mute a room or a person, if one is given, and list everything that is muted."""
    if request.room is not None:
        await caller.view.mutes.mute(_mute_target(caller, request.room))
    return _mute_list(caller)


@HANDLERS.register
async def unmute(caller: Caller, request: schema.UnmuteRequest) -> schema.MuteList:
    """Unmute a room or a person, and list everything that remains muted."""
    # A person can no longer resolve a private room that they have lost access to.
    for target in caller.view.mutes.all():
        if isinstance(target, Conversation) and target.id == request.room:
            await caller.view.mutes.unmute(target)
            return _mute_list(caller)
    await caller.view.mutes.unmute(_mute_target(caller, request.room))
    return _mute_list(caller)


def _mute_target(caller: Caller, text: str) -> MuteTarget:
    conversation = caller.view.names.resolve(text)
    if isinstance(conversation, DirectConversation):
        return conversation.other(caller.person.id)
    return conversation


def _mute_list(caller: Caller) -> schema.MuteList:
    view = caller.view
    names = [
        view.names.name_of(target)
        if isinstance(target, Conversation)
        else f"@{caller.node.people.table.get(target).nick}"
        for target in view.mutes.all()
    ]
    return schema.MuteList(muted=tuple(sorted(names)))


def _with_topic_spans(info: schema.ConversationInfo) -> schema.ConversationInfo:
    # The node leaves this to be done item by item, because a list can have thousands.
    return replace(info, topic_spans=parse_topic(info.topic))


# --- Listing and creating rooms -------------------------------------------------------


async def list_rooms(caller: Caller, *, archived: bool) -> list[schema.RoomInfo]:
    """Return the rooms that the caller can read, optionally with the archived ones."""
    view = caller.view
    return [
        schema.RoomInfo(
            room=view.names.name_of(summary.room),
            kind=schema.ConversationKind.of(summary.room),
            users=summary.people,
            topic=summary.topic,
            last=None if summary.last_ms is None else iso_time(summary.last_ms),
            is_archived=summary.is_archived,
        )
        for summary in await view.rooms.summaries()
        if archived or not summary.is_archived
    ]


@HANDLERS.register
def _rooms(caller: Caller, request: schema.RoomsRequest) -> ItemStream:
    def fetch() -> Deferred[list[schema.RoomInfo]]:
        return Deferred.fromCoroutine(list_rooms(caller, archived=request.archived))

    return Listing[schema.RoomInfo](fetch, lambda info: info)


@HANDLERS.register
async def room(caller: Caller, request: schema.RoomRequest) -> schema.RoomDetails:
    """Describe a room."""
    described = caller.view.names.resolve_room(request.room)
    details = await _room_details(caller, described)
    if request.members and isinstance(described, PublicRoom):
        members = caller.node.room_service.members(described)
        return replace(details, members=tuple(members))
    return details


@HANDLERS.register
async def create_room(
    caller: Caller, request: schema.CreateRoomRequest
) -> schema.RoomDetails:
    """
    Create a room and add it to the caller's list of conversations.

    If a public room of that name already exists, the caller gets that room instead.
    """
    view = caller.view
    created: Room
    if request.private:
        created = await view.rooms.create_private(new_private_room_name(request.room))
    else:
        created = _public_room(caller, request.room)
    if request.topic is not None:
        await view.sending.send(created, Topic(text=request.topic))
    await view.sidebar.open(created)
    return await _room_details(caller, created)


def _public_room(caller: Caller, name: str) -> PublicRoom:
    view = caller.view
    public = parse_room(name)
    if not isinstance(public, PublicRoom):
        raise UsageError(f"{name} is not the name of a public room")
    view.names.refuse_ambiguous(name)
    return public


@HANDLERS.register
async def continue_room(
    caller: Caller, request: schema.ContinueRoomRequest
) -> schema.RoomDetails:
    """Continue a private room whose founder has left."""
    old_room = _private_room(caller, request.room)
    new_room = await caller.view.rooms.continue_private(old_room)
    await caller.view.sidebar.open(new_room)
    return await _room_details(caller, new_room)


@HANDLERS.register
async def leave_room(
    caller: Caller, request: schema.LeaveRoomRequest
) -> schema.RoomDetails:
    """Leave a room, or decline an invitation to it."""
    left = caller.view.names.resolve_room(request.room)
    if isinstance(left, PublicRoom):
        await caller.view.sidebar.close(left)
    else:
        await caller.view.rooms.leave_private(left, out_of_date=request.out_of_date)
    if caller.view.access.can_read(left):
        return await _room_details(caller, left)
    private = schema.PrivateRoomInfo(room=left.name, state=schema.MembershipState.LEFT)
    return schema.RoomDetails(room=left.name, topic="", private=private)


@HANDLERS.register
def _private_rooms(caller: Caller, request: schema.PrivateRoomsRequest) -> ItemStream:
    view = caller.view
    return Listing(
        view.access.private_rooms,
        partial(private_room_info, caller),
        watch=view.rooms.watch_private if request.follow else None,
        key=lambda changed: changed,
    )


def private_room_info(caller: Caller, private: PrivateRoom) -> schema.PrivateRoomInfo:
    """Describe a private room that the caller is in, or has just been removed from."""
    details = caller.view.rooms.describe_private(private)
    if details is None:
        removed = schema.MembershipState.REMOVED
        return schema.PrivateRoomInfo(
            room=private.name, state=removed, is_group=is_group(private)
        )
    describe = partial(_member_info, caller)
    return schema.PrivateRoomInfo(
        room=private.name,
        state=schema.MembershipState(details.state.value),
        is_group=is_group(private),
        invited_by=describe(details.invited_by),
        members=tuple(map(describe, details.members)),
        voided_invites=tuple(map(describe, details.not_invited)),
        voided_removals=tuple(map(describe, details.not_removed)),
        invited_by_removed=tuple(map(describe, details.invited_by_removed)),
        is_stranded=details.is_stranded,
        continued_in=details.continued_in.name if details.continued_in else None,
        continues=details.continues.name if details.continues else None,
        needs_you=details.depends_on(caller.view.id),
    )


def _private_room(caller: Caller, text: str) -> PrivateRoom:
    private = caller.view.names.look_up(text)
    if not isinstance(private, PrivateRoom):
        raise UsageError(
            f"{caller.view.names.name_of(private)} is not a private room; private"
            " room names start with &"
        )
    return private


async def _room_details(caller: Caller, described: Room) -> schema.RoomDetails:
    view = caller.view
    topic = await view.rooms.topic(described)
    private = None
    if isinstance(described, PrivateRoom):
        private = private_room_info(caller, described)
    return schema.RoomDetails(
        room=described.name,
        topic=topic,
        is_archived=view.rooms.rules(described).is_archived,
        is_restricted=view.rooms.rules(described).is_restricted,
        has_left=view.rooms.has_left(described),
        archive_warning=archive_warning(caller, described),
        private=private,
    )


def _member_info(caller: Caller, member: RoomMember) -> schema.RoomMemberInfo:
    if member.is_founder:
        rank = schema.Rank.FOUNDER
    elif member.is_admin:
        rank = schema.Rank.ADMIN
    else:
        rank = schema.Rank.MEMBER
    person = caller.node.people.table.get(member.person)
    return schema.RoomMemberInfo(
        id=member.person,
        nick=person.nick,
        rank=rank,
        joined=member.has_joined,
        host=caller.node.people.host_nick(person),
    )


# --- Rules ----------------------------------------------------------------------------


@HANDLERS.register
def _room_members(caller: Caller, request: schema.RoomMembersRequest) -> ItemStream:
    view = caller.view
    service = caller.node.room_service
    people = caller.node.people
    only = None if request.room is None else _public_room(caller, request.room)

    def fetch() -> Iterable[_Membership]:
        rooms = [only] if only else view.rooms.joined()
        if request.starts_with_own:
            return [(each, view.id) for each in rooms]
        return ((each, person) for each in rooms for person in service.members(each))

    def render(membership: _Membership) -> schema.RoomMembership:
        public, person = membership
        return schema.RoomMembership(
            room=public.name,
            person=person,
            nick=people.table.get(person).nick,
            is_member=service.is_member(public, person),
        )

    def watch(queue: Callable[[_Membership], None]) -> Unsubscribe:
        def handle_membership(public: PublicRoom, person: PersonId) -> None:
            if only in (None, public):
                queue((public, person))

        def handle_person(change: PersonChanged) -> None:
            # A newcomer starts in the lobby, and a removed person leaves every room.
            for public in service.rules.rooms_of(change.person.id):
                handle_membership(public, change.person.id)

        return call_all(
            view.rooms.watch_members(handle_membership),
            people.watch(PersonChanged, handle_person),
        )

    return Listing(
        fetch, render, watch=watch if request.follow else None, key=lambda item: item
    )


@HANDLERS.register
async def restrict(caller: Caller, request: schema.RestrictRequest) -> schema.Sent:
    """Let only admins post in a public room, or everyone again."""
    body = Restrict(is_restricted=request.restricted)
    return await _change_rules(caller, request, request.room, body)


@HANDLERS.register
async def set_room_admin(
    caller: Caller, request: schema.SetRoomAdminRequest
) -> schema.Sent:
    """Appoint or dismiss one of a private room's admins."""
    person = caller.resolve_person(request.user)
    body = RoleChange(person=person.id, is_admin=request.admin)
    return await _change_rules(
        caller, request, request.room, body, out_of_date=request.out_of_date
    )


@HANDLERS.register
async def kick(caller: Caller, request: schema.KickRequest) -> schema.Sent:
    """Remove a person from a private room."""
    body = Kick(person=caller.resolve_person(request.user).id, reason=request.text)
    return await _change_rules(
        caller, request, request.room, body, out_of_date=request.out_of_date
    )


@HANDLERS.register
async def invite_to(caller: Caller, request: schema.InviteToRequest) -> schema.Sent:
    """Add a person to a public room, or invite them to a private room."""
    person = caller.resolve_person(request.user)
    room = caller.view_as(request.nick).names.resolve_room(request.room)
    body: Action
    if not isinstance(room, PublicRoom):
        body = Invitation(person=person.id, shares_history=request.history)
    elif caller.node.room_service.is_member(room, person.id):
        return schema.Sent(id=schema.MessageId(""), author="", epoch="0", seq=0)
    else:
        body = Addition(person=person.id)
    return await _change_rules(caller, request, request.room, body)


@HANDLERS.register
async def archive(caller: Caller, request: schema.ArchiveRequest) -> schema.Sent:
    """Archive or restore a room."""
    body = Archive(is_archived=request.archived)
    return await _change_rules(caller, request, request.room, body)


async def _change_rules(
    caller: Caller,
    request: schema.WriteRequest,
    room_name: str,
    body: Action,
    *,
    out_of_date: bool = False,
) -> schema.Sent:
    view = caller.view_as(request.nick)
    changed = view.names.resolve_room(room_name)
    await caller.node.room_service.require_existing(changed)
    return sent(
        await view.sending.send(changed, body, request.token, out_of_date=out_of_date)
    )
