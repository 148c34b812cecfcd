"""Test where requests go, and how they end, in simulated clusters."""

from collections.abc import Hashable
from contextlib import suppress
from typing import Any

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import (
    DecodeError,
    RefusedError,
    RemoteError,
    RequestLostError,
    WaitTimeoutError,
)
from gossipchat.base.memory import MIB
from gossipchat.cluster.requests.events import CancelCall
from gossipchat.cluster.requests.messages import (
    MAX_EAGER_BYTES,
    MAX_PAYLOAD_BYTES,
    Item,
    Proceed,
    RequestOutcome,
    decode_batch,
)
from gossipchat.cluster.requests.serving import MAX_LARGE_BYTES, MAX_REQUEST_BYTES
from gossipchat.cluster.transfers.events import SendTransferFrame, TrustTransfer
from gossipchat.cluster.transfers.machine import (
    GREETING,
    IDLE,
    IDLE_TIMEOUT,
    RELAY_WINDOW,
    Transfers,
)
from gossipchat.cluster.transfers.messages import PathReady, encode_message
from gossipchat.cluster.wire.frames import Frame, SegmentAck, TransferSegment
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.request_scenarios import RequestScenario
from testbed.simulator.requests import Handler
from testbed.simulator.teams import SimulatedTeam
from tests.simulation.builders import count_suspicions, seeds
from tests.simulation.cluster.request_fleet import WORKER, Fleet

pytestmark = pytest.mark.full


def refuse(_: object) -> tuple[RequestOutcome, bytes]:
    return RequestOutcome.REFUSED, b"busy"


def used_bytes(node: SimulatedNode, table: str) -> int:
    usages = node.running_peer.memory_usage()
    return next(usage.used for usage in usages if usage.name == table)


# --- Targets --------------------------------------------------------------------------


SIZES = [0, 32_000, 32_001, 65_536, 65_537, MAX_EAGER_BYTES + 1, MAX_PAYLOAD_BYTES]


def record_items(fleet: Fleet, greeting: bytes = GREETING) -> list[Item]:
    """Collect the items that fit in a segment, and replace the workers' greeting."""
    items: list[Item] = []

    def record(source: str, target: str, frame: Frame) -> Frame:
        if not isinstance(frame, TransferSegment):
            return frame
        for part in frame.parts:
            with suppress(DecodeError):
                items.extend(decode_batch(part).items)
        parts = [greeting if part == GREETING else part for part in frame.parts]
        return replace(frame, parts=tuple(parts))

    fleet.cluster.links.tamper = record
    return items


@pytest.mark.parametrize(
    ("size", "is_old", "waits"),
    [(MAX_EAGER_BYTES, False, 0), (MAX_EAGER_BYTES + 1, False, 1), (40_000, True, 1)],
)
def test_medium_request_does_not_wait_for_permission_unless_its_target_is_old(
    size: int, is_old: bool, waits: int
) -> None:
    fleet = Fleet(workers=1)
    old_greeting = encode_message(PathReady(carries_requests=True))
    items = record_items(fleet, old_greeting if is_old else GREETING)

    assert fleet.ask(bytes(size)) == bytes(size)
    assert [type(item) for item in items].count(Proceed) == waits


def test_acks_of_steady_requests_need_no_writes_of_their_own(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    writes: list[SendTransferFrame] = []
    handle = Transfers.handle

    def record(*args: Any) -> list[Any]:
        effects = handle(*args)
        writes.extend(each for each in effects if isinstance(each, SendTransferFrame))
        return effects

    monkeypatch.setattr(Transfers, "handle", record)
    fleet = Fleet(workers=1)
    fleet.ask()
    writes.clear()

    for _ in range(100):
        token = fleet.send(bytes(200))
        while token not in fleet.caller.requests.results:
            fleet.cluster.run(0.001)

    assert sum(isinstance(each.frame, SegmentAck) for each in writes) <= 4
    assert sum(each.ack is not None for each in writes) >= 10


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("is_local", [False, True])
def test_payload_and_reply_of_any_size_arrive_whole(size: int, is_local: bool) -> None:
    fleet = Fleet(workers=1)
    fleet.caller.requests.handlers["work"] = Handler()
    target = fleet.caller if is_local else fleet.workers[0]
    payload = (bytes(range(251)) * (size // 251 + 1))[:size]

    assert fleet.ask(payload, member=target.name) == payload
    assert [task.source for task in target.requests.started] == [fleet.caller.name]
    assert used_bytes(target, "request_queue") == 0


def test_key_goes_to_its_owner_and_other_requests_are_spread_over_the_tag() -> None:
    fleet = Fleet()
    results = fleet.caller.requests.results
    for number in range(20):
        token = fleet.send(key=bytes([number]))
        fleet.wait(token)
        assert results[token].member == fleet.ranking(bytes([number]))[0].name

    tokens = [fleet.send() for _ in range(30)]
    fleet.cluster.run(1)

    assert {results[token].member for token in tokens} == {"n1", "n2", "n3"}


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"member": "nobody"}, "there is no member named 'nobody'"),
        ({"member": "n0"}, "n0 refused it: it has no handler for 'work'"),
        ({"tags": (("role", "db"),)}, "no live member with the tags {'role': 'db'}"),
    ],
)
def test_request_without_a_target_is_refused_at_once(
    options: dict[str, Any], reason: str
) -> None:
    error = Fleet().ask(within=0.1, **options)

    assert isinstance(error, RefusedError) and reason in str(error)


def test_caller_that_is_cut_off_does_not_blame_only_its_last_target() -> None:
    fleet = Fleet()
    fleet.cluster.partition([fleet.caller.name], [each.name for each in fleet.workers])

    error = fleet.ask(key=b"k", retry=True, timeout=30)

    assert isinstance(error, RefusedError)
    assert str(error).endswith("has failed, and there is no other member to ask")


def test_refusal_moves_a_request_on_unless_it_has_a_key_and_no_retry() -> None:
    fleet = Fleet(handler=Handler(refuse))
    first, _, last = fleet.ranking(b"k")
    last.requests.handlers["work"] = Handler()

    error = fleet.ask(key=b"k")
    assert isinstance(error, RefusedError) and "busy" in str(error)
    assert fleet.runs() == [first.name]
    assert fleet.ask(key=b"k", retry=True) == b"x"
    assert all(fleet.ask() == b"x" for _ in range(10))


def test_handlers_failure_is_not_retried_and_names_its_member() -> None:
    fleet = Fleet(handler=Handler(lambda task: (RequestOutcome.FAILED, b"KeyError")))

    error = fleet.ask(retry=True)

    assert isinstance(error, RemoteError) and "KeyError" in str(error)
    assert fleet.runs() == [error.member]


def test_serf_agent_is_skipped_or_refused_with_the_reason() -> None:
    fleet = Fleet(workers=1)
    agent = fleet.cluster.add_node("agent", "agent")
    agent.is_serf_agent = True
    agent.tags = {**dict(WORKER), "gc": ""}
    fleet.cluster.start("agent", [fleet.caller.name])
    fleet.cluster.run(3)

    assert "agent is a Serf agent" in str(fleet.ask(member="agent", within=0.1))
    assert all(fleet.ask(within=0.1) == b"x" for _ in range(10))


def test_member_whose_greeting_lacks_requests_is_refused_with_the_reason() -> None:
    fleet = Fleet(workers=2)

    def greet_like_release_one(source: str, target: str, frame: Frame) -> Frame:
        if source == "n1" and isinstance(frame, TransferSegment):
            return TransferSegment(frame.token, (encode_message(PathReady()),))
        return frame

    fleet.cluster.links.tamper = greet_like_release_one

    assert "n1 runs gossipchat 1.0.0" in str(fleet.ask(member="n1", within=0.1))
    assert all(fleet.ask(within=0.1) == b"x" for _ in range(10))


# --- Failures -------------------------------------------------------------------------


@pytest.mark.promise("no-essential-node")
@pytest.mark.parametrize(
    ("fault", "limit"), [("crash", 0.5), ("pause", 3.5), ("lose_power", 3.5)]
)
@pytest.mark.parametrize("key", [None, b"k"])
def test_steady_requests_with_retry_survive_a_failed_worker(
    fault: str, limit: float, key: bytes | None
) -> None:
    fleet = Fleet(workers=5, handler=Handler(seconds=0.02))
    results = fleet.caller.requests.results
    sent: list[Hashable] = []
    for step in range(600):
        if step == 100:
            getattr(fleet.cluster, fault)(fleet.ranking(b"k")[0].name)
        sent.append(fleet.send(key=key, retry=True))
        fleet.cluster.run(0.01)
        due = sent[: max(0, len(sent) - round(limit * 100))]
        assert not due or due[-1] in results

    assert {result.value for result in results.values()} == {b"x"}


@pytest.mark.parametrize("fault", ["crash", "lose_power"])
def test_target_that_fails_during_its_handler_loses_the_request(fault: str) -> None:
    fleet = Fleet(handler=Handler(seconds=60))
    owner = fleet.ranking(b"k")[0]
    token = fleet.send(key=b"k", timeout=100)
    fleet.cluster.run(1)

    getattr(fleet.cluster, fault)(owner.name)

    error = fleet.wait(token, within=0.1 if fault == "crash" else 6)
    assert isinstance(error, RequestLostError) and error.member == owner.name
    assert fleet.runs() == [owner.name]


@pytest.mark.parametrize("fault", ["crash", "lose_power", "drain"])
def test_unwritten_request_follows_a_failure_to_the_next_owner(fault: str) -> None:
    fleet = Fleet()
    first, second, _ = fleet.ranking(b"k")
    if fault == "drain":
        first.requests.drain()
    else:
        getattr(fleet.cluster, fault)(first.name)

    assert fleet.ask(key=b"k") == b"x"
    assert fleet.runs() == [second.name]


def test_paused_owner_keeps_a_request_without_retry() -> None:
    fleet = Fleet()
    owner = fleet.ranking(b"k")[0]
    fleet.ask(key=b"k")
    fleet.cluster.pause(owner.name)
    token = fleet.send(key=b"k")
    fleet.cluster.run(6)

    fleet.cluster.resume(owner.name)

    assert fleet.wait(token) == b"x"
    assert fleet.runs() == [owner.name] * 2


def test_refusal_after_an_attempt_that_may_have_begun_is_a_lost_request() -> None:
    fleet = Fleet(handler=Handler(refuse))
    owner = fleet.ranking(b"k")[0]
    owner.requests.handlers["work"] = Handler(seconds=60)
    token = fleet.send(key=b"k", retry=True)
    fleet.cluster.run(1)

    fleet.cluster.crash(owner.name)

    error = fleet.wait(token, within=1)
    assert isinstance(error, RequestLostError) and error.member == owner.name


def test_draining_member_finishes_its_running_request_and_refuses_the_queue() -> None:
    fleet = Fleet(handler=Handler(seconds=1, concurrency=1))
    first, second, _ = fleet.ranking(b"k")
    tokens = [fleet.send(key=b"k") for _ in range(3)]
    fleet.cluster.run(0.5)

    first.requests.drain()

    assert [fleet.wait(token) for token in tokens] == [b"x"] * 3
    assert sorted(fleet.runs()) == sorted([first.name, second.name, second.name])


@pytest.mark.promise("removal")
def test_removed_device_can_no_longer_run_a_handler() -> None:
    team = SimulatedTeam(SimulatedCluster(seed=1))
    team.start_all(3)
    assert team.cluster.run_until(team.has_converged, timeout=10)
    owner, _, removed = team.cluster.running_nodes
    owner.requests.handlers["work"] = Handler()
    removed.requests.call("work", b"before", member=owner.name)
    team.cluster.run(1)

    team.cluster.partition_one_way(owner.name, removed.name)
    team.remove(removed.name)
    assert team.cluster.run_until(
        lambda: removed.key not in owner.team.roster.devices, 1
    )
    removed.requests.call("work", b"after", member=owner.name)
    team.cluster.run(1)
    team.cluster.heal()
    team.cluster.run(15)

    assert [task.payload for task in owner.requests.started] == [b"before"]


# --- Time -----------------------------------------------------------------------------


def test_expired_and_canceled_requests_are_never_started() -> None:
    fleet = Fleet(workers=1, handler=Handler(seconds=2, concurrency=1))
    running = fleet.send(b"running")
    expired = fleet.send(b"expired", timeout=1)
    canceled = fleet.send(b"canceled")
    fleet.cluster.run(0.5)
    fleet.caller.requests.submit(CancelCall(canceled))

    assert isinstance(fleet.wait(expired, within=0.52), WaitTimeoutError)
    assert fleet.ask(b"fresh") == b"fresh"
    assert fleet.wait(running) == b"running"
    started = fleet.workers[0].requests.started
    assert [task.payload for task in started] == [b"running", b"fresh"]


def test_request_that_crosses_the_closing_of_an_idle_connection_is_sent_again() -> None:
    """A member at its limit of connections can close an idle one at any time."""
    fleet = Fleet(workers=1)
    effects: list[object] = []
    fleet.cluster.on_effect = lambda node, effect: (
        effects.append(effect) if node.name == "n1" else None
    )
    fleet.ask(member="n1")
    fleet.cluster.run(0.5)
    (number,) = [each.connection for each in effects if isinstance(each, TrustTransfer)]

    fleet.cluster.links.close(number, IDLE)

    assert fleet.ask(member="n1") == b"x"
    assert len(fleet.runs()) == 2


def test_request_is_not_lost_on_a_connection_that_a_router_has_forgotten() -> None:
    fleet = behind_nat(Handler())
    for caller in (fleet.caller, fleet.cluster.nodes["n0"]):
        fleet.caller = caller
        fleet.ask(member="worker")
        fleet.cluster.forget_mappings(fleet.cluster.sites["worker"])
        fleet.cluster.run(IDLE_TIMEOUT / 3)

        assert fleet.ask(member="worker", timeout=30) == b"x"


def behind_nat(handler: Handler) -> Fleet:
    """Return a fleet whose caller and only worker can meet only at a relay."""
    fleet = Fleet(workers=0)
    cluster = fleet.cluster
    for name in ("caller", "worker"):
        cluster.start(name, ["n0"], site=cluster.add_site(name))
    fleet.caller = cluster.nodes["caller"]
    fleet.workers = [cluster.nodes["worker"]]
    fleet.workers[0].requests.handlers["work"] = handler
    cluster.run(20)
    return fleet


def test_long_handler_keeps_its_path_through_a_relay_without_chat() -> None:
    fleet = behind_nat(Handler(seconds=3 * IDLE_TIMEOUT))

    assert fleet.ask(member="worker", timeout=100, within=100) == b"x"


# --- Memory ---------------------------------------------------------------------------


@pytest.mark.parametrize("size", [MAX_EAGER_BYTES, MAX_PAYLOAD_BYTES])
def test_flood_of_large_requests_waits_at_the_caller(size: int) -> None:
    fleet = Fleet(
        workers=1, handler=Handler(lambda task: (RequestOutcome.OK, b""), 0.5, 100)
    )
    payload = bytes(size)
    tokens = [fleet.send(payload, timeout=100) for _ in range(80 * MIB // size)]
    peak = 0
    while len(fleet.caller.requests.results) < len(tokens):
        fleet.cluster.run(0.05)
        peak = max(peak, used_bytes(fleet.workers[0], "request_queue"))

    assert {fleet.wait(token) for token in tokens} == {b""}
    assert len(fleet.runs()) == len(tokens)
    assert MAX_LARGE_BYTES / 2 < peak <= MAX_LARGE_BYTES
    assert count_suspicions(fleet.cluster) == 0


def test_full_queue_refuses_small_requests_and_spares_other_handlers() -> None:
    fleet = Fleet(workers=1, handler=Handler(seconds=100, concurrency=1))
    worker = fleet.workers[0]
    worker.requests.handlers["other"] = Handler()
    tokens = [fleet.send(bytes(32_000)) for _ in range(1600)]

    assert "is full" in str(fleet.wait(tokens[-1], within=5))
    assert used_bytes(worker, "request_queue") <= MAX_REQUEST_BYTES + 1024
    assert fleet.wait(fleet.caller.requests.call("other", b"y", tags=WORKER)) == b"y"


@pytest.mark.soak
def test_large_replies_to_many_callers_do_not_overflow_the_queues() -> None:
    cluster = SimulatedCluster(seed=0)
    cluster.start_converged(140, with_chat=False)
    worker, *callers = cluster.running_nodes
    worker.requests.handlers["work"] = Handler(
        lambda task: (RequestOutcome.OK, bytes(200_000)), seconds=1
    )
    sent = [(each, each.requests.call("work", member="n0")) for each in callers]

    assert cluster.run_until(lambda: all(each.requests.results for each, _ in sent), 10)

    replies = {each.requests.results[token].value for each, token in sent}
    assert replies == {bytes(200_000)}


def test_relay_queues_little_for_a_slow_receiver() -> None:
    fleet = behind_nat(Handler(lambda task: (RequestOutcome.OK, b"")))
    fleet.cluster.links.bandwidth_limits["worker"] = 2 * MIB
    tokens = [fleet.send(bytes(3 * MIB), member="worker") for _ in range(4)]
    peak = 0
    while len(fleet.caller.requests.results) < len(tokens):
        fleet.cluster.run(0.05)
        peak = max(peak, used_bytes(fleet.cluster.nodes["n0"], "transfer_queues"))

    assert {fleet.wait(token) for token in tokens} == {b""}
    assert 0 < peak < 2 * RELAY_WINDOW


# --- Random faults --------------------------------------------------------------------


@pytest.mark.promise("no-essential-node")
@seeds(40)
def test_requests_keep_their_guarantees_under_random_faults(seed: int) -> None:
    scenario = RequestScenario(seed)

    assert scenario.run() == []
    results = [
        result for call in scenario.calls if (result := scenario.result_of(call))
    ]
    assert {bytes, RefusedError, RemoteError} <= {type(each.value) for each in results}
