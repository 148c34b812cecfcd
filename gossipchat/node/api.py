"""
All that a face may know of a node: ``ChatNode``, the values that it speaks in, and a
port to listen on. Faces import this module and no other.
"""

from contextlib import suppress
from pathlib import Path
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.python.failure import Failure

from gossipchat.chat.events import Line as Line
from gossipchat.chat.events import PrivateRoom as PrivateRoom
from gossipchat.chat.events import PrivateRoomChanged as PrivateRoomChanged
from gossipchat.chat.events import Receipt as Receipt
from gossipchat.chat.events import ReceiptChanged as ReceiptChanged
from gossipchat.chat.events import RoomMember as RoomMember
from gossipchat.chat.events import User as User
from gossipchat.chat.messages import VOID as VOID
from gossipchat.chat.messages import folded as folded
from gossipchat.chat.moderation import user_id as user_id
from gossipchat.chat.rules import UserId as UserId
from gossipchat.chat.rules import addressed as addressed
from gossipchat.chat.rules import asked_changes as asked_changes
from gossipchat.chat.rules import host_of as host_of
from gossipchat.chat.rules import login_of as login_of
from gossipchat.chat.rules import matches as matches
from gossipchat.chat.rules import read_changes as read_changes
from gossipchat.errors import Refused as Refused
from gossipchat.errors import StoreError as StoreError
from gossipchat.errors import UsageError as UsageError
from gossipchat.membership.events import KeysOutcome as KeysOutcome
from gossipchat.membership.events import Member as Member
from gossipchat.membership.events import QueryReply as QueryReply
from gossipchat.membership.events import Reachability as Reachability
from gossipchat.membership.events import Status as Status
from gossipchat.net.addresses import connection_user as connection_user
from gossipchat.node.calls import Stop as Stop
from gossipchat.node.chat_node import ChatNode as ChatNode
from gossipchat.node.chat_node import Room as Room
from gossipchat.node.chat_node import Unread as Unread
from gossipchat.node.chat_node import UserSession as UserSession
from gossipchat.node.data_dir import keep_json as keep_json
from gossipchat.node.data_dir import kept_json as kept_json
from gossipchat.node.member import UserEvent as UserEvent
from gossipchat.node.settings import is_loopback as is_loopback
from gossipchat.node.status import NodeStatus as NodeStatus
from gossipchat.node.user_files import ReadMark as ReadMark
from gossipchat.store.reader import Conversation as Conversation
from gossipchat.types import AuthorKey as AuthorKey
from gossipchat.types import EntryId as EntryId
from gossipchat.types import NodeName as NodeName
from gossipchat.types import any_room_name as any_room_name
from gossipchat.types import new_private_room as new_private_room
from gossipchat.types import place_name as place_name


def face_port(
    reactor: Any, factory: Any, face: str, asked: str | None, usual: int, folder: Path
) -> Any:
    """
    Listen for *face*, on this machine alone unless *asked* has ``interface=``.

    *asked*: a Twisted endpoint, such as ``tcp:8080``; None: port *usual*, or where that
    is taken a free one, which is kept in *folder* for the next starts, so that
    bookmarks go on working. Raises Refused with a sentence.
    """
    if asked is not None:
        return _listen(reactor, factory, f"--{face} {asked}", asked)
    path = folder / f"{face}-port.json"
    try:
        return _listen(reactor, factory, face, f"tcp:{kept_json(path, int) or usual}")
    except Refused:
        port = _listen(reactor, factory, face, "tcp:0")
    with suppress(StoreError):  # then the next start finds another one
        keep_json(path, port.getHost().port)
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
        raise Refused(f"{what}: {getattr(why, 'strerror', None) or why}") from None
    except (ValueError, TypeError, OSError) as problem:
        raise Refused(f"{what}: {problem}; write it as tcp:8080") from None
