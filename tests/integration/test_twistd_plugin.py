"""Tests that twistd finds the plugin and runs a node with it."""

import os
import re
import sys
from typing import Any

import pytest
from twisted.application.service import IServiceMaker
from twisted.internet.defer import Deferred
from twisted.internet.protocol import ProcessProtocol
from twisted.plugin import getPlugins

from gossipchat.cluster.membership.events import Status
from gossipchat.tap import Options
from tests.integration.nodes import NodeTestCase, names_with_status
from tests.integration.support import wait_until
from tests.reactors import reactor

pytestmark = pytest.mark.full

TWISTD = ("-c", "from twisted.scripts.twistd import run; run()")


class ChildProcess(ProcessProtocol):
    """Collect a child process's output and exit status."""

    transport: Any

    def __init__(self) -> None:
        self.output = ""
        self.exit_status: Deferred[int | None] = Deferred()

    def childDataReceived(self, childFD: int, data: bytes) -> None:  # noqa: N803
        self.output += data.decode()

    def processEnded(self, reason: Any) -> None:
        self.exit_status.callback(reason.value.exitCode)


class TwistdPluginTests(NodeTestCase):
    def spawn(self, *python_args: str) -> ChildProcess:
        """Run Python in a temporary directory, and kill it after the test."""
        child = ChildProcess()
        directory = str(self.make_directory())
        reactor.spawnProcess(
            child,
            sys.executable,
            [sys.executable, *python_args],
            env={**os.environ, "GOSSIPCHAT_DATA": directory},
            path=directory,
        )

        def kill() -> Deferred[int | None] | None:
            if child.exit_status.called:
                return None
            child.transport.signalProcess("KILL")
            return child.exit_status

        self.addCleanup(kill)
        return child

    async def assert_command_runs_a_node(self, *python_args: str) -> None:
        """Check that the node joins a seed, then leaves and exits with 0 on SIGTERM."""
        seed = (await self.start_service("seed")).node
        child = self.spawn(
            *python_args,
            f"--seed={seed.member.address}",
            "--name=child",
            "--listen=127.0.0.1:0",
            "--irc=none",
            "--web=none",
        )

        await wait_until(lambda: "child" in names_with_status(seed, Status.ALIVE))
        await wait_until(lambda: re.search("(?m)^gossipchat up: child ", child.output))
        child.transport.signalProcess("TERM")

        self.assertEqual(await child.exit_status, 0)
        await wait_until(lambda: "child" in names_with_status(seed, Status.LEFT))

    def test_plugin_is_registered_as_gossipchat(self) -> None:
        plugins = {plugin.tapname: plugin for plugin in getPlugins(IServiceMaker)}

        self.assertIs(plugins["gossipchat"].options, Options)

    async def test_twistd_runs_a_node_that_joins_its_seed(self) -> None:
        await self.assert_command_runs_a_node(*TWISTD, "--nodaemon", "gossipchat")

    async def test_gossipchat_node_command_runs_a_node_as_twistd_does(self) -> None:
        await self.assert_command_runs_a_node("-m", "gossipchat.apps.cli", "node")

    async def test_twistd_help_groups_the_options_by_task(self) -> None:
        child = self.spawn(*TWISTD, "gossipchat", "--help")

        self.assertEqual(await child.exit_status, 0)
        self.assertIn("Joining a cluster:\n  -s, --seed HOST[:PORT]", child.output)
        introduction = child.output.partition("Joining a cluster:")[0]
        self.assertTrue(introduction.startswith("Usage: twistd "))
        for text in ("twistd -n gossipchat --seed", "twistd.log", "gossipchat stop"):
            self.assertIn(text, introduction)

    async def test_invalid_option_is_reported_in_one_line(self) -> None:
        errors = {
            "--profile=slow": "must be lan, wan or local",
            "--sead=host": "--sead not recognized; see `twistd gossipchat --help`",
            "-n": "come first, as in `twistd -n gossipchat`",
            "--logfile=x": "twistd's own options come first",
            "--config=missing.toml": "--config missing.toml: ",
        }
        for option, error in errors.items():
            child = self.spawn(*TWISTD, "--nodaemon", "gossipchat", option)

            self.assertEqual(await child.exit_status, 1)
            (line,) = child.output.splitlines()
            self.assertIn(error, line)
