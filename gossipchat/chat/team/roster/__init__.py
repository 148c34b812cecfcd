"""
The roster: who belongs to a team, in which role, and with which devices.

``statements`` defines what is signed, ``evaluation`` computes the roster, and
``changes`` builds new statements. The rules are in docs/reference/roster-rules.md.
"""
