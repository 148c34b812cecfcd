"""Open the web UI in the user's browser, starting a node if necessary."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from gossipchat.client.connection import connect, default_data_dir
from gossipchat.errors import NodeNotRunningError, RefusedError
from gossipchat.tui.background_node import BackgroundNode

OPENER_TIMEOUT = 2.0
"""Seconds to wait for the program that opens a URL to fail. If it is still running
after that, it is assumed to be the browser itself and is left running."""


def open_web_ui(
    data_dir: Path, node_options: Sequence[str], *, print_link: bool
) -> list[str]:
    """
    Open the web UI, and return the lines to print for the user.

    Args:
        data_dir: The node's data directory.
        node_options: The options for starting a node, if none is running.
        print_link: Return a sign-in link instead of opening a browser.
    """
    lines = []
    try:
        client = connect(data_dir)
    except NodeNotRunningError:
        client = BackgroundNode(
            data_dir, node_options, stop_when_idle=False
        ).wait_until_ready()
        option = "" if data_dir == default_data_dir() else f" --data {data_dir}"
        lines.append(
            f"Started a background node. Stop it with `gossipchat leave{option}`."
        )
    with client:
        link = client.request("link")["url"]
    if print_link:
        return [*lines, link]
    # Strip the token, because other users can see the browser's command line.
    url = link.partition("#")[0]
    return [*lines, _open_or_explain(url)]


def _open_or_explain(url: str) -> str:
    if not _has_display():
        port = url.rstrip("/").rpartition(":")[2]
        tunnel = f"ssh -L {port}:127.0.0.1:{port} THIS-HOST"
        return f"The web UI is at {url}; to reach it from another host, run: {tunnel}"
    try:
        _launch_browser(url)
    except RefusedError as exc:
        return f"The web UI is at {url} ({exc})."
    return f"Opened {url} in your browser."


def _has_display() -> bool:
    if sys.platform == "darwin":
        return True
    return bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"))


def _launch_browser(url: str) -> None:
    opener = "open" if sys.platform == "darwin" else "xdg-open"
    try:
        process = subprocess.Popen(  # noqa: S603
            [opener, url],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        process.wait(OPENER_TIMEOUT)
    except OSError:
        raise RefusedError(
            f"cannot open a browser: {opener} is not installed"
        ) from None
    except subprocess.TimeoutExpired:
        return
    if process.returncode:
        raise RefusedError(f"cannot open a browser: {opener} failed")
