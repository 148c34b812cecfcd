"""Two people who know nothing of keys and ports get their machines together."""

import pytest

from tests.e2e.harness.namespaces import NamespaceLab
from tests.e2e.harness.processes import find_program

pytestmark = pytest.mark.processes


def test_a_second_machine_comes_in_by_one_line(wired: NamespaceLab) -> None:
    """Anna's node had no options; tomorrow neither machine needs any."""

    def on(name: str, *words: str, text: str = "") -> str:
        """What `gossipchat WORDS` prints on the machine *name*."""
        command = (find_program("gossipchat"), *words, "--data", str(wired.home / name))
        ran = wired.run(*wired.command_prefix(name), *command, stdin=text)
        assert ran.returncode == 0, ran
        return ran.stdout

    for name in ("anna", "bert"):
        wired.host_of(name)  # on a network without a router
    try:
        on("anna", "web", "--name", "anna")  # this node stays, however long bert takes
        on("anna", "say", "lobby", "anybody there?")
        line = on("anna", "invite", "--yes")
        assert line == on("anna", "invite")
        on("bert", "accept", "--name", "bert", "--nick", "bertie", text=line)
        on("bert", "leave")
        on("bert", "chat", text="yes!\n")
        wired.wait_for(lambda: "anybody" in on("bert", "tail"), "bert reads anna")
        wired.wait_for(lambda: "yes!" in on("anna", "tail"), "anna reads the answer")
        assert "<bertie> yes!" in on("anna", "tail")
        assert on("bert", "status").startswith("bert has been up")
    finally:
        for name in ("anna", "bert"):
            wired.run("gossipchat", "leave", "--data", str(wired.home / name))
