"""A web frontend for the tests to send requests to."""

from __future__ import annotations

from pathlib import Path

from twisted.internet.threads import deferToThread

from gossipchat.base.types import PersonId
from gossipchat.server.frontend_addresses import FrontendAddresses
from gossipchat.server.web.server import WebFrontend
from tests.fakes import FakeNode
from tests.reactors import reactor
from tests.unit.server.web.clients import WebSocketClient


class WebServer:
    """A fake node with a web frontend that serves a minimal set of files."""

    token: str
    """The session token of the node's owner."""

    def __init__(self, data_dir: Path) -> None:
        self.node = FakeNode()
        self.data_dir = self.node.member.settings.data
        self.addresses = FrontendAddresses(self.node.member.files)
        self._static_dir = data_dir / "static"
        self._static_dir.mkdir()
        (self._static_dir / "index.html").write_text("<!doctype html><title>Hi</title>")
        (self._static_dir / "notes.txt").write_text("not part of the web UI")
        self.frontend = self.make_frontend("tcp:0")

    def make_frontend(
        self,
        endpoint: str | None,
        public_url: str | None = None,
    ) -> WebFrontend:
        """Create an additional frontend for the node, without starting it."""
        return WebFrontend(
            node=self.node,
            endpoint=endpoint,
            reactor=reactor,
            addresses=self.addresses,
            static=self._static_dir,
            public_url=public_url,
        )

    @property
    def port(self) -> int:
        """The port of the frontend that was started most recently."""
        return int(self.node.member.frontends["web"].strip("/").rpartition(":")[2])

    async def create_token(self, person: PersonId) -> str:
        return await self.node.accounts.create_browser_token(person, "test")

    async def follow_messages(self, token: str | None = None) -> WebSocketClient:
        """Connect a client, and wait until it is subscribed to new messages."""
        client = await deferToThread(
            WebSocketClient, self.port, token=token or self.token
        )
        await deferToThread(client.receive)
        await deferToThread(client.send, '{"v":1,"id":1,"do":"tail","follow":true}')
        # Requests are handled in order.
        await deferToThread(client.request, "version", 2)
        return client
