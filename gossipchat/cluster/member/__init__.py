"""
Run the cluster's state machines against real sockets, clocks and disks.

``peer`` connects the state machines to each other, and ``driver`` carries out their
effects, on the sockets in ``net``. This package runs without any of chat's code. Start
reading at ``running``.
"""
