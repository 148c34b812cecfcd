"""
Let a team live through years of working days, in compressed time.

In ``testbed.aging``, ``team`` decides what happens each day, ``server`` adds a server
and phones, ``devices`` runs the nodes, and ``ledger`` records what everyone should be
able to read.
"""
