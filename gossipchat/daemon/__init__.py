"""
Run a node as a process of its own.

Start reading at ``service``, to which ``chat_service`` adds chat.
"""
