"""
Cluster membership: SWIM with Lifeguard on memberlist's wire format, plus Serf's layer.

``swim`` follows the paper (Das, Gupta and Motivala, DSN 2002):

    Section 3.1   Ping, ping-req and ack          swim.probe, swim.responses
    Section 4.1   Infection-style dissemination   swim.dissemination
    Section 4.2   Suspicion and its timeout       swim.suspicion
                  Incarnations and refutation     swim.refutation
                  Which message overrides which   swim.updates
    Section 4.3   Round-robin choice of targets   swim.probe

``serf`` adds Serf's intents, events and queries. ``extensions`` adds faster verdicts,
flooding and recovery from partitions. ``swim`` imports neither of them.

``machine`` dispatches each event to its handler, and runs the protocol period. The
handlers are plain functions that update the state in ``core`` and return effects.

The package uses a few terms of its own:

- A *claim* is an alive, suspect or dead message about one member.
- A member is *live* if it is either alive or suspect.
- A gossipchat node has an *identity*, an Ed25519 key. A Serf *agent* has none.
- A *link* is a TLS connection between two gossipchat nodes. The replication layer opens
  the links, and membership also sends a few frames over them.
- The *ring* is the list of alive members, ordered by the hashes of their names.
- A *helper* is a member that relays an indirect ping (SWIM's ping-req).

See docs/explanation/membership.md for the design.
"""
