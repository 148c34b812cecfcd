"""
Durable broadcasts, which borrow the chat's replicated log and database.

This is the only part of the library that imports the chat. Start reading at ``log``.
"""
