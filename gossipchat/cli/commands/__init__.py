"""
The subcommands of ``gossipchat``, in one module per task.

Importing this package adds them all to ``gossipchat``. A function's docstring is its
help text, and its entry in the man page and in docs/reference/commands.md. Most
commands send the API request of the same name, with their options as its fields.
"""

from gossipchat.cli.commands import (  # noqa: F401
    accounts,
    cluster,
    events,
    export,
    files,
    invites,
    keys,
    launch,
    meta,
    people,
    reading,
    rooms,
    sending,
    servers,
    status,
    team,
    webhooks,
)
from gossipchat.cli.group import gossipchat as gossipchat
