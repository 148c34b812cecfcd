"""
Give a running member a replicated log, for chat and for broadcasts.

Start reading at ``chat_storage``.
"""
