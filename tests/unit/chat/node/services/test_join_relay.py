"""Tests for the join requests that a member or a new server does not answer."""

import os
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred, execute
from twisted.internet.task import Clock

from gossipchat.base.errors import DecodeError
from gossipchat.base.system.data_files import is_switch_pending
from gossipchat.base.types import Address
from gossipchat.chat.node.datadir.data_switch import STAGING_DIRECTORY
from gossipchat.chat.node.machines import TEAM
from gossipchat.chat.node.services.team.join_relay import (
    BURST_SECONDS,
    FORWARD_TIMEOUT,
    MEMBER_RATE,
    STRANGER_RATE,
    JoinRelay,
)
from gossipchat.chat.node.services.team.new_server import NewServer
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
from gossipchat.chat.team.roster.statements import public_key_of
from gossipchat.cluster.effects import InviteFrameReceived
from gossipchat.cluster.wire.frames import InviteDelivery, InviteQuery, InviteReply
from testbed.deferreds import result_of
from testbed.inline import inline_files
from testbed.team_builder import TeamBuilder
from tests.unit.chat.node.builders import logging_failures


class Relay:
    """Anna's relay, which has a link to Bert, but none to Cleo."""

    def __init__(self) -> None:
        self.team = TeamBuilder.of("anna", "bert", "cleo")
        self.bert = self.team.device("bert")
        self.clock = Clock()
        self.counters: Counter[str] = Counter()
        self.sent: list[Any] = []
        self.error: Exception | None = None
        self.team_machine = SimpleNamespace(roster=self.team.roster, is_removed=False)
        links = SimpleNamespace(send_if_room=lambda _, frame: self.sent.append(frame))
        member: Any = SimpleNamespace(
            key=self.team.device("anna"),
            peer=SimpleNamespace(
                routing=SimpleNamespace(link_to={self.bert: 1}.get),
                machines={TEAM: self.team_machine},
            ),
            transport=SimpleNamespace(
                reactor=self.clock,
                call_later=self.clock.callLater,
                counters=self.counters,
                links=links,
            ),
        )
        self.relay = JoinRelay(member, self._respond)

    def query_for(self, name: str) -> InviteQuery:
        return InviteQuery(inviter=fingerprint_of(self.team.device(name)), payload=b"")

    def delivery_of(self, query: InviteQuery) -> InviteDelivery:
        return result_of(self.relay.handle_query("site", query)).delivery

    async def _respond(self, payload: bytes) -> bytes:
        if self.error is not None:
            raise self.error
        return b"response"


def test_request_is_not_forwarded_to_a_stranger_or_twice_without_a_link() -> None:
    anna = Relay()
    for_stranger = InviteQuery(inviter=bytes(16), payload=b"")
    forwarded = replace(anna.query_for("cleo"), is_forwarded=True)

    assert anna.delivery_of(for_stranger) is InviteDelivery.UNKNOWN_INVITER
    assert anna.delivery_of(forwarded) is InviteDelivery.OFFLINE
    assert anna.sent == []


def test_removed_member_does_not_claim_that_the_inviter_is_offline() -> None:
    anna = Relay()
    anna.team_machine.is_removed = True

    assert anna.delivery_of(anna.query_for("cleo")) is InviteDelivery.UNKNOWN_INVITER


def test_reply_from_another_peer_or_after_the_timeout_is_ignored() -> None:
    anna = Relay()
    pending = anna.relay.handle_query("site", anna.query_for("bert"))
    reply = InviteReply(delivery=InviteDelivery.DELIVERED, ticket=anna.sent[0].ticket)

    anna.relay.handle_frame(InviteFrameReceived(anna.team.device("cleo"), reply))
    anna.clock.advance(FORWARD_TIMEOUT)
    anna.relay.handle_frame(InviteFrameReceived(anna.bert, reply))

    assert result_of(pending).delivery is InviteDelivery.OFFLINE


def test_requests_over_a_link_are_rate_limited() -> None:
    anna = Relay()
    burst = round(MEMBER_RATE * BURST_SECONDS)

    for _ in range(burst + 1):
        anna.relay.handle_frame(InviteFrameReceived(anna.bert, anna.query_for("anna")))

    assert len(anna.sent) == burst
    assert anna.counters["joins.rate_limited"] == 1


def test_failed_requests_are_counted_and_only_the_first_bug_is_logged() -> None:
    anna = Relay()
    query = anna.query_for("anna")

    with logging_failures(KeyError):
        anna.error = DecodeError("join request", 0, "a header")
        assert anna.delivery_of(query) is InviteDelivery.UNKNOWN_INVITER
        anna.error = KeyError("bug")
        for _ in range(2):
            assert anna.delivery_of(query) is InviteDelivery.OFFLINE

    assert anna.counters == {"joins.dropped": 1, "joins.failed": 2}


class Server:
    """A new server, and the requests with which a team adds it."""

    def __init__(self, data: Path) -> None:
        team = TeamBuilder()
        team.add_server("hub")
        self.offer = JoinOffer(
            recovery_public_key=public_key_of(team.recovery_key),
            team_name="Lab",
            person=None,
            inviter_handle="",
        )
        self.owner = team.person("anna")
        statements = tuple(each.encoded for each in team.statements)
        self.approval = self.approval_with(statements)
        self.restarts = 0
        clock = Clock()
        self.net = SimpleNamespace(
            identity=team.identities["hub"],
            reactor=clock,
            call_later=clock.callLater,
            counters=Counter(),
            in_thread=execute,
        )
        member: Any = SimpleNamespace(
            name="hub",
            key=team.device("hub"),
            address=Address("203.0.113.1", 7946),
            settings=SimpleNamespace(data=data),
            files=inline_files(data),
            transport=self.net,
            has_live_keys=False,
        )
        server = NewServer(member, self._restart)
        self.code = JoinCode.parse_server_code(server.instructions()[-1])

    def approval_with(self, statements: tuple[bytes, ...]) -> ServerApproval:
        approval = JoinApproval(statements=statements, handle="", addresses=())
        return ServerApproval(offer=self.offer, approval=approval)

    def send(
        self, message: ServerRequest, code: JoinCode | None = None
    ) -> Deferred[ServerResponse]:
        exchange = JoinExchange(code or self.code, os.urandom)
        query = InviteQuery(self.code.inviter, exchange.encrypt(message))
        reply: Deferred[InviteReply] = self.net.on_invite_query("site", query)
        return reply.addCallback(lambda it: exchange.decrypt_from_server(it.payload))

    def _restart(self, *, is_alone: bool) -> None:
        self.restarts += 1


@pytest.fixture
def server(tmp_path: Path) -> Server:
    return Server(tmp_path)


def test_server_joins_only_with_its_code_and_a_valid_approval_and_only_once(
    server: Server,
) -> None:
    offer = ServerOffer(offer=server.offer)
    as_device = ServerOffer(offer=replace(server.offer, person=server.owner))
    without_grant = server.approval_with(server.approval.approval.statements[:1])
    guessed = replace(server.code, secret=bytes(16))
    invalid = JoinDenial(reason=DenialReason.INVALID)

    unknown = result_of(server.send(server.approval, guessed))
    assert unknown == JoinDenial(reason=DenialReason.UNKNOWN)
    assert result_of(server.send(as_device)) == invalid
    assert result_of(server.send(without_grant)) == invalid
    assert isinstance(result_of(server.send(offer)), JoinApplication)
    assert server.restarts == 0

    assert result_of(server.send(server.approval)) == ServerJoined()
    assert result_of(server.send(offer)) == JoinDenial(reason=DenialReason.USED)
    assert server.restarts == 1


def test_approval_is_refused_if_another_is_verified_faster(server: Server) -> None:
    verified: Deferred[None] = Deferred()

    def verify_slowly(function: Callable[..., Any], *args: object) -> Deferred[Any]:
        server.net.in_thread = execute
        return verified.addCallback(lambda _: function(*args))

    server.net.in_thread = verify_slowly
    slower = server.send(server.approval)
    assert result_of(server.send(server.approval)) == ServerJoined()
    verified.callback(None)

    assert result_of(slower) == JoinDenial(reason=DenialReason.USED)


def test_code_stays_valid_if_the_server_cannot_save_the_team(
    server: Server, tmp_path: Path
) -> None:
    obstacle = tmp_path / STAGING_DIRECTORY
    obstacle.touch()

    response = result_of(server.send(server.approval))
    assert response == JoinDenial(reason=DenialReason.UNAVAILABLE)
    assert server.restarts == 0

    obstacle.unlink()
    assert result_of(server.send(server.approval)) == ServerJoined()
    assert is_switch_pending(tmp_path)


def test_server_rate_limits_requests_even_if_they_are_for_another_node(
    server: Server,
) -> None:
    query = InviteQuery(inviter=bytes(16), payload=b"")
    burst = round(STRANGER_RATE * BURST_SECONDS)

    replies = [server.net.on_invite_query("site", query) for _ in range(burst + 1)]

    deliveries = [result_of(reply).delivery for reply in replies]
    assert deliveries == [InviteDelivery.UNKNOWN_INVITER] * burst + [
        InviteDelivery.BUSY
    ]
