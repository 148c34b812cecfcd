"""Tests for how a node shuts down and how it recovers from being suspended."""

import signal

import pytest

from testbed.lab import DEFAULT_TIMEOUT, Lab, wait_until

pytestmark = [pytest.mark.processes, pytest.mark.cold_start]


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT])
def test_signal_makes_the_node_leave_gracefully(
    lab: Lab, signum: signal.Signals
) -> None:
    """The node exits with status 0, peers mark it as ``left``, and it can rejoin."""
    anna, ben = lab.cluster("anna", "ben")
    ben.signal(signum)
    assert ben.wait_for_exit() == 0
    lab.wait_for(lambda: anna.status_of("ben") == "left", "ben is listed as left")
    if signum == signal.SIGTERM:
        ben.restart()
        lab.wait_for_all_alive([anna, ben])


@pytest.mark.parametrize("second_signal", [signal.SIGTERM, signal.SIGINT])
def test_second_signal_terminates_the_node_immediately(
    lab: Lab, second_signal: signal.Signals
) -> None:
    """
    Ben is suspended, so Anna is still trying to leave when the signal arrives.

    The WAN profile makes that take long enough for a busy host.
    """
    anna, frozen = lab.cluster("anna", "ben", options=("--profile", "wan"))
    # Otherwise Anna could use up the time of her leave in waiting for a receipt.
    message_id = anna.say("goodbye")
    lab.wait_for(lambda: "ben" in anna.request("receipt", target=message_id)["have"])
    frozen.freeze()
    anna.signal(signal.SIGTERM)
    wait_until(
        lambda: "'anna'" in anna.output().rpartition("has left")[0],
        "anna starts to leave",
        DEFAULT_TIMEOUT,
        interval=0.01,
    )
    anna.signal(second_signal)
    assert anna.wait_for_exit() == 128 + second_signal, "expected a forced exit"


def test_unresponsive_member_does_not_block_a_graceful_shutdown(lab: Lab) -> None:
    anna, ben = lab.cluster("anna", "ben")
    ben.signal(signal.SIGSTOP)
    assert anna.stop() == 0
    ben.signal(signal.SIGCONT)
    lab.wait_for(lambda: ben.names("alive") == {"ben"}, "ben sees anna leave", 60)


def test_leave_command_announces_the_departure_and_stops_the_node(lab: Lab) -> None:
    anna, ben = lab.cluster("anna", "ben")
    assert ben.run_cli("leave").returncode == 0
    assert ben.wait_for_exit() == 0
    lab.wait_for(lambda: anna.status_of("ben") == "left", "ben is listed as left")
    assert ben.run_cli("status").returncode == 1


@pytest.mark.promise("detection")
def test_suspended_node_refutes_its_death_and_catches_up_when_resumed(lab: Lab) -> None:
    anna, ben, cleo = lab.cluster("anna", "ben", "cleo")
    cleo.signal(signal.SIGSTOP)
    lab.wait_for(
        lambda: "not responding" in anna.run_in_process("members").stdout,
        "cleo is shown as not responding",
    )
    assert "1 not responding" in anna.run_in_process("status").stdout
    assert anna.status_of("cleo") == "suspect"
    lab.wait_for(lambda: anna.status_of("cleo") == "dead", "cleo is declared dead", 60)
    anna.say("while cleo was away")
    cleo.signal(signal.SIGCONT)
    lab.wait_for_all_alive([anna, ben, cleo])
    lab.wait_for(lambda: cleo.texts() == ["while cleo was away"], "cleo catches up")


def test_stop_says_when_nobody_else_has_the_last_messages(lab: Lab) -> None:
    notice = "Nobody else has confirmed the latest messages from anna"
    anna = lab.start("anna")
    ben = lab.start("ben", seeds=[anna])
    lab.wait_for_all_alive([anna, ben])
    ben.kill()
    anna.say("written alone")
    anna.kill()
    anna.start()

    assert notice in anna.run_in_process("stop").stderr
    anna.wait_for_exit()

    anna.start()
    ben.start()
    anna.request("join_cluster", seeds=[ben.address])
    lab.wait_for(lambda: "written alone" in ben.texts())
    assert anna.run_in_process("stop").stderr == ""
    anna.wait_for_exit()

    ben.kill()
    anna.start()
    assert anna.run_in_process("stop").stderr == ""
