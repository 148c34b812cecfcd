"""
Serf's layer on memberlist: intents, user events, queries and keys.

Start reading at ``serf``.
"""
