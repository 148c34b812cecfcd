"""Test the simulator itself: determinism, converged starts, tracing and its docs."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.chat.node.machines import chat_of
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.experiments import LAB_NETWORK, Harness
from testbed.simulator.trace import ACTION, DELIVERY, FRAME, PACKET, Trace
from tests.simulation.builders import DEAD

ROOT = Path(__file__).parents[2]

CHAOS = (sys.executable, str(ROOT / "tools/chaos"), "--first=0", "--jobs=2")


@pytest.mark.full
def test_examples_in_the_documentation_run_as_written(
    capsys: pytest.CaptureFixture[str],
) -> None:
    page = (ROOT / "docs/explanation/testing.md").read_text(encoding="utf-8")

    for example in re.findall(r"```python\n(.*?)```", page, flags=re.DOTALL):
        exec(example, {})  # noqa: S102

    assert capsys.readouterr().out.startswith("Recovered in ")


@pytest.mark.full
def test_cluster_that_starts_converged_stays_converged_and_idle() -> None:
    """Each member sends about two datagrams per second: one ping and one ack."""
    size = 48
    seconds = 20
    harness = Harness(3, size, LAB_NETWORK, with_links=False)
    before = harness.traffic()
    assert harness.membership_converged()

    harness.run(seconds)

    assert harness.membership_converged()
    assert not harness.observations
    assert harness.traffic().since(before).packets <= 2.3 * size * seconds


@pytest.mark.full
def test_cluster_that_starts_converged_opens_links_and_delivers_messages() -> None:
    cluster = SimulatedCluster(5)
    names = cluster.start_converged(24)
    nodes = cluster.running_nodes
    cluster.run(5)
    assert cluster.membership_converged()
    assert all(node.running_peer.replication.links() for node in nodes)
    assert set(cluster.nodes["n0"].disk.members) == set(names[1:])
    before = cluster.traffic()

    cluster.say(names[7], "hello")
    assert cluster.run_until(lambda: all(node.history() for node in nodes), timeout=5)
    cluster.run(1)  # Leave time for some datagrams, such as probes and receipts.

    sent = cluster.traffic().since(before)
    assert sent.link_bytes > len(names) * len("hello")
    assert sent.packet_bytes > 20 * sent.packets > 0


def run_short_scenario(cluster: SimulatedCluster) -> object:
    """Start three nodes, send a message, crash a node and return all notifications."""
    cluster.start_all(3)
    cluster.run(3)
    cluster.say("n0", "hello")
    cluster.run(1)
    cluster.crash("n2")
    cluster.run(10)
    return cluster.notifications


@pytest.mark.full
def test_simulation_trace_records_every_kind_of_step_without_changing_the_outcome() -> (
    None
):
    cluster = SimulatedCluster(3)
    steps = Trace(cluster).steps

    outcome = run_short_scenario(cluster)

    assert outcome == run_short_scenario(SimulatedCluster(3))
    assert outcome != run_short_scenario(SimulatedCluster(4))
    times = [step.at for step in steps]
    assert times == sorted(times)
    actions = [step.detail for step in steps if step.kind == ACTION]
    assert actions[-2:] == ["say n0 hello", "crash n2"]
    receivers = {step.source for step in steps if step.kind == DELIVERY}
    assert receivers == {"n0", "n1", "n2"}
    deaths = {(step.source, step.target) for step in steps if step.status is DEAD}
    assert deaths == {("n0", "n2"), ("n1", "n2")}
    pings = [step for step in steps if step.kind == PACKET and "Ping" in step.detail]
    assert {step.target for step in pings} >= {"n0", "n1", "n2"}
    assert any(step.kind == FRAME and step.target == "n1" for step in steps)


def run_trace_script(*arguments: str, hash_seed: int = 0) -> str:
    command = [sys.executable, str(ROOT / "tools/trace"), *arguments]
    environment = os.environ | {"PYTHONHASHSEED": str(hash_seed)}
    return subprocess.check_output(command, env=environment, text=True)


@pytest.mark.full
def test_scenario_replays_identically_with_different_python_hash_seeds() -> None:
    """This fails if the order of any effects depends on iterating over a set."""
    first = run_trace_script("1", "--size=8", hash_seed=1)
    second = run_trace_script("1", "--size=8", hash_seed=2)

    assert first == second
    for expected in (" partition ", " heal", "-> suspect", "delivery"):
        assert expected in first


def test_direct_message_has_the_same_ciphertext_when_a_seed_is_replayed() -> None:
    def run() -> set[bytes]:
        cluster = SimulatedCluster(5)
        names = cluster.start_converged(2)
        for name in names:
            cluster.say(name, "hello")
        cluster.run(5)
        sender, recipient = cluster.running_nodes
        people = (
            chat_of(node.running_peer).people.owner for node in (sender, recipient)
        )
        sender.send(DirectConversation.between(*people), Say(text="psst"), request_id=1)
        cluster.run(1)
        assert "psst" in [message.text for message in recipient.disk.messages]
        return {feed.end.prev for feed in recipient.disk.feeds().values()}

    assert run() == run()


@pytest.mark.full
def test_trace_script_draws_a_labeled_svg_timeline(tmp_path: Path) -> None:
    path = tmp_path / "timeline.svg"

    run_trace_script("1", "--steps=3", f"--svg={path}")

    svg = path.read_text(encoding="utf-8")
    assert svg.startswith("<svg")
    assert svg.count("<text") >= 6


@pytest.mark.full
def test_chaos_script_runs_only_the_selected_kinds_of_scenario() -> None:
    command = [*CHAOS, "--seeds=1", "--kinds=flat,kv"]

    summary = subprocess.check_output(command, text=True).splitlines()[-3:]

    assert summary[0].startswith("Ran 2 of 2 scenarios")
    assert summary[1:] == ["    flat: 1 ran, 0 failed", "    kv: 1 ran, 0 failed"]


@pytest.mark.full
def test_chaos_script_stops_its_workers_and_prints_a_summary_on_sigterm() -> None:
    command = [*CHAOS, "--seeds=100000"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith("Running seeds")

        process.send_signal(signal.SIGTERM)
        # The workers share the pipe, so this returns only when they have exited too.
        summary, _ = process.communicate(timeout=60)

    assert "of 1900000 scenarios" in summary
