"""Tests of the option that limits how long a node takes to stop."""

from pathlib import Path
from typing import Any

import pytest
from twisted.python.usage import UsageError

from gossipchat.server.daemon.build_settings import ConfigFileError
from gossipchat.server.daemon.command_line import NodeOptions


def grace_of(directory: Path, *arguments: str) -> object:
    options: Any = NodeOptions()  # type: ignore[no-untyped-call]
    options.parseOptions(["--data", str(directory), *arguments])
    return options.settings.grace


def test_grace_comes_from_the_command_line_or_the_file(tmp_path: Path) -> None:
    config = tmp_path / "node.toml"
    config.write_text("grace = 30")

    assert grace_of(tmp_path) == 8
    assert grace_of(tmp_path, f"--config={config}") == 30
    assert grace_of(tmp_path, f"--config={config}", "--grace=0.5") == 0.5


@pytest.mark.parametrize("value", ["-1", "nan", "inf", "true", '"8s"', '""'])
def test_invalid_grace_is_refused(tmp_path: Path, value: str) -> None:
    config = tmp_path / "node.toml"
    config.write_text(f"grace = {value}")

    with pytest.raises(ConfigFileError, match=r"grace.*seconds"):
        grace_of(tmp_path, f"--config={config}")
    with pytest.raises(UsageError, match=r"grace.*seconds"):
        grace_of(tmp_path, f"--grace={value}")
