"""
What a shell completes: the rooms, users and members that the node knows.

    eval "$(gossipchat completion bash)"
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator
from typing import Any

import click
from click.shell_completion import (
    BashComplete,
    CompletionItem,
    add_completion_class,
    get_completion_class,
    shell_complete,
)

from gossipchat.client.connection import Client, connect, default_data_dir
from gossipchat.errors import GossipChatError
from gossipchat.types import escape_invisible

PROGRAM = "gossipchat"
COMPLETION_ENV_VAR = "_GOSSIPCHAT_COMPLETE"
"""In the environment when the shell wants to know how a command goes on."""

SHELLS = ("bash", "zsh", "fish")

Completer = Callable[[click.Context, click.Parameter, str], list[CompletionItem]]


class QuotedForBash(BashComplete):
    """Bash takes what it is given as it stands, and must not part @NICK."""

    source_template = (
        "COMP_WORDBREAKS=${COMP_WORDBREAKS//@}\n" + BashComplete.source_template
    )

    def format_completion(self, item: CompletionItem) -> str:
        """One line for the shell."""
        value = shlex.quote(item.value) if item.type == "plain" else item.value
        return f"{item.type},{value}"


add_completion_class(QuotedForBash)


class TakesNodeOptions(click.Command):
    """A command that hands options on to a node."""

    def shell_complete(
        self, context: click.Context, begun: str
    ) -> list[CompletionItem]:
        """Its own options, and a node's."""
        found = super().shell_complete(context, begun)
        if begun.startswith("-"):
            from twisted.application.service import IServiceMaker
            from twisted.plugin import getPlugins

            makers = {maker.tapname: maker for maker in getPlugins(IServiceMaker)}
            names = (
                f"--{name.rstrip('=')}" for name in makers[PROGRAM].options().longOpt
            )
            known = {item.value for item in found}
            found += [
                CompletionItem(name)
                for name in names
                if name.startswith(begun) and name not in known
            ]
        return found


def script(shell: str) -> str:
    """What *shell* runs to learn it."""
    made_for = get_completion_class(shell)
    if made_for is None:
        raise click.UsageError(f"{shell} is not known")
    return made_for(click.Command(PROGRAM), {}, PROGRAM, COMPLETION_ENV_VAR).source()


def answer_shell(group: click.Group) -> int | None:
    """If a shell asks how a command of *group* goes on: the exit status after that."""
    asked = os.environ.get(COMPLETION_ENV_VAR)
    return (
        shell_complete(group, {}, PROGRAM, COMPLETION_ENV_VAR, asked) if asked else None
    )


def from_node(names: Callable[[Client], Iterator[str]]) -> Completer:
    """Completes what *names* asks the node for; nothing where none runs."""

    def complete(
        context: click.Context, parameter: click.Parameter, begun: str
    ) -> list[CompletionItem]:
        data = context.params.get("data") or default_data_dir()
        begun = begun.removeprefix("#").casefold()
        try:
            with connect(data) as client:
                found = sorted(set(names(client)))
        except (GossipChatError, OSError):
            return []
        return [
            CompletionItem(name)
            for name in found
            if name.casefold().startswith(begun) and escape_invisible(name) == name
        ]

    return complete


def _members(client: Client) -> Iterator[str]:
    return (str(member["name"]) for member in client.stream("members"))


def _nicks(client: Client) -> Iterator[str]:
    return (str(user["nick"]) for user in client.stream("users"))


def _places(client: Client) -> Iterator[str]:
    # a # would begin a comment
    yield from (str(room["room"]).removeprefix("#") for room in client.stream("rooms"))
    yield from (f"@{nick}" for nick in _nicks(client))


members = from_node(_members)
nicks = from_node(_nicks)
places = from_node(_places)


def folders(_: Any, __: Any, begun: str) -> list[CompletionItem]:
    """The shell itself knows them."""
    return [CompletionItem(begun, type="dir")]
