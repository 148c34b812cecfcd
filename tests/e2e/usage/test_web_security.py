"""Tests that other origins and other local users cannot get into a node's web UI."""

import re
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.terminal import PtyProcess

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("second browser")]

SIGN_IN_LINK = re.compile(r"http://\S+/#(\S+)")

CROSS_ORIGIN_ATTEMPTS = """
const [url, scriptUrl, done] = arguments;
const outcomes = {};
const settle = (name) => (outcome) => {
  outcomes[name] = String(outcome);
  if (Object.keys(outcomes).length === 4) done(outcomes);
};
const socket = new WebSocket(url.replace("http", "ws") + "socket");
socket.onopen = () => settle("socket")("open");
socket.onerror = () => settle("socket")("refused");
fetch(url).then((response) => response.text()).then(settle("fetch"), () =>
  settle("fetch")("refused"),
);
const script = document.createElement("script");
script.src = scriptUrl;
script.onload = () => settle("script")("loaded");
script.onerror = () => settle("script")("refused");
document.head.append(script);
const frame = document.createElement("iframe");
frame.src = url;
frame.onload = () => settle("frame")("tried");
document.body.append(frame);
"""
"""JavaScript that tries four ways of reaching the web UI and reports each outcome."""


class OtherSite(BaseHTTPRequestHandler):
    """Serves a blank page, standing in for another web server on the same host."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>other</title><body>")

    def log_message(self, format: str, *args: object) -> None:
        """Suppress the request log."""


@contextmanager
def other_site() -> Iterator[str]:
    """Serve the blank page on another loopback port and yield its URL."""
    # Chromium opens spare connections, which would block a server with one thread.
    with ThreadingHTTPServer(("127.0.0.1", 0), OtherSite) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.mark.promise("sessions")
def test_page_from_another_origin_cannot_load_or_connect_to_the_web_ui(
    lab: Lab,
) -> None:
    """
    The WebSocket, fetch, script and iframe are all blocked, and the web UI sets no
    cookies.
    """
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (browser,), other_site() as other_url:
        url = browser.driver.current_url.partition("#")[0]
        assert browser.driver.get_cookies() == []
        script_url = browser.driver.execute_script("return document.scripts[0].src")
        browser.driver.get(other_url)
        outcomes = browser.driver.execute_async_script(
            CROSS_ORIGIN_ATTEMPTS, url, script_url
        )
        assert outcomes == {
            "socket": "refused",
            "fetch": "refused",
            "script": "refused",
            "frame": "tried",
        }
        browser.driver.switch_to.frame(0)
        assert (
            browser.driver.execute_script("return location.protocol") == "chrome-error:"
        )


def test_dns_rebinding_request_is_refused(lab: Lab) -> None:
    """
    The attacker's domain resolves to loopback, so the same-origin policy does not
    protect the node.
    """
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    rule = "--host-resolver-rules=MAP rebound.example 127.0.0.1"
    with open_browsers(anna, arguments=(rule,)) as (browser,):
        port = browser.driver.current_url.split(":")[2].partition("/")[0]
        browser.driver.get(f"http://rebound.example:{port}/")
        assert "Invalid Host header" in browser.texts("body")[0]


def test_content_security_policy_blocks_assigning_a_string_to_inner_html(
    lab: Lab,
) -> None:
    """Trusted Types prevent HTML injection even if our JavaScript has a bug."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (browser,):
        script = """
            try { document.body.innerHTML = "<b>x</b>"; return "changed"; }
            catch (error) { return error.name; }
        """
        assert browser.driver.execute_script(script) == "TypeError"


@pytest.mark.promise("sessions")
def test_sign_in_link_is_printed_to_a_terminal_but_never_to_a_log(lab: Lab) -> None:
    logged = lab.start("anna", *WEB_UI_OPTIONS)
    logged.stop()
    assert not SIGN_IN_LINK.search(logged.output())

    with closing(PtyProcess(lab, *logged.command())) as terminal:
        terminal.wait_for("/#")
        link = SIGN_IN_LINK.search(terminal.text)
        assert link is not None
        with open_browsers(logged, sign_in=False) as (browser,):
            browser.driver.get(link[0])
            browser.wait_until_loaded()
            assert link[1] not in browser.driver.current_url


@pytest.mark.promise("sessions")
def test_web_command_signs_in_without_a_secret_on_the_command_line(lab: Lab) -> None:
    """Other users can read the command lines of ``xdg-open`` and of the browser."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    opener = lab.home / "xdg-open"
    opener.write_text('#!/bin/sh\nprintf %s "$*" > "$HOME/opened"\n')
    opener.chmod(0o700)
    variables = ("DISPLAY=:0", f"PATH={lab.home}:{lab.environment()['PATH']}")

    result = lab.run("env", *variables, "gossipchat", "web", f"--data={anna.data_dir}")

    assert result.returncode == 0
    (page,) = anna.data_dir.glob("*.html")
    assert page.stat().st_mode & 0o777 == 0o600
    opened = lab.home / "opened"
    # The command does not wait long for the opener.
    assert lab.wait_for(lambda: opened.exists() and opened.read_text()) == page.as_uri()
    with open_browsers(anna, sign_in=False) as (browser,):
        browser.driver.get(page.as_uri())
        browser.wait_until_loaded()
