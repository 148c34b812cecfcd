"""
The demo in a browser: the same columns and the same keys, as buttons.

It is served by threads, for browsers open connections and then say nothing. They never
touch the demo: they hand out the last state, and leave what was pressed in a queue.
"""

from __future__ import annotations

import json
import os
import secrets
import subprocess
import threading
from collections.abc import Sequence
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from gossipchat.client.formatting import escape_controls
from gossipchat.demo.experiment import Comment, Experiment, in_words
from gossipchat.demo.nodes import DemoNode
from gossipchat.demo.picture import STATES

MAX_LINES = 12
MAX_COMMENTS = 4
MAX_PRESS_BYTES = 200
POLICY = "default-src 'none'; connect-src 'self'"


class DemoPage:
    """
    Serves until :meth:`end`, on a free port of this machine.

    Nobody gets or presses anything without the key, which stands behind the # of the
    address: other users of the machine don't have it, nor have other sites' pages.
    """

    def __init__(self) -> None:
        self.state: Any = {}
        """What the page shows, as JSON has it: replace it, never change it."""
        self.pressed: SimpleQueue[tuple[str, str]] = SimpleQueue()
        """Keys, each with the name of a node or an empty one."""
        self.key = secrets.token_urlsafe(16)
        self.nonce = secrets.token_urlsafe(16)
        html = Path(__file__).with_name("page.html").read_text(encoding="utf-8")
        self.html = html.replace("NONCE", self.nonce).encode()
        self._server = DemoServer(self)
        self.address = f"http://127.0.0.1:{self._server.server_port}/#{self.key}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def show(
        self, experiment: Experiment, comments: Sequence[Comment], hint: str
    ) -> None:
        """What browsers get from now on."""
        told = [(in_words(one), one.is_action) for one in comments[-MAX_COMMENTS:]]
        nodes = [
            {"name": node.name, "side": node.side, **_known_by(experiment, node)}
            for node in experiment.nodes
        ]
        self.state = {"hint": hint, "nodes": nodes, "told": told}

    def open(self, folder: Path) -> None:
        """
        In the user's browser, where there is one. It is given a file in *folder*, which
        is the user's alone: what a browser is started with is there for all to see.
        """
        if not (os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")):
            return
        path = folder / "open.html"
        path.write_text(f'<meta http-equiv="refresh" content="0; url={self.address}">')
        quiet = subprocess.DEVNULL
        with suppress(OSError):  # the address is on the screen, too
            subprocess.Popen(  # noqa: S603
                ["xdg-open", str(path)],  # noqa: S607
                stdin=quiet,
                stdout=quiet,
                stderr=quiet,
                start_new_session=True,
            )

    def end(self) -> None:
        """Serve nobody any more."""
        self._server.shutdown()
        self._server.server_close()


def _known_by(experiment: Experiment, node: DemoNode) -> dict[str, Any]:
    """Whom *node* sees and what it has in #lobby, as it says itself."""
    view = experiment.views.get(node.name)
    if view is None or not node.runs:
        return {"state": STATES[node.state][1], "sees": [], "lines": []}
    sees = [
        (other.name, view.members.get(other.name, "")) for other in experiment.nodes
    ]
    lines = [
        (escape_controls(f"{line['nick']}: {line['text']}"), view.is_fresh(line))
        for line in view.lines[-MAX_LINES:]
    ]
    return {"state": "up", "sees": sees, "lines": lines}


class DemoServer(ThreadingHTTPServer):
    """Listens for *page*."""

    daemon_threads = True

    def __init__(self, page: DemoPage) -> None:
        self.page = page
        super().__init__(("127.0.0.1", 0), DemoRequest)


class DemoRequest(BaseHTTPRequestHandler):
    """One request."""

    server: DemoServer
    timeout = 10
    """Seconds for which a browser may say nothing."""

    def do_GET(self) -> None:
        """The page, or what it shows now."""
        page = self.server.page
        if self.path == "/":
            nonce = f"'nonce-{page.nonce}'"
            policy = f"{POLICY}; script-src {nonce}; style-src {nonce}"
            self._answer(200, page.html, "text/html; charset=utf-8", policy)
        elif self._has_key():
            self._answer(200, json.dumps(page.state).encode(), "application/json")

    def do_POST(self) -> None:
        """A button was pressed."""
        if not self._has_key():
            return
        try:
            size = min(int(self.headers["Content-Length"] or 0), MAX_PRESS_BYTES)
            pressed = json.loads(self.rfile.read(size))
            key, node = str(pressed["key"]), str(pressed["node"])
        except (ValueError, TypeError, KeyError):
            return self._answer(400, b"no button sends this")
        self.server.page.pressed.put((key, node))
        self._answer(204, b"")

    def _has_key(self) -> bool:
        given = self.headers.get("X-Demo-Key", "").encode("latin-1", "replace")
        if secrets.compare_digest(given, self.server.page.key.encode()):
            return True
        self._answer(403, b"Open the page by the link that the demo shows.")
        return False

    def _answer(
        self, status: int, body: bytes, kind: str = "text/plain", policy: str = POLICY
    ) -> None:
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Content-Security-Policy", policy)
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """The terminal is the demo's."""
