"""
The chat's storage: one SQLite database, and attachments on disk.

The signed batches in ``log`` are the record, from which ``messages`` and
``private_rooms`` are derived. Start reading at ``storage``, which runs every write, and
at ``schema``, which defines the tables. See docs/explanation/storage.md.

This is not the cluster's key-value store, which is in ``gossipchat.cluster.kv``.
"""
