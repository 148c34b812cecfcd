"""
Check, sign and persist outgoing messages, and decode incoming ones.

Start reading at ``outgoing`` and ``incoming``. Carrying messages between nodes is the
job of ``gossipchat.cluster.replication``.
"""
