"""
The chat's people, and which of their devices may be in the cluster.

- ``identity``: people, their nicks and their keys, with or without a team.
- ``roster``: the signed statements that define a team, and the rules for them.
- ``sync``: the state machine that spreads those statements and the cluster key.
- ``admission``: the state machine that accepts links only from the roster's devices.
- ``joining``: invite codes, and the exchange that puts a new device on the roster.

All of it is sans-I/O. Start reading at ``roster.statements``.
"""
