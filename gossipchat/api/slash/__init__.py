"""The slash commands of the terminal and the web UI, and the checks on typed text."""
