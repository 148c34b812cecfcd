"""Connections to SQLite, and what all queries share. Start at ``database``."""
