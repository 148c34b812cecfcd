"""The port of a face: the one that was asked for, or the usual one if it is free."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

from twisted.internet.defer import execute
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort
from twisted.internet.protocol import Factory
from twisted.python.failure import Failure

from gossipchat.errors import Refused, StoreError
from gossipchat.node.data_dir import keep_json, kept_json

ENDPOINTS = ("tcp:", "ssl:")
"""What a face can listen on, as Twisted writes it."""


def face_port(
    reactor: Any,
    factory: Factory[Any],
    face: str,
    asked: str | None,
    usual: int,
    folder: Path,
) -> IListeningPort:
    """
    Listen for *face*, on this machine alone unless *asked* says ``interface=``.

    *asked*: a Twisted endpoint, such as ``tcp:8080``; None: port *usual*, or where that
    is taken a free one, which is kept in *folder* for the next starts, so that
    bookmarks go on working. Raises Refused with a sentence.
    """
    if asked is not None:
        return _listen(reactor, factory, f"--{face} {asked}", asked)
    path = folder / f"{face}-port.json"
    kept = kept_json(path)
    first = kept if type(kept) is int and 0 < kept < 65536 else usual
    try:
        return _listen(reactor, factory, face, f"tcp:{first}")
    except Refused:
        port = _listen(reactor, factory, face, "tcp:0")
    address: Any = port.getHost()
    with suppress(StoreError):  # then the next start finds another one
        keep_json(path, address.port)
    return port


def _listen(
    reactor: Any, factory: Factory[Any], what: str, where: str
) -> IListeningPort:
    outcome: list[Any] = []
    try:
        _open(reactor, factory, where).addBoth(outcome.append)
    except (ValueError, TypeError, OSError) as problem:
        raise Refused(f"{what}: {problem}; write it as tcp:8080") from None
    port: IListeningPort | Failure = outcome[0]
    if not isinstance(port, Failure):
        return port
    port.trap(CannotListenError, OverflowError)  # the second: a port above 65535
    why = getattr(port.value, "socketError", port.value)
    raise Refused(f"{what}: {getattr(why, 'strerror', None) or why}")


def _open(reactor: Any, factory: Factory[Any], where: str) -> Any:
    """A Deferred port. Endpoints cost 4 MB: a plain ``tcp:PORT`` does without them."""
    if where.startswith("tcp:") and (port := where.removeprefix("tcp:")).isdecimal():
        return execute(reactor.listenTCP, int(port), factory, interface="127.0.0.1")
    from twisted.internet.endpoints import serverFromString

    if "interface=" not in where:
        where += ":interface=127.0.0.1"
    return serverFromString(reactor, where).listen(factory)
