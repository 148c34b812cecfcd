"""Tests for the benchmarks' fallback to loopback when namespaces are unavailable."""

import os
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from bench.harness.labs import open_lab
from bench.harness.loopback import (
    SKIPPED_EXIT_STATUS,
    should_use_loopback,
    supported_scenarios,
)
from testbed.lab.lab_process import Program
from testbed.network.config import DEFAULT_NETWORK, NetworkConfig

LOOPBACK = NetworkConfig(loopback=True)


def works_on_loopback(fault: str) -> bool:
    return fault == "killed"


def test_loopback_is_used_with_an_explanation_if_namespaces_are_unavailable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))  # Hide the ip command.

    assert should_use_loopback(requested=False)

    notice = capsys.readouterr().err
    assert "on the loopback interface" in notice
    assert "not running as root" in notice or "ip is not installed" in notice


def test_loopback_is_used_if_requested() -> None:
    assert should_use_loopback(requested=True)


def test_scenarios_that_need_namespaces_are_skipped_with_a_notice_on_loopback(
    capsys: pytest.CaptureFixture[str],
) -> None:
    faults = ["killed", "vanished"]

    assert supported_scenarios(faults, LOOPBACK, works_on_loopback) == ["killed"]

    notice = capsys.readouterr().err
    assert notice.startswith("skipped: vanished (")
    assert "root or user namespaces" in notice


def test_no_scenarios_are_skipped_with_namespaces(
    capsys: pytest.CaptureFixture[str],
) -> None:
    faults = ["killed", "vanished"]

    assert supported_scenarios(faults, DEFAULT_NETWORK, works_on_loopback) == faults
    assert not capsys.readouterr().err


def test_benchmark_exits_if_every_scenario_is_skipped() -> None:
    with pytest.raises(SystemExit) as exc_info:
        supported_scenarios(["vanished"], LOOPBACK, works_on_loopback)

    assert exc_info.value.code == SKIPPED_EXIT_STATUS


@pytest.mark.usefixtures("restore_signal_handlers")
def test_lab_runs_a_process_in_our_session_and_removes_it_afterward() -> None:
    """In a session of its own, a process could be exempt from our priorities."""
    with open_lab() as lab:
        sleeper = Program(lab, "sleeper", ["sleep", "600"])
        sleeper.launch()
        assert os.getsid(sleeper.pid) == os.getsid(0)

    assert sleeper.process.poll() is not None
    assert not lab.home.exists()


@pytest.mark.usefixtures("restore_signal_handlers")
def test_loopback_lab_has_distinct_addresses_for_more_members_than_a_subnet() -> None:
    with open_lab() as lab:
        addresses = {IPv4Address(lab.host_of(str(number))) for number in range(300)}

    assert len(addresses) == 300
