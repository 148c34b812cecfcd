"""
Record what happens in a simulation: traffic, status changes, deliveries and faults.

For example::

    trace = Trace(cluster)
    cluster.run(30)
    for step in trace.steps:
        print(step)

A trace only observes the cluster, so it does not change the outcome of a simulation.
"""

from collections.abc import Iterable
from typing import NamedTuple

from gossipchat.base.types import Address
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.protocol.core.events import Deliver
from gossipchat.cluster.effects import Notify
from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership.events import (
    MemberChanged,
    OpenStream,
    SendPacket,
    Status,
)
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.replication.events import SendFrames
from gossipchat.cluster.routing.events import SendIfRoom
from gossipchat.cluster.wire.memberlist import decode
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode

PACKET = "packet"
"""The kind of step in which a node sends a UDP packet."""

STREAM = "stream"
"""The kind of step in which a node opens a TCP stream."""

FRAME = "frame"
"""The kind of step in which a node sends frames over a link."""

MEMBER_STATUS = "status"
"""The kind of step in which a node updates its member list."""

DELIVERY = "delivery"
"""The kind of step in which a node delivers a message to its users."""

ACTION = "action"
"""The kind of step in which the scenario injects a fault or sends a message."""

MAX_STEPS = 200_000
"""Maximum number of steps that a trace stores."""


class Step(NamedTuple):
    """One recorded event."""

    at: float
    """The virtual time in seconds."""
    kind: str
    source: str
    """The name of the node, or "scenario" for an action."""
    target: str
    """The recipient, the member whose status changed, or the room of a message."""
    detail: str
    status: Status | None = None
    """The member's new status, for a ``MEMBER_STATUS`` step."""

    def __str__(self) -> str:
        arrow = "->" if self.kind in (PACKET, STREAM, FRAME) else "  "
        return (
            f"{self.at:9.3f}  {self.source:8} {self.kind:8} {arrow}"
            f" {self.target:6} {self.detail}"
        )


class Trace:
    """
    A recording of a cluster, which starts when the trace is created.

    Attributes:
        steps: The recorded steps in chronological order.
        dropped_steps: The number of steps that were discarded beyond ``MAX_STEPS``.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        self.steps: list[Step] = []
        self.dropped_steps = 0
        cluster.on_action = self._record_action
        cluster.on_effect = self._record_effect

    def _record_action(self, description: str) -> None:
        self._record(ACTION, "scenario", "", description)

    def _record_effect(self, node: SimulatedNode, effect: Effect) -> None:
        match effect:
            case SendPacket(to, parts):
                detail = _type_names(map(decode, parts))
                self._record(PACKET, node.name, self._name_at(to, node), detail)
            case OpenStream(to=to, message=message):
                detail = _type_names([message])
                self._record(STREAM, node.name, self._name_at(to, node), detail)
            case SendFrames(link, frames):
                target = self.cluster.links.remote_hostname(link)
                self._record(FRAME, node.name, target, _type_names(frames))
            case SendIfRoom(link, frame):
                target = self.cluster.links.remote_hostname(link)
                self._record(FRAME, node.name, target, _type_names([frame]))
            case Notify(MembersChanged(updates=updates)):
                for change in updates:
                    self._record_change(node, change)
            case Deliver(messages):
                for delivered in messages:
                    sender = chat_of(node.running_peer).people.get(delivered.sender)
                    detail = f"{sender.nick}: {delivered.text}"
                    self._record(DELIVERY, node.name, delivered.conversation.id, detail)

    def _name_at(self, address: Address, sender: SimulatedNode) -> str:
        node = self.cluster.node_at(address, sender.site)
        return str(address) if node is None else node.name

    def _record_change(self, node: SimulatedNode, change: MemberChanged) -> None:
        member = change.member
        detail = f"{member.status.value} ({change.reason})"
        if change.previous is not None:
            detail = f"{change.previous.status.value} -> {detail}"
        self._record(MEMBER_STATUS, node.name, member.name, detail, member.status)

    def _record(
        self,
        kind: str,
        source: str,
        target: str,
        detail: str,
        status: Status | None = None,
    ) -> None:
        if len(self.steps) >= MAX_STEPS:
            self.dropped_steps += 1
            return
        step = Step(
            at=self.cluster.scheduler.now,
            kind=kind,
            source=source,
            target=target,
            detail=detail,
            status=status,
        )
        self.steps.append(step)


def _type_names(values: Iterable[object]) -> str:
    return ", ".join(type(value).__name__ for value in values)
