"""
The people who use a node: their presence, credentials and preferences.

Start reading at ``directory`` for presence, and at ``accounts`` for signing in.
"""
