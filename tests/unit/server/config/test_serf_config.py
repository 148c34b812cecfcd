"""Tests of starting a node from a Serf agent's JSON configuration."""

import json
import socket
import sys
from pathlib import Path
from typing import Any

import pytest

from gossipchat.cluster.member.config.settings import ALL_INTERFACES
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.wire.keyring import format_key
from gossipchat.server.config.settings import NodeSettings
from gossipchat.server.daemon.build_settings import ConfigFileError
from gossipchat.server.daemon.command_line import NodeOptions

KEY = bytes(range(16))


def settings_from(directory: Path, config: object, *arguments: str) -> NodeSettings:
    path = directory / "agent.json"
    path.write_text(json.dumps(config))
    return parse(directory, f"--config={path}", *arguments)


def parse(directory: Path, *arguments: str) -> NodeSettings:
    options: Any = NodeOptions()  # type: ignore[no-untyped-call]
    options.parseOptions(["--data", str(directory), *arguments])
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
    assert settings.seeds == (("10.0.0.2", 7947), ("10.0.0.3", 7000))
    assert settings.initial_key == KEY
    assert settings.rpc_addr == ("127.0.0.1", 7373)
    assert settings.rpc_auth == "sesame"
    assert settings.log_level == "error"
    assert list(map(str, settings.event_handlers)) == ["user:deploy=./deploy"]
    assert settings.config_for(MembershipConfig).dead_timeout == 5400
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
    assert not settings.uses_discovery


def test_unsupported_serf_configuration_keys_are_reported(tmp_path: Path) -> None:
    config = {
        "statsd_addr": "127.0.0.1:8125",
        "leave_on_terminate": False,
        "snapshot_path": "/var/lib/serf/snapshot",
        "enable_syslog": False,
        "protocol": 5,
    }

    unsupported = settings_from(tmp_path, config).unsupported_keys

    assert unsupported == ("leave_on_terminate", "snapshot_path", "statsd_addr")


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ([], "expected a JSON object"),
        ({"tags": ["a"]}, "tags must be an object"),
        ({"tags": {"a": 1}}, "values are strings"),
        ({"start_join": "10.0.0.2"}, "start_join must be an array"),
        ({"encrypt_key": "short"}, "invalid key"),
        ({"encrypt_key": format_key(KEY), "keyring_file": "keys"}, "together"),
        ({"reconnect_interval": "soon"}, "expected a duration"),
        ({"rpc_auth": 1234}, "rpc_auth must be a string"),
        ({"encrypt_ky": format_key(KEY)}, "no key 'encrypt_ky'"),
        ({"rpc_auth": "a", "RPC_AUTH": ""}, "rpc_auth appears twice"),
        ({"enable_syslog": "yes"}, "true or false"),
        ({"interface": "nothing0"}, "'nothing0' does not exist"),
        ({"tags_file": "tags", "role": "web"}, "tags_file cannot be used with"),
        ({"query_size_limit": float("inf")}, "not a finite number"),
        ({"query_size_limit": 10**400}, "must be a number"),
        ({"tags_file": "a\0b"}, "is not a valid path"),
        ({"discover": "web"}, "mDNS.*--seed"),
    ],
)
def test_invalid_configuration_is_refused(
    tmp_path: Path, config: object, message: str
) -> None:
    with pytest.raises(ConfigFileError, match=message):
        settings_from(tmp_path, config)


def test_files_and_directories_are_merged_in_order_with_the_command_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    files = {
        "serf.conf": {
            "Encrypt_Key": format_key(KEY),
            "rpc_auth": "sesame",
            "role": "web",
            "replay_on_join": True,
            "tags": {"zone": "a", "rack": "1"},
            "reconnect_timeout": ".5h",
            "start_join": ["web2/10.0.0.2", "[fd00::2]"],
        },
        "etc/20.json": {"node_name": "last", "rpc_auth": "", "replay_on_join": False},
        "etc/10.json": {
            "node_name": "first",
            "bind": ":7000",
            "tags": {"zone": "b", "role": "db", "empty": None},
            "reconnect_timeout": "0",
            "event_handlers": ["user=a"],
        },
        "etc/serf.json.example": {"profile": "wan"},
        "etc/old.json/30.json": {"profile": "wan"},
    }
    for name, config in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(json.dumps(config))
    Path("node.toml").write_text("label = 'ours'\n[tag]\nrack = '2'")
    configs = [f"--config={name}" for name in ("serf.conf", "etc", "node.toml")]

    settings = parse(tmp_path, *configs, "--seed=10.0.0.3", "--event-handler=user=b")

    assert (settings.name, settings.label, settings.profile) == ("last", "ours", "lan")
    assert (settings.initial_key, settings.rpc_auth) == (KEY, "sesame")
    assert settings.replay
    assert settings.listen == (ALL_INTERFACES, 7000)
    assert settings.tags == {"role": "web", "zone": "b", "rack": "2", "empty": ""}
    assert settings.config_for(MembershipConfig).dead_timeout == 1800
    assert settings.seeds == (("10.0.0.2", 7000), ("fd00::2", 7000), ("10.0.0.3", 7946))
    assert [each.command for each in settings.event_handlers] == ["a", "b"]
    assert f"--config={tmp_path / 'etc'}" in settings.command_line


def test_server_remembers_all_of_its_configuration_files(tmp_path: Path) -> None:
    (tmp_path / "a.toml").write_text("seed = '10.0.0.1'")
    (tmp_path / "b.toml").write_text("seed = ['10.0.0.2']")
    configs = [f"--config={tmp_path / name}" for name in ("a.toml", "b.toml")]
    first = parse(tmp_path, "--server", *configs)
    (tmp_path / "options.json").write_text(json.dumps(first.server_options))

    assert parse(tmp_path).seeds == (("10.0.0.1", 7946), ("10.0.0.2", 7946))


def test_directory_with_only_toml_files_is_refused(tmp_path: Path) -> None:
    (tmp_path / "node.toml").touch()

    with pytest.raises(ConfigFileError, match="a --config of its own"):
        parse(tmp_path, f"--config={tmp_path}")


@pytest.mark.skipif(sys.platform != "linux", reason="names Linux's loopback interface")
def test_interface_restricts_the_listen_address(tmp_path: Path) -> None:
    config = {"interface": "lo"}

    assert settings_from(tmp_path, config).listen == ("127.0.0.1", 7946)
    assert settings_from(tmp_path, config, "-l0.0.0.0:1").listen == ("127.0.0.1", 1)
    with pytest.raises(ConfigFileError, match="'lo' does not have the address"):
        settings_from(tmp_path, {**config, "bind": "10.0.0.1"})


def test_relative_keyring_is_in_the_working_directory_or_else_beside_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    etc = tmp_path / "etc"
    etc.mkdir()

    for directory in (etc, tmp_path):
        (directory / "keys").touch()
        assert (
            settings_from(etc, {"keyring_file": "keys"}).keyring == directory / "keys"
        )


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_from_windows_give_the_same_settings(
    tmp_path: Path, encoding: str
) -> None:
    files = {
        "serf.conf": json.dumps({"tags_file": str(tmp_path / "tags")}),
        "node.toml": "name = 'bjørn'",
        "tags": '{"city": "Tromsø"}',
    }
    for name, text in files.items():
        (tmp_path / name).write_bytes(f"\r\n{text}\r\n".encode(encoding))
    configs = [f"--config={tmp_path / name}" for name in ("serf.conf", "node.toml")]

    settings = parse(tmp_path, *configs)

    assert (settings.name, settings.tags) == ("bjørn", {"city": "Tromsø"})


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("a.toml", "tag = " + "[" * 2000, "nested too deeply"),
        ("a.toml", "a." * 20_000 + "a = 1", "nested too deeply"),
        ("a.json", "[" * 2000, "nested too deeply"),
        ("a.json", " " * 2_000_000, "too large"),
    ],
    ids=["arrays", "dotted-key", "json", "size"],
)
def test_enormous_file_is_refused(
    tmp_path: Path, name: str, text: str, message: str
) -> None:
    (tmp_path / name).write_text(text)

    with pytest.raises(ConfigFileError, match=f"{name}: .*{message}"):
        parse(tmp_path, f"--config={tmp_path / name}")


def test_refusal_quotes_only_the_start_of_an_enormous_value(tmp_path: Path) -> None:
    with pytest.raises(ConfigFileError, match=r"name = 'x{,100}…, but it must be"):
        settings_from(tmp_path, {"node_name": "x" * 100_000})
