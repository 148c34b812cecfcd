"""What shells complete, and the examples that help shows."""

import shlex

import click
import pytest

from gossipchat.cli.completion import COMPLETION_ENV_VAR, SHELLS
from gossipchat.cli.examples import EXAMPLES
from gossipchat.cli.group import gossipchat
from tests.unit.cli.builders import ENVIRONMENT, Command, run
from tests.unit.frontends.conftest import ServedNode


async def completed(monkeypatch: pytest.MonkeyPatch, *words: str) -> list[str]:
    """What bash is told after *words*, the last of which is begun."""
    asked = {"COMP_WORDS": shlex.join(words), "COMP_CWORD": str(len(words) - 1)}
    for name, value in {COMPLETION_ENV_VAR: "bash_complete", **asked}.items():
        monkeypatch.setitem(ENVIRONMENT, name, value)
    ran: Command = await run()
    assert ran.status == 0
    return [line.removeprefix("plain,") for line in ran.lines if line]


@pytest.mark.parametrize(
    ("words", "found"),
    [
        (["say", "lo"], ["lobby"]),
        (["say", "#LO"], ["lobby"]),
        (["say", "@al"], ["@alice"]),
        (["history", "--limit", "3", ""], ["@alice", "lobby", "ops"]),
        (["forget", "Carl"], ["'Carl'\"'\"'s laptop'"]),
        (["kick", "ops", "al"], ["alice"]),
        (["forge"], ["forget"]),
        (["say", "--tok"], ["--token"]),
        (["node", "--see"], ["--seed"]),
    ],
)
async def test_a_shell_completes_what_the_node_knows(
    served: ServedNode,
    monkeypatch: pytest.MonkeyPatch,
    words: list[str],
    found: list[str],
) -> None:
    """Rooms without the # that would begin a comment, names so that they stay one."""
    node = served.node
    node.receive_message("lobby", "bob", "hello")
    node.receive_message("ops", "bob", "hello")
    node.update_member(node.member("Carl's laptop"))
    node.login("alice", None)
    data = (
        ["--data", str(served.data_dir)]
        if len(words) > 1 and words[0] != "node"
        else []
    )
    asked = ["gossipchat", *words[:1], *data, *words[1:]]
    assert await completed(monkeypatch, *asked) == found


async def test_without_a_node_nothing_is_completed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """And nothing is complained of."""
    assert await completed(monkeypatch, "gossipchat", "say", "lo") == []


@pytest.mark.parametrize("shell", SHELLS)
async def test_each_shell_has_its_script(shell: str) -> None:
    assert COMPLETION_ENV_VAR in (await run("completion", shell)).output.decode()


@pytest.mark.parametrize("name", EXAMPLES)
def test_the_example_of_a_command_is_right(name: str) -> None:
    """Its words are what that command takes, and its help shows it."""
    command, example = gossipchat.commands[name], EXAMPLES[name]
    assert command.epilog and example in command.epilog
    words = example.partition(" < ")[0].removeprefix('eval "$(').removesuffix(')"')
    program, called, *rest = shlex.split(words)
    assert (program, called) == ("gossipchat", name)
    with click.Context(gossipchat) as parent:
        command.make_context(name, rest, parent)
