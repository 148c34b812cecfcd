"""Assemble the subcommands into the ``gossipchat`` command, and format its help."""

from __future__ import annotations

import click

from gossipchat import __version__
from gossipchat.cli.commands import (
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
    status,
    team,
)
from gossipchat.cli.examples import EXAMPLES

SECTIONS: dict[str, list[click.Command]] = {
    "Get started": [
        launch.chat,
        launch.web,
        launch.demo,
        launch.node,
        invites.invite,
        invites.accept,
    ],
    "Send messages": [
        sending.say,
        sending.me,
        sending.notice,
        sending.reply,
        sending.edit,
        sending.redact,
        sending.react,
        sending.receipt,
    ],
    "Read messages": [
        reading.tail,
        reading.history,
        reading.search,
        export.export,
        reading.mute,
        reading.unmute,
    ],
    "Share files": [files.upload, files.download, files.files],
    "Manage rooms": [
        rooms.rooms,
        rooms.room,
        rooms.topic,
        rooms.mode,
        rooms.invite_to,
        rooms.kick,
        sending.hide,
        sending.unhide,
        rooms.archive,
        rooms.unarchive,
    ],
    "Manage people and sign-ins": [
        people.people,
        people.users,
        people.nick,
        people.verify,
        invites.invites,
        invites.leave_team,
        accounts.account,
        accounts.sessions,
        accounts.irc,
    ],
    "Manage the team": [
        team.team,
        team.remove,
        team.role,
        team.primary_device,
        team.owner,
    ],
    "Inspect the cluster": [
        status.status,
        status.members,
        status.info,
        status.monitor,
        status.reachability,
        status.rtt,
    ],
    "Manage the cluster": [
        cluster.join,
        cluster.leave,
        cluster.forget,
        cluster.tags,
        keys.keygen,
        keys.keys,
    ],
    "Send events and queries": [events.event, events.events, events.query],
    "Get help": [meta.show_help, meta.version, meta.completion],
}
"""All subcommands, grouped and ordered as in ``--help`` and the man page."""

ALIASES = {"send": "say", "stop": "leave"}


class SectionedGroup(click.Group):
    """A command group that supports aliases and lists its commands by section."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Look up a command by its name or an alias."""
        return super().get_command(ctx, ALIASES.get(cmd_name, cmd_name))

    def format_commands(
        self, ctx: click.Context, formatter: click.HelpFormatter
    ) -> None:
        """List the commands with their summaries, which are never truncated."""
        # Pad the names, so that the summaries line up across sections.
        label_width = max(map(len, self.commands))
        for title, commands in SECTIONS.items():
            rows = [
                (command_label(command).ljust(label_width), _summary(command))
                for command in commands
            ]
            with formatter.section(title):
                formatter.write_dl(rows)


@click.group(
    cls=SectionedGroup,
    invoke_without_command=True,
    subcommand_metavar="COMMAND [ARGS]...",
    epilog="Run `gossipchat help COMMAND` for a command's options and an example.",
)
# Subcommands do not accept -h, so that `say ops df -h` is not taken as a help request.
@click.help_option("-h", "--help")
@click.version_option(__version__, message="gossipchat %(version)s")
@click.pass_context
def gossipchat(context: click.Context) -> None:
    """
    Chat and cluster membership without a server.

    Start with `gossipchat chat`, or run a node by itself with `gossipchat node`. Most
    other commands control a node that is already running. If you run more than one
    node, choose between them with --data DIR.
    """
    if context.invoked_subcommand is None:
        click.echo(context.get_help(), err=True)
        context.exit(2)


def command_label(command: click.Command) -> str:
    """Return a command's name followed by its aliases, as in ``say, send``."""
    aliases = [alias for alias, name in ALIASES.items() if name == command.name]
    return ", ".join([str(command.name), *aliases])


def _summary(command: click.Command) -> str:
    first_paragraph = (command.help or "").strip().partition("\n\n")[0]
    return " ".join(first_paragraph.split())


def _register_commands() -> None:
    for commands in SECTIONS.values():
        for command in commands:
            # Click does not rewrap a paragraph that starts with \b.
            command.epilog = f"\b\nExample:\n  {EXAMPLES[str(command.name)]}"
            gossipchat.add_command(command)


_register_commands()
