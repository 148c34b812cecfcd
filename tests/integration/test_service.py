"""Tests for starting, reloading and stopping the node's Twisted service."""

import json
import socket

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import UNIXClientEndpoint, connectProtocol
from twisted.protocols.basic import LineOnlyReceiver

from gossipchat.cluster.member.changes import Change, ChangeKind
from gossipchat.cluster.membership.events import Status
from gossipchat.server.config.settings import settings_of
from tests.integration.nodes import (
    FakeProcess,
    NodeTestCase,
    names_with_status,
    say,
    wait_for_history,
    wait_until_all_alive,
)
from tests.integration.support import wait_until
from tests.reactors import reactor


class ApiClient(LineOnlyReceiver):
    """Collect the JSON lines that arrive on the node's API socket."""

    delimiter = b"\n"

    def __init__(self) -> None:
        self.responses: list[dict[str, object]] = []

    def lineReceived(self, line: bytes) -> None:
        self.responses.append(json.loads(line))


class ServiceTests(NodeTestCase):
    async def test_started_service_reports_its_address_and_serves_the_api(self) -> None:
        process = FakeProcess()
        node = (await self.start_service("anna", process=process)).node
        socket_path = settings_of(node.member).socket

        client = ApiClient()
        await connectProtocol(UNIXClientEndpoint(reactor, str(socket_path)), client)
        client.sendLine(b'{"v": 1, "id": 1, "do": "status"}')
        await wait_until(lambda: node.member.key.hex() in str(client.responses))

        self.assertEqual(
            process.up_line,
            f"anna {node.member.address} api={socket_path} irc=none web=none",
        )

    async def test_stopping_leaves_the_cluster_and_releases_the_port(self) -> None:
        anna = (await self.start_service("anna")).node
        service = await self.start_service("ben", f"--seed={anna.member.address}")
        await wait_until_all_alive(anna, service.node)

        await service.stopService()

        await wait_until(lambda: names_with_status(anna, Status.LEFT) == {"ben"})
        socket.create_server(service.node.member.address).close()

    async def test_join_and_leave_of_another_member_are_each_reported_once(
        self,
    ) -> None:
        """Event handlers and Serf's clients get their member events in this way."""
        anna = await self.start_without_chat("anna")
        events: list[object] = []
        anna.member.observers.add(events.append)

        ben = await self.start_without_chat("ben", f"--seed={anna.member.address}")
        await wait_until_all_alive(anna, ben)
        await ben.stopService()
        await wait_until(lambda: names_with_status(anna, Status.LEFT) == {"ben"})

        changes = [each for each in events if isinstance(each, Change)]
        self.assertEqual(
            [(change.kind, change.member.name) for change in changes],
            [(ChangeKind.JOINED, "ben"), (ChangeKind.LEFT, "ben")],
        )

    async def test_node_warns_if_nothing_arrives_at_the_address_that_it_advertises(
        self,
    ) -> None:
        anna = await self.start_without_chat("anna")
        elsewhere = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(elsewhere.close)
        ben = await self.start_without_chat(
            "ben",
            f"--seed={anna.member.address}",
            f"--advertise=127.0.0.1:{elsewhere.getsockname()[1]}",
            "--reachable=yes",
        )
        await wait_until(lambda: "anna" in names_with_status(ben, Status.ALIVE))

        status = await ben.member.health.status()

        self.assertIn("not_reachable", [each.code for each in status.warnings])
        self.assertFalse(status.healthy)

    async def test_identity_and_messages_survive_a_restart(self) -> None:
        data_dir = self.make_directory()
        first = await self.start_service("anna", data_dir=data_dir)
        await say(first.node, "before the restart")
        await first.stopService()

        second = await self.start_service("anna", data_dir=data_dir)

        self.assertEqual(second.node.member.key, first.node.member.key)
        self.assertEqual(await wait_for_history(second.node, 1), ["before the restart"])

    async def test_second_service_on_the_same_data_dir_fails_to_start(self) -> None:
        data_dir = self.make_directory()
        await self.start_service("anna", data_dir=data_dir)
        second = self.make_service("ben", data_dir=data_dir)

        with self.raises(SystemExit, r"in use by another node.*\(see --data\)"):
            second.startService()

    async def test_start_fails_if_the_requested_port_is_in_use(self) -> None:
        """The node must not fall back to another port, even though it has a seed."""
        anna = (await self.start_service("anna")).node
        ben = self.make_service(
            "ben", f"--listen={anna.member.address}", f"--seed={anna.member.address}"
        )
        self.addCleanup(lambda: Deferred.fromCoroutine(ben.member.close()))

        with self.raises(SystemExit, f"port {anna.member.address.port}"):
            ben.startService()

    async def test_leaving_the_cluster_ends_the_process(self) -> None:
        process = FakeProcess()
        service = await self.start_service("anna", process=process)

        await service.node.member.leave()

        await wait_until(lambda: process.has_exited)

    async def test_reload_is_ignored_once_the_node_is_leaving(self) -> None:
        config = self.make_directory() / "node.toml"
        config.write_text("")
        service = await self.start_service("anna", f"--config={config}")
        config.write_text('event-handler = "true"\n[tag]\nrole = "db"\n')

        stopped = service.stopService()
        await service.reload()
        await stopped

        self.assertEqual(service.node.member.settings.tags, {})

    async def test_reload_applies_new_tags_and_log_level(self) -> None:
        config = self.make_directory() / "node.toml"
        config.write_text('[tag]\nrole = "web"\nrack = "7"\n')
        service = await self.start_service("anna", f"--config={config}")

        config.write_text('log-level = "debug"\n[tag]\nrole = "db"\n')
        await service.reload()

        self.assertEqual(service.node.member.members.local_tags["role"], "db")
        self.assertNotIn("rack", service.node.member.members.local_tags)
        self.assertEqual(service.node.member.log.level, "debug")

    async def test_reload_keeps_a_runtime_tag_unless_the_file_has_changed_it(
        self,
    ) -> None:
        config = self.make_directory() / "node.toml"
        config.write_text('[tag]\nstate = "standby"\nrack = "7"\n')
        service = await self.start_service("anna", f"--config={config}")
        await service.node.member.members.set_tags(
            {"state": "primary", "rack": "8"}, drop=()
        )

        config.write_text('[tag]\nstate = "standby"\nrack = "9"\n')
        await service.reload()

        self.assertEqual(service.node.member.members.local_tags["state"], "primary")
        self.assertEqual(service.node.member.members.local_tags["rack"], "9")
