"""
Add the chat's state machines to a ``Peer``, and find them and the team's in it.

This module loads none of those machines, because a team's device may have no chat.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, get_args

from gossipchat.base.errors import RefusedError
from gossipchat.cluster.effects import LeaveRequest, Rename, Started
from gossipchat.cluster.member.peer import Part, Peer, without_wall_time
from gossipchat.cluster.membership.events import Member
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.wire import datagrams

if TYPE_CHECKING:
    from gossipchat.chat.files.machine import FileTransfers
    from gossipchat.chat.protocol.machine import Chat
    from gossipchat.chat.team.sync.machine import TeamMachine

CHAT = "chat"
FILES = "files"
TEAM = "team"


def chat_part(chat: Chat) -> Part:
    """Return the chat state machine with its routes."""
    return Part(
        name=CHAT,
        machine=chat,
        handle=chat.handle,
        receives=(
            *get_args(chat.EVENTS),
            datagrams.ReceiptDatagram,
            datagrams.ReceiptQueryDatagram,
            datagrams.TypingDatagram,
        ),
        observes=(Started, LeaveRequest, MembersChanged, Rename),
        memory_usage=chat.memory_usage,
    )


def files_part(files: FileTransfers) -> Part:
    """Return the state machine for file transfers with its routes."""
    return Part(
        name=FILES,
        machine=files,
        handle=without_wall_time(files.handle),
        receives=get_args(files.EVENTS),
        observes=(MembersChanged,),
    )


def chat_of(peer: Peer) -> Chat:
    """Return the chat state machine of a node that has chat."""
    chat: Chat = peer.machines[CHAT]
    return chat


def find_team(peer: Peer) -> TeamMachine | None:
    """Return the team state machine, or None outside a team."""
    return peer.machines.get(TEAM)


def team_of(peer: Peer) -> TeamMachine:
    """Return the team state machine. Outside a team, raise ``RefusedError``."""
    team = find_team(peer)
    if team is None:
        raise RefusedError("this node is not in a team")
    return team


def is_server(peer: Peer, member: Member) -> bool:
    """Return whether a member is one of the team's servers."""
    team = find_team(peer)
    return team is not None and member.key in team.roster.servers
