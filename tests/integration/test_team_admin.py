"""Tests for roster changes on a node that runs in this process."""

from contextlib import closing

from gossipchat.identity.roster.edits import RosterEdit
from gossipchat.node.chat_node import ChatNode
from gossipchat.store import database
from tests.integration.nodes import NodeTestCase
from tests.teams import TeamBuilder


def last_forced_sync(node: ChatNode) -> object:
    """Return the random bytes that ``Store.sync`` writes to force a sync."""
    with closing(database.connect(node.store.path, mode="ro")) as connection:
        return database.get_mark(connection, "probe")


class TeamAdminTests(NodeTestCase):
    async def test_log_is_synced_before_a_removal_takes_effect(self) -> None:
        """The removal may name entries of which this node has the only copy."""
        data_dir = self.make_directory()
        TeamBuilder.of("anna", "bert").install("anna", data_dir)
        node = (await self.start_service("anna", data_dir=data_dir)).node
        assert node.team_admin is not None
        (bert,) = set(node.team.roster.people) - {node.people.owner}
        before = last_forced_sync(node)
        at_removal: list[object] = []
        node.team_admin.watch(lambda _: at_removal.append(last_forced_sync(node)))

        await node.team_admin.edit(RosterEdit(person=bert, is_removal=True), keep=[])

        self.assertNotEqual(at_removal[0], before)
