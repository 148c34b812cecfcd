"""
Serve the demo to a browser, with the terminal's columns and a button for each key.

The browser polls ``GET /state`` and reports clicks with ``POST /press``. Both require
an access token, which keeps out other users of the host and other websites. The token
is passed to the browser in the URL's fragment.
"""

from __future__ import annotations

import json
import secrets
import subprocess
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred

from gossipchat.client.formatting import escape_controls
from gossipchat.demo.experiment import (
    Experiment,
    TimelineEntry,
    TimelineKind,
    format_entry,
)
from gossipchat.demo.layout import STATE_LABELS
from gossipchat.demo.nodes import DemoNode
from gossipchat.frontends.admission import SlotLimits
from gossipchat.frontends.http import (
    INVALID_HOST,
    AnonymousHttpFactory,
    host_headers,
    is_local_host,
    send_response,
    send_text,
)
from gossipchat.system.platforms import URL_OPENER, has_display

MAX_MESSAGES = 12
MAX_TIMELINE_ENTRIES = 4

DEMO_LIMITS = SlotLimits(anonymous=32, deadline=10.0)


class DemoWebServer:
    """
    An HTTP server for the demo, listening on a free loopback port.

    Attributes:
        url: The address to open in a browser, including the access token.
        state: The JSON object that browsers display.
        presses: The button presses that the demo has not handled yet. Each consists of
            the equivalent key and the name of a node, which may be empty.
    """

    def __init__(self, reactor: Any) -> None:
        self.state: dict[str, Any] = {}
        self.presses: deque[tuple[str, str]] = deque()
        self.token = secrets.token_urlsafe(16)
        self._factory = AnonymousHttpFactory(
            "demo", _DemoSite(self).handle, DEMO_LIMITS, reactor
        )
        self._port = reactor.listenTCP(0, self._factory, interface="127.0.0.1")
        self.url = f"http://127.0.0.1:{self._port.getHost().port}/#{self.token}"

    def publish(
        self, experiment: Experiment, timeline: Sequence[TimelineEntry], hint: str
    ) -> None:
        """Update the state that browsers display."""
        self.state = {
            "hint": hint,
            "nodes": [_node_state(experiment, node) for node in experiment.nodes],
            "timeline": [
                (format_entry(entry), entry.kind is TimelineKind.ACTION)
                for entry in timeline[-MAX_TIMELINE_ENTRIES:]
            ],
        }

    def open_browser(self, private_dir: Path) -> None:
        """
        Open the demo in the user's browser, if there is a graphical display.

        Other users can see the browser's command line, so it must not contain the
        token. The browser is given a file in ``private_dir`` that redirects to the URL.
        """
        if not has_display():
            return
        redirect = private_dir / "open.html"
        redirect.write_text(f'<meta http-equiv="refresh" content="0; url={self.url}">')
        with suppress(OSError):  # The URL is also shown in the terminal.
            subprocess.Popen(  # noqa: S603
                [URL_OPENER, str(redirect)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )

    def stop(self) -> Deferred[None]:
        """Close the open connections and stop listening."""
        self._factory.slots.abort_all()
        stopped: Deferred[None] = maybeDeferred(self._port.stopListening)
        return stopped


def _node_state(experiment: Experiment, node: DemoNode) -> dict[str, Any]:
    """Build the JSON object that describes one node to the browser."""
    column: dict[str, Any] = {
        "name": node.name,
        "side": node.side,
        "state": STATE_LABELS[node.state],
        "members": [],
        "messages": [],
    }
    view = experiment.views.get(node.name)
    if view is not None and node.is_running:
        column["state"] = "up"
        for member in experiment.nodes:
            column["members"].append((member.name, view.members.get(member.name, "")))
        for message in view.messages[-MAX_MESSAGES:]:
            text = escape_controls(f"{message.nick}: {message.text}")
            column["messages"].append((text, view.is_new(message)))
    return column


class _DemoSite:
    def __init__(self, server: DemoWebServer) -> None:
        self._server = server
        nonce = secrets.token_urlsafe(16)
        template = Path(__file__).with_name("web.html").read_text(encoding="utf-8")
        self._html = template.replace("NONCE", nonce).encode()
        self._content_security_policy = (
            "default-src 'none'; connect-src 'self';"
            f" script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'"
        )

    def handle(self, request: Any) -> None:
        request.setHeader("Content-Security-Policy", self._content_security_policy)
        request.setHeader("X-Content-Type-Options", "nosniff")
        request.setHeader("Cache-Control", "no-store")
        route = (request.method, request.path)
        if not all(map(is_local_host, host_headers(request))):
            send_text(request, HTTPStatus.FORBIDDEN, INVALID_HOST)
        elif route == (b"GET", b"/"):
            send_response(request, b"text/html; charset=utf-8", self._html)
        elif not self._has_valid_token(request):
            text = "Access denied. Use the link that the demo shows in the terminal."
            send_text(request, HTTPStatus.FORBIDDEN, text)
        elif route == (b"GET", b"/state"):
            state = json.dumps(self._server.state).encode()
            send_response(request, b"application/json", state)
        elif route == (b"POST", b"/press"):
            self._handle_press(request)
        else:
            send_text(request, HTTPStatus.NOT_FOUND, "Not found.")

    def _has_valid_token(self, request: Any) -> bool:
        token: bytes = request.getHeader(b"X-Demo-Token") or b""
        return secrets.compare_digest(token, self._server.token.encode())

    def _handle_press(self, request: Any) -> None:
        try:
            body = json.loads(request.content.read())
            press = (str(body["key"]), str(body["node"]))
        except (ValueError, TypeError, KeyError, RecursionError):
            text = 'Expected a JSON object with the fields "key" and "node".'
            send_text(request, HTTPStatus.BAD_REQUEST, text)
            return
        self._server.presses.append(press)
        request.setResponseCode(HTTPStatus.NO_CONTENT)
        request.finish()
