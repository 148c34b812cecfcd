"""Run the node's real service inside a test, on the test's own reactor."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, cast

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.joining.join_code import JoinCode
from gossipchat.cluster.membership.events import Status
from gossipchat.server.api.cluster_caller import InviteServices
from gossipchat.server.daemon.chat_service import ChatService
from gossipchat.server.daemon.command_line import NodeOptions
from gossipchat.server.daemon.service import MemberService
from gossipchat.tap import build_service
from tests.integration.support import (
    POLL_INTERVAL,
    WAIT_TIMEOUT,
    IntegrationTestCase,
    wait_until,
)
from tests.reactors import reactor

LOBBY = PublicRoom(RoomName("#lobby"))


class FakeProcess:
    """A stand-in for ``ProcessControl`` that leaves the test's process alone."""

    is_attended = True
    is_daemon = False
    prints_to_terminal = False
    is_stop_requested = False
    idle_timeout = None
    awaits_team = False

    def __init__(self) -> None:
        self.up_line = ""
        self.has_exited = False

    def startup_failed(self, error: str) -> SystemExit:
        return SystemExit(error)

    def handle_signals(
        self, stop: Callable[[], None], reload: Callable[[], object]
    ) -> None:
        pass

    def ready(self, node_description: str, endpoints: str) -> None:
        self.up_line = f"{node_description} {endpoints}"

    def release_parent(self, warnings: Sequence[str]) -> None:
        pass

    def keep_lock_until_exit(self, descriptor: int) -> None:
        pass

    def restart_on_exit(self, *, awaits_team: bool = False) -> None:
        pass

    def exit(self) -> None:
        self.has_exited = True


class NodeTestCase(IntegrationTestCase):
    """A test case that starts nodes from command-line options."""

    def make_service(
        self,
        name: str,
        *args: str,
        data_dir: Path | None = None,
        process: Any = None,
    ) -> MemberService:
        """Create a node on a free loopback port, without IRC or the web UI."""
        options: Any = NodeOptions()
        options.parseOptions(
            [
                f"--name={name}",
                f"--nick={name}",
                f"--data={data_dir or self.make_directory()}",
                "--listen=127.0.0.1:0",
                "--irc=none",
                "--web=none",
                *args,
            ]
        )
        if process is None:
            process = FakeProcess()
        return build_service(options, reactor, cast(Any, process))

    async def start_service(
        self, name: str, *args: str, data_dir: Path | None = None, process: Any = None
    ) -> ChatService:
        """Start a node, wait until it is ready, and stop it after the test."""
        service = await self._start(name, args, data_dir, process)
        assert isinstance(service, ChatService)
        return service

    async def start_without_chat(
        self, name: str, *args: str, data_dir: Path | None = None
    ) -> MemberService:
        """Start a node with ``--no-chat``, like ``start_service``."""
        return await self._start(name, ("--no-chat", *args), data_dir, process=None)

    async def _start(
        self, name: str, args: Sequence[str], data_dir: Path | None, process: Any
    ) -> MemberService:
        process = process or FakeProcess()
        service = self.make_service(name, *args, data_dir=data_dir, process=process)
        service.startService()
        self.addCleanup(lambda: service.stopService() if service.running else None)
        await wait_until(lambda: process.up_line)
        return service


def names_with_status(node: ChatNode | MemberService, status: Status) -> set[str]:
    """Return the names of the members that have a given status in a node's view."""
    return {
        member.name for member in node.member.members.all() if member.status is status
    }


async def wait_until_all_alive(*nodes: ChatNode | MemberService) -> None:
    """Wait until every node considers exactly the given nodes alive."""
    names = {node.member.name for node in nodes}
    await wait_until(
        lambda: all(names_with_status(node, Status.ALIVE) == names for node in nodes)
    )


def owner_of(node: ChatNode) -> PersonView:
    return node.view(node.people.owner)


async def say(node: ChatNode, text: str) -> None:
    """Send a message to the lobby as the node's owner."""
    await node.view(node.people.owner).sending.send(LOBBY, Say(text=text))


async def wait_for_history(node: ChatNode, count: int) -> list[str]:
    """Wait until the lobby has the given number of messages, and return their texts."""
    deadline = reactor.seconds() + WAIT_TIMEOUT
    while True:
        page = await node.view(node.people.owner).history.page(
            LOBBY, before=None, limit=100
        )
        texts = [message.text for message in page]
        if len(texts) >= count:
            return texts
        assert reactor.seconds() < deadline, f"{node.member.name} has only {texts}"
        await deferLater(reactor, POLL_INTERVAL)


def join(
    node: InviteServices, code: JoinCode, handle: str | None = None
) -> Deferred[str]:
    return node.enrollment.join(
        code.format(), handle=handle, may_leave=False, on_waiting=lambda _: None
    )
