"""Tests for roster changes on a node that runs in this process."""

import time
from contextlib import closing

from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.message import ChatMessage
from gossipchat.identity.roster.edits import RosterEdit
from gossipchat.node.chat_node import ChatNode
from gossipchat.store import database
from gossipchat.team.events import AddStatementsRequest
from testbed.team_builder import TeamBuilder
from tests.integration.nodes import LOBBY, NodeTestCase, say, wait_for_history
from tests.integration.support import wait_until


def now_ms() -> int:
    return int(time.time() * 1000)


def last_forced_sync(node: ChatNode) -> object:
    """Return the random bytes that ``Store.sync`` writes to force a sync."""
    with closing(database.connect(node.storage.store.path, mode="ro")) as connection:
        return database.get_mark(connection, "probe")


class TeamAdminTests(NodeTestCase):
    async def test_log_is_synced_before_a_removal_takes_effect(self) -> None:
        """The removal may name entries of which this node has the only copy."""
        data_dir = self.make_directory()
        TeamBuilder.of("anna", "bert").install("anna", data_dir)
        node = (await self.start_service("anna", data_dir=data_dir)).node
        assert node.team_admin is not None
        (bert,) = set(node.member.team.roster.people) - {node.people.owner}
        before = last_forced_sync(node)
        at_removal: list[object] = []
        node.team_admin.watch(lambda _: at_removal.append(last_forced_sync(node)))

        await node.team_admin.edit(RosterEdit(person=bert, is_removal=True), keep=[])

        self.assertNotEqual(at_removal[0], before)

    async def test_removal_since_a_theft_restores_what_the_thief_unlinked(self) -> None:
        await self.check_unlinking_is_undone(is_removed_first=False)

    async def test_thiefs_unlinking_can_be_undone_after_a_plain_removal(self) -> None:
        await self.check_unlinking_is_undone(is_removed_first=True)

    async def test_removal_since_a_time_names_a_discarded_deletion(self) -> None:
        team = TeamBuilder.of("anna", "bert")
        nodes: list[ChatNode] = []
        for name in ("anna", "bert"):
            data_dir = self.make_directory()
            team.install(name, data_dir)
            seeds = [f"--seed={node.member.address}" for node in nodes]
            service = await self.start_service(name, *seeds, data_dir=data_dir)
            nodes.append(service.node)
        anna, bert = nodes
        assert anna.team_admin is not None
        view = bert.view(bert.people.owner)
        id = await view.send(LOBBY, Say(text="honest"))
        await wait_for_history(anna, 1)
        since_ms = now_ms()
        await wait_until(lambda: now_ms() > since_ms)
        deletions: list[ChatMessage] = []
        anna.watch(ChatMessage, deletions.append)
        await view.delete(id)
        await wait_until(lambda: deletions)
        removal = RosterEdit(person=team.person("bert"), is_removal=True)

        await anna.team_admin.edit(removal, keep=[], since_ms=since_ms)

        former_devices = anna.member.team.roster.former_devices
        (tip,) = former_devices[removal.person, team.device("bert")].lasting
        self.assertEqual(tip.seq, deletions[-1].id.seq)

    async def check_unlinking_is_undone(self, *, is_removed_first: bool) -> None:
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
        since_ms = now_ms()
        await wait_until(lambda: now_ms() > since_ms)
        unlinking = team.unlink("phone", by="bert", tips={})
        await node.member.driver.request(
            AddStatementsRequest(request_id=object(), statements=(unlinking,))
        )
        removal = RosterEdit(person=team.person("bert"), is_removal=True)
        if is_removed_first:
            await node.team_admin.edit(removal, keep=[])

        await node.team_admin.edit(removal, keep=[], since_ms=since_ms)

        former = node.member.team.roster.former_devices[
            removal.person, team.device("phone")
        ]
        self.assertEqual(len(former.tips), 1)
        self.assertEqual(await wait_for_history(node, 1), ["honest"])
