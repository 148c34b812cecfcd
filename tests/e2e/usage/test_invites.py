"""Tests for connecting two hosts with an invite code instead of keys and ports."""

import pytest

from tests.e2e.harness.namespaces import NamespaceLab
from tests.e2e.harness.processes import find_program

pytestmark = pytest.mark.processes


def test_second_host_joins_with_an_invite_code(wired: NamespaceLab) -> None:
    """
    Neither host is given network options. Bert's node remembers the cluster when it is
    restarted.
    """

    def run_on(name: str, *args: str, stdin: str = "") -> str:
        """Run a gossipchat command on the named host and return its output."""
        command = (find_program("gossipchat"), *args, "--data", str(wired.home / name))
        result = wired.run(*wired.command_prefix(name), *command, stdin=stdin)
        assert result.returncode == 0, result
        return result.stdout

    for name in ("anna", "bert"):
        wired.host_of(name)  # Create the host on a network with no router.
    try:
        # A node started by `web` keeps running, however long Bert takes to join.
        run_on("anna", "web", "--name", "anna")
        run_on("anna", "say", "lobby", "anybody there?")
        invite_code = run_on("anna", "invite", "--yes")
        assert invite_code == run_on("anna", "invite")
        run_on(
            "bert", "accept", "--name", "bert", "--nick", "bertie", stdin=invite_code
        )
        run_on("bert", "leave")
        run_on("bert", "chat", stdin="yes!\n")
        wired.wait_for(
            lambda: "anybody" in run_on("bert", "tail"), "bert has the message"
        )
        wired.wait_for(lambda: "yes!" in run_on("anna", "tail"), "anna has the reply")
        assert "<bertie> yes!" in run_on("anna", "tail")
        assert run_on("bert", "status").startswith("bert has been up")
    finally:
        for name in ("anna", "bert"):
            wired.run("gossipchat", "leave", "--data", str(wired.home / name))
