"""A stand-in for a phone's browser, which signs in at a host."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any
from urllib.parse import urlsplit

from tests.unit.server.web.clients import WebSocketClient


class Phone:
    """A browser that has opened a sign-in link."""

    def __init__(self, tab: WebSocketClient, link: str) -> None:
        self._tab = tab
        self.token = tab.sign_in(link=urlsplit(link).fragment)["token"]
        self.nick = tab.receive()["nick"]

    def request(self, do: str, **fields: Any) -> Any:
        return self._tab.request(do, **fields)

    def stream(self, do: str, **fields: object) -> list[Any]:
        responses = [self.request(do, **fields)]
        while "item" in responses[-1]:
            responses.append(self._tab.receive())
        return [response["item"] for response in responses[:-1]]

    def texts(self, room: str) -> list[str]:
        return [message["text"] for message in self.stream("history", room=room)]

    def wait_until_signed_out(self) -> None:
        while self._tab.receive() is not None:
            pass


@contextmanager
def open_link(output: str) -> Iterator[Phone]:
    link = output.splitlines()[-1]
    with closing(WebSocketClient(urlsplit(link).port or 0)) as tab:
        yield Phone(tab, link)
