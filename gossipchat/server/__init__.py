"""
The node as a process of its own, and the servers through which clients reach it.

``daemon`` is the process, and ``config`` has its options. ``api`` carries out the
clients' requests, which arrive through one of the *frontends*: ``socket``, ``web`` or
``irc``. ``serf_rpc`` and ``metrics`` serve Serf's CLI and Prometheus. Start reading at
``daemon.service``.
"""
