"""The drill in docs/how-to/chat-through-an-outage.md, with a real Alertmanager."""

import re
import time
from functools import partial

import pytest

from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import NOTICEABLE_DELAY_MS
from testbed.lab import NodeProcess
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.push import Phone, PushService
from testbed.lab.webhooks import ALERTMANAGER, Alertmanager, add_webhook, post
from testbed.team_builder import TeamBuilder
from tests.architecture.rules import ROOT

pytestmark = pytest.mark.processes

ROOM = "#alerts"
INCIDENT = "#incident"
WEB = ("--web", "tcp:0")

FIRING = "[FIRING:1] DiskFull"
RESOLVED = "[RESOLVED] DiskFull"
ADDED = "cara added anna"
WARNING = "do not restart the database"
RESTART = "nobody objects, restarting"
ADVICE = "safe to fail over"
EDIT = "do NOT fail over"
REACTION = "cara reacted with 👎"
TOPIC = "failover is frozen"
ORDER = "hands off the switch"
FAR_SIDE = (ADDED, WARNING, EDIT, REACTION, TOPIC, ORDER)
CUT_OFF = "anna and the server monitor are unreachable"
SERVER_LOST = "The server monitor is unreachable"


def configuration(url: str) -> str:
    """Return the guide's configuration with a real URL, and without its waits."""
    text = (ROOT / "docs/examples/alertmanager.yml").read_text("utf-8")
    text = re.sub(r"(group_wait|group_interval): .*", r"\1: 1s", text)
    return re.sub(r"api_url: .*", f"api_url: {url}", text)


def severities(node: NodeProcess) -> list[str]:
    alerts = [message for message in node.history(ROOM) if message.get("is_alert")]
    return [alert["spans"][0]["severity"] for alert in alerts]


def expect(lab: NamespaceLab, phone: Phone, *phrases: str) -> None:
    """Wait until a phone has had exactly one notification with each phrase."""
    lab.wait_for(lambda: len(phone.notifications) >= len(phrases), phrases[-1], 90)
    received = [f"{each['title']}: {each['body']}" for each in phone.notifications]
    assert len(received) == len(phrases), received
    assert all(map(str.__contains__, received, phrases)), received


def has_lost_the_server(node: NodeProcess, since: str) -> bool:
    moments = node.request("outages", room=ROOM, since=since)["moments"]
    return any(each["since"] > since for each in moments)


def check_timeline(
    node: NodeProcess, since: str, *, lost: str, afterward: set[str]
) -> None:
    """Check both outages in a node's export, and the columns of the partition."""
    path = node.lab.home / "timeline.html"
    node.run_json("export", ROOM, INCIDENT, "--since", since, "-o", str(path))
    before, split, after = re.split("</?section", path.read_text("utf-8"), maxsplit=2)
    assert f"the device that {node.name} uses" in before
    assert re.search(f"(?i){lost}[^<]* became unreachable", before + split)
    assert "all quiet" not in before
    texts = (FIRING, *FAR_SIDE[:-1], RESTART, RESOLVED, ORDER)
    for text, article in zip(texts, split.split("<article")[1:], strict=True):
        assert text in article
        assert ('class="afterward"' in article) == (text in afterward), text
    assert "Delayed, written" in split.split("<article")[-1]
    assert ADVICE not in before + split + after
    if EDIT in afterward:
        assert EDIT not in before and "Read differently here until" in before
    assert re.search("The server monitor[^<]* became unreachable", after)
    assert "The server monitor came back" in after


@pytest.mark.promise("partitions")
@pytest.mark.skipif(
    ALERTMANAGER is None, reason="not installed: prometheus-alertmanager"
)
def test_alerts_reach_the_near_side_during_a_partition_and_the_far_side_after_it(
    wired: NamespaceLab,
) -> None:
    """Anna stays with the monitoring host. Anna and Bert are in the alerts' room."""
    team = TeamBuilder.of("anna", "bert", "cara")
    team.add_server("monitor")
    for name in team.identities:
        team.install(name, wired.home / name)
    options = (*WEB, *wired.config_option("chat.server_grace = 4"))
    with PushService(wired) as push:
        monitor = wired.start("monitor", "--web", "tcp:8080")
        anna, bert, cara = laptops = [
            wired.start(name, *options, *push.trust(name), seeds=[monitor])
            for name in ("anna", "bert", "cara")
        ]
        wired.wait_for_all_alive([monitor, *laptops])
        wired.wait_for_each(laptops, NodeProcess.links, "the links are up")
        url = add_webhook(anna, ROOM, "--on=monitor")
        alertmanager = Alertmanager(monitor, configuration(url))
        bert.say("all quiet", ROOM)
        wired.wait_for_each(laptops, lambda node: node.history(ROOM), "all have it")
        phones = [push.subscribe(node) for node in laptops]
        annas, berts, caras = (partial(expect, wired, phone) for phone in phones)

        started = iso_time(wall_ms())
        advice = bert.say(ADVICE, ROOM)
        wired.wait_for_each(laptops, lambda node: advice in node.ids(ROOM), "advised")
        wired.partition(["monitor", "anna"], ["bert", "cara"])
        for node, name in ((anna, "cara"), (bert, "anna"), (bert, "monitor")):
            node.wait_for_status(name, "dead")
        alertmanager.fire("DiskFull", "db1 is 95% full")
        wired.wait_for(lambda: severities(anna) == ["danger"], "the alert is shown")
        cara.request("create_room", room=INCIDENT)
        cara.run_json("rooms", "invite", INCIDENT, "anna")
        cara.say(WARNING, INCIDENT)
        wired.wait_for(lambda: WARNING in bert.texts(INCIDENT), "Bert is warned")
        bert.request("edit", target=advice, text=EDIT)
        cara.request("react", target=advice, text="👎")
        cara.request("topic", room=ROOM, text=TOPIC)
        typed_ms = wall_ms()
        anna.say(RESTART, ROOM)
        alertmanager.resolve("DiskFull", "db1 is 95% full")
        wired.wait_for(lambda: severities(anna) == ["danger", "good"], "it has ended")
        noticeable_at = time.time() + NOTICEABLE_DELAY_MS / 1000
        annas(FIRING)
        berts(CUT_OFF)
        caras(CUT_OFF)
        assert severities(bert) == []

        wired.wait_for(lambda: time.time() > noticeable_at, "the messages are old")
        # Only now does Bert's phone reach his laptop.
        phones[1].request("say", room=ROOM, text=ORDER, token="1", written_ms=typed_ms)
        sent_at = time.time()
        wired.wait_for(lambda: time.time() > sent_at + 2, "the order is held up too")
        wired.heal()
        wired.wait_for_all_alive([monitor, *laptops])
        annas(FIRING, "Added you to the room")
        berts(CUT_OFF, FIRING)
        wired.wait_for(lambda: bert.ids(ROOM) == anna.ids(ROOM), "Bert has caught up")
        wired.wait_for(lambda: WARNING in anna.texts(INCIDENT), "Anna has caught up")
        wired.wait_for(lambda: ORDER in anna.texts(ROOM), "Anna has the order")
        (notice,) = anna.stream("partitions")
        counts = {each["name"]: each["changes"] for each in notice["conversations"]}
        assert counts == {INCIDENT: 0, ROOM: 3}
        unread = bert.stream("unread", room=ROOM)
        assert [each["is_delayed"] for each in unread] == [True] * 3

        has_noticed = partial(has_lost_the_server, since=iso_time(wall_ms()))
        monitor.kill()
        annas(FIRING, INCIDENT, SERVER_LOST)
        berts(CUT_OFF, FIRING, SERVER_LOST)
        caras(CUT_OFF, SERVER_LOST)
        # A node that has missed the crash itself records the outage after a minute.
        wired.wait_for_each([anna, bert], has_noticed, "the outage is recorded", 120)

        for node in laptops:
            node.stop()
        for node in (monitor, *laptops):
            node.restart()
        wired.wait_for_all_alive([monitor, *laptops])
        # Any notification about the restarts would precede this one.
        post(monitor, url, {"text": "<@anna> <@bert> <@cara> all clear"})
        annas(FIRING, INCIDENT, SERVER_LOST, "all clear")
        berts(CUT_OFF, FIRING, SERVER_LOST, "all clear")
        caras(CUT_OFF, SERVER_LOST, "all clear")

    check_timeline(anna, started, lost="cara", afterward=set(FAR_SIDE))
    check_timeline(bert, started, lost="monitor", afterward={FIRING, RESTART, RESOLVED})
    history = anna.run_in_process("history", INCIDENT).stdout
    assert re.search("== .* became unreachable", history)
    assert f"{WARNING} (delayed," in history
