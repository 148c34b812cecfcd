"""
Chat and cluster membership without a server.

The folders are layers: each may import what is below it, and nothing beside it
(docs/explanation/architecture.md; tests/architecture checks it).

Programs take ``Cluster`` from here (docs/reference/library.md). It is fetched when it is asked
for: the command ``gossipchat`` starts without Twisted, and imports nothing at all
before it can be interrupted without a traceback.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from gossipchat.cluster import BroadcastMessage as BroadcastMessage
    from gossipchat.cluster import Change as Change
    from gossipchat.cluster import ChangeKind as ChangeKind
    from gossipchat.cluster import Cluster as Cluster
    from gossipchat.cluster import ClusterService as ClusterService
    from gossipchat.cluster import IncomingQuery as IncomingQuery
    from gossipchat.cluster import Member as Member
    from gossipchat.cluster import NodeStatus as NodeStatus
    from gossipchat.cluster import Status as Status
    from gossipchat.cluster import UserEvent as UserEvent

__version__: str
"""Read from the file VERSION when it is asked for."""

FACE = (
    "IncomingQuery",
    "BroadcastMessage",
    "Change",
    "Cluster",
    "ClusterService",
    "Member",
    "ChangeKind",
    "NodeStatus",
    "Status",
    "UserEvent",
)
"""The library's face: names of ``gossipchat.cluster``."""


def __getattr__(name: str) -> object:
    if name == "__version__":
        from pathlib import Path

        return Path(__file__).with_name("VERSION").read_text(encoding="ascii").strip()
    if name in FACE:
        from importlib import import_module

        return getattr(import_module("gossipchat.cluster"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted([*globals(), "__version__", *FACE])
