"""Prepare the data directory of a node that runs as a team's server."""

import os

from gossipchat.base.errors import DecodeError, RefusedError
from gossipchat.chat.node.datadir.team_files import newer_team_error, read_team
from gossipchat.chat.team.roster.statements import RosterStatement, Team
from gossipchat.chat.team.stored import StoredTeam
from gossipchat.cluster.member.protection import Protection, former_protection
from gossipchat.cluster.member.state_files import read_file, write_file
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.server.config.settings import NodeSettings
from gossipchat.server.data_files import SAVED_OPTIONS_FILE

KEY_BYTES = 32


def prepare_server(settings: NodeSettings) -> KeyRing | None:
    """
    Check that a data directory can belong to a server.

    The caller must hold the directory's lock.

    Returns:
        If the server has no team yet, a key that nobody else has. It keeps strangers
        from joining the node while it listens for an admin.

    Raises:
        RefusedError: The directory belongs to a person or to a shared-key cluster.
        StorageError: A file cannot be read.
    """
    stored = read_team(settings.data)
    try:
        is_persons = stored is not None and not _is_server(stored)
    except DecodeError:
        raise newer_team_error(settings.data) from None
    had_shared_key = former_protection(settings) is Protection.SHARED_KEY
    uses_shared_key = settings.keyring_file is not None or had_shared_key
    if is_persons or (stored is None and uses_shared_key):
        user = "a person's device" if is_persons else "a shared-key cluster"
        raise RefusedError(
            f"{settings.data} belongs to {user}; give the server its own directory",
            option="data",
        )
    return KeyRing([os.urandom(KEY_BYTES)]) if stored is None else None


def save_server_options(settings: NodeSettings) -> None:
    """Save the options with which a server has started, or raise ``StorageError``."""
    # A server has to start on a full disk too, if nothing has changed.
    if read_file(settings.data, SAVED_OPTIONS_FILE, dict) != settings.server_options:
        write_file(settings.data, SAVED_OPTIONS_FILE, settings.server_options)


def _is_server(stored: StoredTeam) -> bool:
    team = Team.from_recovery_key(stored.recovery_public_key)
    bodies = (RosterStatement.load(team, item).body for item in stored.statements)
    proofs = (
        proof
        for body in bodies
        for proof in (*body.devices, *(former.proof for former in body.former))
    )
    return any(proof.is_server and proof.person == stored.person for proof in proofs)
