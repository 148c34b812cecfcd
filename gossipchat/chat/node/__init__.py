"""
The services of chat and of teams.

Start reading at ``chat_node``, which adds the ``services`` to a ``RunningMember``.
"""
