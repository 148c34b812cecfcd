"""
Tests that ``twistd gossipchat --seed host:port`` works with no other options.

Each host is a network namespace with a home directory of its own. The node runs as a
daemon, so the tests see only what a user would see.
"""

import json
import os
import re
import shlex
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from testbed.lab import UP_LINE, CommandResult, NodeProcess, Row
from testbed.lab.namespaces import OPEN, NamespaceLab
from testbed.lab.serf import SerfAgent, random_key
from testbed.network.interfaces import HOST_INTERFACE
from tests.e2e.usage.hosts import Host

pytestmark = pytest.mark.processes

NO_KEY_WARNING = "without an encryption key"


@pytest.fixture
def laptop(wired: NamespaceLab) -> Iterator[Host]:
    host = Host(wired, "laptop")
    yield host
    host.close()


def up_line(result: CommandResult) -> tuple[str, str]:
    """Return the node's name and advertised address from the output of twistd."""
    match = UP_LINE.search(result.stdout)
    assert match, result
    return match[1], match[2]


def start_serf(lab: NamespaceLab, *options: str) -> SerfAgent:
    return SerfAgent(lab, "agent", *options, address=f"{lab.host_of('agent')}:7946")


def test_node_joins_a_node_on_another_host_and_they_exchange_messages(
    wired: NamespaceLab, laptop: Host
) -> None:
    seed = wired.start("seed", *OPEN)

    started = laptop.start(seed.address)

    name, address = up_line(started)
    assert address == f"{laptop.ip}:7946"
    assert NO_KEY_WARNING in started.stderr
    assert "keygen --write" in started.stderr
    assert len(started.stderr.splitlines()) == 1
    wired.wait_for_member([seed], name, address=address)
    laptop.wait_until_healthy_with(address, seed.address)
    assert NO_KEY_WARNING in str(laptop.status()["warnings"])
    assert laptop.check("gossipchat status").stdout.count("keygen --write") == 1

    seed.say("hello from the seed")
    laptop.check("gossipchat say lobby 'hello from the laptop'")
    wired.wait_for(lambda: "hello from the laptop" in seed.texts(), "the seed has it")
    wired.wait_for(
        lambda: (
            "hello from the seed" in laptop.check("gossipchat history lobby").stdout
        ),
        "the laptop has it",
    )
    wired.wait_for(lambda: seed.member(name)["rtt_ms"], "the node acks a probe")
    wired.assert_holds(lambda: seed.status_of(name) != "dead", "it is not dead", 6)
    seed.wait_for_status(name, "alive")


def test_printed_commands_join_a_second_host_and_show_its_failure_and_return(
    wired: NamespaceLab, laptop: Host
) -> None:
    """Both hosts have the same login, and the seed's port is not the default one."""
    command = f"twistd gossipchat --seed {laptop.ip}:9000"
    with laptop.terminal(command) as terminal:
        assert terminal.wait_for_exit() == 0
        chat_command, watch_command, next_command = re.findall(
            "run: (.+)", terminal.text
        )
    assert next_command == command

    with ExitStack() as stack:
        desk = stack.enter_context(closing(Host(wired, "desk")))
        started = desk.check(command)
        assert len(started.stdout.splitlines()) == 1  # This is not a terminal.
        name, address = up_line(started)
        laptop.wait_until_healthy_with(f"{laptop.ip}:9000", address)
        chat = stack.enter_context(laptop.terminal(chat_command))
        watch = stack.enter_context(laptop.terminal(watch_command))
        desk.check("gossipchat say lobby hello")
        chat.wait_for(f"{name[-20:]}> hello")  # A nick cannot hold a long host name.
        watch.wait_for(name)

        helper = wired.start("helper", *OPEN, "--seed", f"{laptop.ip}:9000")
        for host in (laptop, desk):
            host.wait_until_healthy_with(f"{laptop.ip}:9000", address, helper.address)
        wired.partition(["laptop"], ["desk"])
        watch.wait_for(": alive, via others")
        table = laptop.check("gossipchat members").stdout
        assert re.search(f"{address}, via others +-", table)
        wired.heal()
        wired.wait_for(
            lambda: "via others" not in laptop.check("gossipchat members").stdout,
            "the direct path is back",
        )

        os.kill(int((desk.home / "twistd.pid").read_text()), signal.SIGKILL)
        chat.wait_for(f"{name} went offline")
        watch.wait_for(": dead")
        assert re.search(rf"\d\d:\d\d:\d\d {name} at", watch.text)
        desk.check(command)
        chat.wait_for(f"{name} is back")


def test_team_replaces_the_default_nick_with_the_login(
    wired: NamespaceLab, laptop: Host
) -> None:
    def own_nick(host: Host) -> str:
        people = host.check("gossipchat people --json").rows
        return next(str(person["nick"]) for person in people if person["is_self"])

    name, _ = up_line(laptop.start())
    assert name.endswith(own_nick(laptop))

    code = laptop.check("gossipchat invite --yes").stdout.split()[-1]

    assert own_nick(laptop) == "lab"
    with closing(Host(wired, "desk")) as desk:
        desk.check("LOGNAME=sam twistd gossipchat")
        desk.check(f"echo {code} | gossipchat accept --yes --no-open")
        assert own_nick(desk) == "sam"


def test_node_joins_a_serf_agent_on_another_host(
    wired: NamespaceLab, laptop: Host
) -> None:
    agent = start_serf(wired)

    name, address = up_line(laptop.start(agent.address))

    agent.wait_for_status(name, "alive")
    assert agent.member_details()[name]["addr"] == address == f"{laptop.ip}:7946"
    laptop.wait_until_healthy_with(address, agent.address)
    # Serf takes about six seconds to declare an unreachable member dead.
    wired.assert_holds(lambda: agent.status_of(name) == "alive", "the node is alive", 8)
    assert laptop.status()["healthy"]


def test_only_the_cluster_port_is_opened_to_the_network(
    wired: NamespaceLab, laptop: Host
) -> None:
    """By default, the web UI listens only on loopback, and the IRC port is closed."""
    laptop.start(wired.start("seed", *OPEN).address)

    sockets = laptop.check("ss --listening --tcp --numeric --no-header").stdout

    addresses = {line.split()[3] for line in sockets.splitlines()}
    assert addresses == {"0.0.0.0:7946", "127.0.0.1:8080"}


@pytest.mark.parametrize("seed_type", ["node", "serf"])
def test_node_explains_how_to_supply_the_key_and_joins_once_it_has_it(
    wired: NamespaceLab, laptop: Host, seed_type: str
) -> None:
    key = random_key()
    if seed_type == "serf":
        seed_address = start_serf(wired, f"-encrypt={key}").address
    else:
        wired.install_key(key, "seed")
        seed_address = wired.start("seed", "--discover", "no").address
    keyring = laptop.data_dir / "keyring.json"

    started = laptop.start(seed_address)

    for text in (started.stderr, str(laptop.status()["warnings"])):
        assert "the cluster is encrypted" in text
        assert str(keyring) in text
    assert not laptop.status()["healthy"]

    laptop.stop()
    keyring.write_text(json.dumps([key]))
    restarted = laptop.start(seed_address)
    assert restarted.stderr == ""
    laptop.wait_until_healthy_with(f"{laptop.ip}:7946", seed_address)


def test_node_advertises_the_address_that_reaches_the_responding_seed(
    wired: NamespaceLab, laptop: Host
) -> None:
    """The default route leads to another network, and so does the first seed."""
    seed = wired.start("seed", *OPEN)
    laptop.add_second_network("192.0.2.99")

    name, _ = up_line(laptop.start("198.51.100.1:7946", seed.address))

    address = f"{laptop.ip}:7946"
    wired.wait_for_member([seed], name, address=address)
    laptop.wait_until_healthy_with(address, seed.address)


@pytest.mark.parametrize("resolves_at_startup", [True, False])
def test_seed_can_be_a_host_name_even_if_it_does_not_resolve_yet(
    wired: NamespaceLab, laptop: Host, resolves_at_startup: bool
) -> None:
    """
    The name also resolves to an IPv6 address, but the node must still advertise its
    IPv4 address.
    """
    seed = wired.start("seed", *OPEN)
    seed_ip, port = seed.socket_address
    laptop.run(f"ip address add fd00::2/64 dev {HOST_INTERFACE} nodad")
    laptop.add_second_network("192.0.2.99")
    hosts = f"fd00::1 seed.test\n{seed_ip} seed.test\n"
    address = f"{laptop.ip}:7946"

    if resolves_at_startup:
        laptop.hosts_file.write_text(hosts)
        name, advertised = up_line(laptop.start(f"seed.test:{port}"))
        assert advertised == address
    else:
        started = laptop.start(f"seed.test:{port}")
        name, _ = up_line(started)
        assert "will keep trying" in started.stderr
        assert not laptop.status()["healthy"]
        laptop.hosts_file.write_text(hosts)

    wired.wait_for_member([seed], name, address=address)
    laptop.wait_until_healthy_with(address, seed.address)


def test_failed_join_is_reported_first_and_its_seed_is_not_recommended(
    wired: NamespaceLab, laptop: Host
) -> None:
    with laptop.terminal(f"twistd gossipchat --seed {wired.host_of('typo')}") as shell:
        assert shell.wait_for_exit() == 0
        text = shell.text

    assert text.startswith("gossipchat: warning: ")
    assert text.index("keep trying") < text.index("gossipchat up:")
    assert "To chat" in text
    assert "--seed" not in text
    assert "--data" not in text
    assert "docs/" not in laptop.check("gossipchat status").stdout


def test_only_a_seed_that_has_answered_is_recommended(
    wired: NamespaceLab, laptop: Host
) -> None:
    seed = wired.start("seed", *OPEN)
    command = f"twistd gossipchat --seed {wired.host_of('typo')} --seed {seed.address}"

    with laptop.terminal(command) as shell:
        assert shell.wait_for_exit() == 0
        assert f"run: twistd gossipchat --seed {seed.address}" in shell.text


def test_node_remembers_its_fallback_port_across_a_restart(
    wired: NamespaceLab, laptop: Host
) -> None:
    """
    The default port is taken, so the node picks a free one. After a restart without
    seeds, it listens on the same port and rejoins the cluster.
    """
    seed = wired.start("seed", *OPEN)
    laptop.check(
        "twistd --pidfile=other.pid --logfile=other.log gossipchat --data=other"
    )

    started = laptop.start(seed.address)

    name, address = up_line(started)
    assert "port 7946 is in use" in started.stderr
    assert address.startswith(f"{laptop.ip}:")
    laptop.wait_until_healthy_with(address, seed.address)

    laptop.stop()
    laptop.check("gossipchat stop --data=other")
    restarted = laptop.start()
    assert up_line(restarted) == (name, address)
    assert NO_KEY_WARNING in restarted.stderr
    wired.wait_for_member([seed], name, address=address)
    laptop.wait_until_healthy_with(address, seed.address)


def test_second_node_in_the_same_directory_is_refused_with_a_suggestion(
    laptop: Host,
) -> None:
    """
    The error suggests a command, which must work as printed. Because the seed is on
    loopback, the second node listens on loopback and does not warn about a missing key.
    """
    assert up_line(laptop.start())[1] == "127.0.0.1:7946"

    refused = laptop.run("twistd gossipchat --seed localhost:7946")
    assert refused.returncode == 1
    assert "a node is already running" in refused.stderr

    started = laptop.check(refused.last_line.strip())
    _, address = up_line(started)
    assert address.startswith("127.0.0.1:")
    assert NO_KEY_WARNING not in started.stderr
    laptop.wait_until_healthy_with("127.0.0.1:7946", address)


def test_node_says_at_startup_that_its_name_is_in_use(laptop: Host) -> None:
    first = laptop.check("twistd gossipchat --name twin")

    second = laptop.check(
        "twistd --pidfile=node2.pid --logfile=node2.log gossipchat --data=second"
        " --name twin --seed 127.0.0.1:7946"
    )

    assert "another member is named" not in first.stderr
    assert "is named twin, so this node continues as twin-" in second.stderr


def test_node_on_loopback_uses_relays_once_the_cluster_spans_other_hosts(
    wired: NamespaceLab, laptop: Host
) -> None:
    """Library members listen on loopback by default, and can join a node's cluster."""
    laptop.check("twistd gossipchat --listen 0.0.0.0:7946 --open")
    laptop.check(
        "twistd --pidfile=node2.pid --logfile=node2.log gossipchat --data=second"
        " --seed 127.0.0.1:7946"
    )

    def status() -> Row:
        return laptop.check("gossipchat status --data=second --json").rows[0]

    wired.wait_for(lambda: status()["members"]["alive"] == 2, "the node has joined")
    assert not status()["relayed"]

    wired.start("remote", *OPEN, "--seed", f"{laptop.ip}:7946")

    wired.wait_for(lambda: status()["relayed"] and status()["relays"])
    assert not laptop.status()["relayed"]


@pytest.mark.parametrize("seed_type", ["node", "serf"])
def test_node_that_the_seed_cannot_reach_never_reports_itself_healthy(
    wired: NamespaceLab, laptop: Host, seed_type: str
) -> None:
    """The node's own connections to the seed work, so the seed looks alive to it."""
    seed = start_serf(wired) if seed_type == "serf" else wired.start("seed", *OPEN)

    started = laptop.check(
        f"twistd gossipchat --seed {seed.address} --listen 0.0.0.0:7946 --open"
        " --advertise 127.0.0.1:7946"
    )

    name, _ = up_line(started)
    assert "not reaching this node at 127.0.0.1:7946" in started.stderr

    def is_declared_dead() -> bool:
        assert not laptop.status()["healthy"]
        if isinstance(seed, NodeProcess):
            # The node refutes at once over its own link, so polling would miss this.
            return bool(seed.log_lines(f"'{name}' .* is dead"))
        return seed.status_of(name) == "failed"

    wired.wait_for(is_declared_dead, "the seed declares the node dead")
    wired.assert_holds(lambda: not laptop.status()["healthy"], "it is unhealthy", 5)
    assert laptop.run("gossipchat status --check").returncode == 1


@pytest.mark.promise("strangers")
def test_public_hosts_need_a_key_and_the_printed_advice_joins_them(
    wired: NamespaceLab, laptop: Host
) -> None:
    with closing(Host(wired, "desk")) as desk:
        for host, ip in ((laptop, "203.0.113.1"), (desk, "203.0.113.2")):
            host.check(f"ip address flush dev {HOST_INTERFACE}")
            host.check(f"ip address add {ip}/24 dev {HOST_INTERFACE}")
        command = "twistd gossipchat --seed 203.0.113.1:7946"
        with laptop.terminal(command) as terminal:
            assert terminal.wait_for_exit() == 0
            assert "has only a public address" in terminal.text
            assert "On the next host" not in terminal.text

        refused = desk.run(command)
        assert refused.returncode == 1
        desk.check(f"{command} --open")
        assert desk.alive_addresses() == {"203.0.113.2:7946"}
        assert "ignoring 203.0.113.2" in str(laptop.status()["warnings"])

        desk.stop()
        laptop.stop()
        desk.check(re.findall("`(.+?)`", refused.stderr)[0])
        desk.check(f"cp {desk.data_dir}/keyring.json {laptop.data_dir}")
        laptop.check(command)
        desk.check(command)
        desk.wait_until_healthy_with("203.0.113.1:7946", "203.0.113.2:7946")


def test_host_that_is_seeded_with_its_public_address_advertises_its_private_one(
    wired: NamespaceLab, laptop: Host
) -> None:
    laptop.add_second_network("203.0.113.1")
    address = f"{laptop.ip}:7946"

    with laptop.terminal("twistd gossipchat") as terminal:
        assert terminal.wait_for_exit() == 0
        assert f"restart this node with: --seed {address}" in terminal.text
    laptop.stop()

    with laptop.terminal("twistd gossipchat --seed 203.0.113.1:7946") as terminal:
        assert terminal.wait_for_exit() == 0
        assert f"run: twistd gossipchat --seed {address}" in terminal.text
    other = wired.start("other", *OPEN, "--seed", address)
    laptop.wait_until_healthy_with(address, other.address)


@pytest.mark.promise("clients")
def test_rpc_beyond_loopback_needs_a_token(laptop: Host) -> None:
    for address in ("0.0.0.0:7373", "[::]:7373", f"{laptop.ip}:7373"):
        refused = laptop.run(f"twistd gossipchat --no-chat --rpc-addr {address}")
        assert refused.returncode == 1
        assert "--rpc-auth" in refused.stderr

    laptop.check("twistd gossipchat --no-chat --rpc-addr 0.0.0.0 --rpc-auth secret")


@pytest.mark.promise("strangers")
def test_library_member_needs_a_key_if_all_of_its_seeds_are_public(
    laptop: Host,
) -> None:
    laptop.hosts_file.write_text("203.0.113.9 far.test\n10.9.9.9 near.test\n")
    laptop.add_second_network("203.0.113.1")

    def start(arguments: str) -> CommandResult:
        program = (
            f"from gossipchat import Cluster; Cluster({arguments}).start().leave()"
        )
        return laptop.run(shlex.join([sys.executable, "-c", program]))

    refused = start("seeds=['far.test:7946', '203.0.113.8:7946']")
    assert "UsageError: refusing to join" in refused.stderr
    assert "keyring=" in refused.stderr

    for arguments in (
        "seeds=['far.test:7946', 'near.test:7946']",
        "seeds=['203.0.113.1:7946']",
        "seeds=['far.test:7946'], open=True",
        f"seeds=['far.test:7946'], keyring=[{random_key()!r}]",
    ):
        started = start(arguments)
        assert started.returncode == 0, started


def test_library_member_on_loopback_is_reached_from_the_host_of_its_seed(
    wired: NamespaceLab, laptop: Host
) -> None:
    seed = wired.start("seed", *OPEN)
    laptop.hosts_file.write_text(f"{wired.host_of('seed')} seed.test\n")
    port = seed.address.rpartition(":")[2]
    program = f"""
from gossipchat import Cluster
with Cluster(name="worker", seeds=["seed.test:{port}"]) as cluster:
    cluster.joined()
    print(*sorted(cluster.reachability().acked))
"""

    result = laptop.check(shlex.join([sys.executable, "-c", program]))

    assert result.stdout.split() == ["seed", "worker"]
    assert "loopback" not in result.stderr


def test_host_that_can_bind_any_address_does_not_take_others_for_itself(
    wired: NamespaceLab, laptop: Host
) -> None:
    """Load balancers that share a floating address have this setting."""
    laptop.check("echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind")
    seed = wired.start("seed", *OPEN)
    assert laptop.run("twistd gossipchat --seed 203.0.113.9:7946").returncode == 1

    laptop.start(seed.address)

    laptop.wait_until_healthy_with(f"{laptop.ip}:7946", seed.address)
