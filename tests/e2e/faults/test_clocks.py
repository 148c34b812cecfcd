"""Tests for nodes whose system clock is wrong."""

import time

import pytest

from testbed.lab import Lab
from testbed.lab.processes import set_clock_offset, skewed_clock_prefix

pytestmark = pytest.mark.processes

TWO_HOURS = 7200
THREE_DAYS = 3 * 24 * 3600
YEAR = 31_556_952


@pytest.mark.promise("clocks")
def test_clock_skew_is_reported_and_does_not_block_messages(lab: Lab) -> None:
    """
    Carl's clock is two hours ahead. Every node warns about it, and his messages are
    still delivered. Dora's clock is three days behind. She sees existing messages
    immediately, and her reply is ordered after them.
    """
    lab.command_prefixes["carl"] = skewed_clock_prefix(lab.home / "carl.off", TWO_HOURS)
    others = lab.cluster("anna", "ben")
    lab.wait_for_each(others, lambda node: node.links() == 1, "the link is up")
    carl = lab.start("carl", seeds=others)

    warning = (
        "its clock is 2 hours ahead of this host's; correct whichever clock is wrong"
    )
    lab.wait_for_each(others, lambda node: warning in str(node.status()["warnings"]))
    local_warning = "this host's clock is 2 hours ahead of the clocks of anna and ben"
    lab.wait_for(
        lambda: local_warning in str(carl.status()["warnings"]),
        "carl warns about his own clock",
    )
    lab.wait_for_each(
        others, lambda node: node.output().count(warning) == 1, "logged once"
    )
    carl.say("what time?")
    lab.wait_for_each(others, lambda node: bool(node.texts()), "carl's message arrives")

    lab.command_prefixes["dora"] = skewed_clock_prefix(
        lab.home / "dora.off", -THREE_DAYS
    )
    dora = lab.start("dora", seeds=others)
    lab.wait_for(dora.texts, "dora sees the earlier message")
    dora.kill()
    dora.restart()
    dora.say("high time")
    lab.wait_for_each(others, lambda node: node.texts() == ["what time?", "high time"])


@pytest.mark.promise("clocks")
@pytest.mark.parametrize("year", [1969, 10**9])
def test_clock_before_1970_or_after_9999_does_not_stop_a_node(
    lab: Lab, year: int
) -> None:
    offset_file = lab.home / "anna.off"
    lab.command_prefixes["anna"] = skewed_clock_prefix(offset_file, 0)
    anna, ben = lab.cluster("anna", "ben")
    anna.say("before")

    set_clock_offset(offset_file, (year - 1970) * YEAR - int(time.time()))
    anna.say("while running")
    anna.run_json("event", "deploy")
    anna.kill()
    anna.restart()
    lab.wait_for(lambda: anna.links() == 1, "the link is up")
    lab.wait_for(lambda: "while running" in ben.texts(), "ben shows her message")
    lab.wait_for(lambda: "clock" in str(ben.status()["warnings"]), "ben warns")
    anna.say("after a restart")
    for words in (
        ["members"],
        ["info"],
        ["status"],
        ["people", "--online"],
        ["history", "lobby"],
    ):
        assert anna.run_in_process(*words).returncode == 0, words
    assert anna.log_lines("member 'ben' .* is alive")

    set_clock_offset(offset_file, 0)
    ben.say("from ben")
    lab.wait_for(lambda: "from ben" in anna.texts(), "anna receives messages")
    anna.say("corrected")
    lab.wait_for(lambda: "corrected" in ben.texts(), "ben receives messages")
    assert anna.stop() == 0


@pytest.mark.soak
@pytest.mark.parametrize("jump", [-TWO_HOURS, TWO_HOURS])
def test_clock_jump_does_not_stop_messaging_or_failure_detection(
    lab: Lab, jump: int
) -> None:
    """Anna must detect Ben's crash even though no other member can confirm it."""
    offset_file = lab.home / "anna.off"
    lab.command_prefixes["anna"] = skewed_clock_prefix(offset_file, 0)
    anna, ben = lab.cluster("anna", "ben")
    lab.wait_for(lambda: anna.links() == 1, "the link is up")

    set_clock_offset(offset_file, jump)
    anna.say("what time?")
    lab.wait_for(ben.texts, "anna's message arrives")

    ben.kill()
    anna.wait_for_status("ben", "dead")
