"""What those use who run nodes: handlers, the log, info, checks, the socket's group."""

import json
import os
import signal
import stat
import subprocess
from base64 import b64decode
from pathlib import Path

import pytest

from gossipchat.client.formatting import format_query_reply
from tests.e2e.harness import Lab, NodeProcess

pytestmark = pytest.mark.processes


def handlers(*several: str) -> list[str]:
    return [f"--event-handler={one}" for one in several]


def answer(node: NodeProcess, query: str) -> str:
    """The first answer to *query*."""
    with node.connect() as client:
        replies = client.stream("query", name=query, timeout=40)
        return next(b64decode(r["payload"]).decode() for r in replies if not r["ack"])


def logs(node: NodeProcess, text: str) -> None:
    node.lab.wait_for(lambda: text in node.output(), f"the log says {text}")


def test_handlers_that_go_wrong_are_named_and_answer_nothing(lab: Lab) -> None:
    wrong = {
        "query:a=echo no disk; exit 3": "exit status 3 on query event: no disk",
        "query:a=no-such-program": "no-such-program: not found",
        "query:a=kill -9 $$": "signal 9",
        "query:a=head -c 5000000 /dev/zero": "produced too much output",
    }
    anna = lab.start("anna", "--no-chat", *handlers(*wrong))
    assert [one["ack"] for one in anna.run_json("query", "a", "--timeout=1")] == [True]
    for complaint in wrong.values():
        logs(anna, complaint)


def test_a_handler_that_hangs_holds_up_later_events_but_no_query(lab: Lab) -> None:
    waits = "while [ ! -e go ] && kill -0 $PPID; do sleep 0.1; done"
    anna = lab.start(
        "anna",
        *handlers(f"user:slow={waits}", "user:next=cat >> order", "user:many=true"),
        *handlers('query=echo "$GOSSIPCHAT_QUERY_NAME"; echo $GOSSIPCHAT_DATA >&2'),
    )
    anna.run_json("event", "slow")
    for number in "123":
        anna.run_json("event", "next", number)
    with anna.connect() as client:
        for _ in range(1030):
            client.request("event", name="many")
    logs(anna, "user events are being dropped")
    assert answer(anna, "$(id)") == f"$(id)\n{anna.data_dir}\n"
    order = lab.home / "order"
    assert not order.exists()
    (lab.home / "go").touch()
    lab.wait_for(lambda: order.exists() and order.read_text() == "1\n2\n3\n", "all ran")
    assert anna.stop() == 0


def test_an_answer_is_shown_without_its_last_newline() -> None:
    assert (
        format_query_reply({"from": "anna", "ack": False, "payload": "dXAK"})
        == "anna: up"
    )


def test_what_a_handler_leaves_running_is_not_waited_for(lab: Lab) -> None:
    stays = "query=tail -f /dev/null --pid $PPID & printenv SERF_QUERY_NAME"
    assert answer(lab.start("anna", *handlers(stays)), "a\0b") == "a\\0b\n"


def test_a_hangup_changes_handlers_and_log_level(lab: Lab) -> None:
    option, path = lab.config_option('log-level = "ERR"')
    anna = lab.start("anna", option, path)
    assert "[info]" not in anna.output()
    for word in ("one", "two"):
        handler = f"query=echo {word}"
        Path(path).write_text(f'log-level = "debug"\nevent-handler = ["{handler}"]')
        anna.signal(signal.SIGHUP)
        lab.wait_for_each(
            [handler], lambda h: h in anna.run_in_process("info").stdout, "read"
        )
        assert answer(anna, "word") == f"{word}\n"
    assert "[debug] received query 'word' from 'anna'" in anna.output()
    assert "restart the node" not in anna.output()


def test_monitor_shows_the_past_and_more_than_the_log(lab: Lab) -> None:
    anna = lab.start("anna", "--no-chat", "--log-level=warn")
    shown = lab.home / "monitor.log"
    with shown.open("wb") as output:
        words = ("monitor", "--level=debug", f"--data={anna.data_dir}")
        lab.spawn("gossipchat", *words, output=output)
    lab.wait_for(lambda: "[info] member 'anna'" in shown.read_text(), "the past")
    anna.run_json("event", "deploy", "a secret")
    lab.wait_for(
        lambda: "[debug] received event 'deploy'" in shown.read_text(), "what comes"
    )
    assert "a secret" not in shown.read_text()
    assert "deploy" not in anna.output()
    assert anna.run_in_process("monitor", "--level=loud").returncode == 2


def test_the_journal_gets_priorities_and_other_files_none(lab: Lab) -> None:
    journal = lab.home / "anna.log"
    journal.touch()
    stream = f"JOURNAL_STREAM={journal.stat().st_dev}:{journal.stat().st_ino}"
    lab.command_prefixes["anna"] = lab.command_prefixes["bert"] = ("env", stream)
    anna = lab.start("anna", "--seed", f"{lab.host}:1")
    logs(anna, "\n<4>cannot join through")
    assert "\n<6>member 'anna'" in anna.output()
    bert = lab.start("bert", "--log-format=json")
    assert bert.stop() == 0
    rows = [row for row in bert.output().splitlines() if "gossipchat up:" not in row]
    assert {tuple(json.loads(row)) for row in rows} == {("time", "level", "message")}


def test_a_check_fails_while_somebody_is_dead(lab: Lab) -> None:
    anna, bert = lab.cluster("anna", "bert", options=["--no-chat"])
    assert anna.run_in_process("status", "--check").returncode == 0
    bert.kill()
    lab.wait_for(lambda: anna.names("dead"), "bert is dead")
    ran = anna.run_in_process("status", "--check")
    assert (ran.returncode, ran.stdout) == (1, "")
    assert ran.last_line == "gossipchat: unhealthy: cannot reach bert"
    assert anna.run_in_process("status").returncode == 0
    assert anna.run_json("info")[0]["serf"]["failed"] == 1


def test_the_group_reaches_the_socket_and_no_file(lab: Lab) -> None:
    try:
        os.chown(lab.home, -1, 4242)
    except OSError:
        pytest.skip("being somebody else needs root")
    lab.home.chmod(0o711)
    anna = lab.start("anna", "--socket-group=4242")
    anna.say("hello")
    socket = anna.data_dir / "api.sock"

    def may(group: int, how: str, path: Path) -> bool:
        test = ["/usr/bin/test", how, str(path)]
        return not subprocess.call(test, user=4243, group=group, extra_groups=[])

    assert stat.S_IMODE(socket.stat().st_mode) == 0o660
    assert not may(4244, "-w", socket)
    assert [p for p in anna.data_dir.iterdir() if may(4242, "-r", p)] == [socket]
    socket.unlink()
    lab.wait_for(lambda: may(4242, "-w", socket), "the new one is the group's, too")


@pytest.mark.parametrize(
    ("option", "sentence"),
    [
        ("--event-handler=member-joined=x", "unknown event type 'member-joined'"),
        ("--event-handler=user=", "expected [TYPE=]COMMAND"),
        ("--log-level=loud", "unknown log level 'loud'"),
        ("--log-format=xml", "must be text or json"),
        ("--socket-group=nobody-at-all", "no such group"),
    ],
)
def test_a_wrong_option_is_named(lab: Lab, option: str, sentence: str) -> None:
    anna = lab.launch("anna", option)
    assert anna.wait_for_exit() != 0
    assert sentence in anna.output()
