"""
Signed, append-only logs: entries, batches, feeds and order keys.

Start reading at ``feed``, and then at ``batch``.
"""
