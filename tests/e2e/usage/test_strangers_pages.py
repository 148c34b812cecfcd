"""What other web sites, and other programs' pages, can do with a node: nothing."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.e2e.harness import Lab
from tests.e2e.harness.browser import WEB_UI_OPTIONS, open_browsers

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

TRIES = """
const [where, done] = arguments;
const outcomes = {};
const settle = (name) => (how) => {
  outcomes[name] = String(how);
  if (Object.keys(outcomes).length === 4) done(outcomes);
};
const socket = new WebSocket(where.replace("http", "ws") + "socket");
socket.onopen = () => settle("socket")("open");
socket.onerror = () => settle("socket")("refused");
fetch(where).then((answer) => answer.text()).then(settle("fetch"), () =>
  settle("fetch")("refused"),
);
const script = document.createElement("script");
script.src = where + "words.js";
script.onload = () => settle("script")("loaded");
script.onerror = () => settle("script")("refused");
document.head.append(script);
const frame = document.createElement("iframe");
frame.src = where;
frame.onload = () => settle("frame")("tried");
document.body.append(frame);
"""
"""All that a page of another origin may try."""


class OtherSite(BaseHTTPRequestHandler):
    """Some other program of this machine that has a page."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>other</title><body>")

    def log_message(self, format: str, *args: object) -> None:
        """Nobody reads it."""


@contextmanager
def other_site() -> Iterator[str]:
    """Its address, on another port of the same host."""
    with HTTPServer(("127.0.0.1", 0), OtherSite) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def test_a_page_of_another_port_gets_nothing(lab: Lab) -> None:
    """Neither the socket, nor a file, nor the page in a frame; no cookie is set."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (page,), other_site() as elsewhere:
        where = page.driver.current_url.partition("#")[0]
        assert page.driver.get_cookies() == []
        page.driver.get(elsewhere)
        outcomes = page.driver.execute_async_script(TRIES, where)
        assert outcomes == {
            "socket": "refused",
            "fetch": "refused",
            "script": "refused",
            "frame": "tried",
        }
        page.driver.switch_to.frame(0)
        assert page.driver.execute_script("return location.protocol") == "chrome-error:"


def test_a_name_that_was_rebound_to_this_machine_is_refused(lab: Lab) -> None:
    """A stranger's page asks the node by the stranger's name: same origin, no CORS."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    rule = "--host-resolver-rules=MAP rebound.example 127.0.0.1"
    with open_browsers(anna, arguments=(rule,)) as (page,):
        port = page.driver.current_url.split(":")[2].partition("/")[0]
        page.driver.get(f"http://rebound.example:{port}/")
        assert "answers to localhost" in page.texts("body")[0]


def test_no_text_can_become_html_in_the_page(lab: Lab) -> None:
    """Whatever mistake our own code will make: the browser throws."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (page,):
        script = """
            try { document.body.innerHTML = "<b>x</b>"; return "changed"; }
            catch (problem) { return problem.name; }
        """
        assert page.driver.execute_script(script) == "TypeError"
