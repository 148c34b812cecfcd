"""
The chat's sans-I/O core, which turns logs into messages, rooms, presence and files.

Start reading at ``machine``. ``model`` has the plain values, ``delivery`` signs and
decodes messages, and ``private_rooms`` decides who gets the keys to read a private
room. ``files`` is a state machine of its own.
"""
