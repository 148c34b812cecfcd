"""
Compare the RPC server with a Serf agent's, through the ``serf`` command and serfclient.

There are two clusters, each with members named ``first`` and ``second``. The second
member is always an agent. The first is an agent in one cluster and a node in the other,
and both are started from the same configuration.
"""

import json
import os
import re
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgpack
import pytest

from gossipchat.cluster.wire.keyring import format_key
from testbed.lab import Lab, MemberProcess, NodeProcess, loopback_host
from testbed.lab.output import CommandResult
from testbed.lab.serf import SerfAgent, random_key, wait_until_converged

pytestmark = pytest.mark.processes

KEY = random_key()
TOKEN = "open sesame"

HANDSHAKE = msgpack.packb({"Command": "handshake", "Seq": 0}) + msgpack.packb(
    {"Version": 1}
)


class TwinCluster:
    """
    A cluster of either nodes or Serf agents, for comparing their RPC responses.

    The member ``first`` serves RPC, and has not yet joined the member ``second``.
    """

    def __init__(self, lab: Lab, *, has_node: bool) -> None:
        self.lab = lab
        config = lab.home / "agent.json"
        settings = {
            "role": "web",
            "tags": {"zone": "a"},
            "encrypt_key": KEY,
            "rpc_auth": TOKEN,
            "event_handlers": ["query:echo=cat"],
            "enable_compression": True,
        }
        config.write_text(json.dumps(settings))
        self.second = SerfAgent(lab, "second", f"-encrypt={KEY}", "-tag=role=db")
        self.first: MemberProcess
        if has_node:
            self.rpc = f"{loopback_host()}:7373"
            options = ("--no-chat", "--config", str(config), "--rpc-addr", self.rpc)
            self.first = lab.start("first", *options)
        else:
            self.first = SerfAgent(lab, "first", f"-config-file={config}", token=TOKEN)
            self.rpc = self.first.rpc

    def command(self, *words: str, token: str = TOKEN) -> tuple[str, ...]:
        flags = (f"-rpc-addr={self.rpc}", f"-rpc-auth={token}")
        return ("serf", words[0], *flags, *words[1:])

    def run(self, *words: str, token: str = TOKEN) -> CommandResult:
        return self.lab.run(*self.command(*words, token=token))

    def output(self, *words: str, token: str = TOKEN) -> tuple[int, list[str]]:
        """Return a command's exit status, and its sorted and normalized lines."""
        result = self.run(*words, token=token)
        lines = (result.stdout + result.stderr).splitlines()
        return result.returncode, sorted(map(_normalize_line, lines))

    def members(self, *filters: str) -> list[dict[str, Any]]:
        result = self.run("members", "-detailed", "-format=json", *filters)
        rows = json.loads(result.stdout)["members"] or []
        for row in rows:
            member = self.first if row["name"] == "first" else self.second
            assert row.pop("addr") == member.address
            assert row.pop("port") == member.socket_address[1]
            row["tags"] = _without_our_tags(row["tags"])
        return sorted(rows, key=lambda row: row["name"])

    def join(self) -> tuple[int, list[str]]:
        output = self.output("join", self.second.address)
        wait_until_converged(self.first, self.second)
        return output


def _normalize_line(line: str) -> str:
    """Hide addresses, times and the order and alignment of columns."""
    line = re.sub(r"127[\d.]+:\d+", "ADDRESS", line)
    line = re.sub(r"\d+\.\d+ ?(ms|s|sec)\b", "TIME", line)
    words = re.split(r"[\s,]+", line.strip())
    return " ".join(sorted(word for word in words if not word.startswith("gc")))


def _without_our_tags(tags: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in tags.items() if not name.startswith("gc")}


Twins = tuple[TwinCluster, TwinCluster]


@pytest.fixture
def twins(lab: Lab) -> Iterator[Twins]:
    other_lab = Lab(lab.record_timing)
    try:
        yield TwinCluster(other_lab, has_node=False), TwinCluster(lab, has_node=True)
    finally:
        other_lab.close()


def same(twins: Twins, observe: Callable[[TwinCluster], Any]) -> Any:
    """Check that the nodes and the Serf agents give the same result, and return it."""
    with_agent, with_node = map(observe, twins)
    assert with_node == with_agent
    return with_node


def same_output(twins: Twins, *words: str, status: int = 0) -> str:
    exit_status, lines = same(twins, lambda cluster: cluster.output(*words))
    assert exit_status == status, lines
    return "\n".join(lines)


def same_query_output(twins: Twins, *words: str) -> str:
    """
    Like ``same_output``, for an idempotent command that sends a query.

    The command is repeated, because a busy member can respond after the query's end.
    """

    def output_if_same() -> str | None:
        with_agent, with_node = (cluster.output(*words) for cluster in twins)
        exit_status, lines = with_node
        if exit_status == 0 and with_node == with_agent:
            return "\n".join(lines)
        print(f"the agent gave {with_agent}, and the node gave {with_node}")
        return None

    return twins[0].lab.wait_for(output_if_same, timeout=120)


def wait_for_statuses(twins: Twins, **statuses: str) -> None:
    def has_statuses(cluster: TwinCluster) -> bool:
        return {row["name"]: row["status"] for row in cluster.members()} == statuses

    twins[0].lab.wait_for_each(twins, has_statuses, timeout=120)


def test_serf_command_gives_the_same_results_for_a_node_and_an_agent(
    twins: Twins,
) -> None:
    assert same(twins, TwinCluster.join)[0] == 0
    assert len(same(twins, TwinCluster.members)) == 2
    same_output(twins, "members")
    for filters, count in [
        (["-name=f.*"], 1),
        (["-name=irs"], 0),
        (["-status=alive", "-tag=role=(web|db)"], 2),
        (["-tag=zone="], 1),
    ]:
        assert len(same(twins, lambda cluster: cluster.members(*filters))) == count  # noqa: B023

    same_output(twins, "tags", "-set=rack=7", "-delete=zone")
    assert same(twins, TwinCluster.members)[0]["tags"] == {"role": "web", "rack": "7"}
    same_output(twins, "event", "deploy", "v1")
    query = ("query", "-timeout=3s")
    twins[0].lab.wait_for(
        lambda: "hello" in same_query_output(twins, *query, "echo", "hello")
    )
    same_query_output(twins, *query, "-no-ack", "-tag=role=db", "echo", "hi")
    assert "Successfully" in same_query_output(twins, "reachability")

    twins[0].lab.wait_for_each(twins, lambda each: not each.run("rtt", "second")[0])
    assert "TIME" in same_output(twins, "rtt", "second")
    same_output(twins, "rtt", "nobody", status=1)
    same_output(twins, "monitor", "-log-level=loud", status=1)

    def stable_info(cluster: TwinCluster) -> list[object]:
        info = json.loads(cluster.run("info", "-format=json").stdout)
        counts = [info["serf"][name] for name in ("members", "failed", "encrypted")]
        tags = _without_our_tags(info["tags"])
        return [
            sorted(info),
            info["agent"]["name"],
            info["event_handlers"],
            counts,
            tags,
        ]

    same(twins, stable_info)
    for token in ("", "wrong"):
        refusal = same(twins, lambda cluster: cluster.output("members", token=token))  # noqa: B023
        assert refusal[0] == 1

    assert "enable_compression" in twins[1].first.output()
    assert TOKEN not in twins[1].first.output()
    assert KEY not in twins[1].first.output()


def test_serf_keys_and_force_leave_work_the_same_on_a_node_and_an_agent(
    twins: Twins,
) -> None:
    same(twins, TwinCluster.join)
    # A random key could start with "gc", and be hidden like one of our tags.
    new_key = format_key(bytes(range(32)))

    same_query_output(twins, "keys", f"-install={new_key}")
    assert new_key in same_query_output(twins, "keys", "-list")
    same_query_output(twins, "keys", f"-use={new_key}")
    assert same(twins, lambda each: each.run("keys", f"-remove={new_key}")[0]) == 1
    same_query_output(twins, "keys", f"-remove={KEY}")
    assert KEY not in same_query_output(twins, "keys", "-list")

    for cluster in twins:
        cluster.second.kill()
    wait_for_statuses(twins, first="alive", second="failed")
    # Unlike `gossipchat keys`, Serf does not ask before it locks a member out.
    for option in (f"-install={KEY}", f"-use={KEY}"):
        assert same(twins, lambda each: each.run("keys", option)[0]) == 0  # noqa: B023
    same_output(twins, "force-leave", "second")
    wait_for_statuses(twins, first="alive", second="left")
    same_output(twins, "force-leave", "-prune", "second")
    wait_for_statuses(twins, first="alive")

    same_output(twins, "leave")
    assert same(twins, lambda cluster: cluster.first.wait_for_exit()) == 0


def test_serf_monitor_shows_the_log_and_the_events(twins: Twins) -> None:
    for cluster in twins:
        path = cluster.lab.home / "monitor.txt"
        with path.open("wb") as output:
            cluster.lab.spawn(*cluster.command("monitor"), output=output)
        log_line = r"(?m)^\d{4}/\d\d/\d\d \d\d:\d\d:\d\d \[INFO\] .*first"
        cluster.lab.wait_for(lambda: re.search(log_line, path.read_text()))  # noqa: B023
        cluster.run("event", "deploy", "v1")
        cluster.lab.wait_for(lambda: 'Name: "deploy"' in path.read_text())  # noqa: B023


@pytest.fixture
def serfclient() -> Iterator[Any]:
    """Import serfclient from the directory where ``make test-full`` installs it."""
    directory = str(Path(sys.prefix, "serfclient"))
    sys.path.append(directory)
    yield pytest.importorskip("serfclient.client")
    sys.path.remove(directory)


def test_serfclient_gets_the_same_results_as_from_an_agent(
    serfclient: Any, twins: Twins
) -> None:
    def session(cluster: TwinCluster) -> list[object]:
        host, port = cluster.rpc.split(":")
        client = serfclient.SerfClient(host, int(port), TOKEN, timeout=40)
        listener = serfclient.SerfClient(host, int(port), TOKEN, timeout=40)
        events = listener.stream("member-join,user:deploy,query:ask").body
        # serfclient disables the timeout of a stream, so a missing event would hang.
        listener.connection._socket.settimeout(40)
        results = [client.join(cluster.second.address).body]

        # An agent may combine its own join and the second member's in a single event.
        joined = next(events).body
        while "second" not in [member["Name"] for member in joined["Members"]]:
            joined = next(events).body
        results += [joined["Event"], sorted(joined["Members"][0])]
        (member,) = client.members(name="second").body["Members"]
        assert member["Addr"].endswith(
            socket.inet_aton(cluster.second.socket_address[0])
        )
        results.append(member | {"Addr": None})

        results.append(client.event("other").head)
        results.append(client.event("deploy", b"\xff\x00", coalesce=False).head)
        results.append(next(events).body | {"LTime": None})

        asked = cluster.lab.home / "asked.txt"
        with asked.open("wb") as output:
            query = ("serf", "query", f"-rpc-addr={cluster.second.rpc}", "-timeout=60s")
            cluster.lab.spawn(*query, "ask", "ready?", output=output)
        record = next(events).body
        results.append(record | {"LTime": None})
        response = {"ID": record["ID"], "Payload": "certainly"}
        results.append(listener.connection.call("respond", response, False).head)
        cluster.lab.wait_for(lambda: "certainly" in asked.read_text())

        results.append(client.stats().body["agent"]["name"])
        results.append(client.force_leave("nobody").head)
        results.append(client.stream("nonsense").head)
        client.close()
        listener.close()
        return results

    same(twins, session)


def exchange(node: NodeProcess, data: bytes) -> list[Any]:
    """Send data to the RPC port, and return the responses until the node hangs up."""
    host, port = node.status()["frontends"]["rpc"].split(":")
    unpacker = msgpack.Unpacker()
    with socket.create_connection((host, int(port)), timeout=40) as connection:
        try:
            connection.sendall(data)
            while received := connection.recv(65_536):
                unpacker.feed(received)
        except ConnectionError:
            pass  # The node may hang up before it has read everything.
    return list(unpacker)


def request(command: str, body: object = None) -> bytes:
    header: bytes = msgpack.packb({"Command": command, "Seq": 1})
    return header + (b"" if body is None else msgpack.packb(body))


@pytest.mark.promise("clients")
def test_malformed_or_unauthenticated_input_does_not_affect_the_node(lab: Lab) -> None:
    node = lab.start("node", "--rpc-addr", "127.0.0.1:0", "--rpc-auth", TOKEN)
    signed_in = HANDSHAKE + request("auth", {"AuthKey": TOKEN})
    hang_up = b"\xc1"

    def errors(data: bytes) -> list[str]:
        return [item["Error"] for item in exchange(node, data) if "Error" in item]

    assert errors(request("leave")) == ["Handshake required"]
    anonymous = HANDSHAKE + request("auth", {"AuthKey": "wrong"}) + request("leave")
    assert errors(anonymous + request("tags", {"Tags": {"a": "b"}}) + hang_up) == [
        "",
        "Invalid authentication token",
        "Authentication required",
        "Authentication required",
    ]
    assert errors(signed_in + request("reboot"))[2:] == ["Unsupported command"]

    invalid = [
        request("event", {"Name": "x", "Payload": "x" * 20_000}),
        request("members-filtered", {"Name": "("}),
        request("query", {"Name": "x", "Timeout": 2**63}),
        request("query", {"Name": "x", "RelayFactor": 256}),
        request("tags", {"Tags": {"gc": "forged"}}),
        request("tags", {"Tags": {"big": "x" * 600}}),
        request("force-leave", {"Node": "x" * 600}),
        request("install-key", {"Key": b"\xff"}),
        request("join", {"Existing": [b"\xff:x"]}),
        request("respond", {"ID": 1}),
    ]
    refusals = errors(signed_in + b"".join(invalid) + hang_up)[2:]
    assert len(refusals) == len(invalid)
    assert all(refusals), refusals

    for garbage in [
        b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\n" + signed_in + request("leave"),
        os.urandom(100_000),
        b"\xdd\xff\xff\xff\xff",
        b"\xc6\xff\xff\xff\xff" + bytes(1_000_000),
        b"\x91" * 100_000,
        b"\x81\x90\x00",
        signed_in + request("event", {"Name": 7}),
        signed_in + request("tags", [[[]]]),
    ]:
        assert not any(errors(garbage))

    (member,) = node.stream("members")
    assert member["status"] == "alive"
    assert _without_our_tags(member["tags"]) == {}
