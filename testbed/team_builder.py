"""Build a team's keys, statements and data directories without any invite."""

from pathlib import Path

from gossipchat.node.datadir.data_dir import write_identity
from gossipchat.node.datadir.hosted_keys import write_hosted_keys
from gossipchat.node.datadir.team_files import write_team
from testbed.simulator.encryption import encryption_key_for
from testbed.simulator.roster_builder import RosterBuilder


class TeamBuilder(RosterBuilder):
    """A team whose devices can be written to the data directories of real nodes."""

    def install(self, name: str, data: Path, *, has_key: bool = True) -> None:
        """Write a device's identity and team state to a data directory."""
        data.mkdir(mode=0o700, parents=True, exist_ok=True)
        identity = self.identities[name]
        write_identity(data, identity, encryption_key_for(identity))
        write_team(data, self.stored(name, has_key=has_key))
        if hosted := self.hosted_on(name):
            write_hosted_keys(data, hosted)
