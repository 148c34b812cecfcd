"""
Run the protocol state machines against real sockets, clocks and disks.

``runtime.member.RunningMember`` is a cluster member, whose ``Driver`` passes events to
the state machines and carries out their effects. ``chat_node.ChatNode`` holds a member
and adds chat. ``daemon`` has the Twisted services that run either of them as a process.
"""
