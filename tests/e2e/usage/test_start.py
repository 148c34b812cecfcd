"""What `gossipchat node` leaves out of its start is left out, and there when needed."""

import re
import subprocess
import sys
from urllib.request import urlopen

import pytest

from gossipchat.cli.node import LAZY
from tests.e2e.harness import Lab, NodeProcess

pytestmark = pytest.mark.processes

HEAVY = {*LAZY, "asyncio", "click", "ssl", "twisted.internet.endpoints", "twisted.web"}


class VerboseNode(NodeProcess):
    """Is started by `gossipchat node`, and says what it imports."""

    def command(self) -> tuple[str, ...]:
        own = ("--data", str(self.data_dir), "--listen", self.listen, *self.options)
        return (sys.executable, "-v", "-m", "gossipchat.cli", "node", *own)

    def imported(self) -> set[str]:
        return set(re.findall(r"import '([\w.]+)'", self.output()))


def started(lab: Lab, *options: str) -> VerboseNode:
    node = VerboseNode(lab, "anna", options)
    node.launch()
    lab.wait_for(lambda: "gossipchat up:" in node.output(), "it is up")
    return node


def test_a_member_without_chat_imports_nothing_heavy(lab: Lab) -> None:
    imported = started(lab, "--no-chat").imported()
    assert "gossipchat.peer" in imported
    assert imported & HEAVY == set()


def test_what_the_page_needs_comes_with_the_first_browser(lab: Lab) -> None:
    anna = started(lab, "--web", "tcp:0", "--irc", "tcp:0")
    assert anna.imported() & HEAVY == {"sqlite3"}
    (address,) = re.findall(r"web=http://(\S+)", anna.output())
    with urlopen(f"http://{address}", timeout=60) as page:
        assert b"gossipchat" in page.read()


def test_a_lazy_module_works_however_it_is_imported() -> None:
    program = """
from gossipchat.cli.node import light_imports
with light_imports():
    import email.utils, html.entities
    from html import escape
    from http import cookiejar
    from pickle import PickleError
assert escape("<") == "&lt;" and html.entities.html5 and cookiejar.CookieJar
assert email.utils.unquote("<a>") == "a" and issubclass(PickleError, Exception)
"""
    subprocess.run([sys.executable, "-c", program], check=True)
