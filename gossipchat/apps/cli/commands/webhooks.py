"""Commands that manage incoming webhooks."""

from __future__ import annotations

import sys
from functools import partial

import click
from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.apps.cli.commands.accounts import server_option
from gossipchat.apps.cli.group import CommandGroup, Section, command
from gossipchat.apps.cli.output import confirm, print_json, print_wrapped
from gossipchat.apps.cli.parameters import clean_text, room_argument
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.base.errors import ConfirmationNeededError
from gossipchat.client.formatting.text import escape_controls, format_table, format_time

WEBHOOK = CommandGroup(
    Section.ROOMS,
    "webhook",
    "Let other programs post alerts.",
    default="list",
    is_expanded=False,
)


@command(
    WEBHOOK,
    "add",
    example="gossipchat webhook add '#alerts' --nick alerts",
    prints=schema.NewWebhook,
)
@room_argument
@click.option("--nick", required=True, callback=clean_text, help="The bot to post as.")
@server_option("Receive the requests on this server instead of this node.")
@click.option("--yes", is_flag=True, help="Do not ask before joining a private room.")
# Setup scripts add a webhook right after starting the node in the background.
@partial(pass_session, is_node_expected=True)
def add_webhook(
    session: NodeSession, room: str, nick: str, server: str | None, yes: bool
) -> None:
    """
    Create a secret URL that posts alerts to a room.

    The URL accepts what Slack's incoming webhooks do, and plain text. It is the last
    line of the output, and cannot be shown again. In a team, only admins can add one.

    In a private room, the webhook becomes a member, so whoever controls its node can
    read new messages there.
    """
    request = schema.AddWebhookRequest(room=room, nick=nick, server=server)
    try:
        added = session.client.request(request)
    except ConfirmationNeededError as exc:
        click.echo(f"Warning: {escape_controls(str(exc))}.", err=True)
        if sys.stdin.isatty() and not session.as_json and not yes:
            confirm("Add it?", abort=True)
        added = session.client.request(replace(request, confirm=True))
    session.print_result(
        added, f"Added the webhook {added.id}. {escape_controls(added.text)}"
    )
    if not session.as_json:
        print(escape_controls(added.url))  # A URL must not be wrapped.


@command(WEBHOOK, "list", example="gossipchat webhook list", prints=schema.WebhookInfo)
@pass_session
def list_webhooks(session: NodeSession) -> None:
    """
    List the webhooks of this node.

    An admin also sees those on the team's servers, and those of every public room.
    """
    listing = session.client.request(schema.WebhooksRequest())
    for warning in listing.warnings:
        click.echo(escape_controls(warning), err=True)
    if session.as_json:
        for webhook in listing.webhooks:
            print_json(webhook)
        return
    for line in _table(listing):
        print_wrapped(line)


@command(WEBHOOK, "remove", example="gossipchat webhook remove 1a2b3c4d5e6f")
@click.argument("webhook", metavar="ID", callback=clean_text)
@pass_session
def remove_webhook(session: NodeSession, webhook: str) -> None:
    """
    Revoke a webhook's URL.

    If a public room's webhook is on a node that is off, it stops when that reconnects.
    """
    result = session.client.request(schema.RemoveWebhookRequest(webhook=webhook))
    session.print_result(result, escape_controls(result.text))


def _table(listing: schema.WebhookListing) -> list[str]:
    if not listing.webhooks:
        return ["No webhooks on this node." if listing.warnings else "No webhooks."]
    rows = [
        (
            each.id,
            each.room or "(private)",
            each.nick,
            each.node,
            f"{format_time(each.created)} by {each.created_by}" if each.created else "",
            str(each.refused),
            each.problem or "ok",
        )
        for each in listing.webhooks
    ]
    return format_table(
        ("ID", "ROOM", "NICK", "ON", "ADDED", "REFUSED", "STATUS"), rows
    )
