"""
Reach members that cannot accept connections, such as those behind NAT.

Routing sits between the other state machines and the network. In a cluster whose
members can all reach each other, it passes their traffic through unchanged. Start
reading at ``machine``. The design is explained in docs/explanation/networks.md.
"""
