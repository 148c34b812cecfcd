"""
Requests: run a handler on one member, return its reply, and reroute around failures.

Start reading at ``calling``, which decides where a request goes and when it may go
elsewhere, and then at ``serving``. Both send through a ``session``, on the paths of
``gossipchat.cluster.transfers``.
"""
