"""Test ``gossipchat request``, and the handlers with which a node answers."""

import json
import os
import re
import signal
import sys
from base64 import b64decode
from functools import partial
from pathlib import Path

import pytest

from gossipchat import Cluster, RemoteError, RequestLostError, WaitTimeoutError
from gossipchat.api import schema
from gossipchat.client import connect
from testbed.lab import Lab, NodeProcess
from testbed.lab.lab_process import Program
from testbed.lab.namespaces import OPEN, NamespaceLab
from testbed.lab.nat import NatLab
from testbed.lab.remote_team import RemoteTeam
from tests.modes import both_modes

pytestmark = pytest.mark.processes

GUIDE = Path(__file__).resolve().parents[3] / "docs" / "how-to" / "send-requests.md"

HANDLERS = (
    "query:echo=echo noise >&2; cat",
    "query:broken=echo no such disk >&2; exit 3",
    "query:slow=sleep 1",
    'query:nested=n=$(cat); [ "$n" = 0 ] && echo done || gossipchat request nested 0'
    " --member $SERF_SELF_NAME",
    'query:outer,query:inner=[ "$SERF_QUERY_NAME" = inner ] && echo done ||'
    " gossipchat request inner --member $SERF_SELF_NAME",
    "query:stopped=kill $$",
    'query:key=printf %s "${GOSSIPCHAT_QUERY_KEY-none}"',
    "query=echo a handler for every query",
)

TERMINATED_WORKER = """
import asyncio, signal, sys
from gossipchat import AsyncCluster, leave_on_sigterm

async def main():
    cluster = AsyncCluster(name="worker", seeds=[sys.argv[1]], tags={"role": "w"})

    async def work(request):
        signal.raise_signal(signal.SIGTERM)
        if request.payload == b"hang":
            await asyncio.Event().wait()
        return await asyncio.wait_for(cluster.request("work", member="caller"), 60)

    cluster.answer("work", work)
    async with cluster:
        try:
            await cluster.gone()
        finally:
            await cluster.request("work", member="caller")
            print("cleaned up")

leave_on_sigterm()
asyncio.run(main())
"""

WEB_SERVERS = """
import sys
from twisted.internet import reactor
from gossipchat import TwistedCluster

def serve(name):
    def dump(request):
        if name == "failing":
            raise OSError("disk full\\x1b[2J\\nweb0: fine")
        return request.payload or name.encode().ljust(100_000, b"\\xff")

    member = TwistedCluster(name=name, seeds=[sys.argv[1]], tags={"role": "web"})
    member.answer("dump", dump)
    member.start()

for name in sys.argv[2:]:
    reactor.callWhenRunning(serve, name)
reactor.run()
"""


@pytest.mark.parametrize(
    ("count", "timeout"), [(3, "3"), pytest.param(32, "10", marks=pytest.mark.soak)]
)
def test_request_to_all_gets_large_replies_and_names_the_failing_and_the_frozen(
    lab: Lab, count: int, timeout: str
) -> None:
    node = lab.start("anna", "--no-chat")
    good = [f"web{number}" for number in range(count)]

    def has_alive(expected: int) -> bool:
        return list(node.members().values()) == ["alive"] * expected

    command = (sys.executable, "-c", WEB_SERVERS, node.address)
    frozen = Program(lab, "frozen", (*command, "frozen"))
    frozen.launch()
    names = ["failing", *good]
    # One reactor would fall behind if all of the members joined on it at once.
    for start in range(0, len(names), 7):
        batch = names[start : start + 7]
        Program(lab, batch[0], (*command, *batch)).launch()
        lab.wait_for(partial(has_alive, 2 + start + len(batch)))
    ask = ("request", "dump", "--all", "--tag", "role=web")

    text = node.run_in_process(*ask, "one\ntwo\x1b[2J\n")
    frozen.freeze()
    result = node.run_in_process(*ask, "--json", "--timeout", timeout)

    assert (text.returncode, text.stderr) == (
        1,
        "gossipchat: the request did not succeed on failing\n",
    )
    assert "web0: one\nweb0: two\\x1b[2J\n" in text.stdout
    assert (
        "failing failed: request 'dump' failed on failing: OSError: disk"
        " full\\x1b[2J\\nweb0: fine\n"
    ) in text.stdout
    assert result.returncode == 1
    assert (
        result.stderr
        == "gossipchat: the request did not succeed on failing and frozen\n"
    )
    rows = {row["member"]: row for row in map(json.loads, result.stdout.splitlines())}
    assert rows.pop("failing")["error"]["kind"] == "remote"
    assert rows.pop("frozen")["error"]["kind"] in ("timeout", "lost", "refused")
    assert {name: b64decode(row["payload"]) for name, row in rows.items()} == {
        name: name.encode().ljust(100_000, b"\xff") for name in good
    }


def test_node_answers_with_the_exact_output_of_the_handler_that_names_the_request(
    lab: Lab,
) -> None:
    options = [word for each in HANDLERS for word in ("--event-handler", each)]
    anna = lab.start("anna", "--no-chat")
    ben = lab.start(
        "ben", "--no-chat", "--seed", anna.address, "--tag", "role=w", *options
    )
    lab.wait_for_all_alive([anna, ben])
    assert anna.member("ben")["is_responding"] is True

    assert anna.run_cli("request", "echo", "hi", "--tag", "role=w").stdout == "hi"
    assert anna.run_json("request", "echo", "--key", "k", "--retry") == [
        {"member": "ben", "payload": ""}
    ]
    for words, key in ((["--key", "a é"], "a é"), ([], "none")):
        assert anna.run_cli("request", "key", "--tag", "role=w", *words).stdout == key
    assert anna.run_cli("request", "nested", "1").stdout == "done\n"
    assert anna.run_cli("request", "outer").stdout == "done\n"
    everybody = ("request", "echo", "hi", "--all", "--tag")
    assert anna.run_cli(*everybody, "role=w").stdout == "ben: hi\n"
    nobody = anna.run_in_process(*everybody, "role=db")
    assert nobody.returncode == 1 and "no live member has the tags" in nobody.stderr
    for option in (["--member", "ben"], ["--key", "k"], ["--retry"]):
        conflict = anna.run_in_process("request", "echo", "--all", *option)
        assert conflict.returncode == 2 and "cannot be combined" in conflict.stderr
    assert anna.run_in_process("request", "", "--all").returncode == 2
    refused = anna.run_in_process("request", "other", "--member", "ben")
    assert refused.returncode == 1
    assert "was not run: ben refused it: it has no handler" in refused.stderr

    payload = bytes(range(256)) * (1 << 14)
    with connect(anna.data_dir) as client:
        reply = client.request(schema.RemoteCallRequest(name="echo", payload=payload))
        assert reply.payload == payload
        with pytest.raises(RemoteError, match="exit status 3: no such disk") as failure:
            client.request(schema.RemoteCallRequest(name="broken"))
        assert failure.value.member == "ben"
        with pytest.raises(RequestLostError, match="ben stopped its handler"):
            client.request(schema.RemoteCallRequest(name="stopped"))
        with pytest.raises(WaitTimeoutError):
            client.request(schema.RemoteCallRequest(name="slow", timeout=0.1))


def test_node_that_has_not_joined_does_not_take_itself_for_the_cluster(
    lab: Lab,
) -> None:
    seed = lab.start("seed", "--no-chat")
    seed.leave()
    options = ("--no-chat", "--seed", seed.address, "--event-handler", HANDLERS[0])

    anna = lab.start("anna", *options)

    for option in (["--key", "k"], ["--all"]):
        result = anna.run_in_process("request", "echo", *option)
        assert result.returncode == 1 and "has not joined" in result.stderr


def test_cache_of_the_guide_answers_a_program_and_the_command(lab: Lab) -> None:
    node = lab.start("anna", "--no-chat")
    text = GUIDE.read_text("utf-8").replace("127.0.0.1:7946", node.address)
    server, client, *_ = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    (lab.home / "cache.py").write_text(server, encoding="utf-8")
    with (lab.home / "cache.log").open("wb") as output:
        lab.spawn(sys.executable, "cache.py", output=output)
    lab.wait_for(lambda: len(node.members()) == 2)

    result = lab.run(sys.executable, "-c", client)

    assert (result.stdout, result.stderr) == ("b'Ada'\n", "")
    asked = node.run_cli(
        "request", "get", "user/1", "--key", "shard-22", "--tag", "role=cache"
    )
    assert asked.stdout == "Ada"


def warning_codes(node: NodeProcess) -> list[str]:
    return [warning["code"] for warning in node.status()["warnings"]]


@pytest.mark.full
def test_hung_command_is_reported_and_refuses_requests_until_it_ends(lab: Lab) -> None:
    fifo = lab.home / "fifo"
    os.mkfifo(fifo)
    handler = f'query:job=[ "$(cat)" != hang ] || cat {fifo}'
    node = lab.start("anna", "--no-chat", "--event-handler", handler)
    node.run_in_process("request", "job", "hang", "--timeout", "1")

    lab.wait_for(lambda: warning_codes(node) == ["handler_stuck"])

    assert "is stuck" in node.run_in_process("request", "job").stderr
    fifo.write_bytes(b"")
    lab.wait_for(lambda: not warning_codes(node))
    node.run_cli("request", "job")


@pytest.mark.full
def test_link_without_tcp_is_reported_until_a_third_member_relays(
    wired: NamespaceLab,
) -> None:
    options = ("--no-chat", *OPEN, "--event-handler", HANDLERS[0])
    anna = wired.start("anna", *options)
    ben = wired.start("ben", "--seed", anna.address, *options)
    wired.wait_for_all_alive([anna, ben])
    pair = f"{{ {wired.host_of('anna')}, {wired.host_of('ben')} }}"
    rule = f"ip saddr {pair} ip daddr {pair} meta l4proto tcp"
    wired.network.packet_filter.drop_matching(wired.host_of("anna"), rule)
    words = ("request", "echo", "hi", "--member", "ben", "--timeout", "60")

    assert "although it answers pings" in anna.run_in_process(*words).stderr
    assert "path_blocked" in warning_codes(anna)

    cleo = wired.start("cleo", "--seed", anna.address, *options)
    wired.wait_for_all_alive([anna, ben, cleo])
    wired.wait_for(lambda: anna.run_in_process(*words).stdout == "hi")
    assert cleo.counter("transfers.forwarded") > 0
    assert "path_blocked" not in warning_codes(anna)


@pytest.mark.promise("nat")
def test_large_request_crosses_two_nats(internet: NatLab) -> None:
    team = RemoteTeam.start(internet)
    team.cleo.leave()
    team.cleo.options += ("--event-handler", HANDLERS[0])
    team.cleo.start()
    internet.wait_for_all_alive(team.nodes)
    request = schema.RemoteCallRequest(name="echo", payload=bytes(2 << 20), timeout=60)

    with connect(team.anna.data_dir) as client:
        reply = client.request(request, timeout=None)

    assert (reply.member, reply.payload) == ("cleo", request.payload)
    assert team.hub.counter("transfers.forwarded") > 0


@pytest.mark.parametrize(
    "payload", [b"", pytest.param(b"hang", marks=pytest.mark.full)]
)
@both_modes
def test_sigterm_lets_a_coroutine_reply_or_else_reroutes_its_request(
    lab: Lab, payload: bytes
) -> None:
    with Cluster(name="caller", tags={"role": "w"}) as caller:
        caller.answer("work", lambda request: request.source.encode())
        command = (sys.executable, "-uc", TERMINATED_WORKER, str(caller.address))
        worker = Program(lab, "worker", command)
        worker.launch()
        lab.wait_for(lambda: len(caller.members()) == 2)
        key = next(key for key in map(str, range(99)) if caller.owner(key) == "worker")

        reply = caller.request("work", payload, key=key, retry=True, timeout=60)

        assert reply == (b"caller" if payload else b"worker")
        assert worker.wait_for_exit() == 128 + signal.SIGTERM
        assert worker.output() == "cleaned up\n"
