"""A Python client for a node's API, used by the command line, terminal UI and demo."""
