"""A fixture that serves a fake node on a real Unix socket."""

import shutil
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest_twisted

from gossipchat.server.api.chat_api import ChatApi
from gossipchat.server.socket import SocketFrontend
from tests.fakes import FakeNode
from tests.reactors import reactor


class ServedNode:
    """A fake node and the frontend that serves it in ``data_dir``."""

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self.node = FakeNode()
        self.path = data_dir / "api.sock"
        self.frontend = SocketFrontend(ChatApi(self.node), self.path, reactor)

    async def replace_node(self, node: FakeNode) -> None:
        """Serve another node instead, such as one with other settings."""
        await self.frontend.stopService()
        self.node = node
        self.frontend = SocketFrontend(ChatApi(node), self.path, reactor)
        self.frontend.startService()


@pytest_twisted.async_yield_fixture
async def served() -> AsyncIterator[ServedNode]:
    """Serve a fake node for the duration of a test."""
    # pytest's tmp_path can be too long for a Unix socket.
    served_node = ServedNode(Path(tempfile.mkdtemp(prefix="gc-", dir="/tmp")))
    served_node.frontend.startService()
    yield served_node
    if served_node.frontend.running:
        await served_node.frontend.stopService()
    shutil.rmtree(served_node.data_dir)
