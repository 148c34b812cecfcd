"""
The node's side of the client API, whose requests ``gossipchat.api`` declares.

``handlers`` carries them out, and ``slash`` interprets a typed line, which is a message
or a slash command. Start reading at ``dispatch``. The protocol is documented in
docs/reference/api.md.
"""
