"""
The node's interface for frontends.

Frontends import this module and no other part of the node. It provides ``ChatNode``,
``PersonView``, the types that their methods take and return, and a helper for listening
on a port.
"""

from contextlib import suppress
from pathlib import Path
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.python.failure import Failure

from gossipchat.chat.core.events import MessagesHidden as MessagesHidden
from gossipchat.chat.core.events import PrivateRoomChanged as PrivateRoomChanged
from gossipchat.chat.core.events import Receipt as Receipt
from gossipchat.chat.core.events import ReceiptChanged as ReceiptChanged
from gossipchat.chat.model.attachments import Attachment as Attachment
from gossipchat.chat.model.attachments import image_type_of as image_type_of
from gossipchat.chat.model.markup import parse_markup as parse_markup
from gossipchat.chat.model.markup.irc_codes import has_irc_codes as has_irc_codes
from gossipchat.chat.model.masks import host_of as host_of
from gossipchat.chat.model.masks import login_of as login_of
from gossipchat.chat.model.masks import matches as matches
from gossipchat.chat.model.message import ChatMessage as ChatMessage
from gossipchat.chat.model.modes import describe_rule_change as describe_rule_change
from gossipchat.chat.model.modes import format_mode_changes as format_mode_changes
from gossipchat.chat.model.modes import mode_argument as mode_argument
from gossipchat.chat.model.presence_types import Presence as Presence
from gossipchat.chat.model.room_view import PrivateRoomView as PrivateRoomView
from gossipchat.chat.model.room_view import RoomMember as RoomMember
from gossipchat.chat.model.room_view import RoomState as RoomState
from gossipchat.chat.model.rules import RoomRules as RoomRules
from gossipchat.chat.model.search_query import mark_matches as mark_matches
from gossipchat.chat.model.search_query import parse_query as parse_query
from gossipchat.errors import RefusedError as RefusedError
from gossipchat.errors import StoreError as StoreError
from gossipchat.errors import UsageError as UsageError
from gossipchat.identity.handles import casefold_handle as casefold_handle
from gossipchat.identity.roster.edits import RosterEdit as RosterEdit
from gossipchat.identity.roster.statements import TeamRank as TeamRank
from gossipchat.membership.events import KeysResult as KeysResult
from gossipchat.membership.events import Member as Member
from gossipchat.membership.events import QueryReceived as QueryReceived
from gossipchat.membership.events import QueryReply as QueryReply
from gossipchat.membership.events import Reachability as Reachability
from gossipchat.membership.events import Status as Status
from gossipchat.membership.serf.filters import search_regex as search_regex
from gossipchat.net.addresses import DOCUMENTATION_ADDRESSES as DOCUMENTATION_ADDRESSES
from gossipchat.net.addresses import source_address_for as source_address_for
from gossipchat.net.connections import wall_ms as wall_ms
from gossipchat.net.listening import listening_reactor as listening_reactor
from gossipchat.node.async_utils import Unsubscribe as Unsubscribe
from gossipchat.node.attachments.file_links import FileLink as FileLink
from gossipchat.node.attachments.file_service import FileState as FileState
from gossipchat.node.attachments.file_service import FileStatus as FileStatus
from gossipchat.node.attachments.uploads import Upload as Upload
from gossipchat.node.chat_node import ChatNode as ChatNode
from gossipchat.node.config.settings import is_event_type as is_event_type
from gossipchat.node.config.settings import is_loopback as is_loopback
from gossipchat.node.config.settings import matches_event as matches_event
from gossipchat.node.daemon.event_handlers import MEMBER_EVENTS as MEMBER_EVENTS
from gossipchat.node.datadir.data_dir import read_json as read_json
from gossipchat.node.datadir.data_dir import replace_file as replace_file
from gossipchat.node.datadir.data_dir import write_json as write_json
from gossipchat.node.datadir.recovery_key import recovery_key_path as recovery_key_path
from gossipchat.node.messaging.conversations import (
    ConversationState as ConversationState,
)
from gossipchat.node.messaging.person_files import FileReader as FileReader
from gossipchat.node.messaging.person_files import FileUpdate as FileUpdate
from gossipchat.node.messaging.person_files import PersonFiles as PersonFiles
from gossipchat.node.messaging.person_view import PersonView as PersonView
from gossipchat.node.messaging.person_view import RoomSummary as RoomSummary
from gossipchat.node.monitoring.log_events import LogLine as LogLine
from gossipchat.node.monitoring.status import NodeStatus as NodeStatus
from gossipchat.node.people.accounts import Login as Login
from gossipchat.node.people.accounts import Session as Session
from gossipchat.node.people.accounts import SessionKind as SessionKind
from gossipchat.node.people.directory import OnlineSession as OnlineSession
from gossipchat.node.people.directory import PeopleService as PeopleService
from gossipchat.node.people.preferences import MuteTarget as MuteTarget
from gossipchat.node.runtime.member import Change as Change
from gossipchat.node.runtime.member import MemberReaped as MemberReaped
from gossipchat.node.runtime.member import UserEvent as UserEvent
from gossipchat.node.team.enrollment import Enrollment as Enrollment
from gossipchat.node.team.enrollment import InviteEffect as InviteEffect
from gossipchat.node.team.team_admin import DescribedChange as DescribedChange
from gossipchat.node.team.team_admin import PendingReview as PendingReview
from gossipchat.node.team.team_admin import TeamAdmin as TeamAdmin
from gossipchat.team.inviter import IssuedInvite as IssuedInvite
from gossipchat.types import AuthorKey as AuthorKey
from gossipchat.types import EntryId as EntryId
from gossipchat.types import NodeName as NodeName
from gossipchat.types import any_room_name as any_room_name
from gossipchat.types import new_private_room_name as new_private_room_name
from gossipchat.wire.keyring import parse_key as parse_key


def listen_for_frontend(
    reactor: Any,
    factory: Any,
    frontend: str,
    endpoint: str | None,
    default_port: int,
    data_dir: Path,
) -> Any:
    """
    Start listening for a frontend, on loopback unless the endpoint has ``interface=``.

    If no endpoint is configured and the default port is in use, a free port is chosen.
    That port is saved and reused after a restart, so that bookmarks keep working.

    Args:
        reactor: The reactor to listen with.
        factory: The frontend's protocol factory.
        frontend: The name of the frontend's command-line option, such as ``web``.
        endpoint: A Twisted server endpoint such as ``tcp:8080``, or None.
        default_port: The port to try if ``endpoint`` is None.
        data_dir: The directory in which an automatically chosen port is saved.

    Returns:
        The listening port.

    Raises:
        RefusedError: The endpoint is invalid, or its port cannot be bound.
    """
    if endpoint is not None:
        return _listen(reactor, factory, endpoint, label=f"--{frontend} {endpoint}")

    port_file = data_dir / f"{frontend}-port.json"
    preferred_port = read_json(port_file, int) or default_port
    try:
        return _listen(reactor, factory, f"tcp:{preferred_port}", label=frontend)
    except RefusedError:
        port = _listen(reactor, factory, "tcp:0", label=frontend)
    # If the port cannot be saved, the next start just picks another free one.
    with suppress(StoreError):
        write_json(port_file, port.getHost().port)
    return port


def _listen(reactor: Any, factory: Any, endpoint: str, *, label: str) -> Any:
    """Listen on an endpoint, or raise a ``RefusedError`` that starts with ``label``."""
    reactor = listening_reactor(reactor)
    try:
        scheme, _, port = endpoint.partition(":")
        if scheme == "tcp" and port.isdecimal():
            return reactor.listenTCP(int(port), factory, interface="127.0.0.1")
        return _listen_on_endpoint(reactor, factory, endpoint)
    except (CannotListenError, OverflowError) as exc:
        # A port above 65535 causes an OverflowError.
        cause = getattr(exc, "socketError", exc)
        reason = getattr(cause, "strerror", None) or cause
        raise RefusedError(f"{label}: {reason}") from None
    except (ValueError, TypeError, OSError) as exc:
        raise RefusedError(
            f"{label}: {exc}; expected an endpoint such as tcp:8080"
        ) from None


def _listen_on_endpoint(reactor: Any, factory: Any, endpoint: str) -> Any:
    # This module is large, and most nodes use only plain TCP ports.
    from twisted.internet.endpoints import serverFromString

    if "interface=" not in endpoint:
        endpoint += ":interface=127.0.0.1"
    # TCP and SSL endpoints bind synchronously, so the Deferred has already fired.
    results: list[Any] = []
    serverFromString(reactor, endpoint).listen(factory).addBoth(results.append)
    if isinstance(results[0], Failure):
        results[0].raiseException()
    return results[0]
