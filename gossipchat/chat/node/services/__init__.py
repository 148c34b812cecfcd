"""
What a chat node does for its people, beyond running the state machines.

``gossipchat.chat.node.chat_node`` creates these services. Start reading at
``messaging``.
"""
