"""Give each worker of a web server a data directory and a port of its own."""

from pathlib import Path
from typing import Any

from gossipchat import Cluster, GossipChatError


def start_in_free_slot(data: Path, host: str, ports: range, **options: Any) -> Cluster:
    """
    Start a member with broadcasts on the first free port, in that port's directory.

    A recycled worker thus takes over the directory of one that has ended. Allow twice
    as many ports as workers, because old and new workers overlap during a reload.
    """
    errors = []
    for port in ports:
        cluster = Cluster(
            listen=f"{host}:{port}", data=data / str(port), broadcasts=True, **options
        )
        try:
            return cluster.start()
        except GossipChatError as error:
            errors.append(error)
    raise ExceptionGroup("no slot is free", errors)
