"""
Random fault scenarios in a team whose members work from home and share files.

These combine the actions and checks of ``team_scenarios``, ``nat_scenarios`` and
``file_scenarios``. A removal can therefore take away a relay or a file's replica::

    violations = RemoteTeamScenario(seed=17).run()
"""

from __future__ import annotations

from typing import Any

from gossipchat.chat.team.roster.statements import TeamRank
from testbed.simulator import nat_scenarios
from testbed.simulator.file_scenarios import (
    FileScenario,
    corrupt_block,
    download,
    upload,
)
from testbed.simulator.nat_scenarios import STARTUP_TIME
from testbed.simulator.scenarios import Action, FaultScenario
from testbed.simulator.team_scenarios import TEAM_SCRIPT, TeamScenario
from testbed.simulator.teams import OWNER_HOST


class RemoteTeamScenario(TeamScenario, FileScenario):
    """
    A team with two public devices, one of them the owner's, and the rest behind NAT.

    Each of the two admins can be removed: ``n1`` is a relay, and ``n2`` works at home.
    """

    def __init__(self, seed: int, **settings: Any) -> None:
        super().__init__(seed, script=REMOTE_TEAM_SCRIPT, **settings)

    def start_nodes(self, size: int) -> None:
        """Start the two relays, and then invite everyone else to one of two homes."""
        self.relays = self.team.start_all(2, admins=["n1"])
        homes = self.add_homes()
        for number in range(len(self.relays), size):
            role = TeamRank.ADMIN if number == 2 else TeamRank.MEMBER
            site = homes[number % len(homes)]
            self.team.invite(f"n{number}", by=OWNER_HOST, role=role, site=site)
        self.cluster.run(STARTUP_TIME)


REMOTE_TEAM_SCRIPT: dict[Action, int] = {
    **TEAM_SCRIPT,
    FaultScenario.heal: 4,
    nat_scenarios.forget_mappings: 2,
    nat_scenarios.fail_uplink: 2,
    nat_scenarios.sleep: 2,
    nat_scenarios.move: 2,
    nat_scenarios.fail_first_relay: 2,
    nat_scenarios.partition_relays: 1,
    nat_scenarios.partition_home_from_relay: 1,
    upload: 8,
    download: 6,
    corrupt_block: 3,
}
"""The actions of a team scenario, with the faults of routers, laptops and files."""
