"""Tests for what a node knows about the devices of its team."""

from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam


def test_linked_device_is_known_once_it_has_introduced_itself() -> None:
    """After a restart, an offline device counts as a recipient only if it is known."""
    builder = TeamBuilder.of("anna", "bert")
    builder.link("phone", to="bert")
    team = InlineTeam(builder)
    team.run()

    devices = team["anna"].people.table.devices

    assert devices.is_known(team["bert"].key)
    assert devices.is_known(team["phone"].key)
