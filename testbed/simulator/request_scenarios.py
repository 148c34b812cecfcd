"""
Random fault scenarios in which members keep sending requests, most from behind NAT.

These add requests, cut links and drains to the faults of ``nat_scenarios``::

    violations = RequestScenario(seed=17).run()
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping
from functools import partial
from random import Random
from typing import Any, NamedTuple

from gossipchat.base.errors import RefusedError, RemoteError
from gossipchat.cluster.requests.events import CallResult, Task
from gossipchat.cluster.requests.messages import RequestOutcome
from testbed.simulator.cluster import SimulatedNode
from testbed.simulator.invariants import Guarantee, Violation
from testbed.simulator.nat_scenarios import NAT_SCRIPT, NatScenario
from testbed.simulator.requests import Handler
from testbed.simulator.scenarios import Action, FaultScenario

CALL_INTERVAL = 0.05
"""Average seconds between calls in the whole cluster."""

MAX_TIMEOUT = 20.0

PAYLOAD_SIZES = (0, 0, 0, 0, 0, 0, 100, 100, 40_000, 150_000)

HANDLER_SECONDS = {"quick": 0.001, "slow": 1.5, "serial": 0.1, "picky": 0.01}


class _SentCall(NamedTuple):
    caller: SimulatedNode
    generation: int
    token: Hashable
    payload: bytes
    member: str | None
    retry: bool


class RequestScenario(NatScenario):
    """
    A ``NatScenario`` that checks the guarantees about requests.

    Without ``retry``, no handler runs twice. ``RefusedError`` means that no handler has
    run, other than to refuse. A reply answers its own request, and comes from the
    member that it names. Every call ends, and once all faults are repaired, every
    member can ask every other.

    Attributes:
        calls: The calls by number, which is also the start of their payloads.
        runs: For each number, the members whose handlers have run without refusing.
    """

    def __init__(
        self, seed: int, *, script: Mapping[Action, int] | None = None, **settings: Any
    ) -> None:
        super().__init__(seed, script=script or REQUEST_SCRIPT, **settings)
        self.calls: list[_SentCall] = []
        self.runs: defaultdict[int, list[str]] = defaultdict(list)
        self._call_rng = Random(f"requests {seed}")
        self._is_calling = True

    def start_nodes(self, size: int) -> None:
        """Start the nodes, and the steady calls between them."""
        super().start_nodes(size)
        for node in self.cluster.nodes.values():
            for name, seconds in HANDLER_SECONDS.items():
                concurrency = 1 if name == "serial" else 100
                respond = partial(self._respond, node)
                node.requests.handlers[name] = Handler(respond, seconds, concurrency)
        self._keep_calling()

    def run(self) -> list[Violation]:
        """Run the scenario, and return the violations that concern requests."""
        # A cut link excuses what the other checks would report.
        self.start_nodes(self._size)
        self._perform_actions()
        self._is_calling = False
        self._repair_everything()
        self.cluster.run(2 * MAX_TIMEOUT)
        problems = [*self._broken_rules(), *self._unreachable_pairs()]
        return [
            Violation(Guarantee.HONEST_STATUS, each, self._now) for each in problems
        ]

    def result_of(self, call: _SentCall) -> CallResult | None:
        """Return the result of a call, unless its caller has exited first."""
        return call.caller.requests.results.get(call.token)

    def _keep_calling(self) -> None:
        if not self._is_calling:
            return
        rng = self._call_rng
        targets: list[dict[str, Any]] = [
            {},
            {"key": rng.randbytes(4)},
            {"member": rng.choice(list(self.cluster.nodes))},
        ]
        self._call(
            rng.choice(self.cluster.running_nodes),
            rng.choice(list(HANDLER_SECONDS)),
            size=rng.choice(PAYLOAD_SIZES),
            timeout=rng.choice([0.5, 5.0, MAX_TIMEOUT]),
            retry=rng.random() < 0.3,
            **rng.choice(targets),
        )
        delay = rng.expovariate(1 / CALL_INTERVAL)
        self.cluster.scheduler.call_later(delay, self._keep_calling)

    def _call(
        self, caller: SimulatedNode, name: str, size: int = 0, **options: Any
    ) -> _SentCall:
        payload = len(self.calls).to_bytes(4) + self._call_rng.randbytes(size)
        call = _SentCall(
            caller=caller,
            generation=caller.host.generation,
            token=caller.requests.call(name, payload, **options),
            payload=payload,
            member=options.get("member"),
            retry=options.get("retry", False),
        )
        self.calls.append(call)
        return call

    def _respond(self, node: SimulatedNode, task: Task) -> tuple[RequestOutcome, bytes]:
        draw = self._call_rng.random() if task.name == "picky" else 1.0
        if draw < 0.4:
            return RequestOutcome.REFUSED, b"busy"
        self.runs[int.from_bytes(task.payload[:4])].append(node.name)
        if draw < 0.6:
            return RequestOutcome.FAILED, b"broken"
        return RequestOutcome.OK, task.payload + node.name.encode()

    def _broken_rules(self) -> Iterator[str]:
        for number, call in enumerate(self.calls):
            runs = self.runs[number]
            if len(runs) > 1 and (call.member is not None or not call.retry):
                yield f"call {number} ran more than once, on {runs}"
            if call.member is not None and set(runs) - {call.member}:
                yield f"call {number} to {call.member} ran on {runs}"
            result = self.result_of(call)
            if result is None:
                if call.caller.host.generation == call.generation:
                    yield f"call {number} has never ended"
            elif problem := _check_result(call, result, runs):
                yield f"call {number} {problem}"

    def _unreachable_pairs(self) -> Iterator[str]:
        nodes = self.cluster.running_nodes
        calls = [
            self._call(caller, "quick", member=target.name, timeout=MAX_TIMEOUT)
            for caller in nodes
            for target in nodes
        ]
        self.cluster.run_until(lambda: all(map(self.result_of, calls)), MAX_TIMEOUT + 1)
        for call in calls:
            result = self.result_of(call)
            if result is None or not isinstance(result.value, bytes):
                yield f"{call.caller.name} cannot ask {call.member}: {result}"


def _check_result(call: _SentCall, result: CallResult, runs: list[str]) -> str | None:
    value = result.value
    if isinstance(value, RefusedError) and runs:
        return f"was refused, but ran on {runs}"
    if isinstance(value, RemoteError) and value.member not in runs:
        return f"failed on {value.member}, but ran on {runs}"
    if isinstance(value, bytes) and value != call.payload + str(result.member).encode():
        return "got a reply that is not its own"
    return None


def cut_link(scenario: FaultScenario) -> None:
    """Cut the link between two nodes, until the next heal."""
    first, second = scenario.rng.sample(list(scenario.cluster.nodes), 2)
    scenario.cluster.partition([first], [second])


def limit_tcp(scenario: FaultScenario) -> None:
    """Drop all TCP or only large writes between two nodes, until the next heal."""
    first, second = scenario.rng.sample(list(scenario.cluster.nodes), 2)
    scenario.cluster.limit_tcp([first], [second], scenario.rng.choice([0, 1200]))


def drain_and_exit(scenario: FaultScenario) -> None:
    """Drain a node as on SIGTERM, and end its process a moment later."""
    if scenario.can_stop_a_node():
        node = scenario.random_node()
        node.requests.drain()
        scenario.cluster.run(scenario.rng.uniform(0.0, 2.0))
        scenario.kill(node)


REQUEST_SCRIPT: dict[Action, int] = {
    **NAT_SCRIPT,
    cut_link: 6,
    limit_tcp: 6,
    drain_and_exit: 4,
}
