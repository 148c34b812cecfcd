"""Tests for roster changes on a node that runs in this process."""

from threading import Event

import pytest
from twisted.internet.defer import ensureDeferred

from gossipchat.chat.node.machines import team_of
from gossipchat.chat.team.roster.edits import RosterEdit
from gossipchat.chat.team.sync.events import AddStatementsRequest
from testbed.team_builder import TeamBuilder
from tests.integration.nodes import NodeTestCase, say, wait_for_history


class TeamAdminTests(NodeTestCase):
    async def test_queued_writes_finish_before_a_removal_takes_effect(self) -> None:
        """The removal may name entries of which this node has the only copy."""
        data_dir = self.make_directory()
        TeamBuilder.of("anna", "bert").install("anna", data_dir)
        node = (await self.start_service("anna", data_dir=data_dir)).node
        assert node.team_admin is not None
        (bert,) = set(team_of(node.member.peer).roster.people) - {node.people.owner}
        order: list[str] = []
        node.team_admin.watch(lambda _: order.append("removal"))
        is_disk_ready = Event()
        node.storage.database.write(
            lambda _: is_disk_ready.wait(), lambda _: order.append("write")
        )

        edit = node.team_admin.edit(
            RosterEdit(person=bert, is_removal=True), keep=[], out_of_date=True
        )
        removal = ensureDeferred(edit)
        self.assertNoResult(removal)
        is_disk_ready.set()
        await removal

        self.assertEqual(order[:2], ["write", "removal"])

    @pytest.mark.full
    async def test_person_is_told_of_a_device_that_was_added_elsewhere(self) -> None:
        team = TeamBuilder.of("anna", "bert")
        team.link("desktop", to="bert")
        nodes = {}
        for name in ("anna", "bert", "desktop"):
            data_dir = self.make_directory()
            team.install(name, data_dir)
            nodes[name] = (await self.start_service(name, data_dir=data_dir)).node

        async def devices_reported_on(name: str) -> list[str]:
            status = await nodes[name].member.health.status()
            return [
                each.text for each in status.warnings if each.code == "device_added"
            ]

        self.assertEqual(await devices_reported_on("desktop"), [])
        linking = team.link("tablet", to="bert")
        for node in nodes.values():
            await node.member.driver.request(
                AddStatementsRequest(request_id=object(), statements=(linking,))
            )

        (text,) = await devices_reported_on("desktop")
        self.assertIn(team.device("tablet").hex()[:8], text)
        self.assertEqual(await devices_reported_on("bert"), [])  # It was linked there.
        self.assertEqual(await devices_reported_on("anna"), [])

    @pytest.mark.full
    async def test_removing_a_stolen_device_restores_what_it_unlinked(self) -> None:
        """A thief with Bert's laptop unlinks his phone, and keeps none of its log."""
        team = TeamBuilder.of("anna", "bert")
        team.link("phone", to="bert")
        data_dir = self.make_directory()
        team.install("anna", data_dir)
        node = (await self.start_service("anna", data_dir=data_dir)).node
        assert node.team_admin is not None
        phone_dir = self.make_directory()
        team.install("phone", phone_dir)
        seed = f"--seed={node.member.address}"
        phone = await self.start_service("phone", seed, data_dir=phone_dir)
        await say(phone.node, "honest")
        await wait_for_history(node, 1)
        unlinking = team.unlink("phone", by="bert", tips={})
        await node.member.driver.request(
            AddStatementsRequest(request_id=object(), statements=(unlinking,))
        )
        laptop = frozenset([team.device("bert")])
        removal = RosterEdit(person=team.person("bert"), unlink=laptop)

        await node.team_admin.edit(
            removal, keep=[team.statements[-2].id.hex()], out_of_date=True
        )

        self.assertIn(team.device("phone"), team_of(node.member.peer).roster.devices)
        self.assertEqual(await wait_for_history(node, 1), ["honest"])
