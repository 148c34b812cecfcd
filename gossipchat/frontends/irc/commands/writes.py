"""Write topics, modes, kicks and similar entries to the log on behalf of a client."""

from collections.abc import Callable
from functools import partial

from twisted.internet.defer import Deferred

from gossipchat.errors import GossipChatError
from gossipchat.frontends.irc.call import Call
from gossipchat.node.api import EntryId


async def write_entry(call: Call, room: str, kind: str, text: str = "") -> None:
    """
    Write an entry to a room, waiting for the rate limit if necessary.

    Raises:
        GossipChatError: The node rejected the entry.
    """
    await call.network.retry_if_rate_limited(entry_writer(call, room, kind, text))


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
        entry_id = await call.network.retry_if_rate_limited(write)
    except GossipChatError:
        call.client.finish_write()
        call.response.release()
        raise
    call.network.relay.expect(entry_id, call.response)


async def change_room(call: Call, room: str, kind: str, text: str = "") -> bool:
    """
    Change a room's topic, modes or members, and wait until local clients are notified.

    Returns:
        Whether the node accepted the change. If not, the client is sent the reason.
    """
    try:
        if room.startswith("#") or kind == "topic":
            await write_and_echo(call, entry_writer(call, room, kind, text))
            await call.client.wait_for_writes()
        else:
            # ``PrivateRoomRelay`` reports changes to a private room's membership, so
            # there is no echo to wait for.
            await write_entry(call, room, kind, text)
            await call.network.next_turn()
    except GossipChatError as exc:
        reason = str(exc).removeprefix(f"{room}: ")
        call.reply("482", room, reason)  # ERR_CHANOPRIVSNEEDED
        return False
    return True


def entry_writer(
    call: Call, room: str, kind: str, text: str
) -> Callable[[], Deferred[EntryId]]:
    """Return a function that writes an entry to a room as the command's sender."""
    nick = call.user.session.nick
    return partial(call.node.say, room, text, kind=kind, nick=nick, token=None)
