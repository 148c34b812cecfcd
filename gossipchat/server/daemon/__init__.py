"""
Run a node as a process of its own, with or without chat.

Start reading at ``service``, to which ``chat_service`` adds chat.
"""
