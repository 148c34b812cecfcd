"""
The member list, queues, timeouts and rate limits that all of membership shares.

Start reading at ``state`` and ``members``.
"""
