"""
Add a server to the team, as an admin.

This node opens every connection, so it can be behind NAT. See
``gossipchat.chat.team.joining.join_messages`` for the protocol.
"""

import os

from twisted.internet.task import deferLater

from gossipchat.base.errors import DecodeError, PeerError, RefusedError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.node.machines import find_team, team_of
from gossipchat.chat.team.joining.inviter import Inviter
from gossipchat.chat.team.joining.join_code import JoinCode, fingerprint_of
from gossipchat.chat.team.joining.join_messages import (
    DenialReason,
    JoinApplication,
    JoinApproval,
    JoinDenial,
    JoinExchange,
    JoinOffer,
    ServerApproval,
    ServerJoined,
    ServerOffer,
    ServerRequest,
    ServerResponse,
)
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.chat.team.sync.events import AddStatementsRequest
from gossipchat.cluster.member.net.joins import send_invite_query
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.wire.frames import InviteDelivery, InviteQuery

REQUEST_TIMEOUT = 8.0

RESTART_TIMEOUT = 30.0
"""Seconds to wait for the server to restart and come online as a member."""

RESTART_POLL_INTERVAL = 0.5

UNCONFIRMED = (
    "the server is on the team's roster, but has not confirmed it ({problem}); use the"
    " code again, or remove the server"
)

STALE_CODE = (
    "this server code is no longer valid, because it has been used or the server has"
    " restarted; paste the last code that `gossipchat server run` printed. If it prints"
    " none, the server is in another team"
)

_DENIALS = {
    DenialReason.INVALID: "the server rejected this team's roster",
    DenialReason.UNAVAILABLE: "the server cannot write to its disk",
    DenialReason.HAS_LIVE_KEYS: (
        "the server's key-value store has keys, and a team has no such store; delete"
        " them there with `gossipchat kv delete KEY`, and use the same code again"
    ),
}


async def add_server(member: RunningMember, text: str) -> PersonId:
    """
    Add the server that printed a code, wait until it is online, and return its ID.

    If this is interrupted, it can be repeated with the same code. The server may still
    be offline afterward, if it takes longer than ``RESTART_TIMEOUT`` to restart.

    Raises:
        RefusedError: The code is not valid, the server cannot be reached, or this
            device may not add a server.
    """
    code = JoinCode.parse_server_code(text)
    _require_admin(member)
    addition = _Addition(member, code)
    offer = JoinOffer(
        recovery_public_key=next(iter(team_of(member.peer).roster.team.root_keys)),
        team_name=team_of(member.peer).roster.name,
        person=None,
        inviter_handle="",
    )
    application = await addition.request_application(offer)
    server = await addition.admit(application)
    try:
        await addition.approve(offer, application)
    except PeerError as exc:
        # The server answers only once it has saved the team, which a slow disk delays.
        # Its code is used up by then, and it cannot contact us, so keep looking for it.
        if not await addition.connect(application.device):
            raise RefusedError(UNCONFIRMED.format(problem=exc)) from None
    else:
        await addition.connect(application.device)
    return server


class _Addition:
    """The steps of adding one server."""

    def __init__(self, member: RunningMember, code: JoinCode) -> None:
        self._member = member
        self._code = code
        self._address = code.addresses[0]

    async def request_application(self, offer: JoinOffer) -> JoinApplication:
        roster = team_of(self._member.peer).roster
        if any(self._is_server(key) for _, key in roster.former_devices):
            raise RefusedError(
                "this server has been removed from the team; to add it again, run"
                " `gossipchat team leave` on it, or delete its data directory if it"
                " never joined, and use the new code that it prints"
            )
        try:
            response = await self._request(ServerOffer(offer=offer))
        except PeerError as exc:
            raise RefusedError(
                f"cannot reach the server: {exc}. Check that `gossipchat server run` is"
                f" running, and that its firewall allows port {self._address.port}"
            ) from None
        if isinstance(response, JoinApplication) and self._is_server(response.device):
            return response
        if any(map(self._is_server, roster.servers)):
            raise RefusedError(
                "this code has already been used, and its server is in the team; if it"
                f" stays offline, run `gossipchat cluster join {self._address}`"
            )
        raise RefusedError(_explain(response))

    async def admit(self, application: JoinApplication) -> PersonId:
        member = self._member
        team = team_of(member.peer)
        if application.device not in team.roster.servers:
            inviter = Inviter(
                roster=team.roster, key=member.transport.identity, person=team.person
            )
            grant = await member.transport.in_thread(inviter.admit_server, application)
            await member.driver.request(
                AddStatementsRequest(request_id=object(), statements=(grant,))
            )
        if application.device not in team.roster.servers:
            raise RefusedError("this device has lost the right to add a server")
        return team.roster.servers[application.device]

    async def approve(self, offer: JoinOffer, application: JoinApplication) -> None:
        """Send the approval, and raise ``PeerError`` if the server does not respond."""
        statements = team_of(self._member.peer).evidence_for(application.device)
        approval = JoinApproval(statements=statements, handle="", addresses=())
        response = await self._request(ServerApproval(offer=offer, approval=approval))
        if not isinstance(response, ServerJoined):
            raise RefusedError(UNCONFIRMED.format(problem=_explain(response)))

    async def connect(self, key: AuthorKey) -> bool:
        """Try to reach the restarted server, and return whether it came online."""
        member = self._member
        deadline = member.reactor.seconds() + RESTART_TIMEOUT
        while key not in member.peer.membership.live_keys():
            if member.reactor.seconds() > deadline or member.is_leaving:
                return False
            await deferLater(member.reactor, RESTART_POLL_INTERVAL)
            await member.joining.seeds.join(self._address)
        return True

    async def _request(self, message: ServerRequest) -> ServerResponse:
        """Return the server's verified response, or raise ``PeerError``."""
        exchange = JoinExchange(self._code, os.urandom)
        query = InviteQuery(
            inviter=self._code.inviter, payload=exchange.encrypt(message)
        )
        reply = await send_invite_query(
            self._member.transport, self._address, query, REQUEST_TIMEOUT
        )
        if reply.delivery is InviteDelivery.BUSY:
            raise PeerError(f"{self._address} is getting too many requests")
        try:
            return exchange.decrypt_from_server(reply.payload)
        except DecodeError:
            raise PeerError(
                f"the node at {self._address} is not the one that printed this code"
            ) from None

    def _is_server(self, key: AuthorKey) -> bool:
        return fingerprint_of(key) == self._code.inviter


def _require_admin(member: RunningMember) -> None:
    if find_team(member.peer) is None:
        raise RefusedError(
            "this node is not in a team; create one (`gossipchat invite`), and then"
            " add the server"
        )
    person = team_of(member.peer).roster.people.get(team_of(member.peer).person)
    if person is None or person.role < TeamRank.ADMIN:
        raise RefusedError("only the team's owner and admins can add a server")
    if person.primary != member.key:
        raise RefusedError(
            "only your primary device can add a server; the list of people shows which"
            " one that is"
        )


def _explain(response: ServerResponse) -> str:
    if isinstance(response, JoinDenial):
        return _DENIALS.get(response.reason, STALE_CODE)
    return "the server sent an unexpected response"
