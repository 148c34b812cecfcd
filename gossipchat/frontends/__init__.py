"""The servers for a node's clients."""
