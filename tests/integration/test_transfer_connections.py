"""Test how transfer connections share the reactor, over real sockets."""

from gossipchat.cluster.member.net.links.transfers import TransferManager
from gossipchat.cluster.member.net.turns import MAX_BUSY_SECONDS
from gossipchat.cluster.transfers.events import TransferFramesReceived, TransferOpened
from gossipchat.cluster.wire.frames import NONCE_BYTES, TransferSegment
from tests.integration.harness import TransferClient, TransportTestCase

SEGMENT = TransferSegment(bytes(NONCE_BYTES), (b"request",))


class TransferConnectionTests(TransportTestCase):
    def connect(self, count: int) -> list[TransferClient]:
        self.server = self.start_transport()
        self.transfers = TransferManager(self.server, self.server.links)
        clients = []
        for number in range(1, count + 1):
            clients.append(TransferClient(self.server))
            self.server.wait_for(TransferOpened, number)
        return clients

    def test_exchange_needs_no_timer_and_no_wait_for_a_writable_socket(self) -> None:
        (client,) = self.connect(1)
        self.reactor.run_until(lambda: len(client.frames()) == 1)
        timers = {*self.server.timers}
        waits = []

        def reply(event: TransferFramesReceived) -> None:
            self.transfers.write(event.connection, SEGMENT)
            waits.append((self.reactor.getWriters(), {*self.server.timers} - timers))

        self.transfers.on_frames = reply
        client.send(SEGMENT)
        self.reactor.run_until(lambda: SEGMENT in client.frames())

        assert waits == [([], set())]

    def test_hundreds_of_busy_connections_starve_neither_each_other_nor_timers(
        self,
    ) -> None:
        clients = self.connect(200)
        served: list[tuple[int, int]] = []

        def work_hard(event: TransferFramesReceived) -> None:
            served.append((event.connection, self.reactor.turn))
            self.reactor.now += MAX_BUSY_SECONDS * 0.6
            if len(served) <= 2 * len(clients):
                numbered[event.connection].send(SEGMENT)

        numbered = dict(zip(self.transfers.open, clients, strict=True))
        self.transfers.on_frames = work_hard
        for client in clients:
            client.send(SEGMENT)
        self.reactor.run_until(lambda: len(served) == 3 * len(clients))

        assert {number for number, _ in served[: len(clients)]} == {*numbered}
        turns = [turn for _, turn in served]
        assert max(map(turns.count, turns)) <= 4
