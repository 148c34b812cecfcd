"""
Simulate whole clusters without chat, for ``bench/scale.py``.

Building a cluster takes time and memory that grow with the square of its size. It is
therefore built once, and each scenario runs in a fork of the process.
"""

import gc
import json
import os
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import ceil, inf

from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.identity import KIND_TAG, MEMBER_KIND
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.experiments import LAB_NETWORK
from testbed.simulator.host import Traffic

SEED = "n0"
"""The member through which all others have joined."""

TIMEOUT = 120.0
"""Simulated seconds after which the members count as never agreeing."""

WARM_UP = 15.0
"""Simulated seconds in which the members of a new cluster open their links."""

AFTERMATH = 10.0
"""Simulated seconds for which a scenario continues once the members agree. Delayed
accusations and connections could still do harm."""

DEAF_PERIOD = 20.0
"""Simulated seconds for which the seed receives nothing. This is long enough for every
member to consider retrying it."""

POLL_INTERVAL = 0.01
"""Simulated seconds between two checks of a condition."""

METRICS = {
    "datagrams": ("Idle datagrams per member and second", ".2f"),
    "bytes": ("Idle bytes per member and second", ".0f"),
    "links": ("Links per member", ".1f"),
    "event": ("All members receive a user event (s)", ".2f"),
    "write": ("All members have a write to the store (s)", ".2f"),
    "killed": ("All members detect a killed process (s)", ".2f"),
    "restarted": ("All members list it after its restart (s)", ".2f"),
    "vanished": ("All members detect a vanished host (s)", ".2f"),
    "tenth_killed": ("All members detect that 10% were killed (s)", ".1f"),
    "tenth_vanished": ("All members detect that 10% have vanished (s)", ".1f"),
    "partition_detected": ("All members detect a partition into halves (s)", ".1f"),
    "partition_healed": ("All members list each other after it ends (s)", ".2f"),
    "heal_kilobytes": ("Sent by each member to recover (kB)", ",.1f"),
    "deaf_healed": ("All members list each other once a deaf seed hears (s)", ".2f"),
    "joined": ("All members list each other after starting together (s)", ".1f"),
    "join_kilobytes": ("Sent by each member until then (kB)", ",.0f"),
    "false_deaths": ("False reports of a death", ".0f"),
    "revivals": ("Reports of a dead process as alive", ".0f"),
    "most_lists": ("Most full lists that one member received after a fault", ".0f"),
    "cpu": ("CPU time of the simulation (s)", ",.0f"),
}
"""The label and number format of each metric."""

Metrics = dict[str, float]


@dataclass(frozen=True)
class Job:
    """The parameters of the scenarios that share one simulated cluster."""

    scenarios: tuple[str, ...]
    size: int
    seed: int
    idle_time: float


def simulate(job: Job) -> dict[str, Metrics]:
    """Return the ``METRICS`` of each scenario, and of building their cluster."""
    results = {}
    # Millions of member records live until the end, and each full collection would
    # visit all of them.
    gc.disable()
    try:
        quiet = _Trial(job)
        if job.scenarios != ("start",):
            results["build"] = quiet.build()
        for name in job.scenarios:
            trial = _Trial(job) if name == "start" else quiet
            results[name] = _in_fork(partial(trial.run, name))
    finally:
        gc.enable()
    return results


def summarize(results: dict[str, Metrics]) -> Metrics:
    """Combine the metrics of a job's scenarios into one value each."""
    summary = {}
    for metric in METRICS:
        values = [each[metric] for each in results.values() if metric in each]
        if values:
            summary[metric] = max(values) if metric == "most_lists" else sum(values)
    return summary


class _Trial:
    """
    A simulated cluster, and a count of the wrong reports that its members make.

    Attributes:
        names: All members in a random order, except that the seed is last.
        cut_off: The members on the far side of a fault in the network.
        event_receivers: The members that have received a user event.
    """

    def __init__(self, job: Job) -> None:
        self.job = job
        self.cluster = SimulatedCluster(job.seed, LAB_NETWORK)
        self.cluster.kv_config = KvConfig()
        self.names = [f"n{number}" for number in range(1, job.size)]
        self.cluster.scheduler.rng.shuffle(self.names)
        self.names.append(SEED)
        self.cut_off: set[str] = set()
        self.event_receivers: set[str] = set()
        self._false_deaths = 0
        self._revivals = 0

    def build(self) -> Metrics:
        """Start members that know each other, and let them open their links."""
        cpu_at_start = time.process_time()
        self.cluster.start_converged(self.job.size, with_chat=False)
        for node in self.cluster.running_nodes:
            node.joins.assume_joined(self.cluster.nodes[SEED].address)
        self.wait(WARM_UP)
        for node in self.cluster.running_nodes:
            node.lists_received = 0
        return {"cpu": time.process_time() - cpu_at_start}

    def run(self, scenario: str) -> Metrics:
        """Run a scenario, which leaves the cluster unfit for another."""
        cpu_at_start = time.process_time()
        metrics = SCENARIOS[scenario](self)
        return metrics | {
            "false_deaths": self._false_deaths,
            "revivals": self._revivals,
            "cpu": time.process_time() - cpu_at_start,
        }

    def time_agreement(self, *groups: Sequence[str]) -> float:
        """Return the seconds until each group lists just its own members as live."""
        return self.time_until(lambda: all(map(self._agrees, groups)))

    def time_until(self, condition: Callable[[], bool]) -> float:
        """Return the seconds until a condition holds, or infinity after ``TIMEOUT``."""
        scheduler = self.cluster.scheduler
        started_at = scheduler.now
        while not condition():
            if scheduler.now >= started_at + TIMEOUT:
                return inf
            self.wait(POLL_INTERVAL)
        return scheduler.now - started_at

    def wait(self, seconds: float) -> None:
        """Run the cluster, and check and discard its notifications."""
        self.cluster.run(seconds)
        for _, observer, event in self.cluster.notifications:
            if isinstance(event, events.MemberChanged):
                self._check_report(observer, event.member)
            elif isinstance(event, events.UserEventReceived):
                self.event_receivers.add(observer)
        self.cluster.notifications.clear()

    def watch_aftermath(self) -> Metrics:
        """Keep running after a fault, and report the lists that it has cost."""
        self.wait(AFTERMATH)
        nodes = self.cluster.nodes.values()
        return {"most_lists": max(node.lists_received for node in nodes)}

    def bytes_per_member(self, since: Traffic) -> float:
        """Return the mean number of bytes sent after an earlier measurement."""
        sent = self.cluster.traffic().since(since)
        return (sent.packet_bytes + sent.stream_bytes + sent.link_bytes) / self.job.size

    def _agrees(self, group: Sequence[str]) -> bool:
        # Counts are enough, because a death within the group is reported separately.
        peers = (self.cluster.nodes[name].running_peer for name in group)
        lists = (peer.membership.state.members for peer in peers)
        return all(
            each.live_count == len(group) and not each.suspects for each in lists
        )

    def _check_report(self, observer: str, member: events.Member) -> None:
        if not self.cluster.nodes[member.name].is_running:
            self._revivals += member.status is Status.ALIVE
        elif (observer in self.cut_off) == (member.name in self.cut_off):
            self._false_deaths += member.status is Status.DEAD


# --- Scenarios ------------------------------------------------------------------------


def _stay_idle(trial: _Trial) -> Metrics:
    cluster = trial.cluster
    seconds = trial.job.idle_time
    before = cluster.traffic()
    trial.wait(seconds)
    peers = [node.running_peer for node in cluster.running_nodes]
    return {
        "datagrams": cluster.traffic().since(before).packets / len(peers) / seconds,
        "bytes": trial.bytes_per_member(before) / seconds,
        "links": sum(len(peer.replication.links()) for peer in peers) / len(peers),
    }


def _send_event(trial: _Trial) -> Metrics:
    request = events.UserEventRequest(request_id=1, name="deploy", payload=b"v2")
    trial.cluster.nodes[trial.names[0]].handle(request)
    size = trial.job.size
    return {"event": trial.time_until(lambda: len(trial.event_receivers) == size)}


def _write_to_store(trial: _Trial) -> Metrics:
    stores = [trial.cluster.nodes[name].store for name in trial.names]
    stores[0].write("key", b"value")
    return {"write": trial.time_until(lambda: all(each.values() for each in stores))}


def _kill_and_restart(trial: _Trial) -> Metrics:
    metrics = {"killed": _time_failure(trial, trial.cluster.crash, count=1)}
    trial.wait(AFTERMATH)
    trial.cluster.start(trial.names[0], seeds=[SEED])
    metrics["restarted"] = trial.time_agreement(trial.names)
    return metrics | trial.watch_aftermath()


def _lose_host(trial: _Trial) -> Metrics:
    seconds = _time_failure(trial, trial.cluster.lose_power, count=1)
    return {"vanished": seconds} | trial.watch_aftermath()


def _kill_tenth(trial: _Trial) -> Metrics:
    seconds = _time_failure(trial, trial.cluster.crash, ceil(trial.job.size / 10))
    return {"tenth_killed": seconds} | trial.watch_aftermath()


def _lose_tenth(trial: _Trial) -> Metrics:
    seconds = _time_failure(trial, trial.cluster.lose_power, ceil(trial.job.size / 10))
    return {"tenth_vanished": seconds} | trial.watch_aftermath()


def _time_failure(trial: _Trial, fail: Callable[[str], None], count: int) -> float:
    for name in trial.names[:count]:
        fail(name)
    return trial.time_agreement(trial.names[count:])


def _partition(trial: _Trial) -> Metrics:
    cluster = trial.cluster
    left = trial.names[::2]
    right = trial.names[1::2]
    trial.cut_off = set(left)
    cluster.partition(left, right)
    metrics = {"partition_detected": trial.time_agreement(left, right)}

    before = cluster.traffic()
    cluster.heal()
    metrics["partition_healed"] = trial.time_agreement(trial.names)
    metrics["heal_kilobytes"] = trial.bytes_per_member(before) / 1000
    return metrics | trial.watch_aftermath()


def _deafen_seed(trial: _Trial) -> Metrics:
    trial.cut_off = {SEED}
    trial.cluster.drop_inbound(SEED)
    trial.wait(DEAF_PERIOD)
    trial.cluster.heal()
    seconds = trial.time_agreement(trial.names)
    return {"deaf_healed": seconds} | trial.watch_aftermath()


def _start_together(trial: _Trial) -> Metrics:
    before = trial.cluster.traffic()
    for name in reversed(trial.names):
        seeds = [] if name == SEED else [SEED]
        trial.cluster.start(name, seeds, tags={KIND_TAG: MEMBER_KIND})
    seconds = trial.time_agreement(trial.names)
    return {"joined": seconds, "join_kilobytes": trial.bytes_per_member(before) / 1000}


SCENARIOS = {
    "idle": _stay_idle,
    "event": _send_event,
    "write": _write_to_store,
    "kill": _kill_and_restart,
    "vanish": _lose_host,
    "kill-tenth": _kill_tenth,
    "vanish-tenth": _lose_tenth,
    "partition": _partition,
    "deaf": _deafen_seed,
    "start": _start_together,
}


def _in_fork(measure: Callable[[], Metrics]) -> Metrics:
    """Take a measurement in a child process, so that it changes nothing in this one."""
    # ``multiprocessing`` would refuse to start a child of a Dask worker.
    read_end, write_end = os.pipe()
    child = os.fork()
    if not child:
        try:
            os.write(write_end, json.dumps(measure()).encode())
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(0)
    os.close(write_end)
    with open(read_end, "rb") as pipe:
        output = pipe.read()
    os.waitpid(child, 0)
    if not output:
        raise RuntimeError("a simulated scenario failed, or ran out of memory")
    metrics: Metrics = json.loads(output)
    return metrics
