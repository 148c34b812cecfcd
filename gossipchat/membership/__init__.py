"""
Who is here: SWIM with Lifeguard, on memberlist's wire, and Serf's layer on top.

``machine`` says what follows from each event, ``state`` is all that a node keeps.

- How a member dies: it misses a ``probe`` and is suspected; unless it refutes that
  (``refutation``), ``death`` decides.
- How it comes back: ``reconnect`` finds the dead that live, ``heal`` lets all know.
- How news travels: ``updates`` applies claims to the list in ``members``, ``gossip``
  and ``push_pull`` spread them.

A *claim* is SWIM's alive, suspect or dead message. A member *with an identity* is a
node of gossipchat, not an agent of Serf. A *link* is a TLS connection between two such
nodes, of which replication keeps a few. A *cut* is a network partition.
"""
