"""
The library API, which makes a Python program a member of a cluster.

``TwistedCluster`` runs a member on the program's own reactor. ``Cluster`` runs one on a
private thread, for synchronous and asyncio programs. ``base`` defines the operations of
both. Unless asked to, the library installs no signal handler and stops no loop. It
logs through ``twisted.logger``. See docs/reference/library.md.
"""

from gossipchat.cluster.broadcast_message import BroadcastMessage
from gossipchat.cluster.hashing import owner_of
from gossipchat.cluster.queries import IncomingQuery
from gossipchat.cluster.termination import leave_on_sigterm
from gossipchat.cluster.threaded_cluster import Cluster
from gossipchat.cluster.twisted_cluster import TwistedCluster
from gossipchat.membership.events import Member, Status
from gossipchat.node.runtime.changes import Change, ChangeKind, UserEvent
from gossipchat.status import NodeStatus

__all__ = [
    "BroadcastMessage",
    "Change",
    "ChangeKind",
    "Cluster",
    "IncomingQuery",
    "Member",
    "NodeStatus",
    "Status",
    "TwistedCluster",
    "UserEvent",
    "leave_on_sigterm",
    "owner_of",
]
