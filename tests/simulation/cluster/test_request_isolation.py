"""Test that no caller, call or broken path holds up the other requests."""

import pytest

from gossipchat.base.errors import RefusedError, WaitTimeoutError
from gossipchat.cluster.membership.events import (
    QueryReceived,
    QueryRequest,
    TagsRequest,
)
from gossipchat.cluster.requests.events import CancelCall, Task
from gossipchat.cluster.requests.messages import MAX_PAYLOAD_BYTES, RequestOutcome
from gossipchat.cluster.requests.serving import STUCK_AFTER
from gossipchat.cluster.transfers.blocked import MAX_HELPERS
from gossipchat.cluster.transfers.events import DialTransfer
from gossipchat.cluster.transfers.machine import Transfers
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.requests import Handler
from testbed.simulator.teams import SimulatedTeam
from tests.simulation.cluster.request_fleet import WORKER, Fleet

pytestmark = pytest.mark.full

LARGE = bytes(20_000)


def reply_with_size(task: Task) -> tuple[RequestOutcome, bytes]:
    return RequestOutcome.OK, bytes(int(task.payload.strip(b"\0") or 0))


def paths_of(node: SimulatedNode) -> Transfers:
    paths: Transfers = node.running_peer.machines["transfers"]
    return paths


def uses_relay(source: SimulatedNode, target: SimulatedNode) -> bool:
    path = paths_of(source).path_to(target.key)
    assert path is not None
    return path.relay is not None


# --- Callers --------------------------------------------------------------------------


@pytest.mark.parametrize("fault", ["slow", "frozen"])
@pytest.mark.parametrize("direction", ["replies", "requests"])
def test_large_transfers_of_one_caller_do_not_hold_up_another(
    fault: str, direction: str
) -> None:
    fleet = Fleet(workers=2, handler=Handler(reply_with_size, concurrency=4))
    worker, hog = fleet.workers
    is_upload = direction == "requests"
    payload = bytes(MAX_PAYLOAD_BYTES) if is_upload else b"%d" % MAX_PAYLOAD_BYTES
    fleet.cluster.links.bandwidth_limits[hog.name] = 500_000
    for _ in range(20):
        hog.requests.call("work", payload, timeout=200, member=worker.name)
    fleet.cluster.run(1)
    if fault == "frozen":
        fleet.cluster.pause(hog.name)

    assert fleet.ask(b"1", within=0.1, member=worker.name) == b"\0"
    assert isinstance(fleet.ask(payload, within=1, member=worker.name), bytes)


def test_caller_that_fills_a_queue_neither_locks_out_nor_precedes_another() -> None:
    fleet = Fleet(workers=2, handler=Handler(seconds=1, concurrency=1))
    worker, hog = fleet.workers
    for _ in range(1600):
        hog.requests.call("work", bytes(32_000), timeout=100, member=worker.name)
    assert fleet.cluster.run_until(
        lambda: any(
            "full" in str(each.value) for each in hog.requests.results.values()
        ),
        timeout=10,
    )

    assert fleet.ask(bytes(32_000), within=3.1, member=worker.name) == bytes(32_000)


@pytest.mark.parametrize("workers", [3, 20])
def test_request_goes_to_a_member_that_is_not_busy_with_this_caller(
    workers: int,
) -> None:
    fleet = Fleet(workers)
    fleet.workers[0].requests.handlers["work"] = Handler(seconds=100, concurrency=1)
    fleet.send(member="n1", timeout=5)

    assert all(fleet.ask(within=0.1) == b"x" for _ in range(100))
    fleet.cluster.run(5)  # The handler outlives the call.
    assert all(fleet.ask(within=0.1) == b"x" for _ in range(100))


# --- Stuck handlers -------------------------------------------------------------------


@pytest.mark.parametrize("ending", ["timeout", "cancel", "crash"])
def test_stuck_handler_refuses_requests_until_a_run_ends(ending: str) -> None:
    fleet = Fleet(workers=2, handler=Handler(seconds=30, concurrency=2))
    worker, other = fleet.workers
    serving = worker.requests.machine.serving
    timeout = 1 if ending == "timeout" else 100
    tokens = [other.requests.call("work", b"", timeout, member="n1") for _ in range(2)]
    fleet.cluster.run(1)
    worker.requests.handlers["work"] = Handler(concurrency=2)
    if ending == "crash":
        fleet.cluster.crash(other.name)
    for token in tokens * (ending == "cancel"):
        other.requests.submit(CancelCall(token))
    fleet.cluster.run(STUCK_AFTER - 1)
    assert not serving.stuck_handlers()

    for within in (1.5, 0.05):  # The first request has been waiting in the queue.
        error = fleet.ask(member="n1", within=within)
        assert isinstance(error, RefusedError) and "is stuck" in str(error)
    assert serving.stuck_handlers() == ["work"]

    fleet.cluster.run(20)
    assert fleet.ask(member="n1") == b"x"
    assert not serving.stuck_handlers()


def test_handler_is_not_stuck_while_one_of_its_callers_waits() -> None:
    fleet = Fleet(workers=1, handler=Handler(seconds=30, concurrency=2))
    fleet.send(timeout=1)
    fleet.send(timeout=100)
    fleet.cluster.run(2 * STUCK_AFTER)

    assert fleet.ask(timeout=100, within=100) == b"x"


# --- Stalls ---------------------------------------------------------------------------


def paused_worker() -> Fleet:
    fleet = Fleet(workers=1)
    fleet.ask(b"first")
    fleet.cluster.pause("n1")
    return fleet


def test_request_that_expires_during_a_stall_is_not_started() -> None:
    fleet = paused_worker()
    token = fleet.send(timeout=1)
    fleet.cluster.run(0.5)
    fleet.cluster.pause(fleet.caller.name)  # It cannot cancel the request.
    fleet.cluster.run(2)

    fleet.cluster.resume("n1")
    fleet.cluster.run(1)
    fleet.cluster.resume(fleet.caller.name)

    assert isinstance(fleet.wait(token), WaitTimeoutError)
    assert len(fleet.runs()) == 1


def test_stall_is_taken_from_the_time_that_the_handler_sees() -> None:
    fleet = paused_worker()
    deadline = fleet.caller.moment.now + 10
    token = fleet.send(timeout=10)
    fleet.cluster.run(3)

    fleet.cluster.resume("n1")

    assert fleet.wait(token) == b"x"
    assert deadline - 1.1 < fleet.workers[0].requests.started[-1].deadline <= deadline


def test_request_that_is_sent_late_in_a_stall_runs_once() -> None:
    """The worker cannot tell when the request has arrived, so the caller repeats it."""
    fleet = paused_worker()
    fleet.cluster.run(1.5)
    token = fleet.send(timeout=1.2)
    fleet.cluster.run(0.5)

    fleet.cluster.resume("n1")

    assert fleet.wait(token) == b"x"
    assert len(fleet.runs()) == 2


@pytest.mark.parametrize(("timeout", "count"), [(1, 0), (10, 1)])
def test_query_is_delivered_after_a_stall_only_if_time_remains(
    timeout: float, count: int
) -> None:
    fleet = paused_worker()
    fleet.caller.handle(
        QueryRequest(request_id=2, name="q", payload=b"", timeout=timeout)
    )
    fleet.cluster.run(0.5)
    fleet.cluster.pause(fleet.caller.name)
    fleet.cluster.run(2.5)

    fleet.cluster.resume("n1")
    fleet.cluster.run(1)

    received = fleet.cluster.notifications_of(QueryReceived)
    assert [each[1] for each in received].count("n1") == count


# --- Relays ---------------------------------------------------------------------------


def relayed_pair(handler: Handler) -> tuple[Fleet, SimulatedNode]:
    """Return a caller and a worker that have two relays, and the one that they use."""
    fleet = Fleet(workers=1)
    cluster = fleet.cluster
    for name in ("caller", "worker"):
        cluster.start(name, ["n0"], site=cluster.add_site(name))
    fleet.caller = cluster.nodes["caller"]
    fleet.workers = [cluster.nodes["worker"]]
    fleet.workers[0].requests.handlers["work"] = handler
    cluster.nodes["n1"].handle(TagsRequest(2, {"role": "relay"}))
    fleet.workers[0].handle(TagsRequest(2, dict(WORKER)))
    cluster.run(20)
    fleet.ask()
    path = paths_of(fleet.caller).path_to(fleet.workers[0].key)
    assert path is not None
    return fleet, next(n for n in cluster.running_nodes if n.key == path.relay)


def test_frozen_relay_holds_up_only_written_requests_without_retry() -> None:
    fleet, relay = relayed_pair(Handler())
    fleet.cluster.pause(relay.name)
    fleet.send(b"stranded", timeout=30)
    retried = fleet.send(b"retried", key=b"k", retry=True)
    fleet.cluster.run(1.5)

    assert fleet.ask(within=1) == b"x"
    assert fleet.wait(retried, within=1) == b"retried"
    assert len(fleet.runs()) == 3


def test_leaving_relay_gets_no_new_requests_and_knows_when_the_old_ones_end() -> None:
    fleet, relay = relayed_pair(Handler(seconds=3))
    tokens = [fleet.send()]
    fleet.cluster.run(0.1)

    relay.requests.drain()
    for _ in range(100):
        tokens.append(fleet.send())
        fleet.cluster.run(0.1)
        if not paths_of(relay).relays_requests(relay.moment.now):
            fleet.cluster.crash(relay.name)
            break

    assert not relay.is_running
    assert {fleet.wait(token) for token in tokens} == {b"x"}


# --- Blocked paths --------------------------------------------------------------------

LIMITS = pytest.mark.parametrize("max_bytes", [0, 1200], ids=["no TCP", "small MTU"])


@LIMITS
@pytest.mark.parametrize("was_connected", [False, True])
def test_blocked_path_takes_a_detour_until_it_is_repaired(
    max_bytes: int, was_connected: bool
) -> None:
    fleet = Fleet(workers=2)
    worker = fleet.workers[0]
    if was_connected:
        fleet.ask(member="n1")
    fleet.cluster.limit_tcp(["n0"], ["n1"], max_bytes)

    first = fleet.ask(LARGE, member="n1")  # It may have been written to the old path.
    assert first == LARGE or was_connected or max_bytes
    for pause in [1] * 40 + [60]:
        assert fleet.ask(LARGE, member="n1", within=0.5) == LARGE
        assert not paths_of(fleet.caller).blocked.without_detour()
        fleet.cluster.run(pause)

    fleet.cluster.heal()
    fleet.cluster.run(30)
    assert fleet.ask(LARGE, member="n1", within=0.1) == LARGE
    assert not uses_relay(fleet.caller, worker)


def test_detour_stays_if_only_large_replies_are_dropped() -> None:
    fleet = Fleet(workers=2, handler=Handler(reply_with_size))
    fleet.cluster.limit_tcp_one_way(["n1"], ["n0"], 1200)
    fleet.ask(b"20000", member="n1")

    for _ in range(60):
        assert fleet.ask(b"20000", member="n1", within=0.5) == LARGE
        fleet.cluster.run(1)


@LIMITS
def test_request_with_retry_leaves_a_path_that_has_stalled(max_bytes: int) -> None:
    fleet = Fleet()
    owner = fleet.ranking(b"k")[0]
    fleet.ask(key=b"k")
    fleet.cluster.limit_tcp(["n0"], [owner.name], max_bytes)

    assert fleet.ask(LARGE, key=b"k", retry=True) == LARGE


def test_stalled_upload_moves_to_the_detour_and_runs_once() -> None:
    fleet = Fleet(workers=2)
    fleet.cluster.limit_tcp(["n0"], ["n1"], 1200)

    assert fleet.ask(bytes(1_000_000), member="n1") == bytes(1_000_000)
    assert fleet.runs() == ["n1"]


def test_detour_is_found_although_only_one_of_many_members_can_help() -> None:
    fleet = Fleet(workers=8)
    others = [node.name for node in fleet.cluster.running_nodes if node.name != "n1"]
    fleet.cluster.limit_tcp(["n1"], others[:-1], 0)

    assert any(fleet.ask(member="n1") == b"x" for _ in range(8))


@LIMITS
def test_blocked_path_without_a_detour_is_reported_until_it_is_repaired(
    max_bytes: int,
) -> None:
    fleet = Fleet(workers=1)
    fleet.cluster.limit_tcp(["n0"], ["n1"], max_bytes)

    for _ in range(6):
        assert isinstance(fleet.ask(LARGE, member="n1"), Exception)
        assert paths_of(fleet.caller).blocked.without_detour() == [fleet.workers[0].key]

    fleet.cluster.heal()
    assert fleet.cluster.run_until(
        lambda: not paths_of(fleet.caller).blocked.without_detour(), timeout=60
    )
    assert fleet.ask(LARGE, member="n1") == LARGE


@pytest.mark.parametrize("fault", ["pause", "crash", "lose_power"])
@pytest.mark.parametrize("was_connected", [False, True])
def test_member_that_is_down_is_not_reported_as_blocked(
    fault: str, was_connected: bool
) -> None:
    fleet = Fleet(workers=20)
    if was_connected:
        fleet.ask(member="n1")
    getattr(fleet.cluster, fault)("n1")
    fleet.send(member="n1", timeout=30)
    paths = paths_of(fleet.caller)

    assert not fleet.cluster.run_until(lambda: bool(paths.blocked), timeout=30)


def test_member_without_any_tcp_does_not_dial_the_whole_cluster() -> None:
    fleet = Fleet(workers=20)
    dialed = set()
    fleet.cluster.on_effect = lambda node, effect: (
        dialed.add(effect.peer) if isinstance(effect, DialTransfer) else None
    )
    fleet.cluster.limit_tcp(["n0"], [each.name for each in fleet.workers], 0)

    assert isinstance(fleet.ask(member="n1", timeout=30), RefusedError)
    assert len(dialed) <= 2 + MAX_HELPERS


def test_blocked_path_in_a_team_takes_a_detour() -> None:
    team = SimulatedTeam(SimulatedCluster(seed=1))
    team.start_all(3)
    assert team.cluster.run_until(team.has_converged, timeout=10)
    _, caller, worker = team.cluster.running_nodes
    worker.requests.handlers["work"] = Handler()
    team.cluster.limit_tcp([caller.name], [worker.name], 0)
    caller.requests.call("work", member=worker.name)
    team.cluster.run(15)

    token = caller.requests.call("work", b"x", member=worker.name)
    team.cluster.run(1)

    assert caller.requests.results[token].value == b"x"
