#!/usr/bin/env python3
"""
Measure a storm of alerts: whether all arrive, and how they delay people's messages.

A team has three real nodes. Senders post alerts to a webhook on the first, at an even
rate. Meanwhile, a person on that node and one on the second each write twice a second.
Every delay runs from the start of the request until the third node shows the message.

Example:
    bench/alert_storm.py --alerts 1000 --seconds 10
"""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from statistics import median

if not __package__:
    from _launcher import use_venv

    use_venv()

from bench.harness import options
from bench.harness.results import markdown_table, save_results
from gossipchat.errors import NodeStoppedError
from testbed.lab import Lab, NodeProcess
from testbed.lab.api import JsonClient
from testbed.lab.webhooks import add_webhook, post, storm_alert
from testbed.team_builder import TeamBuilder

ROOM = "#alerts"
MESSAGE_INTERVAL = 0.5


class Storm:
    """One run, with the times at which each message was sent and shown, by label."""

    def __init__(self, nodes: Sequence[NodeProcess], url: str, seconds: float) -> None:
        self._nodes = nodes
        self._url = url
        self._seconds = seconds
        self._started = time.monotonic()
        self._sent: dict[str, float] = {}
        self._shown: dict[str, float] = {}

    def run(self, alerts: int, senders: int) -> list[str]:
        """Post the alerts while people write, and return a row of the table."""
        host, other, observer = self._nodes
        with (
            observer.connect() as client,
            ThreadPoolExecutor(3) as background,
            ThreadPoolExecutor(senders) as posting,
        ):
            background.submit(self._watch, client, client.typed.latest_message_number())
            try:
                writers = [
                    background.submit(self._write, each) for each in (host, other)
                ]
                offsets = [number * self._seconds / alerts for number in range(alerts)]
                statuses = list(posting.map(self._post, range(alerts), offsets))
                duration = time.monotonic() - self._started
                for writer in writers:
                    writer.result()
                host.lab.wait_for(lambda: self._sent.keys() <= self._shown.keys())
            finally:
                client.typed.interrupt()
        return [
            str(senders),
            f"{statuses.count(200):,} of {alerts:,}",
            f"{duration:.1f} s",
            *map(self._describe_delays, ("web", host.name, other.name)),
        ]

    def _post(self, number: int, offset: float) -> int:
        self._wait_until(offset)
        sent = time.monotonic()
        status, _ = post(self._nodes[0], self._url, storm_alert(number))
        if status == 200:
            self._sent[f"web-{number}"] = sent
        return status

    def _write(self, node: NodeProcess) -> None:
        with node.connect() as client:
            for number in range(round(self._seconds / MESSAGE_INTERVAL)):
                self._wait_until(number * MESSAGE_INTERVAL)
                label = f"{node.name}-{number}"
                self._sent[label] = time.monotonic()
                client.request("say", room=ROOM, text=label)

    def _watch(self, client: JsonClient, since: int) -> None:
        with suppress(NodeStoppedError):
            for message in client.stream("tail", room=ROOM, since=since, follow=True):
                label = message["text"].splitlines()[0].split()[-1]
                self._shown[label] = time.monotonic()

    def _wait_until(self, offset: float) -> None:
        time.sleep(max(0, self._started + offset - time.monotonic()))

    def _describe_delays(self, prefix: str) -> str:
        labels = [label for label in self._sent if label.startswith(prefix)]
        delays = [1000 * (self._shown[label] - self._sent[label]) for label in labels]
        return f"{median(delays):.0f} / {max(delays):.0f} ms"


def main(argv: Sequence[str] | None = None) -> None:
    """Run a storm for each number of senders, and print and save the results."""
    parser = options.new_parser(__doc__)
    parser.add_argument("--alerts", type=int, default=1000, help="the size of a storm")
    parser.add_argument("--seconds", type=float, default=10, help="its duration")
    parser.add_argument(
        "--senders", type=int, nargs="+", default=[16, 1], help="concurrent requests"
    )
    args = parser.parse_args(argv)
    rows = []
    with closing(Lab(lambda *_: None)) as lab:
        team = TeamBuilder.of("anna", "bert", "cara")
        nodes = lab.start_team(team, options=("--web", "tcp:0"))
        for senders in args.senders:
            url = add_webhook(nodes[0], ROOM, nick=f"alerts{senders}")
            rows.append(Storm(nodes, url, args.seconds).run(args.alerts, senders))
    headings = [
        *("Senders", "Accepted and arrived", "Time to post", "Alerts (median / max)"),
        *("A person on the webhook's node", "A person on another node"),
    ]
    table = markdown_table(headings, rows)
    print(table)
    save_results("alert_storm", {"headings": headings, "rows": rows}, table)


if __name__ == "__main__":
    main()
