"""Two people who know nothing of keys and ports get their machines together."""

import pytest

from tests.processes.lab.programs import found
from tests.processes.lab.wires import WiredLab

pytestmark = pytest.mark.processes


def test_a_second_machine_comes_in_by_one_line(wired: WiredLab) -> None:
    """Anna's node had no options; tomorrow neither machine needs any."""

    def on(name: str, *words: str, text: str = "") -> str:
        """What `gossipchat WORDS` prints on the machine *name*."""
        command = (found("gossipchat"), *words, "--data", str(wired.home / name))
        ran = wired.run(*wired.inside(name), *command, text=text)
        assert ran.status == 0, ran
        return ran.output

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
        assert on("bert", "status").startswith("bert is up")
    finally:
        for name in ("anna", "bert"):
            wired.run("gossipchat", "leave", "--data", str(wired.home / name))
