"""Sign a browser in to the web UI, starting a node if necessary."""

from __future__ import annotations

import html
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import urlsplit

import segno

from gossipchat.api import schema
from gossipchat.apps.cli.output import print_line
from gossipchat.apps.tui.background_node import BackgroundNode, start_login_item
from gossipchat.base.errors import NodeNotRunningError, RefusedError
from gossipchat.base.system.directories import command_for
from gossipchat.base.system.files import open_private
from gossipchat.base.system.platforms import URL_OPENER, has_display
from gossipchat.client.connection import Client, connect
from gossipchat.server.autostart import login_item
from gossipchat.server.data_files import REDIRECT_FILE

OPENER_TIMEOUT = 2.0
"""Seconds to wait for the program that opens a URL to fail. If it is still running
after that, it is assumed to be the browser itself and is left running."""


REDIRECT_PAGE = """\
<!doctype html>
<meta charset="utf-8">
<meta http-equiv="refresh" content="0;url={url}">
<title>gossipchat</title>
<a href="{url}">Open gossipchat</a>
"""

LOOPBACK_HOSTS = ("127.0.0.1", "::1")


def open_web_ui(data_dir: Path, node_options: Sequence[str]) -> None:
    """Open the web UI in the user's browser, or print a link if that is impossible."""
    with _connect_or_start(data_dir, node_options) as client:
        secret = urlsplit(client.request(schema.LinkRequest()).url).fragment
        url = client.request(schema.StatusRequest()).frontends["web"]
    link = f"{url}#{secret}"
    try:
        _launch_browser(data_dir, link)
    except RefusedError as exc:
        _print_note(f"Cannot open a browser: {exc}.")
        _print_note(_explain_link(link))
        print_line(link)
        return
    print_line(f"Opened {url} in your browser.")
    # A sandboxed browser, such as a Snap package, cannot read the data directory.
    _print_note("If it shows an error, run `gossipchat web --link` and open that link.")


def print_sign_in_link(
    data_dir: Path, node_options: Sequence[str], account: str | None
) -> None:
    """Print a one-time link for the node's owner or for a hosted person."""
    with _connect_or_start(data_dir, node_options) as client:
        print_link(client.request(schema.LinkRequest(account=account)))


def print_link(result: schema.SignInLink) -> None:
    """Print a sign-in link, and on standard error its QR code and an explanation."""
    link = result.url
    is_for_other_devices = urlsplit(link).hostname not in LOOPBACK_HOSTS
    if is_for_other_devices and sys.stderr.isatty():
        segno.make(link).terminal(out=sys.stderr, compact=True, border=2)
    _print_note(_explain_link(link))

    if result.fingerprint:
        _print_note(
            "If the browser warns about the certificate, check that its SHA-256"
            f" fingerprint is\n{result.fingerprint}"
        )
    print_line(link)


def _connect_or_start(data_dir: Path, node_options: Sequence[str]) -> Client:
    try:
        return connect(data_dir)
    except NodeNotRunningError:
        client = _start(data_dir, node_options)
    stop_command = command_for(data_dir, "stop")
    _print_note(f"Started a background node. Stop it with `{stop_command}`.")
    return client


def _start(data_dir: Path, node_options: Sequence[str]) -> Client:
    item = login_item(data_dir)
    if not node_options and item.is_on():
        try:
            return start_login_item(item, data_dir)
        except RefusedError as exc:
            _print_note(f"Warning: {exc}.")
    node = BackgroundNode(data_dir, node_options, stop_when_idle=False)
    return node.wait_until_ready()


def _print_note(text: str) -> None:
    """Print to standard error, so that a script receives only the link."""
    print(text, file=sys.stderr)


def _explain_link(link: str) -> str:
    text = (
        "This link signs in one browser, and expires in an hour. In the installed app,"
        " paste it, or type the code after the #."
    )
    parts = urlsplit(link)
    if parts.hostname not in LOOPBACK_HOSTS:
        return text
    return (
        f"{text}\nIt works only on this computer, or through"
        f" `ssh -L {parts.port}:127.0.0.1:{parts.port} THIS-HOST`.\nFor a phone, choose"
        ' "Sign in on a phone" in the web UI, or start the node with'
        f" `--web tcp:{parts.port}:interface=0.0.0.0`."
    )


def _write_redirect(data_dir: Path, link: str) -> str:
    """
    Write a private page that redirects to a link, and return the page's URL.

    Other users can see the browser's command line, so they could use a sign-in link
    that appeared there. Jupyter uses such a page for the same reason.
    """
    path = data_dir.absolute() / REDIRECT_FILE
    try:
        path.unlink(missing_ok=True)
        with open(path, "x", encoding="utf-8", opener=open_private) as file:
            file.write(REDIRECT_PAGE.format(url=html.escape(link)))
    except OSError as exc:
        raise RefusedError(f"cannot write {path}: {exc.strerror}") from None
    return path.as_uri()


def _launch_browser(data_dir: Path, link: str) -> None:
    if not has_display():
        raise RefusedError("there is no display")
    url = _write_redirect(data_dir, link)
    if sys.platform == "win32":
        try:
            return os.startfile(url)  # noqa: S606
        except OSError as exc:
            raise RefusedError(exc.strerror) from None
    try:
        process = subprocess.Popen(  # noqa: S603
            [URL_OPENER, url],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        process.wait(OPENER_TIMEOUT)
    except OSError:
        raise RefusedError(f"{URL_OPENER} is not installed") from None
    except subprocess.TimeoutExpired:
        return
    if process.returncode:
        raise RefusedError(f"{URL_OPENER} failed")
