"""Build a team's keys, statements and data directories without any invite."""

from pathlib import Path

from gossipchat.base.system.data_files import IDENTITY_FILE, TEAM_DIRECTORY
from gossipchat.chat.data_files import HOSTED_KEYS_FILE, TEAM_STATE_FILE
from gossipchat.chat.node.datadir.hosted_keys import HostedFile
from gossipchat.chat.node.datadir.team_files import encode_team
from gossipchat.chat.team.stored import StoredTeam
from gossipchat.cluster.member.data_dir import Identity
from gossipchat.cluster.member.state_files import write_file
from testbed.simulator.encryption import encryption_key_for
from testbed.simulator.roster_builder import RosterBuilder


class TeamBuilder(RosterBuilder):
    """A team whose devices can be written to the data directories of real nodes."""

    def install(self, name: str, data: Path, *, has_key: bool = True) -> None:
        """Write a device's identity and team state to a data directory."""
        data.mkdir(mode=0o700, parents=True, exist_ok=True)
        identity = self.identities[name]
        write_file(
            data, IDENTITY_FILE, Identity.of(identity, encryption_key_for(identity))
        )
        write_team(data, self.stored(name, has_key=has_key))
        if hosted := self.hosted_on(name):
            write_file(
                data, HOSTED_KEYS_FILE, HostedFile(version=1, devices=list(hosted))
            )


def write_team(data: Path, stored: StoredTeam) -> None:
    """Put a data directory into a team, or replace the team's state."""
    (data / TEAM_DIRECTORY).mkdir(mode=0o700, exist_ok=True)
    write_file(data, TEAM_STATE_FILE, encode_team(stored))
