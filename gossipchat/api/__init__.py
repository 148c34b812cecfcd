"""
What clients and nodes share of the client API: its requests, results and framing.

``requests`` declares them by topic, and ``schema`` gathers their names. The node's side
is ``gossipchat.server.api``. The protocol is documented in docs/reference/api.md.
"""
