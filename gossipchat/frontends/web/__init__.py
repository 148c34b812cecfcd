"""The web UI, which shows the chat and the live state of the cluster in a browser."""
