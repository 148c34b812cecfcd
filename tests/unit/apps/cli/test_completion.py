"""Tests for shell completion and for the examples in the help text."""

import shlex

import click
import pytest

from gossipchat.apps.cli.commands import load_commands
from gossipchat.apps.cli.completion import COMPLETION_ENV_VAR, SHELLS
from gossipchat.apps.cli.group import CATALOG, CatalogEntry
from tests.unit.apps.cli.builders import ENVIRONMENT, run
from tests.unit.server.conftest import ServedNode

gossipchat = load_commands()


async def bash_completions(monkeypatch: pytest.MonkeyPatch, *args: str) -> list[str]:
    """Return the suggestions that bash would receive for the last argument."""
    words = ["gossipchat", *args]
    monkeypatch.setitem(ENVIRONMENT, COMPLETION_ENV_VAR, "bash_complete")
    monkeypatch.setitem(ENVIRONMENT, "COMP_WORDS", shlex.join(words))
    monkeypatch.setitem(ENVIRONMENT, "COMP_CWORD", str(len(words) - 1))
    command = await run()
    assert command.status == 0
    return [line.removeprefix("plain,") for line in command.lines if line]


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        (["say", "lo"], ["lobby"]),
        (["say", "#LO"], ["lobby"]),
        (["say", "@al"], ["@alice"]),
        (["history", "--limit", "3", ""], ["@alice", "@bob", "lobby", "ops"]),
        (["rtt", "Carl"], ["'Carl'\"'\"'s laptop'"]),
        (["rooms", "kick", "ops", "al"], ["alice"]),
        (["clu"], ["cluster"]),
        (["say", "--tok"], ["--token"]),
        (["node", "--see"], ["--seed"]),
    ],
)
async def test_bash_completes_commands_options_and_names_from_the_node(
    served: ServedNode,
    monkeypatch: pytest.MonkeyPatch,
    args: list[str],
    expected: list[str],
) -> None:
    """Names are quoted, and rooms omit the "#" that would start a shell comment."""
    node = served.node
    node.receive_message("lobby", "bob", "hello")
    node.receive_message("ops", "bob", "hello")
    node.update_member(node.make_member("Carl's laptop"))
    name, *rest = args
    if rest and name != "node":
        rest = ["--data", str(served.data_dir), *rest]

    assert await bash_completions(monkeypatch, name, *rest) == expected


async def test_completion_without_a_node_succeeds_with_no_suggestions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert await bash_completions(monkeypatch, "say", "lo") == []


async def test_bash_completes_the_subcommands_of_a_group(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert await bash_completions(monkeypatch, "rooms", "una") == ["unarchive"]


@pytest.mark.parametrize("shell", SHELLS)
async def test_completion_prints_a_script_for_each_shell(shell: str) -> None:
    assert COMPLETION_ENV_VAR in (await run("completion", shell)).output.decode()


@pytest.mark.parametrize("entry", CATALOG, ids=lambda entry: entry.path)
def test_each_command_has_a_valid_example_in_its_help_text(entry: CatalogEntry) -> None:
    assert entry.example in (entry.command.epilog or "")

    without_redirection = entry.example.partition(" < ")[0]
    command_line = without_redirection.removeprefix('eval "$(').removesuffix(')"')
    prefix = f"gossipchat {entry.path}"

    assert command_line.startswith(prefix)
    args = shlex.split(command_line.removeprefix(prefix))
    with click.Context(gossipchat) as parent:
        entry.command.make_context(entry.path, args, parent)
