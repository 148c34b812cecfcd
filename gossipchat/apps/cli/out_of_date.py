"""Ask before a change on a node that may lack something that the change discards."""

import click

from gossipchat.apps.cli.output import confirm
from gossipchat.base.errors import RefusedError
from gossipchat.client.formatting import escape_controls

out_of_date_option = click.option(
    "--out-of-date",
    is_flag=True,
    help="Go ahead even if this computer has not caught up, which can discard"
    " messages or devices.",
)


def confirm_out_of_date(warning: str, *, may_ask: bool) -> None:
    """Show the node's warning, and end the command unless the user accepts it."""
    if not may_ask:
        raise RefusedError(f"{warning} Otherwise, add --out-of-date.")
    click.echo(escape_controls(warning), err=True)
    confirm("Go ahead without catching up?", abort=True)
