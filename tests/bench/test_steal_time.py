"""Tests for reading CPU steal time from ``/proc/stat``."""

from pathlib import Path

import pytest

from bench.harness.steal_time import CpuTicks, read_cpu_ticks, stolen_fraction


def parse_stat(tmp_path: Path, text: str) -> CpuTicks | None:
    path = tmp_path / "stat"
    path.write_text(text, encoding="ascii")
    return read_cpu_ticks(path)


def test_steal_time_is_a_fraction_of_non_idle_time(tmp_path: Path) -> None:
    """Between the two readings, 50 ticks are busy, 25 are stolen and 100 are idle."""
    before = parse_stat(tmp_path, "cpu  100 10 30 800 5 0 10 25 0 0\ncpu0 1 2 3\n")
    after = parse_stat(tmp_path, "cpu  150 10 30 900 5 0 10 50 0 0\ncpu0 1 2 3\n")

    assert stolen_fraction(before, after) == pytest.approx(1 / 3)
    assert stolen_fraction(after, after) == 0.0


@pytest.mark.parametrize("text", ["", "cpu 1 2 3\n", "some other file format\n"])
def test_steal_time_is_unknown_if_the_kernel_does_not_report_it(
    text: str, tmp_path: Path
) -> None:
    assert parse_stat(tmp_path, text) is None
    assert stolen_fraction(None, CpuTicks(busy=1, stolen=2)) is None
