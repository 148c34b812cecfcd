"""Tests for turning the command line and the configuration file into settings."""

import json
import shlex
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest
from twisted.python import usage

from gossipchat.base.errors import ConfigError, RefusedError
from gossipchat.base.system.directories import default_data_dir
from gossipchat.chat.files.config import FilesConfig
from gossipchat.cluster.member.config.settings import MEMBER_TABLES
from gossipchat.server.config.settings import TABLES, NodeSettings
from gossipchat.server.daemon.build_settings import COMMAND_LINE_OPTIONS
from gossipchat.server.daemon.command_line import HELP_WIDTH, NodeOptions


@pytest.fixture(autouse=True)
def isolated_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "etc").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", "/data")


def parse(command_line: str = "", config: str = "") -> NodeSettings:
    """Parse a command line, together with ./etc/node.toml if it has any content."""
    args = shlex.split(command_line)
    if config:
        Path("etc/node.toml").write_text(config, encoding="utf-8")
        args.insert(0, "--config=etc/node.toml")
    options: Any = NodeOptions()  # type: ignore[no-untyped-call]
    options.parseOptions(args)
    return cast(NodeSettings, options.settings)


def test_default_settings_use_the_standard_data_directory_and_listen_on_loopback() -> (
    None
):
    assert parse() == NodeSettings(Path("/data/gossipchat"), is_main_node=True)
    assert parse().listen == ("127.0.0.1", 7946)


def test_data_dir_variable_overrides_the_file_but_not_the_command_line(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Clients read the same environment variable, so they always find the node."""
    config = 'data = "/from-file"'
    monkeypatch.setenv("HOME", "/home/al")

    monkeypatch.setenv("GOSSIPCHAT_DATA", "~/node")
    assert parse(config=config).data == Path("/home/al/node") == default_data_dir()
    assert parse("--data /from-option", config).data == Path("/from-option")

    monkeypatch.setenv("GOSSIPCHAT_DATA", "")
    assert parse(config=config).data == Path("/from-file")


@pytest.mark.parametrize(
    ("command_line", "config", "setting", "value"),
    [
        ("--seed a:1 -s b:2", 'seed = ["a:1", "b:2"]', "seeds", (("a", 1), ("b", 2))),
        ("-l [::1]:0", 'listen = "[::1]:0"', "listen", ("::1", 0)),
        ("--advertise a:7", 'advertise = "a:7"', "advertise", ("a", 7)),
        ("--open", "open = true", "open", True),
        ("--discover no", "discover = false", "discover", False),
        ("--label blue", 'label = "blue"', "label", "blue"),
        ("--irc none", 'irc = "none"', "irc", "none"),
        ("--irc tcp:7000", 'irc = "tcp:7000"', "irc", "tcp:7000"),
        ("--tag k== --tag r=", 'tag = {k="=", r=""}', "tags", {"k": "=", "r": ""}),
    ],
)
def test_option_has_the_same_effect_on_the_command_line_and_in_the_file(
    command_line: str, config: str, setting: str, value: Any
) -> None:
    expected = replace(parse(), **{setting: value})

    assert parse(command_line) == expected
    assert parse(config=config) == expected


def test_relative_paths_resolve_against_the_working_directory_or_the_config_file(
    tmp_path: Path,
) -> None:
    """A daemon may change its working directory, so relative paths would break."""
    assert parse("--data d").data == tmp_path / "d"
    assert parse(config='data = "../d"').data == tmp_path / "d"
    assert parse(config='keyring = "k"').keyring == tmp_path / "etc/k"
    assert parse(config='keyring = "~/k"').keyring == Path.home() / "k"
    with pytest.raises(ConfigError, match="absolute"):
        NodeSettings(Path("data"))


def test_socket_path_of_maximum_length_is_accepted() -> None:
    assert len(str(parse("--data /" + "x" * 97).socket)) == 107


@pytest.mark.parametrize("content", ['{"name": 5}', ""])
def test_error_names_the_saved_options_file_if_it_is_invalid(content: str) -> None:
    Path("options.json").write_text(content)

    with pytest.raises(RefusedError, match=r"options\.json(: name = 5| is corrupt)"):
        parse("--data .")


def test_server_remembers_its_options_but_not_its_secrets() -> None:
    first = parse("--data . --server --listen 10.0.0.1:443 --name hub --rpc-auth abc")
    Path("options.json").write_text(json.dumps(first.server_options))

    later = parse("--data . --name other")

    assert later.server
    assert later.listen == ("10.0.0.1", 443)
    assert later.rpc_auth is None
    assert later.server_options == {**first.server_options, "name": "other"}


def test_server_does_not_reopen_the_rpc_port_without_its_token() -> None:
    first = parse("--data . --server --rpc-addr 0.0.0.0:7373 --rpc-auth abc")
    Path("options.json").write_text(json.dumps(first.server_options))

    assert parse("--data .").rpc_addr is None


def test_server_remembers_its_configuration_file(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With the default quota, it would evict the files that it was told to keep."""
    first = parse("--data . --server", "[files]\nmax_bytes = 50_000_000_000")
    Path("options.json").write_text(json.dumps(first.server_options))
    monkeypatch.chdir("etc")

    later = parse("--data ..")

    assert later.config_for(FilesConfig).max_bytes == 50_000_000_000
    assert later.server_options == first.server_options


def test_options_for_autostart_leave_out_the_plain_log_format() -> None:
    assert parse("--log-format plain --name a").command_line == ("--name=a",)


def test_command_line_overrides_the_file_and_tags_are_merged() -> None:
    config = """
        nick = "al"
        name = "x"
        seed = "a:1"
        [tag]
        role = "web"
        site = "here"
    """

    settings = parse("--nick bo --seed b:2 --tag role=db", config)

    assert settings.nick == "bo"
    assert settings.name == "x"
    assert settings.seeds == (("b", 2),)
    assert settings.tags == {"role": "db", "site": "here"}


@pytest.mark.parametrize("profile", ["lan", "wan", "local"])
def test_config_file_tables_override_individual_settings_of_the_profile(
    profile: str,
) -> None:
    config = "[membership]\ntcp_pings = false\n[chat]\nsay_rate = 1"

    settings = parse(f"--profile {profile}", config)

    classes = {**MEMBER_TABLES, **settings.other_tables()}
    configs: dict[str, Any] = {
        table: settings.config_for(classes[table]) for table in TABLES
    }
    config_class = type(configs["membership"])
    presets = {
        "lan": config_class,
        "wan": config_class.wan,
        "local": config_class.local,
    }
    assert configs["membership"] == replace(presets[profile](), tcp_pings=False)
    assert configs["chat"].say_rate == 1


INVALID_COMMAND_LINES = {
    "--nonsense": "nonsense",
    "--seed host:99999": "65535",
    "--seed ::1:7946": r"\[::1\]:7946",
    "--listen 7946": "HOST:PORT",
    "--advertise :7": "HOST:PORT",
    "--tag nonsense": "KEY=VALUE",
    "--tag gc=x": "'gc' is reserved",
    "--tag gc-zone=x": "'gc-zone' is reserved",
    "--profile sluggish": "lan, wan or local",
    "--name ''": "1 to 128",
    "--name " + "x" * 129: "1 to 128",
    "--name 'a\nb'": "visible characters",
    "--name \udcff": "visible characters",
    "--label " + "x" * 256: "255",
    "--label \udcff": "UTF-8",
    "--nick 'a b'": "space",
    "--nick ''": "cannot be blank",
    "--nick #bot": "start with|in front",
    "--data ''": "--data is empty",
    "--data /" + "ä" * 49: "107; choose a shorter --data",
    "--web 8080": "tcp:8080, or none",
    "--config /nonexistent": "/nonexistent",
    "surplus": "unexpected argument 'surplus'",
}

INVALID_CONFIG_FILES = {
    "nick = ": "invalid TOML",
    "sed = 'a:1'": "unknown setting sed",
    "data = ''": "data is empty",
    "nick = 7": "nick = 7",
    "open = 'yes'": "true or false",
    "seed = [7]": "seed = 7",
    "membership = 7": r"\[membership\]",
    "tag = 'a=b'": r"\[tag\]",
    "tag.role = 7": "quotes",
    "irc.listen = 'tcp:7000'": "irc = ",
    "membership.max_relays = 1": "max_relays; expected one of probe_interval, ",
    "membership.probe_timeout = 'long'": "'long', but it must be a number",
    "membership.probe_timeout = true": "membership.probe_timeout",
    "membership.probe_timeout = 1.0": r"probe_interval \(1.0\)",
    "membership.probe_interval = 0": "from 0.01",
    "membership.indirect_checks = 1.5": "an integer",
    "membership.verification_window = 0.8": "from 0.9",
    "membership.tcp_timeout = inf": "inf",
    "membership.tcp_pings = 1": "true or false",
    "chat.max_text_bytes = 99999": "chat.max_text_bytes",
    "chat.say_rate = nan": "nan",
    "retention.max_bytes = -1": "from 0",
    "[store]\nmax_age = 60": "unknown setting store; expected one of .*retention",
    "net.dead_peer_timeout = 1": "from 3",
}


def test_invalid_command_line_is_rejected_with_an_explanation() -> None:
    for command_line, message in INVALID_COMMAND_LINES.items():
        with pytest.raises(usage.UsageError, match=message):
            parse(command_line)


def test_invalid_config_file_is_rejected_with_its_path_and_an_explanation() -> None:
    for config, message in INVALID_CONFIG_FILES.items():
        expected = f"^--config etc/node.toml: .*{message}"
        with pytest.raises(usage.UsageError, match=expected):
            parse(config=config)


@pytest.mark.parametrize(
    ("command_line", "lacks_key", "uses_discovery"),
    [
        ("-l 127.9.9.9:1", False, False),
        ("-l [::1]:1", False, False),
        ("-l localhost:1", False, False),
        ("-l 0.0.0.0:1", True, True),
        ("-l [::]:1", True, True),
        ("-l chat.example:1", True, True),
        ("--discover yes", False, True),
        ("-l 10.0.0.1:1 --open", False, False),
        ("-l 10.0.0.1:1 --keyring k --discover no", False, False),
        ("-l 10.0.0.1:1 --data .", False, True),
    ],
)
def test_listening_on_the_network_requires_a_key_and_enables_discovery(
    command_line: str, lacks_key: bool, uses_discovery: bool
) -> None:
    Path("keyring.json").touch()

    settings = parse(command_line)

    assert settings.lacks_key == lacks_key
    assert settings.uses_discovery == uses_discovery


def test_help_lists_every_option_once_with_its_full_description() -> None:
    options: Any = NodeOptions()  # type: ignore[no-untyped-call]
    listed = [option.name for option in COMMAND_LINE_OPTIONS]
    help_text = str(options)

    assert sorted(listed) == sorted(name.rstrip("=") for name in options.longOpt)
    assert "](" not in help_text
    for name in set(listed) - {"help"}:
        assert " ".join(options.docs[name].split()) in " ".join(help_text.split())
    assert max(len(line) for line in help_text.splitlines()) <= HELP_WIDTH


def test_proxy_option_overrides_the_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("HTTPS_PROXY", "http://from-environment:3128")

    assert str(parse().proxy) == "from-environment:3128"
    assert str(parse(config='proxy = "from-file:1"').proxy) == "from-file:1"
    assert str(parse("--proxy http://from-option").proxy) == "from-option:80"
    assert parse("--proxy none").proxy is None


@pytest.mark.parametrize(
    "config", ['proxy = "socks5://al:secret@host"', 'proxy = ["al:secret@host"]']
)
def test_invalid_proxy_is_rejected_without_showing_its_password(config: str) -> None:
    with pytest.raises(usage.UsageError, match="proxy: expected") as raised:
        parse(config=config)

    assert "secret" not in str(raised.value)
