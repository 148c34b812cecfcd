"""Tests that acknowledged messages survive a crash and that IDs are never reused."""

import json
import subprocess

import pytest

from testbed.lab import Lab

pytestmark = pytest.mark.processes


@pytest.mark.promise("durability")
@pytest.mark.daily
def test_acknowledged_message_survives_sigkill(lab: Lab) -> None:
    """After three crashes, a new node receives every message in the original order."""
    anna = lab.start("anna")
    sent: dict[str, str] = {}
    for number in range(3):
        text = f"round {number}"
        message_id = anna.say(text)
        anna.kill()
        assert message_id not in sent, "a message ID was reused"
        sent[message_id] = text
        anna.restart()
        assert {row["id"]: row["text"] for row in anna.history()} == sent

    ben = lab.start("ben", seeds=[anna])
    lab.wait_for(lambda: ben.ids() == list(sent), "ben has every message")
    lab.wait_for_texts([anna, ben], *sent.values())


def test_acknowledged_messages_survive_sigkill_during_a_bulk_send(lab: Lab) -> None:
    """Every ID that `gossipchat say -` printed before the crash must still exist."""
    anna, ben = lab.cluster("anna", "ben", options=lab.no_rate_limit())
    output_path = lab.home / "printed.log"
    endless_input = lab.spawn("seq", "inf", output=subprocess.PIPE).stdout
    assert endless_input is not None
    command = (
        "gossipchat",
        "say",
        "lobby",
        "-",
        "--json",
        "--data",
        str(anna.data_dir),
    )
    with endless_input, output_path.open("wb") as output:
        sender = lab.spawn(*command, output=output, stdin=endless_input.fileno())

    lab.wait_for(
        lambda: output_path.stat().st_size > 20_000, "about 100 messages are sent"
    )
    anna.kill()
    lab.wait_for(lambda: sender.poll() is not None, "the sender exits")
    assert sender.returncode == 1

    json_lines = [
        line for line in output_path.read_text().splitlines() if line.startswith("{")
    ]
    acked_ids = {json.loads(line)["id"] for line in json_lines}
    anna.restart()
    assert acked_ids <= {row["id"] for row in anna.messages_by_arrival()}
    anna.say("end")
    lab.wait_for(lambda: acked_ids <= {row["id"] for row in ben.messages_by_arrival()})


@pytest.mark.promise("durability")
@pytest.mark.daily
def test_node_killed_right_after_sending_replicates_the_message_on_restart(
    lab: Lab,
) -> None:
    anna, ben, cleo = lab.cluster("anna", "ben", "cleo")
    anna.say("last words")
    anna.kill()
    ben.say("is anna gone?")
    anna.restart()
    anna.say("no")
    lab.wait_for_texts([anna, ben, cleo], "last words", "is anna gone?", "no")


@pytest.mark.promise("durability")
def test_late_joiner_receives_the_full_history_in_the_same_order(lab: Lab) -> None:
    anna, ben = lab.cluster("anna", "ben", options=lab.no_rate_limit())
    texts = [f"message {number}" for number in range(150)]
    for node in (anna, ben):
        assert len({row["id"] for row in node.say_many(texts)}) == 150

    late_joiner = lab.start("last", seeds=[ben])

    lab.wait_for_texts([anna, ben, late_joiner], *texts, *texts)
