"""Tests for the commands that a node suggests once it has started."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from gossipchat.base.system.directories import default_data_dir
from gossipchat.base.types import Address
from gossipchat.server.config.settings import NodeSettings
from gossipchat.server.daemon.next_steps import next_steps


def test_next_host_is_told_to_keep_the_key_in_its_data_directory(
    tmp_path: Path,
) -> None:
    address = Address("192.0.2.1", 7946)
    member: Any = SimpleNamespace(
        settings=NodeSettings(data_dir=tmp_path, keyring=tmp_path / "keys"),
        team_device=None,
        joining=SimpleNamespace(seeds=SimpleNamespace(unreached=set(), answered=set())),
        bound=address,
        address=address,
    )

    hint = next_steps(member, is_daemon=False)[-1]

    assert f"as {default_data_dir() / 'keyring.json'}, and run" in hint
    assert "--keyring" not in hint
