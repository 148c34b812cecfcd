"""
The state, events and encodings that all parts of the chat state machine share.

Start reading at ``events`` and ``state``. ``room_roster`` computes the members of a
private room, and ``encryption`` has the ciphers for private messages.
"""
