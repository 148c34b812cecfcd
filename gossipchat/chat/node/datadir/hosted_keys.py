"""The file with the private keys of the devices that a node hosts for other people."""

from pathlib import Path
from typing import Literal

from msgspec import Struct

from gossipchat.chat.data_files import HOSTED_KEYS_FILE
from gossipchat.chat.team.identity.hosted import HostedKeys
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.cluster.member.state_files import read_file

MAX_UNLINKED = 16
"""Number of devices that were never linked whose keys survive a restart. Only for the
newest ones can the roster change still be on its way."""


class HostedFile(Struct, kw_only=True):
    """The contents of ``hosted.json``."""

    version: Literal[1]
    devices: list[HostedKeys]


def read_hosted_keys(data_dir: Path, roster: TeamRoster | None) -> list[HostedKeys]:
    """
    Return the keys of the hosted devices, oldest first.

    Raises:
        StorageError: The file exists, but cannot be read.
    """
    if roster is None:
        return []
    content = read_file(data_dir, HOSTED_KEYS_FILE, HostedFile)
    devices = [] if content is None else content.devices
    unlinked = [keys for keys in devices if keys.device not in roster.hosts]
    abandoned = set(unlinked[:-MAX_UNLINKED])
    return [keys for keys in devices if keys not in abandoned]
