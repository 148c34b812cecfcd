"""From the command line and a file to the settings of a node."""

import shlex
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest
from twisted.python.usage import UsageError as WrongOption

from gossipchat.client.connection import default_data_dir
from gossipchat.errors import ConfigError, RefusedError
from gossipchat.node.settings import TABLES, NodeSettings
from gossipchat.tap import Options


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "etc").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", "/data")


def parsed(line: str = "", file: str = "") -> NodeSettings:
    """What the command *line* gives, with a configuration *file* in ./etc."""
    Path("etc/node.toml").write_text(file, encoding="utf-8")
    options: Any = Options()  # type: ignore[no-untyped-call]
    options.parseOptions(["--config=etc/node.toml"] * bool(file) + shlex.split(line))
    return cast(NodeSettings, options.settings)


def test_without_options_there_are_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    """A start must not fail for how somebody is called."""
    for login, nick in ("al", "al"), ("A " + "x" * 50, "A" + "x" * 31), (" ", "user"):
        monkeypatch.setenv("LOGNAME", login)
        assert parsed() == NodeSettings(Path("/data/gossipchat"), nick=nick)
    assert parsed().listen == ("127.0.0.1", 7946)


def test_the_environment_can_name_the_folder(monkeypatch: pytest.MonkeyPatch) -> None:
    """Before the file, so that commands and node agree; ``--data`` counts more."""
    monkeypatch.setenv("HOME", "/home/al")
    monkeypatch.setenv("GOSSIPCHAT_DATA", "~/node")
    assert (
        parsed("", 'data = "/file"').data == Path("/home/al/node") == default_data_dir()
    )
    assert parsed("--data /typed", 'data = "/file"').data == Path("/typed")
    monkeypatch.setenv("GOSSIPCHAT_DATA", "")
    assert parsed("", 'data = "/file"').data == Path("/file")


@pytest.mark.parametrize(
    ("line", "file", "setting", "value"),
    [
        ("--seed a:1 -s b:2", 'seed = ["a:1", "b:2"]', "seeds", (("a", 1), ("b", 2))),
        ("-l [::1]:0", 'listen = "[::1]:0"', "listen", ("::1", 0)),
        ("--advertise a:7", 'advertise = "a:7"', "advertise", ("a", 7)),
        ("--open", "open = true", "open", True),
        ("--discover no", "discover = false", "discover", False),
        ("--label blue", 'label = "blue"', "label", "blue"),
        ("--irc none", 'irc = "none"', "irc", "none"),
        ("--tag k== --tag r=", 'tag = {k="=", r=""}', "tags", {"k": "=", "r": ""}),
    ],
)
def test_a_file_has_the_same_names(
    line: str, file: str, setting: str, value: Any
) -> None:
    assert parsed(line) == parsed("", file) == replace(parsed(), **{setting: value})


def test_paths_are_absolute(tmp_path: Path) -> None:
    """A daemon runs elsewhere. Those of the file count from where that is."""
    assert parsed("--data d").data == parsed("", 'data = "../d"').data == tmp_path / "d"
    assert parsed("", 'keyring = "k"').keyring == tmp_path / "etc/k"
    assert parsed("", 'keyring = "~/k"').keyring == Path.home() / "k"
    assert len(str(parsed("--data /" + "x" * 97).socket)) == 107
    with pytest.raises(ConfigError, match="absolute"):
        NodeSettings(Path("data"))


@pytest.mark.parametrize("text", ['{"listen": 5}', ""])
def test_what_an_invitation_has_left_is_named_when_it_is_damaged(text: str) -> None:
    Path("network.json").write_text(text)
    with pytest.raises(RefusedError, match=r"network\.json(: listen = 5| is damaged)"):
        parsed("--data .")


def test_the_command_line_wins_over_the_file_and_tags_one_by_one() -> None:
    file = 'nick = "al"\nname = "x"\nseed = "a:1"\n[tag]\nrole = "web"\nsite = "here"'
    settings = parsed("--nick bo --seed b:2 --tag role=db", file)
    assert (settings.nick, settings.name, settings.seeds) == ("bo", "x", (("b", 2),))
    assert settings.tags == {"role": "db", "site": "here"}


@pytest.mark.parametrize("profile", ["lan", "wan", "local"])
def test_tables_change_single_settings_of_a_profile(profile: str) -> None:
    file = "[membership]\ntcp_pings = false\n[chat]\nsay_rate = 1"
    tables = {
        one: parsed(f"--profile {profile}", file).config_for(one) for one in TABLES
    }
    lan = type(tables["membership"])
    preset = {"lan": lan, "wan": lan.wan, "local": lan.local}[profile]()
    assert tables["membership"] == replace(preset, tcp_pings=False)
    assert tables["chat"].say_rate == 1


WRONG_OPTIONS = {
    "--nonsense": "nonsense",
    "--seed host:99999": "65535",
    "--seed ::1:7946": r"\[::1\]:7946",
    "--listen localhost": "HOST:PORT",
    "--advertise :7": "HOST:PORT",
    "--tag nonsense": "KEY=VALUE",
    "--tag gc=x": "gc",
    "--profile sluggish": "lan, wan or local",
    "--name ''": "1 to 128",
    "--name " + "x" * 129: "1 to 128",
    "--name 'a\nb'": "be seen",
    "--name \udcff": "be seen",
    "--label " + "x" * 256: "255",
    "--label \udcff": "text",
    "--nick 'a b'": "no space",
    "--nick ''": "1 to 32",
    "--nick #bot": "in front",
    "--data ''": "--data is empty",
    "--data /" + "ä" * 49: "107: choose a shorter --data",
    "--web 8080": "tcp:8080, or none",
    "--config /nonexistent": "/nonexistent",
    "surplus": "surplus: no option",
}
WRONG_FILES = {
    "nick = ": "is no TOML",
    "sed = 'a:1'": "sed is no setting",
    "data = ''": "data is empty",
    "nick = 7": "nick = 7",
    "open = 'yes'": "true or false",
    "seed = [7]": "seed = 7",
    "membership = 7": r"\[membership\]",
    "tag = 'a=b'": r"\[tag\]",
    "tag.role = 7": "quotes",
    "membership.max_relays = 1": "max_relays is no setting; there are probe_interval, ",
    "membership.probe_timeout = 'long'": "'long', but it must be a number",
    "membership.probe_timeout = true": "membership.probe_timeout",
    "membership.probe_timeout = 1.0": r"below probe_interval \(1.0\)",
    "membership.probe_interval = 0": "from 0.01",
    "membership.indirect_checks = 1.5": "a whole number",
    "membership.verification_window = 0.8": "0.90 or more",
    "membership.tcp_timeout = inf": "inf",
    "membership.tcp_pings = 1": "true or false",
    "replication.max_authors = 70000": "not exceed max_feeds",
    "chat.max_text_bytes = 99999": "chat.max_text_bytes",
    "chat.say_rate = nan": "nan",
    "store.max_bytes = -1": "from 0",
    "net.dead_peer_timeout = 1": "from 3",
}


def test_what_is_wrong_is_refused_with_a_sentence() -> None:
    for line, why in WRONG_OPTIONS.items():
        with pytest.raises(WrongOption, match=why):
            parsed(line)
    for file, why in WRONG_FILES.items():
        with pytest.raises(WrongOption, match=f"^--config etc/node.toml: .*{why}"):
            parsed("", file)


@pytest.mark.parametrize(
    ("line", "lacks_key", "discovers"),
    [
        *((f"-l {own}:1", False, False) for own in ("127.9.9.9", "[::1]", "localhost")),
        *((f"-l {far}:1", True, True) for far in ("0.0.0.0", "[::]", "chat.example")),  # noqa: S104
        ("--discover yes", False, True),
        ("-l 10.0.0.1:1 --open", False, False),
        ("-l 10.0.0.1:1 --keyring k --discover no", False, False),
        ("-l 10.0.0.1:1 --data .", False, True),
    ],
)
def test_beyond_loopback(line: str, lacks_key: bool, discovers: bool) -> None:
    """A key is required, and members are discovered."""
    Path("keyring.json").touch()
    assert (parsed(line).lacks_key, parsed(line).uses_discovery) == (
        lacks_key,
        discovers,
    )
