"""
The slash commands of the terminal and the web UI, and the checks on typed text.

Start reading at ``typed_input``, which looks a command up in ``table``.
"""
