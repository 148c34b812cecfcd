"""
Keep a node from starting without the key that it needs.

A data directory that had a shared key or a team needs it again. Otherwise the node
would give its history to its whole network. Listening on loopback is no defense,
because the node still calls the members that it remembers, and a stranger may have one
of their addresses by now. ``RunningMember.open`` checks and records this before it
creates a socket, and every way of starting a node goes through it.

A node whose seeds are all on the internet needs a key too, because ``net.trust`` would
never let it join.
"""

import os
from collections.abc import Sequence
from enum import Enum

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.system.data_files import (
    HAD_KEY_FILE,
    IDENTITY_FILE,
    KEYRING_FILE,
    TEAM_DIRECTORY,
    is_switch_pending,
)
from gossipchat.base.system.directories import command_for
from gossipchat.base.types import Address
from gossipchat.base.wording import list_names
from gossipchat.cluster.member.config.settings import MemberSettings, is_in_team
from gossipchat.cluster.member.net.addresses import own_hosts
from gossipchat.cluster.member.net.trust import PUBLIC_REASON, is_private
from gossipchat.cluster.member.state_files import (
    lost_team_advice,
    read_file,
    write_file,
)


class Protection(Enum):
    """What keeps strangers out of a cluster. The value is the marker's content."""

    NONE = None
    SHARED_KEY = b"key\n"
    TEAM = b"team\n"


def require_protection(settings: MemberSettings, *, has_key: bool = False) -> None:
    """
    Check that a node has what protected its data directory. This changes nothing.

    Args:
        settings: The node's settings.
        has_key: Whether the node has a shared key that the settings do not mention.

    Raises:
        RefusedError: The shared key is missing.
        StorageError: The team's files are missing, or are being replaced.
    """
    data = settings.data_dir
    if data is None:
        return
    if is_switch_pending(data):
        # The marker may already have moved, and the database not yet.
        raise StorageError(
            f"{data} is in the middle of a restore or a change of team; run"
            f" `{command_for(data, 'node')}` once to finish that"
        )
    if is_in_team(data):
        # The roster would not know a new identity.
        if not os.path.exists(data / IDENTITY_FILE):
            raise StorageError(
                f"{data / IDENTITY_FILE} is missing; {lost_team_advice(data)}"
            )
        return
    if settings.open:
        return
    former = former_protection(settings)
    if former is Protection.TEAM:
        # A shared key is no substitute, because its holders are not the team.
        raise StorageError(
            f"this node was in a team, but {data / TEAM_DIRECTORY} is missing;"
            f" {lost_team_advice(data)}"
        )
    has_key = has_key or bool(settings.keyring_file or settings.initial_key)
    if former is Protection.SHARED_KEY and not has_key:
        raise RefusedError(_describe_missing_key(settings))


def require_trusted_seed(
    settings: MemberSettings, seed_ips: Sequence[Sequence[str]]
) -> None:
    """
    Check that a node without a key has a seed that it could trust, if it has any.

    Args:
        settings: The settings of a node that has no key besides those in them.
        seed_ips: The addresses of each seed. A seed with none may still resolve later.

    Raises:
        RefusedError: The seeds have all resolved, only to others' public addresses.
    """
    if not (settings.is_keyless and seed_ips and all(seed_ips)):
        return
    ips = {ip for each in seed_ips for ip in each}
    if any(map(is_private, ips)) or ips & own_hosts():
        return
    seeds = list_names(str(Address(*seed)) for seed in settings.seeds)
    open_option = "open=True" if settings.is_library else "--open"
    raise RefusedError(
        f"refusing to join {seeds} over the internet, because {PUBLIC_REASON}. Use the"
        f" seed's private address, or {_how_to_set_key(settings)}. To let anyone read"
        f" and change the cluster's data, pass {open_option}"
    )


def record_protection(settings: MemberSettings, protection: Protection) -> None:
    """Durably record what protects a node that has passed ``require_protection``."""
    # A node has to start on a full disk too, if nothing has changed.
    if settings.data_dir is not None and protection is not former_protection(settings):
        write_file(settings.data, HAD_KEY_FILE, protection.value)


def former_protection(settings: MemberSettings) -> Protection:
    """Return what protected a data directory when it was last used."""
    if not settings.was_protected:
        return Protection.NONE
    # Even a marker that cannot be read shows that the directory was not open.
    is_team = read_file(settings.data, HAD_KEY_FILE, bytes) == Protection.TEAM.value
    return Protection.TEAM if is_team else Protection.SHARED_KEY


def _describe_missing_key(settings: MemberSettings) -> str:
    keyring_option = "keyring=" if settings.is_library else "--keyring FILE"
    open_option = "open=True" if settings.is_library else "--open"
    return (
        f"this node had a key, and does not start without it; pass {keyring_option}, or"
        f" copy the cluster's keyring to {settings.data / KEYRING_FILE}. For a team or"
        " another cluster, use another data directory. To let anyone read and change"
        f" this node's data, pass {open_option}"
    )


def _how_to_set_key(settings: MemberSettings) -> str:
    """Return the advice for a node that needs a shared key, as a clause."""
    if settings.is_library:
        return (
            "create a key with `gossipchat keygen`, and pass it to every member as"
            " keyring=[KEY]"
        )
    return (
        f"create a key with `{command_for(settings.data, 'keygen --write')}` on one"
        f" host, and copy {settings.data / KEYRING_FILE} to the data directory of every"
        " other"
    )
