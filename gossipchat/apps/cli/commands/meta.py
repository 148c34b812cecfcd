"""Commands about the ``gossipchat`` command itself."""

from __future__ import annotations

from pathlib import Path

import click

from gossipchat import __version__
from gossipchat.apps.cli.completion import SHELLS, completion_script
from gossipchat.apps.cli.group import Section, command, write_section
from gossipchat.apps.cli.output import print_json, print_line
from gossipchat.apps.cli.parameters import data_option, json_option
from gossipchat.base.stability import Stable
from gossipchat.base.types import Result


class InstalledVersion(Result, frozen=True, kw_only=True):
    """The version of the command, which may differ from that of a running node."""

    gossipchat: Stable[str]


@command(Section.HELP, "help", example="gossipchat help say", is_stable=True)
@click.argument("words", metavar="[COMMAND]", nargs=-1)
@click.option("--all", "lists_all", is_flag=True, help="Summarize every command.")
@data_option
@click.pass_context
def show_help(
    context: click.Context, words: tuple[str, ...], lists_all: bool, data_dir: Path
) -> None:
    """Show help for a command."""
    if lists_all:
        formatter = context.make_formatter()
        for section in Section:
            write_section(formatter, section)
        click.echo(formatter.getvalue(), nl=False)
        return
    root = context.find_root()
    args = [*words, "--help"]
    # Run the command with --help instead of formatting its help here, because `node`
    # leaves that to Twisted's option parser.
    with root.command.make_context(root.info_name, args) as help_context:
        root.command.invoke(help_context)


@command(
    Section.HELP, example="gossipchat version", prints=InstalledVersion, is_stable=True
)
@data_option
@json_option
def version(data_dir: Path, as_json: bool) -> None:
    """Print the version."""
    if as_json:
        print_json(InstalledVersion(gossipchat=__version__))
    else:
        print_line(f"gossipchat {__version__}")


@command(Section.HELP, example='eval "$(gossipchat completion bash)"', is_stable=True)
@click.argument("shell", type=click.Choice(SHELLS))
def completion(shell: str) -> None:
    """
    Print a script that enables tab completion.

    The script completes commands, options, rooms, nicks and member names.
    """
    print_line(completion_script(shell))
