"""Scenarios with several nodes in one process, on real databases without sockets."""
