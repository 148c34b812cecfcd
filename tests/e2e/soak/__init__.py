"""
The soak test: a team of real nodes uses the whole product while faults are injected.

A run (``run``) drives the nodes (``team``) with simulated users (``users``), changes to
the team and its rooms (``administration``) and faults (``faults``). It records what it
did and saw in a file (``history``). The checker (``facts`` and ``rules``) reads nothing
but that file. ``python -m tests.e2e.soak --help`` explains how to run both.
"""
