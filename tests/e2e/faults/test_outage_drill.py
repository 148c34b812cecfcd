"""The drill in docs/how-to/chat-through-an-outage.md, with a real Alertmanager."""

import re
import time
from datetime import datetime

import pytest

from gossipchat.chat.model.message import NOTICEABLE_DELAY_MS
from testbed.lab import NodeProcess
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.push import PushService
from testbed.lab.webhooks import ALERTMANAGER, Alertmanager, add_webhook
from testbed.team_builder import TeamBuilder
from tests.architecture.rules import ROOT

pytestmark = pytest.mark.processes

ROOM = "#alerts"
WEB = ("--web", "tcp:0")


def configuration(url: str) -> str:
    """Return the guide's configuration with a real URL, and without its waits."""
    text = (ROOT / "docs/examples/alertmanager.yml").read_text("utf-8")
    text = re.sub(r"(group_wait|group_interval): .*", r"\1: 1s", text)
    return re.sub(r"api_url: .*", f"api_url: {url}", text)


def severities(node: NodeProcess) -> list[str]:
    return [message["spans"][0]["severity"] for message in node.history(ROOM)]


@pytest.mark.promise("partitions")
@pytest.mark.skipif(
    ALERTMANAGER is None, reason="not installed: prometheus-alertmanager"
)
def test_alerts_reach_the_near_side_during_a_partition_and_the_far_side_after_it(
    wired: NamespaceLab,
) -> None:
    team = TeamBuilder.of("anna", "bert", "monitor", admins=["monitor"])
    for name in team.identities:
        team.install(name, wired.home / name)
    with PushService(wired) as push:
        monitor = wired.start("monitor", *WEB)
        anna = wired.start("anna", *WEB, *push.trust("anna"), seeds=[monitor])
        bert = wired.start("bert", seeds=[monitor])
        wired.wait_for_all_alive([monitor, anna, bert])
        for node in (anna, bert):
            node.request("join", room=ROOM)
        phone = push.subscribe(anna)
        alertmanager = Alertmanager(monitor, configuration(add_webhook(monitor, ROOM)))

        wired.partition(["monitor", "anna", "push"], ["bert"])
        alertmanager.fire("DiskFull", "db1 is 95% full")
        wired.wait_for(lambda: severities(anna) == ["danger"], "the alert is shown")
        (notification,) = wired.wait_for(lambda: phone.notifications, "a phone rings")
        alertmanager.resolve("DiskFull", "db1 is 95% full")
        wired.wait_for(lambda: len(severities(anna)) == 2, "its end is shown")

    assert "[FIRING:1] DiskFull" in notification["body"]
    assert severities(anna) == ["danger", "good"]
    near = anna.history(ROOM)
    bert.wait_for_status("monitor", "dead")
    sent = datetime.fromisoformat(near[-1]["time"]).timestamp()
    wired.wait_for(
        lambda: time.time() > sent + NOTICEABLE_DELAY_MS / 1000, "the alerts are old"
    )
    assert bert.history(ROOM) == []

    wired.heal()

    wired.wait_for(lambda: len(bert.history(ROOM)) >= 2, "the far side catches up")
    far = bert.stream("unread", room=ROOM)
    assert (
        [each["id"] for each in far] == [each["id"] for each in near] == bert.ids(ROOM)
    )
    assert all(each["is_delayed"] and each["is_unread"] for each in far)
    assert bert.run_in_process("history", ROOM).stdout.count("(delayed)") == 2
