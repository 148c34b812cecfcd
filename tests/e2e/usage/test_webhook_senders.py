"""Real programs post to a webhook, with their settings for Slack and our URL."""

import json
import re
import shutil
import socket
import sys
from base64 import b64encode
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest
from slack_sdk.webhook import WebhookClient

from testbed.lab import Lab, NodeProcess
from testbed.lab.irc import WITH_IRC, connect_as_owner
from testbed.lab.output import Row
from testbed.lab.webhooks import (
    ALERTMANAGER,
    Alertmanager,
    add_webhook,
    numbered_alert,
    post,
)
from tests.architecture.rules import ROOT

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("webhook-senders")]

GITEA = shutil.which("gitea")

GITEA_SETTINGS = """\
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = {host}
HTTP_PORT = 3000
ROOT_URL = http://git.example.org/
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[webhook]
ALLOWED_HOST_LIST = loopback
[log]
LEVEL = Error
"""


@pytest.fixture(scope="module")
def nodes(shared: Lab) -> list[NodeProcess]:
    """A shared-key cluster. The tests post to the first node and read the second."""
    return shared.cluster("monitor", "anna", options=("--web", "tcp:0", *WITH_IRC))


def only_message(node: NodeProcess, room: str) -> Row:
    (message,) = node.lab.wait_for(lambda: node.history(room), f"{room} has a message")
    assert message["nick"] == "alerts"
    return message


@pytest.mark.skipif(
    ALERTMANAGER is None, reason="not installed: prometheus-alertmanager"
)
def test_alert_with_alertmanagers_default_templates_is_shown_as_a_card(
    nodes: list[NodeProcess],
) -> None:
    monitor, anna = nodes
    slack = {"api_url": add_webhook(monitor, "#alertmanager"), "channel": "#elsewhere"}
    config = {
        "route": {"receiver": "ops", "group_by": ["alertname"], "group_wait": "1s"},
        "receivers": [{"name": "ops", "slack_configs": [slack]}],
    }
    with closing(connect_as_owner(anna)) as irc:
        irc.send("JOIN #alertmanager")

        Alertmanager(monitor, json.dumps(config)).fire("DiskFull", "95% used")

        irc.wait_for(
            "NOTICE #alertmanager :\x0304▌\x0f \x02[FIRING:1] DiskFull (critical)"
        )
    (card,) = only_message(anna, "#alertmanager")["spans"]
    assert (card["severity"], card["children"][0]["type"]) == ("danger", "heading")
    shown = anna.run_in_process("history", "#alertmanager").stdout
    assert "-alerts- ▌ [FIRING:1] DiskFull (critical) <http://alertmanager" in shown


def test_slack_sdk_message_with_blocks_but_no_text_keeps_its_formatting(
    nodes: list[NodeProcess],
) -> None:
    monitor, anna = nodes
    text = {"type": "mrkdwn", "text": "*up* <https://example.org/|log>"}
    client = WebhookClient(add_webhook(monitor, "#sdk"))

    response = client.send(blocks=[{"type": "section", "text": text}])

    assert (response.status_code, response.body) == (200, "ok")
    spans = only_message(anna, "#sdk")["spans"]
    assert [span["type"] for span in spans] == ["bold", "text", "link"]


def test_apprise_notification_arrives_with_its_title_and_body(
    nodes: list[NodeProcess],
) -> None:
    apprise = pytest.importorskip("apprise", reason="not installed: apprise")
    monitor, anna = nodes
    url = (
        add_webhook(monitor, "#apprise").replace("http", "mmost").replace("/hooks", "")
    )

    assert apprise.Apprise(url).notify("db1 is at 95%", title="Disk full")

    assert only_message(anna, "#apprise")["text"] == "Disk full\ndb1 is at 95%"


@pytest.mark.skipif(GITEA is None, reason="not installed: gitea")
def test_new_gitea_issue_is_posted_to_the_room(nodes: list[NodeProcess]) -> None:
    monitor, anna = nodes
    call = start_gitea(monitor.lab)
    config = {
        "url": add_webhook(monitor, "#gitea"),
        "channel": "#dev",
        "content_type": "json",
    }
    call("user/repos", name="site")
    call(
        "repos/cara/site/hooks",
        type="slack",
        active=True,
        events=["issues"],
        config=config,
    )

    call("repos/cara/site/issues", title="Login is broken", body="It fails <always>")

    message = only_message(anna, "#gitea")
    assert message["text"].splitlines() == [
        "[cara/site] Issue opened: #1 Login is broken by cara",
        "#1 Login is broken",
        "It fails <always>",
    ]
    assert message["spans"][1]["url"] == "http://git.example.org/cara/site"


def test_every_alert_of_a_storm_arrives_once_among_peoples_messages(
    nodes: list[NodeProcess],
) -> None:
    monitor, anna = nodes
    url = add_webhook(monitor, "#storm")
    with ThreadPoolExecutor(32) as senders:
        answers = [
            senders.submit(post, monitor, url, numbered_alert(n)) for n in range(200)
        ]
        monitor.say("on it", "#storm")
    assert {answer.result() for answer in answers} == {(200, "ok")}

    anna.lab.wait_for(lambda: len(anna.ids("#storm")) >= 201, "all have arrived")
    texts = anna.texts("#storm")
    assert len(texts) == len(set(texts)) == 201
    assert url.rpartition("/")[2] not in monitor.output()


def test_example_bot_answers_each_command_once_across_a_restart(
    nodes: list[NodeProcess],
) -> None:
    monitor, anna = nodes
    lab = monitor.lab
    log = lab.home / "bot.log"
    script = ROOT / "docs/examples/disk_bot.py"
    position = lab.home / "position"
    arguments = (sys.executable, str(script), str(monitor.data_dir), str(position))
    with log.open("wb") as output:
        bot = lab.spawn(*arguments, output=output)
    lab.wait_for(lambda: "Listening" in log.read_text(), "the bot is listening")

    command = anna.say("!disk", "#alerts")

    (answer,) = lab.wait_for(lambda: anna.history("#alerts")[1:], "the bot answers")
    assert answer["reply_to"] == command
    assert re.fullmatch(r"\S+ has [\d.]+ GB free", answer["text"])

    lab.wait_for(position.exists, "the bot saves its position")
    bot.kill()
    missed = anna.say("!disk", "#alerts")
    with log.open("wb") as output:
        bot = lab.spawn(*arguments, output=output)
    (answer,) = lab.wait_for(lambda: anna.history("#alerts")[3:], "the bot resumes")
    assert answer["reply_to"] == missed
    bot.kill()  # The next test shares the nodes.


def test_example_bot_survives_a_command_in_an_archived_room_and_an_invalid_position(
    nodes: list[NodeProcess],
) -> None:
    monitor, anna = nodes
    lab = monitor.lab
    log = lab.home / "bot.log"
    script = ROOT / "docs/examples/disk_bot.py"
    position = lab.home / "invalid-position"
    position.write_text("99999-1")
    arguments = (sys.executable, str(script), str(monitor.data_dir), str(position))
    with log.open("wb") as output:
        bot = lab.spawn(*arguments, output=output)
    lab.wait_for(lambda: log.read_text().count("Listening") == 2, "the bot starts anew")
    anna.say("hello", "#alerts")
    lab.wait_for(lambda: position.read_text() != "99999-1", "the bot saves a position")
    bot.kill()
    bot.wait()

    anna.say("!disk", "#alerts")
    anna.request("input", room="#alerts", text="/archive")
    lab.wait_for(lambda: monitor.request("room", room="#alerts")["is_archived"])
    with log.open("wb") as output:
        lab.spawn(*arguments, output=output)
    lab.wait_for(lambda: "is archived" in log.read_text(), "the bot skips the command")

    anna.request("input", room="#alerts", text="/unarchive")
    # A node shows a message at once, but applies a change of rules after judging it.
    lab.wait_for(lambda: not monitor.request("room", room="#alerts")["is_archived"])
    command = anna.say("!disk", "#alerts")
    lab.wait_for(
        lambda: any(
            each.get("reply_to") == command for each in anna.history("#alerts")
        ),
        "the bot answers the next command",
    )


def start_gitea(lab: Lab) -> Callable[..., None]:
    """Start Gitea with the user cara, and return a function that posts to its API."""
    assert GITEA is not None
    directory = lab.home / "gitea"
    directory.mkdir()
    settings = directory / "app.ini"
    settings.write_text(GITEA_SETTINGS.format(host=lab.host))
    gitea = (GITEA, "--work-path", str(directory), "--config", str(settings))
    user = "--username cara --password only-a-test --email cara@example.org"
    for command in (
        "migrate",
        f"admin user create {user} --must-change-password=false",
    ):
        result = lab.run(*gitea, *command.split())
        assert result.returncode == 0, result
    with (lab.home / "gitea.log").open("wb") as output:
        lab.spawn(*gitea, "web", output=output)

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((lab.host, 3000)) == 0

    def call(path: str, **fields: object) -> None:
        headers = {
            "authorization": f"Basic {b64encode(b'cara:only-a-test').decode()}",
            "content-type": "application/json",
        }
        with closing(HTTPConnection(lab.host, 3000, timeout=60)) as connection:
            connection.request("POST", f"/api/v1/{path}", json.dumps(fields), headers)
            assert connection.getresponse().status == 201

    lab.wait_for(is_listening, "Gitea is listening")
    return call
