"""
Compare restarts, reloads and signals with a Serf agent that gets the same treatment.

docs/how-to/migrate-from-serf.md explains each difference that these tests assert.
"""

import json
import os
import signal
import socket
import subprocess

import pytest

from testbed.lab import Lab, MemberProcess, NodeProcess, loopback_host
from testbed.lab.lab import NO_FRONTENDS
from testbed.lab.node import TWISTD_FOREGROUND
from testbed.lab.processes import open_fifo_for_writing
from testbed.lab.serf import SerfAgent, random_key, wait_until_converged

pytestmark = pytest.mark.processes

NODE_COMMANDS = pytest.mark.parametrize(
    "command", [("gossipchat", "node"), TWISTD_FOREGROUND], ids=["node", "twistd"]
)


def recorder(label: str = "") -> str:
    """Return a handler that appends each user event's name to ``<member name>.ran``."""
    return f"user=echo {label}$SERF_USER_EVENT >> $SERF_SELF_NAME.ran"


def handled_by(member: MemberProcess) -> list[str]:
    path = member.lab.home / f"{member.name}.ran"
    return path.read_text().split() if path.exists() else []


def send_event(sender: SerfAgent, name: str, *receivers: MemberProcess) -> None:
    """Send an event, and wait until the receivers have run a handler for it."""
    assert sender.run_cli("event", "-coalesce=false", name).returncode == 0
    sender.lab.wait_for_each(
        receivers,
        lambda member: any(line.endswith(name) for line in handled_by(member)),
        timeout=120,
    )


def wait_until_event_is_no_longer_gossiped(sender: SerfAgent) -> None:
    """
    Drain the sender's event queue, so that rejoining members get no event by gossip.
    """
    # The queue drains only while there is a live member to gossip to.
    listener = SerfAgent(sender.lab, "listener", f"-join={sender.address}")

    def is_queue_empty() -> bool:
        info = json.loads(sender.run_cli("info", "-format=json").stdout)
        return bool(info["serf"]["event_queue"] == "0")

    sender.lab.wait_for(is_queue_empty)
    listener.run_cli("leave")
    listener.wait_for_exit()


@pytest.mark.parametrize(
    ("stop_signal", "replay", "expected"),
    [
        pytest.param(signal.SIGINT, False, ["before", "after"], id="leave"),
        pytest.param(signal.SIGKILL, False, ["before", "after"], id="crash"),
        pytest.param(signal.SIGINT, True, ["before", "missed", "after"], id="replay"),
    ],
)
def test_restarted_node_and_agent_handle_missed_events_only_with_replay(
    lab: Lab, stop_signal: signal.Signals, replay: bool, expected: list[str]
) -> None:
    sender = SerfAgent(lab, "sender")
    options = [f"--event-handler={recorder()}", *(["--replay"] if replay else [])]
    snapshot = f"-snapshot={lab.home / 'snapshot'}"
    agent = SerfAgent(lab, "agent", f"-join={sender.address}", snapshot, *options)
    node = lab.start("node", "--no-chat", *options, seeds=[sender])
    wait_until_converged(sender, agent, node)
    send_event(sender, "before", agent, node)

    for member in (agent, node):
        member.signal(stop_signal)
    for member in (agent, node):
        member.wait_for_exit()
    if stop_signal is signal.SIGKILL:
        # An agent with a snapshot rejoins by itself, and then does run missed events.
        (lab.home / "snapshot").unlink()
    send_event(sender, "missed")
    wait_until_event_is_no_longer_gossiped(sender)
    agent.start()
    node.restart()
    wait_until_converged(sender, agent, node)
    send_event(sender, "after", agent, node)

    assert handled_by(node) == expected
    # An agent that has left forgets which events it has handled.
    repeated = ["before"] if replay else []
    assert handled_by(agent) == [*repeated, *expected]


def test_agent_handles_the_events_missed_during_a_crash_but_a_node_does_not(
    lab: Lab,
) -> None:
    """The agent and the node have no seeds, and rejoin through their stored members."""
    sender = SerfAgent(lab, "sender", address=f"{loopback_host()}:7946")
    snapshot = lab.home / "snapshot"
    handler = f"--event-handler={recorder()}"
    agent = SerfAgent(lab, "agent", f"-snapshot={snapshot}", handler)
    node = lab.start("node", "--no-chat", handler)
    agent.join(sender)
    node.run_json("join", sender.address.removesuffix(":7946"))
    wait_until_converged(sender, agent, node)
    send_event(sender, "before", agent, node)

    def both_remember_the_sender() -> bool:
        # The agent flushes its snapshot only when it appends to it.
        agent.run_cli("query", "-timeout=10ms", "flush")
        files = (snapshot, node.data_dir / "members.json")
        return "event-clock" in snapshot.read_text() and all(
            name in path.read_text()
            for name, path in zip(("sender", "7946"), files, strict=True)
        )

    lab.wait_for(both_remember_the_sender)
    agent.kill()
    node.kill()
    send_event(sender, "missed")
    agent.start()
    node.restart()
    wait_until_converged(sender, agent, node)
    send_event(sender, "after", agent, node)

    assert handled_by(node) == ["before", "after"]
    assert handled_by(agent) == ["before", "missed", "after"]


def write_configs(lab: Lab, handler: str, **tags: str) -> None:
    """Write the same configuration for the agent and for the node."""
    agent_config = {"event_handlers": [handler], "tags": tags}
    (lab.home / "agent.json").write_text(json.dumps(agent_config))
    lines = [f"event-handler = '{handler}'", "[tag]"]
    lines += [f"{key} = '{value}'" for key, value in tags.items()]
    (lab.home / "node.toml").write_text("\n".join(lines))


def tags_of(observer: SerfAgent, name: str) -> dict[str, str]:
    tags = observer.member_details()[name]["tags"]
    return {key: value for key, value in tags.items() if not key.startswith("gc")}


def reload_both(
    agent: SerfAgent, node: NodeProcess, agent_log: str, node_log: str
) -> None:
    agent.signal(signal.SIGHUP)
    node.signal(signal.SIGHUP)
    agent.lab.wait_for(lambda: agent.log_lines(agent_log) and node.log_lines(node_log))


def test_reload_replaces_tags_and_handlers_unless_the_configuration_is_invalid(
    lab: Lab,
) -> None:
    write_configs(lab, recorder("old-"), role="web", zone="a")
    agent = SerfAgent(lab, "agent", "-config-file=agent.json")
    node = lab.start("node", "--no-chat", "--config=node.toml", seeds=[agent])
    wait_until_converged(agent, node)
    assert agent.run_cli("tags", "-set", "manual=yes").returncode == 0
    node.run_json("tags", "set", "manual=yes")
    send_event(agent, "1", agent, node)

    # Only the node keeps a tag that was set by a command.
    write_configs(lab, recorder("new-"), role="db")
    reload_both(agent, node, "Reloading", "configuration reloaded")
    expected_tags = [{"role": "db"}, {"role": "db", "manual": "yes"}]

    def has_expected_tags() -> bool:
        return [tags_of(agent, "agent"), tags_of(agent, "node")] == expected_tags

    lab.wait_for(has_expected_tags)
    send_event(agent, "2", agent, node)

    for name in ("agent.json", "node.toml"):
        (lab.home / name).write_text("{ broken")
    reload_both(agent, node, "Failed to reload", "not reloaded.*invalid TOML")
    send_event(agent, "3", agent, node)

    # Only the agent applies the valid half of a configuration.
    write_configs(lab, recorder("half-"), role="x" * 600)
    reload_both(agent, node, "Failed to update tags", "not reloaded.*512")
    send_event(agent, "4", agent, node)

    assert handled_by(agent) == ["old-1", "new-2", "new-3", "half-4"]
    assert handled_by(node) == ["old-1", "new-2", "new-3", "new-4"]
    assert tags_of(agent, "node") == expected_tags[1]


def exit_status_of(lab: Lab, process: subprocess.Popen[bytes]) -> int:
    lab.wait_for(lambda: process.poll() is not None)
    return process.returncode


def launch_node(
    lab: Lab, command: tuple[str, ...], output: int | None = None
) -> subprocess.Popen[bytes]:
    options = ("--no-chat", "--data=node", "--config=node.toml", *NO_FRONTENDS)
    with (lab.home / "node.log").open("wb") as log:
        return lab.spawn(
            *command, *options, f"--listen={lab.host}", output=output or log
        )


@NODE_COMMANDS
@pytest.mark.parametrize("name", ["SIGHUP", "SIGTERM", "SIGINT"])
def test_signal_during_startup_kills_an_agent_but_reloads_or_cleanly_stops_a_node(
    lab: Lab, command: tuple[str, ...], name: str
) -> None:
    """
    The signal arrives during startup. A seed that never responds delays the agent, and
    a keyring that cannot be read yet delays the node. Neither process is killed by
    SIGUSR1 or SIGPIPE at that stage.
    """
    number = signal.Signals[name]
    with socket.create_server((loopback_host(), 0)) as silent_seed:
        host, port = silent_seed.getsockname()
        agent = SerfAgent(lab, "agent", f"-join={host}:{port}")
        for sent in (signal.SIGUSR1, signal.SIGPIPE, number):
            agent.signal(sent)
        assert agent.wait_for_exit() == -number

    (lab.home / "node.toml").write_text("keyring = 'keyring.fifo'")
    os.mkfifo(lab.home / "keyring.fifo")
    node = launch_node(lab, command)
    with lab.wait_for(lambda: open_fifo_for_writing(lab.home / "keyring.fifo")) as fifo:
        fifo.write(json.dumps([random_key()]))
        for sent in (signal.SIGUSR1, signal.SIGPIPE, number):
            node.send_signal(sent)

    log = lab.home / "node.log"
    if number is signal.SIGHUP:
        lab.wait_for(lambda: "configuration reloaded" in log.read_text())
        node.send_signal(signal.SIGUSR1)
        node.terminate()
    assert exit_status_of(lab, node) == 0
    assert ("gossipchat up" in log.read_text()) == (number is signal.SIGHUP)


@pytest.mark.parametrize(
    ("name", "statuses"), [("SIGHUP", {0}), ("SIGTERM", {130, 143})]
)
def test_second_signal_aborts_a_graceful_leave_unless_it_is_a_sighup_to_a_node(
    lab: Lab, name: str, statuses: set[int]
) -> None:
    agent = SerfAgent(lab, "agent")
    node = lab.start("node", "--no-chat", seeds=[agent])
    other = SerfAgent(lab, "other", f"-join={agent.address}")
    wait_until_converged(agent, node, other)

    # A node leaves too quickly to be interrupted, so it gets both signals together.
    # Two of its threads can each take one, so either signal can count as the second.
    node.freeze()
    node.signal(signal.SIGINT)
    node.signal(signal.Signals[name])
    node.thaw()
    agent.signal(signal.SIGINT)
    lab.wait_for(lambda: agent.log_lines("Gracefully shutting down"))
    agent.signal(signal.Signals[name])

    assert agent.wait_for_exit() == 1
    assert node.wait_for_exit() in statuses


@NODE_COMMANDS
def test_closed_output_pipe_kills_an_agent_but_not_a_node(
    lab: Lab, command: tuple[str, ...]
) -> None:
    (lab.home / "node.toml").touch()
    agent_host = loopback_host()
    seed = SerfAgent(lab, "seed")
    read_fd, write_fd = os.pipe()
    os.close(read_fd)
    addresses = (f"-bind={agent_host}", f"-rpc-addr={agent_host}:7373")
    agent = lab.spawn("serf", "agent", *addresses, output=write_fd)
    node = launch_node(
        lab, (*command, "--name=node", f"--seed={seed.address}"), write_fd
    )
    os.close(write_fd)

    assert exit_status_of(lab, agent) == -signal.SIGPIPE
    seed.wait_for_status("node", "alive")
    node.terminate()
    seed.wait_for_status("node", "left")
    assert exit_status_of(lab, node) == 0
