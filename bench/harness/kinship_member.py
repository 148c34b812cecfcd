"""
Run one member of a kinship cluster and report its view of the other members.

    python bench/harness/kinship_member.py SOCKET NAME HOST:PORT PRESET [SEED]

The member accepts one connection on the Unix socket, which becomes its standard input
and output. The output is one JSON object per line, with the fields ``name`` and
``status``. The current members are printed first, followed by every change. Each line
of the input is broadcast, and every member prints it with the field ``text``.
"""

import json
import os
import socket
import sys
import threading
from contextlib import suppress
from typing import Any

from kinship import Config, EventsLost, State, UserMessage
from kinship.blocking import Cluster

STATUS_NAMES = {
    State.ALIVE: "alive",
    State.SUSPECT: "suspect",
    State.DEAD: "dead",
    State.LEFT: "left",
}


def main() -> None:
    """Join the cluster and report status changes until the process is killed."""
    socket_path, name, address, preset, *seeds = sys.argv[1:]
    settings: dict[str, Any] = {
        "name": name,
        "bind": address,
        "seeds": seeds,
        "insecure_plaintext": True,
    }
    cluster = Cluster(getattr(Config, preset)(**settings)).start()

    events = cluster.events()
    _accept_as_standard_streams(socket_path)
    threading.Thread(target=_broadcast_input, args=(cluster,), daemon=True).start()
    for member in cluster.members():
        _print_status(member.name, member.state)
    for event in events:
        if isinstance(event, EventsLost):
            for member in cluster.members():
                _print_status(member.name, member.state)
        elif isinstance(event, UserMessage):
            _print(text=event.data.decode())
        elif event is not None:
            _print_status(event.member.name, event.member.state)


def _accept_as_standard_streams(path: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(path)  # A member that was killed has left its socket behind.
    with socket.create_server(path, family=socket.AF_UNIX) as server:
        connection, _ = server.accept()
    with connection:
        os.dup2(connection.fileno(), sys.stdin.fileno())
        os.dup2(connection.fileno(), sys.stdout.fileno())


def _broadcast_input(cluster: Cluster) -> None:
    for line in sys.stdin:
        text = line.rstrip("\n")
        cluster.broadcast(text.encode())
        # Unlike the other systems, kinship does not deliver a message to its sender.
        _print(text=text)


def _print_status(name: str, state: State) -> None:
    _print(name=name, status=STATUS_NAMES[state])


def _print(**fields: str) -> None:
    # A single write keeps the lines of the two threads apart.
    os.write(sys.stdout.fileno(), json.dumps(fields).encode() + b"\n")


if __name__ == "__main__":
    main()
