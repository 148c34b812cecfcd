"""The pages that people read name everything there is."""

import inspect
import re
from pathlib import Path

import pytest

from gossipchat.api.requests import ClientRequests
from gossipchat.cli.group import gossipchat
from gossipchat.errors import UsageError
from gossipchat.frontends.irc.config import parse_irc_settings
from gossipchat.node.settings import NodeSettings
from gossipchat.tap import Options
from gossipchat.tui.commands import COMMANDS

DOCS = Path(__file__).parents[2] / "docs"


def page(name: str) -> str:
    return (DOCS / name).read_text(encoding="utf-8")


@pytest.mark.parametrize("name", sorted(gossipchat.commands))
def test_every_sub_command_is_described(name: str) -> None:
    """With its options."""
    text = page("commands.md")
    assert f"`{name}" in text or f"gossipchat {name}" in text
    for parameter in gossipchat.commands[name].params:
        for option in parameter.opts:
            assert not option.startswith("--") or option in text, option


def test_every_option_of_a_node_is_described() -> None:
    """Those of twistd's own `--help` and `--version` aside."""
    text = page("commands.md")
    for name in Options().longOpt:  # type: ignore[no-untyped-call]
        option = f"--{name.rstrip('=')}"
        assert f"`{option}" in text or option in ("--help", "--version"), option


def shown_settings(name: str, folder: Path) -> NodeSettings:
    """What the configuration file on a page means."""
    (shown,) = re.findall(r"```toml\n(.*?)```", page(name), re.DOTALL)
    path = folder / "node.toml"
    path.write_text(shown, encoding="utf-8")
    options = Options()  # type: ignore[no-untyped-call]
    options.parseOptions(["--config", str(path)])  # type: ignore[no-untyped-call]
    return options.settings


def test_the_configuration_files_that_are_shown_are_accepted(tmp_path: Path) -> None:
    """Whoever copies one has a node that starts, or is told what is wrong."""
    assert shown_settings("commands.md", tmp_path).listen == ("10.0.0.2", 7946)
    told = shown_settings("irc.md", tmp_path).irc_config
    assert parse_irc_settings(told).operators == {"anna": "a password"}
    with pytest.raises(UsageError, match=r"\[irc\].*operators"):
        parse_irc_settings({**told, "operators": "anna"})


@pytest.mark.parametrize("word", sorted(COMMANDS))
def test_every_command_of_the_terminal_is_described(word: str) -> None:
    """As /help does."""
    assert word in page("commands.md")


REQUESTS = [name for name in dir(ClientRequests) if name.startswith("do_")]


@pytest.mark.parametrize("name", REQUESTS)
def test_every_request_is_described_with_its_fields(name: str) -> None:
    """In one row of the table, those that may be left out in brackets."""
    do = name.removeprefix("do_")
    (row,) = re.findall(rf"^\| [^|]*`{do}`.*$", page("socket.md"), re.MULTILINE)
    fields = dict(inspect.signature(getattr(ClientRequests, name)).parameters)
    del fields["self"]
    for field, parameter in fields.items():
        needed = parameter.default is parameter.empty
        assert (f"`{field}`" if needed else f"[`{field}`]") in row, field
