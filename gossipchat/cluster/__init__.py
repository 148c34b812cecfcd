"""
The cluster's protocols, on which everything else is built.

- ``membership`` is SWIM. It detects failures and heals partitions.
- ``replication`` delivers every node's signed ``log`` to all the others, and takes
  another path when a peer fails.
- ``routing`` reaches members behind NAT through relays.
- ``kv`` keeps every member's copy of the key-value store the same.
- ``transfers`` opens paths to any member on demand, for requests and for files.
- ``requests`` runs a handler on another member, and reroutes around failures.

Each is a sans-I/O state machine, ``handle(event, now) -> effects``. They exchange the
messages in ``effects``, and ``wire`` encodes what they send. Start reading at the
docstring of ``membership``.
"""
