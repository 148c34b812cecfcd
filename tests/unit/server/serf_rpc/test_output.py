"""Tests of the output queue, with a client that does not read."""

from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from gossipchat.server.api.turns import Pacer
from gossipchat.server.serf_rpc.output import MAX_QUEUED_RECORD_BYTES, RpcOutput


def stalled_output() -> tuple[RpcOutput, StringTransport]:
    transport = StringTransport()
    output = RpcOutput(transport, Pacer(Clock(), timer=lambda: 0.0))
    output.pauseProducing()
    return output, transport


def test_rpc_stream_records_are_queued_until_a_long_response_is_written() -> None:
    output, transport = stalled_output()
    written = output.respond([b"first ", b"second "])
    output.send_record(b"record")
    assert not written.called

    output.resumeProducing()

    assert written.called
    assert transport.value() == b"first second record"


def test_rpc_stream_records_are_dropped_while_the_clients_queue_is_full() -> None:
    output, transport = stalled_output()
    for _ in range(MAX_QUEUED_RECORD_BYTES // 1024 + 100):
        output.send_record(bytes(1024))

    output.resumeProducing()
    output.send_record(b"later")

    assert transport.value() == bytes(MAX_QUEUED_RECORD_BYTES) + b"later"


def test_closing_the_rpc_output_queue_unblocks_a_waiting_request_without_writing() -> (
    None
):
    output, transport = stalled_output()
    written = output.respond([b"response"])

    output.stopProducing()

    assert written.called
    assert transport.value() == b""
