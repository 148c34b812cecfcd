"""
Wait, as a new server, for an admin's node to connect and add it to a team.

See ``gossipchat.chat.team.joining.join_messages`` for the protocol. The code exists
only in memory, so every start until the server has joined prints a new one.
"""

import os
from functools import partial

from twisted.logger import Logger

from gossipchat.base.errors import DecodeError, StorageError
from gossipchat.base.system.data_files import IDENTITY_FILE
from gossipchat.chat.data_files import TEAM_STATE_FILE
from gossipchat.chat.node.datadir.data_switch import commit_switch
from gossipchat.chat.node.datadir.team_files import encode_team
from gossipchat.chat.node.services.team.enrollment import Restart
from gossipchat.chat.node.services.team.join_relay import (
    MEMBER_RATE,
    STRANGER_RATE,
    RequestLimiter,
)
from gossipchat.chat.team.identity.handles import suggest_handle
from gossipchat.chat.team.joining.join_code import (
    SECRET_BYTES,
    JoinCode,
    fingerprint_of,
)
from gossipchat.chat.team.joining.join_messages import (
    DenialReason,
    EncryptedJoinRequest,
    JoinDenial,
    ServerApproval,
    ServerJoined,
    ServerResponse,
)
from gossipchat.chat.team.joining.joiner import apply_to_join, verify_approval
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.data_dir import Identity, read_encryption_key
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.wire.frames import (
    MAX_FIRST_FRAME_BYTES,
    MAX_FRAME_BYTES,
    InviteDelivery,
    InviteQuery,
    InviteReply,
)

log = Logger()

APPROVAL_TIMEOUT = 120.0
"""Seconds after its offer within which an admin's node is expected to approve."""

INSTRUCTIONS = (
    'This server is not in a team yet. As an admin, paste the code below into "Add a'
    ' server" in the web UI, or into `gossipchat server add`. It works once, until the'
    " server restarts. Keep it private: whoever uses it first gets this server."
)

PRIVATE_ADDRESS = (
    "The code points to the private address {address}, which works only on this"
    " network. If a public address is forwarded here, as on many cloud servers, restart"
    " with --advertise and that address or its domain."
)


class NewServer:
    """
    Answer join requests until an admin adds this server, and then restart it.

    Args:
        member: The open member, which is not in a team.
        restart: Restarts the node.

    Attributes:
        has_joined: Whether the code has been used.
    """

    def __init__(self, member: RunningMember, restart: Restart) -> None:
        self._member = member
        self._net = member.transport
        self._restart = restart
        self._secret = os.urandom(SECRET_BYTES)
        self._encryption_key = read_encryption_key(member.settings.data)
        self._limiter = RequestLimiter(STRANGER_RATE, MEMBER_RATE)
        self.has_joined = False
        self._net.on_invite_query = self._handle_query
        self._approvals_expected = 0

    def instructions(self) -> list[str]:
        """Return the lines to show to the user. The last one is the secret code."""
        address = self._member.address
        code = JoinCode(
            inviter=fingerprint_of(self._member.key),
            secret=self._secret,
            addresses=(address,),
            is_for_server=True,
        )
        if address.is_private:
            caveat = PRIVATE_ADDRESS.format(address=address)
            return [INSTRUCTIONS, caveat, code.format()]
        return [INSTRUCTIONS, code.format()]

    @deferred
    async def _handle_query(self, site: str, query: InviteQuery) -> InviteReply:
        if not self._limiter.allows(site, self._net.reactor.seconds()):
            self._net.counters["joins.rate_limited"] += 1
            return InviteReply(delivery=InviteDelivery.BUSY)
        if query.inviter != fingerprint_of(self._member.key):
            return InviteReply(delivery=InviteDelivery.UNKNOWN_INVITER)
        request = EncryptedJoinRequest.parse(query.payload)
        response = request.respond(await self._decide(request), self._net.identity)
        return InviteReply(delivery=InviteDelivery.DELIVERED, payload=response)

    async def _decide(self, request: EncryptedJoinRequest) -> ServerResponse:
        try:
            message = request.decrypt_as_server(self._secret, self._member.key)
        except DecodeError:
            return JoinDenial(reason=DenialReason.UNKNOWN)
        if self.has_joined:
            return JoinDenial(reason=DenialReason.USED)
        if message.offer.person is not None:
            return JoinDenial(reason=DenialReason.INVALID)
        if self._member.has_live_keys:
            return JoinDenial(reason=DenialReason.HAS_LIVE_KEYS)
        if isinstance(message, ServerApproval):
            return await self._join(message)
        self._expect_approval()
        return apply_to_join(
            message.offer,
            self._net.identity,
            self._encryption_key,
            suggest_handle(self._member.name),
            request.header,
            is_server=True,
        )

    def _expect_approval(self) -> None:
        """
        Accept large requests for a while, now that someone has shown the code.

        An old team's approval is far larger than what strangers may send. It comes on
        a new connection, which a proxy or a NAT may give another address.
        """
        self._approvals_expected += 1
        self._net.max_invite_query_bytes = MAX_FRAME_BYTES
        self._net.call_later(APPROVAL_TIMEOUT, self._stop_expecting_approval)

    def _stop_expecting_approval(self) -> None:
        self._approvals_expected -= 1
        if not self._approvals_expected:
            self._net.max_invite_query_bytes = MAX_FIRST_FRAME_BYTES

    async def _join(self, message: ServerApproval) -> ServerResponse:
        key = self._net.identity
        try:
            stored = await self._net.in_thread(
                verify_approval, message.offer, message.approval, key
            )
        except DecodeError:
            return JoinDenial(reason=DenialReason.INVALID)
        if self.has_joined:  # Another team was faster during the verification.
            return JoinDenial(reason=DenialReason.USED)
        # The server starts over with an empty database. It keeps its key, so it can
        # still sign the refusal of a code that is used again.
        contents = {
            IDENTITY_FILE: Identity.of(key, self._encryption_key),
            TEAM_STATE_FILE: encode_team(stored),
        }
        commit = partial(commit_switch, replaces_identity=True)
        self.has_joined = True  # No other team may start writing meanwhile.
        try:
            await self._member.files.run(commit, self._member.settings.data, contents)
        except StorageError as exc:
            self.has_joined = False
            log.error("cannot join the team: {error}", error=str(exc))
            return JoinDenial(reason=DenialReason.UNAVAILABLE)
        log.info("joined the team {name!r}; restarting", name=message.offer.team_name)
        self._restart(is_alone=False)
        return ServerJoined()
