"""
The chat's sans-I/O state machine, which turns logs into messages, rooms and presence.

Start reading at ``machine``. ``delivery`` signs and decodes messages, and
``private_rooms`` decides who gets the keys to read a private room.
"""
