"""A face that answers on a real socket."""

import shutil
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest_twisted
from twisted.internet import reactor

from gossipchat.frontends.socket import SocketFrontend
from tests.fakes import FakeNode


class ServedNode:
    """A node in memory whose socket is in ``home``."""

    def __init__(self, home: Path) -> None:
        self.data_dir = home
        self.node = FakeNode()
        self.path = home / "api.sock"
        self.frontend = SocketFrontend(self.node, self.path, reactor)


@pytest_twisted.async_yield_fixture
async def served() -> AsyncIterator[ServedNode]:
    """Answers from start to end of a test."""
    made = ServedNode(Path(tempfile.mkdtemp(prefix="gc-", dir="/tmp")))
    made.frontend.startService()
    yield made
    if made.frontend.running:
        await made.frontend.stopService()
    shutil.rmtree(made.data_dir)
