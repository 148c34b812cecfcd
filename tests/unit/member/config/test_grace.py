"""Tests of the option that limits how long a node takes to stop."""

from pathlib import Path

import pytest
from twisted.python.usage import UsageError

from gossipchat.daemon.build_settings import ConfigFileError
from tests.unit.member.config.test_serf_config import parse


def test_grace_comes_from_the_command_line_or_the_file(tmp_path: Path) -> None:
    config = tmp_path / "node.toml"
    config.write_text("grace = 30")

    assert parse(tmp_path).grace == 8
    assert parse(tmp_path, f"--config={config}").grace == 30
    assert parse(tmp_path, f"--config={config}", "--grace=0.5").grace == 0.5


@pytest.mark.parametrize("value", ["-1", "nan", "inf", "true", '"8s"', '""'])
def test_invalid_grace_is_refused(tmp_path: Path, value: str) -> None:
    config = tmp_path / "node.toml"
    config.write_text(f"grace = {value}")

    with pytest.raises(ConfigFileError, match=r"grace.*seconds"):
        parse(tmp_path, f"--config={config}")
    with pytest.raises(UsageError, match=r"grace.*seconds"):
        parse(tmp_path, f"--grace={value}")
