"""
Check that a real node starts its services and background jobs.

Each of them has tests of its own, which start it by hand. Most do nothing visible for
minutes, so a node that forgot one would pass every other quick test.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from twisted.internet.task import deferLater

from testbed.team_builder import TeamBuilder
from tests.integration.nodes import LOBBY, NodeTestCase, owner_of, say
from tests.integration.support import POLL_INTERVAL, WAIT_TIMEOUT
from tests.reactors import reactor

OF_EVERY_NODE = {
    "Joining._found_cluster_if_alone",
    "Seeds.try_remembered",
    "WarningList.start",
}

OF_CHAT = {
    "ChatNode._record_use_of_sessions",
    "FileService.start",
    "DelayTracker.start",
    "PushSubscriptions.start",
    "Revocations.run",
    "StorageMaintenance.count_uptime",
    "StorageMaintenance.limit_log",
    "StorageMaintenance.trim",
    "WarningNotifications.start",
    "Webhooks.start",
}

OF_A_TEAM = {"Seeds.keep_trying_any", "TeamAdmin.roster_changed"}


@contextmanager
def recording_calls() -> Iterator[set[str]]:
    """Collect the qualified names of the functions that this thread calls."""
    called: set[str] = set()

    def record(frame: FrameType, event: str, argument: object) -> None:
        called.add(frame.f_code.co_qualname)

    previous = sys.getprofile()
    sys.setprofile(record)
    try:
        yield called
    finally:
        sys.setprofile(previous)


class ServiceTests(NodeTestCase):
    async def test_node_without_chat_starts_its_services(self) -> None:
        with recording_calls() as called:
            await self.start_without_chat("anna")

        self.assertEqual(OF_EVERY_NODE - called, set())

    async def test_device_of_a_team_starts_its_services(self) -> None:
        data_dir = self.make_directory()
        TeamBuilder().install("anna", data_dir)

        with recording_calls() as called:
            await self.start_service("anna", data_dir=data_dir)

        self.assertEqual((OF_EVERY_NODE | OF_CHAT | OF_A_TEAM) - called, set())

    async def test_running_node_deletes_messages_that_exceed_max_age(self) -> None:
        config = self.make_directory() / "gossipchat.toml"
        config.write_text("[retention]\nmax_age = 0.01\ntrim_interval = 0.01\n")
        anna = await self.start_service("anna", f"--config={config}")
        history = owner_of(anna.node).history

        await say(anna.node, "gone in a moment")

        deadline = reactor.seconds() + WAIT_TIMEOUT
        while await history.page(LOBBY, before=None, limit=1):
            assert reactor.seconds() < deadline, "the message was never deleted"
            await deferLater(reactor, POLL_INTERVAL)
