"""The messages that are derived from the logs. Start reading at ``pages``."""
