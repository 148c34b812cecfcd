"""
The subcommands of ``gossipchat``, in one module per task.

Importing a module adds its commands to ``gossipchat``. A function's docstring is its
help text, and its entry in the man page and in docs/reference/commands.md. Most
commands send the API request of the same name, with their options as its fields.
"""

from importlib import import_module

import click

from gossipchat.apps.cli.group import CATALOG, gossipchat

MODULES = (
    # Scripts run `say` most often, so it comes first.
    "sending",
    # The help lists the commands for getting started in this order.
    "launch",
    "invites",
    "status",
    "reading",
    "accounts",
    "cluster",
    "events",
    "export",
    "files",
    "key_value",
    "keys",
    "people",
    "rooms",
    "servers",
    "team",
    "webhooks",
    "upkeep",
    # This comes last, because `help` needs every other command.
    "meta",
)


def load_commands(until: str | None = None) -> click.Group:
    """
    Import the subcommands, and return the ``gossipchat`` command.

    Args:
        until: The name of the only subcommand that is needed, if there is one.
    """
    for module in MODULES:
        import_module(f"{__name__}.{module}")
        if any(entry.path == until for entry in CATALOG):
            break
    return gossipchat
