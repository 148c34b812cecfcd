"""Run a node as a process of its own."""
