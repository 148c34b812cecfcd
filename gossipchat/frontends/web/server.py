"""
Where browsers connect. What they are answered is in ``site``, which is loaded when the
first one comes: it costs 6 MB and a tenth of a second, and most nodes show no page.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.interfaces import IAddress, IListeningPort
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.node.api import ChatNode, RefusedError, is_loopback, listen_for_frontend

if TYPE_CHECKING:
    from gossipchat.frontends.web.site import PageSite

log = Logger()

USUAL_PORT = 8080

EVERYWHERE = ("0.0.0.0", "::")  # noqa: S104
"""No browser finds a page there, though this machine listens at all its addresses."""

MAX_CONNECTIONS = 128
"""At once, those that only fetch a file included; who comes then is not let in."""


CLOSE_GRACE = 1.0
"""Seconds that a stop waits for browsers to take what they have been sent."""


class WebFrontend(Service):
    """
    Answers browsers from start to stop.

    Args:
        endpoint: where, as Twisted writes it (``tcp:8080``); on this machine alone
            unless it says ``interface=``. None: port 8080, or a free one.
        folder: where a free port is kept for the next start.
        wall_ms: the machine's clock, in milliseconds since 1970.
        static: where the page's files are; None: in ``static``.
        irc: takes over who wants to speak IRC over WebSocket, at ``/irc``, with the
            transport and what was read: browsers never connect to IRC's own port.
    """

    def __init__(
        self,
        node: ChatNode,
        endpoint: str | None,
        data_dir: Path,
        reactor: Any,
        wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        static: Path | None = None,
        irc: Callable[[Any, bytes], None] | None = None,
    ) -> None:
        self._node = node
        self._endpoint = endpoint
        self._folder = data_dir
        self._reactor = reactor
        self._wall_ms = wall_ms
        self._static = static
        self._port: IListeningPort | None = None
        self.browsers = Browsers(self._load, irc)

    def startService(self) -> None:
        """Listen from now on. Raises Refused with a sentence when that can't be."""
        super().startService()  # type: ignore[no-untyped-call]
        how = (self._reactor, self.browsers, "web", self._endpoint, USUAL_PORT)
        try:
            self._port = port = listen_for_frontend(*how, self._folder)
        except RefusedError as why:
            if self._endpoint is not None:
                raise
            log.warn("there is no page: {why}", why=str(why))
            return
        where: Any = port.getHost()
        scheme = "https" if (self._endpoint or "").startswith("ssl:") else "http"
        host = f"[{where.host}]" if ":" in where.host else where.host
        host = "127.0.0.1" if where.host in EVERYWHERE else host
        self._node.frontends["web"] = f"{scheme}://{host}:{where.port}/"
        if scheme == "http" and not is_loopback(where.host):
            log.warn(
                "the page can be reached from other machines without encryption, and"
                " whoever listens in reads all: take --web ssl:… or a tunnel, ssh -L"
                " {port}:127.0.0.1:{port}",
                port=where.port,
            )

    def stopService(self) -> Deferred[None]:
        """Fires when nobody can connect any more, and all connections are closed."""
        super().stopService()  # type: ignore[no-untyped-call]
        port, self._port = self._port, None
        late = self._reactor.callLater(CLOSE_GRACE, self.browsers.cut)
        closed = self.browsers.close()
        closed.addCallback(lambda _: late.active() and late.cancel())
        closing: list[Deferred[Any]] = [closed]
        if port is not None:
            closing.append(maybeDeferred(port.stopListening))
        return DeferredList(closing).addCallback(lambda _: None)

    def _load(self) -> Deferred[PageSite]:
        """In a thread: members are answered meanwhile."""

        def load() -> PageSite:
            from gossipchat.frontends.web.site import STATIC, PageSite

            files = self._static or STATIC
            return PageSite(self._node, self._reactor, self._wall_ms, files)

        return deferToThreadPool(self._reactor, self._reactor.getThreadPool(), load)


class Browsers(Factory[Protocol]):
    """
    All connections.

    Args:
        load: makes what answers them.
        irc: see ``WebFrontend``.
    """

    noisy = False

    def __init__(
        self,
        load: Callable[[], Deferred[PageSite]],
        irc: Callable[[Any, bytes], None] | None,
    ) -> None:
        self._load = load
        self.irc = irc
        self._site: PageSite | None = None
        self._waiting: list[Browser] | None = None
        """Who came while it is loaded; None: nobody has come yet."""
        self.open: dict[Browser, None] = {}
        self._all_closed: Deferred[None] | None = None

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:
        if len(self.open) >= MAX_CONNECTIONS or self._all_closed is not None:
            return None
        return Browser(self, addr)

    def site_for(self, browser: Browser) -> None:
        """Let the site answer *browser*, as soon as it is there."""
        if self._site is not None:
            browser.begin(self._site)
        elif self._waiting is not None:
            self._waiting.append(browser)
        else:
            self._waiting = [browser]
            self._load().addCallbacks(self._loaded, self._failed)

    def _loaded(self, site: PageSite) -> None:
        self._site = site
        for browser in self._waiting or ():
            browser.begin(site)
        self._waiting = None

    def _failed(self, why: Failure) -> None:
        log.failure("the page can't be shown", failure=why)
        waiting, self._waiting = self._waiting, None
        for browser in waiting or ():
            browser.transport.abortConnection()

    def close(self) -> Deferred[None]:
        """Fires when all connections are closed, which they are about now."""
        closed = self._all_closed = Deferred[None]()
        for browser in list(self.open):
            browser.close()
        self.closed(None)
        return closed

    def cut(self) -> None:
        """End those that have not taken what was sent."""
        for browser in list(self.open):
            browser.transport.abortConnection()

    def closed(self, browser: Browser | None) -> None:
        """The connection of *browser* has ended."""
        if browser is not None:
            self.open.pop(browser, None)
        waits = self._all_closed is not None and not self._all_closed.called
        if self._all_closed is not None and waits and not self.open:
            self._all_closed.callback(None)

    def logPrefix(self) -> str:  # noqa: N802
        """What Twisted's log says is "starting on" the port."""
        return "the page"


class Browser(Protocol):
    """One connection. It isn't read before there is somebody to answer."""

    transport: Any

    def __init__(self, browsers: Browsers, address: IAddress | None) -> None:
        self.browsers = browsers
        self._address = address
        self._channel: Any = None
        self._is_new = True
        """Nothing has been read."""

    def connectionMade(self) -> None:
        self.browsers.open[self] = None
        self.transport.pauseProducing()
        self.browsers.site_for(self)

    def begin(self, site: PageSite) -> None:
        """*site* answers from now on."""
        if self in self.browsers.open:
            self._channel = site.buildProtocol(self._address)
            self._channel.makeConnection(self.transport)
            self.transport.resumeProducing()

    def dataReceived(self, data: bytes) -> None:
        irc, self._is_new = self.browsers.irc if self._is_new else None, False
        if irc is not None and data.startswith(b"GET /irc "):
            self.connectionLost()
            self.transport.unregisterProducer()
            irc(self.transport, data)
        else:
            self._channel.dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._channel is not None:
            self._channel.connectionLost(reason)
        self.browsers.closed(self)

    def close(self) -> None:
        """End it once what was sent has been taken."""
        self.transport.unregisterProducer()
        self.transport.loseConnection()
