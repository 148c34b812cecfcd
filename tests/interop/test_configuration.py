"""
Give the same configuration files to a real Serf agent and to a node, and compare.

They take turns on one host, and the ``serf`` command observes both.
"""

import json
import shutil
import signal
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import pytest

from gossipchat.cluster.member.config.settings import ALL_INTERFACES
from testbed.lab.lab_process import Program
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.output import CommandResult
from testbed.lab.serf import SerfAgent, random_key

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(not shutil.which("serf"), reason="serf isn't installed"),
]

KEY = random_key()
OTHER_KEY = random_key(16)
TOKEN = "open sesame"
KINDS = ("agent", "node")


class Host:
    """A host whose default route is public, and which has a private network too."""

    def __init__(self, lab: NamespaceLab) -> None:
        self.lab = lab
        self.token = ""
        for command in (
            "link add public0 up type veth peer name public1",
            "link set public1 up",
            "address add 169.254.1.1/16 dev public0",
            "address add 8.0.0.2/24 dev public0",
            "route add default via 8.0.0.1",
        ):
            assert self.run("ip", *command.split()).returncode == 0

    def run(self, *command: str) -> CommandResult:
        return self.lab.run(*self.lab.command_prefix("host"), *command)

    def serf(self, command: str, *words: str) -> CommandResult:
        return self.run("serf", command, f"-rpc-auth={self.token}", *words)

    def write(self, files: Mapping[str, object]) -> None:
        for name, content in files.items():
            path = self.lab.home / name
            path.parent.mkdir(exist_ok=True)
            path.write_text(json.dumps(content))

    def launch(self, kind: str, *paths: str) -> Program:
        if kind == "agent":
            command = ["serf", "agent", *(f"-config-file={path}" for path in paths)]
        else:
            # These options stand for the two defaults of an agent that are unsafe.
            command = ["gossipchat", "node", "--open", "--rpc-addr=127.0.0.1"]
            command += ["--no-chat", "--data=data", *(f"--config={p}" for p in paths)]
        program = Program(self.lab, "host", command)
        program.launch()
        return program

    @contextmanager
    def running(self, kind: str, *paths: str) -> Iterator[Program]:
        program = self.launch(kind, *paths)

        def is_up() -> bool:
            program.check_running()
            return self.serf("members").returncode == 0

        self.lab.wait_for(is_up)
        yield program
        program.kill()

    def members(self) -> dict[str, Any]:
        """Return each member's address and tags, by its name."""
        rows = json.loads(self.serf("members", "-format=json").stdout)["members"]
        return {
            row["name"]: (
                row["addr"],
                {k: v for k, v in row["tags"].items() if not k.startswith("gc")},
            )
            for row in rows
        }

    def observe(self) -> dict[str, object]:
        sockets = self.run("ss", "-lunH").stdout.splitlines()
        keys = self.serf("keys", "-list").stdout
        return {
            "members": self.members(),
            # Go shows the wildcard as "*", because its socket accepts IPv6 too.
            "udp": sorted(
                row.split()[3].replace("*", ALL_INTERFACES) for row in sockets
            ),
            "keys": [key for key in (KEY, OTHER_KEY) if key in keys],
            "needs_token": self.run("serf", "members").returncode != 0,
        }


@pytest.fixture
def host(wired: NamespaceLab) -> Host:
    return Host(wired)


ACCEPTED: dict[str, tuple[list[str], dict[str, object]]] = {
    "defaults": (["etc"], {"etc/serf.json.example": {"node_name": "example"}}),
    "interface": (
        ["etc"],
        {
            "etc/serf.json": {
                "interface": "public0",
                "profile": "wan",
                "log_level": "Trace",
                "keyring_file": "keys",
                "tags_file": "tags",
            },
            "keys": [KEY, OTHER_KEY],
            "tags": {"role": "ledger"},
        },
    ),
    "advertise": (["a.json"], {"a.json": {"bind": ":7000", "advertise": "10.9.9.9"}}),
    "merged": (
        ["serf.conf", "etc"],
        {
            "serf.conf": {
                "ENCRYPT_KEY": KEY,
                "Rpc_Auth": TOKEN,
                "role": "web",
                "tags": {"Zone": "a", "rack": "1"},
                "bind": "localhost:7000",
            },
            "etc/9.json": {"node_name": "last", "encrypt_key": "", "rpc_auth": None},
            "etc/10.json": {
                "node_name": "first",
                "tags": {"role": "db", "rack": "2", "empty": None},
                "reconnect_timeout": ".5h1.s",
                "tombstone_timeout": "0",
            },
            "etc/OTHER.JSON": {"node_name": "skipped"},
        },
    ),
}


@pytest.mark.parametrize("case", ACCEPTED)
def test_node_and_agent_make_the_same_of_a_configuration(host: Host, case: str) -> None:
    paths, files = ACCEPTED[case]
    host.write(files)
    host.token = TOKEN if TOKEN in str(files) else ""
    seen = {}

    for kind in KINDS:
        with host.running(kind, *paths):
            seen[kind] = host.observe()

    assert seen["node"] == seen["agent"]


def test_node_and_agent_refuse_the_same_configurations(host: Host) -> None:
    host.write({"keys": [KEY]})
    for config, cause in (
        ({"encrypt_kye": KEY}, "encrypt_kye"),
        ({"replay_on_join": "true"}, "replay_on_join"),
        ({"interface": "eth9"}, "eth9"),
        ({"interface": "public0", "bind": "127.0.0.1"}, "public0"),
        ({"tags_file": "tags", "role": "web"}, "tags_file"),
        ({"keyring_file": "missing"}, "missing"),
    ):
        host.write({"a.json": config})
        assert host.launch("agent", "a.json").wait_for_exit() == 1, config
        node = host.launch("node", "a.json")
        assert node.wait_for_exit() == 1, config
        assert cause in node.output()


def test_seed_without_a_port_has_the_port_of_the_member_that_joins(host: Host) -> None:
    seed = host.lab.host_of("seed")
    SerfAgent(host.lab, "seed", address=f"{seed}:7000")
    for kind in KINDS:
        config = {"node_name": kind, "bind": "0.0.0.0:7000", "retry_join": [seed]}
        host.write({"a.json": config})
        with host.running(kind, "a.json"):
            host.lab.wait_for(lambda: "seed" in host.members())


@pytest.mark.parametrize("kind", KINDS)
def test_raised_size_limits_apply_to_queries_and_responses(
    host: Host, kind: str
) -> None:
    config = {
        "query_size_limit": 1300,
        "query_response_size_limit": 4096,
        "event_handlers": ["query:twice=sed p"],
    }
    host.write({"a.json": config})
    query = ("query", "-timeout=1s", "twice", "#" * 1100)

    with host.running(kind, "a.json"):
        host.lab.wait_for(lambda: host.serf(*query).stdout.count("#") == 2200)


@pytest.mark.parametrize("kind", KINDS)
def test_restart_keeps_changed_tags_and_takes_a_changed_encrypt_key(
    host: Host, kind: str
) -> None:
    config = {"node_name": "a", "tags_file": "tags", "encrypt_key": KEY}
    host.write({"a.json": config, "tags": {"old": "1", "kept": "2"}})
    with host.running(kind, "a.json") as program:
        assert host.serf("tags", "-set=new=3", "-delete=old").returncode == 0
        program.signal(signal.SIGKILL)  # Nothing may depend on a clean exit.
        program.wait_for_exit()

    host.write({"a.json": {**config, "encrypt_key": OTHER_KEY}})
    with host.running(kind, "a.json"):
        assert host.members()["a"][1] == {"kept": "2", "new": "3"}
        assert host.observe()["keys"] == [OTHER_KEY]


@pytest.mark.parametrize("kind", KINDS)
def test_keyring_that_is_mounted_as_one_file_is_rotated(host: Host, kind: str) -> None:
    host.write({"a.json": {"keyring_file": "in"}, "in": [], "out": [KEY]})
    mount = ("unshare", "--mount", "sh", "-c", 'mount --bind out in && exec "$@"', "sh")
    host.lab.command_prefixes["host"] = mount
    path = host.lab.home / "out"

    with host.running(kind, "a.json"):
        for operation in (f"-install={OTHER_KEY}", f"-use={OTHER_KEY}"):
            assert host.serf("keys", operation).returncode == 0
        assert json.loads(path.read_text()) == [OTHER_KEY, KEY]
        assert host.serf("keys", f"-remove={KEY}").returncode == 0

    assert json.loads(path.read_text()) == [OTHER_KEY]
