"""
Attach an IRC client to a person, and sync it with the person's other clients.

The node stores each person's list of conversations and their read markers. A person who
connects is therefore put into the rooms that they have joined from any client. When
they open, close or read a room in the web UI or the terminal, their IRC clients are
updated too.
"""

from contextlib import suppress

from twisted.internet.defer import Deferred

from gossipchat.api.streams import call_all
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
    PublicRoom,
    Room,
)
from gossipchat.chat.model.conversation_info import ConversationInfo
from gossipchat.chat.model.room_view import RoomState
from gossipchat.errors import GossipChatError, RefusedError
from gossipchat.frontends.irc.call import Call
from gossipchat.frontends.irc.client import LocalUser, Response
from gossipchat.frontends.irc.commands.rooms import (
    enter_room,
    leave_room,
    send_room_state,
)
from gossipchat.frontends.irc.delivery import DIRECT_MESSAGES
from gossipchat.frontends.irc.moved_nicks import announce_if_moved
from gossipchat.frontends.irc.network import Network
from gossipchat.frontends.irc.presence import suffix_notice
from gossipchat.frontends.irc.protocol import IrcRequest, Reply
from gossipchat.frontends.irc.rendering import (
    READ_MARKER_CAPABILITY,
    format_time,
    render_join,
    render_read_marker,
)
from gossipchat.frontends.irc.replay import replay_direct_messages, replay_room
from gossipchat.frontends.irc.users import describe_user
from gossipchat.identity.person import PersonId, PersonKind
from gossipchat.node.messaging.partition_notices import PartitionNotice
from gossipchat.node.people.accounts import Login
from gossipchat.status import DeliveryNotices, NodeStatus


def attach_account(call: Call, login: Login) -> None:
    """
    Attach a client to the person that it has signed in as.

    Raises:
        RefusedError: The login has been revoked, or too many people are online.
    """
    client = call.client
    _open_session(call, login)
    user = call.directory.local_users.get(login.person)
    if user is None:
        user = _go_online(call, login.person, username="")
    for other_client in user.clients:
        call.network.delivery.record(other_client)
    call.directory.register(client, user)


def attach_guest(call: Call) -> None:
    """
    Create a temporary person for a client, under the nick that it has requested.

    Raises:
        UsageError: The nick is invalid or taken, or too many people are online.
    """
    client = call.client
    guest = call.people.create(
        PersonKind.GUEST, client.requested_nick, name=client.real_name
    )
    try:
        user = _go_online(call, guest.id, username=client.username)
    except RefusedError:
        call.people.remove(guest.id)
        raise
    call.directory.register(client, user)


def switch_hint(call: Call, login: Login) -> str:
    """
    Return a hint that tells a guest to finish signing in with ``/nick``.

    The result is empty if no hint is needed.
    """
    if call.client.user is None or not call.user.profile.is_guest:
        return ""
    account = call.people.table.get(login.person)
    if account.handle.casefold() == call.user.profile.person.handle.casefold():
        return ""
    return f"You are a guest until you type /nick {account.nick}"


async def sign_in_again(call: Call, login: Login) -> None:
    """
    Sign in a client that has already completed IRC registration.

    As on other networks, signing in does not change a guest's nick. The client remains
    a guest until it takes the account's nick.
    """
    if call.client.is_closed:
        return
    current = call.user.profile
    account = call.people.table.get(login.person)
    has_same_handle = account.handle.casefold() == current.person.handle.casefold()
    if account.id != current.id and (has_same_handle or not current.is_guest):
        await switch_person(call, login)
        return
    _open_session(call, login)
    if not current.is_guest:
        return
    directory = call.directory
    guest = directory.describe(current.id, call.people.presence.get(current.id))
    directory.put_user(guest)
    reply = Reply(guest.source, "ACCOUNT", [guest.account])
    directory.send_to_observers(guest, reply, "account-notify", include_self=True)


async def switch_person(call: Call, login: Login) -> None:
    """
    Switch a registered client to the person that it has just signed in as.

    Everyone else sees one person quit and the other join. The new person inherits no
    messages, operator status or voice. If the client was a guest, it tries to rejoin
    the rooms that it was in.
    """
    client = call.client
    previous = call.user.profile
    rooms = list(call.user.rooms)
    for room in rooms:
        call.add(Reply(previous.source, "PART", [room.name]))
    call.directory.unregister(client, "Signed in")
    try:
        attach_account(call, login)
    except RefusedError as exc:
        client.disconnect(f"Cannot sign in: {exc}")
        return
    call.add(Reply(previous.source, "NICK", [client.nick]))
    await catch_up(call)
    for room in rooms if previous.is_guest else ():
        with suppress(RefusedError):
            await enter_room(call, room)
            await call.view.open(room)


async def catch_up(call: Call) -> None:
    """Send rooms, missed messages and pending invites to a newly signed-in client."""
    network = call.network
    client = call.client
    user = call.user
    if user.profile.is_guest:
        # A guest is a new person with a single client.
        return
    if user.profile.nick != user.profile.person.handle:
        call.add(suffix_notice(network.server_name, user.profile))
    for person in call.people.table.all():
        announce_if_moved(person, [client])

    # Take the positions before the first await, because live delivery has started.
    missed = {room: network.delivery.missed(client, room) for room in user.rooms}
    missed_direct = network.delivery.missed(client, DIRECT_MESSAGES)
    for room in missed:
        call.add(render_join(client, user.profile, room))
    if user.clients == [client]:
        await _ConversationFollower(network, user).start(call)
    for room, missed_range in missed.items():
        await send_room_state(call, room)
        await replay_room(call, room, missed_range)
    await replay_direct_messages(call, missed_direct)
    async for view in call.paced(network.private_rooms.pending_invites(user)):
        network.private_rooms.send_invite(user, view)


def _open_session(call: Call, login: Login) -> None:
    """Open a sign-in session for a client, and close its previous one, if any."""
    client = call.client
    label = f"IRC client ({client.device})" if client.device else "IRC client"
    close_previous = client.close_session
    client.close_session = call.node.accounts.open_session(
        login, on_end=client.sign_out, label=label
    )
    client.login = login
    close_previous()


def _go_online(call: Call, person: PersonId, username: str) -> LocalUser:
    people = call.people
    session = people.go_online(person, username=username)
    profile = describe_user(
        people,
        person,
        people.presence.get(person),
        default_real_name=call.client.real_name,
    )
    if person in call.directory.users:
        call.directory.put_user(profile)
    return LocalUser(
        view=call.node.view(person),
        session=session,
        profile=profile,
        now=call.network.now(),
    )


class _ConversationFollower:
    """Apply the changes in a person's list of conversations to their IRC clients."""

    def __init__(self, network: Network, user: LocalUser) -> None:
        self._network = network
        self._user = user
        self._joined: set[Room] = set()
        """The rooms that were in the person's list when it was last reported."""
        self._markers: dict[Conversation, int] = {}
        self._pending: dict[Room, bool] = {}
        """The rooms to enter (True) or leave (False), in the order of the changes."""
        self._is_applying = True
        self._has_loaded = False
        self._last_partition = 0
        self._delivery_notices = DeliveryNotices()

    async def start(self, call: Call) -> None:
        """
        Join the person's open rooms, and follow changes to their conversation list.

        The initial JOIN lines are added to the response to ``call``.
        """
        view = self._user.view
        self._user.stop_following = call_all(
            view.watch_conversations(self._handle_state),
            view.partitions.watch(self._announce_partition),
            call.node.member.watch_status(self._announce_delivery),
        )
        try:
            for state in await view.conversations():
                self._handle_state(state)
        finally:
            self._has_loaded = True
            await self._apply_pending(call)
        for notice in await view.partitions.refresh():
            self._announce_partition(notice)

    def _announce_delivery(self, status: NodeStatus) -> None:
        nick = self._user.profile.nick
        for text in self._delivery_notices.update(status):
            self._user.send(Reply(self._network.server_name, "NOTICE", [nick, text]))

    def _announce_partition(self, notice: PartitionNotice) -> None:
        """
        Say once where the other side's messages are.

        A client that sorts by time, or fetches only the history after its last message,
        would otherwise give no sign of them.
        """
        if notice.is_gone or not notice.has_unread or notice.id <= self._last_partition:
            return
        self._last_partition = notice.id
        view = self._user.view
        names = ", ".join(view.name_of(each) for each, _ in notice.counts)
        text = (
            f"{notice.text} Their messages since {format_time(notice.since_ms)} have"
            f" now arrived in {names}."
        )
        nick = self._user.profile.nick
        self._user.send(Reply(self._network.server_name, "NOTICE", [nick, text]))

    def _handle_state(self, state: ConversationInfo) -> None:
        self._follow_marker(state)
        room = state.conversation
        if isinstance(room, DirectConversation):
            return
        is_joined = state.is_joined and self._has_accepted(room)
        if is_joined == (room in self._joined):
            return
        self._joined ^= {room}
        if not state.is_listed and isinstance(room, PrivateRoom):
            # ``PrivateRoomRelay`` reports the removal, with its reason.
            return
        if state.is_archived and room in self._user.rooms:
            # The notice in the channel is lost when the client closes its window.
            text = f"{room.name} was archived"
            server_name = self._network.server_name
            self._user.send(
                Reply(server_name, "NOTICE", [self._user.profile.nick, text])
            )
        self._pending[room] = is_joined
        if not self._is_applying:
            self._is_applying = True
            Deferred.fromCoroutine(self._apply_pending(None))

    def _has_accepted(self, room: Room) -> bool:
        if isinstance(room, PublicRoom):
            return True
        view = self._user.private_room(room)
        return view is not None and view.state is RoomState.JOINED

    def _follow_marker(self, state: ConversationInfo) -> None:
        user = self._user
        conversation = state.conversation
        previous_ms = self._markers.pop(conversation, None)
        if state.read_until_ms is None:
            return
        self._markers[conversation] = state.read_until_ms
        has_moved = self._has_loaded and state.read_until_ms != previous_ms
        if not has_moved or conversation in user.moving_markers:
            return
        if isinstance(conversation, DirectConversation):
            target = self._network.directory.nick_of(conversation.other(user.id))
        else:
            target = conversation.name
        server_name = self._network.server_name
        reply = render_read_marker(server_name, target, state.read_until_ms)
        user.send(reply, READ_MARKER_CAPABILITY)

    async def _apply_pending(self, first_call: Call | None) -> None:
        user = self._user
        while self._pending and user.clients:
            room = next(iter(self._pending))
            is_joined = self._pending.pop(room)
            call = first_call
            if call is None or call.client.is_closed:
                response = Response(user.clients[0], is_requested=False)
                call = Call(self._network, IrcRequest("JOIN"), response)
            # The user may be banned, or the room may need a key. JOIN tells them why.
            with suppress(GossipChatError):
                if is_joined:
                    await enter_room(call, room)
                elif room in user.rooms:
                    leave_room(call, room)
            await self._network.pacer.step()
        self._is_applying = False
