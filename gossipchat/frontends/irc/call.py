"""The interface between the dispatcher and the handlers of IRC commands."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import Any, NamedTuple, TypeVar

from gossipchat.frontends.irc.client import IrcClient, LocalUser, Response
from gossipchat.frontends.irc.network import Network
from gossipchat.frontends.irc.protocol import IrcRequest, Reply
from gossipchat.node.messaging.person_view import PersonView

T = TypeVar("T")


class Command(NamedTuple):
    """The handler of an IRC command, and the conditions under which it may run."""

    handler: Callable[[Call], Coroutine[Any, Any, None] | None]
    min_params: int = 0
    before_registration: bool = False
    """Whether a client may use the command before it has registered."""
    capability: str | None = None
    """A capability without which the command is reported as unknown."""
    pipelined: bool = False
    """Whether the command may run while earlier messages are still being written."""


class Call:
    """One invocation of a command: the request, its context and its response."""

    def __init__(
        self, network: Network, request: IrcRequest, response: Response
    ) -> None:
        self.network = network
        self.directory = network.directory
        self.node = network.node
        self.people = network.node.people
        self.request = request
        self.params = request.params
        self.response = response
        self.client = response.client

    @property
    def user(self) -> LocalUser:
        """The user who sent the command. The client must be registered."""
        if self.client.user is None:
            raise RuntimeError(f"{self.request.command} requires a registered client")
        return self.client.user

    @property
    def view(self) -> PersonView:
        """The ``PersonView`` of the user who sent the command."""
        return self.user.view

    @property
    def source(self) -> str:
        """The ``nick!user@host`` of the user who sent the command."""
        return self.user.profile.source

    def for_client(self, client: IrcClient) -> Call:
        """Return a call whose replies go to another client of the same user."""
        if client is self.client:
            return self
        return Call(self.network, self.request, Response(client, is_requested=False))

    def param(self, index: int, default: str = "") -> str:
        """Return an optional parameter, or the default if the client omitted it."""
        return self.params[index] if index < len(self.params) else default

    async def paced(self, items: Iterable[T]) -> AsyncIterator[T]:
        """
        Iterate over the items of a long response, only as fast as the client reads.

        Other events are handled between items, so ``items`` must not be a live view of
        a table. Each item is fetched only once the client is ready for it, so that it
        is up to date. The iteration ends early if the client disconnects.
        """
        if not await self._wait_to_send():
            return
        for item in items:
            yield item
            if not await self._wait_to_send():
                return

    async def _wait_to_send(self) -> bool:
        """Wait until more replies may be added. Return False if the client is gone."""
        if self.response.is_requested:
            await self.client.send_queue.wait_for_room()
        await self.network.pacer.step()
        return not self.client.send_queue.is_closed

    def add(self, reply: Reply) -> None:
        """Add a line to the response."""
        self.response.add(reply)

    def add_from_server(self, command: str, *params: str) -> None:
        """Add a line with the server as its source to the response."""
        self.add(Reply(self.network.server_name, command, params))

    def reply(self, number: str, *params: str) -> None:
        """Add a numeric reply to the response."""
        self.add(self.client.numeric(number, *params))

    def fail(self, code: str, *params: str) -> None:
        """Add a FAIL reply to the response. Its last parameter is the description."""
        self.add_from_server("FAIL", self.request.command, code, *params)

    def notice(self, text: str) -> None:
        """Add a server notice to the response."""
        self.add_from_server("NOTICE", self.client.nick, text)
