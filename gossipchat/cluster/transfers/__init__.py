"""
Transfer connections: paths to any member that are opened on demand.

Requests and files both travel on them. Start reading at ``machine``, which finds the
paths. ``window`` keeps their traffic from delaying chat and failure detection.
"""
