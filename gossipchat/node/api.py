"""
All that a face may know of a node: ``ChatNode``, the values that it speaks in, and a
port to listen on. Faces import this module and no other.
"""

from contextlib import suppress
from pathlib import Path
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.python.failure import Failure

from gossipchat.chat.directory import UNKNOWN_RECIPIENT as UNKNOWN_RECIPIENT
from gossipchat.chat.events import ChatMessage as ChatMessage
from gossipchat.chat.events import PrivateRoom as PrivateRoom
from gossipchat.chat.events import PrivateRoomChanged as PrivateRoomChanged
from gossipchat.chat.events import Receipt as Receipt
from gossipchat.chat.events import ReceiptChanged as ReceiptChanged
from gossipchat.chat.events import RoomMember as RoomMember
from gossipchat.chat.events import User as User
from gossipchat.chat.messages import VOID as VOID
from gossipchat.chat.messages import casefold_name as casefold_name
from gossipchat.chat.moderation import user_id as user_id
from gossipchat.chat.rules import UserId as UserId
from gossipchat.chat.rules import host_of as host_of
from gossipchat.chat.rules import login_of as login_of
from gossipchat.chat.rules import matches as matches
from gossipchat.chat.rules import parse_mode_command as parse_mode_command
from gossipchat.chat.rules import parse_mode_entry as parse_mode_entry
from gossipchat.chat.rules import parse_target as parse_target
from gossipchat.errors import RefusedError as RefusedError
from gossipchat.errors import StoreError as StoreError
from gossipchat.errors import UsageError as UsageError
from gossipchat.membership.events import KeysResult as KeysResult
from gossipchat.membership.events import Member as Member
from gossipchat.membership.events import QueryReply as QueryReply
from gossipchat.membership.events import Reachability as Reachability
from gossipchat.membership.events import Status as Status
from gossipchat.net.addresses import connection_uid as connection_uid
from gossipchat.node.async_utils import Unsubscribe as Unsubscribe
from gossipchat.node.chat_node import ChatNode as ChatNode
from gossipchat.node.chat_node import Room as Room
from gossipchat.node.chat_node import Unread as Unread
from gossipchat.node.chat_node import UserSession as UserSession
from gossipchat.node.data_dir import read_json as read_json
from gossipchat.node.data_dir import write_json as write_json
from gossipchat.node.member import UserEvent as UserEvent
from gossipchat.node.settings import is_loopback as is_loopback
from gossipchat.node.status import NodeStatus as NodeStatus
from gossipchat.node.user_files import ReadMark as ReadMark
from gossipchat.store.reader import DirectConversation as DirectConversation
from gossipchat.types import AuthorKey as AuthorKey
from gossipchat.types import EntryId as EntryId
from gossipchat.types import NodeName as NodeName
from gossipchat.types import any_room_name as any_room_name
from gossipchat.types import conversation_name as conversation_name
from gossipchat.types import new_private_room_name as new_private_room_name


def listen_for_frontend(
    reactor: Any,
    factory: Any,
    frontend: str,
    endpoint: str | None,
    default_port: int,
    data_dir: Path,
) -> Any:
    """
    Listen for *face*, on this machine alone unless *asked* has ``interface=``.

    *asked*: a Twisted endpoint, such as ``tcp:8080``; None: port *usual*, or where that
    is taken a free one, which is kept in *folder* for the next starts, so that
    bookmarks go on working. Raises Refused with a sentence.
    """
    if endpoint is not None:
        return _listen(reactor, factory, f"--{frontend} {endpoint}", endpoint)
    path = data_dir / f"{frontend}-port.json"
    try:
        return _listen(
            reactor, factory, frontend, f"tcp:{read_json(path, int) or default_port}"
        )
    except RefusedError:
        port = _listen(reactor, factory, frontend, "tcp:0")
    with suppress(StoreError):  # then the next start finds another one
        write_json(path, port.getHost().port)
    return port


def _listen(reactor: Any, factory: Any, what: str, where: str) -> Any:
    try:
        kind, _, port = where.partition(":")
        if kind == "tcp" and port.isdecimal():
            return reactor.listenTCP(int(port), factory, interface="127.0.0.1")
        from twisted.internet.endpoints import serverFromString  # costs 4 MB

        if "interface=" not in where:
            where += ":interface=127.0.0.1"
        outcome: list[Any] = []
        serverFromString(reactor, where).listen(factory).addBoth(outcome.append)
        if isinstance(outcome[0], Failure):
            outcome[0].raiseException()
        return outcome[0]
    except (CannotListenError, OverflowError) as problem:  # or a port above 65535
        why = getattr(problem, "socketError", problem)
        raise RefusedError(f"{what}: {getattr(why, 'strerror', None) or why}") from None
    except (ValueError, TypeError, OSError) as problem:
        raise RefusedError(f"{what}: {problem}; write it as tcp:8080") from None
