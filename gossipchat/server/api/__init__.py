"""
The node's side of the client API, whose requests ``gossipchat.api`` declares.

``handlers`` carries them out, and ``slash`` has the slash commands. Start reading at
``dispatch``. The protocol is documented in docs/reference/api.md.
"""
