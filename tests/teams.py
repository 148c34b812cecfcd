"""Build a team's keys, statements and data directories without any invite."""

from pathlib import Path

import msgspec

from gossipchat.node.data_dir import replace_file
from gossipchat.node.team_files import write_team
from simulator.roster_builder import RosterBuilder


class TeamBuilder(RosterBuilder):
    """A team whose devices can be written to the data directories of real nodes."""

    def install(self, name: str, data: Path, *, has_key: bool = True) -> None:
        """Write a device's identity and team state to a data directory."""
        data.mkdir(mode=0o700, parents=True, exist_ok=True)
        identity = {"ed25519": self.identities[name].private_bytes_raw()}
        replace_file(data / "identity.json", msgspec.json.encode(identity))
        write_team(data, self.stored(name, has_key=has_key))
