"""
A broker's client for the ``loop`` workload, which talks as ``library_member`` does.

Usage: python -m bench.harness.broker_client redis|nats send|listen PORT
"""

import asyncio
import sys
from functools import partial
from typing import Any

from bench.harness.brokers import HOST, STREAM
from bench.harness.library_member import (
    END,
    PAYLOAD,
    Tally,
    report,
    run_tasks,
    run_threads,
    serve,
    time_calls,
)

MAX_MESSAGES_PER_READ = 1000

ACK_TIMEOUT = 60.0


def _send_to_redis(port: int) -> None:
    import redis

    # Its pool has a connection for each thread that is in a call.
    client = redis.Redis(HOST, port, protocol=2)
    send = partial(client.xadd, STREAM, {"payload": PAYLOAD})

    def send_batch(count: int) -> None:
        batch = client.pipeline(transaction=False)
        for _ in range(count):
            batch.xadd(STREAM, {"payload": PAYLOAD})
        batch.execute()

    def run_batches(count: int, seconds: float) -> list[float]:
        return time_calls(partial(send_batch, count), seconds)

    serve(
        {"senders": partial(run_threads, send), "batch": run_batches},
        send_end=partial(client.xadd, STREAM, {"payload": END}),
    )


def _listen_to_redis(port: int) -> None:
    import redis

    client = redis.Redis(HOST, port, protocol=2)
    tally = Tally()
    position = b"0"
    report("ready")
    while True:
        streams: Any = client.xread(
            {STREAM: position}, count=MAX_MESSAGES_PER_READ, block=1000
        )
        for _, entries in streams:
            for entry_id, fields in entries:
                tally.add(fields[b"payload"])
                position = entry_id


def _send_to_nats(port: int) -> None:
    import nats

    with asyncio.Runner() as runner:
        connection = runner.run(nats.connect(f"nats://{HOST}:{port}"))
        publish = partial(connection.jetstream(timeout=ACK_TIMEOUT).publish, STREAM)

        def run(count: int, seconds: float) -> list[float]:
            return runner.run(run_tasks(partial(publish, PAYLOAD), count, seconds))

        # The client is made for asyncio. Threads would each need an event loop, which
        # would slow it down, so its senders are tasks.
        serve(
            {"senders": run, "in-flight": run},
            send_end=lambda: runner.run(publish(END)),
        )


def _listen_to_nats(port: int) -> None:
    import nats

    tally = Tally()

    async def receive(message: Any) -> None:
        tally.add(message.data)

    async def listen() -> None:
        connection = await nats.connect(f"nats://{HOST}:{port}")
        # Like the other listeners, an ordered consumer acknowledges nothing.
        jetstream = connection.jetstream(timeout=ACK_TIMEOUT)
        await jetstream.subscribe(STREAM, cb=receive, ordered_consumer=True)
        report("ready")
        await asyncio.Event().wait()

    asyncio.run(listen())


_PROGRAMS = {
    ("redis", "send"): _send_to_redis,
    ("redis", "listen"): _listen_to_redis,
    ("nats", "send"): _send_to_nats,
    ("nats", "listen"): _listen_to_nats,
}

if __name__ == "__main__":
    _PROGRAMS[sys.argv[1], sys.argv[2]](int(sys.argv[3]))
