"""Write topics, modes, kicks and similar entries to the log on behalf of a client."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from twisted.internet.defer import Deferred

from gossipchat.chat.model.bodies import (
    RuleChange,
    Topic,
)
from gossipchat.chat.model.conversation import (
    PublicRoom,
    Room,
)
from gossipchat.errors import GossipChatError, RateLimitError, RefusedError
from gossipchat.frontends.irc.call import Call
from gossipchat.types import EntryId

T = TypeVar("T")


async def retry(call: Call, operation: Callable[[], Awaitable[T]]) -> T:
    """
    Run an operation on the node, and retry it for as long as it is rate limited.

    Raises:
        GossipChatError: The node rejected the operation, or the client was closed while
            it was waiting. Its session may have been revoked.
    """
    while not call.client.is_closed:
        try:
            return await operation()
        except RateLimitError as exc:
            await call.network.sleep(exc.retry_after)
    raise RefusedError("the connection has been closed")


async def write_and_echo(call: Call, write: Callable[[], Deferred[EntryId]]) -> None:
    """
    Write a log entry, and include its echo in the command's response.

    Args:
        call: The command that causes the write.
        write: Writes the entry. It is called again if it hits the rate limit.

    Raises:
        GossipChatError: The node rejected the entry.
    """
    call.response.hold()
    call.client.start_write()
    try:
        entry_id = await retry(call, write)
    except GossipChatError:
        call.client.finish_write()
        call.response.release()
        raise
    call.network.relay.expect(entry_id, call.response)


async def change_room(call: Call, room: Room, body: Topic | RuleChange) -> bool:
    """
    Change a room's topic, modes or members, and wait until local clients are notified.

    Returns:
        Whether the node accepted the change. If not, the client is sent the reason.
    """
    try:
        if isinstance(room, PublicRoom) or isinstance(body, Topic):
            await write_and_echo(call, lambda: call.view.send(room, body))
            await call.client.wait_for_writes()
        else:
            # ``PrivateRoomRelay`` reports changes to a private room's membership, so
            # there is no echo to wait for.
            await retry(call, lambda: call.view.send(room, body))
            await call.network.next_turn()
    except GossipChatError as exc:
        call.reply("482", room.name, str(exc))  # ERR_CHANOPRIVSNEEDED
        return False
    return True
