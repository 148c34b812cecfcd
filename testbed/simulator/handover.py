"""The handover of a simulated node, and a program that follows keys with it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from random import Random
from typing import Any, Protocol

from gossipchat.cluster.handover import events
from gossipchat.cluster.handover.events import KeysMoved
from gossipchat.cluster.handover.machine import Handover
from gossipchat.cluster.member.peer import KV, REQUESTS, Event, Peer, handover_part

Callback = Callable[[KeysMoved, Callable[[], None]], None]
"""Gets an item, and a function to call when it has finished with it."""


class _Node(Protocol):
    def handle(self, event: Event) -> None: ...

    def call_later(self, delay: float, callback: Callable[[], object]) -> None: ...


class SimulatedKeys:
    """
    The counterpart of ``gossipchat.library.keys`` in the simulator, for one process.

    Attributes:
        machine: The state machine of the latest process.
        granted: The keys that the member holds and owns, for each subscription.
        current_until: The time of the latest ``ViewCurrent``.
        failures: The reason of each ``HandoverFailed``.
        handlers: The function that performs each of the handover's effects.
    """

    machine: Handover

    def __init__(self, node: _Node) -> None:
        self.granted: dict[int, frozenset[bytes]] = {}
        self.current_until = -inf
        self.failures: list[str] = []
        self.handlers: dict[type, Callable[[Any], None]] = {
            KeysMoved: self._call_back,
            events.KeysGranted: self._record_grants,
            events.ViewCurrent: self._record_view,
            events.HandoverFailed: lambda each: self.failures.append(each.reason),
        }
        self._node = node
        self._callbacks: list[Callback] = []
        self._item_counts: list[int] = []

    def start(self, peer: Peer, grace: float, rng: Random) -> None:
        """Give a new process its state machine."""
        self.granted = {}
        self._callbacks = []
        self._item_counts = []
        self.machine = Handover(
            peer.membership.view,
            peer.machines[REQUESTS],
            peer.machines.get(KV),
            grace,
            rng,
            has_program=True,
        )
        peer.add(handover_part(self.machine))

    def follow(
        self, callback: Callback, keys: tuple[bytes, ...], **options: Any
    ) -> int:
        """Subscribe with the options of ``Follow``, and return the number."""
        number = len(self._callbacks)
        self._callbacks.append(callback)
        self._item_counts.append(0)
        self.send(
            events.Follow(number, keys, **options), events.ItemsFinished(number, 0)
        )
        return number

    def send(self, *commands: events.Command) -> None:
        """Pass commands to the state machine."""
        self._node.handle(events.Commands(commands))

    def _call_back(self, item: KeysMoved) -> None:
        number = item.subscription
        self._item_counts[number] += 1
        finished = events.ItemsFinished(number, self._item_counts[number])
        # A real program's reply never overtakes the other effects of the same event.
        finish = partial(self._node.call_later, 0, partial(self.send, finished))
        self._callbacks[number](item, finish)

    def _record_grants(self, grants: events.KeysGranted) -> None:
        self.granted[grants.subscription] = grants.keys

    def _record_view(self, view: events.ViewCurrent) -> None:
        self.current_until = view.until
