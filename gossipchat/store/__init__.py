"""Persistent storage in SQLite. See docs/explanation/storage.md."""
