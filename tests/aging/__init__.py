"""
Let a team live through years of working days, in compressed time.

``team`` decides what happens each day, ``devices`` runs the nodes, and ``ledger``
records what everyone should be able to read.
"""
