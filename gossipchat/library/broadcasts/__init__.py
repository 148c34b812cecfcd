"""
Durable broadcasts, which borrow the chat's replicated log and database.

This is the only part of the library that imports the chat, so it also opens the
``team`` of a member that is in one. Start reading at ``log``.
"""
