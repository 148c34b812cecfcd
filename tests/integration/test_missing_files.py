"""With any one of its files missing, a protected node refuses or stays protected."""

import contextlib
import shutil
import socket
from pathlib import Path

import pytest

from gossipchat.base.types import Address
from gossipchat.cluster.kv.events import Write
from gossipchat.cluster.wire.keyring import format_keyring_file
from gossipchat.server.daemon.chat_service import ChatService
from testbed.team_builder import TeamBuilder
from tests.integration.nodes import NodeTestCase, say, wait_until_all_alive
from tests.integration.support import wait_until

NAME = "annas-own-laptop"
"""Every unencrypted probe, push/pull and ping over TCP has the name of its sender."""


class Eavesdropper:
    """A stranger who has taken over the address of a member."""

    def __init__(self, address: Address, sockets: contextlib.ExitStack) -> None:
        self._sockets = sockets
        self._server = sockets.enter_context(socket.create_server(address))
        self._server.setblocking(False)
        datagrams = sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        datagrams.bind(address)
        self._sources = [datagrams]
        self.heard = b""

    def listen(self) -> bytes:
        """Return what has arrived since the last call, and add it to ``heard``."""
        with contextlib.suppress(BlockingIOError):
            while True:
                connection, _ = self._server.accept()
                self._sources.append(self._sockets.enter_context(connection))
        new = b""
        for source in self._sources:
            source.setblocking(False)
            with contextlib.suppress(OSError):
                while data := source.recv(65536):
                    new += data
        self.heard += new
        return new


def names_in(directory: Path) -> list[str]:
    paths = directory.rglob("*")
    return sorted(path.relative_to(directory).as_posix() for path in paths)


@pytest.mark.full
class MissingFileTests(NodeTestCase):
    async def run_with_ben(self, data: Path, bens_data: Path) -> Eavesdropper:
        """Let a node meet another one, whose address then goes to a stranger."""
        anna = await self.start_service(NAME, data_dir=data)
        seed = f"--seed={anna.member.address}"
        ben = await self.start_service("ben", seed, data_dir=bens_data)
        await wait_until_all_alive(anna, ben)
        await say(anna.node, "secret")
        if anna.member.team_device is None:
            await anna.member.kv.write(Write(key="flag", value=b"on"))
        await anna.stopService()
        await ben.stopService()
        sockets = contextlib.ExitStack()
        self.addCleanup(sockets.close)
        return Eavesdropper(ben.member.address, sockets)

    async def start_without_each_file(
        self, data: Path, stranger: Eavesdropper
    ) -> dict[str, str]:
        """Return the error for each file without which the node does not start."""
        errors = {}
        for name in names_in(data):
            copy = self.make_directory()
            shutil.copytree(data, copy, dirs_exist_ok=True)
            (copy / name).rename(self.make_directory() / "lost")
            service = self.make_service(NAME, data_dir=copy)
            assert isinstance(service, ChatService)
            try:
                service.startService()
            except SystemExit as exc:
                errors[name] = str(exc).replace(str(copy), "DIR")
                self.assertFalse(hasattr(service.member, "transport"), name)
            else:
                await wait_until(stranger.listen)
                self.assertIsNotNone(service.member.keyring, name)
            await service.stopService()
            stranger.listen()
            self.assertTrue((copy / "had-key").exists(), name)
        return errors

    async def test_eavesdropper_hears_the_name_of_a_node_that_was_always_open(
        self,
    ) -> None:
        data = self.make_directory()
        stranger = await self.run_with_ben(data, self.make_directory())

        await self.start_service(NAME, data_dir=data)

        await wait_until(lambda: NAME.encode() in stranger.listen())

    @pytest.mark.promise("strangers")
    async def test_node_with_a_key_needs_only_its_keyring(self) -> None:
        directories = [self.make_directory(), self.make_directory()]
        for directory in directories:
            (directory / "keyring.json").write_text(format_keyring_file([bytes(32)]))
        stranger = await self.run_with_ben(*directories)

        errors = await self.start_without_each_file(directories[0], stranger)

        self.assertEqual(list(errors), ["keyring.json"])
        self.assertIn("DIR/keyring.json", errors["keyring.json"])
        self.assertNotIn(NAME.encode(), stranger.heard)

    @pytest.mark.promise("strangers")
    async def test_device_of_a_team_needs_only_its_identity_and_its_team(self) -> None:
        team = TeamBuilder.of("anna", "ben")
        data = self.make_directory()
        bens_data = self.make_directory()
        team.install("anna", data)
        team.install("ben", bens_data)
        stranger = await self.run_with_ben(data, bens_data)

        errors = await self.start_without_each_file(data, stranger)

        self.assertEqual(list(errors), ["identity.json", "team", "team/state.msgpack"])
        for name, error in errors.items():
            self.assertIn(f"DIR/{name} is missing; move DIR aside", error)
        self.assertNotIn(NAME.encode(), stranger.heard)
