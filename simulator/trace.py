"""
A run, written down: who sent what to whom, who believed what of whom, who showed what.

    trace = Trace(world)
    world.run(30)
    print("\\n".join(map(str, trace.steps)))

It looks over the shoulder of the world's network and nodes; what happens is the same
with and without it.
"""

from collections.abc import Callable
from typing import NamedTuple

from gossipchat.chat.events import Deliver
from gossipchat.effects import Notify
from gossipchat.membership.events import MemberChanged, OpenStream, SendPacket, Status
from gossipchat.peer import Effect
from gossipchat.replication.events import SendFrames
from gossipchat.types import Address
from gossipchat.wire.memberlist import decode
from simulator.cluster import SimulatedCluster, SimulatedNode

PACKET, STREAM, FRAME = "packet", "stream", "frame"
MEMBER_STATUS, DELIVERY, ACTION = "believes", "shows", "done"

ON_NODES = ("start", "crash", "lose_power", "leave", "pause", "resume", "say")
SCRIPTED = (*ON_NODES, "partition", "partition_one_way", "reject", "heal")
"""Methods of a world that scripts call."""

MAX_STEPS = 200_000
"""Steps that are kept; what comes later is only counted."""


class Step(NamedTuple):
    """One thing that came to pass."""

    at: float
    kind: str
    source: str
    target: str
    """To whom it was sent, or of whom it is believed."""
    detail: str
    status: Status | None = None

    def __str__(self) -> str:
        arrow = "->" if self.kind in (PACKET, STREAM, FRAME) else "  "
        return f"{self.at:9.3f}  {self.source:6} {self.kind:8} {arrow} {self.target:6} {self.detail}"


class Trace:
    """All steps of *world* from now on, at most ``MOST``."""

    def __init__(self, world: SimulatedCluster) -> None:
        self.cluster = world
        self.steps: list[Step] = []
        self.dropped_steps = 0
        for name in SCRIPTED:
            self._listen(name)
        world.on_effect = self._carried_out

    def _listen(self, name: str) -> None:
        """Note each call of a method of the script, before it is done."""
        method: Callable[..., object] = getattr(self.cluster, name)

        def noted(*things: object, **more: object) -> object:
            said = " ".join(_named(thing) for thing in things)
            self._note(ACTION, "script", "", f"{name} {said}".strip())
            return method(*things, **more)

        setattr(self.cluster, name, noted)

    def _carried_out(self, node: SimulatedNode, effect: Effect) -> None:
        match effect:
            case SendPacket(to, parts):
                what = ", ".join(type(decode(part)).__name__ for part in parts)
                self._note(PACKET, node.name, self._who(to), what)
            case OpenStream(to=to, message=message):
                self._note(STREAM, node.name, self._who(to), type(message).__name__)
            case SendFrames(link, frames):
                what = ", ".join(type(frame).__name__ for frame in frames)
                self._note(
                    FRAME, node.name, self.cluster.links.remote_hostname(link), what
                )
            case Notify(MemberChanged(member, was, why)):
                before = "" if was is None else f"{was.value} -> "
                what = f"{before}{member.status.value} ({why})"
                self._note(MEMBER_STATUS, node.name, member.name, what, member.status)
            case Deliver(lines):
                for line in lines:
                    if line.room is not None:
                        self._note(
                            DELIVERY, node.name, line.room, f"{line.nick}: {line.text}"
                        )

    def _who(self, address: Address) -> str:
        node = self.cluster.node_at(address)
        return node.name if node is not None else str(address)

    def _note(
        self, kind: str, by: str, of: str, what: str, status: Status | None = None
    ) -> None:
        if len(self.steps) < MAX_STEPS:
            step = Step(self.cluster.scheduler.now, kind, by, of, what, status)
            self.steps.append(step)
        else:
            self.dropped_steps += 1


def _named(thing: object) -> str:
    return "+".join(map(str, thing)) if isinstance(thing, list) else str(thing)
