"""The settings of a node: what is refused, and what follows from them."""

from pathlib import Path

import pytest

from gossipchat.errors import ConfigError, Refused, UsageError
from gossipchat.node.settings import TABLES, NodeSettings

HERE = Path("/data")


@pytest.mark.parametrize(
    ("host", "alone"),
    [
        ("127.0.0.1", True),
        ("127.9.9.9", True),
        ("::1", True),
        ("localhost", True),
        ("0.0.0.0", False),  # noqa: S104
        ("::", False),
        ("10.0.0.1", False),
        ("chat.example", False),
    ],
)
def test_beyond_loopback_a_key_is_required(host: str, alone: bool) -> None:
    """A name may lead anywhere, so it counts as beyond."""
    settings = NodeSettings(data=HERE, listen=(host, 7946))
    if alone:
        settings.require_key()
        return
    with pytest.raises(Refused, match="keygen"):
        settings.require_key()
    NodeSettings(data=HERE, listen=(host, 7946), open=True).require_key()
    NodeSettings(data=HERE, listen=(host, 7946), keyring=HERE).require_key()


def test_a_keyring_in_the_folder_counts(tmp_path: Path) -> None:
    """Wherever it is, as long as it is called keyring.json."""
    settings = NodeSettings(data=tmp_path, listen=("10.0.0.1", 7946))
    assert settings.keyring_file is None
    (tmp_path / "keyring.json").write_text("[]", encoding="ascii")
    assert settings.keyring_file == tmp_path / "keyring.json"
    settings.require_key()


def test_relative_paths_are_refused() -> None:
    """A daemon would look for them elsewhere."""
    with pytest.raises(ConfigError, match="absolute"):
        NodeSettings(data=Path("data"))
    with pytest.raises(ConfigError, match="absolute"):
        NodeSettings(data=HERE, keyring=Path("k"))


def test_the_longest_socket_path_is_107_bytes() -> None:
    """One more is refused with the remedy; bytes count, not characters."""
    longest = Path("/" + "x" * (107 - len("//api.sock")))
    assert NodeSettings(data=longest).socket == longest / "api.sock"
    for data in (Path(f"{longest}x"), Path("/" + "ä" * 60)):
        with pytest.raises(UsageError, match="--data"):
            NodeSettings(data=data)


@pytest.mark.parametrize("table", TABLES)
@pytest.mark.parametrize("profile", ["lan", "wan", "local"])
def test_every_table_has_settings_in_every_profile(table: str, profile: str) -> None:
    """Tables without profiles have their defaults."""
    assert NodeSettings(data=HERE, profile=profile).of_table(table) is not None


def test_an_unknown_table_is_refused() -> None:
    """With those that have some."""
    with pytest.raises(UsageError, match="membership, replication"):
        NodeSettings(data=HERE, overrides={"kitchen": {}})


@pytest.mark.parametrize(
    ("setting", "value", "says"),
    [
        ("membership.probe_interval", "a", "'a', but it must be a number"),
        ("membership.probe_interval", 0, "from 0.01"),
        ("membership.probe_timeout", 1.0, "below probe_interval (1.0)"),
        ("membership.quorum_window", 0.8, "0.90 or more"),
        ("membership.tcp_timeout", float("inf"), "inf"),
        ("membership.tcp_pings", 1, "true or false"),
        ("membership.max_relays", 1, "is no setting; there are probe_interval, "),
        ("replication.max_authors", 70_000, "not be above max_feeds"),
        ("chat.say_rate", float("nan"), "nan"),
        ("store.max_bytes", -1, "from 0"),
        ("net.dead_peer_timeout", 1, "from 3"),
    ],
)
def test_what_can_not_work_is_refused(setting: str, value: object, says: str) -> None:
    table, name = setting.split(".")
    with pytest.raises(UsageError, match=f"^{setting} ") as refusal:
        NodeSettings(data=HERE, overrides={table: {name: value}})
    assert says in str(refusal.value)
