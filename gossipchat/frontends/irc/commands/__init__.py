"""
The handlers of IRC commands.

Each handler takes a ``Call``. Each module lists its handlers in a ``COMMANDS`` table,
and ``connection`` merges those tables.
"""
