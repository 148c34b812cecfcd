"""
Tests for the metrics endpoint and the alert rules in docs/alerts.yml.

Real nodes are scraped during faults, and promtool evaluates the rules against the
samples. Each round of scrapes counts as one minute. Only the soak variants wait a real
minute between rounds.
"""

import json
import os
import re
import shutil
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred

from gossipchat.base.warnings import SEVERITIES
from gossipchat.server.frontend_addresses import FrontendAddresses
from gossipchat.server.metrics import MetricsFrontend
from testbed.lab import Lab, NodeProcess, pause
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.disks import fill, small_disk
from testbed.lab.irc import connect_as_owner
from testbed.lab.metrics import METRICS, http_request, metrics_port
from testbed.lab.namespaces import OPEN, NamespaceLab
from testbed.lab.terminal import PtyProcess
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(not shutil.which("promtool"), reason="no promtool: see .ci/run"),
]
fast_and_real_time = pytest.mark.parametrize(
    "minute", [0.2, pytest.param(60, marks=pytest.mark.soak)]
)

DOCS = Path(__file__).parents[3] / "docs"
FIRING = 'ALERTS{alertstate="firing"}'


def parse_samples(text: str) -> dict[str, float]:
    rows = (row.rpartition(" ") for row in text.splitlines() if row[0] != "#")
    return {series: float(value) for series, _, value in rows}


def metric(node: NodeProcess, series: str) -> float:
    return parse_samples(http_request(node, "/metrics")[1])[f"gossipchat_{series}"]


class Recording:
    """Scraped time series, together with expectations for promtool to check."""

    def __init__(self, lab: Lab, nodes: Sequence[NodeProcess], minute: float) -> None:
        self._lab = lab
        self._nodes = nodes
        self._minute = minute
        self._now = -1
        self._series: dict[str, dict[int, float]] = defaultdict(dict)
        self._checks: list[object] = []
        self._fired: set[str] = set()

    def record(self, minutes: int, action: Callable[[], object] = lambda: None) -> None:
        """
        Scrape the running nodes' metrics several times, calling `action` before each.
        """
        for _ in range(minutes):
            deadline = time.monotonic() + self._minute
            action()
            self._now += 1
            for node in self._nodes:
                if node.process.poll() is None:
                    self._scrape(node)
            pause(deadline - time.monotonic())

    def _scrape(self, node: NodeProcess) -> None:
        for series, value in parse_samples(http_request(node, "/metrics")[1]).items():
            name, _, labels = series.rstrip("}").partition("{")
            labeled = f'{name}{{job="chat",instance="{node.name}",{labels}}}'
            self._series[labeled][self._now] = value

    def expect_alerts(self, **alerts: Sequence[NodeProcess]) -> None:
        """
        Expect exactly these alerts to be firing now, on the given nodes.

        Also expect that every alert that fired earlier was named in this call or in a
        previous one.
        """
        firing = {
            f'{{alertname="Gossipchat{alert}",instance="{node.name}"}}'
            for alert, nodes in alerts.items()
            for node in nodes
        }
        self._fired |= firing
        template = "group by (alertname, instance) ({})"
        self.expect(template.format(FIRING), firing)
        self.expect(template.format(f"max_over_time({FIRING}[1d])"), self._fired)

    def expect_recovery(self, minutes: int) -> None:
        """
        Wait until no node has a warning that the rules follow, and expect no alerts
        `minutes` later.

        Being healthy is not enough. A flooded node is `overloaded` for 15 real seconds,
        which is longer than the 15 recorded minutes that fire an alert.
        """

        def has_recovered(node: NodeProcess) -> bool:
            return all(SEVERITIES[code] == "info" for code in node.warning_codes())

        self._lab.wait_for_each(self._nodes, has_recovered, "all nodes recover", 90)
        self._lab.wait_for_all_alive(self._nodes)
        self.record(minutes)
        self.expect_alerts()

    def expect(self, expression: str, labels: set[str]) -> None:
        """Expect the expression to equal 1 now for exactly the given label sets."""
        expected = [{"labels": label_set, "value": 1} for label_set in sorted(labels)]
        check = {"expr": expression, "exp_samples": expected}
        self._checks.append({"eval_time": f"{self._now}m", **check})

    def check(self) -> None:
        """Run promtool on the recorded series and assert that all expectations hold."""
        series = []
        for name, values_by_minute in self._series.items():
            values = (
                str(values_by_minute.get(minute, "stale"))
                for minute in range(self._now + 1)
            )
            series.append({"series": name, "values": " ".join(values)})
        recorded = {"interval": "1m", "input_series": series}
        test = {**recorded, "promql_expr_test": self._checks}
        test_file = {"rule_files": [str(DOCS / "alerts.yml")], "tests": [test]}
        (self._lab.home / "recorded.yml").write_text(json.dumps(test_file))
        result = self._lab.run("promtool", "test", "rules", "recorded.yml")
        assert result.returncode == 0, result


@fast_and_real_time
def test_partition_and_crash_fire_alerts_but_health_checks_still_pass(
    wired: NamespaceLab, minute: float
) -> None:
    nodes = wired.cluster(*"abcde", options=(*OPEN, *METRICS))
    recording = Recording(wired, nodes, minute)
    recording.record(1)

    wired.partition("ab", "cde")
    unreachable = {node: set("cde" if node.name in "ab" else "ab") for node in nodes}
    wired.wait_for_each(
        nodes,
        lambda node: node.names("dead") == unreachable[node],
        "the partition is detected",
        90,
    )
    recording.record(1, lambda: nodes[0].say("anybody?"))
    recording.expect_alerts()
    recording.record(5)
    recording.expect_alerts(Unhealthy=nodes, ClusterSplit=nodes)
    for path in ("/livez", "/readyz"):
        assert {http_request(node, path)[0] for node in nodes} == {200}

    wired.heal()
    recording.expect_recovery(2)

    survivors = nodes[:3]
    nodes[3].stop()
    nodes[4].kill()
    wired.wait_for_each(survivors, lambda node: "e" in node.names("dead"), "e is dead")
    recording.record(6)
    recording.expect_alerts(Unhealthy=survivors)
    recording.check()


@fast_and_real_time
def test_flood_alert_fires_for_sustained_garbage_but_not_for_heavy_chat(
    lab: Lab, minute: float
) -> None:
    anna, bert, _ = nodes = lab.cluster(
        *"abc", options=(*METRICS, *lab.no_rate_limit())
    )
    recording = Recording(lab, nodes, minute)

    def send_messages() -> None:
        entries = metric(anna, "entries")
        lab.wait_for_each(
            nodes,
            lambda node: metric(node, "entries") >= entries,
            "earlier messages arrive",
        )
        with anna.connect() as client:
            request_ids = [
                client.send("say", room="logs", text="x") for _ in range(250)
            ]
            assert all(
                "ok" in response for response in client.wait_for_responses(request_ids)
            )

    def send_garbage() -> None:
        dropped = 'dropped_total{reason="undecodable"}'
        target = metric(bert, dropped) + 2500

        def send_burst() -> bool:
            for _ in range(2500):
                attacker.sendto(b"\xee" + os.urandom(40), bert.socket_address)
            return metric(bert, dropped) >= target

        # The node does not even decode a datagram whose socket has been closed.
        with socket.socket(type=socket.SOCK_DGRAM) as attacker:
            lab.wait_for(send_burst, "the garbage is counted")

    def send_both() -> None:
        send_garbage()
        send_messages()

    recording.record(1)
    recording.record(1, send_garbage)  # A single burst must not fire the alert.
    recording.record(5, send_messages)
    recording.expect_recovery(4)
    recording.record(7, send_both)
    recording.expect_alerts(Flooded=[bert])

    # Every dashboard panel must have data.
    for panel in json.loads((DOCS / "dashboard.json").read_text())["panels"]:
        query = panel["targets"][0]["expr"].replace("$__rate_interval", "15m")
        query = re.sub(r"\$\w+", ".*", query)
        recording.expect(f"count({query} >= 0) > bool 0", {"{}"})
    recording.expect_recovery(4)
    recording.check()


@fast_and_real_time
def test_full_disk_fires_alerts_and_only_that_node_fails_the_readiness_probe(
    lab: Lab, minute: float
) -> None:
    with small_disk(lab.home / "bert", "8m"):
        anna, bert = nodes = lab.cluster("anna", "bert", options=METRICS)
        recording = Recording(lab, nodes, minute)
        recording.record(1)

        filler = fill(bert.data_dir)
        lab.wait_for(
            lambda: bert.run_in_process("say", "lobby", "x" * 3000).returncode,
            "a message is rejected",
        )
        anna.say("x" * 6000)  # A shorter message might still fit on the disk.
        lab.wait_for(
            lambda: metric(bert, "entries_missing"), "bert reports missing entries", 90
        )
        lab.wait_for(
            lambda: "member_cannot_store" in anna.warning_codes(), "anna is warned"
        )
        recording.record(3)
        recording.expect_alerts(Unhealthy=nodes)
        recording.record(11)
        recording.expect_alerts(Unhealthy=nodes, EntriesMissing=[bert])
        assert [http_request(node, "/readyz")[0] for node in nodes] == [200, 503]
        assert http_request(bert, "/livez")[0] == 200
        assert "disk" in bert.run_in_process("status", "--check").last_line
        lab.assert_holds(
            lambda: "storage_failing" in bert.warning_codes(), "storage stays down", 6
        )
        assert bert.output().count("[error] cannot store messages: ") in (1, 2)

        filler.unlink()
        lab.wait_for(lambda: not metric(bert, "entries_missing"), "bert caught up", 90)
        recording.expect_recovery(4)
        assert http_request(bert, "/readyz")[0] == 200
    recording.check()


def test_refusal_fires_an_alert_but_does_not_fail_the_readiness_probe(lab: Lab) -> None:
    settings = lab.config_option("replication.max_feeds = 1")
    anna = lab.start("anna", *METRICS, *settings)
    bert = lab.start("bert", *METRICS, "--seed", anna.address)
    recording = Recording(lab, [anna, bert], minute=0)

    lab.wait_for(
        lambda: "no room for more feeds" in str(anna.status()["warnings"]),
        "anna refuses messages",
    )

    recording.record(7)
    recording.expect_alerts(Unhealthy=[anna])
    recording.check()
    assert http_request(anna, "/readyz")[0] == 200


@pytest.mark.xdist_group("second browser")
def test_blocked_links_fire_alerts_and_warn_every_client_until_they_work_again(
    wired: NamespaceLab,
) -> None:
    """A firewall drops Cleo's TCP traffic, while her pings keep her alive."""
    options = (*METRICS, *WEB_UI_OPTIONS, "--irc", "tcp:0")
    team = TeamBuilder.of("anna", "bert", "cleo")
    anna, _, cleo = nodes = wired.start_team(team, options=options)
    wired.wait_for_each(nodes, lambda node: node.links() == 2, "all links are open")
    recording = Recording(wired, nodes, minute=0)

    with ExitStack() as clients:

        def start_client(*words: str) -> PtyProcess:
            command = ("gossipchat", *words, "--data", str(cleo.data_dir))
            return clients.enter_context(closing(PtyProcess(wired, *command)))

        tail = start_client("tail", "--follow")
        plain = start_client("chat", "--plain")
        irc = clients.enter_context(closing(connect_as_owner(cleo)))
        wired.network.packet_filter.drop_matching(
            wired.host_of("cleo"), "meta l4proto tcp"
        )
        anna.say("the database is down")
        (ui,) = clients.enter_context(open_browsers(cleo))
        wired.wait_for_each(
            nodes,
            lambda node: "not_delivering" in node.warning_codes(),
            "both sides warn",
            120,
        )

        cause = "a firewall is probably blocking"
        check = cleo.run_in_process("status", "--check")
        assert check.returncode == 1
        assert cause in check.last_line
        for client in (tail, plain, irc):
            client.wait_for("are not getting through")
        ui.wait_for_text(cause, ".warning-banner")
        ui.wait_for_text("Not delivering", ".status-pill")
        for path in ("/livez", "/readyz"):
            assert http_request(cleo, path)[0] == 200
        recording.record(7)
        recording.expect_alerts(Unhealthy=nodes)

        wired.heal()
        wired.wait_for_each(
            nodes,
            lambda node: "not_delivering" not in node.warning_codes(),
            "links work",
            90,
        )
        recording.expect_recovery(1)
        for client in (tail, plain, irc):
            client.wait_for("Resolved: ")
        ui.wait_for(lambda: not ui.texts(".warning-banner"), "the banner is gone")
    recording.check()


LIBRARY_SCRIPT = """
import asyncio, gossipchat
async def main():
    async with gossipchat.AsyncCluster(broadcasts={chat}, data="program") as cluster:
        print(await cluster.metrics(), end="")
asyncio.run(main())
"""


@pytest.mark.parametrize("chat", [True, False])
def test_metric_names_are_valid_and_documented(lab: Lab, chat: bool) -> None:
    """The names pass promtool's checks and match those in the docs and the library."""
    chat_options = [] if chat else ["--no-chat"]
    node = lab.start("anna", *METRICS, *chat_options)
    _, text = http_request(node, "/metrics")
    result = lab.run("promtool", "check", "metrics", stdin=text)
    assert result.returncode == 0, result
    metric_names = re.compile(r"# TYPE gossipchat_(\w+)").findall
    page = (DOCS / "reference" / "metrics.md").read_text()
    assert [name for name in metric_names(text) if f"`{name}`" not in page] == []

    library_metrics = lab.run("python", "-c", LIBRARY_SCRIPT.format(chat=chat)).stdout
    assert metric_names(library_metrics) == metric_names(text)
    assert (
        bool(parse_samples(library_metrics).get("gossipchat_storage_size_bytes"))
        == chat
    )


def test_idle_and_malformed_connections_do_not_block_health_checks(lab: Lab) -> None:
    anna = lab.start("anna", *METRICS)
    address = "127.0.0.1", metrics_port(anna)
    with ExitStack() as idle:
        payloads = b"", b"\x16\3\1", b"A" * 99_999, b"GET /metrics HTTP/1.0\n\n"
        for payload in payloads * 50:
            with suppress(ConnectionError):
                idle.enter_context(socket.create_connection(address)).sendall(payload)
        assert http_request(anna, "/readyz?verbose") == (200, "ok\n")
        assert http_request(anna, "/livez", "HEAD") == (200, "")
        assert http_request(anna, "/metrics", "POST")[0] == 405
        assert http_request(anna, "/")[0] == 404
        assert anna.stop() == 0


def test_leaving_node_passes_the_liveness_probe_but_fails_the_readiness_probe() -> None:
    member = FakeNode().member
    member.is_leaving = True

    addresses = FrontendAddresses(member.files)
    frontend = MetricsFrontend(member, "tcp:0", member.reactor, addresses)
    responses: list[object] = []
    for path in (b"/readyz", b"/livez"):
        Deferred.fromCoroutine(frontend.respond(b"GET", path)).addBoth(responses.append)
    assert responses == [(503, "this node is leaving\n"), (200, "ok\n")]


def test_metrics_and_event_handler_modules_are_not_imported_when_disabled(
    lab: Lab,
) -> None:
    lab.command_prefixes["anna"] = ("env", "PYTHONPROFILEIMPORTTIME=1")
    output = lab.start("anna").output()
    assert "gossipchat.server.daemon.service" in output
    assert re.findall(r"prometheus_client|\.metrics|node\.handlers", output) == []
