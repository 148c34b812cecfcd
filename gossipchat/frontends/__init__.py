"""The servers for a node's clients. They access the node only through ``node.api``."""
