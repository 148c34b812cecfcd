"""
Who is here: SWIM with Lifeguard, on memberlist's wire, and Serf's layer on top.

``machine`` says what follows from each event, ``state`` is all that a node keeps.

- How a member dies: it misses a ``probe`` and is suspected; unless it refutes that
  (``refutation``), ``death`` decides.
- How it comes back: ``heal`` finds the dead that live, and lets all know.
- How news travels: ``updates`` applies claims to the list in ``members``, ``gossip``
  and ``push_pull`` spread them.

A *claim* is SWIM's alive, suspect or confirm message; as memberlist does, we call the
last one "dead". A *confirmation* is Lifeguard's: one more member suspects the same one.
A *proof* shows that a process has ended. A *helper* relays SWIM's ping-req.

A member *with an identity* is a gossipchat node; an *agent* is Serf's own. A *link* is
a TLS connection between two such nodes, of which replication keeps a few. A *cut* is a
network partition. The *ring* is the alive members in the order of their names' hashes.
A member *lives* while it is alive or suspected.
"""
