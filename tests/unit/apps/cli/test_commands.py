"""Tests for what all commands share: help, exit statuses and startup cost."""

import re
import sys
from pathlib import Path

import click
import pytest

from gossipchat.apps.cli.commands import MODULES, load_commands
from gossipchat.apps.cli.group import CATALOG
from gossipchat.base.errors import RateLimitError, RefusedError, StorageError
from tests.unit.apps.cli.builders import GOSSIPCHAT, run, run_on, start_on
from tests.unit.server.conftest import ServedNode

gossipchat = load_commands()

# --- Exit statuses --------------------------------------------------------------------


async def test_refused_request_prints_the_reason_and_exits_with_status_1(
    served: ServedNode,
) -> None:
    served.node.next_error = RefusedError("you are banned")
    refused = await run_on(served, "say", "lobby", "x")
    assert refused.status == 1
    assert refused.error_line == "gossipchat: you are banned"

    for error in (StorageError("the disk is full"), RateLimitError("too fast", 3600)):
        served.node.next_error = error
        assert (await run_on(served, "say", "lobby", "x")).status == 1
    assert (await run_on(served, "cluster", "forget", "alice")).status == 1


async def test_request_through_a_node_of_the_first_release_says_that_it_is_too_old(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossipchat.server.api.connection.__version__", "1.0.0")

    command = await run_on(served, "request", "uptime")

    assert command.status == 1
    assert "the node runs gossipchat 1.0.0" in command.error_line


@pytest.mark.parametrize(
    "args",
    [
        ["nonsense"],
        ["tail", "--nonsense"],
        ["tail", "--since", "x"],
        ["tail", "--since", "-1"],
        ["tail", "a", "b"],
        ["say"],
        ["say", "lobby"],
        ["say", "lobby", "-", "--token", "t"],
        ["say", "a b", "x"],
        ["history"],
        ["history", "lobby", "--before", "x"],
        ["history", "lobby", "--limit", "0"],
        ["cluster"],
        ["cluster", "owner"],
        ["cluster", "owner", "k", "--tag", "role"],
        ["cluster", "owner", "k", "--tag", "=web"],
        ["say", "lobby", "x", "--me", "--notice"],
        ["keys"],
        ["status", "--data", ""],
        ["keys", "use"],
        ["keys", "list", "x"],
        ["keys", "nonsense"],
        ["tags", "set", "x"],
        ["tags", "remove"],
        ["query"],
        ["query", "x", "--timeout", "0"],
        ["keygen", "x"],
    ],
    ids=" ".join,
)
async def test_usage_error_exits_with_status_2_and_sends_nothing(
    served: ServedNode, args: list[str]
) -> None:
    command = await run(args[0], "--data", str(served.data_dir), *args[1:])

    assert (command.status, command.output) == (2, b"")
    assert command.error_line
    assert not served.node.stored_messages


@pytest.mark.parametrize("args", [["status"], ["tail"], ["say", "lobby", "x"]])
async def test_command_without_a_node_fails_and_explains_how_to_start_one(
    tmp_path: Path, args: list[str]
) -> None:
    command = await run(*args, "--data", str(tmp_path))

    assert command.status == 1
    assert f"gossipchat node --data {tmp_path}" in command.error_line


async def test_relative_data_dir_is_resolved_against_the_working_directory(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(served.data_dir.parent)

    assert (await run("status", "--data", served.data_dir.name)).status == 0


@pytest.mark.parametrize(
    "command_line",
    [
        "--data {} status",
        "--data={} say -- lobby --data",
        "--data {} rooms",
        "--data {} rooms list --json",
        "rooms --data {} list",
        "--data /nonexistent status --data {}",
        "--data {} help say",
        "--data {} --help",
    ],
)
async def test_data_option_works_before_the_name_of_a_command(
    served: ServedNode, command_line: str
) -> None:
    command = await run(*command_line.format(served.data_dir).split())

    assert (command.status, command.errors) == (0, b"")


@pytest.mark.parametrize("name", ["node", "server run"])
async def test_data_option_before_the_name_of_a_command_reaches_its_node(
    tmp_path: Path, name: str
) -> None:
    (tmp_path / "options.json").write_text("{")

    command = await run("--data", str(tmp_path), *name.split())

    assert f"{tmp_path / 'options.json'} is corrupt" in command.error_line


# --- Help and version -----------------------------------------------------------------


async def test_version_works_without_a_node() -> None:
    first_line = (await run("version")).lines[0]
    assert re.fullmatch(r"gossipchat \d+\.\d+\.\d+(rc\d+)?(\.dev\d+)?", first_line)
    assert list((await run("version", "--json")).rows[0]) == ["gossipchat"]


async def test_missing_command_prints_help_to_stderr_and_exits_with_status_2() -> None:
    command = await run()

    assert (command.status, command.output) == (2, b"")
    assert b"members" in command.errors


@pytest.mark.parametrize("argument", ["--help", "-h", "help"])
async def test_help_fits_on_one_screen_and_names_every_command(argument: str) -> None:
    command = await run(argument)

    assert command.status == 0
    assert len(command.lines) <= 30
    assert set(gossipchat.commands) <= set(
        re.split(r"[\s,()]+", command.output.decode())
    )


@pytest.mark.parametrize(
    ("alias", "path"),
    {
        "join": "cluster join",
        "leave": "stop",
        "tags": "cluster tags",
    }.items(),
)
def test_name_of_a_serf_command_is_a_hidden_alias(alias: str, path: str) -> None:
    (entry,) = [entry for entry in CATALOG if entry.path == path]
    context = click.Context(gossipchat)

    assert gossipchat.get_command(context, alias) is entry.command
    assert alias not in gossipchat.list_commands(context)


async def test_help_with_all_lists_every_command_with_its_full_summary() -> None:
    lines = (await run("help", "--all")).lines

    for entry in CATALOG:
        (line,) = [line for line in lines if line.startswith(f"  {entry.path}  ")]
        assert line.endswith(".")
        assert not line.endswith("...")


@pytest.mark.parametrize(
    ("name", "option"), [("tail", b"--since"), ("node", b"--advertise")]
)
async def test_help_command_is_equivalent_to_the_help_option(
    name: str, option: bytes
) -> None:
    with_option = await run(name, "--help")
    with_command = await run("help", name)

    assert option in with_option.output
    assert (with_command.status, with_command.output) == (0, with_option.output)


# --- Starting a node or the web UI ----------------------------------------------------


async def test_invalid_node_option_exits_with_status_2_and_points_to_help() -> None:
    for args in (["--nonsense"], ["--listen", "host:nonsense"], ["surplus"]):
        command = await run("node", *args)
        assert command.status == 2
        assert "gossipchat node --help" in command.error_line


async def test_invalid_config_file_exits_with_status_1_and_names_the_file(
    tmp_path: Path,
) -> None:
    """A bad file is not a usage error, because the command line itself is valid."""
    config_file = tmp_path / "node.toml"
    for text in ("listen = ", 'listen = "host:nonsense"', "nonsense = 1"):
        config_file.write_text(text, encoding="utf-8")

        command = await run("node", "--config", str(config_file))

        assert command.status == 1
        assert f"--config {config_file}" in command.error_line


async def test_web_fails_if_the_web_ui_is_disabled(served: ServedNode) -> None:
    command = await run_on(served, "web")

    assert command.status == 1
    assert "the web UI is disabled" in command.error_line


@pytest.mark.full
@pytest.mark.parametrize("options", [["--link"], []], ids=["link", "no display"])
async def test_web_prints_only_a_sign_in_link_on_standard_output(
    served: ServedNode, options: list[str]
) -> None:
    url = "http://127.0.0.1:8080/"
    served.node.member.frontends["web"] = url
    served.node.web_url = url
    without_display = ("env", "DISPLAY=", "WAYLAND_DISPLAY=", *GOSSIPCHAT)

    command = start_on(served, "web", *options, program=without_display)

    assert await command.ended == 0
    (line,) = command.lines
    base, _, secret = line.partition("#")
    assert base == url
    assert len(secret) >= 20
    assert secret.encode() not in command.errors


# --- Startup cost ---------------------------------------------------------------------


def test_each_module_of_commands_is_listed_with_the_words_that_need_it() -> None:
    """A group such as ``team`` would otherwise lack some of its commands."""
    words: dict[str, set[str]] = {module: set() for module in MODULES}
    for entry in CATALOG:
        module = entry.command.callback.__module__.rpartition(".")[2]
        words[module] |= {entry.path.split()[0], *entry.aliases}
    words["meta"].clear()

    assert words == {module: set(text.split()) for module, text in MODULES.items()}


PRINT_HEAVY_IMPORTS = """
import atexit, sys
from gossipchat.apps.cli.main import main
heavy = ("twisted", "cryptography", "msgpack", "asyncio", "wcwidth")
heavy += ("gossipchat.apps.cli.commands.sending", "gossipchat.api.requests.messages")
atexit.register(lambda: print([name for name in sys.modules if name in heavy]))
main()
"""


@pytest.mark.full
async def test_status_does_not_import_twisted_or_other_heavy_modules(
    served: ServedNode,
) -> None:
    """Scripts poll ``status``, and heavy imports would dominate its run time."""
    program = (sys.executable, "-c", PRINT_HEAVY_IMPORTS)

    command = start_on(served, "status", program=program)

    assert await command.ended == 0
    assert command.lines[-1] == "[]"
