"""
Run the protocol state machines against real sockets, clocks and disks.

``service.NodeService`` is the Twisted service that twistd starts. It owns a
``chat_node.ChatNode``, which extends ``member.RunningMember`` with chat. A
``driver.Driver`` passes events to the state machines and carries out their effects.
Frontends use the node only through ``api``.
"""
