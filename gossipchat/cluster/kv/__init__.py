"""
The key-value store: a small map of current state, of which every member has a copy.

Start reading at ``rows``, which decides between two writes, and then at ``machine``.
The design is explained in docs/explanation/key-value-store.md.
"""
