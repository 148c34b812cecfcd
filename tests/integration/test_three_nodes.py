"""Tests for a cluster of three nodes that communicate over loopback."""

from functools import partial

from gossipchat.cluster.membership.events import Status
from gossipchat.server.daemon.chat_service import ChatService
from tests.integration.nodes import (
    NodeTestCase,
    names_with_status,
    say,
    wait_for_history,
    wait_until_all_alive,
)
from tests.integration.support import wait_until


class ThreeNodeClusterTests(NodeTestCase):
    async def start_cluster(self) -> list[ChatService]:
        """Start three nodes, each using only the previous one as its seed."""
        anna = await self.start_service("anna")
        ben = await self.start_service("ben", f"--seed={anna.node.member.address}")
        cleo = await self.start_service("cleo", f"--seed={ben.node.member.address}")
        await wait_until_all_alive(anna.node, ben.node, cleo.node)
        return [anna, ben, cleo]

    async def test_remaining_nodes_keep_working_after_their_seed_leaves(self) -> None:
        anna, ben, cleo = await self.start_cluster()

        await ben.stopService()
        await wait_until_all_alive(anna.node, cleo.node)
        await say(anna.node, "without ben")

        self.assertEqual(await wait_for_history(cleo.node, 1), ["without ben"])

    async def test_node_that_stops_responding_is_declared_dead(self) -> None:
        anna, ben, cleo = await self.start_cluster()

        cleo.node.member.driver.stop()

        for survivor in (anna.node, ben.node):
            await wait_until(partial(names_with_status, survivor, Status.DEAD))
            status = await survivor.member.health.status()
            self.assertEqual(status.unreachable, ("cleo",))
            self.assertFalse(status.healthy)

    async def test_restarted_node_rejoins_without_a_seed_and_catches_up(self) -> None:
        anna, ben, cleo = await self.start_cluster()
        await cleo.stopService()
        await say(anna.node, "while cleo was away")

        cleo = await self.start_service("cleo", data_dir=cleo.node.member.settings.data)

        await wait_until_all_alive(anna.node, ben.node, cleo.node)
        self.assertEqual(await wait_for_history(cleo.node, 1), ["while cleo was away"])
