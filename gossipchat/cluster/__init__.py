"""
The cluster: which members are alive, and how work and data get around the others.

- ``membership`` is SWIM, the failure detector. It also heals partitions.
- ``requests`` runs a handler on another member, and reroutes around failures.
- ``kv`` keeps every member's copy of the key-value store the same.
- ``replication`` delivers every node's signed log to all the others.
- ``routing`` reaches members behind NAT, and ``transfers`` connects to them on demand.

Each is a sans-I/O state machine, ``handle(event, now) -> effects``. They exchange the
messages in ``effects``, and ``wire`` and ``log`` have their formats. ``member`` runs
them on real sockets, clocks and disks.

The cluster imports only ``gossipchat.base``. It knows nothing about people, rooms, the
contents of a log, commands or servers. It has no consensus either: every member decides
by its own list, and both sides of a partition carry on. Programs use it through
``gossipchat.library``.

Read these first:

1. ``membership/swim/probe.py``: how a member notices that another has failed.
2. ``membership/extensions/death_check.py``: how that suspicion becomes a death.
3. ``requests/calling.py``: how work is rerouted around the failure.
4. ``member/peer.py``: how the state machines are connected.
5. ``member/running.py``: how a member opens, joins and leaves.
"""
