"""Signed, append-only logs: entries, batches, feeds and the hybrid logical clock."""
