"""Tests for the transport's part in a team: hello frames and untrusted links."""

from typing import Any

import pytest

from gossipchat.cluster.member.net.connections import STRANGER_READ_BYTES, team_key
from gossipchat.cluster.member.net.links.link import MAX_UNTRUSTED_BYTES
from gossipchat.cluster.member.net.links.transfers import READ_BYTES, TransferManager
from gossipchat.cluster.member.net.tls_screen import MAX_LINK_RECORDS
from gossipchat.cluster.replication.events import (
    FrameReceived,
    LinkEnded,
    LinkOpened,
    SeedNotReached,
    SeedReached,
)
from gossipchat.cluster.transfers.events import TransferOpened
from gossipchat.cluster.wire.frames import Batches, Close
from testbed.costly_tls import key_updates
from tests.integration.harness import (
    KEY,
    OTHER_KEY,
    LinkClient,
    RecordingTransport,
    TransferClient,
    TransportTestCase,
)

TEAM = b"a" * 32
OTHER_TEAM = b"b" * 32

LARGE_FRAME = Batches((bytes(MAX_UNTRUSTED_BYTES // 3),))


class KeyUpdatingClient(LinkClient):
    def getContext(self) -> Any:
        def keep_secret(connection: object, line: bytes) -> None:
            if line.startswith(b"CLIENT_TRAFFIC_SECRET_0"):
                self.secret = bytes.fromhex(line.split()[-1].decode())

        self.tls_context.set_keylog_callback(keep_secret)
        return self.tls_context

    def update_keys(self, times: int) -> None:
        """Send KeyUpdate records, which must directly follow the hello frame."""
        self.transport.transport.write(key_updates(self.secret, times, number=1))


class TeamLinkTests(TransportTestCase):
    def start_in(
        self, team: bytes | None, key: bytes = KEY, **settings: Any
    ) -> RecordingTransport:
        transport = self.start_transport(key, **settings)
        transport.team_id = team
        return transport

    def connect_client(self, server: RecordingTransport) -> tuple[LinkClient, int]:
        count = len(server.emitted(LinkOpened))
        client = LinkClient(server, cluster_key=team_key(TEAM, b"link"))
        return client, server.wait_for(LinkOpened, count + 1)[-1].link

    def test_seed_can_be_dialed_without_knowing_its_identity_or_its_cluster_key(
        self,
    ) -> None:
        anna = self.start_in(TEAM, KEY)
        bert = self.start_in(TEAM, OTHER_KEY)

        anna.links.dial_seed(bert.address)
        anna.links.dial_seed(anna.address)

        assert anna.wait_for(SeedReached)[0].opened.peer == bert.key
        assert anna.wait_for(SeedNotReached)[0].is_local

    def test_nodes_that_are_not_in_the_same_team_refuse_to_link_and_explain_why(
        self,
    ) -> None:
        for ours, theirs, explanation in [
            (TEAM, OTHER_TEAM, "belongs to a different team"),
            (TEAM, None, "is not in a team"),
            (None, TEAM, "ask for an invite"),
        ]:
            dialer = self.start_in(ours)
            listener = self.start_in(theirs)

            dialer.links.dial_seed(listener.address)

            assert explanation in dialer.wait_for(SeedNotReached)[0].reason
            assert not listener.has_emitted(LinkOpened)

    @pytest.mark.promise("strangers")
    def test_device_outside_the_team_receives_nothing_but_a_refusal(self) -> None:
        client = LinkClient(self.start_in(TEAM), cluster_key=KEY)

        self.reactor.run_until(client.frames)

        assert client.frames() == [Close(reason="team")]

    def test_peer_may_send_only_a_limited_number_of_bytes_until_it_is_admitted(
        self,
    ) -> None:
        server = self.start_in(TEAM)
        untrusted, untrusted_link = self.connect_client(server)
        trusted, trusted_link = self.connect_client(server)
        server.links.trust(trusted_link)

        for client in (untrusted, trusted):
            client.send(*[LARGE_FRAME] * 4)

        assert [end.link for end in server.wait_for(LinkEnded)] == [untrusted_link]
        self.reactor.run_until(
            lambda: (
                server.emitted(FrameReceived).count(
                    FrameReceived(trusted_link, LARGE_FRAME)
                )
                == 4
            )
        )

    @pytest.mark.promise("removal")
    def test_untrusted_links_share_the_quotas_for_unauthenticated_peers(self) -> None:
        server = self.start_in(
            TEAM, max_unauthenticated_links=2, max_stream_buffer_bytes=100_000
        )
        _, oldest = self.connect_client(server)
        self.connect_client(server)
        greedy, greedy_link = self.connect_client(server)

        greedy.send(LARGE_FRAME)

        ended = server.wait_for(LinkEnded, 2)
        assert [end.link for end in ended] == [oldest, greedy_link]

    @pytest.mark.promise("removal")
    def test_peer_may_send_many_frames_but_few_key_updates_until_it_is_admitted(
        self,
    ) -> None:
        server = self.start_in(TEAM)
        honest, _ = self.connect_client(server)
        removed = KeyUpdatingClient(server, cluster_key=team_key(TEAM, b"link"))
        removed_link = server.wait_for(LinkOpened, 2)[-1].link

        removed.update_keys(MAX_LINK_RECORDS)
        for _ in range(2 * MAX_LINK_RECORDS):
            honest.send(Batches((b"batch",)))

        server.wait_for_frames(2 * MAX_LINK_RECORDS)
        assert [end.link for end in server.wait_for(LinkEnded)] == [removed_link]

    @pytest.mark.promise("removal")
    def test_transfer_connection_gets_large_reads_only_once_it_is_trusted(self) -> None:
        server = self.start_in(TEAM)
        transfers = TransferManager(server, server.links)
        TransferClient(server, cluster_key=team_key(TEAM, b"link"))
        number = server.wait_for(TransferOpened)[0].connection
        tcp = transfers.open[number].tcp

        assert tcp.bufferSize == STRANGER_READ_BYTES
        transfers.trust(number)
        assert tcp.bufferSize == READ_BYTES
