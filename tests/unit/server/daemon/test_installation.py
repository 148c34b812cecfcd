"""Tests for noticing that the installed package has changed."""

import os
from pathlib import Path

import pytest

from gossipchat.server.daemon.installation import Installation


@pytest.mark.parametrize(
    ("version", "modified", "reported"),
    [
        ("1.1", 1, "runs 1.0, and 1.1 is now installed"),
        ("1.0", 2, "reinstalled"),
        (None, 0, "are gone"),
    ],
)
def test_upgrade_reinstallation_or_removal_asks_for_a_restart(
    tmp_path: Path, version: str | None, modified: int, reported: str
) -> None:
    file = tmp_path / "VERSION"
    file.write_text("1.0\n", "ascii")
    os.utime(file, (1, 1))
    installation = Installation(file)
    assert installation.warnings() == []

    file.unlink()
    if version is not None:
        file.write_text(version, "ascii")
        os.utime(file, (modified, modified))

    (problem,) = installation.warnings()
    assert reported in problem.detail


def test_lack_of_file_descriptors_is_not_taken_for_a_removal(tmp_path: Path) -> None:
    resource = pytest.importorskip("resource")
    file = tmp_path / "VERSION"
    file.write_text("1.0\n", "ascii")
    installation = Installation(file)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)

    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        warnings = installation.warnings()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)

    assert warnings == []
