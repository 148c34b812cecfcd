"""Serf's layer on memberlist: intents, user events, queries, keys and coordinates."""
