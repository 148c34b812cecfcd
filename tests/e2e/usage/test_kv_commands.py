"""Use the key-value store of real nodes through ``gossipchat kv`` and the API."""

import subprocess
from base64 import b64encode
from itertools import islice

import pytest

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError
from gossipchat.client import connect
from testbed.lab import Lab, NodeProcess
from testbed.lab.invites import found_team, start_alone
from testbed.lab.metrics import http_request
from testbed.lab.processes import find_program
from testbed.lab.servers import add_server, paste_server_code, start_server

pytestmark = pytest.mark.processes


def kv(node: NodeProcess, *words: str) -> str:
    """Run ``gossipchat kv WORDS``, which must succeed, and return its output."""
    result = node.run_in_process("kv", *words)
    assert result.returncode == 0, result
    return result.stdout


def pipe(
    node: NodeProcess, *words: str, stdin: bytes = b""
) -> subprocess.CompletedProcess[bytes]:
    """Run ``gossipchat kv WORDS`` with binary input and output."""
    return subprocess.run(
        [find_program("gossipchat"), "kv", *words, f"--data={node.data_dir}"],
        input=stdin,
        capture_output=True,
        env=node.lab.environment(),
        timeout=120,
        check=False,
    )


def test_nodes_with_and_without_chat_share_binary_values_and_their_changes(
    lab: Lab,
) -> None:
    anna = lab.start("anna")
    agent = lab.start("agent", "--no-chat", "--metrics=tcp:0", seeds=[anna])
    binary = bytes(range(256)) + b"\r\n"
    assert pipe(agent, "put", "blob", "-", stdin=binary).returncode == 0
    kv(anna, "put", "flags/a\n", "\x1b[2Jon")
    output = lab.home / "watch.log"
    with output.open("wb") as file:
        lab.spawn_client(
            "kv", "watch", "flags/", f"--data={agent.data_dir}", output=file
        )

    expected = ["put\tflags/a\\n\t\\x1b[2Jon"]
    lab.wait_for(lambda: output.read_text().splitlines() == expected)
    kv(anna, "delete", "flags/a\n")
    expected.append("delete\tflags/a\\n")
    lab.wait_for(lambda: output.read_text().splitlines() == expected)

    lab.wait_for(lambda: anna.stream("kv_list"))
    assert pipe(anna, "get", "blob").stdout == binary
    (listed,) = anna.run_json("kv", "list")
    assert listed.pop("written_ms") > 0
    assert listed == {
        "key": "blob",
        "value": b64encode(binary).decode(),
        "writer": "agent",
        "expires_ms": None,
    }
    missing = anna.run_in_process("kv", "get", "flags/a\n")
    assert (missing.returncode, missing.stdout) == (1, "")
    _, metrics = http_request(agent, "/metrics")
    assert "gossipchat_kv_keys 1.0" in metrics
    size = 700 + len("blob") + len("agent") + len(binary) + 700 + len("flags/a\n")
    assert f"gossipchat_kv_size_bytes {size}.0" in metrics

    kv(agent, "put", "presence", "here", "--ttl=0.1")
    lab.wait_for(lambda: not kv(agent, "list", "presence"))
    for ttl in ("0", "nan", "inf"):
        assert agent.run_in_process("kv", "put", "a", "b", "--ttl", ttl).returncode == 2
    assert (
        agent.run_in_process("kv", "put", "a", "b", "--ttl=1", "--owned").returncode
        == 2
    )
    assert pipe(agent, "put", "blob", "-", stdin=bytes(30_001)).returncode == 2
    assert "only copy" not in agent.run_in_process("stop").stderr


def test_isolated_node_needs_stale_and_its_only_copy_survives_in_a_backup(
    lab: Lab,
) -> None:
    agent = lab.start("agent", "--no-chat", "--seed=127.0.0.1:1")
    archive = str(lab.home / "backup.zip")

    with connect(agent.data_dir) as client:
        client.send(schema.KvPutRequest(key="early", value=b""))
        client.request(schema.KvPutRequest(key="flag", value=b"on", stale=True))
        assert kv(agent, "list", "--stale") == "flag\ton\n"
    agent.run_json("backup", archive)
    stopped = agent.run_in_process("stop")
    restored = lab.run_client("restore", archive, f"--data={lab.home / 'copy'}")

    assert "writes to the key-value store from agent" in stopped.stderr
    assert restored.returncode == 0, restored
    assert kv(lab.start("copy", "--no-chat"), "list") == "flag\ton\n"


def test_node_does_not_warn_that_it_has_the_only_copy_of_an_owned_value(
    lab: Lab,
) -> None:
    agent = lab.start("agent", "--no-chat", "--seed=127.0.0.1:1")
    kv(agent, "put", "--owned", "--stale", "service", "here")

    assert "key-value store" not in agent.run_in_process("stop").stderr
    assert not agent.log_lines("latest writes")


def test_watcher_that_does_not_read_skips_to_the_last_values(lab: Lab) -> None:
    """The values are several times what the buffers and the client's window hold."""
    agent = lab.start("agent", "--no-chat")
    keys = [f"{number:03}" for number in range(300)]

    def write_all(value: bytes) -> None:
        with connect(agent.data_dir) as writer:
            for key in keys:
                writer.send(schema.KvPutRequest(key=key, value=value))
            for _ in keys:
                assert writer.next_response().error is None

    write_all(b"1" * 30_000)
    with connect(agent.data_dir) as reader:
        changes = reader.stream(schema.KvWatchRequest())
        seen = list(islice(changes, 1))
        write_all(b"2" * 30_000)
        write_all(b"3")
        while sum(change.value == b"3" for change in seen) < len(keys):
            seen.append(next(changes))

    assert len(seen) < 2 * len(keys)


def test_node_enters_a_team_only_without_live_keys_and_then_has_no_store(
    lab: Lab,
) -> None:
    anna = start_alone(lab, "anna")
    bert = start_alone(lab, "bert", "--no-chat")
    for node in (anna, bert):
        kv(node, "put", "flag", "on")

    with pytest.raises(RefusedError, match="key-value store has keys"):
        anna.request("create_team")
    kv(anna, "delete", "flag")
    anna.create_team()
    code = anna.request("invite")["code"]
    with pytest.raises(RefusedError, match="key-value store has keys"):
        bert.stream("accept", code=code)
    kv(bert, "delete", "flag")
    bert.accept(code)

    for node in (anna, bert):
        for words in (["get", "a"], ["put", "a", "b"], ["list"], ["watch", "--stale"]):
            refused = node.run_in_process("kv", *words)
            assert refused.returncode == 1
            assert "a team has no key-value store" in refused.stderr


def test_server_is_added_to_a_team_only_without_live_keys(lab: Lab) -> None:
    anna = found_team(lab, "anna")
    hub = start_server(lab, "hub", "--no-certificate", "--web=tcp:0")
    kv(hub, "put", "flag", "on")

    refused = paste_server_code(anna, hub.code())

    assert "the server's key-value store has keys" in refused.stderr
    assert anna.status()["team"]["devices"] == 1
    kv(hub, "delete", "flag")
    add_server(anna, hub)
