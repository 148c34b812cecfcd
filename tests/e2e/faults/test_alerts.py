"""
Real nodes are scraped during disasters, and promtool says which alerts of
docs/alerts.yml fire. Each round of scrapes counts as a minute; in a soak it is one.
"""

import json
import os
import re
import shutil
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.frontends.metrics import MetricsFrontend
from gossipchat.node.api import NodeStatus
from tests.e2e.harness import Lab, NodeProcess, pause
from tests.e2e.harness.namespaces import OPEN, NamespaceLab
from tests.e2e.storage.test_disks import fill, small_disk
from tests.fakes import FakeNode

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(not shutil.which("promtool"), reason="no promtool: see .ci/run"),
]
paced = pytest.mark.parametrize(
    "minute", [0.2, pytest.param(60, marks=pytest.mark.soak)]
)

DOCS = Path(__file__).parents[3] / "docs"
METRICS = ("--metrics", "tcp:0")
FIRING = 'ALERTS{alertstate="firing"}'
HTTP = r'exec 3<>/dev/tcp/127.0.0.1/$0; printf "$1 HTTP/1.0\r\n\r\n" >&3; cat <&3'


def port_of(node: NodeProcess) -> int:
    return int(urlsplit(node.status()["frontends"]["metrics"]).port)


def get(node: NodeProcess, path: str, method: str = "GET") -> tuple[int, str]:
    """Status and text, asked from the node's own machine."""
    words = ("bash", "-c", HTTP, str(port_of(node)), f"{method} {path}")
    ran = node.lab.run(*node.lab.command_prefix(node.name), *words)
    head, _, text = ran.stdout.partition("\n\n")
    return int(head.split()[1]), text


def samples(text: str) -> dict[str, float]:
    rows = (row.rpartition(" ") for row in text.splitlines() if row[0] != "#")
    return {series: float(value) for series, _, value in rows}


def metric(node: NodeProcess, series: str) -> float:
    return samples(get(node, "/metrics")[1])[f"gossipchat_{series}"]


class Recording:
    """What Prometheus would have of *nodes*, and what it should make of that."""

    def __init__(self, lab: Lab, nodes: Sequence[NodeProcess], minute: float) -> None:
        self._lab, self._nodes, self._minute = lab, nodes, minute
        self._now = -1
        self._series: dict[str, dict[int, float]] = defaultdict(dict)
        self._checks: list[object] = []
        self._fired: set[str] = set()

    def record(self, minutes: int, each: Callable[[], object] = lambda: None) -> None:
        """Do *each*, then scrape those that run; so many times."""
        for _ in range(minutes):
            ends = time.monotonic() + self._minute
            each()
            self._now += 1
            for node in self._nodes:
                if node.process.poll() is None:
                    self._scrape(node)
            pause(ends - time.monotonic())

    def _scrape(self, node: NodeProcess) -> None:
        for series, value in samples(get(node, "/metrics")[1]).items():
            name, _, labels = series.rstrip("}").partition("{")
            whole = f'{name}{{job="chat",instance="{node.name}",{labels}}}'
            self._series[whole][self._now] = value

    def fire(self, **alerts: Sequence[NodeProcess]) -> None:
        """These fire now, for these nodes; and none has so far that was never named."""
        now = {
            f'{{alertname="Gossipchat{alert}",instance="{node.name}"}}'
            for alert, nodes in alerts.items()
            for node in nodes
        }
        self._fired |= now
        each = "count by (alertname, instance) ({})"
        self.expect(each.format(FIRING), now)
        self.expect(each.format(f"max_over_time({FIRING}[1d])"), self._fired)

    def calm_down(self, minutes: int) -> None:
        """All get whole, and so many *minutes* later nothing fires."""
        self._lab.wait_for_each(
            self._nodes, lambda n: n.status()["healthy"], "whole", 90
        )
        self._lab.wait_for_all_alive(self._nodes)
        self.record(minutes)
        self.fire()

    def expect(self, expression: str, labels: set[str]) -> None:
        """*expression* is 1 now for each of *labels*, and has no other result."""
        wanted = [{"labels": one, "value": 1} for one in sorted(labels)]
        check = {"expr": expression, "exp_samples": wanted}
        self._checks.append({"eval_time": f"{self._now}m", **check})

    def check(self) -> None:
        """Let promtool judge."""
        series = []
        for name, at in self._series.items():
            values = (str(at.get(minute, "stale")) for minute in range(self._now + 1))
            series.append({"series": name, "values": " ".join(values)})
        recorded = {"interval": "1m", "input_series": series}
        test = {**recorded, "promql_expr_test": self._checks}
        whole = {"rule_files": [str(DOCS / "alerts.yml")], "tests": [test]}
        (self._lab.home / "recorded.yml").write_text(json.dumps(whole))
        ran = self._lab.run("promtool", "test", "rules", "recorded.yml")
        assert ran.returncode == 0, ran


@paced
def test_a_split_fires_two_alerts_a_crash_one_and_probes_see_neither(
    wired: NamespaceLab, minute: float
) -> None:
    nodes = wired.cluster(*"abcde", options=(*OPEN, *METRICS))
    seen = Recording(wired, nodes, minute)
    seen.record(1)
    wired.partition("ab", "cde")
    lost = {node: set("cde" if node.name in "ab" else "ab") for node in nodes}
    wired.wait_for_each(nodes, lambda one: one.names("dead") == lost[one], "split", 90)
    seen.record(3, lambda: nodes[0].say("anybody?"))
    seen.fire()
    seen.record(3)
    seen.fire(MemberDead=nodes, ClusterSplit=nodes)
    for path in ("/livez", "/readyz"):
        assert {get(one, path)[0] for one in nodes} == {200}
    wired.heal()
    seen.calm_down(2)
    rest = nodes[:3]
    nodes[3].stop()
    nodes[4].kill()
    wired.wait_for_each(rest, lambda node: "e" in node.names("dead"), "e is dead")
    seen.record(6)
    seen.fire(MemberDead=rest)
    seen.check()


@paced
def test_a_flood_of_nonsense_fires_its_alert_and_one_of_talk_none(
    lab: Lab, minute: float
) -> None:
    anna, bert, _ = nodes = lab.cluster(
        *"abc", options=(*METRICS, *lab.no_rate_limit())
    )
    seen = Recording(lab, nodes, minute)

    def talk() -> None:
        said = metric(anna, "entries")
        lab.wait_for_each(nodes, lambda one: metric(one, "entries") >= said, "it came")
        with anna.connect() as client:
            asked = [client.send("say", room="logs", text="x") for _ in range(250)]
            assert all("ok" in one for one in client.wait_for_responses(asked))

    def nonsense() -> None:
        dropped = 'dropped_total{reason="undecodable"}'
        enough = metric(bert, dropped) + 2500

        def sent() -> bool:
            with socket.socket(type=socket.SOCK_DGRAM) as stranger:
                for _ in range(2500):
                    stranger.sendto(b"\xee" + os.urandom(40), bert.socket_address)
            return metric(bert, dropped) >= enough

        lab.wait_for(sent, "the nonsense is counted")

    seen.record(1)
    seen.record(1, nonsense)  # a burst is no flood
    seen.record(5, talk)
    seen.calm_down(4)
    seen.record(7, lambda: [flood() for flood in (nonsense, talk)])
    seen.fire(Flooded=[bert])
    for panel in json.loads((DOCS / "dashboard.json").read_text())["panels"]:
        query = panel["targets"][0]["expr"].replace("$__rate_interval", "15m")
        query = re.sub(r"\$\w+", ".*", query)
        seen.expect(f"count({query} >= 0) > bool 0", {"{}"})
    seen.calm_down(4)
    seen.check()


@paced
def test_a_full_disk_fires_two_alerts_for_that_node_alone(
    lab: Lab, minute: float
) -> None:
    with small_disk(lab.home / "bert", "8m"):
        anna, bert = nodes = lab.cluster("anna", "bert", options=METRICS)
        seen = Recording(lab, nodes, minute)
        seen.record(1)
        filler = fill(bert.data_dir)
        lab.wait_for(
            lambda: bert.run_in_process("say", "lobby", "x" * 3000).returncode,
            "refused",
        )
        anna.say("x" * 6000)  # something smaller might still find room
        lab.wait_for(lambda: metric(bert, "entries_missing"), "bert lacks it", 90)
        seen.record(3)
        seen.fire(StoreFailing=[bert])
        seen.record(11)
        seen.fire(StoreFailing=[bert], EntriesMissing=[bert])
        assert [get(one, "/readyz")[0] for one in nodes] == [200, 503]
        assert get(bert, "/livez")[0] == 200
        assert "disk" in bert.run_in_process("status", "--check").last_line
        lab.assert_holds(lambda: not metric(bert, "store_up"), "it stays down", 6)
        assert bert.output().count("[error] cannot store messages: ") in (1, 2)
        filler.unlink()
        seen.calm_down(4)
        assert get(bert, "/readyz")[0] == 200
    seen.check()


LIBRARY = """
import asyncio, gossipchat
async def main():
    async with gossipchat.Cluster(chat={chat}, data="program") as cluster:
        print(await cluster.metrics(), end="")
asyncio.run(main())
"""


@pytest.mark.parametrize("chat", [True, False])
def test_names_suit_promtool_and_are_those_of_docs_and_library(
    lab: Lab, chat: bool
) -> None:
    _, text = get(lab.start("anna", *METRICS, *["--no-chat"] * (not chat)), "/metrics")
    ran = lab.run("promtool", "check", "metrics", stdin=text)
    assert ran.returncode == 0, ran
    names = re.compile(r"# TYPE gossipchat_(\w+)").findall
    page = (DOCS / "reference" / "metrics.md").read_text()
    assert [name for name in names(text) if f"`{name}`" not in page] == []
    own = lab.run("python", "-c", LIBRARY.format(chat=chat)).stdout
    assert names(own) == names(text)
    assert bool(samples(own).get("gossipchat_store_size_bytes")) == chat


def test_strangers_keep_no_probe_out(lab: Lab) -> None:
    anna = lab.start("anna", *METRICS)
    where = "127.0.0.1", port_of(anna)
    with ExitStack() as idle:
        odd = b"", b"\x16\3\1", b"A" * 99_999, b"GET /metrics HTTP/1.0\n\n"
        for sent in odd * 50:
            with suppress(ConnectionError):
                idle.enter_context(socket.create_connection(where)).sendall(sent)
        assert get(anna, "/readyz?verbose") == (200, "ok\n")
        assert get(anna, "/livez", "HEAD") == (200, "")
        assert get(anna, "/metrics", "POST")[0] == 405
        assert get(anna, "/")[0] == 404
        assert anna.stop() == 0


def test_a_node_that_leaves_is_not_ready() -> None:
    class Leaving(FakeNode):
        def status(self) -> Deferred[NodeStatus]:
            return super().status().addCallback(replace, is_leaving=True)

    face, answers = MetricsFrontend(Leaving(), "tcp:0", DOCS, None), list[object]()
    for path in (b"/readyz", b"/livez"):
        Deferred.fromCoroutine(face.respond(b"GET", path)).addBoth(answers.append)
    assert answers == [(503, "this node is leaving\n"), (200, "ok\n")]


def test_what_is_off_is_not_imported(lab: Lab) -> None:
    lab.command_prefixes["anna"] = ("env", "PYTHONPROFILEIMPORTTIME=1")
    said = lab.start("anna").output()
    assert "gossipchat.node.service" in said
    assert re.findall(r"prometheus_client|\.metrics|node\.handlers", said) == []
