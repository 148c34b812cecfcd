"""A node without a key that listens only on loopback belongs to its user."""

import shutil
import socket
import sys

import pytest

from testbed.lab import CommandResult, Lab, NodeProcess
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.processes import find_program
from tests.privileges import requires_other_users

pytestmark = [
    pytest.mark.processes,
    pytest.mark.promise("strangers"),
    requires_other_users,
]

ANNA, BERT, CARA = 4241, 4242, 4243

JOIN = """
import sys
from gossipchat import Cluster
with Cluster(seeds=[sys.argv[1]]) as cluster:
    cluster.joined(2)
"""


def as_user(user: int) -> tuple[str, ...]:
    """Return a command prefix. The user can still read the checkout, wherever it is."""
    return (
        *("setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"),
        *("--inh-caps=+dac_override", "--ambient-caps=+dac_override"),
        *("env", "PYTHONDONTWRITEBYTECODE=1"),
    )


def start(lab: Lab, user: int, name: str, *options: str) -> NodeProcess:
    lab.command_prefixes[name] = as_user(user)
    return lab.start(name, "--no-chat", *options)


def run_python(lab: Lab, user: int, program: str, *arguments: str) -> CommandResult:
    return lab.run(*as_user(user), sys.executable, "-c", program, *arguments)


def wait_until_refused(lab: Lab, node: NodeProcess) -> None:
    lab.wait_for(lambda: "belongs to another user" in str(node.status()["warnings"]))
    assert node.names("alive") == {node.name}


def test_node_admits_its_user_and_root_and_tells_others_how_to_join(lab: Lab) -> None:
    anna = start(lab, ANNA, "anna")
    assert "other users" not in anna.output()

    refused = run_python(lab, BERT, JOIN, anna.address)

    assert "belongs to another user" in refused.last_line
    assert "--open" in refused.last_line
    assert f"ignoring user {BERT}," in str(anna.status()["warnings"])
    assert anna.status()["healthy"]
    assert list(anna.members()) == ["anna"]

    # Root's node was given only one of these two as a seed.
    second = start(lab, ANNA, "second", "--seed", anna.address)
    root = lab.start("root", "--no-chat", seeds=[anna])
    lab.wait_for_all_alive([anna, second, root])
    assert second.run_cli("cluster", "reachability").returncode == 0


def test_node_does_not_rejoin_another_users_node_with_its_members_name_and_port(
    lab: Lab,
) -> None:
    """That is what happens if two users follow the README on one host."""
    anna = start(lab, ANNA, "anna")
    second = start(lab, ANNA, "second", "--seed", anna.address)
    lab.wait_for_all_alive([anna, second])
    second.kill()
    anna.wait_for_status("second", "dead")
    anna.leave()
    shutil.rmtree(second.data_dir)
    other = start(lab, BERT, "second", "--open", "--listen", second.address)

    anna.restart()

    lab.wait_for(lambda: anna.log_lines("belongs to another user"))
    assert list(other.members()) == ["second"]
    assert anna.names("alive") == {"anna"}


@pytest.mark.parametrize("is_on_network", [True, False])
def test_workers_of_any_user_join_an_open_daemon_and_outlast_it(
    wired: NamespaceLab, is_on_network: bool
) -> None:
    def start_worker(user: int, name: str, seed: str) -> NodeProcess:
        wired.command_prefixes[name] = (*on_host, *as_user(user))
        return wired.start(name, "--no-chat", "--listen=127.0.0.1:0", "--seed", seed)

    on_host = wired.command_prefix("daemon")
    options = ["--seed", wired.host_of("daemon")] if is_on_network else ["--open"]
    node = (find_program("gossipchat"), "node", "--no-chat", "--data=daemon", *options)
    with (wired.home / "daemon.log").open("wb") as log:
        daemon = wired.spawn(*on_host, *as_user(ANNA), *node, output=log)
    anna = start_worker(ANNA, "anna", "127.0.0.1:7946")
    bert = start_worker(BERT, "bert", "127.0.0.1:7946")
    wired.wait_for(lambda: len(anna.names("alive")) == len(bert.names("alive")) == 3)

    daemon.terminate()
    daemon.wait()
    wired.wait_for(lambda: anna.names("alive") == {"anna", "bert"})
    start_worker(CARA, "cara", anna.address)

    wired.wait_for(lambda: "cara" in anna.names("alive"))


def test_open_member_that_joins_a_node_does_not_leave_it_open(lab: Lab) -> None:
    anna = start(lab, ANNA, "anna")
    visitor = start(lab, ANNA, "visitor", "--open", "--seed", anna.address)
    bert = start(lab, BERT, "bert", "--seed", visitor.address)
    lab.wait_for_all_alive([anna, visitor, bert])
    assert anna.run_cli("cluster", "reachability").returncode == 0

    visitor.leave()
    anna.wait_for_status("visitor", "left")

    assert anna.run_cli("cluster", "reachability").returncode == 0
    wait_until_refused(lab, start(lab, CARA, "cara", "--seed", anna.address))


def test_two_users_who_give_each_other_as_seeds_form_a_closed_cluster(lab: Lab) -> None:
    with socket.create_server((lab.host, 0)) as reserved:
        berts_address = f"{lab.host}:{reserved.getsockname()[1]}"
        anna = start(lab, ANNA, "anna", "--seed", berts_address)

    bert = start(lab, BERT, "bert", "--listen", berts_address, "--seed", anna.address)

    lab.wait_for_all_alive([anna, bert])
    wait_until_refused(lab, start(lab, CARA, "cara", "--seed", anna.address))


@pytest.mark.skipif(not shutil.which("serf"), reason="serf is not installed")
def test_rpc_without_a_token_serves_only_the_nodes_user(lab: Lab) -> None:
    start(lab, ANNA, "anna", f"--rpc-addr={lab.host}:7373")
    members = ("serf", "members", f"-rpc-addr={lab.host}:7373")

    assert "anna" in lab.run(*as_user(ANNA), *members).stdout
    refused = lab.run(*as_user(BERT), *members)
    assert refused.returncode == 1
    assert "belongs to another user" in refused.stdout + refused.stderr
