"""
Manage the members and keys of private rooms.

Three modules decide who may read a room:

- ``gossipchat.chat.protocol.core.room_roster`` computes its members from signed
  statements.
- ``sender_keys`` encrypts new messages for exactly those members' devices.
- ``room_sharing`` sends earlier keys to the people who were invited with history.

``room_access`` reports the result to the rest of the node. For how rooms are loaded and
kept up to date, start reading at ``tracker``.
"""
