"""Tests that ``gossipchat node`` imports optional components only if they are used."""

import re
import sys
from urllib.request import urlopen

import pytest

from testbed.lab import Lab, NodeProcess

pytestmark = pytest.mark.processes

CHAT_MODULES = {
    "gossipchat.chat.machine",
    "gossipchat.frontends.irc.server",
    "gossipchat.frontends.web.server",
    "gossipchat.store.store",
}
UNUSED_MODULES = {"click", "prometheus_client", "urwid"}


class VerboseNode(NodeProcess):
    """A node that is started with ``gossipchat node`` and logs its imports."""

    def command(self) -> tuple[str, ...]:
        args = ("--data", str(self.data_dir), "--listen", self.listen, *self.options)
        return (sys.executable, "-v", "-m", "gossipchat.cli", "node", *args)

    def imported_modules(self) -> set[str]:
        return set(re.findall(r"import '([\w.]+)'", self.output()))


def start_verbose_node(lab: Lab, *options: str) -> VerboseNode:
    node = VerboseNode(lab, "anna", options)
    node.launch()
    lab.wait_for(lambda: "gossipchat up:" in node.output(), "the node is up")
    return node


def test_node_without_chat_imports_no_store_or_chat_frontend(lab: Lab) -> None:
    imported = start_verbose_node(lab, "--no-chat").imported_modules()

    assert {"gossipchat.peer", "twisted.scripts.twistd"} <= imported
    assert imported & {*CHAT_MODULES, *UNUSED_MODULES, "twisted.web"} == set()


def test_node_with_chat_serves_the_web_ui_without_importing_the_cli(lab: Lab) -> None:
    anna = start_verbose_node(lab, "--web", "tcp:0", "--irc", "tcp:0")

    imported = anna.imported_modules()
    assert imported >= CHAT_MODULES
    assert imported & UNUSED_MODULES == set()
    (address,) = re.findall(r"web=http://(\S+)", anna.output())
    with urlopen(f"http://{address}", timeout=60) as response:
        assert b"gossipchat" in response.read()
