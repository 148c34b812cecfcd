"""A data directory that had a key or a team does not start without it, in any way."""

import json
import re
import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import gossipchat
from gossipchat import Cluster, GossipChatError, UsageError
from gossipchat.apps.cli.commands import load_commands
from gossipchat.apps.cli.group import CATALOG
from gossipchat.base.types import Address, AuthorKey
from gossipchat.chat.team.joining.join_code import (
    SECRET_BYTES,
    JoinCode,
    fingerprint_of,
)
from testbed.lab import TWISTD_FOREGROUND, CommandResult, Lab, NodeProcess
from testbed.lab.invites import found_team
from testbed.lab.serf import random_key

pytestmark = pytest.mark.processes

CODE = JoinCode(
    inviter=fingerprint_of(AuthorKey(bytes(32))),
    secret=bytes(SECRET_BYTES),
    addresses=(Address("192.0.2.1", 7946),),
).format()

COMMANDS = {
    "node": (),
    "chat": ("--plain",),
    "web": (),
    "invite": ("--yes",),
    "accept": ("--yes",),
    "server run": (),
    "autostart on": (),
}
"""Every command that can start a node, and its arguments."""

NODE_OPTIONS = [
    ("--listen=127.0.0.1:0",),
    ("--listen=0.0.0.0:0",),
    ("--seed=192.0.2.1",),
    ("--no-chat",),
]

PROGRAMS = {
    "Cluster": "Cluster(data=data).start()",
    "AsyncCluster": "asyncio.run(AsyncCluster(data=data, broadcasts=True).start())",
    "TwistedCluster": (
        "react(lambda _: TwistedCluster(data=data, listen='0.0.0.0:0').start())"
    ),
    "ClusterService": (
        "react(lambda _: ClusterService(cluster := TwistedCluster(data=data))"
        ".startService() or cluster.gone())"
    ),
}
"""Every class that can start a member, and a program that does so."""

PREAMBLE = """
import asyncio, sys
from twisted.internet.task import react
from gossipchat import *
data = sys.argv[1]
"""


def start_in_every_way(lab: Lab, data: Path) -> Iterator[tuple[str, CommandResult]]:
    data_option = f"--data={data}"
    for command, arguments in COMMANDS.items():
        words = (*command.split(), data_option, *arguments)
        yield command, lab.run("gossipchat", *words, stdin=CODE)
    for options in NODE_OPTIONS:
        yield str(options), lab.run(*TWISTD_FOREGROUND, data_option, *options)
    yield "daemon", lab.run("twistd", "gossipchat", data_option)
    for name, program in PROGRAMS.items():
        yield name, lab.run(sys.executable, "-c", PREAMBLE + program, str(data))


def lose_key(lab: Lab) -> NodeProcess:
    """Start and stop a node whose keyring is outside its data directory."""
    keyring = lab.home / "keyring.json"
    keyring.write_text(json.dumps([random_key()]))
    node = lab.start("anna", f"--keyring={keyring}")
    node.leave()
    node.options = node.options[:-1]
    return node


def lose_team(lab: Lab) -> NodeProcess:
    node = found_team(lab, "anna")
    node.leave()
    shutil.rmtree(node.data_dir / "team")
    return node


def test_every_way_to_start_a_node_is_listed_here() -> None:
    load_commands()
    commands = {
        entry.path
        for entry in CATALOG
        if any(parameter.name == "node_options" for parameter in entry.command.params)
    }
    exports = {name: getattr(gossipchat, name) for name in gossipchat.__all__}
    classes = {
        name
        for name, value in exports.items()
        if hasattr(value, "start") or hasattr(value, "startService")
    }
    package = Path(gossipchat.__file__).parent
    transport_makers = [
        path.relative_to(package).as_posix()
        for path in package.rglob("*.py")
        if re.search(r"(?<!class )\bTransport\(", path.read_text(encoding="utf-8"))
    ]

    assert commands == set(COMMANDS)
    assert classes == set(PROGRAMS)
    # Whatever else may start a node has to go through ``RunningMember.open``.
    assert transport_makers == ["cluster/member/running.py"]


@pytest.mark.promise("strangers")
def test_node_that_had_a_key_starts_in_no_way_without_it(lab: Lab) -> None:
    data = lose_key(lab).data_dir

    for way, result in start_in_every_way(lab, data):
        output = result.stdout + result.stderr
        assert result.returncode == 1 or way == "ClusterService", (way, result)
        if way == "server run":
            assert "belongs to a shared-key cluster" in output
            continue
        assert "this node had a key" in output, way
        assert ("keyring=" if way in PROGRAMS else "--keyring") in output, way
        assert str(data / "keyring.json") in output, way


@pytest.mark.promise("strangers")
def test_node_that_had_a_team_starts_in_no_way_without_it(lab: Lab) -> None:
    data = lose_team(lab).data_dir

    for way, result in start_in_every_way(lab, data):
        output = result.stdout + result.stderr
        assert result.returncode == 1 or way == "ClusterService", (way, result)
        assert f"{data / 'team'} is missing; move {data} aside" in output, way
        assert not re.search("--open|open=True", output), way


def test_shared_key_is_no_substitute_for_a_team(lab: Lab) -> None:
    node = lose_team(lab)
    lab.install_key(random_key(), "anna")

    assert "was in a team" in lab.run(*node.command()).last_line
    with pytest.raises(GossipChatError, match="was in a team"):
        Cluster(data=node.data_dir, keyring=[random_key()]).start()


@pytest.mark.parametrize("lose", [lose_key, lose_team])
def test_open_option_makes_a_node_forget_its_protection(
    lab: Lab, lose: Callable[[Lab], NodeProcess]
) -> None:
    node = lose(lab)
    options = node.options

    for node.options in ((*options, "--open"), options):
        node.start()
        node.leave()


def test_open_option_changes_nothing_while_the_node_has_its_key(lab: Lab) -> None:
    lab.install_key(random_key(), "anna")
    node = lab.start("anna", "--open")
    node.leave()
    (node.data_dir / "keyring.json").unlink()
    node.options = node.options[:-1]

    assert "had a key" in lab.run(*node.command()).last_line


def test_library_member_remembers_its_key_until_it_is_told_to_be_open(lab: Lab) -> None:
    data = lab.home / "worker"
    with Cluster(data=data, keyring=[random_key()]):
        assert (data / "had-key").exists()

    with pytest.raises(UsageError, match="had a key"):
        Cluster(data=data).start()
    assert "had a key" in lab.run("gossipchat", "node", f"--data={data}").last_line
    for is_open in (True, False):
        with Cluster(data=data, open=is_open):
            pass


def test_library_member_refuses_a_directory_that_is_half_way_out_of_its_team(
    lab: Lab,
) -> None:
    """The marker and the team have been moved, but the team's messages have not."""
    node = found_team(lab, "anna")
    node.say("secret")
    node.leave()
    outgoing = node.data_dir / "switch" / "outgoing"
    outgoing.mkdir(parents=True)
    for name in ("identity.json", "had-key", "team"):
        (node.data_dir / name).rename(outgoing / name)

    with pytest.raises(GossipChatError, match=r"run `gossipchat node .*` once"):
        Cluster(data=node.data_dir, broadcasts=True).start()

    node.start()
    assert node.texts() == []
    node.leave()
    with Cluster(data=node.data_dir, broadcasts=True):
        pass


@pytest.mark.parametrize("lose", [lose_key, lose_team])
def test_backup_needs_no_key_and_keeps_the_protection(
    lab: Lab, lose: Callable[[Lab], NodeProcess]
) -> None:
    node = lose(lab)
    archive = str(lab.home / "backup.zip")
    restored = f"--data={lab.home / 'restored'}"

    assert node.run_in_process("backup", archive).returncode == 0
    assert lab.run_client("restore", archive, restored).returncode == 0

    result = lab.run("gossipchat", "node", restored)
    assert re.match("this node (had a key|was in a team)", result.last_line)
