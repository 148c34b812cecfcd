"""Tests of starting a node from a Serf agent's JSON configuration."""

import json
import socket
from pathlib import Path
from typing import Any

import pytest

from gossipchat.gossip.wire.keyring import format_key
from gossipchat.member.config.settings import NodeSettings
from gossipchat.tap import ConfigFileError, NodeOptions

KEY = bytes(range(16))


def settings_from(directory: Path, config: object, *arguments: str) -> NodeSettings:
    path = directory / "agent.json"
    path.write_text(json.dumps(config))
    options: Any = NodeOptions()  # type: ignore[no-untyped-call]
    options.parseOptions(["--config", str(path), "--data", str(directory), *arguments])
    settings: NodeSettings = options.settings
    return settings


def test_serf_configuration_keys_become_node_settings(tmp_path: Path) -> None:
    config = {
        "node_name": "web1",
        "bind": "10.0.0.1:7947",
        "advertise": "",
        "role": "web",
        "tags": {"zone": "a"},
        "start_join": ["10.0.0.2"],
        "retry_join": ["10.0.0.3:7000"],
        "encrypt_key": format_key(KEY),
        "rpc_addr": "127.0.0.1",
        "rpc_auth": "sesame",
        "log_level": "ERR",
        "event_handlers": ["user:deploy=./deploy"],
        "reconnect_timeout": "1h30m",
    }

    settings = settings_from(tmp_path, config, "--tag", "zone=b")

    assert settings.name == "web1"
    assert settings.listen == ("10.0.0.1", 7947)
    assert settings.advertise is None
    assert settings.tags == {"role": "web", "zone": "b"}
    assert settings.seeds == (("10.0.0.2", 7946), ("10.0.0.3", 7000))
    assert settings.initial_key == KEY
    assert settings.rpc_addr == ("127.0.0.1", 7373)
    assert settings.rpc_auth == "sesame"
    assert settings.log_level == "error"
    assert list(map(str, settings.event_handlers)) == ["user:deploy=./deploy"]
    assert settings.config_for("membership").dead_timeout == 5400
    assert settings.unsupported_keys == ()
    assert not settings.lacks_key
    assert "sesame" not in repr(settings)


def test_empty_configuration_uses_serfs_defaults_but_opens_no_rpc_port(
    tmp_path: Path,
) -> None:
    settings = settings_from(tmp_path, {})

    assert settings.name == socket.gethostname()
    assert settings.rpc_addr is None
    assert settings.lacks_key


def test_unsupported_serf_configuration_keys_are_reported(tmp_path: Path) -> None:
    config = {
        "statsd_addr": "127.0.0.1:8125",
        "leave_on_terminate": False,
        "snapshot_path": "/var/lib/serf/snapshot",
        "nod_name": "web1",
    }

    unsupported = settings_from(tmp_path, config).unsupported_keys

    assert unsupported == ("leave_on_terminate", "nod_name", "statsd_addr")


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ([], "expected a JSON object"),
        ({"tags": ["a"]}, "tags must be an object"),
        ({"tags": {"a": 1}}, "tag values must be strings"),
        ({"start_join": "10.0.0.2"}, "start_join must be an array"),
        ({"encrypt_key": "short"}, "invalid key"),
        ({"encrypt_key": format_key(KEY), "keyring_file": "keys"}, "together"),
        ({"reconnect_interval": "soon"}, "expected a duration"),
        ({"rpc_auth": 1234}, "rpc-auth: expected a string"),
    ],
)
def test_invalid_configuration_is_refused(
    tmp_path: Path, config: object, message: str
) -> None:
    with pytest.raises(ConfigFileError, match=message):
        settings_from(tmp_path, config)
