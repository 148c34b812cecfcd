"""
A way into the cluster and the chat: the node's side of the client API.

``requests`` declares the requests, ``handlers`` carries them out, and ``slash`` has the
slash commands. Start reading at ``dispatch``. The protocol is documented in
docs/reference/api.md.
"""
