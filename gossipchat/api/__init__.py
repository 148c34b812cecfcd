"""
The node's side of the client API, shared by the Unix socket and the web UI.

The protocol is documented in docs/reference/api.md.
"""
