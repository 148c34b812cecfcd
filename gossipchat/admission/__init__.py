"""Admit only a team's devices to links, and join a team without its cluster key."""
