"""Commands that start a node at login, back it up and restore it."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from gossipchat.api import schema
from gossipchat.apps.cli.commands.launch import node_options_argument
from gossipchat.apps.cli.completion import NodeOptionsCommand
from gossipchat.apps.cli.group import CommandGroup, Section, command
from gossipchat.apps.cli.node import options_for_restart
from gossipchat.apps.cli.output import (
    print_json,
    print_line,
    print_note,
    print_wrapped,
    progress_bars,
)
from gossipchat.apps.cli.parameters import data_option, json_option
from gossipchat.apps.tui.background_node import start_login_item
from gossipchat.base.errors import RefusedError
from gossipchat.base.system.directories import command_for
from gossipchat.base.system.interrupts import exit_on_termination
from gossipchat.base.system.locks import DATA_DIR_LOCK, is_locked
from gossipchat.base.wording import format_size
from gossipchat.client.connection import connect
from gossipchat.client.formatting.text import format_table, format_time
from gossipchat.server.autostart import login_item

if TYPE_CHECKING:
    from gossipchat.server.backup import SkippedFile

AUTOSTART = CommandGroup(
    Section.NODE, "autostart", "Start the node when you log in.", default="status"
)

file_argument = click.argument("file", type=click.Path(allow_dash=True))


@command(
    AUTOSTART,
    "on",
    example="gossipchat autostart on",
    cls=NodeOptionsCommand,
    is_stable=True,
)
@data_option
@node_options_argument
def turn_on(data_dir: Path, node_options: tuple[str, ...]) -> None:
    """
    Start the node now, and whenever you log in.

    This installs a systemd user unit and a launcher for the web UI on Linux, a launchd
    agent on macOS, or a scheduled task on Windows. A running node is left running, and
    will start with the options that it has now, unless you give NODE OPTIONS.
    """
    item = login_item(data_dir)
    is_running = is_locked(data_dir / DATA_DIR_LOCK)
    if not (is_running or node_options) and item.is_on():
        # Only a running node can tell which options the item was installed with.
        try:
            start_login_item(item, data_dir).close()
            is_running = True
        except RefusedError:
            print_note("the node did not start, so its earlier options are dropped")
    if is_running and not node_options:
        with connect(data_dir) as client:
            options = client.request(schema.NodeOptionsRequest()).options
    else:
        options = options_for_restart(["--data", str(data_dir), *node_options])
    item.turn_on(options)
    for path in item.files(options):
        print_line(f"Installed {path}")
    if not is_running:
        start_login_item(item, data_dir).close()
    print_wrapped("The node is running, and will start whenever you log in.")


@command(AUTOSTART, "off", example="gossipchat autostart off", is_stable=True)
@data_option
def turn_off(data_dir: Path) -> None:
    """
    Stop starting the node at login.

    This removes everything that `autostart on` installed. A running node keeps running.
    """
    login_item(data_dir).turn_off()
    print_wrapped("The node will not start when you log in.")


@command(AUTOSTART, "status", example="gossipchat autostart status", is_stable=True)
@data_option
@json_option
def show_autostart(data_dir: Path, as_json: bool) -> None:
    """Show whether the node starts at login."""
    item = login_item(data_dir)
    info = schema.AutostartInfo(is_available=item.is_available(), is_on=item.is_on())
    if as_json:
        print_json(info)
    elif info.is_on:
        print_line(f"Autostart is on: {item.path}")
        if not is_locked(data_dir / DATA_DIR_LOCK):
            print_wrapped(f"The node is not running. To see why, {item.log_hint}.")
    elif info.is_available:
        hint = command_for(data_dir, "autostart on")
        print_wrapped(f"Autostart is off. Turn it on with `{hint}`.")
    else:
        print_wrapped(f"Autostart is off: {item.manager} is not running for this user.")


@command(
    Section.NODE, example="gossipchat backup /mnt/backups/monday.zip", is_stable=True
)
@file_argument
@data_option
@json_option
def backup(file: str, data_dir: Path, as_json: bool) -> None:
    """
    Archive the node's keys, messages and files.

    The node can keep running. The archive is readable only by you, but is not
    encrypted: whoever has it can read your conversations and act as this device.
    If FILE is `-`, the archive goes to standard output, so that you can encrypt it.
    It includes the key-value store.
    """
    from gossipchat.server.backup import stream_backup, write_backup

    is_standard_output = file == "-"
    if is_standard_output and sys.stdout.isatty():
        raise click.UsageError(
            "standard output is a terminal; give a file name, or pipe the archive to"
            " another program"
        )
    if is_standard_output and as_json:
        raise click.UsageError("--json cannot share standard output with the archive")
    exit_on_termination()
    with progress_bars() as report:
        if is_standard_output:
            written = stream_backup(data_dir, sys.stdout.buffer, report)
        else:
            written = write_backup(data_dir, Path(file).absolute(), report)
    _report_skipped(written.skipped, "cannot be read")
    if as_json:
        print_json(msgspec.to_builtins(written))
    elif not is_standard_output:
        print_line(f"Wrote {file} ({format_size(written.size)}).")
        also = ", and the team's recovery key" if written.has_recovery_key else ""
        print_wrapped(f"Keep it private: it has this device's keys and messages{also}.")


@command(
    Section.NODE, example="gossipchat restore /mnt/backups/monday.zip", is_stable=True
)
@file_argument
@data_option
@json_option
def restore(file: str, data_dir: Path, as_json: bool) -> None:
    """
    Restore a backup into a new or empty data directory.

    The archive is checked first. Damaged keys or messages stop the restore, and any
    other damaged file is named and skipped. The command lists the sessions and webhooks
    that will work again. When you start the node, it fetches newer messages from other
    members. If FILE is `-`, the archive comes from standard input.
    """
    from gossipchat.server.backup import restore_backup

    path = None if file == "-" else Path(file)
    if path is None and sys.stdin.isatty():
        raise click.UsageError("standard input is a terminal; give a file name")
    exit_on_termination()
    with progress_bars() as report:
        restored = restore_backup(path, data_dir, report)
    _report_skipped(restored.skipped, "is damaged")
    if as_json:
        print_json(msgspec.to_builtins(restored))
        return
    print_line(f"Restored the backup of {format_time(restored.created)} to {data_dir}.")
    rows = [
        (each.kind, each.id, each.nick, each.label) for each in restored.credentials
    ]
    if rows:
        print_wrapped(
            "These sessions and webhooks work again. Any that were revoked after the"
            " backup end when the node reaches another member."
        )
        for line in format_table(("KIND", "ID", "NICK", "FOR"), rows):
            print_line(line)
    else:
        print_line("It has no sessions or webhooks. Other nodes keep their own.")
    start = command_for(data_dir, "server run" if restored.is_server else "web")
    print_wrapped(f"Make sure that the original node is stopped, then run `{start}`.")


def _report_skipped(skipped: list[SkippedFile], reason: str) -> None:
    for file in skipped:
        loss = f"; without it, {file.loss}" if file.loss else ""
        print_note(f"skipped {file.name}, which {reason}{loss}")
