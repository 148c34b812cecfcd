"""
Track who is online, and what they are called.

Start reading at ``tracker``.
"""
