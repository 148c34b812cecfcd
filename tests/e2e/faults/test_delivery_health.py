"""
Test the warnings about delivery on real nodes.

Hard but working conditions must cause none. CI combines those conditions in two short
tests, and ``make soak`` also runs each for longer.
"""

import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial

import pytest

from testbed.lab import Lab, NodeProcess, pause
from testbed.lab.disks import fill, small_disk
from testbed.lab.history import write_history
from testbed.lab.namespaces import OPEN, NamespaceLab
from testbed.lab.nat import NatLab
from testbed.lab.remote_team import RemoteTeam
from testbed.lab.serf import start_agent_and_node
from testbed.network.config import NetworkConfig
from testbed.network.interfaces import delay_unavailable_reason
from testbed.network.namespaces import namespaces_unavailable_reason

pytestmark = pytest.mark.processes

SHORT = 50.0
"""Seconds within which a real fault is reported."""

LONG = 100.0

short_and_long = pytest.mark.parametrize(
    "duration", [SHORT, pytest.param(2 * LONG, marks=pytest.mark.soak)]
)

LONG_TEXT = "a pasted log " * 150

SHORT_RETENTION = "[retention]\nmax_age = 4\ntrim_interval = 1\n"


@pytest.fixture
def satellite() -> Iterator[NamespaceLab]:
    if reason := namespaces_unavailable_reason() or delay_unavailable_reason():
        pytest.skip(reason)
    config = NetworkConfig.satellite(one_slow_host=False)
    with closing(NamespaceLab(lambda *_: None, config=config)) as lab:
        yield lab


def assert_never_warned(nodes: Sequence[NodeProcess]) -> None:
    for node in nodes:
        assert "not_delivering" not in node.warning_codes()
        assert "not getting through" not in node.output()


def assert_no_warning(
    nodes: Sequence[NodeProcess],
    disturb: Callable[[], object] = lambda: None,
    duration: float = LONG,
) -> None:
    """Chat and call ``disturb`` in turns, and then search the logs for warnings."""
    deadline = time.monotonic() + duration
    sent = 0
    while time.monotonic() < deadline:
        for node in nodes:
            node.say(LONG_TEXT)
            sent += 1
        disturb()
        pause(3)
    nodes[0].lab.wait_for_each(
        nodes, lambda node: len(node.texts()) == sent, "all messages arrive", 90
    )
    assert_never_warned(nodes)


def starve(node: NodeProcess, seconds: int) -> None:
    """Let a node run for only a small part of each second."""
    for _ in range(seconds):
        node.freeze()
        pause(1)
        node.thaw()
        pause(0.02)


def warning_text(node: NodeProcess, code: str) -> str:
    return "".join(w["text"] for w in node.status()["warnings"] if w["code"] == code)


# --- Warnings -------------------------------------------------------------------------


def test_everyone_is_told_of_a_computer_with_a_full_disk(lab: Lab) -> None:
    anna = lab.start("anna", *lab.no_rate_limit())

    def overflows() -> bool:
        anna.say("x" * 4000)
        return not bert.status()["storage"]["ok"]

    def has_recovered() -> bool:
        bert.run_in_process("say", "#lobby", "there is room again")
        return "member_cannot_store" not in anna.warning_codes()

    with small_disk(lab.home / "bert", "64m"):
        bert = lab.start("bert", seeds=[anna])
        filler = fill(bert.data_dir)
        lab.wait_for(overflows)
        text = lab.wait_for(lambda: warning_text(anna, "member_cannot_store"))
        assert text.startswith("The computer bert cannot store messages.")
        assert not anna.status()["healthy"]

        filler.unlink()
        lab.wait_for(has_recovered)
        bert.stop()


@pytest.mark.soak
@pytest.mark.parametrize("blocks_udp", [False, True])
def test_wrong_mtu_is_named_as_the_cause_on_both_sides(
    wired: NamespaceLab, blocks_udp: bool
) -> None:
    anna, bert = wired.cluster("anna", "bert", options=OPEN)
    wired.wait_for(anna.links)
    wired.network.packet_filter.drop_matching(wired.host_of("bert"), "ip length > 1300")
    if blocks_udp:
        wired.network.packet_filter.drop_matching(
            wired.host_of("bert"), "ip protocol udp"
        )
    anna.say(LONG_TEXT)
    for node, other in ((anna, "bert"), (bert, "anna")):
        get_text = partial(warning_text, node, "not_delivering")
        text = wired.wait_for(get_text, f"{node.name} warns", 120)
        assert other in text
        assert "MTU" in text


# --- No false warnings ----------------------------------------------------------------


@short_and_long
def test_nat_closed_lids_pauses_and_a_busy_host_cause_no_warning(
    internet: NatLab, duration: float
) -> None:
    team = RemoteTeam.start(internet)

    def disturb() -> None:
        team.cleo.freeze()
        internet.silence("cleo")
        team.hub.say("is your lid closed?", room="other")
        starve(team.ben, seconds=32)
        team.anna.freeze()
        team.hub.say("are you paused?", room="other")
        pause(8)
        team.anna.thaw()
        team.cleos_home.forget_mappings()
        internet.unsilence("cleo")
        team.cleo.thaw()
        pause(7)

    assert_no_warning(team.nodes, disturb, duration)


@short_and_long
def test_catch_up_over_a_satellite_link_and_retention_cause_no_warning(
    satellite: NamespaceLab, duration: float
) -> None:
    """Bert catches up for the whole test, and Cleo deletes what she has fetched."""
    (satellite.home / "anna").mkdir(mode=0o700)
    write_history(satellite.home / "anna", 800 * int(duration))
    anna = satellite.start("anna", *OPEN)
    retention = satellite.config_option(SHORT_RETENTION)
    cleo = satellite.start("cleo", *OPEN, *retention, seeds=[anna])
    bert = satellite.start("bert", *OPEN, seeds=[anna])
    satellite.wait_for(lambda: bert.status()["behind"], "the catch-up begins", 90)

    deadline = time.monotonic() + duration
    while time.monotonic() < deadline:
        for node in (anna, bert, cleo):
            node.say(LONG_TEXT)
        pause(5)
    assert_never_warned([anna, bert, cleo])


@pytest.mark.soak
def test_pauses_cause_no_warning(lab: Lab) -> None:
    anna, bert = lab.cluster("anna", "bert")
    durations = iter([3, 8, 8, 45])

    def pause_bert() -> None:
        bert.freeze()
        anna.say("are you there?", room="other")
        pause(next(durations, 8))
        bert.thaw()

    assert_no_warning([anna, bert], pause_bert)


@pytest.mark.soak
def test_host_that_gets_little_cpu_time_causes_no_warning(lab: Lab) -> None:
    nodes = lab.cluster("anna", "bert", "cleo")

    def starve_cleo() -> None:
        for _ in range(45):
            nodes[0].say(LONG_TEXT, room="other")
            starve(nodes[2], seconds=1)

    assert_no_warning(nodes, starve_cleo)


@pytest.mark.soak
def test_retention_causes_no_warning(lab: Lab) -> None:
    anna = lab.start("anna")
    bert = lab.start("bert", *lab.config_option(SHORT_RETENTION), seeds=[anna])
    cleo = lab.start("cleo", seeds=[anna])
    assert_no_warning([anna, cleo], lambda: bert.say(LONG_TEXT, room="other"))
    lab.wait_for(lambda: not bert.texts(), "retention deletes everything")
    assert_never_warned([bert])


@pytest.mark.soak
def test_satellite_link_causes_no_warning(satellite: NamespaceLab) -> None:
    assert_no_warning(satellite.cluster("anna", "bert", "cleo", options=OPEN))


@pytest.mark.soak
def test_nat_that_forgets_its_mappings_causes_no_warning(internet: NatLab) -> None:
    team = RemoteTeam.start(internet)

    def restart_router() -> None:
        team.cleos_home.forget_mappings()
        pause(15)

    assert_no_warning(team.nodes, restart_router)


@pytest.mark.soak
@pytest.mark.skipif(not shutil.which("serf"), reason="no serf: see .ci/run")
def test_serf_agent_and_member_without_chat_cause_no_warning(lab: Lab) -> None:
    _, node = start_agent_and_node(lab)
    lab.start("worker", "--no-chat", seeds=[node])
    assert_no_warning([node])
