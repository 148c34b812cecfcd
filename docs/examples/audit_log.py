"""
An audit log of which every recorder keeps a complete copy, without a broker.

    python audit_log.py record DIRECTORY LISTEN [SEED...]
    python audit_log.py send DIRECTORY LISTEN SEED... < lines
"""

import logging
import sqlite3
import sys
from pathlib import Path

from gossipchat import Cluster, leave_on_sigterm


def send(cluster: Cluster) -> None:
    """Broadcast each line of standard input."""
    cluster.joined()
    for line in sys.stdin:
        # This returns once the line is on this member's disk.
        cluster.broadcast(line.rstrip("\n").encode(), topic="audit")
    cluster.flush()  # This raises unless another member has stored every line.


def record(cluster: Cluster, path: Path) -> None:
    """Store each line exactly once, even if it was sent during our downtime."""
    database = sqlite3.connect(path)
    database.execute("CREATE TABLE IF NOT EXISTS audit (position PRIMARY KEY, line)")
    (position,) = database.execute("SELECT max(position) FROM audit").fetchone()
    for message in cluster.broadcasts(since=position or 0):
        if message.topic == "audit":
            line = message.payload.decode()
            # One transaction holds both the result and the position to resume from.
            with database:
                database.execute(
                    "INSERT INTO audit VALUES (?, ?)", (message.position, line)
                )
            print(line, flush=True)


logging.basicConfig()
leave_on_sigterm()
command, directory, listen, *seeds = sys.argv[1:]
with Cluster(listen=listen, seeds=seeds, data=directory, broadcasts=True) as cluster:
    if command == "send":
        send(cluster)
    else:
        record(cluster, Path(directory, "audit.db"))
