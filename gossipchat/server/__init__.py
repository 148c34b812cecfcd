"""
Ways into the cluster and the chat: the servers through which clients reach a node.

``socket``, ``web`` and ``irc`` offer the same API (``gossipchat.api``). ``serf_rpc``
and ``metrics`` serve Serf's CLI and Prometheus. Start reading at ``socket``.
"""
