"""The commands that a node suggests to the person who has just started it."""

import shutil
import sys
from pathlib import Path

from gossipchat.base.errors import UsageError
from gossipchat.base.system.data_files import KEYRING_FILE
from gossipchat.base.system.directories import default_data_dir
from gossipchat.base.system.processes import shell_command
from gossipchat.base.types import Address
from gossipchat.cluster.member.config.settings import ALL_INTERFACES, is_loopback
from gossipchat.cluster.member.local_address import private_host
from gossipchat.cluster.member.net.addresses import choose_advertise_address
from gossipchat.cluster.member.net.trust import is_private
from gossipchat.cluster.member.running import RunningMember
from gossipchat.server.config.settings import NodeSettings, settings_of
from gossipchat.server.daemon.auto_listen import may_be_remote


def next_steps(member: RunningMember, *, is_daemon: bool) -> list[str]:
    """Say how to chat, how to watch the members, and what to run on the next host."""
    settings = settings_of(member)
    lines = []
    if not settings.no_chat:
        where = "" if is_daemon else " in another terminal"
        chat = client_command(settings, "chat", is_daemon=is_daemon)
        lines.append(f"To chat{where}, run: {chat}")
    watch = client_command(settings, "members --follow", is_daemon=is_daemon)
    lines.append(f"To watch the members, run: {watch}")
    if member.team_device is not None:
        invite = client_command(settings, "invite", is_daemon=is_daemon)
        lines.append(f"To add someone, an admin runs: {invite}")
    elif not is_loopback(member.bound.host):
        # Until this node has joined, neither it nor its seeds lead to the cluster.
        if not member.joining.seeds.unreached:
            lines.append(_how_to_join(member, is_daemon=is_daemon))
    elif settings.auto_listen and not settings.seeds:
        lines += _how_to_leave_loopback(member, is_daemon=is_daemon)
    return lines


def client_command(settings: NodeSettings, command: str, *, is_daemon: bool) -> str:
    """
    Return a command for this node that works as it is printed.

    A daemon returns to the shell that started it. Otherwise the user needs another
    terminal, in which the virtual environment may not be active.
    """
    program = shutil.which("gossipchat", path=Path(sys.executable).parent)
    if program is None or (is_daemon and program == shutil.which("gossipchat")):
        program = "gossipchat"
    words = [program, *command.split()]
    if settings.data != default_data_dir():
        words += ["--data", str(settings.data)]
    return shell_command(words)


def _how_to_join(member: RunningMember, *, is_daemon: bool) -> str:
    settings = settings_of(member)
    # This node may be behind NAT, whereas its seed is meant to be reachable.
    seeds = [str(Address(*seed)) for seed in settings.seeds if may_be_remote(seed[0])]
    usable = [seed for seed in seeds if seed in member.joining.seeds.answered]
    if settings.is_keyless:
        if not is_private(member.address.host):
            return _needs_key(settings, then="restart this node", is_daemon=is_daemon)
        # A seed may be this host's public address, which no other host would trust.
        usable = [seed for seed in usable if member.joining.seeds.is_private(seed)]
    words = ["twistd", "gossipchat"] if is_daemon else ["gossipchat", "node"]
    words += ["--seed", usable[0] if usable else str(member.address)]
    if settings.label:
        words += ["--label", settings.label]
    if settings.profile != NodeSettings.profile:
        words += ["--profile", settings.profile]
    if settings.no_chat:
        words.append("--no-chat")
    if settings.keyring_file is None:
        return f"On the next host, run: {shell_command(words)}"
    # Unlike --keyring, a key in the data directory cannot be left out at a restart.
    return (
        f"Copy {settings.keyring_file} into the next host's data directory, as"
        f" {default_data_dir() / KEYRING_FILE}, and run: {shell_command(words)}"
    )


def _how_to_leave_loopback(member: RunningMember, *, is_daemon: bool) -> list[str]:
    settings = settings_of(member)
    port = member.bound.port
    host = private_host(ALL_INTERFACES) if settings.is_keyless else None
    try:
        host = host or choose_advertise_address(Address(ALL_INTERFACES, port)).host
    except UsageError:
        return []  # This host has no network.
    option = shell_command(["--seed", str(Address(host, port))])
    restart = f"restart this node with: {option}"
    if settings.is_keyless and not is_private(host):
        return [_needs_key(settings, then=restart, is_daemon=is_daemon)]
    return [f"To let other hosts join, {restart}"]


def _needs_key(settings: NodeSettings, *, then: str, is_daemon: bool) -> str:
    keygen = client_command(settings, "keygen --write", is_daemon=is_daemon)
    return (
        "This host has only a public address. To let other hosts join, create a key"
        f" with `{keygen}`, and {then}"
    )
