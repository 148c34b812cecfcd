"""
The node as a process of its own, and the *frontends* through which others reach it.

``daemon`` is the process, and ``config`` has its options. ``server.api`` carries out
the clients' requests, which arrive through ``socket``, ``web`` or ``irc``. ``serf_rpc``
and ``metrics`` serve Serf's CLI and Prometheus. Start reading at ``daemon.service``, or
for a request at ``server.api.dispatch``.
"""
