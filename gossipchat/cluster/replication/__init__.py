"""
The replication protocol, which delivers every author's log to every node.

A message gets around a failed peer in three ways: ``push`` repairs the broadcast tree,
``pull`` asks another neighbor, and ``overlay`` replaces the lost link. ``digests``
finds whatever is still missing, as after a partition.

Start with ``machine``. The design is explained in docs/explanation/replication.md.
"""
