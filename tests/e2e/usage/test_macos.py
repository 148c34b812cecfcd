"""Tests of real processes under the imitation of macOS in ``tests/as_macos``."""

import base64
import os
import plistlib
import resource
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from gossipchat.server.autostart import LaunchdAgent
from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.irc import connect_as_owner
from testbed.lab.node import NodeProcess
from testbed.lab.terminal import Tmux
from tests.e2e.conftest import assert_clean, noter

pytestmark = [
    pytest.mark.processes,
    pytest.mark.imitation,
    pytest.mark.xdist_group("second browser"),
]

ROOT = Path(__file__).parents[3]


class MacLab(Lab):
    """A lab whose Python processes all run under the imitation of macOS."""

    def host_of(self, name: str) -> str:
        return "127.0.0.1"

    def environment(self) -> dict[str, str]:
        return {**super().environment(), "PYTHONPATH": str(ROOT / "tests/as_macos")}


class LaunchAgent(NodeProcess):
    """A node in the default data directory, started by the command in the plist."""

    def __init__(self, lab: Lab, name: str, *options: str) -> None:
        super().__init__(lab, name, options)
        self.data_dir = lab.home / "Library/Application Support/gossipchat"

    def command(self) -> tuple[str, ...]:
        options = ["--name", self.name, "--listen", self.listen, *self.options]
        (plist,) = LaunchdAgent(self.data_dir).files(options).values()
        return tuple(plistlib.loads(plist)["ProgramArguments"])


@pytest.fixture
def mac(request: pytest.FixtureRequest) -> Iterator[Lab]:
    lab = MacLab(noter(request))
    yield lab
    assert_clean(lab)


def test_nodes_discover_each_other_and_serve_every_kind_of_client(mac: Lab) -> None:
    keyring = mac.home / "keyring.json"
    keyring.touch(mode=0o600)
    keyring.write_text(f'["{base64.b64encode(os.urandom(32)).decode()}"]')
    discovery = ("--keyring", str(keyring), "--discover", "yes")
    anna = LaunchAgent(mac, "anna", *discovery, *WEB_UI_OPTIONS, "--irc", "tcp:0")
    anna.start()
    ben = mac.start("ben", *discovery)
    mac.wait_for_all_alive([anna, ben])
    soft_limit, _ = resource.prlimit(anna.pid, resource.RLIMIT_NOFILE)
    assert soft_limit == 1024

    result = mac.run("gossipchat", "say", "lobby", "from the command line")
    assert result.returncode == 0, result
    with (
        closing(Tmux(mac, ben, (80, 24))) as terminal,
        closing(connect_as_owner(anna)) as irc,
        open_browsers(anna) as (browser,),
    ):
        terminal.wait_for("from the command line")
        irc.send("JOIN #lobby")
        terminal.type("from the terminal")
        irc.wait_for("from the terminal")
        irc.send("PRIVMSG #lobby :from IRC")
        browser.wait_for_text("from IRC")
        browser.say("from the browser")
        terminal.wait_for("from the browser")

    ben.kill()
    mac.wait_for(lambda: anna.status_of("ben") == "dead", "the crash is detected")

    # launchd restarts the node after any other exit status.
    assert mac.run("gossipchat", "leave").returncode == 0
    assert anna.wait_for_exit() == 0


def test_commands_ignore_xdg_data_home_which_launchd_does_not_set(mac: Lab) -> None:
    result = mac.run("env", f"XDG_DATA_HOME={mac.home}/xdg", "gossipchat", "status")

    assert f"{mac.home}/Library/Application Support/gossipchat" in result.stderr


def test_status_suggests_the_macos_local_network_permission_if_lan_sends_fail(
    mac: Lab,
) -> None:
    mac.command_prefixes["anna"] = ("env", "AS_MACOS_DENY_LAN=1")
    anna = mac.start("anna", "--seed", "192.168.77.1")

    mac.wait_for(lambda: "Local Network" in anna.run_cli("status").stdout)


def test_demo_tour_passes_with_three_nodes(mac: Lab) -> None:
    """With three nodes, one of them is alone on its side of the partition."""
    result = mac.run("gossipchat", "demo", "--script", "--nodes=3")

    assert result.returncode == 0, result
    assert "across the partition" not in result.stdout
    assert result.stdout.endswith("All checks passed.\n"), result
    assert list(mac.home.glob("gossipchat-demo-*")) == []
