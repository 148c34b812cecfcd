"""Commands about the ``gossipchat`` command itself."""

from __future__ import annotations

from pathlib import Path

import click

from gossipchat import __version__
from gossipchat.cli.completion import SHELLS, completion_script
from gossipchat.cli.output import print_json, print_line
from gossipchat.cli.parameters import data_option, json_option


@click.command("help")
@click.argument("command", required=False)
@click.pass_context
def show_help(context: click.Context, command: str | None) -> None:
    """Show help for a command."""
    root = context.find_root()
    args = ["--help"] if command is None else [command, "--help"]
    # Run the command with --help instead of formatting its help here, because `node`
    # leaves that to Twisted's option parser.
    with root.command.make_context(root.info_name, args) as help_context:
        root.command.invoke(help_context)


@click.command()
@data_option
@json_option
def version(data_dir: Path, as_json: bool) -> None:
    """Print the version."""
    if as_json:
        print_json({"gossipchat": __version__})
    else:
        print_line(f"gossipchat {__version__}")


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
def completion(shell: str) -> None:
    """
    Print a script that enables tab completion.

    The script completes commands, options, rooms, nicks and member names.
    """
    print_line(completion_script(shell))
