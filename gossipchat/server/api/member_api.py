"""The client API of a node that runs with ``--no-chat``."""

from collections.abc import Callable
from typing import Any

from gossipchat.api.protocol import JsonObject
from gossipchat.api.requests import invites as invite_requests
from gossipchat.api.requests.base import Request
from gossipchat.base.errors import RefusedError
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.cluster.member.running import RunningMember
from gossipchat.server.api.cluster_caller import ClusterCaller, InviteServices
from gossipchat.server.api.connection import ApiConnection
from gossipchat.server.api.dispatch import Handlers, HasRights
from gossipchat.server.api.handlers import cluster, key_value, remote_calls
from gossipchat.server.api.turns import Pacer

NO_CHAT = (
    "chat is disabled because this node was started with --no-chat; use another node,"
    " or restart this one without that option"
)

HANDLERS = Handlers(cluster.HANDLERS, key_value.HANDLERS, remote_calls.HANDLERS)

INVITE_REQUESTS = frozenset(
    request.wire_name()
    for request in Request.subtypes()
    if request.__module__ == invite_requests.__name__
)
"""The requests of ``handlers.invites``, which is loaded only when one arrives."""


class MemberApi:
    """
    Creates the connections for the local socket of a node without chat.

    Args:
        member: The member that carries out the requests.
        invite_services: Returns the services for the requests about invites.
    """

    def __init__(
        self, member: RunningMember, invite_services: Callable[[], InviteServices]
    ) -> None:
        self.member = member
        self._invite_services = invite_services

    def connect(self, pacer: Pacer) -> ApiConnection:
        """Create the connection for a new client."""
        caller = ClusterCaller(self.member, wall_ms, self._invite_services)
        return ApiConnection(caller, self, pacer)

    def dispatch(self, caller: HasRights, name: str, fields: JsonObject) -> Any:
        """Carry out a request that does not need chat, and refuse any other."""
        if name in HANDLERS:
            return HANDLERS.dispatch(caller, name, fields)
        if name not in INVITE_REQUESTS:
            raise RefusedError(NO_CHAT)
        # A node that has nothing to do with a team never loads the code for one.
        from gossipchat.server.api.handlers import invites

        return invites.HANDLERS.dispatch(caller, name, fields)
