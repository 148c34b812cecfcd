"""
Run a member in a child process, for ``process=True``.

The child has its own GIL, so the member answers its pings whatever the program does.

In the program, ``child_member`` implements ``MemberAccess``. It passes calls through
``link``, where ``large_calls`` take turns, and keeps copies for the reads that never
wait (``child_lifecycle``, ``child_store``). In the child, ``server`` makes the calls on
a ``LocalMember``, ``offers`` hands requests to the program, and ``reports`` keeps the
copies current. ``messages`` and ``sockets`` are shared.
"""
