"""Tests for the benchmarks' fallback to loopback when namespaces are unavailable."""

from pathlib import Path

import pytest

from bench.harness.loopback import (
    SKIPPED_EXIT_STATUS,
    LoopbackHost,
    should_use_loopback,
    supported_scenarios,
)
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


def test_loopback_host_measures_its_process_and_kills_the_process_when_closed(
    tmp_path: Path,
) -> None:
    host = LoopbackHost(name="gc-host", ip_address="127.0.0.1")
    with (tmp_path / "log").open("wb") as log:
        process = host.start(["sleep", "600"], log, tmp_path)

    try:
        usage = host.usage()
        assert usage.rss > 0
        assert usage.bytes_sent == usage.packets_sent == 0
    finally:
        host.close()

    assert process.poll() is not None
