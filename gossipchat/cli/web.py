"""`gossipchat web`: the page of the node that runs, or of one that is started."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from gossipchat.client.connection import connect, default_data_dir
from gossipchat.errors import NodeNotRunningError, RefusedError
from gossipchat.tui.main import OwnNode

OPENERS = {"darwin": "open"}
"""What opens an address in the user's browser; elsewhere it is xdg-open."""

FAILS_WITHIN = 2.0
"""Seconds. What still runs then is the browser itself, which stays when we end."""


def show_page(data: Path, options: Sequence[str], link: bool) -> list[str]:
    """
    Open the page, or with *link* make a link for somebody who can't be recognized;
    what people are told of it. Raises GossipChatError with a sentence.
    """
    said = []
    try:
        client = connect(data)
    except NodeNotRunningError:
        client = OwnNode(data, options, stays=True).wait_until_up()
        how = "" if data == default_data_dir() else f" --data {data}"
        said = [f"a node runs from now on; `gossipchat leave{how}` ends it"]
    with client:
        url = client.request("link")["url"]
    if link:
        return [*said, url]
    # without the key: the browser's own command line is there for all to see
    where = url.partition("#")[0]
    if not _has_screen():
        port = where.rstrip("/").rpartition(":")[2]
        tunnel = f"ssh -L {port}:127.0.0.1:{port} THIS-MACHINE"
        return [*said, f"the page is at {where}; from another machine: {tunnel}"]
    try:
        _open(where)
    except RefusedError as problem:
        return [*said, f"the page is at {where} ({problem})"]
    return [*said, f"the page is at {where}, and open in your browser"]


def _has_screen() -> bool:
    """Whether a browser would be seen by who has typed this."""
    shown = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    return sys.platform in OPENERS or bool(shown)


def _open(where: str) -> None:
    opener = OPENERS.get(sys.platform, "xdg-open")
    quiet = subprocess.DEVNULL
    try:
        opened = subprocess.Popen(  # noqa: S603
            [opener, where],
            stdin=quiet,
            stdout=quiet,
            stderr=quiet,
            start_new_session=True,
        )
        opened.wait(FAILS_WITHIN)
    except OSError:
        raise RefusedError(f"{opener}, which opens it, is not installed") from None
    except subprocess.TimeoutExpired:
        return
    if opened.returncode:
        raise RefusedError(f"{opener} could not open it")
