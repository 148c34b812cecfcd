"""
What gossipchat adds to SWIM and Serf.

- **Failure detection.** ``verdicts`` introduces the three checks that declare a member
  dead. ``pause`` spares a paused process, and ``predecessor`` notices missing probes.
- **Dissemination.** ``flood`` sends claims over the links, and ``claims`` receives
  them. ``push_pull`` is memberlist's exchange of whole lists, with our digests.
- **Recovery.** ``heal`` and ``vouching`` bring members back after a partition, and
  ``resumption`` keeps a node that was paused from bringing back dead ones.
- **Identity.** ``names`` resolves name conflicts, and ``roster`` follows a team.
"""
