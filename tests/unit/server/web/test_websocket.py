"""Tests for signing in over the web UI's WebSocket, without sockets or threads."""

import json

from twisted.internet.testing import StringTransport
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Request, TextMessage

from gossipchat.chat.node.services.people.accounts import SessionKind
from gossipchat.server.preauth_limits import ConnectionSlots
from gossipchat.server.web.server import WEB_LIMITS
from gossipchat.server.web.websocket import ApiSocket, WebSocketContext
from testbed.deferreds import result_of
from tests.fakes import FakeNode


def connected_codecs() -> tuple[WSConnection, WSConnection]:
    """Return the codecs of a browser and a server that have done the handshake."""
    browser = WSConnection(ConnectionType.CLIENT)
    server = WSConnection(ConnectionType.SERVER)
    server.receive_data(browser.send(Request(host="127.0.0.1", target="/socket")))
    list(server.events())
    browser.receive_data(server.send(AcceptConnection()))
    list(browser.events())
    return browser, server


def test_sign_in_link_works_even_if_saving_the_session_outlasts_the_deadline() -> None:
    """The link is used up before the write, so the browser has no second try."""
    node = FakeNode()
    link = node.accounts.create_sign_in_link(node.people.owner)
    browser, codec = connected_codecs()
    transport = StringTransport(lenient=True)
    transport.registerProducer(object(), True)  # This stands for the HTTP channel.
    socket = ApiSocket(
        WebSocketContext(node, node.clock),
        transport,
        ConnectionSlots(WEB_LIMITS, node.clock).admit(transport),
        label="test",
        is_local=True,
        codec=codec,
    )

    def slow_write() -> None:
        """Hold up the writing of files, while the browser signs in and time passes."""
        socket.receive_frames(browser.send(TextMessage(json.dumps({"link": link}))))
        node.clock.advance(0)
        node.clock.advance(2 * WEB_LIMITS.deadline)
        assert transport.value() == b""

    result_of(node.member.files.run(slow_write))
    node.clock.advance(0)

    assert not transport.disconnecting
    browser.receive_data(transport.value())
    session, greeting = (
        json.loads(event.data)
        for event in browser.events()
        if isinstance(event, TextMessage)
    )
    assert node.accounts.check_token(session["token"], SessionKind.BROWSER)
    assert greeting["nick"] == "alice"
