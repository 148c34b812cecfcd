"""Nothing said is lost, and no id is ever used twice: whatever ends a process."""

import json
import subprocess

import pytest

from tests.e2e.harness import Lab

pytestmark = pytest.mark.processes


@pytest.mark.daily
def test_what_say_acknowledged_outlives_kill_9(lab: Lab) -> None:
    """Round after round; then it reaches everyone, in one order."""
    anna = lab.start("anna")
    said: dict[str, str] = {}
    for number in range(3):
        text = f"round {number}"
        identity = anna.say(text)
        anna.kill()
        assert identity not in said, "an id was used twice"
        said[identity] = text
        anna.restart()
        assert {row["id"]: row["text"] for row in anna.history()} == said
    ben = lab.start("ben", seeds=[anna])
    lab.wait_for(lambda: ben.ids() == list(said), "ben has it all")
    lab.wait_for_texts([anna, ben], *said.values())


def test_what_a_stream_acknowledged_outlives_kill_9(lab: Lab) -> None:
    """In the middle of many lines: each id that was printed is there again."""
    anna, ben = lab.cluster("anna", "ben", options=lab.no_rate_limit())
    printed = lab.home / "printed.log"
    endless = lab.spawn("seq", "inf", output=subprocess.PIPE).stdout
    assert endless is not None
    say = ("gossipchat", "say", "lobby", "-", "--json", "--data", str(anna.data_dir))
    with endless, printed.open("wb") as output:
        speaking = lab.spawn(*say, output=output, stdin=endless.fileno())
    lab.wait_for(lambda: printed.stat().st_size > 20_000, "a hundred lines are said")
    anna.kill()
    lab.wait_for(lambda: speaking.poll() is not None, "the speaker has noticed")
    assert speaking.returncode == 1
    rows = [line for line in printed.read_text().splitlines() if line.startswith("{")]
    promised = {json.loads(row)["id"] for row in rows}
    anna.restart()
    assert promised <= {row["id"] for row in anna.messages_by_arrival()}
    anna.say("end")
    lab.wait_for(lambda: promised <= {row["id"] for row in ben.messages_by_arrival()})


@pytest.mark.daily
def test_a_node_killed_among_others_comes_back_with_all_it_said(lab: Lab) -> None:
    """What was on its disk reaches those who may have missed it."""
    anna, ben, cleo = lab.cluster("anna", "ben", "cleo")
    anna.say("last words")
    anna.kill()
    ben.say("is anna gone?")
    anna.restart()
    anna.say("no")
    lab.wait_for_texts([anna, ben, cleo], "last words", "is anna gone?", "no")


def test_who_starts_last_gets_the_whole_history(lab: Lab) -> None:
    """From whoever is there, in the same order."""
    anna, ben = lab.cluster("anna", "ben", options=lab.no_rate_limit())
    lines = [f"line {number}" for number in range(150)]
    for node in (anna, ben):
        assert len({row["id"] for row in node.say_many(lines)}) == 150
    lab.wait_for_texts([anna, ben, lab.start("last", seeds=[ben])], *lines, *lines)
